//! INV-48: events of a message are numbered without gaps, each is applied once, a lane that is over stays as it is, and the text of a
//! lane is what its accepted deltas add up to. EVENTs are for who takes part in the channel (INV-13).
//!
//! Texts are made of tokens (`client/stream.rs`): `[n]` of a delta, `(n)` of a snapshot, which takes the place of all before it.

use super::{Logs, broken, recipient};
use crate::history::{Call, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiAnswer, ApiRequest, EventRequest};
use wukong_api::error::{Refusal, StoreFault};
use wukong_api::store::events::{Lane, MessageEvents, Status};
use wukong_api::tables::events::FINISH;
use wukong_proto::Text;
use wukong_proto::events::text_of;

const NAME: &str = "INV-48";
/// Text that nobody adds to is kept so long; a little less, because nobody knows when it arrived.
const KEPT: u64 = wukong_api::limits::STREAM_IDLE.as_nanos() as u64 * 9 / 10;

/// All attempts to append one event.
#[derive(Debug)]
struct Appended<'a> {
    event: &'a EventRequest,
    lane: Text,
    /// The call that its tokens name.
    token: usize,
    began: u64,
    /// When it was first accepted.
    accepted: Option<u64>,
    /// When the last attempt was over; never, if nobody knows what became of one.
    over: u64,
    unknown: bool,
    /// Seq and status as answered, and when that call began and ended.
    told: Vec<(u64, Status, u64, u64)>,
}

impl Appended<'_> {
    fn is(&self, kind: &str) -> bool {
        self.event.event_type == kind
    }

    fn is_delta(&self) -> bool {
        self.is("stream.delta")
    }

    /// It brings a text of its own, which takes the place of what was there.
    fn is_snapshot(&self) -> bool {
        self.is("stream.snapshot") || self.event.payload.starts_with(b"{\"snapshot\"")
    }

    /// It may have been applied.
    fn may(&self) -> bool {
        self.accepted.is_some() || self.unknown
    }
}

type Message<'a> = Vec<Appended<'a>>;

fn lane_of(e: &EventRequest) -> Text {
    match (&*e.event_type, &*e.event_key) {
        ("stream.finish", _) => FINISH.into(),
        (_, "") => "main".into(),
        _ => e.event_key.clone(),
    }
}

/// By the number of the message, which no two share.
fn messages(h: &History) -> BTreeMap<&Text, Message<'_>> {
    let mut all: BTreeMap<&Text, Message<'_>> = BTreeMap::new();
    for call in &h.calls {
        let ApiRequest::AppendEvent(event) = &call.request else { continue };
        let message = all.entry(&event.client_msg_no).or_default();
        let at = message.iter().position(|a| a.event.event_id == event.event_id).unwrap_or_else(|| {
            message.push(Appended {
                event,
                lane: lane_of(event),
                token: event.event_id.strip_prefix('e').and_then(|n| n.parse().ok()).unwrap_or(usize::MAX),
                began: call.began,
                accepted: None,
                over: 0,
                unknown: false,
                told: Vec::new(),
            });
            message.len() - 1
        });
        message[at].attempt(call);
    }
    all
}

impl Appended<'_> {
    fn attempt(&mut self, call: &Call) {
        let at = call.ended.unwrap_or(u64::MAX);
        match &call.answer {
            Some(ApiAnswer::Event(e)) => {
                self.accepted = Some(self.accepted.map_or(at, |before| before.min(at)));
                self.told.push((e.seq, e.status, call.began, at));
            }
            Some(ApiAnswer::Refused(
                Refusal::Busy
                | Refusal::Invalid(_)
                | Refusal::StreamClosed
                | Refusal::StreamLost
                | Refusal::StreamFull
                | Refusal::Store(StoreFault::Full),
            )) => {}
            _ => {
                self.unknown = true;
                self.over = u64::MAX;
            }
        }
        self.over = self.over.max(at);
    }
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let messages = messages(h);
    let mut judged = 0;
    for (no, message) in &messages {
        judged += message.len() as u64;
        numbers(no, message)?;
        ends(no, message)?;
    }
    let mut boots: Vec<u64> = h.events.iter().filter(|(_, e)| e.begins_anew()).map(|(at, _)| *at).collect();
    // Whoever leads a slot anew knows no text that its leader had in memory, also if that was itself.
    boots.extend(h.offices.iter().filter(|_| h.nodes > 1).map(|(at, ..)| *at));
    // Nor what a leader took that had not heard of its successor yet.
    boots.extend(h.calls.iter().map(|c| c.began).filter(|at| h.cluster.changing.touch(*at, *at)));
    for call in &h.calls {
        let Some(ApiAnswer::Messages(page)) = &call.answer else { continue };
        for record in &page.messages {
            let Some(events) = page.events.get(&record.message_id) else {
                if record.setting.stream() && matches!(&call.request, ApiRequest::MessageSync(_)) {
                    let what = format!("{} is told without what became of it", record.client_msg_no);
                    return broken(NAME, call.ended.unwrap_or(call.began), what);
                }
                continue;
            };
            let message = messages.get(&record.client_msg_no).map_or(&[][..], Vec::as_slice);
            judged += 1;
            seen(&record.client_msg_no, message, events, call, &boots)?;
        }
    }
    receivers(h)?;
    Ok(judged)
}

/// One seq an event, one event a seq; whoever comes to a lane that is over is told of its end.
fn numbers(no: &Text, message: &Message<'_>) -> Result<(), Violation> {
    let mut of: BTreeMap<u64, (&Text, &Text)> = BTreeMap::new();
    for a in message.iter().filter(|a| !a.is_delta()) {
        for (seq, status, began, _) in &a.told {
            let fail = |what: &str| broken(NAME, *began, format!("{no}: {} of {} {what}", a.event.event_id, a.lane));
            if *seq != a.told[0].0 {
                return fail(&format!("is event {} and event {seq}", a.told[0].0));
            }
            if *seq == 0 {
                return fail("is event 0");
            }
            let (id, lane) = of.entry(*seq).or_insert((&a.event.event_id, &a.lane));
            if **id != a.event.event_id && (**lane != a.lane || !status.is_terminal()) {
                return fail(&format!("is event {seq}, and so is {id} of {lane}"));
            }
        }
    }
    Ok(())
}

/// What is answered after a lane was over says so, and how it ended.
fn ends(no: &Text, message: &Message<'_>) -> Result<(), Violation> {
    let mut over: BTreeMap<&Text, (u64, Status)> = BTreeMap::new();
    let mut end = |lane, at: u64, status| {
        let known = over.entry(lane).or_insert((at, status));
        if at < known.0 {
            *known = (at, status);
        }
    };
    let first_finish = message.iter().filter(|a| a.is("stream.finish") && a.may()).map(|a| a.began).min();
    for a in message.iter().filter(|a| !a.is_delta()) {
        let Some(at) = a.accepted else { continue };
        // A repetition is told of an end that came after the event.
        for (_, status, _, ended) in a.told.iter().filter(|t| t.1.is_terminal()) {
            end(&a.lane, *ended, *status);
        }
        if a.is("stream.finish") {
            // The first one ended what was open then; later ones change nothing, and other lanes may begin between them.
            let first = first_finish.unwrap_or(a.began);
            let was_open = |b: &&Appended<'_>| b.accepted.is_some_and(|t| t < first);
            message.iter().filter(was_open).for_each(|b| end(&b.lane, at, Status::Closed));
        }
    }
    for a in message {
        let Some((at, how)) = over.get(&a.lane) else { continue };
        for (_, status, began, _) in a.told.iter().filter(|t| t.2 > *at) {
            let was_known = a.accepted.is_some_and(|t| t < *began);
            if a.is_delta() && !was_known {
                return broken(
                    NAME,
                    *began,
                    format!("{no}: {} is added to {}, which is over", a.event.event_id, a.lane),
                );
            }
            if !a.is_delta() && !status.is_terminal() {
                return broken(NAME, *began, format!("{no}: {} was {how:?}, and is {status:?}", a.lane));
            }
        }
    }
    Ok(())
}

/// What a read shows of a message.
fn seen(
    no: &Text,
    message: &[Appended<'_>],
    events: &MessageEvents,
    read: &Call,
    boots: &[u64],
) -> Result<(), Violation> {
    let at = read.ended.unwrap_or(read.began);
    let stored = |a: &&Appended<'_>| !a.is_delta();
    let told: BTreeSet<u64> = message.iter().filter(stored).flat_map(|a| a.told.iter().map(|t| t.0)).collect();
    let before = |a: &&Appended<'_>| a.accepted.is_some_and(|t| t < read.began);
    let known = message.iter().filter(stored).filter(before).filter_map(|a| a.told.first()).map(|t| t.0).max();
    if known.is_some_and(|seq| seq > events.last) {
        return broken(NAME, at, format!("{no}: event {known:?} was answered, and the last one is {}", events.last));
    }
    let missing = (1..=events.last).filter(|seq| !told.contains(seq)).count();
    let finishes = message.iter().filter(|a| a.is("stream.finish") && a.may()).count();
    let unknown = message.iter().filter(stored).filter(|a| a.accepted.is_none_or(|t| t > read.began)).count();
    if missing > unknown + finishes * events.lanes.len() {
        return broken(NAME, at, format!("{no}: of {} events {missing} are nobody's", events.last));
    }
    for lane in &events.lanes {
        let of_lane: Vec<&Appended<'_>> = message.iter().filter(|a| a.lane == lane.key).collect();
        if let Err(what) = text(lane, &of_lane, read, boots) {
            let shown = text_of(&lane.snapshot).unwrap_or_default();
            return broken(NAME, at, format!("{no}: {} ({:?}) shows {shown}: {what}", lane.key, lane.status));
        }
    }
    Ok(())
}

/// The tokens of a text: whether it is a snapshot, and the call.
fn tokens(text: &str) -> Option<Vec<(bool, usize)>> {
    text.split_inclusive([']', ')'])
        .map(|token| {
            let snapshot = token.starts_with('(');
            Some((snapshot, token.get(1..token.len() - 1)?.parse().ok()?))
        })
        .collect()
}

fn text(lane: &Lane, events: &[&Appended<'_>], read: &Call, boots: &[u64]) -> Result<(), String> {
    let shown = if lane.snapshot.is_empty() { Text::EMPTY } else { text_of(&lane.snapshot).ok_or("no text")? };
    let tokens = tokens(&shown).ok_or("what nobody said")?;
    let mut parts: Vec<&Appended<'_>> = Vec::new();
    for (at, (snapshot, token)) in tokens.iter().enumerate() {
        let part = events.iter().find(|a| a.token == *token).ok_or("what belongs elsewhere")?;
        // What a read that is under way shows may be answered later.
        let right = if *snapshot { part.is_snapshot() && at == 0 } else { part.is_delta() };
        if !part.may() || !right {
            return Err(format!("{} has no place there", part.event.event_id));
        }
        if parts.iter().any(|p| p.token == *token) {
            return Err(format!("{} twice", part.event.event_id));
        }
        if let Some(later) = parts.iter().find(|p| p.began > part.over) {
            return Err(format!("{} behind {}", part.event.event_id, later.event.event_id));
        }
        parts.push(part);
    }
    let first = parts.first().filter(|p| p.is_snapshot());
    for a in events.iter().filter(|a| a.is_delta() || a.is_snapshot()) {
        let Some(accepted) = a.accepted.filter(|t| *t < read.began) else { continue };
        if parts.iter().any(|p| p.token == a.token) {
            continue;
        }
        let at = read.ended.unwrap_or(u64::MAX);
        // Where a lane is open, its text is in memory only, and goes with the process; or nobody added to it for long.
        let kept = !boots.iter().any(|b| (a.began..=at).contains(b)) && at - a.began < KEPT;
        let stays = if a.is_delta() { lane.status.is_terminal() || kept } else { true };
        let replaced = first.is_some_and(|s| a.began < s.over);
        // Whoever comes to a lane that is over is told of its end, and changes nothing.
        let late = !a.is_delta() && a.told.first().is_some_and(|t| t.1.is_terminal());
        if stays && !replaced && !late {
            return Err(format!("{} is missing, which was accepted at {accepted}", a.event.event_id));
        }
    }
    Ok(())
}

/// Whoever is told of an event takes part in the channel, or did while it was on its way.
fn receivers(h: &History) -> Result<(), Violation> {
    for (at, event) in &h.events {
        let Event::EventOut { link, call } = *event else { continue };
        let user = h.links[link as usize].user;
        let Some(ApiRequest::AppendEvent(e)) = h.calls.get(call as usize).map(|c| &c.request) else {
            return broken(NAME, *at, format!("{} is told of event {call}, which nobody sent", h.show_link(link)));
        };
        let intent = h.intents.iter().position(|i| i.no == e.client_msg_no);
        let began = h.calls[call as usize].began;
        if intent.is_some_and(|i| recipient(h, i as u32, user, began, *at).never()) {
            return broken(
                "INV-13",
                *at,
                format!("{} is told of {} in {}", h.show_link(link), e.event_id, e.channel_id),
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use bytes::Bytes;
    use wukong_api::api::{EventAnswer, MessagePage};
    use wukong_api::store::Record;
    use wukong_proto::events::text_snapshot;

    type Answer = Result<(u64, Status), Refusal>;

    /// Events of `m0`, one a second; the same id again is the same event.
    fn written(events: &[(&str, usize, Answer)]) -> History {
        let mut h = history(&[]);
        for (i, (kind, id, answer)) in events.iter().enumerate() {
            let payload = match *kind {
                "stream.snapshot" => format!(r#"{{"kind":"text","text":"({id})"}}"#),
                _ => format!(r#"{{"kind":"text","delta":"[{id}]"}}"#),
            };
            let event = EventRequest {
                client_msg_no: "m0".into(),
                event_id: format!("e{id}").as_str().into(),
                event_type: (*kind).into(),
                payload: Bytes::from(payload),
                ..EventRequest::default()
            };
            let told = |(seq, status)| EventAnswer { from_uid: "a".into(), event_key: "main".into(), seq, status };
            let answer = answer.clone().map_or_else(ApiAnswer::Refused, |a| ApiAnswer::Event(told(a)));
            let at = 2 * i as u64;
            call(&mut h, at, at + 1, ApiRequest::AppendEvent(event.into()), answer);
        }
        h
    }

    fn read(mut h: History, last: u64, status: Status, text: &str) -> History {
        let lane = Lane { key: "main".into(), status, snapshot: text_snapshot(text), ..Lane::default() };
        let events = MessageEvents { last, lanes: vec![lane], ..MessageEvents::default() };
        let messages = vec![Record { message_id: 7, client_msg_no: "m0".into(), ..Record::default() }];
        let page = MessagePage { messages, events: [(7, events.into())].into(), ..MessagePage::default() };
        call(&mut h, 100, 101, ApiRequest::SystemUids, ApiAnswer::Messages(page));
        h
    }

    const OPEN: Answer = Ok((0, Status::Open));
    const CLOSED: Answer = Ok((1, Status::Closed));

    #[test]
    fn a_text_is_what_was_accepted() {
        let two = || written(&[("stream.delta", 0, OPEN), ("stream.delta", 1, OPEN), ("stream.close", 2, CLOSED)]);
        fine(check, &read(two(), 1, Status::Closed, "[0][1]"), &[]);
        for text in ["", "[0]", "[1][0]", "[0][1][1]", "[0][1][2]", "[0][1][9]", "(0)[1]"] {
            broken_by(check, &read(two(), 1, Status::Closed, text), &[], NAME);
        }
        let full = Err(Refusal::StreamFull);
        let refused = || written(&[("stream.delta", 0, OPEN), ("stream.delta", 1, full.clone())]);
        fine(check, &read(refused(), 0, Status::Open, "[0]"), &[]);
        broken_by(check, &read(refused(), 0, Status::Open, "[0][1]"), &[], NAME);
    }

    #[test]
    fn a_snapshot_takes_the_place_of_what_was() {
        let told = Ok((1, Status::Open));
        let h = || {
            written(&[
                ("stream.delta", 0, OPEN),
                ("stream.snapshot", 1, told.clone()),
                ("stream.delta", 2, told.clone()),
            ])
        };
        fine(check, &read(h(), 1, Status::Open, "(1)[2]"), &[]);
        for text in ["[0](1)[2]", "(1)", "[2]", "[0][2]"] {
            broken_by(check, &read(h(), 1, Status::Open, text), &[], NAME);
        }
    }

    #[test]
    fn open_text_may_go_with_the_process() {
        let mut h = written(&[("stream.delta", 0, OPEN)]);
        h.events.push((50_000_000_000, Event::Boot { incarnation: 2 }));
        fine(check, &read(h.clone(), 0, Status::Open, ""), &[]);
        broken_by(check, &read(h, 0, Status::Closed, ""), &[], NAME);
    }

    #[test]
    fn each_event_has_its_own_number() {
        let note = |seq| Ok((seq, Status::Told));
        fine(check, &written(&[("note", 0, note(1)), ("note", 0, note(1)), ("note", 1, note(2))]), &[]);
        broken_by(check, &written(&[("note", 0, note(1)), ("note", 0, note(2))]), &[], NAME);
        broken_by(check, &written(&[("note", 0, note(1)), ("note", 1, note(1))]), &[], NAME);
        broken_by(check, &read(written(&[("note", 0, note(1))]), 3, Status::Told, ""), &[], NAME);
        broken_by(check, &read(written(&[("note", 0, note(4))]), 3, Status::Told, ""), &[], NAME);
    }

    #[test]
    fn what_is_over_stays_over() {
        let closed = ("stream.close", 0, CLOSED);
        fine(
            check,
            &written(&[closed.clone(), ("stream.delta", 1, Err(Refusal::StreamClosed)), ("note", 2, CLOSED)]),
            &[],
        );
        // One that is repeated later is told of the end, which was not there before.
        let (before, after) = (("note", 1, Ok((1, Status::Told))), ("note", 1, Ok((1, Status::Closed))));
        fine(check, &written(&[before.clone(), before, ("stream.close", 0, Ok((2, Status::Closed))), after]), &[]);
        broken_by(check, &written(&[closed.clone(), ("stream.delta", 1, OPEN)]), &[], NAME);
        broken_by(check, &written(&[closed, ("note", 1, Ok((2, Status::Told)))]), &[], NAME);
    }

    #[test]
    fn a_message_is_finished_once() {
        let finish = |id| ("stream.finish", id, CLOSED);
        let (delta, refused) = (("stream.delta", 1, OPEN), Err(Refusal::StreamClosed));
        fine(check, &written(&[delta.clone(), finish(2), ("stream.delta", 3, refused)]), &[]);
        broken_by(check, &written(&[delta.clone(), finish(2), ("stream.delta", 3, OPEN)]), &[], NAME);
        fine(check, &written(&[finish(2), delta, finish(3), ("stream.delta", 4, OPEN)]), &[]);
    }

    #[test]
    fn strangers_are_told_nothing() {
        let mut h = written(&[("stream.delta", 0, OPEN)]);
        h.events.push((1_500_000_000, Event::EventOut { link: 1, call: 0 }));
        fine(check, &h, &[]);
        let c = h.user("c");
        h.links[1].user = c;
        broken_by(check, &h, &[], "INV-13");
    }
}
