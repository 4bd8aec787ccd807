//! Checks the second part of INV-28: a kicked client gets a DISCONNECT, has time to read it, and gets the SENDACKs for
//! its earlier SENDs. The `kick` oracle checks the first part, that is, which connections the server kicks (closes).
//!
//! No DISCONNECT is required if the same device has reconnected, the user is banned, or the user has too many
//! connections.

use super::kick::is_banned;
use super::{Cases, InterceptorCalls, Logs, conn_lifetimes, violation};
use crate::clock::{MS, SEC};
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{ConnIx, Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::config::limits::{KICK_CLOSE_DELAY, TOKEN_KICK_CLOSE_DELAY};
use wukong_api::error::CloseReason;
use wukong_api::limits::CONNS_PER_UID;

/// Minimum delay between a DISCONNECT and the close. Includes a margin for fast clocks.
const CLOSE_DELAY_MIN: u64 = KICK_CLOSE_DELAY.as_nanos() as u64 - 10 * MS;
/// Maximum SENDACK latency if no fault or interceptor delays the SEND.
const ACK_TIMEOUT: u64 = 3 * SEC / 2;

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let lifetimes = conn_lifetimes(h);
    let faults = ScopedFaults::new(h);
    let interceptor_calls = InterceptorCalls::new(h);
    let throttle_delay = super::noisy_neighbor::throttle_delays(h);
    // In a cluster, the first message of a channel needs about a dozen sequential disk syncs. On slow nodes, that
    // exceeds `ACK_TIMEOUT`.
    let normal_speed = h.hooks.normal_speed || !h.is_cluster();
    let mut disconnects: BTreeMap<ConnIx, u64> = BTreeMap::new();
    let mut unacked: BTreeMap<ConnIx, BTreeMap<u32, u64>> = BTreeMap::new();
    let mut cases = Cases::default();
    for (at, event) in &h.events {
        match *event {
            Event::Disconnect { conn, .. } => {
                disconnects.entry(conn).or_insert(*at);
            }
            Event::SendIn { conn, intent } => {
                let from = (*at).max(lifetimes.connected[conn as usize].unwrap_or(*at));
                unacked.entry(conn).or_default().entry(intent).or_insert(from);
            }
            Event::AckOut { conn, intent, .. } => {
                unacked.entry(conn).or_default().remove(&intent);
            }
            Event::CloseOut { conn, reason: CloseReason::Kicked } => {
                let info = &h.conns[conn as usize];
                let since = at.saturating_sub(TOKEN_KICK_CLOSE_DELAY.as_nanos() as u64 + SEC);
                let is_delayed = faults.of(Scope::conn(h, conn)).is_disrupted(since, *at);
                let since = if is_delayed { since.min(info.opened) } else { since };
                let name = || h.show_conn(conn);
                if is_banned(h, &h.users[info.user as usize], since, *at).yes {
                    continue;
                }
                let Some(disconnect_at) = disconnects.get(&conn) else {
                    let is_same_device = |o: &crate::history::ConnInfo| {
                        (o.user, o.flag) == (info.user, info.flag) && o.has_device_id_of(info)
                    };
                    let user_conn_count = h.conns.iter().filter(|o| o.user == info.user).count();
                    let reconnected = h
                        .conns
                        .iter()
                        .enumerate()
                        .any(|(i, o)| i != conn as usize && o.opened <= *at && is_same_device(o));
                    if reconnected || user_conn_count > CONNS_PER_UID {
                        continue;
                    }
                    return violation("INV-28", *at, format!("{} was kicked without a DISCONNECT", name()));
                };
                if *at < disconnect_at + CLOSE_DELAY_MIN {
                    let message =
                        format!("{} was closed only {} ms after its DISCONNECT", name(), (at - disconnect_at) / MS);
                    return violation("INV-28", *at, message);
                }
                let pending =
                    || unacked.get(&conn).into_iter().flatten().filter(|(_, sent_at)| *sent_at <= disconnect_at);
                let is_overdue = |intent, sent_at: u64| {
                    let from = sent_at.max(interceptor_calls.delayed_until(intent, *at));
                    let timeout = ACK_TIMEOUT + throttle_delay(conn, sent_at);
                    normal_speed && faults.of_send(conn, intent, sent_at, *at).deadline(from, timeout) < *at
                };
                cases.count(pending().next().is_some());
                if let Some((intent, _)) = pending().find(|(intent, sent_at)| is_overdue(**intent, **sent_at)) {
                    let message = format!("{} was kicked without the SENDACK for message {intent}", name());
                    return violation("INV-28", *at, message);
                }
            }
            _ => {}
        }
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn kicked_client_gets_disconnect_before_close() {
        let (disconnect, kicked) =
            (Event::Disconnect { conn: 0, reason: 12 }, Event::CloseOut { conn: 0, reason: CloseReason::Kicked });
        assert_events_pass(check, &[(1, send(0)), (2, ack(0, 1)), (3, disconnect), (5, kicked)], 1);
        assert_events_violate(check, &[(3, disconnect), (4, kicked)], 0, "INV-28");
        assert_events_violate(check, &[(5, kicked)], 0, "INV-28");
        assert_events_violate(check, &[(1, send(0)), (3, disconnect), (5, kicked)], 0, "INV-28");
        assert_events_pass(check, &[(3, disconnect), (4, send(0)), (5, kicked)], 0);
        // No DISCONNECT is required if the same device has reconnected.
        let mut h = history(&[(5, kicked)]);
        h.conns.push(h.conns[0].clone());
        assert_eq!(check(&h, &[]), Ok(Cases::default()));
    }
}
