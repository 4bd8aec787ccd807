//! What "newest first" means. Message ids cannot say it: a shard that was idle gives them from a block that it reserved long ago.
//!
//! A rowid is the millisecond in which a message came, then a count. The count depends on when the index was told, so queries take
//! whole milliseconds from the index and sort within them.

use super::limits::ROWS_PER_MS;
use super::query::Match;
use std::cmp::Reverse;
use wukong_api::limits::CLOCK_ROUNDING_MS;
use wukong_api::store::Record;

/// The lowest rowid of the millisecond in which it came.
pub fn base_rowid(record: &Record) -> i64 {
    let (arrival_ms, steady_ms) = (record.order_key().0, record.steady_ms());
    // An id that is ahead by rounding alone must not lift its message above the next of its channel.
    let ms = if arrival_ms - steady_ms > CLOCK_ROUNDING_MS { arrival_ms } else { steady_ms };
    ms.min((i64::MAX / ROWS_PER_MS - 1) as u64) as i64 * ROWS_PER_MS
}

/// The [`moment`] of the message with this rowid.
pub const fn base_rowid_of(rowid: i64) -> i64 {
    rowid - rowid % ROWS_PER_MS
}

/// By millisecond, then by id as far as that keeps the order of each channel.
pub fn sort_newest_first(mut matches: Vec<Match>) -> Vec<Match> {
    matches.sort_unstable_by(|a, b| (&a.channel, a.seq).cmp(&(&b.channel, b.seq)));
    let mut ranked: Vec<(i64, Match)> = Vec::with_capacity(matches.len());
    for hit in matches {
        let previous = ranked.last().filter(|(_, m)| m.base_rowid == hit.base_rowid && m.channel == hit.channel);
        ranked.push((previous.map_or(hit.message_id, |(id, _)| hit.message_id.max(*id)), hit));
    }
    ranked.sort_unstable_by_key(|(id, hit)| Reverse((hit.base_rowid, *id, hit.seq)));
    ranked.into_iter().map(|(_, hit)| hit).collect()
}
