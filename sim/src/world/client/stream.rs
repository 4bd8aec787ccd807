//! The backend workload for streamed messages. A backend sends a message, appends events to it, and finishes the
//! stream. Sometimes the backend resends an event, or has two events in flight at once.
//!
//! Each event belongs to a *lane*, a named part of the message that has its own text. Each `stream.delta` event appends
//! a unique marker `[n]` to the text of its lane, and each `stream.snapshot` event replaces the text with `(n)`. Here
//! `n` is the index of the API call that first sent the event.
//!
//! Some lanes are private, some events overtake their message, and some messages are *twins*: two messages in one
//! channel with different senders and the same `client_msg_no`.

use crate::state_machine::SimStateMachine;
use crate::world::World;
use bytes::Bytes;
use wukong_check::history::payloads::payload;
use wukong_check::history::{ChannelIx, IntentIx};
use wukong_core::api::{ApiRequest, ApiResponse, EventRequest, EventSync, SendRequest};
use wukong_core::ids::{channel, channel_type as t};
use wukong_proto::{Actor, Flags, ReasonCode, Setting, Text};

/// Number of open streams from which a backend starts no further stream.
const OPEN_STREAMS_MAX: usize = 3;
/// The lane that is private from its first event.
const PRIVATE_LANE: &str = "notes";

/// A streamed message to which a backend is still appending events.
#[derive(Clone, Debug)]
pub struct OpenStream {
    /// The fields that all events of the message have in common.
    base: EventRequest,
    /// Index of the call that sent the message. `None` if no node was available.
    send_call: Option<usize>,
    /// Index of the call that sent the latest event, if any.
    last_event_call: Option<usize>,
    /// Index of the call that sent the event before the latest one, if any.
    previous_event_call: Option<usize>,
    /// `true` if another sender has a message with the same `client_msg_no`, so that events must name their sender.
    is_twin: bool,
    /// Index of the call that sent the latest event that marks the lane [`PRIVATE_LANE`] as private, if any.
    private_call: Option<usize>,
}

impl<M: SimStateMachine> World<M> {
    /// Takes one random step for backend `index`. The step starts a stream, or picks an open stream and appends an
    /// event, resends a recent event or reads the events.
    pub(super) fn continue_stream(&mut self, index: usize) {
        let open_count = self.backends[index].open_streams.len();
        if open_count == 0 || (open_count < OPEN_STREAMS_MAX && self.backends[index].rng.chance(150)) {
            return self.start_stream(index);
        }
        let stream_index = self.backends[index].rng.index(open_count);
        let stream = self.backends[index].open_streams[stream_index].clone();
        let last_call = stream.last_event_call.map(|c| &self.history.calls[c]);
        if let Some(last_call) = last_call
            && self.backends[index].rng.chance(if last_call.response.is_some() { 100 } else { 500 })
        {
            let previous = stream.previous_event_call.filter(|_| self.backends[index].rng.chance(400));
            let request = previous.map_or(last_call, |call| &self.history.calls[call]).request.clone();
            self.coverage.events_resent += 1;
            self.call(request, false, Vec::new());
            return;
        }
        let stream_lost = last_call.is_some_and(|c| matches!(&c.response, Some(ApiResponse::Event(e)) if e.incomplete));
        let call_index = self.history.calls.len();
        let rng = &mut self.backends[index].rng;
        // If the server has lost text, often restore the text with a snapshot, which is choice 70 below.
        let choice = if stream_lost && rng.chance(300) { 70 } else { rng.below(100) };
        let snapshot = format!(r#"{{"kind":"text","text":"({call_index})"}}"#);
        let end_payload =
            if rng.chance(100) { format!(r#"{{"snapshot":{snapshot}}}"#) } else { r#"{"end_reason":1}"#.into() };
        let (event_type, event_payload) = match choice {
            0..70 => ("stream.delta", format!(r#"{{"kind":"text","delta":"[{call_index}]"}}"#)),
            70..78 => ("stream.snapshot", snapshot),
            78..84 => ("note", "{}".into()),
            84..90 => ("stream.close", end_payload),
            90..92 => ("stream.error", end_payload),
            92..94 => ("stream.cancel", end_payload),
            94..97 => ("stream.finish", String::new()),
            _ => return self.sync_events(index, stream.base),
        };
        let event = EventRequest {
            event_id: Text::from(format!("e{call_index}")),
            event_type: event_type.into(),
            payload: Bytes::from(event_payload),
            ..stream.base.clone()
        };
        let event = self.address_event(index, &stream, event);
        let marks_private_lane = event.event_key == PRIVATE_LANE && !event.visibility.is_empty();
        let call = self.call(ApiRequest::AppendEvent(event.into()), false, Vec::new());
        let has_failed = self.stored_id(&stream).is_none()
            && stream.send_call.is_none_or(|c| self.history.calls[c].ended.is_some() || self.history.calls[c].lost);
        let backend = &mut self.backends[index];
        let open = &mut backend.open_streams[stream_index];
        open.previous_event_call = open.last_event_call;
        open.last_event_call = call.or(open.last_event_call);
        open.private_call = call.filter(|_| marks_private_lane).or(open.private_call);
        if (event_type == "stream.finish" || has_failed) && backend.rng.chance(500) {
            backend.open_streams.remove(stream_index);
        }
    }

    /// Returns the id of the stream's message, or `None` if the send call has not succeeded.
    fn stored_id(&self, stream: &OpenStream) -> Option<i64> {
        match &self.history.calls[stream.send_call?].response {
            Some(ApiResponse::Sent(sent)) if sent.reason == ReasonCode::SUCCESS => Some(sent.message_id),
            _ => None,
        }
    }

    /// Chooses the lane and the visibility of `event`, and the fields by which it identifies its message.
    fn address_event(&mut self, index: usize, stream: &OpenStream, mut event: EventRequest) -> EventRequest {
        let message_id = self.stored_id(stream);
        let is_known_private =
            stream.private_call.is_some_and(|c| matches!(self.history.calls[c].response, Some(ApiResponse::Event(_))));
        let rng = &mut self.backends[index].rng;
        if event.event_type != "stream.finish" {
            event.event_key = ["", "tool", PRIVATE_LANE][rng.weighted(&[60, 25, 15])].into();
        }
        // A private lane must stay private if later events omit the visibility. A public lane can become private.
        let is_private = match &*event.event_key {
            PRIVATE_LANE => !is_known_private || rng.chance(300),
            "tool" => rng.chance(30),
            _ => false,
        };
        if is_private {
            event.visibility = "private".into();
        }
        if let Some(message_id) = message_id.filter(|_| !stream.is_twin && rng.chance(500)) {
            event.from_uid = Text::EMPTY;
            event.message_id = if rng.chance(500) { message_id } else { 0 };
        }
        event
    }

    /// Starts a stream, and sometimes its twin.
    fn start_stream(&mut self, index: usize) {
        let (_, to) = self.random_user(index);
        let (_, from) = self.random_user(index);
        let group = self.random_channel(index).filter(|_| self.backends[index].rng.chance(600));
        let channel: ChannelIx = match group {
            Some(c) if self.history.channels[c as usize].key.kind != t::AGENT => c,
            _ => {
                let a = self.history.intern_user(&from);
                let b = self.history.intern_user(&to);
                self.history.intern_person_channel(a, b)
            }
        };
        let msg_no = Text::from(format!("m{}", self.history.intents.len()));
        let is_twin = from != to && self.backends[index].rng.chance(200);
        self.send_stream_message(index, channel, from, &msg_no, is_twin);
        if is_twin {
            self.send_stream_message(index, channel, to, &msg_no, is_twin);
        }
    }

    fn send_stream_message(&mut self, index: usize, channel: ChannelIx, from: Text, msg_no: &Text, is_twin: bool) {
        let intent: IntentIx = self.add_api_intent(&from, channel, Flags::RED_DOT, msg_no.clone(), Vec::new());
        let user = self.history.intern_user(&from);
        let base = EventRequest {
            channel_id: self.history.client_channel_id(channel, user),
            channel_type: self.history.channels[channel as usize].key.kind,
            from_uid: from,
            client_msg_no: msg_no.clone(),
            ..EventRequest::default()
        };
        let request = ApiRequest::Send(Box::new(SendRequest {
            from_uid: base.from_uid.clone(),
            channel_id: base.channel_id.clone(),
            channel_type: base.channel_type,
            setting: Setting::STREAM,
            flags: Flags::RED_DOT,
            client_msg_no: base.client_msg_no.clone(),
            payload: Bytes::from(payload(intent, 12)),
            wait: true,
            ..self.random_send_options(index, intent)
        }));
        let mut last_event_call = None;
        if self.backends[index].rng.chance(150) {
            // The first delta overtakes its message.
            let call_index = self.history.calls.len();
            let event = EventRequest {
                event_id: Text::from(format!("e{call_index}")),
                event_type: "stream.delta".into(),
                payload: Bytes::from(format!(r#"{{"kind":"text","delta":"[{call_index}]"}}"#)),
                ..base.clone()
            };
            last_event_call = self.call(ApiRequest::AppendEvent(event.into()), false, Vec::new());
        }
        let send_call = self.call_with_intent(request, intent);
        let stream =
            OpenStream { base, send_call, last_event_call, previous_event_call: None, is_twin, private_call: None };
        self.backends[index].open_streams.push(stream);
    }

    /// Reads the events of a streamed message, like a client that was offline.
    fn sync_events(&mut self, index: usize, base: EventRequest) {
        let after_seq = self.backends[index].rng.below(4);
        let query = EventSync {
            from_uid: base.from_uid,
            channel_id: channel::base_id(&base.channel_id).into(),
            channel_type: base.channel_type,
            client_msg_no: base.client_msg_no,
            after_seq,
            ..EventSync::new(Actor::Backend)
        };
        self.call(ApiRequest::EventSync(query.into()), false, Vec::new());
    }
}
