//! [`RaftGroup`], the state machine of one Raft replica (cluster-and-raft 4.1 to 4.20).
//!
//! This module defines the state and dispatches inputs and messages. Sibling modules implement the handlers, such as
//! elections, replication and snapshots.
//!
//! The *application* is the slot or channel that owns the replica and performs its I/O. An *epoch* is Raft's term. The
//! *hard state* is the current epoch and the vote in that epoch.

pub use super::io::{Alarm, Batch, Input, Items, Op, Ops, Outcome, Output};
pub use super::setup::{Bounds, GroupConfig, StoredState, Timing};

use super::config::{Config, ConfigHistory, Replica};
use super::follower::FollowerState;
use super::inherit::InheritedState;
use super::journal::{Journal, WriteToken};
use super::leader::LeaderState;
use super::log::Log;
use super::message::{Entry, Envelope, Message, RefuseKind, Snapshot};
use super::read::ForwardedReads;
use super::snapshot::SnapshotInstall;
use super::tail::Tail;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_base::ids::{Epoch, Incarnation, Position};
use wukong_base::time::Instant;

/// How a group's leader is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The replicas elect the leader, as in the Raft paper. Slot groups use this mode.
    Elected,
    /// The group takes its epoch, leader and members from the group of its slot. Channel groups use this mode.
    Inherited,
}

/// The role of a replica in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Replicates the leader's log. Learners also have this role.
    Follower,
    /// Collects pre-votes, without having incremented its epoch.
    PreCandidate,
    /// Has incremented its epoch and collects votes.
    Candidate,
    /// Leads the channel's slot, and makes sure that the channel's log has all committed entries before it becomes the
    /// leader. Inherited mode only.
    Recovering,
    /// Accepts proposals and replicates them to the other members.
    Leader,
    /// Has lost entries that it had acknowledged, or replaces a deleted replica. The replica neither votes nor counts
    /// toward a quorum until it has caught up with the leader (cluster-and-raft 4.25).
    Corrupt,
    /// A write has failed. The replica sends no more messages, and the process must exit (cluster-and-raft 4.4, P9).
    Failed,
}

/// One replica of a Raft group, as a sans-IO state machine.
///
/// The application passes inputs to [`Self::step`], executes the outputs from [`Self::poll_output`] in order, and
/// passes [`Input::Tick`] when [`Self::deadline`] is reached.
///
/// The layout is `repr(C)`. The fields that a leader uses in every step come first, so that a step touches few cache
/// lines.
#[repr(C)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftGroup {
    pub(super) role: Role,
    /// Whether this replica starts no elections. See [`Self::allow_campaigning`].
    pub(super) campaigning_stopped: bool,
    /// Whether the group is idle, so that the replica runs no timers. Inherited mode only.
    pub(super) quiesced: bool,
    /// The fixed settings of this replica. The membership configurations are in `config_history`.
    pub(super) config: Arc<GroupConfig>,
    pub(super) epoch: Epoch,
    pub(super) now: Instant,
    /// The commit index (high watermark).
    pub(super) hw: u64,
    /// Index up to which the leader's application has *distributed* the committed entries, that is, pushed the chat
    /// messages in them to their recipients.
    pub(super) distributed: u64,
    /// `Some` while this replica is the leader.
    pub(super) leader_state: Option<alloc::boxed::Box<LeaderState>>,
    /// The bounds and epoch boundaries of the log, without the entries.
    pub(super) log: Log,
    /// The writes in flight, and the outgoing messages that wait for them.
    pub(super) journal: Journal,
    /// The newest log entries, which are kept in memory.
    pub(super) tail: Tail,
    /// The in-flight write that stores this candidate's vote for itself. The vote counts only when it is durable.
    pub(super) self_vote_write: Option<WriteToken>,
    /// When the election timer expires.
    pub(super) election_at: Instant,
    /// The state that only [`Mode::Inherited`] uses.
    pub(super) inherited: InheritedState,
    pub(super) config_history: ConfigHistory,
    pub(super) forwarded_reads: ForwardedReads,
    /// Outputs that the application has not polled yet.
    pub(super) out: VecDeque<Output>,
    /// The snapshot installation in progress, if any.
    pub(super) install: Option<SnapshotInstall>,
    pub(super) voted_for: Option<Replica>,
    pub(super) leader: Option<Replica>,
    /// Entries removed by the last truncation, kept for `take_truncated`.
    pub(super) truncated: Vec<Entry>,
    /// The latest snapshot, which is offered to followers that need compacted entries.
    pub(super) snapshot: Option<Arc<Snapshot>>,
    pub(super) follower_state: FollowerState,
    /// The responses in the current vote or pre-vote round. `true` means that the vote was granted.
    pub(super) votes: Vec<(Replica, bool)>,
    /// State of the random number generator.
    pub(super) rng: u64,
    /// The highest incarnation (number of process starts) seen from each peer.
    pub(super) incarnations: Vec<(Replica, Incarnation)>,
    /// ID of the next `Output::ReadLog` request.
    pub(super) next_request: u64,
}

impl RaftGroup {
    /// Creates a replica from its stored state.
    ///
    /// A replica never starts as leader, even if it was the leader before the restart (cluster-and-raft 4.0, D6).
    ///
    /// # Panics
    ///
    /// Panics if `stored` is inconsistent: `hw` is beyond the end of a log that is not marked corrupt, `tail` has a gap
    /// or does not end at the end of the log, or `configs` is empty.
    #[must_use]
    pub fn new(config: impl Into<Arc<GroupConfig>>, stored: StoredState, now: Instant) -> Self {
        let config = config.into();
        let end = stored.log.end();
        assert!(stored.hw <= end.index || stored.corrupt, "stored commit index is beyond the end of the log");
        let rng = config.seed;
        let mut group = Self {
            role: if stored.corrupt { Role::Corrupt } else { Role::Follower },
            campaigning_stopped: false,
            epoch: stored.epoch,
            voted_for: stored.voted_for,
            leader: None,
            hw: stored.hw.min(end.index).max(stored.log.base.index),
            distributed: stored.distributed,
            truncated: Vec::new(),
            journal: Journal::recover(end),
            log: stored.log,
            tail: Tail::new(stored.tail, end.index),
            config_history: ConfigHistory::new(stored.configs),
            snapshot: stored.snapshot,
            follower_state: FollowerState::default(),
            leader_state: None,
            inherited: InheritedState::default(),
            quiesced: false,
            install: None,
            forwarded_reads: ForwardedReads::default(),
            votes: Vec::new(),
            self_vote_write: None,
            election_at: Instant::NEVER,
            now,
            rng,
            incarnations: Vec::new(),
            next_request: 1,
            out: VecDeque::new(),
            config,
        };
        group.follower_state.repair_epoch_min = group.epoch;
        group.boot();
        group
    }

    /// Sets the sequence number of this replica's last `Fetch` message. The next fetch uses `seq + 1`.
    ///
    /// Call this when a process reloads a replica that it had evicted from memory. Otherwise the numbers restart at 1
    /// and the leader ignores the fetches as stale. `seq` must be at least the highest number that this process has
    /// sent for the group.
    pub fn set_fetch_seq(&mut self, seq: u64) {
        self.follower_state.fetch_seq = seq;
    }

    /// Makes a leader forget which entries `peer` has acknowledged, because that replica's log is about to be deleted.
    pub fn forget_acks(&mut self, peer: Replica) {
        if let Some(progress) = self.leader_state.as_mut().and_then(|lead| lead.progress_mut(peer)) {
            progress.durable = Position::default();
            progress.max_acked = Position::default();
        }
    }

    fn boot(&mut self) {
        if self.config.mode == Mode::Elected {
            self.reset_election_timer();
            if self.membership().voters == [self.config.me] {
                // The only voter can campaign immediately.
                self.election_at = self.now;
            }
        }
    }

    /// Processes one input at time `now`. The resulting outputs are available from [`Self::poll_output`]. A channel's
    /// replica needs [`Self::step_inherited`] instead.
    ///
    /// # Panics
    ///
    /// Panics only if the application violates the interface, for example by completing writes out of order. Messages
    /// from peers never cause a panic.
    pub fn step(&mut self, now: Instant, input: Input) {
        debug_assert!(self.config.mode == Mode::Elected, "a channel's replica must be stepped together with its slot");
        self.now = self.now.max(now);
        self.checked(|group| group.process(input));
    }

    pub(super) fn process(&mut self, input: Input) {
        if self.role == Role::Failed {
            return self.refuse_after_failure(&input);
        }
        match input {
            Input::Message(m) => self.on_message(m),
            Input::Tick => self.on_tick(),
            Input::Persisted(token) => self.on_persisted(token),
            Input::PersistFailed(_) => self.on_persist_failed(),
            Input::LogRead { request, entries } => self.on_log_read(request, entries),
            Input::Propose { ctx, batch } => self.on_propose(ctx, batch),
            Input::ProposeConfig { ctx, change } => self.on_propose_config(ctx, &change),
            Input::Transfer { ctx, target } => self.on_transfer(ctx, target),
            Input::Resign if self.config.mode == Mode::Inherited => self.stop_leading(),
            Input::Resign => self.resign(),
            Input::Read { ctx } => self.on_read(ctx),
            Input::SnapshotTaken { snapshot, keep } => self.on_snapshot_taken(snapshot, keep),
            Input::Compact { upto, keep } => self.on_compact(upto, keep),
            Input::SnapshotRead { to, id, offset, chunk } => self.on_snapshot_read(to, id, offset, chunk),
            Input::SnapshotWritten { id, outcome } => self.on_snapshot_written(id, outcome),
            Input::Restored => self.on_restored(),
            // `step_inherited` has handled this input.
            Input::Lead { .. } => {}
            Input::PeerUp(peer) => self.on_peer_up(peer),
            Input::PeerDown { peer, order } => self.on_peer_down(peer, order),
            Input::WakeForRepair(peer) => self.on_wake_for_repair(peer),
        }
        self.flush_to_peers();
        self.send_held_messages();
    }

    /// Handles an input in the `Failed` role: rejects proposals, transfers and reads, and ignores everything else.
    fn refuse_after_failure(&mut self, input: &Input) {
        match *input {
            Input::Propose { ctx, .. } | Input::ProposeConfig { ctx, .. } | Input::Transfer { ctx, .. } => {
                self.refuse_proposal(ctx, RefuseKind::NotLeader);
            }
            Input::Read { ctx } => self.refuse_local_read(ctx, RefuseKind::NotLeader),
            _ => {}
        }
    }

    /// Like [`Self::step`], but appends the outputs to `out`.
    ///
    /// An application with many groups can share one queue, so that idle groups hold no memory for outputs.
    pub fn step_into(&mut self, now: Instant, input: Input, out: &mut VecDeque<Output>) {
        core::mem::swap(&mut self.out, out);
        self.step(now, input);
        core::mem::swap(&mut self.out, out);
    }

    /// Returns the next output, or `None` if there is none. The application must execute outputs in this order.
    #[must_use]
    pub fn poll_output(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// Returns when the next [`Input::Tick`] is due, or `Instant::NEVER` if no timer is running.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.deadline_except_resend(Instant::NEVER)
    }

    /// Like [`Self::deadline`], but omits the resends of items at `watched`, for which the application has a timer.
    #[must_use]
    pub fn deadline_except_resend(&self, watched: Instant) -> Instant {
        let election_deadline = if self.can_campaign() { self.election_at } else { Instant::NEVER };
        let role_deadline = match self.role {
            Role::Leader => self.leader_deadline(watched),
            Role::Recovering => self.inherited.recovery.as_ref().map_or(Instant::NEVER, |recovery| recovery.retry_at),
            Role::Failed => return Instant::NEVER,
            _ => election_deadline.min(self.follower_state.retry_at),
        };
        role_deadline.min(self.forwarded_reads.deadline())
    }

    /// Returns the active membership configuration. As in Raft, it takes effect before it is committed.
    #[must_use]
    pub fn membership(&self) -> &Arc<Config> {
        self.config_history.current()
    }

    fn on_message(&mut self, m: Envelope) {
        if m.to != self.config.me || !self.accept_incarnation(m.from, m.from_incarnation) {
            return;
        }
        if self.config.mode == Mode::Inherited {
            if self.accepts_inherited(m.from, m.epoch) {
                self.dispatch(m);
            }
            return;
        }
        // Pre-vote messages are handled before the epoch check, because they normally do not change the epoch. The
        // exception is a rejection from a higher epoch. It falls through to the epoch check, so that this replica
        // adopts that epoch.
        match m.message {
            Message::PreVoteReq { next_epoch, pos } => {
                self.learn_from_pre_vote(m.from, m.epoch, pos);
                return self.on_pre_vote_req(m.from, next_epoch, pos);
            }
            Message::PreVoteResp { next_epoch, granted, .. } if granted || m.epoch <= self.epoch => {
                return self.on_pre_vote_resp(m.from, next_epoch, granted);
            }
            _ => {}
        }
        if m.epoch > self.epoch {
            // Leader stickiness: while the leader is alive, reject other candidates and keep the current epoch. The
            // target of a leadership transfer is exempt.
            if let Message::VoteReq { transfer, .. } = m.message
                && self.has_live_leader()
                && !self.is_valid_transfer(m.epoch, transfer)
            {
                return self.send(m.from, Message::VoteResp { granted: false });
            }
            self.adopt_epoch(m.epoch);
        }
        if m.epoch < self.epoch {
            if m.message.expects_response() {
                self.send(m.from, Message::Refuse { kind: RefuseKind::Fenced, leader: self.leader });
            }
            return;
        }
        self.dispatch(m);
    }

    fn dispatch(&mut self, m: Envelope) {
        let from = m.from;
        match m.message {
            _ if !m.message.is_used_in(self.config.mode) => {}
            // `on_message` has handled these.
            Message::PreVoteReq { .. } | Message::PreVoteResp { .. } => {}
            Message::VoteReq { pos, .. } => self.on_vote_req(from, pos),
            Message::VoteResp { granted } => self.on_vote_resp(from, granted),
            Message::BeginEpoch { marker_index: _, hw } => self.on_begin_epoch(from, hw),
            Message::Heartbeat { seq, hw } => self.on_heartbeat(from, seq, hw),
            Message::Fetch(f) => self.on_fetch(from, m.from_incarnation, &f),
            Message::Items { prev, items, hw, distributed, leader_last_index, fetch_seq } => {
                self.on_items(from, prev, items, hw, leader_last_index, fetch_seq);
                self.advance_distributed(distributed);
            }
            Message::Diverged { req_pos, keep } => self.on_diverged(from, req_pos, keep),
            Message::NeedSnapshot { snapshot } => self.on_need_snapshot(from, snapshot),
            Message::SnapshotFetch { id, offset } => self.on_snapshot_fetch(from, id, offset),
            Message::SnapshotChunk { id, offset, bytes, last } => self.on_snapshot_chunk(from, id, offset, bytes, last),
            Message::Refuse { kind, .. } => self.on_refuse(from, kind),
            Message::EndEpoch { successors } => self.on_end_epoch(from, &successors),
            Message::TimeoutNow { token } => self.on_timeout_now(from, token),
            Message::ReadReq { ctx } => self.on_read_req(from, ctx),
            Message::ReadResp { ctx, index } => self.on_read_resp(ctx, index),
            Message::Probe { config_version } => self.on_probe(from, config_version),
            Message::ProbeResp { config_version, log } => {
                self.on_probe_resp((from, m.from_incarnation), config_version, log)
            }
            Message::LogRequest { pos } => self.on_log_request(from, pos),
            Message::LogItems { prev, items, log } => self.on_log_items(prev, items, log),
            Message::LogDiverged { req_pos, keep } => self.on_log_diverged((from, m.from_incarnation), req_pos, keep),
            Message::Quiesce { pos, hw } => self.on_quiesce(from, pos, hw),
            Message::QuiesceAck { pos } => self.on_quiesce_ack(from, pos),
        }
    }

    /// Records the sender's incarnation. Returns `false` if the message comes from an older process of that replica.
    fn accept_incarnation(&mut self, from: Replica, incarnation: Incarnation) -> bool {
        match self.incarnations.iter_mut().find(|(r, _)| *r == from) {
            Some((_, known)) if *known > incarnation => false,
            Some((_, known)) => {
                *known = incarnation;
                true
            }
            None => {
                // The list needs no size limit, because only members and joining replicas send messages.
                self.incarnations.reserve_exact(1);
                self.incarnations.push((from, incarnation));
                true
            }
        }
    }

    fn on_tick(&mut self) {
        match self.role {
            Role::Leader => self.tick_leader(),
            Role::Recovering => self.tick_recovery(),
            Role::Failed => {}
            _ => {
                if self.can_campaign() && self.now >= self.election_at {
                    self.pre_campaign();
                }
                self.tick_follower();
            }
        }
        self.tick_reads();
    }

    fn on_persisted(&mut self, token: WriteToken) {
        let durable_before = (self.role != Role::Leader).then(|| self.journal.durable());
        self.journal.complete(token);
        self.maybe_record_self_vote();
        self.maybe_start_restore(token);
        if self.role == Role::Leader {
            self.try_commit();
        } else if self.role == Role::Recovering {
            self.on_recovery_persisted();
        } else if Some(self.journal.durable()) != durable_before {
            self.on_follower_durable();
        }
        self.release_buffers_if_quiesced();
    }

    /// Enters the `Failed` role permanently. After a failed write, the contents of the disk are unknown, so the replica
    /// must not acknowledge anything.
    fn on_persist_failed(&mut self) {
        self.abandon_pending_requests();
        self.abandon_forwarded_reads();
        self.role = Role::Failed;
        self.leader = None;
        self.journal.discard_held(|_| true);
        self.leader_state = None;
        self.inherited.recovery = None;
        self.emit_role();
    }

    /// Moves to a higher epoch as a follower and persists the hard state.
    ///
    /// Messages of the new epoch are held until that write is durable (cluster-and-raft 4.4, P6).
    pub(super) fn adopt_epoch(&mut self, epoch: Epoch) {
        debug_assert!(self.config.mode == Mode::Elected, "a channel takes its epoch only from its slot");
        debug_assert!(epoch > self.epoch, "the new epoch must be higher than the current epoch");
        self.journal.discard_held(|m| m.epoch < epoch);
        if self.role == Role::Leader {
            self.step_down();
        }
        self.epoch = epoch;
        self.voted_for = None;
        self.self_vote_write = None;
        self.votes.clear();
        if self.role != Role::Corrupt {
            self.role = Role::Follower;
        }
        self.leader = None;
        self.abandon_forwarded_reads();
        self.follower_state.reset_for_new_epoch();
        self.persist([Op::HardState { epoch, voted_for: None }]);
        if self.election_at == Instant::NEVER {
            self.reset_election_timer();
        }
        self.emit_role();
    }

    /// Asks the application to write `ops`. The caller must already have applied them to the in-memory log.
    pub(super) fn persist(&mut self, ops: impl IntoIterator<Item = Op>) -> WriteToken {
        let ops: Ops = ops.into_iter().collect();
        let has_hard_state = ops.iter().any(|op| matches!(op, Op::HardState { .. }));
        let token = self.journal.start_write(self.log.end(), has_hard_state);
        self.out.push_back(Output::Persist { token, ops });
        token
    }

    /// Sends a message, or holds it until the latest hard state is durable (cluster-and-raft 4.4, P1, P2 and P6).
    ///
    /// A channel's replica has no hard state. It drops the message if the epoch of its slot is not durable (P3).
    pub(super) fn send(&mut self, to: Replica, message: Message) {
        if self.inherited.is_suspended {
            return;
        }
        let envelope = Envelope {
            from: self.config.me,
            to,
            from_incarnation: self.config.incarnation,
            epoch: self.epoch,
            message,
        };
        if self.journal.is_hard_state_durable() && self.journal.held_count() == 0 {
            self.out.push_back(Output::Send(envelope));
        } else {
            self.journal.hold(envelope);
        }
    }

    pub(super) fn send_held_messages(&mut self) {
        while let Some(m) = self.journal.release() {
            self.out.push_back(Output::Send(m));
        }
    }

    /// Returns the position that this replica reports as durable (cluster-and-raft 4.4, P4).
    pub(super) fn reported_durable(&self) -> Position {
        self.journal.durable()
    }

    pub(super) fn emit_role(&mut self) {
        self.out.push_back(Output::Role { epoch: self.epoch, role: self.role, leader: self.leader });
    }

    pub(super) fn alarm(&mut self, alarm: Alarm) {
        self.out.push_back(Output::Alarm(alarm));
    }

    /// Raises the commit index to `hw`. Returns `false` and does nothing if it is already at least that high.
    pub(super) fn advance_hw(&mut self, hw: u64) -> bool {
        let is_raised = self.raise_hw(hw);
        if is_raised {
            self.out.push_back(Output::Committed { hw });
        }
        is_raised
    }

    /// Like [`Self::advance_hw`], but without an output.
    pub(super) fn raise_hw(&mut self, hw: u64) -> bool {
        if hw <= self.hw {
            return false;
        }
        self.hw = hw;
        if self.config.mode == Mode::Elected {
            self.config_history.commit_to(hw);
        }
        // Only a leader with peers keeps committed entries in memory, to replicate them. Other replicas drop them,
        // because a received entry can share the buffer of its network frame and keep that whole buffer allocated.
        let has_peers = self.leader_state.as_ref().is_some_and(|l| !l.peers.is_empty());
        self.tail.trim(hw, if has_peers { self.config.bounds.tail_bytes } else { 0 });
        true
    }

    /// Returns the next pseudorandom number (`SplitMix64`).
    pub(super) fn random(&mut self) -> u64 {
        self.rng = self.rng.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.rng ^ (self.rng >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}
