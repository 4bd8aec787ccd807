//! Checks INV-7 and INV-8: if its connection stays open, a SEND gets exactly one SENDACK within ten seconds (longer
//! under backpressure). On one connection, the successful SENDACKs for a channel have increasing seqs, except for
//! resends.

use super::{Cases, Logs, conn_lifetimes, is_open_at, violation};
use crate::clock::SEC;
use crate::history::fault_windows::paused_within;
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::config::UserLimits;
use wukong_api::limits::{PENDING_ACK_BYTES_MAX, RATE_LIMIT_PAUSE_MAX};

const ACK_TIMEOUT: u64 = 10 * SEC;
/// Maximum number of pending SENDs, across all connections, at which `ACK_TIMEOUT` applies.
///
/// The timeout starts when the server decodes a SEND. The oracle cannot observe that moment, and an overloaded shard
/// decodes late. Up to this number of SENDs, only two things can delay decoding: per-user rate limits that the
/// scenario sets below their defaults, and a connection's limit on pending bytes.
const LIGHT_LOAD_PENDING_MAX: usize = 200;
/// SENDACK timeout if backpressure may have delayed the decoding of the SEND.
const OVERLOAD_ACK_TIMEOUT: u64 = 60 * SEC;

/// Time that the server's clock and timers may add to a timeout.
const SLACK: u64 = 2 * SEC;

/// The time limit of one SEND.
#[derive(Clone, Copy)]
struct Deadline {
    /// Time at which the limit starts.
    from: u64,
    /// Time at which the limit ends if the connection's node is not paused.
    to: u64,
}

impl Deadline {
    /// Returns the end of the limit, extended by the pauses of the node of `conn` up to the time `until`.
    fn extended(self, h: &History, conn: u32, until: u64) -> u64 {
        self.to + paused_within(h, h.conns[conn as usize].node(), self.from, until)
    }
}

/// Tracks the SENDs that wait for a SENDACK.
#[derive(Default)]
struct PendingAcks {
    /// The deadline of each SEND and the number of SENDACKs so far, keyed by connection and intent. An *intent* is one
    /// message that a client wants to send. All resends of the message share that intent.
    deadlines: BTreeMap<(u32, u32), (Vec<Deadline>, usize)>,
    /// Number of pending SENDs per connection.
    unacked: BTreeMap<u32, usize>,
    /// Number of pending SENDs on all open connections.
    total: usize,
    /// Payload bytes of the pending SENDs per connection.
    bytes: BTreeMap<u32, usize>,
}

impl PendingAcks {
    fn on_send(&mut self, conn: u32, intent: u32, from: u64, rate_limited: bool) {
        let unacked = self.unacked.entry(conn).or_default();
        *unacked += 1;
        self.total += 1;
        // Even if the user is over the rate limit, the server decodes at least one SEND per `RATE_LIMIT_PAUSE_MAX`.
        let rate_limit_delay = if rate_limited { *unacked as u64 * RATE_LIMIT_PAUSE_MAX.as_nanos() as u64 } else { 0 };
        let full = self.bytes.get(&conn).is_some_and(|bytes| *bytes >= PENDING_ACK_BYTES_MAX);
        let timeout = rate_limit_delay
            + if self.total <= LIGHT_LOAD_PENDING_MAX && !rate_limited && !full {
                ACK_TIMEOUT
            } else {
                OVERLOAD_ACK_TIMEOUT
            };
        self.deadlines.entry((conn, intent)).or_default().0.push(Deadline { from, to: from + timeout + SLACK });
    }

    /// Records a SENDACK and returns its deadline, or `None` if no SEND was waiting for it.
    fn on_ack(&mut self, conn: u32, intent: u32) -> Option<Deadline> {
        if let Some(n) = self.unacked.get_mut(&conn).filter(|n| **n > 0) {
            *n -= 1;
            self.total -= 1;
        }
        let (deadlines, acked) = self.deadlines.get_mut(&(conn, intent))?;
        let at = deadlines.get(*acked).copied();
        *acked += 1;
        at
    }

    fn on_close(&mut self, conn: u32) {
        self.total -= self.unacked.remove(&conn).unwrap_or_default();
    }
}

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let lifetimes = conn_lifetimes(h);
    let rate_limited = h.rate_limits != UserLimits::default();
    let end = h.events.last().map_or(0, |(at, _)| *at);
    // An encrypted payload is a third longer, because it is Base64-encoded.
    let size = |intent: u32| h.intents[intent as usize].bytes as usize * 4 / 3;
    let mut pending = PendingAcks::default();
    let mut attempts: BTreeMap<u32, u32> = BTreeMap::new();
    let mut last_seqs: BTreeMap<(u32, u32), u64> = BTreeMap::new();
    let mut cases = Cases::default();
    for (at, event) in &h.events {
        match *event {
            Event::SendIn { conn, intent } => {
                let from = (*at).max(lifetimes.connected[conn as usize].unwrap_or(0));
                pending.on_send(conn, intent, from, rate_limited);
                *pending.bytes.entry(conn).or_default() += size(intent);
                *attempts.entry(intent).or_default() += 1;
            }
            Event::CloseOut { conn, .. } | Event::ConnBroken { conn } => pending.on_close(conn),
            Event::AckOut { conn, intent, seq, reason, .. } => {
                pending.bytes.entry(conn).and_modify(|bytes| *bytes = bytes.saturating_sub(size(intent)));
                let Some(deadline) = pending.on_ack(conn, intent) else {
                    let message = format!("message {intent} on {}: more SENDACKs than SENDs", h.show_conn(conn));
                    return violation("INV-7", *at, message);
                };
                let unextended = deadline.to;
                let deadline = deadline.extended(h, conn, *at);
                cases.count(lifetimes.frozen[conn as usize] || deadline > unextended);
                if *at > deadline && !lifetimes.frozen[conn as usize] {
                    let late_secs = (at - deadline) / SEC;
                    let message = format!("message {intent} on {}: SENDACK was {late_secs} s late", h.show_conn(conn));
                    return violation("INV-7", *at, message);
                }
                let i = &h.intents[intent as usize];
                let channel = i.channel.filter(|_| !i.flags.no_persist());
                let sent_once = attempts.get(&intent) == Some(&1);
                if let (1, Some(channel), true) = (reason, channel, sent_once) {
                    let previous = last_seqs.entry((conn, channel)).or_default();
                    if seq <= *previous {
                        let name = h.show_channel(channel);
                        let message = format!("{name} on {}: SENDACK seq {seq} after {previous}", h.show_conn(conn));
                        return violation("INV-8", *at, message);
                    }
                    *previous = seq;
                }
            }
            _ => {}
        }
    }
    for ((conn, intent), (deadlines, acked)) in &pending.deadlines {
        let Some(deadline) = deadlines.get(*acked).map(|deadline| deadline.extended(h, *conn, end)) else { continue };
        if lifetimes.connected[*conn as usize].is_some()
            && deadline < end
            && is_open_at(&lifetimes, *conn, deadline)
            && !lifetimes.frozen[*conn as usize]
        {
            let message = format!("message {intent} on {}: no SENDACK", h.show_conn(*conn));
            return violation("INV-7", deadline, message);
        }
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn every_send_is_acked_once_and_in_time() {
        assert_events_pass(check, &[(1, send(0)), (2, ack(0, 1)), (30, Event::RecoveryStarted)], 1);
        assert_events_pass(
            check,
            &[
                (1, send(0)),
                (2, ack(0, 1)),
                (3, send(1)),
                (4, Event::ConnBroken { conn: 0 }),
                (30, Event::RecoveryStarted),
            ],
            1,
        );
        assert_events_violate(check, &[(1, send(0)), (2, ack(0, 1)), (2, ack(0, 1))], 1, "INV-7");
        assert_events_violate(check, &[(1, send(0)), (30, Event::RecoveryStarted)], 1, "INV-7");
        assert_events_violate(check, &[(1, send(0)), (20, ack(0, 1))], 1, "INV-7");
    }

    #[test]
    fn send_behind_the_byte_limit_may_be_acked_later() {
        let mut h = history(&[(1, send(0)), (1, send(1)), (10, ack(0, 1)), (20, ack(1, 2))]);
        assert!(check(&h, &log(2)).is_err());
        h.intents[0].bytes = PENDING_ACK_BYTES_MAX as u32;
        assert!(check(&h, &log(2)).is_ok());
    }

    #[test]
    fn sendacks_follow_log_order() {
        assert_events_pass(check, &[(1, send(0)), (1, send(1)), (2, ack(0, 1)), (2, ack(1, 2))], 2);
        assert_events_violate(check, &[(1, send(0)), (1, send(1)), (2, ack(1, 2)), (2, ack(0, 1))], 2, "INV-8");
        // The SENDACK of a resend has the seq of the original message, so it may be out of order.
        assert_events_pass(
            check,
            &[(1, send(0)), (1, send(1)), (2, send(0)), (2, ack(1, 2)), (2, ack(0, 1)), (2, ack(0, 1))],
            2,
        );
    }
}
