//! Implements the core's `Snapshot` trait on top of RocksDB, to execute loads. A *load* is a set of read queries from a
//! shard.
//!
//! An *inline* load runs on the shard's thread and only uses the memtables and the block cache. Other loads may access
//! the disk.

use crate::corruption::{CorruptionReporter, classify_error};
use crate::rocks::{HeldSnapshot, Rocks};
use bytes::Bytes;
use rocksdb::{DB, ErrorKind, ReadOptions, ReadTier, SnapshotWithThreadMode};
use std::cell::Cell;
use wukong_api::error::StoreFault;
use wukong_api::store::{Family, Load, Query, QueryResult, Snapshot, execute_load};

/// Maximum number of rows in an inline load. An inline load blocks its shard, and this many rows take about 50 µs.
const INLINE_ROWS_MAX: usize = 64;
/// The cost of the seek at the start of a range query. The seek counts as this many rows toward `INLINE_ROWS_MAX`.
const INLINE_SEEK_COST_ROWS: usize = 4;
/// Maximum sum of the byte limits of the range queries in an inline load.
const INLINE_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of deleted keys that an inline range scan may skip.
const INLINE_SKIPS_MAX: u64 = 256;
/// Maximum number of keys in one `MultiGet`, which holds the blocks of all its values in memory. RocksDB itself works
/// in batches of this size.
const MULTI_GET_KEYS_MAX: usize = 32;

/// A consistent view of the database for one load.
struct ReadView<'a> {
    rocks: &'a Rocks,
    corruption: &'a CorruptionReporter,
    /// `None` if the load has at most one query, because a single query is consistent without a snapshot.
    snapshot: Option<SnapshotWithThreadMode<'a, DB>>,
    /// The held snapshot that the load reads instead of the current rows, if any.
    held: Option<&'a HeldSnapshot>,
    /// Whether reads are restricted to data in memory.
    inline: bool,
    /// Set when an inline read cannot complete from memory. The result is then discarded, so the remaining queries are
    /// skipped.
    incomplete: Cell<bool>,
}

impl ReadView<'_> {
    fn options(&self) -> ReadOptions {
        let mut o = ReadOptions::default();
        if let Some(snapshot) = self.held.map(HeldSnapshot::borrow_dependent).or(self.snapshot.as_ref()) {
            o.set_snapshot(snapshot);
        }
        if self.inline {
            o.set_read_tier(ReadTier::BlockCache);
            o.set_max_skippable_internal_keys(INLINE_SKIPS_MAX);
        }
        o
    }

    /// Handles a failed read of the keys `[from, to)`. If an inline read could not complete from memory, marks the view
    /// as incomplete. Reports any other error to the corruption reporter.
    fn handle_error(&self, error: &rocksdb::Error, family: Family, from: &[u8], to: &[u8]) -> StoreFault {
        if self.inline && error.kind() == ErrorKind::Incomplete {
            self.incomplete.set(true);
        } else {
            self.corruption.report_read_error(error.as_ref(), family, from, to);
        }
        classify_error(error)
    }
}

impl Snapshot for ReadView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreFault> {
        if self.incomplete.get() {
            return Err(StoreFault::Io);
        }
        match self.rocks.db().get_pinned_cf_opt(self.rocks.cf_handle(family), key, &self.options()) {
            Ok(value) => Ok(value.map(|v| Bytes::copy_from_slice(&v))),
            Err(e) => Err(self.handle_error(&e, family, key, &[key, &[0]].concat())),
        }
    }

    /// Uses RocksDB's `MultiGet`, which sorts the keys and visits each memtable and SST file once per batch.
    fn get_many(&self, queries: &[Query]) -> Vec<Option<Option<Bytes>>> {
        // An inline load stops at its first cache miss, which a batch cannot do.
        if self.inline || queries.len() < 2 {
            return Vec::new();
        }
        let mut values = vec![None; queries.len()];
        let options = self.options();
        for family in Family::ALL {
            let keys = queries.iter().enumerate().filter_map(|(index, query)| match query {
                Query::Get { family: of_query, key } if *of_query == family => Some((index, &key[..])),
                _ => None,
            });
            let mut keys: Vec<(usize, &[u8])> = keys.collect();
            keys.sort_unstable_by_key(|(_, key)| *key);
            for batch in keys.chunks(MULTI_GET_KEYS_MAX) {
                let cf = self.rocks.cf_handle(family);
                let keys = batch.iter().map(|(_, key)| *key);
                let found = self.rocks.db().batched_multi_get_cf_opt(cf, keys, true, &options);
                // One corrupt block can fail a whole batch. `get` then shows which keys are affected, and reports them.
                for ((index, _), value) in batch.iter().zip(found) {
                    values[*index] = value.ok().map(|value| value.map(|v| Bytes::copy_from_slice(&v)));
                }
            }
        }
        values
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFault> {
        if self.incomplete.get() {
            return Err(StoreFault::Io);
        }
        let result = self.rocks.scan(family, self.options(), (from, to), reverse, visit);
        result.map(drop).map_err(|e| self.handle_error(&e, family, from, to))
    }
}

fn new_view<'a>(rocks: &'a Rocks, corruption: &'a CorruptionReporter, load: &Load, inline: bool) -> ReadView<'a> {
    let snapshot = (load.queries.len() > 1).then(|| rocks.db().snapshot());
    ReadView { rocks, corruption, snapshot, held: None, inline, incomplete: Cell::new(false) }
}

/// Executes a load, reading from disk if necessary.
pub fn read(rocks: &Rocks, corruption: &CorruptionReporter, load: &Load) -> Result<Vec<QueryResult>, StoreFault> {
    let held = rocks.select_snapshot(load)?;
    execute_load(&ReadView { held: held.as_deref(), ..new_view(rocks, corruption, load, false) }, load)
}

/// Returns a view without a RocksDB snapshot. Each read sees the latest written data.
pub fn latest_view<'a>(rocks: &'a Rocks, corruption: &'a CorruptionReporter) -> impl Snapshot {
    new_view(rocks, corruption, &Load::default(), false)
}

/// Executes a load from memory only. Returns `None` if the load needs disk I/O or is too large to run inline.
pub fn read_inline(
    rocks: &Rocks,
    corruption: &CorruptionReporter,
    load: &Load,
) -> Option<Result<Vec<QueryResult>, StoreFault>> {
    if load.snapshot.is_some() || !is_within_inline_limits(load) {
        return None;
    }
    let view = new_view(rocks, corruption, load, true);
    let found = execute_load(&view, load);
    (!view.incomplete.get()).then_some(found)
}

fn is_within_inline_limits(load: &Load) -> bool {
    let mut rows = 0usize;
    let mut bytes = 0usize;
    for query in &load.queries {
        match query {
            Query::Get { .. } => rows += 1,
            Query::Range { rows_max, bytes_max, .. } => {
                rows = rows.saturating_add(*rows_max as usize).saturating_add(INLINE_SEEK_COST_ROWS);
                bytes = bytes.saturating_add(*bytes_max as usize);
            }
        }
    }
    rows <= INLINE_ROWS_MAX && bytes <= INLINE_BYTES_MAX
}
