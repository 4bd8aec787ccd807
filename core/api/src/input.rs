//! Everything that can enter a shard. All values are owned, so a run can be recorded and replayed.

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

/// How the bytes of a connection travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Transport {
    Tcp,
    /// The shell frames; each `ConnReceived` carries the payload of one data message (or a part of it).
    WebSocket,
}

/// How a socket ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloseCause {
    /// The peer closed, or the connection broke.
    Peer,
    /// The core asked for it.
    Requested,
    /// The peer broke the transport's own protocol (WebSocket).
    Transport,
}

/// An input of the shard (decisions A2).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Input {
    ConnOpened {
        conn: ConnId,
        transport: Transport,
        peer: SocketAddr,
    },
    ConnReceived {
        conn: ConnId,
        bytes: Bytes,
    },
    /// Write credit: `bytes` of what was written left for the kernel.
    ConnDrained {
        conn: ConnId,
        bytes: u32,
    },
    ConnClosed {
        conn: ConnId,
        cause: CloseCause,
    },
    Completed {
        op: OpId,
        completion: Completion,
    },
    Call {
        call: CallId,
        request: ApiRequest,
    },
    /// A link to a process of the cluster is open; what was sent on an older one may be lost.
    PeerUp {
        peer: PeerProcess,
    },
    /// The link to that process is closed.
    PeerDown {
        node: NodeId,
        incarnation: Incarnation,
        end: LinkEnd,
    },
    /// A frame for this shard, from the process that the link was opened to.
    PeerFrame {
        node: NodeId,
        incarnation: Incarnation,
        frame: Bytes,
    },
    /// Space on the disk has become low, or is there again. While it is low nothing new is taken: SENDs get SystemError, calls that
    /// write `StoreFault::Full`. What was taken before, and what the shard keeps for itself, is written all the same.
    DiskSpace {
        low: bool,
    },
    /// `poll_timeout` has passed. An early one does nothing.
    Deadline,
    /// Graceful stop: finish what is owed, close connections, accept nothing new.
    Shutdown,
    /// How a call to the outside ended. One that comes late, or twice, does nothing.
    HookCompleted {
        id: HookId,
        result: HookResult,
    },
    /// Who is told and asked from now on.
    Hooks(Box<HookConfig>),
    /// The limits from now on. Where rates change, what was owed at the old ones is forgiven: one that was far too low ends at once.
    Limits(ShardLimits),
    /// Not written to recordings: the sender's replay gives it again. Last, because the numbers of variants
    /// behind a skipped one differ between what serde writes and what it reads.
    #[serde(skip)]
    ShardMsg {
        from: ShardId,
        msg: ShardMsg,
    },
}

impl Input {
    /// New work waits while `wants_input()` is false; completions, credits, mail and deadlines never do.
    #[must_use]
    pub const fn is_new_work(&self) -> bool {
        matches!(self, Self::ConnReceived { .. } | Self::Call { .. } | Self::ConnOpened { .. })
    }
}

/// Answer to an effect; each effect completes exactly once.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Completion {
    /// The batch, and everything this shard persisted before it, is durable (class `Sync`),
    /// or became durable with a later sync (class `Lazy`).
    Persisted(Result<(), StoreFault>),
    Loaded(Result<Vec<QueryResult>, StoreFault>),
}
