//! Backs up, restores and erases a row of every table. The rows are the golden samples, so a new table needs no edit
//! here, and fails until it has a sample.

use super::*;
use wukong_api::api::retention::{EraseRows, RowSubject};
use wukong_api::store::tables::key_part::Kind;
use wukong_api::tables::cleanup::{message_keys, swept_tables};
use wukong_api::tables::owners::{Erasure, Owner};
use wukong_api::tables::retention::RetentionCommand;
use wukong_api::tables::{TABLES, Table};

/// The rows of all feature levels.
const SAMPLES: &str = concat!(
    include_str!("../../../../../tests/fixtures/golden/level-1/rows.txt"),
    include_str!("../../../../../tests/fixtures/golden/level-2/rows.txt"),
);
/// The slot of the samples.
const SLOT: SlotId = SlotId(3);
/// The `meta` tables that describe the cluster from which the backup was taken.
const NOT_BACKED_UP: [u8; 5] = [table::APPLIED, table::CLUSTER, table::TOPOLOGY, table::TARGET, table::NODE_LEVELS];
/// The tables that track the background work of one replica.
const LOCAL_PROGRESS: [u8; 3] = [table::OBSOLETE_LOG, table::PRUNED, table::REDACTION];
/// The generation of the channel log, which no sample has.
const GENERATION: u64 = 1;

fn is_in(table: &Table, key: &[u8]) -> bool {
    table.table_id.is_none_or(|id| key[2] == id)
}

fn samples(table: &Table) -> Vec<(Bytes, Bytes)> {
    let unhex =
        |s: &str| Bytes::from_iter((0..s.len()).step_by(2).map(|i| u8::from_str_radix(&s[i..i + 2], 16).unwrap()));
    let family = format!(" {} ", table.family.name());
    let rows = SAMPLES.lines().filter_map(|line| line.split_once(&family)?.1.split_once('='));
    let rows = Vec::from_iter(rows.map(|(key, row)| (unhex(key), unhex(row))).filter(|(key, _)| is_in(table, key)));
    assert!(!rows.is_empty(), "add a sample of the table `{}` to tests/golden/rows.rs", table.name);
    rows
}

fn in_slot(slot: SlotId, key: &[u8]) -> Bytes {
    [&slot.0.to_be_bytes()[..], &key[2..]].concat().into()
}

/// Returns a row of each `meta` table that a backup copies unchanged.
fn meta_rows() -> Vec<(Family, Bytes, Bytes)> {
    let rows = TABLES.iter().filter(|table| table.family == Family::Meta).map(|table| samples(table).remove(0));
    let rows = rows.filter(|(key, _)| key[2] != table::GENERATION && !NOT_BACKED_UP.contains(&key[2]));
    Vec::from_iter(rows.map(|(key, row)| {
        let mut key = in_slot(SLOT, &key).to_vec();
        // Use the webhook as the receiver, because the rows of the search index are not backed up.
        if matches!(key[2], table::HOOK_TASK | table::FEED_CURSOR) {
            key[3..5].fill(0);
        }
        (Family::Meta, Bytes::from(key), row)
    }))
}

/// Returns the rows of a channel log with one message, without the indexes that a restore derives.
fn channel_rows() -> Vec<(Family, Bytes, Bytes)> {
    let (channel, channel_no, epoch) = (ChannelKey { id: "log".into(), kind: 2 }, ChannelNo(9), Epoch(1));
    let mut record =
        Record { seq: 1, epoch, message_id: 5, from_uid: "u".into(), client_msg_no: "n".into(), ..Record::default() };
    std::sync::Arc::make_mut(record.extras.get_or_insert_default()).audience = ["v".into()].into();
    let (mut message, end) = (Vec::new(), Position { epoch, index: 1 });
    record.encode(&mut message);
    let head = ChannelHead { channel_no, generation: GENERATION, epoch, end, hw: 1, ..ChannelHead::default() };
    let marker_key = Bytes::copy_from_slice(&keys::epoch_marker(SLOT, channel_no, epoch));
    let create = Command::Channel(ChannelCommand::Create { channel: channel.clone(), skipped: 0 });
    let mut rows = log_rows(SLOT, GENERATION, &[create]);
    rows.extend([
        (Family::Raft, keys::head(SLOT, &channel), head.to_bytes()),
        (Family::Raft, keys::dirty(SLOT, &channel), Bytes::new()),
        (Family::EpochMarkers, marker_key, EpochMarkerRow { at: 0 }.to_bytes()),
        (Family::Index, keys::sender(SLOT, channel_no, "u"), wukong_api::store::rows::Counter { value: 1 }.to_bytes()),
        (Family::Log, Bytes::copy_from_slice(&keys::log(SLOT, channel_no, 1)), message.into()),
    ]);
    rows
}

/// Runs every scan of an erasure on one row, and returns what remains of it.
fn erase(subject: &RowSubject, generation: u64, key: &Bytes, row: &Bytes) -> Option<Bytes> {
    EraseRows::all(subject, SLOTS, false).try_fold(row.clone(), |row, scan| {
        let table = Table::erasable(scan.table).unwrap();
        let (from, to) = subject.range(table, scan.slot, generation);
        if !((from..to).contains(key) && subject.selects(table, key, &row)) {
            return Some(row);
        }
        let command = Command::Retention(RetentionCommand::EraseRows { keys: vec![key.slice(2..)] });
        let written = command.apply(scan.slot, 9, &[Some(row)]).written;
        written.into_iter().find(|(written_key, _)| written_key == key).expect("the row must be erased").1
    })
}

fn check_erasure(table: &Table, key: &Bytes, row: &Bytes) {
    let (names, name) = (table.rules.unwrap().names(key, row).expect("the key must have its parts"), table.name);
    let channel = names.channel.clone().unwrap_or(ChannelKey { id: "g".into(), kind: 2 });
    let home = if table.owner == Owner::User { names.user.as_ref().expect(name) } else { &channel.id };
    let (slot, generation) = (slot_of(home, SLOTS), names.generation.unwrap_or(0));
    let key = in_slot(slot, key);
    let mut subjects = Vec::from_iter(names.user.map(RowSubject::User));
    match (table.owner, table.parts) {
        (Owner::User, [Kind::Uid | Kind::UidTail | Kind::UidHash, ..]) => {}
        (Owner::Channel | Owner::Member, [Kind::Channel | Kind::Generation, ..]) | (Owner::File, _) => {
            subjects.push(RowSubject::Channel(channel));
        }
        (Owner::Report, _) => {
            subjects.push(RowSubject::User(names.peer.expect(name)));
            subjects.extend(names.channel.map(RowSubject::Channel));
        }
        (Owner::Message, [Kind::Channel | Kind::Generation, Kind::Seq | Kind::MarkedSeq, ..]) => {
            let is_deleted = |seq| {
                message_keys(slot, &channel, generation, seq).any(|deleted| deleted == key)
                    || swept_tables().any(|t| key.starts_with(&t.log_prefix(slot, &channel, generation, Some(seq))))
            };
            assert!(names.seq.is_some_and(|seq| is_deleted(seq) && !is_deleted(seq + 1)), "{name}");
        }
        _ => panic!("the keys of `{name}` must start with their owner"),
    }
    let rest = table.rules.unwrap().rest(&key, row).filter(|_| table.erasure != Erasure::Removed);
    for subject in subjects {
        assert_eq!(erase(&subject, generation, &key, row), rest, "{name} after the erasure of {subject:?}");
    }
    for other in [RowSubject::User("other".into()), RowSubject::Channel(ChannelKey { id: "g".into(), kind: 99 })] {
        assert_eq!(erase(&other, generation + 1, &key, row).as_ref(), Some(row), "{name} must outlive {other:?}");
    }
}

#[test]
fn every_table_is_restored_and_erased_with_its_owner() {
    let world = World::new();
    world.write(1, &[meta_rows(), channel_rows()].concat());
    let (RestoredRows(restored), _) = world.back_up(&[1, 2], AcceptedLoss::Nothing, SLOT).unwrap();
    for (family, key, row) in meta_rows() {
        let expected = (key[2] != table::USER_TARGETS).then_some(&row);
        assert_eq!(restored.get(&(family as u8, key.to_vec())), expected, "{key:?}");
    }
    for table in TABLES {
        let (id, name) = (table.table_id.unwrap_or_default(), table.name);
        let is_local = match table.family {
            Family::Meta => NOT_BACKED_UP.contains(&id) || id == table::USER_TARGETS,
            Family::Raft => table.owner == Owner::System || LOCAL_PROGRESS.contains(&id),
            _ => false,
        };
        let is_restored = restored.keys().any(|(family, key)| *family == table.family as u8 && is_in(table, key));
        assert!(is_local || is_restored, "`{name}` is not restored");
        let is_chat_key = |part: &Kind| matches!(part, Kind::Uid | Kind::UidTail | Kind::Channel | Kind::Generation);
        match (table.owner, table.erasure) {
            (Owner::System, _) => assert!(!table.parts.iter().any(is_chat_key), "`{name}` has an owner in its key"),
            (Owner::Replica, _) => assert_ne!(table.family, Family::Meta, "`{name}` is replicated"),
            (_, Erasure::Kept(reason) | Erasure::RemovedBy(reason)) => {
                assert!(!reason.is_empty() && Table::erasable(id).is_none(), "{name}");
            }
            _ => samples(table).iter().for_each(|(key, row)| check_erasure(table, key, row)),
        }
    }
}
