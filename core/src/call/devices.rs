//! API calls that set device tokens, sign out devices, close connections and query online status (http-api 8.1 to 8.3,
//! semantics 3.3).
//!
//! A *device flag* is the type of a device (0 app, 1 web, 2 PC). A user has one login token per device flag. To *kick*
//! a connection means to send it a DISCONNECT and then close it.

use super::{CallEnv, CallState, NextAction, StepResult};
use crate::api::{ApiResponse, OnlineDevice};
use crate::error::Refusal;
use crate::ids::{ConnRef, SlotId, channel};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::shard_msg::{Notification, ShardRequest};
use crate::store::rows::Device;
use crate::tables::Command;
use crate::tables::user::UserCommand;
use crate::user::Kick;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;

const TOKEN_REPLACED_REASON: &str = "the token of this device was replaced";
const SIGNED_OUT_REASON: &str = "this device was signed out";

/// The state of a token update while the new token is being committed to the slot's Raft log.
#[derive(Clone, Debug)]
pub(super) struct SetTokenCall {
    uid: Text,
    device_flag: u8,
    device_level: u8,
}

/// Sets the token of a device. The change is proposed immediately, without loading any row first, so that consecutive
/// updates are stored in request order.
pub(super) fn set_token(
    env: &mut CallEnv<'_>,
    call: u64,
    uid: Text,
    token: Text,
    device_flag: u8,
    device_level: u8,
) -> StepResult {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    if token.is_empty() || token.len() > limits::TOKEN_MAX {
        return Err(Refusal::invalid("token must be 1 to 2560 bytes"));
    }
    // Level 1 is a master device. Any other value is stored as 0 (slave).
    let device_level = u8::from(device_level == 1);
    let command =
        Command::UpsertDevice { uid: uid.clone(), flag: device_flag, device: Device { token, level: device_level } };
    env.propose(call, env.slot_of(&uid), command)?;
    Ok(NextAction::Wait(CallState::SetToken(SetTokenCall { uid, device_flag, device_level })))
}

impl SetTokenCall {
    /// Continues after the token is stored. If the device is a master device (level 1), kicks the user's existing
    /// connections that have the same device flag.
    pub fn on_stored(self, env: &mut CallEnv<'_>, call: u64) -> NextAction {
        if self.device_level == 1 {
            let kick = Kick {
                flags: Some(alloc::vec![self.device_flag]),
                text: TOKEN_REPLACED_REASON,
                close_delay: env.ctx.config.timeouts.token_kick_close,
            };
            env.users.kick_for_call(env.ctx, env.slots, call, self.uid, kick);
            return NextAction::Wait(CallState::AwaitResult);
        }
        NextAction::Respond(ApiResponse::Done)
    }
}

/// The state of a device sign-out while the tokens are being cleared.
#[derive(Clone, Debug)]
pub(super) struct QuitDevicesCall {
    uid: Text,
    flags: Vec<u8>,
}

/// Signs out the user's devices with the given device flags: clears their tokens, then kicks their connections.
pub(super) fn quit(env: &mut CallEnv<'_>, call: u64, uid: Text, mut flags: Vec<u8>) -> StepResult {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    flags.sort_unstable();
    flags.dedup();
    let flags_to_clear = flags.clone();
    let flags_to_clear = env.ctx.mutate(Mutant::LogoutKeepsToken, flags_to_clear, Vec::new());
    let command = UserCommand::ClearTokens { uid: uid.clone(), flags: flags_to_clear };
    env.propose(call, env.slot_of(&uid), Command::User(command))?;
    Ok(NextAction::Wait(CallState::QuitDevices(QuitDevicesCall { uid, flags })))
}

impl QuitDevicesCall {
    pub fn on_cleared(self, env: &mut CallEnv<'_>, call: u64) -> NextAction {
        let kick =
            Kick { flags: Some(self.flags), text: SIGNED_OUT_REASON, close_delay: env.ctx.config.timeouts.kick_close };
        env.users.kick_for_call(env.ctx, env.slots, call, self.uid, kick);
        NextAction::Wait(CallState::AwaitResult)
    }
}

/// Tells the shard that owns `conn` to close it. If `kick` is `true`, the client first receives a DISCONNECT.
///
/// If the connection's node has restarted since the connection was opened, the connection is already closed.
pub(super) fn close_conn(env: &mut CallEnv<'_>, conn: ConnRef, kick: bool) -> StepResult {
    let (disconnect, close_after) =
        if kick { (Some(SIGNED_OUT_REASON), env.ctx.config.timeouts.kick_close) } else { (None, Duration::ZERO) };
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
    Ok(NextAction::Respond(ApiResponse::Done))
}

/// The state of an online status query while the slot leaders respond.
#[derive(Clone, Debug)]
pub(super) struct OnlineStatusCall {
    /// The number of slots that have not responded yet.
    pending_slots: usize,
    devices: Vec<OnlineDevice>,
}

/// Requests the online devices of `uids` from the leaders of their slots.
pub(super) fn query_online(env: &mut CallEnv<'_>, call: u64, uids: Vec<Text>) -> StepResult {
    if uids.len() > limits::ONLINE_UIDS_MAX {
        return Err(Refusal::invalid("too many uids: request at most 10000 per call"));
    }
    let mut by_slot: BTreeMap<SlotId, Vec<Text>> = BTreeMap::new();
    for uid in uids {
        by_slot.entry(env.slot_of(&uid)).or_default().push(uid);
    }
    if by_slot.is_empty() {
        return Ok(NextAction::Respond(ApiResponse::Online(Vec::new())));
    }
    let pending_slots = by_slot.len();
    let pending_slots = env.ctx.mutate(Mutant::OnlineQueryFirstShardOnly, pending_slots, 1);
    for (slot, mut uids) in by_slot {
        uids.sort_unstable();
        uids.dedup();
        env.ctx.send_to_leader(
            env.ctx.slot_leader(slot),
            ShardRequest::Online { reply_to: env.ctx.local_address(call), uids },
        );
    }
    Ok(NextAction::Wait(CallState::OnlineStatus(OnlineStatusCall { pending_slots, devices: Vec::new() })))
}

impl OnlineStatusCall {
    pub fn on_response(mut self, devices: Vec<OnlineDevice>) -> NextAction {
        self.devices.extend(devices);
        self.pending_slots -= 1;
        if self.pending_slots > 0 {
            return NextAction::Wait(CallState::OnlineStatus(self));
        }
        self.devices.sort_unstable();
        NextAction::Respond(ApiResponse::Online(self.devices))
    }
}
