//! Three real processes: how they become a cluster, who is turned away, and that they are one service, also while one of them is dead.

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
use wukong_tests::support::{Cluster, Options, Server, TIMEOUT, until};

/// A start with these options ends, and says this.
#[track_caller]
fn refused(server: &mut Server, options: Options, part: &str) {
    let (own, known) = (std::mem::replace(&mut server.options, options), server.log().len());
    server.spawn().expect("a process");
    assert_eq!(server.wait_exit().code(), Some(1));
    assert!(
        server.log()[known..].lines().any(|line| line.starts_with("wukongim: ") && line.contains(part)),
        "no \"{part}\""
    );
    server.options = own;
}

fn joining(cluster: &Cluster, id: u16) -> Options {
    let options = Options::default().arg("--join").arg(cluster.peer_addr(0)).env("WK_CLUSTER_SECRET", SECRET);
    options.arg(format!("--node-id={id}")).arg("--peer-listen=127.0.0.1:0")
}

fn empty() -> Server {
    Server::new(Options::default())
}

/// Exit code and output of `wukongim cluster`.
fn command(at: &Server, line: &str) -> (Option<i32>, String) {
    let out = Command::new(server_binary())
        .args(["cluster", "--http", &at.http()])
        .args(line.split(' '))
        .output()
        .expect("it starts");
    (out.status.code(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
}

fn ids(cluster: &Cluster) -> BTreeSet<String> {
    (0..3).map(|n| cluster.status(n)["cluster_id"].as_str().expect("an id").to_owned()).collect()
}

#[test]
fn a_list_founds_one_cluster_when_all_are_there() {
    let mut cluster = Cluster::by_list(3, &Options::default());
    cluster.nodes[1].spawn().expect("a process");
    cluster.nodes[1].wait_for_log("waiting for node 1, the founder");
    cluster.nodes[0].spawn().expect("a process");
    for node in &cluster.nodes[..2] {
        node.wait_for_log("waiting for node 3");
        let probes = ["/healthz", "/health", "/readyz", "/route"].map(|path| node.api().get(path));
        assert_eq!(probes.each_ref().map(|answer| answer.status), [200, 500, 503, 503]);
        assert!(probes[2].body.contains("node 3"), "{probes:?}");
    }
    assert_eq!(cluster.nodes[1].sigterm().code(), Some(0), "who waits can be stopped");
    cluster.nodes[0].kill9();
    cluster.launch();
    let founded = ids(&cluster);
    assert_eq!(founded.len(), 1);

    cluster.nodes[1..].iter_mut().for_each(Server::kill9);
    until("the last node to say so", || cluster.nodes[0].api().get("/readyz").body.contains("no majority"));
    assert_eq!(cluster.nodes[0].api().get("/health").status, 500);
    let (code, said) = command(&cluster.nodes[0], "status");
    assert_eq!((code, said.matches("unreachable").count()), (Some(3), 2), "{said}");
    cluster.nodes[0].wait_for_log("no link: cannot reach");

    // No other node runs, so it is the stored state that refuses. A setting changes only with a new revision.
    assert_eq!(cluster.nodes[0].sigterm().code(), Some(0));
    let before = cluster.nodes[0].options.clone();
    refused(&mut cluster.nodes[0], before.clone().arg("--token-auth"), "--settings-revision 1");
    for node in &mut cluster.nodes {
        node.options.args.extend(["--token-auth".into(), "--settings-revision=1".into()]);
    }
    cluster.launch();
    assert_eq!(ids(&cluster), founded);
    assert_eq!(cluster.status(2)["cluster_slot"]["stored"]["settings"]["tokenAuthOn"], "true");
    let (_, said) = command(&cluster.nodes[1], "status");
    assert!(said.contains("3 members, settings of revision 1, features of level 1. The nodes [1,2,3] vote"), "{said}");

    let known = cluster.nodes[1].log().len();
    assert_eq!(cluster.nodes[0].sigterm().code(), Some(0));
    until("the others to name the stop", || cluster.nodes[1].log()[known..].contains("that node was asked to stop"));
    refused(&mut cluster.nodes[0], before.clone().arg("--token-auth"), "and --settings-revision 1");
    cluster.nodes[1..].iter_mut().for_each(Server::kill9);
    refused(&mut cluster.nodes[0], before, "have been revised");
    let checked =
        Command::new(server_binary()).arg("check-data").arg(cluster.nodes[0].data_dir()).output().expect("it starts");
    let said = String::from_utf8_lossy(&checked.stdout);
    assert!(checked.status.success() && said.contains(" 1 state of the cluster"), "{said}");
}

#[test]
fn a_node_with_a_wrong_id_or_the_directory_of_another_cluster_says_so() {
    let mut other = Cluster::start(&Options::default());
    other.nodes.iter_mut().for_each(Server::kill9);
    let mut cluster = Cluster::by_list(3, &Options::default());
    let own = cluster.nodes[2].options.clone();
    refused(&mut cluster.nodes[2], own.clone().arg("--node-id=9"), "Start it with --node-id 3");
    fs::remove_dir_all(cluster.nodes[2].data_dir()).expect("its own folder");
    cluster.launch();
    let third = &mut cluster.nodes[2];
    third.kill9();
    fs::remove_dir_all(third.data_dir()).expect("its own folder");
    fs::rename(other.nodes[2].data_dir(), third.data_dir()).expect("one file system");
    refused(third, own, "belongs to another cluster");
}

#[test]
fn a_node_that_missed_a_revision_keeps_nobody_from_starting() {
    let mut cluster = Cluster::start(&Options::default());
    cluster.nodes.iter_mut().for_each(Server::kill9);
    cluster.nodes[2].spawn().expect("a process");
    until("its port", || std::net::TcpStream::connect(cluster.nodes[2].http()).is_ok());
    until("the stale node to run", || cluster.nodes[2].api().get("/readyz").body.contains("no majority"));
    for node in &mut cluster.nodes[..2] {
        node.options.args.extend(["--token-auth".into(), "--settings-revision=1".into()]);
        node.spawn().expect("a process");
    }
    cluster.nodes[..2].iter_mut().for_each(|node| node.until_ready().expect("a node that serves"));
    assert_eq!(cluster.nodes[2].api().get("/readyz").status, 503, "with other settings it is not linked");
}

#[test]
fn nodes_join_a_founder_and_who_does_not_fit_is_told_why() {
    let mut cluster = Cluster::by_joining(3, &Options::default());
    cluster.nodes[..2].iter_mut().for_each(|node| node.spawn().expect("a process"));
    cluster.nodes[0].wait_for_log("waiting for 1 more beside the nodes [1, 2]");
    refused(&mut empty(), joining(&cluster, 2), "there is a node 2 already");
    refused(&mut empty(), joining(&cluster, 1), "there is a node 1 already");
    refused(&mut empty(), joining(&cluster, 3).arg("--cluster-secret=the secret of somebody else"), "secrets differ");
    refused(&mut empty(), joining(&cluster, 3).arg("--token-auth"), "tokenAuthOn must be equal");
    let mut used = Server::start(Options::default().arg("--node-id=3"));
    used.kill9();
    refused(&mut used, joining(&cluster, 3), "has served alone");

    cluster.launch();
    assert_eq!(ids(&cluster).len(), 1);
    refused(&mut empty(), joining(&cluster, 4), "one too many");
    refused(&mut empty(), joining(&cluster, 2), "another data directory as node 2");

    let founder = &mut cluster.nodes[0];
    let own = founder.options.clone();
    founder.kill9();
    refused(founder, Options::default().arg("--node-id=1"), "cannot serve alone");
    refused(founder, own.clone().arg("--manager-token=not-for-logs"), "managerToken must be equal");
    assert!(!founder.log().contains("not-for-logs"));
    fs::remove_dir_all(founder.data_dir()).expect("its own folder");
    refused(founder, own, "another data directory as node 1");
}

#[test]
fn any_node_tells_of_the_others() {
    let cluster = Cluster::start(&Options::default().shorten_timeout("kick-close", 100));
    let (api, far) = (cluster.nodes[0].api(), &cluster.nodes[2]);
    let (code, said) = command(far, "status");
    assert!(code == Some(0) && said.contains("3 of 3 nodes are ready, 64 of 64 slots"), "{said}");
    let (_, said) = command(far, "nodes");
    assert!(cluster.nodes.iter().all(|node| said.contains(&node.tcp()) && said.contains(&node.http())), "{said}");
    assert_eq!(command(far, "slots").1.lines().count(), 65);
    assert_eq!(api.get("/route?node_id=3").json()["tcp_addr"], far.tcp());
    assert_eq!(api.get("/varz?node_id=3").json()["server_id"], "3");
    assert_eq!(api.get("/varz?node_id=4").status, 400);
    assert!(command(far, "transfer 17 --to 4").1.contains("of the nodes [1, 2, 3]"));
    until("the metrics", || api.get("/metrics").body.contains("wukongim_cluster_nodes 3\n"));

    // The slots are the CRC-32 of the uids, modulo 64. Leaders may still move for balance.
    until("routes to the leaders", || {
        let (status, batch) = (cluster.status(0), api.post("/route/batch", &json!(["a", "b", "c", "d"])).json());
        [("a", 3), ("b", 57), ("c", 47), ("d", 12)].into_iter().all(|(uid, slot)| {
            let leader = (1..).zip(&cluster.nodes).find(|(id, _)| status["slots"][slot]["leader_id"] == *id);
            let wanted = json!(leader.map(|(_, node)| node.tcp()));
            let has = |group: &Value| {
                group["tcp_addr"] == wanted && group["uids"].as_array().is_some_and(|all| all.contains(&json!(uid)))
            };
            far.api().get(&format!("/route?uid={uid}")).json()["tcp_addr"] == wanted
                && batch.as_array().expect("groups").iter().any(has)
        })
    });

    // It is refused while the slot moves for balance.
    for to in [1, 2] {
        let said = (Some(0), format!("Slot 17 was handed to node {to}.\n"));
        until("a transfer", || command(far, &format!("transfer 17 --to {to}")) == said);
        until("its new leader", || cluster.status(2)["slots"][17]["leader_id"] == to);
    }

    // Slot 3 is that of "a".
    let a = Connection::connect(&far.tcp(), &Login::new("a")).expect("a login");
    until("a far leader in /connz", || {
        command(far, "transfer 3 --to 1");
        far.api().get("/connz").json()["connections"][0]["leader_id"] == 1
    });
    drop(a);
    until("the connection to end", || far.api().get("/connz").json()["connections"] == json!([]));

    for path in ["/conn/remove", "/conn/kick"] {
        let _ann = Connection::connect(&far.tcp(), &Login::new("ann")).expect("a login");
        let listed = || api.get("/connz?node_id=3").json()["connections"][0].clone();
        let row = listed();
        assert_eq!((&row["uid"], &row["node_id"]), (&json!("ann"), &json!(3)));
        assert_eq!(api.get("/connz").json()["connections"], json!([]));
        assert_eq!(api.post(path, &json!({"uid": "ann", "conn_id": row["id"], "node_id": 3})).status, 200);
        until("the connection to end", || listed().is_null());
    }
}

async fn hears(inbox: &mut Inbox, text: &str, seq: u64) {
    let message = timeout(TIMEOUT, inbox.message()).await.expect("a message in time").expect("a client that lives");
    assert_eq!((message.text().as_deref(), message.message_seq), (Some(text), seq));
}

/// Enough pairs that each node leads users and channels of some.
const PAIRS: usize = 8;

/// In each pair ann writes to bob, and the back end to their group.
async fn round(pairs: &mut [[(Client, Inbox); 2]], back_end: &Api, seq: u64) {
    for (n, [(ann, anns), (_, bobs)]) in pairs.iter_mut().enumerate() {
        let (bob, text) = (Channel::person(&format!("bob{n}")), format!("round {seq}"));
        let receipt = timeout(TIMEOUT, ann.say(&bob, &text)).await.expect("an answer in time").expect("stored");
        assert_eq!(receipt.message_seq, seq);
        hears(bobs, &text, seq).await;
        back_end.send("office", &Draft::text(&Channel::group(&format!("team{n}")), "news")).await.expect("stored");
        hears(anns, "news", seq).await;
        hears(bobs, "news", seq).await;
    }
}

/// A survivor has every metric that docs/cluster.md tells operators to watch, and these have moved.
fn metrics_tell_of_a_death(survivor: &Server) {
    let value = |name: &str| {
        let (all, name) = (survivor.metrics(), format!("wukongim_{name}"));
        let values = all.lines().filter(|line| line.starts_with(&name)).filter_map(|line| line.rsplit(' ').next());
        values.map(|value| value.parse::<f64>().expect("a number")).reduce(|a, b| a + b)
    };
    let page = include_str!("../../docs/cluster.md").split_once("| `wukongim_` |").expect("the table of metrics").1;
    let cells = page.lines().skip(2).map_while(|row| row.split('|').nth(1));
    let names: Vec<&str> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(names.len() >= 20, "{names:?}");
    for name in names {
        assert!(value(name.split('*').next().unwrap_or(name)).is_some(), "no metric {name}");
    }
    for name in ["cluster_nodes_unlinked", "peer_links_down_total", "sends_forwarded_total", "registries_rebuilt_total"]
    {
        until(name, || value(name) > Some(0.0));
    }
}

#[tokio::test]
async fn people_at_different_nodes_chat_while_a_node_dies_and_returns() {
    let mut cluster = Cluster::start(&Options::default().arg("--shards=2"));
    let apis: Vec<Api> = cluster.nodes.iter().map(|node| Api::new(&node.http())).collect();
    let mut pairs = Vec::new();
    for n in 0..PAIRS {
        let (ann, bob) = (format!("ann{n}"), format!("bob{n}"));
        apis[0].create_channel(&Channel::group(&format!("team{n}")), &[&ann, &bob]).await.expect("made");
        let login =
            async |at: usize, uid| Client::connect(&cluster.nodes[at].tcp(), Login::new(uid)).await.expect("a login");
        pairs.push([login(1, &ann).await, login(2, &bob).await]);
        assert_eq!(apis[0].online(&[&ann, &bob]).await.expect("an answer").len(), 2);
    }
    round(&mut pairs, &apis[0], 1).await;
    assert_ne!(cluster.status(0)["nodes"][0]["slots_led"], 0, "its death would prove nothing");
    cluster.nodes[0].kill9();
    round(&mut pairs, &apis[1], 2).await;
    // Its client blocks, which the thread of a runtime may not.
    thread::scope(|s| s.spawn(|| metrics_tell_of_a_death(&cluster.nodes[1])).join()).expect("the metrics");
    cluster.launch();
    round(&mut pairs, &apis[0], 3).await;

    drop(pairs);
    cluster.nodes.iter_mut().for_each(Server::kill9);
    cluster.launch();
    let read_and_stop = spawn_blocking(move || {
        for n in 0..PAIRS {
            let (mut api, bob) = (cluster.nodes[n % 3].api(), format!("bob{n}"));
            for log in [api.channel(&bob, &format!("ann{n}"), 1), api.log(&bob, &format!("team{n}"), 2, 1)] {
                assert_eq!(log.iter().map(|stored| stored.seq).collect::<Vec<_>>(), [1, 2, 3]);
            }
        }
        cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.sigterm().code(), Some(0)));
    });
    read_and_stop.await.expect("all is there");
}

/// As real back ends send: without a `client_msg_no`.
fn news(group: usize) -> Value {
    json!({"from_uid": "office", "channel_id": format!("team{group}"), "channel_type": 2, "payload": "bmV3cw=="})
}

#[test]
fn a_message_without_a_number_is_stored_once_although_its_leader_dies() {
    let mut cluster = Cluster::start(&Options::default());
    let groups = 0..3 * PAIRS;
    for n in groups.clone() {
        let group = json!({"channel_id": format!("team{n}"), "channel_type": 2, "subscribers": ["bob"]});
        assert_eq!(cluster.nodes[1].api().post("/channel", &group).status, 200);
    }
    assert_ne!(cluster.status(1)["nodes"][0]["slots_led"], 0, "its death would prove nothing");
    // What is sent to a node that stands still is under way when it dies.
    cluster.nodes[0].signal(Signal::STOP);
    let call = |n| {
        let api = cluster.nodes[1].api();
        thread::spawn(move || api.post("/message/send", &news(n)))
    };
    let calls: Vec<_> = groups.clone().map(call).collect();
    until("the other leaders to answer", || calls.iter().any(JoinHandle::is_finished));
    cluster.nodes[0].kill9();
    for (n, call) in groups.zip(calls) {
        let answer = call.join().expect("an answer");
        assert_eq!((answer.status, &answer.json()["message_seq"]), (200, &json!(1)), "{}", answer.body);
        assert_eq!(cluster.nodes[2].api().log("bob", &format!("team{n}"), 2, 1).len(), 1);
    }
}

/// The time of day at which the milliseconds of message ids begin (semantics 4.9.1).
const ID_EPOCH_MS: i64 = 1_288_834_974_657;

#[test]
fn messages_of_a_node_that_restarts_at_once_are_not_dated_ahead() {
    let mut cluster = Cluster::start(&Options::default());
    for to in ["ann", "bob", "cy"] {
        cluster.nodes[0].restart();
        // The node that takes a batch gives its ids.
        let batch = json!({"from_uid": "office", "subscribers": [to], "payload": "eA=="});
        assert_eq!(cluster.nodes[0].api().post("/message/sendbatch", &batch).json()["fail_uids"], json!([]));
        let now = wukong_client::fresh::wall_ms();
        let ahead = (cluster.nodes[1].api().channel(to, "office", 1)[0].id >> 22) + ID_EPOCH_MS - now;
        assert!(ahead <= 10, "its id is {ahead} ms ahead, and conversations are ordered by that");
    }
}
