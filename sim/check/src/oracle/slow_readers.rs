//! Checks the last part of INV-14: a connection is closed as slow only if its client is not reading and its output
//! buffer has exceeded the limit. The comments in `check` explain a few exceptions for clients that are reading.
//!
//! The output buffer has two limits (semantics 2.4.4). Above the lower one, the connection is *lagging*: the server
//! skips its messages, and the connection later *catches up* on them from the log, one page at a time. Above the higher
//! one, the server closes the connection.
//!
//! The server may also close a lagging connection, so that the client reconnects and syncs. It must not send a
//! DISCONNECT in that case, because SDKs treat a DISCONNECT as a kick.

use super::{Cases, Logs, violation};
use crate::clock::{MS, SEC};
use crate::history::fault_windows::{extend_limit, pauses};
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{ConnInfo, ConnIx, Event, History, Violation};
use crate::scenario::fault::FaultKind;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::config::limits::OUTBOUND_BYTES_MAX;
use wukong_api::error::CloseReason;
use wukong_api::limits::CATCH_UP_PAGE;
use wukong_api::page_sizes::PageSizes;

/// Time that a client has to catch up on missed messages after it resumes reading.
const CATCH_UP_TIMEOUT: u64 = 5 * SEC;

/// Maximum time that a write stays in the output buffer if the client is reading.
const WRITE_DELAY_MAX: u64 = MS;

/// Latency between shards, in nanoseconds, at which a lagging connection may no longer keep up with a busy group. A
/// connection catches up by only one page per round trip between shards.
const SLOW_SHARD_MSG_LATENCY: u64 = 10 * MS;

/// Number of catch-up pages that show that a connection is making progress.
const PROGRESS_PAGES: u64 = 4;

/// Returns the number of messages in each catch-up page that `conn` received in the `window` before `closed_at`.
fn catch_up_pages(h: &History, conn: ConnIx, closed_at: u64, window: u64) -> Vec<u64> {
    // `turn` is the time of the connection's latest RECV, and `written` counts its RECVs at that time. RECVs with the
    // same time belong to one turn (one iteration of the shard's event loop).
    let mut turn = 0;
    let mut written = 0;
    let mut pages = Vec::new();
    for (at, event) in h.events.iter().filter(|(at, _)| *at <= closed_at && closed_at <= at + window) {
        match *event {
            Event::RecvOut { conn: to, .. } if to == conn => {
                written = if turn == *at { written + 1 } else { 1 };
                turn = *at;
            }
            Event::CaughtUp { shard, messages } if shard == h.conns[conn as usize].shard && turn == *at => {
                pages.push(messages.min(std::mem::take(&mut written)));
            }
            _ => {}
        }
    }
    pages.retain(|messages| *messages > 0);
    pages
}

/// Returns whether slow shard messages explain why `conn` did not catch up.
///
/// This requires a cluster with a high shard message latency. Also, the connection must have received full catch-up
/// pages in the last second before it was closed.
fn is_catch_up_too_slow(h: &History, conn: ConnIx, closed_at: u64) -> bool {
    let caught_up: u64 = catch_up_pages(h, conn, closed_at, SEC).iter().sum();
    h.is_cluster()
        && h.shard_msg_latency_max >= SLOW_SHARD_MSG_LATENCY
        && caught_up >= PROGRESS_PAGES * CATCH_UP_PAGE as u64
}

/// Returns whether overloaded shards explain why `conn` did not catch up.
///
/// A catch-up read waits in the same queues as a SEND. The connection must therefore have received one page per round
/// trip of the slowest SEND, during the [`CATCH_UP_TIMEOUT`] before it was closed.
fn is_server_overloaded(h: &History, conn: ConnIx, closed_at: u64) -> bool {
    let mut sent_at = BTreeMap::new();
    let mut round_trip = 0;
    for (at, event) in h.events.iter().filter(|(at, _)| *at <= closed_at && closed_at <= at + CATCH_UP_TIMEOUT) {
        match *event {
            Event::SendIn { intent, .. } => drop(sent_at.insert(intent, *at)),
            Event::AckOut { intent, .. } => round_trip = round_trip.max(sent_at.get(&intent).map_or(0, |t| at - t)),
            _ => {}
        }
    }
    let pages = catch_up_pages(h, conn, closed_at, CATCH_UP_TIMEOUT).len() as u64;
    pages >= PROGRESS_PAGES && pages * round_trip >= CATCH_UP_TIMEOUT
}

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let faults = ScopedFaults::new(h);
    let pauses = pauses(h);
    let load_errors = h.fault_periods(&[FaultKind::LoadError]);
    let mut disconnected = BTreeSet::new();
    // By connection: the time until which a close is justified, because the client is or was not reading.
    let mut excused_until: BTreeMap<ConnIx, u64> = BTreeMap::new();
    let mut cases = Cases::default();
    let small_limits = h.output_buffer_limits.1 < OUTBOUND_BYTES_MAX as u64;
    for (at, event) in &h.events {
        let (conn, threshold) = match *event {
            Event::Disconnect { conn, .. } => {
                disconnected.insert(conn);
                continue;
            }
            Event::Frozen { conn, on } => {
                excused_until
                    .insert(conn, if on { u64::MAX } else { at + extend_limit(&pauses, *at, CATCH_UP_TIMEOUT) });
                continue;
            }
            // The client is gone, but the server has not noticed yet.
            Event::ConnBroken { conn } => {
                excused_until.insert(conn, u64::MAX);
                continue;
            }
            Event::CloseOut { conn, reason: CloseReason::SlowReader } => (conn, h.output_buffer_limits.1),
            Event::CloseOut { conn, reason: CloseReason::Lagging } => {
                if disconnected.contains(&conn) {
                    let message = format!("lagging {} got a DISCONNECT, which looks like a kick", h.show_conn(conn));
                    return violation("INV-14", *at, message);
                }
                // The missed messages may be in any slot, and its leader may be unreachable.
                let windows = faults.of(Scope::conn(h, conn) | Scope::ALL_SLOTS);
                if windows.is_disrupted(at.saturating_sub(CATCH_UP_TIMEOUT), *at) {
                    cases.exempted += 1;
                    continue;
                }
                // The server closes the recipient of a stored command whose deny list it cannot read.
                if h.exempts("INV-14: unreadable deny list", load_errors.overlaps(*at, *at)) {
                    cases.exempted += 1;
                    continue;
                }
                (conn, h.output_buffer_limits.0)
            }
            _ => continue,
        };
        // A scenario's reduced buffer limit can be smaller than the responses to one burst of requests. The shard may
        // then close the connection before it learns that the client has read the responses. Such a close is excused
        // only if pushed messages fill at most a quarter of the limit. More pushed bytes would be a bug, because pushes
        // must stop once the user's shard learns that the connection lags.
        let ConnInfo { buffered_since, peak_buffered, buffered_push_bytes, .. } = h.conns[conn as usize];
        let is_burst = *at <= buffered_since + WRITE_DELAY_MAX && 4 * buffered_push_bytes <= h.output_buffer_limits.1;
        let filled_by_responses = small_limits && threshold == h.output_buffer_limits.1 && is_burst;
        // If the scenario reduces pages to a few messages, even a client that reads may never catch up.
        let catch_up_too_slow = threshold == h.output_buffer_limits.0
            && (h.page_sizes != PageSizes::default()
                || is_catch_up_too_slow(h, conn, *at)
                || (small_limits && is_server_overloaded(h, conn, *at)));
        let is_reading = excused_until.get(&conn).is_none_or(|until| *until < *at);
        let is_exempt = filled_by_responses || catch_up_too_slow;
        cases.count(is_reading && is_exempt);
        if is_reading && !is_exempt {
            let message =
                format!("closed as slow while reading; peak {peak_buffered} bytes, {buffered_push_bytes} in pushes");
            return violation("INV-14", *at, format!("{} was {message}", h.show_conn(conn)));
        }
        if peak_buffered <= threshold {
            let message =
                format!("{} was closed as slow at {peak_buffered} bytes; limit is {threshold}", h.show_conn(conn));
            return violation("INV-14", *at, message);
        }
    }
    Ok(cases)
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
        assert_exempts(check, &burst, &log(0));
        burst.conns[1].buffered_push_bytes = 21;
        assert_violates(check, &burst, &log(0), "INV-14");
        // A client that is reading, or that resumed reading long enough ago, must not be closed.
        assert_violates(check, &history_with(81, &[slow]), &log(0), "INV-14");
        assert_passes(check, &history_with(81, &[frozen(1, true), frozen(2, false), slow]), &log(0));
        let late = close(9, CloseReason::SlowReader);
        assert_violates(check, &history_with(81, &[frozen(1, true), frozen(2, false), late]), &log(0), "INV-14");
    }

    #[test]
    fn overload_excuses_closing_a_reader_that_gets_one_page_per_round_trip() {
        let is_excused = |pages: u64, round_trip: u64| {
            let sendack =
                Event::AckOut { conn: 0, intent: 0, id: 1, seq: 1, reason: 1, violations: Default::default() };
            let mut events = vec![(3, Event::SendIn { conn: 0, intent: 0 }), (3 + round_trip, sendack)];
            for at in 7 - pages..7 {
                events.extend([(at, recv(0, 1)), (at, Event::CaughtUp { shard: 0, messages: 1 })]);
            }
            events.push((7, Event::CloseOut { conn: 1, reason: CloseReason::Lagging }));
            events.sort_by_key(|(at, _)| *at);
            let mut h = history(&events);
            (h.output_buffer_limits, h.conns[1].peak_buffered) = ((10, 80), 11);
            check(&h, &log(0)).is_ok()
        };
        assert!(is_excused(4, 2) && is_excused(5, 1));
        assert!(!is_excused(4, 1) && !is_excused(3, 3) && !is_excused(5, 0));
    }

    #[test]
    fn only_slow_shard_msgs_excuse_closing_active_reader() {
        let is_excused = |nodes, latency_max, before: &[(u64, Event)]| {
            let mut h = history(&[before, &[(3, Event::CloseOut { conn: 1, reason: CloseReason::Lagging })]].concat());
            (h.output_buffer_limits, h.conns[1].peak_buffered, h.nodes, h.shard_msg_latency_max) =
                ((10, 80), 11, nodes, latency_max);
            check(&h, &log(0)).is_ok()
        };
        // Returns one turn in which the connection gets `written` RECVs, and `shard` sends `messages` RECVs from
        // catch-up pages.
        let turn = |at, written, shard, messages| {
            [vec![(at, recv(0, 1)); written], vec![(at, Event::CaughtUp { shard, messages })]].concat()
        };
        let pages = turn(3, 256, 0, 256);
        assert!(is_excused(3, SLOW_SHARD_MSG_LATENCY, &pages));
        assert!(!is_excused(1, SLOW_SHARD_MSG_LATENCY, &pages) && !is_excused(3, MS, &pages));
        // These do not count: ordinary pushes, pages for other connections, pages on another shard, and old pages.
        for few in [turn(3, 256, 0, 255), turn(3, 255, 0, 256), turn(3, 256, 1, 256), turn(1, 256, 0, 256)] {
            assert!(!is_excused(3, SLOW_SHARD_MSG_LATENCY, &few));
        }
        assert!(!is_excused(3, SLOW_SHARD_MSG_LATENCY, &[turn(2, 256, 0, 1), turn(3, 0, 0, 256)].concat()));
    }
}
