//! What is called when, and with what (backend-integration 1.1, 1.3, 1.4, 1.7), and the switches.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use wukong_client::{Flags, ReasonCode};
use wukong_tests::support::hooks::*;

fn header(no_persist: u8, red_dot: u8, sync_once: u8) -> Value {
    json!({"no_persist": no_persist, "red_dot": red_dot, "sync_once": sync_once})
}

/// Holds the server to a table: each message makes exactly the items that its row names.
struct Rows {
    w: World,
    counts: [usize; 2],
}

impl Rows {
    /// `own`: where the message differs from the first "hi" of ann to bob. `events`: where msg.notify and msg.offline differ from that.
    fn expect(&mut self, id: i64, own: Value, events: [Value; 2]) {
        let usual = json!({
            "header": header(0, 0, 0), "setting": 0, "message_id": id, "message_idstr": id.to_string(), "message_seq": 1,
            "from_uid": "ann", "channel_id": "bob", "channel_type": 1, "expire": 0, "payload": base64("hi"),
        });
        let more = [(NOTIFY, json!({})), (OFFLINE, json!({"to_uids": ["bob"], "source_id": 1001}))];
        for (((event, more), changes), count) in more.into_iter().zip(events).zip(&mut self.counts) {
            if changes.is_null() {
                continue;
            }
            *count += 1;
            let mut got = self.w.told(event, *count).swap_remove(*count - 1);
            let time = got.as_object_mut().unwrap().remove("timestamp").unwrap().as_u64().unwrap();
            assert!(time.abs_diff(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()) < 3_600, "seconds: {time}");
            assert_eq!(got, with(&with(&with(&usual, own.clone()), more), changes), "{event}");
        }
    }

    fn by_api(&mut self, request: Value, own: Value, events: [Value; 2]) {
        let sent = self.w.send(request.clone());
        let mut own = with(&with(&request, own), json!({"client_msg_no": sent["client_msg_no"]}));
        own.as_object_mut().unwrap().retain(|name, _| name != "subscribers" && name != "is_stream");
        self.expect(sent["message_id"].as_i64().unwrap(), own, events);
    }
}

#[test]
fn every_happening_is_told_member_for_member() {
    for way in [HTTP, GRPC] {
        let mut r = Rows { w: World::new(way), counts: [0; 2] };
        let (same, none, named) = (|| json!({}), || Value::Null, |id: &str| json!({"channel_id": id}));
        let group = || json!({"channel_id": "g", "channel_type": 2});
        r.w.group("g", &["ann", "bob"]);
        r.w.group("others", &["bob"]);

        let mut ann = r.w.connect("ann", 0);
        assert_ne!(say(&mut ann, "others", 2, Flags(0), "hi").reason, ReasonCode::SUCCESS);
        let own = json!({"header": header(0, 1, 0), "client_msg_no": "hi"});
        r.expect(say(&mut ann, "bob", 1, Flags::RED_DOT, "hi").message_id, own.clone(), [same(), same()]);
        r.expect(say(&mut ann, "g", 2, Flags::RED_DOT, "hi").message_id, with(&own, group()), [same(), same()]);
        r.expect(say(&mut ann, "ann", 1, Flags::RED_DOT, "hi").message_id, own, [named("ann@ann"), none()]);
        let command = with(&group(), json!({"header": header(0, 0, 1)}));
        let id = say(&mut ann, "g", 2, Flags::SYNC_ONCE, "hi").message_id;
        r.expect(id, with(&command, json!({"client_msg_no": "hi"})), [named("g____cmd"), same()]);

        r.by_api(command, json!({"message_seq": 2}), [named("g____cmd"), same()]);
        let topic = with(&group(), json!({"topic": "t1", "setting": 8, "expire": 3600}));
        r.by_api(topic, json!({"message_seq": 2}), [same(), same()]);
        r.by_api(json!({"header": header(1, 0, 0)}), json!({"message_seq": 0}), [none(), same()]);
        // The second uid of the stored id, as in the reference: here the sender's.
        r.by_api(json!({"header": header(0, 0, 1)}), same(), [named("ann____cmd"), same()]);
        r.by_api(json!({"from_uid": ""}), same(), [same(), json!({"from_uid": "____system"})]);
        let list = |no_persist| json!({"header": header(no_persist, 0, 1), "channel_id": "", "channel_type": 0, "subscribers": ["bob"]});
        r.by_api(list(0), json!({"channel_id": "21748447695211092____cmd", "channel_type": 8}), [same(), same()]);
        r.by_api(
            list(1),
            json!({"channel_id": "systemcmdonline", "channel_type": 8, "message_seq": 0}),
            [none(), same()],
        );
        r.by_api(
            json!({"is_stream": 1, "client_msg_no": "s"}),
            json!({"setting": 2, "message_seq": 2}),
            [same(), same()],
        );
        finish_stream(&r.w);
        r.by_api(same(), json!({"message_seq": 3}), [same(), same()]);

        r.w.server.sigterm();
        assert_eq!([NOTIFY, OFFLINE].map(|event| r.w.told(event, 0).len()), r.counts);
        assert!(r.w.calls("msg.stream").is_empty());
        assert!(
            r.w.calls(NOTIFY).iter().all(|c| c.body.is_array())
                && r.w.calls(OFFLINE).iter().all(|c| c.body.is_object())
        );
    }
}

fn finish_stream(w: &World) {
    let delta = |text: &str| json!({"event_id": text, "event_type": "stream.delta", "payload": {"kind": "text", "delta": text}});
    for event in [delta("hello, "), delta("世界"), json!({"event_id": "end", "event_type": "stream.close"})] {
        w.post(
            "/message/event",
            with(&event, json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "client_msg_no": "s"})),
        );
    }
}

#[test]
fn a_finished_stream_comes_with_its_whole_text() {
    let w = World::new(&format!("{GRPC} --webhook-stream-event"));
    let id = w.send(json!({"is_stream": 1, "client_msg_no": "s"}))["message_id"].take();
    finish_stream(&w);
    let expected = json!({
        "message_id": id, "message_idstr": id.to_string(), "client_msg_no": "s", "from_uid": "ann", "channel_id": "bob", "channel_type": 1,
        "event_key": "main", "stream_status": "closed", "text": "hello, 世界", "snapshot": {"kind": "text", "text": "hello, 世界"},
    });
    assert_eq!(w.told("msg.stream", 1), [expected]);
}

#[test]
fn a_finished_stream_names_its_audience() {
    let w = World::new(&format!("{HTTP} --webhook-stream-event"));
    let message = json!({"channel_id": "g", "channel_type": 2, "client_msg_no": "s"});
    w.send(with(&message, json!({"is_stream": 1, "subscribers": ["cid", "bob"]})));
    w.post("/message/event", with(&message, json!({"event_id": "end", "event_type": "stream.close"})));
    assert_eq!(w.told("msg.stream", 1)[0]["subscribers"], json!(["bob", "cid"]));
}

#[test]
fn bob_comes_and_goes() {
    let w = World::new(HTTP);
    let (app, web) = (w.connect("bob", 0), w.connect("bob", 1));
    let shown = w.server.api().get("/connz").json();
    let id =
        |device: &str| &shown["connections"].as_array().unwrap().iter().find(|c| c["device"] == device).unwrap()["id"];
    drop(web);
    w.told(STATUS, 3);
    drop(app);
    let (app, web) = (id("APP"), id("WEB"));
    let lines = format!("bob-0-1-{app}-1-1 bob-1-1-{web}-1-2 bob-1-0-{web}-0-1 bob-0-0-{app}-0-0");
    assert_eq!(w.told(STATUS, 4), lines.split(' ').collect::<Vec<_>>());
}

#[test]
fn offline_is_who_has_no_master_device_or_no_connection_at_all() {
    for (options, listed, devices) in [
        ("", vec!["away", "phone", "web"], Value::Null),
        ("--token-auth --webhook-online-devices", vec!["away", "web"], json!({"web": [1]})),
        ("--webhook-any-connection-is-online", vec!["away"], Value::Null),
    ] {
        let w = World::new(&format!("{HTTP} --shards=1 {options}"));
        w.group("g", &["ann", "away", "phone", "web"]);
        let _there = [("phone", 0, 1), ("web", 1, 0)].map(|(uid, flag, level)| {
            w.post("/user/token", json!({"uid": uid, "token": "key", "device_flag": flag, "device_level": level}));
            w.connect(uid, flag)
        });
        w.send(json!({"channel_id": "g", "channel_type": 2}));
        let told = w.told(OFFLINE, 1).remove(0);
        let mut uids: Vec<&str> = told["to_uids"].as_array().unwrap().iter().map(text).collect();
        uids.sort_unstable();
        assert_eq!((uids, &told["online_devices"]), (listed, &devices), "{options}");
    }
}

#[test]
fn a_compressed_list_has_all_recipients() {
    let w = World::new(&format!("{HTTP} --webhook-compress-above=1"));
    w.send(json!({}));
    assert_eq!(w.told(OFFLINE, 1)[0]["to_uids"], json!(["bob"]));
    let members: Vec<String> = (0..1_300).map(|n| format!("u{n:04}")).collect();
    w.group("g", &members.iter().map(String::as_str).collect::<Vec<_>>());
    w.send(json!({"channel_id": "g", "channel_type": 2}));
    let (mut all, mut calls) = (Vec::new(), 1);
    while all.len() < members.len() {
        let told = w.told(OFFLINE, calls + 1).remove(calls);
        assert_eq!((&told["to_uids"], &told["compress"]), (&json!([]), &json!("gzip")));
        let gzip = STANDARD.decode(text(&told["compress_to_uids"])).unwrap();
        let uids: Vec<String> = serde_json::from_reader(flate2::read::GzDecoder::new(&gzip[..])).unwrap();
        assert!(uids.len() <= 512);
        all.extend(uids);
        calls += 1;
    }
    all.sort();
    assert_eq!(all, members);
}

#[test]
fn commands_are_left_out_but_for_those_that_ring() {
    let mut w = World::new(&format!("{GRPC} --webhook-skip-commands"));
    for (cmd, no_persist) in [("typing", 1), ("channelUpdate", 0), ("room.invoke", 0), ("rtc.p2p.invoke", 1)] {
        let payload = base64(&json!({"type": 99, "cmd": cmd}).to_string());
        w.send(json!({"header": header(no_persist, 0, 1), "client_msg_no": cmd, "payload": payload}));
    }
    w.send(json!({"client_msg_no": "text"}));
    w.told(NOTIFY, 2);
    w.told(OFFLINE, 3);
    w.server.sigterm();
    for (event, expected) in
        [(NOTIFY, vec!["room.invoke", "text"]), (OFFLINE, vec!["room.invoke", "rtc.p2p.invoke", "text"])]
    {
        let mut names = each(&w.told(event, 0), "client_msg_no");
        names.sort_by_key(Value::to_string);
        assert_eq!(names, expected);
    }
}

#[test]
fn only_events_in_focus_are_told_and_agents_have_an_address_of_their_own() {
    let mut w =
        World::new(&format!("{HTTP} --webhook-focus-events={NOTIFY} --agent-webhook-http-addr=http://ADDR/agents"));
    let _ann = w.connect("ann", 0);
    w.send(json!({"channel_id": "bot", "channel_type": 11}));
    w.told(NOTIFY, 1);
    w.send(json!({}));
    w.told(NOTIFY, 2);
    w.server.sigterm();
    let books = w.books.lock().unwrap();
    let calls: Vec<String> =
        books.calls.iter().map(|c| format!("{} {}", c.head.uri, c.body[0]["channel_type"])).collect();
    assert_eq!(calls, ["/agents?event=msg.notify 11", "/hook?event=msg.notify 1"]);
}

#[test]
fn a_message_for_some_members_names_them() {
    let w = World::new(HTTP);
    w.group("g", &["ann", "bob", "cy"]);
    w.send(json!({"channel_id": "g", "channel_type": 2, "subscribers": ["cy"]}));
    assert_eq!(each(&w.told(NOTIFY, 1), "subscribers"), [json!(["cy"])]);
    assert_eq!(each(&w.told(OFFLINE, 1), "to_uids"), [json!(["cy"])]);
}
