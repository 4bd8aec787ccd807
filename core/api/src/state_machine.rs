//! The traits through which the runtime drives a shard: [`Machine`], which `wukong_core::Shard` implements, and
//! [`Store`], which carries out its storage effects.

use crate::histograms::Histograms;
use crate::ids::{ConnId, OpId};
use crate::input::{Completion, Input};
use crate::output::{Output, PersistClass};
use crate::route::Route;
use crate::status::{ClusterReport, ConnStats, SlotReport};
use crate::store::{Load, WriteBatch};
use crate::time::{Instant, Now};
use crate::timeline::TimelineSnapshot;
use alloc::vec::Vec;

/// A pure machine: the face of a shard as far as the reactor uses it.
pub trait StateMachine: Send + 'static {
    fn handle(&mut self, now: Now, input: Input);
    fn poll_output(&mut self) -> Option<Output>;
    /// When to hand in `Input::Deadline` at the latest.
    fn poll_timeout(&self) -> Option<Instant>;
    /// False: no new work.
    fn wants_input(&self) -> bool;
    /// Bytes of this connection to hand in at once; 0: they stay in its socket for now. Less than `usize::MAX`: it has not logged in.
    fn read_capacity(&self, conn: ConnId) -> usize;
    /// False: this connection's bytes stay in its socket for now.
    fn wants_bytes(&self, conn: ConnId) -> bool {
        self.read_capacity(conn) > 0
    }
    /// The connection that has waited longest for its login.
    fn oldest_unauthenticated(&self) -> Option<ConnId> {
        None
    }
    fn state(&self) -> LifecycleState;
    fn metrics(&self) -> MetricsSnapshot;
    /// Its trail from this position on, if it keeps one.
    fn timeline(&self, _from: u64) -> Option<TimelineSnapshot> {
        None
    }
    /// The leaders that it knows, by slot.
    fn routes(&self) -> Vec<Route> {
        Vec::new()
    }
    /// How the slots do that it leads.
    fn slot_reports(&self) -> Vec<SlotReport> {
        Vec::new()
    }
    /// The cluster's slot, if it has that.
    fn cluster(&self) -> Option<ClusterReport> {
        None
    }
    /// What it knows of an authenticated connection.
    fn connection(&self, _: ConnId) -> Option<ConnStats> {
        None
    }
}

/// What the world outside waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LifecycleState {
    pub ready: bool,
    pub stopped: bool,
    /// The node differs from the stored state of its cluster.
    pub cluster_mismatch: bool,
}

/// What metrics show of a machine.
#[derive(Clone, Debug, Default)]
pub struct MetricsSnapshot {
    /// Monotonic, by stable name.
    pub counters: Vec<(&'static str, u64)>,
    pub gauges: Vec<(&'static str, u64)>,
    /// Counters of its circuits to other nodes; none before the first frame.
    pub links: Vec<(&'static str, u64)>,
    pub histograms: Histograms,
}

/// Where a shard's effects go. Completions that are not returned at once come through the shard's inbox.
pub trait Store: Send + 'static {
    fn persist(&mut self, op: OpId, batch: WriteBatch, class: PersistClass);
    /// Sees every persist that was started before it.
    fn load(&mut self, op: OpId, load: Load) -> Option<Completion>;
}
