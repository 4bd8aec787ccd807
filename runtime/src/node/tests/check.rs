//! `check-data` on the directory of a node that served: what is whole passes, and whatever is taken away or altered is told.

use super::{Folder, config, in_runtime, start, talk};
use crate::node::{NodeConfig, Stopped};
use rocksdb::{DB, IteratorMode, Options};
use std::fs;
use std::path::Path;
use wukong_api::store::Family;
use wukong_api::store::keys::table;
use wukong_storage::check_data;

/// Some messages of three people, two channels for each, and a clean stop.
fn filled(folder: &Path) {
    let node = start(NodeConfig { record: None, ..config(folder, 2) });
    let at = node.listening;
    let refused = check_data(&folder.join("data"), &mut |_| {}).map(|_| ()).unwrap_err().to_string();
    assert!(refused.contains("in use by process"), "{refused}");
    talk(at, 3, 20);
    assert_eq!(in_runtime(node.stop()), Ok(Stopped::Cleanly));
}

fn problems(folder: &Path) -> Vec<String> {
    let (_, report) = check_data(&folder.join("data"), &mut |_| {}).unwrap();
    assert!(report.problem_count >= report.problems.len() as u64);
    report.problems
}

/// Opens the database behind everybody's back.
fn with_rows(folder: &Path, change: impl FnOnce(&DB)) {
    let names = Family::ALL.map(Family::name);
    let db = DB::open_cf(&Options::default(), folder.join("data/db"), names).unwrap();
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
type Damage = (&'static str, fn(&DB), &'static [&'static str]);

const DAMAGES: &[Damage] = &[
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

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, target) = entry.map(|e| (e.path(), to.join(e.file_name()))).unwrap();
        if path.is_dir() { copy(&path, &target) } else { fs::copy(&path, &target).map(|_| ()).unwrap() }
    }
}

#[test]
fn what_is_whole_passes_and_damage_is_told_in_words() {
    let whole = Folder::new("check");
    filled(&whole.0);
    let (_, report) = check_data(&whole.0.join("data"), &mut |_| {}).unwrap();
    assert_eq!((report.rows["messages"], report.rows["channels"], report.rows["logs"]), (60, 3, 3), "{report:?}");
    assert_eq!((report.rows["message ids"], report.rows["dedup rows"]), (60, 60));
    for (name, damage, words) in DAMAGES {
        let folder = Folder::new("check-damaged");
        copy(&whole.0, &folder.0);
        with_rows(&folder.0, damage);
        let told = problems(&folder.0);
        for word in *words {
            assert!(told.iter().any(|text| text.contains(word)), "{name}: '{word}' is not in {told:#?}");
        }
        assert_eq!(told.is_empty(), words.is_empty(), "{name}: {told:#?}");
        assert_eq!(problems(&folder.0), told, "{name}: a check changes nothing");
    }
}

/// What the disk itself altered: RocksDB's own checksum of the block tells.
#[test]
fn a_flipped_byte_on_disk_is_told() {
    let folder = Folder::new("check-flipped");
    filled(&folder.0);
    with_rows(&folder.0, |db| {
        let log = db.cf_handle(Family::Log.name()).unwrap();
        db.flush_cf(log).unwrap();
    });
    let files = fs::read_dir(folder.0.join("data/db")).unwrap().map(|e| e.unwrap().path());
    let holds_log = |path: &std::path::PathBuf| {
        let bytes = fs::read(path).unwrap();
        path.extension().is_some_and(|e| e == "sst") && bytes.windows(3).any(|w| w == b"log")
    };
    let sst = files.into_iter().find(holds_log).expect("a table of the log");
    let mut bytes = fs::read(&sst).unwrap();
    bytes[40] ^= 1;
    fs::write(&sst, bytes).unwrap();
    let told = problems(&folder.0);
    assert!(told.iter().any(|text| text.contains("cannot be read")), "{told:#?}");
}

#[test]
fn a_folder_that_is_none_is_refused() {
    let folder = Folder::new("check-none");
    fs::create_dir_all(&folder.0).unwrap();
    let refused = check_data(&folder.0, &mut |_| {}).map(|_| ()).unwrap_err().to_string();
    assert!(refused.contains("holds no data"), "{refused}");
    assert_eq!(fs::read_dir(&folder.0).unwrap().count(), 0, "and nothing is made in it");
}
