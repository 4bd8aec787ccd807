//! The `chat` line of a scenario. The workload itself is in `sim/src/world/chat`.

use super::Scenario;
use super::line::{Nanos, lines};
use anyhow::{Result, anyhow};
use wukong_api::ids::channel_type::{DATA, INFO, LIVE};

/// The channel type of the workload's private group.
pub const GROUP_TYPE: u8 = 201;
/// The channel type of the workload's group with history floors.
pub const FLOORS_TYPE: u8 = 202;
/// The channel types that connections can subscribe to.
pub const OPEN_TYPES: [u8; 3] = [LIVE, DATA, INFO];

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
        /// Whether messages of the group have attachments.
        files: bool = false,
        /// Whether the workload also has a group that hides earlier messages from new members.
        floors: bool = false,
        /// Whether the workload also has a group whose members manage it.
        roles: bool = false,
        /// Whether messages are pinned.
        pins: bool = false,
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
    pub(super) fn unused_open_types(&self) -> Vec<u8> {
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
