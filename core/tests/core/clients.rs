//! What published clients do although no document says so, and what becomes of it.

use crate::support::*;
use bytes::{Bytes, BytesMut};
use wukong_core::limits;
use wukong_core::{CloseReason, ShardConfig};
use wukong_proto::{Event, Frame, ReasonCode, Send, Text, encode};

const REFUSED: Option<&CloseReason> = Some(&CloseReason::ConnectRefused);

fn bytes_of(frame: Frame) -> BytesMut {
    let mut out = BytesMut::new();
    encode(&frame, 5, &mut out).unwrap();
    out
}

/// As it looks when the client does not know the version yet, nor the keys.
fn early_send(no: &str, payload: &str) -> BytesMut {
    bytes_of(Frame::Send(Send {
        early: true,
        client_seq: 1,
        client_msg_no: no.into(),
        channel_id: "bob".into(),
        channel_type: 1,
        msg_key: Text::from("0123456789abcdef".repeat(2)),
        payload: Bytes::copy_from_slice(payload.as_bytes()),
        ..Send::default()
    }))
}

#[test]
fn a_send_from_before_connack_is_dropped_and_its_repetition_counts() {
    let mut n = Node::new(config(1));
    // With the login, and while the answer is on its way.
    n.open(0, 1);
    n.bytes(1, &[&connect_frame("ann", "d", "")[..], &early_send("n1", "hi")].concat());
    assert!(matches!(n.take(1).as_slice(), [Frame::ConnAck(ack)] if ack.reason == ReasonCode::SUCCESS));
    for payload in ["", "hi", &"A".repeat(40_000)] {
        n.bytes(1, &early_send("n1", payload));
        assert_eq!((n.take(1).len(), n.closed.get(&1)), (0, None), "{} bytes", payload.len());
    }
    n.send(1, "bob", "n1", "hi");
    assert_eq!(n.acks(1).len(), 1);
    assert_eq!(n.history("ann", "bob"), [(1, "hi".to_owned())]);
}

#[test]
fn an_event_of_a_client_is_ignored() {
    let mut n = Node::new(config(1));
    n.connected(0, 1, "ann");
    let event = Event { kind: "message.update".into(), data: Bytes::from_static(b"{}"), ..Event::default() };
    n.bytes(1, &bytes_of(Frame::Event(event)));
    n.send(1, "bob", "n1", "hi");
    assert_eq!((n.acks(1).len(), n.closed.get(&1)), (1, None));
}

#[test]
fn whoever_is_refused_is_answered_at_once_and_closed_later() {
    let mut n = Node::new(ShardConfig { token_auth: true, ..config(1) });
    n.open(0, 1);
    n.bytes(1, &connect_frame("ann", "d", "wrong"));
    assert!(matches!(n.take(1).as_slice(), [Frame::ConnAck(ack)] if ack.reason == ReasonCode::AUTH_FAIL));
    // Nothing that it says is listened to.
    n.bytes(1, &connect_frame("ann", "d", "wrong"));
    n.bytes(1, &[0x70, 0xFF, 0x00]);
    n.pass(4 * SECOND);
    assert_eq!((n.take(1).len(), n.closed.get(&1)), (0, None));
    n.pass(SECOND);
    assert_eq!((n.take(1).len(), n.closed.get(&1)), (0, REFUSED));
}

#[test]
fn refused_connections_are_bounded_and_make_room_first() {
    let mut n = Node::new(config(1));
    let first = 10;
    let full = first + limits::REFUSED_MAX as u64;
    n.open(0, 1);
    for conn in first..=full {
        n.open(0, conn);
        n.bytes(conn, &connect_frame("a@b", "d", ""));
        assert_eq!(n.take(conn).len(), 1);
    }
    assert_eq!(
        n.closed.iter().map(|(conn, why)| (*conn, why)).collect::<Vec<_>>(),
        [(first, &CloseReason::ConnectRefused)]
    );
    let stranger = |n: &Node| n.shards[0].as_ref().unwrap().oldest_stranger().map(|conn| conn.0);
    assert_eq!(stranger(&n), Some(first + 1), "before somebody who may still log in");
    // One that leaves by itself is forgotten.
    n.close(first + 1);
    assert_eq!(stranger(&n), Some(first + 2));
    n.pass(4_900_000_000);
    n.bytes(1, &connect_frame("ann", "d", ""));
    n.pass(SECOND);
    assert_eq!(n.closed.len(), limits::REFUSED_MAX + 1, "{:?}", n.closed);
    assert_eq!(stranger(&n), None);
}
