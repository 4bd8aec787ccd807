//! Who is told and asked, what they answer, and what operators ask about that.

use crate::feed::Feed;
use bytes::Bytes;
use std::time::Duration;
use wukong_core::api::ApiRequest;
use wukong_core::api::hooks::{Asked, HookAnswer, HookCall, HookRequest};
use wukong_core::config::{ChannelTypes, Checker, FeedConfig, HookConfig};
use wukong_core::ids::{ChannelKey, FeedKind, LetterId, Receiver, ShardId, SlotId};
use wukong_proto::ReasonCode;

/// A webhook that is told everything, and one checker.
pub fn usual() -> HookConfig {
    HookConfig {
        feeds: FeedKind::ALL.map(|kind| FeedConfig::new(Receiver::WEBHOOK, kind)).into(),
        checkers: vec![checker(&mut Feed(&[]), Receiver::BEFORE_SEND)],
        ..HookConfig::default()
    }
}

/// Any that a shell may hand in.
pub fn config(f: &mut Feed<'_>) -> HookConfig {
    let mut config = HookConfig::default();
    for to in [Receiver::WEBHOOK, Receiver::FIRST_PLUGIN] {
        for kind in FeedKind::ALL {
            config.feeds.extend(f.flag().then(|| feed(f, FeedConfig::new(to, kind))));
        }
    }
    for receiver in [Receiver::BEFORE_SEND, Receiver::FIRST_PLUGIN] {
        config.checkers.extend(f.flag().then(|| checker(f, receiver)));
    }
    config.token_check = f.flag().then(|| time(f));
    config.gather = f.flag().then(|| time(f));
    config.system_uids.extend(f.flag().then(|| f.name()));
    config
}

fn time(f: &mut Feed<'_>) -> Duration {
    Duration::from_millis([1_000, 1, 100, 60_000][usize::from(f.below(4))])
}

fn types(f: &mut Feed<'_>) -> ChannelTypes {
    let some = vec![f.below(3)];
    if f.flag() { ChannelTypes::Only(some) } else { ChannelTypes::AllBut(some) }
}

fn feed(f: &mut Feed<'_>, usual: FeedConfig) -> FeedConfig {
    FeedConfig {
        batch: 1 + u32::from(f.below(4)),
        calls: 1 + u32::from(f.below(4)),
        timeout: time(f),
        horizon: time(f),
        channel_types: types(f),
        commands: f.flag().then(|| f.many(Feed::name)),
        any_connection: f.flag(),
        bots: f.flag().then(|| vec![f.name()]),
        ..usual
    }
}

fn checker(f: &mut Feed<'_>, receiver: Receiver) -> Checker {
    Checker { receiver, timeout: time(f), channel_types: types(f), fail_open: types(f) }
}

/// The answer of somebody who agrees with everything.
pub fn welcome(call: &HookCall) -> HookAnswer {
    match call.what {
        Asked::Tell { .. } => HookAnswer::Accepted,
        Asked::Send(_) => HookAnswer::Allowed(None),
        Asked::Token(_) => HookAnswer::LoggedIn { level: 0 },
    }
}

/// Any answer, whether it fits the call or not.
pub fn answer(f: &mut Feed<'_>, call: &HookCall) -> HookAnswer {
    match f.below(8) {
        0 => welcome(call),
        1 => HookAnswer::Accepted,
        2 => HookAnswer::Allowed(Some(Bytes::copy_from_slice(f.short()))),
        3 => HookAnswer::Denied(ReasonCode(f.u8())),
        4 => HookAnswer::LoggedIn { level: f.u8() },
        5 => HookAnswer::Unavailable(f.name()),
        _ => HookAnswer::Failed(f.name()),
    }
}

/// A call of an operator, at times of a slot or a shard that does not exist.
pub fn request(f: &mut Feed<'_>) -> ApiRequest {
    let slot = SlotId(f.below(3).into());
    let letter = |f: &mut Feed<'_>| LetterId { slot, index: f.number(), part: f.below(3).into() };
    let channel = |f: &mut Feed<'_>| ChannelKey { id: f.name(), kind: f.below(3) };
    ApiRequest::Hooks(match f.below(7) {
        0 => HookRequest::State { shard: ShardId(f.u8()) },
        1 => HookRequest::Letters { slot, after: f.flag().then(|| letter(f)) },
        2 => HookRequest::Letter(letter(f)),
        3 => HookRequest::Retry(letter(f)),
        4 => HookRequest::Drop(letter(f)),
        5 => HookRequest::Channels { slot, after: f.flag().then(|| channel(f)) },
        _ => HookRequest::Replay { to: Receiver::WEBHOOK, channel: channel(f) },
    })
}
