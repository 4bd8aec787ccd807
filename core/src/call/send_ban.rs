//! The API call that sets or lifts the send ban of a user or a channel (http-api 6.11).

use super::{CORRUPT, CallEnv, CallState, Execute, StepResult, check_outcome, respond, wait};
use crate::api::{SendBanVersion, SetSendBan};
use crate::ids::channel_type;
use crate::shard_msg::Invalidation;
use crate::tables::send_ban::SendBanCommand;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;

impl Execute for SetSendBan {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let Self { channel, send_ban, expected_version } = self.clone();
        let (slot, now_ms) = (env.slot_of(&channel.id), env.ctx.now.wall.0);
        env.propose(call, slot, Command::SendBan(SendBanCommand { channel, send_ban, expected_version, now_ms }))?;
        wait(self)
    }
}

impl CallState for SetSendBan {
    /// Invalidates the caches even if the flag already had the value, because the call that set it may have ended
    /// before this step.
    fn on_applied(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) -> StepResult {
        check_outcome(outcome)?;
        let Outcome::SendBan(Ok(version)) = *outcome else { return Err(CORRUPT) };
        let (slot, is_user) = (env.slot_of(&self.channel.id), self.channel.kind == channel_type::PERSON);
        let invalidation = if is_user { Invalidation::User(self.channel.id) } else { Invalidation::FormerLeader };
        let must_wait = env.grants.start_invalidation(env.ctx, env.slots, call, slot, &invalidation);
        if must_wait { wait(SendBanVersion(version)) } else { respond(SendBanVersion(version)) }
    }
}

/// The state of the call while it waits for all shards to stop using the previous value.
impl CallState for SendBanVersion {
    fn on_invalidated(self: Box<Self>, _: &mut CallEnv<'_>, _: u64) -> StepResult {
        respond(*self)
    }
}
