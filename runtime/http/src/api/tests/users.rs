//! Users, devices, system accounts; and what this server does not have.

use super::{list, site};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use serde_json::json;
use wukong_api::api::{ApiAnswer, ApiRequest, OnlineDevice};
use wukong_api::error::Refusal;
use wukong_proto::Text;

#[test]
fn devices_quit() {
    let site = site(ApiAnswer::Done);
    let quit = |flag: &str| site.does("/user/device_quit", &format!(r#"{{"uid":"u","device_flag":{flag}}}"#));
    let expected = |flags: &[u8]| ApiRequest::QuitDevices { uid: Text::from("u"), flags: flags.to_vec() };
    assert_eq!(quit("-1"), expected(&(0..=255).collect::<Vec<u8>>()));
    assert_eq!(quit("1"), expected(&[1]));
    assert_eq!(quit("null"), expected(&[0]));
    // Nobody has no devices.
    let nobody = super::site(ApiAnswer::Refused(Refusal::invalid("a uid must be")));
    assert_eq!(nobody.post("/user/device_quit", r#"{"device_flag":-1}"#).json(), json!({"status": 200}));
    let busy = super::site(ApiAnswer::Refused(Refusal::Busy));
    assert_eq!(busy.post("/user/device_quit", r#"{"uid":"u"}"#).code, StatusCode::BAD_REQUEST);
    site.refuses("/user/device_quit", r#"{"uid":"u","device_flag":-2}"#);
    site.refuses("/user/device_quit", r#"{"uid":"u","device_flag":300}"#);
}

#[test]
fn who_is_online() {
    let device = OnlineDevice { uid: Text::from("u"), device_flag: 2 };
    let site = site(ApiAnswer::Online(vec![device.clone(), device]));
    let got = site.post("/user/onlinestatus", r#"["u","v"]"#).json();
    assert_eq!(got[0], json!({"uid": "u", "device_flag": 2, "online": 1}));
    assert_eq!(got.as_array().map(Vec::len), Some(2), "one for each connection");
    assert_eq!(site.asked(), ApiRequest::OnlineStatus { uids: list(&["u", "v"]) });
    for nobody in ["[]", "null"] {
        assert_eq!(site.post("/user/onlinestatus", nobody).json(), json!({"status": 200}));
    }
    site.refuses("/user/onlinestatus", r#"{"uids":[]}"#);
    site.refuses("/user/onlinestatus", "[1]");
    site.refuses("/user/onlinestatus", "");
    assert!(site.refuses("/user/onlinestatus", &json!(vec!["u"; 10_001]).to_string()).contains("at most 10000"));
    let nobody = super::site(ApiAnswer::Online(vec![])).post("/user/onlinestatus", r#"["u"]"#).json();
    assert_eq!(nobody, json!([]));
}

#[test]
fn system_accounts_change() {
    let site = site(ApiAnswer::Done);
    for (path, add) in [("/user/systemuids_add", true), ("/user/systemuids_remove", false)] {
        let asked = site.does(path, r#"{"uids":["s",""]}"#);
        assert_eq!(asked, ApiRequest::ChangeSystemUids { uids: list(&["s"]), add });
        assert_eq!(site.post(path, r#"{"uids":[]}"#).json(), json!({"status": 200}));
        site.refuses(path, r#"{"uids":"s"}"#);
    }
    for path in ["/user/systemuids_add_to_cache", "/user/systemuids_remove_from_cache"] {
        assert_eq!(site.post(path, r#"{"uids":["s"]}"#).json(), json!({"status": 200}));
        site.refuses(path, "[]");
    }
    assert_eq!(super::site(ApiAnswer::Uids(list(&["s"]))).get("/user/systemuids").json(), json!(["s"]));
    assert_eq!(super::site(ApiAnswer::Uids(vec![])).get("/user/systemuids").json(), json!([]));
}

#[test]
fn what_is_not_there_answers_as_agreed() {
    let site = site(ApiAnswer::Done);
    let migrated = json!({"status": "completed", "step": "", "last_err": null, "try_count": 0});
    assert_eq!(site.get("/migrate/result").json(), migrated);
    for path in ["/tags", "/plugins", "/plugin/bind"] {
        assert_eq!(site.get(path).json(), json!([]), "{path}");
    }
    assert_eq!(site.post("/tag/remove", "{}").json(), json!({"status": 200}));
    assert_eq!(site.get("/tag").code, StatusCode::BAD_REQUEST);
    for path in ["/pluginconfig/p", "/plugin/bind", "/plugin/unbind", "/plugin/uninstall", "/user/update_plugin_no"] {
        site.refuses(path, "{}");
    }
    for method in ["GET", "PUT", "POST"] {
        let got = site.send(Request::builder().method(method).uri("/plugins/p/x/y").body(Body::empty()).unwrap());
        assert_eq!((got.code, got.json()["status"].clone()), (StatusCode::BAD_REQUEST, json!(404)));
    }
}
