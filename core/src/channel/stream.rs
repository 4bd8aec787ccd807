//! Handles message events, which update a message that was already sent, for example with streamed text (semantics 7).
//! Events are processed at the channel's authority (the shard that leads the channel's slot), so that they are
//! distributed (pushed to the recipients) in order with the channel's messages.
//!
//! Each event belongs to a *lane*, which is one sequence of updates to the message. A lane's *snapshot* is its full
//! content, and a *delta* is an event that appends to that content. A *stream* is the in-memory state of all lanes of
//! one message.
//!
//! Most deltas are only buffered in memory. All other events are stored by proposing a *command* (a Raft log entry) to
//! the slot. A delta needs a command only if it is the first of its lane, or the first after a snapshot event. The
//! events of one message are processed sequentially: while a command is in flight, later events wait in a queue.

use super::{Channels, Phase};
use crate::api::EventResponse;
use crate::ctx::{Ctx, Timer};
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, FeedKind, SlotId, slot_of};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::shard_msg::{Delivery, EventJob, ShardResponse};
use crate::slot::{SlotWaiter, Slots};
use crate::store::Record;
use crate::store::events::{CLIENT_MSG_NO_IN_USE, LaneStatus, MessageEvents, StreamSession};
use crate::store::record::{Extras, payload_hash};
use crate::tables::events::{AppendEvent, EventCommand, EventOutcome, EventResult, FINISH_LANE, LaneChange};
use crate::tables::hooks::StreamHookParams;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::events::{EventData, SnapshotBuilder, parse_end_payload, with_snapshot};
use wukong_proto::{Event, Flags, Text};

/// The accumulated deltas of one lane.
#[derive(Clone, Debug, Default)]
struct LaneBuffer {
    /// The stored snapshot plus the deltas received since it was stored. `None` after a snapshot event, until the next
    /// delta arrives.
    text: Option<SnapshotBuilder>,
    /// The size in bytes of the lane's stored snapshot. `text` includes a copy of that snapshot and will replace it in
    /// the store, so the size limit counts only the larger of the two.
    stored_bytes: usize,
    /// The seq of the lane's last stored event.
    seq: u64,
    /// The hashes of the most recent delta event ids, used to detect duplicates.
    recent_delta_ids: VecDeque<u64>,
}

/// The in-memory event state of one message.
#[derive(Clone, Debug, Default)]
struct Stream {
    lanes: BTreeMap<Text, LaneBuffer>,
    /// The id of the message that `lanes` belongs to, if that message is restricted to an audience (a list of users who
    /// may see it). Otherwise 0.
    restricted_message_id: i64,
    /// The total size of the message's stored snapshots, in bytes.
    stored_bytes: usize,
    /// The proposal id and the event of the command in flight.
    in_flight: Option<(u64, Box<EventJob>)>,
    /// Events that wait for the command in flight, oldest first.
    waiting: VecDeque<Box<EventJob>>,
    last_active: Instant,
}

/// Identifies a message by its channel and its `client_msg_no`.
type MessageKey = (ChannelKey, Text);

/// The messages of one shard that are currently receiving events.
#[derive(Clone, Debug)]
pub(super) struct Streams {
    streams: BTreeMap<MessageKey, Stream>,
    /// The message of each command in flight, by proposal id.
    proposals: BTreeMap<u64, MessageKey>,
    next_proposal_id: u64,
    /// The total size of all text in memory, in bytes.
    bytes: usize,
    timer_at: Instant,
}

impl Default for Streams {
    fn default() -> Self {
        let (streams, proposals) = (BTreeMap::new(), BTreeMap::new());
        Self { streams, proposals, next_proposal_id: 0, bytes: 0, timer_at: Instant::NEVER }
    }
}

/// The kind of an event, derived from its type string (http-api 5.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EventKind {
    /// Appends to a lane's content.
    Delta,
    /// Replaces a lane's content.
    Snapshot,
    /// Ends one lane with the given status.
    End(LaneStatus),
    /// Ends all lanes of the message.
    Finish,
    /// Any other event type. It does not change the lane's content.
    Other,
}

fn parse_kind(event_type: &str) -> EventKind {
    match event_type {
        "stream.delta" => EventKind::Delta,
        "stream.snapshot" => EventKind::Snapshot,
        "stream.close" => EventKind::End(LaneStatus::Closed),
        "stream.error" => EventKind::End(LaneStatus::Error),
        "stream.cancel" => EventKind::End(LaneStatus::Cancelled),
        "stream.finish" => EventKind::Finish,
        _ => EventKind::Other,
    }
}

/// Returns the event type in the form in which it is compared and stored: trimmed and in lowercase.
fn normalize_event_type(event_type: &Text) -> Text {
    Text::from(event_type.trim().to_lowercase())
}

/// Helper methods for [`EventJob`]. This is a trait because `EventJob` is defined in another crate.
trait EventJobExt {
    fn kind(&self) -> EventKind;
    fn lane(&self) -> Text;
    /// Returns the parameters for notifying hook receivers (such as the webhook) of this event. Returns `None` unless
    /// the event ends one or more lanes and a receiver subscribes to the stream events of this channel.
    fn hook_params(&self, ctx: &Ctx) -> Option<StreamHookParams>;
    fn message_key(&self) -> MessageKey;
    fn respond(&self, ctx: &mut Ctx, result: Result<(u64, LaneStatus), Refusal>);
}

impl EventJobExt for EventJob {
    fn kind(&self) -> EventKind {
        parse_kind(&normalize_event_type(&self.event.event_type))
    }

    fn lane(&self) -> Text {
        match self.kind() {
            EventKind::Finish => Text::from_static(FINISH_LANE),
            _ if self.event.event_key.trim().is_empty() => Text::from_static("main"),
            _ => self.event.event_key.detached(),
        }
    }

    fn hook_params(&self, ctx: &Ctx) -> Option<StreamHookParams> {
        let is_end = matches!(self.kind(), EventKind::End(_) | EventKind::Finish);
        let feeds = ctx
            .config
            .hooks
            .feeds_of(FeedKind::Stream)
            .filter(|config| is_end && config.accepts_channel(&self.channel));
        let receivers: Vec<_> = feeds.map(|config| config.feed.to).collect();
        let (from_uid, message_id) = (self.event.from_uid.clone(), self.event.message_id);
        (!receivers.is_empty()).then(|| StreamHookParams {
            receivers,
            from_uid,
            message_id,
            audience: self.audience_session.audience.clone(),
            now_ms: ctx.steady_ms(),
        })
    }

    fn message_key(&self) -> MessageKey {
        (self.channel.clone(), self.event.client_msg_no.detached())
    }

    fn respond(&self, ctx: &mut Ctx, result: Result<(u64, LaneStatus), Refusal>) {
        let (from_uid, event_key) = (self.event.from_uid.clone(), self.lane());
        let result = result.map(|(seq, status)| EventResponse { from_uid, event_key, seq, status });
        ctx.respond(self.reply_to.shard, ShardResponse::Event { call: self.reply_to.id, result: Box::new(result) });
    }
}

fn delta_id(job: &EventJob) -> u64 {
    payload_hash(job.event.event_id.as_bytes())
}

impl LaneBuffer {
    fn bytes(&self) -> usize {
        self.text.as_ref().map_or(0, SnapshotBuilder::len)
    }

    /// Returns the number of bytes that this lane counts toward `limits::EVENT_SNAPSHOT_BYTES_MAX`.
    fn quota_bytes(&self) -> usize {
        self.bytes().max(self.stored_bytes)
    }
}

impl Stream {
    fn bytes(&self) -> usize {
        self.lanes.values().map(LaneBuffer::bytes).sum()
    }

    /// Returns the number of bytes that all lanes together count toward `limits::EVENT_SNAPSHOT_BYTES_MAX`.
    fn quota_bytes(&self) -> usize {
        self.stored_bytes + self.lanes.values().map(|buffer| buffer.quota_bytes() - buffer.stored_bytes).sum::<usize>()
    }

    /// Returns whether the message stays within `limits::EVENT_SNAPSHOT_BYTES_MAX` if `snapshots` are stored.
    /// `quota_bytes` already includes the buffered text, so a snapshot needs free capacity only for the bytes by which
    /// it makes its lane larger.
    fn has_capacity_for(&self, snapshots: &[(Text, Bytes)]) -> bool {
        let growth = |(lane, snapshot): &(Text, Bytes)| {
            snapshot.len().saturating_sub(self.lanes.get(lane).map_or(0, LaneBuffer::quota_bytes))
        };
        let fits_in_command =
            snapshots.iter().map(|(_, snapshot)| snapshot.len()).sum::<usize>() <= limits::EVENT_SNAPSHOT_BYTES_MAX;
        let available = limits::EVENT_SNAPSHOT_BYTES_MAX.saturating_sub(self.quota_bytes());
        fits_in_command && snapshots.iter().map(growth).sum::<usize>() <= available
    }

    /// Returns the seq of the lane's last stored event if `job` is a delta that was already added.
    fn duplicate_seq(&self, job: &EventJob) -> Option<u64> {
        let buffer = self.lanes.get(&job.lane()).filter(|_| job.kind() == EventKind::Delta)?;
        buffer.recent_delta_ids.contains(&delta_id(job)).then_some(buffer.seq)
    }

    /// Builds the slot command for an event, including any buffered text that must be stored with the event.
    ///
    /// Returns `None` for a delta whose lane already has buffered text, because such a delta needs no command.
    fn build_command(&self, ctx: &Ctx, job: &EventJob) -> Option<AppendEvent> {
        let (event, lane) = (&job.event, job.lane());
        let text = |lane: &Text| self.lanes.get(lane).and_then(|l| l.text.as_ref());
        let snapshot_of = |lane: &Text| text(lane).map(|t| (lane.clone(), t.snapshot()));
        let mut snapshots = Vec::new();
        let change = match job.kind() {
            EventKind::Delta if text(&lane).is_some() => return None,
            EventKind::Delta => LaneChange::Open,
            EventKind::Other => LaneChange::RecordOnly,
            EventKind::Snapshot => {
                snapshots.push((lane.clone(), event.payload.clone()));
                LaneChange::Snapshot
            }
            EventKind::Finish => {
                snapshots.extend(self.lanes.keys().filter_map(snapshot_of));
                LaneChange::Finish
            }
            EventKind::End(status) => {
                let end_payload = parse_end_payload(&event.payload);
                // A snapshot in the end event takes precedence over the buffered text.
                let explicit_snapshot = Some((lane.clone(), end_payload.snapshot)).filter(|(_, s)| !s.is_empty());
                snapshots.extend(explicit_snapshot.or_else(|| snapshot_of(&lane)));
                if ctx.has_mutant(Mutant::LostLaneStoredAsEmpty) && snapshots.is_empty() {
                    snapshots.push((lane.clone(), Bytes::from_static(b"{}")));
                }
                LaneChange::End { status, reason: end_payload.reason, error: end_payload.error }
            }
        };
        let command = AppendEvent {
            channel: job.channel.clone(),
            client_msg_no: event.client_msg_no.clone(),
            lane,
            event_id: event.event_id.clone(),
            event_type: normalize_event_type(&event.event_type),
            visibility: event.visibility.clone(),
            occurred_at: event.occurred_at,
            change,
            snapshots,
            hook_params: job.hook_params(ctx),
            restricted_message_id: job.audience_session.message_id as u64,
        };
        if ctx.has_mutant(Mutant::EventAppliedTwice) {
            let event_id = Text::from(alloc::format!("{} of call {}", event.event_id, job.reply_to.id));
            return Some(AppendEvent { event_id, ..command });
        }
        Some(command)
    }

    /// Adds a delta to a buffered lane. `available` is the free part of the shard's limit on buffered text, in bytes.
    fn add_delta(&mut self, available: usize, job: &EventJob) -> Result<(), Refusal> {
        let total = self.quota_bytes();
        let buffer = self.lanes.get_mut(&job.lane()).ok_or(Refusal::StreamLost)?;
        let bytes_max = limits::EVENT_SNAPSHOT_BYTES_MAX
            .saturating_sub(total - buffer.quota_bytes())
            .min(buffer.bytes() + available);
        if !buffer.text.as_mut().is_some_and(|text| text.add(&job.event.payload, bytes_max)) {
            return Err(Refusal::StreamFull);
        }
        buffer.recent_delta_ids.push_back(delta_id(job));
        if buffer.recent_delta_ids.len() > limits::DELTA_IDS_MAX {
            buffer.recent_delta_ids.pop_front();
        }
        Ok(())
    }

    /// Updates the lane buffers after the event of `job` was stored. Releases the text that the event stored or
    /// replaced.
    fn on_stored(&mut self, ctx: &Ctx, job: &EventJob, outcome: &EventOutcome) {
        (self.stored_bytes, self.restricted_message_id) = (outcome.bytes, job.audience_session.message_id);
        let lane = job.lane();
        match job.kind() {
            EventKind::Delta => {
                let buffer = self.lanes.entry(lane).or_default();
                (buffer.text, buffer.seq) =
                    (Some(SnapshotBuilder::from_snapshot(&outcome.lane.snapshot)), outcome.lane.seq);
                buffer.stored_bytes = outcome.lane.snapshot.len();
            }
            EventKind::Other | EventKind::Snapshot => {
                if let Some(buffer) = self.lanes.get_mut(&lane) {
                    (buffer.seq, buffer.stored_bytes) = (outcome.lane.seq, outcome.lane.snapshot.len());
                    // A snapshot event replaces the buffered text. Keep the rest of the `LaneBuffer`, so that duplicate
                    // deltas are still detected.
                    buffer.text.take_if(|_| job.kind() == EventKind::Snapshot);
                }
            }
            EventKind::End(_) => {
                if ctx.has_mutant(Mutant::DeltaAcceptedAfterLaneEnd) {
                    return;
                }
                self.lanes.remove(&lane);
            }
            EventKind::Finish => self.lanes.clear(),
        }
    }
}

impl Channels {
    /// Handles a message event that arrived at its channel's authority. The response is sent to `job.reply_to`.
    ///
    /// The event is rejected with `Refusal::Busy` if this shard does not lead the slot or the message's queue is full.
    /// It is rejected with `Refusal::StreamFull` if too many messages of this shard are already receiving events.
    pub fn on_event(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<EventJob>) {
        let message_key = job.message_key();
        let exists = self.streams.streams.contains_key(&message_key);
        if !slots.leads(slot_of(&job.channel.id, ctx.config.slots)) {
            return job.respond(ctx, Err(Refusal::Busy));
        }
        if !exists && self.streams.streams.len() >= limits::STREAMS_MAX {
            // Reject the new stream instead of evicting the text of another one.
            return job.respond(ctx, Err(Refusal::StreamFull));
        }
        let stream = self.streams.streams.entry(message_key.clone()).or_default();
        if stream.waiting.len() >= limits::STREAM_QUEUE_MAX {
            return job.respond(ctx, Err(Refusal::Busy));
        }
        stream.last_active = ctx.now.mono;
        stream.waiting.push_back(job);
        self.process_waiting(ctx, slots, &message_key);
        if self.streams.timer_at == Instant::NEVER {
            ctx.arm(Timer::Streams, &mut self.streams.timer_at, ctx.now.mono + limits::STREAM_SWEEP_INTERVAL);
        }
    }

    /// Processes the queued events of a message until one needs a slot command or the queue is empty.
    fn process_waiting(&mut self, ctx: &mut Ctx, slots: &mut Slots, message_key: &MessageKey) {
        while let Some(stream) = self.streams.streams.get_mut(message_key).filter(|s| s.in_flight.is_none()) {
            let Some(job) = stream.waiting.pop_front() else {
                if stream.lanes.is_empty() {
                    self.streams.streams.remove(message_key);
                }
                return;
            };
            // Reject the event if the buffered text belongs to another message with the same `client_msg_no`. That
            // message may have a different audience, and sharing the buffer would show this event's text to that
            // audience.
            if !stream.lanes.is_empty() && stream.restricted_message_id != job.audience_session.message_id {
                job.respond(ctx, Err(CLIENT_MSG_NO_IN_USE));
                continue;
            }
            let duplicate_seq = stream.duplicate_seq(&job);
            let duplicate_seq = ctx.mutate(Mutant::DeltaAddedTwice, duplicate_seq, None);
            if let Some(seq) = duplicate_seq {
                job.respond(ctx, Ok((seq, LaneStatus::Open)));
                continue;
            }
            let Some(command) = stream.build_command(ctx, &job) else {
                self.add_delta(ctx, slots, message_key, &job);
                continue;
            };
            if !stream.has_capacity_for(&command.snapshots) {
                job.respond(ctx, Err(Refusal::StreamFull));
                continue;
            }
            let proposal_id = self.streams.next_proposal_id;
            let slot = slot_of(&job.channel.id, ctx.config.slots);
            let command = Command::Events(EventCommand::Append(Box::new(command)));
            if !slots.propose(ctx, slot, command, SlotWaiter::Event { proposal_id }) {
                job.respond(ctx, Err(Refusal::Busy));
                continue;
            }
            self.streams.next_proposal_id += 1;
            self.streams.proposals.insert(proposal_id, message_key.clone());
            if ctx.has_mutant(Mutant::DeltaAckedBeforeLaneCheck) && job.kind() == EventKind::Delta {
                job.respond(ctx, Ok((0, LaneStatus::Open)));
            }
            stream.in_flight = Some((proposal_id, job));
            return;
        }
    }

    /// Adds a delta to its buffered lane, distributes it and responds.
    fn add_delta(&mut self, ctx: &mut Ctx, slots: &mut Slots, message_key: &MessageKey, job: &EventJob) {
        let Some(stream) = self.streams.streams.get_mut(message_key) else { return };
        let bytes_before = stream.bytes();
        let result = stream.add_delta(limits::STREAM_BYTES_MAX.saturating_sub(self.streams.bytes), job);
        self.streams.bytes = self.streams.bytes + stream.bytes() - bytes_before;
        let seq = stream.lanes.get(&job.lane()).map_or(0, |l| l.seq);
        if result.is_ok() {
            self.distribute_event(ctx, slots, job, seq, LaneStatus::Open, job.event.payload.clone());
        }
        job.respond(ctx, result.map(|()| (seq, LaneStatus::Open)));
    }

    /// Handles the outcome of an event's slot command: responds to the caller and continues with the queued events.
    ///
    /// If the command met corrupt data or its outcome is unknown, the message's buffered text is discarded and its
    /// queued events fail.
    pub fn on_event_applied(&mut self, ctx: &mut Ctx, slots: &mut Slots, proposal_id: u64, outcome: Outcome) {
        let Some(message_key) = self.streams.proposals.remove(&proposal_id) else { return };
        let Some(stream) = self.streams.streams.get_mut(&message_key) else { return };
        let Some((_, job)) = stream.in_flight.take_if(|(in_flight_id, _)| *in_flight_id == proposal_id) else { return };
        let Outcome::Event(outcome) = outcome else {
            let refusal =
                if outcome == Outcome::Corrupt { Refusal::Store(StoreFault::Corrupt) } else { Refusal::Timeout };
            job.respond(ctx, Err(refusal));
            // It is now unknown which snapshot is stored, so the buffered text may no longer match it.
            return self.remove_stream(ctx, &message_key);
        };
        match outcome.result {
            EventResult::Applied => self.on_event_stored(ctx, slots, &message_key, &job, &outcome),
            EventResult::Unchanged if job.kind() == EventKind::Delta => job.respond(ctx, Err(Refusal::StreamClosed)),
            EventResult::Unchanged => job.respond(ctx, Ok((outcome.lane.seq, outcome.lane.status))),
            EventResult::DeltasLost => job.respond(ctx, Err(Refusal::StreamLost)),
            EventResult::Full => job.respond(ctx, Err(Refusal::StreamFull)),
        }
        self.process_waiting(ctx, slots, &message_key);
    }

    fn on_event_stored(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        message_key: &MessageKey,
        job: &EventJob,
        outcome: &EventOutcome,
    ) {
        let Some(stream) = self.streams.streams.get_mut(message_key) else { return };
        let bytes_before = stream.bytes();
        stream.on_stored(ctx, job, outcome);
        self.streams.bytes = self.streams.bytes + stream.bytes() - bytes_before;
        if job.kind() == EventKind::Delta {
            return self.add_delta(ctx, slots, message_key, job);
        }
        let (seq, status) = (outcome.lane.seq, outcome.lane.status);
        let is_end_with_snapshot = matches!(job.kind(), EventKind::End(_)) && !outcome.lane.snapshot.is_empty();
        let has_explicit_snapshot = !parse_end_payload(&job.event.payload).snapshot.is_empty();
        let payload = if is_end_with_snapshot && !has_explicit_snapshot {
            with_snapshot(&job.event.payload, &outcome.lane.snapshot)
        } else {
            job.event.payload.clone()
        };
        self.distribute_event(ctx, slots, job, seq, status, payload);
        job.respond(ctx, Ok((seq, status)));
    }

    /// Queues an event for the recipients that are online, after the channel's earlier messages (semantics 7.3.3).
    /// Offline recipients never receive it. The event is dropped if the channel cannot be loaded, is stopped, or has
    /// too many queued deliveries.
    fn distribute_event(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        job: &EventJob,
        seq: u64,
        status: LaneStatus,
        payload: Bytes,
    ) {
        let source = &job.event;
        let data = EventData {
            client_msg_no: source.client_msg_no.clone(),
            channel_id: source.channel_id.clone(),
            channel_type: source.channel_type,
            from_uid: source.from_uid.clone(),
            message_id: source.message_id,
            event_key: job.lane(),
            msg_event_seq: seq,
            stream_status: status.name(),
            visibility: source.visibility.clone(),
            payload,
        };
        let (id, kind) = (source.event_id.clone(), source.event_type.clone());
        let event = Event { flags: Flags::default(), id, kind, timestamp: source.occurred_at, data: data.to_json() };
        let Some(index) = self.ensure_leader(ctx, slots, &job.channel) else {
            ctx.counters.events_dropped += 1;
            return;
        };
        let channel = &mut self.slab[index as usize];
        if channel.phase == Phase::Stopped || channel.outgoing.len() >= limits::OUTGOING_ENTRIES_MAX / 2 {
            // A stopped channel distributes nothing, and half of the queue is reserved for messages.
            ctx.counters.events_dropped += 1;
            return;
        }
        let StreamSession { from_uid, audience, .. } = job.audience_session.clone();
        let extras = Extras { audience, ..Extras::default() }.into_non_empty();
        let extras = ctx.mutate(Mutant::EventsIgnoreAudience, extras, None);
        // This `Record` only carries the event. It has no seq and is not stored, so clients do not ack it.
        let record = Record { flags: Flags::NO_PERSIST, from_uid, extras, ..Record::default() };
        let (channel_key, event) = (channel.key.clone(), Some(Box::new(event)));
        channel.outgoing.push(Arc::new(Delivery { event, ..Delivery::message(channel_key, record, None) }));
        channel.last_active = ctx.now.mono;
        channel.schedule(ctx, index);
    }

    /// Discards the buffered text of a message and fails its queued and in-flight events.
    fn remove_stream(&mut self, ctx: &mut Ctx, message_key: &MessageKey) {
        let Some(stream) = self.streams.streams.remove(message_key) else { return };
        self.streams.bytes -= stream.bytes();
        if ctx.has_mutant(Mutant::StreamBytesLeak) {
            self.streams.bytes += stream.bytes();
        }
        if let Some((_, job)) = stream.in_flight {
            job.respond(ctx, Err(Refusal::Timeout));
        }
        for job in stream.waiting {
            job.respond(ctx, Err(Refusal::Busy));
        }
    }

    /// Discards the buffered text of deleted messages. Otherwise a later event that ends a lane would store the deleted
    /// text again.
    pub fn remove_message_streams(&mut self, ctx: &mut Ctx, key: &ChannelKey, client_msg_nos: Vec<Text>) {
        let channel = crate::ids::channel::base_key(key);
        client_msg_nos.into_iter().for_each(|client_msg_no| self.remove_stream(ctx, &(channel.clone(), client_msg_no)));
    }

    /// Discards the buffered text and fails the pending events of all messages in `slot`. Called when this shard stops
    /// leading the slot. The text is not passed to the new leader.
    pub(super) fn remove_slot_streams(&mut self, ctx: &mut Ctx, slot: SlotId) {
        let in_slot = |(channel, _): &&MessageKey| slot_of(&channel.id, ctx.config.slots) == slot;
        let to_remove: Vec<MessageKey> = self.streams.streams.keys().filter(in_slot).cloned().collect();
        to_remove.iter().for_each(|message_key| self.remove_stream(ctx, message_key));
    }

    /// Discards the event state of the messages that have received no event for `limits::STREAM_IDLE_TIMEOUT`.
    pub fn on_stream_timer(&mut self, ctx: &mut Ctx) {
        self.streams.timer_at = Instant::NEVER;
        let now = ctx.now.mono;
        let idle = |s: &Stream| s.in_flight.is_none() && now.since(s.last_active) >= limits::STREAM_IDLE_TIMEOUT;
        let to_remove: Vec<MessageKey> =
            self.streams.streams.iter().filter(|(_, s)| idle(s)).map(|(key, _)| key.clone()).collect();
        to_remove.iter().for_each(|message_key| self.remove_stream(ctx, message_key));
        if ctx.has_mutant(Mutant::IdleStreamNotSwept) {
            return;
        }
        if !self.streams.streams.is_empty() {
            ctx.arm(Timer::Streams, &mut self.streams.timer_at, now + limits::STREAM_SWEEP_INTERVAL);
        }
    }
}

impl Streams {
    /// Returns the number of events that are in flight or queued, and the number of leaked bytes. Leaked bytes are the
    /// difference between the `bytes` counter and the actual size of the buffers.
    pub fn in_flight_counts(&self) -> (usize, usize) {
        let waiting: usize = self.streams.values().map(|s| s.waiting.len() + usize::from(s.in_flight.is_some())).sum();
        let bytes: usize = self.streams.values().map(Stream::bytes).sum();
        (waiting.max(self.proposals.len()), self.bytes.abs_diff(bytes))
    }

    /// Returns the total size of all text in memory, in bytes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Replaces the stored snapshots in `events` with the newer text buffered in memory (semantics 7.5.2).
    pub fn apply_buffered_text(&self, message_key: &MessageKey, events: &mut MessageEvents) {
        for (key, buffer) in self.streams.get(message_key).into_iter().flat_map(|s| &s.lanes) {
            let lane = events.lanes.iter_mut().find(|l| l.key == *key && l.has_unsaved_deltas);
            if let (Some(lane), Some(text)) = (lane, &buffer.text) {
                lane.snapshot = text.snapshot();
            }
        }
    }
}
