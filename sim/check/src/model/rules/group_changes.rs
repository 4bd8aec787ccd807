//! The effect of each operation on a group, once the actor's role is checked (docs/guide/groups.md).

use super::consent::ConsentRequest;
use super::lists::Admission;
use super::{Result, require};
use crate::model::execution::Model;
use crate::model::state::{AcceptedInviters, Channel, Link};
use wukong_api::api::{GroupOp, Role};
use wukong_api::error::ErrorCode;
use wukong_api::ids::ChannelKey;
use wukong_proto::notices::{Notice, NoticeAction};
use wukong_proto::{Actor, ReasonCode, Text};

/// One change of a group.
pub(super) struct GroupChange<'a> {
    pub m: &'a Model<'a>,
    pub actor: &'a Actor,
    pub key: &'a ChannelKey,
    /// The users of the request, in ascending order.
    pub uids: &'a [&'a Text],
    /// Whether a user needs consent, and the change stores a notice.
    pub is_at_level_2: bool,
    /// The value for [`ConsentRequest::reported`].
    pub invited: Option<&'a [Text]>,
}

fn set_role(group: &mut Channel, uid: &Text, role: Role) -> Result {
    require(group.members.contains_key(uid), ErrorCode::MemberNotFound)?;
    if group.role_of(uid) == role {
        return Ok(());
    }
    let keeps_owner = group.holders.first().is_some_and(|owner| owner != uid);
    require(role == Role::Owner || keeps_owner, ErrorCode::OwnerMustTransfer)?;
    group.holders.retain(|holder| holder != uid);
    match role {
        Role::Member => {}
        Role::Owner => group.holders.insert(0, uid.clone()),
        Role::Admin => group.holders.push(uid.clone()),
    }
    group.end_offers_without_role();
    Ok(require(group.holders.len() <= 21, ErrorCode::TooManyAdmins)?)
}

impl GroupChange<'_> {
    fn consent_request(&self, is_ownership: bool) -> Option<ConsentRequest<'_>> {
        let inviter = self.actor.uid().filter(|_| self.is_at_level_2)?;
        Some(ConsentRequest { inviter, key: self.key, is_ownership, reported: self.invited })
    }

    /// Makes `uids` members. A mute continues.
    fn admit(&self, group: &mut Channel, uids: &[&Text], admission: Admission) -> Result {
        let count = group.members.len() + uids.len();
        require(self.actor.is_backend() || uids.is_empty() || count <= 500, ErrorCode::GroupFull)?;
        self.m.add_members(self.key, group, uids, admission);
        group.offers.retain(|uid, _| !uids.contains(&uid));
        Ok(())
    }

    pub fn add(&self, group: &mut Channel, admission: Admission) -> Result {
        let new = Vec::from_iter(self.uids.iter().copied().filter(|uid| !group.members.contains_key(*uid)));
        let is_banned = |uid: &&Text| group.users.get(*uid).is_some_and(|user| user.is_banned);
        require(!new.iter().any(is_banned), ErrorCode::BannedFromGroup)?;
        let Some(request) = self.consent_request(false) else { return self.admit(group, &new, admission) };
        require(new.is_empty() || group.members.len() + new.len() <= 500 || self.m.either(), ErrorCode::GroupFull)?;
        let (own, others): (Vec<_>, Vec<_>) = new.into_iter().partition(|uid| self.actor.is_user(uid));
        let consenting = request.run(self.m, group, &others)?;
        self.admit(group, &[own, consenting.clone()].concat(), admission)?;
        for uid in consenting.into_iter().filter(|uid| request.is_unsolicited(self.m, uid)) {
            group.members.entry(uid.clone()).and_modify(|member| member.unsolicited_by = Some(request.inviter.clone()));
        }
        Ok(())
    }

    pub fn remove(&self, group: &mut Channel, is_ban: bool) -> Result {
        let members = Vec::from_iter(self.uids.iter().copied().filter(|uid| group.members.contains_key(*uid)));
        require(is_ban || self.actor.is_backend() || members.len() == self.uids.len(), ErrorCode::MemberNotFound)?;
        self.m.remove_members(self.key, group, if is_ban { &members } else { self.uids });
        for &uid in self.uids.iter().filter(|_| self.is_at_level_2) {
            group.offers.remove(uid);
            if is_ban || self.actor.is_user(uid) {
                let user = group.users.entry(uid.clone()).or_default();
                user.is_banned |= is_ban;
                user.has_left |= !is_ban;
            }
        }
        Ok(())
    }

    pub fn set_role(&self, group: &mut Channel, role: Role) -> Result {
        let uid = self.uids[0];
        require(group.members.contains_key(uid), ErrorCode::MemberNotFound)?;
        if let Some(request) = self.consent_request(true).filter(|_| role == Role::Owner && !self.actor.is_user(uid))
            && request.run(self.m, group, self.uids)?.is_empty()
        {
            return Ok(());
        }
        if role == Role::Owner {
            group.offers.remove(uid);
        }
        set_role(group, uid, role)
    }

    pub fn mute(&self, group: &mut Channel, seconds: u32) -> Result {
        for &uid in self.uids {
            require(group.members.contains_key(uid), ErrorCode::MemberNotFound)?;
            group.users.entry(uid.clone()).or_default().muted_until = self.m.deadline(seconds);
        }
        Ok(())
    }

    pub fn accept(&self, group: &mut Channel, is_ownership: bool, admission: Admission) -> Result {
        let uid = self.uids[0];
        if if is_ownership { group.holders.first() == Some(uid) } else { group.members.contains_key(uid) } {
            return Ok(());
        }
        let offer = self.m.valid_offer(group, uid).filter(|offer| offer.is_ownership == is_ownership);
        let inviter = offer.ok_or(ErrorCode::InvitationNotFound)?.inviter.clone();
        require(!group.flags.ban, ReasonCode::BAN)?;
        // A concurrent invitation can replace the one whose inviter has become a contact.
        let is_replaced =
            |m: &Model<'_>| m.get::<Channel>(self.key).offers.get(uid).is_some_and(|o| o.inviter != inviter);
        if !self.m.could(is_replaced) {
            self.m.update(uid, move |accepted: &mut AcceptedInviters| _ = accepted.0.insert(inviter.clone()));
        }
        group.users.entry(uid.clone()).and_modify(|user| user.has_left = false);
        if !is_ownership {
            return self.admit(group, self.uids, admission);
        }
        require(self.m.can_own(uid, self.key), ErrorCode::MemberRestricted)?;
        group.offers.remove(uid);
        set_role(group, uid, Role::Owner)
    }

    pub fn join(&self, group: &mut Channel, secret: &Text, admission: Admission) -> Result {
        let uid = self.uids[0];
        if group.members.contains_key(uid) {
            return Ok(());
        }
        group.links = self.m.usable_links(group);
        group.links.iter_mut().find(|link| link.secret == *secret).ok_or(ErrorCode::LinkNotFound)?.uses -= 1;
        require(!group.users.get(uid).is_some_and(|user| user.is_banned), ErrorCode::BannedFromGroup)?;
        require(!group.flags.ban, ReasonCode::BAN)?;
        group.users.entry(uid.clone()).and_modify(|user| user.has_left = false);
        self.admit(group, self.uids, admission)
    }

    pub fn create_link(&self, group: &mut Channel, secret: &Text, seconds: u32, uses: u32) -> Result {
        require(!group.holders.is_empty(), ErrorCode::RoleRequired)?;
        let links = self.m.usable_links(group);
        if links.iter().all(|link| link.secret != *secret) {
            require(links.len() < 20, ErrorCode::TooManyLinks)?;
            let creator = self.actor.uid().cloned();
            let link = Link { secret: secret.clone(), creator, expires: self.m.deadline(seconds), uses };
            group.links = [links, vec![link]].concat();
        }
        Ok(())
    }

    /// Appends the notice for the difference between `old` and `new`, if the actor is a user.
    pub fn report(&self, op: &GroupOp, old: &Channel, new: &Channel) {
        let Some(actor) = self.actor.uid().filter(|_| self.is_at_level_2) else { return };
        let only_in = |a: &Channel, b: &Channel| {
            Vec::from_iter(a.members.keys().filter(|uid| !b.members.contains_key(*uid)).cloned())
        };
        let mut added = only_in(new, old);
        let removed = only_in(old, new);
        let has_joined = added.extract_if(.., |uid| *uid == *actor).count() > 0;
        let named = || self.uids.iter().copied().cloned().collect();
        let mut name = Text::EMPTY;
        let (action, uids) = match op {
            GroupOp::Create(_) => (NoticeAction::Created, added),
            _ if has_joined => (NoticeAction::Joined, added),
            _ if !added.is_empty() => (NoticeAction::Added, added),
            _ if removed == [actor.clone()] => (NoticeAction::Left, added),
            _ if !removed.is_empty() => (NoticeAction::Removed, removed),
            _ if old.flags.disband != new.flags.disband => (NoticeAction::Disbanded, added),
            _ if old.profile.name != new.profile.name => {
                name = new.profile.name.clone();
                (NoticeAction::Renamed, added)
            }
            _ if old.holders == new.holders => return,
            GroupOp::SetRole(Role::Member) => (NoticeAction::MadeMember, named()),
            GroupOp::SetRole(Role::Admin) => (NoticeAction::MadeAdmin, named()),
            _ => (NoticeAction::MadeOwner, named()),
        };
        self.m.append_notice(self.key, &Notice { action, actor: actor.clone(), uids, name });
    }
}
