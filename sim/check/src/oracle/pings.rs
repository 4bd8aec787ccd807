//! Checks PING: a connection that stays open gets exactly one PONG for each PING that it sends after its login.

use super::{Cases, Logs, conn_lifetimes, violation};
use crate::clock::SEC;
use crate::history::fault_windows::paused_within;
use crate::history::{ConnIx, Event, History, Violation};
use std::collections::BTreeMap;

/// Maximum time from a PING to its PONG, in nanoseconds. It is long, because the PING waits behind SENDs whose decoding
/// backpressure has delayed.
const PONG_TIMEOUT: u64 = 60 * SEC;

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let lifetimes = conn_lifetimes(h);
    let throttle_delay = super::noisy_neighbor::throttle_delays(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    // By connection: the times of its PINGs and of its PONGs.
    let mut times: BTreeMap<ConnIx, (Vec<u64>, Vec<u64>)> = BTreeMap::new();
    for (at, event) in &h.events {
        match *event {
            Event::PingIn { conn } => times.entry(conn).or_default().0.push(*at),
            Event::PongOut { conn } => times.entry(conn).or_default().1.push(*at),
            _ => {}
        }
    }
    let mut cases = Cases::default();
    for (conn, (pings, pongs)) in times {
        if let Some(at) = pongs.get(pings.len()) {
            return violation("PING", *at, format!("{} got more PONGs than it sent PINGs", h.show_conn(conn)));
        }
        let ix = conn as usize;
        let node = h.conns[conn as usize].node();
        let after_login = pings.iter().filter(|at| lifetimes.connected[ix].is_some_and(|since| since < **at));
        for (index, from) in after_login.enumerate() {
            let is_frozen = lifetimes.frozen[ix];
            let timeout = PONG_TIMEOUT + throttle_delay(conn, *from);
            cases.count(is_frozen || timeout > PONG_TIMEOUT);
            let waited_until = pongs.get(index).copied().or(lifetimes.ended[ix]).unwrap_or(end);
            if !is_frozen && waited_until > from + timeout + paused_within(h, node, *from, waited_until) {
                return violation("PING", *from, format!("{} got no PONG in time", h.show_conn(conn)));
            }
        }
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn every_ping_gets_one_pong() {
        let (ping, pong) = ((1, Event::PingIn { conn: 0 }), (1, Event::PongOut { conn: 0 }));
        let end = (90, Event::RecoveryStarted);
        assert_events_pass(check, &[ping, pong, end], 0);
        assert_events_pass(check, &[ping, (2, Event::ConnBroken { conn: 0 }), end], 0);
        for conn in [0, 1] {
            let mut h = history(&[vec![(1, Event::SendIn { conn, intent: 0 }); 20], vec![ping, end]].concat());
            h.rate_limits.messages = 1;
            assert_eq!(check(&h, &[]).is_ok(), conn == 0, "only its own SENDs throttle a connection");
        }
        assert_events_violate(check, &[ping, pong, pong], 0, "PING");
    }
}
