//! The API call that edits or recalls a message (semantics 6.10). It runs on the leader of the channel's slot.
//!
//! The call loads the generation of the log, reads the message, checks the request and proposes an [`UpdateCommand`].
//! That command checks the version again, so only one of several concurrent edits succeeds.

mod budget;
mod content;
mod feed;

pub(crate) use feed::DeletionReport;

use crate::api::hooks::SendCheck;
use crate::api::{AuthorRule, MessageChange, UpdateMessage, UpdatedMessage};
use crate::call::authorize::require_lookup_ok;
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, live_generation, respond, wait};
use crate::channel::hint_channel;
use crate::chat::files::record_links;
use crate::error::{ErrorCode, Refusal};
use crate::ids::{ChannelKey, FeedKind, SlotId, channel, kind};
use crate::shard_msg::{Access, Invalidation, ReadKind, ReadResponse};
use crate::store::Record;
use crate::store::access::Action;
use crate::store::keys::table;
use crate::store::lists::ChannelRecord;
use crate::store::updates::{EditId, Revision, UpdateRow};
use crate::tables::files::{FileLink, FoundLinks};
use crate::tables::messages::updates::UpdateCommand;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::hints::Hint;
use wukong_proto::{Actor, Text};

pub(crate) fn find(seqs: Vec<u64>, ids: Vec<i64>) -> ReadKind {
    ReadKind::Find { seqs, ids, client_msg_nos: Vec::new(), from_uid: Text::EMPTY }
}

/// Fails if the user of the read has no access to the channel.
pub(crate) fn check_access(response: &ReadResponse) -> Result<(), Refusal> {
    if response.is_outsider() { Err(ErrorCode::ChannelNotAccessible.into()) } else { Ok(()) }
}

/// The users whose devices are told of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HintScope {
    /// All users who may see the message.
    Viewers,
    /// Only the sender of the message.
    Author,
}

/// Tells the online devices in `scope` that the message `record` now has this version, and whether it is recalled.
fn send_hint(
    env: &mut CallEnv<'_>,
    channel: &ChannelKey,
    record: &Record,
    (version, recalled): (u64, bool),
    scope: HintScope,
) {
    let viewers = match scope {
        HintScope::Viewers => record.viewers().map(Text::from).collect(),
        HintScope::Author => vec![record.from_uid.clone()],
    };
    let hint = Hint::MessageUpdated { message_id: record.message_id, message_seq: record.seq, version, recalled };
    hint_channel(env.ctx, channel, &viewers, &hint);
}

impl Execute for UpdateMessage {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let channel = self.locator.resolve()?;
        content::check_edit(env.ctx, &self, &channel)?;
        if let MessageChange::Edit { expected_content_epoch, .. } = self.change
            && expected_content_epoch != env.ctx.config.content_epoch
        {
            return Err(ErrorCode::ContentEpochConflict.into());
        }
        let slot = env.led_slot_of(&channel.id)?;
        // The generation is loaded first, so that the command cannot change a log that is created later.
        env.load(table::generation_row::get(slot, &channel)).while_leading(slot).then(move |env, row| {
            let generation = live_generation(row);
            let kind = find(Vec::new(), vec![self.message_id]);
            // The author's change is authorized later, so that its retry succeeds even if the author is muted by then.
            let action = if self.author_rule.is_some() { Action::Read } else { Action::Moderate };
            let job = env.job_for(action, 0, channel.clone(), &self.locator.actor, kind);
            env.read(job).then(move |env, mut read| {
                let log = (channel, generation);
                let found =
                    check_access(&read).and_then(|()| Ok(read.records.pop().ok_or(ErrorCode::MessageNotFound)?));
                match found {
                    Ok(record) => start_update(env, self, log, record),
                    Err(refusal) if self.author_rule.is_some() && self.change == MessageChange::Recall => {
                        recall_hidden(env, self, log, refusal)
                    }
                    Err(refusal) => Err(refusal),
                }
            })
        })
    }
}

/// Recalls the user's own message although the user can no longer read it. Any other message fails with `refusal`, like
/// one that does not exist. `log` has the channel and the generation of its log.
fn recall_hidden(
    env: &mut CallEnv<'_>,
    request: UpdateMessage,
    log: (ChannelKey, u64),
    refusal: Refusal,
) -> StepResult {
    let from_uid = request.locator.actor.login_uid().clone();
    let kind = ReadKind::Find { seqs: Vec::new(), ids: vec![request.message_id], client_msg_nos: Vec::new(), from_uid };
    env.read(env.read_job(0, log.0.clone(), &Actor::Backend, kind))
        .then(move |env, mut read| start_update(env, request, log, read.records.pop().ok_or(refusal)?))
}

/// Continues `request` with its message.
fn start_update(
    env: &mut CallEnv<'_>,
    request: UpdateMessage,
    (channel, generation): (ChannelKey, u64),
    record: Record,
) -> StepResult {
    let slot = env.slot_of(&channel.id);
    let row = table::message_update::get(slot, generation, record.seq);
    let is_moderation = request.author_rule.is_some() && !request.locator.actor.is_user(&record.from_uid);
    let group = Vec::from_iter(is_moderation.then(|| table::record::get(slot, &channel)));
    env.load((row, group)).while_leading(slot).then(move |env, (row, mut group)| {
        if is_moderation && !may_moderate(env, &request, group.pop().flatten(), &record) {
            return Err(ErrorCode::EditNotAllowed.into());
        }
        let edit = check_message(&request, &channel, &record)?;
        let UpdateMessage { author_rule, locator, .. } = request;
        // A muted, blocked or former member could otherwise send hints to the group by repeating the request.
        let hint = if author_rule.is_some() && record.is_recalled() { HintScope::Author } else { HintScope::Viewers };
        let requester = locator.actor;
        UpdateCall { author_rule, requester, is_moderation, hint, channel, slot, generation, record, edit }
            .check(env, row)
    })
}

/// Returns whether `request` recalls `message` in the name of a user whose role in `group` is above that of its sender.
fn may_moderate(env: &CallEnv<'_>, request: &UpdateMessage, group: Option<ChannelRecord>, message: &Record) -> bool {
    let sender = &message.from_uid;
    let outranks =
        |group: ChannelRecord| group.role_of(request.locator.actor.login_uid()).outranks(group.role_of(sender));
    let is_enabled = request.author_rule.is_some_and(|rule| rule.window_ms > 0);
    is_enabled
        && request.change == MessageChange::Recall
        && !env.ctx.is_system_uid(sender)
        && group.is_some_and(outranks)
}

/// Fails if `request` cannot change `record`. Returns the value for [`UpdateCall::edit`].
fn check_message(
    request: &UpdateMessage,
    channel: &ChannelKey,
    record: &Record,
) -> Result<Option<(EditId, Bytes)>, Refusal> {
    let edit = match &request.change {
        MessageChange::Edit { expected_version, request_id, payload, .. } => {
            Some((EditId::new(request_id, *expected_version, payload), payload.clone()))
        }
        MessageChange::Recall => None,
    };
    let is_command = record.flags.sync_once() || channel.id.ends_with(channel::CMD_SUFFIX);
    if is_command || (edit.is_some() && record.setting.stream()) {
        return Err(ErrorCode::MessageNotUpdatable.into());
    }
    Ok(edit)
}

/// The state of the call after its message is found.
#[derive(Clone, Debug)]
struct UpdateCall {
    /// The rule for a change by a user, or `None` for a change by the backend.
    author_rule: Option<AuthorRule>,
    /// The actor of the request.
    requester: Actor,
    /// Whether an owner or an admin recalls the message of another user.
    is_moderation: bool,
    hint: HintScope,
    channel: ChannelKey,
    slot: SlotId,
    /// The generation of the log.
    generation: u64,
    record: Record,
    /// The edit and its payload, or `None` for a recall.
    edit: Option<(EditId, Bytes)>,
}

impl UpdateCall {
    /// Returns the party whose permission the change needs.
    fn actor(&self, env: &CallEnv<'_>) -> Actor {
        if self.author_rule.is_some() { env.sending_actor(self.requester.clone()) } else { Actor::Backend }
    }

    /// Checks the request against the message's update row. A retry succeeds even if the time window has ended since.
    fn check(self, env: &mut CallEnv<'_>, row: Option<UpdateRow>) -> StepResult {
        let row = row.filter(|row| row.message_id == self.record.message_id);
        if row.is_none() && self.record.revision().is_some() {
            // The message was deleted after the read.
            return Err(ErrorCode::MessageNotFound.into());
        }
        let row = row.unwrap_or_default();
        if let Some(revision) = row.check(self.edit.as_ref().map(|(edit, _)| edit))? {
            return self.limit_hint(env, move |env, call: Self| call.finish(env, revision));
        }
        let Some(rule) = self.author_rule.filter(|_| !self.is_moderation) else { return self.authorize(env, false) };
        // A concurrent edit by the backend makes the command fail with a version conflict.
        if self.edit.is_some() && (self.record.by_backend || row.is_moderated) {
            return Err(ErrorCode::EditNotAllowed.into());
        }
        let bytes = self.edit.as_ref().map_or(0, |(_, payload)| payload.len());
        if !self.actor(env).is_backend() && env.ctx.config.user_limits.rejects_payload(bytes) {
            return Err(Refusal::invalid("payload is larger than limits.bytesPerUser allows (64 KiB by default)"));
        }
        if env.ctx.steady_ms().saturating_sub(self.record.steady_ms()) >= rule.window_ms {
            return Err(ErrorCode::EditWindowExpired.into());
        }
        if self.edit.is_some() {
            return self.charge_edit(env, bytes);
        }
        // An author needs no permission to take a message back.
        self.limit_hint(env, |env, call: Self| call.propose(env))
    }

    /// Limits the hint to the author if the channel's counterpart has blocked the author. Passes the call to `next`.
    fn limit_hint(mut self, env: &mut CallEnv<'_>, next: impl Step<Self>) -> StepResult {
        let author = &self.record.from_uid;
        let is_own = self.actor(env).is_user(author);
        let Some(counterpart) = kind::counterpart(&self.channel, author).filter(|_| is_own) else {
            return next(env, self);
        };
        env.check_contact(counterpart, author, false);
        wait::CONTACT.then(move |env, (_, found)| {
            require_lookup_ok(&found)?;
            if found.denied {
                self.hint = HintScope::Author;
            }
            next(env, self)
        })
    }

    /// Checks the permission for the change. `is_intercepted` is `true` if the interceptors have allowed the payload.
    fn authorize(self, env: &mut CallEnv<'_>, is_intercepted: bool) -> StepResult {
        // A moderator who is muted or has a send ban may not use the role. Only the backend's recall needs less.
        let action = if self.edit.is_some() || self.is_moderation { Action::Edit } else { Action::Recall };
        let actor = self.actor(env);
        let job = env.job_for(action, 0, self.channel.clone(), &actor, ReadKind::END);
        if job.access == Access::Granted {
            return self.propose(env);
        }
        env.authorize(job, move |env, read| {
            if let Some(reason) = read.denial {
                return Err(Refusal::Reason(reason));
            }
            let hooks = &env.ctx.config.hooks;
            let is_trusted = self.actor(env).is_backend();
            let has_interceptor = hooks.interceptors.iter().any(|hook| hook.applies_to(self.channel.kind, is_trusted));
            let must_intercept = has_interceptor && !is_intercepted && self.author_rule.is_some();
            match self.edit.clone() {
                Some((id, payload)) if must_intercept => self.intercept(env, id, payload),
                _ => self.propose(env),
            }
        })
    }

    /// Passes `payload` to the interceptors like a new message, so that an edit cannot bypass moderation.
    fn intercept(mut self, env: &mut CallEnv<'_>, id: EditId, payload: Bytes) -> StepResult {
        let record = &self.record;
        let key = &self.channel;
        // The request may have used the stored id, but interceptors expect the id that a SEND has.
        let peer = kind::pair(key).and_then(|_| channel::peer(&key.id, &record.from_uid));
        let message = SendCheck {
            // An interceptor may cache its verdict by this id, so an edit must not use the id of its message.
            message_id: env.ids.next_id(env.ctx).ok_or(Refusal::Busy)?,
            from_uid: record.from_uid.clone(),
            channel_id: peer.map_or_else(|| key.id.clone(), Text::from),
            channel_type: key.kind,
            flags: record.flags,
            setting: record.setting,
            client_msg_no: record.client_msg_no.clone(),
            topic: record.topic.clone(),
            payload,
            device: None,
        };
        env.intercept(message, self.actor(env).is_backend()).then(move |env, payload| {
            self.edit = Some((id, payload.map_err(Refusal::Reason)?));
            // The author may have been banned or removed during the interception.
            self.authorize(env, true)
        })
    }

    /// Records the files in both payloads first. The search for a file would no longer see the old payload, and may
    /// already have passed the message.
    fn propose(self, env: &mut CallEnv<'_>) -> StepResult {
        let payloads = self.edit.iter().map(|(_, payload)| payload).chain([&self.record.payload]);
        let links = payloads.flat_map(|payload| FileLink::find(self.slot, &self.record, payload)).collect();
        let channel = self.channel.clone();
        let generation = self.generation;
        let found = FoundLinks { channel, generation, links, ..FoundLinks::default() };
        record_links(env, found, move |env, ()| self.propose_update(env))
    }

    fn propose_update(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { ref channel, slot, generation, .. } = self;
        let command = UpdateCommand {
            channel: channel.clone(),
            generation,
            seq: self.record.seq,
            message_id: self.record.message_id,
            now_ms: env.ctx.now.wall.0,
            edit: self.edit.clone(),
            by_backend: self.author_rule.is_none(),
            hooks: env.ctx.config.hooks.update_params(FeedKind::Updated, channel, env.ctx.steady_ms()),
        };
        env.propose(slot, Command::Update(Box::new(command)))?.then(move |env, outcome| {
            let Outcome::Updated(Ok(revision)) = outcome else { return Err(env.unexpected_result()) };
            env.ctx.counters.channel.messages_edited += u64::from(!revision.is_recalled);
            env.ctx.counters.channel.messages_recalled += u64::from(revision.is_recalled);
            self.finish(env, revision)
        })
    }

    /// Completes a committed update. A retry repeats this step, because the first attempt may have ended before it.
    fn finish(&self, env: &mut CallEnv<'_>, revision: Revision) -> StepResult {
        send_hint(env, &self.channel, &self.record, (revision.version, revision.is_recalled), self.hint);
        let response = UpdatedMessage { seq: self.record.seq, revision };
        // Push queues and queues of RECV retries may hold the old content. The wait also fences former leaders.
        let must_invalidate = revision.is_recalled;
        let invalidation = Invalidation::Messages(vec![self.record.message_id]);
        if must_invalidate { env.invalidate(self.slot, &invalidation, response) } else { respond(response) }
    }
}
