//! A shard's routing table: the known leader of each slot.
//!
//! When a shard starts or stops leading a slot, it notifies all shards of all connected nodes. It also announces its
//! slots to each node that connects later. The table may still be stale, so a request can reach a shard that no longer
//! leads the slot. That shard then responds that it is not the leader.

use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Epoch, ShardAddr, SlotId};

/// The newest known epoch of a slot, and the shard that leads the slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The epoch in which `leader` leads the slot.
    pub epoch: Epoch,
    /// The leader shard, or [`ShardAddr::NONE`] if it is unknown, has resigned or is unreachable.
    pub leader: ShardAddr,
}

/// The routes of all slots, as one shard knows them.
#[derive(Clone, Debug)]
pub struct Routes {
    /// Copied on write, so that a snapshot is cheap.
    by_slot: Arc<[Route]>,
    /// The number of changes to each slot's route (wrapping).
    versions: Vec<u32>,
    /// Whether a route has changed since the last call to `clear_changed`.
    changed: bool,
}

const fn bump_version(version: &mut u32) {
    *version = version.wrapping_add(1);
}

impl Routes {
    /// Creates a table of `slots` routes without leaders.
    #[must_use]
    pub fn new(slots: u16) -> Self {
        let slots = usize::from(slots);
        Self { by_slot: alloc::vec![Route::default(); slots].into(), versions: alloc::vec![0; slots], changed: false }
    }

    /// Returns the route of a slot, or the default route if the slot is out of range.
    #[must_use]
    pub fn get(&self, slot: SlotId) -> Route {
        self.by_slot.get(usize::from(slot.0)).copied().unwrap_or_default()
    }

    /// Returns a counter that changes with every change to the slot's route, even if the route returns to an earlier
    /// value.
    #[must_use]
    pub fn version(&self, slot: SlotId) -> u32 {
        self.versions.get(usize::from(slot.0)).copied().unwrap_or_default()
    }

    /// Returns all routes, indexed by slot. A clone of the result keeps the current values. If [`Arc::ptr_eq`] holds
    /// for that clone and a later result, no route has changed in between.
    #[must_use]
    pub const fn snapshot(&self) -> &Arc<[Route]> {
        &self.by_slot
    }

    /// Returns all routes, in slot order.
    pub fn iter(&self) -> impl Iterator<Item = (SlotId, Route)> {
        (0..).map(SlotId).zip(self.by_slot.iter().copied())
    }

    /// Records the new leader of a slot. A route with an older epoch than the known one is ignored.
    pub fn update(&mut self, slot: SlotId, new: Route) {
        if self.by_slot.get(usize::from(slot.0)).is_some_and(|old| old.epoch <= new.epoch && *old != new) {
            Arc::make_mut(&mut self.by_slot)[usize::from(slot.0)] = new;
            bump_version(&mut self.versions[usize::from(slot.0)]);
            self.changed = true;
        }
    }

    /// Clears the leader of each route for which `predicate` returns `true`. The route keeps its epoch.
    pub fn clear_leaders_if(&mut self, predicate: impl Fn(SlotId, ShardAddr) -> bool) {
        for (slot, route) in (0..).map(SlotId).zip(Arc::make_mut(&mut self.by_slot)) {
            if route.leader != ShardAddr::NONE && predicate(slot, route.leader) {
                route.leader = ShardAddr::NONE;
                bump_version(&mut self.versions[usize::from(slot.0)]);
                self.changed = true;
            }
        }
    }

    /// Returns whether any route has changed since the last call to [`Self::clear_changed`].
    #[must_use]
    pub const fn has_changed(&self) -> bool {
        self.changed
    }

    /// Resets [`Self::has_changed`]. The shard calls this when it handles the route changes, for example by rerouting
    /// pending requests.
    pub const fn clear_changed(&mut self) {
        self.changed = false;
    }
}
