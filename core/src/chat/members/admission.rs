//! Reads the bans, mutes, invitations and links of a group, on the leader of its slot (http-api 6.13).

use super::groups::require_member;
use super::limits;
use crate::api::{
    GroupLink, GroupPreview, GroupUser, Invitation, ModerationPage, PreviewGroup, Profile, ReadModeration, Role,
};
use crate::call::list_order::ListHold;
use crate::call::rows::Scan;
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::error::ErrorCode;
use crate::ids::ChannelKey;
use crate::store::keys;
use crate::store::lists::{ChannelRecord, ListKind};
use crate::tables::table;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// The rows of one user in a group.
#[derive(Clone, Debug)]
pub(super) struct UserRows {
    pub uid: Text,
    pub is_member: bool,
    pub state: GroupUser,
    /// The user's invitation, if it is valid.
    pub invitation: Option<Invitation>,
}

/// A group and some of its users, from one snapshot.
#[derive(Clone, Debug)]
pub(super) struct GroupRows {
    /// `None` if the group does not exist.
    pub record: Option<ChannelRecord>,
    pub profile: Profile,
    /// The usable links.
    pub links: Vec<GroupLink>,
    pub users: Vec<UserRows>,
}

/// Passes the rows of `group` and `uids` to `next`.
pub(super) fn load_group(
    env: &mut CallEnv<'_>,
    group: ChannelKey,
    uids: Vec<Text>,
    next: impl Step<GroupRows>,
) -> StepResult {
    let slot = env.led_slot_of(&group.id)?;
    let record = env.load(table::record::get(slot, &group)).while_leading(slot);
    record.holding_list(ListHold::UntilDeadline).then(move |env, record| {
        let generation = record.unwrap_or_default().list(ListKind::Members).generation;
        let rows_of = |uid: &Text| {
            let rows = (table::group_user::get(slot, &group, uid), table::invitation::get(slot, &group, uid));
            (table::members::get(slot, &group, generation, uid), rows)
        };
        let rows = (table::group_profile::get(slot, &group), table::group_admission::get(slot, &group));
        let rows = env.load(((table::record::get(slot, &group), rows), Vec::from_iter(uids.iter().map(rows_of))));
        rows.while_leading(slot).holding_list(ListHold::UntilDeadline).then(move |env, rows| {
            let ((record, (profile, admission)), users) = rows;
            let current = record.clone().unwrap_or_default();
            // The group was created between the two loads, or its list was replaced.
            if current.list(ListKind::Members).generation != generation {
                return load_group(env, group, uids, next);
            }
            let now_ms = env.ctx.steady_ms();
            let users = Vec::from_iter(uids.into_iter().zip(users).map(|(uid, (entry, (state, invitation)))| {
                let is_member = entry.is_some();
                let invitation = invitation.filter(|offer| offer.is_valid(&current, is_member, now_ms));
                UserRows { uid, is_member, state: state.unwrap_or_default(), invitation }
            }));
            let links = admission.unwrap_or_default().usable_links(&current, now_ms);
            next(env, GroupRows { record, profile: profile.unwrap_or_default(), links, users })
        })
    })
}

impl Execute for PreviewGroup {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, channel, secret } = self;
        load_group(env, channel.clone(), vec![uid], move |_, GroupRows { record, profile, links, mut users }| {
            let invitation = users.pop().and_then(|user| user.invitation).filter(|_| secret.is_empty());
            let may_see = invitation.is_some() || links.iter().any(|link| link.secret == secret);
            let members = record.unwrap_or_default().list(ListKind::Members).count;
            let profile = Profile { extra: Text::EMPTY, ..profile };
            respond(may_see.then(|| Box::new(GroupPreview { channel, profile, members, invitation })))
        })
    }
}

impl Execute for ReadModeration {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        require_member(env, self.viewer.clone(), self.channel.clone(), move |env, ()| scan_users(env, self))
    }
}

/// Finds one page of the users who are banned, muted or invited.
fn scan_users(env: &mut CallEnv<'_>, request: ReadModeration) -> StepResult {
    let ReadModeration { channel, after, .. } = &request;
    let slot = env.led_slot_of(&channel.id)?;
    let rows_max = limits::MODERATION_PAGE_ROWS;
    let scan =
        |key_of: &dyn Fn(&str) -> Bytes| Scan::new(keys::prefix_range(key_of("")), rows_max).after(Some(key_of(after)));
    let states = scan(&|uid| keys::group_user(slot, channel, uid));
    let invitations = scan(&|uid| keys::invitation(slot, channel, uid));
    env.load((states, invitations)).while_leading(slot).then(move |env, (states, invitations)| {
        let ends = [
            states.next.as_ref().and_then(table::group_user::parse),
            invitations.next.as_ref().and_then(table::invitation::parse),
        ];
        let next = ends.into_iter().flatten().map(|(_, uid)| uid).min();
        let states = states.parse(table::group_user::Rows)?.into_iter();
        let restricted = states.filter(|(_, state)| state.is_banned || state.muted_until_ms > 0).map(|(key, _)| key);
        let keys = restricted.chain(invitations.keys(table::invitation::parse)?);
        let mut uids =
            Vec::from_iter(keys.map(|(_, uid)| uid).filter(|uid| next.as_ref().is_none_or(|end| uid <= end)));
        uids.sort_unstable();
        uids.dedup();
        uids.extend(request.viewer.uid().cloned());
        load_group(env, request.channel.clone(), uids, move |env, rows| build_page(env, &request, rows, next))
    })
}

/// The last user of `rows` is the viewer, unless that is the backend.
fn build_page(env: &CallEnv<'_>, request: &ReadModeration, rows: GroupRows, next: Option<Text>) -> StepResult {
    let GroupRows { record, links, mut users, .. } = rows;
    let record = record.ok_or(ErrorCode::ChannelNotFound)?;
    let mut page = ModerationPage { links, next, ..ModerationPage::default() };
    let viewer = request.viewer.uid().and_then(|_| users.pop());
    if let Some(viewer) = viewer.filter(|viewer| record.role_of(&viewer.uid) == Role::Member) {
        page = ModerationPage::default();
        users = vec![UserRows { invitation: None, state: GroupUser { is_banned: false, ..viewer.state }, ..viewer }];
    }
    let now_ms = env.ctx.steady_ms();
    for UserRows { uid, state, invitation, .. } in users {
        page.banned.extend(state.is_banned.then(|| uid.clone()));
        page.muted.extend((state.muted_until_ms > now_ms).then(|| (uid.clone(), state.muted_until_ms)));
        page.invited.extend(invitation.map(|invitation| (uid, invitation)));
    }
    respond(page)
}
