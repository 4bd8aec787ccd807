//! What several nodes cannot do yet, and which oracles therefore pass over something. A node alone is spared nothing, unless
//! channels are deleted in its run ([`is_asked`]). That a change of leader counts as a start, with nothing in memory, is no exemption.
//!
//! No mail leaves a node: SENDs, CONNECTs, reads and pushes are served by whoever leads the slot, and by nobody else. Clients know that
//! and look for the right node, but what is on its way while a slot moves meets one that does not serve any more.

use crate::history::{ChannelIx, History, LinkIx};
use wukong_core::ids::slot_of;

/// Oracles that know that a channel may be deleted and made anew, with seqs from 1. What that means for rows of users, such as how
/// far they have read, is not decided yet, and nothing outside can ask for it.
const ANEW: [&str; 17] = [
    "durable",
    "log",
    "once",
    "idempotent",
    "ids",
    "acks",
    "refusal",
    "echo",
    "session",
    "halt",
    "idle",
    "neighbours",
    "deleted",
    "notify",
    "status",
    "letters",
    "checks",
];

/// Whether an oracle judges such a run.
#[must_use]
pub fn is_asked(oracle: &str, h: &History) -> bool {
    !h.deletes || ANEW.contains(&oracle)
}

/// For `pages`: under another leader whoever reads a channel for the first time has its rows made, which may be while pages are read.
#[must_use]
pub const fn lists_may_grow(h: &History) -> bool {
    h.nodes > 1
}

/// Something that was said on a connection, or should have been, within a span.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    pub link: LinkIx,
    pub channel: Option<ChannelIx>,
    /// The message, if it is stored.
    pub seq: u64,
    pub from: u64,
    pub to: u64,
}

/// When an oracle has no objection.
type Condition = fn(&History, Case) -> bool;

/// Oracle, condition, reason.
const ALL: [(&str, Condition, &str); 9] = [
    ("delivery", is_astray, "a push reaches the connections of the node that leads the channel"),
    ("delivery", was_handed_on_elsewhere, "a channel may be led for a while where its slot is not led any more"),
    ("echo", is_astray, "whoever leads again does not know any more which connection a message came from"),
    ("retry", is_astray, "whoever leads anew hands on again what its predecessor may not have"),
    ("deleted", is_astray, "a leader that is cut off repeats what it said of a message"),
    ("kick", is_astray, "a kick ends connections to the node that leads the slot of the user"),
    ("refusal", has_successor, "a leader that is cut off refuses by what it knows, until it hears of the next one"),
    ("lagging", is_astray, "what a connection missed can be read only where its channel is led"),
    ("progress", is_astray, "a SEND that arrives where its slot is not led any more is refused with SystemError"),
];

/// Whether this oracle passes over such a case.
#[must_use]
pub fn spares(oracle: &str, h: &History, case: Case) -> bool {
    h.nodes > 1 && ALL.iter().any(|(name, holds, _)| *name == oracle && holds(h, case))
}

/// Another node has handed the message on, and that of the connection has not.
fn was_handed_on_elsewhere(h: &History, case: Case) -> bool {
    let by = case.channel.and_then(|channel| h.handed_on.get(&(channel, case.seq)));
    by.is_some_and(|nodes| !nodes.contains(&(h.links[case.link as usize].shard >> 4)))
}

/// The node of the connection did not serve its user and the channel all the time.
fn is_astray(h: &History, case: Case) -> bool {
    let l = &h.links[case.link as usize];
    let channel = case.channel.map(|c| &h.channels[c as usize].key.id);
    [Some(&h.users[l.user as usize]), channel]
        .into_iter()
        .flatten()
        .any(|key| !serves(h, l.shard >> 4, slot_of(key, h.slots).0, case.from, case.to))
}

/// Another node has begun to serve the user since that of the connection did.
fn has_successor(h: &History, case: Case) -> bool {
    let l = &h.links[case.link as usize];
    let slot = slot_of(&h.users[l.user as usize], h.slots).0;
    let mut began = h.offices.iter().filter(|(at, of, _, on)| *on && *at <= case.to && *of == slot);
    began.next_back().is_some_and(|(_, _, node, _)| *node != l.shard >> 4)
}

fn serves(h: &History, node: u8, slot: u16, from: u64, to: u64) -> bool {
    let mut serves = false;
    for (at, _, of, on) in h.offices.iter().copied().filter(|(at, of, ..)| *at <= to && *of == slot) {
        // Another one that takes over may hand things on before this one knows.
        if at >= from && (of == node || on) {
            return false;
        }
        serves = if of == node { on } else { serves };
    }
    serves
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn only_who_is_where_nobody_serves_is_spared() {
        let case = |link, from, to| Case { link, channel: Some(0), seq: 1, from, to };
        let mut h = history(&[]);
        (h.slots, h.links[1].shard) = (1, 1 << 4);
        assert!(!spares("delivery", &h, case(1, 2, 3)), "a node alone");
        h.nodes = 2;
        h.offices = vec![(1, 0, 0, true), (5, 0, 0, false), (6, 0, 1, true)];
        assert!(!spares("delivery", &h, case(0, 2, 3)));
        assert!(spares("delivery", &h, case(0, 2, 5)));
        assert!(spares("delivery", &h, case(1, 2, 3)));
        assert!(!spares("delivery", &h, case(1, 7, 9)));
        assert!(!spares("order", &h, case(1, 2, 3)));
        assert!(!spares("refusal", &h, case(0, 2, 3)));
        assert!(spares("refusal", &h, case(0, 7, 8)));
        assert!(!spares("refusal", &h, case(1, 7, 8)));
        h.handed_on.insert((0, 1), vec![0]);
        assert!(spares("delivery", &h, case(1, 7, 9)));
        h.handed_on.insert((0, 1), vec![0, 1]);
        assert!(!spares("delivery", &h, case(1, 7, 9)));
    }
}
