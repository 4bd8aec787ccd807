//! Tests real servers whose system clock is wrong (docs/operations/clocks.md). libfaketime shifts the clock.

use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use wukong_tests::support::process::combined_output;
use wukong_tests::support::{Cluster, Options, Server, wait_for};

const DAY: i64 = 86_400;
const GROUPS: u64 = 12;

fn library() -> PathBuf {
    let dirs = std::fs::read_dir("/usr/lib").expect("failed to read /usr/lib").flatten();
    let mut candidates = dirs.map(|dir| dir.path().join("faketime/libfaketimeMT.so.1"));
    candidates.find(|path| path.exists()).expect("libfaketime is missing: run scripts/setup.sh external")
}

/// Shifts the server's system clock by `seconds`. A running server that was started after an earlier call follows
/// within a second.
fn shift_clock(server: &mut Server, seconds: i64) {
    let (file, staged) = (server.dir().join("faketime"), server.dir().join("faketime.new"));
    std::fs::write(&staged, format!("{seconds:+}\n")).and_then(|()| std::fs::rename(&staged, &file)).unwrap();
    server.options = std::mem::take(&mut server.options)
        .env("LD_PRELOAD", library())
        .env("FAKETIME_TIMESTAMP_FILE", file)
        .env("FAKETIME_CACHE_DURATION", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        .env("FAKETIME_FORCE_MONOTONIC_FIX", "0");
}

fn post(server: &Server, path: &str, body: Value) -> Value {
    let response = server.api().post(path, &body);
    assert_eq!(response.status, 200, "{path}: {}", response.body);
    response.json()
}

/// Sends one message to each of several groups, which spread over the slots.
fn send_to_groups(server: &Server) {
    for group in 0..GROUPS {
        let body = json!({"from_uid": "ann", "channel_id": format!("g{group}"), "channel_type": 2, "payload": "eA=="});
        post(server, "/message/send", body);
    }
}

/// Runs a retention pass, and returns the numbers of deleted messages and of channels that the clock has blocked.
fn run_pass(server: &Server) -> (u64, u64) {
    let pass = post(server, "/retention/run", json!({}));
    assert_eq!(pass["failed"], 0, "{pass}");
    (pass["deleted"].as_u64().unwrap(), pass["blocked_by_clock"].as_u64().unwrap())
}

fn wait_for_state(server: &Server, state: &str) {
    let has_state = || (server.api().get("/retention").json()["clock"]["state"] == state).then_some(());
    wait_for(&format!("the clock state {state}"), Duration::from_secs(60), has_state);
}

fn assert_health_problem(server: &Server, code: &str, node_id: u64, remedy: &str) {
    let health = &server.api().get("/stats").json()["health"];
    let is_expected = |problem: &Value| {
        problem["code"] == code && problem["node_id"] == node_id && problem["message"].to_string().contains(remedy)
    };
    assert_eq!(health["state"], "degraded");
    assert!(health["problems"].as_array().unwrap().iter().any(is_expected), "{health}");
}

fn cluster_command(server: &Server, action: &str) -> String {
    let mut command = Command::new(wukong_tests::server_binary());
    combined_output(&command.args(["cluster", action, "--http", &server.http()]).output().unwrap())
}

#[test]
#[ignore = "needs libfaketime"]
fn node_with_wrong_date_is_reported_and_deletes_nothing() {
    let mut cluster = Cluster::start(&Options::default());
    send_to_groups(&cluster.nodes[0]);
    post(&cluster.nodes[0], "/retention", json!({"all": true, "max_age_seconds": 30 * DAY}));
    for shift in [365 * DAY, -365 * DAY] {
        shift_clock(&mut cluster.nodes[1], shift);
        cluster.nodes[1].restart();
        wait_for_state(&cluster.nodes[1], "outlier");
        cluster.operator(1).lead_all_slots();
        send_to_groups(&cluster.nodes[1]);
        assert_eq!(run_pass(&cluster.nodes[1]), (0, GROUPS));
        assert_health_problem(&cluster.nodes[0], "clock_skew", 2, "NTP");
        assert_eq!(cluster.nodes[1].metric("clock_trusted"), 0);
        let status = cluster_command(&cluster.nodes[0], "status");
        assert!(status.contains("Node 2: the clock differs from that of other nodes by 36"), "{status}");
        assert!(cluster_command(&cluster.nodes[1], "confirm-clock").contains("only a jump can be confirmed"));
    }
    shift_clock(&mut cluster.nodes[1], 0);
    wait_for_state(&cluster.nodes[1], "trusted");
    assert_eq!(run_pass(&cluster.nodes[1]), (0, 0), "messages from the time of the wrong date must not look old");
}

#[test]
#[ignore = "needs libfaketime"]
fn single_node_suspends_deletion_until_clock_is_corrected_or_confirmed() {
    let mut server = Server::new(Options::default());
    shift_clock(&mut server, 0);
    server.launch();
    send_to_groups(&server);
    post(&server, "/retention", json!({"all": true, "max_age_seconds": 30 * DAY}));
    shift_clock(&mut server, 365 * DAY);
    wait_for_state(&server, "jumped");
    server.wait_for_log("wukongim cluster confirm-clock");
    assert!(server.sigterm().success());
    server.launch();
    assert_eq!(run_pass(&server), (0, GROUPS));
    assert_health_problem(&server, "clock_jumped", server.node_id(), "wukongim cluster confirm-clock");
    shift_clock(&mut server, 0);
    wait_for_state(&server, "trusted");
    assert_eq!(run_pass(&server), (0, 0));

    // The server is down for two months.
    assert!(server.sigterm().success());
    shift_clock(&mut server, 60 * DAY);
    server.launch();
    send_to_groups(&server);
    assert_eq!(run_pass(&server), (0, GROUPS));
    assert!(cluster_command(&server, "confirm-clock").starts_with("Confirmed a jump of "));
    server.restart();
    assert_eq!(run_pass(&server), (GROUPS, 0), "only the messages from before the downtime are old");
}
