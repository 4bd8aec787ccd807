//! INV-14: every stored message is written to every connection of its recipients that was open all the time; one that is not stored too,
//! if nothing goes wrong meanwhile.

use super::{LinksByUser, Logs, Spans, broken, first_read, recipient, spans};
use crate::clock::SEC;
use crate::history::troubles::Troubles;
use crate::history::{Event, History, LinkIx, Violation};
use std::collections::{BTreeMap, BTreeSet};

/// After faults stop, a message is delivered within this.
const WITHIN: u64 = 5 * SEC;

/// A message that somebody must have been given.
struct Due {
    at: u64,
    intent: u32,
    channel: u32,
    /// 0: not stored.
    seq: u64,
}

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let troubles = Troubles::of(h);
    let s = spans(h);
    let first = first_read(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let mut stored: BTreeMap<(u32, u64), (u64, u32)> = BTreeMap::new();
    let mut passing: Vec<(u64, u32)> = Vec::new();
    let mut received: BTreeSet<(LinkIx, u32)> = BTreeSet::new();
    let mut origins: BTreeSet<(LinkIx, u32)> = BTreeSet::new();
    let mut quiet = None;
    let kept = |channel: u32, seq: u64, id: i64| {
        let row = logs.get(channel as usize).and_then(|log| log.get(seq as usize - 1));
        row.is_some_and(|row| row.message_id == id)
    };
    for (at, event) in &h.events {
        match *event {
            // A leader that is cut off writes rows, too, which it will cut.
            Event::Stored { channel, seq, intent, id, .. } if kept(channel, seq, id) => {
                stored.entry((channel, seq)).or_insert((*at, intent));
            }
            Event::AckOut { intent, reason: 1, .. } if h.intents[intent as usize].flags.no_persist() => {
                passing.push((*at, intent));
            }
            Event::RecvOut { link, intent, .. } => {
                received.insert((link, intent));
            }
            Event::SendIn { link, intent } => {
                origins.insert((link, intent));
            }
            Event::Quiet => quiet = Some(*at),
            _ => {}
        }
    }
    // A run that was stopped before its quiet phase says nothing.
    let Some(quiet) = quiet else { return Ok(0) };
    let dues = stored.into_iter().map(|((channel, seq), (at, intent))| Due { at, intent, channel, seq });
    let calm = passing
        .into_iter()
        .filter(|(at, _)| h.calm && !troubles.shaken(*at, at + WITHIN))
        .filter_map(|(at, intent)| Some(Due { at, intent, channel: h.intents[intent as usize].channel?, seq: 0 }));
    let links = LinksByUser::of(h);
    let mut judged = 0;
    for due in dues.chain(calm) {
        // What has a lifetime may be over before it is written.
        if due.at.max(quiet) + WITHIN > end || h.intents[due.intent as usize].expire > 0 {
            continue;
        }
        let from = first[due.intent as usize].min(due.at);
        let open = links.candidates(h, due.intent).into_iter().filter(|l| s.ended[*l as usize].is_none());
        for link in open.filter(|l| !origins.contains(&(*l, due.intent))) {
            if !reaches(h, &s, &due, link, from, end) {
                continue;
            }
            judged += 1;
            if !received.contains(&(link, due.intent)) {
                let name = h.show_channel(due.channel);
                let what = format!(
                    "{name} seq {} (message {}), stored at {}, was never written to {}",
                    due.seq,
                    due.intent,
                    due.at,
                    h.show_link(link)
                );
                return broken("INV-14", due.at, what);
            }
        }
    }
    Ok(judged)
}

/// The connection was there before the message was, and its user is among the recipients all the time. What is not stored is for
/// those who are there before it is sent, and do not lag. A lagging one gets everything else: late, or it is closed.
fn reaches(h: &History, s: &Spans, due: &Due, link: LinkIx, from: u64, end: u64) -> bool {
    let since = if due.seq == 0 { from } else { due.at };
    let user = h.links[link as usize].user;
    let able = due.seq > 0 || !h.lagged(link);
    able && s.connected[link as usize].is_some_and(|c| c < since)
        && recipient(h, due.intent, user, from, end).certainly()
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::ListChange;
    use wukong_proto::Flags;

    const END: (u64, Event) = (20, Event::Boot { incarnation: 1 });
    const QUIET: (u64, Event) = (3, Event::Quiet);

    #[test]
    fn open_connections_receive_everything() {
        good(check, &[(1, send(0)), (1, stored(0, 1)), (2, recv(0, 1)), QUIET, END], 1);
        bad(check, &[(1, send(0)), (1, stored(0, 1)), QUIET, END], 1, "INV-14");
        let broken = (2, Event::Broken { link: 1 });
        assert_eq!(check(&history(&[(1, send(0)), (1, stored(0, 1)), broken, QUIET, END]), &log(1)), Ok(0));
    }

    #[test]
    fn members_receive_and_others_need_not() {
        let told = |leaves: bool| {
            let mut h = history(&[
                (2, send(0)),
                (2, Event::Stored { channel: 1, seq: 1, intent: 0, id: 100, node: 0 }),
                QUIET,
                END,
            ]);
            group(&mut h);
            if leaves {
                members(&mut h, 2, 4, ListChange::Remove(vec!["b".into()]));
            }
            h
        };
        let logs = vec![Vec::new(), log(1).remove(0)];
        broken_by(check, &told(false), &logs, "INV-14");
        assert_eq!(check(&told(true), &logs), Ok(0));
    }

    #[test]
    fn who_lags_catches_up_with_what_is_stored() {
        let frozen = |on| Event::Frozen { link: 1, on };
        let told = |more: &[(u64, Event)]| {
            let mut events = vec![(1, frozen(true)), (1, send(0)), (1, stored(0, 1)), (3, frozen(false)), QUIET];
            events.extend_from_slice(more);
            events.push(END);
            let mut h = history(&events);
            (h.outbound, h.links[1].most_waiting) = ((10, 20), 15);
            h
        };
        fine(check, &told(&[(4, recv(0, 1))]), &log(1));
        broken_by(check, &told(&[]), &log(1), "INV-14");
        let mut passing = told(&[(4, ack(0, 0))]);
        (passing.calm, passing.intents[0].flags) = (true, Flags::NO_PERSIST);
        assert_eq!(check(&passing, &log(0)), Ok(0));
        passing.links[1].most_waiting = 10;
        broken_by(check, &passing, &log(0), "INV-14");
    }

    #[test]
    fn what_passes_is_lost_by_faults_alone() {
        let mut h = history(&[(1, send(0)), (2, ack(0, 0)), QUIET, END]);
        h.intents[0].flags = Flags::NO_PERSIST;
        assert_eq!(check(&h, &log(0)), Ok(0));
        h.calm = true;
        broken_by(check, &h, &log(0), "INV-14");
    }
}
