//! The end of INV-14: a connection is closed for being slow only when its client does not read what it has, and as much waited for it as
//! that takes; and who is to sync because they missed too much is not told DISCONNECT, which SDKs take for a kick.

use super::{Logs, broken};
use crate::clock::{MS, SEC};
use crate::history::troubles::Troubles;
use crate::history::{Event, History, LinkInfo, LinkIx, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::error::CloseReason;
use wukong_api::limits::{CATCH_UP_PAGE, OUTBOUND_BYTES_MAX};
use wukong_api::pages::Pages;

/// A client that reads again has this long to catch up with what it had missed.
const CATCHES_UP: u64 = 5 * SEC;

/// So long a write takes to leave for a client that reads.
const LEAVES: u64 = MS;

/// Where mail takes so long, a connection catches up by less than a busy group is sent: one page for each way there and back.
const SLOW_MAIL: u64 = 10 * MS;

/// Whether the nodes are that slow, and the connection was given page after page to the end: four in its last second.
fn outrun(h: &History, link: LinkIx, closed: u64) -> bool {
    // The RECVs that it was written at one instant: those of a turn.
    let (mut turn, mut written, mut given) = (0, 0, 0);
    for (at, event) in h.events.iter().filter(|(at, _)| *at <= closed && closed <= at + SEC) {
        match *event {
            Event::RecvOut { link: to, .. } if to == link => {
                (turn, written) = (*at, if turn == *at { written + 1 } else { 1 });
            }
            Event::CaughtUp { shard, messages } if shard == h.links[link as usize].shard && turn == *at => {
                given += messages.min(std::mem::take(&mut written));
            }
            _ => {}
        }
    }
    h.is_cluster() && h.mail_max >= SLOW_MAIL && given >= 4 * CATCH_UP_PAGE as u64
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let troubles = Troubles::of(h);
    let mut told = BTreeSet::new();
    // Until when a client is excused because it does not read, or did not.
    let mut idle: BTreeMap<LinkIx, u64> = BTreeMap::new();
    let mut judged = 0;
    let small = h.outbound.1 < OUTBOUND_BYTES_MAX as u64;
    for (at, event) in &h.events {
        let (link, needed) = match *event {
            Event::Disconnect { link, .. } => {
                told.insert(link);
                continue;
            }
            Event::Frozen { link, on } => {
                idle.insert(link, if on { u64::MAX } else { at + CATCHES_UP + h.pause_max });
                continue;
            }
            // Its client is gone, and the server has not heard of it.
            Event::Broken { link } => {
                idle.insert(link, u64::MAX);
                continue;
            }
            Event::CloseOut { link, reason: CloseReason::SlowReader } => (link, h.outbound.1),
            Event::CloseOut { link, reason: CloseReason::Lagging } => {
                if told.contains(&link) {
                    return broken(
                        "INV-14",
                        *at,
                        format!("{} was given up, and takes it for a kick", h.show_link(link)),
                    );
                }
                // What it missed may lie at a node that cannot be reached.
                if troubles.shaken(at.saturating_sub(CATCHES_UP), *at) {
                    continue;
                }
                (link, h.outbound.0)
            }
            _ => continue,
        };
        judged += 1;
        // By two or three messages at a time a client that reads may fall behind for good.
        if h.pages != Pages::default() {
            continue;
        }
        // Such small limits are less than the answers to what a client may say at once: it has read them, and the shard has not looked yet at
        // what says so. Messages are a small part of them: those that left before the user's shard had heard that the connection lags.
        let LinkInfo { waits_since, most_waiting, pushed, .. } = h.links[link as usize];
        let at_once = *at <= waits_since + LEAVES && 4 * pushed <= h.outbound.1;
        let answered = small && needed == h.outbound.1 && at_once;
        let outrun = || needed == h.outbound.0 && outrun(h, link, *at);
        if !answered && idle.get(&link).is_none_or(|until| *until < *at) && !outrun() {
            let since = idle.get(&link).map_or_else(String::new, |until| {
                let again = until.saturating_sub(CATCHES_UP + h.pause_max);
                format!(", again since {} ms", at.saturating_sub(again) / MS)
            });
            let what = format!(
                "closed as slow, and reads{since}; at most {most_waiting} bytes waited, {pushed} of them messages"
            );
            return broken("INV-14", *at, format!("{} was {what}", h.show_link(link)));
        }
        if most_waiting <= needed {
            let what = format!("{} was closed as slow: {most_waiting} bytes waited, {needed} may", h.show_link(link));
            return broken("INV-14", *at, what);
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn only_slow_readers_are_closed_as_such() {
        let frozen = |at, on| (at, Event::Frozen { link: 1, on });
        let close = |at, reason| (at, Event::CloseOut { link: 1, reason });
        let told = (1, Event::Disconnect { link: 1, reason: 12 });
        let with = |waited, events: &[(u64, Event)]| {
            let mut h = history(events);
            (h.outbound, h.links[1].most_waiting, h.links[1].pushed) = ((10, 80), waited, waited);
            h
        };
        let (slow, lagging) = (close(3, CloseReason::SlowReader), close(3, CloseReason::Lagging));
        fine(check, &with(81, &[frozen(1, true), slow]), &log(0));
        broken_by(check, &with(80, &[frozen(1, true), slow]), &log(0), "INV-14");
        fine(check, &with(11, &[frozen(1, true), lagging]), &log(0));
        broken_by(check, &with(11, &[frozen(1, true), told, lagging]), &log(0), "INV-14");
        broken_by(check, &with(10, &[frozen(1, true), lagging]), &log(0), "INV-14");
        fine(check, &with(81, &[(1, Event::Broken { link: 1 }), slow]), &log(0));
        let mut at_once = with(81, &[slow]);
        (at_once.links[1].waits_since, at_once.links[1].pushed) = (3 * SEC - MS, 20);
        fine(check, &at_once, &log(0));
        at_once.links[1].pushed = 21;
        broken_by(check, &at_once, &log(0), "INV-14");
        // Somebody who reads, or has been reading again for a while.
        broken_by(check, &with(81, &[slow]), &log(0), "INV-14");
        fine(check, &with(81, &[frozen(1, true), frozen(2, false), slow]), &log(0));
        let late = close(9, CloseReason::SlowReader);
        broken_by(check, &with(81, &[frozen(1, true), frozen(2, false), late]), &log(0), "INV-14");
    }

    #[test]
    fn only_slow_mail_excuses_that_a_reader_is_outrun() {
        let closed = |nodes, mail_max, before: &[(u64, Event)]| {
            let mut h = history(&[before, &[(3, Event::CloseOut { link: 1, reason: CloseReason::Lagging })]].concat());
            (h.outbound, h.links[1].most_waiting, h.nodes, h.mail_max) = ((10, 80), 11, nodes, mail_max);
            check(&h, &log(0)).is_ok()
        };
        // So many RECVs for the connection, and a shard that has taken so many messages from pages.
        let turn = |at, written, shard, messages| {
            [vec![(at, recv(0, 1)); written], vec![(at, Event::CaughtUp { shard, messages })]].concat()
        };
        let pages = turn(3, 256, 0, 256);
        assert!(closed(3, SLOW_MAIL, &pages));
        assert!(!closed(1, SLOW_MAIL, &pages) && !closed(3, MS, &pages));
        // Pushes, pages for others, pages at another shard, and pages of long ago.
        for few in [turn(3, 256, 0, 255), turn(3, 255, 0, 256), turn(3, 256, 1, 256), turn(1, 256, 0, 256)] {
            assert!(!closed(3, SLOW_MAIL, &few));
        }
        assert!(!closed(3, SLOW_MAIL, &[turn(2, 256, 0, 1), turn(3, 0, 0, 256)].concat()));
    }
}
