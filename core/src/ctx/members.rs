//! The nodes that the rules of a shard take into account (docs/internals/membership.md, "Rules that count nodes").
//!
//! [`Members`] is derived from the topology once per version, so that no rule has to search the slots' placements.

use super::{Ctx, limits};
use crate::ids::{NodeId, PeerProcess};
use crate::raft::config::Replica;
use crate::status::MemberState;
use crate::store::topology::{NodeState, RetireReason, Topology};
use crate::time::Instant;
use alloc::vec::Vec;

/// The members of the cluster, as this shard's topology shows them. A standalone node is the only member.
#[derive(Clone, Debug)]
pub struct Members {
    state: MemberState,
    /// The stores that may open links, in ascending order of node id.
    admitted: Vec<Replica>,
    counted: Vec<Replica>,
    serving: Vec<Replica>,
    /// The CRC-32 of `admitted`.
    digest: u32,
    /// The time by which all leases that a retired store has granted or received on a link to this shard have expired.
    retired_leases_expire_at: Instant,
}

impl Members {
    /// Returns the members for the store `me` at the start of its process.
    pub fn boot(topology: Option<&Topology>, me: Replica, now: Instant) -> Self {
        let mut members = Self {
            state: MemberState::Active,
            admitted: alloc::vec![me],
            counted: alloc::vec![me],
            serving: alloc::vec![me],
            digest: 0,
            retired_leases_expire_at: Instant(0),
        };
        if let Some(topology) = topology {
            members.update(topology, me, now);
            // The previous process may have been linked to a retired store until a moment ago.
            if !topology.retired.is_empty() {
                members.retired_leases_expire_at = now + limits::RETIRED_LEASE_EXPIRY;
            }
        }
        members
    }

    /// Adopts a newer topology.
    pub fn update(&mut self, topology: &Topology, me: Replica, now: Instant) {
        if self.admitted.iter().any(|store| !topology.admits(*store)) {
            self.retired_leases_expire_at = now + limits::RETIRED_LEASE_EXPIRY;
        }
        self.state = member_state(topology, me);
        self.admitted = topology.admitted_nodes().map(|record| record.replica).collect();
        self.counted = topology.counted_nodes().map(|record| record.replica).collect();
        let serving = topology.counted_nodes().filter(|record| record.state != NodeState::Leaving);
        self.serving = serving.map(|record| record.replica).collect();
        let mut hasher = crc32fast::Hasher::new();
        for Replica { node, store } in &self.admitted {
            hasher.update(&node.0.to_be_bytes());
            hasher.update(&store.0.to_be_bytes());
        }
        self.digest = hasher.finalize();
    }

    /// Returns the state of this node's store.
    pub const fn state(&self) -> MemberState {
        self.state
    }

    /// Returns the stores that may open links. They include this store unless it is retired.
    pub fn admitted(&self) -> &[Replica] {
        &self.admitted
    }

    /// Returns whether the stores at both ends of a link to `peer` are admitted.
    pub fn admits_link(&self, peer: &PeerProcess) -> bool {
        !self.state.is_retired() && self.admitted.contains(&Replica { node: peer.node, store: peer.store })
    }

    /// Returns the stores of [`Topology::counted_nodes`].
    pub fn counted(&self) -> &[Replica] {
        &self.counted
    }

    /// Returns the counted nodes that are not leaving. An impaired node may leave its clients to these nodes.
    pub fn serving(&self) -> &[Replica] {
        &self.serving
    }

    /// Returns a digest of the admitted stores, which are the only stores with which this shard can share a lease.
    /// Returns `None` while a retired store may still share one.
    pub fn lease_scope(&self, now: Instant) -> Option<u32> {
        (self.retired_leases_expire_at <= now).then_some(self.digest)
    }
}

impl Ctx {
    /// Returns whether this node is isolated ([`Topology::is_isolated`]) if it reaches the other nodes that `reaches`
    /// accepts. A standalone node is never isolated.
    pub fn is_isolated(&self, reaches: impl Fn(NodeId) -> bool) -> bool {
        let Some(topology) = &self.config.topology else { return false };
        topology.is_isolated(|store| store == self.replica() || reaches(store.node))
    }
}

fn member_state(topology: &Topology, me: Replica) -> MemberState {
    let record = topology.node(me.node);
    match record.filter(|record| record.replica == me).map(|record| record.state) {
        Some(NodeState::Joining) => MemberState::Joining,
        Some(NodeState::Active | NodeState::Repairing) => MemberState::Active,
        Some(NodeState::Leaving) => MemberState::Leaving,
        Some(NodeState::AwaitingStore) | None => {
            // The topology lists only the most recently retired stores.
            let assumed = if record.is_some() { RetireReason::Replaced } else { RetireReason::Removed };
            MemberState::Retired(topology.retire_reason(me).unwrap_or(assumed))
        }
    }
}
