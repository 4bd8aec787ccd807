//! Checks ZONE-LOSS: while a zone is down or cut off and every ordinary slot has a quorum among the remaining nodes,
//! these nodes serve their clients, however few they are.
//!
//! - They close a connection as partitioned only if the failover of its user's slot has taken too long.
//! - After [`TAKEOVER_TIMEOUT`], they are ready, accept logins, and acknowledge SENDs without SystemError.
//!
//! A fault or a restart of a remaining node suspends both rules until that timeout has passed again. Unlike in the
//! other oracles, a node that is not ready excuses nothing.

use super::send_progress::acked_sends;
use super::{Cases, InterceptorCalls, Logs, violation};
use crate::clock::SEC;
use crate::history::cluster::ZoneOutage;
use crate::history::intervals::Intervals;
use crate::history::scope::{ComponentFaults, terms};
use crate::history::{ConnIx, Event, History, Violation};
use wukong_api::error::CloseReason;
use wukong_proto::ReasonCode;

const INVARIANT: &str = "ZONE-LOSS";
/// Time for the remaining nodes to detect the outage or to start, and to elect leaders, in nanoseconds.
const TAKEOVER_TIMEOUT: u64 = 12 * SEC;
/// Shortest time without a leader after which a slot's connections are closed, in nanoseconds. It is slightly below
/// the five seconds of semantics 3.8.8, because a node learns of a new leader with a delay.
const LEADERLESS_MIN: u64 = 49 * SEC / 10;

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let mut cases = Cases::default();
    for outage in &h.cluster.zone_outages {
        let outage = Outage::new(h, *outage);
        outage.check_readiness()?;
        cases += outage.check_conns()?;
        cases += outage.check_sends()?;
    }
    Ok(cases)
}

/// The outage of one zone, with the periods in which the remaining nodes had problems of their own.
struct Outage<'a> {
    h: &'a History,
    zone: ZoneOutage,
    /// The periods in which a remaining node or a link between such nodes had a fault, a slot lacked a quorum or sent
    /// a snapshot, or the members changed.
    excuses: Intervals,
}

impl<'a> Outage<'a> {
    fn new(h: &'a History, zone: ZoneOutage) -> Self {
        let components = ComponentFaults::new(h, false);
        let mut periods = Vec::from_iter((0..h.slots).map(|slot| components.without_quorum(h, slot, None)));
        periods.push(components.among(zone.remaining));
        let moves = h.cluster.snapshot_chunks.values().chain([&h.cluster.changing]);
        Self { h, zone, excuses: periods.iter().chain(moves).collect() }
    }

    fn has_conn(&self, conn: ConnIx) -> bool {
        self.zone.remaining.contains(self.h.conns[conn as usize].node().into())
    }

    /// Returns whether the remaining nodes must have served their clients in all of `from..=to`.
    fn must_serve(&self, from: u64, to: u64) -> bool {
        self.zone.from + TAKEOVER_TIMEOUT <= from
            && to < self.zone.to
            && !self.excuses.overlaps(from - TAKEOVER_TIMEOUT, to)
    }

    fn check_readiness(&self) -> Result<(), Violation> {
        let end = self.h.events.last().map_or(0, |(at, _)| *at);
        for (node, states) in self.h.cluster.nodes.iter().filter(|(n, _)| self.zone.remaining.contains((**n).into())) {
            for (from, to) in states.unready.since(self.zone.from) {
                let since = self.zone.from.max(from.saturating_sub(TAKEOVER_TIMEOUT));
                let at = self.excuses.deadline(since, TAKEOVER_TIMEOUT) + 1;
                if at < to.min(end) && self.must_serve(at, at) && !states.recovering.overlaps(at, at) {
                    return violation(INVARIANT, at, format!("n{node} reaches all quorums, but is not ready"));
                }
            }
        }
        Ok(())
    }

    /// Returns whether a connection may be closed as partitioned at the time `at`.
    fn may_close(&self, conn: ConnIx, at: u64) -> bool {
        let h = self.h;
        let since = at.saturating_sub(TAKEOVER_TIMEOUT);
        let slot = h.slot(&h.users[h.conns[conn as usize].user as usize]);
        let is_lost = |leader: Option<u8>| leader.is_none_or(|node| !self.zone.remaining.contains(node.into()));
        let leaderless: Intervals =
            terms(h, slot).iter().filter(|term| is_lost(term.leader)).map(|term| (term.from, term.to)).collect();
        self.excuses.overlaps(since, at) || leaderless.duration_within(since.max(self.zone.from), at) >= LEADERLESS_MIN
    }

    fn check_conns(&self) -> Result<Cases, Violation> {
        let h = self.h;
        let mut cases = Cases::default();
        for (at, event) in h.events.iter().filter(|(at, _)| (self.zone.from..self.zone.to).contains(at)) {
            let (Event::CloseOut { conn, .. } | Event::Connack { conn, .. }) = *event else { continue };
            if !self.has_conn(conn) {
                continue;
            }
            let must_log_in = self.must_serve(h.conns[conn as usize].opened, *at);
            let problem = match *event {
                Event::CloseOut { reason: CloseReason::Partitioned, .. } if !self.may_close(conn, *at) => "was closed",
                // A token check can fail on a healthy cluster too. The `availability` oracle covers such runs.
                Event::CloseOut { reason: CloseReason::ConnectUnavailable | CloseReason::AuthTimeout, .. }
                    if must_log_in && !h.hooks.token_check =>
                {
                    "could not log in"
                }
                _ => {
                    cases.count(!must_log_in);
                    continue;
                }
            };
            return violation(INVARIANT, *at, format!("{} {problem}, but its node has all quorums", h.show_conn(conn)));
        }
        Ok(cases)
    }

    fn check_sends(&self) -> Result<Cases, Violation> {
        let interceptors = InterceptorCalls::new(self.h);
        let mut cases = Cases::default();
        let is_during = |at: u64| (self.zone.from..self.zone.to).contains(&at);
        for send in acked_sends(self.h).iter().filter(|send| self.has_conn(send.conn) && is_during(send.acked_at)) {
            let from = send.first_sent_at;
            let to = send.acked_at;
            let is_checked = self.must_serve(from, to) && !interceptors.may_affect(send.intent, from, to);
            cases.count(!is_checked);
            if is_checked && send.reason == ReasonCode::SYSTEM_ERROR {
                let message = format!("message {} got SystemError, but its node has all quorums", send.intent);
                return violation(INVARIANT, to, message);
            }
        }
        Ok(cases)
    }
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::NodeSet;
    use crate::history::cluster::FaultSite;
    use crate::scenario::fault::FaultKind;

    /// Node 2 is the lost zone from second 5 to second 40, and node 1 leads the only slot.
    fn outage(events: &[(u64, Event)]) -> History {
        let mut h = cluster_history(1, &[events, &[(60, Event::RecoveryStarted)]].concat());
        h.cluster.zone_outages.push(ZoneOutage { from: 5 * SEC, to: 40 * SEC, remaining: NodeSet::from_iter([0, 1]) });
        h
    }

    #[test]
    fn remaining_node_is_ready_and_acknowledges_sends() {
        let failure = |at| outage(&[(at, send(0)), (at + 1, refusal(ReasonCode::SYSTEM_ERROR.0))]);
        assert_exempts(check, &failure(10), &[]);
        assert_violates(check, &failure(20), &[], INVARIANT);
        let mut h = outage(&[(20, send(0)), (21, ack(0, 1))]);
        assert_passes(check, &h, &[]);
        h.cluster.nodes.entry(0).or_default().unready.push(10 * SEC, 25 * SEC);
        assert_violates(check, &h, &[], INVARIANT);
        add_fault(&mut h, FaultKind::Pause, 15, 16, FaultSite::Node(1));
        assert_exempts(check, &h, &[]);
    }

    #[test]
    fn restarted_node_becomes_ready() {
        for (ready_at, is_valid) in [(31, true), (35, false)] {
            let mut h = outage(&[]);
            let states = h.cluster.nodes.entry(0).or_default();
            states.offline.push(20 * SEC, 21 * SEC);
            states.unready.push(21 * SEC, ready_at * SEC);
            assert_eq!(check(&h, &[]).is_ok(), is_valid, "ready at second {ready_at}");
        }
    }

    #[test]
    fn connection_is_closed_only_after_a_slow_failover() {
        let mut h = outage(&[(11, Event::CloseOut { conn: 0, reason: CloseReason::Partitioned })]);
        assert_violates(check, &h, &[], INVARIANT);
        h.leader_changes = vec![(0, 0, 2, true), (11 * SEC, 0, 1, true)];
        assert_exempts(check, &h, &[]);
    }
}
