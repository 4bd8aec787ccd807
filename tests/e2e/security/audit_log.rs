//! Tests that each destructive or cluster-changing call leaves one log line, without secrets or erased uids.

use serde_json::{Value, json};
use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;
use wukong_tests::server_binary;
use wukong_tests::support::pages::with_console;
use wukong_tests::support::process::run_ok;
use wukong_tests::support::{Api, Cluster, Options, Server, TIMEOUT, wait_for};

/// The POST routes that are not logged, because they read, add data, or change what a later call can change back. The
/// other routes must leave a line, so a new route needs a decision.
const UNLOGGED_ROUTES: &str = "/account/devices /account/export \
    /backup/begin /backup/end /backup/read /channel /channel/blacklist_remove \
    /channel/messagesync /channel/messagesyncbatch /channel/messageupdates /channel/pins /channel/reactions \
    /channel/receipts /channel/subscriber_add /channel/whitelist_add /conversation/channels /conversation/list \
    /conversation/retry /conversation/sync /conversation/syncByChannels /conversation/unread /conversations/activate \
    /conversations/clearUnread /conversations/delete /conversations/mentions /conversations/read \
    /conversations/read/sync /conversations/setUnread /conversations/settings /conversations/settings/sync \
    /directory/search /user/privacy \
    /file/upload /group/accept /group/add /group/create /group/decline /group/invitations /group/join /group/leave \
    /group/link/create /group/link/revoke /group/list /group/members /group/moderation /group/preview /group/role \
    /group/uninvite /message \
    /message/cmd/bind /message/cmd/unbind /message/event /message/eventsync /message/import /message/pin \
    /message/react /message/search /message/send /message/sendbatch /message/sync /message/syncack /message/update \
    /messages /notifications/config /notifications/register /notifications/unregister /plugin/bind /plugin/unbind \
    /plugins/wk.plugin.search/usersearch /profile/get /profile/set /route/batch /tag/remove /tmpchannel/subscriber_set \
    /trace /user/block /user/blocked /user/online /user/onlinestatus /user/systemuids_add_to_cache \
    /user/systemuids_remove_from_cache /user/token /user/unblock /user/update_plugin_no \
    /message/report /user/report";

/// Returns the lines of the audit log without their constant part. A line is written before its response is sent.
fn audit_lines(server: &Server) -> Vec<String> {
    server.log().lines().filter_map(|line| Some(line.split_once("audit: administrative call ")?.1.to_owned())).collect()
}

/// Returns the only line that `call` adds to the audit log.
#[track_caller]
fn line_of<T>(server: &Server, call: impl FnOnce() -> T) -> String {
    let before = audit_lines(server).len();
    call();
    let mut lines = audit_lines(server).split_off(before);
    assert_eq!(lines.len(), 1, "{lines:#?}");
    lines.remove(0)
}

#[test]
fn each_destructive_route_leaves_one_line() {
    let server = Server::start(Options::default().arg("--log=error"));
    let (api, mut expected) = (server.api(), Vec::new());
    for (path, methods) in api.get("/openapi.json").json()["paths"].as_object().unwrap() {
        let Some(operation) = methods.get("post") else { continue };
        let url = path.replace("{plugin}", "x").replace("{id}", "17");
        let _ =
            Api::new(&server.http()).post(&url, &operation["requestBody"]["content"]["application/json"]["example"]);
        if !UNLOGGED_ROUTES.split_whitespace().any(|route| route == path) {
            expected.push(format!("route={url}"));
        }
    }
    let lines = audit_lines(&server);
    assert_eq!(Vec::from_iter(lines.iter().filter_map(|line| line.split(' ').next())), expected);
    let reset = json!({"channel_id": "team", "channel_type": 2, "reset": 1});
    for path in ["/channel", "/channel/subscriber_add"] {
        assert!(line_of(&server, || api.post(path, &reset)).starts_with(&format!("route={path} ")));
    }
}

#[test]
fn line_has_the_caller_the_subject_and_the_result_but_no_secret() {
    let options = with_console().env("WK_MANAGERTOKEN", "walnut-token").env("WK_AUTH_USERS", "eva:walnut-word:*");
    let server = Server::start(options);
    let post = |api: &Api, token: &str, path: &str, body: Value| {
        api.request("POST", path, &[("Authorization", &format!("Bearer {token}"))], &body.to_string())
    };
    let call = |path: &str, body: Value| post(&server.api(), "walnut-token", path, body);
    let message = json!({"channel_id": "team", "channel_type": 2, "from_uid": "hazel", "payload": "aGk="});
    (0..2).for_each(|_| assert_eq!(call("/message/send", message.clone()).status, 200));

    let console = Api::new(server.ready_info()["manager"].as_str().unwrap());
    let session = console.post("/manager/login", &json!({"username": "eva", "password": "walnut-word"})).json();
    let deletion = json!({"channel_id": "team", "channel_type": 2, "to_seq": 1});
    assert_eq!(
        line_of(&server, || post(&console, session["token"].as_str().unwrap(), "/message/delete", deletion)),
        "route=/message/delete port=console account=\"eva\" client=127.0.0.1 \
         subject={\"channel_id\":\"team\",\"channel_type\":2,\"to_seq\":1} status=200 \
         result={\"dry_run\":false,\"messages\":1}"
    );

    let mut command = Command::new(server_binary());
    command.args(["cluster", "upgrade", "--http", &server.http()]).env_clear().env("WK_MANAGERTOKEN", "walnut-token");
    let line = line_of(&server, || run_ok(&mut command));
    assert!(line.starts_with("route=/cluster/upgrade port=api account=\"____manager\" client=127.0.0.1 "), "{line}");

    let line = line_of(&server, || call("/cluster/remove", json!({"node_ids": [7]})));
    assert!(line.contains("subject={\"node_ids\":[7]} status=400 error=\""), "{line}");

    line_of(&server, || call("/pluginconfig/x", json!({"config": {"key": "walnut-key"}})));
    line_of(&server, || call("/channel/erase", json!({"channel_id": "hazel@bob", "channel_type": 1})));
    line_of(&server, || call("/user/erase", json!({"uid": "hazel", "hazel": true})));
    let line = line_of(&server, || call("/user/erase", json!({"uid": "hazel"})));
    assert!(line.contains("subject={\"uid\":\"sha256:9d053755e078005e\"} status=200 result={\"erased\":"), "{line}");
    assert!(!server.log().contains("walnut") && !server.log().contains("hazel"), "{}", server.log());
}

#[test]
fn call_is_logged_if_the_caller_disconnects() {
    let mut cluster = Cluster::start(&Options::default());
    // Without a quorum, the call waits for several seconds.
    cluster.nodes[1..].iter_mut().for_each(Server::kill9);
    let (node, body) = (&cluster.nodes[0], r#"{"uid":"hazel"}"#);
    let request =
        format!("POST /user/erase HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let line = wait_for("the line of an interrupted call", TIMEOUT, || {
        // The server ignores a request if it reads the end of the connection together with it.
        let mut stream = TcpStream::connect(node.own_http()).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let _ = node.own_api().get("/health");
        drop(stream);
        audit_lines(node).pop()
    });
    assert!(line.contains("may have taken effect") && !line.contains("status="), "{line}");
}
