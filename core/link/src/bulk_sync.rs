//! The messages of bulk sync, which compares and copies the idle channels of a slot (cluster-and-raft 4.19).
//!
//! The slot's leader sends each [`SyncRequest`] either to another replica or to itself. To copy data, it reads a
//! *chunk* at one replica and writes that chunk at the other. A chunk has one [`LogPart`] for each of its channels.

use super::{FrameError, limits};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, Epoch, Position};
use wukong_base::replica::Replica;

/// The estimated encoded size in bytes of a list element, without its strings and rows.
const ELEMENT_BYTES: usize = 16;

/// The state of a channel's head row, the stored summary of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeadStatus {
    /// The row is exact, and all entries of the log are committed and distributed.
    Quiesced,
    /// The log may extend beyond the row, or may have entries that are not committed or not distributed.
    Dirty,
    /// The row is corrupt, so nothing is known about the log.
    Unreadable,
}

/// A summary of one replica of a channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadSummary {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The generation of the log.
    pub generation: u64,
    /// The end of the log according to the head row.
    pub end: Position,
    /// Whether `end` is exact.
    pub status: HeadStatus,
}

/// The position from which a log must be copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyCursor {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The generation of the log.
    pub generation: u64,
    /// The end of the target's log. Zero if the target has no log.
    pub prev: Position,
}

/// A committed section of one channel's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPart {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The generation of the log.
    pub generation: u64,
    /// The position at which the target's log must end.
    pub prev: Position,
    /// The last seq that the part covers.
    pub last_seq: u64,
    /// The epoch markers of the section in ascending order, each with the last seq before it.
    pub markers: Vec<(Epoch, u64)>,
    /// The log rows in ascending order, each with its seq. A seq without a row belongs to a pruned message.
    pub rows: Vec<(u64, Bytes)>,
    /// Whether the part reaches the end of the source log.
    pub is_last: bool,
}

impl LogPart {
    /// Returns the end of the target's log after the part is written.
    #[must_use]
    pub fn end(&self) -> Position {
        Position { epoch: self.markers.last().map_or(self.prev.epoch, |(epoch, _)| *epoch), index: self.last_seq }
    }

    /// Returns the position of the next part, or `None` if this part is the last.
    #[must_use]
    pub fn next_cursor(&self) -> Option<CopyCursor> {
        (!self.is_last).then(|| CopyCursor {
            channel: self.channel.clone(),
            generation: self.generation,
            prev: self.end(),
        })
    }

    /// Returns the approximate encoded size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let rows: usize = self.rows.iter().map(|(_, row)| row.len()).sum();
        let elements = 2 + self.markers.len() + self.rows.len();
        self.channel.id.len() + rows + ELEMENT_BYTES * elements
    }

    /// Returns whether the markers and rows are in order and within the section.
    fn is_ordered(&self) -> bool {
        let first = self.prev.index;
        let last = self.last_seq;
        let markers = core::iter::once((self.prev.epoch, first)).chain(self.markers.iter().copied());
        let seqs = core::iter::once(first).chain(self.rows.iter().map(|(seq, _)| *seq));
        last < u64::MAX
            && markers.clone().is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1)
            && seqs.clone().is_sorted_by(|a, b| a < b)
            && seqs.chain(markers.map(|(_, at)| at)).all(|seq| seq <= last)
    }
}

/// The reason why a replica did not read or write a [`LogPart`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyError {
    /// The channel is in use or dirty, or the two logs have diverged. Only its Raft group can repair it.
    NeedsRaft,
    /// A row was unreadable or has changed, or the replica has not applied a slot entry that the part depends on.
    Retry,
    /// Reserved. No version sends it, and it counts as `Retry`.
    Deleted,
}

/// The rows of a slot, other than its messages, that a verification reads from one replica, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VerifySection {
    /// The slot's log, its hard state and the head rows.
    RaftState,
    /// The indexes of the channel logs.
    Indexes,
    /// The slot's tables.
    Tables,
    /// The epoch markers of the channel logs.
    EpochMarkers,
}

/// The position of a verification, which reads all rows of a slot before one of its replicas is given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VerifyCursor {
    /// A position in a section, which is read in descending key order.
    Section {
        /// The section.
        section: VerifySection,
        /// The last verified key, or `None` at the start of the section.
        before: Option<Bytes>,
    },
    /// A position in the channel logs, which follow the sections. It is valid on every replica.
    Logs {
        /// The first channel that is not verified, or `None` for the first channel of the slot.
        from: Option<ChannelKey>,
        /// The first and last seq that remain in that channel, or `None` for its whole log.
        seqs: Option<(u64, u64)>,
    },
}

/// A message or a head row, as another replica has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowCopy {
    /// The generation of the log.
    pub generation: u64,
    /// The encoded row.
    pub row: Bytes,
}

/// An operation of a row repair on one replica of a channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowOp {
    /// Reads the message with this seq.
    Read(u64),
    /// Replaces the message with this seq if it is corrupt. A deleted message needs no copy.
    Write(u64, Option<RowCopy>),
    /// Confirms that the head row is undecodable, and that the channel is not running.
    CheckHead,
    /// Deletes the head row under the same conditions.
    DeleteHead,
    /// Reads the head row.
    ReadHead,
    /// Rebuilds an undecodable head row from the stored log and this copy. An empty row stands for no copy.
    RebuildHead(RowCopy),
}

/// The result of a [`RowOp`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowResult {
    /// The requested row.
    Copy(RowCopy),
    /// The operation has succeeded, and any write is durable.
    Done,
    /// The row needs no repair.
    Intact,
    /// A needed row is unreadable, the copy does not match the log, or the replica cannot write now.
    Rejected,
}

/// A request from a slot's leader to one replica of the slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncRequest {
    /// Lists one page of head rows in key order.
    ListHeads {
        /// The channel after which the page starts, or `None` for the first page.
        after: Option<ChannelKey>,
        /// The last channel to list, or `None` to list up to the end of the slot.
        upto: Option<ChannelKey>,
        /// The index up to which the replica must have applied the slot's log.
        applied_min: u64,
    },
    /// Reads a chunk.
    Read(Vec<CopyCursor>),
    /// Writes a chunk durably.
    Write(Vec<LogPart>),
    /// Reads the head rows of single channels. The response is a last page.
    GetHeads {
        /// The channels in key order.
        channels: Vec<ChannelKey>,
        /// The index up to which the replica must have applied the slot's log.
        applied_min: u64,
    },
    /// Reads a page of rows, and checks that they are intact.
    Verify {
        /// The start of the page.
        cursor: VerifyCursor,
        /// The index up to which the replica must have applied the slot's log.
        applied_min: u64,
    },
    /// Reads or replaces one row of this channel.
    Row(ChannelKey, RowOp),
}

/// The response to a [`SyncRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncResponse {
    /// A page of head rows. The last page of a slot also confirms that the rows of all pages are durable.
    Heads {
        /// The summaries in key order.
        rows: Vec<HeadSummary>,
        /// The last channel that the page covers, or `None` if the page reaches the end of the slot.
        upto: Option<ChannelKey>,
    },
    /// The results for the first cursors of the request. The other cursors did not fit in the chunk.
    Parts(Vec<Result<LogPart, CopyError>>),
    /// The result for each part of the request.
    Written(Vec<Result<(), CopyError>>),
    /// The replica cannot serve the request now, for example because a read failed or disk space is low.
    Unavailable,
    /// The rows from the requested cursor up to `next` are intact.
    Verified {
        /// The first position that is not verified, or `None` at the end of the slot.
        next: Option<VerifyCursor>,
        /// Whether the replica cannot read the rows at `next`.
        is_corrupt: bool,
        /// The bytes to charge against the sync rate.
        cost: u64,
    },
    /// The result of an operation on one row.
    Row(RowResult),
}

/// A bulk sync message about one slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncMsg {
    /// A request with an ID that the leader has chosen.
    Request(u64, SyncRequest),
    /// A response with the ID of its request.
    Response(u64, SyncResponse),
    /// Tells the leader that the sender has dropped log entries of this channel.
    Missed(ChannelKey),
    /// Tells the target of a leadership transfer which replicas are in sync.
    InSync(Vec<Replica>),
}

impl SyncMsg {
    /// Returns whether the message is sent on the Bulk class. The other messages must not wait behind chunks.
    #[must_use]
    pub const fn is_bulk(&self) -> bool {
        matches!(self, Self::Request(..) | Self::Response(..))
    }

    /// Returns the approximate encoded size in bytes of the lists in the message.
    #[must_use]
    pub fn size(&self) -> usize {
        let name_size = |channel: &ChannelKey| 2 * ELEMENT_BYTES + channel.id.len();
        match self {
            Self::Request(_, SyncRequest::Read(cursors)) => cursors.iter().map(|c| name_size(&c.channel)).sum(),
            Self::Request(_, SyncRequest::GetHeads { channels, .. }) => channels.iter().map(name_size).sum(),
            Self::Missed(channel) => name_size(channel),
            Self::Request(_, SyncRequest::Write(parts)) => parts.iter().map(LogPart::size).sum(),
            Self::Response(_, SyncResponse::Heads { rows, .. }) => rows.iter().map(|r| name_size(&r.channel)).sum(),
            Self::Response(_, SyncResponse::Parts(parts)) => parts.iter().flatten().map(LogPart::size).sum(),
            Self::Request(_, SyncRequest::Row(_, RowOp::Write(_, Some(copy)) | RowOp::RebuildHead(copy)))
            | Self::Response(_, SyncResponse::Row(RowResult::Copy(copy))) => copy.row.len(),
            _ => 0,
        }
    }

    /// Returns the postcard encoding of the message.
    pub(super) fn encode(&self) -> Bytes {
        let out = Vec::with_capacity(self.size() + ELEMENT_BYTES);
        postcard::to_extend(self, out).expect("all sequence lengths are known").into()
    }

    /// Decodes and validates a message from another node.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        postcard::from_bytes(bytes).ok().filter(Self::is_valid).ok_or(FrameError::Malformed)
    }

    /// Returns whether the message is within the limits on which storage keys and loads depend.
    fn is_valid(&self) -> bool {
        let is_name = |channel: &ChannelKey| channel.id.len() <= limits::LINK_CHANNEL_ID_MAX;
        let is_part = |part: &LogPart| is_name(&part.channel) && part.is_ordered();
        let is_chunk = |len: usize| (1..=limits::SYNC_CHUNK_CHANNELS_MAX).contains(&len);
        match self {
            Self::Request(_, SyncRequest::ListHeads { after, upto, .. }) => after.iter().chain(upto).all(is_name),
            Self::Request(_, SyncRequest::Read(cursors)) => {
                is_chunk(cursors.len()) && cursors.iter().all(|c| is_name(&c.channel) && c.prev.index < u64::MAX)
            }
            Self::Request(_, SyncRequest::GetHeads { channels, .. }) => {
                is_chunk(channels.len()) && channels.iter().all(is_name)
            }
            Self::Missed(channel) | Self::Request(_, SyncRequest::Row(channel, _)) => is_name(channel),
            Self::Request(_, SyncRequest::Verify { cursor: VerifyCursor::Logs { from, seqs }, .. })
            | Self::Response(_, SyncResponse::Verified { next: Some(VerifyCursor::Logs { from, seqs }), .. }) => {
                from.iter().all(is_name) && seqs.is_none_or(|(first, last)| first <= last)
            }
            Self::Request(_, SyncRequest::Write(parts)) => is_chunk(parts.len()) && parts.iter().all(is_part),
            Self::Response(_, SyncResponse::Heads { rows, upto }) => {
                rows.iter().all(|row| is_name(&row.channel) && row.end.index < u64::MAX) && upto.iter().all(is_name)
            }
            Self::Response(_, SyncResponse::Parts(parts)) => {
                is_chunk(parts.len()) && parts.iter().flatten().all(is_part)
            }
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn part_with_unordered_or_outlying_items_is_rejected() {
        let part = LogPart {
            channel: ChannelKey { id: "g".into(), kind: 2 },
            generation: 1,
            prev: Position { epoch: Epoch(2), index: 3 },
            last_seq: 6,
            markers: vec![(Epoch(3), 4), (Epoch(5), 6)],
            rows: vec![(4, Bytes::new()), (6, Bytes::new())],
            is_last: true,
        };
        let decode = |part: LogPart| SyncMsg::decode(&SyncMsg::Request(1, SyncRequest::Write(vec![part])).encode());
        assert!(decode(part.clone()).is_ok());
        for invalid in [
            LogPart { last_seq: 5, ..part.clone() },
            LogPart { markers: vec![(Epoch(2), 4)], ..part.clone() },
            LogPart { markers: vec![(Epoch(3), 2)], ..part.clone() },
            LogPart { rows: vec![(3, Bytes::new())], ..part.clone() },
            LogPart { last_seq: 2, markers: Vec::new(), rows: Vec::new(), ..part },
        ] {
            assert_eq!(decode(invalid), Err(FrameError::Malformed));
        }
    }
}
