//! Reads a chunk at the replica that has the data.
//!
//! The first load finds the channel number under which each log is stored. The further loads read each log together
//! with its head row and dirty row, so that all rows of a part come from one state of the store. A query returns at
//! least one row of any size, so each of these loads reads only a few logs.

use super::{deleted_run_end, get, head_status, needs_deletions};
use crate::channel::limits;
use crate::channel::log::{LogId, SeqRange};
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::{Epoch, Position, SlotId};
use crate::link::bulk_sync::{CopyCursor, CopyError, HeadStatus, LogPart};
use crate::raft::Log;
use crate::store::rows::{ChannelHead, CorruptRow, EpochMarkerRow, GenerationRow, RowFormat};
use crate::store::{Family, Query, QueryResult, Record, keys};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// The search for deleted seqs at the start of a read that has met a corrupt block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeletedRun {
    Unknown,
    /// The next load reads only the deleted seqs.
    Loading,
    Absent,
    /// All seqs of the read are deleted, so its rows are not needed.
    Found,
}

/// A log that the first load has found.
#[derive(Clone, Debug)]
struct SourceLog {
    head: ChannelHead,
    /// Whether messages may have been pruned.
    has_deletions: bool,
    /// The last seq to read. It is lowered to find the readable rows before a corrupt one.
    read_to: u64,
    deleted_run: DeletedRun,
}

/// Reads one chunk.
#[derive(Clone, Debug)]
pub(crate) struct ChunkReader {
    slot: SlotId,
    /// The number of requested logs.
    log_count: usize,
    /// The logs that have not been read yet, each with the result of the first load.
    remaining: VecDeque<(CopyCursor, Result<SourceLog, CopyError>)>,
    parts: Vec<Result<LogPart, CopyError>>,
    /// The size of `parts` in bytes.
    bytes: usize,
    /// The number of parts for which the target must load the deleted seqs.
    parts_with_deletions: usize,
}

impl ChunkReader {
    /// Returns a reader for `cursors`, and the queries of its first load.
    pub fn start(slot: SlotId, cursors: Vec<CopyCursor>) -> (Self, Vec<Query>) {
        let queries = cursors.iter().flat_map(|CopyCursor { channel, .. }| {
            [get(Family::Raft, keys::head(slot, channel)), get(Family::Meta, keys::generation_row(slot, channel))]
        });
        let queries = queries.collect();
        let log_count = cursors.len();
        let remaining = cursors.into_iter().map(|cursor| (cursor, Err(CopyError::Retry))).collect();
        (Self { slot, log_count, remaining, parts: Vec::new(), bytes: 0, parts_with_deletions: 0 }, queries)
    }

    /// Handles the results of the first load. Returns the queries of the next load, which may be none.
    pub fn on_heads_loaded(&mut self, ctx: &Ctx, results: Vec<QueryResult>) -> Vec<Query> {
        let mut results = results.into_iter();
        for (cursor, log) in &mut self.remaining {
            let head = QueryResult::decode_row::<ChannelHead>(results.next());
            *log = match (head, QueryResult::decode_row::<GenerationRow>(results.next())) {
                (Ok(Some(head)), Ok(generation_row)) if head.generation == cursor.generation => Ok(SourceLog {
                    read_to: head.end.index,
                    deleted_run: DeletedRun::Unknown,
                    head,
                    has_deletions: generation_row.is_some_and(|a| a.has_deletions),
                }),
                _ => Err(CopyError::Retry),
            };
        }
        self.log_queries(ctx)
    }

    fn log_queries(&self, ctx: &Ctx) -> Vec<Query> {
        let mut queries = Vec::new();
        for (cursor, log) in self.remaining.iter().take(limits::SYNC_LOAD_LOGS_MAX) {
            if let Ok(log) = log {
                log.add_queries(ctx, self.slot, cursor, self.log_count, &mut queries);
            }
        }
        queries
    }

    /// Adds the loaded logs to the chunk. Returns the queries of the next load, or `None` if the chunk is complete.
    pub fn on_logs_loaded(&mut self, ctx: &mut Ctx, results: Vec<QueryResult>) -> Option<Vec<Query>> {
        let mut results = results.into_iter();
        for _ in 0..limits::SYNC_LOAD_LOGS_MAX {
            let (cursor, log) = self.remaining.front_mut()?;
            if log.as_mut().is_ok_and(|log| log.find_deleted_run(cursor, results.as_mut_slice())) {
                break;
            }
            let (cursor, log) = self.remaining.pop_front()?;
            let mut loaded = None;
            let mut is_corrupt = false;
            let part = log.as_ref().map_err(|error| *error).and_then(|log| {
                let own_results: [_; 4] = core::array::from_fn(|_| results.next());
                loaded = cfg!(debug_assertions).then(|| own_results.clone());
                is_corrupt = own_results[3] == Some(QueryResult::Unreadable(StoreFault::Corrupt));
                log.build_part(cursor.clone(), own_results).unwrap_or(Err(CopyError::Retry))
            });
            if let (Ok(part), Some(loaded)) = (&part, loaded) {
                super::safety::check_source(part, loaded);
            }
            let part = part.and_then(|part| check_rows(ctx, part).inspect_err(|_| is_corrupt = true));
            // Copy the rows before the corrupt one, because they may be corrupt on the replica that continues the copy.
            if let Some(log) = log.ok().filter(|log| is_corrupt && cursor.prev.index + 1 < log.read_to) {
                let read_to = (cursor.prev.index + 1).midpoint(log.read_to);
                self.remaining.push_front((cursor, Ok(SourceLog { read_to, ..log })));
                break;
            }
            self.bytes += part.as_ref().map_or(0, LogPart::size);
            self.parts_with_deletions += usize::from(part.as_ref().is_ok_and(needs_deletions));
            if self.bytes > ctx.config.page_sizes.sync_bytes as usize && !self.parts.is_empty() {
                return None;
            }
            self.parts.push(part);
            if self.parts_with_deletions == limits::SYNC_LOAD_LOGS_MAX {
                return None;
            }
        }
        Some(self.log_queries(ctx))
    }

    /// Returns the chunk. It omits the last cursors if their parts did not fit.
    pub fn into_parts(self) -> Vec<Result<LogPart, CopyError>> {
        self.parts
    }
}

/// Fails if a log row of `part` is corrupt. The target would reject the row forever, so this node must give up the slot
/// to a replica that has an intact copy.
fn check_rows(ctx: &mut Ctx, part: LogPart) -> Result<LogPart, CopyError> {
    let Some((_, row)) = part.rows.iter().find(|(seq, row)| Record::decode(*seq, row).is_err()) else {
        return Ok(part);
    };
    ctx.report_invalid_row(row);
    Err(CopyError::Retry)
}

/// Decodes each row of a page. Also returns whether more rows follow.
fn decode_page<T>(
    result: Option<QueryResult>,
    decode: impl Fn(Bytes, Bytes) -> Option<T>,
) -> Result<(Vec<T>, bool), CorruptRow> {
    let (rows, more) = result.ok_or(CorruptRow)?.into_page().map_err(|_| CorruptRow)?;
    let rows = rows.into_iter().map(|(key, row)| decode(key, row)).collect::<Option<_>>();
    Ok((rows.ok_or(CorruptRow)?, more))
}

impl SourceLog {
    /// Advances [`DeletedRun`] with `results`, which start with those of this log. Returns whether to load it again.
    fn find_deleted_run(&mut self, cursor: &CopyCursor, results: &mut [QueryResult]) -> bool {
        match (self.deleted_run, results) {
            (DeletedRun::Unknown, [_, _, _, QueryResult::Unreadable(StoreFault::Corrupt), ..])
                if self.has_deletions =>
            {
                self.deleted_run = DeletedRun::Loading;
                true
            }
            (DeletedRun::Loading, results) => {
                let first = cursor.prev.index.saturating_add(1);
                let last = deleted_run_end(results.first().cloned(), first, self.head.distributed);
                self.deleted_run = if last.is_some() { DeletedRun::Found } else { DeletedRun::Absent };
                self.read_to = last.unwrap_or(self.read_to);
                true
            }
            (DeletedRun::Found, [_, _, _, rows, ..]) => {
                *rows = QueryResult::Page { rows: Vec::new(), more: false };
                false
            }
            _ => false,
        }
    }

    /// Adds the queries for the head row, the dirty row, the epoch markers and the log rows. The chunk is shared by
    /// `log_count` logs.
    fn add_queries(&self, ctx: &Ctx, slot: SlotId, cursor: &CopyCursor, log_count: usize, queries: &mut Vec<Query>) {
        if self.deleted_run == DeletedRun::Loading {
            return queries.push(get(Family::Meta, keys::deletions(slot, self.head.generation)));
        }
        let channel_no = self.head.channel_no;
        let last_seq = self.head.end.index;
        let rows_max = ctx.config.page_sizes.log;
        let page =
            |family, from, to, rows_max| Query::page(family, (from, to), rows_max, limits::SYNC_INDEX_PAGE_BYTES);
        let marker_key = |epoch| Bytes::copy_from_slice(&keys::epoch_marker(slot, channel_no, epoch));
        let seqs = SeqRange::ascending(cursor.prev.index.min(last_seq) + 1, self.read_to);
        queries.extend([
            get(Family::Raft, keys::head(slot, &cursor.channel)),
            get(Family::Raft, keys::dirty(slot, &cursor.channel)),
            // The first marker is the one that the target already has.
            page(Family::EpochMarkers, marker_key(cursor.prev.epoch), marker_key(Epoch(u64::MAX)), rows_max + 1),
            LogId { slot, channel_no }.scan(seqs, rows_max, ctx.config.page_sizes.sync_bytes as usize / log_count),
        ]);
    }

    /// Builds the part that follows `cursor` from the results of [`Self::add_queries`].
    fn build_part(
        &self,
        cursor: CopyCursor,
        [head, dirty, markers, rows]: [Option<QueryResult>; 4],
    ) -> Result<Result<LogPart, CopyError>, CorruptRow> {
        let head = QueryResult::decode_row::<ChannelHead>(head)?.ok_or(CorruptRow)?;
        let is_dirty = dirty.ok_or(CorruptRow)?.into_row().map_err(|_| CorruptRow)?.is_some();
        // The key of an epoch marker ends with its epoch, in the place where a log row's key has the seq.
        let (markers, more_markers) = decode_page(markers, |key, row| {
            Some((Epoch(keys::parse_log_seq(&key)?), EpochMarkerRow::decode(&row).ok()?.at))
        })?;
        let (rows, more_rows) = decode_page(rows, |key, row| Some((keys::parse_log_seq(&key)?, row)))?;
        let CopyCursor { channel, generation, prev } = cursor;
        let log = Log::recover(Position::default(), markers, head.end.index);
        if head != self.head || head_status(&head, is_dirty) != HeadStatus::Quiesced || !log.contains(prev) {
            return Ok(Err(CopyError::NeedsRaft));
        }
        let markers_end = log.markers().last().filter(|_| more_markers).map_or(head.end.index, |(_, at)| *at);
        let last_seq = rows.last().filter(|_| more_rows).map_or(self.read_to, |(seq, _)| *seq).min(markers_end);
        let markers = log.markers_after(prev.epoch).collect();
        let mut part = LogPart { channel, generation, prev, last_seq, markers, rows, is_last: false };
        part.markers.retain(|(_, at)| *at <= last_seq);
        part.rows.retain(|(seq, _)| *seq <= last_seq);
        part.is_last = part.end() == head.end;
        let has_gaps = prev.index + part.rows.len() as u64 != last_seq;
        let is_stuck = !part.is_last && part.end() <= prev;
        Ok(if (has_gaps && !self.has_deletions) || is_stuck { Err(CopyError::Retry) } else { Ok(part) })
    }
}
