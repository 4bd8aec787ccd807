//! The head row of a channel's log.

use super::seq_set::SeqSet;
use super::{CorruptRow, LogIdentity, RowFormat, RowReader, append_checksum, put_u64};
use crate::limits::UNCOUNTED_RUNS_MAX;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, ChannelNo, Epoch, Position};

/// The *head row* of a channel: the summary of the channel's log on this replica (docs/internals/storage.md).
///
/// The row is up to date when the channel is quiesced (idle). Otherwise a separate row marks the channel as dirty, and
/// the log may extend beyond `end` by up to `limits::HEAD_INTERVAL_ENTRIES` entries plus one append.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChannelHead {
    /// The number that identifies the log in the keys of this node's store. Other replicas may use another number.
    pub channel_no: ChannelNo,
    /// The slot log index of the command that created the channel. It identifies the log on all replicas.
    pub generation: u64,
    /// The epoch of `end`. It can be higher in a restored row.
    pub epoch: Epoch,
    /// The last position of the log when the row was written.
    pub end: Position,
    /// The high watermark (commit index) when the row was written.
    pub hw: u64,
    /// The delivery watermark: the slots of all recipients have accepted all messages up to this seq for delivery.
    pub distributed: u64,
    /// No message above this seq has an audience (a restricted set of viewers). This holds even while the channel is
    /// dirty.
    pub audience_to: u64,
    /// No message in `expiring_to + 1..=hw` has an expiry time.
    pub expiring_to: u64,
    /// The newest runs of [silent](crate::Record::is_silent) messages. Only the seqs up to `hw` are reliable.
    pub silent: SeqSet,
}

/// The data that a replica needs besides the [`ChannelHead`] to load a quiesced log without further reads.
///
/// A checkpoint repeats data of other rows, and only the replica itself writes it. [`RowFormat::decode`] drops it, so
/// code that rewrites a head row, such as bulk sync or a backup, cannot leave an outdated checkpoint behind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogCheckpoint {
    /// All epoch markers of the log in ascending order, each as (epoch, last index before the marker).
    pub markers: Vec<(Epoch, u64)>,
    /// The timestamp of the last message in Unix milliseconds, or 0 if it is unknown.
    pub last_timestamp_ms: u64,
}

impl LogCheckpoint {
    /// Maximum number of epoch markers in a checkpoint. A marker takes about 7 bytes.
    pub const MARKERS_MAX: usize = 64;

    /// Decodes the varints that [`ChannelHead::encode_with_checkpoint`] wrote, for a log that ends at `end`.
    fn decode(bytes: &[u8], end: Position) -> Result<Self, CorruptRow> {
        let decoded = postcard::take_from_bytes::<(u64, Vec<(Epoch, u64)>)>(bytes);
        let Ok(((last_timestamp_ms, markers), [])) = decoded else { return Err(CorruptRow) };
        let (last_epoch, last_at) = markers.last().copied().unwrap_or_default();
        let is_valid =
            markers.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1) && last_epoch == end.epoch && last_at <= end.index;
        if is_valid { Ok(Self { markers, last_timestamp_ms }) } else { Err(CorruptRow) }
    }
}

impl ChannelHead {
    /// The row format of a head row with a [`LogCheckpoint`].
    const CHECKPOINT_FORMAT: u8 = 2;

    /// Returns the identity row of this log, which belongs to `channel`.
    #[must_use]
    pub fn identity(&self, channel: &ChannelKey) -> LogIdentity {
        LogIdentity { channel: channel.clone(), generation: self.generation }
    }

    /// Records whether the new last message `seq` is silent. It replaces any truncated messages. Runs above the commit
    /// index `hw` may still be truncated, so they displace no older run.
    pub fn record_silence(&mut self, seq: u64, is_silent: bool, hw: u64) {
        self.silent.set_last(seq, is_silent);
        self.silent.keep_newest_runs(UNCOUNTED_RUNS_MAX, hw);
    }

    /// Decodes a complete row. Also returns its encoded checkpoint, if it has one.
    fn decode_parts(row: &Bytes) -> Result<(Self, Option<Bytes>), CorruptRow> {
        let has_checkpoint = row.first() == Some(&Self::CHECKPOINT_FORMAT);
        let mut r = RowReader::open(row, if has_checkpoint { Self::CHECKPOINT_FORMAT } else { Self::FORMAT })?;
        let parts = (Self::decode_body(&mut r)?, has_checkpoint.then(|| r.rest()));
        r.finish().map(|()| parts)
    }

    /// Appends the complete row to `out`, with a [`LogCheckpoint`] of these values. Omits the checkpoint if there are
    /// more than [`LogCheckpoint::MARKERS_MAX`] markers.
    pub fn encode_with_checkpoint(&self, markers: &[(Epoch, u64)], last_timestamp_ms: u64, out: &mut Vec<u8>) {
        if markers.len() > LogCheckpoint::MARKERS_MAX {
            return self.encode(out);
        }
        let start = out.len();
        out.push(Self::CHECKPOINT_FORMAT);
        self.encode_body(out);
        *out = postcard::to_extend(&(last_timestamp_ms, markers), core::mem::take(out))
            .expect("serializing integers into a Vec cannot fail");
        append_checksum(out, start);
    }

    /// Decodes a complete row, and its checkpoint if it has one.
    ///
    /// # Errors
    ///
    /// Returns [`CorruptRow`] if the row is invalid, or if the checkpoint does not match the end of the log.
    pub fn decode_with_checkpoint(row: &Bytes) -> Result<(Self, Option<LogCheckpoint>), CorruptRow> {
        let (head, checkpoint) = Self::decode_parts(row)?;
        let checkpoint = checkpoint.map(|bytes| LogCheckpoint::decode(&bytes, head.end)).transpose()?;
        Ok((head, checkpoint))
    }
}

impl RowFormat for ChannelHead {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        let Self { channel_no, generation, epoch, end, hw, distributed, audience_to, expiring_to, .. } = *self;
        for v in [channel_no.0, generation, epoch.0, end.epoch.0, end.index, hw, distributed, audience_to, expiring_to]
        {
            put_u64(v, out);
        }
        out.extend_from_slice(&[0; 4]);
        let start = out.len();
        self.silent.pack_into(out);
        let silent_len = (out.len() - start) as u32;
        out[start - 4..start].copy_from_slice(&silent_len.to_be_bytes());
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let channel_no = ChannelNo(r.u64()?);
        let generation = r.u64()?;
        let epoch = Epoch(r.u64()?);
        let end = Position { epoch: Epoch(r.u64()?), index: r.u64()? };
        let hw = r.u64()?;
        let distributed = r.u64()?;
        let audience_to = r.u64()?;
        let expiring_to = r.u64()?;
        let silent_len = r.u32()? as usize;
        let silent = SeqSet::unpack(r.take(silent_len)?).ok_or(CorruptRow)?;
        Ok(Self { channel_no, generation, epoch, end, hw, distributed, audience_to, expiring_to, silent })
    }

    fn decode(row: &Bytes) -> Result<Self, CorruptRow> {
        Self::decode_parts(row).map(|(head, _)| head)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(markers: &[(Epoch, u64)]) -> (ChannelHead, Bytes) {
        let head = ChannelHead { end: Position { epoch: Epoch(70), index: 9 }, expiring_to: 4, ..Default::default() };
        let mut row = Vec::new();
        head.encode_with_checkpoint(markers, 1_000, &mut row);
        (head, row.into())
    }

    #[test]
    fn appended_message_replaces_truncated_silent_ones() {
        let mut head = ChannelHead::default();
        for (seq, is_silent) in [(1, true), (2, true), (3, true), (4, false), (5, true), (2, false), (3, true)] {
            head.record_silence(seq, is_silent, 1);
        }
        assert_eq!(head.silent.runs(), [1..2, 3..4]);
        assert_eq!(ChannelHead::decode(&head.to_bytes()), Ok(head));
    }

    #[test]
    fn rewritten_head_row_has_no_checkpoint() {
        let markers = alloc::vec![(Epoch(2), 0), (Epoch(70), 5)];
        let (head, row) = encode(&markers);
        let checkpoint = LogCheckpoint { markers, last_timestamp_ms: 1_000 };
        assert_eq!(ChannelHead::decode_with_checkpoint(&row), Ok((head.clone(), Some(checkpoint))));
        let rewritten = ChannelHead::decode(&row).unwrap().to_bytes();
        assert_eq!(ChannelHead::decode_with_checkpoint(&rewritten), Ok((head, None)));
    }

    #[test]
    fn checkpoint_with_too_many_markers_is_omitted() {
        let (head, row) = encode(&(1..=70).map(|epoch| (Epoch(epoch), 0)).collect::<Vec<_>>());
        assert_eq!(ChannelHead::decode_with_checkpoint(&row), Ok((head, None)));
    }

    #[test]
    fn checkpoint_that_contradicts_log_end_is_corrupt() {
        let unordered = [(Epoch(2), 6), (Epoch(70), 5)];
        for markers in [&[][..], &[(Epoch(69), 0)], &[(Epoch(70), 10)], &unordered] {
            assert_eq!(ChannelHead::decode_with_checkpoint(&encode(markers).1), Err(CorruptRow), "{markers:?}");
        }
    }
}
