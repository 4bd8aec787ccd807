//! Tests the hooks whose response changes what the server does: `beforeSend` (checks each message), `tokenCheck`
//! (checks each login) and the datasource (lists the system accounts).
//!
//! The expected reason codes are 1 (success), 11 (sending is not allowed), 15 (system error) and 77 (chosen by the
//! backend).

use serde_json::{Value, json};
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Flags, Login, ReasonCode};
use wukong_tests::support::hooks::receiver::{OK, Receiver, Reply, shared_state};
use wukong_tests::support::hooks::*;
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Options, Server};

const BEFORE_SEND: &str = "msg.before_send";
const TRANSPORTS: [&str; 2] = ["http-addr=http://ADDR", "grpc-addr=ADDR"];

fn json_reply(value: Value) -> Reply {
    Reply::Success(value.to_string())
}

#[test]
fn before_send_allows_rejects_or_modifies_message() {
    for transport in TRANSPORTS {
        let w = World::new(&format!("--before-send-{transport} --before-send-timeout=5s"));
        let mut ann = w.connect("ann", 1);
        // Each case holds the message text (also used as `client_msg_no`), the backend's response and the expected
        // reason code.
        let cases = [
            ("fine", json!({"allow": true}), 1),
            ("rude", json!({"allow": true, "payload": base64("****")}), 1),
            ("spam", json!({"allow": false}), 11),
            ("custom reason", json!({"allow": false, "reason": 77}), 77),
            ("odd", json!({"allow": false, "reason": 1}), 11),
            ("unknown event", json!({"status": 200}), 15),
            ("garbled", json!({"allow": true, "payload": "?"}), 15),
            // A resent message is deduplicated without calling the backend.
            ("rude", json!({"allow": false}), 1),
        ];
        for (text, response, reason) in cases {
            w.respond_with(move |_| json_reply(response.clone()));
            assert_eq!(send_text(&mut ann, "bob", 1, Flags::RED_DOT, text).reason, ReasonCode(reason), "{text}");
        }
        assert_eq!(w.send(json!({"check": true}))["reason"], 11);
        assert_eq!(w.send(json!({}))["reason"], 1);
        let stored = w.server.api().person_messages("ann", "bob", 1);
        assert_eq!(stored.iter().map(|m| &m.payload[..]).collect::<Vec<_>>(), [&b"fine"[..], b"****", b"hi"]);
        let conn = w.server.api().get("/connz").json()["connections"][0].take();
        let expected = json!({
            "header": {"no_persist": 0, "red_dot": 1, "sync_once": 0}, "setting": 0, "message_id": stored[0].id,
            "message_idstr": stored[0].id.to_string(), "client_msg_no": "fine", "from_uid": "ann", "channel_id": "bob",
            "channel_type": 1, "topic": "", "payload": base64("fine"),
            "device": {
                "conn_id": conn["id"], "conn_id_str": conn["id_str"], "device_id": conn["device_id"], "device_flag": 1,
                "device_level": 0,
            },
        });
        let requests = w.wait_for_items(BEFORE_SEND, 0);
        assert_eq!((requests.len(), &requests[0], &requests[7]["device"]), (8, &expected, &Value::Null));
        let stats = w.server.api().get("/hooks").json()["interceptors"][0].take();
        assert_eq!([&stats["allowed"], &stats["denied"], &stats["unanswered"]], [2, 5, 1]);
    }
}

#[test]
fn fail_open_does_not_override_backend_rejection() {
    let w = World::new("--before-send-http-addr=http://ADDR --before-send-timeout=5s --before-send-fail-open");
    // Each case holds the backend's HTTP status and body, and the expected reason code.
    let cases = [
        (403, json!({"allow": false}), 11),
        (429, json!({"allow": false, "reason": 77}), 77),
        // `reason_code` is from WuKongIM v3.0.0-beta.22 (`BeforeSendWebhook` in internal/usecase/message).
        (200, json!({"allow": false, "reason_code": 201}), 201),
        (200, json!({"allow": false, "reason_code": 77}), 11),
        (200, json!({"allow": false, "reason": "spam", "reason_code": 201}), 201),
        (413, json!("too long"), 11),
        (200, json!({"allow": false, "payload": {}}), 11),
        (200, json!({"allow": true, "payload": "***"}), 15),
        (200, json!({"allow": true, "payload": {"content": "***"}}), 15),
        (200, json!({"allow": true, "payload": "A".repeat(1 << 20)}), 15),
        (404, json!("no such page"), 1),
        (500, json!({"allow": false}), 1),
    ];
    for (index, (status, body, reason)) in cases.into_iter().enumerate() {
        w.respond_with(move |_| Reply::Body(status, body.to_string()));
        assert_eq!(
            send_text(&mut w.connect("ann", 0), "bob", 1, Flags(0), &index.to_string()).reason.0,
            reason,
            "case {index}"
        );
    }
    assert_eq!(w.server.api().person_messages("ann", "bob", 1).len(), 2);
    w.wait_for_log("beforeSend returned a payload that is not valid base64");
}

/// The variables and the bodies are from WuKongIM v3.0.0-beta.22 (internal/config and internal/infra/webhook).
#[test]
fn v3_settings_enforce_tokens_and_before_send() {
    let (port, state) = (Port::claim(), shared_state(|_| OK));
    let receiver = Some(Receiver::start(port.number(), state.clone(), None));
    let options = Options::default()
        .env("WK_GATEWAY_TOKEN_AUTH_ON", "true")
        .env("WK_WEBHOOK_BEFORE_SEND_ENABLED", "true")
        .env("WK_WEBHOOK_BEFORE_SEND_HTTP_ADDR", format!("http://127.0.0.1:{}", port.number()))
        .env("WK_WEBHOOK_BEFORE_SEND_TIMEOUT", "5s");
    let w = World { server: Server::start(options), receiver, state, port };
    let login = Login { token: "unregistered".into(), ..Login::new("ann") };
    assert!(matches!(Connection::connect(&w.server.tcp(), &login), Err(ConnectError::Refused(ReasonCode::AUTH_FAIL))));
    w.server.api().set_token("ann", "key", 1);
    let mut ann = w.connect("ann", 1);
    for (text, response, reason) in [
        ("fine", json!({"allow": true, "reason_code": 0}), 1),
        ("spam", json!({"allow": false, "reason_code": 200}), 200),
        ("emptied", json!({"allow": true, "payload": ""}), 15),
        ("ambiguous", json!({"allow": true, "reason_code": 200}), 15),
    ] {
        w.respond_with(move |_| json_reply(response.clone()));
        assert_eq!(send_text(&mut ann, "bob", 1, Flags(0), text).reason, ReasonCode(reason), "{text}");
    }
    let expected = json!({
        "from_uid": "ann", "channel_id": "bob@ann", "channel_type": 1, "client_msg_no": "fine",
        "payload": base64("fine"), "no_persist": false, "sync_once": false,
    });
    assert_eq!(w.calls(BEFORE_SEND)[0].body, expected);
    // Upstream v3 also checks every kind of message that the backend sends.
    for mut body in [
        json!({"channel_id": "bob", "channel_type": 1}),
        json!({"channel_id": "bob", "channel_type": 1, "from_uid": "ann", "wait": false}),
        json!({"subscribers": ["bob"], "header": {"sync_once": 1}}),
        json!({"subscribers": ["bob"], "header": {"sync_once": 1, "no_persist": 1}}),
    ] {
        body["payload"] = json!(base64("notice"));
        for (allow, reason) in [(false, 11), (true, 1)] {
            w.respond_with(move |_| json_reply(json!({"allow": allow})));
            assert_eq!(w.server.api().post("/message/send", &body).json()["reason"], reason, "{body}");
        }
    }
}

#[test]
fn status_401_can_reject_login_but_not_allow_it() {
    let w = World::new("--token-check-http-addr=http://ADDR");
    for allow in [false, true] {
        w.respond_with(move |_| Reply::Body(401, json!({"allow": allow}).to_string()));
        let (code, output) = wukongim(&format!("chat --uid ann --to bob --token t --addr {}", w.server.tcp()), &[]);
        assert_eq!((code, output.contains("one that your backend accepts")), (2, !allow), "{output}");
    }
}

#[test]
fn before_send_timeout_fails_open_by_channel_type() {
    let w = World::new(
        "--before-send-grpc-addr=ADDR --before-send-timeout=200ms --before-send-channel-types=1,2 \
         --before-send-fail-open-channel-types=1",
    );
    w.respond_with(|_| Reply::NoResponse);
    w.create_group("g", &["ann"]);
    w.post("/channel", json!({"channel_id": "g", "channel_type": 4, "subscribers": ["ann"]}));
    let mut ann = w.connect("ann", 0);
    let reasons = [("bob", 1), ("g", 2), ("g", 4)]
        .map(|(to, channel_type)| send_text(&mut ann, to, channel_type, Flags(0), "hi").reason.0);
    assert_eq!(reasons, [1, 15, 1]);
    for n in 0..30 {
        assert_eq!(send_text(&mut ann, "bob", 1, Flags(0), &n.to_string()).reason, ReasonCode::SUCCESS);
    }
    assert!(w.calls(BEFORE_SEND).len() < 30, "the circuit breaker must skip calls");
    assert_eq!(w.server.api().get("/hooks").json()["interceptors"][0]["breaker_open"], true);
    w.wait_for_log("interceptor call failed receiver=beforeSend");
}

#[test]
fn token_check_delegates_login_to_backend() {
    for transport in TRANSPORTS {
        let w = World::new(&format!("--token-check-{transport} {HTTP} --shards=1"));
        w.respond_with(|call| match call.body["token"].as_str() {
            Some("sesame") => Reply::Success("what is sesame?".into()),
            Some(token) => json_reply(json!({"allow": token == "key", "device_level": 1})),
            None => OK,
        });
        w.server.api().set_token("bob", "stored", 2);
        let login = |token: &str| {
            let login = Login { token: token.into(), device_id: "d".into(), device_flag: 2, ..Login::new("bob") };
            Connection::connect(&w.server.tcp(), &login)
        };
        let _bob = login("key").unwrap();
        assert_eq!(
            w.wait_for_items("user.check_token", 1),
            [json!({"uid": "bob", "token": "key", "device_id": "d", "device_flag": 2})]
        );
        assert!(matches!(login("stored"), Err(ConnectError::Refused(ReasonCode::AUTH_FAIL))));
        let check_error = login("sesame").unwrap_err();
        assert!(
            !matches!(check_error, ConnectError::Refused(ReasonCode::AUTH_FAIL)),
            "a failed check must not return AUTH_FAIL, which makes apps log out"
        );
        w.create_group("g", &["bob", "cy"]);
        w.send(json!({"channel_id": "g", "channel_type": 2}));
        assert_eq!(w.wait_for_items(OFFLINE, 1)[0]["to_uids"], json!(["cy"]), "bob's master device is online");
        w.wait_for_log("interceptor call failed receiver=tokenCheck");
        assert!(!w.server.log().contains("sesame") && !w.server.log().contains("any web page"));
    }
}

#[test]
fn datasource_system_uids_bypass_permission_checks() {
    let w = World::new("--datasource-addr=http://ADDR/source --datasource-interval=50ms");
    w.create_group("g", &["ann"]);
    let mut robot = w.connect("robot", 0);
    for (response, can_send) in [
        (Reply::Error, false),
        (json_reply(json!(["robot"])), true),
        (Reply::Error, true),
        (json_reply(Value::Null), false),
    ] {
        w.respond_with(move |_| response.clone());
        // Wait for two more requests. When the second one arrives, the server has applied the response to the first.
        // Datasource requests have no event name.
        let expected_calls = w.calls("").len() + 2;
        wukong_tests::support::wait_for("two datasource requests", HOOK_TIMEOUT, || {
            (w.calls("").len() >= expected_calls).then_some(())
        });
        assert_eq!(w.server.api().get("/user/systemuids").json(), json!([]));
        assert_eq!(
            send_text(&mut robot, "g", 2, Flags(0), &expected_calls.to_string()).reason == ReasonCode::SUCCESS,
            can_send
        );
    }
    let call = w.calls("").remove(0);
    assert_eq!((call.head.uri.to_string(), call.body), ("/source".into(), json!({"cmd": "getSystemUIDs", "data": {}})));
    assert_eq!(w.server.log().matches("datasource request failed").count(), 2);
}

#[test]
fn datasource_system_uids_survive_restart_during_outage() {
    let mut w = World::new("--datasource-addr=http://ADDR/source --datasource-interval=50ms");
    w.create_group("g", &["ann"]);
    w.respond_with(|_| json_reply(json!(["robot"])));
    w.wait_for_log("system accounts from datasource count=1");
    w.respond_with(|_| Reply::Error);
    w.server.restart();
    assert_eq!(send_text(&mut w.connect("robot", 0), "g", 2, Flags(0), "notice").reason, ReasonCode::SUCCESS);
}
