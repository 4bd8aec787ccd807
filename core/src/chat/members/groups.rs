//! API calls for groups with roles, and for blocking (http-api 6.12). The slot command checks the roles.

use super::list_writer::{ListWriter, edit_command};
use super::notices::await_notice;
use super::ownership::{find_owner, is_denied};
use super::reads::read_page;
use super::{consent, finish_list_change, limits};
use crate::api::{
    ApiResponse, BlockUsers, ChangeGroup, ChargeStoredBytes, CreateGroup, CreatedGroup, GroupOp, GroupPatch, Invited,
    MemberPage, ReadList, ReadMembers, Role,
};
use crate::call::authorize::require_lookup_ok;
use crate::call::list_order::{ListHold, deny_list_change, member_change};
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, respond, wait};
use crate::channel::{hint_channel, hint_users};
use crate::config::HistoryVisibility;
use crate::error::{ErrorCode, IdError, Refusal};
use crate::ids::{ChannelKey, FeedKind, channel, kind};
use crate::rate_limit::{has_byte_budget, stored_size};
use crate::shard_msg::{ContactMetadata, Invalidation, ReadKind};
use crate::store::access::{Action, Contact};
use crate::store::lists::{ChannelRecord, ListKind};
use crate::tables::members::ListEdit;
use crate::tables::members::group_users::AdmissionParams;
use crate::tables::members::groups::{GroupCommand, group_key};
use crate::tables::{Command, table};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::hints::Hint;
use wukong_proto::{Actor, ReasonCode, Text, Uid};

/// The results of the reads that precede the command of a [`ChangeGroup`].
#[derive(Clone, Debug, Default)]
pub(super) struct Decision {
    /// The value for [`AdmissionParams::other_uids`].
    pub other_uids: Vec<Text>,
    /// The value for [`AdmissionParams::consenting`].
    pub consenting: Vec<Text>,
    /// The users who get a hint even if they are not members.
    pub hinted: Vec<Text>,
    /// The value for [`GroupCommand::last_seq`].
    pub last_seq: u64,
}

/// Sends `hint` to the members of a group, and to the users who were just `removed` from it.
pub(super) fn hint_group(env: &mut CallEnv<'_>, channel: &ChannelKey, removed: &[Text], hint: &Hint) {
    if env.slots.leads(env.slot_of(&channel.id)) {
        hint_channel(env.ctx, channel, &[], hint);
    }
    hint_users(env.ctx, channel, removed, hint);
}

impl Execute for BlockUsers {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let count_max = Self::BLOCKED_MAX.into();
        let build = move |env: &CallEnv<'_>, edit| edit_command(env, ListEdit { count_max, ..edit });
        let writer = ListWriter::atomic(deny_list_change(&self));
        writer.run(env, build, |env, writer| finish_list_change(env, writer, Vec::new()))
    }
}

impl Execute for CreateGroup {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { owner, request_id, mut uids, patch } = self;
        let channel = group_key(&owner, &request_id, env.ctx.config.slots);
        uids.push(owner.clone());
        let actor = Actor::User(Uid::new(owner).ok_or(IdError::MalformedUid)?);
        ChangeGroup { actor, channel, op: GroupOp::Create(patch), uids }.start(env)
    }
}

impl Execute for ChangeGroup {
    /// An invitation or a new name reaches other users like a message, so the rules for messages apply.
    fn start(mut self, env: &mut CallEnv<'_>) -> StepResult {
        self.uids.sort_unstable();
        self.uids.dedup();
        let mut pending = 0;
        if let Some(actor) = self.actor.uid()
            && matches!(self.op, GroupOp::Create(_) | GroupOp::Add | GroupOp::Update(_) | GroupOp::Join { .. })
        {
            if kind::is_visitor(actor) {
                return Err(Refusal::Reason(ReasonCode::NOT_ALLOW_SEND));
            }
            for uid in self.uids.iter().filter(|uid| *uid != actor) {
                if !env.ctx.is_system_uid(uid) {
                    env.check_contact(uid, actor, false);
                    pending += 1;
                }
            }
            if !env.ctx.is_system_uid(actor) {
                let new_chats = pending + usize::from(matches!(self.op, GroupOp::Join { .. }));
                env.check_inviter(actor, u8::try_from(new_chats).unwrap_or(u8::MAX));
                pending += 1;
            }
        }
        // A role names the user as responsible for the group, so a block prevents it.
        if let (Some(actor), GroupOp::SetRole(Role::Owner | Role::Admin), [uid]) =
            (self.actor.uid(), &self.op, &self.uids[..])
            && uid != actor
        {
            env.check_contact(uid, actor, false);
            return wait::CONTACT.holding_list(ListHold::UntilDeadline).then(move |env, (_, found)| {
                require_lookup_ok(&found)?;
                if found.denied { Err(ErrorCode::UserNotReachable.into()) } else { charge_notice(env, self) }
            });
        }
        change_after_lookups(env, self, pending)
    }
}

fn change_after_lookups(env: &mut CallEnv<'_>, request: ChangeGroup, pending: usize) -> StepResult {
    if pending == 0 {
        return charge_notice(env, request);
    }
    wait::CONTACT.holding_list(ListHold::UntilDeadline).then(move |env, (_, found)| {
        let is_reachable = accepts_messages(env, found)?;
        match found.ban_reason() {
            _ if found.is_rate_limited => Err(ErrorCode::TooManyInvitations.into()),
            Some(reason) if found.is_ban_check => Err(Refusal::Reason(reason)),
            _ if !found.is_ban_check && (found.ban || !is_reachable) => Err(ErrorCode::UserNotReachable.into()),
            _ => change_after_lookups(env, request, pending - 1),
        }
    })
}

/// Charges the notice to the actor's budget of stored bytes. A user can always leave, moderate and disband, because
/// these changes only undo others.
fn charge_notice(env: &mut CallEnv<'_>, request: ChangeGroup) -> StepResult {
    let is_charged = matches!(
        request.op,
        GroupOp::Create(_)
            | GroupOp::Add
            | GroupOp::Update(_)
            | GroupOp::Join { .. }
            | GroupOp::SetRole(Role::Owner | Role::Admin)
    );
    let actor = env.sending_actor(request.actor.clone());
    let Some(uid) = actor.uid().filter(|_| is_charged && has_byte_budget(env.ctx)).cloned() else {
        return change_unless_denied(env, request);
    };
    let user_bytes: usize = request.uids.iter().map(|uid| limits::NOTICE_BYTES_PER_UID_BYTE * uid.len()).sum();
    let bytes = stored_size(limits::NOTICE_BYTES + user_bytes);
    let charged = env.call_at_leader(env.slot_of(&uid), ChargeStoredBytes { uid, bytes });
    charged.holding_list(ListHold::UntilDeadline).then(move |env, ()| change_unless_denied(env, request))
}

/// A muted admin or owner may only leave.
fn change_unless_denied(env: &mut CallEnv<'_>, request: ChangeGroup) -> StepResult {
    let needs_no_role = request.op.concerns_only_actor(&request.actor, &request.uids);
    if needs_no_role || request.actor.is_backend() || matches!(request.op, GroupOp::Create(_)) {
        return prepare_change(env, request);
    }
    env.led_slot_of(&request.channel.id)?;
    is_denied(env, request.channel.clone(), request.actor.login_uid().clone(), move |env, is_muted: Result<bool, _>| {
        if is_muted? { Err(Refusal::Reason(ReasonCode::IN_BLACKLIST)) } else { prepare_change(env, request) }
    })
}

/// Does the reads that only some operations need.
fn prepare_change(env: &mut CallEnv<'_>, request: ChangeGroup) -> StepResult {
    let is_user_at_level_2 = !request.actor.is_backend() && env.ctx.feature_level() >= 2;
    match request.op {
        GroupOp::SetRole(Role::Owner) => check_new_owner(env, request),
        GroupOp::Create(_) if is_user_at_level_2 => consent::create(env, request),
        GroupOp::Add if is_user_at_level_2 => consent::add(env, request),
        GroupOp::Accept { is_ownership } => consent::accept(env, request, is_ownership),
        GroupOp::Ban | GroupOp::DropInvitation => consent::exclude(env, request),
        GroupOp::Unban => {
            let other_uids = request.uids.clone();
            change_members(env, request, Decision { other_uids, ..Decision::default() })
        }
        GroupOp::Remove => {
            let hinted = request.uids.clone();
            change_members(env, request, Decision { hinted, ..Decision::default() })
        }
        GroupOp::Update(GroupPatch { history: Some(HistoryVisibility::All), .. }) if is_user_at_level_2 => {
            let end = env.read_end(request.channel.clone()).holding_list(ListHold::UntilDeadline);
            end.then(move |env, end| {
                change_members(env, request, Decision { last_seq: end.last, ..Decision::default() })
            })
        }
        _ => change_members(env, request, Decision::default()),
    }
}

/// Rejects a transfer to a banned or muted member. Only the owner and the backend may learn of that.
fn check_new_owner(env: &mut CallEnv<'_>, request: ChangeGroup) -> StepResult {
    let slot = env.led_slot_of(&request.channel.id)?;
    let record = env.load(table::record::get(slot, &request.channel)).while_leading(slot);
    record.holding_list(ListHold::UntilDeadline).then(move |env, record| {
        let owner = record.as_ref().and_then(ChannelRecord::owner);
        let may_transfer = request.actor.uid().is_none_or(|actor| owner == Some(actor));
        if !may_transfer || owner == request.uids.first() {
            return change_members(env, request, Decision::default());
        }
        let generation = record.unwrap_or_default().list(ListKind::Members).generation;
        // A replacement of the list waits for this call, so the generation stays current.
        let entry = env.load(table::members::get(slot, &request.channel, generation, &request.uids[0]));
        entry.holding_list(ListHold::UntilDeadline).then(move |env, entry| match entry {
            Some(_) => transfer_if_unrestricted(env, request),
            None => change_members(env, request, Decision::default()),
        })
    })
}

fn transfer_if_unrestricted(env: &mut CallEnv<'_>, request: ChangeGroup) -> StepResult {
    find_owner(env, request.channel.clone(), request.uids.clone(), move |env, owner: Result<Option<Text>, _>| {
        match owner? {
            Some(_) if !request.actor.is_backend() && env.ctx.feature_level() >= 2 => {
                consent::offer_ownership(env, request)
            }
            Some(_) => change_members(env, request, Decision::default()),
            None if env.ctx.feature_level() >= 2 => Err(ErrorCode::MemberRestricted.into()),
            None => Err(ErrorCode::UserNotReachable.into()),
        }
    })
}

/// Proposes the command, and ends the call once the membership rows and the notice show the change.
pub(super) fn change_members(env: &mut CallEnv<'_>, mut request: ChangeGroup, decision: Decision) -> StepResult {
    let Decision { other_uids, consenting, hinted, last_seq } = decision;
    request.uids.retain(|uid| !other_uids.contains(uid));
    let writer = ListWriter::atomic(member_change(&request));
    let response = match request.op {
        GroupOp::Create(_) => CreatedGroup { channel: request.channel.clone(), invited: other_uids.clone() }.into(),
        GroupOp::Add | GroupOp::SetRole(_) => Invited(other_uids.clone()).into(),
        _ => ApiResponse::Done,
    };
    let count_max = if request.actor.is_backend() { 0 } else { limits::MEMBERS_MAX };
    let ChangeGroup { actor, op, .. } = request.clone();
    let build = move |env: &CallEnv<'_>, edit: ListEdit| {
        let steady_ms = env.ctx.steady_ms();
        let hooks = env.ctx.config.hooks.update_params(FeedKind::Members, &edit.channel, steady_ms);
        let edit = ListEdit { count_max, ..edit };
        let is_joined_default = last_seq > 0 && env.ctx.config.access.history == HistoryVisibility::Joined;
        let params = AdmissionParams { steady_ms, other_uids: other_uids.clone(), consenting: consenting.clone() };
        let admission = (env.ctx.feature_level() >= 2).then_some(params);
        let actor = actor.clone();
        let op = op.clone();
        Command::Group(Box::new(GroupCommand { actor, op, edit, hooks, last_seq, is_joined_default, admission }))
    };
    writer.run(env, build, move |env, writer| {
        // A repeated request sends no hint, because its user may no longer be a member.
        let Some(index) = writer.last_index() else { return respond(response) };
        writer.await_outbox(env, move |env, _| {
            let channel = request.channel.clone();
            let may_have_notice = !request.actor.is_backend() && env.ctx.feature_level() >= 2;
            let finish = move |env: &mut CallEnv<'_>, ()| finish_group_change(env, &request, &hinted, response);
            if may_have_notice { await_notice(env, &channel, index, finish) } else { finish(env, ()) }
        })
    })
}

/// Sends the hints, and ends the call once no former leader uses the previous record.
fn finish_group_change(
    env: &mut CallEnv<'_>,
    ChangeGroup { channel, op, uids, .. }: &ChangeGroup,
    hinted: &[Text],
    response: ApiResponse,
) -> StepResult {
    match op {
        GroupOp::Update(_) | GroupOp::Disband => hint_group(env, channel, &[], &Hint::ChannelUpdated),
        GroupOp::Remove | GroupOp::Ban => hint_group(env, channel, hinted, &Hint::MembersChanged),
        _ => {
            hint_users(env.ctx, channel, hinted, &Hint::InvitationsChanged);
            if !uids.is_empty() {
                hint_group(env, channel, &[], &Hint::MembersChanged);
            }
        }
    }
    env.invalidate(env.slot_of(&channel.id), &Invalidation::FormerLeader, response)
}

/// Runs `next` unless the user, whose slot this shard leads, has a send ban.
pub(crate) fn require_no_send_ban(env: &mut CallEnv<'_>, uid: &Text, next: impl Step<()>) -> StepResult {
    let slot = env.led_slot_of(uid)?;
    env.load(table::record::get(slot, &channel::person_key(uid))).while_leading(slot).then(move |env, record| {
        let is_banned = record.is_some_and(|record| record.flags.send_ban);
        if is_banned { Err(Refusal::Reason(ReasonCode::SEND_BAN)) } else { next(env, ()) }
    })
}

/// Returns whether the recipient of a contact check accepts direct messages from its sender.
pub(super) fn accepts_messages(env: &CallEnv<'_>, found: ContactMetadata) -> Result<bool, Refusal> {
    require_lookup_ok(&found)?;
    match found.contact() {
        Contact::SystemAccount | Contact::Allowed => Ok(true),
        Contact::Unlisted => Ok(!env.ctx.config.person_whitelist),
        Contact::NotAllowed | Contact::Denied => Ok(false),
    }
}

/// Runs `next` if `viewer` is a member of the group, or the backend.
pub(super) fn require_member(
    env: &mut CallEnv<'_>,
    viewer: Actor,
    channel: ChannelKey,
    next: impl Step<()>,
) -> StepResult {
    if viewer.is_backend() {
        return next(env, ());
    }
    env.read(env.job_for(Action::KeepConversation, 0, channel, &viewer, ReadKind::END)).then(move |env, read| {
        if read.is_outsider() {
            return Err(ErrorCode::ChannelNotAccessible.into());
        }
        next(env, ())
    })
}

impl Execute for ReadMembers {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { viewer, channel, after, limit } = self;
        require_member(env, viewer, channel.clone(), move |env, ()| {
            let request = ReadList { channel, list: ListKind::Members, after, limit };
            read_page(env, request, |record, list| respond(MemberPage { record, list }))
        })
    }
}
