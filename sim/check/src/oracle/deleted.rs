//! S80 of the replication transcripts: what was deleted with its channel is neither read any more, nor promised to a SEND made after that.

use super::{Judged, Logs, broken, judgements};
use crate::history::{ChannelIx, Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::api::{ApiAnswer, ApiRequest};

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut deletions: Vec<(ChannelIx, u64, u64)> = Vec::new();
    for call in &h.calls {
        if let (ApiRequest::DeleteChannel { channel_id, .. }, Some(ApiAnswer::Done), Some(ended)) =
            (&call.request, &call.answer, call.ended)
            && let Some(channel) = h.channel_of.get(channel_id)
        {
            deletions.push((*channel, call.began, ended));
        }
    }
    if deletions.is_empty() {
        return Ok(0);
    }
    let mut stored: BTreeMap<i64, u64> = BTreeMap::new();
    for (at, event) in &h.events {
        if let Event::Stored { id, .. } = event {
            stored.entry(*id).or_insert(*at);
        }
    }
    // Whether a message was there before a deletion that was over by then.
    let is_over = |channel: ChannelIx, id: i64, asked: u64| {
        let at = stored.get(&id).copied().unwrap_or(u64::MAX);
        deletions.iter().any(|(of, began, ended)| *of == channel && at < *began && *ended < asked)
    };
    let mut judged = 0;
    for Judged { intent, id, from, to, link, .. } in judgements(h).into_iter().filter(|j| j.reason == Some(1)) {
        let (Some(channel), Some(_)) = (h.intents[intent as usize].channel, link) else { continue };
        judged += 1;
        if is_over(channel, id, from) {
            let what =
                format!("{}: a SEND was answered with {id}, which was deleted before it", h.show_channel(channel));
            return broken("S80", to, what);
        }
    }
    for call in &h.calls {
        let (Some(ApiAnswer::Messages(page)), Some((channel, ..))) = (&call.answer, call.bounds.first()) else {
            continue;
        };
        judged += page.messages.len() as u64;
        if let Some(m) =
            page.messages.iter().find(|m| is_over(h.channel_of_generation(*channel), m.message_id, call.began))
        {
            let what =
                format!("{}: a read returned {}, deleted before it began", h.show_channel(*channel), m.message_id);
            return broken("S80", call.began, what);
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn what_was_deleted_is_over() {
        let told = |id: i64| {
            let again = Event::AckOut { link: 0, intent: 0, id, seq: 1, reason: 1, wrong: Default::default() };
            let anew = Event::Stored { channel: 0, seq: 1, intent: 0, id: 200, node: 0 };
            let mut h = history(&[(1, stored(0, 1)), (6, send(0)), (6, anew), (7, again)]);
            let request = ApiRequest::DeleteChannel { channel_id: h.channels[0].key.id.clone(), channel_type: 1 };
            call(&mut h, 3, 5, request, ApiAnswer::Done);
            h
        };
        fine(check, &told(200), &log(1));
        broken_by(check, &told(100), &log(1), "S80");
        assert_eq!(check(&history(&[]), &log(1)), Ok(0));
    }
}
