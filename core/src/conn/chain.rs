//! What a SEND passes at its connection's shard (semantics 2.6, 4.4), in order.

use crate::ctx::Ctx;
use crate::ids::{ChannelKey, Home, ShardAddr, channel, kind};
use crate::limits;
use crate::mail::{SendEvent, WorkClass};
use crate::mutants::Mutant;
use wukong_proto::ReasonCode;

/// What a stage decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    Continue,
    /// The last stage: hand the event to the leader of this slot.
    Route(Home),
    /// No credit for this near shard: the event waits, and its connection's later events behind it.
    Wait(ShardAddr),
    Stop(ReasonCode),
}

/// Who sends, and what is known of them.
pub struct Sender<'a> {
    pub ctx: &'a mut Ctx,
    /// Their record forbids it.
    pub send_ban: bool,
}

/// A named step of a chain.
pub struct Stage {
    pub name: &'static str,
    pub run: fn(&mut Sender<'_>, &mut SendEvent) -> Flow,
}

/// The chain of a SEND at its owner.
pub const USER_SEND_CHAIN: &[Stage] = &[
    Stage { name: "validate", run: validate },
    Stage { name: "visitor", run: visitor },
    Stage { name: "send ban", run: send_ban },
    Stage { name: "route", run: route },
];

/// What the sender's own stages make of a SEND.
pub(crate) fn run_chain(ctx: &mut Ctx, send_ban: bool, event: &mut SendEvent) -> Flow {
    let mut sender = Sender { ctx, send_ban };
    for stage in USER_SEND_CHAIN {
        match (stage.run)(&mut sender, event) {
            Flow::Continue => {}
            decided => return decided,
        }
    }
    Flow::Stop(ReasonCode::SYSTEM_ERROR)
}

/// Canonical channel, sizes and types (4.4.1).
fn validate(sender: &mut Sender<'_>, event: &mut SendEvent) -> Flow {
    if event.payload.len() > limits::PAYLOAD_MAX || event.client_msg_no.len() > limits::CLIENT_MSG_NO_MAX {
        return Flow::Stop(ReasonCode::NOT_ALLOW_SEND);
    }
    if event.topic.len() > limits::CHANNEL_ID_MAX || event.stream_no.len() > limits::CHANNEL_ID_MAX {
        return Flow::Stop(ReasonCode::NOT_ALLOW_SEND);
    }
    match channel::stored(&event.from_uid, &event.channel_id, event.channel_type) {
        Ok(mut key) => {
            // A command has a log of its own, so that it disturbs no chat seq (4.3).
            let command = event.flags.sync_once();
            let command = sender.ctx.plant(Mutant::CommandInChatLog, command, false);
            if command {
                key.id = channel::command(&key.id);
            }
            event.channel = Some(key);
            Flow::Continue
        }
        Err(reason) => Flow::Stop(reason),
    }
}

/// A visitor only writes to where visitors are served (3.2.4).
fn visitor(_: &mut Sender<'_>, event: &mut SendEvent) -> Flow {
    let open = |key: &ChannelKey| kind::open_to_visitor(key, &event.from_uid);
    if kind::is_visitor(&event.from_uid) && !event.channel.as_ref().is_some_and(open) {
        return Flow::Stop(ReasonCode::NOT_ALLOW_SEND);
    }
    Flow::Continue
}

/// A user who may receive and not send (4.4.3).
fn send_ban(sender: &mut Sender<'_>, _: &mut SendEvent) -> Flow {
    if sender.send_ban { Flow::Stop(ReasonCode::SEND_BAN) } else { Flow::Continue }
}

/// Hands the event to the authority of its channel.
fn route(sender: &mut Sender<'_>, event: &mut SendEvent) -> Flow {
    let ctx = &sender.ctx;
    let Some(channel) = &event.channel else {
        return Flow::Stop(ReasonCode::CHANNEL_ID_ERROR);
    };
    let home = ctx.home(&channel.id);
    if ctx.is_near(home.shard) && !ctx.has_credit(home.shard, WorkClass::Route) {
        return Flow::Wait(home.shard);
    }
    Flow::Route(home)
}
