//! Events that a shard reports for logs and metrics. Dropping an observation does not change the server's behavior.

use crate::clock::{ClockState, ClockStatus};
use crate::impairment::HealthStatus;
use wukong_base::error::{CloseReason, LoginError, StoreFault};
use wukong_base::ids::{ConnId, Feed, Receiver, ShardAddr, SlotId};
use wukong_proto::{Text, Violation};
use wukong_store::hooks::DeadLetterCause;

/// The reason why a link can no longer carry shard messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardLinkFault {
    /// A frame was lost or duplicated.
    Gap,
    /// The send queue or the reassembly buffer exceeded its limit.
    Overflow,
    /// The peer did not acknowledge sent data in time.
    Stall,
    /// A frame or batch could not be decoded.
    Unreadable,
    /// A message was decoded but failed validation. A correct node would not have sent it.
    Invalid,
}

/// An event that may be of interest to an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// Startup recovery finished: the slots have leaders, and the shard serves API calls.
    Ready,
    /// A login was rejected. This is reported immediately, even if the CONNACK is delayed.
    ConnectRefused {
        /// The connection that tried to log in.
        conn: ConnId,
        /// The uid from the CONNECT frame.
        uid: Text,
        /// The reason for the rejection.
        fault: LoginError,
    },
    /// A connection started with something other than a login, and is closed.
    InvalidHandshake {
        /// The offending connection.
        conn: ConnId,
        /// A description of the received data, for the log.
        description: &'static str,
    },
    /// A login succeeded.
    Connected {
        /// The authenticated connection.
        conn: ConnId,
        /// The user who logged in.
        uid: Text,
    },
    /// A client violated the protocol.
    ProtocolViolation {
        /// The offending connection.
        conn: ConnId,
        /// The rule that the client violated.
        violation: Violation,
    },
    /// A connection was closed.
    Closed {
        /// The closed connection.
        conn: ConnId,
        /// The reason for the close.
        reason: CloseReason,
    },
    /// A read from the store failed or returned a corrupt row. The shard keeps running.
    StoreFailed {
        /// The storage error.
        fault: StoreFault,
    },
    /// The shard halted because a write failed, so it can no longer guarantee durability.
    Halted {
        /// The error of the failed write.
        fault: StoreFault,
    },
    /// A replica detected a broken Raft invariant. An operator must check the disks of the nodes that replicate the
    /// slot.
    RaftAlarm {
        /// The affected slot.
        slot: SlotId,
        /// The kind of violation.
        alarm: wukong_raft::group::Alarm,
    },
    /// This node's data directory is an older copy, so the node opens no link to another node.
    StoreRolledBack {
        /// The node that knew a newer version of the store. `None` if an earlier process found the rollback.
        witness: Option<wukong_base::ids::NodeId>,
    },
    /// This node's stored versions are corrupt. The node cannot prove that its data directory is current, so it opens
    /// no link to another node.
    StoreVersionsCorrupt,
    /// The data directory of another node is an older copy or has corrupt versions, so the link to that node stays
    /// closed.
    PeerRolledBack {
        /// The node that has failed the store check.
        node: wukong_base::ids::NodeId,
    },
    /// A peer sent a Raft frame that cannot be decoded. The link to the peer is reset.
    PeerFrameInvalid {
        /// The peer that sent the frame.
        node: wukong_base::ids::NodeId,
        /// The decoding error.
        error: wukong_proto::peer::FrameError,
    },
    /// A shard message was sent to another node. The second field is the encoded message. Emitted only if
    /// `ShardConfig::trace_shard_msgs` is set.
    ShardMsgSent(ShardMsgTrace, bytes::Bytes),
    /// A shard message arrived from another node. Emitted only if `ShardConfig::trace_shard_msgs` is set.
    ShardMsgReceived(ShardMsgTrace),
    /// The exchange of shard messages with a peer failed. The link to the peer is reset.
    ShardLinkFailed {
        /// The peer at the other end of the link.
        node: wukong_base::ids::NodeId,
        /// The reason for the failure.
        fault: ShardLinkFault,
    },
    /// A slot installed a snapshot from its leader.
    SlotRestored {
        /// The restored slot.
        slot: SlotId,
        /// The slot's applied index after the installation.
        applied: u64,
        /// Whether the previous process started the installation, and this process finished it at startup.
        at_boot: bool,
    },
    /// The node created an empty replica of a slot that moves to it.
    ReplicaCreated {
        /// The slot of the new replica.
        slot: SlotId,
    },
    /// The node no longer has any rows of a slot that has moved away, and this is durable.
    ReplicaDeleted {
        /// The slot of the deleted replica.
        slot: SlotId,
    },
    /// A channel's data cannot be read. The channel rejects requests until it is reloaded successfully. A later request
    /// triggers the reload.
    ChannelStopped {
        /// The stopped channel.
        channel: wukong_base::ids::ChannelKey,
        /// The storage error.
        fault: StoreFault,
    },
    /// A channel cannot read its members or its undelivered messages. Its pushes wait until a retry succeeds.
    PushReadFailed {
        /// The affected channel.
        channel: wukong_base::ids::ChannelKey,
        /// The storage error.
        fault: StoreFault,
    },
    /// The hook calls of a feed started to fail, or recovered. A feed delivers one kind of event to one hook receiver.
    FeedHealthChanged {
        /// The affected feed.
        feed: Feed,
        /// The error, or empty if the feed has recovered.
        error: Text,
    },
    /// The calls to an interceptor started to fail, or recovered. An interceptor is a hook receiver that can reject
    /// messages or logins.
    InterceptorHealthChanged {
        /// The affected interceptor.
        receiver: Receiver,
        /// The error, or empty if the interceptor has recovered.
        error: Text,
    },
    /// The shard stopped retrying some hook events. It stored them as a *dead letter*, which an operator can retry or
    /// drop.
    DeadLetter {
        /// The feed that could not deliver the events.
        feed: Feed,
        /// The reason why delivery was abandoned.
        cause: DeadLetterCause,
        /// The number of events in the dead letter.
        items: u64,
    },
    /// The node's trust in its clock has changed. Only shard 0 reports this.
    ClockChanged {
        /// The previous state.
        from: ClockState,
        /// The new status.
        status: ClockStatus,
    },
    /// The impairments of the node have changed, or the node has withdrawn or returned. Only one shard reports this.
    HealthChanged {
        /// The new status.
        status: HealthStatus,
    },
    /// A slot's replica on this shard stopped because of an unrecoverable error, such as a corrupt row.
    SlotStopped {
        /// The stopped slot.
        slot: SlotId,
        /// A description of the error, for the log.
        reason: &'static str,
    },
    /// A queue of a pool is at least 80% full. Reported at most once per minute for each kind of queue.
    QueueNearlyFull {
        /// The name of the pool.
        pool: &'static str,
        /// The name of the kind of queue.
        queue: &'static str,
        /// The length of the queue.
        length: usize,
        /// The length at which the queue is full.
        capacity: usize,
        /// The channel that owns the queue. `None` if the queue does not belong to a channel.
        channel: Option<wukong_base::ids::ChannelKey>,
    },
}

impl Observation {
    /// Returns whether the event shows that data in this node's store is unreadable or cannot be decoded.
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        matches!(
            self,
            Self::SlotStopped { .. }
                | Self::StoreVersionsCorrupt
                | Self::StoreFailed { fault: StoreFault::Corrupt }
                | Self::ChannelStopped { fault: StoreFault::Corrupt, .. }
        )
    }
}

/// Identifies a shard message between two nodes, as the sending or the receiving shard observed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardMsgTrace {
    /// The sending shard.
    pub from: ShardAddr,
    /// The receiving shard.
    pub to: ShardAddr,
    /// The id of the link that the observing shard has to the other node.
    pub link: u64,
    /// The link class that carries the message. Only messages of the same class keep their order.
    pub class: wukong_base::ids::LinkClass,
    /// The CRC-32 of the encoded message.
    pub checksum: u32,
}
