//! The checks that a SEND passes on the shard that owns its connection, before it is forwarded to the channel authority
//! (the leader of the channel's slot). API sends that ask for permission checks also run them (semantics 2.6, 4.4).
//!
//! Each check is a *stage*, and the ordered list of stages is the *chain*.

use super::limits;
use crate::ids::content_rules::UserContent;
use crate::ids::{ChannelKey, ShardAddr, SlotLeader, channel, kind};
use crate::pools::Handler;
use crate::router::Router;
use crate::shard_msg::{SendEvent, WorkClass};
use wukong_proto::{Flags, ReasonCode};

/// The decision of one stage about a SEND.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StageResult {
    /// Run the next stage.
    Continue,
    /// Forward the SEND to this slot leader. Only the last stage returns this.
    Route(SlotLeader),
    /// The channel authority is the given shard of this node, and there is no *credit* (flow control permission) to
    /// send to it. The SEND and all later SENDs of its connection must wait.
    Wait(ShardAddr),
    /// Only a system account may send this content, and the cached list of these accounts has no valid lease.
    WaitForSystemUids,
    /// Reject the SEND with this reason code.
    Reject(ReasonCode),
}

/// The context in which a stage checks a SEND.
pub(crate) struct SenderContext<'a> {
    /// The shard's shared context, such as its clock, configuration and credits.
    ctx: &'a mut Router,
    /// `true` if the sender's user record has the send ban flag.
    send_ban: bool,
}

/// Checks a SEND and may modify it.
type Stage = fn(&mut SenderContext<'_>, &mut SendEvent) -> StageResult;

/// The stages that a client's SEND passes on the owner shard, in order. No stage after `route` runs. A new stage also
/// needs a [`Handler`], which labels its metrics.
const USER_SEND_CHAIN: [(Handler, Stage); 4] = [
    (Handler::SendValidate, validate),
    (Handler::SendVisitor, check_visitor),
    (Handler::SendSendBan, check_send_ban),
    (Handler::SendRoute, route),
];

/// Runs [`USER_SEND_CHAIN`] and returns the first result other than `Continue`.
pub(crate) fn run_chain(ctx: &mut Router, send_ban: bool, event: &mut SendEvent) -> StageResult {
    let mut sender = SenderContext { ctx, send_ban };
    for (handler, stage) in USER_SEND_CHAIN {
        let call = sender.ctx.start_handler(handler);
        let result = stage(&mut sender, event);
        sender.ctx.finish_handler(call);
        if matches!(result, StageResult::Reject(_)) {
            sender.ctx.count_error(handler);
        }
        if result != StageResult::Continue {
            return result;
        }
    }
    // Not reached, because the last stage never returns `Continue`.
    StageResult::Reject(ReasonCode::SYSTEM_ERROR)
}

/// Checks the field sizes, the channel ID and the channel type. Sets `event.channel` to the key under which the channel
/// is stored (semantics 4.4.1). Also applies the allow list for commands and system messages.
pub(crate) fn validate(sender: &mut SenderContext<'_>, event: &mut SendEvent) -> StageResult {
    if event.payload.len() > limits::PAYLOAD_MAX || event.client_msg_no.len() > limits::CLIENT_MSG_NO_MAX {
        return StageResult::Reject(ReasonCode::NOT_ALLOW_SEND);
    }
    if event.topic.len() > limits::CHANNEL_ID_MAX || event.stream_no.len() > limits::CHANNEL_ID_MAX {
        return StageResult::Reject(ReasonCode::NOT_ALLOW_SEND);
    }
    match channel::stored_key_for_send(&event.from_uid, &event.channel_id, event.channel_type) {
        Ok(mut key) => {
            // Command messages (those with the `sync_once` flag) go to a separate log, so that they do not consume the
            // seqs of chat messages (semantics 4.3).
            let is_command = event.flags.sync_once();
            if is_command {
                key.id = channel::command_id(&key.id);
            }
            let result = check_content(sender.ctx, &key, event);
            event.channel = Some(key);
            result
        }
        Err(reason) => StageResult::Reject(reason),
    }
}

/// Rejects a command or system message that is not on the allow list, unless its sender is a system account.
/// Makes a user's typing indicator transient.
fn check_content(ctx: &mut Router, key: &ChannelKey, event: &mut SendEvent) -> StageResult {
    let Some(rules) = &ctx.config.access.content else { return StageResult::Continue };
    if let Some(content) = rules.classify(&event.from_uid, key, &event.payload) {
        if content == UserContent::Typing && !ctx.is_system_uid(&event.from_uid) {
            event.flags = event.flags.with(Flags::NO_PERSIST);
        }
        return StageResult::Continue;
    }
    // An API call cannot wait here. It uses the list that was last broadcast to all shards.
    if event.conn.id.call().is_none() && !ctx.check_system_lease() {
        return StageResult::WaitForSystemUids;
    }
    if ctx.is_system_uid(&event.from_uid) {
        return StageResult::Continue;
    }
    ctx.counters.conn.content_refusals += 1;
    StageResult::Reject(ReasonCode::NOT_ALLOW_SEND)
}

/// Rejects a SEND from a visitor (a uid that ends in `___vstr`) unless that visitor may send to the channel (semantics
/// 3.2.4).
pub(crate) fn check_visitor(_: &mut SenderContext<'_>, event: &mut SendEvent) -> StageResult {
    if event.channel.as_ref().is_some_and(|key| !kind::passes_visitor_rule(key, &event.from_uid)) {
        return StageResult::Reject(ReasonCode::NOT_ALLOW_SEND);
    }
    StageResult::Continue
}

/// Rejects a SEND from a user with a send ban. Such a user can still receive messages (semantics 4.4.3).
pub(crate) fn check_send_ban(sender: &mut SenderContext<'_>, _: &mut SendEvent) -> StageResult {
    if sender.send_ban { StageResult::Reject(ReasonCode::SEND_BAN) } else { StageResult::Continue }
}

/// Selects the channel authority as the destination. Returns `Wait` if the authority is on this node and there is no
/// credit to send to it.
pub(crate) fn route(sender: &mut SenderContext<'_>, event: &mut SendEvent) -> StageResult {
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
