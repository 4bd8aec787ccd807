//! Checks INV-48 for stream messages, which the backend updates by appending events. Each event belongs to a *lane*,
//! one stream of updates to the message. A *delta* event appends text to its lane. A *snapshot* event replaces all
//! earlier text of its lane.
//!
//! - The events of a message are numbered without gaps by their *event seq*, and each is applied once. Deltas get no
//!   event seq of their own.
//! - A lane that has ended never changes.
//! - The text of a lane is the result of its accepted deltas and snapshots.
//! - Accepted text is missing only from a lane that is marked as incomplete. The mark needs a cause, such as a crash.
//!   A graceful shutdown, a leadership transfer or a long idle time is not a cause (`text_loss.rs`).
//! - Two messages with the same `client_msg_no` and different senders have separate events.
//! - A private lane is neither pushed nor synced, and EVENT frames go only to the message's recipients (`audience.rs`).
//!
//! The simulated texts consist of tokens that identify their events (`sim/src/world/client/stream.rs`). A delta has the
//! token `[n]`, and a snapshot has the token `(n)`.

mod audience;
mod text_loss;

use super::{Logs, violation};
use crate::history::{Call, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use text_loss::TextLosses;
use wukong_api::api::{ApiRequest, ApiResponse, EventRequest};
use wukong_api::error::{Refusal, StoreFault};
use wukong_api::store::events::{Lane, LaneStatus, MessageEvents};
use wukong_api::tables::messages::events::FINISH_LANE;
use wukong_proto::Text;
use wukong_proto::events::parse_text;

const INVARIANT: &str = "INV-48";

/// One event, with the combined results of all attempts to append it.
#[derive(Debug)]
struct AppendedEvent<'a> {
    event: &'a EventRequest,
    lane: Text,
    /// The number in the event's text token, which is the index of the call that first sent the event.
    token: usize,
    /// Time at which the first attempt started.
    started: u64,
    /// Time of the first successful response. `None` if there was none.
    accepted: Option<u64>,
    /// Time at which the last attempt ended. `u64::MAX` if the outcome of an attempt is unknown.
    finished_at: u64,
    /// Whether the outcome of at least one attempt is unknown.
    unknown: bool,
    /// Successful responses, as `(event seq, lane status, start of the call, end of the call)`.
    responses: Vec<(u64, LaneStatus, u64, u64)>,
}

impl AppendedEvent<'_> {
    fn has_type(&self, kind: &str) -> bool {
        self.event.event_type == kind
    }

    fn is_delta(&self) -> bool {
        self.has_type("stream.delta")
    }

    /// Returns whether the event carries a full text that replaces the text of its lane.
    fn is_snapshot(&self) -> bool {
        self.has_type("stream.snapshot") || self.event.payload.starts_with(b"{\"snapshot\"")
    }

    /// Returns whether the event was accepted or has an unknown outcome.
    fn may_be_applied(&self) -> bool {
        self.accepted.is_some() || self.unknown
    }
}

/// The events of one message.
type EventLog<'a> = Vec<AppendedEvent<'a>>;

fn lane_of(e: &EventRequest) -> Text {
    match (&*e.event_type, &*e.event_key) {
        ("stream.finish", _) => FINISH_LANE.into(),
        (_, "") => "main".into(),
        _ => e.event_key.clone(),
    }
}

/// The events of all messages of a run.
#[derive(Debug, Default)]
struct Messages<'a> {
    /// The `client_msg_no` values that several senders use. The events of such messages always name their sender.
    shared: BTreeSet<&'a str>,
    /// The events of each message, by [`Self::key`].
    events: BTreeMap<(&'a str, &'a str), EventLog<'a>>,
}

impl<'a> Messages<'a> {
    /// Identifies a message by its `client_msg_no`, and by its sender if the `client_msg_no` is shared.
    fn key(&self, msg_no: &'a str, from_uid: &'a str) -> (&'a str, &'a str) {
        (msg_no, if self.shared.contains(msg_no) { from_uid } else { "" })
    }

    fn events_of(&self, msg_no: &'a str, from_uid: &'a str) -> &[AppendedEvent<'a>] {
        self.events.get(&self.key(msg_no, from_uid)).map_or(&[], Vec::as_slice)
    }
}

/// Groups the appended events by message.
fn events_by_message(h: &History) -> Messages<'_> {
    let mut all = Messages::default();
    let mut senders = BTreeMap::new();
    for intent in &h.intents {
        if *senders.entry(&intent.msg_no).or_insert(intent.from) != intent.from {
            all.shared.insert(intent.msg_no.as_str());
        }
    }
    for call in &h.calls {
        let ApiRequest::AppendEvent(event) = &call.request else { continue };
        let key = all.key(&event.client_msg_no, &event.from_uid);
        let message = all.events.entry(key).or_default();
        let index = message.iter().position(|a| a.event.event_id == event.event_id).unwrap_or_else(|| {
            message.push(AppendedEvent {
                event,
                lane: lane_of(event),
                token: event.event_id.strip_prefix('e').and_then(|n| n.parse().ok()).unwrap_or(usize::MAX),
                started: call.started,
                accepted: None,
                finished_at: 0,
                unknown: false,
                responses: Vec::new(),
            });
            message.len() - 1
        });
        message[index].record_attempt(call);
    }
    all
}

impl AppendedEvent<'_> {
    fn record_attempt(&mut self, call: &Call) {
        let at = call.ended.unwrap_or(u64::MAX);
        match &call.response {
            Some(ApiResponse::Event(e)) => {
                self.accepted = Some(self.accepted.map_or(at, |previous| previous.min(at)));
                self.responses.push((e.seq, e.status, call.started, at));
            }
            // These refusals guarantee that the attempt was not applied.
            Some(ApiResponse::Refused(
                Refusal::Busy
                | Refusal::Invalid(_)
                | Refusal::StreamClosed
                | Refusal::MessageNotFound
                | Refusal::MessageGone
                | Refusal::StreamFull
                | Refusal::Store(StoreFault::Full),
            )) => {}
            _ => {
                self.unknown = true;
                self.finished_at = u64::MAX;
            }
        }
        self.finished_at = self.finished_at.max(at);
    }
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let messages = events_by_message(h);
    let mut checked = 0;
    for ((msg_no, _), message) in &messages.events {
        checked += message.len() as u64;
        check_seqs(msg_no, message)?;
        check_lane_ends(msg_no, message)?;
    }
    check_messages_are_found(h, &messages)?;
    let losses = TextLosses::new(h);
    for call in &h.calls {
        let Some(ApiResponse::Messages(page)) = &call.response else { continue };
        for record in &page.messages {
            let Some(events) = page.events.get(&record.message_id) else {
                if record.setting.stream() && matches!(&call.request, ApiRequest::MessageSync(_)) {
                    let detail = format!("stream message {} was returned without its events", record.client_msg_no);
                    return violation(INVARIANT, call.ended.unwrap_or(call.started), detail);
                }
                continue;
            };
            let message = messages.events_of(&record.client_msg_no, &record.from_uid);
            checked += 1;
            check_read(&record.client_msg_no, message, events, call, &losses)?;
        }
    }
    audience::check(h, &messages)?;
    Ok(checked)
}

/// Checks that an event finds its message if the message was acknowledged before the event was sent.
fn check_messages_are_found<'a>(h: &'a History, messages: &Messages<'a>) -> Result<(), Violation> {
    let mut acked_at = BTreeMap::new();
    for call in &h.calls {
        match (&call.request, &call.response) {
            (ApiRequest::Send(send), Some(ApiResponse::Sent(sent))) if send.setting.stream() && sent.seq > 0 => {
                acked_at.entry(messages.key(&send.client_msg_no, &send.from_uid)).or_insert(call.ended);
            }
            (ApiRequest::AppendEvent(event), Some(ApiResponse::Refused(Refusal::MessageNotFound))) => {
                let acked = acked_at.get(&messages.key(&event.client_msg_no, &event.from_uid)).copied().flatten();
                if acked.is_some_and(|at| at < call.started) {
                    let detail = format!("{}: {} did not find its stored message", event.client_msg_no, event.event_id);
                    return violation(INVARIANT, call.started, detail);
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Checks that each event other than a delta has exactly one seq, and that no two events share a seq.
///
/// There is one exception: an event for a lane that has ended gets the seq of the event that ended the lane.
fn check_seqs(msg_no: &str, message: &EventLog<'_>) -> Result<(), Violation> {
    let mut by_seq: BTreeMap<u64, (&Text, &Text)> = BTreeMap::new();
    for a in message.iter().filter(|a| !a.is_delta()) {
        for (seq, status, started, _) in &a.responses {
            let fail = |detail: &str| {
                violation(INVARIANT, *started, format!("{msg_no}: {} in lane {} {detail}", a.event.event_id, a.lane))
            };
            if *seq != a.responses[0].0 {
                return fail(&format!("has both seq {} and seq {seq}", a.responses[0].0));
            }
            if *seq == 0 {
                return fail("has seq 0");
            }
            let (id, lane) = by_seq.entry(*seq).or_insert((&a.event.event_id, &a.lane));
            if **id != a.event.event_id && (**lane != a.lane || !status.is_terminal()) {
                return fail(&format!("shares seq {seq} with {id} in lane {lane}"));
            }
        }
    }
    Ok(())
}

/// Checks that a lane that has ended accepts no new deltas, and that later responses report it as ended.
fn check_lane_ends(msg_no: &str, message: &EventLog<'_>) -> Result<(), Violation> {
    let mut lane_ends: BTreeMap<&Text, (u64, LaneStatus)> = BTreeMap::new();
    let mut record_end = |lane, at: u64, status| {
        let known = lane_ends.entry(lane).or_insert((at, status));
        if at < known.0 {
            *known = (at, status);
        }
    };
    let first_finish =
        message.iter().filter(|a| a.has_type("stream.finish") && a.may_be_applied()).map(|a| a.started).min();
    for a in message.iter().filter(|a| !a.is_delta()) {
        let Some(at) = a.accepted else { continue };
        // The response to a retry can report a lane end that happened after the event was first accepted. So use the
        // time of that response, not the time of acceptance.
        for (_, status, _, ended) in a.responses.iter().filter(|t| t.1.is_terminal()) {
            record_end(&a.lane, *ended, *status);
        }
        if a.has_type("stream.finish") {
            // The first finish event ends the lanes that are open at that time. Later finish events change nothing, and
            // new lanes may open between them.
            let first = first_finish.unwrap_or(a.started);
            let was_open = |b: &&AppendedEvent<'_>| b.accepted.is_some_and(|t| t < first);
            message.iter().filter(was_open).for_each(|b| record_end(&b.lane, at, LaneStatus::Closed));
        }
    }
    for a in message {
        let Some((at, end_status)) = lane_ends.get(&a.lane) else { continue };
        for (_, status, started, _) in a.responses.iter().filter(|t| t.2 > *at) {
            let is_retry = a.accepted.is_some_and(|t| t < *started);
            if a.is_delta() && !is_retry {
                return violation(
                    INVARIANT,
                    *started,
                    format!("{msg_no}: delta {} was accepted after lane {} had ended", a.event.event_id, a.lane),
                );
            }
            if !a.is_delta() && !status.is_terminal() {
                let message = format!("{msg_no}: lane {} ended as {end_status:?}, but is later {status:?}", a.lane);
                return violation(INVARIANT, *started, message);
            }
        }
    }
    Ok(())
}

/// Checks the event count and the lane texts that a read returned for one message.
fn check_read(
    msg_no: &str,
    message: &[AppendedEvent<'_>],
    events: &MessageEvents,
    read: &Call,
    losses: &TextLosses<'_>,
) -> Result<(), Violation> {
    let at = read.ended.unwrap_or(read.started);
    let has_own_seq = |a: &&AppendedEvent<'_>| !a.is_delta();
    let reported_seqs: BTreeSet<u64> =
        message.iter().filter(has_own_seq).flat_map(|a| a.responses.iter().map(|t| t.0)).collect();
    let accepted_before_read = |a: &&AppendedEvent<'_>| a.accepted.is_some_and(|t| t < read.started);
    let last_acked_seq = message
        .iter()
        .filter(has_own_seq)
        .filter(accepted_before_read)
        .filter_map(|a| a.responses.first())
        .map(|t| t.0)
        .max();
    if last_acked_seq.is_some_and(|seq| seq > events.last_seq) {
        return violation(
            INVARIANT,
            at,
            format!("{msg_no}: event seq {last_acked_seq:?} was acked, but a later read ends at {}", events.last_seq),
        );
    }
    let missing = (1..=events.last_seq).filter(|seq| !reported_seqs.contains(seq)).count();
    let finishes = message.iter().filter(|a| a.has_type("stream.finish") && a.may_be_applied()).count();
    let unknown = message.iter().filter(has_own_seq).filter(|a| a.accepted.is_none_or(|t| t > read.started)).count();
    // Two things explain a seq that no response reported: an event without a response before the read, and a finish
    // event, which may use one seq for each lane that it ends.
    let lane_count = message.iter().map(|a| &a.lane).collect::<BTreeSet<_>>().len();
    if missing > unknown + finishes * lane_count {
        let message = format!("{msg_no}: of {} event seqs, {missing} match no call", events.last_seq);
        return violation(INVARIANT, at, message);
    }
    for lane in &events.lanes {
        let lane_events: Vec<&AppendedEvent<'_>> = message.iter().filter(|a| a.lane == lane.key).collect();
        if let Err(detail) = check_text(lane, &lane_events, read, losses) {
            let shown = parse_text(&lane.snapshot).unwrap_or_default();
            let message = format!("{msg_no}: lane {} ({:?}) has text {shown}: {detail}", lane.key, lane.status);
            return violation(INVARIANT, at, message);
        }
    }
    Ok(())
}

/// Parses a text into `(is_snapshot, token number)` pairs. Returns `None` if the text is malformed.
fn parse_tokens(text: &str) -> Option<Vec<(bool, usize)>> {
    text.split_inclusive([']', ')'])
        .map(|token| {
            let snapshot = token.starts_with('(');
            Some((snapshot, token.get(1..token.len() - 1)?.parse().ok()?))
        })
        .collect()
}

/// Checks that the text of a lane has only the tokens of applied events, each once and in order, and that no required
/// token is missing. Also checks that the lane is marked as incomplete only with a cause.
fn check_text(lane: &Lane, events: &[&AppendedEvent<'_>], read: &Call, losses: &TextLosses<'_>) -> Result<(), String> {
    let shown =
        if lane.snapshot.is_empty() { Text::EMPTY } else { parse_text(&lane.snapshot).ok_or("not a text snapshot")? };
    let tokens = parse_tokens(&shown).ok_or("malformed token")?;
    let mut parts: Vec<&AppendedEvent<'_>> = Vec::new();
    for (position, (snapshot, token)) in tokens.iter().enumerate() {
        let part = events.iter().find(|a| a.token == *token).ok_or("token of another lane or message")?;
        // A read may show an event whose response comes later, so the time of acceptance is not checked.
        let is_valid = if *snapshot { part.is_snapshot() && position == 0 } else { part.is_delta() };
        if !part.may_be_applied() || !is_valid {
            return Err(format!("{} was rejected or is in the wrong position", part.event.event_id));
        }
        if parts.iter().any(|p| p.token == *token) {
            return Err(format!("{} appears twice", part.event.event_id));
        }
        if let Some(later) = parts.iter().find(|p| p.started > part.finished_at) {
            return Err(format!("{} appears after the later event {}", part.event.event_id, later.event.event_id));
        }
        parts.push(part);
    }
    let first = parts.first().filter(|p| p.is_snapshot());
    // A snapshot clears the mark, so only a later loss can explain it.
    let first_delta_at = events.iter().filter(|a| a.is_delta() && a.may_be_applied()).map(|a| a.started).min();
    let at_risk_since = first_delta_at.map(|at| at.max(first.map_or(0, |snapshot| snapshot.started)));
    let may_be_lost = at_risk_since.is_some_and(|since| losses.precedes(read, since));
    if lane.incomplete && lane.key != FINISH_LANE && !may_be_lost {
        return Err("it is marked as incomplete, but no crash or outage can have lost its text".into());
    }
    for a in events.iter().filter(|a| a.is_delta() || a.is_snapshot()) {
        let Some(accepted) = a.accepted.filter(|t| *t < read.started) else { continue };
        if parts.iter().any(|p| p.token == a.token) {
            continue;
        }
        let must_remain = !(a.is_delta() && lane.incomplete);
        let replaced = first.is_some_and(|s| a.started < s.finished_at);
        // An event for a lane that has ended changes nothing. Its response only reports the end.
        let late = !a.is_delta() && a.responses.first().is_some_and(|t| t.1.is_terminal());
        if must_remain && !replaced && !late {
            return Err(format!("{} is missing although it was accepted at {accepted} ns", a.event.event_id));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::Event;
    use bytes::Bytes;
    use wukong_api::api::SystemUids;
    use wukong_api::api::{EventResponse, MessagePage};
    use wukong_api::store::Record;
    use wukong_proto::events::text_snapshot;

    type AppendResult = Result<(u64, LaneStatus), Refusal>;

    /// Returns a history that appends the events to message `m0`, one after another. A repeated id is a retry of the
    /// same event.
    fn history_with(events: &[(&str, usize, AppendResult)]) -> History {
        let mut h = history(&[]);
        for (i, (kind, id, response)) in events.iter().enumerate() {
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
            let to_response = |(seq, status)| EventResponse {
                from_uid: "a".into(),
                event_key: "main".into(),
                seq,
                status,
                incomplete: false,
            };
            let response = response.clone().map_or_else(ApiResponse::Refused, |a| ApiResponse::Event(to_response(a)));
            let at = 2 * i as u64;
            add_call(&mut h, at, at + 1, ApiRequest::AppendEvent(event.into()), response);
        }
        h
    }

    fn with_read(h: History, last_seq: u64, status: LaneStatus, text: &str) -> History {
        with_lane(h, last_seq, Lane { status, snapshot: text_snapshot(text), ..Lane::default() })
    }

    /// Adds a read at 100 s that returns `lane` as the lane `main`.
    fn with_lane(mut h: History, last_seq: u64, lane: Lane) -> History {
        let lane = Lane { key: "main".into(), ..lane };
        let events = MessageEvents { last_seq, lanes: vec![lane], ..MessageEvents::default() };
        let messages = vec![Record { message_id: 7, client_msg_no: "m0".into(), ..Record::default() }];
        let page = MessagePage { messages, events: [(7, events.into())].into(), ..MessagePage::default() };
        add_call(&mut h, 100, 101, ApiRequest::SystemUids(SystemUids), ApiResponse::Messages(page));
        h
    }

    const OPEN: AppendResult = Ok((0, LaneStatus::Open));
    const CLOSED: AppendResult = Ok((1, LaneStatus::Closed));

    #[test]
    fn lane_text_consists_of_accepted_deltas() {
        let two = || history_with(&[("stream.delta", 0, OPEN), ("stream.delta", 1, OPEN), ("stream.close", 2, CLOSED)]);
        assert_passes(check, &with_read(two(), 1, LaneStatus::Closed, "[0][1]"), &[]);
        for text in ["", "[0]", "[1][0]", "[0][1][1]", "[0][1][2]", "[0][1][9]", "(0)[1]"] {
            assert_violates(check, &with_read(two(), 1, LaneStatus::Closed, text), &[], INVARIANT);
        }
        let full = Err(Refusal::StreamFull);
        let refused = || history_with(&[("stream.delta", 0, OPEN), ("stream.delta", 1, full.clone())]);
        assert_passes(check, &with_read(refused(), 0, LaneStatus::Open, "[0]"), &[]);
        assert_violates(check, &with_read(refused(), 0, LaneStatus::Open, "[0][1]"), &[], INVARIANT);
    }

    #[test]
    fn snapshot_replaces_earlier_text() {
        let open_response = Ok((1, LaneStatus::Open));
        let h = || {
            history_with(&[
                ("stream.delta", 0, OPEN),
                ("stream.snapshot", 1, open_response.clone()),
                ("stream.delta", 2, open_response.clone()),
            ])
        };
        assert_passes(check, &with_read(h(), 1, LaneStatus::Open, "(1)[2]"), &[]);
        for text in ["[0](1)[2]", "(1)", "[2]", "[0][2]"] {
            assert_violates(check, &with_read(h(), 1, LaneStatus::Open, text), &[], INVARIANT);
        }
    }

    #[test]
    fn only_crash_may_lose_text_and_lane_must_then_be_marked() {
        let marked = Lane { status: LaneStatus::Open, incomplete: true, ..Lane::default() };
        let mut crashed = history_with(&[("stream.delta", 0, OPEN)]);
        let mut restarted = crashed.clone();
        let (at, exit) = (50_000_000_000, Event::Crash { node: 0, last_surviving_batch: 0 });
        crashed.events.push((at, exit));
        assert_passes(check, &with_lane(crashed.clone(), 0, marked.clone()), &[]);
        assert_violates(check, &with_read(crashed, 0, LaneStatus::Open, ""), &[], INVARIANT);
        restarted.events.extend([Event::Stopping { node: 0 }, Event::Stopped { node: 0 }, exit].map(|e| (at, e)));
        assert_passes(check, &with_read(restarted.clone(), 0, LaneStatus::Open, "[0]"), &[]);
        assert_violates(check, &with_lane(restarted, 0, marked), &[], INVARIANT);
    }

    #[test]
    fn private_lane_is_neither_pushed_nor_synced() {
        let mut h = history_with(&[("stream.delta", 0, OPEN), ("stream.delta", 1, OPEN)]);
        let ApiRequest::AppendEvent(first) = &mut h.calls[0].request else { unreachable!() };
        first.visibility = "private".into();
        assert_passes(check, &h, &[]);
        assert_violates(check, &with_read(h.clone(), 0, LaneStatus::Open, "[0][1]"), &[], INVARIANT);
        h.events.push((3_500_000_000, Event::EventOut { conn: 1, call: 1 }));
        assert_violates(check, &h, &[], INVARIANT);
    }

    #[test]
    fn each_event_has_unique_seq() {
        let note = |seq| Ok((seq, LaneStatus::Unopened));
        assert_passes(check, &history_with(&[("note", 0, note(1)), ("note", 0, note(1)), ("note", 1, note(2))]), &[]);
        assert_violates(check, &history_with(&[("note", 0, note(1)), ("note", 0, note(2))]), &[], INVARIANT);
        assert_violates(check, &history_with(&[("note", 0, note(1)), ("note", 1, note(1))]), &[], INVARIANT);
        assert_violates(
            check,
            &with_read(history_with(&[("note", 0, note(1))]), 3, LaneStatus::Unopened, ""),
            &[],
            INVARIANT,
        );
        assert_violates(
            check,
            &with_read(history_with(&[("note", 0, note(4))]), 3, LaneStatus::Unopened, ""),
            &[],
            INVARIANT,
        );
    }

    #[test]
    fn closed_lane_stays_closed() {
        let closed = ("stream.close", 0, CLOSED);
        assert_passes(
            check,
            &history_with(&[closed.clone(), ("stream.delta", 1, Err(Refusal::StreamClosed)), ("note", 2, CLOSED)]),
            &[],
        );
        // A later retry of an event reports the end of the lane, although the first response did not.
        let (before, after) = (("note", 1, Ok((1, LaneStatus::Unopened))), ("note", 1, Ok((1, LaneStatus::Closed))));
        assert_passes(
            check,
            &history_with(&[before.clone(), before, ("stream.close", 0, Ok((2, LaneStatus::Closed))), after]),
            &[],
        );
        assert_violates(check, &history_with(&[closed.clone(), ("stream.delta", 1, OPEN)]), &[], INVARIANT);
        assert_violates(check, &history_with(&[closed, ("note", 1, Ok((2, LaneStatus::Unopened)))]), &[], INVARIANT);
    }

    #[test]
    fn only_first_finish_closes_lanes() {
        let finish = |id| ("stream.finish", id, CLOSED);
        let (delta, refused) = (("stream.delta", 1, OPEN), Err(Refusal::StreamClosed));
        assert_passes(check, &history_with(&[delta.clone(), finish(2), ("stream.delta", 3, refused)]), &[]);
        assert_violates(check, &history_with(&[delta.clone(), finish(2), ("stream.delta", 3, OPEN)]), &[], INVARIANT);
        assert_passes(check, &history_with(&[finish(2), delta, finish(3), ("stream.delta", 4, OPEN)]), &[]);
    }

    #[test]
    fn events_are_sent_only_to_recipients() {
        let mut h = history_with(&[("stream.delta", 0, OPEN)]);
        h.events.push((1_500_000_000, Event::EventOut { conn: 1, call: 0 }));
        assert_passes(check, &h, &[]);
        let c = h.intern_user("c");
        h.conns[1].user = c;
        assert_violates(check, &h, &[], "INV-15");
    }
}
