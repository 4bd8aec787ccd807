//! The tables of the search index, and the functions that add and remove entries.
//!
//! A *log* has the messages of one channel. The entries of a log are stored next to each other, in seq order, so a
//! query reads only the logs of the user's channels. A query scans a small log completely. A large log also has
//! postings (`postings.rs`), except for its *tail*, which has the newest entries. They get their postings together,
//! because FTS5 needs much more time for a token that is new in a commit than for a repeated one.
//!
//! If you change the tables, increment `FORMAT` in `index.rs`.

use crate::blocks::{self, Span};
use crate::entry::{Document, Entry};
use crate::{limits, postings};
use rusqlite::{Connection, Result, Row, params};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use wukong_api::ids::ChannelKey;
use wukong_api::store::retention::SeqSet;

/// The tables of the index. `logs` holds [`Log`] rows, and `blocks` holds the entries (`blocks.rs`). For the entries
/// with postings, `periods` holds the lowest and highest rowid of each hour, to convert a time range to a rowid range.
/// `tokenchars` lists the ASCII characters, other than letters and digits, that can occur in folded text. FTS5
/// merges 8 segments at a time instead of 4, so that it writes each token less often.
pub const SCHEMA: &str = "
    CREATE TABLE state (id INTEGER PRIMARY KEY, json TEXT NOT NULL);
    CREATE TABLE logs (id INTEGER PRIMARY KEY, channel_id TEXT NOT NULL, channel_type INTEGER NOT NULL,
        generation INTEGER NOT NULL, entries INTEGER NOT NULL, tail_seq INTEGER NOT NULL,
        tail_entries INTEGER NOT NULL, tail_bytes INTEGER NOT NULL, UNIQUE (channel_id, channel_type, generation));
    CREATE TABLE blocks (id INTEGER PRIMARY KEY, entries BLOB NOT NULL, texts TEXT NOT NULL);
    CREATE TABLE periods (log INTEGER, period INTEGER, lowest INTEGER NOT NULL, highest INTEGER NOT NULL,
        PRIMARY KEY (log, period)) WITHOUT ROWID;
    CREATE VIRTUAL TABLE postings USING fts5 (tokens, content = '', contentless_delete = 1, detail = none,
        tokenize = \"ascii tokenchars '$+<=>^`|~#*'\");
    INSERT INTO postings (postings, rank) VALUES ('automerge', 8);";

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
    /// The seq at which the tail starts. It is 0 until the log has reached [`limits::POSTINGS_ENTRIES_MIN`] entries.
    tail_seq: u64,
    /// The number of entries that were written to the tail since it started, including replaced and removed ones.
    tail_entries: usize,
    /// The size in bytes of the text of the entries that `tail_entries` counts.
    tail_bytes: usize,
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
        let (id, channel_id, kind, generation, entries, tail_seq, tail_entries, tail_bytes) = row.try_into()?;
        let channel = ChannelKey { id: String::into(channel_id), kind };
        Ok(Self { id, channel, generation, entries, tail_seq, tail_entries, tail_bytes })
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
        let mut insert = db.prepare_cached("INSERT INTO logs VALUES (NULL, ?, ?, ?, 0, 0, 0, 0)")?;
        let id = insert.insert(params![channel.id.as_str(), channel.kind, generation])?;
        if id >= log_of(i64::MAX) {
            return Err(rusqlite::Error::IntegralValueOutOfRange(0, id));
        }
        Ok(Self { id, channel: channel.clone(), generation, entries: 0, tail_seq: 0, tail_entries: 0, tail_bytes: 0 })
    }

    /// Writes the changed fields. Removes the log if it has no entries, because a channel id can contain a uid.
    fn save(&self, db: &Connection) -> Result<()> {
        if self.entries == 0 {
            db.prepare_cached("DELETE FROM periods WHERE log = ?")?.execute([self.id])?;
            return db.prepare_cached("DELETE FROM logs WHERE id = ?")?.execute([self.id]).map(drop);
        }
        let sql = "UPDATE logs SET entries = ?, tail_seq = ?, tail_entries = ?, tail_bytes = ? WHERE id = ?";
        let row = params![self.entries, self.tail_seq, self.tail_entries, self.tail_bytes, self.id];
        db.prepare_cached(sql)?.execute(row).map(drop)
    }

    /// Returns the rowid of the message `seq`. Rowids are ordered by log, and then by seq.
    pub fn rowid(&self, seq: u64) -> i64 {
        (self.id << SEQ_BITS) | seq.min(SEQ_MAX) as i64
    }

    /// Returns the range of all rowids of this log.
    pub fn rowids(&self) -> RangeInclusive<i64> {
        self.rowid(0)..=self.rowid(SEQ_MAX)
    }

    /// Returns the rowids of the tail, whose entries have no postings.
    pub fn tail(&self) -> RangeInclusive<i64> {
        self.rowid(self.tail_seq)..=self.rowid(SEQ_MAX)
    }

    /// Returns the span that contains `rowid`. It is either completely in the tail or completely before it.
    fn span_at(&self, db: &Connection, rowid: i64) -> Result<Span> {
        let tail = self.tail();
        Span::at(db, &if tail.contains(&rowid) { tail } else { self.rowid(0)..=tail.start() - 1 }, rowid)
    }

    /// Stores the entries of `documents`, which must be sorted by seq.
    fn add_entries(&mut self, db: &Connection, mut documents: &[Document], outdated: &mut Outdated) -> Result<()> {
        while let Some(first) = documents.first() {
            let span = self.span_at(db, self.rowid(first.record.seq))?;
            let count = documents.partition_point(|document| span.rowids.contains(&self.rowid(document.record.seq)));
            let mut added = BTreeMap::new();
            for document in &documents[..count] {
                let id = self.rowid(document.record.seq);
                let existing = added.get(&id).or_else(|| span.entries.iter().find(|entry| entry.id == id));
                if existing.is_none_or(|entry| entry.revision < document.revision()) {
                    self.entries += u64::from(existing.is_none());
                    added.insert(id, Entry::new(id, document));
                }
            }
            documents = &documents[count..];
            if added.is_empty() {
                continue;
            }
            if self.tail().contains(span.rowids.start()) {
                self.tail_entries += added.len();
                self.tail_bytes += added.values().map(|entry| entry.text.len()).sum::<usize>();
            } else {
                outdated.push(span.rowids.clone());
            }
            span.rewrite(db, &[], added)?;
        }
        self.shorten_full_tail(db, outdated)
    }

    /// If the log is large and its tail is full, leaves only the last block in the tail. That block can still grow.
    fn shorten_full_tail(&mut self, db: &Connection, outdated: &mut Outdated) -> Result<()> {
        let is_large = self.tail_seq > 0 || self.entries >= limits::POSTINGS_ENTRIES_MIN;
        if is_large && (self.tail_entries >= limits::TAIL_ENTRIES_MAX || self.tail_bytes >= limits::TAIL_BYTES_MAX) {
            let (start, end) = self.tail().into_inner();
            let last_block = blocks::start_of(db, start, end)?;
            outdated.push(start..=last_block - 1);
            self.tail_seq = seq_of(last_block);
            self.tail_entries = 0;
            self.tail_bytes = 0;
        }
        Ok(())
    }

    /// Removes up to `capacity` entries with the given seqs, and returns their number.
    fn remove_entries(
        &mut self,
        db: &Connection,
        seqs: &SeqSet,
        capacity: usize,
        outdated: &mut Outdated,
    ) -> Result<usize> {
        let mut removed = 0;
        let mut next = 0;
        for run in seqs.runs() {
            next = next.max(self.rowid(run.start));
            while next <= self.rowid(run.end - 1) && removed < capacity {
                let span = self.span_at(db, next)?;
                next = span.rowids.end() + 1;
                let ids = span.entries.iter().map(|entry| entry.id).filter(|id| seqs.contains(seq_of(*id)));
                let ids: Vec<i64> = ids.take(capacity - removed).collect();
                if !ids.is_empty() {
                    outdated.extend((!self.tail().contains(span.rowids.start())).then(|| span.rowids.clone()));
                    span.rewrite(db, &ids, BTreeMap::new())?;
                    removed += ids.len();
                }
            }
        }
        self.entries = self.entries.saturating_sub(removed as u64);
        Ok(removed)
    }
}

/// The ranges of rowids whose blocks need new postings. A range has old postings only at its first rowid.
type Outdated = Vec<RangeInclusive<i64>>;

/// Adds messages and returns the number of new entries. An existing entry is replaced only by a higher
/// [`Document::revision`], so the order in which the feeds deliver a message does not matter.
pub fn add(db: &Connection, mut documents: Vec<Document>) -> Result<u64> {
    documents.sort_by(|a, b| (&a.channel, a.generation, a.record.seq).cmp(&(&b.channel, b.generation, b.record.seq)));
    let mut added = 0;
    let mut outdated = Outdated::new();
    for documents in documents.chunk_by(|a, b| a.channel == b.channel && a.generation == b.generation) {
        let mut log = Log::find_or_create(db, &documents[0].channel, documents[0].generation)?;
        let entries_before = log.entries;
        log.add_entries(db, documents, &mut outdated)?;
        log.save(db)?;
        added += log.entries - entries_before;
    }
    write_postings(db, outdated).map(|()| added)
}

fn write_postings(db: &Connection, mut outdated: Outdated) -> Result<()> {
    // FTS5 starts a new segment whenever a rowid is not greater than the previous one. Therefore, delete all rows
    // first, and then insert in ascending order.
    outdated.sort_by_key(|rowids| *rowids.start());
    for rowids in &outdated {
        db.prepare_cached("DELETE FROM postings WHERE rowid = ?")?.execute([rowids.start()])?;
    }
    let mut periods = BTreeMap::new();
    for rowids in outdated {
        let log = log_of(*rowids.start());
        let mut select =
            db.prepare_cached("SELECT entries, texts, id FROM blocks WHERE id BETWEEN ? AND ? ORDER BY id")?;
        let mut insert = db.prepare_cached("INSERT OR REPLACE INTO postings (rowid, tokens) VALUES (?, ?)")?;
        let mut rows = select.query(rowids.into_inner())?;
        while let Some(row) = rows.next()? {
            let entries = blocks::entries_of(row)?;
            insert.execute(params![row.get::<_, i64>(2)?, postings::tokens(log, &entries, blocks::texts_of(row)?)])?;
            for Entry { id, second, .. } in entries {
                periods.entry((log, second / limits::PERIOD_SECONDS)).or_insert((id, id)).1 = id;
            }
        }
    }
    let sql = "INSERT INTO periods VALUES (?1, ?2, ?3, ?4)
        ON CONFLICT DO UPDATE SET lowest = min(lowest, ?3), highest = max(highest, ?4)";
    periods.into_iter().try_for_each(|((log, period), (lowest, highest))| {
        db.prepare_cached(sql)?.execute([log, period, lowest, highest]).map(drop)
    })
}

/// Removes the entries with the given seqs from each log, but at most [`limits::DELETE_BATCH_ROWS`] in total. Returns
/// the number of removed entries.
pub fn remove(db: &Connection, removals: &[(Log, SeqSet)]) -> Result<usize> {
    let mut removed = 0;
    let mut outdated = Outdated::new();
    for (listed, seqs) in removals {
        // Read the log again. It may have been removed since it was listed, and another log may have its id.
        let Some(mut log) = Log::find(db, &listed.channel, listed.generation)? else { continue };
        let count = log.remove_entries(db, seqs, limits::DELETE_BATCH_ROWS - removed, &mut outdated)?;
        if count > 0 {
            log.save(db)?;
            removed += count;
        }
    }
    write_postings(db, outdated).map(|()| removed)
}
