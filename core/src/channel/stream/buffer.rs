//! The in-memory state of one message that receives events, and the slot commands that are built from it.

use crate::api::EventRequest;
use crate::channel::limits;
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::ids::{ChannelKey, FeedKind, channel};
use crate::map::BTreeMap;
use crate::shard_msg::EventJob;
use crate::store::Record;
use crate::store::events::{Lane, LaneStatus, delta_id, is_private};
use crate::tables::hooks::StreamHookParams;
use crate::tables::messages::events::{AppendEvent, EventOutcome, EventTarget, FINISH_LANE, LaneChange, LaneContent};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;
use wukong_proto::events::{SnapshotBuilder, parse_end_payload, parse_text};

/// The kind of an event, derived from its type string (http-api 5.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventKind {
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

impl EventKind {
    pub fn of(event: &EventRequest) -> Self {
        match &*normalized_type(event) {
            "stream.delta" => Self::Delta,
            "stream.snapshot" => Self::Snapshot,
            "stream.close" => Self::End(LaneStatus::Closed),
            "stream.error" => Self::End(LaneStatus::Error),
            "stream.cancel" => Self::End(LaneStatus::Cancelled),
            "stream.finish" => Self::Finish,
            _ => Self::Other,
        }
    }
}

/// Returns the event type in the form in which it is compared and stored: trimmed and in lowercase.
fn normalized_type(event: &EventRequest) -> Text {
    Text::from(event.event_type.trim().to_lowercase())
}

/// Returns the key of the lane that `event` belongs to.
pub(super) fn lane_key(event: &EventRequest) -> Text {
    match EventKind::of(event) {
        EventKind::Finish => Text::from_static(FINISH_LANE),
        _ if event.event_key.trim().is_empty() => Text::from_static("main"),
        _ => event.event_key.detached(),
    }
}

/// The properties of a lane that the response to an event and its push depend on.
#[derive(Clone, Copy, Debug)]
pub(super) struct LaneState {
    /// The seq of the lane's last stored event.
    pub seq: u64,
    pub status: LaneStatus,
    pub incomplete: bool,
    pub private: bool,
    /// The length of the lane's text in UTF-8 bytes, or 0 if its content is not text.
    pub text_bytes: usize,
}

impl From<&Lane> for LaneState {
    fn from(lane: &Lane) -> Self {
        let text_bytes = parse_text(&lane.snapshot).map_or(0, |text| text.len());
        Self { seq: lane.seq, status: lane.status, incomplete: lane.incomplete, private: lane.is_private(), text_bytes }
    }
}

/// An open lane whose stored row has `has_unsaved_deltas` set.
#[derive(Clone, Debug)]
struct LaneBuffer {
    /// The stored snapshot plus the deltas received since it was stored.
    text: SnapshotBuilder,
    state: LaneState,
    /// The hashes of the most recent delta event ids, used to detect duplicates.
    delta_ids: VecDeque<u64>,
}

/// The stored message that a stream belongs to. All fields come from the channel's log.
#[derive(Clone, Debug)]
pub(in crate::channel) struct StreamMessage {
    /// The channel whose log holds the message.
    pub channel: ChannelKey,
    pub target: EventTarget,
    /// The message without its payload. It supplies the audience and the expiry time.
    pub record: Record,
}

/// The slot command of a stream that is not applied yet.
#[derive(Clone, Debug)]
pub(super) struct Proposal {
    pub id: u64,
    /// The event that the command stores, or `None` if the command only saves the buffered text.
    pub job: Option<Box<EventJob>>,
}

/// The in-memory event state of one message.
#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub message: StreamMessage,
    lanes: BTreeMap<Text, LaneBuffer>,
    /// The size in bytes of the stored snapshot of each lane, including the lanes that have no buffer.
    stored_bytes: BTreeMap<Text, usize>,
    pub in_flight: Option<Proposal>,
    /// Events that wait for the command in flight, in order, each with the time at which it reached the shard.
    pub waiting: VecDeque<(Instant, Box<EventJob>)>,
    pub last_active: Instant,
}

impl Stream {
    pub fn new(message: StreamMessage, now: Instant) -> Self {
        Self {
            message,
            lanes: BTreeMap::new(),
            stored_bytes: BTreeMap::new(),
            in_flight: None,
            waiting: VecDeque::new(),
            last_active: now,
        }
    }

    /// Returns `true` if any lane has text that exists only in memory.
    pub fn has_text(&self) -> bool {
        !self.lanes.is_empty()
    }

    /// Returns the size of the buffered text in bytes.
    pub fn bytes(&self) -> usize {
        self.lanes.values().map(|buffer| buffer.text.len()).sum()
    }

    /// Returns the buffered content of `lane`, if it has any.
    pub fn snapshot(&self, lane: &Text) -> Option<Bytes> {
        self.lanes.get(lane).map(|buffer| buffer.text.snapshot())
    }

    /// Returns the state of a stored lane. The lane is also incomplete if its unsaved deltas are not in memory.
    pub fn lane_state(&self, lane: &Lane) -> LaneState {
        let is_lost = lane.has_unsaved_deltas && !self.lanes.contains_key(&lane.key);
        let stored = LaneState::from(lane);
        let text_bytes = self.lanes.get(&lane.key).map_or(stored.text_bytes, |buffer| buffer.text.text_len());
        LaneState { incomplete: lane.incomplete || is_lost, text_bytes, ..stored }
    }

    /// Returns the number of bytes that `lane` counts toward `limits::EVENT_SNAPSHOT_BYTES_MAX`. Buffered text includes
    /// the stored snapshot and will replace it, so only the larger of the two counts.
    fn quota_bytes(&self, lane: &Text) -> usize {
        let buffered = self.lanes.get(lane).map_or(0, |buffer| buffer.text.len());
        buffered.max(self.stored_bytes.get(lane).copied().unwrap_or(0))
    }

    /// Returns the number of bytes by which the lanes of the message may still grow.
    fn free_bytes(&self) -> usize {
        let used: usize = self.stored_bytes.keys().map(|lane| self.quota_bytes(lane)).sum();
        limits::EVENT_SNAPSHOT_BYTES_MAX.saturating_sub(used)
    }

    /// Returns whether the message stays within `limits::EVENT_SNAPSHOT_BYTES_MAX` if `contents` are stored.
    pub fn has_capacity_for(&self, contents: &[LaneContent]) -> bool {
        let growth = |content: &LaneContent| content.snapshot.len().saturating_sub(self.quota_bytes(&content.lane));
        contents.iter().map(growth).sum::<usize>() <= self.free_bytes()
    }

    /// Returns the state of the lane if `event` is a delta that was already added to its buffer.
    pub fn find_duplicate(&self, event: &EventRequest) -> Option<LaneState> {
        let buffer = self.lanes.get(&lane_key(event)).filter(|_| EventKind::of(event) == EventKind::Delta)?;
        buffer.delta_ids.contains(&delta_id(&event.event_id)).then_some(buffer.state)
    }

    /// Returns `true` if `event` is a delta that needs no slot command: its lane is buffered, and the delta does not
    /// make the lane private.
    pub fn can_buffer(&self, event: &EventRequest) -> bool {
        let keeps_visibility = |buffer: &LaneBuffer| buffer.state.private || !is_private(&event.visibility);
        EventKind::of(event) == EventKind::Delta && self.lanes.get(&lane_key(event)).is_some_and(keeps_visibility)
    }

    /// Adds a delta to a buffered lane. `available` is the free part of the shard's limit on buffered text, in bytes.
    pub fn add_delta(&mut self, available: usize, event: &EventRequest) -> Result<LaneState, Refusal> {
        let lane = lane_key(event);
        let quota = self.quota_bytes(&lane) + self.free_bytes();
        let buffer = self.lanes.get_mut(&lane).ok_or(Refusal::Busy)?;
        let bytes_max = quota.min(buffer.text.len() + available);
        if !buffer.text.add(&event.payload, bytes_max) {
            return Err(Refusal::StreamFull);
        }
        buffer.delta_ids.push_back(delta_id(&event.event_id));
        let excess = buffer.delta_ids.len().saturating_sub(limits::DELTA_IDS_MAX);
        buffer.delta_ids.drain(..excess);
        Ok(LaneState { text_bytes: buffer.text.text_len(), ..buffer.state })
    }

    fn buffered_content(&self, lane: &Text) -> Option<LaneContent> {
        let buffer = self.lanes.get(lane)?;
        let from_producer = false;
        let delta_ids = buffer.delta_ids.iter().copied().collect();
        Some(LaneContent { lane: lane.clone(), snapshot: buffer.text.snapshot(), from_producer, delta_ids })
    }

    fn producer_content(&self, lane: &Text, snapshot: Bytes) -> LaneContent {
        let delta_ids = self.lanes.get(lane).into_iter().flat_map(|buffer| &buffer.delta_ids).copied().collect();
        LaneContent { lane: lane.clone(), snapshot, from_producer: true, delta_ids }
    }

    fn all_buffered_content(&self) -> Vec<LaneContent> {
        self.lanes.keys().filter_map(|lane| self.buffered_content(lane)).collect()
    }

    fn command(&self, change: LaneChange, snapshots: Vec<LaneContent>) -> AppendEvent {
        AppendEvent {
            channel: self.message.channel.clone(),
            target: self.message.target.clone(),
            client_msg_no: self.message.record.client_msg_no.clone(),
            change,
            snapshots,
            ..AppendEvent::default()
        }
    }

    /// Builds the slot command that stores all buffered text.
    pub fn save_command(&self) -> AppendEvent {
        self.command(LaneChange::Save, self.all_buffered_content())
    }

    /// Builds the slot command for an event, including the buffered text of each lane that the event opens or ends.
    pub fn event_command(&self, ctx: &Ctx, job: &EventJob) -> AppendEvent {
        let event = &job.event;
        let lane = lane_key(&job.event);
        let (change, snapshots) = match EventKind::of(event) {
            EventKind::Delta => (LaneChange::Open, Vec::from_iter(self.buffered_content(&lane))),
            EventKind::Other => (LaneChange::RecordOnly, Vec::new()),
            EventKind::Snapshot => {
                (LaneChange::Snapshot, alloc::vec![self.producer_content(&lane, event.payload.clone())])
            }
            EventKind::Finish => (LaneChange::Finish, self.all_buffered_content()),
            EventKind::End(status) => {
                let end = parse_end_payload(&event.payload);
                // A snapshot in the end event takes precedence over the buffered text.
                let explicit = (!end.snapshot.is_empty()).then(|| self.producer_content(&lane, end.snapshot));
                let content = explicit.or_else(|| self.buffered_content(&lane));
                let change = LaneChange::End { status, reason: end.reason, error: end.error };
                (change, Vec::from_iter(content))
            }
        };
        let is_end = matches!(change, LaneChange::End { .. } | LaneChange::Finish);
        AppendEvent {
            lane,
            event_id: event.event_id.clone(),
            event_type: normalized_type(event),
            visibility: event.visibility.clone(),
            occurred_at: event.occurred_at,
            hook_params: if is_end { self.hook_params(ctx) } else { None },
            ..self.command(change, snapshots)
        }
    }

    /// Returns the parameters for notifying hook receivers (such as the webhook) of the end of a lane. Returns `None`
    /// unless a receiver subscribes to the stream events of this channel.
    fn hook_params(&self, ctx: &Ctx) -> Option<StreamHookParams> {
        let base = channel::base_key(&self.message.channel);
        let record = &self.message.record;
        let feeds = ctx.config.hooks.feeds_of(FeedKind::Stream).filter(|config| config.accepts_channel(&base));
        let receivers: Vec<_> = feeds.map(|config| config.feed.to).collect();
        (!receivers.is_empty()).then(|| StreamHookParams {
            receivers,
            from_uid: record.from_uid.clone(),
            message_id: record.message_id,
            audience: record.audience().to_vec(),
            now_ms: ctx.steady_ms(),
        })
    }

    /// Updates the buffers after a command was applied, and releases the text that the command stored or replaced.
    /// `event` is `None` if the command only saved the buffered text.
    pub fn on_stored(&mut self, event: Option<&EventRequest>, outcome: &EventOutcome) {
        self.stored_bytes = outcome.lane_bytes.iter().map(|(lane, bytes)| (lane.detached(), *bytes)).collect();
        let Some(event) = event else { return self.lanes.clear() };
        let lane = lane_key(event);
        let state = LaneState::from(&outcome.lane);
        match EventKind::of(event) {
            EventKind::Delta => {
                let text = SnapshotBuilder::from_snapshot(&outcome.lane.snapshot);
                self.lanes.insert(lane, LaneBuffer { text, state, delta_ids: outcome.lane.delta_ids.clone().into() });
            }
            EventKind::Other => self.lanes.get_mut(&lane).into_iter().for_each(|buffer| buffer.state = state),
            EventKind::Snapshot | EventKind::End(_) => {
                self.lanes.remove(&lane);
            }
            EventKind::Finish => self.lanes.clear(),
        }
    }
}
