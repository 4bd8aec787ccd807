//! Checks REACTION: history and the feed show each user's latest reaction and the right counts, and no user sets or
//! sees a reaction to a hidden message (http-api 4.14, 4.15).

use super::attributes::{check_versions, is_valid_step};
use super::{Messages, calls, messages};
use crate::history::chat::ChatCall;
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiRequest, ApiResponse, ChangedReaction, ReactionPage, ReactionSummary, ReadUpdates};

const INVARIANT: &str = "REACTION";

/// An attempt to set a reaction.
struct Write<'a> {
    call: &'a ChatCall,
    emoji: &'a str,
    /// The time after which the attempt has no effect.
    settled_at: u64,
}

struct Model<'a> {
    messages: Messages<'a>,
    /// The attempts by message ID and uid.
    writes: BTreeMap<i64, BTreeMap<&'a str, Vec<Write<'a>>>>,
    /// Each reaction that the feed has returned.
    listed: Vec<(&'a ChatCall, &'a ChangedReaction)>,
}

fn is_acked(call: &ChatCall) -> bool {
    call.response == Some(ApiResponse::Done)
}

impl<'a> Model<'a> {
    fn new(h: &'a History) -> Self {
        let mut model = Self { messages: messages(h), writes: BTreeMap::new(), listed: Vec::new() };
        for call in calls(h) {
            if let ApiRequest::React(react) = &call.request {
                let settled_at = if is_acked(call) { call.ended } else { u64::MAX };
                let writes = model.writes.entry(react.message_id).or_default().entry(call.uid.as_str()).or_default();
                writes.push(Write { call, emoji: react.emoji.as_str(), settled_at });
            } else if let Some(ApiResponse::Reactions(page)) = &call.response {
                model.listed.extend(page.changes.iter().map(|change| (call, change)));
            }
        }
        model
    }

    fn users(&self, id: i64) -> Vec<&'a str> {
        self.writes.get(&id).into_iter().flat_map(|users| users.keys().copied()).collect()
    }

    /// Returns the reactions that `uid` can have during `read`.
    fn possible(&self, id: i64, uid: &str, read: &ChatCall) -> BTreeSet<&'a str> {
        let writes = || self.writes.get(&id).and_then(|users| users.get(uid)).into_iter().flatten();
        let acked = writes().filter(|w| is_acked(w.call) && w.call.ended < read.started).map(|w| w.call.started).max();
        let current = writes().filter(|w| w.call.started <= read.ended && Some(w.settled_at) >= acked);
        current.map(|w| w.emoji).chain(acked.is_none().then_some("")).collect()
    }

    fn must_show(&self, id: i64, read: &ChatCall) -> bool {
        self.messages.get(&id).is_some_and(|message| message.must_show(read))
    }

    fn must_hide(&self, id: i64, call: &ChatCall) -> bool {
        self.messages.get(&id).is_some_and(|message| message.must_hide(call))
    }

    fn is_valid_summary(&self, id: i64, summary: Option<&ReactionSummary>, read: &ChatCall) -> bool {
        if summary.is_none() && !self.must_show(id, read) {
            return true;
        }
        let ReactionSummary { counts, own } = summary.cloned().unwrap_or_default();
        let counts = BTreeMap::from_iter(counts.iter().map(|(emoji, count)| (emoji.as_str(), *count as usize)));
        let users = Vec::from_iter(self.users(id).into_iter().map(|uid| self.possible(id, uid, read)));
        let is_valid_count = |emoji: &str| {
            let candidates = || users.iter().filter(|values| values.contains(emoji));
            let certain = candidates().filter(|values| values.len() == 1).count();
            (certain..=candidates().count()).contains(counts.get(emoji).unwrap_or(&0))
        };
        !self.must_hide(id, read)
            && self.possible(id, &read.uid, read).contains(own.as_str())
            && counts.keys().all(|emoji| is_valid_count(emoji))
            && users.iter().flatten().all(|emoji| emoji.is_empty() || is_valid_count(emoji))
    }

    fn is_valid_page(&self, query: &ReadUpdates, page: &ReactionPage, read: &ChatCall) -> bool {
        let is_current = |c: &ChangedReaction| {
            !self.must_hide(c.message_id, read)
                && self.possible(c.message_id, &c.uid, read).contains(c.reaction.emoji.as_str())
                && self.is_valid_summary(c.message_id, page.summaries.get(&c.seq), read)
        };
        is_valid_step(query.cursor, page.next, page.reset_required, u64::MAX)
            && page.changes.iter().all(is_current)
            && query.cursor.is_none_or(|cursor| self.is_complete(cursor.position, page, read))
    }

    /// A page must have the reactions that later reads find at its positions. The whole feed must have all of them.
    fn is_complete(&self, after: u64, page: &ReactionPage, read: &ChatCall) -> bool {
        let lacks = |id: i64, uid: &str| {
            self.must_show(id, read) && !page.changes.iter().any(|c| c.message_id == id && c.uid.as_str() == uid)
        };
        let positions = after + 1..=page.next.position;
        let has_skipped = self.listed.iter().any(|(later, c)| {
            later.started > read.ended && positions.contains(&c.reaction.position) && lacks(c.message_id, &c.uid)
        });
        let has_lost = |id: &i64| {
            self.users(*id).into_iter().any(|uid| lacks(*id, uid) && !self.possible(*id, uid, read).contains(""))
        };
        !has_skipped && (after > 0 || page.more || !self.writes.keys().any(has_lost))
    }
}

/// Checks all calls. Returns the number of reactions that the feed has returned.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let model = Model::new(h);
    for call in calls(h) {
        let is_valid = match (&call.request, &call.response) {
            (ApiRequest::React(react), Some(ApiResponse::Done)) => !model.must_hide(react.message_id, call),
            (ApiRequest::MessageSync(_) | ApiRequest::FindMessages(_), Some(ApiResponse::Messages(page))) => {
                page.messages.iter().all(|r| model.is_valid_summary(r.message_id, page.reactions.get(&r.seq), call))
            }
            (ApiRequest::ReadReactions(read), Some(ApiResponse::Reactions(page))) => {
                model.is_valid_page(&read.query, page, call)
            }
            _ => true,
        };
        if !is_valid {
            return violation(INVARIANT, call.ended, format!("{:?} returned {:?}", call.request, call.response));
        }
    }
    let reads = model.listed.iter().map(|(call, c)| (*call, (c.message_id, &c.uid), c.reaction.position));
    check_versions(INVARIANT, None, reads).map(|()| model.listed.len() as u64)
}
