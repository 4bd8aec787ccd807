//! API requests about profiles, groups with roles, and blocking (http-api 6.12).

use super::{ListPage, check_channel};
use crate::api::spec::{CheckResult, Validate, check_uid, invalid};
use crate::api::{ApiResponse, ResponseData};
use crate::limits;
use alloc::format;
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_base::ids::{ChannelKey, channel_type};
use wukong_proto::{Actor, Text};
use wukong_store::lists::ChannelRecord;
pub use wukong_store::roles::Role;
pub use wukong_store::tables::members::groups::{GroupOp, GroupPatch};
pub use wukong_store::tables::members::profiles::{Profile, ProfilePatch, SetUserProfile};

/// Maximum number of users in one request. They fit in one slot command, so the request is atomic.
const UIDS_MAX: usize = 100;
/// Maximum duration of a mute and lifetime of a link, in seconds: 366 days.
const SECONDS_MAX: usize = 366 * 86_400;
/// Maximum number of uses of a link.
const LINK_USES_MAX: usize = 10_000;
/// Maximum length of the secret of a link in bytes.
pub(super) const SECRET_MAX: usize = 64;

pub(super) fn check_length(field: &str, length: usize, unit: &str, range: RangeInclusive<usize>) -> CheckResult {
    if range.contains(&length) {
        return Ok(());
    }
    Err(Refusal::Invalid(format!("{field} has {length} {unit}; use {} to {}", range.start(), range.end()).into()))
}

fn check_uids(uids: &[Text], counts: RangeInclusive<usize>) -> CheckResult {
    check_length("uids", uids.len(), "elements", counts)?;
    uids.iter().try_for_each(check_uid)
}

fn check_profile(ProfilePatch { name, avatar, extra }: &ProfilePatch) -> CheckResult {
    if let Some(control) = name.as_ref().and_then(|name| name.chars().find(|c| c.is_control())) {
        return Err(Refusal::Invalid(format!("name has the control character {control:?}; remove it").into()));
    }
    if let Some(url) = avatar.as_deref().filter(|url| !ProfilePatch::is_avatar_url(url)) {
        return Err(Refusal::Invalid(format!("avatar must be an http(s) URL or a path, not \"{url:.40}\"").into()));
    }
    [
        ("name", name, ProfilePatch::NAME_MAX),
        ("avatar", avatar, ProfilePatch::TEXT_MAX),
        ("extra", extra, ProfilePatch::TEXT_MAX),
    ]
    .into_iter()
    .try_for_each(|(field, text, max)| check_length(field, text.as_ref().map_or(0, Text::len), "bytes", 0..=max))
}

fn check_actor(actor: &Actor) -> CheckResult {
    actor.uid().map_or(Ok(()), check_uid)
}

pub(super) fn check_group(actor: &Actor, channel: &ChannelKey) -> CheckResult {
    if channel.kind != channel_type::GROUP {
        return Err(Refusal::Invalid(format!("channel_type must be 2 (group), not {}", channel.kind).into()));
    }
    check_actor(actor).and(check_channel(channel))
}

impl Validate for SetUserProfile {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid).and(check_profile(&self.patch))
    }
}

/// Reads the profile of a user or a group. Fails with `channel_not_accessible` if the viewer is not in the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadProfile {
    /// The party that reads.
    pub viewer: Actor,
    /// A group, or a uid with the type of person channels.
    pub channel: ChannelKey,
}

impl Validate for ReadProfile {
    fn check(&self) -> CheckResult {
        match self.channel.kind {
            channel_type::PERSON => check_actor(&self.viewer).and(check_uid(&self.channel.id)),
            _ => check_group(&self.viewer, &self.channel),
        }
    }
}

/// The response to [`ReadProfile`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProfileView {
    /// The profile. It is empty if it was never set, and if it is that of a banned user whom another user views.
    pub profile: Profile,
    /// The record of a group, in which `history` is always set. `None` for a user.
    pub record: Option<ChannelRecord>,
    /// `false` for a user whose online status is hidden from the viewer.
    pub is_reachable: bool,
}

/// Creates a group and returns it (`POST /group/create`). A repeated request changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateGroup {
    /// The user who creates the group.
    pub owner: Text,
    /// Distinguishes the groups of `owner`.
    pub request_id: Text,
    /// The other members.
    pub uids: Vec<Text>,
    /// The profile and the rules.
    pub patch: GroupPatch,
}

impl Validate for CreateGroup {
    fn check(&self) -> CheckResult {
        check_length("request_id", self.request_id.len(), "bytes", 1..=64)?;
        check_uids(&self.uids, 0..=UIDS_MAX)?;
        check_uid(&self.owner).and(check_profile(&self.patch.profile))
    }
}

/// The response to [`CreateGroup`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedGroup {
    /// The group.
    pub channel: ChannelKey,
    /// The users of the request who have an invitation instead of the membership, in ascending order.
    pub invited: Vec<Text>,
}

// Without invitations, the two responses have their form of feature level 1.
impl From<CreatedGroup> for ApiResponse {
    fn from(CreatedGroup { channel, invited }: CreatedGroup) -> Self {
        if invited.is_empty() { channel.into() } else { (channel, invited).into() }
    }
}

impl ResponseData for CreatedGroup {
    fn from_response(response: ApiResponse) -> Option<Self> {
        let (channel, invited) = match response {
            ApiResponse::Group(channel) => (*channel, Vec::new()),
            response => ResponseData::from_response(response)?,
        };
        Some(Self { channel, invited })
    }

    fn bytes(&self) -> usize {
        0
    }
}

/// The response to [`ChangeGroup`]: the users who have got an invitation instead of the change, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Invited(pub Vec<Text>);

impl From<Invited> for ApiResponse {
    fn from(Invited(uids): Invited) -> Self {
        if uids.is_empty() { Self::Done } else { uids.into() }
    }
}

impl ResponseData for Invited {
    fn from_response(response: ApiResponse) -> Option<Self> {
        if response == ApiResponse::Done { Some(Self::default()) } else { Vec::from_response(response).map(Self) }
    }

    fn bytes(&self) -> usize {
        0
    }
}

/// Changes an existing group, either completely or not at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeGroup {
    /// The party that makes the change. A user's role must allow it.
    pub actor: Actor,
    /// The group.
    pub channel: ChannelKey,
    /// Any operation but [`GroupOp::Create`].
    pub op: GroupOp,
    /// The users of the operation.
    pub uids: Vec<Text>,
}

impl Validate for ChangeGroup {
    fn check(&self) -> CheckResult {
        check_group(&self.actor, &self.channel)?;
        match &self.op {
            GroupOp::Create(_) => invalid("the server chooses the ID of a new group; use /group/create"),
            GroupOp::Add | GroupOp::Remove | GroupOp::Ban | GroupOp::Unban | GroupOp::DropInvitation => {
                check_uids(&self.uids, 1..=UIDS_MAX)
            }
            GroupOp::Mute { seconds } => {
                check_length("the mute", *seconds as usize, "seconds", 0..=SECONDS_MAX)?;
                check_uids(&self.uids, 1..=UIDS_MAX)
            }
            GroupOp::Accept { .. } | GroupOp::Join { .. }
                if self.actor.uid().is_none_or(|uid| self.uids != [uid.clone()]) =>
            {
                invalid("users accept invitations and join only for themselves; set login_uid")
            }
            GroupOp::Accept { .. } => Ok(()),
            GroupOp::Join { secret } => check_length("the link", secret.len(), "bytes after the group", 1..=SECRET_MAX),
            GroupOp::CreateLink { secret, seconds, uses } => {
                check_length("the link", secret.len(), "bytes after the group", 1..=SECRET_MAX)?;
                check_length("the link", *seconds as usize, "seconds", 1..=SECONDS_MAX)?;
                check_length("the link", *uses as usize, "uses", 1..=LINK_USES_MAX).and(check_uids(&self.uids, 0..=0))
            }
            GroupOp::RevokeLink { secret } => {
                check_length("the link", secret.len(), "bytes after the group", 1..=SECRET_MAX)?;
                check_uids(&self.uids, 0..=0)
            }
            GroupOp::SetRole(_) => check_uids(&self.uids, 1..=1),
            GroupOp::Update(patch) => check_profile(&patch.profile).and(check_uids(&self.uids, 0..=0)),
            GroupOp::Disband => check_uids(&self.uids, 0..=0),
        }
    }
}

/// Reads one page of a group's members. Fails with `channel_not_accessible` if the viewer is not in the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadMembers {
    /// The party that reads.
    pub viewer: Actor,
    /// The group.
    pub channel: ChannelKey,
    /// The last uid of the previous page, or empty for the first page.
    pub after: Text,
    /// The maximum number of members to return.
    pub limit: u32,
}

impl Validate for ReadMembers {
    fn check(&self) -> CheckResult {
        check_length("cursor", self.after.len(), "bytes", 0..=limits::UID_MAX)?;
        check_group(&self.viewer, &self.channel)
    }
}

/// The response to [`ReadMembers`]. Both fields are from the same moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberPage {
    /// The record, which has the roles and the version.
    pub record: ChannelRecord,
    /// The members.
    pub list: ListPage,
}

/// Extends a user's deny list (`POST /user/block`). Fails with `too_many_blocked` beyond [`Self::BLOCKED_MAX`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockUsers {
    /// The user who owns the list.
    pub uid: Text,
    /// The users to block.
    pub uids: Vec<Text>,
}

impl BlockUsers {
    /// Maximum number of users that one user blocks.
    pub const BLOCKED_MAX: u32 = 1_000;
}

impl Validate for BlockUsers {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid).and(check_uids(&self.uids, 1..=UIDS_MAX))
    }
}
