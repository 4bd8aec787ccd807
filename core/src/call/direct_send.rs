//! Sends a message that has no channel and is not stored (semantics 4.11).

use super::{CallEnv, CallState, StepResult, respond, wait};
use crate::api::SendResult;
use crate::api::hooks::SendCheck;
use crate::channel::push_to_users;
use crate::hook::intercept::to_send_check;
use crate::ids::{channel, channel_type};
use crate::shard_msg::{CheckRequester, InterceptJob, SendEvent, ShardRequest};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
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
    pub fn start(mut self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let channel_type = channel_type::TEMP;
        if !env.ctx.config.hooks.interceptors.iter().any(|interceptor| interceptor.applies_to(channel_type, true)) {
            return self.finish(env, None);
        }
        let channel_id = channel::temp_channel_id(&self.uids);
        let job = InterceptJob {
            reply_to: env.ctx.local_address(CheckRequester::Call(call)),
            message: SendCheck { channel_id, channel_type, ..to_send_check(&mut self.event) },
            is_trusted: true,
            deadline: self.event.deadline,
        };
        let shard = env.ctx.me();
        env.ctx.send_request(shard, ShardRequest::Intercept(Box::new(job)));
        wait(self)
    }

    fn finish(mut self, env: &mut CallEnv<'_>, rejection: Option<ReasonCode>) -> StepResult {
        let (message_id, client_msg_no) = (self.event.message_id, self.event.client_msg_no.clone());
        let reason = rejection.unwrap_or_else(|| push_to_users(env.ctx, &self.uids, &mut self.event));
        env.ctx.record_send_ack(message_id, (message_id, 0), reason, None);
        respond(SendResult { message_id, seq: 0, client_msg_no, reason })
    }
}

impl CallState for DirectSend {
    fn on_intercepted(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        _: u64,
        result: Result<Bytes, ReasonCode>,
    ) -> StepResult {
        let rejection = result.map(|payload| self.event.payload = payload).err();
        self.finish(env, rejection)
    }
}
