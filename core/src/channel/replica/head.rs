//! The head row of a channel's log on this replica, and the rows that are written with it (docs/internals/storage.md).
//!
//! - The *head row* summarizes the log: its end, its high watermark and its `distributed` watermark, which is the seq
//!   up to which messages have been pushed to their recipients. This row is not rewritten on every append.
//! - The *dirty row* marks a log that may contain entries that its head row does not reflect. The channel is *dirty*
//!   while this row exists.
//! - A *sender row* holds the seq of one user's last message in the channel. Sender rows are written together with the
//!   head row.

use crate::channel::limits;
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, ChannelNo, Position, SlotId};
use crate::instrument::Site;
use crate::raft::group::RaftGroup;
use crate::slot::Slots;
use crate::store::rows::{ChannelHead, CorruptRow, Counter, GenerationRow, LogCheckpoint, RowFormat};
use crate::store::{Family, Query, Record, keys};
use crate::time::Instant;
use alloc::vec::Vec;
use bytes::Bytes;
use smallvec::{SmallVec, smallvec};
use wukong_proto::Text;

/// The in-memory copy of a channel's head row, and the state that decides when to write it.
#[repr(C)]
#[derive(Clone, Debug)]
pub(in crate::channel) struct HeadState {
    /// `true` once the row has been looked up in storage.
    loaded: bool,
    /// `true` if the row is on disk or in a write batch.
    exists: bool,
    /// `true` if the head row must be added to the current write batch.
    write_needed: bool,
    /// `true` if the dirty row is on disk or in a write batch.
    dirty: bool,
    /// `true` if messages may have been deleted. Reads must then check the set of deleted seqs, and log rows may be
    /// missing.
    has_deletions: bool,
    /// The last log index at the time the row was last written.
    written_end: u64,
    /// Message seqs that are not in the sender rows yet, by sender. Each list holds the sender's last committed seq and
    /// any later seqs, which may still be truncated. Only a committed seq is written to a sender row.
    ///
    /// Sorted by uid. Each write of the head row removes the committed seqs, so the list stays short.
    senders: Vec<(Text, SmallVec<[u64; 2]>)>,
    /// When to write the head row, so that its stored `distributed` watermark catches up. `Instant::NEVER` if no flush
    /// is scheduled.
    flush_at: Instant,
    row: ChannelHead,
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
            senders: Vec::new(),
            flush_at: Instant::NEVER,
            row: ChannelHead::default(),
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

    pub(super) const fn needs_write(&self) -> bool {
        self.write_needed
    }

    pub const fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// Returns the in-memory head row. Its log positions date from the last time that the row was loaded or written, so
    /// they may be behind the log.
    pub const fn row(&self) -> &ChannelHead {
        &self.row
    }

    /// Returns the last seq that the head row shows to be committed. All entries of a quiesced log are committed.
    pub(super) const fn stored_hw(&self) -> u64 {
        if self.dirty { self.row.hw } else { self.row.end.index }
    }

    /// Restores the state from the stored head row, dirty row and generation row (the slot's row that names the
    /// channel's generation). Returns the checkpoint of a quiesced log, if the head row has one.
    ///
    /// Fails if a row cannot be decoded, or if there is a dirty row without a head row.
    pub(super) fn recover(
        &mut self,
        head: Option<&Bytes>,
        dirty: bool,
        generation_row: Option<&Bytes>,
    ) -> Result<Option<LogCheckpoint>, CorruptRow> {
        let generation_row = generation_row.map(GenerationRow::decode).transpose()?.unwrap_or_default();
        self.record_deletions(generation_row.has_deletions);
        self.dirty = dirty;
        let mut checkpoint = None;
        match head {
            Some(row) => {
                (self.row, checkpoint) = ChannelHead::decode_with_checkpoint(row)?;
                self.exists = true;
                self.written_end = self.row.end.index;
            }
            None if self.dirty => return Err(CorruptRow),
            None => {}
        }
        self.loaded = true;
        Ok(checkpoint.filter(|_| !dirty))
    }

    /// Resets the row for a new, empty log. The seqs up to `start` count as deleted messages.
    pub(super) fn start_log(&mut self, channel_no: ChannelNo, generation: u64, start: u64) {
        let end = Position { index: start, ..Position::default() };
        self.row = ChannelHead { channel_no, generation, end, hw: start, distributed: start, ..ChannelHead::default() };
        self.record_deletions(start > 0);
    }

    /// Requests that the head row be added to the current write batch.
    pub(super) const fn request_write(&mut self) {
        self.write_needed = true;
    }

    /// Records that the log now ends at `end`, and marks the channel as dirty.
    ///
    /// Requests a write of the head row on the log's first append, and after that once per `page_sizes.head` entries.
    /// Also schedules the flush of a follower. A leader must call [`Self::advance_flush`] afterwards.
    pub(super) fn on_append(&mut self, ctx: &mut Ctx, slot: SlotId, key: &ChannelKey, end: u64) {
        if !self.dirty {
            self.dirty = true;
            ctx.batch().put(Family::Raft, &keys::dirty(slot, key), &[]);
        }
        self.write_needed |= !self.exists || end - self.written_end >= u64::from(ctx.config.page_sizes.head);
        self.write_needed |= ctx.instruments.inject(Site::HeadWritten, slot);
        // Pruning and redaction wait for the stored `distributed` watermark.
        let delay = if self.has_deletions { limits::HEAD_FLUSH_INTERVAL } else { limits::FOLLOWER_HEAD_FLUSH_INTERVAL };
        self.flush_at = self.flush_at.min(ctx.now.mono + delay);
    }

    /// Makes the scheduled flush, if there is one, run within `HEAD_FLUSH_INTERVAL`.
    pub(super) fn advance_flush(&mut self, now: Instant) {
        if self.flush_at != Instant::NEVER {
            self.schedule_flush(now);
        }
    }

    /// Schedules a flush of the row after `HEAD_FLUSH_INTERVAL`, unless an earlier one is scheduled.
    pub(super) fn schedule_flush(&mut self, now: Instant) {
        self.flush_at = self.flush_at.min(now + limits::HEAD_FLUSH_INTERVAL);
    }

    /// Records that the message at `seq` has an audience (a restricted set of viewers). Reads use `audience_to` to
    /// decide whether they must filter messages, so the head row must be written in the same batch as the message.
    pub(super) fn record_audience(&mut self, seq: u64) {
        self.row.audience_to = self.row.audience_to.max(seq);
        self.write_needed = true;
    }

    /// Records the sender, the expiry and the silence of the new last message `seq`. `hw` is the high watermark.
    pub(super) fn record_message(&mut self, seq: u64, record: &Record, hw: u64) {
        if record.expire > 0 {
            self.row.expiring_to = self.row.expiring_to.max(seq);
        }
        self.row.record_silence(seq, record.is_silent, hw);
        self.record_sender_seq(&record.from_uid, seq, hw);
    }

    pub const fn has_deletions(&self) -> bool {
        self.has_deletions
    }

    pub(super) const fn record_deletions(&mut self, has_deletions: bool) {
        self.has_deletions |= has_deletions;
    }

    /// Deletes the dirty row. The head row must be up to date with the log.
    pub(super) fn clear_dirty(&mut self, ctx: &mut Ctx, slot: SlotId, key: &ChannelKey) {
        self.flush_at = Instant::NEVER;
        if core::mem::take(&mut self.dirty) {
            ctx.batch().delete(Family::Raft, &keys::dirty(slot, key));
        }
    }

    pub const fn flush_at(&self) -> Instant {
        self.flush_at
    }

    /// Returns `true` if the scheduled flush is due, and clears the schedule in that case.
    pub(super) fn take_flush_due(&mut self, now: Instant) -> bool {
        let due = self.flush_at <= now;
        if due {
            self.flush_at = Instant::NEVER;
        }
        due
    }

    /// Returns `true` if the channel is dirty and the stored row's watermark is below `distributed`.
    pub const fn is_behind(&self, distributed: u64) -> bool {
        self.exists && self.dirty && distributed > self.row.distributed
    }

    /// Returns the position of `uid` in `senders`, or as an error the position at which to insert it.
    fn find_sender(&self, uid: &Text) -> Result<usize, usize> {
        self.senders.binary_search_by(|(sender, _)| sender.cmp(uid))
    }

    /// Records that `uid` sent the message at `seq`. `hw` is the current high watermark.
    fn record_sender_seq(&mut self, uid: &Text, seq: u64, hw: u64) {
        if self.senders.is_empty() {
            // Most channels have two users.
            self.senders.reserve_exact(2);
        }
        let seqs = match self.find_sender(uid) {
            Ok(at) => &mut self.senders[at].1,
            Err(at) => return self.senders.insert(at, (uid.detached(), smallvec![seq])),
        };
        // Of the committed seqs, keep only the last one.
        while seqs.get(1).is_some_and(|next| *next <= hw) {
            seqs.remove(0);
        }
        // The same seq is reported again when the log is reloaded.
        if seqs.last().is_none_or(|last| *last < seq) {
            seqs.push(seq);
        }
    }

    /// Drops the sender seqs above `last_kept` after the log was truncated.
    pub(super) fn truncate(&mut self, last_kept: u64) {
        self.senders.iter_mut().for_each(|(_, seqs)| seqs.retain(|seq| *seq <= last_kept));
    }

    /// Returns the last seq sent by `uid` if it is not in the sender row yet. That seq may be uncommitted.
    pub fn last_seq_of(&self, uid: &Text) -> Option<u64> {
        self.senders[self.find_sender(uid).ok()?].1.last().copied()
    }

    /// Adds the head row, updated from `group`, and the changed sender rows to the write batch. Writes nothing if there
    /// is no group. `last_timestamp_ms` is the timestamp of the log's last message.
    pub(super) fn write(
        &mut self,
        ctx: &mut Ctx,
        slot: SlotId,
        key: &ChannelKey,
        group: Option<&RaftGroup>,
        last_timestamp_ms: u64,
    ) {
        self.write_needed = false;
        let Some(group) = group else { return };
        self.row.epoch = group.log().end().epoch;
        self.row.end = group.log().end();
        self.row.hw = group.hw();
        self.row.distributed = group.distributed();
        if !core::mem::replace(&mut self.exists, true) {
            let identity_key = keys::log_identity(slot, self.row.channel_no);
            ctx.batch().put_with(Family::Index, &identity_key, |out| self.row.identity(key).encode(out));
        }
        self.written_end = self.row.end.index;
        // If the channel is dirty, write only the committed seqs. The later seqs are not lost in a crash, because
        // loading a dirty channel rereads the entries above the high watermark.
        let final_up_to = self.stored_hw();
        self.senders.retain_mut(|(uid, seqs)| {
            if let Some(value) = seqs.iter().copied().rfind(|seq| *seq <= final_up_to) {
                let key = keys::sender(slot, self.row.channel_no, uid.as_str());
                ctx.batch().put_with(Family::Index, &key, |out| Counter { value }.encode(out));
            }
            seqs.retain(|seq| *seq > final_up_to);
            !seqs.is_empty()
        });
        if self.senders.is_empty() {
            self.senders = Vec::new();
        }
        ctx.batch().put_with(Family::Raft, &keys::head(slot, key), |out| {
            if self.dirty {
                self.row.encode(out);
            } else {
                self.row.encode_with_checkpoint(group.log().markers(), last_timestamp_ms, out);
            }
        });
    }
}

/// Returns the queries for a channel's head row, dirty row and generation row, in that order.
///
/// The generation row shows whether the log has deleted messages. The store may lack a change to this row that is
/// applied but not durable yet, so this function pins the row. The caller must pass the loaded row to
/// `Slots::finish_read`.
pub(in crate::channel) fn start_head_load(slots: &mut Slots, slot: SlotId, key: &ChannelKey) -> [Query; 3] {
    let get = |family, key| Query::Get { family, key };
    let generation_row_key = keys::generation_row(slot, key);
    slots.start_single_read(slot, &generation_row_key);
    [
        get(Family::Raft, keys::head(slot, key)),
        get(Family::Raft, keys::dirty(slot, key)),
        get(Family::Meta, generation_row_key),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senders_are_found_in_any_order_of_arrival() {
        let mut head = HeadState::default();
        for (seq, uid) in (1..).zip(["c", "a", "d", "c"]) {
            head.record_sender_seq(&Text::from(uid), seq, 0);
        }
        let seqs = ["a", "b", "c", "d"].map(|uid| head.last_seq_of(&Text::from(uid)));
        assert_eq!(seqs, [Some(2), None, Some(4), Some(3)]);
    }

    #[test]
    fn truncation_keeps_the_last_committed_seq_of_a_sender() {
        let (mut head, uid) = (HeadState::default(), Text::from("alice"));
        (1..=4).for_each(|seq| head.record_sender_seq(&uid, seq, 2));
        head.truncate(2);
        assert_eq!(head.last_seq_of(&uid), Some(2));
    }
}
