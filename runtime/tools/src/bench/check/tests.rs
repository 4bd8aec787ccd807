//! Tests that `ChannelCheck` detects each kind of violation and reports no false positives.
//!
//! `no` is the number that the load generator gives a message, counting from 0. `seq` is the sequence number that the
//! server assigns. A receiver is a client connection that receives the channel's messages.

use super::*;

/// A channel with one sender and one receiver, and the violations found in it.
struct Fixture {
    check: ChannelCheck,
    violations: Violations,
}

impl Fixture {
    /// Creates a channel in which `count` messages have been sent. Message `no` was scheduled for time `no * 10`.
    fn with_sent(count: u64) -> Fixture {
        let mut check = ChannelCheck::new("a to b".into(), 1, 1);
        for no in 0..count {
            assert_eq!(check.on_send(no * 10), no);
        }
        Fixture { check, violations: Violations::default() }
    }

    fn ack(&mut self, no: u64, seq: u64) -> AckOutcome {
        self.ack_with(no, seq, ReasonCode::SUCCESS)
    }

    fn ack_with(&mut self, no: u64, seq: u64, reason: ReasonCode) -> AckOutcome {
        let ack = SendAck { message_id: seq as i64 + 100, message_seq: seq, reason, ..SendAck::default() };
        self.check.on_ack(no, &ack, &mut self.violations)
    }

    fn recv(&mut self, no: u64, seq: u64) -> DeliveryOutcome {
        self.recv_with(no, seq, Flags::RED_DOT, true)
    }

    /// Delivers message `no` to the receiver. `intact` is `true` if the payload arrived unchanged.
    fn recv_with(&mut self, no: u64, seq: u64, flags: Flags, intact: bool) -> DeliveryOutcome {
        let recv = Recv { message_id: seq as i64 + 100, message_seq: seq, flags, ..Recv::default() };
        self.check.on_recv(0, no, &recv, intact, &mut self.violations)
    }

    /// Ends the run and returns the kinds of violations found, in sorted order.
    fn violation_kinds(mut self) -> Vec<&'static str> {
        self.check.finish(&mut self.violations);
        self.violations.counts().keys().copied().collect()
    }
}

#[test]
fn clean_run_has_no_violations() {
    let mut fixture = Fixture::with_sent(1000);
    for no in 0..1000 {
        // The RECV may arrive before the SENDACK.
        if no % 2 == 0 {
            assert_eq!(fixture.recv(no, no + 5), DeliveryOutcome::First { due: no * 10, is_last: true });
        }
        assert_eq!(fixture.ack(no, no + 5), AckOutcome::Accepted { due: no * 10 });
        if no % 2 == 1 {
            assert_eq!(fixture.recv(no, no + 5), DeliveryOutcome::First { due: no * 10, is_last: true });
        }
    }
    assert_eq!(fixture.recv_with(999, 1004, Flags::DUP, true), DeliveryOutcome::Retry);
    assert_eq!(fixture.recv_with(3, 8, Flags::DUP, true), DeliveryOutcome::Retry);
    assert_eq!((fixture.check.unacked(), fixture.check.undelivered(), fixture.check.accepted()), (0, 0, (1000, 0)));
    assert_eq!(fixture.check.sent_count(), 1000);
    // Only the last 64 completed messages are kept.
    assert!(fixture.check.sent.len() <= 64);
    assert_eq!(fixture.violation_kinds(), [""; 0]);
}

#[test]
fn missing_acks_and_deliveries_are_reported_at_finish() {
    let mut fixture = Fixture::with_sent(3);
    fixture.ack(0, 1);
    fixture.recv(0, 1);
    fixture.ack(1, 2);
    assert_eq!((fixture.check.unacked(), fixture.check.undelivered()), (1, 2));
    assert_eq!(fixture.violation_kinds(), ["acked but not delivered", "no SENDACK"]);
}

#[test]
fn duplicate_acks_and_deliveries_are_detected() {
    let mut fixture = Fixture::with_sent(2);
    fixture.ack(0, 1);
    assert_eq!(fixture.ack(0, 1), AckOutcome::Violation);
    fixture.recv(0, 1);
    assert_eq!(fixture.recv(0, 1), DeliveryOutcome::Violation);
    assert_eq!(fixture.recv_with(0, 2, Flags::DUP, true), DeliveryOutcome::Violation);
    fixture.ack(1, 3);
    fixture.recv(1, 3);
    assert_eq!(fixture.violation_kinds(), ["delivered twice", "duplicate SENDACK", "gap", "stored twice"]);
}

#[test]
fn duplicate_of_evicted_message_is_detected() {
    let mut fixture = Fixture::with_sent(200);
    for no in 0..200 {
        fixture.ack(no, no + 1);
        fixture.recv(no, no + 1);
    }
    assert_eq!(fixture.recv(0, 1), DeliveryOutcome::Violation);
    assert_eq!(fixture.ack(0, 1), AckOutcome::Violation);
    assert_eq!(fixture.violation_kinds(), ["delivered twice", "duplicate SENDACK"]);
}

#[test]
fn reordering_and_gaps_are_detected() {
    let mut fixture = Fixture::with_sent(4);
    fixture.recv(0, 1);
    fixture.recv(2, 2);
    fixture.recv(1, 3);
    fixture.recv(3, 5);
    for (no, seq) in [(0, 1), (1, 3), (2, 2), (3, 5)] {
        fixture.ack(no, seq);
    }
    assert_eq!(fixture.violation_kinds(), ["gap", "order"]);
}

#[test]
fn late_delivery_counts_as_overtaken_not_lost_or_duplicated() {
    let mut fixture = Fixture::with_sent(3);
    for (no, seq) in [(0, 1), (1, 2), (2, 3)] {
        fixture.ack(no, seq);
    }
    fixture.recv(0, 1);
    fixture.recv(2, 3);
    assert_eq!(fixture.recv(1, 2), DeliveryOutcome::Violation);
    assert_eq!((fixture.check.unacked(), fixture.check.undelivered()), (0, 0));
    assert_eq!(fixture.violation_kinds(), ["delivered out of order"]);
}

#[test]
fn inconsistent_acks_and_deliveries_are_detected() {
    let mut fixture = Fixture::with_sent(3);
    fixture.ack(0, 1);
    fixture.recv(0, 2);
    fixture.recv(1, 3);
    fixture.ack(1, 0);
    assert_eq!(fixture.recv_with(2, 4, Flags::RED_DOT, false), DeliveryOutcome::Violation);
    assert_eq!(fixture.ack(9, 1), AckOutcome::Violation);
    assert_eq!(fixture.recv(9, 4), DeliveryOutcome::Violation);
    let kinds = fixture.violation_kinds();
    for kind in [
        "SENDACK and RECV differ",
        "no seq",
        "payload changed",
        "SENDACK for unknown message",
        "RECV for unknown message",
    ] {
        assert!(kinds.contains(&kind), "{kind} is not in {kinds:?}");
    }
}

#[test]
fn rejected_message_must_not_be_delivered() {
    let mut fixture = Fixture::with_sent(4);
    let (rate_limit, system_error) = (ReasonCode(22), ReasonCode(15));
    assert_eq!(fixture.ack_with(0, 0, rate_limit), AckOutcome::Refused(rate_limit));
    assert_eq!((fixture.check.unacked(), fixture.check.undelivered()), (3, 3));
    fixture.ack_with(1, 0, system_error);
    // Reason code 15 (`SystemError`) does not say whether the message was stored, so delivering it is not a violation.
    assert_eq!(fixture.recv(1, 1), DeliveryOutcome::First { due: 10, is_last: false });
    fixture.recv(2, 2);
    fixture.ack_with(2, 0, rate_limit);
    fixture.ack(3, 3);
    fixture.recv(3, 3);
    assert_eq!(fixture.violation_kinds(), ["rejected but delivered"]);
}

/// Checks a group with two alternating senders and three receivers, and returns the kinds of violations found. `acks`
/// holds (message number, seq), and `recvs` holds (receiver, message number, seq).
fn check_group(messages: u64, acks: &[(u64, u64)], recvs: &[(usize, u64, u64)]) -> Vec<&'static str> {
    let (mut group, mut violations) = (ChannelCheck::new("g".into(), 2, 3), Violations::default());
    for no in 0..messages {
        group.on_send(no);
    }
    for (no, seq) in acks {
        let ack =
            SendAck { message_id: *seq as i64, message_seq: *seq, reason: ReasonCode::SUCCESS, ..SendAck::default() };
        group.on_ack(*no, &ack, &mut violations);
    }
    for (receiver, no, seq) in recvs {
        let recv = Recv { message_id: *seq as i64, message_seq: *seq, ..Recv::default() };
        group.on_recv(*receiver, *no, &recv, true, &mut violations);
    }
    group.finish(&mut violations);
    violations.counts().keys().copied().collect()
}

#[test]
fn group_senders_may_interleave_but_each_stays_ordered() {
    let to_all_receivers =
        |order: [(u64, u64); 4]| (0..3).flat_map(|r| order.map(|(no, seq)| (r, no, seq))).collect::<Vec<_>>();
    let mixed = [(1, 7), (0, 8), (2, 9), (3, 10)];
    assert_eq!(check_group(4, &mixed, &to_all_receivers(mixed)), [""; 0]);
    let swapped = [(2, 7), (1, 8), (0, 9), (3, 10)];
    assert_eq!(check_group(4, &swapped, &to_all_receivers(swapped)), ["order"]);
}

#[test]
fn group_receivers_get_each_message_once_with_same_seq() {
    let acks = [(0, 1), (1, 2)];
    let valid = [(0, 0, 1), (1, 0, 1), (2, 0, 1), (0, 1, 2), (1, 1, 2), (2, 1, 2)];
    assert_eq!(check_group(2, &acks, &valid), [""; 0]);
    assert_eq!(check_group(2, &acks, &valid[..5]), ["acked but not delivered"]);
    assert_eq!(check_group(2, &acks[..1], &valid), ["no SENDACK"]);
    let with_extra = |extra| valid.iter().copied().chain([extra]).collect::<Vec<_>>();
    assert_eq!(check_group(2, &acks, &with_extra((1, 1, 2))), ["delivered twice"]);
    assert_eq!(check_group(2, &acks, &with_extra((1, 1, 3))), ["stored twice"]);
    // One receiver sees a different seq than the others.
    let other = [(0, 0, 1), (1, 0, 1), (2, 0, 1), (0, 1, 2), (1, 1, 2), (2, 1, 3)];
    assert_eq!(check_group(2, &acks, &other), ["SENDACK and RECV differ", "gap"]);
}

#[test]
fn last_delivery_is_flagged() {
    let (mut group, mut violations) = (ChannelCheck::new("g".into(), 1, 2), Violations::default());
    assert_eq!((group.receivers(), group.on_send(5)), (2, 0));
    let recv = Recv { message_id: 1, message_seq: 1, ..Recv::default() };
    assert_eq!(group.on_recv(0, 0, &recv, true, &mut violations), DeliveryOutcome::First { due: 5, is_last: false });
    assert_eq!(group.on_recv(1, 0, &recv, true, &mut violations), DeliveryOutcome::First { due: 5, is_last: true });
    assert_eq!((group.unacked(), group.undelivered()), (1, 0));
    assert!(violations.is_empty());
}
