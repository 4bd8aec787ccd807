//! The commands, and the books of what a server has acknowledged.

use super::{Api, Options, Server, Stored, TempDir, wait_for};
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

pub const PATIENCE: Duration = Duration::from_secs(120);
pub const GROUPS: usize = 12;

pub fn options() -> Options {
    Options::default().arg("--token-auth").arg("--shards=2")
}

/// An empty repository, and a server with some data.
pub fn begin() -> (Repository, Books, Server) {
    let server = Server::start(options());
    (Repository::folder(), Books::open(&server), server)
}

/// A process that ends with its owner.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct Repository {
    pub dir: TempDir,
    pub place: String,
    pub env: Vec<(&'static str, String)>,
}

impl Repository {
    pub fn folder() -> Self {
        let dir = TempDir::new();
        Self { place: dir.path().join("backups/chat").display().to_string(), dir, env: Vec::new() }
    }

    pub fn path(&self, file: &str) -> PathBuf {
        Path::new(&self.place).join(file)
    }

    /// The repository follows the words of `line`.
    pub fn command(&self, line: &str, dir: Option<&Path>) -> Command {
        let mut command = Command::new(crate::server_binary());
        command.args(line.split(' ')).arg(&self.place).args(dir.map(|dir| format!("--data-dir={}", dir.display())));
        command.env_clear().envs(self.env.clone()).stdin(Stdio::null());
        command
    }

    #[track_caller]
    pub fn does(&self, line: &str, dir: Option<&Path>) -> String {
        run(&mut self.command(line, dir), 0)
    }

    #[track_caller]
    pub fn refuses(&self, line: &str, dir: Option<&Path>, why: &str) {
        says(&run(&mut self.command(line, dir), 1), why);
    }

    #[track_caller]
    pub fn back_up(&self, server: &Server) -> String {
        self.does(&backup(server), None)
    }

    /// A server that runs with the newest backup.
    pub fn restored(&self) -> Server {
        let mut server = Server::new(options());
        self.does("restore", Some(&server.data_dir()));
        says(&self.does("verify", Some(&server.data_dir())), "is equal to it");
        server.launch();
        server
    }

    pub fn holding(&self, text: &str) -> Vec<PathBuf> {
        let holds = |file: &PathBuf| String::from_utf8_lossy(&fs::read(file).unwrap()).contains(text);
        files(&self.path("objects")).into_iter().filter(holds).collect()
    }

    /// The file of the newest backup, and what it says.
    pub fn manifest(&self) -> (PathBuf, Value) {
        let file = files(&self.path("backups")).pop().unwrap();
        let manifest = serde_json::from_str(fs::read_to_string(&file).unwrap().rsplit_once("crc ").unwrap().0);
        (file, manifest.unwrap())
    }
}

pub fn backup(server: &Server) -> String {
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
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {said}");
    said
}

#[track_caller]
pub fn says(said: &str, part: &str) {
    assert!(said.contains(part), "no {part:?} in {said}");
}

pub fn check_data(server: &mut Server) -> String {
    server.kill9();
    run(Command::new(crate::server_binary()).arg("check-data").arg(server.data_dir()), 0)
}

#[track_caller]
pub fn post(api: &Api, path: &str, body: &Value) -> Value {
    let answer = api.post(path, body);
    assert_eq!(answer.status, 200, "{path}: {answer:?}");
    answer.json()
}

pub fn send(api: &Api, group: usize, no: &str, payload: &[u8]) -> Stored {
    let body = json!({"from_uid": "ann", "channel_id": format!("g{group}"), "channel_type": 2, "client_msg_no": no,
        "payload": STANDARD.encode(payload)});
    let sent = &post(api, "/message/send", &body)["data"];
    let (seq, id) = (sent["message_seq"].as_u64().unwrap(), sent["message_id"].as_i64().unwrap());
    assert!(seq > 0, "{sent}");
    Stored { seq, id, client_msg_no: no.to_owned(), from: "ann".to_owned(), payload: payload.to_vec() }
}

/// What was acknowledged: the messages of each group, and who got a token.
#[derive(Clone, Default)]
pub struct Books {
    pub groups: [Vec<Stored>; GROUPS],
    people: Vec<String>,
}

impl Books {
    pub fn open(server: &Server) -> Self {
        let (api, mut books) = (server.api(), Self::default());
        for group in 0..GROUPS {
            post(
                &api,
                "/channel",
                &json!({"channel_id": format!("g{group}"), "channel_type": 2, "subscribers": ["ann", "bob"]}),
            );
        }
        books.round(&api);
        books
    }

    pub fn send(&mut self, api: &Api, group: usize, payload: &[u8]) {
        self.groups[group].push(send(api, group, &wukong_client::fresh::msg_no(), payload));
    }

    /// The token comes last: until something else is written, only the log of its slot has it.
    pub fn round(&mut self, api: &Api) {
        let uid = format!("person{}", self.people.len());
        (0..GROUPS).for_each(|group| self.send(api, group, uid.as_bytes()));
        api.set_token(&uid, &uid, 0);
        self.people.push(uid);
    }

    /// Does `work` while more is written. The books are those of the moment before.
    pub fn under_load(mut self, server: &Server, work: impl FnOnce() + Send) -> Self {
        let (api, so_far) = (server.api(), Mutex::new(None));
        std::thread::scope(|scope| {
            let working = scope.spawn(|| {
                let before = wait_for("a round", PATIENCE, || so_far.lock().unwrap().take());
                work();
                before
            });
            while !working.is_finished() {
                self.round(&api);
                *so_far.lock().unwrap() = Some(self.clone());
            }
            working.join().unwrap()
        })
    }

    /// All is there, and the server goes on from it. The books then have what it holds.
    pub fn check(&mut self, server: &Server) {
        let mut api = server.api();
        for (group, acked) in self.groups.iter_mut().enumerate() {
            let stored = api.log("bob", &format!("g{group}"), 2, 1);
            assert!(stored.starts_with(acked), "group {group}: {} stored, {} acknowledged", stored.len(), acked.len());
            assert_eq!(send(&api, group, &acked[0].client_msg_no, &acked[0].payload), acked[0], "sent again");
            *acked = stored;
        }
        for uid in &self.people {
            let login = Login { token: uid.clone(), device_flag: 0, ..Login::new(uid) };
            assert!(Connection::connect(&server.tcp(), &login).is_ok(), "the token of {uid}");
        }
        let conversations = post(&api, "/conversation/sync", &json!({"uid": "bob", "msg_count": 1}));
        assert_eq!(conversations.as_array().unwrap().len(), GROUPS);
        let newest = self.groups.iter().flatten().map(|message| message.id).max().unwrap();
        self.round(&api);
        for [before, new] in self.groups.iter().map(|group| group.last_chunk().unwrap()) {
            assert_eq!((new.seq, new.id > newest), (before.seq + 1, true));
        }
    }
}
