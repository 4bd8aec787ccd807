//! Checks INV-11: no two messages have the same id, even across restarts and clocks that jump backward.

use super::{Logs, violation};
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut positions = BTreeMap::new();
    let rows = (0..).zip(logs).flat_map(|(channel, log)| log.iter().map(move |r| (channel, r)));
    let stored = rows.map(|(channel, r)| (u64::MAX, r.message_id, channel, r.seq));
    let sent_to_clients = h.events.iter().filter_map(|(at, event)| match *event {
        Event::RecvOut { channel, seq, id, .. } => Some((*at, id, channel, seq)),
        Event::AckOut { intent, id, seq, reason: 1, .. } => Some((*at, id, h.intents[intent as usize].channel?, seq)),
        _ => None,
    });
    let mut checked = 0;
    for (at, id, channel, seq) in stored.chain(sent_to_clients) {
        checked += 1;
        let first = *positions.entry(id).or_insert((channel, seq));
        if first != (channel, seq) {
            let a = h.show_channel(first.0);
            let b = h.show_channel(channel);
            return violation("INV-11", at, format!("id {id} is used by both {a} seq {} and {b} seq {seq}", first.1));
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn message_ids_are_unique() {
        assert_events_pass(check, &[(1, recv(0, 1))], 2);
        let mut duplicated = log(2);
        duplicated[0][1].message_id = 100;
        assert_eq!(check(&history(&[]), &duplicated).unwrap_err().invariant, "INV-11");
    }
}
