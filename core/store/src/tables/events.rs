//! Slot commands that store message events (semantics 7.4) and the senders of the messages that can receive events.
//! [`crate::events`] defines the rows.
//!
//! An *event* updates a message after it was sent, for example by streaming text into it. The *producer* is the client
//! or backend that sends the events. The events of a message are grouped into *lanes*. A *delta* event appends to the
//! content of a lane, and a *snapshot* holds the lane's whole content. The *seq* of an event is its number among the
//! stored events of its message.
//!
//! Deltas are not written to the slot log. The leader of the channel's slot accumulates them in memory. Before the
//! leader acknowledges the first delta of a lane, it commits a command that marks the lane as having unsaved deltas. A
//! new leader can therefore distinguish a lane whose deltas were lost from a lane that never had any.

use super::command::{ApplyResult, Outcome, ReadRows};
use super::hooks::StreamHookParams;
use crate::events::{AppliedEvent, Lane, LaneStatus, MessageEvents, StreamSession};
use crate::keys;
use crate::rows::{CorruptRow, RowFormat, RowReader, get_channel, put_bytes32, put_channel, put_text};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_base::limits;
use wukong_proto::Text;

/// The key of the reserved lane for the event that finishes a message. This lane has no other events.
pub const FINISH_LANE: &str = "__finish__";
/// When a finish event closes a lane, it records this event type in that lane.
const CLOSE_EVENT_TYPE: &str = "stream.close";

/// A slot command for message events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventCommand {
    /// Stores an event, or marks a lane as open on its first delta. The type number on disk is 43, or 69 if the event
    /// has `hook_params`.
    Append(Box<AppendEvent>),
    /// Registers the sender of a message, so that events for the message may omit `from_uid`. The type number on disk
    /// is 68.
    Register {
        /// The channel, with the id that the sender used.
        channel: ChannelKey,
        /// The id that the sender gave the message.
        client_msg_no: Text,
        /// The uid of the sender, the id of the message, and the users who may see the message.
        session: StreamSession,
    },
}

/// An event to apply to a message. For a delta, the command only marks the lane as open and does not contain the
/// delta's content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppendEvent {
    /// The channel of the message.
    pub channel: ChannelKey,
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
    /// Pairs of a lane key and JSON text. Each replaces the stored snapshot of its lane.
    pub snapshots: Vec<(Text, Bytes)>,
    /// The parameters for the hook tasks (pending notifications, such as webhook calls) that report each lane that this
    /// event ends. `None` enqueues no tasks. The same log entry ends the lanes and writes the tasks, so a crash cannot
    /// lose the tasks.
    pub hook_params: Option<StreamHookParams>,
    /// The id of the message if only some users (its *audience*) may see it, otherwise 0. See
    /// [`MessageEvents::restricted_message_id`].
    pub restricted_message_id: u64,
}

/// The effect of an event on its lane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LaneChange {
    /// Marks the lane as open with unsaved deltas. Used for the first delta of a lane, and for the first delta after
    /// each snapshot.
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
}

/// The result of applying an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventOutcome {
    /// Whether the event was applied, and if not, why.
    pub result: EventResult,
    /// The state of the event's lane. For [`EventResult::DeltasLost`], this is the lane whose deltas were lost. If the
    /// event is a finish event, that is not the event's own lane.
    pub lane: Lane,
    /// The total size of the message's snapshots in bytes.
    pub bytes: usize,
}

/// Whether an event was applied. Only [`EventResult::Applied`] changes the stored row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventResult {
    /// The event was stored.
    Applied,
    /// The event is a duplicate, or its lane has already ended. For a duplicate, the returned lane has the seq of the
    /// original event.
    Unchanged,
    /// The unsaved deltas of a lane were lost, for example in a leader change. The producer must send a snapshot to
    /// continue.
    DeltasLost,
    /// The event would exceed the message's limit on lanes or on snapshot bytes.
    Full,
}

impl LaneChange {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Open => out.push(0),
            Self::RecordOnly => out.push(1),
            Self::Snapshot => out.push(2),
            Self::Finish => out.push(3),
            Self::End { status, reason, error } => {
                // The tag is 4 plus the status, which gives 6, 7 or 8 for the terminal statuses.
                out.extend_from_slice(&[4 + *status as u8, *reason]);
                put_text(out, error);
            }
        }
    }

    fn get(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let status = match r.u8()? {
            0 => return Ok(Self::Open),
            1 => return Ok(Self::RecordOnly),
            2 => return Ok(Self::Snapshot),
            3 => return Ok(Self::Finish),
            6 => LaneStatus::Closed,
            7 => LaneStatus::Error,
            8 => LaneStatus::Cancelled,
            _ => return Err(CorruptRow),
        };
        Ok(Self::End { status, reason: r.u8()?, error: r.text()? })
    }
}

impl EventCommand {
    /// Returns the command's type number on disk.
    pub(super) const fn kind(&self) -> u16 {
        match self {
            Self::Append(e) if e.hook_params.is_some() => 69,
            Self::Append(_) => 43,
            Self::Register { .. } => 68,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Append(e) => {
                put_channel(&e.channel, out);
                for text in [&e.client_msg_no, &e.lane, &e.event_id, &e.event_type, &e.visibility] {
                    put_text(out, text);
                }
                out.extend_from_slice(&e.occurred_at.to_be_bytes());
                e.change.put(out);
                assert!(
                    e.snapshots.len() <= usize::from(u8::MAX),
                    "too many lane snapshots for one command (maximum 255)"
                );
                out.push(e.snapshots.len() as u8);
                for (lane, snapshot) in &e.snapshots {
                    put_text(out, lane);
                    put_bytes32(out, snapshot);
                }
                e.hook_params.iter().for_each(|hook_params| hook_params.put(out));
                // The field is omitted when it is 0. See `RowReader::optional`.
                if e.restricted_message_id != 0 {
                    out.extend_from_slice(&e.restricted_message_id.to_be_bytes());
                }
            }
            Self::Register { channel, client_msg_no, session } => {
                put_channel(channel, out);
                put_text(out, client_msg_no);
                session.encode_body(out);
            }
        }
    }

    pub(super) fn get(kind: u16, r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(match kind {
            43 | 69 => Self::Append(Box::new(AppendEvent {
                channel: get_channel(r)?,
                client_msg_no: r.text()?,
                lane: r.text()?,
                event_id: r.text()?,
                event_type: r.text()?,
                visibility: r.text()?,
                occurred_at: r.u64()? as i64,
                change: LaneChange::get(r)?,
                snapshots: (0..r.u8()?).map(|_| Ok((r.text()?, r.bytes32()?))).collect::<Result<_, CorruptRow>>()?,
                hook_params: (kind == 69).then(|| StreamHookParams::get(r)).transpose()?,
                restricted_message_id: r.optional(RowReader::u64)?,
            })),
            68 => Self::Register {
                channel: get_channel(r)?,
                client_msg_no: r.text()?,
                session: StreamSession::decode_body(r)?,
            },
            _ => return Err(CorruptRow),
        })
    }

    pub(super) fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![match self {
            Self::Append(e) => keys::events(slot, &e.channel, &e.client_msg_no),
            Self::Register { channel, client_msg_no, .. } => keys::stream(slot, channel, client_msg_no),
        }]
    }

    pub(super) fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let key = self.read_keys(slot).remove(0);
        let row = rows.first().and_then(Option::as_ref);
        match self {
            Self::Append(e) => {
                let mut events = row.map(MessageEvents::decode).transpose()?.unwrap_or_default();
                let previous_seq = events.last_seq;
                let (result, lane) = e.reduce(&mut events);
                if events.restricted_message_id == 0 {
                    events.restricted_message_id = e.restricted_message_id;
                }
                let outcome = EventOutcome { result, lane, bytes: events.bytes() };
                let changed = outcome.result == EventResult::Applied;
                let hook_result = e
                    .hook_params
                    .as_ref()
                    .filter(|_| changed)
                    .map(|a| a.apply((slot, index), e, previous_seq, &events));
                let mut applied = hook_result.unwrap_or(ApplyResult::done(Vec::new()));
                applied.written.extend(changed.then(|| (key, Some(events.to_bytes()))));
                Ok(ApplyResult { outcome: Outcome::Event(Box::new(outcome)), ..applied })
            }
            Self::Register { session, .. } => {
                // A corrupt session row is overwritten instead of stopping the slot.
                let first = row.and_then(|r| StreamSession::decode(r).ok());
                let session = first.map_or_else(|| session.clone(), |first| first.merge(session));
                Ok(ApplyResult::done(vec![(key, Some(session.to_bytes()))]))
            }
        }
    }
}

impl AppendEvent {
    fn snapshot(&self, lane: &Text) -> Option<&Bytes> {
        self.snapshots.iter().find(|(key, _)| key == lane).map(|(_, snapshot)| snapshot)
    }

    /// Applies the event to `events` as specified in semantics 7.4.2 to 7.4.5.
    ///
    /// Unless the result is `Applied`, `events` may be partially modified and must not be stored.
    fn reduce(&self, events: &mut MessageEvents) -> (EventResult, Lane) {
        let outcome = |result, lane: &Lane| (result, lane.clone());
        let new_lane = Lane { key: self.lane.clone(), ..Lane::default() };
        let finish = self.change == LaneChange::Finish;
        let at = match events.lanes.iter().position(|l| l.key == self.lane) {
            Some(at) => at,
            // The reserved lane of the finish event does not count toward the limit.
            None if events.lanes.len() >= limits::EVENT_LANES_MAX + usize::from(finish) => {
                return outcome(EventResult::Full, &new_lane);
            }
            None => {
                events.lanes.push(new_lane);
                events.lanes.len() - 1
            }
        };
        let duplicate = events.applied.iter().find(|a| usize::from(a.lane) == at && a.id == self.event_id);
        // `Open` stands for a delta, and the ids of deltas are not stored in `applied`.
        if let Some(a) = duplicate.filter(|_| self.change != LaneChange::Open) {
            return (EventResult::Unchanged, Lane { seq: a.seq, ..events.lanes[at].clone() });
        }
        if events.lanes[at].status.is_terminal() {
            return outcome(EventResult::Unchanged, &events.lanes[at]);
        }
        // An event that opens or ends a lane needs the whole content of that lane. If the lane has unsaved deltas and
        // the command has no snapshot for it, the leader has lost those deltas.
        let opens_or_ends = |l: &Lane| match self.change {
            LaneChange::Finish => !l.status.is_terminal() && l.key != self.lane,
            LaneChange::End { .. } => l.key == self.lane,
            LaneChange::Open => l.key == self.lane,
            LaneChange::RecordOnly | LaneChange::Snapshot => false,
        };
        let has_lost_deltas = |l: &&Lane| opens_or_ends(l) && l.has_unsaved_deltas && self.snapshot(&l.key).is_none();
        if let Some(lane) = events.lanes.iter().find(has_lost_deltas) {
            return outcome(EventResult::DeltasLost, lane);
        }
        if self.change == LaneChange::Open {
            let lane = &mut events.lanes[at];
            (lane.status, lane.has_unsaved_deltas) = (LaneStatus::Open, true);
            return outcome(EventResult::Applied, lane);
        }
        if finish {
            for other in 0..events.lanes.len() {
                if opens_or_ends(&events.lanes[other]) {
                    let status = LaneStatus::Closed;
                    self.record(
                        events,
                        other,
                        CLOSE_EVENT_TYPE.into(),
                        &LaneChange::End { status, reason: 0, error: Text::EMPTY },
                    );
                }
            }
        }
        self.record(events, at, self.event_type.clone(), &self.change);
        if events.bytes() > limits::EVENT_SNAPSHOT_BYTES_MAX {
            return outcome(EventResult::Full, &events.lanes[at]);
        }
        outcome(EventResult::Applied, &events.lanes[at])
    }

    /// Assigns the next seq to this event and records it as the most recent event of the lane at index `at`.
    fn record(&self, events: &mut MessageEvents, at: usize, event_type: Text, change: &LaneChange) {
        events.last_seq = events.last_seq.saturating_add(1);
        let lane = &mut events.lanes[at];
        (lane.seq, lane.event_id, lane.event_type) = (events.last_seq, self.event_id.clone(), event_type);
        (lane.visibility, lane.occurred_at) = (self.visibility.clone(), self.occurred_at);
        if let Some(snapshot) = self.snapshot(&lane.key) {
            (lane.snapshot, lane.has_unsaved_deltas) = (snapshot.clone(), false);
        }
        match change {
            LaneChange::End { status, reason, error } => {
                (lane.status, lane.end_reason, lane.error) = (*status, *reason, error.clone());
            }
            LaneChange::Finish => lane.status = LaneStatus::Closed,
            LaneChange::Open | LaneChange::RecordOnly | LaneChange::Snapshot => {}
        }
        // The cast is lossless, because `limits::EVENT_LANES_MAX` keeps the number of lanes below 256.
        events.applied.push(AppliedEvent { lane: at as u8, id: self.event_id.clone(), seq: events.last_seq });
        let excess = events.applied.len().saturating_sub(limits::EVENT_IDS_MAX);
        events.applied.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use crate::tables::events::*;
    use wukong_proto::events::text_snapshot;

    fn event(lane: &str, id: &str, change: LaneChange) -> AppendEvent {
        let (lane, event_id) = (lane.into(), id.into());
        AppendEvent { lane, event_id, event_type: "t".into(), change, ..AppendEvent::default() }
    }

    fn end(lane: &str, id: &str, text: Option<&str>) -> AppendEvent {
        let change = LaneChange::End { status: LaneStatus::Closed, reason: 2, error: Text::EMPTY };
        let snapshots = text.map(|t| (Text::from(lane), text_snapshot(t))).into_iter().collect();
        AppendEvent { snapshots, ..event(lane, id, change) }
    }

    /// Applies `e` as the slot does: `events` changes only if the result is `Applied`.
    fn apply(events: &mut MessageEvents, e: &AppendEvent) -> (EventResult, u64, LaneStatus) {
        let mut after = events.clone();
        let (result, lane) = e.reduce(&mut after);
        if result == EventResult::Applied {
            assert_eq!(MessageEvents::decode(&after.to_bytes()), Ok(after.clone()));
            *events = after;
        }
        (result, lane.seq, lane.status)
    }

    #[test]
    fn lanes_share_seq_counter_and_end_once() {
        let mut m = MessageEvents::default();
        assert_eq!(
            apply(&mut m, &event("a", "1", LaneChange::RecordOnly)),
            (EventResult::Applied, 1, LaneStatus::Unopened)
        );
        assert_eq!(apply(&mut m, &end("b", "1", None)), (EventResult::Applied, 2, LaneStatus::Closed));
        assert_eq!(
            apply(&mut m, &event("a", "2", LaneChange::RecordOnly)),
            (EventResult::Applied, 3, LaneStatus::Unopened)
        );
        assert_eq!(
            apply(&mut m, &event("a", "1", LaneChange::RecordOnly)),
            (EventResult::Unchanged, 1, LaneStatus::Unopened),
            "a duplicate of an event before the last one must be detected"
        );
        assert_eq!(
            apply(&mut m, &event("b", "9", LaneChange::Snapshot)),
            (EventResult::Unchanged, 2, LaneStatus::Closed)
        );
        assert_eq!(apply(&mut m, &event("b", "9", LaneChange::Open)), (EventResult::Unchanged, 2, LaneStatus::Closed));
        assert_eq!(m.last_seq, 3);
    }

    #[test]
    fn lane_with_lost_deltas_needs_snapshot_to_end() {
        let mut m = MessageEvents::default();
        assert_eq!(apply(&mut m, &event("a", "d", LaneChange::Open)), (EventResult::Applied, 0, LaneStatus::Open));
        assert_eq!(apply(&mut m, &event("a", "e", LaneChange::Open)).0, EventResult::DeltasLost);
        assert_eq!(apply(&mut m, &end("a", "f", None)).0, EventResult::DeltasLost);
        assert_eq!(apply(&mut m, &event(FINISH_LANE, "g", LaneChange::Finish)).0, EventResult::DeltasLost);
        let snapshot_event =
            AppendEvent { snapshots: vec![("a".into(), text_snapshot("x"))], ..event("a", "s", LaneChange::Snapshot) };
        assert_eq!(apply(&mut m, &snapshot_event), (EventResult::Applied, 1, LaneStatus::Open));
        assert_eq!(
            apply(&mut m, &event("a", "h", LaneChange::Open)),
            (EventResult::Applied, 1, LaneStatus::Open),
            "deltas must be accepted again after a snapshot"
        );
        assert_eq!(apply(&mut m, &end("a", "f", Some("xy"))), (EventResult::Applied, 2, LaneStatus::Closed));
        assert_eq!(m.lanes[0].snapshot, text_snapshot("xy"));
    }

    #[test]
    fn finish_event_closes_open_lanes() {
        let mut m = MessageEvents::default();
        apply(&mut m, &event("a", "1", LaneChange::Open));
        apply(&mut m, &end("b", "1", None));
        apply(&mut m, &event("c", "1", LaneChange::RecordOnly));
        let finish = AppendEvent {
            snapshots: vec![("a".into(), text_snapshot("x"))],
            ..event(FINISH_LANE, "f", LaneChange::Finish)
        };
        assert_eq!(apply(&mut m, &finish), (EventResult::Applied, 5, LaneStatus::Closed));
        let seqs: Vec<_> = m.lanes.iter().map(|l| (&*l.key, l.seq, l.status, l.has_unsaved_deltas)).collect();
        let closed = |key, seq| (key, seq, LaneStatus::Closed, false);
        assert_eq!(seqs, [closed("a", 3), closed("b", 1), closed("c", 4), closed(FINISH_LANE, 5)]);
        assert_eq!(apply(&mut m, &finish), (EventResult::Unchanged, 5, LaneStatus::Closed));
    }

    #[test]
    fn message_limits_lanes_snapshot_bytes_and_event_ids() {
        let mut m = MessageEvents::default();
        for i in 0..limits::EVENT_LANES_MAX {
            assert_eq!(
                apply(&mut m, &event(&alloc::format!("{i}"), "1", LaneChange::RecordOnly)).0,
                EventResult::Applied
            );
        }
        assert_eq!(apply(&mut m, &event("more", "1", LaneChange::RecordOnly)).0, EventResult::Full);
        let text = alloc::string::String::from_utf8(vec![b'x'; limits::EVENT_SNAPSHOT_BYTES_MAX])
            .expect("ASCII is valid UTF-8");
        assert_eq!(apply(&mut m, &end("0", "2", Some(&text))).0, EventResult::Full);
        assert_eq!(
            apply(&mut m, &event(FINISH_LANE, "f", LaneChange::Finish)).0,
            EventResult::Applied,
            "a message at its lane limit must still accept the finish event"
        );
        for i in 0..2 * limits::EVENT_IDS_MAX {
            apply(&mut m, &event("0", &alloc::format!("{i}"), LaneChange::RecordOnly));
        }
        assert!(m.applied.len() <= limits::EVENT_IDS_MAX);
    }
}
