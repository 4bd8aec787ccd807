//! Tests a server with a low open file limit. Each listening port may use only a share of the file descriptors, so that
//! the database never runs out of them.

use serde_json::json;
use std::net::TcpStream;
use std::process::Command;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login};
use wukong_tests::server_binary;
use wukong_tests::support::process::lock_many_sockets;
use wukong_tests::support::{Options, Server, TIMEOUT, TempDir};

const SUCCESS: u8 = 1;

/// Returns options for a server with a hard limit of `limit` open files.
fn options_with_file_limit(limit: u64) -> Options {
    let shell = ["sh", "-c", &format!("ulimit -n {limit} && exec \"$0\" \"$@\"")].map(Into::into);
    // Use one shard, because each shard needs its own file descriptors. Connections that never log in have separate
    // limits and are not tested here.
    Options { wrapper: shell.into(), ..Options::default() }.arg("--shards").arg("1")
}

/// Sends a message and returns whether the server accepted it.
fn send(client: &mut Connection, msg_no: &str) -> bool {
    client.send("bob", 1, msg_no, &[b'x'; 4_000]).expect("send failed");
    loop {
        match client.recv(TIMEOUT).expect("connection closed").expect("timed out waiting for a response") {
            Event::SendAck(ack) => return ack.reason.0 == SUCCESS,
            _ => continue,
        }
    }
}

#[test]
fn connection_flood_leaves_file_descriptors_for_database() {
    let _sockets = lock_many_sockets();

    let mut server = Server::start(options_with_file_limit(256));
    let mut ann = Connection::connect(&server.tcp(), &Login::new("ann")).expect("login failed");
    assert!(send(&mut ann, "first"));

    // Open more client connections, and more HTTP connections, than the limit allows.
    let mut clients: Vec<Connection> = Vec::new();
    let mut rejected = 0;
    for n in 0..400 {
        match Connection::connect(&server.tcp(), &Login::new(&format!("user {n}"))) {
            Ok(client) => clients.push(client),
            Err(_) => rejected += 1,
        }
    }
    assert!(clients.len() >= 64 && rejected > 0, "{} logins succeeded, {rejected} failed", clients.len());
    let connect = |addr: String| TcpStream::connect(addr).expect("failed to connect");
    let http_conns: Vec<TcpStream> = (0..400).map(|_| connect(server.http())).collect();

    let mut acknowledged = 1;
    for n in 0..200 {
        acknowledged += usize::from(send(&mut ann, &format!("message {n}")));
        assert!(server.open_files() <= 256 - 16, "{} files are open", server.open_files());
    }
    assert_eq!(acknowledged, 201, "the existing connection must still be served");

    drop(http_conns);
    assert_eq!(server.api().get("/health").status, 200);
    let token = json!({"uid": "ann", "token": "t", "device_flag": 1, "device_level": 0});
    assert_eq!(server.api().post("/user/token", &token).status, 200);
    assert!(server.is_running());
    let log = server.log();
    assert!(!log.to_lowercase().contains("too many open files"), "{}", server.log_tail());
    drop(clients);

    // Recovery after a crash opens the database files again. Check that it also works within the limit.
    for _ in 0..3 {
        server.restart();
        assert_eq!(server.api().person_messages("ann", "bob", 1).len(), acknowledged);
    }
    assert_eq!(server.sigterm().code(), Some(0), "{}", server.log_tail());
}

#[test]
fn too_low_open_file_limit_fails_startup() {
    let dir = TempDir::new();
    // `timeout` keeps the test from hanging if the server starts anyway.
    let script = "ulimit -n 100 && exec timeout 60 \"$0\" run --data-dir \"$1\"";
    let mut command = Command::new("sh");
    let output = command.args(["-c", script]).arg(server_binary()).arg(dir.path().join("data")).output();
    let output = output.expect("failed to run sh");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("the open file limit is 100,") && stderr.contains("ulimit -n"), "{stderr}");
}
