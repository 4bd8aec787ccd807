//! Tests hooks, stream events and search in a cluster of three processes, one of which is killed and, in some tests,
//! restarted (docs/operations/cluster.md).
//!
//! `create_groups` creates one group per node, so `groups[2]` is in a slot that node 3 leads. `kill_third` kills that
//! node. A *dead letter* is a hook event that the server has stopped retrying.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Flags};
use wukong_proto::Frame;
use wukong_tests::support::hooks::cluster::{create_groups, get, kill_third, list, login, message, post, send, start};
use wukong_tests::support::hooks::receiver::{Call, OK, Receiver, Reply, SharedState, shared_state};
use wukong_tests::support::hooks::{HOOK_TIMEOUT, NOTIFY, OFFLINE, STATUS, base64, send_text, with_fields, wukongim};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Cluster, Server, wait_for, wait_until};

/// Sends a streamed message. The message, its delta and its close event each go to a different node.
fn send_stream(cluster: &Cluster, group: &str, text: &str) {
    let call = |node_index: usize, path, extra| {
        post(&cluster.nodes[node_index], path, with_fields(&message(group, "s"), extra))
    };
    call(0, "/message/send", json!({"is_stream": 1}));
    let delta = json!({"kind": "text", "delta": text});
    call(1, "/message/event", json!({"event_id": "1", "event_type": "stream.delta", "payload": delta}));
    call(2, "/message/event", json!({"event_id": "2", "event_type": "stream.close", "payload": {}}));
}

/// Chooses the fake backend's reply to a hook call.
fn backend_handler(call: &Call) -> Reply {
    let allow = |allowed: bool| Reply::Success(json!({"allow": allowed, "reason": 77}).to_string());
    match call.event.as_str() {
        "user.check_token" => allow(call.body["token"] == "key"),
        "msg.before_send" => allow(call.body["payload"] != base64("darn")),
        // A call without an event name is a datasource request for the system accounts.
        "" => Reply::Success(r#"["notices"]"#.to_owned()),
        NOTIFY if call.text.contains("poison") => Reply::Error,
        _ => OK,
    }
}

/// Starts a fake backend and a cluster that calls it. `URL` in `options` is replaced by the backend's address.
fn start_with_backend(options: &str) -> (Cluster, SharedState, (Receiver, Port)) {
    let (port, state) = (Port::claim(), shared_state(backend_handler));
    let receiver = Receiver::start(port.number(), state.clone(), None);
    let options = format!("--webhook-http-addr=URL --webhook-max-backoff=100ms {options}");
    (start(&options.replace("URL", &format!("http://127.0.0.1:{}/", port.number()))), state, (receiver, port))
}

/// Waits until the backend has accepted at least `count_min` distinct items of `event` that contain `substring`, and
/// returns them. An item is one element of a call's JSON array, or the whole body if that is not an array.
fn wait_for_accepted_items(state: &SharedState, event: &str, substring: &str, count_min: usize) -> BTreeSet<String> {
    wait_for(&format!("{count_min} of {event} with {substring}"), HOOK_TIMEOUT, || {
        let state = state.lock().unwrap();
        let items = state.calls.iter().filter(|call| call.accepted && call.event == event).flat_map(Call::items);
        let found: BTreeSet<_> = items.map(|item| item.to_string()).filter(|item| item.contains(substring)).collect();
        (found.len() >= count_min).then_some(found)
    })
}

#[test]
fn every_node_calls_backend_and_has_unique_conn_ids() {
    let (mut cluster, state, _receiver) = start_with_backend(
        "--before-send-http-addr=URL --before-send-timeout=4s --token-check-http-addr=URL --datasource-addr=URL \
         --webhook-stream-event",
    );
    let groups = create_groups(&cluster, "g");
    // Each connection is the first on its node, so the IDs would collide if they were only unique per node.
    let mut ann_conns: Vec<_> =
        cluster.nodes.iter().zip(0..).map(|(node, flag)| login(node, "ann", "key", flag).unwrap()).collect();
    let conn_ids: Vec<_> =
        cluster.nodes.iter().map(|node| get(node, "/connz")["connections"][0]["id"].as_u64().unwrap()).collect();
    assert_eq!(BTreeSet::from_iter(&conn_ids).len(), 3);
    wait_until("the datasource to be loaded", || {
        cluster.nodes.iter().all(|node| node.log().contains("system accounts from datasource count=1"))
    });
    for (n, node) in cluster.nodes.iter().enumerate() {
        // A status line has the form `uid-deviceFlag-online-connId-connectionsOfThatFlag-connectionsOfTheUser`.
        wait_for_accepted_items(&state, STATUS, &format!("ann-{n}-1-{}-", conn_ids[n]), 1);
        assert!(login(node, "ann", "wrong", 0).is_none());
        let mut system_conn = login(node, "notices", "key", 0).unwrap();
        for group in &groups {
            let reason = |conn: &mut Connection, text: &str| send_text(conn, group, 2, Flags::default(), text).reason.0;
            assert_eq!(["darn", &format!("fine {n}")].map(|text| reason(&mut ann_conns[n], text)), [77, 1]);
            assert_eq!(reason(&mut system_conn, &format!("non-member {n}")), 1);
        }
    }
    wait_for_accepted_items(&state, NOTIFY, "fine", 9);
    wait_for_accepted_items(&state, OFFLINE, "fine", 9);
    for node in &cluster.nodes {
        let interceptor = &get(node, "/hooks")["interceptors"][0];
        assert_eq!((&interceptor["receiver"], &interceptor["denied"]), (&json!("beforeSend"), &json!(9)));
        assert!(node.metrics().contains("wukongim_remote_msgs_out_total{"));
    }
    let mut bob_conns: Vec<_> =
        cluster.nodes.iter().zip(0..).map(|(node, flag)| login(node, "bob", "key", flag).unwrap()).collect();
    send_stream(&cluster, &groups[0], "word by word");
    wait_for_accepted_items(&state, "msg.stream", "word by word", 1);
    for bob in &mut bob_conns {
        while !matches!(
            bob.recv(HOOK_TIMEOUT).unwrap().unwrap(),
            Event::Other(Frame::Event(e)) if e.kind == "stream.close"
        ) {}
    }
    post(&cluster.nodes[0], "/conn/remove", json!({"uid": "ann", "conn_id": conn_ids[1]}));
    wait_for_accepted_items(&state, STATUS, &format!("ann-1-0-{}-0-2", conn_ids[1]), 1);
    kill_third(&mut cluster);
    wait_for_accepted_items(&state, STATUS, &format!("ann-2-0-{}-0-1", conn_ids[2]), 1);
}

#[test]
fn hook_tasks_and_dead_letters_survive_node_failure() {
    let (mut cluster, state, _receiver) = start_with_backend("");
    let (groups, other_groups, mut round) = (create_groups(&cluster, "g"), create_groups(&cluster, "h"), 0);
    send(&cluster.nodes[0], &groups[2..], "poison");
    // Before the max retry age, a message becomes a dead letter only if the backend accepts other messages between the
    // failed calls for that message. Therefore, keep sending.
    let id = wait_for("a dead letter", HOOK_TIMEOUT, || {
        round += 1;
        send(&cluster.nodes[0], &other_groups[2..], &format!("good {round}"));
        wait_for_accepted_items(&state, NOTIFY, "good", round);
        get(&cluster.nodes[0], "/hooks/dead_letters")["items"][0]["id"].as_str().map(str::to_owned)
    });
    state.lock().unwrap().handler = Box::new(|_| Reply::Busy);
    send(&cluster.nodes[0], &groups, "backlog");
    wait_until("the pending hook tasks of all nodes", || get(&cluster.nodes[1], "/hooks")["feeds"][0]["waiting"] == 3);
    kill_third(&mut cluster);
    state.lock().unwrap().handler = Box::new(|_| OK);
    wait_for_accepted_items(&state, NOTIFY, "backlog", 3);
    for (node_index, args, expected) in [
        (0, "status", "the totals do not include node 3"),
        (0, &format!("show {id}"), "poison"),
        (1, &format!("show {id}"), "poison"),
        (1, "retry --all", "1 will be retried"),
        (0, "list", "no dead letters"),
    ] {
        let output = wukongim(&format!("hooks {args} --http {}", cluster.nodes[node_index].http()), &[]);
        assert!(output.0 == 0 && output.1.contains(expected), "{args}: {output:?}");
    }
    wait_for_accepted_items(&state, NOTIFY, "poison", 1);
}

fn search(node: &Server, uid: &str) -> Value {
    post(node, "/plugins/wk.plugin.search/usersearch", json!({"uid": uid, "keyword": "needle"}))
}

#[test]
fn search_finds_all_messages_from_every_node() {
    let mut cluster = start("--search");
    let groups = create_groups(&cluster, "g");
    let wait_for_hits = |nodes: &[Server], count| {
        let is_complete = |result: Value| list(&result["messages"]).len() == count && result["rebuilding"] == false;
        wait_until("complete indexes", || nodes.iter().all(|node| is_complete(search(node, "bob"))));
    };
    wait_for_hits(&cluster.nodes, 0);
    send(&cluster.nodes[0], &groups, "needle one");
    send_stream(&cluster, &groups[2], "a streamed needle");
    wait_for_hits(&cluster.nodes, 4);
    send(&cluster.nodes[0], &groups, "needle two");
    kill_third(&mut cluster);
    send(&cluster.nodes[1], &groups, "needle three");
    wait_for_hits(&cluster.nodes[..2], 10);
    let first_complete_result = |node: &Server| {
        wait_for("the index to be rebuilt", HOOK_TIMEOUT, || {
            Some(search(node, "bob")).filter(|result| result["rebuilding"] == false)
        })
    };
    cluster.launch();
    assert_eq!(
        first_complete_result(&cluster.nodes[2])["total"],
        10,
        "the index must report `rebuilding` until it is complete"
    );
    post(&cluster.nodes[1], "/search/rebuild", json!({}));
    assert_eq!(first_complete_result(&cluster.nodes[1])["total"], 10);
    assert_eq!(search(&cluster.nodes[2], "eve")["total"], 0);

    kill_third(&mut cluster);
    cluster.nodes[2].options.args.retain(|arg| arg != "--search");
    cluster.nodes[2].spawn().unwrap();
    assert_eq!(cluster.nodes[2].wait_exit().code(), Some(1));
    assert!(cluster.nodes[2].log().contains("search.on"));
}
