//! Commands on the events of a message, in the slot of its channel (semantics 7.4), and on who sent it.
//!
//! What deltas add up to is in the memory of whoever leads the slot. A lane that has some is registered here before the first one is
//! answered; so a lane whose text went with its leader is not mistaken for one that never had any.

use super::command::{Applied, Outcome, ReadRows};
use super::hooks::Announcement;
use crate::events::{AppliedEvent, Lane, MessageEvents, Status, StreamSession};
use crate::keys;
use crate::rows::{Damaged, Format, Row, get_channel, put_channel, put_long, put_text};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_base::limits;
use wukong_proto::Text;

/// The lane of the event that ends a message; there is no other event in it.
pub const FINISH: &str = "__finish__";
/// What the end of a message is to each lane that was open.
const CLOSED_BY_FINISH: &str = "stream.close";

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
    pub change: Change,
    /// By lane, as JSON text: what takes the place of the stored ones.
    pub snapshots: Vec<(Text, Bytes)>,
    /// In the same entry, so that no lane ends without its receivers being owed that.
    pub announcement: Option<Announcement>,
    /// As in [`MessageEvents`].
    pub only_of: u64,
}

/// What an event does to its lane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Change {
    /// Deltas begin, or begin again behind a snapshot.
    Begin,
    /// It is the last event of the lane, and nothing else.
    #[default]
    Note,
    Snapshot,
    End {
        status: Status,
        reason: u8,
        error: Text,
    },
    /// Every lane that is open ends, and the message is complete.
    Finish,
}

/// What became of an event, and its lane then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventOutcome {
    pub fate: Fate,
    pub lane: Lane,
    /// Of all snapshots of the message.
    pub bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    Applied,
    /// It was applied before, or its lane is over: nothing changed. The seq is that of the event, if it is known.
    Unchanged,
    /// What deltas of this lane added up to is not known any more: it takes a snapshot.
    Lost,
    /// The message has as many lanes, or bytes, as it may have.
    Full,
}

impl Change {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Begin => out.push(0),
            Self::Note => out.push(1),
            Self::Snapshot => out.push(2),
            Self::Finish => out.push(3),
            Self::End { status, reason, error } => {
                out.extend_from_slice(&[4 + *status as u8, *reason]);
                put_text(out, error);
            }
        }
    }

    fn get(r: &mut Row) -> Result<Self, Damaged> {
        let status = match r.u8()? {
            0 => return Ok(Self::Begin),
            1 => return Ok(Self::Note),
            2 => return Ok(Self::Snapshot),
            3 => return Ok(Self::Finish),
            6 => Status::Closed,
            7 => Status::Error,
            8 => Status::Cancelled,
            _ => return Err(Damaged),
        };
        Ok(Self::End { status, reason: r.u8()?, error: r.text()? })
    }
}

impl EventCommand {
    pub(super) const fn kind(&self) -> u16 {
        match self {
            Self::Append(e) if e.announcement.is_some() => 69,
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
                    put_long(out, snapshot);
                }
                e.announcement.iter().for_each(|announcement| announcement.put(out));
                if e.only_of != 0 {
                    out.extend_from_slice(&e.only_of.to_be_bytes());
                }
            }
            Self::Register { channel, client_msg_no, session } => {
                put_channel(channel, out);
                put_text(out, client_msg_no);
                session.body(out);
            }
        }
    }

    pub(super) fn get(kind: u16, r: &mut Row) -> Result<Self, Damaged> {
        Ok(match kind {
            43 | 69 => Self::Append(Box::new(AppendEvent {
                channel: get_channel(r)?,
                client_msg_no: r.text()?,
                lane: r.text()?,
                event_id: r.text()?,
                event_type: r.text()?,
                visibility: r.text()?,
                occurred_at: r.u64()? as i64,
                change: Change::get(r)?,
                snapshots: (0..r.u8()?).map(|_| Ok((r.text()?, r.long()?))).collect::<Result<_, Damaged>>()?,
                announcement: (kind == 69).then(|| Announcement::get(r)).transpose()?,
                only_of: r.optional(Row::u64)?,
            })),
            68 => {
                Self::Register { channel: get_channel(r)?, client_msg_no: r.text()?, session: StreamSession::parse(r)? }
            }
            _ => return Err(Damaged),
        })
    }

    pub(super) fn reads(&self, slot: SlotId) -> Vec<Bytes> {
        vec![match self {
            Self::Append(e) => keys::events(slot, &e.channel, &e.client_msg_no),
            Self::Register { channel, client_msg_no, .. } => keys::stream(slot, channel, client_msg_no),
        }]
    }

    pub(super) fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<Applied, Damaged> {
        let key = self.reads(slot).remove(0);
        let row = rows.first().and_then(Option::as_ref);
        match self {
            Self::Append(e) => {
                let mut events = row.map(MessageEvents::decode).transpose()?.unwrap_or_default();
                let before = events.last;
                let (fate, lane) = e.reduce(&mut events);
                if events.only_of == 0 {
                    events.only_of = e.only_of;
                }
                let outcome = EventOutcome { fate, lane, bytes: events.bytes() };
                let changed = outcome.fate == Fate::Applied;
                let announced =
                    e.announcement.as_ref().filter(|_| changed).map(|a| a.apply((slot, index), e, before, &events));
                let mut applied = announced.unwrap_or(Applied::done(Vec::new()));
                applied.written.extend(changed.then(|| (key, Some(events.to_bytes()))));
                Ok(Applied { outcome: Outcome::Event(Box::new(outcome)), ..applied })
            }
            Self::Register { session, .. } => {
                let first = row.and_then(|r| StreamSession::decode(r).ok());
                let session = first.map_or_else(|| session.clone(), |first| first.followed_by(session));
                Ok(Applied::done(vec![(key, Some(session.to_bytes()))]))
            }
        }
    }
}

impl AppendEvent {
    fn snapshot(&self, lane: &Text) -> Option<&Bytes> {
        self.snapshots.iter().find(|(key, _)| key == lane).map(|(_, snapshot)| snapshot)
    }

    /// The reducer of semantics 7.4.2 to 7.4.5. Unless the event is applied, what it leaves of `events` is for nobody.
    fn reduce(&self, events: &mut MessageEvents) -> (Fate, Lane) {
        let outcome = |fate, lane: &Lane| (fate, lane.clone());
        let new = Lane { key: self.lane.clone(), ..Lane::default() };
        let finish = self.change == Change::Finish;
        let at = match events.lanes.iter().position(|l| l.key == self.lane) {
            Some(at) => at,
            None if events.lanes.len() >= limits::EVENT_LANES_MAX + usize::from(finish) => {
                return outcome(Fate::Full, &new);
            }
            None => {
                events.lanes.push(new);
                events.lanes.len() - 1
            }
        };
        let repeated = events.applied.iter().find(|a| usize::from(a.lane) == at && a.id == self.event_id);
        if let Some(a) = repeated.filter(|_| self.change != Change::Begin) {
            return (Fate::Unchanged, Lane { seq: a.seq, ..events.lanes[at].clone() });
        }
        if events.lanes[at].status.is_terminal() {
            return outcome(Fate::Unchanged, &events.lanes[at]);
        }
        let ends = |l: &Lane| match self.change {
            Change::Finish => !l.status.is_terminal() && l.key != self.lane,
            Change::End { .. } => l.key == self.lane,
            Change::Begin => l.key == self.lane,
            Change::Note | Change::Snapshot => false,
        };
        let lost = |l: &&Lane| ends(l) && l.ahead && self.snapshot(&l.key).is_none();
        if let Some(lane) = events.lanes.iter().find(lost) {
            return outcome(Fate::Lost, lane);
        }
        if self.change == Change::Begin {
            let lane = &mut events.lanes[at];
            (lane.status, lane.ahead) = (Status::Open, true);
            return outcome(Fate::Applied, lane);
        }
        if finish {
            for other in 0..events.lanes.len() {
                if ends(&events.lanes[other]) {
                    let status = Status::Closed;
                    self.record(
                        events,
                        other,
                        CLOSED_BY_FINISH.into(),
                        &Change::End { status, reason: 0, error: Text::EMPTY },
                    );
                }
            }
        }
        self.record(events, at, self.event_type.clone(), &self.change);
        if events.bytes() > limits::EVENT_SNAPSHOTS_MAX {
            return outcome(Fate::Full, &events.lanes[at]);
        }
        outcome(Fate::Applied, &events.lanes[at])
    }

    /// The event is the last one of a lane.
    fn record(&self, events: &mut MessageEvents, at: usize, event_type: Text, change: &Change) {
        events.last = events.last.saturating_add(1);
        let lane = &mut events.lanes[at];
        (lane.seq, lane.event_id, lane.event_type) = (events.last, self.event_id.clone(), event_type);
        (lane.visibility, lane.occurred_at) = (self.visibility.clone(), self.occurred_at);
        if let Some(snapshot) = self.snapshot(&lane.key) {
            (lane.snapshot, lane.ahead) = (snapshot.clone(), false);
        }
        match change {
            Change::End { status, reason, error } => {
                (lane.status, lane.end_reason, lane.error) = (*status, *reason, error.clone());
            }
            Change::Finish => lane.status = Status::Closed,
            Change::Begin | Change::Note | Change::Snapshot => {}
        }
        // No lane is beyond the 255th.
        events.applied.push(AppliedEvent { lane: at as u8, id: self.event_id.clone(), seq: events.last });
        let old = events.applied.len().saturating_sub(limits::EVENT_IDS_MAX);
        events.applied.drain(..old);
    }
}

#[cfg(test)]
mod tests {
    use crate::tables::events::*;
    use wukong_proto::events::text_snapshot;

    fn event(lane: &str, id: &str, change: Change) -> AppendEvent {
        let (lane, event_id) = (lane.into(), id.into());
        AppendEvent { lane, event_id, event_type: "t".into(), change, ..AppendEvent::default() }
    }

    fn end(lane: &str, id: &str, text: Option<&str>) -> AppendEvent {
        let change = Change::End { status: Status::Closed, reason: 2, error: Text::EMPTY };
        let snapshots = text.map(|t| (Text::from(lane), text_snapshot(t))).into_iter().collect();
        AppendEvent { snapshots, ..event(lane, id, change) }
    }

    /// Applies it as the slot does: what is not applied leaves nothing.
    fn apply(events: &mut MessageEvents, e: &AppendEvent) -> (Fate, u64, Status) {
        let mut after = events.clone();
        let (fate, lane) = e.reduce(&mut after);
        if fate == Fate::Applied {
            assert_eq!(MessageEvents::decode(&after.to_bytes()), Ok(after.clone()));
            *events = after;
        }
        (fate, lane.seq, lane.status)
    }

    #[test]
    fn lanes_share_a_counter_and_end_once() {
        let mut m = MessageEvents::default();
        assert_eq!(apply(&mut m, &event("a", "1", Change::Note)), (Fate::Applied, 1, Status::Told));
        assert_eq!(apply(&mut m, &end("b", "1", None)), (Fate::Applied, 2, Status::Closed));
        assert_eq!(apply(&mut m, &event("a", "2", Change::Note)), (Fate::Applied, 3, Status::Told));
        assert_eq!(
            apply(&mut m, &event("a", "1", Change::Note)),
            (Fate::Unchanged, 1, Status::Told),
            "not only the last"
        );
        assert_eq!(apply(&mut m, &event("b", "9", Change::Snapshot)), (Fate::Unchanged, 2, Status::Closed));
        assert_eq!(apply(&mut m, &event("b", "9", Change::Begin)), (Fate::Unchanged, 2, Status::Closed));
        assert_eq!(m.last, 3);
    }

    #[test]
    fn a_lane_whose_text_is_lost_takes_a_snapshot_to_end() {
        let mut m = MessageEvents::default();
        assert_eq!(apply(&mut m, &event("a", "d", Change::Begin)), (Fate::Applied, 0, Status::Open));
        assert_eq!(apply(&mut m, &event("a", "e", Change::Begin)).0, Fate::Lost);
        assert_eq!(apply(&mut m, &end("a", "f", None)).0, Fate::Lost);
        assert_eq!(apply(&mut m, &event(FINISH, "g", Change::Finish)).0, Fate::Lost);
        let whole =
            AppendEvent { snapshots: vec![("a".into(), text_snapshot("x"))], ..event("a", "s", Change::Snapshot) };
        assert_eq!(apply(&mut m, &whole), (Fate::Applied, 1, Status::Open));
        assert_eq!(
            apply(&mut m, &event("a", "h", Change::Begin)),
            (Fate::Applied, 1, Status::Open),
            "and deltas may follow"
        );
        assert_eq!(apply(&mut m, &end("a", "f", Some("xy"))), (Fate::Applied, 2, Status::Closed));
        assert_eq!(m.lanes[0].snapshot, text_snapshot("xy"));
    }

    #[test]
    fn the_end_of_a_message_ends_its_lanes() {
        let mut m = MessageEvents::default();
        apply(&mut m, &event("a", "1", Change::Begin));
        apply(&mut m, &end("b", "1", None));
        apply(&mut m, &event("c", "1", Change::Note));
        let finish =
            AppendEvent { snapshots: vec![("a".into(), text_snapshot("x"))], ..event(FINISH, "f", Change::Finish) };
        assert_eq!(apply(&mut m, &finish), (Fate::Applied, 5, Status::Closed));
        let seqs: Vec<_> = m.lanes.iter().map(|l| (&*l.key, l.seq, l.status, l.ahead)).collect();
        let closed = |key, seq| (key, seq, Status::Closed, false);
        assert_eq!(seqs, [closed("a", 3), closed("b", 1), closed("c", 4), closed(FINISH, 5)]);
        assert_eq!(apply(&mut m, &finish), (Fate::Unchanged, 5, Status::Closed));
    }

    #[test]
    fn a_message_has_room_for_so_much() {
        let mut m = MessageEvents::default();
        for i in 0..limits::EVENT_LANES_MAX {
            assert_eq!(apply(&mut m, &event(&alloc::format!("{i}"), "1", Change::Note)).0, Fate::Applied);
        }
        assert_eq!(apply(&mut m, &event("more", "1", Change::Note)).0, Fate::Full);
        let text = alloc::string::String::from_utf8(vec![b'x'; limits::EVENT_SNAPSHOTS_MAX]).expect("text");
        assert_eq!(apply(&mut m, &end("0", "2", Some(&text))).0, Fate::Full);
        assert_eq!(apply(&mut m, &event(FINISH, "f", Change::Finish)).0, Fate::Applied, "it can always end");
        for i in 0..2 * limits::EVENT_IDS_MAX {
            apply(&mut m, &event("0", &alloc::format!("{i}"), Change::Note));
        }
        assert!(m.applied.len() <= limits::EVENT_IDS_MAX);
    }
}
