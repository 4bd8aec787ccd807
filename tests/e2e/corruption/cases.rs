//! The ways in which the test corrupts a data directory, each with its expected outcome.

use super::{db_files, free_bytes_in_block, last_wal};
use Outcome::{RefusesToStart, ServesAll, ServesPartially};
use std::fs;
use std::path::{Path, PathBuf};

/// The expected outcome of a case. Both the result of `wukongim check-data` and the behavior of the server must match
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No data is lost, and the server serves all requests.
    ServesAll,
    /// The server serves the data that it can read, and rejects requests for the rest.
    ServesPartially,
    /// The server does not start, and its error message contains this text.
    RefusesToStart(&'static str),
}

/// A name, a function that corrupts a data directory, and the expected outcome.
pub type CorruptionCase = (&'static str, fn(&Path), Outcome);

const RESTORE_BACKUP_ADVICE: &str = "restore the last backup";
const RESTORE_SST_ADVICE: &str = "from any copy of the data directory";

pub const CASES: &[CorruptionCase] = &[
    ("no corruption", |_| {}, ServesAll),
    // Torn tails of the write-ahead log (WAL). A power loss during a write can leave such a tail. The write was never
    // acknowledged, so no data is lost.
    ("torn tail: a few bytes", |d| edit_file(&last_wal(d), |b| b.extend([0x55; 3])), ServesAll),
    ("torn tail: zeros", |d| edit_file(&last_wal(d), |b| b.extend([0; 9_000])), ServesAll),
    ("torn tail: header and zeros", |d| edit_file(&last_wal(d), |b| append_torn_record(b, 0)), ServesAll),
    ("torn tail: partial content", |d| edit_file(&last_wal(d), |b| append_torn_record(b, 60)), ServesAll),
    (
        "torn tail: truncated record",
        |d| {
            edit_file(&last_wal(d), |b| {
                append_torn_record(b, 0);
                b.truncate(b.len() - 300)
            })
        },
        ServesAll,
    ),
    (
        "torn tail: garbage",
        |d| edit_file(&last_wal(d), |b| b.extend((0..5_000).map(|n: u32| (n * 7 + n / 256) as u8))),
        ServesAll,
    ),
    // Corruption of acknowledged writes in the WAL.
    (
        "WAL truncated",
        |d| edit_file(&last_wal(d), |b| b.truncate(b.len() - 50)),
        RefusesToStart("accept the loss instead: delete"),
    ),
    ("WAL empty", |d| edit_file(&last_wal(d), Vec::clear), RefusesToStart("accept the loss instead: delete")),
    (
        "WAL missing",
        |d| fs::remove_file(last_wal(d)).expect("remove"),
        RefusesToStart("accept the loss instead: delete"),
    ),
    (
        "bit flip in the WAL",
        |d| {
            edit_file(&last_wal(d), |b| {
                let at = b.len() / 2;
                b[at] ^= 1
            })
        },
        RefusesToStart("accept the loss instead: truncate"),
    ),
    (
        "zeroed page in the WAL",
        |d| edit_file(&last_wal(d), |b| b[4_096..8_192].fill(0)),
        RefusesToStart("accept the loss instead: truncate"),
    ),
    // The metadata files in the data directory. The file `floor` holds two copies of the highest RocksDB sequence
    // number that is known to be synced.
    ("IDENTITY missing", |d| fs::remove_file(d.join("IDENTITY")).expect("remove"), ServesAll),
    ("IDENTITY corrupt", |d| edit_file(&d.join("IDENTITY"), |b| b[30] ^= 1), ServesAll),
    (
        "both copies of IDENTITY corrupt",
        |d| ["IDENTITY", "IDENTITY.copy"].iter().for_each(|f| edit_file(&d.join(f), |b| b[30] ^= 1)),
        RefusesToStart("Restore this file"),
    ),
    ("INCARNATION missing", |d| fs::remove_file(d.join("INCARNATION")).expect("remove"), ServesAll),
    ("INCARNATION corrupt", |d| edit_file(&d.join("INCARNATION"), |b| b[0] ^= 1), ServesAll),
    ("INCARNATION empty", |d| edit_file(&d.join("INCARNATION"), Vec::clear), ServesAll),
    ("LOCK missing", |d| fs::remove_file(d.join("LOCK")).expect("remove"), ServesAll),
    ("floor missing", |d| fs::remove_file(d.join("floor")).expect("remove"), ServesAll),
    ("one copy in floor corrupt", |d| edit_file(&d.join("floor"), |b| b[8] ^= 1), ServesAll),
    (
        "floor corrupt",
        |d| edit_file(&d.join("floor"), |b| b.fill(0xff)),
        RefusesToStart("To repair it without data loss, delete"),
    ),
    // The RocksDB files.
    (
        "CURRENT missing",
        |d| fs::remove_file(d.join("db/CURRENT")).expect("remove"),
        RefusesToStart("To repair it without data loss, write"),
    ),
    (
        "CURRENT corrupt",
        |d| edit_file(&d.join("db/CURRENT"), |b| b[12] ^= 1),
        RefusesToStart("To repair it without data loss, write"),
    ),
    (
        "CURRENT empty",
        |d| edit_file(&d.join("db/CURRENT"), Vec::clear),
        RefusesToStart("To repair it without data loss, write"),
    ),
    (
        "MANIFEST corrupt",
        |d| {
            edit_file(&manifest_path(d), |b| {
                let at = b.len() / 2;
                b[at] ^= 1
            })
        },
        RefusesToStart(RESTORE_BACKUP_ADVICE),
    ),
    ("MANIFEST missing", |d| fs::remove_file(manifest_path(d)).expect("remove"), RefusesToStart(RESTORE_BACKUP_ADVICE)),
    ("database missing", |d| fs::remove_dir_all(d.join("db")).expect("remove"), RefusesToStart(RESTORE_BACKUP_ADVICE)),
    (
        "SST file missing",
        |d| fs::remove_file(first_sst_file(d, "log")).expect("remove"),
        RefusesToStart(RESTORE_SST_ADVICE),
    ),
    (
        "SST file truncated",
        |d| edit_file(&first_sst_file(d, "index"), |b| b.truncate(b.len() / 2)),
        RefusesToStart(RESTORE_SST_ADVICE),
    ),
    ("corrupt block of messages", |d| edit_file(&first_sst_file(d, "log"), |b| b[60] ^= 1), ServesPartially),
    ("corrupt block of indexes", |d| edit_file(&first_sst_file(d, "index"), |b| b[60] ^= 1), ServesPartially),
    ("corrupt block of slot data", |d| edit_file(&first_sst_file(d, "meta"), |b| b[60] ^= 1), ServesPartially),
    ("corrupt block of head rows", |d| edit_file(&first_sst_file(d, "raft"), |b| b[60] ^= 1), ServesPartially),
    ("corrupt block of epoch markers", |d| edit_file(&first_sst_file(d, "marks"), |b| b[60] ^= 1), ServesPartially),
    ("corrupt blob", |d| edit_file(&db_files(d, ".blob")[0], |b| b[2_000] ^= 1), ServesPartially),
];

/// Appends a 1,000-byte WAL record of which only the first `written_bytes` reached the disk. The rest is zeros.
fn append_torn_record(wal: &mut Vec<u8>, written_bytes: usize) {
    // The record must fit in the current block. A record that spans blocks would be a different case.
    assert!(
        free_bytes_in_block(wal.len()) >= 1_100,
        "the WAL ({} bytes) has too little space in its last block",
        wal.len()
    );
    // The record header: an arbitrary checksum (4 bytes), the length 1,000 (little-endian), and the type "full record".
    wal.extend([0x12, 0x34, 0x56, 0x78, 0xe8, 0x03, 1]);
    wal.extend((0..1_000).map(|n| if n < written_bytes { n as u8 } else { 0 }));
}

fn edit_file(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).expect("read the file");
    change(&mut bytes);
    fs::write(path, bytes).expect("write the file");
}

fn first_sst_file(dir: &Path, column_family: &str) -> PathBuf {
    sst_files(dir, column_family).remove(0)
}

/// Returns the SST files of a column family. It finds them by searching each file for the table property that holds the
/// name of the column family.
fn sst_files(dir: &Path, column_family: &str) -> Vec<PathBuf> {
    let property = format!("name{column_family}");
    let is_in_family = |path: &PathBuf| {
        fs::read(path).expect("read the SST file").windows(property.len()).any(|w| w == property.as_bytes())
    };
    let paths: Vec<_> = db_files(dir, ".sst").into_iter().filter(is_in_family).collect();
    assert!(!paths.is_empty(), "no SST file in column family {column_family}");
    paths
}

fn manifest_path(dir: &Path) -> PathBuf {
    dir.join("db").join(fs::read_to_string(dir.join("db/CURRENT")).expect("read CURRENT").trim_end())
}
