//! Checks the behavior of a server whose disk fills up. The tests for a simulated and a real file system share this
//! code.

use super::{Server, TIMEOUT, wait_for};
use serde_json::json;
use std::time::Duration;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login};

/// Reason code of a successful SENDACK.
pub const SUCCESS: u8 = 1;

const SYSTEM_ERROR: u8 = 15;

/// Sends a message to bob, and returns the reason code and seq of its SENDACK.
pub fn send_and_wait(client: &mut Connection, msg_no: &str) -> (u8, u64) {
    client.send("bob", 1, msg_no, b"{}").expect("send failed");
    loop {
        match client.recv(TIMEOUT).expect("connection closed").expect("timed out waiting for a response") {
            Event::SendAck(ack) => return (ack.reason.0, ack.message_seq),
            _ => continue,
        }
    }
}

fn wait_for_low_space(server: &Server, low: bool) {
    wait_for("storage_space_low to change", TIMEOUT, || {
        (server.metric("storage_space_low") == u64::from(low)).then_some(())
    });
}

/// Asserts that `server` rejects writes but serves reads while its disk is full, and then recovers.
///
/// `fill` must fill the disk, and `clear` must free the space again. The server is stopped at the end.
pub fn assert_recovers_from_full_disk(server: &mut Server, fill: &dyn Fn(), clear: &dyn Fn()) {
    let login = |server: &Server| Connection::connect(&server.tcp(), &Login::new("ann")).expect("login failed");
    let mut client = login(server);
    assert_eq!(send_and_wait(&mut client, "before"), (SUCCESS, 1));

    fill();
    wait_for_low_space(server, true);
    // The gauge changes before the shards learn that the disk is full, so a few more SENDs may still succeed.
    wait_for("SENDs to be rejected", TIMEOUT, || (send_and_wait(&mut client, "") == (SYSTEM_ERROR, 0)).then_some(()));
    let stored = server.api().person_messages("ann", "bob", 1).len() as u64;
    assert_eq!(send_and_wait(&mut client, "during"), (SYSTEM_ERROR, 0));
    assert_eq!(send_and_wait(&mut client, "before"), (SUCCESS, 1), "a resend of a stored message must succeed");
    let token = json!({"uid": "ann", "token": "t", "device_flag": 1, "device_level": 0});
    let refused = server.api().post("/user/token", &token);
    assert_eq!((refused.status, refused.json()["msg"].as_str()), (400, Some("the disk is full")));
    assert_eq!(server.api().get("/health").status, 200);
    // The node must still report that it is ready: no other node has the data, so a load balancer could not send the
    // clients elsewhere. The response includes the problem and the remedy.
    let readiness = server.api().get("/readyz");
    assert_eq!((readiness.status, &readiness.json()["ready"]), (200, &json!(true)));
    assert!(
        readiness.json()["refusing"].as_str().is_some_and(|reason| reason.contains("Free some space")),
        "{readiness:?}"
    );
    assert!(server.metric("storage_free_bytes") > 0);
    let mut bob =
        Connection::connect(&server.tcp(), &Login::new("bob")).expect("logins must work while the disk is full");
    assert_eq!(
        server.api().person_messages("ann", "bob", 1).len() as u64,
        stored,
        "reads must work, and no message must have been added"
    );
    assert!(server.is_running());

    // After a crash, the shards must be notified of the full disk before they serve requests.
    server.restart();
    let mut client = login(server);
    assert_eq!(send_and_wait(&mut client, "during"), (SYSTEM_ERROR, 0));

    clear();
    wait_for_low_space(server, false);
    wait_for("SENDs to be accepted again", TIMEOUT, || {
        (send_and_wait(&mut client, "during").0 == SUCCESS).then_some(())
    });
    assert_eq!(server.api().get("/readyz").json(), json!({"ready": true}));
    assert_eq!(send_and_wait(&mut client, "after"), (SUCCESS, stored + 2));
    let names: Vec<String> =
        server.api().person_messages("ann", "bob", 1).into_iter().map(|m| m.client_msg_no).collect();
    assert_eq!(names.iter().filter(|name| !name.is_empty()).collect::<Vec<_>>(), ["before", "during", "after"]);
    assert_eq!(server.api().post("/user/token", &token).status, 200);
    drop(bob.recv(Duration::ZERO));
    assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
}
