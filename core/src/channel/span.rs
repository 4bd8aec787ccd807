//! Which rows of a log a read needs, and the messages in them (semantics 6.6).

use super::read::empty;
use crate::ids::{ChannelNo, SlotId};
use crate::mail::ReadAnswer;
use crate::store::retention::SeqSet;
use crate::store::rows::{Counter, DedupRow, Format, Place};
use crate::store::{Found, Record, keys};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// The seqs to read, inclusive, for a log that ends at `last`; `None` = nothing (semantics 6.6).
#[must_use]
pub fn window(start: u64, end: u64, limit: u64, up: bool, last: u64) -> Option<(u64, u64, bool)> {
    let range = if last == 0 {
        return None;
    } else if start == 0 && end == 0 {
        (last.saturating_sub(limit - 1).max(1), last, true)
    } else if up {
        let hi = if end == 0 || end > last { last } else { end - 1 };
        let lo = start.max(1);
        (lo, hi.min(lo.saturating_add(limit - 1)), false)
    } else if end > start || start == 0 {
        return None;
    } else {
        let hi = start.min(last);
        (hi.saturating_sub(limit - 1).max(end.saturating_add(1)), hi, true)
    };
    (range.0 <= range.1).then_some(range)
}

pub(super) fn log_key(slot: SlotId, no: ChannelNo, seq: u64) -> Bytes {
    Bytes::copy_from_slice(&keys::log(slot, no, seq))
}

/// Where the newest `count` messages with seq ≥ `from` are, in a log that ends at `last`; `None` = nowhere.
pub(super) fn newest(from: u64, count: u64, last: u64) -> Option<(u64, u64, bool)> {
    let lo = last.saturating_sub(count.saturating_sub(1)).max(from).max(1);
    (lo <= last && count > 0).then_some((lo, last, true))
}

/// The seqs that index rows name, those by id first; `None` = a row is damaged.
pub(super) fn places(no: ChannelNo, found: &[Found], ids: usize, deleted: &SeqSet) -> Option<Vec<u64>> {
    let mut seqs = Vec::new();
    for (at, row) in found.iter().enumerate().take(found.len().saturating_sub(1)) {
        match row {
            Found::Point(Some(row)) if at < ids => {
                let place = Place::decode(row).ok()?;
                // An id names one message, wherever it is; this channel was asked for.
                seqs.extend((place.channel_no == no).then_some(place.seq));
            }
            Found::Point(None) => {}
            Found::Page { rows, .. } => {
                let most = seqs.len() + crate::limits::SAME_NUMBER_MAX as usize;
                for (_, row) in rows {
                    seqs.extend(Some(DedupRow::decode(row).ok()?.seq).filter(|seq| !deleted.contains(*seq)));
                }
                seqs.truncate(most);
            }
            _ => return None,
        }
    }
    Some(seqs)
}

/// The messages of these seqs, in this order.
pub(super) fn decode_points(found: Vec<Found>, seqs: &[u64], last: u64, now_ms: u64) -> Option<ReadAnswer> {
    let mut records = Vec::new();
    for (point, seq) in found.into_iter().zip(seqs) {
        if let Some(row) = point.into_row().ok()? {
            records.push(Record::decode(*seq, &row).ok()?);
        }
    }
    records.retain(|r| !r.expired(now_ms));
    Some(ReadAnswer { last, records, ..empty(Ok(())) })
}

/// `own`: the reader, and their last own seq as far as memory has it.
pub(super) fn decode_rows(
    found: Vec<Found>,
    own: Option<(&Text, u64)>,
    last: u64,
    limit: u64,
    now_ms: u64,
) -> Option<ReadAnswer> {
    let mut found = found.into_iter();
    let (rows, more) = found.next()?.into_page().ok()?;
    let full = more || rows.len() as u64 >= limit;
    let mut records = Vec::with_capacity(rows.len());
    let mut scanned = (u64::MAX, 0);
    let mut own_seen = 0;
    for (key, row) in rows {
        let record = Record::decode(keys::parse_log_seq(&key)?, &row).ok()?;
        if own.is_some_and(|(uid, _)| *uid == record.from_uid) {
            own_seen = record.seq.max(own_seen);
        }
        scanned = (scanned.0.min(record.seq), scanned.1.max(record.seq));
        // Expired messages are hidden; the window was computed on seqs (6.6.3).
        if !record.expired(now_ms) {
            records.push(record);
        }
    }
    records.sort_by_key(|r| r.seq);
    let stored = match found.next() {
        None => 0,
        row => Found::decoded::<Counter>(row).ok()?.map_or(0, |c| c.value),
    };
    let newest = stored.max(own.map_or(0, |(_, seq)| seq));
    // It may be one that is not committed; then it is the newest that is, expired or not, if that was scanned.
    let own_last = if newest > last && own_seen > 0 { own_seen } else { newest };
    let scanned = if scanned.1 == 0 { (0, 0) } else { scanned };
    Some(ReadAnswer { last, own_last, records, full, scanned, ..empty(Ok(())) })
}

#[cfg(test)]
mod tests {
    use super::window;

    #[test]
    fn the_windows_of_the_specification() {
        let span = |start, end, limit, up| window(start, end, limit, up, 100).map(|(lo, hi, _)| (lo, hi));
        assert_eq!(span(0, 0, 30, false), Some((71, 100)));
        assert_eq!(span(0, 0, 30, true), Some((71, 100)));
        assert_eq!(span(10, 0, 5, true), Some((10, 14)));
        assert_eq!(span(10, 12, 5, true), Some((10, 11)));
        assert_eq!(span(99, 500, 5, true), Some((99, 100)));
        assert_eq!(span(101, 0, 5, true), None);
        assert_eq!(span(0, 50, 5, false), None);
        assert_eq!(span(10, 20, 5, false), None);
        assert_eq!(span(50, 0, 5, false), Some((46, 50)));
        assert_eq!(span(500, 0, 5, false), Some((96, 100)));
        assert_eq!(span(50, 48, 5, false), Some((49, 50)));
        assert_eq!(span(50, 50, 5, false), None);
        assert_eq!(span(3, 0, 5, false), Some((1, 3)));
        assert_eq!(window(0, 0, 5, false, 0), None);
    }
}
