//! Tests how the server handles undocumented behavior of released client SDKs.

use crate::support::*;
use bytes::{Bytes, BytesMut};
use wukong_core::conn::limits::REFUSED_CONNS_MAX;
use wukong_core::{CloseReason, ShardConfig};
use wukong_proto::{Event, Frame, ReasonCode, RecvAck, Send, Text, encode};

const REFUSED: Option<&CloseReason> = Some(&CloseReason::ConnectRefused);

fn encode_frame(frame: Frame) -> BytesMut {
    let mut out = BytesMut::new();
    encode(&frame, 5, &mut out).unwrap();
    out
}

/// Encodes a SEND as a client does before the CONNACK, when it knows neither the protocol version nor the session keys.
fn send_before_connack(msg_no: &str, payload: &str) -> BytesMut {
    encode_frame(Frame::Send(Send {
        before_connack: true,
        client_seq: 1,
        client_msg_no: msg_no.into(),
        channel_id: "bob".into(),
        channel_type: 1,
        msg_key: Text::from("0123456789abcdef".repeat(2)),
        payload: Bytes::copy_from_slice(payload.as_bytes()),
        ..Send::default()
    }))
}

#[test]
fn send_before_connack_is_dropped_and_resend_is_stored() {
    let mut n = Node::new(config(1));
    // The first SEND arrives together with the CONNECT. The SENDs in the loop arrive after the server has sent the
    // CONNACK, but the client wrote them before reading it.
    n.open(0, 1);
    n.send_bytes(1, &[&connect_frame("ann", "d", "")[..], &send_before_connack("n1", "hi")].concat());
    assert!(matches!(n.take_frames(1).as_slice(), [Frame::ConnAck(ack)] if ack.reason == ReasonCode::SUCCESS));
    for payload in ["", "hi", &"A".repeat(40_000)] {
        n.send_bytes(1, &send_before_connack("n1", payload));
        assert_eq!((n.take_frames(1).len(), n.closed.get(&1)), (0, None), "{} bytes", payload.len());
    }
    n.send(1, "bob", "n1", "hi");
    assert_eq!(n.take_acks(1).len(), 1);
    assert_eq!(n.history("ann", "bob"), [(1, "hi".to_owned())]);
}

#[test]
fn event_frame_from_client_is_ignored() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "ann");
    let event = Event { kind: "message.update".into(), data: Bytes::from_static(b"{}"), ..Event::default() };
    n.send_bytes(1, &encode_frame(Frame::Event(event)));
    n.send(1, "bob", "n1", "hi");
    assert_eq!((n.take_acks(1).len(), n.closed.get(&1)), (1, None));
}

#[test]
fn refused_client_gets_connack_immediately_and_is_closed_later() {
    let mut n = Node::new(ShardConfig { token_auth: true, ..config(1) });
    n.open(0, 1);
    n.send_bytes(1, &connect_frame("ann", "d", "wrong"));
    assert!(matches!(n.take_frames(1).as_slice(), [Frame::ConnAck(ack)] if ack.reason == ReasonCode::AUTH_FAIL));
    // All further input from the client is ignored.
    n.send_bytes(1, &connect_frame("ann", "d", "wrong"));
    n.send_bytes(1, &[0x70, 0xFF, 0x00]);
    n.advance(4 * SECOND);
    assert_eq!((n.take_frames(1).len(), n.closed.get(&1)), (0, None));
    n.advance(SECOND);
    assert_eq!((n.take_frames(1).len(), n.closed.get(&1)), (0, REFUSED));
}

#[test]
fn refused_connections_are_bounded_and_evicted_first() {
    let mut n = Node::new(config(1));
    let first = 10;
    let last = first + REFUSED_CONNS_MAX as u64;
    n.open(0, 1);
    for conn in first..=last {
        n.open(0, conn);
        // The server rejects this login because `@` is not allowed in a uid.
        n.send_bytes(conn, &connect_frame("a@b", "d", ""));
        assert_eq!(n.take_frames(conn).len(), 1);
    }
    assert_eq!(
        n.closed.iter().map(|(conn, reason)| (*conn, reason)).collect::<Vec<_>>(),
        [(first, &CloseReason::ConnectRefused)]
    );
    let oldest_unauthenticated = |n: &Node| n.shards[0].as_ref().unwrap().oldest_unauthenticated().map(|conn| conn.0);
    assert_eq!(
        oldest_unauthenticated(&n),
        Some(first + 1),
        "a refused connection must be evicted before one that can still log in"
    );
    // When the client closes a refused connection, the shard stops tracking it.
    n.close(first + 1);
    assert_eq!(oldest_unauthenticated(&n), Some(first + 2));
    // Connection 1 logs in just before its 5 s login timeout. One second later, the server has closed all refused
    // connections, so no unauthenticated connection remains.
    n.advance(4_900_000_000);
    n.send_bytes(1, &connect_frame("ann", "d", ""));
    n.advance(SECOND);
    assert_eq!(n.closed.len(), REFUSED_CONNS_MAX + 1, "{:?}", n.closed);
    assert_eq!(oldest_unauthenticated(&n), None);
}

/// Easy Flutter 1.0.3 sends no device ID unless the app sets one.
#[test]
fn devices_without_an_id_do_not_replace_each_other() {
    let mut n = Node::new(config(1));
    (1..=2).for_each(|conn| n.connect(0, conn, "bob", ""));
    n.log_in(0, 3, "ann");
    n.send(3, "bob", "m", "x");
    assert_eq!([1, 2].map(|conn| n.take_recvs(conn).len()), [1, 1]);
}

/// Flutter 1.7.9 acknowledges only the first RECV of each socket read.
#[test]
fn version_4_gets_retries_of_only_the_newest_recv() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "ann");
    n.log_in(0, 2, "bob");
    n.open(0, 3);
    n.send_bytes(3, &flutter_connect_frame("bob"));
    (0..4).for_each(|i| n.send(1, "bob", &format!("m{i}"), "x"));
    let sent = n.take_acks(1);
    let ack = |i: usize| encode_frame(Frame::RecvAck(RecvAck { message_id: sent[i].2, ..RecvAck::default() }));
    assert_eq!([2, 3].map(|conn| n.take_recvs(conn).len()), [4, 4]);
    n.send_bytes(3, &ack(0));
    n.idle_for_secs(70);
    assert_eq!((n.take_recvs(2).len(), n.take_recvs(3)), (4, vec![(4, true)]));
    n.send_bytes(3, &ack(3));
    n.idle_for_secs(70);
    assert_eq!([2, 3].map(|conn| n.take_recvs(conn).len()), [4, 0]);
}
