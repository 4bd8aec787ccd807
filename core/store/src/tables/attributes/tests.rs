//! Tests a user's feed with a kind that uses the keys of the device table.

use super::*;
use crate::keys::{self, table};
use crate::rows::codec::{message, row};
use crate::tables::changes::{ChangeCursor, ChangePage, FeedRead, FeedRows};
use crate::tables::owners::{Names, Rules};
use alloc::collections::BTreeMap;
use alloc::vec;

const SLOT: SlotId = SlotId(3);

#[derive(Clone, Default, PartialEq)]
struct Note {
    value: u64,
    position: u64,
}

row!(Note { 1 value, 2 position });

impl Typed for Note {
    type Key = ();
    type Row = Self;
    const RULES: Rules<(), Self> = Rules::<(), Self>::DEFAULT.feed(|row| &mut row.position);

    fn parse(_: &Bytes) -> Option<()> {
        None
    }

    fn key_names((): &()) -> Names {
        Names::default()
    }
}

struct SetNote(u8, u64);

message!(SetNote(1 item, 2 value));

impl SetAttribute for SetNote {
    type Table = Note;
    const TYPE: u16 = 0;
    const ADDED_MAX: u64 = 3;

    fn key(&self, slot: SlotId) -> Bytes {
        keys::device(slot, "u", self.0)
    }

    fn change(&self, _: (SlotId, u64), row: &mut Note, _: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        row.value = self.1;
        Ok(ApplyResult::done(Vec::new()))
    }
}

#[derive(Default)]
struct Slot {
    rows: BTreeMap<Bytes, Option<Bytes>>,
    index: u64,
}

impl Slot {
    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.rows.get(key).cloned().flatten()
    }

    fn set(&mut self, item: u8, value: u64) -> Outcome {
        self.index += 1;
        let command = SetNote(item, value);
        let rows = Vec::from_iter(command.read_keys(SLOT).iter().map(|key| self.get(key)));
        let result = command.apply(SLOT, self.index, &rows).unwrap();
        self.rows.extend(result.written);
        result.outcome
    }

    /// Reads a page of at most two entries.
    fn read(&self, cursor: Option<ChangeCursor>) -> ChangePage {
        let read = FeedRead::of_user(SLOT, &"u".into(), table::DEVICE, cursor, 2);
        let mut all = self
            .rows
            .range(read.range().0..read.range().1)
            .filter_map(|(key, row)| Some((table::user_change::parse(key)?.2, decode::<FeedEntry>(row).unwrap()?.key)));
        let head = decode(&self.get(&read.feed.head_key())).unwrap().unwrap_or_default();
        read.page(0, FeedRows { head, entries: all.by_ref().take(2).collect(), more: all.next().is_some() })
    }
}

fn items(page: &ChangePage) -> Vec<u8> {
    page.entries.iter().map(|(_, key)| table::device::parse(key).unwrap().1).collect()
}

#[test]
fn feed_lists_each_attribute_once_in_the_order_of_the_latest_changes() {
    let mut slot = Slot::default();
    let first = slot.read(None);
    for (item, value) in [(1, 1), (2, 1), (3, 1), (1, 0), (2, 1)] {
        assert_eq!(slot.set(item, value), Outcome::Done);
    }
    assert_eq!(slot.set(4, 1), Outcome::Refused(ReasonCode::RATE_LIMIT));
    let page = slot.read(ChangeCursor::parse(&alloc::format!("{}", first.next)));
    assert_eq!((items(&page), page.more, page.is_reset), (vec![2, 3], true, false));
    let page = slot.read(Some(page.next));
    assert_eq!((items(&page), page.more), (vec![1], false));
}

#[test]
fn erasure_resets_cursors_and_positions_do_not_decrease() {
    let mut slot = Slot::default();
    slot.set(1, 1);
    let old = slot.read(Some(slot.read(None).next)).next;
    slot.rows.clear();
    assert!(slot.read(Some(old)).is_reset);
    slot.set(2, 1);
    let reset = slot.read(Some(old));
    let page = slot.read(Some(reset.next));
    assert_eq!((reset.is_reset, items(&page), page.next.position > old.position), (true, vec![2], true));
}
