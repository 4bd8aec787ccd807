//! Damage that is met while the server runs: which errors of RocksDB mean it, and how an operator is told.

use crate::blobs;
use crate::error::DATA_LOSS_REMEDY;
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
use wukong_util::log_limiter::LogLimiter;

/// What a failure of RocksDB means to the core. For reads: a write that fails is unwritten, whatever the reason.
pub fn classify_error(error: &rocksdb::Error) -> StoreFault {
    let corrupt = error.kind() == ErrorKind::Corruption;
    if corrupt { StoreFault::Corrupt } else { classify_error_text(error.as_ref()) }
}

/// The same of an error that is only known by its text. The kind of an IO error is nowhere else.
pub fn classify_error_text(error: &str) -> StoreFault {
    let contains_any = |texts: &[&str]| texts.iter().any(|text| error.contains(text));
    if contains_any(&["No space left", "quota exceeded"]) {
        StoreFault::Full
    } else if contains_any(&["Too many open files", "File too large", "Cannot allocate memory"]) {
        StoreFault::ResourceLimit
    } else if contains_any(&["Corruption"])
        || (contains_any(&["While pread", "random read"]) && contains_any(&["Input/output error", "No such file"]))
    {
        // A sector that the disk cannot read, and a table that is gone, are damage as much as a flipped bit.
        StoreFault::Corrupt
    } else {
        StoreFault::Io
    }
}

/// Tells of damage once for each block and minute.
#[derive(Debug)]
pub struct CorruptionReporter {
    data_dir: PathBuf,
    log_limiter: Mutex<LogLimiter<String>>,
    /// Reads and compactions that met some.
    pub errors: Counter,
}

impl CorruptionReporter {
    pub fn new(data_dir: PathBuf) -> Self {
        Self { data_dir, log_limiter: Mutex::default(), errors: Counter::default() }
    }

    /// A read of rows in `[from, to)` failed.
    pub fn report_read_error(&self, error: &str, family: Family, from: &[u8], to: &[u8]) {
        match classify_error_text(error) {
            StoreFault::Corrupt => {
                self.errors.add(1);
                let scope = describe_key_scope(family, from);
                if self.should_log(&error_location(error).unwrap_or_else(|| scope.clone())) {
                    let error = add_error_location(error, &self.data_dir.join("db"), from, to);
                    tracing::error!(
                        "damage on the disk: {error}. It is met by what belongs to {scope}: that is refused, everything else \
                         goes on. {}",
                        self.remedy(&error)
                    );
                }
            }
            StoreFault::ResourceLimit => {
                if self.should_log("limit") {
                    tracing::error!(
                        "a read from the database failed for want of files, and is tried again: {error}. {RAISE_FD_LIMIT_HINT}"
                    );
                }
            }
            StoreFault::Io | StoreFault::Full => {
                if self.should_log(error) {
                    tracing::error!("a read from the database failed, and is tried again: {error}");
                }
            }
        }
    }

    /// A compaction met it: the tables of these families are merged no more.
    pub fn report_compaction_error(&self, error: &str, families: &str) {
        self.errors.add(1);
        tracing::error!(
            "damage on the disk, met while tables were merged: {error}. Nothing new is lost, and the server goes on; but the \
             tables of `{families}` are not merged any more before the next start, so that reading becomes slower and the folder \
             larger day by day. {}",
            self.remedy(error)
        );
    }

    fn should_log(&self, log_key: &str) -> bool {
        lock(&self.log_limiter).should_log(log_key.to_owned(), Instant::now())
    }

    /// What keeps the most.
    fn remedy(&self, error: &str) -> String {
        let dir = self.data_dir.display();
        let mut text = format!(
            "Look at the system log for errors of the disk. Stop the server, keep a copy of {dir}, and run `wukongim check-data \
             {dir}`: it lists what is affected. "
        );
        // Writing to a string does not fail.
        let _ = match error_file(error) {
            Some(file) => write!(
                text,
                "If a backup holds {file} with the same size, put that file back: nothing is lost then, because tables never \
                 change. If none does: {DATA_LOSS_REMEDY}."
            ),
            None => write!(text, "{DATA_LOSS_REMEDY}."),
        };
        text
    }
}

/// The error of a read of rows in `[from, to)`, with the file that it is about.
pub fn add_error_location(error: &str, db: &Path, from: &[u8], to: &[u8]) -> String {
    let found =
        if error_location(error).is_none() { blobs::find_corrupt_record(db, from, to).ok().flatten() } else { None };
    found.map_or_else(|| error.to_owned(), |(file, offset)| format!("{error} in {} offset {offset}", file.display()))
}

/// How to get more files.
pub const RAISE_FD_LIMIT_HINT: &str =
    "Raise the limit: `ulimit -n` in the shell, LimitNOFILE= in the systemd unit, --ulimit nofile= of a container.";

/// The file that an error names, as `/data/db/000012.sst`, and behind it the offset, if there is one.
fn parse_file_and_offset(error: &str) -> Option<(&str, &str)> {
    let end = [".sst", ".blob"].iter().find_map(|end| Some(error.find(end)? + end.len()))?;
    let from = error[..end].find('/')?;
    let offset = error[end..].strip_prefix(" offset ").map_or(0, |rest| {
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        " offset ".len() + digits
    });
    Some((&error[from..end], &error[end..end + offset]))
}

/// What tells one block from another.
fn error_location(error: &str) -> Option<String> {
    parse_file_and_offset(error).map(|(file, offset)| format!("{file}{offset}"))
}

/// The file that an error names.
pub fn error_file(error: &str) -> Option<&str> {
    parse_file_and_offset(error).map(|(file, _)| file)
}

/// In words, whose rows these are.
fn describe_key_scope(family: Family, key: &[u8]) -> String {
    let Some(slot) = key.first_chunk().map(|slot| u16::from_be_bytes(*slot)) else { return "all".to_owned() };
    if slot == NODE_SLOT.0 {
        return "the node itself".to_owned();
    }
    let read_u64 = |offset: usize| key.get(offset..offset + 8)?.try_into().ok().map(u64::from_be_bytes);
    let describe_log = |channel_no: Option<u64>| {
        channel_no.map(|channel_no| format!("the channel with log number {channel_no}, slot {slot}"))
    };
    let description = match (family, key.get(2).copied()) {
        (Family::Log | Family::EpochMarkers, _) => describe_log(read_u64(2)),
        (Family::Index, Some(table::DEDUP | table::SENDER | table::AUDIENCE)) => describe_log(read_u64(3)),
        (Family::Raft, Some(table::HEAD | table::DIRTY))
        | (Family::Meta, Some(table::ASSIGNMENT | table::CHANNEL_META | table::RECORD)) => {
            let channel = keys::parse_channel(&Bytes::copy_from_slice(key));
            channel.map(|c| format!("channel {} (type {}), slot {slot}", c.id, c.kind))
        }
        _ => None,
    };
    description.unwrap_or_else(|| format!("slot {slot}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rocksdb_errors_are_classified_and_located() {
        let checksum_mismatch = "Corruption: block checksum mismatch: stored = 1, computed = 2, type = 4  in /data/db/000012.sst offset 4096 size 4000";
        let bad_sector = "IO error: While pread offset 0 len 4096: /data/db/000012.sst: Input/output error";
        let missing_file = "IO error: No such file or directory: While open a file for random read: /data/db/000012.sst: No such file or directory";
        let fd_limit = "IO error: While open a file for random read: /data/db/000012.sst: Too many open files";
        let disk_full =
            "IO error: No space left on device: While appending to file: /data/db/000013.log: No space left on device";
        let sync_failure = "IO error: While fdatasync: /data/db/000013.log: Input/output error";
        let faults =
            [checksum_mismatch, bad_sector, missing_file, fd_limit, disk_full, sync_failure].map(classify_error_text);
        use StoreFault::{Corrupt, Full, Io, ResourceLimit};
        assert_eq!(faults, [Corrupt, Corrupt, Corrupt, ResourceLimit, Full, Io]);
        assert_eq!(error_location(checksum_mismatch).as_deref(), Some("/data/db/000012.sst offset 4096"));
        assert_eq!(error_file(bad_sector), Some("/data/db/000012.sst"));
        assert_eq!(error_file("Corruption: in /a place/db/000012.sst offset 4"), Some("/a place/db/000012.sst"));
        assert_eq!(error_location("Corruption: Blob CRC mismatch"), None);
    }

    #[test]
    fn corrupt_block_is_logged_once() {
        let reporter = CorruptionReporter::new("/data".into());
        let error_at =
            |offset| format!("Corruption: block checksum mismatch in /data/db/000012.sst offset {offset} size 9");
        for n in 0..100 {
            reporter.report_read_error(&error_at(n % 2), Family::Meta, &[0, 1, 0x10], &[0, 1, 0x11]);
        }
        assert!(
            !reporter.should_log("/data/db/000012.sst offset 1") && reporter.should_log("/data/db/000012.sst offset 2")
        );
    }

    #[test]
    fn key_scope_names_channel_slot_or_node() {
        assert_eq!(
            describe_key_scope(Family::Log, &keys::log(wukong_api::ids::SlotId(7), wukong_api::ids::ChannelNo(9), 1)),
            "the channel with log number 9, slot 7"
        );
        assert_eq!(describe_key_scope(Family::Meta, &[0, 7, table::DEVICE]), "slot 7");
        assert_eq!(describe_key_scope(Family::Raft, &[0xff, 0xff, table::ID_BLOCK]), "the node itself");
    }
}
