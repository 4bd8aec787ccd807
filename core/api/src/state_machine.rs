//! The traits through which the runtime drives a shard: [`StateMachine`], which `wukong_core::Shard` implements, and
//! [`Store`], which executes the shard's storage effects.

use crate::clock::ClockStatus;
use crate::counters::MetricValue;
use crate::histograms::Histograms;
use crate::ids::{ConnId, NodeId, OpId};
use crate::impairment::HealthStatus;
use crate::input::{Completion, Input};
use crate::output::{Output, PersistClass};
use crate::pools::{HandlerMetrics, QueueMetrics};
use crate::route::Route;
use crate::status::{ClusterReport, ConnStats, MemberState, SlotReport};
use crate::store::{Load, WriteBatch};
use crate::time::{Instant, Now};
use crate::timeline::TimelineSnapshot;
use alloc::vec::Vec;
use wukong_base::counters;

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
    /// Returns the other nodes that accept no clients, because they have withdrawn, drain, are joining or are leaving.
    fn withdrawn_peers(&self) -> Vec<NodeId> {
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
    /// The progress of the drain before a shutdown. A node that drains is still `ready`, because it serves its clients.
    pub drain: DrainState,
    /// Whether the shard closes each new connection at its CONNECT, so that the client must use another node.
    pub rejects_logins: bool,
    /// Whether this node's configuration conflicts with the stored cluster state.
    pub cluster_mismatch: bool,
    /// The node's impairments. A node that has withdrawn is still `ready`, because its background work continues.
    pub health: HealthStatus,
    /// The state of the node's store in the cluster. A leaving node is still `ready`, because it still leads slots. A
    /// joining or retired node is not.
    pub member: MemberState,
    /// The feature level that the shard uses.
    pub feature_level: u16,
}

/// The progress of a shard after [`Input::Drain`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DrainState {
    /// The shard has not received the input.
    #[default]
    NotStarted,
    /// The shard is closing its sessions.
    Running {
        /// The number of sessions that are still open.
        sessions: usize,
    },
    /// The shard has no sessions, or its drain time has ended.
    Finished,
    /// The drain is disabled, or no other node could accept the clients.
    Skipped,
}

impl DrainState {
    /// Returns whether a node whose shards are in these states must start its shutdown.
    #[must_use]
    pub fn is_over(shards: &[Self]) -> bool {
        shards.contains(&Self::Skipped) || shards.iter().all(|state| *state == Self::Finished)
    }
}

counters! {
    /// The metrics that the server itself reads, for `/varz`, `/stats` and the metrics history.
    ActivitySummary:
    /// Open client connections.
    connections,
    /// Lagging client connections.
    connections_lagging,
    /// Users with at least one connection.
    users_online,
    /// SEND frames received from clients.
    sends,
    /// Messages appended to channel logs by their leaders.
    appended_entries,
    /// RECV frames sent to clients.
    recvs,
}

/// The metrics of a shard at one point in time.
#[derive(Clone, Debug, Default)]
pub struct MetricsSnapshot {
    /// Monotonic counters.
    pub counters: Vec<MetricValue>,
    /// Gauges.
    pub gauges: Vec<MetricValue>,
    /// The counters of the Raft links to other nodes. Empty until the shard has sent its first frame to another node.
    pub links: Vec<MetricValue>,
    /// A typed copy of some counters and gauges, so that no reader has to find them by name.
    pub summary: ActivitySummary,
    /// The fill level of each kind of queue of the pools.
    pub queues: Vec<QueueMetrics>,
    /// The metrics of each handler. All shards list the same handlers in the same order.
    pub handlers: Vec<HandlerMetrics>,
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
