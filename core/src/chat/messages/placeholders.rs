//! Selects the seqs for which a message sync returns *placeholders*, which are deleted messages without content
//! (semantics 6.6.9).
//!
//! The mobile SDKs expect every seq to exist. If two neighboring messages in their database have a gap between them,
//! they request exactly that range, and they repair no later gap until this one is filled. A request with both bounds
//! therefore accounts for every seq that it covers, whatever the reason why a seq has no message for the reader.
//!
//! Other reads get no placeholders. No SDK needs them there, and a client without a database would display them.

use super::limits;
use crate::api::{MessageSync, Placeholders};
use crate::ids::{ChannelKey, channel, channel_type};
use crate::shard_msg::ReadResponse;
use crate::store::retention::SeqSet;
use core::ops::Range;
use wukong_proto::Text;

/// Returns the placeholders of the page that `response` holds. `stored` is the channel that `query` read.
pub(super) fn select(query: &MessageSync, stored: &ChannelKey, response: &ReadResponse) -> Placeholders {
    let Some(covered) = covered_seqs(query, response) else { return Placeholders::default() };
    let returned: SeqSet = response.records.iter().map(|record| record.seq).collect();
    let missing = SeqSet::from_iter([covered]).difference(&returned, u64::MAX);
    let seqs = first_seqs(&missing, limits::PLACEHOLDERS_MAX, query.pull_up);
    if seqs.runs().is_empty() {
        return Placeholders::default();
    }
    let peer = channel::peer(&stored.id, query.actor.login_uid()).filter(|_| stored.kind == channel_type::PERSON);
    Placeholders { seqs, channel_id: peer.map_or_else(|| stored.id.clone(), Text::from) }
}

/// Returns the seqs among which the read has found all messages, or `None` if the page gets no placeholders.
///
/// A client never requests a seq again once it has a placeholder for it. The range must therefore include neither a seq
/// that the read did not reach, nor a seq that a future message will get.
fn covered_seqs(query: &MessageSync, response: &ReadResponse) -> Option<Range<u64>> {
    // A user who is not a member must not learn which seqs exist, and may see the messages after joining.
    if query.start == 0 || query.end == 0 || response.is_outsider() {
        return None;
    }
    let log_end = response.last.saturating_add(1);
    // A full page covers the seqs up to its last message in read order.
    Some(match (query.pull_up, response.full) {
        (true, false) => query.start..query.end.min(log_end),
        (true, true) => query.start..response.records.last()?.seq,
        (false, false) => query.end.saturating_add(1)..query.start.saturating_add(1).min(log_end),
        (false, true) => response.records.first()?.seq..query.start.saturating_add(1).min(log_end),
    })
}

/// Returns the `count` lowest seqs of `seqs` if `ascending` is `true`, and the `count` highest otherwise.
fn first_seqs(seqs: &SeqSet, count: usize, ascending: bool) -> SeqSet {
    let all = seqs.runs().iter().cloned().flatten();
    if ascending { all.take(count).collect() } else { all.rev().take(count).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Record;
    use alloc::vec::Vec;
    use wukong_proto::Actor;

    /// Returns the placeholders of a page with the messages `seqs`, in a log that ends at seq 1,000,000.
    fn placeholders((start, end, pull_up): (u64, u64, bool), seqs: &[u64], full: bool) -> Vec<u64> {
        let query = MessageSync { start, end, pull_up, ..MessageSync::new(Actor::Backend) };
        let records = seqs.iter().map(|seq| Record { seq: *seq, ..Record::default() }).collect();
        let response = ReadResponse { last: 1_000_000, records, full, ..ReadResponse::empty(Ok(())) };
        let selected = select(&query, &ChannelKey { id: "g".into(), kind: 2 }, &response);
        selected.seqs.runs().iter().cloned().flatten().collect()
    }

    #[test]
    fn bounded_range_accounts_for_every_seq() {
        assert_eq!(placeholders((2, 8, true), &[3, 6], false), [2, 4, 5, 7]);
        assert_eq!(placeholders((7, 1, false), &[3, 6], false), [2, 4, 5, 7]);
        assert_eq!(placeholders((2, 4, true), &[], false), [2, 3]);
    }

    #[test]
    fn open_or_empty_range_has_no_placeholders() {
        for range in [(0, 0, true), (2, 0, true), (0, 8, true), (7, 0, false), (8, 2, true), (2, 8, false)] {
            assert!(placeholders(range, &[], false).is_empty(), "{range:?}");
        }
    }

    #[test]
    fn unread_and_future_seqs_have_no_placeholders() {
        assert_eq!(placeholders((2, 9, true), &[3, 6], true), [2, 4, 5]);
        assert_eq!(placeholders((7, 1, false), &[3, 6], true), [4, 5, 7]);
        assert_eq!(placeholders((1_000_000, u64::MAX, true), &[], false), [1_000_000]);
        assert_eq!(placeholders((u64::MAX, 999_999, false), &[], false), [1_000_000]);
    }

    #[test]
    fn long_gap_is_filled_from_the_start_of_the_request() {
        let count = limits::PLACEHOLDERS_MAX as u64;
        assert_eq!(placeholders((1, 900_001, true), &[900_000], false), Vec::from_iter(1..=count));
        assert_eq!(placeholders((900_000, 1, false), &[2], false), Vec::from_iter(900_001 - count..=900_000));
    }
}
