//! Corrupts each kind of file in a data directory in several ways, and checks that:
//!
//! - `wukongim check-data` and `wukongim run` agree on whether the directory is usable.
//! - No acknowledged message is lost silently.
//! - A corrupt block does not stop the server, and at least some other users can still send messages.

mod cases;
mod replica;
mod rollback;
mod scrub;

use cases::Outcome::{RefusesToStart, ServesAll, ServesPartially};
use cases::{CASES, CorruptionCase};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login};
use wukong_tests::support::{Api, Options, Server, TIMEOUT, TempDir};

/// Number of sender-recipient pairs. Each pair has its own person channel.
const PAIRS: usize = 12;
/// Size of a block in the RocksDB write-ahead log (WAL), in bytes.
const WAL_BLOCK_BYTES: usize = 32_768;
/// A payload size that is large enough to be stored in a blob file.
const BLOB_PAYLOAD_BYTES: usize = 9_000;

/// Number of distinct senders across all pairs.
const SENDERS: usize = 3;

/// Returns the sender and the recipient of pair `n`.
fn user_pair(n: usize) -> (String, String) {
    (format!("ann{}", n % SENDERS), format!("bob{n}"))
}

/// Connects each sender. An entry is `None` if the login failed.
fn connect_senders(server: &Server) -> Vec<Option<Connection>> {
    (0..SENDERS).map(|n| Connection::connect(&server.tcp(), &Login::new(&user_pair(n).0)).ok()).collect()
}

/// The `client_msg_no` of each acknowledged message, by pair and in seq order.
type AckedMessages = BTreeMap<usize, Vec<String>>;

/// Returns at most `len` characters of pseudo-random text that compresses poorly.
pub(crate) fn random_text(len: usize) -> String {
    let mut state = len as u32 + 1;
    let mut next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        char::from(b'0' + (state >> 24) as u8 % 70)
    };
    (0..len).map(|_| next()).filter(|c| c.is_ascii_alphanumeric()).collect()
}

/// Sends six messages for each pair and records them in `acked`. The last of the six is stored in a blob file.
fn send_round(server: &Server, acked: &mut AckedMessages, round: usize) {
    let mut senders = connect_senders(server);
    for n in 0..PAIRS {
        let (client, bob) = (senders[n % SENDERS].as_mut().expect("log in"), user_pair(n).1);
        for m in 0..6 {
            let msg_no = format!("{n}-{round}-{m}");
            let payload = json!({"type": 1, "content": random_text(if m == 5 { BLOB_PAYLOAD_BYTES } else { 40 * m })})
                .to_string();
            client.send(&bob, 1, &msg_no, payload.as_bytes()).expect("send");
            loop {
                match client.recv(TIMEOUT).expect("receive").expect("no timeout") {
                    Event::SendAck(ack) if ack.reason.0 == 1 => break,
                    Event::SendAck(ack) => panic!("message rejected: {ack:?}"),
                    _ => {}
                }
            }
            acked.entry(n).or_default().push(msg_no);
        }
    }
}

/// Creates a data directory at `to` with SST files, blob files and a WAL, as a crashed server leaves it. Returns the
/// messages that the server acknowledged.
fn create_data_dir(to: &Path) -> AckedMessages {
    let (mut server, mut acked) = (Server::start(Options::default()), AckedMessages::new());
    for round in 0..3 {
        send_round(&server, &mut acked, round);
        if round < 2 {
            // A restart flushes the WAL to SST files.
            server.restart();
        }
    }
    pad_wal(&server);
    server.kill9();
    copy_dir(&server.data_dir(), to);
    remove_obsolete_sst_files(to);
    acked
}

/// Returns the number of free bytes in the last block of a WAL that is `length` bytes long.
fn free_bytes_in_block(length: usize) -> usize {
    WAL_BLOCK_BYTES - length % WAL_BLOCK_BYTES
}

/// Sends unrelated messages until at least half of the last WAL block is free. That leaves space for the server's
/// remaining writes before it is killed, and for the record that `cases::append_torn_record` adds.
fn pad_wal(server: &Server) {
    let mut client = Connection::connect(&server.tcp(), &Login::new("padding")).expect("log in");
    let length = || fs::metadata(last_wal(&server.data_dir())).expect("get the WAL size").len() as usize;
    while free_bytes_in_block(length()) < WAL_BLOCK_BYTES / 2 {
        client.send("unused", 1, "", random_text(2_000).as_bytes()).expect("send");
        assert!(matches!(client.recv(TIMEOUT), Ok(Some(Event::SendAck(ack))) if ack.reason.0 == 1));
    }
}

/// Removes the SST files that the database no longer uses. A file counts as unused if `check-data` still succeeds
/// without it.
///
/// RocksDB rewrites the first SST file of a column family soon after startup. A crash at that moment leaves both the
/// old and the new file. Corrupting the unused one would have no effect, so a test case that expects an error would
/// fail.
fn remove_obsolete_sst_files(dir: &Path) {
    for sst_file in db_files(dir, ".sst") {
        let bytes = fs::read(&sst_file).expect("read the SST file");
        fs::remove_file(&sst_file).expect("remove the SST file");
        if !run_check_data(dir).status.success() {
            fs::write(&sst_file, bytes).expect("restore the SST file");
        }
    }
}

fn run_check_data(dir: &Path) -> Output {
    Command::new(wukong_tests::server_binary()).arg("check-data").arg(dir).output().expect("run check-data")
}

pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("create the directory");
    for entry in fs::read_dir(from).expect("list the directory") {
        let (path, target) = entry.map(|e| (e.path(), to.join(e.file_name()))).expect("read the entry");
        if path.is_dir() {
            copy_dir(&path, &target);
        } else {
            fs::copy(&path, &target).expect("copy the file");
        }
    }
}

/// Reads all files under `dir` recursively. Returns an empty map if `dir` does not exist.
pub(crate) fn read_dir_contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut contents = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let path = entry.expect("read the entry").path();
        if path.is_dir() {
            contents.extend(read_dir_contents(&path));
        } else {
            contents.insert(path.clone(), fs::read(&path).expect("read the file"));
        }
    }
    contents
}

/// Returns the database files whose names end in `suffix`, oldest first.
fn db_files(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let paths =
        fs::read_dir(dir.join("db")).expect("list the database files").map(|e| e.expect("read the entry").path());
    let mut matching: Vec<_> = paths.filter(|p| p.to_string_lossy().ends_with(suffix)).collect();
    matching.sort();
    assert!(!matching.is_empty(), "no {suffix} file in the database");
    matching
}

fn last_wal(dir: &Path) -> PathBuf {
    db_files(dir, ".log").pop().expect("a WAL file exists")
}

/// Returns the `client_msg_no` of every message of pair `n`, or the body of the API's error response.
fn read_msg_nos(api: &Api, n: usize) -> Result<Vec<String>, String> {
    let (ann, bob) = user_pair(n);
    let body = json!({
        "login_uid": ann, "channel_id": bob, "channel_type": 1,
        "start_message_seq": 1, "end_message_seq": 0, "limit": 1000, "pull_mode": 1,
    });
    let response = api.post("/channel/messagesync", &body);
    if response.status != 200 {
        return Err(response.body);
    }
    let page = response.json();
    let messages: &Vec<Value> = page["messages"].as_array().expect("messages is an array");
    Ok(messages.iter().map(|m| m["client_msg_no"].as_str().expect("client_msg_no is a string").to_owned()).collect())
}

/// Sends a new message and returns `true` if the server accepts it.
fn try_send(client: &mut Connection, to: &str) -> bool {
    client.send(to, 1, "another", b"{}").expect("send");
    loop {
        match client.recv(TIMEOUT) {
            Ok(Some(Event::SendAck(ack))) => return ack.reason.0 == 1,
            Ok(Some(_)) => {}
            // The server must respond even if it rejects the message.
            other => panic!("no SENDACK: {other:?}"),
        }
    }
}

/// Corrupts a copy of `intact_dir`, runs `check-data` and the server on the copy, and asserts the expected outcome.
fn run_case(server: &mut Server, intact_dir: &Path, acked: &AckedMessages, (name, corrupt, expected): &CorruptionCase) {
    let dir = server.data_dir();
    let _ = fs::remove_dir_all(&dir);
    copy_dir(intact_dir, &dir);
    corrupt(&dir);

    let before = read_dir_contents(&dir);
    let check = run_check_data(&dir);
    let check_output = format!("{}{}", String::from_utf8_lossy(&check.stdout), String::from_utf8_lossy(&check.stderr));
    assert!(read_dir_contents(&dir) == before, "{name}: check-data modified the data directory");

    let log_offset = server.log().len();
    let started = server.try_launch();
    let server_log = server.log()[log_offset..].to_owned();
    if let RefusesToStart(advice) = expected {
        assert!(started.is_err(), "{name}: the server started unexpectedly; check-data output: {check_output}");
        assert!(server_log.contains(advice), "{name}: '{advice}' not found in {server_log}");
        assert_eq!(check.status.code(), Some(1), "{name}: {check_output}");
        let refusal = server_log.lines().find_map(|l| l.strip_prefix("wukongim: ")).expect("an error line");
        assert!(check_output.contains(refusal), "{name}: server error: {refusal}\ncheck-data output: {check_output}");
        let after = read_dir_contents(&dir.join("db"));
        // Each attempt to open the database rotates RocksDB's info log, which can delete the oldest `LOG.old.*`.
        let is_info_log = |path: &Path| path.file_prefix().is_some_and(|prefix| prefix == "LOG");
        let mut db_before = before.iter().filter(|(path, _)| path.starts_with(dir.join("db")) && !is_info_log(path));
        assert!(
            db_before.all(|(path, bytes)| after.get(path) == Some(bytes)),
            "{name}: the failed start modified database files"
        );
        return;
    }
    assert!(started.is_ok(), "{name}: {started:?}\n{server_log}\ncheck-data output: {check_output}");
    assert_eq!(check.status.code(), Some(i32::from(*expected == ServesPartially)), "{name}: {check_output}");

    let api = server.api();
    let results: Vec<_> = (0..PAIRS).map(|n| read_msg_nos(&api, n)).collect();
    for (n, result) in results.iter().enumerate() {
        if let Ok(messages) = result {
            assert_eq!(
                messages, &acked[&n],
                "{name}: pair {n} lost messages silently; check-data output: {check_output}"
            );
        }
    }
    let refused = results.iter().filter(|a| a.is_err()).count();
    let mut senders = connect_senders(server);
    let accepted = (0..PAIRS)
        .filter(|n| senders[n % SENDERS].as_mut().is_some_and(|client| try_send(client, &user_pair(*n).1)))
        .count();
    println!("{name}: {refused} of {PAIRS} channels cannot be read, {accepted} accept messages");
    if *expected == ServesAll {
        assert_eq!((refused, accepted), (0, PAIRS), "{name}: {results:?}");
    } else {
        // In such a small store, one block holds rows of most slots, and sending a message involves up to three slots.
        // Even a dozen new users could all depend on the corrupt block, so try more than 100 users.
        let connect_new_user = |n: usize| Connection::connect(&server.tcp(), &Login::new(&format!("ann{n}"))).ok();
        let other_users_served = (PAIRS..10 * PAIRS)
            .any(|n| connect_new_user(n).is_some_and(|mut client| try_send(&mut client, &user_pair(n).1)));
        assert!(other_users_served, "{name}: no other user can send");
        let suffixes = [".sst", ".blob"];
        assert!(
            suffixes.iter().any(|suffix| check_output.contains(suffix)),
            "{name}: check-data names no file: {check_output}"
        );
        let server_log = server.log()[log_offset..].to_owned();
        let parse_error = |line: &str| {
            line.split("requests that need this data error=").nth(1)?.split(" scope=").next().map(str::to_owned)
        };
        let logged_errors: Vec<String> = server_log.lines().filter_map(parse_error).collect();
        assert!(refused == 0 || !logged_errors.is_empty(), "{name}: the corruption was not logged: {server_log}");
        assert!(
            logged_errors.iter().all(|line| suffixes.iter().any(|suffix| line.contains(suffix))),
            "{name}: {server_log}"
        );
        assert_eq!(
            logged_errors.iter().collect::<BTreeSet<_>>().len(),
            logged_errors.len(),
            "{name}: an error was logged more than once: {server_log}"
        );
    }
    assert!(server.is_running(), "{name}: the server exited");
    server.kill9();
}

#[test]
#[ignore = "slow: checks and starts a server for each kind of corruption"]
fn check_data_and_startup_agree_and_no_data_is_lost_silently() {
    let intact_dir = TempDir::new();
    let acked = create_data_dir(intact_dir.path());
    let (next_case, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut server = Server::start(Options::default());
                server.kill9();
                while let Some(case) = CASES.get(next_case.fetch_add(1, Ordering::Relaxed)) {
                    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                        run_case(&mut server, intact_dir.path(), &acked, case);
                    }));
                    if result.is_err() {
                        failed.lock().expect("mutex is not poisoned").push(case.0);
                        server.kill9();
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().expect("mutex is not poisoned");
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn check_data_says_if_it_cannot_verify_the_ends_of_logs() {
    let has_note = |server: &Server| {
        String::from_utf8_lossy(&run_check_data(&server.data_dir()).stdout)
            .contains("no row records where their logs end")
    };
    let mut server = Server::start(Options::default());
    send_round(&server, &mut AckedMessages::new(), 0);
    server.kill9();
    assert!(has_note(&server));
    server.launch();
    assert!(server.sigterm().success());
    assert!(!has_note(&server));
}
