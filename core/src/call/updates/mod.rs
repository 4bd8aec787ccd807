//! The API call that edits or recalls a message (semantics 6.10). It runs on the leader of the channel's slot.
//!
//! The call loads the generation of the log, reads the message, checks the request and proposes an [`UpdateCommand`].
//! That command checks the version again, so only one of several concurrent edits succeeds.

mod content;
mod feed;

pub(super) use feed::DeletionReport;

use super::{
    CORRUPT, CallEnv, CallState, Execute, StateBox, StepResult, check_outcome, into_rows, resolve_channel, respond,
    wait,
};
use crate::api::hooks::SendCheck;
use crate::api::{MessageChange, UpdateMessage, UpdatedMessage};
use crate::channel::hint_channel;
use crate::error::{ErrorCode, Refusal};
use crate::ids::{ChannelKey, SlotId, channel, kind};
use crate::shard_msg::{Access, CheckRequester, InterceptJob, Invalidation, ReadKind, ReadResponse, ShardRequest};
use crate::store::access::Action;
use crate::store::rows::{GenerationRow, RowFormat};
use crate::store::updates::{EditId, Revision, UpdateRow, update_key};
use crate::store::{Family, Query, QueryResult, Record, keys};
use crate::tables::updates::UpdateCommand;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::hints::Hint;
use wukong_proto::{ReasonCode, Text};

fn get(key: Bytes) -> Query {
    Query::Get { family: Family::Meta, key }
}

/// Removes and decodes the last of the loaded `rows`.
fn pop_row<T: RowFormat>(rows: &mut Vec<Option<Bytes>>) -> Result<Option<T>, Refusal> {
    rows.pop().flatten().map(|row| T::decode(&row).map_err(|_| CORRUPT)).transpose()
}

/// Returns the generation in the last of the loaded `rows`, or 0 if the channel has no log.
fn pop_generation(rows: &mut Vec<Option<Bytes>>) -> Result<u64, Refusal> {
    Ok(pop_row::<GenerationRow>(rows)?.filter(|row| !row.deleted).map_or(0, |row| row.generation))
}

fn find(seqs: Vec<u64>, ids: Vec<i64>) -> ReadKind {
    ReadKind::Find { seqs, ids, client_msg_nos: Vec::new(), from_uid: Text::EMPTY }
}

/// Fails if the read has failed, or if its user has no access to the channel.
fn check_access(response: &ReadResponse) -> Result<(), Refusal> {
    response.result.clone()?;
    if response.is_outsider() { Err(ErrorCode::ChannelNotAccessible.into()) } else { Ok(()) }
}

/// Tells the online devices that may see `record` that the message now has this version.
fn send_hint(env: &mut CallEnv<'_>, channel: &ChannelKey, record: &Record, version: u64) {
    let viewers: Vec<Text> = record.viewers().map(Text::from).collect();
    let hint = Hint::MessageUpdated { message_id: record.message_id, message_seq: record.seq, version };
    hint_channel(env.ctx, channel, &viewers, &hint);
}

/// The state of the call until its message is found.
#[derive(Clone, Debug)]
struct MessageLookup {
    request: UpdateMessage,
    channel: ChannelKey,
    slot: SlotId,
    /// The generation of the log. It is loaded first, so that the command cannot change a log that is created later.
    generation: u64,
}

impl Execute for UpdateMessage {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let channel = resolve_channel(&self.locator.login_uid, &self.locator.channel_id, self.locator.channel_type)?;
        content::check_edit(env.ctx, &self, &channel)?;
        if let MessageChange::Edit { expected_content_epoch, .. } = self.change
            && expected_content_epoch != env.ctx.config.content_epoch
        {
            return Err(ErrorCode::ContentEpochConflict.into());
        }
        let slot = env.led_slot(env.slot_of(&channel.id))?;
        env.load(call, [get(keys::generation_row(slot, &channel))]);
        wait(MessageLookup { request: self, channel, slot, generation: 0 })
    }
}

impl CallState for MessageLookup {
    fn on_rows(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        env.led_slot(self.slot)?;
        self.generation = pop_generation(&mut into_rows(results)?)?;
        let kind = find(Vec::new(), vec![self.request.message_id]);
        // The author's change is authorized later, so that its retry succeeds even if the author is muted by then.
        let action = if self.request.author_rule.is_some() { Action::Read } else { Action::Moderate };
        env.send_read(env.job_for(action, (call, 0), self.channel.clone(), &self.request.locator.login_uid, kind));
        self.wait()
    }

    fn on_read(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, _: u32, mut read: Box<ReadResponse>) -> StepResult {
        check_access(&read)?;
        let record = read.records.pop().ok_or(ErrorCode::MessageNotFound)?;
        let is_foreign = record.from_uid != self.request.locator.login_uid;
        if is_foreign && self.request.author_rule.is_some() {
            return Err(ErrorCode::EditNotAllowed.into());
        }
        let edit = match &self.request.change {
            MessageChange::Edit { expected_version, request_id, payload, .. } => {
                Some((EditId::new(request_id, *expected_version, payload), payload.clone()))
            }
            MessageChange::Recall => None,
        };
        let is_command = record.flags.sync_once() || self.channel.id.ends_with(channel::CMD_SUFFIX);
        if is_command || (edit.is_some() && record.setting.stream()) {
            return Err(ErrorCode::MessageNotUpdatable.into());
        }
        env.load(call, [get(update_key(self.slot, self.generation, record.seq))]);
        wait(UpdateCall { lookup: *self, record, edit, is_intercepted: false })
    }
}

/// The state of the call after its message is found.
#[derive(Clone, Debug)]
struct UpdateCall {
    lookup: MessageLookup,
    record: Record,
    /// The edit and its payload, or `None` for a recall.
    edit: Option<(EditId, Bytes)>,
    /// Whether the interceptors have allowed the payload.
    is_intercepted: bool,
}

impl UpdateCall {
    /// Returns the user whose permission the change needs, or `None` for the backend and for a system account.
    fn author(&self, env: &CallEnv<'_>) -> Option<&Text> {
        let uid = &self.record.from_uid;
        (self.lookup.request.author_rule.is_some() && !env.ctx.is_system_uid(uid)).then_some(uid)
    }

    fn authorize(self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let action = if self.edit.is_some() { Action::Edit } else { Action::Recall };
        let actor = self.author(env).cloned().unwrap_or_default();
        let job = env.job_for(action, (call, 0), self.lookup.channel.clone(), &actor, ReadKind::END);
        if job.access == Access::Granted { self.propose(env, call) } else { env.authorize(call, vec![job], *self) }
    }

    /// Passes `payload` to the interceptors like a new message, so that an edit cannot bypass moderation.
    fn intercept(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, payload: Bytes) -> StepResult {
        let (record, key) = (&self.record, &self.lookup.channel);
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
        let reply_to = env.ctx.local_address(CheckRequester::Call(call));
        let job = InterceptJob {
            reply_to,
            message,
            is_trusted: self.author(env).is_none(),
            deadline: env.ctx.now.mono + env.ctx.config.timeouts.send,
        };
        env.ctx.send_request(env.ctx.me(), ShardRequest::Intercept(Box::new(job)));
        self.wait()
    }

    fn propose(self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let MessageLookup { ref channel, slot, generation, .. } = self.lookup;
        let command = UpdateCommand {
            channel: channel.clone(),
            generation,
            seq: self.record.seq,
            message_id: self.record.message_id,
            now_ms: env.ctx.now.wall.0,
            edit: self.edit.clone(),
            by_backend: self.lookup.request.author_rule.is_none(),
            hooks: env.ctx.config.hooks.update_params(channel, env.ctx.steady_ms()),
        };
        env.propose(call, slot, Command::Update(Box::new(command)))?;
        self.wait()
    }

    /// Completes a committed update. A retry repeats this step, because the first attempt may have ended before it.
    fn finish(&self, env: &mut CallEnv<'_>, call: u64, revision: Revision) -> StepResult {
        send_hint(env, &self.lookup.channel, &self.record, revision.version);
        let response = UpdatedMessage { seq: self.record.seq, revision };
        // Push queues and queues of RECV retries may hold the old content. The wait also fences former leaders.
        let must_invalidate = revision.is_recalled;
        let invalidation = Invalidation::Messages(vec![self.record.message_id]);
        if must_invalidate && env.grants.start_invalidation(env.ctx, env.slots, call, self.lookup.slot, &invalidation) {
            return wait(response);
        }
        respond(response)
    }
}

impl CallState for UpdateCall {
    /// Checks the request against the message's update row. A retry succeeds even if the time window has ended since.
    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        env.led_slot(self.lookup.slot)?;
        let row =
            pop_row::<UpdateRow>(&mut into_rows(results)?)?.filter(|row| row.message_id == self.record.message_id);
        if row.is_none() && self.record.revision().is_some() {
            // The message was deleted after the read.
            return Err(ErrorCode::MessageNotFound.into());
        }
        let row = row.unwrap_or_default();
        if let Some(revision) = row.check(self.edit.as_ref().map(|(edit, _)| edit))? {
            return self.finish(env, call, revision);
        }
        let Some(rule) = self.lookup.request.author_rule else { return self.authorize(env, call) };
        // A concurrent edit by the backend makes the command fail with a version conflict.
        if self.edit.is_some() && (self.record.by_backend || row.is_moderated) {
            return Err(ErrorCode::EditNotAllowed.into());
        }
        let bytes = self.edit.as_ref().map_or(0, |(_, payload)| payload.len());
        if self.author(env).is_some() && env.ctx.config.user_limits.rejects_payload(bytes) {
            return Err(Refusal::invalid("payload is larger than limits.bytesPerUser allows (64 KiB by default)"));
        }
        if env.ctx.steady_ms().saturating_sub(self.record.steady_ms()) >= rule.window_ms {
            return Err(ErrorCode::EditWindowExpired.into());
        }
        self.authorize(env, call)
    }

    /// Handles the result of the authorization.
    fn on_read(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, _: u32, read: Box<ReadResponse>) -> StepResult {
        read.result.clone()?;
        if let Some(reason) = read.denial {
            return Err(Refusal::Reason(reason));
        }
        let mut interceptors = env.ctx.config.hooks.interceptors.iter();
        let has_interceptor =
            interceptors.any(|hook| hook.applies_to(self.lookup.channel.kind, self.author(env).is_none()));
        let must_intercept = has_interceptor && !self.is_intercepted && self.lookup.request.author_rule.is_some();
        match self.edit.clone() {
            Some((_, payload)) if must_intercept => self.intercept(env, call, payload),
            _ => self.propose(env, call),
        }
    }

    /// Authorizes the edit again, because the author may have been banned or removed during the interception.
    fn on_intercepted(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        result: Result<Bytes, ReasonCode>,
    ) -> StepResult {
        let payload = result.map_err(Refusal::Reason)?;
        self.edit = self.edit.take().map(|(id, _)| (id, payload));
        self.is_intercepted = true;
        self.authorize(env, call)
    }

    fn on_applied(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) -> StepResult {
        check_outcome(outcome)?;
        let Outcome::Updated(Ok(revision)) = *outcome else { return Err(CORRUPT) };
        env.ctx.counters.channel.messages_edited += u64::from(!revision.is_recalled);
        env.ctx.counters.channel.messages_recalled += u64::from(revision.is_recalled);
        self.finish(env, call, revision)
    }
}

/// The state of a recall while it waits for all shards to stop sending the old content.
impl CallState for UpdatedMessage {
    fn on_invalidated(self: Box<Self>, _: &mut CallEnv<'_>, _: u64) -> StepResult {
        respond(*self)
    }
}
