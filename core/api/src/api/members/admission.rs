//! API requests about consent, invitations and the moderation of groups (http-api 6.13).

use super::groups::{Profile, SECRET_MAX, check_group, check_length};
use crate::api::spec::{CheckResult, Validate, check_uid};
use crate::limits;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::ChannelKey;
use wukong_proto::{Actor, Text};
pub use wukong_store::tables::members::admission::{GroupLink, GroupUser, Invitation};

/// The change for which a [`RequestConsent`] asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsentSubject {
    /// The membership of a group, which the user did not have at this version of its record.
    Membership(u64),
    /// The membership of a group that the user has left.
    Return,
    /// The ownership.
    Ownership,
}

/// Decides whether a user must be invited, and prepares the addition or the invitation in the user's slot. This is a
/// step of a [`ChangeGroup`](super::ChangeGroup) or a [`CreateGroup`](super::CreateGroup).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestConsent {
    /// The user whose consent is needed.
    pub uid: Text,
    /// The admin or owner who asks.
    pub inviter: Text,
    /// The group.
    pub channel: ChannelKey,
    /// The intended change.
    pub subject: ConsentSubject,
}

impl Validate for RequestConsent {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid).and(check_uid(&self.inviter)).and(check_group(&Actor::Backend, &self.channel))
    }
}

/// The response to [`RequestConsent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consent {
    /// The change may take effect at once.
    Given,
    /// The user must accept an invitation.
    NeedsInvitation,
}

/// Describes a group to a user who has an invitation or a link. The response is `None` if that is not valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviewGroup {
    /// The user who could join.
    pub uid: Text,
    /// The group.
    pub channel: ChannelKey,
    /// The secret of a link. If it is empty, the user needs an invitation.
    pub secret: Text,
}

impl Validate for PreviewGroup {
    fn check(&self) -> CheckResult {
        check_length("the link", self.secret.len(), "bytes after the group", 0..=SECRET_MAX)?;
        check_uid(&self.uid).and(check_group(&Actor::Backend, &self.channel))
    }
}

/// The details of a group that a user may see before joining it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPreview {
    /// The group.
    pub channel: ChannelKey,
    /// The name and the avatar. `extra` is empty.
    pub profile: Profile,
    /// The number of members.
    pub members: u64,
    /// The user's invitation. `None` for a link.
    pub invitation: Option<Invitation>,
}

/// Lists the invitations that a user can accept, oldest first. Those from blocked users are omitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListInvitations {
    /// The invited user.
    pub uid: Text,
}

impl Validate for ListInvitations {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// Reads one page of a group's bans, mutes and invitations, and its links. Ordinary members get only their own
/// mute. Fails with `channel_not_accessible` if the viewer is not in the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadModeration {
    /// The party that reads.
    pub viewer: Actor,
    /// The group.
    pub channel: ChannelKey,
    /// The [`ModerationPage::next`] of the previous page, or empty for the first page.
    pub after: Text,
}

impl Validate for ReadModeration {
    fn check(&self) -> CheckResult {
        check_length("cursor", self.after.len(), "bytes", 0..=limits::UID_MAX)?;
        check_group(&self.viewer, &self.channel)
    }
}

/// The response to [`ReadModeration`]. Users are in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModerationPage {
    /// The banned users.
    pub banned: Vec<Text>,
    /// The muted users, each with the end of the mute in Unix milliseconds.
    pub muted: Vec<(Text, u64)>,
    /// The invited users.
    pub invited: Vec<(Text, Invitation)>,
    /// The usable links, oldest first.
    pub links: Vec<GroupLink>,
    /// The last uid that the page covers, or `None` if it is the last page.
    pub next: Option<Text>,
}
