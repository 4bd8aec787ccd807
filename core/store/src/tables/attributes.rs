//! An *attribute* is a row that a chat feature attaches to a message, a member or a user. Its table is its *kind*.
//!
//! A kind declares its table and implements `SetAttribute`. With the rule `feed`, its rows are listed in a
//! [change feed](crate::tables::changes). Such a row remains when its value is cleared, so that devices learn of that.

use super::command::{ApplyResult, Outcome, ReadRows, SlotCommand, WrittenRow};
use super::owners::Typed;
use crate::retention::Deletions;
use crate::rows::codec::{Value, command_type};
use crate::rows::{CorruptRow, GenerationRow, RowFormat};
use crate::tables::changes::{ChangeFeed, FeedEntry, FeedHead};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::SlotId;
use wukong_proto::ReasonCode;

#[cfg(test)]
mod tests;

/// A slot command that changes one attribute.
pub(super) trait SetAttribute: Value {
    /// The table. If it has a feed, its keys must start with a `Generation` or a `Uid`.
    type Table: Typed<Row: RowFormat + Clone + Default + PartialEq>;
    /// The command's type number on disk.
    const TYPE: u16;
    /// The feature level that has introduced the command.
    const LEVEL: u16 = crate::levels::FIRST_LEVEL;
    /// The number of attributes that one feed can hold. Further ones are refused with `RATE_LIMIT`.
    const ADDED_MAX: u64 = u64::MAX;
    /// In a feed with more attributes than this, clearing one removes it and invalidates the feed's cursors. So cleared
    /// attributes use at most this much of [`Self::ADDED_MAX`].
    const CLEARED_MAX: u64 = u64::MAX;

    /// Returns the key of the attribute.
    fn key(&self, slot: SlotId) -> Bytes;

    /// Returns the keys of the other rows that [`Self::change`] needs.
    fn other_keys(&self, _: SlotId) -> Vec<Bytes> {
        Vec::new()
    }

    /// Changes `row`, which is the default if the attribute is new, but not its position. An unchanged row is not
    /// stored. `at` has the slot and the log index. The result lists only the writes of other rows.
    fn change(
        &self,
        at: (SlotId, u64),
        row: &mut <Self::Table as Typed>::Row,
        others: &ReadRows,
    ) -> Result<ApplyResult, CorruptRow>;
}

impl<C: SetAttribute> SlotCommand for C {
    command_type!(C::TYPE);

    fn min_level(&self) -> u16 {
        C::LEVEL
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let key = self.key(slot);
        let head = C::Table::RULES.position.and_then(|_| ChangeFeed::of(&key)).map(|feed| feed.head_key());
        [key].into_iter().chain(head).chain(self.other_keys(slot)).collect()
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let key = self.key(slot);
        let feed = C::Table::RULES.position.and_then(|position_of| Some((ChangeFeed::of(&key)?, position_of)));
        let (own, others) = rows.split_at_checked(1 + usize::from(feed.is_some())).ok_or(CorruptRow)?;
        let old: <C::Table as Typed>::Row = decode(&own[0])?.unwrap_or_default();
        let mut row = old.clone();
        let mut result = self.change((slot, index), &mut row, others)?;
        if row == old {
            return Ok(result);
        }
        if let Some((feed, position_of)) = feed {
            let mut head: FeedHead = decode(&own[1])?.unwrap_or_else(|| feed.new_head(index));
            head.last = head.last.saturating_add(1);
            let previous = core::mem::take(position_of(&mut row));
            if head.added > C::CLEARED_MAX && row == <C::Table as Typed>::Row::default() {
                let head = FeedHead { start: index, added: head.added - 1, ..head }.to_bytes();
                result.written.extend([(feed.entry_key(previous), None), (feed.head_key(), Some(head)), (key, None)]);
                return Ok(result);
            }
            *position_of(&mut row) = head.last;
            head.added = head.added.saturating_add(u64::from(previous == 0));
            if head.added > C::ADDED_MAX {
                return Ok(ApplyResult::new(Outcome::Refused(ReasonCode::RATE_LIMIT), Vec::new()));
            }
            result.written.extend((1..head.last).contains(&previous).then(|| (feed.entry_key(previous), None)));
            result.written.push((feed.entry_key(head.last), Some(FeedEntry { key: key.clone() }.to_bytes())));
            result.written.push((feed.head_key(), Some(head.to_bytes())));
        }
        result.written.push((key, Some(row.to_bytes())));
        Ok(result)
    }
}

/// Decodes a row that may be missing.
pub(super) fn decode<T: RowFormat>(row: &Option<Bytes>) -> Result<Option<T>, CorruptRow> {
    row.as_ref().map(T::decode).transpose()
}

/// Returns the channel's generation row, or `None` if the message is deleted and must get no attribute.
pub(super) fn log_of_message(
    (generation, seq): (u64, u64),
    generation_row: &Option<Bytes>,
    deletions: &Option<Bytes>,
) -> Result<Option<GenerationRow>, CorruptRow> {
    let is_deleted = decode::<Deletions>(deletions)?.is_some_and(|deletions| deletions.seqs.contains(seq));
    Ok(decode::<GenerationRow>(generation_row)?.filter(|row| row.generation == generation && !is_deleted))
}

/// Returns the writes that take the removed `rows`, which have these `keys`, out of their feeds.
pub(super) fn unlist(keys: &[Bytes], rows: &ReadRows) -> impl Iterator<Item = WrittenRow> {
    let listed = keys.iter().zip(rows).filter_map(|(key, row)| ChangeFeed::listing(key, row.as_ref()?));
    BTreeSet::from_iter(listed.map(|(feed, position)| feed.entry_key(position))).into_iter().map(|key| (key, None))
}
