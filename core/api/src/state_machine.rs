//! The traits through which the runtime drives a shard: [`StateMachine`], which `wukong_core::Shard` implements, and
//! [`Store`], which executes the shard's storage effects.

use crate::clock::ClockStatus;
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

/// The sans-IO interface of a shard, as the runtime's event loop (the reactor) uses it.
pub trait StateMachine: Send + 'static {
    /// Processes one input at the time `now`. The caller then drains [`Self::poll_output`].
    fn handle(&mut self, now: Now, input: Input);
    /// Returns the next output, or `None` if there is none.
    fn poll_output(&mut self) -> Option<Output>;
    /// Returns the time at which the caller must pass [`Input::Deadline`] to [`Self::handle`], or `None` if no timer is
    /// set.
    fn poll_timeout(&self) -> Option<Instant>;
    /// Returns whether the shard accepts new work (see [`Input::is_new_work`]).
    fn wants_input(&self) -> bool;
    /// Returns the maximum number of bytes to read from this connection and pass in one input.
    ///
    /// 0 means that the data must stay in the socket for now, and `usize::MAX` means no limit. Only an unauthenticated
    /// connection has a limit between these two values.
    fn read_capacity(&self, conn: ConnId) -> usize;
    /// Returns whether to read from this connection. If `false`, the data must stay in the socket for now.
    fn wants_bytes(&self, conn: ConnId) -> bool {
        self.read_capacity(conn) > 0
    }
    /// Returns the unauthenticated connection that has been open longest, if there is one. At a connection limit, the
    /// runtime closes this connection in order to accept a new one.
    fn oldest_unauthenticated(&self) -> Option<ConnId> {
        None
    }
    /// Returns whether the shard is ready, whether it has stopped, and whether its configuration conflicts with the
    /// cluster's.
    fn state(&self) -> LifecycleState;
    /// Returns the current values of the shard's metrics.
    fn metrics(&self) -> MetricsSnapshot;
    /// Returns part of the shard's timeline (its log of recent steps, for diagnostics), or `None` if the timeline is
    /// disabled. `_from` is the byte position to start at: 0 or the [`TimelineSnapshot::end`] of an earlier snapshot.
    fn timeline(&self, _from: u64) -> Option<TimelineSnapshot> {
        None
    }
    /// Returns the known leader of each slot, indexed by slot.
    fn routes(&self) -> Vec<Route> {
        Vec::new()
    }
    /// Returns the status of each slot that this shard leads.
    fn slot_reports(&self) -> Vec<SlotReport> {
        Vec::new()
    }
    /// Returns the status of the cluster slot (the Raft group that stores the cluster state), or `None` if this shard
    /// does not host it.
    fn cluster(&self) -> Option<ClusterReport> {
        None
    }
    /// Returns the statistics of a connection, or `None` if the connection is unknown or not authenticated.
    fn connection(&self, _: ConnId) -> Option<ConnStats> {
        None
    }
}

/// The lifecycle flags of a shard, which the runtime waits for during startup and shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LifecycleState {
    /// Whether the shard serves requests. It is `false` during startup and while the node is partitioned from a
    /// majority.
    pub ready: bool,
    /// Whether a graceful shutdown has finished.
    pub stopped: bool,
    /// Whether this node's configuration conflicts with the stored cluster state.
    pub cluster_mismatch: bool,
}

/// The metrics of a shard at one point in time.
#[derive(Clone, Debug, Default)]
pub struct MetricsSnapshot {
    /// Monotonic counters, as (stable name, value).
    pub counters: Vec<(&'static str, u64)>,
    /// Gauges, as (stable name, value).
    pub gauges: Vec<(&'static str, u64)>,
    /// The counters of the Raft links to other nodes, as (stable name, value). Empty until the shard has sent its first
    /// frame to another node.
    pub links: Vec<(&'static str, u64)>,
    /// The shard's histograms.
    pub histograms: Histograms,
    /// The status of the node's clock.
    pub clock: ClockStatus,
}

/// Executes the storage effects (writes and reads) of a shard.
///
/// The result of an operation is a [`Completion`]. Unless a method returns the completion directly, the shard receives
/// it later as an [`Input::Completed`].
pub trait Store: Send + 'static {
    /// Starts writing a batch. The completion carries the id `op`.
    fn persist(&mut self, op: OpId, batch: WriteBatch, class: PersistClass);
    /// Starts a read, which sees every write that was started before it. Returns the completion if it is available
    /// immediately.
    fn load(&mut self, op: OpId, load: Load) -> Option<Completion>;
}
