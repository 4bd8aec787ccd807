//! The common row format, its encoding helpers, and the small row types.
//!
//! A row is encoded as `u8 format | body | u32 crc32`, where the checksum covers the format and the body. The body of a
//! metadata row is a Protocol Buffers message (`crate::rows::codec`). The other rows have positional, big-endian
//! fields.
//!
//! A row that fails validation is never served. The encoding is canonical: a decoded row re-encodes to the same bytes,
//! and any other representation is treated as corruption. The exception is a head row, which re-encodes without its
//! [`LogCheckpoint`].

use crate::limits::{CLOCK_DOWNTIME_MAX_MS, CLOCK_JUMP_MAX_MS, ID_LEASES};
use crate::rows::codec::row;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, ChannelNo, Epoch, Position};
use wukong_proto::Text;

pub(crate) mod codec;
mod generation;
mod head;
pub(crate) mod seq_set;
mod sync_stamp;

pub use generation::GenerationRow;
pub use head::{ChannelHead, LogCheckpoint};
pub use sync_stamp::{ChangeMark, SyncStamp};
pub use wukong_base::replica::Replica;

/// The error for a row that has a wrong checksum or an unknown format, is truncated, or contains an invalid value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the row is corrupt or has an unknown format")]
pub struct CorruptRow;

/// A cursor that reads the fields of a row's body in order.
///
/// Every read method returns [`CorruptRow`] if the body ends before the field does.
#[derive(Clone)]
pub struct RowReader {
    body: Bytes,
    at: usize,
}

impl RowReader {
    /// Verifies the checksum and the format byte of `row`, and returns a reader for its body.
    ///
    /// # Errors
    ///
    /// Returns [`CorruptRow`] if the row is too short, the checksum is wrong or the format is not `format`.
    pub fn open(row: &Bytes, format: u8) -> Result<Self, CorruptRow> {
        if !has_valid_checksum(row) {
            return Err(CorruptRow);
        }
        Self::open_unchecked(row, format)
    }

    /// Like [`Self::open`], but does not verify the checksum. Use this only for a row that this process encoded and has
    /// kept in memory.
    ///
    /// # Errors
    ///
    /// Returns [`CorruptRow`] if the row is too short or the format is not `format`.
    pub fn open_unchecked(row: &Bytes, format: u8) -> Result<Self, CorruptRow> {
        let n = row.len().saturating_sub(4);
        if n == 0 || row[0] != format {
            return Err(CorruptRow);
        }
        Ok(Self { body: row.slice(1..n), at: 0 })
    }

    /// Reads `n` bytes.
    pub fn take(&mut self, n: usize) -> Result<&[u8], CorruptRow> {
        let bytes = self.body.get(self.at..self.at + n).ok_or(CorruptRow)?;
        self.at += n;
        Ok(bytes)
    }

    /// Reads one byte.
    pub fn u8(&mut self) -> Result<u8, CorruptRow> {
        Ok(self.take(1)?[0])
    }

    /// Reads a big-endian `u16`.
    pub fn u16(&mut self) -> Result<u16, CorruptRow> {
        Ok(u16::from_be_bytes(self.take(2)?.try_into().map_err(|_| CorruptRow)?))
    }

    /// Reads a big-endian `u32`.
    pub fn u32(&mut self) -> Result<u32, CorruptRow> {
        Ok(u32::from_be_bytes(self.take(4)?.try_into().map_err(|_| CorruptRow)?))
    }

    /// Reads a big-endian `u64`.
    pub fn u64(&mut self) -> Result<u64, CorruptRow> {
        Ok(u64::from_be_bytes(self.take(8)?.try_into().map_err(|_| CorruptRow)?))
    }

    /// Reads text that [`put_text`] wrote. Long text is not copied. Fails if the text is not valid UTF-8.
    pub fn text(&mut self) -> Result<Text, CorruptRow> {
        let n = usize::from(self.u16()?);
        if self.body.len() < self.at + n {
            return Err(CorruptRow);
        }
        let text = Text::from_range(&self.body, self.at..self.at + n).map_err(|_| CorruptRow)?;
        self.at += n;
        Ok(text)
    }

    /// Reads the remainder of the body.
    pub fn rest(&mut self) -> Bytes {
        let mut rest = core::mem::take(&mut self.body);
        bytes::Buf::advance(&mut rest, core::mem::take(&mut self.at));
        // An empty remainder must not keep the row in memory.
        if rest.is_empty() { Bytes::new() } else { rest }
    }

    /// Checks that the whole body has been read.
    ///
    /// # Errors
    ///
    /// Returns [`CorruptRow`] if unread bytes remain.
    pub fn finish(self) -> Result<(), CorruptRow> {
        if self.at == self.body.len() { Ok(()) } else { Err(CorruptRow) }
    }
}

/// Appends `u16 length | bytes`.
///
/// # Panics
///
/// Panics if `s` is longer than 65,535 bytes. The `limits` module bounds ids far below this length.
pub fn put_text(out: &mut Vec<u8>, s: impl AsRef<[u8]>) {
    let s = s.as_ref();
    assert!(s.len() <= usize::from(u16::MAX), "text field of a row is longer than 64 KiB");
    out.extend_from_slice(&(s.len() as u16).to_be_bytes());
    out.extend_from_slice(s);
}

/// Returns whether `row` ends with the CRC-32 of its other bytes.
#[must_use]
pub fn has_valid_checksum(row: &[u8]) -> bool {
    row.split_last_chunk().is_some_and(|(body, crc)| crc32fast::hash(body) == u32::from_be_bytes(*crc))
}

/// Returns whether a stored value differs from the written one. A row that consists only of its key has no checksum.
#[must_use]
pub fn is_corrupt_value(value: &[u8]) -> bool {
    !value.is_empty() && !has_valid_checksum(value)
}

/// Completes the row that starts at `out[start]` by appending its CRC-32.
pub fn append_checksum(out: &mut Vec<u8>, start: usize) {
    let crc = crc32fast::hash(&out[start..]);
    out.extend_from_slice(&crc.to_be_bytes());
}

/// A type that can be stored as a row.
///
/// Implementations encode only the body. The provided methods add and verify the format byte and the checksum.
pub trait RowFormat: Sized {
    /// The format version, which is the first byte of the row.
    const FORMAT: u8;
    /// Appends the body to `out`, without the format byte and the checksum.
    fn encode_body(&self, out: &mut Vec<u8>);
    /// Reads a body that [`Self::encode_body`] wrote.
    ///
    /// # Errors
    ///
    /// Returns [`CorruptRow`] if the body is truncated or contains an invalid value.
    fn decode_body(row: &mut RowReader) -> Result<Self, CorruptRow>;

    /// Appends the complete row to `out`: the format byte, the body and the checksum.
    fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.push(Self::FORMAT);
        self.encode_body(out);
        append_checksum(out, start);
    }

    /// Encodes the complete row into a new buffer.
    fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(64);
        self.encode(&mut out);
        Bytes::from(out)
    }

    /// Decodes a complete row.
    ///
    /// # Errors
    ///
    /// Returns [`CorruptRow`] if the checksum or the format is wrong, the body is invalid, or bytes follow the body.
    fn decode(row: &Bytes) -> Result<Self, CorruptRow> {
        let mut row = RowReader::open(row, Self::FORMAT)?;
        let decoded = Self::decode_body(&mut row)?;
        row.finish()?;
        Ok(decoded)
    }
}

/// Defines a struct and its [`RowFormat`] implementation. Each field is written as `name: Type = decoder, encoder;`.
macro_rules! positional_row {
    ($(#[$doc:meta])* $name:ident { $($(#[$fdoc:meta])* $field:ident: $ty:ty = $get:expr, $put:expr;)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $name { $($(#[$fdoc])* pub $field: $ty,)* }
        impl RowFormat for $name {
            const FORMAT: u8 = 1;
            fn encode_body(&self, out: &mut Vec<u8>) {
                $( { let put: fn(&$ty, &mut Vec<u8>) = $put; put(&self.$field, out); } )*
            }
            fn decode_body(row: &mut RowReader) -> Result<Self, CorruptRow> {
                Ok(Self { $($field: { let get: fn(&mut RowReader) -> Result<$ty, CorruptRow> = $get; get(row)? },)* })
            }
        }
    };
}

pub(crate) fn put_u64(v: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(&v.to_be_bytes());
}

/// The channel of a log. It repeats the head row in another column family, in case that row becomes corrupt.
///
/// The default value marks a log that a row repair has deleted. Some of its message ID rows may remain, which is
/// harmless, because its channel number is never used again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogIdentity {
    /// The channel.
    pub channel: ChannelKey,
    /// The generation of the log.
    pub generation: u64,
}

row!(LogIdentity { 1 channel, 2 generation });

/// A marker that is written when all rows of a slot snapshot have been received. The received rows stay in a
/// staging table until they replace the slot's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotRow {
    /// The position of the last log entry that the snapshot covers.
    pub base: Position,
}

row!(SnapshotRow { 1 base });

/// The Raft hard state of a slot replica (cluster-and-raft 4.4).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The current epoch (Raft term).
    pub epoch: Epoch,
    /// The replica that this replica voted for in `epoch`. The node id is 0 if it has not voted.
    pub voted_for: Replica,
}

row!(HardState { 1 epoch, 2 voted_for });

positional_row! {
    /// An epoch marker, which records where an epoch (Raft term) starts in a log (cluster-and-raft 4.3). The epoch is
    /// part of the key.
    EpochMarkerRow {
        /// The index of the last entry before the epoch.
        at: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
    }
}

/// The last known commit index of a slot log, and the position where the log starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitHint {
    /// The high watermark (commit index) when the row was written. The actual value may be higher.
    pub hw: u64,
    /// The position just before the first entry of the log.
    pub base: Position,
}

row!(CommitHint { 1 hw, 2 base });

positional_row! {
    /// The progress of a slot's state machine. It is written in the same batch as the rows that the applied entries
    /// changed.
    AppliedIndex {
        /// The index of the last applied entry.
        index: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
    }
}

positional_row! {
    /// A row that holds one number: a slot's next channel number, the end of a reserved block of message ids, or the
    /// seq of a sender's last message.
    Counter {
        /// The number. Its meaning depends on the table.
        value: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
    }
}

/// The time for which a cluster appears to have been down. No node could measure it, so it may be a clock error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Downtime {
    /// The sum of the downtimes in milliseconds, up to `CLOCK_DOWNTIME_MAX_MS`.
    pub total_ms: u64,
    /// The steady time at which the last downtime ended, in Unix milliseconds.
    pub end_ms: u64,
}

impl Downtime {
    /// The value for a node that has measured all time.
    pub const NONE: Self = Self { total_ms: 0, end_ms: 0 };

    /// Adds the time between two steady times, unless it is so short that a running node would accept it as a jump.
    pub fn record(&mut self, start_ms: u64, end_ms: u64) {
        let step_ms = end_ms.saturating_sub(start_ms);
        if step_ms > CLOCK_JUMP_MAX_MS {
            self.merge(Self { total_ms: self.total_ms.saturating_add(step_ms), end_ms });
        }
    }

    /// Includes the value of another node. Both values describe the same cluster, so they are not added.
    pub fn merge(&mut self, other: Self) {
        self.total_ms = self.total_ms.max(other.total_ms).min(CLOCK_DOWNTIME_MAX_MS);
        self.end_ms = self.end_ms.max(other.end_ms);
    }

    /// Returns the longest downtime in milliseconds that can have followed the steady time `time_ms`.
    #[must_use]
    pub const fn since(self, time_ms: u64) -> u64 {
        let span_ms = self.end_ms.saturating_sub(time_ms);
        if span_ms < self.total_ms { span_ms } else { self.total_ms }
    }
}

positional_row! {
    /// The last trusted time of a node, and the leases that keep its message ids unique.
    ClockRow {
        /// The steady time of the write in Unix milliseconds, or 0 if the node has never had a trusted time.
        steady_ms: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
        /// The size in milliseconds of a forward jump of the clock that is not confirmed, or 0 if there is none.
        jump_ms: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
        /// For each id lease, the time in Unix milliseconds up to which its ids may be in use.
        lease_ends_ms: [u64; ID_LEASES] = |r| {
            let mut ends = [0; ID_LEASES];
            for end in &mut ends {
                *end = r.u64()?;
            }
            Ok(ends)
        }, |v, o| v.iter().for_each(|end| put_u64(*end, o));
        /// The time that does not count toward the age at which a message is deleted.
        downtime: Downtime = |r| Ok(Downtime { total_ms: r.u64()?, end_ms: r.u64()? }),
            |v, o| { put_u64(v.total_ms, o); put_u64(v.end_ms, o); };
    }
}

impl ClockRow {
    /// Creates a row for a node on which any message id with a time before `ids_end_ms` may be in use.
    #[must_use]
    pub const fn new(steady_ms: u64, ids_end_ms: u64) -> Self {
        Self { steady_ms, jump_ms: 0, lease_ends_ms: [ids_end_ms; ID_LEASES], downtime: Downtime::NONE }
    }
}

positional_row! {
    /// Identifies the message that a sender sent with a given `client_msg_no`. The row is used to detect resends
    /// (semantics 4.8.2).
    DedupRow {
        /// The seq of the stored message.
        seq: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
        /// The id of the stored message.
        message_id: i64 = |r| Ok(r.u64()? as i64), |v, o| o.extend_from_slice(&v.to_be_bytes());
        /// The [`crate::record::dedup_hash`] of the plaintext payload that the client sent.
        payload_hash: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
    }
}

positional_row! {
    /// The location of a message in the `log` column family. The message id is part of the key.
    MessageLocation {
        /// The number of the channel log in this node's store.
        channel_no: ChannelNo = |r| Ok(ChannelNo(r.u64()?)), |v, o| put_u64(v.0, o);
        /// The position of the message in that log.
        seq: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
    }
}

/// The credentials of one device of a user, stored in the user's slot (semantics 3.3.1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Device {
    /// The login token. Empty if the token was cleared.
    pub token: Text,
    /// The device level: 0 for slave, 1 for master.
    pub level: u8,
}

row!(Device { 1 token, 2 level });

/// The internal replicated flags of a channel, stored in the channel's slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChannelMeta {
    /// For a person channel (a chat between two users): whether the [`Membership`] rows of both users have been
    /// written.
    pub directory_ready: bool,
}

row!(ChannelMeta { 1 directory_ready });

/// A user's membership and read position in a channel, stored in the user's slot (semantics 6.2.7).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// `false` if the membership has ended. The row is kept, so that a delayed older change cannot restore the
    /// membership.
    pub live: bool,
    /// The position of the latest change in the user's feed, or 0 if the row is not listed there.
    pub position: u64,
    /// The seq up to which the user has read the conversation.
    pub read_seq: u64,
    /// The seq up to which the user has deleted the conversation.
    pub deleted_to: u64,
    /// The version of the last applied membership change. A change whose version is not higher is ignored.
    pub version: u64,
    /// The time at which the user last activated the conversation, in Unix milliseconds. 0 means not activated.
    pub activated_ms: u64,
    /// The channel's last seq when the user marked the conversation as unread, or 0. The user's own messages up to this
    /// seq do not advance the read position.
    pub marked_seq: u64,
    /// The log index of the last change of the conversation's settings, or 0.
    pub settings_index: u64,
    /// The state in which a sync has last seen the conversation.
    pub stamp: SyncStamp,
}

row!(Membership {
    1 live, 2 position, 3 read_seq, 4 deleted_to, 5 version, 6 activated_ms, 7 marked_seq, 8 settings_index, 9 stamp,
});

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_base::ids::{NodeId, StoreId};

    #[test]
    fn rows_round_trip_and_corruption_is_detected() {
        let a = GenerationRow { generation: 4, has_deletions: true, ..GenerationRow::default() };
        let row = a.to_bytes();
        assert_eq!(GenerationRow::decode(&row), Ok(a));
        let d = Device { token: Text::from("tok"), level: 1 };
        assert_eq!(Device::decode(&d.to_bytes()), Ok(d));
        assert_eq!(Device::decode(&row.slice(..row.len() - 1)), Err(CorruptRow));
        assert_eq!(GenerationRow::decode(&Bytes::new()), Err(CorruptRow));
    }

    #[test]
    fn vote_round_trips() {
        let vote = |store| HardState { epoch: Epoch(9), voted_for: Replica { node: NodeId(2), store: StoreId(store) } };
        assert_eq!(HardState::decode(&vote(u128::MAX - 1).to_bytes()), Ok(vote(u128::MAX - 1)));
    }

    #[test]
    fn non_canonical_row_is_rejected() {
        let with_checksum = |body: &[u8]| {
            let mut row = body.to_vec();
            append_checksum(&mut row, 0);
            Bytes::from(row)
        };
        assert_eq!(ChannelMeta::decode(&with_checksum(&[16, 8, 1])), Ok(ChannelMeta { directory_ready: true }));
        assert_eq!(ChannelMeta::decode(&with_checksum(&[16, 8, 2])), Err(CorruptRow), "a flag must be 0 or 1");
        assert_eq!(
            ChannelMeta::decode(&with_checksum(&[16, 8, 1, 0])),
            Err(CorruptRow),
            "trailing bytes must be rejected"
        );
    }
}
