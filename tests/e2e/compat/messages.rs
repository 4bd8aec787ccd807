//! Tests for the message routes (http-api 4): sending, command sync, lookups and history sync.
//!
//! A *command* is a message with `sync_once`, which is meant for the client application and not for the user. Commands
//! are stored in a separate log, whose channel id ends in `____cmd`. `/message/sync` returns a user's commands until
//! they are acknowledged.
//!
//! Channel type 1 is a person channel, 2 is a group, and 8 is a temporary channel. Reason code 1 means success;
//! wire-protocol 6.1 lists the others.
//!
//! With `WUKONGIM_TEST_NODES=3+kill`, one cluster node (`w.server.victim`) is killed repeatedly. `suspend_kills` pauses
//! the kills, and `kill` kills the node and ends the pause. In the other test modes, both calls do nothing.

use super::world::{
    World, assert_failed, base64, default_payload, field_names, merge_fields, pluck_sorted_strings, pluck_u64,
};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use wukong_client::Login;
use wukong_proto::Flags;
use wukong_tests::support::{Options, Server, TIMEOUT, TempDir, wait_for};

#[test]
fn send_returns_outcome_and_deduplicates() {
    let w = World::start();
    let response = w.post(
        "/message/send",
        json!({
            "from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": base64(b"hi"), "client_msg_no": "no1",
        }),
    );
    let data = &response["data"];
    assert_eq!(response["status"], json!(200));
    assert!(data["message_id"].as_i64().is_some_and(|id| id > 0), "{response}");
    assert_eq!((&data["client_msg_no"], &data["message_seq"], &data["reason"]), (&json!("no1"), &json!(1), &json!(1)));
    for name in ["message_id", "message_seq", "client_msg_no", "reason"] {
        assert_eq!(response[name], data[name], "{name} appears both at the top level and in data");
    }
    // A resend with the same `client_msg_no` is deduplicated.
    let resent = w.api_send("ann", "bob", 1, json!({"client_msg_no": "no1"}));
    assert_eq!(&resent, data);
    assert_eq!(w.message_seqs("ann", "bob", 1), [1]);
    // The server generates a `client_msg_no` if the given one is blank.
    let generated = w.api_send("ann", "bob", 1, json!({"client_msg_no": " "}));
    let msg_no = generated["client_msg_no"].as_str().expect("expected a JSON string");
    assert!(
        msg_no.len() == 33 && msg_no.ends_with('0') && msg_no[..32].bytes().all(|b| b.is_ascii_hexdigit()),
        "{msg_no}"
    );
    // With `wait: 0`, the server responds before it stores the message, so the response has no seq.
    let no_wait = w.api_send("ann", "bob", 1, json!({"wait": 0}));
    assert_eq!((&no_wait["message_seq"], &no_wait["reason"]), (&json!(0), &json!(1)));
    assert!(no_wait["message_id"].as_i64().is_some_and(|id| id > 0));
}

#[test]
fn send_rejects_invalid_requests() {
    let w = World::start();
    let valid = json!({"from_uid": "ann", "channel_id": "g", "channel_type": 2, "payload": "aGk="});
    let body_with = |extra: Value| {
        let mut body = valid.clone();
        merge_fields(&mut body, extra);
        body
    };
    for extra in [
        json!({"payload": ""}),
        json!({"payload": "aGk"}),
        json!({"payload": "not base64!"}),
        json!({"channel_id": ""}),
        json!({"channel_type": 0}),
        json!({"channel_type": 300}),
        json!({"channel_id": "a@b"}),
        json!({"channel_id": "a#b"}),
        json!({"channel_id": "a&b"}),
        json!({"subscribers": ["bob"], "channel_type": 1}),
        json!({"subscribers": ["bob"], "header": {"sync_once": 1}}),
        json!({"subscribers": ["bob"], "channel_id": "", "header": {"sync_once": 0}}),
        json!({"header": "x"}),
        json!({"expire": -1}),
    ] {
        w.post_err("/message/send", body_with(extra));
    }
    assert_eq!(w.api.request("POST", "/message/send", &[], "").status, 400);
    assert_eq!(w.api.request("POST", "/message/send", &[], "{").status, 400);
}

#[test]
fn send_delivers_to_users_and_groups() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    let (mut ann, mut bob, mut cid) = (w.connect("ann"), w.connect("bob"), w.connect("cid"));
    w.api_send("ann", "bob", 1, json!({"client_msg_no": "p"}));
    let recv = bob.recv_message();
    assert_eq!((recv.channel_id.as_str(), recv.channel_type, &recv.payload), ("ann", 1, &default_payload()));
    // The sender's connection receives the message too, because the backend counts as a different device.
    assert_eq!(ann.recv_message().channel_id.as_str(), "bob");
    w.api_send("ann", "g", 2, json!({}));
    for client in [&mut ann, &mut bob] {
        let recv = client.recv_message();
        assert_eq!((recv.channel_id.as_str(), recv.channel_type, recv.from_uid.as_str()), ("g", 2, "ann"));
    }
    cid.expect_no_event();
}

#[test]
fn api_send_bypasses_membership_and_deny_list() {
    let w = World::start();
    w.create_group("g", &["bob"]);
    assert_eq!(w.sendack_reason("eve", "g", 2), 3);
    assert_eq!(w.api_send("eve", "g", 2, json!({}))["reason"], json!(1));
    w.post_ok("/channel/blacklist_add", json!({"channel_id": "bob", "channel_type": 1, "uids": ["eve"]}));
    assert_eq!(w.sendack_reason("eve", "bob", 1), 4);
    assert_eq!(w.api_send("eve", "bob", 1, json!({}))["reason"], json!(1));
}

#[test]
fn ban_and_disband_also_block_api_sends() {
    let w = World::start();
    w.create_group("g", &["ann"]);
    let set_flags = |ban: u8, disband: u8| {
        w.post_ok("/channel/info", json!({"channel_id": "g", "channel_type": 2, "ban": ban, "disband": disband}));
    };
    for (ban, disband, reason) in [(1, 0, 19), (0, 1, 24), (0, 0, 1)] {
        set_flags(ban, disband);
        for header in [json!({}), json!({"sync_once": 1}), json!({"no_persist": 1})] {
            let sent = w.api_send("ann", "g", 2, json!({"header": header}));
            assert_eq!(sent["reason"], json!(reason), "{header} {sent}");
        }
    }
    set_flags(1, 0);
    // With `wait: 0`, the response reports only overload and faults. A ban therefore looks like a success, as in
    // upstream.
    assert_eq!(w.api_send("ann", "g", 2, json!({"wait": 0}))["reason"], json!(1));
}

#[test]
fn send_timeout_returns_error_and_retry_is_stored_once() {
    let dir = TempDir::new();
    let stall_file = dir.path().join("stall");
    let w = World::start_with(
        Options::default().shorten_timeout("http-send", 1_000).arg("--test-stall-file").arg(&stall_file),
    );
    let send = |msg_no: &str, wait: u8| {
        let body = json!({
            "from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": "aGk=",
            "client_msg_no": msg_no, "wait": wait,
        });
        w.api.post("/message/send", &body)
    };
    // In a cluster, a send can time out even without a disk stall, because a leader failover can take longer than the
    // shortened timeout. In that case, retry with the same `client_msg_no`, as the error message recommends.
    let send_with_retries = |msg_no: &str, wait: u8| {
        let attempt = || Some(send(msg_no, wait)).filter(|response| !response.body.contains("no outcome within"));
        let response = wait_for("a response other than a timeout", TIMEOUT, attempt);
        assert_eq!((response.status, &response.json()["reason"]), (200, &json!(1)), "{response:?}");
        response.json()
    };
    // Keep all nodes alive, because a cluster cannot elect a new leader while its disks are stalled.
    w.server.victim.suspend_kills();
    send_with_retries("no1", 1);
    // The server's disk writes stall while this file exists.
    std::fs::write(&stall_file, "").expect("failed to create the stall file");
    let started = Instant::now();
    let (response, elapsed) = (send("no2", 1), started.elapsed());
    assert_failed(&response);
    assert!(elapsed >= Duration::from_secs(1), "the request timed out too early, after {elapsed:?}");
    assert!(
        response.body.contains("no outcome within 1 s")
            && response.body.contains("retry with the same client_msg_no: no2"),
        "{response:?}"
    );
    assert_eq!(send_with_retries("no3", 0)["message_seq"], 0, "wait: 0 responds before the disk write");
    std::fs::remove_file(&stall_file).expect("failed to remove the stall file");
    let resent = send_with_retries("no2", 1);
    assert_eq!(resent["message_seq"], 2, "the message is stored once");
    wait_for("all three messages", TIMEOUT, || (w.message_seqs("bob", "ann", 1) == [1, 2, 3]).then_some(()));
    w.server.victim.kill();
    assert_eq!(send_with_retries("no2", 1), resent);
}

#[test]
fn system_sender_is_shown_with_empty_from_uid() {
    let w = World::start();
    let mut bob = w.connect("bob");
    let body = json!({"channel_id": "bob", "channel_type": 1, "payload": "aGk="});
    assert_eq!(w.post("/message/send", body)["reason"], json!(1));
    assert_eq!(bob.recv_message().channel_id.as_str(), "____system");
    let page =
        w.post("/channel/messagesync", json!({"login_uid": "bob", "channel_id": "____system", "channel_type": 1}));
    let message = &page["messages"][0];
    assert_eq!((&message["from_uid"], &message["channel_id"]), (&json!(""), &json!("bob")), "{page}");
    assert_eq!(
        w.api_send("____system", "bob", 1, json!({}))["message_seq"],
        json!(2),
        "the explicit system uid uses the same channel"
    );
    let batch = json!({"from_uid": "____system", "subscribers": ["bob"], "payload": "aGk="});
    assert_eq!(w.post("/message/sendbatch", batch), json!({"fail_uids": [], "reason": []}));
    let system_page =
        w.post("/channel/messagesync", json!({"login_uid": "____system", "channel_id": "bob", "channel_type": 1}));
    assert_eq!(pluck_u64(&system_page["messages"], "message_seq"), [1, 2, 3], "the system uid sees all three");
}

#[test]
fn no_persist_message_is_delivered_but_not_stored() {
    let w = World::start();
    let mut bob = w.connect("bob");
    let sent = w.api_send("ann", "bob", 1, json!({"header": {"no_persist": 1}}));
    assert_eq!((&sent["message_seq"], &sent["reason"]), (&json!(0), &json!(1)));
    let recv = bob.recv_message();
    assert!(recv.flags.no_persist() && recv.message_seq == 0, "{recv:?}");
    assert_eq!(w.message_seqs("bob", "ann", 1), [0; 0]);
}

#[test]
fn commands_are_synced_until_acked() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    let send_command =
        |msg_no: &str| w.api_send("ann", "g", 2, json!({"header": {"sync_once": 1}, "client_msg_no": msg_no}));
    assert_eq!(send_command("c1")["message_seq"], json!(1));
    assert_eq!(send_command("c2")["message_seq"], json!(2));
    assert_eq!(w.message_seqs("bob", "g", 2), [0; 0], "commands are not stored in the message log");
    assert_eq!(w.message_seqs("bob", "g____cmd", 2), [1, 2]);
    // The server ignores the values of `message_seq` here and of `last_message_seq` below. A limit of 0 means 200.
    let sync = |limit: i64| w.post("/message/sync", json!({"uid": "bob", "limit": limit, "message_seq": 99}));
    let list = sync(0);
    assert_eq!(pluck_u64(&list, "message_seq"), [1, 2]);
    assert_eq!((&list[0]["channel_id"], &list[0]["channel_type"]), (&json!("g____cmd"), &json!(2)));
    assert_eq!(list[0]["header"]["sync_once"], json!(1));
    assert_eq!(pluck_u64(&sync(1), "message_seq"), [1]);
    let ack = || w.post_ok("/message/syncack", json!({"uid": "bob", "last_message_seq": 7}));
    ack();
    assert_eq!(pluck_u64(&sync(0), "message_seq"), [2], "syncack covers only what the last sync returned");
    ack();
    assert_eq!(sync(0), json!([]));
    ack();
    assert_eq!(pluck_sorted_strings(&w.post("/message/sync", json!({"uid": "unknown"})), "channel_id"), [""; 0]);
    w.post_err("/message/sync", json!({"uid": ""}));
    w.post_err("/message/sync", json!({"uid": "bob", "limit": -1}));
    w.post_err("/message/syncack", json!({"uid": "bob"}));
    w.post_err("/message/syncack", json!({"uid": "", "last_message_seq": 1}));
    assert_eq!(w.sync_conversations("bob", json!({})), [json!(null); 0], "commands create no conversation");
}

#[test]
fn command_sync_can_be_disabled() {
    let w = World::start_with(Options::default().env("WK_DISABLECMDMESSAGESYNC", "true"));
    w.api_send("ann", "bob", 1, json!({"header": {"sync_once": 1}}));
    assert_eq!(w.post("/message/sync", json!({"uid": "bob"})), json!([]));
    assert_eq!(w.api.request("POST", "/message/syncack", &[], "").status, 200, "the body is ignored");
}

#[test]
fn command_sync_with_limit_skips_no_command() {
    let w = World::start();
    for (id, count) in [("g1", 3), ("g2", 3)] {
        w.create_group(id, &["bob"]);
        for _ in 0..count {
            w.api_send("ann", id, 2, json!({"header": {"sync_once": 1}}));
        }
    }
    let mut received = Vec::new();
    for _ in 0..8 {
        let list = w.post("/message/sync", json!({"uid": "bob", "limit": 2}));
        for m in list.as_array().expect("expected a JSON array") {
            received.push((
                m["channel_id"].as_str().expect("channel_id is a string").to_owned(),
                m["message_seq"].as_u64().expect("message_seq is an integer"),
            ));
        }
        w.post_ok("/message/syncack", json!({"uid": "bob", "last_message_seq": 1}));
    }
    received.sort();
    let expected = ["g1", "g2"].iter().flat_map(|g| (1..=3).map(move |n| (format!("{g}____cmd"), n)));
    assert_eq!(received, expected.collect::<Vec<_>>(), "each command is returned exactly once");
}

#[test]
fn person_channel_command_id_matches_upstream() {
    let w = World::start();
    w.api_send("ann", "bob", 1, json!({"header": {"sync_once": 1}}));
    let list = w.post("/message/sync", json!({"uid": "bob"}));
    let id = list[0]["channel_id"].as_str().unwrap_or_else(|| panic!("no command: {list}"));
    assert!(id == "ann____cmd" || id == "bob____cmd", "expected a uid with the command suffix: {id}");
    assert_eq!(w.message_seqs("bob", "ann", 1), [0; 0]);
}

#[test]
fn command_to_subscriber_list_is_delivered_and_survives_crash() {
    let mut w = World::start_for_crash_test();
    let (mut ann, mut eve) = (w.connect("ann"), w.connect("eve"));
    let body = |no_persist: u8| {
        let header = json!({"sync_once": 1, "no_persist": no_persist});
        json!({"subscribers": ["ann", "bob"], "header": header, "payload": "aGk="})
    };
    assert_eq!(w.post("/message/send", body(0))["status"], json!(200));
    let recv = ann.recv_message();
    assert_eq!((recv.channel_type, recv.flags.sync_once()), (8, true), "{recv:?}");
    // With `no_persist`, the command is delivered only to online users and is not stored.
    assert_eq!(w.post("/message/send", body(1))["status"], json!(200));
    let recv = ann.recv_message();
    assert_eq!((recv.channel_id.as_str(), recv.channel_type), ("systemcmdonline", 8));
    eve.expect_no_event();
    assert_eq!(w.post("/message/sync", json!({"uid": "bob"})).as_array().map(Vec::len), Some(1));
    drop((ann, eve));
    w.server.restart();
    // Sync first, because another send would store the list of recipients again.
    for (uid, count) in [("ann", 1), ("bob", 1), ("eve", 0)] {
        assert_eq!(w.post("/message/sync", json!({"uid": uid})).as_array().map(Vec::len), Some(count), "{uid}");
    }
    w.post("/message/send", body(0));
    assert_eq!(w.post("/message/sync", json!({"uid": "bob"})).as_array().map(Vec::len), Some(2));
    assert_eq!(w.sync_conversations("bob", json!({})), [json!(null); 0]);
}

#[test]
fn sendbatch_sends_one_message_per_recipient() {
    let w = World::start();
    let mut bob = w.connect("bob");
    let body =
        json!({"from_uid": "ann", "subscribers": ["bob", "x@y", "cid"], "payload": "aGk=", "header": {"red_dot": 1}});
    let response = w.post("/message/sendbatch", body);
    assert_eq!(response["fail_uids"], json!(["x@y"]));
    assert!(response["reason"][0].is_string() && response["reason"].as_array().map(Vec::len) == Some(1), "{response}");
    assert_eq!(bob.recv_message().from_uid.as_str(), "ann");
    assert_eq!((w.message_seqs("bob", "ann", 1), w.message_seqs("cid", "ann", 1)), (vec![1], vec![1]));
    let all_valid = json!({"from_uid": "ann", "subscribers": ["bob"], "payload": "aGk="});
    assert_eq!(w.post("/message/sendbatch", all_valid), json!({"fail_uids": [], "reason": []}));
    w.post_err("/message/sendbatch", json!({"from_uid": "", "subscribers": ["bob"], "payload": "aGk="}));
    w.post_err("/message/sendbatch", json!({"from_uid": "ann", "subscribers": [], "payload": "aGk="}));
    w.post_err("/message/sendbatch", json!({"from_uid": "ann", "subscribers": ["bob"]}));
}

/// Sends five messages from ann to bob and returns them as `/channel/messagesync` reports them.
fn send_five_messages(w: &World) -> Vec<Value> {
    for n in 1..=5 {
        w.api_send("ann", "bob", 1, json!({"client_msg_no": format!("no{n}"), "topic": "t", "expire": 3600}));
    }
    let page = w.post("/channel/messagesync", json!({"login_uid": "bob", "channel_id": "ann", "channel_type": 1}));
    page["messages"].as_array().expect("expected a JSON array").clone()
}

#[test]
fn message_fields_match_upstream() {
    let w = World::start();
    let messages = send_five_messages(&w);
    let m = &messages[0];
    let expected = [
        "channel_id",
        "channel_type",
        "client_msg_no",
        "expire",
        "from_uid",
        "header",
        "message_id",
        "message_idstr",
        "message_seq",
        "payload",
        "setting",
        "timestamp",
        "topic",
    ];
    assert_eq!(field_names(m), expected);
    assert_eq!(m["message_idstr"], json!(m["message_id"].as_i64().expect("message_id is an integer").to_string()));
    assert_eq!((&m["payload"], &m["from_uid"], &m["channel_id"]), (&json!("aGk="), &json!("ann"), &json!("bob")));
    assert_eq!((&m["expire"], &m["topic"], &m["client_msg_no"]), (&json!(3600), &json!("t"), &json!("no1")));
    // Every returned message must have the header flags that it was sent with (`api_send` sets `red_dot`). Upstream
    // omits the flags of the first message in a response.
    for m in &messages {
        assert_eq!(m["header"], json!({"no_persist": 0, "red_dot": 1, "sync_once": 0}));
    }
    // The `topic` field is omitted if it is empty.
    w.api_send("ann", "cid", 1, json!({}));
    let page = w.post("/channel/messagesync", json!({"login_uid": "cid", "channel_id": "ann", "channel_type": 1}));
    assert_eq!(page["messages"][0].get("topic"), None);
}

#[test]
fn messages_are_looked_up_by_seq_id_and_client_msg_no() {
    let w = World::start();
    let messages = send_five_messages(&w);
    let lookup = |extra: Value| {
        let mut body = json!({"login_uid": "bob", "channel_id": "ann", "channel_type": 1});
        merge_fields(&mut body, extra);
        let page = w.post("/messages", body);
        assert_eq!(
            (&page["start_message_seq"], &page["end_message_seq"], &page["more"]),
            (&json!(0), &json!(0), &json!(0))
        );
        pluck_u64(&page["messages"], "message_seq")
    };
    let keys = json!({
        "message_seqs": [4, 99, 2], "message_ids": [messages[0]["message_id"], 1], "client_msg_nos": ["no3", "none"],
    });
    assert_eq!(lookup(keys), [4, 2, 1, 3], "the result order is: message_seqs, message_ids, client_msg_nos");
    assert_eq!(lookup(json!({})), [0; 0]);
    w.post_err("/messages", json!({"login_uid": "bob", "channel_id": "", "channel_type": 1}));
    w.post_err("/messages", json!({"channel_id": "ann", "channel_type": 1}));
    w.post_err("/messages", json!({"login_uid": "bob", "channel_id": "ann", "channel_type": 1, "message_seqs": ["1"]}));
    assert_eq!(
        w.post("/messages", json!({"channel_id": "never", "channel_type": 2, "message_seqs": [1]}))["messages"],
        json!([])
    );
}

#[test]
fn single_message_lookup_is_scoped_to_channel() {
    let w = World::start();
    let messages = send_five_messages(&w);
    w.api_send_many("cid", "bob", 1, 1);
    let lookup = |peer: &str, extra: Value| {
        let mut body = json!({"login_uid": "bob", "channel_id": peer, "channel_type": 1});
        merge_fields(&mut body, extra);
        w.post("/message", body)
    };
    assert_eq!(lookup("ann", json!({"message_id": messages[2]["message_id"]})), messages[2]);
    assert_eq!(lookup("ann", json!({"client_msg_no": "no4"})), messages[3]);
    let not_found = json!({"status": 404});
    assert_eq!(lookup("ann", json!({"message_id": 1})), not_found);
    assert_eq!(lookup("ann", json!({"client_msg_no": "none"})), not_found);
    assert_eq!(
        lookup("cid", json!({"message_id": messages[2]["message_id"]})),
        not_found,
        "the id is in another channel"
    );
    w.post_err("/message", json!({"login_uid": "bob", "channel_id": "ann", "channel_type": 1}));
    w.post_err("/message", json!({"channel_id": "ann", "channel_type": 1, "message_id": 1}));
    w.post_err("/message", json!({"login_uid": "bob", "channel_id": "ann", "message_id": 1}));
    w.post_err("/message", json!({"login_uid": "bob", "channel_id": " ", "channel_type": 1, "message_id": 1}));
}

#[test]
fn message_is_found_by_client_msg_no() {
    let w = World::start();
    let messages = send_five_messages(&w);
    let person_channel_id = w.post("/conversation/channels", json!({"uid": "bob"}))[0]["channel_id"]
        .as_str()
        .expect("channel_id is a string")
        .to_owned();
    assert!(person_channel_id == "ann@bob" || person_channel_id == "bob@ann", "{person_channel_id}");
    let path = |id: &str, msg_no: &str| {
        format!("/message/byclientmsgno?channel_id={}&channel_type=1&client_msg_no={msg_no}", id.replace('@', "%40"))
    };
    assert_eq!(w.get(&path(&person_channel_id, "no2")), messages[1]);
    assert_eq!(w.get(&path(&person_channel_id, "none")), json!({"status": 404}));
    w.create_group("g", &["ann"]);
    w.api_send("ann", "g", 2, json!({"client_msg_no": "gn"}));
    let group_message = w.get("/message/byclientmsgno?channel_id=g&channel_type=2&client_msg_no=gn");
    assert_eq!((&group_message["message_seq"], &group_message["channel_id"]), (&json!(1), &json!("g")));
    for query in ["channel_type=2&client_msg_no=x", "channel_id=g&client_msg_no=x", "channel_id=g&channel_type=2"] {
        assert_eq!(w.api.get(&format!("/message/byclientmsgno?{query}")).status, 400, "{query}");
    }
}

/// Reads one range of the group `g` with `/channel/messagesync`, and returns the seqs and the `more` flag. `pull_mode`
/// is 0 to read from `start` toward older messages (downward), and 1 to read toward newer messages (upward). If `start`
/// and `end` are both 0, the newest messages are returned.
fn sync_range(w: &World, start: u64, end: u64, limit: i64, pull_mode: u8) -> (Vec<u64>, u64) {
    let page = w.post("/channel/messagesync", json!({
        "login_uid": "ann", "channel_id": "g", "channel_type": 2, "start_message_seq": start, "end_message_seq": end,
        "limit": limit, "pull_mode": pull_mode, "event_summary_mode": "basic", "include_event_meta": 1, "stream_v2": 1,
    }));
    assert_eq!(
        (&page["start_message_seq"], &page["end_message_seq"]),
        (&json!(start), &json!(end)),
        "the range is echoed"
    );
    (pluck_u64(&page["messages"], "message_seq"), page["more"].as_u64().expect("more is an integer"))
}

#[test]
fn messagesync_supports_all_five_range_modes() {
    let w = World::start();
    w.create_group("g", &["ann"]);
    w.api_send_many("ann", "g", 2, 10);
    assert_eq!(sync_range(&w, 0, 0, 3, 0), (vec![8, 9, 10], 1), "newest messages");
    assert_eq!(sync_range(&w, 4, 0, 3, 1), (vec![4, 5, 6], 1), "upward");
    assert_eq!(sync_range(&w, 4, 7, 100, 1), (vec![4, 5, 6], 0), "upward with an exclusive end");
    assert_eq!(sync_range(&w, 6, 0, 3, 0), (vec![4, 5, 6], 1), "downward");
    assert_eq!(sync_range(&w, 6, 3, 100, 0), (vec![4, 5, 6], 0), "downward with an exclusive end");
    assert_eq!(sync_range(&w, 6, 8, 100, 0), (vec![], 0), "downward with the end above the start");
    assert_eq!(sync_range(&w, 9, 0, 3, 1), (vec![9, 10], 0));
    assert_eq!(sync_range(&w, 2, 0, 3, 0), (vec![1, 2], 0));
    let body = |id: &str| json!({"login_uid": "ann", "channel_id": id, "channel_type": 2});
    let empty = json!({"start_message_seq": 0, "end_message_seq": 0, "more": 0, "messages": []});
    assert_eq!(w.post("/channel/messagesync", body("never")), empty);
    w.post_err("/channel/messagesync", body(""));
    w.post_err("/channel/messagesync", json!({"channel_id": "g", "channel_type": 2}));
    w.post_err(
        "/channel/messagesync",
        json!({"login_uid": "ann", "channel_id": "g", "channel_type": 2, "start_message_seq": -2}),
    );
}

#[test]
fn messagesync_limit_defaults_to_100() {
    let w = World::start();
    w.create_group("g", &["ann"]);
    // Sends with `wait: 0` can be lost if a node is killed.
    w.server.victim.suspend_kills();
    for _ in 0..101 {
        w.api_send("ann", "g", 2, json!({"wait": 0}));
    }
    wait_for("101 messages", TIMEOUT, || {
        let last = w.get("/channel/max_message_seq?channel_id=g&channel_type=2");
        (last["message_seq"] == json!(101)).then_some(())
    });
    w.server.victim.kill();
    for limit in [0, -5] {
        let (newest, has_more) = sync_range(&w, 0, 0, limit, 0);
        assert_eq!((newest.len(), newest[0], has_more), (100, 2, 1));
        let (oldest, has_more) = sync_range(&w, 1, 0, limit, 1);
        assert_eq!((oldest.len(), oldest[99], has_more), (100, 100, 1));
    }
}

#[test]
fn messagesync_clamps_start_to_last_seq() {
    let w = World::start();
    w.create_group("g", &["ann"]);
    w.api_send_many("ann", "g", 2, 5);
    assert_eq!(sync_range(&w, 4_000_000, 0, 2, 0), (vec![4, 5], 1));
    assert_eq!(sync_range(&w, u64::MAX, 3, 10, 0), (vec![4, 5], 0));
}

#[test]
fn last_message_and_max_seq_return_newest_message() {
    let w = World::start();
    let messages = send_five_messages(&w);
    let last_message = |query: &str| w.get(&format!("/channel/last_message?{query}"));
    let max_seq = |query: &str| w.get(&format!("/channel/max_message_seq?{query}"));
    assert_eq!(last_message("login_uid=bob&channel_id=ann&channel_type=1"), messages[4]);
    assert_eq!(max_seq("login_uid=bob&channel_id=ann&channel_type=1"), json!({"message_seq": 5}));
    assert_eq!(max_seq("channel_id=ann%40bob&channel_type=1"), json!({"message_seq": 5}));
    for query in ["channel_type=2", "channel_id=ann&channel_type=1"] {
        assert_eq!(w.api.get(&format!("/channel/last_message?{query}")).status, 400);
        assert_eq!(w.api.get(&format!("/channel/max_message_seq?{query}")).status, 400);
    }
}

#[test]
fn unused_channel_reads_as_empty_and_is_not_created() {
    let w = World::start();
    for _ in 0..2 {
        assert_eq!(w.get("/channel/max_message_seq?channel_id=never&channel_type=2"), json!({"message_seq": 0}));
        assert_eq!(w.get("/channel/last_message?channel_id=never&channel_type=2"), json!({"status": 404}));
        assert_eq!(w.message_seqs("ann", "never", 2), [0; 0]);
    }
    assert_eq!(w.post("/conversation/channels", json!({"uid": "ann"})), json!([]), "a read creates no conversation");
    assert_eq!(w.sendack_reason("ann", "never", 2), 5, "a read creates no channel");
}

#[test]
fn messagesyncbatch_reads_multiple_channels() {
    let w = World::start();
    for id in ["g1", "g2"] {
        w.create_group(id, &["ann"]);
        w.api_send_many("ann", id, 2, 3);
    }
    let items = json!([
        {"channel_id": "g1", "channel_type": 2, "limit": 2}, {"channel_id": "", "channel_type": 2},
        {"channel_id": "g2", "channel_type": 2},
    ]);
    let response = w.post("/channel/messagesyncbatch", json!({"login_uid": "ann", "items": items}));
    assert_eq!(pluck_u64(&response["items"][0]["messages"], "message_seq"), [2, 3]);
    assert!(response["items"][1]["error"].is_string());
    assert_eq!(pluck_u64(&response["items"][2]["messages"], "message_seq"), [1, 2, 3]);
    assert_eq!(response["items"][2]["channel_id"], json!("g2"));
}

#[test]
fn client_and_api_sends_share_one_log() {
    let w = World::start();
    let mut ann = w.connect("ann");
    let (reason, id, seq) = ann.send_with_msg_no("own", "bob", 1, Flags::RED_DOT);
    assert_eq!((reason, seq), (1, 1));
    let sent = w.api_send("ann", "bob", 1, json!({"client_msg_no": "own"}));
    assert_eq!(
        (&sent["message_id"], &sent["message_seq"]),
        (&json!(id), &json!(1)),
        "an API send is deduplicated against a client send"
    );
    let mut bob = w.connect("bob");
    assert_eq!(w.api_send("ann", "bob", 1, json!({}))["message_seq"], json!(2));
    let (recv, stored) =
        (bob.recv_message(), w.get("/channel/last_message?login_uid=bob&channel_id=ann&channel_type=1"));
    assert_eq!(
        (json!(recv.message_id), json!(recv.timestamp)),
        (stored["message_id"].clone(), stored["timestamp"].clone())
    );
}

#[test]
fn client_command_is_stored_in_command_log() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    let (mut ann, mut bob) = (w.connect("ann"), w.connect("bob"));
    assert_eq!(ann.send("g", 2, Flags::SYNC_ONCE).0, 1);
    let recv = bob.recv_message();
    assert_eq!((recv.channel_id.as_str(), recv.flags.sync_once()), ("g", true), "the channel id has no command suffix");
    assert_eq!((w.message_seqs("bob", "g", 2), w.message_seqs("bob", "g____cmd", 2)), (vec![], vec![1]));
    for id in ["g____cmd", "systemcmdonline"] {
        assert_eq!(ann.send(id, 2, Flags::RED_DOT).0, 16, "clients must not send to the reserved id {id}");
    }
}

#[test]
fn only_master_device_recvack_acks_command() {
    let w = World::start_with(Options::default().env("WK_TOKENAUTHON", "true"));
    w.create_group("g", &["bob", "cid"]);
    // Device level 1 makes bob's device a master device, and level 0 makes cid's device a slave device.
    for (uid, level) in [("bob", 1), ("cid", 0)] {
        w.post_ok("/user/token", json!({"uid": uid, "token": "t", "device_flag": 0, "device_level": level}));
    }
    let login = |uid: &str| Login { token: "t".to_owned(), ..Login::new(uid) };
    let (mut bob, mut cid) = (w.login(&login("bob")), w.login(&login("cid")));
    w.api_send("ann", "g", 2, json!({"header": {"sync_once": 1}}));
    assert!(bob.recv_message().flags.sync_once() && cid.recv_message().flags.sync_once());
    wait_for("the master device's RECVACK to ack the command", TIMEOUT, || {
        (w.post("/message/sync", json!({"uid": "bob"})) == json!([])).then_some(())
    });
    assert_eq!(
        pluck_u64(&w.post("/message/sync", json!({"uid": "cid"})), "message_seq"),
        [1],
        "a slave device's RECVACK does not ack the command"
    );
}

#[test]
fn expired_message_is_not_returned() {
    let w = World::start();
    w.create_group("g", &["ann"]);
    w.api_send("ann", "g", 2, json!({"expire": 1}));
    w.api_send("ann", "g", 2, json!({"expire": 3600}));
    w.api_send_many("ann", "g", 2, 1);
    wait_for("the first message to expire", TIMEOUT, || (w.message_seqs("ann", "g", 2) == [2, 3]).then_some(()));
}

#[test]
fn stored_command_to_subscriber_list_rejects_uid_with_comma() {
    let server = Server::start(Options::default());
    for (uids, no_persist, status) in [(vec!["a", "b"], 0, 200), (vec!["a,b"], 0, 400), (vec!["a,b"], 1, 200)] {
        let header = json!({"sync_once": 1, "no_persist": no_persist});
        let body = json!({"header": header, "subscribers": uids, "payload": "eA=="});
        assert_eq!(server.api().post("/message/send", &body).status, status, "{body}");
    }
}
