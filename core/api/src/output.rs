//! The outputs of a shard. The driver must execute the outputs for one destination in order. A *destination* is a
//! client connection, another shard, one stream of the link to a node, the store's writes, the store's reads, the API
//! callers, the hook receivers, or monitoring. Different destinations are independent, except that a read waits for
//! earlier writes (see [`Effect::Load`]).

use crate::api::ApiResponse;
use crate::api::hooks::HookCall;
use crate::observation::Observation;
use crate::shard_msg::ShardMsg;
use alloc::boxed::Box;
use bytes::Bytes;
use smallvec::SmallVec;
use wukong_base::error::CloseReason;
use wukong_base::ids::{CallId, ConnId, HookId, Incarnation, LinkClass, NodeId, OpId, ShardId};
use wukong_store::topology::Topology;
use wukong_store::{Load, WriteBatch};

/// Encoded frames for one connection, in order. Over WebSocket, each frame is sent as one message.
pub type Frames = SmallVec<[Bytes; 2]>;

/// The urgency of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PersistClass {
    /// The write triggers a sync (fsync) and completes after that sync.
    Sync,
    /// The write may wait briefly to share a sync with other writes. It completes with the sync that covers it.
    Lazy,
}

/// A storage operation that the runtime executes for a shard.
#[derive(Clone, Debug, Hash)]
pub enum Effect {
    /// Writes a batch atomically.
    Persist {
        /// The changes to write.
        batch: WriteBatch,
        /// The urgency of the sync.
        class: PersistClass,
    },
    /// Reads from the store. The read sees all earlier writes of the shard, unless `Load::needs_only_durable` returns
    /// `true`. In that case, it may miss writes that are still in flight.
    Load(Load),
}

/// An action that a shard requests from the runtime (decisions A2).
#[derive(Clone, Debug)]
pub enum Output {
    /// Writes frames to a client.
    Write {
        /// The connection to write to.
        conn: ConnId,
        /// The frames to write.
        frames: Frames,
    },
    /// Closes a connection after writing its buffered output, or immediately if `CloseReason::discards_output` is
    /// `true`.
    Close {
        /// The connection to close.
        conn: ConnId,
        /// The reason for the close.
        reason: CloseReason,
    },
    /// Sends a message to another shard of this node.
    ShardMsg {
        /// The receiving shard.
        to: ShardId,
        /// The message.
        msg: ShardMsg,
    },
    /// Starts a storage operation. The runtime reports the result with `Input::Completed`.
    Start {
        /// The id that the completion must carry.
        op: OpId,
        /// The operation to execute.
        effect: Effect,
    },
    /// Responds to an API request.
    ApiResponse {
        /// The id from the request's `Input::Call`.
        call: CallId,
        /// The response for the caller.
        response: ApiResponse,
    },
    /// Sends a frame to a shard of another node. The frame may be lost without notice.
    PeerFrame {
        /// The receiving node. The frame's header names the shard.
        to: NodeId,
        /// The traffic class, which selects the stream of the link that carries the frame.
        class: LinkClass,
        /// The encoded frame.
        frame: Bytes,
    },
    /// Closes a broken link to another node and opens a new one.
    PeerReset {
        /// The node at the other end of the link.
        to: NodeId,
        /// The incarnation of that node's process.
        incarnation: Incarnation,
    },
    /// Makes a hook call once, without retries. The runtime reports the result with `Input::HookCompleted`.
    Hook {
        /// The id that the completion must carry.
        id: HookId,
        /// The call to make.
        call: Box<HookCall>,
    },
    /// Reports an event for logs and metrics.
    Observation(Observation),
    /// Reports a newer topology. The runtime must adapt its links, and cache the topology for the next process. Only
    /// shard 0 emits this output, and it may skip versions.
    Topology(Box<Topology>),
}
