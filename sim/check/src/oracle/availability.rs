//! Checks the invariant `AVAILABILITY`, which consists of two rules:
//!
//! - Without faults, no node rejects a SEND, API call or login as busy or unavailable, unless a queue is full or the
//!   disk is too slow. Some API calls may also be rejected as busy if they conflict with a concurrent call.
//! - During a rolling restart, a SEND does not fail with SystemError or RateLimit if the server can retry it.
//!
//! The `send_progress` oracle checks that no SEND fails with SystemError in a run without faults.

use super::{Logs, observed_sends, violation};
use crate::history::fault_windows::FaultWindows;
use crate::history::{Call, Event, History, Violation};
use crate::scenario::fault::FaultKind;
use wukong_api::api::{ApiRequest, ApiResponse, CommandAck, CommandSync};
use wukong_api::error::{CloseReason, Refusal};
use wukong_proto::ReasonCode;

const INVARIANT: &str = "AVAILABILITY";

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    if !h.fault_free {
        return check_rolling_restart(h);
    }
    let fault_windows = FaultWindows::new(h);
    let (mut checked, mut limited) = (0, 0);
    for send in observed_sends(h).iter().filter(|send| !fault_windows.is_disrupted(send.from, send.to)) {
        checked += 1;
        limited += u64::from(send.reason == Some(ReasonCode::RATE_LIMIT.0));
        if limited > h.overload_refusals {
            return violation(
                INVARIANT,
                send.to,
                format!("message {} got RateLimit although no queue was full", send.intent),
            );
        }
    }
    for call in h
        .calls
        .iter()
        .filter(|c| h.overload_refusals == 0 && matches!(c.response, Some(ApiResponse::Refused(Refusal::Busy))))
    {
        // For these requests, `Busy` can also mean a conflict with a concurrent request.
        let may_race = matches!(call.request, ApiRequest::ChangeList(_) | ApiRequest::AppendEvent(_));
        let at = call.ended.unwrap_or(call.started);
        if !may_race && !overlaps_command_sync(h, call) && !fault_windows.is_disrupted(call.started, at) {
            return violation(
                INVARIANT,
                at,
                format!("n{} returned Busy without a fault or overload: {:?}", call.node, call.request),
            );
        }
    }
    // If a hook checks the login tokens, a login can fail because of that hook, so logins are not checked.
    for (at, event) in h.events.iter().filter(|_| !h.hooks.token_check) {
        if let Event::CloseOut { conn, reason: CloseReason::ConnectUnavailable | CloseReason::AuthTimeout } = *event
            && !fault_windows.is_disrupted(h.conns[conn as usize].opened, *at)
        {
            return violation(INVARIANT, *at, format!("login on {} was rejected without a fault", h.show_conn(conn)));
        }
    }
    Ok(checked)
}

/// Returns whether `ack` is a `CommandAck` call that overlaps a `CommandSync` call of the same user. The server may
/// reject such an ack as busy (semantics 6.5.2).
fn overlaps_command_sync(h: &History, ack: &Call) -> bool {
    let ApiRequest::CommandAck(CommandAck { uid }) = &ack.request else { return false };
    let syncs = h.calls.iter().filter(
        |c| matches!(&c.request, ApiRequest::CommandSync(CommandSync { uid: sync_uid, .. }) if sync_uid == uid),
    );
    syncs.filter(|c| Some(c.started) <= ack.ended).any(|c| c.ended.is_none_or(|at| ack.started <= at))
}

/// Checks a run whose only fault is a rolling restart of three or more nodes. Other runs, and runs with interceptors,
/// are skipped.
///
/// Only messages that the server can retry are checked: persistent messages with a `client_msg_no`, sent to a node that
/// was not shutting down.
fn check_rolling_restart(h: &History) -> Result<u64, Violation> {
    let ([(FaultKind::RollingRestart, started, _)], 3.., []) = (&h.faults[..], h.nodes, &h.hooks.interceptors[..])
    else {
        return Ok(0);
    };
    let stop =
        |(at, event): &(u64, Event)| if let Event::Stopping { node } = event { Some((*at, *node)) } else { None };
    let stops: Vec<(u64, u8)> = h.events.iter().filter_map(stop).collect();
    let mut checked = 0;
    for send in observed_sends(h).iter().filter(|send| send.from >= *started) {
        let (Some(conn), Some(reason)) = (send.conn, send.reason.map(ReasonCode)) else { continue };
        let (info, i) = (&h.conns[conn as usize], &h.intents[send.intent as usize]);
        let stopping = stops.iter().any(|(at, node)| *node == info.node() && (info.opened..=send.to).contains(at));
        if stopping || i.msg_no.is_empty() || i.flags.no_persist() {
            continue;
        }
        checked += 1;
        if matches!(reason, ReasonCode::SYSTEM_ERROR | ReasonCode::RATE_LIMIT) {
            return violation(
                INVARIANT,
                send.to,
                format!("message {} on {} got {reason} during a rolling restart", send.intent, h.show_conn(conn)),
            );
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
    fn nothing_is_refused_without_faults_or_in_rolling_restart() {
        for faults in [vec![], vec![(FaultKind::RollingRestart, 0, 0)]] {
            let history_with = |reason| {
                let ack =
                    Event::AckOut { conn: 0, intent: 0, id: 1, seq: 0, reason, violations: ViolationFlags::default() };
                History {
                    nodes: 3,
                    fault_free: faults.is_empty(),
                    faults: faults.clone(),
                    ..history(&[(1, send(0)), (2, ack)])
                }
            };
            assert_passes(check, &history_with(1), &[]);
            assert_violates(check, &history_with(ReasonCode::RATE_LIMIT.0), &[], INVARIANT);
        }
    }

    #[test]
    fn command_ack_is_refused_only_during_concurrent_sync() {
        let passes = |uid: &str, started| {
            let mut h = History { nodes: 3, fault_free: true, ..history(&[]) };
            add_call(
                &mut h,
                3,
                5,
                ApiRequest::CommandAck(CommandAck { uid: "b".into() }),
                ApiResponse::Refused(Refusal::Busy),
            );
            add_call(
                &mut h,
                started,
                started + 1,
                ApiRequest::CommandSync(CommandSync { uid: uid.into(), limit: 1 }),
                ApiResponse::Done,
            );
            check(&h, &[]).is_ok()
        };
        assert!(passes("b", 4) && !passes("a", 4) && !passes("b", 1) && !passes("b", 6));
    }
}
