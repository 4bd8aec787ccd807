//! Rows for message events (semantics 7).
//!
//! An event updates a message after the message was sent, for example by streaming text into it. The client or backend
//! that sends the events is the *producer*. The events of a message are grouped into *lanes* by their `event_key`. A
//! *delta* event appends to the content of a lane, and a *snapshot* event replaces the content. Deltas are not stored
//! as separate events. Each stored event gets a seq, which counts the stored events of its message and is unrelated to
//! message seqs.
//!
//! [`MessageEvents`] stores the state of each lane of one message, under the message's channel and seq.

use crate::rows::codec::{enumeration, message, row};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_proto::Text;

/// A row or a command with more lanes, or with more delta ids in a lane, is corrupt.
pub(crate) const STORED_COUNT_MAX: usize = u8::MAX as usize;

/// The status of a lane.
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

enumeration!(LaneStatus { 0 Unopened, 1 Open, 2 Closed, 3 Error, 4 Cancelled });

impl LaneStatus {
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
    /// Whether accepted deltas were lost in a crash, so that the content lacks a part. Only a snapshot from the
    /// producer clears the flag. In the lane of the finish event: whether any public lane was incomplete.
    pub incomplete: bool,
    /// The seq of the last stored event, or 0 if the lane has received only deltas.
    pub seq: u64,
    /// The producer's id of the last stored event.
    pub event_id: Text,
    /// The type of the last stored event, such as `stream.close`.
    pub event_type: Text,
    /// The `visibility` field of the last stored event, or of the event that made the lane private. A private lane
    /// stays private.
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
    /// The [hashes](delta_id) of the ids of the last deltas before `snapshot` was written, oldest first. They are used
    /// to detect duplicates. Empty once the lane has ended.
    pub delta_ids: Vec<u64>,
}

message!(Lane {
    1 key, 2 status, 3 has_unsaved_deltas, 4 incomplete, 5 seq, 6 event_id, 7 event_type, 8 visibility, 9 occurred_at,
    10 end_reason, 11 error, 12 snapshot, 13 delta_ids,
} if |lane| lane.delta_ids.len() <= STORED_COUNT_MAX);

impl Lane {
    /// Returns `true` if only the backend may see the lane.
    #[must_use]
    pub fn is_private(&self) -> bool {
        is_private(&self.visibility)
    }
}

/// Returns `true` if an event with this `visibility` field must be hidden from the members of the channel.
#[must_use]
pub fn is_private(visibility: &str) -> bool {
    ["private", "restricted"].iter().any(|name| visibility.trim().eq_ignore_ascii_case(name))
}

/// Returns the value that represents the `event_id` of a delta in [`Lane::delta_ids`].
#[must_use]
pub fn delta_id(event_id: &str) -> u64 {
    super::record::payload_hash(event_id.as_bytes())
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

message!(AppliedEvent { 1 lane, 2 id, 3 seq });

/// The state of all lanes of one message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageEvents {
    /// The seq of the last event. All lanes share this counter.
    pub last_seq: u64,
    /// The lanes, in creation order.
    pub lanes: Vec<Lane>,
    /// The most recently applied events, oldest first. A duplicate of one of these events has no effect.
    pub applied: Vec<AppliedEvent>,
    /// The id of the message.
    pub message_id: u64,
    /// The generation of the message's channel log.
    pub generation: u64,
    /// The uid of the sender of the message.
    pub from_uid: Text,
}

row!(MessageEvents { 1 last_seq, 2 lanes, 3 applied, 4 message_id, 5 generation, 6 from_uid } if Self::is_valid);

impl MessageEvents {
    fn is_valid(&self) -> bool {
        self.lanes.len() <= STORED_COUNT_MAX && self.applied.iter().all(|a| usize::from(a.lane) < self.lanes.len())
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

/// The sender of a stream message in a person or agent channel.
///
/// The stored id of such a channel contains the sender's uid, so an event without `from_uid` does not name its channel.
/// The key of this row contains the channel id as the sender wrote it, and the row supplies the missing uid. The row
/// only locates the channel. The message itself determines who receives the event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSession {
    /// The uid of the sender of the message.
    pub from_uid: Text,
    /// The id of the message.
    pub message_id: i64,
    /// Whether another user sent a message with the same `client_msg_no`. An event must then specify `from_uid` or
    /// `message_id`.
    pub is_ambiguous: bool,
}

row!(StreamSession { 1 from_uid, 2 message_id, 3 is_ambiguous });

impl StreamSession {
    /// Returns the session to store after another message, described by `later`, was sent with the same
    /// `client_msg_no` to the same channel id.
    pub(crate) fn merge(self, later: &Self) -> Self {
        if later.from_uid == self.from_uid {
            Self { is_ambiguous: self.is_ambiguous, ..later.clone() }
        } else {
            Self { is_ambiguous: true, ..self }
        }
    }

    /// Returns `true` if an event without `from_uid` can only refer to a message of this session's sender.
    /// `message_id` is 0 if the event does not specify it.
    #[must_use]
    pub fn identifies_sender(&self, message_id: i64) -> bool {
        !self.is_ambiguous || message_id == self.message_id
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::{CorruptRow, RowFormat};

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
            incomplete: true,
            delta_ids: alloc::vec![4, 5],
            ..Lane::default()
        };
        let applied = alloc::vec![AppliedEvent { lane: 0, id: "e".into(), seq: 3 }];
        let lanes = alloc::vec![lane];
        let events =
            MessageEvents { last_seq: 3, lanes, applied, message_id: 7, generation: 2, from_uid: "bot".into() };
        assert_eq!(MessageEvents::decode(&events.to_bytes()), Ok(events.clone()));
        let without_lanes = MessageEvents { lanes: Vec::new(), ..events };
        assert_eq!(MessageEvents::decode(&without_lanes.to_bytes()), Err(CorruptRow));
        let session = StreamSession { from_uid: "bot".into(), message_id: -1, is_ambiguous: true };
        assert_eq!(StreamSession::decode(&session.to_bytes()), Ok(session));
    }
}
