//! An in-memory store for tests and examples.
//!
//! Every write is visible immediately and is never lost. To test the loss of unsynced writes, use the simulated disk in
//! `sim`.

use super::{Family, Snapshot, Write, WriteBatch, visit_rows};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Bound;
use wukong_base::error::StoreFault;

/// A store that holds all rows in one sorted map from `(column family, key)` to value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryStore(pub BTreeMap<(Family, Vec<u8>), Vec<u8>>);

impl MemoryStore {
    /// Applies the writes of `batch` in order.
    pub fn write(&mut self, batch: &WriteBatch) {
        for write in batch {
            match write {
                Write::Put { family, key, value } => {
                    self.0.insert((family, key.to_vec()), value.to_vec());
                }
                Write::Delete { family, key } => {
                    self.0.remove(&(family, key.to_vec()));
                }
                Write::DeleteRange { family, from, to } => {
                    let deleted_keys: Vec<_> = self.range(family, from, to).map(|(key, _)| key.clone()).collect();
                    for key in deleted_keys {
                        self.0.remove(&key);
                    }
                }
            }
        }
    }

    /// Returns the total size of all keys and values in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|((_, key), value)| key.len() + value.len()).sum()
    }

    fn range<'a>(
        &'a self,
        family: Family,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&'a (Family, Vec<u8>), &'a Vec<u8>)> + use<'a> {
        let from = (family, from.to_vec());
        let to = (family, to.to_vec());
        // Callers may pass `to < from`, on which `BTreeMap::range` would panic. Treat such a range as empty.
        let to = if to < from { from.clone() } else { to };
        self.0.range((Bound::Included(from), Bound::Excluded(to)))
    }
}

impl Snapshot for MemoryStore {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreFault> {
        Ok(self.0.get(&(family, key.to_vec())).map(|value| Bytes::copy_from_slice(value)))
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFault> {
        visit_rows(self.range(family, from, to).map(|((_, key), value)| (&**key, &**value)), reverse, visit);
        Ok(())
    }
}
