//! API calls that activate a conversation, and that bind or unbind a command channel (http-api 7.11, 7.12).

use super::cursor::read_conversation;
use crate::api::{ActivateConversation, BindCommands};
use crate::call::{CallEnv, Execute, StepResult, resolve_channel, respond};
use crate::ids::{ChannelKey, channel};
use crate::shard_msg::ReadKind;
use crate::tables::Command;
use crate::tables::command_list::ListedCommand;
use crate::tables::conversations::{ChangeConversation, ConversationOp};
use crate::tables::users::UserCommand;

impl Execute for ActivateConversation {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let channel = resolve_channel(&self.uid, &self.channel_id, self.channel_type)?;
        read_conversation(env, &self.uid, &channel, ReadKind::END)?.then(move |env, response| {
            // Applications activate any chat that is opened, even one that the user has just left.
            if response.is_outsider() {
                return respond(());
            }
            let slot = env.slot_of(&self.uid);
            let now_ms = env.ctx.now.wall.0;
            let command = ChangeConversation { uid: self.uid, channel, op: ConversationOp::Activate, now_ms };
            env.propose_listed(slot, ListedCommand::Conversation(command))?.then_respond(())
        })
    }
}

impl Execute for BindCommands {
    /// Does not check the user's access, because a backend may bind a channel before it adds the user to the members.
    /// Each sync checks the access instead.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let channel = channel::base_key(&resolve_channel(&self.uid, &self.channel_id, self.channel_type)?);
        let commands = ChannelKey { id: channel::command_id(&channel.id), kind: channel.kind };
        let slot = env.slot_of(&self.uid);
        let uid = self.uid;
        let propose = move |env: &mut CallEnv<'_>, last_seq: Option<u64>| {
            let command = UserCommand::Bind { uid, channel, last_seq };
            env.propose(slot, Command::User(command))?.then_respond(())
        };
        if !self.bind {
            return propose(env, None);
        }
        env.read_end(commands).then(move |env, read| propose(env, Some(read.last)))
    }
}
