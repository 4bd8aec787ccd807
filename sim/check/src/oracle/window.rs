//! INV-35 and INV-38: a message sync returns exactly the window of semantics 6.6, and everything acknowledged before it.

use super::audience::sees;
use super::{Logs, broken};
use crate::history::{History, Violation};
use wukong_api::api::{ApiAnswer, ApiRequest, MessageSync};
use wukong_api::store::Record;

/// First and last seq that a sync must return when the log ends at `last`; none for an empty answer.
#[must_use]
pub fn window(q: &MessageSync, last: u64) -> Option<(u64, u64)> {
    window_of(q, last, limit(q))
}

/// What a sync would return if an answer could hold any number of messages.
fn whole(q: &MessageSync, last: u64) -> Option<(u64, u64)> {
    window_of(q, last, u64::MAX)
}

fn window_of(q: &MessageSync, last: u64, n: u64) -> Option<(u64, u64)> {
    let (s, e) = (q.start, q.end);
    let (from, to) = if last == 0 {
        return None;
    } else if s == 0 && e == 0 {
        (last.saturating_sub(n - 1).max(1), last)
    } else if q.up {
        let hi = if e == 0 || e > last { last + 1 } else { e };
        let from = s.max(1);
        (from, (hi - 1).min(from.saturating_add(n - 1)))
    } else if e > s {
        return None;
    } else {
        let to = s.min(last);
        let floor = if e == 0 { 1 } else { e + 1 };
        (to.saturating_sub(n - 1).max(floor).max(1), to)
    };
    (from <= to).then_some((from, to))
}

/// Whether the window holds more than what one answer may carry: then the answer must say so.
fn beyond(q: &MessageSync, last: u64, answered: Option<(u64, u64)>) -> bool {
    answered.is_some_and(|(a, b)| b - a + 1 >= limit(q)) && whole(q, last) != answered
}

const fn limit(q: &MessageSync) -> u64 {
    if q.limit <= 0 {
        100
    } else if q.limit > 10_000 {
        10_000
    } else {
        q.limit as u64
    }
}

/// Whether an answer is right for a log that ends at `last`.
fn fits(q: &MessageSync, log: &[Record], seqs: &[u64], more: bool, last: u64, wall: u64) -> bool {
    let expected = window(q, last);
    let record = |s: u64| (s as usize).checked_sub(1).and_then(|i| log.get(i));
    // Whatever has a lifetime may be hidden, and then a page goes on behind what is.
    if log.iter().take(last as usize).any(|r| r.expire > 0) {
        let whole = whole(q, last);
        let ascending = seqs.windows(2).all(|w| w[0] < w[1]);
        let inside = whole.map_or(seqs.is_empty(), |(a, b)| seqs.iter().all(|s| (a..=b).contains(s)));
        let due = |s: &u64| {
            record(*s).is_some_and(|r| !r.expired(wall) && r.expire == 0 && sees(&q.login_uid, r)) && !seqs.contains(s)
        };
        let gap = seqs.first().zip(seqs.last()).is_some_and(|(a, b)| (*a..=*b).any(|s| due(&s)));
        let skipped = !more && expected.is_some_and(|(a, b)| (a..=b).any(|s| due(&s)));
        return ascending && inside && !gap && !skipped && seqs.len() as u64 <= limit(q);
    }
    if log.iter().any(|r| !sees(&q.login_uid, r)) {
        return fits_without_hidden(q, log, seqs, more, last);
    }
    let n = expected.map_or(0, |(a, b)| b - a + 1);
    seqs.len() as u64 == n
        && expected.is_none_or(|(a, _)| seqs.iter().zip(a..).all(|(s, e)| *s == e))
        && (!more || n >= limit(q))
        && (more || !beyond(q, last, expected))
}

/// Messages for others take no place on a page.
fn fits_without_hidden(q: &MessageSync, log: &[Record], seqs: &[u64], more: bool, last: u64) -> bool {
    let whole = whole(q, last);
    let inside = log.iter().filter(|r| whole.is_some_and(|(a, b)| (a..=b).contains(&r.seq)));
    let all: Vec<u64> = inside.filter(|r| sees(&q.login_uid, r)).map(|r| r.seq).collect();
    let n = all.len().min(limit(q) as usize);
    let page = if q.up && (q.start, q.end) != (0, 0) { &all[..n] } else { &all[all.len() - n..] };
    seqs == page && if more { n as u64 == limit(q) } else { n == all.len() }
}

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for call in &h.calls {
        let (ApiRequest::MessageSync(q), Some(ApiAnswer::Messages(page)), Some((channel, low, high))) =
            (&call.request, &call.answer, call.bounds.first().copied())
        else {
            continue;
        };
        judged += 1;
        let at = call.ended.unwrap_or(call.began);
        let name = h.show_channel(channel);
        let seqs: Vec<u64> = page.messages.iter().map(|m| m.seq).collect();
        let log = logs.get(channel as usize).map(Vec::as_slice).unwrap_or_default();
        if let Some(m) = page.messages.iter().find(|m| m.expired(call.wall.0)) {
            return broken("INV-35", at, format!("{name}: seq {} was told, whose lifetime is over", m.seq));
        }
        let fits = |last: u64| fits(q, log, &seqs, page.more, last, call.wall.1);
        if !(low..=high.max(low)).any(fits) {
            let what =
                format!("{name}: {q:?} answered {seqs:?} more={} with the log between {low} and {high}", page.more);
            return broken("INV-35", at, what);
        }
        if !call.durable {
            return broken(
                "INV-38",
                at,
                format!("{name}: a read returned what a crash could still take back: {seqs:?}"),
            );
        }
        for m in &page.messages {
            if (m.seq as usize).checked_sub(1).and_then(|i| log.get(i)).is_none_or(|r| r != m) {
                return broken("INV-35", at, format!("{name}: a read returned {m:?}, which is not what the log holds"));
            }
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::{history, log};
    use super::*;
    use crate::history::Call;
    use wukong_api::api::MessagePage;

    #[test]
    fn the_table_of_the_specification() {
        let w = |start, end, limit, up, last| {
            window(&MessageSync { start, end, limit, up, ..MessageSync::default() }, last)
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

    fn asked(messages: Vec<Record>, more: bool, low: u64, durable: bool) -> History {
        let mut h = history(&[]);
        let request = ApiRequest::MessageSync(MessageSync { start: 1, limit: 2, up: true, ..MessageSync::default() });
        let answer = ApiAnswer::Messages(MessagePage { messages, more, ..MessagePage::default() });
        h.calls.push(Call { bounds: vec![(0, low, 3)], durable, ..Call::answered(request, 0, 1, answer) });
        h
    }

    #[test]
    fn what_is_over_is_hidden() {
        let mut logs = log(3);
        (logs[0][1].expire, logs[0][1].timestamp_ms) = (1, 1_000);
        let told = |seqs: &[usize], more, now| {
            let messages = seqs.iter().map(|s| logs[0][*s - 1].clone()).collect();
            let mut h = asked(messages, more, 3, true);
            h.calls[0].wall = (now, now);
            check(&h, &logs)
        };
        assert_eq!(told(&[1, 2], true, 1_500), Ok(1));
        assert_eq!(told(&[1], true, 9_000), Ok(1));
        assert_eq!(told(&[1, 2], true, 9_000).unwrap_err().invariant, "INV-35");
        assert_eq!(told(&[2, 1], true, 1_500).unwrap_err().invariant, "INV-35");
        assert_eq!(told(&[], false, 9_000).unwrap_err().invariant, "INV-35");
    }

    #[test]
    fn the_largest_page_is_not_the_whole_log() {
        let q = MessageSync { limit: 10_000, ..MessageSync::default() };
        assert_eq!((window(&q, 10_001), whole(&q, 10_001)), (Some((2, 10_001)), Some((1, 10_001))));
        assert!(beyond(&q, 10_001, window(&q, 10_001)) && !beyond(&q, 10_000, window(&q, 10_000)));
    }

    #[test]
    fn a_read_sees_what_was_acknowledged() {
        let rows = log(3).remove(0);
        assert_eq!(check(&asked(rows[..2].to_vec(), true, 1, true), &log(3)), Ok(1));
        assert_eq!(check(&asked(rows[..1].to_vec(), false, 1, true), &log(3)), Ok(1));
        for (h, invariant) in [
            (asked(rows[..1].to_vec(), false, 2, true), "INV-35"),
            (asked(rows[1..].to_vec(), true, 2, true), "INV-35"),
            (asked(rows[..2].to_vec(), false, 3, true), "INV-35"),
            (asked(rows[..2].to_vec(), true, 2, false), "INV-38"),
        ] {
            assert_eq!(check(&h, &log(3)).unwrap_err().invariant, invariant);
        }
    }
}
