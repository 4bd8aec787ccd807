//! Checks FORWARD: only the node that received a SEND from the sender (the *owner*) forwards it, and at most once per
//! attempt. The SEND goes to the channel's *authority*, which appends messages to the channel's log.
//!
//! An *attempt* is a sequence of forwarded SENDs that the authority must accept in order. If the authority does not
//! accept one of them, the sequence has a *gap*, and the authority returns the later SENDs as out of order (semantics
//! 4.4.7). The owner may forward a SEND again, in a new attempt, only after such a gap or after a fault.

use super::{Logs, violation};
use crate::history::cluster::ForwardedSend;
use crate::history::fault_windows::FaultWindows;
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::limits::{TRANSFER_DRAIN_TIMEOUT, TRANSFER_ELECTION_TIMEOUT};
use wukong_api::shard_msg::SendOutcome;

const INVARIANT: &str = "FORWARD";

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let fault_windows = FaultWindows::new(h);
    let mut last = BTreeMap::new();
    for forward in &h.cluster.forwards {
        if forward.from != forward.owner {
            return violation(
                INVARIANT,
                forward.at,
                format!("SEND was forwarded by a node other than its owner: {forward:?}"),
            );
        }
        let Some(previous) = last.insert(forward.id, forward) else { continue };
        let after_gap = previous.to == forward.to && was_after_gap(h, previous, forward.at);
        // A leader that transfers its slot first drains the slot in three phases. During the last two phases, it
        // returns SENDs as `Moved`, but the fault window of the transfer starts only after the drain. For such a SEND,
        // also accept a fault window that starts shortly after the retry.
        let moved = h.cluster.not_accepted.get(&(previous.attempt, previous.position)) == Some(&SendOutcome::Moved);
        let until = forward.at
            + if moved { (2 * TRANSFER_DRAIN_TIMEOUT + TRANSFER_ELECTION_TIMEOUT).as_nanos() as u64 } else { 0 };
        if previous.attempt == forward.attempt || !(after_gap || fault_windows.may_cause_retry(previous.at, until)) {
            return violation(
                INVARIANT,
                forward.at,
                format!("SEND was forwarded again without cause: {previous:?}, {forward:?}"),
            );
        }
    }
    Ok(h.cluster.forwards.len() as u64)
}

/// Returns whether the authority returned `forward` as out of order, and a gap in the same attempt justifies that
/// outcome.
///
/// A gap is an earlier SEND that the authority did not accept. `returned_at` is an upper bound on the time at which the
/// authority returned `forward`.
fn was_after_gap(h: &History, forward: &ForwardedSend, returned_at: u64) -> bool {
    let (outcomes, own) = (&h.cluster.not_accepted, (forward.attempt, forward.position));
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
