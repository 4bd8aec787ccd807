//! Checks UPDATE-FEED: a device that reads each message once and then follows only the update feed ends with the latest
//! version of every message, and without the deleted ones (semantics 6.10.5).

use super::{Messages, messages};
use crate::history::chat::FinalCache;
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use std::collections::BTreeSet;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::store::updates::FEED_CHANGES_MAX;

const INVARIANT: &str = "UPDATE-FEED";

/// Checks the cache of each device. Returns the number of updated or deleted messages, summed over the caches.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let (messages, mut checked) = (messages(h), 0);
    check_resets(h, &messages)?;
    for FinalCache { kind, uid, cached, reloaded } in &h.chat.caches {
        let fail = |text: String| violation(INVARIANT, u64::MAX, format!("{uid} in channel type {kind}: {text}"));
        if let Some(seq) = cached.keys().chain(reloaded.keys()).find(|seq| cached.get(seq) != reloaded.get(seq)) {
            return fail(format!("the device has {:?}, but the server has {:?}", cached.get(seq), reloaded.get(seq)));
        }
        if cached.values().map(|record| &record.client_msg_no).collect::<BTreeSet<_>>().len() < cached.len() {
            return fail("a resent message is stored twice".to_owned());
        }
        for (id, message) in messages.iter().filter(|(_, m)| m.send.channel_type == *kind && m.is_visible_to(uid)) {
            let (record, version) = (cached.get(&message.seq), message.acked_version(u64::MAX));
            checked += u64::from(message.is_deleted || version > 0);
            if record.is_none() != message.is_deleted
                || record.is_some_and(|r| r.message_id != *id || r.version() < version)
            {
                return fail(format!(
                    "message {id} has version {version} or is deleted, but the device has {record:?}"
                ));
            }
        }
    }
    Ok(checked)
}

/// Checks that no cursor is reset without a reason, because a reset would hide a change that the feed has lost.
fn check_resets(h: &History, messages: &Messages<'_>) -> Result<(), Violation> {
    for call in &h.chat.calls {
        if let (ApiRequest::ReadUpdates(query), Some(ApiResponse::Updates(page))) = (&call.request, &call.response)
            && page.reset_required != query.cursor.is_none()
            // During an upgrade, a leader may still delete messages without listing them in the feed.
            && !(page.reset_required && (h.has_upgrade || messages.len() > FEED_CHANGES_MAX))
        {
            return violation(INVARIANT, call.ended, format!("{query:?} returned {page:?}"));
        }
    }
    Ok(())
}
