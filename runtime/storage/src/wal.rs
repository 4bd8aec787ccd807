//! Validates the WAL before RocksDB replays it (cluster-and-raft 4.25).
//!
//! RocksDB's own recovery (version 11.8, `TolerateCorruptedTailRecords`) is not sufficient:
//! - It skips zeroed blocks, and it stops without an error at a corrupt record length near the end of a file.
//!   Acknowledged records can therefore be lost silently.
//! - It refuses to open the database if the length of the last record reached the disk but its contents did not. A
//!   normal power loss can cause this.
//! - Some kinds of corruption make it run forever.
//!
//! A crash can affect only the batches after the last sync. Three things prove that a batch was synced:
//! - The *synced sequence number*, the highest sequence number that is known to be durable (see `synced_seq.rs`).
//! - The *sync marker* of a later batch: the highest sequence number that was synced when that batch was written.
//! - A later batch without a sync marker, because such a batch is written only after all others are synced.
//!
//! An invalid batch without such a proof starts a *torn tail*, and so does a missing batch at the end of a file. A torn
//! tail was never acknowledged, so it is truncated with all later batches. Any other invalid record is corruption.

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
    /// The torn tail, if there is one.
    pub torn: Option<TornTail>,
}

/// The unacknowledged end of the WAL, from its first invalid or missing batch. It must be removed before RocksDB
/// replays the WAL.
#[derive(Debug)]
pub struct TornTail {
    pub file: PathBuf,
    /// The byte offset at which the tail starts.
    pub offset: u64,
    /// The number of bytes from `offset` to the end of the WAL.
    pub bytes: u64,
    /// A description of the invalid record, for the log message.
    pub reason: &'static str,
    /// The WAL files after `file`, which belong to the tail.
    newer_files: Vec<PathBuf>,
}

/// Checks all WAL files in `db` without modifying them. Fails on any invalid record other than a torn tail.
///
/// `seq_without` returns the last sequence number that the database would have without a tail. It is called only if
/// the batch before that tail may be in the SST files, and returns `u64::MAX` if the manifest lists the tail as synced.
pub fn check(
    db: &Path,
    synced_seq_path: &Path,
    synced_seq: u64,
    seq_without: impl Fn(&TornTail) -> Result<u64, OpenError>,
) -> Result<WalReport, OpenError> {
    let files = list_wal_files(db).map_err(OpenError::io(format!("list {}", db.display())))?;
    let scan = |path: &PathBuf| scan_file(path).map_err(OpenError::io(format!("read {}", path.display())));
    let scans = files.iter().map(scan).collect::<Result<Vec<_>, _>>()?;
    let total_bytes = |scans: &[WalScanner]| scans.iter().map(|scan| scan.bytes).sum::<u64>();
    let sync_marker = scans.iter().map(|scan| scan.sync_marker).max().unwrap_or(0);
    let tail_from = |n: usize, offset, reason| {
        let bytes = total_bytes(&scans[n..]) - offset;
        TornTail { file: files[n].clone(), offset, bytes, reason, newer_files: files[n + 1..].to_vec() }
    };
    let mut report = WalReport { files: files.len(), bytes: total_bytes(&scans), ..WalReport::default() };
    for (n, scan) in scans.iter().enumerate() {
        // An older file may have lost its end, or may be missing because its batches are in SST files.
        let previous_seq = scan.first_marked_seq.map_or(0, |first| first.saturating_sub(1));
        let is_gap = |last| last < previous_seq;
        if report.last_seq.map_or(is_gap(synced_seq.max(sync_marker)), is_gap) {
            let torn = tail_from(n, 0, "a gap in the sequence numbers");
            if seq_without(&torn)? < previous_seq {
                report.torn = Some(torn);
                break;
            }
        }
        report.last_seq = scan.last_seq.or(report.last_seq);
        let ScanOutcome::Corrupt(bad_record) = &scan.outcome else { continue };
        let torn = tail_from(n, bad_record.offset, bad_record.reason);
        let has_unmarked_file = scans[n + 1..].iter().any(|newer| newer.has_unmarked_batch);
        if let Some(valid_offset) = bad_record.next_valid_offset.or(has_unmarked_file.then_some(0)) {
            let detail = format!("followed by valid records from byte {valid_offset}");
            return Err(torn.to_error(db, &detail, torn.truncate_hint(synced_seq_path)));
        }
        report.torn = Some(torn);
        break;
    }
    let Some(torn) = &report.torn else { return Ok(report) };
    let last = match report.last_seq {
        Some(last) => last,
        None if sync_marker > 0 => seq_without(torn)?,
        // The caller compares the database with `synced_seq`.
        None => return Ok(report),
    };
    let proven_seq = synced_seq.max(sync_marker);
    if last < proven_seq {
        let detail = format!("after sequence number {last}, but all writes up to {proven_seq} were synced");
        let hint =
            if last < sync_marker { torn.truncate_hint(synced_seq_path) } else { accept_loss_hint(synced_seq_path) };
        return Err(torn.to_error(db, &detail, hint));
    }
    Ok(report)
}

impl TornTail {
    /// Returns the error for a tail that turns out to have been synced.
    fn to_error(&self, db: &Path, detail: &str, accept_loss_hint: String) -> OpenError {
        // Do not suggest truncating an older WAL file: RocksDB tracks their sizes and rejects a truncated one.
        let is_newest = self.newer_files.is_empty();
        let detail = if is_newest { detail } else { "followed by a newer WAL file" };
        OpenError::Corrupt {
            path: db.to_path_buf(),
            reason: format!("{} has {} at byte {}, {detail}", self.file.display(), self.reason, self.offset),
            repair_hint: None,
            accept_loss_hint: is_newest.then_some(accept_loss_hint),
        }
    }

    /// Returns whether the tail includes a whole file or a closed one, whose synced size RocksDB may have recorded.
    pub const fn may_be_in_manifest(&self) -> bool {
        !self.newer_files.is_empty() || self.offset == 0
    }

    fn truncate_hint(&self, synced_seq_path: &Path) -> String {
        format!("truncate -s {} {}, and {}", self.offset, self.file.display(), accept_loss_hint(synced_seq_path))
    }

    /// Durably removes the tail from the WAL files.
    pub fn truncate(&self) -> Result<(), OpenError> {
        // Start at the end, so that the WAL has no new gap after another crash.
        for (path, length) in self.newer_files.iter().rev().map(|path| (path, 0)).chain([(&self.file, self.offset)]) {
            let truncate = || {
                let file = File::options().write(true).open(path)?;
                file.set_len(length)?;
                file.sync_all()
            };
            truncate().map_err(OpenError::io(format!("truncate the torn tail of {}", path.display())))?;
        }
        tracing::warn!(
            file = %self.file.display(), offset = self.offset, bytes = self.bytes, reason = self.reason,
            "truncated torn WAL tail; the write was interrupted by a crash or power loss and was never acknowledged"
        );
        Ok(())
    }

    /// Recreates the WAL without the tail in `target_dir`, so that the database can be opened read-only. The
    /// valid part of the torn file is copied, and the older WAL files are symlinked.
    pub fn copy_valid_wal(&self, target_dir: &Path) -> io::Result<()> {
        for file in list_wal_files(self.file.parent().unwrap_or(Path::new(".")))? {
            let name = file.file_name().unwrap_or_default();
            if file == self.file {
                let valid_prefix = File::open(&file)?.take(self.offset);
                io::copy(
                    &mut BufReader::with_capacity(1 << 20, valid_prefix),
                    &mut File::create(target_dir.join(name))?,
                )?;
            } else if !self.newer_files.contains(&file) {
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
