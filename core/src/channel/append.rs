//! The append: one proposal of everything that is ready; then commit, acks, distribution (semantics 4.10).

use super::Channels;
use super::admission::Admitted;
use super::dedup::{Dedup, Fingerprint, Stored};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, ConnRef, Epoch};
use crate::limits;
use crate::mail::{Delivery, Forward, SendEvent, SendOutcome};
use crate::mutants::Mutant;
use crate::raft::Held;
use crate::raft::group::{Batch, Input};
use crate::slot::Slots;
use crate::store::Record;
use crate::time::{Instant, WallTime};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// An entry that is being proposed, with what it will owe.
#[derive(Clone, Debug)]
pub(super) struct Staged {
    pub record: Record,
    pub event: Box<SendEvent>,
    pub key: Option<Fingerprint>,
    pub payload_hash: u64,
}

/// What a committed entry owes.
#[derive(Clone, Debug)]
struct EntryPromise {
    event: Box<SendEvent>,
    key: Option<Fingerprint>,
    delivery: Arc<Delivery>,
    payload_hash: u64,
}

/// What this leader appended, and what waits for a commit.
#[repr(C)]
#[derive(Clone, Debug, Default)]
pub(super) struct Appended {
    /// The last entry; while it is not committed, an append is in flight.
    last: u64,
    /// The timestamp of the last message in the log, whoever gave it.
    latest_ms: u64,
    held: Held<EntryPromise>,
    /// Resends of entries that are in the log but not committed yet in this epoch.
    late_hits: Vec<Promise>,
}

impl Appended {
    pub const fn last(&self) -> u64 {
        self.last
    }

    /// This message is the last in the log.
    pub const fn note_time(&mut self, record: &Record) {
        self.latest_ms = record.timestamp_ms;
    }

    /// The timestamp of the next message: the clock of the leader before may be ahead of this one (semantics 4.9.5).
    fn time(&self, ctx: &Ctx) -> WallTime {
        let ahead = self.latest_ms.saturating_sub(ctx.now.wall.0);
        let follows = !ctx.config.alone() && (1..=limits::CLOCK_SKEW_MAX_MS).contains(&ahead);
        if follows { WallTime(self.latest_ms) } else { ctx.now.wall }
    }

    /// A leader begins.
    pub const fn begin(&mut self) {
        self.last = 0;
    }

    /// Resends that wait.
    pub const fn late_hits(&self) -> usize {
        self.late_hits.len()
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty() && self.late_hits.is_empty()
    }

    /// The entry that a resend repeats is not committed yet.
    pub fn hold_late(&mut self, p: Promise) {
        self.late_hits.push(p);
    }

    /// An entry of this leader is in the log: its promise waits for the commit.
    pub fn hold(&mut self, channel: ChannelKey, epoch: Epoch, seq: u64, staged: Staged) {
        let Staged { record, event, key, payload_hash } = staged;
        let delivery = Arc::new(Delivery::of_send(channel, record, &event));
        self.held.hold(epoch, seq, EntryPromise { event, key, delivery, payload_hash });
    }

    /// This replica does not lead any more: what was promised to nobody yet is of unknown outcome.
    pub fn abandon(&mut self, ctx: &mut Ctx, dedup: &mut Dedup) {
        self.late_hits.drain(..).for_each(|p| p.break_off(ctx));
        if ctx.mutant(Mutant::PromiseKeptOverOffice) {
            return;
        }
        for entry in self.held.abandon() {
            if let Some(key) = entry.key {
                dedup.abandon(key);
            }
            ctx.end_send(&entry.event, SendOutcome::Unknown);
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
            if channel.serves() && !channel.appending() {
                self.append(ctx, slots, index);
            }
        }
        self.record_debts(ctx, slots);
        self.reads.quiet.flush(ctx);
    }

    fn append(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        let Some(group) = channel.group.as_ref() else { return };
        if !channel.admission.has_ready() || !group.admits() {
            // Its timer, or the next commit, tries again.
            return;
        }
        let (epoch, first) = (group.epoch(), group.log().end().index + 1);
        channel.last_active = ctx.now.mono;
        let ready = channel.admission.take_ready(ctx);
        let time = channel.appended.time(ctx);
        let mut batch = Batch::new();
        for (seq, Admitted { mut event, key, payload_hash }) in (first..).zip(ready) {
            let mut record = Record { seq, epoch, ..event.take_record(time, ctx.steady_ms()) };
            if record.is_imported() {
                super::import::restore(&mut record);
            }
            batch.push(self.rows.encode(&record));
            self.staged.push_back(Staged { record, event, key, payload_hash });
        }
        let count = batch.len() as u64;
        ctx.counters.appends += 1;
        ctx.counters.appended_entries += count;
        self.slab[index as usize].appended.last = first + count - 1;
        self.step(ctx, slots, index, Input::Propose { ctx: first, batch });
        assert!(self.staged.is_empty(), "a group that admits takes what is proposed");
    }

    /// Everything up to the commit index is promised to its sender and handed to distribution.
    pub(super) fn commit(&mut self, ctx: &mut Ctx, index: u32) {
        let hw = self.slab[index as usize].hw();
        while let Some((seq, entry)) = self.slab[index as usize].appended.held.release(hw) {
            let EntryPromise { event, key, delivery, payload_hash } = entry;
            let message_id = delivery.record.message_id;
            ctx.trail_stored(&delivery);
            if let Some(key) = key {
                self.remember(key, Stored { seq, message_id, payload_hash });
            }
            let channel = &mut self.slab[index as usize];
            channel.directory.promise(ctx, Promise::of(&event, message_id, seq));
            if let Some(key) = key {
                for event in channel.admission.take_attached(key) {
                    channel.directory.promise(ctx, Promise::of(&event, message_id, seq));
                }
            }
            channel.outgoing.push(delivery);
        }
        let channel = &mut self.slab[index as usize];
        let mut repeated = core::mem::take(&mut channel.appended.late_hits);
        if ctx.mutant(Mutant::LateHitLost) {
            repeated.clear();
        }
        for p in repeated {
            // Earlier leaders appended what they repeat: this one's first commit commits all of it.
            assert!(p.seq <= hw, "a resend is acknowledged before what it repeats is committed");
            channel.directory.promise(ctx, p);
        }
        if channel.leading {
            channel.schedule(ctx, index);
        }
    }
}

/// The promise of one committed entry, or of one answered by dedup.
#[derive(Clone, Debug)]
pub(super) struct Promise {
    conn: ConnRef,
    /// The id that the SEND was given at decode.
    owed_id: i64,
    forward: Option<Forward>,
    /// Its owner has answered after this.
    deadline: Instant,
    message_id: i64,
    seq: u64,
}

impl Promise {
    pub const fn of(event: &SendEvent, message_id: i64, seq: u64) -> Self {
        Self {
            conn: event.conn,
            owed_id: event.message_id,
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
    pub fn keep(self, ctx: &mut Ctx) {
        let Self { conn, owed_id, forward, message_id, seq, .. } = self;
        ctx.answer_send(conn, owed_id, forward, SendOutcome::Taken { message_id, seq });
    }

    /// Nobody will know here whether it may leave.
    pub fn break_off(self, ctx: &mut Ctx) {
        ctx.answer_send(self.conn, self.owed_id, self.forward, SendOutcome::Unknown);
    }
}
