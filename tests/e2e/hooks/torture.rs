//! 10,000 messages while the receiver, a process of its own, is down, slow, erring and killed, and the server is killed ten times.

use serde_json::json;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::{Login, ReasonCode};
use wukong_tests::support::hooks::receiver::{OK, Receiver, Reply, books};
use wukong_tests::support::hooks::{GRPC, HTTP, NOTIFY, OFFLINE, PATIENCE, next_ack, server, text};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Server, wait_for};

/// With this variable a test is the receiver: its port and how it does.
const RECEIVER: &str = "TORTURED_RECEIVER";
/// What the receiver took, in its working directory: event, channel, seq and id of a message in each line.
const JOURNAL: &str = "journal";
const BURSTS: usize = 200;
const BURST: usize = 50;
/// The server is killed after so many bursts, and the receiver after so many: in the end each has met the other in every state.
const SERVER_LIFE: usize = 20;
const RECEIVER_LIFE: usize = 7;
const STATES: [&str; 6] = ["well", "down", "slow", "erring", "well", "late"];
/// Groups, and those of them that have a member who is offline.
const GROUPS: usize = 20;
const MISSED: usize = 4;

/// Ids of messages by event, channel and seq.
type Ids = BTreeMap<(String, String, u64), i64>;

#[test]
#[ignore = "slow: 10,000 messages and ten restarts"]
fn over_http() {
    std::env::var(RECEIVER).map_or_else(|_| torture("hooks::torture::over_http", HTTP), |order| receive(&order));
}

#[test]
#[ignore = "slow: 10,000 messages and ten restarts"]
fn over_grpc() {
    std::env::var(RECEIVER).map_or_else(|_| torture("hooks::torture::over_grpc", GRPC), |order| receive(&order));
}

/// Serves until it is killed, or its parent is gone.
fn receive(order: &str) {
    let (port, state) = order.split_once(' ').unwrap();
    let reply = match state {
        "erring" => Reply::Error,
        "slow" => Reply::Slow(Duration::from_millis(60)),
        // It does the work, and is killed before it says so.
        "late" => Reply::Slow(PATIENCE),
        _ => OK,
    };
    let mut journal = File::options().create(true).append(true).open(JOURNAL).unwrap();
    let books = books(move |call| {
        for m in call.items().iter().filter(|item| item.is_object() && !matches!(reply, Reply::Error)) {
            let line =
                format!("\n{} {} {} {} end", call.event, text(&m["channel_id"]), m["message_seq"], m["message_id"]);
            journal.write_all(line.as_bytes()).unwrap();
        }
        reply.clone()
    });
    let _receiver = Receiver::start(port.parse().unwrap(), books, None);
    io::copy(&mut io::stdin(), &mut io::sink()).unwrap();
}

/// Gets `kill -9` when it is dropped.
struct Process(Child);

impl Process {
    fn start(test: &str, dir: &Path, port: &Port, state: &str) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["--include-ignored", "--exact", test])
            .env(RECEIVER, format!("{} {state}", port.number()))
            .current_dir(dir);
        let process = Self(command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap());
        wait_for("the receiver", PATIENCE, || std::net::TcpStream::connect(("127.0.0.1", port.number())).ok());
        process
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Gives the group of each client seq.
fn send_burst(ann: &mut Connection, burst: usize) -> BTreeMap<u32, usize> {
    let send = |n: usize| (ann.send(&format!("g{}", n % GROUPS), 2, &n.to_string(), b"hi").unwrap(), n % GROUPS);
    (burst * BURST..(burst + 1) * BURST).map(send).collect()
}

fn torture(test: &str, way: &str) {
    let port = Port::claim();
    let mut server = server(&format!("{way} --messages-per-user=0"), &port);
    for group in 0..GROUPS {
        let members = if group < MISSED { vec!["ann", "bob"] } else { vec!["ann"] };
        let made = json!({"channel_id": format!("g{group}"), "channel_type": 2, "subscribers": members});
        assert_eq!(server.api().post("/channel", &made).status, 200);
    }
    let connect = |server: &Server| Connection::connect(&server.tcp(), &Login::new("ann")).unwrap();
    let (mut ann, mut receiver, mut owed) = (connect(&server), None, Ids::new());
    for burst in 0..BURSTS {
        if burst % RECEIVER_LIFE == 0 {
            drop(receiver);
            let state = STATES[burst / RECEIVER_LIFE % STATES.len()];
            receiver = (state != "down").then(|| Process::start(test, server.dir(), &port, state));
        }
        if burst % SERVER_LIFE == SERVER_LIFE - 1 {
            send_burst(&mut ann, burst);
            next_ack(&mut ann);
            server.restart();
            ann = connect(&server);
        }
        let groups = send_burst(&mut ann, burst);
        for ack in (0..BURST).map(|_| next_ack(&mut ann)) {
            assert_eq!(ack.reason, ReasonCode::SUCCESS);
            let group = groups[&ack.client_seq];
            for event in [NOTIFY].into_iter().chain((group < MISSED).then_some(OFFLINE)) {
                owed.insert((event.to_owned(), format!("g{group}"), ack.message_seq), ack.message_id);
            }
        }
        // So that each state outlasts the server's longest pause.
        std::thread::sleep(Duration::from_millis(30));
    }
    drop(receiver);
    let _receiver = Process::start(test, server.dir(), &port, "well");
    assert_eq!(owed.len(), BURSTS * BURST / GROUPS * (GROUPS + MISSED));
    judge(test, &server, &owed);
}

#[derive(Debug, Default)]
struct Tally {
    owed: usize,
    missing: usize,
    repeated: usize,
    other_id: usize,
    out_of_order: usize,
}

fn tally(journal: &str, owed: &Ids, wanted: &str) -> Tally {
    let (mut t, mut seen) = (Tally::default(), Ids::new());
    for line in journal.lines().filter(|line| line.starts_with(wanted)) {
        // A kill may cut a line short; its call had no answer then.
        let [event, channel, seq, id, "end"] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        let (seq, id): (u64, i64) = (seq.parse().unwrap(), id.parse().unwrap());
        let key = |seq| (event.to_owned(), channel.to_owned(), seq);
        t.other_id += usize::from(owed.get(&key(seq)) != Some(&id));
        t.out_of_order += usize::from(event == NOTIFY && seq > 1 && !seen.contains_key(&key(seq - 1)));
        t.repeated += usize::from(seen.insert(key(seq), id).is_some());
    }
    let owed = owed.keys().filter(|(event, ..)| event == wanted);
    Tally { owed: owed.clone().count(), missing: owed.filter(|key| !seen.contains_key(key)).count(), ..t }
}

fn judge(test: &str, server: &Server, owed: &Ids) {
    let deadline = Instant::now() + PATIENCE;
    let tallies = loop {
        std::thread::sleep(Duration::from_secs(1));
        let journal = fs::read_to_string(server.dir().join(JOURNAL)).unwrap();
        let tallies = [NOTIFY, OFFLINE].map(|event| (event, tally(&journal, owed, event)));
        if tallies.iter().all(|(_, t)| t.missing == 0) || Instant::now() > deadline {
            break tallies;
        }
    };
    for (event, t) in tallies {
        println!("{test}: {event}: {t:?}");
        assert_eq!((t.missing, t.other_id, t.out_of_order), (0, 0, 0), "{}", server.api().get("/hooks").body);
        assert!(t.repeated < t.owed, "only what was under way at a kill comes again");
    }
    assert_eq!(server.api().get("/hooks/letters").json()["items"], json!([]), "an outage makes no dead letter");
}
