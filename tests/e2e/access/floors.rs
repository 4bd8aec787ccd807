//! Tests the history floors, which hide a channel's older messages from a user.

use super::chat::{Chat, Device, edit, wait_until_indexed};
use super::routes::{Effect, ROUTES};
use super::{channel_body, payload, seqs};
use crate::client_api::options;
use serde_json::{Value, json};
use wukong_client::{Event, ReasonCode};
use wukong_proto::Frame;
use wukong_tests::support::hooks::receiver::{OK, Reply};
use wukong_tests::support::hooks::{HTTP, OFFLINE, World, pluck};
use wukong_tests::support::{Options, Server, wait_until};

const SECRET: &str = "secret";
const NO_SEQS: [u64; 0] = [];

fn create_team<'a>(server: &'a Server, history: &str) -> Chat<'a> {
    let team = Chat::team(server);
    team.post("/channel", json!({"subscribers": ["ann", "bob"], "history": history}));
    team
}

fn append_text(team: Chat<'_>, client_msg_no: &str, text: &str) {
    let event = json!({
        "from_uid": "ann", "client_msg_no": client_msg_no, "event_id": text, "event_type": "stream.delta",
        "payload": {"kind": "text", "delta": text},
    });
    team.post("/message/event", event);
}

/// The first two messages of `team`: a stream and an edited text. Their `client_msg_no`s are those of [`ROUTES`].
struct OldMessages<'a> {
    server: &'a Server,
    feed_cursor: Value,
}

impl<'a> OldMessages<'a> {
    fn send(server: &'a Server) -> Self {
        let team = Chat::team(server);
        team.send("ann", SECRET, json!({"client_msg_no": "ordinary", "is_stream": 1}));
        let snapshot = json!({
            "from_uid": "ann", "client_msg_no": "ordinary", "event_id": "e", "event_type": "stream.snapshot",
            "payload": {"kind": "text", "text": "streamed words"},
        });
        team.post("/message/event", snapshot);
        let message = team.send("ann", SECRET, json!({"client_msg_no": "restricted"}));
        let feed_cursor = team.feed_cursor("ann");
        team.post("/message/update", edit(&message, 0, SECRET));
        wait_until_indexed(server, 2);
        Self { server, feed_cursor }
    }

    /// Returns the name and the response of each route that returns content, on both APIs.
    fn read(&self, uid: &str) -> Vec<(String, String)> {
        use Effect::*;
        let (api, team, mut responses) = (self.server.api(), Chat::team(self.server), Vec::new());
        for route in &ROUTES {
            let keyword = match route.effect {
                ReadsAll | ReadsOrdinary | ReadsRestricted | ReadsLast | ReadsStream => "",
                ListsMessages | ListsPreviews(_) => "",
                Searches(_) => SECRET,
                _ => continue,
            };
            responses.push((route.path.to_owned(), route.call(&api, uid, ("team", 2), keyword).body));
        }
        for (path, mut fields) in [
            ("/channel/messagesync", json!({})),
            ("/channel/messagesync", json!({"start_message_seq": 1, "pull_mode": 1})),
            ("/channel/messagesync", json!({"start_message_seq": 2, "pull_mode": 0})),
            ("/channel/messageupdates", self.feed_cursor.clone()),
            ("/message/search", json!({"keyword": SECRET})),
            ("/conversation/sync", json!({"msg_count": 5})),
            ("/conversation/list", json!({})),
            ("/conversation/retry", json!({"channels": [channel_body("team", 2, json!({}))]})),
        ] {
            responses.push((format!("client API {path} {fields}"), team.call(uid, path, fields.clone()).body));
            if path.starts_with("/channel/") {
                fields["login_uid"] = json!(uid);
                responses.push((format!("POST {path} {fields}"), team.try_post(path, fields).body));
            }
        }
        responses
    }

    #[track_caller]
    fn assert_visibility(&self, uid: &str, is_visible: bool) {
        let mut wrong = self.read(uid);
        wrong.retain(|(_, body)| (body.contains(&payload(SECRET)) || body.contains("streamed words")) != is_visible);
        assert!(wrong.is_empty(), "{uid}, expected visibility {is_visible}: {wrong:#?}");
        let team = Chat::team(self.server);
        // The second page has no hits, so the total cannot be derived from them.
        let query = json!({"uid": uid, "keyword": SECRET, "page": 2, "limit": 10});
        assert_eq!(team.post("/plugins/wk.plugin.search/usersearch", query)["total"] != 0, is_visible, "{uid}");
        assert_eq!(team.outcome(uid, "/channel/receipts", json!({"message_seq": 2})) == "200", is_visible, "{uid}");
    }
}

#[test]
fn late_joiner_gets_no_earlier_message_on_any_route() {
    let server = Server::start(options().arg("--search"));
    let team = create_team(&server, "joined");
    let old = OldMessages::send(&server);
    team.change_list("subscriber_add", "dan");
    old.assert_visibility("bob", true);
    old.assert_visibility("dan", false);

    team.send("ann", "welcome", json!({}));
    for (uid, unread) in [("bob", 3), ("dan", 1)] {
        team.post("/conversations/setUnread", json!({"uid": uid, "unread": 9}));
        assert_eq!(team.unread(uid), unread, "{uid}");
    }
    old.assert_visibility("dan", false);
    let page = team.post("/channel/messagesync", json!({"login_uid": "dan", "limit": 1}));
    assert_eq!((seqs(&page), &page["more"]), (vec![3], &json!(0)));

    // A mute changes neither the floor nor the read position.
    team.change_list("blacklist_add", "dan");
    old.assert_visibility("dan", false);
    team.change_list("blacklist_remove", "dan");
    old.assert_visibility("dan", false);
    assert_eq!(team.unread("dan"), 1);
}

#[test]
fn late_joiner_can_only_recall_an_earlier_own_message_by_id() {
    let server = Server::start(options());
    let team = create_team(&server, "joined");
    let message = team.send("bob", SECRET, json!({"check": true}));
    team.change_list("subscriber_remove", "bob");
    team.change_list("subscriber_add", "bob");
    for (path, expected) in [("/message/update", "404 message_not_found"), ("/message/recall", "200")] {
        assert_eq!(team.outcome("bob", path, edit(&message, 0, "changed")), expected, "{path}");
    }
    team.post("/message/delete", json!({"login_uid": "bob", "to_seq": 1}));
    let find = |uid| seqs(&team.post("/messages", json!({"login_uid": uid, "message_ids": [message["message_id"]]})));
    assert_eq!(["ann", "bob"].map(find), [vec![1], vec![]]);
}

#[test]
fn late_joiner_gets_no_live_events_of_earlier_stream() {
    let server = Server::start(options());
    let team = create_team(&server, "joined");
    let devices = ["bob", "dan"].map(|uid| Device::binary(&server, uid).unwrap());
    team.send("ann", "question", json!({"client_msg_no": "old", "is_stream": 1}));
    team.change_list("subscriber_add", "dan");
    append_text(team, "old", SECRET);
    team.send("ann", "question", json!({"client_msg_no": "new", "is_stream": 1}));
    append_text(team, "new", "marker");
    let received = devices.map(|mut device| {
        let first_seq = device.next_seq();
        let event = device.wait_for(|event| if let Event::Other(Frame::Event(e)) = event { Some(e) } else { None });
        (first_seq, String::from_utf8_lossy(&event.data).contains(SECRET))
    });
    assert_eq!(received, [(1, true), (2, false)]);
}

#[test]
fn floor_changes_only_when_user_joins_again() {
    let mut server = Server::start(options());
    let team = create_team(&server, "joined");
    team.send("ann", "one", json!({}));
    team.change_list("subscriber_add", "dan");
    team.send("ann", "two", json!({}));
    for (path, fields) in [
        ("/channel/subscriber_add", json!({"subscribers": ["bob", "dan"]})),
        ("/channel/subscriber_add", json!({"subscribers": ["bob", "dan", "eve"], "reset": 1})),
        ("/channel", json!({"subscribers": ["bob", "dan", "eve", "fay"], "reset": 1})),
        ("/channel/blacklist_add", json!({"uids": ["bob", "dan"]})),
        ("/channel/blacklist_remove", json!({"uids": ["bob", "dan"]})),
        ("/channel/info", json!({"history": "all"})),
        ("/channel", json!({"subscribers": ["bob", "dan", "eve", "fay"], "reset": 1})),
        ("/channel/info", json!({"history": "joined"})),
    ] {
        team.post(path, fields.clone());
        assert_eq!(["bob", "dan"].map(|uid| team.history(uid)), [vec![1, 2], vec![2]], "after {path} {fields}");
    }
    team.send("bob", "three", json!({}));

    server.restart();
    let team = Chat::team(&server);
    let histories = ["bob", "dan", "eve", "fay"].map(|uid| team.history(uid));
    assert_eq!(histories, [vec![1, 2, 3], vec![2, 3], vec![3], vec![3]]);
    team.change_list("subscriber_remove", "dan");
    // The first reset has removed ann.
    team.post("/channel/subscriber_add", json!({"subscribers": ["ann", "dan"]}));
    team.send("bob", "four", json!({}));
    assert_eq!(["ann", "dan"].map(|uid| team.history(uid)), [[4], [4]]);
    team.post("/channel/info", json!({"history": "all"}));
    team.change_list("subscriber_remove", "dan");
    team.change_list("subscriber_add", "dan");
    assert_eq!(team.history("dan"), [1, 2, 3, 4]);
}

#[test]
fn server_default_applies_unless_channel_has_its_own_history_setting() {
    for (options, default) in [(options(), &[1, 2][..]), (Options::default().env("WK_ACCESS_HISTORY", "joined"), &[2])]
    {
        let server = Server::start(options);
        for (history, expected) in [(None, default), (Some("all"), &[1, 2]), (Some("joined"), &[2])] {
            let group = Chat::new(&server, history.unwrap_or("default"), 2);
            group.post("/channel", history.map_or(json!({}), |history| json!({"history": history})));
            group.send("ann", "one", json!({}));
            // Unlike a flag, the setting is not reset by a call that omits it.
            group.post("/channel/info", json!({}));
            group.post("/channel", json!({"subscribers": ["dan"]}));
            group.send("ann", "two", json!({}));
            assert_eq!(group.backend_history("dan"), expected, "{history:?}, {:?}", server.options);
        }
        assert_eq!(Chat::team(&server).try_post("/channel", json!({"history": "none"})).status, 400);
    }
}

#[test]
fn floor_does_not_hide_commands() {
    let server = Server::start(options());
    let team = create_team(&server, "joined");
    team.send("ann", "one", json!({}));
    team.change_list("subscriber_add", "dan");
    // The command log has its own seqs, so this command has the same seq as the hidden message.
    team.send("ann", "command", json!({"header": {"sync_once": 1}}));
    assert_eq!(team.post("/message/sync", json!({"uid": "dan", "limit": 10}))[0]["payload"], payload("command"));
}

#[test]
fn rejoining_member_gets_no_commands_from_the_absence() {
    let server = Server::start(options());
    let team = create_team(&server, "joined");
    team.change_list("subscriber_remove", "bob");
    team.send("ann", "one", json!({}));
    team.send("ann", SECRET, json!({"header": {"sync_once": 1}}));
    team.change_list("subscriber_add", "bob");
    assert_eq!(team.post("/message/sync", json!({"uid": "bob", "limit": 10})), json!([]));
}

#[test]
fn user_who_joins_disbanded_group_reads_nothing() {
    let server = Server::start(options());
    let team = create_team(&server, "all");
    team.send("ann", SECRET, json!({}));
    team.post("/channel/delete", json!({}));
    team.change_list("subscriber_add", "dan");
    assert_eq!(["bob", "dan"].map(|uid| team.history(uid)), [vec![1], vec![]]);
}

#[test]
fn visitor_without_conversation_can_delete_the_history() {
    let server = Server::start(options());
    let chat = Chat::new(&server, "kim", 10);
    chat.post("/channel", json!({"subscribers": ["ann"]}));
    chat.send("ann", "one", json!({}));
    assert_eq!(chat.history("kim"), [1]);
    assert_eq!(chat.outcome("kim", "/conversations/delete", json!({})), "200");
    assert_eq!(chat.history("kim"), NO_SEQS);
}

#[test]
fn recreated_group_has_neither_history_nor_members_of_its_predecessor() {
    let mut server = Server::start(options().arg("--search"));
    let team = create_team(&server, "all");
    let old = OldMessages::send(&server);
    old.assert_visibility("bob", true);
    team.post("/channel/delete", json!({}));
    team.post("/channel", json!({"subscribers": ["bob", "cleo"]}));
    team.change_list("subscriber_add", "dan");
    ["ann", "bob", "cleo", "dan"].into_iter().for_each(|uid| old.assert_visibility(uid, false));
    let reasons = ["ann", "cleo"].map(|uid| Device::binary(&server, uid).unwrap().send("team", 2));
    assert_eq!(reasons, [ReasonCode::SUBSCRIBER_NOT_EXIST, ReasonCode::SUCCESS]);
    assert_eq!(team.unread("bob"), 1);

    server.restart();
    let team = Chat::team(&server);
    assert_eq!(["ann", "bob", "dan"].map(|uid| team.history(uid)), [vec![], vec![3], vec![3]]);
    assert_eq!(team.backend_history("____system"), [1, 2, 3]);
}

#[test]
fn clearing_disband_flag_hides_history_of_open_room() {
    let server = Server::start(options());
    let room = Chat::new(&server, "room", 9);
    room.post("/channel", json!({"subscribers": ["host"], "allow_stranger": 1}));
    room.send("host", "one", json!({}));
    room.post("/channel/delete", json!({}));
    room.post("/channel/info", json!({"allow_stranger": 1}));
    room.send("host", "two", json!({"check": true}));
    assert_eq!(["host", "viewer"].map(|uid| room.history(uid)), [[2], [2]]);
}

#[test]
fn deleted_conversation_stays_deleted_on_client_api() {
    let server = Server::start(options().arg("--search"));
    let team = create_team(&server, "all");
    let old = OldMessages::send(&server);
    old.assert_visibility("bob", true);
    assert_eq!(team.outcome("bob", "/conversations/delete", json!({})), "200");
    team.send("ann", "three", json!({}));
    for routes in [&[][..], &["blacklist_add"], &["blacklist_remove"], &["subscriber_remove", "subscriber_add"]] {
        routes.iter().for_each(|route| team.change_list(route, "bob"));
        let mut leaks = old.read("bob");
        leaks.retain(|(name, body)| name.starts_with("client API") && body.contains(&payload(SECRET)));
        assert!(leaks.is_empty(), "after {routes:?}: {leaks:#?}");
        assert_eq!(team.history("bob"), [3], "after {routes:?}");
        let receipts = [2, 3].map(|seq| team.outcome("bob", "/channel/receipts", json!({"message_seq": seq})));
        assert_eq!(receipts, ["404 message_not_found", "200"], "after {routes:?}");
    }
    assert_eq!([team.backend_history("bob"), team.history("ann")], [[1, 2, 3]; 2]);

    team.change_list("blacklist_add", "bob");
    assert_eq!(team.outcome("bob", "/conversations/delete", json!({})), "200");
    assert_eq!(team.history("bob"), NO_SEQS, "a muted member can also delete the conversation");
}

#[test]
fn deleted_direct_chat_is_hidden_only_from_the_user_who_deleted_it() {
    let server = Server::start(options());
    let [to_ann, to_bob] = ["ann", "bob"].map(|uid| Chat::new(&server, uid, 1));
    to_bob.send("ann", "one", json!({}));
    assert_eq!(to_ann.outcome("bob", "/conversations/delete", json!({})), "200");
    to_bob.send("ann", "two", json!({}));
    assert_eq!([to_bob.history("ann"), to_ann.history("bob")], [vec![1, 2], vec![2]]);
}

#[test]
fn delayed_offline_event_omits_users_who_can_no_longer_read_the_message() {
    let w = World::new(HTTP);
    let (team, pair) = (create_team(&w.server, "joined"), Chat::new(&w.server, "pair", 2));
    team.post("/channel/subscriber_add", json!({"subscribers": ["cleo", "dan"]}));
    w.create_group("pair", &["ann", "bob"]);
    w.respond_with(|_| Reply::Busy);
    [pair, team].into_iter().for_each(|chat| drop(chat.send("ann", SECRET, json!({}))));
    w.wait_for_error(OFFLINE, "503");
    pair.change_list("subscriber_remove", "bob");
    team.post("/channel/subscriber_remove", json!({"subscribers": ["bob", "cleo"]}));
    team.change_list("subscriber_add", "cleo");
    // A call that started before the changes has ended once later calls have failed.
    let count = w.calls(OFFLINE).len();
    wait_until("more failed calls", || w.calls(OFFLINE).len() > count + 8);
    w.respond_with(|_| OK);
    w.wait_for_items(OFFLINE, 1);
    w.wait_for_feed(OFFLINE, |feed| feed["waiting"] == 0);
    assert_eq!(pluck(&w.wait_for_items(OFFLINE, 1), "to_uids"), [json!(["dan"])]);
}

#[test]
fn late_joiner_can_neither_see_nor_add_reactions_to_earlier_message() {
    let server = Server::start(options());
    let team = create_team(&server, "joined");
    let reaction = json!({"message_id": team.send("ann", SECRET, json!({}))["message_id"], "emoji": "wow"});
    team.change_list("subscriber_add", "dan");
    for (uid, outcome) in [("bob", "200"), ("dan", "404 message_not_found")] {
        assert_eq!(team.outcome(uid, "/message/react", reaction.clone()), outcome);
        let cursor = team.call(uid, "/channel/reactions", json!({})).json()["next_cursor"].take();
        let page = team.call(uid, "/channel/reactions", json!({"cursor": cursor}));
        assert_eq!((page.status, page.body.contains("wow")), (200, uid == "bob"));
    }
}
