//! The async client against a server that the test plays by hand.

use crate::peer::{Guest, Peer};
use std::time::Duration;
use wukong_client::limits::INBOX_MAX;
use wukong_client::{Channel, Client, ConnectError, Draft, Ended, Inbox, Login, Notice, SendError};
use wukong_proto::{ConnAck, Disconnect, Frame, ReasonCode};

async fn connect(peer: &Peer) -> (Client, Inbox, Guest) {
    let login = Login { token: "secret".into(), ..Login::new("alice") };
    let (client, guest) = tokio::join!(Client::connect(&peer.addr, login), peer.accept());
    let (client, inbox) = client.unwrap();
    (client, inbox, guest)
}

fn bob() -> Channel {
    Channel::person("bob")
}

#[tokio::test]
async fn a_message_has_its_receipt() {
    let peer = Peer::listen().await;
    let (alice, _inbox, mut server) = connect(&peer).await;
    assert!(alice.is_encrypted());
    let script = async {
        let (send, text) = server.hears().await;
        assert_eq!((send.channel_id.as_str(), send.channel_type), ("bob", 1));
        assert_eq!(text, r#"{"content":"hi","type":1}"#);
        server.answers(&send, ReasonCode::SUCCESS, 7).await;
        let (send, _) = server.hears().await;
        server.answers(&send, ReasonCode::IN_BLACKLIST, 0).await;
        send
    };
    let talk = async { (alice.say(&bob(), "hi").await, alice.say(&bob(), "again").await) };
    let ((first, second), _) = tokio::join!(talk, script);
    assert_eq!(first.unwrap().message_seq, 7);
    let refused = second.unwrap_err();
    assert!(matches!(refused, SendError::Refused(ReasonCode::IN_BLACKLIST)) && !refused.is_transient(), "{refused}");
}

/// The connection breaks between SEND and SENDACK: nobody but the server knows whether the message was stored.
#[tokio::test]
async fn what_was_not_confirmed_is_sent_again_under_the_same_name() {
    let peer = Peer::listen().await;
    let (alice, mut inbox, mut server) = connect(&peer).await;
    let draft = Draft::text(&bob(), "once");
    let script = async {
        let (lost, _) = server.hears().await;
        drop(server);
        let mut server = peer.accept().await;
        let (again, text) = server.hears().await;
        assert_eq!((&again.client_msg_no, again.client_seq), (&lost.client_msg_no, lost.client_seq));
        assert!(text.contains("once"));
        // What is said from now on comes after it.
        server.answers(&again, ReasonCode::SUCCESS, 1).await;
        server
    };
    let (receipt, _server) = tokio::join!(alice.send(draft.clone()), script);
    assert_eq!(receipt.unwrap().client_msg_no, draft.client_msg_no);
    assert!(matches!(inbox.next().await, Some(Notice::Disconnected(_))));
    assert!(matches!(inbox.next().await, Some(Notice::Connected)));
}

/// What the program was busy with when it crashed comes again.
#[tokio::test]
async fn a_message_counts_as_received_when_the_program_is_done_with_it() {
    let peer = Peer::listen().await;
    let (_alice, mut inbox, mut server) = connect(&peer).await;
    server.delivers(1, "one").await;
    let one = inbox.message().await.unwrap();
    assert_eq!((one.from.as_str(), one.channel, &one.payload[..]), ("bob", bob(), &b"one"[..]));
    let quiet = tokio::time::timeout(Duration::from_millis(50), server.next()).await;
    assert!(quiet.is_err(), "acknowledged too early: {quiet:?}");

    // The repetition of one that is being worked on is no news.
    server.delivers(1, "one").await;
    server.delivers(2, "two").await;
    let (two, acked) = tokio::join!(inbox.message(), server.acknowledged());
    assert_eq!((&two.unwrap().payload[..], acked), (&b"two"[..], 1));
    // That of an older one says that its acknowledgement was lost.
    server.delivers(1, "one").await;
    assert_eq!(server.acknowledged().await, 1);
}

#[tokio::test]
async fn who_is_kicked_stays_out() {
    let peer = Peer::listen().await;
    let (alice, mut inbox, mut server) = connect(&peer).await;
    let script = async {
        server.hears().await;
        let kick = Disconnect { reason: ReasonCode::CONNECT_KICK, text: "elsewhere".into(), ..Disconnect::default() };
        server.say(Frame::Disconnect(kick)).await;
    };
    let (unknown, ()) = tokio::join!(alice.send(Draft::text(&bob(), "hi")), script);
    assert!(matches!(unknown, Err(SendError::Ended(Ended::Kicked { .. }))), "{unknown:?}");
    match inbox.next().await {
        Some(Notice::Ended(ended)) => assert_eq!(ended.to_string(), "the server ended the session: elsewhere"),
        other => panic!("{other:?}"),
    }
    assert!(inbox.next().await.is_none());
    assert!(alice.say(&bob(), "later").await.is_err());
}

#[tokio::test]
async fn a_refused_login_is_told_at_once_and_after_a_break() {
    let peer = Peer::listen().await;
    let refuse = async || {
        let (mut guest, connect) = peer.connected().await;
        guest.conn_ack(&ConnAck { server_version: Some(6), reason: ReasonCode::AUTH_FAIL, ..ConnAck::default() }).await;
        connect.token
    };
    let (refused, _) = tokio::join!(Client::connect(&peer.addr, Login::new("alice")), refuse());
    assert!(matches!(refused, Err(ConnectError::Refused(ReasonCode::AUTH_FAIL))));

    let (_alice, mut inbox, server) = connect(&peer).await;
    drop(server);
    assert_eq!(refuse().await, *"secret", "it comes with the token it had");
    assert!(matches!(inbox.next().await, Some(Notice::Disconnected(_))));
    assert!(matches!(inbox.next().await, Some(Notice::Ended(Ended::Refused(_)))));
}

/// A program that does not read what it has holds up neither its own messages nor the memory of the machine.
#[tokio::test]
async fn a_full_inbox_says_that_something_is_missing() {
    let peer = Peer::listen().await;
    let (alice, mut inbox, mut server) = connect(&peer).await;
    let script = async {
        for id in 1..=INBOX_MAX as i64 + 5 {
            server.delivers(id, "x").await;
        }
        let (send, _) = server.hears().await;
        server.answers(&send, ReasonCode::SUCCESS, 1).await;
    };
    let (receipt, ()) = tokio::join!(alice.send(Draft::text(&bob(), "hi")), script);
    assert_eq!(receipt.unwrap().message_seq, 1);
    for _ in 0..INBOX_MAX {
        assert!(matches!(inbox.next().await, Some(Notice::Message(_))));
    }
    assert!(matches!(inbox.next().await, Some(Notice::Missed)));

    // Also when there is nothing to come any more.
    for id in 1..=INBOX_MAX as i64 + 5 {
        server.delivers(10_000 + id, "x").await;
    }
    server.say(Frame::Disconnect(Disconnect::default())).await;
    assert!(alice.say(&bob(), "late").await.is_err(), "the client has ended");
    while let Some(Notice::Message(_)) = inbox.next().await {}
    assert!(matches!(inbox.next().await, Some(Notice::Ended(_))), "told of what is missing, and then of the end");
}

#[tokio::test]
async fn the_connection_ends_with_its_client() {
    let peer = Peer::listen().await;
    let (alice, mut inbox, mut server) = connect(&peer).await;
    server.delivers(1, "one").await;
    inbox.message().await.unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(20), inbox.message()).await.is_err());
    drop((alice, inbox));
    assert_eq!(server.acknowledged().await, 1);
    assert!(server.next().await.is_none());
}

/// The answer does not say whether the message was stored; a new message in its place might be a second one.
#[tokio::test]
async fn what_the_server_does_not_know_comes_back_as_it_was() {
    let peer = Peer::listen().await;
    let (alice, _inbox, mut server) = connect(&peer).await;
    let script = async {
        let (send, _) = server.hears().await;
        server.answers(&send, ReasonCode::SYSTEM_ERROR, 0).await;
        send.client_msg_no
    };
    let to = bob();
    let (unknown, name) = tokio::join!(alice.say(&to, "hi"), script);
    match unknown {
        Err(error @ SendError::Unknown(_)) if !error.is_transient() => panic!("{error}"),
        Err(SendError::Unknown(draft)) => assert_eq!(draft.client_msg_no, *name),
        other => panic!("{other:?}"),
    }
}

/// Two programs of one user: neither takes the other's place.
#[tokio::test]
async fn each_client_is_a_device_of_its_own_and_stays_it() {
    let peer = Peer::listen().await;
    let enter = async || {
        let (mut guest, connect) = peer.connected().await;
        guest.welcome(&connect).await;
        (guest, connect.device_id)
    };
    let connect = || Client::connect(&peer.addr, Login::new("alice"));
    let (one, (guest, first)) = tokio::join!(connect(), enter());
    let (two, (_other, second)) = tokio::join!(connect(), enter());
    assert!(!first.is_empty() && first != second);
    drop(guest);
    assert_eq!(enter().await.1, first, "after a break it is the same device");
    drop((one.unwrap(), two.unwrap()));
}

/// While a server restarts, a proxy in front of it answers something else.
#[tokio::test]
async fn a_stranger_in_the_servers_place_is_waited_out() {
    let peer = Peer::listen().await;
    let (_alice, mut inbox, server) = connect(&peer).await;
    drop(server);
    let (mut stranger, _) = peer.connected().await;
    stranger.say(Frame::Pong).await;
    let _server = peer.accept().await;
    assert!(matches!(inbox.next().await, Some(Notice::Disconnected(_))));
    assert!(matches!(inbox.next().await, Some(Notice::Connected)));
}

#[tokio::test]
async fn who_wants_no_messages_acknowledges_them_all_the_same() {
    let peer = Peer::listen().await;
    let (_alice, inbox, mut server) = connect(&peer).await;
    drop(inbox);
    server.delivers(1, "one").await;
    assert_eq!(server.acknowledged().await, 1);
}
