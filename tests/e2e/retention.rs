//! Tests retention and deletion against a real server (docs/operations/retention.md).
//!
//! A *pass* applies the retention rules to the channels once. A deleted message is hidden from reads first and *pruned*
//! later: each replica then removes its rows from the database.
//!
//! Faults during a deletion are tested in the simulator (`sim/src/world/retention`).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use wukong_tests::support::hooks::with_fields;
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Api, Cluster, Options, Server, wait_for};

fn options() -> Options {
    Options::default().env("WK_RETENTION_PRUNEDELAY", "500ms").env("WK_SHARDS", "2")
}

fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    wait_for(description, Duration::from_secs(120), || condition().then_some(()));
}

fn post_ok(api: &Api, path: &str, body: Value) -> Value {
    let response = api.post(path, &body);
    assert_eq!(response.status, 200, "{path} {body}: {response:?}");
    response.json()
}

/// Adds the channel to a request body. The channel type is 2 (group) unless `fields` specifies one.
fn channel_body(channel_id: &str, mut fields: Value) -> Value {
    fields["channel_id"] = json!(channel_id);
    fields["channel_type"] = json!(fields["channel_type"].as_u64().unwrap_or(2));
    fields
}

fn send(api: &Api, channel_id: &str, from: &str, text: &str, mut fields: Value) -> Value {
    let payload = STANDARD.encode(json!({"type": 1, "content": text}).to_string());
    (fields["from_uid"], fields["payload"]) = (json!(from), json!(payload));
    post_ok(api, "/message/send", channel_body(channel_id, fields))["data"].clone()
}

/// Returns `64 * blocks` bytes of pseudorandom hex text. The text hardly compresses, so a test can still find it in
/// compressed files.
fn random_text(seed: u64, blocks: u64) -> String {
    (0..blocks).flat_map(|block| Sha256::digest(format!("{seed} {block}"))).map(|byte| format!("{byte:02x}")).collect()
}

fn send_range(api: &Api, channel_id: &str, seqs: RangeInclusive<u64>) {
    for seq in seqs {
        let fields = json!({"client_msg_no": format!("n{seq}")});
        assert_eq!(send(api, channel_id, "ann", &random_text(seq, 1), fields)["message_seq"], seq);
    }
}

fn sync_page(api: &Api, channel_id: &str, mut fields: Value) -> Value {
    fields["login_uid"] = json!("bob");
    post_ok(api, "/channel/messagesync", channel_body(channel_id, fields))
}

fn message_seqs(messages: &Value) -> Vec<u64> {
    messages
        .as_array()
        .expect("expected an array of messages")
        .iter()
        .filter_map(|m| m["message_seq"].as_u64())
        .collect()
}

fn channel_seqs(api: &Api, channel_id: &str) -> Vec<u64> {
    message_seqs(&sync_page(api, channel_id, json!({"limit": 10_000}))["messages"])
}

fn run_pass(api: &Api) -> Value {
    let pass = post_ok(api, "/retention/run", json!({}));
    assert_eq!(pass["failed"], 0, "{pass}");
    pass
}

fn wait_until_pruned(api: &Api) {
    wait_until("all deleted messages to be pruned", || api.get("/retention").json()["unpruned"] == 0);
}

/// Applies `count` to the content of each file under `dir`, and returns the sum of the results.
fn sum_over_files(dir: &Path, count: &impl Fn(&[u8]) -> usize) -> usize {
    let paths = std::fs::read_dir(dir).expect("failed to read the directory").flatten().map(|entry| entry.path());
    paths
        .map(|p| if p.is_dir() { sum_over_files(&p, count) } else { count(&std::fs::read(p).unwrap_or_default()) })
        .sum()
}

/// Returns `true` if a file in the data directory contains any 16-byte chunk of `text`.
fn is_on_disk(server: &Server, text: &str) -> bool {
    let contains_text =
        |file: &[u8]| text.as_bytes().chunks(16).any(|part| file.windows(16).any(|window| window == part));
    sum_over_files(&server.data_dir(), &|file| usize::from(contains_text(file))) > 0
}

fn stop_and_check_data(server: &mut Server) {
    assert!(server.sigterm().success());
    let check = Command::new(wukong_tests::server_binary())
        .arg("check-data")
        .arg(server.data_dir())
        .output()
        .expect("failed to run the command");
    assert!(check.status.success(), "{}", String::from_utf8_lossy(&[check.stdout, check.stderr].concat()));
}

#[test]
fn deleted_messages_are_not_returned_or_counted_as_unread() {
    let mut server = Server::start(options());
    let api = server.api();
    post_ok(&api, "/channel", channel_body("g", json!({"subscribers": ["ann", "bob"]})));
    send_range(&api, "g", 1..=12);
    let message_id = sync_page(&api, "g", json!({"limit": 1}))["messages"][0]["message_id"].clone();
    let delete = |selector: Value| post_ok(&api, "/message/delete", channel_body("g", selector))["messages"].clone();
    assert_eq!(delete(json!({"from_uid": "ann", "dry_run": true})), 12);
    assert_eq!(delete(json!({"to_seq": 3})), 3);
    assert_eq!(delete(json!({"from_seq": 5, "to_seq": 6})), 2);
    assert_eq!(
        delete(json!({
            "message_seqs": [8, 99], "message_ids": [message_id], "client_msg_nos": ["n8", "n10"], "from_uid": "ann",
        })),
        3
    );
    for invalid in [
        json!({"from_seq": null, "to_seq": 12}),
        json!({}),
        json!({"to_seq": 12, "dryrun": true}),
        json!({"to_seq": 12, "from_uid": "bob"}),
    ] {
        assert_eq!(api.post("/message/delete", &channel_body("g", invalid)).status, 400);
    }
    for _ in ["before pruning", "after a crash and pruning"] {
        let api = server.api();
        let first = sync_page(&api, "g", json!({"start_message_seq": 1, "pull_mode": 1, "limit": 3}));
        assert_eq!(
            json!([message_seqs(&first["messages"]), first["more"], first["deleted_to_seq"]]),
            json!([[4, 7, 9], 1, 3])
        );
        let conversation = &post_ok(&api, "/conversation/sync", json!({"uid": "bob", "msg_count": 1}))[0];
        assert_eq!(json!([message_seqs(&conversation["recents"]), conversation["unread"]]), json!([[11], 4]));
        server.restart();
        wait_until_pruned(&server.api());
    }
    send_range(&server.api(), "g", 13..=13);
    stop_and_check_data(&mut server);
}

#[test]
fn most_specific_rule_applies() {
    let server = Server::start(options());
    let api = server.api();
    for invalid in [json!({"max_count": 1}), json!({"channel_id": null, "channel_type": 2, "max_count": 1})] {
        assert_eq!(api.post("/retention", &invalid).status, 400);
    }
    post_ok(&api, "/retention", json!({"all": true, "max_count": 1}));
    post_ok(&api, "/retention", json!({"channel_type": 2, "max_count": 4}));
    post_ok(&api, "/retention", channel_body("light", json!({"max_bytes": 200})));
    post_ok(&api, "/retention", channel_body("young", json!({"max_age_seconds": 1})));
    post_ok(&api, "/retention", channel_body("exempt", json!({})));
    assert_eq!(api.get("/retention?channel_id=light&channel_type=2").json()["rules"][2]["max_bytes"], 200);
    let groups = ["usual", "light", "young", "exempt"];
    groups.into_iter().for_each(|channel_id| send_range(&api, channel_id, 1..=5));
    send(&api, "exempt", "ann", "soon gone", json!({"expire": 1}));
    ["one", "two"].into_iter().for_each(|text| _ = send(&api, "bob", "ann", text, json!({"channel_type": 1})));
    let mut deleted = 0;
    wait_until("the rules to be enforced", || {
        deleted += run_pass(&api)["deleted"].as_u64().expect("expected a count");
        deleted >= 11
    });
    assert_eq!(
        json!(groups.map(|channel_id| channel_seqs(&api, channel_id))),
        json!([[2, 3, 4, 5], [4, 5], [], [1, 2, 3, 4, 5]])
    );
    assert_eq!(message_seqs(&sync_page(&api, "ann", json!({"channel_type": 1}))["messages"]), [2]);
    post_ok(&api, "/retention/remove", channel_body("exempt", json!({})));
    assert_eq!(run_pass(&api)["deleted"], 1);
}

#[test]
fn expired_message_does_not_affect_count_or_stream_text_of_others() {
    let server = Server::start(options());
    let api = server.api();
    let send_event = |msg_no: &str, kind: &str| {
        let fields = json!({
            "client_msg_no": msg_no, "event_id": kind, "event_type": kind,
            "payload": {"kind": "text", "delta": if kind == "stream.delta" { "SECRET" } else { "" }},
        });
        post_ok(&api, "/message/event", channel_body("g", fields));
    };
    let has_text = |msg_no: &str| {
        post_ok(&api, "/message/eventsync", channel_body("g", json!({"client_msg_no": msg_no, "from_uid": "ann"})))
            .to_string()
            .contains("SECRET")
    };
    for msg_no in ["ended", "open"] {
        send(&api, "g", "ann", "", json!({"client_msg_no": msg_no, "is_stream": 1}));
        send_event(msg_no, "stream.delta");
    }
    send_event("ended", "stream.close");
    send(&api, "g", "eve", "", json!({"client_msg_no": "ended", "expire": 1}));
    wait_until("the message to expire", || channel_seqs(&api, "g") == [1, 2]);
    post_ok(&api, "/retention", json!({"all": true, "max_count": 2}));
    wait_until("the expired message to be deleted", || run_pass(&api)["deleted"] != 0);
    assert_eq!((channel_seqs(&api, "g"), has_text("ended")), (vec![1, 2], true));
    (0..20).for_each(|n| _ = send(&api, "g", &format!("u{n}"), "", json!({"client_msg_no": "open"})));
    let selector = json!({"client_msg_nos": ["ended", "open"], "from_uid": "ann"});
    assert_eq!(post_ok(&api, "/message/delete", channel_body("g", selector))["messages"], 2);
    let close = json!({"from_uid": "ann", "client_msg_no": "open", "event_id": "e", "event_type": "stream.close"});
    assert_eq!(api.post("/message/event", &channel_body("g", close)).status, 400);
    assert!(!has_text("ended"));
    // Once Ann's message is pruned, only the 20 other messages have this number.
    wait_until("the messages to be pruned", || api.get("/retention").json()["unpruned"] == 0);
    let open = api.post("/message/eventsync", &channel_body("g", json!({"client_msg_no": "open", "from_uid": "ann"})));
    assert_eq!(open.status, 200, "{open:?}");
    assert!(!open.body.contains("SECRET"), "{open:?}");
}

#[test]
fn rule_keeps_messages_with_pending_webhook_delivery() {
    let unused_port = Port::claim();
    let server =
        Server::start(options().arg(format!("--webhook-http-addr=http://127.0.0.1:{}/", unused_port.number())));
    let api = server.api();
    post_ok(&api, "/retention", json!({"all": true, "max_count": 1}));
    send_range(&api, "g", 1..=3);
    wait_until("the pass to report the blocked channel", || run_pass(&api)["blocked_by_hooks"] == 1);
    assert_eq!(channel_seqs(&api, "g"), [1, 2, 3]);
    // Unlike a retention rule, an explicit delete removes messages whose webhook delivery is pending. This applies even
    // if the webhook's *feed* (its queue for one kind of event) already holds the messages in memory.
    post_ok(&api, "/message/delete", channel_body("g", json!({"to_seq": 3})));
    wait_until("the feeds to become empty", || {
        api.get("/hooks").json()["feeds"]
            .as_array()
            .expect("expected an array of feeds")
            .iter()
            .all(|feed| feed["waiting"] == 0)
    });
}

#[test]
#[ignore = "slow: writes 15 MB and waits for a compaction"]
fn pass_resumes_after_crash_and_frees_disk_space() {
    let mut server = Server::start(options().env("WK_RETENTION_INTERVAL", "200ms"));
    let api = server.api();
    // The text is long enough to be stored in blob files. There are so many messages that the pass needs many steps to
    // delete them.
    let text = random_text(0, 200);
    (0..1_200).for_each(|_| _ = send(&api, "g", "ann", &text, json!({})));
    // Measure only the database. The data directory also holds the metrics history, whose size is unrelated to the
    // messages.
    let db = server.data_dir().join("db");
    let before = sum_over_files(&db, &<[u8]>::len);
    post_ok(&api, "/retention", json!({"all": true, "max_count": 10}));
    let deleted_to_seq = |api: &Api| {
        sync_page(api, "g", json!({"start_message_seq": 1, "pull_mode": 1, "limit": 1}))["deleted_to_seq"].as_u64()
    };
    wait_until("the pass to start", || deleted_to_seq(&api).is_some());
    server.restart();
    wait_until("the rule to be enforced", || deleted_to_seq(&server.api()) == Some(1_190));
    server.restart();
    wait_until("the disk space to be reclaimed automatically", || sum_over_files(&db, &<[u8]>::len) < before / 4);
    assert_eq!(channel_seqs(&server.api(), "g"), (1_191..=1_200).collect::<Vec<_>>());
    stop_and_check_data(&mut server);
}

#[test]
fn erased_user_leaves_no_message_text_on_disk() {
    let mut server = Server::start(options().arg("--search"));
    let (api, secret, public) = (server.api(), random_text(1, 1), random_text(2, 1));
    api.set_token("eve", "t", 0);
    post_ok(&api, "/channel", channel_body("g", json!({"subscribers": ["eve", "bob"]})));
    post_ok(&api, "/channel/blacklist_add", channel_body("bob", json!({"channel_type": 1, "uids": ["eve", "mal"]})));
    send(&api, "g", "eve", &secret, json!({}));
    send(&api, "g", "bob", &public, json!({}));
    send(&api, "elsewhere", "eve", &secret, json!({"header": {"sync_once": 1}}));
    send(&api, "eve", "bob", &secret, json!({"channel_type": 1}));
    wait_until("all messages to be indexed", || api.get("/search/status").json()["messages"] == 3);
    assert!(is_on_disk(&server, &secret));
    let all =
        json!({"messages": 3, "list_entries": 1, "conversations": 1, "devices": 1, "streams": 0, "read_state": 0});
    let none =
        json!({"messages": 0, "list_entries": 0, "conversations": 0, "devices": 0, "streams": 0, "read_state": 0});
    let left = |stored, entries: u64| with_fields(stored, json!({"search_entries": entries, "unchecked_nodes": 0}));
    assert_eq!(
        post_ok(&api, "/user/erase", json!({"uid": "eve", "dry_run": true})),
        json!({"erased": none, "left": left(&all, 2)})
    );
    assert_eq!(post_ok(&api, "/user/erase", json!({"uid": "eve"})), json!({"erased": all, "left": left(&none, 0)}));
    assert_eq!(channel_seqs(&api, "g"), [2]);
    wait_until_pruned(&api);
    post_ok(&api, "/retention/compact", json!({}));
    assert_eq!(api.get("/search/status").json()["messages"], 1);
    wait_until("the old files to be removed", || !is_on_disk(&server, &secret));
    assert!(is_on_disk(&server, &public));
    stop_and_check_data(&mut server);
}

#[test]
fn erasure_keeps_blocks_and_removes_the_profile_of_a_private_group() {
    let server = Server::start(options());
    let api = server.api();
    post_ok(&api, "/user/block", json!({"login_uid": "bob", "uids": ["eve"]}));
    let groups = [("日记", json!([])), ("Team", json!(["ann"]))].map(|(name, uids)| {
        post_ok(&api, "/group/create", json!({"login_uid": "eve", "request_id": name, "name": name, "uids": uids}))
    });
    post_ok(&api, "/user/erase", json!({"uid": "eve"}));
    assert_eq!(post_ok(&api, "/user/blocked", json!({"login_uid": "bob"}))["uids"], json!(["eve"]));
    let profiles = &post_ok(&api, "/profile/get", json!({"channels": groups}))["profiles"];
    assert_eq!(json!([profiles[0]["name"], profiles[1]["name"]]), json!(["", "Team"]));
}

#[test]
fn erasure_removes_the_entries_of_all_lists_and_the_retention_rule() {
    let server = Server::start(options());
    let api = server.api();
    post_ok(&api, "/channel", channel_body("g", json!({"subscribers": ["eve", "bob"]})));
    for path in ["/channel/blacklist_add", "/channel/whitelist_add"] {
        post_ok(&api, path, channel_body("g", json!({"uids": ["eve", "bob"]})));
    }
    let rules = || api.get("/retention?channel_id=g&channel_type=2").json()["rules"].clone();
    let defaults = rules();
    post_ok(&api, "/retention", channel_body("g", json!({"max_count": 4})));
    for (path, body) in [("/user/erase", json!({"uid": "eve"})), ("/channel/erase", channel_body("g", json!({})))] {
        assert_ne!(rules(), defaults);
        let report = post_ok(&api, path, body);
        assert_eq!(json!([report["erased"]["list_entries"], report["left"]["list_entries"]]), json!([3, 0]), "{path}");
    }
    assert_eq!(rules(), defaults);
}

#[test]
fn restarted_node_catches_up_across_deleted_ranges() {
    let mut cluster = Cluster::start(&options());
    let api = cluster.nodes[0].api();
    post_ok(&api, "/channel", channel_body("erased", json!({"subscribers": ["ann", "bob"]})));
    ["g", "erased"].into_iter().for_each(|channel_id| send_range(&api, channel_id, 1..=3));
    assert!(cluster.nodes[2].sigterm().success());
    send_range(&api, "g", 4..=9);
    post_ok(&api, "/message/delete", channel_body("g", json!({"message_seqs": [1, 2, 4, 5, 7, 9]})));
    let erased = post_ok(&api, "/channel/erase", channel_body("erased", json!({})));
    assert_eq!(
        json!([erased["erased"]["messages"], erased["erased"]["list_entries"], erased["left"]["messages"]]),
        json!([3, 2, 0])
    );
    cluster.nodes[..2].iter().for_each(|node| wait_until_pruned(&node.api()));
    cluster.nodes[2].launch();
    cluster.operator(2).lead_all_slots();
    let api = cluster.nodes[2].api();
    send_range(&api, "g", 10..=10);
    post_ok(&api, "/channel", channel_body("erased", json!({"subscribers": ["ann", "bob"]})));
    send_range(&api, "erased", 4..=4);
    assert_eq!((channel_seqs(&api, "g"), channel_seqs(&api, "erased")), (vec![3, 6, 8, 10], vec![4]));
    wait_until_pruned(&api);
    stop_and_check_data(&mut cluster.nodes[2]);
}

#[test]
fn pass_without_rules_sends_no_request_per_channel() {
    let server = Server::start(options());
    let api = server.api();
    (0..300).for_each(|i| send_range(&api, &format!("g{i}"), 1..=1));
    let requests = || server.metric("leader_requests_total");
    let before = requests();
    assert_eq!(run_pass(&api)["channels"], 300);
    // Each of the 64 slots needs one request for its page of channels. Each batch of up to 8 reads the default rules.
    let count = requests() - before;
    assert!((72..200).contains(&count), "{count} requests");
}
