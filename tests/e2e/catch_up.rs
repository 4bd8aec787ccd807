//! Tests that a cluster reports itself as healthy only when a returning node has the data that it missed.

use super::cluster::run_cluster_command;
use serde_json::json;
use std::time::Duration;
use wukong_tests::support::{Cluster, Options, wait_for, wait_until};

const CHANNELS: u64 = 30;
/// Time within which all channels must quiesce. They do so after 10 s without a message.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn cluster_is_healthy_only_after_returning_node_has_caught_up() {
    let mut cluster = Cluster::start(&Options::default());
    let counter_sum = |cluster: &Cluster, name| cluster.nodes[..2].iter().map(|node| node.metric(name)).sum::<u64>();
    assert_eq!(cluster.nodes[2].sigterm().code(), Some(0));
    for group in 0..CHANNELS {
        let message =
            json!({"from_uid": "ann", "channel_id": format!("g{group}"), "channel_type": 2, "payload": "aGk="});
        let response = cluster.nodes[0].api().request("POST", "/message/send", &[], &message.to_string());
        assert_eq!(response.json()["message_seq"], 1, "{response:?}");
    }
    wait_for("all channels to quiesce", QUIESCE_TIMEOUT, || {
        (counter_sum(&cluster, "channels_quiesced_total") >= CHANNELS).then_some(())
    });
    let status = cluster.status(0);
    assert_eq!((&status["healthy"], &status["slots_under_replicated"]), (&json!(false), &json!(64)));
    assert_eq!(counter_sum(&cluster, "slots_under_replicated"), 64);
    let (code, output) = run_cluster_command(&cluster.nodes[0], "can-stop 2");
    assert!(code == Some(3) && output.contains("Do not stop node 2 now"), "{output}");

    cluster.launch();
    assert_eq!(counter_sum(&cluster, "sync_channels_copied_total"), CHANNELS);
    assert_eq!(cluster.nodes[2].metric("channels_activated_total"), 0);
    // The slots now return to the third node, and a slot has no report during its transfer.
    wait_until("node 2 to be dispensable", || run_cluster_command(&cluster.nodes[0], "can-stop 2").0 == Some(0));
    wait_until("all replicas to be in sync", || {
        let (code, output) = run_cluster_command(&cluster.nodes[0], "status");
        code == Some(0) && output.contains("Under-replicated slots: 0.") && output.matches("64/64").count() == 3
    });
}
