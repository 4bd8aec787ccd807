//! Checks INV-18 and INV-19: an unacknowledged RECV is retried about once a minute, up to five times. It is never
//! retried after its RECVACK was processed.

use super::{Cases, Logs, first_read_times, violation};
use crate::clock::SEC;
use crate::history::fault_windows::paused_within;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::config::UserLimits;
use wukong_api::limits::{RECV_RETRY_BATCH_INTERVAL, RECV_RETRY_INTERVAL, UNACKED_BYTES_MAX, UNACKED_MAX};

/// Minimum time between two transmissions of a RECV.
const RETRY_INTERVAL: u64 = 60 * SEC;
/// The first transmission plus five retries.
const TRANSMISSIONS_MAX: u32 = 6;
/// Maximum time until all replicas know that a message was distributed (pushed to its recipients). After that time, a
/// new leader does not push the message again.
const DISTRIBUTED_SYNC_TIMEOUT: u64 = 60 * SEC;

/// The transmissions of one message to one connection.
#[derive(Default)]
struct RecvState {
    transmissions: u32,
    first_at: u64,
    intent: u32,
    last_at: u64,
    /// Time at which the server read the first RECVACK.
    acked: Option<u64>,
    /// Time of the SENDACK for a SEND that followed the RECVACK, which proves that the RECVACK was processed.
    ack_processed_at: Option<u64>,
    /// Whether the server certainly kept the message for retries (semantics 5.7.4). This is `true` if this message and
    /// all earlier messages on the connection together fit in the connection's retry buffer.
    is_retained: bool,
    /// Time at which another stored message ended the retries, on protocol version 4 (semantics 5.7.2).
    superseded_at: Option<u64>,
}

/// Returns how late the node of `conn` may handle a timer or an input in `from..=to`.
fn slack(h: &History, conn: u32, from: u64, to: u64) -> u64 {
    SEC + paused_within(h, h.conns[conn as usize].node(), from, to)
}

/// Checks INV-18, and returns the number of RECVs.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    Ok(track_recvs(h)?.values().map(|state| u64::from(state.transmissions)).sum())
}

/// Returns the transmissions of each message by connection and message id, or the first one that violates INV-18.
fn track_recvs(h: &History) -> Result<BTreeMap<(u32, i64), RecvState>, Violation> {
    let faults = ScopedFaults::new(h);
    // With reduced rate limits, a RECVACK waits behind the client's SENDs. Only the SENDACK for a later SEND proves
    // that it was processed.
    let rate_limited = h.rate_limits != UserLimits::default();
    // The retry timer does not depend on when a frame actually reaches the socket. If a client stops reading, two
    // transmissions can therefore be less than a minute apart.
    let frozen = super::conn_lifetimes(h).frozen;
    let mut recvs: BTreeMap<(u32, i64), RecvState> = BTreeMap::new();
    let first_read_at = first_read_times(h);
    let mut retained: BTreeMap<u32, (usize, usize)> = BTreeMap::new();
    let mut newest_ids: BTreeMap<u32, i64> = BTreeMap::new();
    // Both maps hold the message ids of RECVACKs. `acks_since_send` holds those that each connection has sent since its
    // last SEND. `acks_before_send` holds those that directly preceded each SEND.
    let mut acks_since_send: BTreeMap<u32, Vec<i64>> = BTreeMap::new();
    let mut acks_before_send: BTreeMap<(u32, u32), Vec<i64>> = BTreeMap::new();
    for (at, event) in &h.events {
        match *event {
            Event::RecvAckIn { conn, id } => {
                if let Some(state) = recvs.get_mut(&(conn, id)) {
                    state.acked.get_or_insert(*at);
                    acks_since_send.entry(conn).or_default().push(id);
                }
            }
            Event::SendIn { conn, intent } if rate_limited => {
                acks_before_send
                    .entry((conn, intent))
                    .or_insert_with(|| acks_since_send.remove(&conn).unwrap_or_default());
            }
            Event::AckOut { conn, intent, .. } => {
                for id in acks_before_send.get_mut(&(conn, intent)).map(std::mem::take).unwrap_or_default() {
                    recvs.entry((conn, id)).or_default().ack_processed_at.get_or_insert(*at);
                }
            }
            Event::RecvOut { conn, id, seq, channel, intent, dup, .. } => {
                if h.conns[conn as usize].version == 4
                    && seq > 0
                    && let Some(previous) = newest_ids.insert(conn, id).filter(|previous| *previous != id)
                {
                    recvs.entry((conn, previous)).or_default().superseded_at.get_or_insert(*at);
                }
                let state = recvs.entry((conn, id)).or_default();
                state.transmissions += 1;
                if state.transmissions == 1 {
                    state.first_at = *at;
                    state.intent = intent;
                    let (count, bytes) = retained.entry(conn).or_default();
                    *count += 1;
                    *bytes += h.intents.get(intent as usize).map_or(0, |i| i.bytes as usize);
                    state.is_retained = *count <= UNACKED_MAX && *bytes <= UNACKED_BYTES_MAX;
                }
                let name = || format!("{} seq {seq} on {}", h.show_channel(channel), h.show_conn(conn));
                // A fault can lose the acknowledgment of a push between two shards (semantics 5.9.3). The push may then
                // have been repeated, and its RECV is not a retry of the connection. The acknowledgment depends on all
                // nodes, but only on the slots of the channel and the user.
                if dup
                    && faults.of(Scope::ALL_NODES | Scope::channel(h, channel) | Scope::conn(h, conn)).is_disrupted(
                        first_read_at[intent as usize].min(state.first_at),
                        (*at).min(state.first_at + DISTRIBUTED_SYNC_TIMEOUT),
                    )
                {
                    state.last_at = *at;
                    continue;
                }
                if state.transmissions > TRANSMISSIONS_MAX {
                    return violation("INV-18", *at, format!("{}: sent {} times", name(), state.transmissions));
                }
                let early = state.transmissions > 1
                    && at + slack(h, conn, state.last_at.saturating_sub(RETRY_INTERVAL), *at)
                        < state.last_at + RETRY_INTERVAL
                    && !frozen[conn as usize];
                if early {
                    let message = format!("{}: retried after only {} ms", name(), (at - state.last_at) / 1_000_000);
                    return violation("INV-18", *at, message);
                }
                let ack_processed_at = if rate_limited { state.ack_processed_at } else { state.acked };
                if ack_processed_at.is_some_and(|acked_at| *at > acked_at + slack(h, conn, state.first_at, *at)) {
                    return violation("INV-18", *at, format!("{}: retried after its RECVACK was processed", name()));
                }
                state.last_at = *at;
            }
            _ => {}
        }
    }
    Ok(recvs)
}

/// Checks INV-19. The cases are the RECVs without a RECVACK whose connection stayed open until a retry was due.
pub fn check_progress(h: &History, _: &Logs) -> Result<Cases, Violation> {
    // `check` reports a violation of INV-18.
    let recvs = track_recvs(h).unwrap_or_default();
    let lifetimes = super::conn_lifetimes(h);
    let mut cases = Cases::default();
    let end = h.events.last().map_or(0, |(at, _)| *at);
    for ((conn, id), state) in &recvs {
        let is_persistent =
            h.intents.get(state.intent as usize).is_some_and(|i| !i.flags.no_persist() && i.expire == 0);
        if !is_persistent || state.acked.is_some() || !state.is_retained {
            continue;
        }
        let until = lifetimes.ended[*conn as usize].unwrap_or(end).min(state.superseded_at.unwrap_or(end));
        // The 12 seconds allow for a kicked connection, which gets no more RECVs for up to ten seconds before it is
        // closed.
        let expected_count = |delay| {
            1 + until.saturating_sub(state.first_at + slack(h, *conn, state.first_at, until) + 12 * SEC + delay)
                / RECV_RETRY_INTERVAL.as_nanos() as u64
        };
        if expected_count(0) == 1 {
            continue;
        }
        // Retries are not guaranteed for a client that does not read.
        let is_reading = !lifetimes.frozen[*conn as usize] && !h.may_have_lagged(*conn);
        cases.count(!is_reading);
        let has_too_few =
            |delay| u64::from(state.transmissions) < expected_count(delay).min(u64::from(TRANSMISSIONS_MAX));
        if is_reading && has_too_few(0) && has_too_few(queueing_delay(h, *conn, state.first_at)) {
            let message = format!(
                "unacked message id {id} was written only {} times to {} in {} s",
                state.transmissions,
                h.show_conn(*conn),
                (until - state.first_at) / SEC
            );
            return violation("INV-19", until, message);
        }
    }
    Ok(cases)
}

/// Returns how long the retries of a RECV, first written at `first_at`, may have waited behind other retries on the
/// same connection.
///
/// The server writes retries in batches, one batch per `RECV_RETRY_BATCH_INTERVAL`. A gap of about that length between
/// two retries therefore counts as waiting time.
fn queueing_delay(h: &History, target_conn: u32, first_at: u64) -> u64 {
    let batch_interval = RECV_RETRY_BATCH_INTERVAL.as_nanos() as u64;
    let retry_at = first_at + RECV_RETRY_INTERVAL.as_nanos() as u64;
    let retries = h.events.iter().filter(|(at, event)| {
        *at >= retry_at && matches!(*event, Event::RecvOut { conn, dup: true, .. } if conn == target_conn)
    });
    let gaps = retries.clone().zip(retries.skip(1)).map(|((previous, _), (at, _))| at - previous);
    gaps.filter(|gap| gap.abs_diff(batch_interval) < batch_interval / 10).sum()
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn recv_retries_are_bounded_and_stop_after_ack() {
        let ack_in = Event::RecvAckIn { conn: 1, id: 100 };
        assert_events_pass(check, &[(1, recv(0, 1)), (61, recv(0, 1)), (62, ack_in)], 1);
        assert_events_violate(check, &[(1, recv(0, 1)), (50, recv(0, 1))], 1, "INV-18");
        assert_events_violate(check, &[(1, recv(0, 1)), (2, ack_in), (61, recv(0, 1))], 1, "INV-18");
        let rate_limited = |acked_at| {
            let response =
                Event::AckOut { conn: 1, intent: 0, id: 101, seq: 2, reason: 1, violations: Default::default() };
            let mut events = [
                (1, recv(0, 1)),
                (2, ack_in),
                (2, Event::SendIn { conn: 1, intent: 0 }),
                (acked_at, response),
                (61, recv(0, 1)),
            ];
            events.sort_by_key(|(at, _)| *at);
            let mut h = history(&events);
            h.rate_limits.messages = 1;
            h
        };
        assert_passes(check, &rate_limited(62), &log(1));
        assert_violates(check, &rate_limited(3), &log(1), "INV-18");
        let seven: Vec<_> = (0..7).map(|i| (60 * i, recv(0, 1))).collect();
        assert_events_pass(check, &seven[..6], 1);
        assert_events_violate(check, &seven, 1, "INV-18");
        assert_events_violate(check_progress, &[(1, recv(0, 1)), (100, Event::RecoveryStarted)], 1, "INV-19");
    }

    #[test]
    fn version_4_needs_retries_of_only_the_newest_recv() {
        let passes = |version, retried: Event| {
            let mut h = history(&[(1, recv(0, 1)), (2, recv(1, 2)), (67, retried), (100, Event::RecoveryStarted)]);
            h.conns[1].version = version;
            check_progress(&h, &[]).is_ok()
        };
        assert!(passes(4, recv(1, 2)) && !passes(5, recv(1, 2)) && !passes(4, Event::PingIn { conn: 1 }));
    }

    #[test]
    fn retry_may_be_delayed_only_by_other_rate_limited_retries() {
        let history_with = |others: u64, gap_ms: u64| {
            let mut h = history(&[(1, recv(0, 1)), (100, Event::RecoveryStarted)]);
            let other = |n: u64| {
                let (id, violations) = (1_000 + n as i64, Default::default());
                let event = Event::RecvOut { conn: 1, channel: 0, seq: 1, id, intent: 0, dup: true, violations };
                (66 * SEC + n * gap_ms * SEC / 1_000, event)
            };
            h.events.extend((0..others).map(other));
            h.events.sort_by_key(|(at, _)| *at);
            h
        };
        assert_passes(check_progress, &history_with(600, 50), &log(1));
        assert_violates(check_progress, &history_with(100, 50), &log(1), "INV-19");
        assert_violates(check_progress, &history_with(300, 100), &log(1), "INV-19");
    }
}
