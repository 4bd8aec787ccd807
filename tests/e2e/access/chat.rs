//! Helpers that use one channel as the backend, through the client API, and over both client protocols.

use super::{channel_body, payload, post, seqs};
use crate::client_api::{call_as, outcome};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};
use wukong_client::blocking::Connection;
use wukong_client::{Channel, ConnectError, Event, Flags, Login, OutgoingMessage, ReasonCode, SendAck, text_payload};
use wukong_proto::Frame;
use wukong_proto::hints::HINT_MESSAGE_ID;
use wukong_proto::jsonrpc::ReplyBody;
use wukong_tests::support::hooks::with_fields;
use wukong_tests::support::{HttpResponse, JsonClient, Server, TIMEOUT, jwt, wait_for, wait_until};

/// Returns a new idempotency key.
fn unique_key() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("key{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Returns the fields of an edit of `message`, which is a result of [`Chat::send`].
pub fn edit(message: &Value, version: u64, text: &str) -> Value {
    let fields = json!({
        "expected_version": version.to_string(), "expected_content_epoch": "0", "request_id": unique_key(),
        "payload": payload(text),
    });
    with_fields(message, fields)
}

/// Waits until the node's search index has at least `count` messages, and no pending changes.
pub fn wait_until_indexed(server: &Server, count: u64) {
    wait_until("the search index", || {
        let status = server.api().get("/search/status").json();
        status["messages"].as_u64() >= Some(count) && status["waiting"] == 0 && status["rebuilding"] == false
    });
}

/// Repeats a request while its outcome is unknown, which a leader change can cause.
fn retry(request: impl Fn() -> HttpResponse) -> HttpResponse {
    wait_for("a status other than 503", TIMEOUT, || Some(request()).filter(|response| response.status != 503))
}

/// A channel, and the node that gets the requests for it.
#[derive(Clone, Copy)]
pub struct Chat<'a> {
    server: &'a Server,
    id: &'a str,
    kind: u8,
}

impl<'a> Chat<'a> {
    pub fn new(server: &'a Server, id: &'a str, kind: u8) -> Self {
        Self { server, id, kind }
    }

    /// Returns the group `team`, without creating it.
    pub fn team(server: &'a Server) -> Self {
        Self::new(server, "team", 2)
    }

    /// Calls the HTTP API as the backend.
    pub fn try_post(self, path: &str, fields: Value) -> HttpResponse {
        let body = channel_body(self.id, self.kind, fields);
        retry(|| self.server.api().post(path, &body))
    }

    /// Calls the HTTP API as the backend, and returns the body of the successful response.
    #[track_caller]
    pub fn post(self, path: &str, fields: Value) -> Value {
        let response = self.try_post(path, fields);
        assert_eq!(response.status, 200, "{path} for {} of type {}: {}", self.id, self.kind, response.body);
        response.json()
    }

    /// Changes a list with a route such as `subscriber_add` or `blacklist_remove`.
    #[track_caller]
    pub fn change_list(self, route: &str, uid: &str) {
        let field = if route.starts_with("subscriber") { "subscribers" } else { "uids" };
        self.post(&format!("/channel/{route}"), json!({field: [uid]}));
    }

    /// Sends a text as the backend. Returns an object with the `message_id`, or `None` if the message is rejected.
    pub fn try_send(self, from: &str, text: &str, fields: Value) -> Option<Value> {
        let message = json!({
            "from_uid": from, "client_msg_no": unique_key(), "payload": payload(text), "header": {"red_dot": 1},
        });
        let ack = self.post("/message/send", with_fields(&message, fields));
        (ack["reason"] == 1).then(|| json!({"message_id": ack["message_id"].to_string()}))
    }

    /// Like [`Self::try_send`], for a message that must be accepted.
    #[track_caller]
    pub fn send(self, from: &str, text: &str, fields: Value) -> Value {
        self.try_send(from, text, fields).expect("the message was rejected")
    }

    /// Calls the client API as `uid`.
    pub fn call(self, uid: &str, path: &str, fields: Value) -> HttpResponse {
        let body = channel_body(self.id, self.kind, fields);
        retry(|| call_as(self.server, uid, path, &body))
    }

    /// Calls the client API as `uid`, and returns the status and the error code.
    pub fn outcome(self, uid: &str, path: &str, fields: Value) -> String {
        outcome(&self.call(uid, path, fields))
    }

    /// Returns the seqs that `uid` can read on the client API.
    pub fn history(self, uid: &str) -> Vec<u64> {
        seqs(&self.call(uid, "/channel/messagesync", json!({})).json())
    }

    /// Returns the seqs that the backend can read on behalf of `uid`.
    pub fn backend_history(self, uid: &str) -> Vec<u64> {
        seqs(&self.post("/channel/messagesync", json!({"login_uid": uid})))
    }

    /// Returns the request fields that read the update feed from its current end.
    pub fn feed_cursor(self, uid: &str) -> Value {
        json!({"update_cursor": self.post("/channel/messageupdates", json!({"login_uid": uid}))["next_update_cursor"]})
    }

    /// Returns the unread count of the only conversation of `uid`.
    pub fn unread(self, uid: &str) -> Value {
        post(&self.server.api(), "/conversation/sync", json!({"uid": uid, "msg_count": 1}))[0]["unread"].take()
    }
}

/// A user's connection with either protocol. The protocols use different device types, so a user can have both.
pub enum Device {
    Binary(Box<Connection>),
    JsonRpc(Box<JsonClient>),
}

impl Device {
    pub fn binary(server: &Server, uid: &str) -> Result<Self, ConnectError> {
        Ok(Self::Binary(Box::new(jwt::log_in(server, uid, &jwt::token(uid))?)))
    }

    pub fn json_rpc(server: &Server, uid: &str) -> Result<Self, ConnectError> {
        let login = Login { token: jwt::token(uid), device_flag: 1, device_id: "web".into(), ..Login::new(uid) };
        Ok(Self::JsonRpc(Box::new(JsonClient::connect(&server.ws(), &login)?.0)))
    }

    /// Skips events until `select` returns a value.
    pub fn wait_for<T>(&mut self, mut select: impl FnMut(Event) -> Option<T>) -> T {
        loop {
            if let Some(value) = select(self.next_event().expect("timed out waiting for a frame")) {
                return value;
            }
        }
    }

    /// Returns the next event, or `None` after a timeout. Acknowledges a received message.
    pub fn next_event(&mut self) -> Option<Event> {
        let event = match self {
            Self::Binary(connection) => connection.recv(TIMEOUT).unwrap()?,
            Self::JsonRpc(client) => match client.recv(TIMEOUT).unwrap()?.body {
                ReplyBody::SendAck(ack) => Event::SendAck(ack),
                ReplyBody::SubAck(ack) => Event::Other(Frame::SubAck(ack)),
                ReplyBody::Recv(recv) => Event::Recv(recv),
                other => panic!("unexpected reply: {other:?}"),
            },
        };
        match (self, &event) {
            (Self::Binary(connection), Event::Recv(recv)) => connection.recv_ack(recv).unwrap(),
            (Self::JsonRpc(client), Event::Recv(recv)) => client.recv_ack(recv).unwrap(),
            _ => {}
        }
        Some(event)
    }

    /// Returns the seq of the next message that is neither a redelivery nor a hint.
    pub fn next_seq(&mut self) -> u64 {
        self.wait_for(|event| match event {
            Event::Recv(recv) => (!recv.flags.dup() && recv.message_id != HINT_MESSAGE_ID).then_some(recv.message_seq),
            other => panic!("expected a message, got {other:?}"),
        })
    }

    /// Sends a text, and returns the reason of the SENDACK.
    pub fn send(&mut self, id: &str, kind: u8) -> ReasonCode {
        self.send_text(id, kind).reason
    }

    /// Sends a text, and returns the SENDACK.
    pub fn send_text(&mut self, id: &str, kind: u8) -> SendAck {
        let message = OutgoingMessage {
            client_seq: 1,
            client_msg_no: &unique_key().into(),
            channel_id: &id.into(),
            channel_type: kind,
            flags: Flags::RED_DOT,
            payload: &text_payload("hello"),
        };
        match self {
            Self::Binary(connection) => connection.write(&message).unwrap(),
            Self::JsonRpc(client) => drop(client.send(&message).unwrap()),
        }
        self.wait_for(|event| if let Event::SendAck(ack) = event { Some(ack) } else { None })
    }

    /// Sends a SUB, and returns the reason of the SUBACK.
    pub fn subscribe(&mut self, id: &str, kind: u8) -> ReasonCode {
        match self {
            Self::Binary(connection) => {
                connection.inner().subscribe("s", &Channel { id: id.to_owned(), kind }).unwrap();
                connection.flush().unwrap();
            }
            Self::JsonRpc(client) => {
                let params = json!({"subNo": "s", "channelId": id, "channelType": kind});
                let request = json!({"method": "subscribe", "params": params, "id": "s"});
                client.write_text(request.to_string().as_bytes()).unwrap();
            }
        }
        self.wait_for(|event| if let Event::Other(Frame::SubAck(ack)) = event { Some(ack.reason) } else { None })
    }
}
