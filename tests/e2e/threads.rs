//! Tests nodes that have several threads of each kind, as on a large host.

use serde_json::json;
use std::collections::BTreeMap;
use std::{fs, thread};
use wukong_tests::support::hooks::{HTTP, NOTIFY, World};
use wukong_tests::support::{Cluster, Options, Server};

/// Number of concurrent callers of the HTTP API. Each one sends to its own channel.
const CALLERS: usize = 12;
/// Number of messages that each caller sends per round.
const MESSAGES: u64 = 10;

fn large_host() -> Options {
    let flags = "--shards=4 --http-threads=3 --peer-threads=3 --storage-readers=3 --storage-writers=3";
    flags.split(' ').chain(["--test-always-parallel"]).fold(Options::default(), Options::arg)
}

/// Returns how often each thread of `server` has waited for work, by thread name.
fn waits_by_thread(server: &Server) -> BTreeMap<String, u64> {
    let tasks = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("failed to list the threads");
    let parse = |status: String| {
        let field = |name| Some(status.lines().find_map(|line| line.strip_prefix(name))?.trim());
        Some((field("Name:")?.to_owned(), field("voluntary_ctxt_switches:")?.parse().ok()?))
    };
    tasks.flatten().filter_map(|task| parse(fs::read_to_string(task.path().join("status")).ok()?)).collect()
}

/// Sends the messages of round `round` through `nodes`, and checks that each channel then has all messages in order.
fn send_and_read(nodes: &[Server], round: u64) {
    thread::scope(|scope| {
        for caller in 0..CALLERS {
            let (writer, mut reader) = (nodes[caller % nodes.len()].api(), nodes[(caller + 1) % nodes.len()].api());
            scope.spawn(move || {
                let from = format!("ann{caller}");
                let body = json!({"from_uid": from, "channel_id": "bob", "channel_type": 1, "payload": "aGk="});
                let last_seq = (round + 1) * MESSAGES;
                for seq in round * MESSAGES + 1..=last_seq {
                    let response = writer.post("/message/send", &body);
                    assert_eq!(response.json()["message_seq"], seq, "{}", response.body);
                }
                let stored = reader.person_messages("bob", &from, 1);
                assert!(stored.iter().map(|message| message.seq).eq(1..=last_seq), "{stored:?}");
            });
        }
    });
}

#[test]
#[ignore = "slow: a variant of a node failure"]
fn cluster_uses_all_threads_and_survives_crash() {
    let mut cluster = Cluster::start(&large_host());
    assert!(cluster.nodes[0].log().contains("HTTP 3, peers 3, readers 3, writers 3"));
    let before: Vec<_> = cluster.nodes.iter().map(waits_by_thread).collect();
    send_and_read(&cluster.nodes, 0);
    for (node, before) in cluster.nodes.iter().zip(before) {
        let after = waits_by_thread(node);
        assert!(after.contains_key("reader-2") && !after.contains_key("reader-3"), "{after:?}");
        assert!(node.metric("storage_parallel_batches_total") > 0 && after.contains_key("writer-2"), "{after:?}");
        for name in ["http-0", "http-1", "http-2", "peers-0", "peers-1", "peers-2"] {
            assert!(after[name] > before[name], "the thread {name} did no work: {after:?}");
        }
    }
    cluster.nodes[1].kill9();
    cluster.launch();
    send_and_read(&cluster.nodes, 1);
    cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.sigterm().code(), Some(0)));
}

#[test]
fn shards_share_the_webhook_threads_and_keep_the_order_of_each_channel() {
    let w = World::new(&format!("{HTTP} --shards=4"));
    let before = waits_by_thread(&w.server);
    let total = CALLERS * MESSAGES as usize;
    (0..total).for_each(|n| _ = w.send(json!({"channel_id": format!("bob{}", n % CALLERS)})));
    let mut last_seqs = BTreeMap::new();
    for item in w.wait_for_items(NOTIFY, total) {
        let last_seq = last_seqs.entry(item["channel_id"].to_string()).or_insert(0);
        *last_seq += 1;
        assert_eq!(item["message_seq"], *last_seq, "{item}");
    }
    let after = waits_by_thread(&w.server);
    // A thread that was still starting has waited once.
    assert!(["webhooks-0", "webhooks-1"].iter().all(|name| after[*name] > before[*name] + 1), "{after:?}");
}

#[test]
fn caches_larger_than_the_memory_cause_a_warning() {
    let has_warning = |options| Server::start(options).log().contains("beyond the available memory");
    assert!(has_warning(Options::default().arg("--max-channel-memory=100000GiB")));
    assert!(!has_warning(Options::default()));
}
