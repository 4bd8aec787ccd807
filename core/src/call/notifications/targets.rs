//! Registers and unregisters the targets of devices.
//!
//! A registration runs in the slot of the address, whose row names the target's users. The other users lose the target
//! before that row changes, and the new user gets it afterwards. So the row names every user who has the target, even
//! if the call fails between two steps.

use crate::api::notifications::{RegisterTarget, UnregisterTarget};
use crate::call::rows::Scan;
use crate::call::{CallEnv, Execute, StepResult, limits, respond};
use crate::ids::SlotId;
use crate::store::keys::{self, table};
use crate::tables::Command;
use crate::tables::logouts::hash;
use crate::tables::notifications::{Registration, TargetCommand};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use wukong_proto::Text;

impl Execute for RegisterTarget {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, target, login_index } = self;
        let (slot, id, home, user) = (env.led_slot_of(&target.address)?, target.id(), env.slot_of(&uid), hash(&uid));
        // IDs are random, so the following rows are a sample. Deleting its expired rows bounds their share.
        let following = keys::table_after(slot, table::TARGET_USERS, Some(&keys::target_users(slot, id)));
        let rows = (table::target_users::get(slot, id), Scan::new(following, limits::TARGET_SAMPLE_ROWS));
        env.load(rows).while_leading(slot).then(move |env, (row, sample)| {
            let (now_ms, mut expired) = (env.ctx.steady_ms(), sample.parse(table::target_users::Rows)?);
            expired.retain(|(_, row)| row.expires_ms <= now_ms);
            let (expires_ms, mut commands) = (now_ms + limits::TARGET_LIFETIME_MS, VecDeque::new());
            for (slot, user) in row.unwrap_or_default().users.into_iter().filter(|(_, other)| *other != user) {
                let removal = TargetCommand::Remove { user, device_id: Text::EMPTY, id: Some(id) };
                commands.push_back((SlotId(slot % env.ctx.config.slots), removal));
            }
            commands.push_back((slot, TargetCommand::Claim { id, user: (home.0, user), expires_ms, expired }));
            let registration = Box::new(Registration { target, index: login_index.unwrap_or(u64::MAX), expires_ms });
            commands.push_back((home, TargetCommand::Add { uid, registration }));
            propose_in_order(env, commands)
        })
    }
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
