//! Restarts a busy server, so that all clients reconnect at once. The server must not disconnect a client that keeps
//! reading, and must not redeliver messages after a graceful shutdown.

use serde_json::json;
use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Mutex, RwLock};
use std::thread;
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login};
use wukong_tests::support::monitor::series;
use wukong_tests::support::{Options, Server, SetOnDrop, TIMEOUT, wait_for};

const SUCCESS: u8 = 1;
const GROUP: u8 = 2;
const PERSON: u8 = 1;
const READERS: usize = 6;
const WRITERS: usize = 4;
const MESSAGES_PER_WRITER: usize = 1_200;
/// Maximum number of messages that a writer has sent without receiving their SENDACK.
const IN_FLIGHT_MAX: usize = 64;
/// Large enough that one second of traffic exceeds a client's output buffer.
const PAYLOAD_BYTES: usize = 12 * 1024;

/// A message that a reader received: the channel (`type/id`), the seq and the message id.
type ReceivedMessage = (String, u64, i64);

/// The server's phase: serving (0), stopping (1) or serving again (2). A reader client holds the read lock while it
/// connects, so the phase cannot change meanwhile. The phase therefore tells whether the client reached the old or the
/// new server process.
type Phase = RwLock<u32>;

/// The observations of one reader.
#[derive(Default)]
struct ReaderLog {
    has_logged_in: bool,
    /// Ids of the messages received before the restart.
    before_restart: HashSet<i64>,
    after_restart: Vec<ReceivedMessage>,
    /// Number of messages received after the restart that had the DUP flag.
    dup_flagged: usize,
    /// Number of messages received after the restart that were also received before it.
    duplicates: usize,
    /// One error for each connection that the server closed although it was not being stopped.
    close_errors: Vec<String>,
    /// Time of the last login or RECV after the restart. `None` until the reader has reconnected.
    last_activity: Option<Instant>,
}

fn uid(prefix: &str, n: usize) -> String {
    format!("{prefix}{n}")
}

/// Receives and acknowledges messages until `done` is set. Reconnects immediately whenever the connection closes.
fn run_reader(addr: &str, uid: &str, phase: &Phase, done: &AtomicBool, log: &Mutex<ReaderLog>) {
    while !done.load(SeqCst) {
        let (connect_phase, connected) = {
            let phase = phase.read().unwrap();
            (*phase, Connection::connect(addr, &Login::new(uid)))
        };
        let Ok(mut client) = connected else {
            thread::sleep(Duration::from_millis(2));
            continue;
        };
        log.lock().unwrap().has_logged_in = true;
        if connect_phase == 2 {
            log.lock().unwrap().last_activity = Some(Instant::now());
        }
        // On each connection, the messages of a channel must arrive in seq order.
        let mut last_seqs: HashMap<String, u64> = HashMap::new();
        while !done.load(SeqCst) {
            let recv = match client.recv(Duration::from_millis(100)) {
                Ok(Some(Event::Recv(recv))) => recv,
                Ok(_) => continue,
                Err(e) => {
                    if *phase.read().unwrap() == connect_phase && connect_phase != 1 {
                        log.lock().unwrap().close_errors.push(format!("{uid}: {e}"));
                    }
                    break;
                }
            };
            let _ = client.recv_ack(&recv);
            let channel = format!("{}/{}", recv.channel_type, recv.channel_id);
            let mut log = log.lock().unwrap();
            if connect_phase < 2 {
                log.before_restart.insert(recv.message_id);
            } else {
                log.last_activity = Some(Instant::now());
                let is_duplicate = log.before_restart.contains(&recv.message_id);
                log.dup_flagged += usize::from(recv.flags.dup());
                log.duplicates += usize::from(is_duplicate);
                log.after_restart.push((channel.clone(), recv.message_seq, recv.message_id));
            }
            let previous_seq = last_seqs.insert(channel, recv.message_seq).unwrap_or(0);
            assert!(recv.message_seq > previous_seq, "{uid}: seq {} after {previous_seq}", recv.message_seq);
        }
    }
}

/// Sends messages alternately to the group and to one of the readers, until all are sent or the server stops. Counts
/// successful SENDACKs in `acked`.
fn run_writer(addr: &str, n: usize, phase: &Phase, acked: &AtomicU32) {
    let Ok(mut client) = Connection::connect(addr, &Login::new(&uid("writer", n))) else { return };
    let payload = vec![b'x'; PAYLOAD_BYTES];
    let (mut in_flight, mut refused) = (0, 0);
    for i in 0.. {
        if i == MESSAGES_PER_WRITER + refused {
            return;
        }
        let (to, channel_type) =
            if i % 2 == 0 { ("g".to_owned(), GROUP) } else { (uid("reader", i / 2 % READERS), PERSON) };
        if client.send(&to, channel_type, &format!("{n}-{i}"), &payload).is_err() {
            return;
        }
        in_flight += 1;
        while in_flight >= IN_FLIGHT_MAX {
            match client.recv(TIMEOUT) {
                Ok(Some(Event::SendAck(ack))) if ack.reason.0 == SUCCESS => {
                    acked.fetch_add(1, SeqCst);
                    in_flight -= 1;
                }
                // An overloaded server rejects messages that it could not store in time. Send an additional message to
                // replace the rejected one.
                Ok(Some(Event::SendAck(_))) if *phase.read().unwrap() == 0 => {
                    (in_flight, refused) = (in_flight - 1, refused + 1)
                }
                // The server is shutting down or has exited.
                Ok(Some(Event::SendAck(_)) | None) | Err(_) => return,
                Ok(Some(_)) => {}
            }
        }
    }
}

/// Stops the server with `stop_server` while the writers are sending, and starts it again. Returns the readers' logs,
/// and how often the new process read messages from a log to push them.
fn restart_under_load(stop_server: fn(&mut Server)) -> (Vec<ReaderLog>, f64) {
    // Disable the per-user rate limits, because a few writers generate the load of thousands of users.
    let mut server = Server::start(Options::default().arg("--messages-per-user=0").arg("--bytes-per-user=0"));
    let members: Vec<String> = (0..READERS).map(|n| uid("reader", n)).collect();
    let writers = (0..WRITERS).map(|n| uid("writer", n));
    let subscribers: Vec<String> = members.iter().cloned().chain(writers).collect();
    let response =
        server.api().post("/channel", &json!({"channel_id": "g", "channel_type": GROUP, "subscribers": subscribers}));
    assert_eq!(response.status, 200);

    let (phase, done, acked) = (Phase::new(0), AtomicBool::new(false), AtomicU32::new(0));
    let logs: Vec<Mutex<ReaderLog>> = members.iter().map(|_| Mutex::default()).collect();
    let addr = server.tcp();
    thread::scope(|s| {
        let stop_readers = SetOnDrop(&done);
        for (uid, log) in members.iter().zip(&logs) {
            let (addr, phase, done) = (&addr, &phase, &done);
            s.spawn(move || run_reader(addr, uid, phase, done, log));
        }
        let wait_for_readers = |what: &str, is_ready: fn(&ReaderLog) -> bool| {
            wait_for(what, TIMEOUT, || logs.iter().all(|log| is_ready(&log.lock().unwrap())).then_some(()));
        };
        wait_for_readers("the readers to log in", |log| log.has_logged_in);
        for n in 0..WRITERS {
            let (addr, phase, acked) = (&addr, &phase, &acked);
            s.spawn(move || run_writer(addr, n, phase, acked));
        }
        // A SENDACK does not wait for the delivery, so on a busy host the writers can be far ahead of a reader.
        wait_for_readers("the first message of each reader", |log| !log.before_restart.is_empty());
        let half = (WRITERS * MESSAGES_PER_WRITER / 2) as u32;
        // The timeout restarts with each new SENDACK, so a slow host does not fail the test.
        let mut progress = 0;
        while progress < half {
            let new_progress = || Some(acked.load(SeqCst)).filter(|n| *n > progress);
            progress = wait_for("another SENDACK", TIMEOUT, new_progress);
        }
        *phase.write().unwrap() = 1;
        stop_server(&mut server);
        *phase.write().unwrap() = 2;
        server.launch();

        // Wait until the readers are idle. Then send one more message, which must reach all of them.
        wait_for_readers("the readers to become idle", |log| {
            log.last_activity.is_some_and(|at| at.elapsed() > Duration::from_secs(2))
        });
        let mut client = Connection::connect(&addr, &Login::new("writer0")).expect("login failed");
        client.send("g", GROUP, "last", b"last").expect("send failed");
        let last_ack = loop {
            match client.recv(TIMEOUT).expect("connection closed").expect("timed out waiting for a response") {
                Event::SendAck(ack) => break (ack.reason.0, ack.message_id),
                _ => continue,
            }
        };
        assert_eq!(last_ack.0, SUCCESS);
        let has_last_message =
            |r: &Mutex<ReaderLog>| r.lock().unwrap().after_restart.iter().any(|(_, _, id)| *id == last_ack.1);
        wait_for("the last message to arrive", TIMEOUT, || logs.iter().all(has_last_message).then_some(()));
        drop(stop_readers);
    });
    // All acknowledged messages must be stored, so that offline users can sync them.
    let stored: usize = members
        .iter()
        .flat_map(|r| (0..WRITERS).map(move |n| (r, uid("writer", n))))
        .map(|(r, w)| server.api().person_messages(r, &w, 1).len())
        .sum::<usize>()
        + server.api().channel_messages("reader0", "g", GROUP, 1).len();
    // `stored` includes the final message (`last`), which `acked` does not count. So `stored` must be strictly greater.
    assert!(stored > acked.load(SeqCst) as usize, "{stored} stored, {acked:?} acknowledged");
    let page = server.metrics();
    let log_reads: f64 =
        series(&page).filter(|(name, _)| name.starts_with("wukongim_pushes_from_log_total")).map(|(_, n)| n).sum();
    assert_eq!(server.sigterm().code(), Some(0));
    let logs: Vec<ReaderLog> = logs.into_iter().map(|t| t.into_inner().unwrap()).collect();
    let sum = |field: fn(&ReaderLog) -> usize| logs.iter().map(field).sum::<usize>();
    eprintln!(
        "{} messages acknowledged; after the restart: {} redelivered, {} duplicates; {} connections closed",
        acked.load(SeqCst),
        sum(|r| r.dup_flagged),
        sum(|r| r.duplicates),
        sum(|r| r.close_errors.len()),
    );
    for reader in &logs {
        assert!(reader.close_errors.is_empty(), "the server closed a reader's connection: {:?}", reader.close_errors);
    }
    (logs, log_reads)
}

#[test]
#[ignore = "slow: load test with 2,400 messages of 12 KiB"]
fn graceful_shutdown_causes_no_redelivery() {
    let (logs, _) = restart_under_load(|server| assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail()));
    for reader in &logs {
        assert_eq!((reader.dup_flagged, reader.duplicates), (0, 0));
    }
}

#[test]
#[ignore = "slow: load test with 2,400 messages of 12 KiB"]
fn redelivery_after_crash_does_not_disconnect_readers() {
    let (logs, log_reads) = restart_under_load(Server::kill9);
    // Redelivery races with the logins, so a reader may see none of it. `core/tests/core/restart_redelivery.rs`
    // controls that order.
    assert!(log_reads > 0.0, "the server redelivered nothing");
    assert!(logs.iter().all(|r| !r.before_restart.is_empty() && !r.after_restart.is_empty()));
}
