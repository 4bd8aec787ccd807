//! SERVED: without faults a cluster refuses nothing for its own sake, at whatever node it is asked; and a rolling restart costs no
//! message its SENDACK. That no SEND ends with SystemError without faults is judged by `progress`.

use super::{Logs, broken, judgements};
use crate::history::troubles::Troubles;
use crate::history::{Call, Event, History, Violation};
use crate::scenario::fault::Kind;
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::error::{CloseReason, Refusal};
use wukong_proto::ReasonCode;

const NAME: &str = "SERVED";

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    if !h.calm {
        return rolling(h);
    }
    let troubles = Troubles::of(h);
    let (mut judged, mut limited) = (0, 0);
    for j in judgements(h).iter().filter(|j| !troubles.shaken(j.from, j.to)) {
        judged += 1;
        limited += u64::from(j.reason == Some(ReasonCode::RATE_LIMIT.0));
        if limited > h.no_room {
            return broken(NAME, j.to, format!("message {}: RateLimit, and no queue was full", j.intent));
        }
    }
    for call in h.calls.iter().filter(|c| h.no_room == 0 && matches!(c.answer, Some(ApiAnswer::Refused(Refusal::Busy))))
    {
        // A node alone says so, too, when two of these meet.
        let races = matches!(call.request, ApiRequest::ChangeList { .. } | ApiRequest::AppendEvent(_));
        let at = call.ended.unwrap_or(call.began);
        if !races && !overtaken(h, call) && !troubles.shaken(call.began, at) {
            return broken(NAME, at, format!("n{} is busy, and nothing is wrong: {:?}", call.node, call.request));
        }
    }
    for (at, event) in h.events.iter().filter(|_| !h.hooks.token_check) {
        if let Event::CloseOut { link, reason: CloseReason::ConnectUnavailable | CloseReason::AuthTimeout } = *event
            && !troubles.shaken(h.links[link as usize].opened, *at)
        {
            return broken(NAME, *at, format!("{} is turned away, and nothing is wrong", h.show_link(link)));
        }
    }
    Ok(judged)
}

/// An acknowledgement of commands, and a sync of the same user at the same time (semantics 6.5.2).
fn overtaken(h: &History, ack: &Call) -> bool {
    let ApiRequest::CommandAck { uid } = &ack.request else { return false };
    let syncs = h.calls.iter().filter(|c| matches!(&c.request, ApiRequest::CommandSync { uid: of, .. } if of == uid));
    syncs.filter(|c| Some(c.began) <= ack.ended).any(|c| c.ended.is_none_or(|at| ack.began <= at))
}

/// Of messages that can be repeated, at nodes that were not told to stop.
fn rolling(h: &History) -> Result<u64, Violation> {
    let ([(Kind::Roll, began, _)], 3.., []) = (&h.faults[..], h.nodes, &h.hooks.checkers[..]) else { return Ok(0) };
    let stop =
        |(at, event): &(u64, Event)| if let Event::Stopping { node } = event { Some((*at, *node)) } else { None };
    let stops: Vec<(u64, u8)> = h.events.iter().filter_map(stop).collect();
    let mut judged = 0;
    for j in judgements(h).iter().filter(|j| j.from >= *began) {
        let (Some(link), Some(reason)) = (j.link, j.reason.map(ReasonCode)) else { continue };
        let (l, i) = (&h.links[link as usize], &h.intents[j.intent as usize]);
        let stopping = stops.iter().any(|(at, node)| *node == l.node() && (l.opened..=j.to).contains(at));
        if stopping || i.no.is_empty() || i.flags.no_persist() {
            continue;
        }
        judged += 1;
        if matches!(reason, ReasonCode::SYSTEM_ERROR | ReasonCode::RATE_LIMIT) {
            return broken(
                NAME,
                j.to,
                format!("message {} on {}: {reason} in a rolling restart", j.intent, h.show_link(link)),
            );
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::Wrongs;

    #[test]
    fn nothing_is_refused_without_faults_or_in_a_rolling_restart() {
        for faults in [vec![], vec![(Kind::Roll, 0, 0)]] {
            let answered = |reason| {
                let ack = Event::AckOut { link: 0, intent: 0, id: 1, seq: 0, reason, wrong: Wrongs::default() };
                History {
                    nodes: 3,
                    calm: faults.is_empty(),
                    faults: faults.clone(),
                    ..history(&[(1, send(0)), (2, ack)])
                }
            };
            fine(check, &answered(1), &[]);
            broken_by(check, &answered(ReasonCode::RATE_LIMIT.0), &[], NAME);
        }
    }

    #[test]
    fn an_acknowledgement_is_refused_only_for_a_sync_at_the_same_time() {
        let holds = |uid: &str, began| {
            let mut h = History { nodes: 3, calm: true, ..history(&[]) };
            call(&mut h, 3, 5, ApiRequest::CommandAck { uid: "b".into() }, ApiAnswer::Refused(Refusal::Busy));
            call(&mut h, began, began + 1, ApiRequest::CommandSync { uid: uid.into(), limit: 1 }, ApiAnswer::Done);
            check(&h, &[]).is_ok()
        };
        assert!(holds("b", 4) && !holds("a", 4) && !holds("b", 1) && !holds("b", 6));
    }
}
