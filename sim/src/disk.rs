//! The simulated disk of a node, modeled as one write-ahead log that all shards share.
//!
//! A write batch is visible immediately and is durable after a sync. Batches are atomic. After a crash, all synced
//! batches remain. The oldest unsynced batches of each shard may also remain, but never a batch without the earlier
//! ones of its shard. This is the contract of the storage thread in docs/internals/storage.md.

use bytes::Bytes;
use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use wukong_core::error::StoreFault;
use wukong_core::store::{Family, HeldSnapshots, Load, QueryResult, Snapshot, Write, WriteBatch};

/// A stored value and the batch that wrote it.
#[derive(Clone, Debug)]
pub struct Row {
    /// The stored bytes.
    pub value: Bytes,
    /// Number of the batch that wrote the value. The first batch has number 1.
    pub batch_no: u64,
}

/// The way in which a row is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corruption {
    /// The checksum of the row's block fails, and with it each read that touches the row.
    Unreadable,
    /// A read returns other bytes, so only the row's own checksum fails.
    Garbled,
}

type ColumnFamily = BTreeMap<Bytes, Row>;
/// A column family, a key, and the row that the key had before a write. The row is `None` if the key did not exist.
type UndoEntry = (Family, Bytes, Option<Row>);

/// A batch that a crash can still lose.
#[derive(Clone, Debug)]
struct UnsyncedBatch {
    shard: u8,
    undo: Vec<UndoEntry>,
}

/// An in-memory key-value store that can lose unsynced writes. A clone is an independent disk with the same contents.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    column_families: [ColumnFamily; Family::ALL.len()],
    snapshots: RefCell<HeldSnapshots>,
    /// The unsynced batches, oldest first.
    unsynced: VecDeque<UnsyncedBatch>,
    /// Number of the last batch that was written and not lost in a crash.
    written: u64,
    /// Number of the last durable batch.
    synced: u64,
    /// Peak number of unsynced batches.
    pub unsynced_batches_max: usize,
    /// The key of a row that a shard changed while another shard's write of it was unsynced. A parallel storage round
    /// could apply the two writes in either order.
    pub shared_row: Option<Bytes>,
    /// The rows that were corrupted, each with its `batch_no` at that time, by column family and key.
    corrupted: [BTreeMap<Bytes, (u64, Corruption)>; Family::ALL.len()],
}

impl Disk {
    /// Executes `load`, including its operation on a held snapshot.
    pub(crate) fn load(&self, load: &Load) -> Result<Vec<QueryResult>, StoreFault> {
        self.snapshots.borrow_mut().execute(self, load)
    }

    /// Returns the number of snapshots that the shards hold.
    pub(crate) fn held_snapshot_count(&self) -> usize {
        self.snapshots.borrow().count()
    }

    /// Applies a batch of shard 0 without syncing it and returns its batch number.
    pub fn write(&mut self, batch: &WriteBatch) -> u64 {
        self.write_for_shard(0, batch)
    }

    /// Applies a batch of `shard` without syncing it and returns its batch number.
    pub fn write_for_shard(&mut self, shard: u8, batch: &WriteBatch) -> u64 {
        self.written += 1;
        let batch_no = self.written;
        let mut undo = Vec::with_capacity(batch.len() as usize);
        for write in batch {
            match write {
                Write::Put { family, key, value } => {
                    let key = Bytes::copy_from_slice(key);
                    let row = Row { value: Bytes::copy_from_slice(value), batch_no };
                    let old = self.column_families[family as usize].insert(key.clone(), row);
                    undo.push((family, key, old));
                }
                Write::Delete { family, key } => {
                    if let Some((key, old)) = self.column_families[family as usize].remove_entry(key) {
                        undo.push((family, key, Some(old)));
                    }
                }
                Write::DeleteRange { family, from, to } => {
                    let cf = &mut self.column_families[family as usize];
                    let keys: Vec<Bytes> = range(cf, from, to).map(|(k, _)| k.clone()).collect();
                    for key in keys {
                        let old = cf.remove(&key);
                        undo.push((family, key, old));
                    }
                }
            }
        }
        let is_of_other_shard = |row: &Row| self.unsynced_writer(row.batch_no).is_some_and(|writer| writer != shard);
        if let Some((_, key, _)) = undo.iter().find(|(.., old)| old.as_ref().is_some_and(is_of_other_shard)) {
            self.shared_row = Some(key.clone());
        }
        self.unsynced.push_back(UnsyncedBatch { shard, undo });
        self.unsynced_batches_max = self.unsynced_batches_max.max(self.unsynced.len());
        batch_no
    }

    /// Returns the shard that wrote batch `batch_no`, or `None` if that batch is synced or does not exist.
    fn unsynced_writer(&self, batch_no: u64) -> Option<u8> {
        self.unsynced.get(batch_no.checked_sub(self.synced + 1)? as usize).map(|batch| batch.shard)
    }

    /// Makes all batches up to and including `batch_no` durable.
    pub fn sync(&mut self, batch_no: u64) {
        while self.synced < batch_no.min(self.written) {
            self.synced += 1;
            self.unsynced.pop_front();
        }
    }

    /// Returns the number of the last written batch, or 0 if there is none.
    #[must_use]
    pub const fn written(&self) -> u64 {
        self.written
    }

    /// Returns the number of the last durable batch, or 0 if there is none.
    #[must_use]
    pub const fn synced(&self) -> u64 {
        self.synced
    }

    /// Simulates a crash that loses the unsynced batches after `keep_up_to`. The remaining batches become durable.
    pub fn crash(&mut self, keep_up_to: u64) {
        self.crash_by_shard(|_| keep_up_to);
    }

    /// Like [`Self::crash`], but each shard keeps its batches up to `keep_up_to(shard)`, as after a crash during a
    /// parallel storage round. Returns `true` if a lost batch is older than a remaining one.
    pub fn crash_by_shard(&mut self, keep_up_to: impl Fn(u8) -> u64) -> bool {
        self.snapshots.take();
        let mut last_kept = None;
        let mut has_gap = false;
        while let Some(UnsyncedBatch { shard, undo }) = self.unsynced.pop_back() {
            let batch_no = self.synced + self.unsynced.len() as u64 + 1;
            if batch_no <= keep_up_to(shard) {
                last_kept.get_or_insert(batch_no);
                continue;
            }
            has_gap |= last_kept.is_some();
            for (family, key, old) in undo.into_iter().rev() {
                let cf = &mut self.column_families[family as usize];
                match old {
                    Some(row) => cf.insert(key, row),
                    None => cf.remove(&key),
                };
            }
        }
        self.written = last_kept.unwrap_or(self.synced);
        self.synced = self.written;
        has_gap
    }

    /// Returns the current row of `key`, including unsynced writes.
    #[must_use]
    pub fn row(&self, family: Family, key: &[u8]) -> Option<&Row> {
        self.column_families[family as usize].get(key)
    }

    /// Corrupts the row `key` until it is written again. Only loads notice that: [`Self::row`] returns the intact row.
    pub fn corrupt(&mut self, family: Family, key: &[u8], corruption: Corruption) {
        let entry = self.row(family, key).map(|row| (Bytes::copy_from_slice(key), (row.batch_no, corruption)));
        self.corrupted[family as usize].extend(entry);
    }

    /// Returns whether the row `key` exists and is corrupt.
    #[must_use]
    pub fn is_corrupt(&self, family: Family, key: &[u8]) -> bool {
        self.row(family, key).is_some_and(|row| self.corruption_of(family, key, row).is_some())
    }

    /// Returns the keys of the rows that were ever corrupted. They may have been written again or deleted since.
    pub fn corrupted_keys(&self, family: Family) -> impl Iterator<Item = &Bytes> {
        self.corrupted[family as usize].keys()
    }

    /// Returns whether `key` is among the [`Self::corrupted_keys`].
    #[must_use]
    pub fn was_corrupted(&self, family: Family, key: &[u8]) -> bool {
        self.corrupted[family as usize].contains_key(key)
    }

    /// Returns whether any row is corrupt.
    #[must_use]
    pub fn has_corrupt_rows(&self) -> bool {
        Family::ALL.into_iter().any(|family| self.corrupted_keys(family).any(|key| self.is_corrupt(family, key)))
    }

    fn corruption_of(&self, family: Family, key: &[u8], row: &Row) -> Option<Corruption> {
        let (batch_no, corruption) = self.corrupted[family as usize].get(key)?;
        (*batch_no == row.batch_no).then_some(*corruption)
    }

    /// Returns the value that a load gets for `row`.
    fn read<'a>(&self, family: Family, key: &[u8], row: &'a Row) -> Result<Cow<'a, Bytes>, StoreFault> {
        match self.corruption_of(family, key, row) {
            None => Ok(Cow::Borrowed(&row.value)),
            Some(Corruption::Unreadable) => Err(StoreFault::Corrupt),
            Some(Corruption::Garbled) => {
                let mut value = row.value.to_vec();
                value.iter_mut().skip(row.value.len() / 2).take(1).for_each(|byte| *byte ^= 1);
                Ok(Cow::Owned(value.into()))
            }
        }
    }

    /// Returns the row that `key` would have after a crash that loses all unsynced writes.
    #[must_use]
    pub fn durable_row(&self, family: Family, key: &[u8]) -> Option<&Row> {
        let mut undo = self.unsynced.iter().flat_map(|batch| &batch.undo);
        let first_undo = undo.find(|(f, k, _)| *f == family && k == key);
        first_undo.map_or_else(|| self.row(family, key), |(.., row)| row.as_ref())
    }

    /// Returns the rows with `from <= key < to`, in key order.
    pub fn rows<'a>(
        &'a self,
        family: Family,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Row)> {
        range(&self.column_families[family as usize], from, to)
    }

    /// Returns all rows of a column family, in key order.
    pub fn all_rows(&self, family: Family) -> impl Iterator<Item = (&Bytes, &Row)> {
        self.column_families[family as usize].iter()
    }

    /// Returns the number of rows in each column family.
    pub fn row_counts(&self) -> impl Iterator<Item = usize> {
        self.column_families.iter().map(|cf| cf.len())
    }
}

fn range<'a>(
    cf: &'a ColumnFamily,
    from: &[u8],
    to: &[u8],
) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Row)> + use<'a> {
    // `BTreeMap::range` panics if the start is after the end. For an empty range, use the valid bounds `from..=from`
    // instead, and filter out the row that they may match.
    let empty = from >= to;
    let (from, to) = if empty { (from, from) } else { (from, to) };
    let lo = Bound::Included(from);
    let hi = if empty { Bound::Included(from) } else { Bound::Excluded(to) };
    cf.range::<[u8], _>((lo, hi)).filter(move |_| !empty)
}

/// A view of a disk that contains only synced writes. Point reads work, but scans always return an error.
pub struct SyncedView<'a>(pub &'a Disk);

impl Snapshot for SyncedView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreFault> {
        self.0.durable_row(family, key).map(|row| self.0.read(family, key, row).map(Cow::into_owned)).transpose()
    }

    fn scan(
        &self,
        _: Family,
        _: &[u8],
        _: &[u8],
        _: bool,
        _: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFault> {
        Err(StoreFault::Io)
    }
}

impl Snapshot for Disk {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreFault> {
        self.row(family, key).map(|row| self.read(family, key, row).map(Cow::into_owned)).transpose()
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFault> {
        let mut rows = self.rows(family, from, to);
        while let Some((key, row)) = if reverse { rows.next_back() } else { rows.next() } {
            if !visit(key, &self.read(family, key, row)?) {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_core::store::{Query, execute_load};

    fn put(pairs: &[(&[u8], &[u8])]) -> WriteBatch {
        let mut b = WriteBatch::new();
        pairs.iter().for_each(|(k, v)| b.put(Family::Log, k, v));
        b
    }

    fn value(d: &Disk, key: &[u8]) -> Option<Vec<u8>> {
        d.row(Family::Log, key).map(|r| r.value.to_vec())
    }

    #[test]
    fn crash_keeps_prefix_of_whole_batches() {
        let mut d = Disk::default();
        d.write(&put(&[(b"a", b"1"), (b"b", b"1")]));
        d.sync(1);
        d.write(&put(&[(b"a", b"2"), (b"c", b"2")]));
        let mut b = WriteBatch::new();
        b.delete(Family::Log, b"b");
        b.delete_range(Family::Log, b"a", b"c");
        b.put(Family::Log, b"d", b"3");
        d.write(&b);
        assert_eq!((value(&d, b"a"), value(&d, b"c")), (None, Some(b"2".to_vec())));
        let durable = |key: &[u8]| d.durable_row(Family::Log, key).map(|r| r.value.to_vec());
        assert_eq!((durable(b"a"), durable(b"c"), durable(b"d")), (Some(b"1".to_vec()), None, None));

        for (keep_up_to, expected) in [(3, "c=2 d=3"), (2, "a=2 b=1 c=2"), (0, "a=1 b=1")] {
            let mut d = d.clone();
            d.crash(keep_up_to);
            let text: Vec<String> = d
                .all_rows(Family::Log)
                .map(|(k, r)| format!("{}={}", String::from_utf8_lossy(k), String::from_utf8_lossy(&r.value)))
                .collect();
            assert_eq!(text.join(" "), expected, "keep {keep_up_to}");
            assert_eq!(d.synced(), d.written());
        }
    }

    #[test]
    fn crash_by_shard_keeps_prefix_of_each_shard() {
        let mut d = Disk::default();
        for (shard, key, value) in [(0, b"a", b"1"), (0, b"a", b"2"), (1, b"b", b"3"), (1, b"b", b"4")] {
            d.write_for_shard(shard, &put(&[(key, value)]));
        }
        assert!(!d.clone().crash_by_shard(|shard| [4, 3][usize::from(shard)]));
        assert!(d.crash_by_shard(|shard| [1, 3][usize::from(shard)]));
        assert_eq!((value(&d, b"a"), value(&d, b"b")), (Some(b"1".to_vec()), Some(b"3".to_vec())));
        assert_eq!((d.synced(), d.written()), (3, 3));
    }

    #[test]
    fn unsynced_writes_of_two_shards_to_one_row_are_reported() {
        let mut d = Disk::default();
        d.write_for_shard(0, &put(&[(b"a", b"1")]));
        d.sync(1);
        d.write_for_shard(1, &put(&[(b"a", b"2")]));
        d.write_for_shard(1, &put(&[(b"a", b"3")]));
        assert_eq!(d.shared_row, None);
        d.write_for_shard(0, &put(&[(b"a", b"4")]));
        assert_eq!(d.shared_row.as_deref(), Some(&b"a"[..]));
    }

    #[test]
    fn ranges_are_bounded_and_reversible() {
        let mut d = Disk::default();
        d.write(&put(&[(b"a", b"1"), (b"b", b"2"), (b"c", b"3"), (b"d", b"4")]));
        let scan_keys = |from: &'static [u8], to: &'static [u8], reverse, rows_max| {
            let query = Query::Range {
                family: Family::Log,
                from: Bytes::from_static(from),
                to: Bytes::from_static(to),
                rows_max,
                bytes_max: 100,
                reverse,
            };
            match execute_load(&d, &Load::new(vec![query])).unwrap().remove(0) {
                QueryResult::Page { rows, more } => (rows.iter().map(|(k, _)| k[0] as char).collect::<String>(), more),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(scan_keys(b"b", b"d", false, 9), ("bc".into(), false));
        assert_eq!(scan_keys(b"a", b"e", true, 3), ("dcb".into(), true));
        assert_eq!(scan_keys(b"d", b"b", false, 9), (String::new(), false));
        assert_eq!(scan_keys(b"b", b"b", false, 9), (String::new(), false));
    }
}
