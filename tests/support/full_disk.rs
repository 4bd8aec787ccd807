//! The expected behaviour of a server whose disk fills up, for a simulated and for a real file system.

use super::{Server, TIMEOUT, wait_for};
use serde_json::json;
use std::time::Duration;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login};

pub const SUCCESS: u8 = 1;

const SYSTEM_ERROR: u8 = 15;

/// Reason and seq of the answer.
pub fn send_and_wait(client: &mut Connection, msg_no: &str) -> (u8, u64) {
    client.send("bob", 1, msg_no, b"{}").expect("sent");
    loop {
        match client.recv(TIMEOUT).expect("a connection").expect("an answer") {
            Event::SendAck(ack) => return (ack.reason.0, ack.message_seq),
            _ => continue,
        }
    }
}

fn wait_for_low_space(server: &Server, low: bool) {
    wait_for("the server to notice", TIMEOUT, || (server.metric("storage_space_low") == u64::from(low)).then_some(()));
}

/// A disk becomes full by `fill` and empty by `clear`.
pub fn assert_recovers_from_full_disk(server: &mut Server, fill: &dyn Fn(), clear: &dyn Fn()) {
    let login = |server: &Server| Connection::connect(&server.tcp(), &Login::new("ann")).expect("a login");
    let mut client = login(server);
    assert_eq!(send_and_wait(&mut client, "before"), (SUCCESS, 1));

    fill();
    wait_for_low_space(server, true);
    // The gauge moves before the shards are told.
    wait_for("the shards to know", TIMEOUT, || (send_and_wait(&mut client, "") == (SYSTEM_ERROR, 0)).then_some(()));
    let stored = server.api().person_messages("ann", "bob", 1).len() as u64;
    assert_eq!(send_and_wait(&mut client, "during"), (SYSTEM_ERROR, 0));
    assert_eq!(send_and_wait(&mut client, "before"), (SUCCESS, 1), "what is stored is found when it is sent again");
    let token = json!({"uid": "ann", "token": "t", "device_flag": 1, "device_level": 0});
    let refused = server.api().post("/user/token", &token);
    assert_eq!((refused.status, refused.json()["msg"].as_str()), (400, Some("the disk is full")));
    assert_eq!(server.api().get("/health").status, 200);
    // A probe keeps it: its clients have their data nowhere else. It says what is wrong, and what to do.
    let readiness = server.api().get("/readyz");
    assert_eq!((readiness.status, &readiness.json()["ready"]), (200, &json!(true)));
    assert!(
        readiness.json()["refusing"].as_str().is_some_and(|reason| reason.contains("Free some space")),
        "{readiness:?}"
    );
    assert!(server.metric("storage_free_bytes") > 0);
    let mut bob = Connection::connect(&server.tcp(), &Login::new("bob")).expect("logins go on");
    assert_eq!(
        server.api().person_messages("ann", "bob", 1).len() as u64,
        stored,
        "reads go on, and nothing was added"
    );
    assert!(server.is_running());

    // It is told again after a crash, before it serves.
    server.restart();
    let mut client = login(server);
    assert_eq!(send_and_wait(&mut client, "during"), (SYSTEM_ERROR, 0));

    clear();
    wait_for_low_space(server, false);
    wait_for("the shards to know", TIMEOUT, || (send_and_wait(&mut client, "during").0 == SUCCESS).then_some(()));
    assert_eq!(server.api().get("/readyz").json(), json!({"ready": true}));
    assert_eq!(send_and_wait(&mut client, "after"), (SUCCESS, stored + 2));
    let names: Vec<String> =
        server.api().person_messages("ann", "bob", 1).into_iter().map(|m| m.client_msg_no).collect();
    assert_eq!(names.iter().filter(|name| !name.is_empty()).collect::<Vec<_>>(), ["before", "during", "after"]);
    assert_eq!(server.api().post("/user/token", &token).status, 200);
    drop(bob.recv(Duration::ZERO));
    assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
}
