//! Checks INV-42: the messages that one connection sends to one channel are stored in the order in which they were
//! sent.
//!
//! Any SEND of a message that was sent several times may be the one that stored it. Message B must therefore follow
//! message A in the log only if each SEND of B follows, on its connection, a SEND of A that certainly stored A or found
//! it stored.

use super::{Logs, violation};
use crate::history::{ChannelIx, ConnIx, Event, History, IntentIx, Violation};
use std::collections::BTreeMap;

/// The SENDs of one message on one connection.
#[derive(Default)]
struct Attempts {
    sends: u32,
    successes: u32,
    /// Number of SENDs that the check has passed so far.
    passed: u32,
}

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut attempts: BTreeMap<(ConnIx, IntentIx), Attempts> = BTreeMap::new();
    let mut send_counts: BTreeMap<IntentIx, u32> = BTreeMap::new();
    // The lowest seq of each message. A message without a `client_msg_no` is stored once for each SEND.
    let mut seqs: BTreeMap<IntentIx, u64> = BTreeMap::new();
    let is_in_log =
        |channel: u32, seq: u64, id| logs[channel as usize].get(seq as usize - 1).is_some_and(|r| r.message_id == id);
    for (_, event) in &h.events {
        match *event {
            Event::SendIn { conn, intent } => {
                attempts.entry((conn, intent)).or_default().sends += 1;
                *send_counts.entry(intent).or_default() += 1;
            }
            Event::AckOut { conn, intent, reason: 1, .. } => attempts.entry((conn, intent)).or_default().successes += 1,
            // Ignore rows that a crash has lost or a later leader has truncated.
            Event::Stored { channel, seq, intent, id, .. } if is_in_log(channel, seq, id) => {
                seqs.entry(intent).and_modify(|lowest| *lowest = seq.min(*lowest)).or_insert(seq);
            }
            _ => {}
        }
    }
    // By connection and channel: the newest message that is certainly stored before the next SEND, as `(seq, intent)`.
    let mut newest: BTreeMap<(ConnIx, ChannelIx), (u64, IntentIx)> = BTreeMap::new();
    // By message: the lowest entry of `newest` at any of its SENDs, with the time and the connection of that SEND.
    let mut predecessors: BTreeMap<IntentIx, ((u64, IntentIx), u64, ConnIx)> = BTreeMap::new();
    for (at, event) in &h.events {
        let Event::SendIn { conn, intent } = *event else { continue };
        let (Some(channel), Some(seq)) = (h.intents[intent as usize].channel, seqs.get(&intent)) else { continue };
        let previous = newest.entry((conn, channel)).or_default();
        let predecessor = (*previous, *at, conn);
        predecessors.entry(intent).and_modify(|lowest| *lowest = predecessor.min(*lowest)).or_insert(predecessor);
        let own = attempts.entry((conn, intent)).or_default();
        own.passed += 1;
        // If more SENDs succeeded than remain, one of the passed SENDs has succeeded.
        if send_counts[&intent] == 1 || own.successes > own.sends - own.passed {
            *previous = (*previous).max((*seq, intent));
        }
    }
    for (intent, ((previous_seq, previous), at, conn)) in &predecessors {
        let seq = seqs[intent];
        if seq < *previous_seq {
            let conn = h.show_conn(*conn);
            let message = format!(
                "message {previous} was sent before message {intent} on {conn}, but has seq {previous_seq}, after {seq}"
            );
            return violation("INV-42", *at, message);
        }
    }
    Ok(predecessors.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn sends_of_one_connection_are_stored_in_order() {
        assert_events_pass(check, &[(1, send(0)), (1, send(1)), (2, stored(0, 1)), (2, stored(1, 2))], 2);
        assert_events_violate(check, &[(1, send(0)), (1, send(1)), (2, stored(1, 1)), (2, stored(0, 2))], 2, "INV-42");
    }

    #[test]
    fn resent_message_is_ordered_by_the_send_that_stored_it() {
        let swapped = [(2, stored(1, 1)), (2, stored(0, 2))];
        // Both SENDs of message 1 follow message 0.
        let sends = [(1, send(0)), (1, send(1)), (1, send(1))];
        assert_events_violate(check, &[&sends[..], &swapped[..]].concat(), 2, "INV-42");
        // Both SENDs of message 0 succeeded, so the first one stored it.
        let (sends, acks) = ([(1, send(0)), (1, send(1)), (1, send(0))], [(3, ack(0, 2)); 2]);
        assert_events_violate(check, &[&sends[..], &swapped[..], &acks[..]].concat(), 2, "INV-42");
        // The first SEND of message 0 may have failed.
        let with_resend = [(1, send(0)), (1, send(1)), (2, stored(1, 1)), (3, send(0)), (4, stored(0, 2))];
        assert_events_pass(check, &with_resend, 2);
    }
}
