//! Tests that four real processes in three zones survive the loss of the zone that has two of them.

use wukong_tests::support::full_disk::{SUCCESS, send_and_wait};
use wukong_tests::support::monitor::connect;
use wukong_tests::support::{Cluster, Options, Server, wait_until};

/// Starts four nodes, of which the first and the last share a zone.
fn launch_cluster() -> Cluster {
    let mut cluster = Cluster::with_node_list(4, &Options::default().arg("--shards=1"));
    for (node, zone) in cluster.nodes.iter_mut().zip("abca".chars()) {
        node.options.args.push(format!("--zone={zone}").into());
    }
    cluster.launch();
    cluster
}

fn wait_until_spread(cluster: &Cluster) {
    wait_until("the slots to be spread over the zones", || {
        let status = cluster.status(1);
        status["healthy"] == true && !status["warnings"].to_string().contains("zone")
    });
}

fn has_all_leaders(cluster: &Cluster) -> bool {
    let status = cluster.status(1);
    (1..3).filter_map(|index| status["nodes"][index]["slots_led"].as_u64()).sum::<u64>() == 64
}

/// Kills the zone with two nodes, and checks that the second node reports a cluster that still serves.
fn lose_zone(cluster: &mut Cluster) {
    [0, 3].into_iter().for_each(|index| cluster.nodes[index].kill9());
    wait_until("the remaining nodes to lead all slots", || has_all_leaders(cluster));
    assert_eq!(cluster.nodes[1].api().get("/readyz").status, 200);
    let health = cluster.nodes[1].api().get("/stats").json()["health"].take();
    assert_eq!(health["state"], "degraded", "{health}");
}

#[test]
fn health_follows_moves_that_the_data_directory_has_not_recorded_yet() {
    let mut cluster = launch_cluster();
    // A directory in place of the temporary file makes every write of the topology fail.
    let blocker = cluster.nodes[1].data_dir().join("IDENTITY.tmp");
    wait_until("a pause between two writes of the topology", || std::fs::create_dir(&blocker).is_ok());
    wait_until_spread(&cluster);
    lose_zone(&mut cluster);
}

#[test]
fn half_of_the_nodes_serve_clients_and_restart_while_all_slots_have_quorums() {
    let mut cluster = launch_cluster();
    wait_until_spread(&cluster);
    let mut alice = connect(&cluster.nodes[1], "alice");
    lose_zone(&mut cluster);
    assert_eq!(send_and_wait(&mut alice, "m1"), (SUCCESS, 1));

    // Neither node can then take its time from a running one.
    cluster.nodes[1..3].iter_mut().for_each(Server::kill9);
    cluster.nodes[1..3].iter_mut().for_each(|node| node.spawn().expect("failed to spawn the server"));
    cluster.nodes[1..3].iter_mut().for_each(|node| node.wait_until_ready().expect("the node did not become ready"));
    wait_until("the restarted nodes to lead all slots", || has_all_leaders(&cluster));
    assert_eq!(send_and_wait(&mut connect(&cluster.nodes[2], "alice"), "m2"), (SUCCESS, 2));
}
