//! Finds the newest matches of a query in the index. A scan reads only the logs of the channels that the user may read,
//! so its cost does not depend on the messages in other channels.

use crate::deletions::LogStates;
use crate::entry::Entry;
use crate::logs::{self, Log};
use crate::query::{Filter, Query};
use crate::{Error, limits, postings};
use rusqlite::{Connection, Rows, params};
use std::collections::BTreeMap;
use std::time::Instant;
use wukong_api::ids::ChannelKey;
use wukong_util::clock::wall_ms;

/// Selects the entries in a rowid range, highest seq first.
const SCAN_SQL: &str = "SELECT * FROM messages WHERE id BETWEEN ?1 AND ?2 ORDER BY id DESC";
/// Like [`SCAN_SQL`], but reads only the entries that an FTS5 expression selects. `CROSS JOIN` forces SQLite to use the
/// FTS5 table as the outer loop, so the rows need no sort.
const LOOKUP_SQL: &str = "SELECT messages.* FROM postings CROSS JOIN messages ON id = postings.rowid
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

impl Scan<'_> {
    fn scan_log(&mut self, db: &Connection, log: &Log, floor_seq: u64) -> rusqlite::Result<()> {
        let floor_seq = floor_seq.max(self.states.deleted_to(&log.channel, log.generation));
        let mut from = log.rowid(floor_seq.saturating_add(1));
        let mut to = *log.rowids().end();
        let seconds = &self.filter.time_range_secs;
        if log.has_postings && (*seconds.start() > 0 || *seconds.end() < i64::MAX) {
            let sql = "SELECT min(lowest), max(highest) FROM periods WHERE log = ? AND period BETWEEN ? AND ?";
            let periods = [log.id, seconds.start() / limits::PERIOD_SECONDS, seconds.end() / limits::PERIOD_SECONDS];
            let range: (Option<i64>, Option<i64>) = db.prepare_cached(sql)?.query_row(periods, |row| row.try_into())?;
            let (Some(lowest), Some(highest)) = range else { return Ok(()) };
            from = from.max(lowest);
            to = highest;
        }
        let expression = if log.has_postings { postings::expression(log.id, &self.filter) } else { None };
        let mut statement = db.prepare_cached(if expression.is_some() { LOOKUP_SQL } else { SCAN_SQL })?;
        let rows = match expression {
            Some(expression) => statement.query(params![from, to, expression])?,
            None => statement.query(params![from, to])?,
        };
        self.collect(log, rows)
    }

    /// Adds the matches among `rows` to `self.newest`. Stops at the first match that is too old to be among the newest.
    fn collect(&mut self, log: &Log, mut rows: Rows<'_>) -> rusqlite::Result<()> {
        let mut arrival = (u64::MAX, i64::MAX);
        while let Some(row) = rows.next()? {
            // Unlike SQL's `instr`, this takes linear time for any text.
            if !Entry::text_of(row)?.contains(self.filter.required_term.as_str()) {
                continue;
            }
            let entry = Entry::from_row(row)?;
            let seq = logs::seq_of(entry.id);
            if !self.filter.accepts(&entry) || self.states.is_deleted(&log.channel, log.generation, seq) {
                continue;
            }
            // A message never ranks as newer than a later message of its channel, whatever their times and ids are.
            arrival = arrival.min((entry.arrival_ms, entry.message_id));
            let rank = (arrival, entry.id);
            let version = entry.version();
            let Entry { message_id, bytes, .. } = entry;
            self.newest.insert(
                rank,
                Match { message_id, channel: log.channel.clone(), generation: log.generation, seq, version, bytes },
            );
            if self.newest.len() > self.limit && self.newest.pop_first().is_some_and(|(oldest, _)| oldest == rank) {
                break;
            }
        }
        Ok(())
    }
}
