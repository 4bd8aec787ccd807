//! Checks SESSION, during faults too:
//!
//! - After a logout, a ban or a new master token has returned, its connections send and receive no new message.
//! - A connection closes within 30 s after its newest JWT expires, not before the expiry, and without a DISCONNECT.

use super::kick::ended_sessions;
use super::{Cases, Logs, conn_lifetimes, is_open_at, violation};
use crate::clock::SEC;
use crate::history::fault_windows::stalled_within;
use crate::history::{Call, ConnInfo, ConnIx, Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::api::ApiResponse;
use wukong_api::error::CloseReason;
use wukong_api::limits::CONNS_PER_UID;
use wukong_proto::Text;

const INVARIANT: &str = "SESSION";
/// Maximum time from the expiry of a JWT to the close, in nanoseconds.
const EXPIRY_TIMEOUT: u64 = 30 * SEC;
/// Maximum error of a clock that has not jumped, in nanoseconds.
const CLOCK_ERROR: u64 = SEC;

fn acknowledged_at(call: &Call) -> Option<u64> {
    call.ended.filter(|_| call.response == Some(ApiResponse::Done))
}

pub fn check_revocation(h: &History, _: &Logs) -> Result<u64, Violation> {
    let lifetimes = conn_lifetimes(h);
    let mut revoked_at: BTreeMap<ConnIx, u64> = BTreeMap::new();
    for call in &h.calls {
        let Some(((uid, flags, _), ended)) = ended_sessions(h, &call.request).zip(acknowledged_at(call)) else {
            continue;
        };
        let user = h.user_ix(uid);
        for (conn, _) in (0..).zip(&h.conns).filter(|(_, c)| Some(c.user) == user && flags.contains(&c.flag)) {
            if is_open_at(&lifetimes, conn, ended)
                && lifetimes.connected[conn as usize].is_some_and(|at| at < call.started)
            {
                revoked_at.entry(conn).and_modify(|at| *at = ended.min(*at)).or_insert(ended);
            }
        }
    }
    let mut first_sent_at = BTreeMap::new();
    for (at, event) in &h.events {
        let (conn, intent, verb) = match *event {
            Event::SendIn { intent, .. } => {
                first_sent_at.entry(intent).or_insert(*at);
                continue;
            }
            // A server that accepts any token revokes none. Its kicked connections can send until they are closed.
            Event::AckOut { conn, intent, reason: 1, .. } if h.token_auth => (conn, intent, "sent"),
            Event::RecvOut { conn, intent, .. } => (conn, intent, "received"),
            _ => continue,
        };
        if revoked_at.get(&conn).zip(first_sent_at.get(&intent)).is_some_and(|(revoked, sent)| revoked < sent) {
            let message = format!("{} {verb} message {intent} after its logout", h.show_conn(conn));
            return violation(INVARIANT, *at, message);
        }
    }
    Ok(revoked_at.len() as u64)
}

/// Returns the expiry of the connection's newest JWT. `only_confirmed` omits the renewals without a success response.
fn expiry(h: &History, conn: ConnIx, only_confirmed: bool) -> Option<u64> {
    let first = h.conns[conn as usize].token_expiry()?;
    let renewals = h.renewals.iter().filter(|r| r.conn == conn && (r.is_confirmed || !only_confirmed));
    Some(renewals.map(|r| r.expires_at).fold(first, u64::max))
}

fn has_disconnect(h: &History, conn: ConnIx, until: u64) -> bool {
    h.events.iter().any(|(at, event)| *at <= until && matches!(*event, Event::Disconnect { conn: c, .. } if c == conn))
}

/// Returns whether a node may have computed the lifetime of a JWT with a wrong wall clock by the time `at`.
fn may_use_wrong_time(h: &History, at: u64) -> bool {
    h.exempts("SESSION: expiry after clock jump", h.has_clock_jump(at))
}

pub fn check_expiry(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let lifetimes = conn_lifetimes(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let mut cases = Cases::default();
    for (at, event) in &h.events {
        let Event::CloseOut { conn, reason: CloseReason::TokenExpired } = *event else { continue };
        let is_early = |expires_at| *at < expires_at && !may_use_wrong_time(h, *at);
        if expiry(h, conn, true).is_none_or(is_early) || has_disconnect(h, conn, *at) {
            return violation(INVARIANT, *at, format!("{} expired early or with a DISCONNECT", h.show_conn(conn)));
        }
    }
    for (conn, info) in (0..).zip(&h.conns) {
        let Some((expires_at, _)) = expiry(h, conn, false).zip(lifetimes.connected[conn as usize]) else { continue };
        let closed = lifetimes.ended[conn as usize].unwrap_or(end);
        let deadline = expires_at + EXPIRY_TIMEOUT + stalled_within(h, info.node(), info.opened, closed);
        if closed > expires_at {
            cases.count(deadline > expires_at + EXPIRY_TIMEOUT);
        }
        if closed > deadline && !may_use_wrong_time(h, deadline) {
            return violation(INVARIANT, deadline, format!("{} has outlasted its JWT", h.show_conn(conn)));
        }
    }
    Ok(cases)
}

/// Returns whether the JWT of a login may have been valid, and whether it may have been invalid, up to `at`.
pub(super) fn possible_token_states(h: &History, info: &ConnInfo, expires_at: u64, at: u64) -> (bool, bool) {
    let uid = &h.users[info.user as usize];
    let ends_session = |(user, flags, _): (&Text, Vec<u8>, u64)| user == uid && flags.contains(&info.flag);
    let mut logouts = h.calls.iter().filter(|call| ended_sessions(h, &call.request).is_some_and(ends_session));
    let is_revoked = logouts.clone().filter_map(acknowledged_at).any(|ended| ended < info.opened);
    let may_be_revoked = logouts.any(|call| call.started <= at);
    if may_use_wrong_time(h, at) {
        return (!is_revoked, true);
    }
    (!is_revoked && info.opened < expires_at + CLOCK_ERROR, may_be_revoked || expires_at < at + CLOCK_ERROR)
}

/// Returns whether the connection may have been kicked by `at`. A kick has no DISCONNECT if the same device has
/// connected again or the user has too many connections.
pub(super) fn may_be_kicked(h: &History, conn: ConnIx, at: u64) -> bool {
    let info = &h.conns[conn as usize];
    let conns = h.conns.iter().filter(|other| other.user == info.user && other.opened <= at);
    let of_device = conns.clone().filter(|other| other.flag == info.flag && other.has_device_id_of(info));
    of_device.count() > 1 || conns.count() > CONNS_PER_UID || has_disconnect(h, conn, at)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::sessions::{Renewal, token};
    use wukong_api::api::QuitDevices;

    #[test]
    fn revoked_connection_sends_and_receives_no_new_message() {
        for (uid, result) in [("a", ack(0, 1)), ("b", recv(0, 1))] {
            let sent_at = |at| {
                let mut h = history(&[(at, send(0)), (6, result)]);
                h.token_auth = true;
                add_call(&mut h, 2, 4, QuitDevices { uid: uid.into(), flags: vec![0] }.into(), ApiResponse::Done);
                h
            };
            assert_passes(check_revocation, &sent_at(3), &[]);
            assert_violates(check_revocation, &sent_at(5), &[], INVARIANT);
        }
    }

    #[test]
    fn connection_closes_soon_after_its_newest_jwt_expires() {
        let is_valid = |closed_at, renewal: Option<bool>| {
            let mut h = history(&[(closed_at, Event::CloseOut { conn: 0, reason: CloseReason::TokenExpired })]);
            h.conns[0].token = Some(token(10 * SEC));
            h.renewals.extend(renewal.map(|is_confirmed| Renewal { conn: 0, expires_at: 50 * SEC, is_confirmed }));
            check_expiry(&h, &[]).is_ok()
        };
        assert_eq!([9, 20, 41].map(|at| is_valid(at, None)), [false, true, false]);
        assert_eq!([20, 60, 81].map(|at| is_valid(at, Some(true))), [false, true, false]);
        assert_eq!([20, 60].map(|at| is_valid(at, Some(false))), [true, true]);
    }
}
