//! Checks LOW-SPACE: no new message is stored while disk space is low.
//!
//! A message is new if it was first sent after every shard knew that space is low. Such a message must not be stored
//! until a shard learns that space is available again, or until the process restarts.

use super::{Logs, violation};
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut low_since = None;
    let mut first_sent: BTreeMap<u32, u64> = BTreeMap::new();
    let mut checked = 0;
    for (at, event) in &h.events {
        match *event {
            Event::DiskSpace { low } => low_since = low.then_some(*at),
            // The next process does not know that space is low until it is notified again.
            Event::Crash { .. } => low_since = None,
            Event::SendIn { intent, .. } => {
                first_sent.entry(intent).or_insert(*at);
                // A SEND at exactly `since` may have been handled before the low-space notification.
                checked += u64::from(low_since.is_some_and(|since| since < *at));
            }
            Event::Stored { intent, channel, seq, .. } => {
                let was_sent_after = |since: u64| first_sent.get(&intent).is_some_and(|sent| *sent > since);
                if low_since.is_some_and(was_sent_after) {
                    let message = format!(
                        "message {intent} was stored as {} seq {seq} during low disk space",
                        h.show_channel(channel)
                    );
                    return violation("LOW-SPACE", *at, message);
                }
            }
            _ => {}
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn new_messages_are_not_stored_while_space_is_low() {
        let low = |low| Event::DiskSpace { low };
        assert_events_pass(
            check,
            &[(1, send(0)), (2, low(true)), (3, stored(0, 1)), (4, send(1)), (5, low(false)), (6, stored(1, 2))],
            2,
        );
        assert_events_pass(
            check,
            &[(1, low(true)), (2, send(0)), (3, Event::Crash { node: 0, last_surviving_batch: 1 }), (4, stored(0, 1))],
            1,
        );
        assert_events_violate(check, &[(1, low(true)), (2, send(0)), (3, stored(0, 1))], 1, "LOW-SPACE");
    }
}
