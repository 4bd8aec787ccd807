//! Observations for logs and metrics. Dropping one changes no behaviour.

use crate::link::shard_msg::ShardLinkFault;
use wukong_base::error::{CloseReason, LoginError, StoreFault};
use wukong_base::ids::{ConnId, Feed, Receiver, ShardAddr, SlotId};
use wukong_proto::{Text, Violation};
use wukong_store::hooks::DeadLetterCause;

/// Something worth telling an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// Hydration ended: slots lead and calls are served.
    Ready,
    /// At once, also when the answer waits.
    ConnectRefused {
        conn: ConnId,
        uid: Text,
        fault: LoginError,
    },
    /// A connection begins with what is no login; it is closed. `what` it said, for a log.
    InvalidHandshake {
        conn: ConnId,
        description: &'static str,
    },
    Connected {
        conn: ConnId,
        uid: Text,
    },
    ProtocolViolation {
        conn: ConnId,
        violation: Violation,
    },
    Closed {
        conn: ConnId,
        reason: CloseReason,
    },
    StoreFailed {
        fault: StoreFault,
    },
    /// The shard ends: a write failed, and what it promised can no longer be kept.
    Halted {
        fault: StoreFault,
    },
    /// A replica noticed what must not happen: an operator has to look at the disks of the slot's members.
    RaftAlarm {
        slot: SlotId,
        alarm: wukong_raft::group::Alarm,
    },
    /// A peer sent what cannot be read; its link is reset.
    PeerFrameInvalid {
        node: wukong_base::ids::NodeId,
        error: crate::link::FrameError,
    },
    /// These two only with `ShardConfig::trace_shard_msgs`.
    /// The mail itself comes with it, encoded.
    ShardMsgSent(ShardMsgTrace, bytes::Bytes),
    ShardMsgReceived(ShardMsgTrace),
    /// Mail to or from a peer cannot go on: the link is reset.
    ShardLinkFailed {
        node: wukong_base::ids::NodeId,
        fault: ShardLinkFault,
    },
    /// A slot took a snapshot of its leader; this is what it has applied now.
    SlotRestored {
        slot: SlotId,
        applied: u64,
        /// The process before this one had begun with it.
        at_boot: bool,
    },
    /// What a channel needs cannot be read: it refuses everything until it is read again, on demand.
    ChannelStopped {
        channel: wukong_base::ids::ChannelKey,
        fault: StoreFault,
    },
    /// Calls of a feed begin to fail, and why; or, with an empty text, to succeed again.
    FeedHealthChanged {
        feed: Feed,
        error: Text,
    },
    /// The same of somebody who is asked.
    InterceptorHealthChanged {
        receiver: Receiver,
        error: Text,
    },
    /// So many items became a dead letter.
    DeadLetter {
        feed: Feed,
        cause: DeadLetterCause,
        items: u64,
    },
    SlotStopped {
        slot: SlotId,
        reason: &'static str,
    },
}

/// A mail between nodes, as one end saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardMsgTrace {
    pub from: ShardAddr,
    pub to: ShardAddr,
    /// The link that this end has to the other node.
    pub link: u64,
    pub checksum: u32,
}
