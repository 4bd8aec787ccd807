//! Tests the rules for untrusted users that depend on a setting or on a sequence of changes.

use super::chat::{Chat, Device, edit};
use super::{payload, post};
use crate::client_api::options;
use serde_json::json;
use wukong_client::{Event, Hint, HintTopic, ReasonCode};
use wukong_proto::Frame;
use wukong_tests::support::hooks::with_fields;
use wukong_tests::support::{Options, Server, jwt, run_in_parallel};

const UPDATE: &str = "/message/update";
const RECALL: &str = "/message/recall";

fn create_team(server: &Server) -> Chat<'_> {
    let team = Chat::team(server);
    team.post("/channel", json!({"subscribers": ["ann", "bob"]}));
    team
}

#[test]
fn author_cannot_undo_edit_of_moderator() {
    let mut server = Server::start(options());
    let team = create_team(&server);
    let messages = ["", "ann", "bob"].map(|login_uid| {
        let message = team.send("ann", "rude", json!({"check": true}));
        assert_eq!(team.outcome("ann", UPDATE, edit(&message, 0, "very rude")), "200");
        team.post(UPDATE, with_fields(&edit(&message, 1, "removed"), json!({"login_uid": login_uid})));
        message
    });
    server.restart();
    let team = Chat::team(&server);
    for message in messages {
        assert_eq!(team.outcome("ann", UPDATE, edit(&message, 2, "rude")), "403 edit_not_allowed");
        assert_eq!(team.post("/message", message.clone())["payload"], payload("removed"));
        team.post(UPDATE, edit(&message, 2, "removed by a moderator"));
        assert_eq!(team.outcome("ann", RECALL, message), "200");
    }
}

#[test]
fn user_can_recall_but_not_edit_message_that_backend_sent_in_their_name() {
    let mut server = Server::start(options());
    let team = create_team(&server);
    let [unchecked, checked] = [false, true].map(|check| team.send("ann", "paid 5", json!({"check": check})));
    assert_eq!(team.outcome("ann", UPDATE, edit(&unchecked, 0, "paid 500")), "403 edit_not_allowed");
    server.restart();
    let team = Chat::team(&server);
    let outcomes = [&unchecked, &checked].map(|message| team.outcome("ann", UPDATE, edit(message, 0, "paid 500")));
    assert_eq!(outcomes, ["403 edit_not_allowed", "200"]);
    assert_eq!(team.outcome("ann", RECALL, unchecked), "200");
}

#[test]
fn only_backend_itself_and_author_can_remove_messages_of_disbanded_group() {
    let server = Server::start(options());
    let team = create_team(&server);
    let message = team.send("ann", "agreed", json!({"check": true}));
    team.post("/channel/delete", json!({}));
    assert_eq!(team.outcome("ann", UPDATE, edit(&message, 0, "changed")), "403 send_not_allowed");
    for (path, login_uid, fields) in [
        (UPDATE, "", edit(&message, 0, "changed")),
        (UPDATE, "ann", edit(&message, 0, "changed")),
        (RECALL, "ann", message.clone()),
        ("/message/delete", "ann", json!({"message_seqs": [1]})),
        ("/message/delete", "ann", json!({"to_seq": 1})),
        ("/channel/erase", "ann", json!({})),
    ] {
        let response = team.try_post(path, with_fields(&fields, json!({"login_uid": login_uid})));
        assert!([400, 403].contains(&response.status), "{path} for {login_uid:?}: {response:?}");
    }
    assert_eq!(team.call("bob", "/channel/messagesync", json!({})).json()["messages"][0]["payload"], payload("agreed"));
    assert_eq!(team.outcome("ann", RECALL, message.clone()), "200");
    team.post(RECALL, message);
    assert_eq!(team.post("/message/delete", json!({"message_seqs": [1]}))["messages"], 1);
}

/// Returns the reader and the seq of the next `message_read` event.
fn next_receipt(device: &mut Device) -> (String, u64) {
    device.wait_for(|event| {
        let Event::Other(Frame::Event(event)) = event else { return None };
        let (_, _, Hint::MessageRead { uid, read_seq }) = Hint::parse(&event)? else { return None };
        Some((uid.to_string(), read_seq))
    })
}

#[test]
fn blocked_user_gets_neither_receipts_nor_their_events() {
    let server = Server::start(options().env("WK_SHARDS", "1"));
    let mut connection = jwt::log_in(&server, "eve", &jwt::token("eve")).unwrap();
    connection.inner().enable_hints(HintTopic::ReadReceipts);
    let mut eve = Device::Binary(Box::new(connection));
    assert_eq!(["bob", "bob", "cleo"].map(|to| eve.send(to, 1)), [ReasonCode::SUCCESS; 3]);
    let [to_bob, to_eve] = ["bob", "eve"].map(|uid| Chat::new(&server, uid, 1));
    let read = |uid, seq: u64| to_eve.post("/conversations/read", json!({"uid": uid, "message_seq": seq}));
    read("bob", 1);
    assert_eq!(next_receipt(&mut eve), ("bob".to_owned(), 1));

    to_bob.change_list("blacklist_add", "eve");
    read("bob", 2);
    assert_eq!(to_bob.outcome("eve", "/channel/receipts", json!({})), "403 channel_not_accessible");
    assert_eq!(to_bob.try_post("/channel/receipts", json!({"login_uid": "eve"})).status, 403);
    assert_eq!(to_eve.outcome("bob", "/channel/receipts", json!({})), "200");
    read("cleo", 1);
    assert_eq!(next_receipt(&mut eve), ("cleo".to_owned(), 1));

    to_bob.change_list("blacklist_remove", "eve");
    assert_eq!(to_bob.call("eve", "/channel/receipts", json!({})).json()["readers"][0]["read_seq"], 2);

    // The blocking user gets no events from the blocked reader either.
    assert_eq!(["bob", "cleo"].map(|to| eve.send(to, 1)), [ReasonCode::SUCCESS; 2]);
    to_eve.change_list("blacklist_add", "bob");
    read("bob", 3);
    read("cleo", 2);
    assert_eq!(next_receipt(&mut eve), ("cleo".to_owned(), 2));
}

#[test]
fn muted_live_room_keeps_its_viewers() {
    let server = Server::start(options());
    let room = Chat::new(&server, "room", 9);
    room.post("/channel", json!({"subscribers": ["host"], "allow_stranger": 1, "allow_comments": 1}));
    let [mut viewer, mut fan] = ["viewer", "fan"].map(|uid| Device::binary(&server, uid).unwrap());
    assert_eq!([viewer.subscribe("room", 9), fan.send("room", 9)], [ReasonCode::SUCCESS; 2]);
    assert_eq!(viewer.next_seq(), 1);
    for (seq, path, fields, reason) in [
        (2, "/channel/whitelist_add", json!({"uids": ["host"]}), ReasonCode::NOT_IN_WHITELIST),
        (3, "/channel/info", json!({"allow_stranger": 1, "allow_comments": 1, "send_ban": 1}), ReasonCode::SEND_BAN),
        (4, "/channel/info", json!({"allow_stranger": 1, "send_ban": 0}), ReasonCode::SUBSCRIBER_NOT_EXIST),
    ] {
        room.post(path, fields);
        assert_eq!(fan.send("room", 9), reason);
        room.send("host", "quiet, please", json!({}));
        assert_eq!((viewer.next_seq(), room.history("viewer")), (seq, Vec::from_iter(1..=seq)));
    }
}

#[test]
fn reader_of_info_channel_loses_its_conversation_when_channel_closes() {
    let server = Server::start(options());
    for (uid, route, listed) in [("dan", "blacklist_add", "dan"), ("eve", "whitelist_add", "ann")] {
        let news = Chat::new(&server, route, 6);
        news.post("/channel", json!({}));
        news.send("ann", "news", json!({}));
        assert_eq!(news.outcome(uid, "/conversations/activate", json!({})), "200");
        let shows_news = |path| news.call(uid, path, json!({"msg_count": 5})).body.contains(&payload("news"));
        let paths = ["/conversation/list", "/conversation/sync", "/channel/messagesync"];
        assert_eq!(paths.map(shows_news), [true; 3]);
        news.change_list(route, listed);
        assert_eq!(paths.map(shows_news), [false; 3], "after {route}");
    }
}

#[test]
fn visitor_of_customer_service_channel_is_the_part_before_the_last_bar() {
    let server = Server::start(options());
    let (id, uids) = ("auth0|65f1|shop", ["auth0|65f1", "auth0"]);
    let chat = Chat::new(&server, id, 3);
    chat.post("/channel", json!({"subscribers": ["staff"]}));
    let mut devices = uids.map(|uid| Device::binary(&server, uid).unwrap());
    chat.send("staff", "private", json!({"check": true}));
    let is_listed = |uid| chat.call(uid, "/conversation/list", json!({})).body.contains(&payload("private"));
    assert_eq!(uids.map(is_listed), [true, false]);
    assert_eq!(uids.map(|uid| chat.history(uid)), [vec![1], vec![]]);
    chat.send("staff", "marker", json!({"subscribers": uids}));
    assert_eq!(devices.each_mut().map(Device::next_seq), [1, 2]);
    assert_eq!(devices.map(|mut device| device.send(id, 3)), [ReasonCode::SUCCESS, ReasonCode::SUBSCRIBER_NOT_EXIST]);
}

#[test]
fn settings_select_the_channel_types_that_need_not_be_created() {
    const TYPES: &str = "WK_ACCESS_IMPLICITCHANNELTYPES";
    // Each case has the reasons of a SEND to the types 3, 6, 10 and 11, and of a SUB to type 6.
    let cases = [
        (Options::default(), [1, 1, 1, 1], 1),
        (Options::default().env(TYPES, "10"), [5, 5, 1, 5], 5),
        (Options::default().env("WK_ACCESS_STRICT", "true"), [5, 5, 5, 5], 5),
        (Options::default().arg(jwt::FLAG), [5, 5, 5, 5], 5),
        (Options::default().arg("--client-api=127.0.0.1:0"), [1, 1, 1, 1], 1),
        (options().env("WK_ACCESS_STRICT", "false"), [1, 1, 1, 1], 1),
        (options().env(TYPES, "10,11"), [5, 5, 1, 1], 5),
        (options().env(TYPES, "3,6"), [1, 3, 5, 5], 1),
    ];
    for (options, sends, sub) in cases {
        let server = Server::start(options);
        post(&server.api(), "/user/systemuids_add", json!({"uids": ["robot"]}));
        let mut ann = Device::binary(&server, "ann").unwrap();
        let reasons = [("ann|shop", 3), ("news", 6), ("ann", 10), ("bob", 11)].map(|(id, kind)| ann.send(id, kind).0);
        assert_eq!((reasons, ann.subscribe("news", 6).0), (sends, sub), "{:?}", server.options);
        assert_eq!(ann.send("robot", 11), ReasonCode::SUCCESS, "an agent that is a system account needs no channel");
    }
}

#[test]
fn strict_rules_apply_without_jwt_login_only_if_enabled() {
    run_in_parallel([(false, [1, 1, 1], vec![1]), (true, [3, 3, 19], vec![])], |(strict, reasons, history)| {
        let server = Server::start(Options::default().arg(format!("--strict-access={strict}")));
        let mut eve = Device::binary(&server, "eve").unwrap();
        let actual = [("ann|shop", 3, 0), ("news", 6, 0), ("eve", 10, 1)].map(|(id, kind, ban)| {
            Chat::new(&server, id, kind).post("/channel", json!({"ban": ban}));
            eve.send(id, kind).0
        });
        let never_created = Chat::team(&server);
        never_created.send("ann", "one", json!({}));
        assert_eq!((actual, never_created.backend_history("eve")), (reasons, history), "strict: {strict}");
    });
}

#[test]
fn lists_of_user_cover_every_channel_that_names_the_user_without_strict_rules_too() {
    let server = Server::start(Options::default());
    Chat::new(&server, "bob", 10).change_list("subscriber_add", "eve");
    let (bob, mut eve) = (Chat::new(&server, "bob", 1), Device::binary(&server, "eve").unwrap());
    let channels = [("bob", 1), ("bob|shop", 3), ("bob", 10), ("bob", 11), ("bob@eve", 11)];
    for (path, fields, reason) in [
        ("/channel/info", json!({}), ReasonCode::SUCCESS),
        ("/channel/info", json!({"whitelist_only": 1}), ReasonCode::NOT_IN_WHITELIST),
        ("/channel/whitelist_add", json!({"uids": ["eve"]}), ReasonCode::SUCCESS),
        ("/channel/blacklist_add", json!({"uids": ["eve"]}), ReasonCode::IN_BLACKLIST),
    ] {
        bob.post(path, fields);
        assert_eq!(channels.map(|(id, kind)| eve.send(id, kind)), [reason; 5], "after {path}");
    }
}
