//! Tests of a migration from a source that stays in service: later passes, deleted conversations and unreadable data.

use super::fake_source::{FakeSource, SourceData};
use super::{ImportProcess, assert_same_messages, column, login_refusal, options, send, set_stream};
use serde_json::{Value, json};
use wukong_tests::support::{Api, Server, TempDir};

/// Returns each conversation of a user as `[channel ID, unread count, seqs of the recent messages]`, by channel ID.
fn conversations(api: &Api, uid: &str) -> Value {
    let rows = api.post("/conversation/sync", &json!({"uid": uid, "msg_count": 10})).json();
    let summary = |row: &Value| json!([row["channel_id"], row["unread"], column(&row["recents"], "message_seq")]);
    let mut rows: Vec<Value> = rows.as_array().expect("a list").iter().map(summary).collect();
    rows.sort_by_key(Value::to_string);
    rows.into()
}

/// Returns source data in which `ann` and `bob` have tokens. Each of `groups` has both as members and three messages,
/// which `bob` has not read.
fn groups_of_two(groups: &[&'static str]) -> SourceData {
    let mut data = SourceData::default();
    data.devices = vec![("ann".to_owned(), 0, "a"), ("bob".to_owned(), 0, "b")];
    for group in groups {
        data.channel(group, 2).lists = [("subscribers", vec!["ann", "bob"])].into();
        (0..3).for_each(|_| _ = data.add_message(group, 2, "ann", "text"));
        data.read_positions.push(("bob", group, 2, 0));
    }
    data
}

#[test]
#[ignore = "slow: a variant of an import"]
fn final_pass_makes_a_tenth_of_the_requests_of_the_first() {
    let (mut data, dir, server) = (SourceData::default(), TempDir::new(), Server::start(options()));
    let name = |prefix: &str, n: usize| &*format!("{prefix}{n}").leak();
    // 200 users in 50 groups, with 1,000 messages and 200 read positions.
    for n in 0..200 {
        let (uid, group) = (name("u", n), name("g", n / 4));
        data.devices.push((uid.to_owned(), 0, "old"));
        data.channel(group, 2).lists.entry("subscribers").or_default().push(uid);
        (0..5).for_each(|_| _ = data.add_message(group, 2, "bot", "text"));
        data.read_positions.push((uid, group, 2, 2));
    }
    let source = FakeSource::start(data);
    let pass = || {
        let before = server.metric("http_requests_total");
        ImportProcess::start(&source, &server.http(), &dir, &[]).assert_exit(0, &["Expected downtime"]);
        server.metric("http_requests_total") - before
    };
    let first = pass();
    // Change 1% of each kind of data. Each new message goes to a different group.
    (0..10).for_each(|n| _ = source.data().add_message(name("g", n), 2, "bot", "new"));
    for n in [0, 100] {
        source.data().devices[n].2 = "new";
        source.data().read_positions[n + 1].3 = 20;
    }
    source.data().channel("g49", 2).lists.get_mut("subscribers").expect("a list").drain(2..);
    let last = pass();
    assert!(last * 10 <= first, "the first pass made {first} requests, and the final pass {last}");
    assert_same_messages(&source, &server.api());
    assert_eq!(login_refusal(&server, "u100", 0, "new"), None);
    let unread =
        |uid| column(&server.api().post("/conversation/sync", &json!({"uid": uid, "msg_count": 1})).json(), "unread");
    assert_eq!(["u0", "u1", "u199"].map(unread), [json!([19]), json!([1]), json!([])]);
}

#[test]
fn state_file_of_another_target_is_rejected() {
    let (source, dir) = (FakeSource::start(groups_of_two(&["g"])), TempDir::new());
    let (first, second) = (Server::start(options()), Server::start(options()));
    ImportProcess::start(&source, &first.http(), &dir, &[]).assert_exit(0, &[]);
    ImportProcess::start(&source, &second.http(), &dir, &[]).assert_exit(1, &["pass a different --state"]);
}

#[test]
fn member_who_is_removed_and_added_again_keeps_the_read_position() {
    let (source, dir, server) = (FakeSource::start(groups_of_two(&["g"])), TempDir::new(), Server::start(options()));
    for (members, expected) in [(vec!["ann", "bob"], 1), (vec![], 0), (vec!["ann", "bob"], 1)] {
        source.data().channel("g", 2).lists.insert("subscribers", members);
        ImportProcess::start(&source, &server.http(), &dir, &[]).assert_exit(0, &[]);
        assert_eq!(conversations(&server.api(), "bob"), json!(vec![json!(["g", 3, [3, 2, 1]]); expected]));
    }
}

#[test]
fn deleted_conversations_stay_deleted() {
    let mut data = groups_of_two(&["deleted", "kept", "revived"]);
    data.add_message("ann@bob", 1, "ann", "text");
    data.add_message("____system@bob", 1, "", "text");
    data.read_positions.extend([("bob", "ann@bob", 1, 0), ("bob", "____system@bob", 1, 0)]);
    data.deleted_to = [(("bob", "deleted"), 3), (("bob", "revived"), 2), (("bob", "ann@bob"), 1)].into();
    let (source, dir, server) = (FakeSource::start(data), TempDir::new(), Server::start(options()));
    ImportProcess::start(&source, &server.http(), &dir, &[]).assert_exit(0, &["does not cover: 1, for example"]);
    assert_eq!(
        conversations(&server.api(), "bob"),
        json!([["____system", 1, [1]], ["kept", 3, [3, 2, 1]], ["revived", 1, [3]]])
    );

    source.data().deleted_to.insert(("bob", "kept"), 3);
    source.data().add_message("deleted", 2, "ann", "text");
    ImportProcess::start(&source, &server.http(), &dir, &[]).assert_exit(0, &[]);
    assert_eq!(
        conversations(&server.api(), "bob"),
        json!([["____system", 1, [1]], ["deleted", 1, [4]], ["revived", 1, [3]]])
    );
}

#[test]
fn conversation_that_one_sync_omits_is_not_deleted() {
    let (source, dir, server) = (FakeSource::start(groups_of_two(&["g"])), TempDir::new(), Server::start(options()));
    let import = |empty_syncs: usize| {
        source.data().empty_syncs = empty_syncs;
        ImportProcess::start(&source, &server.http(), &dir, &[])
    };
    import(1).assert_exit(0, &[]);
    assert_eq!(conversations(&server.api(), "bob"), json!([["g", 3, [3, 2, 1]]]));
    // Two omissions count as a deletion. The next pass sees the messages again, and reports the difference.
    import(2).assert_exit(0, &[]);
    import(0).assert_exit(3, &["is 3 on the target server but 0 on the source"]);
}

#[test]
fn deletion_that_only_the_source_forgets_on_rejoining_is_reported() {
    let (source, dir, server) = (FakeSource::start(groups_of_two(&["g"])), TempDir::new(), Server::start(options()));
    for (members, deleted_to, code) in [(vec!["ann", "bob"], 3, 0), (vec!["ann"], 0, 0), (vec!["ann", "bob"], 0, 3)] {
        source.data().channel("g", 2).lists.insert("subscribers", members);
        source.data().deleted_to.insert(("bob", "g"), deleted_to);
        ImportProcess::start(&source, &server.http(), &dir, &[]).assert_exit(code, &[]);
    }
    assert_eq!(conversations(&server.api(), "bob"), json!([]));
}

#[test]
fn conversations_that_the_sync_does_not_cover_are_kept_and_reported() {
    for (rejects_sync, code, text) in [(false, 0, "does not cover: 1"), (true, 3, "users whose sync failed: 1")] {
        let mut data = groups_of_two(&["a", "b"]);
        (data.conversations_max, data.rejects_sync) = (Some(1), rejects_sync);
        let (source, dir, server) = (FakeSource::start(data), TempDir::new(), Server::start(options()));
        ImportProcess::start(&source, &server.http(), &dir, &[]).assert_exit(code, &[text]);
        assert_eq!(conversations(&server.api(), "bob"), json!([["a", 3, [3, 2, 1]], ["b", 3, [3, 2, 1]]]));
    }
}

#[test]
fn members_of_channels_named_like_dot_segments_are_copied() {
    let source = FakeSource::start(groups_of_two(&[".", ".."]));
    let (dir, server) = (TempDir::new(), Server::start(options()));
    ImportProcess::start(&source, &server.http(), &dir, &[]).assert_exit(0, &[]);
    assert_eq!(conversations(&server.api(), "bob").as_array().map(Vec::len), Some(2));
}

#[test]
fn unreadable_list_is_reported_and_the_rest_is_copied() {
    let mut data = groups_of_two(&["a/b", "g"]);
    data.channel("a/b", 2).lists.insert("allowlist", vec!["ann"]);
    data.devices.push(("org/cid".to_owned(), 0, "c"));
    data.channel("g", 2).lists.insert("subscribers", vec!["org/cid"]);
    data.read_positions.push(("org/cid", "g", 2, 2));
    let (source, dir, server) = (FakeSource::start(data), TempDir::new(), Server::start(options()));
    let (api, import) = (server.api(), || ImportProcess::start(&source, &server.http(), &dir, &[]));
    let missing = ["\"org/cid\": the deny list is missing", "\"a/b\" (type 2): members are missing", "above): 3."];
    import().assert_exit(3, &missing);
    assert_same_messages(&source, &api);
    assert_eq!(login_refusal(&server, "org/cid", 0, "c"), None);
    assert_eq!(conversations(&api, "org/cid"), json!([["g", 1, [3, 2, 1]]]));

    let members = json!({"channel_id": "a/b", "channel_type": 2, "subscribers": ["ann", "bob"]});
    assert_eq!(api.post("/channel/subscriber_add", &members).status, 200);
    import().assert_exit(3, &missing);
    assert_eq!(conversations(&api, "bob"), json!([["a/b", 3, [3, 2, 1]]]));
    // 13 is `NotInWhitelist`.
    assert_eq!(send(&api, "bob", "a/b", 2), (13, 0));
}

#[test]
fn private_lanes_stay_private() {
    let mut data = groups_of_two(&["g"]);
    let message = data.add_message("g", 2, "ann", "…");
    set_stream(message, "closed", "offer");
    let lane =
        json!({"event_key": "private notes", "status": "closed", "snapshot": {"kind": "text", "text": "margin"}});
    message["event_meta"]["events"].as_array_mut().expect("a list").push(lane);
    let (source, dir, server) = (FakeSource::start(data), TempDir::new(), Server::start(options()));
    ImportProcess::start(&source, &server.http(), &dir, &[]).assert_exit(0, &[]);
    for include_private in [0, 1] {
        let body =
            json!({"channel_id": "g", "channel_type": 2, "client_msg_no": "n4", "include_private": include_private});
        let events = server.api().post("/message/eventsync", &body).body;
        assert_eq!((events.contains("offer"), events.contains("margin")), (true, include_private == 1), "{events}");
    }
}
