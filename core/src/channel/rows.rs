//! What a write of the replica means in rows: the log, its indexes, marks, the head row and the dirty row (docs/storage.md).

use super::{Channel, Channels, recent};
use crate::ctx::Ctx;
use crate::ids::Epoch;
use crate::limits;
use crate::mutants::Mutant;
use crate::raft::group::Op;
use crate::raft::message::{Body, Entry, Item};
use crate::store::rows::{Damaged, DedupRow, Format, Mark, Place};
use crate::store::{Family, Record, keys};
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};

/// Rows of entries, cut from chunks that they share.
#[derive(Clone, Debug, Default)]
pub(super) struct RowChunk {
    row: Vec<u8>,
    chunk: BytesMut,
}

impl RowChunk {
    pub fn encode(&mut self, record: &Record) -> Bytes {
        self.row.clear();
        record.encode(&mut self.row);
        if self.chunk.capacity() < self.row.len() {
            self.chunk = BytesMut::with_capacity(limits::FRAME_CHUNK.max(self.row.len()));
        }
        self.chunk.extend_from_slice(&self.row);
        self.chunk.split().freeze()
    }
}

impl Channels {
    /// # Errors
    /// The leader sent what cannot be a message of this channel, or asks for what this version does not do.
    pub(super) fn write(&mut self, ctx: &mut Ctx, index: u32, op: Op) -> Result<(), Damaged> {
        let channel = &mut self.slab[index as usize];
        match op {
            Op::Hard { .. } => channel.head.set_due(),
            Op::Append(items) => {
                for item in items {
                    self.append_item(ctx, index, item)?;
                }
            }
            Op::Truncate(keep) => {
                let cut = channel.group.as_mut().map(|g| g.take_cut()).unwrap_or_default();
                for entry in &cut {
                    channel.unwrite(ctx, &mut self.scratch, entry)?;
                }
                channel.head.cut(keep.index);
                let (slot, no) = (channel.slot, channel.no());
                let (from, to) = (keys::log(slot, no, keep.index + 1), keys::log(slot, no, u64::MAX));
                ctx.batch().delete_range(Family::Log, &from, &to);
                let (from, to) = (keys::mark(slot, no, Epoch(keep.epoch.0 + 1)), keys::mark(slot, no, Epoch(u64::MAX)));
                ctx.batch().delete_range(Family::Marks, &from, &to);
                channel.head.set_due();
            }
            Op::Hint { .. } => {
                channel.head.set_due();
                channel.head.clean(ctx, channel.slot, &channel.key);
            }
            Op::Rebase { .. } | Op::Compact { .. } => return Err(Damaged),
        }
        Ok(())
    }

    fn append_item(&mut self, ctx: &mut Ctx, index: u32, item: Item) -> Result<(), Damaged> {
        let channel = &mut self.slab[index as usize];
        let entry = match item {
            Item::Mark { epoch, at } => {
                let key = keys::mark(channel.slot, channel.no(), epoch);
                ctx.batch().put_with(Family::Marks, &key, |out| Mark { at }.encode(out));
                channel.head.set_due();
                return Ok(());
            }
            Item::Entry(entry) => entry,
        };
        let Body::Data(row) = &entry.body else { return Err(Damaged) };
        channel.head.grow(ctx, channel.slot, &channel.key, entry.index);
        match self.staged.pop_front() {
            Some(staged) => {
                let hash = staged.key.is_some().then_some(staged.payload_hash);
                channel.index_rows(ctx, &mut self.scratch, entry.index, row, &staged.record, hash);
                if let readers @ 1.. = recent::readers(ctx) {
                    let numbers = &mut channel.outgoing.owing.get_or_insert_default().recent;
                    self.recent.add(ctx, numbers, entry.index, row, readers);
                }
                channel.appended.hold(channel.key.clone(), entry.epoch, entry.index, staged);
            }
            None => {
                let record = Record::decode(entry.index, row)?;
                if record.epoch != entry.epoch {
                    return Err(Damaged);
                }
                if record.is_tombstone() {
                    ctx.batch().put(Family::Log, &keys::log(channel.slot, channel.no(), entry.index), row);
                    // It is committed and handed on, and no restart may think otherwise.
                    channel.head.set_due();
                    channel.last_active = ctx.now.mono;
                    return Ok(());
                }
                let keyed = !record.client_msg_no.is_empty();
                let keyed = ctx.plant(Mutant::FollowerIndexMissing, keyed, false);
                let hash = keyed.then(|| record.sent_hash());
                channel.index_rows(ctx, &mut self.scratch, entry.index, row, &record, hash);
                if keyed {
                    self.pruner.spare(&self.scratch);
                }
                channel.admission.follow();
                channel.last_active = ctx.now.mono;
            }
        }
        Ok(())
    }
}

impl Channel {
    /// The log row and what is found by it. `hash` is that of the payload, for entries that can be repeated.
    fn index_rows(
        &mut self,
        ctx: &mut Ctx,
        scratch: &mut BytesMut,
        seq: u64,
        row: &Bytes,
        record: &Record,
        hash: Option<u64>,
    ) {
        let (slot, no) = (self.slot, self.no());
        let batch = ctx.batch();
        batch.put(Family::Log, &keys::log(slot, no, seq), row);
        if let Some(payload_hash) = hash {
            keys::dedup_into(scratch, slot, no, &record.from_uid, &record.client_msg_no);
            let row = DedupRow { seq, message_id: record.message_id, payload_hash };
            batch.put_with(Family::Index, scratch, |out| row.encode(out));
        }
        let place = Place { channel_no: no, seq };
        batch.put_with(Family::Index, &keys::message_id(slot, record.message_id), |out| place.encode(out));
        if !record.audience().is_empty() {
            keys::audience_of(slot, no, record).for_each(|key| batch.put(Family::Index, &key, &[]));
            self.head.note_audience(ctx, seq);
        }
        self.appended.note_time(record);
        self.head.note_lifetime(seq, record.expire);
        self.head.sent(&record.from_uid, seq, self.hw());
    }

    /// Takes back what [`Self::index_rows`] wrote of an entry that was cut.
    fn unwrite(&self, ctx: &mut Ctx, scratch: &mut BytesMut, entry: &Entry) -> Result<(), Damaged> {
        let Body::Data(row) = &entry.body else { return Err(Damaged) };
        let record = Record::decode(entry.index, row)?;
        self.unwrite_key(ctx, scratch, &record);
        ctx.batch().delete(Family::Index, &keys::message_id(self.slot, record.message_id));
        if ctx.mutant(Mutant::TruncateKeepsAudience) {
            return Ok(());
        }
        keys::audience_of(self.slot, self.no(), &record).for_each(|key| ctx.batch().delete(Family::Index, &key));
        Ok(())
    }

    fn unwrite_key(&self, ctx: &mut Ctx, scratch: &mut BytesMut, record: &Record) {
        if ctx.mutant(Mutant::TruncateKeepsDedupRows) {
            return;
        }
        keys::dedup_into(scratch, self.slot, self.no(), &record.from_uid, &record.client_msg_no);
        ctx.batch().delete(Family::Index, scratch);
    }

    /// The head row follows.
    pub(super) fn write_head(&mut self, ctx: &mut Ctx) {
        self.head.write(ctx, self.slot, &self.key, self.group.as_deref());
    }
}
