//! Helpers for the webhook tests: a server together with a fake backend that receives its hook calls.

pub mod cluster;
pub mod edits;
pub mod receiver;

use self::receiver::{Call, OK, Receiver, Reply, SharedState, shared_state};
use crate::support::ports::Port;
use crate::support::{Options, Server, TempDir, tls, wait_for};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio_rustls::TlsAcceptor;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Flags, Login, OutgoingMessage, SendAck};

/// Timeout for each wait in a hook test.
pub const HOOK_TIMEOUT: Duration = Duration::from_secs(60);
/// Name of the event for stored messages.
pub const NOTIFY: &str = "msg.notify";
/// Name of the event for messages with offline recipients.
pub const OFFLINE: &str = "msg.offline";
/// Name of the event for users who go online or offline.
pub const STATUS: &str = "user.onlinestatus";
/// Argument for [`server`] that enables webhooks over HTTP.
pub const HTTP: &str = "--webhook-http-addr=http://ADDR/hook";
/// Argument for [`server`] that enables webhooks over gRPC.
pub const GRPC: &str = "--webhook-grpc-addr=ADDR";

/// Starts a server with short webhook delays.
///
/// `options` holds extra arguments, separated by whitespace. The text `ADDR` in an argument is replaced by the address
/// of `backend`.
pub fn server(options: &str, backend: &Port) -> Server {
    let options = options.replace("ADDR", &format!("127.0.0.1:{}", backend.number()));
    let fast =
        Options::default().env("WK_WEBHOOK_MAXBACKOFF", "100ms").env("WK_WEBHOOK_MSGNOTIFYEVENTPUSHINTERVAL", "20ms");
    Server::start(options.split_whitespace().fold(fast.env("WK_SHARDS", "2"), Options::arg))
}

/// A server and the fake backend that it calls.
pub struct World {
    /// The server under test.
    pub server: Server,
    /// The backend. While this is `None`, the backend's port refuses connections.
    pub receiver: Option<Receiver>,
    /// The backend's recorded calls and handler, which survive a restart of `receiver`.
    pub state: SharedState,
    /// The backend's port.
    pub port: Port,
}

impl World {
    /// Starts a backend that accepts all calls, and a server. See [`server`] for `options`.
    pub fn new(options: &str) -> Self {
        let (port, state) = (Port::claim(), shared_state(|_| OK));
        let receiver = Some(Receiver::start(port.number(), state.clone(), None));
        Self { server: server(options, &port), receiver, state, port }
    }

    /// Restarts the backend, which closes all of its connections.
    pub fn restart_receiver(&mut self) {
        self.receiver = None;
        self.receiver = Some(Receiver::start(self.port.number(), self.state.clone(), None));
    }

    /// Sets the function that chooses the backend's reply to each call.
    pub fn respond_with(&self, rule: impl FnMut(&Call) -> Reply + Send + 'static) {
        self.state.lock().unwrap().handler = Box::new(rule);
    }

    /// Returns all calls for `event` that the backend has received, including those that it rejected.
    pub fn calls(&self, event: &str) -> Vec<Call> {
        self.state.lock().unwrap().calls.iter().filter(|call| call.event == event).cloned().collect()
    }

    /// Waits until the backend has accepted at least `count_min` items of `event`, and returns all accepted items. One
    /// call can carry several items, such as messages (see [`Call::items`]).
    pub fn wait_for_items(&self, event: &str, count_min: usize) -> Vec<Value> {
        wait_for(&format!("{count_min} items of {event}"), HOOK_TIMEOUT, || {
            let items: Vec<Value> = self.calls(event).iter().filter(|c| c.accepted).flat_map(Call::items).collect();
            (items.len() >= count_min).then_some(items)
        })
    }

    /// Waits until `GET /hooks` lists a feed for `event` that satisfies `predicate`, and returns that feed. A *feed* is
    /// the server's queue of one kind of event for one backend.
    pub fn wait_for_feed(&self, event: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        wait_for(&format!("the expected state of the {event} feed"), HOOK_TIMEOUT, || {
            let state = self.server.api().get("/hooks").json();
            state["feeds"].as_array()?.iter().find(|feed| feed["event"] == event && predicate(feed)).cloned()
        })
    }

    /// Waits until the last error of the feed for `event` contains `expected`.
    pub fn wait_for_error(&self, event: &str, expected: &str) {
        self.wait_for_feed(event, |feed| text(&feed["error"]).contains(expected));
    }

    /// Waits until the server's log contains `expected`.
    pub fn wait_for_log(&self, expected: &str) {
        wait_for(expected, HOOK_TIMEOUT, || self.server.log().contains(expected).then_some(()));
    }

    /// Posts `body` to the server, asserts status 200, and returns the JSON response.
    pub fn post(&self, path: &str, body: Value) -> Value {
        let response = self.server.api().post(path, &body);
        assert_eq!(response.status, 200, "{path} {body}: {response:?}");
        response.json()
    }

    /// Creates a group (channel type 2) with the given members.
    pub fn create_group(&self, id: &str, members: &[&str]) {
        self.post("/channel", json!({"channel_id": id, "channel_type": 2, "subscribers": members}));
    }

    /// Sends "hi" from ann to bob through the HTTP API, and returns the response's `data`. The fields of `changes`
    /// override those of the request.
    pub fn send(&self, changes: Value) -> Value {
        let defaults = json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": base64("hi")});
        self.post("/message/send", with_fields(&defaults, changes))["data"].take()
    }

    /// Logs in over TCP with the token "key".
    pub fn connect(&self, uid: &str, device_flag: u8) -> Connection {
        let login = Login { device_flag, token: "key".into(), ..Login::new(uid) };
        Connection::connect(&self.server.tcp(), &login).unwrap()
    }

    /// Runs `wukongim hooks <args>` against the server, and returns the exit code and output.
    pub fn hooks(&self, args: &str) -> (i32, String) {
        wukongim(&format!("hooks {args} --http {}", self.server.http()), &[])
    }
}

/// Runs `wukongim <args>`, and returns the exit code and the stdout followed by the stderr.
pub fn wukongim(args: &str, env: &[(&str, &str)]) -> (i32, String) {
    let out = Command::new(crate::server_binary()).args(args.split_whitespace()).envs(env.to_vec()).output().unwrap();
    (out.status.code().unwrap(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
}

/// Sends `text` as both the payload and the `client_msg_no`, and returns the SENDACK.
pub fn send_text(client: &mut Connection, to: &str, channel_type: u8, flags: Flags, text: &str) -> SendAck {
    let (client_msg_no, channel_id) = (&text.into(), &to.into());
    client
        .write(&OutgoingMessage {
            client_seq: 1,
            client_msg_no,
            channel_id,
            channel_type,
            flags,
            payload: text.as_bytes(),
        })
        .unwrap();
    next_ack(client)
}

/// Returns the next SENDACK, and discards any events before it.
pub fn next_ack(client: &mut Connection) -> SendAck {
    loop {
        if let Event::SendAck(ack) = client.recv(HOOK_TIMEOUT).unwrap().expect("timed out waiting for a SENDACK") {
            return ack;
        }
    }
}

/// Returns a copy of the JSON `object` with the fields of `changes` added or replaced.
pub fn with_fields(object: &Value, changes: Value) -> Value {
    Value::Object(object.as_object().unwrap().clone().into_iter().chain(changes.as_object().unwrap().clone()).collect())
}

/// Returns the content of a JSON string. Panics for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("expected a JSON string, got {value}"))
}

/// Encodes `text` as standard base64, the format of payloads in the HTTP API.
pub fn base64(text: &str) -> String {
    STANDARD.encode(text)
}

/// Returns the field `name` of each item.
pub fn pluck(items: &[Value], name: &str) -> Vec<Value> {
    items.iter().map(|item| item[name].clone()).collect()
}

/// Checks that webhooks over TLS reach only the backend whose certificate is configured.
///
/// `certify` must write a self-signed `cert.pem` for 127.0.0.1, and its `key.pem`, to the given directory.
pub fn assert_only_trusted_backend_is_called(certify: fn(&Path)) {
    let (trusted_dir, untrusted_dir) = (TempDir::new(), TempDir::new());
    let [trusted, untrusted] = [trusted_dir.path(), untrusted_dir.path()].map(|dir| {
        certify(dir);
        tls::acceptor(dir)
    });
    for protocol in ["http", "grpc"] {
        let mut w = World::new(&format!(
            "--webhook-{protocol}-addr=https://ADDR --webhook-ca-file={}/cert.pem",
            trusted_dir.path().display()
        ));
        let serve_with = |w: &mut World, tls: &TlsAcceptor| {
            w.receiver = None;
            w.receiver = Some(Receiver::start(w.port.number(), w.state.clone(), Some(tls.clone())));
        };
        serve_with(&mut w, &untrusted);
        w.send(json!({}));
        w.wait_for_error(NOTIFY, "no connection: invalid peer certificate");
        assert!(w.calls(NOTIFY).is_empty());
        serve_with(&mut w, &trusted);
        w.wait_for_items(NOTIFY, 1);
    }
}
