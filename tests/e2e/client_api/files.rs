//! Tests the errors of attachments, and who can use their links.

use super::{backend, call_as, client_addr, in_team, options, outcome, send};
use serde_json::json;
use wukong_tests::support::{Api, Server};

#[test]
fn routes_name_the_missing_bucket() {
    let server = Server::start(options());
    let download = Api::new(&client_addr(&server)).get("/file/x");
    for response in [call_as(&server, "ann", "/file/upload", &json!({"size": 0})), download] {
        assert_eq!(outcome(&response), "403 files_disabled");
    }
}

#[test]
fn upload_url_signs_the_size_the_type_and_both_conditions() {
    let server = Server::start(options().with_fake_bucket());
    let file = json!({"avatar": true, "size": 1, "content_type": "image/png"});
    let signed = call_as(&server, "ann", "/file/upload", &file).json();
    let headers = json!({"content-type": "image/png", "if-none-match": "*", "x-amz-copy-source-if-match": "never"});
    assert_eq!(signed["headers"], headers);
    let url = signed["upload_url"].as_str().unwrap();
    let names = url.split(['?', '&']).find_map(|pair| pair.strip_prefix("X-Amz-SignedHeaders=")).unwrap();
    for name in headers.as_object().unwrap().keys().map(String::as_str).chain(["content-length"]) {
        assert!(names.contains(name), "{name} is not in {names}");
    }
}

#[test]
fn rejected_upload_uses_no_quota_and_only_a_sent_link_works() {
    let server = Server::start(options().with_fake_bucket().arg("--files-max-size=100").arg("--files-daily-quota=100"));
    backend(&server, "/channel", &in_team(json!({"subscribers": ["ann", "muted"]})));
    backend(&server, "/channel/blacklist_add", &in_team(json!({"uids": ["muted"]})));
    for (uid, mut body, expected) in [
        ("eve", json!({"size": 1}), "403 channel_not_accessible"),
        ("muted", json!({"size": 1}), "403 send_not_allowed"),
        ("ann", json!({"size": 101}), "413 file_too_large"),
        ("ann", json!({"size": 1, "content_type": "video/mp4,text/html"}), "400 invalid_request"),
        ("ann", json!({"size": 1, "content_type": "image/svg+xml", "avatar": true}), "400 invalid_request"),
        ("ann", json!({"size": 1, "name": "a\r\nb"}), "400 invalid_request"),
    ] {
        body["login_uid"] = uid.into();
        let body = in_team(body);
        for response in [call_as(&server, uid, "/file/upload", &body), server.api().post("/file/upload", &body)] {
            assert_eq!(outcome(&response), expected, "{body}");
        }
    }
    let upload = |size: u64| call_as(&server, "ann", "/file/upload", &in_team(json!({"size": size})));
    let id = upload(100).json()["file_id"].as_str().unwrap().to_owned();
    assert_eq!(outcome(&upload(1)), "403 file_quota_exceeded");

    let open = |id: &str| Api::new(&client_addr(&server)).get(&format!("/file/{id}"));
    assert_eq!(outcome(&open(&id)), "404 file_not_found");
    send(&server, "ann", &id);
    assert_eq!(open(&id).status, 302);
    let in_slot = |slot: &str| format!("wkf{slot}{}", &id[7..]);
    for guess in [format!("{}{:032}", &id[..7], 0), in_slot("0040"), in_slot("ffff"), "%ff".to_owned()] {
        assert_eq!(outcome(&open(&guess)), "404 file_not_found", "{guess}");
    }
}
