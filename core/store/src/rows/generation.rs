//! The row with the generation of a channel's log.

use super::{CorruptRow, RowFormat, RowReader, get_replica, put_u64};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The row that identifies a channel's log. It is stored in the channel's slot. The log has the epoch, the leader and
/// the voters of that slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenerationRow {
    /// Distinguishes the channel from earlier, deleted channels with the same id. The value is the index of the slot
    /// log entry that created the channel, so a recreated channel has a higher generation, but generations are not
    /// consecutive.
    pub generation: u64,
    /// Whether the channel is deleted. This row then remains to record the deletion, and all data of this generation
    /// and of older ones is stale.
    pub deleted: bool,
    /// Whether this generation has a `Deletions` row, which lists deleted messages. The first edit or recall also
    /// creates that row, so the reads of any other log need not look for updates.
    pub has_deletions: bool,
    /// Whether the row is in a backup, or was restored from one and the first start has not processed it yet.
    pub is_from_backup: bool,
}

impl GenerationRow {
    /// The row format of the server versions that elected a leader for each channel.
    pub const PREVIOUS_FORMAT: u8 = 1;

    /// Returns the highest generation number that is stale. All data of this generation or a lower one belongs to a
    /// deleted channel. A generation with exactly this number need not have existed.
    #[must_use]
    pub const fn last_stale_generation(&self) -> u64 {
        if self.deleted { self.generation } else { self.generation.saturating_sub(1) }
    }

    /// Reads a body in [`Self::PREVIOUS_FORMAT`], and skips the channel's epoch, leader and members.
    fn decode_previous_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let (generation, _epoch, _config_version) = (r.u64()?, r.u64()?, r.u64()?);
        if r.flag()? {
            let (_leader, _incarnation) = (get_replica(r)?, r.u64()?);
        }
        let mut count_replicas = || (0..r.u8()?).try_fold(0, |count, _| get_replica(r).map(|_| count + 1));
        let (voters, _voters_out, _learners): (u8, u8, u8) = (count_replicas()?, count_replicas()?, count_replicas()?);
        let (_retention_floor, deleted, _last_seq) = (r.u64()?, r.flag()?, r.u64()?);
        // A backup removed the voters.
        Ok(Self { generation, deleted, has_deletions: r.optional(RowReader::flag)?, is_from_backup: voters == 0 })
    }
}

impl RowFormat for GenerationRow {
    const FORMAT: u8 = 2;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_u64(self.generation, out);
        out.extend([self.deleted, self.has_deletions, self.is_from_backup].map(u8::from));
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self { generation: r.u64()?, deleted: r.flag()?, has_deletions: r.flag()?, is_from_backup: r.flag()? })
    }

    fn decode(row: &Bytes) -> Result<Self, CorruptRow> {
        let is_previous = row.first() == Some(&Self::PREVIOUS_FORMAT);
        let mut r = RowReader::open(row, if is_previous { Self::PREVIOUS_FORMAT } else { Self::FORMAT })?;
        let decoded = if is_previous { Self::decode_previous_body(&mut r) } else { Self::decode_body(&mut r) }?;
        r.finish().map(|()| decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::append_checksum;

    #[test]
    fn previous_row_format_is_read() {
        let decode = |leader: &[u8], voters: &[u8], tail: &[u8]| {
            let generation = 9_u64.to_be_bytes();
            let mut row = [&[1][..], &generation, &[7; 16], leader, voters, &[0, 0], &[0; 17], tail].concat();
            append_checksum(&mut row, 0);
            GenerationRow::decode(&row.into())
        };
        let expected = GenerationRow { generation: 9, ..GenerationRow::default() };
        assert_eq!(decode(&[1; 27], &[1; 19], &[]), Ok(expected.clone()));
        assert_eq!(
            decode(&[0], &[0], &[1]),
            Ok(GenerationRow { has_deletions: true, is_from_backup: true, ..expected })
        );
        assert_eq!(decode(&[0], &[1], &[]), Err(CorruptRow));
    }
}
