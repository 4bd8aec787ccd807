//! Tests of the `check-data` command on the data directory of a real node: intact data passes, and removed or modified
//! rows are reported.

use super::{block_on, config, exchange_messages, start};
use crate::node::{NodeConfig, ShutdownOutcome};
use rocksdb::{DB, IteratorMode, Options};
use std::fs;
use std::path::Path;
use wukong_api::ids::{ChannelNo, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{log_identity, message_id, table};
use wukong_api::store::rows::{LogIdentity, MessageLocation, RowFormat};
use wukong_storage::check_data;

/// Runs a node on which three users exchange 20 messages in each of three channels, then shuts it down cleanly. Also
/// asserts that the check refuses to run while the node is running.
fn populate(dir: &Path) {
    let node = start(NodeConfig { record_dir: None, ..config(dir, 2) });
    let addrs = node.listen_addrs;
    let error = check_data(&dir.join("data"), &mut |_| {}).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("in use by process"), "{error}");
    exchange_messages(addrs, 3, 20);
    assert_eq!(block_on(node.shutdown()), Ok(ShutdownOutcome::Clean));
}

fn find_problems(dir: &Path) -> Vec<String> {
    let (_, report) = check_data(&dir.join("data"), &mut |_| {}).unwrap();
    assert!(report.problem_count >= report.problems.len() as u64);
    report.problems
}

/// Opens the database directly with RocksDB, bypassing the storage layer, and applies `change`.
fn with_raw_db(dir: &Path, change: impl FnOnce(&DB)) {
    let names = Family::ALL.map(Family::name);
    let db = DB::open_cf(&Options::default(), dir.join("data/db"), names).unwrap();
    change(&db);
    db.flush_wal(true).unwrap();
}

/// Returns the keys of a column family, or only those of `table` if it is given. The table is the third byte of a key.
fn keys(db: &DB, family: Family, table: Option<u8>) -> Vec<Box<[u8]>> {
    let rows = db.iterator_cf(db.cf_handle(family.name()).unwrap(), IteratorMode::Start);
    let keys = rows.map(|row| row.unwrap().0);
    keys.filter(|key| table.is_none_or(|table| key[2] == table)).collect()
}

fn remove(db: &DB, family: Family, key: &[u8]) {
    db.delete_cf(db.cf_handle(family.name()).unwrap(), key).unwrap();
}

fn add_id_row_without_log(db: &DB, is_repaired: bool) {
    let (index, channel_no) = (db.cf_handle(Family::Index.name()).unwrap(), ChannelNo(999_999));
    db.put_cf(index, message_id(SlotId(0), 1), MessageLocation { channel_no, seq: 1 }.to_bytes()).unwrap();
    if is_repaired {
        db.put_cf(index, log_identity(SlotId(0), channel_no), LogIdentity::default().to_bytes()).unwrap();
    }
}

/// A case name, a function that corrupts the database, and text fragments that the report must contain.
type CorruptionCase = (&'static str, fn(&DB), &'static [&'static str]);

const CORRUPTION_CASES: &[CorruptionCase] = &[
    ("no corruption", |_| {}, &[]),
    ("message ID row without a log", |db| add_id_row_without_log(db, false), &["does not exist"]),
    ("message ID row after a row repair", |db| add_id_row_without_log(db, true), &[]),
    (
        "missing middle message",
        |db| remove(db, Family::Log, &keys(db, Family::Log, None)[9]),
        &["messages 10 to 10 are missing", "does not exist"],
    ),
    (
        "missing first message",
        |db| remove(db, Family::Log, &keys(db, Family::Log, None)[0]),
        &["messages 1 to 1 are missing", "does not exist"],
    ),
    (
        "missing last message",
        |db| remove(db, Family::Log, &keys(db, Family::Log, None)[19]),
        &["message 20 of channel number", "does not exist"],
    ),
    (
        "flipped bit in a message",
        |db| {
            let log = db.cf_handle(Family::Log.name()).unwrap();
            let key = &keys(db, Family::Log, None)[4];
            let mut row = db.get_cf(log, key).unwrap().unwrap();
            row[30] ^= 4;
            db.put_cf(log, key, row).unwrap();
        },
        &["the checksum or format of message 5 is wrong"],
    ),
    (
        "missing message ID row",
        |db| remove(db, Family::Index, &keys(db, Family::Index, Some(table::MESSAGE_ID))[3]),
        &["cannot be found by its id"],
    ),
    (
        "missing dedup row",
        |db| remove(db, Family::Index, &keys(db, Family::Index, Some(table::DEDUP))[3]),
        &["has no dedup row"],
    ),
    (
        "missing channel head",
        |db| remove(db, Family::Raft, &keys(db, Family::Raft, Some(table::HEAD))[0]),
        &["log:", "no channel has this number"],
    ),
    (
        "missing slot log entry",
        |db| {
            // Use a slot that has a further entry. Its ID is the first two bytes of the key.
            let entries = keys(db, Family::Raft, Some(table::ENTRY));
            remove(db, Family::Raft, &entries.windows(2).find(|pair| pair[0][..2] == pair[1][..2]).unwrap()[0]);
        },
        &["its first entry is"],
    ),
    (
        "flipped bit in a membership row",
        |db| {
            let meta = db.cf_handle(Family::Meta.name()).unwrap();
            let key = &keys(db, Family::Meta, Some(table::MEMBERSHIP))[0];
            let mut row = db.get_cf(meta, key).unwrap().unwrap();
            row[3] ^= 1;
            db.put_cf(meta, key, row).unwrap();
        },
        &["row in table `memberships` of slot", "checksum or format is wrong"],
    ),
];

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, target) = entry.map(|e| (e.path(), to.join(e.file_name()))).unwrap();
        if path.is_dir() { copy_dir(&path, &target) } else { fs::copy(&path, &target).map(|_| ()).unwrap() }
    }
}

#[test]
fn intact_data_passes_and_each_corruption_is_reported() {
    let intact = tempfile::tempdir().unwrap();
    populate(intact.path());
    let (_, report) = check_data(&intact.path().join("data"), &mut |_| {}).unwrap();
    assert_eq!((report.rows["messages"], report.rows["channels"], report.rows["logs"]), (60, 3, 3), "{report:?}");
    assert_eq!((report.rows["message ids"], report.rows["dedup rows"]), (60, 60));
    for (name, corrupt, expected) in CORRUPTION_CASES {
        let dir = tempfile::tempdir().unwrap();
        copy_dir(intact.path(), dir.path());
        with_raw_db(dir.path(), corrupt);
        let problems = find_problems(dir.path());
        for fragment in *expected {
            assert!(
                problems.iter().any(|text| text.contains(fragment)),
                "{name}: '{fragment}' is not in {problems:#?}"
            );
        }
        assert_eq!(problems.is_empty(), expected.is_empty(), "{name}: {problems:#?}");
        assert_eq!(find_problems(dir.path()), problems, "{name}: the check must be read-only");
    }
}

/// The test corrupts an SST file instead of a row, so RocksDB's block checksum must detect the corruption.
#[test]
fn flipped_byte_in_sst_file_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    populate(dir.path());
    with_raw_db(dir.path(), |db| {
        let log = db.cf_handle(Family::Log.name()).unwrap();
        db.flush_cf(log).unwrap();
    });
    let files = fs::read_dir(dir.path().join("data/db")).unwrap().map(|e| e.unwrap().path());
    let is_log_sst = |path: &std::path::PathBuf| {
        let bytes = fs::read(path).unwrap();
        path.extension().is_some_and(|e| e == "sst") && bytes.windows(3).any(|w| w == b"log")
    };
    let sst = files.into_iter().find(is_log_sst).expect("an SST file of the log column family");
    let mut bytes = fs::read(&sst).unwrap();
    bytes[40] ^= 1;
    fs::write(&sst, bytes).unwrap();
    let problems = find_problems(dir.path());
    assert!(problems.iter().any(|text| text.contains("cannot be read")), "{problems:#?}");
}

#[test]
fn directory_without_data_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let error = check_data(dir.path(), &mut |_| {}).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("contains no server data"), "{error}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "the check must not create files");
}
