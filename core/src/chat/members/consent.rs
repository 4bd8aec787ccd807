//! Decides on the leader of a group's slot whom a user may add at once, and whom the user must invite (http-api 6.13).
//!
//! A call first checks the request against the group's rows, so that a user without the role writes nothing to the
//! slots of other users. The slot command checks it again.

use super::admission::{GroupRows, UserRows, load_group};
use super::groups::{Decision, change_members};
use super::limits;
use super::ownership::find_owner;
use crate::api::{ChangeGroup, Consent, ConsentSubject, GroupOp, Invitation, Invited, RequestConsent};
use crate::call::list_order::ListHold;
use crate::call::{CallEnv, StepResult, check_outcome, respond};
use crate::error::{ErrorCode, Refusal};
use crate::store::lists::{ChannelRecord, ListKind};
use crate::tables::members::groups::GroupQuota;
use crate::tables::users::contacts::ConsentCommand;
use crate::tables::{Command, table};
use alloc::vec;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

fn require(condition: bool, refusal: impl Into<Refusal>) -> Result<(), Refusal> {
    if condition { Ok(()) } else { Err(refusal.into()) }
}

fn require_capacity(record: &ChannelRecord, new_members: usize) -> Result<(), Refusal> {
    let count = record.list(ListKind::Members).count + new_members as u64;
    require(new_members == 0 || count <= limits::MEMBERS_MAX, ErrorCode::GroupFull)
}

/// Runs a user's [`GroupOp::Create`]. As everywhere in this module, the uids of `request` are sorted and distinct.
pub(super) fn create(env: &mut CallEnv<'_>, request: ChangeGroup) -> StepResult {
    load_group(env, request.channel.clone(), request.uids.clone(), move |env, GroupRows { record, users, .. }| {
        if record.is_some() {
            // The creator may have left since, and must not learn of the invitations that others have made.
            let is_own = |offer: &Invitation| !offer.is_ownership && request.actor.is_user(&offer.inviter);
            let invited = users.into_iter().filter(|user| user.invitation.as_ref().is_some_and(is_own));
            let invited = invited.map(|user| user.uid).collect();
            return change_members(env, request, Decision { other_uids: invited, ..Decision::default() });
        }
        let slot = env.slot_of(&request.channel.id);
        env.load(table::group_quota::get(slot, request.actor.login_uid())).while_leading(slot).then(
            move |env, quota| {
                require(GroupQuota::with_new_group(quota, env.ctx.now.wall.0).is_allowed(), ErrorCode::TooManyGroups)?;
                let others = users.into_iter().filter(|user| !request.actor.is_user(&user.uid));
                let subjects = others.map(|user| (user.uid, ConsentSubject::Membership(0))).collect();
                request_consent(env, request, subjects)
            },
        )
    })
}

/// Runs a user's [`GroupOp::Add`].
pub(super) fn add(env: &mut CallEnv<'_>, request: ChangeGroup) -> StepResult {
    let actor = request.actor.login_uid().clone();
    let uids = request.uids.iter().chain([&actor]).cloned().collect();
    load_group(env, request.channel.clone(), uids, move |env, GroupRows { record, mut users, .. }| {
        let record = record.unwrap_or_default();
        require(users.pop().is_some_and(|actor| actor.is_member), ErrorCode::ChannelNotAccessible)?;
        request.op.authorize(&actor, &request.uids, &record).or_else(|outcome| check_outcome(&outcome))?;
        require(!record.flags.disband, ErrorCode::ChannelDisbanded)?;
        users.retain(|user| !user.is_member);
        require(users.iter().all(|user| !user.state.is_banned), ErrorCode::BannedFromGroup)?;
        require_capacity(&record, users.len())?;
        let subject =
            |has_left| if has_left { ConsentSubject::Return } else { ConsentSubject::Membership(record.version) };
        let subjects = users.into_iter().map(|user| (user.uid, subject(user.state.has_left))).collect();
        request_consent(env, request, subjects)
    })
}

/// Runs the transfer of the ownership by the owner, to a member who can use it.
pub(super) fn offer_ownership(env: &mut CallEnv<'_>, request: ChangeGroup) -> StepResult {
    let subjects = vec![(request.uids[0].clone(), ConsentSubject::Ownership)];
    request_consent(env, request, subjects)
}

fn request_consent(env: &mut CallEnv<'_>, request: ChangeGroup, subjects: Vec<(Text, ConsentSubject)>) -> StepResult {
    let uids = Vec::from_iter(subjects.iter().map(|(uid, _)| uid.clone()));
    let requests = Vec::from_iter(subjects.into_iter().map(|(uid, subject)| {
        let inviter = request.actor.login_uid().clone();
        (env.slot_of(&uid), RequestConsent { uid, inviter, channel: request.channel.clone(), subject })
    }));
    env.call_at_leaders(requests, move |env, responses: Vec<Consent>| {
        let mut decision = Decision::default();
        for (uid, consent) in uids.into_iter().zip(responses) {
            match consent {
                Consent::Given => decision.consenting.push(uid),
                Consent::NeedsInvitation => decision.other_uids.push(uid),
            }
        }
        decision.hinted.clone_from(&decision.other_uids);
        change_members(env, request, decision)
    })
}

/// Runs a [`GroupOp::Accept`].
pub(super) fn accept(env: &mut CallEnv<'_>, request: ChangeGroup, is_ownership: bool) -> StepResult {
    load_group(env, request.channel.clone(), request.uids.clone(), move |env, GroupRows { record, mut users, .. }| {
        let record = record.unwrap_or_default();
        let UserRows { uid, is_member, invitation, .. } = users.pop().ok_or_else(|| env.unexpected_result())?;
        let is_repeated = if is_ownership { record.owner() == Some(&uid) } else { is_member };
        if is_repeated {
            return respond(Invited::default());
        }
        let invitation = invitation.filter(|offer| offer.is_ownership == is_ownership);
        let inviter = invitation.ok_or(ErrorCode::InvitationNotFound)?.inviter;
        require(!record.flags.ban, Refusal::Reason(ReasonCode::BAN))?;
        if !is_ownership {
            require_capacity(&record, 1)?;
            return add_contact(env, request, inviter);
        }
        find_owner(env, request.channel.clone(), vec![uid], move |env, owner: Result<Option<Text>, _>| {
            owner?.ok_or(ErrorCode::MemberRestricted)?;
            add_contact(env, request, inviter)
        })
    })
}

/// The contact is stored first, because a repeated request no longer finds the inviter once the user has joined.
fn add_contact(env: &mut CallEnv<'_>, request: ChangeGroup, inviter: Text) -> StepResult {
    let uid = request.actor.login_uid().clone();
    let slot = env.slot_of(&uid);
    let stored = env.propose_at_leader(slot, Command::Consent(ConsentCommand::Accept { uid, inviter }));
    stored.holding_list(ListHold::UntilDeadline).then(move |env, _| {
        let hinted = request.uids.clone();
        change_members(env, request, Decision { hinted, ..Decision::default() })
    })
}

/// Runs a [`GroupOp::Ban`] or a [`GroupOp::DropInvitation`]. They may name any user, but only the affected ones get a
/// hint.
pub(super) fn exclude(env: &mut CallEnv<'_>, request: ChangeGroup) -> StepResult {
    load_group(env, request.channel.clone(), request.uids.clone(), move |env, GroupRows { users, .. }| {
        let is_ban = request.op == GroupOp::Ban;
        let affected = users.into_iter().filter(|user| if is_ban { user.is_member } else { user.invitation.is_some() });
        let hinted = affected.map(|user| user.uid).collect();
        let other_uids = if is_ban { Vec::new() } else { request.uids.clone() };
        change_members(env, request, Decision { other_uids, hinted, ..Decision::default() })
    })
}
