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
use crate::floor::forget;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

mod crc32c;
mod log;

pub use crc32c::crc32c;
pub use log::unmasked;
use log::{Scan, Stop};

/// What the WAL holds.
#[derive(Debug, Default)]
pub struct Report {
    pub files: usize,
    pub bytes: u64,
    /// Last sequence number in it; `None` when it has no record.
    pub last_seq: Option<u64>,
    pub torn: Option<Torn>,
}

/// A last record that is not whole and was never acknowledged. RocksDB must not see it.
#[derive(Debug)]
pub struct Torn {
    pub file: PathBuf,
    /// Where it begins.
    pub at: u64,
    pub bytes: u64,
    pub what: &'static str,
}

/// Checks all WAL files of the database. Changes nothing.
pub fn check(db: &Path, floor_file: &Path, floor: u64) -> Result<Report, OpenError> {
    let files = files(db).map_err(OpenError::io(format!("list {}", db.display())))?;
    let mut report = Report { files: files.len(), ..Report::default() };
    for (n, path) in files.iter().enumerate() {
        let scan = scan(path).map_err(OpenError::io(format!("read {}", path.display())))?;
        report.bytes += scan.bytes;
        report.last_seq = scan.last_seq.or(report.last_seq);
        let Stop::Bad(bad) = scan.stop else { continue };
        let damaged = |then: &str, accept: Option<String>| OpenError::Damaged {
            path: db.to_path_buf(),
            why: format!("{} has {} at byte {}, {then}", path.display(), bad.what, bad.at),
            mend: None,
            accept,
        };
        if n + 1 < files.len() {
            // RocksDB knows how long the older files are, and refuses one that was cut.
            return Err(damaged("and more of the log follows in the next file", None));
        }
        if let Some(after) = bad.valid_after {
            let cut = format!("truncate -s {} {}, and {}", bad.at, path.display(), forget(floor_file));
            return Err(damaged(&format!("and valid records again from byte {after}"), Some(cut)));
        }
        if let Some(last) = report.last_seq.filter(|last| *last < floor) {
            let then = format!("behind sequence number {last}, but everything up to {floor} was synced");
            return Err(damaged(&then, Some(forget(floor_file))));
        }
        report.torn = Some(Torn { file: path.clone(), at: bad.at, bytes: scan.bytes - bad.at, what: bad.what });
    }
    Ok(report)
}

impl Torn {
    /// Cuts it off.
    pub fn cut(&self) -> Result<(), OpenError> {
        let cut = || {
            let file = File::options().write(true).open(&self.file)?;
            file.set_len(self.at)?;
            file.sync_all()
        };
        cut().map_err(OpenError::io(format!("cut the torn end off {}", self.file.display())))?;
        tracing::warn!(
            file = %self.file.display(), at = self.at, bytes = self.bytes, what = self.what,
            "cut off the last record of the log: it was being written when the power failed and was never acknowledged"
        );
        Ok(())
    }

    /// Makes a folder of the log as it is without the torn record, for a reader that may change nothing.
    pub fn spare(&self, aside: &Path) -> io::Result<()> {
        for file in files(self.file.parent().unwrap_or(Path::new(".")))? {
            let name = file.file_name().unwrap_or_default();
            if file == self.file {
                let whole = File::open(&file)?.take(self.at);
                io::copy(&mut BufReader::with_capacity(1 << 20, whole), &mut File::create(aside.join(name))?)?;
            } else {
                symlink(fs::canonicalize(&file)?, aside.join(name))?;
            }
        }
        Ok(())
    }
}

/// WAL files, oldest first.
fn files(db: &Path) -> io::Result<Vec<PathBuf>> {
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

fn scan(path: &Path) -> io::Result<Scan> {
    let mut file = File::open(path)?;
    let mut scan = Scan::default();
    let mut buffer = vec![0; 32 * log::BLOCK];
    loop {
        let n = fill(&mut file, &mut buffer)?;
        for block in buffer[..n].chunks(log::BLOCK) {
            scan.block(block);
        }
        // A short read ends on a short block; a full one may still be the last.
        if n < buffer.len() || scan.is_decided() {
            scan.end();
            return Ok(scan);
        }
    }
}

fn fill(file: &mut File, buffer: &mut [u8]) -> io::Result<usize> {
    let mut n = 0;
    while n < buffer.len() {
        match file.read(&mut buffer[n..]) {
            Ok(0) => break,
            Ok(more) => n += more,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(n)
}
