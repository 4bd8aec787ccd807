//! The identity of a replica.

use crate::ids::{NodeId, StoreId};
use serde::{Deserialize, Serialize};

/// The identity of a replica: a node together with its data directory (cluster-and-raft 4.18).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replica {
    /// The node that hosts the replica.
    pub node: NodeId,
    /// The data directory that holds the replica. A node with a new directory is a different replica.
    pub store: StoreId,
}
