//! Tests the procedures of docs/operations/changing-settings.md: settings and secrets change one node at a time.

use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use wukong_client::blocking;
use wukong_tests::support::cluster::SECRET;
use wukong_tests::support::hooks::cluster::{create_groups, get, list, login, message, post, send};
use wukong_tests::support::hooks::receiver::{Call, OK, Receiver, shared_state};
use wukong_tests::support::hooks::{NOTIFY, base64};
use wukong_tests::support::ports::Port;
use wukong_tests::support::tls::{CertAuthority, certificate};
use wukong_tests::support::{Cluster, Options, Server, TempDir, wait_until};

/// Environment variables of a node. An empty value removes the setting.
type Env<'a> = [(&'a str, &'a str)];

const REVISION: &str = "WK_CLUSTER_SETTINGSREVISION";
const NEW_SECRET: &str = "the next secret of this test";
/// Number of groups that receive the load. Every node leads some of them.
const GROUPS: usize = 12;
const SEND_INTERVAL: Duration = Duration::from_millis(10);

fn one_shard() -> Options {
    Options::default().env("WK_SHARDS", "1")
}

fn group_id(group: usize) -> String {
    format!("load{group}")
}

/// A thread that sends numbered messages through all nodes in turn. Message `n` goes to group `n % GROUPS`.
pub struct Load {
    /// The numbers of the acknowledged messages, in ascending order.
    acked: Arc<Mutex<Vec<usize>>>,
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<Vec<String>>>,
}

impl Load {
    fn start(cluster: &Cluster) -> Self {
        Self::with_retries(cluster, 0)
    }

    /// Starts a load that repeats a failed request up to `retries` times, each time through the next node.
    pub fn with_retries(cluster: &Cluster, retries: usize) -> Self {
        for group in 0..GROUPS {
            let body = json!({"channel_id": group_id(group), "channel_type": 2, "subscribers": ["ann", "bob"]});
            post(&cluster.nodes[0], "/channel", body);
        }
        let addrs: Vec<String> = cluster.nodes.iter().map(Server::http).collect();
        let (acked, is_stopped) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let (thread_acked, thread_is_stopped) = (acked.clone(), is_stopped.clone());
        let thread = thread::spawn(move || {
            let apis: Vec<_> = addrs.iter().map(|addr| blocking::Api::new(addr)).collect();
            let mut failures = Vec::new();
            for n in (0_usize..).take_while(|_| !thread_is_stopped.load(Ordering::Relaxed)) {
                let mut body = message(&group_id(n % GROUPS), &n.to_string());
                body["payload"] = base64(&json!({"type": 1, "content": format!("walnut {n}")}).to_string()).into();
                // A request to a node that is restarting fails. Its message may still be stored.
                let results = (0..=retries).map(|i| apis[(n / GROUPS + i) % apis.len()].post("/message/send", &body));
                let errors = Vec::from_iter(results.take_while(|r| !r.as_ref().is_ok_and(|ack| ack["reason"] == 1)));
                if errors.len() <= retries {
                    thread_acked.lock().unwrap().push(n);
                } else {
                    failures.push(format!("message {n}: {errors:?}"));
                }
                thread::sleep(SEND_INTERVAL);
            }
            failures
        });
        let load = Self { acked, is_stopped, thread: Some(thread) };
        load.wait_for_acks();
        load
    }

    /// Waits for as many new acknowledgments as there are pairs of a node and a group.
    pub fn wait_for_acks(&self) {
        let expected = self.acked.lock().unwrap().len() + 3 * GROUPS;
        wait_until("acknowledged messages", || self.acked.lock().unwrap().len() >= expected);
    }

    /// Stops the load, and asserts that each acknowledged message is stored exactly once and in order. Returns the
    /// errors of the other messages.
    pub fn finish(mut self, cluster: &Cluster) -> Vec<String> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let failures = self.thread.take().unwrap().join().expect("the load thread panicked");
        let acked = self.acked.lock().unwrap();
        for group in 0..GROUPS {
            let expected: Vec<usize> = acked.iter().copied().filter(|n| n % GROUPS == group).collect();
            let mut stored = stored_numbers(cluster, group);
            stored.retain(|n| expected.contains(n));
            assert_eq!(stored, expected, "group {group}");
        }
        failures
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

fn stored_numbers(cluster: &Cluster, group: usize) -> Vec<usize> {
    let messages = cluster.nodes[0].api().channel_messages("bob", &group_id(group), 2, 1);
    messages.iter().map(|message| message.client_msg_no.parse().expect("expected a number")).collect()
}

fn stop_and_configure(cluster: &mut Cluster, index: usize, env: &Env<'_>) {
    let node = &mut cluster.nodes[index];
    assert_eq!(node.sigterm().code(), Some(0));
    node.options.env.extend(env.iter().map(|(name, value)| ((*name).to_owned(), value.into())));
}

/// Restarts one node with `env` added to its settings, and waits until the cluster is healthy.
fn restart(cluster: &mut Cluster, index: usize, env: &Env<'_>) {
    stop_and_configure(cluster, index, env);
    cluster.launch();
}

/// Restarts all nodes one at a time, and calls `check` after each restart.
fn roll(cluster: &mut Cluster, env: &Env<'_>, check: impl Fn(&Cluster)) {
    for index in 0..cluster.nodes.len() {
        restart(cluster, index, env);
        check(cluster);
    }
}

/// Waits until every node reports the stored `revision`, and whether a change is unfinished.
fn wait_for_state(cluster: &Cluster, revision: u64, is_unfinished: bool) {
    wait_until("the state of the change", || {
        (0..cluster.nodes.len()).map(|index| cluster.status(index)).all(|status| {
            status["cluster_slot"]["stored"]["settings_revision"] == revision
                && status["settings_change_unfinished"] == is_unfinished
        })
    });
}

/// Restarts node 1 with `env`, and waits until both other nodes have refused its links with `reason`. Then restarts it
/// with its previous settings.
fn assert_links_are_refused(cluster: &mut Cluster, env: &Env<'_>, reason: &str) {
    let options = cluster.nodes[0].options.clone();
    stop_and_configure(cluster, 0, env);
    cluster.nodes[0].spawn().expect("failed to spawn the server");
    let api = blocking::Api::new(&cluster.nodes[0].http());
    wait_until("the links to be refused", || {
        let status = api.get("/cluster/status").ok().and_then(|text| serde_json::from_str::<Value>(&text).ok());
        status.is_some_and(|status| [1, 2].iter().all(|n| status["nodes"][*n]["error"].to_string().contains(reason)))
    });
    cluster.nodes[0].kill9();
    cluster.nodes[0].options = options;
    cluster.launch();
}

fn wait_until_all_messages_are_indexed(cluster: &Cluster) {
    wait_until("complete indexes", || {
        let stored: usize = (0..GROUPS).map(|group| stored_numbers(cluster, group).len()).sum();
        let mut statuses = cluster.nodes.iter().map(|node| get(node, "/search/status"));
        statuses.all(|status| status["messages"] == stored && status["rebuilding"] == false)
    });
}

#[test]
#[ignore = "slow: a variant of a rolling restart"]
fn search_is_switched_on_node_by_node_and_every_index_becomes_complete() {
    let mut cluster = Cluster::start(&one_shard());
    let load = Load::start(&cluster);
    let revised = [("WK_SEARCH_ON", "true"), (REVISION, "1")];
    for index in 0..2 {
        restart(&mut cluster, index, &revised);
        load.wait_for_acks();
    }
    wait_for_state(&cluster, 0, true);
    assert!(get(&cluster.nodes[0], "/readyz")["settings"].to_string().contains("revision 1"));
    wait_until("the rebuild to wait for the node without search", || {
        let status = get(&cluster.nodes[0], "/search/status");
        status["rebuilding"] == true && status["slots_done"] == 0
    });
    restart(&mut cluster, 2, &revised);
    wait_for_state(&cluster, 1, false);
    load.finish(&cluster);
    wait_until_all_messages_are_indexed(&cluster);
}

#[test]
#[ignore = "slow: restarts nodes four times and rebuilds all indexes"]
fn change_that_is_rolled_back_halfway_leaves_indexes_complete() {
    let mut cluster = Cluster::start(&one_shard().env("WK_SEARCH_ON", "true"));
    let load = Load::start(&cluster);
    for (env, is_unfinished) in
        [([("WK_SEARCH_ON", "false"), (REVISION, "1")], true), ([("WK_SEARCH_ON", "true"), (REVISION, "0")], false)]
    {
        for index in [2, 1] {
            restart(&mut cluster, index, &env);
            load.wait_for_acks();
        }
        wait_for_state(&cluster, 0, is_unfinished);
    }
    load.finish(&cluster);
    wait_until_all_messages_are_indexed(&cluster);
}

#[test]
fn changed_node_checks_tokens_and_node_with_only_the_revision_exits() {
    let mut cluster = Cluster::start(&one_shard());
    restart(&mut cluster, 0, &[("WK_TOKENAUTHON", "true"), (REVISION, "1")]);
    cluster.operator(1).lead_all_slots();
    cluster.nodes[0].api().set_token("ann", "valid", 0);
    wait_until("a login with the valid token", || login(&cluster.nodes[0], "ann", "valid", 0).is_some());
    assert!(login(&cluster.nodes[0], "ann", "wrong", 0).is_none());

    // Node 3 gets the new revision, but not the new setting.
    stop_and_configure(&mut cluster, 2, &[(REVISION, "1")]);
    assert!(cluster.nodes[2].try_launch().is_err());
    cluster.nodes[2]
        .wait_for_log("tokenAuthOn must be equal on all nodes, but is false on this node and true on node 1");
}

#[test]
fn pending_webhook_events_outlast_leader_without_webhook() {
    let (port, state) = (Port::claim(), shared_state(|_| OK));
    let url = format!("http://127.0.0.1:{}/hook", port.number());
    let mut cluster =
        Cluster::start(&one_shard().env("WK_WEBHOOK_HTTPADDR", &url).env("WK_WEBHOOK_MAXBACKOFF", "100ms"));
    let groups = create_groups(&cluster, "g");
    send(&cluster.nodes[0], &groups, "pending");
    wait_until("the events to be recorded", || {
        list(&get(&cluster.nodes[0], "/hooks")["feeds"])
            .iter()
            .any(|feed| feed["event"] == NOTIFY && feed["waiting"] == 3)
    });
    stop_and_configure(&mut cluster, 0, &[("WK_WEBHOOK_HTTPADDR", "")]);
    for (revision, error) in [("0", "msg.notify must be equal on all nodes"), ("1", "--removed-hooks msg.notify")] {
        let node = &mut cluster.nodes[0];
        node.options = node.options.clone().env(REVISION, revision);
        assert!(node.try_launch().is_err());
        node.wait_for_log(error);
    }
    assert!((1..3).any(|index| cluster.status(index)["warnings"].to_string().contains("node 1 is not connected")));
    let removed = "msg.notify,msg.offline,user.onlinestatus";
    cluster.nodes[0].options.env.extend([("WK_CLUSTER_REMOVEDHOOKS".to_owned(), removed.into())]);
    cluster.launch();
    cluster.operator(0).lead_all_slots();
    restart(&mut cluster, 0, &[("WK_WEBHOOK_HTTPADDR", url.as_str()), (REVISION, "0")]);
    let _receiver = Receiver::start(port.number(), state.clone(), None);
    wait_until("all events", || {
        let state = state.lock().unwrap();
        let items: Vec<Value> = state.calls.iter().filter(|call| call.event == NOTIFY).flat_map(Call::items).collect();
        groups.iter().all(|group| items.iter().any(|item| item["channel_id"] == *group))
    });
}

#[test]
#[ignore = "slow: restarts nodes eleven times"]
fn cluster_secret_is_replaced_node_by_node_and_old_one_is_refused() {
    let mut cluster = Cluster::start(&one_shard());
    let load = Load::start(&cluster);
    for (secret, accepted) in [(SECRET, NEW_SECRET), (NEW_SECRET, SECRET), (NEW_SECRET, "")] {
        let env = [("WK_CLUSTER_SECRET", secret), ("WK_CLUSTER_ACCEPTEDSECRET", accepted)];
        roll(&mut cluster, &env, |_| load.wait_for_acks());
        wait_for_state(&cluster, 0, !accepted.is_empty());
    }
    assert_links_are_refused(&mut cluster, &[("WK_CLUSTER_SECRET", SECRET)], "the cluster secrets differ");
    load.finish(&cluster);
}

/// The stored fingerprint of the manager token depends on both the token and the cluster secret.
#[test]
#[ignore = "slow: restarts nodes nine times"]
fn manager_token_and_cluster_secret_are_replaced_without_locking_backends_out() {
    let statuses = |cluster: &Cluster, token: &str| -> Vec<u16> {
        cluster.nodes.iter().map(|node| node.api().request("GET", "/varz", &[("token", token)], "").status).collect()
    };
    let mut cluster = Cluster::start(&one_shard().env("WK_MANAGERTOKEN", "old"));
    let accept = [("WK_ACCEPTEDMANAGERTOKEN", "new"), ("WK_CLUSTER_ACCEPTEDSECRET", NEW_SECRET)];
    roll(&mut cluster, &accept, |cluster| assert_eq!(statuses(cluster, "old"), [200; 3]));
    let swap = [
        ("WK_MANAGERTOKEN", "new"),
        ("WK_ACCEPTEDMANAGERTOKEN", "old"),
        ("WK_CLUSTER_SECRET", NEW_SECRET),
        ("WK_CLUSTER_ACCEPTEDSECRET", SECRET),
        (REVISION, "1"),
    ];
    roll(&mut cluster, &swap, |cluster| assert_eq!(["old", "new"].map(|t| statuses(cluster, t)), [[200; 3]; 2]));
    wait_for_state(&cluster, 1, true);
    let finish = [("WK_ACCEPTEDMANAGERTOKEN", ""), ("WK_CLUSTER_ACCEPTEDSECRET", "")];
    roll(&mut cluster, &finish, |cluster| assert_eq!(statuses(cluster, "new"), [200; 3]));
    wait_for_state(&cluster, 1, false);
    assert_eq!(statuses(&cluster, "old"), [401; 3]);
}

#[test]
#[ignore = "slow: restarts nodes fourteen times"]
fn tls_between_nodes_is_enabled_and_disabled_node_by_node() {
    let (ca, dir) = (CertAuthority::new(), TempDir::new());
    ca.issue(dir.path(), certificate());
    let paths = [dir.path().join("cert.pem"), dir.path().join("key.pem"), ca.file("ca.pem")];
    let [cert, key, ca_file] = paths.each_ref().map(|path| path.to_str().expect("expected a UTF-8 path"));
    let env = |files: [_; 3], allow_plaintext| {
        [
            ("WK_CLUSTER_CERTFILE", files[0]),
            ("WK_CLUSTER_KEYFILE", files[1]),
            ("WK_CLUSTER_CAFILE", files[2]),
            ("WK_CLUSTER_ALLOWPLAINTEXT", allow_plaintext),
        ]
    };
    let (plaintext, both, tls) =
        (env([""; 3], "false"), env([cert, key, ca_file], "true"), env([cert, key, ca_file], "false"));
    let mut cluster = Cluster::start(&one_shard());
    let load = Load::start(&cluster);
    for last_step in [tls, plaintext] {
        roll(&mut cluster, &both, |_| load.wait_for_acks());
        wait_for_state(&cluster, 0, true);
        roll(&mut cluster, &last_step, |_| load.wait_for_acks());
        wait_for_state(&cluster, 0, false);
        if last_step == tls {
            assert_links_are_refused(&mut cluster, &plaintext, "the peer uses TLS, but this node does not");
        }
    }
    load.finish(&cluster);
}

#[test]
fn new_node_waits_for_names_that_are_stale_or_do_not_resolve() {
    // The resolver rejects a label of 64 characters without sending a query.
    let unresolvable = format!("{}.invalid:11110", "a".repeat(64));
    let mut cluster = Cluster::new(1, |cluster, _| {
        let own = cluster.peer_addr(0);
        let stale = own.replace("127.0.0.1", "localhost");
        one_shard().env("WK_CLUSTER_INITNODES", format!("1@{own} 2@{stale} 3@{unresolvable}"))
    });
    let node = &mut cluster.nodes[0];
    node.spawn().expect("failed to spawn the server");
    node.wait_for_log("the name leads to this node (1) instead of node 2");
    node.wait_for_log(&format!("{unresolvable}: "));
    assert_eq!(["/healthz", "/readyz"].map(|path| node.api().get(path).status), [200, 503]);
    assert_eq!(node.sigterm().code(), Some(0));
}
