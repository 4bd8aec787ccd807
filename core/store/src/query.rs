//! The read interface of the store.
//!
//! The core reads only through a [`Load`]: a list of bounded queries that run against one consistent snapshot
//! (decisions A3).

use super::batch::Family;
use super::rows::{CorruptRow, RowFormat, is_corrupt_value};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::error::StoreFault;
use wukong_base::ids::SlotId;

/// A single read whose result has a bounded size.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Query {
    /// Reads the value of one key. The result is a [`QueryResult::Point`].
    Get {
        /// The column family to read from.
        family: Family,
        /// The key of the row.
        key: Bytes,
    },
    /// Reads a page of the rows with `from <= key < to`. The result is a [`QueryResult::Page`].
    Range {
        /// The column family to read from.
        family: Family,
        /// The inclusive lower bound.
        from: Bytes,
        /// The exclusive upper bound.
        to: Bytes,
        /// The maximum number of rows to return.
        rows_max: u32,
        /// The maximum total size of the keys and values in bytes. The first row is returned even if it is larger.
        bytes_max: u32,
        /// Whether to read in descending key order, starting at the end of the range.
        reverse: bool,
    },
}

impl Query {
    /// Returns a [`Query::Range`] that reads in ascending key order.
    #[must_use]
    pub fn page(family: Family, (from, to): (Bytes, Bytes), rows_max: u32, bytes_max: u32) -> Self {
        Self::Range { family, from, to, rows_max, bytes_max, reverse: false }
    }

    /// Returns the slot of the key or of the start of the range, or `None` if that key is too short.
    #[must_use]
    pub fn slot(&self) -> Option<SlotId> {
        let (Self::Get { key, .. } | Self::Range { from: key, .. }) = self;
        Some(SlotId(u16::from_be_bytes(*key.first_chunk()?)))
    }
}

/// A list of queries that run against the same snapshot.
///
/// The snapshot includes every write (`Persist`) that the same shard started before the load, unless
/// [`Load::needs_only_durable`] returns `true`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Load {
    /// The queries. The results are returned in the same order.
    pub queries: Vec<Query>,
    /// The [held snapshot](crate::HeldSnapshots) that the queries read, or `None` for the current rows.
    pub snapshot: Option<SnapshotAccess>,
}

impl Load {
    /// Creates a load of the current rows.
    #[must_use]
    pub const fn new(queries: Vec<Query>) -> Self {
        Self { queries, snapshot: None }
    }

    /// Returns `true` if the load does not need to see writes that are still in flight.
    ///
    /// This is the case for a load that consists only of point reads in [`Family::Index`]. Such a load need not wait
    /// for those writes, because the core keeps the index keys of uncommitted log entries in memory, and a new leader
    /// starts no such load until the truncation of its log is durable.
    ///
    /// However, a quorum can commit a log entry before the entry is durable on this node. If a load must see the index
    /// rows of such an entry, the core adds a query for another column family, so that this method returns `false`.
    #[must_use]
    pub fn needs_only_durable(&self) -> bool {
        self.snapshot.is_none() && self.queries.iter().all(|q| matches!(q, Query::Get { family: Family::Index, .. }))
    }
}

/// The use of a held snapshot by a [`Load`]. The load may read only the slot's rows in [`Family::Meta`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SnapshotAccess {
    /// The slot whose rows the snapshot covers.
    pub slot: SlotId,
    /// Distinguishes the snapshot from earlier and later snapshots of the slot.
    pub id: u64,
    /// The operation on the snapshot.
    pub op: SnapshotOp,
}

/// An operation on a held snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SnapshotOp {
    /// Takes the snapshot and reads from it. It replaces any other snapshot of the slot.
    Take,
    /// Reads from the snapshot. The load fails if the store does not hold it.
    Read,
    /// Releases the snapshot, if the store holds it.
    Release,
}

/// The result of one [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryResult {
    /// The value that a [`Query::Get`] read, or `None` if the key does not exist.
    Point(Option<Bytes>),
    /// The rows that a [`Query::Range`] read.
    Page {
        /// The `(key, value)` pairs, in the requested order.
        rows: Vec<(Bytes, Bytes)>,
        /// Whether the range has more rows that did not fit within the limits.
        more: bool,
    },
    /// The query failed. The other results of the same load are still valid.
    Unreadable(StoreFault),
}

/// The `(key, value)` pairs of a range query in the requested order, and whether the range has more rows.
pub type Page = (Vec<(Bytes, Bytes)>, bool);

impl QueryResult {
    /// Returns the value of a point query, or `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// Returns the store's error if the read failed, or [`StoreFault::Corrupt`] if this is the result of a range query.
    pub fn into_row(self) -> Result<Option<Bytes>, StoreFault> {
        match self {
            Self::Point(row) => Ok(row),
            Self::Unreadable(fault) => Err(fault),
            Self::Page { .. } => Err(StoreFault::Corrupt),
        }
    }

    /// Returns the page of a range query.
    ///
    /// # Errors
    ///
    /// Returns the store's error if the read failed, or [`StoreFault::Corrupt`] if this is the result of a point query.
    pub fn into_page(self) -> Result<Page, StoreFault> {
        match self {
            Self::Page { rows, more } => Ok((rows, more)),
            Self::Unreadable(fault) => Err(fault),
            Self::Point(_) => Err(StoreFault::Corrupt),
        }
    }

    /// Decodes the result of a point query as a `T`. Returns `Ok(None)` if the key does not exist.
    ///
    /// # Errors
    ///
    /// Returns [`CorruptRow`] if `result` is `None` or a page, if the read failed, or if the row cannot be decoded.
    pub fn decode_row<T: RowFormat>(result: Option<Self>) -> Result<Option<T>, CorruptRow> {
        let row = result.ok_or(CorruptRow)?.into_row().map_err(|_| CorruptRow)?;
        row.as_ref().map(T::decode).transpose()
    }

    /// Returns the values of a load that consists only of point queries. `results` is `None` if the whole load failed.
    ///
    /// # Errors
    ///
    /// Returns [`StoreFault::Io`] if the whole load failed, otherwise the first error of [`Self::into_row`].
    pub fn rows(results: Option<Vec<Self>>) -> Result<Vec<Option<Bytes>>, StoreFault> {
        results.ok_or(StoreFault::Io)?.into_iter().map(Self::into_row).collect()
    }

    /// Returns the page of a load whose first query is a range query. `results` is `None` if the whole load failed.
    ///
    /// # Errors
    ///
    /// Returns [`StoreFault::Io`] if there is no result, otherwise the error of [`Self::into_page`].
    pub fn page(results: Option<Vec<Self>>) -> Result<Page, StoreFault> {
        results.and_then(|results| results.into_iter().next()).ok_or(StoreFault::Io)?.into_page()
    }

    /// Returns the error to report when the caller could not use the results of a load.
    ///
    /// The error is [`StoreFault::Io`] if the whole load failed (`results` is `None`). Otherwise it is the error of the
    /// first failed query. If all queries succeeded, the data must have been invalid, so the error is
    /// [`StoreFault::Corrupt`].
    #[must_use]
    pub fn fault(results: Option<&[Self]>) -> StoreFault {
        let unreadable = |f: &Self| if let Self::Unreadable(fault) = f { Some(*fault) } else { None };
        results.map_or(StoreFault::Io, |f| f.iter().find_map(unreadable).unwrap_or(StoreFault::Corrupt))
    }

    /// Returns `true` if the result contains a row that fails its checksum, so that it differs from the written row.
    #[must_use]
    pub fn has_wrong_checksum(&self) -> bool {
        match self {
            Self::Point(row) => row.as_deref().is_some_and(is_corrupt_value),
            Self::Page { rows, .. } => rows.iter().any(|(_, row)| is_corrupt_value(row)),
            Self::Unreadable(_) => false,
        }
    }

    /// Returns `true` if the query has met a corrupt block, or a row that fails its checksum.
    #[must_use]
    pub fn is_corrupt(&self) -> bool {
        matches!(self, Self::Unreadable(StoreFault::Corrupt)) || self.has_wrong_checksum()
    }

    /// Returns `true` if the query succeeded.
    #[must_use]
    pub fn is_readable(&self) -> bool {
        !matches!(self, Self::Unreadable(_))
    }
}

/// A consistent read-only view of a store. It is implemented for RocksDB, the simulated disk and
/// [`MemoryStore`](crate::MemoryStore).
pub trait Snapshot {
    /// Returns the value of `key`, or `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// Returns an error if the store could not be read.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreFault>;

    /// Reads the keys of point queries together, if the store can do that faster than with [`Self::get`].
    ///
    /// An element of the result is the value for the query at the same position, or `None` if that query must be
    /// executed by itself. The result may be shorter than `queries`.
    fn get_many(&self, _queries: &[Query]) -> Vec<Option<Option<Bytes>>> {
        Vec::new()
    }

    /// Calls `visit` with the key and value of each row with `from <= key < to`, until `visit` returns `false`.
    ///
    /// Rows are visited in ascending key order, or in descending order if `reverse` is `true`.
    ///
    /// # Errors
    ///
    /// Returns an error if the store could not be read.
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFault>;
}

/// Calls `visit` for each of `rows`, backwards if `reverse` is `true`, until `visit` returns `false`.
///
/// This is a helper for implementations of [`Snapshot::scan`].
pub fn visit_rows<'a>(
    mut rows: impl DoubleEndedIterator<Item = (&'a [u8], &'a [u8])>,
    reverse: bool,
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) {
    while let Some((key, value)) = if reverse { rows.next_back() } else { rows.next() } {
        if !visit(key, value) {
            break;
        }
    }
}

/// Runs the queries of `load` against `snapshot` and returns one result per query.
///
/// All stores use this function, so a query has the same meaning in each of them.
///
/// # Errors
///
/// Currently never returns an error. A failed query yields [`QueryResult::Unreadable`] instead.
pub fn execute_load<S: Snapshot + ?Sized>(snapshot: &S, load: &Load) -> Result<Vec<QueryResult>, StoreFault> {
    let mut values = snapshot.get_many(&load.queries).into_iter();
    let execute = |query| match values.next().flatten() {
        Some(value) => QueryResult::Point(value),
        None => execute_query(snapshot, query).unwrap_or_else(QueryResult::Unreadable),
    };
    Ok(load.queries.iter().map(execute).collect())
}

/// Like [`Snapshot::scan`], but reads a single message by its key if the scan fails. A scan keeps failing in a corrupt
/// block after a row repair has written the row again, whereas a point read finds the new row first.
fn scan_rows<S: Snapshot + ?Sized>(
    snapshot: &S,
    family: Family,
    (from, to): (&Bytes, &Bytes),
    reverse: bool,
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), StoreFault> {
    let mut has_visited = false;
    let result = snapshot.scan(family, from, to, reverse, &mut |key, row| {
        has_visited = true;
        visit(key, row)
    });
    if result != Err(StoreFault::Corrupt) || family != Family::Log || !is_single_message(from, to) {
        return result;
    }
    if !has_visited && let Some(row) = snapshot.get(family, from)? {
        visit(from, &row);
    }
    Ok(())
}

/// Returns whether the log keys `from` and `to` have consecutive seqs of one log.
fn is_single_message(from: &[u8], to: &[u8]) -> bool {
    let (Some((log, first)), Some((other, end))) = (from.split_last_chunk(), to.split_last_chunk()) else {
        return false;
    };
    crate::keys::parse_log_seq(from).is_some()
        && log == other
        && u64::from_be_bytes(*end).checked_sub(u64::from_be_bytes(*first)) == Some(1)
}

fn execute_query<S: Snapshot + ?Sized>(snapshot: &S, query: &Query) -> Result<QueryResult, StoreFault> {
    match query {
        Query::Get { family, key } => snapshot.get(*family, key).map(QueryResult::Point),
        Query::Range { family, from, to, rows_max, bytes_max, reverse } => {
            let mut rows = Vec::new();
            let mut size = 0usize;
            let mut more = false;
            scan_rows(snapshot, *family, (from, to), *reverse, &mut |k, v| {
                size += k.len() + v.len();
                if rows.len() >= *rows_max as usize || (!rows.is_empty() && size > *bytes_max as usize) {
                    more = true;
                    return false;
                }
                rows.push((Bytes::copy_from_slice(k), Bytes::copy_from_slice(v)));
                true
            })?;
            Ok(QueryResult::Page { rows, more })
        }
    }
}
