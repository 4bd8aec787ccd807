//! Checks HALT: a shard that has halted after a failed disk write sends no more CONNACKs, SENDACKs or RECVs, and the
//! process exits within two seconds of the failure.

use super::{Cases, Logs, violation};
use crate::clock::SEC;
use crate::history::fault_windows::paused_within;
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;

/// Maximum time from a failed write to the exit of the process, in nanoseconds.
const EXIT_TIMEOUT: u64 = 2 * SEC;

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let mut halted: Vec<u8> = Vec::new();
    // The time of the first failed write of each node. The high 4 bits of `shard` are the node index.
    let mut failed: BTreeMap<u8, u64> = BTreeMap::new();
    let mut cases = Cases::default();
    for (at, event) in &h.events {
        let is_overdue =
            |node: u8, failed_at: u64| *at > failed_at + EXIT_TIMEOUT + paused_within(h, node, failed_at, *at);
        if let Some((_, failed_at)) = failed.iter().find(|(node, failed_at)| is_overdue(**node, **failed_at)) {
            return violation("HALT", *at, format!("process is still running after a write failed at {failed_at} ns"));
        }
        match *event {
            Event::WriteFailed { shard } => {
                cases.count(paused_within(h, shard >> 4, *at, at + EXIT_TIMEOUT) > 0);
                failed.entry(shard >> 4).or_insert(*at);
            }
            Event::Halted { shard } => halted.push(shard),
            Event::Crash { node, .. } => {
                halted.retain(|shard| shard >> 4 != node);
                failed.remove(&node);
            }
            Event::AckOut { conn, .. } | Event::RecvOut { conn, .. } | Event::Connack { conn, .. }
                if halted.contains(&h.conns[conn as usize].shard) =>
            {
                return violation("HALT", *at, format!("halted shard wrote a frame to {}", h.show_conn(conn)));
            }
            _ => {}
        }
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn failed_write_halts_shard_and_ends_process() {
        let failed = (1, Event::WriteFailed { shard: 0 });
        assert_events_pass(
            check,
            &[
                failed,
                (1, Event::Halted { shard: 0 }),
                (2, Event::Crash { node: 0, last_surviving_batch: 1 }),
                (9, ack(0, 1)),
            ],
            1,
        );
        assert_events_violate(check, &[failed, (1, Event::Halted { shard: 0 }), (2, ack(0, 1))], 1, "HALT");
        assert_events_violate(check, &[failed, (9, Event::RecoveryStarted)], 1, "HALT");
    }
}
