//! A server with plugins, and people who talk through it.

use super::{Answer, Api, Options, Server, TIMEOUT, process, until};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login, fresh};
use wukong_proto::Frame;

/// Fails the test if plugins that are written in Python cannot run.
pub fn require_python() {
    process::require(&["python3", "--version"], "install Python 3 (apt-get install python3)");
}

/// A file that runs probe.py.
pub fn probe(no: &str, priority: i32) -> String {
    require_python();
    let folders = ["docs", "tests/external/plugins"].map(|folder| crate::workspace_root().join(folder));
    format!(
        "#!/usr/bin/env python3\nimport sys\nsys.dont_write_bytecode = True\nsys.path += {folders:?}\n\
         import probe\nprobe.main({no:?}, {priority})\n"
    )
}

pub struct World {
    pub server: Server,
    pub api: Api,
}

impl World {
    /// With running probes of these numbers and priorities.
    pub fn start(options: Options, probes: &[(&str, i32)]) -> World {
        // On a busy machine a plugin may take longer than the default.
        let server = Server::start(options.env("WK_SHARDS", "2").env("WK_PLUGIN_TIMEOUT", "3s"));
        let world = World { api: server.api(), server };
        probes.iter().for_each(|(no, priority)| world.install(no, probe(no, *priority)));
        probes.iter().for_each(|(no, _)| world.runs(no));
        world
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.server.dir().join(format!("plugins/{name}.wkp"))
    }

    pub fn install(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.server.dir().join("plugins")).unwrap();
        fs::write(self.file(name), content).unwrap();
        fs::set_permissions(self.file(name), Permissions::from_mode(0o700)).unwrap();
    }

    /// Its row of GET /plugins, or null.
    pub fn row(&self, no: &str) -> Value {
        let all = self.api.get("/plugins").json();
        all.as_array().unwrap().iter().find(|row| row["no"] == no).cloned().unwrap_or_default()
    }

    pub fn runs(&self, no: &str) {
        until(&format!("{no} to run"), || self.row(no)["status"] == 1);
    }

    pub fn logs(&self, text: &str) {
        until(text, || self.server.log().contains(text));
    }

    /// Keeps a probe that ends from coming back, until the result is called.
    pub fn hold_back(&self, no: &str) -> impl FnOnce() + use<> {
        let pids = self.file(no).with_extension("pids");
        fs::remove_file(&pids).unwrap();
        fs::create_dir(&pids).unwrap();
        move || fs::remove_dir(pids).unwrap()
    }

    /// How many processes of a probe were started, and how many of them live.
    pub fn processes(&self, no: &str) -> (usize, usize) {
        let pids = fs::read_to_string(self.file(no).with_extension("pids")).unwrap_or_default();
        (pids.lines().count(), pids.lines().filter(|pid| process::is_alive(pid)).count())
    }

    pub fn seen(&self, no: &str, what: &str) -> Value {
        self.api.get(&format!("/plugins/{no}/seen")).json()[what].clone()
    }

    /// Has the probe `a` call the server, and picks values from the answer by their field numbers.
    pub fn call(&self, path: &str, fields: Value, pick: &str) -> Answer {
        self.api.post(&format!("/plugins/a/call?path={path}&pick={pick}"), &fields)
    }

    pub fn ok(&self, path: &str, body: Value) {
        let answer = self.api.post(path, &body);
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
    }

    pub fn bind(&self, no: &str, uid: &str) {
        self.ok("/plugin/bind", json!({"plugin_no": no, "uid": uid}));
    }

    pub fn configure(&self, no: &str, config: Value) -> u16 {
        self.api.post(&format!("/pluginconfig/{no}"), &json!({"node_id": 1001, "config": config})).status
    }

    /// A back end sends for ann to the group `g`, unless `more` says otherwise.
    pub fn post(&self, payload: &str, more: Value) {
        let mut body =
            json!({"from_uid": "ann", "channel_id": "g", "channel_type": 2, "payload": STANDARD.encode(payload)});
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let answer = self.api.post("/message/send", &body);
        assert_eq!(answer.json()["reason"], 1, "{answer:?}");
    }

    /// The payloads between ann and bob.
    pub fn history(&self) -> Vec<String> {
        self.server.api().channel("ann", "bob", 1).into_iter().map(|m| String::from_utf8(m.payload).unwrap()).collect()
    }

    pub fn person(&self, uid: &str) -> Person {
        Person { client: Connection::connect(&self.server.tcp(), &Login::new(uid)).unwrap(), early: VecDeque::new() }
    }
}

pub struct Person {
    client: Connection,
    /// What came while something else was waited for.
    early: VecDeque<Event>,
}

impl Person {
    fn next<T>(&mut self, pick: impl Fn(&Event) -> Option<T>) -> T {
        loop {
            if let Some((at, found)) = self.early.iter().enumerate().find_map(|(at, event)| Some((at, pick(event)?))) {
                self.early.remove(at);
                return found;
            }
            self.early.push_back(self.client.recv(TIMEOUT).unwrap().expect("something comes"));
        }
    }

    pub fn write(&mut self, to: &str, payload: &str) {
        self.client.send(to, 1, &fresh::msg_no(), payload.as_bytes()).unwrap();
    }

    /// Of the next SENDACK.
    pub fn reason(&mut self) -> u8 {
        self.next(|event| if let Event::SendAck(ack) = event { Some(ack.reason.0) } else { None })
    }

    /// To bob.
    pub fn say(&mut self, payload: &str) -> u8 {
        self.write("bob", payload);
        self.reason()
    }

    /// Sender and `content` of the next message.
    pub fn message(&mut self) -> Value {
        let recv = self.next(|event| if let Event::Recv(recv) = event { Some(recv.clone()) } else { None });
        json!([recv.from_uid.as_str(), serde_json::from_slice::<Value>(&recv.payload).unwrap()["content"]])
    }

    /// The payload of the next event, which must be of this kind.
    pub fn event(&mut self, kind: &str) -> Value {
        let event =
            self.next(|event| if let Event::Other(Frame::Event(event)) = event { Some(event.clone()) } else { None });
        assert_eq!(event.kind, kind);
        serde_json::from_slice::<Value>(&event.data).unwrap()["payload"].clone()
    }
}

/// The payload of a text message.
pub fn text(content: &str) -> String {
    json!({"type": 1, "content": content}).to_string()
}
