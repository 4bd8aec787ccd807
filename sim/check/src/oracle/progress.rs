//! INV-50: when nothing is wrong any more every SEND is answered with a definite reason; and between faults none runs into its
//! deadline that nothing held up.

use super::hooks::checks::Checks;
use super::{Logs, broken};
use crate::clock::{MS, SEC};
use crate::history::troubles::Troubles;
use crate::history::{Event, History, Violation};
use std::collections::{BTreeMap, VecDeque};
use wukong_api::config::UserLimits;

/// The last fault is over for so long.
const CALM: u64 = 30 * SEC;
/// More than any SEND needs.
const ENOUGH: u64 = 7 * SEC;
/// The deadline of a SEND, by a clock that may run a little fast.
pub const DEADLINE: u64 = wukong_api::limits::OWED_ACK.as_nanos() as u64 / 1000 * 999;

/// Whether a SEND reached its deadline while, for most of that time, the CPU or the scenario's reduced limit of loads
/// in flight was saturated. Any other SystemError has another cause.
fn overloaded(h: &History, from: u64, to: u64) -> bool {
    to - from >= DEADLINE && (h.behind_within(from, to) > (to - from) / 2 || h.was_throttled(from, to))
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    // Whether the process has started, where nothing ever goes wrong; else from when on nothing does.
    let (mut started, mut calm) = (false, None);
    let mut sent: BTreeMap<_, (u64, bool, VecDeque<u64>)> = BTreeMap::new();
    let troubles = Troubles::of(h);
    let checks = Checks::of(h);
    let mut judged = 0;
    for (at, event) in &h.events {
        match *event {
            Event::Ready => started = true,
            Event::Quiet => calm = Some(at + CALM + h.pause_max),
            Event::Crash { .. } if calm.is_some() => calm = Some(at + CALM + h.pause_max),
            Event::SendIn { link, intent } => {
                let said = sent.entry((link, intent)).or_default();
                (said.0, said.1) = (*at, started);
                said.2.push_back(*at);
            }
            Event::AckOut { link, intent, reason, .. } => {
                let (began, started, open) = sent.entry((link, intent)).or_default();
                let (began, started) = (*began, *started);
                // Of several on one connection the first one runs into its deadline first.
                let first = open.pop_front().unwrap_or(*at);
                let late = calm.is_some_and(|c| began >= c);
                // The deadline counts from the decoding, which for a connection that is held back is later than the reading.
                let timed_out = reason == 15 && (DEADLINE..DEADLINE + 50 * MS).contains(&(at - began));
                let forgotten = timed_out && h.pace == UserLimits::default() && troubles.due(began, ENOUGH) < *at;
                if !(late || forgotten || h.calm && started && !troubles.shaken(first, *at)) {
                    continue;
                }
                if !late && reason == 15 && overloaded(h, first, *at) {
                    continue;
                }
                if reason == 15 && checks.unanswered(intent, first, *at) {
                    continue;
                }
                judged += 1;
                if reason == 15 {
                    let what = format!("message {intent} on {}: SystemError, and nothing is wrong", h.show_link(link));
                    return broken("INV-50", *at, what);
                }
            }
            _ => {}
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::Wrongs;

    #[test]
    fn saturated_load_limit_excuses_only_a_missed_deadline() {
        let excused = |answered: u64, throttled_until: u64| {
            let error = Event::AckOut { link: 0, intent: 0, id: 1, seq: 0, reason: 15, wrong: Wrongs::default() };
            let mut h = history(&[(1, Event::Ready), (1, send(0)), (answered, error)]);
            (h.calm, h.pages) = (true, wukong_api::pages::Pages::all(2));
            h.record_throttled(SEC, throttled_until * SEC);
            check(&h, &[]).is_ok()
        };
        assert!(excused(11, 11));
        assert!(!excused(11, 5), "saturated for less than half of the time");
        assert!(!excused(5, 11), "failed before the deadline");
    }

    #[test]
    fn calm_nodes_are_definite() {
        let told = |reason| Event::AckOut { link: 0, intent: 0, id: 1, seq: 0, reason, wrong: Wrongs::default() };
        good(check, &[(1, Event::Quiet), (60, send(0)), (61, told(3))], 1);
        bad(check, &[(1, Event::Quiet), (60, send(0)), (61, told(15))], 1, "INV-50");
        assert_eq!(check(&history(&[(1, send(0)), (2, told(15)), (3, Event::Quiet)]), &[]), Ok(0));
        let mut calm = history(&[(1, Event::Ready), (1, send(0)), (2, told(15))]);
        calm.calm = true;
        broken_by(check, &calm, &[], "INV-50");
        // A processor that has too much to do excuses a deadline that passed, if it had so for most of the time, and nothing else.
        let mut slow = history(&[(1, Event::Ready), (1, send(0)), (11, told(15))]);
        slow.calm = true;
        broken_by(check, &slow, &[], "INV-50");
        slow.waited(8 * SEC, 11 * SEC);
        broken_by(check, &slow, &[], "INV-50");
        slow.waited(2 * SEC, 12 * SEC);
        assert_eq!((check(&slow, &[]), slow.behind.len()), (Ok(0), 1));
        calm.behind = slow.behind;
        broken_by(check, &calm, &[], "INV-50");
        // One shard may serve before another one does.
        let mut early = history(&[(1, send(0)), (2, Event::Ready), (3, told(15))]);
        early.calm = true;
        assert_eq!(check(&early, &[]), Ok(0));
    }
}
