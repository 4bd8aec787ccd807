//! The search index on disk: one SQLite database with an FTS5 (full-text search) table.
//!
//! All data in the index can be derived from the channel logs, so an index that may be invalid is deleted and rebuilt.
//! In a *rebuild*, the shards replay the messages of every channel to the empty index. All database access in this
//! module is blocking.

use super::terms::{self, Document};
use super::{Error, limits, order};
use rusqlite::{Connection, OpenFlags, OptionalExtension, Transaction, params};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError, RwLock};
use wukong_api::store::retention::Deletions;
use wukong_storage::DataDir;
use wukong_util::sync::lock;

/// The format version of the tables and terms. An index with a different version is rebuilt.
const FORMAT: u32 = 2;
/// The files of the index. The database file is listed first, so that it is deleted first. If a crash then leaves the
/// other files behind, they have no effect.
const FILES: [&str; 4] = ["index.db", "index.db-wal", "index.db-shm", "index.db-journal"];

/// The tables of the index. A message's rowid in `terms` equals its id in `messages`. Rowids increase with arrival time
/// (see `order.rs`). `periods` holds the lowest and highest rowid of each hour, to convert a time range to a rowid
/// range.
const SCHEMA: &str = "
    CREATE TABLE state (id INTEGER PRIMARY KEY, json TEXT NOT NULL);
    CREATE TABLE messages (id INTEGER PRIMARY KEY, channel INTEGER NOT NULL, seq INTEGER NOT NULL, second INTEGER NOT \
    NULL,
        bytes INTEGER NOT NULL, lanes INTEGER NOT NULL, expires_ms INTEGER, audience BLOB, message_id INTEGER NOT \
        NULL UNIQUE);
    CREATE INDEX expiring ON messages (expires_ms) WHERE expires_ms IS NOT NULL;
    CREATE TABLE periods (period INTEGER PRIMARY KEY, lowest INTEGER NOT NULL, highest INTEGER NOT NULL);
    CREATE VIRTUAL TABLE terms USING fts5 (text, content = '', contentless_delete = 1, tokenize = 'ascii');";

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

/// The progress of a rebuild: the last channel whose replay it has requested from the shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RebuildProgress {
    /// The current slot. All lower slots are done.
    pub slot: u16,
    /// The id and type of the last replayed channel in `slot`, or `None` at the start of the slot.
    pub after: Option<(String, u8)>,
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
        let (store, incarnation) = (format!("{:x}", dir.identity().store.0), dir.incarnation().0);
        let empty_state =
            IndexState { format: FORMAT, store, incarnation, messages: 0, rebuild: Some(RebuildProgress::default()) };
        let (writer, readers, state) = Default::default();
        let index = Self { dir: dir.search_path(), empty_state, writer, readers, state };
        if let Err(error) = index.open() {
            tracing::warn!(%error, "failed to open the search index; retrying in the background");
        }
        index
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
        db.pragma_update(None, "cache_size", -limits::CACHE_KIB)?;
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
        // Overwrite freed pages, so that the words of deleted messages do not remain on disk.
        db.pragma_update(None, "secure_delete", true)?;
        Ok(db)
    }

    /// Opens the existing index if it is valid and was last opened by the previous or the current run of the server.
    /// Otherwise, creates an empty index and starts a rebuild.
    pub(super) fn open(&self) -> Result<(), Error> {
        let expected = &self.empty_state;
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
        for name in FILES {
            match fs::remove_file(self.dir.join(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
                _ => {}
            }
        }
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
        let (transaction, mut state) = (db.transaction()?, before.clone());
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

    /// Adds messages and syncs them to disk. A message that is already indexed is updated only if its document has more
    /// `stream_texts` than before. That happens when another lane (a stream of updates to the message) has ended.
    pub(super) fn add(&self, mut documents: Vec<Document>) -> Result<(), Error> {
        documents.sort_unstable_by_key(|document| order::base_rowid(&document.record));
        self.commit(|db, state| {
            let mut select_row = db.prepare_cached("SELECT id, lanes FROM messages WHERE message_id = ?")?;
            let mut changed = Vec::new();
            for document in &documents {
                let existing: Option<(i64, usize)> =
                    select_row.query_row([document.record.message_id], |r| r.try_into()).optional()?;
                let id = match existing {
                    Some((_, lane_count)) if lane_count >= document.stream_texts.len() => continue,
                    Some((id, _)) => id,
                    None => next_free_rowid(db, order::base_rowid(&document.record))?,
                };
                insert_row(db, id, document)?;
                state.messages += u64::from(existing.is_none());
                changed.push((id, document));
            }
            // Insert in ascending order, because FTS5 starts a new segment whenever a rowid is not greater than the
            // previous one.
            changed.sort_by_key(|(id, _)| *id);
            let mut insert_terms = db.prepare_cached("INSERT OR REPLACE INTO terms (rowid, text) VALUES (?, ?)")?;
            changed.iter().try_for_each(|(id, document)| insert_terms.execute(params![id, document.terms()]).map(drop))
        })
    }

    /// Removes one batch of expired messages. Returns `true` if more may remain.
    pub(super) fn remove_expired(&self, now_ms: u64) -> Result<bool, Error> {
        self.commit(|db, state| {
            let mut select_expired = db.prepare_cached("SELECT id FROM messages WHERE expires_ms < ? LIMIT ?")?;
            let ids = select_expired.query_map(params![now_ms, limits::DELETE_BATCH_ROWS], |row| row.get(0))?;
            remove_rows(db, state, ids.collect::<Result<_, _>>()?)
        })
    }

    /// Removes one batch of a channel's deleted messages. Returns `true` if more may remain.
    pub(super) fn prune(&self, deleted: &Deletions) -> Result<bool, Error> {
        self.commit(|db, state| {
            // Create this SQL index lazily, so that deployments that never delete messages do not pay for it.
            db.execute("CREATE INDEX IF NOT EXISTS places ON messages (channel, seq)", [])?;
            let mut select_range =
                db.prepare_cached("SELECT id FROM messages WHERE channel = ? AND seq >= ? AND seq < ? LIMIT ?")?;
            let (channel, mut ids) = (terms::channel_hash(&deleted.channel), Vec::new());
            for run in deleted.seqs.runs() {
                for id in select_range
                    .query_map(params![channel, run.start, run.end, limits::DELETE_BATCH_ROWS - ids.len()], |row| {
                        row.get(0)
                    })?
                {
                    ids.push(id?);
                }
            }
            remove_rows(db, state, ids)
        })
    }

    /// Merges the FTS5 segments and truncates the write-ahead log. Until this runs, the segments and the log can still
    /// contain the words of removed messages.
    pub(super) fn compact(&self) -> Result<(), Error> {
        self.commit(|db, _| db.execute("INSERT INTO terms (terms) VALUES ('optimize')", []))?;
        let _no_readers = self.readers.write().unwrap_or_else(PoisonError::into_inner);
        Ok(lock(&self.writer).as_ref().ok_or(Error::Closed)?.query_row(
            "PRAGMA wal_checkpoint(TRUNCATE)",
            [],
            |_| Ok(()),
        )?)
    }
}

/// Deletes messages by rowid. Returns `true` if `ids` was a full batch.
fn remove_rows(db: &Connection, state: &mut IndexState, mut ids: Vec<i64>) -> rusqlite::Result<bool> {
    ids.sort_unstable();
    for id in &ids {
        db.prepare_cached("DELETE FROM messages WHERE id = ?")?.execute([id])?;
        db.prepare_cached("DELETE FROM terms WHERE rowid = ?")?.execute([id])?;
    }
    state.messages = state.messages.saturating_sub(ids.len() as u64);
    Ok(ids.len() == limits::DELETE_BATCH_ROWS)
}

/// Returns the next unused rowid in the millisecond that starts at `base_rowid`.
fn next_free_rowid(db: &Connection, base_rowid: i64) -> rusqlite::Result<i64> {
    let mut select_last =
        db.prepare_cached("SELECT id FROM messages WHERE id >= ? AND id < ? ORDER BY id DESC LIMIT 1")?;
    let last: Option<i64> =
        select_last.query_row([base_rowid, base_rowid + limits::ROWS_PER_MS], |row| row.get(0)).optional()?;
    Ok(last.map_or(base_rowid, |id| id + 1))
}

fn insert_row(db: &Connection, id: i64, document: &Document) -> rusqlite::Result<()> {
    let Document { channel, record, stream_texts } = document;
    let second = (record.timestamp_ms / 1000) as i64;
    let expires_ms = (record.expire != 0).then(|| record.timestamp_ms + u64::from(record.expire) * 1000);
    let (channel, audience) = (terms::channel_hash(channel), document.audience());
    let row = params![
        id,
        channel,
        record.seq,
        second,
        document.bytes(),
        stream_texts.len(),
        expires_ms,
        audience,
        record.message_id
    ];
    db.prepare_cached("INSERT OR REPLACE INTO messages VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)")?.execute(row)?;
    let extend_period_sql = "INSERT INTO periods VALUES (?1, ?2, ?2) ON CONFLICT DO UPDATE SET lowest = min(lowest, \
        ?2), highest = max(highest, ?2)";
    db.prepare_cached(extend_period_sql)?.execute([second / limits::PERIOD_SECONDS, id]).map(drop)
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
