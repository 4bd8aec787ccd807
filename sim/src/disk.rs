//! The simulated disk: one write-ahead log for all shards of a node. What is written is visible at once; what is
//! synced survives; a crash keeps a prefix of whole batches (docs/internals/storage.md, "What the storage thread promises").

use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use wukong_core::error::StoreFault;
use wukong_core::store::{Family, Snapshot, Write, WriteBatch, visit_rows};

/// A stored value and the batch that wrote it.
#[derive(Clone, Debug)]
pub struct Row {
    pub value: Bytes,
    /// Number of the batch, counted from 1.
    pub batch_no: u64,
}

type ColumnFamily = BTreeMap<Bytes, Row>;
type UndoEntry = (Family, Bytes, Option<Row>);

/// One store. `Clone` gives an independent disk with the same contents.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    column_families: [ColumnFamily; Family::ALL.len()],
    /// How to take back each batch that is not synced, oldest first.
    undo: VecDeque<Vec<UndoEntry>>,
    /// Batches written since the disk was made, minus those a crash took back.
    written: u64,
    synced: u64,
    /// The most bytes that were unsynced at once.
    pub unsynced_batches_max: usize,
}

impl Disk {
    /// Writes a batch; returns its number.
    pub fn write(&mut self, batch: &WriteBatch) -> u64 {
        self.written += 1;
        let batch_no = self.written;
        let mut undo = Vec::with_capacity(batch.len() as usize);
        for write in batch {
            match write {
                Write::Put { family, key, value } => {
                    let (key, row) =
                        (Bytes::copy_from_slice(key), Row { value: Bytes::copy_from_slice(value), batch_no });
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
        self.undo.push_back(undo);
        self.unsynced_batches_max = self.unsynced_batches_max.max(self.undo.len());
        batch_no
    }

    /// Everything up to batch `number` is durable from now on.
    pub fn sync(&mut self, batch_no: u64) {
        while self.synced < batch_no.min(self.written) {
            self.synced += 1;
            self.undo.pop_front();
        }
    }

    #[must_use]
    pub const fn written(&self) -> u64 {
        self.written
    }

    /// Number of the last durable batch.
    #[must_use]
    pub const fn synced(&self) -> u64 {
        self.synced
    }

    /// Power fails: batches above `keep` are gone (synced ones never). What is left is durable.
    pub fn crash(&mut self, keep_up_to: u64) {
        let keep_up_to = keep_up_to.clamp(self.synced, self.written);
        while self.written > keep_up_to {
            self.written -= 1;
            for (family, key, old) in self.undo.pop_back().into_iter().flatten().rev() {
                let cf = &mut self.column_families[family as usize];
                match old {
                    Some(row) => cf.insert(key, row),
                    None => cf.remove(&key),
                };
            }
        }
        self.sync(self.written);
    }

    #[must_use]
    pub fn row(&self, family: Family, key: &[u8]) -> Option<&Row> {
        self.column_families[family as usize].get(key)
    }

    /// What a crash that keeps nothing unsynced would leave of a row.
    #[must_use]
    pub fn durable_row(&self, family: Family, key: &[u8]) -> Option<&Row> {
        let first_undo = self.undo.iter().flatten().find(|(f, k, _)| *f == family && k == key);
        first_undo.map_or_else(|| self.row(family, key), |(.., row)| row.as_ref())
    }

    /// Rows with `from <= key < to`, in key order.
    pub fn rows<'a>(
        &'a self,
        family: Family,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Row)> {
        range(&self.column_families[family as usize], from, to)
    }

    /// All rows of a family.
    pub fn all_rows(&self, family: Family) -> impl Iterator<Item = (&Bytes, &Row)> {
        self.column_families[family as usize].iter()
    }

    /// Rows of each family.
    pub fn row_counts(&self) -> impl Iterator<Item = usize> {
        self.column_families.iter().map(|cf| cf.len())
    }

    /// Hash of the contents, for comparing two runs.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut hash = crate::hash::TraceHash::default();
        for cf in &self.column_families {
            for (k, row) in cf {
                hash.add_bytes(k);
                hash.add_bytes(&row.value);
            }
        }
        hash.value()
    }
}

fn range<'a>(
    cf: &'a ColumnFamily,
    from: &[u8],
    to: &[u8],
) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Row)> + use<'a> {
    let empty = from >= to;
    let (from, to) = if empty { (from, from) } else { (from, to) };
    let (lo, hi) = (Bound::Included(from), if empty { Bound::Included(from) } else { Bound::Excluded(to) });
    cf.range::<[u8], _>((lo, hi)).filter(move |_| !empty)
}

/// A disk without what is not synced; point reads only.
pub struct SyncedView<'a>(pub &'a Disk);

impl Snapshot for SyncedView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreFault> {
        Ok(self.0.durable_row(family, key).map(|r| r.value.clone()))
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
        Ok(self.row(family, key).map(|r| r.value.clone()))
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFault> {
        visit_rows(self.rows(family, from, to).map(|(key, row)| (&**key, &*row.value)), reverse, visit);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_core::store::{Load, Query, QueryResult, execute_load};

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
            match execute_load(&d, &Load { queries: vec![query] }).unwrap().remove(0) {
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
