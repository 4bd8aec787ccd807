//! Caches the decoded membership rows of users who have many, so that an incremental sync need not scan them.
//!
//! The slot's overlay reports each applied write. A cached list therefore always equals the result of a new scan.

use super::{Slots, limits};
use crate::ids::{ChannelKey, SlotId};
use crate::store::keys::{self, table};
use crate::store::rows::{Counter, Membership, RowFormat};
use crate::tables::conversations::versions::UserStamps;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// Membership rows of one user, in key order.
pub(crate) type Memberships = Arc<Vec<(ChannelKey, Membership)>>;

/// The keys of the rows from which a user's cached rows are built.
#[derive(Clone, Debug)]
pub(crate) struct MembershipKeys {
    /// The start of the keys of all membership rows.
    prefix: Bytes,
    version: Bytes,
    stamps: Bytes,
}

impl MembershipKeys {
    pub fn new(slot: SlotId, uid: &str) -> Self {
        let (prefix, _) = keys::user_rows_range(slot, table::MEMBERSHIP, uid);
        Self { prefix, version: keys::sync_version(slot, uid), stamps: keys::sync_stamps(slot, uid) }
    }

    fn contains(&self, key: &Bytes) -> bool {
        key.starts_with(&self.prefix) || *key == self.version || *key == self.stamps
    }
}

#[derive(Clone, Debug)]
struct CachedUser {
    sources: MembershipKeys,
    /// The key of each of `rows`.
    keys: Vec<Bytes>,
    /// The rows, to which `user_stamps` is applied.
    rows: Memberships,
    user_stamps: UserStamps,
    /// The highest version of the user's conversations.
    version: u64,
    /// The estimated memory of the rows.
    bytes: usize,
    /// The number of the last call that has used the rows.
    used_by: u64,
}

impl CachedUser {
    /// Applies a write. Returns `false` if a new scan is needed: for an added or deleted row, or new `UserStamps`.
    fn apply(&mut self, key: &Bytes, value: Option<&Bytes>) -> bool {
        if *key == self.sources.version {
            let Some(Ok(row)) = value.map(Counter::decode) else { return false };
            self.version = row.value;
            return true;
        }
        if !self.sources.contains(key) {
            return true;
        }
        let (Ok(index), Some(Ok(mut row))) = (self.keys.binary_search(key), value.map(Membership::decode)) else {
            return false;
        };
        self.user_stamps.apply_to(&self.rows[index].0, &mut row);
        Arc::make_mut(&mut self.rows)[index].1 = row;
        true
    }
}

#[derive(Clone, Debug)]
struct Scan {
    call: u64,
    sources: MembershipKeys,
}

/// The cached users of one slot.
#[derive(Clone, Debug, Default)]
pub(crate) struct MembershipCache {
    /// The least recently used comes first.
    users: VecDeque<CachedUser>,
    /// The latest scan, unless a write has made its result outdated.
    scan: Option<Scan>,
}

impl MembershipCache {
    /// Returns a user's rows and highest version. After `None`, `call` may load them for [`Self::finish_scan`].
    pub fn get_or_start_scan(&mut self, call: u64, sources: MembershipKeys) -> Option<(Memberships, u64)> {
        let Some(index) = self.users.iter().position(|user| user.sources.prefix == sources.prefix) else {
            self.scan = Some(Scan { call, sources });
            return None;
        };
        let user = CachedUser { used_by: call, ..self.users.remove(index)? };
        let found = (Arc::clone(&user.rows), user.version);
        self.users.push_back(user);
        Some(found)
    }

    /// Caches all `rows` of a user, if the scan of `call` is still current. `stored` has them in encoded form.
    pub fn finish_scan(
        &mut self,
        call: u64,
        stored: &[(Bytes, Bytes)],
        rows: &Memberships,
        version: u64,
        user_stamps: UserStamps,
    ) {
        let Some(Scan { sources, .. }) = self.scan.take_if(|scan| scan.call == call) else { return };
        let keys = stored.iter().map(|(key, _)| key.clone()).collect();
        let row_bytes: usize = stored.iter().map(|(key, _)| key.len() + limits::CACHED_MEMBERSHIP_BYTES).sum();
        let bytes = row_bytes + size_of_val(&user_stamps.stamps[..]);
        let rows = Arc::clone(rows);
        self.users.push_back(CachedUser { sources, keys, rows, user_stamps, version, bytes, used_by: call });
        if self.users.len() > limits::CACHED_USERS_MAX {
            self.users.pop_front();
        }
    }

    /// Records that a command has written a row of any table, or deleted it if `value` is `None`.
    pub(super) fn on_write(&mut self, key: &Bytes, value: Option<&Bytes>) {
        self.scan.take_if(|scan| scan.sources.contains(key));
        self.users.retain_mut(|user| user.apply(key, value));
    }
}

impl Slots {
    /// Returns `None` if this shard does not own the slot.
    pub(crate) fn membership_cache(&mut self, id: SlotId) -> Option<&mut MembershipCache> {
        self.slots.get_mut(&id.0).map(|slot| &mut slot.overlay.memberships)
    }

    /// Evicts the least recently used users of all slots, until the rest fits in a share of `channel_bytes_max`.
    pub(crate) fn trim_membership_caches(&mut self, channel_bytes_max: usize) {
        let users = self.slots.values().flat_map(|slot| &slot.overlay.memberships.users);
        let mut bytes: usize = users.map(|user| user.bytes).sum();
        while bytes > channel_bytes_max / limits::MEMBERSHIP_CACHE_DIVISOR {
            let lists = self.slots.values_mut().map(|slot| &mut slot.overlay.memberships.users);
            let oldest = lists.min_by_key(|users| users.front().map_or(u64::MAX, |user| user.used_by));
            let Some(user) = oldest.and_then(VecDeque::pop_front) else { return };
            bytes -= user.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bob() -> MembershipKeys {
        MembershipKeys { prefix: "bob/".into(), version: "version".into(), stamps: "stamps".into() }
    }

    #[test]
    fn scan_is_not_cached_after_a_write_to_its_rows() {
        for (key, is_cached) in [("ann/g", true), ("bob/g", false), ("version", false), ("stamps", false)] {
            let mut cache = MembershipCache::default();
            cache.get_or_start_scan(1, bob());
            cache.on_write(&Bytes::from(key), None);
            cache.finish_scan(1, &[], &Memberships::default(), 0, UserStamps::default());
            assert_eq!(cache.get_or_start_scan(2, bob()).is_some(), is_cached, "{key}");
        }
    }

    #[test]
    fn deletion_and_snapshot_discard_rows_and_scans() {
        let key = Bytes::from("bob/g");
        let stored = [(key.clone(), Bytes::new())];
        let rows = Arc::new(alloc::vec![(ChannelKey { id: "g".into(), kind: 2 }, Membership::default())]);
        for (is_snapshot, is_cached) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut overlay = crate::slot::overlay::Overlay::new(0, 1);
            overlay.memberships.get_or_start_scan(1, bob());
            if is_cached {
                overlay.memberships.finish_scan(1, &stored, &rows, 0, UserStamps::default());
            }
            if is_snapshot {
                overlay.clear();
            } else {
                overlay.write(key.clone(), None);
            }
            overlay.memberships.finish_scan(1, &stored, &rows, 0, UserStamps::default());
            assert!(overlay.memberships.get_or_start_scan(2, bob()).is_none());
        }
    }
}
