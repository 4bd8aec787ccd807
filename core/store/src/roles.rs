//! The owner and the admins of a group (docs/guide/groups.md).
//!
//! The roles are part of the channel's record, so a transfer of ownership is one write, and a SEND needs no other row.
//! Every edit of the member list takes the roles from those who leave it.

use crate::rows::codec::{enumeration, message};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::error::ErrorCode;
use wukong_proto::Text;

/// Maximum number of admins of a group, not counting its owner.
pub const ADMINS_MAX: usize = 20;

/// The role of a group member. The numbers are those of the SDKs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// May only leave.
    Member = 0,
    /// May do what an admin may, and also remove admins, change roles and disband the group.
    Owner = 1,
    /// May add and remove ordinary members, recall their messages, and change the group's profile and rules.
    Admin = 2,
}

impl Role {
    /// Returns whether a member with this role may recall the messages of one with the role `other`.
    #[must_use]
    pub fn outranks(self, other: Self) -> bool {
        matches!((self, other), (Self::Owner, Self::Admin | Self::Member) | (Self::Admin, Self::Member))
    }
}

enumeration!(Role { 0 Member, 1 Owner, 2 Admin });

/// The members who have a role other than [`Role::Member`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRoles {
    /// The owner, and then the admins in the order of their promotion.
    pub holders: Vec<Text>,
    /// The holders who are also on the staged member list.
    pub staged: Vec<Text>,
    /// The current grants, at most one per holder and a second one for the owner. Only the slot's leader needs them.
    #[serde(skip)]
    pub grants: Vec<RoleGrant>,
}

message!(GroupRoles { 1 holders, 2 staged, 3 grants });

/// The period in which a user holds a role without interruption, from the first invitation or link that needs the role.
/// These refer to the grant, so a later promotion does not make them valid again. It needs feature level 2.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleGrant {
    /// The log index of the command that has started the grant.
    pub id: u64,
    /// The user.
    pub holder: Text,
    /// Whether the user must remain the owner. Otherwise the role of an admin is sufficient.
    pub needs_ownership: bool,
}

message!(RoleGrant { 1 id, 2 holder, 3 needs_ownership });

impl GroupRoles {
    /// Returns the ID of the grant of `holder`. A missing grant starts at the log `index`.
    pub(crate) fn grant(&mut self, holder: &Text, needs_ownership: bool, index: u64) -> u64 {
        let is_wanted = |grant: &&RoleGrant| grant.holder == *holder && grant.needs_ownership == needs_ownership;
        if let Some(grant) = self.grants.iter().find(is_wanted) {
            return grant.id;
        }
        self.grants.push(RoleGrant { id: index, holder: holder.clone(), needs_ownership });
        index
    }

    /// Returns whether the grant with this ID has not ended.
    pub(crate) fn has_grant(&self, id: u64) -> bool {
        self.grants.iter().any(|grant| grant.id == id)
    }

    /// Ends the grants whose holders have lost the role.
    pub(crate) fn end_lost_grants(&mut self) {
        let Self { holders, grants, .. } = self;
        grants.retain(
            |RoleGrant { holder, needs_ownership, .. }| {
                if *needs_ownership { holders.first() == Some(holder) } else { holders.contains(holder) }
            },
        );
    }

    /// Returns the role of `uid`, assuming that this user is a member.
    #[must_use]
    pub fn role_of(&self, uid: &str) -> Role {
        match self.holders.iter().position(|holder| *holder == uid) {
            None => Role::Member,
            Some(0) => Role::Owner,
            Some(_) => Role::Admin,
        }
    }

    /// Gives `role` to a member. A previous owner becomes the oldest admin. After an error, `self` must be discarded.
    pub(crate) fn assign(&mut self, uid: &Text, role: Role) -> Result<(), ErrorCode> {
        if self.role_of(uid) == role {
            return Ok(());
        }
        if role != Role::Owner && self.holders.first().is_none_or(|owner| owner == uid) {
            return Err(ErrorCode::OwnerMustTransfer);
        }
        self.holders.retain(|holder| holder != uid);
        match role {
            Role::Member => {}
            Role::Owner => self.holders.insert(0, uid.clone()),
            Role::Admin => self.holders.push(uid.clone()),
        }
        if self.holders.len() > 1 + ADMINS_MAX { Err(ErrorCode::TooManyAdmins) } else { Ok(()) }
    }

    /// Follows one batch of a replacement of the member list.
    pub(crate) fn stage(&mut self, uids: &[Text], is_first: bool, is_last: bool) {
        if is_first {
            self.staged.clear();
        }
        self.staged.extend(self.holders.iter().filter(|holder| uids.contains(holder)).cloned());
        if is_last {
            let staying = core::mem::take(&mut self.staged);
            self.holders.retain(|holder| staying.contains(holder));
        }
    }
}
