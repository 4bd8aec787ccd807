//! Oracles of the chat workload: access, edits, recalls, the update feed, read receipts, subscriptions and hints.
//!
//! This file indexes the history by message. An *update* is an edit or a recall.

pub mod access;
pub mod attributes;
pub mod conversation_settings;
pub mod edits;
pub mod files;
pub mod floors;
pub mod group_owner;
pub mod hints;
pub mod pins;
pub mod reactions;
pub mod recalls;
pub mod receipts;
pub mod subscriptions;
#[cfg(test)]
mod tests;
pub mod update_feed;

use crate::history::chat::{ChatCall, PREFIX, members};
use crate::history::{ConnIx, History};
use crate::scenario::chat::{FLOORS_TYPE, OPEN_TYPES};
use std::collections::BTreeMap;
use wukong_api::api::hooks::HookItem;
use wukong_api::api::{ApiRequest, ApiResponse, MessageChange, SendRequest, UpdateMessage};
use wukong_api::store::Record;
use wukong_api::store::updates::Revision;
use wukong_proto::Event;

/// An acknowledged message with all attempts to update it.
struct Message<'a> {
    send: &'a SendRequest,
    seq: u64,
    /// Start of the first attempt to send the message.
    sent_at: u64,
    /// Time of an acknowledgment.
    acked_at: u64,
    /// Whether the message was deleted by the end of the run.
    is_deleted: bool,
    updates: Vec<(&'a ChatCall, &'a UpdateMessage)>,
}

/// The acknowledged messages by ID.
type Messages<'a> = BTreeMap<i64, Message<'a>>;

impl<'a> Message<'a> {
    /// Returns the successful updates.
    fn acks(&self) -> impl Iterator<Item = (&'a ChatCall, Revision)> {
        self.updates.iter().filter_map(|(call, _)| match &call.response {
            Some(ApiResponse::Updated(updated)) => Some((*call, updated.revision)),
            _ => None,
        })
    }

    /// Returns the highest version that was acknowledged before `at`.
    fn acked_version(&self, at: u64) -> u64 {
        self.acks().filter(|(call, _)| call.ended < at).map(|(_, revision)| revision.version).max().unwrap_or(0)
    }

    /// Returns the changes that were requested by `at`.
    fn changes(&self, at: u64) -> impl Iterator<Item = &'a MessageChange> {
        self.updates.iter().filter(move |(call, _)| call.started <= at).map(|(_, update)| &update.change)
    }

    fn may_be_recalled(&self, at: u64) -> bool {
        self.changes(at).any(|change| *change == MessageChange::Recall)
    }

    /// Returns whether the message is never deleted and never expires.
    const fn is_lasting(&self) -> bool {
        !self.is_deleted && self.send.expire == 0
    }

    /// Returns whether a recall was acknowledged before `call` started.
    fn is_recalled(&self, call: &ChatCall) -> bool {
        self.acks().any(|(ack, revision)| revision.is_recalled && ack.ended < call.started)
    }

    /// Returns whether `call` must not reveal the attributes of the message.
    fn must_hide(&self, call: &ChatCall) -> bool {
        !self.is_visible_to(&call.uid) || self.is_recalled(call)
    }

    /// Returns whether `read`, if it succeeds, must return the attributes of the message.
    fn must_show(&self, read: &ChatCall) -> bool {
        self.send.channel_type == read.kind
            && self.is_lasting()
            && self.is_visible_to(&read.uid)
            && !self.may_be_recalled(read.ended)
    }

    /// Returns whether `uid` may see the message while no access is restricted.
    fn is_visible_to(&self, uid: &str) -> bool {
        let SendRequest { channel_type, subscribers: audience, from_uid, .. } = self.send;
        if audience.is_empty() {
            return OPEN_TYPES.contains(channel_type) || is_member(*channel_type, uid);
        }
        *from_uid == uid || audience.iter().any(|viewer| *viewer == uid)
    }
}

/// Returns the calls for all channels except the group that [`floors`] checks.
fn calls(h: &History) -> impl Iterator<Item = &ChatCall> {
    h.chat.calls.iter().filter(|call| call.kind != FLOORS_TYPE)
}

fn messages(h: &History) -> Messages<'_> {
    messages_of(h, calls(h))
}

fn messages_of<'a>(h: &History, calls: impl Iterator<Item = &'a ChatCall>) -> Messages<'a> {
    let mut all = Messages::new();
    let mut first_attempts = BTreeMap::new();
    for call in calls {
        match &call.request {
            ApiRequest::Send(send) => {
                let sent_at = *first_attempts.entry(&send.client_msg_no).or_insert(call.started);
                if let Some(ApiResponse::Sent(sent)) = &call.response
                    && sent.seq > 0
                {
                    let seq = sent.seq;
                    let is_deleted = h.chat.is_deleted(call.kind, sent.seq);
                    let message = Message { send, seq, sent_at, acked_at: call.ended, is_deleted, updates: Vec::new() };
                    all.entry(sent.message_id).or_insert(message);
                }
            }
            ApiRequest::UpdateMessage(update) => {
                all.entry(update.message_id).and_modify(|message| message.updates.push((call, &**update)));
            }
            _ => {}
        }
    }
    all
}

/// Returns each message of the workload that a read has returned, with that read.
fn read_records(h: &History) -> impl Iterator<Item = (&ChatCall, &Record)> {
    h.chat.calls.iter().flat_map(|call| {
        let records: Vec<&Record> = match &call.response {
            Some(ApiResponse::Messages(page)) => page.messages.iter().collect(),
            Some(ApiResponse::Updates(page)) => page.updates.iter().collect(),
            Some(ApiResponse::Conversations(list)) => list.iter().flat_map(|c| &c.recents).collect(),
            Some(ApiResponse::ConversationPage(page)) => {
                page.conversations.iter().flat_map(|c| &c.last_message).collect()
            }
            _ => Vec::new(),
        };
        records.into_iter().filter(|record| record.client_msg_no.starts_with(PREFIX)).map(move |record| (call, record))
    })
}

const fn hook_record(item: &HookItem) -> Option<&Record> {
    match item {
        HookItem::Stored { record, .. } | HookItem::Offline { record, .. } => Some(record),
        _ => None,
    }
}

/// Returns the ID of the message that `event` belongs to, or `None` if it is not a stream event of the workload.
fn streamed_message(h: &History, event: &Event) -> Option<i64> {
    h.chat.calls.iter().find_map(|call| match &call.request {
        ApiRequest::AppendEvent(request) if request.event_id == event.id => Some(request.message_id),
        _ => None,
    })
}

/// Returns whether `uid` is an initial member. [`access::Permissions`] knows the later changes.
fn is_member(kind: u8, uid: &str) -> bool {
    members(kind).contains(&uid)
}

fn uid_of(h: &History, conn: ConnIx) -> &str {
    &h.users[h.conns[conn as usize].user as usize]
}
