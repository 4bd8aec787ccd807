//! INV-34: who is a member for five seconds has a live row of the channel, who is none for five seconds has not; crashes between do not
//! matter. The parties of a pair have one when the first SENDACK leaves (judged at the tap).

use super::{Logs, broken};
use crate::history::model::By;
use crate::history::model::OUTBOX_WITHIN;
use crate::history::troubles::Troubles;
use crate::history::{Channel, Event, History, Violation};
use crate::scenario::fault::Kind;
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::ids::{ChannelKey, channel_type as t};

/// Moments before which nothing is promised: five seconds after each start of the process, and each trouble of a cluster.
pub(super) struct Settled(Vec<(u64, u64)>, Troubles);

impl Settled {
    pub fn of(h: &History) -> Self {
        let mut down = Vec::new();
        let mut died = 0;
        for (at, event) in &h.events {
            match event {
                Event::Crash { .. } => died = *at,
                _ if event.begins_anew() => down.push((died, *at)),
                _ => {}
            }
        }
        Self(down, Troubles::of(h))
    }

    /// The latest moment whose changes must show at `at`; none while the process is just starting.
    pub fn before(&self, h: &History, at: u64) -> Option<u64> {
        let within = OUTBOX_WITHIN + h.pause_max + h.stall_max;
        // Each page of the outbox takes several syncs: time on a slow disk does not count.
        let slow = h.faults.iter().filter(|(kind, _, to)| *kind == Kind::Slow && to.saturating_add(within) > at);
        let within = within + slow.map(|(_, from, to)| at.min(*to).saturating_sub(*from)).max().unwrap_or(0);
        let recent = self.0.iter().any(|(_, up)| *up <= at && *up + within > at && *up > 0);
        (!recent && !self.1.shaken(at.saturating_sub(OUTBOX_WITHIN), at)).then(|| at.saturating_sub(within))
    }
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let settled = Settled::of(h);
    let mut judged = 0;
    for call in &h.calls {
        let Some(ApiAnswer::Channels(list)) = &call.answer else { continue };
        let (uid, most) = match &call.request {
            ApiRequest::ConversationChannels { uid } => (uid, h.conversations_max),
            ApiRequest::UserChannels { uid, limit: super::pages::WHOLE, .. } => (uid, None),
            _ => continue,
        };
        let at = call.ended.unwrap_or(call.began);
        let Some(since) = settled.before(h, call.began) else { continue };
        for (channel, low, _) in &call.bounds {
            let c = &h.channels[*channel as usize];
            let listed = list.contains(&c.key);
            let Some(live) = live(h, c, uid, (since, at), *low) else { continue };
            if live && most.is_some_and(|most| list.len() >= most) {
                continue;
            }
            judged += 1;
            if live != listed {
                let name = h.show_channel(*channel);
                let what = if live { "has no row" } else { "has a row still" };
                return broken("INV-34", at, format!("{uid} {what} of {name}"));
            }
        }
    }
    Ok(judged)
}

/// Whether a user certainly has a row of a channel during the span, or certainly none; `acked` of its messages are acknowledged.
fn live(h: &History, c: &Channel, uid: &wukong_proto::Text, (from, to): (u64, u64), acked: u64) -> Option<bool> {
    let party = c.users.iter().any(|u| h.users[*u as usize] == *uid);
    let state = match c.key.kind {
        t::PERSON if h.person_whitelist => return None,
        t::AGENT if h.model().may_end(&c.key, uid, to) => return None,
        t::PERSON | t::AGENT if party && acked > 0 => return Some(true),
        t::PERSON | t::AGENT => return None,
        // The visitor's row comes with the first message, or with their joining.
        _ if party => {
            let untouched = !h.model().touched(&c.key, uid);
            return (acked > 0 && c.key.kind == t::CUSTOMER_SERVICE && untouched).then_some(true);
        }
        t::LIVE | t::TEMP => return None,
        _ => h.model().row(&c.key, uid, By::Answers, from, to),
    };
    match (state.live.yes, state.live.no) {
        (true, false) => Some(true),
        (false, true) => Some(false),
        _ => None,
    }
}

/// Whether a channel of this kind has rows at all.
#[must_use]
pub(super) fn has_rows(key: &ChannelKey) -> bool {
    !matches!(key.kind, t::LIVE | t::TEMP)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::clock::SEC;
    use wukong_api::api::ListChange;

    fn asked(at: u64, listed: bool, crash: bool) -> History {
        let mut h = history(&[]);
        let channel = group(&mut h);
        members(&mut h, 20, 21, ListChange::Remove(vec!["a".into()]));
        if crash {
            h.events.push(((at - 3) * SEC, Event::Crash { node: 0, kept: 0 }));
            h.events.push(((at - 2) * SEC, Event::Boot { incarnation: 2 }));
        }
        let list = if listed { vec![h.channels[channel as usize].key.clone()] } else { Vec::new() };
        call(&mut h, at, at, ApiRequest::ConversationChannels { uid: "a".into() }, ApiAnswer::Channels(list));
        h.calls.last_mut().unwrap().bounds = vec![(channel, 0, 0)];
        h
    }

    #[test]
    fn rows_follow_members() {
        fine(check, &asked(10, true, false), &[]);
        broken_by(check, &asked(10, false, false), &[], "INV-34");
        // Not yet, and just after a start, either.
        for listed in [true, false] {
            assert_eq!(check(&asked(4, listed, false), &[]), Ok(0));
            assert_eq!(check(&asked(10, listed, true), &[]), Ok(0));
            assert_eq!(check(&asked(23, listed, false), &[]), Ok(0));
        }
        fine(check, &asked(30, false, false), &[]);
        broken_by(check, &asked(30, true, false), &[], "INV-34");
    }
}
