//! Tests which webhook events are sent, their payloads, and the options that change them (backend-integration 1.1, 1.3,
//! 1.4, 1.7).
//!
//! A *command* is a message with the `sync_once` flag. The *audience* of a group message is the list of `subscribers`
//! to which its sender restricts it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use wukong_client::{Flags, ReasonCode};
use wukong_tests::support::hooks::*;

fn header(no_persist: u8, red_dot: u8, sync_once: u8) -> Value {
    json!({"no_persist": no_persist, "red_dot": red_dot, "sync_once": sync_once})
}

/// Checks that each message produces exactly the expected `msg.notify` and `msg.offline` items. An item is the JSON
/// object that describes one message in a webhook call.
struct PayloadVerifier {
    w: World,
    /// Number of `msg.notify` and `msg.offline` items expected so far.
    counts: [usize; 2],
}

impl PayloadVerifier {
    /// Waits for the webhook items of message `id` and compares all their fields.
    ///
    /// By default, the items must describe the first "hi" from `ann` to `bob`. `overrides` holds the fields that differ
    /// in both items. `event_overrides` holds further differences for `msg.notify` and `msg.offline`, in that order. An
    /// entry that is `Null` means that the message must not cause that event.
    fn expect_events(&mut self, id: i64, overrides: Value, event_overrides: [Value; 2]) {
        let defaults = json!({
            "header": header(0, 1, 0), "setting": 0,
            "message_id": id, "message_idstr": id.to_string(), "message_seq": 1,
            "from_uid": "ann", "channel_id": "bob", "channel_type": 1, "expire": 0, "payload": base64("hi"),
        });
        let event_defaults = [(NOTIFY, json!({})), (OFFLINE, json!({"to_uids": ["bob"], "source_id": 1001}))];
        for (((event, event_fields), changes), count) in
            event_defaults.into_iter().zip(event_overrides).zip(&mut self.counts)
        {
            if changes.is_null() {
                continue;
            }
            *count += 1;
            let mut actual = self.w.wait_for_items(event, *count).swap_remove(*count - 1);
            let timestamp = actual.as_object_mut().unwrap().remove("timestamp").unwrap().as_u64().unwrap();
            assert!(
                timestamp.abs_diff(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()) < 3_600,
                "expected the current time in seconds: {timestamp}"
            );
            assert_eq!(
                actual,
                with_fields(&with_fields(&with_fields(&defaults, overrides.clone()), event_fields), changes),
                "{event}"
            );
        }
    }

    /// Sends `request` through the API and calls [`Self::expect_events`]. The items must also repeat the fields of
    /// `request`.
    fn send_and_expect(&mut self, request: Value, overrides: Value, event_overrides: [Value; 2]) {
        let sent = self.w.send(request.clone());
        let mut overrides =
            with_fields(&with_fields(&request, overrides), json!({"client_msg_no": sent["client_msg_no"]}));
        overrides.as_object_mut().unwrap().retain(|name, _| name != "subscribers" && name != "is_stream");
        self.expect_events(sent["message_id"].as_i64().unwrap(), overrides, event_overrides);
    }
}

#[test]
fn notify_and_offline_payloads_match_field_by_field() {
    for transport in [HTTP, GRPC] {
        let mut verifier = PayloadVerifier { w: World::new(transport), counts: [0; 2] };
        let (same, none, with_channel_id) = (|| json!({}), || Value::Null, |id: &str| json!({"channel_id": id}));
        let group = || json!({"channel_id": "g", "channel_type": 2});
        verifier.w.create_group("g", &["ann", "bob"]);
        verifier.w.create_group("others", &["bob"]);

        let mut ann = verifier.w.connect("ann", 0);
        assert_ne!(send_text(&mut ann, "others", 2, Flags(0), "hi").reason, ReasonCode::SUCCESS);
        let overrides = json!({"header": header(0, 1, 0), "client_msg_no": "hi"});
        verifier.expect_events(
            send_text(&mut ann, "bob", 1, Flags::RED_DOT, "hi").message_id,
            overrides.clone(),
            [same(), same()],
        );
        verifier.expect_events(
            send_text(&mut ann, "g", 2, Flags::RED_DOT, "hi").message_id,
            with_fields(&overrides, group()),
            [same(), same()],
        );
        verifier.expect_events(
            send_text(&mut ann, "ann", 1, Flags::RED_DOT, "hi").message_id,
            overrides,
            [with_channel_id("ann@ann"), none()],
        );
        let command = with_fields(&group(), json!({"header": header(0, 0, 1)}));
        let id = send_text(&mut ann, "g", 2, Flags::SYNC_ONCE, "hi").message_id;
        verifier.expect_events(
            id,
            with_fields(&command, json!({"client_msg_no": "hi"})),
            [with_channel_id("g____cmd"), same()],
        );

        verifier.send_and_expect(command, json!({"message_seq": 2}), [with_channel_id("g____cmd"), same()]);
        let topic = with_fields(&group(), json!({"topic": "t1", "setting": 8, "expire": 3600}));
        verifier.send_and_expect(topic, json!({"message_seq": 2}), [same(), same()]);
        verifier.send_and_expect(json!({"header": header(1, 0, 0)}), json!({"message_seq": 0}), [none(), same()]);
        // For a command in a person channel, `msg.notify` names the channel after the second uid of the stored channel
        // ID (`uid1@uid2`), as upstream does. Here, that is the sender's uid.
        verifier.send_and_expect(json!({"header": header(0, 0, 1)}), same(), [with_channel_id("ann____cmd"), same()]);
        verifier.send_and_expect(json!({"from_uid": ""}), same(), [same(), json!({"from_uid": "____system"})]);
        let subscriber_command = |no_persist| {
            json!({
                "header": header(no_persist, 0, 1), "channel_id": "", "channel_type": 0, "subscribers": ["bob"],
            })
        };
        verifier.send_and_expect(
            subscriber_command(0),
            json!({"channel_id": "21748447695211092____cmd", "channel_type": 8}),
            [same(), same()],
        );
        verifier.send_and_expect(
            subscriber_command(1),
            json!({"channel_id": "systemcmdonline", "channel_type": 8, "message_seq": 0}),
            [none(), same()],
        );
        verifier.send_and_expect(
            json!({"is_stream": 1, "client_msg_no": "s"}),
            json!({"setting": 2, "message_seq": 2}),
            [same(), same()],
        );
        finish_stream(&verifier.w);
        verifier.send_and_expect(same(), json!({"message_seq": 3}), [same(), same()]);

        verifier.w.server.sigterm();
        assert_eq!([NOTIFY, OFFLINE].map(|event| verifier.w.wait_for_items(event, 0).len()), verifier.counts);
        assert!(verifier.w.calls("msg.stream").is_empty());
        assert!(
            verifier.w.calls(NOTIFY).iter().all(|c| c.body.is_array())
                && verifier.w.calls(OFFLINE).iter().all(|c| c.body.is_object())
        );
    }
}

/// Streams "hello, 世界" to the message with the `client_msg_no` "s", and closes the stream.
fn finish_stream(w: &World) {
    let delta = |text: &str| {
        json!({
            "event_id": text, "event_type": "stream.delta", "payload": {"kind": "text", "delta": text},
        })
    };
    for event in [delta("hello, "), delta("世界"), json!({"event_id": "end", "event_type": "stream.close"})] {
        w.post(
            "/message/event",
            with_fields(
                &event,
                json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "client_msg_no": "s"}),
            ),
        );
    }
}

#[test]
fn stream_end_event_contains_full_text() {
    let w = World::new(&format!("{GRPC} --webhook-stream-event"));
    let id = w.send(json!({"is_stream": 1, "client_msg_no": "s"}))["message_id"].take();
    finish_stream(&w);
    let expected = json!({
        "message_id": id, "message_idstr": id.to_string(), "client_msg_no": "s", "from_uid": "ann",
        "channel_id": "bob", "channel_type": 1, "event_key": "main", "stream_status": "closed",
        "text": "hello, 世界", "snapshot": {"kind": "text", "text": "hello, 世界"},
    });
    assert_eq!(w.wait_for_items("msg.stream", 1), [expected]);
}

#[test]
fn stream_end_event_contains_audience() {
    let w = World::new(&format!("{HTTP} --webhook-stream-event"));
    let message = json!({"channel_id": "g", "channel_type": 2, "client_msg_no": "s"});
    w.send(with_fields(&message, json!({"is_stream": 1, "subscribers": ["cid", "bob"]})));
    w.post("/message/event", with_fields(&message, json!({"event_id": "end", "event_type": "stream.close"})));
    assert_eq!(w.wait_for_items("msg.stream", 1)[0]["subscribers"], json!(["bob", "cid"]));
}

#[test]
fn online_status_reports_each_connect_and_disconnect() {
    let w = World::new(HTTP);
    let (app, web) = (w.connect("bob", 0), w.connect("bob", 1));
    let connz = w.server.api().get("/connz").json();
    let conn_id =
        |device: &str| &connz["connections"].as_array().unwrap().iter().find(|c| c["device"] == device).unwrap()["id"];
    drop(web);
    w.wait_for_items(STATUS, 3);
    drop(app);
    let (app, web) = (conn_id("APP"), conn_id("WEB"));
    // A status line has the form `uid-deviceFlag-online-connId-connectionsOfThatFlag-connectionsOfTheUser`.
    let lines = format!("bob-0-1-{app}-1-1 bob-1-1-{web}-1-2 bob-1-0-{web}-0-1 bob-0-0-{app}-0-0");
    assert_eq!(w.wait_for_items(STATUS, 4), lines.split(' ').collect::<Vec<_>>());
}

#[test]
fn offline_recipients_depend_on_device_level_and_options() {
    for (options, expected_uids, expected_devices) in [
        ("", vec!["away", "phone", "web"], Value::Null),
        ("--token-auth --webhook-online-devices", vec!["away", "web"], json!({"web": [1]})),
        ("--webhook-any-connection-is-online", vec!["away"], Value::Null),
    ] {
        let w = World::new(&format!("{HTTP} --shards=1 {options}"));
        w.create_group("g", &["ann", "away", "phone", "web"]);
        let _connections = [("phone", 0, 1), ("web", 1, 0)].map(|(uid, flag, level)| {
            w.post("/user/token", json!({"uid": uid, "token": "key", "device_flag": flag, "device_level": level}));
            w.connect(uid, flag)
        });
        w.send(json!({"channel_id": "g", "channel_type": 2}));
        let item = w.wait_for_items(OFFLINE, 1).remove(0);
        let mut uids: Vec<&str> = item["to_uids"].as_array().unwrap().iter().map(text).collect();
        uids.sort_unstable();
        assert_eq!((uids, &item["online_devices"]), (expected_uids, &expected_devices), "{options}");
    }
}

#[test]
fn compressed_offline_list_contains_all_recipients() {
    let w = World::new(&format!("{HTTP} --webhook-compress-above=1"));
    w.send(json!({}));
    assert_eq!(w.wait_for_items(OFFLINE, 1)[0]["to_uids"], json!(["bob"]));
    let members: Vec<String> = (0..1_300).map(|n| format!("u{n:04}")).collect();
    w.create_group("g", &members.iter().map(String::as_str).collect::<Vec<_>>());
    w.send(json!({"channel_id": "g", "channel_type": 2}));
    let (mut all_uids, mut calls) = (Vec::new(), 1);
    while all_uids.len() < members.len() {
        let item = w.wait_for_items(OFFLINE, calls + 1).remove(calls);
        assert_eq!((&item["to_uids"], &item["compress"]), (&json!([]), &json!("gzip")));
        let gzip = STANDARD.decode(text(&item["compress_to_uids"])).unwrap();
        let uids: Vec<String> = serde_json::from_reader(flate2::read::GzDecoder::new(&gzip[..])).unwrap();
        // The limit is `OFFLINE_RECIPIENTS_MAX`.
        assert!(uids.len() <= 512);
        all_uids.extend(uids);
        calls += 1;
    }
    all_uids.sort();
    assert_eq!(all_uids, members);
}

#[test]
fn skip_commands_omits_all_but_call_invitations() {
    let mut w = World::new(&format!("{GRPC} --webhook-skip-commands"));
    for (cmd, no_persist) in [("typing", 1), ("channelUpdate", 0), ("room.invoke", 0), ("rtc.p2p.invoke", 1)] {
        let payload = base64(&json!({"type": 99, "cmd": cmd}).to_string());
        w.send(json!({"header": header(no_persist, 0, 1), "client_msg_no": cmd, "payload": payload}));
    }
    w.send(json!({"client_msg_no": "text"}));
    w.wait_for_items(NOTIFY, 2);
    w.wait_for_items(OFFLINE, 3);
    w.server.sigterm();
    for (event, expected) in
        [(NOTIFY, vec!["room.invoke", "text"]), (OFFLINE, vec!["room.invoke", "rtc.p2p.invoke", "text"])]
    {
        let mut msg_nos = pluck(&w.wait_for_items(event, 0), "client_msg_no");
        msg_nos.sort_by_key(Value::to_string);
        assert_eq!(msg_nos, expected);
    }
}

#[test]
fn only_focus_events_are_sent_and_agent_channels_use_own_address() {
    let mut w =
        World::new(&format!("{HTTP} --webhook-focus-events={NOTIFY} --agent-webhook-http-addr=http://ADDR/agents"));
    let _ann = w.connect("ann", 0);
    w.send(json!({"channel_id": "bot", "channel_type": 11}));
    w.wait_for_items(NOTIFY, 1);
    w.send(json!({}));
    w.wait_for_items(NOTIFY, 2);
    w.server.sigterm();
    let state = w.state.lock().unwrap();
    let calls: Vec<String> =
        state.calls.iter().map(|c| format!("{} {}", c.head.uri, c.body[0]["channel_type"])).collect();
    assert_eq!(calls, ["/agents?event=msg.notify 11", "/hook?event=msg.notify 1"]);
}

#[test]
fn payloads_contain_audience_of_message() {
    let w = World::new(HTTP);
    w.create_group("g", &["ann", "bob", "cy"]);
    w.send(json!({"channel_id": "g", "channel_type": 2, "subscribers": ["cy"]}));
    assert_eq!(pluck(&w.wait_for_items(NOTIFY, 1), "subscribers"), [json!(["cy"])]);
    assert_eq!(pluck(&w.wait_for_items(OFFLINE, 1), "to_uids"), [json!(["cy"])]);
}

#[test]
fn member_changes_are_reported() {
    let w = World::new(&format!("{HTTP} --webhook-focus-events=group.members"));
    let group = w.server.api().post("/group/create", &json!({"login_uid": "ann", "request_id": "r", "uids": ["bob"]}));
    let event = w.wait_for_items("group.members", 1).remove(0);
    let expected = json!({
        "channel_id": group.json()["channel_id"], "channel_type": 2, "operator_uid": "ann", "action": "created",
        "uids": ["ann", "bob"], "version": event["version"].as_u64().unwrap(),
    });
    assert_eq!(event, expected);
}

#[test]
fn report_reaches_the_webhook_without_its_text() {
    let w = World::new(&format!("{HTTP} --webhook-focus-events=report.created"));
    w.post("/user/report", json!({"login_uid": "ann", "reported_uid": "bob", "reason": "walnut"}));
    let event = w.wait_for_items("report.created", 1).remove(0);
    let report = w.server.api().get(&format!("/report?id={}", event["id"].as_str().unwrap())).json();
    let expected = json!({
        "id": report["id"], "created_at_ms": report["created_at_ms"], "reporter_uid": "ann", "reported_uid": "bob",
    });
    assert_eq!((&event, &report["reason"]), (&expected, &json!("walnut")));
}
