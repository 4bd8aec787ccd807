//! Bounds the memory of pending pushes, even if a slot is unavailable for a long time.
//!
//! A *push* is a batch of messages that a channel sends to the slots of its recipients. The push is pending until all
//! these slots have accepted it.
//!
//! A push of stored messages that stays pending for too long is *evicted*: the messages are dropped from memory, and
//! the push keeps their range of seqs. The messages are reloaded from the log when they can be sent. Transient messages
//! are not in the log, so a pending push of such messages is abandoned after a timeout.

use super::{PendingPush, PendingPushes, relay_for};
use crate::channel::fanout::recipients::uids_size;
use crate::channel::limits;
use crate::ctx::Ctx;
use crate::hook::offline;
use crate::ids::{ChannelKey, ShardAddr, SlotSet};
use crate::map::BTreeSet;
use crate::router::Router;
use crate::shard_msg::Delivery;
use crate::store::Record;
use crate::time::Instant;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;

/// Maximum capacity, in pushes, of a queue that is kept for reuse.
const REUSED_PUSHES_MAX: usize = 8;

impl PendingPush {
    /// Returns the approximate memory used by the messages (`deliveries`) and the recipients (`targets`), in bytes.
    pub(super) fn bytes(&self) -> usize {
        let recipients = self.targets.iter().map(|(_, uids)| uids_size(uids));
        self.deliveries.iter().map(|d| d.size() as usize).chain(recipients).sum()
    }

    /// Drops the stored messages from memory, keeping only their seqs and the connections that sent them. Returns the
    /// number of bytes released.
    pub(super) fn evict(&mut self) -> usize {
        let bytes = self.bytes();
        self.origins.extend(take(&mut self.deliveries).iter().filter_map(|d| Some((d.seq(), d.origin?))));
        bytes
    }

    /// Abandons a push of transient messages. The offline recipients that are known so far are still reported.
    fn expire(&mut self, ctx: &mut Router) {
        ctx.counters.pusher.pushes_abandoned += u64::from(!self.missing_slots.is_empty());
        offline::report_transient(ctx, &take(&mut self.deliveries), &take(&mut self.offline));
        self.missing_slots = SlotSet::default();
        self.targets.clear();
    }

    /// Merges `next` into this push if both are evicted, await no acks, have adjacent seq ranges, and have the same
    /// per-slot progress and offline recipients. Returns whether they were merged.
    fn try_merge(&mut self, next: &mut Self) -> bool {
        let is_range = |p: &Self| p.deliveries.is_empty() && p.awaited_acks.is_empty() && !p.seqs.is_empty();
        let same_slots = (&self.missing_slots, &self.maybe_delivered, &self.sent_up_to)
            == (&next.missing_slots, &next.maybe_delivered, &next.sent_up_to);
        if !(is_range(self) && is_range(next) && same_slots && self.seqs.end == next.seqs.start) {
            return false;
        }
        self.offline.sort_unstable();
        next.offline.sort_unstable();
        if self.offline != next.offline {
            return false;
        }
        self.seqs.end = next.seqs.end;
        self.paged |= next.paged;
        self.origins.append(&mut next.origins);
        // A message whose origin is dropped here may be delivered to the connection that sent it.
        self.origins.truncate(limits::PENDING_ORIGINS_MAX);
        true
    }
}

impl PendingPushes {
    /// Returns whether a limit on pushes, bytes or offline recipients is reached, so that new pushes must wait.
    pub fn is_full(&self) -> bool {
        self.len() >= limits::PENDING_PUSHES_MAX
            || self.bytes >= limits::PENDING_PUSH_BYTES_MAX
            || self.offline_count >= limits::PENDING_OFFLINE_UIDS_MAX
    }

    /// If the queue is at least half full, returns the shards that have missed a push, or are late with the ack of the
    /// oldest one.
    pub fn backlogged_shards(&self, ctx: &Router) -> BTreeSet<ShardAddr> {
        if self.len() < limits::PENDING_PUSHES_MAX / 2 && self.bytes < limits::PENDING_PUSH_BYTES_MAX / 2 {
            return BTreeSet::new();
        }
        let is_late = |push: &&PendingPush| push.in_memory_since + limits::PENDING_PUSH_MEMORY_TTL <= ctx.now.mono;
        let late = self.pushes.front().filter(is_late);
        let unacked = late.iter().flat_map(|push| &push.awaited_acks).flat_map(|awaited| awaited.slots.iter());
        let slots = self.first_missed.keys().copied().chain(unacked);
        slots.map(|slot| relay_for(ctx, ctx.routes().get(slot).leader)).collect()
    }

    /// Resets an empty queue but keeps its buffers. Returns `false` if the buffers are too large to keep.
    pub fn reset_for_reuse(&mut self) -> bool {
        *self = Self { pushes: take(&mut self.pushes), routes: self.routes.take(), ..Self::default() };
        self.pushes.capacity() <= REUSED_PUSHES_MAX
    }

    /// Evicts old pushes of stored messages, abandons expired pushes of transient messages, and merges adjacent evicted
    /// pushes.
    pub(super) fn compact(&mut self, ctx: &mut Router) {
        let current = self.current.as_ref().map(|(number, _)| *number);
        let full = self.is_full();
        // Rotate the queue once: pop each push from the front, and add it to the back if it is retained.
        let mut any_retained = false;
        for _ in 0..self.len() {
            let Some(mut push) = self.pushes.pop_front() else { break };
            let is_stored = !push.seqs.is_empty();
            // If the queue is full, transient pushes also get the shorter timeout, to free capacity.
            let ttl = if is_stored || full { limits::PENDING_PUSH_MEMORY_TTL } else { limits::TRANSIENT_PUSH_TIMEOUT };
            if Some(push.number) != current && push.in_memory_since + ttl <= ctx.now.mono {
                if is_stored {
                    push.evict();
                } else {
                    push.expire(ctx);
                }
            }
            let is_finished = !is_stored && push.deliveries.is_empty() && push.awaited_acks.is_empty();
            if !(is_finished || any_retained && self.pushes.back_mut().is_some_and(|last| last.try_merge(&mut push))) {
                self.pushes.push_back(push);
                any_retained = true;
            }
        }
        self.bytes = self.pushes.iter().map(PendingPush::bytes).sum();
        self.offline_count = self.pushes.iter().map(|push| push.offline.len()).sum();
    }

    /// Starts reloading the push at `position` from the log, up to the high watermark `hw`.
    ///
    /// Returns the load id and the seqs that the caller must read, or `None` if no load can start now.
    pub fn start_load(&mut self, ctx: &mut Ctx, position: usize, hw: u64) -> Option<(u64, Range<u64>)> {
        let push = &self.pushes[position];
        // The oldest push may be loaded even if the queue is full. Pushes leave the queue in order, so the queue could
        // otherwise never shrink.
        let has_capacity = position == 0 || !self.is_full();
        if self.loading.is_some() || ctx.now.mono < self.retry_at || push.seqs.start > hw || !has_capacity {
            return None;
        }
        let load_id = ctx.pushes.next_attempt_id();
        self.loading = Some((load_id, push.number));
        ctx.counters.channel.pushes_from_log += 1;
        Some((load_id, push.seqs.start..push.seqs.end.min(hw + 1)))
    }

    pub fn is_loading(&self, load_id: u64) -> bool {
        self.loading.is_some_and(|(current_id, _)| current_id == load_id)
    }

    /// Schedules a retry of the load that has failed.
    pub const fn on_load_failed(&mut self, retry_at: Instant) {
        self.loading = None;
        self.retry_at = retry_at;
    }

    /// Attaches the loaded messages to the push that requested them.
    ///
    /// The push is split if the loaded messages cover only the start of its seq range, or if they are not all visible
    /// to the same users. The rest of the range then becomes a separate push.
    pub fn on_loaded(&mut self, ctx: &Ctx, channel: &ChannelKey, mut records: Vec<Record>) {
        let Some((_, number)) = self.loading.take() else { return };
        let position = self.position_of(number);
        // The push may have been merged into the previous one during the load.
        let Some(push) = self.pushes.get_mut(position).filter(|push| push.number == number) else { return };
        records.truncate(records.iter().take_while(|r| r.viewers().eq(records[0].viewers())).count());
        let Some(end) = records.last().map(|record| record.seq + 1) else {
            // The log no longer contains these messages, so there is nothing to send.
            push.missing_slots = SlotSet::default();
            return;
        };
        let mut origins = take(&mut push.origins);
        let rest_seqs = end..push.seqs.end;
        let rest = (!rest_seqs.is_empty()).then(|| PendingPush {
            number: number + (end - push.seqs.start),
            seqs: rest_seqs,
            origins: origins.split_off(origins.partition_point(|(seq, _)| *seq < end)),
            ..push.clone()
        });
        for record in records {
            let origin = origins.iter().find(|(seq, _)| *seq == record.seq).map(|(_, conn)| *conn);
            let origin = origin.filter(|_| !record.is_tombstone());
            push.deliveries.push(Arc::new(Delivery::message(channel.clone(), record, origin)));
        }
        push.seqs.end = end;
        push.in_memory_since = ctx.now.mono;
        self.bytes += push.bytes();
        if let Some(rest) = rest {
            self.offline_count += rest.offline.len();
            self.pushes.insert(position + 1, rest);
        }
    }
}
