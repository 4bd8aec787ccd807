//! Checks INV-15 for users without access to a channel (decisions D21): a read on behalf of such an *outsider* returns
//! only messages whose audience includes the outsider, and a request that names a chat of two other users is rejected.
//!
//! The `message_sync` and `message_lookup` oracles check that outsiders get exactly these messages, and that all other
//! users get their complete results. The model of the membership rows ignores the cursor changes of outsiders.

use super::audience::is_visible_to;
use super::{Logs, violation};
use crate::history::model::Maybe;
use crate::history::{Call, History, Violation};
use wukong_api::api::{ApiRequest, ApiResponse, FindMessages, LastMessage, MoveCursor, SyncByChannels};
use wukong_api::ids::channel_type;
use wukong_api::store::Record;
use wukong_proto::Text;

/// The user on whose behalf a channel is read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Viewer<'a> {
    /// The user's uid.
    pub uid: &'a Text,
    /// Whether the user has no access to the channel.
    pub is_outsider: bool,
}

impl Viewer<'_> {
    /// Returns whether a read may return the message `record` to this viewer.
    pub fn sees(self, record: &Record) -> bool {
        is_visible_to(self.uid, record) && !(self.is_outsider && record.audience().is_empty())
    }
}

/// Returns whether `uid` may have had access, during `call`, to the first channel that the call reads.
pub(super) fn has_access(h: &History, call: &Call, uid: &str) -> Maybe {
    let during = (call.started, call.ended.unwrap_or(u64::MAX));
    call.bounds.first().map_or(Maybe::YES, |(channel, ..)| h.model().has_access(h, *channel, uid, during))
}

/// Returns the viewers for which the server may have executed the read `call`. There are two if the access of `uid`
/// may have changed during the call.
pub(super) fn possible_viewers<'a>(h: &History, call: &Call, uid: &'a Text) -> Vec<Viewer<'a>> {
    let access = has_access(h, call, uid);
    let cases = [(access.yes, false), (access.no, true)].into_iter();
    cases.filter(|(is_possible, _)| *is_possible).map(|(_, is_outsider)| Viewer { uid, is_outsider }).collect()
}

/// Returns the user of a request that names one channel.
fn user_of(request: &ApiRequest) -> Option<&Text> {
    match request {
        ApiRequest::MessageSync(query) => Some(query.actor.login_uid()),
        ApiRequest::FindMessages(FindMessages { locator, .. }) | ApiRequest::LastMessage(LastMessage { locator }) => {
            Some(locator.actor.login_uid())
        }
        ApiRequest::SyncByChannels(SyncByChannels { uid, .. }) | ApiRequest::MoveCursor(MoveCursor { uid, .. }) => {
            Some(uid)
        }
        _ => None,
    }
}

/// Checks every request of an outsider, and returns the number of these requests.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for call in &h.calls {
        let (Some(uid), Some(response), Some((channel, ..))) =
            (user_of(&call.request), &call.response, call.bounds.first())
        else {
            continue;
        };
        if has_access(h, call, uid).yes {
            continue;
        }
        checked += 1;
        let is_hidden = |record: &Record| !Viewer { uid, is_outsider: true }.sees(record);
        let is_leak = match response {
            ApiResponse::Refused(_) => false,
            _ if matches!(h.channels[*channel as usize].key.kind, channel_type::PERSON | channel_type::AGENT) => true,
            ApiResponse::Messages(page) => page.messages.iter().any(is_hidden),
            ApiResponse::Conversations(list) => list.iter().flat_map(|c| &c.recents).any(is_hidden),
            _ => false,
        };
        if is_leak {
            let name = h.show_channel(*channel);
            let message = format!("{uid} has no access to {name}, but {:?} returned {response:?}", call.request);
            return violation("INV-15", call.ended.unwrap_or(call.started), message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::clock::SEC;
    use wukong_api::api::{ListChange, MessagePage, MessageSync};
    use wukong_proto::Actor;

    #[test]
    fn removed_member_reads_no_ordinary_message() {
        let history_with = |messages: Vec<Record>| {
            let mut h = history(&[]);
            let group = add_group(&mut h);
            change_members(&mut h, 2, 3, ListChange::Remove(vec!["b".into()]));
            let request = ApiRequest::MessageSync(MessageSync::new(Actor::from_login_uid("b")));
            let response = ApiResponse::Messages(MessagePage { messages, ..MessagePage::default() });
            h.calls.push(Call { bounds: vec![(group, 1, 1)], ..Call::completed(request, 4 * SEC, 5 * SEC, response) });
            h
        };
        assert_passes(check, &history_with(Vec::new()), &log(1));
        assert_violates(check, &history_with(vec![record(0)]), &log(1), "INV-15");
    }
}
