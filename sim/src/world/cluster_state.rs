//! Checks the stored [`ClusterState`], which holds the cluster's members and its cluster-wide settings. It is
//! replicated by the *cluster slot*, an additional slot whose ID follows those of the regular slots.
//!
//! No disk may ever hold a state other than the one that the cluster was bootstrapped with. At the end of a run, every
//! member must hold that state. An upgrade changes its feature level. Its settings change exactly when all members have
//! restarted with the next revision.

use super::World;
use super::membership::peer_addr;
use super::process::CLUSTER_ID;
use crate::state_machine::SimStateMachine;
use wukong_core::bootstrap::{ClusterIdentity, HOOK_NOT_SET, Member};
use wukong_core::ids::SlotId;
use wukong_core::store::cluster::ClusterState;
use wukong_core::store::rows::RowFormat;
use wukong_core::store::{Family, keys};

impl<M: SimStateMachine> World<M> {
    /// Returns the revision of the shared settings for a process that starts now.
    pub(super) fn settings_revision(&self) -> u64 {
        u64::from((1..=self.now).contains(&self.scenario.node.revision_from.0) && self.runtime.is_none())
    }

    /// Returns the highest revision that all members have started with.
    fn common_revision(&self) -> u64 {
        self.membership.members.iter().map(|n| self.nodes[n].process.settings_revision).min().unwrap_or(0)
    }

    /// Returns the cluster state with the settings of `revision`, or `None` on a standalone node.
    pub(super) fn cluster_state(&self, revision: u64) -> Option<ClusterState> {
        (self.nodes.len() > 1).then(|| {
            let member =
                |n| Member { node: self.node_replica(n).node, store: self.node_replica(n).store, addr: peer_addr(n) };
            let identity = ClusterIdentity {
                cluster: CLUSTER_ID,
                members: (0..usize::from(self.scenario.initial_nodes())).map(member).collect(),
            };
            let settings = [
                ("tokenAuthOn", self.scenario.node.token_auth.to_string()),
                ("changed", revision.to_string()),
                // From revision 1 on, a node must then verify that no revision has added this hook.
                ("hook", HOOK_NOT_SET.to_owned()),
            ];
            ClusterState::new(identity, revision, settings.map(|(key, value)| (key.to_owned(), value)).into())
        })
    }

    fn stored_cluster_state(&self, n: usize) -> Option<ClusterState> {
        let key = keys::singleton(SlotId(self.scenario.node.slots), keys::table::CLUSTER);
        ClusterState::decode(&self.nodes[n].storage.disk.row(Family::Meta, &key)?.value).ok()
    }

    /// Checks the stored cluster state after node `n` has applied entries or a snapshot of the cluster slot.
    pub(super) fn check_cluster_state(&mut self, n: usize) {
        self.coverage.hit("cluster slot applied");
        let stored = self.stored_cluster_state(n);
        let level = stored.as_ref().filter(|_| self.has_upgrade()).map_or(self.active_level(), |state| state.level);
        let revision = stored.as_ref().map_or(0, |state| state.revision.min(self.common_revision()));
        if revision > 0 {
            self.coverage.hit("settings revision stored");
        }
        if stored != self.cluster_state(revision).map(|state| ClusterState { level, ..state }) {
            let message = format!("n{n} stores a cluster state with which not all members have started: {stored:?}");
            self.report_violation("CLUSTER-STATE", message);
        }
    }

    /// Describes the first member that has not stored the cluster state yet. Both voters and learners of the cluster
    /// slot must store it. Returns `None` if all members have it.
    pub(super) fn find_missing_cluster_state(&self) -> Option<String> {
        let state = self.cluster_state(self.common_revision());
        let expected = state.map(|state| ClusterState { level: self.active_level(), ..state });
        let n = self.membership.members.iter().find(|n| self.stored_cluster_state(*n) != expected)?;
        Some(format!("n{n} has not stored the cluster state"))
    }
}
