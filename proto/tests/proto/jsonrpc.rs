//! Tests of the JSON-RPC codec: the exact bytes of the spec's examples, the input that clients may send, and round
//! trips.
//!
//! A *document* is one top-level JSON value, such as a request or a response. A *message* is a WebSocket message, which
//! can contain several documents. `Decoder::new(true)` decodes WebSocket messages, and `Decoder::new(false)` decodes a
//! byte stream.

use bytes::{Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::*;
use wukong_proto::jsonrpc::response::reason_message;
use wukong_proto::jsonrpc::{
    self, DEPTH_MAX, Decoder, Document, ErrorKind, ID_MAX, PayloadFormat, Reply, ReplyBody, RequestError,
};
use wukong_proto::{
    ConnAck, Connect, Disconnect, Event, Flags, Frame, ReasonCode, Recv, RecvAck, Send, SendAck, Setting, Text,
};

type DecodeResults = Vec<Result<Document, RequestError>>;

const HELLO: &[u8] = br#"{"type":1,"content":"hello"}"#;
const MESSAGE_ID: i64 = 1_783_445_566_778_899_456;

fn drain(decoder: &mut Decoder) -> DecodeResults {
    let mut read = Vec::new();
    loop {
        match decoder.next() {
            Ok(Some(document)) => read.push(Ok(document)),
            Ok(None) => return read,
            Err(refusal) => read.push(Err(refusal)),
        }
    }
}

/// Decodes each of `parts` as one WebSocket message.
fn decode_messages(parts: &[&str]) -> DecodeResults {
    let mut decoder = Decoder::new(true);
    parts.iter().for_each(|part| decoder.feed(Bytes::copy_from_slice(part.as_bytes())));
    let read = drain(&mut decoder);
    assert_eq!(decoder.buffered(), 0);
    read
}

fn decode_one(text: &str) -> Result<Document, RequestError> {
    let mut read = decode_messages(&[text]);
    assert_eq!(read.len(), 1, "{text}: {read:?}");
    read.remove(0)
}

/// Decodes an invalid document. Returns the request ID as JSON text (empty if there is none) and the error kind.
fn decode_error(text: &str) -> (String, ErrorKind) {
    let Err(refusal) = decode_one(text) else { panic!("expected an error for {text}") };
    (refusal.id.to_string(), refusal.kind)
}

fn decode_frame(text: &str) -> Frame {
    match decode_one(text) {
        Ok(Document::Frame(frame, _)) => frame,
        other => panic!("{text}: {other:?}"),
    }
}

fn write_to_string(write: impl FnOnce(&mut BytesMut)) -> String {
    let mut out = BytesMut::new();
    write(&mut out);
    String::from_utf8(out.to_vec()).unwrap()
}

/// Returns a string request ID as JSON text, including the quotes.
fn id(name: &str) -> Text {
    Text::from(format!("\"{name}\""))
}

// Examples from the spec (wire-protocol 9.3)

#[test]
fn client_documents_match_spec_examples() {
    let connect = Connect {
        device_flag: 1,
        device_id: "d1".into(),
        uid: "u1".into(),
        token: "tok".into(),
        client_timestamp: 1_700_000_000_123,
        ..Connect::default()
    };
    let send = Send {
        flags: Flags::RED_DOT,
        client_msg_no: "c0ffee".into(),
        channel_id: "u2".into(),
        channel_type: 1,
        payload: HELLO.into(),
        ..Send::default()
    };
    let ack = RecvAck { flags: Flags::RED_DOT, message_id: MESSAGE_ID, message_seq: 42 };
    let examples = [
        (
            concat!(
                r#"{"method":"connect","params":{"uid":"u1","token":"tok","deviceId":"d1","deviceFlag":1,"#,
                r#""clientTimestamp":1700000000123},"id":"req-1"}"#
            ),
            write_to_string(|out| jsonrpc::put_connect(&id("req-1"), &connect, out)),
            Document::Frame(Frame::Connect(connect.clone()), id("req-1")),
        ),
        (
            concat!(
                r#"{"method":"send","params":{"clientMsgNo":"c0ffee","channelId":"u2","channelType":1,"#,
                r#""payload":"eyJ0eXBlIjoxLCJjb250ZW50IjoiaGVsbG8ifQ==","header":{"redDot":true}},"id":"req-2"}"#
            ),
            write_to_string(|out| jsonrpc::put_send(&id("req-2"), &send, out)),
            Document::Frame(Frame::Send(send.clone()), id("req-2")),
        ),
        (
            concat!(
                r#"{"method":"recvack","params":{"header":{"redDot":true},"#,
                r#""messageId":"1783445566778899456","messageSeq":42}}"#
            ),
            write_to_string(|out| jsonrpc::put_recv_ack(&ack, out)),
            Document::Frame(Frame::RecvAck(ack.clone()), Text::EMPTY),
        ),
        (
            r#"{"method":"ping","params":{},"id":"req-3"}"#,
            write_to_string(|out| jsonrpc::put_ping(&id("req-3"), out)),
            Document::Frame(Frame::Ping, id("req-3")),
        ),
    ];
    for (example, encoded, document) in examples {
        assert_eq!(encoded, example);
        assert_eq!(decode_one(example), Ok(document));
    }
}

#[test]
fn server_documents_match_spec_examples() {
    let connected =
        ConnAck { server_version: Some(5), time_diff: 0, reason: ReasonCode(1), node_id: 1001, ..ConnAck::default() };
    let sent = SendAck {
        flags: Flags::RED_DOT,
        message_id: MESSAGE_ID,
        message_seq: 42,
        reason: ReasonCode::SUCCESS,
        ..SendAck::default()
    };
    let recv = Recv {
        flags: Flags::RED_DOT,
        from_uid: "u1".into(),
        channel_id: "u1".into(),
        channel_type: 1,
        client_msg_no: "c0ffee".into(),
        message_id: MESSAGE_ID,
        message_seq: 42,
        timestamp: 1_700_000_001,
        payload: HELLO.into(),
        ..Recv::default()
    };
    let event = Event {
        id: "evt-1".into(),
        kind: "stream.delta".into(),
        timestamp: 1_700_000_004_000,
        data: br#"{"client_msg_no":"c0ffee"}"#.as_slice().into(),
        ..Event::default()
    };
    let kicked =
        Disconnect { reason: ReasonCode::CONNECT_KICK, text: "login in other device".into(), ..Disconnect::default() };
    let refusal = ReplyBody::Error { code: 2, message: "ReasonAuthFail".into() };
    let examples = [
        (
            concat!(
                r#"{"jsonrpc":"2.0","id":"req-1","result":{"#,
                r#""serverVersion":5,"timeDiff":0,"reasonCode":1,"nodeId":1001,"serverKey":"","#,
                r#""server_version":5,"time_diff":0,"reason_code":1,"node_id":1001,"server_key":"","#,
                r#""salt":"","header":{}}}"#
            ),
            write_to_string(|out| jsonrpc::put_conn_ack(&id("req-1"), &connected, out)),
            Reply { id: id("req-1"), body: ReplyBody::ConnAck(connected) },
        ),
        (
            r#"{"jsonrpc":"2.0","id":"req-1","error":{"code":2,"message":"ReasonAuthFail"}}"#,
            write_to_string(|out| jsonrpc::put_error(&id("req-1"), 2, &reason_message(ReasonCode::AUTH_FAIL), out)),
            Reply { id: id("req-1"), body: refusal },
        ),
        (
            concat!(
                r#"{"jsonrpc":"2.0","id":"req-2","result":{"header":{"redDot":true},"#,
                r#""messageId":"1783445566778899456","messageSeq":42,"reasonCode":1,"#,
                r#""message_id":"1783445566778899456","message_seq":42,"reason_code":1}}"#
            ),
            write_to_string(|out| jsonrpc::put_send_ack(&id("req-2"), &sent, out)),
            Reply { id: id("req-2"), body: ReplyBody::SendAck(sent) },
        ),
        (
            concat!(
                r#"{"jsonrpc":"2.0","method":"recv","params":{"header":{"redDot":true},"#,
                r#""messageId":"1783445566778899456","messageSeq":42,"clientMsgNo":"c0ffee","timestamp":1700000001,"#,
                r#""channelId":"u1","channelType":1,"fromUid":"u1","payload":{"type":1,"content":"hello"}}}"#
            ),
            write_to_string(|out| jsonrpc::put_recv(&recv, PayloadFormat::Objects, out)),
            Reply { id: Text::EMPTY, body: ReplyBody::Recv(recv) },
        ),
        (
            r#"{"jsonrpc":"2.0","id":"req-3","result":null}"#,
            write_to_string(|out| jsonrpc::put_pong(&id("req-3"), out)),
            Reply { id: id("req-3"), body: ReplyBody::Pong },
        ),
        (
            concat!(
                r#"{"jsonrpc":"2.0","method":"event","params":{"id":"evt-1","type":"stream.delta","#,
                r#""timestamp":1700000004000,"data":"{\"client_msg_no\":\"c0ffee\"}"}}"#
            ),
            write_to_string(|out| jsonrpc::put_event(&event, out)),
            Reply { id: Text::EMPTY, body: ReplyBody::Event(event) },
        ),
        (
            r#"{"jsonrpc":"2.0","method":"disconnect","params":{"reasonCode":12,"reason":"login in other device"}}"#,
            write_to_string(|out| jsonrpc::put_disconnect(&kicked, out)),
            Reply { id: Text::EMPTY, body: ReplyBody::Disconnect(kicked) },
        ),
    ];
    for (example, encoded, read) in examples {
        assert_eq!(encoded, example);
        assert_eq!(jsonrpc::parse_reply(&Bytes::from(example)), Ok(read));
    }
}

// Client documents (wire-protocol 9.1, 9.2 and 9.4)

#[test]
fn names_ignore_case_last_duplicate_wins_unknown_are_skipped() {
    let text = r#" { "METHOD" : "nope", "Method":"ping", "extra":[{"x":[1e400,"\ud800"]}],"JsonRpc":"2.0","ID":"a" } "#;
    assert_eq!(decode_one(text), Ok(Document::Frame(Frame::Ping, id("a"))));
    let Frame::Send(send) = decode_frame(
        r#"{"id":"1","method":"send","params":{"channelid":"g","CHANNELTYPE":2,"Header":{"REDDOT":true}}}"#,
    ) else {
        panic!("expected a SEND")
    };
    assert_eq!((&*send.channel_id, send.channel_type, send.flags), ("g", 2, Flags::RED_DOT));
}

#[test]
fn id_is_echoed_verbatim() {
    for input in [r#""req \u0041\"é""#, "7", "-0.5e3", "\"\""] {
        let Ok(Document::Frame(Frame::Ping, id)) = decode_one(&format!(r#"{{"method":"ping","id":{input}}}"#)) else {
            panic!("{input}")
        };
        assert_eq!(id, input);
        assert_eq!(
            write_to_string(|out| jsonrpc::put_pong(&id, out)),
            format!(r#"{{"jsonrpc":"2.0","id":{input},"result":null}}"#)
        );
    }
    for bad in ["true".to_owned(), "{}".to_owned(), "[1]".to_owned(), format!("\"{}\"", "x".repeat(ID_MAX))] {
        assert_eq!(decode_error(&format!(r#"{{"method":"ping","id":{bad}}}"#)), (String::new(), ErrorKind::Id));
    }
    assert_eq!(decode_one(r#"{"method":"ping","id":null}"#), Ok(Document::Ignored));
}

#[test]
fn connect_version_is_optional_and_clamped() {
    let version =
        |input: &str| match decode_frame(&format!(r#"{{"method":"connect","id":1,"params":{{"uid":"u"{input}}}}}"#)) {
            Frame::Connect(connect) => connect.version,
            other => panic!("{other:?}"),
        };
    for none in ["", r#","version":0"#, r#","version":null"#] {
        assert_eq!(version(none), 0, "an unspecified version must decode as 0");
    }
    for (input, read) in [(4, 4), (-3, 1), (255, 255), (256, 255), (i64::MAX, 255)] {
        assert_eq!(version(&format!(r#","version":{input}"#)), read);
    }
}

#[test]
fn setting_and_header_bits_are_parsed() {
    let text = r#"{"id":"1","method":"send","params":{
        "channelId":"u2","channelType":1,"expire":9,"topic":"t","streamNo":"s","msgKey":"m",
        "header":{"noPersist":true,"redDot":true,"syncOnce":true,"dup":true,"end":true},
        "setting":{"receipt":true,"signal":true,"stream":true,"topic":true,"noEncrypt":true}}}"#;
    let Frame::Send(send) = decode_frame(text) else { panic!("expected a SEND") };
    assert_eq!((send.flags, send.setting, send.expire), (Flags(0x0F), Setting(0xAA), 9));
    assert_eq!((&*send.topic, &*send.stream_no, &*send.msg_key, send.client_seq), ("t", "s", "", 0));
    let none = r#"{"id":"1","method":"send","params":{"header":{"redDot":false},"setting":{},"payload":null}}"#;
    assert_eq!(decode_frame(none), Frame::Send(Send::default()));
}

#[test]
fn payload_accepts_base64_and_json() {
    let read = |payload: &str| decode_one(&format!(r#"{{"id":"1","method":"send","params":{{"payload":{payload}}}}}"#));
    for (input, expected) in [
        (r#""PCY+""#, "<&>"),
        (r#""PCY\u002b""#, "<&>"),
        (r#""PC\r\nY+""#, "<&>"),
        // Some clients send JSON in a string without encoding it as base64.
        (r#""{\"type\":1, \"content\":\"<&>\"}""#, r#"{"type":1, "content":"<&>"}"#),
        (r#""[1]""#, "[1]"),
        (r#""""#, ""),
        ("null", ""),
        (r#"{ "b" : 1.50 , "a" : [ "x \" y" , true ] }"#, r#"{"b":1.50,"a":["x \" y",true]}"#),
        ("[ 1 , 2 ]", "[1,2]"),
    ] {
        match read(input) {
            Ok(Document::Frame(Frame::Send(send), _)) => assert_eq!(send.payload, expected),
            other => panic!("{input}: {other:?}"),
        }
    }
    for bad in [
        r#""{type:1}""#,
        r#""[smile]""#,
        r#""{\"a\":1} x""#,
        r#""***""#,
        r#""PCY""#,
        r#""PC_-""#,
        "7",
        "true",
        r#""\ud800""#,
    ] {
        assert_eq!(read(bad), Err(RequestError { id: id("1"), kind: ErrorKind::Param("payload") }), "{bad}");
    }
}

#[test]
fn parameters_out_of_range_are_named() {
    for (method, params, name) in [
        ("connect", r#"{"deviceFlag":256}"#, "deviceFlag"),
        ("connect", r#"{"uid":7}"#, "uid"),
        ("connect", "[]", "params"),
        ("send", r#"{"channelType":258}"#, "channelType"),
        ("send", r#"{"expire":-1}"#, "expire"),
        ("send", r#"{"header":{"redDot":"yes"}}"#, "header"),
        ("send", r#"{"setting":1}"#, "setting"),
        ("send", "7", "params"),
        ("recvack", r#"{"messageId":"1","messageSeq":-1}"#, "messageSeq"),
    ] {
        let text = format!(r#"{{"method":"{method}","id":"x","params":{params}}}"#);
        assert_eq!(decode_error(&text), ("\"x\"".to_owned(), ErrorKind::Param(name)), "{text}");
    }
    let long = format!(r#"{{"method":"send","id":"x","params":{{"topic":"{}"}}}}"#, "t".repeat(32_768));
    assert_eq!(decode_error(&long).1, ErrorKind::Param("topic"));
    for method in ["connect", "send", "recvack"] {
        assert_eq!(decode_error(&format!(r#"{{"method":"{method}","id":"x"}}"#)).1, ErrorKind::Param("params"));
    }
    assert_eq!(
        decode_frame(r#"{"method":"connect","id":"x","params":null}"#),
        decode_frame(r#"{"method":"connect","id":"x","params":{}}"#)
    );
}

#[test]
fn invalid_documents_are_ignored_or_rejected() {
    for ignored in [
        r#"{"method":"ping"}"#,
        r#"{"method":"foo","params":{}}"#,
        r#"{"id":"x","result":{}}"#,
        r#"{"id":"x","error":null}"#,
        r#"{"method":"recvack","params":{"messageId":"abc","messageSeq":42}}"#,
    ] {
        assert_eq!(decode_one(ignored), Ok(Document::Ignored), "{ignored}");
    }
    let none = String::new;
    for (text, refusal) in [
        (r#"{}"#, (none(), ErrorKind::InvalidEnvelope)),
        (r#"{"id":"x"}"#, ("\"x\"".into(), ErrorKind::InvalidEnvelope)),
        (r#"{"id":"x","method":{}}"#, ("\"x\"".into(), ErrorKind::InvalidEnvelope)),
        (r#"{"id":7,"method":"foo"}"#, ("7".into(), ErrorKind::Method("foo".into()))),
        (r#"{"id":"x","method":"subscribe"}"#, ("\"x\"".into(), ErrorKind::Param("params"))),
        (r#"{"jsonrpc":"1.0","method":"ping","id":"x"}"#, ("\"x\"".into(), ErrorKind::Version)),
        (r#"{"jsonrpc":2.0,"method":"ping","id":"x"}"#, ("\"x\"".into(), ErrorKind::Version)),
        (r#"{"method":"send","params":{}}"#, (none(), ErrorKind::NoId)),
        (r#"{"method":"connect","params":{}}"#, (none(), ErrorKind::NoId)),
        (r#"[{"method":"ping","id":"1"}]"#, (none(), ErrorKind::Batch)),
        (r#"{method:"ping"}"#, (none(), ErrorKind::Syntax)),
        (r#"{"method":"ping","id":"#, (none(), ErrorKind::Truncated)),
        (r#"{"method":"ping","id":"}"#, (none(), ErrorKind::Truncated)),
        ("xyz", (none(), ErrorKind::Syntax)),
    ] {
        assert_eq!(decode_error(text), refusal, "{text}");
    }
    assert_eq!(decode_one(r#"{"jsonrpc":null,"method":"ping","id":"x"}"#), Ok(Document::Frame(Frame::Ping, id("x"))));
}

#[test]
fn stored_message_has_the_red_dot_unless_the_header_clears_it() {
    let headers = ["null", "{}", r#"{"dup":true}"#, r#"{"red_dot":false}"#, r#"{"syncOnce":true}"#];
    let red_dots = headers.map(|header| {
        let frame = decode_frame(&format!(r#"{{"id":"1","method":"send","params":{{"header":{header}}}}}"#));
        matches!(frame, Frame::Send(send) if send.flags.red_dot())
    });
    assert_eq!(red_dots, [true, true, true, false, false]);
}

#[test]
fn snake_case_is_accepted_and_camel_case_wins() {
    let params = r#"{"client_msg_no":"n","channel_id":"g","channel_type":2,"payload":"e30=","stream_no":"s",
        "header":{"red_dot":true,"no_persist":true,"SYNC_ONCE":true}}"#;
    let Frame::Send(send) = decode_frame(&format!(r#"{{"id":"1","method":"send","params":{params}}}"#)) else {
        panic!("expected a SEND")
    };
    assert_eq!((&*send.client_msg_no, &*send.channel_id, send.channel_type), ("n", "g", 2));
    assert_eq!((&*send.stream_no, send.flags), ("s", Flags(0x07)));
    let login = r#"{"uid":"u","device_id":"d","device_flag":1,"client_timestamp":7}"#;
    let Frame::Connect(connect) = decode_frame(&format!(r#"{{"id":"1","method":"connect","params":{login}}}"#)) else {
        panic!("expected a CONNECT")
    };
    assert_eq!((&*connect.device_id, connect.device_flag, connect.client_timestamp), ("d", 1, 7));
    let ack = decode_frame(r#"{"method":"recvack","params":{"message_id":"5","message_seq":6}}"#);
    assert_eq!(ack, Frame::RecvAck(RecvAck { message_id: 5, message_seq: 6, ..RecvAck::default() }));
    for (input, read) in [
        (r#""channelId":"camel","channel_id":"snake""#, "camel"),
        (r#""channel_id":"snake","channelId":"camel""#, "camel"),
        (r#""channelId":"","channel_id":"snake""#, ""),
        (r#""channelId":null,"channel_id":"snake""#, "snake"),
        (r#""channel_id":"a","channel_id":"b""#, "b"),
        (r#""channel__id":"x","_channelid":"x","channel_i_d":"x""#, ""),
    ] {
        let Frame::Send(send) = decode_frame(&format!(r#"{{"id":"1","method":"send","params":{{{input}}}}}"#)) else {
            panic!("expected a SEND")
        };
        assert_eq!(send.channel_id, read, "{input}");
    }
}

// Server documents

/// Encodes and parses a RECV. Returns the JSON value of its `payload` field and the decoded payload.
fn round_trip_payload(payload: &[u8], payloads: PayloadFormat) -> (serde_json::Value, Bytes) {
    let recv = Recv { payload: Bytes::copy_from_slice(payload), ..Recv::default() };
    let text = write_to_string(|out| jsonrpc::put_recv(&recv, payloads, out));
    let value: serde_json::Value = serde_json::from_str(&text).unwrap_or_else(|e| panic!("{e}: {text}"));
    assert_eq!(value["params"]["header"], serde_json::json!({"redDot": false}), "Easy Android 1.0.2 needs the flag");
    match jsonrpc::parse_reply(&Bytes::from(text)) {
        Ok(Reply { body: ReplyBody::Recv(recv), .. }) => (value["params"]["payload"].clone(), recv.payload),
        other => panic!("{other:?}"),
    }
}

#[test]
fn object_payload_is_sent_as_json_object() {
    let deep = |levels: usize| format!("{}1{}", r#"{"a":"#.repeat(levels), "}".repeat(levels));
    // The payload is nested in two objects, the document and its `params`.
    let at_limit = deep(DEPTH_MAX - 2);
    for object in ["{}", r#"{"type":1,"content":"你好 <&>\u2028"}"#, r#" {"a" : [1.5e3, null, true, -7]}"#, &at_limit]
    {
        let (payload, read) = round_trip_payload(object.as_bytes(), PayloadFormat::Objects);
        assert_eq!(payload, serde_json::from_str::<serde_json::Value>(object).unwrap());
        assert_eq!(read, object.trim());
        assert!(round_trip_payload(object.as_bytes(), PayloadFormat::Base64).0.is_string());
    }
    // A payload is sent as base64 if it is not an object, or if a strict parser would reject the resulting document.
    let too_deep = deep(DEPTH_MAX - 1);
    for other in [
        &b""[..],
        b"hello",
        b"[1]",
        b"7",
        b"null",
        br#""text""#,
        br#"{"a":1}{"b":2}"#,
        br#"{"a":1,}"#,
        br#"{"a":"\ud800"}"#,
        br#"{"\udc00":1}"#,
        br#"{"a":1e999}"#,
        b"{\"a\":\"\n\"}",
        b"{\"a\":\"\xE4\"}",
        too_deep.as_bytes(),
    ] {
        let (payload, read) = round_trip_payload(other, PayloadFormat::Objects);
        assert!(payload.is_string(), "{payload}");
        assert_eq!(read, other);
    }
}

#[test]
fn rejected_send_is_error_with_result_as_data() {
    let refused = SendAck { message_id: 5, reason: ReasonCode::IN_BLACKLIST, ..SendAck::default() };
    let text = write_to_string(|out| jsonrpc::put_send_ack(&id("s"), &refused, out));
    let value: serde_json::Value = serde_json::from_str(&text).unwrap();
    let data = serde_json::json!({
        "messageId": "5", "message_id": "5", "messageSeq": 0, "message_seq": 0, "reasonCode": 4, "reason_code": 4
    });
    assert_eq!(value["error"], serde_json::json!({"code": 4, "message": "ReasonInBlacklist", "data": data}));
    assert!(value.get("result").is_none());
    assert_eq!(jsonrpc::parse_reply(&Bytes::from(text)), Ok(Reply { id: id("s"), body: ReplyBody::SendAck(refused) }));
}

#[test]
fn upstream_replies_are_parsed() {
    let parse = |text: &'static str| jsonrpc::parse_reply(&Bytes::from_static(text.as_bytes())).map(|reply| reply.body);
    assert_eq!(parse(r#"{"jsonrpc":"2.0","id":"p"}"#), Ok(ReplyBody::Pong));
    let ack = ConnAck { server_version: Some(5), reason: ReasonCode(1), node_id: 9, ..ConnAck::default() };
    let connected = r#"{"jsonrpc":"2.0","id":"c","result":{"serverVersion":5,"reasonCode":1,"nodeId":9}}"#;
    assert_eq!(parse(connected), Ok(ReplyBody::ConnAck(ack)));
    let denied = SendAck { message_id: 5, reason: ReasonCode(4), ..SendAck::default() };
    let result = r#"{"jsonrpc":"2.0","id":"s","result":{"messageId":"5","messageSeq":0,"reasonCode":4}}"#;
    assert_eq!(parse(result), Ok(ReplyBody::SendAck(denied)));
    let recv =
        r#"{"jsonrpc":"2.0","method":"recv","params":{"setting":{},"messageId":"1","payload":null,"streamNo":"s"}}"#;
    assert_eq!(parse(recv), Ok(ReplyBody::Recv(Recv { message_id: 1, ..Recv::default() })));
}

// Framing of WebSocket messages and byte streams

fn ping(name: &str) -> String {
    format!(r#"{{"method":"ping","id":"{name}"}}"#)
}

fn ping_document(name: &str) -> Result<Document, RequestError> {
    Ok(Document::Frame(Frame::Ping, id(name)))
}

#[test]
fn documents_do_not_span_messages() {
    let refused = |kind| Err(RequestError { id: Text::EMPTY, kind });
    let (a, b, c) = (ping("a"), ping("b"), ping("c"));
    assert_eq!(
        decode_messages(&[&format!("{a}{b}\r\n{c}")]),
        [ping_document("a"), ping_document("b"), ping_document("c")]
    );
    assert_eq!(decode_messages(&[" ", &a, "\n", &b]), [ping_document("a"), ping_document("b")]);
    // After a syntax error, the decoder drops the rest of that message. The next message is not affected.
    assert_eq!(
        decode_messages(&[&format!("{a}xyz{b}"), &c]),
        [ping_document("a"), refused(ErrorKind::Syntax), ping_document("c")]
    );
    assert_eq!(decode_messages(&[&format!("{{a}}{b}"), &c]), [refused(ErrorKind::Syntax), ping_document("c")]);
    assert_eq!(decode_messages(&[&a[..9], &b]), [refused(ErrorKind::Truncated), ping_document("b")]);
    // A document that is valid JSON but not a valid request does not affect the rest of its message.
    assert_eq!(decode_messages(&[&format!("{{}}{b}")]), [refused(ErrorKind::InvalidEnvelope), ping_document("b")]);
}

#[test]
fn stream_splits_anywhere_and_is_dropped_on_syntax_error() {
    let text = format!("{} \n{}{{\"method\":\"nope\",\"id\":1}}{}", ping("a"), ping("b"), ping("}{"));
    let whole = {
        let mut decoder = Decoder::new(false);
        decoder.feed(Bytes::from(text.clone()));
        drain(&mut decoder)
    };
    assert_eq!((whole.len(), &whole[3]), (4, &ping_document("}{")));
    for size in 1..text.len() {
        let (mut decoder, mut read) = (Decoder::new(false), Vec::new());
        for piece in text.as_bytes().chunks(size) {
            decoder.feed(Bytes::copy_from_slice(piece));
            read.extend(drain(&mut decoder));
        }
        assert_eq!((read, decoder.buffered()), (whole.clone(), 0), "{size}");
    }
    let mut decoder = Decoder::new(false);
    decoder.feed(Bytes::from("x"));
    decoder.feed(Bytes::from(ping("a")));
    assert_eq!(drain(&mut decoder), [Err(RequestError { id: Text::EMPTY, kind: ErrorKind::Syntax })]);
}

#[test]
fn nesting_is_bounded() {
    let nested =
        |levels: usize| format!(r#"{{"id":1,"method":"ping","x":{}{}}}"#, "[".repeat(levels), "]".repeat(levels));
    assert_eq!(decode_one(&nested(DEPTH_MAX - 1)), Ok(Document::Frame(Frame::Ping, "1".into())));
    assert_eq!(decode_error(&nested(DEPTH_MAX)).1, ErrorKind::TooDeep);
    assert_eq!(decode_error(&"[".repeat(1 << 20)).1, ErrorKind::TooDeep);
}

#[test]
fn strings_are_escaped_like_upstream() {
    let recv = Recv { from_uid: "<\"\\\u{1}\n群\u{2028}&>".into(), ..Recv::default() };
    let json = write_to_string(|out| jsonrpc::put_recv(&recv, PayloadFormat::Objects, out));
    assert!(json.contains(r#""fromUid":"\u003c\"\\\u0001\n群\u2028\u0026\u003e""#), "{json}");
    assert_eq!(jsonrpc::parse_reply(&Bytes::from(json)), Ok(Reply { id: Text::EMPTY, body: ReplyBody::Recv(recv) }));
}

#[test]
fn ambiguous_or_malformed_reply_is_rejected() {
    for bad in [
        r#"{"jsonrpc":"2.0","id":"1","method":"recv","params":{}}"#,
        r#"{"jsonrpc":"2.0","id":"1","result":{},"error":{}}"#,
        r#"{"id":"1","result":{}}"#,
        r#"{"jsonrpc":"2.0","method":"nope","params":{}}"#,
        r#"{"jsonrpc":"2.0","id":"1"}{"jsonrpc":"2.0","id":"2"}"#,
        "",
    ] {
        assert!(jsonrpc::parse_reply(&Bytes::from(bad)).is_err(), "{bad}");
    }
}

// Round trips

fn text() -> impl Strategy<Value = Text> {
    prop_oneof!["[ -~]{0,12}", "\\PC{0,8}", ".{0,8}"].prop_map(Text::from)
}

fn request_id() -> impl Strategy<Value = Text> {
    let quoted = text().prop_map(|t| Text::from(serde_json::Value::from(&*t).to_string()));
    prop_oneof![quoted, any::<i64>().prop_map(|n| Text::from(n.to_string()))]
}

prop_compose! {
    // JSON-RPC can express only the four low flag bits and the setting bits in 0xAA.
    fn send()(
        (flags, setting) in (0_u8..16, any::<u8>().prop_map(|b| b & 0xAA)),
        (client_msg_no, stream_no, channel_id, topic) in (text(), text(), text(), text()),
        (channel_type, expire, payload) in (any::<u8>(), any::<u32>(), vec(any::<u8>(), 0..40)),
    ) -> Send {
        Send {
            flags: Flags(flags), setting: Setting(setting), client_msg_no, stream_no, channel_id, topic, channel_type,
            expire, payload: payload.into(), ..Send::default()
        }
    }
}

prop_compose! {
    fn connect()(
        (version, device_flag, client_timestamp) in (any::<u8>(), any::<u8>(), any::<i64>()),
        (device_id, uid, token) in (text(), text(), text()),
    ) -> Connect {
        Connect { version, device_flag, client_timestamp, device_id, uid, token, ..Connect::default() }
    }
}

prop_compose! {
    fn recv()(
        (flags, setting) in (0_u8..16, any::<u8>().prop_map(|b| b & 0xAA)),
        (from_uid, channel_id, client_msg_no, topic) in (text(), text(), text(), text()),
        (channel_type, expire, message_id, message_seq) in (any::<u8>(), any::<u32>(), any::<i64>(), any::<u64>()),
        (timestamp, payload) in (any::<i32>(), vec(any::<u8>(), 0..40)),
    ) -> Recv {
        Recv {
            flags: Flags(flags), setting: Setting(setting), from_uid, channel_id, client_msg_no, topic, channel_type,
            expire, message_id, message_seq, timestamp, payload: payload.into(), ..Recv::default()
        }
    }
}

proptest! {
    #[test]
    fn requests_round_trip(send in send(), connect in connect(), id in request_id()) {
        let mut out = BytesMut::new();
        jsonrpc::put_send(&id, &send, &mut out);
        jsonrpc::put_connect(&id, &connect, &mut out);
        let mut decoder = Decoder::new(false);
        decoder.feed(out.freeze());
        prop_assert_eq!(drain(&mut decoder), [
            Ok(Document::Frame(Frame::Send(send), id.clone())),
            Ok(Document::Frame(Frame::Connect(connect), id)),
        ]);
    }

    #[test]
    fn replies_round_trip(
        recv in recv(),
        id in request_id(),
        message in text(),
        (code, reason, version) in (any::<u8>(), any::<u8>(), 1..=255_u8),
    ) {
        let kicked = Disconnect { reason: ReasonCode(reason), text: message.clone(), ..Disconnect::default() };
        let sent = SendAck {
            flags: recv.flags, message_id: recv.message_id, message_seq: recv.message_seq, reason: ReasonCode(reason),
            ..SendAck::default()
        };
        let connected = ConnAck {
            server_version: Some(version), time_diff: recv.message_id, reason: ReasonCode(reason),
            node_id: recv.message_seq, ..ConnAck::default()
        };
        let event = Event {
            flags: recv.flags, id: recv.from_uid.clone(), kind: recv.topic.clone(), timestamp: recv.message_id,
            data: message.clone().into_bytes(),
        };
        let replies = [
            (
                write_to_string(|out| jsonrpc::put_recv(&recv, PayloadFormat::Objects, out)),
                Text::EMPTY,
                ReplyBody::Recv(recv),
            ),
            (write_to_string(|out| jsonrpc::put_event(&event, out)), Text::EMPTY, ReplyBody::Event(event)),
            (write_to_string(|out| jsonrpc::put_disconnect(&kicked, out)), Text::EMPTY, ReplyBody::Disconnect(kicked)),
            (write_to_string(|out| jsonrpc::put_send_ack(&id, &sent, out)), id.clone(), ReplyBody::SendAck(sent)),
            (
                write_to_string(|out| jsonrpc::put_conn_ack(&id, &connected, out)),
                id.clone(),
                ReplyBody::ConnAck(connected),
            ),
            (
                write_to_string(|out| jsonrpc::put_error(&id, code.into(), &message, out)),
                id,
                ReplyBody::Error { code: code.into(), message },
            ),
        ];
        for (json, id, body) in replies {
            prop_assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok(), "{}", json);
            prop_assert_eq!(jsonrpc::parse_reply(&Bytes::from(json)), Ok(Reply { id, body }));
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(pieces in vec(prop_oneof![
        vec(any::<u8>(), 0..20),
        "[]\\[{}\":,\\\\ a-c0-9\u{1e}]{0,20}".prop_map(String::into_bytes),
        send().prop_map(|s| {
            let mut out = BytesMut::new();
            jsonrpc::put_send(&"1".into(), &s, &mut out);
            out.to_vec()
        }),
    ], 0..8)) {
        for message_framed in [false, true] {
            let mut decoder = Decoder::new(message_framed);
            for piece in &pieces {
                decoder.feed(Bytes::from(piece.clone()));
                drain(&mut decoder);
                prop_assert!(!message_framed || decoder.buffered() == 0);
            }
            let _ = jsonrpc::parse_reply(&Bytes::from(pieces.concat()));
        }
    }
}

/// WuKongEasySDK-Android 1.0.2 takes an absent flag as true.
#[test]
fn recv_states_a_false_red_dot() {
    let text = write_to_string(|out| jsonrpc::put_recv(&Recv::default(), PayloadFormat::Objects, out));
    assert!(text.contains(r#""header":{"redDot":false}"#), "{text}");
}
