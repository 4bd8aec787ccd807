//! Checks INV-35 and INV-38: a message sync returns exactly the *window* (range of seqs) that semantics 6.6 defines for
//! the request. This includes every message in the window that was acknowledged before the call.

use super::access::{Viewer, possible_viewers};
use super::{Logs, violation};
use crate::history::{History, Violation};
use wukong_api::api::{ApiRequest, ApiResponse, MessageSync};
use wukong_api::store::Record;

/// Returns the first and last seq (inclusive) that a sync must return if the log ends at seq `last`.
///
/// Returns `None` if the response must be empty.
#[must_use]
pub fn window(q: &MessageSync, last: u64) -> Option<(u64, u64)> {
    window_with_limit(q, last, limit(q))
}

/// Returns the window of a sync as if there were no limit on the number of messages.
fn unlimited_window(q: &MessageSync, last: u64) -> Option<(u64, u64)> {
    window_with_limit(q, last, u64::MAX)
}

/// Returns the window of a sync that returns at most `n` messages from a log that ends at seq `last`.
///
/// With `pull_up`, the sync reads from `start` toward newer messages, and otherwise toward older messages. `start` is
/// inclusive and `end` is exclusive. If both are 0, the sync returns the newest messages.
fn window_with_limit(q: &MessageSync, last: u64, n: u64) -> Option<(u64, u64)> {
    let start = q.start;
    let end = q.end;
    let (from, to) = if last == 0 {
        return None;
    } else if start == 0 && end == 0 {
        (last.saturating_sub(n - 1).max(1), last)
    } else if q.pull_up {
        let hi = if end == 0 || end > last { last + 1 } else { end };
        let from = start.max(1);
        (from, (hi - 1).min(from.saturating_add(n - 1)))
    } else if end > start {
        return None;
    } else {
        let to = start.min(last);
        let lowest = if end == 0 { 1 } else { end + 1 };
        (to.saturating_sub(n - 1).max(lowest).max(1), to)
    };
    (from <= to).then_some((from, to))
}

/// Returns whether the limit made the `returned` window smaller than the requested one. If so, the response must set
/// `more`.
fn is_truncated(q: &MessageSync, last: u64, returned: Option<(u64, u64)>) -> bool {
    returned.is_some_and(|(a, b)| b - a + 1 >= limit(q)) && unlimited_window(q, last) != returned
}

/// Returns the effective limit of a sync: 100 by default, and at most 10,000.
const fn limit(q: &MessageSync) -> u64 {
    if q.limit <= 0 {
        100
    } else if q.limit > 10_000 {
        10_000
    } else {
        q.limit as u64
    }
}

/// Returns whether `seqs` and `more` are a correct response for a log that ends at seq `last`.
///
/// `wall` is the latest wall-clock time of the call, in milliseconds.
fn is_valid_page(
    q: &MessageSync,
    viewer: Viewer<'_>,
    log: &[Record],
    seqs: &[u64],
    more: bool,
    last: u64,
    wall: u64,
) -> bool {
    let expected = window(q, last);
    let record = |s: u64| (s as usize).checked_sub(1).and_then(|i| log.get(i));
    // The oracle does not know exactly which messages had expired, and the server skips expired messages when it fills
    // a page. So if any message can expire, the oracle checks only the order, the range and the limit, and that no
    // message without an expiry is skipped.
    if log.iter().take(last as usize).any(|r| r.expire > 0) {
        let unlimited = unlimited_window(q, last);
        let ascending = seqs.windows(2).all(|w| w[0] < w[1]);
        let inside = unlimited.map_or(seqs.is_empty(), |(a, b)| seqs.iter().all(|s| (a..=b).contains(s)));
        let is_missing = |s: &u64| {
            record(*s).is_some_and(|r| !r.is_expired(wall) && r.expire == 0 && viewer.sees(r)) && !seqs.contains(s)
        };
        let gap = seqs.first().zip(seqs.last()).is_some_and(|(a, b)| (*a..=*b).any(|s| is_missing(&s)));
        let skipped = !more && expected.is_some_and(|(a, b)| (a..=b).any(|s| is_missing(&s)));
        return ascending && inside && !gap && !skipped && seqs.len() as u64 <= limit(q);
    }
    if log.iter().any(|r| !viewer.sees(r)) {
        return is_valid_page_with_hidden(q, viewer, log, seqs, more, last);
    }
    let n = expected.map_or(0, |(a, b)| b - a + 1);
    seqs.len() as u64 == n
        && expected.is_none_or(|(a, _)| seqs.iter().zip(a..).all(|(s, e)| *s == e))
        && (!more || n >= limit(q))
        && (more || !is_truncated(q, last, expected))
}

/// Returns whether `seqs` and `more` are a correct response for a log in which some messages are hidden from the
/// reader. A message is hidden if its sender restricted it to other users. Hidden messages do not count toward the
/// limit.
fn is_valid_page_with_hidden(
    q: &MessageSync,
    viewer: Viewer<'_>,
    log: &[Record],
    seqs: &[u64],
    more: bool,
    last: u64,
) -> bool {
    let unlimited = unlimited_window(q, last);
    let inside = log.iter().filter(|r| unlimited.is_some_and(|(a, b)| (a..=b).contains(&r.seq)));
    let all: Vec<u64> = inside.filter(|r| viewer.sees(r)).map(|r| r.seq).collect();
    let n = all.len().min(limit(q) as usize);
    let page = if q.pull_up && (q.start, q.end) != (0, 0) { &all[..n] } else { &all[all.len() - n..] };
    seqs == page && if more { n as u64 == limit(q) } else { n == all.len() }
}

/// Checks every message sync in the history, and returns the number of syncs checked.
///
/// # Errors
///
/// Returns a violation if a sync returned the wrong window, an expired or altered message, or data that was not yet
/// durable.
pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for call in &h.calls {
        let (ApiRequest::MessageSync(q), Some(ApiResponse::Messages(page)), Some((channel, low, high))) =
            (&call.request, &call.response, call.bounds.first().copied())
        else {
            continue;
        };
        checked += 1;
        let at = call.ended.unwrap_or(call.started);
        let name = h.show_channel(channel);
        let seqs: Vec<u64> = page.messages.iter().map(|m| m.seq).collect();
        let log = logs.get(channel as usize).map(Vec::as_slice).unwrap_or_default();
        if let Some(m) = page.messages.iter().find(|m| m.is_expired(call.wall.0)) {
            return violation("INV-35", at, format!("{name}: sync returned expired seq {}", m.seq));
        }
        let viewers = possible_viewers(h, call, q.actor.login_uid());
        let is_valid_at = |last: u64| {
            viewers.iter().any(|viewer| is_valid_page(q, *viewer, log, &seqs, page.more, last, call.wall.1))
        };
        if !(low..=high.max(low)).any(is_valid_at) {
            let message =
                format!("{name}: {q:?} returned {seqs:?} more={} for a last seq in {low}..={high}", page.more);
            return violation("INV-35", at, message);
        }
        if !call.durable {
            return violation("INV-38", at, format!("{name}: sync returned data that was not yet durable: {seqs:?}"));
        }
        for m in &page.messages {
            if (m.seq as usize).checked_sub(1).and_then(|i| log.get(i)).is_none_or(|r| r != m) {
                return violation("INV-35", at, format!("{name}: sync returned {m:?}, which differs from the log"));
            }
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::{history, log};
    use super::*;
    use crate::history::Call;
    use wukong_api::api::MessagePage;
    use wukong_proto::Actor;

    #[test]
    fn window_matches_spec_table() {
        let w = |start, end, limit, pull_up, last| {
            window(&MessageSync { start, end, limit, pull_up, ..MessageSync::new(Actor::Backend) }, last)
        };
        assert_eq!(w(0, 0, 3, false, 10), Some((8, 10)));
        assert_eq!(w(0, 0, 3, true, 2), Some((1, 2)));
        assert_eq!(w(3, 0, 3, true, 10), Some((3, 5)));
        assert_eq!(w(3, 5, 9, true, 10), Some((3, 4)));
        assert_eq!(w(9, 50, 9, true, 10), Some((9, 10)));
        assert_eq!(w(0, 5, 9, false, 10), None);
        assert_eq!(w(4, 5, 9, false, 10), None);
        assert_eq!(w(99, 0, 2, false, 10), Some((9, 10)));
        assert_eq!(w(8, 5, 9, false, 10), Some((6, 8)));
        assert_eq!(w(8, 5, 2, false, 10), Some((7, 8)));
        assert_eq!(w(8, 8, 2, false, 10), None);
        assert_eq!(w(11, 0, 2, true, 10), None);
        assert_eq!(w(1, 0, 0, true, 0), None);
    }

    fn history_with(messages: Vec<Record>, more: bool, low: u64, durable: bool) -> History {
        let mut h = history(&[]);
        let request = ApiRequest::MessageSync(MessageSync {
            start: 1,
            limit: 2,
            pull_up: true,
            ..MessageSync::new(Actor::Backend)
        });
        let response = ApiResponse::Messages(MessagePage { messages, more, ..MessagePage::default() });
        h.calls.push(Call { bounds: vec![(0, low, 3)], durable, ..Call::completed(request, 0, 1, response) });
        h
    }

    #[test]
    fn expired_messages_are_hidden() {
        let mut logs = log(3);
        (logs[0][1].expire, logs[0][1].timestamp_ms) = (1, 1_000);
        let check_page = |seqs: &[usize], more, now| {
            let messages = seqs.iter().map(|s| logs[0][*s - 1].clone()).collect();
            let mut h = history_with(messages, more, 3, true);
            h.calls[0].wall = (now, now);
            check(&h, &logs)
        };
        assert_eq!(check_page(&[1, 2], true, 1_500), Ok(1));
        assert_eq!(check_page(&[1], true, 9_000), Ok(1));
        assert_eq!(check_page(&[1, 2], true, 9_000).unwrap_err().invariant, "INV-35");
        assert_eq!(check_page(&[2, 1], true, 1_500).unwrap_err().invariant, "INV-35");
        assert_eq!(check_page(&[], false, 9_000).unwrap_err().invariant, "INV-35");
    }

    #[test]
    fn largest_page_of_longer_log_is_truncated() {
        let q = MessageSync { limit: 10_000, ..MessageSync::new(Actor::Backend) };
        assert_eq!((window(&q, 10_001), unlimited_window(&q, 10_001)), (Some((2, 10_001)), Some((1, 10_001))));
        assert!(is_truncated(&q, 10_001, window(&q, 10_001)) && !is_truncated(&q, 10_000, window(&q, 10_000)));
    }

    #[test]
    fn read_returns_acked_messages() {
        let rows = log(3).remove(0);
        assert_eq!(check(&history_with(rows[..2].to_vec(), true, 1, true), &log(3)), Ok(1));
        assert_eq!(check(&history_with(rows[..1].to_vec(), false, 1, true), &log(3)), Ok(1));
        for (h, invariant) in [
            (history_with(rows[..1].to_vec(), false, 2, true), "INV-35"),
            (history_with(rows[1..].to_vec(), true, 2, true), "INV-35"),
            (history_with(rows[..2].to_vec(), false, 3, true), "INV-35"),
            (history_with(rows[..2].to_vec(), true, 2, false), "INV-38"),
        ] {
            assert_eq!(check(&h, &log(3)).unwrap_err().invariant, invariant);
        }
    }
}
