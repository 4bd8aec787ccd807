//! Tests the daily budget of stored bytes, and the commands of a blocked member.

use super::{backend, call_as, first_edit, in_team, options, outcome, send_checked};
use serde_json::json;
use std::time::Duration;
use wukong_client::blocking::Connection;
use wukong_client::sys::new_msg_no;
use wukong_client::{Event, Login, ReasonCode, text_payload};
use wukong_tests::support::{Cluster, Server, jwt, wait_until};

fn log_in(server: &Server, uid: &str) -> Connection {
    let login = Login { token: jwt::token(uid), device_id: new_msg_no(), ..Login::new(uid) };
    Connection::connect(&server.tcp(), &login).unwrap()
}

fn next_event(conn: &mut Connection) -> Event {
    conn.recv(Duration::from_secs(20)).unwrap().expect("no frame has arrived")
}

/// Sends `payload` to the group `team`. Returns the reason code and the seq.
fn send(conn: &mut Connection, payload: &[u8]) -> (ReasonCode, u64) {
    conn.send("team", 2, &new_msg_no(), payload).unwrap();
    loop {
        if let Event::SendAck(ack) = next_event(conn) {
            return (ack.reason, ack.message_seq);
        }
    }
}

const TYPING: &[u8] = br#"{"type":99,"cmd":"typing"}"#;

#[test]
fn exceeded_budget_rejects_messages_and_edits_on_every_node() {
    let cluster = Cluster::start(&options().arg("--daily-bytes-per-user=20000"));
    let first = &cluster.nodes[0];
    backend(first, "/channel", &in_team(json!({"subscribers": ["ann", "bob"]})));
    let id = send_checked(first, "ann", "hello");
    let mut ann = log_in(first, "ann");
    assert_eq!(send(&mut ann, &text_payload(&"x".repeat(30_000))).0, ReasonCode::SUCCESS);
    wait_until("the budget to apply", || send(&mut ann, &text_payload("x")).0 == ReasonCode::STORAGE_QUOTA_EXCEEDED);
    drop(ann);
    for node in &cluster.nodes {
        let mut ann = log_in(node, "ann");
        assert_eq!(send(&mut ann, &text_payload("x")), (ReasonCode::STORAGE_QUOTA_EXCEEDED, 0));
        assert_eq!(send(&mut ann, TYPING), (ReasonCode::SUCCESS, 0));
        assert_eq!(outcome(&call_as(node, "ann", "/message/update", &first_edit(&id))), "403 storage_quota_exceeded");
        assert!(node.metric("storage_quota_refusals_total") > 0);
    }
    assert_eq!(send(&mut log_in(first, "bob"), &text_payload("x")).0, ReasonCode::SUCCESS);
    assert_eq!(outcome(&call_as(first, "ann", "/message/recall", &in_team(json!({"message_id": id})))), "200");
}

#[test]
fn blocker_gets_the_text_of_a_blocked_member_but_not_the_typing_command() {
    let cluster = Cluster::start(&options().arg("--client-api-features=blocking"));
    backend(&cluster.nodes[0], "/channel", &in_team(json!({"subscribers": ["bob", "cat", "eve"]})));
    assert_eq!(outcome(&call_as(&cluster.nodes[0], "bob", "/user/block", &json!({"uids": ["eve"]}))), "200");
    let [mut bob, mut cat, mut eve] =
        [(0, "bob"), (1, "cat"), (2, "eve")].map(|(n, uid)| log_in(&cluster.nodes[n], uid));
    let text = text_payload("hello");
    for payload in [TYPING, &text[..]] {
        assert_eq!(send(&mut eve, payload).0, ReasonCode::SUCCESS);
    }
    for (conn, expected) in [(&mut bob, &text[..]), (&mut cat, TYPING)] {
        let Event::Recv(first) = next_event(conn) else { panic!("expected a message") };
        assert_eq!(first.payload, expected);
    }
}
