//! A busy server ends, and everybody comes back at once: nobody who reads is closed, and after a graceful stop nothing that was handed on
//! is handed on again.

use serde_json::json;
use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Mutex, RwLock};
use std::thread;
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login};
use wukong_tests::support::{Options, Server, SetOnDrop, TIMEOUT, wait_for};

const SUCCESS: u8 = 1;
const GROUP: u8 = 2;
const PERSON: u8 = 1;
const READERS: usize = 6;
const WRITERS: usize = 4;
/// Messages of a writer, and how many of them may wait for their SENDACK.
const MESSAGES: usize = 1_200;
const PIPELINE: usize = 64;
/// Of a payload: what was said within the last second is more than may wait to be written to a client.
const LENGTH: usize = 12 * 1024;

/// A message as a reader got it: by channel and sender, seq, and id.
type Got = (String, u64, i64);

/// The server's phase: serving (0), stopping (1), serving again (2). A reader holds the read lock while it connects,
/// so the phase that it saw identifies the process that it reached.
type Phase = RwLock<u32>;

#[derive(Default)]
struct Reader {
    /// Before the end and after it.
    before: HashSet<i64>,
    after: Vec<Got>,
    /// Of those after it, how many came as repetitions, and how many of these the reader had.
    again: usize,
    had: usize,
    /// Connections that the server closed while it served.
    closed: Vec<String>,
    /// The last login or RECV after the restart; `None` until the reader has reconnected.
    last: Option<Instant>,
}

fn uid(what: &str, n: usize) -> String {
    format!("{what}{n}")
}

/// Reads and acknowledges all that comes, and connects again at once whenever the connection is gone.
fn read(addr: &str, uid: &str, phase: &Phase, over: &AtomicBool, told: &Mutex<Reader>) {
    while !over.load(SeqCst) {
        let (began, connected) = {
            let phase = phase.read().unwrap();
            (*phase, Connection::connect(addr, &Login::new(uid)))
        };
        let Ok(mut client) = connected else {
            thread::sleep(Duration::from_millis(2));
            continue;
        };
        if began == 2 {
            told.lock().unwrap().last = Some(Instant::now());
        }
        // First RECVs of a channel come in its order, on every connection.
        let mut last: HashMap<String, u64> = HashMap::new();
        while !over.load(SeqCst) {
            let recv = match client.recv(Duration::from_millis(100)) {
                Ok(Some(Event::Recv(recv))) => recv,
                Ok(_) => continue,
                Err(e) => {
                    if *phase.read().unwrap() == began && began != 1 {
                        told.lock().unwrap().closed.push(format!("{uid}: {e}"));
                    }
                    break;
                }
            };
            let _ = client.recv_ack(&recv);
            let channel = format!("{}/{}", recv.channel_type, recv.channel_id);
            let mut told = told.lock().unwrap();
            if began < 2 {
                told.before.insert(recv.message_id);
            } else {
                told.last = Some(Instant::now());
                let had = told.before.contains(&recv.message_id);
                told.again += usize::from(recv.flags.dup());
                told.had += usize::from(had);
                told.after.push((channel.clone(), recv.message_seq, recv.message_id));
            }
            let before = last.insert(channel, recv.message_seq).unwrap_or(0);
            assert!(recv.message_seq > before, "{uid}: seq {} after {before}", recv.message_seq);
        }
    }
}

/// Says things to the group and to every reader by turns, until the server is gone; returns how many were acknowledged.
fn write(addr: &str, n: usize, phase: &Phase, acked: &AtomicU32) {
    let Ok(mut client) = Connection::connect(addr, &Login::new(&uid("writer", n))) else { return };
    let payload = vec![b'x'; LENGTH];
    let (mut open, mut refused) = (0, 0);
    for i in 0.. {
        if i == MESSAGES + refused {
            return;
        }
        let (to, kind) = if i % 2 == 0 { ("g".to_owned(), GROUP) } else { (uid("reader", i / 2 % READERS), PERSON) };
        if client.send(&to, kind, &format!("{n}-{i}"), &payload).is_err() {
            return;
        }
        open += 1;
        while open >= PIPELINE {
            match client.recv(TIMEOUT) {
                Ok(Some(Event::SendAck(ack))) if ack.reason.0 == SUCCESS => {
                    acked.fetch_add(1, SeqCst);
                    open -= 1;
                }
                // A starved server refuses what it could not store in time. Another message takes its place.
                Ok(Some(Event::SendAck(_))) if *phase.read().unwrap() == 0 => (open, refused) = (open - 1, refused + 1),
                // Refused because the server stops, or gone.
                Ok(Some(Event::SendAck(_)) | None) | Err(_) => return,
                Ok(Some(_)) => {}
            }
        }
    }
}

/// `end` ends the server while everybody writes. Returns what the readers were told.
fn ends_and_comes_back(end: fn(&mut Server)) -> Vec<Reader> {
    // A few writers do here what thousands of people do elsewhere.
    let mut server = Server::start(Options::default().arg("--messages-per-user=0").arg("--bytes-per-user=0"));
    let members: Vec<String> = (0..READERS).map(|n| uid("reader", n)).collect();
    let writers = (0..WRITERS).map(|n| uid("writer", n));
    let all: Vec<String> = members.iter().cloned().chain(writers).collect();
    let made = server.api().post("/channel", &json!({"channel_id": "g", "channel_type": GROUP, "subscribers": all}));
    assert_eq!(made.status, 200);

    let (phase, over, acked) = (Phase::new(0), AtomicBool::new(false), AtomicU32::new(0));
    let told: Vec<Mutex<Reader>> = members.iter().map(|_| Mutex::default()).collect();
    let addr = server.tcp();
    thread::scope(|s| {
        let readers = SetOnDrop(&over);
        for (uid, told) in members.iter().zip(&told) {
            let (addr, phase, over) = (&addr, &phase, &over);
            s.spawn(move || read(addr, uid, phase, over, told));
        }
        for n in 0..WRITERS {
            let (addr, phase, acked) = (&addr, &phase, &acked);
            s.spawn(move || write(addr, n, phase, acked));
        }
        let half = (WRITERS * MESSAGES / 2) as u32;
        // However slow the machine: as long as it goes on.
        let mut seen = 0;
        while seen < half {
            let more = || Some(acked.load(SeqCst)).filter(|n| *n > seen);
            seen = wait_for("another SENDACK", TIMEOUT, more);
        }
        *phase.write().unwrap() = 1;
        end(&mut server);
        *phase.write().unwrap() = 2;
        server.launch();

        // When nothing has come for a while, one thing more reaches everybody.
        let quiet = |r: &Mutex<Reader>| r.lock().unwrap().last.is_some_and(|at| at.elapsed() > Duration::from_secs(2));

        wait_for("silence", TIMEOUT, || told.iter().all(quiet).then_some(()));
        let mut client = Connection::connect(&addr, &Login::new("writer0")).expect("it serves");
        client.send("g", GROUP, "the last", b"the last").expect("sent");
        let last = loop {
            match client.recv(TIMEOUT).expect("a connection").expect("an answer") {
                Event::SendAck(ack) => break (ack.reason.0, ack.message_id),
                _ => continue,
            }
        };
        assert_eq!(last.0, SUCCESS);
        let has = |r: &Mutex<Reader>| r.lock().unwrap().after.iter().any(|(_, _, id)| *id == last.1);
        wait_for("the last message to arrive", TIMEOUT, || told.iter().all(has).then_some(()));
        drop(readers);
    });
    // What was acknowledged is there for who was away.
    let stored: usize = members
        .iter()
        .flat_map(|r| (0..WRITERS).map(move |n| (r, uid("writer", n))))
        .map(|(r, w)| server.api().channel(r, &w, 1).len())
        .sum::<usize>()
        + server.api().log("reader0", "g", GROUP, 1).len();
    assert!(stored > acked.load(SeqCst) as usize, "{stored} stored, {acked:?} acknowledged");
    assert_eq!(server.sigterm().code(), Some(0));
    let told: Vec<Reader> = told.into_iter().map(|t| t.into_inner().unwrap()).collect();
    let sum = |of: fn(&Reader) -> usize| told.iter().map(of).sum::<usize>();
    eprintln!(
        "{} messages acknowledged; after the restart {} came again, {} of which their readers had; {} connections closed",
        acked.load(SeqCst),
        sum(|r| r.again),
        sum(|r| r.had),
        sum(|r| r.closed.len()),
    );
    for reader in &told {
        assert!(reader.closed.is_empty(), "who reads is not closed: {:?}", reader.closed);
    }
    told
}

#[test]
#[ignore = "slow: load test with 2,400 messages of 12 KiB"]
fn after_a_graceful_stop_nothing_comes_again() {
    let told = ends_and_comes_back(|server| assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail()));
    for reader in &told {
        assert_eq!((reader.again, reader.had), (0, 0));
    }
}

#[test]
#[ignore = "slow: load test with 2,400 messages of 12 KiB"]
fn after_a_crash_some_comes_again_and_closes_nobody() {
    let told = ends_and_comes_back(Server::kill9);
    assert!(told.iter().all(|r| !r.before.is_empty() && !r.after.is_empty()));
}
