//! INV-36: who comes back with nothing, lists their conversations and pages their channels, holds everything that is stored for them.

use super::audience::sees;
use super::rows::has_rows;
use super::{Logs, broken};
use crate::history::model::By;
use crate::history::model::OUTBOX_WITHIN;
use crate::history::{Call, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiAnswer, ApiRequest, Conversation};
use wukong_api::store::Record;
use wukong_proto::Text;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let Some(quiet) = h.events.iter().find(|(_, e)| *e == Event::Quiet).map(|(at, _)| *at) else { return Ok(0) };
    // Reads that began when everything had been said.
    let said = h.events.iter().filter(|(_, e)| matches!(e, Event::Stored { .. })).map(|(at, _)| *at).max().unwrap_or(0);
    let calls = || h.calls.iter().filter(|c| c.began > quiet.max(said) && c.ended.is_some());
    let mut read: BTreeMap<u32, (BTreeSet<&Text>, BTreeSet<u64>)> = BTreeMap::new();
    for call in calls() {
        if let (Some(ApiAnswer::Messages(page)), Some((channel, ..)), ApiRequest::MessageSync(q)) =
            (&call.answer, call.bounds.first(), &call.request)
        {
            let (readers, seqs) = read.entry(h.channel_of_generation(*channel)).or_default();
            readers.insert(&q.login_uid);
            seqs.extend(page.messages.iter().map(|m| m.seq));
        }
    }
    let mut judged = 0;
    for (channel, (readers, seqs)) in &read {
        let log = decided(h, logs, *channel);
        for r in log.iter().filter(|r| r.expire == 0 && readers.iter().any(|uid| sees(uid, r))) {
            judged += 1;
            if !seqs.contains(&r.seq) {
                let what = format!("no page of {} holds seq {}", h.show_channel(*channel), r.seq);
                return broken("INV-36", u64::MAX, what);
            }
        }
    }
    let mut pages: BTreeMap<&str, (&Call, Vec<Conversation>)> = BTreeMap::new();
    for call in calls() {
        let (ApiRequest::ConversationSync(q), Some(ApiAnswer::Conversations(rows))) = (&call.request, &call.answer)
        else {
            continue;
        };
        if q.page > 0 {
            pages.entry(&q.uid).or_insert((call, Vec::new())).1.extend(rows.iter().cloned());
        } else {
            judged += listed(h, logs, call, rows)?;
        }
    }
    for (call, rows) in pages.into_values() {
        judged += together(h, logs, call, &rows)?;
    }
    Ok(judged)
}

/// A log without what only a minority had: one of the final reads may cause the election that commits it, after others were answered.
fn decided<'a>(h: &History, logs: &'a Logs, channel: u32) -> &'a [Record] {
    let log = logs.get(channel as usize).map(Vec::as_slice).unwrap_or_default();
    h.cluster.decided.get(&channel).and_then(|end| log.get(..*end)).unwrap_or(log)
}

/// All pages of a user's conversations have each once.
fn together(h: &History, logs: &Logs, call: &Call, rows: &[Conversation]) -> Result<u64, Violation> {
    // What expires between two pages moves conversations from one to the other.
    let expires = |c: u32| logs.get(c as usize).is_some_and(|log| log.iter().any(|r| r.expire > 0));
    if call.bounds.iter().any(|(c, ..)| expires(*c)) {
        return Ok(0);
    }
    let ids: BTreeSet<&str> = rows.iter().map(|r| r.stored_id.as_str()).collect();
    if ids.len() < rows.len() {
        let what = format!("pages of conversations have one twice: {:?}", call.request);
        return broken("INV-36", call.ended.unwrap_or(call.began), what);
    }
    listed(h, logs, call, rows)
}

/// A conversation sync from nothing leads to every channel that holds something for its user.
fn listed(h: &History, logs: &Logs, call: &Call, rows: &[Conversation]) -> Result<u64, Violation> {
    let ApiRequest::ConversationSync(q) = &call.request else { return Ok(0) };
    let at = call.ended.unwrap_or(call.began);
    if q.only_unread || q.version > 0 || !q.exclude_types.is_empty() || !q.last_seqs.is_empty() {
        return Ok(0);
    }
    let mut judged = 0;
    for (channel, ..) in &call.bounds {
        let c = &h.channels[*channel as usize];
        let log = decided(h, logs, h.channel_of_generation(*channel));
        let log: Vec<_> = log.iter().filter(|r| sees(&q.uid, r)).collect();
        // A page of which everything is hidden leaves the channel out.
        let shown = log.last().filter(|_| log.iter().rev().take(q.msg_count.max(1) as usize).all(|r| r.expire == 0));
        let last = shown.map_or(0, |r| r.seq);
        let party = c.users.iter().any(|u| h.users[*u as usize] == q.uid);
        let row = if party {
            h.model().pair_row(&c.key, &q.uid, By::Answers, call.began, at)
        } else {
            h.model().row(&c.key, &q.uid, By::Answers, call.began, at)
        };
        let pair_of_system = c.users.iter().any(|u| h.users[*u as usize] == *wukong_api::ids::channel::SYSTEM_UID);
        let settled = party
            || h.model()
                .row(&c.key, &q.uid, By::Answers, call.began.saturating_sub(OUTBOX_WITHIN), at)
                .live
                .certainly();
        let denied = party && h.model().may_end(&c.key, &q.uid, at);
        let later = denied || party && h.person_whitelist && c.key.kind == wukong_api::ids::channel_type::PERSON;
        let kind = c.key.kind;
        let visitors =
            party && !matches!(kind, wukong_api::ids::channel_type::PERSON | wukong_api::ids::channel_type::AGENT);
        if !has_rows(&c.key)
            || pair_of_system
            || later
            || visitors
            || !settled
            || !row.live.certainly()
            || last <= row.floor.high
        {
            continue;
        }
        judged += 1;
        let no_room = || q.page <= 0 && super::conversations::no_room(h, logs, call, rows, *channel);
        if !rows.iter().any(|r| r.stored_id == c.key.id) && !no_room() {
            let what = format!("conversation sync of {} leads nowhere near {}, which goes to {last}", q.uid, c.key.id);
            return broken("INV-36", at, what);
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::{ConversationSync, MessagePage, MessageSync};

    fn read(seqs: std::ops::Range<usize>, lists: bool) -> History {
        let mut h = history(&[(3, Event::Quiet)]);
        let stored_id = h.channels[0].key.id.clone();
        let messages = log(3)[0][seqs].to_vec();
        let page = MessagePage { messages, ..MessagePage::default() };
        call(&mut h, 5, 6, ApiRequest::MessageSync(MessageSync::default()), ApiAnswer::Messages(page));
        let row = wukong_api::api::Conversation {
            channel_id: "a".into(),
            stored_id,
            channel_type: 1,
            unread: 3,
            read_to: 0,
            recents: Vec::new(),
            events: Default::default(),
        };
        let sync = ConversationSync { uid: "b".into(), ..ConversationSync::default() };
        let rows = if lists { vec![row] } else { Vec::new() };
        call(&mut h, 5, 6, ApiRequest::ConversationSync(sync), ApiAnswer::Conversations(rows));
        h.calls.iter_mut().for_each(|c| c.bounds = vec![(0, 3, 3)]);
        h
    }

    #[test]
    fn everything_comes_back() {
        fine(check, &read(0..3, true), &log(3));
        broken_by(check, &read(0..2, true), &log(3), "INV-36");
        broken_by(check, &read(0..3, false), &log(3), "INV-36");
    }

    #[test]
    fn pages_have_each_conversation_once() {
        let paged = |rows: &[bool]| {
            let mut h = read(0..3, true);
            let sync = h.calls.pop().unwrap();
            for (i, there) in rows.iter().enumerate() {
                let (ApiRequest::ConversationSync(q), Some(ApiAnswer::Conversations(list))) =
                    (&sync.request, &sync.answer)
                else {
                    panic!()
                };
                let q = ConversationSync { page: i as i64 + 1, page_size: 1, ..q.clone() };
                let list = if *there { list.clone() } else { Vec::new() };
                let (request, answer) = (ApiRequest::ConversationSync(q), Some(ApiAnswer::Conversations(list)));
                h.calls.push(Call { request, answer, ..sync.clone() });
            }
            h
        };
        fine(check, &paged(&[true, false]), &log(3));
        fine(check, &paged(&[false, true]), &log(3));
        broken_by(check, &paged(&[false, false]), &log(3), "INV-36");
        broken_by(check, &paged(&[true, true]), &log(3), "INV-36");
    }
}
