//! Search in messages at the real server (docs/search.md): what is found, by whom, and that the index misses nothing.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;
use wukong_tests::server_binary;
use wukong_tests::support::{Api, Options, Server, TempDir, wait_for};

const ROUTE: &str = "/plugins/wk.plugin.search/usersearch";
const PATIENCE: Duration = Duration::from_secs(60);
const BUILT: &str = "the search index is built";
const NOTHING: [&str; 0] = [];

fn on() -> Options {
    Options::default().arg("--search").arg("--shards=2")
}

/// A server with the group `g` of ann, bob and cat.
fn start(options: Options) -> (Server, Api) {
    let server = Server::start(options);
    let api = server.api();
    in_group(&api, "/channel", json!({"subscribers": ["ann", "bob", "cat"]}));
    (server, api)
}

fn with(mut body: Value, more: Value) -> Value {
    let Value::Object(more) = more else { panic!("no object: {more}") };
    body.as_object_mut().expect("an object").extend(more);
    body
}

fn post(api: &Api, path: &str, body: &Value) -> Value {
    let answer = api.post(path, body);
    assert_eq!(answer.status, 200, "{path} {body}: {answer:?}");
    answer.json()
}

fn in_group(api: &Api, path: &str, more: Value) -> Value {
    post(api, path, &with(json!({"channel_id": "g", "channel_type": 2}), more))
}

fn payload(value: &Value) -> String {
    STANDARD.encode(value.to_string())
}

/// From ann to the group, unless `more` says otherwise.
fn say(api: &Api, no: &str, text: &str, more: Value) {
    let body =
        json!({"from_uid": "ann", "client_msg_no": no, "payload": payload(&json!({"type": 1, "content": text}))});
    assert_eq!(in_group(api, "/message/send", with(body, more))["status"], 200);
}

fn status_when(api: &Api, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    wait_for(what, PATIENCE, || Some(api.get("/search/status").json()).filter(&holds))
}

fn indexed(api: &Api, count: usize) {
    status_when(api, "the index to have all", |s| {
        s["messages"] == count && s["rebuilding"] == false && s["waiting"] == 0
    });
}

fn ask(api: &Api, uid: &str, text: &str, more: Value) -> Value {
    post(api, ROUTE, &with(json!({"uid": uid, "payload": {"content": text, "name": text}, "limit": 1000}), more))
}

fn numbers(answer: &Value) -> Vec<String> {
    let all = answer["messages"].as_array().expect("a list");
    all.iter().map(|message| message["client_msg_no"].as_str().expect("a text").to_owned()).collect()
}

/// The total must not tell of more than is shown.
fn find_with(api: &Api, uid: &str, text: &str, more: Value) -> Vec<String> {
    let found = numbers(&ask(api, uid, text, more.clone()));
    assert_eq!(ask(api, uid, text, with(more, json!({"page": 2})))["total"], found.len(), "{uid}, {text}");
    found
}

fn find(api: &Api, uid: &str, text: &str) -> Vec<String> {
    find_with(api, uid, text, json!({}))
}

fn command(server: &Server, action: &str) -> (bool, String) {
    let out =
        Command::new(server_binary()).args(["search", action, "--http", &server.http()]).output().expect("it runs");
    (out.status.success(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
}

#[test]
fn words_are_found_in_every_script_and_are_never_syntax() {
    let (_server, api) = start(on());
    let texts = [
        ("en", "The Meeting is NOT near Zürich"),
        ("zh", "明天在北京大学开会，带上iPhone15"),
        ("apart", "东北，京剧"),
        ("ja", "東京でラーメンを食べた"),
        ("ko", "내일 서울에서 만나요"),
        ("ru", "Привет, мир 🎉"),
    ];
    texts.iter().for_each(|(no, text)| say(&api, no, text, json!({})));
    say(&api, "plain", "", json!({"payload": STANDARD.encode("no JSON at the meeting")}));
    say(&api, "binary", "", json!({"payload": STANDARD.encode(b"meeting \xff\x00")}));
    say(&api, "command", "meeting", json!({"header": {"sync_once": 1}}));
    indexed(&api, 8);
    for (text, right) in [
        ("MEETING", "plain en"),
        ("meet", "plain en"),
        ("mee", ""),
        ("ZÜRICH meeting", "en"),
        ("meeting paris", ""),
        ("京", "ja apart zh"),
        ("北京", "zh"),
        ("京北", ""),
        ("在北京大学开会", "zh"),
        ("开会 明天", "zh"),
        ("带上ｉｐｈｏｎｅ", "zh"),
        ("ラーメン", "ja"),
        ("서울", "ko"),
        ("привет", "ru"),
        ("🎉", "ru"),
        ("meeting NOT near", "en"),
        ("meeting OR 北京", ""),
        ("NEAR(\"meeting\0 ^is*", "en"),
        ("\"*:-()", ""),
    ] {
        assert_eq!(find(&api, "bob", text).join(" "), right, "{text}");
    }
}

#[test]
fn filters_pages_and_highlights_are_those_of_the_plugin() {
    let (_server, api) = start(on());
    let file = json!({"type": 8, "name": "plan.pdf", "about": {"title": "budget"}});
    say(&api, "text", "<b>Plan</b> 去北京吧", json!({"topic": "work"}));
    say(&api, "file", "", json!({"from_uid": "cat", "payload": payload(&file)}));
    say(&api, "chat", "my plan", json!({"channel_id": "bob", "channel_type": 1}));
    indexed(&api, 3);
    let all = ask(&api, "bob", "plan", json!({}));
    assert_eq!(all["messages"][0]["channel_id"], "ann", "a chat goes by the other one");
    let time = |at: usize| all["messages"][at]["timestamp"].as_i64().expect("seconds");
    for (more, right) in [
        (json!({"payload_types": [8, 9]}), "file"),
        (json!({"payload_types": [1], "payload": {"content": " "}}), "chat text"),
        (json!({"payload": null, "keyword": "北京"}), "text"),
        (json!({"payload": null}), "chat file text"),
        (json!({"payload": {"name": "plan"}}), "file"),
        (json!({"payload": {"about.title": "budget"}}), "file"),
        (json!({"from_uid": "ann"}), "chat text"),
        (json!({"topic": "work"}), "text"),
        (json!({"channel_id": "ann", "channel_type": 1}), "chat"),
        (json!({"channel_id": "g", "channel_type": 2}), "file text"),
        (json!({"start_time": time(2), "end_time": time(0)}), "chat file text"),
        (json!({"start_time": time(0) + 1}), ""),
        (json!({"end_time": time(2) - 1}), ""),
    ] {
        assert_eq!(find_with(&api, "bob", "plan", more.clone()).join(" "), right, "{more}");
    }
    for (keyword, content_type, right) in [("北京", 0, "text"), ("", 8, "file")] {
        let list =
            in_group(&api, "/message/search", json!({"uid": "bob", "keyword": keyword, "content_type": content_type}));
        assert_eq!(numbers(&json!({"messages": list})), [right]);
    }
    let page = ask(&api, "bob", "plan", json!({"limit": 2, "page": 2}));
    assert_eq!(json!([numbers(&page), page["total"], page["limit"], page["page"]]), json!([["text"], 3, 2, 2]));

    let marked =
        &ask(&api, "bob", "北京 plan", json!({"highlights": ["payload.content", "payload.name"]}))["messages"][0];
    let html = "&lt;b&gt;<mark>Plan</mark>&lt;/b&gt; 去<mark>北京</mark>吧";
    assert_eq!(marked["payload"], payload(&json!({"type": 1, "content": html})));
    assert_eq!(marked["payload_json"], json!({"type": 1, "content": "<b>Plan</b> 去北京吧"}).to_string());

    for (more, told) in [
        (json!({"uid": ""}), "uid"),
        (json!({"page": i64::MAX}), "end_time"),
        (json!({"channel_id": "g"}), "channel_type"),
        (json!({"channel_id": "ann@cat", "channel_type": 1}), "channel_id"),
        (json!({"payload": {"content": "x".repeat(129)}}), "128 characters"),
    ] {
        let answer = api.post(ROUTE, &with(json!({"uid": "bob"}), more));
        assert!(answer.status == 400 && answer.body.contains(told), "{answer:?}");
    }
}

#[test]
fn highlights_escape_every_string_of_a_member_and_leave_the_rest() {
    let (_server, api) = start(on());
    let sent = r#"{"n":1e999,"content":["\u003ci> plan",{"<":"\"}"},">"],"u":"<\ud800","type":1,"content":"&"}"#;
    let html = r#"{"n":1e999,"content":["&lt;i&gt; <mark>plan</mark>",{"&lt;":"&#34;}"},"&gt;"],"u":"<\ud800","type":1,"content":"&amp;"}"#;
    say(&api, "odd", "", json!({"payload": STANDARD.encode(sent)}));
    indexed(&api, 1);
    for path in ["payload.content", "content"] {
        let answer = ask(&api, "bob", "plan", json!({"highlights": [path], "payload_types": [1]}));
        assert_eq!(answer["messages"][0]["payload"], STANDARD.encode(html));
    }
}

#[test]
fn the_newest_come_first_whatever_their_ids_are() {
    let (_server, api) = start(Options::default().arg("--search").arg("--shards=4"));
    // The blocks of ids that the shards have reserved grow old.
    std::thread::sleep(Duration::from_millis(2_100));
    for n in 0..24 {
        let chat = json!({"from_uid": format!("u{}", n / 2), "channel_id": "dan", "channel_type": 1});
        say(&api, &n.to_string(), "hi", chat);
        // Each in a millisecond of its own.
        std::thread::sleep(Duration::from_millis(2));
    }
    // Many in the same one.
    std::thread::scope(|scope| {
        for (from, api) in (0..8).map(|n| (format!("u{n}"), &api)) {
            scope
                .spawn(move || (0..10).for_each(|n| say(api, &format!("{from}-{n}"), "hi", json!({"from_uid": from}))));
        }
    });
    indexed(&api, 104);
    let each = |uid: &str, name: &str| -> Vec<u64> {
        let answer = ask(&api, uid, "hi", json!({}));
        answer["messages"].as_array().into_iter().flatten().filter_map(|m| m[name].as_u64()).collect()
    };
    assert_eq!(find(&api, "dan", "hi"), Vec::from_iter((0..24).rev().map(|n| n.to_string())));
    assert_eq!(each("bob", "message_seq"), Vec::from_iter((1..=80).rev()));
    assert!(!each("dan", "message_id").iter().rev().is_sorted(), "ids would have given another order");
}

#[test]
fn a_user_finds_what_they_may_read_now() {
    let (mut server, api) = start(on());
    say(&api, "old", "secret", json!({}));
    say(&api, "chat", "secret", json!({"channel_id": "bob", "channel_type": 1}));
    indexed(&api, 2);
    assert_eq!(find(&api, "bob", "secret"), ["chat", "old"]);
    assert_eq!(find(&api, "cat", "secret"), ["old"]);

    in_group(&api, "/conversations/clearUnread", json!({"uid": "dan"}));
    assert_eq!(find(&api, "dan", "secret"), NOTHING, "a cursor makes no member");
    assert_eq!(find_with(&api, "dan", "secret", json!({"channel_id": "g", "channel_type": 2})), NOTHING);
    in_group(&api, "/channel/subscriber_add", json!({"subscribers": ["dan"]}));
    assert_eq!(find(&api, "dan", "secret"), ["old"]);
    in_group(&api, "/channel/subscriber_remove", json!({"subscribers": ["dan"]}));
    assert_eq!(find(&api, "dan", "secret"), NOTHING);
    in_group(&api, "/channel/blacklist_add", json!({"uids": ["cat"]}));
    assert_eq!(find(&api, "cat", "secret"), NOTHING);
    in_group(&api, "/channel/subscriber_remove", json!({"subscribers": ["cat"]}));
    in_group(&api, "/channel/subscriber_add", json!({"subscribers": ["cat"]}));
    assert_eq!(find(&api, "cat", "secret"), ["old"], "the later change counts (semantics 6.2.7)");
    in_group(&api, "/channel/subscriber_remove", json!({"subscribers": ["cat"]}));
    assert_eq!(find(&api, "cat", "secret"), NOTHING);

    in_group(&api, "/conversations/delete", json!({"uid": "bob"}));
    say(&api, "new", "secret", json!({"expire": 3600}));
    say(&api, "brief", "secret", json!({"expire": 2}));
    wait_for("a lifetime to end", PATIENCE, || (server.api().log("ann", "g", 2, 1).len() == 2).then_some(()));
    wait_for("the new one", PATIENCE, || (numbers(&ask(&api, "ann", "secret", json!({}))).len() == 3).then_some(()));
    assert_eq!(find(&api, "bob", "secret"), ["new", "chat"]);
    assert_eq!(find(&api, "ann", "secret"), ["new", "chat", "old"]);
    // A start takes out what has expired.
    server.sigterm();
    server.launch();
    indexed(&api, 3);
}

#[test]
fn a_message_for_some_members_is_found_by_them_alone() {
    let (_server, api) = start(on());
    say(&api, "some", "surprise", json!({"subscribers": ["bob"], "is_stream": 1}));
    indexed(&api, 1);
    stream(&api, "some", "main", "", "party");
    wait_for("the text of the stream", PATIENCE, || numbers(&ask(&api, "bob", "party", json!({}))).pop());
    for text in ["surprise", "party"] {
        assert_eq!(["ann", "bob", "cat"].map(|uid| find(&api, uid, text).len()), [1, 1, 0]);
    }
}

/// A whole lane.
fn stream(api: &Api, no: &str, key: &str, visibility: &str, text: &str) {
    for (kind, payload) in [("stream.delta", json!({"kind": "text", "delta": text})), ("stream.close", json!({}))] {
        let event =
            json!({"from_uid": "ann", "client_msg_no": no, "event_id": format!("{key}-{kind}"), "event_type": kind});
        in_group(
            api,
            "/message/event",
            with(event, json!({"event_key": key, "visibility": visibility, "payload": payload})),
        );
    }
}

#[test]
fn the_finished_text_of_a_stream_is_found_and_outlasts_a_rebuild() {
    let (server, api) = start(on());
    say(&api, "answer", "wait", json!({"is_stream": 1}));
    indexed(&api, 1);
    stream(&api, "answer", "thoughts", "private", "doubt");
    stream(&api, "answer", "main", "", "It is Canberra");
    wait_for("the text of the stream", PATIENCE, || numbers(&ask(&api, "bob", "canberra", json!({}))).pop());
    let check = || {
        let answer = ask(&api, "bob", "wait canberra", json!({}));
        assert_eq!(answer["messages"][0]["stream_data"], STANDARD.encode("It is Canberra"));
        assert!(answer["total"] == 1 && !answer.to_string().contains("doubt"), "{answer}");
        assert_eq!(find(&api, "bob", "doubt"), NOTHING);
    };
    check();
    let (fine, said) = command(&server, "rebuild");
    assert!(fine && said.contains("ready: 1 messages"), "{said}");
    check();
}

/// Ann writes to so many people.
fn spread(api: &Api, people: usize) {
    let to: Vec<String> = (0..people).map(|n| format!("u{n}")).collect();
    post(
        api,
        "/message/sendbatch",
        &json!({"from_uid": "ann", "subscribers": to, "payload": STANDARD.encode("hello")}),
    );
}

#[test]
fn crashes_lose_nothing_while_it_is_fed_or_rebuilt() {
    let (mut server, api) = start(on());
    indexed(&api, 0);
    for round in 0..4 {
        spread(&api, 150);
        if round >= 2 {
            status_when(&api, "some of them", |s| s["messages"].as_u64() > Some(150 * round));
        }
        server.restart();
    }
    indexed(&api, 600);
    let all = find(&api, "ann", "hello");
    assert_eq!((all.len(), server.log().matches(BUILT).count()), (600, 1));

    post(&api, "/search/rebuild", &json!({}));
    for slots in [0, 10, 40, 64] {
        status_when(&api, "progress", |s| s["slots_done"].as_u64() >= Some(slots));
        server.restart();
    }
    assert_eq!(status_when(&api, "the end", |s| s["rebuilding"] == false)["messages"], 600);
    assert_eq!(find(&api, "ann", "hello"), all);
    assert!(server.log().matches(BUILT).count() <= 2, "it goes on, and does not begin again");
}

#[test]
fn it_costs_nothing_while_off_and_catches_up_when_on() {
    let folder = TempDir::new();
    let config = folder.path().join("wukongim.yaml");
    let switch = |on: bool| fs::write(&config, format!("search:\n  on: {on}\n")).expect("written");
    switch(false);
    let (mut server, api) = start(Options::default().arg("--config").arg(&config));
    assert!(!server.data_dir().join("search").exists());
    let (fine, said) = command(&server, "status");
    assert!(!fine && said.contains("--search"), "{said}");
    let refused = api.post(ROUTE, &json!({"uid": "ann"}));
    assert!(refused.json()["status"] == 404 && refused.body.contains("--search"), "{refused:?}");
    for (sent, on) in (1..).zip([true, false, true]) {
        say(&api, &format!("m{sent}"), "hello", json!({}));
        assert!(server.sigterm().success());
        switch(on);
        server.launch();
        if on {
            indexed(&api, sent);
        }
    }
    assert_eq!(find(&api, "bob", "hello"), ["m3", "m2", "m1"]);
}

#[test]
fn an_index_that_is_missing_or_damaged_is_rebuilt() {
    let (mut server, api) = start(on());
    spread(&api, 20);
    indexed(&api, 20);
    let folder = server.data_dir().join("search");
    // With its first two pages the index opens, and the damage shows in a query.
    for whole in [None, Some(0), Some(2 * 4096)] {
        server.sigterm();
        let mut bytes = fs::read(folder.join("index.db")).expect("the index");
        fs::remove_dir_all(&folder).expect("removed");
        if let Some(whole) = whole {
            bytes.iter_mut().skip(whole).for_each(|byte| *byte = 0xA5);
            fs::create_dir(&folder).and_then(|()| fs::write(folder.join("index.db"), bytes)).expect("written");
        }
        server.launch();
        wait_for("all to be found", PATIENCE, || {
            (api.post(ROUTE, &json!({"uid": "ann"})).json()["total"] == 20).then_some(())
        });
        indexed(&api, 20);
        for path in fs::read_dir(&folder).expect("a folder").flatten().map(|file| file.path()).chain([folder.clone()]) {
            assert_eq!(fs::metadata(&path).expect("a file").permissions().mode() & 0o077, 0, "{}", path.display());
        }
    }
    assert!(server.log().contains("because it is damaged"));
}

#[test]
fn troubles_of_the_disk_only_make_the_index_wait() {
    let said = TempDir::new();
    let free = said.path().join("free");
    let (mut server, api) = start(on().arg("--test-free-space-file").arg(&free));
    server.sigterm();
    let folder = server.data_dir().join("search");
    fs::remove_dir_all(&folder).and_then(|()| fs::write(&folder, "in the way")).expect("replaced");
    server.launch();
    say(&api, "m", "hello", json!({}));
    status_when(&api, "the cause", |s| s["error"].as_str().is_some_and(|error| error.contains("cannot be used")));
    assert_eq!(api.post(ROUTE, &json!({"uid": "bob"})).status, 503);
    fs::remove_file(&folder).expect("removed");
    indexed(&api, 1);

    fs::write(&free, "1000").expect("written");
    server.restart();
    let (fine, said) = command(&server, "rebuild");
    assert!(!fine && said.contains("nearly full"), "{said}");
    assert_eq!(find(&api, "bob", "hello"), ["m"]);
}
