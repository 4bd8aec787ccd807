//! Tests attachments with a real store (docs/guide/files.md).

use super::minio::Minio;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use wukong_client::{Channel, Login, UserApi};
use wukong_tests::support::{Api, Cluster, HttpResponse, Options, Server, TIMEOUT, jwt, wait_for, wait_until};

pub const LINK_BASE: &str = "https://chat.test";
pub const CONTENT: &str = "the bytes of a file";

pub fn options(minio: &Minio) -> Options {
    minio.file_options(Options::default().arg(jwt::FLAG).env("WK_CLIENTAPI_ADDR", "127.0.0.1:0"), LINK_BASE)
}

fn client_addr(server: &Server) -> String {
    server.ready_info()["client_api"].as_str().unwrap().to_owned()
}

/// Repeats a request while the store starts or a leader changes.
pub fn post(server: &Server, path: &str, body: &Value) -> Value {
    let attempt = || Some(server.api().post(path, body)).filter(|response| response.status == 200);
    wait_for(&format!("{path} {body}"), TIMEOUT, attempt).json()
}

pub fn fetch(method: &str, url: &str, headers: &[(&str, &str)], body: &str) -> HttpResponse {
    let rest = url.strip_prefix("http://").unwrap();
    let (addr, path) = rest.split_at(rest.find('/').unwrap());
    Api::new(addr).request(method, path, headers, body)
}

/// Returns a request that `uid` makes in the chat with Bob.
fn as_user(uid: &str, mut body: Value) -> Value {
    (body["login_uid"], body["channel_id"], body["channel_type"]) = (json!(uid), json!("bob"), json!(1));
    body
}

pub fn file_of(uid: &str, content_type: &str) -> Value {
    as_user(uid, json!({"size": CONTENT.len(), "content_type": content_type, "name": "é 1.x"}))
}

/// Returns the link.
pub fn upload(server: &Server, file: &Value) -> String {
    let signed = post(server, "/file/upload", file);
    let headers = signed["headers"].as_object().unwrap().iter().map(|(name, v)| (name.as_str(), v.as_str().unwrap()));
    let response = fetch("PUT", signed["upload_url"].as_str().unwrap(), &Vec::from_iter(headers), CONTENT);
    assert_eq!(response.status, 200, "{response:?}");
    signed["url"].as_str().unwrap().to_owned()
}

/// Returns the ID of the message.
pub fn send(server: &Server, uid: &str, link: &str) -> Value {
    let payload = STANDARD.encode(json!({"type": 2, "url": link}).to_string());
    let message = json!({"from_uid": uid, "channel_id": "bob", "channel_type": 1, "payload": payload});
    post(server, "/message/send", &message)["data"]["message_idstr"].take()
}

/// Follows a link without a token.
pub fn open(server: &Server, link: &str, headers: &[(&str, &str)]) -> HttpResponse {
    let (api, path) = (Api::new(&client_addr(server)), link.strip_prefix(LINK_BASE).unwrap());
    let response = wait_for("a leader", TIMEOUT, || Some(api.get(path)).filter(|response| response.status != 503));
    response.header("location").map(|url| fetch("GET", url, headers, "")).unwrap_or(response)
}

#[test]
#[ignore = "needs MinIO"]
fn store_accepts_only_the_signed_upload_and_serves_it_safely() {
    let minio = Minio::start(None);
    let server = Server::start(options(&minio));
    let signed = post(&server, "/file/upload", &file_of("ann", "image/png"));
    let [url, link] = ["upload_url", "url"].map(|name| signed[name].as_str().unwrap());
    let put = |headers: &[(&str, &str)], body: &str| {
        fetch("PUT", url, &[headers, &[("x-amz-copy-source-if-match", "never")]].concat(), body).status
    };
    let (png, once) = (("content-type", "image/png"), ("if-none-match", "*"));
    assert_eq!(put(&[png, once], &CONTENT.repeat(2)), 403);
    assert_eq!(put(&[("content-type", "text/html"), once], CONTENT), 403);
    assert_eq!([put(&[png, once], CONTENT), put(&[png, once], &CONTENT.to_uppercase())], [200, 412]);
    assert_ne!(put(&[png], &CONTENT.to_uppercase()), 200);
    assert_eq!(fetch("GET", url.split('?').next().unwrap(), &[], "").status, 403);

    let page = upload(&server, &file_of("ann", "text/html"));
    for (link, kind) in [(link, "inline"), (page.as_str(), "attachment")] {
        send(&server, "ann", link);
        let (response, expected) = (open(&server, link, &[]), format!("{kind}; filename*=UTF-8''%C3%A9%201.x"));
        assert_eq!((response.body.as_str(), response.header("content-disposition")), (CONTENT, Some(&*expected)));
    }
    assert_eq!(open(&server, link, &[("range", "bytes=4-8")]).body, "bytes");

    let api = UserApi::new(&client_addr(&server), &Login { token: jwt::token("ann"), ..Login::new("ann") });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let bob = Channel::person("bob");
    let link = runtime.block_on(api.upload(&bob, "", "Audio/WebM; codecs=opus", CONTENT.into())).unwrap();
    send(&server, "ann", &link);
    assert_eq!(runtime.block_on(api.download(&link, 100)).unwrap(), CONTENT);
}

#[test]
#[ignore = "needs MinIO"]
fn unreachable_bucket_rejects_uploads_without_using_the_quota() {
    let mut minio = Minio::start(None);
    minio.kill();
    let server = Server::start(options(&minio).arg(format!("--files-daily-quota={}", CONTENT.len())));
    let response = server.api().post("/file/upload", &file_of("ann", ""));
    assert_eq!((response.status, &response.json()["code"]), (503, &json!("bucket_unavailable")));
    minio.launch();
    upload(&server, &file_of("ann", ""));
}

#[test]
#[ignore = "needs MinIO"]
fn exactly_the_unused_objects_are_deleted_despite_a_lost_node_and_a_store_outage() {
    let mut minio = Minio::start(None);
    let flags = ["--files-upload-timeout=5s", "--files-unused-timeout=10s", "--files-sweep-interval=1s"];
    let mut cluster = Cluster::start(&flags.into_iter().fold(options(&minio), Options::arg));
    let server = &cluster.nodes[0];
    let [kept, recalled, deleted, aged, erased] = ["ann", "cat", "dan", "eve", "fay"].map(|uid| {
        let link = upload(server, &file_of(uid, "image/png"));
        (send(server, uid, &link), link)
    });
    let [old_avatar, avatar] = [(); 2].map(|()| {
        let file = json!({"login_uid": "ann", "avatar": true, "size": CONTENT.len(), "content_type": "image/png"});
        let link = upload(server, &file);
        post(server, "/profile/set", &json!({"login_uid": "ann", "avatar": link}));
        link
    });
    let unsent = upload(server, &file_of("ann", "image/png"));
    let revoked = [&recalled.1, &deleted.1, &aged.1, &erased.1];
    assert_eq!(revoked.map(|link| open(server, link, &[]).body), [CONTENT; 4]);

    minio.kill();
    post(server, "/message/recall", &as_user("cat", json!({"message_id": recalled.0})));
    post(server, "/message/delete", &as_user("dan", json!({"to_seq": 1})));
    send(server, "eve", "a newer message");
    post(server, "/retention", &as_user("eve", json!({"max_count": 1})));
    post(server, "/user/erase", &json!({"uid": "fay"}));
    wait_until("retention has deleted the message", || {
        post(server, "/retention/run", &json!({}));
        server.api().channel_messages("eve", "bob", 1, 1).len() == 1
    });
    assert_eq!(revoked.map(|link| open(server, link, &[]).status), [404; 4]);

    cluster.nodes[0].kill9();
    wait_until("a deletion has failed", || cluster.nodes[1..].iter().any(|node| node.log().contains("not deleted")));
    minio.launch();
    wait_until("the unused objects are deleted", || minio.count_objects("files") <= 2);
    let server = &cluster.nodes[1];
    assert_eq!([&kept.1, &avatar].map(|link| open(server, link, &[]).body), [CONTENT; 2]);
    assert_eq!([&unsent, &old_avatar].map(|link| open(server, link, &[]).status), [404; 2]);
}
