//! Tests for the user, device and system uid routes, and for the stubs of unsupported features.

use super::{server, texts};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use serde_json::json;
use wukong_api::api::{ApiRequest, ApiResponse, ChangeSystemUids, OnlineDevice, OnlineStatus, QuitDevices};
use wukong_api::error::Refusal;
use wukong_proto::Text;

#[test]
fn device_quit_maps_flag_to_devices() {
    let server = server(ApiResponse::Done);
    let quit = |flag: &str| server.post_ok("/user/device_quit", &format!(r#"{{"uid":"u","device_flag":{flag}}}"#));
    // A `device_flag` of -1 selects all devices.
    let expected = |flags: &[u8]| ApiRequest::QuitDevices(QuitDevices { uid: Text::from("u"), flags: flags.to_vec() });
    assert_eq!(quit("-1"), expected(&(0..=255).collect::<Vec<u8>>()));
    assert_eq!(quit("1"), expected(&[1]));
    assert_eq!(quit("null"), expected(&[0]));
    // The shard rejects an invalid uid. Such a uid has no devices to log out, so the route reports success.
    let invalid_uid = super::server(ApiResponse::Refused(Refusal::invalid("invalid uid")));
    assert_eq!(invalid_uid.post("/user/device_quit", r#"{"device_flag":-1}"#).json(), json!({"status": 200}));
    let busy = super::server(ApiResponse::Refused(Refusal::Busy));
    assert_eq!(busy.post("/user/device_quit", r#"{"uid":"u"}"#).code, StatusCode::BAD_REQUEST);
    server.assert_rejected("/user/device_quit", r#"{"uid":"u","device_flag":-2}"#);
    server.assert_rejected("/user/device_quit", r#"{"uid":"u","device_flag":300}"#);
}

#[test]
fn online_status_lists_one_entry_per_connection() {
    let device = OnlineDevice { uid: Text::from("u"), device_flag: 2 };
    let server = server(ApiResponse::Online(vec![device.clone(), device]));
    let response = server.post("/user/onlinestatus", r#"["u","v"]"#).json();
    assert_eq!(response[0], json!({"uid": "u", "device_flag": 2, "online": 1}));
    assert_eq!(response.as_array().map(Vec::len), Some(2), "expected one entry per connection");
    assert_eq!(server.pop_request(), ApiRequest::OnlineStatus(OnlineStatus { uids: texts(&["u", "v"]) }));
    for empty_body in ["[]", "null"] {
        assert_eq!(server.post("/user/onlinestatus", empty_body).json(), json!({"status": 200}));
    }
    server.assert_rejected("/user/onlinestatus", r#"{"uids":[]}"#);
    server.assert_rejected("/user/onlinestatus", "[1]");
    server.assert_rejected("/user/onlinestatus", "");
    assert!(
        server.assert_rejected("/user/onlinestatus", &json!(vec!["u"; 10_001]).to_string()).contains("at most 10000")
    );
    let none_online = super::server(ApiResponse::Online(vec![])).post("/user/onlinestatus", r#"["u"]"#).json();
    assert_eq!(none_online, json!([]));
}

#[test]
fn system_uids_are_added_removed_and_listed() {
    let server = server(ApiResponse::Done);
    for (path, add) in [("/user/systemuids_add", true), ("/user/systemuids_remove", false)] {
        let request = server.post_ok(path, r#"{"uids":["s",""]}"#);
        assert_eq!(request, ApiRequest::ChangeSystemUids(ChangeSystemUids { uids: texts(&["s"]), add }));
        assert_eq!(server.post(path, r#"{"uids":[]}"#).json(), json!({"status": 200}));
        server.assert_rejected(path, r#"{"uids":"s"}"#);
    }
    for path in ["/user/systemuids_add_to_cache", "/user/systemuids_remove_from_cache"] {
        assert_eq!(server.post(path, r#"{"uids":["s"]}"#).json(), json!({"status": 200}));
        server.assert_rejected(path, "[]");
    }
    assert_eq!(super::server(ApiResponse::Uids(texts(&["s"]))).get("/user/systemuids").json(), json!(["s"]));
    assert_eq!(super::server(ApiResponse::Uids(vec![])).get("/user/systemuids").json(), json!([]));
}

#[test]
fn unsupported_features_return_specified_responses() {
    let server = server(ApiResponse::Done);
    let migrated = json!({"status": "completed", "step": "", "last_err": null, "try_count": 0});
    assert_eq!(server.get("/migrate/result").json(), migrated);
    for path in ["/tags", "/plugins", "/plugin/bind"] {
        assert_eq!(server.get(path).json(), json!([]), "{path}");
    }
    assert_eq!(server.post("/tag/remove", "{}").json(), json!({"status": 200}));
    assert_eq!(server.get("/tag").code, StatusCode::BAD_REQUEST);
    for path in ["/pluginconfig/p", "/plugin/bind", "/plugin/unbind", "/plugin/uninstall", "/user/update_plugin_no"] {
        server.assert_rejected(path, "{}");
    }
    for method in ["GET", "PUT", "POST"] {
        let response =
            server.send(Request::builder().method(method).uri("/plugins/p/x/y").body(Body::empty()).unwrap());
        assert_eq!((response.code, response.json()["status"].clone()), (StatusCode::BAD_REQUEST, json!(404)));
    }
}
