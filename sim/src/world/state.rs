//! The cluster's slot: no disk ever holds another state than the one that the cluster was founded with, and in the end each holds that.

use super::World;
use super::process::CLUSTER;
use crate::machine::Machine;
use wukong_core::founding::{Charter, Member};
use wukong_core::ids::SlotId;
use wukong_core::store::cluster::ClusterState;
use wukong_core::store::rows::Format;
use wukong_core::store::{Family, keys};

impl<M: Machine> World<M> {
    /// What all nodes are started with.
    pub(super) fn cluster_state(&self) -> Option<ClusterState> {
        (self.nodes.len() > 1 && self.sc.node.state).then(|| {
            let member = |n| Member { node: self.replica(n).node, store: self.replica(n).store, addr: format!("n{n}") };
            let charter = Charter { cluster: CLUSTER, members: (0..self.nodes.len()).map(member).collect() };
            ClusterState::new(charter, 0, [("tokenAuthOn".to_owned(), self.sc.node.tokens.to_string())].into())
        })
    }

    fn stored_state(&self, n: usize) -> Option<ClusterState> {
        let key = keys::single(SlotId(self.sc.node.slots), keys::table::CLUSTER);
        ClusterState::decode(&self.nodes[n].storage.disk.row(Family::Meta, &key)?.value).ok()
    }

    /// A node has applied entries of the slot, or a snapshot.
    pub(super) fn check_state(&mut self, n: usize) {
        self.seen.hit("the cluster's slot applied");
        let stored = self.stored_state(n);
        if stored != self.cluster_state() {
            self.violation("STATE", format!("n{n} holds what no node was started with: {stored:?}"));
        }
    }

    /// A node that does not have it yet, be it voter or learner.
    pub(super) fn lacks_state(&self) -> Option<String> {
        let n = (0..self.nodes.len()).find(|n| self.stored_state(*n) != self.cluster_state())?;
        Some(format!("n{n} lacks the state of the cluster"))
    }
}
