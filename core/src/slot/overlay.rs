//! Rows of a slot's tables in memory: applied but not yet on disk, needed by queued commands, or recently used.
//!
//! Results do not depend on what is resident (decisions A4): a row is kept while anything in flight could
//! otherwise see an older version of it, and only then by choice.

use crate::limits;
use crate::map::BTreeMap;
use alloc::collections::VecDeque;
use bytes::Bytes;

#[derive(Clone, Debug, Default)]
struct CachedRow {
    /// `None` = not known; `Some(None)` = known to be absent.
    value: Option<Option<Bytes>>,
    /// Queued commands and reads in flight that need it.
    pins: u32,
    /// Persists in flight that carry it.
    dirty: u32,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Overlay {
    rows: BTreeMap<Bytes, CachedRow>,
    /// Rows that were clean and unpinned when they were added here, oldest first.
    idle: VecDeque<Bytes>,
    rows_max: usize,
    /// The planted bug: evicts although a load in flight holds an older version.
    evicts_pinned: bool,
}

impl Overlay {
    #[must_use]
    pub const fn new(rows_max: usize) -> Self {
        Self { rows: BTreeMap::new(), idle: VecDeque::new(), rows_max, evicts_pinned: false }
    }

    /// With the planted bug.
    #[must_use]
    pub fn new_evicting_pinned(rows_max: usize) -> Self {
        Self { evicts_pinned: true, ..Self::new(rows_max) }
    }

    /// The row, if it is resident: `Some(None)` = known to be absent.
    #[must_use]
    pub fn peek(&self, key: &Bytes) -> Option<Option<Bytes>> {
        self.rows.get(key).and_then(|r| r.value.clone())
    }

    /// Keeps the row from now on; true when it must be loaded.
    pub fn pin(&mut self, key: &Bytes) -> bool {
        let row = self.rows.entry(key.clone()).or_default();
        row.pins += 1;
        row.value.is_none()
    }

    /// A load answered. A version already resident is newer than any loaded one.
    pub fn on_loaded(&mut self, key: &Bytes, value: Option<Bytes>) {
        let row = self.rows.get_mut(key).filter(|row| row.pins > 0).expect("whoever loads a row keeps it");
        if self.evicts_pinned && row.dirty == 0 {
            row.value = None;
        }
        if row.value.is_none() {
            row.value = Some(value);
        }
    }

    pub fn unpin(&mut self, key: &Bytes) {
        if let Some(row) = self.rows.get_mut(key) {
            assert!(row.pins > 0, "unpin without pin");
            row.pins -= 1;
            self.release_if_idle(key);
        }
    }

    /// An applied command wrote the row, or took it away; its Persist starts with this turn's batch.
    pub fn write(&mut self, key: Bytes, value: Option<Bytes>) {
        let row = self.rows.entry(key).or_default();
        row.value = Some(value);
        row.dirty += 1;
    }

    /// One Persist that carried the row is complete.
    pub fn on_persisted(&mut self, key: &Bytes) {
        if let Some(row) = self.rows.get_mut(key) {
            assert!(row.dirty > 0, "clean without write");
            row.dirty -= 1;
            self.release_if_idle(key);
        }
    }

    fn release_if_idle(&mut self, key: &Bytes) {
        let Some(row) = self.rows.get_mut(key) else {
            return;
        };
        if self.evicts_pinned && row.dirty == 0 && row.value.is_some() {
            // The bug: forget the newer row although a load in flight still holds the older one.
            if row.pins == 0 {
                self.rows.remove(key);
            } else {
                row.value = None;
            }
            return;
        }
        if row.pins == 0 && row.dirty == 0 {
            if row.value.iter().flatten().any(|v| v.len() > limits::OVERLAY_ROW_BYTES_MAX) {
                self.rows.remove(key);
                return;
            }
            self.idle.push_back(key.clone());
            self.evict();
        }
    }

    fn evict(&mut self) {
        while self.idle.len() > self.rows_max {
            let Some(key) = self.idle.pop_front() else {
                return;
            };
            if self.rows.get(&key).is_some_and(|r| r.pins == 0 && r.dirty == 0) {
                self.rows.remove(&key);
            }
        }
    }

    /// Rows that something under way needs, or writes.
    #[must_use]
    pub fn busy_rows(&self) -> usize {
        self.rows.values().filter(|r| r.pins > 0 || r.dirty > 0).count()
    }

    /// There is none.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.busy_rows() == 0
    }

    /// Forgets everything. Only when it is quiet.
    pub fn clear(&mut self) {
        assert!(self.is_idle(), "rows that something needs are forgotten");
        self.rows.clear();
        self.idle.clear();
    }

    /// Rows resident.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use crate::slot::overlay::*;

    const KEY: Bytes = Bytes::from_static(b"k");
    const NEW: Bytes = Bytes::from_static(b"new");
    const OLD: Bytes = Bytes::from_static(b"old");

    #[test]
    fn in_flight_load_does_not_overwrite_newer_row() {
        let mut overlay = Overlay::new(0);
        assert!(overlay.pin(&KEY));
        overlay.write(KEY, Some(NEW));
        overlay.on_persisted(&KEY);
        overlay.on_loaded(&KEY, Some(OLD));
        assert_eq!(overlay.peek(&KEY), Some(Some(NEW)));
        overlay.unpin(&KEY);
        assert_eq!(overlay.peek(&KEY), None, "with size 0 nothing idle stays");
    }

    #[test]
    fn oversized_row_is_not_cached() {
        let mut overlay = Overlay::new(9);
        for (len, cached) in [(limits::OVERLAY_ROW_BYTES_MAX, true), (limits::OVERLAY_ROW_BYTES_MAX + 1, false)] {
            overlay.write(KEY, Some(Bytes::from(alloc::vec![0; len])));
            overlay.on_persisted(&KEY);
            assert_eq!(overlay.peek(&KEY).is_some(), cached);
        }
    }

    #[test]
    fn idle_rows_are_evicted_oldest_first() {
        let mut overlay = Overlay::new(1);
        for k in [b"a".as_slice(), b"b"] {
            let k = Bytes::from_static(k);
            overlay.pin(&k);
            overlay.on_loaded(&k, None);
            overlay.unpin(&k);
        }
        assert_eq!(overlay.peek(&Bytes::from_static(b"a")), None);
        assert_eq!(overlay.peek(&Bytes::from_static(b"b")), Some(None));
        assert_eq!(overlay.len(), 1);
    }
}
