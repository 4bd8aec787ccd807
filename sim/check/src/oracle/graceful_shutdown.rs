//! Checks SHUTDOWN: after a shutdown request, a process sends its pending SENDACKs and API responses, and then exits in
//! time. It may omit responses only if the shutdown grace period ends first.
//! While it drains before the shutdown, it accepts no login, and closes no connection that waits for a SENDACK.

use super::{Cases, Logs, violation};
use crate::clock::{MS, SEC};
use crate::history::fault_windows::stalled_within;
use crate::history::{ConnIx, Event, History, Violation};
use crate::scenario::fault::FaultKind;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::error::CloseReason;
use wukong_api::limits::SHUTDOWN_GRACE;
use wukong_proto::ReasonCode;

/// The shutdown grace period minus a margin for fast clocks.
const GRACE: u64 = SHUTDOWN_GRACE.as_nanos() as u64 - 10 * MS;
/// The shutdown grace period plus the time to close connections and exit.
const EXIT_TIMEOUT: u64 = SHUTDOWN_GRACE.as_nanos() as u64 + SEC;
/// Exit timeout if the disk is slow or stalled. The process must give up waiting for the disk and exit by itself.
const STALLED_DISK_EXIT_TIMEOUT: u64 = 9 * SEC;

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let end = h.events.last().map_or(0, |(at, _)| *at);
    // By node: `stopping_since` is the time of the shutdown request, and `crashed_at` is the time at which the previous
    // process ended.
    let mut stopping_since: BTreeMap<u8, u64> = BTreeMap::new();
    let mut crashed_at: BTreeMap<u8, u64> = BTreeMap::new();
    let mut draining_since: BTreeMap<u8, u64> = BTreeMap::new();
    // `unstored` maps each message that was received but not stored to the connections that sent it. `unacked` holds,
    // for each connection, the stored messages without a SENDACK and the times at which they were stored.
    let mut unstored: BTreeMap<u32, BTreeSet<ConnIx>> = BTreeMap::new();
    let mut unacked: BTreeMap<ConnIx, BTreeMap<u32, u64>> = BTreeMap::new();
    let mut cases = Cases::default();
    for (at, event) in &h.events {
        match *event {
            Event::SendIn { conn, intent } => {
                unstored.entry(intent).or_default().insert(conn);
            }
            Event::Stored { intent, .. } => {
                // If several connections sent the message, it is unknown which SEND was stored. The server may not have
                // decoded the others.
                if let Some(conn) = unstored
                    .remove(&intent)
                    .filter(|conns| conns.len() == 1)
                    .and_then(|mut senders| senders.pop_first())
                {
                    unacked.entry(conn).or_default().insert(intent, *at);
                }
            }
            Event::AckOut { conn, intent, .. } => {
                // If the disk is stalled, a SENDACK reports an unknown outcome, and the message may be stored after it.
                // Remove the SEND from `unstored`, so that no second SENDACK is expected.
                unstored.entry(intent).or_default().remove(&conn);
                unacked.entry(conn).or_default().remove(&intent);
            }
            Event::Draining { node } => {
                draining_since.insert(node, *at);
            }
            Event::Connack { conn, reason } if reason == ReasonCode::SUCCESS.0 => {
                let info = &h.conns[conn as usize];
                if draining_since.get(&info.node()).is_some_and(|since| *since < info.opened) {
                    return violation("SHUTDOWN", *at, format!("{} logged in during a drain", h.show_conn(conn)));
                }
            }
            Event::Stopping { node } => {
                stopping_since.entry(node).or_insert(*at);
            }
            Event::CloseOut { conn, reason: CloseReason::Stopping } => {
                // The high four bits of `shard` are the node index.
                let since = stopping_since.get(&(h.conns[conn as usize].shard >> 4)).copied().unwrap_or(*at);
                cases.count(*at >= since + GRACE);
                let pending = unacked.get(&conn).and_then(|o| o.iter().find(|(_, stored)| **stored < since));
                if let Some((intent, _)) = pending.filter(|_| *at < since + GRACE) {
                    let message = format!("{} was closed without the SENDACK for message {intent}", h.show_conn(conn));
                    return violation("SHUTDOWN", *at, message);
                }
            }
            Event::Stopped { node } => {
                let since = stopping_since.get(&node).copied().unwrap_or(*at);
                check_exit_time(h, node, since, *at)?;
                // A call that was accepted before a crash, or at the same instant, was lost with the previous process.
                let is_before_crash = |accepted_at| crashed_at.get(&node).is_some_and(|crash| accepted_at <= *crash);
                let was_accepted = |c: &crate::history::Call| {
                    c.accepted.is_some_and(|accepted_at| !is_before_crash(accepted_at) && accepted_at < since)
                };
                let pending =
                    h.calls.iter().find(|c| c.node == usize::from(node) && c.ended.is_none() && was_accepted(c));
                cases.count(*at >= since + GRACE);
                if let Some(call) = pending.filter(|_| *at < since + GRACE) {
                    let message = format!("process exited without responding to {:?}", call.request);
                    return violation("SHUTDOWN", *at, message);
                }
            }
            Event::Crash { node, .. } => {
                stopping_since.remove(&node);
                draining_since.remove(&node);
                crashed_at.insert(node, *at);
            }
            _ => {}
        }
    }
    for (node, since) in stopping_since {
        check_exit_time(h, node, since, end)?;
    }
    Ok(cases)
}

/// Checks that the process of `node` had not exceeded its exit timeout at time `at`. The process started to shut
/// down at time `since`, and was still running at `at`.
fn check_exit_time(h: &History, node: u8, since: u64, at: u64) -> Result<(), Violation> {
    // The process waits for the disk writes that it issued in the grace period. On a slow disk, many of them may still
    // be queued, so the longer timeout applies.
    let disk_stalled = h.faults_of(node).any(|(kind, from, to)| {
        matches!(kind, FaultKind::DiskStall | FaultKind::SlowDisk) && from <= since + EXIT_TIMEOUT && to > since
    });
    if at
        > since
            + if disk_stalled { STALLED_DISK_EXIT_TIMEOUT } else { EXIT_TIMEOUT }
            + stalled_within(h, node, since, at)
    {
        let message = format!("process was still running {} ms after the shutdown request", (at - since) / MS);
        return violation("SHUTDOWN", at, message);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::Call;
    use wukong_api::api::ApiRequest;
    use wukong_api::api::SystemUids;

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
        assert_exempts(check, &history(&[(1, send(0)), (1, stored(0, 1)), (2, STOPPING), (7, CLOSE)]), &[]);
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
    fn drain_accepts_no_login_and_sends_pending_acks() {
        const DRAINING: Event = Event::Draining { node: 0 };
        assert_events_violate(check, &[(1, send(0)), (1, stored(0, 1)), (6, DRAINING), (7, CLOSE)], 1, "SHUTDOWN");
        let is_login_allowed = |opened: u64| {
            let mut h = history(&[(2, DRAINING), (4, Event::Connack { conn: 0, reason: ReasonCode::SUCCESS.0 })]);
            h.conns[0].opened = opened * SEC;
            check(&h, &[]).is_ok()
        };
        assert_eq!([1, 3].map(is_login_allowed), [true, false]);
    }

    #[test]
    fn shutdown_responds_to_accepted_calls() {
        let history_with = |accepted_at: u64, stopped| {
            let mut h =
                history(&[(1, Event::Crash { node: 0, last_surviving_batch: 0 }), (3, STOPPING), (stopped, STOPPED)]);
            h.calls.push(Call {
                accepted: Some(accepted_at * SEC),
                lost: true,
                ..Call::new(ApiRequest::SystemUids(SystemUids), 0)
            });
            h
        };
        assert_violates(check, &history_with(2, 4), &[], "SHUTDOWN");
        // No response is required if the grace period ended, if the previous process accepted the call, or if the call
        // arrived after the shutdown request.
        assert_exempts(check, &history_with(2, 8), &[]);
        assert_passes(check, &history_with(0, 4), &[]);
        assert_passes(check, &history_with(3, 4), &[]);
    }
}
