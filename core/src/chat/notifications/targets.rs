//! Registers and unregisters the targets of devices.
//!
//! A registration runs in the slot of the address. It reserves the target for the new user, removes it from the
//! previous user, replaces the claim by compare-and-swap, and turns the reservation into a registration. The next
//! user's removal follows this claim, so it finds either the reservation or the registration. Two users therefore never
//! have the same target, even if calls overlap or fail between two steps. The loser of a race gets `Busy`.

use super::limits;
use crate::api::account::{LoginToken, RegisterTargetAsUser};
use crate::api::notifications::{RegisterTarget, UnregisterTarget};
use crate::call::rows::Scan;
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::ids::SlotId;
use crate::store::keys::{self, table};
use crate::tables::Command;
use crate::tables::notifications::{Registration, TargetClaim, TargetCommand};
use crate::tables::users::logouts::hash;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use wukong_proto::Text;

impl Execute for RegisterTarget {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        register(env, self, None)
    }
}

impl Execute for RegisterTargetAsUser {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        register(env, self.register, Some(self.token))
    }
}

fn register(env: &mut CallEnv<'_>, request: RegisterTarget, token: Option<LoginToken>) -> StepResult {
    let RegisterTarget { uid, target, login_index } = request;
    let slot = env.led_slot_of(&target.address)?;
    let id = target.id();
    let home = env.slot_of(&uid);
    let user = hash(&uid);
    // IDs are random, so the following rows are a sample. Deleting its expired rows bounds their share.
    let following = keys::table_after(slot, table::TARGET_CLAIM, Some(&keys::target_claim(slot, id)));
    let rows = (table::target_claim::get(slot, id), Scan::new(following, limits::TARGET_SAMPLE_ROWS));
    env.load(rows).while_leading(slot).then(move |env, (row, sample)| {
        let now_ms = env.ctx.steady_ms();
        let mut expired = sample.parse(table::target_claim::Rows)?;
        expired.retain(|(_, row)| row.expires_ms <= now_ms);
        let expires_ms = now_ms + limits::TARGET_LIFETIME_MS;
        let mut commands = VecDeque::new();
        let nonce = now_ms.rotate_left(22) ^ env.call;
        let previous = row.as_ref().map_or(0, |old| old.nonce);
        commands.push_back((home, TargetCommand::Reserve { uid: uid.clone(), id, nonce }));
        if let Some(old) = row.filter(|old| old.user != user) {
            let removal = TargetCommand::Remove { user: old.user, device_id: Text::EMPTY, id: Some(id) };
            commands.push_back((SlotId(old.slot % env.ctx.config.slots), removal));
        }
        let claim = Box::new(TargetClaim { slot: home.0, user, nonce, expires_ms });
        commands.push_back((slot, TargetCommand::Claim { id, claim, previous, expired }));
        let registration = Box::new(Registration { target, index: login_index.unwrap_or(u64::MAX), expires_ms });
        commands.push_back((home, TargetCommand::Add { uid, registration, nonce, token }));
        propose_in_order(env, commands)
    })
}

fn propose_in_order(env: &mut CallEnv<'_>, mut commands: VecDeque<(SlotId, TargetCommand)>) -> StepResult {
    let Some((slot, command)) = commands.pop_front() else { return respond(()) };
    env.propose_at_leader(slot, Command::Targets(command)).then(move |env, _| propose_in_order(env, commands))
}

impl Execute for UnregisterTarget {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let command = TargetCommand::Remove { user: hash(&self.uid), device_id: self.device_id, id: None };
        env.propose(env.slot_of(&self.uid), Command::Targets(command))?.then_respond(())
    }
}
