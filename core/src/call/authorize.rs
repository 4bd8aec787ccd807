//! Authorizes the actions of API calls. A call attaches the action to a channel read, and its authority decides.
//!
//! Some actions also depend on the lists or bans of users, which are in other slots. The call loads them first.

use super::step::Step;
use super::{CORRUPT, CallEnv, Execute, NOT_A_MEMBER, StepResult, respond, wait};
use crate::api::{Authorize, Floor};
use crate::error::Refusal;
use crate::ids::{ChannelKey, access, kind};
use crate::shard_msg::{
    Access, AccessCheck, CheckRequester, ContactCheckRequest, ContactMetadata, ReadJob, ReadKind, ReadResponse, Reader,
    ShardRequest,
};
use crate::store::access::{AccessError, Action, Contact, authorize};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use wukong_proto::{Actor, Text};

impl CallEnv<'_> {
    /// Builds a read of `channel` that `actor` makes to perform `action`. The system uid reads as the backend.
    pub(crate) fn job_for(
        &self,
        action: Action,
        part: u32,
        channel: ChannelKey,
        actor: &Actor,
        kind: ReadKind,
    ) -> ReadJob {
        let viewer = if access::has_backend_rights(actor) { Actor::Backend } else { actor.clone() };
        let is_left_to_backend = !self.ctx.config.membership_check && matches!(action, Action::Read | Action::Moderate);
        let access = match authorize(&viewer, &self.ctx.config.access_input(&channel), action) {
            Err(AccessError::Rejected(reason)) => Access::Denied(reason),
            Err(_) if !is_left_to_backend => Access::Unchecked(AccessCheck::new(action)),
            _ => Access::Granted,
        };
        let reply_to = self.ctx.local_address(Reader::Call { call: self.call, part });
        ReadJob { viewer, access, ..ReadJob::new(reply_to, channel, kind) }
    }

    /// Builds the read of [`Self::job_for`] for a call that works on the rows of the user `uid`, and has no actor.
    pub(crate) fn user_job(
        &self,
        action: Action,
        part: u32,
        channel: ChannelKey,
        uid: &Text,
        kind: ReadKind,
    ) -> ReadJob {
        self.job_for(action, part, channel, &Actor::from_login_uid(uid.clone()), kind)
    }

    /// Returns the actor whose right to send applies to `actor`. A system account has the rights of the backend.
    pub(crate) fn sending_actor(&self, actor: Actor) -> Actor {
        if actor.uid().is_some_and(|uid| self.ctx.is_system_uid(uid)) { Actor::Backend } else { actor }
    }

    /// Reads a channel with the data from the users' slots that the action of `job` needs. `next` gets the response,
    /// which tells whether the action is allowed.
    pub(crate) fn authorize(&mut self, job: ReadJob, next: impl Step<Box<ReadResponse>>) -> StepResult {
        self.authorize_all(vec![job], move |_, sent| sent.and_then(|()| wait::READ.then(next)))
    }

    /// Sends `jobs` like [`Self::authorize`]. Each must have a different viewer. `next` runs once they are sent, or
    /// gets the reason why they cannot be sent.
    pub(crate) fn authorize_all(&mut self, mut jobs: Vec<ReadJob>, next: impl Step<Result<(), Refusal>>) -> StepResult {
        let pending = self.start_lookups(&mut jobs);
        send_after_lookups(self, jobs, pending, next)
    }

    /// Requests the data from the users' slots that `jobs` need. Returns the number of requests.
    fn start_lookups(&mut self, jobs: &mut [ReadJob]) -> usize {
        let mut pending = 0;
        for job in jobs {
            let Actor::User(viewer) = &job.viewer else { continue };
            let Access::Unchecked(check) = &mut job.access else { continue };
            let counterpart = kind::counterpart(&job.channel, viewer).filter(|_| check.action.uses_contact());
            if counterpart.is_some_and(|uid| self.ctx.is_system_uid(uid)) {
                check.contact = Some(Contact::SystemAccount);
            } else if let Some(counterpart) = counterpart.filter(|_| check.contact.is_none()) {
                self.check_contact(counterpart, viewer, false);
                pending += 1;
            }
            // No connection has checked the bans of an edit's author.
            if check.action == Action::Edit {
                self.check_contact(viewer, viewer, true);
                pending += 1;
            }
        }
        pending
    }

    /// Looks up `sender` in the lists of `recipient`. The call gets the result from [`wait::CONTACT`].
    pub(crate) fn check_contact(&mut self, recipient: &str, sender: &Text, is_ban_check: bool) {
        self.send_contact_check(recipient, sender, is_ban_check, 0);
    }

    /// Returns whether `uid` is known to have no lists and no flags, so that a contact check would find nothing.
    pub(crate) fn has_default_contact_rules(&mut self, uid: &str) -> bool {
        let leader = self.ctx.leader_for_key(uid).shard;
        self.ctx.cached_contact(uid).is_some() && self.ctx.check_lease(leader)
    }

    /// Looks up the bans of `uid`, and charges the user for `invitations`. The result comes from [`wait::CONTACT`].
    pub(crate) fn check_inviter(&mut self, uid: &Text, invitations: u8) {
        self.send_contact_check(uid, uid, true, invitations);
    }

    fn send_contact_check(&mut self, recipient: &str, sender: &Text, is_ban_check: bool, invitations: u8) {
        let leader = self.ctx.leader_for_key(recipient);
        let reply_to = self.ctx.local_address(CheckRequester::Call(self.call));
        let recipient = recipient.into();
        let sender = sender.clone();
        let request = ContactCheckRequest { reply_to, recipient, sender, cache_version: 0, is_ban_check, invitations };
        self.ctx.send_to_leader(leader, ShardRequest::ContactCheck(Box::new(request)));
    }
}

/// Returns an error if a contact check has failed. Its other fields would then allow every sender.
pub(crate) const fn require_lookup_ok(found: &ContactMetadata) -> Result<(), Refusal> {
    match found {
        ContactMetadata { unreadable: true, .. } => Err(CORRUPT),
        ContactMetadata { retry_later: true, .. } => Err(Refusal::Busy),
        _ => Ok(()),
    }
}

/// Adds the results of `pending` lookups to `jobs`, and then sends the jobs.
fn send_after_lookups(
    env: &mut CallEnv<'_>,
    mut jobs: Vec<ReadJob>,
    pending: usize,
    next: impl Step<Result<(), Refusal>>,
) -> StepResult {
    if pending == 0 {
        jobs.into_iter().for_each(|job| env.send_read(job));
        return next(env, Ok(()));
    }
    wait::CONTACT.then(move |env, (uid, found)| {
        if let Err(refusal) = require_lookup_ok(&found) {
            return next(env, Err(refusal));
        }
        let job = jobs.iter_mut().find(|job| job.viewer.is_user(&uid)).ok_or_else(|| env.unexpected_result())?;
        match (&mut job.access, found.ban_reason()) {
            (access, Some(reason)) if found.is_ban_check => *access = Access::Denied(reason),
            (Access::Unchecked(check), _) if !found.is_ban_check => check.contact = Some(found.contact()),
            _ => {}
        }
        send_after_lookups(env, jobs, pending - 1, next)
    })
}

impl Execute for Authorize {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let channel = self.locator.resolve()?;
        let job = env.job_for(self.action, 0, channel, &self.locator.actor, ReadKind::END);
        env.authorize(job, |_, read| if read.is_outsider() { Err(NOT_A_MEMBER) } else { respond(Floor(read.floor)) })
    }
}
