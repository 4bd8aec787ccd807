//! Checks each decision of a Raft replica against the messages that it has received (cluster-and-raft 4.4 to 4.19).
//!
//! The monitor keeps its own record of these messages, and counts its own majorities. It therefore notices a decision
//! without enough evidence even if that decision happens to be harmless in the run.

use super::{DiskFact, Instruments};
use crate::ids::{ChannelKey, Epoch, Position, SlotId};
use crate::map::BTreeMap;
use crate::raft::config::{Config, Replica};
use crate::raft::group::{Input, Op, Output, RaftGroup, Role};
use crate::raft::message::{Envelope, Item, Message};
use crate::time::Instant;
use alloc::collections::VecDeque;

/// Returns whether `includes` accepts more than half of `voters`.
pub(crate) fn is_majority(voters: &[Replica], includes: impl Fn(Replica) -> bool) -> bool {
    2 * voters.iter().filter(|voter| includes(**voter)).count() > voters.len()
}

/// Returns whether `includes` accepts a quorum of `config`. The checks must not share this code with Raft.
pub(crate) fn is_quorum(config: &Config, includes: impl Fn(Replica) -> bool) -> bool {
    is_majority(&config.voters, &includes)
        && (config.voters_out.is_empty() || is_majority(&config.voters_out, &includes))
}

/// The summary of a peer's messages in one epoch.
#[derive(Clone, Copy, Debug, Default)]
struct PeerEvidence {
    has_voted: bool,
    /// The log end in the peer's vote request.
    candidate_end: Position,
    /// The highest configuration version in a probe response, and the lowest log end reported for it.
    probe: Option<(u64, Position)>,
    /// The highest position that the peer has acknowledged.
    acked: Position,
    /// The highest configuration version in a fetch.
    config_version: u64,
    /// The highest heartbeat that the peer has acknowledged.
    heartbeat_seq: u64,
    /// The highest index up to which the peer, as the leader, has shown that the logs match.
    matched: u64,
}

/// The state of a replica before a step.
#[derive(Clone, Copy, Debug, Default)]
struct StateBefore {
    is_leader: bool,
    is_recovering: bool,
    is_epoch_committed: bool,
    vote: (Epoch, Option<Replica>),
    end: Position,
    hw: u64,
    distributed: u64,
    config_index: u64,
    /// The epoch of the input, if it is a message.
    message_epoch: Option<Epoch>,
}

/// The evidence that one replica has for its decisions.
#[derive(Clone, Debug, Default)]
pub(crate) struct RaftMonitor {
    me: Replica,
    before: StateBefore,
    peers: BTreeMap<(Epoch, Replica), PeerEvidence>,
    /// The highest commit index and the highest distributed index that any peer has announced.
    announced: (u64, u64),
    /// The slot's epoch and the log position that were last claimed to be durable.
    claimed: (Epoch, Position),
    /// The number and send time of each heartbeat that no quorum has acknowledged.
    heartbeats: VecDeque<(u64, Instant)>,
    /// The number of the last heartbeat that this leader has sent.
    pub heartbeat_seq: u64,
    /// The latest time before which no successor of this leader can have been elected.
    pub confirmed_at: Instant,
}

impl RaftMonitor {
    /// Records the state of the replica `me`, and the input that it is about to process.
    pub fn before_step(&mut self, me: Replica, group: &RaftGroup, input: &Input) {
        self.me = me;
        self.before = StateBefore {
            is_leader: group.is_leader(),
            is_recovering: group.role() == Role::Recovering,
            is_epoch_committed: group.is_epoch_committed(),
            vote: (group.epoch(), group.voted_for()),
            end: group.log().end(),
            hw: group.hw(),
            distributed: group.distributed(),
            config_index: group.config_index(),
            message_epoch: None,
        };
        if let Input::Message(envelope) = input {
            self.record(envelope);
        }
    }

    fn record(&mut self, Envelope { from, epoch, message, .. }: &Envelope) {
        let (hw, distributed) = watermarks(message);
        self.announced = (self.announced.0.max(hw), self.announced.1.max(distributed));
        self.before.message_epoch = Some(*epoch);
        let peer = self.peers.entry((*epoch, *from)).or_default();
        match message {
            Message::VoteReq { pos, .. } => peer.candidate_end = *pos,
            Message::VoteResp { granted } => peer.has_voted |= granted,
            Message::ProbeResp { config_version, log } => {
                let is_better = |(version, end)| (version, log.end) < (*config_version, end);
                if peer.probe.is_none_or(is_better) {
                    peer.probe = Some((*config_version, log.end));
                }
            }
            Message::Fetch(fetch) => {
                peer.acked = peer.acked.max(if fetch.corrupt { Position::default() } else { fetch.durable });
                peer.config_version = peer.config_version.max(fetch.config_version);
                peer.heartbeat_seq = peer.heartbeat_seq.max(fetch.heartbeat_seq);
            }
            Message::QuiesceAck { pos } => peer.acked = peer.acked.max(*pos),
            Message::Items { prev, items, .. } if *prev == self.before.end => {
                let last = items.iter().rev().find_map(|item| match item {
                    Item::Entry(entry) => Some(entry.index),
                    _ => None,
                });
                peer.matched = peer.matched.max(last.unwrap_or(prev.index));
            }
            Message::Quiesce { pos, .. } if *pos == self.before.end => peer.matched = peer.matched.max(pos.index),
            _ => {}
        }
    }

    /// Returns whether the messages of `peer` in `epoch` satisfy `shows`. Always `true` for this replica.
    fn has_shown(&self, peer: Replica, epoch: Epoch, shows: impl Fn(&PeerEvidence) -> bool) -> bool {
        peer == self.me || self.peers.get(&(epoch, peer)).is_some_and(shows)
    }

    /// Returns whether a quorum of `slot` has acknowledged the heartbeat `seq` or a later one.
    pub fn is_heartbeat_acked(&self, slot: &RaftGroup, seq: u64) -> bool {
        is_quorum(slot.membership(), |voter| self.has_shown(voter, slot.epoch(), |peer| peer.heartbeat_seq >= seq))
    }

    /// Checks the step of a slot's replica that has produced `out`.
    pub fn check_slot_step(
        &mut self,
        instruments: &mut Instruments<impl Sized>,
        now: Instant,
        (id, slot): (SlotId, &RaftGroup),
        out: &VecDeque<Output>,
    ) {
        self.check_election(instruments, now, (id, slot));
        self.check_step(instruments, (id, slot), slot, out, &DiskFact::SlotLog);
        if self.before.is_leader && slot.is_leader() && slot.config_index() != self.before.config_index {
            let StateBefore { is_epoch_committed, config_index, hw, .. } = self.before;
            assert!(is_epoch_committed && config_index <= hw, "a membership change overlaps the previous one");
        }
        for output in out {
            match output {
                Output::Send(Envelope { message: Message::Heartbeat { seq, .. }, .. }) if *seq > self.heartbeat_seq => {
                    self.heartbeat_seq = *seq;
                    self.heartbeats.push_back((*seq, now));
                }
                Output::Send(Envelope { message: Message::VoteResp { granted: true }, epoch, to, .. }) => {
                    instruments.claim("grants a vote", id, || DiskFact::Vote(*epoch, *to));
                }
                Output::Persist { ops, .. } if ops.iter().any(|op| matches!(op, Op::Compact { .. })) => {
                    instruments.claim("compacts its log", id, || DiskFact::Applied(slot.log().base.index));
                }
                Output::Restore { snapshot } => {
                    instruments.claim("restores a snapshot", id, || DiskFact::SlotLog(snapshot.base));
                }
                _ => {}
            }
        }
        self.check_confirmed_at(now, slot);
    }

    fn check_election(
        &mut self,
        instruments: &mut Instruments<impl Sized>,
        now: Instant,
        (id, slot): (SlotId, &RaftGroup),
    ) {
        let epoch = slot.epoch();
        if let Some(candidate) = slot.voted_for().filter(|vote| self.before.vote != (epoch, Some(*vote))) {
            let is_up_to_date = self.has_shown(candidate, epoch, |peer| peer.candidate_end >= self.before.end);
            assert!(is_up_to_date, "a replica voted for a candidate with an older log");
        }
        if slot.is_leader() && !self.before.is_leader {
            let has_won = is_quorum(slot.membership(), |voter| self.has_shown(voter, epoch, |peer| peer.has_voted));
            assert!(has_won, "a replica leads without the votes of a quorum");
            instruments.claim("leads", id, || DiskFact::Vote(epoch, self.me));
            self.heartbeat_seq = 0;
            self.confirmed_at = now;
            self.heartbeats.clear();
        }
    }

    fn check_confirmed_at(&mut self, now: Instant, slot: &RaftGroup) {
        while let Some(&(_, at)) = self.heartbeats.front().filter(|(seq, _)| self.is_heartbeat_acked(slot, *seq)) {
            self.confirmed_at = self.confirmed_at.max(at);
            self.heartbeats.pop_front();
        }
        if slot.is_leader() && is_quorum(slot.membership(), |voter| voter == self.me) {
            self.confirmed_at = now;
        }
        assert!(slot.confirmed_at() <= Some(self.confirmed_at), "a leader counts as confirmed without a quorum");
    }

    /// Checks the step of a channel's replica that has produced `out`. The rules R1 to R3 tie it to its slot.
    pub fn check_channel_step(
        &mut self,
        instruments: &mut Instruments<impl Sized>,
        (id, slot): (SlotId, &RaftGroup),
        (key, generation, group): (&ChannelKey, u64, &RaftGroup),
        out: &VecDeque<Output>,
    ) {
        let epoch = group.epoch();
        let end = group.log().end();
        let config = slot.membership();
        if group.is_leader() || end != self.before.end || out.iter().any(|output| matches!(output, Output::Send(_))) {
            assert_eq!(epoch, slot.epoch(), "R1: a channel acts outside the epoch of its slot");
            assert!(slot.role() != Role::Corrupt, "R5: a channel acts before its slot has caught up");
            assert!(!group.is_leader() || slot.is_epoch_committed(), "R1: a channel leads without its slot");
        }
        let is_complete = self.before.end.epoch == epoch || Some(generation) > slot.marker_index();
        if group.is_leader() && !self.before.is_leader && !is_complete {
            let recovered = group.log().epoch_end(Epoch(epoch.0 - 1));
            let is_covered =
                |peer: &PeerEvidence| peer.probe.is_some_and(|p| p.0 == config.version && p.1 <= recovered);
            let is_recovered = is_quorum(config, |voter| self.has_shown(voter, epoch, is_covered));
            assert!(is_recovered, "R2: a channel leads without the highest log of a quorum");
        }
        if self.has_committed(group) {
            let is_current = |voter| self.has_shown(voter, epoch, |peer| peer.config_version >= config.version);
            assert!(is_quorum(config, is_current), "R3: a commit counts fetches of an earlier configuration");
        }
        self.check_quiescing(config, group, out);
        self.check_step(instruments, (id, slot), group, out, &|at| DiskFact::ChannelLog(key.clone(), generation, at));
    }

    fn check_quiescing(&self, config: &Config, group: &RaftGroup, out: &VecDeque<Output>) {
        let end = group.log().end();
        for output in out {
            match output {
                Output::Persist { ops, .. } if ops.iter().any(|op| matches!(op, Op::CommitHint { .. })) => {
                    assert_eq!(group.distributed(), end.index, "a channel quiesces with undistributed entries");
                }
                Output::Quiesced { lagging } => {
                    let has_log = |member| self.has_shown(member, group.epoch(), |peer| peer.acked >= end);
                    let is_reported = config.members().into_iter().all(|m| has_log(m) || lagging.contains(&m));
                    assert!(is_reported, "a channel quiesces without reporting a lagging follower");
                }
                _ => {}
            }
        }
    }

    /// Returns whether the replica, as the leader, has committed entries or its epoch marker in this step.
    fn has_committed(&self, group: &RaftGroup) -> bool {
        (self.before.is_leader && self.before.vote.0 == group.epoch() && group.hw() > self.before.hw)
            || (group.is_epoch_committed() && !self.before.is_epoch_committed)
    }

    /// Checks the rules that slots and channels share. `reaches` returns the fact that the log reaches a position.
    fn check_step(
        &mut self,
        instruments: &mut Instruments<impl Sized>,
        (id, slot): (SlotId, &RaftGroup),
        group: &RaftGroup,
        out: &VecDeque<Output>,
        reaches: &dyn Fn(Position) -> DiskFact,
    ) {
        let epoch = group.epoch();
        let config = slot.membership();
        if self.has_committed(group) {
            let committed = Position { epoch, index: group.hw() };
            let is_acked = is_quorum(config, |voter| self.has_shown(voter, epoch, |peer| peer.acked >= committed));
            assert!(is_acked, "a leader commits without the acknowledgments of a quorum in its epoch");
            instruments.claim_quorum("commits", id, config, reaches(committed));
        } else {
            self.check_learned_state(group);
        }
        for output in out {
            let Output::Send(Envelope { message, epoch: sent_in, .. }) = output else { continue };
            let (hw, distributed) = watermarks(message);
            assert!(hw <= group.hw() && distributed <= group.distributed(), "{message:?} overstates a watermark");
            if *sent_in == epoch && core::mem::replace(&mut self.claimed.0, slot.epoch()) != slot.epoch() {
                instruments.claim("sends a Raft message", id, || DiskFact::Epoch(slot.epoch()));
            }
            match message {
                // A log without an epoch marker has no rows, even if it starts above seq 0.
                Message::Fetch(fetch) if fetch.durable.epoch == Epoch(0) => {}
                Message::Fetch(fetch) if core::mem::replace(&mut self.claimed.1, fetch.durable) != fetch.durable => {
                    instruments.claim("acknowledges entries", id, || reaches(fetch.durable));
                }
                Message::ProbeResp { log, .. } => assert!(log.end >= group.durable(), "a probe response omits entries"),
                _ => {}
            }
        }
        if self.before.vote.0 != epoch {
            self.peers = self.peers.split_off(&(epoch, Replica::default()));
        }
    }

    /// Checks the entries and watermarks that the replica has adopted from its peers in this step.
    fn check_learned_state(&self, group: &RaftGroup) {
        let before = &self.before;
        let epoch = group.epoch();
        assert!(group.hw() <= before.hw.max(self.announced.0), "a replica commits what no peer has committed");
        let distributed_max = before.distributed.max(self.announced.1);
        assert!(group.distributed() <= distributed_max, "a replica skips entries that no leader has distributed");
        if group.is_leader() {
            return;
        }
        let is_fenced = before.message_epoch.is_some_and(|sent_in| sent_in != epoch);
        assert!(!is_fenced || group.log().end() == before.end, "a message of another epoch changed the log");
        if !before.is_recovering && group.hw() > before.hw.max(group.log().base.index) {
            let matches = group.leader().is_some_and(|l| self.has_shown(l, epoch, |peer| peer.matched >= group.hw()));
            assert!(matches, "a follower commits entries that may differ from those of its leader");
        }
    }
}

/// Returns the commit index and the distributed index that `message` announces, or 0.
fn watermarks(message: &Message) -> (u64, u64) {
    match message {
        Message::BeginEpoch { hw, .. } | Message::Heartbeat { hw, .. } => (*hw, 0),
        Message::Items { hw, distributed, .. } => (*hw, *distributed),
        Message::Quiesce { hw, .. } => (*hw, *hw),
        Message::ProbeResp { log, .. } | Message::LogItems { log, .. } => (log.hw, log.distributed),
        Message::NeedSnapshot { snapshot } => (snapshot.base.index, 0),
        _ => (0, 0),
    }
}
