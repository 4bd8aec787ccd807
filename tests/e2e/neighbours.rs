//! One user who sends without end, and clients who read nothing: others are served as before, and nobody is refused for them.

use serde_json::json;
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login};
use wukong_tests::support::{Options, Server, TIMEOUT};

const SUCCESS: u8 = 1;
const MIB: u64 = 1 << 20;

fn connect(server: &Server, uid: &str) -> Connection {
    Connection::connect(&server.tcp(), &Login::new(uid)).unwrap_or_else(|e| panic!("{uid}: {e}"))
}

/// Reads until so many SENDs are answered, with yes.
fn answered(client: &mut Connection, mut count: usize) {
    while count > 0 {
        match client.recv(TIMEOUT).expect("a connection").expect("an answer") {
            Event::SendAck(ack) => {
                assert_eq!(ack.reason.0, SUCCESS, "{} were left", count - 1);
                count -= 1;
            }
            Event::Recv(recv) => client.recv_ack(&recv).expect("written"),
            _ => {}
        }
    }
}

/// Ann sends `count` messages at once; meanwhile bob and carl talk to each other. Returns how many of theirs were answered before the
/// last of ann's, and how long hers took.
fn sends_without_end(server: &Server, count: usize, to: impl Fn(usize) -> String) -> (u32, Duration) {
    let (mut bob, mut carl) = (connect(server, "bob"), connect(server, "carl"));
    let mut ann = connect(server, "ann");
    let began = Instant::now();
    for i in 0..count {
        ann.send(&to(i), 1, &format!("ann {i}"), b"{}").expect("written");
    }
    let ann = std::thread::spawn(move || answered(&mut ann, count));
    let mut turns = 0;
    while !ann.is_finished() {
        bob.send("carl", 1, &format!("bob {turns}"), b"{}").expect("written");
        answered(&mut bob, 1);
        carl.send("bob", 1, &format!("carl {turns}"), b"{}").expect("written");
        answered(&mut carl, 1);
        turns += 1;
        std::thread::sleep(Duration::from_millis(5));
    }
    ann.join().expect("all of hers were stored");
    (turns, began.elapsed())
}

#[test]
fn who_sends_too_much_is_slowed_down_and_refused_nothing() {
    let server = Server::start(Options::default().env("WK_LIMITS_MESSAGESPERUSER", "100"));
    // Five seconds' worth pass at once, and with them what is under way; the rest needs time.
    let (turns, took) = sends_without_end(&server, 1_500, |_| "dora".into());
    assert!(took > Duration::from_secs(3), "{took:?}");
    assert!(turns > 10, "others had {turns} turns");
    assert!(server.metric("connections_paused_total") > 0);
    assert_eq!(server.api().channel("ann", "dora", 1).len(), 1_500);
}

#[test]
fn who_opens_too_many_chats_is_slowed_down_as_well() {
    let server = Server::start(Options::default().env("WK_LIMITS_NEWCHATSPERUSER", "100"));
    // A chat counts when it is stored, so the 512 SENDs that may be under way pass on top of the burst of 500.
    let (turns, took) = sends_without_end(&server, 1_500, |i| format!("peer {i}"));
    assert!(took > Duration::from_secs(3) && turns > 10, "{took:?}, {turns}");
    assert!(server.metric("connections_paused_total") > 0);
}

#[test]
fn clients_that_read_nothing_share_a_limit_and_the_others_get_everything() {
    let most = 4 * MIB;
    let options = Options::default().env("WK_LIMITS_UNWRITTEN", most.to_string()).env("WK_SHARDS", "1");
    let server = Server::start(options);
    let uids: Vec<String> = (0..8).map(|n| format!("deaf {n}")).collect();
    let members: Vec<&str> = uids.iter().map(String::as_str).chain(["ann", "bob"]).collect();
    let group = json!({"channel_id": "g", "channel_type": 2, "subscribers": members});
    assert_eq!(server.api().post("/channel", &group).status, 200);
    let deaf: Vec<Connection> = uids.iter().map(|uid| connect(&server, uid)).collect();
    let (mut ann, mut bob) = (connect(&server, "ann"), connect(&server, "bob"));
    let payload = vec![b'x'; 300_000];
    let mut sent = 0;
    // What the kernel takes for a client that does not read comes on top, some MiB for each.
    while server.metric("connections_over_backlog_total") < 3 {
        assert!(sent < 300, "{} wait", server.metric("unwritten_bytes"));
        ann.send("g", 2, &format!("{sent}"), &payload).expect("written");
        answered(&mut ann, 1);
        sent += 1;
        loop {
            match bob.recv(TIMEOUT).expect("bob reads, and stays").expect("a message") {
                Event::Recv(recv) => {
                    assert_eq!((recv.message_seq, recv.payload.len()), (sent, payload.len()));
                    bob.recv_ack(&recv).expect("written");
                    break;
                }
                _ => continue,
            }
        }
        assert!(server.metric("unwritten_bytes") <= most + MIB, "after {sent}");
    }
    drop(deaf);
    ann.send("g", 2, "last", b"{}").expect("written");
    answered(&mut ann, 1);
}
