//! Checks the timing of INV-14: a stored message is written to each connected recipient within five seconds, counted
//! from the end of any fault that touches the channel or the connection. The deadline is extended while the server is
//! still writing older messages, because the message may be queued behind them.
//!
//! The `delivery` oracle checks only that a message arrives eventually. That is not enough: if the server misses a
//! message, a later message can trigger its delivery and hide the bug.

use super::{Cases, ConnsByUser, Logs, conn_lifetimes, first_read_times, must_be_pushed, violation};
use crate::clock::SEC;
use crate::history::fault_windows::FaultWindows;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{ConnIx, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum time from storing a message to writing it to a connection if no fault delays it, in nanoseconds.
const DELIVERY_TIMEOUT: u64 = 5 * SEC;
/// If the server writes no older message for this many nanoseconds, the oracle considers the delivery queue stalled and
/// stops extending the deadline.
const QUEUE_STALL_TIMEOUT: u64 = 2 * SEC;
/// The number of uncommitted offline tasks at which a channel pauses its pushes. Tiny pages make that pause long.
const OFFLINE_BACKLOG_MAX: u64 = 1_024;

/// Returns the delivery deadline of a message stored at `at`, extended while older messages are still being written.
///
/// `writes` is sorted and has one entry per message and connection: `(time of the first RECV, time at which the server
/// first received the message)`.
fn queued_deadline(fault_windows: &FaultWindows, writes: &[(u64, u64)], at: u64) -> u64 {
    let mut deadline = fault_windows.deadline(at, DELIVERY_TIMEOUT);
    for (written, sent_at) in &writes[writes.partition_point(|(written, _)| *written < at)..] {
        if *written > deadline {
            break;
        }
        if *sent_at <= at {
            deadline = deadline.max(fault_windows.deadline(*written, QUEUE_STALL_TIMEOUT));
        }
    }
    deadline
}

pub fn check(h: &History, logs: &Logs) -> Result<Cases, Violation> {
    let lifetimes = conn_lifetimes(h);
    let first_read_at = first_read_times(h);
    let faults = ScopedFaults::new(h);
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let mut written: BTreeMap<(ConnIx, u32), u64> = BTreeMap::new();
    let mut sender_conns: BTreeSet<(ConnIx, u32)> = BTreeSet::new();
    // The server pushes nothing to a connection after its DISCONNECT.
    let mut disconnects: BTreeMap<ConnIx, u64> = BTreeMap::new();
    for (at, event) in &h.events {
        match *event {
            Event::RecvOut { conn, intent, .. } => {
                written.entry((conn, intent)).or_insert(*at);
            }
            Event::Disconnect { conn, .. } => {
                disconnects.entry(conn).or_insert(*at);
            }
            Event::SendIn { conn, intent } => {
                sender_conns.insert((conn, intent));
            }
            _ => {}
        }
    }
    let conns = ConnsByUser::new(h);
    let mut writes: Vec<(u64, u64)> =
        written.iter().map(|((_, intent), at)| (*at, first_read_at[*intent as usize])).collect();
    writes.sort_unstable();
    let mut cases = Cases::default();
    for (at, event) in &h.events {
        let Event::Stored { channel, seq, intent, id, .. } = *event else { continue };
        let is_in_log =
            logs.get(channel as usize).and_then(|log| log.get(seq as usize - 1)).is_some_and(|r| r.message_id == id);
        // Skip the message if its log entry was truncated later, or if it may have expired before its delivery.
        if !is_in_log || h.intents[intent as usize].expire > 0 {
            continue;
        }
        let from = first_read_at[intent as usize].min(*at);
        let channel_scope = Scope::channel(h, channel);
        // A client that logs in after the message was stored gets it by sync, not by push.
        let was_connected = |conn: &ConnIx| lifetimes.connected[*conn as usize].is_some_and(|since| since < *at);
        for conn in conns.candidates(h, intent).into_iter().filter(was_connected) {
            let ended_at = lifetimes.ended[conn as usize].into_iter().chain(disconnects.get(&conn).copied()).min();
            let ended_at = ended_at.unwrap_or(end);
            let first_write = written.get(&(conn, intent)).copied();
            if ended_at <= at + DELIVERY_TIMEOUT || sender_conns.contains(&(conn, intent)) {
                continue;
            }
            let must_receive = |until| must_be_pushed(h, intent, h.conns[conn as usize].user, from, until);
            if first_write.is_none() && !must_receive(at + DELIVERY_TIMEOUT) {
                continue;
            }
            let waited_until = first_write.map_or(ended_at, |first| ended_at.min(first));
            // A client that stops reading, or reads too slowly, may get the message later.
            let is_reading = !lifetimes.frozen[conn as usize] && !h.may_have_lagged(conn);
            let windows = faults.of(channel_scope | Scope::conn(h, conn));
            cases.count(!is_reading || windows.may_affect(*at, waited_until));
            if !is_reading || waited_until <= windows.deadline(*at, DELIVERY_TIMEOUT) {
                continue;
            }
            let deadline = queued_deadline(&windows, &writes, *at);
            let may_pause = !h.hooks.normal_speed && seq > OFFLINE_BACKLOG_MAX;
            if waited_until > deadline && must_receive(deadline) && !h.exempts("INV-14: offline backlog", may_pause) {
                let name = h.show_channel(channel);
                let to = h.show_conn(conn);
                let message =
                    format!("{name} seq {seq} (message {intent}), stored at {at} ns, was not written to {to} in time");
                return violation("INV-14", deadline, message);
            }
        }
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::scenario::fault::FaultKind;

    #[test]
    fn deadline_extends_only_while_older_messages_are_written() {
        let deadline = |writes: &[(u64, u64)]| {
            let writes: Vec<_> = writes.iter().map(|(written, sent_at)| (written * SEC, sent_at * SEC)).collect();
            queued_deadline(&FaultWindows::whole_run(&history(&[])), &writes, 10 * SEC) / SEC
        };
        assert_eq!(deadline(&[(11, 9)]), 15);
        assert_eq!(deadline(&[(14, 9), (16, 9), (19, 9)]), 18);
        assert_eq!(deadline(&[(14, 11), (16, 12)]), 15);
    }

    #[test]
    fn fault_of_follower_does_not_extend_deadline() {
        let is_valid = |node| {
            let events = [(10, send(0)), (10, stored(0, 1)), (19, recv(0, 1)), (60, Event::RecoveryStarted)];
            let mut h = cluster_history(1, &events);
            add_fault(&mut h, FaultKind::Pause, 5, 18, crate::history::cluster::FaultSite::Node(node));
            check(&h, &log(1)).is_ok()
        };
        assert!(is_valid(1) && !is_valid(2));
    }

    #[test]
    fn messages_are_delivered_soon_after_being_stored() {
        let history_with = |at: u64, extra_events: &[(u64, Event)]| {
            let mut events = vec![(1, send(0)), (1, stored(0, 1)), (at, recv(0, 1)), (60, Event::RecoveryStarted)];
            events.extend_from_slice(extra_events);
            events.sort_by_key(|(at, _)| *at);
            history(&events)
        };
        assert_passes(check, &history_with(5, &[]), &log(1));
        assert_violates(check, &history_with(9, &[]), &log(1), "INV-14");
        let mut stalled = history_with(9, &[]);
        stalled.faults.push((FaultKind::DiskStall, 2 * SEC, 6 * SEC));
        assert_exempts(check, &stalled, &log(1));
        assert_eq!(check(&history_with(9, &[(3, Event::ConnBroken { conn: 1 })]), &log(1)), Ok(Cases::default()));
        let mut lagging = history_with(9, &[]);
        (lagging.output_buffer_limits, lagging.conns[1].peak_buffered) = ((10, 20), 15);
        assert_exempts(check, &lagging, &log(1));
    }
}
