//! Shares a log's deleted seqs between reads. A log can have 100,000 deleted ranges, which are too many to decode or
//! to copy for each read.

use super::limits;
use crate::ctx::Ctx;
use crate::instrument::Site;
use crate::store::retention::Deletions;
use crate::store::rows::{CorruptRow, RowFormat};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use bytes::Bytes;
use core::ops::Range;

/// The large [`Deletions`] rows that reads have decoded. The key is the encoded row, so an entry cannot be outdated.
#[derive(Clone, Debug, Default)]
pub(super) struct DeletionsCache {
    /// The most recently used row comes first.
    rows: VecDeque<(Bytes, Arc<Deletions>)>,
    /// The total size of the encoded rows.
    bytes: usize,
}

impl DeletionsCache {
    /// Decodes `row`, unless it is cached. Only a large row is added to the cache.
    pub fn decode(&mut self, ctx: &mut Ctx, row: &Bytes) -> Result<Arc<Deletions>, CorruptRow> {
        if row.len() >= limits::DELETIONS_CACHE_ROW_BYTES_MIN || ctx.instruments.inject(Site::DeletionsCached, None) {
            self.get_or_insert(row)
        } else {
            Deletions::decode(row).map(Arc::new)
        }
    }

    fn get_or_insert(&mut self, row: &Bytes) -> Result<Arc<Deletions>, CorruptRow> {
        let position = self.rows.iter().position(|(cached, _)| cached == row);
        let (row, decoded) = match position.and_then(|position| self.rows.remove(position)) {
            Some(entry) => entry,
            None => {
                // The loaded row may be a slice of a larger buffer.
                let row = Bytes::copy_from_slice(row);
                let decoded = Arc::new(Deletions::decode(&row)?);
                self.bytes += row.len();
                (row, decoded)
            }
        };
        self.rows.push_front((row, decoded.clone()));
        while self.bytes > limits::DELETIONS_CACHE_BYTES
            && let Some((evicted, _)) = self.rows.pop_back()
        {
            self.bytes -= evicted.len();
        }
        Ok(decoded)
    }
}

/// The seqs that are deleted, or that are hidden by the viewer's floor. The methods are those of a `SeqSet`.
#[derive(Clone, Debug)]
pub(super) struct DeletedSeqs {
    row: Option<Arc<Deletions>>,
    prefix_end: u64,
}

impl DeletedSeqs {
    /// Returns the union of the deleted seqs in `row` and `1..=floor`.
    pub fn new(row: Option<Arc<Deletions>>, floor: u64) -> Self {
        let prefix_end = row.as_ref().map_or(floor, |row| row.seqs.first_outside(floor + 1) - 1);
        Self { row, prefix_end }
    }

    pub const fn prefix_end(&self) -> u64 {
        self.prefix_end
    }

    pub fn last(&self) -> u64 {
        self.row.as_ref().map_or(0, |row| row.seqs.last()).max(self.prefix_end)
    }

    /// Returns whether the slot may store the senders of deleted messages. `covers_prefix` is `true` if it also stores
    /// those of the deleted prefix.
    pub fn has_sender_rows(&self, covers_prefix: bool) -> bool {
        self.last() > if covers_prefix { 0 } else { self.prefix_end() }
    }

    pub fn contains(&self, seq: u64) -> bool {
        self.run_at(seq).0
    }

    pub fn run_at(&self, seq: u64) -> (bool, Range<u64>) {
        let (is_inside, run) = self.row.as_ref().map_or((false, 0..u64::MAX), |row| row.seqs.run_at(seq));
        if self.prefix_end == 0 {
            (is_inside, run)
        } else if seq == 0 {
            (false, 0..1)
        } else if seq <= self.prefix_end {
            (true, 1..self.prefix_end + 1)
        } else {
            (is_inside, run.start.max(self.prefix_end + 1)..run.end)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ChannelKey;

    fn deletions(seqs: impl Iterator<Item = u64>) -> Deletions {
        Deletions { seqs: seqs.collect(), ..Deletions::empty(&ChannelKey { id: "g".into(), kind: 2 }) }
    }

    #[test]
    fn large_row_is_decoded_once_while_it_is_in_use() {
        let row = |first: u64| deletions((first..200_000).step_by(2)).to_bytes();
        let (mut cache, busy) = (DeletionsCache::default(), row(1));
        let shared = cache.get_or_insert(&busy).unwrap();
        for first in 2..14 {
            assert_eq!(cache.get_or_insert(&row(first)).unwrap().seqs.first_inside(1), first);
            assert!(Arc::ptr_eq(&shared, &cache.get_or_insert(&busy).unwrap()));
        }
        assert_eq!(cache.rows.len(), limits::DELETIONS_CACHE_BYTES / busy.len());
    }

    #[test]
    fn floor_acts_like_a_deleted_prefix() {
        for bits in 0..64_u64 {
            for floor in 0..8_u64 {
                let row = deletions((1..7_u64).filter(|seq| bits & (1 << (seq - 1)) != 0));
                let expected = row.seqs.union(&(1..=floor).collect());
                let actual = DeletedSeqs::new((bits > 0).then(|| Arc::new(row)), floor);
                assert_eq!((actual.prefix_end(), actual.last()), (expected.prefix_end(), expected.last()));
                (0..9).for_each(|seq| assert_eq!(actual.run_at(seq), expected.run_at(seq)));
            }
        }
    }
}
