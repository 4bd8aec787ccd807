//! The backend workload for streamed messages. A backend sends a message, appends events to it, and finishes the
//! stream. Sometimes the backend resends an event, or has two events in flight at once.
//!
//! Each event belongs to a *lane*, a named part of the message that has its own text. Each `stream.delta` event appends
//! a unique marker `[n]` to the text of its lane, and each `stream.snapshot` event replaces the text with `(n)`. Here
//! `n` is the index of the API call that first sent the event.

use crate::state_machine::SimStateMachine;
use crate::world::World;
use bytes::Bytes;
use wukong_check::history::payloads::payload;
use wukong_check::history::{ChannelIx, IntentIx};
use wukong_core::api::{ApiRequest, ApiResponse, EventRequest, EventSync, SendRequest};
use wukong_core::error::Refusal;
use wukong_core::ids::{channel, channel_type as t};
use wukong_proto::{Flags, ReasonCode, Setting, Text};

/// Maximum number of messages that one backend streams at the same time.
const OPEN_STREAMS_MAX: usize = 3;

/// A streamed message to which a backend is still appending events.
#[derive(Clone, Debug)]
pub struct OpenStream {
    /// The fields that all events of the message have in common.
    base: EventRequest,
    /// Index of the call that sent the message. `None` if no node was available.
    send_call: Option<usize>,
    /// Index of the call that sent the latest event, if any.
    last_event_call: Option<usize>,
    /// `true` if the message is restricted to an audience, which is a list of users.
    has_audience: bool,
}

impl<M: SimStateMachine> World<M> {
    /// Takes one random step for backend `index`. The step starts a stream, or picks an open stream and appends an
    /// event, resends the latest event or reads the events.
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
            let request = last_call.request.clone();
            self.coverage.events_resent += 1;
            self.call(request, false, Vec::new());
            return;
        }
        let stream_lost = last_call.is_some_and(|c| c.response == Some(ApiResponse::Refused(Refusal::StreamLost)));
        let call_index = self.history.calls.len();
        let rng = &mut self.backends[index].rng;
        // `StreamLost` means that the server has lost the accumulated text. In that case, usually restore the text with
        // a snapshot, which is choice 70 below.
        let choice = if stream_lost && rng.chance(700) { 70 } else { rng.below(100) };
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
        let lane = if rng.chance(700) { "" } else { "tool" };
        let names_sender = rng.chance(500);
        let is_acked = stream.send_call.is_some_and(|c| {
            matches!(&self.history.calls[c].response, Some(ApiResponse::Sent(s)) if s.reason == ReasonCode::SUCCESS)
        });
        if stream.has_audience && !is_acked {
            // Only a successful response to the send call proves that the server knows the audience, so send no events
            // before that response. If the send call failed, abandon the stream.
            if stream.send_call.is_none_or(|c| self.history.calls[c].ended.is_some() || self.history.calls[c].lost) {
                self.backends[index].open_streams.remove(stream_index);
            }
            return;
        }
        let mut event = EventRequest {
            event_id: Text::from(format!("e{call_index}")),
            event_type: event_type.into(),
            event_key: lane.into(),
            payload: Bytes::from(event_payload),
            ..stream.base
        };
        if is_acked && !names_sender {
            event.from_uid = Text::EMPTY;
        }
        let call = self.call(ApiRequest::AppendEvent(event.into()), false, Vec::new());
        let streams = &mut self.backends[index].open_streams;
        streams[stream_index].last_event_call = call.or(streams[stream_index].last_event_call);
        if event_type == "stream.finish" && self.backends[index].rng.chance(500) {
            self.backends[index].open_streams.remove(stream_index);
        }
    }

    fn start_stream(&mut self, index: usize) {
        let (_, to) = self.random_user(index);
        let (_, from) = self.random_user(index);
        let group = self.random_channel(index).filter(|_| self.backends[index].rng.chance(600));
        let channel: ChannelIx = match group {
            Some(c) if self.history.channels[c as usize].key.kind != t::AGENT => c,
            _ => {
                let (a, b) = (self.history.intern_user(&from), self.history.intern_user(&to));
                self.history.intern_person_channel(a, b)
            }
        };
        let msg_no = Text::from(format!("m{}", self.history.intents.len()));
        let intent: IntentIx = self.add_api_intent(&from, channel, Flags::RED_DOT, msg_no.clone(), Vec::new());
        let user = self.history.intern_user(&from);
        let base = EventRequest {
            channel_id: self.history.client_channel_id(channel, user),
            channel_type: self.history.channels[channel as usize].key.kind,
            from_uid: from,
            client_msg_no: msg_no,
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
        let send_call = self.call_with_intent(request, intent);
        let has_audience = !self.history.intents[intent as usize].audience.is_empty();
        self.backends[index].open_streams.push(OpenStream { base, send_call, last_event_call: None, has_audience });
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
            ..EventSync::default()
        };
        self.call(ApiRequest::EventSync(query.into()), false, Vec::new());
    }
}
