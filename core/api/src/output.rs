//! Everything that can leave a shard. FIFO for one destination, no order across destinations.

use crate::api::ApiResponse;
use crate::api::hooks::HookCall;
use crate::observation::Observation;
use crate::shard_msg::ShardMsg;
use alloc::boxed::Box;
use bytes::Bytes;
use smallvec::SmallVec;
use wukong_base::error::CloseReason;
use wukong_base::ids::{CallId, ConnId, HookId, Incarnation, LinkClass, NodeId, OpId, ShardId};
use wukong_store::{Load, WriteBatch};

/// Encoded frames of one connection, in order; each is one WebSocket message.
pub type Frames = SmallVec<[Bytes; 2]>;

/// When a persist is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersistClass {
    /// Completes after it is synced.
    Sync,
    /// May wait for company for a short while; completes with the sync that covers it.
    Lazy,
}

/// Work for the shell.
#[derive(Clone, Debug)]
pub enum Effect {
    Persist { batch: WriteBatch, class: PersistClass },
    Load(Load),
}

/// An output of the shard (decisions A2).
#[derive(Clone, Debug)]
pub enum Output {
    Write {
        conn: ConnId,
        frames: Frames,
    },
    /// Write what was handed over before, then close; or close at once (`CloseReason::discards_output`).
    Close {
        conn: ConnId,
        reason: CloseReason,
    },
    ShardMsg {
        to: ShardId,
        msg: ShardMsg,
    },
    Start {
        op: OpId,
        effect: Effect,
    },
    ApiResponse {
        call: CallId,
        response: ApiResponse,
    },
    /// A frame for a shard of another node. May be lost; never told.
    PeerFrame {
        to: NodeId,
        class: LinkClass,
        frame: Bytes,
    },
    /// The link to this process is of no use: close it, and open another one.
    PeerReset {
        to: NodeId,
        incarnation: Incarnation,
    },
    /// A call to the outside, to be made once.
    Hook {
        id: HookId,
        call: Box<HookCall>,
    },
    Observation(Observation),
}

/// Outputs for one destination keep their order; destinations are independent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Destination {
    Conn(ConnId),
    ShardMsg(ShardId),
    Persist,
    Load,
    ApiResponse,
    Peer(NodeId, LinkClass),
    Observation,
    Hook,
}

impl Output {
    #[must_use]
    pub const fn destination(&self) -> Destination {
        match self {
            Self::Write { conn, .. } | Self::Close { conn, .. } => Destination::Conn(*conn),
            Self::ShardMsg { to, .. } => Destination::ShardMsg(*to),
            Self::Start { effect: Effect::Persist { .. }, .. } => Destination::Persist,
            Self::Start { effect: Effect::Load(_), .. } => Destination::Load,
            Self::ApiResponse { .. } => Destination::ApiResponse,
            Self::PeerFrame { to, class, .. } => Destination::Peer(*to, *class),
            Self::PeerReset { to, .. } => Destination::Peer(*to, LinkClass::Control),
            Self::Hook { .. } => Destination::Hook,
            Self::Observation(_) => Destination::Observation,
        }
    }
}
