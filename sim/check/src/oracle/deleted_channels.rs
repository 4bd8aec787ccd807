//! Checks rule S80 of `docs/spec/cluster-and-raft.md`: after a channel is deleted, no read returns its old messages,
//! and no later SEND is acknowledged with the id of an old message.

use super::{Logs, ObservedSend, observed_sends, violation};
use crate::history::{ChannelIx, Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::api::{ApiRequest, ApiResponse};

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    // The successful deletions as `(channel, start time, end time)`.
    let mut deletions: Vec<(ChannelIx, u64, u64)> = Vec::new();
    for call in &h.calls {
        if let (ApiRequest::DeleteChannel { channel_id, .. }, Some(ApiResponse::Done), Some(ended)) =
            (&call.request, &call.response, call.ended)
            && let Some(channel) = h.channel_by_id.get(channel_id)
        {
            deletions.push((*channel, call.started, ended));
        }
    }
    if deletions.is_empty() {
        return Ok(0);
    }
    // By message id: the time at which the message was first stored.
    let mut stored: BTreeMap<i64, u64> = BTreeMap::new();
    for (at, event) in &h.events {
        if let Event::Stored { id, .. } = event {
            stored.entry(*id).or_insert(*at);
        }
    }
    // Returns whether message `id` was stored before a deletion of `channel` started, and that deletion completed
    // before `requested_at`.
    let was_deleted = |channel: ChannelIx, id: i64, requested_at: u64| {
        let at = stored.get(&id).copied().unwrap_or(u64::MAX);
        deletions.iter().any(|(deleted_channel, started, ended)| {
            *deleted_channel == channel && at < *started && *ended < requested_at
        })
    };
    let mut checked = 0;
    // Reason 1 is Success.
    for ObservedSend { intent, id, from, to, conn, .. } in
        observed_sends(h).into_iter().filter(|send| send.reason == Some(1))
    {
        let (Some(channel), Some(_)) = (h.intents[intent as usize].channel, conn) else { continue };
        checked += 1;
        if was_deleted(channel, id, from) {
            let message =
                format!("{}: SENDACK has id {id}, which was deleted before the SEND", h.show_channel(channel));
            return violation("S80", to, message);
        }
    }
    for call in &h.calls {
        let (Some(ApiResponse::Messages(page)), Some((channel, ..))) = (&call.response, call.bounds.first()) else {
            continue;
        };
        checked += page.messages.len() as u64;
        if let Some(m) =
            page.messages.iter().find(|m| was_deleted(h.channel_of_generation(*channel), m.message_id, call.started))
        {
            let message =
                format!("{}: read returned id {}, which was deleted earlier", h.show_channel(*channel), m.message_id);
            return violation("S80", call.started, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn deleted_message_is_not_acked_again() {
        let history_with = |id: i64| {
            let second_ack =
                Event::AckOut { conn: 0, intent: 0, id, seq: 1, reason: 1, violations: Default::default() };
            let stored_again = Event::Stored { channel: 0, seq: 1, intent: 0, id: 200, node: 0 };
            let mut h = history(&[(1, stored(0, 1)), (6, send(0)), (6, stored_again), (7, second_ack)]);
            let request = ApiRequest::DeleteChannel { channel_id: h.channels[0].key.id.clone(), channel_type: 1 };
            add_call(&mut h, 3, 5, request, ApiResponse::Done);
            h
        };
        assert_passes(check, &history_with(200), &log(1));
        assert_violates(check, &history_with(100), &log(1), "S80");
        assert_eq!(check(&history(&[]), &log(1)), Ok(0));
    }
}
