//! Turns a hook task into *items* (hook events).
//!
//! A task holds no content. It refers to messages, and its items are built from a read of their channel. Deleted and
//! expired messages yield no item. Deliveries, replays and the API for dead letters all use this module, so none of
//! them can reveal such a message.

use super::offline;
use crate::api::hooks::HookItem;
use crate::config::FeedConfig;
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::ids::{Address, FeedKind};
use crate::router::Router;
use crate::shard_msg::{Access, MessageQuery, ReadJob, ReadKind, ReadResponse, Reader};
use crate::store::Record;
use crate::store::access::Action;
use crate::store::hooks::{EndedStream, HookTask, TaskSubject};
use alloc::boxed::Box;
use alloc::collections::VecDeque;

/// Returns the read for the positions `from..=to` of `task`, or `None` if the task needs no read.
pub fn task_read(task: &HookTask, from: u64, to: u64, reply_to: Address<Reader>) -> Option<ReadJob> {
    match &task.subject {
        TaskSubject::Log { channel, generation, offline } => {
            let access = Access::for_recipients(channel, Action::Receive, offline.iter().map(|user| &user.uid));
            let kind = ReadKind::Log { generation: *generation, from, to };
            Some(ReadJob { access, ..ReadJob::new(reply_to, channel.clone(), kind) })
        }
        TaskSubject::Stream(stream) => {
            let client_msg_no = stream.client_msg_no.clone();
            let from_uid = stream.from_uid.clone();
            let query = MessageQuery { client_msg_no, from_uid, message_id: stream.message_id, is_exact: false };
            let kind = ReadKind::Message(Box::new(query));
            Some(ReadJob { events: true, ..ReadJob::new(reply_to, stream.channel.clone(), kind) })
        }
        TaskSubject::Status { .. } | TaskSubject::Members(_) | TaskSubject::Report(_) => None,
    }
}

/// Returns `true` if a response to [`task_read`] is final. A lookup whose message is gone, or can no longer be
/// identified, has a final response without messages.
pub fn is_final(response: &ReadResponse) -> bool {
    matches!(response.result, Ok(()) | Err(Refusal::MessageGone | Refusal::Invalid(_)))
}

/// Builds the items of `task`, each with its position. `response` is the result of [`task_read`], or is empty if the
/// task needs no read.
pub fn task_items(
    ctx: &Router,
    config: &FeedConfig,
    task: &HookTask,
    response: ReadResponse,
) -> VecDeque<(u64, HookItem)> {
    let ReadResponse { records, events, recipient_floors, .. } = response;
    let mut items = VecDeque::with_capacity(records.len());
    // A recalled message needs no push notification, and its streamed text must stay hidden.
    let reports_recalled = matches!(task.feed.kind, FeedKind::Stored | FeedKind::Updated);
    let records = records.into_iter().filter(|record| reports_recalled || !record.is_recalled());
    let records = records.filter(|record| !ctx.age_clock().has_expired(record));
    match &task.subject {
        TaskSubject::Log { channel, generation, offline } => {
            items.extend(records.filter_map(|record| match task.feed.kind {
                FeedKind::Offline => {
                    // The users in an audience need not be members.
                    let floors = if record.audience().is_empty() { &recipient_floors[..] } else { &[] };
                    let users = offline.iter().zip(floors.iter().chain(core::iter::repeat(&0)));
                    let current = users.filter(|(_, floor)| **floor < record.seq).map(|(user, _)| user);
                    Some((record.seq, offline::build_item(ctx, config, channel, &record, current)?))
                }
                _ => config.accepts_record(&record).then(|| {
                    (record.seq, HookItem::Stored { channel: channel.clone(), generation: *generation, record })
                }),
            }));
        }
        TaskSubject::Members(change) => items.push_back((task.pending_to, HookItem::Members(change.clone()))),
        TaskSubject::Report(event) => items.push_back((task.pending_to, HookItem::Report(event.clone()))),
        TaskSubject::Status { uid, lines } => {
            let to_item = |line| HookItem::Status { uid: uid.clone(), line };
            items.extend((task.delivered_to + 1..).zip(lines.iter().copied().map(to_item)));
        }
        TaskSubject::Stream(stream) => items.extend(records.filter_map(|record: Record| {
            let lanes = &events.get(&record.message_id)?.lanes;
            let lane = lanes.iter().find(|lane| lane.key == stream.event_key && lane.status.is_terminal())?;
            let ended = EndedStream { snapshot: lane.snapshot.clone(), ..(**stream).clone() };
            Some((task.pending_to, HookItem::Stream(Box::new(ended))))
        })),
    }
    items
}

/// Returns `true` if `item` contains a message that has expired.
pub(super) fn is_expired(ctx: &Ctx, item: &HookItem) -> bool {
    let (HookItem::Stored { record, .. } | HookItem::Offline { record, .. }) = item else { return false };
    ctx.age_clock().has_expired(record)
}
