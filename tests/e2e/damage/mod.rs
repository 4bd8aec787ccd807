//! Damage on the disk, of every file and in many ways: `wukongim check-data` and `wukongim run` judge the same, no acknowledged message is
//! missing without a word, and one damaged block does not keep the rest from being served.

mod cases;

use cases::Verdict::{Partly, Refused, Well};
use cases::{DAMAGES, Damage};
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

const PAIRS: usize = 12;
/// The size of a block of the write-ahead log, in bytes.
const LOG_BLOCK: usize = 32_768;
/// Beyond it a payload lies in a file of its own kind.
const LARGE: usize = 9_000;

/// Who speaks with all the others.
const SPEAKERS: usize = 3;

/// The two ends of a conversation.
fn pair(n: usize) -> (String, String) {
    (format!("ann{}", n % SPEAKERS), format!("bob{n}"))
}

/// Those who can log in.
fn speakers(server: &Server) -> Vec<Option<Connection>> {
    (0..SPEAKERS).map(|n| Connection::connect(&server.tcp(), &Login::new(&pair(n).0)).ok()).collect()
}

/// What was acknowledged, by pair: the numbers of the messages by seq.
type Books = BTreeMap<usize, Vec<String>>;

/// Text that does not become much smaller.
fn noise(len: usize) -> String {
    let mut state = len as u32 + 1;
    let mut next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        char::from(b'0' + (state >> 24) as u8 % 70)
    };
    (0..len).map(|_| next()).filter(|c| c.is_ascii_alphanumeric()).collect()
}

fn talk(server: &Server, books: &mut Books, round: usize) {
    let mut speakers = speakers(server);
    for n in 0..PAIRS {
        let (client, bob) = (speakers[n % SPEAKERS].as_mut().expect("a login"), pair(n).1);
        for m in 0..6 {
            let no = format!("{n}-{round}-{m}");
            let payload = json!({"type": 1, "content": noise(if m == 5 { LARGE } else { 40 * m })}).to_string();
            client.send(&bob, 1, &no, payload.as_bytes()).expect("sent");
            loop {
                match client.recv(TIMEOUT).expect("a connection").expect("an answer") {
                    Event::SendAck(ack) if ack.reason.0 == 1 => break,
                    Event::SendAck(ack) => panic!("refused: {ack:?}"),
                    _ => {}
                }
            }
            books.entry(n).or_default().push(no);
        }
    }
}

/// A data directory with tables, blobs and a log, as a crash leaves it.
fn filled(to: &Path) -> Books {
    let (mut server, mut books) = (Server::start(Options::default()), Books::new());
    for round in 0..3 {
        talk(&server, &mut books, round);
        if round < 2 {
            // What the log held becomes tables at the next start.
            server.restart();
        }
    }
    pad_log(&server);
    server.kill9();
    copy(&server.data_dir(), to);
    drop_obsolete_tables(to);
    books
}

/// The free bytes in the last block of a write-ahead log of this length.
fn left_in_block(length: usize) -> usize {
    LOG_BLOCK - length % LOG_BLOCK
}

/// Sends unrelated messages until half of the last block of the log is free: enough for what the server still writes
/// before it is killed, and for the record of `cases::torn`.
fn pad_log(server: &Server) {
    let mut client = Connection::connect(&server.tcp(), &Login::new("padding")).expect("a login");
    let length = || fs::metadata(last_log(&server.data_dir())).expect("a log").len() as usize;
    while left_in_block(length()) < LOG_BLOCK / 2 {
        client.send("nobody", 1, "", noise(2_000).as_bytes()).expect("sent");
        assert!(matches!(client.recv(TIMEOUT), Ok(Some(Event::SendAck(ack))) if ack.reason.0 == 1));
    }
}

/// RocksDB writes the first table of a family anew soon after a start. A crash at that moment leaves both, and damage to the one that
/// is not used would be none.
fn drop_obsolete_tables(dir: &Path) {
    for table in files(dir, ".sst") {
        let bytes = fs::read(&table).expect("a table");
        fs::remove_file(&table).expect("removed");
        if !check_data(dir).status.success() {
            fs::write(&table, bytes).expect("written");
        }
    }
}

fn check_data(dir: &Path) -> Output {
    Command::new(wukong_tests::server_binary()).arg("check-data").arg(dir).output().expect("it runs")
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for entry in fs::read_dir(from).expect("a folder") {
        let (path, target) = entry.map(|e| (e.path(), to.join(e.file_name()))).expect("an entry");
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, &target).expect("a copy");
        }
    }
}

/// Every file with what it holds; nothing if there is no such folder.
fn content(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            all.extend(content(&path));
        } else {
            all.insert(path.clone(), fs::read(&path).expect("a file"));
        }
    }
    all
}

/// Files of the database with this ending, the oldest first.
fn files(dir: &Path, end: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(dir.join("db")).expect("a database").map(|e| e.expect("an entry").path());
    let mut found: Vec<_> = all.filter(|p| p.to_string_lossy().ends_with(end)).collect();
    found.sort();
    assert!(!found.is_empty(), "no {end}");
    found
}

fn last_log(dir: &Path) -> PathBuf {
    files(dir, ".log").pop().expect("a log")
}

/// All messages of a pair that the API gives; or what it says in place of them.
fn read(api: &Api, n: usize) -> Result<Vec<String>, String> {
    let (ann, bob) = pair(n);
    let body = json!({
        "login_uid": ann, "channel_id": bob, "channel_type": 1,
        "start_message_seq": 1, "end_message_seq": 0, "limit": 1000, "pull_mode": 1,
    });
    let answer = api.post("/channel/messagesync", &body);
    if answer.status != 200 {
        return Err(answer.body);
    }
    let page = answer.json();
    let messages: &Vec<Value> = page["messages"].as_array().expect("a list");
    Ok(messages.iter().map(|m| m["client_msg_no"].as_str().expect("a number").to_owned()).collect())
}

/// Whether a new message is taken.
fn sends(client: &mut Connection, to: &str) -> bool {
    client.send(to, 1, "another", b"{}").expect("sent");
    loop {
        match client.recv(TIMEOUT) {
            Ok(Some(Event::SendAck(ack))) => return ack.reason.0 == 1,
            Ok(Some(_)) => {}
            // An answer comes in every case.
            other => panic!("no answer: {other:?}"),
        }
    }
}

fn judge(server: &mut Server, whole: &Path, books: &Books, (name, damage, wanted): &Damage) {
    let dir = server.data_dir();
    let _ = fs::remove_dir_all(&dir);
    copy(whole, &dir);
    damage(&dir);

    let before = content(&dir);
    let check = check_data(&dir);
    let told = format!("{}{}", String::from_utf8_lossy(&check.stdout), String::from_utf8_lossy(&check.stderr));
    assert!(content(&dir) == before, "{name}: the check changed something");

    let log = server.log().len();
    let started = server.try_launch();
    let said = server.log()[log..].to_owned();
    if let Refused(advice) = wanted {
        assert!(started.is_err(), "{name}: it starts. The check said: {told}");
        assert!(said.contains(advice), "{name}: no '{advice}' in {said}");
        assert_eq!(check.status.code(), Some(1), "{name}: {told}");
        let refusal = said.lines().find_map(|l| l.strip_prefix("wukongim: ")).expect("a reason");
        assert!(told.contains(refusal), "{name}: run said {refusal}\ncheck-data said {told}");
        let after = content(&dir.join("db"));
        let mut evidence = before.iter().filter(|(path, _)| path.starts_with(dir.join("db")) && !path.ends_with("LOG"));
        assert!(evidence.all(|(path, bytes)| after.get(path) == Some(bytes)), "{name}: the evidence was changed");
        return;
    }
    assert_eq!(started, Ok(()), "{name}: {said}\ncheck-data said {told}");
    assert_eq!(check.status.code(), Some(i32::from(*wanted == Partly)), "{name}: {told}");

    let api = server.api();
    let answers: Vec<_> = (0..PAIRS).map(|n| read(&api, n)).collect();
    for (n, answer) in answers.iter().enumerate() {
        if let Ok(messages) = answer {
            assert_eq!(
                messages, &books[&n],
                "{name}: of pair {n} something is missing without a word. The check said {told}"
            );
        }
    }
    let refused = answers.iter().filter(|a| a.is_err()).count();
    let mut speakers = speakers(server);
    let taken =
        (0..PAIRS).filter(|n| speakers[n % SPEAKERS].as_mut().is_some_and(|client| sends(client, &pair(*n).1))).count();
    println!("{name}: {refused} of {PAIRS} channels cannot be read, {taken} take messages");
    if *wanted == Well {
        assert_eq!((refused, taken), (0, PAIRS), "{name}: {answers:?}");
    } else {
        // In so small a store one block holds rows of most slots, and a message needs three: of a dozen strangers none may find them.
        let stranger = |n: usize| Connection::connect(&server.tcp(), &Login::new(&format!("ann{n}"))).ok();
        let others = (PAIRS..10 * PAIRS).any(|n| stranger(n).is_some_and(|mut client| sends(&mut client, &pair(n).1)));
        assert!(others, "{name}: the others do not go on");
        let files = [".sst", ".blob"];
        assert!(files.iter().any(|end| told.contains(end)), "{name}: the check names no file: {told}");
        let said = server.log()[log..].to_owned();
        let block =
            |line: &str| line.split("damage on the disk: ").nth(1)?.split(". It is met").next().map(str::to_owned);
        let told: Vec<String> = said.lines().filter_map(block).collect();
        assert!(refused == 0 || !told.is_empty(), "{name}: the log does not tell: {said}");
        assert!(told.iter().all(|line| files.iter().any(|end| line.contains(end))), "{name}: {said}");
        assert_eq!(told.iter().collect::<BTreeSet<_>>().len(), told.len(), "{name}: the same again and again: {said}");
    }
    assert!(server.runs(), "{name}: it ended");
    server.kill9();
}

#[test]
#[ignore = "slow: checks and starts a server for each kind of corruption"]
fn a_check_and_a_start_judge_the_same_and_nothing_is_lost_without_a_word() {
    let whole = TempDir::new();
    let books = filled(whole.path());
    let (next, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut server = Server::start(Options::default());
                server.kill9();
                while let Some(damage) = DAMAGES.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let judged = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                        judge(&mut server, whole.path(), &books, damage);
                    }));
                    if judged.is_err() {
                        failed.lock().expect("no panic here").push(damage.0);
                        server.kill9();
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().expect("no panic here");
    assert!(failed.is_empty(), "{failed:#?}");
}
