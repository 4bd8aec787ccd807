//! What only a leader keeps: how far each peer is, beats, quorum checks (cluster-and-raft 4.5, 4.8, 4.9).

use super::config::Replica;
use super::group::{Mode, Op, Outcome, RaftGroup, Report, Role};
use super::message::{Body, Item, Message, RefuseKind};
use super::read::PendingRead;
use super::transfer::Transfer;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use smallvec::smallvec;
use wukong_base::ids::{Epoch, Incarnation, NodeId, Position};
use wukong_base::mutants::RaftMutant;
use wukong_base::replica::Assignment;
use wukong_base::time::Instant;

/// A proposal in the log that is not committed.
#[derive(Clone, Copy, Debug)]
pub struct Proposal {
    pub ctx: u64,
    pub first: u64,
    pub last: u64,
    pub epoch: Epoch,
}

/// How far one peer is.
#[derive(Clone, Debug)]
pub struct Progress {
    pub peer: Replica,
    pub incarnation: Incarnation,
    pub fetch_seq: u64,
    /// End of its log, once it is known to be a prefix of mine.
    pub pos: Option<Position>,
    /// What it has durably, of my epoch.
    pub durable: Position,
    /// The most it ever acknowledged in my epoch.
    pub max_acked: Position,
    /// Lost what it had acknowledged: not counted until it has it again.
    pub lost_acked_entries: bool,
    /// Items are on their way to it, up to here, until then.
    pub in_flight: Option<(Position, Instant)>,
    pub resend_backoff: Duration,
    /// Entries for it are being read.
    pub pending_log_read: Option<u64>,
    pub hw_sent: u64,
    pub respond_now: bool,
    pub heartbeat_seq: u64,
    pub last_seen: Option<Instant>,
    /// When `BeginEpoch` is repeated; NEVER once it fetched.
    pub begin_epoch_at: Instant,
    pub begin_epoch_backoff: Duration,
    pub quiesce_acked: bool,
    /// It asked for a snapshot, and has not come near the end of the log since.
    pub catching_up: bool,
    /// For the planted bug M7, which checks only once.
    pub repaired: bool,
}

/// See the module.
///
/// Fields lie in memory as they stand here: what every entry touches first.
#[repr(C)]
#[derive(Clone, Debug)]
pub struct LeaderState {
    pub marker_index: u64,
    pub epoch_committed: bool,
    /// A read waits for a new beat: sent at the end of the step.
    pub heartbeat_pending: bool,
    pub quiesce_attempts: u32,
    pub peers: Vec<Progress>,
    /// Bytes of entries above the commit index, and each entry's share.
    pub uncommitted_bytes: usize,
    /// When something was last committed, or began to wait for that.
    pub waiting_since: Instant,
    /// When an idle group settles, or asks again those that did not answer.
    pub quiesce_at: Instant,
    pub hw_update_at: Instant,
    pub heartbeat_at: Instant,
    pub proposals: VecDeque<Proposal>,
    pub reads: VecDeque<PendingRead>,
    pub transfer: Option<Transfer>,
    pub heartbeat_seq: u64,
    /// Send times of the beats that are not yet echoed by a quorum.
    pub unacked_heartbeats: VecDeque<(u64, Instant)>,
    /// Send time of the newest one that is; before that, when it began to lead.
    pub confirmed_at: Instant,
    pub lease_until: Instant,
    /// It offered its office to somebody in this epoch, who may take it at any time: no lease for the rest of the epoch.
    pub transfer_requested: bool,
    pub check_quorum_at: Instant,
    /// Nodes that take no more data for the time being.
    pub paused: Vec<NodeId>,
}

impl Progress {
    #[must_use]
    pub const fn new(peer: Replica, now: Instant, retry: Duration) -> Self {
        const ZERO: Position = Position { epoch: Epoch(0), index: 0 };
        Self {
            peer,
            incarnation: Incarnation(0),
            fetch_seq: 0,
            pos: None,
            durable: ZERO,
            max_acked: ZERO,
            lost_acked_entries: false,
            in_flight: None,
            resend_backoff: retry,
            pending_log_read: None,
            hw_sent: 0,
            respond_now: false,
            heartbeat_seq: 0,
            last_seen: None,
            begin_epoch_at: now,
            begin_epoch_backoff: retry,
            quiesce_acked: false,
            catching_up: false,
            repaired: false,
        }
    }
}

impl Progress {
    /// The newest fetch: it rises with each.
    #[must_use]
    pub const fn last_fetch(&self) -> (Incarnation, u64) {
        (self.incarnation, self.fetch_seq)
    }
}

impl LeaderState {
    pub fn progress_mut(&mut self, r: Replica) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|p| p.peer == r)
    }

    #[must_use]
    pub fn progress(&self, r: Replica) -> Option<&Progress> {
        self.peers.iter().find(|p| p.peer == r)
    }
}

impl RaftGroup {
    /// Won, or assigned. The mark rides in the next write; nothing of this or an older epoch commits before a quorum has it.
    pub(super) fn become_leader(&mut self) {
        let marker_index = self.log.end().index;
        self.role = Role::Leader;
        self.leader = Some(self.config.me);
        self.follower_state.reset_for_new_epoch();
        self.votes.clear();
        self.assigned.last_led_epoch = self.epoch;
        self.assigned.quiesced = false;
        self.install = None;
        self.abandon_forwarded_reads();
        if self.log.end().epoch < self.epoch {
            self.log.append_marker(self.epoch, marker_index);
            self.persist([Op::Append(smallvec![Item::EpochMarker { epoch: self.epoch, at: marker_index }])]);
        }
        let timing = self.config.timing;
        self.leader_state = Some(Box::new(LeaderState {
            marker_index,
            epoch_committed: false,
            peers: Vec::new(),
            proposals: VecDeque::new(),
            uncommitted_bytes: 0,
            heartbeat_seq: 0,
            heartbeat_at: self.now,
            heartbeat_pending: false,
            unacked_heartbeats: VecDeque::new(),
            confirmed_at: self.now,
            lease_until: Instant(0),
            transfer_requested: false,
            check_quorum_at: self.now + timing.election_timeout,
            waiting_since: self.now,
            reads: VecDeque::new(),
            transfer: None,
            hw_update_at: Instant::NEVER,
            quiesce_at: self.now + timing.quiesce_after,
            quiesce_attempts: 0,
            paused: Vec::new(),
        }));
        self.emit_role();
        self.refresh_peers();
    }

    /// The same leader in the next epoch of its assignment: what it holds open stays open.
    pub(super) fn advance_epoch(&mut self, a: &Arc<Assignment>) {
        self.epoch = a.epoch;
        self.voted_for = None;
        let marker_index = self.log.end().index;
        self.log.append_marker(self.epoch, marker_index);
        self.persist([
            Op::HardState { epoch: self.epoch, voted_for: None },
            Op::Append(smallvec![Item::EpochMarker { epoch: self.epoch, at: marker_index }]),
        ]);
        self.assigned.last_led_epoch = self.epoch;
        let (now, retry) = (self.now, self.config.timing.retry);
        self.assigned.quiesced = false;
        let lead = self.leader_state.as_mut().expect("a leader leads");
        lead.marker_index = marker_index;
        lead.epoch_committed = false;
        for p in &mut lead.peers {
            let (incarnation, fetch_seq, last_seen) = (p.incarnation, p.fetch_seq, p.last_seen);
            *p = Progress { incarnation, fetch_seq, last_seen, ..Progress::new(p.peer, now, retry) };
        }
        self.unquiesce();
        self.emit_role();
    }

    /// One progress for each member but myself; those who left are kept until they learned it.
    pub(super) fn refresh_peers(&mut self) {
        let (now, retry, me) = (self.now, self.config.timing.retry, self.config.me);
        let members = self.membership().members();
        let Some(lead) = self.leader_state.as_mut() else { return };
        let len_before = lead.peers.len();
        for r in members {
            if r != me && lead.progress_mut(r).is_none() {
                lead.peers.push(Progress::new(r, now, retry));
            }
        }
        if lead.peers.len() > len_before {
            self.unquiesce();
        }
    }

    /// Stops leading, in this or for a higher epoch.
    pub(super) fn step_down(&mut self) {
        self.abandon_pending_requests();
        self.leader_state = None;
        self.role = Role::Follower;
        self.leader = None;
        if self.config.mode == Mode::Elected {
            self.reset_election_timer();
        }
        self.emit_role();
    }

    /// Proposals and reads of a leader that ends.
    pub(super) fn abandon_pending_requests(&mut self) {
        let Some(lead) = self.leader_state.as_mut() else { return };
        if self.config.has_mutant(RaftMutant::WaiterByIndex) {
            self.follower_state.orphan_proposals.extend(lead.proposals.drain(..));
        }
        for p in lead.proposals.drain(..) {
            self.out.push_back(super::group::Output::Outcome { ctx: p.ctx, outcome: Outcome::Unknown });
        }
        if let Some(t) = lead.transfer.take() {
            // Perhaps to the target: the new role shows it.
            self.out.push_back(super::group::Output::Outcome { ctx: t.ctx, outcome: Outcome::Unknown });
        }
        let reads = core::mem::take(&mut lead.reads);
        for read in reads {
            self.refuse_read(&read, RefuseKind::NotLeader);
        }
        self.abandon_forwarded_reads();
    }

    /// A quorum was heard of within the window.
    pub(super) fn is_quorum_active(&self) -> bool {
        let Some(lead) = self.leader_state.as_ref() else { return false };
        let (me, election_timeout) = (self.config.me, self.config.timing.election_timeout);
        let is_active =
            |r| lead.progress(r).and_then(|p| p.last_seen).is_some_and(|at| self.now.since(at) <= election_timeout);
        self.membership().has_quorum(|r| r == me || is_active(r))
    }

    pub(super) fn leader_deadline(&self) -> Instant {
        let Some(lead) = self.leader_state.as_ref() else { return Instant::NEVER };
        let mut at = lead.hw_update_at;
        if self.config.mode == Mode::Elected && self.has_peers() {
            at = at.min(lead.heartbeat_at).min(lead.check_quorum_at);
        }
        if !lead.reads.is_empty() {
            at = at.min(lead.heartbeat_at);
        }
        if let Some(t) = &lead.transfer {
            at = at.min(t.deadline);
        }
        let end = self.log.end();
        for p in &lead.peers {
            at = at.min(p.begin_epoch_at);
            if let (Some(pos), Some((_, deadline))) = (p.pos, p.in_flight)
                && pos != end
            {
                at = at.min(deadline);
            }
        }
        if self.config.mode == Mode::Assigned && !self.assigned.quiesced {
            at = at.min(lead.quiesce_at);
        }
        at
    }

    pub(super) fn has_peers(&self) -> bool {
        self.leader_state.as_ref().is_some_and(|l| !l.peers.is_empty())
    }

    pub(super) fn tick_leader(&mut self) {
        let now = self.now;
        let elected = self.config.mode == Mode::Elected;
        let Some(lead) = self.leader_state.as_mut() else { return };
        if elected && !lead.peers.is_empty() && now >= lead.check_quorum_at {
            lead.check_quorum_at = now + self.config.timing.election_timeout;
            let quorum_active = self.is_quorum_active();
            let quorum_active = self.config.mutate(RaftMutant::NoCheckQuorum, quorum_active, true);
            if !quorum_active {
                return self.resign();
            }
        }
        let Some(lead) = self.leader_state.as_mut() else { return };
        let heartbeats_due = (elected || !lead.reads.is_empty()) && now >= lead.heartbeat_at;
        if heartbeats_due && !lead.peers.is_empty() {
            lead.heartbeat_pending = true;
        }
        if now >= lead.hw_update_at {
            lead.hw_update_at = Instant::NEVER;
            for p in &mut lead.peers {
                p.respond_now |= p.pos.is_some() && p.hw_sent < self.hw && p.in_flight.is_none();
            }
        }
        for p in &mut lead.peers {
            if let Some((_, deadline)) = p.in_flight
                && now >= deadline
            {
                p.in_flight = None;
                p.resend_backoff = (p.resend_backoff * 2).min(self.config.timing.resend_backoff_max());
            }
        }
        self.send_begin_epoch();
        self.tick_transfer();
        self.tick_quiesce();
    }

    /// `BeginEpoch` to every member that has not fetched in this epoch.
    fn send_begin_epoch(&mut self) {
        let (now, hw, retry_max) = (self.now, self.hw, self.config.timing.retry_max);
        let assignment = self.assigned.assignment.clone();
        let members = Arc::clone(self.membership());
        let Some(lead) = self.leader_state.as_mut() else { return };
        let marker_index = lead.marker_index;
        let mut due = Vec::new();
        for p in &mut lead.peers {
            if now >= p.begin_epoch_at && !members.is_member(p.peer) {
                // Left before it ever fetched.
                p.begin_epoch_at = Instant::NEVER;
            }
            if now >= p.begin_epoch_at {
                p.begin_epoch_at = now + p.begin_epoch_backoff;
                p.begin_epoch_backoff = (p.begin_epoch_backoff * 2).min(retry_max);
                due.push(p.peer);
            }
        }
        for r in due {
            self.send(r, Message::BeginEpoch { marker_index, hw, assignment: assignment.clone() });
        }
    }

    /// Tells the followers that this epoch ends, best successor first, and steps down.
    pub(super) fn resign(&mut self) {
        let me = self.config.me;
        let voters = self.membership().voters.clone();
        let Some(lead) = self.leader_state.as_ref() else { return };
        let mut successors: Vec<(Position, Replica)> =
            lead.peers.iter().filter(|p| voters.contains(&p.peer)).map(|p| (p.durable, p.peer)).collect();
        successors.sort_by(|a, b| b.0.cmp(&a.0).then(a.1.node.cmp(&b.1.node)));
        let successors: Vec<Replica> = successors.into_iter().map(|(_, r)| r).collect();
        for r in self.membership().members() {
            if r != me {
                self.send(r, Message::EndEpoch { successors: successors.clone() });
            }
        }
        self.step_down();
    }

    /// When the leader last heard a peer; None: not in this epoch, or it does not lead.
    #[must_use]
    pub fn peer_last_seen(&self, peer: Replica) -> Option<Instant> {
        self.leader_state.as_ref()?.progress(peer)?.last_seen
    }

    /// The links to these nodes are full of data: their replicas of this group get none until they take what waits (4.21).
    pub fn set_paused_nodes(&mut self, nodes: &[NodeId]) {
        if let Some(lead) = self.leader_state.as_mut().filter(|l| l.paused != nodes) {
            lead.paused = nodes.to_vec();
        }
    }

    /// End of a step: what the leader owes its peers by now.
    pub(super) fn flush_to_peers(&mut self) {
        if self.role != Role::Leader {
            return;
        }
        if self.leader_state.as_ref().is_some_and(|l| l.peers.iter().any(|p| p.begin_epoch_at <= self.now)) {
            self.send_begin_epoch();
        }
        self.send_heartbeat();
        for i in 0..self.leader_state.as_ref().map_or(0, |l| l.peers.len()) {
            self.replicate_to(i);
        }
    }

    fn send_heartbeat(&mut self) {
        let (now, hw, interval) = (self.now, self.hw, self.config.timing.heartbeat_interval);
        let Some(lead) = self.leader_state.as_mut() else { return };
        if !core::mem::take(&mut lead.heartbeat_pending) {
            return;
        }
        lead.heartbeat_seq += 1;
        // On a grid: the beats of all groups of a shard leave in one frame (4.20).
        let grid = interval.as_nanos().max(1) as u64;
        lead.heartbeat_at = Instant((now.0 / grid + 1) * grid);
        let seq = lead.heartbeat_seq;
        if self.config.lease || (self.config.mode == Mode::Elected && !lead.peers.is_empty()) {
            lead.unacked_heartbeats.push_back((seq, now));
        }
        let peers: Vec<Replica> = lead.peers.iter().map(|p| p.peer).collect();
        for r in peers {
            self.send(r, Message::Heartbeat { seq, hw });
        }
    }

    /// Appends entries of this epoch; returns the first and last index.
    pub(super) fn append(&mut self, bodies: impl ExactSizeIterator<Item = Body>) -> (u64, u64) {
        let first = self.log.end().index + 1;
        let mut items = super::group::Items::with_capacity(bodies.len());
        let mut bytes = 0;
        for (index, body) in (first..).zip(bodies) {
            let entry = super::message::Entry { index, epoch: self.epoch, body };
            bytes += entry.size();
            self.tail.push(entry.clone());
            items.push(Item::Entry(entry));
        }
        self.log.extend(self.epoch, items.len() as u64);
        self.persist([Op::Append(items)]);
        self.unquiesce();
        let now = self.now;
        let lead = self.leader_state_mut();
        if lead.uncommitted_bytes == 0 {
            lead.waiting_since = now;
        }
        lead.uncommitted_bytes += bytes;
        (first, self.log.end().index)
    }

    pub(super) fn report(&mut self, report: Report) {
        self.out.push_back(super::group::Output::Report(report));
    }
}
