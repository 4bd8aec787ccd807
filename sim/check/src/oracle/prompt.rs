//! INV-14 in time: what is stored is written to whoever is there within five seconds, or within five seconds after what kept it from that.
//! In the end the next message may have taken along what was forgotten. A queue that moves keeps it from that, too: it may be
//! later for as long as what was said before it is still being written.

use super::{LinksByUser, Logs, broken, first_read, recipient, spans};
use crate::clock::SEC;
use crate::history::troubles::Troubles;
use crate::history::{Event, History, LinkIx, Violation};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

const WITHIN: u64 = 5 * SEC;
/// A queue from which nothing comes for so long does not move.
const MOVES: u64 = 2 * SEC;

/// When a message that was stored `at` is due, behind what was said before. `writes`: when something was first written to somebody, and
/// when it had been said.
fn due_in_turn(troubles: &Troubles, writes: &[(u64, u64)], at: u64) -> u64 {
    let mut due = troubles.due(at, WITHIN);
    for (written, said) in &writes[writes.partition_point(|(written, _)| *written < at)..] {
        if *written > due {
            break;
        }
        if *said <= at {
            due = due.max(troubles.due(*written, MOVES));
        }
    }
    due
}

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let s = spans(h);
    let first = first_read(h);
    let troubles = Troubles::of(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let mut written: BTreeMap<(LinkIx, u32), u64> = BTreeMap::new();
    let mut origins: BTreeSet<(LinkIx, u32)> = BTreeSet::new();
    // Whoever has to go is pushed nothing more.
    let mut leaves: BTreeMap<LinkIx, u64> = BTreeMap::new();
    for (at, event) in &h.events {
        match *event {
            Event::RecvOut { link, intent, .. } => {
                written.entry((link, intent)).or_insert(*at);
            }
            Event::Disconnect { link, .. } => {
                leaves.entry(link).or_insert(*at);
            }
            Event::SendIn { link, intent } => {
                origins.insert((link, intent));
            }
            _ => {}
        }
    }
    let links = LinksByUser::of(h);
    let mut writes: Vec<(u64, u64)> = written.iter().map(|((_, intent), at)| (*at, first[*intent as usize])).collect();
    writes.sort_unstable();
    let mut judged = 0;
    for (at, event) in &h.events {
        let Event::Stored { channel, seq, intent, id, .. } = *event else { continue };
        let generation = h.generation(channel, id);
        let lasts = h.generation_ends.get(&generation).copied().unwrap_or(u64::MAX);
        let kept =
            logs.get(generation as usize).and_then(|log| log.get(seq as usize - 1)).is_some_and(|r| r.message_id == id);
        let due = troubles.due(*at, WITHIN);
        // What has a lifetime may be over before it is written.
        if !kept || due > end || h.intents[intent as usize].expire > 0 {
            continue;
        }
        let from = first[intent as usize].min(*at);
        let in_turn = LazyCell::new(|| due_in_turn(&troubles, &writes, *at));
        // Whoever came later than a message reads it.
        let is_there = |link: &&LinkIx| s.connected[**link as usize].is_some_and(|since| since < *at);
        for link in links.candidates(h, intent).iter().filter(is_there) {
            let gone = s.ended[*link as usize].into_iter().chain(leaves.get(link).copied()).min().unwrap_or(end);
            // A client that reads nothing, or too slowly, gets it later.
            let reads = !s.frozen[*link as usize] && !h.lagged(*link);
            if gone <= due || !reads || origins.contains(&(*link, intent)) {
                continue;
            }
            judged += 1;
            let waited = written.get(&(*link, intent)).map_or(gone, |first| gone.min(*first));
            let user = h.links[*link as usize].user;
            let misses = |due| waited.min(lasts) > due && recipient(h, intent, user, from, due).certainly();
            if misses(due) && misses(*in_turn) {
                let (name, to) = (h.show_channel(channel), h.show_link(*link));
                let what =
                    format!("{name} seq {seq} (message {intent}), stored at {at}, was not written to {to} in time");
                return broken("INV-14", *in_turn, what);
            }
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::scenario::fault::Kind;

    #[test]
    fn only_older_messages_that_keep_coming_put_it_off() {
        let due = |writes: &[(u64, u64)]| {
            let writes: Vec<_> = writes.iter().map(|(written, said)| (written * SEC, said * SEC)).collect();
            due_in_turn(&Troubles::of(&history(&[])), &writes, 10 * SEC) / SEC
        };
        assert_eq!(due(&[(11, 9)]), 15);
        assert_eq!(due(&[(14, 9), (16, 9), (19, 9)]), 18);
        assert_eq!(due(&[(14, 11), (16, 12)]), 15);
    }

    #[test]
    fn messages_are_written_soon_after_they_are_stored() {
        let told = |at: u64, more: &[(u64, Event)]| {
            let mut events = vec![(1, send(0)), (1, stored(0, 1)), (at, recv(0, 1)), (60, Event::Quiet)];
            events.extend_from_slice(more);
            events.sort_by_key(|(at, _)| *at);
            history(&events)
        };
        fine(check, &told(5, &[]), &log(1));
        broken_by(check, &told(9, &[]), &log(1), "INV-14");
        let mut stalled = told(9, &[]);
        stalled.faults.push((Kind::Stall, 2 * SEC, 6 * SEC));
        fine(check, &stalled, &log(1));
        assert_eq!(check(&told(9, &[(3, Event::Broken { link: 1 })]), &log(1)), Ok(0));
        let mut lags = told(9, &[]);
        (lags.outbound, lags.links[1].most_waiting) = ((10, 20), 15);
        assert_eq!(check(&lags, &log(1)), Ok(0));
    }
}
