//! API calls that read a channel's messages: a range of seqs (sequence numbers), individual messages, or the last
//! message (http-api 4.5 to 4.10).

use super::{CallEnv, CallState, NextAction, StepResult, invalid_channel};
use crate::api::{ApiResponse, ChannelLocator, MessagePage, MessageSync};
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel};
use crate::limits;
use crate::mutants::Mutant;
use crate::shard_msg::{ReadKind, ReadResponse};
use wukong_proto::Text;

/// The kind of read, which determines the `start`, `end` and `more` fields of the response.
#[derive(Clone, Debug)]
enum ResponseKind {
    /// A range of seqs.
    Window(MessageSync),
    /// A lookup by seq, message id or `client_msg_no`.
    Find,
    /// The last message.
    Last,
}

/// The state of a call that waits for the channel authority (the shard that leads the channel's slot) to read messages.
#[derive(Clone, Debug)]
pub(super) struct ReadMessagesCall {
    channel: ChannelKey,
    response_kind: ResponseKind,
}

pub(super) fn start_sync(env: &mut CallEnv<'_>, call: u64, query: MessageSync) -> StepResult {
    // `check_uid` rejects the reserved system uid. That uid is allowed here, so that an application backend can read
    // the messages that the system sent to a user.
    if *query.login_uid != *channel::SYSTEM_UID {
        channel::check_uid(&query.login_uid).map_err(Refusal::invalid)?;
    }
    let channel = channel::stored_key_for_read(&query.login_uid, &query.channel_id, query.channel_type)
        .map_err(|_| invalid_channel())?;
    let limit = match query.limit {
        n if n <= 0 => limits::SYNC_MESSAGES_DEFAULT,
        n => n.min(limits::SYNC_MESSAGES_MAX),
    } as u64;
    let kind = ReadKind::Window {
        start: query.start,
        end: query.end,
        limit,
        pull_up: query.pull_up,
        bytes: limits::SYNC_BYTES_MAX,
    };
    env.read_with_events(call, 0, channel.clone(), &query.login_uid, kind);
    Ok(NextAction::Wait(CallState::ReadMessages(ReadMessagesCall {
        channel,
        response_kind: ResponseKind::Window(query),
    })))
}

pub(super) fn find(env: &mut CallEnv<'_>, call: u64, locator: &ChannelLocator, kind: ReadKind) -> StepResult {
    if let ReadKind::Find { seqs, ids, client_msg_nos } = &kind
        && seqs.len() + ids.len() + client_msg_nos.len() > limits::FIND_MESSAGES_MAX
    {
        return Err(Refusal::invalid("too many messages: specify at most 1000 per call"));
    }
    let channel = channel::stored_key_for_read(&locator.login_uid, &locator.channel_id, locator.channel_type)
        .map_err(|_| invalid_channel())?;
    let viewer = locator.login_uid.clone();
    let viewer = env.ctx.mutate(Mutant::FindReturnsHidden, viewer, Text::EMPTY);
    start_read(env, call, channel, &viewer, ResponseKind::Find, kind)
}

pub(super) fn read_last(env: &mut CallEnv<'_>, call: u64, locator: &ChannelLocator) -> StepResult {
    let channel = channel::stored_key_for_read(&locator.login_uid, &locator.channel_id, locator.channel_type)
        .map_err(|_| invalid_channel())?;
    let kind = ReadKind::Newest { from: 0, count: 1, read_to: u64::MAX, bytes: 0 };
    start_read(env, call, channel, &locator.login_uid, ResponseKind::Last, kind)
}

fn start_read(
    env: &mut CallEnv<'_>,
    call: u64,
    channel: ChannelKey,
    viewer: &Text,
    response_kind: ResponseKind,
    kind: ReadKind,
) -> StepResult {
    env.read(call, 0, channel.clone(), viewer, kind);
    Ok(NextAction::Wait(CallState::ReadMessages(ReadMessagesCall { channel, response_kind })))
}

impl ReadMessagesCall {
    pub fn on_read(self, response: ReadResponse) -> StepResult {
        response.result.clone()?;
        let (start, end, more) = match &self.response_kind {
            ResponseKind::Window(query) => (query.start, query.end, has_more(query, &response)),
            ResponseKind::Find => (0, 0, response.full),
            ResponseKind::Last => (0, response.last, false),
        };
        let (channel_id, channel_type) = (self.channel.id, self.channel.kind);
        let page = MessagePage {
            start,
            end,
            more,
            deleted_to: response.deleted_to,
            channel_id,
            channel_type,
            messages: response.records,
            events: response.events,
        };
        Ok(NextAction::Respond(ApiResponse::Messages(page)))
    }
}

/// Returns `true` if the requested range may contain more messages than were returned.
fn has_more(query: &MessageSync, response: &ReadResponse) -> bool {
    let (first, last) = response.scanned;
    // `pull_up` means that the read moves toward newer messages.
    let next_seq = if query.pull_up { last + 1 } else { first.saturating_sub(1) };
    // `query.end` is exclusive, and 0 means that the caller specified no end.
    let reached_end = query.end != 0 && next_seq == query.end;
    // A read toward older messages ends at the start of the log, or where all older messages are deleted.
    let reached_start = !query.pull_up && next_seq <= response.deleted_to;
    response.full && !reached_end && !reached_start
}
