//! Rows in bulk, for backups: read as of one moment, and written as whole tables into a directory that no server uses.

use crate::dir::{self, DB_DIR, DirLock, SYNCED_SEQ_FILE};
use crate::error::OpenError;
use crate::options::StorageOptions;
use crate::precheck::{self, to_open_error};
use crate::rocks::{Rocks, cf_options};
use crate::synced_seq::SyncedSeqFile;
use rocksdb::{Cache, IngestExternalFileOptions, ReadOptions, Snapshot, SstFileWriter};
use std::path::{Path, PathBuf};
use wukong_api::ids::SlotId;
use wukong_api::store::Family;

fn read_error(family: Family, error: &rocksdb::Error) -> String {
    format!("rows of `{}` cannot be read: {error}", family.name())
}

/// The database as it was at one moment. What is deleted later stays on disk while this lives.
pub struct DbSnapshot<'a> {
    rocks: &'a Rocks,
    snapshot: Snapshot<'a>,
}

impl<'a> DbSnapshot<'a> {
    pub(crate) fn new(rocks: &'a Rocks) -> Self {
        Self { rocks, snapshot: rocks.db().snapshot() }
    }

    /// Brings the indexes of the tables around a message into the cache. A scan of the log does not, so each would read them anew.
    pub fn warm_cache(&self, key: &[u8]) {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound([key, &[0]].concat());
        self.rocks.db().raw_iterator_cf_opt(self.rocks.cf_handle(Family::Log), options).seek(key);
    }

    /// Visits the rows of `[from, to)` until `visit` returns false, and says whether it came to their end.
    pub fn scan(
        &self,
        family: Family,
        (from, to): (&[u8], &[u8]),
        reverse: bool,
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, String> {
        if from >= to {
            return Ok(true);
        }
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        // Messages that are read once would push out what clients read.
        options.fill_cache(family != Family::Log);
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        let mut rows = self.rocks.db().raw_iterator_cf_opt(self.rocks.cf_handle(family), options);
        if reverse {
            rows.seek_to_last()
        } else {
            rows.seek_to_first()
        }
        while let Some((key, value)) = rows.item() {
            if !visit(key, value) {
                return Ok(false);
            }
            if reverse { rows.prev() } else { rows.next() }
        }
        rows.status().map(|()| true).map_err(|e| read_error(family, &e))
    }
}

/// The database of a directory whose lock the caller holds. Nothing goes through the write-ahead log; each call is durable by itself.
pub struct BulkDb {
    rocks: Rocks,
    dir: PathBuf,
}

impl BulkDb {
    /// Keeps all other processes out of a directory, which is made if it is not there.
    pub fn lock(dir: &Path) -> Result<DirLock, OpenError> {
        dir::create_dir(dir)?;
        dir::lock(dir)
    }

    /// Makes the database if there is none.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        let db = dir.join(DB_DIR);
        precheck::check_before_open(&db, &dir.join(SYNCED_SEQ_FILE))?;
        SyncedSeqFile::open(&dir.join(SYNCED_SEQ_FILE))?;
        let rocks =
            Rocks::open(&db, &StorageOptions::default(), Box::new(|_| false)).map_err(|e| to_open_error(&db, &e))?;
        Ok(Self { rocks, dir: dir.to_owned() })
    }

    /// Leaves the directory as it is.
    pub fn open_read_only(dir: &Path) -> Result<Self, OpenError> {
        Ok(Self { rocks: precheck::open_read_only(&dir.join(DB_DIR), None, dir)?, dir: dir.to_owned() })
    }

    pub fn snapshot(&self) -> DbSnapshot<'_> {
        DbSnapshot::new(&self.rocks)
    }

    pub fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
        self.rocks.db().get_cf(self.rocks.cf_handle(family), key).map_err(|e| read_error(family, &e))
    }

    /// Adds all of these rows or none. There is at least one, and their keys ascend. One call at a time for each slot.
    pub fn ingest<'r>(
        &self,
        slot: SlotId,
        family: Family,
        mut rows: impl Iterator<Item = (&'r [u8], &'r [u8])>,
    ) -> Result<(), String> {
        let path = self.dir.join(format!("slot-{slot}.tmp"));
        // One that a killed process left may be a second name of a table in use, and must not be written over.
        match std::fs::remove_file(&path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(self.write_error(e)),
            _ => {}
        }
        let options = cf_options(family, &Cache::new_lru_cache(0));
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

    /// Removes all rows of a slot.
    pub fn delete_slot(&self, slot: SlotId) -> Result<(), String> {
        let (db, from, to) = (self.rocks.db(), slot.0.to_be_bytes(), (slot.0 + 1).to_be_bytes());
        let delete_in_family = |family| {
            let (family, mut batch) = (self.rocks.cf_handle(family), rocksdb::WriteBatch::default());
            db.delete_file_in_range_cf(family, from, to)?;
            batch.delete_range_cf(family, from, to);
            db.write_without_wal(batch)?;
            db.flush_cf(family)
        };
        Family::ALL.into_iter().try_for_each(delete_in_family).map_err(|e| self.write_error(e))
    }

    fn write_error(&self, reason: impl std::fmt::Display) -> String {
        format!(
            "cannot write to {}: {reason}. See that its disk has room, and run the command again",
            self.dir.display()
        )
    }
}
