//! Rows in bulk, for backups: read as of one moment, and written as whole tables into a directory that no server uses.

use crate::dir::{self, DB, FLOOR, Lock};
use crate::error::OpenError;
use crate::floor::Floor;
use crate::judge::{self, refused};
use crate::options::StorageOptions;
use crate::rocks::{Rocks, family_options};
use rocksdb::{Cache, IngestExternalFileOptions, ReadOptions, Snapshot, SstFileWriter};
use std::path::{Path, PathBuf};
use wukong_api::ids::SlotId;
use wukong_api::store::Family;

fn unread(family: Family, error: &rocksdb::Error) -> String {
    format!("rows of `{}` cannot be read: {error}", family.name())
}

/// The database as it was at one moment. What is deleted later stays on disk while this lives.
pub struct Frozen<'a> {
    rocks: &'a Rocks,
    snapshot: Snapshot<'a>,
}

impl<'a> Frozen<'a> {
    pub(crate) fn of(rocks: &'a Rocks) -> Self {
        Self { rocks, snapshot: rocks.db().snapshot() }
    }

    /// Brings the indexes of the tables around a message into the cache. A scan of the log does not, so each would read them anew.
    pub fn warm(&self, key: &[u8]) {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound([key, &[0]].concat());
        self.rocks.db().raw_iterator_cf_opt(self.rocks.family(Family::Log), options).seek(key);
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
        let mut rows = self.rocks.db().raw_iterator_cf_opt(self.rocks.family(family), options);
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
        rows.status().map(|()| true).map_err(|e| unread(family, &e))
    }
}

/// The database of a directory whose lock the caller holds. Nothing goes through the write-ahead log; each call is durable by itself.
pub struct Bulk {
    rocks: Rocks,
    dir: PathBuf,
}

impl Bulk {
    /// Keeps all other processes out of a directory, which is made if it is not there.
    pub fn lock(dir: &Path) -> Result<Lock, OpenError> {
        dir::make(dir)?;
        dir::lock(dir)
    }

    /// Makes the database if there is none.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        let db = dir.join(DB);
        judge::before_opening(&db, &dir.join(FLOOR))?;
        Floor::open(&dir.join(FLOOR))?;
        let rocks = Rocks::open(&db, &StorageOptions::default(), Box::new(|_| false)).map_err(|e| refused(&db, &e))?;
        Ok(Self { rocks, dir: dir.to_owned() })
    }

    /// Leaves the directory as it is.
    pub fn open_to_read(dir: &Path) -> Result<Self, OpenError> {
        Ok(Self { rocks: judge::look(&dir.join(DB), None, dir)?, dir: dir.to_owned() })
    }

    pub fn freeze(&self) -> Frozen<'_> {
        Frozen::of(&self.rocks)
    }

    pub fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
        self.rocks.db().get_cf(self.rocks.family(family), key).map_err(|e| unread(family, &e))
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
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(self.unwritten(e)),
            _ => {}
        }
        let options = family_options(family, &Cache::new_lru_cache(0));
        let mut table = SstFileWriter::create(&options);
        let mut moved = IngestExternalFileOptions::default();
        moved.set_move_files(true);
        let mut write = || {
            table.open(&path)?;
            rows.try_for_each(|(key, value)| table.put(key, value))?;
            table.finish()?;
            self.rocks.db().ingest_external_file_cf_opts(self.rocks.family(family), &moved, vec![&path])
        };
        write().map_err(|e| self.unwritten(e))
    }

    /// Removes all rows of a slot.
    pub fn remove(&self, slot: SlotId) -> Result<(), String> {
        let (db, from, to) = (self.rocks.db(), slot.0.to_be_bytes(), (slot.0 + 1).to_be_bytes());
        let remove = |family| {
            let (family, mut batch) = (self.rocks.family(family), rocksdb::WriteBatch::default());
            db.delete_file_in_range_cf(family, from, to)?;
            batch.delete_range_cf(family, from, to);
            db.write_without_wal(batch)?;
            db.flush_cf(family)
        };
        Family::ALL.into_iter().try_for_each(remove).map_err(|e| self.unwritten(e))
    }

    fn unwritten(&self, why: impl std::fmt::Display) -> String {
        format!("cannot write to {}: {why}. See that its disk has room, and run the command again", self.dir.display())
    }
}
