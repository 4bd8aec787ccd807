//! The cluster state: the cluster identity, the shared settings and the feature level.
//!
//! The *feature level* is a number that determines which features a cluster may use. A node that supports only a lower
//! level must not serve requests.
//!
//! The state is a table row of the *cluster slot*, a special slot that holds no users or channels
//! (cluster-and-raft 4.22).

use crate::bootstrap::{
    ClusterIdentity, ClusterJoinError, HOOK_NOT_SET, JoinRequest, Member, NodeInfo, SharedSettings, check_hooks_kept,
    first_conflict,
};
use crate::levels::FEATURE_LEVEL;
use crate::rows::codec::{message, row};
use serde::{Deserialize, Serialize};

/// The cluster-wide configuration. The cluster slot stores one value, and each node builds its own value from the
/// configuration that it was started with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    /// In the stored state, the feature level in use. In a node's own state, the highest level that the node supports.
    pub level: u16,
    /// The cluster id and the members.
    pub identity: ClusterIdentity,
    /// The settings revision. The operator increases it with `--settings-revision` to change `settings`. In the stored
    /// state, it is the highest revision that all nodes have run at the same time.
    pub revision: u64,
    /// The settings that must be equal on all nodes with this revision.
    pub settings: SharedSettings,
}

// Higher feature levels must add new rows instead of fields. An older server version can then still read the level and
// detect that it does not support it.
row!(ClusterState { 1 level, 2 identity, 3 revision, 4 settings });
message!(ClusterIdentity { 1 cluster, 2 members });
message!(Member { 1 node, 2 store, 3 addr });

impl ClusterState {
    /// Creates the state of a node that supports [`FEATURE_LEVEL`].
    #[must_use]
    pub const fn new(identity: ClusterIdentity, revision: u64, settings: SharedSettings) -> Self {
        Self { level: FEATURE_LEVEL, identity, revision, settings }
    }

    /// Compares the cluster ids and the members. Addresses are ignored, because a node's address may change.
    fn has_same_identity(&self, other: &Self) -> bool {
        let own = &self.identity;
        let other = &other.identity;
        let node_and_store = |m: &Member| (m.node, m.store);
        own.cluster == other.cluster
            && own.members.iter().map(node_and_store).eq(other.members.iter().map(node_and_store))
    }

    /// Returns the state to store when a leader proposes `self`, or `None` if `stored` stays unchanged.
    #[must_use]
    pub fn apply_to(&self, stored: Option<&Self>) -> Option<Self> {
        let Some(stored) = stored else { return Some(self.clone()) };
        if !self.has_same_identity(stored) || self.level < stored.level || self.revision < stored.revision {
            return None;
        }
        if self.revision > stored.revision {
            // Keep the stored level. The other nodes may not support the leader's higher level.
            return Some(Self { level: stored.level, ..self.clone() });
        }
        // A newer version may share more settings. They are added, and the stored values stay.
        let settings: SharedSettings = self.settings.clone().into_iter().chain(stored.settings.clone()).collect();
        (settings.len() > stored.settings.len()).then(|| Self { settings, ..stored.clone() })
    }

    /// Checks whether a node that was started with `self` may serve requests.
    ///
    /// A node with a newer settings revision than the stored one may serve with different settings. Each node of a
    /// rolling restart therefore becomes ready before the next one restarts.
    ///
    /// # Errors
    ///
    /// Returns an error if the node can never serve with this configuration. The error is reliable even if `stored`
    /// comes from a lagging replica, because the stored revision and level never decrease.
    pub fn check(&self, stored: &Self) -> Result<(), ClusterJoinError> {
        let revision = stored.revision;
        let conflict = |is_same_revision| first_conflict(&self.settings, &stored.settings, is_same_revision);
        if self.level < stored.level {
            Err(ClusterJoinError::UnsupportedLevel { supported: self.level, stored: stored.level })
        } else if !self.has_same_identity(stored) {
            Err(ClusterJoinError::IdentityMismatch(stored.identity.cluster))
        } else if self.revision < revision {
            Err(ClusterJoinError::OldRevision(revision))
        } else if let Some([key, local, stored]) = conflict(false) {
            Err(ClusterJoinError::FixedSettingMismatch { key, local, stored })
        } else if let Some([key, local, stored]) = conflict(self.revision == revision) {
            Err(ClusterJoinError::StoredSettingMismatch { key, local, stored, revision })
        } else if self.revision - revision == 1 {
            // With a larger difference, a lagging replica may have missed the revision that has removed a hook.
            check_hooks_kept(&stored.settings, &self.settings)
        } else {
            Ok(())
        }
    }

    /// Returns whether an earlier revision could have a hook that `self` neither has nor removes.
    #[must_use]
    pub fn may_omit_hook(&self) -> bool {
        self.revision > 0 && self.settings.values().any(|value| value == HOOK_NOT_SET)
    }

    /// Checks that `self` has each hook of `stored`, or removes it explicitly.
    ///
    /// # Errors
    ///
    /// Names a missing hook. Unlike with [`Self::check`], the error is reliable only if `stored` is current.
    pub fn check_hooks(&self, stored: &Self) -> Result<(), ClusterJoinError> {
        check_hooks_kept(&stored.settings, &self.settings)
    }

    /// Checks that the sender of `request` could serve in a cluster that has stored `self`, together with `member`.
    ///
    /// # Errors
    ///
    /// Returns an error if the sender's settings or feature level conflict with either.
    pub fn check_joiner(&self, request: &JoinRequest, member: &NodeInfo) -> Result<(), ClusterJoinError> {
        let NodeInfo { settings, settings_revision, .. } = &request.info;
        request.info.check_settings(member)?;
        let joiner = Self::new(self.identity.clone(), *settings_revision, settings.clone());
        Self { level: request.level, ..joiner }.check(self)
    }
}
