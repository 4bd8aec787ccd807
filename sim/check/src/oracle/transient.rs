//! INV-12: what asks not to be stored is in no log, has seq 0 everywhere, and is written once.

use super::{Logs, broken, judgements};
use crate::history::payloads::tag;
use crate::history::{Event, History, Violation};
use std::collections::BTreeSet;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let passing = |intent: u32| h.intents[intent as usize].flags.no_persist();
    let mut judged = 0;
    for r in logs.iter().flatten() {
        let intent = tag(&r.payload).filter(|i| (*i as usize) < h.intents.len());
        if r.flags.no_persist() || intent.is_some_and(passing) {
            return broken(
                "INV-12",
                u64::MAX,
                format!("message {intent:?} asked not to be stored, and is seq {}", r.seq),
            );
        }
    }
    for j in judgements(h).into_iter().filter(|j| passing(j.intent)) {
        judged += 1;
        if j.seq != 0 {
            return broken(
                "INV-12",
                j.to,
                format!("message {} is not stored, and was answered with seq {}", j.intent, j.seq),
            );
        }
    }
    let mut written = BTreeSet::new();
    for (at, event) in &h.events {
        let Event::RecvOut { link, seq, id, intent, .. } = *event else { continue };
        if !passing(intent) {
            continue;
        }
        judged += 1;
        if seq != 0 || !written.insert((link, id)) {
            let what = format!("message {intent} is not stored: seq {seq}, written again to {}", h.show_link(link));
            return broken("INV-12", *at, what);
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::Wrongs;
    use wukong_proto::Flags;

    #[test]
    fn nothing_of_it_stays() {
        let told = |events: &[(u64, Event)]| {
            let mut h = history(events);
            h.intents[0].flags = Flags::NO_PERSIST;
            h
        };
        let zero =
            |seq| Event::RecvOut { link: 1, channel: 0, seq, id: 7, intent: 0, dup: false, wrong: Wrongs::default() };
        fine(check, &told(&[(1, send(0)), (2, ack(0, 0)), (2, zero(0))]), &[]);
        broken_by(check, &told(&[(1, send(0)), (2, ack(0, 1))]), &[], "INV-12");
        broken_by(check, &told(&[(2, zero(1))]), &[], "INV-12");
        broken_by(check, &told(&[(2, zero(0)), (62, zero(0))]), &[], "INV-12");
        broken_by(check, &told(&[(2, zero(0))]), &log(1), "INV-12");
    }
}
