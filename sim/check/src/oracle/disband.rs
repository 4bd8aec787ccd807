//! INV-45: nothing is added to a disbanded channel, nor to its commands, by what was sent after the disband was answered.

use super::{Logs, broken, judgements};
use crate::history::{History, Violation};
use wukong_api::ids::channel_type as t;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for j in judgements(h).into_iter().filter(|j| j.reason.is_some()) {
        let Some(channel) = h.intents[j.intent as usize].channel else { continue };
        let key = &h.channels[h.origin(channel) as usize].key;
        let binds = !matches!(key.kind, t::CUSTOMER_SERVICE | t::INFO | t::VISITORS | t::AGENT);
        if !binds || !h.model().flag(key, |f| f.disband, j.from, j.to).certainly() {
            continue;
        }
        judged += 1;
        if j.reason == Some(1) {
            let what =
                format!("message {} was accepted into {}, which was disbanded", j.intent, h.show_channel(channel));
            return broken("INV-45", j.to, what);
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::{Event, Wrongs};
    use wukong_api::api::{ApiAnswer, ApiRequest};

    #[test]
    fn a_disband_is_the_end() {
        let told = |answer, ended, command: bool| {
            let mut h = history(&[(5, send(0)), (6, answer)]);
            let channel = group(&mut h);
            let key = h.channels[channel as usize].key.clone();
            call(&mut h, 2, ended, ApiRequest::Disband { channel: key }, ApiAnswer::Done);
            if command {
                h.intents[0].channel = Some(h.commands(channel));
            }
            h
        };
        let refused = Event::AckOut { link: 0, intent: 0, id: 1, seq: 0, reason: 24, wrong: Wrongs::default() };
        fine(check, &told(refused, 3, false), &[]);
        broken_by(check, &told(ack(0, 1), 3, false), &[], "INV-45");
        broken_by(check, &told(ack(0, 1), 3, true), &[], "INV-45");
        assert_eq!(check(&told(ack(0, 1), 7, false), &[]), Ok(0));
    }
}
