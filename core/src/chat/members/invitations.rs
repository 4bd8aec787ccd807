//! Decides on the leader of a user's slot whether the user must be invited, and lists the user's invitations (http-api
//! 6.13). [`crate::tables::users::contacts`] describes the rows.

use crate::api::{Consent, ConsentSubject, GroupPreview, ListInvitations, PreviewGroup, RequestConsent};
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, check_outcome, respond};
use crate::chat::notifications::blocks::DenyList;
use crate::chat::users::contacts::is_contact;
use crate::chat::users::directory::is_known;
use crate::error::{ErrorCode, Refusal};
use crate::ids::channel::person_key;
use crate::tables::users::contacts::{ConsentCommand, GROUP_CHANGE_TIMEOUT_MS, GroupReservation, ListedInvitation};
use crate::tables::users::logouts::hash;
use crate::tables::{Command, Outcome, table};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use wukong_proto::Text;

impl Execute for RequestConsent {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        // A bot cannot accept an invitation.
        if env.ctx.is_system_uid(&self.uid) && self.subject != ConsentSubject::Return {
            return respond(Consent::Given);
        }
        is_known(env, self.uid.clone(), move |env, is_known: bool| {
            if !is_known {
                return Err(Refusal::CodedForUser(ErrorCode::UserNotFound, self.uid));
            }
            let inviter = self.inviter.clone();
            is_contact(env, self.uid.clone(), &inviter, move |env, is_contact| decide(env, self, is_contact))
        })
    }
}

fn decide(env: &mut CallEnv<'_>, request: RequestConsent, is_contact: bool) -> StepResult {
    let RequestConsent { uid, inviter, .. } = &request;
    let slot = env.led_slot_of(uid)?;
    let rows = (table::privacy::get(slot, uid), table::contact::get(slot, uid, hash(inviter)));
    env.load(rows).while_leading(slot).then(move |env, (privacy, contact)| {
        if request.subject == ConsentSubject::Return || privacy.is_some_and(|privacy| privacy.requires_invitations) {
            return invite(env, request, is_contact);
        }
        if is_contact {
            return respond(Consent::Given);
        }
        let ConsentSubject::Membership(version) = request.subject else { return invite(env, request, is_contact) };
        let RequestConsent { uid, inviter, channel, .. } = request.clone();
        let previous = contact.and_then(|row| row.group).map_or_else(|| channel.clone(), |group| group.channel);
        let group = GroupReservation { channel, version, at_ms: env.ctx.steady_ms() };
        let command = Command::Consent(ConsentCommand::Reserve { uid, inviter, group, previous });
        env.propose(slot, command)?.unchecked().then(move |env, outcome| match outcome {
            Outcome::Stale => invite(env, request, is_contact),
            outcome => check_outcome(&outcome).and_then(|()| respond(Consent::Given)),
        })
    })
}

/// Lists the group for the user. If the list is full, its obsolete entries are removed first. That takes a subcall per
/// entry, so inviters can cause it only once per [`GROUP_CHANGE_TIMEOUT_MS`].
fn invite(env: &mut CallEnv<'_>, request: RequestConsent, is_contact: bool) -> StepResult {
    let RequestConsent { uid, inviter, channel, .. } = request;
    let slot = env.led_slot_of(&uid)?;
    let rows = (table::invitation_list::get(slot, &uid), table::record::get(slot, &person_key(&uid)));
    env.load(rows).while_leading(slot).then(move |env, (list, record)| {
        let list = list.unwrap_or_default();
        let now_ms = env.ctx.steady_ms();
        let new = ListedInvitation { channel, inviter: hash(&inviter), at_ms: now_ms };
        if list.has_capacity(&new, is_contact) {
            return add_entry(env, uid, Vec::new(), new, is_contact);
        }
        let checked = Vec::from_iter(list.entries.iter().filter(|entry| has_outcome(entry, now_ms)).cloned());
        if checked.is_empty() || !list.is_check_due(now_ms) {
            return Err(Refusal::CodedForUser(ErrorCode::InvitationsFull, uid));
        }
        let command = Command::Consent(ConsentCommand::StartCheck { uid: uid.clone(), now_ms });
        env.propose(slot, command)?.unchecked().then(move |env, outcome| {
            if outcome == Outcome::Stale {
                return add_entry(env, uid, Vec::new(), new, is_contact);
            }
            check_outcome(&outcome)?;
            check_entries(env, (uid.clone(), DenyList::of(record.as_ref())), checked, move |env, (_, obsolete)| {
                add_entry(env, uid, obsolete, new, is_contact)
            })
        })
    })
}

/// Replaces the `obsolete` entries of the list of `uid` with `new`, and responds to the inviter.
fn add_entry(
    env: &mut CallEnv<'_>,
    uid: Text,
    obsolete: Vec<ListedInvitation>,
    new: ListedInvitation,
    is_contact: bool,
) -> StepResult {
    let command = ConsentCommand::List { uid: uid.clone(), obsolete, new: Some(new), is_contact };
    env.propose(env.slot_of(&uid), Command::Consent(command))?.unchecked().then(move |_, outcome| match outcome {
        Outcome::Rejected(code @ ErrorCode::InvitationsFull) => Err(Refusal::CodedForUser(code, uid)),
        outcome => check_outcome(&outcome).and_then(|()| respond(Consent::NeedsInvitation)),
    })
}

/// Returns whether the group's slot has stored the invitation of `entry`, or never will.
const fn has_outcome(entry: &ListedInvitation, now_ms: u64) -> bool {
    now_ms >= entry.at_ms.saturating_add(GROUP_CHANGE_TIMEOUT_MS)
}

/// Passes to `next` the valid invitations among `entries`, and the obsolete entries: those that will never have an
/// invitation, or whose inviter the user has blocked.
fn check_entries(
    env: &mut CallEnv<'_>,
    (uid, deny_list): (Text, DenyList),
    entries: Vec<ListedInvitation>,
    next: impl Step<(Vec<GroupPreview>, Vec<ListedInvitation>)>,
) -> StepResult {
    let now_ms = env.ctx.steady_ms();
    let requests = Vec::from_iter(entries.iter().map(|ListedInvitation { channel, .. }| {
        (env.slot_of(&channel.id), PreviewGroup { uid: uid.clone(), channel: channel.clone(), secret: Text::EMPTY })
    }));
    env.call_at_leaders(requests, move |env, previews: Vec<Option<Box<GroupPreview>>>| {
        let inviters = previews.iter().flatten().filter_map(|preview| inviter_of(preview)).cloned().collect();
        deny_list.find(env, &uid, inviters, move |env, blocked: BTreeSet<Text>| {
            let mut valid = Vec::new();
            let mut obsolete = Vec::new();
            for (entry, preview) in entries.into_iter().zip(previews) {
                let blocked_inviter = preview.as_deref().and_then(inviter_of).filter(|uid| blocked.contains(*uid));
                match (blocked_inviter.map(|uid| hash(uid)), preview) {
                    (None, Some(preview)) => valid.push(*preview),
                    (inviter, _) if inviter == Some(entry.inviter) || has_outcome(&entry, now_ms) => {
                        obsolete.push(entry)
                    }
                    _ => {}
                }
            }
            next(env, (valid, obsolete))
        })
    })
}

fn inviter_of(preview: &GroupPreview) -> Option<&Text> {
    preview.invitation.as_ref().map(|invitation| &invitation.inviter)
}

impl Execute for ListInvitations {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let uid = self.uid;
        let slot = env.led_slot_of(&uid)?;
        let rows = (table::invitation_list::get(slot, &uid), table::record::get(slot, &person_key(&uid)));
        env.load(rows).while_leading(slot).then(move |env, (list, record)| {
            let user = (uid.clone(), DenyList::of(record.as_ref()));
            let entries = list.unwrap_or_default().entries;
            check_entries(env, user, entries, move |env, (previews, obsolete): (Vec<GroupPreview>, Vec<_>)| {
                if !obsolete.is_empty() {
                    let command = ConsentCommand::List { uid, obsolete, new: None, is_contact: false };
                    env.spawn(move |env, ()| env.propose(slot, Command::Consent(command))?.then_respond(()));
                }
                respond(previews)
            })
        })
    }
}
