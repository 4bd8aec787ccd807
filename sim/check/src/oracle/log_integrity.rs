//! Checks INV-1 and INV-6: the seqs of a log have no gaps, and a log holds only messages that were sent and allowed.
//!
//! Also checks a part of INV-14 on a standalone node: the persisted `distributed` watermark of a channel does not cover
//! a message whose push to the recipients is still in flight. After a crash, the server pushes only the messages above
//! this watermark again.

use super::{Logs, violation};
use crate::history::{Event, History, Violation};

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for (channel, log) in logs.iter().enumerate() {
        for (i, record) in log.iter().enumerate() {
            checked += 1;
            if record.seq != i as u64 + 1 {
                let name = h.show_channel(channel as u32);
                return violation("INV-1", u64::MAX, format!("{name}: row {} has seq {}", i + 1, record.seq));
            }
        }
    }
    for (at, event) in &h.events {
        match event {
            Event::PhantomRow { reason: message, .. } => {
                return violation("INV-6", *at, format!("log contains {message}"));
            }
            Event::EarlyDistributed { channel, distributed, in_flight } => {
                let name = h.show_channel(*channel);
                let message = format!(
                    "{name}: distributed={distributed} was written while the push of seq {in_flight} was in flight"
                );
                return violation("INV-14", *at, message);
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
    fn gaps_and_phantom_rows_are_detected() {
        assert_events_pass(check, &[], 3);
        let mut gap = log(3);
        gap[0].remove(1);
        assert_eq!(check(&history(&[]), &gap).unwrap_err().invariant, "INV-1");
        assert_events_violate(check, &[(1, Event::PhantomRow { batch: 1, reason: "x" })], 1, "INV-6");
    }
}
