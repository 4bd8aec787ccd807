//! Authorizes the actions of API calls. A call attaches the action to a channel read, and its authority decides.
//!
//! Some actions also depend on the lists or bans of users, which are in other slots. [`ContactLookups`] gets them.

use super::state::NextAction;
use super::{CORRUPT, CallEnv, CallState, Execute, NOT_A_MEMBER, StateBox, StepResult, resolve_channel, respond, wait};
use crate::api::{Authorize, Floor};
use crate::error::Refusal;
use crate::ids::{ChannelKey, access, kind};
use crate::shard_msg::{
    Access, AccessCheck, CheckRequester, ContactCheckRequest, ContactMetadata, ReadJob, ReadKind, ReadResponse, Reader,
    ShardRequest,
};
use crate::store::access::{AccessError, Action, Actor, Contact, authorize};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use wukong_proto::Text;

impl CallEnv<'_> {
    /// Builds a read of `channel` that the user `viewer` makes to perform `action`. If `viewer` is empty or the
    /// system uid, the actor is the backend.
    pub(super) fn job_for(
        &self,
        action: Action,
        (call, part): (u64, u32),
        channel: ChannelKey,
        viewer: &Text,
        kind: ReadKind,
    ) -> ReadJob {
        let viewer = if access::is_backend(viewer) { Text::EMPTY } else { viewer.clone() };
        let actor = if viewer.is_empty() { Actor::Backend } else { Actor::User(&viewer) };
        let is_left_to_backend = !self.ctx.config.membership_check && matches!(action, Action::Read | Action::Moderate);
        let access = match authorize(actor, &self.ctx.config.access_input(&channel), action) {
            Err(AccessError::Rejected(reason)) => Access::Denied(reason),
            Err(_) if !is_left_to_backend => Access::Unchecked(AccessCheck::new(action)),
            _ => Access::Granted,
        };
        ReadJob { viewer, access, ..ReadJob::new(self.ctx.local_address(Reader::Call { call, part }), channel, kind) }
    }

    /// Sends `jobs` with the data from the users' slots that their actions need. `next` gets the responses.
    pub(super) fn authorize(
        &mut self,
        call: u64,
        mut jobs: Vec<ReadJob>,
        next: impl CallState + 'static,
    ) -> StepResult {
        let mut pending = 0;
        for job in jobs.iter_mut().filter(|job| !job.viewer.is_empty()) {
            let Access::Unchecked(check) = &mut job.access else { continue };
            let counterpart = kind::counterpart(&job.channel, &job.viewer).filter(|_| check.action.uses_contact());
            if counterpart.is_some_and(|uid| self.ctx.is_system_uid(uid)) {
                check.contact = Some(Contact::SystemAccount);
            } else if let Some(counterpart) = counterpart {
                self.check_contact(call, counterpart, &job.viewer, false);
                pending += 1;
            }
            // No connection has checked the bans of an edit's author.
            if check.action == Action::Edit {
                self.check_contact(call, &job.viewer, &job.viewer, true);
                pending += 1;
            }
        }
        ContactLookups { jobs, pending, next: Box::new(next) }.proceed(self)
    }

    /// Looks up `sender` in the lists of `recipient`. The result is passed to [`CallState::on_contact`].
    pub(super) fn check_contact(&mut self, call: u64, recipient: &str, sender: &Text, is_ban_check: bool) {
        let (leader, reply_to) =
            (self.ctx.leader_for_key(recipient), self.ctx.local_address(CheckRequester::Call(call)));
        let (recipient, sender) = (recipient.into(), sender.clone());
        let request = ContactCheckRequest { reply_to, recipient, sender, cache_version: 0, is_ban_check };
        self.ctx.send_to_leader(leader, ShardRequest::ContactCheck(Box::new(request)));
    }
}

/// The state of a call whose reads wait for data from the slots of users.
#[derive(Clone, Debug)]
struct ContactLookups {
    /// The reads, each with a different viewer.
    jobs: Vec<ReadJob>,
    /// The number of lookups in flight.
    pending: usize,
    next: Box<dyn CallState>,
}

impl ContactLookups {
    fn proceed(self, env: &mut CallEnv<'_>) -> StepResult {
        if self.pending > 0 {
            return wait(self);
        }
        self.jobs.into_iter().for_each(|job| env.send_read(job));
        Ok(NextAction::Wait(self.next))
    }
}

impl CallState for ContactLookups {
    fn on_contact(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        _: u64,
        uid: &Text,
        found: ContactMetadata,
    ) -> StepResult {
        if found.unreadable || found.retry_later {
            return self.next.on_contact_failed(if found.unreadable { CORRUPT } else { Refusal::Busy });
        }
        let Some(job) = self.jobs.iter_mut().find(|job| job.viewer == *uid) else { return self.wait() };
        match (&mut job.access, found.ban_reason()) {
            (access, Some(reason)) if found.is_ban_check => *access = Access::Denied(reason),
            (Access::Unchecked(check), _) if !found.is_ban_check => check.contact = Some(found.contact()),
            _ => {}
        }
        self.pending -= 1;
        self.proceed(env)
    }
}

impl Execute for Authorize {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let locator = &self.locator;
        let channel = resolve_channel(&locator.login_uid, &locator.channel_id, locator.channel_type)?;
        let job = env.job_for(self.action, (call, 0), channel, &locator.login_uid, ReadKind::END);
        env.authorize(call, vec![job], self)
    }
}

impl CallState for Authorize {
    fn on_read(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, _: u32, response: Box<ReadResponse>) -> StepResult {
        response.result.clone()?;
        if response.is_outsider() { Err(NOT_A_MEMBER) } else { respond(Floor(response.floor)) }
    }
}
