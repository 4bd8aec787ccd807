//! Typed loads from the local store. A failed query or a row that cannot be decoded ends the call with a store error.

use super::step::{Pending, Step};
use super::{CORRUPT, CallEnv, CallInput, CallLoad, StepResult};
use crate::error::{Refusal, StoreFault};
use crate::store::rows::RowFormat;
use crate::store::tables::changes::{FeedEntry, FeedHead, FeedRead, FeedRows};
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Get;
use crate::tables::owners::Typed;
use alloc::vec::{IntoIter, Vec};
use bytes::Bytes;
use core::iter::once;

/// The results of a load that are not decoded yet.
type Results = IntoIter<QueryResult>;

/// The queries of one load, which read the same snapshot. A tuple combines queries of different types.
pub(crate) trait Queries {
    /// The decoded results.
    type Output: 'static;

    fn into_queries(self) -> impl Iterator<Item = Query>;

    /// Removes the results of these queries from the front of `results`, and decodes them.
    fn decode(results: &mut Results) -> Result<Self::Output, Refusal>;
}

fn pending_rows<Q: Queries>() -> Pending<Q::Output> {
    Pending::new(|input| match input {
        CallInput::Rows(Some(results)) => Some(Q::decode(&mut results.into_iter())),
        CallInput::Rows(None) => Some(Err(Refusal::Store(StoreFault::Io))),
        _ => None,
    })
}

impl CallEnv<'_> {
    /// Runs `queries`, which must belong to one slot.
    pub(crate) fn load<Q: Queries>(&mut self, queries: Q) -> Pending<Q::Output> {
        self.start_load(&mut queries.into_queries());
        pending_rows::<Q>()
    }

    /// Passes a row of a slot that this shard leads to `next`, and caches it even if it does not exist.
    pub(crate) fn load_cached<R: RowFormat + 'static>(
        &mut self,
        row: Get<R>,
        next: impl Step<Option<R>>,
    ) -> StepResult {
        let (Query::Get { key, .. }, Some(slot)) = (&row.0, row.0.slot()) else { return Err(CORRUPT) };
        if let Some(cached) = self.slots.cached_row(self.led_slot(slot)?, key) {
            return next(self, cached.as_ref().map(R::decode).transpose().map_err(|_| CORRUPT)?);
        }
        self.slots.start_read(slot, key);
        let waiter = CallLoad::CachedRow { call: self.call, slot, key: key.clone() };
        self.ctx.load(waiter, row.into_queries());
        pending_rows::<Get<R>>().then(next)
    }

    /// Passes a row that a command of this call has just read to `next`. Such a row is usually still in memory.
    pub(crate) fn load_applied<R: RowFormat + 'static>(
        &mut self,
        row: Get<R>,
        next: impl Step<Result<Option<R>, Refusal>>,
    ) -> StepResult {
        let (Query::Get { key, .. }, Some(slot)) = (&row.0, row.0.slot()) else { return Err(CORRUPT) };
        match self.slots.cached_row(slot, key) {
            Some(cached) => next(self, cached.as_ref().map(R::decode).transpose().map_err(|_| CORRUPT)),
            None => self.load(row).then_result(next),
        }
    }

    fn start_load(&mut self, queries: &mut dyn Iterator<Item = Query>) {
        let call = self.call;
        let mut queries = queries.peekable();
        // A call can outlast this node's replica of its slot. All rows would then seem to be missing.
        let lacks_rows = queries.peek().and_then(Query::slot).is_some_and(|slot| self.slots.lacks_rows(slot));
        self.ctx.load(if lacks_rows { CallLoad::NoReplica { call } } else { CallLoad::Rows { call } }, queries);
    }
}

impl<R: RowFormat + 'static> Queries for Get<R> {
    type Output = Option<R>;

    fn into_queries(self) -> impl Iterator<Item = Query> {
        once(self.0)
    }

    fn decode(results: &mut Results) -> Result<Self::Output, Refusal> {
        RawGet::decode(results)?.as_ref().map(R::decode).transpose().map_err(|_| CORRUPT)
    }
}

/// The query for the encoded row with this key in a slot's tables.
pub(crate) struct RawGet(pub Bytes);

impl Queries for RawGet {
    type Output = Option<Bytes>;

    fn into_queries(self) -> impl Iterator<Item = Query> {
        once(Query::Get { family: Family::Meta, key: self.0 })
    }

    fn decode(results: &mut Results) -> Result<Self::Output, Refusal> {
        Query::decode(results)?.into_row().map_err(Refusal::Store)
    }
}

/// The query for one page of a key range in a slot's tables.
pub(crate) struct Scan {
    /// The inclusive lower bound and the exclusive upper bound.
    pub range: (Bytes, Bytes),
    pub rows_max: u32,
    /// The maximum size of the page in bytes. The first row is returned even if it is larger.
    pub bytes_max: u32,
}

impl Scan {
    /// Creates a scan whose page fits in a response.
    pub const fn new(range: (Bytes, Bytes), rows_max: u32) -> Self {
        Self { range, rows_max, bytes_max: super::limits::SYNC_BYTES_MAX }
    }

    /// Creates a scan whose page one command can delete.
    pub fn for_deletion(env: &CallEnv<'_>, range: (Bytes, Bytes)) -> Self {
        Self { range, rows_max: env.ctx.config.page_sizes.delete, bytes_max: env.ctx.config.page_sizes.scan_bytes }
    }

    /// Starts the page after the key `cursor`, if there is one. No cursor can extend the range.
    pub fn after(mut self, cursor: Option<Bytes>) -> Self {
        if let Some(key) = cursor {
            self.range.0 = keys::after(&key).clamp(self.range.0, self.range.1.clone());
        }
        self
    }
}

impl Queries for Scan {
    type Output = Page;

    fn into_queries(self) -> impl Iterator<Item = Query> {
        once(Query::page(Family::Meta, self.range, self.rows_max, self.bytes_max))
    }

    fn decode(results: &mut Results) -> Result<Page, Refusal> {
        let (rows, more) = Query::decode(results)?.into_page().map_err(Refusal::Store)?;
        let next = if more { Some(rows.last().ok_or(CORRUPT)?.0.clone()) } else { None };
        Ok(Page { rows, next })
    }
}

/// The result of a [`Scan`].
pub(crate) struct Page {
    /// The keys and the encoded rows, in key order.
    pub rows: Vec<(Bytes, Bytes)>,
    /// The cursor for [`Scan::after`], or `None` if this is the last page.
    pub next: Option<Bytes>,
}

impl Page {
    /// Returns the keys and rows of a page of the given table.
    pub fn parse<K, R: RowFormat, T: Typed<Key = K, Row = R>>(&self, _table: T) -> Result<Vec<(K, R)>, Refusal> {
        self.decode(T::parse)
    }

    /// Returns the parsed keys.
    pub fn keys<K>(&self, parse_key: impl Fn(&Bytes) -> Option<K>) -> Result<Vec<K>, Refusal> {
        self.rows.iter().map(|(key, _)| parse_key(key).ok_or(CORRUPT)).collect()
    }

    /// Returns the parsed keys with their decoded rows.
    pub fn decode<K, R: RowFormat>(&self, parse_key: impl Fn(&Bytes) -> Option<K>) -> Result<Vec<(K, R)>, Refusal> {
        self.rows.iter().map(|(key, row)| parse_key(key).zip(R::decode(row).ok()).ok_or(CORRUPT)).collect()
    }
}

impl Queries for &FeedRead {
    type Output = FeedRows;

    fn into_queries(self) -> impl Iterator<Item = Query> {
        (RawGet(self.feed.head_key()), Scan::new(self.range(), self.limit)).into_queries()
    }

    fn decode(results: &mut Results) -> Result<FeedRows, Refusal> {
        let (head, page) = <(Get<FeedHead>, Scan)>::decode(results)?;
        let entries = page.decode::<_, FeedEntry>(|key| key.last_chunk().copied().map(u64::from_be_bytes))?;
        let entries = entries.into_iter().map(|(position, entry)| (position, entry.key)).collect();
        Ok(FeedRows { head: head.unwrap_or_default(), entries, more: page.next.is_some() })
    }
}

/// The result of a plain query is not checked, so that a call can continue after an unreadable row.
impl Queries for Query {
    type Output = QueryResult;

    fn into_queries(self) -> impl Iterator<Item = Query> {
        once(self)
    }

    fn decode(results: &mut Results) -> Result<Self::Output, Refusal> {
        results.next().ok_or(CORRUPT)
    }
}

/// A list takes all remaining results, so it must be the last element of a tuple.
impl<Q: Queries> Queries for Vec<Q> {
    type Output = Vec<Q::Output>;

    fn into_queries(self) -> impl Iterator<Item = Query> {
        self.into_iter().flat_map(Q::into_queries)
    }

    fn decode(results: &mut Results) -> Result<Self::Output, Refusal> {
        core::iter::from_fn(|| (!results.as_slice().is_empty()).then(|| Q::decode(results))).collect()
    }
}

impl<A: Queries, B: Queries> Queries for (A, B) {
    type Output = (A::Output, B::Output);

    fn into_queries(self) -> impl Iterator<Item = Query> {
        self.0.into_queries().chain(self.1.into_queries())
    }

    fn decode(results: &mut Results) -> Result<Self::Output, Refusal> {
        Ok((A::decode(results)?, B::decode(results)?))
    }
}
