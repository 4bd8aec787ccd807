//! Every flaw is found, and only flaws are.

use super::*;

struct Bench {
    pair: ChannelCheck,
    flaws: Flaws,
}

impl Bench {
    fn sent(count: u64) -> Bench {
        let mut pair = ChannelCheck::new("a to b".into(), 1, 1);
        for no in 0..count {
            assert_eq!(pair.sent(no * 10), no);
        }
        Bench { pair, flaws: Flaws::default() }
    }

    fn ack(&mut self, no: u64, seq: u64) -> Acked {
        self.ack_with(no, seq, ReasonCode::SUCCESS)
    }

    fn ack_with(&mut self, no: u64, seq: u64, reason: ReasonCode) -> Acked {
        let ack = SendAck { message_id: seq as i64 + 100, message_seq: seq, reason, ..SendAck::default() };
        self.pair.on_ack(no, &ack, &mut self.flaws)
    }

    fn recv(&mut self, no: u64, seq: u64) -> Delivered {
        self.recv_with(no, seq, Flags::RED_DOT, true)
    }

    fn recv_with(&mut self, no: u64, seq: u64, flags: Flags, intact: bool) -> Delivered {
        let recv = Recv { message_id: seq as i64 + 100, message_seq: seq, flags, ..Recv::default() };
        self.pair.on_recv(0, no, &recv, intact, &mut self.flaws)
    }

    fn kinds(mut self) -> Vec<&'static str> {
        self.pair.finish(&mut self.flaws);
        self.flaws.counts().keys().copied().collect()
    }
}

#[test]
fn a_clean_run_has_no_flaw() {
    let mut bench = Bench::sent(1000);
    for no in 0..1000 {
        // Delivery may overtake the ack.
        if no % 2 == 0 {
            assert_eq!(bench.recv(no, no + 5), Delivered::First { due: no * 10, last: true });
        }
        assert_eq!(bench.ack(no, no + 5), Acked::Accepted { due: no * 10 });
        if no % 2 == 1 {
            assert_eq!(bench.recv(no, no + 5), Delivered::First { due: no * 10, last: true });
        }
    }
    assert_eq!(bench.recv_with(999, 1004, Flags::DUP, true), Delivered::Retry);
    assert_eq!(bench.recv_with(3, 8, Flags::DUP, true), Delivered::Retry);
    assert_eq!((bench.pair.unacked(), bench.pair.undelivered(), bench.pair.accepted()), (0, 0, (1000, 0)));
    assert_eq!(bench.pair.count(), 1000);
    assert!(bench.pair.sent.len() <= 64);
    assert_eq!(bench.kinds(), [""; 0]);
}

#[test]
fn what_is_missing_at_the_end_is_lost() {
    let mut bench = Bench::sent(3);
    bench.ack(0, 1);
    bench.recv(0, 1);
    bench.ack(1, 2);
    assert_eq!((bench.pair.unacked(), bench.pair.undelivered()), (1, 2));
    assert_eq!(bench.kinds(), ["acked but not delivered", "no SENDACK"]);
}

#[test]
fn copies() {
    let mut bench = Bench::sent(2);
    bench.ack(0, 1);
    assert_eq!(bench.ack(0, 1), Acked::Flawed);
    bench.recv(0, 1);
    assert_eq!(bench.recv(0, 1), Delivered::Flawed);
    assert_eq!(bench.recv_with(0, 2, Flags::DUP, true), Delivered::Flawed);
    bench.ack(1, 3);
    bench.recv(1, 3);
    assert_eq!(bench.kinds(), ["delivered twice", "gap", "second SENDACK", "stored twice"]);
}

#[test]
fn a_copy_of_a_message_long_forgotten_is_found() {
    let mut bench = Bench::sent(200);
    for no in 0..200 {
        bench.ack(no, no + 1);
        bench.recv(no, no + 1);
    }
    assert_eq!(bench.recv(0, 1), Delivered::Flawed);
    assert_eq!(bench.ack(0, 1), Acked::Flawed);
    assert_eq!(bench.kinds(), ["delivered twice", "second SENDACK"]);
}

#[test]
fn order_and_gaps() {
    let mut bench = Bench::sent(4);
    bench.recv(0, 1);
    bench.recv(2, 2);
    bench.recv(1, 3);
    bench.recv(3, 5);
    for (no, seq) in [(0, 1), (1, 3), (2, 2), (3, 5)] {
        bench.ack(no, seq);
    }
    assert_eq!(bench.kinds(), ["gap", "order"]);
}

#[test]
fn what_comes_late_was_overtaken_and_is_neither_lost_nor_doubled() {
    let mut bench = Bench::sent(3);
    for (no, seq) in [(0, 1), (1, 2), (2, 3)] {
        bench.ack(no, seq);
    }
    bench.recv(0, 1);
    bench.recv(2, 3);
    assert_eq!(bench.recv(1, 2), Delivered::Flawed);
    assert_eq!((bench.pair.unacked(), bench.pair.undelivered()), (0, 0));
    assert_eq!(bench.kinds(), ["overtaken"]);
}

#[test]
fn disagreements() {
    let mut bench = Bench::sent(3);
    bench.ack(0, 1);
    bench.recv(0, 2);
    bench.recv(1, 3);
    bench.ack(1, 0);
    assert_eq!(bench.recv_with(2, 4, Flags::RED_DOT, false), Delivered::Flawed);
    assert_eq!(bench.ack(9, 1), Acked::Flawed);
    assert_eq!(bench.recv(9, 4), Delivered::Flawed);
    let kinds = bench.kinds();
    for kind in ["SENDACK and RECV differ", "no seq", "payload changed", "SENDACK of nothing", "RECV of nothing"] {
        assert!(kinds.contains(&kind), "{kind} is not in {kinds:?}");
    }
}

#[test]
fn a_refused_message_is_owed_nothing_but_may_not_arrive() {
    let mut bench = Bench::sent(4);
    let (limit, system) = (ReasonCode(22), ReasonCode(15));
    assert_eq!(bench.ack_with(0, 0, limit), Acked::Refused(limit));
    assert_eq!((bench.pair.unacked(), bench.pair.undelivered()), (3, 3));
    bench.ack_with(1, 0, system);
    // The outcome of this one was unknown; it was stored.
    assert_eq!(bench.recv(1, 1), Delivered::First { due: 10, last: false });
    bench.recv(2, 2);
    bench.ack_with(2, 0, limit);
    bench.ack(3, 3);
    bench.recv(3, 3);
    assert_eq!(bench.kinds(), ["refused but delivered"]);
}

/// Two senders by turns, three receivers; every call is (receiver, message, seq).
fn group(messages: u64, acks: &[(u64, u64)], recvs: &[(usize, u64, u64)]) -> Vec<&'static str> {
    let (mut group, mut flaws) = (ChannelCheck::new("g".into(), 2, 3), Flaws::default());
    for no in 0..messages {
        group.sent(no);
    }
    for (no, seq) in acks {
        let ack =
            SendAck { message_id: *seq as i64, message_seq: *seq, reason: ReasonCode::SUCCESS, ..SendAck::default() };
        group.on_ack(*no, &ack, &mut flaws);
    }
    for (receiver, no, seq) in recvs {
        let recv = Recv { message_id: *seq as i64, message_seq: *seq, ..Recv::default() };
        group.on_recv(*receiver, *no, &recv, true, &mut flaws);
    }
    group.finish(&mut flaws);
    flaws.counts().keys().copied().collect()
}

#[test]
fn a_group_may_mix_its_senders_but_not_the_messages_of_one() {
    let all = |order: [(u64, u64); 4]| (0..3).flat_map(|r| order.map(|(no, seq)| (r, no, seq))).collect::<Vec<_>>();
    let mixed = [(1, 7), (0, 8), (2, 9), (3, 10)];
    assert_eq!(group(4, &mixed, &all(mixed)), [""; 0]);
    let swapped = [(2, 7), (1, 8), (0, 9), (3, 10)];
    assert_eq!(group(4, &swapped, &all(swapped)), ["order"]);
}

#[test]
fn each_receiver_of_a_group_is_owed_each_message_once_and_the_same() {
    let acks = [(0, 1), (1, 2)];
    let fine = [(0, 0, 1), (1, 0, 1), (2, 0, 1), (0, 1, 2), (1, 1, 2), (2, 1, 2)];
    assert_eq!(group(2, &acks, &fine), [""; 0]);
    assert_eq!(group(2, &acks, &fine[..5]), ["acked but not delivered"]);
    assert_eq!(group(2, &acks[..1], &fine), ["no SENDACK"]);
    let with = |extra| fine.iter().copied().chain([extra]).collect::<Vec<_>>();
    assert_eq!(group(2, &acks, &with((1, 1, 2))), ["delivered twice"]);
    assert_eq!(group(2, &acks, &with((1, 1, 3))), ["stored twice"]);
    // One receiver is told other seqs than the rest.
    let other = [(0, 0, 1), (1, 0, 1), (2, 0, 1), (0, 1, 2), (1, 1, 2), (2, 1, 3)];
    assert_eq!(group(2, &acks, &other), ["SENDACK and RECV differ", "gap"]);
}

#[test]
fn the_last_of_a_group_is_told_apart_and_who_left_is_owed_nothing() {
    let (mut group, mut flaws) = (ChannelCheck::new("g".into(), 1, 3), Flaws::default());
    group.leave(1);
    group.leave(1);
    assert_eq!((group.receivers(), group.sent(5)), (2, 0));
    let recv = Recv { message_id: 1, message_seq: 1, ..Recv::default() };
    assert_eq!(group.on_recv(0, 0, &recv, true, &mut flaws), Delivered::First { due: 5, last: false });
    assert_eq!(group.on_recv(2, 0, &recv, true, &mut flaws), Delivered::First { due: 5, last: true });
    assert_eq!((group.unacked(), group.undelivered()), (1, 0));
    assert!(flaws.is_empty());
}
