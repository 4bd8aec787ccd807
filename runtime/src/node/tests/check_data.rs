//! `check-data` on the directory of a node that served: what is whole passes, and whatever is taken away or altered is told.

use super::{TempDir, block_on, config, exchange_messages, start};
use crate::node::{NodeConfig, ShutdownOutcome};
use rocksdb::{DB, IteratorMode, Options};
use std::fs;
use std::path::Path;
use wukong_api::store::Family;
use wukong_api::store::keys::table;
use wukong_storage::check_data;

/// Some messages of three people, two channels for each, and a clean stop.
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

/// Opens the database behind everybody's back.
fn with_raw_db(dir: &Path, change: impl FnOnce(&DB)) {
    let names = Family::ALL.map(Family::name);
    let db = DB::open_cf(&Options::default(), dir.join("data/db"), names).unwrap();
    change(&db);
    db.flush_wal(true).unwrap();
}

/// The keys of a family, or of one table of it.
fn keys(db: &DB, family: Family, table: Option<u8>) -> Vec<Box<[u8]>> {
    let rows = db.iterator_cf(db.cf_handle(family.name()).unwrap(), IteratorMode::Start);
    let keys = rows.map(|row| row.unwrap().0);
    keys.filter(|key| table.is_none_or(|table| key[2] == table)).collect()
}

fn remove(db: &DB, family: Family, key: &[u8]) {
    db.delete_cf(db.cf_handle(family.name()).unwrap(), key).unwrap();
}

/// A kind of damage, and words of what is told about it.
type CorruptionCase = (&'static str, fn(&DB), &'static [&'static str]);

const CORRUPTION_CASES: &[CorruptionCase] = &[
    ("nothing", |_| {}, &[]),
    (
        "a message in the middle",
        |db| remove(db, Family::Log, &keys(db, Family::Log, None)[9]),
        &["messages 10 to 10 are missing", "is not there"],
    ),
    (
        "the first message",
        |db| remove(db, Family::Log, &keys(db, Family::Log, None)[0]),
        &["messages 1 to 1 are missing", "is not there"],
    ),
    (
        "the last message",
        |db| remove(db, Family::Log, &keys(db, Family::Log, None)[19]),
        &["message 20 of the log", "is not there"],
    ),
    (
        "a bit of a message",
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
        "the place of a message id",
        |db| remove(db, Family::Index, &keys(db, Family::Index, Some(table::MESSAGE_ID))[3]),
        &["cannot be found by its id"],
    ),
    (
        "a dedup row",
        |db| remove(db, Family::Index, &keys(db, Family::Index, Some(table::DEDUP))[3]),
        &["has no dedup row"],
    ),
    (
        "the head of a channel",
        |db| remove(db, Family::Raft, &keys(db, Family::Raft, Some(table::HEAD))[0]),
        &["log:", "no channel has this number"],
    ),
    (
        "an entry of a slot",
        |db| remove(db, Family::Raft, &keys(db, Family::Raft, Some(table::ENTRY))[0]),
        &["its first entry is"],
    ),
    (
        "a bit of a membership",
        |db| {
            let meta = db.cf_handle(Family::Meta.name()).unwrap();
            let key = &keys(db, Family::Meta, Some(table::MEMBERSHIP))[0];
            let mut row = db.get_cf(meta, key).unwrap().unwrap();
            row[3] ^= 1;
            db.put_cf(meta, key, row).unwrap();
        },
        &["a row of the memberships of slot", "checksum or format is wrong"],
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
    let intact = TempDir::new("check");
    populate(&intact.0);
    let (_, report) = check_data(&intact.0.join("data"), &mut |_| {}).unwrap();
    assert_eq!((report.rows["messages"], report.rows["channels"], report.rows["logs"]), (60, 3, 3), "{report:?}");
    assert_eq!((report.rows["message ids"], report.rows["dedup rows"]), (60, 60));
    for (name, corrupt, expected) in CORRUPTION_CASES {
        let dir = TempDir::new("check-damaged");
        copy_dir(&intact.0, &dir.0);
        with_raw_db(&dir.0, corrupt);
        let problems = find_problems(&dir.0);
        for fragment in *expected {
            assert!(
                problems.iter().any(|text| text.contains(fragment)),
                "{name}: '{fragment}' is not in {problems:#?}"
            );
        }
        assert_eq!(problems.is_empty(), expected.is_empty(), "{name}: {problems:#?}");
        assert_eq!(find_problems(&dir.0), problems, "{name}: a check changes nothing");
    }
}

/// What the disk itself altered: RocksDB's own checksum of the block tells.
#[test]
fn flipped_byte_in_sst_file_is_reported() {
    let dir = TempDir::new("check-flipped");
    populate(&dir.0);
    with_raw_db(&dir.0, |db| {
        let log = db.cf_handle(Family::Log.name()).unwrap();
        db.flush_cf(log).unwrap();
    });
    let files = fs::read_dir(dir.0.join("data/db")).unwrap().map(|e| e.unwrap().path());
    let is_log_sst = |path: &std::path::PathBuf| {
        let bytes = fs::read(path).unwrap();
        path.extension().is_some_and(|e| e == "sst") && bytes.windows(3).any(|w| w == b"log")
    };
    let sst = files.into_iter().find(is_log_sst).expect("a table of the log");
    let mut bytes = fs::read(&sst).unwrap();
    bytes[40] ^= 1;
    fs::write(&sst, bytes).unwrap();
    let problems = find_problems(&dir.0);
    assert!(problems.iter().any(|text| text.contains("cannot be read")), "{problems:#?}");
}

#[test]
fn directory_without_data_is_rejected() {
    let dir = TempDir::new("check-none");
    fs::create_dir_all(&dir.0).unwrap();
    let error = check_data(&dir.0, &mut |_| {}).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("holds no data"), "{error}");
    assert_eq!(fs::read_dir(&dir.0).unwrap().count(), 0, "and nothing is made in it");
}
