//! Finds the newest matches of a query in the index. A scan reads only the logs of the channels that the user may read,
//! so its cost does not depend on the messages in other channels.

use crate::deletions::LogStates;
use crate::entry::Entry;
use crate::logs::{self, Log};
use crate::query::{Filter, Query};
use crate::{Error, blocks, limits, postings};
use rusqlite::{Connection, Rows, params};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Instant;
use wukong_api::ids::ChannelKey;
use wukong_util::clock::wall_ms;

/// Selects the blocks that start in a rowid range, highest seq first.
const SCAN_SQL: &str = "SELECT entries, texts FROM blocks WHERE id BETWEEN ?1 AND ?2 ORDER BY id DESC";
/// Like [`SCAN_SQL`], but reads only the blocks that an FTS5 expression selects. `CROSS JOIN` forces SQLite to use the
/// FTS5 table as the outer loop, so the rows need no sort.
const LOOKUP_SQL: &str = "SELECT entries, texts FROM postings CROSS JOIN blocks ON id = postings.rowid
    WHERE postings MATCH ?3 AND postings.rowid BETWEEN ?1 AND ?2 ORDER BY postings.rowid DESC";

/// The location of a matching message.
#[derive(Clone, Debug)]
pub(super) struct Match {
    /// The id of the message.
    pub message_id: i64,
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The generation of the channel.
    pub generation: u64,
    /// The seq of the message.
    pub seq: u64,
    /// The version of the message that has matched.
    pub version: u64,
    /// The approximate size in bytes of the message and its streamed text.
    pub bytes: usize,
}

/// Returns the newest matches, newest first: at most `MATCH_COUNT_MAX`, or more if the requested page needs them.
///
/// `readable` lists the channels to search, each with the seq above which the user may read. Messages that `states`
/// reports as deleted do not match.
pub(super) fn run(
    db: &Connection,
    query: &Query,
    readable: &[(ChannelKey, u64)],
    states: &LogStates,
    deadline: Instant,
) -> Result<Vec<Match>, Error> {
    let Some(filter) = query.filter(wall_ms()) else { return Ok(Vec::new()) };
    let limit = limits::MATCH_COUNT_MAX.max(query.skip + query.limit + 1);
    let mut scan = Scan { filter, states, limit, newest: BTreeMap::new() };
    // One transaction gives all statements the same snapshot.
    let db = db.unchecked_transaction()?;
    for (channel, floor_seq) in readable {
        if Instant::now() >= deadline {
            return Err(Error::Timeout);
        }
        // All generations before the last one are deleted.
        if let Some(log) = Log::of_channel(&db, channel)?.pop() {
            scan.scan_log(&db, &log, *floor_seq)?;
        }
    }
    Ok(scan.newest.into_values().rev().collect())
}

/// The state of a query while it reads one log after another.
struct Scan<'a> {
    filter: Filter,
    states: &'a LogStates,
    /// The number of matches to return.
    limit: usize,
    /// The newest `limit` matches so far, by arrival time, message id and rowid.
    newest: BTreeMap<((u64, i64), i64), Match>,
}

/// The state of a query in one log.
struct LogScan<'a> {
    log: &'a Log,
    /// The lowest rowid that can match.
    from: i64,
    /// The lowest arrival time and message id among the matches so far.
    arrival: (u64, i64),
}

impl Scan<'_> {
    fn scan_log(&mut self, db: &Connection, log: &Log, floor_seq: u64) -> rusqlite::Result<()> {
        let floor_seq = floor_seq.max(self.states.deleted_to(&log.channel, log.generation));
        let mut from = log.rowid(floor_seq.saturating_add(1));
        let mut scan = LogScan { log, from, arrival: (u64::MAX, i64::MAX) };
        let start_of = |rowid| if rowid > log.rowid(1) { blocks::start_of(db, log.rowid(0), rowid) } else { Ok(rowid) };
        let (tail_start, tail_end) = log.tail().into_inner();
        let tail = [if from > tail_start { start_of(from)?.max(tail_start) } else { tail_start }, tail_end];
        if self.collect(&mut scan, db.prepare_cached(SCAN_SQL)?.query(tail)?)?.is_break() || from >= tail_start {
            return Ok(());
        }
        let mut to = tail_start - 1;
        let seconds = &self.filter.time_range_secs;
        if *seconds.start() > 0 || *seconds.end() < i64::MAX {
            let sql = "SELECT min(lowest), max(highest) FROM periods WHERE log = ? AND period BETWEEN ? AND ?";
            let periods = [log.id, seconds.start() / limits::PERIOD_SECONDS, seconds.end() / limits::PERIOD_SECONDS];
            let range: (Option<i64>, Option<i64>) = db.prepare_cached(sql)?.query_row(periods, |row| row.try_into())?;
            let (Some(lowest), Some(highest)) = range else { return Ok(()) };
            from = from.max(lowest);
            to = highest;
        }
        from = start_of(from)?;
        let expression = postings::expression(log.id, &self.filter);
        let mut statement = db.prepare_cached(if expression.is_some() { LOOKUP_SQL } else { SCAN_SQL })?;
        let rows = match expression {
            Some(expression) => statement.query(params![from, to, expression])?,
            None => statement.query(params![from, to])?,
        };
        self.collect(&mut scan, rows).map(drop)
    }

    /// Adds the matches in the blocks `rows` to `self.newest`. Breaks at the first match that is too old for it.
    fn collect(&mut self, scan: &mut LogScan, mut rows: Rows<'_>) -> rusqlite::Result<ControlFlow<()>> {
        while let Some(row) = rows.next()? {
            let mut entries = Vec::new();
            for (position, text) in blocks::texts_with(row, &self.filter.required_terms)?.into_iter().rev() {
                if !self.filter.accepts_text(text) {
                    continue;
                }
                if entries.is_empty() {
                    entries = blocks::entries_of(row)?;
                }
                if self.add(scan, entries.get(position).ok_or_else(blocks::corrupt)?).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Adds an entry whose text matches to `self.newest`, if it meets the other conditions. Breaks if it is too old.
    fn add(&mut self, scan: &mut LogScan, entry: &Entry) -> ControlFlow<()> {
        let Log { ref channel, generation, .. } = *scan.log;
        let Entry { id, message_id, bytes, .. } = *entry;
        let seq = logs::seq_of(id);
        if id < scan.from || !self.filter.accepts(entry) || self.states.is_deleted(channel, generation, seq) {
            return ControlFlow::Continue(());
        }
        // A message never ranks as newer than a later message of its channel, whatever their times and ids are.
        scan.arrival = scan.arrival.min((entry.arrival_ms, message_id));
        let rank = (scan.arrival, id);
        let version = entry.version();
        self.newest.insert(rank, Match { message_id, channel: channel.clone(), generation, seq, version, bytes });
        if self.newest.len() > self.limit && self.newest.pop_first().is_some_and(|(oldest, _)| oldest == rank) {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}
