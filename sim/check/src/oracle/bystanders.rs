//! BYSTANDER: while one node stands still or is isolated, and nothing else is wrong, whoever does not need it is served within a second.

use super::{Judged, Logs, broken, judgements, open_at, recipient, spans};
use crate::clock::SEC;
use crate::history::troubles::{SETTLES, Troubles};
use crate::history::{Event, History, LinkIx, Violation};
use crate::scenario::fault::Kind;
use std::collections::BTreeMap;
use wukong_api::config::UserLimits;
use wukong_proto::ReasonCode;

const NAME: &str = "BYSTANDER";
const ANSWERED: u64 = SEC;
/// A push to a group may wait besides for the roll call of a slot that the node has lost.
const WRITTEN: u64 = ANSWERED + SETTLES;

/// A span in which this node is the only thing that is wrong.
struct Still {
    node: u8,
    from: u64,
    to: u64,
}

impl Still {
    fn of(h: &History, troubles: &Troubles, (fault, node): (usize, u8)) -> Option<Self> {
        let (_, from, to) = h.faults[fault];
        let ends = h.events.iter().filter(|(_, e)| matches!(e, Event::Crash { .. } | Event::Stopping { .. }));
        let faults = h.faults.iter().enumerate().filter(|(i, f)| *i != fault && f.0 != Kind::Hang && f.2 >= from);
        let to = faults.map(|(_, f)| f.1).chain(ends.map(|(at, _)| *at)).fold(to, u64::min);
        // Inputs that arrived just before count as having waited from then on.
        let before = from.saturating_sub(SEC / 100);
        (from < to && !troubles.shaken(before, before)).then_some(Self { node, from, to })
    }

    /// The node never led the slot, so that it leads none of its channels either, and the slot stays where it is.
    fn spares(&self, h: &History, slot: u16) -> bool {
        h.offices_of(slot).all(|(at, node, _)| at >= self.to || (node != self.node && at < self.from))
    }

    /// Nothing that decides about a SEND lies at the node.
    fn is_beside(&self, h: &History, j: &Judged) -> bool {
        let i = &h.intents[j.intent as usize];
        let Some(c) = i.channel.map(|c| &h.channels[c as usize]) else { return false };
        let people = || c.users.iter().chain([&i.from]).map(|user| &h.users[*user as usize]);
        // Slot 0 has the system accounts. They matter to whoever is one, or is refused for not being one.
        let plain = || {
            h.model().verdict(h, j.intent, self.from, self.to).may.iter().eq([&ReasonCode::SUCCESS])
                && people().all(|uid| h.model().is_system(uid, self.from, self.to).never())
        };
        people().chain([&c.key.id]).all(|key| self.spares(h, h.slot(key))) && (self.spares(h, 0) || plain())
    }
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let ordinary = h.hooks.brisk && h.pace == UserLimits::default();
    if !ordinary || !h.hooks.checkers.is_empty() {
        return Ok(0);
    }
    let troubles = Troubles::of(h);
    h.cluster.stills.iter().filter_map(|still| Still::of(h, &troubles, *still)).map(|still| beside(h, &still)).sum()
}

fn beside(h: &History, still: &Still) -> Result<u64, Violation> {
    let (s, all) = (spans(h), judgements(h));
    let (mut times, mut written) = (BTreeMap::<u32, u32>::new(), BTreeMap::new());
    all.iter().for_each(|j| *times.entry(j.intent).or_default() += 1);
    for (at, event) in &h.events {
        if let Event::RecvOut { link, intent, .. } = *event {
            written.entry((link, intent)).or_insert(*at);
        }
    }
    // Whoever has to go is served no more for some time before the connection ends.
    let listens = |link: LinkIx, from: u64| {
        let (ix, stays) = (link as usize, from + WRITTEN + wukong_api::limits::TOKEN_KICK_CLOSE.as_nanos() as u64);
        let there = s.connected[ix].is_some_and(|at| at < from) && open_at(&s, link, stays);
        there && h.links[ix].node() != still.node && !s.frozen[ix] && !h.lagged(link)
    };
    let mut judged = 0;
    for j in all.iter().filter(|j| j.from >= still.from && j.from + ANSWERED < still.to && times[&j.intent] == 1) {
        let Some(origin) = j.link.filter(|link| listens(*link, j.from) && still.is_beside(h, j)) else { continue };
        let wrong = |link, what: &str| {
            broken(
                NAME,
                j.from,
                format!("message {} needs nothing of n{}, and {} {what}", j.intent, still.node, h.show_link(link)),
            )
        };
        judged += 1;
        if j.to > j.from + ANSWERED
            || matches!(j.reason.map(ReasonCode), Some(ReasonCode::SYSTEM_ERROR | ReasonCode::RATE_LIMIT))
        {
            return wrong(origin, &format!("is answered {:?} at {}", j.reason, j.to));
        }
        let is_pair = h.intents[j.intent as usize].channel.is_some_and(|c| h.channels[c as usize].key.kind == 1);
        let due = j.to + if is_pair { ANSWERED } else { WRITTEN };
        if j.seq == 0 || due >= still.to || h.intents[j.intent as usize].expire > 0 {
            continue;
        }
        for (link, l) in (0..).zip(&h.links).filter(|(link, _)| *link != origin && listens(*link, j.from)) {
            let late = written.get(&(link, j.intent)).is_none_or(|at| *at > due);
            if late
                && recipient(h, j.intent, l.user, j.from, due).certainly()
                && still.spares(h, h.slot(&h.users[l.user as usize]))
            {
                return wrong(link, "does not get it in time");
            }
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    fn served(acked: u64, received: u64) -> History {
        let mut h = history(&[(6, send(0)), (acked, ack(0, 1)), (received, recv(0, 1))]);
        (h.nodes, h.hooks.brisk) = (3, true);
        (h.faults, h.cluster.stills) = (vec![(Kind::Pause, 5 * SEC, 20 * SEC)], vec![(0, 2)]);
        h
    }

    #[test]
    fn only_who_needs_the_node_waits_for_it() {
        fine(check, &served(6, 7), &[]);
        broken_by(check, &served(8, 8), &[], NAME);
        broken_by(check, &served(6, 8), &[], NAME);
        assert_eq!(check(&History { offices: vec![(0, 0, 2, true)], ..served(8, 8) }, &[]), Ok(0));
    }
}
