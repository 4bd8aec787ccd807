//! Tests the console's listing and lookup routes, such as `/channels`, `/users` and `/message/locate`. They must return
//! the same results on a standalone node and on each node of a cluster.

use serde_json::{Value, json};
use wukong_tests::support::{Api, Cluster, Options, Server, TIMEOUT, wait_for};

const GROUPS: usize = 24;

/// Returns `field` of every item on all pages of `path`, or the response if it is an error.
fn read_all_pages(api: &Api, path: &str, field: &str) -> Value {
    let (mut values, mut next) = (Vec::new(), String::new());
    for _ in 0..100 {
        let page = api.get(&format!("{path}&after={next}")).json();
        let Some(items) = page["items"].as_array() else { return page };
        values.extend(items.iter().map(|item| item[field].clone()));
        next = page["next"].as_str().unwrap_or_default().to_owned();
        if next.is_empty() {
            return values.into();
        }
    }
    panic!("pagination of {path} does not end");
}

/// Polls `read` until it returns `expected`. Polling is needed because the results of these routes may be one second
/// out of date.
fn wait_for_value(expected: &Value, read: impl Fn() -> Value) {
    let mut last = Value::Null;
    wait_for(&expected.to_string(), TIMEOUT, || {
        let current = read();
        if current != *expected && current != last {
            println!("not yet: {current}");
        }
        last = current;
        (last == *expected).then_some(())
    });
}

/// Creates the test data and returns the ID of the second message in `g7`.
fn populate(api: &Api) -> String {
    let post = |path, body: Value| {
        let response = api.post(path, &body);
        assert_eq!(response.status, 200, "{path}: {response:?}");
        response.json()
    };
    let send = |to, kind, msg_no| {
        post(
            "/message/send",
            json!({
                "from_uid": "u1", "channel_id": to, "channel_type": kind, "client_msg_no": msg_no, "payload": "aGk=",
            }),
        )
    };
    for n in 0..GROUPS {
        post(
            "/channel",
            json!({"channel_id": format!("g{n}"), "channel_type": 2, "subscribers": ["u1", format!("u{n}")]}),
        );
    }
    post("/channel", json!({"channel_id": "g7", "channel_type": 4}));
    post("/channel/blacklist_add", json!({"channel_id": "u2", "channel_type": 1, "uids": ["u3"]}));
    api.set_token("u1", "a secret token", 1);
    api.set_token("loner", "a secret token", 0);
    // The next three messages are deleted, so lookups must not find them. The ids of the erased channel `gone` and the
    // erased user `eve` stay in the store, so listings still show these ids.
    send("g8", 2, "twice");
    post("/message/delete", json!({"channel_id": "g8", "channel_type": 2, "message_seqs": [1]}));
    post("/channel", json!({"channel_id": "gone", "channel_type": 2, "subscribers": ["u1", "eve"]}));
    send("gone", 2, "twice");
    send("eve", 1, "twice");
    post("/user/erase", json!({"uid": "eve"}));
    post("/channel/erase", json!({"channel_id": "gone", "channel_type": 2}));

    send("u1", 1, "twice");
    send("g7", 2, "twice");
    post("/conversations/clearUnread", json!({"uid": "u7", "channel_id": "g7", "channel_type": 2}));
    send("g7", 2, "12345")["data"]["message_id"].to_string()
}

/// Checks each route against the data that [`populate`] created. `id` is the message ID that it returned.
fn check_routes(api: &Api, id: &str) {
    let numbered = |prefix| (0..GROUPS).map(|n| format!("{prefix}{n}")).collect::<Vec<_>>();
    let (mut channels, mut users) = (numbered('g'), numbered('u'));
    // Listings put shorter ids first. `g7` appears twice, because it exists with two channel types.
    channels.insert(7, "g7".into());
    channels.extend(["gone", "u1@u1", "eve@u1"].map(String::from));
    users.insert(10, "eve".into());
    users.push("loner".into());
    for limit in [4, 100] {
        wait_for_value(&json!(channels), || read_all_pages(api, &format!("/channels?limit={limit}"), "channel_id"));
        wait_for_value(&json!(users), || read_all_pages(api, &format!("/users?limit={limit}"), "uid"));
    }
    wait_for_value(&json!(["u2", "u20", "u21", "u22", "u23"]), || {
        read_all_pages(api, "/users?prefix=u2&limit=1", "uid")
    });
    wait_for_value(&json!([2, 0]), || read_all_pages(api, "/channels?prefix=g7&limit=1", "last_seq"));

    let get = |path: &str| api.get(path).json();
    let location = json!({"channel_id": "g7", "channel_type": 2, "message_seq": 2, "message_idstr": id});
    for (lookup_id, items) in [(id, json!([location])), ("12345", json!([location])), ("1234", json!([]))] {
        wait_for_value(&json!({"items": items, "complete": true}), || get(&format!("/message/locate?id={lookup_id}")));
    }
    wait_for_value(&json!([1, 1]), || read_all_pages(api, "/message/locate?id=twice", "message_seq"));

    wait_for_value(&json!([{"device_flag": 1, "device_level": 0, "has_token": true}]), || get("/user/devices?uid=u1"));
    assert!(!api.get("/users").body.contains("secret"));
    for (query, expected) in [
        ("uid=u7&channel_id=g7&channel_type=2", json!([true, false, 1])),
        ("uid=u8&channel_id=g7&channel_type=2", json!([false, false, null])),
        ("uid=u3&channel_id=u2&channel_type=1", json!([false, true, null])),
    ] {
        wait_for_value(&expected, || {
            let membership = get(&format!("/user/membership?{query}"));
            json!([membership["subscriber"], membership["blacklisted"], membership["position"]["read_seq"]])
        });
    }
    for invalid_path in ["/channels?after=x".to_owned(), format!("/users?prefix={}", "x".repeat(2_000))] {
        assert_eq!(api.get(&invalid_path).status, 400);
    }
}

#[test]
fn single_node_serves_lists_and_lookups_without_exposing_tokens() {
    let server = Server::start(Options::default());
    check_routes(&server.api(), &populate(&server.api()));
}

#[test]
#[ignore = "slow: a variant of a node failure"]
fn every_node_serves_lists_and_lookups_even_with_one_node_down() {
    let mut cluster = Cluster::start(&Options::default());
    let id = populate(&cluster.nodes[0].api());
    cluster.nodes.iter().for_each(|node| check_routes(&node.api(), &id));
    cluster.nodes[0].kill9();
    check_routes(&cluster.nodes[1].api(), &id);
}
