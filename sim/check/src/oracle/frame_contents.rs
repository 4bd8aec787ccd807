//! Checks INV-20 and INV-21: every RECV and SENDACK has the correct fields for its recipient, and every RECV is
//! encrypted and signed with the keys of its connection.
//!
//! The simulator inspects each frame when it is written and sets `ViolationFlags`. This oracle reports those flags.

use super::{Logs, violation};
use crate::history::{Event, History, Violation, ViolationFlags};

const CRYPTO_FLAGS: u16 = ViolationFlags::SIGNATURE | ViolationFlags::PAYLOAD;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for (at, event) in &h.events {
        let (conn, violations, kind) = match *event {
            Event::RecvOut { conn, violations, .. } => (conn, violations, "RECV"),
            Event::AckOut { conn, violations, .. } => (conn, violations, "SENDACK"),
            _ => continue,
        };
        checked += 1;
        let invariant = if violations.has(CRYPTO_FLAGS) { "INV-21" } else { "INV-20" };
        let field_flags = ViolationFlags::CHANNEL_ID
            | ViolationFlags::FROM_UID
            | ViolationFlags::TIMESTAMP
            | ViolationFlags::FLAGS
            | ViolationFlags::UNSOLICITED
            | ViolationFlags::NOT_FOR_USER;
        if violations.has(CRYPTO_FLAGS | field_flags) {
            let message = format!("{kind} to {}: {} ({event:?})", h.show_conn(conn), violations.names());
            return violation(invariant, *at, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn invalid_frame_fields_are_reported() {
        assert_events_pass(check, &[(1, recv(0, 1)), (1, ack(0, 1))], 1);
        for (bits, invariant) in [(ViolationFlags::SIGNATURE, "INV-21"), (ViolationFlags::CHANNEL_ID, "INV-20")] {
            let r = Event::RecvOut {
                conn: 1,
                channel: 0,
                seq: 1,
                id: 100,
                intent: 0,
                dup: false,
                violations: ViolationFlags(bits),
            };
            assert_events_violate(check, &[(1, r)], 1, invariant);
        }
    }
}
