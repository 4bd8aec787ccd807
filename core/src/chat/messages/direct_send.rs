//! Sends a message that has no channel and is not stored (semantics 4.11).

use crate::api::SendResult;
use crate::api::hooks::SendCheck;
use crate::call::{CallEnv, StepResult, respond};
use crate::channel::push_to_users;
use crate::hook::intercept::to_send_check;
use crate::ids::{channel, channel_type};
use crate::shard_msg::SendEvent;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// A message that is pushed directly to a list of users.
#[derive(Clone, Debug)]
pub(super) struct DirectSend {
    /// The message.
    pub event: SendEvent,
    /// The recipients.
    pub uids: Vec<Text>,
}

impl DirectSend {
    /// Pushes the message, after the interceptors have checked it as a message to a temporary channel.
    pub fn start(mut self, env: &mut CallEnv<'_>) -> StepResult {
        let channel_type = channel_type::TEMP;
        if !env.ctx.config.hooks.interceptors.iter().any(|interceptor| interceptor.applies_to(channel_type, true)) {
            return self.finish(env, None);
        }
        let channel_id = channel::temp_channel_id(&self.uids);
        let message = SendCheck { channel_id, channel_type, ..to_send_check(&mut self.event) };
        env.intercept(message, true).then(move |env, result| {
            let rejection = result.map(|payload| self.event.payload = payload).err();
            self.finish(env, rejection)
        })
    }

    fn finish(mut self, env: &mut CallEnv<'_>, rejection: Option<ReasonCode>) -> StepResult {
        let message_id = self.event.message_id;
        let client_msg_no = self.event.client_msg_no.clone();
        let reason = rejection.unwrap_or_else(|| push_to_users(env.ctx, &self.uids, &mut self.event));
        env.ctx.record_send_ack(message_id, (message_id, 0), reason, None);
        respond(SendResult { message_id, seq: 0, client_msg_no, reason })
    }
}
