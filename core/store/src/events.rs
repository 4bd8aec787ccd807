//! Rows for message events (semantics 7).
//!
//! An event updates a message after the message was sent, for example by streaming text into it. The client or backend
//! that sends the events is the *producer*. The events of a message are grouped into *lanes* by their `event_key`. A
//! *delta* event appends to the content of a lane, and a *snapshot* event replaces the content. Deltas are not stored
//! as separate events. Each stored event gets a seq, which counts the stored events of its message and is unrelated to
//! message seqs.
//!
//! [`MessageEvents`] stores the state of each lane, and [`StreamSession`] stores the sender of the message. Both rows
//! are keyed by `client_msg_no`, the id that the sender gave the message. Two messages can have the same
//! `client_msg_no`. If one of them has an *audience* (a restricted set of viewers), its events must not reach the
//! viewers of the other. Both rows have fields that prevent this.

use super::lists::{get_uids, put_uids};
use super::rows::{CorruptRow, RowFormat, RowReader, put_bytes32, put_text, put_u64};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_proto::Text;

/// The status of a lane. The discriminants are stored on disk and must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum LaneStatus {
    /// The lane has received only snapshots or application-defined events, and no delta.
    #[default]
    Unopened,
    /// The lane has received a delta and has not ended.
    Open,
    /// The lane ended normally.
    Closed,
    /// The lane ended with an error.
    Error,
    /// The producer cancelled the lane.
    Cancelled,
}

impl LaneStatus {
    pub(super) const ALL: [Self; 5] = [Self::Unopened, Self::Open, Self::Closed, Self::Error, Self::Cancelled];

    /// Returns `true` if the lane has ended, so that no event can change it.
    #[must_use]
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Closed | Self::Error | Self::Cancelled)
    }

    /// Returns the name of the status in the HTTP API (http-api 5).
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

/// The state of a lane after its most recent event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lane {
    /// The `event_key` that identifies the lane within its message.
    pub key: Text,
    /// Whether the lane is open, or how it ended.
    pub status: LaneStatus,
    /// Whether deltas were accepted after `snapshot` was written. The content of those deltas exists only in the
    /// slot leader's memory.
    pub has_unsaved_deltas: bool,
    /// The seq of the last stored event, or 0 if the lane has received only deltas.
    pub seq: u64,
    /// The producer's id of the last stored event.
    pub event_id: Text,
    /// The type of the last stored event, such as `stream.close`.
    pub event_type: Text,
    /// The `visibility` field of the last stored event.
    pub visibility: Text,
    /// The time of the last stored event in Unix milliseconds. If the producer gave no time, this is the time when the
    /// server accepted the event.
    pub occurred_at: i64,
    /// The reason code of the event that ended the lane. 0 if the lane has not ended.
    pub end_reason: u8,
    /// The error message of the event that ended the lane. Empty if there is none.
    pub error: Text,
    /// The stored content of the lane as JSON text. Empty if there is no snapshot.
    pub snapshot: Bytes,
}

/// A recently applied event, stored to detect duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedEvent {
    /// The index of the event's lane in [`MessageEvents::lanes`].
    pub lane: u8,
    /// The producer's `event_id`.
    pub id: Text,
    /// The seq that was assigned to the event.
    pub seq: u64,
}

/// The state of all lanes of one message. The row is keyed by channel and `client_msg_no`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageEvents {
    /// The seq of the last event. All lanes share this counter.
    pub last_seq: u64,
    /// The lanes, in creation order.
    pub lanes: Vec<Lane>,
    /// The most recently applied events, oldest first. A duplicate of one of these events has no effect.
    pub applied: Vec<AppliedEvent>,
    /// The id of the message if it has an audience, otherwise 0.
    ///
    /// Any user can send another message with the same `client_msg_no`. This id prevents the events from being shown
    /// with that other message.
    pub restricted_message_id: u64,
}

impl MessageEvents {
    /// Returns `true` if these events may be shown with the message `message_id`, which has the same `client_msg_no`.
    #[must_use]
    pub const fn may_be_shown_with(&self, message_id: i64) -> bool {
        self.restricted_message_id == 0 || self.restricted_message_id == message_id as u64
    }

    /// Returns the lane with the given `event_key`, if it exists.
    #[must_use]
    pub fn lane(&self, key: &str) -> Option<&Lane> {
        self.lanes.iter().find(|l| *l.key == *key)
    }

    /// Returns the total size of the snapshots of all lanes in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.lanes.iter().map(|l| l.snapshot.len()).sum()
    }
}

impl RowFormat for MessageEvents {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        assert!(self.lanes.len() <= usize::from(u8::MAX), "too many lanes for one row (maximum 255)");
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
        // The field is omitted when it is 0. See `RowReader::optional`.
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

/// The sender and the id of a message that can receive events.
///
/// The row's key contains the channel id as the sender wrote it. For a person channel (a chat between two users), that
/// id is the recipient's uid, and does not include the sender's uid. An event request that omits `from_uid` can
/// therefore still find the row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSession {
    /// The uid of the sender of the message.
    pub from_uid: Text,
    /// The id of the message that the events belong to.
    pub message_id: i64,
    /// The users, besides the sender, who receive the events, sorted. Empty means all channel members.
    pub audience: Vec<Text>,
    /// The fields that an event must specify to identify this message.
    pub required_match: RequiredMatch,
}

/// The fields that an event must specify to identify its message.
///
/// These fields are needed when there is a *conflicting* message: a later message that has the same `client_msg_no` but
/// may have different viewers. The discriminants are stored on disk and must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum RequiredMatch {
    /// There is no conflicting message, so the event needs no further fields.
    #[default]
    Nothing,
    /// Another user sent the conflicting message. The event must specify `from_uid` or `message_id`.
    SenderOrId,
    /// Both messages have the same sender. The event must specify `message_id`.
    Id,
}

impl RequiredMatch {
    fn get(r: &mut RowReader) -> Result<Self, CorruptRow> {
        [Self::Nothing, Self::SenderOrId, Self::Id].get(usize::from(r.u8()?)).copied().ok_or(CorruptRow)
    }
}

/// The error for an event that could reach the viewers of another message with the same `client_msg_no`.
pub const CLIENT_MSG_NO_IN_USE: Refusal = Refusal::invalid(
    "with subscribers, only the first message with a given client_msg_no accepts events: \
     specify its from_uid and message_id, or resend your message with a unique client_msg_no",
);

impl StreamSession {
    /// Returns `true` if no message with this `client_msg_no` has an audience.
    fn is_public(&self) -> bool {
        self.audience.is_empty() && self.required_match == RequiredMatch::Nothing
    }

    /// Returns the session to store after another message, described by `later`, was sent with the same
    /// `client_msg_no`.
    ///
    /// `later` replaces this session if neither message has an audience. Otherwise the first message keeps the session,
    /// so that the viewers of the later message cannot see its lanes. Events may then have to specify more fields (see
    /// [`RequiredMatch`]).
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

    /// Returns `true` if an event with this `from_uid` and `message_id` may be added to the message.
    ///
    /// An empty `from_uid` or a `message_id` of 0 means that the event does not specify that field.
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
