//! API calls that append and read message events (http-api 5). An *event* is an update to a message that was already
//! sent, such as streamed text. The events of a message are grouped into *lanes*, one per `event_key`.
//!
//! An append is forwarded to the *channel authority*, the shard that leads the channel's slot, which finds the message
//! in the channel's log. The stored id of a person or agent channel contains the sender's uid. If the request omits
//! that uid, the append first takes it from the message's *session* ([`StreamSession`]). The session is stored in the
//! slot that the request's `channel_id` hashes to, so every append starts on the leader of that slot.

use super::limits;
use crate::api::{EventRequest, EventSync, LanePage, SendResult};
use crate::call::{CallEnv, Execute, StepResult, check_outcome, invalid_channel, resolve_channel, respond, wait};
use crate::error::Refusal;
use crate::ids::{ChannelKey, access, channel};
use crate::shard_msg::{EventJob, MessageQuery, ReadJob, ReadKind, ShardRequest};
use crate::store::events::{Lane, StreamSession};
use crate::tables::messages::events::EventCommand;
use crate::tables::table;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::{Actor, Text};

const AMBIGUOUS_SENDER: Refusal =
    Refusal::invalid("several users sent a message with this client_msg_no to this channel_id: specify from_uid");

impl Execute for EventRequest {
    fn start(mut self, env: &mut CallEnv<'_>) -> StepResult {
        if !self.needs_session() {
            let sender = self.from_uid.clone();
            return route(env, self, &sender);
        }
        let slot = env.led_slot_of(&self.channel_id)?;
        let client_channel = ChannelKey { id: self.channel_id.clone(), kind: self.channel_type };
        env.load(table::stream::get(slot, &client_channel, &self.client_msg_no)).then(move |env, session| {
            let sender = match session {
                Some(session) if session.identifies_sender(self.message_id) => session.from_uid,
                Some(_) => return Err(AMBIGUOUS_SENDER),
                None => Text::from_static(channel::SYSTEM_UID),
            };
            // Leave `from_uid` empty if the request has a message id, because the lookup would then ignore that id.
            if self.message_id == 0 {
                self.from_uid = sender.clone();
            }
            route(env, self, &sender)
        })
    }
}

/// Applies the default timestamp, and sends the event to the authority of the channel that `sender` addresses.
fn route(env: &mut CallEnv<'_>, mut event: EventRequest, sender: &str) -> StepResult {
    if event.occurred_at == 0 {
        event.occurred_at = env.ctx.now.wall.0 as i64;
    }
    let channel = channel::stored_key(sender, &event.channel_id, event.channel_type).map_err(|_| invalid_channel())?;
    let leader = env.ctx.leader_for_key(&channel.id);
    let reply_to = env.ctx.local_address(env.call);
    env.ctx.send_to_leader(leader, ShardRequest::Event(Box::new(EventJob { reply_to, channel, event })));
    wait::EVENT.then(|_, response| respond(response))
}

impl Execute for EventSync {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let log = match &self.actor {
            Actor::Backend => channel::stored_key_for_read(&self.from_uid, &self.channel_id, self.channel_type)
                .map_err(|_| invalid_channel())?,
            Actor::User(uid) => resolve_channel(uid, &self.channel_id, self.channel_type)?,
        };
        read_lanes(env, self, log)
    }
}

/// Responds with the lanes that match the query. A missing, deleted or expired message has no lanes. Private lanes are
/// removed before the limit is applied, unless the backend asks for them (semantics 7.5.1).
///
/// If the message is not in the base channel `log`, its command channel is read next.
fn read_lanes(env: &mut CallEnv<'_>, query: EventSync, log: ChannelKey) -> StepResult {
    let message = MessageQuery {
        client_msg_no: query.client_msg_no.clone(),
        from_uid: query.from_uid.clone(),
        message_id: query.for_message_id,
        is_exact: false,
    };
    let job = env.read_job(0, log.clone(), &query.actor, ReadKind::Message(Box::new(message)));
    env.send_read(ReadJob { events: true, ..job });
    wait::ANY_READ.then(move |env, (_, response)| {
        let command_id = channel::command_id(&log.id);
        match response.result {
            Ok(()) if response.records.is_empty() && log.id != command_id => {
                return read_lanes(env, query, ChannelKey { id: command_id, kind: log.kind });
            }
            Ok(()) | Err(Refusal::MessageGone) => {}
            Err(refusal) => return Err(refusal),
        }
        let shows_private = query.include_private && access::has_backend_rights(&query.actor);
        // A cursor beyond the last event comes from events that a crash or a restore has lost, so it is ignored.
        let is_known = response.events.values().any(|events| query.after_seq <= events.last_seq);
        let is_first_page = query.after_seq == 0 || !is_known;
        let is_selected = |lane: &Lane| {
            (is_first_page || lane.seq > query.after_seq)
                && (query.event_key.is_empty() || lane.key == query.event_key)
                && (shows_private || !lane.is_private())
        };
        let mut lanes: Vec<Lane> =
            response.events.into_values().flat_map(|events| events.lanes).filter(is_selected).collect();
        lanes.sort_by_key(|lane| lane.seq);
        let limit =
            if query.limit == 0 { limits::EVENTS_DEFAULT } else { query.limit.min(limits::EVENTS_MAX) } as usize;
        // Lanes with only deltas all have the seq 0, so no cursor could continue after one of them.
        let limit = limit + lanes.partition_point(|lane| lane.seq == 0);
        let more = lanes.len() > limit;
        lanes.truncate(limit);
        respond(LanePage { lanes, more })
    })
}

/// Proposes the session of a stream message that was just stored. The sender gets its response only after the session
/// is committed.
pub(super) fn register_stream(
    env: &mut CallEnv<'_>,
    channel: ChannelKey,
    session: StreamSession,
    sent: SendResult,
) -> StepResult {
    let slot = env.slot_of(&channel.id);
    let session = StreamSession { message_id: sent.message_id, ..session };
    let command = EventCommand::Register { channel, client_msg_no: sent.client_msg_no.clone(), session };
    env.propose_at_leader(slot, Command::Events(command)).unchecked().then(move |_, outcome| {
        // For a stale command, `check_outcome` would return `Busy`, which tells the client that nothing changed. But
        // the message is already stored, so return `Timeout`, which means that the outcome is unknown.
        if outcome == Outcome::Stale {
            return Err(Refusal::Timeout);
        }
        check_outcome(&outcome)?;
        respond(sent)
    })
}
