//! The cluster-specific part of a simulation run's history: network partitions, periods without a slot leader, and
//! messages between nodes.

use crate::history::intervals::Intervals;
use crate::history::{ConnIx, IntentIx, NodeSet};
use std::collections::BTreeMap;
use wukong_api::ids::ShardMap;
use wukong_api::shard_msg::SendOutcome;

/// Identifies one attempt to forward a *send window*. A send window is a sequence of SENDs that an owner shard forwards
/// in order (semantics 4.4.7). The owner shard is the shard that holds the sender's connection or API call.
///
/// Holds the address of the owner shard, the window number and the attempt number.
pub type SendAttempt = (u64, u64, u32);

/// A SEND that one node forwarded to another.
#[derive(Clone, Copy, Debug, Default)]
pub struct ForwardedSend {
    /// Time at which the SEND was forwarded, in nanoseconds.
    pub at: u64,
    /// The message ID that the owner shard assigned when it read the SEND.
    pub id: i64,
    /// The index in `History::intents` that the payload starts with, or `None` if the payload has no valid index.
    pub intent: Option<IntentIx>,
    /// The forwarding attempt that carried the SEND.
    pub attempt: SendAttempt,
    /// The slot of the SEND's channel.
    pub slot: u16,
    /// Position of the SEND within its attempt.
    pub position: u64,
    /// Index of the node that has the sender's connection or API call.
    pub owner: usize,
    /// Index of the node that forwarded the SEND.
    pub from: usize,
    /// Index of the node that the SEND was forwarded to.
    pub to: usize,
}

/// The part of a cluster that a fault touches. Nodes are given by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultSite {
    /// One node.
    Node(u8),
    /// One shard (second field) of a node (first field).
    Shard(u8, u8),
    /// The link between two nodes.
    Link(u8, u8),
    /// One slot, on any node.
    Slot(u16),
}

impl FaultSite {
    /// Returns the node of the site, or `None` for a link or a slot.
    #[must_use]
    pub const fn node(self) -> Option<u8> {
        match self {
            Self::Node(node) | Self::Shard(node, _) => Some(node),
            Self::Link(..) | Self::Slot(_) => None,
        }
    }
}

/// A period in which all nodes of a zone were down or cut off. Times are in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct ZoneOutage {
    /// The start of the period.
    pub from: u64,
    /// The planned end of the period.
    pub to: u64,
    /// The members in the other zones.
    pub remaining: NodeSet,
}

/// The intervals in which one node of a cluster was in each state.
#[derive(Clone, Debug, Default)]
pub struct NodeStates {
    /// The process was down or shutting down.
    pub offline: Intervals,
    /// A shard of the running process was not ready.
    pub unready: Intervals,
    /// Intervals in which the node was in the recovery period that follows an impairment.
    pub recovering: Intervals,
    /// The inputs of a shard waited for at least [`OVERLOAD_THRESHOLD`](super::OVERLOAD_THRESHOLD).
    pub overloaded: Intervals,
    /// All shards knew that the node was linked neither to a majority nor to a quorum of any ordinary slot.
    pub minority: Intervals,
}

/// The cluster-specific records of a run. A standalone node has only `forwards` and `not_accepted`.
#[derive(Clone, Debug, Default)]
pub struct ClusterHistory {
    /// Intervals in which two running nodes had no link, or in which a slot had no running majority.
    pub partitioned: Intervals,
    /// Intervals in which a process was starting or stopping, a node had not yet noticed the exit of a peer, or a slot
    /// did not have exactly one leader.
    pub unstable: Intervals,
    /// The states of each node, by index.
    pub nodes: BTreeMap<u8, NodeStates>,
    /// Per pair of nodes, with the lower index first, the intervals in which the two nodes were not linked.
    pub unlinked: BTreeMap<(u8, u8), Intervals>,
    /// Per slot, the times from which it needed a majority of each of these sets of voters. A slot has several sets
    /// while its voters change. A slot without an entry has all nodes as its voters.
    pub voters: BTreeMap<u16, Vec<(u64, Vec<NodeSet>)>>,
    /// The earliest time at which the members may change. `None` if they never change.
    pub changes_from: Option<u64>,
    /// Intervals in which a change of the members was requested or unfinished.
    pub changing: Intervals,
    /// The site of each fault, by index in `History::faults`. A fault without a site touches all nodes and links.
    pub fault_sites: BTreeMap<usize, FaultSite>,
    /// The shard map of each process, as `(start time, node, map)`, in time order.
    pub shard_maps: Vec<(u64, u8, ShardMap)>,
    /// The outages of whole zones.
    pub zone_outages: Vec<ZoneOutage>,
    /// Per slot, the instants at which its leader sent a chunk of a snapshot.
    pub snapshot_chunks: BTreeMap<u16, Intervals>,
    /// Times at which a node abandoned the transfer of a slot's leadership, as `(time, node)`.
    pub failed_transfers: Vec<(u64, u8)>,
    /// All SENDs forwarded between nodes, or between the shards of a standalone node, in time order.
    pub forwards: Vec<ForwardedSend>,
    /// The outcomes of forwarded SENDs that the channel authority (the shard that assigns the channel's seqs) did not
    /// accept, by attempt and position.
    pub not_accepted: BTreeMap<(SendAttempt, u64), SendOutcome>,
    /// Times at which a node learned that its link to a still running process was down, as `(time, node, peer node)`.
    pub link_drops: Vec<(u64, u8, u8)>,
    /// Per connection, the times at which another node sent a kick (a request to close the connection).
    pub kicks: BTreeMap<ConnIx, Vec<u64>>,
}
