//! API calls that read a channel's messages: a range of seqs (sequence numbers), individual messages, or the last
//! message (http-api 4.5 to 4.10).

mod direct_send;
mod events;
mod limits;
mod placeholders;
pub mod send;
pub mod updates;

use super::reactions::SummaryRead;
use crate::api::{FindMessages, LastMessage, MessagePage, MessageSync, Placeholders, ReactionSummaries};
use crate::call::{CallEnv, Execute, StepResult, resolve_channel, respond};
use crate::ids::ChannelKey;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};

impl Execute for MessageSync {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let channel = resolve_channel(self.actor.login_uid(), &self.channel_id, self.channel_type)?;
        let window = message_limit(&self);
        read_window(env, channel, self, window)
    }
}

fn page_bytes_max(env: &CallEnv<'_>, query: &MessageSync) -> u32 {
    let is_untrusted = env.ctx.config.user_limits.strict && !crate::ids::access::has_backend_rights(&query.actor);
    if is_untrusted { limits::STRICT_SYNC_BYTES } else { limits::SYNC_BYTES_MAX }
}

fn message_limit(query: &MessageSync) -> u64 {
    (if query.limit <= 0 { limits::SYNC_MESSAGES_DEFAULT } else { query.limit.min(limits::SYNC_MESSAGES_MAX) }) as u64
}

/// Reads at most `window` messages of the range that `query` specifies. Expired messages count toward `window`.
fn read_window(env: &mut CallEnv<'_>, channel: ChannelKey, query: MessageSync, window: u64) -> StepResult {
    let MessageSync { start, end, pull_up, .. } = query;
    let kind = ReadKind::Window { start, end, limit: window, pull_up, bytes: page_bytes_max(env, &query) };
    let job = env.read_job(0, channel.clone(), &query.actor, kind);
    env.read(ReadJob { events: true, floor: query.floor, ..job }).then(move |env, mut read| {
        if let Some(wider) = wider_window(env, &query, window, &read) {
            return read_window(env, channel, query, wider);
        }
        truncate_to_limit(&query, &mut read);
        let more = has_more(&query, &read);
        let placeholders = placeholders::select(&query, &channel, &read);
        SummaryRead::new(env, &channel, query.actor, &read).then(env, move |_, reactions| {
            respond(MessagePage { start, end, more, placeholders, reactions, ..message_page(channel, *read) })
        })
    })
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
    let count = response.records.len();
    let limit = message_limit(query) as usize;
    if count <= limit {
        return;
    }
    for record in response.records.drain(if query.pull_up { limit..count } else { 0..count - limit }) {
        response.events.remove(&record.message_id);
    }
    response.full = true;
    response.scanned = (response.records[0].seq, response.records[limit - 1].seq);
}

impl Execute for FindMessages {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { locator, seqs, ids, client_msg_nos, from_uid } = self;
        let kind = ReadKind::Find { seqs, ids, client_msg_nos, from_uid };
        let channel = locator.resolve()?;
        let viewer = locator.actor.clone();
        env.read(env.read_job(0, channel.clone(), &viewer, kind)).then(move |env, read| {
            SummaryRead::new(env, &channel, viewer, &read).then(env, move |_, reactions| {
                respond(MessagePage { more: read.full, reactions, ..message_page(channel, *read) })
            })
        })
    }
}

impl Execute for LastMessage {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { locator } = self;
        let channel = locator.resolve()?;
        let kind = ReadKind::Newest { from: 0, count: 1, read_to: u64::MAX, marked_seq: 0, bytes: 0 };
        env.read(env.read_job(0, channel.clone(), &locator.actor, kind)).then(move |_, read| {
            let end = if read.is_outsider() { read.records.last().map_or(0, |record| record.seq) } else { read.last };
            respond(MessagePage { end, ..message_page(channel, *read) })
        })
    }
}

/// Returns a page with the messages of `read`, and without a range.
fn message_page(channel: ChannelKey, read: ReadResponse) -> MessagePage {
    MessagePage {
        start: 0,
        end: 0,
        more: false,
        deleted_to: read.deleted_to,
        channel_id: channel.id,
        channel_type: channel.kind,
        messages: read.records,
        placeholders: Placeholders::default(),
        events: read.events,
        reactions: ReactionSummaries::new(),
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
