//! The *steady steps* of a channel's replica: direct updates for the four inputs that an ordinary append causes
//! (cluster-and-raft 4.20, L5).
//!
//! A steady step adds no rule. If its preconditions hold, it has the result of [`RaftGroup::step_inherited`], but needs
//! no messages, item lists or output queue. Otherwise it changes nothing, and the application takes the general step.
//! [`RaftGroup::verify_steady_step`] compares the two.

use super::config::Replica;
use super::group::{Batch, Input, Mode, Op, Output, RaftGroup, Role};
use super::journal::WriteToken;
use super::leader::{Progress, Proposal};
use super::message::{Body, ENTRY_OVERHEAD, Entry, Envelope, Fetch, Item, Message};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{Epoch, Incarnation, Position};
use wukong_base::time::Instant;

/// The fields of an [`Envelope`] without its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The sender.
    pub from: Replica,
    /// The recipient.
    pub to: Replica,
    /// The sender's incarnation.
    pub from_incarnation: Incarnation,
    /// The sender's epoch. All positions of an [`Append`] or an [`Ack`] are in this epoch.
    pub epoch: Epoch,
}

impl Header {
    const fn envelope(self, message: Message) -> Envelope {
        Envelope { from: self.from, to: self.to, from_incarnation: self.from_incarnation, epoch: self.epoch, message }
    }
}

/// A [`Message::Items`] that has only data entries and reaches the end of the leader's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The addresses and the epoch.
    pub header: Header,
    /// The index before the first entry.
    pub prev: u64,
    /// The payload of each entry. The index of the last one must fit in a `u64`.
    pub batch: Batch,
    /// The leader's commit index.
    pub hw: u64,
    /// The leader's distributed index.
    pub distributed: u64,
    /// The number of the last fetch that the leader has received.
    pub fetch_seq: u64,
}

impl Append {
    /// Returns the position of the last entry.
    #[must_use]
    pub fn end(&self) -> Position {
        Position { epoch: self.header.epoch, index: self.prev + self.batch.len() as u64 }
    }

    /// Returns the general form.
    #[must_use]
    pub fn to_envelope(&self) -> Envelope {
        let Self { header, hw, distributed, fetch_seq, .. } = *self;
        let prev = Position { epoch: header.epoch, index: self.prev };
        let leader_last_index = self.end().index;
        let items = entries(prev, &self.batch).map(Item::Entry).collect();
        header.envelope(Message::Items { prev, items, hw, distributed, leader_last_index, fetch_seq })
    }
}

/// A [`Fetch`] that only reports the follower's whole log as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The addresses and the epoch.
    pub header: Header,
    /// The last index of the follower's log.
    pub index: u64,
    /// The follower's commit index.
    pub hw: u64,
    /// See [`Fetch::seq`].
    pub seq: u64,
    /// See [`Fetch::config_version`].
    pub config_version: u64,
}

impl Ack {
    /// Returns the general form without the header.
    #[inline]
    #[must_use]
    pub fn fetch(&self) -> Fetch {
        let Self { header, index, hw, seq, config_version } = *self;
        let pos = Position { epoch: header.epoch, index };
        Fetch { seq, pos, durable: pos, hw, config_version, ..Fetch::default() }
    }

    /// Returns the general form.
    #[must_use]
    pub fn to_envelope(self) -> Envelope {
        self.header.envelope(Message::Fetch(self.fetch()))
    }
}

/// An input of [`RaftGroup::step_steady`].
#[derive(Clone, Copy, Debug)]
pub enum SteadyInput<'a> {
    /// The request ID and the payloads of an [`Input::Propose`].
    Propose(u64, &'a [Bytes]),
    /// Entries from the leader.
    Append(&'a Append),
    /// See [`Input::Persisted`].
    Persisted(WriteToken),
    /// An acknowledgment from a follower.
    Ack(&'a Ack),
}

impl<'a> SteadyInput<'a> {
    /// Returns the steady form of a proposal or a completed write, and `None` for other inputs.
    #[inline]
    #[must_use]
    pub fn of(input: &'a Input) -> Option<Self> {
        match input {
            Input::Propose { ctx, batch } => Some(Self::Propose(*ctx, batch.as_slice())),
            Input::Persisted(token) => Some(Self::Persisted(*token)),
            _ => None,
        }
    }

    /// Returns the payloads of the new entries, if any.
    #[inline]
    #[must_use]
    pub fn batch(self) -> &'a [Bytes] {
        match self {
            Self::Propose(_, batch) => batch,
            Self::Append(append) => append.batch.as_slice(),
            Self::Persisted(_) | Self::Ack(_) => &[],
        }
    }

    /// Returns the general form.
    #[must_use]
    pub fn to_input(self) -> Input {
        match self {
            Self::Propose(ctx, batch) => Input::Propose { ctx, batch: Batch::from(batch) },
            Self::Append(append) => Input::Message(append.to_envelope()),
            Self::Persisted(token) => Input::Persisted(token),
            Self::Ack(ack) => Input::Message(ack.to_envelope()),
        }
    }
}

/// What the application must do after a steady step. It must also send [`RaftGroup::steady_appends`] and
/// [`RaftGroup::steady_ack`]. A steady step reports no [`Output::Outcome`].
#[derive(Clone, Copy, Debug)]
pub struct Effects {
    /// The end of the log before the step.
    pub prev: Position,
    /// The write that must append [`SteadyInput::batch`] after `prev`.
    pub write: Option<WriteToken>,
    /// Whether the commit index has advanced.
    pub has_committed: bool,
}

fn entries(prev: Position, batch: &[Bytes]) -> impl Iterator<Item = Entry> {
    batch.iter().zip(1_u64..).map(move |(body, offset)| Entry {
        index: prev.index + offset,
        epoch: prev.epoch,
        body: Body::Data(body.clone()),
    })
}

/// Returns the total [`Entry::size`] of the entries with these payloads.
#[inline]
#[must_use]
pub fn batch_size(batch: &[Bytes]) -> usize {
    batch.iter().map(|body| ENTRY_OVERHEAD + body.len()).sum()
}

impl Progress {
    /// Returns whether nothing is due to be sent to the peer while the leader's log ends at `end`.
    fn has_nothing_due(&self, now: Instant, end: Position) -> bool {
        let has_all_items = self.pos.is_none_or(|pos| (pos == end) == self.in_flight.is_none());
        has_all_items && self.begin_epoch_at > now && !self.respond_now && self.pending_log_read.is_none()
    }
}

impl RaftGroup {
    /// Processes `input` if the replica is in the steady state. Otherwise only advances the clock and returns `None`.
    /// `slot` is the replica of the channel's slot on the same node.
    ///
    /// # Panics
    ///
    /// Panics if writes complete out of order.
    #[inline]
    pub fn step_steady(&mut self, now: Instant, slot: &Self, input: SteadyInput<'_>) -> Option<Effects> {
        debug_assert!(self.config.mode == Mode::Inherited && slot.config.mode == Mode::Elected);
        self.now = self.now.max(now);
        let prev = self.log.end();
        let hw = self.hw;
        let is_done = self.is_steady(slot)
            && match (input, self.role) {
                (SteadyInput::Propose(ctx, batch), Role::Leader) => self.propose_steady(ctx, batch),
                (SteadyInput::Append(append), Role::Follower) => self.append_steady(append),
                _ if self.quiesced => false,
                (SteadyInput::Persisted(token), Role::Follower) => self.acknowledge_steady(token),
                (SteadyInput::Persisted(token), Role::Leader) => {
                    self.journal.complete(token);
                    self.commit_steady();
                    true
                }
                (SteadyInput::Ack(ack), Role::Leader) => self.count_steady(ack),
                _ => false,
            };
        let write = (self.log.end() != prev).then_some(self.journal.last_started());
        is_done.then_some(Effects { prev, write, has_committed: self.hw > hw })
    }

    /// Returns whether the replica has nothing to inherit from `slot` (R1, R3), and nothing to send.
    fn is_steady(&self, slot: &Self) -> bool {
        let end = self.log.end();
        let is_same_epoch = slot.channel_epoch() == Some(self.epoch) && !self.inherited.is_suspended;
        let is_same_config = Arc::ptr_eq(slot.membership(), self.membership());
        let has_nothing_due = match &self.leader_state {
            Some(lead) => {
                let is_serving = slot.is_leader() && lead.epoch_committed && lead.paused.is_empty();
                is_serving && lead.peers.iter().all(|p| p.has_nothing_due(self.now, end))
            }
            None => self.leader.is_some_and(|leader| leader != self.config.me),
        };
        is_same_epoch && is_same_config && has_nothing_due && end.epoch == self.epoch
    }

    fn is_current(&self, header: &Header) -> bool {
        let is_known_process = self.incarnations.contains(&(header.from, header.from_incarnation));
        is_known_process && header.to == self.config.me && header.epoch == self.epoch
    }

    fn extend_log(&mut self, batch: &[Bytes]) {
        entries(self.log.end(), batch).for_each(|entry| self.tail.push(entry));
        self.log.extend(self.epoch, batch.len() as u64);
        self.journal.start_write(self.log.end(), false);
    }

    fn propose_steady(&mut self, ctx: u64, batch: &[Bytes]) -> bool {
        let prev = self.log.end();
        let bytes = batch_size(batch);
        let retry = self.config.timing.retry;
        let needs_probe = |p: &Progress| p.pos.map_or(self.quiesced, |pos| pos == prev && p.resend_backoff != retry);
        let fits = (1..=self.config.bounds.fetch_bytes).contains(&bytes);
        if !fits || self.proposal_refusal().is_some() || self.peer_progress().iter().any(needs_probe) {
            return false;
        }
        self.extend_log(batch);
        self.unquiesce();
        self.schedule_early_quiesce();
        let end = self.log.end();
        let hw = self.hw;
        let resend_at = self.now + retry;
        let lead = self.leader_state_mut();
        lead.uncommitted_bytes += bytes;
        lead.proposals.push_back(Proposal { ctx, first: prev.index + 1, last: end.index, epoch: end.epoch });
        for p in lead.peers.iter_mut().filter(|p| p.pos == Some(prev)) {
            p.in_flight = Some((end, resend_at));
            p.hw_sent = hw;
            p.begin_epoch_at = Instant::NEVER;
        }
        true
    }

    fn append_steady(&mut self, append: &Append) -> bool {
        let end = append.end();
        let is_from_leader = self.is_current(&append.header) && self.leader == Some(append.header.from);
        let is_next = append.prev == self.log.end().index;
        let catches_up = !append.batch.is_empty() && end.index >= self.follower_state.leader_last_index;
        if !is_from_leader || !is_next || !catches_up || self.has_too_many_unsynced_bytes() {
            return false;
        }
        let state = &mut self.follower_state;
        let unsynced_bytes = if self.journal.is_idle() { 0 } else { state.unsynced_bytes };
        state.unsynced_bytes = unsynced_bytes + batch_size(&append.batch);
        state.last_contact = Some(self.now);
        state.validated = Some(end);
        state.leader_last_index = end.index;
        state.retry_at = Instant::NEVER;
        state.retry_backoff = core::time::Duration::ZERO;
        state.campaign_order = None;
        self.election_at = Instant::NEVER;
        self.quiesced = false;
        self.extend_log(&append.batch);
        self.raise_hw(append.hw.min(end.index));
        self.advance_distributed(append.distributed);
        true
    }

    fn acknowledge_steady(&mut self, token: WriteToken) -> bool {
        let end = self.log.end();
        let state = &self.follower_state;
        let is_last_write = token == self.journal.last_started();
        let is_caught_up = state.validated.is_some() && state.leader_last_index <= end.index;
        if !is_last_write || !is_caught_up || self.journal.durable() == end || self.hw == end.index {
            return false;
        }
        self.journal.complete(token);
        self.follower_state.fetch_seq += 1;
        self.arm_retry(self.config.timing.channel_idle_delay * 2);
        true
    }

    fn count_steady(&mut self, ack: &Ack) -> bool {
        let now = self.now;
        let end = self.log.end();
        let retry = self.config.timing.retry;
        let is_whole_log = ack.index == end.index;
        let is_same_version = ack.config_version == self.membership().version;
        if !is_whole_log || !is_same_version || !self.is_current(&ack.header) {
            return false;
        }
        // The peers of a channel's leader are exactly the other members.
        let Some(p) = self.leader_state_mut().progress_mut(ack.header.from) else { return false };
        let is_newer = p.incarnation == ack.header.from_incarnation && ack.seq > p.fetch_seq;
        if !is_newer || p.lost_acked_entries || p.pos.is_none_or(|pos| pos >= end) {
            return false;
        }
        p.pos = Some(end);
        p.durable = end;
        p.max_acked = end;
        p.fetch_seq = ack.seq;
        p.last_seen = Some(now);
        p.in_flight = None;
        p.resend_backoff = retry;
        p.begin_epoch_at = Instant::NEVER;
        self.commit_steady();
        self.drop_replicated_entries();
        true
    }

    fn commit_steady(&mut self) {
        if self.hw < self.log.end().index
            && let Some(hw) = self.quorum_index()
            && self.raise_hw(hw)
        {
            let proposals = &mut self.leader_state_mut().proposals;
            while proposals.pop_front_if(|p| p.last <= hw).is_some() {}
            self.after_commit();
        }
    }

    fn header(&self, to: Replica) -> Header {
        Header { from: self.config.me, to, from_incarnation: self.config.incarnation, epoch: self.epoch }
    }

    /// Returns the appends to send directly after the steady step for `input`.
    #[inline]
    pub fn steady_appends(&self, input: SteadyInput<'_>, effects: Effects) -> impl Iterator<Item = Append> {
        let peers: &[Progress] = if effects.write.is_some() { self.peer_progress() } else { &[] };
        peers.iter().filter(move |p| p.pos == Some(effects.prev)).map(move |p| Append {
            header: self.header(p.peer),
            prev: effects.prev.index,
            batch: Batch::from(input.batch()),
            hw: self.hw,
            distributed: self.distributed,
            fetch_seq: p.fetch_seq,
        })
    }

    /// Returns the acknowledgment to send directly after the steady step for `input`.
    #[inline]
    #[must_use]
    pub fn steady_ack(&self, input: SteadyInput<'_>) -> Option<Ack> {
        let (SteadyInput::Persisted(_), Role::Follower) = (input, self.role) else { return None };
        let seq = self.follower_state.fetch_seq;
        let config_version = self.membership().version;
        Some(Ack { header: self.header(self.leader?), index: self.log.end().index, hw: self.hw, seq, config_version })
    }

    /// Repeats the last steady step as a general step of `copy`, a clone from before it. Returns the outputs.
    ///
    /// # Panics
    ///
    /// Panics if the two steps differ in their state, write, commit or messages.
    pub fn verify_steady_step(
        &self,
        mut copy: Self,
        slot: &Self,
        input: SteadyInput<'_>,
        effects: Effects,
    ) -> VecDeque<Output> {
        let mut out = VecDeque::new();
        let mut expected = Vec::new();
        copy.step_inherited(self.now, slot, input.to_input(), &mut out);
        assert!(*self == copy, "L5: a steady step has another state than the general step: {self:?} != {copy:?}");
        if let Some(token) = effects.write {
            let op = Op::Append(entries(effects.prev, input.batch()).map(Item::Entry).collect());
            expected.push(Output::Persist { token, ops: [op].into() });
        }
        expected.extend(effects.has_committed.then_some(Output::Committed { hw: self.hw }));
        expected.extend(self.steady_appends(input, effects).map(|append| Output::Send(append.to_envelope())));
        expected.extend(self.steady_ack(input).map(|ack| Output::Send(ack.to_envelope())));
        let is_same = out.iter().filter(|output| !matches!(output, Output::Outcome { .. })).eq(&expected);
        assert!(is_same, "L5: a steady step has other outputs than the general step: {expected:?} != {out:?}");
        out
    }
}
