//! Tests the requests with which users mark conversations as read themselves, mostly on their connections.

use crate::jwt::connack;
use crate::receipts::{Chat, change_members, listen, mark, message, move_cursor, readers, row_count, send, take_hints};
use crate::support::{Node, SECOND, config, connect_frame};
use bytes::BytesMut;
use md5::{Digest, Md5};
use wukong_core::api::{ApiResponse, CursorMove, ListChange, MarkReadAsUser, QuitDevices};
use wukong_core::config::FeatureLevels;
use wukong_core::conn::crypto::{CryptoBuffers, SessionKeys, encrypt_recv};
use wukong_core::conn::limits::{NODE_MARK_READS_MAX, USER_MARK_READS_MAX};
use wukong_core::error::Refusal;
use wukong_core::ids::{CallId, ConnId, ConnRef, ShardAddr};
use wukong_core::store::keys::table;
use wukong_core::tables::command_list::LISTED_COMMANDS_MAX;
use wukong_core::{Input, ShardConfig};
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::mark_read::{MarkReadParams, READY_DATA, parse_result};
use wukong_proto::{Event, Frame, ReasonCode, Recv, encode_event};

const OK: ReasonCode = ReasonCode::SUCCESS;
const LIMITED: ReasonCode = ReasonCode::RATE_LIMIT;
const ANN: Chat<'static> = ("ann", 1);

/// Starts a node on which Ann has sent a message to Bob, who has the connection 1.
fn node(shards: u8, configure: impl FnOnce(&mut ShardConfig)) -> Node {
    let mut config = ShardConfig { read_receipts: true, mark_reads_per_second: Some(0), ..config(shards) };
    configure(&mut config);
    let mut n = Node::new(config);
    send(&mut n, message("ann", ("bob", 1)));
    n.log_in(0, 1, "bob");
    n
}

fn request((id, channel_type): Chat<'_>, message_seq: u64) -> Event {
    MarkReadParams { channel_id: id.into(), channel_type, message_seq }.to_event("7".into())
}

fn write(n: &mut Node, conn: u64, event: &Event) {
    let mut frame = BytesMut::new();
    encode_event(event, &mut frame).unwrap();
    n.send_bytes(conn, &frame);
}

fn take_results(n: &mut Node, conn: u64) -> Vec<ReasonCode> {
    let parse = |frame| if let Frame::Event(event) = frame { parse_result(&event) } else { None };
    n.take_frames(conn).into_iter().filter_map(parse).collect()
}

fn call(n: &mut Node, conn: u64, event: &Event) -> ReasonCode {
    write(n, conn, event);
    let [reason] = take_results(n, conn)[..] else { panic!("a request must get one result") };
    reason
}

#[test]
fn result_follows_both_durable_commands() {
    let mut n = node(2, |_| {});
    n.hold_writes = true;
    write(&mut n, 1, &request(ANN, 1));
    let mut results = take_results(&mut n, 1);
    while results.is_empty() {
        n.sync_next_write();
        results = take_results(&mut n, 1);
    }
    assert_eq!(results, [OK]);
    let mut n = n.crash_and_restart();
    assert_eq!(readers(&mut n, "ann", ("bob", 1), 1), "bob:1");
    // The hint has the stored position, which this request does not change.
    listen(&mut n, 1, "bob");
    move_cursor(&mut n, "bob", ANN, CursorMove::DeleteTo(0));
    assert_eq!(take_hints(&mut n, 1), [Hint::ConversationRead { read_seq: 1 }]);
}

#[test]
fn unread_command_counts_a_message_that_overtakes_the_read() {
    let mut n = node(1, |config| config.hint_commands = true);
    n.log_in(0, 2, "ann");
    n.connect(0, 3, "bob", "phone");
    let [Frame::ConnAck(ack)] = &n.take_frames(3)[..] else { panic!("the login must succeed") };
    // The test client's public key is the base point, so the shared secret is the server's key.
    let key = format!("{:032x}", u128::from_be_bytes(Md5::digest(ack.server_key.as_bytes()).into()));
    let keys = SessionKeys::new(key.as_bytes()[..16].try_into().unwrap(), ack.salt.as_bytes().try_into().unwrap());
    n.hold_writes = true;
    n.feed_and_run(0, Input::Call { call: CallId(1), request: mark("bob", ANN, 1).into() });
    n.send(2, "bob", "second", "text");
    while !n.held_writes.is_empty() {
        n.sync_next_write();
    }
    let frames = n.take_frames(3);
    let [Frame::Recv(message), Frame::Recv(command)] = &frames[..] else { panic!("{frames:?}") };
    let payload = Hint::UnreadChanged { unread: 1 }.to_command("ann", 1).unwrap();
    let mut expected = Recv { payload, ..command.clone() };
    encrypt_recv(&keys, &mut expected, &mut CryptoBuffers::default());
    assert_eq!((message.message_seq, &command.payload), (2, &expected.payload));
}

#[test]
fn closed_and_invented_channels_get_no_rows() {
    for read_receipts in [false, true] {
        let mut n = node(2, |config| config.read_receipts = read_receipts);
        change_members(&mut n, ("g", 2), ListChange::Add, &["ann"]);
        send(&mut n, message("ann", ("g", 2)));
        let rows = row_count(&n, table::MEMBERSHIP);
        let closed = ReasonCode::CHANNEL_NOT_EXIST;
        for (chat, seq, expected) in [
            (("invented", 1), 1, OK),
            (("invented", 6), 1, OK),
            (("g", 2), 1, OK),
            (("invented", 2), 1, closed),
            (("ann@eve", 1), 1, closed),
            (("g____cmd", 2), 1, closed),
            (("", 2), 1, ReasonCode::UNKNOWN),
            (("g", 0), 1, ReasonCode::UNKNOWN),
            (ANN, 0, ReasonCode::UNKNOWN),
        ] {
            assert_eq!(call(&mut n, 1, &request(chat, seq)), expected, "{chat:?}");
        }
        for data in ["", "[]", r#"{"channel_id":"ann","channel_type":1,"message_seq":-1}"#] {
            assert_eq!(call(&mut n, 1, &Event { data: data.into(), ..request(ANN, 1) }), ReasonCode::UNKNOWN);
        }
        assert_eq!(call(&mut n, 1, &Event { id: "x".repeat(256).into(), ..request(ANN, 1) }), ReasonCode::UNKNOWN);
        assert_eq!((row_count(&n, table::MEMBERSHIP), row_count(&n, table::RECEIPT)), (rows, 0));
    }
}

#[test]
fn request_is_offered_only_with_the_client_api_and_level_2() {
    for (rate, level, is_offered) in [(Some(0), 2, true), (None, 2, false), (Some(0), 1, false)] {
        let mut n = node(1, |config| {
            config.mark_reads_per_second = rate;
            config.levels = FeatureLevels { supported: 2, stored: 1, initial: level };
        });
        write(&mut n, 1, &HintTopic::ReadReceipts.enable_event(true));
        assert_eq!(matches!(&n.take_frames(1)[..], [Frame::Event(ready)] if ready.data == READY_DATA), is_offered);
        assert_eq!(call(&mut n, 1, &request(ANN, 1)), if is_offered { OK } else { ReasonCode::NOT_SUPPORT_HEADER });
    }
}

#[test]
fn request_needs_a_current_login_with_an_own_token() {
    let mut n = node(1, |_| {});
    n.request(QuitDevices { uid: "bob".into(), flags: vec![0, 1, 2] });
    assert_eq!(call(&mut n, 1, &request(ANN, 1)), ReasonCode::AUTH_FAIL);

    let manager_token = Some("secret".into());
    let mut n = Node::new(ShardConfig { token_auth: true, manager_token, mark_reads_per_second: Some(0), ..config(1) });
    for (conn, uid) in [(1, "guest___vstr".into()), (2, n.config.manager_uid.clone())] {
        n.open_from(0, conn, "192.0.2.1:9");
        n.send_bytes(conn, &connect_frame(&uid, "device", "secret"));
        assert_eq!(connack(&mut n, conn), Some(OK));
        assert_eq!(call(&mut n, conn, &request(ANN, 1)), ReasonCode::AUTH_FAIL);
    }
}

#[test]
fn rate_limit_covers_all_connections_of_a_user_and_outlasts_them() {
    let mut n = node(2, |config| config.mark_reads_per_second = Some(1));
    assert_eq!([(); 6].map(|()| call(&mut n, 1, &request(ANN, 1))), [OK, OK, OK, OK, OK, LIMITED]);
    n.close(1);
    n.log_in(1, 2, "bob");
    n.log_in(1, 3, "ann");
    assert_eq!([call(&mut n, 2, &request(ANN, 1)), call(&mut n, 3, &request(("bob", 1), 1))], [LIMITED, OK]);
    n.advance(SECOND);
    assert_eq!([(); 2].map(|()| call(&mut n, 2, &request(ANN, 1))), [OK, LIMITED]);
}

#[test]
fn requests_in_flight_are_limited_per_user_and_per_node() {
    let mut n = node(1, |_| {});
    let conns = 2..=(NODE_MARK_READS_MAX / USER_MARK_READS_MAX) as u64 + 1;
    for conn in conns.clone() {
        send(&mut n, message("ann", (&format!("u{conn}"), 1)));
        n.log_in(0, conn, &format!("u{conn}"));
    }
    n.hold_writes = true;
    for conn in conns.clone() {
        (0..=USER_MARK_READS_MAX).for_each(|_| write(&mut n, conn, &request(ANN, 1)));
        assert_eq!(take_results(&mut n, conn), [LIMITED]);
    }
    assert_eq!(call(&mut n, 1, &request(ANN, 1)), LIMITED);
    n.release_writes();
    conns.for_each(|conn| assert_eq!(take_results(&mut n, conn), [OK; USER_MARK_READS_MAX]));
    assert_eq!(call(&mut n, 1, &request(ANN, 1)), OK);
}

#[test]
fn reads_of_one_turn_share_entries_and_keep_their_own_outcomes() {
    for (level, expected_entries) in [(2, 4), (1, 200)] {
        let mut n = node(1, |config| {
            config.slots = 1;
            config.levels = FeatureLevels { supported: 2, stored: 1, initial: level };
        });
        let peers = Vec::from_iter((0..100).map(|i| format!("u{i}")));
        assert!(peers.len() > LISTED_COMMANDS_MAX);
        for (count, peer) in (0..).zip(&peers) {
            (0..=count % 3).for_each(|_| send(&mut n, message(peer, (&format!("r{peer}"), 1))));
        }
        (2..).zip(&peers).for_each(|(conn, peer)| listen(&mut n, conn, peer));
        let entries = n.counter("slot_entries");
        for (call, peer) in (1..).zip(&peers) {
            n.feed(0, Input::Call { call: CallId(call), request: mark(&format!("r{peer}"), (peer, 1), 9).into() });
        }
        n.run_until_idle();
        assert_eq!(n.responses, vec![ApiResponse::Done; peers.len()]);
        assert_eq!(n.counter("slot_entries") - entries, expected_entries);
        for count in 0..peers.len() as u64 {
            let expected = Hint::MessageRead { read_seq: count % 3 + 1, uid: format!("ru{count}").into() };
            assert_eq!(take_hints(&mut n, count + 2), [expected]);
        }
    }
}

#[test]
fn conversations_of_one_user_change_in_separate_entries() {
    let mut n = node(1, |config| config.slots = 1);
    send(&mut n, message("eve", ("bob", 1)));
    let entries = n.counter("slot_entries");
    for (call, chat) in (1..).zip([ANN, ("eve", 1)]) {
        n.feed(0, Input::Call { call: CallId(call), request: mark("bob", chat, 1).into() });
    }
    n.run_until_idle();
    assert_eq!(n.counter("slot_entries") - entries, 3, "only the two receipts may share an entry");
}

#[test]
fn user_authority_rejects_a_connection_that_is_not_logged_in() {
    let mut n = node(1, |_| {});
    let conn = Some(ConnRef { shard: ShardAddr(0), id: ConnId(2) });
    let request = MarkReadAsUser { read: mark("bob", ANN, 1), requests_per_second: 0, conn };
    assert_eq!(n.call(request), ApiResponse::Refused(Refusal::Busy));
    assert_eq!(readers(&mut n, "ann", ("bob", 1), 1), "");
}

#[test]
fn rejected_request_does_not_affect_the_others_of_its_turn() {
    let mut n = node(1, |config| config.slots = 1);
    for (call, chat) in (1..).zip([ANN, ("invented", 2), ANN]) {
        let request = MarkReadAsUser { read: mark("bob", chat, 1), requests_per_second: 0, conn: None };
        n.feed(0, Input::Call { call: CallId(call), request: request.into() });
    }
    n.run_until_idle();
    assert_eq!(n.responses.iter().filter(|response| **response == ApiResponse::Done).count(), 2);
    assert_eq!((n.responses.len(), n.counter("receipt_notifications")), (3, 1));
}
