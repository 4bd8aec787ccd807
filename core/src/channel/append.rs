//! The append: one proposal of everything that is ready; then commit, acks, distribution (semantics 4.10).

use super::Channels;
use super::admission::AdmittedSend;
use super::dedup::{DedupCache, DedupEntry, Fingerprint};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, ConnRef, Epoch};
use crate::limits;
use crate::mutants::Mutant;
use crate::raft::CommitWaiters;
use crate::raft::group::{Batch, Input};
use crate::shard_msg::{Delivery, Forward, SendEvent, SendOutcome};
use crate::slot::Slots;
use crate::store::Record;
use crate::time::{Instant, WallTime};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// An entry that is being proposed, with what it will owe.
#[derive(Clone, Debug)]
pub(super) struct StagedEntry {
    pub record: Record,
    pub event: Box<SendEvent>,
    pub key: Option<Fingerprint>,
    pub payload_hash: u64,
}

/// What a committed entry owes.
#[derive(Clone, Debug)]
struct UncommittedEntry {
    event: Box<SendEvent>,
    key: Option<Fingerprint>,
    delivery: Arc<Delivery>,
    payload_hash: u64,
}

/// What this leader appended, and what waits for a commit.
#[repr(C)]
#[derive(Clone, Debug, Default)]
pub(super) struct AppendState {
    /// The last entry; while it is not committed, an append is in flight.
    last_seq: u64,
    /// The timestamp of the last message in the log, whoever gave it.
    last_timestamp_ms: u64,
    uncommitted: CommitWaiters<UncommittedEntry>,
    /// Resends of entries that are in the log but not committed yet in this epoch.
    duplicate_acks: Vec<PendingAck>,
}

impl AppendState {
    pub const fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// This message is the last in the log.
    pub const fn record_timestamp(&mut self, record: &Record) {
        self.last_timestamp_ms = record.timestamp_ms;
    }

    /// The timestamp of the next message: the clock of the leader before may be ahead of this one (semantics 4.9.5).
    fn next_timestamp(&self, ctx: &Ctx) -> WallTime {
        let ahead_ms = self.last_timestamp_ms.saturating_sub(ctx.now.wall.0);
        let use_last_timestamp = !ctx.config.is_standalone() && (1..=limits::CLOCK_SKEW_MAX_MS).contains(&ahead_ms);
        if use_last_timestamp { WallTime(self.last_timestamp_ms) } else { ctx.now.wall }
    }

    /// A leader begins.
    pub const fn on_become_leader(&mut self) {
        self.last_seq = 0;
    }

    /// Resends that wait.
    pub const fn duplicate_ack_count(&self) -> usize {
        self.duplicate_acks.len()
    }

    pub fn is_empty(&self) -> bool {
        self.uncommitted.is_empty() && self.duplicate_acks.is_empty()
    }

    /// The entry that a resend repeats is not committed yet.
    pub fn defer_duplicate_ack(&mut self, ack: PendingAck) {
        self.duplicate_acks.push(ack);
    }

    /// An entry of this leader is in the log: its promise waits for the commit.
    pub fn await_commit(&mut self, channel: ChannelKey, epoch: Epoch, seq: u64, staged: StagedEntry) {
        let StagedEntry { record, event, key, payload_hash } = staged;
        let delivery = Arc::new(Delivery::from_send(channel, record, &event));
        self.uncommitted.push(epoch, seq, UncommittedEntry { event, key, delivery, payload_hash });
    }

    /// This replica does not lead any more: what was promised to nobody yet is of unknown outcome.
    pub fn abandon(&mut self, ctx: &mut Ctx, dedup: &mut DedupCache) {
        self.duplicate_acks.drain(..).for_each(|ack| ack.send_unknown(ctx));
        if ctx.mutant(Mutant::PendingAckSurvivesLeadershipLoss) {
            return;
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
    /// End of the turn: one append per channel that has something to append and none in flight.
    pub fn flush(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        for index in core::mem::take(&mut ctx.flush_channels) {
            let Some(channel) = self.slab.get_mut(index as usize) else {
                continue;
            };
            channel.in_flush_list = false;
            if channel.is_serving() && !channel.is_appending() {
                self.append(ctx, slots, index);
            }
        }
        self.flush_hook_tasks(ctx, slots);
        self.reads.quiesced.flush(ctx);
    }

    fn append(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        let Some(group) = channel.group.as_ref() else { return };
        if !channel.admission.has_ready() || !group.can_propose() {
            // Its timer, or the next commit, tries again.
            return;
        }
        let (epoch, first_seq) = (group.epoch(), group.log().end().index + 1);
        channel.last_active = ctx.now.mono;
        let ready = channel.admission.take_ready(ctx);
        let timestamp = channel.append_state.next_timestamp(ctx);
        let mut batch = Batch::new();
        for (seq, AdmittedSend { mut event, key, payload_hash }) in (first_seq..).zip(ready) {
            let mut record = Record { seq, epoch, ..event.take_record(timestamp, ctx.steady_ms()) };
            if record.is_imported() {
                super::import::restore_original(&mut record);
            }
            batch.push(self.row_encoder.encode(&record));
            self.staged.push_back(StagedEntry { record, event, key, payload_hash });
        }
        let count = batch.len() as u64;
        ctx.counters.appends += 1;
        ctx.counters.appended_entries += count;
        self.slab[index as usize].append_state.last_seq = first_seq + count - 1;
        self.step(ctx, slots, index, Input::Propose { ctx: first_seq, batch });
        assert!(self.staged.is_empty(), "a group that admits takes what is proposed");
    }

    /// Everything up to the commit index is promised to its sender and handed to distribution.
    pub(super) fn commit(&mut self, ctx: &mut Ctx, index: u32) {
        let hw = self.slab[index as usize].hw();
        while let Some((seq, entry)) = self.slab[index as usize].append_state.uncommitted.pop_committed(hw) {
            let UncommittedEntry { event, key, delivery, payload_hash } = entry;
            let message_id = delivery.record.message_id;
            ctx.record_stored_step(&delivery);
            if let Some(key) = key {
                self.cache_dedup_key(key, DedupEntry { seq, message_id, payload_hash });
            }
            let channel = &mut self.slab[index as usize];
            channel.directory.send_or_defer_ack(ctx, PendingAck::for_send(&event, message_id, seq));
            if let Some(key) = key {
                for event in channel.admission.take_duplicates(key) {
                    channel.directory.send_or_defer_ack(ctx, PendingAck::for_send(&event, message_id, seq));
                }
            }
            channel.outgoing.push(delivery);
        }
        let channel = &mut self.slab[index as usize];
        let mut duplicate_acks = core::mem::take(&mut channel.append_state.duplicate_acks);
        if ctx.mutant(Mutant::UncommittedDuplicateLost) {
            duplicate_acks.clear();
        }
        for ack in duplicate_acks {
            // Earlier leaders appended what they repeat: this one's first commit commits all of it.
            assert!(ack.seq <= hw, "a resend is acknowledged before what it repeats is committed");
            channel.directory.send_or_defer_ack(ctx, ack);
        }
        if channel.leading {
            channel.schedule(ctx, index);
        }
    }
}

/// The promise of one committed entry, or of one answered by dedup.
#[derive(Clone, Debug)]
pub(super) struct PendingAck {
    conn: ConnRef,
    /// The id that the SEND was given at decode.
    ack_id: i64,
    forward: Option<Forward>,
    /// Its owner has answered after this.
    deadline: Instant,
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

    /// The ack leaves.
    pub fn send(self, ctx: &mut Ctx) {
        let Self { conn, ack_id, forward, message_id, seq, .. } = self;
        ctx.respond_to_send(conn, ack_id, forward, SendOutcome::Accepted { message_id, seq });
    }

    /// Nobody will know here whether it may leave.
    pub fn send_unknown(self, ctx: &mut Ctx) {
        ctx.respond_to_send(self.conn, self.ack_id, self.forward, SendOutcome::Unknown);
    }
}
