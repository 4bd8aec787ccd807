//! Checks INV-28: within five seconds, a login kicks (closes) the earlier connections that conflict with it, and no
//! others.
//!
//! Only connections with the same uid and device flag (app, web or PC) can conflict. A login with the *master* device
//! level displaces all of them. A login with the *slave* level displaces only those with the same device ID.
//!
//! Also checks that a device quit (forced logout), the end of a device, a new master token or a ban closes the affected
//! connections.

use super::presence::presences;
use super::{Cases, ConnLifetimes, Logs, conn_lifetimes, is_open_at, violation};
use crate::clock::SEC;
use crate::history::fault_windows::stalled_within;
use crate::history::model::Maybe;
use crate::history::model::verdict::is_visitor;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::sessions::logged_out_flags;
use crate::history::{ConnIx, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::hooks::HookResult;
use wukong_api::api::{ApiRequest, ApiResponse, SetChannel, SetToken};
use wukong_api::error::{CloseReason, ErrorCode};
use wukong_api::ids::channel::person_key;
use wukong_proto::Text;

/// Maximum time from a conflicting login, a device quit or a ban to the close of the connection, in nanoseconds.
const KICK_TIMEOUT: u64 = 5 * SEC;
/// Longer timeout for a connection whose token was replaced (semantics 3.3.1).
const TOKEN_KICK_TIMEOUT: u64 = 10 * SEC;

/// Returns the connections that may have logged in, by user and device flag. `uncertain` is the result of
/// [`uncertain_logins`].
fn logins_by_device(
    h: &History,
    lifetimes: &ConnLifetimes,
    uncertain: &BTreeMap<usize, u64>,
) -> BTreeMap<(u32, u8), Vec<ConnIx>> {
    let mut all: BTreeMap<(u32, u8), Vec<ConnIx>> = BTreeMap::new();
    for (ix, info) in h.conns.iter().enumerate() {
        if lifetimes.connected[ix].is_some() || uncertain.contains_key(&ix) {
            all.entry((info.user, info.flag)).or_default().push(ix as ConnIx);
        }
    }
    all
}

/// Checks that the connections that must be kicked are closed in time.
pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let faults = ScopedFaults::new(h);
    let lifetimes = conn_lifetimes(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let mut cases = Cases::default();
    for conns in logins_by_device(h, &lifetimes, &BTreeMap::new()).values() {
        for (new, old) in conns.iter().enumerate().flat_map(|(i, new)| conns[..i].iter().map(move |old| (*new, *old))) {
            let Some(at) = displaced_at(h, &lifetimes, new, old) else { continue };
            let info = &h.conns[old as usize];
            let ended = lifetimes.ended[old as usize];
            if ended.is_some_and(|ended| ended < h.conns[new as usize].opened) {
                continue;
            }
            // If a token change has already started to close `old`, the connection keeps the later deadline of that
            // change.
            let uid = &h.users[info.user as usize];
            let since = at.saturating_sub(TOKEN_KICK_TIMEOUT);
            let already_quitting = h.model().may_have_disconnected(uid, info.flag, since, at);
            let timeout = if already_quitting { TOKEN_KICK_TIMEOUT } else { 0 } + KICK_TIMEOUT + SEC;
            let windows = faults.of(Scope::conn(h, old) | Scope::conn(h, new));
            let deadline = windows.cluster_deadline(at, timeout);
            // After a fault, the leader of the user's slot rebuilds its list of the user's connections from those that
            // are still open. If `new` has ended by then, the leader does not learn of that login, and may never kick
            // `old`.
            let may_be_forgotten = windows.is_disrupted(at, at + SEC)
                && lifetimes.ended[new as usize].is_some_and(|at| at < deadline.saturating_add(TOKEN_KICK_TIMEOUT));
            let may_stay_open = may_be_forgotten || lifetimes.frozen[old as usize];
            cases.count(may_stay_open || deadline > at + timeout);
            if !may_stay_open && deadline < end && ended.is_none_or(|at| at > deadline) {
                let message = format!("{} is still open after the login of {}", h.show_conn(old), h.show_conn(new));
                return violation("INV-28", deadline, message);
            }
        }
    }
    check_devices_found(h, &lifetimes, &faults)?;
    cases += check_forced_logouts(h, &lifetimes, &faults, end)?;
    Ok(cases)
}

/// Checks that every kick has a cause.
pub fn check_causes(h: &History, _: &Logs) -> Result<u64, Violation> {
    let lifetimes = conn_lifetimes(h);
    let uncertain = uncertain_logins(h);
    let logins = logins_by_device(h, &lifetimes, &uncertain);
    let mut checked = 0;
    for (at, event) in &h.events {
        let Event::CloseOut { conn, reason: CloseReason::Kicked } = *event else { continue };
        checked += 1;
        let info = &h.conns[conn as usize];
        let others = logins.get(&(info.user, info.flag)).map_or(&[][..], Vec::as_slice);
        let connected = lifetimes.connected[conn as usize].unwrap_or(0);
        let displaced_by_login = others.iter().any(|other| {
            *other != conn
                && h.conns[*other as usize].opened <= *at
                && lifetimes.connected[*other as usize].is_none_or(|c| c >= info.opened)
                && uncertain.get(&(*other as usize)).is_none_or(|refused| *refused >= info.opened)
                && may_displace(h, *other, conn, lifetimes.connected[*other as usize].unwrap_or(*at))
        });
        let over_conn_limit = others.len() > wukong_api::limits::CONNS_PER_UID;
        let uid = &h.users[info.user as usize];
        let since = connected.saturating_sub(TOKEN_KICK_TIMEOUT);
        let quit = h.model().may_have_disconnected(uid, info.flag, since, *at) || is_banned(h, uid, since, *at).yes;
        if !displaced_by_login && !quit && !over_conn_limit {
            let message = format!("{} was kicked without a login, token change or ban", h.show_conn(conn));
            return violation("INV-28", *at, message);
        }
    }
    Ok(checked)
}

/// Returns whether the connection has the master device level (1) at time `at`.
///
/// The level comes from the backend's token checks if they are enabled, and otherwise from the stored tokens.
pub(super) fn is_master(h: &History, conn: ConnIx, at: u64) -> Maybe {
    let info = &h.conns[conn as usize];
    let uid = &h.users[info.user as usize];
    if h.hooks.token_check && !is_visitor(uid) {
        return Maybe::from_bool(
            h.hooks.token_check_results(uid, info, at).any(|result| *result == HookResult::LoggedIn { level: 1 }),
        );
    }
    if !h.token_auth || is_visitor(uid) {
        return Maybe::NO;
    }
    let tokens = h.model().tokens(uid, info.flag, info.opened, at);
    Maybe { yes: tokens.iter().any(|(_, level)| *level == 1), no: tokens.iter().any(|(_, level)| *level != 1) }
}

/// Returns the time at which `new` certainly displaced `old`, or `None` if that is not certain.
///
/// `new` displaces `old` if `new` was opened after `old` logged in, and is either a master or has the same device ID.
fn displaced_at(h: &History, lifetimes: &ConnLifetimes, new: ConnIx, old: ConnIx) -> Option<u64> {
    let new_info = &h.conns[new as usize];
    let old_info = &h.conns[old as usize];
    let at = lifetimes.connected[new as usize]?;
    let old_connected_at = lifetimes.connected[old as usize]?;
    let same_device = new_info.has_device_id_of(old_info);
    let after = old_connected_at < new_info.opened && (h.is_cluster() || new_info.incarnation == old_info.incarnation);
    (after && (same_device || is_master(h, new, at).is_certain())).then_some(at)
}

/// Returns whether `new` may have displaced `old`.
fn may_displace(h: &History, new: ConnIx, old: ConnIx, at: u64) -> bool {
    h.conns[new as usize].has_device_id_of(&h.conns[old as usize]) || is_master(h, new, at).yes
}

/// Returns the connections whose login may have been accepted although they got no successful CONNACK.
///
/// The key of the map is the connection index. There are two cases:
///
/// - The connection sent CONNECT but got no CONNACK. The value is `u64::MAX`.
/// - The response that accepted the login may have been lost between nodes, and the retried CONNECT was rejected
///   because of the token (reason 2) or a ban (reason 19). The value is the time of the rejection.
fn uncertain_logins(h: &History) -> BTreeMap<usize, u64> {
    let presences = if h.is_cluster() { presences(h) } else { BTreeMap::new() };
    let registered: BTreeSet<ConnIx> = presences.values().flatten().map(|p| p.conn).collect();
    let sent_connect = (0..h.conns.len()).filter(|ix| h.conns[*ix].token.is_some());
    let mut uncertain: BTreeMap<usize, u64> = sent_connect.map(|ix| (ix, u64::MAX)).collect();
    for (at, event) in &h.events {
        match *event {
            Event::Connack { conn, reason: 2 | 19 } if registered.contains(&conn) => {
                uncertain.insert(conn as usize, *at)
            }
            Event::Connack { conn, .. } => uncertain.remove(&(conn as usize)),
            _ => None,
        };
    }
    uncertain
}

/// Returns whether the user is banned between `from` and `to`.
pub(super) fn is_banned(h: &History, uid: &Text, from: u64, to: u64) -> Maybe {
    h.model().flag(&person_key(uid), |f| f.ban, from, to)
}

/// Returns the uid and the device flags whose sessions `request` ends, and the time limit for closing them.
pub(super) fn ended_sessions<'a>(h: &History, request: &'a ApiRequest) -> Option<(&'a Text, Vec<u8>, u64)> {
    Some(match request {
        ApiRequest::SetToken(SetToken { uid, device_flag, device_level: 1, .. }) => {
            (uid, vec![*device_flag], TOKEN_KICK_TIMEOUT + SEC)
        }
        ApiRequest::SetChannel(SetChannel { channel, flags }) if flags.ban && *channel == person_key(&channel.id) => {
            (&channel.id, (0..=u8::MAX).collect(), KICK_TIMEOUT)
        }
        _ => logged_out_flags(h, request).map(|(uid, flags)| (uid, flags, KICK_TIMEOUT))?,
    })
}

/// Checks that a call that ends a device finds it, if that device is connected and no fault or logout may hide it.
fn check_devices_found(h: &History, lifetimes: &ConnLifetimes, faults: &ScopedFaults<'_>) -> Result<(), Violation> {
    let not_found = Some(ApiResponse::Refused(ErrorCode::DeviceNotFound.into()));
    for call in h.calls.iter().filter(|call| call.response == not_found) {
        let (ApiRequest::EndDevice(end), Some(ended)) = (&call.request, call.ended) else { continue };
        for (conn, info) in (0..).zip(&h.conns).filter(|(_, info)| info.belongs_to(h, end)) {
            // A connection that is being closed is no longer listed.
            let stays_open = is_open_at(lifetimes, conn, ended + TOKEN_KICK_TIMEOUT + 2 * SEC);
            let is_connected = stays_open && lifetimes.connected[conn as usize].is_some_and(|at| at < call.started);
            let may_be_hidden = || faults.of(Scope::conn(h, conn)).may_affect(info.opened, ended);
            if is_connected
                && !lifetimes.frozen[conn as usize]
                && !h.exempts("INV-28: unlisted device", may_be_hidden())
            {
                return violation("INV-28", ended, format!("{:?} has not found {}", call.request, h.show_conn(conn)));
            }
        }
    }
    Ok(())
}

/// Checks that API calls close the connections that they must close.
///
/// A device quit, the end of a device or a new master token closes the connections with that device flag. A ban closes
/// all connections of the user.
fn check_forced_logouts(
    h: &History,
    lifetimes: &ConnLifetimes,
    faults: &ScopedFaults<'_>,
    end: u64,
) -> Result<Cases, Violation> {
    let mut cases = Cases::default();
    for call in h.calls.iter().filter(|c| matches!(c.response, Some(ApiResponse::Done))) {
        let Some((uid, flags, timeout)) = ended_sessions(h, &call.request) else { continue };
        // If a token change has already started to close a connection, the connection keeps the later deadline of that
        // change.
        let already_quitting = flags.iter().any(|f| {
            h.model().may_have_disconnected(uid, *f, call.started.saturating_sub(TOKEN_KICK_TIMEOUT), call.started)
        });
        let timeout = if already_quitting { timeout.max(TOKEN_KICK_TIMEOUT + SEC) } else { timeout };
        let (Some(user), Some(ended)) = (h.user_ix(uid), call.ended) else { continue };
        for (conn, info) in (0..).zip(&h.conns).filter(|(_, info)| info.user == user && flags.contains(&info.flag)) {
            let ix = conn as usize;
            if lifetimes.connected[ix].is_none_or(|at| at >= call.started) || !is_open_at(lifetimes, conn, call.started)
            {
                continue;
            }
            let windows = faults.of(Scope::conn(h, conn));
            let deadline = windows.cluster_deadline(ended, timeout + SEC);
            let deadline = deadline.saturating_add(stalled_within(h, info.node(), call.started, deadline));
            // During a fault, a ban may be lifted before the connection's node is notified of it.
            let lifted = matches!(call.request, ApiRequest::SetChannel(_)) && is_banned(h, uid, deadline, deadline).no;
            let may_stay_open = lifetimes.frozen[ix] || (lifted && windows.is_disrupted(call.started, deadline));
            cases.count(may_stay_open || deadline > ended + timeout + SEC);
            if !may_stay_open && deadline < end && is_open_at(lifetimes, conn, deadline) {
                let message = format!("{} was not closed in time after {:?}", h.show_conn(conn), call.request);
                return violation("INV-28", deadline, message);
            }
        }
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::ConnInfo;
    use wukong_api::api::QuitDevices;
    use wukong_api::api::account::EndDevice;
    use wukong_api::store::lists::ChannelFlags;

    /// Returns a history in which the user of connection 0 logs in again at 10 s, on connection 2.
    fn second_login(events: &[(u64, Event)], modify: impl Fn(&mut ConnInfo)) -> History {
        let mut all = vec![(10, Event::Connack { conn: 2, reason: 1 })];
        all.extend_from_slice(events);
        all.sort_by_key(|(at, _)| *at);
        let mut h = history(&all);
        h.token_auth = true;
        let mut new = ConnInfo { opened: 9 * SEC, ..h.conns[0].clone() };
        modify(&mut new);
        h.conns.push(new);
        h
    }

    fn set_token(h: &mut History, level: u8) {
        let request =
            ApiRequest::SetToken(SetToken { uid: "a".into(), token: "t".into(), device_flag: 0, device_level: level });
        add_call(h, 1, 2, request, ApiResponse::Done);
    }

    const KICKED: Event = Event::CloseOut { conn: 0, reason: CloseReason::Kicked };
    const END: (u64, Event) = (60, Event::RecoveryStarted);

    /// Runs both oracles of this file, and returns the number of checked cases.
    fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
        Ok(super::check(h, logs)?.checked + check_causes(h, logs)?)
    }

    #[test]
    fn login_kicks_only_conflicting_connections() {
        // The same device reconnects.
        assert_passes(check, &second_login(&[(12, KICKED), END], |_| {}), &[]);
        assert_violates(check, &second_login(&[END], |_| {}), &[], "INV-28");
        assert_violates(check, &second_login(&[(30, KICKED), END], |_| {}), &[], "INV-28");
        // A slave login from another device kicks no connection.
        let slave = |info: &mut ConnInfo| info.device_id = "other".into();
        assert_eq!(check(&second_login(&[END], slave), &[]), Ok(0));
        assert_violates(check, &second_login(&[(12, KICKED), END], slave), &[], "INV-28");
    }

    #[test]
    fn login_without_connack_may_explain_kick() {
        let history_with = |token: Option<&str>| {
            let mut h = history(&[(12, KICKED), END]);
            let new = ConnInfo { opened: 9 * SEC, token: token.map(Into::into), ..h.conns[0].clone() };
            h.conns.push(new);
            h
        };
        assert_passes(check, &history_with(Some("")), &[]);
        assert_violates(check, &history_with(None), &[], "INV-28");
    }

    #[test]
    fn refused_login_explains_kick_only_if_acceptance_may_be_lost() {
        let history_with = |nodes, elected: bool| {
            let mut h = history(&[(8, KICKED), (10, Event::Connack { conn: 2, reason: 2 }), END]);
            (h.nodes, h.token_auth) = (nodes, true);
            h.conns.push(ConnInfo { opened: 5 * SEC, token: Some("old".into()), ..h.conns[0].clone() });
            for (at, token) in [(1, "old"), (7, "new")] {
                let (uid, token) = ("a".into(), token.into());
                let request = ApiRequest::SetToken(SetToken { uid, token, device_flag: 0, device_level: 0 });
                add_call(&mut h, at, at + 1, request, ApiResponse::Done);
            }
            h.leader_changes.push((0, h.slot("a"), 0, true));
            h.leader_changes.extend(elected.then(|| (6 * SEC, h.slot("a"), 0, true)));
            h
        };
        assert_passes(check, &history_with(3, true), &[]);
        assert_violates(check, &history_with(3, false), &[], "INV-28");
        assert_violates(check, &history_with(1, true), &[], "INV-28");
    }

    #[test]
    fn ban_closes_open_connections() {
        let history_with = |ban: bool, events: &[(u64, Event)]| {
            let mut h = history(events);
            let channel = person_key(&h.users[h.conns[0].user as usize]);
            let flags = ChannelFlags { ban, send_ban: !ban, ..ChannelFlags::default() };
            add_call(&mut h, 10, 11, ApiRequest::SetChannel(SetChannel { channel, flags }), ApiResponse::Done);
            h
        };
        assert_passes(check, &history_with(true, &[(12, KICKED), END]), &[]);
        assert_violates(check, &history_with(true, &[END]), &[], "INV-28");
        assert_violates(check, &history_with(false, &[(12, KICKED), END]), &[], "INV-28");
        assert_eq!(check(&history_with(false, &[END]), &[]), Ok(0));
    }

    #[test]
    fn master_kicks_only_connections_of_its_device_flag() {
        let other = |info: &mut ConnInfo| (info.device_id, info.flag) = ("other".into(), 0);
        let mut h = second_login(&[END], other);
        set_token(&mut h, 1);
        h.conns[0].opened = 3 * SEC;
        assert_violates(check, &h, &[], "INV-28");
        let mut h = second_login(&[(12, KICKED), END], other);
        set_token(&mut h, 1);
        h.events[0].0 = 4 * SEC;
        assert_passes(check, &h, &[]);
        // A master login must not kick a connection with another device flag.
        let mut h = second_login(&[(12, KICKED), END], other);
        set_token(&mut h, 1);
        h.conns[0].flag = 1;
        assert_violates(check, &h, &[], "INV-28");
    }

    #[test]
    fn end_of_a_device_closes_only_the_connections_with_its_token() {
        let end = |events: &[(u64, Event)], response| {
            let mut h = second_login(events, |info| (info.device_id, info.flag) = ("other".into(), 1));
            let request = EndDevice { uid: "a".into(), device_id: "dev".into(), issued_ms: None };
            add_call(&mut h, 11, 12, request.into(), response);
            h
        };
        let other_kicked = Event::CloseOut { conn: 2, reason: CloseReason::Kicked };
        assert_passes(check, &end(&[(14, KICKED), END], ApiResponse::Done), &[]);
        assert_violates(check, &end(&[END], ApiResponse::Done), &[], "INV-28");
        assert_violates(check, &end(&[(14, KICKED), (14, other_kicked), END], ApiResponse::Done), &[], "INV-28");
        assert_violates(check, &end(&[END], ApiResponse::Refused(ErrorCode::DeviceNotFound.into())), &[], "INV-28");
    }

    #[test]
    fn device_quit_closes_connection() {
        let quit = |events: &[(u64, Event)]| {
            let mut h = history(events);
            let request = ApiRequest::QuitDevices(QuitDevices { uid: "a".into(), flags: vec![0] });
            add_call(&mut h, 1, 2, request, ApiResponse::Done);
            h
        };
        assert_passes(check, &quit(&[(4, KICKED), END]), &[]);
        assert_violates(check, &quit(&[END]), &[], "INV-28");
    }
}
