//! Groups that their users manage, and profiles (docs/guide/groups.md).

use super::group_changes::GroupChange;
use super::lists::Admission;
use super::{Reply, Result, Rule, expect, limit, require};
use crate::model::execution::Model;
use crate::model::state::{Channel, Log, Usage};
use std::collections::BTreeSet;
use wukong_api::api::{
    ChangeGroup, CreateGroup, GroupOp, GroupPatch, Profile, ProfilePatch, ReadMembers, ReadProfile, Role,
    SetUserProfile,
};
use wukong_api::error::ErrorCode;
use wukong_api::ids::access_rules::HistoryVisibility;
use wukong_api::ids::channel::person_key;
use wukong_api::ids::{ChannelKey, channel_type, kind};
use wukong_api::store::access::Action;
use wukong_api::store::lists::{ChannelFlags, ListKind};
use wukong_api::tables::members::groups::group_key;
use wukong_proto::{Actor, ReasonCode, Text};

fn patch_profile(profile: &mut Profile, patch: &ProfilePatch) -> Result {
    let Profile { name, avatar, extra } = profile;
    for (field, new, max) in [(name, &patch.name, 128), (avatar, &patch.avatar, 1_024), (extra, &patch.extra, 1_024)] {
        *field = new.clone().unwrap_or_else(|| field.clone());
        limit(field.len(), max)?;
    }
    Ok(())
}

fn patch_group(group: &mut Channel, patch: &GroupPatch) -> Result {
    group.is_announcement = patch.is_announcement.unwrap_or(group.is_announcement);
    group.flags.history = patch.history.or(group.flags.history);
    patch_profile(&mut group.profile, &patch.profile)
}

/// Checks that `actor` may reach `uids` with an invitation, which needs the same permission as a message.
fn check_invitations(m: &Model<'_>, actor: &Text, uids: &[Text]) -> Result {
    require(!kind::is_visitor(actor), ReasonCode::NOT_ALLOW_SEND)?;
    let ban = if m.is_system_account(actor) { Ok(()) } else { m.check_bans(actor) };
    let is_rejected = |m: &Model<'_>, uid: &Text| {
        m.reach(actor, uid, false).is_err() || (m.user(uid).flags.ban && !m.is_system_account(uid))
    };
    let others = || uids.iter().filter(|uid| *uid != actor);
    let must_fail = others().any(|uid| !m.could(|m| !is_rejected(m, uid)));
    let is_unreachable = must_fail || (others().any(|uid| m.could(|m| is_rejected(m, uid))) && m.either());
    // The lookups are concurrent, so either refusal can come first.
    require(!is_unreachable || (ban.is_err() && m.either()), ErrorCode::UserNotReachable)?;
    Ok(ban?)
}

impl Rule for CreateGroup {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        limit(self.uids.len(), 100)?;
        limit(self.request_id.len(), 64)?;
        check_invitations(m, &self.owner, &self.uids)?;
        let key = group_key(&self.owner, &self.request_id, m.h.slots);
        reply.expect("the group", |created| created.channel.clone(), key.clone())?;
        let uids = Vec::from_iter(BTreeSet::from_iter(self.uids.iter().chain([&self.owner])));
        let actor = &Actor::from_login_uid(self.owner.clone());
        let invited = reply.0.map(|created| &created.invited[..]);
        let change = GroupChange { m, actor, key: &key, uids: &uids, is_at_level_2: m.is_at_level_2(), invited };
        let admission = m.admission(&key);
        m.modify(&key, |group: &mut Channel| {
            if group.exists {
                return Ok(());
            }
            m.modify(&self.owner, |usage: &mut Usage| {
                usage.groups += 1;
                require(usage.groups <= 20 || m.may_be_another_day(), ErrorCode::TooManyGroups)
            })?;
            group.exists = true;
            group.flags.history = Some(HistoryVisibility::Joined);
            group.holders = vec![self.owner.clone()];
            change.add(group, admission)?;
            change.report(&GroupOp::Create(self.patch.clone()), &Channel::default(), group);
            patch_group(group, &self.patch)
        })
    }
}

impl Model<'_> {
    /// Returns whether the daily quotas have started a new period. After a clock jump, both results are possible.
    pub(super) fn may_be_another_day(&self) -> bool {
        self.h.has_clock_jump(self.context.window.1) && self.either()
    }

    /// Returns whether the active feature level is 2. In a run with an upgrade, both results are possible.
    fn is_at_level_2(&self) -> bool {
        !self.h.requests.has_upgrade || self.either()
    }

    pub(super) fn require_member(&self, viewer: &Actor, key: &ChannelKey) -> Result {
        Ok(require(self.authorize(viewer, key, Action::KeepConversation).is_ok(), ErrorCode::ChannelNotAccessible)?)
    }
}

/// Checks that the role of `actor` allows the request.
fn check_role(request: &ChangeGroup, group: &Channel, actor: &Text, uids: &[&Text]) -> Result {
    require(group.members.contains_key(actor), ErrorCode::ChannelNotAccessible)?;
    require(!group.holders.is_empty(), ErrorCode::RoleRequired)?;
    let role = group.role_of(actor);
    if request.op == GroupOp::Remove && uids.contains(&actor) {
        let is_last_user = group.flags.disband || group.members.len() == 1;
        require(role != Role::Owner || is_last_user, ErrorCode::OwnerMustTransfer)?;
        if uids.len() == 1 {
            return Ok(());
        }
    }
    let is_for_admins = match request.op {
        GroupOp::Remove | GroupOp::Mute { .. } | GroupOp::Ban => {
            uids.iter().all(|uid| group.role_of(uid) == Role::Member)
        }
        GroupOp::SetRole(_) | GroupOp::Disband => false,
        _ => true,
    };
    let restricts_actor = matches!(request.op, GroupOp::Mute { .. } | GroupOp::Ban) && uids.contains(&actor);
    require(!restricts_actor, ErrorCode::RoleRequired)?;
    require(role == Role::Owner || (role == Role::Admin && is_for_admins), ErrorCode::RoleRequired)?;
    Ok(require(!group.flags.ban, ReasonCode::BAN)?)
}

/// Rejects a transfer of the ownership to a member who cannot use it.
fn check_new_owner(m: &Model<'_>, ChangeGroup { actor, channel: key, .. }: &ChangeGroup, uid: &Text) -> Result {
    let owner = m.derive(|m| m.get::<Channel>(key).holders.first().cloned());
    let is_transfer = actor.uid().is_none_or(|actor| owner.as_ref() == Some(actor)) && owner.as_ref() != Some(uid);
    if !is_transfer || !m.derive(|m| m.get::<Channel>(key).members.contains_key(uid)) || m.can_own(uid, key) {
        return Ok(());
    }
    Err(if m.is_at_level_2() { ErrorCode::MemberRestricted } else { ErrorCode::UserNotReachable }.into())
}

impl Rule for ChangeGroup {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let Self { actor, channel: key, op, .. } = self;
        limit(self.uids.len(), 100)?;
        let uids = Vec::from_iter(BTreeSet::from_iter(&self.uids));
        let is_for_actor =
            matches!(op, GroupOp::Remove | GroupOp::DropInvitation | GroupOp::Accept { .. } | GroupOp::Join { .. })
                && uids == [actor.login_uid()];
        if let Some(actor) = actor.uid() {
            if matches!(op, GroupOp::Add | GroupOp::Update(_) | GroupOp::Join { .. }) {
                check_invitations(m, actor, &self.uids)?;
            }
            let is_promotion = matches!(op, GroupOp::SetRole(Role::Owner | Role::Admin)) && uids != [actor];
            require(!is_promotion || !m.user(uids[0]).denied.contains(actor), ErrorCode::UserNotReachable)?;
            require(
                is_for_actor || !m.derive(|m| m.is_muted(&m.get::<Channel>(key), actor)),
                ReasonCode::IN_BLACKLIST,
            )?;
        }
        if *op == GroupOp::SetRole(Role::Owner) {
            check_new_owner(m, self, uids[0])?;
        }
        let shows_history = matches!(op, GroupOp::Update(GroupPatch { history: Some(HistoryVisibility::All), .. }));
        let keeps_hidden = shows_history && !actor.is_backend() && m.is_at_level_2();
        let hidden_to = if keeps_hidden { m.get::<Log>(key).len() as u64 } else { 0 };
        let may_admit = matches!(op, GroupOp::Add | GroupOp::Accept { .. } | GroupOp::Join { .. });
        let admission = may_admit.then(|| m.admission(key));
        let is_at_level_2 = op.min_level() >= 2 || m.is_at_level_2();
        let invited = reply.0.map(|invited| &invited.0[..]);
        let change = GroupChange { m, actor, key, uids: &uids, is_at_level_2, invited };
        m.modify(key, |group: &mut Channel| {
            let old = group.clone();
            if !is_for_actor || *op == GroupOp::Remove {
                actor.uid().map_or(Ok(()), |actor| check_role(self, group, actor, &uids))?;
                require(group.exists, ErrorCode::ChannelNotFound)?;
                let works_after_end = matches!(op, GroupOp::Remove | GroupOp::Disband);
                require(!group.flags.disband || works_after_end, ErrorCode::ChannelDisbanded)?;
            }
            group.has_had_members |= matches!(op, GroupOp::Add);
            apply_op(&change, op, group, admission, hidden_to)?;
            change.report(op, &old, group);
            Ok(())
        })
    }
}

/// `hidden_to` is the last seq that stays hidden from later members if the history was `joined`.
fn apply_op(
    change: &GroupChange<'_>,
    op: &GroupOp,
    group: &mut Channel,
    admission: Option<Admission>,
    hidden_to: u64,
) -> Result {
    match (op, admission) {
        (GroupOp::Accept { is_ownership }, Some(admission)) => change.accept(group, *is_ownership, admission)?,
        (GroupOp::Join { secret }, Some(admission)) => change.join(group, secret, admission)?,
        (_, Some(admission)) => change.add(group, admission)?,
        (GroupOp::Remove | GroupOp::Ban, _) => change.remove(group, *op == GroupOp::Ban)?,
        (GroupOp::SetRole(role), _) => change.set_role(group, *role)?,
        (GroupOp::Mute { seconds }, _) => change.mute(group, *seconds)?,
        (GroupOp::CreateLink { secret, seconds, uses }, _) => change.create_link(group, secret, *seconds, *uses)?,
        (GroupOp::RevokeLink { secret }, _) => group.links.retain(|link| link.secret != *secret),
        (GroupOp::DropInvitation, _) => group.offers.retain(|uid, _| !change.uids.contains(&uid)),
        (GroupOp::Unban, _) => {
            let named = group.users.iter_mut().filter(|(uid, _)| change.uids.contains(uid));
            named.for_each(|(_, user)| user.is_banned = false);
        }
        (GroupOp::Update(patch), _) => {
            if group.flags.history.unwrap_or(change.m.default_history()) == HistoryVisibility::Joined {
                group.later_floor = group.later_floor.max(hidden_to);
            }
            patch_group(group, patch)?;
        }
        _ => group.flags.disband = true,
    }
    Ok(())
}

impl Rule for ReadMembers {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        m.require_member(&self.viewer, &self.channel)?;
        let page = reply.get()?;
        let group = m.get::<Channel>(&self.channel);
        group.expect_record(&page.record, group.flags)?;
        group.expect_page(&page.list, ListKind::Members, &self.after, self.limit)
    }
}

impl Rule for SetUserProfile {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        // Despite a send ban, a user may clear a field or repeat its value.
        let old = &m.user(&self.uid).profile;
        let new = &self.patch;
        let fields = [(&new.name, &old.name), (&new.avatar, &old.avatar), (&new.extra, &old.extra)];
        let adds_text = fields.iter().any(|(new, old)| new.iter().any(|new| !new.is_empty() && new != *old));
        require(!adds_text || self.by_backend || !m.user(&self.uid).flags.send_ban, ReasonCode::SEND_BAN)?;
        m.modify(&person_key(&self.uid), |user: &mut Channel| patch_profile(&mut user.profile, new))
    }
}

impl Rule for ReadProfile {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let Self { viewer, channel: key } = self;
        if key.kind == channel_type::PERSON {
            return m.expect_user_profile(viewer, &key.id, reply.get()?);
        }
        m.require_member(viewer, key)?;
        let group = m.get::<Channel>(key);
        require(group.exists, ErrorCode::ChannelNotFound)?;
        let view = reply.get()?;
        let flags = ChannelFlags { history: group.flags.history.or(Some(m.default_history())), ..group.flags };
        group.expect_record(&view.record.clone().unwrap_or_default(), flags)?;
        expect("the profile", &view.profile, &group.profile)
    }
}
