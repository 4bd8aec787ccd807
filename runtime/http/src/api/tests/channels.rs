//! Tests for the routes that manage channels, their member, allow and deny lists, and conversations.

use super::{server, texts};
use axum::http::StatusCode;
use serde_json::json;
use wukong_api::api::{
    ApiRequest, ApiResponse, ChangeList, Conversation, ConversationSettingsRow, ConversationState, CursorMove, Disband,
    Events, ListChange, ListEntry, ListPage, MoveCursor, ReadList, SetChannel, SetUserProfile, SyncByChannels,
};
use wukong_api::ids::ChannelKey;
use wukong_api::store::lists::{ChannelFlags, ListKind};
use wukong_proto::Text;

fn key(id: &str, kind: u8) -> ChannelKey {
    ChannelKey { id: Text::from(id), kind }
}

fn change_request(id: &str, kind: u8, list_kind: ListKind, change: ListChange) -> ApiRequest {
    ApiRequest::ChangeList(ChangeList { channel: key(id, kind), list: list_kind, change })
}

#[test]
fn create_channel_sets_all_flags_then_members() {
    let server = server(ApiResponse::Done);
    // Only the value 1 sets a flag, so `"ban":2` has no effect.
    let body = r#"{"channel_id":"g","channel_type":2,"large":1,"ban":2,"send_ban":1,"subscribers":["a",""," ","b"]}"#;
    let members = server.post_ok("/channel", body);
    assert_eq!(members, change_request("g", 2, ListKind::Members, ListChange::Add(texts(&["a", "b"]))));
    let flags = ChannelFlags { large: true, send_ban: true, ..ChannelFlags::default() };
    assert_eq!(server.pop_request(), ApiRequest::SetChannel(SetChannel { channel: key("g", 2), flags }));
    let reset = server.post_ok("/channel", r#"{"channel_id":"g","channel_type":2,"reset":1}"#);
    assert_eq!(reset, change_request("g", 2, ListKind::Members, ListChange::Set(vec![])));
    server.pop_request();
    // Without `subscribers`, the member list is not changed.
    for path in ["/channel", "/channel/info"] {
        let body = r#"{"channel_id":"g","channel_type":2,"disband":1,"allow_stranger":1}"#;
        let flags =
            ChannelFlags { disband: true, allow_stranger: true, keep_send_ban: true, ..ChannelFlags::default() };
        assert_eq!(server.post_ok(path, body), ApiRequest::SetChannel(SetChannel { channel: key("g", 2), flags }));
    }
    // With channel type 1, flags can be set on a single user (`u`) or on the channel between two users (`a@b`).
    let flags = ChannelFlags { ban: true, keep_send_ban: true, ..ChannelFlags::default() };
    let user_record = server.post_ok("/channel", r#"{"channel_id":"u","channel_type":1,"ban":1,"reset":1}"#);
    assert_eq!(user_record, ApiRequest::SetChannel(SetChannel { channel: key("u", 1), flags }));
    let pair = server.post_ok("/channel/info", r#"{"channel_id":"a@b","channel_type":1,"ban":1}"#);
    assert_eq!(pair, ApiRequest::SetChannel(SetChannel { channel: key("a@b", 1), flags }));
    assert!(server.shards.requests.lock().unwrap().is_empty());

    for body in [
        r#"{"channel_type":2}"#,
        r#"{"channel_id":"g"}"#,
        r#"{"channel_id":"g@","channel_type":2}"#,
        r#"{"channel_id":"u","channel_type":1,"subscribers":["a"]}"#,
    ] {
        server.assert_rejected("/channel", body);
    }
    server.assert_rejected("/channel/info", r#"{"channel_id":" ","channel_type":2}"#);
    server.assert_rejected("/channel/info", r#"{"channel_id":"g","channel_type":0}"#);
}

#[test]
fn delete_disbands_channel() {
    let server = server(ApiResponse::Done);
    let request = server.post_ok("/channel/delete", r#"{"channel_id":"g","channel_type":2}"#);
    assert_eq!(request, ApiRequest::Disband(Disband { channel: key("g", 2) }));
    server.assert_rejected("/channel/delete", r#"{"channel_id":"u","channel_type":1}"#);
    server.assert_rejected("/channel/delete", r#"{"channel_type":2}"#);
}

#[test]
fn subscribers_are_added_removed_and_replaced() {
    let server = server(ApiResponse::Done);
    let add = server.post_ok("/channel/subscriber_add", r#"{"channel_id":"g","subscribers":["a","","b"]}"#);
    assert_eq!(add, change_request("g", 2, ListKind::Members, ListChange::Add(texts(&["a", "b"]))));
    let reset = server
        .post_ok("/channel/subscriber_add", r#"{"channel_id":"g","channel_type":4,"reset":1,"subscribers":["a"]}"#);
    assert_eq!(reset, change_request("g", 4, ListKind::Members, ListChange::Set(texts(&["a"]))));
    let remove =
        server.post_ok("/channel/subscriber_remove", r#"{"channel_id":"g","subscribers":["a"],"temp_subscriber":1}"#);
    assert_eq!(remove, change_request("g", 2, ListKind::Members, ListChange::Remove(texts(&["a"]))));
    let remove_all = server.post_ok("/channel/subscriber_remove_all", r#"{"channel_id":"g","channel_type":2}"#);
    assert_eq!(remove_all, change_request("g", 2, ListKind::Members, ListChange::Set(vec![])));
    let temporary = server.post_ok("/tmpchannel/subscriber_set", r#"{"channel_id":"t","uids":["a"]}"#);
    assert_eq!(temporary, change_request("t", 8, ListKind::Members, ListChange::Set(texts(&["a"]))));
    for path in ["/channel/subscriber_add", "/channel/subscriber_remove"] {
        server.assert_rejected(path, r#"{"channel_id":"","subscribers":["a"]}"#);
        server.assert_rejected(path, r#"{"channel_id":"g#","subscribers":["a"]}"#);
        server.assert_rejected(path, r#"{"channel_id":"g","channel_type":1,"subscribers":["a"]}"#);
        server.assert_rejected(path, r#"{"channel_id":"g","subscribers":[]}"#);
        server.assert_rejected(path, r#"{"channel_id":"g","subscribers":["", " "]}"#);
        server.assert_rejected(path, r#"{"channel_id":"g","subscribers":[1]}"#);
        let many = json!({"channel_id": "g", "subscribers": vec!["u"; 100_001]});
        assert!(server.assert_rejected(path, &many.to_string()).contains("at most 100000"));
    }
    server.assert_rejected("/channel/subscriber_add", r#"{"channel_id":"g","subscribers":["a"],"temp_subscriber":1}"#);
    server.assert_rejected("/channel/subscriber_remove_all", r#"{"channel_id":"g"}"#);
    server.assert_rejected("/channel/subscriber_remove_all", r#"{"channel_id":"g","channel_type":1}"#);
    server.assert_rejected("/tmpchannel/subscriber_set", r#"{"channel_id":"t@","uids":["a"]}"#);
    server.assert_rejected("/tmpchannel/subscriber_set", r#"{"channel_id":"t","uids":[]}"#);
}

#[test]
fn large_list_changes_are_chunked_except_replacements() {
    let server = server(ApiResponse::Done);
    let chunk_sizes = |reset: u8| {
        let uids: Vec<String> = (0..25_000).map(|n| format!("u{n}")).collect();
        let body = json!({"channel_id": "g", "subscribers": uids, "reset": reset}).to_string();
        assert_eq!(server.post("/channel/subscriber_add", body).json(), json!({"status": 200}));
        let requests = std::mem::take(&mut *server.shards.requests.lock().unwrap());
        let chunks = requests.into_iter().map(|request| match request {
            ApiRequest::ChangeList(ChangeList { change: ListChange::Add(uids) | ListChange::Set(uids), .. }) => uids,
            other => panic!("{other:?}"),
        });
        let chunks: Vec<Vec<Text>> = chunks.collect();
        assert!(chunks.concat().iter().zip(&uids).all(|(a, b)| a.as_str() == b));
        chunks.iter().map(Vec::len).collect::<Vec<_>>()
    };
    assert_eq!(chunk_sizes(0), [10_000, 10_000, 5_000]);
    assert_eq!(chunk_sizes(1), [25_000]);
}

#[test]
fn blacklist_and_whitelist_routes_change_lists() {
    let server = server(ApiResponse::Done);
    for (name, list_kind) in [("blacklist", ListKind::Denied), ("whitelist", ListKind::Allowed)] {
        let path = |action: &str| format!("/channel/{name}_{action}");
        let body = r#"{"channel_id":"u","channel_type":1,"uids":["a"]}"#;
        assert_eq!(
            server.post_ok(&path("add"), body),
            change_request("u", 1, list_kind, ListChange::Add(texts(&["a"])))
        );
        assert_eq!(
            server.post_ok(&path("remove"), body),
            change_request("u", 1, list_kind, ListChange::Remove(texts(&["a"])))
        );
        assert_eq!(
            server.post_ok(&path("set"), body),
            change_request("u", 1, list_kind, ListChange::Set(texts(&["a"])))
        );
        let no_uids = r#"{"channel_id":"u","channel_type":1}"#;
        assert_eq!(server.post_ok(&path("set"), no_uids), change_request("u", 1, list_kind, ListChange::Set(vec![])));
        assert_eq!(
            server.post_ok(&path("remove_all"), no_uids),
            change_request("u", 1, list_kind, ListChange::Set(vec![]))
        );
        for action in ["add", "remove"] {
            server.assert_rejected(&path(action), no_uids);
            server.assert_rejected(&path(action), r#"{"channel_id":"u","channel_type":0,"uids":["a"]}"#);
            server.assert_rejected(&path(action), r#"{"channel_id":"","channel_type":1,"uids":["a"]}"#);
        }
        server.assert_rejected(&path("set"), r#"{"channel_id":" ","channel_type":1,"uids":["a"]}"#);
        server.assert_rejected(&path("remove_all"), r#"{"channel_id":"u"}"#);
    }
    let pair_body = r#"{"channel_id":"a@b","channel_type":1,"uids":["a"]}"#;
    server.post_ok("/channel/blacklist_add", pair_body);
    server.assert_rejected("/channel/whitelist_add", pair_body);
    server.assert_rejected("/channel/whitelist_remove", pair_body);
}

#[test]
fn whitelist_returns_entries_as_objects() {
    let entry = ListEntry { uid: Text::from("a"), since_ms: 1_700_000_000_123 };
    let server = server(ApiResponse::List(ListPage { entries: vec![entry], more: false }));
    let response = server.get("/channel/whitelist?channel_id=g&channel_type=2").json();
    let timestamp = "2023-11-14T22:13:20.123Z";
    assert_eq!(
        response,
        json!([{
            "id": 12_638_187_200_555_641_996_u64, "id_str": "12638187200555641996", "uid": "a",
            "created_at": timestamp, "updated_at": timestamp,
        }])
    );
    let (after, limit) = (Text::default(), 10_000);
    assert_eq!(
        server.pop_request(),
        ApiRequest::ReadList(ReadList { channel: key("g", 2), list: ListKind::Allowed, after, limit })
    );
    let empty = super::server(ApiResponse::List(ListPage { entries: vec![], more: false }));
    assert_eq!(empty.get("/channel/whitelist?channel_id=g&channel_type=2").json(), json!([]));
    assert_eq!(empty.get("/channel/whitelist").code, StatusCode::BAD_REQUEST);
}

#[test]
fn sync_reads_no_settings_that_its_entries_include() {
    let settings = ConversationSettingsRow { position: 7, pinned: true, ..ConversationSettingsRow::default() };
    let entry = |settings| Conversation { state: ConversationState::ListedWithSettings(settings), ..<_>::default() };
    let server = server(ApiResponse::Conversations(vec![entry(settings), entry(<_>::default())]));
    let response = server.post("/conversation/sync", r#"{"uid":"a","msg_count":1}"#).json();
    assert_eq!((&response[0]["settings"]["pinned"], response[1].get("settings")), (&json!(true), None));
    assert!(matches!(server.pop_request(), ApiRequest::ConversationSync(_)));
}

#[test]
fn sync_by_channels_and_channel_list_return_conversations() {
    let row = Conversation {
        channel_id: Text::from("g"),
        stored_id: Text::from("g"),
        channel_type: 2,
        unread: 0,
        read_to: 0,
        recents: vec![],
        events: Events::new(),
        ..Conversation::default()
    };
    let server = server(ApiResponse::Conversations(vec![row]));
    let body = r#"{"uid":"a","channels":[{"channel_id":"g","channel_type":2}],"msg_count":0}"#;
    let response = server.post("/conversation/syncByChannels", body).json();
    assert_eq!((&response[0]["recents"], &response[0]["version"]), (&json!([]), &json!(0)));
    assert!(matches!(server.pop_request(), ApiRequest::ReadConversationSettings(_)));
    let expected = ApiRequest::SyncByChannels(SyncByChannels {
        uid: Text::from("a"),
        channels: vec![(Text::from("g"), 2)],
        msg_count: 15,
        is_small: true,
    });
    assert_eq!(server.pop_request(), expected);
    server.assert_rejected("/conversation/syncByChannels", r#"{"uid":"a","channels":[]}"#);
    server.assert_rejected("/conversation/syncByChannels", r#"{"channels":[{"channel_id":"g","channel_type":2}]}"#);

    let server = super::server(ApiResponse::Channels(vec![key("a@b", 1)]));
    let response = server.post("/conversation/channels", r#"{"uid":"a"}"#).json();
    assert_eq!(response, json!([{"channel_id": "a@b", "channel_type": 1}]));
    server.pop_request();
    server.assert_rejected("/conversation/channels", r#"{"uid":""}"#);
}

#[test]
fn conversation_sync_at_the_limit_is_marked_as_truncated() {
    let limit = wukong_api::limits::CONVERSATIONS_MAX as usize;
    for count in [limit - 1, limit] {
        let server = server(ApiResponse::Conversations(vec![Conversation::default(); count]));
        let response = server.post("/conversation/sync", r#"{"uid":"a","msg_count":1}"#);
        assert_eq!((response.code, response.headers.contains_key("x-wk-truncated")), (StatusCode::OK, count == limit));
    }
}

#[test]
fn huge_page_number_is_rejected_with_its_range() {
    let body = r#"{"uid":"a","page":9223372036854775808}"#;
    let message = server(ApiResponse::Done).assert_rejected("/conversation/sync", body);
    assert!(message.contains("page must be an integer from -2^63 to 2^63-1"), "{message}");
}

#[test]
fn conversation_routes_move_read_cursor() {
    let server = server(ApiResponse::Done);
    let move_cursor = |path: &str, extra_fields: &str| {
        let body = format!(r#"{{"uid":"a","channel_id":"b","channel_type":1{extra_fields}}}"#);
        match server.post_ok(path, &body) {
            ApiRequest::MoveCursor(MoveCursor { uid, channel_id, channel_type: 1, to })
                if uid == "a" && channel_id == "b" =>
            {
                to
            }
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(move_cursor("/conversations/clearUnread", r#","message_seq":7"#), CursorMove::Clear);
    assert_eq!(move_cursor("/conversations/setUnread", ""), CursorMove::Unread(0));
    assert_eq!(move_cursor("/conversations/setUnread", r#","unread":3"#), CursorMove::Unread(3));
    assert_eq!(move_cursor("/conversations/setUnread", r#","readed_to_msg_seq":0"#), CursorMove::ReadTo(0));
    assert_eq!(move_cursor("/conversations/delete", ""), CursorMove::Delete);
    assert_eq!(move_cursor("/conversations/delete", r#","deleted_to_msg_seq":4"#), CursorMove::DeleteTo(4));
    for path in ["/conversations/clearUnread", "/conversations/setUnread", "/conversations/delete"] {
        server.assert_rejected(path, r#"{"uid":"","channel_id":"b","channel_type":1}"#);
        server.assert_rejected(path, r#"{"uid":"a","channel_id":"","channel_type":1}"#);
        server.assert_rejected(path, r#"{"uid":"a","channel_id":"b"}"#);
    }
    server.assert_rejected("/conversations/setUnread", r#"{"uid":"a","channel_id":"b","channel_type":1,"unread":-1}"#);
}

#[test]
fn profile_change_is_by_the_backend_only_without_login_uid() {
    let server = server(ApiResponse::Done);
    for (body, by_backend) in [(r#"{"channel_id":"u","channel_type":1}"#, true), (r#"{"login_uid":"u"}"#, false)] {
        let expected = SetUserProfile { uid: "u".into(), patch: <_>::default(), by_backend };
        assert_eq!(server.post_ok("/profile/set", body), ApiRequest::from(expected));
    }
}
