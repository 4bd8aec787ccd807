//! The routes that look through the whole store give the same answers on one node and at each of three.

use serde_json::{Value, json};
use wukong_tests::support::{Api, Cluster, Options, Server, TIMEOUT, wait_for};

const GROUPS: usize = 24;

fn all(api: &Api, path: &str, name: &str) -> Value {
    let (mut found, mut next) = (Vec::new(), String::new());
    for _ in 0..100 {
        let page = api.get(&format!("{path}&after={next}")).json();
        let Some(items) = page["items"].as_array() else { return page };
        found.extend(items.iter().map(|item| item[name].clone()));
        next = page["next"].as_str().unwrap_or_default().to_owned();
        if next.is_empty() {
            return found.into();
        }
    }
    panic!("the pages of {path} do not end");
}

/// These routes may be a second behind.
fn becomes(expected: &Value, read: impl Fn() -> Value) {
    let mut last = Value::Null;
    wait_for(&expected.to_string(), TIMEOUT, || {
        let now = read();
        if now != *expected && now != last {
            println!("not yet: {now}");
        }
        last = now;
        (last == *expected).then_some(())
    });
}

/// Gives the id of the second message of `g7`.
fn fill(api: &Api) -> String {
    let post = |path, body: Value| {
        let answer = api.post(path, &body);
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        answer.json()
    };
    let send = |to, kind, no| {
        post(
            "/message/send",
            json!({"from_uid": "u1", "channel_id": to, "channel_type": kind, "client_msg_no": no, "payload": "aGk="}),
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
    // None of these messages may be found. The names stay in the store, and the lists do not hide that.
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

fn check(api: &Api, id: &str) {
    let numbered = |letter| (0..GROUPS).map(|n| format!("{letter}{n}")).collect::<Vec<_>>();
    let (mut channels, mut users) = (numbered('g'), numbered('u'));
    channels.insert(7, "g7".into());
    channels.extend(["gone", "u1@u1", "eve@u1"].map(String::from));
    users.insert(10, "eve".into());
    users.push("loner".into());
    for limit in [4, 100] {
        becomes(&json!(channels), || all(api, &format!("/channels?limit={limit}"), "channel_id"));
        becomes(&json!(users), || all(api, &format!("/users?limit={limit}"), "uid"));
    }
    becomes(&json!(["u2", "u20", "u21", "u22", "u23"]), || all(api, "/users?prefix=u2&limit=1", "uid"));
    becomes(&json!([2, 0]), || all(api, "/channels?prefix=g7&limit=1", "last_seq"));

    let get = |path: &str| api.get(path).json();
    let place = json!({"channel_id": "g7", "channel_type": 2, "message_seq": 2, "message_idstr": id});
    for (known, items) in [(id, json!([place])), ("12345", json!([place])), ("1234", json!([]))] {
        becomes(&json!({"items": items, "complete": true}), || get(&format!("/message/locate?id={known}")));
    }
    becomes(&json!([1, 1]), || all(api, "/message/locate?id=twice", "message_seq"));

    becomes(&json!([{"device_flag": 1, "device_level": 0, "has_token": true}]), || get("/user/devices?uid=u1"));
    assert!(!api.get("/users").body.contains("secret"));
    for (query, expected) in [
        ("uid=u7&channel_id=g7&channel_type=2", json!([true, false, 1])),
        ("uid=u8&channel_id=g7&channel_type=2", json!([false, false, null])),
        ("uid=u3&channel_id=u2&channel_type=1", json!([false, true, null])),
    ] {
        becomes(&expected, || {
            let found = get(&format!("/user/membership?{query}"));
            json!([found["subscriber"], found["blacklisted"], found["position"]["read_seq"]])
        });
    }
    for wrong in ["/channels?after=x".to_owned(), format!("/users?prefix={}", "x".repeat(2_000))] {
        assert_eq!(api.get(&wrong).status, 400);
    }
}

#[test]
fn one_node_lists_and_finds_everything_and_tells_no_token() {
    let server = Server::start(Options::default());
    check(&server.api(), &fill(&server.api()));
}

#[test]
fn each_of_three_nodes_does_and_so_do_two() {
    let mut cluster = Cluster::start(&Options::default());
    let id = fill(&cluster.nodes[0].api());
    cluster.nodes.iter().for_each(|node| check(&node.api(), &id));
    cluster.nodes[0].kill9();
    check(&cluster.nodes[1].api(), &id);
}
