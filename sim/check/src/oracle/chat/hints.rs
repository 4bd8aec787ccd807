//! Checks HINT: a connection gets a hint only while it has opted in to its topic. A hint or a stream event reaches only
//! users who may see its subject (wire-protocol 8.8).
//!
//! A hint without an ID stands for a command, which a connection gets only before it opts in or out.

use super::{Messages, is_member, messages, streamed_message, uid_of};
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use std::collections::{BTreeMap, VecDeque};
use wukong_api::api::ApiRequest;
use wukong_api::ids::channel_type::PERSON;
use wukong_api::store::updates::DELETED_VERSION;
use wukong_proto::Frame;
use wukong_proto::hints::{Hint, HintTopic};

/// Returns whether `uid` may get `hint` about the channel of type `kind` at the time `at`.
fn is_justified(h: &History, messages: &Messages<'_>, (uid, kind): (&str, u8), hint: &Hint, at: u64) -> bool {
    if let Hint::ReactionsChanged { message_seq } | Hint::PinsChanged { message_seq } = *hint {
        return h.chat.calls.iter().filter(|call| call.kind == kind && call.started <= at).any(|call| {
            let id = match (&call.request, hint.topic()) {
                (ApiRequest::React(react), HintTopic::Reactions) => react.message_id,
                (ApiRequest::PinMessage(pin), HintTopic::Pins) => pin.message_id,
                _ => return false,
            };
            messages.get(&id).is_some_and(|m| m.seq == message_seq && m.is_visible_to(uid))
        });
    }
    if let Hint::StreamEnded { message_id, message_seq } = *hint {
        return messages
            .get(&message_id)
            .is_some_and(|m| (m.send.channel_type, m.seq) == (kind, message_seq) && m.is_visible_to(uid));
    }
    let Hint::MessageUpdated { message_id, message_seq, version, recalled } = *hint else {
        // The users of the direct chat are not on each other's allow lists.
        let is_foreign_receipt = matches!(hint, Hint::MessageRead { .. });
        return is_member(kind, uid) && !(is_foreign_receipt && kind == PERSON && h.person_whitelist);
    };
    let is_deletion = version == DELETED_VERSION && h.chat.is_deleted(kind, message_seq);
    messages.get(&message_id).map_or(is_deletion, |message| {
        (message.send.channel_type, message.seq) == (kind, message_seq)
            && message.is_visible_to(uid)
            && (!recalled || message.may_be_recalled(at))
            && (is_deletion || (1..=message.changes(at).count() as u64).contains(&version))
    })
}

/// Checks every EVENT of the server. Returns the number of hints.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let messages = messages(h);
    let mut checked = 0;
    let mut requests = BTreeMap::<_, VecDeque<(HintTopic, bool)>>::new();
    let mut enabled = BTreeMap::new();
    for (at, conn, frame) in &h.chat.frames {
        let Frame::Event(event) = frame else { continue };
        let uid = uid_of(h, *conn);
        let pending = requests.entry(*conn).or_default();
        let is_valid = if let Some(request) = HintTopic::parse_enable(event) {
            pending.push_back(request);
            true
        } else if let Some((_, kind, hint)) = Hint::parse(event) {
            checked += 1;
            let opt_in = (!event.id.is_empty()).then_some(&true);
            enabled.get(&(*conn, hint.topic())) == opt_in && is_justified(h, &messages, (uid, kind), &hint, *at)
        } else if let Some(id) = streamed_message(h, event) {
            messages.get(&id).is_some_and(|message| message.is_visible_to(uid))
        } else {
            // The remaining events must be the responses to the opt-ins, in order.
            pending.pop_front().is_some_and(|(topic, is_on)| {
                enabled.insert((*conn, topic), is_on);
                let ready = topic.ready_event(is_on);
                (&ready.kind, &ready.data) == (&event.kind, &event.data)
            })
        };
        if !is_valid {
            return violation("HINT", *at, format!("{} must not get {event:?}", h.show_conn(*conn)));
        }
    }
    Ok(checked)
}
