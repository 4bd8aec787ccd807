//! Adds the current state of each message's stream events to a read response (semantics 7.5.2).
//!
//! Stream events update a message after it was sent, for example to append the text of an AI reply. A message's events
//! are grouped into independent streams called *lanes*. The *snapshot* of a lane is its accumulated content.
//!
//! Events are looked up only for *streamed* messages, which have the stream bit in their `setting`. Each load reads the
//! events of a limited number of messages (one *page*).

use super::Channels;
use super::read::{empty_response, respond};
use crate::ctx::{Ctx, LoadWaiter};
use crate::error::{Refusal, StoreFault};
use crate::ids::channel::base_key;
use crate::ids::slot_of;
use crate::limits;
use crate::mutants::Mutant;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::slot::Slots;
use crate::store::events::MessageEvents;
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// A read response whose stream events are still being loaded.
#[derive(Clone, Debug)]
pub(super) struct EventSummaryRead {
    response: ReadResponse,
    /// (message ID, `client_msg_no`) of the messages left to look up. Lookups take them from the end.
    remaining: Vec<(i64, Text)>,
    /// The messages in the current load, each with the key of its events row.
    loading: Vec<(i64, Text, Bytes)>,
    /// Total size of the event snapshots loaded so far.
    bytes: usize,
}

impl Channels {
    /// Loads the events of the streamed messages in `response`, then responds to `job`.
    pub(super) fn read_events(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<ReadJob>, response: ReadResponse) {
        let streamed = response.records.iter().filter(|r| r.setting.stream() && !r.client_msg_no.is_empty());
        let mut remaining: Vec<_> = streamed.map(|r| (r.message_id, r.client_msg_no.clone())).collect();
        // A `Newest` read looks up the newest message first, so that this message keeps its snapshots even if the
        // response reaches its size limit. Other reads look up the messages in response order.
        if !matches!(job.kind, ReadKind::Newest { .. }) {
            remaining.reverse();
        }
        if remaining.is_empty() {
            return respond(ctx, &job, response);
        }
        self.load_events_page(
            ctx,
            slots,
            job,
            Box::new(EventSummaryRead { response, remaining, loading: Vec::new(), bytes: 0 }),
        );
    }

    fn load_events_page(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        job: Box<ReadJob>,
        mut summary: Box<EventSummaryRead>,
    ) {
        let (slot, channel) = (slot_of(&job.channel.id, ctx.config.slots), base_key(&job.channel));
        let split_at = summary.remaining.len().saturating_sub(ctx.config.page_sizes.events as usize);
        let next = summary.remaining.split_off(split_at).into_iter().rev();
        summary.loading = next
            .map(|(id, client_msg_no)| (id, client_msg_no.clone(), keys::events(slot, &channel, &client_msg_no)))
            .collect();
        if ctx.has_mutant(Mutant::EventsPageSkipsLast) && !summary.remaining.is_empty() {
            summary.loading.pop();
        }
        let get = |(_, _, key): &(i64, Text, Bytes)| {
            // Pin the row in the slot's overlay (its in-memory row cache) until the load completes. This read then sees
            // changes that the slot applies during the load, so the row is consistent with the events that are buffered
            // in memory.
            slots.start_read(slot, key);
            Query::Get { family: Family::Meta, key: key.clone() }
        };
        let queries: Vec<Query> = summary.loading.iter().map(get).collect();
        let read_id = self.reads.next_id;
        self.reads.next_id += 1;
        ctx.load(LoadWaiter::Read(read_id), queries);
        self.reads.summaries.insert(read_id, (job, summary));
    }

    /// Adds a loaded page of events to the response, then loads the next page or responds. `results` is `None` if the
    /// read failed.
    pub(super) fn on_events_loaded(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        job: Box<ReadJob>,
        mut summary: Box<EventSummaryRead>,
        results: Option<Vec<QueryResult>>,
    ) {
        let (slot, channel) = (slot_of(&job.channel.id, ctx.config.slots), base_key(&job.channel));
        let bytes_max = match job.kind {
            ReadKind::Newest { bytes, .. } | ReadKind::Window { bytes, .. } => bytes,
            ReadKind::Latest { .. } | ReadKind::Unread { .. } | ReadKind::Find { .. } | ReadKind::Log { .. } => {
                limits::SYNC_BYTES_MAX
            }
        } as usize;
        let is_newest = matches!(job.kind, ReadKind::Newest { .. });
        let mut results = results.map(Vec::into_iter);
        let (mut fault, mut truncated) = (None, false);
        for (id, client_msg_no, key) in core::mem::take(&mut summary.loading) {
            let loaded = results.as_mut().and_then(Iterator::next).and_then(|row| row.into_row().ok());
            fault = fault.or(loaded.is_none().then_some(StoreFault::Io));
            let row = slots.finish_read(slot, &key, loaded);
            let Ok(events) = row.map(|r| MessageEvents::decode(&r)).transpose() else {
                fault = Some(StoreFault::Corrupt);
                continue;
            };
            // Do not leave the loop early: `finish_read` must still unpin the remaining rows.
            if truncated {
                continue;
            }
            // Messages with the same `client_msg_no` share an events row, but the row may be restricted to one of them.
            let mut events = events.filter(|e| e.may_be_shown_with(id)).unwrap_or_default();
            self.streams.apply_buffered_text(&(channel.clone(), client_msg_no), &mut events);
            summary.bytes += events.bytes();
            if summary.bytes > bytes_max && !summary.response.events.is_empty() {
                if is_newest {
                    // Without its snapshot the message would look empty, so drop it and all older messages.
                    summary.response.drop_through(id);
                    summary.remaining.clear();
                    truncated = true;
                    continue;
                }
                // The snapshots exceed the response size limit. The client can get them from `/message/eventsync`.
                events.lanes.iter_mut().for_each(|l| l.snapshot = Bytes::new());
            }
            // `applied` only serves to detect duplicate events, so it is not part of the response.
            events.applied = Vec::new();
            summary.response.events.insert(id, Box::new(events));
        }
        match fault {
            Some(fault) => respond(ctx, &job, empty_response(Err(Refusal::Store(fault)))),
            None if summary.remaining.is_empty() => respond(ctx, &job, summary.response),
            None => self.load_events_page(ctx, slots, job, summary),
        }
    }
}
