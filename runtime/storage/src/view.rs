//! Reading RocksDB through the core's `Snapshot`: everything, or only what memory holds.

use crate::corruption::{CorruptionReporter, classify_error};
use crate::rocks::Rocks;
use bytes::Bytes;
use rocksdb::{DB, ErrorKind, ReadOptions, ReadTier, SnapshotWithThreadMode};
use std::cell::Cell;
use wukong_api::error::StoreFault;
use wukong_api::store::{Family, Load, Query, QueryResult, Snapshot, execute_load};

/// An inline answer holds up its shard: at most this many rows, some 50 µs. A range weighs as much as its rows and its seek.
const INLINE_ROWS_MAX: usize = 64;
const INLINE_SEEK_COST_ROWS: usize = 4;
const INLINE_BYTES_MAX: usize = 256 * 1024;
/// Deleted rows that an inline range may step over.
const INLINE_SKIPS_MAX: u64 = 256;

/// One consistent view.
struct ReadView<'a> {
    rocks: &'a Rocks,
    corruption: &'a CorruptionReporter,
    /// A single query is consistent by itself; only several need a snapshot.
    snapshot: Option<SnapshotWithThreadMode<'a, DB>>,
    inline: bool,
    /// An inline view met something that is not in memory: the answer is thrown away, so the rest of it is not read.
    incomplete: Cell<bool>,
}

impl ReadView<'_> {
    fn options(&self) -> ReadOptions {
        let mut o = ReadOptions::default();
        if let Some(snapshot) = &self.snapshot {
            o.set_snapshot(snapshot);
        }
        if self.inline {
            o.set_read_tier(ReadTier::BlockCache);
            o.set_max_skippable_internal_keys(INLINE_SKIPS_MAX);
        }
        o
    }

    /// The rows in `[from, to)` could not be read.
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
        if from >= to {
            return Ok(());
        }
        let mut options = self.options();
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
                return Ok(());
            }
            if reverse { rows.prev() } else { rows.next() }
        }
        rows.status().map_err(|e| self.handle_error(&e, family, from, to))
    }
}

fn new_view<'a>(rocks: &'a Rocks, corruption: &'a CorruptionReporter, load: &Load, inline: bool) -> ReadView<'a> {
    let snapshot = (load.queries.len() > 1).then(|| rocks.db().snapshot());
    ReadView { rocks, corruption, snapshot, inline, incomplete: Cell::new(false) }
}

/// Answers from wherever the rows are.
pub fn read(rocks: &Rocks, corruption: &CorruptionReporter, load: &Load) -> Result<Vec<QueryResult>, StoreFault> {
    execute_load(&new_view(rocks, corruption, load, false), load)
}

/// Each read sees the rows as they are at that moment.
pub fn latest_view<'a>(rocks: &'a Rocks, corruption: &'a CorruptionReporter) -> impl Snapshot {
    new_view(rocks, corruption, &Load::default(), false)
}

/// Answers from memory only; `None` when that is not enough, or would take long.
pub fn read_inline(
    rocks: &Rocks,
    corruption: &CorruptionReporter,
    load: &Load,
) -> Option<Result<Vec<QueryResult>, StoreFault>> {
    if !is_small(load) {
        return None;
    }
    let view = new_view(rocks, corruption, load, true);
    let found = execute_load(&view, load);
    (!view.incomplete.get()).then_some(found)
}

fn is_small(load: &Load) -> bool {
    let (mut rows, mut bytes) = (0usize, 0usize);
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
