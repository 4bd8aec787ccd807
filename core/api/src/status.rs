//! Read-only status that a shard reports to operators.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Epoch, NodeId, SlotId};
use wukong_base::time::Instant;
use wukong_proto::Text;
use wukong_store::bootstrap::ClusterJoinError;
use wukong_store::cluster::ClusterState;
use wukong_store::topology::{ClusterConditions, RetireReason, Topology};

/// The state of a node's own store in the cluster. The `Display` text describes it for an operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberState {
    /// The node serves clients. A standalone node is always in this state.
    #[default]
    Active,
    /// The node is admitted, but is not ready until the cluster has made it active.
    Joining,
    /// The node closes its client connections and accepts no new ones. It still votes, replicates and leads slots.
    Leaving,
    /// The store is no longer a member. The node opens no link and serves nothing. This state is permanent.
    Retired(RetireReason),
}

impl MemberState {
    /// Returns whether the store is no longer a member of the cluster.
    #[must_use]
    pub const fn is_retired(self) -> bool {
        matches!(self, Self::Retired(_))
    }
}

impl core::fmt::Display for MemberState {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::Active => "the node is an active member of the cluster",
            Self::Joining => "the node is still joining the cluster",
            Self::Leaving => "the node is leaving the cluster",
            Self::Retired(RetireReason::Removed) => "the node was removed from the cluster",
            Self::Retired(RetireReason::Replaced) => "the node's data directory was replaced",
            Self::Retired(RetireReason::Repaired) => "the node's data directory was retired for a repair",
        })
    }
}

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
    /// The voting members of the slot. In a joint configuration, the incoming voters.
    pub voters: Vec<NodeId>,
    /// The voters that cannot currently take over the leadership, because they are unresponsive or their logs are far
    /// behind the leader's log.
    pub behind: Vec<NodeId>,
    /// The target of a leadership transfer in progress, if any.
    pub moving_to: Option<NodeId>,
    /// The replicas that are not known to have all data of the slot and its channels. They may include the leader.
    pub out_of_sync: Vec<SyncProgress>,
    /// The members that receive the slot's data but do not vote yet.
    pub learners: Vec<NodeId>,
    /// The outgoing voters of a joint configuration. Empty otherwise.
    pub voters_out: Vec<NodeId>,
    /// The change of the slot's members that is in progress, if any.
    pub replica_move: Option<MoveProgress>,
}

/// The progress of a *move*, which changes the members of a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveProgress {
    /// The voters that the slot will have.
    pub target: Vec<NodeId>,
    /// The current stage.
    pub stage: MoveStage,
    /// The nodes that the stage waits for, each with the reason. If the stage needs only a majority, it may not need
    /// all of them.
    pub waits_for: Vec<(NodeId, MoveWait)>,
}

impl MoveProgress {
    /// Returns whether the move waits for a node that makes no progress.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.waits_for
            .iter()
            .any(|(_, wait)| matches!(wait, MoveWait::Unreachable | MoveWait::Stalled | MoveWait::Corrupt))
    }
}

/// The stage of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStage {
    /// The leader commits the target or a membership change to the slot's log.
    Configuring,
    /// The new members receive the slot's data as learners. The move can still be canceled.
    Copying,
    /// The leader transfers its leadership.
    Transferring,
    /// The configuration is joint, and the leader verifies that the new voters have all messages.
    Barrier,
    /// The remaining replicas read their rows, before other replicas are given up.
    Verifying,
}

/// The reason why a move waits for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveWait {
    /// The node has no link to the leader, or its replica does not respond.
    Unreachable,
    /// The replica is receiving the slot's log or a snapshot.
    CatchingUp,
    /// Bulk sync is comparing or copying the slot's channels.
    Syncing,
    /// Bulk sync keeps failing, for example because disk space is low or a channel is unreadable.
    Stalled,
    /// The replica is reading its rows.
    Reading,
    /// Some rows are corrupt on this replica, and on all others that would remain.
    Corrupt,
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
    /// The newest topology that this node knows.
    pub topology: Topology,
    /// The links and reports of the nodes, as this node sees them. Pass them to [`Topology::status`].
    pub conditions: ClusterConditions,
}

impl ClusterReport {
    /// Returns a warning for each linked node whose shared settings differ from the stored ones. It contains no values.
    pub fn settings_warnings(&self) -> impl Iterator<Item = String> {
        self.topology.admitted_nodes().filter_map(|record| {
            let report = self.conditions.report(record.replica).filter(|report| !report.changed_settings.is_empty())?;
            let node = record.replica.node;
            let keys = report.changed_settings.join(", ");
            let revision = report.revision;
            Some(format!(
                "node {node} differs from the stored settings in {keys}. Restart the other nodes with its settings and \
                 revision {revision}, or undo the change."
            ))
        })
    }
}
