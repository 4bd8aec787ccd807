//! Checks FAULT-ISOLATION: while one node is stalled (paused or isolated) and there is no other fault, a SEND that does
//! not depend on that node is acknowledged within one second and delivered promptly.
//!
//! The check is skipped in runs with high latencies, reduced page sizes or low admission limits, which all slots share.

use super::{
    Cases, InterceptorCalls, Logs, ObservedSend, conn_lifetimes, is_open_at, must_be_pushed, observed_sends, violation,
};
use crate::clock::SEC;
use crate::history::fault_windows::{FaultWindows, RECOVERY_MARGIN};
use crate::history::scope::{ComponentFaults, needs_system_uids};
use crate::history::{ConnIx, Event, History, Violation};
use crate::scenario::fault::FaultKind;
use std::collections::BTreeMap;
use wukong_api::config::limits::TOKEN_KICK_CLOSE_DELAY;
use wukong_proto::ReasonCode;

const INVARIANT: &str = "FAULT-ISOLATION";
/// Maximum time from a SEND to its SENDACK, in nanoseconds. Also the delivery timeout for person channels.
const ACK_TIMEOUT: u64 = SEC;
/// Maximum time from the SENDACK to the delivery in all channels except person channels, in nanoseconds.
///
/// It is longer because a member's slot may just have moved away from the stalled node. The push then waits until the
/// slot's new leader has rebuilt its list of connections (presence resync).
const DELIVERY_TIMEOUT: u64 = ACK_TIMEOUT + RECOVERY_MARGIN;
/// Time after a crash, a shutdown or a change of the members in which replicas may still catch up, in nanoseconds.
const CATCH_UP_TIME: u64 = 10 * SEC;

/// A period in which one stalled node is the only fault.
struct NodeStall {
    node: u8,
    from: u64,
    to: u64,
}

impl NodeStall {
    /// Returns the part of the stall `h.faults[fault]` that precedes any other fault, crash, shutdown, change of the
    /// members or loss of a quorum.
    ///
    /// Returns `None` if that part is empty, or if the cluster was already disrupted when the stall started.
    fn new(h: &History, fault_windows: &FaultWindows, (fault, node): (usize, u8)) -> Option<Self> {
        let (_, from, to) = h.faults[fault];
        let shutdowns = h.events.iter().filter(|(_, e)| matches!(e, Event::Crash { .. } | Event::Stopping { .. }));
        let faults = h.faults.iter().enumerate().filter(|(i, f)| *i != fault && f.0 != FaultKind::Hang && f.2 >= from);
        let since = from.saturating_sub(CATCH_UP_TIME);
        let components = ComponentFaults::new(h, true);
        let lost = h.cluster.voters.keys().filter_map(|s| components.without_quorum(h, *s, None).since(from).next());
        let others = faults.map(|(_, f)| f.1).chain(shutdowns.map(|(at, _)| *at).filter(|at| *at >= since));
        let to = others.chain(lost.chain(h.cluster.changing.since(since)).map(|(at, _)| at)).fold(to, u64::min);
        // Test for a disruption 10 ms before the stall, not at its start. The stall itself delays inputs. Such a delay
        // is recorded as a fault window that starts when the input arrived, which can be just before the stall.
        let before = from.saturating_sub(SEC / 100);
        let is_disrupted = from >= to || fault_windows.is_disrupted(before, before);
        (!h.exempts("FAULT-ISOLATION: other fault", is_disrupted)).then_some(Self { node, from, to })
    }

    /// Returns whether both conditions hold: the stalled node never led `slot` before the end of the stall, and the
    /// slot's leader did not change during the stall.
    fn is_slot_unaffected(&self, h: &History, slot: u16) -> bool {
        h.leader_changes_of(slot).all(|(at, node, _)| at >= self.to || (node != self.node && at < self.from))
    }

    /// Returns whether the SEND can be processed without any slot that the stalled node affects.
    fn is_send_unaffected(&self, h: &History, send: &ObservedSend) -> bool {
        let i = &h.intents[send.intent as usize];
        let Some(c) = i.channel.map(|c| &h.channels[c as usize]) else { return false };
        let uids = || c.users.iter().chain([&i.from]).map(|user| &h.users[*user as usize]);
        uids().chain([&c.key.id]).all(|key| self.is_slot_unaffected(h, h.slot(key)))
            && (self.is_slot_unaffected(h, 0) || !needs_system_uids(h, send.intent, self.from, self.to))
    }
}

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    if !h.hooks.normal_speed || h.admission_limited {
        return Ok(Cases::default());
    }
    let fault_windows = FaultWindows::whole_run(h);
    let mut cases = Cases::default();
    let is_stall = |fault: usize| matches!(h.faults[fault].0, FaultKind::Pause | FaultKind::Isolate);
    for (fault, site) in h.cluster.fault_sites.iter().filter(|(fault, _)| is_stall(**fault)) {
        if let Some(stall) = site.node().and_then(|node| NodeStall::new(h, &fault_windows, (*fault, node))) {
            cases += check_stall(h, &stall)?;
        }
    }
    Ok(cases)
}

fn check_stall(h: &History, stall: &NodeStall) -> Result<Cases, Violation> {
    let lifetimes = conn_lifetimes(h);
    let sends = observed_sends(h);
    let mut send_counts = BTreeMap::<u32, u32>::new();
    let mut first_recv_at = BTreeMap::new();
    sends.iter().for_each(|send| *send_counts.entry(send.intent).or_default() += 1);
    for (at, event) in &h.events {
        if let Event::RecvOut { conn, intent, .. } = *event {
            first_recv_at.entry((conn, intent)).or_insert(*at);
        }
    }
    // The server stops serving a kicked connection some time before it closes the connection. To exclude kicked
    // connections, require that the connection stays open for `TOKEN_KICK_CLOSE_DELAY` after the delivery deadline.
    let is_listening = |conn: ConnIx, from: u64| {
        let ix = conn as usize;
        let open_until = from + DELIVERY_TIMEOUT + TOKEN_KICK_CLOSE_DELAY.as_nanos() as u64;
        let is_open = lifetimes.connected[ix].is_some_and(|at| at < from) && is_open_at(&lifetimes, conn, open_until);
        is_open && h.conns[ix].node() != stall.node && !lifetimes.frozen[ix] && !h.may_have_lagged(conn)
    };
    let interceptors = InterceptorCalls::new(h);
    let mut cases = Cases::default();
    let throttle_delay = super::noisy_neighbor::throttle_delays(h);
    for send in sends.iter().filter(|send| send.from >= stall.from && send_counts[&send.intent] == 1) {
        let due = send.from + ACK_TIMEOUT + send.conn.map_or(0, |conn| throttle_delay(conn, send.from));
        if due >= stall.to || interceptors.may_affect(send.intent, send.from, due) {
            continue;
        }
        let is_listening = |conn| is_listening(conn, send.from) && is_listening(conn, due - ACK_TIMEOUT);
        let Some(origin) = send.conn.filter(|conn| is_listening(*conn) && stall.is_send_unaffected(h, send)) else {
            cases.exempted += 1;
            continue;
        };
        let fail = |conn, message: &str| {
            let intent = send.intent;
            let node = stall.node;
            let conn = h.show_conn(conn);
            let message = format!("message {intent} does not depend on stalled node n{node}, but {conn} {message}");
            violation(INVARIANT, send.from, message)
        };
        cases.checked += 1;
        if send.to > due
            || matches!(send.reason.map(ReasonCode), Some(ReasonCode::SYSTEM_ERROR | ReasonCode::RATE_LIMIT))
        {
            return fail(origin, &format!("got a late or failed SENDACK: {:?} at {} ns", send.reason, send.to));
        }
        let is_person_channel =
            h.intents[send.intent as usize].channel.is_some_and(|c| h.channels[c as usize].key.kind == 1);
        let deadline = send.to + if is_person_channel { ACK_TIMEOUT } else { DELIVERY_TIMEOUT };
        if send.seq == 0 || deadline >= stall.to || h.intents[send.intent as usize].expire > 0 {
            continue;
        }
        for (conn, info) in (0..).zip(&h.conns).filter(|(conn, _)| *conn != origin && is_listening(*conn)) {
            let late = first_recv_at.get(&(conn, send.intent)).is_none_or(|at| *at > deadline);
            if late
                && must_be_pushed(h, send.intent, info.user, send.from, deadline)
                && stall.is_slot_unaffected(h, h.slot(&h.users[info.user as usize]))
            {
                return fail(conn, "did not receive it in time");
            }
        }
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    fn history_with(acked: u64, received: u64) -> History {
        let mut h = history(&[(6, send(0)), (acked, ack(0, 1)), (received, recv(0, 1))]);
        (h.nodes, h.hooks.normal_speed) = (3, true);
        add_fault(&mut h, FaultKind::Pause, 5, 20, crate::history::cluster::FaultSite::Node(2));
        h
    }

    #[test]
    fn stalled_node_delays_only_sends_that_need_it() {
        assert_passes(check, &history_with(6, 7), &[]);
        assert_violates(check, &history_with(8, 8), &[], INVARIANT);
        assert_violates(check, &history_with(6, 8), &[], INVARIANT);
        assert_exempts(check, &History { leader_changes: vec![(0, 0, 2, true)], ..history_with(8, 8) }, &[]);
    }
}
