//! Generates the API requests of the chat features from fuzz input, for the `shard` target.

use crate::calls::{channel, channel_locator, payload};
use crate::input::FuzzInput;
use wukong_core::api::auth::{Authenticate, Credential, JwtClaims};
use wukong_core::api::{
    ActivateConversation, ApiRequest, ApiResponse, AuthorRule, BindCommands, ChangeCursor, ChannelLocator,
    ConversationCursor, ListConversations, MarkRead, MessageChange, React, ReadReactions, ReadReceipts, ReadUpdates,
    RetryConversations, UpdateMessage,
};

/// Values from the latest responses, which the fuzzer could not guess.
#[derive(Clone, Copy, Default)]
pub struct ResponseIds {
    message_id: i64,
    feed_scope: u64,
}

impl ResponseIds {
    pub fn record(&mut self, response: &ApiResponse) {
        match response {
            ApiResponse::Sent(sent) => self.message_id = sent.message_id,
            ApiResponse::Updates(page) => self.feed_scope = page.next.scope,
            _ => {}
        }
    }
}

fn message_change(f: &mut FuzzInput<'_>) -> MessageChange {
    if f.flag() {
        return MessageChange::Recall;
    }
    MessageChange::Edit {
        expected_version: f.number(),
        expected_content_epoch: u64::from(f.below(8) == 7),
        request_id: f.name(),
        payload: payload(f),
    }
}

fn credential(f: &mut FuzzInput<'_>) -> Credential {
    if f.flag() {
        return Credential::Stored { token: f.name(), device_flag: f.below(4) };
    }
    Credential::Jwt(JwtClaims {
        issued_ms: f.number(),
        not_before_ms: f.number(),
        expires_ms: f.number(),
        device_flag: f.flag().then(|| f.below(4)),
        device_level: f.below(3),
    })
}

/// Generates a request that may be invalid. `received` holds the `(message_id, message_seq)` of recent RECVs.
pub fn request(f: &mut FuzzInput<'_>, ids: ResponseIds, received: &[(i64, u64)]) -> ApiRequest {
    let locator = channel_locator(f);
    let ChannelLocator { actor, channel_id, channel_type } = locator.clone();
    let uid = actor.login_uid().clone();
    match f.below(10) {
        0 | 1 => {
            let message_id = received.get(usize::from(f.u8())).map_or(ids.message_id, |(id, _)| *id);
            if f.below(4) == 3 {
                return React { locator, message_id, emoji: f.name(), floor: 0, as_backend: false }.into();
            }
            let author_rule = f.flag().then(|| AuthorRule { window_ms: f.number() });
            UpdateMessage { locator, message_id, author_rule, change: message_change(f) }.into()
        }
        2 => {
            let cursor = f.flag().then(|| ChangeCursor { scope: ids.feed_scope, position: f.number() });
            let query = ReadUpdates { locator, cursor, limit: f.number() as u32, floor: 0 };
            if f.flag() { ReadReactions { query }.into() } else { query.into() }
        }
        3 => MarkRead { uid, channel_id, channel_type, seq: f.number() }.into(),
        4 => ReadReceipts { locator, seq: f.number(), after: f.name(), limit: f.number() as u32, floor: 0 }.into(),
        5 => {
            let after =
                f.flag().then(|| ConversationCursor { order: 1, activated_ms: f.number(), channel: channel(f) });
            ListConversations { uid, after, limit: f.number() as u32 }.into()
        }
        6 => RetryConversations { uid, channels: f.vec_of(channel) }.into(),
        7 => ActivateConversation { uid, channel_id, channel_type }.into(),
        8 => BindCommands { uid, channel_id, channel_type, bind: f.flag() }.into(),
        _ => Authenticate { uid, credential: credential(f) }.into(),
    }
}
