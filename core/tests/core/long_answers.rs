//! Pictures in messages: an answer has room for so many bytes, whatever is asked for.

use crate::support::{Node, SECOND, config};
use wukong_core::api::{
    ApiAnswer, ApiRequest, Conversation, ConversationSync, EventRequest, ListChange, Place, SendRequest,
};
use wukong_core::ids::ChannelKey;
use wukong_core::limits;
use wukong_core::store::lists::List;
use wukong_proto::{Flags, ReasonCode, Setting, Text};

const GROUP: u8 = 2;
const PICTURE: usize = 600_000;

fn name(i: usize) -> String {
    format!("g{i:03}")
}

/// Bob in so many groups.
fn groups(count: usize) -> Node {
    let mut n = Node::new(config(2));
    for i in 0..count {
        let (channel, change) =
            (ChannelKey { id: name(i).as_str().into(), kind: GROUP }, ListChange::Add(vec!["bob".into()]));
        assert_eq!(n.call(ApiRequest::ChangeList { channel, list: List::Members, change }), ApiAnswer::Done);
    }
    n
}

fn send(n: &mut Node, group: usize, bytes: usize, with: SendRequest) {
    let (channel_id, payload) = (name(group).as_str().into(), vec![b'x'; bytes].into());
    let to = SendRequest { channel_id, channel_type: GROUP, payload, wait: true, ..with };
    let ApiAnswer::Sent(sent) = n.call(ApiRequest::Send(to.into())) else { panic!("not sent") };
    assert_eq!(sent.reason, ReasonCode::SUCCESS);
    n.pass(SECOND / 100);
}

fn sync(more: ConversationSync) -> ApiRequest {
    ApiRequest::ConversationSync(ConversationSync { uid: "bob".into(), msg_count: 10, ..more })
}

fn list(n: &mut Node, request: ApiRequest) -> Vec<Conversation> {
    assert!(request.bytes_max() >= limits::CONVERSATION_NEWEST_BYTES);
    match n.call(request) {
        ApiAnswer::Conversations(list) => list,
        other => panic!("{other:?}"),
    }
}

fn named(count: usize) -> ApiRequest {
    let channels = (0..count).map(|i| (name(i).as_str().into(), GROUP)).collect();
    ApiRequest::SyncByChannels { uid: "bob".into(), channels, msg_count: 10 }
}

#[test]
fn older_messages_are_left_out_and_the_newest_of_each_chat_comes() {
    let (chats, pictures) = (10, 8);
    let mut n = groups(chats + 1);
    for _ in 0..pictures {
        (0..chats).for_each(|i| send(&mut n, i, PICTURE, SendRequest::default()));
        send(&mut n, chats, 10, SendRequest::default());
    }
    for request in [sync(ConversationSync::default()), named(chats + 1)] {
        let list = list(&mut n, request);
        assert_eq!(list.len(), chats + 1);
        let mut bytes = 0;
        for chat in &list {
            let seqs: Vec<u64> = chat.recents.iter().map(|r| r.seq).collect();
            let expected: Vec<u64> = (1..=pictures).rev().take(seqs.len()).collect();
            assert_eq!(seqs, expected, "without a gap below the newest");
            assert_eq!(chat.unread, pictures, "whatever is left out");
            bytes += chat.recents.iter().map(|r| r.payload.len()).sum::<usize>();
            let text = *chat.channel_id == *name(chats);
            assert!(if text { seqs.len() == 8 } else { (2..8).contains(&seqs.len()) }, "{}: {seqs:?}", chat.channel_id);
        }
        assert!(bytes <= limits::CONVERSATION_BYTES_MAX, "{bytes}");
    }
}

/// Of a chat beside hundreds of others, whose part of the answer is small.
#[test]
fn streamed_messages_come_with_their_text_or_not_at_all() {
    let (chats, answers, length) = (300, 12, 40_000);
    let mut n = groups(chats);
    (0..chats).for_each(|i| send(&mut n, i, 10, SendRequest::default()));
    let text = "x".repeat(length);
    for i in 0..answers {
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
        let end = EventRequest {
            channel_id: name(0).as_str().into(),
            channel_type: GROUP,
            client_msg_no,
            event_id: id,
            event_type: "stream.close".into(),
            payload: payload.into(),
            ..EventRequest::default()
        };
        assert!(matches!(n.call(ApiRequest::AppendEvent(end.into())), ApiAnswer::Event(_)));
    }
    let list = list(&mut n, sync(ConversationSync { msg_count: 15, ..ConversationSync::default() }));
    assert_eq!(list.len(), chats);
    let chat = list.iter().find(|c| *c.channel_id == *name(0)).expect("it is there");
    assert!((1..answers).contains(&chat.recents.len()), "{}", chat.recents.len());
    for (record, seq) in chat.recents.iter().zip((1..=answers as u64 + 1).rev()) {
        assert_eq!(record.seq, seq, "without a gap below the newest");
        assert!(chat.events[&record.message_id].bytes() > length, "with its text");
    }
}

#[test]
fn when_even_the_newest_are_too_long_the_newest_of_all_come() {
    let (chats, fit) = (115, limits::CONVERSATION_NEWEST_BYTES / (PICTURE + 200));
    let mut n = groups(chats);
    // The newest chat begins with a word, and its pictures have a short life.
    send(&mut n, chats - 1, 10, SendRequest::default());
    (0..chats - 1).for_each(|i| send(&mut n, i, PICTURE, SendRequest::default()));
    for _ in 0..2 {
        send(&mut n, chats - 1, PICTURE, SendRequest { expire: 1, ..SendRequest::default() });
    }
    n.pass(3 * SECOND);
    let told = |list: &[Conversation]| list.iter().map(|c| c.channel_id.to_string()).collect::<Vec<_>>();
    let all = told(&list(&mut n, sync(ConversationSync::default())));
    assert_eq!(all, (chats - 1 - fit..chats - 1).rev().map(name).collect::<Vec<_>>());
    // Who names chats, or wants a page, would take what lacks for empty.
    let page = ConversationSync { page: 1, page_size: 200, ..ConversationSync::default() };
    for request in [named(chats), sync(page)] {
        let answer = n.call(request);
        assert!(matches!(answer, ApiAnswer::Refused(_)), "refused with a remedy");
    }
    let page = |page| ConversationSync { page, page_size: 60, ..ConversationSync::default() };
    let pages = [1, 2].map(|number| told(&list(&mut n, sync(page(number)))));
    let mut expected: Vec<String> = (0..chats - 1).rev().map(name).collect();
    expected.push(name(chats - 1));
    assert_eq!(pages.concat(), expected, "what has expired hides nothing");
}

#[test]
fn messages_that_are_named_come_as_far_as_there_is_room() {
    let (count, most) = (40, limits::SYNC_BYTES_MAX as usize);
    let mut n = groups(1);
    (0..count).for_each(|_| send(&mut n, 0, PICTURE, SendRequest::default()));
    let at = Place { channel_id: name(0).as_str().into(), channel_type: GROUP, ..Place::default() };
    let (mut seqs, mut calls): (Vec<u64>, _) = ((1..=count).rev().collect(), 0);
    while !seqs.is_empty() {
        let request =
            ApiRequest::FindMessages { at: at.clone(), seqs: seqs.clone(), ids: vec![], client_msg_nos: vec![] };
        let ApiAnswer::Messages(page) = n.call(request) else { panic!("no page") };
        let got: Vec<u64> = page.messages.iter().map(|r| r.seq).collect();
        assert_eq!(got, seqs[..got.len()], "in the order of the question");
        assert!(page.messages.iter().map(|r| r.payload.len()).sum::<usize>() <= most);
        seqs.drain(..got.len());
        assert_eq!(page.more, !seqs.is_empty());
        calls += 1;
    }
    assert_eq!(calls, 2);
}

#[test]
fn long_commands_keep_their_order() {
    let mut n = groups(3);
    let sent = [(0, PICTURE), (0, PICTURE), (1, 10), (0, PICTURE), (2, PICTURE), (2, 10), (0, 10), (1, PICTURE)];
    for (group, bytes) in sent {
        send(&mut n, group, bytes, SendRequest { flags: Flags::SYNC_ONCE, ..SendRequest::default() });
    }
    let mut told = Vec::new();
    loop {
        let ApiAnswer::Commands(some, _) = n.call(ApiRequest::CommandSync { uid: "bob".into(), limit: 0 }) else {
            panic!("no commands")
        };
        if some.is_empty() {
            break;
        }
        told.extend(some.into_iter().map(|(c, r)| (c.id.to_string(), r.payload.len())));
        assert_eq!(n.call(ApiRequest::CommandAck { uid: "bob".into() }), ApiAnswer::Done);
    }
    assert_eq!(told, sent.map(|(group, bytes)| (format!("{}____cmd", name(group)), bytes)));
}
