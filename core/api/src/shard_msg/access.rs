//! The part of a [`ReadJob`](super::ReadJob) that asks the channel authority for an authorization.

use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, kind};
use wukong_proto::{ReasonCode, Text};
use wukong_store::access::{Action, Contact};

/// The state of a read's authorization.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// The viewer has permission, or the server reads for itself.
    Granted,
    /// The viewer has no permission, for this reason. Such a viewer is an *outsider*.
    Denied(ReasonCode),
    /// The channel authority must first authorize the viewer.
    Unchecked(AccessCheck),
    /// The server reads messages that it had addressed to these users earlier. The channel authority first authorizes
    /// them again, because they may have left the channel since.
    ForRecipients(Action, Vec<Text>),
    /// The result of [`Self::ForRecipients`], which becomes `ReadResponse::recipient_floors`.
    RecipientFloors(Vec<u64>),
}

impl Access {
    /// Returns [`Self::ForRecipients`], or [`Self::Granted`] if there are no users who could have left the channel.
    pub fn for_recipients<'a>(channel: &ChannelKey, action: Action, uids: impl IntoIterator<Item = &'a Text>) -> Self {
        let uids: Vec<Text> =
            if kind::is_two_party(channel.kind) { Vec::new() } else { uids.into_iter().cloned().collect() };
        if uids.is_empty() { Self::Granted } else { Self::ForRecipients(action, uids) }
    }
}

/// An action of a read's viewer, with the data from other slots that its authorization needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessCheck {
    /// The action for which the channel is read.
    pub action: Action,
    /// The result of looking up the viewer in the counterpart's lists. `None` if the action does not depend on it.
    pub contact: Option<Contact>,
    /// The evidence that the viewer is a member.
    pub member: MemberHint,
}

impl AccessCheck {
    /// Creates a check without data from other slots.
    #[must_use]
    pub const fn new(action: Action) -> Self {
        Self { action, contact: None, member: MemberHint::Unknown }
    }
}

/// Evidence that saves the lookup of a viewer in the member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberHint {
    /// There is no evidence.
    Unknown,
    /// The viewer has a membership row, which a recent removal may not have reached.
    HasRow,
    /// The channel authority knows that the viewer's membership row is up to date.
    IsMember,
}
