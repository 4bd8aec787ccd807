//! Tests pinned messages, including their authorization matrix.

use super::{backend, bearer, call, call_as, client_addr, in_team, options, outcome, send};
use serde_json::{Value, json};
use wukong_client::{Channel, Login, UserApi};
use wukong_tests::support::{Server, jwt, openapi};

pub const ROUTES: [&str; 2] = ["/message/pin", "/channel/pins"];

const OK: &str = "200";
const NO_ACCESS: &str = "403 channel_not_accessible";

/// Starts a server with the group `team`. Ann owns it, cat is a member, bob is an admin, dan is a muted admin, fay is a
/// former admin, and ben is a banned one.
fn start() -> Server {
    let server = Server::start(options().arg("--client-api-features=pins"));
    let post = |path, body| backend(&server, path, &in_team(body));
    post("/channel", json!({"subscribers": ["ann", "ben", "bob", "cat", "dan", "fay"]}));
    for (uid, role) in [("ann", 1), ("ben", 2), ("bob", 2), ("dan", 2), ("fay", 2)] {
        post("/group/role", json!({"member_uid": uid, "role": role}));
    }
    post("/channel/subscriber_remove", json!({"subscribers": ["fay"]}));
    post("/channel/blacklist_add", json!({"uids": ["dan"]}));
    post("/channel/info", json!({"channel_id": "ben", "channel_type": 1, "ban": 1}));
    server
}

fn pinned_ids(response: &Value) -> Vec<&str> {
    response["pins"].as_array().unwrap().iter().map(|pin| pin["message_idstr"].as_str().unwrap()).collect()
}

#[test]
fn admins_pin_and_members_read() {
    let server = start();
    let id = send(&server, "cat", "hello");
    let body = in_team(json!({"message_id": id}));
    for (uid, pin_outcome, read_outcome) in [
        ("eve", NO_ACCESS, NO_ACCESS),
        ("fay", NO_ACCESS, NO_ACCESS),
        ("ben", "403 user_banned", "403 user_banned"),
        ("dan", "403 send_not_allowed", OK),
        ("cat", "403 role_required", OK),
        ("bob", OK, OK),
        ("ann", OK, OK),
    ] {
        for pinned in [true, false] {
            backend(&server, "/message/pin", &in_team(json!({"message_id": id, "pinned": !pinned})));
            let request = in_team(json!({"message_id": id, "pinned": pinned}));
            for (path, expected) in ROUTES.into_iter().zip([pin_outcome, read_outcome]) {
                let response = call_as(&server, uid, path, &request);
                assert_eq!(outcome(&response), expected, "{path}, {uid}: {}", response.body);
                assert_eq!(openapi::contradictions("POST", path, &response), [""; 0], "{path}, {uid}");
            }
            let is_listed = pinned_ids(&backend(&server, "/channel/pins", &body)) == [&id];
            assert_eq!(is_listed, pinned == (pin_outcome == OK), "{uid}");
        }
    }
    let as_user = |uid: &str| in_team(json!({"message_id": id, "login_uid": uid}));
    let foreign_chat = json!({"message_id": id, "channel_id": "ann@cat", "channel_type": 1});
    for path in ROUTES {
        for (authorization, request, expected) in [
            (String::new(), body.clone(), "401 token_missing"),
            (bearer(&jwt::forged_token("ann")), body.clone(), "401 token_invalid"),
            (bearer(&jwt::token("eve")), as_user("ann"), "403 uid_mismatch"),
            (bearer(&jwt::token("eve")), as_user(""), NO_ACCESS),
            (bearer(&jwt::token("eve")), foreign_chat.clone(), NO_ACCESS),
        ] {
            assert_eq!(outcome(&call(&server, &authorization, path, &request)), expected, "{path} {request}");
        }
    }
}

#[test]
fn pins_are_off_unless_listed() {
    let server = Server::start(options());
    for path in ROUTES {
        assert_eq!(outcome(&call_as(&server, "ann", path, &json!({}))), "403 feature_disabled", "{path}");
    }
}

#[test]
fn list_is_limited_and_loses_recalled_and_cleared_messages() {
    let mut server = start();
    let ids = Vec::from_iter((0..51).map(|_| send(&server, "cat", "hello")));
    let pin = |id: &str| call_as(&server, "bob", "/message/pin", &in_team(json!({"message_id": id})));
    ids[..50].iter().for_each(|id| assert_eq!(outcome(&pin(id)), OK));
    assert_eq!(outcome(&pin(&ids[50])), "409 too_many_pins");
    backend(&server, "/message/recall", &in_team(json!({"message_id": ids[0]})));
    let missing = pin(&ids[0]);
    assert!(missing.status == 404 && missing.body.contains(&ids[0]), "{missing:?}");
    assert_eq!(outcome(&pin(&ids[50])), OK);
    assert_eq!(outcome(&call_as(&server, "cat", "/conversations/delete", &in_team(json!({})))), OK);
    server.restart();
    let read = |uid| call_as(&server, uid, "/channel/pins", &in_team(json!({}))).json();
    assert_eq!(pinned_ids(&read("ann")), ids[1..]);
    assert_eq!(pinned_ids(&read("cat")), [""; 0]);
}

#[test]
fn rust_client_pins_a_message() {
    let server = start();
    let id = send(&server, "cat", "hello");
    let ann = UserApi::new(&client_addr(&server), &Login { token: jwt::token("ann"), ..Login::new("ann") });
    let team = Channel::group("team");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(ann.set_message_pinned(&team, id.parse().unwrap(), true)).unwrap();
    let pins = runtime.block_on(ann.pinned_messages(&team)).unwrap();
    assert_eq!(Vec::from_iter(pins.iter().map(|pin| (&pin.message_idstr, pin.message_seq))), [(&id, 1)]);
}
