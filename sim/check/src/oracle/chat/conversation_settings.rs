//! Checks SETTINGS: each field of a conversation's settings has the value of the latest change of that field, both in a
//! lookup and on a device that has reached the end of the feed (http-api 7.13, 7.14).

use super::attributes::{check_versions, is_valid_step};
use super::calls;
use crate::history::chat::ChatCall;
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use crate::scenario::chat::GROUP_TYPE;
use std::collections::BTreeMap;
use wukong_api::api::{ApiRequest, ApiResponse, ConversationSettingsRow};
use wukong_api::error::Refusal;
use wukong_api::ids::channel_type::PERSON;

const INVARIANT: &str = "SETTINGS";

/// A call, a channel type, and the settings that the call has shown to be current.
type SettingsRead<'a> = (&'a ChatCall, u8, ConversationSettingsRow);

/// Returns the results of the lookups, and the cache of a device whenever it reaches the end of the feed.
fn reads(h: &History) -> Result<Vec<SettingsRead<'_>>, Violation> {
    let mut reads = Vec::new();
    let mut caches = BTreeMap::new();
    let mut calls = Vec::from_iter(calls(h));
    calls.sort_by_key(|call| call.ended);
    for call in calls {
        match (&call.request, &call.response) {
            (_, Some(ApiResponse::ConversationSettings(rows))) => {
                reads.extend(rows.iter().map(|row| (call, call.kind, *row)));
            }
            (ApiRequest::SyncConversationSettings(sync), Some(ApiResponse::SettingsChanges(page))) => {
                if !is_valid_step(sync.cursor, page.next, page.reset_required, u64::MAX) {
                    return violation(INVARIANT, call.ended, format!("{sync:?} returned {page:?}"));
                }
                let from = (&call.uid, sync.cursor.map_or(0, |cursor| cursor.position));
                let mut cache: BTreeMap<u8, ConversationSettingsRow> = caches.get(&from).cloned().unwrap_or_default();
                cache.extend(page.conversations.iter().map(|(channel, row)| (channel.kind, *row)));
                if !page.more {
                    reads.extend([GROUP_TYPE, PERSON].map(|k| (call, k, cache.get(&k).copied().unwrap_or_default())));
                }
                // The first response with a cursor precedes every call that uses the cursor.
                caches.entry((&call.uid, page.next.position)).or_insert(cache);
            }
            _ => {}
        }
    }
    Ok(reads)
}

/// Returns whether the field with the index `field` can have `value` during `read`.
fn is_possible(h: &History, read: &ChatCall, kind: u8, field: usize, value: u64) -> bool {
    // Each write has its start, its end and its value. One with an unknown outcome can take effect at any later time.
    let mut writes = vec![(0, 0, 0)];
    for call in calls(h).filter(|call| call.kind == kind && call.uid == read.uid && call.started <= read.ended) {
        let ApiRequest::SetConversationSettings(set) = &call.request else { continue };
        let ended = match call.response {
            Some(ApiResponse::Done) => call.ended,
            Some(ApiResponse::Refused(Refusal::Coded(_))) => continue,
            _ => u64::MAX,
        };
        let fields =
            [set.patch.notify.map(|level| level as u64), set.patch.mute_until, set.patch.pinned.map(u64::from)];
        writes.extend(fields[field].map(|written| (call.started, ended, written)));
    }
    let acked = writes.iter().filter(|(_, ended, _)| *ended < read.started);
    let replaced_before = acked.map(|(started, ..)| *started).max().unwrap_or(0);
    writes.iter().any(|(_, ended, written)| *written == value && *ended >= replaced_before)
}

/// Checks every read. Returns the number of those that have found changed settings.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let reads = reads(h)?;
    for &(call, kind, row) in &reads {
        let fields = [row.notify as u64, row.mute_until, u64::from(row.pinned)];
        if !fields.into_iter().enumerate().all(|(field, value)| is_possible(h, call, kind, field, value)) {
            return violation(INVARIANT, call.ended, format!("{:?} shows {row:?} for type {kind}", call.request));
        }
    }
    check_versions(INVARIANT, None, reads.iter().map(|&(call, kind, row)| (call, (&call.uid, kind), row.position)))?;
    Ok(reads.iter().filter(|(.., row)| row.position > 0).count() as u64)
}
