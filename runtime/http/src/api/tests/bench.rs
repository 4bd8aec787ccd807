//! The routes of load generators.

use super::super::BenchApi;
use super::{Fake, Settings, Site, list, site, site_of};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use serde_json::{Value, json};
use std::sync::Mutex;
use wukong_api::api::{ApiAnswer, ApiRequest, ListChange};
use wukong_api::error::Refusal;
use wukong_api::ids::ChannelKey;
use wukong_api::store::lists::{ChannelFlags, List};
use wukong_proto::Text;

fn bench(answer: ApiAnswer, token: Option<&str>, manager_token: Option<&str>) -> Site {
    let fake = Fake {
        answer,
        asked: Mutex::default(),
        not_ready: None,
        sample: Default::default(),
        connections: Default::default(),
    };
    let bench = BenchApi { token: token.map(str::to_owned) };
    site_of(fake, manager_token, Settings { bench: Some(bench), ..Settings::default() })
}

#[test]
fn they_exist_only_when_asked_for_and_want_their_token() {
    assert_eq!(site(ApiAnswer::Done).get("/bench/v1/capabilities").code, StatusCode::NOT_FOUND);
    assert_eq!(bench(ApiAnswer::Done, None, None).get("/bench/v1/capabilities").code, StatusCode::OK);
    let site = bench(ApiAnswer::Done, Some("tok"), Some("secret"));
    let with = |name: &str, value: &str| {
        site.send(Request::get("/bench/v1/snapshot").header(name, value).body(Body::empty()).unwrap())
    };
    assert_eq!(with("authorization", "Bearer tok").code, StatusCode::OK);
    for (name, value) in [
        ("authorization", "Bearer to"),
        ("authorization", "tok"),
        ("authorization", "Bearer tokk"),
        ("token", "secret"),
    ] {
        let got = with(name, value);
        assert_eq!(got.code, StatusCode::UNAUTHORIZED);
        assert!(got.json()["error"].is_string());
    }
    // Without a token of their own, the manager token guards them.
    let site = bench(ApiAnswer::Done, None, Some("secret"));
    assert_eq!(site.get("/bench/v1/snapshot").code, StatusCode::UNAUTHORIZED);
}

#[test]
fn a_generator_finds_what_it_looks_for() {
    let site = bench(ApiAnswer::Done, None, None);
    let got = site.get("/bench/v1/capabilities").json();
    assert_eq!((&got["enabled"], &got["version"]), (&json!(true), &json!("bench/v1")));
    for name in ["users_tokens_batch", "channels_batch", "channel_subscribers_batch", "snapshot"] {
        assert_eq!(got["supports"][name], json!(true), "{name}");
    }
    assert!(got["supports"]["channel_types"].as_array().unwrap().contains(&json!("group")));
    assert_eq!(got["limits"], json!({"max_batch_size": 10_000, "max_payload_bytes": 10_485_760}));
    let target = site.get("/bench/v1/capacity-target").json();
    let gateway = json!({"tcp_addr": "im.example:5100", "ws_addr": "ws://im.example:5200", "wss_addr": ""});
    assert_eq!(target, json!({"version": "bench/v1", "gateway": gateway}));
    assert!(site.get("/bench/v1/snapshot").json()["counts"]["reactor_turns"].is_u64());
}

fn batch(name: &str, items: Value) -> String {
    json!({"run_id": "r", "batch_id": "b", "upsert": true, name: items}).to_string()
}

#[test]
fn batches_are_done_item_by_item() {
    let site = bench(ApiAnswer::Done, None, None);
    let accepted = json!({"run_id": "r", "batch_id": "b", "accepted": 2});
    let users = json!([{"uid": "u1", "token": "t", "device_flag": 1}, {"uid": "u2", "token": "t", "device_level": 1}]);
    for name in ["users", "items"] {
        assert_eq!(site.post("/bench/v1/users/tokens", batch(name, users.clone())).json(), accepted);
        let asked =
            ApiRequest::SetToken { uid: Text::from("u2"), token: Text::from("t"), device_flag: 0, device_level: 1 };
        assert_eq!(site.asked(), asked);
        assert!(matches!(site.asked(), ApiRequest::SetToken { uid, .. } if uid == "u1"));
    }
    let channels =
        json!([{"channel_id": "g1", "channel_type": 2}, {"channel_id": "g2", "channel_type": 2, "large": true}]);
    assert_eq!(site.post("/bench/v1/channels", batch("channels", channels)).json(), accepted);
    let channel = ChannelKey { id: Text::from("g2"), kind: 2 };
    let flags = ChannelFlags { large: true, ..ChannelFlags::default() };
    assert_eq!(site.asked(), ApiRequest::SetChannel { channel: channel.clone(), flags });
    site.asked();
    let items = json!([{"channel_id": "g2", "channel_type": 2, "subscribers": ["a", "b"]}]);
    let told = json!({"run_id": "r", "batch_id": "b", "accepted": 1, "accepted_subscribers": 2});
    for (path, change) in [("", ListChange::Add(list(&["a", "b"]))), ("/remove", ListChange::Remove(list(&["a", "b"])))]
    {
        let got = site.post(&format!("/bench/v1/channels/subscribers{path}"), batch("items", items.clone()));
        assert_eq!(got.json(), told);
        assert_eq!(site.asked(), ApiRequest::ChangeList { channel: channel.clone(), list: List::Members, change });
    }
    let nobody = json!([{"channel_id": "g2", "channel_type": 2, "subscribers": []}]);
    assert_eq!(site.post("/bench/v1/channels/subscribers", batch("items", nobody)).code, StatusCode::OK);
    let reset = json!([{"channel_id": "g2", "channel_type": 2, "subscribers": ["a"], "reset": true}]);
    site.refuses("/bench/v1/channels/subscribers", &batch("items", reset));
    site.refuses("/bench/v1/users/tokens", r#"{"batch_id":"b","users":[{"uid":"u","token":"t"}]}"#);
    site.refuses("/bench/v1/users/tokens", r#"{"run_id":"r","users":[{"uid":"u","token":"t"}]}"#);
    site.refuses("/bench/v1/users/tokens", &batch("users", json!([{"uid": "u"}])));
    site.refuses("/bench/v1/users/tokens", &batch("users", json!(vec![json!({}); 10_001])));
}

#[test]
fn the_first_failure_fails_the_batch() {
    let site = bench(ApiAnswer::Refused(Refusal::Busy), None, None);
    let users = json!(vec![json!({"uid": "u", "token": "t"}); 600]);
    let got = site.post("/bench/v1/users/tokens", batch("users", users));
    assert_eq!((got.code, got.json()["status"].clone()), (StatusCode::BAD_REQUEST, json!(400)));
    assert!(site.fake.asked.lock().unwrap().len() < 600, "what was not begun is not begun");
}
