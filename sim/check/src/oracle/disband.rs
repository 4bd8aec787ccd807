//! Checks INV-45: after the API call that disbands a channel has returned, the channel accepts no new message. The same
//! applies to its command channel, which stores the channel's `sync_once` messages.

use super::{Logs, observed_sends, violation};
use crate::history::{History, Violation};
use wukong_api::ids::channel_type as t;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for send in observed_sends(h).into_iter().filter(|send| send.reason.is_some()) {
        let Some(channel) = h.intents[send.intent as usize].channel else { continue };
        let key = &h.channels[h.origin(channel) as usize].key;
        // The server ignores the disband flag for these channel types.
        let can_disband = !matches!(key.kind, t::CUSTOMER_SERVICE | t::INFO | t::VISITORS | t::AGENT);
        if !can_disband || !h.model().flag(key, |f| f.disband, send.from, send.to).is_certain() {
            continue;
        }
        checked += 1;
        // Reason 1 is Success.
        if send.reason == Some(1) {
            let message =
                format!("message {} was accepted into {}, which was disbanded", send.intent, h.show_channel(channel));
            return violation("INV-45", send.to, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::{Event, ViolationFlags};
    use wukong_api::api::Disband;
    use wukong_api::api::{ApiRequest, ApiResponse};

    #[test]
    fn disbanded_channel_accepts_no_messages() {
        let history_with = |response, ended, command: bool| {
            let mut h = history(&[(5, send(0)), (6, response)]);
            let channel = add_group(&mut h);
            let key = h.channels[channel as usize].key.clone();
            add_call(&mut h, 2, ended, ApiRequest::Disband(Disband { channel: key }), ApiResponse::Done);
            if command {
                h.intents[0].channel = Some(h.intern_command_channel(channel));
            }
            h
        };
        let refused =
            Event::AckOut { conn: 0, intent: 0, id: 1, seq: 0, reason: 24, violations: ViolationFlags::default() };
        assert_passes(check, &history_with(refused, 3, false), &[]);
        assert_violates(check, &history_with(ack(0, 1), 3, false), &[], "INV-45");
        assert_violates(check, &history_with(ack(0, 1), 3, true), &[], "INV-45");
        assert_eq!(check(&history_with(ack(0, 1), 7, false), &[]), Ok(0));
    }
}
