//! Tests the receipt commands against a model that counts the readers of each message separately.

use bytes::Bytes;
use proptest::prelude::*;
use std::collections::BTreeMap;
use wukong_base::ids::{ChannelKey, Epoch, SlotId};
use wukong_store::keys;
use wukong_store::lists::{ChannelRecord, ListKind};
use wukong_store::rows::RowFormat;
use wukong_store::tables::command_list::{CommandList, LISTED_COMMANDS_MAX, ListedCommand};
use wukong_store::tables::conversations::{ChangeConversation, ConversationOp};
use wukong_store::tables::receipts::{AdvanceReceipt, COUNT_RANGES_MAX, ReadCounts, ReceiptRow};
use wukong_store::tables::{Command, Outcome};

const SLOT: SlotId = SlotId(3);

fn group() -> ChannelKey {
    ChannelKey { id: "g".into(), kind: 2 }
}

/// The `meta` rows of the group's slot.
#[derive(Default)]
struct Rows(BTreeMap<Bytes, Bytes>);

impl Rows {
    fn set_member_count(&mut self, count: u64) {
        let mut record = ChannelRecord::default();
        record.list_mut(ListKind::Members).count = count;
        self.0.insert(keys::record(SLOT, &group()), record.to_bytes());
    }

    /// Applies a command, and returns its outcome or those of its listed commands.
    fn apply(&mut self, command: &Command) -> Vec<Outcome> {
        let rows: Vec<_> = command.read_keys(SLOT).iter().map(|key| self.0.get(key).cloned()).collect();
        let mut outcomes = Vec::new();
        let result = command.apply_each(SLOT, 1, &rows, &mut outcomes);
        for (key, row) in result.written {
            self.0.remove(&key);
            self.0.extend(row.map(|row| (key, row)));
        }
        if outcomes.is_empty() { vec![result.outcome] } else { outcomes }
    }

    /// Applies a receipt, and returns the seqs whose senders are notified.
    fn advance(&mut self, user: u64, read_seq: u64) -> Vec<u64> {
        let (uid, receipt) = (user.to_string().into(), ReceiptRow { read_seq, read_at_ms: 1 });
        let command = Command::Receipts(AdvanceReceipt { channel: group(), uid, receipt });
        let rows: Vec<_> = command.read_keys(SLOT).iter().map(|key| self.0.get(key).cloned()).collect();
        let result = command.apply(SLOT, 1, &rows);
        assert!(result.written.len() <= 2, "the writes must not depend on the number of messages");
        self.0.extend(result.written.into_iter().map(|(key, row)| (key, row.unwrap())));
        match result.outcome {
            Outcome::ReadSeqs(seqs) => seqs.runs().iter().cloned().flatten().collect(),
            Outcome::Done => Vec::new(),
            other => panic!("{other:?}"),
        }
    }
}

proptest! {
    #[test]
    fn receipts_and_notifications_match_model(reads in prop::collection::vec((0..20_u64, 1..=30_u64), 1..120)) {
        let (mut rows, mut positions) = (Rows::default(), BTreeMap::new());
        rows.set_member_count(20);
        for (user, seq) in reads {
            let previous = positions.get(&user).copied().unwrap_or(0);
            positions.insert(user, seq.max(previous));
            let readers = |seq: &u64| positions.values().filter(|position| *position >= seq).count();
            let is_notified = |seq: &u64| matches!(readers(seq), 1..=8 | 16 | 19 | 20);
            prop_assert_eq!(rows.advance(user, seq), (previous + 1..=seq).filter(is_notified).collect::<Vec<_>>());
            let stored = ReceiptRow::decode(&rows.0[&keys::receipt(SLOT, &group(), &user.to_string())]).unwrap();
            prop_assert_eq!(stored.read_seq, positions[&user]);
        }
    }
}

#[test]
fn members_who_join_and_read_one_by_one_cause_few_notifications() {
    let (mut rows, mut notifications) = (Rows::default(), 0);
    for user in 1..=10_000 {
        rows.set_member_count(user.max(100));
        notifications += rows.advance(user, 1).len();
    }
    assert_eq!(notifications, 20);
}

#[test]
fn read_counts_keep_only_newest_ranges() {
    let mut rows = Rows::default();
    rows.set_member_count(1_000);
    for user in 1..=100 {
        assert!(rows.advance(user, user).contains(&user));
    }
    let counts = ReadCounts::decode(&rows.0[&keys::read_counts(SLOT, &group())]).unwrap();
    assert_eq!((counts.ranges.len(), counts.floor), (COUNT_RANGES_MAX, 100 - COUNT_RANGES_MAX as u64));
    assert!(rows.advance(0, 5).is_empty(), "the count of an old message must not start again");
}

fn listed_command((is_receipt, user, seq): (bool, u64, u64)) -> ListedCommand {
    let uid = user.to_string().into();
    if is_receipt {
        let receipt = ReceiptRow { read_seq: seq, read_at_ms: 1 };
        return ListedCommand::Receipts(AdvanceReceipt { channel: group(), uid, receipt });
    }
    let channel = ChannelKey { id: (seq % 2).to_string().into(), kind: 2 };
    ListedCommand::Conversation(ChangeConversation { uid, channel, op: ConversationOp::Read(seq), now_ms: 1 })
}

proptest! {
    #[test]
    fn list_has_the_effects_and_outcomes_of_its_commands(
        lists in prop::collection::vec(prop::collection::vec((any::<bool>(), 0..3_u64, 1..9_u64), 1..12), 1..4),
    ) {
        let mut together = Rows::default();
        let mut separately = Rows::default();
        for list in lists {
            let commands = Vec::from_iter(list.into_iter().map(listed_command));
            let outcomes = Vec::from_iter(commands.iter().cloned().flat_map(|each| separately.apply(&each.into())));
            prop_assert_eq!(together.apply(&Command::CommandList(CommandList { commands })), outcomes);
            prop_assert_eq!(&together.0, &separately.0);
        }
    }
}

#[test]
fn list_above_its_limit_is_rejected() {
    let list = |count| Command::CommandList(CommandList { commands: vec![listed_command((true, 1, 1)); count] });
    let is_valid = |count| Command::from_entry(&list(count).to_entry(Epoch(1))).is_ok();
    assert_eq!([LISTED_COMMANDS_MAX, LISTED_COMMANDS_MAX + 1].map(is_valid), [true, false]);
}
