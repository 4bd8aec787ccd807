//! Calls of every kind.

use crate::feed::Feed;
use bytes::Bytes;
use wukong_core::api::{
    ApiRequest, ConversationSync, CursorMove, EventRequest, EventSync, ListChange, MessageSync, Place, SendRequest,
};
use wukong_core::ids::ShardAddr;
use wukong_core::ids::{ChannelKey, ConnId, ConnRef};
use wukong_core::store::lists::{ChannelFlags, List};
use wukong_proto::{Flags, Setting};

fn channel(f: &mut Feed<'_>) -> ChannelKey {
    ChannelKey { id: f.name(), kind: kind(f) }
}

/// A channel type, mostly one that is known.
pub fn kind(f: &mut Feed<'_>) -> u8 {
    match f.u8() {
        n @ 0..200 => [1, 2, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12][usize::from(n) % 14],
        n => n,
    }
}

pub fn payload(f: &mut Feed<'_>) -> Bytes {
    match f.u8() {
        n @ 0..250 => Bytes::from(vec![b'x'; usize::from(n & 7)]),
        250..254 => Bytes::copy_from_slice(f.short()),
        // Beyond the limit of payloads.
        n => Bytes::from(vec![b'x'; 700 * 1024 + usize::from(n) - 254]),
    }
}

fn place(f: &mut Feed<'_>) -> Place {
    Place { login_uid: f.name(), channel_id: f.name(), channel_type: kind(f) }
}

fn send(f: &mut Feed<'_>) -> SendRequest {
    SendRequest {
        from_uid: f.name(),
        channel_id: f.name(),
        channel_type: kind(f),
        subscribers: if f.below(4) == 0 { f.many(Feed::name) } else { Vec::new() },
        flags: Flags(f.u8()),
        setting: Setting(f.u8()),
        client_msg_no: f.name(),
        expire: f.number() as u32,
        topic: f.name(),
        payload: payload(f),
        wait: f.flag(),
        check: f.below(4) == 3,
        by_plugin: false,
    }
}

/// Types that mean something, and one that does not.
const EVENT_TYPES: [&str; 7] =
    ["stream.delta", "stream.snapshot", "stream.close", "stream.error", "stream.cancel", "stream.finish", "other"];

fn event(f: &mut Feed<'_>) -> EventRequest {
    let kind_of_event = EVENT_TYPES[usize::from(f.below(7))];
    let payload = match f.below(6) {
        0 => Bytes::new(),
        1 | 2 => Bytes::from_static(br#"{"kind":"text","delta":"a"}"#),
        3 => Bytes::from_static(br#"{"kind":"text","text":"b","snapshot":[1],"end_reason":"7"}"#),
        4 => Bytes::from_static(b"[1]"),
        _ => Bytes::copy_from_slice(f.short()),
    };
    EventRequest {
        channel_id: f.name(),
        channel_type: kind(f),
        from_uid: f.name(),
        message_id: f.number() as i64,
        client_msg_no: f.name(),
        event_id: f.name(),
        event_type: kind_of_event.into(),
        event_key: f.name(),
        visibility: f.name(),
        occurred_at: f.number() as i64,
        payload,
    }
}

fn message_sync(f: &mut Feed<'_>) -> MessageSync {
    MessageSync {
        login_uid: f.name(),
        channel_id: f.name(),
        channel_type: kind(f),
        start: f.number(),
        end: f.number(),
        limit: f.number() as i64,
        up: f.flag(),
    }
}

fn conversation_sync(f: &mut Feed<'_>) -> ConversationSync {
    ConversationSync {
        uid: f.name(),
        version: f.number() as i64,
        last_seqs: f.many(|f| (f.name(), kind(f), f.number())),
        msg_count: f.number() as i64,
        only_unread: f.flag(),
        exclude_types: f.many(Feed::u8),
        page: f.number() as i64,
        page_size: f.number() as i64,
    }
}

fn change(f: &mut Feed<'_>) -> ListChange {
    let (which, uids) = (f.below(3), f.many(Feed::name));
    [ListChange::Add, ListChange::Remove, ListChange::Set][usize::from(which)](uids)
}

fn list(f: &mut Feed<'_>) -> List {
    List::ALL[usize::from(f.below(3))]
}

/// A call that nothing was checked of: the edge checks some, the core all.
pub fn call(f: &mut Feed<'_>) -> ApiRequest {
    match f.below(25) {
        0 => ApiRequest::SetToken { uid: f.name(), token: f.name(), device_flag: f.below(4), device_level: f.below(3) },
        1 => ApiRequest::QuitDevices { uid: f.name(), flags: f.many(|f| f.below(4)) },
        2 => ApiRequest::OnlineStatus { uids: f.many(Feed::name) },
        3 => ApiRequest::ChangeSystemUids { uids: f.many(Feed::name), add: f.flag() },
        4 => ApiRequest::SystemUids,
        5 => ApiRequest::Send(Box::new(send(f))),
        6 => ApiRequest::SendBatch {
            from_uid: f.name(),
            subscribers: f.many(Feed::name),
            flags: Flags(f.u8()),
            payload: payload(f),
        },
        7 => ApiRequest::SetChannel { channel: channel(f), flags: ChannelFlags::from_bits(f.u8()) },
        8 => ApiRequest::Disband { channel: channel(f) },
        9 => ApiRequest::ChangeList { channel: channel(f), list: list(f), change: change(f) },
        10 => ApiRequest::ReadList { channel: channel(f), list: list(f), after: f.name(), limit: f.number() as u32 },
        11 => ApiRequest::MessageSync(message_sync(f)),
        12 => ApiRequest::FindMessages {
            at: place(f),
            seqs: f.many(Feed::number),
            ids: f.many(|f| f.number() as i64),
            client_msg_nos: f.many(Feed::name),
        },
        13 => ApiRequest::LastMessage { at: place(f) },
        14 => ApiRequest::ConversationSync(conversation_sync(f)),
        15 => ApiRequest::SyncByChannels {
            uid: f.name(),
            channels: f.many(|f| (f.name(), kind(f))),
            msg_count: f.number() as i64,
        },
        16 => ApiRequest::ConversationChannels { uid: f.name() },
        17 => {
            let to = match f.below(3) {
                0 => CursorMove::Clear,
                1 => CursorMove::Unread(f.number()),
                _ => CursorMove::Delete,
            };
            ApiRequest::MoveCursor { uid: f.name(), channel_id: f.name(), channel_type: kind(f), to }
        }
        18 => ApiRequest::CommandSync { uid: f.name(), limit: f.number() as u32 },
        19 => ApiRequest::CommandAck { uid: f.name() },
        20 => ApiRequest::EndConn {
            conn: ConnRef { shard: ShardAddr(f.below(3).into()), who: ConnId(f.number()) },
            kick: f.flag(),
        },
        21 | 22 => ApiRequest::AppendEvent(Box::new(event(f))),
        23 => ApiRequest::EventSync(Box::new(EventSync {
            from_uid: f.name(),
            channel_id: f.name(),
            channel_type: kind(f),
            client_msg_no: f.name(),
            event_key: f.name(),
            from: f.number(),
            limit: f.number() as u32,
            include_private: f.flag(),
            shown_with: f.number() as i64,
        })),
        _ => ApiRequest::DeleteChannel { channel_id: f.name(), channel_type: kind(f) },
    }
}
