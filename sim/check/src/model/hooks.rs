//! Checks the calls to the hook receiver of the request workload.
//!
//! No call has recalled content, or reports a non-recipient as offline. By the end of the run, the receiver has
//! accepted every report, and every message and its last version.

use super::Oracle;
use super::calls::abbreviate;
use super::rules::reports;
use super::state::{Deleted, Log, Updates};
use crate::history::Violation;
use crate::history::requests::ReportedItem;
use std::collections::BTreeMap;
use wukong_api::api::ApiRequest;
use wukong_api::api::hooks::HookItem;
use wukong_api::ids::FeedKind;

fn is_justified(oracle: &Oracle<'_>, ReportedItem { at, item, .. }: &ReportedItem) -> bool {
    let has_valid_content = |id: i64, payload: &[u8]| {
        oracle.messages.get(&id).is_some_and(|(key, stored)| oracle.is_valid_content(key, stored, payload, *at))
    };
    match item {
        HookItem::Stored { record, .. } => has_valid_content(record.message_id, &record.payload),
        HookItem::Offline { record, .. } if record.seq == 0 => true,
        HookItem::Offline { channel, record, to } => {
            let sent_at = oracle.messages.get(&record.message_id).map_or(0, |(_, stored)| oracle.sent_at(stored));
            let is_recipient = |uid| match record.audience() {
                [] => oracle.could((sent_at, *at), |m| m.is_recipient(uid, channel, record.seq)),
                audience => audience.contains(uid),
            };
            has_valid_content(record.message_id, &record.payload)
                && to.iter().all(|offline| offline.uid != record.from_uid && is_recipient(&offline.uid))
        }
        HookItem::Stream(ended) => oracle
            .messages
            .get(&ended.message_id)
            .is_some_and(|(key, stored)| oracle.is_valid_content(key, stored, &stored.record.payload, *at)),
        HookItem::Members(change) => oracle.h.requests.calls.iter().any(|call| match &call.request {
            ApiRequest::CreateGroup(create) => change.actor.is_user(&create.owner),
            ApiRequest::ChangeGroup(request) => {
                let has_uids = change.uids.iter().all(|uid| request.uids.contains(uid));
                (&request.actor, &request.channel) == (&change.actor, &change.channel) && has_uids
            }
            _ => false,
        }),
        HookItem::Report(event) => oracle.could((*at, *at), |m| reports::is_reported(m, &event.header)),
        HookItem::Status { .. } => false,
    }
}

/// Describes a message or a version that the receiver has not accepted.
fn find_unreported(oracle: &Oracle<'_>) -> Option<String> {
    let mut versions = BTreeMap::new();
    for reported in oracle.h.requests.hook_items.iter().filter(|reported| reported.is_accepted) {
        if let HookItem::Stored { record, .. } = &reported.item {
            let known = versions.entry((reported.feed == FeedKind::Updated, record.message_id)).or_default();
            *known = record.version().max(*known);
        }
    }
    let end = (u64::MAX - 1, u64::MAX);
    oracle.messages.iter().find_map(|(id, (key, stored))| {
        let seq = stored.record.seq;
        let is_lasting = stored.record.expire == 0
            && oracle.always(end, |m| m.get::<Log>(*key).get(seq as usize - 1) == Some(stored))
            && oracle.always(end, |m| !m.get::<Deleted>(*key).contains(&seq));
        let version = versions.get(&(true, *id)).copied().unwrap_or(0);
        let has_later_version =
            oracle.always(end, |m| m.get::<Updates>(*key).get(&seq).is_some_and(|u| u.version() > version));
        let is_missing = has_later_version || !versions.contains_key(&(false, *id));
        (is_lasting && is_missing)
            .then(|| format!("no hook call has reported the last version of seq {seq} of {}", key.id))
    })
}

/// Describes a user with a report that the receiver has not accepted.
fn find_undelivered_report(oracle: &Oracle<'_>) -> Option<String> {
    let accepted = oracle.h.requests.hook_items.iter().filter(|reported| reported.is_accepted);
    let delivered = Vec::from_iter(accepted.filter_map(|reported| match &reported.item {
        HookItem::Report(event) => Some(&event.header),
        _ => None,
    }));
    let end = (u64::MAX - 1, u64::MAX);
    let mut users = reports::reporters(oracle.h).into_iter();
    let uid = users.find(|uid| oracle.always(end, |m| reports::has_undelivered(m, uid, &delivered)))?;
    Some(format!("no hook call has delivered one of the reports of {uid}"))
}

/// Checks all items, and returns their number.
pub(super) fn check(oracle: &Oracle<'_>) -> Result<u64, Violation> {
    let history = &oracle.h.requests;
    if let Some(reported) = history.hook_items.iter().find(|reported| !is_justified(oracle, reported)) {
        let message = format!("a hook call has the wrong item {}", abbreviate(&format!("{:?}", reported.item)));
        return Err(Violation::new("MODEL", reported.at, message));
    }
    match history.is_complete.then(|| find_unreported(oracle).or_else(|| find_undelivered_report(oracle))).flatten() {
        Some(message) => Err(Violation::new("MODEL", u64::MAX, message)),
        None => Ok(history.hook_items.len() as u64),
    }
}
