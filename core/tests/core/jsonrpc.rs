//! Tests JSON-RPC connections, including message exchange with binary protocol clients. A *document* is one top-level
//! JSON value on such a connection.

use crate::support::{Node, SECOND, config};
use bytes::Bytes;
use wukong_core::CloseReason;
use wukong_core::Transport::{self, Tcp, WebSocket};
use wukong_core::api::{ApiRequest, ApiResponse, SetToken};
use wukong_core::config::limits::REFUSED_CLOSE_DELAY;
use wukong_proto::jsonrpc::{Reply, ReplyBody, parse_reply};
use wukong_proto::{Frame, ReasonCode};

fn connect_json(uid: &str) -> String {
    format!(r#"{{"method":"connect","params":{{"uid":"{uid}","deviceId":"{uid}","clientTimestamp":0}},"id":"c"}}"#)
}

fn send_json(id: &str, to: &str, msg_no: &str, text: &str) -> String {
    let payload = serde_json::Value::from(text);
    let fields = format!(r#""clientMsgNo":"{msg_no}","channelId":"{to}","channelType":1,"payload":[{payload}]"#);
    let params = format!(r#"{{{fields},"header":{{"redDot":true}}}}"#);
    format!(r#"{{"method":"send","params":{params},"id":"{id}"}}"#)
}

fn ping_json(id: u32) -> String {
    format!(r#"{{"method":"ping","id":{id}}}"#)
}

/// Opens a JSON-RPC connection on shard 0.
fn open(n: &mut Node, conn: u64, transport: Transport) {
    n.open_json(0, conn, transport);
}

fn send_text(n: &mut Node, conn: u64, text: &str) {
    n.send_bytes(conn, text.as_bytes());
}

fn take_replies(n: &mut Node, conn: u64) -> Vec<Reply> {
    n.take_documents(conn).into_iter().map(|d| parse_reply(&d).unwrap_or_else(|e| panic!("{e}: {d:?}"))).collect()
}

fn take_texts(n: &mut Node, conn: u64) -> Vec<String> {
    n.take_documents(conn).into_iter().map(|d| String::from_utf8(d.to_vec()).unwrap()).collect()
}

fn log_in(n: &mut Node, conn: u64, uid: &str, transport: Transport) {
    open(n, conn, transport);
    send_text(n, conn, &connect_json(uid));
    match take_replies(n, conn).as_slice() {
        [Reply { id, body: ReplyBody::ConnAck(ack) }] if id == "\"c\"" && ack.reason == ReasonCode::SUCCESS => {
            assert_eq!((ack.server_version, ack.node_id), (Some(6), u64::from(n.config.node.0)));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn json_and_binary_clients_exchange_messages() {
    let mut n = Node::new(config(1));
    log_in(&mut n, 1, "json", WebSocket);
    n.log_in(0, 2, "binary");
    send_text(&mut n, 1, &send_json("s1", "binary", "a", "one"));
    let replies = take_replies(&mut n, 1);
    let [Reply { id, body: ReplyBody::SendAck(ack) }] = replies.as_slice() else { panic!("{replies:?}") };
    assert_eq!((&**id, ack.message_seq, ack.reason), ("\"s1\"", 1, ReasonCode::SUCCESS));
    assert!(ack.flags.red_dot());
    let frames = n.take_frames(2);
    let [Frame::Recv(recv)] = frames.as_slice() else { panic!("{frames:?}") };
    assert_eq!((&*recv.from_uid, &*recv.channel_id, &*recv.client_msg_no), ("json", "json", "a"));
    assert!(!recv.msg_key.is_empty(), "the RECV for the binary client must be encrypted");
    assert_eq!(n.history("json", "binary"), [(1, r#"["one"]"#.to_owned())]);

    n.send(2, "json", "b", "two");
    let replies = take_replies(&mut n, 1);
    let [Reply { id, body: ReplyBody::Recv(recv) }] = replies.as_slice() else { panic!("{replies:?}") };
    assert_eq!((&**id, &*recv.from_uid, &*recv.channel_id, recv.message_seq), ("", "binary", "binary", 2));
    assert_eq!((&*recv.payload, recv.msg_key.is_empty()), (&b"two"[..], true));
}

#[test]
fn recv_is_retried_until_acked() {
    let mut n = Node::new(config(1));
    log_in(&mut n, 1, "json", WebSocket);
    n.log_in(0, 2, "binary");
    n.send(2, "json", "b", "two");
    let first = take_replies(&mut n, 1);
    let [Reply { body: ReplyBody::Recv(recv), .. }] = first.as_slice() else { panic!("{first:?}") };
    let mut retries = Vec::new();
    for _ in 0..130 {
        send_text(&mut n, 1, &ping_json(1));
        n.advance(SECOND);
        retries.extend(take_replies(&mut n, 1).into_iter().filter(|r| r.body != ReplyBody::Pong));
    }
    let Some(Reply { body: ReplyBody::Recv(second), .. }) = retries.first() else { panic!("{retries:?}") };
    assert!(second.flags.dup() && second.message_id == recv.message_id);
    send_text(
        &mut n,
        1,
        &format!(r#"{{"method":"recvack","params":{{"messageId":"{}","messageSeq":1}}}}"#, recv.message_id),
    );
    for _ in 0..200 {
        send_text(&mut n, 1, &ping_json(1));
        n.advance(SECOND);
        assert!(take_replies(&mut n, 1).iter().all(|r| r.body == ReplyBody::Pong));
    }
}

#[test]
fn missing_client_msg_no_defaults_to_message_id() {
    let mut n = Node::new(config(1));
    log_in(&mut n, 1, "json", WebSocket);
    log_in(&mut n, 2, "other", Tcp);
    for id in ["s1", "s2"] {
        send_text(&mut n, 1, &send_json(id, "other", "", "same"));
    }
    let msg_nos: Vec<_> = take_replies(&mut n, 2)
        .into_iter()
        .map(|r| match r.body {
            ReplyBody::Recv(recv) => (recv.message_seq, recv.client_msg_no == *recv.message_id.to_string()),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(msg_nos, [(1, true), (2, true)]);
}

#[test]
fn requests_pipelined_after_connect_wait_for_connack() {
    let mut n = Node::new(config(1));
    for (conn, transport) in [(1, WebSocket), (2, Tcp)] {
        open(&mut n, conn, transport);
        let pipelined =
            [connect_json("json"), ping_json(7), send_json("s", "json2", &format!("n{conn}"), "x")].concat();
        send_text(&mut n, conn, &pipelined);
        let replies: Vec<_> = take_replies(&mut n, conn).into_iter().map(|r| (r.id.to_string(), r.body)).collect();
        assert!(
            matches!(replies.as_slice(), [(c, ReplyBody::ConnAck(_)), (p, ReplyBody::Pong), (s, ReplyBody::SendAck(_))]
                if c == "\"c\"" && p == "7" && s == "\"s\""),
            "{replies:?}"
        );
    }
}

#[test]
fn refused_connect_returns_error_with_reason_code() {
    let mut n = Node::new(config(1));
    for (conn, uid, text) in [
        (1, "", r#"{"jsonrpc":"2.0","id":"c","error":{"code":2,"message":"ReasonAuthFail"}}"#),
        (2, "a@b", r#"{"jsonrpc":"2.0","id":"c","error":{"code":2,"message":"ReasonAuthFail"}}"#),
    ] {
        open(&mut n, conn, WebSocket);
        send_text(&mut n, conn, &connect_json(uid));
        assert_eq!(take_texts(&mut n, conn), [text]);
        assert_eq!(n.closed.get(&conn), None, "the close must be delayed so that the client can disconnect first");
        send_text(&mut n, conn, &connect_json("json"));
        n.advance(REFUSED_CLOSE_DELAY.as_nanos() as u64);
        assert_eq!((take_texts(&mut n, conn).len(), n.closed.get(&conn)), (0, Some(&CloseReason::ConnectRefused)));
    }
}

#[test]
fn invalid_first_document_closes_connection() {
    let mut n = Node::new(config(1));
    for (index, (text, expects_reply)) in [
        (r#"{"method":"ping","id":"p"}"#, true),
        (r#"{"method":"connect","id":"p"}"#, true),
        (r#"{"method":"foo","id":"p"}"#, true),
        (r#"{"method":"connect","params":{"uid":"u1"}}"#, false),
        (r#"{"method":"foo"}"#, false),
        (r#"{"id":"x","result":{}}"#, false),
        ("{}", false),
        ("{x}", false),
    ]
    .into_iter()
    .enumerate()
    {
        let conn = 1 + index as u64;
        open(&mut n, conn, if index % 2 == 0 { WebSocket } else { Tcp });
        send_text(&mut n, conn, text);
        let replies = take_replies(&mut n, conn);
        assert_eq!(replies.len(), usize::from(expects_reply), "{text}: {replies:?}");
        assert!(
            replies.iter().all(|r| r.id == "\"p\"" && matches!(r.body, ReplyBody::Error { code: 0, .. })),
            "{replies:?}"
        );
        assert_eq!(n.closed.get(&conn), Some(&CloseReason::Violation), "{text}");
    }
}

#[test]
fn malformed_document_returns_error_and_closes_only_tcp() {
    let malformed = [
        (r#"{"method":"foo","id":"x"}"#, "\"x\""),
        (r#"{"method":"send","id":9,"params":{"payload":"***"}}"#, "9"),
        (r#"{"jsonrpc":"1.0","method":"ping","id":"x"}"#, "\"x\""),
        (r#"{"method":"ping","id":"#, ""),
        ("{method}", ""),
        ("xyz", ""),
        ("[]", ""),
    ];
    let mut n = Node::new(config(1));
    log_in(&mut n, 1, "json", WebSocket);
    for (text, id) in malformed {
        send_text(&mut n, 1, text);
        let replies = take_replies(&mut n, 1);
        assert!(
            matches!(replies.as_slice(), [Reply { id: i, body: ReplyBody::Error { code: 0, .. } }] if i == id),
            "{replies:?}"
        );
        send_text(&mut n, 1, &ping_json(1));
        assert_eq!(take_replies(&mut n, 1).len(), 1, "after {text}");
    }
    // On TCP, a malformed document closes the connection. TCP has no message boundaries, so the server cannot find the
    // start of the next document. A document that is only incomplete is not an error there: the server waits for the
    // rest.
    for (index, (text, id)) in malformed.into_iter().enumerate() {
        let conn = 100 + index as u64;
        log_in(&mut n, conn, &format!("tcp{index}"), Tcp);
        send_text(&mut n, conn, text);
        if text.ends_with(':') {
            assert_eq!(
                (n.take_documents(conn).len(), n.closed.get(&conn)),
                (0, None),
                "the server must wait for the rest of the document"
            );
            send_text(&mut n, conn, "1}");
            assert_eq!(take_texts(&mut n, conn), [r#"{"jsonrpc":"2.0","id":1,"result":null}"#]);
            continue;
        }
        let replies = take_replies(&mut n, conn);
        assert!(matches!(replies.as_slice(), [Reply { id: i, body: ReplyBody::Error { .. } }] if i == id), "{text}");
        assert_eq!(n.closed.get(&conn), Some(&CloseReason::Violation), "{text}");
    }
}

#[test]
fn ignored_documents_get_no_reply() {
    let mut n = Node::new(config(1));
    log_in(&mut n, 1, "json", Tcp);
    send_text(
        &mut n,
        1,
        r#"{"method":"ping"} {"id":"x","result":1} {"method":"recvack","params":{"messageId":"abc"}}"#,
    );
    assert_eq!((n.take_documents(1).len(), n.closed.get(&1)), (0, None));
    // A second `connect` is a protocol violation, as in the binary protocol. A `disconnect` gets no reply.
    send_text(&mut n, 1, &connect_json("json"));
    assert!(matches!(take_replies(&mut n, 1).as_slice(), [Reply { body: ReplyBody::Error { .. }, .. }]));
    assert_eq!(n.closed.get(&1), Some(&CloseReason::Violation));
    log_in(&mut n, 2, "json", Tcp);
    send_text(&mut n, 2, r#"{"method":"disconnect","params":{"reasonCode":0},"id":"d"}"#);
    assert_eq!((n.take_documents(2).len(), n.closed.get(&2)), (0, Some(&CloseReason::PeerDisconnect)));
}

#[test]
fn kick_sends_disconnect_notification_then_closes() {
    let mut n = Node::new(config(1));
    let token =
        ApiRequest::SetToken(SetToken { uid: "json".into(), token: "t".into(), device_flag: 0, device_level: 1 });
    log_in(&mut n, 1, "json", WebSocket);
    assert!(matches!(n.call(token), ApiResponse::Done));
    assert_eq!(
        take_texts(&mut n, 1),
        [concat!(
            r#"{"jsonrpc":"2.0","method":"disconnect","#,
            r#""params":{"reasonCode":12,"reason":"the token of this device was replaced"}}"#
        )]
    );
    (0..12).for_each(|_| n.advance(SECOND));
    assert_eq!(n.closed.get(&1), Some(&CloseReason::Kicked));
}

#[test]
fn object_payload_is_base64_only_if_connect_specifies_version() {
    let mut n = Node::new(config(1));
    n.log_in(0, 9, "binary");
    for (conn, version, payload) in [
        (1, "", r#"{"type":1}"#),
        (2, r#","version":0"#, r#"{"type":1}"#),
        (3, r#","version":5"#, r#""eyJ0eXBlIjoxfQ==""#),
    ] {
        open(&mut n, conn, WebSocket);
        let uid = format!("u{conn}");
        send_text(&mut n, conn, &format!(r#"{{"method":"connect","params":{{"uid":"{uid}"{version}}},"id":"c"}}"#));
        assert_eq!(n.take_documents(conn).len(), 1);
        n.send(9, &uid, "n", r#"{"type":1}"#);
        let replies = take_texts(&mut n, conn);
        let [recv] = replies.as_slice() else { panic!("{replies:?}") };
        assert!(recv.ends_with(&format!(r#""payload":{payload}}}}}"#)), "{recv}");
    }
}

#[test]
fn refused_send_returns_error() {
    let mut n = Node::new(config(1));
    log_in(&mut n, 1, "json", WebSocket);
    let text = send_json("s", "a@b", "no", "x");
    send_text(&mut n, 1, &text);
    let replies = take_replies(&mut n, 1);
    let [Reply { body: ReplyBody::SendAck(ack), .. }] = replies.as_slice() else { panic!("{replies:?}") };
    assert!(ack.reason == ReasonCode::CHANNEL_ID_ERROR && ack.message_seq == 0);
    send_text(&mut n, 1, &text);
    let refused = take_texts(&mut n, 1);
    assert!(refused[0].starts_with(r#"{"jsonrpc":"2.0","id":"s","error":{"code":16,"#), "{refused:?}");
    let request = Bytes::from(text);
    assert!(parse_reply(&request).is_err(), "a request must not parse as a reply");
}
