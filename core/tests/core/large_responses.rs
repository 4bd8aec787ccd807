//! Tests the byte limits of API responses. Most tests use *pictures*, which are messages with a payload of 600 KB.

use crate::support::{Node, SECOND, config};
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, ChannelLocator, CommandAck, CommandPage, CommandSync, Conversation,
    ConversationSync, EventRequest, FindMessages, ListChange, SendRequest, SyncByChannels,
};
use wukong_core::ids::ChannelKey;
use wukong_core::limits;
use wukong_core::store::lists::ListKind;
use wukong_proto::{Actor, Flags, ReasonCode, Setting, Text};

const GROUP: u8 = 2;
const PICTURE_BYTES: usize = 600_000;

fn group_id(i: usize) -> String {
    format!("g{i:03}")
}

/// Starts a node on which Bob is a member of `count` groups.
fn node_with_groups(count: usize) -> Node {
    let mut n = Node::new(config(2));
    for i in 0..count {
        let (channel, change) =
            (ChannelKey { id: group_id(i).as_str().into(), kind: GROUP }, ListChange::Add(vec!["bob".into()]));
        assert_eq!(n.call(ChangeList { channel, list: ListKind::Members, change }), ApiResponse::Done);
    }
    n
}

fn send(n: &mut Node, group: usize, bytes: usize, template: SendRequest) {
    let (channel_id, payload) = (group_id(group).as_str().into(), vec![b'x'; bytes].into());
    let request = SendRequest { channel_id, channel_type: GROUP, payload, wait: true, ..template };
    let ApiResponse::Sent(sent) = n.call(ApiRequest::Send(request.into())) else { panic!("expected a Sent response") };
    assert_eq!(sent.reason, ReasonCode::SUCCESS);
    n.advance(SECOND / 100);
}

fn sync_request(template: ConversationSync) -> ApiRequest {
    ApiRequest::ConversationSync(ConversationSync { uid: "bob".into(), msg_count: 10, ..template })
}

fn sync_conversations(n: &mut Node, request: ApiRequest) -> Vec<Conversation> {
    assert!(request.properties().bytes_max >= limits::CONVERSATION_NEWEST_BYTES);
    match n.call(request) {
        ApiResponse::Conversations(list) => list,
        other => panic!("{other:?}"),
    }
}

fn sync_by_channels_request(count: usize) -> ApiRequest {
    let channels = (0..count).map(|i| (group_id(i).as_str().into(), GROUP)).collect();
    ApiRequest::SyncByChannels(SyncByChannels { uid: "bob".into(), channels, msg_count: 10, is_small: false })
}

#[test]
fn small_sync_is_complete_or_refused() {
    let small_sync =
        |n: &mut Node| n.call(sync_request(ConversationSync { is_small: true, ..ConversationSync::default() }));
    let not_small = ApiResponse::Refused(ConversationSync::NOT_SMALL);
    let mut n = node_with_groups(30);
    (0..40).for_each(|i| send(&mut n, i % 30, 10, SendRequest::default()));
    (0..2).for_each(|i| send(&mut n, i, PICTURE_BYTES, SendRequest::default()));
    assert!(small_sync(&mut n) == n.call(sync_request(ConversationSync::default())), "the responses differ");
    // Two pictures exceed the budget of one read, and four exceed the size of the response.
    for groups in [0..1, 2..4] {
        let mut n = n.clone();
        groups.for_each(|i| send(&mut n, i, PICTURE_BYTES, SendRequest::default()));
        assert!(small_sync(&mut n) == not_small, "the sync must be refused");
    }
    assert_eq!(small_sync(&mut node_with_groups(limits::SMALL_SYNC_CONVERSATIONS_MAX + 1)), not_small);
}

#[test]
fn small_sync_by_channels_is_complete_or_refused() {
    let channels = vec![(group_id(0).as_str().into(), GROUP)];
    let small = ApiRequest::from(SyncByChannels { uid: "bob".into(), channels, msg_count: 10, is_small: true });
    assert!(small.properties().bytes_max < sync_by_channels_request(1).properties().bytes_max / 4);
    let mut n = node_with_groups(1);
    send(&mut n, 0, PICTURE_BYTES, SendRequest::default());
    assert!(matches!(n.call(small.clone()), ApiResponse::Conversations(list) if list[0].recents.len() == 1));
    (0..3).for_each(|_| send(&mut n, 0, PICTURE_BYTES, SendRequest::default()));
    assert!(n.call(small) == ApiResponse::Refused(ConversationSync::NOT_SMALL), "the sync must be refused");
}

#[test]
fn conversation_sync_omits_older_messages_and_keeps_newest() {
    let (chats, pictures) = (10, 8);
    let mut n = node_with_groups(chats + 1);
    for _ in 0..pictures {
        (0..chats).for_each(|i| send(&mut n, i, PICTURE_BYTES, SendRequest::default()));
        send(&mut n, chats, 10, SendRequest::default());
    }
    for request in [sync_request(ConversationSync::default()), sync_by_channels_request(chats + 1)] {
        let list = sync_conversations(&mut n, request);
        assert_eq!(list.len(), chats + 1);
        let mut bytes = 0;
        for chat in &list {
            let seqs: Vec<u64> = chat.recents.iter().map(|r| r.seq).collect();
            let expected: Vec<u64> = (1..=pictures).rev().take(seqs.len()).collect();
            assert_eq!(seqs, expected, "the newest messages must be returned without gaps");
            assert_eq!(chat.unread, pictures, "the unread count must include omitted messages");
            bytes += chat.recents.iter().map(|r| r.payload.len()).sum::<usize>();
            let is_text_chat = *chat.channel_id == *group_id(chats);
            assert!(
                if is_text_chat { seqs.len() == 8 } else { (2..8).contains(&seqs.len()) },
                "{}: {seqs:?}",
                chat.channel_id
            );
        }
        assert!(bytes <= limits::CONVERSATION_BYTES_MAX, "{bytes}");
    }
}

/// With 300 conversations, each one gets only a small share of the response's byte limit.
#[test]
fn streamed_messages_include_their_text_or_are_omitted() {
    let (chats, streams, length) = (300, 12, 40_000);
    let mut n = node_with_groups(chats);
    (0..chats).for_each(|i| send(&mut n, i, 10, SendRequest::default()));
    let text = "x".repeat(length);
    for i in 0..streams {
        let client_msg_no = Text::from(format!("s{i}"));
        let stream = SendRequest {
            from_uid: "bot".into(),
            setting: Setting::STREAM,
            client_msg_no: client_msg_no.clone(),
            ..SendRequest::default()
        };
        send(&mut n, 0, 10, stream);
        let (id, payload) =
            (Text::from(format!("e{i}")), format!(r#"{{"snapshot":{{"kind":"text","text":"{text}"}}}}"#));
        let close_event = EventRequest {
            channel_id: group_id(0).as_str().into(),
            channel_type: GROUP,
            client_msg_no,
            event_id: id,
            event_type: "stream.close".into(),
            payload: payload.into(),
            ..EventRequest::default()
        };
        assert!(matches!(n.call(ApiRequest::AppendEvent(close_event.into())), ApiResponse::Event(_)));
    }
    let list =
        sync_conversations(&mut n, sync_request(ConversationSync { msg_count: 15, ..ConversationSync::default() }));
    assert_eq!(list.len(), chats);
    let chat = list.iter().find(|c| *c.channel_id == *group_id(0)).expect("the conversation must be in the response");
    assert!((1..streams).contains(&chat.recents.len()), "{}", chat.recents.len());
    for (record, seq) in chat.recents.iter().zip((1..=streams as u64 + 1).rev()) {
        assert_eq!(record.seq, seq, "the newest messages must be returned without gaps");
        assert!(chat.events[&record.message_id].bytes() > length, "the message must include its stream text");
    }
}

#[test]
fn oversized_conversation_sync_omits_largest_messages_and_no_conversation() {
    let (chats, fitting_chats) = (115, limits::CONVERSATION_NEWEST_BYTES / (PICTURE_BYTES + 200));
    let mut n = node_with_groups(chats);
    // The last group gets the oldest message and also the two newest. The two newest are pictures that expire before
    // the sync.
    send(&mut n, chats - 1, 10, SendRequest::default());
    (0..chats - 1).for_each(|i| send(&mut n, i, PICTURE_BYTES, SendRequest::default()));
    for _ in 0..2 {
        send(&mut n, chats - 1, PICTURE_BYTES, SendRequest { expire: 1, ..SendRequest::default() });
    }
    n.advance(3 * SECOND);
    let channel_ids = |list: &[Conversation]| list.iter().map(|c| c.channel_id.to_string()).collect::<Vec<_>>();
    let expected: Vec<String> = (0..chats - 1).rev().chain([chats - 1]).map(group_id).collect();
    let page = ConversationSync { page: 1, page_size: 200, ..ConversationSync::default() };
    for (request, expected) in [
        (sync_request(ConversationSync::default()), expected.clone()),
        (sync_request(page), expected.clone()),
        (sync_by_channels_request(chats), (0..chats).map(group_id).collect()),
    ] {
        let list = sync_conversations(&mut n, request);
        assert_eq!(channel_ids(&list), expected);
        assert!(list[..chats - 1].iter().all(|chat| chat.recents[0].seq == 1 && chat.unread == 1));
        let pictures = list[..chats - 1].iter().filter(|chat| !chat.recents[0].is_tombstone()).count();
        assert!((fitting_chats * 7 / 8..=fitting_chats).contains(&pictures), "{pictures}");
        assert_eq!(list[chats - 1].recents[0].payload.len(), 10, "the small message must be kept");
    }
    let page = |page| ConversationSync { page, page_size: 60, ..ConversationSync::default() };
    let pages = [1, 2].map(|number| channel_ids(&sync_conversations(&mut n, sync_request(page(number)))));
    assert_eq!(pages.concat(), expected, "expired messages must not hide a conversation");
}

#[test]
fn message_lookup_returns_messages_up_to_byte_limit() {
    let (count, bytes_max) = (40, limits::SYNC_BYTES_MAX as usize);
    let mut n = node_with_groups(1);
    (0..count).for_each(|_| send(&mut n, 0, PICTURE_BYTES, SendRequest::default()));
    let at = ChannelLocator::new(Actor::Backend, group_id(0).as_str(), GROUP);
    let (mut seqs, mut calls): (Vec<u64>, _) = ((1..=count).rev().collect(), 0);
    while !seqs.is_empty() {
        let request = ApiRequest::FindMessages(FindMessages {
            locator: at.clone(),
            seqs: seqs.clone(),
            ids: vec![],
            client_msg_nos: vec![],
            from_uid: "".into(),
        });
        let ApiResponse::Messages(page) = n.call(request) else { panic!("expected a Messages response") };
        let seqs_returned: Vec<u64> = page.messages.iter().map(|r| r.seq).collect();
        assert_eq!(seqs_returned, seqs[..seqs_returned.len()], "messages must be returned in request order");
        assert!(page.messages.iter().map(|r| r.payload.len()).sum::<usize>() <= bytes_max);
        seqs.drain(..seqs_returned.len());
        assert_eq!(page.more, !seqs.is_empty());
        calls += 1;
    }
    assert_eq!(calls, 2);
}

/// A *command* is a message with the `SYNC_ONCE` flag. The client fetches commands with `CommandSync` and acknowledges
/// them with `CommandAck`.
#[test]
fn large_commands_keep_their_order() {
    let mut n = node_with_groups(3);
    let sent = [
        (0, PICTURE_BYTES),
        (0, PICTURE_BYTES),
        (1, 10),
        (0, PICTURE_BYTES),
        (2, PICTURE_BYTES),
        (2, 10),
        (0, 10),
        (1, PICTURE_BYTES),
    ];
    for (group, bytes) in sent {
        send(&mut n, group, bytes, SendRequest { flags: Flags::SYNC_ONCE, ..SendRequest::default() });
    }
    let mut delivered = Vec::new();
    loop {
        let ApiResponse::Commands(CommandPage { commands, .. }) =
            n.call(CommandSync { uid: "bob".into(), limit: 0, device: None })
        else {
            panic!("expected a Commands response")
        };
        if commands.is_empty() {
            break;
        }
        delivered.extend(commands.into_iter().map(|(c, r)| (c.id.to_string(), r.payload.len())));
        assert_eq!(n.call(CommandAck { uid: "bob".into(), device: None }), ApiResponse::Done);
    }
    assert_eq!(delivered, sent.map(|(group, bytes)| (format!("{}____cmd", group_id(group)), bytes)));
}
