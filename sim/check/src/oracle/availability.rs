//! Checks the invariant `AVAILABILITY`, which consists of two rules:
//!
//! - A node rejects no SEND, API call or login as busy or unavailable, unless a fault touches it, a queue is full or
//!   the disk is too slow. Some API calls may also be rejected as busy if they conflict with a concurrent call.
//! - During a rolling restart, a SEND does not fail with SystemError or RateLimit if the server can retry it.
//!
//! The `send_progress` oracle checks SystemError at all other times.

use super::hooks::interceptors::{InterceptorCalls, may_fail_token_check};
use super::{Cases, Logs, observed_sends, violation};
use crate::history::fault_windows::FaultWindows;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{Call, Event, History, Violation};
use crate::scenario::fault::FaultKind;
use wukong_api::api::{ApiRequest, ApiResponse, CommandAck, CommandSync};
use wukong_api::error::{CloseReason, Refusal};
use wukong_api::limits::{CALL_TIMEOUT, SEND_TIMEOUT};
use wukong_proto::ReasonCode;

const INVARIANT: &str = "AVAILABILITY";

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let faults = ScopedFaults::new(h);
    let mut cases = check_sends(h, &faults)?;
    cases += check_calls(h, &faults)?;
    cases += check_logins(h, &faults)?;
    Ok(cases)
}

/// Returns whether a fault in `windows` allows the rejection of an operation in `from..=to`. The start of a standalone
/// node and its CPU overload allow none.
fn may_reject(h: &History, windows: &FaultWindows, from: u64, to: u64) -> bool {
    (h.is_cluster() || !h.fault_free) && windows.may_affect(from, to)
}

fn check_sends(h: &History, faults: &ScopedFaults<'_>) -> Result<Cases, Violation> {
    // A flood can fill the buffer for forwarded SENDs, whose rejections `overload_refusals` does not include. It
    // can reach every node: all replicas store it, and its client resends it wherever it reconnects.
    let floods = || h.faults.iter().filter(|(kind, ..)| h.is_cluster() && *kind == FaultKind::Flood);
    let flood_end = |at: u64| faults.whole_run().deadline(at, 3 * SEND_TIMEOUT.as_nanos() as u64);
    let mut cases = Cases::default();
    let mut limited = 0;
    for send in observed_sends(h).iter().filter(|send| send.reason.is_some()) {
        let (scope, windows) = match (send.conn, Scope::node(send.node) | Scope::ALL_SLOTS) {
            (Some(c), _) => (Scope::send(h, c, send.intent), faults.of_send(c, send.intent, send.from, send.to)),
            (None, scope) => (scope, faults.of(scope)),
        };
        let has_flood = floods().any(|(_, at, _)| *at <= send.to && send.from <= flood_end(*at));
        let is_exempt = has_flood || may_reject(h, &windows, send.from, send.to);
        cases.count(is_exempt);
        if is_exempt || send.reason != Some(ReasonCode::RATE_LIMIT.0) {
            continue;
        }
        limited += 1;
        if limited > h.overload_refusals.len() || !faults.has_event(&h.overload_refusals, scope, send.from, send.to) {
            let message = format!("message {} got RateLimit although no queue was full", send.intent);
            return violation(INVARIANT, send.to, message);
        }
    }
    Ok(cases)
}

fn check_calls(h: &History, faults: &ScopedFaults<'_>) -> Result<Cases, Violation> {
    let mut cases = Cases::default();
    for call in &h.calls {
        let Some(at) = call.ended else { continue };
        // For these requests, `Busy` can also mean a conflict with a concurrent request.
        let may_race = matches!(call.request, ApiRequest::ChangeList(_) | ApiRequest::AppendEvent(_));
        let scope = Scope::call(h, call);
        let from = call.started;
        // A read that finds no memory for its channel does not count as an overload refusal.
        let is_full = [&h.overload_refusals, &h.early_evictions].iter().any(|e| faults.has_event(e, scope, from, at));
        let is_exempt = may_race || is_full || may_reject(h, &faults.of(scope), from, at);
        cases.count(is_exempt);
        if !is_exempt && call.response == Some(ApiResponse::Refused(Refusal::Busy)) && !overlaps_command_sync(h, call) {
            let message = format!("n{} returned Busy without a fault or overload: {:?}", call.node, call.request);
            return violation(INVARIANT, at, message);
        }
    }
    Ok(cases)
}

fn check_logins(h: &History, faults: &ScopedFaults<'_>) -> Result<Cases, Violation> {
    let mut cases = Cases::default();
    for (at, event) in &h.events {
        let (conn, is_unavailable) = match *event {
            Event::Connack { conn, .. } => (conn, false),
            Event::CloseOut { conn, reason: CloseReason::ConnectUnavailable | CloseReason::AuthTimeout } => {
                (conn, true)
            }
            _ => continue,
        };
        let info = &h.conns[conn as usize];
        let uid = &h.users[info.user as usize];
        let from = info.opened;
        // A logout cancels the token checks of its user that are in flight.
        let is_logout = |call: &Call| {
            super::kick::ended_sessions(h, &call.request).is_some_and(|(user, ..)| user == uid && call.started <= *at)
                && from <= faults.whole_run().deadline(call.started, 2 * CALL_TIMEOUT.as_nanos() as u64)
        };
        let may_fail_check = || h.calls.iter().any(is_logout) || may_fail_token_check(h, faults, uid, from, *at);
        let is_exempt = may_reject(h, &faults.of(Scope::conn(h, conn)), from, *at)
            || (is_unavailable && h.hooks.token_check && may_fail_check());
        cases.count(is_exempt);
        if is_unavailable && !is_exempt {
            return violation(INVARIANT, *at, format!("login on {} was rejected without a fault", h.show_conn(conn)));
        }
    }
    Ok(cases)
}

/// Returns whether `ack` is a `CommandAck` call that overlaps a `CommandSync` call of the same user. The server may
/// reject such an ack as busy (semantics 6.5.2).
fn overlaps_command_sync(h: &History, ack: &Call) -> bool {
    let ApiRequest::CommandAck(CommandAck { uid, device: None }) = &ack.request else { return false };
    let syncs = h.calls.iter().filter(
        |c| matches!(&c.request, ApiRequest::CommandSync(CommandSync { uid: sync_uid, .. }) if sync_uid == uid),
    );
    syncs.filter(|c| Some(c.started) <= ack.ended).any(|c| c.ended.is_none_or(|at| ack.started <= at))
}

/// Checks the period of [`History::rolling_restart`].
///
/// Only messages that the server can retry are checked: persistent messages with a `client_msg_no`, sent to a node that
/// was not shutting down.
pub fn check_rolling_restart(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let Some(period) = h.rolling_restart() else { return Ok(Cases::default()) };
    let stop =
        |(at, event): &(u64, Event)| if let Event::Stopping { node } = event { Some((*at, *node)) } else { None };
    let stops: Vec<(u64, u8)> = h.events.iter().filter_map(stop).collect();
    let faults = ScopedFaults::new(h);
    let interceptors = InterceptorCalls::new(h);
    let mut cases = Cases::default();
    for send in observed_sends(h).iter().filter(|send| period.contains(&send.from) && period.contains(&send.to)) {
        let (Some(conn), Some(reason)) = (send.conn, send.reason.map(ReasonCode)) else { continue };
        let info = &h.conns[conn as usize];
        let i = &h.intents[send.intent as usize];
        let stopping = stops.iter().any(|(at, node)| *node == info.node() && (info.opened..=send.to).contains(at));
        if i.msg_no.is_empty() || i.flags.no_persist() {
            continue;
        }
        let scope = Scope::send(h, conn, send.intent);
        let is_full = || h.admission_limited && faults.has_event(&h.overload_refusals, scope, send.from, send.to);
        let has_failed = reason == ReasonCode::SYSTEM_ERROR || reason == ReasonCode::RATE_LIMIT && !is_full();
        let is_exempt = stopping || (has_failed && interceptors.may_affect(send.intent, send.from, send.to));
        cases.count(is_exempt);
        if has_failed && !is_exempt {
            let text = format!("message {} on {} got {reason} in a rolling restart", send.intent, h.show_conn(conn));
            return violation(INVARIANT, send.to, text);
        }
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::cluster::FaultSite;

    #[test]
    fn send_is_rate_limited_only_if_fault_touches_it() {
        let history_with = |reason, node| {
            let mut h = cluster_history(1, &[(10, send(0)), (11, refusal(reason))]);
            add_fault(&mut h, FaultKind::Pause, 5, 20, FaultSite::Node(node));
            h
        };
        assert_passes(check, &history_with(1, 2), &[]);
        assert_violates(check, &history_with(ReasonCode::RATE_LIMIT.0, 2), &[], INVARIANT);
        assert_eq!(check(&history_with(ReasonCode::RATE_LIMIT.0, 1), &[]).unwrap().exempted, 1);
    }

    #[test]
    fn overload_excuses_only_its_node_and_time() {
        let h = cluster_history(1, &[(10, send(0)), (11, refusal(ReasonCode::RATE_LIMIT.0))]);
        let with = |at, node| History { overload_refusals: vec![(at * crate::clock::SEC, node)], ..h.clone() };
        assert_eq!([with(10, 1), with(10, 2), with(5, 1)].map(|h| check(&h, &[]).is_ok()), [true, false, false]);
    }

    #[test]
    fn nothing_is_refused_in_rolling_restart() {
        let history_with = |reason| History {
            faults: vec![(FaultKind::RollingRestart, 0, 0)],
            ..cluster_history(1, &[(1, send(0)), (2, refusal(reason))])
        };
        assert_passes(check_rolling_restart, &history_with(1), &[]);
        assert_violates(check_rolling_restart, &history_with(ReasonCode::RATE_LIMIT.0), &[], INVARIANT);
    }

    #[test]
    fn command_ack_is_refused_only_during_concurrent_sync() {
        let passes = |uid: &str, started| {
            let mut h = History { nodes: 3, fault_free: true, ..history(&[]) };
            add_call(
                &mut h,
                3,
                5,
                CommandAck { uid: "b".into(), device: None }.into(),
                ApiResponse::Refused(Refusal::Busy),
            );
            add_call(
                &mut h,
                started,
                started + 1,
                CommandSync { uid: uid.into(), limit: 1, device: None }.into(),
                ApiResponse::Done,
            );
            check(&h, &[]).is_ok()
        };
        assert!(passes("b", 4) && !passes("a", 4) && !passes("b", 1) && !passes("b", 6));
    }
}
