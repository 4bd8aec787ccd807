//! The commands, and the books of what a server has acknowledged.

use super::{Api, Options, Server, StoredMessage, TempDir, wait_for};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;
use wukong_client::Login;
use wukong_client::blocking::Connection;

pub const BACKUP_TIMEOUT: Duration = Duration::from_secs(120);
pub const GROUPS: usize = 12;

pub fn options() -> Options {
    Options::default().arg("--token-auth").arg("--shards=2")
}

/// An empty repository, and a server with some data.
pub fn setup() -> (Repository, ExpectedState, Server) {
    let server = Server::start(options());
    (Repository::local(), ExpectedState::populate(&server), server)
}

/// A process that ends with its owner.
pub struct ChildGuard(pub Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct Repository {
    pub dir: TempDir,
    pub location: String,
    pub env: Vec<(&'static str, String)>,
}

impl Repository {
    pub fn local() -> Self {
        let dir = TempDir::new();
        Self { location: dir.path().join("backups/chat").display().to_string(), dir, env: Vec::new() }
    }

    pub fn path(&self, file: &str) -> PathBuf {
        Path::new(&self.location).join(file)
    }

    /// The repository follows the words of `line`.
    pub fn command(&self, line: &str, dir: Option<&Path>) -> Command {
        let mut command = Command::new(crate::server_binary());
        command.args(line.split(' ')).arg(&self.location).args(dir.map(|dir| format!("--data-dir={}", dir.display())));
        command.env_clear().envs(self.env.clone()).stdin(Stdio::null());
        command
    }

    #[track_caller]
    pub fn run_ok(&self, line: &str, dir: Option<&Path>) -> String {
        run(&mut self.command(line, dir), 0)
    }

    #[track_caller]
    pub fn assert_fails(&self, line: &str, dir: Option<&Path>, reason: &str) {
        assert_contains(&run(&mut self.command(line, dir), 1), reason);
    }

    #[track_caller]
    pub fn back_up(&self, server: &Server) -> String {
        self.run_ok(&backup_command(server), None)
    }

    /// A server that runs with the newest backup.
    pub fn restore(&self) -> Server {
        let mut server = Server::new(options());
        self.run_ok("restore", Some(&server.data_dir()));
        assert_contains(&self.run_ok("verify", Some(&server.data_dir())), "is equal to it");
        server.launch();
        server
    }

    pub fn objects_containing(&self, text: &str) -> Vec<PathBuf> {
        let contains = |file: &PathBuf| String::from_utf8_lossy(&fs::read(file).unwrap()).contains(text);
        files(&self.path("objects")).into_iter().filter(contains).collect()
    }

    /// The file of the newest backup, and what it says.
    pub fn manifest(&self) -> (PathBuf, Value) {
        let file = files(&self.path("backups")).pop().unwrap();
        let manifest = serde_json::from_str(fs::read_to_string(&file).unwrap().rsplit_once("crc ").unwrap().0);
        (file, manifest.unwrap())
    }
}

pub fn backup_command(server: &Server) -> String {
    format!("backup --http {}", server.http())
}

pub fn files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::from_iter(fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()));
    files.sort();
    files
}

#[track_caller]
pub fn run(command: &mut Command, code: i32) -> String {
    let output = command.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {printed}");
    printed
}

#[track_caller]
pub fn assert_contains(printed: &str, part: &str) {
    assert!(printed.contains(part), "no {part:?} in {printed}");
}

pub fn check_data(server: &mut Server) -> String {
    server.kill9();
    run(Command::new(crate::server_binary()).arg("check-data").arg(server.data_dir()), 0)
}

#[track_caller]
pub fn post(api: &Api, path: &str, body: &Value) -> Value {
    let response = api.post(path, body);
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.json()
}

pub fn send(api: &Api, group: usize, msg_no: &str, payload: &[u8]) -> StoredMessage {
    let body = json!({"from_uid": "ann", "channel_id": format!("g{group}"), "channel_type": 2, "client_msg_no": msg_no,
        "payload": STANDARD.encode(payload)});
    let sent = &post(api, "/message/send", &body)["data"];
    let (seq, id) = (sent["message_seq"].as_u64().unwrap(), sent["message_id"].as_i64().unwrap());
    assert!(seq > 0, "{sent}");
    StoredMessage { seq, id, client_msg_no: msg_no.to_owned(), from: "ann".to_owned(), payload: payload.to_vec() }
}

/// What was acknowledged: the messages of each group, and who got a token.
#[derive(Clone, Default)]
pub struct ExpectedState {
    pub groups: [Vec<StoredMessage>; GROUPS],
    users: Vec<String>,
}

impl ExpectedState {
    pub fn populate(server: &Server) -> Self {
        let (api, mut expected) = (server.api(), Self::default());
        for group in 0..GROUPS {
            post(
                &api,
                "/channel",
                &json!({"channel_id": format!("g{group}"), "channel_type": 2, "subscribers": ["ann", "bob"]}),
            );
        }
        expected.write_round(&api);
        expected
    }

    pub fn send(&mut self, api: &Api, group: usize, payload: &[u8]) {
        self.groups[group].push(send(api, group, &wukong_client::sys::new_msg_no(), payload));
    }

    /// The token comes last: until something else is written, only the log of its slot has it.
    pub fn write_round(&mut self, api: &Api) {
        let uid = format!("person{}", self.users.len());
        (0..GROUPS).for_each(|group| self.send(api, group, uid.as_bytes()));
        api.set_token(&uid, &uid, 0);
        self.users.push(uid);
    }

    /// Does `work` while more is written. The books are those of the moment before.
    pub fn under_load(mut self, server: &Server, work: impl FnOnce() + Send) -> Self {
        let (api, latest) = (server.api(), Mutex::new(None));
        std::thread::scope(|scope| {
            let worker = scope.spawn(|| {
                let before = wait_for("a round", BACKUP_TIMEOUT, || latest.lock().unwrap().take());
                work();
                before
            });
            while !worker.is_finished() {
                self.write_round(&api);
                *latest.lock().unwrap() = Some(self.clone());
            }
            worker.join().unwrap()
        })
    }

    /// All is there, and the server goes on from it. The books then have what it holds.
    pub fn check(&mut self, server: &Server) {
        let mut api = server.api();
        for (group, acked) in self.groups.iter_mut().enumerate() {
            let stored = api.channel_messages("bob", &format!("g{group}"), 2, 1);
            assert!(stored.starts_with(acked), "group {group}: {} stored, {} acknowledged", stored.len(), acked.len());
            assert_eq!(send(&api, group, &acked[0].client_msg_no, &acked[0].payload), acked[0], "sent again");
            *acked = stored;
        }
        for uid in &self.users {
            let login = Login { token: uid.clone(), device_flag: 0, ..Login::new(uid) };
            assert!(Connection::connect(&server.tcp(), &login).is_ok(), "the token of {uid}");
        }
        let conversations = post(&api, "/conversation/sync", &json!({"uid": "bob", "msg_count": 1}));
        assert_eq!(conversations.as_array().unwrap().len(), GROUPS);
        let newest = self.groups.iter().flatten().map(|message| message.id).max().unwrap();
        self.write_round(&api);
        for [before, new] in self.groups.iter().map(|group| group.last_chunk().unwrap()) {
            assert_eq!((new.seq, new.id > newest), (before.seq + 1, true));
        }
    }
}
