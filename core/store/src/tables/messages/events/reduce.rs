//! Applies one event to the lanes of its message (semantics 7.4.2 to 7.4.5).

use super::{AppendEvent, EventResult, LaneChange, LaneContent};
use crate::events::{AppliedEvent, Lane, LaneStatus, MessageEvents, delta_id, is_private};
use crate::limits;
use alloc::vec::Vec;
use wukong_proto::Text;

/// When a finish event closes a lane, it records this event type in that lane.
const CLOSE_EVENT_TYPE: &str = "stream.close";

impl AppendEvent {
    fn content(&self, lane: &Text) -> Option<&LaneContent> {
        self.snapshots.iter().find(|content| content.lane == *lane)
    }

    /// Applies the event to `events`, and returns the result and the event's lane.
    ///
    /// Unless the result is `Applied`, `events` may be partially modified and must not be stored.
    pub(super) fn reduce(&self, events: &mut MessageEvents) -> (EventResult, Lane) {
        if self.change == LaneChange::Save {
            let result = if events.lanes.is_empty() { EventResult::Unchanged } else { EventResult::Applied };
            events.lanes.iter_mut().filter(|lane| !lane.status.is_terminal()).for_each(|lane| self.store_content(lane));
            return (result, Lane::default());
        }
        let Some(at) = self.find_or_add_lane(events) else {
            return (EventResult::Full, Lane { key: self.lane.clone(), ..Lane::default() });
        };
        let lane = &events.lanes[at];
        let original_seq = if self.change == LaneChange::Open {
            lane.delta_ids.contains(&delta_id(&self.event_id)).then_some(lane.seq)
        } else {
            events.applied.iter().find(|a| usize::from(a.lane) == at && a.id == self.event_id).map(|a| a.seq)
        };
        if original_seq.is_some() || lane.status.is_terminal() {
            return (EventResult::Unchanged, Lane { seq: original_seq.unwrap_or(lane.seq), ..lane.clone() });
        }
        for lane in events.lanes.iter_mut().filter(|lane| self.has_lost_deltas(lane)) {
            lane.incomplete = true;
            lane.has_unsaved_deltas = false;
        }
        match self.change {
            LaneChange::Open => self.open(&mut events.lanes[at]),
            LaneChange::Finish => self.finish(events, at),
            _ => self.record(events, at, self.event_type.clone(), &self.change),
        }
        let is_full = events.bytes() > limits::EVENT_SNAPSHOT_BYTES_MAX;
        (if is_full { EventResult::Full } else { EventResult::Applied }, events.lanes[at].clone())
    }

    /// Returns the index of the event's lane, or `None` if the lane is new and the message has too many lanes.
    fn find_or_add_lane(&self, events: &mut MessageEvents) -> Option<usize> {
        // The reserved lane of the finish event does not count toward the limit.
        let lanes_max = limits::EVENT_LANES_MAX + usize::from(self.change == LaneChange::Finish);
        let at = events.lanes.iter().position(|lane| lane.key == self.lane);
        if at.is_none() && events.lanes.len() < lanes_max {
            events.lanes.push(Lane { key: self.lane.clone(), ..Lane::default() });
            return Some(events.lanes.len() - 1);
        }
        at
    }

    /// Returns `true` if the event shows that the unsaved deltas of `lane` are lost. A command that opens or ends a
    /// lane includes the leader's buffered text of that lane, so without such content the leader has none.
    fn has_lost_deltas(&self, lane: &Lane) -> bool {
        let opens_or_ends = match self.change {
            LaneChange::Finish => !lane.status.is_terminal(),
            LaneChange::End { .. } | LaneChange::Open => lane.key == self.lane,
            LaneChange::RecordOnly | LaneChange::Snapshot | LaneChange::Save => false,
        };
        opens_or_ends && lane.has_unsaved_deltas && self.content(&lane.key).is_none()
    }

    /// Stores the command's content for `lane`, if there is any.
    fn store_content(&self, lane: &mut Lane) {
        let Some(content) = self.content(&lane.key) else { return };
        lane.snapshot = content.snapshot.clone();
        lane.has_unsaved_deltas = false;
        lane.incomplete &= !content.from_producer;
        if !content.delta_ids.is_empty() {
            lane.delta_ids.clone_from(&content.delta_ids);
        }
    }

    fn open(&self, lane: &mut Lane) {
        self.store_content(lane);
        lane.status = LaneStatus::Open;
        lane.has_unsaved_deltas = true;
        if is_private(&self.visibility) && !lane.is_private() {
            lane.visibility = self.visibility.clone();
        }
    }

    /// Closes every lane that has not ended, and then the lane of the finish event, which has the index `at`.
    fn finish(&self, events: &mut MessageEvents, at: usize) {
        let close = LaneChange::End { status: LaneStatus::Closed, reason: 0, error: Text::EMPTY };
        for other in (0..events.lanes.len()).filter(|other| *other != at) {
            if !events.lanes[other].status.is_terminal() {
                self.record(events, other, CLOSE_EVENT_TYPE.into(), &close);
            }
        }
        self.record(events, at, self.event_type.clone(), &self.change);
        events.lanes[at].incomplete = events.lanes.iter().any(|lane| lane.incomplete && !lane.is_private());
    }

    /// Assigns the next seq to this event and records it as the most recent event of the lane at index `at`.
    fn record(&self, events: &mut MessageEvents, at: usize, event_type: Text, change: &LaneChange) {
        events.last_seq = events.last_seq.saturating_add(1);
        let lane = &mut events.lanes[at];
        lane.seq = events.last_seq;
        lane.event_id = self.event_id.clone();
        lane.event_type = event_type;
        lane.occurred_at = self.occurred_at;
        if lane.key == self.lane && !lane.is_private() {
            lane.visibility = self.visibility.clone();
        }
        self.store_content(lane);
        match change {
            LaneChange::End { status, reason, error } => {
                lane.status = *status;
                lane.end_reason = *reason;
                lane.error = error.clone();
                lane.delta_ids = Vec::new();
            }
            LaneChange::Finish => lane.status = LaneStatus::Closed,
            LaneChange::Open | LaneChange::RecordOnly | LaneChange::Snapshot | LaneChange::Save => {}
        }
        // The cast is lossless, because `limits::EVENT_LANES_MAX` keeps the number of lanes below 256.
        events.applied.push(AppliedEvent { lane: at as u8, id: self.event_id.clone(), seq: events.last_seq });
        let excess = events.applied.len().saturating_sub(limits::EVENT_IDS_MAX);
        events.applied.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::RowFormat;
    use crate::tables::messages::events::FINISH_LANE;
    use alloc::vec;
    use wukong_proto::events::text_snapshot;

    fn event(lane: &str, id: &str, change: LaneChange) -> AppendEvent {
        let (lane, event_id) = (lane.into(), id.into());
        AppendEvent { lane, event_id, event_type: "t".into(), change, ..AppendEvent::default() }
    }

    /// Returns text that the leader accumulated from deltas.
    fn buffered(lane: &str, text: &str) -> LaneContent {
        LaneContent { lane: lane.into(), snapshot: text_snapshot(text), ..LaneContent::default() }
    }

    fn end(lane: &str, id: &str, text: Option<&str>) -> AppendEvent {
        let change = LaneChange::End { status: LaneStatus::Closed, reason: 2, error: Text::EMPTY };
        let snapshots = text.map(|t| buffered(lane, t)).into_iter().collect();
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
    fn lost_deltas_mark_lane_until_producer_sends_snapshot() {
        let mut opened = MessageEvents::default();
        apply(&mut opened, &event("a", "d", LaneChange::Open));
        let after = |events: &[AppendEvent]| {
            let mut m = opened.clone();
            events.iter().for_each(|e| assert_eq!(apply(&mut m, e).0, EventResult::Applied));
            m.lanes.iter().map(|lane| lane.incomplete).collect::<Vec<_>>()
        };
        let reopen = event("a", "e", LaneChange::Open);
        let save = AppendEvent { snapshots: vec![buffered("a", "x")], ..event("", "", LaneChange::Save) };
        let whole = LaneContent { from_producer: true, ..buffered("a", "xy") };
        let snapshot = AppendEvent { snapshots: vec![whole], ..event("a", "s", LaneChange::Snapshot) };
        assert_eq!(after(&[end("a", "f", Some("x"))]), [false]);
        assert_eq!(after(&[save.clone(), reopen.clone(), end("a", "f", Some("xy"))]), [false]);
        assert_eq!(after(&[end("a", "f", None)]), [true]);
        assert_eq!(after(&[event(FINISH_LANE, "f", LaneChange::Finish)]), [true, true]);
        assert_eq!(after(&[reopen.clone(), save, end("a", "f", Some("y"))]), [true]);
        assert_eq!(after(&[reopen, snapshot, end("a", "f", None)]), [false]);
    }

    #[test]
    fn finish_event_closes_open_lanes() {
        let mut m = MessageEvents::default();
        apply(&mut m, &event("a", "1", LaneChange::Open));
        apply(&mut m, &end("b", "1", None));
        apply(&mut m, &event("c", "1", LaneChange::RecordOnly));
        let finish = AppendEvent { snapshots: vec![buffered("a", "x")], ..event(FINISH_LANE, "f", LaneChange::Finish) };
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
