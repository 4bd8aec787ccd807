//! A deterministic simulator for the Raft layer.
//!
//! The simulated cluster has one Raft group for the slot and one for each channel. The slot elects its leader, and the
//! channels inherit its epoch, leader and members. The simulator injects network, disk, clock and process faults, and
//! oracles check the Raft invariants. See docs/internals/consensus.md for the properties that are tested.

pub mod barrier;
pub mod channel;
pub mod cluster;
pub mod coverage;
pub mod disk;
pub mod disk_oracle;
pub mod driver;
pub mod exhaustive;
pub mod fault;
mod generate;
pub mod ghost;
pub mod net;
pub mod node;
pub mod operator;
pub mod oracle;
pub mod plan;
pub mod plan_text;
pub mod recovery;
pub mod run;
pub mod slot;
pub mod snapshot;
pub mod steady;
pub mod step_oracle;
pub mod visibility;
pub mod workload;

use wukong_core::ids::{NodeId, StoreId};
use wukong_core::raft::config::Replica;

/// The zero-based index of a node.
pub type NodeNo = usize;
/// The index of a group. 0 is the slot, and all others are channels.
pub type GroupNo = usize;
/// The index of the slot group, the only group that elects its own leader.
pub const SLOT: GroupNo = 0;

/// One millisecond in simulated time units (nanoseconds).
pub const MS: u64 = 1_000_000;

/// Returns the replica identity of `node` after its disk has been wiped `wipes` times. Each wipe gives the node a new
/// store id.
#[must_use]
pub fn replica(node: NodeNo, wipes: u32) -> Replica {
    Replica { node: NodeId(node as u16 + 1), store: StoreId(((node as u128 + 1) << 32) | u128::from(wipes)) }
}

/// Returns the index of the node that a replica belongs to.
#[must_use]
pub fn node_of(r: Replica) -> NodeNo {
    usize::from(r.node.0) - 1
}
