//! Computes the seq ranges that reads need, and decodes the loaded rows into messages (semantics 6.6).

use super::read::empty_response;
use crate::clock::AgeClock;
use crate::ids::{ChannelNo, SlotId};
use crate::shard_msg::ReadResponse;
use crate::store::retention::SeqSet;
use crate::store::rows::{Counter, DedupRow, MessageLocation, RowFormat};
use crate::store::{QueryResult, Record, keys};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// Returns the seq range of a window read (one page of message history) in a log that ends at `last_seq`, or `None` if
/// the range is empty (semantics 6.6).
///
/// The window holds at most `limit` messages, from `start` (inclusive) toward `end` (exclusive; 0 means no bound). It
/// extends toward newer messages if `pull_up` is `true`, and toward older ones otherwise. If `start` and `end` are both
/// 0, it holds the newest messages.
///
/// The result is `(lo, hi, reverse)`. Both bounds are inclusive, and `reverse` means that the scan starts at `hi`.
#[must_use]
pub fn window_range(start: u64, end: u64, limit: u64, pull_up: bool, last_seq: u64) -> Option<(u64, u64, bool)> {
    let range = if last_seq == 0 {
        return None;
    } else if start == 0 && end == 0 {
        (last_seq.saturating_sub(limit - 1).max(1), last_seq, true)
    } else if pull_up {
        let hi = if end == 0 || end > last_seq { last_seq } else { end - 1 };
        let lo = start.max(1);
        (lo, hi.min(lo.saturating_add(limit - 1)), false)
    } else if end > start || start == 0 {
        return None;
    } else {
        let hi = start.min(last_seq);
        (hi.saturating_sub(limit - 1).max(end.saturating_add(1)), hi, true)
    };
    (range.0 <= range.1).then_some(range)
}

pub(super) fn log_key(slot: SlotId, channel_no: ChannelNo, seq: u64) -> Bytes {
    Bytes::copy_from_slice(&keys::log(slot, channel_no, seq))
}

/// Returns the range of the newest `count` messages with seq ≥ `from` in a log that ends at `last_seq`, or `None` if it
/// is empty. The result has the same form as that of [`window_range`].
pub(super) fn newest_range(from: u64, count: u64, last_seq: u64) -> Option<(u64, u64, bool)> {
    let lo = last_seq.saturating_sub(count.saturating_sub(1)).max(from).max(1);
    (lo <= last_seq && count > 0).then_some((lo, last_seq, true))
}

/// Returns the seqs that the index rows in `results` point to, or `None` if a row is corrupt.
///
/// The first `id_count` results are lookups by message id, and the others are lookups by `client_msg_no`. Matches by
/// `client_msg_no` are omitted if they are in `deleted`. The last result is ignored, because the only purpose of its
/// query is to make the load see all earlier writes (see `Channels::location_queries`).
pub(super) fn decode_locations(
    channel_no: ChannelNo,
    results: &[QueryResult],
    id_count: usize,
    deleted: &SeqSet,
) -> Option<Vec<u64>> {
    let mut seqs = Vec::new();
    for (position, row) in results.iter().enumerate().take(results.len().saturating_sub(1)) {
        match row {
            QueryResult::Point(Some(row)) if position < id_count => {
                let location = MessageLocation::decode(row).ok()?;
                // Message ids are global, so the message may belong to another channel.
                seqs.extend((location.channel_no == channel_no).then_some(location.seq));
            }
            QueryResult::Point(None) => {}
            QueryResult::Page { rows, .. } => {
                let len_max = seqs.len() + crate::limits::SAME_CLIENT_MSG_NO_MAX as usize;
                for (_, row) in rows {
                    seqs.extend(Some(DedupRow::decode(row).ok()?.seq).filter(|seq| !deleted.contains(*seq)));
                }
                seqs.truncate(len_max);
            }
            _ => return None,
        }
    }
    Some(seqs)
}

/// Decodes one log row for each of `seqs`, in the same order. Omits missing and expired messages. Returns `None` if a
/// row is corrupt.
pub(super) fn decode_points(
    results: Vec<QueryResult>,
    seqs: &[u64],
    last_seq: u64,
    clock: AgeClock,
) -> Option<ReadResponse> {
    let mut records = Vec::new();
    for (point, seq) in results.into_iter().zip(seqs) {
        if let Some(row) = point.into_row().ok()? {
            records.push(Record::decode(*seq, &row).ok()?);
        }
    }
    records.retain(|r| !clock.has_expired(r));
    Some(ReadResponse { last: last_seq, records, ..empty_response(Ok(())) })
}

/// Decodes a page of log rows, optionally followed by the *sender row*, which stores the seq of the last message that
/// the viewer (the reading user) sent. Returns `None` if a row is corrupt.
///
/// `viewer` is a pair of the viewer's uid and a seq. The seq is that of the viewer's last message if the sender row
/// does not have it yet, and otherwise 0.
pub(super) fn decode_rows(
    results: Vec<QueryResult>,
    viewer: Option<(&Text, u64)>,
    last_seq: u64,
    limit: u64,
    clock: AgeClock,
) -> Option<ReadResponse> {
    let mut results = results.into_iter();
    let (rows, more) = results.next()?.into_page().ok()?;
    let full = more || rows.len() as u64 >= limit;
    let mut records = Vec::with_capacity(rows.len());
    let mut scanned = (u64::MAX, 0);
    let mut own_scanned_seq = 0;
    for (key, row) in rows {
        let record = Record::decode(keys::parse_log_seq(&key)?, &row).ok()?;
        if viewer.is_some_and(|(uid, _)| *uid == record.from_uid) {
            own_scanned_seq = record.seq.max(own_scanned_seq);
        }
        scanned = (scanned.0.min(record.seq), scanned.1.max(record.seq));
        // Expired messages are hidden, but they still count toward the window, which is a seq range (semantics 6.6.3).
        if !clock.has_expired(&record) {
            records.push(record);
        }
    }
    records.sort_by_key(|r| r.seq);
    let stored_seq = match results.next() {
        None => 0,
        row => QueryResult::decode_row::<Counter>(row).ok()?.map_or(0, |c| c.value),
    };
    let own_newest_seq = stored_seq.max(viewer.map_or(0, |(_, seq)| seq));
    // The viewer's newest message may be uncommitted. In that case, use the newest scanned message that the viewer
    // sent, even if it has expired. If there is none, `own_last` exceeds `last`, and the caller retries the read later.
    let own_last = if own_newest_seq > last_seq && own_scanned_seq > 0 { own_scanned_seq } else { own_newest_seq };
    let scanned = if scanned.1 == 0 { (0, 0) } else { scanned };
    Some(ReadResponse { last: last_seq, own_last, records, full, scanned, ..empty_response(Ok(())) })
}

#[cfg(test)]
mod tests {
    use super::window_range;

    #[test]
    fn window_range_matches_spec_examples() {
        let range =
            |start, end, limit, pull_up| window_range(start, end, limit, pull_up, 100).map(|(lo, hi, _)| (lo, hi));
        assert_eq!(range(0, 0, 30, false), Some((71, 100)));
        assert_eq!(range(0, 0, 30, true), Some((71, 100)));
        assert_eq!(range(10, 0, 5, true), Some((10, 14)));
        assert_eq!(range(10, 12, 5, true), Some((10, 11)));
        assert_eq!(range(99, 500, 5, true), Some((99, 100)));
        assert_eq!(range(101, 0, 5, true), None);
        assert_eq!(range(0, 50, 5, false), None);
        assert_eq!(range(10, 20, 5, false), None);
        assert_eq!(range(50, 0, 5, false), Some((46, 50)));
        assert_eq!(range(500, 0, 5, false), Some((96, 100)));
        assert_eq!(range(50, 48, 5, false), Some((49, 50)));
        assert_eq!(range(50, 50, 5, false), None);
        assert_eq!(range(3, 0, 5, false), Some((1, 3)));
        assert_eq!(window_range(0, 0, 5, false, 0), None);
    }
}
