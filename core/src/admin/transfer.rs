//! The API call that transfers the leadership of a slot.

use crate::api::TransferSlot;
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::error::Refusal;
use crate::raft::config::Config;
use alloc::vec::Vec;
use wukong_proto::Text;

impl Execute for TransferSlot {
    /// Responds if there is nothing to transfer: the request is invalid, or its target is this node. All other requests
    /// are handled in `shard/transfer.rs`.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { slot, to } = self;
        let config = &env.ctx.config;
        let message = if slot.0 >= config.slots {
            alloc::format!("there is no slot {}: choose one from 0 to {}", slot.0, config.slots - 1)
        } else if to == config.node {
            return respond(());
        } else {
            let others = env.slots.successors(env.ctx, slot).into_iter().map(|voter| voter.node.0);
            let mut voters: Vec<u16> = others.chain([config.node.0]).collect();
            voters.sort_unstable();
            let members = env.slots.membership(slot).map(Config::members).unwrap_or_default();
            let is_member = members.iter().any(|member| member.node == to);
            let problem = if is_member { "is entering or leaving" } else { "has no replica of" };
            alloc::format!("node {} {problem} slot {}: choose one of {voters:?}", to.0, slot.0)
        };
        Err(Refusal::Invalid(Text::from(message)))
    }
}
