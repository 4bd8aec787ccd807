//! Tests that four real processes in three zones survive the loss of the zone that has two of them.

use wukong_tests::support::full_disk::{SUCCESS, send_and_wait};
use wukong_tests::support::monitor::connect;
use wukong_tests::support::{Cluster, Options, Server, wait_until};

#[test]
fn half_of_the_nodes_serve_clients_and_restart_while_all_slots_have_quorums() {
    let mut cluster = Cluster::with_node_list(4, &Options::default().arg("--shards=1"));
    for (node, zone) in cluster.nodes.iter_mut().zip("abca".chars()) {
        node.options.args.push(format!("--zone={zone}").into());
    }
    cluster.launch();
    wait_until("the slots to be spread over the zones", || {
        let status = cluster.status(1);
        status["healthy"] == true && !status["warnings"].to_string().contains("zone")
    });
    let mut alice = connect(&cluster.nodes[1], "alice");
    [0, 3].into_iter().for_each(|index| cluster.nodes[index].kill9());
    let has_all_leaders = |cluster: &Cluster| {
        let status = cluster.status(1);
        (1..3).filter_map(|index| status["nodes"][index]["slots_led"].as_u64()).sum::<u64>() == 64
    };
    wait_until("the remaining nodes to lead all slots", || has_all_leaders(&cluster));
    assert_eq!(cluster.nodes[1].api().get("/readyz").status, 200);
    assert_eq!(cluster.nodes[1].api().get("/stats").json()["health"]["state"], "degraded");
    assert_eq!(send_and_wait(&mut alice, "m1"), (SUCCESS, 1));

    // Neither node can then take its time from a running one.
    cluster.nodes[1..3].iter_mut().for_each(Server::kill9);
    cluster.nodes[1..3].iter_mut().for_each(|node| node.spawn().expect("failed to spawn the server"));
    cluster.nodes[1..3].iter_mut().for_each(|node| node.wait_until_ready().expect("the node did not become ready"));
    wait_until("the restarted nodes to lead all slots", || has_all_leaders(&cluster));
    assert_eq!(send_and_wait(&mut connect(&cluster.nodes[2], "alice"), "m2"), (SUCCESS, 2));
}
