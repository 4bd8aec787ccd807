//! The *overlay*, an in-memory cache of a slot's table rows.
//!
//! It holds three kinds of rows. *Dirty* rows were written by an applied command (a slot log entry) but are not durable
//! yet. *Pinned* rows are needed by a queued command, a read or a load from disk that is in flight. *Idle* rows are
//! neither dirty nor pinned, but were used recently.
//!
//! The result of a command never depends on which rows are cached (decisions A4). Dirty and pinned rows must not be
//! evicted, because an operation could then get an older version from disk. Keeping idle rows is only an optimization.

use super::limits;
use super::membership_cache::MembershipCache;
use super::unread_cache::UnreadCache;
use crate::map::{EntryRef, Map, hasher};
use alloc::collections::VecDeque;
use bytes::Bytes;

#[derive(Clone, Debug, Default)]
struct CachedRow {
    /// The row's value. `None` means that it is not loaded, and `Some(None)` that the row does not exist.
    value: Option<Option<Bytes>>,
    /// The number of queued commands, reads and loads in flight that need the row.
    pins: u32,
    /// The number of writes of the row that are not durable yet.
    dirty: u32,
    /// Whether only [`Overlay::pin_once`] has pinned the row, which is then evicted as soon as it is idle.
    is_single_use: bool,
}

/// The row cache of one slot. Pinned and dirty rows are never evicted, and idle rows are evicted oldest first.
#[derive(Clone, Debug)]
pub struct Overlay {
    rows: Map<Bytes, CachedRow>,
    /// The eviction queue, oldest first. A key may be listed several times, or may have become pinned or dirty again.
    idle: VecDeque<Bytes>,
    /// The maximum length of `idle`.
    rows_max: usize,
    pub(super) memberships: MembershipCache,
    pub(super) unread: UnreadCache,
}

impl Overlay {
    /// Creates an empty overlay that keeps at most `rows_max` idle rows.
    #[must_use]
    pub fn new(rows_max: usize, hash_seed: u64) -> Self {
        Self {
            rows: Map::with_hasher(hasher(hash_seed)),
            idle: VecDeque::new(),
            rows_max,
            memberships: MembershipCache::default(),
            unread: UnreadCache::new(hash_seed),
        }
    }

    /// Returns the cached row. `None` means that it is not cached, and `Some(None)` that the row does not exist.
    #[must_use]
    pub fn peek(&self, key: &Bytes) -> Option<Option<Bytes>> {
        self.rows.get(key).and_then(|r| r.value.clone())
    }

    /// Prevents the row's eviction until the matching [`Self::unpin`]. Returns `true` if the caller must load the row.
    pub fn pin(&mut self, key: &Bytes) -> bool {
        let row = self.rows.entry(key.clone()).or_default();
        row.pins += 1;
        row.is_single_use = false;
        row.value.is_none()
    }

    /// Like [`Self::pin`], for a row that is unlikely to be needed again soon. Such rows displace no idle row.
    pub fn pin_once(&mut self, key: &Bytes) -> bool {
        let new = || CachedRow { is_single_use: true, ..CachedRow::default() };
        let row = self.rows.entry(key.clone()).or_insert_with(new);
        row.pins += 1;
        row.value.is_none()
    }

    /// Caches a loaded row. An already cached value is kept, because it is at least as new as the loaded one.
    ///
    /// # Panics
    ///
    /// Panics if the row is not pinned.
    pub fn on_loaded(&mut self, key: &Bytes, value: Option<Bytes>) {
        let row = self.rows.get_mut(key).filter(|row| row.pins > 0).expect("a row must stay pinned while it is loaded");
        if row.value.is_none() {
            row.value = Some(value);
        }
    }

    /// Releases one pin on the row.
    ///
    /// # Panics
    ///
    /// Panics if the row is cached but not pinned.
    pub fn unpin(&mut self, key: &Bytes) {
        self.release(key, |row| {
            assert!(row.pins > 0, "unpin without pin");
            row.pins -= 1;
        });
    }

    /// Records that an applied command wrote the row, or deleted it if `value` is `None`.
    ///
    /// The caller must also add the write to the shard's write batch. The row stays dirty until the matching
    /// [`Self::on_persisted`]. Returns the key for that call, which shares its buffer with the cached key.
    pub fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Bytes {
        self.memberships.on_write(&key, value.as_ref());
        self.unread.on_write(&key, value.as_ref());
        let entry = self.rows.entry(key);
        let key = entry.key().clone();
        let row = entry.or_default();
        row.value = Some(value);
        row.dirty += 1;
        key
    }

    /// Records that one write of the row is durable.
    ///
    /// # Panics
    ///
    /// Panics if the row is cached but not dirty.
    pub fn on_persisted(&mut self, key: &Bytes) {
        self.release(key, |row| {
            assert!(row.dirty > 0, "on_persisted called for a row that is not dirty");
            row.dirty -= 1;
        });
    }

    /// Applies `update` to the row, and queues it for eviction if it is then neither pinned nor dirty. An oversized or
    /// single-use row is evicted immediately.
    fn release(&mut self, key: &Bytes, update: impl FnOnce(&mut CachedRow)) {
        let EntryRef::Occupied(mut entry) = self.rows.entry_ref(key) else { return };
        let row = entry.get_mut();
        update(row);
        if row.pins == 0 && row.dirty == 0 {
            if row.is_single_use || row.value.iter().flatten().any(|v| v.len() > limits::OVERLAY_ROW_BYTES_MAX) {
                entry.remove();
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

    /// Returns the number of rows that are pinned or dirty.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "the count does not depend on the iteration order")]
    pub fn busy_rows(&self) -> usize {
        self.rows.values().filter(|r| r.pins > 0 || r.dirty > 0).count()
    }

    /// Returns `true` if no row is pinned or dirty.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.busy_rows() == 0
    }

    /// Removes all rows.
    ///
    /// # Panics
    ///
    /// Panics if a row is pinned or dirty.
    pub fn clear(&mut self) {
        assert!(self.is_idle(), "overlay cleared while rows are pinned or dirty");
        self.rows.clear();
        self.idle.clear();
        self.memberships = MembershipCache::default();
        self.unread.clear();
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
        let mut overlay = Overlay::new(0, 1);
        assert!(overlay.pin(&KEY));
        overlay.write(KEY, Some(NEW));
        overlay.on_persisted(&KEY);
        overlay.on_loaded(&KEY, Some(OLD));
        assert_eq!(overlay.peek(&KEY), Some(Some(NEW)));
        overlay.unpin(&KEY);
        assert_eq!(overlay.peek(&KEY), None, "an overlay with capacity 0 must not keep idle rows");
    }

    #[test]
    fn single_use_row_is_kept_only_until_it_is_durable() {
        let mut overlay = Overlay::new(9, 1);
        assert!(overlay.pin_once(&KEY));
        overlay.write(KEY, Some(NEW));
        overlay.unpin(&KEY);
        assert_eq!(overlay.peek(&KEY), Some(Some(NEW)));
        overlay.on_persisted(&KEY);
        assert!(overlay.rows.is_empty());
    }

    #[test]
    fn oversized_row_is_not_cached() {
        let mut overlay = Overlay::new(9, 1);
        for (len, cached) in [(limits::OVERLAY_ROW_BYTES_MAX, true), (limits::OVERLAY_ROW_BYTES_MAX + 1, false)] {
            overlay.write(KEY, Some(Bytes::from(alloc::vec![0; len])));
            overlay.on_persisted(&KEY);
            assert_eq!(overlay.peek(&KEY).is_some(), cached);
        }
    }

    #[test]
    fn idle_rows_are_evicted_oldest_first() {
        let mut overlay = Overlay::new(1, 1);
        for k in [b"a".as_slice(), b"b"] {
            let k = Bytes::from_static(k);
            overlay.pin(&k);
            overlay.on_loaded(&k, None);
            overlay.unpin(&k);
        }
        assert_eq!(overlay.peek(&Bytes::from_static(b"a")), None);
        assert_eq!(overlay.peek(&Bytes::from_static(b"b")), Some(None));
        assert_eq!(overlay.rows.len(), 1);
    }
}
