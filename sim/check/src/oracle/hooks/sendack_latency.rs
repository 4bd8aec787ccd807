//! Checks the timing part of INV-52: a slow receiver of event notifications (a feed) never delays a SENDACK. A call to
//! an interceptor, the hook that checks a message before it is accepted, delays only the SENDACKs of that message's
//! sender.

use super::interceptors::InterceptorCalls;
use crate::clock::SEC;
use crate::history::scope::ScopedFaults;
use crate::history::{History, Violation};
use crate::oracle::{Cases, Logs, conn_lifetimes, observed_sends, violation};
use std::collections::BTreeMap;

/// Maximum SENDACK latency in a run with low latencies and default page sizes (`normal_speed`).
///
/// In generated scenarios, many feeds and interceptors have a call timeout that is longer than this limit. If a SENDACK
/// wrongly waits for such a call to time out, it exceeds the limit and the oracle detects it.
const ACK_TIMEOUT: u64 = 3 * SEC / 2;

/// The cases are the SENDACKs of a run with hooks. Skips runs with high latencies or small pages.
pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    if !h.hooks.is_enabled() || !h.hooks.normal_speed {
        return Ok(Cases::default());
    }
    let interceptor_calls = InterceptorCalls::new(h);
    let faults = ScopedFaults::new(h);
    let lifetimes = conn_lifetimes(h);
    let sends = observed_sends(h);
    let mut send_counts = BTreeMap::<_, u32>::new();
    sends.iter().for_each(|send| *send_counts.entry((send.conn, send.intent)).or_default() += 1);
    let throttle_delay = crate::oracle::noisy_neighbor::throttle_delays(h);
    let mut cases = Cases::default();
    // Check only SENDs that got a SENDACK and were sent once on their connection.
    for send in sends.iter().filter(|send| send.reason.is_some() && send_counts[&(send.conn, send.intent)] == 1) {
        let Some(conn) = send.conn else { continue };
        // A client that stopped reading (`frozen`) or may have read too slowly may get its SENDACK later.
        let is_reading = !lifetimes.frozen[conn as usize] && !h.may_have_lagged(conn);
        let fault_windows = faults.of_send(conn, send.intent, send.from, send.to);
        let timeout = ACK_TIMEOUT + throttle_delay(conn, send.from);
        cases.count(!is_reading || timeout > ACK_TIMEOUT || fault_windows.may_affect(send.from, send.to));
        let from = send.from.max(lifetimes.connected[conn as usize].unwrap_or(0));
        if is_reading
            && from + timeout < send.to
            && fault_windows.deadline(from.max(interceptor_calls.delayed_until(send.intent, send.to)), timeout)
                < send.to
        {
            let message =
                format!("message {} on {}: late SENDACK, pending since {from} ns", send.intent, h.show_conn(conn));
            return violation("INV-52", send.to, message);
        }
    }
    Ok(cases)
}
