//! SENDs of one channel before they are appended: queued until the chain has judged them, parked while dedup looks on disk, ready for
//! the next append; and what memory knows of the log's keys.

use super::dedup::{DedupCache, DedupEntry, Fingerprint};
use super::intercept::InterceptQueue;
use crate::ctx::{Ctx, RunKey, ack_unstored};
use crate::error::StoreFault;
use crate::limits;
use crate::mutants::Mutant;
use crate::shard_msg::{SendEvent, SendOutcome};
use crate::store::QueryResult;
use crate::store::rows::DedupRow;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// A SEND that passed the chain up to dedup and waits to be appended.
#[derive(Clone, Debug)]
pub(super) struct AdmittedSend {
    pub event: Box<SendEvent>,
    pub key: Option<Fingerprint>,
    pub payload_hash: u64,
}

impl AdmittedSend {
    /// About what its entry will take.
    fn bytes(&self) -> usize {
        self.event.size()
    }
}

/// A SEND whose key is being looked up on disk.
#[derive(Clone, Debug)]
pub(super) struct ParkedSend {
    pub admitted: AdmittedSend,
    pub lookup: DedupLookup,
}

/// What is known of a parked event's key.
#[derive(Clone, Debug)]
pub(super) enum DedupLookup {
    /// This load decides.
    InFlight(u64),
    /// Not in the log; it only waits behind an earlier event of the same sender.
    New,
    InLog(DedupEntry),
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

/// See the module.
#[repr(C)]
#[derive(Clone, Debug, Default)]
pub(super) struct Admission {
    /// SENDs that have not passed the chain.
    queue: VecDeque<Box<SendEvent>>,
    ready: VecDeque<AdmittedSend>,
    ready_bytes: usize,
    /// Memory holds the keys of every entry of the log.
    keys_complete: bool,
    /// Entries came from another leader: what memory knows of keys is not all.
    was_follower: bool,
    /// Its log began in this process: two planted bugs ask.
    created_here: bool,
    /// So many at the front of the queue wait for the system accounts, or behind one of their sender that does.
    deferred: u32,
    /// When they are judged again: by then their verdict may not depend on the system accounts any more.
    recheck_at: Instant,
    parked_loads: usize,
    parked: VecDeque<ParkedSend>,
    pub intercepting: InterceptQueue,
    /// Duplicates of entries in flight: answered with them.
    duplicates: Vec<(Fingerprint, Box<SendEvent>)>,
    next_load_id: u64,
}

impl Admission {
    /// Whether no other SEND is taken; `owed` counts those that are answered later.
    pub fn is_full(&self, pending_acks: usize) -> bool {
        let waiting = self.queue.len()
            + self.parked.len()
            + self.intercepting.len()
            + self.ready.len()
            + self.duplicates.len()
            + pending_acks;
        waiting >= limits::CHANNEL_QUEUE_MAX || self.ready_bytes > limits::UNCOMMITTED_BYTES_MAX
    }

    pub fn push(&mut self, event: Box<SendEvent>) {
        self.queue.push_back(event);
    }

    /// The next one to judge.
    pub fn pop(&mut self) -> Option<Box<SendEvent>> {
        self.queue.remove(self.deferred as usize)
    }

    /// It cannot be judged yet.
    pub fn requeue(&mut self, event: Box<SendEvent>) {
        self.queue.insert(self.deferred as usize, event);
    }

    /// It cannot be judged yet, and SENDs of other senders pass it.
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

    /// What was set aside is judged again when the system accounts are known, and else from time to time.
    pub fn recheck_deferred(&mut self, ctx: &mut Ctx, index: u32) {
        if self.deferred == 0 || self.recheck_at <= ctx.now.mono || ctx.check_system_lease() {
            self.deferred = 0;
        } else {
            ctx.wait_for_lease(RunKey::Channel(index));
        }
    }

    /// Those that are judged next.
    pub fn queued(&self) -> impl Iterator<Item = &SendEvent> {
        self.queue.range(self.deferred as usize..).map(|e| &**e)
    }

    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    pub fn ready_len(&self) -> usize {
        self.ready.len()
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Nothing waits to be appended.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.parked.is_empty() && self.intercepting.len() == 0 && self.ready.is_empty()
    }

    /// The queue waits until a load answers.
    pub const fn is_at_load_limit(&self, ctx: &Ctx) -> bool {
        self.parked_loads >= ctx.config.page_sizes.parked as usize
    }

    /// Parks a SEND that is new behind earlier ones of its sender, or gives it back if there are none.
    pub fn park_if_blocked(&mut self, admitted: AdmittedSend) -> Option<AdmittedSend> {
        let sender = &admitted.event.from_uid;
        if self.parked.iter().rev().any(|p| p.admitted.event.from_uid == *sender) {
            self.parked.push_back(ParkedSend { admitted, lookup: DedupLookup::New });
            return None;
        }
        Some(admitted)
    }

    /// Parks a SEND until the load that begins next says whether it is new.
    pub fn park(&mut self, admitted: AdmittedSend) {
        self.parked.push_back(ParkedSend { admitted, lookup: DedupLookup::InFlight(self.next_load_id) });
    }

    pub const fn start_load(&mut self) -> u64 {
        let load_id = self.next_load_id;
        self.parked_loads += 1;
        self.next_load_id += 1;
        load_id
    }

    /// A load answered. Returns all that is parked: see [`Self::repark_if_blocked`].
    pub fn finish_load(&mut self, load_id: u64, results: Option<Vec<QueryResult>>) -> VecDeque<ParkedSend> {
        self.parked_loads = self.parked_loads.saturating_sub(1);
        let mut rows = results.unwrap_or_default().into_iter();
        for parked in &mut self.parked {
            if matches!(parked.lookup, DedupLookup::InFlight(l) if l == load_id) {
                parked.lookup = DedupLookup::from_result(rows.next());
            }
        }
        core::mem::take(&mut self.parked)
    }

    /// In order per sender: one whose load is still out keeps its later ones back. Gives back what is free to go on.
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

    /// The SEND repeats one that is on its way.
    pub fn attach_duplicate(&mut self, key: Fingerprint, event: Box<SendEvent>) {
        self.duplicates.push((key, event));
    }

    /// The repetitions of a SEND of which is known now what becomes.
    pub fn take_duplicates(&mut self, key: Fingerprint) -> impl Iterator<Item = Box<SendEvent>> {
        self.duplicates.extract_if(.., move |(k, _)| *k == key).map(|(_, event)| event)
    }

    /// It is appended with the next write.
    pub fn push_ready(&mut self, ctx: &mut Ctx, admitted: AdmittedSend) {
        self.ready_bytes += admitted.bytes();
        ctx.ready_bytes += admitted.bytes();
        self.ready.push_back(admitted);
    }

    /// What one append may take, in order.
    pub fn take_ready(&mut self, ctx: &mut Ctx) -> Vec<AdmittedSend> {
        let (mut count, mut bytes) = (0, 0);
        for admitted in &self.ready {
            bytes += admitted.bytes();
            if count > 0 && (count >= ctx.config.page_sizes.append as usize || bytes > limits::APPEND_BYTES_MAX) {
                break;
            }
            count += 1;
        }
        let batch: Vec<AdmittedSend> = self.ready.drain(..count).collect();
        let batch_bytes = batch.iter().map(AdmittedSend::bytes).sum::<usize>();
        self.ready_bytes -= batch_bytes;
        ctx.ready_bytes -= batch_bytes;
        batch
    }

    /// Nobody can say whether they may.
    pub fn refuse_queued(&mut self, ctx: &mut Ctx) {
        self.deferred = 0;
        for event in self.queue.drain(..) {
            ack_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
        }
    }

    /// The channel cannot serve: every waiting SEND goes back to its owner, to be repeated unless the store is to blame.
    pub fn refuse_all(&mut self, ctx: &mut Ctx, dedup: &mut DedupCache, fault: Option<StoreFault>) {
        let outcome = fault.map_or(SendOutcome::Moved, |_| SendOutcome::Refused(ReasonCode::SYSTEM_ERROR));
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
        if ctx.mutant(Mutant::ReadyBytesLeak) {
            self.ready_bytes = 0;
        }
        ctx.ready_bytes -= core::mem::take(&mut self.ready_bytes);
        self.parked_loads = 0;
    }

    /// A log begins.
    pub const fn on_new_log(&mut self) {
        (self.keys_complete, self.created_here, self.was_follower) = (true, true, false);
    }

    /// An entry of another leader came.
    pub const fn mark_follower(&mut self) {
        (self.was_follower, self.keys_complete) = (true, false);
    }

    pub const fn was_follower(&self) -> bool {
        self.was_follower
    }

    /// Memory may lack keys of the log from now on.
    pub const fn mark_keys_incomplete(&mut self) {
        self.keys_complete = false;
    }

    /// Whether a key that memory does not have is not in the log either.
    pub fn is_known_new(&self, ctx: &Ctx, dedup: &DedupCache, key: Fingerprint) -> bool {
        if ctx.mutant(Mutant::DedupCacheMissTreatedAsNew) && self.created_here {
            return true;
        }
        if ctx.mutant(Mutant::DedupTailNotRebuilt) && !self.created_here {
            return true;
        }
        self.keys_complete && !dedup.maybe_evicted(key)
    }
}
