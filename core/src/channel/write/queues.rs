//! Queues for the SENDs of one channel that have not been appended yet.
//!
//! A SEND is *queued* until it is authorized, *parked* while its dedup key is looked up on disk, and *ready* when it
//! can go into the next append. `admit.rs` moves SENDs through these stages. A queued SEND is *deferred* if its
//! authorization must wait until this shard has a current list of the system accounts.
//!
//! The *dedup key* identifies a resent message. It consists of the channel's log, the sender and the `client_msg_no`,
//! and is kept in memory as a hash ([`Fingerprint`]). The shard's *dedup cache* holds recent keys. On disk, a *dedup
//! row* maps each key to its message. A *dedup load* reads a batch of these rows.

use super::dedup::{DedupCache, DedupEntry, Fingerprint};
use super::intercept::InterceptQueue;
use crate::channel::ChannelRun;
use crate::channel::limits;
use crate::ctx::Ctx;
use crate::router::{Router, ack_unstored};
use crate::shard_msg::{SendEvent, SendOutcome};
use crate::store::QueryResult;
use crate::store::rows::DedupRow;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use smallvec::SmallVec;
use wukong_base::queue::push_compact;
use wukong_proto::{ReasonCode, Text};

/// An authorized SEND that has not been appended yet.
#[derive(Clone, Debug)]
pub(super) struct AdmittedSend {
    pub event: Box<SendEvent>,
    /// The dedup key. `None` if the SEND is transient (never stored) or has no `client_msg_no`.
    pub key: Option<Fingerprint>,
    pub payload_hash: u64,
}

impl AdmittedSend {
    /// Returns the approximate size of the log entry for this SEND.
    fn bytes(&self) -> usize {
        self.event.size()
    }
}

/// A SEND that waits for a dedup lookup on disk: its own, or that of an earlier SEND from the same sender.
#[derive(Clone, Debug)]
pub(super) struct ParkedSend {
    pub admitted: AdmittedSend,
    pub lookup: DedupLookup,
    /// Whether an earlier parked SEND has the same key and another payload, so that this one must not be appended.
    pub is_conflicting: bool,
}

/// The state of the dedup lookup for a parked SEND.
#[derive(Clone, Debug)]
pub(super) enum DedupLookup {
    /// The load with this ID is reading the dedup row.
    InFlight(u64),
    /// The key is not in the log, or the SEND has no key.
    New,
    /// The log already has a message with this key.
    InLog(DedupEntry),
    /// The dedup row could not be read or decoded.
    Unreadable,
}

impl DedupLookup {
    fn from_result(row: Option<QueryResult>) -> Self {
        match QueryResult::decode_row::<DedupRow>(row) {
            Ok(None) => Self::New,
            Ok(Some(d)) => {
                Self::InLog(DedupEntry { seq: d.seq, message_id: d.message_id, payload_hash: d.payload_hash })
            }
            Err(_) => Self::Unreadable,
        }
    }
}

/// The SENDs of one channel that wait to be appended. Also tracks whether the dedup cache covers the channel's whole
/// log.
#[repr(C)]
#[derive(Clone, Debug, Default)]
pub(super) struct Admission {
    /// SENDs that have not been authorized yet, in arrival order.
    queue: VecDeque<Box<SendEvent>>,
    /// SENDs that wait for the next append.
    ready: VecDeque<AdmittedSend>,
    /// Total size of the SENDs in `ready`.
    ready_bytes: usize,
    /// `true` if every dedup key of the log is known to be in the dedup cache, or in the cache's Bloom filter of
    /// evicted keys.
    keys_complete: bool,
    /// Number of deferred SENDs at the front of `queue`. Each one waits either for the list of system accounts, or for
    /// an earlier deferred SEND from the same sender.
    deferred: u32,
    /// The time at which the deferred SENDs are checked again, even if the list of system accounts is still not
    /// current. By that time, their authorization may no longer depend on the list.
    recheck_at: Instant,
    /// Number of dedup loads in flight.
    dedup_loads_in_flight: usize,
    parked: VecDeque<ParkedSend>,
    /// SENDs that wait for interceptors, which are external hooks that can reject a message.
    pub intercepting: InterceptQueue,
    /// Duplicates of SENDs that are still in flight. Each gets the same response as its original, except a timeout.
    duplicates: Vec<(Fingerprint, Box<SendEvent>)>,
    next_load_id: u64,
}

impl Admission {
    /// Returns the number of SENDs that wait to be appended, including their duplicates.
    pub fn len(&self) -> usize {
        self.queue.len() + self.parked.len() + self.intercepting.len() + self.ready.len() + self.duplicates.len()
    }

    /// Returns `true` if the ready SENDs are so large that the channel must not accept another SEND.
    pub const fn is_over_byte_limit(&self) -> bool {
        self.ready_bytes > limits::UNCOMMITTED_BYTES_MAX
    }

    /// Returns `true` if `event` must be rejected to leave the rest of a long queue to other senders.
    pub fn is_full_for(&self, ctx: &Ctx, event: &SendEvent) -> bool {
        if !ctx.config.user_limits.strict || self.len() < limits::PENDING_ACKS_MAX || event.conn.id.call().is_some() {
            return false;
        }
        let admitted =
            self.parked.iter().map(|parked| &parked.admitted).chain(&self.ready).chain(self.intercepting.sends());
        let duplicates = self.duplicates.iter().map(|(_, duplicate)| duplicate);
        let waiting = admitted.map(|admitted| &admitted.event).chain(&self.queue).chain(duplicates);
        waiting.filter(|other| other.from_uid == event.from_uid).nth(limits::BUSY_QUEUE_SENDER_MAX - 1).is_some()
    }

    pub fn release_buffers(&mut self) {
        self.queue.shrink_to_fit();
        self.ready.shrink_to_fit();
        self.parked.shrink_to_fit();
    }

    pub fn push(&mut self, event: Box<SendEvent>) {
        self.queue.push_back(event);
    }

    /// Removes and returns the first queued SEND that is not deferred.
    pub fn pop(&mut self) -> Option<Box<SendEvent>> {
        self.queue.remove(self.deferred as usize)
    }

    /// Puts back a SEND that cannot be authorized yet, so that `pop` returns it next.
    pub fn requeue(&mut self, event: Box<SendEvent>) {
        self.queue.insert(self.deferred as usize, event);
    }

    /// Defers a SEND that cannot be authorized yet. SENDs from other senders may overtake it.
    pub fn defer(&mut self, ctx: &Ctx, event: Box<SendEvent>) {
        if self.deferred == 0 {
            self.recheck_at = ctx.now.mono + limits::LEASE_RENEW_INTERVAL;
        }
        self.requeue(event);
        self.deferred += 1;
    }

    pub fn has_deferred(&self, sender: &Text) -> bool {
        self.queue.range(..self.deferred as usize).any(|event| event.from_uid == *sender)
    }

    /// Ends the deferral of all SENDs if the list of system accounts is current or `recheck_at` has passed. `pop` then
    /// returns these SENDs again.
    ///
    /// Otherwise schedules the channel to run again when this shard's lease on that list may have been renewed. The
    /// lease is the time for which the shard may use its cached copy of the list.
    pub fn recheck_deferred(&mut self, ctx: &mut Router, index: u32) {
        if self.deferred == 0 || self.recheck_at <= ctx.now.mono || ctx.check_system_lease() {
            self.deferred = 0;
        } else {
            ctx.wait_for_lease(ChannelRun::Ready { index });
        }
    }

    /// Returns the queued SENDs that are not deferred, in order.
    pub fn queued(&self) -> impl Iterator<Item = &SendEvent> {
        self.queue.range(self.deferred as usize..).map(|e| &**e)
    }

    /// Returns `true` if any SEND is queued, including a deferred one.
    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    pub fn ready_len(&self) -> usize {
        self.ready.len()
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns `true` if no SEND is waiting to be appended.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.parked.is_empty() && self.intercepting.len() == 0 && self.ready.is_empty()
    }

    /// Returns `true` if admission must pause until a dedup load completes.
    pub const fn is_at_load_limit(&self, ctx: &Ctx) -> bool {
        self.dedup_loads_in_flight >= ctx.config.page_sizes.parked as usize
    }

    /// Keeps a sender's SENDs in order. `admitted` itself needs no lookup, but is parked if its sender already has a
    /// parked SEND.
    ///
    /// Returns `None` if the SEND was parked, and otherwise returns the SEND.
    pub fn park_if_blocked(&mut self, admitted: AdmittedSend) -> Option<AdmittedSend> {
        let sender = &admitted.event.from_uid;
        if self.parked.iter().rev().any(|p| p.admitted.event.from_uid == *sender) {
            self.parked.push_back(ParkedSend { admitted, lookup: DedupLookup::New, is_conflicting: false });
            return None;
        }
        Some(admitted)
    }

    /// Parks a SEND until the next dedup load (see `start_load`) shows whether it is a duplicate.
    pub fn park(&mut self, admitted: AdmittedSend, is_conflicting: bool) {
        let lookup = DedupLookup::InFlight(self.next_load_id);
        push_compact(&mut self.parked, ParkedSend { admitted, lookup, is_conflicting });
    }

    /// Returns `true` if a SEND with this `key` is parked, and its lookup has not shown that the key is new.
    pub fn may_be_in_log(&self, key: Fingerprint) -> bool {
        self.parked.iter().any(|p| p.admitted.key == Some(key) && !matches!(p.lookup, DedupLookup::New))
    }

    /// Counts a new dedup load as in flight and returns its ID.
    pub const fn start_load(&mut self) -> u64 {
        let load_id = self.next_load_id;
        self.dedup_loads_in_flight += 1;
        self.next_load_id += 1;
        load_id
    }

    /// Applies the results of a dedup load, then removes and returns all parked SENDs.
    ///
    /// The caller must pass each of them, in order, to `repark_if_blocked`.
    pub fn finish_load(&mut self, load_id: u64, results: Option<Vec<QueryResult>>) -> VecDeque<ParkedSend> {
        self.dedup_loads_in_flight = self.dedup_loads_in_flight.saturating_sub(1);
        let mut rows = results.unwrap_or_default().into_iter();
        for parked in &mut self.parked {
            if matches!(parked.lookup, DedupLookup::InFlight(l) if l == load_id) {
                parked.lookup = DedupLookup::from_result(rows.next());
            }
        }
        core::mem::take(&mut self.parked)
    }

    /// Parks a SEND again if its lookup, or that of an earlier SEND from the same sender, is still in flight. Otherwise
    /// returns it to the caller.
    ///
    /// Pass the same `blocked_senders` for all SENDs that `finish_load` returned. It collects the senders that have a
    /// SEND parked again, so that their later SENDs are parked too and stay in order.
    pub fn repark_if_blocked(&mut self, parked: ParkedSend, blocked_senders: &mut Vec<Text>) -> Option<ParkedSend> {
        let sender = &parked.admitted.event.from_uid;
        if !blocked_senders.contains(sender) {
            if !matches!(parked.lookup, DedupLookup::InFlight(_)) {
                return Some(parked);
            }
            blocked_senders.push(sender.clone());
        }
        self.parked.push_back(parked);
        None
    }

    /// Holds a duplicate until the outcome of the original SEND with the same `key` is known.
    pub fn attach_duplicate(&mut self, key: Fingerprint, event: Box<SendEvent>) {
        self.duplicates.push((key, event));
    }

    /// Removes and returns the duplicates that are attached to `key`.
    pub fn take_duplicates(&mut self, key: Fingerprint) -> impl Iterator<Item = Box<SendEvent>> {
        self.duplicates.extract_if(.., move |(k, _)| *k == key).map(|(_, event)| event)
    }

    /// Queues a SEND for the next append.
    pub fn push_ready(&mut self, ctx: &mut Ctx, admitted: AdmittedSend) {
        self.ready_bytes += admitted.bytes();
        ctx.io.ready_bytes += admitted.bytes();
        push_compact(&mut self.ready, admitted);
    }

    /// Removes and returns the oldest ready SENDs, up to the count and size limits of one append. The first SEND is
    /// always included.
    pub fn take_ready(&mut self, ctx: &mut Ctx) -> SmallVec<[AdmittedSend; 2]> {
        let mut count = 0;
        let mut bytes = 0;
        for admitted in &self.ready {
            bytes += admitted.bytes();
            let sizes = &ctx.config.page_sizes;
            if count > 0 && (count >= sizes.append as usize || bytes > sizes.append_bytes as usize) {
                break;
            }
            count += 1;
        }
        let batch: SmallVec<[AdmittedSend; 2]> = self.ready.drain(..count).collect();
        let batch_bytes = batch.iter().map(AdmittedSend::bytes).sum::<usize>();
        self.ready_bytes -= batch_bytes;
        ctx.io.ready_bytes -= batch_bytes;
        batch
    }

    /// Rejects all queued SENDs because the data needed to authorize them could not be read.
    pub fn refuse_queued(&mut self, ctx: &mut Router) {
        self.deferred = 0;
        for event in self.queue.drain(..) {
            ack_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
        }
    }

    /// Fails every waiting SEND because the channel cannot serve it.
    pub fn refuse_all(&mut self, ctx: &mut Router, dedup: &mut DedupCache, outcome: SendOutcome) {
        let parked = self.parked.drain(..).map(|p| p.admitted);
        for admitted in parked.chain(self.intercepting.take_all()).chain(self.ready.drain(..)) {
            if let Some(key) = admitted.key {
                dedup.remove_pending(key);
            }
            ctx.finish_send(&admitted.event, outcome);
        }
        self.deferred = 0;
        for event in self.queue.drain(..).chain(self.duplicates.drain(..).map(|(_, e)| e)) {
            ctx.finish_send(&event, outcome);
        }
        ctx.io.ready_bytes -= core::mem::take(&mut self.ready_bytes);
        self.dedup_loads_in_flight = 0;
    }

    /// Records that a new, empty log starts. Every key of this log will pass through the dedup cache.
    pub const fn on_new_log(&mut self) {
        self.keys_complete = true;
    }

    /// Records that the dedup cache may no longer cover all keys of the log.
    pub const fn mark_keys_incomplete(&mut self) {
        self.keys_complete = false;
    }

    /// Returns `true` if `key` is certainly not in the log, so that no disk lookup is needed. Call this only after a
    /// miss in the dedup cache.
    pub fn is_known_new(&self, dedup: &DedupCache, key: Fingerprint) -> bool {
        self.keys_complete && !dedup.maybe_evicted(key)
    }
}
