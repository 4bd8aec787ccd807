//! Tests JSON-RPC against a real server, over TCP and over WebSocket. Upstream's Easy SDK uses WebSocket.

use serde_json::{Deserializer, Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Event, Login, OutgoingMessage};
use wukong_proto::jsonrpc::{Reply, ReplyBody};
use wukong_proto::{Disconnect, Flags, ReasonCode, Recv, Text};
use wukong_tests::support::{JsonClient, Options, Server, TIMEOUT};

const SHORT_WAIT: Duration = Duration::from_millis(300);

fn login(uid: &str, token: &str, device: &str) -> Login {
    Login { token: token.into(), device_id: device.into(), device_flag: 1, ..Login::new(uid) }
}

fn connect(server: &Server, uid: &str) -> JsonClient {
    JsonClient::connect(&server.ws(), &login(uid, "", "d")).unwrap_or_else(|e| panic!("{uid}: {e}")).0
}

fn next_reply(client: &mut JsonClient) -> Reply {
    client.recv(TIMEOUT).unwrap_or_else(|e| panic!("{e}")).expect("timed out waiting for a response")
}

/// Returns the next text message, parsed with `serde_json` rather than with this project's JSON-RPC decoder.
fn next_json(client: &mut JsonClient) -> Value {
    let text = client.recv_text(TIMEOUT).unwrap_or_else(|e| panic!("{e}")).expect("timed out waiting for a response");
    serde_json::from_slice(&text).unwrap_or_else(|e| panic!("{e}: {text:?}"))
}

fn next_recv(client: &mut JsonClient) -> Recv {
    match next_reply(client) {
        Reply { id, body: ReplyBody::Recv(recv) } if id.is_empty() => recv,
        other => panic!("{other:?}"),
    }
}

/// Sends a message and returns the seq from its SENDACK.
fn send(client: &mut JsonClient, to: &str, msg_no: &str, payload: &[u8]) -> u64 {
    let message = OutgoingMessage {
        client_seq: 0,
        client_msg_no: &msg_no.into(),
        channel_id: &to.into(),
        channel_type: 1,
        flags: Flags::RED_DOT,
        payload,
    };
    let request_id = client.send(&message).expect("write failed");
    match next_reply(client) {
        Reply { id, body: ReplyBody::SendAck(ack) } if id == request_id && ack.reason == ReasonCode::SUCCESS => {
            ack.message_seq
        }
        other => panic!("{other:?}"),
    }
}

fn assert_closed(client: &mut JsonClient) {
    match client.recv(TIMEOUT) {
        Err(_) => {}
        Ok(reply) => panic!("expected the connection to close, got {reply:?}"),
    }
}

#[test]
fn login_requires_valid_token() {
    let server = Server::start(Options::default().shorten_timeout("refused-close", 500).env("WK_TOKENAUTHON", "true"));
    server.api().set_token("u1", "tok", 1);
    let started = Instant::now();
    let (mut client, ack) =
        JsonClient::connect(&server.ws(), &login("u1", "tok", "d1")).expect("login with a valid token failed");
    assert_eq!((ack.server_version, ack.reason), (Some(6), ReasonCode::SUCCESS));
    // Client and server use the same clock, so `time_diff` is bounded by the duration of the login.
    assert!(
        ack.node_id != 0 && u128::from(ack.time_diff.unsigned_abs()) < started.elapsed().as_millis() + 1_000,
        "{ack:?}"
    );
    let request_id = client.ping().expect("write failed");
    assert_eq!(next_reply(&mut client), Reply { id: request_id, body: ReplyBody::Pong });
    for token in ["wrong", ""] {
        let refused = JsonClient::connect(&server.ws(), &login("u1", token, "d1")).map(|_| ());
        assert!(matches!(refused, Err(ConnectError::Refused(ReasonCode::AUTH_FAIL))), "{refused:?}");
    }
    let (started, mut refused) = (Instant::now(), JsonClient::open(&server.ws()).expect("failed to connect"));
    refused
        .write_text(br#"{"method":"connect","params":{"uid":"u1","deviceFlag":1,"token":"no"},"id":"r1"}"#)
        .expect("write failed");
    let error = json!({"jsonrpc": "2.0", "id": "r1", "error": {"code": 2, "message": "ReasonAuthFail"}});
    assert_eq!(next_json(&mut refused), error);
    assert!(refused.recv(TIMEOUT).is_err());
    assert!(started.elapsed() > SHORT_WAIT, "the close must be delayed to slow down reconnects");
}

#[test]
fn jsonrpc_and_binary_clients_exchange_messages() {
    let server = Server::start(Options::default());
    let mut json_client = connect(&server, "easy");
    let mut binary_client = Connection::connect(&server.tcp(), &Login::new("binary")).expect("failed to connect");
    let texts = [r#"{"type":1,"content":"你好 <&>"}"#.as_bytes(), b"", &[0xFF; 300]];
    for (index, payload) in texts.into_iter().enumerate() {
        let seq = 2 * index as u64 + 1;
        assert_eq!(send(&mut json_client, "binary", &format!("e{index}"), payload), seq);
        match binary_client.recv(TIMEOUT).expect("connection closed") {
            Some(Event::Recv(recv)) => {
                assert_eq!((&*recv.payload, recv.message_seq, &*recv.from_uid), (payload, seq, "easy"));
                assert_eq!((&*recv.channel_id, recv.flags), ("easy", Flags::RED_DOT));
                binary_client.recv_ack(&recv).expect("write failed");
            }
            other => panic!("{other:?}"),
        }
        binary_client.send("easy", 1, &format!("b{index}"), payload).expect("write failed");
        let recv = next_recv(&mut json_client);
        assert_eq!((&*recv.payload, recv.message_seq, &*recv.from_uid), (payload, seq + 1, "binary"));
        assert_eq!((&*recv.channel_id, &*recv.client_msg_no), ("binary", &*format!("b{index}")));
        assert!(matches!(binary_client.recv(TIMEOUT), Ok(Some(Event::SendAck(_)))));
        json_client.recv_ack(&recv).expect("write failed");
    }
    // A resend with the same `client_msg_no` is deduplicated.
    assert_eq!(send(&mut json_client, "binary", "e0", texts[0]), 1);
    // Wait until the metrics show that the server has processed all RECVACKs.
    let recvack_count = |metrics: &str| {
        let lines = metrics.lines().filter(|l| l.contains("recvacks") && !l.starts_with('#'));
        lines.filter_map(|l| l.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>()
    };
    let deadline = Instant::now() + TIMEOUT;
    while recvack_count(&server.api().get("/metrics").body) < 6.0 {
        assert!(Instant::now() < deadline, "expected six RECVACKs: {}", server.api().get("/metrics").body);
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(
        json_client.recv(SHORT_WAIT).expect("connection closed").is_none(),
        "acknowledged messages must not be resent"
    );
}

#[test]
fn each_request_gets_its_own_websocket_message() {
    let server = Server::start(Options::default());
    let mut client = JsonClient::open(&server.ws()).expect("failed to connect");
    let text = r#" {"method":"connect","params":{"uid":"u1"},"id":1} {"method":"ping","id":2}
        {"method":"send","params":{"channelId":"u2","channelType":1,"payload":"aGk=","clientMsgNo":"n"},"id":3}"#;
    client.write_text(text.as_bytes()).expect("write failed");
    assert_eq!(next_json(&mut client)["result"]["reasonCode"], 1);
    assert_eq!(next_json(&mut client), json!({"jsonrpc": "2.0", "id": 2, "result": null}));
    let sent = next_json(&mut client);
    assert_eq!(
        (&sent["id"], &sent["result"]["messageSeq"], sent["result"].get("header")),
        (&json!(3), &json!(1), Some(&json!({"redDot": true})))
    );
    assert!(sent["result"]["messageId"].as_str().is_some_and(|id| id.parse::<i64>().is_ok_and(|id| id > 0)));
    client.write_text(br#"{"method":"ping","id":"a"}{"method":"ping","id":"b"}xyz"#).expect("write failed");
    assert_eq!(next_json(&mut client)["id"], "a");
    assert_eq!(next_json(&mut client)["id"], "b");
    assert_eq!(next_json(&mut client)["error"]["code"], 0);
}

#[test]
fn invalid_requests_get_error_and_are_dropped() {
    let server = Server::start(Options::default().env("WK_LOG", "debug"));
    let mut client = connect(&server, "u1");
    for (text, id) in [
        (r#"{"method":"nope","params":{},"id":"x"}"#, json!("x")),
        (r#"{"method":"subscribe","id":"x"}"#, json!("x")),
        (r#"{"method":"send","params":{"payload":"***"},"id":7}"#, json!(7)),
        (r#"{"jsonrpc":"1.0","method":"ping","id":"x"}"#, json!("x")),
        (r#"{"method":"ping","id":"#, Value::Null),
        ("{method}", Value::Null),
        ("[]", Value::Null),
        ("\0", Value::Null),
    ] {
        client.write_text(text.as_bytes()).expect("write failed");
        let error = next_json(&mut client);
        assert_eq!((&error["id"], &error["error"]["code"]), (&id, &json!(0)), "{text}");
        assert!(error["error"]["message"].as_str().is_some_and(|m| !m.is_empty()), "{error}");
    }
    for ignored in [r#"{"method":"ping"}"#, r#"{"id":"x","result":{}}"#, " "] {
        client.write_text(ignored.as_bytes()).expect("write failed");
    }
    let request_id = client.ping().expect("write failed");
    assert_eq!(next_reply(&mut client).id, request_id, "the connection must still work after the errors");
    client.write_text(br#"{"method":"disconnect","params":{"reasonCode":0},"id":"bye"}"#).expect("write failed");
    assert_closed(&mut client);
    for (first, gets_reply) in
        [(r#"{"method":"ping","id":"p"}"#, true), (r#"{"method":"connect","params":{"uid":"u"}}"#, false)]
    {
        let mut client = JsonClient::open(&server.ws()).expect("failed to connect");
        client.write_text(first.as_bytes()).expect("write failed");
        if gets_reply {
            assert_eq!(next_json(&mut client)["id"], "p");
        }
        assert_closed(&mut client);
    }
    server.assert_no_login_timed_out();
}

#[test]
fn second_login_kicks_first_session() {
    let server = Server::start(Options::default().shorten_timeout("kick-close", 100).env("WK_TOKENAUTHON", "true"));
    let token = json!({"uid": "u1", "token": "tok", "device_flag": 1, "device_level": 1});
    assert_eq!(server.api().post("/user/token", &token).status, 200);
    let (mut first, _) = JsonClient::connect(&server.ws(), &login("u1", "tok", "d1")).expect("failed to connect");
    let (mut second, _) = JsonClient::connect(&server.ws(), &login("u1", "tok", "d2")).expect("failed to connect");
    let kicked =
        Disconnect { reason: ReasonCode::CONNECT_KICK, text: "login in other device".into(), ..Disconnect::default() };
    assert_eq!(next_reply(&mut first), Reply { id: Text::EMPTY, body: ReplyBody::Disconnect(kicked) });
    assert_closed(&mut first);
    let request_id = second.ping().expect("write failed");
    assert_eq!(next_reply(&mut second).id, request_id);
}

#[test]
fn concatenated_requests_work_over_tcp() {
    let server = Server::start(Options::default());
    let mut stream = TcpStream::connect(server.tcp()).expect("failed to connect");
    stream.set_read_timeout(Some(TIMEOUT)).expect("failed to set the read timeout");
    let text = r#"{"method":"connect","params":{"uid":"u1"},"id":"c"}{"method":"ping","id":"p"}"#;
    for byte in text.as_bytes() {
        stream.write_all(std::slice::from_ref(byte)).expect("write failed");
    }
    stream.write_all(br#"{"method":"nope","id":"n"}"#).expect("write failed");
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).expect("the server must close the connection after the error");
    let replies: Vec<Value> =
        Deserializer::from_slice(&bytes).into_iter().collect::<Result<_, _>>().expect("invalid JSON");
    let ids: Vec<_> = replies.iter().map(|d| d["id"].as_str().unwrap_or_default()).collect();
    assert_eq!(ids, ["c", "p", "n"]);
    assert!(replies[2]["error"].is_object());
}
