//! JSON-RPC connections: documents in, documents out, beside clients of the binary protocol.

use crate::support::{Node, SECOND, config};
use bytes::Bytes;
use wukong_core::CloseReason;
use wukong_core::Transport::{self, Tcp, WebSocket};
use wukong_core::api::{ApiAnswer, ApiRequest};
use wukong_core::limits;
use wukong_proto::jsonrpc::{Reply, Said, reply};
use wukong_proto::{Frame, ReasonCode};

fn connect(uid: &str) -> String {
    format!(r#"{{"method":"connect","params":{{"uid":"{uid}","deviceId":"{uid}","clientTimestamp":0}},"id":"c"}}"#)
}

fn send(id: &str, to: &str, no: &str, text: &str) -> String {
    let payload = serde_json::Value::from(text);
    let params = format!(
        r#"{{"clientMsgNo":"{no}","channelId":"{to}","channelType":1,"payload":[{payload}],"header":{{"redDot":true}}}}"#
    );
    format!(r#"{{"method":"send","params":{params},"id":"{id}"}}"#)
}

fn ping(id: u32) -> String {
    format!(r#"{{"method":"ping","id":{id}}}"#)
}

/// One JSON-RPC client with what it has been told.
fn open(n: &mut Node, conn: u64, transport: Transport) {
    n.open_json(0, conn, transport);
}

fn says(n: &mut Node, conn: u64, text: &str) {
    n.bytes(conn, text.as_bytes());
}

fn hears(n: &mut Node, conn: u64) -> Vec<Reply> {
    n.documents(conn).into_iter().map(|d| reply(&d).unwrap_or_else(|e| panic!("{e}: {d:?}"))).collect()
}

fn texts(n: &mut Node, conn: u64) -> Vec<String> {
    n.documents(conn).into_iter().map(|d| String::from_utf8(d.to_vec()).unwrap()).collect()
}

fn connected(n: &mut Node, conn: u64, uid: &str, transport: Transport) {
    open(n, conn, transport);
    says(n, conn, &connect(uid));
    match hears(n, conn).as_slice() {
        [Reply { id, said: Said::Connected(ack) }] if id == "\"c\"" && ack.reason == ReasonCode::SUCCESS => {
            assert_eq!((ack.server_version, ack.node_id), (Some(6), u64::from(n.config.node.0)));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn messages_go_both_ways_between_the_protocols() {
    let mut n = Node::new(config(1));
    connected(&mut n, 1, "json", WebSocket);
    n.connected(0, 2, "binary");
    says(&mut n, 1, &send("s1", "binary", "a", "one"));
    let heard = hears(&mut n, 1);
    let [Reply { id, said: Said::Sent(ack) }] = heard.as_slice() else { panic!("{heard:?}") };
    assert_eq!((&**id, ack.message_seq, ack.reason), ("\"s1\"", 1, ReasonCode::SUCCESS));
    assert!(ack.flags.red_dot());
    let frames = n.take(2);
    let [Frame::Recv(recv)] = frames.as_slice() else { panic!("{frames:?}") };
    assert_eq!((&*recv.from_uid, &*recv.channel_id, &*recv.client_msg_no), ("json", "json", "a"));
    assert!(!recv.msg_key.is_empty(), "encrypted for the binary client");
    assert_eq!(n.history("json", "binary"), [(1, r#"["one"]"#.to_owned())]);

    n.send(2, "json", "b", "two");
    let heard = hears(&mut n, 1);
    let [Reply { id, said: Said::Recv(recv) }] = heard.as_slice() else { panic!("{heard:?}") };
    assert_eq!((&**id, &*recv.from_uid, &*recv.channel_id, recv.message_seq), ("", "binary", "binary", 2));
    assert_eq!((&*recv.payload, recv.msg_key.is_empty()), (&b"two"[..], true));
}

#[test]
fn a_message_is_repeated_until_it_is_acknowledged() {
    let mut n = Node::new(config(1));
    connected(&mut n, 1, "json", WebSocket);
    n.connected(0, 2, "binary");
    n.send(2, "json", "b", "two");
    let first = hears(&mut n, 1);
    let [Reply { said: Said::Recv(recv), .. }] = first.as_slice() else { panic!("{first:?}") };
    let mut again = Vec::new();
    for _ in 0..130 {
        says(&mut n, 1, &ping(1));
        n.pass(SECOND);
        again.extend(hears(&mut n, 1).into_iter().filter(|r| r.said != Said::Pong));
    }
    let Some(Reply { said: Said::Recv(second), .. }) = again.first() else { panic!("{again:?}") };
    assert!(second.flags.dup() && second.message_id == recv.message_id);
    says(
        &mut n,
        1,
        &format!(r#"{{"method":"recvack","params":{{"messageId":"{}","messageSeq":1}}}}"#, recv.message_id),
    );
    for _ in 0..200 {
        says(&mut n, 1, &ping(1));
        n.pass(SECOND);
        assert!(hears(&mut n, 1).iter().all(|r| r.said == Said::Pong));
    }
}

#[test]
fn a_message_without_a_number_gets_one() {
    let mut n = Node::new(config(1));
    connected(&mut n, 1, "json", WebSocket);
    connected(&mut n, 2, "other", Tcp);
    for id in ["s1", "s2"] {
        says(&mut n, 1, &send(id, "other", "", "same"));
    }
    let numbers: Vec<_> = hears(&mut n, 2)
        .into_iter()
        .map(|r| match r.said {
            Said::Recv(recv) => (recv.message_seq, recv.client_msg_no == *recv.message_id.to_string()),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(numbers, [(1, true), (2, true)]);
}

#[test]
fn what_follows_connect_is_held_until_it_is_answered() {
    let mut n = Node::new(config(1));
    for (conn, transport) in [(1, WebSocket), (2, Tcp)] {
        open(&mut n, conn, transport);
        let both = [connect("json"), ping(7), send("s", "json2", &format!("n{conn}"), "x")].concat();
        says(&mut n, conn, &both);
        let said: Vec<_> = hears(&mut n, conn).into_iter().map(|r| (r.id.to_string(), r.said)).collect();
        assert!(
            matches!(said.as_slice(), [(c, Said::Connected(_)), (p, Said::Pong), (s, Said::Sent(_))]
                if c == "\"c\"" && p == "7" && s == "\"s\""),
            "{said:?}"
        );
    }
}

#[test]
fn a_refused_connect_is_an_error_with_the_reason() {
    let mut n = Node::new(config(1));
    for (conn, uid, text) in [
        (1, "", r#"{"jsonrpc":"2.0","id":"c","error":{"code":2,"message":"ReasonAuthFail"}}"#),
        (2, "a@b", r#"{"jsonrpc":"2.0","id":"c","error":{"code":2,"message":"ReasonAuthFail"}}"#),
    ] {
        open(&mut n, conn, WebSocket);
        says(&mut n, conn, &connect(uid));
        assert_eq!(texts(&mut n, conn), [text]);
        assert_eq!(n.closed.get(&conn), None, "the client may go by itself");
        says(&mut n, conn, &connect("json"));
        n.pass(limits::REFUSED_CLOSE.as_nanos() as u64);
        assert_eq!((texts(&mut n, conn).len(), n.closed.get(&conn)), (0, Some(&CloseReason::ConnectRefused)));
    }
}

#[test]
fn what_begins_no_session_is_closed() {
    let mut n = Node::new(config(1));
    for (at, (text, answered)) in [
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
        let conn = 1 + at as u64;
        open(&mut n, conn, if at % 2 == 0 { WebSocket } else { Tcp });
        says(&mut n, conn, text);
        let heard = hears(&mut n, conn);
        assert_eq!(heard.len(), usize::from(answered), "{text}: {heard:?}");
        assert!(heard.iter().all(|r| r.id == "\"p\"" && matches!(r.said, Said::Error { code: 0, .. })), "{heard:?}");
        assert_eq!(n.closed.get(&conn), Some(&CloseReason::Violation), "{text}");
    }
}

#[test]
fn a_document_that_cannot_be_read_is_answered_and_dropped() {
    let bad = [
        (r#"{"method":"foo","id":"x"}"#, "\"x\""),
        (r#"{"method":"send","id":9,"params":{"payload":"***"}}"#, "9"),
        (r#"{"jsonrpc":"1.0","method":"ping","id":"x"}"#, "\"x\""),
        (r#"{"method":"ping","id":"#, ""),
        ("{method}", ""),
        ("xyz", ""),
        ("[]", ""),
    ];
    let mut n = Node::new(config(1));
    connected(&mut n, 1, "json", WebSocket);
    for (text, id) in bad {
        says(&mut n, 1, text);
        let heard = hears(&mut n, 1);
        assert!(
            matches!(heard.as_slice(), [Reply { id: i, said: Said::Error { code: 0, .. } }] if i == id),
            "{heard:?}"
        );
        says(&mut n, 1, &ping(1));
        assert_eq!(hears(&mut n, 1).len(), 1, "after {text}");
    }
    // Over TCP nobody knows where the next one begins.
    for (at, (text, id)) in bad.into_iter().enumerate() {
        let conn = 100 + at as u64;
        connected(&mut n, conn, &format!("tcp{at}"), Tcp);
        says(&mut n, conn, text);
        if text.ends_with(':') {
            assert_eq!((n.documents(conn).len(), n.closed.get(&conn)), (0, None), "waits for the rest");
            says(&mut n, conn, "1}");
            assert_eq!(texts(&mut n, conn), [r#"{"jsonrpc":"2.0","id":1,"result":null}"#]);
            continue;
        }
        assert!(
            matches!(hears(&mut n, conn).as_slice(), [Reply { id: i, said: Said::Error { .. } }] if i == id),
            "{text}"
        );
        assert_eq!(n.closed.get(&conn), Some(&CloseReason::Violation), "{text}");
    }
}

#[test]
fn ignored_documents_have_no_answer() {
    let mut n = Node::new(config(1));
    connected(&mut n, 1, "json", Tcp);
    says(&mut n, 1, r#"{"method":"ping"} {"id":"x","result":1} {"method":"recvack","params":{"messageId":"abc"}}"#);
    assert_eq!((n.documents(1).len(), n.closed.get(&1)), (0, None));
    // A second login breaks the protocol, as it does in the binary one; a goodbye is silent.
    says(&mut n, 1, &connect("json"));
    assert!(matches!(hears(&mut n, 1).as_slice(), [Reply { said: Said::Error { .. }, .. }]));
    assert_eq!(n.closed.get(&1), Some(&CloseReason::Violation));
    connected(&mut n, 2, "json", Tcp);
    says(&mut n, 2, r#"{"method":"disconnect","params":{"reasonCode":0},"id":"d"}"#);
    assert_eq!((n.documents(2).len(), n.closed.get(&2)), (0, Some(&CloseReason::PeerDisconnect)));
}

#[test]
fn a_kick_is_a_notification_then_the_end() {
    let mut n = Node::new(config(1));
    let token = ApiRequest::SetToken { uid: "json".into(), token: "t".into(), device_flag: 0, device_level: 1 };
    connected(&mut n, 1, "json", WebSocket);
    assert!(matches!(n.call(token), ApiAnswer::Done));
    assert_eq!(
        texts(&mut n, 1),
        [
            r#"{"jsonrpc":"2.0","method":"disconnect","params":{"reasonCode":12,"reason":"the token of this device was replaced"}}"#
        ]
    );
    (0..12).for_each(|_| n.pass(SECOND));
    assert_eq!(n.closed.get(&1), Some(&CloseReason::Kicked));
}

#[test]
fn payloads_that_are_objects_go_as_objects_unless_connect_names_a_version() {
    let mut n = Node::new(config(1));
    n.connected(0, 9, "binary");
    for (conn, version, payload) in [
        (1, "", r#"{"type":1}"#),
        (2, r#","version":0"#, r#"{"type":1}"#),
        (3, r#","version":5"#, r#""eyJ0eXBlIjoxfQ==""#),
    ] {
        open(&mut n, conn, WebSocket);
        let uid = format!("u{conn}");
        says(&mut n, conn, &format!(r#"{{"method":"connect","params":{{"uid":"{uid}"{version}}},"id":"c"}}"#));
        assert_eq!(n.documents(conn).len(), 1);
        n.send(9, &uid, "n", r#"{"type":1}"#);
        let heard = texts(&mut n, conn);
        let [recv] = heard.as_slice() else { panic!("{heard:?}") };
        assert!(recv.ends_with(&format!(r#""payload":{payload}}}}}"#)), "{recv}");
    }
}

#[test]
fn a_send_that_is_refused_is_an_error() {
    let mut n = Node::new(config(1));
    connected(&mut n, 1, "json", WebSocket);
    let text = send("s", "a@b", "no", "x");
    says(&mut n, 1, &text);
    let heard = hears(&mut n, 1);
    let [Reply { said: Said::Sent(ack), .. }] = heard.as_slice() else { panic!("{heard:?}") };
    assert!(ack.reason == ReasonCode::CHANNEL_ID_ERROR && ack.message_seq == 0);
    says(&mut n, 1, &text);
    let refused = texts(&mut n, 1);
    assert!(refused[0].starts_with(r#"{"jsonrpc":"2.0","id":"s","error":{"code":16,"#), "{refused:?}");
    let whole = Bytes::from(text);
    assert!(reply(&whole).is_err(), "a request is no answer");
}
