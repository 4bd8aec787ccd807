//! Checks INV-29: a CONNECT gets at most one CONNACK. The server writes nothing before the CONNACK or after a close,
//! and writes no malformed frame.
//!
//! A login is accepted (reason 1) only if its token is valid and the user is not banned. It is rejected with AuthFail
//! (2) only if the token is invalid, and with Ban (19) only if the user is banned. It is rejected with RateLimit (22)
//! only if it is a login as the manager, and enough such logins came before it.

use super::{Logs, violation};
use crate::history::model::verdict::is_visitor;
use crate::history::{ConnIx, Event, History, MANAGER_TOKEN, Violation};
use wukong_api::api::hooks::HookResult;
use wukong_api::ids::channel::MANAGER_UID;
use wukong_api::ids::{ChannelKey, channel_type};

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut has_connack = vec![false; h.conns.len()];
    let mut checked = 0;
    for (at, event) in &h.events {
        match *event {
            Event::ProtocolViolation { conn, reason: message } => {
                return violation("INV-29", *at, format!("protocol violation on {}: {message}", h.show_conn(conn)));
            }
            Event::Connack { conn, reason } => {
                checked += 1;
                if std::mem::replace(&mut has_connack[conn as usize], true) {
                    return violation("INV-29", *at, format!("a second CONNACK on {}", h.show_conn(conn)));
                }
                let (token_states, ban_states) = possible_auth_states(h, conn, *at);
                let is_justified = match reason {
                    1 => token_states.0 && ban_states.0,
                    2 => token_states.1,
                    19 => ban_states.1,
                    22 => may_exceed_manager_guesses(h, conn, *at),
                    // The simulated clients always send a key, so ClientKeyIsEmpty is wrong. After a transient failure,
                    // the server must close the connection without a CONNACK (decisions D6).
                    _ => false,
                };
                if !is_justified {
                    let message = format!(
                        "wrong CONNACK {reason} on {}: (valid, invalid) {token_states:?}, (ok, banned) {ban_states:?}",
                        h.show_conn(conn)
                    );
                    return violation("INV-29", *at, message);
                }
            }
            _ => {}
        }
    }
    Ok(checked)
}

/// Returns whether `conn` logs in as the manager, and more such connections were opened up to `at` than a burst allows.
fn may_exceed_manager_guesses(h: &History, conn: ConnIx, at: u64) -> bool {
    let user = h.conns[conn as usize].user;
    let logins = h.conns.iter().filter(|other| other.user == user && other.opened <= at).count();
    h.users[user as usize] == *MANAGER_UID && logins > wukong_api::limits::MANAGER_GUESS_BURST as usize
}

/// Returns whether the connection's CONNECT may have been accepted at some time up to `at`.
pub(super) fn may_be_accepted(h: &History, conn: ConnIx, at: u64) -> bool {
    matches!(possible_auth_states(h, conn, at), ((true, _), (true, _)))
}

/// Returns the possible states of a login up to `at`, as `((token valid, token invalid), (not banned, banned))`.
///
/// Both values of a pair are `true` if the state is uncertain.
fn possible_auth_states(h: &History, conn: ConnIx, at: u64) -> ((bool, bool), (bool, bool)) {
    let info = &h.conns[conn as usize];
    let uid = &h.users[info.user as usize];
    let key = ChannelKey { id: uid.clone(), kind: channel_type::PERSON };
    let ban = h.model().flag(&key, |f| f.ban, info.opened, at);
    if *uid == *MANAGER_UID {
        let valid = h.manager_token && info.token.as_ref().is_some_and(|t| *t == *MANAGER_TOKEN);
        return ((valid, !valid), (true, false));
    }
    if let Some(expires_at) = info.token_expiry() {
        return (super::sessions::possible_token_states(h, info, expires_at, at), (ban.no, ban.yes));
    }
    if h.hooks.token_check {
        let valid =
            h.hooks.token_check_results(uid, info, at).any(|result| matches!(result, HookResult::LoggedIn { .. }));
        let invalid = h.hooks.token_check_results(uid, info, at).any(|result| matches!(result, HookResult::Denied(_)));
        return ((valid, invalid), (ban.no, ban.yes));
    }
    let Some(token) = info.token.as_ref().filter(|_| h.token_auth) else {
        return ((true, false), (ban.no, ban.yes));
    };
    let tokens = h.model().tokens(uid, info.flag, info.opened, at);
    let is_valid = |t: &wukong_proto::Text| !t.is_empty() && t == token;
    let mut token_states = (tokens.iter().any(|(t, _)| is_valid(t)), tokens.iter().any(|(t, _)| !is_valid(t)));
    if is_visitor(uid) {
        // A visitor (a uid that ends with `___vstr`) needs no token as long as none of the visitor's devices has one.
        let (own, others) = h.model().has_token(uid, info.flag, info.opened, at);
        token_states =
            (own.yes && token_states.0 || own.no && others.no, own.yes && token_states.1 || own.no && others.yes);
    }
    (token_states, (ban.no, ban.yes))
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::ConnInfo;
    use wukong_api::api::{ApiRequest, ApiResponse};
    use wukong_api::api::{SetChannel, SetToken};
    use wukong_api::store::lists::ChannelFlags;

    #[test]
    fn each_connect_gets_one_connack() {
        assert_events_pass(check, &[], 0);
        assert_events_violate(check, &[(1, Event::Connack { conn: 0, reason: 2 })], 0, "INV-29");
        assert_events_violate(check, &[(1, Event::ProtocolViolation { conn: 0, reason: "x" })], 0, "INV-29");
    }

    fn login_history(reason: u8, token: &'static str, ban: bool) -> History {
        let mut h = history(&[(10, Event::Connack { conn: 2, reason })]);
        h.token_auth = true;
        let opened = 9 * crate::clock::SEC;
        h.conns.push(ConnInfo { token: Some(token.into()), opened, ..h.conns[0].clone() });
        h.events.drain(..2);
        let request =
            ApiRequest::SetToken(SetToken { uid: "a".into(), token: "t".into(), device_flag: 0, device_level: 0 });
        add_call(&mut h, 1, 2, request, ApiResponse::Done);
        if ban {
            let channel = ChannelKey { id: "a".into(), kind: channel_type::PERSON };
            let flags = ChannelFlags { ban, ..ChannelFlags::default() };
            add_call(&mut h, 3, 4, ApiRequest::SetChannel(SetChannel { channel, flags }), ApiResponse::Done);
        }
        h
    }

    /// Returns a login history for `uid`. The visitor `v___vstr` has a token for device flag 0.
    fn login_history_as(uid: &str, flag: u8, reason: u8, token: &'static str) -> History {
        let mut h = login_history(reason, token, false);
        (h.manager_token, h.conns[2].flag) = (true, flag);
        h.conns[2].user = h.intern_user(uid);
        if uid.ends_with("v___vstr") {
            let request =
                ApiRequest::SetToken(SetToken { uid: uid.into(), token: "t".into(), device_flag: 0, device_level: 0 });
            add_call(&mut h, 1, 2, request, ApiResponse::Done);
        }
        h
    }

    #[test]
    fn managers_and_visitors_have_special_token_rules() {
        for (uid, flag, token, valid) in [
            (MANAGER_UID, 0, MANAGER_TOKEN, true),
            (MANAGER_UID, 0, "", false),
            ("v___vstr", 0, "t", true),
            ("v___vstr", 0, "", false),
            ("v___vstr", 1, "", false),
            ("w___vstr", 1, "", true),
        ] {
            let (valid_reason, invalid_reason) = if valid { (1, 2) } else { (2, 1) };
            assert_passes(check, &login_history_as(uid, flag, valid_reason, token), &[]);
            assert_violates(check, &login_history_as(uid, flag, invalid_reason, token), &[], "INV-29");
        }
    }

    #[test]
    fn connack_reason_follows_token_and_ban() {
        assert_passes(check, &login_history(1, "t", false), &[]);
        assert_passes(check, &login_history(2, "x", false), &[]);
        assert_passes(check, &login_history(19, "t", true), &[]);
        for (reason, token, ban) in [(1, "x", false), (2, "t", false), (1, "t", true), (19, "t", false)] {
            assert_violates(check, &login_history(reason, token, ban), &[], "INV-29");
        }
    }
}
