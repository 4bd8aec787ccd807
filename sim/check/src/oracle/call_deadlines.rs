//! Checks the invariant `CALL`: every API call that a shard has read gets a response by its deadline, even if no other
//! input wakes the server. The response may be a timeout error only if overload, throttling or a fault in the call's
//! scope delayed the call.
//!
//! A shard is *throttled* while it has the maximum number of storage reads in flight, in a scenario that reduces this
//! maximum.

use super::{Cases, Logs, violation};
use crate::clock::SEC;
use crate::history::fault_windows::{FaultWindows, extend_limit, pauses, stalled_within};
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{Call, Event, History, Violation};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::error::Refusal;

/// The call timeout plus a margin for slow clocks, in nanoseconds.
const RESPONSE_TIMEOUT: u64 = wukong_api::limits::CALL_TIMEOUT.as_nanos() as u64 + SEC;
/// The earliest time after which a call may time out, in nanoseconds. It allows for a server clock that runs 0.1% fast.
const EARLIEST_TIMEOUT: u64 = wukong_api::limits::CALL_TIMEOUT.as_nanos() as u64 / 1000 * 999;
/// Upper bound on the duration of a call that no fault delays, in nanoseconds.
const CALL_DURATION_MAX: u64 = 6 * SEC;
/// Time that the slowest simulated disk needs to execute one `AppendEvent` call, in nanoseconds.
const EVENT_DURATION_MAX: u64 = SEC / 10;

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let crash = |(at, event): &(u64, Event)| match event {
        Event::Crash { node, .. } => Some((*at, usize::from(*node))),
        _ => None,
    };
    let crashes: Vec<(u64, usize)> = h.events.iter().filter_map(crash).collect();
    let faults = ScopedFaults::new(h);
    // Throttling justifies a timeout only for calls accepted before `recovered`. By that time, any backlog that the
    // faults left must be gone. The `send_progress` oracle has the same rule for SENDs.
    let recovery_start = h.events.iter().find(|(_, event)| *event == Event::RecoveryStarted);
    let recovered = recovery_start.map_or(u64::MAX, |(at, _)| at + extend_limit(&pauses(h), *at, CALL_DURATION_MAX));
    let mut cases = Cases::default();
    for call in &h.calls {
        let Some(accepted_at) = call.accepted else { continue };
        // A call without a response counts as pending only until its node crashes.
        let next_crash =
            crashes[crashes.partition_point(|(at, _)| *at < accepted_at)..].iter().find(|(_, node)| *node == call.node);
        let ended = call.ended.unwrap_or_else(|| next_crash.map_or(end, |(at, _)| *at));
        let fault_windows = faults.of(Scope::call(h, call));
        cases.count(fault_windows.may_affect(accepted_at, ended));
        let deadline = accepted_at + RESPONSE_TIMEOUT;
        if ended > deadline && ended > deadline + stalled_within(h, call.node as u8, accepted_at, ended) {
            let late_ms = (ended - deadline) / 1_000_000;
            let message = format!("call missed its deadline by at least {late_ms} ms: {:?}", call.request);
            return violation("CALL", deadline, message);
        }
        let timed_out = matches!(call.response, Some(ApiResponse::Refused(Refusal::Timeout)));
        let throttled = || {
            accepted_at < recovered && ended - accepted_at >= EARLIEST_TIMEOUT && h.was_throttled(accepted_at, ended)
        };
        if timed_out
            && !throttled()
            && fault_windows.deadline(accepted_at, CALL_DURATION_MAX)
                + EVENT_DURATION_MAX * events_queued_ahead(h, &fault_windows, call, accepted_at)
                < ended
        {
            let message = format!("call timed out although no fault delayed it: {:?}", call.request);
            return violation("CALL", ended, message);
        }
    }
    Ok(cases)
}

/// Returns how many earlier `AppendEvent` calls for the same message were still pending when `call` was accepted.
///
/// The events of a message are stored one at a time, so they queue up during a fault. Returns 0 if `call` does not
/// append an event, or was not accepted in a fault window.
fn events_queued_ahead(h: &History, fault_windows: &FaultWindows, call: &Call, accepted_at: u64) -> u64 {
    let ApiRequest::AppendEvent(own) = &call.request else { return 0 };
    let is_same_message = |c: &&Call| {
        matches!(
            &c.request,
            ApiRequest::AppendEvent(e) if e.client_msg_no == own.client_msg_no && e.channel_id == own.channel_id
        )
    };
    let ahead =
        h.calls.iter().filter(is_same_message).filter(|c| c.started < call.started && c.ended > Some(accepted_at));
    if fault_windows.deadline(accepted_at, 0) > accepted_at { ahead.count() as u64 } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::scenario::fault::FaultKind;
    use wukong_api::api::SystemUids;
    use wukong_api::page_sizes::PageSizes;

    fn history_with(ended: Option<u64>, events: &[(u64, Event)]) -> History {
        let mut h = history(events);
        let response = ended.map(|_| ApiResponse::Refused(Refusal::Busy));
        let (accepted_at, ended) = (Some(2 * SEC), ended.map(|at| at * SEC));
        h.calls.push(Call {
            accepted: accepted_at,
            ended,
            response,
            ..Call::new(ApiRequest::SystemUids(SystemUids), SEC)
        });
        h
    }

    #[test]
    fn every_call_gets_response_in_time() {
        let end = (60, Event::RecoveryStarted);
        assert_passes(check, &history_with(Some(12), &[end]), &[]);
        assert_violates(check, &history_with(Some(14), &[end]), &[], "CALL");
        assert_violates(check, &history_with(None, &[end]), &[], "CALL");
        assert_exempts(check, &history_with(None, &[(5, Event::Crash { node: 0, last_surviving_batch: 0 }), end]), &[]);
        assert_violates(
            check,
            &history_with(None, &[(5, Event::Crash { node: 1, last_surviving_batch: 0 }), end]),
            &[],
            "CALL",
        );
        let mut paused = history_with(Some(15), &[end]);
        paused.faults.push((FaultKind::Pause, 11 * SEC, 15 * SEC));
        assert_exempts(check, &paused, &[]);
        let mut timed_out = history_with(Some(12), &[end]);
        timed_out.calls[0].response = Some(ApiResponse::Refused(Refusal::Timeout));
        assert_violates(check, &timed_out, &[], "CALL");
        timed_out.faults.push((FaultKind::DiskStall, 3 * SEC, 11 * SEC));
        assert_exempts(check, &timed_out, &[]);
    }

    #[test]
    fn timeout_is_excused_only_by_long_saturation_of_reduced_load_limit() {
        let excused = |page_sizes: PageSizes, ended: u64, spans: &[(u64, u64)]| {
            let mut h = history_with(Some(ended), &[(60, Event::RecoveryStarted)]);
            (h.page_sizes, h.calls[0].response) = (page_sizes, Some(ApiResponse::Refused(Refusal::Timeout)));
            spans.iter().for_each(|(from, to)| h.record_throttled(from * SEC, to * SEC));
            check(&h, &[]).is_ok()
        };
        assert!(excused(PageSizes::from_fn(|_, _, _| 2), 12, &[(2, 8)]));
        assert!(!excused(PageSizes::default(), 12, &[(2, 12)]), "the default limit excuses no timeout");
        assert!(!excused(PageSizes::from_fn(|_, _, _| 2), 12, &[(2, 6), (7, 11)]), "the queue drained in between");
        assert!(!excused(PageSizes::from_fn(|_, _, _| 2), 10, &[(2, 12)]), "timed out before the deadline");
        assert!(!excused(PageSizes::from_fn(|_, _, _| 2), 14, &[(2, 14)]), "responded after the deadline");
    }

    #[test]
    fn saturation_excuses_no_timeout_in_cluster_or_after_recovery() {
        let excused = |nodes: usize, accepted_at: u64| {
            let mut h = history_with(
                Some(accepted_at + 10),
                &[(0, Event::Ready), (1, Event::RecoveryStarted), (60, Event::RecoveryStarted)],
            );
            (h.nodes, h.page_sizes) = (nodes, PageSizes::from_fn(|_, _, _| 2));
            (h.calls[0].accepted, h.calls[0].response) =
                (Some(accepted_at * SEC), Some(ApiResponse::Refused(Refusal::Timeout)));
            h.record_throttled(accepted_at * SEC, (accepted_at + 10) * SEC);
            check(&h, &[]).is_ok()
        };
        assert!(excused(1, 2));
        assert!(!excused(3, 2));
        assert!(!excused(1, 20));
    }

    #[test]
    fn event_may_wait_for_events_queued_during_stall() {
        let excused = |others: usize, message: &str| {
            let mut h = history_with(Some(12), &[(60, Event::RecoveryStarted)]);
            let event =
                |msg_no: &str| wukong_api::api::EventRequest { client_msg_no: msg_no.into(), ..Default::default() };
            let earlier =
                Call { started: 0, request: ApiRequest::AppendEvent(Box::new(event(message))), ..h.calls[0].clone() };
            h.calls[0].request = ApiRequest::AppendEvent(Box::new(event("m")));
            h.calls[0].response = Some(ApiResponse::Refused(Refusal::Timeout));
            h.calls.extend(vec![earlier; others]);
            h.faults.push((FaultKind::DiskStall, 0, 5 * SEC));
            check(&h, &[]).is_ok()
        };
        assert!(excused(10, "m") && !excused(9, "m") && !excused(10, "another"));
    }
}
