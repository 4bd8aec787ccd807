//! Read-only status that a shard reports to operators.

use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Epoch, NodeId, SlotId};
use wukong_base::time::Instant;
use wukong_proto::Text;
use wukong_store::bootstrap::ClusterJoinError;
use wukong_store::cluster::ClusterState;

/// The traffic of one connection since it was accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Packets received from the client.
    pub in_packets: u64,
    /// Bytes received from the client.
    pub in_packet_bytes: u64,
    /// Messages received from the client.
    pub in_msgs: u64,
    /// Payload bytes of the messages received from the client.
    pub in_msg_bytes: u64,
    /// Packets sent to the client.
    pub out_packets: u64,
    /// Bytes sent to the client.
    pub out_packet_bytes: u64,
    /// Messages sent to the client.
    pub out_msgs: u64,
    /// Payload bytes of the messages sent to the client.
    pub out_msg_bytes: u64,
}

/// A snapshot of one authenticated connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnStats {
    /// The user who is logged in.
    pub uid: Text,
    /// The device id from the CONNECT frame.
    pub device_id: Text,
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
    /// The negotiated protocol version.
    pub version: u8,
    /// The time at which the connection was accepted.
    pub opened: Instant,
    /// The time of the client's last activity.
    pub last_active: Instant,
    /// Bytes of output that have not been passed to the kernel yet.
    pub pending_bytes: usize,
    /// The connection's traffic counters.
    pub traffic: Traffic,
}

/// The status of a slot, as its leader reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotReport {
    /// The slot that the report describes.
    pub slot: SlotId,
    /// The node that leads the slot.
    pub leader: NodeId,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The index of the last committed entry in the slot's Raft log. The slot's channels have separate logs.
    pub committed: u64,
    /// The voting members of the slot.
    pub voters: Vec<NodeId>,
    /// The voters that cannot currently take over the leadership, because they are unresponsive or their logs are far
    /// behind the leader's log.
    pub behind: Vec<NodeId>,
    /// The target of a leadership transfer in progress, if any.
    pub moving_to: Option<NodeId>,
    /// The replicas that are not known to have all data of the slot and its channels. They may include the leader.
    pub out_of_sync: Vec<SyncProgress>,
}

/// The work of bulk sync for one slot replica since it was last in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncProgress {
    /// The node that has the replica.
    pub node: NodeId,
    /// The number of idle channels that were copied between the replica and the leader.
    pub channels_copied: u64,
    /// The number of bytes that were copied between the replica and the leader.
    pub bytes_copied: u64,
}

impl SyncProgress {
    /// Returns the progress of a replica for which nothing has been copied.
    #[must_use]
    pub const fn new(node: NodeId) -> Self {
        Self { node, channels_copied: 0, bytes_copied: 0 }
    }
}

/// The status of the cluster slot (the Raft group that stores the cluster state), as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterReport {
    /// The leader of the cluster slot, or `None` if it is unknown.
    pub leader: Option<NodeId>,
    /// The voting members of the cluster slot.
    pub voters: Vec<NodeId>,
    /// The cluster state that this node has applied, or `None` if it has applied none yet.
    pub stored: Option<ClusterState>,
    /// The reason why this node cannot be part of the cluster. If set, the process must exit.
    pub join_error: Option<ClusterJoinError>,
}
