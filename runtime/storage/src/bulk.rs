//! Bulk access for backup and restore: range scans over a RocksDB snapshot, and SST file ingestion into a data
//! directory that no server is using.

use crate::OpenError;
use crate::corruption::classify_error;
use crate::dir::{self, DB_DIR, DirLock, SYNCED_SEQ_FILE};
use crate::family_options::{Filters, cf_options};
use crate::options::StorageOptions;
use crate::precheck::{self, to_open_error};
use crate::rocks::Rocks;
use crate::synced_seq::SyncedSeqFile;
use rocksdb::{Cache, IngestExternalFileOptions, ReadOptions, Snapshot, SstFileWriter};
use std::io;
use std::path::{Path, PathBuf};
use wukong_api::error::StoreFault;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;

/// The failure of a bulk read or write.
#[derive(Debug, thiserror::Error)]
pub enum BulkError {
    /// RocksDB cannot read this column family.
    #[error("failed to read column family `{name}`: {1}", name = .0.name())]
    Read(Family, rocksdb::Error),
    /// The database in this data directory cannot be written.
    #[error("cannot write to {0}: {1}. Check that the disk has free space, and run the command again")]
    Write(PathBuf, io::Error),
}

impl BulkError {
    /// Returns whether a read has failed because the data is corrupt.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Read(_, error) if classify_error(error) == StoreFault::Corrupt)
    }
}

/// A RocksDB snapshot: a consistent read-only view of the database.
///
/// While the snapshot exists, RocksDB cannot reclaim the disk space of rows that were deleted after the snapshot was
/// taken.
pub struct DbSnapshot<'a> {
    rocks: &'a Rocks,
    snapshot: Snapshot<'a>,
}

impl<'a> DbSnapshot<'a> {
    pub(crate) fn new(rocks: &'a Rocks) -> Self {
        Self { rocks, snapshot: rocks.db().snapshot() }
    }

    /// Loads into the block cache the index blocks that are needed to find `key` in the `log` column family.
    ///
    /// Scans of `log` do not fill the cache, so without this call every scan would read these blocks from disk again.
    pub fn warm_cache(&self, key: &[u8]) {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound([key, &[0]].concat());
        self.rocks.db().raw_iterator_cf_opt(self.rocks.cf_handle(Family::Log), options).seek(key);
    }

    /// Calls `visit` with each key and value in `[from, to)` until it returns false. Returns true if the scan reached
    /// the end of the range.
    ///
    /// # Errors
    /// Fails if RocksDB cannot read the range.
    pub fn scan(
        &self,
        family: Family,
        (from, to): (&[u8], &[u8]),
        reverse: bool,
        visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, BulkError> {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        // A bulk scan reads each message in `log` only once. Caching the messages would evict the blocks that clients
        // need.
        options.fill_cache(family != Family::Log);
        self.rocks.scan(family, options, (from, to), reverse, visit).map_err(|e| BulkError::Read(family, e))
    }
}

/// Offline access to the database of a data directory. The caller must hold the directory lock.
///
/// Each write is durable when its call returns.
pub struct BulkDb {
    rocks: Rocks,
    dir: PathBuf,
}

impl BulkDb {
    /// Locks `dir` against other processes until the returned guard is dropped. Creates the directory if it does not
    /// exist.
    ///
    /// # Errors
    /// Fails if another process holds the lock, or if the directory cannot be written.
    pub fn lock(dir: &Path) -> Result<DirLock, OpenError> {
        dir::create_dir(dir)?;
        dir::lock(dir)
    }

    /// Returns whether the data directory `dir` has a database.
    #[must_use]
    pub fn exists(dir: &Path) -> bool {
        dir.join(DB_DIR).exists()
    }

    /// Opens the database in the data directory `dir` for writing. Creates the database if it does not exist.
    ///
    /// # Errors
    /// Fails if the database is corrupt or cannot be opened.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        let db = dir.join(DB_DIR);
        precheck::check_before_open(&db, &dir.join(SYNCED_SEQ_FILE), &std::env::temp_dir())?;
        // Create the file of the synced sequence number if it is missing. A server logs a warning if it finds a
        // database with data but without this file.
        SyncedSeqFile::open(&dir.join(SYNCED_SEQ_FILE))?;
        // The callback returns false, so after any compaction error RocksDB rejects all further writes.
        let rocks =
            Rocks::open(&db, &StorageOptions::offline(), Box::new(|_| false)).map_err(|e| to_open_error(&db, &e))?;
        Ok(Self { rocks, dir: dir.to_owned() })
    }

    /// Opens the database in the data directory `dir` without modifying it.
    ///
    /// # Errors
    /// Fails if the database is missing, is corrupt or cannot be opened.
    pub fn open_read_only(dir: &Path) -> Result<Self, OpenError> {
        Ok(Self { rocks: precheck::open_read_only(&dir.join(DB_DIR), None, dir, Filters::On)?, dir: dir.to_owned() })
    }

    /// Returns the feature level of the data.
    ///
    /// # Errors
    /// Fails if the level is above `supported`, or after an I/O error.
    pub fn check_level(&self, supported: u16) -> Result<u16, OpenError> {
        crate::level::check(&self.rocks, &self.dir, supported)
    }

    /// Returns a snapshot of the current state, for range scans.
    pub fn snapshot(&self) -> DbSnapshot<'_> {
        DbSnapshot::new(&self.rocks)
    }

    /// Returns the value of `key`, or `None` if the key does not exist.
    ///
    /// # Errors
    /// Fails if RocksDB cannot read the row.
    pub fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, BulkError> {
        self.rocks.db().get_cf(self.rocks.cf_handle(family), key).map_err(|e| BulkError::Read(family, e))
    }

    /// Writes `rows` to an SST file and ingests the file atomically.
    ///
    /// `rows` must not be empty, and its keys must be strictly ascending. `slot` only determines the name of the
    /// temporary file, so calls for the same slot must not run concurrently.
    ///
    /// # Errors
    /// Fails if the file cannot be written or ingested.
    pub fn ingest<'r>(
        &self,
        slot: SlotId,
        family: Family,
        mut rows: impl Iterator<Item = (&'r [u8], &'r [u8])>,
    ) -> Result<(), BulkError> {
        let path = self.dir.join(format!("slot-{slot}.tmp"));
        // A temporary file left by a killed process may be a hard link to a live SST file. Delete it first, because
        // overwriting it would corrupt that SST file.
        match std::fs::remove_file(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(BulkError::Write(self.dir.clone(), e)),
            _ => {}
        }
        let options = cf_options(family, &Cache::new_lru_cache(0), Filters::On);
        let mut sst_writer = SstFileWriter::create(&options);
        let mut ingest_options = IngestExternalFileOptions::default();
        ingest_options.set_move_files(true);
        let mut write = || {
            sst_writer.open(&path)?;
            rows.try_for_each(|(key, value)| sst_writer.put(key, value))?;
            sst_writer.finish()?;
            self.rocks.db().ingest_external_file_cf_opts(self.rocks.cf_handle(family), &ingest_options, vec![&path])
        };
        write().map_err(|e| self.write_error(e))
    }

    /// Writes `rows`, which may belong to several column families, atomically.
    ///
    /// # Errors
    /// Fails if the database cannot be written.
    pub fn write<'r>(&self, rows: impl Iterator<Item = (Family, &'r [u8], &'r [u8])>) -> Result<(), BulkError> {
        let mut batch = rocksdb::WriteBatch::default();
        let mut options = rocksdb::WriteOptions::default();
        rows.for_each(|(family, key, value)| batch.put_cf(self.rocks.cf_handle(family), key, value));
        options.set_sync(true);
        self.rocks.db().write_opt(batch, &options).map_err(|e| self.write_error(e))
    }

    /// Deletes all rows of `slot` from all column families.
    ///
    /// # Errors
    /// Fails if the database cannot be written.
    pub fn delete_slot(&self, slot: SlotId) -> Result<(), BulkError> {
        let db = self.rocks.db();
        let from = slot.0.to_be_bytes();
        let to = (slot.0 + 1).to_be_bytes();
        let delete_in_family = |family| {
            let family = self.rocks.cf_handle(family);
            let mut batch = rocksdb::WriteBatch::default();
            db.delete_file_in_range_cf(family, from, to)?;
            batch.delete_range_cf(family, from, to);
            db.write_without_wal(batch)?;
            db.flush_cf(family)
        };
        Family::ALL.into_iter().try_for_each(delete_in_family).map_err(|e| self.write_error(e))
    }

    fn write_error(&self, error: rocksdb::Error) -> BulkError {
        BulkError::Write(self.dir.clone(), io::Error::other(error))
    }
}
