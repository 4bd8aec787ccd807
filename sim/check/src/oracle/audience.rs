//! Checks INV-15 for reads: a message is stored with the audience that it was sent to, and no read returns it to a user
//! outside that audience. The *audience* is the set of users to whom the sender restricts a group message.
//!
//! The `recipients` and `stream_events` oracles check the same rule for pushed messages. The `message_sync`,
//! `message_lookup` and `conversation_sync` oracles check that pages of messages and unread counts are correct when
//! messages are hidden.

use super::{Logs, violation};
use crate::history::payloads::tag;
use crate::history::{History, Violation};
use std::collections::BTreeSet;
use wukong_api::api::{ApiRequest, ApiResponse, FindMessages, LastMessage};
use wukong_api::ids::channel::SYSTEM_UID;
use wukong_api::store::Record;
use wukong_proto::Text;

/// Returns whether a read for `uid` may return the message `r`.
///
/// A message without an audience is visible to all users. A message with an audience is visible to that audience, to
/// its sender, to the system uid and to reads without a uid.
pub(super) fn is_visible_to(uid: &Text, r: &Record) -> bool {
    r.audience().is_empty() || r.audience().contains(uid) || ["", SYSTEM_UID, &r.from_uid].contains(&uid.as_str())
}

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for r in logs.iter().flatten().filter(|r| !r.flags.sync_once()) {
        let Some(intent) = tag(&r.payload).and_then(|i| h.intents.get(i as usize)) else { continue };
        let expected: BTreeSet<&str> = intent.audience.iter().map(|user| h.users[*user as usize].as_str()).collect();
        checked += u64::from(!expected.is_empty());
        if expected != r.viewers().collect() {
            return violation("INV-15", u64::MAX, format!("stored record {r:?} should have the audience {expected:?}"));
        }
    }
    for call in &h.calls {
        let uid = match &call.request {
            ApiRequest::MessageSync(q) => q.actor.login_uid(),
            ApiRequest::FindMessages(FindMessages { locator, .. })
            | ApiRequest::LastMessage(LastMessage { locator }) => locator.actor.login_uid(),
            ApiRequest::ConversationSync(q) => &q.uid,
            _ => continue,
        };
        let leaked = match &call.response {
            Some(ApiResponse::Messages(page)) => page.messages.iter().find(|r| !is_visible_to(uid, r)),
            Some(ApiResponse::Conversations(list)) => {
                list.iter().flat_map(|c| &c.recents).find(|r| !is_visible_to(uid, r))
            }
            _ => None,
        };
        if let Some(r) = leaked {
            let message = format!(
                "read for {uid} returned seq {}, whose audience is {:?}: {:?}",
                r.seq,
                r.audience(),
                call.request
            );
            return violation("INV-15", call.ended.unwrap_or(call.started), message);
        }
    }
    Ok(checked)
}
