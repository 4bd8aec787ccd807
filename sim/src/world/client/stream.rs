//! A back end that writes messages while they are read: it begins one, adds events to several of its keys, and ends it; now and then it
//! repeats itself, or has two events under way at once.
//!
//! Each delta is a token of its own in the text, `[n]`, each snapshot begins one anew with `(n)`; n is the call that first said it.

use crate::machine::Machine;
use crate::world::World;
use bytes::Bytes;
use wukong_check::history::payloads::payload;
use wukong_check::history::{ChannelIx, IntentIx};
use wukong_core::api::{ApiAnswer, ApiRequest, EventRequest, EventSync, SendRequest};
use wukong_core::error::Refusal;
use wukong_core::ids::{channel, channel_type as t};
use wukong_proto::{Flags, ReasonCode, Setting, Text};

/// Messages that one back end writes at once.
const OPEN_MAX: usize = 3;

/// A message that is being written.
#[derive(Clone, Debug)]
pub struct Writing {
    /// Its events have all of this in common.
    base: EventRequest,
    /// The call that sent it, and the last event's.
    sent: Option<usize>,
    last: Option<usize>,
    /// It has an audience.
    for_some: bool,
}

impl<M: Machine> World<M> {
    pub(super) fn write_on(&mut self, index: usize) {
        let open = self.admins[index].writing.len();
        if open == 0 || (open < OPEN_MAX && self.admins[index].rng.chance(150)) {
            return self.begin_message(index);
        }
        let at = self.admins[index].rng.index(open);
        let writing = self.admins[index].writing[at].clone();
        let last = writing.last.map(|c| &self.history.calls[c]);
        if let Some(last) = last
            && self.admins[index].rng.chance(if last.answer.is_some() { 100 } else { 500 })
        {
            let again = last.request.clone();
            self.seen.events_repeated += 1;
            self.call(again, false, Vec::new());
            return;
        }
        let lost = last.is_some_and(|c| c.answer == Some(ApiAnswer::Refused(Refusal::StreamLost)));
        let n = self.history.calls.len();
        let rng = &mut self.admins[index].rng;
        let draw = if lost && rng.chance(700) { 70 } else { rng.below(100) };
        let whole = format!(r#"{{"kind":"text","text":"({n})"}}"#);
        let ended = if rng.chance(100) { format!(r#"{{"snapshot":{whole}}}"#) } else { r#"{"end_reason":1}"#.into() };
        let (event_type, payload) = match draw {
            0..70 => ("stream.delta", format!(r#"{{"kind":"text","delta":"[{n}]"}}"#)),
            70..78 => ("stream.snapshot", whole),
            78..84 => ("note", "{}".into()),
            84..90 => ("stream.close", ended),
            90..92 => ("stream.error", ended),
            92..94 => ("stream.cancel", ended),
            94..97 => ("stream.finish", String::new()),
            _ => return self.look_at_events(index, writing.base),
        };
        let key = if rng.chance(700) { "" } else { "tool" };
        let named = rng.chance(500);
        let known = writing.sent.is_some_and(
            |c| matches!(&self.history.calls[c].answer, Some(ApiAnswer::Sent(s)) if s.reason == ReasonCode::SUCCESS),
        );
        if writing.for_some && !known {
            // Only the answer says that the server knows the audience.
            if writing.sent.is_none_or(|c| self.history.calls[c].ended.is_some() || self.history.calls[c].lost) {
                self.admins[index].writing.remove(at);
            }
            return;
        }
        let mut event = EventRequest {
            event_id: Text::from(format!("e{n}")),
            event_type: event_type.into(),
            event_key: key.into(),
            payload: Bytes::from(payload),
            ..writing.base
        };
        if known && !named {
            event.from_uid = Text::EMPTY;
        }
        let call = self.call(ApiRequest::AppendEvent(event.into()), false, Vec::new());
        let writing = &mut self.admins[index].writing;
        writing[at].last = call.or(writing[at].last);
        if event_type == "stream.finish" && self.admins[index].rng.chance(500) {
            self.admins[index].writing.remove(at);
        }
    }

    fn begin_message(&mut self, index: usize) {
        let (_, to) = self.some_user(index);
        let (_, from) = self.some_user(index);
        let room = self.some_channel(index).filter(|_| self.admins[index].rng.chance(600));
        let channel: ChannelIx = match room {
            Some(c) if self.history.channels[c as usize].key.kind != t::AGENT => c,
            _ => {
                let (a, b) = (self.history.user(&from), self.history.user(&to));
                self.history.channel(a, b)
            }
        };
        let no = Text::from(format!("m{}", self.history.intents.len()));
        let intent: IntentIx = self.api_intent(&from, channel, Flags::RED_DOT, no.clone(), Vec::new());
        let user = self.history.user(&from);
        let base = EventRequest {
            channel_id: self.history.shown(channel, user),
            channel_type: self.history.channels[channel as usize].key.kind,
            from_uid: from,
            client_msg_no: no,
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
            ..self.some_rights(index, intent)
        }));
        let sent = self.message_call(request, intent);
        let for_some = !self.history.intents[intent as usize].only.is_empty();
        self.admins[index].writing.push(Writing { base, sent, last: None, for_some });
    }

    /// Somebody who was away asks what became of it.
    fn look_at_events(&mut self, index: usize, base: EventRequest) {
        let from = self.admins[index].rng.below(4);
        let query = EventSync {
            from_uid: base.from_uid,
            channel_id: channel::origin(&base.channel_id).into(),
            channel_type: base.channel_type,
            client_msg_no: base.client_msg_no,
            from,
            ..EventSync::default()
        };
        self.call(ApiRequest::EventSync(query.into()), false, Vec::new());
    }
}
