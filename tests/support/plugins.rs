//! A server with plugins, and people who talk through it.

use super::{Api, HttpResponse, Options, Server, TIMEOUT, process, wait_until};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login, sys};
use wukong_proto::Frame;

/// Fails the test if plugins that are written in Python cannot run.
pub fn require_python() {
    process::require(&["python3", "--version"], "install Python 3 (apt-get install python3)");
}

/// A file that runs probe.py.
pub fn probe_script(no: &str, priority: i32) -> String {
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
        probes.iter().for_each(|(no, priority)| world.install(no, probe_script(no, *priority)));
        probes.iter().for_each(|(no, _)| world.wait_until_running(no));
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
    pub fn plugin_info(&self, no: &str) -> Value {
        let all = self.api.get("/plugins").json();
        all.as_array().unwrap().iter().find(|row| row["no"] == no).cloned().unwrap_or_default()
    }

    pub fn wait_until_running(&self, no: &str) {
        wait_until(&format!("{no} to run"), || self.plugin_info(no)["status"] == 1);
    }

    pub fn wait_for_log(&self, text: &str) {
        wait_until(text, || self.server.log().contains(text));
    }

    /// Keeps a probe that ends from coming back, until the result is called.
    pub fn block_restart(&self, no: &str) -> impl FnOnce() + use<> {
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

    pub fn probe_observed(&self, no: &str, key: &str) -> Value {
        self.api.get(&format!("/plugins/{no}/seen")).json()[key].clone()
    }

    /// Has the probe `a` call the server, and picks values from the answer by their field numbers.
    pub fn call(&self, path: &str, fields: Value, pick: &str) -> HttpResponse {
        self.api.post(&format!("/plugins/a/call?path={path}&pick={pick}"), &fields)
    }

    pub fn post_ok(&self, path: &str, body: Value) {
        let response = self.api.post(path, &body);
        assert_eq!(response.status, 200, "{path}: {response:?}");
    }

    pub fn bind(&self, no: &str, uid: &str) {
        self.post_ok("/plugin/bind", json!({"plugin_no": no, "uid": uid}));
    }

    pub fn configure(&self, no: &str, config: Value) -> u16 {
        self.api.post(&format!("/pluginconfig/{no}"), &json!({"node_id": 1001, "config": config})).status
    }

    /// A back end sends for ann to the group `g`, unless `more` says otherwise.
    pub fn send_via_api(&self, payload: &str, overrides: Value) {
        let mut body =
            json!({"from_uid": "ann", "channel_id": "g", "channel_type": 2, "payload": STANDARD.encode(payload)});
        body.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
        let response = self.api.post("/message/send", &body);
        assert_eq!(response.json()["reason"], 1, "{response:?}");
    }

    /// The payloads between ann and bob.
    pub fn history(&self) -> Vec<String> {
        self.server
            .api()
            .person_messages("ann", "bob", 1)
            .into_iter()
            .map(|m| String::from_utf8(m.payload).unwrap())
            .collect()
    }

    pub fn connect(&self, uid: &str) -> ChatClient {
        ChatClient {
            client: Connection::connect(&self.server.tcp(), &Login::new(uid)).unwrap(),
            buffered: VecDeque::new(),
        }
    }
}

pub struct ChatClient {
    client: Connection,
    /// What came while something else was waited for.
    buffered: VecDeque<Event>,
}

impl ChatClient {
    fn next<T>(&mut self, pick: impl Fn(&Event) -> Option<T>) -> T {
        loop {
            if let Some((index, found)) =
                self.buffered.iter().enumerate().find_map(|(index, event)| Some((index, pick(event)?)))
            {
                self.buffered.remove(index);
                return found;
            }
            self.buffered.push_back(self.client.recv(TIMEOUT).unwrap().expect("something comes"));
        }
    }

    pub fn send_to(&mut self, to: &str, payload: &str) {
        self.client.send(to, 1, &sys::new_msg_no(), payload.as_bytes()).unwrap();
    }

    /// Of the next SENDACK.
    pub fn next_ack_reason(&mut self) -> u8 {
        self.next(|event| if let Event::SendAck(ack) = event { Some(ack.reason.0) } else { None })
    }

    /// To bob.
    pub fn send_to_bob(&mut self, payload: &str) -> u8 {
        self.send_to("bob", payload);
        self.next_ack_reason()
    }

    /// Sender and `content` of the next message.
    pub fn next_message(&mut self) -> Value {
        let recv = self.next(|event| if let Event::Recv(recv) = event { Some(recv.clone()) } else { None });
        json!([recv.from_uid.as_str(), serde_json::from_slice::<Value>(&recv.payload).unwrap()["content"]])
    }

    /// The payload of the next event, which must be of this kind.
    pub fn next_event(&mut self, kind: &str) -> Value {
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
