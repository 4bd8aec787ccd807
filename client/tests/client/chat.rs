//! Tests of `Client` and `Inbox` against a fake server that each test scripts frame by frame.

use crate::fake_server::{FakeServer, ServerConn};
use std::time::Duration;
use wukong_client::limits::INBOX_MAX;
use wukong_client::{Channel, Client, ConnectError, Draft, EndReason, Inbox, Login, Notification, SendError};
use wukong_proto::{ConnAck, Disconnect, Frame, ReasonCode};

async fn connect(listener: &FakeServer) -> (Client, Inbox, ServerConn) {
    let login = Login { token: "secret".into(), ..Login::new("alice") };
    let (client, conn) = tokio::join!(Client::connect(&listener.addr, login), listener.accept());
    let (client, inbox) = client.unwrap();
    (client, inbox, conn)
}

fn bob() -> Channel {
    Channel::person("bob")
}

#[tokio::test]
async fn send_returns_receipt_or_rejection() {
    let listener = FakeServer::listen().await;
    let (alice, _inbox, mut server) = connect(&listener).await;
    assert!(alice.is_encrypted());
    let script = async {
        let (send, text) = server.expect_send().await;
        assert_eq!((send.channel_id.as_str(), send.channel_type), ("bob", 1));
        assert_eq!(text, r#"{"content":"hi","type":1}"#);
        server.ack_send(&send, ReasonCode::SUCCESS, 7).await;
        let (send, _) = server.expect_send().await;
        server.ack_send(&send, ReasonCode::IN_BLACKLIST, 0).await;
        send
    };
    let sends = async { (alice.send_text(&bob(), "hi").await, alice.send_text(&bob(), "again").await) };
    let ((first, second), _) = tokio::join!(sends, script);
    assert_eq!(first.unwrap().message_seq, 7);
    let refused = second.unwrap_err();
    assert!(matches!(refused, SendError::Refused(ReasonCode::IN_BLACKLIST)) && !refused.is_transient(), "{refused}");
}

/// If the connection breaks between SEND and SENDACK, the client cannot know whether the message was stored. It resends
/// the message with the same `client_msg_no`, so that the server can detect a duplicate.
#[tokio::test]
async fn unacked_message_is_resent_with_same_client_msg_no() {
    let listener = FakeServer::listen().await;
    let (alice, mut inbox, mut server) = connect(&listener).await;
    let draft = Draft::text(&bob(), "once");
    let script = async {
        let (lost, _) = server.expect_send().await;
        drop(server);
        let mut server = listener.accept().await;
        let (resent, text) = server.expect_send().await;
        assert_eq!((&resent.client_msg_no, resent.client_seq), (&lost.client_msg_no, lost.client_seq));
        assert!(text.contains("once"));
        server.ack_send(&resent, ReasonCode::SUCCESS, 1).await;
        server
    };
    let (receipt, _server) = tokio::join!(alice.send(draft.clone()), script);
    assert_eq!(receipt.unwrap().client_msg_no, draft.client_msg_no);
    assert!(matches!(inbox.next().await, Some(Notification::Disconnected(_))));
    assert!(matches!(inbox.next().await, Some(Notification::Connected)));
}

/// If the application crashes while it processes a message, the server must be able to redeliver that message. The
/// client therefore sends the RECVACK only when the application requests the next message.
#[tokio::test]
async fn message_is_acked_only_after_application_processes_it() {
    let listener = FakeServer::listen().await;
    let (_alice, mut inbox, mut server) = connect(&listener).await;
    server.deliver(1, "one").await;
    let one = inbox.next_message().await.unwrap();
    assert_eq!((one.from.as_str(), one.channel, &one.payload[..]), ("bob", bob(), &b"one"[..]));
    let early_frame = tokio::time::timeout(Duration::from_millis(50), server.next()).await;
    assert!(early_frame.is_err(), "acknowledged too early: {early_frame:?}");

    // A duplicate of the message that is still being processed is ignored.
    server.deliver(1, "one").await;
    server.deliver(2, "two").await;
    let (two, acked) = tokio::join!(inbox.next_message(), server.expect_recv_ack());
    assert_eq!((&two.unwrap().payload[..], acked), (&b"two"[..], 1));
    // A duplicate of a processed message means that the RECVACK was lost, so the client sends it again.
    server.deliver(1, "one").await;
    assert_eq!(server.expect_recv_ack().await, 1);
}

#[tokio::test]
async fn kicked_client_does_not_reconnect() {
    let listener = FakeServer::listen().await;
    let (alice, mut inbox, mut server) = connect(&listener).await;
    let script = async {
        server.expect_send().await;
        let kick = Disconnect { reason: ReasonCode::CONNECT_KICK, text: "elsewhere".into(), ..Disconnect::default() };
        server.send_frame(Frame::Disconnect(kick)).await;
    };
    let (unknown, ()) = tokio::join!(alice.send(Draft::text(&bob(), "hi")), script);
    assert!(matches!(unknown, Err(SendError::Ended(EndReason::Kicked { .. }))), "{unknown:?}");
    match inbox.next().await {
        Some(Notification::Ended(ended)) => assert_eq!(ended.to_string(), "the server ended the session: elsewhere"),
        other => panic!("{other:?}"),
    }
    assert!(inbox.next().await.is_none());
    assert!(alice.send_text(&bob(), "later").await.is_err());
}

#[tokio::test]
async fn rejected_login_is_reported_on_connect_and_reconnect() {
    let listener = FakeServer::listen().await;
    let refuse = async || {
        let (mut conn, connect) = listener.expect_connect().await;
        conn.send_conn_ack(&ConnAck { server_version: Some(6), reason: ReasonCode::AUTH_FAIL, ..ConnAck::default() })
            .await;
        connect.token
    };
    let (refused, _) = tokio::join!(Client::connect(&listener.addr, Login::new("alice")), refuse());
    assert!(matches!(refused, Err(ConnectError::Refused(ReasonCode::AUTH_FAIL))));

    let (_alice, mut inbox, server) = connect(&listener).await;
    drop(server);
    assert_eq!(refuse().await, *"secret", "the reconnect must use the original token");
    assert!(matches!(inbox.next().await, Some(Notification::Disconnected(_))));
    assert!(matches!(inbox.next().await, Some(Notification::Ended(EndReason::Refused(_)))));
}

/// If the application does not read its inbox, its sends still complete and memory use stays bounded.
#[tokio::test]
async fn full_inbox_reports_missed_messages() {
    let listener = FakeServer::listen().await;
    let (alice, mut inbox, mut server) = connect(&listener).await;
    let script = async {
        for id in 1..=INBOX_MAX as i64 + 5 {
            server.deliver(id, "x").await;
        }
        let (send, _) = server.expect_send().await;
        server.ack_send(&send, ReasonCode::SUCCESS, 1).await;
    };
    let (receipt, ()) = tokio::join!(alice.send(Draft::text(&bob(), "hi")), script);
    assert_eq!(receipt.unwrap().message_seq, 1);
    for _ in 0..INBOX_MAX {
        assert!(matches!(inbox.next().await, Some(Notification::Message(_))));
    }
    assert!(matches!(inbox.next().await, Some(Notification::Missed)));

    // The inbox also reports dropped messages if the session ends after the overflow. The `while` loop below ends when
    // it consumes `Missed`.
    for id in 1..=INBOX_MAX as i64 + 5 {
        server.deliver(10_000 + id, "x").await;
    }
    server.send_frame(Frame::Disconnect(Disconnect::default())).await;
    assert!(alice.send_text(&bob(), "late").await.is_err(), "sends must fail after the client has ended");
    while let Some(Notification::Message(_)) = inbox.next().await {}
    assert!(matches!(inbox.next().await, Some(Notification::Ended(_))), "expected Missed, followed by Ended");
}

#[tokio::test]
async fn full_inbox_still_reports_latest_connection_state() {
    let listener = FakeServer::listen().await;
    let (alice, mut inbox, mut server) = connect(&listener).await;
    for id in 1..=INBOX_MAX as i64 {
        server.deliver(id, "x").await;
    }
    let send_one = async |server: &mut ServerConn| {
        let script = async {
            let (send, _) = server.expect_send().await;
            server.ack_send(&send, ReasonCode::SUCCESS, 1).await;
        };
        tokio::join!(alice.send(Draft::text(&bob(), "hi")), script).0.unwrap();
    };
    // Each SENDACK proves that the worker has handled everything before it.
    send_one(&mut server).await;
    drop(server);
    let mut server = listener.accept().await;
    send_one(&mut server).await;
    for _ in 0..INBOX_MAX {
        assert!(matches!(inbox.next().await, Some(Notification::Message(_))));
    }
    assert!(matches!(inbox.next().await, Some(Notification::Connected)));
    assert!(matches!(inbox.next().await, Some(Notification::Missed)));
}

#[tokio::test]
async fn dropping_client_closes_connection() {
    let listener = FakeServer::listen().await;
    let (alice, mut inbox, mut server) = connect(&listener).await;
    server.deliver(1, "one").await;
    inbox.next_message().await.unwrap();
    // This call times out, but it first requests the acknowledgment of message 1.
    assert!(tokio::time::timeout(Duration::from_millis(20), inbox.next_message()).await.is_err());
    drop((alice, inbox));
    assert_eq!(server.expect_recv_ack().await, 1);
    assert!(server.next().await.is_none());
}

/// After a system error, the message may or may not be stored. A retry with a new `Draft` would have a new
/// `client_msg_no` and could create a duplicate, so the error contains the original draft.
#[tokio::test]
async fn unknown_send_outcome_returns_original_draft() {
    let listener = FakeServer::listen().await;
    let (alice, _inbox, mut server) = connect(&listener).await;
    let script = async {
        let (send, _) = server.expect_send().await;
        server.ack_send(&send, ReasonCode::SYSTEM_ERROR, 0).await;
        send.client_msg_no
    };
    let to = bob();
    let (unknown, client_msg_no) = tokio::join!(alice.send_text(&to, "hi"), script);
    match unknown {
        Err(error @ SendError::Unknown(_)) if !error.is_transient() => panic!("{error}"),
        Err(SendError::Unknown(draft)) => assert_eq!(draft.client_msg_no, *client_msg_no),
        other => panic!("{other:?}"),
    }
}

/// Two clients of the same user need different device IDs. Otherwise each login would replace the other client's
/// connection.
#[tokio::test]
async fn device_id_is_unique_per_client_and_survives_reconnect() {
    let listener = FakeServer::listen().await;
    let accept_login = async || {
        let (mut conn, connect) = listener.expect_connect().await;
        conn.accept_login(&connect).await;
        (conn, connect.device_id)
    };
    let connect = || Client::connect(&listener.addr, Login::new("alice"));
    let (one, (conn, first)) = tokio::join!(connect(), accept_login());
    let (two, (_other, second)) = tokio::join!(connect(), accept_login());
    assert!(!first.is_empty() && first != second);
    drop(conn);
    assert_eq!(accept_login().await.1, first, "a reconnect must keep the device ID");
    drop((one.unwrap(), two.unwrap()));
}

/// While the server restarts, a proxy in front of it may send responses that violate the protocol.
#[tokio::test]
async fn protocol_error_during_reconnect_is_retried() {
    let listener = FakeServer::listen().await;
    let (_alice, mut inbox, server) = connect(&listener).await;
    drop(server);
    let (mut proxy, _) = listener.expect_connect().await;
    proxy.send_frame(Frame::Pong).await;
    let _server = listener.accept().await;
    assert!(matches!(inbox.next().await, Some(Notification::Disconnected(_))));
    assert!(matches!(inbox.next().await, Some(Notification::Connected)));
}

#[tokio::test]
async fn messages_are_acked_after_inbox_is_dropped() {
    let listener = FakeServer::listen().await;
    let (_alice, inbox, mut server) = connect(&listener).await;
    drop(inbox);
    server.deliver(1, "one").await;
    assert_eq!(server.expect_recv_ack().await, 1);
}
