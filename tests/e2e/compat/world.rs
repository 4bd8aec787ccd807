//! A server of one's own, and short words for what is said to it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::time::Duration;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login, Outgoing, fresh};
use wukong_proto::{Flags, Recv, Text};
use wukong_tests::support::{Answer, Api, Options, Server, TIMEOUT, Victim, wait_for};

/// How long is waited for something that must not come.
const QUIET: Duration = Duration::from_millis(400);

pub struct World {
    pub server: Server,
    pub api: Api,
}

impl World {
    pub fn start() -> World {
        World::with(Options::default())
    }

    pub fn with(options: Options) -> World {
        World::of(Server::service, options)
    }

    /// For a test that kills the server itself.
    pub fn to_crash() -> World {
        World::of(Server::service_to_end, Options::default())
    }

    fn of(start: fn(Options) -> Server, options: Options) -> World {
        // More than one shard, so that users and channels of one test lie apart.
        let server = start(options.env("WK_SHARDS", "3"));
        let api = server.api();
        World { server, api }
    }

    /// A write: `{"status":200}` and nothing else.
    pub fn ok(&self, path: &str, body: Value) {
        let answer = self.api.post(path, &body);
        assert_eq!((answer.status, answer.json()), (200, json!({"status": 200})), "{path} {body}");
    }

    /// A failure: 400 with the envelope.
    pub fn err(&self, path: &str, body: Value) {
        assert_failed(&self.api.post(path, &body));
    }

    /// A read: the value itself.
    pub fn read(&self, path: &str, body: Value) -> Value {
        let answer = self.api.post(path, &body);
        assert_eq!(answer.status, 200, "{path} {body}: {answer:?}");
        answer.json()
    }

    pub fn get(&self, path: &str) -> Value {
        let answer = self.api.get(path);
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        answer.json()
    }

    /// A group with these members.
    pub fn group(&self, id: &str, members: &[&str]) {
        self.ok("/channel", json!({"channel_id": id, "channel_type": 2, "subscribers": members}));
    }

    /// POST /message/send, and the `data` of its answer.
    pub fn say(&self, from: &str, channel_id: &str, channel_type: u8, more: Value) -> Value {
        let mut body = json!({
            "from_uid": from, "channel_id": channel_id, "channel_type": channel_type, "payload": base64(b"hi"),
            "header": {"red_dot": 1},
        });
        merge(&mut body, more);
        let answer = self.read("/message/send", body);
        assert_eq!(answer["status"], json!(200));
        answer["data"].clone()
    }

    /// Sends `count` texts and checks that each was stored.
    pub fn chatter(&self, from: &str, channel_id: &str, channel_type: u8, count: u64) {
        for _ in 0..count {
            let sent = self.say(from, channel_id, channel_type, json!({}));
            assert_eq!(sent["reason"], json!(1), "{sent}");
        }
    }

    pub fn client(&self, uid: &str) -> Person {
        self.login(&Login::new(uid))
    }

    pub fn login(&self, login: &Login) -> Person {
        self.server.victim.step();
        let client = Connection::connect(&self.server.tcp(), login).unwrap_or_else(|e| panic!("{}: {e}", login.uid));
        Person { client, seq: 0, victim: self.server.victim.clone(), heard: HashSet::new() }
    }

    /// The reason code of a SEND by `from` on a fresh connection.
    pub fn verdict(&self, from: &str, channel_id: &str, channel_type: u8) -> u8 {
        self.client(from).send(channel_id, channel_type, Flags::RED_DOT).0
    }

    /// The seqs of a whole channel.
    pub fn seqs(&self, login_uid: &str, channel_id: &str, channel_type: u8) -> Vec<u64> {
        let body =
            json!({"login_uid": login_uid, "channel_id": channel_id, "channel_type": channel_type, "limit": 1000});
        numbers(&self.read("/channel/messagesync", body)["messages"], "message_seq")
    }

    /// The rows of /conversation/sync.
    pub fn conversations(&self, uid: &str, more: Value) -> Vec<Value> {
        let mut body = json!({"uid": uid, "msg_count": 10});
        merge(&mut body, more);
        self.read("/conversation/sync", body).as_array().expect("a bare list").clone()
    }

    /// Waits until `uid` has no conversation with this channel.
    pub fn gone(&self, uid: &str, channel_id: &str) {
        wait_for("the end of a conversation", TIMEOUT, || {
            let all = self.conversations(uid, json!({}));
            all.iter().all(|row| row["channel_id"] != json!(channel_id)).then_some(())
        });
    }

    /// Waits until a conversation of `uid` is as `wanted` says.
    pub fn conversation(&self, uid: &str, channel_id: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let mut last = Vec::new();
        let found = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_for("a conversation", TIMEOUT, || {
                last = self.conversations(uid, json!({}));
                last.iter().find(|row| row["channel_id"] == json!(channel_id) && wanted(row)).cloned()
            })
        }));
        found.unwrap_or_else(|_| panic!("no such conversation of {uid} with {channel_id} in {last:?}"))
    }
}

/// A client that remembers its client seq.
pub struct Person {
    pub client: Connection,
    seq: u32,
    victim: Victim,
    heard: HashSet<i64>,
}

impl Person {
    /// Where leaders die, a message may come again if it is marked so (semantics 5.9.4).
    fn next(&mut self, most: Duration) -> Result<Option<Event>, String> {
        loop {
            match self.client.recv(most).map_err(|e| e.to_string())? {
                Some(Event::Recv(recv))
                    if self.victim.exists() && !self.heard.insert(recv.message_id) && recv.flags.dup() =>
                {
                    self.client.recv_ack(&recv).expect("acknowledged");
                }
                other => return Ok(other),
            }
        }
    }

    /// Reason, message id, seq.
    pub fn send(&mut self, channel_id: &str, channel_type: u8, flags: Flags) -> (u8, i64, u64) {
        self.send_as(&fresh::msg_no(), channel_id, channel_type, flags)
    }

    pub fn send_as(&mut self, no: &str, channel_id: &str, channel_type: u8, flags: Flags) -> (u8, i64, u64) {
        self.victim.step();
        self.seq += 1;
        let message = Outgoing {
            client_seq: self.seq,
            client_msg_no: &Text::from(no),
            channel_id: &Text::from(channel_id),
            channel_type,
            flags,
            payload: b"hi",
        };
        self.client.write(&message).expect("sent");
        loop {
            match self.next(TIMEOUT) {
                Ok(Some(Event::SendAck(ack))) if ack.client_seq == self.seq => {
                    return (ack.reason.0, ack.message_id, ack.message_seq);
                }
                Ok(Some(Event::Recv(recv))) => self.client.recv_ack(&recv).expect("acknowledged"),
                other => panic!("no SENDACK: {other:?}"),
            }
        }
    }

    /// The next message, acknowledged.
    pub fn message(&mut self) -> Recv {
        match self.next(TIMEOUT) {
            Ok(Some(Event::Recv(recv))) => {
                self.client.recv_ack(&recv).expect("acknowledged");
                recv
            }
            other => panic!("no RECV: {other:?}"),
        }
    }

    /// Nothing comes.
    pub fn hears_nothing(&mut self) {
        match self.next(QUIET) {
            Ok(None) => {}
            other => panic!("something came: {other:?}"),
        }
    }

    /// The reason of the DISCONNECT that comes.
    pub fn disconnected(&mut self) -> u8 {
        match self.next(TIMEOUT) {
            Ok(Some(Event::Disconnect { reason, .. })) => reason.0,
            other => panic!("no DISCONNECT: {other:?}"),
        }
    }

    /// The server closes within `most`.
    pub fn closed(&mut self, most: Duration) {
        let gone = self.next(most);
        assert!(gone.is_err(), "still open: {gone:?}");
    }
}

pub fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Members of `more` are put over those of `body`.
pub fn merge(body: &mut Value, more: Value) {
    let more = more.as_object().expect("an object").clone();
    body.as_object_mut().expect("an object").extend(more);
}

/// The integers under a name, in order.
pub fn numbers(list: &Value, name: &str) -> Vec<u64> {
    let one = |v: &Value| v[name].as_u64().unwrap_or_else(|| panic!("no {name} in {v}"));
    list.as_array().unwrap_or_else(|| panic!("not a list: {list}")).iter().map(one).collect()
}

/// The texts under a name, sorted.
pub fn names(list: &Value, name: &str) -> Vec<String> {
    let one = |v: &Value| v[name].as_str().unwrap_or_else(|| panic!("no {name} in {v}")).to_owned();
    let mut all: Vec<String> =
        list.as_array().unwrap_or_else(|| panic!("not a list: {list}")).iter().map(one).collect();
    all.sort();
    all
}

/// The names of an object's members, sorted.
pub fn members(object: &Value) -> Vec<&String> {
    let mut members: Vec<&String> = object.as_object().expect("an object").keys().collect();
    members.sort();
    members
}

pub fn assert_failed(answer: &Answer) {
    let body = answer.json();
    let message = body["msg"].as_str().unwrap_or_default();
    assert!(!message.is_empty(), "a message that helps: {answer:?}");
    assert_eq!((answer.status, &body), (400, &json!({"msg": message, "status": 400})));
}

/// The payload that everybody sends.
pub fn hi() -> Bytes {
    Bytes::from_static(b"hi")
}
