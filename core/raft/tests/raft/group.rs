//! Basic tests of elections, appends, reads and membership changes, with a network and disks that have no latency.

use crate::barrier::Barrier;
use std::collections::VecDeque;
use std::sync::Arc;
use wukong_base::ids::{Epoch, Incarnation, NodeId, Position, StoreId};
use wukong_base::time::Instant;
use wukong_raft::Log;
use wukong_raft::barrier::BarrierRound;
use wukong_raft::config::{ConfChange, Config, Replica};
use wukong_raft::group::{Bounds, GroupConfig, Input, Mode, Outcome, Output, RaftGroup, Role, StoredState, Timing};
use wukong_raft::message::{Body, Entry, Envelope, Item, Message, Snapshot};

pub fn replica(n: u16) -> Replica {
    Replica { node: NodeId(n), store: StoreId(u128::from(n)) }
}

/// Creates the empty replica of node `n`.
pub fn new_group(n: u16, mode: Mode, members: &Arc<Config>, bounds: Bounds) -> RaftGroup {
    let stored = StoredState {
        epoch: Epoch(0),
        voted_for: None,
        log: Log::default(),
        hw: 0,
        distributed: 0,
        tail: Vec::new(),
        configs: vec![(0, Arc::clone(members))],
        snapshot: None,
        corrupt: false,
    };
    let config = GroupConfig {
        me: replica(n),
        incarnation: Incarnation(1),
        mode,
        timing: Timing::default(),
        bounds,
        preferred: false,
        seed: u64::from(n),
    };
    RaftGroup::new(config, stored, Instant(0))
}

pub struct Cluster {
    pub now: Instant,
    pub groups: Vec<RaftGroup>,
    /// Nodes that can neither send nor receive messages.
    partitioned: Vec<u16>,
    /// All outputs other than messages and writes, each with the number of its node.
    outputs: Vec<(u16, Output)>,
}

impl Cluster {
    /// Creates `nodes` replicas, numbered from 1. The first `voters` of them form the initial membership.
    fn new(nodes: u16, voters: u16) -> Self {
        Self::with_bounds(nodes, voters, Bounds::default())
    }

    fn with_bounds(nodes: u16, voters: u16, bounds: Bounds) -> Self {
        Self::with_config(nodes, Config::with_voters((1..=voters).map(replica).collect()), bounds)
    }

    pub fn with_config(nodes: u16, config: Config, bounds: Bounds) -> Self {
        let config = Arc::new(config);
        let groups = (1..=nodes).map(|n| new_group(n, Mode::Elected, &config, bounds)).collect();
        Self { now: Instant(0), groups, partitioned: Vec::new(), outputs: Vec::new() }
    }

    fn step(&mut self, n: u16, input: Input) {
        self.groups[usize::from(n) - 1].step(self.now, input);
        self.run_until_idle();
    }

    fn run_until_idle(&mut self) {
        let mut messages: VecDeque<Envelope> = VecDeque::new();
        loop {
            for (n, group) in (1..).zip(&mut self.groups) {
                while let Some(output) = group.poll_output() {
                    match output {
                        Output::Send(m) => messages.push_back(m),
                        Output::Persist { token, .. } => group.step(self.now, Input::Persisted(token)),
                        other => self.outputs.push((n, other)),
                    }
                }
            }
            let Some(m) = messages.pop_front() else { return };
            if !self.partitioned.contains(&m.from.node.0) && !self.partitioned.contains(&m.to.node.0) {
                self.groups[usize::from(m.to.node.0) - 1].step(self.now, Input::Message(m));
            }
        }
    }

    pub fn run_for_ms(&mut self, ms: u64) {
        let end = Instant(self.now.0 + ms * 1_000_000);
        while let Some((at, n)) = (1..).zip(&self.groups).map(|(n, g)| (g.deadline(), n)).min()
            && at <= end
        {
            self.now = self.now.max(at);
            self.step(n, Input::Tick);
        }
        self.now = end;
    }

    /// Returns the only leader among the nodes that are not partitioned.
    pub fn leader(&self) -> u16 {
        let leaders: Vec<u16> = (1..)
            .zip(&self.groups)
            .filter(|(n, g)| g.role() == Role::Leader && !self.partitioned.contains(n))
            .map(|(n, _)| n)
            .collect();
        assert_eq!(leaders.len(), 1, "{leaders:?}");
        leaders[0]
    }

    /// Proposes one entry on node `n`, with `ctx` as the ID of the request. Returns `None` if there is no outcome yet.
    fn propose(&mut self, n: u16, ctx: u64) -> Option<Outcome> {
        self.step(n, Input::Propose { ctx, batch: [format!("m{ctx}").into()].into_iter().collect() });
        self.outcome(ctx)
    }

    fn outcome(&self, ctx: u64) -> Option<Outcome> {
        self.outputs.iter().find_map(|(_, o)| match o {
            Output::Outcome { ctx: c, outcome } if *c == ctx => Some(*outcome),
            _ => None,
        })
    }
}

#[test]
fn leader_is_elected_and_first_append_has_index_one() {
    let mut t = Cluster::new(3, 3);
    t.run_for_ms(3_000);
    let leader = t.leader();
    let epoch = t.groups[usize::from(leader) - 1].epoch();
    assert_eq!(t.propose(leader, 7), Some(Outcome::Committed { first: 1, last: 1, epoch }));
    t.run_for_ms(200);
    for g in &t.groups {
        assert_eq!((g.hw(), g.log().end()), (1, Position { epoch, index: 1 }));
    }
}

#[test]
fn majority_makes_progress_and_minority_leader_steps_down() {
    let mut t = Cluster::new(3, 3);
    t.run_for_ms(3_000);
    let old = t.leader();
    t.propose(old, 1);
    t.partitioned = vec![old];
    assert_eq!(t.propose(old, 2), None);
    t.run_for_ms(4_000);
    assert_eq!(t.outcome(2), Some(Outcome::Unknown));
    let new = t.leader();
    assert!(matches!(t.propose(new, 3), Some(Outcome::Committed { first: 2, .. })));
    t.partitioned.clear();
    t.run_for_ms(4_000);
    let end = t.groups[usize::from(new) - 1].log().end();
    assert!(t.groups.iter().all(|g| g.log().end() == end && g.hw() == 2));
    t.step(new, Input::Read { ctx: 9 });
    assert!(t.outputs.iter().any(|(_, o)| matches!(o, Output::ReadReady { ctx: 9, index: Ok(2) })));
}

#[test]
fn joint_config_replaces_voters_and_removed_leader_resigns() {
    let mut t = Cluster::new(4, 3);
    t.run_for_ms(3_000);
    let old = t.leader();
    t.propose(old, 1);
    t.step(old, Input::ProposeConfig { ctx: 2, change: ConfChange::AddLearner(replica(4)) });
    t.run_for_ms(500);
    assert!(matches!(t.outcome(2), Some(Outcome::Committed { .. })), "{:?}", t.outcome(2));
    let voters: Vec<Replica> = (1..=4).filter(|n| *n != old).map(replica).collect();
    t.step(old, Input::ProposeConfig { ctx: 3, change: ConfChange::ReplaceVoters(voters.clone()) });
    t.run_for_ms(3_000);
    assert!(matches!(t.outcome(3), Some(Outcome::Committed { .. })), "{:?}", t.outcome(3));
    assert!(t.groups.iter().all(|g| g.membership().is_joint()), "only the application leaves a joint configuration");
    t.step(old, Input::ProposeConfig { ctx: 5, change: ConfChange::LeaveJoint });
    t.run_for_ms(3_000);
    let new = t.leader();
    assert_ne!(new, old);
    let config = t.groups[usize::from(new) - 1].membership();
    assert_eq!((&config.voters, config.is_joint()), (&voters, false));
    assert!(matches!(t.propose(new, 4), Some(Outcome::Committed { .. })));
}

#[test]
fn barrier_counts_only_responses_of_its_round() {
    let mut t = Cluster::new(4, 3);
    t.run_for_ms(3_000);
    let leader = t.leader();
    let (at, other) = (usize::from(leader) - 1, leader % 3 + 1);
    t.step(leader, Input::ProposeConfig { ctx: 1, change: ConfChange::AddLearner(replica(4)) });
    assert!(Barrier::start(&t.groups[at]).is_none(), "the configuration is not joint");
    t.partitioned = vec![4];
    t.step(leader, Input::ProposeConfig { ctx: 2, change: ConfChange::ReplaceVoters(vec![replica(4)]) });
    assert!(t.groups[at].membership().is_joint() && Barrier::start(&t.groups[at]).is_none(), "not committed");
    t.partitioned.clear();
    t.run_for_ms(500);
    let mut barrier = Barrier::start(&t.groups[at]).unwrap();
    let (round, end) = (barrier.round(), |index| Position { epoch: Epoch(1), index });
    let earlier_round = BarrierRound { config_version: round.config_version - 1, ..round };
    barrier.record(replica(4), round, end(5));
    barrier.record(replica(leader), round, end(5));
    barrier.record(replica(other), earlier_round, end(5));
    assert!(!barrier.is_passed(&t.groups[at]), "only one outgoing voter has responded");
    barrier.record(replica(other), round, end(6));
    assert_eq!(barrier.lagging().collect::<Vec<_>>(), [replica(4)]);
    barrier.record(replica(4), earlier_round, end(6));
    assert!(!barrier.is_passed(&t.groups[at]));
    // Later writes do not move the target.
    barrier.record(replica(leader), round, end(9));
    barrier.record(replica(4), round, end(6));
    assert!(barrier.is_passed(&t.groups[at]));
    t.step(leader, Input::Resign);
    assert!(!barrier.is_passed(&t.groups[at]), "a barrier ends with its leadership");
}

#[test]
fn leadership_is_transferred() {
    let mut t = Cluster::new(3, 3);
    t.run_for_ms(3_000);
    let old = t.leader();
    let target = if old == 1 { 2 } else { 1 };
    t.step(old, Input::Transfer { ctx: 1, target: replica(target) });
    assert_eq!(t.leader(), target);
}

#[test]
fn entries_compacted_during_log_read_are_not_sent() {
    // With `tail_bytes: 0`, the leader keeps no committed entries in memory and must read them from its log.
    let mut t = Cluster::with_bounds(3, 3, Bounds { tail_bytes: 0, ..Bounds::default() });
    t.run_for_ms(3_000);
    let old = t.leader();
    let (new, lagging) = (old % 3 + 1, (old + 1) % 3 + 1);
    t.partitioned = vec![lagging];
    t.step(old, Input::Transfer { ctx: 5, target: replica(new) });
    let Some(Outcome::Committed { epoch, .. }) = t.propose(new, 1) else { panic!("{:?}", t.outputs) };
    t.run_for_ms(200);
    t.partitioned.clear();
    t.run_for_ms(2_000);
    let read = t.outputs.iter().find_map(|(n, output)| match output {
        Output::ReadLog { request, from: 1, .. } if *n == new => Some(*request),
        _ => None,
    });
    // Compact the entry while the log read is in flight. This also removes the marker of the new epoch.
    t.step(new, Input::Compact { upto: 1, keep: 0 });
    t.outputs.clear();
    let entries = Some(vec![Entry { index: 1, epoch, body: Body::Data("m1".into()) }]);
    t.step(new, Input::LogRead { request: read.expect("the leader reads its log for the lagging replica"), entries });
    assert!(
        matches!(t.outputs[..], [(_, Output::SnapshotNeeded { to }), ..] if to == replica(lagging)),
        "{:?}",
        t.outputs
    );
}

#[test]
fn snapshot_discards_uncommitted_config_below_its_base() {
    let mut t = Cluster::new(3, 3);
    t.partitioned.push(3);
    let receive = |t: &mut Cluster, leader: u16, message| {
        let (from, to, epoch) = (replica(leader), replica(3), Epoch(leader.into()));
        t.step(3, Input::Message(Envelope { from, to, from_incarnation: Incarnation(1), epoch, message }));
    };
    let initial = Arc::clone(t.groups[2].membership());
    let uncommitted = Arc::new(initial.apply_change(&ConfChange::AddLearner(replica(4))).unwrap());
    let entry = Entry { index: 1, epoch: Epoch(1), body: Body::Config(Arc::clone(&uncommitted)) };
    let (prev, items) = (Position::default(), vec![Item::EpochMarker { epoch: Epoch(1), at: 0 }, Item::Entry(entry)]);
    receive(&mut t, 1, Message::Items { prev, items, hw: 0, distributed: 0, leader_last_index: 1, fetch_seq: 0 });
    assert_eq!(*t.groups[2].membership(), uncommitted);
    let base = Position { epoch: Epoch(2), index: 5 };
    let snapshot = Arc::new(Snapshot { id: 1, base, config: Arc::clone(&initial), config_index: 0, size: 0 });
    receive(&mut t, 2, Message::NeedSnapshot { snapshot });
    assert_eq!((t.groups[2].log().base, t.groups[2].membership()), (base, &initial));
}

#[test]
fn sole_voter_stays_confirmed_while_its_learner_is_unreachable() {
    let mut t = Cluster::new(2, 1);
    t.partitioned.push(2);
    t.run_for_ms(100);
    t.step(1, Input::ProposeConfig { ctx: 1, change: ConfChange::AddLearner(replica(2)) });
    t.run_for_ms(5_000);
    assert!(t.groups[0].confirmed_at() >= Some(Instant(5_000_000_000)), "{:?}", t.groups[0].confirmed_at());
}

#[test]
fn snapshot_that_ends_before_the_log_is_not_offered() {
    let mut t = Cluster::new(3, 3);
    t.partitioned.push(3);
    t.run_for_ms(5_000);
    let leader = t.leader();
    t.propose(leader, 1);
    let group = &t.groups[usize::from(leader) - 1];
    let (base, config) = (group.log().end(), Arc::clone(group.membership()));
    let snapshot = Arc::new(Snapshot { id: 1, base, config, config_index: 0, size: 0 });
    t.step(leader, Input::SnapshotTaken { snapshot, keep: 0 });
    t.propose(leader, 2);
    t.step(leader, Input::Compact { upto: 2, keep: 0 });
    t.partitioned.clear();
    t.run_for_ms(3_000);
    assert!(t.outputs.iter().any(|(_, output)| matches!(output, Output::SnapshotNeeded { .. })), "{:?}", t.outputs);
}
