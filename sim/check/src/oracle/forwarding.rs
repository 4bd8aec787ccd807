//! Checks FORWARD: only the node that received a SEND from the sender (the *owner*) forwards it, and at most once per
//! attempt. The SEND goes to the channel's *authority*, which appends messages to the channel's log.
//!
//! An *attempt* is a sequence of forwarded SENDs that the authority must accept in order. If the authority does not
//! accept one of them, the sequence has a *gap*, and the authority returns the later SENDs as out of order (semantics
//! 4.4.7). The owner may forward a SEND again, in a new attempt, only after such a gap or a full queue, after a
//! transfer of the slot, or after a fault that touches the owner or the slot.

use super::{Logs, violation};
use crate::history::cluster::ForwardedSend;
use crate::history::fault_windows::storage_failures;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::limits::{TRANSFER_DRAIN_TIMEOUT, TRANSFER_ELECTION_TIMEOUT};
use wukong_api::shard_msg::SendOutcome;

const INVARIANT: &str = "FORWARD";

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let faults = ScopedFaults::new(h);
    let mut last = BTreeMap::new();
    for forward in &h.cluster.forwards {
        if forward.from != forward.owner {
            let message = format!("SEND was forwarded by a node other than its owner: {forward:?}");
            return violation(INVARIANT, forward.at, message);
        }
        let Some(previous) = last.insert(forward.id, forward) else { continue };
        let after_gap = previous.to == forward.to && was_after_gap(h, previous, forward.at);
        let outcome = h.cluster.not_accepted.get(&(previous.attempt, previous.position));
        let was_returned = after_gap || outcome == Some(&SendOutcome::QueueFull);
        if previous.attempt == forward.attempt || !(was_returned || has_retry_cause(h, &faults, previous, forward.at)) {
            let message = format!("SEND was forwarded again without cause: {previous:?} {outcome:?}, {forward:?}");
            return violation(INVARIANT, forward.at, message);
        }
    }
    Ok(h.cluster.forwards.len() as u64)
}

/// Returns whether a fault or a transfer explains why `forward` was sent again at time `retried_at`.
fn has_retry_cause(h: &History, faults: &ScopedFaults<'_>, forward: &ForwardedSend, retried_at: u64) -> bool {
    let windows = faults.of(Scope::node(forward.owner as u8) | Scope::slot(forward.slot));
    if h.cluster.not_accepted.get(&(forward.attempt, forward.position)) != Some(&SendOutcome::Moved) {
        return windows.may_affect(forward.at, retried_at);
    }
    // A channel that stops after a storage failure returns its SENDs.
    if windows.may_affect(forward.at, retried_at) && storage_failures(h).overlaps(forward.at, retried_at) {
        return true;
    }
    // Otherwise `Moved` means that the slot has a new leader or is being transferred. A fault may have delayed the
    // announcement of the new leader since the start of its window. A transfer first drains the slot, so it ends only
    // after the retry.
    let until = retried_at + (2 * TRANSFER_DRAIN_TIMEOUT + TRANSFER_ELECTION_TIMEOUT).as_nanos() as u64;
    let period = windows.completed_before(forward.at, 0)..=windows.deadline(until, 0);
    h.leader_changes_of(forward.slot).any(|(at, ..)| period.contains(&at))
        || h.cluster.failed_transfers.iter().any(|(at, node)| period.contains(at) && usize::from(*node) == forward.to)
}

/// Returns whether the authority returned `forward` as out of order, and a gap in the same attempt justifies that
/// outcome.
///
/// A gap is an earlier SEND that the authority did not accept. `returned_at` is an upper bound on the time at which the
/// authority returned `forward`.
fn was_after_gap(h: &History, forward: &ForwardedSend, returned_at: u64) -> bool {
    let outcomes = &h.cluster.not_accepted;
    let own = (forward.attempt, forward.position);
    // If a client's resend and the original SEND are at the authority at the same time, they get the same outcome. The
    // original may follow a gap in another attempt. The authority then returns both as out of order, and the resend
    // starts a gap in its own attempt.
    let starts_gap = |f: &ForwardedSend| {
        f.attempt == forward.attempt
            && f.position <= forward.position
            && outcomes.contains_key(&(f.attempt, f.position))
            && is_resend(h, f, returned_at)
    };
    outcomes.get(&own) == Some(&SendOutcome::OutOfOrder)
        && (outcomes.range((forward.attempt, 0)..own).any(|(_, outcome)| *outcome != SendOutcome::OutOfOrder)
            || h.cluster.forwards.iter().any(starts_gap))
}

/// Returns whether the client had sent the message of `forward` more than once by `returned_at`.
fn is_resend(h: &History, forward: &ForwardedSend, returned_at: u64) -> bool {
    let is_send_of_intent =
        |event: &Event| matches!(*event, Event::SendIn { intent, .. } if Some(intent) == forward.intent);
    h.events.iter().filter(|(at, event)| *at <= returned_at && is_send_of_intent(event)).count() > 1
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_proto::ReasonCode;

    fn forwarded_in(attempts: [u32; 2]) -> History {
        let mut h = History { nodes: 3, ..history(&[]) };
        h.cluster.forwards = attempts
            .map(|n| ForwardedSend { to: 1, attempt: (0, 0, n), position: 1, ..ForwardedSend::default() })
            .into();
        h
    }

    #[test]
    fn owner_forwards_again_only_after_fault_in_new_attempt() {
        let mut h = forwarded_in([1, 2]);
        assert_violates(check, &h, &[], INVARIANT);
        h.cluster.unstable.set(0, true);
        assert_passes(check, &h, &[]);
        h.cluster.forwards[1].from = 2;
        assert_violates(check, &h, &[], INVARIANT);
        h.cluster.forwards = forwarded_in([1, 1]).cluster.forwards;
        assert_violates(check, &h, &[], INVARIANT);
    }

    #[test]
    fn moved_needs_leader_change_or_failed_transfer() {
        use crate::clock::SEC;
        let mut h = History { leader_changes: vec![(0, 0, 1, true)], ..forwarded_in([1, 2]) };
        h.cluster.forwards.iter_mut().for_each(|forward| forward.at = 20 * SEC);
        h.cluster.not_accepted = [(((0, 0, 1), 1), SendOutcome::Moved)].into();
        add_fault(
            &mut h,
            crate::scenario::fault::FaultKind::SlowDisk,
            15,
            25,
            crate::history::cluster::FaultSite::Node(1),
        );
        assert_violates(check, &h, &[], INVARIANT);
        let mut failed_transfer = h.clone();
        failed_transfer.cluster.failed_transfers.push((21 * SEC, 1));
        assert_passes(check, &failed_transfer, &[]);
        h.leader_changes.push((21 * SEC, 0, 1, false));
        assert_passes(check, &h, &[]);
    }

    #[test]
    fn resend_may_be_returned_with_its_original() {
        let mut h = forwarded_in([1, 2]);
        h.cluster.forwards[0].intent = Some(0);
        h.cluster.not_accepted = [(((0, 0, 1), 1), SendOutcome::OutOfOrder)].into();
        h.events.push((0, send(0)));
        assert_violates(check, &h, &[], INVARIANT);
        h.events.push((1, send(0)));
        assert_violates(check, &h, &[], INVARIANT);
        h.events.push((0, send(0)));
        assert_passes(check, &h, &[]);
    }

    #[test]
    fn refusal_excuses_only_sends_returned_after_it() {
        let (mut h, refused) = (forwarded_in([1, 2]), SendOutcome::Refused(ReasonCode::BAN));
        let [earlier, own, later] = [0, 1, 2].map(|position| ((0, 0, 1), position));
        h.cluster.not_accepted = [(earlier, refused)].into();
        assert_violates(check, &h, &[], INVARIANT);
        h.cluster.not_accepted = [(own, SendOutcome::OutOfOrder), (later, refused)].into();
        assert_violates(check, &h, &[], INVARIANT);
        h.cluster.not_accepted.insert(earlier, refused);
        assert_passes(check, &h, &[]);
    }
}
