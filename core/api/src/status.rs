//! Read-only status that a shard reports to operators.

use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Epoch, NodeId, SlotId};
use wukong_base::time::Instant;
use wukong_proto::Text;
use wukong_store::bootstrap::ClusterJoinError;
use wukong_store::cluster::ClusterState;

/// Counted since the connection was accepted. In is from the client; bytes of messages are those of their payloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub in_packets: u64,
    pub in_packet_bytes: u64,
    pub in_msgs: u64,
    pub in_msg_bytes: u64,
    pub out_packets: u64,
    pub out_packet_bytes: u64,
    pub out_msgs: u64,
    pub out_msg_bytes: u64,
}

/// An authenticated connection, at this moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnStats {
    pub uid: Text,
    pub device_id: Text,
    pub device_flag: u8,
    /// Protocol version as negotiated.
    pub version: u8,
    pub opened: Instant,
    pub last_active: Instant,
    /// Bytes that have not left for the kernel.
    pub pending_bytes: usize,
    pub traffic: Traffic,
}

/// The status of a slot, as its leader reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotReport {
    pub slot: SlotId,
    pub leader: NodeId,
    pub epoch: Epoch,
    /// Index of the last committed entry of the slot's own log.
    pub committed: u64,
    pub voters: Vec<NodeId>,
    /// Voters that could not take the slot over: they are silent, or lack much of that log.
    pub behind: Vec<NodeId>,
    /// To whom it is being handed.
    pub moving_to: Option<NodeId>,
}

/// What a node knows of the cluster's slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterReport {
    pub leader: Option<NodeId>,
    pub voters: Vec<NodeId>,
    /// As it is applied here.
    pub stored: Option<ClusterState>,
    /// Why the process has to end.
    pub join_error: Option<ClusterJoinError>,
}
