//! Events of messages at the authority of their channel (semantics 7), so that they share its order of distribution. What deltas add
//! up to is kept here; every other event, and the first delta of a lane, is a command of the slot. Of one message one thing happens
//! after another: what comes while a command is under way waits behind it.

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

/// What the deltas of a lane add up to.
#[derive(Clone, Debug, Default)]
struct LaneBuffer {
    /// None: all of it is stored.
    text: Option<SnapshotBuilder>,
    /// Bytes of its stored snapshot, which `text` began with and will replace.
    stored_bytes: usize,
    /// Seq of the lane's last stored event.
    seq: u64,
    /// Hashes of the ids of its last deltas.
    recent_delta_ids: VecDeque<u64>,
}

#[derive(Clone, Debug, Default)]
struct Stream {
    lanes: BTreeMap<Text, LaneBuffer>,
    /// The id of the message that `live` is of if that has an audience, else 0.
    restricted_message_id: i64,
    /// Bytes of the snapshots that are stored.
    stored_bytes: usize,
    /// The event whose command is under way, and its ticket.
    in_flight: Option<(u64, Box<EventJob>)>,
    waiting: VecDeque<Box<EventJob>>,
    last_active: Instant,
}

/// A message, by its channel and the number that its sender gave it.
type MessageKey = (ChannelKey, Text);

/// Messages that events are added to.
#[derive(Clone, Debug)]
pub(super) struct Streams {
    streams: BTreeMap<MessageKey, Stream>,
    /// Commands under way.
    proposals: BTreeMap<u64, MessageKey>,
    next_proposal_id: u64,
    /// Bytes of all text in memory.
    bytes: usize,
    timer_at: Instant,
}

impl Default for Streams {
    fn default() -> Self {
        let (streams, proposals) = (BTreeMap::new(), BTreeMap::new());
        Self { streams, proposals, next_proposal_id: 0, bytes: 0, timer_at: Instant::NEVER }
    }
}

/// What an event is, by its type (http-api 5.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EventKind {
    Delta,
    Snapshot,
    End(LaneStatus),
    Finish,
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

/// As types are compared and stored.
fn normalize_event_type(event_type: &Text) -> Text {
    Text::from(event_type.trim().to_lowercase())
}

/// Methods of [`EventJob`] that need this crate's types.
trait EventJobExt {
    fn kind(&self) -> EventKind;
    fn lane(&self) -> Text;
    /// The hook event for this job, if the job ends lanes and a feed subscribes to the channel.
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

    /// What it takes of `limits::EVENT_SNAPSHOT_BYTES_MAX`.
    fn quota_bytes(&self) -> usize {
        self.bytes().max(self.stored_bytes)
    }
}

impl Stream {
    fn bytes(&self) -> usize {
        self.lanes.values().map(LaneBuffer::bytes).sum()
    }

    /// What all lanes take of `limits::EVENT_SNAPSHOT_BYTES_MAX`.
    fn quota_bytes(&self) -> usize {
        self.stored_bytes + self.lanes.values().map(|buffer| buffer.quota_bytes() - buffer.stored_bytes).sum::<usize>()
    }

    /// Whether these snapshots leave the other lanes their room. What is in memory has its own already.
    fn has_capacity_for(&self, snapshots: &[(Text, Bytes)]) -> bool {
        let growth = |(lane, snapshot): &(Text, Bytes)| {
            snapshot.len().saturating_sub(self.lanes.get(lane).map_or(0, LaneBuffer::quota_bytes))
        };
        let fits_in_entry =
            snapshots.iter().map(|(_, snapshot)| snapshot.len()).sum::<usize>() <= limits::EVENT_SNAPSHOT_BYTES_MAX;
        let available = limits::EVENT_SNAPSHOT_BYTES_MAX.saturating_sub(self.quota_bytes());
        fits_in_entry && snapshots.iter().map(growth).sum::<usize>() <= available
    }

    /// The delta was added before: seq of its lane.
    fn duplicate_seq(&self, job: &EventJob) -> Option<u64> {
        let buffer = self.lanes.get(&job.lane()).filter(|_| job.kind() == EventKind::Delta)?;
        buffer.recent_delta_ids.contains(&delta_id(job)).then_some(buffer.seq)
    }

    /// The command of an event, with what it is to take along from memory; none for a delta that needs none.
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
                // Who says themselves what there is to see, knows.
                let explicit_snapshot = Some((lane.clone(), end_payload.snapshot)).filter(|(_, s)| !s.is_empty());
                snapshots.extend(explicit_snapshot.or_else(|| snapshot_of(&lane)));
                if ctx.mutant(Mutant::LostLaneStoredAsEmpty) && snapshots.is_empty() {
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
        if ctx.mutant(Mutant::EventAppliedTwice) {
            let event_id = Text::from(alloc::format!("{} of call {}", event.event_id, job.reply_to.id));
            return Some(AppendEvent { event_id, ..command });
        }
        Some(command)
    }

    /// A delta of a lane that is in memory.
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

    /// An event of this job is stored: what memory has of its lanes is stored with it.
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
                    // The ids of its deltas are still known.
                    buffer.text.take_if(|_| job.kind() == EventKind::Snapshot);
                }
            }
            EventKind::End(_) => {
                if ctx.mutant(Mutant::DeltaAcceptedAfterLaneEnd) {
                    return;
                }
                self.lanes.remove(&lane);
            }
            EventKind::Finish => self.lanes.clear(),
        }
    }
}

impl Channels {
    /// An event arrived at the authority of its channel.
    pub fn on_event(&mut self, ctx: &mut Ctx, slots: &mut Slots, job: Box<EventJob>) {
        let message_key = job.message_key();
        let exists = self.streams.streams.contains_key(&message_key);
        if !slots.leads(slot_of(&job.channel.id, ctx.config.slots)) {
            return job.respond(ctx, Err(Refusal::Busy));
        }
        if !exists && self.streams.streams.len() >= limits::STREAMS_MAX {
            // Nobody else's text goes for it.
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

    /// Deals with what waits, up to the next command.
    fn process_waiting(&mut self, ctx: &mut Ctx, slots: &mut Slots, message_key: &MessageKey) {
        while let Some(stream) = self.streams.streams.get_mut(message_key).filter(|s| s.in_flight.is_none()) {
            let Some(job) = stream.waiting.pop_front() else {
                if stream.lanes.is_empty() {
                    self.streams.streams.remove(message_key);
                }
                return;
            };
            // A message without a session is being written under this number, and its readers are shown what is in memory.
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
            if ctx.mutant(Mutant::DeltaAckedBeforeLaneCheck) && job.kind() == EventKind::Delta {
                job.respond(ctx, Ok((0, LaneStatus::Open)));
            }
            stream.in_flight = Some((proposal_id, job));
            return;
        }
    }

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

    /// A command of an event was applied, or not.
    pub fn on_event_applied(&mut self, ctx: &mut Ctx, slots: &mut Slots, proposal_id: u64, outcome: Outcome) {
        let Some(message_key) = self.streams.proposals.remove(&proposal_id) else { return };
        let Some(stream) = self.streams.streams.get_mut(&message_key) else { return };
        let Some((_, job)) = stream.in_flight.take_if(|(in_flight_id, _)| *in_flight_id == proposal_id) else { return };
        let Outcome::Event(outcome) = outcome else {
            let refusal =
                if outcome == Outcome::Corrupt { Refusal::Store(StoreFault::Corrupt) } else { Refusal::Timeout };
            job.respond(ctx, Err(refusal));
            // Nobody knows what is stored: what is in memory may be more, or less, than what follows it.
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
        let is_end = matches!(job.kind(), EventKind::End(_)) && !outcome.lane.snapshot.is_empty();
        let has_explicit_snapshot = !parse_end_payload(&job.event.payload).snapshot.is_empty();
        let payload = if is_end && !has_explicit_snapshot {
            with_snapshot(&job.event.payload, &outcome.lane.snapshot)
        } else {
            job.event.payload.clone()
        };
        self.distribute_event(ctx, slots, job, seq, status, payload);
        job.respond(ctx, Ok((seq, status)));
    }

    /// Whoever is there receives it, behind the messages that came before (7.3.3). Nobody else ever does.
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
            // It hands nothing on, or messages need the room.
            ctx.counters.events_dropped += 1;
            return;
        }
        let StreamSession { from_uid, audience, .. } = job.audience_session.clone();
        let extras = Extras { audience, ..Extras::default() }.into_non_empty();
        let extras = ctx.mutate(Mutant::EventsIgnoreAudience, extras, None);
        // Without a seq and not stored: nobody acknowledges it.
        let record = Record { flags: Flags::NO_PERSIST, from_uid, extras, ..Record::default() };
        let (channel_key, event) = (channel.key.clone(), Some(Box::new(event)));
        channel.outgoing.push(Arc::new(Delivery { event, ..Delivery::message(channel_key, record, None) }));
        channel.last_active = ctx.now.mono;
        channel.schedule(ctx, index);
    }

    /// What is in memory of a message goes, and whoever waits is refused.
    fn remove_stream(&mut self, ctx: &mut Ctx, message_key: &MessageKey) {
        let Some(stream) = self.streams.streams.remove(message_key) else { return };
        self.streams.bytes -= stream.bytes();
        if ctx.mutant(Mutant::StreamBytesLeak) {
            self.streams.bytes += stream.bytes();
        }
        if let Some((_, job)) = stream.in_flight {
            job.respond(ctx, Err(Refusal::Timeout));
        }
        for job in stream.waiting {
            job.respond(ctx, Err(Refusal::Busy));
        }
    }

    /// These messages are deleted: the end of a lane must not store their text again.
    pub fn end_streams(&mut self, ctx: &mut Ctx, key: &ChannelKey, client_msg_nos: Vec<Text>) {
        let channel = crate::ids::channel::base_key(key);
        client_msg_nos.into_iter().for_each(|client_msg_no| self.remove_stream(ctx, &(channel.clone(), client_msg_no)));
    }

    /// The slot is led elsewhere now: who leads it knows nothing of what is in memory here.
    pub(super) fn remove_slot_streams(&mut self, ctx: &mut Ctx, slot: SlotId) {
        let in_slot = |(channel, _): &&MessageKey| slot_of(&channel.id, ctx.config.slots) == slot;
        let to_remove: Vec<MessageKey> = self.streams.streams.keys().filter(in_slot).cloned().collect();
        to_remove.iter().for_each(|message_key| self.remove_stream(ctx, message_key));
    }

    /// Text that nobody adds to any more goes.
    pub fn on_stream_timer(&mut self, ctx: &mut Ctx) {
        self.streams.timer_at = Instant::NEVER;
        let now = ctx.now.mono;
        let idle = |s: &Stream| s.in_flight.is_none() && now.since(s.last_active) >= limits::STREAM_IDLE_TIMEOUT;
        let to_remove: Vec<MessageKey> =
            self.streams.streams.iter().filter(|(_, s)| idle(s)).map(|(key, _)| key.clone()).collect();
        to_remove.iter().for_each(|message_key| self.remove_stream(ctx, message_key));
        if ctx.mutant(Mutant::IdleStreamNotSwept) {
            return;
        }
        if !self.streams.streams.is_empty() {
            ctx.arm(Timer::Streams, &mut self.streams.timer_at, now + limits::STREAM_SWEEP_INTERVAL);
        }
    }
}

impl Streams {
    /// Events that are being stored, or wait behind one; and bytes that are counted and nowhere.
    pub fn in_flight_counts(&self) -> (usize, usize) {
        let waiting: usize = self.streams.values().map(|s| s.waiting.len() + usize::from(s.in_flight.is_some())).sum();
        let bytes: usize = self.streams.values().map(Stream::bytes).sum();
        (waiting.max(self.proposals.len()), self.bytes.abs_diff(bytes))
    }

    /// Bytes of all text in memory.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Puts what is in memory of a message over what is stored of it (7.5.2).
    pub fn apply_overlay(&self, message_key: &MessageKey, events: &mut MessageEvents) {
        for (key, buffer) in self.streams.get(message_key).into_iter().flat_map(|s| &s.lanes) {
            let lane = events.lanes.iter_mut().find(|l| l.key == *key && l.has_unsaved_deltas);
            if let (Some(lane), Some(text)) = (lane, &buffer.text) {
                lane.snapshot = text.snapshot();
            }
        }
    }
}
