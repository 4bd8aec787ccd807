//! Tests a cluster of three real processes: bootstrap, rejection of misconfigured nodes, admin requests and failover.

use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::thread::{self, JoinHandle};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use wukong_client::blocking::Connection;
use wukong_client::{Api, Channel, Client, Draft, Inbox, Login};
use wukong_tests::server_binary;
use wukong_tests::support::cluster::SECRET;
use wukong_tests::support::{Cluster, Options, Server, TIMEOUT, wait_until};

/// Asserts that starting `server` with `options` fails with exit code 1 and prints `expected_error`.
#[track_caller]
fn assert_start_fails(server: &mut Server, options: Options, expected_error: &str) {
    let (original_options, log_offset) = (std::mem::replace(&mut server.options, options), server.log().len());
    server.spawn().expect("failed to spawn the server");
    assert_eq!(server.wait_exit().code(), Some(1));
    assert!(
        server.log()[log_offset..].lines().any(|line| line.starts_with("wukongim: ") && line.contains(expected_error)),
        "no error line contains \"{expected_error}\""
    );
    server.options = original_options;
}

fn join_options(cluster: &Cluster, id: u16) -> Options {
    let options = Options::default().arg("--join").arg(cluster.peer_addr(0)).env("WK_CLUSTER_SECRET", SECRET);
    options.arg(format!("--node-id={id}")).arg("--peer-listen=127.0.0.1:0")
}

fn empty_server() -> Server {
    Server::new(Options::default())
}

/// Runs `wukongim cluster` against `server`, and returns its exit code and output.
pub(crate) fn run_cluster_command(server: &Server, args: &str) -> (Option<i32>, String) {
    let out = Command::new(server_binary())
        .args(["cluster", "--http", &server.http()])
        .args(args.split(' '))
        .output()
        .expect("failed to run the command");
    (out.status.code(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
}

fn cluster_ids(cluster: &Cluster) -> BTreeSet<String> {
    (0..3).map(|n| cluster.status(n)["cluster_id"].as_str().expect("missing id").to_owned()).collect()
}

#[test]
fn node_list_bootstraps_one_cluster_once_all_nodes_are_up() {
    let mut cluster = Cluster::with_node_list(3, &Options::default());
    cluster.nodes[1].spawn().expect("failed to spawn the server");
    cluster.nodes[1].wait_for_log("waiting for node 1, the bootstrap node");
    cluster.nodes[0].spawn().expect("failed to spawn the server");
    for node in &cluster.nodes[..2] {
        node.wait_for_log("waiting for node 3");
        let probes = ["/healthz", "/health", "/readyz", "/route"].map(|path| node.api().get(path));
        assert_eq!(probes.each_ref().map(|response| response.status), [200, 500, 503, 503]);
        assert!(probes[2].body.contains("node 3"), "{probes:?}");
    }
    assert_eq!(cluster.nodes[1].sigterm().code(), Some(0), "a node must shut down cleanly during bootstrap");
    cluster.nodes[0].kill9();
    cluster.launch();
    let original_ids = cluster_ids(&cluster);
    assert_eq!(original_ids.len(), 1);

    cluster.nodes[1..].iter_mut().for_each(Server::kill9);
    wait_until("the last node to report the lost majority", || {
        cluster.nodes[0].api().get("/readyz").body.contains("no majority")
    });
    assert_eq!(cluster.nodes[0].api().get("/health").status, 500);
    let (code, output) = run_cluster_command(&cluster.nodes[0], "status");
    assert_eq!((code, output.matches("unreachable").count()), (Some(3), 2), "{output}");
    wait_until("the link error in the log", || {
        cluster.nodes[0].log().lines().any(|line| line.contains("failed to open link") && line.contains("cannot reach"))
    });

    // Changing a cluster-wide setting requires a higher `--settings-revision`. No other node is running, so the node
    // must detect the change by comparing its options with its stored settings.
    assert_eq!(cluster.nodes[0].sigterm().code(), Some(0));
    let old_options = cluster.nodes[0].options.clone();
    assert_start_fails(&mut cluster.nodes[0], old_options.clone().arg("--token-auth"), "--settings-revision 1");
    for node in &mut cluster.nodes {
        node.options.args.extend(["--token-auth".into(), "--settings-revision=1".into()]);
    }
    cluster.launch();
    assert_eq!(cluster_ids(&cluster), original_ids);
    wait_until("all nodes to store the new settings", || {
        (0..3).all(|n| cluster.status(n)["cluster_slot"]["stored"]["settings"]["tokenAuthOn"] == "true")
    });
    let (_, output) = run_cluster_command(&cluster.nodes[1], "status");
    let level = wukong_api::store::levels::FEATURE_LEVEL;
    let expected = format!("3 members, settings revision 1, feature level {level}. Voters: [1,2,3].");
    assert!(output.contains(&expected), "{output}");

    let log_offset = cluster.nodes[1].log().len();
    assert_eq!(cluster.nodes[0].sigterm().code(), Some(0));
    wait_until("node 2 to log the shutdown of node 1", || {
        cluster.nodes[1].log()[log_offset..].contains("the peer was asked to stop")
    });
    assert_start_fails(
        &mut cluster.nodes[0],
        old_options.clone().arg("--token-auth"),
        "and with --settings-revision 1",
    );
    cluster.nodes[1..].iter_mut().for_each(Server::kill9);
    assert_start_fails(&mut cluster.nodes[0], old_options, "have been revised");
    let checked = Command::new(server_binary())
        .arg("check-data")
        .arg(cluster.nodes[0].data_dir())
        .output()
        .expect("failed to run the command");
    let output = String::from_utf8_lossy(&checked.stdout);
    assert!(checked.status.success() && output.contains(" 1 cluster state"), "{output}");
}

#[test]
fn node_with_wrong_id_or_foreign_data_dir_fails_to_start() {
    let mut other = Cluster::start(&Options::default());
    other.nodes.iter_mut().for_each(Server::kill9);
    let mut cluster = Cluster::with_node_list(3, &Options::default());
    let original_options = cluster.nodes[2].options.clone();
    assert_start_fails(&mut cluster.nodes[2], original_options.clone().arg("--node-id=9"), "Start it with --node-id 3");
    fs::remove_dir_all(cluster.nodes[2].data_dir()).expect("failed to remove the data directory");
    cluster.launch();
    let third = &mut cluster.nodes[2];
    third.kill9();
    fs::remove_dir_all(third.data_dir()).expect("failed to remove the data directory");
    fs::rename(other.nodes[2].data_dir(), third.data_dir()).expect("failed to move the data directory");
    assert_start_fails(third, original_options, "belongs to another cluster");
}

#[test]
#[ignore = "slow: a variant of a bootstrap"]
fn node_with_conflicting_settings_does_not_block_other_nodes() {
    let mut cluster = Cluster::start(&Options::default());
    cluster.nodes.iter_mut().for_each(Server::kill9);
    // Node 3 gets the same revision as the other nodes, but not their setting.
    cluster.nodes[2].options.args.push("--settings-revision=1".into());
    cluster.nodes[2].spawn().expect("failed to spawn the server");
    wait_until("the HTTP port to open", || std::net::TcpStream::connect(cluster.nodes[2].http()).is_ok());
    wait_until("node 3 to run", || cluster.nodes[2].api().get("/readyz").body.contains("no majority"));
    for node in &mut cluster.nodes[..2] {
        node.options.args.extend(["--token-auth".into(), "--settings-revision=1".into()]);
        node.spawn().expect("failed to spawn the server");
    }
    cluster.nodes[..2].iter_mut().for_each(|node| node.wait_until_ready().expect("the node did not become ready"));
    assert_eq!(cluster.nodes[2].api().get("/readyz").status, 503, "a node with different settings must not be linked");
}

#[test]
fn nodes_join_bootstrap_node_and_mismatches_are_rejected() {
    let mut cluster = Cluster::with_join(3, &Options::default());
    cluster.nodes[..2].iter_mut().for_each(|node| node.spawn().expect("failed to spawn the server"));
    cluster.nodes[0].wait_for_log("waiting for 1 more in addition to nodes [1, 2]");
    assert_start_fails(&mut empty_server(), join_options(&cluster, 2), "node id 2 is already in use");
    assert_start_fails(&mut empty_server(), join_options(&cluster, 1), "node id 1 is already in use");
    assert_start_fails(
        &mut empty_server(),
        join_options(&cluster, 3).arg("--cluster-secret=the secret of another cluster"),
        "secrets differ",
    );
    assert_start_fails(&mut empty_server(), join_options(&cluster, 3).arg("--token-auth"), "tokenAuthOn must be equal");
    let mut used = Server::start(Options::default().arg("--node-id=3"));
    used.kill9();
    assert_start_fails(&mut used, join_options(&cluster, 3), "was used by a standalone node");

    cluster.launch();
    assert_eq!(cluster_ids(&cluster).len(), 1);
    let mut duplicate = Server::new(join_options(&cluster, 2));
    duplicate.spawn().expect("failed to spawn the server");
    duplicate.wait_for_log("node 2 is running with another data directory");
    drop(duplicate);

    let bootstrap_node = &mut cluster.nodes[0];
    let original_options = bootstrap_node.options.clone();
    bootstrap_node.kill9();
    assert_start_fails(bootstrap_node, Options::default().arg("--node-id=1"), "cannot be used standalone");
    assert_start_fails(
        bootstrap_node,
        original_options.arg("--manager-token=not-for-logs"),
        "managerToken must be equal",
    );
    assert!(!bootstrap_node.log().contains("not-for-logs"));
    // With an empty directory, the bootstrap node knows no other node, but must not bootstrap again.
    bootstrap_node.wipe();
    bootstrap_node.spawn().expect("failed to spawn the server");
    bootstrap_node.wait_for_log("wukongim cluster replace 1");
}

#[test]
fn any_node_serves_status_and_admin_requests_for_other_nodes() {
    let cluster = Cluster::start(&Options::default().shorten_timeout("kick-close", 100));
    let (api, remote) = (cluster.nodes[0].api(), &cluster.nodes[2]);
    let (code, output) = run_cluster_command(remote, "status");
    assert!(code == Some(0) && output.contains("3 of 3 nodes are ready, 64 of 64 slots"), "{output}");
    let (_, output) = run_cluster_command(remote, "nodes");
    assert!(cluster.nodes.iter().all(|node| output.contains(&node.tcp()) && output.contains(&node.http())), "{output}");
    assert_eq!(run_cluster_command(remote, "slots").1.lines().count(), 65);
    assert_eq!(api.get("/route?node_id=3").json()["tcp_addr"], remote.tcp());
    assert_eq!(api.get("/varz?node_id=3").json()["server_id"], "3");
    assert_eq!(api.get("/varz?node_id=4").status, 400);
    assert!(run_cluster_command(remote, "transfer 17 --to 4").1.contains("in a cluster with nodes [1, 2, 3]"));
    wait_until("the metrics", || api.get("/metrics").body.contains("wukongim_cluster_nodes 3\n"));

    // The slot of a uid is its CRC-32 modulo 64. Retry, because rebalancing may still move leaders.
    wait_until("routes to the leaders", || {
        let (status, batch) = (cluster.status(0), api.post("/route/batch", &json!(["a", "b", "c", "d"])).json());
        [("a", 3), ("b", 57), ("c", 47), ("d", 12)].into_iter().all(|(uid, slot)| {
            let leader = (1..).zip(&cluster.nodes).find(|(id, _)| status["slots"][slot]["leader_id"] == *id);
            let expected_addr = json!(leader.map(|(_, node)| node.tcp()));
            let is_expected_group = |group: &Value| {
                group["tcp_addr"] == expected_addr
                    && group["uids"].as_array().is_some_and(|uids| uids.contains(&json!(uid)))
            };
            remote.api().get(&format!("/route?uid={uid}")).json()["tcp_addr"] == expected_addr
                && batch.as_array().expect("expected an array of routes").iter().any(is_expected_group)
        })
    });

    // Retry, because a transfer is rejected while rebalancing moves the slot.
    for to in [1, 2] {
        let expected = (Some(0), format!("Transferred slot 17 to node {to}.\n"));
        wait_until("a transfer", || run_cluster_command(remote, &format!("transfer 17 --to {to}")) == expected);
        wait_until("the new leader of slot 17", || cluster.status(2)["slots"][17]["leader_id"] == to);
    }

    // The uid "a" hashes to slot 3.
    let a = Connection::connect(&remote.tcp(), &Login::new("a")).expect("login failed");
    wait_until("a remote leader in /connz", || {
        run_cluster_command(remote, "transfer 3 --to 1");
        remote.api().get("/connz").json()["connections"][0]["leader_id"] == 1
    });
    drop(a);
    wait_until("the connection to close", || remote.api().get("/connz").json()["connections"] == json!([]));

    for path in ["/conn/remove", "/conn/kick"] {
        let _ann = Connection::connect(&remote.tcp(), &Login::new("ann")).expect("login failed");
        let first_conn = || api.get("/connz?node_id=3").json()["connections"][0].clone();
        let row = first_conn();
        assert_eq!((&row["uid"], &row["node_id"]), (&json!("ann"), &json!(3)));
        assert_eq!(api.get("/connz").json()["connections"], json!([]));
        assert_eq!(api.post(path, &json!({"uid": "ann", "conn_id": row["id"], "node_id": 3})).status, 200);
        wait_until("the connection to close", || first_conn().is_null());
    }
}

async fn expect_message(inbox: &mut Inbox, text: &str, seq: u64) {
    let message = timeout(TIMEOUT, inbox.next_message())
        .await
        .expect("timed out waiting for a message")
        .expect("the client has stopped");
    assert_eq!((message.text().as_deref(), message.message_seq), (Some(text), seq));
}

/// Number of user pairs. With this many, every node is the leader for some of the users and channels.
const PAIRS: usize = 8;

/// For each pair, sends one message from ann to bob and one from the backend to their group. Checks that both messages
/// are delivered with the given `seq`.
async fn exchange_messages(pairs: &mut [[(Client, Inbox); 2]], backend: &Api, seq: u64) {
    for (n, [(ann, ann_inbox), (_, bob_inbox)]) in pairs.iter_mut().enumerate() {
        let (bob, text) = (Channel::person(&format!("bob{n}")), format!("round {seq}"));
        let receipt = timeout(TIMEOUT, ann.send_text(&bob, &text))
            .await
            .expect("timed out waiting for a SENDACK")
            .expect("send failed");
        assert_eq!(receipt.message_seq, seq);
        expect_message(bob_inbox, &text, seq).await;
        backend
            .send("system_bot", &Draft::text(&Channel::group(&format!("team{n}")), "news"))
            .await
            .expect("send failed");
        expect_message(ann_inbox, "news", seq).await;
        expect_message(bob_inbox, "news", seq).await;
    }
}

/// Asserts that `survivor` exports every metric that docs/operations/cluster.md lists, and that the metrics show the
/// failover.
fn assert_failover_metrics(survivor: &Server) {
    let value = |name: &str| {
        let (metrics, name) = (survivor.metrics(), format!("wukongim_{name}"));
        let values = metrics.lines().filter(|line| line.starts_with(&name)).filter_map(|line| line.rsplit(' ').next());
        values.map(|value| value.parse::<f64>().expect("expected a number")).reduce(|a, b| a + b)
    };
    let table = include_str!("../../docs/operations/cluster.md")
        .split_once("| `wukongim_` |")
        .expect("missing table of metrics")
        .1;
    let cells = table.lines().skip(2).map_while(|row| row.split('|').nth(1));
    let names: Vec<&str> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(names.len() >= 20, "{names:?}");
    for name in names {
        assert!(value(name.split('*').next().unwrap_or(name)).is_some(), "no metric {name}");
    }
    for name in ["cluster_nodes_unlinked", "peer_links_down_total", "sends_forwarded_total", "registries_rebuilt_total"]
    {
        wait_until(name, || value(name) > Some(0.0));
    }
}

#[test]
fn three_nodes_lead_on_all_of_three_shards() {
    let cluster = Cluster::start(&Options::default().arg("--shards=3"));
    let node = &cluster.nodes[0];
    wait_until("the node to lead its share of the slots", || node.metric("cluster_slots_led") == 22);
    let api = node.api();
    for n in 0..60 {
        let message = json!({"from_uid": "ann", "channel_id": format!("g{n}"), "channel_type": 2, "payload": "aGk="});
        assert_eq!(api.post("/message/send", &message).status, 200);
    }
    for shard in 0..3 {
        assert!(node.metric(&format!("link_records_out_total{{shard=\"{shard}\"}}")) > 0, "shard {shard}");
    }
}

#[tokio::test]
async fn users_chat_across_nodes_during_node_crash_and_restart() {
    let mut cluster = Cluster::start(&Options::default().arg("--shards=2"));
    let apis: Vec<Api> = cluster.nodes.iter().map(|node| Api::new(&node.http())).collect();
    let mut pairs = Vec::new();
    for n in 0..PAIRS {
        let (ann, bob) = (format!("ann{n}"), format!("bob{n}"));
        apis[0]
            .create_channel(&Channel::group(&format!("team{n}")), &[&ann, &bob])
            .await
            .expect("failed to create the channel");
        let login = async |index: usize, uid| {
            Client::connect(&cluster.nodes[index].tcp(), Login::new(uid)).await.expect("login failed")
        };
        pairs.push([login(1, &ann).await, login(2, &bob).await]);
        assert_eq!(apis[0].online_devices(&[&ann, &bob]).await.expect("request failed").len(), 2);
    }
    exchange_messages(&mut pairs, &apis[0], 1).await;
    assert_ne!(cluster.status(0)["nodes"][0]["slots_led"], 0, "the node to kill must lead some slots");
    cluster.nodes[0].kill9();
    exchange_messages(&mut pairs, &apis[1], 2).await;
    // The metrics check uses the blocking HTTP client, which must not run on a Tokio thread.
    thread::scope(|s| s.spawn(|| assert_failover_metrics(&cluster.nodes[1])).join()).expect("the metrics check failed");
    cluster.launch();
    exchange_messages(&mut pairs, &apis[0], 3).await;

    drop(pairs);
    cluster.nodes.iter_mut().for_each(Server::kill9);
    cluster.launch();
    let read_and_stop = spawn_blocking(move || {
        for n in 0..PAIRS {
            let (mut api, bob) = (cluster.nodes[n % 3].api(), format!("bob{n}"));
            for log in [
                api.person_messages(&bob, &format!("ann{n}"), 1),
                api.channel_messages(&bob, &format!("team{n}"), 2, 1),
            ] {
                assert_eq!(log.iter().map(|stored| stored.seq).collect::<Vec<_>>(), [1, 2, 3]);
            }
        }
        cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.sigterm().code(), Some(0)));
    });
    read_and_stop.await.expect("the final checks failed");
}

/// Returns a request body that has no `client_msg_no`, because real backends often omit this field.
fn group_message(group: usize) -> Value {
    json!({"from_uid": "system_bot", "channel_id": format!("team{group}"), "channel_type": 2, "payload": "bmV3cw=="})
}

#[test]
fn message_without_msg_no_is_stored_once_despite_leader_crash() {
    let mut cluster = Cluster::start(&Options::default());
    let groups = 0..3 * PAIRS;
    for n in groups.clone() {
        let group = json!({"channel_id": format!("team{n}"), "channel_type": 2, "subscribers": ["bob"]});
        assert_eq!(cluster.nodes[1].api().post("/channel", &group).status, 200);
    }
    assert_ne!(cluster.status(1)["nodes"][0]["slots_led"], 0, "the node to kill must lead some slots");
    // Pause the node, so that the requests forwarded to it are still in flight when it is killed.
    cluster.nodes[0].signal(Signal::STOP);
    let call = |n| {
        let api = cluster.nodes[1].api();
        thread::spawn(move || api.post("/message/send", &group_message(n)))
    };
    let calls: Vec<_> = groups.clone().map(call).collect();
    wait_until("the other leaders to respond", || calls.iter().any(JoinHandle::is_finished));
    cluster.nodes[0].kill9();
    for (n, call) in groups.zip(calls) {
        let response = call.join().expect("the request thread panicked");
        assert_eq!((response.status, &response.json()["message_seq"]), (200, &json!(1)), "{}", response.body);
        assert_eq!(cluster.nodes[2].api().channel_messages("bob", &format!("team{n}"), 2, 1).len(), 1);
    }
}

/// Epoch of the timestamp in message ids, in Unix milliseconds (semantics 4.9.1).
const ID_EPOCH_MS: i64 = 1_288_834_974_657;

#[test]
fn message_ids_are_not_ahead_of_clock_after_quick_restart() {
    let mut cluster = Cluster::start(&Options::default());
    for to in ["ann", "bob", "cy"] {
        cluster.nodes[0].restart();
        // With `/message/sendbatch`, the node that receives the request assigns the message ids. Here, that is the
        // restarted node.
        let batch = json!({"from_uid": "system_bot", "subscribers": [to], "payload": "eA=="});
        assert_eq!(cluster.nodes[0].api().post("/message/sendbatch", &batch).json()["fail_uids"], json!([]));
        let now = wukong_client::sys::wall_ms();
        // The bits of a message id above the lowest 22 are its timestamp, in milliseconds since `ID_EPOCH_MS`.
        let ahead_ms = (cluster.nodes[1].api().person_messages(to, "system_bot", 1)[0].id >> 22) + ID_EPOCH_MS - now;
        assert!(
            ahead_ms <= 10,
            "the message id is {ahead_ms} ms ahead of the clock, which would misorder conversations"
        );
    }
}
