//! The tables of the search index, and the functions that add and remove entries.
//!
//! A *log* has the messages of one channel. The entries of a log are stored next to each other, in seq order, so a
//! query reads only the logs of the user's channels. A query scans a small log completely. A large log also has
//! postings (`postings.rs`).
//!
//! If you change the tables, increment `FORMAT` in `index.rs`.

use crate::entry::{Document, Entry};
use crate::{limits, postings};
use rusqlite::{Connection, OptionalExtension, Result, Row, params};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use wukong_api::ids::ChannelKey;
use wukong_api::store::retention::SeqSet;

/// The tables of the index. `logs` holds [`Log`] rows, and `messages` holds [`Entry`] rows. A message has the same
/// rowid in `messages` and in `postings`. For logs with postings, `periods` holds the lowest and highest rowid of each
/// hour, to convert a time range to a rowid range. `tokenchars` lists the ASCII characters, other than letters and
/// digits, that can occur in folded text.
pub const SCHEMA: &str = "
    CREATE TABLE state (id INTEGER PRIMARY KEY, json TEXT NOT NULL);
    CREATE TABLE logs (id INTEGER PRIMARY KEY, channel_id TEXT NOT NULL, channel_type INTEGER NOT NULL,
        generation INTEGER NOT NULL, entries INTEGER NOT NULL, has_postings INTEGER NOT NULL,
        UNIQUE (channel_id, channel_type, generation));
    CREATE TABLE messages (id INTEGER PRIMARY KEY, message_id INTEGER NOT NULL, arrival_ms INTEGER NOT NULL,
        second INTEGER NOT NULL, bytes INTEGER NOT NULL, lanes INTEGER NOT NULL, expires_ms INTEGER,
        sender INTEGER NOT NULL, topic INTEGER, payload_type INTEGER, audience BLOB, text TEXT NOT NULL);
    CREATE TABLE periods (log INTEGER, period INTEGER, lowest INTEGER NOT NULL, highest INTEGER NOT NULL,
        PRIMARY KEY (log, period)) WITHOUT ROWID;
    CREATE VIRTUAL TABLE postings USING fts5 (tokens, content = '', contentless_delete = 1, detail = none,
        tokenize = \"ascii tokenchars '$+<=>^`|~#*'\");";

/// The number of low bits of a rowid that hold the seq. This allows 17 billion seqs in each of 536 million logs.
const SEQ_BITS: u32 = 34;
const SEQ_MAX: u64 = (1 << SEQ_BITS) - 1;

/// One row of the table `logs`. The row exists while the log has entries.
#[derive(Clone, Debug)]
pub struct Log {
    /// The number of the log in this index. A number can be reused after its log is removed.
    pub id: i64,
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The generation of the channel.
    pub generation: u64,
    /// The number of entries.
    entries: u64,
    /// `true` if the log has reached [`limits::POSTINGS_ENTRIES_MIN`] entries, so that all its entries have postings.
    pub has_postings: bool,
}

/// Returns the seq of the entry `rowid`.
pub const fn seq_of(rowid: i64) -> u64 {
    rowid as u64 & SEQ_MAX
}

/// Returns the id of the log of the entry `rowid`.
pub const fn log_of(rowid: i64) -> i64 {
    rowid >> SEQ_BITS
}

impl Log {
    fn from_row(row: &Row) -> Result<Self> {
        let (id, channel_id, kind, generation, entries, has_postings): (_, String, _, _, _, _) = row.try_into()?;
        Ok(Self { id, channel: ChannelKey { id: channel_id.into(), kind }, generation, entries, has_postings })
    }

    /// Returns the logs of a channel, oldest first.
    pub fn of_channel(db: &Connection, channel: &ChannelKey) -> Result<Vec<Self>> {
        let sql = "SELECT * FROM logs WHERE channel_id = ? AND channel_type = ? ORDER BY generation";
        db.prepare_cached(sql)?.query_map(params![channel.id.as_str(), channel.kind], Self::from_row)?.collect()
    }

    /// Returns up to `count` logs in id order, starting at the id `from`.
    pub fn page(db: &Connection, from: i64, count: usize) -> Result<Vec<Self>> {
        let sql = "SELECT * FROM logs WHERE id >= ? ORDER BY id LIMIT ?";
        db.prepare_cached(sql)?.query_map(params![from, count], Self::from_row)?.collect()
    }

    fn find(db: &Connection, channel: &ChannelKey, generation: u64) -> Result<Option<Self>> {
        Ok(Self::of_channel(db, channel)?.into_iter().find(|log| log.generation == generation))
    }

    fn find_or_create(db: &Connection, channel: &ChannelKey, generation: u64) -> Result<Self> {
        if let Some(log) = Self::find(db, channel, generation)? {
            return Ok(log);
        }
        let mut insert = db.prepare_cached("INSERT INTO logs VALUES (NULL, ?, ?, ?, 0, 0)")?;
        let id = insert.insert(params![channel.id.as_str(), channel.kind, generation])?;
        if id >= log_of(i64::MAX) {
            return Err(rusqlite::Error::IntegralValueOutOfRange(0, id));
        }
        Ok(Self { id, channel: channel.clone(), generation, entries: 0, has_postings: false })
    }

    /// Writes the changed fields. Removes the log if it has no entries, because a channel id can contain a uid.
    fn save(&self, db: &Connection) -> Result<()> {
        if self.entries == 0 {
            db.prepare_cached("DELETE FROM periods WHERE log = ?")?.execute([self.id])?;
            return db.prepare_cached("DELETE FROM logs WHERE id = ?")?.execute([self.id]).map(drop);
        }
        let mut update = db.prepare_cached("UPDATE logs SET entries = ?, has_postings = ? WHERE id = ?")?;
        update.execute(params![self.entries, self.has_postings, self.id]).map(drop)
    }

    /// Returns the rowid of the message `seq`. Rowids are ordered by log, and then by seq.
    pub fn rowid(&self, seq: u64) -> i64 {
        (self.id << SEQ_BITS) | seq.min(SEQ_MAX) as i64
    }

    /// Returns the range of all rowids of this log.
    pub fn rowids(&self) -> RangeInclusive<i64> {
        self.rowid(0)..=self.rowid(SEQ_MAX)
    }

    /// Stores the entries of `documents`, which must be sorted by seq. Returns the entries that need postings.
    fn add_entries(&mut self, db: &Connection, documents: &[Document]) -> Result<Vec<Entry>> {
        let mut select_revision = db.prepare_cached("SELECT lanes FROM messages WHERE id = ?")?;
        let mut changed = Vec::new();
        for document in documents {
            let id = self.rowid(document.record.seq);
            let revision: Option<u64> = select_revision.query_row([id], |row| row.get(0)).optional()?;
            if revision.is_none_or(|revision| revision < document.revision()) {
                let entry = Entry::new(id, document);
                entry.save(db)?;
                self.entries += u64::from(revision.is_none());
                changed.push(entry);
            }
        }
        if self.has_postings {
            return Ok(changed);
        }
        if self.entries < limits::POSTINGS_ENTRIES_MIN {
            return Ok(Vec::new());
        }
        self.has_postings = true;
        let mut select_all = db.prepare_cached("SELECT * FROM messages WHERE id BETWEEN ? AND ? ORDER BY id")?;
        select_all.query_map(self.rowids().into_inner(), Entry::from_row)?.collect()
    }
}

/// Adds messages and returns the number of new entries. An existing entry is replaced only by a higher
/// [`Document::revision`], so the order in which the feeds deliver a message does not matter.
pub fn add(db: &Connection, mut documents: Vec<Document>) -> Result<u64> {
    documents.sort_by(|a, b| (&a.channel, a.generation, a.record.seq).cmp(&(&b.channel, b.generation, b.record.seq)));
    let mut added = 0;
    let mut entries = Vec::new();
    for documents in documents.chunk_by(|a, b| a.channel == b.channel && a.generation == b.generation) {
        let mut log = Log::find_or_create(db, &documents[0].channel, documents[0].generation)?;
        let entries_before = log.entries;
        entries.extend(log.add_entries(db, documents)?);
        log.save(db)?;
        added += log.entries - entries_before;
    }
    add_postings(db, entries).map(|()| added)
}

fn add_postings(db: &Connection, mut entries: Vec<Entry>) -> Result<()> {
    // Insert in ascending order, because FTS5 starts a new segment whenever a rowid is not greater than the previous
    // one.
    entries.sort_by_key(|entry| entry.id);
    let mut insert = db.prepare_cached("INSERT OR REPLACE INTO postings (rowid, tokens) VALUES (?, ?)")?;
    let mut periods = BTreeMap::new();
    for entry in &entries {
        let log = log_of(entry.id);
        insert.execute(params![entry.id, postings::tokens(log, entry)])?;
        periods.entry((log, entry.second / limits::PERIOD_SECONDS)).or_insert((entry.id, entry.id)).1 = entry.id;
    }
    let mut extend_period = db.prepare_cached(
        "INSERT INTO periods VALUES (?1, ?2, ?3, ?4)
        ON CONFLICT DO UPDATE SET lowest = min(lowest, ?3), highest = max(highest, ?4)",
    )?;
    periods.into_iter().try_for_each(|((log, period), (lowest, highest))| {
        extend_period.execute([log, period, lowest, highest]).map(drop)
    })
}

/// Removes the entries with the given seqs from each log, but at most [`limits::DELETE_BATCH_ROWS`] in total. Returns
/// the number of removed entries.
pub fn remove(db: &Connection, removals: &[(Log, SeqSet)]) -> Result<usize> {
    let mut select_range = db.prepare_cached("SELECT id FROM messages WHERE id BETWEEN ? AND ? LIMIT ?")?;
    let mut removed = 0;
    for (listed, seqs) in removals {
        // Read the log again. It may have been removed since it was listed, and another log may have its id.
        let Some(mut log) = Log::find(db, &listed.channel, listed.generation)? else { continue };
        let mut ids: Vec<i64> = Vec::new();
        for run in seqs.runs() {
            let capacity = limits::DELETE_BATCH_ROWS - removed - ids.len();
            if capacity == 0 {
                break;
            }
            let range = params![log.rowid(run.start), log.rowid(run.end - 1), capacity];
            ids.extend(select_range.query_map(range, |row| row.get(0))?.collect::<Result<Vec<i64>>>()?);
        }
        for id in &ids {
            db.prepare_cached("DELETE FROM messages WHERE id = ?")?.execute([id])?;
            if log.has_postings {
                db.prepare_cached("DELETE FROM postings WHERE rowid = ?")?.execute([id])?;
            }
        }
        if !ids.is_empty() {
            log.entries = log.entries.saturating_sub(ids.len() as u64);
            log.save(db)?;
            removed += ids.len();
        }
    }
    Ok(removed)
}
