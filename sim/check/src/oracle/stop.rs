//! STOP: a process that is told to stop answers what it owes, as far as its grace allows, and ends.

use super::{Logs, broken};
use crate::clock::{MS, SEC};
use crate::history::troubles::stood_still;
use crate::history::{Event, History, LinkIx, Violation};
use crate::scenario::fault::Kind;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::error::CloseReason;
use wukong_api::limits::STOP_GRACE;

/// Less what a clock may run fast by.
const GRACE: u64 = STOP_GRACE.as_nanos() as u64 - 10 * MS;
/// What is left to do then: connections close, and the process ends.
const ENDS: u64 = STOP_GRACE.as_nanos() as u64 + SEC;
/// A disk that does not answer is given up by the process itself.
const GIVES_UP: u64 = 9 * SEC;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let end = h.events.last().map_or(0, |(at, _)| *at);
    // When each node was told, and when its process before ended.
    let mut told: BTreeMap<u8, u64> = BTreeMap::new();
    let mut began: BTreeMap<u8, u64> = BTreeMap::new();
    // SENDs that were read and are not stored; messages that are, and whose SENDs are not answered.
    let mut asked: BTreeMap<u32, BTreeSet<LinkIx>> = BTreeMap::new();
    let mut owed: BTreeMap<LinkIx, BTreeMap<u32, u64>> = BTreeMap::new();
    let mut judged = 0;
    for (at, event) in &h.events {
        match *event {
            Event::SendIn { link, intent } => {
                asked.entry(intent).or_default().insert(link);
            }
            Event::Stored { intent, .. } => {
                // Asked on several connections it may have come from any, and the others were perhaps not read.
                if let Some(link) =
                    asked.remove(&intent).filter(|links| links.len() == 1).and_then(|mut l| l.pop_first())
                {
                    owed.entry(link).or_default().insert(intent, *at);
                }
            }
            Event::AckOut { link, intent, .. } => {
                // Where a disk stands still the answer is that nobody knows, and the message may be stored later.
                asked.entry(intent).or_default().remove(&link);
                owed.entry(link).or_default().remove(&intent);
            }
            Event::Stopping { node } => {
                told.entry(node).or_insert(*at);
            }
            Event::CloseOut { link, reason: CloseReason::Stopping } => {
                let since = told.get(&(h.links[link as usize].shard >> 4)).copied().unwrap_or(0);
                judged += 1;
                let open = owed.get(&link).and_then(|o| o.iter().find(|(_, stored)| **stored < since));
                if let Some((intent, _)) = open.filter(|_| *at < since + GRACE) {
                    let what = format!("{} was closed without the answer to message {intent}", h.show_link(link));
                    return broken("STOP", *at, what);
                }
            }
            Event::Stopped { node } => {
                let since = told.get(&node).copied().unwrap_or(*at);
                ends(h, since, *at)?;
                // What was taken in the moment of a crash went with the process before.
                let before = |taken| began.get(&node).is_some_and(|crash| taken <= *crash);
                let taken = |c: &crate::history::Call| c.taken.is_some_and(|taken| !before(taken) && taken < since);
                let open = h.calls.iter().find(|c| c.node == usize::from(node) && c.ended.is_none() && taken(c));
                judged += 1;
                if let Some(call) = open.filter(|_| *at < since + GRACE) {
                    return broken("STOP", *at, format!("the process ended and had not answered {:?}", call.request));
                }
            }
            Event::Crash { node, .. } => {
                told.remove(&node);
                began.insert(node, *at);
            }
            _ => {}
        }
    }
    for since in told.into_values() {
        ends(h, since, end)?;
    }
    Ok(judged)
}

/// It does not go on for ever.
fn ends(h: &History, since: u64, at: u64) -> Result<(), Violation> {
    // What was written within the grace is waited for, which on a slow disk may be a queue of writes.
    let hangs = h
        .faults
        .iter()
        .any(|(kind, from, to)| matches!(kind, Kind::Stall | Kind::Slow) && *from <= since + ENDS && *to > since);
    if at > since + if hangs { GIVES_UP } else { ENDS } + stood_still(h, since, at) {
        return broken("STOP", at, format!("the process still ran {} ms after it was told to stop", (at - since) / MS));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::Call;
    use wukong_api::api::ApiRequest;

    const CLOSE: Event = Event::CloseOut { link: 0, reason: CloseReason::Stopping };
    const TOLD: Event = Event::Stopping { node: 0 };
    const STOPPED: Event = Event::Stopped { node: 0 };

    #[test]
    fn a_stop_answers_what_is_owed_and_ends() {
        good(check, &[(1, send(0)), (1, stored(0, 1)), (2, TOLD), (3, ack(0, 1)), (3, CLOSE), (4, STOPPED)], 1);
        bad(check, &[(1, send(0)), (1, stored(0, 1)), (2, TOLD), (3, CLOSE)], 1, "STOP");
        good(check, &[(1, send(0)), (1, stored(0, 1)), (2, TOLD), (7, CLOSE)], 1);
        bad(check, &[(2, TOLD), (9, STOPPED)], 0, "STOP");
        bad(check, &[(2, TOLD), (3, CLOSE), (9, Event::Quiet)], 0, "STOP");
        let mut hangs = history(&[(2, TOLD), (3, CLOSE), (10, Event::Quiet)]);
        hangs.faults.push((Kind::Stall, 3 * SEC, 20 * SEC));
        fine(check, &hangs, &[]);
        good(check, &[(2, TOLD), (3, CLOSE), (3, Event::Crash { node: 0, kept: 0 }), (9, Event::Quiet)], 0);
    }

    #[test]
    fn calls_are_owed_their_answers_too() {
        let told = |taken: u64, stopped| {
            let mut h = history(&[(1, Event::Crash { node: 0, kept: 0 }), (3, TOLD), (stopped, STOPPED)]);
            h.calls.push(Call { taken: Some(taken * SEC), lost: true, ..Call::new(ApiRequest::SystemUids, 0) });
            h
        };
        broken_by(check, &told(2, 4), &[], "STOP");
        // The grace was over; it was asked of the process before; it was refused.
        fine(check, &told(2, 8), &[]);
        fine(check, &told(0, 4), &[]);
        fine(check, &told(3, 4), &[]);
    }
}
