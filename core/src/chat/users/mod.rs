//! API calls that set device tokens, sign out devices, close connections and query online status (http-api 8.1 to 8.3,
//! semantics 3.3).
//!
//! A *device flag* is the type of a device (0 app, 1 web, 2 PC). A user has one login token per device flag. To *kick*
//! a connection means to send it a DISCONNECT and then close it.

mod account;
mod auth;
pub(crate) mod contacts;
pub(crate) mod directory;
pub(crate) mod index_pass;
pub(crate) mod privacy;
pub(crate) mod profile_hints;
mod terms;

use crate::api::{CloseConn, OnlineDevice, OnlineStatus, QuitDevices, SetToken};
use crate::call::{CallEnv, Execute, StepResult, respond, wait};
use crate::error::Refusal;
use crate::ids::{ConnRef, SlotId};
use crate::map::BTreeMap;
use crate::shard_msg::{Invalidation, Notification, ShardRequest};
use crate::store::rows::Device;
use crate::tables::Command;
use crate::tables::users::UserCommand;
use crate::user::Kick;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;

impl Execute for SetToken {
    /// Sets the token of a device. The change is proposed immediately, without loading any row first, so that
    /// consecutive updates are stored in request order.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        // Level 1 is a master device. Any other value is stored as 0 (slave).
        let device = Device { token: self.token.clone(), level: u8::from(self.device_level == 1) };
        let records_replacement = env.ctx.feature_level() >= 2;
        let command =
            UserCommand::UpsertDevice { uid: self.uid.clone(), flag: self.device_flag, device, records_replacement };
        env.propose(env.slot_of(&self.uid), Command::User(command))?.then(move |env, _| {
            if Kick::for_token(env.ctx, &self.uid, self.device_flag, self.device_level == 1).is_none() {
                return respond(());
            }
            finish_revocation(env, self.uid)
        })
    }
}

impl Execute for QuitDevices {
    /// Signs out the user's devices with the given device flags: revokes their JWTs, clears their tokens, then kicks
    /// their connections.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, mut flags } = self;
        flags.sort_unstable();
        flags.dedup();
        // With a full queue, the next proposal rejects the call.
        let has_capacity = !env.ctx.is_write_queue_full();
        let revokes_jwts = has_capacity && env.users.propose_logout(env.ctx, env.slots, &uid, &flags)?;
        let command = UserCommand::ClearTokens { uid: uid.clone(), flags };
        let result = env.propose(env.slot_of(&uid), Command::User(command));
        // `Timeout` means that the outcome is unknown. Any other refusal would imply that nothing changed.
        let applied = result.map_err(|refusal| if revokes_jwts { Refusal::Timeout } else { refusal })?;
        applied.then(move |env, _| finish_revocation(env, uid))
    }
}

/// Waits for the kicks of a committed revocation. Then invalidates the user's cached send ban, without which a kicked
/// connection cannot send (`conn/send.rs`).
fn finish_revocation(env: &mut CallEnv<'_>, uid: Text) -> StepResult {
    env.await_kicks(uid.clone()).then(move |env, _| env.invalidate(env.slot_of(&uid), &Invalidation::User(uid), ()))
}

impl Execute for CloseConn {
    /// Tells the shard that owns `conn` to close it. If `kick` is `true`, the client first receives a DISCONNECT.
    ///
    /// If the connection's node has restarted since the connection was opened, the connection is already closed.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { conn, kick } = self;
        let (disconnect, close_after) = if kick {
            (Some(Kick::SIGNED_OUT_TEXT), env.ctx.config.timeouts.kick_close)
        } else {
            (None, Duration::ZERO)
        };
        let me = env.ctx.me();
        // Node id 0 means that the connection belongs to this process.
        let shard = if conn.shard.node().0 == 0 { me.with_shard(conn.shard.id()) } else { conn.shard };
        if shard.node() != me.node() && env.ctx.linked_process(shard.node()).is_none() {
            return Err(Refusal::Busy);
        }
        let conn = ConnRef { shard, ..conn };
        env.ctx.notify(
            shard,
            Notification::CloseConn { conn, disconnect: disconnect.map(Text::from_static), after: close_after },
        );
        respond(())
    }
}

impl Execute for OnlineStatus {
    /// Requests the online devices of `uids` from the leaders of their slots.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let mut by_slot: BTreeMap<SlotId, Vec<Text>> = BTreeMap::new();
        for uid in self.uids {
            by_slot.entry(env.slot_of(&uid)).or_default().push(uid);
        }
        let pending_slots = by_slot.len();
        for (slot, mut uids) in by_slot {
            uids.sort_unstable();
            uids.dedup();
            env.ctx.send_to_leader(
                env.ctx.slot_leader(slot),
                ShardRequest::Online { reply_to: env.ctx.local_address(env.call), uids },
            );
        }
        collect_devices(pending_slots, Vec::new())
    }
}

/// Adds the responses of `pending_slots` slot leaders to `devices`, and responds with them.
fn collect_devices(pending_slots: usize, mut devices: Vec<OnlineDevice>) -> StepResult {
    if pending_slots == 0 {
        devices.sort_unstable();
        return respond(devices);
    }
    wait::ONLINE.then(move |_, found| {
        devices.extend(found);
        collect_devices(pending_slots - 1, devices)
    })
}
