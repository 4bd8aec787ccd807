//! Storage snapshots that outlive one load. A slot's leader reads the chunks of a slot snapshot from one.

use crate::{Family, Load, MemoryStore, QueryResult, Snapshot, SnapshotAccess, SnapshotOp, execute_load, keys};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_base::error::StoreFault;
use wukong_base::ids::SlotId;

/// The snapshots that a store holds: at most one per slot. They do not survive the process.
#[derive(Clone, Debug)]
pub struct HeldSnapshots<S = MemoryStore>(BTreeMap<SlotId, (u64, Arc<S>)>);

impl<S> Default for HeldSnapshots<S> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<S> HeldSnapshots<S> {
    /// Performs the snapshot operation of `load`, and calls `take` if that needs a new snapshot. Returns the snapshot
    /// that the queries must read, or `None` for the current rows.
    ///
    /// # Errors
    /// Fails if `take` fails, or if the snapshot to read is not held.
    pub fn select(
        &mut self,
        load: &Load,
        take: impl FnOnce(SlotId) -> Result<S, StoreFault>,
    ) -> Result<Option<Arc<S>>, StoreFault> {
        let Some(SnapshotAccess { slot, id, op }) = load.snapshot else { return Ok(None) };
        if op == SnapshotOp::Take {
            self.0.insert(slot, (id, Arc::new(take(slot)?)));
        }
        match (self.0.get(&slot).filter(|(held, _)| *held == id), op) {
            (Some(_), SnapshotOp::Release) => Ok(self.0.remove(&slot).map(|(_, snapshot)| snapshot)),
            (None, SnapshotOp::Release) => Ok(None),
            (Some((_, snapshot)), _) => Ok(Some(Arc::clone(snapshot))),
            (None, _) => Err(StoreFault::Io),
        }
    }

    /// Returns the number of held snapshots.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }
}

impl HeldSnapshots {
    /// Executes `load` for a `store` that has no snapshots of its own. A snapshot is then a copy of the rows.
    ///
    /// # Errors
    /// Fails like [`Self::select`].
    pub fn execute(&mut self, store: &impl Snapshot, load: &Load) -> Result<Vec<QueryResult>, StoreFault> {
        match self.select(load, |slot| MemoryStore::copy_meta_rows(store, slot))? {
            Some(snapshot) => execute_load(&*snapshot, load),
            None => execute_load(store, load),
        }
    }
}

impl MemoryStore {
    /// Copies the rows that a held snapshot of `slot` covers.
    ///
    /// # Errors
    /// Fails if `store` could not be read.
    pub fn copy_meta_rows(store: &impl Snapshot, slot: SlotId) -> Result<Self, StoreFault> {
        let mut copy = Self::default();
        let (from, to) = keys::slot_range(slot);
        store.scan(Family::Meta, &from, &to, false, &mut |key, row| {
            copy.0.insert((Family::Meta, key.to_vec()), row.to_vec());
            true
        })?;
        Ok(copy)
    }
}
