//! Who leads each slot, as far as this shard was told. A shard that begins or ceases to serve a slot tells all shards of all linked nodes,
//! and tells a node that is linked anew of all that it serves. The table may be behind: whoever is asked in vain says so.

use crate::config::ShardConfig;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Epoch, ShardAddr, SlotId, shard_of};

/// The newest epoch of a slot that is known, and the shard that serves it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    pub epoch: Epoch,
    /// [`ShardAddr::NONE`] when it has ceased to, or cannot be reached.
    pub leader: ShardAddr,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Routes {
    by_slot: Vec<Route>,
    /// How often each has changed.
    versions: Vec<u32>,
    /// Whether a route has changed since the machines were last told.
    changed: bool,
}

const fn bump_version(version: &mut u32) {
    *version = version.wrapping_add(1);
}

impl Routes {
    /// A node that is alone knows all of them from the start, and they never change.
    #[must_use]
    pub fn new(config: &ShardConfig, local_addr: ShardAddr) -> Self {
        let local_leader = |slot| local_addr.with_shard(shard_of(SlotId(slot), config.shards));
        let route = |slot| Route {
            epoch: Epoch(0),
            leader: if config.is_standalone() { local_leader(slot) } else { ShardAddr::NONE },
        };
        let versions = alloc::vec![0; usize::from(config.slots)];
        Self { by_slot: (0..config.slots).map(route).collect(), versions, changed: false }
    }

    #[must_use]
    pub fn get(&self, slot: SlotId) -> Route {
        self.by_slot.get(usize::from(slot.0)).copied().unwrap_or_default()
    }

    /// Another one after each change of the slot's route, also if that comes back to what it was.
    #[must_use]
    pub fn version(&self, slot: SlotId) -> u32 {
        self.versions.get(usize::from(slot.0)).copied().unwrap_or_default()
    }

    pub fn iter(&self) -> impl Iterator<Item = (SlotId, Route)> {
        (0..).map(SlotId).zip(self.by_slot.iter().copied())
    }

    /// A shard serves the slot. News of an older epoch than the known one is none.
    pub fn update(&mut self, slot: SlotId, new: Route) {
        if let Some(route) = self.by_slot.get_mut(usize::from(slot.0)).filter(|r| r.epoch <= new.epoch && **r != new) {
            *route = new;
            bump_version(&mut self.versions[usize::from(slot.0)]);
            self.changed = true;
        }
    }

    /// Those of which this holds are not served by their leader any more.
    pub fn clear_leaders_if(&mut self, predicate: impl Fn(SlotId, ShardAddr) -> bool) {
        for (slot, route) in (0..).map(SlotId).zip(&mut self.by_slot) {
            if route.leader != ShardAddr::NONE && predicate(slot, route.leader) {
                route.leader = ShardAddr::NONE;
                bump_version(&mut self.versions[usize::from(slot.0)]);
                self.changed = true;
            }
        }
    }

    #[must_use]
    pub const fn has_changed(&self) -> bool {
        self.changed
    }

    /// The machines are told now.
    pub const fn clear_changed(&mut self) {
        self.changed = false;
    }
}
