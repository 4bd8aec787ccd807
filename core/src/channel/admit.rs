//! From the queue to the append: the chain, then dedup, which may have to look on disk (semantics 4.8).
//!
//! An event that is parked, or set aside until the system accounts are known, holds back later events of its own sender; others pass.
//! So per sender the order of the log is the order of arrival (INV-42).

use super::admission::{AdmittedSend, DedupLookup, ParkedSend};
use super::append::PendingAck;
use super::dedup::{DedupEntry, Fingerprint, KeyState};
use super::policy::SendDecision;
use super::{Channel, Channels};
use crate::ctx::{Ctx, LoadWaiter, ack_unstored};
use crate::mutants::Mutant;
use crate::shard_msg::{Delivery, SendEvent, SendOutcome};
use crate::store::record::payload_hash;
use crate::store::{Family, Query, QueryResult, keys};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::{ReasonCode, Text};

/// What became of an event at the dedup step.
enum DedupDecision {
    /// Fresh: append it.
    Append(AdmittedSend),
    /// Memory cannot tell: look at this row.
    Load(AdmittedSend, Bytes),
    /// Answered, attached to an entry in flight, or refused.
    Handled,
}

impl Channels {
    /// Admits what is queued, as far as it may go. Returns the events handled.
    pub(super) fn admit_queue(&mut self, ctx: &mut Ctx, index: u32) -> usize {
        let mut handled = 0;
        let mut queries = Vec::new();
        self.slab[index as usize].admission.recheck_deferred(ctx, index);
        loop {
            let channel = &mut self.slab[index as usize];
            if channel.admission.is_at_load_limit(ctx) {
                break;
            }
            if handled >= ctx.config.page_sizes.drain as usize {
                channel.schedule(ctx, index);
                break;
            }
            let Some(event) = channel.admission.pop() else {
                break;
            };
            handled += 1;
            if event.deadline <= ctx.now.mono {
                // Its owner has answered already; not storing it keeps the outcome definite.
                ack_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
                continue;
            }
            if event.original().is_some() {
                self.admit_imported(ctx, index, event);
                continue;
            }
            if channel.admission.has_deferred(&event.from_uid) {
                channel.admission.defer(ctx, event);
                continue;
            }
            let (channel_ref, queued) = (channel.to_ref(index), channel.admission.queued());
            match channel.policy.authorize(ctx, (channel.slot, &channel.key), channel_ref, &event, queued) {
                SendDecision::Allow => {}
                SendDecision::Reject(reason) => {
                    ack_unstored(ctx, &event, reason);
                    continue;
                }
                SendDecision::WaitForSystemUids => {
                    channel.admission.defer(ctx, event);
                    continue;
                }
                // What was asked for is on its way; nothing overtakes the event that waits for it.
                SendDecision::Wait => {
                    self.slab[index as usize].admission.requeue(event);
                    break;
                }
            }
            if is_transient(ctx, &event) {
                self.intercept_and_accept(ctx, index, AdmittedSend { event, key: None, payload_hash: 0 });
                continue;
            }
            let admitted = self.prepare_send(index, event);
            self.deduplicate(ctx, index, admitted, &mut queries);
        }
        self.start_dedup_load(ctx, index, queries);
        handled
    }

    pub(super) fn prepare_send(&self, index: u32, event: Box<SendEvent>) -> AdmittedSend {
        let channel = &self.slab[index as usize];
        let log_id = (channel.slot.0, channel.channel_no().0);
        let key = (!event.client_msg_no.is_empty())
            .then(|| self.dedup.fingerprint(log_id, &event.from_uid, &event.client_msg_no));
        let payload_hash = payload_hash(&event.payload);
        AdmittedSend { event, key, payload_hash }
    }

    /// Sends one event on, or parks it: on the load being gathered, or behind its sender's earlier ones.
    fn deduplicate(&mut self, ctx: &mut Ctx, index: u32, admitted: AdmittedSend, queries: &mut Vec<Query>) {
        match self.check_dedup(ctx, index, admitted) {
            DedupDecision::Append(admitted) => {
                let channel = &mut self.slab[index as usize];
                if let Some(admitted) = channel.admission.park_if_blocked(admitted) {
                    self.intercept_and_accept(ctx, index, admitted);
                }
            }
            DedupDecision::Load(admitted, key) => {
                if ctx.mutant(Mutant::SendackDroppedOnPark) {
                    if let Some(key) = admitted.key {
                        self.dedup.remove_pending(key);
                    }
                    return;
                }
                queries.push(Query::Get { family: Family::Index, key });
                self.slab[index as usize].admission.park(admitted);
            }
            DedupDecision::Handled => {}
        }
    }

    fn start_dedup_load(&mut self, ctx: &mut Ctx, index: u32, mut queries: Vec<Query>) {
        if queries.is_empty() {
            return;
        }
        ctx.counters.dedup_loads += queries.len() as u64;
        let channel = &mut self.slab[index as usize];
        let commit_not_durable = channel.group.as_ref().is_some_and(|g| g.durable().index < g.hw());
        let commit_not_durable = ctx.mutate(Mutant::CommitTreatedAsDurable, commit_not_durable, false);
        if commit_not_durable {
            // Others made entries committed that are not durable here, and memory may have forgotten their keys: the load has to
            // see writes in flight, which one of index rows alone need not. This answer is not looked at.
            queries.push(Query::Get { family: Family::Raft, key: keys::dirty(channel.slot, &channel.key) });
        }
        let load_id = channel.admission.start_load();
        ctx.load(LoadWaiter::ChannelDedup(index, channel.activation, load_id), queries);
    }

    fn check_dedup(&mut self, ctx: &mut Ctx, index: u32, admitted: AdmittedSend) -> DedupDecision {
        let Some(key) = admitted.key else {
            return DedupDecision::Append(admitted);
        };
        match self.dedup.get(key) {
            Some(KeyState::Pending { payload_hash }) if payload_hash == admitted.payload_hash => {
                ctx.counters.dedup_hits += 1;
                self.slab[index as usize].admission.attach_duplicate(key, admitted.event);
                return DedupDecision::Handled;
            }
            Some(KeyState::Pending { .. }) => {
                ack_unstored(ctx, &admitted.event, ReasonCode::IDEMPOTENCY_CONFLICT);
                return DedupDecision::Handled;
            }
            Some(KeyState::Committed(stored)) => {
                self.ack_duplicate(ctx, index, admitted.event, admitted.payload_hash, stored);
                return DedupDecision::Handled;
            }
            None => {}
        }
        let channel = &self.slab[index as usize];
        let known_new = channel.admission.is_known_new(ctx, &self.dedup, key);
        self.dedup.insert_pending(key, admitted.payload_hash);
        if known_new {
            return DedupDecision::Append(admitted);
        }
        let row_key =
            keys::dedup(channel.slot, channel.channel_no(), &admitted.event.from_uid, &admitted.event.client_msg_no);
        DedupDecision::Load(admitted, row_key)
    }

    /// A resend of what is already in the log: the stored id and seq, and nothing else happens (4.8.3).
    fn ack_duplicate(&mut self, ctx: &mut Ctx, index: u32, event: Box<SendEvent>, hash: u64, stored: DedupEntry) {
        if hash != stored.payload_hash {
            return ack_unstored(ctx, &event, ReasonCode::IDEMPOTENCY_CONFLICT);
        }
        ctx.counters.dedup_hits += 1;
        let ack = PendingAck::for_send(&event, stored.message_id, stored.seq);
        let channel = &mut self.slab[index as usize];
        if stored.seq > channel.hw() {
            channel.append_state.defer_duplicate_ack(ack);
        } else {
            channel.directory.send_or_defer_ack(ctx, ack);
        }
    }

    /// Dedup rows were read; `None` = the store could not.
    pub fn on_dedup_loaded(
        &mut self,
        ctx: &mut Ctx,
        index: u32,
        activation: u64,
        load_id: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(channel) = self.get(index, activation) else { return };
        if ctx.mutant(Mutant::FailedDedupLookupLeak) && results.iter().flatten().any(|f| !f.is_readable()) {
            channel.admission.start_load();
        }
        let mut blocked_senders: Vec<Text> = Vec::new();
        for parked in channel.admission.finish_load(load_id, results) {
            if let Some(parked) = self.slab[index as usize].admission.repark_if_blocked(parked, &mut blocked_senders) {
                self.resume_parked(ctx, index, parked);
            }
        }
        self.slab[index as usize].schedule(ctx, index);
    }

    /// One parked event of which everything is known.
    fn resume_parked(&mut self, ctx: &mut Ctx, index: u32, parked: ParkedSend) {
        let ParkedSend { admitted, lookup } = parked;
        match (lookup, admitted.key) {
            (DedupLookup::New, _) if admitted.event.deadline > ctx.now.mono => {
                self.intercept_and_accept(ctx, index, admitted)
            }
            (DedupLookup::InLog(stored), Some(key)) => {
                // What is not committed may yet be cut off the log, and memory would not hear of that.
                let committed = stored.seq <= self.slab[index as usize].hw();
                let committed = ctx.mutate(Mutant::UncommittedDedupKeyCached, committed, true);
                if committed {
                    self.cache_dedup_key(key, stored);
                } else {
                    self.dedup.remove_pending(key);
                }
                // Repetitions attached to this one meanwhile.
                let duplicates: Vec<_> = self.slab[index as usize].admission.take_duplicates(key).collect();
                let hash = admitted.payload_hash;
                self.ack_duplicate(ctx, index, admitted.event, hash, stored);
                for event in duplicates {
                    self.ack_duplicate(ctx, index, event, hash, stored);
                }
            }
            // Unreadable, or its owner has answered already: a definite no is better than a late store.
            _ => self.refuse_send(ctx, index, admitted, ReasonCode::SYSTEM_ERROR),
        }
    }

    /// A message that is new, and is appended; or not, because there is no space for it, or too much waits for the disk.
    pub(super) fn accept_send(&mut self, ctx: &mut Ctx, index: u32, admitted: AdmittedSend) {
        // What would be refused anyway is not sent back to come again: each round would get rid of one SEND, and repeat all the others.
        if ctx.is_after_gap(&admitted.event)
            && (is_transient(ctx, &admitted.event) || !(ctx.space_low || ctx.is_write_queue_full()))
        {
            return self.fail_send(ctx, index, admitted, SendOutcome::OutOfOrder);
        }
        if is_transient(ctx, &admitted.event) {
            return self.slab[index as usize].accept_transient(ctx, admitted.event);
        }
        let space_low = ctx.space_low;
        let space_low = ctx.mutate(Mutant::LowSpaceIgnored, space_low, false);
        let reason = if space_low {
            ctx.counters.space_refusals += 1;
            ReasonCode::SYSTEM_ERROR
        } else if ctx.is_write_queue_full() {
            ctx.counters.disk_refusals += 1;
            ReasonCode::RATE_LIMIT
        } else {
            return self.slab[index as usize].enqueue_ready(ctx, index, admitted);
        };
        self.refuse_send(ctx, index, admitted, reason);
    }

    /// With its repetitions.
    pub(super) fn refuse_send(&mut self, ctx: &mut Ctx, index: u32, admitted: AdmittedSend, reason: ReasonCode) {
        self.fail_send(ctx, index, admitted, SendOutcome::Refused(reason));
    }

    fn fail_send(&mut self, ctx: &mut Ctx, index: u32, admitted: AdmittedSend, outcome: SendOutcome) {
        let Some(key) = admitted.key else { return ctx.finish_send(&admitted.event, outcome) };
        self.dedup.remove_pending(key);
        if ctx.mutant(Mutant::RejectedDedupKeyLeak) {
            self.dedup.insert_pending(key, admitted.payload_hash);
        }
        ctx.finish_send(&admitted.event, outcome);
        for event in self.slab[index as usize].admission.take_duplicates(key) {
            ctx.finish_send(&event, outcome);
        }
    }

    /// Keeps a committed key in memory. When memory had to forget, all channels look on disk from now on.
    pub(super) fn cache_dedup_key(&mut self, key: Fingerprint, stored: DedupEntry) {
        if self.dedup.commit(key, stored) {
            for (_, channel) in &mut self.slab {
                channel.admission.mark_keys_incomplete();
            }
        }
    }
}

fn is_transient(ctx: &Ctx, event: &SendEvent) -> bool {
    if ctx.mutant(Mutant::TransientMessageStored) {
        return false;
    }
    event.flags.no_persist()
}

impl Channel {
    /// A transient message: acknowledged with seq 0 and handed on at once, never stored (semantics 4.7).
    fn accept_transient(&mut self, ctx: &mut Ctx, mut event: Box<SendEvent>) {
        let record = event.take_record(ctx.now.wall, ctx.steady_ms());
        let delivery = Delivery::from_send(self.key.clone(), record, &event);
        self.outgoing.push(Arc::new(delivery));
        ack_unstored(ctx, &event, ReasonCode::SUCCESS);
    }

    fn enqueue_ready(&mut self, ctx: &mut Ctx, index: u32, admitted: AdmittedSend) {
        self.admission.push_ready(ctx, admitted);
        self.request_flush(ctx, index);
    }

    /// Appends at the end of the turn, with whatever else is ready by then.
    pub(super) fn request_flush(&mut self, ctx: &mut Ctx, index: u32) {
        if !self.in_flush_list {
            self.in_flush_list = true;
            ctx.flush_channels.push(index);
        }
    }
}
