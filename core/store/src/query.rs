//! `Load`: a closed list of bounded queries, answered from one consistent snapshot (decisions A3).

use super::batch::Family;
use super::rows::{CorruptRow, RowFormat};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::error::StoreFault;

/// One bounded question to the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// The value of one key.
    Get { family: Family, key: Bytes },
    /// Rows with `from <= key < to`, at most `rows_max` of them and (after the first) `bytes_max` bytes;
    /// the last ones first when `reverse`. The page says whether more rows were left.
    Range { family: Family, from: Bytes, to: Bytes, rows_max: u32, bytes_max: u32, reverse: bool },
}

/// Queries answered together. The answer sees every `Persist` that the same shard started before it, unless
/// [`Load::needs_only_durable`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Load {
    pub queries: Vec<Query>,
}

impl Load {
    /// A load of nothing but index rows need not see writes in flight: the core keeps the keys of entries that are not committed
    /// in memory, and while committed ones are not durable here it asks for another row too. Everything else sees every earlier
    /// write of its shard.
    #[must_use]
    pub fn needs_only_durable(&self) -> bool {
        self.queries.iter().all(|q| matches!(q, Query::Get { family: Family::Index, .. }))
    }
}

/// Answer to one query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryResult {
    Point(Option<Bytes>),
    Page {
        rows: Vec<(Bytes, Bytes)>,
        more: bool,
    },
    /// This query failed; the others of the load stand.
    Unreadable(StoreFault),
}

/// Rows of a range in the order asked for, and whether more were left.
pub type Page = (Vec<(Bytes, Bytes)>, bool);

impl QueryResult {
    /// # Errors
    /// The store could not read it, or the query was one for a range.
    pub fn into_row(self) -> Result<Option<Bytes>, StoreFault> {
        match self {
            Self::Point(row) => Ok(row),
            Self::Unreadable(fault) => Err(fault),
            Self::Page { .. } => Err(StoreFault::Corrupt),
        }
    }

    /// # Errors
    /// The store could not read it, or the query was one for a key.
    pub fn into_page(self) -> Result<Page, StoreFault> {
        match self {
            Self::Page { rows, more } => Ok((rows, more)),
            Self::Unreadable(fault) => Err(fault),
            Self::Point(_) => Err(StoreFault::Corrupt),
        }
    }

    /// The row of a key as what it says; `Ok(None)` = there is no such row.
    ///
    /// # Errors
    /// There is no answer, the store could not read the row, or it makes no sense.
    pub fn decode_row<T: RowFormat>(result: Option<Self>) -> Result<Option<T>, CorruptRow> {
        let row = result.ok_or(CorruptRow)?.into_row().map_err(|_| CorruptRow)?;
        row.as_ref().map(T::decode).transpose()
    }

    /// The answer to a load of keys alone; `None` = the store could not answer.
    ///
    /// # Errors
    /// One of them could not be read.
    pub fn rows(results: Option<Vec<Self>>) -> Result<Vec<Option<Bytes>>, StoreFault> {
        results.ok_or(StoreFault::Io)?.into_iter().map(Self::into_row).collect()
    }

    /// The answer to a load that begins with a range; `None` = the store could not answer.
    ///
    /// # Errors
    /// It could not be read.
    pub fn page(results: Option<Vec<Self>>) -> Result<Page, StoreFault> {
        results.and_then(|results| results.into_iter().next()).ok_or(StoreFault::Io)?.into_page()
    }

    /// Why a load is of no use: the store could not read it, or else what it read makes no sense.
    #[must_use]
    pub fn fault(results: Option<&[Self]>) -> StoreFault {
        let unreadable = |f: &Self| if let Self::Unreadable(fault) = f { Some(*fault) } else { None };
        results.map_or(StoreFault::Io, |f| f.iter().find_map(unreadable).unwrap_or(StoreFault::Corrupt))
    }

    /// The store answered.
    #[must_use]
    pub fn is_readable(&self) -> bool {
        !matches!(self, Self::Unreadable(_))
    }
}

/// A consistent view of a store; the simulated disk and RocksDB both implement it.
pub trait Snapshot {
    /// # Errors
    /// The store could not be read.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreFault>;

    /// Visits rows of `[from, to)` in key order (or against it) until `visit` returns false.
    ///
    /// # Errors
    /// The store could not be read.
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFault>;
}

/// Visits rows in their order, or against it, until `visit` returns false: what a [`Snapshot::scan`] does with those in its range.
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

/// Answers a load: the one definition of what each query means.
///
/// # Errors
/// The first read that failed.
pub fn execute_load<S: Snapshot + ?Sized>(snapshot: &S, load: &Load) -> Result<Vec<QueryResult>, StoreFault> {
    Ok(load.queries.iter().map(|q| execute_query(snapshot, q).unwrap_or_else(QueryResult::Unreadable)).collect())
}

fn execute_query<S: Snapshot + ?Sized>(snapshot: &S, query: &Query) -> Result<QueryResult, StoreFault> {
    match query {
        Query::Get { family, key } => snapshot.get(*family, key).map(QueryResult::Point),
        Query::Range { family, from, to, rows_max, bytes_max, reverse } => {
            let mut rows = Vec::new();
            let (mut size, mut more) = (0usize, false);
            snapshot.scan(*family, from, to, *reverse, &mut |k, v| {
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
