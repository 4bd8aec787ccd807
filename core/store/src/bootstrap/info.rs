//! [`NodeInfo`], which nodes exchange while they have no link, and the comparison of their shared settings.

use super::{BootstrapPlan, BootstrapState, ClusterJoinError, Member};
use crate::levels::{FEATURE_LEVEL, FIRST_LEVEL};
use crate::topology::Topology;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::map::BTreeMap;
use wukong_base::replica::Replica;

/// The settings that must be equal on all nodes with the same settings revision, as a map from config key to value.
pub type SharedSettings = BTreeMap<String, String>;

/// The key of the number of slots in [`SharedSettings`].
pub const SLOT_COUNT_KEY: &str = "cluster.slotCount";
/// The key of the number of seqs that new channels skip after a restore.
pub const SKIPPED_SEQS_KEY: &str = "restore.skippedSeqs";
/// The key whose value names the backup that the node was restored from. All nodes of a new cluster must start from the
/// same backup, or all without one. The key is present only until the cluster is bootstrapped.
pub const BACKUP_KEY: &str = "backup";
/// The keys that no settings revision can change, because the stored data depends on their values.
const FIXED_KEYS: [&str; 3] = [SLOT_COUNT_KEY, SKIPPED_SEQS_KEY, BACKUP_KEY];

/// The value in [`SharedSettings`] of a hook that is configured.
pub const HOOK_SET: &str = "set";
/// The value of a hook that is not configured.
pub const HOOK_NOT_SET: &str = "not set";
/// The value of a hook that is not configured, and that the operator has listed in `cluster.removedHooks`.
pub const HOOK_REMOVED: &str = "removed";

/// Checks that the settings of a `later` revision have each hook of an `earlier` one, or remove it explicitly. A node
/// creates no events for a hook that it lacks, so a forgotten setting must not count as a removal.
pub(crate) fn check_hooks_kept(earlier: &SharedSettings, later: &SharedSettings) -> Result<(), ClusterJoinError> {
    let mut hooks = earlier.iter().filter(|(_, value)| *value == HOOK_SET).map(|(key, _)| key);
    let missing = hooks.find(|key| later.get(*key).is_some_and(|value| value == HOOK_NOT_SET));
    missing.map_or(Ok(()), |key| Err(ClusterJoinError::HookMissing(key.clone())))
}

/// Returns the keys of the settings that a revision can change, and that have different values on the two sides.
#[must_use]
pub fn differing_keys(local: &SharedSettings, remote: &SharedSettings) -> Vec<String> {
    let differing = local.iter().filter(|(key, value)| remote.get(*key).is_some_and(|other| other != *value));
    differing.map(|(key, _)| key.clone()).filter(|key| !FIXED_KEYS.contains(&key.as_str())).collect()
}

/// Returns `[key, local value, remote value]` for the first setting that differs although it must not. Unless the two
/// sides have the same settings revision, only the settings that no revision can change are compared.
///
/// A key that only one side has is ignored, because the nodes may run different versions.
pub(crate) fn first_conflict(
    local: &SharedSettings,
    remote: &SharedSettings,
    is_same_revision: bool,
) -> Option<[String; 3]> {
    let compared = local.iter().filter(|(key, _)| is_same_revision || FIXED_KEYS.contains(&key.as_str()));
    let conflicts = compared.filter_map(|(key, local_value)| {
        Some([key, local_value, remote.get(key).filter(|other| *other != local_value)?].map(String::clone))
    });
    // The defaults of the access settings follow from other settings, such as `tokenAuthOn`, so name the cause first.
    conflicts.min_by_key(|[key, ..]| key.starts_with("access."))
}

/// The information that a node sends to other nodes while it starts, and later to the members that it has no link to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node id, store id and address of the sender.
    pub member: Member,
    /// The membership that the operator configured for the sender.
    pub plan: BootstrapPlan,
    /// The sender's values of the shared settings.
    pub settings: SharedSettings,
    /// The revision of `settings` (`--settings-revision`).
    pub settings_revision: u64,
    /// The settings revision in the sender's replica of the cluster slot, or 0 if the sender does not know it. No node
    /// may start with a lower revision.
    pub stored_revision: u64,
    /// The bootstrap progress of the sender's data directory.
    pub state: BootstrapState,
    /// The nodes that the bootstrap node has discovered, including itself, in ascending order of node id. Empty on
    /// other nodes and once the cluster identity exists.
    pub discovered: Vec<Member>,
    /// Whether the sender's shards are running and the sender is connected to a majority
    /// ([`Topology::reaches_majority`]). If this is `true`, a member that restarts with settings that conflict with
    /// the sender's must exit.
    pub running: bool,
    /// The latest topology that the sender has stored. `None` unless `state` is `Bootstrapped`.
    pub topology: Option<Topology>,
    /// The restore epoch of the sender's data. It is 0 if the data was never restored, and while the sender starts.
    pub restore_epoch: u64,
    /// The highest feature level that the sender supports.
    pub supported_level: u16,
    /// A feature level that the sender's cluster has reached. While the sender starts, the active level may be higher.
    pub feature_level: u16,
    /// The stores to which the sender has a link, except those that have failed the store check.
    pub linked_stores: Vec<Replica>,
}

impl NodeInfo {
    /// Creates the info of a node that has just started and has not discovered any nodes. Both revisions are 0.
    #[must_use]
    pub const fn new(member: Member, plan: BootstrapPlan, settings: SharedSettings, state: BootstrapState) -> Self {
        Self {
            member,
            plan,
            settings,
            settings_revision: 0,
            stored_revision: 0,
            state,
            discovered: Vec::new(),
            running: false,
            topology: None,
            restore_epoch: 0,
            supported_level: FEATURE_LEVEL,
            feature_level: FIRST_LEVEL,
            linked_stores: Vec::new(),
        }
    }

    /// Returns `true` if the plan makes this node the bootstrap node.
    #[must_use]
    pub fn is_bootstrap_node(&self) -> bool {
        match &self.plan {
            BootstrapPlan::List(nodes) => nodes.first() == Some(&self.member.node),
            BootstrapPlan::Count(_) => true,
            BootstrapPlan::Join => false,
        }
    }

    /// Returns `true` if this bootstrap node has discovered as many nodes as its plan requires.
    pub(super) fn is_complete(&self) -> bool {
        self.plan.size() == Some(self.discovered.len())
    }

    /// Checks that this node's settings allow it to serve together with `other`. The settings of nodes with different
    /// revisions may differ, so that an operator can change them one node at a time.
    pub(crate) fn check_settings(&self, other: &Self) -> Result<(), ClusterJoinError> {
        if self.settings_revision < other.stored_revision {
            return Err(ClusterJoinError::OldRevision(other.stored_revision));
        }
        if self.settings_revision > other.settings_revision {
            check_hooks_kept(&other.settings, &self.settings)?;
        }
        let is_same_revision = self.settings_revision == other.settings_revision;
        first_conflict(&self.settings, &other.settings, is_same_revision).map_or(Ok(()), |[key, local, remote]| {
            Err(ClusterJoinError::SettingMismatch { node: other.member.node, key, local, remote })
        })
    }

    /// Takes the feature level from `member`, a node of the same cluster. Fails if this node does not support it.
    pub(super) fn adopt_level(&mut self, member: &Self) -> Result<(), ClusterJoinError> {
        let supported = self.supported_level;
        let stored = member.feature_level;
        if supported < stored {
            return Err(ClusterJoinError::UnsupportedLevel { supported, stored });
        }
        self.feature_level = self.feature_level.max(stored);
        Ok(())
    }

    /// Returns whether this node takes part in the bootstrap that `bootstrap_node` coordinates. If it does not, it
    /// joins the cluster afterwards.
    ///
    /// The joining node and the bootstrap node both run this check, so they reach the same decision.
    pub(super) fn takes_part(&self, bootstrap_node: &Self) -> Result<bool, ClusterJoinError> {
        let node = self.member.node;
        let has_place = match bootstrap_node.discovered.iter().find(|m| m.node == node) {
            Some(m) if m.store != self.member.store => return Err(ClusterJoinError::DuplicateNodeId(m.clone())),
            Some(_) => true,
            None => !bootstrap_node.is_complete() && bootstrap_node.plan.allows(node),
        };
        if self.is_bootstrap_node() || (self.plan != BootstrapPlan::Join && self.plan != bootstrap_node.plan) {
            return Err(ClusterJoinError::PlanMismatch(bootstrap_node.member.node));
        }
        if !has_place {
            return Ok(false);
        }
        // The first leader of the cluster slot stores its own settings, so all nodes must start with the same ones.
        let local = self.settings_revision;
        let remote = bootstrap_node.settings_revision;
        if local != remote {
            return Err(ClusterJoinError::RevisionMismatch { node: bootstrap_node.member.node, local, remote });
        }
        self.check_settings(bootstrap_node).map(|()| true)
    }
}
