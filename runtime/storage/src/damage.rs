//! Damage that is met while the server runs: which errors of RocksDB mean it, and how an operator is told.

use crate::blobs;
use crate::error::LOST;
use crate::queue::lock;
use crate::stats::Counter;
use bytes::Bytes;
use rocksdb::ErrorKind;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;
use wukong_api::error::StoreFault;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_util::told::Told;

/// What a failure of RocksDB means to the core. For reads: a write that fails is unwritten, whatever the reason.
pub fn fault_of(error: &rocksdb::Error) -> StoreFault {
    let corrupt = error.kind() == ErrorKind::Corruption;
    if corrupt { StoreFault::Corrupt } else { fault_in(error.as_ref()) }
}

/// The same of an error that is only known by its text. The kind of an IO error is nowhere else.
pub fn fault_in(error: &str) -> StoreFault {
    let says = |texts: &[&str]| texts.iter().any(|text| error.contains(text));
    if says(&["No space left", "quota exceeded"]) {
        StoreFault::Full
    } else if says(&["Too many open files", "File too large", "Cannot allocate memory"]) {
        StoreFault::Limit
    } else if says(&["Corruption"])
        || (says(&["While pread", "random read"]) && says(&["Input/output error", "No such file"]))
    {
        // A sector that the disk cannot read, and a table that is gone, are damage as much as a flipped bit.
        StoreFault::Corrupt
    } else {
        StoreFault::Io
    }
}

/// Tells of damage once for each block and minute.
#[derive(Debug)]
pub struct Damage {
    data_dir: PathBuf,
    told: Mutex<Told<String>>,
    /// Reads and compactions that met some.
    pub met: Counter,
}

impl Damage {
    pub fn new(data_dir: PathBuf) -> Self {
        Self { data_dir, told: Mutex::default(), met: Counter::default() }
    }

    /// A read of rows in `[from, to)` failed.
    pub fn read_failed(&self, error: &str, family: Family, from: &[u8], to: &[u8]) {
        match fault_in(error) {
            StoreFault::Corrupt => {
                self.met.add(1);
                let whose = whose(family, from);
                if self.is_due(&place(error).unwrap_or_else(|| whose.clone())) {
                    let error = located(error, &self.data_dir.join("db"), from, to);
                    tracing::error!(
                        "damage on the disk: {error}. It is met by what belongs to {whose}: that is refused, everything else \
                         goes on. {}",
                        self.remedy(&error)
                    );
                }
            }
            StoreFault::Limit => {
                if self.is_due("limit") {
                    tracing::error!(
                        "a read from the database failed for want of files, and is tried again: {error}. {RAISE}"
                    );
                }
            }
            StoreFault::Io | StoreFault::Full => {
                if self.is_due(error) {
                    tracing::error!("a read from the database failed, and is tried again: {error}");
                }
            }
        }
    }

    /// A compaction met it: the tables of these families are merged no more.
    pub fn compaction_failed(&self, error: &str, families: &str) {
        self.met.add(1);
        tracing::error!(
            "damage on the disk, met while tables were merged: {error}. Nothing new is lost, and the server goes on; but the \
             tables of `{families}` are not merged any more before the next start, so that reading becomes slower and the folder \
             larger day by day. {}",
            self.remedy(error)
        );
    }

    fn is_due(&self, what: &str) -> bool {
        lock(&self.told).is_due(what.to_owned(), Instant::now())
    }

    /// What keeps the most.
    fn remedy(&self, error: &str) -> String {
        let dir = self.data_dir.display();
        let mut text = format!(
            "Look at the system log for errors of the disk. Stop the server, keep a copy of {dir}, and run `wukongim check-data \
             {dir}`: it lists what is affected. "
        );
        // Writing to a string does not fail.
        let _ = match file(error) {
            Some(file) => write!(
                text,
                "If a backup holds {file} with the same size, put that file back: nothing is lost then, because tables never \
                 change. If none does: {LOST}."
            ),
            None => write!(text, "{LOST}."),
        };
        text
    }
}

/// The error of a read of rows in `[from, to)`, with the file that it is about.
pub fn located(error: &str, db: &Path, from: &[u8], to: &[u8]) -> String {
    let found = if place(error).is_none() { blobs::damaged(db, from, to).ok().flatten() } else { None };
    found.map_or_else(|| error.to_owned(), |(file, at)| format!("{error} in {} offset {at}", file.display()))
}

/// How to get more files.
pub const RAISE: &str =
    "Raise the limit: `ulimit -n` in the shell, LimitNOFILE= in the systemd unit, --ulimit nofile= of a container.";

/// The file that an error names, as `/data/db/000012.sst`, and behind it the offset, if there is one.
fn named(error: &str) -> Option<(&str, &str)> {
    let end = [".sst", ".blob"].iter().find_map(|end| Some(error.find(end)? + end.len()))?;
    let from = error[..end].find('/')?;
    let offset = error[end..].strip_prefix(" offset ").map_or(0, |rest| {
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        " offset ".len() + digits
    });
    Some((&error[from..end], &error[end..end + offset]))
}

/// What tells one block from another.
fn place(error: &str) -> Option<String> {
    named(error).map(|(file, offset)| format!("{file}{offset}"))
}

/// The file that an error names.
pub fn file(error: &str) -> Option<&str> {
    named(error).map(|(file, _)| file)
}

/// In words, whose rows these are.
fn whose(family: Family, key: &[u8]) -> String {
    let Some(slot) = key.first_chunk().map(|slot| u16::from_be_bytes(*slot)) else { return "all".to_owned() };
    if slot == NODE_SLOT.0 {
        return "the node itself".to_owned();
    }
    let number = |at: usize| key.get(at..at + 8)?.try_into().ok().map(u64::from_be_bytes);
    let log = |no: Option<u64>| no.map(|no| format!("the channel with log number {no}, slot {slot}"));
    let named = match (family, key.get(2).copied()) {
        (Family::Log | Family::Marks, _) => log(number(2)),
        (Family::Index, Some(table::DEDUP | table::SENDER | table::AUDIENCE)) => log(number(3)),
        (Family::Raft, Some(table::HEAD | table::DIRTY))
        | (Family::Meta, Some(table::ASSIGNMENT | table::CHANNEL_META | table::RECORD)) => {
            let channel = keys::parse_channel(&Bytes::copy_from_slice(key));
            channel.map(|c| format!("channel {} (type {}), slot {slot}", c.id, c.kind))
        }
        _ => None,
    };
    named.unwrap_or_else(|| format!("slot {slot}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_taken_for_what_they_are() {
        let sums = "Corruption: block checksum mismatch: stored = 1, computed = 2, type = 4  in /data/db/000012.sst offset 4096 size 4000";
        let sector = "IO error: While pread offset 0 len 4096: /data/db/000012.sst: Input/output error";
        let gone = "IO error: No such file or directory: While open a file for random read: /data/db/000012.sst: No such file or directory";
        let files = "IO error: While open a file for random read: /data/db/000012.sst: Too many open files";
        let full =
            "IO error: No space left on device: While appending to file: /data/db/000013.log: No space left on device";
        let write = "IO error: While fdatasync: /data/db/000013.log: Input/output error";
        let faults = [sums, sector, gone, files, full, write].map(fault_in);
        use StoreFault::{Corrupt, Full, Io, Limit};
        assert_eq!(faults, [Corrupt, Corrupt, Corrupt, Limit, Full, Io]);
        assert_eq!(place(sums).as_deref(), Some("/data/db/000012.sst offset 4096"));
        assert_eq!(file(sector), Some("/data/db/000012.sst"));
        assert_eq!(file("Corruption: in /a place/db/000012.sst offset 4"), Some("/a place/db/000012.sst"));
        assert_eq!(place("Corruption: Blob CRC mismatch"), None);
    }

    #[test]
    fn a_block_is_told_once() {
        let damage = Damage::new("/data".into());
        let at = |offset| format!("Corruption: block checksum mismatch in /data/db/000012.sst offset {offset} size 9");
        for n in 0..100 {
            damage.read_failed(&at(n % 2), Family::Meta, &[0, 1, 0x10], &[0, 1, 0x11]);
        }
        assert!(!damage.is_due("/data/db/000012.sst offset 1") && damage.is_due("/data/db/000012.sst offset 2"));
    }

    #[test]
    fn rows_are_told_by_their_owners() {
        assert_eq!(
            whose(Family::Log, &keys::log(wukong_api::ids::SlotId(7), wukong_api::ids::ChannelNo(9), 1)),
            "the channel with log number 9, slot 7"
        );
        assert_eq!(whose(Family::Meta, &[0, 7, table::DEVICE]), "slot 7");
        assert_eq!(whose(Family::Raft, &[0xff, 0xff, table::ID_BLOCK]), "the node itself");
    }
}
