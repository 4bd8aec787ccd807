//! Stress test for webhook delivery. Sends 10,000 messages and kills the server ten times. The webhook receiver runs in
//! a separate process, which the test repeatedly kills and restarts in a different mode, such as slow or failing. In
//! the end, the receiver must have received every event.

use serde_json::json;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::{Login, ReasonCode};
use wukong_tests::support::hooks::receiver::{OK, Receiver, Reply, shared_state};
use wukong_tests::support::hooks::{GRPC, HOOK_TIMEOUT, HTTP, NOTIFY, OFFLINE, next_ack, server, text};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Server, wait_for};

/// If this environment variable is set, the test process acts as the receiver. The value is the port and one of
/// [`RECEIVER_MODES`], separated by a space.
const RECEIVER_ENV: &str = "STRESS_RECEIVER";
/// The file in the receiver's working directory that lists the accepted items. Each line has an event, a channel, a
/// seq, a message ID and the word `end`, which shows that the line is complete.
const JOURNAL_FILE: &str = "journal";
const BURST_COUNT: usize = 200;
const BURST_SIZE: usize = 50;
/// Number of bursts between kills of the server.
const BURSTS_PER_SERVER_KILL: usize = 20;
/// Number of bursts between kills of the receiver. It has no common factor with `BURSTS_PER_SERVER_KILL`, so the server
/// is killed during different receiver modes.
const BURSTS_PER_RECEIVER_KILL: usize = 7;
const RECEIVER_MODES: [&str; 6] = ["healthy", "down", "slow", "failing", "healthy", "hanging"];
const GROUP_COUNT: usize = 20;
/// Number of groups that have an offline member.
const OFFLINE_GROUP_COUNT: usize = 4;

/// Message IDs by event, channel and seq.
type MessageIds = BTreeMap<(String, String, u64), i64>;

#[test]
#[ignore = "slow: 10,000 messages and ten restarts"]
fn http_events_survive_repeated_kills() {
    let test_name = "hooks::stress::http_events_survive_repeated_kills";
    std::env::var(RECEIVER_ENV).map_or_else(|_| run_stress_test(test_name, HTTP), |config| run_receiver(&config));
}

#[test]
#[ignore = "slow: 10,000 messages and ten restarts"]
fn grpc_events_survive_repeated_kills() {
    let test_name = "hooks::stress::grpc_events_survive_repeated_kills";
    std::env::var(RECEIVER_ENV).map_or_else(|_| run_stress_test(test_name, GRPC), |config| run_receiver(&config));
}

/// Runs the receiver until it is killed or its parent process exits.
fn run_receiver(config: &str) {
    let (port, mode) = config.split_once(' ').unwrap();
    let reply = match mode {
        "failing" => Reply::Error,
        "slow" => Reply::Slow(Duration::from_millis(60)),
        // The receiver records the items, but is killed before it responds.
        "hanging" => Reply::Slow(HOOK_TIMEOUT),
        _ => OK,
    };
    let mut journal = File::options().create(true).append(true).open(JOURNAL_FILE).unwrap();
    let state = shared_state(move |call| {
        for m in call.items().iter().filter(|item| item.is_object() && !matches!(reply, Reply::Error)) {
            let line =
                format!("\n{} {} {} {} end", call.event, text(&m["channel_id"]), m["message_seq"], m["message_id"]);
            journal.write_all(line.as_bytes()).unwrap();
        }
        reply.clone()
    });
    let _receiver = Receiver::start(port.parse().unwrap(), state, None);
    // Block until the parent process exits, which closes stdin.
    io::copy(&mut io::stdin(), &mut io::sink()).unwrap();
}

/// A receiver process, which is killed with SIGKILL on drop.
struct ReceiverProcess(Child);

impl ReceiverProcess {
    fn start(test_name: &str, dir: &Path, port: &Port, mode: &str) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["--include-ignored", "--exact", test_name])
            .env(RECEIVER_ENV, format!("{} {mode}", port.number()))
            .current_dir(dir);
        let process = Self(command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap());
        wait_for("the receiver", HOOK_TIMEOUT, || std::net::TcpStream::connect(("127.0.0.1", port.number())).ok());
        process
    }
}

impl Drop for ReceiverProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sends one burst of messages without waiting for acks. Returns the group index of each message, by `client_seq`.
fn send_burst(ann: &mut Connection, burst: usize) -> BTreeMap<u32, usize> {
    let send =
        |n: usize| (ann.send(&format!("g{}", n % GROUP_COUNT), 2, &n.to_string(), b"hi").unwrap(), n % GROUP_COUNT);
    (burst * BURST_SIZE..(burst + 1) * BURST_SIZE).map(send).collect()
}

fn run_stress_test(test_name: &str, transport: &str) {
    let port = Port::claim();
    let mut server = server(&format!("{transport} --messages-per-user=0"), &port);
    for group in 0..GROUP_COUNT {
        let members = if group < OFFLINE_GROUP_COUNT { vec!["ann", "bob"] } else { vec!["ann"] };
        let request = json!({"channel_id": format!("g{group}"), "channel_type": 2, "subscribers": members});
        assert_eq!(server.api().post("/channel", &request).status, 200);
    }
    let connect = |server: &Server| Connection::connect(&server.tcp(), &Login::new("ann")).unwrap();
    let (mut ann, mut receiver, mut expected) = (connect(&server), None, MessageIds::new());
    for burst in 0..BURST_COUNT {
        if burst % BURSTS_PER_RECEIVER_KILL == 0 {
            drop(receiver);
            let mode = RECEIVER_MODES[burst / BURSTS_PER_RECEIVER_KILL % RECEIVER_MODES.len()];
            receiver = (mode != "down").then(|| ReceiverProcess::start(test_name, server.dir(), &port, mode));
        }
        if burst % BURSTS_PER_SERVER_KILL == BURSTS_PER_SERVER_KILL - 1 {
            // Kill the server in the middle of a burst. The same burst is sent again below.
            send_burst(&mut ann, burst);
            next_ack(&mut ann);
            server.restart();
            ann = connect(&server);
        }
        let groups = send_burst(&mut ann, burst);
        for ack in (0..BURST_SIZE).map(|_| next_ack(&mut ann)) {
            assert_eq!(ack.reason, ReasonCode::SUCCESS);
            let group = groups[&ack.client_seq];
            for event in [NOTIFY].into_iter().chain((group < OFFLINE_GROUP_COUNT).then_some(OFFLINE)) {
                expected.insert((event.to_owned(), format!("g{group}"), ack.message_seq), ack.message_id);
            }
        }
        // Pause after each burst, so that each receiver mode lasts longer than the server's maximum backoff between
        // retries.
        std::thread::sleep(Duration::from_millis(30));
    }
    drop(receiver);
    let _receiver = ReceiverProcess::start(test_name, server.dir(), &port, "healthy");
    assert_eq!(expected.len(), BURST_COUNT * BURST_SIZE / GROUP_COUNT * (GROUP_COUNT + OFFLINE_GROUP_COUNT));
    check_deliveries(test_name, &server, &expected);
}

#[derive(Debug, Default)]
struct DeliveryStats {
    expected: usize,
    missing: usize,
    duplicates: usize,
    id_mismatches: usize,
    out_of_order: usize,
}

fn count_deliveries(journal: &str, expected: &MessageIds, event_name: &str) -> DeliveryStats {
    let (mut stats, mut seen) = (DeliveryStats::default(), MessageIds::new());
    for line in journal.lines().filter(|line| line.starts_with(event_name)) {
        // Skip a line that a kill truncated. The receiver did not respond to that call, so the server repeats it.
        let [event, channel, seq, id, "end"] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        let (seq, id): (u64, i64) = (seq.parse().unwrap(), id.parse().unwrap());
        let key = |seq| (event.to_owned(), channel.to_owned(), seq);
        stats.id_mismatches += usize::from(expected.get(&key(seq)) != Some(&id));
        stats.out_of_order += usize::from(event == NOTIFY && seq > 1 && !seen.contains_key(&key(seq - 1)));
        stats.duplicates += usize::from(seen.insert(key(seq), id).is_some());
    }
    let expected = expected.keys().filter(|(event, ..)| event == event_name);
    DeliveryStats {
        expected: expected.clone().count(),
        missing: expected.filter(|key| !seen.contains_key(key)).count(),
        ..stats
    }
}

fn check_deliveries(test_name: &str, server: &Server, expected: &MessageIds) {
    let deadline = Instant::now() + HOOK_TIMEOUT;
    let all_stats = loop {
        std::thread::sleep(Duration::from_secs(1));
        let journal = fs::read_to_string(server.dir().join(JOURNAL_FILE)).unwrap();
        let all_stats = [NOTIFY, OFFLINE].map(|event| (event, count_deliveries(&journal, expected, event)));
        if all_stats.iter().all(|(_, stats)| stats.missing == 0) || Instant::now() > deadline {
            break all_stats;
        }
    };
    for (event, stats) in all_stats {
        println!("{test_name}: {event}: {stats:?}");
        assert_eq!(
            (stats.missing, stats.id_mismatches, stats.out_of_order),
            (0, 0, 0),
            "{}",
            server.api().get("/hooks").body
        );
        assert!(stats.duplicates < stats.expected, "only calls in flight during a kill may be repeated");
    }
    assert_eq!(
        server.api().get("/hooks/dead_letters").json()["items"],
        json!([]),
        "an outage must not create dead letters"
    );
}
