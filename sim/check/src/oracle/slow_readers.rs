//! The end of INV-14: a connection is closed for being slow only when its client does not read what it has, and as much waited for it as
//! that takes; and who is to sync because they missed too much is not told DISCONNECT, which SDKs take for a kick.

use super::{Logs, violation};
use crate::clock::{MS, SEC};
use crate::history::fault_windows::FaultWindows;
use crate::history::{ConnInfo, ConnIx, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::error::CloseReason;
use wukong_api::limits::{CATCH_UP_PAGE, OUTBOUND_BYTES_MAX};
use wukong_api::page_sizes::PageSizes;

/// A client that reads again has this long to catch up with what it had missed.
const CATCH_UP_TIMEOUT: u64 = 5 * SEC;

/// So long a write takes to leave for a client that reads.
const WRITE_DELAY_MAX: u64 = MS;

/// Where mail takes so long, a connection catches up by less than a busy group is sent: one page for each way there and back.
const SLOW_SHARD_MSG_LATENCY: u64 = 10 * MS;

/// Whether the nodes are that slow, and the connection was given page after page to the end: four in its last second.
fn is_catch_up_too_slow(h: &History, conn: ConnIx, closed: u64) -> bool {
    // The RECVs that it was written at one instant: those of a turn.
    let (mut turn, mut written, mut caught_up) = (0, 0, 0);
    for (at, event) in h.events.iter().filter(|(at, _)| *at <= closed && closed <= at + SEC) {
        match *event {
            Event::RecvOut { conn: to, .. } if to == conn => {
                (turn, written) = (*at, if turn == *at { written + 1 } else { 1 });
            }
            Event::CaughtUp { shard, messages } if shard == h.conns[conn as usize].shard && turn == *at => {
                caught_up += messages.min(std::mem::take(&mut written));
            }
            _ => {}
        }
    }
    h.is_cluster() && h.shard_msg_latency_max >= SLOW_SHARD_MSG_LATENCY && caught_up >= 4 * CATCH_UP_PAGE as u64
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let fault_windows = FaultWindows::new(h);
    let mut disconnected = BTreeSet::new();
    // Until when a client is excused because it does not read, or did not.
    let mut excused_until: BTreeMap<ConnIx, u64> = BTreeMap::new();
    let mut checked = 0;
    let small_limits = h.output_buffer_limits.1 < OUTBOUND_BYTES_MAX as u64;
    for (at, event) in &h.events {
        let (conn, threshold) = match *event {
            Event::Disconnect { conn, .. } => {
                disconnected.insert(conn);
                continue;
            }
            Event::Frozen { conn, on } => {
                excused_until.insert(conn, if on { u64::MAX } else { at + CATCH_UP_TIMEOUT + h.pause_max });
                continue;
            }
            // Its client is gone, and the server has not heard of it.
            Event::ConnBroken { conn } => {
                excused_until.insert(conn, u64::MAX);
                continue;
            }
            Event::CloseOut { conn, reason: CloseReason::SlowReader } => (conn, h.output_buffer_limits.1),
            Event::CloseOut { conn, reason: CloseReason::Lagging } => {
                if disconnected.contains(&conn) {
                    return violation(
                        "INV-14",
                        *at,
                        format!("{} was given up, and takes it for a kick", h.show_conn(conn)),
                    );
                }
                // What it missed may lie at a node that cannot be reached.
                if fault_windows.is_disrupted(at.saturating_sub(CATCH_UP_TIMEOUT), *at) {
                    continue;
                }
                (conn, h.output_buffer_limits.0)
            }
            _ => continue,
        };
        checked += 1;
        // By two or three messages at a time a client that reads may fall behind for good.
        if h.page_sizes != PageSizes::default() {
            continue;
        }
        // Such small limits are less than the answers to what a client may say at once: it has read them, and the shard has not looked yet at
        // what says so. Messages are a small part of them: those that left before the user's shard had heard that the connection lags.
        let ConnInfo { buffered_since, peak_buffered, buffered_push_bytes, .. } = h.conns[conn as usize];
        let is_burst = *at <= buffered_since + WRITE_DELAY_MAX && 4 * buffered_push_bytes <= h.output_buffer_limits.1;
        let filled_by_responses = small_limits && threshold == h.output_buffer_limits.1 && is_burst;
        let catch_up_too_slow = || threshold == h.output_buffer_limits.0 && is_catch_up_too_slow(h, conn, *at);
        if !filled_by_responses && excused_until.get(&conn).is_none_or(|until| *until < *at) && !catch_up_too_slow() {
            let since = excused_until.get(&conn).map_or_else(String::new, |until| {
                let resumed_at = until.saturating_sub(CATCH_UP_TIMEOUT + h.pause_max);
                format!(", again since {} ms", at.saturating_sub(resumed_at) / MS)
            });
            let message = format!(
                "closed as slow, and reads{since}; at most {peak_buffered} bytes waited, {buffered_push_bytes} of them messages"
            );
            return violation("INV-14", *at, format!("{} was {message}", h.show_conn(conn)));
        }
        if peak_buffered <= threshold {
            let message =
                format!("{} was closed as slow: {peak_buffered} bytes waited, {threshold} may", h.show_conn(conn));
            return violation("INV-14", *at, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn only_slow_readers_are_closed_as_slow() {
        let frozen = |at, on| (at, Event::Frozen { conn: 1, on });
        let close = |at, reason| (at, Event::CloseOut { conn: 1, reason });
        let disconnect = (1, Event::Disconnect { conn: 1, reason: 12 });
        let history_with = |buffered, events: &[(u64, Event)]| {
            let mut h = history(events);
            (h.output_buffer_limits, h.conns[1].peak_buffered, h.conns[1].buffered_push_bytes) =
                ((10, 80), buffered, buffered);
            h
        };
        let (slow, lagging) = (close(3, CloseReason::SlowReader), close(3, CloseReason::Lagging));
        assert_passes(check, &history_with(81, &[frozen(1, true), slow]), &log(0));
        assert_violates(check, &history_with(80, &[frozen(1, true), slow]), &log(0), "INV-14");
        assert_passes(check, &history_with(11, &[frozen(1, true), lagging]), &log(0));
        assert_violates(check, &history_with(11, &[frozen(1, true), disconnect, lagging]), &log(0), "INV-14");
        assert_violates(check, &history_with(10, &[frozen(1, true), lagging]), &log(0), "INV-14");
        assert_passes(check, &history_with(81, &[(1, Event::ConnBroken { conn: 1 }), slow]), &log(0));
        let mut burst = history_with(81, &[slow]);
        (burst.conns[1].buffered_since, burst.conns[1].buffered_push_bytes) = (3 * SEC - MS, 20);
        assert_passes(check, &burst, &log(0));
        burst.conns[1].buffered_push_bytes = 21;
        assert_violates(check, &burst, &log(0), "INV-14");
        // Somebody who reads, or has been reading again for a while.
        assert_violates(check, &history_with(81, &[slow]), &log(0), "INV-14");
        assert_passes(check, &history_with(81, &[frozen(1, true), frozen(2, false), slow]), &log(0));
        let late = close(9, CloseReason::SlowReader);
        assert_violates(check, &history_with(81, &[frozen(1, true), frozen(2, false), late]), &log(0), "INV-14");
    }

    #[test]
    fn only_slow_shard_msgs_excuse_closing_active_reader() {
        let is_excused = |nodes, latency_max, before: &[(u64, Event)]| {
            let mut h = history(&[before, &[(3, Event::CloseOut { conn: 1, reason: CloseReason::Lagging })]].concat());
            (h.output_buffer_limits, h.conns[1].peak_buffered, h.nodes, h.shard_msg_latency_max) =
                ((10, 80), 11, nodes, latency_max);
            check(&h, &log(0)).is_ok()
        };
        // So many RECVs for the connection, and a shard that has taken so many messages from pages.
        let turn = |at, written, shard, messages| {
            [vec![(at, recv(0, 1)); written], vec![(at, Event::CaughtUp { shard, messages })]].concat()
        };
        let pages = turn(3, 256, 0, 256);
        assert!(is_excused(3, SLOW_SHARD_MSG_LATENCY, &pages));
        assert!(!is_excused(1, SLOW_SHARD_MSG_LATENCY, &pages) && !is_excused(3, MS, &pages));
        // Pushes, pages for others, pages at another shard, and pages of long ago.
        for few in [turn(3, 256, 0, 255), turn(3, 255, 0, 256), turn(3, 256, 1, 256), turn(1, 256, 0, 256)] {
            assert!(!is_excused(3, SLOW_SHARD_MSG_LATENCY, &few));
        }
        assert!(!is_excused(3, SLOW_SHARD_MSG_LATENCY, &[turn(2, 256, 0, 1), turn(3, 0, 0, 256)].concat()));
    }
}
