//! Checks PIN: a read returns the acknowledged pins of the messages that its user may see, and at most 50. No member of
//! a group pins without a role, and a pin is refused only if 50 existing messages may be pinned (http-api 4.17).

use super::{Messages, calls, messages};
use crate::history::chat::ChatCall;
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use std::collections::BTreeMap;
use wukong_api::api::{ApiRequest, ApiResponse, PinnedMessage};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::channel_type::PERSON;
use wukong_api::tables::pins::PINS_MAX;

struct Model<'a> {
    messages: Messages<'a>,
    /// The attempts that were not rejected, by message ID. `true` stands for a pin, and `false` for an unpin.
    writes: BTreeMap<i64, Vec<(&'a ChatCall, bool)>>,
}

fn is_acked(call: &ChatCall) -> bool {
    call.response == Some(ApiResponse::Done)
}

impl<'a> Model<'a> {
    fn new(h: &'a History) -> Self {
        let mut writes = BTreeMap::<_, Vec<_>>::new();
        for call in calls(h) {
            let is_rejected = matches!(call.response, Some(ApiResponse::Refused(Refusal::Coded(_))));
            if let ApiRequest::PinMessage(pin) = &call.request
                && !is_rejected
            {
                writes.entry(pin.message_id).or_default().push((call, pin.is_pinned));
            }
        }
        Self { messages: messages(h), writes }
    }

    /// Returns whether the pin of a message can have the state `is_pinned` during `call`.
    fn may_be(&self, id: i64, is_pinned: bool, call: &ChatCall) -> bool {
        let writes = || self.writes.get(&id).into_iter().flatten();
        let acked = writes().filter(|(w, _)| is_acked(w) && w.ended < call.started).map(|(w, _)| w.started).max();
        let is_current = |w: &ChatCall| w.started <= call.ended && (!is_acked(w) || Some(w.ended) >= acked);
        (!is_pinned && acked.is_none()) || writes().any(|(w, value)| *value == is_pinned && is_current(w))
    }

    fn is_valid_list(&self, pins: &[PinnedMessage], read: &ChatCall) -> bool {
        let may_show = |pin: &PinnedMessage| {
            let message = self.messages.get(&pin.message_id);
            message.is_some_and(|m| m.seq == pin.seq && !m.must_hide(read)) && self.may_be(pin.message_id, true, read)
        };
        let is_lost = |id: &i64| {
            self.messages.get(id).is_some_and(|message| message.must_show(read))
                && !self.may_be(*id, false, read)
                && pins.iter().all(|pin| pin.message_id != *id)
        };
        pins.len() <= PINS_MAX && pins.iter().all(may_show) && !self.writes.keys().any(is_lost)
    }

    fn may_be_full(&self, call: &ChatCall) -> bool {
        let existing = self.messages.iter().filter(|(_, m)| m.send.channel_type == call.kind && !m.is_recalled(call));
        existing.filter(|(id, _)| self.may_be(**id, true, call)).count() >= PINS_MAX
    }
}

/// Checks all calls. Returns the number of pins that reads have returned.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let model = Model::new(h);
    let mut checked = 0;
    for call in calls(h) {
        let is_valid = match (&call.request, &call.response) {
            (ApiRequest::PinMessage(pin), Some(ApiResponse::Done)) => {
                (pin.locator.actor.is_backend() || call.kind == PERSON)
                    && model.messages.get(&pin.message_id).is_none_or(|message| !message.is_recalled(call))
            }
            (_, Some(ApiResponse::Refused(Refusal::Coded(ErrorCode::TooManyPins)))) => model.may_be_full(call),
            (_, Some(ApiResponse::Pins(pins))) => {
                checked += pins.len() as u64;
                model.is_valid_list(pins, call)
            }
            _ => true,
        };
        if !is_valid {
            return violation("PIN", call.ended, format!("{:?} returned {:?}", call.request, call.response));
        }
    }
    Ok(checked)
}
