//! A server with a back end, and what the tests of hooks do with the two.

pub mod cluster;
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

/// What has not happened after this never will.
pub const HOOK_TIMEOUT: Duration = Duration::from_secs(60);
pub const NOTIFY: &str = "msg.notify";
pub const OFFLINE: &str = "msg.offline";
pub const STATUS: &str = "user.onlinestatus";
pub const HTTP: &str = "--webhook-http-addr=http://ADDR/hook";
pub const GRPC: &str = "--webhook-grpc-addr=ADDR";

/// A server with these options, in which `ADDR` stands for the back end.
pub fn server(options: &str, backend: &Port) -> Server {
    let options = options.replace("ADDR", &format!("127.0.0.1:{}", backend.number()));
    let fast =
        Options::default().env("WK_WEBHOOK_MAXBACKOFF", "100ms").env("WK_WEBHOOK_MSGNOTIFYEVENTPUSHINTERVAL", "20ms");
    Server::start(options.split_whitespace().fold(fast.env("WK_SHARDS", "2"), Options::arg))
}

pub struct World {
    pub server: Server,
    /// `None`: connections are refused.
    pub receiver: Option<Receiver>,
    pub state: SharedState,
    pub port: Port,
}

impl World {
    pub fn new(options: &str) -> Self {
        let (port, state) = (Port::claim(), shared_state(|_| OK));
        let receiver = Some(Receiver::start(port.number(), state.clone(), None));
        Self { server: server(options, &port), receiver, state, port }
    }

    /// The back end starts anew.
    pub fn restart_receiver(&mut self) {
        self.receiver = None;
        self.receiver = Some(Receiver::start(self.port.number(), self.state.clone(), None));
    }

    pub fn respond_with(&self, rule: impl FnMut(&Call) -> Reply + Send + 'static) {
        self.state.lock().unwrap().handler = Box::new(rule);
    }

    pub fn calls(&self, event: &str) -> Vec<Call> {
        self.state.lock().unwrap().calls.iter().filter(|call| call.event == event).cloned().collect()
    }

    /// All items of this event that the back end accepted, as soon as they are so many.
    pub fn wait_for_items(&self, event: &str, count_min: usize) -> Vec<Value> {
        wait_for(&format!("{count_min} of {event}"), HOOK_TIMEOUT, || {
            let items: Vec<Value> = self.calls(event).iter().filter(|c| c.accepted).flat_map(Call::items).collect();
            (items.len() >= count_min).then_some(items)
        })
    }

    /// What /hooks says of an event, as soon as it is as wanted.
    pub fn wait_for_feed(&self, event: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        wait_for(&format!("a state of {event}"), HOOK_TIMEOUT, || {
            let state = self.server.api().get("/hooks").json();
            state["feeds"].as_array()?.iter().find(|feed| feed["event"] == event && predicate(feed)).cloned()
        })
    }

    /// Waits until the last call of an event has failed with these words.
    pub fn wait_for_error(&self, event: &str, expected: &str) {
        self.wait_for_feed(event, |feed| text(&feed["error"]).contains(expected));
    }

    pub fn wait_for_log(&self, expected: &str) {
        wait_for(expected, HOOK_TIMEOUT, || self.server.log().contains(expected).then_some(()));
    }

    pub fn post(&self, path: &str, body: Value) -> Value {
        let response = self.server.api().post(path, &body);
        assert_eq!(response.status, 200, "{path} {body}: {response:?}");
        response.json()
    }

    pub fn create_group(&self, id: &str, members: &[&str]) {
        self.post("/channel", json!({"channel_id": id, "channel_type": 2, "subscribers": members}));
    }

    /// Sends by the API: "hi" from ann to bob, but for what `changes` say.
    pub fn send(&self, changes: Value) -> Value {
        let defaults = json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": base64("hi")});
        self.post("/message/send", with_fields(&defaults, changes))["data"].take()
    }

    pub fn connect(&self, uid: &str, device_flag: u8) -> Connection {
        let login = Login { device_flag, token: "key".into(), ..Login::new(uid) };
        Connection::connect(&self.server.tcp(), &login).unwrap()
    }

    /// `wukongim hooks` with these words.
    pub fn hooks(&self, args: &str) -> (i32, String) {
        wukongim(&format!("hooks {args} --http {}", self.server.http()), &[])
    }
}

/// The exit code of a command, and all that it printed.
pub fn wukongim(args: &str, env: &[(&str, &str)]) -> (i32, String) {
    let out = Command::new(crate::server_binary()).args(args.split_whitespace()).envs(env.to_vec()).output().unwrap();
    (out.status.code().unwrap(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
}

/// A SEND whose `client_msg_no` is its payload.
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

pub fn next_ack(client: &mut Connection) -> SendAck {
    loop {
        if let Event::SendAck(ack) = client.recv(HOOK_TIMEOUT).unwrap().expect("a SENDACK") {
            return ack;
        }
    }
}

pub fn with_fields(object: &Value, changes: Value) -> Value {
    Value::Object(object.as_object().unwrap().clone().into_iter().chain(changes.as_object().unwrap().clone()).collect())
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("no text: {value}"))
}

pub fn base64(text: &str) -> String {
    STANDARD.encode(text)
}

/// One member of each item.
pub fn pluck(items: &[Value], name: &str) -> Vec<Value> {
    items.iter().map(|item| item[name].clone()).collect()
}

/// Checks that webhooks over TLS reach only the backend whose certificate is configured. `certify` writes a self-signed
/// `cert.pem` for 127.0.0.1 and its `key.pem` to a folder.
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
