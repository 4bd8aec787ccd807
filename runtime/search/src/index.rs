//! The search index on disk: one SQLite database, whose tables are defined in `logs.rs`.
//!
//! All data in the index can be derived from the channel logs, so an index that may be invalid is deleted and rebuilt.
//! In a *rebuild*, the shards replay the messages of every channel to the empty index. All database access in this
//! module is blocking.

use crate::entry::Document;
use crate::logs::{self, Log, SCHEMA};
use crate::{Error, limits};
use rusqlite::{Connection, OpenFlags, OptionalExtension, Transaction};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, RwLock};
use wukong_api::store::retention::SeqSet;
use wukong_storage::DataDir;
use wukong_util::resources::Resources;
use wukong_util::sync::lock;

/// The format version of the tables, the folded text and the tokens. An index with a different version is rebuilt.
const FORMAT: u32 = 4;
/// The files of the index. The database file is listed first, so that it is deleted first. If a crash then leaves the
/// other files behind, they have no effect.
const FILES: [&str; 6] = ["index.db", "index.db-wal", "index.db-shm", "index.db-journal", COPY_FILES[0], COPY_FILES[1]];
/// The files of the copy that a compaction writes, and that then replaces the database file.
const COPY_FILES: [&str; 2] = ["compacted.db", "compacted.db-journal"];

/// The metadata of the index. It is stored as JSON, in the same transaction as the changes that it describes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IndexState {
    format: u32,
    /// The store id of the data directory from which the index was built, in hex.
    store: String,
    /// The incarnation (start count of the data directory) of the last server run that opened this index.
    incarnation: u64,
    /// The number of indexed messages.
    pub messages: u64,
    /// The progress of the current rebuild. `None` means that no rebuild is running: every message is either indexed or
    /// pending as a hook task.
    pub rebuild: Option<RebuildProgress>,
}

impl IndexState {
    /// Returns the state of a new index for the current store and incarnation of `dir`.
    fn empty(dir: &DataDir) -> Self {
        let store = format!("{:x}", dir.identity().store.0);
        let incarnation = dir.incarnation().0;
        Self { format: FORMAT, store, incarnation, messages: 0, rebuild: Some(RebuildProgress::default()) }
    }
}

/// The progress of a rebuild: the last channel whose replay it has requested from the shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RebuildProgress {
    /// The current slot. All lower slots are done.
    pub slot: u16,
    /// The id and type of the last replayed channel in `slot`, or `None` at the start of the slot.
    pub after: Option<(String, u8)>,
    /// `true` if all nodes created hook tasks for this index when the replay started. Otherwise the replay is repeated.
    pub has_all_senders: bool,
    /// `true` if the replay goes only to this index, and `false` if it goes to the indexes of all nodes.
    pub is_local: bool,
}

/// The SQLite database of the search index, with one write connection and a pool of read connections.
pub struct Index {
    dir: PathBuf,
    /// The state of a new, empty index for the current store and incarnation.
    empty_state: IndexState,
    writer: Mutex<Option<Connection>>,
    /// The idle read connections. A running query holds the `RwLock` in read mode, so that the files cannot be deleted
    /// during the query.
    readers: RwLock<Mutex<Vec<Connection>>>,
    /// The last committed state, or `None` while the index is not open.
    state: Mutex<Option<IndexState>>,
}

impl Index {
    /// Opens or creates the index in the data directory.
    ///
    /// If the server has run without opening the index (with search disabled), the index lacks messages and is rebuilt.
    /// To detect this, the index stores the incarnation (start count) of the last run that opened it. This function
    /// stores the current incarnation immediately. Otherwise, a start that fails at a later step would look like a run
    /// with search disabled, and would cause an unnecessary rebuild.
    ///
    /// If the index cannot be opened, the error is logged and the server still starts. The maintenance task tries again
    /// later.
    #[must_use]
    pub fn new(dir: &DataDir) -> Self {
        let index = Self {
            dir: dir.search_path(),
            empty_state: IndexState::empty(dir),
            writer: Mutex::default(),
            readers: RwLock::default(),
            state: Mutex::default(),
        };
        if let Err(error) = index.open() {
            tracing::warn!(%error, "failed to open the search index; retrying in the background");
        }
        index
    }

    /// Opens the index again if the store or the incarnation of `dir` has changed since [`Self::new`]. The admission to
    /// a running cluster raises the incarnation, which the next start would take for runs with search disabled.
    #[must_use]
    pub fn reopen_if_outdated(self, dir: &DataDir) -> Self {
        if self.empty_state == IndexState::empty(dir) {
            return self;
        }
        drop(self);
        Self::new(dir)
    }

    /// Deletes the index files of a data directory. Call this instead of [`Self::new`] if search is disabled. The index
    /// would keep the text of messages that are deleted from now on, and it must be rebuilt anyway.
    pub fn delete(dir: &DataDir) {
        if let Err(error) = remove_files(&dir.search_path(), &FILES) {
            tracing::warn!(%error, "failed to delete the unused search index");
        }
    }

    pub(super) fn state(&self) -> Option<IndexState> {
        lock(&self.state).clone()
    }

    /// Returns the total size of the index files in bytes.
    pub(super) fn disk_bytes(&self) -> u64 {
        FILES.iter().filter_map(|name| fs::metadata(self.dir.join(name)).ok()).map(|file| file.len()).sum()
    }

    fn connect(&self, flags: OpenFlags) -> Result<Connection, Error> {
        let db = Connection::open_with_flags(self.dir.join(FILES[0]), flags | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
        // SQLite interprets a negative cache size as KiB instead of pages.
        db.pragma_update(None, "cache_size", -limits::CACHE_KIB / Resources::available().buffer_divisor() as i64)?;
        // Temporary files would put user content outside the data directory.
        db.pragma_update(None, "temp_store", "memory")?;
        Ok(db)
    }

    fn connect_writer(&self) -> Result<Connection, Error> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let db = self.connect(OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE)?;
        db.pragma_update(None, "journal_mode", "wal")?;
        db.pragma_update(None, "journal_size_limit", limits::WAL_BYTES)?;
        // The shards delete a hook task once the index accepts it, so a commit must survive a power loss.
        db.pragma_update(None, "synchronous", "full")?;
        db.pragma_update(None, "fullfsync", true)?;
        // Overwrite freed pages, so that most of the text of removed messages is gone even before a compaction.
        db.pragma_update(None, "secure_delete", true)?;
        Ok(db)
    }

    /// Opens the existing index if it is valid and was last opened by the previous or the current run of the server.
    /// Otherwise, creates an empty index and starts a rebuild.
    pub(super) fn open(&self) -> Result<(), Error> {
        let expected = &self.empty_state;
        remove_files(&self.dir, &COPY_FILES)?;
        let reason = match self.connect_writer().and_then(|db| Ok((load_state(&db)?, db))) {
            Ok((None, _)) => "no index exists yet",
            Ok((Some(stored), _)) if stored.format != expected.format => "the index has a different format version",
            Ok((Some(stored), _)) if stored.store != expected.store => {
                "the index belongs to a different data directory"
            }
            // The difference is 1 if the previous server run opened the index, and 0 if the current run did.
            Ok((Some(stored), db)) if matches!(expected.incarnation.checked_sub(stored.incarnation), Some(0 | 1)) => {
                return self.activate(db, IndexState { incarnation: expected.incarnation, ..stored });
            }
            Ok(_) => "the server has run with search disabled",
            Err(Error::Corrupt(_)) => "the index is corrupt",
            Err(error) => return Err(error),
        };
        self.clear(reason)
    }

    fn activate(&self, db: Connection, state: IndexState) -> Result<(), Error> {
        save_state(&db, &state)?;
        File::open(&self.dir)?.sync_all()?;
        *lock(&self.writer) = Some(db);
        *lock(&self.state) = Some(state);
        Ok(())
    }

    /// Replaces the index with an empty one that is marked as rebuilding. `reason` is only logged.
    pub(super) fn clear(&self, reason: &str) -> Result<(), Error> {
        let readers = self.readers.write().unwrap_or_else(PoisonError::into_inner);
        lock(&readers).clear();
        *lock(&self.state) = None;
        *lock(&self.writer) = None;
        remove_files(&self.dir, &FILES)?;
        let db = self.connect_writer()?;
        db.execute_batch(&format!("BEGIN; {SCHEMA} COMMIT;"))?;
        self.activate(db, self.empty_state.clone())?;
        tracing::info!(reason, "building the search index from the stored messages");
        Ok(())
    }

    /// Calls `read` with a read-only connection from the pool.
    pub(super) fn read<T>(&self, read: impl FnOnce(&Connection) -> Result<T, Error>) -> Result<T, Error> {
        let readers = self.readers.read().unwrap_or_else(PoisonError::into_inner);
        self.state().ok_or(Error::Closed)?;
        let idle = lock(&readers).pop();
        let db = idle.map_or_else(|| self.connect(OpenFlags::SQLITE_OPEN_READ_ONLY), Ok)?;
        let result = read(&db)?;
        lock(&readers).push(db);
        Ok(result)
    }

    /// Runs `change` in a write transaction, and saves the state in the same transaction if it changed.
    fn commit<T>(&self, change: impl FnOnce(&Transaction, &mut IndexState) -> rusqlite::Result<T>) -> Result<T, Error> {
        let mut writer = lock(&self.writer);
        let (db, before) = writer.as_mut().zip(self.state()).ok_or(Error::Closed)?;
        let transaction = db.transaction()?;
        let mut state = before.clone();
        let result = change(&transaction, &mut state)?;
        if state != before {
            save_state(&transaction, &state)?;
        }
        transaction.commit()?;
        *lock(&self.state) = Some(state);
        Ok(result)
    }

    pub(super) fn set_rebuild_progress(&self, rebuild: Option<RebuildProgress>) -> Result<(), Error> {
        self.commit(|_, state| {
            state.rebuild = rebuild;
            Ok(())
        })
    }

    /// Makes a rebuild that has not started yet replay the channels only to this index.
    pub(super) fn limit_replay_to_local_index(&self) {
        let local = RebuildProgress { is_local: true, ..RebuildProgress::default() };
        if self.state().is_some_and(|state| state.rebuild == self.empty_state.rebuild)
            && let Err(error) = self.set_rebuild_progress(Some(local))
        {
            tracing::warn!(%error, "failed to update the search index; its rebuild also goes to the other nodes");
        }
    }

    /// Adds messages and syncs them to disk.
    pub(super) fn add(&self, documents: Vec<Document>) -> Result<(), Error> {
        self.commit(|db, state| logs::add(db, documents).map(|added| state.messages += added))
    }

    /// Removes one batch of the entries with the given seqs. Returns `true` if more may remain.
    pub(super) fn remove(&self, removals: &[(Log, SeqSet)]) -> Result<bool, Error> {
        self.commit(|db, state| {
            let removed = logs::remove(db, removals)?;
            state.messages = state.messages.saturating_sub(removed as u64);
            Ok(removed == limits::DELETE_BATCH_ROWS)
        })
    }

    /// Replaces the index files with a copy that contains only the current entries. Until this runs, the FTS5 segments,
    /// the write-ahead log and the unused parts of pages can still contain text of removed messages.
    ///
    /// Queries continue while the copy is written. The caller must not write to the index at the same time.
    pub(super) fn compact(&self) -> Result<(), Error> {
        // If a merge of all segments is in progress, `optimize` only finishes it, and its earlier output keeps the
        // tokens of rows that were deleted since. The second call removes them, and does nothing if there are none.
        for _ in 0..2 {
            self.commit(|db, _| db.execute("INSERT INTO postings (postings) VALUES ('optimize')", []))?;
        }
        let result = self.replace_with_copy();
        result.and(remove_files(&self.dir, &COPY_FILES))
    }

    fn replace_with_copy(&self) -> Result<(), Error> {
        let copy = self.dir.join(COPY_FILES[0]);
        let sql = "VACUUM INTO CAST(? AS TEXT)";
        lock(&self.writer).as_ref().ok_or(Error::Closed)?.execute(sql, [copy.as_os_str().as_bytes()])?;
        File::open(&copy)?.sync_all()?;
        let readers = self.readers.write().unwrap_or_else(PoisonError::into_inner);
        lock(&readers).clear();
        // Closing the last connection moves the write-ahead log into the old database file and deletes the log. If a
        // later step fails, the maintenance task opens the index again.
        let state = lock(&self.state).take().ok_or(Error::Closed)?;
        *lock(&self.writer) = None;
        if self.dir.join(FILES[1]).try_exists()? {
            // SQLite would apply the old log to the new file.
            return Err(Error::Disk("the write-ahead log is still in use or cannot be written".to_owned()));
        }
        File::open(&self.dir)?.sync_all()?;
        fs::rename(copy, self.dir.join(FILES[0]))?;
        self.activate(self.connect_writer()?, state)
    }
}

fn remove_files(dir: &Path, names: &[&str]) -> Result<(), Error> {
    names.iter().try_for_each(|name| match fs::remove_file(dir.join(name)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    })
}

fn load_state(db: &Connection) -> Result<Option<IndexState>, Error> {
    if !db.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'state'")?.exists([])? {
        return Ok(None);
    }
    let json: Option<Vec<u8>> =
        db.query_row("SELECT CAST(json AS BLOB) FROM state", [], |row| row.get(0)).optional()?;
    json.map(|json| serde_json::from_slice(&json).map_err(|e| Error::Corrupt(e.to_string()))).transpose()
}

fn save_state(db: &Connection, state: &IndexState) -> Result<(), Error> {
    let json = serde_json::to_string(state).map_err(|e| Error::Disk(e.to_string()))?;
    db.prepare_cached("INSERT OR REPLACE INTO state VALUES (0, ?)")?.execute([json])?;
    Ok(())
}
