//! Lowers the seqs in a slot's rows that lie beyond the end of a channel log that has lost messages.
//!
//! Suppose that a log ends at seq 10, and that a user has read up to seq 5,000 on nodes that are lost. The next
//! messages would count as read. In the same way, a deletion would hide them, a feed cursor would keep them from a
//! webhook, and they would get the events of the lost messages.

use crate::Result;
use crate::rows::Row;
use std::collections::BTreeMap;
use wukong_api::ids::{ChannelKey, SlotId, kind, slot_of};
use wukong_api::store::Family;
use wukong_api::store::keys::table;
use wukong_api::store::rows::GenerationRow;
use wukong_api::tables::Table;
use wukong_api::tables::owners::SeqClamp;
use wukong_util::limits::SLOTS;

/// The last seq of each channel in the *incomplete* slots, which are the slots that may have lost data.
pub struct LogEnds {
    /// The channels that have a log, for each incomplete slot.
    pub slots: BTreeMap<SlotId, BTreeMap<ChannelKey, u64>>,
    /// The end of a channel without a log, which is the number of seqs that earlier restores have skipped.
    pub skipped_seqs: u64,
}

impl LogEnds {
    /// Returns the last seq of `channel`, or `u64::MAX` if its slot is complete.
    pub fn last_seq(&self, channel: &ChannelKey) -> u64 {
        let logs = self.slots.get(&slot_of(&channel.id, SLOTS));
        logs.map_or(u64::MAX, |logs| logs.get(channel).copied().unwrap_or(self.skipped_seqs))
    }
}

/// Clamps the rows of one slot, which it must get in key order.
pub struct Clamp<'a> {
    ends: &'a LogEnds,
    slot: SlotId,
    /// The channel of each generation, if the slot is incomplete.
    generations: BTreeMap<u64, ChannelKey>,
    /// The highest seq that a row has named beyond the end of each channel's log.
    pub reached: BTreeMap<ChannelKey, u64>,
}

const _: () = assert!(table::GENERATION < table::ERASED, "`Clamp` must get the generation rows first");

impl<'a> Clamp<'a> {
    pub const fn new(ends: &'a LogEnds, slot: SlotId) -> Self {
        Self { ends, slot, generations: BTreeMap::new(), reached: BTreeMap::new() }
    }

    /// Returns the row to back up in place of `row`, or `None` if the row concerns only lost data.
    pub fn apply(&mut self, row: Row) -> Result<Option<Row>> {
        let is_affected = row.family == Family::Meta && !self.ends.slots.is_empty();
        let Some(rules) = is_affected.then(|| Table::for_key(row.family, &row.key)?.rules).flatten() else {
            return Ok(Some(row));
        };
        let names = rules.names(&row.key, &row.value).ok_or_else(|| row.corruption_error())?;
        match (row.key[2], &names.channel) {
            (table::GENERATION, Some(channel)) if self.ends.slots.contains_key(&self.slot) => {
                self.generations.insert(row.decode::<GenerationRow>()?.generation, channel.clone());
            }
            (table::CHANNEL_META, Some(channel)) if !self.are_participants_complete(channel) => return Ok(None),
            _ => {}
        }
        let channel = names.channel.or_else(|| self.generations.get(&names.generation?).cloned());
        let mut limit = |channel: &ChannelKey, seq: u64| self.seq(channel, seq);
        let mut clamp = SeqClamp { channel, limit: &mut limit, is_lost: false };
        // No deletion or erasure would find a row of a lost message.
        clamp.require(names.seq.unwrap_or(0));
        let value = rules.clamp(&row.value, &mut clamp).map_err(|_| row.corruption_error())?;
        Ok((!clamp.is_lost).then_some(Row { value, ..row }))
    }

    /// Returns `seq` or the last seq of `channel`, whichever is lower.
    fn seq(&mut self, channel: &ChannelKey, seq: u64) -> u64 {
        let last_seq = self.ends.last_seq(channel);
        if seq > last_seq {
            let reached = self.reached.entry(detach(channel)).or_default();
            *reached = seq.max(*reached);
        }
        seq.min(last_seq)
    }

    /// Returns whether the slots of the users whom the id of `channel` names are complete.
    ///
    /// Otherwise a user may have lost the membership row that adds the channel to the user's conversations. Without its
    /// `ChannelMeta` row, the channel writes the membership rows again with its next message.
    fn are_participants_complete(&self, channel: &ChannelKey) -> bool {
        kind::participants(channel).all(|uid| !self.ends.slots.contains_key(&slot_of(uid, SLOTS)))
    }
}

/// Returns a copy of `channel` that does not keep the buffer of its row in memory.
pub fn detach(channel: &ChannelKey) -> ChannelKey {
    ChannelKey { id: channel.id.detached(), kind: channel.kind }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use wukong_api::ids::{Feed, FeedKind, Receiver};
    use wukong_api::store::hooks::{HookCursor, HookTask, TaskSubject};
    use wukong_api::store::keys;
    use wukong_api::store::lists::{CmdMsgCursor, MembershipChange, OutboxEntry, UnackedCmdMsgs};
    use wukong_api::store::retention::{Deletions, SeqSet};
    use wukong_api::store::rows::{ChannelMeta, Membership, RowFormat};
    use wukong_api::store::updates::UpdateRow;
    use wukong_api::tables::receipts::ReceiptRow;

    const FEED: Feed = Feed { to: Receiver(1), kind: FeedKind::Stored };

    fn key(id: &str) -> ChannelKey {
        ChannelKey { id: id.into(), kind: 2 }
    }

    /// Returns the slot of the channel `g`, which is the only incomplete slot. The log of `g` ends at seq 10, and that
    /// of its command messages at seq 3.
    fn ends() -> (SlotId, LogEnds) {
        let (slot, logs) = (slot_of("g", SLOTS), BTreeMap::from([(key("g"), 10), (key("g____cmd"), 3)]));
        (slot, LogEnds { slots: BTreeMap::from([(slot, logs)]), skipped_seqs: 0 })
    }

    fn apply<T: RowFormat>(clamp: &mut Clamp<'_>, key: Bytes, value: &T) -> Option<T> {
        let row = Row { family: Family::Meta, key, value: value.to_bytes() };
        clamp.apply(row).unwrap().map(|row| row.decode().unwrap())
    }

    #[test]
    fn user_positions_are_clamped_only_in_channels_of_incomplete_slots() {
        let ((slot, ends), user_slot) = (ends(), slot_of("bob", SLOTS));
        let clamp = &mut Clamp::new(&ends, user_slot);
        let read = |read_seq, deleted_to| Membership { read_seq, deleted_to, ..Membership::default() };
        assert_eq!(apply(clamp, keys::membership(user_slot, "bob", &key("g")), &read(50, 40)), Some(read(10, 10)));
        assert_eq!(apply(clamp, keys::membership(user_slot, "ann", &key("g")), &read(9, 2)), Some(read(9, 2)));
        assert_ne!(slot_of("h", SLOTS), slot);
        assert_eq!(apply(clamp, keys::membership(user_slot, "bob", &key("h")), &read(50, 40)), Some(read(50, 40)));
        let cursor = |acked_seq| CmdMsgCursor { acked_seq, is_bound: Some(true), behind: vec![(1, acked_seq)] };
        assert_eq!(apply(clamp, keys::command_cursor(user_slot, "bob", &key("g")), &cursor(7)), Some(cursor(3)));
        let unacked = |seq| UnackedCmdMsgs { up_to: vec![(key("g"), seq)], devices: Vec::new() };
        assert_eq!(apply(clamp, keys::unacked_commands(user_slot, "bob"), &unacked(8)), Some(unacked(3)));
        assert_eq!(clamp.reached, BTreeMap::from([(key("g"), 50), (key("g____cmd"), 8)]));
    }

    #[test]
    fn deletions_and_pending_memberships_end_with_the_log() {
        let (slot, ends) = ends();
        let clamp = &mut Clamp::new(&ends, slot);
        let (old, new) = (SeqSet::from_iter([2..4, 9..30, 40..41]), SeqSet::from_iter([2..4, 9..11]));
        let generation_row = GenerationRow { generation: 7, ..GenerationRow::default() };
        apply(clamp, keys::generation_row(slot, &key("g")), &generation_row);
        let deletions = |seqs, non_expiring_to| Deletions { seqs, non_expiring_to, ..Deletions::empty(&key("g")) };
        let clamped = apply(clamp, keys::deletions(slot, 7), &deletions(old.clone(), 20));
        assert_eq!(clamped, Some(deletions(new.clone(), 10)));
        assert_eq!(apply(clamp, keys::erased(slot, 7), &old), Some(new));
        let entry = |last_seq, last_command_seq| {
            let membership_change = MembershipChange { last_seq, last_command_seq, ..MembershipChange::default() };
            OutboxEntry { channel: key("g"), membership_change, uids: Vec::new() }
        };
        assert_eq!(apply(clamp, keys::outbox_entry(slot, 9), &entry(20, 20)), Some(entry(10, 3)));
    }

    #[test]
    fn hook_tasks_and_events_of_lost_messages_are_dropped() {
        let (slot, ends) = ends();
        let clamp = &mut Clamp::new(&ends, slot);
        let task = |delivered_to, pending_to| {
            let subject = TaskSubject::Log { channel: key("g"), generation: 7, offline: Vec::new() };
            HookTask { feed: FEED, delivered_to, pending_to, since_ms: 1, subject }
        };
        let task_key = keys::hook::log_task(slot, FEED, &key("g"), 7);
        assert_eq!(apply(clamp, task_key.clone(), &task(8, 15)), Some(task(8, 10)));
        assert_eq!(apply(clamp, task_key, &task(10, 15)), None);
        let cursor = |seq| HookCursor { generation: 7, seq };
        assert_eq!(apply(clamp, keys::feed_cursor(slot, FEED, &key("g")), &cursor(15)), Some(cursor(10)));
        let mut is_kept = |key| clamp.apply(Row { family: Family::Meta, key, value: Bytes::new() }).unwrap().is_some();
        assert!(is_kept(keys::events(slot, &key("g"), 10)) && !is_kept(keys::events(slot, &key("g"), 11)));
    }

    #[test]
    fn edits_and_receipts_end_with_the_log() {
        let (slot, ends) = ends();
        let clamp = &mut Clamp::new(&ends, slot);
        apply(clamp, keys::generation_row(slot, &key("g")), &GenerationRow { generation: 7, ..Default::default() });
        let is_kept = |seq| apply(clamp, keys::message_update(slot, 7, seq), &UpdateRow::default()).is_some();
        assert_eq!([10, 11].map(is_kept), [true, false]);
        let receipt = |read_seq| ReceiptRow { read_seq, read_at_ms: 1 };
        assert_eq!(apply(clamp, keys::receipt(slot, &key("g"), "bob"), &receipt(50)), Some(receipt(10)));
    }

    #[test]
    fn person_channel_writes_membership_rows_again_if_a_user_is_in_an_incomplete_slot() {
        let (slot, ends) = ends();
        let is_kept = |id: &str| {
            let key = keys::channel_meta(slot, &ChannelKey { id: id.into(), kind: 1 });
            apply(&mut Clamp::new(&ends, slot), key, &ChannelMeta { directory_ready: true }).is_some()
        };
        assert_eq!((is_kept("h@g"), is_kept("h@bob")), (false, true));
    }
}
