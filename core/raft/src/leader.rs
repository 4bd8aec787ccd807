//! The leader's state and timers: follower progress, heartbeats and the quorum check (cluster-and-raft 4.5, 4.8, 4.9).
//!
//! Replication is pull-based. The leader announces itself with `BeginEpoch`. Each peer then reports its position in a
//! `Fetch`, and the leader responds with `Items`. An *item* is a log entry or an *epoch marker*, which a new leader
//! appends in place of Raft's no-op entry. An *epoch* is a Raft term.
//!
//! An *elected* group (a slot) elects its leader. An *inherited* group (a channel) has the leader of its slot. An
//! idle inherited group *quiesces*: it stops all timers and messages.

use super::config::Replica;
use super::group::{Mode, Op, Outcome, RaftGroup, Role};
use super::journal::WriteToken;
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
use wukong_base::time::Instant;

/// A proposal that has been appended to the log but is not committed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The application's request ID, returned with the outcome.
    pub ctx: u64,
    /// Index of the proposal's first entry.
    pub first: u64,
    /// Index of the proposal's last entry.
    pub last: u64,
    /// The epoch in which the entries were appended.
    pub epoch: Epoch,
}

/// The leader's view of one peer's replication progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The peer that this progress describes.
    pub peer: Replica,
    /// The incarnation (number of process starts) in the peer's last fetch, or 0 before the first fetch.
    pub incarnation: Incarnation,
    /// Sequence number of the last fetch from this incarnation. Fetches with the same or a lower number are ignored.
    pub fetch_seq: u64,
    /// The end of the peer's log, if that log is known to be a prefix of the leader's log. No items are sent while this
    /// is `None`.
    pub pos: Option<Position>,
    /// The highest position in the current epoch that the peer has reported as durable (Raft's `matchIndex`). Zero if
    /// it has reported none.
    pub durable: Position,
    /// The highest position that the peer has acknowledged in the current epoch. Unlike `durable`, it is retained when
    /// the peer restarts.
    pub max_acked: Position,
    /// Whether the peer has lost entries that it acknowledged. The peer does not count toward a quorum until it has
    /// stored those entries again.
    pub lost_acked_entries: bool,
    /// The end position and the resend deadline of the unacknowledged `Items` message, if any.
    pub in_flight: Option<(Position, Instant)>,
    /// How long to wait for an acknowledgment before resending items. Doubles after each timeout.
    pub resend_backoff: Duration,
    /// ID of the pending log read for this peer, if any.
    pub pending_log_read: Option<u64>,
    /// The commit index in the last `Items` message sent to the peer.
    pub hw_sent: u64,
    /// Whether to send an `Items` message at the end of the current [`RaftGroup::step`], even if there are no items.
    pub respond_now: bool,
    /// Highest heartbeat sequence number that the peer has acknowledged.
    pub heartbeat_seq: u64,
    /// When the last fetch or snapshot request arrived from the peer. `None` if none has arrived during this
    /// leadership.
    pub last_seen: Option<Instant>,
    /// When to send the next `BeginEpoch`, which makes the peer fetch. `Instant::NEVER` if no fetch is needed.
    pub begin_epoch_at: Instant,
    /// Delay between `BeginEpoch` retries. Doubles after each retry.
    pub begin_epoch_backoff: Duration,
    /// Whether the peer has acknowledged a `Quiesce` message for the current log end.
    pub quiesce_acked: bool,
    /// Whether the peer has fetched a snapshot and has neither caught up nor disconnected since. Compaction retains
    /// more entries for such a peer.
    pub catching_up: bool,
}

/// The state that a replica has only while it is the leader.
///
/// The layout is `repr(C)`. The fields that every append uses come first, so that they share cache lines.
#[repr(C)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderState {
    /// The last log index when this leadership started, which is where the epoch marker was appended.
    pub marker_index: u64,
    /// Whether the epoch marker is committed, and with it all entries of earlier epochs.
    pub epoch_committed: bool,
    /// Whether to send a heartbeat at the end of this step, because a read needs one or the timer has expired.
    pub heartbeat_pending: bool,
    /// How many times `Quiesce` has been sent to the peers since the group became idle.
    pub quiesce_attempts: u32,
    /// The progress of every other member, and of removed members that may not know of their removal yet.
    pub peers: Vec<Progress>,
    /// Nodes whose links are congested. No log items are sent to their replicas.
    pub paused: Vec<NodeId>,
    /// Total size in bytes of the entries above the commit index.
    pub uncommitted_bytes: usize,
    /// When to append the epoch marker if no proposal has done so. `Instant::NEVER` once the log has the marker.
    pub marker_at: Instant,
    /// The last write that the replica started before this leadership.
    pub last_earlier_write: WriteToken,
    /// When to try to quiesce, or to resend `Quiesce` to peers that have not acknowledged it.
    pub quiesce_at: Instant,
    /// The time of the last append of entries. `None` if there was none during this leadership.
    pub appended_at: Option<Instant>,
    /// Whether `quiesce_at` was brought forward because the last append was an isolated one.
    pub quiesces_early: bool,
    /// When to send the commit index in an empty `Items` message to the followers that have not received it yet.
    /// `Instant::NEVER` if no update is pending.
    pub hw_update_at: Instant,
    /// When the next periodic heartbeat is due.
    pub heartbeat_at: Instant,
    /// Uncommitted proposals in log order.
    pub proposals: VecDeque<Proposal>,
    /// Reads that wait for a quorum to acknowledge a heartbeat, oldest first.
    pub reads: VecDeque<PendingRead>,
    /// The leadership transfer in progress, if any.
    pub transfer: Option<Transfer>,
    /// Sequence number of the last heartbeat sent.
    pub heartbeat_seq: u64,
    /// Sequence number and send time of each heartbeat that a quorum has not acknowledged yet.
    pub unacked_heartbeats: VecDeque<(u64, Instant)>,
    /// Send time of the latest heartbeat that a quorum has acknowledged. Initially the time when this replica became
    /// leader.
    pub confirmed_at: Instant,
    /// Whether a leadership transfer was started in this epoch. The target may be elected at any time.
    pub transfer_requested: bool,
    /// When to run the next quorum check. An elected leader steps down if no quorum has been in contact within the
    /// election timeout.
    pub check_quorum_at: Instant,
}

impl Progress {
    /// Creates the progress of a peer whose position is unknown. The first `BeginEpoch` is due at `now`. `retry` is the
    /// initial delay before `BeginEpoch` or items are resent.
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
        }
    }
}

impl LeaderState {
    /// Returns the progress of peer `r` for modification, or `None` if the leader does not track it.
    pub fn progress_mut(&mut self, r: Replica) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|p| p.peer == r)
    }

    /// Returns the progress of peer `r`, or `None` if the leader does not track it.
    #[must_use]
    pub fn progress(&self, r: Replica) -> Option<&Progress> {
        self.peers.iter().find(|p| p.peer == r)
    }
}

impl RaftGroup {
    /// Becomes the leader of the current epoch.
    ///
    /// The epoch marker is appended at `marker_at` or with the first proposal, whichever is earlier. A reloaded replica
    /// of a channel may already have it. No entry of this or an earlier epoch commits until a quorum has the marker on
    /// disk.
    pub(super) fn become_leader(&mut self, marker_at: Instant) {
        debug_assert!(
            match self.config.mode {
                Mode::Elected => self.role == Role::Candidate && self.voted_for == Some(self.config.me),
                Mode::Inherited => matches!(self.role, Role::Follower | Role::Recovering),
            },
            "a replica becomes the leader only through an election or through its slot"
        );
        let marker_index = self.log.end().index;
        self.role = Role::Leader;
        self.leader = Some(self.config.me);
        self.follower_state.reset_for_new_epoch();
        self.votes.clear();
        self.quiesced = false;
        self.install = None;
        self.abandon_forwarded_reads();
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
            transfer_requested: false,
            check_quorum_at: self.now + timing.election_timeout,
            marker_at: if self.log.end().epoch < self.epoch { marker_at } else { Instant::NEVER },
            last_earlier_write: self.journal.last_started(),
            reads: VecDeque::new(),
            transfer: None,
            hw_update_at: Instant::NEVER,
            quiesce_at: self.now + timing.quiesce_after,
            quiesce_attempts: 0,
            appended_at: None,
            quiesces_early: false,
            paused: Vec::new(),
        }));
        self.append_marker_if_due();
        self.emit_role();
        self.refresh_peers();
    }

    fn append_marker_if_due(&mut self) {
        if self.leader_state.as_ref().is_some_and(|lead| self.now >= lead.marker_at) {
            let marker = self.push_marker();
            self.persist([Op::Append(smallvec![marker])]);
        }
    }

    /// Adds the epoch marker to the log in memory, and returns it. The caller must persist it.
    fn push_marker(&mut self) -> Item {
        let epoch = self.epoch;
        let at = self.log.end().index;
        self.log.append_marker(epoch, at);
        self.leader_state_mut().marker_at = Instant::NEVER;
        Item::EpochMarker { epoch, at }
    }

    /// Starts tracking the progress of new members. Does not stop tracking removed members, because they may not have
    /// learned of their removal yet.
    pub(super) fn refresh_peers(&mut self) {
        let now = self.now;
        let retry = self.config.timing.retry;
        let me = self.config.me;
        let members = self.membership().members();
        let Some(lead) = self.leader_state.as_mut() else { return };
        let len_before = lead.peers.len();
        lead.peers.reserve_exact(members.len().saturating_sub(len_before + 1));
        for r in members {
            if r != me && lead.progress_mut(r).is_none() {
                lead.peers.push(Progress::new(r, now, retry));
            }
        }
        if lead.peers.len() > len_before {
            self.unquiesce();
        }
    }

    /// Becomes a follower without changing the epoch.
    pub(super) fn step_down(&mut self) {
        debug_assert!(matches!(self.role, Role::Leader | Role::Recovering), "only a leader steps down");
        self.abandon_pending_requests();
        self.leader_state = None;
        self.role = Role::Follower;
        self.leader = None;
        if self.config.mode == Mode::Elected {
            self.reset_election_timer();
        }
        self.emit_role();
    }

    /// Fails all pending requests. Proposals and a transfer end with `Outcome::Unknown`, and reads are rejected.
    pub(super) fn abandon_pending_requests(&mut self) {
        let Some(lead) = self.leader_state.as_mut() else { return };
        for p in lead.proposals.drain(..) {
            self.out.push_back(super::group::Output::Outcome { ctx: p.ctx, outcome: Outcome::Unknown });
        }
        if let Some(t) = lead.transfer.take() {
            // The transfer may have succeeded. A later `Output::Role` identifies the new leader.
            self.out.push_back(super::group::Output::Outcome { ctx: t.ctx, outcome: Outcome::Unknown });
        }
        let reads = core::mem::take(&mut lead.reads);
        for read in reads {
            self.refuse_read(&read, RefuseKind::NotLeader);
        }
        self.abandon_forwarded_reads();
    }

    /// Returns `true` if this is the leader and a quorum has been in contact within the last election timeout.
    pub(super) fn is_quorum_active(&self) -> bool {
        let Some(lead) = self.leader_state.as_ref() else { return false };
        let me = self.config.me;
        let election_timeout = self.config.timing.election_timeout;
        let is_active =
            |r| lead.progress(r).and_then(|p| p.last_seen).is_some_and(|at| self.now.since(at) <= election_timeout);
        self.membership().has_quorum(|r| r == me || is_active(r))
    }

    pub(super) fn leader_deadline(&self, watched: Instant) -> Instant {
        let Some(lead) = self.leader_state.as_ref() else { return Instant::NEVER };
        let mut at = lead.hw_update_at.min(lead.marker_at);
        if self.config.mode == Mode::Elected && self.has_peers() {
            at = at.min(lead.heartbeat_at).min(lead.check_quorum_at);
        }
        if let Some(t) = &lead.transfer {
            at = at.min(t.deadline);
        }
        let end = self.log.end();
        for p in &lead.peers {
            at = at.min(p.begin_epoch_at);
            if let (Some(pos), Some((_, deadline))) = (p.pos, p.in_flight)
                && pos != end
                && deadline != watched
            {
                at = at.min(deadline);
            }
        }
        if self.config.mode == Mode::Inherited && !self.quiesced {
            at = at.min(lead.quiesce_at);
        }
        at
    }

    pub(super) fn has_peers(&self) -> bool {
        self.leader_state.as_ref().is_some_and(|l| !l.peers.is_empty())
    }

    pub(super) fn tick_leader(&mut self) {
        let now = self.now;
        let is_elected_mode = self.config.mode == Mode::Elected;
        self.append_marker_if_due();
        let Some(lead) = self.leader_state.as_mut() else { return };
        if is_elected_mode && !lead.peers.is_empty() && now >= lead.check_quorum_at {
            lead.check_quorum_at = now + self.config.timing.election_timeout;
            let quorum_active = self.is_quorum_active();
            if !quorum_active {
                return self.resign();
            }
        }
        // `Quiesce` carries the commit index too, so it must be sent first.
        self.tick_quiesce();
        let Some(lead) = self.leader_state.as_mut() else { return };
        let heartbeats_due = is_elected_mode && now >= lead.heartbeat_at;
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
    }

    /// Sends `BeginEpoch` to every member whose retry timer has expired. The timer stops when the member fetches.
    fn send_begin_epoch(&mut self) {
        let now = self.now;
        let hw = self.hw;
        let retry_max = self.config.timing.retry_max;
        let members = Arc::clone(self.membership());
        let Some(lead) = self.leader_state.as_mut() else { return };
        let marker_index = lead.marker_index;
        let mut due = Vec::new();
        for p in &mut lead.peers {
            if now >= p.begin_epoch_at && !members.is_member(p.peer) {
                // The peer is no longer a member, so stop sending `BeginEpoch` to it.
                p.begin_epoch_at = Instant::NEVER;
            }
            if now >= p.begin_epoch_at {
                p.begin_epoch_at = now + p.begin_epoch_backoff;
                p.begin_epoch_backoff = (p.begin_epoch_backoff * 2).min(retry_max);
                due.push(p.peer);
            }
        }
        if !due.is_empty() {
            // Without the marker, a reloaded replica would recover again, possibly to another log. Delayed responses to
            // the peers' fetches would then be wrong.
            lead.marker_at = if lead.marker_at == Instant::NEVER { Instant::NEVER } else { now };
            self.append_marker_if_due();
        }
        for r in due {
            self.send(r, Message::BeginEpoch { marker_index, hw });
        }
    }

    /// Sends `EndEpoch` to the other members and steps down. The message lists the other voters as possible successors,
    /// most up-to-date first.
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

    /// Returns when this leader last received a fetch or snapshot request from `peer`.
    ///
    /// Returns `None` if this replica is not the leader, or if `peer` has not been in contact during this leadership.
    #[must_use]
    pub fn peer_last_seen(&self, peer: Replica) -> Option<Instant> {
        self.leader_state.as_ref()?.progress(peer)?.last_seen
    }

    /// Sets the nodes whose links are congested, replacing the previous list (cluster-and-raft 4.21).
    ///
    /// The leader sends no log items to replicas on these nodes. Does nothing if this replica is not the leader.
    pub fn set_paused_nodes(&mut self, nodes: &[NodeId]) {
        if let Some(lead) = self.leader_state.as_mut().filter(|l| l.paused != nodes) {
            lead.paused = nodes.to_vec();
        }
    }

    /// Sends the `BeginEpoch`, `Heartbeat` and `Items` messages that are due. Called at the end of every step.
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
        let now = self.now;
        let hw = self.hw;
        let interval = self.config.timing.heartbeat_interval;
        let Some(lead) = self.leader_state.as_mut() else { return };
        if !core::mem::take(&mut lead.heartbeat_pending) {
            return;
        }
        lead.heartbeat_seq += 1;
        // Align the timer to a multiple of the interval. All groups on a shard then send their heartbeats at the same
        // time, so the heartbeats share a network frame (cluster-and-raft 4.20).
        let interval_nanos = interval.as_nanos().max(1) as u64;
        lead.heartbeat_at = Instant((now.0 / interval_nanos + 1) * interval_nanos);
        let seq = lead.heartbeat_seq;
        if !lead.peers.is_empty() {
            lead.unacked_heartbeats.push_back((seq, now));
        }
        let peers: Vec<Replica> = lead.peers.iter().map(|p| p.peer).collect();
        for r in peers {
            self.send(r, Message::Heartbeat { seq, hw });
        }
        // A sole voter is its own quorum, even if its learners never respond.
        self.advance_reads();
    }

    /// Appends entries in the current epoch and starts persisting them. Returns the first and the last index.
    pub(super) fn append(&mut self, bodies: impl ExactSizeIterator<Item = Body>) -> (u64, u64) {
        debug_assert!(self.role == Role::Leader && !self.inherited.is_suspended, "only a leader creates entries");
        let first = self.log.end().index + 1;
        let count = bodies.len();
        let needs_marker = self.log.end().epoch < self.epoch;
        let mut items = super::group::Items::with_capacity(count + usize::from(needs_marker));
        if needs_marker {
            items.push(self.push_marker());
        }
        let mut bytes = 0;
        for (index, body) in (first..).zip(bodies) {
            let entry = super::message::Entry { index, epoch: self.epoch, body };
            bytes += entry.size();
            self.tail.push(entry.clone());
            items.push(Item::Entry(entry));
        }
        self.log.extend(self.epoch, count as u64);
        self.persist([Op::Append(items)]);
        self.unquiesce();
        self.schedule_early_quiesce();
        self.leader_state_mut().uncommitted_bytes += bytes;
        (first, self.log.end().index)
    }
}
