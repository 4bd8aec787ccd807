//! What a SEND passes at its connection's shard (semantics 2.6, 4.4), in order.

use crate::ctx::Ctx;
use crate::ids::{ChannelKey, ShardAddr, SlotLeader, channel, kind};
use crate::limits;
use crate::mutants::Mutant;
use crate::shard_msg::{SendEvent, WorkClass};
use wukong_proto::ReasonCode;

/// What a stage decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StageResult {
    Continue,
    /// The last stage: hand the event to the leader of this slot.
    Route(SlotLeader),
    /// No credit for this near shard: the event waits, and its connection's later events behind it.
    Wait(ShardAddr),
    Reject(ReasonCode),
}

/// Who sends, and what is known of them.
pub struct SenderContext<'a> {
    pub ctx: &'a mut Ctx,
    /// Their record forbids it.
    pub send_ban: bool,
}

/// A named step of a chain.
pub struct Stage {
    pub name: &'static str,
    pub run: fn(&mut SenderContext<'_>, &mut SendEvent) -> StageResult,
}

/// The chain of a SEND at its owner.
pub const USER_SEND_CHAIN: &[Stage] = &[
    Stage { name: "validate", run: validate },
    Stage { name: "visitor", run: check_visitor },
    Stage { name: "send ban", run: check_send_ban },
    Stage { name: "route", run: route },
];

/// What the sender's own stages make of a SEND.
pub(crate) fn run_chain(ctx: &mut Ctx, send_ban: bool, event: &mut SendEvent) -> StageResult {
    let mut sender = SenderContext { ctx, send_ban };
    for stage in USER_SEND_CHAIN {
        match (stage.run)(&mut sender, event) {
            StageResult::Continue => {}
            result => return result,
        }
    }
    StageResult::Reject(ReasonCode::SYSTEM_ERROR)
}

/// Canonical channel, sizes and types (4.4.1).
fn validate(sender: &mut SenderContext<'_>, event: &mut SendEvent) -> StageResult {
    if event.payload.len() > limits::PAYLOAD_MAX || event.client_msg_no.len() > limits::CLIENT_MSG_NO_MAX {
        return StageResult::Reject(ReasonCode::NOT_ALLOW_SEND);
    }
    if event.topic.len() > limits::CHANNEL_ID_MAX || event.stream_no.len() > limits::CHANNEL_ID_MAX {
        return StageResult::Reject(ReasonCode::NOT_ALLOW_SEND);
    }
    match channel::stored_key(&event.from_uid, &event.channel_id, event.channel_type) {
        Ok(mut key) => {
            // A command has a log of its own, so that it disturbs no chat seq (4.3).
            let is_command = event.flags.sync_once();
            let is_command = sender.ctx.mutate(Mutant::CommandInChatLog, is_command, false);
            if is_command {
                key.id = channel::command_id(&key.id);
            }
            event.channel = Some(key);
            StageResult::Continue
        }
        Err(reason) => StageResult::Reject(reason),
    }
}

/// A visitor only writes to where visitors are served (3.2.4).
fn check_visitor(_: &mut SenderContext<'_>, event: &mut SendEvent) -> StageResult {
    let is_open = |key: &ChannelKey| kind::is_open_to_visitor(key, &event.from_uid);
    if kind::is_visitor(&event.from_uid) && !event.channel.as_ref().is_some_and(is_open) {
        return StageResult::Reject(ReasonCode::NOT_ALLOW_SEND);
    }
    StageResult::Continue
}

/// A user who may receive and not send (4.4.3).
fn check_send_ban(sender: &mut SenderContext<'_>, _: &mut SendEvent) -> StageResult {
    if sender.send_ban { StageResult::Reject(ReasonCode::SEND_BAN) } else { StageResult::Continue }
}

/// Hands the event to the authority of its channel.
fn route(sender: &mut SenderContext<'_>, event: &mut SendEvent) -> StageResult {
    let ctx = &sender.ctx;
    let Some(channel) = &event.channel else {
        return StageResult::Reject(ReasonCode::CHANNEL_ID_ERROR);
    };
    let leader = ctx.leader_for_key(&channel.id);
    if ctx.is_local(leader.shard) && !ctx.has_credit(leader.shard, WorkClass::Route) {
        return StageResult::Wait(leader.shard);
    }
    StageResult::Route(leader)
}
