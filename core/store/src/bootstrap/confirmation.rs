//! Decides when a node that names no peers needs the operator's confirmation (`wukongim init`) before it serves.
//!
//! Such a node has no node to ask whether its cluster exists or has grown. The members contact it only at the address
//! that they know, so their silence proves nothing if its disk is empty or its address has changed.

use super::{BootstrapOptions, BootstrapPlan, BootstrapState, NodeInfo, StartObstacle};

/// The result of comparing a node's peer address with the one in its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddrStatus {
    /// The address is unchanged or confirmed, or the directory has stored none.
    Accepted,
    /// The address has changed, so the directory may be a copy on another host.
    Unconfirmed,
}

impl AddrStatus {
    /// Compares the `current` address with the `stored` one of the last start, and with the one that the operator has
    /// `confirmed`. A directory that only version 0.1.0 has used has no stored address.
    #[must_use]
    pub fn new(current: &str, stored: Option<&str>, confirmed: Option<&str>) -> Self {
        let is_accepted = stored.is_none_or(|stored| stored == current) || confirmed == Some(current);
        if is_accepted { Self::Accepted } else { Self::Unconfirmed }
    }
}

/// The progress of a starting node in asking other nodes about its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerContact {
    /// The options name no address except that of this node, and no member has responded.
    NoPeers,
    /// The options name peers, and neither a member nor all of those peers have responded.
    Awaited,
    /// A member or all named peers have responded.
    Responded,
}

/// Returns the confirmation without which the node `local` must not serve, or `None` if it needs none.
pub(super) fn required_confirmation(
    local: &NodeInfo,
    options: &BootstrapOptions,
    peers: PeerContact,
) -> Option<StartObstacle> {
    let me = local.member.replica();
    let names_no_peers = peers == PeerContact::NoPeers;
    if let Some((_, topology)) = local.cluster() {
        // Any other member needs a link to commit an entry, and a link needs the store check.
        let commits_alone = topology.admits(me) && topology.has_only_voter(me);
        let is_unconfirmed = names_no_peers && commits_alone && options.addr_status == AddrStatus::Unconfirmed;
        return is_unconfirmed.then_some(StartObstacle::AddrUnconfirmed);
    }
    let joins_itself = local.plan == BootstrapPlan::Join && local.state == BootstrapState::Free && names_no_peers;
    let is_only_node = local.plan == BootstrapPlan::Count(1) || joins_itself;
    (is_only_node && !options.may_bootstrap_alone).then_some(StartObstacle::NotInitialized)
}
