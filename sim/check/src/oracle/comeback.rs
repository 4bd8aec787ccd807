//! The end of INV-18: what a process has stored or handed on before it stopped gracefully is not handed on again by the next one. The first
//! RECV of such a message on a connection is no repetition. What a crash before had left, and that process had no time for, may be.

use super::{Logs, broken};
use crate::history::{Event, History, LinkIx, Violation};
use std::collections::{BTreeMap, BTreeSet};

/// One node: which of its processes runs, and whether the one before it stopped with nothing left to do.
#[derive(Clone, Copy, Default)]
struct Life {
    number: u32,
    clean: bool,
}

fn node_of(h: &History, link: LinkIx) -> u8 {
    h.links[link as usize].shard >> 4
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    // Which process has stored or handed on each message last.
    let mut touched: BTreeMap<i64, (u8, u32)> = BTreeMap::new();
    let mut written: BTreeSet<(LinkIx, i64)> = BTreeSet::new();
    let mut lives: BTreeMap<u8, Life> = BTreeMap::new();
    let (mut sealed, mut judged) = (false, 0);
    for (at, event) in &h.events {
        match *event {
            Event::Stored { id, node, .. } => {
                touched.insert(id, (node, lives.entry(node).or_default().number));
            }
            Event::Sealed => sealed = true,
            Event::Crash { node, .. } => {
                let life = lives.entry(node).or_default();
                life.clean = std::mem::take(&mut sealed);
                life.number += 1;
                judged += u64::from(life.clean);
                written.retain(|(link, _)| node_of(h, *link) != node);
            }
            Event::RecvOut { link, channel, seq, id, dup, .. } if seq > 0 => {
                let node = node_of(h, link);
                let life = *lives.entry(node).or_default();
                let first = written.insert((link, id));
                let before = touched.insert(id, (node, life.number));
                // Another leader of the channel hands on by what it knows, whatever became of this node.
                let own = || {
                    h.offices_of(h.slot(&h.channels[channel as usize].key.id))
                        .all(|(when, of, _)| of == node || when > *at)
                };
                if life.clean
                    && first
                    && dup
                    && own()
                    && before.is_some_and(|(of, n)| of == node && n + 1 == life.number)
                {
                    let (channel, link) = (h.show_channel(channel), h.show_link(link));
                    let what = format!("{channel} seq {seq} was handed on again to {link} after a graceful stop");
                    return broken("INV-18", *at, what);
                }
            }
            _ => {}
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    const CRASH: (u64, Event) = (4, Event::Crash { node: 0, kept: 9 });

    fn again(at: u64) -> (u64, Event) {
        let Event::RecvOut { link, channel, seq, id, intent, wrong, .. } = recv(0, 1) else { unreachable!() };
        (at, Event::RecvOut { link, channel, seq, id, intent, wrong, dup: true })
    }

    #[test]
    fn only_a_crash_has_things_handed_on_again() {
        let sealed = (3, Event::Sealed);
        good(check, &[(1, stored(0, 1)), (2, recv(0, 1)), sealed, CRASH], 1);
        bad(check, &[(1, stored(0, 1)), (2, recv(0, 1)), sealed, CRASH, again(5)], 1, "INV-18");
        // Repeated because it was not acknowledged; stored and handed on by one process; a crash.
        good(check, &[(1, stored(0, 1)), sealed, CRASH, (5, recv(0, 1)), again(70)], 1);
        good(check, &[sealed, CRASH, (5, stored(0, 1)), again(6)], 1);
        // The process in between had not come to it.
        good(check, &[(1, stored(0, 1)), (2, recv(0, 1)), CRASH, sealed, CRASH, again(5)], 1);
        bad(check, &[(1, stored(0, 1)), CRASH, (4, recv(0, 1)), sealed, CRASH, again(5)], 1, "INV-18");
        assert_eq!(check(&history(&[(1, stored(0, 1)), (2, recv(0, 1)), CRASH, again(5)]), &log(1)), Ok(0));
    }
}
