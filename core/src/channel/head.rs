//! The head row of a channel's log as this replica has it, and what goes to disk with it: who wrote since the one before. Beside it
//! lies the dirty row, which says that the log may go on behind it (docs/internals/storage.md).

use crate::ctx::Ctx;
use crate::ids::{ChannelKey, ChannelNo, SlotId};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::raft::group::RaftGroup;
use crate::store::rows::{Assignment, ChannelHead, CorruptRow, Counter, RowFormat};
use crate::store::{Family, keys};
use crate::time::Instant;
use bytes::Bytes;
use smallvec::{SmallVec, smallvec};
use wukong_proto::Text;

/// See the module.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct HeadState {
    /// It was read.
    loaded: bool,
    /// There is one on disk, or in a batch.
    exists: bool,
    /// It has to follow with this write.
    write_needed: bool,
    /// The dirty row is on disk or in a batch.
    dirty: bool,
    /// Some of the log may be deleted: readers have to ask what, and rows may be missing.
    has_deletions: bool,
    /// End of the log when it was last written.
    written_end: u64,
    /// Who wrote since then: of each the last own seq that is committed, and those above it, which may still be cut. Only a committed
    /// one becomes a row, with the head row.
    senders: BTreeMap<Text, SmallVec<[u64; 2]>>,
    /// When it follows what was handed on.
    flush_at: Instant,
    row: ChannelHead,
    /// Generations up to this one were deleted.
    last_stale_generation: u64,
}

impl Default for HeadState {
    fn default() -> Self {
        Self {
            loaded: false,
            exists: false,
            write_needed: false,
            dirty: false,
            has_deletions: false,
            written_end: 0,
            senders: BTreeMap::new(),
            flush_at: Instant::NEVER,
            row: ChannelHead::default(),
            last_stale_generation: 0,
        }
    }
}

impl HeadState {
    pub const fn is_loaded(&self) -> bool {
        self.loaded
    }

    pub const fn exists(&self) -> bool {
        self.exists
    }

    pub const fn needs_write(&self) -> bool {
        self.write_needed
    }

    pub const fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// As it was last read or written.
    pub const fn row(&self) -> &ChannelHead {
        &self.row
    }

    /// Takes over what the disk has, and which generations are over.
    pub fn recover(
        &mut self,
        head: Option<&Bytes>,
        dirty: &Option<Bytes>,
        assignment: Option<&Bytes>,
    ) -> Result<(), CorruptRow> {
        let assignment = assignment.map(Assignment::decode).transpose()?.unwrap_or_default();
        self.mark_stale(assignment.last_stale_generation());
        self.record_deletions(assignment.has_deletions);
        self.dirty = dirty.is_some();
        match head {
            Some(row) => {
                self.row = ChannelHead::decode(row)?;
                self.exists = true;
                self.written_end = self.row.end.index;
            }
            None if self.dirty => return Err(CorruptRow),
            None => {}
        }
        self.loaded = true;
        Ok(())
    }

    /// A log begins.
    pub fn start_log(&mut self, channel_no: ChannelNo, generation: u64) {
        self.row = ChannelHead { channel_no, generation, ..ChannelHead::default() };
    }

    /// What no log does, unless a bug is planted: it goes on as that of another generation.
    pub const fn set_generation(&mut self, generation: u64) {
        self.row.generation = generation;
    }

    /// The log is nobody's any more. Returns what its row said, if there was one.
    pub fn end_log(&mut self, ctx: &mut Ctx, slot: SlotId, key: &ChannelKey) -> Option<ChannelHead> {
        let old = core::mem::take(&mut self.row);
        (self.write_needed, self.written_end, self.flush_at) = (false, 0, Instant::NEVER);
        self.senders.clear();
        self.clear_dirty(ctx, slot, key);
        core::mem::take(&mut self.exists).then(|| {
            ctx.batch().delete(Family::Raft, &keys::head(slot, key));
            old
        })
    }

    /// Generations up to this one were deleted.
    pub fn mark_stale(&mut self, generation: u64) {
        self.last_stale_generation = self.last_stale_generation.max(generation);
    }

    pub const fn is_stale(&self, generation: u64) -> bool {
        generation <= self.last_stale_generation
    }

    /// It has to follow with this write.
    pub const fn request_write(&mut self) {
        self.write_needed = true;
    }

    /// The log grows to `end`: now and then the row follows, else in a while.
    pub fn on_append(&mut self, ctx: &mut Ctx, slot: SlotId, key: &ChannelKey, end: u64) {
        if !self.dirty {
            self.dirty = true;
            ctx.batch().put(Family::Raft, &keys::dirty(slot, key), &[]);
        }
        self.write_needed |= !self.exists || end - self.written_end >= u64::from(ctx.config.page_sizes.head);
        self.schedule_flush(ctx.now.mono);
    }

    /// In a while the row follows what was handed on.
    pub fn schedule_flush(&mut self, now: Instant) {
        if self.flush_at == Instant::NEVER {
            self.flush_at = now + limits::HEAD_FLUSH_INTERVAL;
        }
    }

    /// The message of this seq has an audience. Readers go by the row, so it is written with the message.
    pub fn record_audience(&mut self, ctx: &Ctx, seq: u64) {
        self.row.audience_to = self.row.audience_to.max(seq);
        if ctx.mutant(Mutant::AudienceHeadWriteDelayed) {
            return;
        }
        self.write_needed = true;
    }

    /// The message of this seq has a lifetime of so many seconds, or none.
    pub fn record_expiry(&mut self, seq: u64, expire: u32) {
        if expire > 0 {
            self.row.expiring_to = self.row.expiring_to.max(seq);
        }
    }

    pub const fn has_deletions(&self) -> bool {
        self.has_deletions
    }

    pub const fn record_deletions(&mut self, has_deletions: bool) {
        self.has_deletions |= has_deletions;
    }

    /// Nothing is behind the row any more.
    pub fn clear_dirty(&mut self, ctx: &mut Ctx, slot: SlotId, key: &ChannelKey) {
        if core::mem::take(&mut self.dirty) {
            ctx.batch().delete(Family::Raft, &keys::dirty(slot, key));
        }
    }

    pub const fn flush_at(&self) -> Instant {
        self.flush_at
    }

    /// Whether it is time for the row to follow what was handed on.
    pub fn take_flush_due(&mut self, now: Instant) -> bool {
        let due = self.flush_at <= now;
        if due {
            self.flush_at = Instant::NEVER;
        }
        due
    }

    /// The row on disk is behind what the recipients' push queues accepted.
    pub const fn is_behind(&self, distributed: u64) -> bool {
        self.exists && self.dirty && distributed > self.row.distributed
    }

    /// Notes a sender's last own seq; the log is committed up to `hw`.
    pub fn record_sender_seq(&mut self, uid: &Text, seq: u64, hw: u64) {
        let Some(seqs) = self.senders.get_mut(uid) else {
            self.senders.insert(uid.detached(), smallvec![seq]);
            return;
        };
        while seqs.get(1).is_some_and(|next| *next <= hw) {
            seqs.remove(0);
        }
        // A log that is read again names them again.
        if seqs.last().is_none_or(|last| *last < seq) {
            seqs.push(seq);
        }
    }

    /// The log was cut behind `keep`.
    pub fn truncate(&mut self, last_kept: u64) {
        self.senders.values_mut().for_each(|seqs| seqs.retain(|seq| *seq <= last_kept));
    }

    pub fn clear_senders(&mut self) {
        self.senders.clear();
    }

    /// A sender's last own seq, if it is above that on disk.
    pub fn last_seq_of(&self, uid: &Text) -> Option<u64> {
        self.senders.get(uid)?.last().copied()
    }

    /// Writes the row, with the log's end as of this batch, and the last seqs of those who wrote since the one before.
    pub fn write(&mut self, ctx: &mut Ctx, slot: SlotId, key: &ChannelKey, group: Option<&RaftGroup>) {
        self.write_needed = false;
        let Some(group) = group else { return };
        self.row.epoch = group.epoch();
        self.row.end = group.log().end();
        self.row.hw = group.hw();
        self.row.distributed = group.distributed();
        self.exists = true;
        self.written_end = self.row.end.index;
        // Of a dirty channel what is above the commit index is read again by whoever loads it.
        let final_up_to = if self.dirty { self.row.hw } else { self.row.end.index };
        for (uid, mut seqs) in core::mem::take(&mut self.senders) {
            if let Some(value) = seqs.iter().copied().rfind(|seq| *seq <= final_up_to) {
                let key = keys::sender(slot, self.row.channel_no, &uid);
                ctx.batch().put_with(Family::Index, &key, |out| Counter { value }.encode(out));
            }
            seqs.retain(|seq| *seq > final_up_to);
            if !seqs.is_empty() {
                self.senders.insert(uid, seqs);
            }
        }
        ctx.batch().put_with(Family::Raft, &keys::head(slot, key), |out| self.row.encode(out));
    }

    /// A settled channel evicted and loaded again by the same process goes on in its epoch.
    pub fn can_resume(&self, ctx: &Ctx, assignment: &Assignment) -> bool {
        self.exists && !self.dirty && is_led_locally(ctx, &self.row, assignment)
    }
}

/// The record names this very process as the leader, and the row is of that epoch.
pub(super) fn is_led_locally(ctx: &Ctx, row: &ChannelHead, assignment: &Assignment) -> bool {
    let same_epoch =
        row.generation == assignment.generation && row.epoch == assignment.epoch && row.end.epoch == assignment.epoch;
    same_epoch && !assignment.deleted && assignment.leader == Some((ctx.replica(), ctx.incarnation))
}
