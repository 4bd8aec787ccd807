//! The floor: the newest RocksDB sequence number that is known to be synced, kept beside the database.
//!
//! RocksDB cannot tell a WAL that was never written further from one that lost its end. The floor can: a database that
//! opens with a lower sequence number than the floor has lost what was acknowledged.
//!
//! It is written after each sync of the WAL and not synced with it, so it costs no sync of its own. It may lag, never lead,
//! because it only ever holds a number whose data is synced already:
//! - the process dies: the page cache keeps the last write, so the floor covers everything that was acknowledged;
//! - the power fails: the floor is at most [`SYNC_INTERVAL`] (and one batch) old, because it is synced that often while it moves,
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
pub const SYNC_INTERVAL: Duration = Duration::from_secs(3);

const MAGIC: [u8; 4] = *b"WKF1";
const COPY_BYTES: usize = 16;
const COPY_OFFSETS: [u64; 2] = [0, 4096];

#[derive(Debug)]
pub struct SyncedSeqFile {
    file: File,
    path: PathBuf,
    seq: u64,
    /// The slot that does not hold `seq`.
    next_copy: usize,
    unsynced: bool,
    synced_at: Instant,
}

impl SyncedSeqFile {
    /// Opens the floor. A missing file starts at zero: deleting it is the way to accept a loss.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        let is_new = !path.exists();
        let operation = || format!("open {}", path.display());
        let mut options = File::options();
        let file = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(OpenError::io(operation()))?;
        let mut seq_file =
            Self { file, path: path.to_path_buf(), seq: 0, next_copy: 0, unsynced: false, synced_at: Instant::now() };
        if is_new {
            seq_file.init().map_err(OpenError::io(operation()))?;
        }
        let copies = [read_copy(&seq_file.file, 0), read_copy(&seq_file.file, 1)];
        seq_file.next_copy = usize::from(copies[0] >= copies[1]);
        seq_file.seq = copies.into_iter().flatten().max().ok_or_else(|| unreadable_error(path))?;
        Ok(seq_file)
    }

    /// The number in the file, which is only read; None: there is no file.
    pub fn peek(path: &Path) -> Result<Option<u64>, OpenError> {
        let file = match File::open(path) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(OpenError::io(format!("open {}", path.display()))(e)),
        };
        [read_copy(&file, 0), read_copy(&file, 1)]
            .into_iter()
            .flatten()
            .max()
            .map(Some)
            .ok_or_else(|| unreadable_error(path))
    }

    fn init(&mut self) -> io::Result<()> {
        for offset in COPY_OFFSETS {
            self.file.write_all_at(&encode(0), offset)?;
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
            self.file.write_all_at(&encode(seq), COPY_OFFSETS[self.next_copy])?;
            self.seq = seq;
            self.next_copy ^= 1;
            self.unsynced = true;
        }
        Ok(())
    }

    /// Makes the number durable when that is due.
    pub fn sync_if_due(&mut self) -> io::Result<()> {
        if self.unsynced && self.synced_at.elapsed() >= SYNC_INTERVAL { self.sync() } else { Ok(()) }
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
pub fn check_no_data_loss(db: &Path, file: &Path, synced_seq: u64, latest_seq: u64) -> Result<(), OpenError> {
    if latest_seq >= synced_seq {
        return Ok(());
    }
    Err(OpenError::Corrupt {
        path: db.to_path_buf(),
        reason: format!(
            "it ends at sequence number {latest_seq}, but {synced_seq} was synced, so the newest {} rows are lost",
            synced_seq - latest_seq
        ),
        repair_hint: None,
        accept_loss_hint: Some(accept_loss_hint(file)),
    })
}

/// How the loss of the newest rows is accepted.
pub fn accept_loss_hint(file: &Path) -> String {
    format!("delete {}, and the node starts with what is there", file.display())
}

fn read_copy(file: &File, copy: usize) -> Option<u64> {
    let mut bytes = [0; COPY_BYTES];
    file.read_exact_at(&mut bytes, COPY_OFFSETS[copy]).ok()?;
    let seq = u64::from_be_bytes(bytes[4..12].try_into().ok()?);
    (encode(seq) == bytes).then_some(seq)
}

fn unreadable_error(path: &Path) -> OpenError {
    OpenError::Corrupt {
        path: path.to_path_buf(),
        reason: "neither copy of the number in it is readable. It only tells how far the log reached; nothing else is known to be wrong"
            .to_owned(),
        repair_hint: Some(format!("delete {}; `wukongim check-data` then tells whether all else is whole", path.display())),
        accept_loss_hint: None,
    }
}

fn encode(seq: u64) -> [u8; COPY_BYTES] {
    let mut bytes = [0; COPY_BYTES];
    bytes[..4].copy_from_slice(&MAGIC);
    bytes[4..12].copy_from_slice(&seq.to_be_bytes());
    let crc = crc32fast::hash(&bytes[..12]);
    bytes[12..].copy_from_slice(&crc.to_be_bytes());
    bytes
}
