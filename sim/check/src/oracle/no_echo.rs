//! Checks INV-16: the connection that sent a message never receives it.

use super::{Logs, violation};
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    // By message (intent): the sending connection. It is `None` if the client sent the message on several connections,
    // because the oracle then cannot tell which SEND was stored.
    let mut origin: BTreeMap<u32, Option<u32>> = BTreeMap::new();
    for (_, event) in &h.events {
        if let Event::SendIn { conn, intent } = *event {
            origin.entry(intent).and_modify(|o| *o = o.filter(|first_conn| *first_conn == conn)).or_insert(Some(conn));
        }
    }
    let mut checked = 0;
    for (at, event) in &h.events {
        let Event::RecvOut { conn, intent, channel, seq, .. } = *event else { continue };
        checked += 1;
        if origin.get(&intent) == Some(&Some(conn)) {
            let message = format!("{} seq {seq} was echoed to {}", h.show_channel(channel), h.show_conn(conn));
            return violation("INV-16", *at, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn sending_connection_gets_no_echo() {
        assert_events_pass(check, &[(1, send(0)), (2, recv(0, 1))], 1);
        let other = Event::SendIn { conn: 1, intent: 0 };
        assert_events_violate(check, &[(1, other), (2, recv(0, 1))], 1, "INV-16");
        assert_events_pass(check, &[(1, send(0)), (1, other), (2, recv(0, 1))], 1);
    }
}
