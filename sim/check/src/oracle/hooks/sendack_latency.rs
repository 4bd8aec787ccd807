//! Checks the timing part of INV-52: the receiver of a feed never delays a SENDACK, and an interceptor call delays only
//! the SENDACKs of the user whose message it checks.

use super::interceptors::InterceptorCalls;
use crate::clock::SEC;
use crate::history::fault_windows::FaultWindows;
use crate::history::{History, Violation};
use crate::oracle::{Logs, conn_lifetimes, observed_sends, violation};
use std::collections::BTreeMap;
use wukong_api::config::UserLimits;

/// Maximum SENDACK latency in a run with low latencies and default page sizes (`normal_speed`).
///
/// Many generated feeds and interceptors have a longer timeout than this. The oracle therefore detects a SENDACK that
/// wrongly waits for such a call to time out.
const ACK_TIMEOUT: u64 = 3 * SEC / 2;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    if !h.hooks.is_enabled() || !h.hooks.normal_speed || h.rate_limits != UserLimits::default() {
        return Ok(0);
    }
    let (interceptor_calls, fault_windows, lifetimes, sends) =
        (InterceptorCalls::new(h), FaultWindows::new(h), conn_lifetimes(h), observed_sends(h));
    let mut send_counts = BTreeMap::<_, u32>::new();
    sends.iter().for_each(|send| *send_counts.entry((send.conn, send.intent)).or_default() += 1);
    let mut checked = 0;
    for send in sends.iter().filter(|send| send.reason.is_some() && send_counts[&(send.conn, send.intent)] == 1) {
        let Some(conn) = send.conn.filter(|conn| !lifetimes.frozen[*conn as usize] && !h.may_have_lagged(*conn)) else {
            continue;
        };
        checked += 1;
        let from = send.from.max(lifetimes.connected[conn as usize].unwrap_or(0));
        if from + ACK_TIMEOUT < send.to
            && fault_windows.deadline(from.max(interceptor_calls.delayed_until(send.intent, send.to)), ACK_TIMEOUT)
                < send.to
        {
            let message =
                format!("message {} on {}: late SENDACK, pending since {from} ns", send.intent, h.show_conn(conn));
            return violation("INV-52", send.to, message);
        }
    }
    Ok(checked)
}
