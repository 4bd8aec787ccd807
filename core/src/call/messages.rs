//! API calls that read a channel's messages: a range of seqs (sequence numbers), individual messages, or the last
//! message (http-api 4.5 to 4.10).

use super::limits;
use super::{CallEnv, CallState, Execute, StepResult, placeholders, resolve_channel, respond, wait};
use crate::api::{FindMessages, LastMessage, MessagePage, MessageSync, Placeholders};
use crate::ids::ChannelKey;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use alloc::boxed::Box;
use wukong_proto::Text;

/// The kind of read, which determines the `start`, `end` and `more` fields of the response.
#[derive(Clone, Debug)]
enum ResponseKind {
    /// A range of seqs, and the number of messages that the current read may examine.
    Window(MessageSync, u64),
    /// A lookup by seq, message id or `client_msg_no`.
    Find,
    /// The last message.
    Last,
}

/// The state of a call that waits for the channel authority (the shard that leads the channel's slot) to read messages.
#[derive(Clone, Debug)]
struct ReadMessagesCall {
    channel: ChannelKey,
    response_kind: ResponseKind,
}

impl Execute for MessageSync {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let channel = resolve_channel(&self.login_uid, &self.channel_id, self.channel_type)?;
        let window = message_limit(&self);
        read_window(env, call, channel, self, window)
    }
}

fn page_bytes_max(env: &CallEnv<'_>, query: &MessageSync) -> u32 {
    let is_untrusted = env.ctx.config.user_limits.strict && !crate::ids::access::is_backend(&query.login_uid);
    if is_untrusted { limits::STRICT_SYNC_BYTES } else { limits::SYNC_BYTES_MAX }
}

fn message_limit(query: &MessageSync) -> u64 {
    (if query.limit <= 0 { limits::SYNC_MESSAGES_DEFAULT } else { query.limit.min(limits::SYNC_MESSAGES_MAX) }) as u64
}

/// Reads at most `window` messages of the range that `query` specifies. Expired messages count toward `window`.
fn read_window(env: &mut CallEnv<'_>, call: u64, channel: ChannelKey, query: MessageSync, window: u64) -> StepResult {
    let MessageSync { start, end, pull_up, .. } = query;
    let kind = ReadKind::Window { start, end, limit: window, pull_up, bytes: page_bytes_max(env, &query) };
    let job = env.read_job(call, 0, channel.clone(), &query.login_uid, kind);
    env.send_read(ReadJob { events: true, floor: query.floor, ..job });
    let response_kind = ResponseKind::Window(query, window);
    wait(ReadMessagesCall { channel, response_kind })
}

/// Returns the window for another read if expired messages have used up the `window` of a sync with both bounds.
///
/// The Android SDK always starts its gap repair at a message that it already has. If only expired messages followed in
/// the page, it would never get to the messages behind them.
fn wider_window(env: &CallEnv<'_>, query: &MessageSync, window: u64, response: &ReadResponse) -> Option<u64> {
    let is_short = response.full && (response.records.len() as u64) < message_limit(query);
    let is_at_size_limit = response.bytes() > page_bytes_max(env, query) as usize / 2;
    let wider = (window * 8).min(limits::SYNC_MESSAGES_MAX as u64);
    (query.start != 0 && query.end != 0 && is_short && !is_at_size_limit && wider > window).then_some(wider)
}

/// Removes the messages that a wider window has read beyond the limit of `query`.
fn truncate_to_limit(query: &MessageSync, response: &mut ReadResponse) {
    let (count, limit) = (response.records.len(), message_limit(query) as usize);
    if count <= limit {
        return;
    }
    for record in response.records.drain(if query.pull_up { limit..count } else { 0..count - limit }) {
        response.events.remove(&record.message_id);
    }
    (response.full, response.scanned) = (true, (response.records[0].seq, response.records[limit - 1].seq));
}

impl Execute for FindMessages {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let Self { locator, seqs, ids, client_msg_nos, from_uid } = self;
        let kind = ReadKind::Find { seqs, ids, client_msg_nos, from_uid };
        let channel = resolve_channel(&locator.login_uid, &locator.channel_id, locator.channel_type)?;
        let viewer = locator.login_uid.clone();
        start_read(env, call, channel, &viewer, ResponseKind::Find, kind)
    }
}

impl Execute for LastMessage {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let Self { locator } = self;
        let channel = resolve_channel(&locator.login_uid, &locator.channel_id, locator.channel_type)?;
        let kind = ReadKind::Newest { from: 0, count: 1, read_to: u64::MAX, bytes: 0 };
        start_read(env, call, channel, &locator.login_uid, ResponseKind::Last, kind)
    }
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
    wait(ReadMessagesCall { channel, response_kind })
}

impl CallState for ReadMessagesCall {
    fn on_read(
        self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        _: u32,
        mut response: Box<ReadResponse>,
    ) -> StepResult {
        response.result.clone()?;
        if let ResponseKind::Window(query, window) = &self.response_kind {
            if let Some(wider) = wider_window(env, query, *window, &response) {
                return read_window(env, call, self.channel, query.clone(), wider);
            }
            truncate_to_limit(query, &mut response);
        }
        let (start, end, more) = match &self.response_kind {
            ResponseKind::Window(query, _) => (query.start, query.end, has_more(query, &response)),
            ResponseKind::Find => (0, 0, response.full),
            ResponseKind::Last if response.is_outsider() => (0, response.records.last().map_or(0, |r| r.seq), false),
            ResponseKind::Last => (0, response.last, false),
        };
        let placeholders = match &self.response_kind {
            ResponseKind::Window(query, _) => placeholders::select(query, &self.channel, &response),
            _ => Placeholders::default(),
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
            placeholders,
            events: response.events,
        };
        respond(page)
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
