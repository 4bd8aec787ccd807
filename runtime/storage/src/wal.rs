//! Looks through the WAL before RocksDB replays it (cluster-and-raft 4.25).
//!
//! RocksDB's own recovery (11.8, TolerateCorruptedTailRecords) is not strict enough in one place and too strict in another. It
//! skips blocks of zeros and stops without an error at a damaged length near the end of a file, so acknowledged records can
//! vanish without a word. It refuses a last record whose length reached the disk before its content, which is what an honest
//! power cut may leave behind. And some damage keeps it from ever being done.
//!
//! The storage thread never has more than one unsynced batch in the WAL ([`crate::engine`]). So whatever is damaged was
//! synced, except the last record of the last file. If that one is damaged and nothing valid begins behind it, and the
//! floor does not reach beyond it, it was never acknowledged and is cut off. Anything else is damage.

use crate::error::OpenError;
use crate::synced_seq::accept_loss_hint;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

mod crc32c;
mod log;

pub use crc32c::crc32c;
pub use log::unmask_crc;
use log::{ScanOutcome, WalScanner};

/// What the WAL holds.
#[derive(Debug, Default)]
pub struct WalReport {
    pub files: usize,
    pub bytes: u64,
    /// Last sequence number in it; `None` when it has no record.
    pub last_seq: Option<u64>,
    pub torn: Option<TornTail>,
}

/// A last record that is not whole and was never acknowledged. RocksDB must not see it.
#[derive(Debug)]
pub struct TornTail {
    pub file: PathBuf,
    /// Where it begins.
    pub offset: u64,
    pub bytes: u64,
    pub reason: &'static str,
}

/// Checks all WAL files of the database. Changes nothing.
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
            // RocksDB knows how long the older files are, and refuses one that was cut.
            return Err(corruption_error("and more of the log follows in the next file", None));
        }
        if let Some(valid_offset) = bad_record.next_valid_offset {
            let hint = format!(
                "truncate -s {} {}, and {}",
                bad_record.offset,
                path.display(),
                accept_loss_hint(synced_seq_path)
            );
            return Err(corruption_error(&format!("and valid records again from byte {valid_offset}"), Some(hint)));
        }
        if let Some(last) = report.last_seq.filter(|last| *last < synced_seq) {
            let detail = format!("behind sequence number {last}, but everything up to {synced_seq} was synced");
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
    /// Cuts it off.
    pub fn truncate(&self) -> Result<(), OpenError> {
        let truncate = || {
            let file = File::options().write(true).open(&self.file)?;
            file.set_len(self.offset)?;
            file.sync_all()
        };
        truncate().map_err(OpenError::io(format!("cut the torn end off {}", self.file.display())))?;
        tracing::warn!(
            file = %self.file.display(), at = self.offset, bytes = self.bytes, what = self.reason,
            "cut off the last record of the log: it was being written when the power failed and was never acknowledged"
        );
        Ok(())
    }

    /// Makes a folder of the log as it is without the torn record, for a reader that may change nothing.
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

/// WAL files, oldest first.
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
    let mut buffer = vec![0; 32 * log::BLOCK_BYTES];
    loop {
        let n = read_full(&mut file, &mut buffer)?;
        for block in buffer[..n].chunks(log::BLOCK_BYTES) {
            scan.feed_block(block);
        }
        // A short read ends on a short block; a full one may still be the last.
        if n < buffer.len() || scan.is_done() {
            scan.finish();
            return Ok(scan);
        }
    }
}

fn read_full(file: &mut File, buffer: &mut [u8]) -> io::Result<usize> {
    let mut n = 0;
    while n < buffer.len() {
        match file.read(&mut buffer[n..]) {
            Ok(0) => break,
            Ok(count) => n += count,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(n)
}
