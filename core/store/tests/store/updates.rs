//! Tests the commands that edit, recall and delete messages, in the orders that concurrent calls can produce.

use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_base::error::ErrorCode;
use wukong_base::ids::{ChannelKey, Epoch, SlotId};
use wukong_store::keys::{self, table};
use wukong_store::retention::{Deletions, SeqSet};
use wukong_store::rows::RowFormat;
use wukong_store::tables::channel::ChannelCommand;
use wukong_store::tables::messages::events::{AppendEvent, EventCommand, EventResult, EventTarget};
use wukong_store::tables::messages::updates::{DeleteCommand, UpdateCommand};
use wukong_store::tables::retention::RetentionCommand;
use wukong_store::tables::{Command, Outcome};
use wukong_store::updates::{DeletedRun, EditId, RECENT_EDITS_MAX, RecentDeletions};

const SLOT: SlotId = SlotId(3);
const GENERATION: u64 = 7;

fn channel() -> ChannelKey {
    ChannelKey { id: "g".into(), kind: 2 }
}

fn deletion(seq: u64) -> Box<DeleteCommand> {
    let deletions = Deletions { seqs: SeqSet::from_iter([seq]), ..Deletions::empty(&channel()) };
    let (reported_ids, queued_ids, senders) = Default::default();
    Box::new(DeleteCommand { generation: GENERATION, deletions, reported_ids, queued_ids, senders })
}

/// The rows of a slot with one channel.
struct Rows(BTreeMap<Bytes, Option<Bytes>>);

impl Rows {
    fn new() -> Self {
        let mut rows = Self(BTreeMap::new());
        rows.apply(&Command::Channel(ChannelCommand::Create { channel: channel(), skipped: 0 }));
        rows
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        let rows: Vec<_> = command.read_keys(SLOT).iter().map(|key| self.0.get(key).cloned().flatten()).collect();
        let applied = command.apply(SLOT, GENERATION, &rows);
        self.0.extend(applied.written);
        applied.outcome
    }

    /// Edits the first message, or recalls it if `expected_version` is `None`. Returns the resulting version.
    fn update(&mut self, expected_version: Option<u64>) -> Result<u64, ErrorCode> {
        let edit = expected_version.map(|version| (EditId::new(&version.to_string(), version, b"x"), "x".into()));
        let command = UpdateCommand { channel: channel(), generation: GENERATION, seq: 1, edit, ..Default::default() };
        let Outcome::Updated(result) = self.apply(&Command::Update(Box::new(command))) else { panic!() };
        result.map(|revision| revision.version)
    }

    /// Returns the positions of the entries in the feed.
    fn positions(&self) -> Vec<u64> {
        let entries = self.0.iter().filter(|(key, row)| key[2] == table::LOG_CHANGE && row.is_some());
        entries.map(|(key, _)| table::log_change::parse(key).unwrap().2).collect()
    }
}

#[test]
fn repeated_edit_is_never_applied_twice() {
    let (mut rows, last) = (Rows::new(), RECENT_EDITS_MAX as u64);
    (0..=last).for_each(|version| assert_eq!(rows.update(Some(version)), Ok(version + 1)));
    let before = rows.0.clone();
    assert_eq!([rows.update(Some(0)), rows.update(Some(1))], [Err(ErrorCode::VersionConflict), Ok(2)]);
    assert_eq!(rows.0, before);
    assert_eq!(rows.positions(), [last + 1]);
}

#[test]
fn neither_edit_nor_event_follows_recall() {
    let mut rows = Rows::new();
    assert_eq!([None, None, Some(1)].map(|v| rows.update(v)), [Ok(1), Ok(1), Err(ErrorCode::MessageNotUpdatable)]);
    for (seq, expected) in [(1, EventResult::MessageGone), (2, EventResult::Applied)] {
        let target = EventTarget { generation: GENERATION, seq, ..EventTarget::default() };
        let event = Box::new(AppendEvent { channel: channel(), target, ..AppendEvent::default() });
        let Outcome::Event(outcome) = rows.apply(&Command::Events(EventCommand::Append(event))) else { panic!() };
        assert_eq!(outcome.result, expected);
    }
}

#[test]
fn edit_does_not_bring_back_deleted_message() {
    let mut rows = Rows::new();
    assert_eq!(rows.update(Some(0)), Ok(1));
    rows.apply(&Command::Delete(deletion(1)));
    assert_eq!(rows.update(Some(0)), Err(ErrorCode::MessageNotFound));
    assert_eq!(rows.0[&keys::message_update(SLOT, GENERATION, 1)], None);
    assert!(rows.positions().is_empty());
}

#[test]
fn erased_attribute_leaves_its_feed() {
    let mut rows = Rows::new();
    assert_eq!(rows.update(Some(0)), Ok(1));
    let keys = vec![keys::message_update(SLOT, GENERATION, 1).slice(2..)];
    rows.apply(&Command::Retention(RetentionCommand::EraseRows { keys }));
    assert!(rows.positions().is_empty());
}

#[test]
fn consecutive_deletions_share_one_change() {
    let mut rows = Rows::new();
    [1, 2, 2, 3].into_iter().for_each(|seq| _ = rows.apply(&Command::Delete(deletion(seq))));
    let recent = RecentDeletions::decode(rows.0[&keys::recent_deletions(SLOT, GENERATION)].as_ref().unwrap());
    assert_eq!(recent.unwrap().runs, [DeletedRun { position: 3, start: 1, end: 4, message_id: None }]);
}

#[test]
fn edit_writes_a_fifth_of_what_a_feed_in_one_row_would() {
    // The smallest row with 1,000 changes as varints, and the payload in both the log entry and the message's row.
    const ONE_ROW_BYTES: usize = 4_746 + 2 * 256;
    let edit = |seq, version: u64| {
        let edit = Some((EditId::new(&version.to_string(), version, b"x"), vec![b'x'; 256].into()));
        let command = UpdateCommand { channel: channel(), generation: GENERATION, seq, edit, ..Default::default() };
        Command::Update(Box::new(UpdateCommand { message_id: i64::MAX, now_ms: 1 << 41, ..command }))
    };
    let mut rows = Rows::new();
    (1..=1_001).for_each(|seq| _ = rows.apply(&edit(seq, 0)));
    assert_eq!(rows.positions().len(), 1_001, "no edit evicts another one");
    for command in [edit(500, 1), edit(1_002, 0)] {
        let read = Vec::from_iter(command.read_keys(SLOT).iter().map(|key| rows.0.get(key).cloned().flatten()));
        let written = command.apply(SLOT, 2_000, &read).written;
        let row_bytes: usize = written.iter().map(|(key, row)| key.len() + row.as_ref().map_or(0, Bytes::len)).sum();
        let bytes = row_bytes + command.to_entry(Epoch(1)).len();
        assert!((512..=ONE_ROW_BYTES / 5).contains(&bytes), "{bytes} bytes");
    }
}
