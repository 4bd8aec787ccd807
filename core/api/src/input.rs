//! The inputs of a shard. All values are owned, so that a run can be recorded and replayed.

use crate::api::ApiRequest;
use crate::api::hooks::HookResult;
use crate::config::{HookConfig, ShardLimits};
use crate::shard_msg::ShardMsg;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::net::SocketAddr;
use serde::{Deserialize, Serialize};
use wukong_base::error::StoreFault;
use wukong_base::ids::{CallId, ConnId, HookId, Incarnation, LinkEnd, NodeId, OpId, PeerProcess, ShardId};
use wukong_store::QueryResult;
use wukong_store::topology::Topology;

/// The transport protocol of a client connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Transport {
    /// A plain byte stream.
    Tcp,
    /// WebSocket. The runtime handles the framing: each [`Input::ConnReceived`] carries all or part of the payload of
    /// one data message.
    WebSocket,
}

/// The reason why a socket was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloseCause {
    /// The peer closed the connection, or the connection broke.
    Peer,
    /// The shard requested the close.
    Requested,
    /// The peer violated the transport protocol (WebSocket).
    Transport,
}

/// An event that the runtime passes to a shard (decisions A2).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Input {
    /// A client connected.
    ConnOpened {
        /// The id that the runtime assigned to the connection.
        conn: ConnId,
        /// The protocol that the client connected with.
        transport: Transport,
        /// The client's address.
        peer: SocketAddr,
    },
    /// Data arrived from a client.
    ConnReceived {
        /// The connection that received the data.
        conn: ConnId,
        /// The data, which may end in the middle of a frame.
        bytes: Bytes,
    },
    /// The runtime passed buffered output to the kernel. The shard subtracts these bytes from the size of the
    /// connection's output buffer, which it tracks for backpressure.
    ConnDrained {
        /// The connection whose output was written.
        conn: ConnId,
        /// The number of bytes written.
        bytes: u32,
    },
    /// A client's socket was closed.
    ConnClosed {
        /// The closed connection.
        conn: ConnId,
        /// The reason for the close.
        cause: CloseCause,
    },
    /// A storage operation completed.
    Completed {
        /// The id from the `Output::Start` that started the operation.
        op: OpId,
        /// The result of the operation.
        completion: Completion,
    },
    /// An API request arrived.
    Call {
        /// The id that the `Output::ApiResponse` will carry.
        call: CallId,
        /// The request to execute.
        request: ApiRequest,
    },
    /// A link to another node opened. Frames that were sent on an earlier link may have been lost.
    PeerUp {
        /// The process at the other end of the link.
        peer: PeerProcess,
    },
    /// The link to another node closed.
    PeerDown {
        /// The node at the other end of the link.
        node: NodeId,
        /// The incarnation of that node's process. The incarnation counts the process starts on a data directory.
        incarnation: Incarnation,
        /// The way in which the link ended.
        end: LinkEnd,
    },
    /// A frame for this shard arrived from another node.
    PeerFrame {
        /// The node at the other end of the link.
        node: NodeId,
        /// The incarnation of that node's process when the link was opened.
        incarnation: Incarnation,
        /// The encoded frame.
        frame: Bytes,
    },
    /// Disk space became low, or is available again.
    ///
    /// While space is low, the shard accepts no new writes: SENDs fail with `SystemError`, and API writes fail with
    /// `StoreFault::Full`. The shard still persists its internal state and the writes that it has already accepted.
    DiskSpace {
        /// Whether disk space is low from now on.
        low: bool,
    },
    /// The deadline that `StateMachine::poll_timeout` returned has passed. Sending this input early has no effect.
    Deadline,
    /// Starts a graceful shutdown: the shard finishes pending work, closes its connections and accepts no new work.
    Shutdown,
    /// A hook call completed. A late or duplicate completion is ignored.
    HookCompleted {
        /// The id from the `Output::Hook` that started the call.
        id: HookId,
        /// The result of the call.
        result: HookResult,
    },
    /// Replaces the hook configuration.
    Hooks(Box<HookConfig>),
    /// Replaces the limits. If the per-user rates change, the rate limiters are reset. This immediately unblocks users
    /// who were throttled by a rate that was set far too low.
    Limits(ShardLimits),
    /// A committed topology that the runtime has received from another node. It may be passed to any one shard, which
    /// passes it on to the others. A topology that is invalid, or not newer than the shard's, is ignored.
    Topology(Box<Topology>),
    /// A background check of the store has found corrupt data. The effect is that of a read that finds it.
    DataCorrupt,
    /// Starts the drain that precedes [`Self::Shutdown`]: the shard rejects logins and closes its sessions gradually.
    /// The runtime passes this input to all shards, and starts the shutdown when `DrainState::is_over` says so.
    Drain,
    /// A message from another shard of this node.
    ///
    /// This input is not recorded, because replaying the sending shard produces it again. The variant must remain the
    /// last one: serde gives a variant that follows a skipped variant different numbers when serializing and
    /// deserializing.
    #[serde(skip)]
    ShardMsg {
        /// The sending shard.
        from: ShardId,
        /// The message.
        msg: ShardMsg,
    },
}

impl Input {
    /// Returns whether the runtime must delay this input while `StateMachine::wants_input` returns `false`. All other
    /// inputs, such as completions, shard messages and deadlines, are never delayed.
    #[must_use]
    pub const fn is_new_work(&self) -> bool {
        matches!(self, Self::ConnReceived { .. } | Self::Call { .. } | Self::ConnOpened { .. })
    }
}

/// The result of an [`Effect`](crate::Effect). Each effect completes exactly once.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Completion {
    /// The result of a write. `Ok` means that the batch and all earlier batches of this shard are durable.
    ///
    /// A `Sync` batch is synced immediately. A `Lazy` batch becomes durable with a later sync.
    Persisted(Result<(), StoreFault>),
    /// The result of a read, with one entry per query, in query order.
    Loaded(Result<Vec<QueryResult>, StoreFault>),
}
