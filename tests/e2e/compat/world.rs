//! The test fixture for the compatibility tests: a dedicated server, helpers for its HTTP API, and a test client.
//!
//! `WUKONGIM_TEST_NODES` selects the test mode. The server is a standalone node by default, and a three-node cluster
//! with the value `3`. With `3+kill`, one node of the cluster (the [`Victim`]) is killed repeatedly during the test.
//! Each API call, login and SEND counts as a step, and the number of steps decides when that node is killed or
//! restarted.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::time::Duration;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login, OutgoingMessage, sys};
use wukong_proto::{Flags, Recv, Text};
use wukong_tests::support::{Api, HttpResponse, Options, Server, TIMEOUT, Victim, wait_for};

/// Time to wait before concluding that no event arrives.
const SILENCE_WINDOW: Duration = Duration::from_millis(400);

/// A running server and a client for its HTTP API.
pub struct World {
    pub server: Server,
    pub api: Api,
}

impl World {
    /// Starts a server with the default options.
    pub fn start() -> World {
        World::start_with(Options::default())
    }

    /// Starts a server with `options`.
    pub fn start_with(options: Options) -> World {
        World::new(Server::service, options)
    }

    /// Starts a server that the test itself kills or restarts. No node is killed automatically, even with `3+kill`.
    pub fn start_for_crash_test() -> World {
        World::new(Server::service_to_kill, Options::default())
    }

    fn new(start_server: fn(Options) -> Server, options: Options) -> World {
        // Use several shards so that the users and channels of a test are spread across shards.
        let server = start_server(options.env("WK_SHARDS", "3"));
        let api = server.api();
        World { server, api }
    }

    /// Posts `body` and asserts that the response is exactly `{"status":200}`.
    pub fn post_ok(&self, path: &str, body: Value) {
        let response = self.api.post(path, &body);
        assert_eq!((response.status, response.json()), (200, json!({"status": 200})), "{path} {body}");
    }

    /// Posts `body` and asserts that the response is HTTP 400 with an error message (see [`assert_failed`]).
    pub fn post_err(&self, path: &str, body: Value) {
        assert_failed(&self.api.post(path, &body));
    }

    /// Posts `body`, asserts HTTP 200 and returns the JSON response.
    pub fn post(&self, path: &str, body: Value) -> Value {
        let response = self.api.post(path, &body);
        assert_eq!(response.status, 200, "{path} {body}: {response:?}");
        response.json()
    }

    /// Gets `path`, asserts HTTP 200 and returns the JSON response.
    pub fn get(&self, path: &str) -> Value {
        let response = self.api.get(path);
        assert_eq!(response.status, 200, "{path}: {response:?}");
        response.json()
    }

    /// Creates a group (channel type 2) with the given members.
    pub fn create_group(&self, id: &str, members: &[&str]) {
        self.post_ok("/channel", json!({"channel_id": id, "channel_type": 2, "subscribers": members}));
    }

    /// Sends the default payload with `POST /message/send` and returns the `data` field of the response. The fields of
    /// `extra` are added to the request, replacing fields with the same name.
    pub fn api_send(&self, from: &str, channel_id: &str, channel_type: u8, extra: Value) -> Value {
        let mut body = json!({
            "from_uid": from, "channel_id": channel_id, "channel_type": channel_type, "payload": base64(b"hi"),
            "header": {"red_dot": 1},
        });
        merge_fields(&mut body, extra);
        let response = self.post("/message/send", body);
        assert_eq!(response["status"], json!(200));
        response["data"].clone()
    }

    /// Sends `count` messages through the API and asserts that each one succeeds.
    pub fn api_send_many(&self, from: &str, channel_id: &str, channel_type: u8, count: u64) {
        for _ in 0..count {
            let sent = self.api_send(from, channel_id, channel_type, json!({}));
            assert_eq!(sent["reason"], json!(1), "{sent}");
        }
    }

    /// Connects a client for `uid` with the default login.
    pub fn connect(&self, uid: &str) -> TestClient {
        self.login(&Login::new(uid))
    }

    /// Connects a client with `login`. Panics if the login fails.
    pub fn login(&self, login: &Login) -> TestClient {
        self.server.victim.step();
        let conn = Connection::connect(&self.server.tcp(), login).unwrap_or_else(|e| panic!("{}: {e}", login.uid));
        TestClient { conn, client_seq: 0, victim: self.server.victim.clone(), received_ids: HashSet::new() }
    }

    /// Sends one message as the user `from` on a new connection and returns the reason code of the SENDACK.
    pub fn sendack_reason(&self, from: &str, channel_id: &str, channel_type: u8) -> u8 {
        self.connect(from).send(channel_id, channel_type, Flags::RED_DOT).0
    }

    /// Returns the seqs of the messages that `login_uid` can read in a channel, up to 1,000.
    pub fn message_seqs(&self, login_uid: &str, channel_id: &str, channel_type: u8) -> Vec<u64> {
        let body =
            json!({"login_uid": login_uid, "channel_id": channel_id, "channel_type": channel_type, "limit": 1000});
        pluck_u64(&self.post("/channel/messagesync", body)["messages"], "message_seq")
    }

    /// Returns the conversations of `uid` from `/conversation/sync`. The fields of `extra` are added to the request,
    /// replacing fields with the same name.
    pub fn sync_conversations(&self, uid: &str, extra: Value) -> Vec<Value> {
        let mut body = json!({"uid": uid, "msg_count": 10});
        merge_fields(&mut body, extra);
        self.post("/conversation/sync", body).as_array().expect("the response is a JSON array").clone()
    }

    /// Waits until `uid` has no conversation with this channel.
    pub fn wait_for_no_conversation(&self, uid: &str, channel_id: &str) {
        wait_for("the conversation to be removed", TIMEOUT, || {
            let rows = self.sync_conversations(uid, json!({}));
            rows.iter().all(|row| row["channel_id"] != json!(channel_id)).then_some(())
        });
    }

    /// Waits until the conversation of `uid` with `channel_id` satisfies `predicate`, and returns the conversation.
    pub fn wait_for_conversation(&self, uid: &str, channel_id: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        let mut last_rows = Vec::new();
        // Catch the panic of a timeout, so that the failure message can show the last response.
        let found = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_for("a matching conversation", TIMEOUT, || {
                last_rows = self.sync_conversations(uid, json!({}));
                last_rows.iter().find(|row| row["channel_id"] == json!(channel_id) && predicate(row)).cloned()
            })
        }));
        found.unwrap_or_else(|_| panic!("{uid} has no matching conversation with {channel_id} in {last_rows:?}"))
    }
}

/// A logged-in TCP client that numbers its SENDs and acknowledges the messages that it receives. An *event* in its
/// methods is a client [`Event`], such as a RECV, a SENDACK or a DISCONNECT.
pub struct TestClient {
    pub conn: Connection,
    client_seq: u32,
    victim: Victim,
    /// Ids of the messages received so far. The set stays empty unless the test mode kills nodes.
    received_ids: HashSet<i64>,
}

impl TestClient {
    /// Returns the next event, or `None` on timeout. Fails if the connection is closed.
    ///
    /// If the test mode kills nodes, a new leader may redeliver a message with the DUP flag (semantics 5.9.4). Such
    /// duplicates are acknowledged and skipped.
    fn next_event(&mut self, timeout: Duration) -> Result<Option<Event>, String> {
        loop {
            match self.conn.recv(timeout).map_err(|e| e.to_string())? {
                Some(Event::Recv(recv))
                    if self.victim.exists() && !self.received_ids.insert(recv.message_id) && recv.flags.dup() =>
                {
                    self.conn.recv_ack(&recv).expect("failed to send RECVACK");
                }
                other => return Ok(other),
            }
        }
    }

    /// Sends a message with a new `client_msg_no`. Returns the reason code, message id and seq of the SENDACK.
    pub fn send(&mut self, channel_id: &str, channel_type: u8, flags: Flags) -> (u8, i64, u64) {
        self.send_with_msg_no(&sys::new_msg_no(), channel_id, channel_type, flags)
    }

    /// Sends a message with the given `client_msg_no`. Returns the reason code, message id and seq of the SENDACK.
    /// Messages that arrive before the SENDACK are acknowledged and discarded.
    pub fn send_with_msg_no(
        &mut self,
        msg_no: &str,
        channel_id: &str,
        channel_type: u8,
        flags: Flags,
    ) -> (u8, i64, u64) {
        self.victim.step();
        self.client_seq += 1;
        let message = OutgoingMessage {
            client_seq: self.client_seq,
            client_msg_no: &Text::from(msg_no),
            channel_id: &Text::from(channel_id),
            channel_type,
            flags,
            payload: b"hi",
        };
        self.conn.write(&message).expect("failed to write SEND");
        loop {
            match self.next_event(TIMEOUT) {
                Ok(Some(Event::SendAck(ack))) if ack.client_seq == self.client_seq => {
                    return (ack.reason.0, ack.message_id, ack.message_seq);
                }
                Ok(Some(Event::Recv(recv))) => self.conn.recv_ack(&recv).expect("failed to send RECVACK"),
                other => panic!("expected SENDACK, got {other:?}"),
            }
        }
    }

    /// Receives the next message and acknowledges it.
    pub fn recv_message(&mut self) -> Recv {
        match self.next_event(TIMEOUT) {
            Ok(Some(Event::Recv(recv))) => {
                self.conn.recv_ack(&recv).expect("failed to send RECVACK");
                recv
            }
            other => panic!("expected RECV, got {other:?}"),
        }
    }

    /// Asserts that no event arrives within `SILENCE_WINDOW`.
    pub fn expect_no_event(&mut self) {
        match self.next_event(SILENCE_WINDOW) {
            Ok(None) => {}
            other => panic!("expected no event, got {other:?}"),
        }
    }

    /// Asserts that the next event is a DISCONNECT and returns its reason code.
    pub fn expect_disconnect(&mut self) -> u8 {
        match self.next_event(TIMEOUT) {
            Ok(Some(Event::Disconnect { reason, .. })) => reason.0,
            other => panic!("expected DISCONNECT, got {other:?}"),
        }
    }

    /// Asserts that the server closes the connection within `timeout`.
    pub fn expect_closed(&mut self, timeout: Duration) {
        let result = self.next_event(timeout);
        assert!(result.is_err(), "expected the connection to close, got {result:?}");
    }
}

pub fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Inserts the fields of `extra` into `body`, replacing fields with the same name.
pub fn merge_fields(body: &mut Value, extra: Value) {
    let extra = extra.as_object().expect("extra is a JSON object").clone();
    body.as_object_mut().expect("body is a JSON object").extend(extra);
}

/// Returns the integer `field` of each object in `list`, in list order.
pub fn pluck_u64(list: &Value, field: &str) -> Vec<u64> {
    let extract = |v: &Value| v[field].as_u64().unwrap_or_else(|| panic!("no {field} in {v}"));
    list.as_array().unwrap_or_else(|| panic!("not an array: {list}")).iter().map(extract).collect()
}

/// Returns the string `field` of each object in `list`, sorted.
pub fn pluck_sorted_strings(list: &Value, field: &str) -> Vec<String> {
    let extract = |v: &Value| v[field].as_str().unwrap_or_else(|| panic!("no {field} in {v}")).to_owned();
    let mut values: Vec<String> =
        list.as_array().unwrap_or_else(|| panic!("not an array: {list}")).iter().map(extract).collect();
    values.sort();
    values
}

/// Returns the field names of a JSON object, sorted.
pub fn field_names(object: &Value) -> Vec<&String> {
    let mut names: Vec<&String> = object.as_object().expect("expected a JSON object").keys().collect();
    names.sort();
    names
}

/// Asserts that `response` is HTTP 400 with the body `{"msg": ..., "status": 400}` and a non-empty message.
pub fn assert_failed(response: &HttpResponse) {
    let body = response.json();
    let message = body["msg"].as_str().unwrap_or_default();
    assert!(!message.is_empty(), "the error response has no message: {response:?}");
    assert_eq!((response.status, &body), (400, &json!({"msg": message, "status": 400})));
}

/// Returns the payload that [`World::api_send`] and [`TestClient::send`] use.
pub fn default_payload() -> Bytes {
    Bytes::from_static(b"hi")
}
