//! INV-29: one CONNACK per CONNECT, nothing before it, nothing after a close, and no frame a client cannot read; who is let in has the
//! token of their device and is not banned, and who is not, has not, or is.

use super::{Logs, broken};
use crate::history::model::verdict::is_visitor;
use crate::history::{Event, History, LinkIx, MANAGER_TOKEN, Violation};
use wukong_api::api::hooks::HookAnswer;
use wukong_api::ids::channel::MANAGER_UID;
use wukong_api::ids::{ChannelKey, channel_type};

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut answered = vec![false; h.links.len()];
    let mut judged = 0;
    for (at, event) in &h.events {
        match *event {
            Event::Illegal { link, what } => return broken("INV-29", *at, format!("{what}, on {}", h.show_link(link))),
            Event::Connack { link, reason } => {
                judged += 1;
                if std::mem::replace(&mut answered[link as usize], true) {
                    return broken("INV-29", *at, format!("a second CONNACK on {}", h.show_link(link)));
                }
                let (may, banned) = rule(h, link, *at);
                let right = match reason {
                    1 => may.0 && banned.0,
                    2 => may.1,
                    19 => banned.1,
                    // The store could not be read, or the core says what is wrong with the frame.
                    14 | 15 | 21 => true,
                    _ => false,
                };
                if !right {
                    let what = format!("CONNACK {reason} on {}: token {may:?}, ban {banned:?}", h.show_link(link));
                    return broken("INV-29", *at, what);
                }
            }
            _ => {}
        }
    }
    Ok(judged)
}

/// Whether its CONNECT may have been accepted at some time until `at`.
pub(super) fn may_be_let_in(h: &History, link: LinkIx, at: u64) -> bool {
    matches!(rule(h, link, at), ((true, _), (true, _)))
}

/// Whether the token may be right, and whether it may be wrong; whether the user may be free, and whether they may be banned.
fn rule(h: &History, link: LinkIx, at: u64) -> ((bool, bool), (bool, bool)) {
    let l = &h.links[link as usize];
    let uid = &h.users[l.user as usize];
    let key = ChannelKey { id: uid.clone(), kind: channel_type::PERSON };
    let ban = h.model().flag(&key, |f| f.ban, l.opened, at);
    if *uid == *MANAGER_UID {
        let right = h.manager && l.token.as_ref().is_some_and(|t| *t == *MANAGER_TOKEN);
        return ((right, !right), (true, false));
    }
    if h.hooks.token_check {
        let right = h.hooks.logins(uid, l, at).any(|answer| matches!(answer, HookAnswer::LoggedIn { .. }));
        let wrong = h.hooks.logins(uid, l, at).any(|answer| matches!(answer, HookAnswer::Denied(_)));
        return ((right, wrong), (ban.no, ban.yes));
    }
    let Some(token) = l.token.as_ref().filter(|_| h.tokens) else {
        return ((true, false), (ban.no, ban.yes));
    };
    let known = h.model().tokens(uid, l.flag, l.opened, at);
    let right = |t: &wukong_proto::Text| !t.is_empty() && t == token;
    let mut may = (known.iter().any(|(t, _)| right(t)), known.iter().any(|(t, _)| !right(t)));
    if is_visitor(uid) {
        // None is needed as long as none was given to any device.
        let (own, others) = h.model().registered(uid, l.flag, l.opened, at);
        may = (own.yes && may.0 || own.no && others.no, own.yes && may.1 || own.no && others.yes);
    }
    (may, (ban.no, ban.yes))
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::LinkInfo;
    use wukong_api::api::{ApiAnswer, ApiRequest};
    use wukong_api::store::lists::ChannelFlags;

    #[test]
    fn one_answer_per_connect() {
        good(check, &[], 0);
        bad(check, &[(1, Event::Connack { link: 0, reason: 2 })], 0, "INV-29");
        bad(check, &[(1, Event::Illegal { link: 0, what: "x" })], 0, "INV-29");
    }

    fn comes(reason: u8, token: &'static str, ban: bool) -> History {
        let mut h = history(&[(10, Event::Connack { link: 2, reason })]);
        h.tokens = true;
        let opened = 9 * crate::clock::SEC;
        h.links.push(LinkInfo { token: Some(token.into()), opened, ..h.links[0].clone() });
        h.events.drain(..2);
        let request = ApiRequest::SetToken { uid: "a".into(), token: "t".into(), device_flag: 0, device_level: 0 };
        call(&mut h, 1, 2, request, ApiAnswer::Done);
        if ban {
            let channel = ChannelKey { id: "a".into(), kind: channel_type::PERSON };
            let flags = ChannelFlags { ban, ..ChannelFlags::default() };
            call(&mut h, 3, 4, ApiRequest::SetChannel { channel, flags }, ApiAnswer::Done);
        }
        h
    }

    /// The same for somebody else, whose device of flag 0 was given a token.
    fn as_another(uid: &str, flag: u8, reason: u8, token: &'static str) -> History {
        let mut h = comes(reason, token, false);
        (h.manager, h.links[2].flag) = (true, flag);
        h.links[2].user = h.user(uid);
        if uid.ends_with("v___vstr") {
            let request = ApiRequest::SetToken { uid: uid.into(), token: "t".into(), device_flag: 0, device_level: 0 };
            call(&mut h, 1, 2, request, ApiAnswer::Done);
        }
        h
    }

    #[test]
    fn managers_and_visitors_have_rules_of_their_own() {
        for (uid, flag, token, right) in [
            (MANAGER_UID, 0, MANAGER_TOKEN, true),
            (MANAGER_UID, 0, "", false),
            ("v___vstr", 0, "t", true),
            ("v___vstr", 0, "", false),
            ("v___vstr", 1, "", false),
            ("w___vstr", 1, "", true),
        ] {
            let (fits, does_not) = if right { (1, 2) } else { (2, 1) };
            fine(check, &as_another(uid, flag, fits, token), &[]);
            broken_by(check, &as_another(uid, flag, does_not, token), &[], "INV-29");
        }
    }

    #[test]
    fn tokens_and_bans_decide() {
        fine(check, &comes(1, "t", false), &[]);
        fine(check, &comes(2, "x", false), &[]);
        fine(check, &comes(19, "t", true), &[]);
        for (reason, token, ban) in [(1, "x", false), (2, "t", false), (1, "t", true), (19, "t", false)] {
            broken_by(check, &comes(reason, token, ban), &[], "INV-29");
        }
    }
}
