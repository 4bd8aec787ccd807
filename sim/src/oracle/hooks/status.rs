//! STATUS: the lines of a user are true, in order and counted right. Every online line gets its offline line, after a crash before the
//! user's newer lines, so that in the end a receiver knows who is there.

use super::{Fact, Fates, Losses, fates, feeds, leads};
use crate::clock::SEC;
use crate::history::{Event, History, LinkInfo, LinkIx, Violation};
use crate::model::Maybe;
use crate::oracle::kick::master;
use crate::oracle::session::may_be_let_in;
use crate::oracle::troubles::{SETTLES, Troubles};
use crate::oracle::{Logs, broken};
use crate::scenario::hooks::Feed;
use std::collections::{BTreeMap, BTreeSet};
use wukong_core::api::hooks::Item;
use wukong_core::ids::FeedKind;
use wukong_core::ids::channel::MANAGER_UID;
use wukong_core::limits::{STATUS_GATHER, STATUS_LINES_MAX, TOKEN_KICK_CLOSE};
use wukong_core::store::hooks::Subject;
use wukong_proto::Text;

const NAME: &str = "STATUS";
/// The home of a user and the owner of a connection hear from each other within this.
const HEARD: u64 = 5 * SEC;

/// When the home of a user counted a connection.
pub(super) struct Presence {
    pub link: LinkIx,
    pub master: Maybe,
    opened: u64,
    connected: Option<u64>,
    /// When it was closed, or its process ended.
    ended: u64,
    /// The earliest and the latest time at which it ceased to count.
    leaves: (u64, u64),
    /// See [`Self::find_lapses`].
    lapses: Vec<u64>,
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

    fn has_lapsed(&self, by: u64) -> bool {
        self.lapses.iter().any(|at| *at <= by)
    }

    pub fn within(&self, from: u64, to: u64) -> Maybe {
        let surely = self.connected.is_some_and(|at| at < from) && self.leaves.0 > to;
        Maybe { yes: self.opened <= to && self.leaves.1 >= from, no: !surely }
    }
}

/// Of each user, the connections that said CONNECT and may have been accepted.
pub(super) fn presences(h: &History) -> BTreeMap<&Text, Vec<Presence>> {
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

/// The connections that said CONNECT and may have been accepted, if only for a while.
pub fn may_have_counted(h: &History) -> impl Iterator<Item = LinkIx> {
    presences(h).into_values().flatten().map(|p| p.link)
}

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for feed in feeds(h, FeedKind::Status) {
        let (fates, losses, presences) = (fates(h, logs, feed), Losses::of(h), presences(h));
        judged += in_order(h, feed, &fates, &presences)?;
        for p in presences.values().filter(|all| 2 * all.len() < STATUS_LINES_MAX).flatten() {
            complete(h, &fates, &losses, p)?;
            for (fact, fate) in fates.range(Fact::Line(p.link, false)..=Fact::Line(p.link, true)) {
                losses.once(h, NAME, *fact, fate, 1 + p.lapses.len())?;
            }
        }
    }
    Ok(judged)
}

/// Plays the lines as a receiver does that knows repetitions.
fn in_order(
    h: &History,
    feed: &Feed,
    fates: &Fates<'_>,
    presences: &BTreeMap<&Text, Vec<Presence>>,
) -> Result<u64, Violation> {
    // From a dead letter on a receiver lacks lines, or has them out of order.
    let letters = h.hooks.letters.values().filter(|l| l.letter.debt.feed == feed.id());
    let gaps: BTreeSet<&Text> = letters
        .filter_map(|l| if let Subject::Status { uid, .. } = &l.letter.debt.subject { Some(uid) } else { None })
        .collect();
    let (mut seen, mut views) = (BTreeSet::new(), BTreeMap::<&Text, BTreeSet<usize>>::new());
    let mut last = BTreeMap::new();
    let accepted = h.hooks.calls_of(feed).filter(|x| x.accepted);
    for (x, item) in accepted.flat_map(|x| x.items().iter().map(move |item| (x, item))) {
        let wrong = |what: &str| broken(NAME, x.at, format!("{what}: {item:?}"));
        let Item::Status { uid, line } = item else { return wrong("of another kind") };
        let (link, all) = (line.conn.who.0 as usize, presences.get(uid).map_or(&[][..], Vec::as_slice));
        let Some(p) = all.iter().find(|p| p.link as usize == link && h.links[link].flag == line.device_flag) else {
            return wrong("no such login");
        };
        if !line.online && x.at < p.leaves.0 && !p.has_lapsed(x.at) {
            return wrong("it is still there");
        }
        if 2 * all.len() >= STATUS_LINES_MAX {
            continue;
        }
        if leads(h, h.slot(uid), x.node(), x.at) {
            last.insert(link, (p, line.online));
        }
        // What is reported anew looks like a repetition.
        if !seen.insert((link, line.online)) || gaps.contains(uid) || all.iter().any(|p| p.has_lapsed(x.at)) {
            continue;
        }
        let view = views.entry(uid).or_default();
        let earlier = |o: &LinkInfo| o.node() == h.links[link].node() && o.incarnation != h.links[link].incarnation;
        if line.online && view.iter().any(|other| earlier(&h.links[*other])) {
            return wrong(&format!("connections {view:?} of an earlier process have no offline line yet"));
        }
        if !if line.online { view.insert(link) } else { view.remove(&link) } {
            return wrong("it was not online");
        }
        let of_flag = view.iter().filter(|other| h.links[**other].flag == line.device_flag).count();
        if (usize::from(line.of_flag), usize::from(line.of_user)) != (of_flag, view.len()) {
            return wrong(&format!("by the lines until now {view:?} are online"));
        }
    }
    for (p, online) in last.into_values().filter(|(p, _)| !lacks_a_line(fates, p.link)) {
        let there = p.ended == u64::MAX;
        if if online { is_old(h, p.ended) } else { there } {
            return broken(NAME, u64::MAX, format!("the last line of {} says online: {online}", h.show_link(p.link)));
        }
    }
    Ok(seen.len() as u64)
}

/// One of its lines is a dead letter that was not retried.
fn lacks_a_line(fates: &Fates<'_>, link: LinkIx) -> bool {
    let both = fates.range(Fact::Line(link, false)..=Fact::Line(link, true));
    both.flat_map(|(_, fate)| &fate.letters).any(|l| l.retried.is_none() || !l.done)
}

/// There was time to tell what happened then.
fn is_old(h: &History, at: u64) -> bool {
    h.hooks.settled.is_some_and(|end| at.saturating_add(HEARD) < end)
}

fn complete(h: &History, fates: &Fates<'_>, losses: &Losses, p: &Presence) -> Result<(), Violation> {
    // A retry leaves out what is not true any more.
    let outdated = |online: bool| online && p.ended < u64::MAX || !p.lapses.is_empty();
    let is_told = |online| {
        fates
            .get(&Fact::Line(p.link, online))
            .is_some_and(|f| f.is_settled() || !f.letters.is_empty() && outdated(online))
    };
    let recorded = h.hooks.recorded + STATUS_GATHER.as_nanos() as u64;
    // The manager is let in while the node starts, and may have gone before it leads.
    let manager = h.users[h.links[p.link as usize].user as usize] == *MANAGER_UID;
    let early = |at| manager && p.leaves.0 <= losses.troubles.due(at, 0) && at < losses.troubles.due(at, 0);
    // A line that went with its leader is made anew by the roll call, if the connection is still there.
    let lasts = |at| {
        (h.is_cluster() && p.ended == u64::MAX)
            || (losses.count(p.opened, at, recorded) == 0 && !h.cluster.changing.touch(p.opened, at))
    };
    let is_owed = |at: &u64| is_old(h, *at) && !early(*at) && lasts(*at);
    if let Some(at) = p.connected.filter(is_owed).filter(|_| !is_told(true)) {
        return broken(NAME, at, format!("{} has no online line", h.show_link(p.link)));
    }
    if is_told(true) && is_old(h, p.ended) && !is_told(false) {
        return broken(NAME, p.ended, format!("{} has no offline line", h.show_link(p.link)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::synthetic::{call, history};
    use wukong_core::api::{ApiAnswer, ApiRequest};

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
