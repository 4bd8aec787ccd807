//! Links between nodes: packs the messages of a shard's Raft groups into frames, and unpacks them on the peer
//! (cluster-and-raft 4.20, 4.21, 4.26).
//!
//! An [`Item`] is one message, and a frame carries many items. Each item has a *class*: data for log entries, bulk for
//! snapshot chunks and bulk sync, and control for everything else. Each class is a separate stream with its own flow
//! control.
//!
//! Each shard has one [`Links`] value, which delivers each item at most once. Items of the same Raft group and class
//! arrive in order. Items may be lost, which is safe because their senders resend them if necessary. The other messages
//! between shards (`ShardMsg`) need reliable delivery, so they use [`shard_msg`] instead.
//!
//! Each slot and each channel is a Raft group. A channel has the leader of its slot.
//!
//! The *stored form* of a channel id is the id that the server uses internally. For example, Alice calls her chat with
//! Bob `bob` and Bob calls it `alice`, but its stored form is `bob@alice` for both.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::alloc_instead_of_core, clippy::std_instead_of_alloc, clippy::std_instead_of_core)]

extern crate alloc;

mod acks;
mod block;
pub mod bulk_sync;
mod from_wire;
pub mod limits;
mod links;
mod outgoing;
mod pack;
mod raft_link;
pub mod shard_msg;
mod to_wire;
mod undelivered;

pub use acks::{AckRun, read_acks};
pub use block::{BlockRecord, read_block};
pub use links::Links;
pub use wukong_proto::peer::FrameError;

use bytes::Bytes;
use core::hash::BuildHasher;
use wukong_base::counters;
use wukong_base::ids::{ChannelKey, Epoch, Incarnation, LinkClass, NodeId, SlotId};
use wukong_base::map::hasher;
use wukong_raft::config::Replica;
use wukong_raft::message::{Envelope, Item as LogItem, Message};
use wukong_raft::steady::{Ack, Append, batch_size};

/// Identifies a Raft group across nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Group {
    /// The group that replicates a slot.
    Slot(SlotId),
    /// The group that replicates a channel.
    Channel {
        /// The channel, in stored form.
        channel: ChannelKey,
        /// The generation of the channel's log.
        generation: u64,
    },
}

/// One message for a shard of another node, sent over a Raft link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// A Raft message between two replicas of a group.
    Group {
        /// The group that the message belongs to.
        group: Group,
        /// The message with its sender, receiver and epoch.
        envelope: Envelope,
    },
    /// The steady form of a channel's `Items`. A link may deliver either form in place of the other.
    Append {
        /// The channel, in stored form.
        channel: ChannelKey,
        /// The channel's generation.
        generation: u64,
        /// The entries. There is at least one.
        append: Append,
    },
    /// The steady form of a channel's `Fetch`. A link may deliver either form in place of the other.
    Ack {
        /// The channel, in stored form.
        channel: ChannelKey,
        /// The channel's generation.
        generation: u64,
        /// The acknowledgment.
        ack: Ack,
    },
    /// A message between a slot's leader and another replica, which compare and copy the slot's idle channels.
    BulkSync {
        /// The slot that is being compared.
        slot: SlotId,
        /// The sending replica.
        from: Replica,
        /// The epoch of the sender's replica of the slot.
        epoch: Epoch,
        /// The request, response or notification.
        msg: bulk_sync::SyncMsg,
    },
    /// A liveness report from the sending process.
    Ping(Ping),
}

/// A liveness report from a process. The frame's header identifies the process.
///
/// The server currently sends no pings, and ignores any that it receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ping {
    /// The sender's wall clock, in Unix milliseconds.
    pub clock_ms: u64,
    /// The sender's load.
    pub load: u32,
    /// A counter that increases as long as the sender's shards make progress.
    pub progress: u64,
}

/// The newest wire version that this build supports (cluster-and-raft 4.26).
pub const WIRE_VERSION: u16 = wukong_proto::hello::WIRE_VERSION_MAX;

impl Item {
    /// Converts a steady form to [`Self::Group`]. Returns other items unchanged.
    #[must_use]
    pub fn into_general(self) -> Self {
        let (channel, generation, envelope) = match self {
            Self::Append { channel, generation, append } => (channel, generation, append.to_envelope()),
            Self::Ack { channel, generation, ack } => (channel, generation, ack.to_envelope()),
            other => return other,
        };
        Self::Group { group: Group::Channel { channel, generation }, envelope }
    }

    /// Returns the link class (stream) that carries this item.
    #[must_use]
    pub fn class(&self) -> LinkClass {
        match self {
            Self::Group { envelope, .. } => match &envelope.message {
                Message::Items { items, .. } if !items.is_empty() => LinkClass::Data,
                Message::LogItems { .. } => LinkClass::Data,
                Message::SnapshotChunk { .. } => LinkClass::Bulk,
                _ => LinkClass::Control,
            },
            Self::Append { .. } => LinkClass::Data,
            Self::BulkSync { msg, .. } if msg.is_bulk() => LinkClass::Bulk,
            _ => LinkClass::Control,
        }
    }

    /// Returns a hash that is equal for a large item and its resends, or `None` if this kind of item is small. A link
    /// drops an item while an earlier one with the same key and at least the same size is in transit. A collision only
    /// delays the later item.
    #[must_use]
    pub fn resend_key(&self) -> Option<u64> {
        if let Self::Append { channel, generation, append } = self {
            let epoch = append.header.epoch;
            return Some(hasher(0).hash_one((channel, generation, epoch, (epoch.0, append.prev))));
        }
        let Self::Group { group, envelope } = self else { return None };
        let start = match &envelope.message {
            Message::Items { prev, items, .. } | Message::LogItems { prev, items, .. } if !items.is_empty() => {
                (prev.epoch.0, prev.index)
            }
            Message::SnapshotChunk { id, offset, .. } => (*id, *offset),
            _ => return None,
        };
        Some(match group {
            Group::Slot(slot) => hasher(0).hash_one((slot, envelope.epoch, start)),
            Group::Channel { channel, generation } => hasher(0).hash_one((channel, generation, envelope.epoch, start)),
        })
    }

    /// Returns the wire version that introduced this item. A link with an older version does not carry it.
    #[must_use]
    pub const fn wire_version(&self) -> u16 {
        match self {
            Self::Group { .. } | Self::Append { .. } | Self::Ack { .. } | Self::BulkSync { .. } | Self::Ping(_) => 1,
        }
    }

    /// Returns the approximate encoded size in bytes.
    #[must_use]
    pub fn estimated_size(&self) -> usize {
        const BASE_BYTES: usize = 64;
        const REPLICA_BYTES: usize = 24;
        match self {
            Self::Group { envelope, .. } => match &envelope.message {
                Message::Items { items, .. } | Message::LogItems { items, .. } => {
                    BASE_BYTES + items.iter().map(log_item_size).sum::<usize>()
                }
                Message::SnapshotChunk { bytes, .. } => BASE_BYTES + bytes.len(),
                Message::EndEpoch { successors } => BASE_BYTES + REPLICA_BYTES * successors.len(),
                _ => BASE_BYTES,
            },
            Self::Append { append, .. } => BASE_BYTES + batch_size(&append.batch),
            Self::BulkSync { msg, .. } => BASE_BYTES + msg.size(),
            _ => BASE_BYTES,
        }
    }
}

fn log_item_size(item: &LogItem) -> usize {
    match item {
        LogItem::EpochMarker { .. } => 16,
        LogItem::Entry(e) => e.size(),
    }
}

/// An action that [`Links`] or [`shard_msg::ShardLinks`] requests from the runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Sends a frame to another node.
    Frame {
        /// The receiving node. The frame's header names the shard.
        to: NodeId,
        /// The stream of the link that carries the frame.
        class: LinkClass,
        /// The encoded frame.
        frame: Bytes,
    },
    /// Closes a broken link and opens a new one.
    Reset {
        /// The node at the other end of the link.
        node: NodeId,
        /// The incarnation of that node's process.
        incarnation: Incarnation,
    },
}

counters! {
    /// Counters for a shard's Raft links, since the shard started.
    LinkCounters:
    /// Raft frames sent to other nodes.
    frames_out,
    /// Raft frames received from other nodes, including dropped ones.
    frames_in,
    /// Bytes of Raft frames sent to other nodes.
    bytes_out,
    /// Bytes of Raft frames received from other nodes.
    bytes_in,
    /// Raft items sent: single messages, blocks, acknowledgments of blocks, and the rows of packs. A block has the
    /// appends of many channels. A pack has the heartbeats or fetches of many slots, with one row per slot.
    items_out,
    /// Raft items received: single messages, blocks, acknowledgments of blocks, and the rows of packs.
    items_in,
    /// Messages for individual Raft groups that the received items expanded to.
    messages_in,
    /// Channel appends that were sent as records of a block.
    records_out,
    /// Records of received blocks that were acknowledged by their number, without a message for their channel.
    records_acked,
    /// Received acknowledgment runs that were dropped because their records were too old.
    ack_runs_late,
    /// Heartbeats and fetches that were sent as rows of a pack.
    rows_packed,
    /// Received packs whose digest (the hash of a list of rows sent earlier) was found in the cache.
    digests_hit,
    /// Received packs that were dropped because their digest was not found in the cache.
    digests_missed,
    /// Lists of rows that were sent for the peer to cache.
    lists_offered,
    /// Times that a link class (control, data or bulk) started to wait for credit from the peer.
    credit_waits,
    /// Times that replication to a peer was paused because too much data was queued.
    data_pauses,
    /// Link resets that this shard requested.
    resets,
    /// Items dropped because no link to the node was open.
    dropped_not_up,
    /// Items dropped because the link's wire version does not support them.
    dropped_version,
    /// Items dropped because their sender was not this process, or their receiver was not the target node's store.
    dropped_foreign,
    /// Items dropped because they exceeded the size limit.
    dropped_too_large,
    /// Resends of log entries or snapshot chunks that were dropped because the first copy was still in transit.
    dropped_resends,
    /// Items dropped from the front of a full queue.
    dropped_full,
    /// Items dropped because they were still queued when the link closed.
    dropped_reset,
    /// Frames dropped because they came from another cluster.
    frames_other_cluster,
    /// Frames that were addressed to another process or shard, or that held items for another shard.
    frames_misrouted,
    /// Frames dropped because they came from a previous incarnation of the peer.
    frames_old_sender,
    /// Frames dropped because no link to their sender was open.
    frames_not_up,
    /// Frames dropped because they belonged to an earlier link, were duplicates, or arrived out of order.
    frames_stale,
    /// Frames that could not be decoded or contained an unknown kind of message. Such a frame resets the link.
    frames_refused,
}
