//! Checks that the result of every send matches the permissions that the backend has set:
//!
//! - INV-13: the reason for a rejection is correct for some state that the permissions may have had during the send.
//!   The `rejections` oracle checks that a rejected message is not stored.
//! - INV-46: a send fails if a completed API call has removed the sender's permission.
//! - INV-6: a stored message was allowed in at least one of its attempts.
//!
//! SystemError and RateLimit do not depend on permissions, so this oracle accepts them for any send.

use super::sessions::may_be_kicked;
use super::{InterceptorCalls, Logs, ObservedSend, observed_sends, violation};
use crate::history::payloads::tag;
use crate::history::{Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_proto::ReasonCode;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut intents_per_key: BTreeMap<_, u32> = BTreeMap::new();
    for i in &h.intents {
        *intents_per_key.entry((i.from, i.channel, &i.msg_no)).or_default() += 1;
    }
    let sends = observed_sends(h);
    let interceptor_calls = InterceptorCalls::new(h);
    let stored: BTreeSet<u32> = logs.iter().flatten().filter_map(|r| tag(&r.payload)).collect();
    let mut allowed: BTreeMap<u32, bool> = BTreeMap::new();
    let mut checked = 0;
    for send in &sends {
        let possible = h.model().possible_reasons(h, send.intent, send.from, send.to);
        *allowed.entry(send.intent).or_default() |= possible.allows(ReasonCode::SUCCESS);
        let Some(reason) = send.reason.map(ReasonCode) else { continue };
        checked += 1;
        if matches!(reason, ReasonCode::SYSTEM_ERROR | ReasonCode::RATE_LIMIT) || possible.allows(reason) {
            continue;
        }
        // The `byte_budget` oracle checks this reason. A send through the API is exempt from the budget.
        if reason == ReasonCode::STORAGE_QUOTA_EXCEEDED && send.conn.is_some() {
            continue;
        }
        if reason == ReasonCode::CONNECT_KICK && send.conn.is_some_and(|conn| may_be_kicked(h, conn, send.to)) {
            continue;
        }
        if possible.allows(ReasonCode::SUCCESS) && interceptor_calls.was_denied(send.intent, reason, send.to) {
            continue;
        }
        let i = &h.intents[send.intent as usize];
        // A message that reuses the `client_msg_no` of another message may be rejected as a conflict. Protocol versions
        // before 6 have no reason code of their own for that.
        let is_old_version = send.conn.is_some_and(|conn| h.conns[conn as usize].version < 6);
        let conflict = if is_old_version { ReasonCode::NOT_ALLOW_SEND } else { ReasonCode::IDEMPOTENCY_CONFLICT };
        let shares_key = intents_per_key.get(&(i.from, i.channel, &i.msg_no)).is_some_and(|n| *n > 1);
        if shares_key && reason == conflict && possible.allows(ReasonCode::SUCCESS) {
            continue;
        }
        let invariant = if reason == ReasonCode::SUCCESS { "INV-46" } else { "INV-13" };
        let message = format!("{}: got {reason}, expected one of {:?}", describe(h, send), possible.reasons);
        return violation(invariant, send.to, message);
    }
    for send in &sends {
        if stored.contains(&send.intent)
            && allowed.get(&send.intent) == Some(&false)
            && !is_allowed_after_response(h, send)
        {
            return violation("INV-6", send.to, format!("{}: stored, but never allowed", describe(h, send)));
        }
    }
    Ok(checked)
}

/// Returns whether a SEND that got SystemError before its timeout may have been authorized after that response.
///
/// The server responds early in this way if a link between nodes goes down, and the outcome is then unknown (semantics
/// 4.10.5). The SEND may still be authorized at any time until the message is first written to the log.
fn is_allowed_after_response(h: &History, send: &ObservedSend) -> bool {
    let written = || h.events.iter().find(|(_, e)| matches!(e, Event::Stored { intent, .. } if *intent == send.intent));
    let early = h.is_cluster() && send.to - send.from < super::send_progress::EARLIEST_TIMEOUT;
    early
        && send.reason == Some(ReasonCode::SYSTEM_ERROR.0)
        && written().is_some_and(|(at, _)| {
            *at > send.to && h.model().possible_reasons(h, send.intent, send.from, *at).allows(ReasonCode::SUCCESS)
        })
}

fn describe(h: &History, send: &ObservedSend) -> String {
    let i = &h.intents[send.intent as usize];
    let channel = i.channel.map_or_else(|| "no channel".into(), |c| h.show_channel(c));
    let source = send.conn.map_or_else(|| "through the API".into(), |conn| format!("on {}", h.show_conn(conn)));
    let to_secs = |at: u64| at as f64 / 1e9;
    format!(
        "message {} from {} to {channel} {source} (defect: {:?}), handled between {:.6} and {:.6} s",
        send.intent,
        h.users[i.from as usize],
        i.defect,
        to_secs(send.from),
        to_secs(send.to)
    )
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::SendDefect;
    use wukong_api::api::ListChange;

    #[test]
    fn refusals_are_justified() {
        assert_events_pass(check, &[(1, ack(0, 1))], 1);
        assert_events_pass(check, &[(1, refusal(15))], 1);
        assert_events_violate(check, &[(1, refusal(4))], 0, "INV-13");
        let mut h = history(&[(1, send(0)), (2, refusal(9))]);
        h.intents[0].defect = SendDefect::Signature;
        assert!(check(&h, &log(0)).is_ok());
        assert_violates(check, &h, &log(1), "INV-6");
    }

    #[test]
    fn member_changes_apply_to_later_sends() {
        let with_removal = |started, ended, response: Event| {
            let mut h = history(&[(5, send(0)), (6, response)]);
            add_group(&mut h);
            change_members(&mut h, started, ended, ListChange::Remove(vec!["a".into()]));
            h
        };
        let logs = vec![Vec::new(), log(1).remove(0)];
        assert_passes(check, &with_removal(2, 3, refusal(3)), &[]);
        assert_violates(check, &with_removal(2, 3, ack(0, 1)), &logs, "INV-46");
        // The removal overlaps the SEND, so both results are valid.
        assert_passes(check, &with_removal(4, 7, ack(0, 1)), &logs);
        assert_passes(check, &with_removal(4, 7, refusal(3)), &[]);
        // The removal starts after the SEND was rejected.
        assert_violates(check, &with_removal(8, 9, refusal(3)), &[], "INV-13");
        // The rejection has the wrong reason.
        assert_violates(check, &with_removal(2, 3, refusal(13)), &[], "INV-13");
        // The SEND gets no response, but is stored although it was never allowed.
        let h = with_removal(2, 3, Event::RecoveryStarted);
        assert_violates(check, &h, &logs, "INV-6");
    }

    #[test]
    fn send_with_unknown_outcome_may_be_authorized_until_stored() {
        let with_rejoin = |at| {
            let written = Event::Stored { channel: 1, seq: 1, intent: 0, id: 1, node: 0 };
            let mut h = history(&[(5, send(0)), (6, refusal(15)), (9, written)]);
            h.nodes = 3;
            add_group(&mut h);
            change_members(&mut h, 2, 3, ListChange::Remove(vec!["a".into()]));
            change_members(&mut h, at, at + 1, ListChange::Add(vec!["a".into()]));
            h
        };
        let logs = vec![Vec::new(), log(1).remove(0)];
        assert_passes(check, &with_rejoin(7), &logs);
        assert_violates(check, &with_rejoin(10), &logs, "INV-6");
    }
}
