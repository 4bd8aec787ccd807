//! Slot commands that store and remove message events (semantics 7.4). [`crate::events`] defines the rows.
//!
//! An *event* updates a message after it was sent, for example by streaming text into it. The *producer* is the client
//! or backend that sends the events. The events of a message are grouped into *lanes*. A *delta* event appends to the
//! content of a lane, and a *snapshot* holds the lane's whole content. The *seq* of an event is its number among the
//! stored events of its message.
//!
//! Deltas are not written to the slot log. The leader of the channel's slot accumulates them in memory. Before the
//! leader acknowledges the first delta of a lane, it commits a command that marks the lane as having unsaved deltas. A
//! new leader can therefore distinguish a lane whose deltas were lost from a lane that never had any.

mod reduce;

use crate::events::{Lane, LaneStatus, MessageEvents, STORED_COUNT_MAX, StreamSession};
use crate::keys::{self, table};
use crate::rows::codec::{command_type, message, oneof};
use crate::rows::{CorruptRow, RowFormat};
use crate::tables::attributes::{decode, log_of_message};
use crate::tables::changes::{FeedEntry, FeedHead};
use crate::tables::command::{ApplyResult, Outcome, ReadRows, SlotCommand, WrittenRow};
use crate::tables::hooks::StreamHookParams;
use crate::updates::UpdateRow;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::channel::CMD_SUFFIX;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// The key of the reserved lane for the event that finishes a message. This lane has no other events.
pub const FINISH_LANE: &str = "__finish__";

/// A slot command for message events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventCommand {
    /// Stores an event, marks a lane as open on its first delta, or saves buffered text. The type number on disk is 90.
    Append(Box<AppendEvent>),
    /// Registers the sender of a message in a person or agent channel, so that events for the message may omit
    /// `from_uid`. The type number on disk is 68.
    Register {
        /// The channel, with the id that the sender used.
        channel: ChannelKey,
        /// The id that the sender gave the message.
        client_msg_no: Text,
        /// The uid of the sender and the id of the message.
        session: StreamSession,
    },
}

oneof!(EventCommand {
    68 Register { 1 channel, 2 client_msg_no, 3 session },
    90 Append(1 event),
});

/// The stored message that an event belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventTarget {
    /// The generation of the channel's log.
    pub generation: u64,
    /// The seq of the message in that log.
    pub seq: u64,
    /// The id of the message.
    pub message_id: i64,
    /// The uid of the sender of the message.
    pub from_uid: Text,
}

message!(EventTarget { 1 generation, 2 seq, 3 message_id, 4 from_uid });

/// Content that replaces the stored snapshot of a lane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LaneContent {
    /// The `event_key` of the lane.
    pub lane: Text,
    /// The content as JSON text.
    pub snapshot: Bytes,
    /// `true` if the producer supplied the whole content, and `false` if the server accumulated it from deltas.
    pub from_producer: bool,
    /// The new value of [`Lane::delta_ids`]. If empty, the stored value is kept.
    pub delta_ids: Vec<u64>,
}

message!(LaneContent {
    1 lane, 2 snapshot, 3 from_producer, 4 delta_ids,
} if |content| content.delta_ids.len() <= STORED_COUNT_MAX);

/// An event to apply to a message. For a delta, the command only marks the lane as open and does not contain the
/// delta's content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppendEvent {
    /// The channel whose log holds the message.
    pub channel: ChannelKey,
    /// The message.
    pub target: EventTarget,
    /// The id that the sender gave the message.
    pub client_msg_no: Text,
    /// The `event_key` of the target lane.
    pub lane: Text,
    /// The producer's id of the event, used to detect duplicates within the lane.
    pub event_id: Text,
    /// The type of the event, such as `stream.close`.
    pub event_type: Text,
    /// The `visibility` field of the event, copied to the lane.
    pub visibility: Text,
    /// The time of the event in Unix milliseconds.
    pub occurred_at: i64,
    /// The effect of the event on the lane.
    pub change: LaneChange,
    /// The content to store with the event, at most one item per lane.
    pub snapshots: Vec<LaneContent>,
    /// The parameters for the hook tasks (pending notifications, such as webhook calls) that report each lane that this
    /// event ends. `None` enqueues no tasks. The same log entry ends the lanes and writes the tasks, so a crash cannot
    /// lose the tasks.
    pub hook_params: Option<StreamHookParams>,
}

message!(AppendEvent {
    1 channel, 2 target, 3 client_msg_no, 4 lane, 5 event_id, 6 event_type, 7 visibility, 8 occurred_at, 9 change,
    10 snapshots, 11 hook_params,
} if |event| event.snapshots.len() <= STORED_COUNT_MAX);

/// The effect of an event on its lane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LaneChange {
    /// Marks the lane as open with unsaved deltas. Used for a delta whose lane has no text in the leader's memory, and
    /// for a delta that makes its lane private.
    Open,
    /// Records the event as the most recent one of the lane, with no other effect.
    #[default]
    RecordOnly,
    /// Replaces the content of the lane with its entry in [`AppendEvent::snapshots`].
    Snapshot,
    /// Ends the lane.
    End {
        /// The new status. It must be terminal.
        status: LaneStatus,
        /// The producer's reason code.
        reason: u8,
        /// The producer's error message. May be empty.
        error: Text,
    },
    /// Closes every lane that has not ended, and marks the message as complete.
    Finish,
    /// Stores [`AppendEvent::snapshots`], because the leader is about to drop its buffered text. This is not an event
    /// of the producer, so it gets no seq.
    Save,
}

oneof!(LaneChange {
    1 Open,
    2 RecordOnly,
    3 Snapshot,
    4 End { 1 status, 2 reason, 3 error },
    5 Finish,
    6 Save,
} if |change| !matches!(change, Self::End { status, .. } if !status.is_terminal()));

/// The result of applying an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventOutcome {
    /// Whether the event was applied, and if not, why.
    pub result: EventResult,
    /// The state of the event's lane.
    pub lane: Lane,
    /// The key of each lane of the message, with the size of its stored snapshot in bytes.
    pub lane_bytes: Vec<(Text, usize)>,
}

impl EventOutcome {
    /// Returns whether the event has ended a public lane or the whole message, in a `log` that has an update feed.
    #[must_use]
    pub fn ends_stream(&self, log: &ChannelKey) -> bool {
        let is_public = !self.lane.is_private() || self.lane.key == FINISH_LANE;
        let has_ended = self.result == EventResult::Applied && self.lane.status.is_terminal();
        has_ended && is_public && !log.id.ends_with(CMD_SUFFIX)
    }
}

/// Whether an event was applied. Only [`EventResult::Applied`] changes the stored row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventResult {
    /// The event was stored.
    Applied,
    /// The event is a duplicate, or its lane has already ended. For a duplicate, the returned lane has the seq of the
    /// original event.
    Unchanged,
    /// The event would exceed the message's limit on lanes or on snapshot bytes.
    Full,
    /// The message was deleted.
    MessageGone,
}

impl SlotCommand for EventCommand {
    command_type!();

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::Append(e) => e.read_keys(slot),
            Self::Register { channel, client_msg_no, .. } => vec![keys::stream(slot, channel, client_msg_no)],
        }
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        match self {
            Self::Append(e) => e.apply(slot, index, rows),
            Self::Register { channel, client_msg_no, session } => {
                // A corrupt session row is overwritten instead of stopping the slot.
                let first = rows[0].as_ref().and_then(|r| StreamSession::decode(r).ok());
                let session = first.map_or_else(|| session.clone(), |first| first.merge(session));
                Ok(ApplyResult::done(vec![table::stream::put(slot, channel, client_msg_no, &session)]))
            }
        }
    }
}

impl AppendEvent {
    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let target = &self.target;
        vec![
            keys::events(slot, &self.channel, target.seq),
            keys::generation_row(slot, &self.channel),
            keys::deletions(slot, target.generation),
            keys::message_update(slot, target.generation, target.seq),
            keys::log_feed(slot, target.generation, table::MESSAGE_UPDATE),
        ]
    }

    /// Returns the current events of the message, or `None` if it is deleted or recalled.
    ///
    /// Deletions are entries of the same log and remove the row. Because of this check, no event can write it again.
    fn current_events(&self, rows: &ReadRows) -> Result<Option<MessageEvents>, CorruptRow> {
        let [events, generation_row, deletions, update, _] = rows else { return Err(CorruptRow) };
        let target = &self.target;
        if log_of_message((target.generation, target.seq), generation_row, deletions)?.is_none() {
            return Ok(None);
        }
        let update = decode::<UpdateRow>(update)?;
        if update.is_some_and(|row| row.message_id == target.message_id && row.revision.is_recalled) {
            return Ok(None);
        }
        let message_id = target.message_id as u64;
        let events = decode::<MessageEvents>(events)?;
        let own = events.filter(|events| events.message_id == message_id).unwrap_or_default();
        Ok(Some(MessageEvents { message_id, generation: target.generation, from_uid: target.from_uid.clone(), ..own }))
    }

    /// Returns the writes that move the message to the end of its log's update feed.
    fn list_in_feed(&self, slot: SlotId, rows: &ReadRows) -> Result<Vec<WrittenRow>, CorruptRow> {
        let [.., row, head] = rows else { return Err(CorruptRow) };
        let row = decode::<UpdateRow>(row)?.unwrap_or_default();
        let head = decode::<FeedHead>(head)?.unwrap_or_default();
        let EventTarget { generation, seq, .. } = self.target;
        let key = keys::message_update(slot, generation, seq);
        let previous = row.position;
        let last = head.last.saturating_add(1);
        let added = head.added.saturating_add(u64::from(previous == 0));
        let entry_key = |position| keys::log_change(slot, generation, table::MESSAGE_UPDATE, position);
        let mut written = vec![
            (
                keys::log_feed(slot, generation, table::MESSAGE_UPDATE),
                Some(FeedHead { last, added, ..head }.to_bytes()),
            ),
            (entry_key(last), Some(FeedEntry { key: key.clone() }.to_bytes())),
            (key, Some(UpdateRow { position: last, ..row }.to_bytes())),
        ];
        written.extend((1..last).contains(&previous).then(|| (entry_key(previous), None)));
        Ok(written)
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let mut applied = ApplyResult::done(Vec::new());
        let mut outcome = EventOutcome { result: EventResult::MessageGone, lane: Lane::default(), lane_bytes: vec![] };
        if let Some(mut events) = self.current_events(rows)? {
            let previous_seq = events.last_seq;
            (outcome.result, outcome.lane) = self.reduce(&mut events);
            outcome.lane_bytes = events.lanes.iter().map(|lane| (lane.key.clone(), lane.snapshot.len())).collect();
            if outcome.result == EventResult::Applied {
                if let Some(hook_params) = &self.hook_params {
                    applied = hook_params.apply((slot, index), self, previous_seq, &events);
                }
                applied.written.push(table::events::put(slot, &self.channel, self.target.seq, &events));
            }
        }
        if outcome.ends_stream(&self.channel) {
            applied.written.extend(self.list_in_feed(slot, rows)?);
        }
        Ok(ApplyResult { outcome: Outcome::Event(Box::new(outcome)), ..applied })
    }
}
