//! Tests the commands that edit, recall and delete messages, in the orders that concurrent calls can produce.

use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_base::error::ErrorCode;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_store::retention::{Deletions, SeqSet};
use wukong_store::rows::RowFormat;
use wukong_store::tables::channel::ChannelCommand;
use wukong_store::tables::events::{AppendEvent, EventCommand, EventResult, EventTarget};
use wukong_store::tables::updates::{DeleteCommand, UpdateCommand};
use wukong_store::tables::{Command, Outcome};
use wukong_store::updates::{EditId, FeedChange, RECENT_EDITS_MAX, UpdateFeed, feed_key, update_key};

const SLOT: SlotId = SlotId(3);
const GENERATION: u64 = 7;

fn channel() -> ChannelKey {
    ChannelKey { id: "g".into(), kind: 2 }
}

fn deletion(seq: u64) -> Box<DeleteCommand> {
    let deletions = Deletions { seqs: SeqSet::from_iter([seq]), ..Deletions::empty(&channel()) };
    Box::new(DeleteCommand { generation: GENERATION, deletions, reported_ids: vec![], queued_ids: vec![] })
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

    fn feed(&self) -> UpdateFeed {
        UpdateFeed::decode(self.0[&feed_key(SLOT, GENERATION)].as_ref().unwrap()).unwrap()
    }
}

#[test]
fn repeated_edit_is_never_applied_twice() {
    let (mut rows, last) = (Rows::new(), RECENT_EDITS_MAX as u64);
    (0..=last).for_each(|version| assert_eq!(rows.update(Some(version)), Ok(version + 1)));
    let before = rows.0.clone();
    assert_eq!([rows.update(Some(0)), rows.update(Some(1))], [Err(ErrorCode::VersionConflict), Ok(2)]);
    assert_eq!(rows.0, before);
    assert_eq!(rows.feed().changes, [(last + 1, FeedChange::Updated(1))]);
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
    assert_eq!(rows.0[&update_key(SLOT, GENERATION, 1)], None);
}

#[test]
fn consecutive_deletions_share_one_change() {
    let mut rows = Rows::new();
    [1, 2, 2, 3].into_iter().for_each(|seq| _ = rows.apply(&Command::Delete(deletion(seq))));
    assert_eq!(rows.feed().changes, [(3, FeedChange::DeletedRange(1..4))]);
}
