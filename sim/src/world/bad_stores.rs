//! The faults `rollback` and `bit-rot`, and their checks (ROLLBACK, BIT-ROT).
//!
//! During a rollback, the process of a node reads and writes an older copy of its disk. `Storage::disk` is not touched:
//! it is the newest data directory, which the operator puts back when the fault ends. The durability checks count only
//! that disk, so they fail if anything depends on a write to the copy.

use super::{Event, Phase, World};
use crate::disk::Disk;
use crate::state_machine::SimStateMachine;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::cluster::FaultSite;
use wukong_check::scenario::fault::{CrashSurvival, FaultFields, FaultKind};
use wukong_core::Completion;
use wukong_core::api::ApiResponse;
use wukong_core::error::{Refusal, StoreFault};
use wukong_core::ids::SlotId;
use wukong_core::shard_msg::store_check::CheckFrame;
use wukong_core::store::{Family, Load, Query, QueryResult, execute_load};

/// Time for which a node is down while its data directory is exchanged, in nanoseconds.
const EXCHANGE_DOWNTIME: u64 = 50 * MS;
/// A copy must lack at least this many write batches. A more recent copy may legitimately pass the store check.
const LOST_BATCHES_MIN: u64 = 20;
/// Time after its first corrupt read within which a node must have given up all slots, in nanoseconds.
const RESIGN_TIMEOUT: u64 = 5 * SEC;

/// The state of the `rollback` or `bit-rot` fault of one node.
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
    },
    /// Reads of channel logs fail their checksums.
    Corrupt {
        /// The time of the first failed read in nanoseconds, or `None` if there was none.
        first_read_at: Option<u64>,
    },
}

impl StoreState {
    /// Returns the older copy if the node runs on one.
    pub const fn older_copy(&mut self) -> Option<&mut Disk> {
        if let Self::RolledBack { copy, .. } = self { Some(copy) } else { None }
    }
}

impl<M: SimStateMachine> World<M> {
    /// Runs the start or the end of a `rollback` or `bit-rot` fault at node `n`. Does nothing on a standalone node and
    /// under the production runtime.
    pub(super) fn on_store_fault(&mut self, n: usize, kind: FaultKind, f: &FaultFields, is_end: bool) {
        if self.nodes.len() == 1 || self.runtime.is_some() {
            return;
        }
        let storage = &mut self.nodes[n].storage;
        let duration = match (kind, is_end, std::mem::take(&mut storage.state)) {
            (FaultKind::Rollback, false, StoreState::Intact) => {
                let mut copy = storage.disk.clone();
                copy.crash(copy.synced());
                storage.state = StoreState::Copied(copy);
                return;
            }
            (FaultKind::Rollback, true, StoreState::Copied(copy)) => {
                if storage.disk.synced() < copy.synced() + LOST_BATCHES_MIN {
                    return;
                }
                self.crash(n, CrashSurvival::Prefix, EXCHANGE_DOWNTIME);
                self.nodes[n].storage.state = StoreState::RolledBack { copy, is_detected: false };
                f.down.0
            }
            (FaultKind::BitRot, false, StoreState::Intact) => {
                storage.state = StoreState::Corrupt { first_read_at: None };
                f.duration.0
            }
            // Another of these faults is active at the node.
            (_, _, state) => {
                storage.state = state;
                return;
            }
        };
        self.log_event(format_args!("fault {kind:?}: the store of n{n} is bad from now on"));
        self.history.faults.push((kind, self.now, self.now + duration));
        self.history.set_fault_site(FaultSite::Node(n as u8));
        self.schedule(duration, Event::RepairStore { node: n });
    }

    /// Ends the fault of node `n`: checks how the node has reacted, and restarts it on its intact disk.
    pub(super) fn repair_store(&mut self, n: usize) {
        let is_active = self.phase == Phase::Active;
        match std::mem::take(&mut self.nodes[n].storage.state) {
            StoreState::RolledBack { is_detected: false, .. } if is_active => {
                self.report_violation("ROLLBACK", format!("n{n} did not report that its disk is an older copy"));
            }
            StoreState::Corrupt { first_read_at: Some(at) } if is_active && at + RESIGN_TIMEOUT < self.now => {
                self.coverage.hit("corrupt node checked");
                if let Some(slot) = (0..self.scenario.node.slots).find(|slot| self.nodes[n].serves(SlotId(*slot))) {
                    self.report_violation(
                        "BIT-ROT",
                        format!("n{n} has read corrupt data, but still leads slot {slot}"),
                    );
                }
            }
            _ => {}
        }
        self.crash(n, CrashSurvival::Prefix, EXCHANGE_DOWNTIME);
    }

    /// Executes `load` if one of the faults is active at node `n`. Returns `None` otherwise.
    pub(super) fn read_bad_store(&mut self, n: usize, load: &Load) -> Option<Completion> {
        let storage = &mut self.nodes[n].storage;
        let results = match &mut storage.state {
            StoreState::Intact | StoreState::Copied(_) => return None,
            StoreState::RolledBack { copy, .. } => execute_load(&*copy, load),
            StoreState::Corrupt { first_read_at } => {
                let mut results = execute_load(&storage.disk, load);
                for (query, result) in load.queries.iter().zip(results.iter_mut().flatten()) {
                    if let Query::Get { family: Family::Log, .. } | Query::Range { family: Family::Log, .. } = query {
                        *result = QueryResult::Unreadable(StoreFault::Corrupt);
                        first_read_at.get_or_insert(self.now);
                    }
                }
                results
            }
        };
        Some(Completion::Loaded(results))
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
        if matches!(self.nodes[n].storage.state, StoreState::RolledBack { .. }) && !CheckFrame::matches(frame) {
            self.report_violation("ROLLBACK", format!("n{n} takes part in the cluster with an older copy of its disk"));
        }
    }

    /// Checks that no API call fails because of corrupt data while a majority of each slot's replicas is intact.
    pub(super) fn check_corruption_avoided(&mut self, response: &ApiResponse) {
        if matches!(response, ApiResponse::Refused(Refusal::Store(StoreFault::Corrupt))) {
            let corrupt = self.nodes.iter().filter(|node| matches!(node.storage.state, StoreState::Corrupt { .. }));
            if corrupt.count() == 1 && self.nodes.len() > 2 {
                self.report_violation("BIT-ROT", "an API call failed although two replicas are intact".to_owned());
            }
        }
    }
}
