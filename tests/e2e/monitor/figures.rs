//! Figures, health and history.

use serde_json::{Value, json};
use std::time::{Duration, Instant, SystemTime};
use wukong_tests::support::monitor::{PATIENCE, connect, group, list, metric, options, say, take, until};
use wukong_tests::support::{Cluster, Server, wait_for};

const HISTORY: &str = "/figures/history?seconds=300";

fn strangers(count: u64) -> Value {
    json!([{"code": 3, "reason": "SubscriberNotExist", "count": count}])
}

fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

#[test]
fn all_routes_count_the_same() {
    let server = Server::start(options());
    let idle = until(&server, "/figures", |now| now["health"]["state"] == "ok");
    assert_eq!(idle["health"]["sentence"], "All is well.");
    assert!(idle["figures"]["sendack_p99_ms"].is_null() && idle["figures"]["sends_per_second"] == 0.0, "{idle}");

    group(&server, json!(["ann", "bob", "cat"]));
    let [mut ann, mut bob, mut cat, mut eve] = ["ann", "bob", "cat", "eve"].map(|uid| connect(&server, uid));
    let began = Instant::now();
    for n in 0..5 {
        say(&mut ann, &format!("n{n}"));
        [&mut bob, &mut cat].into_iter().for_each(take);
    }
    say(&mut eve, "intrusion");
    for (name, count) in [
        ("wukongim_sendack_seconds_count", 6.0),
        ("wukongim_recv_seconds_count", 10.0),
        ("wukongim_sends_refused_total{reason=\"SubscriberNotExist\"}", 1.0),
        ("app_send_packet_count_total", 6.0),
        ("app_recv_packet_count_total", 10.0),
    ] {
        assert_eq!(metric(&server, name), count, "{name}");
    }
    // The server cannot have measured more than its clients waited.
    for (name, at_once) in [("wukongim_sendack_seconds_sum", 1.0), ("wukongim_recv_seconds_sum", 2.0)] {
        let sum = metric(&server, name);
        assert!(0.0 < sum && sum < at_once * began.elapsed().as_secs_f64(), "{name} {sum}");
    }
    let varz = server.api().get("/varz").json();
    assert_eq!(json!([varz["in_msgs"], varz["out_msgs"], varz["connections"]]), json!([6, 10, 4]));
    let now = until(&server, "/figures", |now| now["figures"]["connections"] == 4);
    assert_eq!(now["refusals_since_start"], strangers(1));

    wait_for("all RECVACKs", PATIENCE, || (metric(&server, "app_recvack_packet_count_total") == 10.0).then_some(()));
    for (kinds, way) in [(["conn", "send", "recvack"], "incoming"), (["connack", "sendack", "recv"], "outgoing")] {
        let bytes = kinds.map(|kind| metric(&server, &format!("app_{kind}_packet_bytes_total")));
        assert_eq!(bytes.iter().sum::<f64>(), metric(&server, &format!("system_extranet_{way}_bytes_total")));
    }
}

#[test]
fn history_outlasts_a_crash_and_has_a_gap_for_it() {
    let mut server = Server::start(options());
    group(&server, json!(["ann"]));
    say(&mut connect(&server, "eve"), "n");
    until(&server, HISTORY, |history| history["refusals"] == strangers(1));
    server.kill9();
    let missed = unix_seconds() + 1;
    std::thread::sleep(Duration::from_secs(2));
    server.options = options().env("WK_STORAGE_RESERVE", "1000TiB");
    server.launch();

    let history = until(&server, HISTORY, |history| list(&history["series"]["nodes"]).last() == Some(&json!(1)));
    assert_eq!(history["refusals"], strangers(1));
    assert_eq!(list(&history["series"]["sendack_p50_ms"]).iter().filter(|ms| ms.is_number()).count(), 1);
    let gap = list(&history["at"]).iter().position(|at| *at == missed).unwrap();
    assert!(history["series"].as_object().unwrap().values().all(|series| list(series)[gap].is_null()), "{history}");
    assert_eq!(server.data_dir().join("history").metadata().unwrap().len(), 8_640 * 512);
    assert_eq!(until(&server, "/figures", |now| now["health"]["code"] == "disk_full")["health"]["state"], "down");
    assert_eq!(server.api().get("/figures/history?seconds=yesterday").status, 400);
}

#[test]
fn a_cluster_is_added_up_and_says_who_is_missing() {
    let mut cluster = Cluster::start(&options());
    let [one, two, three] = &mut cluster.nodes[..] else { panic!("three nodes") };
    until(one, "/figures", |now| now["health"]["state"] == "ok");
    group(one, json!(["ann"]));
    let mut clients = [connect(one, "x"), connect(two, "y"), connect(three, "z")];
    for client in &mut clients {
        say(client, "n");
    }
    assert_eq!(until(one, "/figures", |now| now["figures"]["connections"] == 3)["refusals_since_start"], strangers(3));
    until(one, HISTORY, |history| history["refusals"] == strangers(3));
    let lost = three.node_id();
    until(one, &format!("/figures?node_id={lost}"), |now| now["refusals_since_start"] == strangers(1));

    three.kill9();
    let health =
        &until(one, "/figures", |now| now["health"]["state"] == "degraded" && list(&now["nodes"]).len() == 2)["health"];
    assert_eq!(health["sentence"], format!("Node {lost} cannot be reached."));
    assert_eq!(until(one, HISTORY, |history| history["unreachable"] == json!([lost]))["refusals"], strangers(2));
    let trail = one.api().get("/trail?uid=z").json();
    assert!(trail["complete_since_ms"].is_null() && trail["nodes"][2]["error"] != "", "{trail}");
    two.kill9();
    assert_eq!(until(one, "/figures", |now| now["health"]["code"] == "not_serving")["health"]["state"], "down");
}
