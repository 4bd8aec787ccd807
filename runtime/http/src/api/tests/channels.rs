//! Channels, their lists, and conversations.

use super::{list, site};
use axum::http::StatusCode;
use serde_json::json;
use wukong_api::api::{ApiAnswer, ApiRequest, Conversation, CursorMove, Events, ListChange, ListEntry};
use wukong_api::ids::ChannelKey;
use wukong_api::store::lists::{ChannelFlags, List};
use wukong_proto::Text;

fn key(id: &str, kind: u8) -> ChannelKey {
    ChannelKey { id: Text::from(id), kind }
}

fn change(id: &str, kind: u8, of: List, change: ListChange) -> ApiRequest {
    ApiRequest::ChangeList { channel: key(id, kind), list: of, change }
}

#[test]
fn a_channel_is_written_whole_and_then_its_members() {
    let site = site(ApiAnswer::Done);
    let body = r#"{"channel_id":"g","channel_type":2,"large":1,"ban":2,"send_ban":1,"subscribers":["a",""," ","b"]}"#;
    let members = site.does("/channel", body);
    assert_eq!(members, change("g", 2, List::Members, ListChange::Add(list(&["a", "b"]))));
    let flags = ChannelFlags { large: true, send_ban: true, ..ChannelFlags::default() };
    assert_eq!(site.asked(), ApiRequest::SetChannel { channel: key("g", 2), flags });
    let reset = site.does("/channel", r#"{"channel_id":"g","channel_type":2,"reset":1}"#);
    assert_eq!(reset, change("g", 2, List::Members, ListChange::Set(vec![])));
    site.asked();
    // No members are given: none are touched.
    for path in ["/channel", "/channel/info"] {
        let body = r#"{"channel_id":"g","channel_type":2,"disband":1,"allow_stranger":1}"#;
        let flags = ChannelFlags { disband: true, allow_stranger: true, ..ChannelFlags::default() };
        assert_eq!(site.does(path, body), ApiRequest::SetChannel { channel: key("g", 2), flags });
    }
    // The record of a uid, and of a pair.
    let flags = ChannelFlags { ban: true, ..ChannelFlags::default() };
    let own = site.does("/channel", r#"{"channel_id":"u","channel_type":1,"ban":1,"reset":1}"#);
    assert_eq!(own, ApiRequest::SetChannel { channel: key("u", 1), flags });
    let pair = site.does("/channel/info", r#"{"channel_id":"a@b","channel_type":1,"ban":1}"#);
    assert_eq!(pair, ApiRequest::SetChannel { channel: key("a@b", 1), flags });
    assert!(site.fake.asked.lock().unwrap().is_empty());

    for body in [
        r#"{"channel_type":2}"#,
        r#"{"channel_id":"g"}"#,
        r#"{"channel_id":"g@","channel_type":2}"#,
        r#"{"channel_id":"u","channel_type":1,"subscribers":["a"]}"#,
    ] {
        site.refuses("/channel", body);
    }
    site.refuses("/channel/info", r#"{"channel_id":" ","channel_type":2}"#);
    site.refuses("/channel/info", r#"{"channel_id":"g","channel_type":0}"#);
}

#[test]
fn a_channel_is_disbanded() {
    let site = site(ApiAnswer::Done);
    let asked = site.does("/channel/delete", r#"{"channel_id":"g","channel_type":2}"#);
    assert_eq!(asked, ApiRequest::Disband { channel: key("g", 2) });
    site.refuses("/channel/delete", r#"{"channel_id":"u","channel_type":1}"#);
    site.refuses("/channel/delete", r#"{"channel_type":2}"#);
}

#[test]
fn members_come_and_go() {
    let site = site(ApiAnswer::Done);
    let add = site.does("/channel/subscriber_add", r#"{"channel_id":"g","subscribers":["a","","b"]}"#);
    assert_eq!(add, change("g", 2, List::Members, ListChange::Add(list(&["a", "b"]))));
    let reset =
        site.does("/channel/subscriber_add", r#"{"channel_id":"g","channel_type":4,"reset":1,"subscribers":["a"]}"#);
    assert_eq!(reset, change("g", 4, List::Members, ListChange::Set(list(&["a"]))));
    let remove =
        site.does("/channel/subscriber_remove", r#"{"channel_id":"g","subscribers":["a"],"temp_subscriber":1}"#);
    assert_eq!(remove, change("g", 2, List::Members, ListChange::Remove(list(&["a"]))));
    let all = site.does("/channel/subscriber_remove_all", r#"{"channel_id":"g","channel_type":2}"#);
    assert_eq!(all, change("g", 2, List::Members, ListChange::Set(vec![])));
    let temporary = site.does("/tmpchannel/subscriber_set", r#"{"channel_id":"t","uids":["a"]}"#);
    assert_eq!(temporary, change("t", 8, List::Members, ListChange::Set(list(&["a"]))));
    for path in ["/channel/subscriber_add", "/channel/subscriber_remove"] {
        site.refuses(path, r#"{"channel_id":"","subscribers":["a"]}"#);
        site.refuses(path, r#"{"channel_id":"g#","subscribers":["a"]}"#);
        site.refuses(path, r#"{"channel_id":"g","channel_type":1,"subscribers":["a"]}"#);
        site.refuses(path, r#"{"channel_id":"g","subscribers":[]}"#);
        site.refuses(path, r#"{"channel_id":"g","subscribers":["", " "]}"#);
        site.refuses(path, r#"{"channel_id":"g","subscribers":[1]}"#);
        let many = json!({"channel_id": "g", "subscribers": vec!["u"; 100_001]});
        assert!(site.refuses(path, &many.to_string()).contains("at most 100000"));
    }
    site.refuses("/channel/subscriber_add", r#"{"channel_id":"g","subscribers":["a"],"temp_subscriber":1}"#);
    site.refuses("/channel/subscriber_remove_all", r#"{"channel_id":"g"}"#);
    site.refuses("/channel/subscriber_remove_all", r#"{"channel_id":"g","channel_type":1}"#);
    site.refuses("/tmpchannel/subscriber_set", r#"{"channel_id":"t@","uids":["a"]}"#);
    site.refuses("/tmpchannel/subscriber_set", r#"{"channel_id":"t","uids":[]}"#);
}

#[test]
fn long_changes_go_in_parts_unless_they_replace() {
    let site = site(ApiAnswer::Done);
    let asked = |reset: u8| {
        let uids: Vec<String> = (0..25_000).map(|n| format!("u{n}")).collect();
        let body = json!({"channel_id": "g", "subscribers": uids, "reset": reset}).to_string();
        assert_eq!(site.post("/channel/subscriber_add", body).json(), json!({"status": 200}));
        let asked = std::mem::take(&mut *site.fake.asked.lock().unwrap());
        let parts = asked.into_iter().map(|request| match request {
            ApiRequest::ChangeList { change: ListChange::Add(uids) | ListChange::Set(uids), .. } => uids,
            other => panic!("{other:?}"),
        });
        let parts: Vec<Vec<Text>> = parts.collect();
        assert!(parts.concat().iter().zip(&uids).all(|(a, b)| a.as_str() == b));
        parts.iter().map(Vec::len).collect::<Vec<_>>()
    };
    assert_eq!(asked(0), [10_000, 10_000, 5_000]);
    assert_eq!(asked(1), [25_000]);
}

#[test]
fn the_other_lists_change_too() {
    let site = site(ApiAnswer::Done);
    for (name, of) in [("blacklist", List::Denied), ("whitelist", List::Allowed)] {
        let path = |what: &str| format!("/channel/{name}_{what}");
        let body = r#"{"channel_id":"u","channel_type":1,"uids":["a"]}"#;
        assert_eq!(site.does(&path("add"), body), change("u", 1, of, ListChange::Add(list(&["a"]))));
        assert_eq!(site.does(&path("remove"), body), change("u", 1, of, ListChange::Remove(list(&["a"]))));
        assert_eq!(site.does(&path("set"), body), change("u", 1, of, ListChange::Set(list(&["a"]))));
        let none = r#"{"channel_id":"u","channel_type":1}"#;
        assert_eq!(site.does(&path("set"), none), change("u", 1, of, ListChange::Set(vec![])));
        assert_eq!(site.does(&path("remove_all"), none), change("u", 1, of, ListChange::Set(vec![])));
        for what in ["add", "remove"] {
            site.refuses(&path(what), none);
            site.refuses(&path(what), r#"{"channel_id":"u","channel_type":0,"uids":["a"]}"#);
            site.refuses(&path(what), r#"{"channel_id":"","channel_type":1,"uids":["a"]}"#);
        }
        site.refuses(&path("set"), r#"{"channel_id":" ","channel_type":1,"uids":["a"]}"#);
        site.refuses(&path("remove_all"), r#"{"channel_id":"u"}"#);
    }
    let composed = r#"{"channel_id":"a@b","channel_type":1,"uids":["a"]}"#;
    site.does("/channel/blacklist_add", composed);
    site.refuses("/channel/whitelist_add", composed);
    site.refuses("/channel/whitelist_remove", composed);
}

#[test]
fn the_allow_list_is_told_as_objects() {
    let entry = ListEntry { uid: Text::from("a"), since_ms: 1_700_000_000_123 };
    let site = site(ApiAnswer::List { entries: vec![entry], more: false });
    let got = site.get("/channel/whitelist?channel_id=g&channel_type=2").json();
    let at = "2023-11-14T22:13:20.123Z";
    assert_eq!(got, json!([{"id": 12_638_187_200_555_641_996_u64, "uid": "a", "created_at": at, "updated_at": at}]));
    let (after, limit) = (Text::default(), 10_000);
    assert_eq!(site.asked(), ApiRequest::ReadList { channel: key("g", 2), list: List::Allowed, after, limit });
    let empty = super::site(ApiAnswer::List { entries: vec![], more: false });
    assert_eq!(empty.get("/channel/whitelist?channel_id=g&channel_type=2").json(), json!([]));
    assert_eq!(empty.get("/channel/whitelist").code, StatusCode::BAD_REQUEST);
}

#[test]
fn conversations_of_named_channels() {
    let row = Conversation {
        channel_id: Text::from("g"),
        stored_id: Text::from("g"),
        channel_type: 2,
        unread: 0,
        read_to: 0,
        recents: vec![],
        events: Events::new(),
    };
    let site = site(ApiAnswer::Conversations(vec![row]));
    let body = r#"{"uid":"a","channels":[{"channel_id":"g","channel_type":2}],"msg_count":0}"#;
    let got = site.post("/conversation/syncByChannels", body).json();
    assert_eq!((&got[0]["recents"], &got[0]["version"]), (&json!([]), &json!(0)));
    let asked =
        ApiRequest::SyncByChannels { uid: Text::from("a"), channels: vec![(Text::from("g"), 2)], msg_count: 15 };
    assert_eq!(site.asked(), asked);
    site.refuses("/conversation/syncByChannels", r#"{"uid":"a","channels":[]}"#);
    site.refuses("/conversation/syncByChannels", r#"{"channels":[{"channel_id":"g","channel_type":2}]}"#);

    let site = super::site(ApiAnswer::Channels(vec![key("a@b", 1)]));
    let got = site.post("/conversation/channels", r#"{"uid":"a"}"#).json();
    assert_eq!(got, json!([{"channel_id": "a@b", "channel_type": 1}]));
    site.asked();
    site.refuses("/conversation/channels", r#"{"uid":""}"#);
}

#[test]
fn read_positions_move() {
    let site = site(ApiAnswer::Done);
    let moved = |path: &str, more: &str| {
        let body = format!(r#"{{"uid":"a","channel_id":"b","channel_type":1{more}}}"#);
        match site.does(path, &body) {
            ApiRequest::MoveCursor { uid, channel_id, channel_type: 1, to } if uid == "a" && channel_id == "b" => to,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(moved("/conversations/clearUnread", r#","message_seq":7"#), CursorMove::Clear);
    assert_eq!(moved("/conversations/setUnread", ""), CursorMove::Unread(0));
    assert_eq!(moved("/conversations/setUnread", r#","unread":3"#), CursorMove::Unread(3));
    assert_eq!(moved("/conversations/delete", ""), CursorMove::Delete);
    for path in ["/conversations/clearUnread", "/conversations/setUnread", "/conversations/delete"] {
        site.refuses(path, r#"{"uid":"","channel_id":"b","channel_type":1}"#);
        site.refuses(path, r#"{"uid":"a","channel_id":"","channel_type":1}"#);
        site.refuses(path, r#"{"uid":"a","channel_id":"b"}"#);
    }
    site.refuses("/conversations/setUnread", r#"{"uid":"a","channel_id":"b","channel_type":1,"unread":-1}"#);
}
