//! The head row of a channel's log as this replica has it, and what goes to disk with it: who wrote since the one before. Beside it
//! lies the dirty row, which says that the log may go on behind it (docs/storage.md).

use crate::ctx::Ctx;
use crate::ids::{ChannelKey, ChannelNo, SlotId};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::raft::group::GroupCore;
use crate::store::rows::{Assignment, ChannelHead, Counter, Damaged, Format};
use crate::store::{Family, keys};
use crate::time::Instant;
use bytes::Bytes;
use smallvec::{SmallVec, smallvec};
use wukong_proto::Text;

/// See the module.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct Head {
    /// It was read.
    known: bool,
    /// There is one on disk, or in a batch.
    exists: bool,
    /// It has to follow with this write.
    due: bool,
    /// The dirty row is on disk or in a batch.
    dirty: bool,
    /// Some of the log may be deleted: readers have to ask what, and rows may be missing.
    has_deletions: bool,
    /// End of the log when it was last written.
    written_at: u64,
    /// Who wrote since then: of each the last own seq that is committed, and those above it, which may still be cut. Only a committed
    /// one becomes a row, with the head row.
    senders: BTreeMap<Text, SmallVec<[u64; 2]>>,
    /// When it follows what was handed on.
    hint_at: Instant,
    row: ChannelHead,
    /// Generations up to this one were deleted.
    void: u64,
}

impl Default for Head {
    fn default() -> Self {
        Self {
            known: false,
            exists: false,
            due: false,
            dirty: false,
            has_deletions: false,
            written_at: 0,
            senders: BTreeMap::new(),
            hint_at: Instant::NEVER,
            row: ChannelHead::default(),
            void: 0,
        }
    }
}

impl Head {
    pub const fn is_known(&self) -> bool {
        self.known
    }

    pub const fn exists(&self) -> bool {
        self.exists
    }

    pub const fn is_due(&self) -> bool {
        self.due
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
        record: Option<&Bytes>,
    ) -> Result<(), Damaged> {
        let record = record.map(Assignment::decode).transpose()?.unwrap_or_default();
        self.void(record.void());
        self.note_deletions(record.has_deletions);
        self.dirty = dirty.is_some();
        match head {
            Some(row) => {
                self.row = ChannelHead::decode(row)?;
                self.exists = true;
                self.written_at = self.row.end.index;
            }
            None if self.dirty => return Err(Damaged),
            None => {}
        }
        self.known = true;
        Ok(())
    }

    /// A log begins.
    pub fn begin(&mut self, channel_no: ChannelNo, generation: u64) {
        self.row = ChannelHead { channel_no, generation, ..ChannelHead::default() };
    }

    /// What no log does, unless a bug is planted: it goes on as that of another generation.
    pub const fn rename(&mut self, generation: u64) {
        self.row.generation = generation;
    }

    /// The log is nobody's any more. Returns what its row said, if there was one.
    pub fn end(&mut self, ctx: &mut Ctx, slot: SlotId, key: &ChannelKey) -> Option<ChannelHead> {
        let old = core::mem::take(&mut self.row);
        (self.due, self.written_at, self.hint_at) = (false, 0, Instant::NEVER);
        self.senders.clear();
        self.clean(ctx, slot, key);
        core::mem::take(&mut self.exists).then(|| {
            ctx.batch().delete(Family::Raft, &keys::head(slot, key));
            old
        })
    }

    /// Generations up to this one were deleted.
    pub fn void(&mut self, generation: u64) {
        self.void = self.void.max(generation);
    }

    pub const fn is_void(&self, generation: u64) -> bool {
        generation <= self.void
    }

    /// It has to follow with this write.
    pub const fn set_due(&mut self) {
        self.due = true;
    }

    /// The log grows to `end`: now and then the row follows, else in a while.
    pub fn grow(&mut self, ctx: &mut Ctx, slot: SlotId, key: &ChannelKey, end: u64) {
        if !self.dirty {
            self.dirty = true;
            ctx.batch().put(Family::Raft, &keys::dirty(slot, key), &[]);
        }
        self.due |= !self.exists || end - self.written_at >= u64::from(ctx.config.pages.head);
        self.follow(ctx.now.mono);
    }

    /// In a while the row follows what was handed on.
    pub fn follow(&mut self, now: Instant) {
        if self.hint_at == Instant::NEVER {
            self.hint_at = now + limits::HEAD_HINT;
        }
    }

    /// The message of this seq has an audience. Readers go by the row, so it is written with the message.
    pub fn note_audience(&mut self, ctx: &Ctx, seq: u64) {
        self.row.audience_to = self.row.audience_to.max(seq);
        if ctx.mutant(Mutant::AudienceHeadLate) {
            return;
        }
        self.due = true;
    }

    /// The message of this seq has a lifetime of so many seconds, or none.
    pub fn note_lifetime(&mut self, seq: u64, expire: u32) {
        if expire > 0 {
            self.row.expiring_to = self.row.expiring_to.max(seq);
        }
    }

    pub const fn has_deletions(&self) -> bool {
        self.has_deletions
    }

    pub const fn note_deletions(&mut self, some: bool) {
        self.has_deletions |= some;
    }

    /// Nothing is behind the row any more.
    pub fn clean(&mut self, ctx: &mut Ctx, slot: SlotId, key: &ChannelKey) {
        if core::mem::take(&mut self.dirty) {
            ctx.batch().delete(Family::Raft, &keys::dirty(slot, key));
        }
    }

    pub const fn hint_at(&self) -> Instant {
        self.hint_at
    }

    /// Whether it is time for the row to follow what was handed on.
    pub fn take_hint(&mut self, now: Instant) -> bool {
        let due = self.hint_at <= now;
        if due {
            self.hint_at = Instant::NEVER;
        }
        due
    }

    /// The row on disk is behind what the recipients' push queues accepted.
    pub const fn lags(&self, distributed: u64) -> bool {
        self.exists && self.dirty && distributed > self.row.distributed
    }

    /// Notes a sender's last own seq; the log is committed up to `hw`.
    pub fn sent(&mut self, uid: &Text, seq: u64, hw: u64) {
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
    pub fn cut(&mut self, keep: u64) {
        self.senders.values_mut().for_each(|seqs| seqs.retain(|seq| *seq <= keep));
    }

    pub fn forget_senders(&mut self) {
        self.senders.clear();
    }

    /// A sender's last own seq, if it is above that on disk.
    pub fn last_of(&self, uid: &Text) -> Option<u64> {
        self.senders.get(uid)?.last().copied()
    }

    /// Writes the row, with the log's end as of this batch, and the last seqs of those who wrote since the one before.
    pub fn write(&mut self, ctx: &mut Ctx, slot: SlotId, key: &ChannelKey, group: Option<&GroupCore>) {
        self.due = false;
        let Some(group) = group else { return };
        self.row.epoch = group.epoch();
        self.row.end = group.log().end();
        self.row.hw = group.hw();
        self.row.distributed = group.distributed();
        self.exists = true;
        self.written_at = self.row.end.index;
        // Of a dirty channel what is above the commit index is read again by whoever loads it.
        let exact = if self.dirty { self.row.hw } else { self.row.end.index };
        for (uid, mut seqs) in core::mem::take(&mut self.senders) {
            if let Some(value) = seqs.iter().copied().rfind(|seq| *seq <= exact) {
                let key = keys::sender(slot, self.row.channel_no, &uid);
                ctx.batch().put_with(Family::Index, &key, |out| Counter { value }.encode(out));
            }
            seqs.retain(|seq| *seq > exact);
            if !seqs.is_empty() {
                self.senders.insert(uid, seqs);
            }
        }
        ctx.batch().put_with(Family::Raft, &keys::head(slot, key), |out| self.row.encode(out));
    }

    /// A settled channel evicted and loaded again by the same process goes on in its epoch.
    pub fn may_resume(&self, ctx: &Ctx, a: &Assignment) -> bool {
        self.exists && !self.dirty && is_led_here(ctx, &self.row, a)
    }
}

/// The record names this very process as the leader, and the row is of that epoch.
pub(super) fn is_led_here(ctx: &Ctx, row: &ChannelHead, a: &Assignment) -> bool {
    let same = row.generation == a.generation && row.epoch == a.epoch && row.end.epoch == a.epoch;
    same && !a.deleted && a.leader == Some((ctx.replica(), ctx.incarnation))
}
