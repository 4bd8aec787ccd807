//! MINORITY: a node without a majority closes its clients, so that they go elsewhere. MAJORITY: nodes that have one come to serve.

use super::{Logs, broken, open_at, spans};
use crate::clock::SEC;
use crate::history::cluster::Periods;
use crate::history::troubles::{hindrances, stood_still};
use crate::history::{Event, History, Violation};

/// A node waits five seconds for a majority and spreads the closes over two more (semantics 3.8.8); clocks and timers have one.
const CLOSED: u64 = 8 * SEC;
/// Enough for a stop that uses up its grace, and for several elections whose votes split.
const LED: u64 = 15 * SEC;

pub fn closes(h: &History, _: &Logs) -> Result<u64, Violation> {
    let s = spans(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let mut judged = 0;
    for (link, l) in (0..).zip(&h.links) {
        let Some(connected) = s.connected[link as usize] else { continue };
        for (from, to) in h.cluster.minority[usize::from(l.node())].since(connected) {
            let due = from + CLOSED + stood_still(h, from, to);
            if due >= to.min(end) || !open_at(&s, link, from) {
                continue;
            }
            judged += 1;
            if open_at(&s, link, due) {
                return broken(
                    "MINORITY",
                    due,
                    format!("{} is served by a node without a majority since {from}", h.show_link(link)),
                );
            }
        }
    }
    Ok(judged)
}

/// Other oracles wait while a cluster changes, by its own word. So that must end.
pub fn leads(h: &History, _: &Logs) -> Result<u64, Violation> {
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let ends = h.events.iter().filter(|(_, e)| matches!(e, Event::Crash { .. } | Event::Stopping { .. }));
    let causes: Periods = hindrances(h).chain(ends.map(|(at, _)| (*at, *at))).collect();
    let mut judged = 0;
    for (from, to) in h.cluster.changing.since(0) {
        judged += 1;
        let due = causes.due(from, LED);
        if due < to.min(end) {
            return broken(
                "MAJORITY",
                due,
                format!("nothing is wrong, and since {from} a node is not ready or a slot has not one leader"),
            );
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn a_node_that_is_cut_off_keeps_nobody() {
        let closed = |at| {
            let mut h = history(&[(6, Event::Broken { link: 0 }), (at, Event::Broken { link: 1 }), (40, Event::Quiet)]);
            h.cluster.minority = vec![[(SEC, 30 * SEC)].into_iter().collect()];
            h
        };
        fine(closes, &closed(8), &[]);
        broken_by(closes, &closed(10), &[], "MINORITY");
    }

    #[test]
    fn only_a_cause_excuses_a_slot_without_leader() {
        let mut h = history(&[(40, Event::Quiet)]);
        h.cluster.changing = [(SEC, 30 * SEC)].into_iter().collect();
        broken_by(leads, &h, &[], "MAJORITY");
        h.cluster.apart = [(SEC, 28 * SEC)].into_iter().collect();
        fine(leads, &h, &[]);
    }
}
