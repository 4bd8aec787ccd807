//! The floor: the newest RocksDB sequence number that is known to be synced, kept beside the database.
//!
//! RocksDB cannot tell a WAL that was never written further from one that lost its end. The floor can: a database that
//! opens with a lower sequence number than the floor has lost what was acknowledged.
//!
//! It is written after each sync of the WAL and not synced with it, so it costs no sync of its own. It may lag, never lead,
//! because it only ever holds a number whose data is synced already:
//! - the process dies: the page cache keeps the last write, so the floor covers everything that was acknowledged;
//! - the power fails: the floor is at most [`SYNC_EVERY`] (and one batch) old, because it is synced that often while it moves,
//!   and at a clean close.
//!
//! Two slots, 4 KiB apart and written in turn, so that a torn write leaves the other one.

use crate::error::OpenError;
use crate::file::sync_dir;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How old the durable floor may be while writes go on.
pub const SYNC_EVERY: Duration = Duration::from_secs(3);

const MAGIC: [u8; 4] = *b"WKF1";
const SLOT: usize = 16;
const SLOTS_AT: [u64; 2] = [0, 4096];

#[derive(Debug)]
pub struct Floor {
    file: File,
    path: PathBuf,
    seq: u64,
    /// The slot that does not hold `seq`.
    next: usize,
    unsynced: bool,
    synced_at: Instant,
}

impl Floor {
    /// Opens the floor. A missing file starts at zero: deleting it is the way to accept a loss.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        let new = !path.exists();
        let doing = || format!("open {}", path.display());
        let mut options = File::options();
        let file =
            options.read(true).write(true).create(true).truncate(false).open(path).map_err(OpenError::io(doing()))?;
        let mut floor =
            Self { file, path: path.to_path_buf(), seq: 0, next: 0, unsynced: false, synced_at: Instant::now() };
        if new {
            floor.init().map_err(OpenError::io(doing()))?;
        }
        let slots = [read(&floor.file, 0), read(&floor.file, 1)];
        floor.next = usize::from(slots[0] >= slots[1]);
        floor.seq = slots.into_iter().flatten().max().ok_or_else(|| unreadable(path))?;
        Ok(floor)
    }

    /// The number in the file, which is only read; None: there is no file.
    pub fn peek(path: &Path) -> Result<Option<u64>, OpenError> {
        let file = match File::open(path) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(OpenError::io(format!("open {}", path.display()))(e)),
        };
        [read(&file, 0), read(&file, 1)].into_iter().flatten().max().map(Some).ok_or_else(|| unreadable(path))
    }

    fn init(&mut self) -> io::Result<()> {
        for at in SLOTS_AT {
            self.file.write_all_at(&encode(0), at)?;
        }
        self.file.sync_all()?;
        sync_dir(self.path.parent().unwrap_or(Path::new(".")))
    }

    /// Everything up to this sequence number was synced.
    pub const fn seq(&self) -> u64 {
        self.seq
    }

    /// Notes that everything up to `seq` is synced. Not durable by itself.
    pub fn record(&mut self, seq: u64) -> io::Result<()> {
        if seq > self.seq {
            self.file.write_all_at(&encode(seq), SLOTS_AT[self.next])?;
            self.seq = seq;
            self.next ^= 1;
            self.unsynced = true;
        }
        Ok(())
    }

    /// Makes the number durable when that is due.
    pub fn sync_if_due(&mut self) -> io::Result<()> {
        if self.unsynced && self.synced_at.elapsed() >= SYNC_EVERY { self.sync() } else { Ok(()) }
    }

    /// Makes the number durable.
    pub fn sync(&mut self) -> io::Result<()> {
        if self.unsynced {
            self.file.sync_data()?;
            self.unsynced = false;
        }
        self.synced_at = Instant::now();
        Ok(())
    }
}

/// Compares what the database opened with.
pub fn check(db: &Path, file: &Path, floor: u64, latest: u64) -> Result<(), OpenError> {
    if latest >= floor {
        return Ok(());
    }
    Err(OpenError::Damaged {
        path: db.to_path_buf(),
        why: format!(
            "it ends at sequence number {latest}, but {floor} was synced, so the newest {} rows are lost",
            floor - latest
        ),
        mend: None,
        accept: Some(forget(file)),
    })
}

/// How the loss of the newest rows is accepted.
pub fn forget(file: &Path) -> String {
    format!("delete {}, and the node starts with what is there", file.display())
}

fn read(file: &File, slot: usize) -> Option<u64> {
    let mut bytes = [0; SLOT];
    file.read_exact_at(&mut bytes, SLOTS_AT[slot]).ok()?;
    let seq = u64::from_be_bytes(bytes[4..12].try_into().ok()?);
    (encode(seq) == bytes).then_some(seq)
}

fn unreadable(path: &Path) -> OpenError {
    OpenError::Damaged {
        path: path.to_path_buf(),
        why: "neither copy of the number in it is readable. It only tells how far the log reached; nothing else is known to be wrong"
            .to_owned(),
        mend: Some(format!("delete {}; `wukongim check-data` then tells whether all else is whole", path.display())),
        accept: None,
    }
}

fn encode(seq: u64) -> [u8; SLOT] {
    let mut slot = [0; SLOT];
    slot[..4].copy_from_slice(&MAGIC);
    slot[4..12].copy_from_slice(&seq.to_be_bytes());
    let crc = crc32fast::hash(&slot[..12]);
    slot[12..].copy_from_slice(&crc.to_be_bytes());
    slot
}
