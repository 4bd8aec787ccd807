//! Events of messages (http-api 5). Their home is the slot of the channel as the producer names it, where the session of the message
//! says what they leave out; the authority of the channel deals with them.

use super::{DAMAGED, Machines, Next, Step, Task, not_served, points};
use crate::api::{ApiAnswer, EventRequest, EventSync, SendRequest, Sent};
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel, kind};
use crate::limits;
use crate::mail::{EventJob, Question};
use crate::map::BTreeSet;
use crate::store::events::{Lane, MessageEvents, NUMBER_TAKEN, StreamSession};
use crate::store::rows::Format;
use crate::store::{Family, Found, Query, keys};
use crate::tables::Command;
use crate::tables::events::EventCommand;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

/// Recent calls that send a message with an audience, by its channel and number. Its readers have it before its session is stored.
#[derive(Clone, Debug, Default)]
pub(super) struct ForSome(BTreeSet<(ChannelKey, Text, u64)>);

impl ForSome {
    pub fn message_of(send: &SendRequest) -> Option<(ChannelKey, Text)> {
        let for_some = !send.channel_id.is_empty() && !send.subscribers.is_empty();
        for_some.then(|| (named(&send.channel_id.detached(), send.channel_type), send.client_msg_no.detached()))
    }

    pub fn add(&mut self, message: Option<(ChannelKey, Text)>, call: u64) {
        self.0.extend(message.map(|(channel, no)| (channel, no, call)));
    }

    /// Those whose message this event may be of. A number that the server makes is not known here.
    pub fn calls(&self, event: &EventRequest) -> impl Iterator<Item = u64> {
        let key = |call: u64| (named(&event.channel_id, event.channel_type), event.client_msg_no.clone(), call);
        self.0.range(key(0)..=key(u64::MAX)).map(|(_, _, call)| *call)
    }

    pub fn retain(&mut self, keep: impl Fn(u64) -> bool) {
        self.0.retain(|(_, _, call)| keep(*call));
    }
}

pub(super) fn append(m: &mut Machines<'_>, call: u64, event: Box<EventRequest>, early: bool) -> Step {
    event.check()?;
    // Only the session knows whether the message has an audience.
    if !event.from_uid.is_empty() && event.message_id != 0 && !kind::takes_audience(event.channel_type) {
        return route(m, call, *event, StreamSession::default());
    }
    let slot = m.slot_of(&event.channel_id);
    if !m.slots.leads(slot) {
        return Err(Refusal::Busy);
    }
    let key = keys::stream(slot, &named(&event.channel_id, event.channel_type), &event.client_msg_no);
    m.load(call, [Query::Get { family: Family::Meta, key }]);
    Ok(Next::Wait(Task::Event(event, early)))
}

/// A channel as its sender names it.
fn named(id: &Text, kind: u8) -> ChannelKey {
    ChannelKey { id: id.clone(), kind }
}

/// The session was read: it fills in what the producer left out.
pub(super) fn on_session(
    m: &mut Machines<'_>,
    call: u64,
    mut event: EventRequest,
    early: bool,
    found: Option<Vec<Found>>,
) -> Step {
    let row = points(found)?.pop().flatten();
    // Without its session it would go to everybody.
    if early && row.is_none() {
        return Err(Refusal::Busy);
    }
    let mut for_some = StreamSession::default();
    if let Some(session) = row.map(|r| StreamSession::decode(&r)).transpose().map_err(|_| DAMAGED)? {
        if !session.takes(&event.from_uid, event.message_id) {
            return Err(NUMBER_TAKEN);
        }
        let same = event.from_uid.is_empty() || event.from_uid == session.from_uid;
        if same {
            event.from_uid = session.from_uid.clone();
        }
        if same && event.message_id == 0 {
            event.message_id = session.message_id;
        }
        if !session.audience.is_empty() {
            for_some = session;
        }
    }
    route(m, call, event, for_some)
}

fn route(m: &mut Machines<'_>, call: u64, mut event: EventRequest, for_some: StreamSession) -> Step {
    if event.from_uid.is_empty() {
        event.from_uid = Text::from_static(channel::SYSTEM_UID);
    }
    if event.occurred_at == 0 {
        event.occurred_at = m.ctx.now.wall.0 as i64;
    }
    let channel = channel::stored(&event.from_uid, &event.channel_id, event.channel_type).map_err(|_| not_served())?;
    let home = m.ctx.home(&channel.id);
    m.ctx.ask(home, Question::Event(Box::new(EventJob { back: m.ctx.here(call), channel, event, for_some })));
    Ok(Next::Wait(Task::Command))
}

pub(super) fn sync(m: &mut Machines<'_>, call: u64, query: Box<EventSync>) -> Step {
    query.check()?;
    let channel =
        channel::read_form(&query.from_uid, &query.channel_id, query.channel_type).map_err(|_| not_served())?;
    let channel = ChannelKey { id: Text::from(channel::origin(&channel.id)), kind: channel.kind };
    let slot = m.slot_of(&channel.id);
    if !m.slots.leads(slot) {
        return Err(Refusal::Busy);
    }
    m.load(call, [Query::Get { family: Family::Meta, key: keys::events(slot, &channel, &query.client_msg_no) }]);
    Ok(Next::Wait(Task::EventSync(query)))
}

/// The lanes as they are stored, those that nobody may see left out before anything is counted (semantics 7.5.1).
pub(super) fn on_lanes(query: &EventSync, found: Option<Vec<Found>>) -> Step {
    let row = points(found)?.pop().flatten();
    let events = row.map(|r| MessageEvents::decode(&r)).transpose().map_err(|_| DAMAGED)?;
    let events = events.filter(|e| query.shown_with == 0 || e.go_with(query.shown_with)).unwrap_or_default();
    let hidden = |l: &Lane| ["private", "restricted"].iter().any(|v| l.visibility.trim().eq_ignore_ascii_case(v));
    let wanted = |l: &Lane| {
        l.seq > query.from
            && (query.event_key.is_empty() || l.key == query.event_key)
            && (query.include_private || !hidden(l))
    };
    let mut lanes: Vec<Lane> = events.lanes.into_iter().filter(wanted).collect();
    lanes.sort_by_key(|l| l.seq);
    let limit = if query.limit == 0 { limits::EVENTS_DEFAULT } else { query.limit.min(limits::EVENTS_MAX) } as usize;
    let more = lanes.len() > limit;
    lanes.truncate(limit);
    Ok(Next::Answer(ApiAnswer::Events(lanes, more)))
}

/// A message that events may follow is stored: who sent it is remembered before they are told.
pub(super) fn register(
    m: &mut Machines<'_>,
    call: u64,
    channel: ChannelKey,
    session: StreamSession,
    sent: Sent,
) -> Next {
    let slot = m.slot_of(&channel.id);
    let session = StreamSession { message_id: sent.message_id, ..session };
    let command = EventCommand::Register { channel, client_msg_no: sent.client_msg_no.clone(), session };
    let (home, back) = (m.ctx.home_of(slot), m.ctx.here(call));
    m.ctx.ask(home, Question::Propose { back, slot, command: Box::new(Command::Events(command)) });
    Next::Wait(Task::Registered(sent))
}
