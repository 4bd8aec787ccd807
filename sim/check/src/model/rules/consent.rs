//! Consent, invitations, links, bans, mutes and notices (docs/guide/consent.md).

use super::{Failure, Reply, Result, Rule, ensure, expect, require};
use crate::clock::SEC;
use crate::generator::USERS;
use crate::history::requests::RequestCall;
use crate::model::execution::Model;
use crate::model::state::{AcceptedInviters, Channel, Conversation, Deadline, Link, Log, Offer};
use std::collections::BTreeSet;
use wukong_api::api::{
    ApiRequest, ApiResponse, GroupOp, GroupPreview, ListInvitations, PreviewGroup, ReadModeration, RequestConsent, Role,
};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::ChannelKey;
use wukong_api::tables::members::groups::group_key;
use wukong_proto::Text;
use wukong_proto::notices::Notice;

/// Lifetime of an invitation in seconds.
const INVITATION_LIFETIME: u32 = 30 * 86_400;

/// A user's request for the consent of other users.
pub(super) struct ConsentRequest<'a> {
    pub inviter: &'a Text,
    pub key: &'a ChannelKey,
    pub is_ownership: bool,
    /// The users whom the response reports as invited, if the call has succeeded.
    pub reported: Option<&'a [Text]>,
}

impl Model<'_> {
    /// Returns the time `seconds` after the call.
    pub(super) fn deadline(&self, seconds: u32) -> Deadline {
        let (earliest, latest) = self.call().wall_ms;
        let duration_ms = u64::from(seconds) * 1_000;
        (seconds > 0).then(|| (earliest.saturating_add(duration_ms), latest.saturating_add(duration_ms)))
    }

    /// Returns whether `deadline` is still ahead. After a clock jump, both results are possible.
    pub(super) fn is_before(&self, deadline: Deadline) -> bool {
        let is_unknown = || self.context.call.is_none() || self.h.has_clock_jump(self.context.window.1);
        deadline.is_some_and(|bounds| if is_unknown() { self.either() } else { !self.has_passed(bounds) })
    }

    /// Returns whether `uid` has a mute in `group`, or is on its deny list.
    pub(super) fn is_muted(&self, group: &Channel, uid: &Text) -> bool {
        group.denied.contains(uid) || self.is_before(group.users.get(uid).and_then(|user| user.muted_until))
    }

    /// Returns whether `other` is a contact of `uid`. An acceptance that fails late can still have made one.
    pub(super) fn is_contact(&self, uid: &Text, other: &Text) -> bool {
        let may_have_accepted = |call: &RequestCall| {
            let ApiRequest::ChangeGroup(change) = &call.request else { return false };
            let was_invited = |m: &Model<'_>| {
                m.get::<Channel>(&change.channel).offers.get(uid).is_some_and(|offer| offer.inviter == *other)
            };
            matches!(change.op, GroupOp::Accept { .. })
                && change.actor.is_user(uid)
                && (call.response != Some(ApiResponse::Done) || self.context.window.0 <= call.ended)
                && self.possible((call.started, call.ended), was_invited).contains(&true)
        };
        self.get::<AcceptedInviters>(uid).0.contains(other)
            || self.has_written_to(uid, other)
            || (self.earlier_calls().any(may_have_accepted) && self.either())
    }

    fn earlier_calls(&self) -> impl Iterator<Item = &RequestCall> {
        self.h.requests.calls.iter().take_while(|call| call.started <= self.context.window.1)
    }

    /// Returns each group to which a user has tried to add or invite `uid`, with that user.
    fn attempts(&self, uid: &Text) -> BTreeSet<(ChannelKey, &Text)> {
        let attempts = self.earlier_calls().filter_map(|call| match &call.request {
            ApiRequest::CreateGroup(create) if create.uids.contains(uid) && create.owner.len() <= 120 => {
                Some((group_key(&create.owner, &create.request_id, self.h.slots), &create.owner))
            }
            ApiRequest::ChangeGroup(change) if matches!(change.op, GroupOp::Add | GroupOp::SetRole(Role::Owner)) => {
                change.actor.uid().filter(|_| change.uids.contains(uid)).map(|actor| (change.channel.clone(), actor))
            }
            _ => None,
        });
        attempts.collect()
    }

    /// Returns the invitation of `uid` if that user can accept it.
    pub(super) fn valid_offer<'a>(&self, group: &'a Channel, uid: &Text) -> Option<&'a Offer> {
        group.offers.get(uid).filter(|offer| {
            let is_needed = group.members.contains_key(uid) == offer.is_ownership;
            is_needed && !group.flags.disband && self.is_before(offer.expires)
        })
    }

    /// Returns the links with which users can join.
    pub(super) fn usable_links(&self, group: &Channel) -> Vec<Link> {
        let is_open = !group.holders.is_empty() && !group.flags.disband;
        let links = group.links.iter().filter(|link| is_open && link.uses > 0);
        links.filter(|link| self.is_before(link.expires)).cloned().collect()
    }

    /// Appends the message of `notice` to the log, after those of earlier changes.
    pub(super) fn append_notice(&self, key: &ChannelKey, notice: &Notice) {
        let stored = self.h.requests.stored.get(key).into_iter().flat_map(|log| log.values().flatten());
        let copies = Log::from_iter(stored.filter(|stored| stored.record.notice().as_ref() == Some(notice)).cloned());
        // A seq can have copies from several leaders, of which only one is committed.
        let has_rivals = copies.windows(2).any(|pair| pair[0].record.seq == pair[1].record.seq);
        let skipped = if has_rivals { self.choose(3) } else { 0 };
        self.try_update_eventually(key, move |log: &Log| {
            let last_index = log.iter().rev().find_map(|stored| stored.record.notice_index());
            let next = copies.iter().filter(|copy| copy.record.seq == log.len() as u64 + 1).take(skipped + 1).last()?;
            let is_valid = next.record.notice_index() > last_index && next.record.is_silent;
            is_valid.then(|| [&log[..], std::slice::from_ref(next)].concat())
        });
    }
}

impl ConsentRequest<'_> {
    /// Returns the other groups to which the inviter has tried to add or invite `uid`.
    fn other_groups(&self, m: &Model<'_>, uid: &Text) -> Vec<ChannelKey> {
        let own = m.attempts(uid).into_iter().filter(|(key, inviter)| key != self.key && *inviter == self.inviter);
        own.map(|(key, _)| key).collect()
    }

    /// Returns whether the change may take effect at once for `uid`, and whether it may become an invitation.
    fn options(&self, m: &Model<'_>, uid: &Text) -> (bool, bool) {
        let other_groups = self.other_groups(m, uid);
        let is_in_list = |m: &Model<'_>, key: &ChannelKey| {
            let by = m.get::<Channel>(key).members.get(uid).and_then(|member| member.unsolicited_by.clone());
            by.as_ref() == Some(self.inviter) && m.get::<Conversation>((uid, key)).is_live == Some(true)
        };
        let has_group = other_groups.iter().any(|key| !m.could(|m| !is_in_list(m, key)));
        let results = m.possible(m.context.window, |m| match () {
            () if m.is_system_account(uid) => (true, false),
            () if m.privacy(uid).requires_invitations => (false, true),
            () if m.is_contact(uid, self.inviter) => (true, false),
            () if self.is_ownership => (false, true),
            () => (!has_group, !other_groups.is_empty()),
        });
        let has_left = |m: &Model<'_>| m.get::<Channel>(self.key).users.get(uid).is_some_and(|user| user.has_left);
        let may_have_left = !self.is_ownership && m.could(has_left);
        (
            results.iter().any(|(is_direct, _)| *is_direct),
            may_have_left || results.iter().any(|(_, is_invited)| *is_invited),
        )
    }

    /// Rejects the request as the server has, if the user whom its error names can be the cause.
    fn check_recipients(&self, m: &Model<'_>, uids: &[&Text]) -> Result {
        if let Some(ApiResponse::Refused(refusal @ Refusal::CodedForUser(code, uid))) = &m.call().response {
            let is_cause = match code {
                ErrorCode::UserNotFound => m.could(|m| !m.is_known(uid)),
                _ => self.options(m, uid).1 && (self.other_groups(m, uid).len() >= 5 || m.attempts(uid).len() > 100),
            };
            require(!is_cause || !uids.contains(&uid), refusal.clone())?;
        }
        let unknown = uids.iter().find(|uid| m.h.directory && !m.could(|m| m.is_known(uid)));
        unknown.map_or(Ok(()), |uid| Err(Refusal::CodedForUser(ErrorCode::UserNotFound, (*uid).clone()).into()))
    }

    /// Stores the invitations of those `uids` who need one. Returns the others.
    pub fn run<'u>(&self, m: &Model<'_>, group: &mut Channel, uids: &[&'u Text]) -> Result<Vec<&'u Text>> {
        self.check_recipients(m, uids)?;
        let mut consenting = Vec::new();
        // The users of a long list have the same history. A choice for each would need too many executions.
        let common_choice = (uids.len() > 6 && self.reported.is_none()).then(|| m.either());
        for &uid in uids {
            let (may_be_direct, may_be_invited) = self.options(m, uid);
            let has_left = !self.is_ownership && group.users.get(uid).is_some_and(|user| user.has_left);
            let may_be_direct = may_be_direct && !has_left;
            let guess = || !may_be_direct || (may_be_invited && common_choice.unwrap_or_else(|| m.either()));
            if self.reported.map_or_else(guess, |invited| invited.contains(uid)) {
                ensure(may_be_invited, format_args!("that {uid} needs no invitation"))?;
                let expires = m.deadline(INVITATION_LIFETIME);
                let offer = Offer { inviter: self.inviter.clone(), is_ownership: self.is_ownership, expires };
                group.offers.insert(uid.clone(), offer);
            } else {
                ensure(may_be_direct, format_args!("that {uid} is invited"))?;
                consenting.push(uid);
            }
        }
        Ok(consenting)
    }

    /// Returns whether the addition of `uid` certainly counts as the one group of a non-contact.
    pub fn is_unsolicited(&self, m: &Model<'_>, uid: &Text) -> bool {
        !m.could(|m| m.is_system_account(uid) || m.is_contact(uid, self.inviter))
    }
}

/// The rules of the group changes check the results of this step. The workload sends it only for an unused uid.
impl Rule for RequestConsent {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        let refusal = |code| Failure::from(Refusal::CodedForUser(code, self.uid.clone()));
        require(m.is_known(&self.uid), refusal(ErrorCode::UserNotFound))?;
        let count = m.earlier_calls().filter(|call| matches!(call.request, ApiRequest::RequestConsent(_))).count();
        require(count <= 5 || m.either(), refusal(ErrorCode::InvitationsFull))
    }
}

/// Returns whether `preview` describes `group` to a user with this invitation.
fn describes(preview: &GroupPreview, group: &Channel, offer: Option<&Offer>) -> bool {
    let invitation = preview.invitation.as_ref().map(|invitation| (&invitation.inviter, invitation.is_ownership));
    invitation == offer.map(|offer| (&offer.inviter, offer.is_ownership))
        && preview.members == group.members.len() as u64
        && (&preview.profile.name, &preview.profile.avatar) == (&group.profile.name, &group.profile.avatar)
        && preview.profile.extra.is_empty()
}

impl Rule for PreviewGroup {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let preview = reply.get()?;
        let group = m.get::<Channel>(&self.channel);
        let offer = m.valid_offer(&group, &self.uid).filter(|_| self.secret.is_empty());
        let may_see = offer.is_some() || m.usable_links(&group).iter().any(|link| link.secret == self.secret);
        expect("the existence of a preview", preview.is_some(), may_see)?;
        ensure(
            preview.as_ref().is_none_or(|preview| describes(preview, &group, offer)),
            format_args!("another preview"),
        )
    }
}

impl Rule for ListInvitations {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let previews = reply.get()?;
        let uid = &self.uid;
        let listed = previews.iter().map(|preview| preview.channel.clone());
        // After a minute, the server forgets an invitation that was invalid, even if the group is restored.
        let may_be_forgotten = m.context.window.1 >= 60 * SEC || m.h.has_clock_jump(m.context.window.1);
        for key in BTreeSet::from_iter(m.attempts(uid).into_iter().map(|(key, _)| key).chain(listed)) {
            let preview = previews.iter().find(|preview| preview.channel == key);
            let is_expected = |m: &Model<'_>| {
                let group = m.get::<Channel>(&key);
                let offer = m.valid_offer(&group, uid).filter(|offer| !m.user(uid).denied.contains(&offer.inviter));
                preview.map_or(offer.is_none(), |preview| offer.is_some() && describes(preview, &group, offer))
            };
            let was_blocked = |m: &Model<'_>| {
                m.get::<Channel>(&key).offers.get(uid).is_some_and(|offer| m.user(uid).denied.contains(&offer.inviter))
            };
            let is_excused = preview.is_none() && (may_be_forgotten || m.could_since(0, was_blocked));
            ensure(is_excused || m.could(is_expected), format_args!("another invitation to {}", key.id))?;
        }
        Ok(())
    }
}

impl Rule for ReadModeration {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let key = &self.channel;
        m.require_member(&self.viewer, key)?;
        require(m.derive(|m| m.get::<Channel>(key).exists), ErrorCode::ChannelNotFound)?;
        let page = reply.get()?;
        let ordinary = self.viewer.uid().filter(|uid| m.derive(|m| m.get::<Channel>(key).role_of(uid) == Role::Member));
        let links = Vec::from_iter(page.links.iter().map(|link| (link.secret.clone(), link.uses)));
        let has_links = |m: &Model<'_>| {
            let usable = m.usable_links(&m.get::<Channel>(key)).into_iter().filter(|_| ordinary.is_none());
            Vec::from_iter(usable.map(|link| (link.secret, link.uses))) == links
        };
        ensure(m.could(has_links), format_args!("other links"))?;
        for uid in &USERS.map(Text::from) {
            let invitation = page.invited.iter().find(|(other, _)| other == uid).map(|(_, offer)| &offer.inviter);
            let actual = (page.banned.contains(uid), page.muted.iter().any(|(other, _)| other == uid), invitation);
            let is_covered = ordinary.is_none() && *uid > self.after && page.next.as_ref().is_none_or(|end| uid <= end);
            let is_expected = |m: &Model<'_>| {
                let group = m.get::<Channel>(key);
                let user = group.users.get(uid).copied().unwrap_or_default();
                let is_muted = (is_covered || ordinary == Some(uid)) && m.is_before(user.muted_until);
                let offer = m.valid_offer(&group, uid).filter(|_| is_covered);
                actual == (is_covered && user.is_banned, is_muted, offer.map(|offer| &offer.inviter))
            };
            ensure(m.could(is_expected), format_args!("another state of {uid}"))?;
        }
        Ok(())
    }
}
