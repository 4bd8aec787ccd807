//! Helpers for the plugin tests: a server with probe plugins, and chat clients.
//!
//! A probe is an instance of `tests/external/plugins/probe.py`. It records the calls that it receives and acts on
//! commands in message payloads. The parameter `no` is a plugin number, which is upstream's term for a plugin's id.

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

/// Fails the test if Python, which the probes need, is not installed.
pub fn require_python() {
    process::require(&["python3", "--version"], "install Python 3 (apt-get install python3)");
}

/// Returns the source of an executable script that runs a probe with the given plugin number and priority.
pub fn probe_script(no: &str, priority: i32) -> String {
    require_python();
    let folders = ["docs", "tests/external/plugins"].map(|folder| crate::workspace_root().join(folder));
    format!(
        "#!/usr/bin/env python3\nimport sys\nsys.dont_write_bytecode = True\nsys.path += {folders:?}\n\
         import probe\nprobe.main({no:?}, {priority})\n"
    )
}

/// A server for plugin tests.
pub struct World {
    /// The server under test.
    pub server: Server,
    /// A client for the server's HTTP API.
    pub api: Api,
}

impl World {
    /// Starts a server, installs one probe for each pair of plugin number and priority, and waits until all are
    /// running.
    pub fn start(options: Options, probes: &[(&str, i32)]) -> World {
        // On a busy host, a plugin may need longer than the default timeout.
        let server = Server::start(options.env("WK_SHARDS", "2").env("WK_PLUGIN_TIMEOUT", "3s"));
        let world = World { api: server.api(), server };
        probes.iter().for_each(|(no, priority)| world.install(no, probe_script(no, *priority)));
        probes.iter().for_each(|(no, _)| world.wait_until_running(no));
        world
    }

    /// Returns the path of the executable of the plugin `name`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.server.dir().join(format!("plugins/{name}.wkp"))
    }

    /// Writes `content` as the executable of the plugin `name`. The server finds and starts it.
    pub fn install(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.server.dir().join("plugins")).unwrap();
        fs::write(self.file(name), content).unwrap();
        fs::set_permissions(self.file(name), Permissions::from_mode(0o700)).unwrap();
    }

    /// Returns the plugin's entry in `GET /plugins`, or null if there is none.
    pub fn plugin_info(&self, no: &str) -> Value {
        let all = self.api.get("/plugins").json();
        all.as_array().unwrap().iter().find(|row| row["no"] == no).cloned().unwrap_or_default()
    }

    /// Waits until `GET /plugins` reports that the plugin is running.
    pub fn wait_until_running(&self, no: &str) {
        wait_until(&format!("{no} to run"), || self.plugin_info(no)["status"] == 1);
    }

    /// Waits until the server's log contains `text`.
    pub fn wait_for_log(&self, text: &str) {
        wait_until(text, || self.server.log().contains(text));
    }

    /// Makes every restart of a probe fail until the returned closure is called.
    pub fn block_restart(&self, no: &str) -> impl FnOnce() + use<> {
        // A probe exits at startup if it cannot open its pid file, so replace that file with a directory.
        let pids = self.file(no).with_extension("pids");
        fs::remove_file(&pids).unwrap();
        fs::create_dir(&pids).unwrap();
        move || fs::remove_dir(pids).unwrap()
    }

    /// Returns how many processes of a probe have been started, and how many of them are still alive.
    pub fn processes(&self, no: &str) -> (usize, usize) {
        let pids = fs::read_to_string(self.file(no).with_extension("pids")).unwrap_or_default();
        (pids.lines().count(), pids.lines().filter(|pid| process::is_alive(pid)).count())
    }

    /// Returns the field `key` of the probe's `/seen` response, which lists the calls that the probe has received.
    pub fn probe_observed(&self, no: &str, key: &str) -> Value {
        self.api.get(&format!("/plugins/{no}/seen")).json()[key].clone()
    }

    /// Makes the probe `a` call the server's RPC `path`. `fields` is the request: a JSON object whose keys are protobuf
    /// field numbers.
    ///
    /// `pick` selects a nested field of the RPC result by its field numbers, separated by dots. The HTTP response
    /// contains the values of that field.
    pub fn call(&self, path: &str, fields: Value, pick: &str) -> HttpResponse {
        self.api.post(&format!("/plugins/a/call?path={path}&pick={pick}"), &fields)
    }

    /// Posts `body` and asserts status 200.
    pub fn post_ok(&self, path: &str, body: Value) {
        let response = self.api.post(path, &body);
        assert_eq!(response.status, 200, "{path}: {response:?}");
    }

    /// Binds the user `uid` to the plugin, which makes that user a bot.
    pub fn bind(&self, no: &str, uid: &str) {
        self.post_ok("/plugin/bind", json!({"plugin_no": no, "uid": uid}));
    }

    /// Sets the plugin's configuration, and returns the HTTP status.
    pub fn configure(&self, no: &str, config: Value) -> u16 {
        self.api.post(&format!("/pluginconfig/{no}"), &json!({"node_id": 1001, "config": config})).status
    }

    /// Sends a message from ann to the group `g` through the HTTP API. The fields of `overrides` replace those of the
    /// request.
    pub fn send_via_api(&self, payload: &str, overrides: Value) {
        let mut body =
            json!({"from_uid": "ann", "channel_id": "g", "channel_type": 2, "payload": STANDARD.encode(payload)});
        body.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
        let response = self.api.post("/message/send", &body);
        assert_eq!(response.json()["reason"], 1, "{response:?}");
    }

    /// Returns the payloads of all stored messages between ann and bob.
    pub fn history(&self) -> Vec<String> {
        self.server
            .api()
            .person_messages("ann", "bob", 1)
            .into_iter()
            .map(|m| String::from_utf8(m.payload).unwrap())
            .collect()
    }

    /// Logs in over TCP.
    pub fn connect(&self, uid: &str) -> ChatClient {
        ChatClient {
            client: Connection::connect(&self.server.tcp(), &Login::new(uid)).unwrap(),
            buffered: VecDeque::new(),
        }
    }
}

/// A client connection on which a test can wait for one kind of event without losing the others.
pub struct ChatClient {
    client: Connection,
    /// Events that arrived while the test was waiting for a different kind.
    buffered: VecDeque<Event>,
}

impl ChatClient {
    /// Removes the first event for which `pick` returns `Some`, and returns that value. Reads more events as needed.
    fn next<T>(&mut self, pick: impl Fn(&Event) -> Option<T>) -> T {
        loop {
            if let Some((index, found)) =
                self.buffered.iter().enumerate().find_map(|(index, event)| Some((index, pick(event)?)))
            {
                self.buffered.remove(index);
                return found;
            }
            self.buffered.push_back(self.client.recv(TIMEOUT).unwrap().expect("timed out waiting for an event"));
        }
    }

    /// Sends a message to the user `to` without waiting for the SENDACK.
    pub fn send_to(&mut self, to: &str, payload: &str) {
        self.client.send(to, 1, &sys::new_msg_no(), payload.as_bytes()).unwrap();
    }

    /// Returns the reason code of the next SENDACK.
    pub fn next_ack_reason(&mut self) -> u8 {
        self.next(|event| if let Event::SendAck(ack) = event { Some(ack.reason.0) } else { None })
    }

    /// Sends a message to bob and returns the reason code of the SENDACK.
    pub fn send_to_bob(&mut self, payload: &str) -> u8 {
        self.send_to("bob", payload);
        self.next_ack_reason()
    }

    /// Returns the next received message as the JSON array `[sender, content]`.
    pub fn next_message(&mut self) -> Value {
        let recv = self.next(|event| if let Event::Recv(recv) = event { Some(recv.clone()) } else { None });
        json!([recv.from_uid.as_str(), serde_json::from_slice::<Value>(&recv.payload).unwrap()["content"]])
    }

    /// Returns the payload of the next EVENT frame, and asserts that the event has the given kind.
    pub fn next_event(&mut self, kind: &str) -> Value {
        let event =
            self.next(|event| if let Event::Other(Frame::Event(event)) = event { Some(event.clone()) } else { None });
        assert_eq!(event.kind, kind);
        serde_json::from_slice::<Value>(&event.data).unwrap()["payload"].clone()
    }
}

/// Returns the JSON payload of a text message.
pub fn text(content: &str) -> String {
    json!({"type": 1, "content": content}).to_string()
}
