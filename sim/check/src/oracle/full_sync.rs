//! Checks INV-36: a client without local data can fetch every message that is stored for its user. To do so, the client
//! lists its conversations (conversation sync) and reads each channel page by page (message sync).

use super::access::{Viewer, has_access};
use super::audience::is_visible_to;
use super::membership_rows::has_rows;
use super::{Logs, violation};
use crate::history::model::Completion;
use crate::history::model::OUTBOX_DELAY_MAX;
use crate::history::{Call, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiRequest, ApiResponse, Conversation};

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let Some(recovery_start) = h.events.iter().find(|(_, e)| *e == Event::RecoveryStarted).map(|(at, _)| *at) else {
        return Ok(0);
    };
    // Consider only the *final reads*: the calls that started in the recovery phase (the end of the run, without
    // faults), after the last message was stored.
    let last_stored_at =
        h.events.iter().filter(|(_, e)| matches!(e, Event::Stored { .. })).map(|(at, _)| *at).max().unwrap_or(0);
    let calls = || h.calls.iter().filter(|c| c.started > recovery_start.max(last_stored_at) && c.ended.is_some());
    // By channel: the users who read it, and all seqs that their reads returned.
    let mut reads: BTreeMap<u32, (Vec<Viewer<'_>>, BTreeSet<u64>)> = BTreeMap::new();
    for call in calls() {
        if let (Some(ApiResponse::Messages(page)), Some((channel, ..)), ApiRequest::MessageSync(q)) =
            (&call.response, call.bounds.first(), &call.request)
        {
            let (readers, seqs) = reads.entry(*channel).or_default();
            readers.push(Viewer { uid: q.actor.login_uid(), is_outsider: has_access(h, call, q.actor.login_uid()).no });
            seqs.extend(page.messages.iter().map(|m| m.seq));
        }
    }
    let mut checked = 0;
    for (channel, (readers, seqs)) in &reads {
        let log = logs.get(*channel as usize).map(Vec::as_slice).unwrap_or_default();
        for r in log.iter().filter(|r| r.expire == 0 && readers.iter().any(|viewer| viewer.sees(r))) {
            checked += 1;
            if !seqs.contains(&r.seq) {
                let message = format!("no final message sync of {} returned seq {}", h.show_channel(*channel), r.seq);
                return violation("INV-36", u64::MAX, message);
            }
        }
    }
    let mut pages: BTreeMap<&str, (&Call, Vec<Conversation>)> = BTreeMap::new();
    for call in calls() {
        let (ApiRequest::ConversationSync(q), Some(ApiResponse::Conversations(rows))) = (&call.request, &call.response)
        else {
            continue;
        };
        if q.page > 0 {
            pages.entry(&q.uid).or_insert((call, Vec::new())).1.extend(rows.iter().cloned());
        } else {
            checked += check_conversations_listed(h, logs, call, rows)?;
        }
    }
    for (call, rows) in pages.into_values() {
        checked += check_paged_sync(h, logs, call, &rows)?;
    }
    Ok(checked)
}

/// Checks that the concatenated pages of a conversation sync list each of the user's conversations exactly once.
fn check_paged_sync(h: &History, logs: &Logs, call: &Call, rows: &[Conversation]) -> Result<u64, Violation> {
    // A message that expires between two requests can move conversations to another page.
    let expires = |c: u32| logs.get(c as usize).is_some_and(|log| log.iter().any(|r| r.expire > 0));
    if call.bounds.iter().any(|(c, ..)| expires(*c)) {
        return Ok(0);
    }
    let ids: BTreeSet<&str> = rows.iter().map(|r| r.stored_id.as_str()).collect();
    if ids.len() < rows.len() {
        let message = format!("paged conversation sync returned a duplicate: {:?}", call.request);
        return violation("INV-36", call.ended.unwrap_or(call.started), message);
    }
    check_conversations_listed(h, logs, call, rows)
}

/// Checks that an unfiltered conversation sync lists every channel that has messages for its user. Returns the number
/// of channels checked.
fn check_conversations_listed(h: &History, logs: &Logs, call: &Call, rows: &[Conversation]) -> Result<u64, Violation> {
    let ApiRequest::ConversationSync(q) = &call.request else { return Ok(0) };
    let at = call.ended.unwrap_or(call.started);
    if q.only_unread || q.version > 0 || !q.exclude_types.is_empty() || !q.last_seqs.is_empty() {
        return Ok(0);
    }
    let mut checked = 0;
    for (channel, ..) in &call.bounds {
        let c = &h.channels[*channel as usize];
        let log = logs.get(*channel as usize).map(Vec::as_slice).unwrap_or_default();
        let log: Vec<_> = log.iter().filter(|r| is_visible_to(&q.uid, r)).collect();
        // The server omits the channel if all of its newest `msg_count` messages have expired. If any of them can
        // expire, `last` is 0 and the channel is skipped.
        let shown = log.last().filter(|_| log.iter().rev().take(q.msg_count.max(1) as usize).all(|r| r.expire == 0));
        let last = shown.map_or(0, |r| r.seq);
        let is_party = c.users.iter().any(|u| h.users[*u as usize] == q.uid);
        let row = if is_party {
            h.model().pair_row(&c.key, &q.uid, Completion::Response, call.started, at)
        } else {
            h.model().row(&c.key, &q.uid, Completion::Response, call.started, at)
        };
        let row_is_stable = is_party
            || h.model()
                .row(&c.key, &q.uid, Completion::Response, call.started.saturating_sub(OUTBOX_DELAY_MAX), at)
                .live
                .is_certain();
        // Skip the channel unless the user certainly has a live membership row, and the row does not hide the last
        // message.
        if !has_rows(&c.key)
            || q.uid == *wukong_api::ids::channel::SYSTEM_UID
            || !row_is_stable
            || !h.model().row_gives_access(&c.key, &q.uid, (call.started, at))
            || !row.live.is_certain()
            || last <= row.hidden_up_to.high
        {
            continue;
        }
        checked += 1;
        let may_exceed_limit =
            || q.page <= 0 && super::conversation_sync::may_exceed_limit(h, logs, call, rows, *channel);
        if !rows.iter().any(|r| r.stored_id == c.key.id) && !may_exceed_limit() {
            let message = format!("conversation sync of {} omits {}, whose last seq is {last}", q.uid, c.key.id);
            return violation("INV-36", at, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::{ConversationSync, MessagePage, MessageSync};
    use wukong_proto::Actor;

    fn history_with(seqs: std::ops::Range<usize>, is_listed: bool) -> History {
        let mut h = history(&[(3, Event::RecoveryStarted)]);
        let stored_id = h.channels[0].key.id.clone();
        let messages = log(3)[0][seqs].to_vec();
        let page = MessagePage { messages, ..MessagePage::default() };
        add_call(&mut h, 5, 6, ApiRequest::MessageSync(MessageSync::new(Actor::Backend)), ApiResponse::Messages(page));
        let row = wukong_api::api::Conversation {
            channel_id: "a".into(),
            stored_id,
            channel_type: 1,
            unread: 3,
            ..Default::default()
        };
        let sync = ConversationSync { uid: "b".into(), ..ConversationSync::default() };
        let rows = if is_listed { vec![row] } else { Vec::new() };
        add_call(&mut h, 5, 6, ApiRequest::ConversationSync(sync), ApiResponse::Conversations(rows));
        h.calls.iter_mut().for_each(|c| c.bounds = vec![(0, 3, 3)]);
        h
    }

    #[test]
    fn full_sync_returns_all_messages_and_conversations() {
        assert_passes(check, &history_with(0..3, true), &log(3));
        assert_violates(check, &history_with(0..2, true), &log(3), "INV-36");
        assert_violates(check, &history_with(0..3, false), &log(3), "INV-36");
    }

    #[test]
    fn paged_sync_returns_each_conversation_once() {
        let paged = |rows: &[bool]| {
            let mut h = history_with(0..3, true);
            let sync = h.calls.pop().unwrap();
            for (i, has_row) in rows.iter().enumerate() {
                let (ApiRequest::ConversationSync(q), Some(ApiResponse::Conversations(list))) =
                    (&sync.request, &sync.response)
                else {
                    panic!()
                };
                let q = ConversationSync { page: i as i64 + 1, page_size: 1, ..q.clone() };
                let list = if *has_row { list.clone() } else { Vec::new() };
                let (request, response) = (ApiRequest::ConversationSync(q), Some(ApiResponse::Conversations(list)));
                h.calls.push(Call { request, response, ..sync.clone() });
            }
            h
        };
        assert_passes(check, &paged(&[true, false]), &log(3));
        assert_passes(check, &paged(&[false, true]), &log(3));
        assert_violates(check, &paged(&[false, false]), &log(3), "INV-36");
        assert_violates(check, &paged(&[true, true]), &log(3), "INV-36");
    }
}
