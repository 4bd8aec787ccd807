//! Validates the WAL before RocksDB replays it (cluster-and-raft 4.25).
//!
//! RocksDB's own recovery (version 11.8, `TolerateCorruptedTailRecords`) is not sufficient:
//! - It skips zeroed blocks, and it stops without an error at a corrupt record length near the end of a file.
//!   Acknowledged records can therefore be lost silently.
//! - It refuses to open the database if the length of the last record reached the disk but its contents did not. A
//!   normal power loss can cause this.
//! - Some kinds of corruption make it run forever.
//!
//! The WAL never has more than one unsynced batch (see [`crate::engine`]), so only the last batch of the last file can
//! be unsynced. An invalid record in the last file is a *torn tail* if both of these conditions hold:
//! - No valid record after it starts another batch.
//! - It comes after the *synced sequence number*, the highest sequence number that is known to be durable (see
//!   `synced_seq.rs`).
//!
//! A torn tail was never acknowledged, so it is truncated. Any other invalid record is corruption.

use crate::OpenError;
use crate::synced_seq::accept_loss_hint;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

mod log;

pub use log::unmask_crc;
use log::{ScanOutcome, WalScanner};

/// The result of a successful WAL check.
#[derive(Debug, Default)]
pub struct WalReport {
    /// The number of WAL files.
    pub files: usize,
    /// The total number of bytes scanned.
    pub bytes: u64,
    /// The last sequence number in the WAL, or `None` if it has no records.
    pub last_seq: Option<u64>,
    /// The torn tail of the last file, if there is one.
    pub torn: Option<TornTail>,
}

/// An incomplete last WAL record that was never acknowledged. It must be removed before RocksDB replays the WAL.
#[derive(Debug)]
pub struct TornTail {
    pub file: PathBuf,
    /// The byte offset at which the record starts.
    pub offset: u64,
    /// The number of bytes from `offset` to the end of the file.
    pub bytes: u64,
    /// A description of the invalid record, for the log message.
    pub reason: &'static str,
}

/// Checks all WAL files in `db` without modifying them. Fails on any invalid record other than a torn tail.
pub fn check(db: &Path, synced_seq_path: &Path, synced_seq: u64) -> Result<WalReport, OpenError> {
    let files = list_wal_files(db).map_err(OpenError::io(format!("list {}", db.display())))?;
    let mut report = WalReport { files: files.len(), ..WalReport::default() };
    for (n, path) in files.iter().enumerate() {
        let scan = scan_file(path).map_err(OpenError::io(format!("read {}", path.display())))?;
        report.bytes += scan.bytes;
        report.last_seq = scan.last_seq.or(report.last_seq);
        let ScanOutcome::Corrupt(bad_record) = scan.outcome else { continue };
        let corruption_error = |detail: &str, accept_loss_hint: Option<String>| OpenError::Corrupt {
            path: db.to_path_buf(),
            reason: format!("{} has {} at byte {}, {detail}", path.display(), bad_record.reason, bad_record.offset),
            repair_hint: None,
            accept_loss_hint,
        };
        if n + 1 < files.len() {
            // Do not suggest truncating the file: RocksDB tracks the sizes of older WAL files and rejects a truncated
            // one.
            return Err(corruption_error("followed by a newer WAL file", None));
        }
        if let Some(valid_offset) = bad_record.next_valid_offset {
            let hint = format!(
                "truncate -s {} {}, and {}",
                bad_record.offset,
                path.display(),
                accept_loss_hint(synced_seq_path)
            );
            return Err(corruption_error(&format!("followed by valid records from byte {valid_offset}"), Some(hint)));
        }
        if let Some(last) = report.last_seq.filter(|last| *last < synced_seq) {
            let detail = format!("after sequence number {last}, but all writes up to {synced_seq} were synced");
            return Err(corruption_error(&detail, Some(accept_loss_hint(synced_seq_path))));
        }
        report.torn = Some(TornTail {
            file: path.clone(),
            offset: bad_record.offset,
            bytes: scan.bytes - bad_record.offset,
            reason: bad_record.reason,
        });
    }
    Ok(report)
}

impl TornTail {
    /// Durably truncates the WAL file at the start of the torn record.
    pub fn truncate(&self) -> Result<(), OpenError> {
        let truncate = || {
            let file = File::options().write(true).open(&self.file)?;
            file.set_len(self.offset)?;
            file.sync_all()
        };
        truncate().map_err(OpenError::io(format!("truncate the torn tail of {}", self.file.display())))?;
        tracing::warn!(
            file = %self.file.display(), offset = self.offset, bytes = self.bytes, reason = self.reason,
            "truncated torn WAL tail; the write was interrupted by a crash or power loss and was never acknowledged"
        );
        Ok(())
    }

    /// Recreates the WAL without the torn record in `target_dir`, so that the database can be opened read-only. The
    /// valid part of the torn file is copied, and the other WAL files are symlinked.
    pub fn copy_valid_wal(&self, target_dir: &Path) -> io::Result<()> {
        for file in list_wal_files(self.file.parent().unwrap_or(Path::new(".")))? {
            let name = file.file_name().unwrap_or_default();
            if file == self.file {
                let valid_prefix = File::open(&file)?.take(self.offset);
                io::copy(
                    &mut BufReader::with_capacity(1 << 20, valid_prefix),
                    &mut File::create(target_dir.join(name))?,
                )?;
            } else {
                symlink(fs::canonicalize(&file)?, target_dir.join(name))?;
            }
        }
        Ok(())
    }
}

/// Returns the WAL files in `db`, oldest first.
fn list_wal_files(db: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(db) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(e),
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let number = path.file_stem().and_then(|s| s.to_str()).and_then(|s| s.parse::<u64>().ok());
        if let (Some(number), Some("log")) = (number, path.extension().and_then(|e| e.to_str())) {
            found.push((number, path));
        }
    }
    found.sort_unstable();
    Ok(found.into_iter().map(|(_, path)| path).collect())
}

fn scan_file(path: &Path) -> io::Result<WalScanner> {
    let mut file = File::open(path)?;
    let mut scan = WalScanner::default();
    let chunk_bytes = 32 * log::BLOCK_BYTES;
    let mut buffer = Vec::with_capacity(chunk_bytes);
    loop {
        buffer.clear();
        let n = (&mut file).take(chunk_bytes as u64).read_to_end(&mut buffer)?;
        for block in buffer.chunks(log::BLOCK_BYTES) {
            scan.feed_block(block);
        }
        // A short read means end of file. After a full read, the next read may return 0 bytes.
        if n < chunk_bytes || scan.is_done() {
            scan.finish();
            return Ok(scan);
        }
    }
}
