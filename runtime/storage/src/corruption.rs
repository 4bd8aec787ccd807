//! Classifies RocksDB errors, and logs data corruption that is detected while the server is running.

use crate::DATA_LOSS_REMEDY;
use crate::blobs;
use crate::stats::Counter;
use bytes::Bytes;
use rocksdb::ErrorKind;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};
use std::time::Instant;
use wukong_api::error::StoreFault;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_util::log_limiter::LogLimiter;
use wukong_util::sync::lock;

/// Converts a RocksDB error into the fault that is reported to a shard.
///
/// `StoreFault::Corrupt` is only meaningful for reads. If this function returns it for a write or sync error, the
/// storage thread reports `StoreFault::Io` instead.
pub fn classify_error(error: &rocksdb::Error) -> StoreFault {
    let corrupt = error.kind() == ErrorKind::Corruption;
    if corrupt { StoreFault::Corrupt } else { classify_error_text(error.as_ref()) }
}

/// Classifies a RocksDB error by its message text, which is the only place where RocksDB gives the cause of an I/O
/// error.
pub fn classify_error_text(error: &str) -> StoreFault {
    let contains_any = |texts: &[&str]| texts.iter().any(|text| error.contains(text));
    if contains_any(&["No space left", "quota exceeded"]) {
        StoreFault::Full
    } else if contains_any(&["Too many open files", "File too large", "Cannot allocate memory"]) {
        StoreFault::ResourceLimit
    } else if contains_any(&["Corruption"])
        || (contains_any(&["While pread", "random read"]) && contains_any(&["Input/output error", "No such file"]))
    {
        // An unreadable sector or a missing SST file is data corruption, just like a checksum mismatch.
        StoreFault::Corrupt
    } else {
        StoreFault::Io
    }
}

/// A callback that is called when the scrub or a compaction has found corruption. It must not block.
pub type OnCorruption = Box<dyn Fn() + Send + Sync>;

/// Logs the errors of reads, compactions and the scrub. Failed reads of the same corrupt block are logged at most once
/// per minute.
pub struct CorruptionReporter {
    data_dir: PathBuf,
    log_limiter: Mutex<LogLimiter<String>>,
    /// Notifies the shards of the corruption that no read of theirs has found.
    on_corruption: OnceLock<OnCorruption>,
    /// The number of reads, compactions and file checks of the scrub that detected corruption.
    pub errors: Counter,
}

impl CorruptionReporter {
    pub fn new(data_dir: PathBuf) -> Self {
        Self { data_dir, log_limiter: Mutex::default(), on_corruption: OnceLock::new(), errors: Counter::default() }
    }

    /// Sets the callback, and calls it if corruption has already been found.
    pub fn watch(&self, on_corruption: OnCorruption) {
        let on_corruption = self.on_corruption.get_or_init(|| on_corruption);
        if self.errors.get() > 0 {
            on_corruption();
        }
    }

    fn count_and_notify(&self) {
        self.errors.add(1);
        if let Some(on_corruption) = self.on_corruption.get() {
            on_corruption();
        }
    }

    /// Reports a file that the scrub has found corrupt. `error` starts with the path of the file.
    pub fn report_scrub_error(&self, error: &str) {
        tracing::error!(%error, remedy = %self.remedy(error), "the scrub found data corruption");
        self.count_and_notify();
    }

    /// Reports a failed read of the keys `[from, to)`.
    pub fn report_read_error(&self, error: &str, family: Family, from: &[u8], to: &[u8]) {
        match classify_error_text(error) {
            StoreFault::Corrupt => {
                self.errors.add(1);
                let scope = describe_key_scope(family, from);
                if self.should_log(&error_location(error).unwrap_or_else(|| scope.clone())) {
                    let error = add_error_location(error, &self.data_dir.join("db"), from, to);
                    let remedy = self.remedy(&error);
                    tracing::error!(%error, %scope, %remedy, "data corruption; rejecting requests that need this data");
                }
            }
            StoreFault::ResourceLimit => {
                if self.should_log("limit") {
                    tracing::error!(
                        %error,
                        remedy = %RAISE_FD_LIMIT_HINT,
                        "database read hit a resource limit and will be retried"
                    );
                }
            }
            StoreFault::Io | StoreFault::Full => {
                if self.should_log(error) {
                    tracing::error!(%error, "database read failed and will be retried");
                }
            }
        }
    }

    /// Reports that a compaction detected corruption, and that automatic compaction is now disabled for the column
    /// families in `families`.
    pub fn report_compaction_error(&self, error: &str, families: &str) {
        self.count_and_notify();
        tracing::error!(
            %error,
            column_families = families,
            remedy = %self.remedy(error),
            "compaction found data corruption and is disabled for these column families until restart; the server \
             keeps running and new writes are safe, but reads will get slower and disk usage will grow"
        );
    }

    fn should_log(&self, log_key: &str) -> bool {
        lock(&self.log_limiter).should_log(log_key.to_owned(), Instant::now())
    }

    /// Returns recovery instructions for the operator, starting with the option that loses the least data.
    fn remedy(&self, error: &str) -> String {
        let dir = self.data_dir.display();
        let mut text = format!(
            "Check the system log for disk errors. Stop the server, make a copy of {dir}, and run `wukongim \
             check-data {dir}` to list the affected data. "
        );
        // Writing to a `String` cannot fail.
        let _ = match error_file(error) {
            Some(file) => write!(
                text,
                "If a copy of the data directory has {file} with the same size, restore that file. SST and blob \
                 files are immutable, so no data is lost. Otherwise, do the following. {DATA_LOSS_REMEDY}."
            ),
            None => write!(text, "{DATA_LOSS_REMEDY}."),
        };
        text
    }
}

/// Adds the corrupt file and offset to `error`, which is the message of a failed read of the keys `[from, to)`.
///
/// If the message does not name a file, this function searches the blob files in the database directory `db`. The
/// message is returned unchanged if it already names a file, or if the search finds nothing.
pub fn add_error_location(error: &str, db: &Path, from: &[u8], to: &[u8]) -> String {
    let found =
        if error_location(error).is_none() { blobs::find_corrupt_record(db, from, to).ok().flatten() } else { None };
    found.map_or_else(|| error.to_owned(), |(file, offset)| format!("{error} in {} offset {offset}", file.display()))
}

/// Instructions for raising the file descriptor limit.
pub const RAISE_FD_LIMIT_HINT: &str = "Raise the open file limit: `ulimit -n` in a shell, LimitNOFILE= in a systemd \
    unit, or --ulimit nofile= for a container.";

/// Extracts the SST or blob file path and the offset text from an error message, for example
/// `("/data/db/000012.sst", " offset 4096")`. The offset text is empty if the message has no offset.
fn parse_file_and_offset(error: &str) -> Option<(&str, &str)> {
    let end = [".sst", ".blob"].iter().find_map(|end| Some(error.find(end)? + end.len()))?;
    let from = error[..end].find('/')?;
    let offset_text_len = error[end..].strip_prefix(" offset ").map_or(0, |rest| {
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        " offset ".len() + digits
    });
    Some((&error[from..end], &error[end..end + offset_text_len]))
}

/// Returns the file and offset in an error message, which together identify the corrupt block.
fn error_location(error: &str) -> Option<String> {
    parse_file_and_offset(error).map(|(file, offset)| format!("{file}{offset}"))
}

/// Returns the path of the SST or blob file in an error message.
pub fn error_file(error: &str) -> Option<&str> {
    parse_file_and_offset(error).map(|(file, _)| file)
}

/// Describes the channel, slot or node that `key` belongs to, for log messages.
fn describe_key_scope(family: Family, key: &[u8]) -> String {
    let Some(slot) = key.first_chunk().map(|slot| u16::from_be_bytes(*slot)) else { return "all data".to_owned() };
    if slot == NODE_SLOT.0 {
        return "node metadata".to_owned();
    }
    let read_u64 = |offset: usize| key.get(offset..offset + 8)?.try_into().ok().map(u64::from_be_bytes);
    let describe_log =
        |channel_no: Option<u64>| channel_no.map(|channel_no| format!("channel number {channel_no}, slot {slot}"));
    // A key starts with a 2-byte slot id. In most column families, a 1-byte table id follows. Keys of a channel's log
    // and indexes continue with an 8-byte channel number.
    let description = match (family, key.get(2).copied()) {
        (Family::Log | Family::EpochMarkers, _) => describe_log(read_u64(2)),
        (Family::Index, Some(table::DEDUP | table::SENDER | table::AUDIENCE | table::LOG_IDENTITY)) => {
            describe_log(read_u64(3))
        }
        (Family::Raft, Some(table::HEAD | table::DIRTY))
        | (Family::Meta, Some(table::GENERATION | table::CHANNEL_META | table::RECORD)) => {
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
        let checksum_mismatch = "Corruption: block checksum mismatch: stored = 1, computed = 2, type = 4  in \
            /data/db/000012.sst offset 4096 size 4000";
        let bad_sector = "IO error: While pread offset 0 len 4096: /data/db/000012.sst: Input/output error";
        let missing_file = "IO error: No such file or directory: While open a file for random read: \
            /data/db/000012.sst: No such file or directory";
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
            "channel number 9, slot 7"
        );
        assert_eq!(describe_key_scope(Family::Meta, &[0, 7, table::DEVICE]), "slot 7");
        assert_eq!(describe_key_scope(Family::Raft, &[0xff, 0xff, table::ID_BLOCK]), "node metadata");
    }
}
