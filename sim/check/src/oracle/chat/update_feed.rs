//! Checks UPDATE-FEED: a device that reads each message once and then follows only the update feed ends with the latest
//! version of every message, and without the deleted ones (semantics 6.10.5).

use super::attributes::{REMOVED, check_versions, divergence, is_valid_step};
use super::{Message, calls, messages, read_records};
use crate::clock::{MS, SEC};
use crate::history::chat::{ChatCall, FinalCache};
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use std::collections::BTreeSet;
use wukong_api::api::{ApiRequest, ApiResponse, UpdatePage};
use wukong_api::store::Record;
use wukong_api::store::updates::FEED_DELETIONS_MAX;

const INVARIANT: &str = "UPDATE-FEED";
/// Upper bound for the skew between clocks that have not jumped, in nanoseconds.
const CLOCK_SKEW_MAX: u64 = 200 * MS;

/// Checks the cache of each device. Returns the number of updated or deleted messages, summed over the caches.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let messages = messages(h);
    let mut checked = 0;
    check_resets(h)?;
    let reads = read_records(h).map(|(call, record)| (call, record.message_id, record.version()));
    check_versions(INVARIANT, calls(h).flat_map(reported_deletions), reads)?;
    for FinalCache { kind, uid, page_times, cached, reloaded } in &h.chat.caches {
        let fail = |text: String| violation(INVARIANT, u64::MAX, format!("{uid} in channel type {kind}: {text}"));
        // The feed does not report expiry.
        if let Some(text) = divergence(cached, reloaded, |record| record.expire == 0) {
            return fail(text);
        }
        let mut client_msg_nos = BTreeSet::new();
        if cached.values().any(|record| record.expire == 0 && !client_msg_nos.insert(&record.client_msg_no)) {
            return fail("a resent message is stored twice".to_owned());
        }
        for (id, message) in messages.iter().filter(|(_, m)| m.send.channel_type == *kind && m.is_visible_to(uid)) {
            let record = cached.get(&message.seq);
            let version = message.acked_version(synced_at(h, uid, page_times, message));
            h.exempts("UPDATE-FEED: expired before sync", version < message.acked_version(u64::MAX));
            checked += u64::from(message.is_deleted || version > 0);
            let is_current = |r: &Record| r.message_id == *id && r.version() >= version;
            if record.map_or(message.is_lasting(), |r| message.is_deleted || !is_current(r)) {
                return fail(format!(
                    "message {id} has version {version} or is deleted, but the device has {record:?}"
                ));
            }
        }
    }
    Ok(checked)
}

fn reported_deletions(call: &ChatCall) -> Vec<(&ChatCall, i64, u64)> {
    let Some(ApiResponse::Updates(page)) = &call.response else { return Vec::new() };
    page.deleted_ids.iter().map(|(_, id)| (call, *id, REMOVED)).collect()
}

/// Returns the successful reads of the feed of the channel type `kind` by `uid`.
fn pages<'a>(h: &'a History, kind: u8, uid: &'a str) -> impl Iterator<Item = (&'a ChatCall, &'a UpdatePage)> {
    calls(h).filter(move |call| call.kind == kind && call.uid == uid).filter_map(|call| match &call.response {
        Some(ApiResponse::Updates(page)) => Some((call, &**page)),
        _ => None,
    })
}

/// Returns the time before which a device must have got all updates of `message`. The feed hides an expired message.
fn synced_at(h: &History, uid: &str, page_times: &[u64], message: &Message<'_>) -> u64 {
    if message.send.expire == 0 {
        return u64::MAX;
    }
    let expires_at = message.sent_at + u64::from(message.send.expire) * SEC - CLOCK_SKEW_MAX;
    let complete = pages(h, message.send.channel_type, uid).filter(|(_, page)| !page.more).map(|(call, _)| call);
    let own = complete.filter(|call| page_times.contains(&call.ended));
    own.filter(|c| c.ended < expires_at && !h.has_clock_jump(c.ended)).map(|c| c.started).max().unwrap_or(0)
}

/// Checks that no cursor is reset without a reason, because a reset would hide a change that the feed has lost.
fn check_resets(h: &History) -> Result<(), Violation> {
    for call in calls(h) {
        let (ApiRequest::ReadUpdates(query), Some(ApiResponse::Updates(page))) = (&call.request, &call.response) else {
            continue;
        };
        // Only deletions evict changes, and each of them removes at least one message.
        let runs = h.chat.deleted.get(&call.kind).into_iter().flat_map(|seqs| seqs.runs());
        let deleted = runs.map(|run| run.end - run.start).sum::<u64>();
        let limit = FEED_DELETIONS_MAX as u64;
        let kept = if deleted > limit { limit } else { u64::MAX };
        if !is_valid_step(query.cursor, page.next, page.reset_required, kept) {
            return violation(INVARIANT, call.ended, format!("{query:?} returned {page:?}"));
        }
    }
    Ok(())
}
