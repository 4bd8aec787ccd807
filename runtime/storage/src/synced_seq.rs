//! Stores the highest RocksDB sequence number that is known to be synced, in the file `floor` next to the database.
//!
//! RocksDB cannot distinguish a WAL that ends normally from one that has lost its tail. The stored number reveals the
//! difference: if the database opens with a lower sequence number, acknowledged writes were lost.
//!
//! The number is written after each WAL sync, so it is never ahead of the durable WAL. This file is not synced on every
//! write, so a commit needs no extra sync, but the number can lag behind the WAL:
//! - After a process crash, the page cache still has the latest number, so the number covers all acknowledged writes.
//! - After a power loss, the number may not cover the last [`SYNC_INTERVAL`] of writes, plus one batch. The file is
//!   synced at that interval while writes continue, and on a clean shutdown.
//!
//! The file holds two copies of the number. They are 4 KiB apart and written alternately, so one copy survives a torn
//! write.

use crate::OpenError;
use crate::file::sync_dir;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Interval between syncs of the file while writes continue.
pub const SYNC_INTERVAL: Duration = Duration::from_secs(3);

const MAGIC: [u8; 4] = *b"WKF1";
/// Size of one copy: `MAGIC | u64 sequence number | u32 CRC-32`, big-endian.
const COPY_BYTES: usize = 16;
const COPY_OFFSETS: [u64; 2] = [0, 4096];

/// The open file that stores the synced sequence number.
#[derive(Debug)]
pub struct SyncedSeqFile {
    file: File,
    path: PathBuf,
    seq: u64,
    /// The index of the copy to overwrite next, which is the older one.
    next_copy: usize,
    unsynced: bool,
    synced_at: Instant,
}

impl SyncedSeqFile {
    /// Opens the file. If the file does not exist, creates it with sequence number 0. Any database passes the data loss
    /// check against 0, so an operator can accept data loss by deleting the file.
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

    /// Reads the stored number without modifying the file. Returns `None` if the file does not exist.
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

    /// Returns the highest sequence number that is known to be synced.
    pub const fn seq(&self) -> u64 {
        self.seq
    }

    /// Records that all writes up to `seq` are synced. Does not sync this file.
    pub fn record(&mut self, seq: u64) -> io::Result<()> {
        if seq > self.seq {
            self.file.write_all_at(&encode(seq), COPY_OFFSETS[self.next_copy])?;
            self.seq = seq;
            self.next_copy ^= 1;
            self.unsynced = true;
        }
        Ok(())
    }

    /// Syncs the file if it has changed and `SYNC_INTERVAL` has passed since the last sync.
    pub fn sync_if_due(&mut self) -> io::Result<()> {
        if self.unsynced && self.synced_at.elapsed() >= SYNC_INTERVAL { self.sync() } else { Ok(()) }
    }

    /// Syncs the file if it has changed.
    pub fn sync(&mut self) -> io::Result<()> {
        if self.unsynced {
            self.file.sync_data()?;
            self.unsynced = false;
        }
        self.synced_at = Instant::now();
        Ok(())
    }
}

/// Fails if the database's `latest_seq` is below `synced_seq`, which means that acknowledged writes were lost.
pub fn check_no_data_loss(db: &Path, file: &Path, synced_seq: u64, latest_seq: u64) -> Result<(), OpenError> {
    if latest_seq >= synced_seq {
        return Ok(());
    }
    Err(OpenError::Corrupt {
        path: db.to_path_buf(),
        reason: format!(
            "the database ends at sequence number {latest_seq}, but {synced_seq} was synced, so the last {} writes \
             are lost",
            synced_seq - latest_seq
        ),
        repair_hint: None,
        accept_loss_hint: Some(accept_loss_hint(file)),
    })
}

/// Returns instructions for starting the node without the lost writes.
pub fn accept_loss_hint(file: &Path) -> String {
    format!("delete {} to start the node with the remaining data", file.display())
}

/// Reads one copy. Returns `None` if it is unreadable or fails the checksum.
fn read_copy(file: &File, copy: usize) -> Option<u64> {
    let mut bytes = [0; COPY_BYTES];
    file.read_exact_at(&mut bytes, COPY_OFFSETS[copy]).ok()?;
    let seq = u64::from_be_bytes(bytes[4..12].try_into().ok()?);
    (encode(seq) == bytes).then_some(seq)
}

fn unreadable_error(path: &Path) -> OpenError {
    OpenError::Corrupt {
        path: path.to_path_buf(),
        reason:
            "both copies of the synced sequence number are unreadable. This file is only used to detect a truncated \
             WAL, and no other corruption has been found"
                .to_owned(),
        repair_hint: Some(format!(
            "delete {}, then run `wukongim check-data` to verify the remaining data",
            path.display()
        )),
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
