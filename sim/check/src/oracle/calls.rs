//! CALL: whoever asks the API is answered in the time that a call has, also when nobody else asks anything; and when nothing held the
//! call up the answer is not that its time is over.

use super::{Logs, broken};
use crate::clock::SEC;
use crate::history::troubles::{Troubles, stood_still};
use crate::history::{Call, Event, History, Violation};
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::error::Refusal;

/// The deadline of a call, and what a clock may run slow by.
const WITHIN: u64 = wukong_api::limits::CALL.as_nanos() as u64 + SEC;
/// The deadline of a call on a clock that runs slightly fast, ns.
const DEADLINE: u64 = wukong_api::limits::CALL.as_nanos() as u64 / 1000 * 999;
/// More than any call needs.
const CALM: u64 = 6 * SEC;
/// What the slowest disk takes to read and write one event.
const EVENT: u64 = SEC / 10;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let end = h.events.last().map_or(0, |(at, _)| *at);
    let crash = |(at, event): &(u64, Event)| match event {
        Event::Crash { node, .. } => Some((*at, usize::from(*node))),
        _ => None,
    };
    let crashes: Vec<(u64, usize)> = h.events.iter().filter_map(crash).collect();
    let troubles = Troubles::of(h);
    // Any backlog that the faults left must be gone by then, as for SENDs in `progress`.
    let quiet = h.events.iter().find(|(_, event)| *event == Event::Quiet);
    let recovered = quiet.map_or(u64::MAX, |(at, _)| at + CALM + h.pause_max);
    let mut judged = 0;
    for call in &h.calls {
        let Some(taken) = call.taken else { continue };
        // A process that ends answers nobody.
        let ends =
            crashes[crashes.partition_point(|(at, _)| *at < taken)..].iter().find(|(_, node)| *node == call.node);
        let over = call.ended.unwrap_or_else(|| ends.map_or(end, |(at, _)| *at));
        judged += 1;
        let due = taken + WITHIN;
        if over > due && over > due + stood_still(h, taken, over) {
            let late = (over - due) / 1_000_000;
            return broken("CALL", due, format!("not answered in time, by {late} ms at least: {:?}", call.request));
        }
        let timed_out = matches!(call.answer, Some(ApiAnswer::Refused(Refusal::Timeout)));
        let throttled = || taken < recovered && over - taken >= DEADLINE && h.was_throttled(taken, over);
        if timed_out && !throttled() && troubles.due(taken, CALM) + EVENT * queued(h, &troubles, call, taken) < over {
            return broken("CALL", over, format!("its time was over, and nothing had held it up: {:?}", call.request));
        }
    }
    Ok(judged)
}

/// Events of one message are stored one after the other: how many were unanswered when this one came in a time of trouble.
fn queued(h: &History, troubles: &Troubles, call: &Call, taken: u64) -> u64 {
    let ApiRequest::AppendEvent(own) = &call.request else { return 0 };
    let same = |c: &&Call| matches!(&c.request, ApiRequest::AppendEvent(e) if e.client_msg_no == own.client_msg_no && e.channel_id == own.channel_id);
    let ahead = h.calls.iter().filter(same).filter(|c| c.began < call.began && c.ended > Some(taken));
    if troubles.due(taken, 0) > taken { ahead.count() as u64 } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::scenario::fault::Kind;
    use wukong_api::pages::Pages;

    fn asked(ended: Option<u64>, events: &[(u64, Event)]) -> History {
        let mut h = history(events);
        let answer = ended.map(|_| ApiAnswer::Refused(Refusal::Busy));
        let (taken, ended) = (Some(2 * SEC), ended.map(|at| at * SEC));
        h.calls.push(Call { taken, ended, answer, ..Call::new(ApiRequest::SystemUids, SEC) });
        h
    }

    #[test]
    fn every_call_is_answered_in_time() {
        let end = (60, Event::Quiet);
        fine(check, &asked(Some(12), &[end]), &[]);
        broken_by(check, &asked(Some(14), &[end]), &[], "CALL");
        broken_by(check, &asked(None, &[end]), &[], "CALL");
        fine(check, &asked(None, &[(5, Event::Crash { node: 0, kept: 0 }), end]), &[]);
        broken_by(check, &asked(None, &[(5, Event::Crash { node: 1, kept: 0 }), end]), &[], "CALL");
        let mut paused = asked(Some(15), &[end]);
        paused.faults.push((Kind::Pause, 11 * SEC, 15 * SEC));
        fine(check, &paused, &[]);
        let mut over = asked(Some(12), &[end]);
        over.calls[0].answer = Some(ApiAnswer::Refused(Refusal::Timeout));
        broken_by(check, &over, &[], "CALL");
        over.faults.push((Kind::Stall, 3 * SEC, 11 * SEC));
        fine(check, &over, &[]);
    }

    #[test]
    fn timeout_is_excused_only_by_long_saturation_of_a_reduced_load_limit() {
        let excused = |pages: Pages, ended: u64, spans: &[(u64, u64)]| {
            let mut h = asked(Some(ended), &[(60, Event::Quiet)]);
            (h.pages, h.calls[0].answer) = (pages, Some(ApiAnswer::Refused(Refusal::Timeout)));
            spans.iter().for_each(|(from, to)| h.record_throttled(from * SEC, to * SEC));
            check(&h, &[]).is_ok()
        };
        assert!(excused(Pages::all(2), 12, &[(2, 8)]));
        assert!(!excused(Pages::default(), 12, &[(2, 12)]), "the server's own limit");
        assert!(!excused(Pages::all(2), 12, &[(2, 6), (7, 11)]), "the queue drained in between");
        assert!(!excused(Pages::all(2), 10, &[(2, 12)]), "timed out before the deadline");
        assert!(!excused(Pages::all(2), 14, &[(2, 14)]), "answered after the deadline");
    }

    #[test]
    fn saturation_excuses_no_timeout_in_a_cluster_or_after_recovery() {
        let excused = |nodes: usize, taken: u64| {
            let mut h = asked(Some(taken + 10), &[(0, Event::Ready), (1, Event::Quiet), (60, Event::Quiet)]);
            (h.nodes, h.pages) = (nodes, Pages::all(2));
            (h.calls[0].taken, h.calls[0].answer) = (Some(taken * SEC), Some(ApiAnswer::Refused(Refusal::Timeout)));
            h.record_throttled(taken * SEC, (taken + 10) * SEC);
            check(&h, &[]).is_ok()
        };
        assert!(excused(1, 2));
        assert!(!excused(3, 2));
        assert!(!excused(1, 20));
    }

    #[test]
    fn an_event_waits_for_those_that_a_stall_has_piled_up() {
        let behind = |others: usize, message: &str| {
            let mut h = asked(Some(12), &[(60, Event::Quiet)]);
            let event = |no: &str| wukong_api::api::EventRequest { client_msg_no: no.into(), ..Default::default() };
            let earlier =
                Call { began: 0, request: ApiRequest::AppendEvent(Box::new(event(message))), ..h.calls[0].clone() };
            h.calls[0].request = ApiRequest::AppendEvent(Box::new(event("m")));
            h.calls[0].answer = Some(ApiAnswer::Refused(Refusal::Timeout));
            h.calls.extend(vec![earlier; others]);
            h.faults.push((Kind::Stall, 0, 5 * SEC));
            check(&h, &[]).is_ok()
        };
        assert!(behind(10, "m") && !behind(9, "m") && !behind(10, "another"));
    }
}
