//! RATE-LIMIT: a user who sends more than their limits allow is slowed down, and refused nothing for it. OUTPUT-BUFFER: who is closed for what waits
//! for all clients had a good part of it.

use super::{Logs, violation};
use crate::clock::SEC;
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::error::CloseReason;
use wukong_api::limits;
use wukong_proto::ReasonCode;

/// What somebody sent as a system account is answered within this after they are none any more.
const SYSTEM_UID_GRACE: u64 = 5 * SEC;

/// Until when the messages of a user are paid for, and the connections on which they sent.
#[derive(Default)]
struct RateUsage {
    consumed_until: u64,
    conns: u64,
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let message_interval = SEC / u64::from(h.rate_limits.messages.max(1));
    let burst = u64::from(h.rate_limits.burst) * SEC;
    let mut users: BTreeMap<u32, RateUsage> = BTreeMap::new();
    let mut seen_conns = vec![false; h.conns.len()];
    // Answers that ask to come again later; each has another cause than the pace of its user.
    let (mut checked, mut limited) = (0, 0);
    for (at, event) in &h.events {
        match *event {
            // What was used is forgotten with the process. Connections to another one may have as much under way as before.
            _ if event.resets_volatile_state() => {
                users.clear();
                seen_conns.fill(false);
            }
            Event::AckOut { conn, reason, .. } => {
                checked += 1;
                limited += u64::from(ReasonCode(reason) == ReasonCode::RATE_LIMIT);
                // Of a cluster `availability` says what may be refused.
                if h.fault_free && !h.is_cluster() && limited > h.overload_refusals {
                    return violation("RATE-LIMIT", *at, format!("{} was refused for its pace", h.show_conn(conn)));
                }
                let user = h.conns[conn as usize].user;
                // System accounts have no limits.
                if h.model().is_system(&h.users[user as usize], at.saturating_sub(SYSTEM_UID_GRACE), *at).yes {
                    continue;
                }
                let usage = users.entry(user).or_default();
                usage.conns += u64::from(!std::mem::replace(&mut seen_conns[conn as usize], true));
                usage.consumed_until = usage.consumed_until.max(*at) + message_interval;
                // Each connection may have as much under way as it may be owed answers for, and a message a second passes in any case.
                let slack = 2 * usage.conns * limits::PENDING_ACKS_MAX as u64 * message_interval;
                if h.rate_limits.messages > 0 && usage.consumed_until - at > burst + slack {
                    let message = format!(
                        "{} sends {} s ahead of its limits",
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
                        "{} was closed for {peak_buffered} of {} bytes",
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
    use crate::history::ViolationFlags;

    #[test]
    fn user_over_rate_limit_is_throttled_not_refused() {
        let history_with = |count, interval: u64| {
            let mut h = history(&[]);
            (h.rate_limits.messages, h.rate_limits.burst, h.fault_free) = (1, 1, true);
            h.events.extend((0..count).map(|i| (SEC + i * interval, ack(0, i + 1))));
            h
        };
        assert_passes(check, &history_with(1_000, SEC / 100), &[]);
        assert_passes(check, &history_with(5_000, SEC), &[]);
        assert_violates(check, &history_with(1_100, SEC / 100), &[], "RATE-LIMIT");
        let mut h = history_with(1, SEC);
        let limit = ReasonCode::RATE_LIMIT.0;
        h.events.push((
            2 * SEC,
            Event::AckOut { conn: 0, intent: 0, id: 1, seq: 0, reason: limit, violations: ViolationFlags::default() },
        ));
        assert_violates(check, &h, &[], "RATE-LIMIT");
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
