//! Checks INV-30: a connection is closed as idle after three minutes without input, and not earlier.

use super::{Cases, IDLE_TIMEOUT_NS, Logs, violation};
use crate::clock::SEC;
use crate::history::fault_windows::paused_within;
use crate::history::{Event, History, Violation};

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    // `frozen` marks the connections whose client stopped reading at some time. They may stay open for longer.
    let frozen = super::conn_lifetimes(h).frozen;
    let throttle_delay = super::noisy_neighbor::throttle_delays(h);
    let mut cases = Cases::default();
    for (at, event) in &h.events {
        let Event::ConnIdle { conn, duration, closed } = *event else { continue };
        // Clocks drift by less than a second in three minutes, and a paused shard notices the timeout late.
        let slack = 3 * SEC + paused_within(h, h.conns[conn as usize].node(), at.saturating_sub(duration), *at);
        let may_stay_open = frozen[conn as usize];
        let delay = throttle_delay(conn, at.saturating_sub(duration));
        cases.count(may_stay_open || delay > 0);
        if closed && duration + SEC < IDLE_TIMEOUT_NS {
            let message = format!("{} was closed as idle after {} ms", h.show_conn(conn), duration / 1_000_000);
            return violation("INV-30", *at, message);
        }
        if duration > IDLE_TIMEOUT_NS + slack + delay && !may_stay_open {
            let message = format!("{} was still open after {} s without input", h.show_conn(conn), duration / SEC);
            return violation("INV-30", *at, message);
        }
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn idle_connection_is_closed_on_time() {
        let idle = |secs: u64, closed| Event::ConnIdle { conn: 0, duration: secs * SEC, closed };
        assert_events_pass(check, &[(200, idle(180, true))], 0);
        assert_events_pass(check, &[(200, idle(182, false))], 0);
        assert_events_violate(check, &[(200, idle(100, true))], 0, "INV-30");
        assert_events_violate(check, &[(200, idle(190, false))], 0, "INV-30");
    }
}
