//! Tests message search against a real server (docs/guide/search.md): matching, access control, and the completeness of
//! the index.

mod deletion;
mod edits;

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
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
const INDEX_BUILD_STARTED_LOG: &str = "building the search index";
const NO_RESULTS: [&str; 0] = [];

fn search_options() -> Options {
    Options::default().arg("--search").arg("--shards=2")
}

/// Starts a server and creates the group `g` with the members ann, bob and cat.
fn start(options: Options) -> (Server, Api) {
    let server = Server::start(options);
    let api = server.api();
    post_to_group(&api, "/channel", json!({"subscribers": ["ann", "bob", "cat"]}));
    (server, api)
}

fn merge_json(mut body: Value, extra: Value) -> Value {
    let Value::Object(extra) = extra else { panic!("expected a JSON object, got {extra}") };
    body.as_object_mut().expect("expected an object").extend(extra);
    body
}

fn post_ok(api: &Api, path: &str, body: &Value) -> Value {
    let response = api.post(path, body);
    assert_eq!(response.status, 200, "{path} {body}: {response:?}");
    response.json()
}

fn post_to_group(api: &Api, path: &str, extra: Value) -> Value {
    post_ok(api, path, &merge_json(json!({"channel_id": "g", "channel_type": 2}), extra))
}

fn encode_payload(value: &Value) -> String {
    STANDARD.encode(value.to_string())
}

/// Sends a text message from ann to the group `g`. The fields of `extra` override these defaults.
fn send_text(api: &Api, msg_no: &str, text: &str, extra: Value) {
    let payload = encode_payload(&json!({"type": 1, "content": text}));
    let body = json!({"from_uid": "ann", "client_msg_no": msg_no, "payload": payload});
    assert_eq!(post_to_group(api, "/message/send", merge_json(body, extra))["status"], 200);
}

fn wait_for_status(api: &Api, description: &str, condition: impl Fn(&Value) -> bool) -> Value {
    wait_for(description, SEARCH_TIMEOUT, || Some(api.get("/search/status").json()).filter(&condition))
}

fn wait_until_indexed(api: &Api, count: usize) {
    wait_for_status(api, "all messages to be indexed", |s| {
        s["messages"] == count && s["rebuilding"] == false && s["waiting"] == 0
    });
}

fn search(api: &Api, uid: &str, text: &str, extra: Value) -> Value {
    post_ok(
        api,
        ROUTE,
        &merge_json(json!({"uid": uid, "payload": {"content": text, "name": text}, "limit": 1000}), extra),
    )
}

fn msg_nos(response: &Value) -> Vec<String> {
    let messages = response["messages"].as_array().expect("expected an array");
    messages.iter().map(|message| message["client_msg_no"].as_str().expect("expected a string").to_owned()).collect()
}

/// Returns the `client_msg_no` of each match. Also asserts that `total` equals the number of matches, so that it does
/// not reveal messages that the user cannot see.
fn find_with(api: &Api, uid: &str, text: &str, extra: Value) -> Vec<String> {
    let found = msg_nos(&search(api, uid, text, extra.clone()));
    assert_eq!(search(api, uid, text, merge_json(extra, json!({"page": 2})))["total"], found.len(), "{uid}, {text}");
    found
}

fn find(api: &Api, uid: &str, text: &str) -> Vec<String> {
    find_with(api, uid, text, json!({}))
}

fn run_search_command(server: &Server, action: &str) -> (bool, String) {
    let out = Command::new(server_binary())
        .args(["search", action, "--http", &server.http()])
        .output()
        .expect("failed to run the command");
    (out.status.success(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
}

#[test]
fn search_matches_all_languages_and_ignores_query_syntax() {
    let (_server, api) = start(search_options());
    let texts = [
        ("en", "The Meeting is NOT near Zürich"),
        ("zh", "明天在北京大学开会，带上iPhone15"),
        ("apart", "东北，京剧"),
        ("ja", "東京でラーメンを食べた"),
        ("ko", "내일 서울에서 만나요"),
        ("ru", "Привет, мир 🎉"),
        ("parts", "3月5日 ZX20417788 Vie\u{323}\u{302}t ｶﾗｵｹ 🇨🇳"),
    ];
    texts.iter().for_each(|(msg_no, text)| send_text(&api, msg_no, text, json!({})));
    send_text(&api, "plain", "", json!({"payload": STANDARD.encode("no JSON at the meeting")}));
    send_text(&api, "binary", "", json!({"payload": STANDARD.encode(b"meeting \xff\x00")}));
    send_text(&api, "command", "meeting", json!({"header": {"sync_once": 1}}));
    wait_until_indexed(&api, 9);
    for (text, expected) in [
        ("MEETING", "plain en"),
        ("meet", "plain en"),
        ("eti", "plain en"),
        ("zurich", "en"),
        ("4177 việt カラオケ 🇨🇳 3月5日", "parts"),
        ("5月3日", ""),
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
        ("NEAR( \"meeting\0 is*", "en"),
        ("\"*:-()", ""),
    ] {
        assert_eq!(find(&api, "bob", text).join(" "), expected, "{text}");
    }
}

#[test]
fn filters_paging_and_highlights_match_upstream_plugin() {
    let (_server, api) = start(search_options());
    let file = json!({"type": 8, "name": "plan.pdf", "about": {"title": "budget"}});
    send_text(&api, "text", "<b>Plan</b> 去北京吧", json!({"topic": "work"}));
    send_text(&api, "file", "", json!({"from_uid": "cat", "payload": encode_payload(&file)}));
    send_text(&api, "chat", "my plan", json!({"channel_id": "bob", "channel_type": 1}));
    wait_until_indexed(&api, 3);
    let response = search(&api, "bob", "plan", json!({}));
    assert_eq!(response["messages"][0]["channel_id"], "ann", "a person channel must be named after the other user");
    let timestamp = |index: usize| response["messages"][index]["timestamp"].as_i64().expect("missing timestamp");
    for (extra, expected) in [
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
        (json!({"start_time": timestamp(2), "end_time": timestamp(0)}), "chat file text"),
        (json!({"start_time": timestamp(0) + 1}), ""),
        (json!({"end_time": timestamp(2) - 1}), ""),
    ] {
        assert_eq!(find_with(&api, "bob", "plan", extra.clone()).join(" "), expected, "{extra}");
    }
    for (keyword, content_type, expected) in [("北京", 0, "text"), ("", 8, "file")] {
        let list = post_to_group(
            &api,
            "/message/search",
            json!({"uid": "bob", "keyword": keyword, "content_type": content_type}),
        );
        assert_eq!(msg_nos(&json!({"messages": list})), [expected]);
    }
    let page = search(&api, "bob", "plan", json!({"limit": 2, "page": 2}));
    assert_eq!(json!([msg_nos(&page), page["total"], page["limit"], page["page"]]), json!([["text"], 3, 2, 2]));

    let highlighted =
        &search(&api, "bob", "北京 plan", json!({"highlights": ["payload.content", "payload.name"]}))["messages"][0];
    let html = "&lt;b&gt;<mark>Plan</mark>&lt;/b&gt; 去<mark>北京</mark>吧";
    assert_eq!(highlighted["payload"], encode_payload(&json!({"type": 1, "content": html})));
    assert_eq!(highlighted["payload_json"], json!({"type": 1, "content": "<b>Plan</b> 去北京吧"}).to_string());

    for (extra, expected_error) in [
        (json!({"uid": ""}), "uid"),
        (json!({"page": i64::MAX}), "end_time"),
        (json!({"channel_id": "g"}), "channel_type"),
        (json!({"channel_id": "ann@cat", "channel_type": 1}), "channel_id"),
        (json!({"payload": {"content": "x".repeat(129)}}), "128 characters"),
    ] {
        let response = api.post(ROUTE, &merge_json(json!({"uid": "bob"}), extra));
        assert!(response.status == 400 && response.body.contains(expected_error), "{response:?}");
    }
}

#[test]
fn highlight_escapes_all_strings_of_selected_field_only() {
    let (_server, api) = start(search_options());
    let sent = r#"{"n":1e999,"content":["\u003ci> plan",{"<":"\"}"},">"],"u":"<\ud800","type":1,"content":"&"}"#;
    let html = concat!(
        r#"{"n":1e999,"content":["&lt;i&gt; <mark>plan</mark>",{"&lt;":"&#34;}"},"&gt;"],"#,
        r#""u":"<\ud800","type":1,"content":"&amp;"}"#
    );
    send_text(&api, "odd", "", json!({"payload": STANDARD.encode(sent)}));
    wait_until_indexed(&api, 1);
    for path in ["payload.content", "content"] {
        let response = search(&api, "bob", "plan", json!({"highlights": [path], "payload_types": [1]}));
        assert_eq!(response["messages"][0]["payload"], STANDARD.encode(html));
    }
}

#[test]
fn results_are_newest_first() {
    let (_server, api) = start(Options::default().arg("--search").arg("--shards=4"));
    for n in 0..24 {
        let chat = json!({"from_uid": format!("u{}", n / 2), "channel_id": "dan", "channel_type": 1});
        send_text(&api, &n.to_string(), "hi", chat);
        // Give each message a different timestamp in milliseconds.
        std::thread::sleep(Duration::from_millis(2));
    }
    // Then send concurrently, so that many messages get the same timestamp.
    std::thread::scope(|scope| {
        for (from, api) in (0..8).map(|n| (format!("u{n}"), &api)) {
            scope.spawn(move || {
                (0..10).for_each(|n| send_text(api, &format!("{from}-{n}"), "hi", json!({"from_uid": from})))
            });
        }
    });
    wait_until_indexed(&api, 104);
    let field_values = |uid: &str, name: &str| -> Vec<u64> {
        let response = search(&api, uid, "hi", json!({}));
        response["messages"].as_array().into_iter().flatten().filter_map(|m| m[name].as_u64()).collect()
    };
    assert_eq!(find(&api, "dan", "hi"), Vec::from_iter((0..24).rev().map(|n| n.to_string())));
    assert_eq!(field_values("bob", "message_seq"), Vec::from_iter((1..=80).rev()));
}

#[test]
fn user_finds_only_currently_readable_messages() {
    let (server, api) = start(search_options());
    send_text(&api, "old", "secret", json!({}));
    send_text(&api, "chat", "secret", json!({"channel_id": "bob", "channel_type": 1}));
    wait_until_indexed(&api, 2);
    assert_eq!(find(&api, "bob", "secret"), ["chat", "old"]);
    assert_eq!(find(&api, "cat", "secret"), ["old"]);

    post_to_group(&api, "/conversations/clearUnread", json!({"uid": "dan"}));
    assert_eq!(find(&api, "dan", "secret"), NO_RESULTS, "a read cursor must not grant membership");
    assert_eq!(find_with(&api, "dan", "secret", json!({"channel_id": "g", "channel_type": 2})), NO_RESULTS);
    post_to_group(&api, "/channel/subscriber_add", json!({"subscribers": ["dan"]}));
    assert_eq!(find(&api, "dan", "secret"), ["old"]);
    post_to_group(&api, "/channel/subscriber_remove", json!({"subscribers": ["dan"]}));
    assert_eq!(find(&api, "dan", "secret"), NO_RESULTS);
    post_to_group(&api, "/channel/blacklist_add", json!({"uids": ["cat"]}));
    assert_eq!(find(&api, "cat", "secret"), ["old"], "the deny list only mutes");
    post_to_group(&api, "/channel/subscriber_remove", json!({"subscribers": ["cat"]}));
    post_to_group(&api, "/channel/subscriber_add", json!({"subscribers": ["cat"]}));
    assert_eq!(find(&api, "cat", "secret"), ["old"], "the later change must win (semantics 6.2.7)");
    post_to_group(&api, "/channel/subscriber_remove", json!({"subscribers": ["cat"]}));
    assert_eq!(find(&api, "cat", "secret"), NO_RESULTS);

    post_to_group(&api, "/conversations/delete", json!({"uid": "bob"}));
    send_text(&api, "new", "secret", json!({"expire": 3600}));
    send_text(&api, "brief", "secret", json!({"expire": 2}));
    wait_for("the short-lived message to expire", SEARCH_TIMEOUT, || {
        (server.api().channel_messages("ann", "g", 2, 1).len() == 2).then_some(())
    });
    wait_for("the new message to be indexed", SEARCH_TIMEOUT, || {
        (msg_nos(&search(&api, "ann", "secret", json!({}))).len() == 3).then_some(())
    });
    assert_eq!(find(&api, "bob", "secret"), ["new", "chat"]);
    assert_eq!(find(&api, "ann", "secret"), ["new", "chat", "old"]);
    // A retention pass deletes expired messages, which also removes them from the index.
    post_ok(&api, "/retention/run", &json!({}));
    wait_until_indexed(&api, 3);
}

/// An *audience* is a list of `subscribers` in the send request. It restricts a message to those members of the
/// channel.
#[test]
fn audience_message_is_found_only_by_audience_and_sender() {
    let (_server, api) = start(search_options());
    send_text(&api, "some", "surprise", json!({"subscribers": ["bob"], "is_stream": 1}));
    wait_until_indexed(&api, 1);
    stream_text(&api, "some", "main", "", "party");
    wait_for("the text of the stream", SEARCH_TIMEOUT, || msg_nos(&search(&api, "bob", "party", json!({}))).pop());
    for text in ["surprise", "party"] {
        assert_eq!(["ann", "bob", "cat"].map(|uid| find(&api, uid, text).len()), [1, 1, 0]);
    }
}

/// Streams `text` to the lane `key` of a message, and closes the lane.
fn stream_text(api: &Api, msg_no: &str, key: &str, visibility: &str, text: &str) {
    for (kind, payload) in [("stream.delta", json!({"kind": "text", "delta": text})), ("stream.close", json!({}))] {
        let event = json!({
            "from_uid": "ann", "client_msg_no": msg_no, "event_id": format!("{key}-{kind}"), "event_type": kind,
        });
        post_to_group(
            api,
            "/message/event",
            merge_json(event, json!({"event_key": key, "visibility": visibility, "payload": payload})),
        );
    }
}

#[test]
fn finished_stream_text_is_found_and_survives_rebuild() {
    let (server, api) = start(search_options());
    send_text(&api, "answer", "wait", json!({"is_stream": 1}));
    wait_until_indexed(&api, 1);
    stream_text(&api, "answer", "thoughts", "private", "doubt");
    stream_text(&api, "answer", "main", "", "It is Canberra");
    wait_for("the text of the stream", SEARCH_TIMEOUT, || msg_nos(&search(&api, "bob", "canberra", json!({}))).pop());
    let check = || {
        let response = search(&api, "bob", "wait canberra", json!({}));
        assert_eq!(response["messages"][0]["stream_data"], STANDARD.encode("It is Canberra"));
        assert!(response["total"] == 1 && !response.to_string().contains("doubt"), "{response}");
        assert_eq!(find(&api, "bob", "doubt"), NO_RESULTS);
    };
    check();
    let (success, output) = run_search_command(&server, "rebuild");
    assert!(success && output.contains("ready: 1 messages"), "{output}");
    check();
}

/// Sends one message from ann to each of `count` users.
fn send_to_users(api: &Api, count: usize) {
    let to: Vec<String> = (0..count).map(|n| format!("u{n}")).collect();
    post_ok(
        api,
        "/message/sendbatch",
        &json!({"from_uid": "ann", "subscribers": to, "payload": STANDARD.encode("hello")}),
    );
}

#[test]
fn crash_during_indexing_or_rebuild_loses_no_messages() {
    let (mut server, api) = start(search_options());
    wait_until_indexed(&api, 0);
    for round in 0..4 {
        send_to_users(&api, 150);
        if round >= 2 {
            wait_for_status(&api, "some of the messages to be indexed", |s| s["messages"].as_u64() > Some(150 * round));
        }
        server.restart();
    }
    wait_until_indexed(&api, 600);
    let all = find(&api, "ann", "hello");
    assert_eq!((all.len(), server.log().matches(INDEX_BUILD_STARTED_LOG).count()), (600, 1));

    post_ok(&api, "/search/rebuild", &json!({}));
    for slots in [0, 10, 40, 64] {
        wait_for_status(&api, "progress", |s| s["slots_done"].as_u64() >= Some(slots));
        server.restart();
    }
    assert_eq!(wait_for_status(&api, "the rebuild to finish", |s| s["rebuilding"] == false)["messages"], 600);
    assert_eq!(find(&api, "ann", "hello"), all);
    assert!(
        server.log().matches(INDEX_BUILD_STARTED_LOG).count() <= 2,
        "the rebuild must resume instead of starting again"
    );
}

#[test]
fn index_is_absent_when_disabled_and_catches_up_when_enabled() {
    let dir = TempDir::new();
    let config = dir.path().join("wukongim.yaml");
    let set_enabled =
        |enabled: bool| fs::write(&config, format!("search:\n  on: {enabled}\n")).expect("failed to write the file");
    set_enabled(false);
    let (mut server, api) = start(Options::default().arg("--config").arg(&config));
    assert!(!server.data_dir().join("search").exists());
    let (success, output) = run_search_command(&server, "status");
    assert!(!success && output.contains("--search"), "{output}");
    let refused = api.post(ROUTE, &json!({"uid": "ann"}));
    assert!(refused.json()["status"] == 404 && refused.body.contains("--search"), "{refused:?}");
    for (sent, enabled) in (1..).zip([true, false, true]) {
        send_text(&api, &format!("m{sent}"), "hello", json!({}));
        assert!(server.sigterm().success());
        set_enabled(enabled);
        server.launch();
        if enabled {
            wait_until_indexed(&api, sent);
        }
        assert_eq!(server.data_dir().join("search/index.db").exists(), enabled, "an unused index must be deleted");
    }
    assert_eq!(find(&api, "bob", "hello"), ["m3", "m2", "m1"]);
}

#[test]
fn missing_or_corrupt_index_is_rebuilt() {
    let (mut server, api) = start(search_options());
    send_to_users(&api, 20);
    wait_until_indexed(&api, 20);
    let index_dir = server.data_dir().join("search");
    // Three cases: the index is missing, it is completely overwritten, or its first two pages are intact. In the last
    // case the index opens normally, and only a query detects the corruption.
    for intact_bytes in [None, Some(0), Some(2 * 4096)] {
        server.sigterm();
        let mut bytes = fs::read(index_dir.join("index.db")).expect("failed to read the index");
        fs::remove_dir_all(&index_dir).expect("failed to remove the directory");
        if let Some(intact_bytes) = intact_bytes {
            bytes.iter_mut().skip(intact_bytes).for_each(|byte| *byte = 0xA5);
            fs::create_dir(&index_dir)
                .and_then(|()| fs::write(index_dir.join("index.db"), bytes))
                .expect("failed to write the file");
        }
        server.launch();
        wait_for("all messages to be found", SEARCH_TIMEOUT, || {
            (api.post(ROUTE, &json!({"uid": "ann"})).json()["total"] == 20).then_some(())
        });
        wait_until_indexed(&api, 20);
        for path in fs::read_dir(&index_dir)
            .expect("failed to read the directory")
            .flatten()
            .map(|file| file.path())
            .chain([index_dir.clone()])
        {
            assert_eq!(
                fs::metadata(&path).expect("failed to read the file's metadata").permissions().mode() & 0o077,
                0,
                "{}",
                path.display()
            );
        }
    }
    assert!(server.log().contains("reason=\"the index is corrupt\""));
}

#[test]
fn disk_errors_only_delay_indexing() {
    let temp_dir = TempDir::new();
    let free_space_file = temp_dir.path().join("free");
    let (mut server, api) = start(search_options().arg("--test-free-space-file").arg(&free_space_file));
    server.sigterm();
    let index_dir = server.data_dir().join("search");
    fs::remove_dir_all(&index_dir)
        .and_then(|()| fs::write(&index_dir, "in the way"))
        .expect("failed to replace the directory");
    server.launch();
    send_text(&api, "m", "hello", json!({}));
    wait_for_status(&api, "the index error in the status", |s| {
        s["error"].as_str().is_some_and(|error| error.contains("cannot be used"))
    });
    assert_eq!(api.post(ROUTE, &json!({"uid": "bob"})).status, 503);
    fs::remove_file(&index_dir).expect("failed to remove the file");
    wait_until_indexed(&api, 1);

    fs::write(&free_space_file, "1000").expect("failed to write the file");
    server.restart();
    let (success, output) = run_search_command(&server, "rebuild");
    assert!(!success && output.contains("nearly full"), "{output}");
    assert_eq!(find(&api, "bob", "hello"), ["m"]);
}
