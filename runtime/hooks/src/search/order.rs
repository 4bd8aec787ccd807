//! Defines the "newest first" order of search results. Message ids contain a timestamp, but they cannot provide this
//! order: an idle shard assigns ids from a block that it reserved long ago.
//!
//! Results are ordered by their SQLite rowid instead, which consists of the message's arrival time in milliseconds and
//! a counter. The counter reflects the order in which the index received the messages, which can differ from their real
//! order. Queries therefore fetch all matches of a millisecond and sort them in memory.

use super::limits::ROWS_PER_MS;
use super::query::Match;
use std::cmp::Reverse;
use wukong_api::limits::CLOCK_ROUNDING_MS;
use wukong_api::store::Record;

/// Returns the lowest rowid of the millisecond in which the message arrived.
pub fn base_rowid(record: &Record) -> i64 {
    let (arrival_ms, steady_ms) = (record.order_key().0, record.steady_ms());
    // `steady_ms` is the message's timestamp on a clock that never goes backward. `arrival_ms` is the later of
    // `steady_ms` and the time embedded in the message id. If `arrival_ms` is later only by a rounding error, use
    // `steady_ms`, because `arrival_ms` could put the message after the next message of its channel.
    let ms = if arrival_ms - steady_ms > CLOCK_ROUNDING_MS { arrival_ms } else { steady_ms };
    ms.min((i64::MAX / ROWS_PER_MS - 1) as u64) as i64 * ROWS_PER_MS
}

/// Rounds `rowid` down to the lowest rowid of its millisecond, which is the [`base_rowid`] of its message.
pub const fn base_rowid_of(rowid: i64) -> i64 {
    rowid - rowid % ROWS_PER_MS
}

/// Sorts matches by millisecond, then by message id, in descending order. Within a millisecond, messages of the same
/// channel are ordered by seq, even if their ids are not.
pub fn sort_newest_first(mut matches: Vec<Match>) -> Vec<Match> {
    matches.sort_unstable_by(|a, b| (&a.channel, a.seq).cmp(&(&b.channel, b.seq)));
    let mut ranked: Vec<(i64, Match)> = Vec::with_capacity(matches.len());
    for hit in matches {
        let previous = ranked.last().filter(|(_, m)| m.base_rowid == hit.base_rowid && m.channel == hit.channel);
        // Rank a message by the highest id so far in its channel and millisecond, so that the rank never decreases as
        // the seq increases.
        ranked.push((previous.map_or(hit.message_id, |(id, _)| hit.message_id.max(*id)), hit));
    }
    ranked.sort_unstable_by_key(|(id, hit)| Reverse((hit.base_rowid, *id, hit.seq)));
    ranked.into_iter().map(|(_, hit)| hit).collect()
}
