//! INV-7 and INV-8: one SENDACK per SEND within ten seconds, and in seq order per channel on one connection.

use super::{Logs, broken, open_at, spans};
use crate::clock::SEC;
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::config::UserLimits;
use wukong_api::limits::{OWED_BYTES_MAX, PACE_PAUSE_MAX};

const OWED: u64 = 10 * SEC;
/// The ten seconds run from the decoding of a SEND, which nobody outside sees: a shard that is pressed reads less. With
/// no more than this unanswered in all, it has no reason to, unless users may send little, or a connection has as many bytes
/// unanswered as it may.
const EASY: usize = 200;
/// Under pressure an answer may be as late as this.
const PRESSED: u64 = 60 * SEC;

/// SENDs on their way: those of an intent on a connection, each with the time by which it must be answered.
#[derive(Default)]
struct Owed {
    due: BTreeMap<(u32, u32), (Vec<u64>, usize)>,
    /// Unanswered per connection, and in all.
    open: BTreeMap<u32, usize>,
    total: usize,
    /// Their bytes per connection.
    bytes: BTreeMap<u32, usize>,
}

impl Owed {
    fn sent(&mut self, link: u32, intent: u32, from: u64, slack: u64, paced: bool) {
        let open = self.open.entry(link).or_default();
        *open += 1;
        self.total += 1;
        // Of somebody beyond their limits one SEND passes at least in each pause.
        let turns = if paced { *open as u64 * PACE_PAUSE_MAX.as_nanos() as u64 } else { 0 };
        let full = self.bytes.get(&link).is_some_and(|bytes| *bytes >= OWED_BYTES_MAX);
        let within = turns + if self.total <= EASY && !paced && !full { OWED } else { PRESSED };
        self.due.entry((link, intent)).or_default().0.push(from + within + slack);
    }

    /// When the answer was due; none when nothing was asked.
    fn answered(&mut self, link: u32, intent: u32) -> Option<u64> {
        if let Some(n) = self.open.get_mut(&link).filter(|n| **n > 0) {
            *n -= 1;
            self.total -= 1;
        }
        let (due, answered) = self.due.get_mut(&(link, intent))?;
        let at = due.get(*answered).copied();
        *answered += 1;
        at
    }

    fn ended(&mut self, link: u32) {
        self.total -= self.open.remove(&link).unwrap_or_default();
    }
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let s = spans(h);
    let slack = 2 * SEC + h.pause_max;
    let paced = h.pace != UserLimits::default();
    let end = h.events.last().map_or(0, |(at, _)| *at);
    // Encrypted, a payload is a third longer.
    let size = |intent: u32| h.intents[intent as usize].bytes as usize * 4 / 3;
    let mut owed = Owed::default();
    let mut attempts: BTreeMap<u32, u32> = BTreeMap::new();
    let mut last: BTreeMap<(u32, u32), u64> = BTreeMap::new();
    let anew = crate::generations::stored_anew(h);
    let mut judged = 0;
    for (at, event) in &h.events {
        match *event {
            Event::SendIn { link, intent } => {
                let from = (*at).max(s.connected[link as usize].unwrap_or(0));
                owed.sent(link, intent, from, slack, paced);
                *owed.bytes.entry(link).or_default() += size(intent);
                *attempts.entry(intent).or_default() += 1;
            }
            Event::CloseOut { link, .. } | Event::Broken { link } => owed.ended(link),
            Event::AckOut { link, intent, id, seq, reason, .. } => {
                judged += 1;
                owed.bytes.entry(link).and_modify(|bytes| *bytes = bytes.saturating_sub(size(intent)));
                let Some(due) = owed.answered(link, intent) else {
                    let what = format!("intent {intent} on {}: more SENDACKs than SENDs", h.show_link(link));
                    return broken("INV-7", *at, what);
                };
                if *at > due && !s.frozen[link as usize] {
                    let late = (at - due) / SEC;
                    let what = format!("intent {intent} on {}: answered {late} s after it was due", h.show_link(link));
                    return broken("INV-7", *at, what);
                }
                let i = &h.intents[intent as usize];
                let channel = i.channel.filter(|_| !i.flags.no_persist()).map(|c| h.generation(c, id));
                let once = attempts.get(&intent) == Some(&1) && !anew.contains(&intent);
                if let (1, Some(channel), true) = (reason, channel, once) {
                    let before = last.entry((link, channel)).or_default();
                    if seq <= *before {
                        let name = h.show_channel(channel);
                        let what = format!("{name} on {}: SENDACK seq {seq} after {before}", h.show_link(link));
                        return broken("INV-8", *at, what);
                    }
                    *before = seq;
                }
            }
            _ => {}
        }
    }
    for ((link, intent), (due, answered)) in &owed.due {
        let Some(due) = due.get(*answered).copied() else { continue };
        if s.connected[*link as usize].is_some() && due < end && open_at(&s, *link, due) && !s.frozen[*link as usize] {
            let what = format!("intent {intent} on {}: never answered", h.show_link(*link));
            return broken("INV-7", due, what);
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn every_send_is_answered_once_and_in_time() {
        good(check, &[(1, send(0)), (2, ack(0, 1)), (30, Event::Quiet)], 1);
        good(
            check,
            &[(1, send(0)), (2, ack(0, 1)), (3, send(1)), (4, Event::Broken { link: 0 }), (30, Event::Quiet)],
            1,
        );
        bad(check, &[(1, send(0)), (2, ack(0, 1)), (2, ack(0, 1))], 1, "INV-7");
        bad(check, &[(1, send(0)), (30, Event::Quiet)], 1, "INV-7");
        bad(check, &[(1, send(0)), (20, ack(0, 1))], 1, "INV-7");
    }

    #[test]
    fn answers_follow_the_order_of_the_log() {
        good(check, &[(1, send(0)), (1, send(1)), (2, ack(0, 1)), (2, ack(1, 2))], 2);
        bad(check, &[(1, send(0)), (1, send(1)), (2, ack(1, 2)), (2, ack(0, 1))], 2, "INV-8");
        // A repetition is answered from memory or disk, whenever it comes.
        good(check, &[(1, send(0)), (1, send(1)), (2, send(0)), (2, ack(1, 2)), (2, ack(0, 1)), (2, ack(0, 1))], 2);
    }
}
