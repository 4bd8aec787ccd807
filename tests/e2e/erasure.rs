//! Proves that deleted, expired and erased content is gone from a real server: from its files and logs, and from the
//! calls to a webhook that was down in the meantime (docs/operations/retention.md).
//!
//! Each piece of content is a *marker*: a word of random letters, which compression does not hide from a search of the
//! files.

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::time::Duration;
use wukong_tests::support::hooks::edits::{EditableMessage, UPDATE};
use wukong_tests::support::hooks::receiver::Reply;
use wukong_tests::support::hooks::{NOTIFY, OFFLINE, World, base64, with_fields};
use wukong_tests::support::{Api, Cluster, Options, Server, wait_for};

/// The group of each way in which content is removed. The group `kept` is the control.
const REMOVED: [&str; 5] = ["deleted", "expired", "retained", "erased", "by_eve"];
const KEPT: &str = "kept";
/// The lifetime of the messages of the group `expired`. Their stream events must be posted within this time.
const EXPIRE_SECONDS: u32 = 5;
const STREAM: &str = "msg.stream";
const WEBHOOK: &str = "--webhook-http-addr=http://ADDR/hook \
                       --webhook-focus-events=msg.notify,msg.offline,user.onlinestatus,msg.stream,msg.update \
                       --retention-prune-delay=200ms --search";

fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    wait_for(description, Duration::from_secs(120), || condition().then_some(()));
}

#[track_caller]
fn post(api: &Api, path: &str, body: Value) -> Value {
    let response = api.post(path, &body);
    assert_eq!(response.status, 200, "{path} {body}: {response:?}");
    response.json()
}

fn in_group(group: &str, fields: Value) -> Value {
    with_fields(&json!({"channel_id": group, "channel_type": 2}), fields)
}

/// Returns the markers of a group: for a message and two edits of it, a closed stream, and an open stream with a stored
/// snapshot.
fn markers(group: &str) -> [String; 5] {
    ["message", "closed", "open", "first edit", "second edit"].map(|part| {
        Sha256::digest(format!("{group} {part}")).iter().take(24).map(|byte| char::from(b'a' + byte % 26)).collect()
    })
}

/// Creates a group, and sends its markers.
fn write_markers(api: &Api, group: &str, expire: u32) {
    let ([message, closed, open, edits @ ..], from_uid) =
        (markers(group), if group == "by_eve" { "eve" } else { "ann" });
    post(api, "/channel", in_group(group, json!({"subscribers": [from_uid, "bob"]})));
    let request = |msg_no: &str, fields| {
        with_fields(&in_group(group, json!({"from_uid": from_uid, "client_msg_no": msg_no, "expire": expire})), fields)
    };
    let payload = |text: &str| base64(&json!({"type": 1, "content": text}).to_string());
    let mut sent = EditableMessage::send(api, &request("plain", json!({"payload": payload(&message)})));
    for text in edits {
        sent.edit(api, &json!({"type": 1, "content": text}).to_string());
    }
    let events = [
        ("closed", "stream.delta", json!({"kind": "text", "delta": closed})),
        ("closed", "stream.close", json!({})),
        ("open", "stream.snapshot", json!({"kind": "text", "text": open})),
    ];
    for msg_no in ["closed", "open"] {
        post(api, "/message/send", request(msg_no, json!({"payload": payload(""), "is_stream": 1})));
    }
    for (msg_no, kind, payload) in events {
        post(api, "/message/event", request(msg_no, json!({"event_id": kind, "event_type": kind, "payload": payload})));
    }
}

/// Writes the markers of all groups. The messages of the group `expired` live for `expire` seconds.
fn write_all_groups(api: &Api, expire: u32) {
    REMOVED
        .into_iter()
        .chain([KEPT])
        .for_each(|group| write_markers(api, group, if group == "expired" { expire } else { 0 }));
}

fn message_count(api: &Api, group: &str) -> usize {
    let page = post(api, "/channel/messagesync", in_group(group, json!({"login_uid": "____system", "limit": 10})));
    page["messages"].as_array().map_or(0, Vec::len)
}

/// Deletes and erases the content of the groups that need a request, and waits for the content that expires.
fn delete_and_erase(api: &Api, nodes_down: u64) {
    assert_eq!(post(api, "/message/delete", in_group("deleted", json!({"to_seq": 3})))["messages"], 3);
    for (path, body) in [("/channel/erase", in_group("erased", json!({}))), ("/user/erase", json!({"uid": "eve"}))] {
        let report = post(api, path, body);
        let left = report["left"].as_object().expect("expected the counts");
        let is_expected =
            |(name, count): (&String, &Value)| count == if name == "unchecked_nodes" { nodes_down } else { 0 };
        assert!(report["erased"]["messages"] == 3 && left.iter().all(is_expected), "{path}: {report}");
    }
    wait_until("the messages to expire", || message_count(api, "expired") == 0);
}

/// Runs retention passes until they have deleted the groups `expired` and `retained`.
fn enforce_retention(api: &Api) {
    post(api, "/retention", in_group("retained", json!({"max_age_seconds": 1})));
    // Unlike a read, a dry run of a deletion also counts expired messages.
    let is_deleted =
        |group| post(api, "/message/delete", in_group(group, json!({"to_seq": 3, "dry_run": true})))["messages"] == 0;
    wait_until("the passes to delete both groups", || {
        post(api, "/retention/run", json!({}));
        is_deleted("expired") && is_deleted("retained")
    });
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Returns the markers of `groups` that are in the files or the log of a server, each with the file's path.
fn find_markers(server: &Server, groups: &[&str]) -> Vec<(String, PathBuf)> {
    let contents = files(&server.data_dir()).into_iter().map(|path| (std::fs::read(&path).unwrap_or_default(), path));
    let mut found = Vec::new();
    for (content, path) in contents.chain([(server.log().into_bytes(), PathBuf::from("the server log"))]) {
        // A compressor or the search index can split a marker, so one half of it counts.
        let words: Vec<&[u8]> = content.split(|byte| !byte.is_ascii_lowercase()).filter(|w| w.len() >= 12).collect();
        let text = String::from_utf8_lossy(&words.join(&b' ')).into_owned();
        let all = groups.iter().flat_map(|group| markers(group));
        found.extend(all.filter(|m| text.contains(&m[..12]) || text.contains(&m[12..])).map(|m| (m, path.clone())));
    }
    found
}

fn assert_all_markers_on_disk(server: &Server, groups: &[&str]) {
    wait_until(&format!("the markers of {groups:?} to be on disk"), || {
        let found = find_markers(server, groups);
        let mut current = groups.iter().flat_map(|group| {
            // Text that an edit has replaced may already be gone.
            let [_, closed, open, _, last_edit] = markers(group);
            [closed, open, last_edit]
        });
        current.all(|marker| found.iter().any(|(other, _)| *other == marker))
    });
}

/// Follows the operator's procedure on one node, and checks that no marker of a removed group remains.
fn compact_and_check_removed(server: &Server) {
    let api = server.api();
    wait_until("a compaction after all messages are pruned", || {
        api.get("/retention").json()["unpruned"] == 0 && post(&api, "/retention/compact", json!({}))["unpruned"] == 0
    });
    assert_eq!(find_markers(server, &REMOVED), [], "node {} still has removed content", server.node_id());
    let ([original, _, _, first_edit, _], mut replaced) = (markers(KEPT), find_markers(server, &[KEPT]));
    replaced.retain(|(marker, _)| [&original, &first_edit].contains(&marker));
    assert_eq!(replaced, [], "node {} still has replaced content", server.node_id());
    assert_eq!(message_count(&api, KEPT), 3);
}

/// Calls [`compact_and_check_removed`] for a node that has all slots, and checks that the control group remains.
fn compact_and_check_files(server: &Server) {
    compact_and_check_removed(server);
    assert_all_markers_on_disk(server, &[KEPT]);
}

/// Returns `true` if the text of hook calls contains a marker of `group`, as stream text or in a payload.
fn mentions(text: &str, group: &str) -> bool {
    let encoded = |marker: &String| base64(&json!({"type": 1, "content": marker}).to_string());
    markers(group).iter().any(|marker| text.contains(marker) || text.contains(&encoded(marker)))
}

/// Waits until the webhook has no pending `event`. The search index has feeds with the same event names.
fn wait_until_idle(world: &World, event: &str) {
    world.wait_for_feed(event, |feed| feed["receiver"] == "webhook" && feed["waiting"] == 0);
}

#[test]
fn removed_content_is_in_no_file_and_no_later_webhook_call() {
    let world = World::new(WEBHOOK);
    let api = world.server.api();
    world.respond_with(|_| Reply::Busy);
    write_all_groups(&api, EXPIRE_SECONDS);
    assert_all_markers_on_disk(&world.server, &REMOVED);
    [NOTIFY, OFFLINE, STREAM, UPDATE].into_iter().for_each(|event| world.wait_for_error(event, "503"));
    delete_and_erase(&api, 0);
    // A call that started before the deletion may still be in flight. It has ended once a later call has failed.
    for event in [NOTIFY, OFFLINE, STREAM, UPDATE] {
        let count = world.calls(event).len();
        wait_until("more failed calls", || world.calls(event).len() > count + 4);
    }
    world.respond_with(|_| Reply::Success(String::new()));
    for event in [NOTIFY, OFFLINE, STREAM, UPDATE] {
        wait_until_idle(&world, event);
        let accepted: String = world.calls(event).into_iter().filter(|c| c.accepted).map(|call| call.text).collect();
        let groups: Vec<_> = REMOVED.into_iter().chain([KEPT]).filter(|group| mentions(&accepted, group)).collect();
        assert_eq!(groups, ["retained", KEPT], "{event}");
    }
    enforce_retention(&api);
    compact_and_check_files(&world.server);
}

#[test]
fn dead_letters_do_not_stop_retention_and_show_no_removed_content() {
    let world = World::new(&format!("{WEBHOOK} --webhook-max-retry-age=1s"));
    let api = world.server.api();
    world.respond_with(|_| Reply::Error);
    write_all_groups(&api, EXPIRE_SECONDS);
    let show_all = || -> String {
        let list = api.get("/hooks/dead_letters").json();
        let ids = list["items"].as_array().into_iter().flatten().filter_map(|item| item["id"].as_str());
        ids.map(|id| api.get(&format!("/hooks/dead_letter?id={id}")).json()["bodies"].to_string()).collect()
    };
    for event in [NOTIFY, OFFLINE, STREAM, UPDATE] {
        world.wait_for_error(event, "500");
        wait_until_idle(&world, event);
    }
    wait_until("the dead letters to show the stream text", || show_all().contains(&markers("deleted")[1]));
    delete_and_erase(&api, 0);
    enforce_retention(&api);
    world.wait_for_log("retention deleted messages that were in dead letters");
    let shown = show_all();
    assert!(mentions(&shown, KEPT) && !REMOVED.into_iter().any(|group| mentions(&shown, group)), "{shown}");
    compact_and_check_files(&world.server);
    // A retry of the dead letters delivers only the control group.
    world.respond_with(|_| Reply::Success(String::new()));
    post(&api, "/hooks/retry", json!({"all": true}));
    let counts = [(NOTIFY, 3), (OFFLINE, 3), (STREAM, 1), (UPDATE, 2)];
    for (event, count) in counts {
        world.wait_for_items(event, count);
        wait_until_idle(&world, event);
        assert_eq!(world.wait_for_items(event, count).len(), count, "{event}");
    }
}

#[test]
#[ignore = "slow: restarts a node and compacts three nodes"]
fn removed_content_is_in_no_file_of_any_node_even_if_it_was_down() {
    let options = Options::default().env("WK_RETENTION_PRUNEDELAY", "200ms").env("WK_SHARDS", "1").arg("--search");
    let mut cluster = Cluster::start(&options);
    let api = cluster.nodes[0].api();
    // Writes take longer in a cluster.
    write_all_groups(&api, 6 * EXPIRE_SECONDS);
    assert_all_markers_on_disk(&cluster.nodes[2], &REMOVED);
    assert!(cluster.nodes[2].sigterm().success());
    delete_and_erase(&api, 1);
    // The other nodes truncate their slot logs, so the third node needs snapshots when it returns.
    post(&api, "/retention/compact", json!({}));
    post(&cluster.nodes[1].api(), "/retention/compact", json!({}));
    cluster.nodes[2].launch();
    enforce_retention(&api);
    cluster.nodes.iter().rev().for_each(compact_and_check_files);
}

#[test]
#[ignore = "slow: moves slots and waits for messages to expire"]
fn no_file_keeps_removed_content_after_slots_have_moved() {
    let options = Options::default().env("WK_RETENTION_PRUNEDELAY", "200ms").env("WK_SHARDS", "1").arg("--search");
    let mut cluster = Cluster::start(&options);
    let api = cluster.nodes[0].api();
    write_all_groups(&api, 6 * EXPIRE_SECONDS);
    cluster.nodes.iter().for_each(|node| assert_all_markers_on_disk(node, &REMOVED));
    // The first three nodes delete two fifths of their replicas before the content is removed.
    for _ in 0..2 {
        cluster.add_node(&options);
    }
    cluster.launch();
    wait_until("the new indexes", || {
        cluster.nodes.iter().all(|node| node.api().get("/search/status").json()["rebuilding"] == false)
    });
    delete_and_erase(&api, 0);
    enforce_retention(&api);
    cluster.nodes.iter().for_each(compact_and_check_removed);
    assert!(cluster.nodes.iter().all(|node| !find_markers(node, &[KEPT]).is_empty()), "each index has the control");
}

#[test]
fn dry_run_is_honored_or_rejected() {
    let server = Server::start(Options::default());
    let api = server.api();
    write_markers(&api, KEPT, 0);
    post(&api, "/retention", json!({"all": true, "max_count": 1}));
    wait_until("a dry run to count two messages", || {
        post(&api, "/retention/run", json!({"dry_run": true}))["deleted"] == 2
    });
    let rejected = [
        ("/retention/run", json!({"dryrun": true})),
        ("/retention/run", in_group(KEPT, json!({}))),
        ("/retention/run?dry_run=true", json!({})),
        ("/retention/compact", json!({"dry_run": true})),
        ("/cluster/confirm_clock", json!({"dry_run": true})),
        ("/hooks/test", json!({"dry_run": true})),
        ("/channel/erase?dry_run=1", in_group(KEPT, json!({}))),
        ("/channel/erase?dry%5Frun=1", in_group(KEPT, json!({}))),
        ("/channel/delete", in_group(KEPT, json!({"dry_run": true}))),
        ("/channel/subscriber_remove_all", in_group(KEPT, json!({"dryRun": 1}))),
        ("/conversations/delete", in_group(KEPT, json!({"uid": "bob", "dry_run": true}))),
        ("/hooks/drop", json!({"all": true, "event": NOTIFY})),
    ];
    for (path, body) in rejected {
        assert_eq!(api.post(path, &body).status, 400, "{path} {body}");
    }
    assert_eq!(post(&api, "/conversation/sync", json!({"uid": "bob", "msg_count": 1}))[0]["unread"], 3);
}

#[test]
fn erasure_removes_what_was_addressed_to_the_user_alone() {
    let server = Server::start(Options::default().env("WK_RETENTION_PRUNEDELAY", "200ms").arg("--search"));
    let (api, [in_channel, command, ..]) = (server.api(), markers("erased"));
    write_markers(&api, KEPT, 0);
    let to_eve = |text: &str| json!({"from_uid": "ann", "subscribers": ["eve"], "payload": base64(text)});
    post(&api, "/message/send", in_group(KEPT, to_eve(&in_channel)));
    post(&api, "/message/send", with_fields(&to_eve(&command), json!({"header": {"sync_once": 1}})));
    wait_until("both messages and the index entry to be counted", || {
        let left = post(&api, "/user/erase", json!({"uid": "eve", "dry_run": true}))["left"].take();
        left["messages"] == 2 && left["search_entries"] == 1
    });
    let report = post(&api, "/user/erase", json!({"uid": "eve"}));
    assert!(report["erased"]["messages"] == 2 && report["left"]["search_entries"] == 0, "{report}");
    compact_and_check_files(&server);
}

#[test]
fn recalled_content_is_in_no_file() {
    let server = Server::start(Options::default().env("WK_RETENTION_PRUNEDELAY", "200ms").arg("--search"));
    let api = server.api();
    write_markers(&api, KEPT, 0);
    write_markers(&api, "recalled", 0);
    assert_all_markers_on_disk(&server, &["recalled"]);
    let page = post(&api, "/channel/messagesync", in_group("recalled", json!({"login_uid": "bob", "limit": 10})));
    for message in page["messages"].as_array().expect("expected messages") {
        post(&api, "/message/recall", in_group("recalled", json!({"message_id": message["message_idstr"]})));
    }
    // The search index follows the recalls through a hook feed.
    wait_until("the recalled content to be gone", || {
        post(&api, "/retention/compact", json!({}))["unpruned"] == 0 && find_markers(&server, &["recalled"]).is_empty()
    });
    compact_and_check_files(&server);
    assert_eq!(message_count(&api, "recalled"), 3);
}
