//! The checks that a SUB passes on the shard that owns its connection. The channel authority runs the last handler of
//! the chain (`channel/fanout/watches/authorize.rs`).

use super::{Subscriptions, limits};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, ConnId, channel, kind};
use crate::pools::Handler;
use wukong_proto::{ReasonCode, Sub, Text};

/// The input of a stage.
pub(crate) struct SubContext<'a> {
    pub sub: &'a Sub,
    pub key: &'a ChannelKey,
    pub conn: ConnId,
    pub uid: &'a Text,
    /// `true` if the server has ended the connection's login.
    pub is_kicked: bool,
    pub subscriptions: &'a Subscriptions,
}

/// Checks a SUB. An error is the reason for its SUBACK.
type Stage = fn(&Ctx, &SubContext<'_>) -> Result<(), ReasonCode>;

const SUB_CHAIN: [(Handler, Stage); 2] = [(Handler::SubValidate, validate), (Handler::SubLimit, check_limits)];

/// Runs the stages in order, until one rejects the SUB.
pub(super) fn run_chain(ctx: &mut Ctx, input: &SubContext<'_>) -> Result<(), ReasonCode> {
    SUB_CHAIN.into_iter().try_for_each(|(handler, stage)| {
        let call = ctx.start_handler(handler);
        let result = stage(ctx, input);
        ctx.finish_handler(call);
        result.inspect_err(|_| ctx.count_error(handler))
    })
}

pub(crate) fn validate(_: &Ctx, input: &SubContext<'_>) -> Result<(), ReasonCode> {
    if input.is_kicked {
        return Err(ReasonCode::CONNECT_KICK);
    }
    if input.sub.action > Sub::UNSUBSCRIBE || input.sub.sub_no.len() > limits::SUB_NO_MAX {
        return Err(ReasonCode::NOT_SUPPORT_HEADER);
    }
    if !kind::can_be_open(input.key.kind) {
        return Err(ReasonCode::NOT_SUPPORT_CHANNEL_TYPE);
    }
    channel::stored_key("", &input.key.id, input.key.kind).map(drop)
}

pub(crate) fn check_limits(_: &Ctx, input: &SubContext<'_>) -> Result<(), ReasonCode> {
    let all = input.subscriptions;
    let watcher = all.ids.get(input.key).and_then(|id| all.watchers.get(id));
    let is_full = match watcher.and_then(|watcher| watcher.subscribers.get(&input.conn)) {
        Some(subscriber) => subscriber.pending.len() >= limits::PENDING_MAX,
        None if input.sub.action == Sub::UNSUBSCRIBE => false,
        None => {
            all.watchers_of(input.conn).count() >= limits::PER_CONN_MAX
                || all.counts_by_user.get(input.uid).is_some_and(|count| *count >= limits::PER_USER_MAX)
                || all.by_conn.len() >= limits::PER_SHARD_MAX
                || (watcher.is_none() && all.watchers.len() >= limits::CHANNELS_MAX)
        }
    };
    if is_full { Err(ReasonCode::RATE_LIMIT) } else { Ok(()) }
}
