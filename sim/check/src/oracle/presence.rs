//! When the registry of its user counted a connection, as far as a history tells. It judges nothing itself.

use super::kick::master;
use super::session::may_be_let_in;
use crate::clock::SEC;
use crate::history::model::Maybe;
use crate::history::troubles::{SETTLES, Troubles};
use crate::history::{Event, History, LinkIx};
use std::collections::BTreeMap;
use wukong_api::limits::TOKEN_KICK_CLOSE;
use wukong_proto::Text;

/// The home of a user and the owner of a connection hear from each other within this.
pub const HEARD: u64 = 5 * SEC;

/// When the home of a user counted a connection.
pub struct Presence {
    pub link: LinkIx,
    pub master: Maybe,
    pub opened: u64,
    pub connected: Option<u64>,
    /// When it was closed, or its process ended.
    pub ended: u64,
    /// The earliest and the latest time at which it ceased to count.
    pub leaves: (u64, u64),
    /// See [`Self::find_lapses`].
    pub lapses: Vec<u64>,
}

impl Presence {
    /// When a registry may have dropped it although it was open, so that it is reported as gone, and perhaps as back (semantics 3.8.9).
    /// A change of the leader alone is not among these.
    fn find_lapses(&self, h: &History, troubles: &Troubles) -> Vec<u64> {
        let l = &h.links[self.link as usize];
        let (slot, open) = (h.slot(&h.users[l.user as usize]), self.opened..=self.ended);
        let offices = || h.offices_of(slot).filter(|(at, _, on)| *on && open.contains(at)).map(|(at, ..)| at);
        let login_repeated = offices().filter(|at| self.connected.is_none_or(|connected| *at <= connected));
        // Whoever misses a roll call is closed.
        let not_called =
            offices().filter(|at| troubles.unheard(*at, at + SETTLES) && self.ended <= troubles.due(*at, HEARD));
        let cut = |(at, node, from): &&(u64, u8, u8)| {
            *from == l.shard >> 4 && open.contains(at) && leads(h, slot, *node, *at)
        };
        let unlinked = h.cluster.unlinks.iter().filter(cut).map(|(at, ..)| *at);
        let kicks = h.cluster.kicks.get(&self.link).into_iter().flatten().copied();
        let kick_lost = kicks.filter(|at| troubles.shaken(*at, at + SETTLES));
        login_repeated.chain(not_called).chain(unlinked).chain(kick_lost).collect()
    }

    pub fn has_lapsed(&self, by: u64) -> bool {
        self.lapses.iter().any(|at| *at <= by)
    }

    pub fn within(&self, from: u64, to: u64) -> Maybe {
        let surely = self.connected.is_some_and(|at| at < from) && self.leaves.0 > to;
        Maybe { yes: self.opened <= to && self.leaves.1 >= from, no: !surely }
    }
}

/// Of each user, the connections that said CONNECT and may have been accepted.
pub fn presences(h: &History) -> BTreeMap<&Text, Vec<Presence>> {
    let (mut answers, mut closed, mut ends) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    for (at, event) in &h.events {
        match *event {
            Event::Connack { link, reason } => answers.extend([(link, (*at, reason))]),
            Event::CloseOut { link, .. } => closed.extend([(link, *at)]),
            Event::Crash { node, .. } => ends.push((*at, node)),
            _ => {}
        }
    }
    let (troubles, mut all) = (Troubles::of(h), BTreeMap::<_, Vec<_>>::new());
    for (link, l) in (0..).zip(&h.links).filter(|(_, l)| l.token.is_some()) {
        let answer = answers.get(&link);
        let connected = answer.filter(|(_, reason)| *reason == 1).map(|(at, _)| *at);
        let crash = ends.iter().find(|(at, node)| *at >= l.opened && *node == l.shard >> 4).map(|(at, _)| *at);
        let ends = [crash, closed.get(&link).copied(), h.hooks.closed.get(&link).copied()];
        let ended = ends.into_iter().flatten().min().unwrap_or(u64::MAX);
        // Whoever has to go counts as gone before the connection ends, in whatever way it then does.
        let early = TOKEN_KICK_CLOSE.as_nanos() as u64 + HEARD + h.pause_max + h.behind_within(l.opened, ended);
        let late = if h.hooks.brisk { troubles.due(ended, HEARD) } else { u64::MAX };
        // The registry ends with the process only where that is the only one.
        let crash = crash.filter(|_| !h.is_cluster());
        let leaves = (ended.saturating_sub(early), late.min(crash.unwrap_or(u64::MAX)));
        let master = master(h, link, connected.unwrap_or(leaves.1));
        let mut presence = Presence { link, master, opened: l.opened, connected, ended, leaves, lapses: Vec::new() };
        presence.lapses = presence.find_lapses(h, &troubles);
        // An acceptance that was lost may have come before the refusal of the same CONNECT.
        let was_in = |at| presence.has_lapsed(at) && may_be_let_in(h, link, at);
        if answer.is_some_and(|(at, reason)| matches!(reason, 2 | 19) && !was_in(*at)) {
            continue;
        }
        all.entry(&h.users[l.user as usize]).or_default().push(presence);
    }
    all
}

/// Whether nobody has taken the slot over from this node. One that is cut off goes on telling what it knows.
pub fn leads(h: &History, slot: u16, node: u8, at: u64) -> bool {
    let last = h.offices_of(slot).rfind(|(when, of, on)| *when <= at && (*on || *of == node));
    !h.is_cluster() || last.is_some_and(|(_, of, on)| on && of == node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::LinkInfo;
    use crate::oracle::synthetic::{call, history};
    use wukong_api::api::{ApiAnswer, ApiRequest};

    #[test]
    fn a_login_that_is_refused_over_an_election_counts_only_if_its_token_was_right_once() {
        let counts = |token: &'static str| {
            let mut h = History { tokens: true, ..history(&[(10, Event::Connack { link: 2, reason: 2 })]) };
            h.links.push(LinkInfo { token: Some(token.into()), opened: 5 * SEC, ..h.links[0].clone() });
            for (at, token) in [(1, "old"), (7, "new")] {
                let (uid, token) = ("a".into(), token.into());
                let request = ApiRequest::SetToken { uid, token, device_flag: 0, device_level: 0 };
                call(&mut h, at, at + 1, request, ApiAnswer::Done);
            }
            h.offices.push((6 * SEC, h.slot("a"), 0, true));
            presences(&h).values().flatten().any(|p| p.link == 2)
        };
        assert_eq!([counts("old"), counts("never")], [true, false]);
    }
}
