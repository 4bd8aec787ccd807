//! Helpers for the backup tests: they run the backup commands, and track the data that a restored server must have.
//!
//! A *repository* is the directory or S3 location that holds backups. It has one *manifest* for each backup, and the
//! *object* files with the data.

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

/// Timeout for each wait in a backup test.
pub const BACKUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of test groups. Their ids are `g0`, `g1` and so on.
pub const GROUPS: usize = 12;

/// Returns the server options for backup tests: token authentication and two shards.
pub fn options() -> Options {
    Options::default().arg("--token-auth").arg("--shards=2")
}

/// Creates an empty repository and starts a server with some data.
pub fn setup() -> (Repository, ExpectedState, Server) {
    let server = Server::start(options());
    (Repository::local(), ExpectedState::populate(&server), server)
}

/// A child process that is killed on drop.
pub struct ChildGuard(pub Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A backup repository, with methods that run commands against it.
pub struct Repository {
    /// A temporary directory for the test's files. A local repository is stored in it too.
    pub dir: TempDir,
    /// The repository argument of the commands: a path or an `s3://` URL.
    pub location: String,
    /// The environment variables of the commands. The commands inherit no others.
    pub env: Vec<(&'static str, String)>,
}

impl Repository {
    /// Returns an empty repository in a new temporary directory.
    pub fn local() -> Self {
        let dir = TempDir::new();
        Self { location: dir.path().join("backups/chat").display().to_string(), dir, env: Vec::new() }
    }

    /// Returns the path of `file` in a local repository.
    pub fn path(&self, file: &str) -> PathBuf {
        Path::new(&self.location).join(file)
    }

    /// Builds the command `wukongim <line> <location>`, where `line` is a subcommand with its space-separated
    /// arguments. Adds `--data-dir` if `dir` is given.
    pub fn command(&self, line: &str, dir: Option<&Path>) -> Command {
        let mut command = Command::new(crate::server_binary());
        command.args(line.split(' ')).arg(&self.location).args(dir.map(|dir| format!("--data-dir={}", dir.display())));
        command.env_clear().envs(self.env.clone()).stdin(Stdio::null());
        command
    }

    /// Runs [`Self::command`], asserts that it succeeds, and returns its output.
    #[track_caller]
    pub fn run_ok(&self, line: &str, dir: Option<&Path>) -> String {
        run(&mut self.command(line, dir), 0)
    }

    /// Runs [`Self::command`], and asserts that it exits with code 1 and prints `reason`.
    #[track_caller]
    pub fn assert_fails(&self, line: &str, dir: Option<&Path>, reason: &str) {
        assert_contains(&run(&mut self.command(line, dir), 1), reason);
    }

    /// Backs up `server` and returns the command's output.
    #[track_caller]
    pub fn back_up(&self, server: &Server) -> String {
        self.run_ok(&backup_command(server), None)
    }

    /// Restores the newest backup, verifies the restored directory, and starts a server on it.
    pub fn restore(&self) -> Server {
        let mut server = Server::new(options());
        self.run_ok("restore --seq-skip 1000", Some(&server.data_dir()));
        assert_contains(&self.run_ok("verify", Some(&server.data_dir())), "matches it");
        server.launch();
        server
    }

    /// Returns the object files of a local repository that contain `text`, without their copies. Asserts that no other
    /// copy contains `text`.
    pub fn objects_containing(&self, text: &str) -> Vec<PathBuf> {
        let contains = |file: &PathBuf| String::from_utf8_lossy(&fs::read(file).unwrap()).contains(text);
        let objects = Vec::from_iter(files(&self.path("objects")).into_iter().filter(contains));
        for copy in files(&self.path("copies")).into_iter().filter(contains) {
            assert!(objects.iter().any(|object| object.file_name() == copy.file_name()), "{copy:?} has no original");
        }
        objects
    }

    /// Returns the object names of the slot that holds the channel `channel_id` in the newest backup of a local,
    /// unencrypted repository.
    pub fn slot_objects(&self, channel_id: &str) -> SlotObjects {
        let reference = &self.manifest().1["slots"][usize::from(slot_of(channel_id))];
        let catalog = reference["name"].as_str().unwrap().to_owned();
        let compressed = fs::read(self.path("objects").join(&catalog)).unwrap();
        let mut content = vec![0; reference["unpacked"].as_u64().unwrap() as usize];
        lz4_flex::block::decompress_into(&compressed, &mut content).unwrap();
        // In a catalog, each name follows its length, 64. The tables come first, then the messages and runs of each
        // pack. Only messages have no copy.
        let names = content.windows(65).filter(|w| w[0] == 64 && w[1..].iter().all(u8::is_ascii_hexdigit));
        let mut tables = Vec::from_iter(names.map(|w| String::from_utf8_lossy(&w[1..]).into_owned()));
        let first_pack = tables.iter().position(|name| !self.path("copies").join(name).exists());
        let packs = tables.split_off(first_pack.unwrap_or(tables.len()));
        SlotObjects { catalog, tables, packs: packs.chunks(2).map(|pack| [pack[0].clone(), pack[1].clone()]).collect() }
    }

    /// Returns the path and the parsed content of the newest manifest.
    pub fn manifest(&self) -> (PathBuf, Value) {
        let file = files(&self.path("backups")).pop().unwrap();
        let manifest = serde_json::from_str(fs::read_to_string(&file).unwrap().rsplit_once("crc ").unwrap().0);
        (file, manifest.unwrap())
    }
}

/// The names of one slot's objects in a backup.
pub struct SlotObjects {
    /// The object that lists the other objects.
    pub catalog: String,
    /// The objects that hold the slot's rows, in row order.
    pub tables: Vec<String>,
    /// The two objects of each pack: its messages, and the list of their channels and seqs.
    pub packs: Vec<[String; 2]>,
}

/// Returns the CRC-32 of `bytes`.
pub fn crc32(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes)
}

/// Returns the slot of a uid or channel id.
pub fn slot_of(id: &str) -> u16 {
    (crc32(id.as_bytes()) % 64) as u16
}

/// Inverts one bit of `file`.
pub fn flip_bit(file: &Path) {
    let mut content = fs::read(file).unwrap();
    content[2] ^= 1;
    fs::write(file, content).unwrap();
}

/// Returns the arguments that back up `server`, without the repository.
pub fn backup_command(server: &Server) -> String {
    format!("backup --http {}", server.http())
}

/// Returns the paths of the entries in `folder`, sorted.
pub fn files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::from_iter(fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()));
    files.sort();
    files
}

/// Runs `command`, asserts that it exits with `code`, and returns its stdout followed by its stderr.
#[track_caller]
pub fn run(command: &mut Command, code: i32) -> String {
    let output = command.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {printed}");
    printed
}

/// Asserts that `printed` contains `part`, and shows both on failure.
#[track_caller]
pub fn assert_contains(printed: &str, part: &str) {
    assert!(printed.contains(part), "{part:?} not found in {printed}");
}

/// Kills `server`, asserts that `wukongim check-data` accepts its data directory, and returns the report.
pub fn check_data(server: &mut Server) -> String {
    server.kill9();
    run(Command::new(crate::server_binary()).arg("check-data").arg(server.data_dir()), 0)
}

/// Posts `body`, asserts status 200, and returns the JSON response.
#[track_caller]
pub fn post(api: &Api, path: &str, body: &Value) -> Value {
    let response = api.post(path, body);
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.json()
}

/// Sends a message from ann to the group with index `group`, and returns the message as it must be stored.
pub fn send(api: &Api, group: usize, msg_no: &str, payload: &[u8]) -> StoredMessage {
    let body = json!({"from_uid": "ann", "channel_id": format!("g{group}"), "channel_type": 2, "client_msg_no": msg_no,
        "payload": STANDARD.encode(payload)});
    let sent = &post(api, "/message/send", &body)["data"];
    let (seq, id) = (sent["message_seq"].as_u64().unwrap(), sent["message_id"].as_i64().unwrap());
    assert!(seq > 0, "{sent}");
    StoredMessage { seq, id, client_msg_no: msg_no.to_owned(), from: "ann".to_owned(), payload: payload.to_vec() }
}

/// The writes that a server has acknowledged, which a restored server must also have.
#[derive(Clone, Default)]
pub struct ExpectedState {
    /// The messages of each group, in seq order.
    pub groups: [Vec<StoredMessage>; GROUPS],
    /// Users that have a token. Each token equals the uid.
    users: Vec<String>,
}

impl ExpectedState {
    /// Creates the groups on `server` and calls [`Self::write_round`] once.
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

    /// Sends a message to the group with index `group`, and records it.
    pub fn send(&mut self, api: &Api, group: usize, payload: &[u8]) {
        self.groups[group].push(send(api, group, &wukong_client::sys::new_msg_no(), payload));
    }

    /// Writes one round of data: sends one message to each group, then sets the token of a new user.
    ///
    /// The token is deliberately written last. Until the next write, the token is stored only in its slot's Raft log. A
    /// backup must therefore replay that log to include the token.
    pub fn write_round(&mut self, api: &Api) {
        let uid = format!("person{}", self.users.len());
        (0..GROUPS).for_each(|group| self.send(api, group, uid.as_bytes()));
        api.set_token(&uid, &uid, 0);
        self.users.push(uid);
    }

    /// Runs `work` while another thread calls [`Self::write_round`] repeatedly. Returns the expected state from just
    /// before `work` started.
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

    /// Asserts that `server` has all expected data, and that new messages get higher seqs and message ids than the
    /// existing ones.
    ///
    /// Afterwards, `self` matches the content of `server`, including the round that this check writes.
    pub fn check(&mut self, server: &Server) {
        let mut api = server.api();
        for (group, acked) in self.groups.iter_mut().enumerate() {
            let stored = api.channel_messages("bob", &format!("g{group}"), 2, 1);
            assert!(stored.starts_with(acked), "group {group}: {} stored, {} acknowledged", stored.len(), acked.len());
            assert_eq!(
                send(&api, group, &acked[0].client_msg_no, &acked[0].payload),
                acked[0],
                "a resend must be deduplicated"
            );
            *acked = stored;
        }
        for uid in &self.users {
            let login = Login { token: uid.clone(), device_flag: 0, ..Login::new(uid) };
            assert!(Connection::connect(&server.tcp(), &login).is_ok(), "login failed for {uid}");
        }
        let conversations = post(&api, "/conversation/sync", &json!({"uid": "bob", "msg_count": 1}));
        assert_eq!(conversations.as_array().unwrap().len(), GROUPS);
        let newest = self.groups.iter().flatten().map(|message| message.id).max().unwrap();
        self.write_round(&api);
        for [before, new] in self.groups.iter().map(|group| group.last_chunk().unwrap()) {
            // Each restore since the previous message has skipped 1,000 seqs.
            assert_eq!(((new.seq - before.seq) % 1_000, new.id > newest), (1, true));
        }
    }
}
