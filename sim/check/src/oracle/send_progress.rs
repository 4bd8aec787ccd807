//! Checks INV-50: a SEND gets a definite result, not SystemError (reason 15, outcome unknown), unless a fault touches a
//! node or a slot that the SEND needs. Such a SEND still must not time out if it had enough time without faults.
//!
//! The cases are all SENDs that got a SENDACK. A case counts as checked if a SystemError in its SENDACK would be a
//! violation. SystemError is always allowed if an interceptor (a hook that must approve the message) may have given no
//! verdict.

use super::{Cases, InterceptorCalls, Logs, violation};
use crate::clock::{MS, SEC};
use crate::history::fault_windows::{FaultWindows, extend_limit, pauses, storage_failures, windows_without_overload};
use crate::history::intervals::Intervals;
use crate::history::scope::ScopedFaults;
use crate::history::{ConnIx, Event, History, IntentIx, OVERLOAD_THRESHOLD, Violation};
use std::collections::{BTreeMap, VecDeque};
use wukong_api::config::UserLimits;
use wukong_proto::ReasonCode;

/// Time after the last fault by which the server must have recovered.
const RECOVERY_TIMEOUT: u64 = 30 * SEC;
/// Upper bound on the duration of a SEND that no fault delays.
const SEND_DURATION_MAX: u64 = 7 * SEC;
/// Time that the nodes have to learn that a fault has ended, or that a slot has a new leader. A shard that reads the
/// notification later than this counts as overloaded.
const NOTIFICATION_DELAY_MAX: u64 = OVERLOAD_THRESHOLD;
/// Shortest time after which a SEND can time out. It is slightly below `SEND_TIMEOUT`, because the server's clock may
/// run fast.
pub const EARLIEST_TIMEOUT: u64 = wukong_api::limits::SEND_TIMEOUT.as_nanos() as u64 / 1000 * 999;

/// A SENDACK, with the times of the SENDs that it may respond to.
pub struct AckedSend {
    /// The sender's connection.
    pub conn: ConnIx,
    /// The message.
    pub intent: IntentIx,
    /// The reason code of the SENDACK.
    pub reason: ReasonCode,
    /// Time of the oldest SEND of the message on the connection that had no SENDACK yet.
    pub first_sent_at: u64,
    /// Time of the newest SEND of the message on the connection.
    pub last_sent_at: u64,
    /// Time of the SENDACK.
    pub acked_at: u64,
}

/// Returns all SENDACKs of the run, in time order.
pub fn acked_sends(h: &History) -> Vec<AckedSend> {
    let mut pending: BTreeMap<(ConnIx, IntentIx), VecDeque<u64>> = BTreeMap::new();
    let mut all = Vec::new();
    for (at, event) in &h.events {
        match *event {
            Event::SendIn { conn, intent } => pending.entry((conn, intent)).or_default().push_back(*at),
            Event::AckOut { conn, intent, reason, .. } => {
                let times = pending.entry((conn, intent)).or_default();
                let last_sent_at = times.back().copied().unwrap_or(*at);
                let first_sent_at = times.pop_front().unwrap_or(*at);
                let reason = ReasonCode(reason);
                all.push(AckedSend { conn, intent, reason, first_sent_at, last_sent_at, acked_at: *at });
            }
            _ => {}
        }
    }
    all
}

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let faults = ScopedFaults::new(h);
    let storage_failures = storage_failures(h);
    let other_windows = windows_without_overload(h);
    let interceptor_calls = InterceptorCalls::new(h);
    let recovered_at = recovered_at(h);
    let mut cases = Cases::default();
    // By connection and channel: the time of the last timeout, or of the last failure behind one (semantics 4.4.7).
    let mut barriers = BTreeMap::<_, u64>::new();
    for send in acked_sends(h) {
        let AckedSend { conn, intent, first_sent_at: from, acked_at: to, .. } = send;
        let has_failed = send.reason == ReasonCode::SYSTEM_ERROR;
        let windows = faults.of_send(conn, intent, from, to);
        let key = (conn, h.intents[intent as usize].channel);
        let has_timed_out = to - send.last_sent_at >= EARLIEST_TIMEOUT;
        let follows_timeout = has_failed && !has_timed_out && barriers.get(&key).is_some_and(|at| from < *at);
        if follows_timeout || (has_failed && to - from >= EARLIEST_TIMEOUT) {
            barriers.insert(key, to);
        }
        // Overload alone excuses only a timeout.
        let must_succeed = h.is_cluster() && to - from < EARLIEST_TIMEOUT && !other_windows.overlaps(from, to);
        let is_exempt = follows_timeout
            || (!must_succeed && send.last_sent_at < recovered_at && may_fail(h, &windows, &storage_failures, &send))
            || (has_failed && interceptor_calls.may_lack_verdict(intent, from, to));
        cases.count(is_exempt);
        if has_failed && !is_exempt {
            let message = format!("message {intent} on {} got SystemError without a fault", h.show_conn(conn));
            return violation("INV-50", to, message);
        }
    }
    Ok(cases)
}

/// Returns the time from which nothing excuses a SystemError, or `u64::MAX` if the run has no recovery phase.
fn recovered_at(h: &History) -> u64 {
    let recovery = h.events.iter().skip_while(|(_, event)| *event != Event::RecoveryStarted);
    let last_fault = recovery.filter(|(_, event)| matches!(event, Event::RecoveryStarted | Event::Crash { .. }));
    last_fault.map(|(at, _)| at + extend_limit(&pauses(h), *at, RECOVERY_TIMEOUT)).max().unwrap_or(u64::MAX)
}

/// Returns whether a fault or overload allows a SystemError for `send`. `windows` are the fault windows of the SEND.
fn may_fail(h: &History, windows: &FaultWindows, storage_failures: &Intervals, send: &AckedSend) -> bool {
    let from = send.first_sent_at;
    let to = send.acked_at;
    // In a cluster, `windows` include the overload. On a standalone node, it excuses only a timeout.
    let overloaded = if !h.is_cluster() && to - from >= EARLIEST_TIMEOUT {
        Some(h.overloaded.duration_within(from, to))
    } else {
        None
    };
    if overloaded.is_some_and(|duration| duration > (to - from) / 2 || h.was_throttled(from, to)) {
        return true;
    }
    // The timeout starts when the server decodes the SEND, which backpressure can delay. A SEND was decoded immediately
    // if its SENDACK comes within 50 ms of the earliest possible timeout.
    let timed_out = (EARLIEST_TIMEOUT..EARLIEST_TIMEOUT + 50 * MS).contains(&(to - send.last_sent_at));
    if timed_out
        && h.rate_limits == UserLimits::default()
        && windows.deadline(send.last_sent_at, SEND_DURATION_MAX) < to
    {
        return false;
    }
    // A channel that has stopped after a storage failure rejects SENDs for some more time.
    let may_be_stopped = storage_failures.overlaps(from, to) && (!h.is_cluster() || windows.is_disrupted(from, to));
    may_be_stopped
        || windows.has_cause(from.saturating_sub(NOTIFICATION_DELAY_MAX), to)
        || (!h.fault_free && overloaded.is_some_and(|duration| duration > 0))
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::cluster::FaultSite;
    use crate::scenario::fault::FaultKind;

    fn fault_free_history(failed_at: u64) -> History {
        History { fault_free: true, ..history(&[(0, Event::Ready), (1, send(0)), (failed_at, refusal(15))]) }
    }

    #[test]
    fn saturated_load_limit_excuses_only_missed_deadline() {
        let excused = |acked_at: u64, throttled_until: u64| {
            let mut h = History {
                page_sizes: wukong_api::page_sizes::PageSizes::from_fn(|_, _, _| 2),
                ..fault_free_history(acked_at)
            };
            h.record_throttled(SEC, throttled_until * SEC);
            check(&h, &[]).is_ok()
        };
        assert!(excused(11, 11));
        assert!(!excused(11, 5), "saturated for less than half of the time");
        assert!(!excused(5, 11), "failed before the deadline");
    }

    #[test]
    fn healthy_node_returns_no_system_error() {
        assert_events_pass(check, &[(1, send(0)), (2, refusal(3))], 1);
        assert_events_violate(check, &[(1, send(0)), (2, refusal(15))], 1, "INV-50");
        // One shard may accept SENDs before another shard is ready.
        assert_exempts(check, &history(&[(1, send(0)), (2, Event::Ready), (3, refusal(15))]), &[]);
    }

    #[test]
    fn overload_excuses_only_timeout_that_it_mostly_covers() {
        let mut slow = fault_free_history(11);
        slow.record_input_delay(0, 8 * SEC, 11 * SEC);
        assert_violates(check, &slow, &[], "INV-50");
        slow.record_input_delay(0, SEC, 12 * SEC);
        assert_exempts(check, &slow, &[]);
        assert_violates(check, &History { overloaded: slow.overloaded, ..fault_free_history(2) }, &[], "INV-50");
    }

    #[test]
    fn overload_of_a_cluster_node_excuses_only_timeout() {
        let history_with = |failed_at| {
            let mut h = cluster_history(1, &[(10, send(0)), (failed_at, refusal(15))]);
            h.record_input_delay(1, 5 * SEC, 30 * SEC);
            h
        };
        assert_exempts(check, &history_with(20), &[]);
        assert_violates(check, &history_with(11), &[], "INV-50");
    }

    #[test]
    fn timeout_excuses_only_sends_that_waited_behind_it() {
        let violations = crate::history::ViolationFlags::default();
        for (sent_at, is_excused) in [(5, true), (12, false)] {
            let failure = Event::AckOut { conn: 0, intent: 1, id: 2, seq: 0, reason: 15, violations };
            let mut events = [(0, Event::Ready), (1, send(0)), (sent_at, send(1)), (11, refusal(15)), (13, failure)];
            events.sort_by_key(|(at, _)| *at);
            let mut h = History { fault_free: true, ..history(&events) };
            h.record_input_delay(0, SEC, 12 * SEC);
            assert_eq!(check(&h, &[]).is_ok(), is_excused, "{sent_at}");
        }
    }

    #[test]
    fn fault_excuses_only_sends_that_it_touches() {
        let history_with = |node, ended, failed_at| {
            let mut h = cluster_history(1, &[(10, send(0)), (failed_at, refusal(15))]);
            add_fault(&mut h, FaultKind::Isolate, 5, ended, FaultSite::Node(node));
            h
        };
        assert_exempts(check, &history_with(1, 30, 11), &[]);
        assert_violates(check, &history_with(2, 30, 11), &[], "INV-50");
        assert_violates(check, &history_with(1, 9, 11), &[], "INV-50");
        // The fault ends early enough for the SEND to succeed before its timeout.
        assert_violates(check, &history_with(1, 10, 20), &[], "INV-50");
    }

    #[test]
    fn nothing_excuses_system_error_after_recovery() {
        let mut h = cluster_history(1, &[(1, Event::RecoveryStarted), (60, send(0)), (61, refusal(15))]);
        add_fault(&mut h, FaultKind::DiskStall, 0, 90, FaultSite::Node(1));
        assert_violates(check, &h, &[], "INV-50");
    }
}
