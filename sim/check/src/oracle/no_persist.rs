//! Checks INV-12: a `no_persist` message is not in any log, has seq 0 in every frame and response, and is written to a
//! connection at most once.

use super::{Logs, observed_sends, violation};
use crate::history::payloads::tag;
use crate::history::{Event, History, Violation};
use std::collections::BTreeSet;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let is_no_persist = |intent: u32| h.intents[intent as usize].flags.no_persist();
    let mut checked = 0;
    for r in logs.iter().flatten() {
        let intent = tag(&r.payload).filter(|i| (*i as usize) < h.intents.len());
        if r.flags.no_persist() || intent.is_some_and(is_no_persist) {
            return violation("INV-12", u64::MAX, format!("no_persist message {intent:?} was stored as seq {}", r.seq));
        }
    }
    for send in observed_sends(h).into_iter().filter(|send| is_no_persist(send.intent)) {
        checked += 1;
        if send.seq != 0 {
            let message = format!("no_persist message {} was acked with seq {}", send.intent, send.seq);
            return violation("INV-12", send.to, message);
        }
    }
    let mut written = BTreeSet::new();
    for (at, event) in &h.events {
        let Event::RecvOut { conn, seq, id, intent, .. } = *event else { continue };
        if !is_no_persist(intent) {
            continue;
        }
        checked += 1;
        if seq != 0 || !written.insert((conn, id)) {
            let message =
                format!("no_persist message {intent} has a seq ({seq}) or is a duplicate on {}", h.show_conn(conn));
            return violation("INV-12", *at, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::ViolationFlags;
    use wukong_proto::Flags;

    #[test]
    fn no_persist_message_has_no_seq_and_is_not_stored_or_retried() {
        let history_with = |events: &[(u64, Event)]| {
            let mut h = history(events);
            h.intents[0].flags = Flags::NO_PERSIST;
            h
        };
        let recv_with_seq = |seq| Event::RecvOut {
            conn: 1,
            channel: 0,
            seq,
            id: 7,
            intent: 0,
            dup: false,
            violations: ViolationFlags::default(),
        };
        assert_passes(check, &history_with(&[(1, send(0)), (2, ack(0, 0)), (2, recv_with_seq(0))]), &[]);
        assert_violates(check, &history_with(&[(1, send(0)), (2, ack(0, 1))]), &[], "INV-12");
        assert_violates(check, &history_with(&[(2, recv_with_seq(1))]), &[], "INV-12");
        assert_violates(check, &history_with(&[(2, recv_with_seq(0)), (62, recv_with_seq(0))]), &[], "INV-12");
        assert_violates(check, &history_with(&[(2, recv_with_seq(0))]), &log(1), "INV-12");
    }
}
