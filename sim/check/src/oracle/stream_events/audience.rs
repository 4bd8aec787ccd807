//! Checks who gets the events of a message. A lane is *private* from its first event with the visibility `private`.

use super::{AppendedEvent, INVARIANT, Messages, lane_of};
use crate::history::{Call, Event, History, Violation};
use crate::oracle::{is_recipient, violation};
use wukong_api::api::{ApiRequest, ApiResponse, EventRequest, Events, LanePage};
use wukong_api::store::Record;
use wukong_api::store::events::{Lane, is_private};

/// Returns whether an event that was acknowledged before `at` has made `lane` private.
fn was_private(message: &[AppendedEvent<'_>], lane: &str, at: u64) -> bool {
    // An event for a lane that has ended changes nothing.
    let was_applied =
        |a: &AppendedEvent<'_>| a.responses.iter().any(|(_, status, _, end)| !status.is_terminal() && *end < at);
    message.iter().any(|a| a.lane == lane && is_private(&a.event.visibility) && was_applied(a))
}

pub(super) fn check<'a>(h: &'a History, messages: &Messages<'a>) -> Result<(), Violation> {
    for call in &h.calls {
        match (&call.request, &call.response) {
            (_, Some(ApiResponse::Messages(page))) => check_sync(call, messages, &page.messages, &page.events)?,
            (_, Some(ApiResponse::Conversations(list))) => {
                list.iter().try_for_each(|chat| check_sync(call, messages, &chat.recents, &chat.events))?;
            }
            (ApiRequest::EventSync(query), Some(ApiResponse::Events(LanePage { lanes, .. })))
                if !query.include_private =>
            {
                check_lanes(call, messages.events_of(&query.client_msg_no, &query.from_uid), lanes)?;
            }
            _ => {}
        }
    }
    for (at, event) in &h.events {
        let Event::EventOut { conn, call } = *event else { continue };
        let Some(Call { request: ApiRequest::AppendEvent(e), started, .. }) = h.calls.get(call as usize) else {
            let message = format!("{} received event {call}, which was never sent", h.show_conn(conn));
            return violation(INVARIANT, *at, message);
        };
        let message = messages.events_of(&e.client_msg_no, &e.from_uid);
        if is_private(&e.visibility) || was_private(message, &lane_of(e), *started) {
            let message = format!("{} received the private event {}", h.show_conn(conn), e.event_id);
            return violation(INVARIANT, *at, message);
        }
        let user = h.conns[conn as usize].user;
        if intent_of(h, e).is_some_and(|intent| is_recipient(h, intent, user, *started, *at).is_impossible()) {
            let detail =
                format!("{} received {} in {}, but is not a recipient", h.show_conn(conn), e.event_id, e.channel_id);
            return violation("INV-15", *at, detail);
        }
    }
    Ok(())
}

/// Returns the index of the intent that sent the message of `event`.
fn intent_of(h: &History, event: &EventRequest) -> Option<u32> {
    let is_sender = |from: usize| event.from_uid.is_empty() || h.users[from] == event.from_uid;
    h.intents.iter().position(|i| i.msg_no == event.client_msg_no && is_sender(i.from as usize)).map(|i| i as u32)
}

fn check_sync<'a>(
    read: &Call,
    messages: &Messages<'a>,
    records: &'a [Record],
    events: &Events,
) -> Result<(), Violation> {
    for record in records {
        let Some(events) = events.get(&record.message_id) else { continue };
        check_lanes(read, messages.events_of(&record.client_msg_no, &record.from_uid), &events.lanes)?;
    }
    Ok(())
}

/// Checks that a read returned no private lane.
fn check_lanes(read: &Call, message: &[AppendedEvent<'_>], lanes: &[Lane]) -> Result<(), Violation> {
    match lanes.iter().find(|lane| lane.is_private() || was_private(message, &lane.key, read.started)) {
        Some(lane) => {
            violation(INVARIANT, read.started, format!("{:?} returned the private lane {}", read.request, lane.key))
        }
        None => Ok(()),
    }
}
