//! Stores entries in *blocks*. A block has a few consecutive entries of one log, and is one row of the table `blocks`.
//! Its rowid is that of its first entry. If the block has postings, they are one row with the same rowid.
//!
//! The column `entries` has the entries without their texts, in postcard. The column `texts` has the texts. A query
//! decodes the entries only if a text matches, and an erasure finds its entries without reading large texts.
//!
//! If you change the blocks, increment `FORMAT` in `index.rs`.

use crate::entry::Entry;
use crate::limits::{BLOCK_BYTES_MAX, BLOCK_ENTRIES_MAX};
use memchr::memmem::Finder;
use memchr::{memchr, memchr_iter, memrchr};
use rusqlite::{Connection, OptionalExtension, Result, Row, ffi, params};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The character between the texts of two entries. Folded text contains no control character.
const TEXT_SEPARATOR: char = '\t';

/// Returns the error for a block that cannot be decoded. It causes a rebuild.
pub fn corrupt() -> rusqlite::Error {
    rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_CORRUPT), Some("a block is malformed".to_owned()))
}

/// Returns the entries in the column `entries` of a result that starts with that column. Their texts are empty.
pub fn entries_of(row: &Row) -> Result<Vec<Entry>> {
    row.get_ref(0)?.as_blob().ok().and_then(|bytes| postcard::from_bytes(bytes).ok()).ok_or_else(corrupt)
}

/// Returns the [`Entry::text`] of each entry in a result of `SELECT entries, texts`.
pub fn texts_of<'a>(row: &'a Row) -> Result<impl Iterator<Item = &'a str>> {
    Ok(row.get_ref(1)?.as_str().map_err(|_| corrupt())?.split(TEXT_SEPARATOR))
}

/// Returns the position and the [`Entry::text`] of the entries that contain all `terms`, in a result of
/// `SELECT entries, texts`.
///
/// The postings also select a block whose terms are in different entries. For common words, most blocks are of that
/// kind, so this function searches the raw bytes of the whole block, and looks only at entries with the first term.
pub fn texts_with<'a>(row: &'a Row, terms: &[Finder]) -> Result<Vec<(usize, &'a str)>> {
    let separator = TEXT_SEPARATOR as u8;
    let texts = row.get_ref(1)?.as_bytes().map_err(|_| corrupt())?;
    let mut found = Vec::new();
    let mut from = 0;
    while let Some(offset) = texts.get(from..).and_then(|rest| terms.first().map_or(Some(0), |term| term.find(rest))) {
        let (before, after) = texts.split_at(from + offset);
        let start = memrchr(separator, before).map_or(0, |at| at + 1);
        let end = before.len() + memchr(separator, after).unwrap_or(after.len());
        let text = &texts[start..end];
        if terms.iter().skip(1).all(|term| term.find(text).is_some()) {
            found.push((memchr_iter(separator, before).count(), str::from_utf8(text).map_err(|_| corrupt())?));
        }
        from = end + 1;
    }
    Ok(found)
}

/// Returns the rowid of the last block that starts in `first..=rowid`, or `rowid` if there is none.
pub fn start_of(db: &Connection, first: i64, rowid: i64) -> Result<i64> {
    let mut select = db.prepare_cached("SELECT coalesce(max(id), ?2) FROM blocks WHERE id BETWEEN ?1 AND ?2")?;
    select.query_row([first, rowid], |row| row.get(0))
}

/// A range of rowids that ends before the next block. It starts with its only block, or has none.
pub struct Span {
    pub rowids: RangeInclusive<i64>,
    /// The entries of the block, without their texts.
    pub entries: Vec<Entry>,
}

impl Span {
    /// Returns the span that contains `rowid`, and lies within `bounds`.
    pub fn at(db: &Connection, bounds: &RangeInclusive<i64>, rowid: i64) -> Result<Self> {
        let sql = "SELECT entries, id FROM blocks WHERE id BETWEEN ? AND ? ORDER BY id DESC LIMIT 1";
        let read = |row: &Row| Ok((entries_of(row)?, row.get(1)?));
        let block = db.prepare_cached(sql)?.query_row([*bounds.start(), rowid], read).optional()?;
        let (entries, start) = block.unwrap_or((Vec::new(), rowid));
        let sql = "SELECT coalesce(min(id) - 1, ?2) FROM blocks WHERE id > ?1 AND id <= ?2";
        let end = db.prepare_cached(sql)?.query_row([rowid, *bounds.end()], |row| row.get(0))?;
        Ok(Self { rowids: start..=end, entries })
    }

    /// Removes the entries with the rowids `removed`, and adds `added`, which replace the entries with their rowids.
    pub fn rewrite(self, db: &Connection, removed: &[i64], added: BTreeMap<i64, Entry>) -> Result<()> {
        let id = *self.rowids.start();
        let mut entries = added;
        if !self.entries.is_empty() {
            db.prepare_cached("SELECT NULL, texts FROM blocks WHERE id = ?")?.query_row([id], |row| {
                let mut texts = texts_of(row)?;
                for entry in self.entries {
                    let text = texts.next().ok_or_else(corrupt)?;
                    entries.entry(entry.id).or_insert_with(|| Entry { text: text.to_owned(), ..entry });
                }
                Ok(())
            })?;
        }
        entries.retain(|id, _| !removed.contains(id));
        if !entries.contains_key(&id) {
            db.prepare_cached("DELETE FROM blocks WHERE id = ?")?.execute([id])?;
        }
        save(db, &Vec::from_iter(entries.into_values()))
    }
}

/// Stores `entries`, which must be sorted by rowid, in as few blocks as the limits allow.
fn save(db: &Connection, entries: &[Entry]) -> Result<()> {
    let mut insert = db.prepare_cached("INSERT OR REPLACE INTO blocks VALUES (?, ?, ?)")?;
    let mut rest = entries;
    while let Some(first) = rest.first() {
        let mut bytes = 0;
        let fitting = rest.iter().take(BLOCK_ENTRIES_MAX).take_while(|entry| {
            bytes += entry.text.len() + entry.audience.as_ref().map_or(0, Vec::len);
            bytes <= BLOCK_BYTES_MAX
        });
        let (block, later) = rest.split_at(fitting.count().max(1));
        let encoded = postcard::to_allocvec(block).map_err(|e| rusqlite::Error::ToSqlConversionFailure(e.into()))?;
        let texts = Vec::from_iter(block.iter().map(|entry| entry.text.as_str()));
        insert.execute(params![first.id, encoded, texts.join(&TEXT_SEPARATOR.to_string())])?;
        rest = later;
    }
    Ok(())
}
