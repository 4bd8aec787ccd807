//! Messages by HTTP (http-api 4).

use super::world::{World, assert_failed, base64, hi, members, merge, names, numbers};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use wukong_client::Login;
use wukong_proto::Flags;
use wukong_tests::support::{Options, TIMEOUT, TempDir, wait_for};

#[test]
fn send_tells_what_became_of_a_message() {
    let w = World::start();
    let answer = w.read(
        "/message/send",
        json!({
            "from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": base64(b"hi"), "client_msg_no": "no1",
        }),
    );
    let data = &answer["data"];
    assert_eq!(answer["status"], json!(200));
    assert!(data["message_id"].as_i64().is_some_and(|id| id > 0), "{answer}");
    assert_eq!((&data["client_msg_no"], &data["message_seq"], &data["reason"]), (&json!("no1"), &json!(1), &json!(1)));
    for name in ["message_id", "message_seq", "client_msg_no", "reason"] {
        assert_eq!(answer[name], data[name], "{name} flat and within data");
    }
    // Sent again it is the same message.
    let again = w.say("ann", "bob", 1, json!({"client_msg_no": "no1"}));
    assert_eq!(&again, data);
    assert_eq!(w.seqs("ann", "bob", 1), [1]);
    // A number of the server's own.
    let own = w.say("ann", "bob", 1, json!({"client_msg_no": " "}));
    let no = own["client_msg_no"].as_str().expect("a text");
    assert!(no.len() == 33 && no.ends_with('0') && no[..32].bytes().all(|b| b.is_ascii_hexdigit()), "{no}");
    let fast = w.say("ann", "bob", 1, json!({"wait": 0}));
    assert_eq!((&fast["message_seq"], &fast["reason"]), (&json!(0), &json!(1)));
    assert!(fast["message_id"].as_i64().is_some_and(|id| id > 0));
}

#[test]
fn send_refuses_what_breaks_its_rules() {
    let w = World::start();
    let full = json!({"from_uid": "ann", "channel_id": "g", "channel_type": 2, "payload": "aGk="});
    let with = |more: Value| {
        let mut body = full.clone();
        merge(&mut body, more);
        body
    };
    for more in [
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
        w.err("/message/send", with(more));
    }
    assert_eq!(w.api.raw("POST", "/message/send", &[], "").status, 400);
    assert_eq!(w.api.raw("POST", "/message/send", &[], "{").status, 400);
}

#[test]
fn send_reaches_people_and_groups() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    let (mut ann, mut bob, mut cid) = (w.client("ann"), w.client("bob"), w.client("cid"));
    w.say("ann", "bob", 1, json!({"client_msg_no": "p"}));
    let got = bob.message();
    assert_eq!((got.channel_id.as_str(), got.channel_type, &got.payload), ("ann", 1, &hi()));
    // The sender's own connection is one of their devices: the back end is another.
    assert_eq!(ann.message().channel_id.as_str(), "bob");
    w.say("ann", "g", 2, json!({}));
    for person in [&mut ann, &mut bob] {
        let got = person.message();
        assert_eq!((got.channel_id.as_str(), got.channel_type, got.from_uid.as_str()), ("g", 2, "ann"));
    }
    cid.hears_nothing();
}

#[test]
fn a_back_end_may_send_where_a_client_may_not() {
    let w = World::start();
    w.group("g", &["bob"]);
    assert_eq!(w.verdict("eve", "g", 2), 3);
    assert_eq!(w.say("eve", "g", 2, json!({}))["reason"], json!(1));
    w.ok("/channel/blacklist_add", json!({"channel_id": "bob", "channel_type": 1, "uids": ["eve"]}));
    assert_eq!(w.verdict("eve", "bob", 1), 4);
    assert_eq!(w.say("eve", "bob", 1, json!({}))["reason"], json!(1));
}

#[test]
fn ban_and_disband_stop_a_back_end_too() {
    let w = World::start();
    w.group("g", &["ann"]);
    let flags = |ban: u8, disband: u8| {
        w.ok("/channel/info", json!({"channel_id": "g", "channel_type": 2, "ban": ban, "disband": disband}));
    };
    for (ban, disband, reason) in [(1, 0, 19), (0, 1, 24), (0, 0, 1)] {
        flags(ban, disband);
        for header in [json!({}), json!({"sync_once": 1}), json!({"no_persist": 1})] {
            let sent = w.say("ann", "g", 2, json!({"header": header}));
            assert_eq!(sent["reason"], json!(reason), "{header} {sent}");
        }
    }
    flags(1, 0);
    // Who does not wait learns nothing of it, as ever.
    assert_eq!(w.say("ann", "g", 2, json!({"wait": 0}))["reason"], json!(1));
}

#[test]
fn an_outcome_that_is_not_known_in_time_is_a_failure() {
    let folder = TempDir::new();
    let stall = folder.path().join("stall");
    let w = World::with(Options::default().shorten_timeout("http-send", 1_000).arg("--test-stall-file").arg(&stall));
    let send = |no: &str, wait: u8| {
        let body = json!({
            "from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": "aGk=",
            "client_msg_no": no, "wait": wait,
        });
        w.api.post("/message/send", &body)
    };
    // A failover can exceed the shortened timeout too. The backend then sends again, as the error tells it to.
    let outcome = |no: &str, wait: u8| {
        let attempt = || Some(send(no, wait)).filter(|response| !response.body.contains("no outcome within"));
        let response = wait_for("an outcome", TIMEOUT, attempt);
        assert_eq!((response.status, &response.json()["reason"]), (200, &json!(1)), "{response:?}");
        response.json()
    };
    // No leader can be elected on stalled disks.
    w.server.victim.spare();
    outcome("no1", 1);
    std::fs::write(&stall, "").expect("the disk stalls");
    let begin = Instant::now();
    let (answer, took) = (send("no2", 1), begin.elapsed());
    assert_failed(&answer);
    assert!(took >= Duration::from_secs(1), "the server gave up after {took:?}");
    assert!(answer.body.contains("no outcome within 1 s") && answer.body.contains("client_msg_no, no2"), "{answer:?}");
    assert_eq!(outcome("no3", 0)["message_seq"], 0, "a request that does not wait needs no disk");
    std::fs::remove_file(&stall).expect("the disk goes on");
    let again = outcome("no2", 1);
    assert_eq!(again["message_seq"], 2, "the message is stored once");
    wait_for("the third", TIMEOUT, || (w.seqs("bob", "ann", 1) == [1, 2, 3]).then_some(()));
    w.server.victim.kill();
    assert_eq!(outcome("no2", 1), again);
}

#[test]
fn the_system_sends_without_a_name() {
    let w = World::start();
    let mut bob = w.client("bob");
    let body = json!({"channel_id": "bob", "channel_type": 1, "payload": "aGk="});
    assert_eq!(w.read("/message/send", body)["reason"], json!(1));
    assert_eq!(bob.message().channel_id.as_str(), "____system");
    let page =
        w.read("/channel/messagesync", json!({"login_uid": "bob", "channel_id": "____system", "channel_type": 1}));
    let message = &page["messages"][0];
    assert_eq!((&message["from_uid"], &message["channel_id"]), (&json!(""), &json!("bob")), "{page}");
    assert_eq!(w.say("____system", "bob", 1, json!({}))["message_seq"], json!(2), "by its name too");
    let batch = json!({"from_uid": "____system", "subscribers": ["bob"], "payload": "aGk="});
    assert_eq!(w.read("/message/sendbatch", batch), json!({"fail_uids": [], "reason": []}));
    let mine =
        w.read("/channel/messagesync", json!({"login_uid": "____system", "channel_id": "bob", "channel_type": 1}));
    assert_eq!(numbers(&mine["messages"], "message_seq"), [1, 2, 3], "it reads its own side too");
}

#[test]
fn a_message_that_is_not_stored_is_only_delivered() {
    let w = World::start();
    let mut bob = w.client("bob");
    let sent = w.say("ann", "bob", 1, json!({"header": {"no_persist": 1}}));
    assert_eq!((&sent["message_seq"], &sent["reason"]), (&json!(0), &json!(1)));
    let got = bob.message();
    assert!(got.flags.no_persist() && got.message_seq == 0, "{got:?}");
    assert_eq!(w.seqs("bob", "ann", 1), [0; 0]);
}

#[test]
fn commands_wait_until_they_are_taken() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    let command = |no: &str| w.say("ann", "g", 2, json!({"header": {"sync_once": 1}, "client_msg_no": no}));
    assert_eq!(command("c1")["message_seq"], json!(1));
    assert_eq!(command("c2")["message_seq"], json!(2));
    assert_eq!(w.seqs("bob", "g", 2), [0; 0], "commands are not in the chat's log");
    assert_eq!(w.seqs("bob", "g____cmd", 2), [1, 2]);
    let sync = |limit: i64| w.read("/message/sync", json!({"uid": "bob", "limit": limit, "message_seq": 99}));
    let list = sync(0);
    assert_eq!(numbers(&list, "message_seq"), [1, 2]);
    assert_eq!((&list[0]["channel_id"], &list[0]["channel_type"]), (&json!("g____cmd"), &json!(2)));
    assert_eq!(list[0]["header"]["sync_once"], json!(1));
    assert_eq!(numbers(&sync(1), "message_seq"), [1]);
    let ack = || w.ok("/message/syncack", json!({"uid": "bob", "last_message_seq": 7}));
    ack();
    assert_eq!(numbers(&sync(0), "message_seq"), [2], "only what was handed out last");
    ack();
    assert_eq!(sync(0), json!([]));
    ack();
    assert_eq!(names(&w.read("/message/sync", json!({"uid": "nobody"})), "channel_id"), [""; 0]);
    w.err("/message/sync", json!({"uid": ""}));
    w.err("/message/sync", json!({"uid": "bob", "limit": -1}));
    w.err("/message/syncack", json!({"uid": "bob"}));
    w.err("/message/syncack", json!({"uid": "", "last_message_seq": 1}));
    assert_eq!(w.conversations("bob", json!({})), [json!(null); 0], "and they are no conversation");
}

#[test]
fn commands_may_be_switched_off() {
    let w = World::with(Options::default().env("WK_DISABLECMDMESSAGESYNC", "true"));
    w.say("ann", "bob", 1, json!({"header": {"sync_once": 1}}));
    assert_eq!(w.read("/message/sync", json!({"uid": "bob"})), json!([]));
    assert_eq!(w.api.raw("POST", "/message/syncack", &[], "").status, 200, "the body is not looked at");
}

#[test]
fn a_cut_hand_out_loses_no_command() {
    let w = World::start();
    for (id, count) in [("g1", 3), ("g2", 3)] {
        w.group(id, &["bob"]);
        for _ in 0..count {
            w.say("ann", id, 2, json!({"header": {"sync_once": 1}}));
        }
    }
    let mut taken = Vec::new();
    for _ in 0..8 {
        let list = w.read("/message/sync", json!({"uid": "bob", "limit": 2}));
        for m in list.as_array().expect("a list") {
            taken
                .push((m["channel_id"].as_str().expect("an id").to_owned(), m["message_seq"].as_u64().expect("a seq")));
        }
        w.ok("/message/syncack", json!({"uid": "bob", "last_message_seq": 1}));
    }
    taken.sort();
    let expected = ["g1", "g2"].iter().flat_map(|g| (1..=3).map(move |n| (format!("{g}____cmd"), n)));
    assert_eq!(taken, expected.collect::<Vec<_>>(), "each once, none left out");
}

#[test]
fn commands_to_a_person_show_their_channel_as_the_reference_does() {
    let w = World::start();
    w.say("ann", "bob", 1, json!({"header": {"sync_once": 1}}));
    let list = w.read("/message/sync", json!({"uid": "bob"}));
    let id = list[0]["channel_id"].as_str().unwrap_or_else(|| panic!("no command: {list}"));
    assert!(id == "ann____cmd" || id == "bob____cmd", "the second part with its suffix: {id}");
    assert_eq!(w.seqs("bob", "ann", 1), [0; 0]);
}

#[test]
fn a_list_of_subscribers_gets_a_command() {
    let mut w = World::to_crash();
    let (mut ann, mut eve) = (w.client("ann"), w.client("eve"));
    let to = |no_persist: u8| json!({"subscribers": ["ann", "bob"], "header": {"sync_once": 1, "no_persist": no_persist}, "payload": "aGk="});
    assert_eq!(w.read("/message/send", to(0))["status"], json!(200));
    let got = ann.message();
    assert_eq!((got.channel_type, got.flags.sync_once()), (8, true), "{got:?}");
    // Only now, and only to who is there.
    assert_eq!(w.read("/message/send", to(1))["status"], json!(200));
    let got = ann.message();
    assert_eq!((got.channel_id.as_str(), got.channel_type), ("systemcmdonline", 8));
    eve.hears_nothing();
    assert_eq!(w.read("/message/sync", json!({"uid": "bob"})).as_array().map(Vec::len), Some(1));
    // The list outlives the process.
    drop((ann, eve));
    w.server.restart();
    w.read("/message/send", to(0));
    assert_eq!(w.read("/message/sync", json!({"uid": "bob"})).as_array().map(Vec::len), Some(2));
    assert_eq!(w.conversations("bob", json!({})), [json!(null); 0]);
}

#[test]
fn a_batch_is_a_message_to_each() {
    let w = World::start();
    let mut bob = w.client("bob");
    let body =
        json!({"from_uid": "ann", "subscribers": ["bob", "x@y", "cid"], "payload": "aGk=", "header": {"red_dot": 1}});
    let answer = w.read("/message/sendbatch", body);
    assert_eq!(answer["fail_uids"], json!(["x@y"]));
    assert!(answer["reason"][0].is_string() && answer["reason"].as_array().map(Vec::len) == Some(1), "{answer}");
    assert_eq!(bob.message().from_uid.as_str(), "ann");
    assert_eq!((w.seqs("bob", "ann", 1), w.seqs("cid", "ann", 1)), (vec![1], vec![1]));
    let all = json!({"from_uid": "ann", "subscribers": ["bob"], "payload": "aGk="});
    assert_eq!(w.read("/message/sendbatch", all), json!({"fail_uids": [], "reason": []}));
    w.err("/message/sendbatch", json!({"from_uid": "", "subscribers": ["bob"], "payload": "aGk="}));
    w.err("/message/sendbatch", json!({"from_uid": "ann", "subscribers": [], "payload": "aGk="}));
    w.err("/message/sendbatch", json!({"from_uid": "ann", "subscribers": ["bob"]}));
}

/// Five messages of ann to bob; their objects.
fn five(w: &World) -> Vec<Value> {
    for n in 1..=5 {
        w.say("ann", "bob", 1, json!({"client_msg_no": format!("no{n}"), "topic": "t", "expire": 3600}));
    }
    let page = w.read("/channel/messagesync", json!({"login_uid": "bob", "channel_id": "ann", "channel_type": 1}));
    page["messages"].as_array().expect("a list").clone()
}

#[test]
fn a_message_object_has_the_members_of_the_reference() {
    let w = World::start();
    let all = five(&w);
    let m = &all[0];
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
    assert_eq!(members(m), expected);
    assert_eq!(m["message_idstr"], json!(m["message_id"].as_i64().expect("a number").to_string()));
    assert_eq!((&m["payload"], &m["from_uid"], &m["channel_id"]), (&json!("aGk="), &json!("ann"), &json!("bob")));
    assert_eq!((&m["expire"], &m["topic"], &m["client_msg_no"]), (&json!(3600), &json!("t"), &json!("no1")));
    // The first of a range has its header like all others.
    for m in &all {
        assert_eq!(m["header"], json!({"no_persist": 0, "red_dot": 1, "sync_once": 0}));
    }
    // Without a topic the member is left out.
    w.say("ann", "cid", 1, json!({}));
    let page = w.read("/channel/messagesync", json!({"login_uid": "cid", "channel_id": "ann", "channel_type": 1}));
    assert_eq!(page["messages"][0].get("topic"), None);
}

#[test]
fn several_messages_are_looked_up() {
    let w = World::start();
    let all = five(&w);
    let ask = |more: Value| {
        let mut body = json!({"login_uid": "bob", "channel_id": "ann", "channel_type": 1});
        merge(&mut body, more);
        let page = w.read("/messages", body);
        assert_eq!(
            (&page["start_message_seq"], &page["end_message_seq"], &page["more"]),
            (&json!(0), &json!(0), &json!(0))
        );
        numbers(&page["messages"], "message_seq")
    };
    let more = json!({"message_seqs": [4, 99, 2], "message_ids": [all[0]["message_id"], 1], "client_msg_nos": ["no3", "none"]});
    assert_eq!(ask(more), [4, 2, 1, 3], "seqs, then ids, then numbers, in the order asked; misses left out");
    assert_eq!(ask(json!({})), [0; 0]);
    w.err("/messages", json!({"login_uid": "bob", "channel_id": "", "channel_type": 1}));
    w.err("/messages", json!({"channel_id": "ann", "channel_type": 1}));
    w.err("/messages", json!({"login_uid": "bob", "channel_id": "ann", "channel_type": 1, "message_seqs": ["1"]}));
    assert_eq!(
        w.read("/messages", json!({"channel_id": "never", "channel_type": 2, "message_seqs": [1]}))["messages"],
        json!([])
    );
}

#[test]
fn one_message_is_looked_up_in_its_channel() {
    let w = World::start();
    let all = five(&w);
    w.chatter("cid", "bob", 1, 1);
    let ask = |peer: &str, more: Value| {
        let mut body = json!({"login_uid": "bob", "channel_id": peer, "channel_type": 1});
        merge(&mut body, more);
        w.read("/message", body)
    };
    assert_eq!(ask("ann", json!({"message_id": all[2]["message_id"]})), all[2]);
    assert_eq!(ask("ann", json!({"client_msg_no": "no4"})), all[3]);
    let none = json!({"status": 404});
    assert_eq!(ask("ann", json!({"message_id": 1})), none);
    assert_eq!(ask("ann", json!({"client_msg_no": "none"})), none);
    assert_eq!(ask("cid", json!({"message_id": all[2]["message_id"]})), none, "of another channel");
    w.err("/message", json!({"login_uid": "bob", "channel_id": "ann", "channel_type": 1}));
    w.err("/message", json!({"channel_id": "ann", "channel_type": 1, "message_id": 1}));
    w.err("/message", json!({"login_uid": "bob", "channel_id": "ann", "message_id": 1}));
    w.err("/message", json!({"login_uid": "bob", "channel_id": " ", "channel_type": 1, "message_id": 1}));
}

#[test]
fn a_message_is_found_by_its_client_number() {
    let w = World::start();
    let all = five(&w);
    let pair =
        w.read("/conversation/channels", json!({"uid": "bob"}))[0]["channel_id"].as_str().expect("an id").to_owned();
    assert!(pair == "ann@bob" || pair == "bob@ann", "{pair}");
    let path = |id: &str, no: &str| {
        format!("/message/byclientmsgno?channel_id={}&channel_type=1&client_msg_no={no}", id.replace('@', "%40"))
    };
    assert_eq!(w.get(&path(&pair, "no2")), all[1]);
    assert_eq!(w.get(&path(&pair, "none")), json!({"status": 404}));
    w.group("g", &["ann"]);
    w.say("ann", "g", 2, json!({"client_msg_no": "gn"}));
    let group = w.get("/message/byclientmsgno?channel_id=g&channel_type=2&client_msg_no=gn");
    assert_eq!((&group["message_seq"], &group["channel_id"]), (&json!(1), &json!("g")));
    for query in ["channel_type=2&client_msg_no=x", "channel_id=g&client_msg_no=x", "channel_id=g&channel_type=2"] {
        assert_eq!(w.api.get(&format!("/message/byclientmsgno?{query}")).status, 400, "{query}");
    }
}

/// Seqs and `more` of one window of the group g.
fn window(w: &World, start: u64, end: u64, limit: i64, mode: u8) -> (Vec<u64>, u64) {
    let page = w.read("/channel/messagesync", json!({
        "login_uid": "ann", "channel_id": "g", "channel_type": 2, "start_message_seq": start, "end_message_seq": end,
        "limit": limit, "pull_mode": mode, "event_summary_mode": "basic", "include_event_meta": 1, "stream_v2": 1,
    }));
    assert_eq!((&page["start_message_seq"], &page["end_message_seq"]), (&json!(start), &json!(end)), "the echo");
    (numbers(&page["messages"], "message_seq"), page["more"].as_u64().expect("0 or 1"))
}

#[test]
fn messagesync_has_the_five_windows() {
    let w = World::start();
    w.group("g", &["ann"]);
    w.chatter("ann", "g", 2, 10);
    assert_eq!(window(&w, 0, 0, 3, 0), (vec![8, 9, 10], 1), "the newest");
    assert_eq!(window(&w, 4, 0, 3, 1), (vec![4, 5, 6], 1), "upwards");
    assert_eq!(window(&w, 4, 7, 100, 1), (vec![4, 5, 6], 0), "upwards, to a bound that is not in it");
    assert_eq!(window(&w, 6, 0, 3, 0), (vec![4, 5, 6], 1), "downwards");
    assert_eq!(window(&w, 6, 3, 100, 0), (vec![4, 5, 6], 0), "downwards, to a bound that is not in it");
    assert_eq!(window(&w, 6, 8, 100, 0), (vec![], 0), "downwards to what is above");
    assert_eq!(window(&w, 9, 0, 3, 1), (vec![9, 10], 0));
    assert_eq!(window(&w, 2, 0, 3, 0), (vec![1, 2], 0));
    let body = |id: &str| json!({"login_uid": "ann", "channel_id": id, "channel_type": 2});
    let empty = json!({"start_message_seq": 0, "end_message_seq": 0, "more": 0, "messages": []});
    assert_eq!(w.read("/channel/messagesync", body("never")), empty);
    w.err("/channel/messagesync", body(""));
    w.err("/channel/messagesync", json!({"channel_id": "g", "channel_type": 2}));
    w.err(
        "/channel/messagesync",
        json!({"login_uid": "ann", "channel_id": "g", "channel_type": 2, "start_message_seq": -1}),
    );
}

#[test]
fn a_limit_of_zero_is_a_hundred() {
    let w = World::start();
    w.group("g", &["ann"]);
    // Who does not wait is promised nothing.
    w.server.victim.spare();
    for _ in 0..101 {
        w.say("ann", "g", 2, json!({"wait": 0}));
    }
    wait_for("101 messages", TIMEOUT, || {
        let last = w.get("/channel/max_message_seq?channel_id=g&channel_type=2");
        (last["message_seq"] == json!(101)).then_some(())
    });
    w.server.victim.kill();
    for limit in [0, -5] {
        let (newest, more) = window(&w, 0, 0, limit, 0);
        assert_eq!((newest.len(), newest[0], more), (100, 2, 1));
        let (oldest, more) = window(&w, 1, 0, limit, 1);
        assert_eq!((oldest.len(), oldest[99], more), (100, 100, 1));
    }
}

#[test]
fn a_start_above_the_newest_is_the_newest() {
    let w = World::start();
    w.group("g", &["ann"]);
    w.chatter("ann", "g", 2, 5);
    assert_eq!(window(&w, 4_000_000, 0, 2, 0), (vec![4, 5], 1));
    assert_eq!(window(&w, u64::MAX, 3, 10, 0), (vec![4, 5], 0));
}

#[test]
fn the_newest_message_and_its_seq() {
    let w = World::start();
    let all = five(&w);
    let last = |query: &str| w.get(&format!("/channel/last_message?{query}"));
    let max = |query: &str| w.get(&format!("/channel/max_message_seq?{query}"));
    assert_eq!(last("login_uid=bob&channel_id=ann&channel_type=1"), all[4]);
    assert_eq!(max("login_uid=bob&channel_id=ann&channel_type=1"), json!({"message_seq": 5}));
    assert_eq!(max("channel_id=ann%40bob&channel_type=1"), json!({"message_seq": 5}));
    for query in ["channel_type=2", "channel_id=ann&channel_type=1"] {
        assert_eq!(w.api.get(&format!("/channel/last_message?{query}")).status, 400);
        assert_eq!(w.api.get(&format!("/channel/max_message_seq?{query}")).status, 400);
    }
}

#[test]
fn a_channel_that_was_never_used_is_empty_and_stays_so() {
    let w = World::start();
    for _ in 0..2 {
        assert_eq!(w.get("/channel/max_message_seq?channel_id=never&channel_type=2"), json!({"message_seq": 0}));
        assert_eq!(w.get("/channel/last_message?channel_id=never&channel_type=2"), json!({"status": 404}));
        assert_eq!(w.seqs("ann", "never", 2), [0; 0]);
    }
    assert_eq!(w.read("/conversation/channels", json!({"uid": "ann"})), json!([]), "a read creates nothing");
    assert_eq!(w.verdict("ann", "never", 2), 5, "and no channel");
}

#[test]
fn windows_of_several_channels_come_at_once() {
    let w = World::start();
    for id in ["g1", "g2"] {
        w.group(id, &["ann"]);
        w.chatter("ann", id, 2, 3);
    }
    let items = json!([
        {"channel_id": "g1", "channel_type": 2, "limit": 2}, {"channel_id": "", "channel_type": 2},
        {"channel_id": "g2", "channel_type": 2},
    ]);
    let answer = w.read("/channel/messagesyncbatch", json!({"login_uid": "ann", "items": items}));
    assert_eq!(numbers(&answer["items"][0]["messages"], "message_seq"), [2, 3]);
    assert!(answer["items"][1]["error"].is_string());
    assert_eq!(numbers(&answer["items"][2]["messages"], "message_seq"), [1, 2, 3]);
    assert_eq!(answer["items"][2]["channel_id"], json!("g2"));
}

#[test]
fn a_client_and_a_back_end_see_one_log() {
    let w = World::start();
    let mut ann = w.client("ann");
    let (reason, id, seq) = ann.send_as("own", "bob", 1, Flags::RED_DOT);
    assert_eq!((reason, seq), (1, 1));
    let sent = w.say("ann", "bob", 1, json!({"client_msg_no": "own"}));
    assert_eq!(
        (&sent["message_id"], &sent["message_seq"]),
        (&json!(id), &json!(1)),
        "the same number, the same message"
    );
    let mut bob = w.client("bob");
    assert_eq!(w.say("ann", "bob", 1, json!({}))["message_seq"], json!(2));
    let (got, stored) = (bob.message(), w.get("/channel/last_message?login_uid=bob&channel_id=ann&channel_type=1"));
    assert_eq!(
        (json!(got.message_id), json!(got.timestamp)),
        (stored["message_id"].clone(), stored["timestamp"].clone())
    );
}

#[test]
fn a_clients_command_goes_to_the_command_log() {
    let w = World::start();
    w.group("g", &["ann", "bob"]);
    let (mut ann, mut bob) = (w.client("ann"), w.client("bob"));
    assert_eq!(ann.send("g", 2, Flags::SYNC_ONCE).0, 1);
    let got = bob.message();
    assert_eq!((got.channel_id.as_str(), got.flags.sync_once()), ("g", true), "without the suffix");
    assert_eq!((w.seqs("bob", "g", 2), w.seqs("bob", "g____cmd", 2)), (vec![], vec![1]));
    for id in ["g____cmd", "systemcmdonline"] {
        assert_eq!(ann.send(id, 2, Flags::RED_DOT).0, 16, "{id} is not a client's to name");
    }
}

#[test]
fn a_command_that_a_master_device_took_is_taken() {
    let w = World::with(Options::default().env("WK_TOKENAUTHON", "true"));
    w.group("g", &["bob", "cid"]);
    for (uid, level) in [("bob", 1), ("cid", 0)] {
        w.ok("/user/token", json!({"uid": uid, "token": "t", "device_flag": 0, "device_level": level}));
    }
    let login = |uid: &str| Login { token: "t".to_owned(), ..Login::new(uid) };
    let (mut bob, mut cid) = (w.login(&login("bob")), w.login(&login("cid")));
    w.say("ann", "g", 2, json!({"header": {"sync_once": 1}}));
    assert!(bob.message().flags.sync_once() && cid.message().flags.sync_once());
    wait_for("the master's acknowledgement to count", TIMEOUT, || {
        (w.read("/message/sync", json!({"uid": "bob"})) == json!([])).then_some(())
    });
    assert_eq!(numbers(&w.read("/message/sync", json!({"uid": "cid"})), "message_seq"), [1], "a slave's does not");
}

#[test]
fn an_expired_message_is_not_served() {
    let w = World::start();
    w.group("g", &["ann"]);
    w.say("ann", "g", 2, json!({"expire": 1}));
    w.say("ann", "g", 2, json!({"expire": 3600}));
    w.chatter("ann", "g", 2, 1);
    wait_for("the first to expire", TIMEOUT, || (w.seqs("ann", "g", 2) == [2, 3]).then_some(()));
}
