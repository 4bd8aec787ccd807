//! The fault `rollback` and its checks (ROLLBACK).
//!
//! During a rollback, the process of a node reads and writes an older copy of its disk. `Storage::disk` is not touched:
//! it is the newest data directory, which the operator puts back when the fault ends. The durability checks count only
//! that disk, so they fail if anything depends on a write to the copy.

use super::{Event, Phase, World};
use crate::disk::Disk;
use crate::state_machine::SimStateMachine;
use crate::world::timeline::Kind;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::NodeSet;
use wukong_check::history::cluster::FaultSite;
use wukong_check::history::fault_windows::outage_faults;
use wukong_check::scenario::fault::{CrashSurvival, FaultFields, FaultKind};
use wukong_core::shard_msg::store_check::CheckFrame;

/// Time for which a node is down while its data directory is exchanged, in nanoseconds.
const EXCHANGE_DOWNTIME: u64 = 50 * MS;
/// A copy must lack at least this many write batches. A more recent copy may legitimately pass the store check.
const LOST_BATCHES_MIN: u64 = 20;

/// The state of the `rollback` fault of one node.
#[derive(Debug, Default)]
pub enum StoreState {
    /// No such fault is active.
    #[default]
    Intact,
    /// A copy of the disk was taken, and is not in use yet.
    Copied(Disk),
    /// The node runs on an older copy of its disk.
    RolledBack {
        /// The older copy.
        copy: Disk,
        /// Whether the node has reported the rollback.
        is_detected: bool,
        /// The nodes that have certainly seen the newer disk.
        witnesses: NodeSet,
    },
}

impl StoreState {
    /// Returns the older copy if the node runs on one.
    pub const fn older_copy(&mut self) -> Option<&mut Disk> {
        if let Self::RolledBack { copy, .. } = self { Some(copy) } else { None }
    }
}

impl<M: SimStateMachine> World<M> {
    /// Runs the start or the end of a `rollback` fault at node `n`. Does nothing on a standalone node and
    /// under the production runtime.
    pub(super) fn on_rollback_fault(&mut self, n: usize, f: &FaultFields, is_end: bool) {
        if self.nodes.len() == 1 || self.runtime.is_some() {
            return;
        }
        // No cluster can detect an older copy unless another node has seen a newer one.
        let states = &self.history.cluster.nodes;
        let since = self.now.saturating_sub(2 * SEC);
        let was_ready = |node: usize| !states[&(node as u8)].unready.overlaps(since, self.now.saturating_sub(1));
        let witnesses: NodeSet =
            self.undisturbed_peers(n, 2 * SEC).iter().filter(|peer| was_ready(*peer) && was_ready(n)).collect();
        let storage = &mut self.nodes[n].storage;
        match (is_end, std::mem::take(&mut storage.state)) {
            (false, StoreState::Intact) => {
                let mut copy = storage.disk.clone();
                copy.crash(copy.synced());
                storage.state = StoreState::Copied(copy);
            }
            (true, StoreState::Copied(copy))
                if witnesses.is_empty() || storage.disk.synced() < copy.synced() + LOST_BATCHES_MIN => {}
            (true, StoreState::Copied(copy)) => {
                self.crash(n, CrashSurvival::Prefix, EXCHANGE_DOWNTIME);
                self.nodes[n].storage.state = StoreState::RolledBack { copy, is_detected: false, witnesses };
                self.log_notable(Kind::Fault, Some(n), format_args!("runs on an older copy of its disk"));
                self.history.faults.push((FaultKind::Rollback, self.now, self.now + f.down.0));
                self.history.set_fault_site(FaultSite::Node(n as u8));
                self.schedule(f.down.0, Event::RepairStore { node: n });
            }
            // Another rollback is active at the node.
            (_, state) => storage.state = state,
        }
    }

    /// Ends the fault of node `n`: checks how the node has reacted, and restarts it on its intact disk.
    pub(super) fn repair_store(&mut self, n: usize) {
        let state = std::mem::take(&mut self.nodes[n].storage.state);
        if let StoreState::RolledBack { is_detected: false, witnesses, .. } = state
            && self.phase == Phase::Active
            && self.undisturbed_peers(n, SEC).iter().any(|peer| witnesses.contains(peer))
        {
            self.report_violation("ROLLBACK", format!("n{n} did not report that its disk is an older copy"));
        }
        self.crash(n, CrashSurvival::Prefix, EXCHANGE_DOWNTIME);
    }

    /// Returns the members that have had a link to the member `n` for the last `period` nanoseconds, without a fault of
    /// the link or of either node other than a rollback of `n`.
    fn undisturbed_peers(&self, n: usize, period: u64) -> NodeSet {
        let h = &self.history;
        let from = self.now.saturating_sub(period);
        let to = self.now.saturating_sub(1);
        let is_undisturbed = |peer: &usize| {
            let pair = [n.min(*peer) as u8, n.max(*peer) as u8];
            let touches = |fault: usize| match h.cluster.fault_sites.get(&fault) {
                Some(site) if *site == FaultSite::Node(n as u8) => h.faults[fault].0 != FaultKind::Rollback,
                Some(FaultSite::Node(node) | FaultSite::Shard(node, _)) => pair.contains(node),
                Some(FaultSite::Link(a, b)) => pair.contains(a) && pair.contains(b),
                _ => true,
            };
            h.cluster.unlinked.get(&pair.into()).is_some_and(|unlinked| !unlinked.overlaps(from, to))
                && pair.iter().all(|node| !h.cluster.nodes[node].offline.overlaps(from, to))
                && !outage_faults(h).any(|(fault, (start, end))| start <= to && from <= end && touches(fault))
        };
        self.membership.members.iter().filter(|_| self.membership.members.contains(n)).filter(is_undisturbed).collect()
    }

    /// Checks that node `n`, which has reported a rollback, really runs on an older copy.
    pub(super) fn on_rollback_reported(&mut self, n: usize) {
        if let StoreState::RolledBack { is_detected, .. } = &mut self.nodes[n].storage.state {
            *is_detected = true;
            self.coverage.hit("rollback detected");
        } else {
            self.report_violation("ROLLBACK", format!("n{n} reported a rollback, but its disk is the newest one"));
        }
    }

    /// Checks that a node on an older copy sends nothing except the frames of the store check.
    pub(super) fn check_sender_store(&mut self, n: usize, frame: &[u8]) {
        if self.nodes[n].storage.is_rolled_back() && !CheckFrame::matches(frame) {
            self.report_violation("ROLLBACK", format!("n{n} takes part in the cluster with an older copy of its disk"));
        }
    }
}
