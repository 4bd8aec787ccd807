//! Tests metrics, health and history, as reported by `/metrics`, `/varz`, `/stats` and `/stats/history`.

use serde_json::{Value, json};
use std::time::{Duration, Instant, SystemTime};
use wukong_tests::support::monitor::{
    MONITOR_TIMEOUT, connect, create_group, list, metric, options, recv_and_ack, send_to_group, wait_for_json,
};
use wukong_tests::support::{Cluster, Server, wait_for};

const HISTORY_PATH: &str = "/stats/history?seconds=300";

fn non_member_refusals(count: u64) -> Value {
    json!([{"code": 3, "reason": "SubscriberNotExist", "count": count}])
}

fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

#[test]
fn metrics_varz_and_stats_report_same_counts() {
    let server = Server::start(options());
    let idle = wait_for_json(&server, "/stats", |stats| stats["health"]["state"] == "ok");
    assert_eq!(idle["health"]["message"], "The server is healthy.");
    assert!(idle["metrics"]["sendack_p99_ms"].is_null() && idle["metrics"]["sends_per_second"] == 0.0, "{idle}");

    create_group(&server, json!(["ann", "bob", "cat"]));
    let [mut ann, mut bob, mut cat, mut eve] = ["ann", "bob", "cat", "eve"].map(|uid| connect(&server, uid));
    let started = Instant::now();
    for n in 0..5 {
        send_to_group(&mut ann, &format!("n{n}"));
        [&mut bob, &mut cat].into_iter().for_each(recv_and_ack);
    }
    send_to_group(&mut eve, "intrusion");
    for (name, count) in [
        ("wukongim_sendack_seconds_count", 6.0),
        ("wukongim_recv_seconds_count", 10.0),
        ("wukongim_sends_refused_total{reason=\"SubscriberNotExist\"}", 1.0),
        ("app_send_packet_count_total", 6.0),
        ("app_recv_packet_count_total", 10.0),
    ] {
        assert_eq!(metric(&server, name), count, "{name}");
    }
    // The latencies that the server measures cannot exceed the time that the clients waited. Each message has two
    // recipients, so the RECV latencies can add up to twice that time.
    for (name, concurrency) in [("wukongim_sendack_seconds_sum", 1.0), ("wukongim_recv_seconds_sum", 2.0)] {
        let sum = metric(&server, name);
        assert!(0.0 < sum && sum < concurrency * started.elapsed().as_secs_f64(), "{name} {sum}");
    }
    let varz = server.api().get("/varz").json();
    assert_eq!(json!([varz["in_msgs"], varz["out_msgs"], varz["connections"]]), json!([6, 10, 4]));
    let stats = wait_for_json(&server, "/stats", |stats| stats["metrics"]["connections"] == 4);
    assert_eq!(stats["refusals_since_start"], non_member_refusals(1));

    wait_for("all RECVACKs", MONITOR_TIMEOUT, || {
        (metric(&server, "app_recvack_packet_count_total") == 10.0).then_some(())
    });
    for (kinds, direction) in [(["conn", "send", "recvack"], "incoming"), (["connack", "sendack", "recv"], "outgoing")]
    {
        let bytes = kinds.map(|kind| metric(&server, &format!("app_{kind}_packet_bytes_total")));
        assert_eq!(bytes.iter().sum::<f64>(), metric(&server, &format!("system_extranet_{direction}_bytes_total")));
    }
}

#[test]
fn history_survives_crash_and_shows_gap_for_downtime() {
    let mut server = Server::start(options());
    create_group(&server, json!(["ann"]));
    send_to_group(&mut connect(&server, "eve"), "n");
    wait_for_json(&server, HISTORY_PATH, |history| history["refusals"] == non_member_refusals(1));
    server.kill9();
    let downtime_second = unix_seconds() + 1;
    std::thread::sleep(Duration::from_secs(2));
    // No disk has this much free space, so the health check below reports `disk_full`.
    server.options = options().env("WK_STORAGE_RESERVE", "1000TiB");
    server.launch();

    let history =
        wait_for_json(&server, HISTORY_PATH, |history| list(&history["series"]["nodes"]).last() == Some(&json!(1)));
    assert_eq!(history["refusals"], non_member_refusals(1));
    assert_eq!(list(&history["series"]["sendack_p50_ms"]).iter().filter(|ms| ms.is_number()).count(), 1);
    let gap = list(&history["at"]).iter().position(|at| *at == downtime_second).unwrap();
    assert!(history["series"].as_object().unwrap().values().all(|series| list(series)[gap].is_null()), "{history}");
    // The file has a fixed size: `HISTORY_SAMPLES` samples of `SAMPLE_BYTES` each.
    assert_eq!(server.data_dir().join("history").metadata().unwrap().len(), 8_640 * 512);
    assert_eq!(
        wait_for_json(&server, "/stats", |stats| stats["health"]["code"] == "disk_full")["health"]["state"],
        "down"
    );
    assert_eq!(server.api().get("/stats/history?seconds=yesterday").status, 400);
}

#[test]
fn cluster_stats_are_aggregated_and_report_unreachable_nodes() {
    let mut cluster = Cluster::start(&options());
    let [node1, node2, node3] = &mut cluster.nodes[..] else { panic!("expected three nodes") };
    wait_for_json(node1, "/stats", |stats| stats["health"]["state"] == "ok");
    create_group(node1, json!(["ann"]));
    let mut clients = [connect(node1, "x"), connect(node2, "y"), connect(node3, "z")];
    for client in &mut clients {
        send_to_group(client, "n");
    }
    assert_eq!(
        wait_for_json(node1, "/stats", |stats| stats["metrics"]["connections"] == 3)["refusals_since_start"],
        non_member_refusals(3)
    );
    wait_for_json(node1, HISTORY_PATH, |history| history["refusals"] == non_member_refusals(3));
    let killed_id = node3.node_id();
    wait_for_json(node1, &format!("/stats?node_id={killed_id}"), |stats| {
        stats["refusals_since_start"] == non_member_refusals(1)
    });

    node3.kill9();
    let health = &wait_for_json(node1, "/stats", |stats| {
        stats["health"]["state"] == "degraded" && list(&stats["nodes"]).len() == 2
    })["health"];
    assert_eq!(
        health["message"],
        format!("Node {killed_id}: unreachable. Check that it is running and that other nodes can reach it.")
    );
    assert_eq!(
        wait_for_json(node1, HISTORY_PATH, |history| history["unreachable"] == json!([killed_id]))["refusals"],
        non_member_refusals(2)
    );
    let timeline = node1.api().get("/timeline?uid=z").json();
    assert!(timeline["complete_since_ms"].is_null() && timeline["nodes"][2]["error"] != "", "{timeline}");
    node2.kill9();
    assert_eq!(
        wait_for_json(node1, "/stats", |stats| stats["health"]["code"] == "not_serving")["health"]["state"],
        "down"
    );
}
