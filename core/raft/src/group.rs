//! One replica of one replication group, as a steppable machine (cluster-and-raft 4.1 to 4.20). It routes; each concern has a
//! room of its own beside it.

pub use super::io::{Alarm, Batch, Input, Items, Op, Ops, Outcome, Output, Report};
pub use super::setup::{Bounds, GroupConfig, Stored, Timing};

use super::assigned::Assigned;
use super::config::{Config, History, Replica};
use super::follow::Follow;
use super::journal::{Journal, Token};
use super::lead::Lead;
use super::log::Log;
use super::message::{Entry, Envelope, Message, RefuseKind, Snapshot};
use super::read::Forwarded;
use super::snapshot::Install;
use super::tail::Tail;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_base::ids::{Epoch, Incarnation, Position};
use wukong_base::mutants::RaftMutant;
use wukong_base::time::Instant;

/// How a group gets its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// By votes (node and slot groups).
    Elected,
    /// By the slot state machine, after a fence round (channel groups).
    Assigned,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
    /// Lost what it had acknowledged: neither votes nor counts until it is repaired (4.25).
    Damaged,
    /// A write failed: nothing is said any more, the process has to end (P9).
    Failed,
}

/// See the module.
///
/// Fields lie in memory as they stand here: what a leader's every step touches first, so that it is few cache lines.
#[repr(C)]
#[derive(Clone, Debug)]
pub struct GroupCore {
    pub(super) role: Role,
    /// It stands no more.
    pub(super) retired: bool,
    pub(super) config: Arc<GroupConfig>,
    pub(super) epoch: Epoch,
    pub(super) now: Instant,
    pub(super) hw: u64,
    pub(super) distributed: u64,
    pub(super) lead: Option<alloc::boxed::Box<Lead>>,
    pub(super) log: Log,
    pub(super) journal: Journal,
    pub(super) tail: Tail,
    /// The write of my own vote.
    pub(super) self_vote: Option<Token>,
    pub(super) election_at: Instant,
    pub(super) assigned: Assigned,
    pub(super) forwarded: Forwarded,
    pub(super) out: VecDeque<Output>,
    pub(super) install: Option<Install>,
    pub(super) voted_for: Option<Replica>,
    pub(super) leader: Option<Replica>,
    /// Entries that a truncation took, until the owner asks.
    pub(super) cut: Vec<Entry>,
    pub(super) history: History,
    pub(super) snapshot: Option<Arc<Snapshot>>,
    pub(super) follow: Follow,
    /// Answers to my vote or pre-vote requests.
    pub(super) votes: Vec<(Replica, bool)>,
    pub(super) transfer: Option<super::message::TransferToken>,
    pub(super) booted: Instant,
    pub(super) rng: u64,
    /// Newest incarnation seen of each store.
    pub(super) incarnations: Vec<(Replica, Incarnation)>,
    pub(super) next_request: u64,
}

impl GroupCore {
    /// A replica never starts as leader (D6), whatever it led before.
    ///
    /// # Panics
    /// `stored` contradicts itself.
    #[must_use]
    pub fn new(config: impl Into<Arc<GroupConfig>>, stored: Stored, now: Instant) -> Self {
        let config = config.into();
        let end = stored.log.end();
        assert!(stored.hw <= end.index || stored.damaged, "commit hint beyond the log's end");
        let rng = config.seed;
        let mut group = Self {
            role: if stored.damaged { Role::Damaged } else { Role::Follower },
            retired: false,
            epoch: stored.epoch,
            voted_for: stored.voted_for,
            leader: None,
            hw: stored.hw.min(end.index).max(stored.log.base.index),
            distributed: stored.distributed,
            cut: Vec::new(),
            journal: Journal::recovered(end),
            log: stored.log,
            tail: Tail::of(stored.tail, end.index),
            history: History::new(stored.configs),
            snapshot: stored.snapshot,
            follow: Follow::default(),
            lead: None,
            assigned: Assigned::default(),
            install: None,
            forwarded: Forwarded::default(),
            votes: Vec::new(),
            self_vote: None,
            transfer: None,
            election_at: Instant::NEVER,
            booted: now,
            now,
            rng,
            incarnations: Vec::new(),
            next_request: 1,
            out: VecDeque::new(),
            config,
        };
        group.follow.quoted_epoch_floor = group.epoch;
        group.boot();
        group
    }

    /// An owner that forgets a replica and loads it again in the same process: leaders take its fetches for old ones unless their
    /// numbers go on. `from` is at least the number of fetches of this process so far.
    pub fn number_fetches(&mut self, from: u64) {
        self.follow.fetch_seq = from;
    }

    fn boot(&mut self) {
        if self.config.mode == Mode::Elected {
            self.reset_election();
            if self.members().voters == [self.config.me] {
                // Nobody to wait for.
                self.election_at = self.now;
            }
            if self.config.mutant(RaftMutant::SameEpochRestart)
                && self.voted_for == Some(self.config.me)
                && self.epoch.0 > 0
            {
                self.become_leader();
            }
        }
    }

    /// Total: never fails, whatever peers send. Panics only where the owner breaks its contract.
    pub fn step(&mut self, now: Instant, input: Input) {
        self.now = self.now.max(now);
        if self.role == Role::Failed {
            return self.turn_away(&input);
        }
        match input {
            Input::Message(m) => self.on_message(m),
            Input::Time => self.on_time(),
            Input::Persisted(token) => self.on_persisted(token),
            Input::PersistFailed(token) => self.on_persist_failed(token),
            Input::LogRead { request, entries } => self.on_log_read(request, entries),
            Input::Propose { ctx, batch } => self.on_propose(ctx, batch),
            Input::ProposeConfig { ctx, change } => self.on_propose_config(ctx, &change),
            Input::Transfer { ctx, target } => self.on_transfer(ctx, target),
            Input::Read { ctx } => self.on_read(ctx),
            Input::LeaseRead { ctx } => self.on_lease_read(ctx),
            Input::Snapshot { snapshot, keep } => self.on_snapshot_taken(snapshot, keep),
            Input::Compact { upto, keep } => self.on_compact(upto, keep),
            Input::SnapshotPart { to, id, offset, part } => self.on_snapshot_part(to, id, offset, part),
            Input::SnapshotWritten { id, outcome } => self.on_snapshot_written(id, outcome),
            Input::Restored => self.on_restored(),
            Input::Assign(a) => self.on_assign(a),
            Input::Resume(a) => self.on_resume(a),
            Input::Handover { target } => self.on_handover(target),
            Input::PeerUp(peer) => self.on_peer_up(peer),
            Input::PeerDown { peer, order } => self.on_peer_down(peer, order),
            Input::Rouse(peer) => self.on_rouse(peer),
        }
        self.pump();
        self.release_held();
    }

    /// After a failed write: only those who ask are answered.
    fn turn_away(&mut self, input: &Input) {
        match *input {
            Input::Propose { ctx, .. } | Input::ProposeConfig { ctx, .. } | Input::Transfer { ctx, .. } => {
                self.refuse_proposal(ctx, RefuseKind::NotLeader);
            }
            Input::Read { ctx } | Input::LeaseRead { ctx } => self.refuse(ctx, RefuseKind::NotLeader),
            _ => {}
        }
    }

    /// The same for an owner of many groups: outputs go into its queue, so that a quiet group keeps no memory for them.
    pub fn step_into(&mut self, now: Instant, input: Input, out: &mut VecDeque<Output>) {
        core::mem::swap(&mut self.out, out);
        self.step(now, input);
        core::mem::swap(&mut self.out, out);
    }

    #[must_use]
    pub fn poll_output(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// When it next wants [`Input::Time`]; NEVER while nothing is outstanding.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        let election = if self.may_campaign() { self.election_at } else { Instant::NEVER };
        let own = match self.role {
            Role::Leader => self.lead_deadline(),
            Role::Failed => return Instant::NEVER,
            _ => election.min(self.follow.retry_at),
        };
        own.min(self.forwarded.deadline()).min(self.handover_deadline())
    }

    /// The config in force here.
    #[must_use]
    pub fn members(&self) -> &Arc<Config> {
        match self.config.mode {
            Mode::Elected => self.history.current(),
            Mode::Assigned => &self.assigned.config,
        }
    }

    fn on_message(&mut self, m: Envelope) {
        if m.to != self.config.me || !self.current_incarnation(m.from, m.from_incarnation) {
            return;
        }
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
        if self.config.mutant(RaftMutant::PreVoteRefusalIgnored) && matches!(m.message, Message::PreVoteResp { .. }) {
            return;
        }
        if m.epoch > self.epoch {
            if let Message::VoteReq { transfer, .. } = m.message
                && self.sticky()
                && !self.valid_transfer(m.epoch, transfer)
            {
                return self.send(m.from, Message::VoteResp { granted: false });
            }
            self.adopt(m.epoch);
        }
        if m.epoch < self.epoch {
            if m.message.expects_answer() {
                self.send(m.from, Message::Refuse { kind: RefuseKind::Fenced, leader: self.leader });
            }
            return;
        }
        self.dispatch(m);
    }

    fn dispatch(&mut self, m: Envelope) {
        let from = m.from;
        match m.message {
            Message::PreVoteReq { .. } | Message::PreVoteResp { .. } => {}
            Message::VoteReq { pos, .. } => self.on_vote_req(from, pos),
            Message::VoteResp { granted } => self.on_vote_resp(from, granted),
            Message::Begin { mark_at: _, hw, assignment } => self.on_begin(from, hw, assignment),
            Message::Beat { seq, hw } => self.on_beat(from, seq, hw),
            Message::Fetch(f) => self.on_fetch(from, m.from_incarnation, &f),
            Message::Items { prev, items, hw, distributed, leader_last, fetch_seq } => {
                self.on_items(from, prev, items, hw, leader_last, fetch_seq);
                self.distribute(distributed);
            }
            Message::Diverged { req_pos, keep } => self.on_diverged(from, req_pos, keep),
            Message::NeedBase { snapshot } => self.on_need_base(from, snapshot),
            Message::SnapshotFetch { id, offset } => self.on_snapshot_fetch(from, id, offset),
            Message::SnapshotChunk { id, offset, bytes, last } => self.on_snapshot_chunk(from, id, offset, bytes, last),
            Message::Refuse { kind, .. } => self.on_refuse(from, kind),
            Message::EndEpoch { successors } => self.on_end_epoch(from, &successors),
            Message::TransferNow { token } => self.on_transfer_now(from, token),
            Message::ReadReq { ctx } => self.on_read_req(from, ctx),
            Message::ReadResp { ctx, index } => self.on_read_resp(ctx, index),
            Message::Fence => self.on_fence(from),
            Message::FenceResp { .. } => {}
            Message::Settle { pos, hw } => self.on_settle(from, pos, hw),
            Message::SettleAck { pos } => self.on_settle_ack(from, pos),
            Message::Wake => self.on_wake(from),
        }
    }

    fn current_incarnation(&mut self, from: Replica, incarnation: Incarnation) -> bool {
        match self.incarnations.iter_mut().find(|(r, _)| *r == from) {
            Some((_, known)) if *known > incarnation => false,
            Some((_, known)) => {
                *known = incarnation;
                true
            }
            None => {
                // Only members and those who join are ever heard of.
                self.incarnations.push((from, incarnation));
                true
            }
        }
    }

    fn on_time(&mut self) {
        match self.role {
            Role::Leader => self.lead_time(),
            Role::Failed => {}
            _ => {
                if self.may_campaign() && self.now >= self.election_at {
                    self.pre_campaign();
                }
                self.follow_time();
            }
        }
        self.forwarded_time();
        self.handover_time();
    }

    fn on_persisted(&mut self, token: Token) {
        let followed = (self.role != Role::Leader).then(|| self.journal.durable());
        self.journal.complete(token);
        self.vote_persisted();
        self.install_persisted(token);
        if self.role == Role::Leader {
            self.try_commit();
        } else if Some(self.journal.durable()) != followed {
            self.follow_durable();
        }
    }

    /// Nothing is claimed any more, ever: what the disk has is unknown.
    fn on_persist_failed(&mut self, token: Token) {
        if self.config.mutant(RaftMutant::SyncErrorIgnored) {
            return self.on_persisted(token);
        }
        self.abandon_promises();
        self.forwarded_lost();
        self.role = Role::Failed;
        self.leader = None;
        self.journal.discard(|_| true);
        self.lead = None;
        self.note_role();
    }

    /// A higher epoch: promised before anything of it leaves (P6).
    pub(super) fn adopt(&mut self, epoch: Epoch) {
        debug_assert!(epoch > self.epoch, "epochs rise");
        self.journal.discard(|m| m.epoch < epoch);
        if self.role == Role::Leader {
            self.step_down();
        }
        self.epoch = epoch;
        self.voted_for = None;
        self.self_vote = None;
        self.votes.clear();
        if self.role != Role::Damaged {
            self.role = Role::Follower;
        }
        self.leader = None;
        self.transfer = None;
        self.forwarded_lost();
        self.assigned.settled = false;
        self.follow.new_epoch();
        self.persist([Op::Hard { epoch, voted_for: None }]);
        if self.election_at == Instant::NEVER {
            self.reset_election();
        }
        self.note_role();
    }

    pub(super) fn persist(&mut self, ops: impl IntoIterator<Item = Op>) -> Token {
        let ops: Ops = ops.into_iter().collect();
        let hard = ops.iter().any(|op| matches!(op, Op::Hard { .. }));
        let token = self.journal.begin(self.log.end(), hard);
        self.out.push_back(Output::Persist { token, ops });
        token
    }

    /// Sends now, or as soon as the newest promise is durable (P1, P2, P3, P6).
    pub(super) fn send(&mut self, to: Replica, message: Message) {
        let envelope = Envelope {
            from: self.config.me,
            to,
            from_incarnation: self.config.incarnation,
            epoch: self.epoch,
            message,
        };
        if self.config.mutant(RaftMutant::VoteBeforeHard) && matches!(envelope.message, Message::VoteResp { .. }) {
            return self.out.push_back(Output::Send(self.stamped(envelope)));
        }
        if self.config.mutant(RaftMutant::PromiseVolatile) && matches!(envelope.message, Message::FenceResp { .. }) {
            return self.out.push_back(Output::Send(self.stamped(envelope)));
        }
        if self.journal.promised() && self.journal.held() == 0 {
            self.out.push_back(Output::Send(self.stamped(envelope)));
        } else {
            self.journal.hold(envelope);
        }
    }

    pub(super) fn release_held(&mut self) {
        while let Some(m) = self.journal.release() {
            let m = self.stamped(m);
            self.out.push_back(Output::Send(m));
        }
    }

    /// What a fence is told is true at the moment it leaves (P3).
    fn stamped(&self, mut m: Envelope) -> Envelope {
        if let Message::FenceResp { durable, hw, damaged } = &mut m.message {
            (*durable, *hw) = (self.claimed(), self.hw);
            *damaged = self.role == Role::Damaged;
        }
        m
    }

    /// The durable end that this replica claims (P4).
    pub(super) fn claimed(&self) -> Position {
        if self.config.mutant(RaftMutant::DurableIsEnd) {
            return self.log.end();
        }
        if self.config.mutant(RaftMutant::LateCompletion) {
            return self.journal.last_completed().min(self.log.end());
        }
        self.journal.durable()
    }

    pub(super) fn note_role(&mut self) {
        self.out.push_back(Output::Role { epoch: self.epoch, role: self.role, leader: self.leader });
    }

    pub(super) fn alarm(&mut self, alarm: Alarm) {
        self.out.push_back(Output::Alarm(alarm));
    }

    /// The commit index moves; it never moves back.
    pub(super) fn raise_hw(&mut self, hw: u64) -> bool {
        if hw <= self.hw {
            return false;
        }
        self.hw = hw;
        if self.config.mode == Mode::Elected {
            self.history.committed(hw);
        }
        // Who has nobody to serve keeps nothing: entries may hold the whole frame in memory that they came in.
        let serves = self.lead.as_ref().is_some_and(|l| !l.peers.is_empty());
        self.tail.trim(hw, if serves { self.config.bounds.tail } else { 0 });
        self.out.push_back(Output::Committed { hw });
        true
    }

    /// SplitMix64.
    pub(super) fn random(&mut self) -> u64 {
        self.rng = self.rng.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.rng ^ (self.rng >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}
