//! Checks EDIT: each version of a message comes from exactly one permitted update, a retry gets the first result, and a
//! read returns at least the version that was acknowledged before it started (semantics 6.10.1 to 6.10.4). An
//! update does not extend the lifetime of a message.

use super::access::Permissions;
use super::{Message, Messages, calls, hook_record, messages, read_records};
use crate::history::chat::{ChatCall, SPAM, SPAM_REASON};
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use crate::scenario::chat::OPEN_TYPES;
use std::collections::BTreeMap;
use wukong_api::api::{ApiRequest, ApiResponse, MessageChange, UpdateMessage};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::{FeedKind, channel_type};
use wukong_api::store::Record;
use wukong_api::store::updates::{RECALLED_PAYLOAD, RECENT_EDITS_MAX, Revision};
use wukong_proto::{Frame, ReasonCode};

const INVARIANT: &str = "EDIT";

/// The observed payloads, by message ID and version. Each edit has a unique payload.
type Versions<'a> = BTreeMap<(i64, u64), &'a [u8]>;

/// Checks all updates and all copies of messages. Returns the number of updates and of reads that followed one.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let messages = messages(h);
    let mut checked = 0;
    let versions = observed_versions(h, &messages)?;
    for (call, record) in read_records(h) {
        let Some(message) = messages.get(&record.message_id) else { continue };
        let acked = message.acked_version(call.started);
        checked += u64::from(acked > 0);
        if record.version() < acked || record.seq != message.seq || !message.is_visible_to(&call.uid) {
            let text = format!("after version {acked}, {:?} returned the old or hidden {record:?}", call.request);
            return violation(INVARIANT, call.ended, text);
        }
    }
    for message in messages.values() {
        checked += message.updates.len() as u64;
        if let Some((call, _)) = message.updates.iter().find(|(c, u)| !is_response_justified(message, &versions, c, u))
        {
            return violation(INVARIANT, call.ended, format!("unjustified {:?} for {:?}", call.response, call.request));
        }
    }
    check_rejections(h)?;
    check_restrictions(h, &messages, &versions)?;
    check_expiry(h, &messages)?;
    check_recvs(h, &messages)?;
    check_reported(h, &messages)?;
    Ok(checked)
}

fn payload_of(change: &MessageChange) -> &[u8] {
    match change {
        MessageChange::Edit { payload, .. } => payload,
        MessageChange::Recall => RECALLED_PAYLOAD,
    }
}

/// Returns whether the server may apply `update` for a user with access. The direct chat has no interceptor.
fn is_permitted(message: &Message<'_>, update: &UpdateMessage) -> bool {
    let uid = update.locator.actor.login_uid();
    let kind = message.send.channel_type;
    let is_spam = kind != channel_type::PERSON && payload_of(&update.change).starts_with(SPAM.as_bytes());
    message.is_visible_to(uid)
        && (update.author_rule.is_none() || (*uid == message.send.from_uid && !is_spam))
        && (update.change == MessageChange::Recall || !message.send.setting.stream())
        && (message.send.check || !is_edit_by_user(update))
}

fn is_edit_by_user(update: &UpdateMessage) -> bool {
    update.author_rule.is_some() && update.change != MessageChange::Recall
}

/// Returns the edits that the backend had requested by `at`, as the version that each creates and its payload.
fn backend_edits<'a>(message: &Message<'a>, at: u64) -> impl Iterator<Item = (u64, &'a [u8])> {
    message.updates.iter().filter_map(move |&(call, update)| match &update.change {
        MessageChange::Edit { expected_version, payload, .. } if update.author_rule.is_none() && call.started <= at => {
            Some((expected_version + 1, &payload[..]))
        }
        _ => None,
    })
}

/// Checks that no user has replaced an edit of the backend, or has updated a message despite a ban or a list.
fn check_restrictions(h: &History, messages: &Messages<'_>, versions: &Versions<'_>) -> Result<(), Violation> {
    let permissions = Permissions::new(h);
    let is_restricted = |call: &ChatCall, update: &UpdateMessage, to: u64| {
        let is_banned = OPEN_TYPES.contains(&call.kind) && permissions.is_room_banned(call.started, to).is_certain();
        let is_blocked = permissions.is_blocked(call.kind, &call.uid, call.started, to).is_certain();
        update.author_rule.is_some() && (is_banned || is_blocked)
    };
    for (id, message) in messages {
        for (call, update) in &message.updates {
            let Some(ApiResponse::Updated(updated)) = &call.response else { continue };
            let follows_backend = backend_edits(message, call.ended).any(|(version, payload)| {
                version < updated.revision.version && versions.get(&(*id, version)) == Some(&payload)
            });
            // The response may repeat the result of an earlier request.
            let mut attempts =
                message.updates.iter().filter(|(c, u)| u.change == update.change && c.started <= call.ended);
            if (follows_backend && is_edit_by_user(update)) || attempts.all(|(c, u)| is_restricted(c, u, call.ended)) {
                return violation(INVARIANT, call.ended, format!("{update:?} had to be rejected"));
            }
        }
    }
    Ok(())
}

/// Returns whether the SEND or an update that was not rejected can have created this version by `at`.
fn has_origin(message: &Message<'_>, revision: Revision, payload: &[u8], at: u64) -> bool {
    if revision.version == 0 {
        return message.send.payload == payload;
    }
    message.updates.iter().any(|(call, update)| {
        let is_rejected = matches!(call.response, Some(ApiResponse::Refused(Refusal::Reason(_))));
        let is_match = match update.change {
            MessageChange::Edit { expected_version, .. } => {
                !revision.is_recalled && revision.version == expected_version + 1
            }
            MessageChange::Recall => revision.is_recalled,
        };
        is_match
            && payload_of(&update.change) == payload
            && call.started <= at
            && !is_rejected
            && is_permitted(message, update)
    })
}

/// Collects the versions from acknowledgments, reads and hook calls, and checks that they agree.
fn observed_versions<'a>(h: &'a History, messages: &Messages<'a>) -> Result<Versions<'a>, Violation> {
    let in_hooks = h.chat.hook_items.iter().filter_map(|hook| Some((hook.at, hook_record(&hook.item)?)));
    let records = read_records(h).map(|(call, record)| (call.ended, record)).chain(in_hooks);
    let copies = records.map(|(at, r)| (at, r.message_id, r.revision().unwrap_or_default(), &r.payload[..]));
    let acks = messages.values().flat_map(|message| &message.updates).filter_map(|&(call, update)| {
        let Some(ApiResponse::Updated(updated)) = &call.response else { return None };
        Some((call.ended, update.message_id, updated.revision, payload_of(&update.change)))
    });
    let mut versions = Versions::new();
    for (at, id, revision, payload) in acks.chain(copies) {
        let Some(message) = messages.get(&id) else { continue };
        let problem = if !has_origin(message, revision, payload, at) {
            "comes from no permitted request"
        } else if *versions.entry((id, revision.version)).or_insert(payload) != payload {
            "also has another payload"
        } else if message.acks().any(|(_, acked)| acked.is_recalled && acked.version < revision.version) {
            "follows a recall"
        } else {
            continue;
        };
        return violation(INVARIANT, at, format!("{revision:?} of message {id} {problem}: {}", payload.escape_ascii()));
    }
    Ok(versions)
}

/// Returns whether the state of the message can explain the response to `update`.
fn is_response_justified(
    message: &Message<'_>,
    versions: &Versions<'_>,
    call: &ChatCall,
    update: &UpdateMessage,
) -> bool {
    let code = match &call.response {
        Some(ApiResponse::Updated(updated)) => return updated.seq == message.seq && is_permitted(message, update),
        Some(ApiResponse::Refused(Refusal::Coded(code))) => *code,
        _ => return true,
    };
    match (code, &update.change) {
        // `access.rs` checks this refusal.
        (ErrorCode::ChannelNotAccessible, _) => true,
        (ErrorCode::MessageNotFound, _) => !message.is_lasting() || !message.is_visible_to(&call.uid),
        (ErrorCode::EditNotAllowed, _) if call.uid != message.send.from_uid => update.author_rule.is_some(),
        (
            ErrorCode::VersionConflict | ErrorCode::MessageNotUpdatable | ErrorCode::EditNotAllowed,
            MessageChange::Edit { expected_version, payload, .. },
        ) => {
            // The workload expects only versions that have existed, so a conflict needs a competing edit.
            let is_other_edit_of = |version: u64, change: &MessageChange| {
                matches!(change, MessageChange::Edit { expected_version: v, .. } if *v == version)
                    && *change != update.change
            };
            let has_edit_of = |version| message.changes(call.ended).any(|change| is_other_edit_of(version, change));
            if versions.get(&(update.message_id, expected_version + 1)) == Some(&&payload[..]) {
                // This edit was applied, so its retry may fail only after the server has forgotten it.
                has_edit_of(expected_version + RECENT_EDITS_MAX as u64)
            } else if code == ErrorCode::EditNotAllowed {
                is_edit_by_user(update) && (!message.send.check || backend_edits(message, call.ended).next().is_some())
            } else if code == ErrorCode::VersionConflict {
                has_edit_of(*expected_version)
            } else {
                message.send.setting.stream() || message.may_be_recalled(call.ended)
            }
        }
        _ => false,
    }
}

/// Checks that a rejection by the channel's rules or by the interceptor has a cause.
fn check_rejections(h: &History) -> Result<(), Violation> {
    let permissions = Permissions::new(h);
    for call in calls(h) {
        let ApiRequest::UpdateMessage(update) = &call.request else { continue };
        let Some(ApiResponse::Refused(Refusal::Reason(reason))) = call.response else { continue };
        // A former leader may reject an edit because of an earlier restriction.
        let has_cause = match reason {
            SPAM_REASON => payload_of(&update.change).starts_with(SPAM.as_bytes()),
            ReasonCode::BAN => permissions.is_room_banned(0, call.ended).yes,
            ReasonCode::IN_BLACKLIST => permissions.is_blocked(call.kind, &call.uid, 0, call.ended).yes,
            ReasonCode::SUBSCRIBER_NOT_EXIST => {
                // A recall gets this reason if its author is removed after the message was found.
                let since = if is_edit_by_user(update) { 0 } else { call.started };
                permissions.is_member(call.kind, &call.uid, since, call.ended).no
            }
            _ => continue,
        };
        if !has_cause || update.author_rule.is_none() {
            return violation(INVARIANT, call.ended, format!("unjustified {reason:?} for {update:?}"));
        }
    }
    Ok(())
}

/// Checks that all versions of a message expire at the same time, and that no read or hook call has an expired one.
fn check_expiry(h: &History, messages: &Messages<'_>) -> Result<(), Violation> {
    let in_hooks = h.chat.hook_items.iter().filter_map(|hook| Some((hook.at, hook.wall_ms, hook_record(&hook.item)?)));
    let mut timestamps = BTreeMap::new();
    for (at, wall_ms, record) in read_records(h).map(|(call, r)| (call.ended, call.wall_ms, r)).chain(in_hooks) {
        let Some(message) = messages.get(&record.message_id) else { continue };
        let timestamp_ms = *timestamps.entry((record.message_id, record.seq)).or_insert(record.timestamp_ms);
        if (record.timestamp_ms, record.expire) != (timestamp_ms, message.send.expire) || record.is_expired(wall_ms) {
            return violation(INVARIANT, at, format!("{record:?} has expired or has a changed lifetime"));
        }
    }
    Ok(())
}

/// Checks that each RECV has a payload that its message may have had.
fn check_recvs(h: &History, messages: &Messages<'_>) -> Result<(), Violation> {
    for (at, _, frame) in &h.chat.frames {
        if let Frame::Recv(recv) = frame
            && let Some(message) = messages.get(&recv.message_id)
            && recv.payload != message.send.payload
            && message.changes(*at).all(|change| recv.payload != payload_of(change))
        {
            return violation(INVARIANT, *at, format!("no version of the message has the payload of {recv:?}"));
        }
    }
    Ok(())
}

/// Checks that the hook receiver has accepted the last version of each message. Its feeds omit the direct chat.
fn check_reported(h: &History, messages: &Messages<'_>) -> Result<(), Violation> {
    let items = h.chat.hook_items.iter().filter(|hook| hook.is_accepted && hook.feed == FeedKind::Updated);
    let reported: Vec<&Record> = items.filter_map(|hook| hook_record(&hook.item)).collect();
    for (id, message) in messages.iter().filter(|(_, m)| m.is_lasting() && m.send.channel_type != channel_type::PERSON)
    {
        let version = message.acked_version(u64::MAX);
        if h.chat.is_complete && version > 0 && !reported.iter().any(|r| r.message_id == *id && r.version() >= version)
        {
            return violation(INVARIANT, u64::MAX, format!("no hook call reported version {version} of message {id}"));
        }
    }
    Ok(())
}
