//! The part of a [`GroupCommand`] that needs feature level 2: it checks and changes the [admission](super::admission)
//! rows of the command's users, and stores the notice.

use super::admission::{BANS_MAX, GroupAdmission, GroupLink, GroupUser, INVITATION_LIFETIME_MS, Invitation, LINKS_MAX};
use super::groups::{GroupCommand, GroupOp, require};
use super::notices::Notice;
use crate::keys::{self, table};
use crate::lists::{ChannelRecord, ListEntryRow};
use crate::roles::Role;
use crate::rows::codec::message;
use crate::rows::{CorruptRow, RowFormat};
use crate::tables::attributes::decode;
use crate::tables::command::{Outcome, ReadRows, WrittenRow};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::error::ErrorCode;
use wukong_base::ids::SlotId;
use wukong_proto::{ReasonCode, Text};

/// The outcome if a concurrent change has invalidated the proposer's decision about consent. The caller may retry.
const CONFLICT: Outcome = Outcome::Refused(ReasonCode::RATE_LIMIT);

/// The fields of a [`GroupCommand`] from feature level 2.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdmissionParams {
    /// The time of the proposal on the steady clock, in Unix milliseconds.
    pub steady_ms: u64,
    /// The users of the operation whom its edit omits: those who are only invited, or whose ban or invitation ends.
    pub other_uids: Vec<Text>,
    /// The users of the edit whom the actor may add or make the owner without an invitation.
    pub consenting: Vec<Text>,
}

message!(AdmissionParams { 1 steady_ms, 2 other_uids, 3 consenting });

/// The rows of one user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct UserRows {
    state: GroupUser,
    invitation: Option<Invitation>,
    member: Option<ListEntryRow>,
}

/// The admission rows of one command, before and after its changes.
pub(super) struct GroupUsers<'a> {
    command: &'a GroupCommand,
    params: &'a AdmissionParams,
    /// The log index of the command.
    index: u64,
    stored: BTreeMap<&'a Text, UserRows>,
    users: BTreeMap<&'a Text, UserRows>,
    stored_group: GroupAdmission,
    group: GroupAdmission,
}

fn users_of<'a>(command: &'a GroupCommand, params: &'a AdmissionParams) -> BTreeSet<&'a Text> {
    command.edit.uids.iter().chain(&params.other_uids).chain(command.actor.uid()).collect()
}

impl<'a> GroupUsers<'a> {
    pub fn read_keys(slot: SlotId, command: &GroupCommand, params: &AdmissionParams) -> Vec<Bytes> {
        let group = &command.edit.channel;
        let keys_of = |uid: &Text| {
            [keys::group_user(slot, group, uid), keys::invitation(slot, group, uid), command.edit.entry_key(slot, uid)]
        };
        let user_keys = users_of(command, params).into_iter().flat_map(keys_of);
        [keys::group_admission(slot, group)].into_iter().chain(user_keys).collect()
    }

    /// Decodes the rows of [`Self::read_keys`], which are the last ones of `rows`, and removes them from `rows`.
    pub fn take(
        command: &'a GroupCommand,
        params: &'a AdmissionParams,
        index: u64,
        rows: &mut &ReadRows,
    ) -> Result<Self, CorruptRow> {
        let uids = users_of(command, params);
        let own = rows.split_off(rows.len().saturating_sub(1 + 3 * uids.len())..).ok_or(CorruptRow)?;
        let (group, user_rows) = own.split_first().ok_or(CorruptRow)?;
        let mut stored = BTreeMap::new();
        for (uid, [state, invitation, member]) in uids.into_iter().zip(user_rows.as_chunks().0) {
            stored.insert(
                uid,
                UserRows {
                    state: decode(state)?.unwrap_or_default(),
                    invitation: decode(invitation)?,
                    member: decode(member)?,
                },
            );
        }
        let group: GroupAdmission = decode(group)?.unwrap_or_default();
        Ok(Self { command, params, index, users: stored.clone(), stored, stored_group: group.clone(), group })
    }

    fn rows(&mut self, uid: &'a Text) -> &mut UserRows {
        self.users.entry(uid).or_default()
    }

    fn state(&mut self, uid: &'a Text) -> &mut GroupUser {
        &mut self.rows(uid).state
    }

    fn stored_state(&self, uid: &Text) -> GroupUser {
        self.stored.get(uid).map(|rows| rows.state).unwrap_or_default()
    }

    fn is_member(&self, uid: &Text) -> bool {
        self.stored.get(uid).is_some_and(|rows| rows.member.is_some())
    }

    /// Checks the operation, which the actor's role allows, and changes the rows and `record`, which was `stored`
    /// before the command. Returns the outcome if nothing changes.
    pub fn apply(&mut self, stored: Option<&ChannelRecord>, record: &mut ChannelRecord) -> Result<(), Outcome> {
        let GroupCommand { actor, op, edit, .. } = self.command;
        let AdmissionParams { steady_ms, other_uids, .. } = self.params;
        let is_muted = self.stored_state(actor.login_uid()).muted_until_ms > *steady_ms;
        if is_muted && !op.concerns_only_actor(actor, &self.command.uids()) {
            return Err(Outcome::Refused(ReasonCode::IN_BLACKLIST));
        }
        match op {
            GroupOp::Create(_) | GroupOp::Add => self.add(record)?,
            GroupOp::SetRole(Role::Owner) => self.offer_ownership(record)?,
            GroupOp::Accept { is_ownership } => self.accept(record, *is_ownership)?,
            GroupOp::Join { secret } => self.join(record, secret)?,
            GroupOp::Mute { seconds } => self.mute(record, *seconds)?,
            GroupOp::Remove | GroupOp::Ban => {
                for uid in &edit.uids {
                    self.rows(uid).invitation = None;
                    self.state(uid).has_left |= actor.is_user(uid);
                }
                if *op == GroupOp::Ban {
                    self.set_bans(&edit.uids, true)?;
                }
            }
            GroupOp::Unban => self.set_bans(other_uids, false)?,
            GroupOp::DropInvitation => {
                other_uids.iter().for_each(|uid| self.rows(uid).invitation = None);
                // An outsider must not be able to change the record, or to cause hints.
                require_change(self.users != self.stored)?;
            }
            GroupOp::CreateLink { secret, seconds, uses } => self.create_link(record, secret, *seconds, *uses)?,
            GroupOp::RevokeLink { secret } => self.group.links.retain(|link| link.secret != *secret),
            GroupOp::SetRole(_) | GroupOp::Update(_) | GroupOp::Disband => {}
        }
        // The proposer has checked the new owner, but a mute may have been applied since.
        let new_owner = record.owner().filter(|owner| stored.and_then(ChannelRecord::owner) != Some(owner));
        let is_usable = new_owner.is_none_or(|owner| self.stored_state(owner).muted_until_ms <= *steady_ms);
        require(is_usable, ErrorCode::MemberRestricted)
    }

    fn set_bans(&mut self, uids: &'a [Text], is_banned: bool) -> Result<(), Outcome> {
        let was_different = |uid: &&'a Text| core::mem::replace(&mut self.state(uid).is_banned, is_banned) != is_banned;
        let changed = uids.iter().filter(was_different).count() as u32;
        let bans = &mut self.group.bans;
        *bans = if is_banned { bans.saturating_add(changed) } else { bans.saturating_sub(changed) };
        let is_limited = is_banned && changed > 0 && !self.command.actor.is_backend();
        require(!is_limited || *bans <= BANS_MAX, ErrorCode::TooManyBans)
    }

    /// Returns the ID of the actor's grant in `record`, or `None` for the backend.
    fn grant(&self, record: &mut ChannelRecord, needs_ownership: bool) -> Option<u64> {
        Some(record.roles.as_mut()?.grant(self.command.actor.uid()?, needs_ownership, self.index))
    }

    fn invite(&mut self, record: &mut ChannelRecord, uid: &'a Text, is_ownership: bool) {
        let grant = self.grant(record, is_ownership).unwrap_or_default();
        let inviter = self.command.actor.login_uid().clone();
        let expires_ms = self.params.steady_ms.saturating_add(INVITATION_LIFETIME_MS);
        self.rows(uid).invitation = Some(Invitation { inviter, is_ownership, expires_ms, grant });
    }

    fn add(&mut self, record: &mut ChannelRecord) -> Result<(), Outcome> {
        let GroupCommand { actor, edit, .. } = self.command;
        let AdmissionParams { other_uids, consenting, .. } = self.params;
        for uid in edit.uids.iter().chain(other_uids) {
            if self.is_member(uid) {
                continue;
            }
            let state = self.stored_state(uid);
            require(!state.is_banned, ErrorCode::BannedFromGroup)?;
            if other_uids.contains(uid) {
                self.invite(record, uid, false);
            } else if actor.is_backend() || actor.is_user(uid) || (consenting.contains(uid) && !state.has_left) {
                self.rows(uid).invitation = None;
            } else {
                return Err(CONFLICT);
            }
        }
        Ok(())
    }

    /// `record` already has the transfer, if the edit names a user.
    fn offer_ownership(&mut self, record: &mut ChannelRecord) -> Result<(), Outcome> {
        let GroupCommand { actor, edit, .. } = self.command;
        let AdmissionParams { other_uids, consenting, .. } = self.params;
        for uid in &edit.uids {
            if !actor.is_backend() && !actor.is_user(uid) && !consenting.contains(uid) {
                return Err(CONFLICT);
            }
            self.rows(uid).invitation = None;
        }
        for uid in other_uids {
            if record.owner() != Some(uid) {
                require(self.is_member(uid), ErrorCode::MemberNotFound)?;
                self.invite(record, uid, true);
            }
        }
        Ok(())
    }

    fn accept(&mut self, record: &mut ChannelRecord, is_ownership: bool) -> Result<(), Outcome> {
        let uid = self.command.actor.login_uid();
        let is_member = self.is_member(uid);
        require_change(if is_ownership { record.owner() != Some(uid) } else { !is_member })?;
        let now_ms = self.params.steady_ms;
        let invitation = self.rows(uid).invitation.take().filter(|offer| offer.is_ownership == is_ownership);
        require(
            invitation.is_some_and(|offer| offer.is_valid(record, is_member, now_ms)),
            ErrorCode::InvitationNotFound,
        )?;
        if record.flags.ban {
            return Err(Outcome::Refused(ReasonCode::BAN));
        }
        self.state(uid).has_left = false;
        if is_ownership {
            record.roles.get_or_insert_default().assign(uid, Role::Owner).map_err(Outcome::Rejected)?;
        }
        Ok(())
    }

    fn join(&mut self, record: &ChannelRecord, secret: &Text) -> Result<(), Outcome> {
        let uid = self.command.actor.login_uid();
        require_change(!self.is_member(uid))?;
        let mut links = self.group.usable_links(record, self.params.steady_ms);
        let link = links.iter_mut().find(|link| link.secret == *secret);
        link.ok_or(Outcome::Rejected(ErrorCode::LinkNotFound))?.uses -= 1;
        require(!self.stored_state(uid).is_banned, ErrorCode::BannedFromGroup)?;
        if record.flags.ban {
            return Err(Outcome::Refused(ReasonCode::BAN));
        }
        self.group.links = links;
        self.rows(uid).invitation = None;
        self.state(uid).has_left = false;
        Ok(())
    }

    fn mute(&mut self, record: &mut ChannelRecord, seconds: u32) -> Result<(), Outcome> {
        let until_ms = if seconds == 0 { 0 } else { self.params.steady_ms.saturating_add(u64::from(seconds) * 1_000) };
        for uid in &self.command.edit.uids {
            require(self.is_member(uid), ErrorCode::MemberNotFound)?;
            self.state(uid).muted_until_ms = until_ms;
            self.rows(uid).member.iter_mut().for_each(|entry| entry.muted_until_ms = until_ms);
        }
        // With this flag, a replacement of the member list keeps the entries of the members who stay.
        record.floors.has_member_floors = true;
        Ok(())
    }

    fn create_link(
        &mut self,
        record: &mut ChannelRecord,
        secret: &Text,
        seconds: u32,
        uses: u32,
    ) -> Result<(), Outcome> {
        require(record.roles.is_some(), ErrorCode::RoleRequired)?;
        let now_ms = self.params.steady_ms;
        let mut links = self.group.usable_links(record, now_ms);
        require_change(links.iter().all(|link| link.secret != *secret))?;
        require(links.len() < LINKS_MAX, ErrorCode::TooManyLinks)?;
        let grant = self.grant(record, false);
        let expires_ms = now_ms.saturating_add(u64::from(seconds) * 1_000);
        links.push(GroupLink { secret: secret.clone(), grant, expires_ms, uses });
        self.group.links = links;
        Ok(())
    }

    /// Adds the changed rows and the notice to `written`, which has the writes of the command's edit.
    pub fn write(
        mut self,
        slot: SlotId,
        notice: Option<&Notice>,
        written: &mut Vec<WrittenRow>,
    ) -> Result<(), CorruptRow> {
        let edit = &self.command.edit;
        let group = &edit.channel;
        for (uid, rows) in &mut self.users {
            rows.state.is_in_notices |= notice.is_some_and(|notice| notice.users().any(|named| named == *uid));
        }
        written.extend(notice.map(|notice| table::pending_notice::put(slot, group, self.index, notice)));
        if self.group != self.stored_group {
            written.push(table::group_admission::put(slot, group, &self.group));
        }
        for ((uid, new), old) in self.users.iter().zip(self.stored.values()) {
            let muted_until_ms = new.state.muted_until_ms;
            if muted_until_ms > self.params.steady_ms && old.member.is_none() {
                // A member cannot end a mute by leaving and joining again.
                let key = edit.entry_key(slot, uid);
                for (_, row) in written.iter_mut().filter(|(written_key, _)| *written_key == key) {
                    *row = decode(row)?.map(|entry| ListEntryRow { muted_until_ms, ..entry }.to_bytes());
                }
            }
            if new.state != old.state {
                written.push((
                    keys::group_user(slot, group, uid),
                    (new.state != GroupUser::default()).then(|| new.state.to_bytes()),
                ));
            }
            if new.invitation != old.invitation {
                written.push((keys::invitation(slot, group, uid), new.invitation.as_ref().map(RowFormat::to_bytes)));
            }
            if new.member != old.member {
                written.push((edit.entry_key(slot, uid), new.member.as_ref().map(RowFormat::to_bytes)));
            }
        }
        Ok(())
    }
}

/// Ends a command that has nothing to do, such as a repeated one, with success.
const fn require_change(has_change: bool) -> Result<(), Outcome> {
    if has_change { Ok(()) } else { Err(Outcome::Done) }
}
