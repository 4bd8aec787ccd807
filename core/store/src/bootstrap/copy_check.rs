//! Keeps a process from starting its shards on a copy of a member's data directory (docs/internals/membership.md,
//! "Copies of a data directory"). These are the cases that the store check misses, because the copy gets no link.

use super::confirmation::PeerContact;
use super::{ClusterJoinError, NodeInfo};
use crate::limits;
use wukong_base::ids::NodeId;
use wukong_base::map::BTreeMap;
use wukong_base::replica::Replica;
use wukong_base::time::Instant;

/// The reason why a node may not create its cluster or start its shards yet. The `Display` output gives the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartObstacle {
    /// The node would create a cluster on its own, which the operator has not requested.
    #[error(
        "this node names no peers, and its data directory belongs to no cluster. If its cluster exists, restart it \
         with --join and the address of a member, and without --nodes"
    )]
    NotInitialized,
    /// The node could commit entries by itself, has a new address, and knows no node that it could ask.
    #[error(
        "this node names no peers and has a new address, so its data directory may be an older copy. If its cluster \
         has other nodes, restart it with --join and the address of a member, and without --nodes"
    )]
    AddrUnconfirmed,
    /// The node could commit entries by itself, and its peers may know that it no longer may.
    #[error(
        "waiting for the nodes in --join or --peer, which may have newer data than this node. Start them. If they no \
         longer exist and this data directory is not an older copy, replace that option with --nodes 1"
    )]
    PeersSilent,
    /// The node knows no other member, and gives the members of a grown cluster time to reach it.
    #[error("this is the only known node; listening for other members for {:?}", limits::BOOTSTRAP_LISTEN_TIME)]
    Listening,
    /// This member has a link to another process with the store of this node.
    #[error("node {0} is still linked to another process of this node; waiting for that link to close")]
    StoreLinked(NodeId),
}

impl StartObstacle {
    /// Returns whether the operator can remove the obstacle with `wukongim init`.
    #[must_use]
    pub const fn needs_confirmation(self) -> bool {
        matches!(self, Self::NotInitialized | Self::AddrUnconfirmed)
    }
}

/// The information that a starting node has received about other users and newer states of its store.
#[derive(Clone, Debug)]
pub(super) struct CopyCheck {
    /// The progress in asking other nodes.
    pub peers: PeerContact,
    /// The members that report a link to this store, each with the times of its first and its last such report.
    link_reports: BTreeMap<NodeId, (Instant, Instant)>,
    started_at: Instant,
}

impl CopyCheck {
    pub const fn new(names_peers: bool, now: Instant) -> Self {
        let peers = if names_peers { PeerContact::Awaited } else { PeerContact::NoPeers };
        Self { peers, link_reports: BTreeMap::new(), started_at: now }
    }

    /// Handles the info of another `member` of the cluster of the store `me`.
    ///
    /// A starting process has no links. A link to its store therefore belongs to its dead predecessor and times out, or
    /// belongs to a process that is still running.
    pub fn on_member_info(&mut self, now: Instant, me: Replica, member: &NodeInfo) -> Result<(), ClusterJoinError> {
        self.peers = PeerContact::Responded;
        let witness = member.member.node;
        // After a gap in the reports, the wait starts again. A member that was frozen could not close the link.
        let first_at = match self.link_reports.remove(&witness) {
            Some((first_at, last_at)) if now < last_at + limits::BOOTSTRAP_NODE_TIMEOUT => first_at,
            _ => now,
        };
        if member.linked_stores.contains(&me) {
            if now >= first_at + limits::PREVIOUS_LINK_WAIT {
                return Err(ClusterJoinError::AlreadyRunning { node: me.node, witness });
            }
            self.link_reports.insert(witness, (first_at, now));
        }
        Ok(())
    }

    /// Returns the reason why the member `local` may not start its shards yet, if there is one. A missing
    /// `confirmation` counts only if no other process has the store, because it would not help then.
    pub fn obstacle(
        &self,
        now: Instant,
        local: &NodeInfo,
        confirmation: Option<StartObstacle>,
    ) -> Option<StartObstacle> {
        let me = local.member.replica();
        let (_, topology) = local.cluster()?;
        let mut reports = self.link_reports.iter();
        if let Some((witness, _)) = reports.find(|(_, (_, last_at))| now < *last_at + limits::BOOTSTRAP_NODE_TIMEOUT) {
            return Some(StartObstacle::StoreLinked(*witness));
        }
        if self.peers == PeerContact::Awaited && topology.admits(me) && topology.has_only_voter(me) {
            return Some(StartObstacle::PeersSilent);
        }
        let is_only_node = topology.admitted_nodes().all(|node| node.replica == me);
        let is_listening = is_only_node && now < self.started_at + limits::BOOTSTRAP_LISTEN_TIME;
        confirmation.or(is_listening.then_some(StartObstacle::Listening))
    }
}

impl NodeInfo {
    /// Returns whether this running process must give up its links, because `witness` is linked to a clone of it.
    /// `recent_links` lists the nodes to which this process has had a link within [`limits::PREVIOUS_LINK_WAIT`].
    ///
    /// Two clones that start at the same time can each get the links of different members. Each member keeps its first
    /// link, so the clones decide: the one that is linked to the member with the lowest id remains.
    #[must_use]
    pub fn must_yield_to_clone(&self, witness: &Self, recent_links: &[NodeId]) -> bool {
        // After a recent link, the witness may only be slower to notice its end.
        witness.state == self.state
            && witness.linked_stores.contains(&self.member.replica())
            && recent_links.iter().all(|node| *node > witness.member.node)
    }
}
