//! Checks the shutdown rule of INV-18: if a process stored a message or distributed it (pushed it to its recipients)
//! and then shut down gracefully, the next process does not redeliver that message.
//!
//! The DUP flag marks a redelivery, so the first RECV of such a message on a connection must not have that flag.
//!
//! Redelivery is allowed in these cases:
//!
//! - One process crashes, and the next one shuts down gracefully before it has distributed the messages of the first.
//! - The process loses the leadership of the channel's slot before it exits. Only a leader distributes messages.

use super::{Logs, violation};
use crate::history::{ConnIx, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};

/// The current process of a node.
#[derive(Clone, Copy, Default)]
struct Incarnation {
    /// Number of earlier processes of the node.
    number: u32,
    /// Whether the previous process shut down gracefully, with nothing left to distribute.
    after_clean_shutdown: bool,
    /// The time at which the previous process exited.
    previous_exit_at: u64,
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    // By message id: the node and incarnation that last stored or distributed the message, and the time.
    let mut last_handled_by: BTreeMap<i64, (u8, u32, u64)> = BTreeMap::new();
    // The connection and message id of each RECV that the current processes have written.
    let mut written: BTreeSet<(ConnIx, i64)> = BTreeSet::new();
    let mut incarnations: BTreeMap<u8, Incarnation> = BTreeMap::new();
    let mut drained = false;
    let mut checked = 0;
    for (at, event) in &h.events {
        match *event {
            Event::Stored { id, node, .. } => {
                last_handled_by.insert(id, (node, incarnations.entry(node).or_default().number, *at));
            }
            Event::Drained => drained = true,
            // `Crash` is recorded for every process exit. After a clean shutdown, `Drained` precedes it.
            Event::Crash { node, .. } => {
                let incarnation = incarnations.entry(node).or_default();
                incarnation.after_clean_shutdown = std::mem::take(&mut drained);
                incarnation.number += 1;
                incarnation.previous_exit_at = *at;
                checked += u64::from(incarnation.after_clean_shutdown);
                written.retain(|(conn, _)| h.conns[*conn as usize].node() != node);
            }
            Event::RecvOut { conn, channel, seq, id, dup, .. } if seq > 0 => {
                let node = h.conns[conn as usize].node();
                let incarnation = *incarnations.entry(node).or_default();
                let is_first = written.insert((conn, id));
                let previous = last_handled_by.insert(id, (node, incarnation.number, *at));
                let Some((previous_node, number, handled_at)) = previous else { continue };
                let until_exit = handled_at..incarnation.previous_exit_at;
                let leader_changes = || h.leader_changes_of(h.slot(&h.channels[channel as usize].key.id));
                if incarnation.after_clean_shutdown
                    && is_first
                    && dup
                    && (previous_node, number + 1) == (node, incarnation.number)
                    // Another leader may redeliver the message, regardless of how this node shut down.
                    && leader_changes().all(|(changed_at, leader, _)| leader == node || changed_at > *at)
                    && !leader_changes().any(|(at, _, gained)| !gained && until_exit.contains(&at))
                    // A paused shard can write a RECV after the process has lost the leadership.
                    && leader_changes().rfind(|(at, ..)| *at < handled_at).is_none_or(|(.., gained)| gained)
                {
                    let channel = h.show_channel(channel);
                    let conn = h.show_conn(conn);
                    let message = format!("{channel} seq {seq} was redelivered to {conn} after a graceful shutdown");
                    return violation("INV-18", *at, message);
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

    const CRASH: (u64, Event) = (4, Event::Crash { node: 0, last_surviving_batch: 9 });

    fn redelivery(at: u64) -> (u64, Event) {
        let Event::RecvOut { conn, channel, seq, id, intent, violations, .. } = recv(0, 1) else { unreachable!() };
        (at, Event::RecvOut { conn, channel, seq, id, intent, violations, dup: true })
    }

    #[test]
    fn recv_written_after_the_loss_of_leadership_may_be_redelivered() {
        for is_leading in [false, true] {
            let mut h = history(&[(0, stored(0, 1)), (2, recv(0, 1)), (3, Event::Drained), CRASH, redelivery(5)]);
            let slot = h.slot(&h.channels[0].key.id);
            h.leader_changes.push((1, slot, 0, is_leading));
            assert_eq!(check(&h, &log(1)).is_err(), is_leading);
        }
    }

    #[test]
    fn redelivery_is_allowed_only_after_crash() {
        let drained = (3, Event::Drained);
        assert_events_pass(check, &[(1, stored(0, 1)), (2, recv(0, 1)), drained, CRASH], 1);
        assert_events_violate(check, &[(1, stored(0, 1)), (2, recv(0, 1)), drained, CRASH, redelivery(5)], 1, "INV-18");
        // Allowed: a retry of an unacknowledged RECV, and a message that the same process stored.
        assert_events_pass(check, &[(1, stored(0, 1)), drained, CRASH, (5, recv(0, 1)), redelivery(70)], 1);
        assert_events_pass(check, &[drained, CRASH, (5, stored(0, 1)), redelivery(6)], 1);
        // Allowed: the first process crashed, and the second one shut down before it could distribute the message.
        assert_events_pass(check, &[(1, stored(0, 1)), (2, recv(0, 1)), CRASH, drained, CRASH, redelivery(5)], 1);
        assert_events_violate(
            check,
            &[(1, stored(0, 1)), CRASH, (4, recv(0, 1)), drained, CRASH, redelivery(5)],
            1,
            "INV-18",
        );
        assert_eq!(check(&history(&[(1, stored(0, 1)), (2, recv(0, 1)), CRASH, redelivery(5)]), &log(1)), Ok(0));
    }
}
