//! Checks INV-42: the messages that one connection sends to one channel are stored in the order in which they were
//! sent. Messages that were sent more than once are not checked.

use super::{Logs, violation};
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut send_counts: BTreeMap<u32, u32> = BTreeMap::new();
    let mut stored: BTreeMap<u32, u64> = BTreeMap::new();
    let is_in_log =
        |channel: u32, seq: u64, id| logs[channel as usize].get(seq as usize - 1).is_some_and(|r| r.message_id == id);
    for (_, event) in &h.events {
        match *event {
            Event::SendIn { intent, .. } => *send_counts.entry(intent).or_default() += 1,
            // Ignore rows that are not in the final log. A partitioned leader writes rows that are truncated later,
            // although the sender's connection stays open.
            Event::Stored { channel, seq, id, .. } if h.is_cluster() && !is_in_log(channel, seq, id) => {}
            // A message can be written again after a crash lost its row. Only the last write counts.
            Event::Stored { intent, seq, .. } => {
                stored.insert(intent, seq);
            }
            _ => {}
        }
    }
    let mut last: BTreeMap<(u32, u32), (u64, u32)> = BTreeMap::new();
    let mut checked = 0;
    for (at, event) in &h.events {
        let Event::SendIn { conn, intent } = *event else { continue };
        let (Some(channel), Some(seq)) = (h.intents[intent as usize].channel, stored.get(&intent)) else {
            continue;
        };
        if send_counts.get(&intent) != Some(&1) {
            continue;
        }
        checked += 1;
        let previous = last.entry((conn, channel)).or_insert((0, intent));
        if *seq <= previous.0 {
            let message = format!(
                "{}: message {} was sent before message {intent} on {}, but has seq {}, after seq {seq}",
                h.show_channel(channel),
                previous.1,
                h.show_conn(conn),
                previous.0
            );
            return violation("INV-42", *at, message);
        }
        *previous = (*seq, intent);
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn sends_of_one_connection_are_stored_in_order() {
        assert_events_pass(check, &[(1, send(0)), (1, send(1)), (2, stored(0, 1)), (2, stored(1, 2))], 2);
        assert_events_violate(check, &[(1, send(0)), (1, send(1)), (2, stored(1, 1)), (2, stored(0, 2))], 2, "INV-42");
        // A message that was resent may be stored out of order.
        let with_resend = [(1, send(0)), (1, send(1)), (2, stored(1, 1)), (3, send(0)), (4, stored(0, 2))];
        assert_events_pass(check, &with_resend, 2);
    }
}
