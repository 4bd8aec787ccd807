//! The index on disk: one SQLite database, which holds nothing that the logs do not. When in doubt it is thrown away.
//! Whatever touches it here blocks.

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

/// Of tables and terms. An index of another format is rebuilt.
const FORMAT: u32 = 2;
/// The database comes first: once it is gone, the others count for nothing.
const FILES: [&str; 4] = ["index.db", "index.db-wal", "index.db-shm", "index.db-journal"];

/// The rowid of `terms` and the id of `messages` are the same, and grow with time (`order.rs`).
const SCHEMA: &str = "
    CREATE TABLE state (id INTEGER PRIMARY KEY, json TEXT NOT NULL);
    CREATE TABLE messages (id INTEGER PRIMARY KEY, channel INTEGER NOT NULL, seq INTEGER NOT NULL, second INTEGER NOT NULL,
        bytes INTEGER NOT NULL, lanes INTEGER NOT NULL, expires_ms INTEGER, audience BLOB, message_id INTEGER NOT NULL UNIQUE);
    CREATE INDEX expiring ON messages (expires_ms) WHERE expires_ms IS NOT NULL;
    CREATE TABLE periods (period INTEGER PRIMARY KEY, lowest INTEGER NOT NULL, highest INTEGER NOT NULL);
    CREATE VIRTUAL TABLE terms USING fts5 (text, content = '', contentless_delete = 1, tokenize = 'ascii');";

/// What the index says of itself, written with every commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IndexState {
    format: u32,
    store: String,
    /// The last start of the server at which it was fed.
    incarnation: u64,
    pub messages: u64,
    /// `None`: it has, or is owed, every message.
    pub rebuild: Option<RebuildProgress>,
}

/// How far a rebuild has asked for the messages of all channels.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RebuildProgress {
    /// The slots before this one are done, and its own channels up to `after`.
    pub slot: u16,
    pub after: Option<(String, u8)>,
}

/// See the module.
pub struct Index {
    dir: PathBuf,
    /// The state of an empty index of this store at this start.
    empty_state: IndexState,
    writer: Mutex<Option<Connection>>,
    /// Connections that no query uses. Queries hold the outer lock, so that no file is removed under them.
    readers: RwLock<Mutex<Vec<Connection>>>,
    /// As last committed; `None` while the index is not open.
    state: Mutex<Option<IndexState>>,
}

impl Index {
    /// The index of this directory. It notes the start at once, so that one which fails later is not taken for a start without search.
    /// An index that cannot be opened keeps no server from starting: it is tried again.
    #[must_use]
    pub fn new(dir: &DataDir) -> Self {
        let (store, incarnation) = (format!("{:x}", dir.identity().store.0), dir.incarnation().0);
        let empty_state =
            IndexState { format: FORMAT, store, incarnation, messages: 0, rebuild: Some(RebuildProgress::default()) };
        let (writer, readers, state) = Default::default();
        let index = Self { dir: dir.search_path(), empty_state, writer, readers, state };
        if let Err(error) = index.open() {
            tracing::warn!("{error}");
        }
        index
    }

    pub(super) fn state(&self) -> Option<IndexState> {
        lock(&self.state).clone()
    }

    /// Of its files.
    pub(super) fn disk_bytes(&self) -> u64 {
        FILES.iter().filter_map(|name| fs::metadata(self.dir.join(name)).ok()).map(|file| file.len()).sum()
    }

    fn connect(&self, flags: OpenFlags) -> Result<Connection, Error> {
        let db = Connection::open_with_flags(self.dir.join(FILES[0]), flags | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
        db.pragma_update(None, "cache_size", -limits::CACHE_KIB)?;
        // Nothing that users wrote leaves the data directory.
        db.pragma_update(None, "temp_store", "memory")?;
        Ok(db)
    }

    fn connect_writer(&self) -> Result<Connection, Error> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let db = self.connect(OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE)?;
        db.pragma_update(None, "journal_mode", "wal")?;
        db.pragma_update(None, "journal_size_limit", limits::WAL_BYTES)?;
        // The core forgets what the index has accepted, so a commit has to outlast a power cut.
        db.pragma_update(None, "synchronous", "full")?;
        db.pragma_update(None, "fullfsync", true)?;
        // Pages that become free keep no words of deleted messages.
        db.pragma_update(None, "secure_delete", true)?;
        Ok(db)
    }

    /// Goes on with what is there if that has missed nothing, and else begins anew.
    pub(super) fn open(&self) -> Result<(), Error> {
        let expected = &self.empty_state;
        let reason = match self.connect_writer().and_then(|db| Ok((load_state(&db)?, db))) {
            Ok((None, _)) => "there is none yet",
            Ok((Some(stored), _)) if stored.format != expected.format => "it is of another version",
            Ok((Some(stored), _)) if stored.store != expected.store => "it is of another data directory",
            Ok((Some(stored), db)) if matches!(expected.incarnation.checked_sub(stored.incarnation), Some(0 | 1)) => {
                return self.activate(db, IndexState { incarnation: expected.incarnation, ..stored });
            }
            Ok(_) => "the server has run without it",
            Err(Error::Corrupt(_)) => "it is damaged",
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

    /// Leaves an empty index whose rebuild has begun.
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
        tracing::info!("the search index is built from the stored messages, because {reason}");
        Ok(())
    }

    /// Lends a connection that only reads.
    pub(super) fn read<T>(&self, read: impl FnOnce(&Connection) -> Result<T, Error>) -> Result<T, Error> {
        let readers = self.readers.read().unwrap_or_else(PoisonError::into_inner);
        self.state().ok_or(Error::Closed)?;
        let idle = lock(&readers).pop();
        let db = idle.map_or_else(|| self.connect(OpenFlags::SQLITE_OPEN_READ_ONLY), Ok)?;
        let result = read(&db)?;
        lock(&readers).push(db);
        Ok(result)
    }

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

    /// Adds messages, durably. One that is there already stays as it is, unless more of its lanes have ended.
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
            // FTS5 begins a new segment whenever a rowid is not above the one before.
            changed.sort_by_key(|(id, _)| *id);
            let mut insert_terms = db.prepare_cached("INSERT OR REPLACE INTO terms (rowid, text) VALUES (?, ?)")?;
            changed.iter().try_for_each(|(id, document)| insert_terms.execute(params![id, document.terms()]).map(drop))
        })
    }

    /// Takes out messages whose lifetime is over. True: there may be more.
    pub(super) fn remove_expired(&self, now_ms: u64) -> Result<bool, Error> {
        self.commit(|db, state| {
            let mut select_expired = db.prepare_cached("SELECT id FROM messages WHERE expires_ms < ? LIMIT ?")?;
            let ids = select_expired.query_map(params![now_ms, limits::DELETE_BATCH_ROWS], |row| row.get(0))?;
            remove_rows(db, state, ids.collect::<Result<_, _>>()?)
        })
    }

    /// Takes out deleted messages of a channel. True: there may be more.
    pub(super) fn prune(&self, deleted: &Deletions) -> Result<bool, Error> {
        self.commit(|db, state| {
            // Only who deletes pays for it.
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

    /// The words of messages that were taken out stay in their segments until these are merged, and in the write-ahead log.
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

/// True: they are as many as go at once.
fn remove_rows(db: &Connection, state: &mut IndexState, mut ids: Vec<i64>) -> rusqlite::Result<bool> {
    ids.sort_unstable();
    for id in &ids {
        db.prepare_cached("DELETE FROM messages WHERE id = ?")?.execute([id])?;
        db.prepare_cached("DELETE FROM terms WHERE rowid = ?")?.execute([id])?;
    }
    state.messages = state.messages.saturating_sub(ids.len() as u64);
    Ok(ids.len() == limits::DELETE_BATCH_ROWS)
}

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
    let extend_period_sql = "INSERT INTO periods VALUES (?1, ?2, ?2) ON CONFLICT DO UPDATE SET lowest = min(lowest, ?2), highest = max(highest, ?2)";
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
