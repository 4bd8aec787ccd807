//! Tests that a cluster node closes its clients gradually before it stops.

mod rolling_restart;

use rustix::process::Signal;
use serde_json::json;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login, ReasonCode};
use wukong_tests::server_binary;
use wukong_tests::support::process::combined_output;
use wukong_tests::support::{Cluster, Options, Server, TIMEOUT, wait_until};

/// Starts three nodes whose drain time is longer than any test.
fn start_cluster() -> Cluster {
    Cluster::start(&Options::default().env("WK_DRAINTIME", "30m").env("WK_SHARDS", "2"))
}

fn connect_clients(node: &Server, count: usize) -> Vec<Connection> {
    (0..count).map(|n| Connection::connect(&node.tcp(), &Login::new(&format!("u{n}"))).unwrap()).collect()
}

/// Returns whether `/route/batch` on `node` sends any user to `target`.
fn routes_to(node: &Server, target: &Server) -> bool {
    let uids: Vec<String> = (0..100).map(|n| format!("u{n}")).collect();
    let response = node.api().post("/route/batch", &json!(uids));
    assert_eq!(response.status, 200, "{response:?}");
    response.body.contains(&format!("\"{}\"", target.tcp()))
}

#[test]
fn draining_node_gets_no_new_clients_and_serves_the_others_until_second_signal() {
    let mut cluster = start_cluster();
    // The drain of these clients takes 30 s.
    let mut clients = connect_clients(&cluster.nodes[0], 300);
    wait_until("a route to the node", || routes_to(&cluster.nodes[1], &cluster.nodes[0]));
    cluster.nodes[0].signal(Signal::TERM);
    let node = &cluster.nodes[0];
    node.wait_for_log("draining: moving the clients to other nodes connections=300");
    let readiness = node.api().get("/readyz");
    assert!(readiness.status == 503 && readiness.body.contains("is stopping"), "{readiness:?}");
    wait_until("no route to the node", || !cluster.nodes.iter().any(|other| routes_to(other, node)));
    assert!(TcpStream::connect(node.tcp()).is_err() && TcpStream::connect(node.ws()).is_err());

    assert!(clients[0].recv(TIMEOUT).is_err(), "the oldest connection must be closed without a frame");
    let newest = clients.last_mut().unwrap();
    newest.send("bob", 1, "m1", b"hello").unwrap();
    let ack = newest.recv(TIMEOUT);
    assert!(matches!(&ack, Ok(Some(Event::SendAck(ack))) if ack.reason == ReasonCode::SUCCESS), "{ack:?}");
    assert!((1..300).contains(&node.metric("connections_drained_total")));

    assert_eq!(cluster.nodes[0].sigterm().code(), Some(1));
    assert!(cluster.nodes[0].log().contains("exiting immediately"));
}

#[test]
fn stop_waits_for_drain_and_nodes_that_stop_together_do_not_drain() {
    let mut cluster = start_cluster();
    let _clients = connect_clients(&cluster.nodes[0], 5);
    let stop = Command::new(server_binary()).args(["stop", "--data-dir"]).arg(cluster.nodes[0].data_dir()).output();
    assert!(stop.unwrap().status.success() && cluster.nodes[0].wait_exit().success());
    assert!(cluster.nodes[0].log().contains("drained the clients"), "{}", cluster.nodes[0].log_tail());

    let _clients = connect_clients(&cluster.nodes[1], 200);
    cluster.nodes[1..].iter_mut().for_each(|node| node.signal(Signal::TERM));
    assert!(cluster.nodes[1..].iter_mut().all(|node| node.wait_exit().success()));
    assert!(cluster.nodes[1].log().contains("no other node is ready"), "{}", cluster.nodes[1].log_tail());
}

/// A proxy that selects the node with the fewest connections would otherwise send every client to such a node.
#[test]
fn node_that_rejects_logins_refuses_websocket_upgrades() {
    let mut cluster = start_cluster();
    let upgrade = |node: &Server| {
        let stream = TcpStream::connect(node.ws()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        tungstenite::client(format!("ws://{}", node.ws()), stream).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(upgrade(&cluster.nodes[0]), Ok(()));
    cluster.nodes[1..].iter_mut().for_each(Server::kill9);
    wait_until("status 503", || {
        std::thread::sleep(Duration::from_millis(100));
        upgrade(&cluster.nodes[0]).is_err_and(|error| error.contains("503"))
    });
}

#[test]
fn invalid_drain_time_is_a_configuration_error() {
    let check = |value: &str| Command::new(server_binary()).arg("config").env("WK_DRAINTIME", value).output().unwrap();
    for value in ["0", "0s", "1.5s", "30m"] {
        assert!(check(value).status.success(), "{value}");
    }
    for value in ["30m1s", "30", "-1s", "soon"] {
        let (output, text) = (check(value), combined_output(&check(value)));
        assert!(output.status.code() == Some(2) && text.contains(value) && text.contains("at most 30m"), "{text}");
    }
}
