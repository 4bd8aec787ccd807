//! INV-28: a login ends the earlier connections of its uid and device flag that it must, within five seconds, and no others.

use super::presence::presences;
use super::{Logs, Spans, broken, spans};
use crate::clock::SEC;
use crate::history::model::Maybe;
use crate::history::model::verdict::is_visitor;
use crate::history::troubles::{Troubles, stood_still};
use crate::history::{Event, History, LinkIx, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::hooks::HookAnswer;
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::error::CloseReason;
use wukong_api::ids::channel::person;
use wukong_proto::Text;

const WITHIN: u64 = 5 * SEC;
/// After its token was replaced a connection has longer (semantics 3.3.1).
const TOKEN: u64 = 10 * SEC;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let troubles = Troubles::of(h);
    let s = spans(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let slack = SEC + h.pause_max;
    let unsure = unsure(h);
    let mut by_user: BTreeMap<(u32, u8), Vec<LinkIx>> = BTreeMap::new();
    for (ix, l) in h.links.iter().enumerate().filter(|(ix, _)| s.connected[*ix].is_some() || unsure.contains_key(ix)) {
        by_user.entry((l.user, l.flag)).or_default().push(ix as LinkIx);
    }
    let mut judged = 0;
    for links in by_user.values() {
        for (n, new) in links.iter().enumerate() {
            for old in &links[..n] {
                let Some(at) = displaced(h, &s, *new, *old) else { continue };
                // What is on its way out already keeps its own moment.
                let uid = &h.users[h.links[*old as usize].user as usize];
                let leaving = h.model().may_quit(uid, h.links[*old as usize].flag, at.saturating_sub(TOKEN), at);
                let due = troubles.due_by_mail(at, if leaving { TOKEN } else { 0 } + WITHIN + slack);
                // A registry that is rebuilt knows nothing of a login that has ended since.
                if troubles.shaken(at, at + SEC)
                    && s.ended[*new as usize].is_some_and(|gone| gone < due.saturating_add(TOKEN))
                {
                    continue;
                }
                judged += 1;
                if due < end && s.ended[*old as usize].is_none_or(|at| at > due) && !s.frozen[*old as usize] {
                    let what = format!("{} still serves after the login of {}", h.show_link(*old), h.show_link(*new));
                    return broken("INV-28", due, what);
                }
            }
        }
    }
    for (at, event) in &h.events {
        if let Event::CloseOut { link, reason: CloseReason::Kicked } = *event {
            judged += 1;
            let l = &h.links[link as usize];
            let none = Vec::new();
            let others = by_user.get(&(l.user, l.flag)).unwrap_or(&none);
            let connected = s.connected[link as usize].unwrap_or(0);
            let by = others.iter().any(|o| {
                *o != link
                    && h.links[*o as usize].opened <= *at
                    && s.connected[*o as usize].is_none_or(|c| c >= l.opened)
                    && unsure.get(&(*o as usize)).is_none_or(|refused| *refused >= l.opened)
                    && may_displace(h, *o, link, s.connected[*o as usize].unwrap_or(*at))
            });
            let crowd = others.len() > wukong_api::limits::CONNS_PER_UID;
            let (uid, since) = (&h.users[l.user as usize], connected.saturating_sub(TOKEN));
            let quit = h.model().may_quit(uid, l.flag, since, *at) || banned(h, uid, since, *at).yes;
            if !by && !quit && !crowd {
                let what = format!("{} was kicked, and no login, token or ban did it", h.show_link(link));
                return broken("INV-28", *at, what);
            }
        }
    }
    judged += quits(h, &s, &troubles, end, slack)?;
    Ok(judged)
}

/// Level of a connection, as far as it is known; 1 is a master.
pub(super) fn master(h: &History, link: LinkIx, at: u64) -> Maybe {
    let l = &h.links[link as usize];
    let uid = &h.users[l.user as usize];
    if h.hooks.token_check && !is_visitor(uid) {
        return Maybe::is(h.hooks.logins(uid, l, at).any(|answer| *answer == HookAnswer::LoggedIn { level: 1 }));
    }
    if !h.tokens || is_visitor(uid) {
        return Maybe::NO;
    }
    let known = h.model().tokens(uid, l.flag, l.opened, at);
    Maybe { yes: known.iter().any(|(_, level)| *level == 1), no: known.iter().any(|(_, level)| *level != 1) }
}

/// When `new` certainly displaced `old`: it came after it, and is a master or the same device.
fn displaced(h: &History, s: &Spans, new: LinkIx, old: LinkIx) -> Option<u64> {
    let (n, o) = (&h.links[new as usize], &h.links[old as usize]);
    let (at, before) = (s.connected[new as usize]?, s.connected[old as usize]?);
    let same = n.device_id == o.device_id;
    let after = before < n.opened && (h.is_cluster() || n.incarnation == o.incarnation);
    (after && (same || master(h, new, at).certainly())).then_some(at)
}

/// Whether `new` may have displaced `old`.
fn may_displace(h: &History, new: LinkIx, old: LinkIx, at: u64) -> bool {
    h.links[new as usize].device_id == h.links[old as usize].device_id || master(h, new, at).yes
}

/// Connections of which nobody knows whether they were accepted: they ended before their CONNECT was answered, or its first answer
/// may have been lost between nodes, and token or ban refused the repeat. Each with the time of that refusal.
fn unsure(h: &History) -> BTreeMap<usize, u64> {
    let presences = if h.is_cluster() { presences(h) } else { BTreeMap::new() };
    let counted: BTreeSet<LinkIx> = presences.values().flatten().map(|p| p.link).collect();
    let asked = (0..h.links.len()).filter(|ix| h.links[*ix].token.is_some());
    let mut all: BTreeMap<usize, u64> = asked.map(|ix| (ix, u64::MAX)).collect();
    for (at, event) in &h.events {
        match *event {
            Event::Connack { link, reason: 2 | 19 } if counted.contains(&link) => all.insert(link as usize, *at),
            Event::Connack { link, .. } => all.remove(&(link as usize)),
            _ => None,
        };
    }
    all
}

pub(super) fn banned(h: &History, uid: &Text, from: u64, to: u64) -> Maybe {
    h.model().flag(&person(uid), |f| f.ban, from, to)
}

/// Connections of flags whose tokens were cleared, or replaced by a master's, end; those of who is banned all do.
fn quits(h: &History, s: &Spans, troubles: &Troubles, end: u64, slack: u64) -> Result<u64, Violation> {
    let mut judged = 0;
    for call in h.calls.iter().filter(|c| matches!(c.answer, Some(ApiAnswer::Done))) {
        let (uid, flags, within) = match &call.request {
            ApiRequest::QuitDevices { uid, flags } => (uid, flags.clone(), WITHIN),
            ApiRequest::SetToken { uid, device_flag, device_level: 1, .. } => (uid, vec![*device_flag], TOKEN + SEC),
            ApiRequest::SetChannel { channel, flags } if flags.ban && *channel == person(&channel.id) => {
                (&channel.id, (0..=u8::MAX).collect(), WITHIN)
            }
            _ => continue,
        };
        // What a token has ended already keeps the longer time it was given.
        let again = flags.iter().any(|f| h.model().may_quit(uid, *f, call.began.saturating_sub(TOKEN), call.began));
        let within = if again { within.max(TOKEN + SEC) } else { within };
        let due = troubles.due_by_mail(call.ended.unwrap_or(u64::MAX), within + slack);
        let due = due.saturating_add(stood_still(h, call.began, due));
        let Some(user) = h.user_ix(uid).filter(|_| due < end) else { continue };
        // A ban may be over before the node of a connection can be told of it.
        let lifted = matches!(call.request, ApiRequest::SetChannel { .. }) && banned(h, uid, due, due).no;
        if lifted && troubles.shaken(call.began, due) {
            continue;
        }
        for (ix, _) in h.links.iter().enumerate().filter(|(_, l)| l.user == user && flags.contains(&l.flag)) {
            if s.connected[ix].is_none_or(|at| at >= call.began) || s.ended[ix].is_some_and(|at| at < call.began) {
                continue;
            }
            judged += 1;
            if s.ended[ix].is_none_or(|at| at > due) && !s.frozen[ix] {
                let what = format!("{} outlived {:?}", h.show_link(ix as LinkIx), call.request);
                return broken("INV-28", due, what);
            }
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::LinkInfo;
    use wukong_api::store::lists::ChannelFlags;

    /// The user of connection 0 logs in again at 10 s, on connection 2.
    fn again(events: &[(u64, Event)], with: impl Fn(&mut LinkInfo)) -> History {
        let mut all = vec![(10, Event::Connack { link: 2, reason: 1 })];
        all.extend_from_slice(events);
        all.sort_by_key(|(at, _)| *at);
        let mut h = history(&all);
        h.tokens = true;
        let mut new = LinkInfo { opened: 9 * SEC, ..h.links[0].clone() };
        with(&mut new);
        h.links.push(new);
        h
    }

    fn token(h: &mut History, level: u8) {
        let request = ApiRequest::SetToken { uid: "a".into(), token: "t".into(), device_flag: 0, device_level: level };
        call(h, 1, 2, request, ApiAnswer::Done);
    }

    const KICKED: Event = Event::CloseOut { link: 0, reason: CloseReason::Kicked };
    const END: (u64, Event) = (60, Event::Quiet);

    #[test]
    fn a_login_ends_what_it_must() {
        // The same device comes back.
        fine(check, &again(&[(12, KICKED), END], |_| {}), &[]);
        broken_by(check, &again(&[END], |_| {}), &[], "INV-28");
        broken_by(check, &again(&[(30, KICKED), END], |_| {}), &[], "INV-28");
        // Another device of a slave stays.
        let slave = |l: &mut LinkInfo| l.device_id = "other".into();
        assert_eq!(check(&again(&[END], slave), &[]), Ok(0));
        broken_by(check, &again(&[(12, KICKED), END], slave), &[], "INV-28");
    }

    #[test]
    fn a_login_may_count_that_was_never_answered() {
        let told = |token: Option<&str>| {
            let mut h = history(&[(12, KICKED), END]);
            let new = LinkInfo { opened: 9 * SEC, token: token.map(Into::into), ..h.links[0].clone() };
            h.links.push(new);
            h
        };
        fine(check, &told(Some("")), &[]);
        broken_by(check, &told(None), &[], "INV-28");
    }

    #[test]
    fn a_refused_login_explains_a_kick_only_if_its_acceptance_may_have_been_lost() {
        let told = |nodes, elected: bool| {
            let mut h = history(&[(8, KICKED), (10, Event::Connack { link: 2, reason: 2 }), END]);
            (h.nodes, h.tokens) = (nodes, true);
            h.links.push(LinkInfo { opened: 5 * SEC, token: Some("old".into()), ..h.links[0].clone() });
            for (at, token) in [(1, "old"), (7, "new")] {
                let (uid, token) = ("a".into(), token.into());
                let request = ApiRequest::SetToken { uid, token, device_flag: 0, device_level: 0 };
                call(&mut h, at, at + 1, request, ApiAnswer::Done);
            }
            h.offices.extend(elected.then(|| (6 * SEC, h.slot("a"), 0, true)));
            h
        };
        fine(check, &told(3, true), &[]);
        broken_by(check, &told(3, false), &[], "INV-28");
        broken_by(check, &told(1, true), &[], "INV-28");
    }

    #[test]
    fn a_ban_ends_what_is_open() {
        let told = |ban: bool, events: &[(u64, Event)]| {
            let mut h = history(events);
            let channel = person(&h.users[h.links[0].user as usize]);
            let flags = ChannelFlags { ban, send_ban: !ban, ..ChannelFlags::default() };
            call(&mut h, 10, 11, ApiRequest::SetChannel { channel, flags }, ApiAnswer::Done);
            h
        };
        fine(check, &told(true, &[(12, KICKED), END]), &[]);
        broken_by(check, &told(true, &[END]), &[], "INV-28");
        broken_by(check, &told(false, &[(12, KICKED), END]), &[], "INV-28");
        assert_eq!(check(&told(false, &[END]), &[]), Ok(0));
    }

    #[test]
    fn a_master_ends_its_flag_alone() {
        let other = |l: &mut LinkInfo| (l.device_id, l.flag) = ("other".into(), 0);
        let mut h = again(&[END], other);
        token(&mut h, 1);
        h.links[0].opened = 3 * SEC;
        broken_by(check, &h, &[], "INV-28");
        let mut h = again(&[(12, KICKED), END], other);
        token(&mut h, 1);
        h.events[0].0 = 4 * SEC;
        fine(check, &h, &[]);
        // A connection of another flag is none of its business.
        let mut h = again(&[(12, KICKED), END], other);
        token(&mut h, 1);
        h.links[0].flag = 1;
        broken_by(check, &h, &[], "INV-28");
    }

    #[test]
    fn who_quits_is_gone() {
        let quit = |events: &[(u64, Event)]| {
            let mut h = history(events);
            let request = ApiRequest::QuitDevices { uid: "a".into(), flags: vec![0] };
            call(&mut h, 1, 2, request, ApiAnswer::Done);
            h
        };
        fine(check, &quit(&[(4, KICKED), END]), &[]);
        broken_by(check, &quit(&[END]), &[], "INV-28");
    }
}
