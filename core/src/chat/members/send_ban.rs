//! The API call that sets or lifts the send ban of a user or a channel (http-api 6.11).

use super::record_invalidation;
use crate::api::{SendBanVersion, SetSendBan};
use crate::call::{CallEnv, Execute, StepResult};
use crate::tables::members::send_ban::SendBanCommand;
use crate::tables::{Command, Outcome};

impl Execute for SetSendBan {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { channel, send_ban, expected_version } = self;
        let slot = env.slot_of(&channel.id);
        let now_ms = env.ctx.now.wall.0;
        let command = SendBanCommand { channel: channel.clone(), send_ban, expected_version, now_ms };
        env.propose(slot, Command::SendBan(command))?.then(move |env, outcome| {
            let Outcome::SendBan(Ok(version)) = outcome else { return Err(env.unexpected_result()) };
            // Even if the flag already had the value, the call that set it may have ended before this step.
            env.invalidate(slot, &record_invalidation(channel), SendBanVersion(version))
        })
    }
}
