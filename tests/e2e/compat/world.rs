//! A server of one's own, and short words for what is said to it.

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

/// How long is waited for something that must not come.
const SILENCE_WINDOW: Duration = Duration::from_millis(400);

pub struct World {
    pub server: Server,
    pub api: Api,
}

impl World {
    pub fn start() -> World {
        World::start_with(Options::default())
    }

    pub fn start_with(options: Options) -> World {
        World::new(Server::service, options)
    }

    /// For a test that kills the server itself.
    pub fn start_for_crash_test() -> World {
        World::new(Server::service_to_kill, Options::default())
    }

    fn new(start_server: fn(Options) -> Server, options: Options) -> World {
        // More than one shard, so that users and channels of one test lie apart.
        let server = start_server(options.env("WK_SHARDS", "3"));
        let api = server.api();
        World { server, api }
    }

    /// A write: `{"status":200}` and nothing else.
    pub fn post_ok(&self, path: &str, body: Value) {
        let response = self.api.post(path, &body);
        assert_eq!((response.status, response.json()), (200, json!({"status": 200})), "{path} {body}");
    }

    /// A failure: 400 with the envelope.
    pub fn post_err(&self, path: &str, body: Value) {
        assert_failed(&self.api.post(path, &body));
    }

    /// A read: the value itself.
    pub fn post(&self, path: &str, body: Value) -> Value {
        let response = self.api.post(path, &body);
        assert_eq!(response.status, 200, "{path} {body}: {response:?}");
        response.json()
    }

    pub fn get(&self, path: &str) -> Value {
        let response = self.api.get(path);
        assert_eq!(response.status, 200, "{path}: {response:?}");
        response.json()
    }

    /// A group with these members.
    pub fn create_group(&self, id: &str, members: &[&str]) {
        self.post_ok("/channel", json!({"channel_id": id, "channel_type": 2, "subscribers": members}));
    }

    /// POST /message/send, and the `data` of its answer.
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

    /// Sends `count` texts and checks that each was stored.
    pub fn api_send_many(&self, from: &str, channel_id: &str, channel_type: u8, count: u64) {
        for _ in 0..count {
            let sent = self.api_send(from, channel_id, channel_type, json!({}));
            assert_eq!(sent["reason"], json!(1), "{sent}");
        }
    }

    pub fn connect(&self, uid: &str) -> TestClient {
        self.login(&Login::new(uid))
    }

    pub fn login(&self, login: &Login) -> TestClient {
        self.server.victim.step();
        let conn = Connection::connect(&self.server.tcp(), login).unwrap_or_else(|e| panic!("{}: {e}", login.uid));
        TestClient { conn, client_seq: 0, victim: self.server.victim.clone(), received_ids: HashSet::new() }
    }

    /// The reason code of a SEND by `from` on a fresh connection.
    pub fn sendack_reason(&self, from: &str, channel_id: &str, channel_type: u8) -> u8 {
        self.connect(from).send(channel_id, channel_type, Flags::RED_DOT).0
    }

    /// The seqs of a whole channel.
    pub fn message_seqs(&self, login_uid: &str, channel_id: &str, channel_type: u8) -> Vec<u64> {
        let body =
            json!({"login_uid": login_uid, "channel_id": channel_id, "channel_type": channel_type, "limit": 1000});
        pluck_u64(&self.post("/channel/messagesync", body)["messages"], "message_seq")
    }

    /// The rows of /conversation/sync.
    pub fn sync_conversations(&self, uid: &str, extra: Value) -> Vec<Value> {
        let mut body = json!({"uid": uid, "msg_count": 10});
        merge_fields(&mut body, extra);
        self.post("/conversation/sync", body).as_array().expect("a bare list").clone()
    }

    /// Waits until `uid` has no conversation with this channel.
    pub fn wait_for_no_conversation(&self, uid: &str, channel_id: &str) {
        wait_for("the end of a conversation", TIMEOUT, || {
            let rows = self.sync_conversations(uid, json!({}));
            rows.iter().all(|row| row["channel_id"] != json!(channel_id)).then_some(())
        });
    }

    /// Waits until a conversation of `uid` is as `wanted` says.
    pub fn wait_for_conversation(&self, uid: &str, channel_id: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        let mut last_rows = Vec::new();
        let found = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_for("a conversation", TIMEOUT, || {
                last_rows = self.sync_conversations(uid, json!({}));
                last_rows.iter().find(|row| row["channel_id"] == json!(channel_id) && predicate(row)).cloned()
            })
        }));
        found.unwrap_or_else(|_| panic!("no such conversation of {uid} with {channel_id} in {last_rows:?}"))
    }
}

/// A client that remembers its client seq.
pub struct TestClient {
    pub conn: Connection,
    client_seq: u32,
    victim: Victim,
    received_ids: HashSet<i64>,
}

impl TestClient {
    /// Where leaders die, a message may come again if it is marked so (semantics 5.9.4).
    fn next_event(&mut self, timeout: Duration) -> Result<Option<Event>, String> {
        loop {
            match self.conn.recv(timeout).map_err(|e| e.to_string())? {
                Some(Event::Recv(recv))
                    if self.victim.exists() && !self.received_ids.insert(recv.message_id) && recv.flags.dup() =>
                {
                    self.conn.recv_ack(&recv).expect("acknowledged");
                }
                other => return Ok(other),
            }
        }
    }

    /// Reason, message id, seq.
    pub fn send(&mut self, channel_id: &str, channel_type: u8, flags: Flags) -> (u8, i64, u64) {
        self.send_with_msg_no(&sys::new_msg_no(), channel_id, channel_type, flags)
    }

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
        self.conn.write(&message).expect("sent");
        loop {
            match self.next_event(TIMEOUT) {
                Ok(Some(Event::SendAck(ack))) if ack.client_seq == self.client_seq => {
                    return (ack.reason.0, ack.message_id, ack.message_seq);
                }
                Ok(Some(Event::Recv(recv))) => self.conn.recv_ack(&recv).expect("acknowledged"),
                other => panic!("no SENDACK: {other:?}"),
            }
        }
    }

    /// The next message, acknowledged.
    pub fn recv_message(&mut self) -> Recv {
        match self.next_event(TIMEOUT) {
            Ok(Some(Event::Recv(recv))) => {
                self.conn.recv_ack(&recv).expect("acknowledged");
                recv
            }
            other => panic!("no RECV: {other:?}"),
        }
    }

    /// Nothing comes.
    pub fn expect_no_event(&mut self) {
        match self.next_event(SILENCE_WINDOW) {
            Ok(None) => {}
            other => panic!("something came: {other:?}"),
        }
    }

    /// The reason of the DISCONNECT that comes.
    pub fn expect_disconnect(&mut self) -> u8 {
        match self.next_event(TIMEOUT) {
            Ok(Some(Event::Disconnect { reason, .. })) => reason.0,
            other => panic!("no DISCONNECT: {other:?}"),
        }
    }

    /// The server closes within `most`.
    pub fn expect_closed(&mut self, timeout: Duration) {
        let result = self.next_event(timeout);
        assert!(result.is_err(), "still open: {result:?}");
    }
}

pub fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Members of `more` are put over those of `body`.
pub fn merge_fields(body: &mut Value, extra: Value) {
    let extra = extra.as_object().expect("an object").clone();
    body.as_object_mut().expect("an object").extend(extra);
}

/// The integers under a name, in order.
pub fn pluck_u64(list: &Value, field: &str) -> Vec<u64> {
    let extract = |v: &Value| v[field].as_u64().unwrap_or_else(|| panic!("no {field} in {v}"));
    list.as_array().unwrap_or_else(|| panic!("not a list: {list}")).iter().map(extract).collect()
}

/// The texts under a name, sorted.
pub fn pluck_sorted_strings(list: &Value, field: &str) -> Vec<String> {
    let extract = |v: &Value| v[field].as_str().unwrap_or_else(|| panic!("no {field} in {v}")).to_owned();
    let mut values: Vec<String> =
        list.as_array().unwrap_or_else(|| panic!("not a list: {list}")).iter().map(extract).collect();
    values.sort();
    values
}

/// The names of an object's members, sorted.
pub fn field_names(object: &Value) -> Vec<&String> {
    let mut names: Vec<&String> = object.as_object().expect("an object").keys().collect();
    names.sort();
    names
}

pub fn assert_failed(response: &HttpResponse) {
    let body = response.json();
    let message = body["msg"].as_str().unwrap_or_default();
    assert!(!message.is_empty(), "a message that helps: {response:?}");
    assert_eq!((response.status, &body), (400, &json!({"msg": message, "status": 400})));
}

/// The payload that everybody sends.
pub fn default_payload() -> Bytes {
    Bytes::from_static(b"hi")
}
