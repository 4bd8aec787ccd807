//! The kinds of corruption that are tried, each with the expected result.

use super::{files, last_log, left_in_block};
use Verdict::{Partly, Refused, Well};
use std::fs;
use std::path::{Path, PathBuf};

/// Wanted of both, the check and the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing is lost, and the server serves everything.
    Well,
    /// The server serves what it can read, and refuses the rest.
    Partly,
    /// The server does not start; the advice holds these words.
    Refused(&'static str),
}

pub type Damage = (&'static str, fn(&Path), Verdict);

const BACKUP: &str = "restore the last backup";
const TABLE: &str = "back from any copy of the folder";

pub const DAMAGES: &[Damage] = &[
    ("nothing", |_| {}, Well),
    // What a power cut may leave of a write that was never acknowledged.
    ("a torn end: a few bytes", |d| edit(&last_log(d), |b| b.extend([0x55; 3])), Well),
    ("a torn end: zeros", |d| edit(&last_log(d), |b| b.extend([0; 9_000])), Well),
    ("a torn end: a length without its content", |d| edit(&last_log(d), |b| torn(b, 0)), Well),
    ("a torn end: half of its content", |d| edit(&last_log(d), |b| torn(b, 60)), Well),
    (
        "a torn end: a length and nothing behind it",
        |d| {
            edit(&last_log(d), |b| {
                torn(b, 0);
                b.truncate(b.len() - 300)
            })
        },
        Well,
    ),
    ("a torn end: noise", |d| edit(&last_log(d), |b| b.extend((0..5_000).map(|n: u32| (n * 7 + n / 256) as u8))), Well),
    // What was acknowledged.
    ("the log cut short", |d| edit(&last_log(d), |b| b.truncate(b.len() - 50)), Refused("accept the loss: delete")),
    ("the log emptied", |d| edit(&last_log(d), Vec::clear), Refused("accept the loss: delete")),
    ("the log gone", |d| fs::remove_file(last_log(d)).expect("removed"), Refused("accept the loss: delete")),
    (
        "a bit of the log",
        |d| {
            edit(&last_log(d), |b| {
                let at = b.len() / 2;
                b[at] ^= 1
            })
        },
        Refused("accept the loss: truncate"),
    ),
    ("a page of the log", |d| edit(&last_log(d), |b| b[4_096..8_192].fill(0)), Refused("accept the loss: truncate")),
    // The small files.
    ("IDENTITY gone", |d| fs::remove_file(d.join("IDENTITY")).expect("removed"), Well),
    ("IDENTITY damaged", |d| edit(&d.join("IDENTITY"), |b| b[30] ^= 1), Well),
    (
        "both copies of IDENTITY damaged",
        |d| ["IDENTITY", "IDENTITY.copy"].iter().for_each(|f| edit(&d.join(f), |b| b[30] ^= 1)),
        Refused("Restore this file"),
    ),
    ("INCARNATION gone", |d| fs::remove_file(d.join("INCARNATION")).expect("removed"), Well),
    ("INCARNATION damaged", |d| edit(&d.join("INCARNATION"), |b| b[0] ^= 1), Well),
    ("INCARNATION empty", |d| edit(&d.join("INCARNATION"), Vec::clear), Well),
    ("LOCK gone", |d| fs::remove_file(d.join("LOCK")).expect("removed"), Well),
    ("floor gone", |d| fs::remove_file(d.join("floor")).expect("removed"), Well),
    ("one copy in floor damaged", |d| edit(&d.join("floor"), |b| b[8] ^= 1), Well),
    (
        "floor damaged",
        |d| edit(&d.join("floor"), |b| b.fill(0xff)),
        Refused("Nothing is lost if this can be done: delete"),
    ),
    // The files of the database.
    (
        "CURRENT gone",
        |d| fs::remove_file(d.join("db/CURRENT")).expect("removed"),
        Refused("Nothing is lost if this can be done: write"),
    ),
    (
        "CURRENT damaged",
        |d| edit(&d.join("db/CURRENT"), |b| b[12] ^= 1),
        Refused("Nothing is lost if this can be done: write"),
    ),
    (
        "CURRENT empty",
        |d| edit(&d.join("db/CURRENT"), Vec::clear),
        Refused("Nothing is lost if this can be done: write"),
    ),
    (
        "the manifest damaged",
        |d| {
            edit(&manifest(d), |b| {
                let at = b.len() / 2;
                b[at] ^= 1
            })
        },
        Refused(BACKUP),
    ),
    ("the manifest gone", |d| fs::remove_file(manifest(d)).expect("removed"), Refused(BACKUP)),
    ("the database gone", |d| fs::remove_dir_all(d.join("db")).expect("removed"), Refused(BACKUP)),
    ("a table gone", |d| fs::remove_file(first_table(d, "log")).expect("removed"), Refused(TABLE)),
    ("a table cut short", |d| edit(&first_table(d, "index"), |b| b.truncate(b.len() / 2)), Refused(TABLE)),
    ("a block of messages", |d| edit(&first_table(d, "log"), |b| b[60] ^= 1), Partly),
    ("a block of indexes", |d| edit(&first_table(d, "index"), |b| b[60] ^= 1), Partly),
    ("a block of slots", |d| edit(&first_table(d, "meta"), |b| b[60] ^= 1), Partly),
    ("a block of heads", |d| edit(&first_table(d, "raft"), |b| b[60] ^= 1), Partly),
    ("a block of marks", |d| edit(&first_table(d, "marks"), |b| b[60] ^= 1), Partly),
    ("a large payload", |d| edit(&files(d, ".blob")[0], |b| b[2_000] ^= 1), Partly),
];

/// Adds the beginning of a record of 1,000 bytes, of which so many arrived; the others are zeros.
fn torn(log: &mut Vec<u8>, arrived: usize) {
    // A record that goes over the end of a block is another case.
    assert!(left_in_block(log.len()) >= 1_100, "the log of {} bytes was not padded enough", log.len());
    log.extend([0x12, 0x34, 0x56, 0x78, 0xe8, 0x03, 1]);
    log.extend((0..1_000).map(|n| if n < arrived { n as u8 } else { 0 }));
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).expect("a file");
    change(&mut bytes);
    fs::write(path, bytes).expect("written");
}

fn first_table(dir: &Path, family: &str) -> PathBuf {
    tables(dir, family).remove(0)
}

/// The tables of a family: each names it among its properties.
fn tables(dir: &Path, family: &str) -> Vec<PathBuf> {
    let name = format!("name{family}");
    let of = |path: &PathBuf| fs::read(path).expect("a table").windows(name.len()).any(|w| w == name.as_bytes());
    let found: Vec<_> = files(dir, ".sst").into_iter().filter(of).collect();
    assert!(!found.is_empty(), "no table of {family}");
    found
}

fn manifest(dir: &Path) -> PathBuf {
    dir.join("db").join(fs::read_to_string(dir.join("db/CURRENT")).expect("CURRENT").trim_end())
}
