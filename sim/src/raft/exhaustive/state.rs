//! One state of the exhaustive search, and the actions that lead to its successors.
//!
//! In a search of a channel, the slot's own events are not ordered, because the searches of the slot cover them. The
//! *connected* nodes exchange and store the slot's messages at once. An election leaves out one node, which learns of
//! the new epoch only when the search delivers `BeginEpoch` to it and completes its write.
//!
//! To recognize states that it has already visited, the search compares *digests*. A digest is a hash of the `Debug`
//! text of a node or a message.

use super::{Bounds, Setup};
use crate::hash::TraceHash;
use crate::raft::cluster::{Cluster, Event, Header, RunOptions};
use crate::raft::coverage::Coverage;
use crate::raft::plan::Plan;
use crate::raft::run::describe_message;
use crate::raft::workload::NO_CLIENT;
use crate::raft::{GroupNo, MS, NodeNo, SLOT, node_of};
use wukong_check::history::Violation;
use wukong_core::raft::group::{Input, RaftGroup, Role};
use wukong_core::raft::message::Message;
use wukong_core::time::Instant;

/// A transition from one state to the next. Most fields are node indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Delivers the in-flight message with this index.
    Deliver(u16),
    /// Makes the oldest pending write of this node durable.
    Sync(u8),
    /// Fires the timer of this node.
    FireTimer(u8),
    /// Proposes one entry on this node.
    Propose(u8),
    /// Starts a read on this node.
    Read(u8),
    /// Crashes and restarts a node. The fields are the node and the number of its pending writes that survive.
    Crash(u8, u8),
    /// Makes the slot elect the first node, while the second node is not connected.
    Elect(u8, u8),
    /// Makes this slot leader lead the channel.
    Lead(u8),
    /// Drops the channel from the memory of this node.
    Evict(u8),
    /// Makes this slot leader take the next step toward the target voters.
    Reconfigure(u8),
}

/// One state in the search graph.
#[derive(Clone)]
pub struct SearchState {
    cluster: Cluster,
    setup: Setup,
    /// The group whose events the search orders.
    group: GroupNo,
    /// Undelivered messages, each with its digest.
    in_flight: Vec<(u64, Event)>,
    limits: Bounds,
    /// The part of `limits` that this path has not used yet.
    remaining: Bounds,
    /// The node that the last [`Action::Elect`] has left out.
    disconnected: Option<NodeNo>,
    /// The cached digest of each node, or `None` if the node or the time has changed since.
    digests: Vec<Option<u64>>,
}

/// Hashes the `Debug` text of a value so that equivalent states get the same hash.
///
/// The RNG state is skipped. Each `Instant` is reduced to one of five classes: never, far future, near future, near
/// past or far past. "Near" means within one election timeout of `now`.
fn digest(text: &str, now: u64) -> u64 {
    const ELECTION_TIMEOUT: u64 = 1_000 * MS;
    let mut hasher = TraceHash::default();
    let rng_offset = text.find("rng: ").map_or(text.len(), |at| at + 5);
    let (head, tail) = text.split_at(rng_offset);
    for mut rest in [head, tail.trim_start_matches(|c: char| c.is_ascii_digit())] {
        while let Some(at) = rest.find("Instant(").map(|at| at + 8) {
            hasher.add_bytes(&rest.as_bytes()[..at]);
            let digits = rest[at..].bytes().take_while(u8::is_ascii_digit).count();
            let time: u64 = rest[at..at + digits].parse().unwrap_or(0);
            hasher.add_u64(match time {
                u64::MAX => 0,
                t if t > now + ELECTION_TIMEOUT => 1,
                t if t > now => 2,
                t if t + ELECTION_TIMEOUT > now => 3,
                _ => 4,
            });
            rest = &rest[at + digits..];
        }
        hasher.add_bytes(rest.as_bytes());
    }
    hasher.value()
}

const fn header_of(event: &Event) -> Option<&Header> {
    match event {
        Event::Message { header, .. } | Event::Barrier { header, .. } => Some(header),
        _ => None,
    }
}

impl SearchState {
    pub fn new(setup: Setup, bounds: Bounds) -> Self {
        let (nodes, voters, channels, target_voters) = match setup {
            Setup::Boot | Setup::Elected | Setup::Reads => (3, 3, 0, vec![0, 1, 2]),
            Setup::Membership => (3, 2, 0, vec![1, 2]),
            Setup::Channel => (3, 3, 1, vec![0, 1, 2]),
            Setup::Barrier => (4, 3, 1, vec![0, 1, 3]),
        };
        let plan = Plan { nodes, voters, channels, seed: 1, clients: 0, ..Plan::default() };
        let mut cluster = Cluster::new(plan, RunOptions { trace: false, ..RunOptions::default() });
        cluster.target_voters = target_voters;
        let in_flight = Vec::new();
        let disconnected = None;
        let digests = vec![None; nodes];
        let mut state = Self {
            cluster,
            setup,
            group: channels,
            in_flight,
            limits: bounds,
            remaining: bounds,
            disconnected,
            digests,
        };
        state.collect_messages();
        if setup != Setup::Boot {
            state.prepare_leader();
        }
        state
    }

    /// Makes node 0 the leader, adds the learner and creates the channel, if the setup has them.
    fn prepare_leader(&mut self) {
        self.tick(0, SLOT);
        self.complete_slot_events();
        assert!(self.cluster.nodes[0].is_slot_leader(), "n0 must be the leader after the initial election");
        self.cluster.create_slot_replica(self.cluster.plan.nodes - 1);
        self.cluster.reconfigure_slot(0);
        self.cluster.create_missing_channels(0);
        self.complete_slot_events();
    }

    /// Returns the first violation on the path to this state.
    pub fn violation(&self) -> Option<&Violation> {
        self.cluster.violations.first()
    }

    fn replica(&self, n: NodeNo, g: GroupNo) -> Option<&RaftGroup> {
        self.cluster.nodes[n].groups[g].as_ref().map(|live| &live.raft)
    }

    /// Completes the slot's writes on the connected nodes and delivers its messages among them, until none is left.
    fn complete_slot_events(&mut self) {
        let nodes = self.cluster.plan.nodes;
        let disconnected = self.disconnected;
        let is_connected = |n: NodeNo| Some(n) != disconnected;
        let is_slot = |event: &Event| header_of(event).is_some_and(|header| usize::from(header.group) == SLOT);
        let is_deliverable = |event: &Event| {
            let link = header_of(event).map_or(0, |header| header.link as usize);
            is_slot(event) && is_connected(link / nodes) && is_connected(link % nodes)
        };
        loop {
            self.collect_messages();
            let slot_write =
                |n: NodeNo| Some((n, self.cluster.nodes[n].disk.queue.iter().position(|w| w.group == SLOT)?));
            if let Some((n, at)) = (0..nodes).filter(|n| is_connected(*n)).find_map(slot_write) {
                // The slot's write overtakes those of the channel, which the search orders.
                self.cluster.nodes[n].disk.queue.make_contiguous()[..=at].rotate_right(1);
                self.sync(n);
            } else if let Some(at) = self.in_flight.iter().position(|(_, event)| is_deliverable(event)) {
                self.deliver(at);
            } else {
                break;
            }
        }
        let announces_epoch = |event: &Event| match event {
            Event::Message { message, .. } => matches!(message.message, Message::BeginEpoch { .. }),
            _ => false,
        };
        self.in_flight.retain(|(_, event)| !is_slot(event) || announces_epoch(event));
    }

    /// Moves the sent messages from the event heap to `in_flight`. All other events are discarded, because the search
    /// decides what happens next.
    fn collect_messages(&mut self) {
        self.cluster.drain_local_inputs();
        while let Some((_, event)) = self.cluster.heap.pop() {
            let text = match &event {
                Event::Message { header, message } => format!("{} {}{message:?}", header.link, header.group),
                Event::Barrier { header, message } => format!("{}{message:?}", header.link),
                _ => continue,
            };
            let hash = digest(&text, self.cluster.now);
            // Keep only one copy of identical messages. A second copy would only repeat the effect of the first.
            if !self.in_flight.iter().any(|(h, _)| *h == hash) {
                self.in_flight.push((hash, event));
            }
        }
        self.cluster.coverage = Coverage::default();
        let mut in_flight = std::mem::take(&mut self.in_flight);
        in_flight.retain(|(_, event)| !self.is_stale(event));
        self.in_flight = in_flight;
    }

    /// Returns `true` if a message of the slot can no longer have any effect, because the epoch or election that it
    /// belongs to is over. The messages of a channel are never discarded, because its epoch check is under test.
    fn is_stale(&self, event: &Event) -> bool {
        let Event::Message { header: Header { group: 0, .. }, message: m } = event else { return false };
        let state_of = |r| {
            let n = node_of(r);
            self.cluster.nodes.get(n).and_then(|x| Some((x.durable[SLOT].as_ref()?, x.groups[SLOT].as_ref()?)))
        };
        let Some((disk, live)) = state_of(m.to) else { return false };
        match &m.message {
            Message::PreVoteResp { next_epoch, granted: true, .. } => *next_epoch <= disk.epoch,
            Message::PreVoteResp { next_epoch, .. } => *next_epoch <= disk.epoch && m.epoch <= disk.epoch,
            Message::PreVoteReq { next_epoch, .. } => {
                // The sender has already reached the epoch that it asked about. The destination's epoch is not higher,
                // so the sender would learn nothing from the response.
                state_of(m.from)
                    .is_some_and(|(sender_disk, _)| *next_epoch <= sender_disk.epoch && disk.epoch <= sender_disk.epoch)
            }
            Message::VoteResp { .. } if m.epoch == live.raft.epoch() && disk.epoch == m.epoch => {
                live.raft.role() != Role::Candidate
            }
            other => m.epoch < disk.epoch && !other.expects_response(),
        }
    }

    /// Returns a hash that is equal for equivalent states.
    pub fn hash(&mut self) -> u64 {
        let mut hasher = TraceHash::default();
        let now = self.cluster.now;
        let g = self.group;
        for (node, cached) in self.cluster.nodes.iter().zip(&mut self.digests) {
            hasher.add_u64(*cached.get_or_insert_with(|| {
                let live = node.groups[g].as_ref().map(|l| (&l.raft, &l.waiting_proposals, &l.waiting_reads));
                let slot = node.slot_replica().map(|s| (s.role(), s.epoch(), s.membership().version, s.hw()));
                let process = (node.incarnation, node.dropped_replicas, &node.barriers);
                digest(&format!("{live:?} {slot:?} {process:?} {:?} {:?}", node.durable[g], node.disk.queue), now)
            }));
        }
        let ghost = &self.cluster.ghost;
        let reads: Vec<u64> =
            ghost.operations.iter().filter(|op| op.pending && op.is_read).map(|op| op.acked_at_start).collect();
        hasher.add_u64(digest(
            &format!("{:?} {:?} {reads:?} {:?}", self.remaining, self.disconnected, ghost.groups),
            now,
        ));
        // Use a sum, so that the hash does not depend on the order of the messages.
        hasher.add_u64(self.in_flight.iter().fold(0, |sum: u64, (h, _)| sum.wrapping_add(h.wrapping_mul(h | 1))));
        hasher.value()
    }

    pub fn enabled_actions(&self) -> Vec<Action> {
        let mut actions: Vec<Action> = (0..self.in_flight.len()).map(|i| Action::Deliver(i as u16)).collect();
        let remaining = self.remaining;
        let is_channel = self.group != SLOT;
        for (n, node) in (0_u8..).zip(&self.cluster.nodes) {
            let writes = node.disk.queue.len() as u8;
            let replica = self.replica(node.index, self.group);
            let leads_slot = node.slot_replica().is_some_and(RaftGroup::is_leader);
            let is_active = replica.is_some_and(RaftGroup::is_active);
            let candidates = [
                (writes > 0, Action::Sync(n)),
                (self.may_fire_timer(node.index), Action::FireTimer(n)),
                (remaining.entries > 0 && (leads_slot || is_active), Action::Propose(n)),
                (remaining.reads > 0 && leads_slot, Action::Read(n)),
                (is_channel && leads_slot && !is_active, Action::Lead(n)),
                (is_channel && remaining.evictions > 0 && replica.is_some_and(RaftGroup::is_idle), Action::Evict(n)),
                (remaining.changes > 0 && leads_slot, Action::Reconfigure(n)),
            ];
            actions.extend(candidates.into_iter().filter_map(|(is_enabled, action)| is_enabled.then_some(action)));
            if remaining.crashes > 0 {
                actions.extend((0..=writes).map(|surviving| Action::Crash(n, surviving)));
            }
            if is_channel && remaining.elections > 0 && !leads_slot {
                let others = (0..self.cluster.plan.nodes as u8).filter(|other| *other != n);
                actions.extend(others.map(|other| Action::Elect(n, other)));
            }
        }
        actions
    }

    fn may_fire_timer(&self, n: NodeNo) -> bool {
        if self.cluster.nodes[n].deadlines[self.group] == Instant::NEVER {
            return false;
        }
        if self.group != SLOT || self.replica(n, SLOT).is_some_and(RaftGroup::is_leader) {
            return self.remaining.ticks > 0;
        }
        // Equal followers are interchangeable, so the first election is tried on only one of them.
        let first_candidate = match self.setup {
            Setup::Membership => n,
            Setup::Boot => 0,
            _ => n.min(1),
        };
        let is_first_election = self.remaining.elections == self.limits.elections;
        self.remaining.ticks + self.remaining.elections > 0 && (n == first_candidate || !is_first_election)
    }

    /// Applies `action` and checks the new state. Returns `false` if the action exceeds the bounds, in which case the
    /// caller must discard the state.
    pub fn apply(&mut self, action: Action) -> bool {
        let g = self.group;
        let remaining = &mut self.remaining;
        let operations = self.cluster.ghost.operations.len();
        match action {
            Action::Deliver(i) => self.deliver(usize::from(i)),
            Action::Sync(n) => self.sync(usize::from(n)),
            Action::FireTimer(n) => {
                if !self.fire_timer(usize::from(n)) {
                    return false;
                }
            }
            Action::Propose(n) => {
                remaining.entries -= 1;
                self.cluster.propose(NO_CLIENT, usize::from(n), g, 1);
            }
            Action::Read(n) => {
                remaining.reads -= 1;
                self.cluster.read(NO_CLIENT, usize::from(n), g);
            }
            Action::Crash(n, surviving) => {
                remaining.crashes -= 1;
                self.crash(usize::from(n), usize::from(surviving));
            }
            Action::Elect(n, disconnected) => {
                remaining.elections -= 1;
                self.disconnected = Some(usize::from(disconnected));
                // After this time, no replica has a live leader, and every election timer has expired.
                self.cluster.now += 2_500 * MS;
                self.tick(usize::from(n), SLOT);
            }
            Action::Lead(n) => _ = self.cluster.lead_channel(usize::from(n), g),
            Action::Evict(n) => {
                remaining.evictions -= 1;
                self.cluster.evict_channel(usize::from(n), g);
            }
            Action::Reconfigure(n) => {
                remaining.changes -= 1;
                self.cluster.reconfigure_slot(usize::from(n));
            }
        }
        if g == SLOT {
            self.collect_messages();
        } else {
            self.complete_slot_events();
        }
        // A delivery or a sync changes only its own node, unless an acknowledgment starts a read on another node.
        if !matches!(action, Action::Deliver(_) | Action::Sync(_)) || self.cluster.ghost.operations.len() > operations {
            self.digests.fill(None);
        }
        self.cluster.check_group(g);
        self.cluster.nodes.iter().filter_map(|n| n.slot_replica()).all(|slot| slot.epoch().0 <= self.limits.epochs)
    }

    fn deliver(&mut self, at: usize) {
        let (_, event) = self.in_flight.remove(at);
        if let Some(header) = header_of(&event) {
            self.digests[header.link as usize % self.cluster.plan.nodes] = None;
        }
        match event {
            Event::Message { header, message } => self.cluster.on_message(header, message),
            Event::Barrier { header, message } => self.cluster.on_barrier_message(header, message),
            _ => unreachable!("only messages are in flight"),
        }
    }

    fn sync(&mut self, n: NodeNo) {
        self.digests[n] = None;
        self.cluster.nodes[n].disk.syncing = 1;
        self.cluster.on_synced(n, self.cluster.nodes[n].boot_id);
        self.cluster.nodes[n].disk.syncing = 0;
    }

    /// Advances the clock to the deadline of group `g` on node `n`, and ticks that replica.
    fn tick(&mut self, n: NodeNo, g: GroupNo) {
        let node = &self.cluster.nodes[n];
        if node.deadlines[g] != Instant::NEVER {
            self.cluster.now = self.cluster.now.max(node.global_time(node.deadlines[g]));
        }
        self.cluster.step(n, g, Input::Tick);
    }

    /// Fires the timer of node `n`. Returns `false` if this exceeds the limit on elections or ticks.
    fn fire_timer(&mut self, n: NodeNo) -> bool {
        let was_leader = self.replica(n, self.group).is_some_and(RaftGroup::is_leader);
        self.tick(n, self.group);
        let is_candidate = |replica: &RaftGroup| matches!(replica.role(), Role::PreCandidate | Role::Candidate);
        let campaigned = !was_leader && self.replica(n, self.group).is_some_and(is_candidate);
        let budget = if campaigned { &mut self.remaining.elections } else { &mut self.remaining.ticks };
        let within_budget = *budget > 0;
        *budget = budget.saturating_sub(1);
        within_budget
    }

    /// Crashes and restarts node `n`. The first `surviving` of its pending writes become durable.
    fn crash(&mut self, n: NodeNo, surviving: usize) {
        let links = self.cluster.links.clone();
        let node = &mut self.cluster.nodes[n];
        let writes = std::mem::take(&mut node.disk.queue);
        for w in writes.into_iter().take(surviving) {
            if let Some(d) = node.durable[w.group].as_mut().filter(|d| d.generation == w.generation) {
                d.apply(w.ops);
            }
        }
        self.cluster.crash(n);
        // Undo the random link resets of the crash, so that the messages in flight can still be delivered.
        self.cluster.links = links;
        self.cluster.start(n);
    }

    pub fn describe(&self, action: Action) -> String {
        match action {
            Action::Deliver(i) => match &self.in_flight[usize::from(i)].1 {
                Event::Message { header, message } => {
                    let from = node_of(message.from);
                    let to = node_of(message.to);
                    format!("n{to} g{} <- n{from} {}", header.group, describe_message(message))
                }
                Event::Barrier { header, message } => {
                    format!("n{} <- barrier {message:?}", header.link as usize % self.cluster.plan.nodes)
                }
                _ => unreachable!("only messages are in flight"),
            },
            Action::Sync(n) => format!("n{n} syncs its oldest write"),
            Action::FireTimer(n) => format!("n{n} timer fires"),
            Action::Propose(n) => format!("n{n} proposes an entry"),
            Action::Read(n) => format!("n{n} starts a read"),
            Action::Crash(n, surviving) => format!("n{n} crashes and restarts; {surviving} pending writes survive"),
            Action::Elect(n, disconnected) => format!("n{n} campaigns in the slot without n{disconnected}"),
            Action::Lead(n) => format!("n{n} leads the channel"),
            Action::Evict(n) => format!("n{n} evicts the channel"),
            Action::Reconfigure(n) => format!("n{n} takes the next step toward the target voters"),
        }
    }
}
