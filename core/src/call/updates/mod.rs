//! The API call that edits or recalls a message (semantics 6.10). It runs on the leader of the channel's slot.
//!
//! The call loads the generation of the log, reads the message, checks the request and proposes an [`UpdateCommand`].
//! That command checks the version again, so only one of several concurrent edits succeeds.

mod feed;

pub(super) use feed::DeletionReport;

use super::{
    Ack, CORRUPT, CallEnv, CallState, Execute, StateBox, StepResult, check_outcome, into_rows, resolve_channel,
    respond, wait,
};
use crate::api::{MessageChange, UpdateMessage, UpdatedMessage};
use crate::channel::hint_channel;
use crate::error::{ErrorCode, Refusal};
use crate::ids::{ChannelKey, ConnId, SlotId, channel};
use crate::limits::EVENT_SNAPSHOT_BYTES_MAX;
use crate::shard_msg::{Invalidation, ReadKind, ReadResponse, SendEvent, Work, WorkClass};
use crate::store::record::Extras;
use crate::store::rows::{GenerationRow, RowFormat};
use crate::store::updates::{EditId, Revision, UpdateRow, update_key};
use crate::store::{Family, Query, QueryResult, Record, keys};
use crate::tables::updates::UpdateCommand;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;
use wukong_proto::hints::Hint;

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
    if response.is_outsider { Err(ErrorCode::ChannelNotAccessible.into()) } else { Ok(()) }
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
        env.read_for_change(call, self.channel.clone(), &self.request.locator.login_uid, kind);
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
        wait(UpdateCall { lookup: *self, record, edit })
    }
}

/// The state of the call after its message is found.
#[derive(Clone, Debug)]
struct UpdateCall {
    lookup: MessageLookup,
    record: Record,
    /// The edit and its payload, or `None` for a recall.
    edit: Option<(EditId, Bytes)>,
}

impl UpdateCall {
    /// Submits `payload` to the checks of a SEND (see `channel/write/edit_check.rs`).
    fn start_edit_check(&self, env: &mut CallEnv<'_>, call: u64, payload: Bytes) -> Result<(), Refusal> {
        let (record, key, shard) = (&self.record, &self.lookup.channel, env.ctx.me());
        if !env.ctx.has_credit(shard, WorkClass::Route) {
            return Err(Refusal::Busy);
        }
        // The request may have used the stored id, but interceptors expect the id that a SEND has.
        let peer = crate::ids::kind::pair(key).and_then(|_| channel::peer(&key.id, &record.from_uid));
        let event = SendEvent {
            conn: env.ctx.local_address(ConnId::for_call(call)),
            // The id identifies the interceptors' result, so concurrent edits of one message must not share it.
            message_id: env.ids.next_id(env.ctx).ok_or(Refusal::Busy)?,
            deadline: env.ctx.now.mono + env.ctx.config.timeouts.send,
            from_uid: record.from_uid.clone(),
            channel_id: peer.map_or_else(|| key.id.clone(), Text::from),
            channel_type: key.kind,
            channel: Some(key.clone()),
            flags: record.flags,
            setting: record.setting,
            client_seq: 0,
            client_msg_no: record.client_msg_no.clone(),
            stream_no: Text::EMPTY,
            expire: record.expire,
            topic: record.topic.clone(),
            payload,
            system: false,
            extras: Extras { revision: Some(Revision::default()), ..Extras::default() }.into_non_empty(),
            device: None,
            forward: None,
        };
        env.ctx.send_work(shard, Work::ChannelSend(Box::new(event)));
        Ok(())
    }

    fn propose(self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let MessageLookup { ref channel, slot, generation, .. } = self.lookup;
        // Only the payload of an earlier update is stored in the slot.
        let payload_bytes = self.record.revision().map_or(0, |_| self.record.payload.len());
        // A recall also deletes the streamed text, whose size is unknown until the command is applied.
        let text_bytes = if self.record.setting.stream() { EVENT_SNAPSHOT_BYTES_MAX } else { 0 };
        let rows = [
            (update_key(slot, generation, self.record.seq), payload_bytes),
            (keys::events(slot, channel, self.record.seq), text_bytes),
        ];
        if !env.slots.reserve_preimages(env.ctx.now.mono, slot, &rows) {
            return Err(Refusal::Busy);
        }
        let command = UpdateCommand {
            channel: channel.clone(),
            generation,
            seq: self.record.seq,
            message_id: self.record.message_id,
            now_ms: env.ctx.now.wall.0,
            edit: self.edit.clone(),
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
        if let Some(revision) = row.unwrap_or_default().check(self.edit.as_ref().map(|(edit, _)| edit))? {
            return self.finish(env, call, revision);
        }
        let Some(rule) = self.lookup.request.author_rule else { return self.propose(env, call) };
        if env.ctx.steady_ms().saturating_sub(self.record.steady_ms()) >= rule.window_ms {
            return Err(ErrorCode::EditWindowExpired.into());
        }
        let Some((_, payload)) = self.edit.clone() else { return self.propose(env, call) };
        self.start_edit_check(env, call, payload)?;
        self.wait()
    }

    /// Proposes the payload that the edit check has accepted.
    fn on_read(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        _: u32,
        checked: Box<ReadResponse>,
    ) -> StepResult {
        if let (Some((_, payload)), Some(accepted)) = (&mut self.edit, checked.records.first()) {
            *payload = accepted.payload.clone();
        }
        self.propose(env, call)
    }

    /// Fails with the reason for which the edit check was rejected.
    fn on_send_ack(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, ack: Ack) -> StepResult {
        Err(Refusal::Reason(ack.reason))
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
