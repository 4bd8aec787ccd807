//! API calls that activate a conversation, and that bind or unbind a command channel (http-api 7.11, 7.12).

use super::cursor::read_conversation;
use super::{AwaitOutcome, CallEnv, CallState, Execute, StepResult, resolve_channel, respond, wait};
use crate::api::{ActivateConversation, BindCommands};
use crate::ids::{ChannelKey, channel};
use crate::shard_msg::{ReadKind, ReadResponse};
use crate::tables::Command;
use crate::tables::conversations::ConversationCommand;
use alloc::boxed::Box;
use wukong_proto::Text;

/// The state of an activation while the user's access is being checked.
#[derive(Clone, Debug)]
struct ActivateCall {
    uid: Text,
    channel: ChannelKey,
}

impl Execute for ActivateConversation {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let channel = resolve_channel(&self.uid, &self.channel_id, self.channel_type)?;
        read_conversation(env, call, &self.uid, &channel, ReadKind::END)?;
        wait(ActivateCall { uid: self.uid, channel })
    }
}

impl CallState for ActivateCall {
    fn on_read(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, _: u32, response: Box<ReadResponse>) -> StepResult {
        response.result.clone()?;
        // Applications activate any chat that is opened, even one that the user has just left.
        if response.is_outsider() {
            return respond(());
        }
        let Self { uid, channel } = *self;
        let (slot, now_ms) = (env.slot_of(&uid), env.ctx.now.wall.0);
        env.propose(call, slot, Command::Conversations(ConversationCommand::Activate { uid, channel, now_ms }))?;
        wait(AwaitOutcome(()))
    }
}

/// The state of a binding while the last seq of the command channel is being read.
#[derive(Clone, Debug)]
struct BindCall {
    uid: Text,
    /// The base channel.
    channel: ChannelKey,
}

impl Execute for BindCommands {
    /// Does not check the user's access, because a backend may bind a channel before it adds the user to the members.
    /// Each sync checks the access instead.
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let channel = channel::base_key(&resolve_channel(&self.uid, &self.channel_id, self.channel_type)?);
        let commands = ChannelKey { id: channel::command_id(&channel.id), kind: channel.kind };
        let state = BindCall { uid: self.uid, channel };
        if !self.bind {
            return state.propose(env, call, None);
        }
        env.read(call, 0, commands, &Text::EMPTY, ReadKind::END);
        wait(state)
    }
}

impl BindCall {
    fn propose(self, env: &mut CallEnv<'_>, call: u64, last_seq: Option<u64>) -> StepResult {
        let Self { uid, channel } = self;
        let slot = env.slot_of(&uid);
        env.propose(call, slot, Command::Conversations(ConversationCommand::Bind { uid, channel, last_seq }))?;
        wait(AwaitOutcome(()))
    }
}

impl CallState for BindCall {
    fn on_read(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, _: u32, response: Box<ReadResponse>) -> StepResult {
        response.result.clone()?;
        self.propose(env, call, Some(response.last))
    }
}
