//! SHUTDOWN: a process that is told to stop answers what it owes, as far as its grace allows, and ends.

use super::{Logs, violation};
use crate::clock::{MS, SEC};
use crate::history::fault_windows::stalled_within;
use crate::history::{ConnIx, Event, History, Violation};
use crate::scenario::fault::FaultKind;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::error::CloseReason;
use wukong_api::limits::SHUTDOWN_GRACE;

/// Less what a clock may run fast by.
const GRACE: u64 = SHUTDOWN_GRACE.as_nanos() as u64 - 10 * MS;
/// What is left to do then: connections close, and the process ends.
const EXIT_TIMEOUT: u64 = SHUTDOWN_GRACE.as_nanos() as u64 + SEC;
/// A disk that does not answer is given up by the process itself.
const STALLED_DISK_EXIT_TIMEOUT: u64 = 9 * SEC;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let end = h.events.last().map_or(0, |(at, _)| *at);
    // When each node was told, and when its process before ended.
    let mut stopping_since: BTreeMap<u8, u64> = BTreeMap::new();
    let mut crashed_at: BTreeMap<u8, u64> = BTreeMap::new();
    // SENDs that were read and are not stored; messages that are, and whose SENDs are not answered.
    let mut unstored: BTreeMap<u32, BTreeSet<ConnIx>> = BTreeMap::new();
    let mut unacked: BTreeMap<ConnIx, BTreeMap<u32, u64>> = BTreeMap::new();
    let mut checked = 0;
    for (at, event) in &h.events {
        match *event {
            Event::SendIn { conn, intent } => {
                unstored.entry(intent).or_default().insert(conn);
            }
            Event::Stored { intent, .. } => {
                // Asked on several connections it may have come from any, and the others were perhaps not read.
                if let Some(conn) = unstored
                    .remove(&intent)
                    .filter(|conns| conns.len() == 1)
                    .and_then(|mut senders| senders.pop_first())
                {
                    unacked.entry(conn).or_default().insert(intent, *at);
                }
            }
            Event::AckOut { conn, intent, .. } => {
                // Where a disk stands still the answer is that nobody knows, and the message may be stored later.
                unstored.entry(intent).or_default().remove(&conn);
                unacked.entry(conn).or_default().remove(&intent);
            }
            Event::Stopping { node } => {
                stopping_since.entry(node).or_insert(*at);
            }
            Event::CloseOut { conn, reason: CloseReason::Stopping } => {
                let since = stopping_since.get(&(h.conns[conn as usize].shard >> 4)).copied().unwrap_or(0);
                checked += 1;
                let pending = unacked.get(&conn).and_then(|o| o.iter().find(|(_, stored)| **stored < since));
                if let Some((intent, _)) = pending.filter(|_| *at < since + GRACE) {
                    let message = format!("{} was closed without the answer to message {intent}", h.show_conn(conn));
                    return violation("SHUTDOWN", *at, message);
                }
            }
            Event::Stopped { node } => {
                let since = stopping_since.get(&node).copied().unwrap_or(*at);
                check_exit_time(h, since, *at)?;
                // What was taken in the moment of a crash went with the process before.
                let is_before_crash = |accepted_at| crashed_at.get(&node).is_some_and(|crash| accepted_at <= *crash);
                let was_accepted = |c: &crate::history::Call| {
                    c.accepted.is_some_and(|was_accepted| !is_before_crash(was_accepted) && was_accepted < since)
                };
                let pending =
                    h.calls.iter().find(|c| c.node == usize::from(node) && c.ended.is_none() && was_accepted(c));
                checked += 1;
                if let Some(call) = pending.filter(|_| *at < since + GRACE) {
                    return violation(
                        "SHUTDOWN",
                        *at,
                        format!("the process ended and had not answered {:?}", call.request),
                    );
                }
            }
            Event::Crash { node, .. } => {
                stopping_since.remove(&node);
                crashed_at.insert(node, *at);
            }
            _ => {}
        }
    }
    for since in stopping_since.into_values() {
        check_exit_time(h, since, end)?;
    }
    Ok(checked)
}

/// It does not go on for ever.
fn check_exit_time(h: &History, since: u64, at: u64) -> Result<(), Violation> {
    // What was written within the grace is waited for, which on a slow disk may be a queue of writes.
    let disk_stalled = h.faults.iter().any(|(kind, from, to)| {
        matches!(kind, FaultKind::DiskStall | FaultKind::SlowDisk) && *from <= since + EXIT_TIMEOUT && *to > since
    });
    if at > since + if disk_stalled { STALLED_DISK_EXIT_TIMEOUT } else { EXIT_TIMEOUT } + stalled_within(h, since, at) {
        return violation(
            "SHUTDOWN",
            at,
            format!("the process still ran {} ms after it was told to stop", (at - since) / MS),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::Call;
    use wukong_api::api::ApiRequest;

    const CLOSE: Event = Event::CloseOut { conn: 0, reason: CloseReason::Stopping };
    const STOPPING: Event = Event::Stopping { node: 0 };
    const STOPPED: Event = Event::Stopped { node: 0 };

    #[test]
    fn shutdown_sends_pending_acks_and_exits_in_time() {
        assert_events_pass(
            check,
            &[(1, send(0)), (1, stored(0, 1)), (2, STOPPING), (3, ack(0, 1)), (3, CLOSE), (4, STOPPED)],
            1,
        );
        assert_events_violate(check, &[(1, send(0)), (1, stored(0, 1)), (2, STOPPING), (3, CLOSE)], 1, "SHUTDOWN");
        assert_events_pass(check, &[(1, send(0)), (1, stored(0, 1)), (2, STOPPING), (7, CLOSE)], 1);
        assert_events_violate(check, &[(2, STOPPING), (9, STOPPED)], 0, "SHUTDOWN");
        assert_events_violate(check, &[(2, STOPPING), (3, CLOSE), (9, Event::RecoveryStarted)], 0, "SHUTDOWN");
        let mut disk_stalled = history(&[(2, STOPPING), (3, CLOSE), (10, Event::RecoveryStarted)]);
        disk_stalled.faults.push((FaultKind::DiskStall, 3 * SEC, 20 * SEC));
        assert_passes(check, &disk_stalled, &[]);
        assert_events_pass(
            check,
            &[
                (2, STOPPING),
                (3, CLOSE),
                (3, Event::Crash { node: 0, last_surviving_batch: 0 }),
                (9, Event::RecoveryStarted),
            ],
            0,
        );
    }

    #[test]
    fn shutdown_responds_to_accepted_calls() {
        let history_with = |accepted_at: u64, stopped| {
            let mut h =
                history(&[(1, Event::Crash { node: 0, last_surviving_batch: 0 }), (3, STOPPING), (stopped, STOPPED)]);
            h.calls.push(Call {
                accepted: Some(accepted_at * SEC),
                lost: true,
                ..Call::new(ApiRequest::SystemUids, 0)
            });
            h
        };
        assert_violates(check, &history_with(2, 4), &[], "SHUTDOWN");
        // The grace was over; it was asked of the process before; it was refused.
        assert_passes(check, &history_with(2, 8), &[]);
        assert_passes(check, &history_with(0, 4), &[]);
        assert_passes(check, &history_with(3, 4), &[]);
    }
}
