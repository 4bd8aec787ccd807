//! Tests reports, including their authorization matrix.

use super::{backend, bearer, call, call_as, client_addr, in_team, options, outcome, payload, send};
use serde_json::{Value, json};
use wukong_client::{Channel, Login, UserApi};
use wukong_tests::support::{Server, jwt, openapi};

pub const ROUTES: [&str; 2] = ["/message/report", "/user/report"];

const OK: &str = "200";
const NO_ACCESS: &str = "403 channel_not_accessible";

/// Starts a server with the group `team`. Ann and bob are members, dan is muted, ben is banned, and fay has left.
fn start() -> Server {
    let server = Server::start(options().arg("--client-api-features=reports"));
    let post = |path, body| backend(&server, path, &in_team(body));
    post("/channel", json!({"subscribers": ["ann", "ben", "bob", "dan", "fay"]}));
    post("/channel/subscriber_remove", json!({"subscribers": ["fay"]}));
    post("/channel/blacklist_add", json!({"uids": ["dan"]}));
    post("/channel/info", json!({"channel_id": "ben", "channel_type": 1, "ban": 1}));
    server
}

/// Reads all open reports in pages of three.
fn open_reports(server: &Server) -> Vec<Value> {
    let (mut reports, mut after) = (Vec::new(), String::new());
    loop {
        let response = server.api().get(&format!("/reports?limit=3&after={after}"));
        assert_eq!(openapi::contradictions("GET", "/reports", &response), [""; 0]);
        let page = response.json();
        reports.extend(page["items"].as_array().unwrap().iter().cloned());
        after = page["next"].as_str().unwrap().to_owned();
        if after.is_empty() {
            return reports;
        }
    }
}

fn reporters(server: &Server) -> Vec<String> {
    open_reports(server).iter().map(|report| report["reporter_uid"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn only_readers_report_a_message_and_only_in_their_own_name() {
    let server = start();
    let id = send(&server, "ann", "hello");
    let body = in_team(json!({"message_id": id, "reported_uid": "ann"}));
    for (uid, outcomes) in [
        ("fay", [NO_ACCESS, OK]),
        ("ben", ["403 user_banned"; 2]),
        ("ann", ["422 not_reportable"; 2]),
        ("dan", [OK, OK]),
    ] {
        for (path, expected) in ROUTES.into_iter().zip(outcomes) {
            let response = call_as(&server, uid, path, &body);
            assert_eq!(outcome(&response), expected, "{path}, {uid}: {}", response.body);
            assert_eq!(openapi::contradictions("POST", path, &response), [""; 0], "{path}, {uid}");
        }
    }
    let as_bob = in_team(json!({"message_id": id, "reported_uid": "ann", "login_uid": "bob"}));
    for path in ROUTES {
        for (authorization, request, expected) in [
            (String::new(), &body, "401 token_missing"),
            (bearer(&jwt::forged_token("bob")), &body, "401 token_invalid"),
            (bearer(&jwt::token("eve")), &as_bob, "403 uid_mismatch"),
        ] {
            assert_eq!(outcome(&call(&server, &authorization, path, request)), expected, "{path} {request}");
        }
    }
    let foreign_chat = json!({"message_id": id, "channel_id": "ann@bob", "channel_type": 1});
    assert_eq!(outcome(&call_as(&server, "eve", ROUTES[0], &foreign_chat)), NO_ACCESS);
    let mut reporters = reporters(&server);
    reporters.sort();
    assert_eq!(reporters, ["dan", "dan", "fay"]);
}

#[test]
fn reports_are_off_unless_listed() {
    let server = Server::start(options());
    for path in ROUTES {
        assert_eq!(outcome(&call_as(&server, "ann", path, &json!({}))), "403 feature_disabled", "{path}");
    }
}

#[test]
fn queue_is_ordered_across_slots_and_limits_each_reporter() {
    let mut server = start();
    let report = |uid: &str, n: usize| {
        outcome(&call_as(&server, uid, "/user/report", &json!({"reported_uid": format!("u{n}")})))
    };
    (0..20).for_each(|n| assert_eq!(report("eve", n), OK));
    assert_eq!(report("eve", 20), "429 too_many_reports");
    (0..10).for_each(|n| assert_eq!(report(&format!("r{n}"), 0), OK));
    server.restart();
    let reports = open_reports(&server);
    assert_eq!(reports.len(), 30);
    assert!(reports.is_sorted_by_key(|report| report["created_at_ms"].as_u64().unwrap()), "{reports:?}");

    assert_eq!(backend(&server, "/user/erase", &json!({"uid": "eve"}))["erased"]["read_state"], 20);
    assert_eq!(reporters(&server).len(), 10);
    backend(&server, "/user/erase", &json!({"uid": "u0"}));
    assert_eq!(reporters(&server), [""; 0]);
}

#[test]
fn report_of_the_rust_client_keeps_the_message_until_it_is_resolved() {
    let server = start();
    let id = send(&server, "ann", "cheap pills");
    let bob = UserApi::new(&client_addr(&server), &Login { token: jwt::token("bob"), ..Login::new("bob") });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(bob.report_message(&Channel::group("team"), id.parse().unwrap(), "spam")).unwrap();
    runtime.block_on(bob.report_user("ann", "")).unwrap();
    backend(&server, "/message/recall", &in_team(json!({"message_id": id})));

    let report = open_reports(&server).remove(0);
    let expected = json!({
        "id": report["id"], "created_at_ms": report["created_at_ms"], "reporter_uid": "bob", "reported_uid": "ann",
        "message": {"channel_id": "team", "channel_type": 2, "message_idstr": id, "message_seq": 1},
        "reason": "spam", "payload": payload("cheap pills"),
        "payload_bytes": wukong_client::text_payload("cheap pills").len(),
    });
    assert_eq!(report, expected);
    let report_id = report["id"].as_str().unwrap();
    let get = || server.api().get(&format!("/report?id={report_id}"));
    assert_eq!(get().json(), expected);
    (0..2).for_each(|_| _ = backend(&server, "/report/resolve", &json!({"id": report_id})));
    assert!(get().status == 400 && get().body.contains(report_id));
    assert_eq!(reporters(&server), ["bob"]);
    server.wait_for_log(&format!(r#"subject={{"id":"{report_id}"}}"#));
    for id in ["7", "1-65535-1"] {
        assert_eq!(server.api().post("/report/resolve", &json!({"id": id})).status, 400, "{id}");
    }
}
