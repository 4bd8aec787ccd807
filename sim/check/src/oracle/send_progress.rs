//! Checks INV-50: after all faults have ended, every SEND gets a definite result, and never SystemError (reason 15,
//! outcome unknown). Earlier in the run, a SEND may time out only if a fault or overload delayed it.
//!
//! SystemError is always allowed if an interceptor (a hook that must approve the message) may have given no verdict.

use super::hooks::interceptors::InterceptorCalls;
use super::{Logs, violation};
use crate::clock::{MS, SEC};
use crate::history::fault_windows::FaultWindows;
use crate::history::{Event, History, Violation};
use std::collections::{BTreeMap, VecDeque};
use wukong_api::config::UserLimits;

/// Time after the last fault by which the server must have recovered.
const RECOVERY_TIMEOUT: u64 = 30 * SEC;
/// Upper bound on the duration of a SEND that no fault delays.
const SEND_DURATION_MAX: u64 = 7 * SEC;
/// Shortest time after which a SEND can time out. It is slightly below `SEND_TIMEOUT`, because the server's clock may
/// run fast.
pub const EARLIEST_TIMEOUT: u64 = wukong_api::limits::SEND_TIMEOUT.as_nanos() as u64 / 1000 * 999;

/// Returns whether a SEND reached its deadline because of overload.
///
/// Overload means that for more than half of `from..=to` the CPU was saturated, or a shard was at the scenario's
/// reduced limit of concurrent storage reads. Overload never excuses a SystemError before the deadline.
fn timed_out_by_overload(h: &History, from: u64, to: u64) -> bool {
    to - from >= EARLIEST_TIMEOUT && (h.overloaded_within(from, to) > (to - from) / 2 || h.was_throttled(from, to))
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    // In a run without faults, checking starts when the node is ready. Otherwise it starts at `recovered_at`.
    let (mut node_ready, mut recovered_at) = (false, None);
    // By connection and intent: the time of the last SEND, whether the node was ready at that time, and the times of
    // the SENDs that have no SENDACK yet.
    let mut sent: BTreeMap<_, (u64, bool, VecDeque<u64>)> = BTreeMap::new();
    let fault_windows = FaultWindows::new(h);
    let interceptor_calls = InterceptorCalls::new(h);
    let mut checked = 0;
    for (at, event) in &h.events {
        match *event {
            Event::Ready => node_ready = true,
            Event::RecoveryStarted => recovered_at = Some(at + RECOVERY_TIMEOUT + h.pause_max),
            Event::Crash { .. } if recovered_at.is_some() => recovered_at = Some(at + RECOVERY_TIMEOUT + h.pause_max),
            Event::SendIn { conn, intent } => {
                let entry = sent.entry((conn, intent)).or_default();
                (entry.0, entry.1) = (*at, node_ready);
                entry.2.push_back(*at);
            }
            Event::AckOut { conn, intent, reason, .. } => {
                let (sent_at, node_ready, pending) = sent.entry((conn, intent)).or_default();
                let (sent_at, node_ready) = (*sent_at, *node_ready);
                // If a connection sent the intent several times, the oldest SEND times out first.
                let oldest_sent_at = pending.pop_front().unwrap_or(*at);
                let after_recovery = recovered_at.is_some_and(|c| sent_at >= c);
                // The timeout starts when the server decodes the SEND. Under backpressure, decoding happens later than
                // `sent_at`. Count only the timeouts of SENDs that were decoded immediately: their SENDACK comes within
                // 50 ms of the earliest possible timeout.
                let timed_out =
                    reason == 15 && (EARLIEST_TIMEOUT..EARLIEST_TIMEOUT + 50 * MS).contains(&(at - sent_at));
                let unexplained_timeout = timed_out
                    && h.rate_limits == UserLimits::default()
                    && fault_windows.deadline(sent_at, SEND_DURATION_MAX) < *at;
                if !(after_recovery
                    || unexplained_timeout
                    || h.fault_free && node_ready && !fault_windows.is_disrupted(oldest_sent_at, *at))
                {
                    continue;
                }
                if !after_recovery && reason == 15 && timed_out_by_overload(h, oldest_sent_at, *at) {
                    continue;
                }
                if reason == 15 && interceptor_calls.may_lack_verdict(intent, oldest_sent_at, *at) {
                    continue;
                }
                checked += 1;
                if reason == 15 {
                    let message = format!("message {intent} on {} got SystemError without a fault", h.show_conn(conn));
                    return violation("INV-50", *at, message);
                }
            }
            _ => {}
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::ViolationFlags;

    #[test]
    fn saturated_load_limit_excuses_only_missed_deadline() {
        let excused = |acked_at: u64, throttled_until: u64| {
            let error =
                Event::AckOut { conn: 0, intent: 0, id: 1, seq: 0, reason: 15, violations: ViolationFlags::default() };
            let mut h = history(&[(1, Event::Ready), (1, send(0)), (acked_at, error)]);
            (h.fault_free, h.page_sizes) = (true, wukong_api::page_sizes::PageSizes::all(2));
            h.record_throttled(SEC, throttled_until * SEC);
            check(&h, &[]).is_ok()
        };
        assert!(excused(11, 11));
        assert!(!excused(11, 5), "saturated for less than half of the time");
        assert!(!excused(5, 11), "failed before the deadline");
    }

    #[test]
    fn healthy_node_returns_no_system_error() {
        let ack_with =
            |reason| Event::AckOut { conn: 0, intent: 0, id: 1, seq: 0, reason, violations: ViolationFlags::default() };
        assert_events_pass(check, &[(1, Event::RecoveryStarted), (60, send(0)), (61, ack_with(3))], 1);
        assert_events_violate(check, &[(1, Event::RecoveryStarted), (60, send(0)), (61, ack_with(15))], 1, "INV-50");
        assert_eq!(check(&history(&[(1, send(0)), (2, ack_with(15)), (3, Event::RecoveryStarted)]), &[]), Ok(0));
        let mut fault_free = history(&[(1, Event::Ready), (1, send(0)), (2, ack_with(15))]);
        fault_free.fault_free = true;
        assert_violates(check, &fault_free, &[], "INV-50");
        // CPU overload excuses only a missed deadline, and only if it lasted for most of the time.
        let mut slow = history(&[(1, Event::Ready), (1, send(0)), (11, ack_with(15))]);
        slow.fault_free = true;
        assert_violates(check, &slow, &[], "INV-50");
        slow.record_input_delay(8 * SEC, 11 * SEC);
        assert_violates(check, &slow, &[], "INV-50");
        slow.record_input_delay(2 * SEC, 12 * SEC);
        assert_eq!((check(&slow, &[]), slow.overloaded.len()), (Ok(0), 1));
        fault_free.overloaded = slow.overloaded;
        assert_violates(check, &fault_free, &[], "INV-50");
        // One shard may accept SENDs before another shard is ready.
        let mut early = history(&[(1, send(0)), (2, Event::Ready), (3, ack_with(15))]);
        early.fault_free = true;
        assert_eq!(check(&early, &[]), Ok(0));
    }
}
