//! Handles message events, which update a message that was already sent, for example with streamed text (semantics 7).
//! Events are processed at the channel's authority (the shard that leads the channel's slot), so that they are
//! distributed (pushed to the recipients) in order with the channel's messages.
//!
//! Each event belongs to a *lane*, which is one sequence of updates to the message. A lane's *snapshot* is its full
//! content, and a *delta* is an event that appends to that content. A *stream* is the in-memory state of all lanes of
//! one message.
//!
//! An event first needs its message, which `lookup.rs` finds in the channel's log. Most deltas are then only buffered
//! in memory. All other events are stored by proposing a *command* (a Raft log entry) to the slot. A delta needs a
//! command only if its lane has no buffer yet. The events of one message are processed sequentially: while a command is
//! in flight, later events wait in a queue. `release.rs` saves the buffered text before it leaves memory.

mod buffer;
mod lookup;
mod release;

pub(super) use buffer::StreamMessage;

use super::{ChannelTimer, Channels, hint_channel};
use crate::api::EventResponse;
use crate::channel::limits;
use crate::ctx::{Ctx, TimerState};
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, SlotId, channel, slot_of};
use crate::instrument::Site;
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::{Content, Delivery, EventJob, ShardResponse};
use crate::slot::{SlotWaiter, Slots};
use crate::store::Record;
use crate::store::record::Extras;
use crate::tables::messages::events::{AppendEvent, EventCommand, EventOutcome, EventResult};
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use buffer::{EventKind, LaneState, Proposal, Stream, lane_key};
use bytes::Bytes;
use core::ops::Range;
use core::time::Duration;
use lookup::Lookups;
use wukong_proto::events::EventData;
use wukong_proto::hints::Hint;
use wukong_proto::{Event, Flags, Text};

/// Identifies a message by its slot, base channel, `client_msg_no` and message id.
pub(super) type StreamKey = (SlotId, ChannelKey, Text, i64);

/// The messages of one shard that are currently receiving events.
#[derive(Clone, Debug, Default)]
pub(super) struct Streams {
    /// The messages that have buffered text or a command in flight.
    streams: BTreeMap<StreamKey, Stream>,
    lookups: Lookups,
    /// The message of each command in flight, by proposal id.
    proposals: BTreeMap<u64, StreamKey>,
    next_proposal_id: u64,
    /// The total size of all text in memory, in bytes.
    bytes: usize,
    /// Whether the shard is shutting down. It then accepts no events and saves all text.
    is_closed: bool,
    /// For each slot, the period in which events are rejected so that its text can be saved. Its length includes that
    /// of earlier periods.
    pauses: BTreeMap<SlotId, Range<Instant>>,
    /// The time of the last scan for idle streams.
    swept_at: Instant,
    timer: TimerState,
}

fn respond(ctx: &mut Router, job: &EventJob, result: Result<EventResponse, Refusal>) {
    ctx.respond(job.reply_to.shard, ShardResponse::Event { call: job.reply_to.id, result: Box::new(result) });
}

fn refuse(ctx: &mut Router, job: &EventJob, refusal: Refusal) {
    respond(ctx, job, Err(refusal));
}

fn acknowledge(ctx: &mut Router, job: &EventJob, message: &StreamMessage, lane: LaneState) {
    let LaneState { seq, status, incomplete, .. } = lane;
    let from_uid = message.record.from_uid.clone();
    let event_key = lane_key(&job.event);
    respond(ctx, job, Ok(EventResponse { from_uid, event_key, seq, status, incomplete }));
}

impl Channels {
    /// Handles a message event that arrived at its channel's authority. The response is sent to `job.reply_to`.
    ///
    /// The event is rejected with `Refusal::Busy` if this shard does not lead the slot, is about to be removed from it,
    /// is shutting down, or cannot store the events of the message as fast as they arrive.
    pub fn on_event(&mut self, ctx: &mut Router, slots: &mut Slots, job: Box<EventJob>) {
        if self.streams.is_closed || !slots.leads(slot_of(&job.channel.id, ctx.config.slots)) {
            return refuse(ctx, &job, Refusal::Busy);
        }
        let arrived = ctx.now.mono;
        self.route_event(ctx, slots, arrived, job);
    }

    /// Queues an event at the stream of its message, or at a lookup if that stream is not in memory.
    fn route_event(&mut self, ctx: &mut Router, slots: &mut Slots, arrived: Instant, job: Box<EventJob>) {
        // An event must not overtake earlier events that wait for a lookup.
        match self.streams.find(ctx, &job).filter(|_| !self.streams.lookups.contains(&Lookups::key(&job))) {
            Some(key) => self.enqueue(ctx, slots, &key, [(arrived, job)]),
            None => self.wait_for_message(ctx, slots, arrived, job),
        }
    }

    /// Queues events at the stream of `message`. Creates the stream if necessary.
    fn start_stream(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        message: StreamMessage,
        jobs: impl IntoIterator<Item = (Instant, Box<EventJob>)>,
    ) {
        let key = Streams::key(ctx, &message.channel, &message.record);
        let now = ctx.now.mono;
        self.streams.streams.entry(key.clone()).or_insert_with(|| Stream::new(message, now));
        self.streams.wake_after(ctx, limits::STREAM_SWEEP_INTERVAL);
        self.enqueue(ctx, slots, &key, jobs);
    }

    fn enqueue(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        key: &StreamKey,
        jobs: impl IntoIterator<Item = (Instant, Box<EventJob>)>,
    ) {
        let Some(stream) = self.streams.streams.get_mut(key) else { return };
        stream.last_active = ctx.now.mono;
        for (arrived, job) in jobs {
            if stream.waiting.len() >= limits::STREAM_QUEUE_MAX || ctx.instruments.inject(Site::StreamQueueFull, key.0)
            {
                refuse(ctx, &job, Refusal::Busy);
            } else {
                stream.waiting.push_back((arrived, job));
            }
        }
        self.process_waiting(ctx, slots, key);
    }

    /// Processes the queued events of a message until one needs a slot command or the queue is empty.
    fn process_waiting(&mut self, ctx: &mut Router, slots: &mut Slots, key: &StreamKey) {
        while let Some(stream) = self.streams.streams.get_mut(key).filter(|stream| stream.in_flight.is_none()) {
            let Some((arrived, job)) = stream.waiting.pop_front() else {
                if !stream.has_text() {
                    self.streams.streams.remove(key);
                } else if self.streams.is_closed {
                    self.save_stream(ctx, slots, key);
                }
                return;
            };
            self.process_event(ctx, slots, key, arrived, job);
        }
    }

    fn process_event(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        key: &StreamKey,
        arrived: Instant,
        job: Box<EventJob>,
    ) {
        let Some(stream) = self.streams.streams.get(key) else { return };
        if ctx.age_clock().has_expired(&stream.message.record) {
            return refuse(ctx, &job, Refusal::MessageGone);
        }
        let duplicate = stream.find_duplicate(&job.event);
        if let Some(lane) = duplicate {
            return acknowledge(ctx, &job, &stream.message, lane);
        }
        // A leader that has proposed its own removal resigns when that is committed, and cannot save more text.
        let is_removed = slots.membership(key.0).is_some_and(|config| !config.is_voter(ctx.replica()));
        let is_paused = self.streams.pauses.get(&key.0).is_some_and(|pause| pause.contains(&ctx.now.mono));
        if is_removed || is_paused {
            return refuse(ctx, &job, Refusal::Busy);
        }
        if stream.can_buffer(&job.event) {
            return self.add_delta(ctx, slots, key, &job);
        }
        // The queue is not sorted by arrival, because only some events need a lookup.
        let oldest = stream.waiting.iter().fold(arrived, |oldest, (arrived, _)| oldest.min(*arrived));
        if oldest + limits::STREAM_QUEUE_TIMEOUT < ctx.now.mono || ctx.instruments.inject(Site::StreamQueueFull, key.0)
        {
            // The later events may depend on this one, for example because it makes their lane private.
            refuse(ctx, &job, Refusal::Busy);
            let later = self.streams.streams.get_mut(key).into_iter().flat_map(|stream| stream.waiting.drain(..));
            return later.for_each(|(_, job)| refuse(ctx, &job, Refusal::Busy));
        }
        // Reject a new buffer instead of evicting the text of another message.
        let is_delta = EventKind::of(&job.event) == EventKind::Delta;
        let has_too_many = is_delta && !stream.has_text() && self.streams.streams.len() > limits::STREAMS_MAX;
        let command = stream.event_command(ctx, &job);
        if has_too_many || !stream.has_capacity_for(&command.snapshots) {
            return refuse(ctx, &job, Refusal::StreamFull);
        }
        if let Err(Some(job)) = self.streams.propose(ctx, slots, key, command, Some(job)) {
            refuse(ctx, &job, Refusal::Busy);
        }
    }

    /// Adds a delta to its buffered lane, distributes it and responds.
    fn add_delta(&mut self, ctx: &mut Router, slots: &mut Slots, key: &StreamKey, job: &EventJob) {
        let Some(stream) = self.streams.streams.get_mut(key) else { return };
        let bytes_before = stream.bytes();
        let result = stream.add_delta(limits::STREAM_BYTES_MAX.saturating_sub(self.streams.bytes), &job.event);
        self.streams.bytes = self.streams.bytes + stream.bytes() - bytes_before;
        match result {
            Ok(lane) => self.accept_event(ctx, slots, key, job, lane),
            Err(refusal) => refuse(ctx, job, refusal),
        }
    }

    /// Handles the outcome of a stream's slot command: responds to the caller and continues with the queued events.
    ///
    /// If the command met corrupt data or its outcome is unknown, the message's buffered text is discarded and its
    /// queued events fail.
    pub fn on_event_applied(&mut self, ctx: &mut Router, slots: &mut Slots, proposal_id: u64, outcome: Outcome) {
        let Some(key) = self.streams.proposals.remove(&proposal_id) else { return };
        let Some(stream) = self.streams.streams.get_mut(&key) else { return };
        let Some(Proposal { job, .. }) = stream.in_flight.take_if(|proposal| proposal.id == proposal_id) else {
            return;
        };
        let outcome = match outcome {
            Outcome::Event(outcome) if outcome.result != EventResult::MessageGone => outcome,
            failure => {
                let (refusal, refusal_of_queued) = match failure {
                    Outcome::Event(_) => (Refusal::MessageGone, Refusal::MessageGone),
                    Outcome::Corrupt => (Refusal::Store(StoreFault::Corrupt), Refusal::Busy),
                    _ => (Refusal::Timeout, Refusal::Busy),
                };
                job.into_iter().for_each(|job| refuse(ctx, &job, refusal.clone()));
                return self.remove_stream(ctx, &key, &refusal_of_queued);
            }
        };
        match (job, outcome.result) {
            (None, _) => self.on_stored(ctx, slots, &key, None, &outcome),
            (Some(job), EventResult::Applied) => self.on_stored(ctx, slots, &key, Some(&*job), &outcome),
            (Some(job), EventResult::Unchanged) => {
                if EventKind::of(&job.event) == EventKind::Delta && outcome.lane.status.is_terminal() {
                    refuse(ctx, &job, Refusal::StreamClosed);
                } else {
                    acknowledge(ctx, &job, &stream.message, stream.lane_state(&outcome.lane));
                }
            }
            (Some(job), _) => refuse(ctx, &job, Refusal::StreamFull),
        }
        self.process_waiting(ctx, slots, &key);
    }

    /// Continues after a command was stored. `job` is `None` if the command only saved the buffered text.
    fn on_stored(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        key: &StreamKey,
        job: Option<&EventJob>,
        outcome: &EventOutcome,
    ) {
        let Some(stream) = self.streams.streams.get_mut(key) else { return };
        let bytes_before = stream.bytes();
        stream.on_stored(job.map(|job| &job.event), outcome);
        self.streams.bytes = self.streams.bytes + stream.bytes() - bytes_before;
        let lane = stream.lane_state(&outcome.lane);
        let StreamMessage { channel: log, record, .. } = &stream.message;
        if ctx.config.hint_commands && outcome.ends_stream(log) {
            let viewers = Vec::from_iter(record.viewers().map(Text::from));
            let hint = Hint::StreamEnded { message_id: record.message_id, message_seq: record.seq };
            hint_channel(ctx, log, &viewers, &hint);
        }
        match job {
            Some(job) if EventKind::of(&job.event) == EventKind::Delta => self.add_delta(ctx, slots, key, job),
            Some(job) => self.accept_event(ctx, slots, key, job, lane),
            None => {}
        }
    }

    /// Responds to an event that has taken effect, and pushes it unless its lane is private.
    fn accept_event(&mut self, ctx: &mut Router, slots: &mut Slots, key: &StreamKey, job: &EventJob, lane: LaneState) {
        let Some(message) = self.streams.streams.get(key).map(|stream| &stream.message) else { return };
        acknowledge(ctx, job, message, lane);
        let is_private = lane.private;
        if !is_private {
            let log = message.channel.clone();
            let delivery = event_delivery(job, message, lane);
            self.distribute_event(ctx, slots, &log, delivery);
        }
    }

    /// Queues an event for the recipients that are online, after the channel's earlier messages (semantics 7.3.3).
    /// Offline recipients never receive it. The event is dropped if the channel cannot be loaded, is stopped, or has
    /// too many queued deliveries. Recipients detect that from `EventData::text_bytes` of the next event.
    pub fn distribute_event(&mut self, ctx: &mut Ctx, slots: &mut Slots, log: &ChannelKey, delivery: Delivery) {
        let Some(index) = self.ensure_leader(ctx, slots, log) else {
            ctx.counters.channel.events_dropped += 1;
            return;
        };
        let channel = &mut self.slab[index as usize];
        if channel.lifecycle.is_stopped() || channel.fanout.len() >= limits::OUTGOING_ENTRIES_MAX / 2 {
            // A stopped channel distributes nothing, and half of the queue is reserved for messages.
            ctx.counters.channel.events_dropped += 1;
            return;
        }
        channel.fanout.push(Arc::new(delivery));
        channel.last_active = ctx.now.mono;
        channel.schedule(ctx, index);
    }
}

/// Builds the delivery of an event to the recipients of its message.
fn event_delivery(job: &EventJob, message: &StreamMessage, lane: LaneState) -> Delivery {
    let source = &job.event;
    let Record { message_id, timestamp_ms, drift_ms, expire, .. } = &message.record;
    let from_uid = message.record.from_uid.clone();
    let data = EventData {
        client_msg_no: source.client_msg_no.clone(),
        channel_id: source.channel_id.clone(),
        channel_type: source.channel_type,
        from_uid: from_uid.clone(),
        message_id: *message_id,
        event_key: lane_key(source),
        msg_event_seq: lane.seq,
        stream_status: lane.status.name(),
        incomplete: lane.incomplete,
        text_bytes: lane.text_bytes as u64,
        visibility: source.visibility.clone(),
        payload: source.payload.clone(),
    };
    let id = source.event_id.clone();
    let kind = source.event_type.clone();
    let event = Event { flags: Flags::default(), id, kind, timestamp: source.occurred_at, data: data.to_json() };
    let extras = Extras { audience: message.record.audience().to_vec(), ..Extras::default() }.into_non_empty();
    let header = Record {
        // The seq of a command belongs to another log.
        seq: if message.record.flags.sync_once() { 0 } else { message.record.seq },
        message_id: *message_id,
        timestamp_ms: *timestamp_ms,
        drift_ms: *drift_ms,
        expire: *expire,
        from_uid,
        extras,
        ..Record::default()
    };
    Delivery::new(message.channel.clone(), Content::Event(Box::new(event), Box::new(header)))
}

impl Streams {
    /// Returns the key of the stream of `record`, which is a message in the log of `log`.
    pub fn key(ctx: &Ctx, log: &ChannelKey, record: &Record) -> StreamKey {
        let base = channel::base_key(log);
        (slot_of(&base.id, ctx.config.slots), base, record.client_msg_no.clone(), record.message_id)
    }

    /// Returns the stream in memory that an event identifies by sender or by message id. An event with neither always
    /// needs a lookup, because only the log shows whether its `client_msg_no` is unique.
    fn find(&self, ctx: &Ctx, job: &EventJob) -> Option<StreamKey> {
        let event = &job.event;
        let slot = slot_of(&job.channel.id, ctx.config.slots);
        let key = |message_id| (slot, job.channel.clone(), event.client_msg_no.clone(), message_id);
        let mut candidates = self.streams.range(key(i64::MIN)..=key(i64::MAX));
        let is_named = |record: &Record| {
            if event.from_uid.is_empty() {
                record.message_id == event.message_id
            } else {
                record.from_uid == event.from_uid
            }
        };
        candidates.find(|(_, stream)| is_named(&stream.message.record)).map(|(key, _)| key.clone())
    }

    /// Proposes a command for a stream. Returns `job` as the error if the slot rejects the proposal.
    fn propose(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        key: &StreamKey,
        command: AppendEvent,
        job: Option<Box<EventJob>>,
    ) -> Result<(), Option<Box<EventJob>>> {
        let Some(stream) = self.streams.get_mut(key) else { return Err(job) };
        let id = self.next_proposal_id;
        let command = Command::Events(EventCommand::Append(Box::new(command)));
        if !slots.propose(ctx, key.0, command, SlotWaiter::Event { proposal_id: id }) {
            return Err(job);
        }
        self.next_proposal_id += 1;
        self.proposals.insert(id, key.clone());
        stream.in_flight = Some(Proposal { id, job });
        Ok(())
    }

    /// Arms the stream timer to fire after `delay`, unless it fires earlier.
    fn wake_after(&mut self, ctx: &mut Ctx, delay: Duration) {
        ctx.arm_by(ChannelTimer::Streams, &mut self.timer, ctx.now.mono + delay);
    }

    /// Returns the number of events that are in flight or queued, and the number of leaked bytes. Leaked bytes are the
    /// difference between the `bytes` counter and the actual size of the buffers.
    pub fn in_flight_counts(&self) -> (usize, usize) {
        let waiting: usize = self.streams.values().map(|s| s.waiting.len() + usize::from(s.in_flight.is_some())).sum();
        let bytes: usize = self.streams.values().map(Stream::bytes).sum();
        (waiting.max(self.proposals.len()) + self.lookups.len(), self.bytes.abs_diff(bytes))
    }

    /// Returns the total size of all text in memory, in bytes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the text of a lane that is buffered in memory, if there is any.
    pub fn buffered_text(&self, key: &StreamKey, lane: &Text) -> Option<Bytes> {
        self.streams.get(key)?.snapshot(lane)
    }
}
