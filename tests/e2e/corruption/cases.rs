//! The kinds of corruption that are tried, each with the expected result.

use super::{db_files, free_bytes_in_block, last_wal};
use Outcome::{RefusesToStart, ServesAll, ServesPartially};
use std::fs;
use std::path::{Path, PathBuf};

/// Wanted of both, the check and the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing is lost, and the server serves everything.
    ServesAll,
    /// The server serves what it can read, and refuses the rest.
    ServesPartially,
    /// The server does not start; the advice holds these words.
    RefusesToStart(&'static str),
}

pub type CorruptionCase = (&'static str, fn(&Path), Outcome);

const RESTORE_BACKUP_ADVICE: &str = "restore the last backup";
const RESTORE_SST_ADVICE: &str = "back from any copy of the folder";

pub const CASES: &[CorruptionCase] = &[
    ("nothing", |_| {}, ServesAll),
    // What a power cut may leave of a write that was never acknowledged.
    ("a torn end: a few bytes", |d| edit_file(&last_wal(d), |b| b.extend([0x55; 3])), ServesAll),
    ("a torn end: zeros", |d| edit_file(&last_wal(d), |b| b.extend([0; 9_000])), ServesAll),
    ("a torn end: a length without its content", |d| edit_file(&last_wal(d), |b| append_torn_record(b, 0)), ServesAll),
    ("a torn end: half of its content", |d| edit_file(&last_wal(d), |b| append_torn_record(b, 60)), ServesAll),
    (
        "a torn end: a length and nothing behind it",
        |d| {
            edit_file(&last_wal(d), |b| {
                append_torn_record(b, 0);
                b.truncate(b.len() - 300)
            })
        },
        ServesAll,
    ),
    (
        "a torn end: noise",
        |d| edit_file(&last_wal(d), |b| b.extend((0..5_000).map(|n: u32| (n * 7 + n / 256) as u8))),
        ServesAll,
    ),
    // What was acknowledged.
    (
        "the log cut short",
        |d| edit_file(&last_wal(d), |b| b.truncate(b.len() - 50)),
        RefusesToStart("accept the loss: delete"),
    ),
    ("the log emptied", |d| edit_file(&last_wal(d), Vec::clear), RefusesToStart("accept the loss: delete")),
    ("the log gone", |d| fs::remove_file(last_wal(d)).expect("removed"), RefusesToStart("accept the loss: delete")),
    (
        "a bit of the log",
        |d| {
            edit_file(&last_wal(d), |b| {
                let at = b.len() / 2;
                b[at] ^= 1
            })
        },
        RefusesToStart("accept the loss: truncate"),
    ),
    (
        "a page of the log",
        |d| edit_file(&last_wal(d), |b| b[4_096..8_192].fill(0)),
        RefusesToStart("accept the loss: truncate"),
    ),
    // The small files.
    ("IDENTITY gone", |d| fs::remove_file(d.join("IDENTITY")).expect("removed"), ServesAll),
    ("IDENTITY damaged", |d| edit_file(&d.join("IDENTITY"), |b| b[30] ^= 1), ServesAll),
    (
        "both copies of IDENTITY damaged",
        |d| ["IDENTITY", "IDENTITY.copy"].iter().for_each(|f| edit_file(&d.join(f), |b| b[30] ^= 1)),
        RefusesToStart("Restore this file"),
    ),
    ("INCARNATION gone", |d| fs::remove_file(d.join("INCARNATION")).expect("removed"), ServesAll),
    ("INCARNATION damaged", |d| edit_file(&d.join("INCARNATION"), |b| b[0] ^= 1), ServesAll),
    ("INCARNATION empty", |d| edit_file(&d.join("INCARNATION"), Vec::clear), ServesAll),
    ("LOCK gone", |d| fs::remove_file(d.join("LOCK")).expect("removed"), ServesAll),
    ("floor gone", |d| fs::remove_file(d.join("floor")).expect("removed"), ServesAll),
    ("one copy in floor damaged", |d| edit_file(&d.join("floor"), |b| b[8] ^= 1), ServesAll),
    (
        "floor damaged",
        |d| edit_file(&d.join("floor"), |b| b.fill(0xff)),
        RefusesToStart("Nothing is lost if this can be done: delete"),
    ),
    // The files of the database.
    (
        "CURRENT gone",
        |d| fs::remove_file(d.join("db/CURRENT")).expect("removed"),
        RefusesToStart("Nothing is lost if this can be done: write"),
    ),
    (
        "CURRENT damaged",
        |d| edit_file(&d.join("db/CURRENT"), |b| b[12] ^= 1),
        RefusesToStart("Nothing is lost if this can be done: write"),
    ),
    (
        "CURRENT empty",
        |d| edit_file(&d.join("db/CURRENT"), Vec::clear),
        RefusesToStart("Nothing is lost if this can be done: write"),
    ),
    (
        "the manifest damaged",
        |d| {
            edit_file(&manifest_path(d), |b| {
                let at = b.len() / 2;
                b[at] ^= 1
            })
        },
        RefusesToStart(RESTORE_BACKUP_ADVICE),
    ),
    (
        "the manifest gone",
        |d| fs::remove_file(manifest_path(d)).expect("removed"),
        RefusesToStart(RESTORE_BACKUP_ADVICE),
    ),
    (
        "the database gone",
        |d| fs::remove_dir_all(d.join("db")).expect("removed"),
        RefusesToStart(RESTORE_BACKUP_ADVICE),
    ),
    (
        "a table gone",
        |d| fs::remove_file(first_sst_file(d, "log")).expect("removed"),
        RefusesToStart(RESTORE_SST_ADVICE),
    ),
    (
        "a table cut short",
        |d| edit_file(&first_sst_file(d, "index"), |b| b.truncate(b.len() / 2)),
        RefusesToStart(RESTORE_SST_ADVICE),
    ),
    ("a block of messages", |d| edit_file(&first_sst_file(d, "log"), |b| b[60] ^= 1), ServesPartially),
    ("a block of indexes", |d| edit_file(&first_sst_file(d, "index"), |b| b[60] ^= 1), ServesPartially),
    ("a block of slots", |d| edit_file(&first_sst_file(d, "meta"), |b| b[60] ^= 1), ServesPartially),
    ("a block of heads", |d| edit_file(&first_sst_file(d, "raft"), |b| b[60] ^= 1), ServesPartially),
    ("a block of marks", |d| edit_file(&first_sst_file(d, "marks"), |b| b[60] ^= 1), ServesPartially),
    ("a large payload", |d| edit_file(&db_files(d, ".blob")[0], |b| b[2_000] ^= 1), ServesPartially),
];

/// Adds the beginning of a record of 1,000 bytes, of which so many arrived; the others are zeros.
fn append_torn_record(wal: &mut Vec<u8>, written_bytes: usize) {
    // A record that goes over the end of a block is another case.
    assert!(free_bytes_in_block(wal.len()) >= 1_100, "the log of {} bytes was not padded enough", wal.len());
    wal.extend([0x12, 0x34, 0x56, 0x78, 0xe8, 0x03, 1]);
    wal.extend((0..1_000).map(|n| if n < written_bytes { n as u8 } else { 0 }));
}

fn edit_file(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).expect("a file");
    change(&mut bytes);
    fs::write(path, bytes).expect("written");
}

fn first_sst_file(dir: &Path, column_family: &str) -> PathBuf {
    sst_files(dir, column_family).remove(0)
}

/// The tables of a family: each names it among its properties.
fn sst_files(dir: &Path, column_family: &str) -> Vec<PathBuf> {
    let property = format!("name{column_family}");
    let is_in_family =
        |path: &PathBuf| fs::read(path).expect("a table").windows(property.len()).any(|w| w == property.as_bytes());
    let paths: Vec<_> = db_files(dir, ".sst").into_iter().filter(is_in_family).collect();
    assert!(!paths.is_empty(), "no table of {column_family}");
    paths
}

fn manifest_path(dir: &Path) -> PathBuf {
    dir.join("db").join(fs::read_to_string(dir.join("db/CURRENT")).expect("CURRENT").trim_end())
}
