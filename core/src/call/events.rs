//! API calls that append and read message events, such as streamed text (http-api 5).
//!
//! An append runs on the leader of the slot that the request's `channel_id` hashes to. That slot stores the message's
//! [`StreamSession`], which supplies the fields that the request omits. The event is then forwarded to the channel
//! authority.

use super::{CORRUPT, CallEnv, CallState, NextAction, StepResult, into_rows, invalid_channel};
use crate::api::{ApiResponse, EventRequest, EventSync, SendRequest, SendResult};
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel, kind};
use crate::limits;
use crate::map::BTreeSet;
use crate::shard_msg::{EventJob, ShardRequest};
use crate::store::events::{CLIENT_MSG_NO_IN_USE, Lane, MessageEvents, StreamSession};
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Command;
use crate::tables::events::EventCommand;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

/// Recent calls that send a message with an audience, as `(channel, client_msg_no, call)`.
///
/// Recipients get such a message before its session is stored. An event that arrives in between must be rejected,
/// because its audience is not known yet.
#[derive(Clone, Debug, Default)]
pub(super) struct AudienceSends(BTreeSet<(ChannelKey, Text, u64)>);

impl AudienceSends {
    /// Returns the channel and `client_msg_no` of the message, or `None` if it has no audience.
    pub fn message_key(send: &SendRequest) -> Option<(ChannelKey, Text)> {
        let has_audience = !send.channel_id.is_empty() && !send.subscribers.is_empty();
        has_audience.then(|| {
            (client_channel_key(&send.channel_id.detached(), send.channel_type), send.client_msg_no.detached())
        })
    }

    pub fn add(&mut self, message: Option<(ChannelKey, Text)>, call: u64) {
        self.0.extend(message.map(|(channel, client_msg_no)| (channel, client_msg_no, call)));
    }

    /// Returns the calls that may be sending the message of `event`. Messages with a server-generated `client_msg_no`
    /// are not found.
    pub fn calls_for(&self, event: &EventRequest) -> impl Iterator<Item = u64> {
        let key =
            |call: u64| (client_channel_key(&event.channel_id, event.channel_type), event.client_msg_no.clone(), call);
        self.0.range(key(0)..=key(u64::MAX)).map(|(_, _, call)| *call)
    }

    pub fn retain(&mut self, keep: impl Fn(u64) -> bool) {
        self.0.retain(|(_, _, call)| keep(*call));
    }
}

/// Starts to append an event. `is_send_pending` is `true` if a call that sends the event's message to an audience is
/// still in flight.
pub(super) fn append(env: &mut CallEnv<'_>, call: u64, event: Box<EventRequest>, is_send_pending: bool) -> StepResult {
    event.check()?;
    // The session can be skipped only if no field is missing and the message cannot have an audience.
    if !event.from_uid.is_empty() && event.message_id != 0 && !kind::supports_audience(event.channel_type) {
        return route(env, call, *event, StreamSession::default());
    }
    let slot = env.slot_of(&event.channel_id);
    if !env.slots.leads(slot) {
        return Err(Refusal::Busy);
    }
    let key = keys::stream(slot, &client_channel_key(&event.channel_id, event.channel_type), &event.client_msg_no);
    env.load(call, [Query::Get { family: Family::Meta, key }]);
    Ok(NextAction::Wait(CallState::AppendEvent(event, is_send_pending)))
}

/// Returns the channel key as the sender wrote it, without conversion to stored form.
fn client_channel_key(id: &Text, kind: u8) -> ChannelKey {
    ChannelKey { id: id.clone(), kind }
}

/// Fills in the event's missing sender and message id from the loaded session, then forwards the event.
pub(super) fn on_session(
    env: &mut CallEnv<'_>,
    call: u64,
    mut event: EventRequest,
    is_send_pending: bool,
    results: Option<Vec<QueryResult>>,
) -> StepResult {
    let row = into_rows(results)?.pop().flatten();
    // Without the session, the event would reach users outside the message's audience.
    if is_send_pending && row.is_none() {
        return Err(Refusal::Busy);
    }
    let mut audience_session = StreamSession::default();
    if let Some(session) = row.map(|r| StreamSession::decode(&r)).transpose().map_err(|_| CORRUPT)? {
        if !session.accepts_event(&event.from_uid, event.message_id) {
            return Err(CLIENT_MSG_NO_IN_USE);
        }
        let is_same_sender = event.from_uid.is_empty() || event.from_uid == session.from_uid;
        if is_same_sender {
            event.from_uid = session.from_uid.clone();
        }
        if is_same_sender && event.message_id == 0 {
            event.message_id = session.message_id;
        }
        if !session.audience.is_empty() {
            audience_session = session;
        }
    }
    route(env, call, event, audience_session)
}

/// Applies the default sender and timestamp, and sends the event to the channel authority.
fn route(env: &mut CallEnv<'_>, call: u64, mut event: EventRequest, audience_session: StreamSession) -> StepResult {
    if event.from_uid.is_empty() {
        event.from_uid = Text::from_static(channel::SYSTEM_UID);
    }
    if event.occurred_at == 0 {
        event.occurred_at = env.ctx.now.wall.0 as i64;
    }
    let channel =
        channel::stored_key(&event.from_uid, &event.channel_id, event.channel_type).map_err(|_| invalid_channel())?;
    let leader = env.ctx.leader_for_key(&channel.id);
    env.ctx.send_to_leader(
        leader,
        ShardRequest::Event(Box::new(EventJob {
            reply_to: env.ctx.local_address(call),
            channel,
            event,
            audience_session,
        })),
    );
    Ok(NextAction::Wait(CallState::AwaitResult))
}

/// Starts a call that returns the stored event lanes of one message.
pub(super) fn start_sync(env: &mut CallEnv<'_>, call: u64, query: Box<EventSync>) -> StepResult {
    query.check()?;
    let channel = channel::stored_key_for_read(&query.from_uid, &query.channel_id, query.channel_type)
        .map_err(|_| invalid_channel())?;
    let channel = ChannelKey { id: Text::from(channel::base_id(&channel.id)), kind: channel.kind };
    let slot = env.slot_of(&channel.id);
    if !env.slots.leads(slot) {
        return Err(Refusal::Busy);
    }
    env.load(call, [Query::Get { family: Family::Meta, key: keys::events(slot, &channel, &query.client_msg_no) }]);
    Ok(NextAction::Wait(CallState::EventSync(query)))
}

/// Responds with the stored lanes that match the query. Hidden lanes are removed before the limit is applied (semantics
/// 7.5.1).
pub(super) fn on_lanes(query: &EventSync, results: Option<Vec<QueryResult>>) -> StepResult {
    let row = into_rows(results)?.pop().flatten();
    let events = row.map(|r| MessageEvents::decode(&r)).transpose().map_err(|_| CORRUPT)?;
    let events = events.filter(|e| query.for_message_id == 0 || e.belong_to(query.for_message_id)).unwrap_or_default();
    let is_hidden =
        |lane: &Lane| ["private", "restricted"].iter().any(|v| lane.visibility.trim().eq_ignore_ascii_case(v));
    let is_selected = |lane: &Lane| {
        lane.seq > query.after_seq
            && (query.event_key.is_empty() || lane.key == query.event_key)
            && (query.include_private || !is_hidden(lane))
    };
    let mut lanes: Vec<Lane> = events.lanes.into_iter().filter(is_selected).collect();
    lanes.sort_by_key(|lane| lane.seq);
    let limit = if query.limit == 0 { limits::EVENTS_DEFAULT } else { query.limit.min(limits::EVENTS_MAX) } as usize;
    let more = lanes.len() > limit;
    lanes.truncate(limit);
    Ok(NextAction::Respond(ApiResponse::Events(lanes, more)))
}

/// Proposes the session of a stored message that may receive events. The sender gets its response only after the
/// session is committed.
pub(super) fn register_stream(
    env: &mut CallEnv<'_>,
    call: u64,
    channel: ChannelKey,
    session: StreamSession,
    sent: SendResult,
) -> NextAction {
    let slot = env.slot_of(&channel.id);
    let session = StreamSession { message_id: sent.message_id, ..session };
    let command = EventCommand::Register { channel, client_msg_no: sent.client_msg_no.clone(), session };
    let (leader, reply_to) = (env.ctx.slot_leader(slot), env.ctx.local_address(call));
    env.ctx
        .send_to_leader(leader, ShardRequest::Propose { reply_to, slot, command: Box::new(Command::Events(command)) });
    NextAction::Wait(CallState::RegisterStream(sent))
}
