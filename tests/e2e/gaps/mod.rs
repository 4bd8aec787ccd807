//! Tests that clients never silently miss messages because of a seq that has no message (semantics 6.6.9). Such seqs
//! come from deletion, expiry, audiences and imports. The module `restore` tests the seqs that a restore skips.

mod phone;
mod restore;

use phone::{Channel, OPEN_CHAT, Phone};
use serde_json::{Value, json};
use wukong_tests::support::backup::post;
use wukong_tests::support::hooks::with_fields;
use wukong_tests::support::{Api, Options, Server};

const TEAM: Channel = ("team", 2);
/// The chat between Ann and Bob, as Bob names it.
const ANN: Channel = ("ann", 1);

/// Posts `fields` together with the id and type of `channel`.
fn call(api: &Api, path: &str, (id, kind): Channel, fields: Value) -> Value {
    post(api, path, &with_fields(&json!({"channel_id": id, "channel_type": kind}), fields))
}

fn create_group(api: &Api, channel: Channel) {
    call(api, "/channel", channel, json!({"subscribers": ["ann", "bob", "cy"]}));
}

/// Sends a message from Ann and returns its seq. `fields` override the fields of the request.
fn send_with(api: &Api, channel: Channel, fields: Value) -> u64 {
    let to = if channel == ANN { ("bob", 1) } else { channel };
    let body = with_fields(&json!({"from_uid": "ann", "payload": "e30="}), fields);
    call(api, "/message/send", to, body)["data"]["message_seq"].as_u64().unwrap()
}

/// Sends `count` messages from Ann and returns their seqs.
fn send(api: &Api, channel: Channel, count: usize) -> Vec<u64> {
    (0..count).map(|_| send_with(api, channel, json!({}))).collect()
}

fn delete(api: &Api, channel: Channel, fields: Value) {
    call(api, "/message/delete", channel, with_fields(&fields, json!({"login_uid": "ann"})));
}

/// Imports messages that expired long ago at `seqs`, as `wukongim import` does for the gaps of its source.
fn import_expired(api: &Api, channel: Channel, seqs: std::ops::RangeInclusive<u64>) {
    for chunk in Vec::from_iter(seqs).chunks(500) {
        let message = |seq| json!({"message_seq": seq, "timestamp": 1_700_000_000, "expire": 1, "from_uid": "cy"});
        call(api, "/message/import", channel, json!({"messages": Vec::from_iter(chunk.iter().map(message))}));
    }
}

fn sync(api: &Api, channel: Channel, fields: Value) -> Value {
    call(api, "/channel/messagesync", channel, with_fields(&json!({"login_uid": "bob"}), fields))
}

/// Returns the seqs of the messages and the seqs of the placeholders in `messages`.
fn split(messages: &Value) -> [Vec<u64>; 2] {
    [false, true].map(|is_placeholder| {
        let items = messages.as_array().unwrap().iter().filter(|m| (m["is_deleted"] == 1) == is_placeholder);
        items.map(|m| m["message_seq"].as_u64().unwrap()).collect()
    })
}

/// Starts a server on which Bob can read only the odd seqs of the team, up to seq 9. Seq 2 is deleted, 4 has expired, 6
/// is addressed to another user, and 8 is deleted.
fn server_with_gaps() -> Server {
    let server = Server::start(Options::default());
    let api = server.api();
    create_group(&api, TEAM);
    send(&api, TEAM, 3);
    import_expired(&api, TEAM, 4..=4);
    send(&api, TEAM, 1);
    send_with(&api, TEAM, json!({"subscribers": ["cy"]}));
    assert_eq!(send(&api, TEAM, 3), [7, 8, 9]);
    delete(&api, TEAM, json!({"message_seqs": [2, 8]}));
    server
}

#[test]
fn phones_repair_gaps_behind_every_kind_of_missing_seq() {
    let server = server_with_gaps();
    let api = server.api();
    assert_eq!(send(&api, TEAM, 2), [10, 11]);
    for open_chat in OPEN_CHAT {
        let mut phone = Phone::default();
        phone.receive(&api, TEAM, &[1, 3, 5, 7, 9, 11]);
        open_chat(&mut phone, &api, TEAM);
        assert_eq!(phone.displayed(TEAM), [1, 3, 5, 7, 9, 10, 11]);
        let requests = phone.requests;
        open_chat(&mut phone, &api, TEAM);
        assert_eq!(phone.requests, requests, "a repaired page must need no further requests");
    }
}

#[test]
fn placeholders_of_different_channels_do_not_collide() {
    let server = server_with_gaps();
    let api = server.api();
    send(&api, ANN, 5);
    delete(&api, ("bob", 1), json!({"message_seqs": [2]}));
    let mut phone = Phone::default();
    phone.receive(&api, TEAM, &[1, 3]);
    phone.receive(&api, ANN, &[1, 3, 5]);
    [TEAM, ANN].into_iter().for_each(|channel| phone.open_on_ios(&api, channel));
    assert_eq!(phone.displayed(ANN), [1, 3, 4, 5]);
}

#[test]
fn placeholder_reveals_only_its_seq() {
    let server = server_with_gaps();
    let api = server.api();
    let range = json!({"start_message_seq": 1, "end_message_seq": 100, "pull_mode": 1});
    let page = sync(&api, TEAM, range.clone());
    for seq in [2, 4, 6, 8] {
        let expected = json!({
            "header": {"no_persist": 0, "red_dot": 0, "sync_once": 0}, "setting": 0, "message_id": 0,
            "message_idstr": "0", "client_msg_no": format!("placeholder:2:{seq}:team"), "message_seq": seq,
            "from_uid": "", "channel_id": "team", "channel_type": 2, "expire": 1, "timestamp": 0, "payload": "",
            "is_deleted": 1,
        });
        assert_eq!(page["messages"][seq - 1], expected);
    }
    assert_eq!(page["messages"].as_array().unwrap().len(), 9, "future seqs must have no placeholders");
    let item = with_fields(&range, json!({"channel_id": "team", "channel_type": 2}));
    let batch = post(&api, "/channel/messagesyncbatch", &json!({"login_uid": "bob", "items": [item]}));
    assert_eq!(batch["items"][0]["messages"], page["messages"]);
    assert_eq!(sync(&api, TEAM, with_fields(&range, json!({"login_uid": "eve"})))["messages"], json!([]));
}

#[test]
fn placeholders_do_not_count_toward_limit_or_pass_unread_messages() {
    let server = server_with_gaps();
    for (start, end, pull_mode, expected) in [(2, 10, 1, [[3, 5], [2, 4]]), (8, 1, 0, [[5, 7], [6, 8]])] {
        let range = json!({"start_message_seq": start, "end_message_seq": end, "pull_mode": pull_mode, "limit": 2});
        let page = sync(&server.api(), TEAM, range);
        assert_eq!((split(&page["messages"]), &page["more"]), (expected.map(Vec::from), &json!(1)));
    }
}

#[test]
fn open_ranges_and_conversations_have_no_placeholders() {
    let server = server_with_gaps();
    let api = server.api();
    delete(&api, TEAM, json!({"message_seqs": [9]}));
    for range in [json!({}), json!({"start_message_seq": 1, "pull_mode": 1}), json!({"start_message_seq": 9})] {
        assert_eq!(split(&sync(&api, TEAM, range)["messages"]), [vec![1, 3, 5, 7], vec![]]);
    }
    let body = json!({"uid": "bob", "msg_count": 9, "channels": [{"channel_id": "team", "channel_type": 2}]});
    for path in ["/conversation/sync", "/conversation/syncByChannels"] {
        let list = post(&api, path, &body);
        assert_eq!((split(&list[0]["recents"]), &list[0]["last_msg_seq"]), ([vec![7, 5, 3, 1], vec![]], &json!(7)));
    }
}

#[test]
fn long_gap_yields_bounded_pages_and_does_not_delay_messages() {
    let server = Server::start(Options::default());
    let api = server.api();
    create_group(&api, TEAM);
    send(&api, TEAM, 1);
    let mut phone = Phone::default();
    phone.receive(&api, TEAM, &[1]);
    import_expired(&api, TEAM, 2..=2_500);
    assert_eq!(send(&api, TEAM, 4), [2_501, 2_502, 2_503, 2_504]);
    delete(&api, TEAM, json!({"to_seq": 2_500}));
    let page = sync(&api, TEAM, json!({"start_message_seq": 2, "end_message_seq": 2_503, "pull_mode": 1}));
    assert_eq!(split(&page["messages"]), [vec![2_501, 2_502], Vec::from_iter(2..=2_001)]);
    phone.receive(&api, TEAM, &[2_502, 2_504]);
    phone.open_on_ios(&api, TEAM);
    assert_eq!((phone.displayed(TEAM), phone.requests), (vec![1, 2_501, 2_502, 2_503, 2_504], 3));
}

#[test]
fn conversation_sync_ignores_client_seq_beyond_channel_end() {
    let server = server_with_gaps();
    let recents = |seq: u64, page: u64| {
        let body = json!({"uid": "bob", "msg_count": 2, "last_msg_seqs": format!("team:2:{seq}|ann:1:1"),
            "page": page, "page_size": 1});
        let list = post(&server.api(), "/conversation/sync", &body);
        let team = list.as_array().unwrap().iter().find(|c| c["channel_id"] == "team").unwrap();
        split(&team["recents"])[0].clone()
    };
    send(&server.api(), ANN, 1);
    // For page 2, the server first ranks the two conversations.
    for page in [0, 2] {
        assert!(recents(9, page).is_empty());
        assert_eq!(recents(10, page), [9, 7]);
    }
}

#[test]
fn phones_reach_messages_behind_more_expired_messages_than_fit_in_a_page() {
    let server = Server::start(Options::default());
    let api = server.api();
    create_group(&api, TEAM);
    send(&api, TEAM, 2);
    import_expired(&api, TEAM, 3..=300);
    assert_eq!(send(&api, TEAM, 1), [301]);
    for open_chat in OPEN_CHAT {
        let mut phone = Phone::default();
        phone.receive(&api, TEAM, &[1, 301]);
        open_chat(&mut phone, &api, TEAM);
        assert_eq!((phone.displayed(TEAM), phone.requests), (vec![1, 2, 301], 1));
    }
}

#[test]
fn event_sync_ignores_cursor_beyond_last_event() {
    let server = Server::start(Options::default());
    let api = server.api();
    create_group(&api, TEAM);
    send_with(&api, TEAM, json!({"client_msg_no": "answer", "setting": 2}));
    let message = json!({"from_uid": "ann", "client_msg_no": "answer"});
    call(&api, "/message/event", TEAM, with_fields(&message, json!({"event_id": "e", "event_type": "stream.close"})));
    for (cursor, count) in [(0, 1), (1, 0), (2, 1)] {
        let body = with_fields(&message, json!({"from_msg_event_seq": cursor}));
        let data = &call(&api, "/message/eventsync", TEAM, body)["data"];
        assert_eq!((data["events"].as_array().unwrap().len(), &data["next_msg_event_seq"]), (count, &json!(1)));
    }
}
