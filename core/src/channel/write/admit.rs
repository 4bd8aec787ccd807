//! Admits a channel's queued SENDs, that is, prepares them for the append (semantics 4.8). Each SEND is authorized,
//! checked for duplicates, and passed to any *interceptors* (external hooks that can reject a message).
//!
//! The duplicate check (dedup) looks up the SEND's *dedup key*, which consists of the channel, the sender and the
//! `client_msg_no`. If the dedup cache cannot decide, the check reads the key's *dedup row* from disk.
//!
//! A SEND may have to wait. It is *parked* during a dedup lookup on disk, and *deferred* until this shard has a current
//! list of the system accounts. A waiting SEND blocks later SENDs from the same sender, so each sender's messages enter
//! the log in arrival order (INV-42). SENDs from other senders may overtake the waiting SEND.

use super::append::PendingAck;
use super::dedup::{DedupEntry, Fingerprint, KeyState};
use super::policy::SendDecision;
use super::queues::{AdmittedSend, DedupLookup, ParkedSend};
use crate::channel::{Channel, ChannelLoad, Channels};
use crate::ctx::Ctx;
use crate::ids::kind;
use crate::pools::Handler;
use crate::router::{Router, ack_unstored};
use crate::shard_msg::{Delivery, SendEvent, SendOutcome};
use crate::store::record::{dedup_hash, payload_hash};
use crate::store::{Family, Query, QueryResult, keys};
use crate::user::known::has_directory;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::{ReasonCode, Text};

/// The result of checking a SEND against the dedup cache.
enum DedupDecision {
    /// The SEND is new and can be appended.
    Append(AdmittedSend),
    /// The cache cannot decide, so the dedup row must be read. The second field is the storage key of that row.
    Load(AdmittedSend, Bytes),
    /// Like `Load`, but another payload with the same key is already parked. This SEND is a resend if the dedup row has
    /// its payload, and otherwise a conflict.
    LoadConflicting(AdmittedSend, Bytes),
    /// Nothing more to do: the SEND was rejected, acknowledged as a duplicate, or will get the same response as an
    /// identical SEND in flight.
    Handled,
}

impl Channel {
    /// Returns whether this channel is created only after a SEND has been authorized. The membership rows of its
    /// participants would otherwise make a mistyped uid known to the directory.
    pub(in crate::channel) fn needs_authorized_send(&self, ctx: &Ctx) -> bool {
        has_directory(ctx) && kind::participants(&self.key).next().is_some()
    }

    /// Rejects the queued SENDs up to the first allowed one, which stays queued. Returns `false` if a decision needs
    /// data that is not loaded yet. The channel runs again once it is.
    pub(in crate::channel) fn authorize_first_send(&mut self, ctx: &mut Router, index: u32) -> bool {
        let channel_ref = self.to_ref(index);
        while let Some(event) = self.write.admission.pop() {
            let decision = if event.import_source().is_some() {
                SendDecision::Allow
            } else if event.deadline <= ctx.now.mono {
                SendDecision::Reject(ReasonCode::SYSTEM_ERROR)
            } else {
                self.write.policy.authorize(
                    ctx,
                    (self.slot, &self.key),
                    channel_ref,
                    &event,
                    self.write.admission.queued(),
                )
            };
            if let SendDecision::Reject(reason) = decision {
                ack_unstored(ctx, &event, reason);
            } else {
                self.write.admission.requeue(event);
                return decision == SendDecision::Allow;
            }
        }
        true
    }
}

impl Channels {
    /// Admits queued SENDs until the queue is empty or blocked, or a limit is reached. Returns the number of SENDs
    /// handled.
    pub(in crate::channel) fn admit_queue(&mut self, ctx: &mut Router, index: u32) -> usize {
        let mut handled = 0;
        let mut queries = Vec::new();
        self.retry_intercepted(ctx, index);
        self.slab[index as usize].write.admission.recheck_deferred(ctx, index);
        loop {
            let channel = &mut self.slab[index as usize];
            if channel.write.admission.is_at_load_limit(ctx) {
                break;
            }
            if handled >= ctx.config.page_sizes.drain as usize {
                channel.schedule(ctx, index);
                break;
            }
            let Some(event) = channel.write.admission.pop() else {
                break;
            };
            handled += 1;
            if event.deadline <= ctx.now.mono {
                cover!(ctx, "expired SEND dropped before its dedup load");
                // The shard that owns the sender's connection has already reported a timeout, so the message should not
                // be stored.
                ack_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
                continue;
            }
            if event.import_source().is_some() {
                self.admit_imported(ctx, index, event);
                continue;
            }
            if !channel.ensure_erased_loaded(ctx, index) {
                channel.write.admission.requeue(event);
                break;
            }
            if channel.write.admission.has_deferred(&event.from_uid) {
                channel.write.admission.defer(ctx, event);
                continue;
            }
            let channel_ref = channel.to_ref(index);
            let queued = channel.write.admission.queued();
            match channel.write.policy.authorize(ctx, (channel.slot, &channel.key), channel_ref, &event, queued) {
                SendDecision::Allow => {}
                SendDecision::Reject(reason) => {
                    ack_unstored(ctx, &event, reason);
                    continue;
                }
                SendDecision::WaitForSystemUids => {
                    channel.write.admission.defer(ctx, event);
                    continue;
                }
                // The data needed to authorize this SEND is being loaded. No other SEND may overtake this one.
                SendDecision::Wait => {
                    self.slab[index as usize].write.admission.requeue(event);
                    break;
                }
            }
            if event.flags.no_persist() {
                self.intercept_and_accept(ctx, index, AdmittedSend { event, key: None, payload_hash: 0 });
                continue;
            }
            let admitted = self.prepare_send(index, event);
            self.deduplicate(ctx, index, admitted, &mut queries);
        }
        self.start_dedup_load(ctx, index, queries);
        handled
    }

    /// Computes the dedup key and payload hash of an authorized SEND.
    pub(super) fn prepare_send(&self, index: u32, event: Box<SendEvent>) -> AdmittedSend {
        let channel = &self.slab[index as usize];
        let log_id = (channel.slot.0, channel.channel_no().0);
        let key = (!event.client_msg_no.is_empty())
            .then(|| self.writes.dedup.fingerprint(log_id, &event.from_uid, &event.client_msg_no));
        let payload_hash = dedup_hash(&event.payload);
        AdmittedSend { event, key, payload_hash }
    }

    /// Checks whether a SEND is a duplicate. If the check needs a disk lookup, parks the SEND and adds the lookup to
    /// `queries`.
    ///
    /// A SEND that is known to be new continues to the interceptors. However, if an earlier SEND from the same sender
    /// is parked, the new SEND is parked behind it.
    fn deduplicate(&mut self, ctx: &mut Router, index: u32, admitted: AdmittedSend, queries: &mut Vec<Query>) {
        let call = ctx.start_handler(Handler::ChannelDedup);
        let decision = self.check_dedup(ctx, index, admitted);
        ctx.finish_handler(call);
        match decision {
            DedupDecision::Append(admitted) => {
                let channel = &mut self.slab[index as usize];
                if let Some(admitted) = channel.write.admission.park_if_blocked(admitted) {
                    self.intercept_and_accept(ctx, index, admitted);
                }
            }
            DedupDecision::Load(admitted, key) => {
                queries.push(Query::Get { family: Family::Index, key });
                self.slab[index as usize].write.admission.park(admitted, false);
            }
            DedupDecision::LoadConflicting(admitted, key) => {
                queries.push(Query::Get { family: Family::Index, key });
                // The pending key in the dedup cache belongs to the other SEND.
                self.slab[index as usize].write.admission.park(AdmittedSend { key: None, ..admitted }, true);
            }
            DedupDecision::Handled => {}
        }
    }

    fn start_dedup_load(&mut self, ctx: &mut Ctx, index: u32, mut queries: Vec<Query>) {
        if queries.is_empty() {
            return;
        }
        cover!(ctx, "dedup keys loaded together", queries.len() > 1);
        ctx.counters.channel.dedup_loads += queries.len() as u64;
        let channel = &mut self.slab[index as usize];
        let commit_not_durable = channel.replica.group().is_some_and(|g| g.durable().index < g.hw());
        if commit_not_durable {
            cover!(ctx, "dedup load before the leader had synced a commit");
            // Some committed entries are not durable on this replica yet, and their keys may have been evicted from the
            // dedup cache. The load must therefore see the writes in flight. The store does not guarantee this for a
            // load that reads only the `Index` column family, so add a query for a row of the `Raft` family. The result
            // of that query is ignored.
            queries.push(Query::Get { family: Family::Raft, key: keys::dirty(channel.slot, &channel.key) });
        }
        let load_id = channel.write.admission.start_load();
        ctx.load(ChannelLoad::Dedup { index, activation: channel.activation, load_id }, queries);
    }

    fn check_dedup(&mut self, ctx: &mut Router, index: u32, admitted: AdmittedSend) -> DedupDecision {
        let Some(key) = admitted.key else {
            return DedupDecision::Append(admitted);
        };
        let state = self.writes.dedup.get(key);
        match state {
            Some(KeyState::Pending { payload_hash }) if payload_hash == admitted.payload_hash => {
                ctx.counters.channel.dedup_hits += 1;
                self.slab[index as usize].write.admission.attach_duplicate(key, admitted.event);
                return DedupDecision::Handled;
            }
            Some(KeyState::Pending { .. }) if self.slab[index as usize].write.admission.may_be_in_log(key) => {
                let row_key = self.slab[index as usize].dedup_row_key(&admitted.event);
                return DedupDecision::LoadConflicting(admitted, row_key);
            }
            Some(KeyState::Pending { .. }) => {
                ctx.count_error(Handler::ChannelDedup);
                ack_unstored(ctx, &admitted.event, ReasonCode::IDEMPOTENCY_CONFLICT);
                return DedupDecision::Handled;
            }
            // The cached message was erased, so its key may have been used again under another leader. Only the dedup
            // row can decide.
            Some(KeyState::Committed(stored)) if self.slab[index as usize].is_erased(stored.seq) => {}
            Some(KeyState::Committed(stored)) => {
                self.ack_duplicate(ctx, index, admitted.event, admitted.payload_hash, stored);
                return DedupDecision::Handled;
            }
            None => {}
        }
        let channel = &self.slab[index as usize];
        let known_new = state.is_none() && channel.write.admission.is_known_new(&self.writes.dedup, key);
        self.writes.dedup.insert_pending(key, admitted.payload_hash);
        if known_new {
            return DedupDecision::Append(admitted);
        }
        let row_key = channel.dedup_row_key(&admitted.event);
        DedupDecision::Load(admitted, row_key)
    }

    /// Responds to a SEND whose message is already in the log. The ack carries the stored message ID and seq (semantics
    /// 4.8.3), and waits until the stored entry is committed.
    ///
    /// `hash` is the hash of the SEND's payload. If it differs from the stored hash, the SEND is rejected as a
    /// conflict.
    fn ack_duplicate(&mut self, ctx: &mut Router, index: u32, event: Box<SendEvent>, hash: u64, stored: DedupEntry) {
        // A message from an older backup keeps its FNV-1a hash if the original payload was replaced.
        let is_resend = stored.payload_hash == hash || stored.payload_hash == payload_hash(&event.payload);
        if !is_resend {
            ctx.count_error(Handler::ChannelDedup);
            return ack_unstored(ctx, &event, ReasonCode::IDEMPOTENCY_CONFLICT);
        }
        ctx.counters.channel.dedup_hits += 1;
        let ack = PendingAck::for_send(&event, stored.message_id, stored.seq);
        let channel = &mut self.slab[index as usize];
        if stored.seq > channel.hw() {
            channel.write.append.defer_duplicate_ack(ack);
        } else {
            channel.write.directory.send_or_defer_ack(ctx, ack);
        }
    }

    /// Handles loaded dedup rows and resumes the parked SENDs that are no longer blocked.
    ///
    /// `results` is `None` if the load failed. In that case, the SENDs whose lookups were part of the load are
    /// rejected.
    pub(in crate::channel) fn on_dedup_loaded(
        &mut self,
        ctx: &mut Router,
        index: u32,
        activation: u64,
        load_id: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(channel) = self.get(index, activation) else { return };
        let mut blocked_senders: Vec<Text> = Vec::new();
        for parked in channel.write.admission.finish_load(load_id, results) {
            if let Some(parked) =
                self.slab[index as usize].write.admission.repark_if_blocked(parked, &mut blocked_senders)
            {
                self.resume_parked(ctx, index, parked);
            }
        }
        self.slab[index as usize].schedule(ctx, index);
    }

    /// Resumes a parked SEND whose lookup has finished.
    fn resume_parked(&mut self, ctx: &mut Router, index: u32, parked: ParkedSend) {
        let ParkedSend { admitted, lookup, is_conflicting } = parked;
        let is_erased = matches!(lookup, DedupLookup::InLog(stored) if self.slab[index as usize].is_erased(stored.seq));
        match (if is_erased { DedupLookup::New } else { lookup }, admitted.key) {
            (DedupLookup::InLog(stored), _) if is_conflicting => {
                self.ack_duplicate(ctx, index, admitted.event, admitted.payload_hash, stored);
            }
            (DedupLookup::New, _) if is_conflicting => {
                ctx.count_error(Handler::ChannelDedup);
                ack_unstored(ctx, &admitted.event, ReasonCode::IDEMPOTENCY_CONFLICT);
            }
            (DedupLookup::New, _) if admitted.event.deadline > ctx.now.mono => {
                self.intercept_and_accept(ctx, index, admitted)
            }
            (DedupLookup::InLog(stored), Some(key)) => {
                // Do not cache the key of an uncommitted entry. The entry may still be truncated, and truncation does
                // not update the cache.
                let committed = stored.seq <= self.slab[index as usize].hw();
                if committed {
                    self.cache_dedup_key(key, stored);
                } else {
                    self.writes.dedup.remove_pending(key);
                }
                // Duplicates may have been attached while the SEND was parked.
                let duplicates: Vec<_> = self.slab[index as usize].write.admission.take_duplicates(key).collect();
                let hash = admitted.payload_hash;
                self.ack_duplicate(ctx, index, admitted.event, hash, stored);
                for event in duplicates {
                    self.ack_duplicate(ctx, index, event, hash, stored);
                }
            }
            // The dedup row is unreadable, or the SEND has timed out. Rejecting a SEND that has timed out is better
            // than storing it late.
            _ => {
                ctx.count_error(Handler::ChannelDedup);
                self.refuse_send(ctx, index, admitted, ReasonCode::SYSTEM_ERROR);
            }
        }
    }

    /// Queues a new message for the next append, or for distribution if it is transient (never stored). A message that
    /// must be stored is rejected if disk space is low or the write queue is full.
    ///
    /// The shard that owns the sender's connection forwards SENDs as a numbered sequence, called an *attempt*. If an
    /// earlier SEND of the same attempt was not accepted, this SEND fails with `OutOfOrder`, and that shard retries it
    /// in a new attempt.
    pub(super) fn accept_send(&mut self, ctx: &mut Router, index: u32, admitted: AdmittedSend) {
        let space_low = ctx.disk.lacks_space(self.slab[index as usize].slot);
        // Do not return `OutOfOrder` for a SEND that would be rejected anyway for low disk space or a full write queue.
        // Otherwise only the first SEND of each attempt would be rejected, and all the others would be retried.
        if ctx.is_after_gap(&admitted.event)
            && (admitted.event.flags.no_persist() || !(space_low || ctx.is_write_queue_full()))
        {
            return self.fail_send(ctx, index, admitted, SendOutcome::OutOfOrder);
        }
        if admitted.event.flags.no_persist() {
            return self.slab[index as usize].accept_transient(ctx, admitted.event);
        }
        let outcome = if space_low {
            ctx.counters.overload.space_refusals += 1;
            SendOutcome::Refused(ReasonCode::SYSTEM_ERROR)
        } else if ctx.is_write_queue_full() {
            ctx.counters.overload.disk_refusals += 1;
            SendOutcome::QueueFull
        } else {
            // An API call without `wait` returns success now, so no limit or deadline may drop a ready SEND.
            ctx.report_admission(&admitted.event);
            let write = &mut self.slab[index as usize].write;
            write.admission.push_ready(ctx, admitted);
            return self.writes.request_append(write, index);
        };
        ctx.count_error(Handler::ChannelAppend);
        self.fail_send(ctx, index, admitted, outcome);
    }

    /// Rejects a SEND and the duplicates attached to it.
    pub(super) fn refuse_send(&mut self, ctx: &mut Router, index: u32, admitted: AdmittedSend, reason: ReasonCode) {
        self.fail_send(ctx, index, admitted, SendOutcome::Refused(reason));
    }

    pub(super) fn fail_send(&mut self, ctx: &mut Router, index: u32, admitted: AdmittedSend, outcome: SendOutcome) {
        let Some(key) = admitted.key else { return ctx.finish_send(&admitted.event, outcome) };
        self.writes.dedup.remove_pending(key);
        ctx.finish_send(&admitted.event, outcome);
        // A resend has its own, later deadline, so it must not share the timeout of the original. Its owner retries it.
        let has_timed_out =
            outcome == SendOutcome::Refused(ReasonCode::SYSTEM_ERROR) && admitted.event.deadline <= ctx.now.mono;
        for event in self.slab[index as usize].write.admission.take_duplicates(key) {
            let must_retry = has_timed_out && event.deadline > ctx.now.mono;
            ctx.finish_send(&event, if must_retry { SendOutcome::OutOfOrder } else { outcome });
        }
    }

    /// Adds the key of a committed entry to the dedup cache.
    ///
    /// The insert can make the cache clear its Bloom filter of evicted keys. After that, a cache miss no longer proves
    /// that a key is new, so every loaded channel must check the disk after a miss.
    pub(super) fn cache_dedup_key(&mut self, key: Fingerprint, stored: DedupEntry) {
        if self.writes.dedup.commit(key, stored) {
            for channel in self.slab.values_mut() {
                channel.write.admission.mark_keys_incomplete();
            }
        }
    }
}

impl Channel {
    fn dedup_row_key(&self, event: &SendEvent) -> Bytes {
        keys::dedup(self.slot, self.channel_no(), &event.from_uid, &event.client_msg_no)
    }

    /// Acknowledges a transient message with seq 0 and queues it for distribution without storing it (semantics 4.7).
    fn accept_transient(&mut self, ctx: &mut Router, mut event: Box<SendEvent>) {
        let record = event.take_record(ctx.now.wall, ctx.steady_ms());
        let delivery = Delivery::from_send(self.key.clone(), record, &event);
        self.fanout.push(Arc::new(delivery));
        ack_unstored(ctx, &event, ReasonCode::SUCCESS);
    }
}
