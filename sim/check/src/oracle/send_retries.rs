//! Checks RETRY: a failover or a broken link does not fail a stored message that has a `client_msg_no`, because the
//! server retries its SEND (semantics 4.4.7).
//!
//! The cases are the SENDs that a fault interrupts, which the `send_progress` oracle exempts. Such a SEND may get
//! SystemError before its timeout only if its retry may have been rejected, or if its connection's node could not
//! process it.

use super::send_progress::{AckedSend, EARLIEST_TIMEOUT, acked_sends};
use super::{Cases, InterceptorCalls, Logs, observed_sends, violation};
use crate::history::fault_windows::storage_failures;
use crate::history::intervals::Intervals;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{History, SendDefect, UserIx, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_proto::ReasonCode;

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let faults = ScopedFaults::new(h);
    let storage_failures = storage_failures(h);
    let timeouts = timeouts_by_user(h);
    let conflicts = h.intents.iter().filter(|i| i.defect == SendDefect::Conflict);
    let conflicting_keys: BTreeSet<_> = conflicts.map(|i| (i.from, &i.msg_no)).collect();
    let interceptors = InterceptorCalls::new(h);
    let mut cases = Cases::default();
    for AckedSend { conn, intent, reason, first_sent_at: from, acked_at: to, .. } in acked_sends(h) {
        let i = &h.intents[intent as usize];
        if i.msg_no.is_empty() || i.flags.no_persist() || !faults.of_send(conn, intent, from, to).has_cause(from, to) {
            continue;
        }
        let may_be_rejected = faults.has_event(&h.overload_refusals, Scope::send(h, conn, intent), from, to)
            || interceptors.may_affect(intent, from, to)
            // Interception needs the list of system accounts.
            || (!h.hooks.interceptors.is_empty() && faults.of(Scope::slot(0)).has_outage(from, to))
            || conflicting_keys.contains(&(i.from, &i.msg_no))
            || storage_failures.overlaps(from, to)
            || !h.model().possible_reasons(h, intent, from, to).reasons.iter().eq([&ReasonCode::SUCCESS]);
        let is_exempt = may_be_rejected
            || to - from >= EARLIEST_TIMEOUT
            || timeouts.get(&i.from).is_some_and(|timeouts| timeouts.overlaps(from, to))
            || h.cluster.nodes.get(&h.conns[conn as usize].node()).is_some_and(|node| node.offline.overlaps(from, to));
        cases.count(is_exempt);
        if !is_exempt && reason == ReasonCode::SYSTEM_ERROR {
            let message = format!("message {intent} on {} got SystemError instead of a retry", h.show_conn(conn));
            return violation("RETRY", to, message);
        }
    }
    Ok(cases)
}

/// Returns the periods in which a SEND of each user may have timed out. A later SEND can fail together with it, because
/// both wait for the same lookup or are copies of the same message.
fn timeouts_by_user(h: &History) -> BTreeMap<UserIx, Intervals> {
    let mut periods: BTreeMap<UserIx, Vec<(u64, u64)>> = BTreeMap::new();
    for send in observed_sends(h).into_iter().filter(|send| send.to - send.from >= EARLIEST_TIMEOUT) {
        let period = (send.from + EARLIEST_TIMEOUT, send.from + 2 * EARLIEST_TIMEOUT);
        periods.entry(h.intents[send.intent as usize].from).or_default().push(period);
    }
    periods.into_iter().map(|(user, periods)| (user, Intervals::from_iter(periods))).collect()
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::clock::SEC;
    use crate::history::Event;

    #[test]
    fn failover_fails_only_sends_that_cannot_be_retried() {
        let history_with = |acked_at, response: Event| {
            let mut h = cluster_history(1, &[(10, send(0)), (acked_at, response)]);
            h.leader_changes.extend([(10 * SEC, 0, 1, false), (11 * SEC, 0, 2, true)]);
            h.cluster.unstable = Intervals::from_iter([(10 * SEC, 11 * SEC)]);
            h
        };
        assert_passes(check, &history_with(12, ack(0, 1)), &[]);
        assert_exempts(check, &history_with(20, refusal(15)), &[]);
        let mut failed = history_with(12, refusal(15));
        assert_violates(check, &failed, &[], "RETRY");
        failed.intents[0].msg_no = Default::default();
        assert_eq!(check(&failed, &[]), Ok(Cases::default()));
    }
}
