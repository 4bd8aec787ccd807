//! Commands on the events of a message, in the slot of its channel (semantics 7.4), and on who sent it.
//!
//! What deltas add up to is in the memory of whoever leads the slot. A lane that has some is registered here before the first one is
//! answered; so a lane whose text went with its leader is not mistaken for one that never had any.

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

/// The lane of the event that ends a message; there is no other event in it.
pub const FINISH_LANE: &str = "__finish__";
/// What the end of a message is to each lane that was open.
const CLOSE_EVENT_TYPE: &str = "stream.close";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventCommand {
    /// 43: an event, or the first delta of a lane. 69: the same with an announcement.
    Append(Box<AppendEvent>),
    /// 68: events of this message may leave out who sent it. `channel` is named as the sender does.
    Register { channel: ChannelKey, client_msg_no: Text, session: StreamSession },
}

/// One event. Of a delta only its lane is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppendEvent {
    pub channel: ChannelKey,
    pub client_msg_no: Text,
    pub lane: Text,
    pub event_id: Text,
    pub event_type: Text,
    pub visibility: Text,
    pub occurred_at: i64,
    pub change: LaneChange,
    /// By lane, as JSON text: what takes the place of the stored ones.
    pub snapshots: Vec<(Text, Bytes)>,
    /// In the same entry, so that no lane ends without its receivers being owed that.
    pub hook_params: Option<StreamHookParams>,
    /// As in [`MessageEvents`].
    pub restricted_message_id: u64,
}

/// What an event does to its lane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LaneChange {
    /// Deltas begin, or begin again behind a snapshot.
    Open,
    /// It is the last event of the lane, and nothing else.
    #[default]
    RecordOnly,
    Snapshot,
    End {
        status: LaneStatus,
        reason: u8,
        error: Text,
    },
    /// Every lane that is open ends, and the message is complete.
    Finish,
}

/// What became of an event, and its lane then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventOutcome {
    pub result: EventResult,
    pub lane: Lane,
    /// Of all snapshots of the message.
    pub bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventResult {
    Applied,
    /// It was applied before, or its lane is over: nothing changed. The seq is that of the event, if it is known.
    Unchanged,
    /// What deltas of this lane added up to is not known any more: it takes a snapshot.
    DeltasLost,
    /// The message has as many lanes, or bytes, as it may have.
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
                assert!(e.snapshots.len() <= usize::from(u8::MAX), "more lanes than a command may hold");
                out.push(e.snapshots.len() as u8);
                for (lane, snapshot) in &e.snapshots {
                    put_text(out, lane);
                    put_bytes32(out, snapshot);
                }
                e.hook_params.iter().for_each(|hook_params| hook_params.put(out));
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

    /// The reducer of semantics 7.4.2 to 7.4.5. Unless the event is applied, what it leaves of `events` is for nobody.
    fn reduce(&self, events: &mut MessageEvents) -> (EventResult, Lane) {
        let outcome = |result, lane: &Lane| (result, lane.clone());
        let new = Lane { key: self.lane.clone(), ..Lane::default() };
        let finish = self.change == LaneChange::Finish;
        let at = match events.lanes.iter().position(|l| l.key == self.lane) {
            Some(at) => at,
            None if events.lanes.len() >= limits::EVENT_LANES_MAX + usize::from(finish) => {
                return outcome(EventResult::Full, &new);
            }
            None => {
                events.lanes.push(new);
                events.lanes.len() - 1
            }
        };
        let duplicate = events.applied.iter().find(|a| usize::from(a.lane) == at && a.id == self.event_id);
        if let Some(a) = duplicate.filter(|_| self.change != LaneChange::Open) {
            return (EventResult::Unchanged, Lane { seq: a.seq, ..events.lanes[at].clone() });
        }
        if events.lanes[at].status.is_terminal() {
            return outcome(EventResult::Unchanged, &events.lanes[at]);
        }
        let ends = |l: &Lane| match self.change {
            LaneChange::Finish => !l.status.is_terminal() && l.key != self.lane,
            LaneChange::End { .. } => l.key == self.lane,
            LaneChange::Open => l.key == self.lane,
            LaneChange::RecordOnly | LaneChange::Snapshot => false,
        };
        let lost = |l: &&Lane| ends(l) && l.has_unsaved_deltas && self.snapshot(&l.key).is_none();
        if let Some(lane) = events.lanes.iter().find(lost) {
            return outcome(EventResult::DeltasLost, lane);
        }
        if self.change == LaneChange::Open {
            let lane = &mut events.lanes[at];
            (lane.status, lane.has_unsaved_deltas) = (LaneStatus::Open, true);
            return outcome(EventResult::Applied, lane);
        }
        if finish {
            for other in 0..events.lanes.len() {
                if ends(&events.lanes[other]) {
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

    /// The event is the last one of a lane.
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
        // No lane is beyond the 255th.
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

    /// Applies it as the slot does: what is not applied leaves nothing.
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
            "not only the last"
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
            "and deltas may follow"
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
        let text = alloc::string::String::from_utf8(vec![b'x'; limits::EVENT_SNAPSHOT_BYTES_MAX]).expect("text");
        assert_eq!(apply(&mut m, &end("0", "2", Some(&text))).0, EventResult::Full);
        assert_eq!(
            apply(&mut m, &event(FINISH_LANE, "f", LaneChange::Finish)).0,
            EventResult::Applied,
            "it can always end"
        );
        for i in 0..2 * limits::EVENT_IDS_MAX {
            apply(&mut m, &event("0", &alloc::format!("{i}"), LaneChange::RecordOnly));
        }
        assert!(m.applied.len() <= limits::EVENT_IDS_MAX);
    }
}
