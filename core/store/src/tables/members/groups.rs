//! The slot command with which users create and manage groups (http-api 6.12).
//!
//! The actor's role is checked when the command is applied, so a concurrent demotion wins or loses in log order.

use super::ListEdit;
use super::group_users::{AdmissionParams, GroupUsers};
use super::notices::{Notice, NoticeAction};
use super::profiles::{Profile, ProfilePatch};
use crate::hooks::{MemberAction, MemberChange, TaskSubject};
use crate::keys::{self, table};
use crate::levels::FIRST_LEVEL;
use crate::lists::{ChannelRecord, ListKind};
use crate::roles::{GroupRoles, Role};
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, message, oneof, row};
use crate::tables::attributes::decode;
use crate::tables::command::{AppliedChange, ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::tables::messages::update_hooks::UpdateHookParams;
use alloc::boxed::Box;
use alloc::vec::Vec;
use alloc::{format, vec};
use bytes::Bytes;
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use wukong_base::error::ErrorCode;
use wukong_base::ids::access_rules::HistoryVisibility;
use wukong_base::ids::{ChannelKey, FeedKind, SlotId, channel_type, slot_of};
use wukong_proto::{Actor, ReasonCode, Text};

/// Maximum number of groups that a user creates on one day.
pub const GROUPS_PER_DAY_MAX: u32 = 20;
const DAY_MS: u64 = 86_400_000;

/// Returns the group that the request `request_id` of `owner` creates. The group is in the owner's slot, so that one
/// command creates it and charges the quota.
#[must_use]
pub fn group_key(owner: &str, request_id: &str, slots: u16) -> ChannelKey {
    // No uid contains the separator.
    let mut number = u128::from_be_bytes(Md5::digest(format!("{owner}@{request_id}")).into());
    let slot = slot_of(owner, slots);
    loop {
        let id = format!("grp_{number:032x}");
        if slot_of(&id, slots) == slot {
            return ChannelKey { id: id.into(), kind: channel_type::GROUP };
        }
        number = number.wrapping_add(1);
    }
}

/// The groups that a user has created on one day.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupQuota {
    /// The number of days since 1970, in UTC.
    pub day: u64,
    /// The number of groups.
    pub count: u32,
}

row!(GroupQuota { 1 day, 2 count });

impl GroupQuota {
    /// Returns the `stored` row after the creation of a group at `now_ms` (Unix milliseconds).
    #[must_use]
    pub fn with_new_group(stored: Option<Self>, now_ms: u64) -> Self {
        let day = now_ms / DAY_MS;
        let used = stored.filter(|quota| quota.day == day).map_or(0, |quota| quota.count);
        Self { day, count: used.saturating_add(1) }
    }

    /// Returns whether the user may have created this many groups.
    #[must_use]
    pub const fn is_allowed(self) -> bool {
        self.count <= GROUPS_PER_DAY_MAX
    }
}

/// New values for a group's profile and rules. `None` keeps the stored value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPatch {
    /// The change of the profile.
    pub profile: ProfilePatch,
    /// The new [`ChannelRecord::is_announcement`].
    pub is_announcement: Option<bool>,
    /// The messages that future members can read.
    pub history: Option<HistoryVisibility>,
}

message!(GroupPatch { 1 profile, 2 is_announcement, 3 history });

/// An operation on a group and a list of users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupOp {
    /// Creates the group with the users as members and the actor as owner. Does nothing if the group exists.
    Create(GroupPatch),
    /// Adds the users.
    Add,
    /// Removes the users. An actor who is the only listed user leaves.
    Remove,
    /// Gives a role to one member.
    SetRole(Role),
    /// Changes the profile and the rules. It takes no users.
    Update(GroupPatch),
    /// Disbands the group. It takes no users.
    Disband,
    /// Keeps members from writing.
    Mute {
        /// The duration. 0 ends a mute.
        seconds: u32,
    },
    /// Removes the users if they are members, and keeps them from joining.
    Ban,
    /// Allows banned users to join again.
    Unban,
    /// Accepts an invitation. The actor is the only user.
    Accept {
        /// Whether the invitation offers the ownership.
        is_ownership: bool,
    },
    /// Withdraws the invitations of the users. An actor who is the only listed user declines one.
    DropInvitation,
    /// Joins with a link. The actor is the only user.
    Join {
        /// The secret of the link.
        secret: Text,
    },
    /// Creates a link, unless it exists. It takes no users.
    CreateLink {
        /// A random text.
        secret: Text,
        /// The lifetime.
        seconds: u32,
        /// The number of users who can join.
        uses: u32,
    },
    /// Removes a link, if it exists. It takes no users.
    RevokeLink {
        /// The secret of the link.
        secret: Text,
    },
}

oneof!(GroupOp {
    1 Create(1 patch), 2 Add, 3 Remove, 4 SetRole(1 role), 5 Update(1 patch), 6 Disband, 7 Mute { 1 seconds }, 8 Ban,
    9 Unban, 10 Accept { 1 is_ownership }, 11 DropInvitation, 12 Join { 1 secret },
    13 CreateLink { 1 secret, 2 seconds, 3 uses }, 14 RevokeLink { 1 secret },
});

impl GroupOp {
    /// Returns the feature level that has introduced the operation.
    #[must_use]
    pub const fn min_level(&self) -> u16 {
        match self {
            Self::Create(_) | Self::Add | Self::Remove | Self::SetRole(_) | Self::Update(_) | Self::Disband => {
                FIRST_LEVEL
            }
            _ => 2,
        }
    }

    /// Returns whether `actor` leaves, joins or answers an invitation. That needs no role, and works despite a mute.
    #[must_use]
    pub fn concerns_only_actor(&self, actor: &Actor, uids: &[Text]) -> bool {
        matches!(self, Self::Remove | Self::Accept { .. } | Self::DropInvitation | Self::Join { .. })
            && uids.iter().all(|uid| actor.is_user(uid))
    }

    /// Checks that the role of `actor`, who is a member, allows the operation on `uids`.
    ///
    /// # Errors
    ///
    /// Returns the outcome of the rejected command.
    pub fn authorize(&self, actor: &Text, uids: &[Text], record: &ChannelRecord) -> Result<(), Outcome> {
        let role = record.role_of(actor);
        require(record.roles.is_some(), ErrorCode::RoleRequired)?;
        if *self == Self::Remove && uids.contains(actor) {
            let needs_owner = !record.flags.disband && record.list(ListKind::Members).count > 1;
            require(role != Role::Owner || !needs_owner, ErrorCode::OwnerMustTransfer)?;
            if uids.len() == 1 {
                return Ok(());
            }
        }
        let is_allowed = match self {
            Self::Remove if role == Role::Owner => true,
            Self::Remove | Self::Mute { .. } | Self::Ban => uids.iter().all(|uid| role.outranks(record.role_of(uid))),
            Self::Create(_) | Self::SetRole(_) | Self::Disband => role == Role::Owner,
            _ => role != Role::Member,
        };
        require(is_allowed, ErrorCode::RoleRequired)?;
        if record.flags.ban { Err(Outcome::Refused(ReasonCode::BAN)) } else { Ok(()) }
    }
}

/// Changes a group if the actor may do so (type 141).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupCommand {
    /// The party that makes the change. The backend needs no role.
    pub actor: Actor,
    /// The operation.
    pub op: GroupOp,
    /// The group, the users of the operation, and its effect on the member list.
    pub edit: ListEdit,
    /// The receivers of `group.members`.
    pub hooks: UpdateHookParams,
    /// The group's last seq if a user sets the history to `all`, and otherwise 0. If the history was `joined`, the
    /// messages up to this seq stay hidden from later members.
    pub last_seq: u64,
    /// Whether a group without a setting has the history `joined`. `false` if `last_seq` is 0.
    pub is_joined_default: bool,
    /// `None` below feature level 2, where groups have no bans, mutes, invitations, links or notices.
    pub admission: Option<AdmissionParams>,
}

message!(GroupCommand { 1 actor, 2 op, 3 edit, 4 hooks, 5 last_seq, 6 is_joined_default, 7 admission });

pub(super) fn require(condition: bool, code: ErrorCode) -> Result<(), Outcome> {
    if condition { Ok(()) } else { Err(Outcome::Rejected(code)) }
}

impl GroupCommand {
    /// Returns all users of the operation.
    pub(super) fn uids(&self) -> Vec<Text> {
        self.edit.uids.iter().chain(self.admission.iter().flat_map(|params| &params.other_uids)).cloned().collect()
    }

    /// Returns the record of a new group, or the outcome if nothing changes. `quota` includes this group.
    fn create(&self, stored: Option<&ChannelRecord>, quota: GroupQuota) -> Result<ChannelRecord, Outcome> {
        if stored.is_some() {
            return Err(Outcome::Done);
        }
        require(quota.is_allowed(), ErrorCode::TooManyGroups)?;
        let roles = GroupRoles { holders: vec![self.actor.login_uid().clone()], ..GroupRoles::default() };
        let mut record = ChannelRecord { roles: Some(Box::new(roles)), ..ChannelRecord::default() };
        record.flags.history = Some(HistoryVisibility::Joined);
        Ok(record)
    }

    /// Returns the changed record of an existing group, or the outcome if nothing changes. `rows` belong to the edit.
    fn modify(
        &self,
        stored: Option<&ChannelRecord>,
        is_member: bool,
        rows: &ReadRows,
    ) -> Result<ChannelRecord, Outcome> {
        let mut record = stored.cloned().unwrap_or_default();
        if record.list(ListKind::Members).generation != self.edit.generation {
            return Err(Outcome::Stale);
        }
        if let Actor::User(uid) = &self.actor {
            let uids = self.uids();
            // These operations must not tell an outsider whether the group exists, or in which state it is.
            if self.op != GroupOp::Remove && self.op.concerns_only_actor(&self.actor, &uids) {
                return Ok(record);
            }
            require(is_member, ErrorCode::ChannelNotAccessible)?;
            self.op.authorize(uid, &uids, &record)?;
        }
        require(stored.is_some(), ErrorCode::ChannelNotFound)?;
        match (&self.op, &self.edit.uids[..]) {
            // A removal writes to the slots of its users, so users must not name outsiders.
            (GroupOp::Remove, _) => {
                require(self.actor.is_backend() || self.edit.are_all_listed(rows), ErrorCode::MemberNotFound)?
            }
            (GroupOp::Disband, _) => record.flags.disband = true,
            _ if record.flags.disband => return Err(Outcome::Rejected(ErrorCode::ChannelDisbanded)),
            (GroupOp::SetRole(role), [uid]) => {
                require(self.edit.are_all_listed(rows), ErrorCode::MemberNotFound)?;
                record.roles.get_or_insert_default().assign(uid, *role).map_err(Outcome::Rejected)?;
            }
            _ => {}
        }
        Ok(record)
    }

    /// Returns the hook event, or `None` if the members are unchanged. `edited` are the added or removed users.
    fn event(&self, old: &ChannelRecord, new: &ChannelRecord, edited: &[Text]) -> Option<MemberChange> {
        let [old_holders, new_holders] = [old, new].map(|record| record.roles.as_ref().map(|roles| &roles.holders));
        let (action, uids) = match self.op {
            _ if edited.is_empty() && old_holders == new_holders && old.flags.disband == new.flags.disband => {
                return None;
            }
            GroupOp::Create(_) => (MemberAction::Created, edited),
            GroupOp::Add | GroupOp::Accept { is_ownership: false } | GroupOp::Join { .. } => {
                (MemberAction::Added, edited)
            }
            GroupOp::Remove | GroupOp::Ban => (MemberAction::Removed, edited),
            GroupOp::Disband => (MemberAction::Disbanded, edited),
            GroupOp::SetRole(Role::Member) => (MemberAction::MadeMember, &self.edit.uids[..]),
            GroupOp::SetRole(Role::Owner) | GroupOp::Accept { .. } => (MemberAction::MadeOwner, &self.edit.uids[..]),
            GroupOp::SetRole(Role::Admin) => (MemberAction::MadeAdmin, &self.edit.uids[..]),
            _ => return None,
        };
        let channel = self.edit.channel.clone();
        let actor = self.actor.clone();
        Some(MemberChange { channel, actor, action, uids: uids.to_vec(), version: new.version })
    }

    /// Returns the notice of a user's change. `new_name` is the group's name if the command has changed it.
    fn notice(&self, event: Option<&MemberChange>, new_name: Option<Text>) -> Option<Notice> {
        let actor = self.actor.uid()?.clone();
        let Some(MemberChange { action, uids, .. }) = event else {
            return Some(Notice { action: NoticeAction::Renamed, actor, uids: Vec::new(), name: new_name? });
        };
        let others = Vec::from_iter(uids.iter().filter(|uid| **uid != actor).cloned());
        let (action, uids) = match action {
            MemberAction::Created => (NoticeAction::Created, others),
            MemberAction::Added if others.is_empty() => (NoticeAction::Joined, others),
            MemberAction::Added => (NoticeAction::Added, others),
            MemberAction::Removed if others.is_empty() => (NoticeAction::Left, others),
            MemberAction::Removed => (NoticeAction::Removed, uids.clone()),
            MemberAction::Disbanded => (NoticeAction::Disbanded, Vec::new()),
            MemberAction::MadeMember => (NoticeAction::MadeMember, uids.clone()),
            MemberAction::MadeOwner => (NoticeAction::MadeOwner, uids.clone()),
            MemberAction::MadeAdmin => (NoticeAction::MadeAdmin, uids.clone()),
        };
        Some(Notice { action, actor, uids, name: Text::EMPTY })
    }

    /// Changes the rules in `record`, and returns the new profile.
    fn apply_patch(&self, patch: &GroupPatch, record: &mut ChannelRecord, profile: Profile) -> Profile {
        record.is_announcement = patch.is_announcement.unwrap_or(record.is_announcement);
        if record.flags.history.map_or(self.is_joined_default, |history| history == HistoryVisibility::Joined) {
            record.floors.later_members = record.floors.later_members.max(self.last_seq);
        }
        record.flags.history = patch.history.or(record.flags.history);
        patch.profile.applied_to(profile)
    }

    /// Applies the edit. A ban skips the users who are not members, because a removal writes to their slots.
    fn apply_edit(&self, slot: SlotId, index: u64, record: ChannelRecord, rows: &ReadRows) -> ApplyResult {
        if self.op != GroupOp::Ban {
            return self.edit.apply(slot, index, record, rows);
        }
        let (edit, rows) = self.edit.filter_users(rows, |user| user.is_listed);
        edit.apply(slot, index, record, &rows)
    }
}

impl SlotCommand for Box<GroupCommand> {
    command_type!(141);

    fn min_level(&self) -> u16 {
        let has_new_fields = self.last_seq > 0 || self.is_joined_default || self.admission.is_some();
        if has_new_fields { 2 } else { self.edit.min_level().max(self.op.min_level()) }
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let actor_key = match self.op {
            GroupOp::Create(_) => keys::group_quota(slot, self.actor.login_uid()),
            _ => self.edit.entry_key(slot, self.actor.login_uid()),
        };
        [keys::group_profile(slot, &self.edit.channel), actor_key]
            .into_iter()
            .chain(self.edit.read_keys(slot))
            .chain(self.admission.iter().flat_map(|params| GroupUsers::read_keys(slot, self, params)))
            .collect()
    }

    fn apply(&self, slot: SlotId, index: u64, mut rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let take_users = |params| GroupUsers::take(self, params, index, &mut rows);
        let mut users = self.admission.as_ref().map(take_users).transpose()?;
        let [profile_row, actor_row, edit_rows @ ..] = rows else { return Err(CorruptRow) };
        let stored = decode::<ChannelRecord>(&edit_rows[0])?;
        let mut written = Vec::new();
        let changed = if let GroupOp::Create(_) = self.op {
            let quota = GroupQuota::with_new_group(decode(actor_row)?, self.edit.now_ms);
            written.push(table::group_quota::put(slot, self.actor.login_uid(), &quota));
            self.create(stored.as_ref(), quota)
        } else {
            self.modify(stored.as_ref(), actor_row.is_some(), edit_rows)
        };
        let admit = |mut record| {
            users.as_mut().map_or(Ok(()), |users| users.apply(stored.as_ref(), &mut record)).map(|()| record)
        };
        let mut record = match changed.and_then(admit) {
            Ok(record) => record,
            Err(outcome) => return Ok(ApplyResult::new(outcome, Vec::new())),
        };
        record.is_managed |= self.admission.is_some();
        let mut new_name = None;
        if let GroupOp::Create(patch) | GroupOp::Update(patch) = &self.op {
            let old: Profile = decode(profile_row)?.unwrap_or_default();
            new_name = patch.profile.name.clone().filter(|name| *name != old.name);
            let profile = self.apply_patch(patch, &mut record, old);
            written.push(table::group_profile::put(slot, &self.edit.channel, &profile));
        }
        let mut result = self.apply_edit(slot, index, record, edit_rows);
        if let Some(AppliedChange::Channel { record, delta, hook_tasks, has_notice, .. }) = &mut result.applied_change {
            let event = self.event(&stored.unwrap_or_default(), record, &delta.uids);
            if let Some(users) = users {
                let notice = self.notice(event.as_ref(), new_name);
                *has_notice = notice.is_some();
                users.write(slot, notice.as_ref(), &mut result.written)?;
            }
            if let Some(event) = event {
                let subject = TaskSubject::Members(Box::new(event));
                *hook_tasks = self.hooks.enqueue((slot, index), FeedKind::Members, &subject, 1, &mut written);
            }
            result.written.extend(written);
        }
        Ok(result)
    }
}
