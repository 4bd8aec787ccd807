//! Checks INV-25 through online status queries: a response lists every device that was connected during the whole
//! call, and no device that disconnected long before the call.
//!
//! A response may omit a connected device during an outage that touches the device's node or the slot of its user.

use super::{Cases, ConnLifetimes, IDLE_TIMEOUT_NS, Logs, conn_lifetimes, violation};
use crate::clock::SEC;
use crate::history::fault_windows::stalled_within;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{ConnIx, Event, History, Violation};
use std::collections::BTreeSet;
use wukong_api::api::{ApiRequest, ApiResponse, OnlineDevice, OnlineStatus};
use wukong_api::config::limits::TOKEN_KICK_CLOSE_DELAY;

/// A kicked connection may already be reported as offline for up to this long before it is closed.
const KICK_MARGIN: u64 = TOKEN_KICK_CLOSE_DELAY.as_nanos() as u64 + SEC;

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let faults = ScopedFaults::new(h);
    let lifetimes = conn_lifetimes(h);
    let broken_conn =
        |(_, event): &(u64, Event)| if let Event::ConnBroken { conn } = event { Some(*conn) } else { None };
    let broken_conns: BTreeSet<ConnIx> = h.events.iter().filter_map(broken_conn).collect();
    let mut cases = Cases::default();
    for call in &h.calls {
        let (ApiRequest::OnlineStatus(OnlineStatus { uids }), Some(ApiResponse::Online(returned))) =
            (&call.request, &call.response)
        else {
            continue;
        };
        let from = call.started;
        let to = call.ended.unwrap_or(call.started);
        for uid in uids {
            let Some(user) = h.user_ix(uid) else { continue };
            let user_conns = || h.conns.iter().enumerate().filter(move |(_, info)| info.user == user);
            for (ix, info) in user_conns() {
                let is_online = lifetimes.connected[ix].is_some_and(|at| at < from)
                    && lifetimes.ended[ix]
                        .is_none_or(|at| at > to + KICK_MARGIN + stalled_within(h, info.node(), from, at));
                if !is_online {
                    continue;
                }
                let is_exempt = faults.of(Scope::conn(h, ix as ConnIx)).has_outage(from, to);
                cases.count(is_exempt);
                if !is_exempt && !returned.contains(&OnlineDevice { uid: uid.clone(), device_flag: info.flag }) {
                    return violation("INV-25", to, format!("{} is not listed as online", h.show_conn(ix as ConnIx)));
                }
            }
            for device in returned.iter().filter(|d| d.uid == *uid) {
                cases.checked += 1;
                if !user_conns().any(|(ix, info)| {
                    info.flag == device.device_flag && may_be_online(h, &lifetimes, &faults, &broken_conns, ix, from)
                }) {
                    return violation("INV-25", to, format!("{device:?} is listed as online long after its close"));
                }
            }
        }
    }
    Ok(cases)
}

/// Returns whether the server may still consider `conn` online at `from`. This includes a connection that has ended, if
/// the server may not have detected that yet.
fn may_be_online(
    h: &History,
    lifetimes: &ConnLifetimes,
    faults: &ScopedFaults<'_>,
    broken_conns: &BTreeSet<ConnIx>,
    conn: usize,
    from: u64,
) -> bool {
    let detection_delay = if broken_conns.contains(&(conn as ConnIx)) { IDLE_TIMEOUT_NS } else { 0 } + 2 * SEC;
    let windows = faults.of(Scope::conn(h, conn as ConnIx));
    lifetimes.ended[conn].is_none_or(|at| windows.cluster_deadline(at, detection_delay) >= from)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn online_query_returns_exactly_connected_devices() {
        let history_with = |events: &[(u64, Event)], flags: &[u8]| {
            let mut h = history(events);
            let devices = flags.iter().map(|flag| OnlineDevice { uid: "b".into(), device_flag: *flag }).collect();
            add_call(
                &mut h,
                300,
                301,
                ApiRequest::OnlineStatus(OnlineStatus { uids: vec!["b".into()] }),
                ApiResponse::Online(devices),
            );
            h
        };
        assert_passes(check, &history_with(&[], &[0]), &[]);
        assert_violates(check, &history_with(&[], &[]), &[], "INV-25");
        assert_violates(check, &history_with(&[], &[0, 1]), &[], "INV-25");
        let broken_at = |at| (at, Event::ConnBroken { conn: 1 });
        assert_passes(check, &history_with(&[broken_at(200)], &[0]), &[]);
        assert_violates(check, &history_with(&[broken_at(20)], &[0]), &[], "INV-25");
        assert_eq!(check(&history_with(&[broken_at(200)], &[]), &[]), Ok(Cases::default()));
    }
}
