//! The rows that decide who may join a group and who may write in it: bans, mutes, invitations and links (http-api
//! 6.13). All times are Unix milliseconds on the steady clock.

use crate::lists::ChannelRecord;
use crate::rows::codec::{message, row};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_proto::Text;

/// Lifetime of an invitation in milliseconds.
pub const INVITATION_LIFETIME_MS: u64 = 30 * 86_400_000;
/// Maximum number of usable links of one group.
pub const LINKS_MAX: usize = 20;
/// Number of banned users up to which users can ban further ones from a group.
pub const BANS_MAX: u32 = 5_000;

/// The state of one user in one group, which outlasts the membership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupUser {
    /// Whether the user has left, and has not chosen to join since.
    pub has_left: bool,
    /// Whether the user may not join.
    pub is_banned: bool,
    /// The end of the user's mute, or 0.
    pub muted_until_ms: u64,
    /// Whether a notice names the user, so that an erasure must scan the log.
    pub is_in_notices: bool,
}

row!(GroupUser { 1 has_left, 2 is_banned, 3 muted_until_ms, 4 is_in_notices });

/// An offer of the membership, or to a member of the ownership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The admin or owner who has made the offer.
    pub inviter: Text,
    /// Whether the ownership is offered.
    pub is_ownership: bool,
    /// The end of the offer.
    pub expires_ms: u64,
    /// The ID of the inviter's [`RoleGrant`](crate::roles::RoleGrant).
    pub grant: u64,
}

row!(Invitation { 1 inviter, 2 is_ownership, 3 expires_ms, 4 grant });

impl Invitation {
    /// Returns whether the invited user can accept. An inviter who has lost the role can let no further user in.
    #[must_use]
    pub fn is_valid(&self, group: &ChannelRecord, is_member: bool, now_ms: u64) -> bool {
        let has_role = group.roles.as_ref().is_some_and(|roles| roles.has_grant(self.grant));
        has_role && is_member == self.is_ownership && !group.flags.disband && now_ms < self.expires_ms
    }
}

/// A secret with which any user may join.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupLink {
    /// The random text that a joining user presents.
    pub secret: Text,
    /// The ID of the creator's [`RoleGrant`](crate::roles::RoleGrant), or `None` for the backend.
    pub grant: Option<u64>,
    /// The end of the link.
    pub expires_ms: u64,
    /// The number of users who can still join.
    pub uses: u32,
}

message!(GroupLink { 1 secret, 2 grant, 3 expires_ms, 4 uses });

/// The links and the number of bans of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupAdmission {
    /// At most [`LINKS_MAX`] links, oldest first. They may have become unusable.
    pub links: Vec<GroupLink>,
    /// The number of banned users.
    pub bans: u32,
}

row!(GroupAdmission { 1 links, 2 bans });

impl GroupAdmission {
    /// Returns the usable links. Like an invitation, a link needs the role of its creator.
    #[must_use]
    pub fn usable_links(&self, group: &ChannelRecord, now_ms: u64) -> Vec<GroupLink> {
        let Some(roles) = group.roles.as_ref().filter(|_| !group.flags.disband) else { return Vec::new() };
        let has_role = |grant: u64| roles.has_grant(grant);
        let is_usable =
            |link: &&GroupLink| link.uses > 0 && now_ms < link.expires_ms && link.grant.is_none_or(has_role);
        self.links.iter().filter(is_usable).cloned().collect()
    }
}
