//! Generates API requests from fuzz input, for the `shard` target.

use crate::input::FuzzInput;
use bytes::Bytes;
use wukong_core::api::{
    ApiRequest, ChangeList, ChangeSystemUids, ChannelLocator, CloseConn, CommandAck, CommandSync, ConversationChannels,
    ConversationSync, CursorMove, Disband, EventRequest, EventSync, FindMessages, LastMessage, ListChange, MessageSync,
    MoveCursor, OnlineStatus, QuitDevices, ReadList, SendBatch, SendRequest, SetChannel, SetToken, SyncByChannels,
    SystemUids,
};
use wukong_core::ids::ShardAddr;
use wukong_core::ids::{ChannelKey, ConnId, ConnRef};
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_proto::{Actor, Flags, Setting};

pub fn channel(f: &mut FuzzInput<'_>) -> ChannelKey {
    ChannelKey { id: f.name(), kind: channel_type(f) }
}

/// Generates a channel type, usually a known one.
pub fn channel_type(f: &mut FuzzInput<'_>) -> u8 {
    match f.u8() {
        n @ 0..200 => [1, 2, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12][usize::from(n) % 14],
        n => n,
    }
}

/// Generates a message payload, usually a very short one.
pub fn payload(f: &mut FuzzInput<'_>) -> Bytes {
    match f.u8() {
        n @ 0..250 => Bytes::from(vec![b'x'; usize::from(n & 7)]),
        250..254 => Bytes::copy_from_slice(f.short_bytes()),
        // A payload of exactly `PAYLOAD_MAX` bytes (700 KiB), or one byte more.
        n => Bytes::from(vec![b'x'; 700 * 1024 + usize::from(n) - 254]),
    }
}

pub fn channel_locator(f: &mut FuzzInput<'_>) -> ChannelLocator {
    ChannelLocator::new(Actor::from_login_uid(f.name()), f.name(), channel_type(f))
}

fn send(f: &mut FuzzInput<'_>) -> SendRequest {
    SendRequest {
        from_uid: f.name(),
        channel_id: f.name(),
        channel_type: channel_type(f),
        subscribers: if f.below(4) == 0 { f.vec_of(FuzzInput::name) } else { Vec::new() },
        flags: Flags(f.u8()),
        setting: Setting(f.u8()),
        client_msg_no: f.name(),
        expire: f.number() as u32,
        topic: f.name(),
        payload: payload(f),
        wait: f.flag(),
        check: f.below(4) == 3,
        from_plugin: false,
    }
}

/// The known event types, and one unknown type.
const EVENT_TYPES: [&str; 7] =
    ["stream.delta", "stream.snapshot", "stream.close", "stream.error", "stream.cancel", "stream.finish", "other"];

fn event(f: &mut FuzzInput<'_>) -> EventRequest {
    let event_type = EVENT_TYPES[usize::from(f.below(7))];
    let payload = match f.below(6) {
        0 => Bytes::new(),
        1 | 2 => Bytes::from_static(br#"{"kind":"text","delta":"a"}"#),
        3 => Bytes::from_static(br#"{"kind":"text","text":"b","snapshot":[1],"end_reason":"7"}"#),
        4 => Bytes::from_static(b"[1]"),
        _ => Bytes::copy_from_slice(f.short_bytes()),
    };
    EventRequest {
        channel_id: f.name(),
        channel_type: channel_type(f),
        from_uid: f.name(),
        message_id: f.number() as i64,
        client_msg_no: f.name(),
        event_id: f.name(),
        event_type: event_type.into(),
        event_key: f.name(),
        visibility: f.name(),
        occurred_at: f.number() as i64,
        payload,
    }
}

fn message_sync(f: &mut FuzzInput<'_>) -> MessageSync {
    MessageSync {
        actor: Actor::from_login_uid(f.name()),
        channel_id: f.name(),
        channel_type: channel_type(f),
        start: f.number(),
        end: f.number(),
        limit: f.number() as i64,
        pull_up: f.flag(),
        floor: 0,
    }
}

fn conversation_sync(f: &mut FuzzInput<'_>) -> ConversationSync {
    ConversationSync {
        uid: f.name(),
        version: f.number() as i64,
        last_seqs: f.vec_of(|f| (f.name(), channel_type(f), f.number())),
        msg_count: f.number() as i64,
        only_unread: f.flag(),
        exclude_types: f.vec_of(FuzzInput::u8),
        page: f.number() as i64,
        page_size: f.number() as i64,
        page_id: f.flag().into(),
        is_small: f.flag(),
    }
}

fn list_change(f: &mut FuzzInput<'_>) -> ListChange {
    let (variant, uids) = (f.below(3), f.vec_of(FuzzInput::name));
    [ListChange::Add, ListChange::Remove, ListChange::Set][usize::from(variant)](uids)
}

const fn channel_flags(bits: u8) -> ChannelFlags {
    ChannelFlags {
        large: bits & 1 != 0,
        ban: bits & 2 != 0,
        disband: bits & 4 != 0,
        send_ban: bits & 8 != 0,
        keep_send_ban: false,
        allow_stranger: bits & 16 != 0,
        whitelist_only: bits & 32 != 0,
        allow_comments: bits & 64 != 0,
        history: None,
    }
}

fn list_kind(f: &mut FuzzInput<'_>) -> ListKind {
    ListKind::ALL[usize::from(f.below(3))]
}

/// Generates an API request that may be invalid. The HTTP layer validates only some fields, so the core must validate
/// all of them.
pub fn api_request(f: &mut FuzzInput<'_>) -> ApiRequest {
    match f.below(24) {
        0 => ApiRequest::SetToken(SetToken {
            uid: f.name(),
            token: f.name(),
            device_flag: f.below(4),
            device_level: f.below(3),
        }),
        1 => ApiRequest::QuitDevices(QuitDevices { uid: f.name(), flags: f.vec_of(|f| f.below(4)) }),
        2 => ApiRequest::OnlineStatus(OnlineStatus { uids: f.vec_of(FuzzInput::name) }),
        3 => ApiRequest::ChangeSystemUids(ChangeSystemUids { uids: f.vec_of(FuzzInput::name), add: f.flag() }),
        4 => ApiRequest::SystemUids(SystemUids),
        5 => ApiRequest::Send(Box::new(send(f))),
        6 => ApiRequest::SendBatch(SendBatch {
            from_uid: f.name(),
            subscribers: f.vec_of(FuzzInput::name),
            flags: Flags(f.u8()),
            payload: payload(f),
        }),
        7 => ApiRequest::SetChannel(SetChannel { channel: channel(f), flags: channel_flags(f.u8()) }),
        8 => ApiRequest::Disband(Disband { channel: channel(f) }),
        9 => ApiRequest::ChangeList(ChangeList { channel: channel(f), list: list_kind(f), change: list_change(f) }),
        10 => ApiRequest::ReadList(ReadList {
            channel: channel(f),
            list: list_kind(f),
            after: f.name(),
            limit: f.number() as u32,
        }),
        11 => ApiRequest::MessageSync(message_sync(f)),
        12 => ApiRequest::FindMessages(FindMessages {
            locator: channel_locator(f),
            seqs: f.vec_of(FuzzInput::number),
            ids: f.vec_of(|f| f.number() as i64),
            client_msg_nos: f.vec_of(FuzzInput::name),
            from_uid: f.name(),
        }),
        13 => ApiRequest::LastMessage(LastMessage { locator: channel_locator(f) }),
        14 => ApiRequest::ConversationSync(conversation_sync(f)),
        15 => ApiRequest::SyncByChannels(SyncByChannels {
            uid: f.name(),
            channels: f.vec_of(|f| (f.name(), channel_type(f))),
            msg_count: f.number() as i64,
            is_small: false,
        }),
        16 => ApiRequest::ConversationChannels(ConversationChannels { uid: f.name() }),
        17 => {
            let to = match f.below(3) {
                0 => CursorMove::Clear,
                1 => CursorMove::Unread(f.number()),
                _ => CursorMove::Delete,
            };
            ApiRequest::MoveCursor(MoveCursor {
                uid: f.name(),
                channel_id: f.name(),
                channel_type: channel_type(f),
                to,
            })
        }
        18 => ApiRequest::CommandSync(CommandSync { uid: f.name(), limit: f.number() as u32, device: None }),
        19 => ApiRequest::CommandAck(CommandAck { uid: f.name(), device: None }),
        20 => ApiRequest::CloseConn(CloseConn {
            conn: ConnRef { shard: ShardAddr(f.below(3).into()), id: ConnId(f.number()) },
            kick: f.flag(),
        }),
        21 | 22 => ApiRequest::AppendEvent(Box::new(event(f))),
        _ => ApiRequest::EventSync(Box::new(EventSync {
            actor: Actor::Backend,
            from_uid: f.name(),
            channel_id: f.name(),
            channel_type: channel_type(f),
            client_msg_no: f.name(),
            event_key: f.name(),
            after_seq: f.number(),
            limit: f.number() as u32,
            include_private: f.flag(),
            for_message_id: f.number() as i64,
        })),
    }
}
