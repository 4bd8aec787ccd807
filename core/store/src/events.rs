//! Rows of message events (semantics 7): of a message what became of its lanes, and who sent it.

use super::lists::{get_uids, put_uids};
use super::rows::{CorruptRow, RowFormat, RowReader, put_bytes32, put_text, put_u64};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_proto::Text;

/// Where a lane is. Numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum LaneStatus {
    /// It was only ever told of, by snapshots or by events of the application's own.
    #[default]
    Unopened,
    Open,
    Closed,
    Error,
    Cancelled,
}

impl LaneStatus {
    pub(super) const ALL: [Self; 5] = [Self::Unopened, Self::Open, Self::Closed, Self::Error, Self::Cancelled];

    /// Nothing changes it any more.
    #[must_use]
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Closed | Self::Error | Self::Cancelled)
    }

    /// As http-api 5 writes it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unopened => "",
            Self::Open => "open",
            Self::Closed => "closed",
            Self::Error => "error",
            Self::Cancelled => "cancelled",
        }
    }
}

/// A lane, as its last event left it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lane {
    pub key: Text,
    pub status: LaneStatus,
    /// Deltas were accepted since `snapshot` was written: what they add up to is in the memory of the slot's leader only.
    pub has_unsaved_deltas: bool,
    /// Seq of its last event; 0: there were only deltas.
    pub seq: u64,
    pub event_id: Text,
    pub event_type: Text,
    pub visibility: Text,
    /// ms, as the producer says, or when it was proposed.
    pub occurred_at: i64,
    pub end_reason: u8,
    pub error: Text,
    /// JSON text; empty: there is none.
    pub snapshot: Bytes,
}

/// An event that was applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedEvent {
    /// Place of its lane.
    pub lane: u8,
    pub id: Text,
    pub seq: u64,
}

/// What became of the lanes of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageEvents {
    /// Seq of the last event; lanes share the counter.
    pub last_seq: u64,
    /// In the order in which they began.
    pub lanes: Vec<Lane>,
    /// The last ones, oldest first: repeated, they change nothing.
    pub applied: Vec<AppliedEvent>,
    /// The id of their message if that has an audience, else 0. Anybody can send another one under its number, and is not shown these.
    pub restricted_message_id: u64,
}

impl MessageEvents {
    /// Whether they may be shown with this message, which has their number.
    #[must_use]
    pub const fn belong_to(&self, message_id: i64) -> bool {
        self.restricted_message_id == 0 || self.restricted_message_id == message_id as u64
    }

    #[must_use]
    pub fn lane(&self, key: &str) -> Option<&Lane> {
        self.lanes.iter().find(|l| *l.key == *key)
    }

    /// Bytes of the snapshots.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.lanes.iter().map(|l| l.snapshot.len()).sum()
    }
}

impl RowFormat for MessageEvents {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        assert!(self.lanes.len() <= usize::from(u8::MAX), "more lanes than a row may hold");
        put_u64(self.last_seq, out);
        out.push(self.lanes.len() as u8);
        for l in &self.lanes {
            put_text(out, &l.key);
            out.extend_from_slice(&[l.status as u8, u8::from(l.has_unsaved_deltas)]);
            put_u64(l.seq, out);
            for text in [&l.event_id, &l.event_type, &l.visibility] {
                put_text(out, text);
            }
            out.extend_from_slice(&l.occurred_at.to_be_bytes());
            out.push(l.end_reason);
            put_text(out, &l.error);
            put_bytes32(out, &l.snapshot);
        }
        out.extend_from_slice(&(self.applied.len() as u16).to_be_bytes());
        for a in &self.applied {
            out.push(a.lane);
            put_text(out, &a.id);
            put_u64(a.seq, out);
        }
        if self.restricted_message_id != 0 {
            put_u64(self.restricted_message_id, out);
        }
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let last_seq = r.u64()?;
        let lane = |r: &mut RowReader| {
            Ok(Lane {
                key: r.text()?,
                status: LaneStatus::ALL.get(usize::from(r.u8()?)).copied().ok_or(CorruptRow)?,
                has_unsaved_deltas: r.flag()?,
                seq: r.u64()?,
                event_id: r.text()?,
                event_type: r.text()?,
                visibility: r.text()?,
                occurred_at: r.u64()? as i64,
                end_reason: r.u8()?,
                error: r.text()?,
                snapshot: r.bytes32()?,
            })
        };
        let lanes: Vec<Lane> = (0..r.u8()?).map(|_| lane(r)).collect::<Result<_, _>>()?;
        let applied = |r: &mut RowReader| {
            let lane = r.u8()?;
            let known = usize::from(lane) < lanes.len();
            if known { Ok(AppliedEvent { lane, id: r.text()?, seq: r.u64()? }) } else { Err(CorruptRow) }
        };
        let applied = (0..r.u16()?).map(|_| applied(r)).collect::<Result<_, _>>()?;
        Ok(Self { last_seq, lanes, applied, restricted_message_id: r.optional(RowReader::u64)? })
    }
}

/// Who sent a message that events follow. The key names the channel as they do, so that they are found by whoever does not name them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSession {
    pub from_uid: Text,
    pub message_id: i64,
    /// Who is told of its events beside its sender, sorted. Empty: everybody in the channel.
    pub audience: Vec<Text>,
    pub required_match: RequiredMatch,
}

/// What tells the events of a message from those of a later one that has its number and other readers. Numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum RequiredMatch {
    /// There is no such message.
    #[default]
    Nothing,
    SenderOrId,
    /// Both are of one sender.
    Id,
}

impl RequiredMatch {
    fn get(r: &mut RowReader) -> Result<Self, CorruptRow> {
        [Self::Nothing, Self::SenderOrId, Self::Id].get(usize::from(r.u8()?)).copied().ok_or(CorruptRow)
    }
}

/// The answer to an event that could reach the readers of another message.
pub const CLIENT_MSG_NO_IN_USE: Refusal = Refusal::invalid(
    "with subscribers, only the first message of a client_msg_no takes events: \
     name its from_uid and message_id, or send yours again with a client_msg_no of its own",
);

impl StreamSession {
    /// No message with an audience has its number.
    fn is_public(&self) -> bool {
        self.audience.is_empty() && self.required_match == RequiredMatch::Nothing
    }

    /// The session once `later` was sent under its number. Lanes go by the number, so where readers differ the first message keeps them.
    pub(crate) fn merge(self, later: &Self) -> Self {
        if self.is_public() && later.is_public() {
            return later.clone();
        }
        let required_match = if later.from_uid != self.from_uid {
            RequiredMatch::SenderOrId
        } else if later.message_id != self.message_id && later.audience != self.audience {
            RequiredMatch::Id
        } else {
            RequiredMatch::Nothing
        };
        Self { required_match: required_match.max(self.required_match), ..self }
    }

    /// Whether an event that says this of its message may be added. Empty and 0 say nothing.
    pub fn accepts_event(&self, from_uid: &Text, message_id: i64) -> bool {
        let (by_sender, by_id) = (*from_uid == self.from_uid, message_id == self.message_id);
        let is_match = match self.required_match {
            RequiredMatch::Nothing => true,
            RequiredMatch::SenderOrId => by_sender || by_id,
            RequiredMatch::Id => by_id,
        };
        self.is_public() || (is_match && (by_sender || from_uid.is_empty()))
    }
}

impl RowFormat for StreamSession {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_text(out, &self.from_uid);
        out.extend_from_slice(&self.message_id.to_be_bytes());
        if !self.is_public() {
            put_uids(&self.audience, out);
            out.push(self.required_match as u8);
        }
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let (from_uid, message_id) = (r.text()?, r.u64()? as i64);
        let (audience, required_match) = r.optional(|r| Ok((get_uids(r)?, RequiredMatch::get(r)?)))?;
        Ok(Self { from_uid, message_id, audience, required_match })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_rows_round_trip() {
        let lane = Lane {
            key: "main".into(),
            status: LaneStatus::Error,
            seq: 3,
            event_id: "e".into(),
            occurred_at: -5,
            end_reason: 7,
            error: "why".into(),
            snapshot: Bytes::from_static(b"{}"),
            ..Lane::default()
        };
        let applied = alloc::vec![AppliedEvent { lane: 0, id: "e".into(), seq: 3 }];
        let events = MessageEvents { last_seq: 3, lanes: alloc::vec![lane], applied, restricted_message_id: 7 };
        assert_eq!(MessageEvents::decode(&events.to_bytes()), Ok(events.clone()));
        let without_lanes = MessageEvents { lanes: Vec::new(), ..events };
        assert_eq!(MessageEvents::decode(&without_lanes.to_bytes()), Err(CorruptRow));
        let session = StreamSession {
            from_uid: "bot".into(),
            message_id: -1,
            audience: alloc::vec!["a".into()],
            required_match: RequiredMatch::Id,
        };
        assert_eq!(StreamSession::decode(&session.to_bytes()), Ok(session));
    }
}
