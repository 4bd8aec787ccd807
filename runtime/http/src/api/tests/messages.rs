//! Tests for the routes that send and read messages.

use super::{TestServer, server, server_with, texts};
use axum::http::StatusCode;
use serde_json::json;
use wukong_api::api::{
    ApiRequest, ApiResponse, ChannelLocator, CommandAck, CommandPage, CommandSync, Events, FindMessages, LastMessage,
    MessagePage, SendBatch, SendRequest, SendResult,
};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, Epoch};
use wukong_api::store::Record;
use wukong_proto::{Actor, Flags, ReasonCode, Setting, Text};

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
        by_backend: false,
        is_silent: false,
    }
}

fn page_response(seqs: &[u64]) -> ApiResponse {
    ApiResponse::Messages(MessagePage {
        deleted_to: 0,
        start: 5,
        end: 9,
        more: true,
        channel_id: Text::from("a@b"),
        channel_type: 1,
        messages: seqs.iter().map(|seq| record(*seq)).collect(),
        events: Events::new(),
        ..MessagePage::default()
    })
}

fn sent_response(reason: ReasonCode) -> ApiResponse {
    ApiResponse::Sent(SendResult { message_id: 7, seq: 3, client_msg_no: Text::from("no"), reason })
}

fn pop_send_request(server: &TestServer) -> SendRequest {
    match server.pop_request() {
        ApiRequest::Send(request) => *request,
        other => panic!("expected a Send request, got {other:?}"),
    }
}

#[test]
fn send_returns_outcome_both_flat_and_nested() {
    let server = server(sent_response(ReasonCode::SUCCESS));
    let body = r#"{"header":{"no_persist":1,"red_dot":1,"sync_once":2},"client_msg_no":"c1","from_uid":"a",
        "channel_id":"g","channel_type":2,"expire":60,"payload":"eA==","topic":"t","setting":128,"is_stream":1,
        "device_id":"d","tag_key":"k"}"#;
    let response = server.post("/message/send", body);
    let outcome = json!({"message_id": 7, "message_idstr": "7", "message_seq": 3, "client_msg_no": "no", "reason": 1});
    let mut expected = outcome.clone();
    expected["status"] = json!(200);
    expected["data"] = outcome;
    assert_eq!((response.code, response.json()), (StatusCode::OK, expected));
    let expected = SendRequest {
        from_uid: Text::from("a"),
        check: false,
        from_plugin: false,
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
    assert_eq!(pop_send_request(&server), expected);
    // If the message is rejected, the response is HTTP 200 with a reason code. If the outcome is unknown, as after a
    // timeout, the response is HTTP 400.
    let response = super::server(sent_response(ReasonCode::BAN)).post("/message/send", body);
    assert_eq!(
        (response.code, &response.json()["data"]["reason"], &response.json()["reason"]),
        (StatusCode::OK, &json!(19), &json!(19))
    );
    let response = super::server(ApiResponse::Refused(Refusal::Timeout)).post("/message/send", body);
    assert_eq!((response.code, response.json()["status"].clone()), (StatusCode::BAD_REQUEST, json!(400)));
}

#[test]
fn send_generates_client_msg_no_and_reports_it_on_timeout() {
    let server = server(ApiResponse::Refused(Refusal::Timeout));
    let msg_nos = [r#""client_msg_no":" ""#, r#""topic":"""#].map(|extra_fields| {
        let body = format!(r#"{{"channel_id":"g","channel_type":2,"payload":"eA==",{extra_fields}}}"#);
        let response = server.post("/message/send", body).json();
        let msg_no = pop_send_request(&server).client_msg_no;
        assert!(
            // A generated `client_msg_no` has 33 characters.
            msg_no.len() == 33 && response["msg"].as_str().unwrap().ends_with(msg_no.as_str()),
            "{msg_no}: {response}"
        );
        msg_no
    });
    assert_ne!(msg_nos[0], msg_nos[1]);
}

#[test]
fn send_validates_fields_in_order() {
    let server = server(sent_response(ReasonCode::SUCCESS));
    let cases = [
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
    for (body, expected) in cases {
        let msg = server.assert_rejected("/message/send", body);
        assert!(msg.contains(expected), "{body}: {msg}");
    }
}

#[test]
fn send_accepts_v3_fields_and_wait_option() {
    let server = server(sent_response(ReasonCode::SUCCESS));
    let send = |path: &str, extra_fields: &str| {
        let body = format!(r#"{{"channel_id":"g","channel_type":2,"payload":[120],{extra_fields}}}"#);
        assert_eq!(server.post(path, body).code, StatusCode::OK);
        pop_send_request(&server)
    };
    let v3_request = send("/message/send", r#""sender_uid":"s","no_persist":true,"sync_once":1"#);
    assert_eq!((v3_request.from_uid, v3_request.flags), (Text::from("s"), Flags::NO_PERSIST.with(Flags::SYNC_ONCE)));
    assert_eq!(send("/message/send", r#""from_uid":"a","sender_uid":"s""#).from_uid, Text::from("a"));
    let headers = [r#""header":null"#, r#""header":{}"#, r#""header":{"red_dot":0}"#, r#""red_dot":false"#];
    assert_eq!(headers.map(|header| send("/message/send", header).flags.red_dot()), [true, true, false, false]);
    for (path, extra_fields, should_wait) in [
        ("/message/send", r#""wait":0"#, false),
        ("/message/send", r#""wait":false"#, false),
        ("/message/send", r#""wait":1"#, true),
        ("/message/send?wait=0", r#""wait":1"#, false),
        ("/message/send?wait=1", r#""wait":0"#, true),
    ] {
        assert_eq!(send(path, extra_fields).wait, should_wait, "{path} {extra_fields}");
    }
    let body = r#"{"subscribers":["a","","b"],"header":{"sync_once":1},"payload":"eA==","client_msg_no":"x"}"#;
    let response = server.post("/message/send", body);
    assert_eq!(response.json()["status"], json!(200));
    let request = pop_send_request(&server);
    assert_eq!((request.subscribers, request.client_msg_no.len()), (texts(&["a", "b"]), 33));
    assert_eq!((request.channel_id, request.channel_type), (Text::default(), 0));
}

#[test]
fn send_batch_lists_failed_recipients() {
    let failures = vec![(Text::from("x@y"), ReasonCode::CHANNEL_ID_ERROR), (Text::from("z"), ReasonCode(200))];
    let server = server(ApiResponse::SentBatch(failures));
    let body = r#"{"from_uid":"a","subscribers":["x@y","z","b"],"payload":"eA==","header":{"red_dot":1}}"#;
    let response = server.post("/message/sendbatch", body).json();
    assert_eq!(response["fail_uids"], json!(["x@y", "z"]));
    assert_eq!(response["reason"], json!([ReasonCode::CHANNEL_ID_ERROR.name().unwrap(), "reason 200"]));
    let request = ApiRequest::SendBatch(SendBatch {
        from_uid: Text::from("a"),
        subscribers: texts(&["x@y", "z", "b"]),
        flags: Flags::RED_DOT,
        payload: b"x".as_slice().into(),
    });
    assert_eq!(server.pop_request(), request);
    let no_failures = super::server(ApiResponse::SentBatch(Vec::new())).post("/message/sendbatch", body).json();
    assert_eq!(no_failures, json!({"fail_uids": [], "reason": []}));
    let many = vec!["u"; 1_001];
    for (body, expected) in [
        (json!({"from_uid": " ", "subscribers": [], "payload": ""}), "from_uid"),
        (json!({"from_uid": "a", "subscribers": [], "payload": ""}), "subscribers"),
        (json!({"from_uid": "a", "subscribers": ["b"], "payload": ""}), "payload"),
        (json!({"from_uid": "a", "subscribers": many, "payload": "eA=="}), "at most 1000"),
    ] {
        let msg = server.assert_rejected("/message/sendbatch", &body.to_string());
        assert!(msg.contains(expected), "{msg}");
    }
}

#[test]
fn command_sync_returns_command_channel_ids() {
    let channel = ChannelKey { id: Text::from("a@b"), kind: 1 };
    let server =
        server(ApiResponse::Commands(CommandPage { commands: vec![(channel, record(4))], events: Events::new() }));
    let response = server.post("/message/sync", r#"{"uid":"a"}"#).json();
    assert_eq!((&response[0]["message_seq"], &response[0]["channel_id"]), (&json!(4), &json!("b____cmd")));
    let effective_limit = |body: &str| {
        server.post("/message/sync", body.to_owned());
        match server.pop_request() {
            ApiRequest::CommandSync(CommandSync { uid, limit, device: None }) if uid == "a" => limit,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(effective_limit(r#"{"uid":"a","message_seq":9}"#), 200);
    assert_eq!(effective_limit(r#"{"uid":"a","limit":7}"#), 7);
    assert_eq!(effective_limit(r#"{"uid":"a","limit":99999999}"#), 10_000);
    server.shards.requests.lock().unwrap().clear();
    server.assert_rejected("/message/sync", r#"{"uid":"a","limit":-1}"#);
    server.assert_rejected("/message/sync", r#"{"uid":" "}"#);

    let server = super::server(ApiResponse::Done);
    let request = server.post_ok("/message/syncack", r#"{"uid":"a","last_message_seq":1}"#);
    assert_eq!(request, ApiRequest::CommandAck(CommandAck { uid: Text::from("a"), device: None }));
    server.assert_rejected("/message/syncack", r#"{"uid":"a"}"#);
    server.assert_rejected("/message/syncack", r#"{"uid":"","last_message_seq":1}"#);
}

fn make_locator(login_uid: &str, channel_id: &str, channel_type: u8) -> ChannelLocator {
    ChannelLocator::new(Actor::from_login_uid(login_uid), channel_id, channel_type)
}

#[test]
fn messages_are_found_by_seq_id_and_client_msg_no() {
    let server = server(page_response(&[2, 1]));
    let body = r#"{"login_uid":"a","channel_id":"b","channel_type":1,"message_seqs":[2],"message_ids":[101],
        "client_msg_nos":["x","y"]}"#;
    let response = server.post("/messages", body).json();
    assert_eq!(
        (&response["start_message_seq"], &response["end_message_seq"], &response["more"]),
        (&json!(0), &json!(0), &json!(1))
    );
    assert_eq!(
        (&response["messages"][0]["message_seq"], &response["messages"][1]["message_seq"]),
        (&json!(2), &json!(1))
    );
    let (seqs, ids, client_msg_nos) = (vec![2], vec![101], texts(&["x", "y"]));
    let locator = make_locator("a", "b", 1);
    assert_eq!(
        server.pop_request(),
        ApiRequest::FindMessages(FindMessages { locator, seqs, ids, client_msg_nos, from_uid: Text::EMPTY })
    );
    for body in [
        r#"{"channel_id":"b","channel_type":1}"#,
        r#"{"login_uid":"a","channel_id":" ","channel_type":1}"#,
        r#"{"login_uid":"a","channel_id":"b"}"#,
        r#"{"login_uid":"a","channel_id":"b","channel_type":1,"message_seqs":[-1]}"#,
    ] {
        server.assert_rejected("/messages", body);
        server.assert_rejected("/message", body);
    }
    let many = json!({"channel_id": "g", "channel_type": 2, "message_ids": vec![1; 600], "message_seqs": vec![1; 401]});
    assert!(server.assert_rejected("/messages", &many.to_string()).contains("1001 messages"));
}

#[test]
fn single_message_lookup_returns_message_or_status_404() {
    let (found, missing) = (server(page_response(&[2])), server(page_response(&[])));
    let by_id = r#"{"login_uid":"a","channel_id":"b","channel_type":1,"message_id":102,"client_msg_no":"x"}"#;
    let response = found.post("/message", by_id).json();
    assert_eq!((&response["message_id"], &response["channel_id"]), (&json!(102), &json!("a")));
    assert!(matches!(
        found.pop_request(),
        ApiRequest::FindMessages(FindMessages { ids, client_msg_nos, .. }) if ids == [102] && client_msg_nos.is_empty()
    ));
    found.post("/message", r#"{"channel_id":"g","channel_type":2,"client_msg_no":"x"}"#);
    assert!(matches!(
        found.pop_request(),
        ApiRequest::FindMessages(find) if find.ids.is_empty() && find.client_msg_nos == texts(&["x"])
    ));
    let by_msg_no_path = "/message/byclientmsgno?channel_id=a%40b&channel_type=1&client_msg_no=x";
    assert_eq!(found.get(by_msg_no_path).json()["message_seq"], json!(2));
    let (seqs, ids, client_msg_nos) = (vec![], vec![], texts(&["x"]));
    assert_eq!(
        found.pop_request(),
        ApiRequest::FindMessages(FindMessages {
            locator: make_locator("", "a@b", 1),
            seqs,
            ids,
            client_msg_nos,
            from_uid: Text::EMPTY
        })
    );
    let last_message_path = "/channel/last_message?login_uid=a&channel_id=b&channel_type=1";
    assert_eq!(found.get(last_message_path).json()["message_seq"], json!(2));
    assert_eq!(found.pop_request(), ApiRequest::LastMessage(LastMessage { locator: make_locator("a", "b", 1) }));
    for response in [missing.post("/message", by_id), missing.get(by_msg_no_path), missing.get(last_message_path)] {
        assert_eq!((response.code, response.json()), (StatusCode::OK, json!({"status": 404})));
    }
    found.assert_rejected("/message", r#"{"channel_id":"g","channel_type":2}"#);
    for query in ["channel_type=1&client_msg_no=x", "channel_id=g&client_msg_no=x", "channel_id=g&channel_type=2"] {
        let response = found.get(&format!("/message/byclientmsgno?{query}"));
        assert_eq!(
            (response.code, response.json()["status"].clone()),
            (StatusCode::BAD_REQUEST, json!(400)),
            "{query}"
        );
    }
}

#[test]
fn max_message_seq_returns_latest_seq() {
    let server = server(page_response(&[9]));
    assert_eq!(server.get("/channel/max_message_seq?channel_id=g&channel_type=2").json(), json!({"message_seq": 9}));
    assert_eq!(server.get("/channel/max_message_seq?channel_id=a%40b&channel_type=1").code, StatusCode::OK);
    for path in ["max_message_seq?channel_id=b&channel_type=1", "max_message_seq?channel_type=2", "last_message"] {
        assert_eq!(server.get(&format!("/channel/{path}")).code, StatusCode::BAD_REQUEST, "{path}");
    }
    // Unlike `max_message_seq`, `last_message` requires `login_uid` even with the channel ID `a@b`, which does not say
    // which of the two users is reading.
    assert_eq!(server.get("/channel/last_message?channel_id=a%40b&channel_type=1").code, StatusCode::BAD_REQUEST);
}

#[test]
fn message_sync_batch_returns_result_per_item() {
    let server = server(page_response(&[1]));
    let body = r#"{"login_uid":"a","items":[{"channel_id":"b","channel_type":1,"limit":5},{"channel_type":2}]}"#;
    let response = server.post("/channel/messagesyncbatch", body).json();
    assert_eq!((&response["items"][0]["channel_id"], &response["items"][0]["more"]), (&json!("b"), &json!(1)));
    assert_eq!(response["items"][0].get("error"), None);
    assert_eq!((&response["items"][1]["messages"], &response["items"][1]["channel_type"]), (&json!([]), &json!(2)));
    assert!(response["items"][1]["error"].as_str().unwrap().contains("channel_id"));
    assert!(matches!(server.pop_request(), ApiRequest::MessageSync(q) if q.actor.login_uid() == "a" && q.limit == 5));
    server.assert_rejected("/channel/messagesyncbatch", r#"{"items":[]}"#);
}

#[test]
fn core_refusal_of_read_returns_400() {
    let server = server_with(ApiResponse::Refused(Refusal::Busy), None, None);
    for path in ["/messages", "/message", "/channel/messagesync"] {
        let response = server.post(path, r#"{"login_uid":"a","channel_id":"b","channel_type":1,"message_id":1}"#);
        assert_eq!((response.code, response.json()["status"].clone()), (StatusCode::BAD_REQUEST, json!(400)));
    }
}

#[test]
fn reaction_to_missing_message_names_recall_as_cause() {
    let server = server(ApiResponse::Refused(wukong_api::error::ErrorCode::MessageNotFound.into()));
    let body = r#"{"login_uid":"ann","channel_id":"g","channel_type":2,"message_id":7,"emoji":"a"}"#;
    let error = server.post("/message/react", body).json();
    assert_eq!(error["code"], "message_not_found");
    assert!(error["msg"].as_str().unwrap().starts_with("message 7 is recalled"), "{error}");
}

#[test]
fn negative_limit_of_reactions_names_value_and_range() {
    let body = r#"{"login_uid":"ann","channel_id":"g","channel_type":2,"limit":-1}"#;
    let error = server(ApiResponse::Done).post("/channel/reactions", body).json();
    assert_eq!(error["msg"], "limit must be from 1 to 200, not -1; omit it to get 100");
}
