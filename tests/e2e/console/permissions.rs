//! Tests that a console account reaches only the data that its permissions name.

use super::access::{console_api, new_session, request_status};
use serde_json::json;
use std::collections::BTreeSet;
use wukong_tests::support::hooks::receiver::Reply;
use wukong_tests::support::hooks::{HTTP, World, base64};
use wukong_tests::support::pages::with_console;
use wukong_tests::support::{Server, TIMEOUT, wait_for};

#[test]
fn every_api_route_is_denied_unless_its_resource_is_granted() {
    let accounts = "none:pw:[unknown:*] cluster:pw:[clusterchannel:r] messages:pw:[messages:r] reader:pw:[*:r] \
        moderator:pw:[*:r,messages:w,users:w]";
    let server = Server::start(with_console().env("WK_AUTH_USERS", accounts));
    let openapi = server.api().get("/openapi.json").json();
    let allowed_for = |name: &str| {
        let (session, mut allowed) = (new_session(&server, name, "pw"), BTreeSet::new());
        for (path, methods) in openapi["paths"].as_object().unwrap() {
            for method in ["GET", "POST"].into_iter().filter(|method| methods[method.to_lowercase()].is_object()) {
                if !matches!(request_status(&server, &session, method, &path.replace(['{', '}'], "")), 403 | 404) {
                    allowed.insert(format!("{method} {path}"));
                }
            }
        }
        Vec::from_iter(allowed)
    };
    assert_eq!(allowed_for("none"), [""; 0]);
    let cluster = ["cluster/slots", "cluster/status", "metrics", "readyz", "stats", "stats/history", "varz/setting"];
    assert_eq!(allowed_for("cluster"), cluster.map(|path| format!("GET /{path}")));
    let messages =
        ["GET /message/locate", "GET /reports", "GET /timeline", "POST /channel/messagesync", "POST /messages"];
    assert_eq!(allowed_for("messages"), messages);
    let posts: Vec<String> = allowed_for("reader").into_iter().filter(|route| route.starts_with("POST")).collect();
    assert_eq!(posts, ["POST /channel/messagesync", "POST /messages", "POST /user/onlinestatus"]);
    let reads = allowed_for("reader");
    let writes: Vec<String> = allowed_for("moderator").into_iter().filter(|route| !reads.contains(route)).collect();
    assert_eq!(writes, ["POST /message/delete", "POST /message/recall", "POST /report/resolve", "POST /user/send_ban"]);
    server.wait_for_log("unknown resource in auth.users grants nothing");
}

#[test]
fn backend_response_that_repeats_a_message_is_not_kept() {
    let accounts = "--auth-user=hooks:pw:[hooks:r] --auth-user=reader:pw:[*:r]";
    let w =
        World::new(&format!("{HTTP} --manager-on --manager-addr=127.0.0.1:0 {accounts} --webhook-max-retry-age=1s"));
    w.respond_with(|_| Reply::Body(422, "cannot process walnut".to_owned()));
    w.send(json!({"payload": base64("walnut")}));
    w.wait_for_feed("msg.notify", |feed| feed["dead"] == 1);
    // The counter can increase before the dead letter is stored.
    let dead_letter = wait_for("a stored dead letter", TIMEOUT, || {
        let list = w.server.api().get("/hooks/dead_letters").json();
        list["items"][0]["id"].as_str().map(|id| format!("/hooks/dead_letter?id={id}"))
    });
    for (name, may_read) in [("hooks", false), ("reader", true)] {
        let authorization = format!("Bearer {}", new_session(&w.server, name, "pw"));
        let get = |path: &str| console_api(&w.server).request("GET", path, &[("Authorization", &authorization)], "");
        for path in ["/hooks/calls", "/hooks/dead_letters"] {
            let body = get(path).body;
            assert!(body.contains("status 422") && !body.contains("walnut"), "{name} {path}: {body}");
        }
        assert!(!get("/hooks").body.contains("walnut"));
        assert_eq!(get(&dead_letter).status, if may_read { 200 } else { 403 });
    }
    w.wait_for_log("hook call failed");
    assert!(!w.server.log().contains("walnut"));
    // A test event has no message, so its result can show the response.
    assert!(w.post("/hooks/test", json!({})).to_string().contains("walnut"));
}
