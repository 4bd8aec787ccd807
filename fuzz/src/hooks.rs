//! Generates hook configurations, results of hook calls, and requests to the hook admin API, for the `shard` fuzz
//! target.
//!
//! A *hook receiver* is an external service that the server calls, such as a webhook or a plugin. A *feed* sends one
//! kind of event to one receiver. An *interceptor* is a receiver that can reject or change a message before the message
//! is stored.

use crate::input::FuzzInput;
use bytes::Bytes;
use std::time::Duration;
use wukong_core::api::ApiRequest;
use wukong_core::api::hooks::{
    DropDeadLetter, HookCall, HookPayload, HookResult, ListChannels, ListDeadLetters, ReadDeadLetter, ReadHookState,
    ReplayChannel, RetryDeadLetter,
};
use wukong_core::config::{ChannelTypes, FeedConfig, HookConfig, Interceptor};
use wukong_core::ids::{ChannelKey, DeadLetterId, FeedKind, Receiver, ShardId, SlotId};
use wukong_proto::ReasonCode;

/// Returns a configuration with one interceptor and with a webhook that receives every kind of event.
pub fn default_config() -> HookConfig {
    HookConfig {
        feeds: FeedKind::ALL.map(|kind| FeedConfig::new(Receiver::WEBHOOK, kind)).into(),
        interceptors: vec![interceptor(&mut FuzzInput(&[]), Receiver::BEFORE_SEND)],
        ..HookConfig::default()
    }
}

/// Generates a hook configuration. It contains only values that the runtime could pass to a shard.
pub fn config(f: &mut FuzzInput<'_>) -> HookConfig {
    let mut config = HookConfig::default();
    for to in [Receiver::WEBHOOK, Receiver::FIRST_PLUGIN] {
        for kind in FeedKind::ALL {
            config.feeds.extend(f.flag().then(|| feed_config(f, FeedConfig::new(to, kind))));
        }
    }
    for receiver in [Receiver::BEFORE_SEND, Receiver::FIRST_PLUGIN] {
        config.interceptors.extend(f.flag().then(|| interceptor(f, receiver)));
    }
    config.token_check = f.flag().then(|| duration(f));
    config.batch_delay = f.flag().then(|| duration(f));
    config.system_uids.extend(f.flag().then(|| f.name()));
    config
}

fn duration(f: &mut FuzzInput<'_>) -> Duration {
    Duration::from_millis([1_000, 1, 100, 60_000][usize::from(f.below(4))])
}

fn channel_types(f: &mut FuzzInput<'_>) -> ChannelTypes {
    let types = vec![f.below(3)];
    if f.flag() { ChannelTypes::Only(types) } else { ChannelTypes::Except(types) }
}

fn feed_config(f: &mut FuzzInput<'_>, base: FeedConfig) -> FeedConfig {
    FeedConfig {
        batch_size: 1 + u32::from(f.below(4)),
        concurrency: 1 + u32::from(f.below(4)),
        timeout: duration(f),
        max_retry_age: duration(f),
        channel_types: channel_types(f),
        commands: f.flag().then(|| f.vec_of(FuzzInput::name)),
        any_connection: f.flag(),
        bots: f.flag().then(|| vec![f.name()]),
        ..base
    }
}

fn interceptor(f: &mut FuzzInput<'_>, receiver: Receiver) -> Interceptor {
    Interceptor {
        receiver,
        timeout: duration(f),
        concurrency: 8,
        channel_types: channel_types(f),
        fail_open: channel_types(f),
        checks_trusted: f.flag(),
    }
}

/// Returns the result that a hook receiver gives when it accepts `call`.
pub fn success_result(call: &HookCall) -> HookResult {
    match call.payload {
        HookPayload::Notify { .. } => HookResult::Accepted,
        HookPayload::CheckSend(_) => HookResult::Allowed(None),
        HookPayload::CheckToken(_) => HookResult::LoggedIn { level: 0 },
    }
}

/// Generates a result that may or may not match the type of `call`.
pub fn arbitrary_result(f: &mut FuzzInput<'_>, call: &HookCall) -> HookResult {
    match f.below(8) {
        0 => success_result(call),
        1 => HookResult::Accepted,
        2 => HookResult::Allowed(Some(Bytes::copy_from_slice(f.short_bytes()))),
        3 => HookResult::Denied(ReasonCode(f.u8())),
        4 => HookResult::LoggedIn { level: f.u8() },
        5 => HookResult::Unavailable(f.name()),
        _ => HookResult::Failed(f.name()),
    }
}

/// Generates a request to the hook admin API, sometimes for a slot or shard that does not exist.
pub fn request(f: &mut FuzzInput<'_>) -> ApiRequest {
    let slot = SlotId(f.below(3).into());
    let dead_letter_id = |f: &mut FuzzInput<'_>| DeadLetterId { slot, index: f.number(), part: f.below(3).into() };
    let channel = |f: &mut FuzzInput<'_>| ChannelKey { id: f.name(), kind: f.below(3) };
    match f.below(7) {
        0 => ReadHookState { shard: ShardId(f.u8()) }.into(),
        1 => ListDeadLetters { slot, after: f.flag().then(|| dead_letter_id(f)) }.into(),
        2 => ReadDeadLetter { id: dead_letter_id(f) }.into(),
        3 => RetryDeadLetter { id: dead_letter_id(f) }.into(),
        4 => DropDeadLetter { id: dead_letter_id(f) }.into(),
        5 => ListChannels { slot, after: f.flag().then(|| channel(f)) }.into(),
        _ => ReplayChannel { to: Receiver::WEBHOOK, channel: channel(f) }.into(),
    }
}
