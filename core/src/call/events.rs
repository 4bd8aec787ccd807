//! API calls that append and read message events (http-api 5). An *event* is an update to a message that was already
//! sent, such as streamed text. The events of a message are grouped into *lanes*, one per `event_key`.
//!
//! An append is forwarded to the *channel authority*, the shard that leads the channel's slot, which finds the message
//! in the channel's log. The stored id of a person or agent channel contains the sender's uid. If the request omits
//! that uid, the append first takes it from the message's *session* ([`StreamSession`]). The session is stored in the
//! slot that the request's `channel_id` hashes to, so every append starts on the leader of that slot.

use super::limits;
use super::{
    CORRUPT, CallEnv, CallState, Execute, StateBox, StepResult, check_outcome, into_rows, invalid_channel,
    resolve_channel, respond, wait,
};
use crate::api::{EventRequest, EventResponse, EventSync, LanePage, SendResult};
use crate::error::Refusal;
use crate::ids::{ChannelKey, access, channel};
use crate::shard_msg::{EventJob, MessageQuery, ReadKind, ReadResponse, ShardRequest};
use crate::store::events::{Lane, StreamSession};
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Command;
use crate::tables::Outcome;
use crate::tables::events::EventCommand;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

const AMBIGUOUS_SENDER: Refusal =
    Refusal::invalid("several users sent a message with this client_msg_no to this channel_id: specify from_uid");

impl Execute for EventRequest {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        if !self.needs_session() {
            let sender = self.from_uid.clone();
            return route(env, call, self, &sender);
        }
        let slot = env.led_slot(env.slot_of(&self.channel_id))?;
        let client_channel = ChannelKey { id: self.channel_id.clone(), kind: self.channel_type };
        env.load(
            call,
            [Query::Get { family: Family::Meta, key: keys::stream(slot, &client_channel, &self.client_msg_no) }],
        );
        wait(self)
    }
}

impl CallState for EventRequest {
    /// Forwards the event to the channel of the sender that the loaded session names. Without a session, the sender is
    /// the system uid.
    fn on_rows(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let row = into_rows(results)?.pop().flatten();
        let sender = match row.map(|row| StreamSession::decode(&row)).transpose().map_err(|_| CORRUPT)? {
            Some(session) if session.identifies_sender(self.message_id) => session.from_uid,
            Some(_) => return Err(AMBIGUOUS_SENDER),
            None => Text::from_static(channel::SYSTEM_UID),
        };
        // Leave `from_uid` empty if the request has a message id, because the lookup would then ignore that id.
        if self.message_id == 0 {
            self.from_uid = sender.clone();
        }
        route(env, call, *self, &sender)
    }
}

/// Applies the default timestamp, and sends the event to the authority of the channel that `sender` addresses.
fn route(env: &mut CallEnv<'_>, call: u64, mut event: EventRequest, sender: &str) -> StepResult {
    if event.occurred_at == 0 {
        event.occurred_at = env.ctx.now.wall.0 as i64;
    }
    let channel = channel::stored_key(sender, &event.channel_id, event.channel_type).map_err(|_| invalid_channel())?;
    let (leader, reply_to) = (env.ctx.leader_for_key(&channel.id), env.ctx.local_address(call));
    env.ctx.send_to_leader(leader, ShardRequest::Event(Box::new(EventJob { reply_to, channel, event })));
    wait(AwaitEvent)
}

/// The state of an append while the channel authority processes the event.
#[derive(Clone, Debug)]
struct AwaitEvent;

impl CallState for AwaitEvent {
    fn on_event(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, response: EventResponse) -> StepResult {
        respond(response)
    }
}

/// The state of a call that returns the event lanes of one message.
#[derive(Clone, Debug)]
struct EventSyncCall {
    query: EventSync,
    /// The channel whose log is being read. If the message is not in a base channel, its command channel is read next.
    log: ChannelKey,
}

impl Execute for EventSync {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let log = if self.login_uid.is_empty() {
            channel::stored_key_for_read(self.reader(), &self.channel_id, self.channel_type)
                .map_err(|_| invalid_channel())?
        } else {
            resolve_channel(&self.login_uid, &self.channel_id, self.channel_type)?
        };
        Box::new(EventSyncCall { query: self, log }).read(env, call)
    }
}

impl EventSyncCall {
    fn read(self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let query = MessageQuery {
            client_msg_no: self.query.client_msg_no.clone(),
            from_uid: self.query.from_uid.clone(),
            message_id: self.query.for_message_id,
            is_exact: false,
        };
        env.read_with_events(call, 0, self.log.clone(), &self.query.login_uid, ReadKind::Message(Box::new(query)));
        self.wait()
    }
}

impl CallState for EventSyncCall {
    /// Responds with the lanes that match the query. A missing, deleted or expired message has no lanes. Private lanes
    /// are removed before the limit is applied, unless the backend asks for them (semantics 7.5.1).
    fn on_read(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        _: u32,
        response: Box<ReadResponse>,
    ) -> StepResult {
        let command_id = channel::command_id(&self.log.id);
        match response.result {
            Ok(()) if response.records.is_empty() && self.log.id != command_id => {
                self.log.id = command_id;
                return self.read(env, call);
            }
            Ok(()) | Err(Refusal::MessageGone) => {}
            Err(refusal) => return Err(refusal),
        }
        let query = &self.query;
        let shows_private = query.include_private && access::is_backend(&query.login_uid);
        // A cursor beyond the last event comes from events that a crash or a restore has lost, so it is ignored.
        let is_known = response.events.values().any(|events| query.after_seq <= events.last_seq);
        let is_selected = |lane: &Lane| {
            (lane.seq > query.after_seq || !is_known)
                && (query.event_key.is_empty() || lane.key == query.event_key)
                && (shows_private || !lane.is_private())
        };
        let mut lanes: Vec<Lane> =
            response.events.into_values().flat_map(|events| events.lanes).filter(is_selected).collect();
        lanes.sort_by_key(|lane| lane.seq);
        let limit =
            if query.limit == 0 { limits::EVENTS_DEFAULT } else { query.limit.min(limits::EVENTS_MAX) } as usize;
        let more = lanes.len() > limit;
        lanes.truncate(limit);
        respond(LanePage { lanes, more })
    }
}

/// Proposes the session of a stream message that was just stored. The sender gets its response only after the session
/// is committed.
pub(super) fn register_stream(
    env: &mut CallEnv<'_>,
    call: u64,
    channel: ChannelKey,
    session: StreamSession,
    sent: SendResult,
) -> StepResult {
    let slot = env.slot_of(&channel.id);
    let session = StreamSession { message_id: sent.message_id, ..session };
    let command = EventCommand::Register { channel, client_msg_no: sent.client_msg_no.clone(), session };
    let (leader, reply_to) = (env.ctx.slot_leader(slot), env.ctx.local_address(call));
    env.ctx
        .send_to_leader(leader, ShardRequest::Propose { reply_to, slot, command: Box::new(Command::Events(command)) });
    wait(RegisterStream(sent))
}

/// The state of a call that commits the session of a stored message. The value is the response.
#[derive(Clone, Debug)]
struct RegisterStream(SendResult);

impl CallState for RegisterStream {
    fn on_applied(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, outcome: &Outcome) -> StepResult {
        // For a stale command, `check_outcome` would return `Busy`, which tells the client that nothing changed. But
        // the message is already stored, so return `Timeout`, which means that the outcome is unknown.
        if *outcome == Outcome::Stale {
            return Err(Refusal::Timeout);
        }
        check_outcome(outcome)?;
        respond(self.0)
    }
}
