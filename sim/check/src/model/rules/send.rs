//! Sending messages through the API (http-api 4.1, 4.2).

use super::{Failure, INVALID, Reply, Result, Rule, ensure, expect, limit, require};
use crate::history::requests::{RequestCall, SPAM_REASON, UNKNOWN_OUTCOME_TIMEOUT, is_spam};
use crate::model::execution::Model;
use crate::model::state::{Channel, Log, Member};
use std::collections::BTreeSet;
use wukong_api::api::{ApiRequest, ApiResponse, SendBatch, SendRequest, SendResult};
use wukong_api::error::Refusal;
use wukong_api::ids::channel::{self, SYSTEM_UID};
use wukong_api::ids::{ChannelKey, channel_type, kind};
use wukong_api::store::Record;
use wukong_api::store::access::Action;
use wukong_proto::{Actor, ReasonCode, Text};

/// Returns whether the response to `send` reports the result.
pub(super) fn waits(send: &SendRequest) -> bool {
    send.wait || send.check
}

/// Returns whether the outcome of some message of a batch is unknown.
pub(super) fn has_unknown_result(call: &RequestCall) -> bool {
    let Some(ApiResponse::SentBatch(failed)) = &call.response else { return false };
    failed.iter().any(|(_, reason)| *reason == ReasonCode::SYSTEM_ERROR)
}

pub(in crate::model) fn sender(send: &SendRequest) -> Text {
    if send.from_uid.is_empty() { SYSTEM_UID.into() } else { send.from_uid.clone() }
}

/// Returns the log that gets the message.
pub(in crate::model) fn destination(send: &SendRequest) -> Result<ChannelKey, ReasonCode> {
    let mut key = if send.channel_id.is_empty() {
        ChannelKey {
            id: channel::temp_channel_id(&uids_of(send).cloned().collect::<Vec<_>>()),
            kind: channel_type::TEMP,
        }
    } else {
        channel::stored_key_for_send(&sender(send), &send.channel_id, send.channel_type)?
    };
    if send.flags.sync_once() {
        key.id = channel::command_id(&key.id);
    }
    Ok(key)
}

fn uids_of(send: &SendRequest) -> impl Iterator<Item = &Text> {
    BTreeSet::from_iter(&send.subscribers).into_iter()
}

/// Compares a stored message with the request that has sent it.
fn expect_content(record: &Record, send: &SendRequest) -> Result {
    let audience = uids_of(send).filter(|_| !send.channel_id.is_empty());
    expect("the stored audience", record.audience().iter().collect::<Vec<_>>(), audience.collect())?;
    expect("the stored lifetime and topic", (record.expire, &record.topic), (send.expire, &send.topic))?;
    expect("the stored flags", (record.flags, record.setting), (send.flags, send.setting))?;
    expect("is_silent and by_backend", (record.is_silent, record.by_backend), (!send.flags.red_dot(), !send.check))
}

/// Returns whether a concurrent call has the deduplication key of `send` and another payload. It holds the key while
/// it is in progress, even if its message is never stored (semantics 4.8.3).
fn is_key_contested(m: &Model<'_>, send: &SendRequest, key: &ChannelKey) -> bool {
    let (from, to) = m.context.window;
    let conflicts = |call: &RequestCall| {
        let ApiRequest::Send(other) = &call.request else { return false };
        let ended =
            || m.oracle.faults.deadline(call.ended, if call.has_failed() { UNKNOWN_OUTCOME_TIMEOUT } else { 0 });
        other.client_msg_no == send.client_msg_no
            && other.payload != send.payload
            && (sender(other), destination(other)) == (sender(send), Ok(key.clone()))
            && from <= ended()
    };
    !send.client_msg_no.is_empty() && m.h.requests.calls.iter().take_while(|call| call.started <= to).any(conflicts)
}

/// Authorizes and stores a message. `result` is the response, if the outcome is known.
fn submit(m: &Model<'_>, send: &SendRequest, key: &ChannelKey, result: Option<&SendResult>) -> Result {
    let from_uid = sender(send);
    let actor = if send.check { Actor::from_login_uid(from_uid.clone()) } else { Actor::Backend };
    m.authorize_author(&actor, key, Action::Send)?;
    actor.uid().map_or(Ok(()), |sender| m.check_recipient(sender, key))?;
    let is_intercepted = send.check && m.h.requests.intercepted_types.contains(&key.kind);
    let intercept =
        || require(!is_intercepted || !is_spam(&send.payload) || m.is_system_account(&from_uid), SPAM_REASON);
    if send.flags.no_persist() {
        intercept()?;
        return result.map_or(Ok(()), |result| expect("the seq", result.seq, 0));
    }
    m.modify(key, |log: &mut Log| {
        let is_own = |record: &Record| record.from_uid == from_uid;
        let has_key = |record: &Record| is_own(record) && record.client_msg_no == send.client_msg_no;
        // The server forgets the key of a message when it removes the deleted row.
        let is_deleted = |seq| m.h.requests.deleted.get(key).is_some_and(|seqs| seqs.contains_key(&seq));
        let mut earlier = log.iter().rfind(|stored| has_key(&stored.record)).cloned();
        earlier.take_if(|stored| is_deleted(stored.record.seq) && m.either());
        let stored = if let Some(earlier) = earlier {
            require(earlier.record.payload == send.payload, ReasonCode::IDEMPOTENCY_CONFLICT)?;
            earlier
        } else {
            require(!is_key_contested(m, send, key) || m.either(), ReasonCode::IDEMPOTENCY_CONFLICT)?;
            intercept()?;
            let seq = log.len() as u64 + 1;
            let written = m.h.requests.stored.get(key).and_then(|log| log.get(&seq)).into_iter().flatten();
            let is_copy = |record: &Record| is_own(record) && record.payload == send.payload;
            let copies = Vec::from_iter(written.filter(|stored| is_copy(&stored.record)));
            ensure(!copies.is_empty(), format_args!("that the message is stored at seq {seq}"))?;
            let stored = copies[m.choose(copies.len())].clone();
            expect_content(&stored.record, send)?;
            log.push(stored.clone());
            stored
        };
        let Record { seq, message_id, .. } = stored.record;
        result.map_or(Ok(()), |result| expect("the seq and ID", (result.seq, result.message_id), (seq, message_id)))
    })
}

impl Rule for SendRequest {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        limit(self.payload.len(), 700 * 1_024)?;
        limit(self.client_msg_no.len().max(self.topic.len()), 255)?;
        let key = destination(self).map_err(|_| INVALID)?;
        if self.channel_id.is_empty() {
            if self.flags.no_persist() {
                return Ok(());
            }
            let members = Vec::from_iter(uids_of(self).filter(|uid| !uid.trim().is_empty()).cloned());
            require(!members.is_empty() && members.iter().all(|uid| uid.len() <= 120), INVALID)?;
            m.update(&channel::base_key(&key), move |channel: &mut Channel| {
                channel.exists = true;
                channel.members = members.iter().map(|uid| (uid.clone(), Member::default())).collect();
            });
        } else if self.check {
            let uid = sender(self);
            let flags = m.user(&uid).flags;
            require(!flags.ban, ReasonCode::BAN)?;
            require(kind::passes_visitor_rule(&key, &uid), ReasonCode::NOT_ALLOW_SEND)?;
            require(!flags.send_ban, ReasonCode::SEND_BAN)?;
        }
        submit(m, self, &key, reply.0)
    }
}

impl Rule for SendBatch {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        limit(self.subscribers.len(), 1_000)?;
        m.for_each(&Vec::from_iter(self.subscribers.iter().enumerate()), |&(index, uid)| {
            let send = SendRequest {
                from_uid: self.from_uid.clone(),
                channel_id: uid.clone(),
                channel_type: channel_type::PERSON,
                flags: self.flags,
                payload: self.payload.clone(),
                ..SendRequest::default()
            };
            let submit = || {
                require(!uid.is_empty(), ReasonCode::CHANNEL_ID_ERROR)?;
                submit(m, &send, &destination(&send)?, None)
            };
            // A uid that is listed twice gets two messages, of which one may fail.
            let repetition = self.subscribers[..index].iter().filter(|other| *other == uid).count();
            match reply.0.and_then(|failed| failed.iter().filter(|(other, _)| other == uid).nth(repetition)) {
                Some((_, ReasonCode::RATE_LIMIT)) => Ok(()),
                None => submit(),
                Some((_, reason)) => match submit() {
                    Err(Failure::Rejected(refusal)) if refusal == Refusal::Reason(*reason) => Ok(()),
                    _ => ensure(false, format_args!("another result for {uid}")),
                },
            }
        })
    }
}
