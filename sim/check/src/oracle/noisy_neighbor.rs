//! Checks two invariants that limit the effect of one client on the others:
//!
//! - RATE-LIMIT: a user who exceeds the rate limits is slowed down. The `availability` oracle checks that no message is
//!   rejected because of that.
//! - OUTPUT-BUFFER: when the output buffers of a shard exceed their total limit, the shard closes only connections that
//!   buffered more than an equal share of that limit.

use super::{Logs, violation};
use crate::clock::SEC;
use crate::history::fault_windows::FaultWindows;
use crate::history::{ConnIx, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::error::CloseReason;
use wukong_api::limits;

/// Time for which a former system account stays exempt from the check. Its earlier SENDs, which were not rate limited,
/// are acknowledged within this time.
const SYSTEM_UID_GRACE: u64 = 5 * SEC;

/// One user's consumption of the message rate limit.
#[derive(Default)]
struct RateUsage {
    /// Time up to which the user's allowance is used up. Each message moves it forward by one interval of the allowed
    /// rate.
    consumed_until: u64,
    /// The connections on which the user has sent messages.
    conns: BTreeSet<ConnIx>,
}

/// Returns a function that gives the time for which reduced rate limits may delay a frame that a connection has sent
/// at a given time. Only the connection's own SENDs pause it: when they are decoded, and when they are charged.
pub fn throttle_delays(h: &History) -> impl Fn(ConnIx, u64) -> u64 {
    let windows = FaultWindows::whole_run(h);
    let mut times = vec![(Vec::new(), Vec::new()); h.conns.len()];
    for (at, event) in h.events.iter().filter(|_| h.rate_limits != wukong_api::config::UserLimits::default()) {
        match *event {
            Event::SendIn { conn, .. } => times[conn as usize].0.push(*at),
            Event::AckOut { conn, .. } => times[conn as usize].1.push(*at),
            _ => {}
        }
    }
    move |conn, at| {
        // The fan-out is charged after the SENDACK, and any slot may delay it.
        let (sends, acks) = &times[conn as usize];
        let charged = windows.completed_before(at, 3 * SEC);
        let recent = sends.partition_point(|t| *t <= at).saturating_sub(acks.partition_point(|t| *t < charged));
        2 * recent as u64 * limits::RATE_LIMIT_PAUSE_MAX.as_nanos() as u64
    }
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let message_interval = SEC / u64::from(h.rate_limits.messages.max(1));
    let burst = u64::from(h.rate_limits.burst) * SEC;
    let mut users: BTreeMap<u32, RateUsage> = BTreeMap::new();
    let mut checked = 0;
    for (at, event) in &h.events {
        match *event {
            // A restart, or a leader change of a user's slot, resets the user's rate limiter. Each connection may then
            // exceed the rate again by its SENDs in flight (see `slack` below).
            Event::Boot { .. } | Event::Leadership { .. } => {
                users.retain(|user, _| !event.resets_slot_state(h, h.slot(&h.users[*user as usize])));
            }
            Event::AckOut { conn, .. } => {
                checked += 1;
                let user = h.conns[conn as usize].user;
                // System accounts are not rate limited.
                if h.model().is_system(&h.users[user as usize], at.saturating_sub(SYSTEM_UID_GRACE), *at).yes {
                    continue;
                }
                let usage = users.entry(user).or_default();
                usage.conns.insert(conn);
                usage.consumed_until = usage.consumed_until.max(*at) + message_interval;
                // A user can legitimately get ahead of the limit. Each connection may have `PENDING_ACKS_MAX` SENDs in
                // flight, and even a throttled connection may send one message per second.
                let slack = (2 * usage.conns.len() * limits::PENDING_ACKS_MAX) as u64 * message_interval;
                if h.rate_limits.messages > 0 && usage.consumed_until - at > burst + slack {
                    let message = format!(
                        "{} is {} s ahead of its rate limit",
                        h.show_conn(conn),
                        (usage.consumed_until - at) / SEC
                    );
                    return violation("RATE-LIMIT", *at, message);
                }
            }
            Event::CloseOut { conn, reason: CloseReason::OutputBufferFull } => {
                checked += 1;
                let peak_buffered = h.conns[conn as usize].peak_buffered;
                if peak_buffered * h.conns.len() as u64 <= h.shard_output_buffer_max {
                    let message = format!(
                        "{} was closed with only {peak_buffered} bytes buffered; the shard limit is {}",
                        h.show_conn(conn),
                        h.shard_output_buffer_max
                    );
                    return violation("OUTPUT-BUFFER", *at, message);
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
    fn user_over_rate_limit_is_throttled() {
        let history_with = |count, interval: u64| {
            let mut h = history(&[]);
            (h.rate_limits.messages, h.rate_limits.burst) = (1, 1);
            h.events.extend((0..count).map(|i| (SEC + i * interval, ack(0, i + 1))));
            h
        };
        assert_passes(check, &history_with(1_000, SEC / 100), &[]);
        assert_passes(check, &history_with(5_000, SEC), &[]);
        assert_violates(check, &history_with(1_100, SEC / 100), &[], "RATE-LIMIT");
    }

    #[test]
    fn shard_buffer_limit_closes_only_large_buffers() {
        let history_with = |buffered| {
            let mut h = history(&[(2, Event::CloseOut { conn: 1, reason: CloseReason::OutputBufferFull })]);
            (h.shard_output_buffer_max, h.conns[1].peak_buffered) = (100, buffered);
            h
        };
        assert_passes(check, &history_with(51), &[]);
        assert_violates(check, &history_with(50), &[], "OUTPUT-BUFFER");
    }
}
