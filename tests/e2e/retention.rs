//! Retention and deletion against the real server (docs/retention.md). Faults at every step are the simulator's (`sim/src/world/retention`).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Api, Cluster, Options, Server, wait_for};

fn options() -> Options {
    Options::default().env("WK_RETENTION_PRUNEDELAY", "500ms").env("WK_SHARDS", "2")
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, Duration::from_secs(120), || holds().then_some(()));
}

fn post(api: &Api, path: &str, body: Value) -> Value {
    let answer = api.post(path, &body);
    assert_eq!(answer.status, 200, "{path} {body}: {answer:?}");
    answer.json()
}

/// A body that names a group, unless `more` has another type.
fn of(id: &str, mut more: Value) -> Value {
    more["channel_id"] = json!(id);
    more["channel_type"] = json!(more["channel_type"].as_u64().unwrap_or(2));
    more
}

fn send(api: &Api, id: &str, from: &str, text: &str, mut more: Value) -> Value {
    let payload = STANDARD.encode(json!({"type": 1, "content": text}).to_string());
    (more["from_uid"], more["payload"]) = (json!(from), json!(payload));
    post(api, "/message/send", of(id, more))["data"].clone()
}

/// Text that no compression hides, 64 bytes for each block.
fn noise(seed: u64, blocks: u64) -> String {
    (0..blocks).flat_map(|block| Sha256::digest(format!("{seed} {block}"))).map(|byte| format!("{byte:02x}")).collect()
}

fn fill(api: &Api, id: &str, seqs: RangeInclusive<u64>) {
    for seq in seqs {
        assert_eq!(
            send(api, id, "ann", &noise(seq, 1), json!({"client_msg_no": format!("n{seq}")}))["message_seq"],
            seq
        );
    }
}

fn page(api: &Api, id: &str, mut more: Value) -> Value {
    more["login_uid"] = json!("bob");
    post(api, "/channel/messagesync", of(id, more))
}

fn seqs_of(messages: &Value) -> Vec<u64> {
    messages.as_array().expect("messages").iter().filter_map(|m| m["message_seq"].as_u64()).collect()
}

fn seqs(api: &Api, id: &str) -> Vec<u64> {
    seqs_of(&page(api, id, json!({"limit": 10_000}))["messages"])
}

fn run(api: &Api) -> Value {
    let pass = post(api, "/retention/run", json!({}));
    assert_eq!(pass["failed"], 0, "{pass}");
    pass
}

fn pruned(api: &Api) {
    until("all is pruned", || api.get("/retention").json()["unpruned"] == 0);
}

/// The sum over all files below a folder.
fn over_files(dir: &Path, count: &impl Fn(&[u8]) -> usize) -> usize {
    let paths = std::fs::read_dir(dir).expect("a folder").flatten().map(|entry| entry.path());
    paths.map(|p| if p.is_dir() { over_files(&p, count) } else { count(&std::fs::read(p).unwrap_or_default()) }).sum()
}

fn on_disk(server: &Server, text: &str) -> bool {
    let has = |file: &[u8]| text.as_bytes().chunks(16).any(|part| file.windows(16).any(|window| window == part));
    over_files(&server.data_dir(), &|file| usize::from(has(file))) > 0
}

fn stop_and_check(server: &mut Server) {
    assert!(server.sigterm().success());
    let check =
        Command::new(wukong_tests::server_binary()).arg("check-data").arg(server.data_dir()).output().expect("it runs");
    assert!(check.status.success(), "{}", String::from_utf8_lossy(&[check.stdout, check.stderr].concat()));
}

#[test]
fn what_is_deleted_is_not_read_and_not_counted() {
    let mut server = Server::start(options());
    let api = server.api();
    post(&api, "/channel", of("g", json!({"subscribers": ["ann", "bob"]})));
    fill(&api, "g", 1..=12);
    let id = page(&api, "g", json!({"limit": 1}))["messages"][0]["message_id"].clone();
    let delete = |what: Value| post(&api, "/message/delete", of("g", what))["messages"].clone();
    assert_eq!(delete(json!({"from_uid": "ann", "dry_run": true})), 12);
    assert_eq!(delete(json!({"to_seq": 3})), 3);
    assert_eq!(delete(json!({"from_seq": 5, "to_seq": 6})), 2);
    assert_eq!(delete(json!({"message_seqs": [8, 99], "message_ids": [id], "client_msg_nos": ["n8", "n10"]})), 3);
    for wrong in [
        json!({"from_seq": null, "to_seq": 12}),
        json!({}),
        json!({"to_seq": 12, "dryrun": true}),
        json!({"to_seq": 12, "from_uid": "bob"}),
    ] {
        assert_eq!(api.post("/message/delete", &of("g", wrong)).status, 400);
    }
    for _ in ["with their rows", "after a crash, and pruned"] {
        let api = server.api();
        let first = page(&api, "g", json!({"start_message_seq": 1, "pull_mode": 1, "limit": 3}));
        assert_eq!(
            json!([seqs_of(&first["messages"]), first["more"], first["deleted_to_seq"]]),
            json!([[4, 7, 9], 1, 3])
        );
        let chat = &post(&api, "/conversation/sync", json!({"uid": "bob", "msg_count": 1}))[0];
        assert_eq!(json!([seqs_of(&chat["recents"]), chat["unread"]]), json!([[11], 4]));
        server.restart();
        pruned(&server.api());
    }
    fill(&server.api(), "g", 13..=13);
    stop_and_check(&mut server);
}

#[test]
fn the_most_special_rule_holds() {
    let server = Server::start(options());
    let api = server.api();
    for wrong in [json!({"max_count": 1}), json!({"channel_id": null, "channel_type": 2, "max_count": 1})] {
        assert_eq!(api.post("/retention", &wrong).status, 400);
    }
    post(&api, "/retention", json!({"all": true, "max_count": 1}));
    post(&api, "/retention", json!({"channel_type": 2, "max_count": 4}));
    post(&api, "/retention", of("light", json!({"max_bytes": 200})));
    post(&api, "/retention", of("young", json!({"max_age_seconds": 1})));
    post(&api, "/retention", of("exempt", json!({})));
    assert_eq!(api.get("/retention?channel_id=light&channel_type=2").json()["rules"][2]["max_bytes"], 200);
    let groups = ["usual", "light", "young", "exempt"];
    groups.into_iter().for_each(|id| fill(&api, id, 1..=5));
    send(&api, "exempt", "ann", "soon gone", json!({"expire": 1}));
    ["one", "two"].into_iter().for_each(|text| _ = send(&api, "bob", "ann", text, json!({"channel_type": 1})));
    let mut deleted = 0;
    until("the rules are met", || {
        deleted += run(&api)["deleted"].as_u64().expect("a count");
        deleted >= 11
    });
    assert_eq!(json!(groups.map(|id| seqs(&api, id))), json!([[2, 3, 4, 5], [4, 5], [], [1, 2, 3, 4, 5]]));
    assert_eq!(seqs_of(&page(&api, "ann", json!({"channel_type": 1}))["messages"]), [2]);
    post(&api, "/retention/remove", of("exempt", json!({})));
    assert_eq!(run(&api)["deleted"], 1);
}

#[test]
fn a_message_that_expires_takes_neither_the_place_nor_the_text_of_another() {
    let server = Server::start(options());
    let api = server.api();
    let event = |no: &str, kind: &str| {
        let more = json!({"client_msg_no": no, "event_id": kind, "event_type": kind, "payload": {"kind": "text", "delta": if kind == "stream.delta" { "SECRET" } else { "" }}});
        post(&api, "/message/event", of("g", more));
    };
    let has_text = |no: &str| {
        post(&api, "/message/eventsync", of("g", json!({"client_msg_no": no}))).to_string().contains("SECRET")
    };
    for no in ["ended", "open"] {
        send(&api, "g", "ann", "", json!({"client_msg_no": no, "is_stream": 1}));
        event(no, "stream.delta");
    }
    event("ended", "stream.close");
    send(&api, "g", "eve", "", json!({"client_msg_no": "ended", "expire": 1}));
    until("it has expired", || seqs(&api, "g") == [1, 2]);
    post(&api, "/retention", json!({"all": true, "max_count": 2}));
    until("it is deleted", || run(&api)["deleted"] != 0);
    assert_eq!((seqs(&api, "g"), has_text("ended")), (vec![1, 2], true));
    (0..20).for_each(|n| _ = send(&api, "g", &format!("u{n}"), "", json!({"client_msg_no": "open"})));
    assert_eq!(post(&api, "/message/delete", of("g", json!({"client_msg_nos": ["ended", "open"]})))["messages"], 22);
    event("open", "stream.close");
    assert!(!has_text("ended") && !has_text("open"));
}

#[test]
fn a_rule_leaves_what_the_back_end_has_not_heard_of() {
    let nobody = Port::claim();
    let server = Server::start(options().arg(format!("--webhook-http-addr=http://127.0.0.1:{}/", nobody.number())));
    let api = server.api();
    post(&api, "/retention", json!({"all": true, "max_count": 1}));
    fill(&api, "g", 1..=3);
    until("the pass says what it holds", || run(&api)["held"] == 1);
    assert_eq!(seqs(&api, "g"), [1, 2, 3]);
    // A call takes them, also from a feed that has them in memory.
    post(&api, "/message/delete", of("g", json!({"to_seq": 3})));
    until("nothing is owed", || {
        api.get("/hooks").json()["feeds"].as_array().expect("feeds").iter().all(|feed| feed["waiting"] == 0)
    });
}

#[test]
#[ignore = "slow: writes 15 MB and waits for a compaction"]
fn killed_in_a_pass_it_goes_on_and_the_space_returns() {
    let mut server = Server::start(options().env("WK_RETENTION_INTERVAL", "200ms"));
    let api = server.api();
    // Long enough for blob files, and for many steps.
    let text = noise(0, 200);
    (0..1_200).for_each(|_| _ = send(&api, "g", "ann", &text, json!({})));
    // Without the history of the charts, whose size has nothing to do with messages.
    let db = server.data_dir().join("db");
    let before = over_files(&db, &<[u8]>::len);
    post(&api, "/retention", json!({"all": true, "max_count": 10}));
    let floor = |api: &Api| {
        page(api, "g", json!({"start_message_seq": 1, "pull_mode": 1, "limit": 1}))["deleted_to_seq"].as_u64()
    };
    until("the pass has begun", || floor(&api).is_some());
    server.restart();
    until("the rule is met", || floor(&server.api()) == Some(1_190));
    server.restart();
    until("the space returns by itself", || over_files(&db, &<[u8]>::len) < before / 4);
    assert_eq!(seqs(&server.api(), "g"), (1_191..=1_200).collect::<Vec<_>>());
    stop_and_check(&mut server);
}

#[test]
fn an_erased_user_leaves_no_word_in_any_file() {
    let mut server = Server::start(options().arg("--search"));
    let (api, secret, public) = (server.api(), noise(1, 1), noise(2, 1));
    api.set_token("eve", "t", 0);
    post(&api, "/channel", of("g", json!({"subscribers": ["eve", "bob"]})));
    post(&api, "/channel/blacklist_add", of("bob", json!({"channel_type": 1, "uids": ["eve", "mal"]})));
    send(&api, "g", "eve", &secret, json!({}));
    send(&api, "g", "bob", &public, json!({}));
    send(&api, "elsewhere", "eve", &secret, json!({"header": {"sync_once": 1}}));
    send(&api, "eve", "bob", &secret, json!({"channel_type": 1}));
    until("all is indexed", || api.get("/search/status").json()["messages"] == 3);
    assert!(on_disk(&server, &secret));
    let all = json!({"messages": 3, "list_entries": 2, "conversations": 1, "devices": 1});
    let none = json!({"messages": 0, "list_entries": 0, "conversations": 0, "devices": 0});
    assert_eq!(post(&api, "/user/erase", json!({"uid": "eve", "dry_run": true})), json!({"erased": none, "left": all}));
    assert_eq!(post(&api, "/user/erase", json!({"uid": "eve"})), json!({"erased": all, "left": none}));
    assert_eq!(seqs(&api, "g"), [2]);
    pruned(&api);
    post(&api, "/retention/compact", json!({}));
    assert_eq!(api.get("/search/status").json()["messages"], 1);
    until("old files are removed", || !on_disk(&server, &secret));
    assert!(on_disk(&server, &public));
    stop_and_check(&mut server);
}

#[test]
fn a_node_that_was_away_catches_up_over_holes() {
    let mut cluster = Cluster::start(&options());
    let api = cluster.nodes[0].api();
    post(&api, "/channel", of("erased", json!({"subscribers": ["ann", "bob"]})));
    ["g", "erased"].into_iter().for_each(|id| fill(&api, id, 1..=3));
    assert!(cluster.nodes[2].sigterm().success());
    fill(&api, "g", 4..=9);
    post(&api, "/message/delete", of("g", json!({"message_seqs": [1, 2, 4, 5, 7, 9]})));
    let erased = post(&api, "/channel/erase", of("erased", json!({})));
    assert_eq!(
        json!([erased["erased"]["messages"], erased["erased"]["list_entries"], erased["left"]["messages"]]),
        json!([3, 2, 0])
    );
    cluster.nodes[..2].iter().for_each(|node| pruned(&node.api()));
    cluster.nodes[2].launch();
    cluster.operator(2).take_all_slots();
    let api = cluster.nodes[2].api();
    fill(&api, "g", 10..=10);
    fill(&api, "erased", 4..=4);
    assert_eq!((seqs(&api, "g"), seqs(&api, "erased")), (vec![3, 6, 8, 10], vec![4]));
    pruned(&api);
    stop_and_check(&mut cluster.nodes[2]);
}
