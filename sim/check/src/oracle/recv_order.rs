//! Checks INV-17: on one connection, the RECVs of a channel have strictly increasing seqs, not counting
//! retransmissions.

use super::{Logs, violation_about};
use crate::history::{Event, History, Subject, Violation};
use std::collections::BTreeMap;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut last_seqs: BTreeMap<(u32, u32), u64> = BTreeMap::new();
    let mut checked = 0;
    for (at, event) in &h.events {
        let Event::RecvOut { conn, channel, seq, dup: false, .. } = *event else { continue };
        // A `no_persist` message has seq 0, so it has no position in the order.
        if seq == 0 {
            continue;
        }
        checked += 1;
        let previous = last_seqs.entry((conn, channel)).or_default();
        if seq <= *previous {
            let message =
                format!("{} on {}: RECV seq {seq} after {previous}", h.show_channel(channel), h.show_conn(conn));
            let earlier = Subject::Seq(h.channels[channel as usize].key.id.clone(), *previous);
            return violation_about("INV-17", *at, message, &[earlier]);
        }
        *previous = seq;
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn first_recvs_have_increasing_seqs() {
        assert_events_pass(check, &[(1, recv(0, 1)), (2, recv(2, 3))], 3);
        assert_events_violate(check, &[(1, recv(1, 2)), (2, recv(0, 1))], 3, "INV-17");
        assert_events_violate(check, &[(1, recv(1, 2)), (2, recv(1, 2))], 3, "INV-17");
    }
}
