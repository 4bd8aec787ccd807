//! Sending, and reading what was sent.

use super::{Site, list, site, site_with};
use axum::http::StatusCode;
use serde_json::json;
use wukong_api::api::{ApiAnswer, ApiRequest, Events, MessagePage, Place, SendRequest, Sent};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, Epoch};
use wukong_api::store::Record;
use wukong_proto::{Flags, ReasonCode, Setting, Text};

fn record(seq: u64) -> Record {
    Record {
        seq,
        extras: None,
        epoch: Epoch(1),
        message_id: 100 + seq as i64,
        timestamp_ms: 1_000,
        drift_ms: 0,
        flags: Flags::SYNC_ONCE,
        setting: Setting(0),
        client_seq: 0,
        expire: 0,
        from_uid: Text::from("b"),
        client_msg_no: Text::from("no"),
        topic: Text::default(),
        stream_no: Text::default(),
        payload: b"x".as_slice().into(),
    }
}

fn page_of(seqs: &[u64]) -> ApiAnswer {
    ApiAnswer::Messages(MessagePage {
        deleted_to: 0,
        start: 5,
        end: 9,
        more: true,
        channel_id: Text::from("a@b"),
        channel_type: 1,
        messages: seqs.iter().map(|seq| record(*seq)).collect(),
        events: Events::new(),
    })
}

fn sent(reason: ReasonCode) -> ApiAnswer {
    ApiAnswer::Sent(Sent { message_id: 7, seq: 3, client_msg_no: Text::from("no"), reason })
}

fn asked_to_send(site: &Site) -> SendRequest {
    match site.asked() {
        ApiRequest::Send(request) => *request,
        other => panic!("asked {other:?}"),
    }
}

#[test]
fn a_message_is_sent_and_its_fate_told_to_every_generation() {
    let site = site(sent(ReasonCode::SUCCESS));
    let body = r#"{"header":{"no_persist":1,"red_dot":1,"sync_once":2},"client_msg_no":"c1","from_uid":"a","channel_id":"g",
        "channel_type":2,"expire":60,"payload":"eA==","topic":"t","setting":128,"is_stream":1,"device_id":"d","tag_key":"k"}"#;
    let got = site.post("/message/send", body);
    let fate = json!({"message_id": 7, "message_seq": 3, "client_msg_no": "no", "reason": 1});
    let mut expected = fate.clone();
    expected["status"] = json!(200);
    expected["data"] = fate;
    assert_eq!((got.code, got.json()), (StatusCode::OK, expected));
    let expected = SendRequest {
        from_uid: Text::from("a"),
        check: false,
        by_plugin: false,
        channel_id: Text::from("g"),
        channel_type: 2,
        subscribers: Vec::new(),
        flags: Flags::NO_PERSIST.with(Flags::RED_DOT),
        setting: Setting(0x82),
        client_msg_no: Text::from("c1"),
        expire: 60,
        topic: Text::from("t"),
        payload: b"x".as_slice().into(),
        wait: true,
    };
    assert_eq!(asked_to_send(&site), expected);
    // A refusal is told with HTTP 200; not knowing is a failure.
    let got = super::site(sent(ReasonCode::BAN)).post("/message/send", body);
    assert_eq!(
        (got.code, &got.json()["data"]["reason"], &got.json()["reason"]),
        (StatusCode::OK, &json!(19), &json!(19))
    );
    let got = super::site(ApiAnswer::Refused(Refusal::Timeout)).post("/message/send", body);
    assert_eq!((got.code, got.json()["status"].clone()), (StatusCode::BAD_REQUEST, json!(400)));
}

#[test]
fn a_message_without_a_number_gets_one_by_which_it_can_be_sent_again() {
    let site = site(ApiAnswer::Refused(Refusal::Timeout));
    let numbers = [r#""client_msg_no":" ""#, r#""topic":"""#].map(|more| {
        let body = format!(r#"{{"channel_id":"g","channel_type":2,"payload":"eA==",{more}}}"#);
        let got = site.post("/message/send", body).json();
        let no = asked_to_send(&site).client_msg_no;
        assert!(no.len() == 33 && got["msg"].as_str().unwrap().ends_with(no.as_str()), "{no}: {got}");
        no
    });
    assert_ne!(numbers[0], numbers[1]);
}

#[test]
fn what_a_message_needs_is_asked_in_order() {
    let site = site(sent(ReasonCode::SUCCESS));
    let wrong = [
        ("{", "JSON"),
        (r#"{"payload":""}"#, "payload"),
        (r#"{"payload":"e!"}"#, "payload"),
        (r#"{"payload":"eA=="}"#, "channel_id or subscribers"),
        (r#"{"payload":"eA==","channel_id":" ","subscribers":[]}"#, "channel_id or subscribers"),
        (r#"{"payload":"eA==","subscribers":["a"]}"#, "sync_once"),
        (r#"{"payload":"eA==","channel_id":"g@","subscribers":["a"],"header":{"sync_once":1}}"#, "not both"),
        (r#"{"payload":"eA==","channel_id":"g@x","channel_type":2}"#, "@"),
        (r#"{"payload":"eA==","channel_id":"g"}"#, "channel_type"),
        (r#"{"payload":"eA==","channel_id":"g","channel_type":2,"expire":-1}"#, "expire"),
        (r#"{"payload":"eA==","channel_id":"g","channel_type":2,"header":[]}"#, "header"),
    ];
    for (body, why) in wrong {
        let msg = site.refuses("/message/send", body);
        assert!(msg.contains(why), "{body}: {msg}");
    }
}

#[test]
fn newer_callers_and_those_who_do_not_wait() {
    let site = site(sent(ReasonCode::SUCCESS));
    let ask = |path: &str, more: &str| {
        let body = format!(r#"{{"channel_id":"g","channel_type":2,"payload":[120],{more}}}"#);
        assert_eq!(site.post(path, body).code, StatusCode::OK);
        asked_to_send(&site)
    };
    let newer = ask("/message/send", r#""sender_uid":"s","no_persist":true,"sync_once":1"#);
    assert_eq!((newer.from_uid, newer.flags), (Text::from("s"), Flags::NO_PERSIST.with(Flags::SYNC_ONCE)));
    assert_eq!(ask("/message/send", r#""from_uid":"a","sender_uid":"s""#).from_uid, Text::from("a"));
    for (path, more, waits) in [
        ("/message/send", r#""wait":0"#, false),
        ("/message/send", r#""wait":false"#, false),
        ("/message/send", r#""wait":1"#, true),
        ("/message/send?wait=0", r#""wait":1"#, false),
        ("/message/send?wait=1", r#""wait":0"#, true),
    ] {
        assert_eq!(ask(path, more).wait, waits, "{path} {more}");
    }
    let body = r#"{"subscribers":["a","","b"],"header":{"sync_once":1},"payload":"eA==","client_msg_no":"x"}"#;
    let got = site.post("/message/send", body);
    assert_eq!(got.json()["status"], json!(200));
    let request = asked_to_send(&site);
    assert_eq!((request.subscribers, request.client_msg_no.len()), (list(&["a", "b"]), 33));
    assert_eq!((request.channel_id, request.channel_type), (Text::default(), 0));
}

#[test]
fn a_batch_names_those_it_did_not_reach() {
    let failed = vec![(Text::from("x@y"), ReasonCode::CHANNEL_ID_ERROR), (Text::from("z"), ReasonCode(200))];
    let site = site(ApiAnswer::SentBatch(failed));
    let body = r#"{"from_uid":"a","subscribers":["x@y","z","b"],"payload":"eA==","header":{"red_dot":1}}"#;
    let got = site.post("/message/sendbatch", body).json();
    assert_eq!(got["fail_uids"], json!(["x@y", "z"]));
    assert_eq!(got["reason"], json!([ReasonCode::CHANNEL_ID_ERROR.name().unwrap(), "reason 200"]));
    let request = ApiRequest::SendBatch {
        from_uid: Text::from("a"),
        subscribers: list(&["x@y", "z", "b"]),
        flags: Flags::RED_DOT,
        payload: b"x".as_slice().into(),
    };
    assert_eq!(site.asked(), request);
    let none = super::site(ApiAnswer::SentBatch(Vec::new())).post("/message/sendbatch", body).json();
    assert_eq!(none, json!({"fail_uids": [], "reason": []}));
    let many = vec!["u"; 1_001];
    for (body, why) in [
        (json!({"from_uid": " ", "subscribers": [], "payload": ""}), "from_uid"),
        (json!({"from_uid": "a", "subscribers": [], "payload": ""}), "subscribers"),
        (json!({"from_uid": "a", "subscribers": ["b"], "payload": ""}), "payload"),
        (json!({"from_uid": "a", "subscribers": many, "payload": "eA=="}), "at most 1000"),
    ] {
        let msg = site.refuses("/message/sendbatch", &body.to_string());
        assert!(msg.contains(why), "{msg}");
    }
}

#[test]
fn commands_are_shown_in_their_own_channel() {
    let channel = ChannelKey { id: Text::from("a@b"), kind: 1 };
    let site = site(ApiAnswer::Commands(vec![(channel, record(4))], Events::new()));
    let got = site.post("/message/sync", r#"{"uid":"a"}"#).json();
    assert_eq!((&got[0]["message_seq"], &got[0]["channel_id"]), (&json!(4), &json!("b____cmd")));
    let limit = |body: &str| {
        site.post("/message/sync", body.to_owned());
        match site.asked() {
            ApiRequest::CommandSync { uid, limit } if uid == "a" => limit,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(limit(r#"{"uid":"a","message_seq":9}"#), 200);
    assert_eq!(limit(r#"{"uid":"a","limit":7}"#), 7);
    assert_eq!(limit(r#"{"uid":"a","limit":99999999}"#), 10_000);
    site.fake.asked.lock().unwrap().clear();
    site.refuses("/message/sync", r#"{"uid":"a","limit":-1}"#);
    site.refuses("/message/sync", r#"{"uid":" "}"#);

    let site = super::site(ApiAnswer::Done);
    let asked = site.does("/message/syncack", r#"{"uid":"a","last_message_seq":1}"#);
    assert_eq!(asked, ApiRequest::CommandAck { uid: Text::from("a") });
    site.refuses("/message/syncack", r#"{"uid":"a"}"#);
    site.refuses("/message/syncack", r#"{"uid":"","last_message_seq":1}"#);
}

fn place(login_uid: &str, channel_id: &str, channel_type: u8) -> Place {
    Place { login_uid: Text::from(login_uid), channel_id: Text::from(channel_id), channel_type }
}

#[test]
fn messages_are_looked_up() {
    let site = site(page_of(&[2, 1]));
    let body = r#"{"login_uid":"a","channel_id":"b","channel_type":1,"message_seqs":[2],"message_ids":[101],
        "client_msg_nos":["x","y"]}"#;
    let got = site.post("/messages", body).json();
    assert_eq!((&got["start_message_seq"], &got["end_message_seq"], &got["more"]), (&json!(0), &json!(0), &json!(1)));
    assert_eq!((&got["messages"][0]["message_seq"], &got["messages"][1]["message_seq"]), (&json!(2), &json!(1)));
    let (seqs, ids, client_msg_nos) = (vec![2], vec![101], list(&["x", "y"]));
    let at = place("a", "b", 1);
    assert_eq!(site.asked(), ApiRequest::FindMessages { at, seqs, ids, client_msg_nos });
    for body in [
        r#"{"channel_id":"b","channel_type":1}"#,
        r#"{"login_uid":"a","channel_id":" ","channel_type":1}"#,
        r#"{"login_uid":"a","channel_id":"b"}"#,
        r#"{"login_uid":"a","channel_id":"b","channel_type":1,"message_seqs":[-1]}"#,
    ] {
        site.refuses("/messages", body);
        site.refuses("/message", body);
    }
    let many = json!({"channel_id": "g", "channel_type": 2, "message_ids": vec![1; 600], "message_seqs": vec![1; 401]});
    assert!(site.refuses("/messages", &many.to_string()).contains("1001 messages"));
}

#[test]
fn one_message_is_found_or_not() {
    let (found, lost) = (site(page_of(&[2])), site(page_of(&[])));
    let by_id = r#"{"login_uid":"a","channel_id":"b","channel_type":1,"message_id":102,"client_msg_no":"x"}"#;
    let got = found.post("/message", by_id).json();
    assert_eq!((&got["message_id"], &got["channel_id"]), (&json!(102), &json!("a")));
    assert!(
        matches!(found.asked(), ApiRequest::FindMessages { ids, client_msg_nos, .. } if ids == [102] && client_msg_nos.is_empty())
    );
    found.post("/message", r#"{"channel_id":"g","channel_type":2,"client_msg_no":"x"}"#);
    assert!(
        matches!(found.asked(), ApiRequest::FindMessages { ids, client_msg_nos, .. } if ids.is_empty() && client_msg_nos == list(&["x"]))
    );
    let get = "/message/byclientmsgno?channel_id=a%40b&channel_type=1&client_msg_no=x";
    assert_eq!(found.get(get).json()["message_seq"], json!(2));
    let (seqs, ids, client_msg_nos) = (vec![], vec![], list(&["x"]));
    assert_eq!(found.asked(), ApiRequest::FindMessages { at: place("", "a@b", 1), seqs, ids, client_msg_nos });
    let last = "/channel/last_message?login_uid=a&channel_id=b&channel_type=1";
    assert_eq!(found.get(last).json()["message_seq"], json!(2));
    assert_eq!(found.asked(), ApiRequest::LastMessage { at: place("a", "b", 1) });
    for got in [lost.post("/message", by_id), lost.get(get), lost.get(last)] {
        assert_eq!((got.code, got.json()), (StatusCode::OK, json!({"status": 404})));
    }
    found.refuses("/message", r#"{"channel_id":"g","channel_type":2}"#);
    for query in ["channel_type=1&client_msg_no=x", "channel_id=g&client_msg_no=x", "channel_id=g&channel_type=2"] {
        let got = found.get(&format!("/message/byclientmsgno?{query}"));
        assert_eq!((got.code, got.json()["status"].clone()), (StatusCode::BAD_REQUEST, json!(400)), "{query}");
    }
}

#[test]
fn the_newest_seq_of_a_channel() {
    let site = site(page_of(&[9]));
    assert_eq!(site.get("/channel/max_message_seq?channel_id=g&channel_type=2").json(), json!({"message_seq": 9}));
    assert_eq!(site.get("/channel/max_message_seq?channel_id=a%40b&channel_type=1").code, StatusCode::OK);
    for path in ["max_message_seq?channel_id=b&channel_type=1", "max_message_seq?channel_type=2", "last_message"] {
        assert_eq!(site.get(&format!("/channel/{path}")).code, StatusCode::BAD_REQUEST, "{path}");
    }
    // The pair does not say who reads.
    assert_eq!(site.get("/channel/last_message?channel_id=a%40b&channel_type=1").code, StatusCode::BAD_REQUEST);
}

#[test]
fn a_batch_of_windows_has_an_outcome_each() {
    let site = site(page_of(&[1]));
    let body = r#"{"login_uid":"a","items":[{"channel_id":"b","channel_type":1,"limit":5},{"channel_type":2}]}"#;
    let got = site.post("/channel/messagesyncbatch", body).json();
    assert_eq!((&got["items"][0]["channel_id"], &got["items"][0]["more"]), (&json!("b"), &json!(1)));
    assert_eq!(got["items"][0].get("error"), None);
    assert_eq!((&got["items"][1]["messages"], &got["items"][1]["channel_type"]), (&json!([]), &json!(2)));
    assert!(got["items"][1]["error"].as_str().unwrap().contains("channel_id"));
    assert!(matches!(site.asked(), ApiRequest::MessageSync(q) if q.login_uid == "a" && q.limit == 5));
    site.refuses("/channel/messagesyncbatch", r#"{"items":[]}"#);
}

#[test]
fn the_core_failing_is_a_400() {
    let site = site_with(ApiAnswer::Refused(Refusal::Busy), None, None);
    for path in ["/messages", "/message", "/channel/messagesync"] {
        let got = site.post(path, r#"{"login_uid":"a","channel_id":"b","channel_type":1,"message_id":1}"#);
        assert_eq!((got.code, got.json()["status"].clone()), (StatusCode::BAD_REQUEST, json!(400)));
    }
}
