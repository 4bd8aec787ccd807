//! INV-48: events of a message are numbered without gaps, each is applied once, a lane that is over stays as it is, and the text of a
//! lane is what its accepted deltas add up to. EVENTs are for who takes part in the channel (INV-13).
//!
//! Texts are made of tokens (`client/stream.rs`): `[n]` of a delta, `(n)` of a snapshot, which takes the place of all before it.

use super::{Logs, is_recipient, violation};
use crate::history::{Call, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiRequest, ApiResponse, EventRequest};
use wukong_api::error::{Refusal, StoreFault};
use wukong_api::store::events::{Lane, LaneStatus, MessageEvents};
use wukong_api::tables::events::FINISH_LANE;
use wukong_proto::Text;
use wukong_proto::events::parse_text;

const INVARIANT: &str = "INV-48";
/// Text that nobody adds to is kept so long; a little less, because nobody knows when it arrived.
const TEXT_RETENTION: u64 = wukong_api::limits::STREAM_IDLE_TIMEOUT.as_nanos() as u64 * 9 / 10;

/// All attempts to append one event.
#[derive(Debug)]
struct AppendedEvent<'a> {
    event: &'a EventRequest,
    lane: Text,
    /// The call that its tokens name.
    token: usize,
    started: u64,
    /// When it was first accepted.
    accepted: Option<u64>,
    /// When the last attempt was over; never, if nobody knows what became of one.
    finished_at: u64,
    unknown: bool,
    /// Seq and status as answered, and when that call began and ended.
    responses: Vec<(u64, LaneStatus, u64, u64)>,
}

impl AppendedEvent<'_> {
    fn has_type(&self, kind: &str) -> bool {
        self.event.event_type == kind
    }

    fn is_delta(&self) -> bool {
        self.has_type("stream.delta")
    }

    /// It brings a text of its own, which takes the place of what was there.
    fn is_snapshot(&self) -> bool {
        self.has_type("stream.snapshot") || self.event.payload.starts_with(b"{\"snapshot\"")
    }

    /// It may have been applied.
    fn may_be_applied(&self) -> bool {
        self.accepted.is_some() || self.unknown
    }
}

type EventLog<'a> = Vec<AppendedEvent<'a>>;

fn lane_of(e: &EventRequest) -> Text {
    match (&*e.event_type, &*e.event_key) {
        ("stream.finish", _) => FINISH_LANE.into(),
        (_, "") => "main".into(),
        _ => e.event_key.clone(),
    }
}

/// By the number of the message, which no two share.
fn events_by_message(h: &History) -> BTreeMap<&Text, EventLog<'_>> {
    let mut all: BTreeMap<&Text, EventLog<'_>> = BTreeMap::new();
    for call in &h.calls {
        let ApiRequest::AppendEvent(event) = &call.request else { continue };
        let message = all.entry(&event.client_msg_no).or_default();
        let at = message.iter().position(|a| a.event.event_id == event.event_id).unwrap_or_else(|| {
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
        message[at].record_attempt(call);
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
            Some(ApiResponse::Refused(
                Refusal::Busy
                | Refusal::Invalid(_)
                | Refusal::StreamClosed
                | Refusal::StreamLost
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
    for (msg_no, message) in &messages {
        checked += message.len() as u64;
        check_seqs(msg_no, message)?;
        check_lane_ends(msg_no, message)?;
    }
    let mut state_resets: Vec<u64> =
        h.events.iter().filter(|(_, e)| e.resets_volatile_state()).map(|(at, _)| *at).collect();
    // Whoever leads a slot anew knows no text that its leader had in memory, also if that was itself.
    state_resets.extend(h.leader_changes.iter().filter(|_| h.nodes > 1).map(|(at, ..)| *at));
    // Nor what a leader took that had not heard of its successor yet.
    state_resets.extend(h.calls.iter().map(|c| c.started).filter(|at| h.cluster.unstable.overlaps(*at, *at)));
    for call in &h.calls {
        let Some(ApiResponse::Messages(page)) = &call.response else { continue };
        for record in &page.messages {
            let Some(events) = page.events.get(&record.message_id) else {
                if record.setting.stream() && matches!(&call.request, ApiRequest::MessageSync(_)) {
                    let detail = format!("{} is told without what became of it", record.client_msg_no);
                    return violation(INVARIANT, call.ended.unwrap_or(call.started), detail);
                }
                continue;
            };
            let message = messages.get(&record.client_msg_no).map_or(&[][..], Vec::as_slice);
            checked += 1;
            check_read(&record.client_msg_no, message, events, call, &state_resets)?;
        }
    }
    check_recipients(h)?;
    Ok(checked)
}

/// One seq an event, one event a seq; whoever comes to a lane that is over is told of its end.
fn check_seqs(msg_no: &Text, message: &EventLog<'_>) -> Result<(), Violation> {
    let mut by_seq: BTreeMap<u64, (&Text, &Text)> = BTreeMap::new();
    for a in message.iter().filter(|a| !a.is_delta()) {
        for (seq, status, started, _) in &a.responses {
            let fail = |detail: &str| {
                violation(INVARIANT, *started, format!("{msg_no}: {} of {} {detail}", a.event.event_id, a.lane))
            };
            if *seq != a.responses[0].0 {
                return fail(&format!("is event {} and event {seq}", a.responses[0].0));
            }
            if *seq == 0 {
                return fail("is event 0");
            }
            let (id, lane) = by_seq.entry(*seq).or_insert((&a.event.event_id, &a.lane));
            if **id != a.event.event_id && (**lane != a.lane || !status.is_terminal()) {
                return fail(&format!("is event {seq}, and so is {id} of {lane}"));
            }
        }
    }
    Ok(())
}

/// What is answered after a lane was over says so, and how it ended.
fn check_lane_ends(msg_no: &Text, message: &EventLog<'_>) -> Result<(), Violation> {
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
        // A repetition is told of an end that came after the event.
        for (_, status, _, ended) in a.responses.iter().filter(|t| t.1.is_terminal()) {
            record_end(&a.lane, *ended, *status);
        }
        if a.has_type("stream.finish") {
            // The first one ended what was open then; later ones change nothing, and other lanes may begin between them.
            let first = first_finish.unwrap_or(a.started);
            let was_open = |b: &&AppendedEvent<'_>| b.accepted.is_some_and(|t| t < first);
            message.iter().filter(was_open).for_each(|b| record_end(&b.lane, at, LaneStatus::Closed));
        }
    }
    for a in message {
        let Some((at, end_status)) = lane_ends.get(&a.lane) else { continue };
        for (_, status, started, _) in a.responses.iter().filter(|t| t.2 > *at) {
            let was_known = a.accepted.is_some_and(|t| t < *started);
            if a.is_delta() && !was_known {
                return violation(
                    INVARIANT,
                    *started,
                    format!("{msg_no}: {} is added to {}, which is over", a.event.event_id, a.lane),
                );
            }
            if !a.is_delta() && !status.is_terminal() {
                return violation(
                    INVARIANT,
                    *started,
                    format!("{msg_no}: {} was {end_status:?}, and is {status:?}", a.lane),
                );
            }
        }
    }
    Ok(())
}

/// What a read shows of a message.
fn check_read(
    msg_no: &Text,
    message: &[AppendedEvent<'_>],
    events: &MessageEvents,
    read: &Call,
    state_resets: &[u64],
) -> Result<(), Violation> {
    let at = read.ended.unwrap_or(read.started);
    let stored = |a: &&AppendedEvent<'_>| !a.is_delta();
    let reported_seqs: BTreeSet<u64> =
        message.iter().filter(stored).flat_map(|a| a.responses.iter().map(|t| t.0)).collect();
    let accepted_before_read = |a: &&AppendedEvent<'_>| a.accepted.is_some_and(|t| t < read.started);
    let known = message
        .iter()
        .filter(stored)
        .filter(accepted_before_read)
        .filter_map(|a| a.responses.first())
        .map(|t| t.0)
        .max();
    if known.is_some_and(|seq| seq > events.last_seq) {
        return violation(
            INVARIANT,
            at,
            format!("{msg_no}: event {known:?} was answered, and the last one is {}", events.last_seq),
        );
    }
    let missing = (1..=events.last_seq).filter(|seq| !reported_seqs.contains(seq)).count();
    let finishes = message.iter().filter(|a| a.has_type("stream.finish") && a.may_be_applied()).count();
    let unknown = message.iter().filter(stored).filter(|a| a.accepted.is_none_or(|t| t > read.started)).count();
    if missing > unknown + finishes * events.lanes.len() {
        return violation(INVARIANT, at, format!("{msg_no}: of {} events {missing} are nobody's", events.last_seq));
    }
    for lane in &events.lanes {
        let lane_events: Vec<&AppendedEvent<'_>> = message.iter().filter(|a| a.lane == lane.key).collect();
        if let Err(detail) = check_text(lane, &lane_events, read, state_resets) {
            let shown = parse_text(&lane.snapshot).unwrap_or_default();
            return violation(
                INVARIANT,
                at,
                format!("{msg_no}: {} ({:?}) shows {shown}: {detail}", lane.key, lane.status),
            );
        }
    }
    Ok(())
}

/// The tokens of a text: whether it is a snapshot, and the call.
fn parse_tokens(text: &str) -> Option<Vec<(bool, usize)>> {
    text.split_inclusive([']', ')'])
        .map(|token| {
            let snapshot = token.starts_with('(');
            Some((snapshot, token.get(1..token.len() - 1)?.parse().ok()?))
        })
        .collect()
}

fn check_text(lane: &Lane, events: &[&AppendedEvent<'_>], read: &Call, state_resets: &[u64]) -> Result<(), String> {
    let shown = if lane.snapshot.is_empty() { Text::EMPTY } else { parse_text(&lane.snapshot).ok_or("no text")? };
    let tokens = parse_tokens(&shown).ok_or("what nobody said")?;
    let mut parts: Vec<&AppendedEvent<'_>> = Vec::new();
    for (at, (snapshot, token)) in tokens.iter().enumerate() {
        let part = events.iter().find(|a| a.token == *token).ok_or("what belongs elsewhere")?;
        // What a read that is under way shows may be answered later.
        let is_valid = if *snapshot { part.is_snapshot() && at == 0 } else { part.is_delta() };
        if !part.may_be_applied() || !is_valid {
            return Err(format!("{} has no place there", part.event.event_id));
        }
        if parts.iter().any(|p| p.token == *token) {
            return Err(format!("{} twice", part.event.event_id));
        }
        if let Some(later) = parts.iter().find(|p| p.started > part.finished_at) {
            return Err(format!("{} behind {}", part.event.event_id, later.event.event_id));
        }
        parts.push(part);
    }
    let first = parts.first().filter(|p| p.is_snapshot());
    for a in events.iter().filter(|a| a.is_delta() || a.is_snapshot()) {
        let Some(accepted) = a.accepted.filter(|t| *t < read.started) else { continue };
        if parts.iter().any(|p| p.token == a.token) {
            continue;
        }
        let at = read.ended.unwrap_or(u64::MAX);
        // Where a lane is open, its text is in memory only, and goes with the process; or nobody added to it for long.
        let still_in_memory =
            !state_resets.iter().any(|b| (a.started..=at).contains(b)) && at - a.started < TEXT_RETENTION;
        let must_remain = if a.is_delta() { lane.status.is_terminal() || still_in_memory } else { true };
        let replaced = first.is_some_and(|s| a.started < s.finished_at);
        // Whoever comes to a lane that is over is told of its end, and changes nothing.
        let late = !a.is_delta() && a.responses.first().is_some_and(|t| t.1.is_terminal());
        if must_remain && !replaced && !late {
            return Err(format!("{} is missing, which was accepted at {accepted}", a.event.event_id));
        }
    }
    Ok(())
}

/// Whoever is told of an event takes part in the channel, or did while it was on its way.
fn check_recipients(h: &History) -> Result<(), Violation> {
    for (at, event) in &h.events {
        let Event::EventOut { conn, call } = *event else { continue };
        let user = h.conns[conn as usize].user;
        let Some(ApiRequest::AppendEvent(e)) = h.calls.get(call as usize).map(|c| &c.request) else {
            return violation(
                INVARIANT,
                *at,
                format!("{} is told of event {call}, which nobody sent", h.show_conn(conn)),
            );
        };
        let intent = h.intents.iter().position(|i| i.msg_no == e.client_msg_no);
        let started = h.calls[call as usize].started;
        if intent.is_some_and(|i| is_recipient(h, i as u32, user, started, *at).is_impossible()) {
            return violation(
                "INV-13",
                *at,
                format!("{} is told of {} in {}", h.show_conn(conn), e.event_id, e.channel_id),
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
    use wukong_api::api::{EventResponse, MessagePage};
    use wukong_api::store::Record;
    use wukong_proto::events::text_snapshot;

    type AppendResult = Result<(u64, LaneStatus), Refusal>;

    /// Events of `m0`, one a second; the same id again is the same event.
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
            let to_response =
                |(seq, status)| EventResponse { from_uid: "a".into(), event_key: "main".into(), seq, status };
            let response = response.clone().map_or_else(ApiResponse::Refused, |a| ApiResponse::Event(to_response(a)));
            let at = 2 * i as u64;
            add_call(&mut h, at, at + 1, ApiRequest::AppendEvent(event.into()), response);
        }
        h
    }

    fn with_read(mut h: History, last_seq: u64, status: LaneStatus, text: &str) -> History {
        let lane = Lane { key: "main".into(), status, snapshot: text_snapshot(text), ..Lane::default() };
        let events = MessageEvents { last_seq, lanes: vec![lane], ..MessageEvents::default() };
        let messages = vec![Record { message_id: 7, client_msg_no: "m0".into(), ..Record::default() }];
        let page = MessagePage { messages, events: [(7, events.into())].into(), ..MessagePage::default() };
        add_call(&mut h, 100, 101, ApiRequest::SystemUids, ApiResponse::Messages(page));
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
    fn open_lane_may_lose_text_on_restart() {
        let mut h = history_with(&[("stream.delta", 0, OPEN)]);
        h.events.push((50_000_000_000, Event::Boot { incarnation: 2 }));
        assert_passes(check, &with_read(h.clone(), 0, LaneStatus::Open, ""), &[]);
        assert_violates(check, &with_read(h, 0, LaneStatus::Closed, ""), &[], INVARIANT);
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
        // One that is repeated later is told of the end, which was not there before.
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
        assert_violates(check, &h, &[], "INV-13");
    }
}
