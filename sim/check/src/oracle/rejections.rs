//! Checks INV-13: if every attempt to send a message was definitely rejected, the message is never written to a log and
//! no user receives it.
//!
//! Every reason code except Success and SystemError is a definite rejection, including RateLimit. So are the refusals
//! of an API call for which `Call::was_rejected` holds.

use super::{Logs, observed_sends, violation};
use crate::history::{Event, History, IntentIx, Violation};
use std::collections::BTreeMap;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut is_rejected: BTreeMap<IntentIx, bool> = BTreeMap::new();
    for send in observed_sends(h) {
        *is_rejected.entry(send.intent).or_insert(true) &= send.is_rejected;
    }
    for (at, event) in &h.events {
        let (intent, effect) = match *event {
            Event::Stored { intent, .. } => (intent, "written to a log"),
            Event::RecvOut { intent, .. } => (intent, "delivered"),
            _ => continue,
        };
        if is_rejected.get(&intent) == Some(&true) {
            return violation("INV-13", *at, format!("message {intent} was rejected in every attempt, but {effect}"));
        }
    }
    Ok(is_rejected.values().filter(|is_rejected| **is_rejected).count() as u64)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::{ApiRequest, ApiResponse};
    use wukong_api::error::Refusal;

    #[test]
    fn message_has_no_effect_if_every_attempt_was_rejected() {
        let twice = |second, effect| [(1, send(0)), (2, refusal(22)), (3, send(0)), (4, refusal(second)), (5, effect)];
        assert_events_pass(check, &twice(4, stored(1, 1)), 1);
        assert_events_violate(check, &twice(4, stored(0, 1)), 1, "INV-13");
        assert_events_violate(check, &twice(22, recv(0, 0)), 0, "INV-13");
        assert_eq!(check(&history(&twice(15, stored(0, 1))), &log(1)), Ok(0), "SystemError is an unknown outcome");
    }

    #[test]
    fn busy_call_stores_no_message() {
        let is_valid = |refusal| {
            let mut h = history(&[(3, stored(0, 1))]);
            add_call(&mut h, 1, 2, ApiRequest::Send(Box::default()), ApiResponse::Refused(refusal));
            h.calls[0].intent = Some(0);
            check(&h, &log(1)).is_ok()
        };
        assert!(is_valid(Refusal::Timeout) && !is_valid(Refusal::Busy));
    }
}
