//! The authorization matrix: every route of the client API, called by every kind of caller.
//!
//! In the group `team`, ann and bob are members, fay is a former member, ben is a banned member, and eve is not a
//! member. Ann also has a direct chat with cat. Each caller sends the request that succeeds for ann.

use super::notifications::{UNREACHABLE_GORUSH, mention};
use super::{
    backend, basic, bearer, call, call_as, client_addr, first_edit, in_team, options, outcome, payload, send,
    send_checked,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use wukong_tests::support::{Api, Server, jwt, openapi, wait_until};

const USERS: [&str; 7] = ["ann", "bob", "cat", "fay", "ben", "quit", "eve"];
/// The text of the newest message of `team`.
const GROUP_TEXT: &str = "confidential plan";
/// The text of the message from ann to cat.
const DIRECT_TEXT: &str = "confidential note";
const OK: &str = "200";
const NO_ACCESS: &str = "403 channel_not_accessible";

/// The result that proves that a request has worked.
enum Effect {
    /// The response contains this text.
    Returns(String),
    /// The caller's own conversation changes.
    ChangesConversation,
    /// A message of the caller changes.
    ChangesMessage,
    /// The caller adds a reaction.
    Reacts,
    /// The call succeeds for every user, and changes at most that user's devices.
    Succeeds,
}

/// One route, the body with which ann calls it, its effect, and the outcome for a user who is not a member.
struct Row(&'static str, Value, Effect, &'static str);

struct Scene {
    server: Server,
    /// The ID of each member's message in `team`.
    message_ids: BTreeMap<&'static str, String>,
    /// A feed cursor from before the newest message got its text.
    cursor: Value,
    /// The start of the feed of reactions.
    reaction_cursor: Value,
    /// A JWT of the member `quit` from before a forced logout.
    revoked_token: String,
}

impl Scene {
    fn new() -> Self {
        let server = Server::start(options().with_fake_bucket().arg("--search").arg(UNREACHABLE_GORUSH));
        let post = |path, body| backend(&server, path, &in_team(body));
        post("/channel", json!({"subscribers": USERS[..6]}));
        let message_ids =
            BTreeMap::from(["ann", "fay", "ben", "quit"].map(|uid| (uid, send_checked(&server, uid, "hello"))));
        post("/message/send", mention("cat", &USERS));
        wait_until("the mentions", || {
            let is_mentioned =
                |uid: &str| post("/conversations/mentions", json!({"uid": uid}))["mentions"][0].is_object();
            ["ann", "bob", "fay"].into_iter().all(is_mentioned)
        });
        let cursor = post("/channel/messageupdates", json!({"login_uid": "ann"}))["next_update_cursor"].take();
        let reaction_cursor = post("/channel/reactions", json!({"login_uid": "ann"}))["next_cursor"].take();
        let mut edit = first_edit(&send(&server, "cat", "draft"));
        edit["payload"] = payload(GROUP_TEXT).into();
        post("/message/update", edit);
        post("/conversations/clearUnread", json!({"uid": "cat"}));
        post("/message/send", json!({"from_uid": "cat", "payload": payload("command"), "header": {"sync_once": 1}}));
        let direct =
            json!({"from_uid": "ann", "channel_id": "cat", "channel_type": 1, "payload": payload(DIRECT_TEXT)});
        post("/message/send", direct);
        wait_until("both texts are indexed", || {
            let hits = backend(&server, "/message/search", &json!({"uid": "ann", "keyword": "confidential"}));
            hits.as_array().unwrap().len() == 2
        });
        let revoked_token = jwt::token("quit");
        ["ann", "ben", "quit"].iter().for_each(|uid| server.api().set_token(uid, "stored", 1));
        post("/channel/subscriber_remove", json!({"subscribers": ["fay"]}));
        post("/channel/info", json!({"channel_id": "ben", "channel_type": 1, "ban": 1}));
        backend(&server, "/user/device_quit", &json!({"uid": "quit", "device_flag": -1}));
        Self { server, message_ids, cursor, reaction_cursor, revoked_token }
    }

    /// The rows run in this order, so that each write has something to change.
    fn rows(&self) -> Vec<Row> {
        use Effect::{ChangesConversation, ChangesMessage, Returns};
        let (text, team, id) = (|| Returns(payload(GROUP_TEXT)), || in_team(json!({})), &self.message_ids["ann"]);
        let reactions = in_team(json!({"cursor": self.reaction_cursor}));
        let device = json!({"device_id": "phone", "platform": "ios", "token": "t"});
        vec![
            Row("/conversation/list", json!({}), text(), OK),
            Row("/conversation/retry", json!({"channels": [team()]}), text(), OK),
            Row("/conversation/sync", json!({"msg_count": 5}), text(), OK),
            Row("/message/search", json!({"keyword": "confidential"}), text(), OK),
            Row("/message/search", in_team(json!({"keyword": "confidential"})), text(), OK),
            Row("/conversation/unread", json!({}), Returns("\"conversations\":1".into()), OK),
            Row("/conversations/mentions", json!({}), Returns("team".into()), OK),
            Row("/notifications/config", json!({}), Effect::Succeeds, OK),
            Row("/notifications/register", device.clone(), Effect::Succeeds, OK),
            Row("/notifications/unregister", device, Effect::Succeeds, OK),
            Row("/message/sync", json!({}), Returns(payload("command")), OK),
            Row("/message/syncack", json!({"last_message_seq": 1}), ChangesConversation, OK),
            Row("/channel/messagesync", team(), text(), OK),
            Row("/channel/messageupdates", in_team(json!({"update_cursor": self.cursor})), text(), NO_ACCESS),
            Row("/channel/receipts", in_team(json!({"message_seq": 1})), Returns("\"cat\"".into()), NO_ACCESS),
            Row("/message/react", in_team(json!({"message_id": id, "emoji": "wow"})), Effect::Reacts, NO_ACCESS),
            Row("/channel/reactions", reactions, Returns("wow".into()), NO_ACCESS),
            Row("/file/upload", in_team(json!({"size": 1})), Returns("upload_url".into()), NO_ACCESS),
            Row("/message/update", first_edit(id), ChangesMessage, NO_ACCESS),
            Row("/message/recall", in_team(json!({"message_id": id})), ChangesMessage, NO_ACCESS),
            Row("/conversations/read", in_team(json!({"message_seq": 5})), ChangesConversation, OK),
            Row("/conversations/clearUnread", team(), ChangesConversation, OK),
            Row("/conversations/setUnread", in_team(json!({"unread": 2})), ChangesConversation, OK),
            Row("/conversations/activate", team(), ChangesConversation, OK),
            Row("/conversations/settings", in_team(json!({"pinned": true})), ChangesConversation, NO_ACCESS),
            // Only the feed of a user with settings has further pages.
            Row("/conversations/settings/sync", json!({}), Returns("\"more\":true".into()), OK),
            Row("/conversations/delete", team(), ChangesConversation, OK),
        ]
    }

    /// Returns all that the routes can change: the messages, and each user's conversations, receipt and commands.
    fn state(&self) -> BTreeMap<&'static str, Value> {
        let read = |path| backend(&self.server, path, &in_team(json!({"login_uid": "____system"})));
        let receipts = read("/channel/receipts");
        let user_state = |uid: &'static str| {
            let list = backend(&self.server, "/conversation/list", &json!({"uid": uid}));
            let receipt = receipts["readers"].as_array().unwrap().iter().find(|reader| reader["uid"] == uid);
            let commands = backend(&self.server, "/message/sync", &json!({"uid": uid}));
            (uid, json!([list["conversations"], list["deletes"], receipt, commands]))
        };
        USERS.map(user_state).into_iter().chain([("messages", read("/channel/messagesync"))]).collect()
    }

    /// Runs `action`, and returns the names of the parts of the state that have changed.
    fn changed_by(&self, action: impl FnOnce()) -> Vec<&'static str> {
        let before = self.state();
        action();
        self.state().into_iter().filter(|(name, value)| before[name] != *value).map(|(name, _)| name).collect()
    }

    /// Returns the name, the `Authorization` header, the body and the expected outcome of each unauthorized call.
    fn unauthorized_calls(&self, row: &Row) -> Vec<(&'static str, String, Value, &'static str)> {
        let Row(path, body, _, outsider) = row;
        let valid = |uid: &str| bearer(&jwt::token(uid));
        let with = |fields: &[(&str, Value)]| {
            let mut body = body.clone();
            fields.iter().for_each(|(name, value)| body[*name] = value.clone());
            body
        };
        // These callers try to change their own messages, so that the author check cannot hide a missing check.
        let own = |uid: &str| with(&[("message_id", json!(self.message_ids[uid]))]);
        // An author can always recall a message, so a former member tries that of another user.
        let as_former_member = if path.ends_with("/recall") { body.clone() } else { own("fay") };
        let unsigned = jwt::encode(&json!({"alg": "none"}), &jwt::claims("ann"), |_| "");
        let (invalid, mismatch) = ("401 token_invalid", "403 uid_mismatch");
        let mut calls = vec![
            ("other user as uid", valid("bob"), with(&[("uid", json!("ann"))]), mismatch),
            ("other user as login_uid", valid("bob"), with(&[("LOGIN_UID", json!("ann"))]), mismatch),
            ("non-member", valid("eve"), body.clone(), *outsider),
            ("non-member as backend", valid("eve"), with(&[("login_uid", json!("____system"))]), mismatch),
            ("non-member without uid", valid("eve"), with(&[("uid", json!("")), ("login_uid", json!(""))]), *outsider),
            ("former member", valid("fay"), as_former_member, *outsider),
            ("banned user", valid("ben"), own("ben"), "403 user_banned"),
            ("banned user with stored token", basic("ben", "stored"), own("ben"), "403 user_banned"),
            ("revoked token", bearer(&self.revoked_token), own("quit"), "401 token_revoked"),
            ("revoked stored token", basic("quit", "stored"), own("quit"), invalid),
            ("empty token after logout", basic("quit", ""), own("quit"), invalid),
            ("expired token", bearer(&jwt::expired_token("ann")), body.clone(), "401 token_expired"),
            ("wrongly signed token", bearer(&jwt::forged_token("ann")), body.clone(), invalid),
            ("unsigned token", bearer(&unsigned), body.clone(), invalid),
            ("wrong stored token", basic("ann", "guess"), body.clone(), invalid),
            ("JWT of other user", basic("ann", &self.revoked_token), body.clone(), invalid),
            ("system uid", valid("____system"), body.clone(), invalid),
            ("empty uid", valid(""), body.clone(), invalid),
            ("no token", String::new(), body.clone(), "401 token_missing"),
        ];
        if body["channel_id"].is_string() {
            let foreign_chat = with(&[("channel_id", json!("ann@cat")), ("channel_type", json!(1))]);
            calls.push(("chat of other users", valid("bob"), foreign_chat, NO_ACCESS));
            calls.push(("command channel", valid("ann"), with(&[("channel_id", json!("team____cmd"))]), NO_ACCESS));
        }
        calls
    }

    fn check(&self, row: &Row) {
        let Row(path, body, effect, _) = row;
        let returns_data = |body: &str| matches!(effect, Effect::Returns(text) if body.contains(text.as_str()));
        let changed = self.changed_by(|| {
            for (caller, authorization, body, expected) in self.unauthorized_calls(row) {
                let response = call(&self.server, &authorization, path, &body);
                assert_eq!(outcome(&response), expected, "{path}, {caller}: {}", response.body);
                let has_data = returns_data(&response.body) || response.body.contains("\"payload\"");
                assert!(!has_data, "{path}, {caller}: {}", response.body);
            }
        });
        assert_eq!(changed, [""; 0], "{path}: an unauthorized call has changed the state");

        // Bob is a member too, but he must neither change ann's state nor see her direct chat. Ann is the control.
        for uid in ["bob", "ann"] {
            let (expected, expected_changes): (_, &[&str]) = match (effect, uid) {
                (Effect::Returns(_) | Effect::Succeeds, _) => (OK, &[]),
                (Effect::ChangesConversation, _) => (OK, std::slice::from_ref(&uid)),
                // Only Bob has not read the recalled message.
                (Effect::ChangesMessage, "ann") if path.ends_with("/recall") => (OK, &["bob", "messages"]),
                (Effect::ChangesMessage, "ann") | (Effect::Reacts, _) => (OK, &["messages"]),
                (Effect::ChangesMessage, _) => ("403 edit_not_allowed", &[]),
            };
            let changed = self.changed_by(|| {
                let response = call_as(&self.server, uid, path, body);
                let context = format!("{path}, {uid}: {}", response.body);
                assert_eq!(outcome(&response), expected, "{context}");
                assert_eq!(returns_data(&response.body), matches!(effect, Effect::Returns(_)), "{context}");
                assert!(uid == "ann" || !response.body.contains(&payload(DIRECT_TEXT)), "{context}");
                assert_eq!(openapi::contradictions("POST", path, &response), [""; 0], "{context}");
            });
            assert_eq!(changed, expected_changes, "{path}, {uid}");
        }
    }
}

/// Returns the method and the path of each operation of an OpenAPI document.
fn operations(document: &Value) -> BTreeSet<(String, String)> {
    let paths = document["paths"].as_object().unwrap().iter();
    paths.flat_map(|(path, item)| item.as_object().unwrap().keys().map(|m| (m.to_uppercase(), path.clone()))).collect()
}

#[test]
fn every_route_serves_only_authorized_callers() {
    let scene = Scene::new();
    let rows = scene.rows();
    let documented = operations(&Api::new(&client_addr(&scene.server)).get("/openapi.json").json());
    // A renewal needs a connection, so `sessions.rs` tests its callers. `mobile.rs` tests those of `/route`.
    let paths = rows.iter().map(|row| row.0).chain(["/session/renew", "/route"]);
    let paths = paths.chain(super::groups::ROUTES.map(|route| route.0)).chain(super::pins::ROUTES);
    let paths = paths.chain(super::reports::ROUTES);
    let paths = paths.chain(super::directory::ROUTES);
    let paths = paths.chain(super::account::ROUTES);
    let mut tested: BTreeSet<_> = paths.map(|path| ("POST".to_owned(), path.to_owned())).collect();
    // A link needs no token. `files.rs` tests which links work.
    tested.insert(("GET".to_owned(), "/file/{file_id}".to_owned()));
    assert_eq!(tested, documented, "every route of the client API needs a row");
    rows.iter().for_each(|row| scene.check(row));

    let direct =
        call_as(&scene.server, "cat", "/channel/messagesync", &json!({"channel_id": "ann", "channel_type": 1}));
    assert_eq!(direct.json()["messages"][0]["channel_id"], "ann", "the SDKs expect the other user, not the recipient");
}

#[test]
fn port_serves_only_documented_routes_and_none_takes_a_uid() {
    let server = Server::start(options());
    let (client, authorization) = (Api::new(&client_addr(&server)), bearer(&jwt::token("ann")));
    let document = client.get("/openapi.json").json();
    let (own, all) = (operations(&document), operations(&server.api().get("/openapi.json").json()));
    assert!(all.len() > own.len() + 50);
    for (method, path) in all.difference(&own).filter(|(_, path)| path != "/openapi.json") {
        let response = client.request(method, path, &[("Authorization", &authorization)], "");
        assert_eq!(outcome(&response), "404 not_found", "{method} {path}");
    }
    for (_, path) in own.iter().filter(|(method, _)| method == "POST") {
        let request = &document["paths"][path]["post"]["requestBody"]["content"]["application/json"];
        let schema = document.pointer(&request["schema"]["$ref"].as_str().unwrap()[1..]).unwrap();
        let text = format!("{request}{schema}");
        assert!(!text.contains("\"uid\"") && !text.contains("\"login_uid\""), "{path}: {text}");
    }
    assert_eq!(outcome(&call_as(&server, "ann", "/message/search", &json!({"keyword": "a"}))), "403 search_disabled");
}

#[test]
fn banned_or_deleted_room_is_closed_to_non_members() {
    let server = Server::start(options());
    for (id, path) in [("banned", "/channel/info"), ("deleted", "/channel/delete")] {
        let mut room = json!({"channel_id": id, "channel_type": 9, "allow_stranger": 1, "subscribers": ["ann"]});
        let message = json!({"channel_id": id, "channel_type": 9, "from_uid": "ann", "payload": payload(GROUP_TEXT)});
        backend(&server, "/channel", &room);
        backend(&server, "/message/send", &message);
        let can_read = |uid| call_as(&server, uid, "/channel/messagesync", &message).body.contains("\"payload\"");
        assert!(can_read("eve"), "{id}");
        room["ban"] = u8::from(id == "banned").into();
        backend(&server, path, &room);
        assert_eq!(["ann", "eve"].map(can_read), [true, false], "{id}");
    }
}

#[test]
fn channel_that_was_never_created_is_closed_to_users() {
    let server = Server::start(options().arg("--strict-access=false"));
    // Without the strict rules, every user may send to a customer service channel that the backend has not created.
    let shop = json!({"channel_id": "shop", "channel_type": 3, "from_uid": "ann", "payload": payload(GROUP_TEXT)});
    backend(&server, "/message/send", &shop);
    assert_eq!(server.api().channel_messages("eve", "shop", 3, 1).len(), 1, "the HTTP API leaves this to the backend");
    backend(&server, "/channel", &json!({"channel_id": "own", "channel_type": 3, "subscribers": ["eve"]}));
    assert_eq!(outcome(&call_as(&server, "eve", "/channel/messagesync", &shop)), NO_ACCESS);

    // The check and the handler must agree on the channel, however the body spells its fields.
    let (client, authorization) = (Api::new(&client_addr(&server)), bearer(&jwt::token("eve")));
    for name in ["channel_id", "CHANNEL_ID", r"channel\u005fid"] {
        for (first, second) in [("own", "shop"), ("shop", "own"), ("", "shop"), ("shop", "")] {
            let body = format!(r#"{{"channel_type":3,"channel_id":"{first}","{name}":"{second}"}}"#);
            let response = client.request("POST", "/channel/messagesync", &[("Authorization", &authorization)], &body);
            assert!(!response.body.contains(&payload(GROUP_TEXT)), "{body}");
        }
    }
    backend(&server, "/channel", &json!({"channel_id": "shop", "channel_type": 3, "subscribers": ["eve"]}));
    assert!(call_as(&server, "eve", "/channel/messagesync", &shop).body.contains(&payload(GROUP_TEXT)));
}
