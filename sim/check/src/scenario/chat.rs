//! The `chat` line of a scenario and its generator. The workload itself is in `sim/src/world/chat`.

use super::Scenario;
use super::line::{Nanos, lines};
use crate::clock::MS;
use crate::rng::Rng;
use anyhow::{Result, anyhow};
use wukong_api::ids::channel_type::{DATA, INFO, LIVE};

/// The channel type of the workload's private group.
pub const GROUP_TYPE: u8 = 201;
/// The channel type of the workload's group with history floors.
pub const FLOORS_TYPE: u8 = 202;
/// The channel types that connections can subscribe to.
pub const OPEN_TYPES: [u8; 3] = [LIVE, DATA, INFO];
/// Number of actions in a generated run that is long enough for them.
const ACTIONS: u64 = 400;

lines! {
    /// The `chat` line: users who edit, recall and delete messages, follow the update feed, send read receipts and
    /// subscribe to a *room*, which is an open channel. They use their own channels and their own hook receiver.
    Chat "chat" {
        /// Mean duration between two actions. 0 disables the workload.
        think: Nanos = Nanos(0),
        /// The channel type of the room: 6, 7 or 9. No `groups` line may have this type.
        room_type: u8 = LIVE,
        /// Number of messages that the group gets first, and that one call then deletes. The update feed lists 1,000.
        bulk: u32 = 0,
        /// Whether the workload also has a group that hides earlier messages from new members.
        floors: bool = false,
    }
}

impl Chat {
    /// Returns whether the scenario has this workload.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.think.0 > 0
    }

    /// Returns the channel types that only this workload uses. The hooks of the scenario omit them.
    #[must_use]
    pub fn own_types(&self) -> Vec<u8> {
        if self.is_enabled() { vec![GROUP_TYPE, FLOORS_TYPE, self.room_type] } else { Vec::new() }
    }
}

impl Scenario {
    /// Adds the chat workload to `per_mille` of the scenarios.
    #[must_use]
    pub fn maybe_with_chat(mut self, per_mille: u32) -> Self {
        let (mut rng, types) = (Rng::fork(self.seed, "chat", 0), self.unused_open_types());
        if rng.chance(per_mille) && !types.is_empty() {
            let think = Nanos((self.run.length.0 / ACTIONS / MS).max(40) * MS);
            self.chat = Chat { think, room_type: *rng.pick(&types), ..Chat::default() };
        }
        self
    }

    /// Enables the strict permission rules and the history floors in some of the scenarios.
    #[must_use]
    pub fn maybe_with_access_rules(mut self) -> Self {
        let mut rng = Rng::fork(self.seed, "access rules", 0);
        self.chat.floors = rng.chance(750) && self.chat.is_enabled();
        self.node.strict = rng.chance(if self.chat.floors { 500 } else { 250 });
        self.node.history_joined = rng.chance(750) && self.chat.floors && self.groups.is_empty();
        self
    }

    fn unused_open_types(&self) -> Vec<u8> {
        OPEN_TYPES.into_iter().filter(|kind| self.groups.iter().all(|groups| groups.channel_type != *kind)).collect()
    }

    pub(super) fn check_chat(&self) -> Result<()> {
        let shares_group_type =
            self.groups.iter().any(|groups| matches!(groups.channel_type, GROUP_TYPE | FLOORS_TYPE));
        if self.chat.is_enabled() && (shares_group_type || !self.unused_open_types().contains(&self.chat.room_type)) {
            return Err(anyhow!(
                "chat: room_type must be 6, 7 or 9, and no groups may have that type, {GROUP_TYPE} or {FLOORS_TYPE}"
            ));
        }
        if self.node.history_joined && !self.groups.is_empty() {
            return Err(anyhow!("node: history_joined=on does not support `groups` lines; use `chat floors=on`"));
        }
        Ok(())
    }
}
