//! STATUS: the lines of a user are true, in order and counted right. Every online line gets its offline line, after a crash before the
//! user's newer lines, so that in the end a receiver knows who is there.

use super::{Fact, Fates, Losses, fates, feeds};
use crate::history::{History, LinkInfo, LinkIx, Violation};
use crate::oracle::presence::{HEARD, Presence, leads, presences};
use crate::oracle::{Logs, broken};
use crate::scenario::hooks::Feed;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::hooks::Item;
use wukong_api::ids::FeedKind;
use wukong_api::ids::channel::MANAGER_UID;
use wukong_api::limits::{STATUS_GATHER, STATUS_LINES_MAX};
use wukong_api::store::hooks::Subject;
use wukong_proto::Text;

const NAME: &str = "STATUS";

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
