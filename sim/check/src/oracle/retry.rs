//! INV-18 and INV-19: a RECV is repeated at most five times, a minute apart, not after its RECVACK, and until it comes.

use super::{Logs, broken, first_read};
use crate::clock::SEC;
use crate::history::troubles::Troubles;
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::config::UserLimits;
use wukong_api::limits::{REPEAT_PACE, RETRY_EVERY, UNACKED_BYTES_MAX, UNACKED_MAX};

const EVERY: u64 = 60 * SEC;
const TIMES: u32 = 6;
/// All replicas know within this that a message was handed on.
const RECORDED: u64 = 60 * SEC;

#[derive(Default)]
struct Track {
    times: u32,
    first: u64,
    intent: u32,
    last: u64,
    acked: Option<u64>,
    /// A SEND that came behind its RECVACK was answered.
    read: Option<u64>,
    /// The connection had room to keep it, even if it had acknowledged nothing (semantics 5.7.4).
    kept: bool,
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let troubles = Troubles::of(h);
    let slack = SEC + h.pause_max;
    // Where users may send little, what they acknowledge waits behind their SENDs: only the answer to a later one says that it was read.
    let paced = h.pace != UserLimits::default();
    // What waits for a client that does not read is repeated by the clock, not by the write.
    let frozen = super::spans(h).frozen;
    let mut tracks: BTreeMap<(u32, i64), Track> = BTreeMap::new();
    let first = first_read(h);
    let mut judged = 0;
    let mut held: BTreeMap<u32, (usize, usize)> = BTreeMap::new();
    // The RECVACKs of a link since its last SEND, and those that came just before a SEND.
    let mut latest: BTreeMap<u32, Vec<i64>> = BTreeMap::new();
    let mut before: BTreeMap<(u32, u32), Vec<i64>> = BTreeMap::new();
    for (at, event) in &h.events {
        match *event {
            Event::RecvAckIn { link, id } => {
                if let Some(t) = tracks.get_mut(&(link, id)) {
                    t.acked.get_or_insert(*at);
                    latest.entry(link).or_default().push(id);
                }
            }
            Event::SendIn { link, intent } if paced => {
                before.entry((link, intent)).or_insert_with(|| latest.remove(&link).unwrap_or_default());
            }
            Event::AckOut { link, intent, .. } => {
                for id in before.get_mut(&(link, intent)).map(std::mem::take).unwrap_or_default() {
                    tracks.entry((link, id)).or_default().read.get_or_insert(*at);
                }
            }
            Event::RecvOut { link, id, seq, channel, intent, dup, .. } => {
                judged += 1;
                let t = tracks.entry((link, id)).or_default();
                t.times += 1;
                if t.times == 1 {
                    (t.first, t.intent) = (*at, intent);
                    let (count, bytes) = held.entry(link).or_default();
                    *count += 1;
                    *bytes += h.intents.get(intent as usize).map_or(0, |i| i.bytes as usize);
                    t.kept = *count <= UNACKED_MAX && *bytes <= UNACKED_BYTES_MAX;
                }
                let name = || format!("{} seq {seq} on {}", h.show_channel(channel), h.show_link(link));
                // A push whose acceptance was lost with a link or a leader is made again, whatever the connection has had.
                if dup && troubles.shaken(first[intent as usize].min(t.first), (*at).min(t.first + RECORDED)) {
                    t.last = *at;
                    continue;
                }
                if t.times > TIMES {
                    return broken("INV-18", *at, format!("{}: transmission {}", name(), t.times));
                }
                let early = t.times > 1 && at + slack < t.last + EVERY && !frozen[link as usize];
                if early {
                    return broken(
                        "INV-18",
                        *at,
                        format!("{}: repeated after {} ms", name(), (at - t.last) / 1_000_000),
                    );
                }
                let read = if paced { t.read } else { t.acked };
                if read.is_some_and(|read| *at > read + slack) {
                    return broken("INV-18", *at, format!("{}: repeated after its RECVACK was processed", name()));
                }
                t.last = *at;
            }
            _ => {}
        }
    }
    let s = super::spans(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    for ((link, id), t) in &tracks {
        let lasting = h.intents.get(t.intent as usize).is_some_and(|i| !i.flags.no_persist() && i.expire == 0);
        // Clients that do not read hear nothing anyway.
        let reads = !frozen[*link as usize] && !h.lagged(*link);
        if !lasting || t.acked.is_some() || !reads || !t.kept {
            continue;
        }
        let until = s.ended[*link as usize].unwrap_or(end);
        // A connection that is on its way out hears nothing new, for up to ten seconds.
        let due =
            |waited| 1 + until.saturating_sub(t.first + slack + 12 * SEC + waited) / RETRY_EVERY.as_nanos() as u64;
        let lacks = |waited| u64::from(t.times) < due(waited).min(u64::from(TIMES));
        if lacks(0) && lacks(behind_others(h, *link, t.first)) {
            let what = format!(
                "message id {id}: written {} times to {} in {} s",
                t.times,
                h.show_link(*link),
                (until - t.first) / SEC
            );
            return broken("INV-19", until, what);
        }
    }
    Ok(judged)
}

/// How long a RECV that was first written then may have waited behind others of its connection, which are repeated at a pace.
fn behind_others(h: &History, of: u32, first: u64) -> u64 {
    let (pace, due) = (REPEAT_PACE.as_nanos() as u64, first + RETRY_EVERY.as_nanos() as u64);
    let repeats = h
        .events
        .iter()
        .filter(|(at, event)| *at >= due && matches!(*event, Event::RecvOut { link, dup: true, .. } if link == of));
    let gaps = repeats.clone().zip(repeats.skip(1)).map(|((before, _), (at, _))| at - before);
    gaps.filter(|gap| gap.abs_diff(pace) < pace / 10).sum()
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn repetitions_are_bounded() {
        let ack_in = Event::RecvAckIn { link: 1, id: 100 };
        good(check, &[(1, recv(0, 1)), (61, recv(0, 1)), (62, ack_in)], 1);
        bad(check, &[(1, recv(0, 1)), (50, recv(0, 1))], 1, "INV-18");
        bad(check, &[(1, recv(0, 1)), (2, ack_in), (61, recv(0, 1))], 1, "INV-18");
        let paced = |answered| {
            let answer = Event::AckOut { link: 1, intent: 0, id: 101, seq: 2, reason: 1, wrong: Default::default() };
            let mut events = [
                (1, recv(0, 1)),
                (2, ack_in),
                (2, Event::SendIn { link: 1, intent: 0 }),
                (answered, answer),
                (61, recv(0, 1)),
            ];
            events.sort_by_key(|(at, _)| *at);
            let mut h = history(&events);
            h.pace.messages = 1;
            h
        };
        fine(check, &paced(62), &log(1));
        broken_by(check, &paced(3), &log(1), "INV-18");
        let seven: Vec<_> = (0..7).map(|i| (60 * i, recv(0, 1))).collect();
        good(check, &seven[..6], 1);
        bad(check, &seven, 1, "INV-18");
        bad(check, &[(1, recv(0, 1)), (100, Event::Quiet)], 1, "INV-19");
    }

    #[test]
    fn a_repetition_waits_only_while_others_go_at_their_pace() {
        let behind = |others: u64, gap_ms: u64| {
            let mut h = history(&[(1, recv(0, 1)), (100, Event::Quiet)]);
            let other = |n: u64| {
                let (id, wrong) = (1_000 + n as i64, Default::default());
                let event = Event::RecvOut { link: 1, channel: 0, seq: 1, id, intent: 0, dup: true, wrong };
                (66 * SEC + n * gap_ms * SEC / 1_000, event)
            };
            h.events.extend((0..others).map(other));
            h.events.sort_by_key(|(at, _)| *at);
            h
        };
        fine(check, &behind(600, 50), &log(1));
        broken_by(check, &behind(100, 50), &log(1), "INV-19");
        broken_by(check, &behind(300, 100), &log(1), "INV-19");
    }
}
