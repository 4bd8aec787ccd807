//! Checks ERROR-CAUSE: the server reports a failure of its environment only if that failure has occurred.
//!
//! - An API call fails with a storage error only during a fault that makes storage operations fail.
//! - An API call times out early only if a fault may have lost its outcome.
//! - A connection is closed as partitioned only after a fault has touched its node or the slot of its user.

use super::{Logs, violation};
use crate::clock::SEC;
use crate::history::fault_windows::storage_failures;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{Event, History, Violation};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::error::{CloseReason, Refusal};

const INVARIANT: &str = "ERROR-CAUSE";
/// A timeout is early if the call took less than this, in nanoseconds. The `call_deadlines` oracle checks later ones.
const EARLY_TIMEOUT: u64 = 5 * SEC;
/// Maximum time from the end of a fault until the server closes a connection because of it, in nanoseconds.
const PARTITIONED_CLOSE_DELAY: u64 = 10 * SEC;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let faults = ScopedFaults::new(h);
    let storage_failures = storage_failures(h);
    let mut checked = 0;
    for call in &h.calls {
        let (Some(ApiResponse::Refused(refusal)), Some(at)) = (&call.response, call.ended) else { continue };
        let has_cause = match refusal {
            Refusal::Store(_) => {
                let windows = faults.of(Scope::call(h, call) | Scope::ALL_SLOTS);
                storage_failures.overlaps(call.started, at) && (!h.is_cluster() || windows.may_affect(call.started, at))
            }
            // A call that changes a list in several steps also reports an unknown outcome if a later step is rejected.
            Refusal::Timeout if matches!(call.request, ApiRequest::ChangeList(_) | ApiRequest::Send(_)) => continue,
            Refusal::Timeout if at - call.started < EARLY_TIMEOUT => {
                faults.of(Scope::call(h, call)).may_affect(call.started, at) || h.was_throttled(call.started, at)
            }
            _ => continue,
        };
        checked += 1;
        if !has_cause {
            return violation(INVARIANT, at, format!("no fault explains {refusal:?} for {:?}", call.request));
        }
    }
    for (at, event) in &h.events {
        let Event::CloseOut { conn, reason: CloseReason::Partitioned } = *event else { continue };
        checked += 1;
        if !faults.of(Scope::conn(h, conn)).is_disrupted(at.saturating_sub(PARTITIONED_CLOSE_DELAY), *at) {
            let message = format!("{} was closed as partitioned, but no fault touched it", h.show_conn(conn));
            return violation(INVARIANT, *at, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::cluster::FaultSite;
    use crate::scenario::fault::FaultKind;
    use wukong_api::api::SystemUids;
    use wukong_api::error::StoreFault;

    #[test]
    fn refusal_needs_matching_fault() {
        let is_valid = |refusal, kind, node| {
            let mut h = cluster_history(1, &[]);
            add_fault(&mut h, kind, 10, 20, FaultSite::Node(node));
            add_call(&mut h, 15, 16, ApiRequest::SystemUids(SystemUids), ApiResponse::Refused(refusal));
            check(&h, &[]) == Ok(1)
        };
        assert!(is_valid(Refusal::Store(StoreFault::Io), FaultKind::ReadError, 1));
        assert!(!is_valid(Refusal::Store(StoreFault::Io), FaultKind::ReadError, 2));
        assert!(!is_valid(Refusal::Store(StoreFault::Io), FaultKind::Pause, 1));
        assert!(
            is_valid(Refusal::Timeout, FaultKind::Isolate, 1) && !is_valid(Refusal::Timeout, FaultKind::Isolate, 2)
        );
    }

    #[test]
    fn partition_closes_only_connections_that_it_touches() {
        let history_with = |link| {
            let mut h = cluster_history(1, &[(25, Event::CloseOut { conn: 0, reason: CloseReason::Partitioned })]);
            add_fault(&mut h, FaultKind::Partition, 20, 30, link);
            h
        };
        assert_passes(check, &history_with(FaultSite::Link(0, 1)), &[]);
        assert_violates(check, &history_with(FaultSite::Link(0, 2)), &[], INVARIANT);
    }
}
