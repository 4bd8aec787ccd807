//! Checks INV-10: all successful responses for the same deduplication key (channel, sender and `client_msg_no`) have
//! the same message id and seq.
//!
//! `no_persist` messages and messages with an empty `client_msg_no` are not checked.

use super::{Logs, ObservedSend, observed_sends, violation};
use crate::history::{History, Violation};
use std::collections::BTreeMap;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut first_acks = BTreeMap::new();
    let mut checked = 0;
    for ObservedSend { intent, id, seq, to: at, .. } in
        observed_sends(h).into_iter().filter(|send| send.reason == Some(1))
    {
        let i = &h.intents[intent as usize];
        if i.msg_no.is_empty() || i.flags.no_persist() {
            continue;
        }
        checked += 1;
        let first = *first_acks.entry((i.channel, i.from, &i.msg_no)).or_insert((intent, id, seq));
        if first != (intent, id, seq) {
            let message =
                format!("{}: acked as (intent, id, seq) {first:?}, then as {:?}", i.msg_no, (intent, id, seq));
            return violation("INV-10", at, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn acks_for_same_key_name_same_message() {
        assert_events_pass(check, &[(1, ack(0, 1)), (2, ack(0, 1)), (3, ack(1, 2))], 2);
        assert_events_violate(check, &[(1, ack(0, 1)), (2, ack(0, 2))], 2, "INV-10");
    }
}
