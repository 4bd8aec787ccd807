//! Appends a channel's admitted (authorized and deduplicated) SENDs to its log, one Raft proposal per batch. When the
//! entries are committed, acknowledges the SENDs and queues the messages for distribution to their recipients
//! (semantics 4.10).

use super::dedup::{DedupCache, DedupEntry, Fingerprint};
use super::queues::AdmittedSend;
use crate::channel::Channels;
use crate::channel::limits;
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, ConnRef};
use crate::pools::Handler;
use crate::raft::CommitWaiters;
use crate::raft::group::{Batch, Input};
use crate::router::Router;
use crate::shard_msg::{Delivery, Forward, SendEvent, SendOutcome};
use crate::slot::Slots;
use crate::store::Record;
use crate::time::{Instant, WallTime};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A message in the proposal that is being built, with the SEND that it came from.
#[derive(Clone, Debug)]
pub(in crate::channel) struct StagedEntry {
    pub record: Record,
    event: Box<SendEvent>,
    /// The dedup key, by which a resend of this message is recognized. `None` if the SEND has no `client_msg_no`.
    key: Option<Fingerprint>,
    payload_hash: u64,
}

impl StagedEntry {
    /// Returns the payload hash for the message's dedup row, or `None` if the message has no such row.
    pub fn dedup_hash(&self) -> Option<u64> {
        self.key.map(|_| self.payload_hash)
    }
}

/// The data needed to acknowledge and distribute an appended entry once it is committed.
#[derive(Clone, Debug)]
struct UncommittedEntry {
    event: Box<SendEvent>,
    key: Option<Fingerprint>,
    delivery: Arc<Delivery>,
    payload_hash: u64,
}

/// The leader's state for appends: the entries and acks that wait for a commit, and the last seq and timestamp.
#[repr(C)]
#[derive(Clone, Debug, Default)]
pub(super) struct AppendState {
    /// Seq of the last entry that this leader appended, or 0. An append is in flight until that entry is committed.
    last_seq: u64,
    /// Timestamp of the last message in the log, which an earlier leader may have appended.
    pub last_timestamp_ms: u64,
    uncommitted: CommitWaiters<UncommittedEntry>,
    /// The time of the last append.
    appended_at: Instant,
    /// Acks for resent messages whose original entries are in the log, but are not known to be committed yet.
    duplicate_acks: Vec<PendingAck>,
}

impl AppendState {
    pub const fn last_seq(&self) -> u64 {
        self.last_seq
    }

    pub fn release_buffers(&mut self) {
        self.uncommitted.shrink();
    }

    /// Returns the timestamp for the next message (semantics 4.9.5).
    ///
    /// This is normally the local wall time. However, the clock may have been set back, or the previous leader's clock
    /// may be ahead of the local clock. If the last timestamp is in the future by at most `CLOCK_SKEW_MAX_MS`, it is
    /// reused, so that timestamps do not go backward.
    fn next_timestamp(&self, ctx: &Ctx) -> WallTime {
        let ahead_ms = self.last_timestamp_ms.saturating_sub(ctx.now.wall.0);
        let use_last_timestamp = (1..=limits::CLOCK_SKEW_MAX_MS).contains(&ahead_ms);
        if use_last_timestamp { WallTime(self.last_timestamp_ms) } else { ctx.now.wall }
    }

    /// Resets `last_seq` when this replica becomes the leader, because a new leader has no append in flight.
    pub const fn on_become_leader(&mut self) {
        self.last_seq = 0;
    }

    pub const fn duplicate_ack_count(&self) -> usize {
        self.duplicate_acks.len()
    }

    pub fn is_empty(&self) -> bool {
        self.uncommitted.is_empty() && self.duplicate_acks.is_empty()
    }

    /// Holds the ack for a resend until the original entry is committed.
    pub fn defer_duplicate_ack(&mut self, ack: PendingAck) {
        self.duplicate_acks.push(ack);
    }

    /// Holds the SEND of a newly appended entry until the entry is committed.
    pub fn await_commit(&mut self, channel: ChannelKey, seq: u64, staged: StagedEntry) {
        let StagedEntry { record, event, key, payload_hash } = staged;
        let delivery = Arc::new(Delivery::from_send(channel, record, &event));
        self.uncommitted.push(seq, UncommittedEntry { event, key, delivery, payload_hash });
    }

    /// Responds with `SendOutcome::Unknown` to every SEND that waits for a commit. Called when this replica loses
    /// leadership.
    pub fn abandon(&mut self, ctx: &mut Router, dedup: &mut DedupCache) {
        self.duplicate_acks.drain(..).for_each(|ack| ack.send_unknown(ctx));
        if !self.uncommitted.is_empty() {
            ctx.record_wait(Handler::ChannelCommitWait, self.appended_at, true);
        }
        for entry in self.uncommitted.drain() {
            if let Some(key) = entry.key {
                dedup.remove_pending(key);
            }
            ctx.finish_send(&entry.event, SendOutcome::Unknown);
        }
    }
}

impl Channels {
    /// Starts one append for each channel that has ready SENDs and no append in flight.
    pub(in crate::channel) fn flush_appends(&mut self, ctx: &mut Router, slots: &mut Slots) {
        let mut indexes = core::mem::take(&mut self.writes.flush_list);
        for index in indexes.drain(..) {
            let Some(channel) = self.slab.get_mut(index as usize) else {
                continue;
            };
            channel.write.in_flush_list = false;
            if channel.is_serving() && !channel.is_appending() {
                self.append(ctx, slots, index);
            }
        }
        // Reuse the list, and keep the channels that the appends have added.
        indexes.append(&mut self.writes.flush_list);
        self.writes.flush_list = indexes;
    }

    fn append(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        let Some(group) = channel.replica.group() else { return };
        // The group learns only in its next step that the slot has another leader.
        let leads_slot = slots.authority_epoch(channel.slot) == Some(group.epoch());
        if !channel.write.admission.has_ready() || !group.can_propose() || !leads_slot {
            // If SENDs are waiting, the channel's timer or the next commit retries the append.
            return;
        }
        let call = ctx.start_handler(Handler::ChannelAppend);
        let epoch = group.epoch();
        let first_seq = group.log().end().index + 1;
        channel.last_active = ctx.now.mono;
        let ready = channel.write.admission.take_ready(ctx);
        let timestamp = channel.write.append.next_timestamp(ctx);
        let mut batch = Batch::new();
        for (seq, AdmittedSend { mut event, key, payload_hash }) in (first_seq..).zip(ready) {
            let mut record = Record { seq, epoch, ..event.take_record(timestamp, ctx.steady_ms()) };
            if record.is_imported() {
                super::import::restore_original(&mut record);
            }
            batch.push(self.replicas.encode_row(&record));
            self.writes.staged.push_back(StagedEntry { record, event, key, payload_hash });
        }
        let count = batch.len() as u64;
        ctx.counters.channel.appends += 1;
        ctx.counters.channel.appended_entries += count;
        let append = &mut self.slab[index as usize].write.append;
        append.last_seq = first_seq + count - 1;
        append.appended_at = ctx.now.mono;
        self.step(ctx, slots, index, Input::Propose { ctx: first_seq, batch });
        ctx.finish_handler(call);
        assert!(
            self.writes.staged.is_empty(),
            "Raft group did not append all proposed entries although can_propose() returned true"
        );
    }

    /// Acknowledges all entries up to the high watermark and queues them for distribution.
    pub(in crate::channel) fn commit(&mut self, ctx: &mut Router, index: u32) {
        let hw = self.slab[index as usize].hw();
        while let Some((seq, entry)) = self.slab[index as usize].write.append.uncommitted.pop_committed(hw) {
            let UncommittedEntry { event, key, delivery, payload_hash } = entry;
            let message_id = delivery.message_id();
            ctx.record_stored_step(&delivery);
            if let Some(key) = key {
                self.cache_dedup_key(key, DedupEntry { seq, message_id, payload_hash });
            }
            let channel = &mut self.slab[index as usize];
            channel.write.directory.send_or_defer_ack(ctx, PendingAck::for_send(&event, message_id, seq));
            if let Some(key) = key {
                for event in channel.write.admission.take_duplicates(key) {
                    channel.write.directory.send_or_defer_ack(ctx, PendingAck::for_send(&event, message_id, seq));
                }
            }
            if seq == channel.write.append.last_seq {
                ctx.record_wait(Handler::ChannelCommitWait, channel.write.append.appended_at, false);
            }
            channel.fanout.push(delivery);
        }
        let channel = &mut self.slab[index as usize];
        let duplicate_acks = core::mem::take(&mut channel.write.append.duplicate_acks);
        for ack in duplicate_acks {
            // An ack is in this list only if an earlier leader appended the original entry. The first commit of this
            // leader also commits all entries of earlier leaders, so the ack can be sent now.
            assert!(ack.seq <= hw, "duplicate SEND acknowledged before the original entry was committed");
            channel.write.directory.send_or_defer_ack(ctx, ack);
        }
        if channel.replica.is_leader() {
            channel.schedule(ctx, index);
        }
    }
}

/// A successful SENDACK that has not been sent yet, for a new entry or for a duplicate.
#[derive(Clone, Debug)]
pub(super) struct PendingAck {
    conn: ConnRef,
    /// The message ID that was assigned to the SEND when it was decoded. It identifies the SEND in the response. For a
    /// duplicate, it differs from `message_id`.
    ack_id: i64,
    forward: Option<Forward>,
    /// The SEND's deadline. After this time, the shard that owns the sender's connection has already reported a
    /// timeout.
    deadline: Instant,
    /// The ID of the stored message.
    message_id: i64,
    seq: u64,
}

impl PendingAck {
    pub const fn for_send(event: &SendEvent, message_id: i64, seq: u64) -> Self {
        Self {
            conn: event.conn,
            ack_id: event.message_id,
            forward: event.forward,
            deadline: event.deadline,
            message_id,
            seq,
        }
    }

    pub const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Sends the ack to the shard that owns the connection.
    pub fn send(self, ctx: &mut Router) {
        let Self { conn, ack_id, forward, message_id, seq, .. } = self;
        ctx.respond_to_send(conn, ack_id, forward, SendOutcome::Accepted { message_id, seq });
    }

    /// Responds with `SendOutcome::Unknown` instead of the ack. Used when this replica stops leading the channel before
    /// the ack can be sent.
    pub fn send_unknown(self, ctx: &mut Router) {
        ctx.respond_to_send(self.conn, self.ack_id, self.forward, SendOutcome::Unknown);
    }
}
