//! The back end is asked: before a message is accepted, at a login, and for system accounts.

use serde_json::{Value, json};
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Flags, Login, ReasonCode};
use wukong_tests::support::hooks::receiver::{OK, Reply};
use wukong_tests::support::hooks::*;

const BEFORE_SEND: &str = "msg.before_send";
const WAYS: [&str; 2] = ["http-addr=http://ADDR", "grpc-addr=ADDR"];

fn reply(value: Value) -> Reply {
    Reply::Yes(value.to_string())
}

#[test]
fn a_message_is_allowed_refused_or_changed() {
    for way in WAYS {
        let w = World::new(&format!("--before-send-{way} --before-send-timeout=5s"));
        let mut ann = w.connect("ann", 1);
        let rows = [
            ("fine", json!({"allow": true}), 1),
            ("rude", json!({"allow": true, "payload": base64("****")}), 1),
            ("spam", json!({"allow": false}), 11),
            ("unpaid", json!({"allow": false, "reason": 77}), 77),
            ("odd", json!({"allow": false, "reason": 1}), 11),
            ("unknown event", json!({"status": 200}), 15),
            ("garbled", json!({"allow": true, "payload": "?"}), 15),
            // Sent again, it is known, and nobody is asked.
            ("rude", json!({"allow": false}), 1),
        ];
        for (text, answer, reason) in rows {
            w.answer(move |_| reply(answer.clone()));
            assert_eq!(say(&mut ann, "bob", 1, Flags::RED_DOT, text).reason, ReasonCode(reason), "{text}");
        }
        assert_eq!(w.send(json!({"check": true}))["reason"], 11);
        assert_eq!(w.send(json!({}))["reason"], 1);
        let stored = w.server.api().channel("ann", "bob", 1);
        assert_eq!(stored.iter().map(|m| &m.payload[..]).collect::<Vec<_>>(), [&b"fine"[..], b"****", b"hi"]);
        let conn = w.server.api().get("/connz").json()["connections"][0].take();
        let expected = json!({
            "header": {"no_persist": 0, "red_dot": 1, "sync_once": 0}, "setting": 0, "message_id": stored[0].id,
            "message_idstr": stored[0].id.to_string(), "client_msg_no": "fine", "from_uid": "ann", "channel_id": "bob",
            "channel_type": 1, "topic": "", "payload": base64("fine"),
            "device": {"conn_id": conn["id"], "device_id": conn["device_id"], "device_flag": 1, "device_level": 0},
        });
        let asked = w.told(BEFORE_SEND, 0);
        assert_eq!((asked.len(), &asked[0], &asked[7]["device"]), (8, &expected, &Value::Null));
        let state = w.server.api().get("/hooks").json()["checkers"][0].take();
        assert_eq!([&state["allowed"], &state["denied"], &state["unanswered"]], [2, 5, 1]);
    }
}

#[test]
fn fail_open_lets_nothing_pass_that_the_back_end_objected_to() {
    let w = World::new("--before-send-http-addr=http://ADDR --before-send-timeout=5s --before-send-fail-open");
    let rows = [
        (403, json!({"allow": false}), 11),
        (429, json!({"allow": false, "reason": 77}), 77),
        (413, json!("too long"), 11),
        (200, json!({"allow": false, "payload": {}}), 11),
        (200, json!({"allow": true, "payload": "***"}), 15),
        (200, json!({"allow": true, "payload": {"content": "***"}}), 15),
        (200, json!({"allow": true, "payload": "A".repeat(1 << 20)}), 15),
        (404, json!("no such page"), 1),
        (500, json!({"allow": false}), 1),
    ];
    for (row, (status, body, reason)) in rows.into_iter().enumerate() {
        w.answer(move |_| Reply::Body(status, body.to_string()));
        assert_eq!(say(&mut w.connect("ann", 0), "bob", 1, Flags(0), &row.to_string()).reason.0, reason, "row {row}");
    }
    assert_eq!(w.server.api().channel("ann", "bob", 1).len(), 2);
    w.logs("not base64");
}

#[test]
fn status_401_can_refuse_a_login_but_not_allow_one() {
    let w = World::new("--token-check-http-addr=http://ADDR");
    for allow in [false, true] {
        w.answer(move |_| Reply::Body(401, json!({"allow": allow}).to_string()));
        let (code, said) = wukongim(&format!("chat --uid ann --to bob --token t --addr {}", w.server.tcp()), &[]);
        assert_eq!((code, said.contains("a token that your back end accepts")), (2, !allow), "{said}");
    }
}

#[test]
fn without_an_answer_the_type_of_the_channel_decides() {
    let w = World::new(
        "--before-send-grpc-addr=ADDR --before-send-timeout=200ms --before-send-channel-types=1,2 \
         --before-send-fail-open-channel-types=1",
    );
    w.answer(|_| Reply::Silence);
    w.group("g", &["ann"]);
    w.post("/channel", json!({"channel_id": "g", "channel_type": 4, "subscribers": ["ann"]}));
    let mut ann = w.connect("ann", 0);
    let reasons = [("bob", 1), ("g", 2), ("g", 4)].map(|(to, kind)| say(&mut ann, to, kind, Flags(0), "hi").reason.0);
    assert_eq!(reasons, [1, 15, 1]);
    for n in 0..30 {
        assert_eq!(say(&mut ann, "bob", 1, Flags(0), &n.to_string()).reason, ReasonCode::SUCCESS);
    }
    assert!(w.calls(BEFORE_SEND).len() < 30, "the circuit breaker spares calls");
    assert_eq!(w.server.api().get("/hooks").json()["checkers"][0]["breaker_open"], true);
    w.logs("beforeSend fails");
}

#[test]
fn the_back_end_judges_logins() {
    for way in WAYS {
        let w = World::new(&format!("--token-check-{way} {HTTP} --shards=1"));
        w.answer(|call| match call.body["token"].as_str() {
            Some("sesame") => Reply::Yes("what is sesame?".into()),
            Some(token) => reply(json!({"allow": token == "key", "device_level": 1})),
            None => OK,
        });
        w.server.api().set_token("bob", "stored", 2);
        let login = |token: &str| {
            let login = Login { token: token.into(), device_id: "d".into(), device_flag: 2, ..Login::new("bob") };
            Connection::connect(&w.server.tcp(), &login)
        };
        let _bob = login("key").unwrap();
        assert_eq!(
            w.told("user.check_token", 1),
            [json!({"uid": "bob", "token": "key", "device_id": "d", "device_flag": 2})]
        );
        assert!(matches!(login("stored"), Err(ConnectError::Refused(ReasonCode::AUTH_FAIL))));
        let unjudged = login("sesame").unwrap_err();
        assert!(!matches!(unjudged, ConnectError::Refused(ReasonCode::AUTH_FAIL)), "apps log out at this reason");
        w.group("g", &["bob", "cy"]);
        w.send(json!({"channel_id": "g", "channel_type": 2}));
        assert_eq!(w.told(OFFLINE, 1)[0]["to_uids"], json!(["cy"]), "bob has a master device");
        w.logs("tokenCheck fails");
        assert!(!w.server.log().contains("sesame") && !w.server.log().contains("any web page"));
    }
}

#[test]
fn system_accounts_of_the_data_source_may_write_everywhere() {
    let w = World::new("--datasource-addr=http://ADDR/source --datasource-interval=50ms");
    w.group("g", &["ann"]);
    let mut robot = w.connect("robot", 0);
    for (answer, may) in
        [(Reply::Error, false), (reply(json!(["robot"])), true), (Reply::Error, true), (reply(Value::Null), false)]
    {
        w.answer(move |_| answer.clone());
        // The second question from now on comes when the answer to the first holds.
        let asked = w.calls("").len() + 2;
        wukong_tests::support::wait_for("two questions", PATIENCE, || (w.calls("").len() >= asked).then_some(()));
        assert_eq!(w.server.api().get("/user/systemuids").json(), json!([]));
        assert_eq!(say(&mut robot, "g", 2, Flags(0), &asked.to_string()).reason == ReasonCode::SUCCESS, may);
    }
    let call = w.calls("").remove(0);
    assert_eq!((call.head.uri.to_string(), call.body), ("/source".into(), json!({"cmd": "getSystemUIDs", "data": {}})));
    assert_eq!(w.server.log().matches("datasource fails").count(), 2);
}
