//! The messages of the store check, which finds a data directory that was replaced with an older copy
//! (docs/internals/consensus.md, "Rolled-back stores").
//!
//! Shard 0 of each node runs the check. Its frames travel on the control stream, and are the only frames on a link
//! until both stores have passed and are admitted.

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Incarnation, NodeId, PeerProcess, StoreId};
use wukong_proto::peer::{FRAME_FORMAT, FRAME_HEADER_BYTES};
use wukong_store::topology::Topology;
use wukong_store::versions::StoreVersion;

/// The first bytes of a [`CheckFrame`]: the format, a value that no link class uses, and shard 0.
const HEADER: [u8; FRAME_HEADER_BYTES] = [FRAME_FORMAT, 0x80, 0];

/// A message of the store check from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckMsg {
    /// The store versions that the sender knows. Sent on each new link, and after each write of the versions.
    Versions(Vec<StoreVersion>),
    /// The sender's store has passed the comparison with the receiver's versions.
    Passed,
    /// The sender's store is an older copy, or its stored versions are corrupt.
    RolledBack,
    /// The sender's topology. Sent if that topology does not admit one of the two stores, and in response to an older
    /// topology. The link is closed for all other messages, so this is how the ends of the link come to agree.
    Topology(Box<Topology>),
    /// The sender's `HookConfig::plugin_version`, unless it is 0. Sent on each new link, and after each change.
    PluginVersion(u64),
}

/// A [`CheckMsg`] with the link for which it was written. A frame for another link is ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckFrame {
    /// The incarnation of the receiving process.
    pub to: Incarnation,
    /// The id of the link.
    pub link: u64,
    /// The message.
    pub msg: CheckMsg,
}

impl CheckFrame {
    /// Returns whether `frame` belongs to the store check.
    #[must_use]
    pub fn matches(frame: &[u8]) -> bool {
        frame.starts_with(&HEADER)
    }

    /// Encodes the frame.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        // Encoding into a `Vec` cannot fail.
        postcard::to_extend(self, HEADER.to_vec()).unwrap_or_default().into()
    }

    /// Decodes a frame. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(frame: &[u8]) -> Option<Self> {
        postcard::from_bytes(frame.strip_prefix(&HEADER)?).ok()
    }
}

/// The fields of a [`PeerProcess`] that tell its link apart from all others. The encoding is that of feature level 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkIdentity {
    /// The node id of the peer.
    pub node: NodeId,
    store: StoreId,
    incarnation: Incarnation,
    shards: u8,
    wire_version: u16,
    link: u64,
}

impl From<PeerProcess> for LinkIdentity {
    fn from(PeerProcess { node, store, incarnation, shards, wire_version, link, .. }: PeerProcess) -> Self {
        Self { node, store, incarnation, shards, wire_version, link }
    }
}

/// A message of the store check between the shards of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckEvent {
    /// The sending shard has written data. Sent to shard 0.
    Written,
    /// The stores at both ends of this link have passed, so the link may open. Sent by shard 0.
    Passed(LinkIdentity),
    /// One of the stores at the ends of the link to this node is an older copy, so the link must close. Sent by
    /// shard 0.
    Failed(NodeId),
    /// This node's store has passed the check at startup (`true`), or has failed it later (`false`). Sent by shard 0.
    Verified(bool),
    /// The highest `HookConfig::plugin_version` of the linked members. Sent by shard 0.
    PluginVersion(u64),
    /// This node's settings agree with the stored cluster state. Sent by the shard of the cluster slot.
    SettingsVerified,
}
