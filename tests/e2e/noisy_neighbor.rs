//! Tests two kinds of misbehaving clients: a user who floods the server, and clients that stop reading. Neither may
//! block other users or cause messages to be rejected.

use serde_json::json;
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login};
use wukong_tests::support::{Options, Server, TIMEOUT, wait_for};

const SUCCESS: u8 = 1;
const MIB: u64 = 1 << 20;

fn connect(server: &Server, uid: &str) -> Connection {
    Connection::connect(&server.tcp(), &Login::new(uid)).unwrap_or_else(|e| panic!("{uid}: {e}"))
}

/// Reads until `count` successful SENDACKs have arrived, and acknowledges any RECVs.
fn wait_for_acks(client: &mut Connection, mut count: usize) {
    while count > 0 {
        match client.recv(TIMEOUT).expect("connection closed").expect("timed out waiting for a response") {
            Event::SendAck(ack) => {
                assert_eq!(ack.reason.0, SUCCESS, "SEND rejected, {} more pending", count - 1);
                count -= 1;
            }
            Event::Recv(recv) => client.recv_ack(&recv).expect("write failed"),
            _ => {}
        }
    }
}

/// Ann sends 1,500 messages at once and exceeds her rate limit. While she is throttled, Bob and Carl exchange messages.
/// Ann keeps sending until they have finished.
///
/// Returns the number of messages that Ann sent, and the time until her last SENDACK.
fn flood_while_others_chat(server: &Server, recipient: impl Fn(usize) -> String) -> (usize, Duration) {
    const BURST: usize = 1_500;
    const PENDING_MIN: usize = 100;
    let [mut ann, mut bob, mut carl] = ["ann", "bob", "carl"].map(|uid| connect(server, uid));
    let started = Instant::now();
    let (mut sent, mut acked) = (0, 0);
    std::thread::scope(|scope| {
        let others = scope.spawn(|| {
            wait_for("Ann to be throttled", TIMEOUT, || (server.metric("connections_paused_total") > 0).then_some(()));
            for round in 0..11 {
                bob.send("carl", 1, &format!("bob {round}"), b"{}").expect("write failed");
                wait_for_acks(&mut bob, 1);
                carl.send("bob", 1, &format!("carl {round}"), b"{}").expect("write failed");
                wait_for_acks(&mut carl, 1);
            }
        });
        loop {
            while sent < BURST || (sent < acked + PENDING_MIN && !others.is_finished()) {
                ann.send(&recipient(sent), 1, &format!("ann {sent}"), b"{}").expect("write failed");
                sent += 1;
            }
            if acked == sent {
                break;
            }
            wait_for_acks(&mut ann, 1);
            acked += 1;
        }
    });
    (sent, started.elapsed())
}

#[test]
fn sender_above_message_rate_is_throttled_without_rejections() {
    let server = Server::start(Options::default().env("WK_LIMITS_MESSAGESPERUSER", "100"));
    // The rate limit allows a burst of 500 messages, and the connection may have another 512 SENDs in flight. The
    // remaining messages pass at 100 per second, which takes more than 3 s.
    let (sent, elapsed) = flood_while_others_chat(&server, |_| "dora".into());
    assert!(elapsed > Duration::from_secs(3), "{elapsed:?}");
    assert_eq!(server.api().person_messages("ann", "dora", 1).len(), sent);
}

#[test]
fn sender_above_new_chat_rate_is_throttled_without_rejections() {
    let server = Server::start(Options::default().env("WK_LIMITS_NEWCHATSPERUSER", "100"));
    // A *new chat* is a channel whose first message is from this user. The rate limit allows a burst of 500 new chats.
    // A new chat is counted only when it is stored, so the 512 SENDs that a connection may have in flight pass too. The
    // remaining chats pass at 100 per second, which takes more than 3 s.
    let (_, elapsed) = flood_while_others_chat(&server, |i| format!("peer {i}"));
    assert!(elapsed > Duration::from_secs(3), "{elapsed:?}");
}

#[test]
fn stalled_clients_share_output_limit_and_do_not_affect_others() {
    let output_limit = 4 * MIB;
    let options = Options::default().env("WK_LIMITS_MAXOUTPUTBUFFER", output_limit.to_string()).env("WK_SHARDS", "1");
    let server = Server::start(options);
    let uids: Vec<String> = (0..8).map(|n| format!("stalled {n}")).collect();
    let members: Vec<&str> = uids.iter().map(String::as_str).chain(["ann", "bob"]).collect();
    let group = json!({"channel_id": "g", "channel_type": 2, "subscribers": members});
    assert_eq!(server.api().post("/channel", &group).status, 200);
    let stalled_clients: Vec<Connection> = uids.iter().map(|uid| connect(&server, uid)).collect();
    let (mut ann, mut bob) = (connect(&server, "ann"), connect(&server, "bob"));
    let payload = vec![b'x'; 300_000];
    let mut sent = 0;
    // The kernel also buffers a few MiB for each stalled client, so it takes many messages to reach the limit.
    while server.metric("connections_over_output_buffer_total") < 3 {
        assert!(
            sent < 300,
            "stalled clients were not closed; {} bytes are buffered",
            server.metric("output_buffer_bytes")
        );
        ann.send("g", 2, &format!("{sent}"), &payload).expect("write failed");
        wait_for_acks(&mut ann, 1);
        sent += 1;
        loop {
            match bob
                .recv(TIMEOUT)
                .expect("a client that reads must stay connected")
                .expect("timed out waiting for a message")
            {
                Event::Recv(recv) => {
                    assert_eq!((recv.message_seq, recv.payload.len()), (sent, payload.len()));
                    bob.recv_ack(&recv).expect("write failed");
                    break;
                }
                _ => continue,
            }
        }
        assert!(server.metric("output_buffer_bytes") <= output_limit + MIB, "limit exceeded after {sent} messages");
    }
    drop(stalled_clients);
    ann.send("g", 2, "last", b"{}").expect("write failed");
    wait_for_acks(&mut ann, 1);
}
