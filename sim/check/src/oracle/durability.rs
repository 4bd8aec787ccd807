//! Checks INV-3, INV-4, INV-5 and INV-49: a message is durable when the server acknowledges or delivers it, and it
//! stays in the log with the same seq and id. `no_persist` messages are not checked.
//!
//! Also checks a part of INV-34: the participants of a channel have durable membership rows when the server
//! acknowledges a message. A membership row links a user to a channel.

use super::{Logs, violation};
use crate::history::{Event, History, Violation, ViolationFlags};
use wukong_api::api::ApiResponse;
use wukong_proto::ReasonCode;

/// Returns every SENDACK, RECV and API response that implies that a message is committed.
///
/// Each item is `(time, channel, seq, message id, violations, kind of output)`. The simulator found the violations by
/// comparing the output with the simulated disks at that time.
fn commit_claims(h: &History) -> impl Iterator<Item = (u64, u32, u64, i64, ViolationFlags, &'static str)> {
    let calls = h.calls.iter().filter_map(|c| match (&c.response, c.intent) {
        (Some(ApiResponse::Sent(s)), Some(intent)) if s.seq > 0 && s.reason == ReasonCode::SUCCESS => {
            let channel = h.intents[intent as usize].channel?;
            Some((c.ended.unwrap_or_default(), channel, s.seq, s.message_id, c.violations, "API response"))
        }
        _ => None,
    });
    let frames = h.events.iter().filter_map(|(at, event)| {
        let (channel, seq, id, violations, kind) = match *event {
            Event::AckOut { intent, seq, id, reason: 1, violations, .. } => {
                let i = &h.intents[intent as usize];
                (i.channel.filter(|_| !i.flags.no_persist())?, seq, id, violations, "SENDACK")
            }
            Event::RecvOut { channel, seq, id, violations, intent, .. }
                if !h.intents[intent as usize].flags.no_persist() =>
            {
                (channel, seq, id, violations, "RECV")
            }
            _ => return None,
        };
        Some((*at, channel, seq, id, violations, kind))
    });
    frames.chain(calls)
}

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for (at, channel, seq, id, violations, kind) in commit_claims(h) {
        checked += 1;
        let name = || format!("{kind} for {} seq {seq} id {id}", h.show_channel(channel));
        if violations.has(ViolationFlags::ABSENT | ViolationFlags::NOT_DURABLE | ViolationFlags::ROW_MISMATCH) {
            let invariant = if kind == "RECV" { "INV-49" } else { "INV-5" };
            return violation(invariant, at, format!("{}: {}", name(), violations.names()));
        }
        if violations.has(ViolationFlags::NO_MEMBERSHIP) {
            return violation("INV-34", at, format!("{}: {}", name(), violations.names()));
        }
        let row = (seq as usize).checked_sub(1).and_then(|i| logs.get(channel as usize)?.get(i));
        if row.is_none_or(|r| r.message_id != id) {
            let found = row.map_or_else(
                || "nothing".into(),
                |r| format!("id {} (client_msg_no {})", r.message_id, r.client_msg_no),
            );
            return violation("INV-4", at, format!("{}: the final log holds {found} at this seq", name()));
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn acked_and_delivered_messages_are_durable() {
        assert_events_pass(check, &[(1, ack(0, 1)), (2, recv(0, 1))], 1);
        assert_events_violate(check, &[(1, ack(0, 1)), (2, ack(1, 2))], 1, "INV-4");
        let flagged_ack =
            |bits| Event::AckOut { conn: 0, intent: 0, id: 100, seq: 1, reason: 1, violations: ViolationFlags(bits) };
        assert_events_violate(check, &[(1, flagged_ack(ViolationFlags::NOT_DURABLE))], 1, "INV-5");
        assert_events_violate(check, &[(1, flagged_ack(ViolationFlags::NO_MEMBERSHIP))], 1, "INV-34");
    }
}
