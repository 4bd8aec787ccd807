//! Checks the reads of users who have long logs and many conversations. The model checks the rules of each request.
//!
//! - INV-38: a message sync returns only durable messages of the log.
//! - INV-36: at the end of a run, a client without local data can list all its conversations, and read each channel
//!   page by page.

use super::{Logs, violation};
use crate::history::{Call, ChannelIx, Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiRequest, ApiResponse, Conversation};
use wukong_api::ids::channel_type;
use wukong_proto::Text;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    // The final reads start in the recovery phase, after the last message was stored.
    let recovery_start = h.events.iter().find(|(_, e)| *e == Event::RecoveryStarted).map_or(u64::MAX, |(at, _)| *at);
    let last_stored_at = h.events.iter().rfind(|(_, e)| matches!(e, Event::Stored { .. })).map_or(0, |(at, _)| *at);
    let mut seqs: BTreeMap<ChannelIx, BTreeSet<u64>> = BTreeMap::new();
    let mut conversations: BTreeMap<&Text, Vec<(&Call, &[Conversation])>> = BTreeMap::new();
    for call in &h.calls {
        let is_final = call.started > recovery_start.max(last_stored_at);
        match (&call.request, &call.response, call.acked_seqs.first()) {
            (_, Some(ApiResponse::Messages(page)), Some(&(channel, _))) => {
                let log = &logs[channel as usize];
                if !call.durable || page.messages.iter().any(|m| log.get(m.seq as usize - 1) != Some(m)) {
                    let message = format!("{:?} returned a message that is not durable in the log", call.request);
                    return violation("INV-38", call.ended.unwrap_or(call.started), message);
                }
                if is_final {
                    seqs.entry(channel).or_default().extend(page.messages.iter().map(|m| m.seq));
                }
            }
            (ApiRequest::ConversationSync(q), Some(ApiResponse::Conversations(list)), _) if is_final => {
                conversations.entry(&q.uid).or_default().push((call, list));
            }
            _ => {}
        }
    }
    for (channel, seqs) in &seqs {
        if let Some(r) = logs[*channel as usize].iter().find(|r| r.expire == 0 && !seqs.contains(&r.seq)) {
            let message = format!("no final message sync of {} returned seq {}", h.show_channel(*channel), r.seq);
            return violation("INV-36", u64::MAX, message);
        }
    }
    for (uid, syncs) in conversations {
        if let Some(problem) = find_list_problem(h, logs, uid, &syncs) {
            return violation("INV-36", u64::MAX, format!("the final conversation sync of {uid} {problem}"));
        }
    }
    Ok(seqs.values().map(|seqs| seqs.len() as u64).sum())
}

/// Describes an error in the final conversation syncs of a user, if there is one. The first sync has no page. If the
/// scenario limits its size, the others read the whole list page by page.
fn find_list_problem(h: &History, logs: &Logs, uid: &Text, syncs: &[(&Call, &[Conversation])]) -> Option<String> {
    let ((call, newest), pages) = syncs.split_first()?;
    let mut channels = call.acked_seqs.iter().map(|(c, _)| (&h.channels[*c as usize].key, &logs[*c as usize]));
    let mut all = Vec::from_iter(*newest);
    if let Some(limit) = h.conversations_max {
        // A message that expires between two requests can move conversations to another page.
        if channels.clone().any(|(_, log)| log.iter().any(|r| r.expire > 0)) {
            return None;
        }
        all = pages.iter().flat_map(|(_, page)| *page).collect();
        if !all.iter().take(limit).map(|c| &c.stored_id).eq(newest.iter().map(|c| &c.stored_id)) {
            return Some("differs from the start of its pages".to_owned());
        }
    }
    if !all.iter().filter_map(|c| Some(c.recents.first()?.order_key())).is_sorted_by(|a, b| a > b) {
        return Some("is not sorted newest first, or has a duplicate".to_owned());
    }
    let (omitted, _) = channels.find(|(key, log)| {
        // A temporary channel has only commands.
        key.kind != channel_type::TEMP
            && h.model().is_named_or_member(key, uid, (call.started, u64::MAX)).is_certain()
            && log.iter().any(|r| r.expire == 0 && r.is_visible_to(uid))
            && !all.iter().any(|c| c.stored_id == key.id)
    })?;
    Some(format!("omits {}", omitted.id))
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::{ConversationSync, MessagePage, MessageSync};
    use wukong_proto::Actor;

    /// Returns a history whose final reads return `messages` messages, and lists with these numbers of entries.
    fn history_with(messages: u64, lists: &[usize]) -> History {
        let mut h = history(&[(3, Event::RecoveryStarted)]);
        let page = MessagePage { messages: log(messages).remove(0), ..MessagePage::default() };
        add_call(&mut h, 5, 6, MessageSync::new(Actor::Backend).into(), ApiResponse::Messages(page));
        let entry =
            Conversation { stored_id: h.channels[0].key.id.clone(), recents: vec![record(2)], ..<_>::default() };
        for count in lists {
            let sync = ConversationSync { uid: "b".into(), ..ConversationSync::default() };
            add_call(&mut h, 5, 6, sync.into(), ApiResponse::Conversations(vec![entry.clone(); *count]));
        }
        h.calls.iter_mut().for_each(|call| call.acked_seqs = vec![(0, 3)]);
        History { conversations_max: (lists.len() > 1).then_some(1), ..h }
    }

    #[test]
    fn final_syncs_return_exactly_the_stored_messages() {
        assert_passes(check, &history_with(3, &[]), &log(3));
        assert_violates(check, &history_with(2, &[]), &log(3), "INV-36");
        assert_violates(check, &history_with(4, &[]), &log(3), "INV-38");
    }

    #[test]
    fn final_syncs_list_each_conversation_once() {
        assert_passes(check, &history_with(3, &[1]), &log(3));
        assert_passes(check, &history_with(3, &[1, 1, 0]), &log(3));
        for lists in [&[0][..], &[2], &[0, 1, 0], &[1, 0, 0], &[1, 1, 1]] {
            assert_violates(check, &history_with(3, lists), &log(3), "INV-36");
        }
    }
}
