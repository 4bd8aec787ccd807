//! Charges edits to the daily budget of stored bytes. Each edit can replace a tiny message with a large one.

use super::UpdateCall;
use crate::api::ChargeStoredBytes;
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::error::ErrorCode;
use crate::rate_limit::{has_byte_budget, stored_size};

impl Execute for ChargeStoredBytes {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        env.led_slot_of(&self.uid)?;
        if env.users.try_charge_edit(env.ctx, &self.uid, self.bytes) {
            return respond(());
        }
        env.ctx.counters.conn.storage_quota_refusals += 1;
        Err(ErrorCode::StorageQuotaExceeded.into())
    }
}

impl UpdateCall {
    /// Charges a user's edit with a payload of `payload_bytes`, and then authorizes it.
    pub(super) fn charge_edit(self, env: &mut CallEnv<'_>, payload_bytes: usize) -> StepResult {
        let Some(uid) = self.actor(env).uid().filter(|_| has_byte_budget(env.ctx)).cloned() else {
            return self.authorize(env, false);
        };
        let slot = env.slot_of(&uid);
        let charged = env.call_at_leader(slot, ChargeStoredBytes { uid, bytes: stored_size(payload_bytes) });
        charged.then(move |env, ()| self.authorize(env, false))
    }
}
