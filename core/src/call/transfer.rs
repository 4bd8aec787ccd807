//! The API call that transfers the leadership of a slot.

use super::{CallEnv, Execute, StepResult, respond};
use crate::api::TransferSlot;
use crate::error::Refusal;
use alloc::vec::Vec;
use wukong_proto::Text;

impl Execute for TransferSlot {
    /// Responds if there is nothing to transfer: the request is invalid, or its target is this node. All other requests
    /// are handled in `shard/transfer.rs`.
    fn start(self, env: &mut CallEnv<'_>, _: u64) -> StepResult {
        let Self { slot, to } = self;
        let config = &env.ctx.config;
        let message = if slot.0 >= config.slots {
            alloc::format!("there is no slot {}: choose one from 0 to {}", slot.0, config.slots - 1)
        } else if to == config.node {
            return respond(());
        } else {
            let voters: Vec<u16> = config.voters(slot, env.ctx.store).iter().map(|replica| replica.node.0).collect();
            alloc::format!("node {} has no replica of slot {}: choose one of {voters:?}", to.0, slot.0)
        };
        Err(Refusal::Invalid(Text::from(message)))
    }
}
