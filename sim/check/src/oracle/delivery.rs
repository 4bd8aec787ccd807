//! Checks INV-14: every stored message is written to every connection of its recipients, except the connection that
//! sent it. Only connections that logged in before the message was stored and stayed open to the end of the run are
//! checked. Messages with an expiry are not checked.
//!
//! A `no_persist` message must be delivered too, unless a fault touches its channel or the connection. The
//! `delivery_latency` oracle checks the timing.

use super::{Cases, ConnLifetimes, ConnsByUser, Logs, conn_lifetimes, first_read_times, must_be_pushed, violation};
use crate::clock::SEC;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{ConnIx, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum time to deliver a message after faults have stopped, in nanoseconds.
const DELIVERY_TIMEOUT: u64 = 5 * SEC;

/// A message that must have been delivered to its recipients.
struct ExpectedDelivery {
    /// Time at which the message was stored, or acknowledged if it is a `no_persist` message.
    at: u64,
    /// Index of the message in `History::intents`.
    intent: u32,
    channel: u32,
    /// Seq in the channel's log, or 0 for a `no_persist` message.
    seq: u64,
}

pub fn check(h: &History, logs: &Logs) -> Result<Cases, Violation> {
    let faults = ScopedFaults::new(h);
    let lifetimes = conn_lifetimes(h);
    let first_read_at = first_read_times(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let mut stored: BTreeMap<(u32, u64), (u64, u32)> = BTreeMap::new();
    let mut no_persist: Vec<(u64, u32)> = Vec::new();
    let mut received: BTreeSet<(ConnIx, u32)> = BTreeSet::new();
    let mut sender_conns: BTreeSet<(ConnIx, u32)> = BTreeSet::new();
    let mut recovery_start = None;
    let is_in_log = |channel: u32, seq: u64, id: i64| {
        let row = logs.get(channel as usize).and_then(|log| log.get(seq as usize - 1));
        row.is_some_and(|row| row.message_id == id)
    };
    for (at, event) in &h.events {
        match *event {
            // A partitioned leader can write log rows that are truncated later. Count only the rows in the final log.
            Event::Stored { channel, seq, intent, id, .. } if is_in_log(channel, seq, id) => {
                stored.entry((channel, seq)).or_insert((*at, intent));
            }
            Event::AckOut { intent, reason: 1, .. } if h.intents[intent as usize].flags.no_persist() => {
                no_persist.push((*at, intent));
            }
            Event::RecvOut { conn, intent, .. } => {
                received.insert((conn, intent));
            }
            Event::SendIn { conn, intent } => {
                sender_conns.insert((conn, intent));
            }
            Event::RecoveryStarted => recovery_start = Some(*at),
            _ => {}
        }
    }
    // Delivery is not guaranteed if the run stopped before its recovery phase, the final period without faults.
    let Some(recovery_start) = recovery_start else { return Ok(Cases::default()) };
    let persistent =
        stored.into_iter().map(|((channel, seq), (at, intent))| ExpectedDelivery { at, intent, channel, seq });
    let transient = no_persist.into_iter().filter_map(|(at, intent)| {
        Some(ExpectedDelivery { at, intent, channel: h.intents[intent as usize].channel?, seq: 0 })
    });
    let conns = ConnsByUser::new(h);
    let mut cases = Cases::default();
    for expected in persistent.chain(transient) {
        // Skip messages that had too little time to be delivered, and messages that may have expired first.
        if expected.at.max(recovery_start) + DELIVERY_TIMEOUT > end || h.intents[expected.intent as usize].expire > 0 {
            continue;
        }
        let from = first_read_at[expected.intent as usize].min(expected.at);
        let open =
            conns.candidates(h, expected.intent).into_iter().filter(|conn| lifetimes.ended[*conn as usize].is_none());
        for conn in open.filter(|conn| !sender_conns.contains(&(*conn, expected.intent))) {
            if !must_receive(h, &lifetimes, &expected, conn, from, end) {
                continue;
            }
            let is_exempt = expected.seq == 0 && may_be_lost(h, &faults, &expected, conn, from);
            cases.count(is_exempt);
            if !is_exempt && !received.contains(&(conn, expected.intent)) {
                let name = h.show_channel(expected.channel);
                let message = format!(
                    "{name} seq {} (message {}), stored at {} ns, was never written to {}",
                    expected.seq,
                    expected.intent,
                    expected.at,
                    h.show_conn(conn)
                );
                return violation("INV-14", expected.at, message);
            }
        }
    }
    Ok(cases)
}

/// Returns whether a fault may have lost a `no_persist` message on its way to `conn`. The server first received the
/// message at time `from`.
fn may_be_lost(h: &History, faults: &ScopedFaults<'_>, expected: &ExpectedDelivery, conn: ConnIx, from: u64) -> bool {
    // On slow hosts, the message may still be queued when a much later fault starts.
    let to = if h.fault_free || h.hooks.normal_speed { expected.at + DELIVERY_TIMEOUT } else { u64::MAX };
    let windows = faults.of(Scope::channel(h, expected.channel) | Scope::conn(h, conn));
    (h.is_cluster() || !h.fault_free) && windows.may_affect(from, to)
}

/// Returns whether `conn` must receive the message.
///
/// The connection must have logged in before the message was stored, and its user must be a recipient during all of
/// `from..=end`.
///
/// For a `no_persist` message, the connection must have logged in before the message was sent, and must never have
/// lagged (read more slowly than messages arrived). A lagging connection catches up from the log, which does not
/// contain `no_persist` messages.
fn must_receive(
    h: &History,
    lifetimes: &ConnLifetimes,
    expected: &ExpectedDelivery,
    conn: ConnIx,
    from: u64,
    end: u64,
) -> bool {
    let since = if expected.seq == 0 { from } else { expected.at };
    let user = h.conns[conn as usize].user;
    let can_receive = expected.seq > 0 || !h.may_have_lagged(conn);
    can_receive
        && lifetimes.connected[conn as usize].is_some_and(|c| c < since)
        && must_be_pushed(h, expected.intent, user, from, end)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::ListChange;
    use wukong_proto::Flags;

    const END: (u64, Event) = (20, Event::Boot { incarnation: 1 });
    const RECOVERY: (u64, Event) = (3, Event::RecoveryStarted);

    #[test]
    fn open_connections_receive_every_message() {
        assert_events_pass(check, &[(1, send(0)), (1, stored(0, 1)), (2, recv(0, 1)), RECOVERY, END], 1);
        assert_events_violate(check, &[(1, send(0)), (1, stored(0, 1)), RECOVERY, END], 1, "INV-14");
        let broken = (2, Event::ConnBroken { conn: 1 });
        assert_eq!(
            check(&history(&[(1, send(0)), (1, stored(0, 1)), broken, RECOVERY, END]), &log(1)),
            Ok(Cases::default())
        );
    }

    #[test]
    fn delivery_is_required_only_for_members() {
        let history_with = |is_removed: bool| {
            let mut h = history(&[
                (2, send(0)),
                (2, Event::Stored { channel: 1, seq: 1, intent: 0, id: 100, node: 0 }),
                RECOVERY,
                END,
            ]);
            add_group(&mut h);
            if is_removed {
                change_members(&mut h, 2, 4, ListChange::Remove(vec!["b".into()]));
            }
            h
        };
        let logs = vec![Vec::new(), log(1).remove(0)];
        assert_violates(check, &history_with(false), &logs, "INV-14");
        assert_eq!(check(&history_with(true), &logs), Ok(Cases::default()));
    }

    #[test]
    fn lagging_client_catches_up_on_stored_messages() {
        let frozen = |on| Event::Frozen { conn: 1, on };
        let history_with = |extra_events: &[(u64, Event)]| {
            let mut events = vec![(1, frozen(true)), (1, send(0)), (1, stored(0, 1)), (3, frozen(false)), RECOVERY];
            events.extend_from_slice(extra_events);
            events.push(END);
            let mut h = history(&events);
            (h.output_buffer_limits, h.conns[1].peak_buffered) = ((10, 20), 15);
            h
        };
        assert_passes(check, &history_with(&[(4, recv(0, 1))]), &log(1));
        assert_violates(check, &history_with(&[]), &log(1), "INV-14");
        let mut no_persist = history_with(&[(4, ack(0, 0))]);
        (no_persist.fault_free, no_persist.intents[0].flags) = (true, Flags::NO_PERSIST);
        assert_eq!(check(&no_persist, &log(0)), Ok(Cases::default()));
        no_persist.conns[1].peak_buffered = 10;
        assert_violates(check, &no_persist, &log(0), "INV-14");
    }

    #[test]
    fn no_persist_message_may_be_lost_only_with_faults() {
        let mut h = history(&[(1, send(0)), (2, ack(0, 0)), RECOVERY, END]);
        h.intents[0].flags = Flags::NO_PERSIST;
        assert_violates(check, &h, &log(0), "INV-14");
        h.faults.push((crate::scenario::fault::FaultKind::ReadError, SEC, 3 * SEC));
        assert_exempts(check, &h, &log(0));
    }
}
