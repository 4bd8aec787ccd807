//! Adds the current state of each message's stream events to a read response (semantics 7.5.2).
//!
//! Stream events update a message after it was sent, for example to append the text of an AI reply. A message's events
//! are grouped into independent streams called *lanes*. The *snapshot* of a lane is its accumulated content.
//!
//! Events are looked up only for *streamed* messages, which have the stream bit in their `setting`. Each load reads the
//! events of a limited number of messages (one *page*). Private lanes are removed here, so no sync can return them.
//! [`ReadKind::Message`] is the exception to both rules: it returns all lanes of any message.

use super::{ReadStage, refuse, respond};
use crate::channel::Channels;
use crate::channel::limits;
use crate::channel::stream::{StreamKey, Streams};
use crate::ctx::Ctx;
use crate::error::{Refusal, StoreFault};
use crate::router::Router;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::slot::Slots;
use crate::store::events::MessageEvents;
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, Record, keys};
use crate::tables::messages::events::FINISH_LANE;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// A read response whose stream events are still being loaded.
#[derive(Clone, Debug)]
pub(super) struct EventSummaryRead {
    response: ReadResponse,
    /// The messages left to look up. Lookups take them from the end.
    remaining: Vec<EventRowKeys>,
    /// The messages in the current load.
    loading: Vec<EventRowKeys>,
    /// Total size of the event snapshots loaded so far.
    bytes: usize,
}

/// The keys of one message's stream in memory and of its stored event row.
#[derive(Clone, Debug)]
struct EventRowKeys {
    stream: StreamKey,
    row: Bytes,
}

impl EventRowKeys {
    fn new(ctx: &Ctx, job: &ReadJob, record: &Record) -> Self {
        let stream = Streams::key(ctx, &job.channel, record);
        Self { row: keys::events(stream.0, &job.channel, record.seq), stream }
    }

    /// Unpins the loaded row, and returns its events if they belong to the message.
    fn finish_read(&self, slots: &mut Slots, result: Option<QueryResult>) -> Result<MessageEvents, StoreFault> {
        let (slot, _, _, message_id) = self.stream;
        let loaded = result.map_or(Err(StoreFault::Io), QueryResult::into_row);
        let row = slots.finish_read(slot, &self.row, loaded.clone().ok());
        loaded?;
        let events = row.map(|row| MessageEvents::decode(&row)).transpose().map_err(|_| StoreFault::Corrupt)?;
        Ok(events.filter(|events| events.message_id == message_id as u64).unwrap_or_default())
    }
}

impl Channels {
    /// Responds to `job`. If the job asks for events, first loads those of the streamed messages in `response`.
    pub(super) fn respond_with_events(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        job: Box<ReadJob>,
        response: ReadResponse,
    ) {
        let has_events = |record: &Record| {
            matches!(job.kind, ReadKind::Message(_)) || (record.setting.stream() && !record.client_msg_no.is_empty())
        };
        let streamed = response.records.iter().filter(|record| job.events && has_events(record));
        let mut remaining: Vec<_> = streamed.map(|record| EventRowKeys::new(ctx, &job, record)).collect();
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
        let split_at = summary.remaining.len().saturating_sub(ctx.config.page_sizes.events as usize);
        summary.loading = summary.remaining.split_off(split_at).into_iter().rev().collect();
        let mut queries = Vec::new();
        for message in &summary.loading {
            // Pin the row in the slot's overlay (its in-memory row cache) until the load completes. This read then
            // sees changes that the slot applies during the load, so the row is consistent with the buffered text.
            slots.start_read(message.stream.0, &message.row);
            queries.push(Query::Get { family: Family::Meta, key: message.row.clone() });
        }
        self.reads.load(ctx, job, ReadStage::Events(summary), queries);
    }

    /// Adds a loaded page of events to the response, then loads the next page or responds. `results` is empty if the
    /// load failed.
    pub(super) fn on_events_loaded(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        job: Box<ReadJob>,
        mut summary: Box<EventSummaryRead>,
        results: Vec<QueryResult>,
    ) {
        let bytes_max = match job.kind {
            ReadKind::Newest { bytes, .. } | ReadKind::Window { bytes, .. } => bytes,
            _ => limits::SYNC_BYTES_MAX,
        } as usize;
        let is_newest = matches!(job.kind, ReadKind::Newest { .. });
        let mut results = results.into_iter();
        let mut failure = None;
        let mut truncated = false;
        // Do not leave the loop early: `finish_read` must unpin all rows.
        for message in core::mem::take(&mut summary.loading) {
            let stored = message.finish_read(slots, results.next()).map_err(Refusal::Store);
            let id = message.stream.3;
            let mut events = match stored.and_then(|stored| self.current_events(slots, &job, &message, stored)) {
                Ok(_) if truncated => continue,
                Ok(events) => events,
                Err(refusal) => {
                    failure = Some(refusal);
                    continue;
                }
            };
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
            summary.response.events.insert(id, Box::new(events));
        }
        match failure {
            Some(refusal) => refuse(ctx, &job, refusal),
            None if summary.remaining.is_empty() => respond(ctx, &job, summary.response),
            None => self.load_events_page(ctx, slots, job, summary),
        }
    }

    /// Converts the stored events of a message into the form that the reader gets: adds the buffered text, and
    /// removes the private lanes and the ids that are stored to detect duplicates.
    fn current_events(
        &self,
        slots: &Slots,
        job: &ReadJob,
        message: &EventRowKeys,
        mut events: MessageEvents,
    ) -> Result<MessageEvents, Refusal> {
        let shows_private = matches!(job.kind, ReadKind::Message(_));
        events.lanes.retain(|lane| shows_private || !lane.is_private() || lane.key == FINISH_LANE);
        events.applied = Vec::new();
        for lane in &mut events.lanes {
            lane.delta_ids = Vec::new();
            if !lane.has_unsaved_deltas {
                continue;
            }
            // Only the slot's leader knows whether the unsaved deltas still exist.
            if !slots.leads(message.stream.0) {
                return Err(Refusal::Busy);
            }
            let text = self.streams.buffered_text(&message.stream, &lane.key);
            let is_lost = text.is_none();
            lane.incomplete |= is_lost;
            if let Some(text) = text {
                lane.snapshot = text;
            }
        }
        Ok(events)
    }
}
