//! The presence watermarks of a slot (semantics 3.8.6).
//!
//! Each slot leader keeps an in-memory registry of the connections of the slot's users. The *owner* of a connection is
//! the shard that holds its socket. If the leader cannot reach an owner, the leader drops that owner's connections from
//! the registry and continues. These connections may then miss pushes (messages) or kicks (requests to disconnect).
//!
//! For each owner, a *watermark* records when its connections were last dropped. The watermarks are replicated, so any
//! later leader can tell whether a connection has been registered without interruption since its login.

use crate::rows::codec::{message, row};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Epoch, ShardAddr};

/// The position of a login among all logins of a slot. The order is total, also across leader changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LoginSeq {
    /// The epoch of the slot leader that accepted the login.
    pub epoch: Epoch,
    /// A counter that orders the logins within the epoch.
    pub count: u64,
}

message!(LoginSeq { 1 epoch, 2 count });

/// One watermark for each owner shard. A watermark is the [`LoginSeq`] that the next login would have received when a
/// slot leader last dropped that owner's connections.
///
/// A connection that logged in before its owner's watermark may have missed a push or a kick.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceWatermarks {
    /// The owners that have their own watermark.
    pub by_owner: Vec<(ShardAddr, LoginSeq)>,
    /// The watermark of all owners that are not in `by_owner`.
    pub default: LoginSeq,
}

row!(PresenceWatermarks { 1 by_owner, 2 default });

impl PresenceWatermarks {
    /// Returns the watermark of `owner`. A connection of `owner` whose [`LoginSeq`] is at or above it has been
    /// registered without interruption.
    #[must_use]
    pub fn watermark(&self, owner: ShardAddr) -> LoginSeq {
        self.by_owner.iter().find(|(addr, _)| *addr == owner).map_or(self.default, |(_, watermark)| *watermark)
    }

    /// Returns the watermarks that apply after the leader has dropped the connections of all owners except `owners`.
    ///
    /// The shards in `owners` keep their watermarks. All other owners get `next`, which is the sequence number of the
    /// leader's next login.
    #[must_use]
    pub fn with_owners(&self, owners: &[ShardAddr], next: LoginSeq) -> Self {
        Self { by_owner: owners.iter().map(|owner| (*owner, self.watermark(*owner))).collect(), default: next }
    }
}
