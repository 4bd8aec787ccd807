//! Store versions, which reveal that a data directory was replaced with an older copy (docs/internals/consensus.md,
//! "Rolled-back stores").
//!
//! A store keeps one counter for each other node, the *observer*. The store increments the counter after it has
//! written data, and reports the new value once that value is durable. A reported value therefore survives every crash.
//! If any node knows a higher value than the store itself, the store is an older copy.
//!
//! A counter advances only while the store is linked to its observer, and the link opens only after that observer's
//! check. An older copy therefore cannot make up the difference, however long it runs with other nodes.

use super::rows::Replica;
use super::rows::codec::{message, row};
use super::topology::Topology;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::NodeId;

/// The value of the counter that one store keeps for one observer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreVersion {
    /// The store that increments the counter.
    pub store: Replica,
    /// The node for which the store keeps the counter.
    pub observer: NodeId,
    /// The value of the counter.
    pub version: u64,
}

/// A node's own store versions, and the highest versions of the other stores that the node has learned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreVersions {
    /// At most one entry for each pair of store and observer.
    versions: Vec<StoreVersion>,
    /// The lower bound of this store's own versions. It is 0 unless [`Self::accept_rollback`] was called.
    own_min: u64,
    /// Whether this store was found to be an older copy.
    pub is_rolled_back: bool,
}

impl StoreVersions {
    /// Returns all known versions.
    #[must_use]
    pub fn all(&self) -> &[StoreVersion] {
        &self.versions
    }

    fn position(&self, store: Replica, observer: NodeId) -> Option<usize> {
        self.versions.iter().position(|known| (known.store, known.observer) == (store, observer))
    }

    fn own_version(&self, me: Replica, observer: NodeId) -> u64 {
        self.position(me, observer).map_or(0, |at| self.versions[at].version).max(self.own_min)
    }

    /// Records `reported` unless an equal or higher version is known. Returns whether it was recorded.
    pub fn record(&mut self, reported: StoreVersion) -> bool {
        match self.position(reported.store, reported.observer) {
            Some(at) if self.versions[at].version >= reported.version => return false,
            Some(at) => self.versions[at] = reported,
            None => self.versions.push(reported),
        }
        true
    }

    /// Forgets the versions of retired stores, and those that other stores keep for removed nodes. Returns whether any
    /// version was forgotten.
    ///
    /// A store that `topology` merely does not contain is retained, because the topology may be stale. The counters of
    /// this store, `me`, are all retained, because another node may still know their values.
    pub fn forget_retired(&mut self, me: Replica, topology: &Topology) -> bool {
        let retired = || topology.retired.iter().map(|retired| retired.replica);
        let is_removed = |node| topology.node(node).is_none() && retired().any(|store| store.node == node);
        let is_obsolete =
            |known: &StoreVersion| retired().any(|store| store == known.store) || is_removed(known.observer);
        let count = self.versions.len();
        self.versions.retain(|known| known.store == me || !is_obsolete(known));
        self.versions.len() < count
    }

    /// Increments the counter that this store, `me`, keeps for `observer`.
    pub fn advance(&mut self, me: Replica, observer: NodeId) {
        self.record(StoreVersion { store: me, observer, version: self.own_version(me, observer).saturating_add(1) });
    }

    /// Returns whether `known`, the versions from another node, prove that this store, `me`, is an older copy.
    #[must_use]
    pub fn is_behind(&self, me: Replica, known: &[StoreVersion]) -> bool {
        known.iter().any(|known| known.store == me && known.version > self.own_version(me, known.observer))
    }

    /// Makes this store pass the checks of all nodes, whatever it has lost. `now_ms` is the Unix time in milliseconds.
    /// It exceeds every version that was reported, because a counter advances only a few times per second.
    pub fn accept_rollback(&mut self, now_ms: u64) {
        self.own_min = self.own_min.max(now_ms);
        self.is_rolled_back = false;
    }
}

message!(StoreVersion { 1 store, 2 observer, 3 version });
row!(StoreVersions { 1 versions, 2 own_min, 3 is_rolled_back });
