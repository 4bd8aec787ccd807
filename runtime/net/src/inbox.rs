//! The queue through which other threads send input to a shard.
//!
//! The queue carries messages from other shards, storage completions, API calls, frames from other nodes and control
//! commands. The shard's *reactor* (its event loop) takes them and passes most of them to the shard's sans-IO *state
//! machine*. Pushing a batch takes the queue's lock once and wakes the shard at most once.

use crate::ready::Notifier;
use crate::stats::{ReactorGauges, ReactorStats};
use bytes::Bytes;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Waker;
use std::thread::Thread;
use std::time::Duration;
use tokio::sync::oneshot;
use wukong_api::api::hooks::{HookCall, HookResult};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::config::{HookConfig, ShardLimits};
use wukong_api::error::Refusal;
use wukong_api::ids::{ConnId, HookId, Incarnation, LinkEnd, NodeId, OpId, PeerProcess, ShardId};
use wukong_api::observation::Observation;
use wukong_api::route::Route;
use wukong_api::shard_msg::ShardMsg;
use wukong_api::state_machine::MetricsSnapshot;
use wukong_api::status::ClusterReport;
use wukong_api::status::ConnStats;
use wukong_api::status::SlotReport;
use wukong_api::store::topology::Topology;
use wukong_api::timeline::TimelineSnapshot;
use wukong_api::{Completion, Input};
use wukong_util::sync::lock;

/// Maximum number of API calls queued for one shard. Further calls are rejected with [`Refusal::Busy`].
pub const CALLS_WAITING_MAX: usize = 1_024;

/// An API call that is queued for a shard.
pub struct PendingCall {
    /// The request to execute.
    pub request: ApiRequest,
    /// The channel for the response. If the caller drops its end while the call is still queued, the call is skipped.
    pub reply_to: oneshot::Sender<ApiResponse>,
}

/// Executes the hook calls of all shards, such as calls to webhooks and plugins.
pub trait HookSink: Send + Sync {
    /// Starts a hook call for `shard`. The result must be pushed to the shard's inbox as [`Control::HookCompleted`].
    /// The shard's state machine limits the number of calls in flight.
    fn call(self: Arc<Self>, shard: ShardId, id: HookId, call: Box<HookCall>);

    /// Logs something that a shard has observed about a hook receiver (a webhook or another target of hook calls).
    /// Examples are a change in the receiver's health, and a dead letter (events that are no longer retried).
    fn log_observation(&self, shard: ShardId, observation: &Observation);
}

/// A [`HookSink`] that is shared by all shards.
pub type SharedHookSink = Arc<dyn HookSink>;

/// A command for a shard's reactor.
pub enum Control {
    /// Closes the listeners and passes `Input::Drain` to the state machine.
    Drain,
    /// Closes the listeners and passes `Input::Shutdown` to the state machine.
    Shutdown,
    /// Exits the event loop at the end of its current iteration.
    Exit,
    /// Passes `Input::DiskSpace` to the state machine.
    DiskSpace {
        /// `true` if free disk space is low, `false` if there is enough.
        low: bool,
    },
    /// Passes `Input::DataCorrupt` to the state machine.
    DataCorrupt,
    /// Passes a topology from another node to the state machine as `Input::Topology`.
    Topology(Box<Topology>),
    /// Passes a new hook configuration to the state machine as `Input::Hooks`.
    Hooks(Box<HookConfig>),
    /// Passes new limits to the state machine as `Input::Limits`.
    Limits(ShardLimits),
    /// Passes the result of a hook call to the state machine as `Input::HookCompleted`.
    HookCompleted(HookId, HookResult),
    /// Requests a snapshot of the shard's metrics.
    Metrics(oneshot::Sender<ShardMetrics>),
    /// Requests a snapshot of the shard's timeline (its in-memory log of recent processing steps), starting at the
    /// given byte position. The response is `None` if the timeline is disabled.
    Timeline(u64, oneshot::Sender<Option<TimelineSnapshot>>),
    /// Requests a status report for each slot that the shard leads.
    SlotReports(oneshot::Sender<Vec<SlotReport>>),
    /// Requests the route to each slot's leader, indexed by slot.
    Routes(oneshot::Sender<Vec<Route>>),
    /// Requests the other nodes that have withdrawn.
    WithdrawnPeers(oneshot::Sender<Vec<NodeId>>),
    /// Requests the state of the cluster slot (the Raft group that stores cluster-wide state). The response is `None`
    /// if the shard does not host that slot.
    ClusterReport(oneshot::Sender<Option<ClusterReport>>),
    /// Requests one page of authenticated connections, starting at the given index of the connection table.
    Connections(usize, oneshot::Sender<ConnPage>),
}

/// Number of connection table entries that are scanned for one [`ConnPage`].
pub const CONNS_PER_PAGE: usize = 1_024;

/// One page of a reactor's authenticated connections.
#[derive(Clone, Debug, Default)]
pub struct ConnPage {
    /// The connections, in table order. May be empty even if more pages follow.
    pub rows: Vec<ConnInfo>,
    /// The table index at which the next page starts. `None` on the last page.
    pub next: Option<usize>,
}

/// Information about an authenticated connection, as shown to operators.
#[derive(Clone, Debug)]
pub struct ConnInfo {
    /// The connection's id within its shard.
    pub id: ConnId,
    /// The client's address. Behind a trusted proxy, this is the address that the proxy reported.
    pub peer: SocketAddr,
    /// Time since the connection was opened.
    pub uptime: Duration,
    /// Time since the client was last active.
    pub idle: Duration,
    /// The state machine's statistics for the connection.
    pub stats: ConnStats,
}

/// A snapshot of all metrics of one shard.
#[derive(Clone, Debug, Default)]
pub struct ShardMetrics {
    /// The metrics of the state machine.
    pub state_machine: MetricsSnapshot,
    /// The counters of the event loop and its sockets.
    pub reactor: ReactorStats,
    /// The gauges of the event loop and its inbox.
    pub gauges: ReactorGauges,
    /// The time of the snapshot.
    pub at: wukong_api::time::Instant,
}

/// The inputs queued in an [`Inbox`]. Each list preserves the order in which a sender pushed its items.
#[derive(Default)]
pub(crate) struct InboxBatch {
    pub shard_msgs: Vec<(ShardId, ShardMsg)>,
    pub completions: Vec<(OpId, Completion)>,
    pub calls: VecDeque<PendingCall>,
    /// `PeerUp`, `PeerFrame` and `PeerDown` inputs, in the order in which the links produced them.
    pub peer_inputs: Vec<Input>,
    pub control: Vec<Control>,
}

/// The input queue of one shard.
///
/// Its size is bounded as follows:
///
/// - Shard messages are limited by credits: the flow control between the state machines of the shards.
/// - Completions are limited by the number of storage operations that the shard has started.
/// - API calls are limited by [`CALLS_WAITING_MAX`].
/// - Frames from other nodes are limited by the credits that the shard has granted to those nodes. There is also a
///   safeguard against a peer that ignores its credits: while more than `PeerLimits::inbox_bytes` are queued, this node
///   reads only the control stream of each link.
///
/// The inbox does not limit the number of [`Control`] commands.
#[derive(Default)]
pub struct Inbox {
    pending: Mutex<InboxBatch>,
    notifier: Notifier,
    /// The shard's dedicated thread, if it has one.
    shard_thread: OnceLock<Thread>,
    calls_waiting: AtomicUsize,
    shard_msgs_waiting: AtomicUsize,
    peer_bytes_waiting: AtomicUsize,
    wakes_by_other_shards: AtomicU64,
    /// Total number of the reactor's *external events*: socket reads and frames from other nodes. Each reactor adds up
    /// these totals to measure the load of the node.
    external_events: AtomicU64,
}

impl Inbox {
    /// Registers the thread to unpark when input arrives. Waking the shard's async task is not enough, because the
    /// reactor sometimes parks the whole thread in order to collect input for one batch.
    pub(crate) fn set_shard_thread(&self, thread: Thread) {
        // Cannot fail: a reactor has one inbox and calls this function once.
        let _ = self.shard_thread.set(thread);
    }

    /// Wakes the shard. Returns `false` if a wake-up was already pending.
    #[inline]
    fn notify(&self) -> bool {
        let woke = self.notifier.notify();
        if let Some(thread) = self.shard_thread.get() {
            thread.unpark();
        }
        woke
    }

    /// Moves all of `msgs` into the inbox, preserving their order.
    #[inline]
    pub fn push_shard_msgs(&self, from: ShardId, msgs: &mut Vec<ShardMsg>) {
        if msgs.is_empty() {
            return;
        }
        self.shard_msgs_waiting.fetch_add(msgs.len(), Ordering::Relaxed);
        lock(&self.pending).shard_msgs.extend(msgs.drain(..).map(|msg| (from, msg)));
        if self.notify() {
            self.wakes_by_other_shards.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Queues storage completions in order. For each batch of operations, the storage threads call this once per shard.
    pub fn push_completions(&self, completions: impl IntoIterator<Item = (OpId, Completion)>) {
        lock(&self.pending).completions.extend(completions);
        self.notify();
    }

    /// Queues an API call.
    ///
    /// # Errors
    /// Returns [`Refusal::Busy`] if [`CALLS_WAITING_MAX`] calls are already queued.
    pub fn push_call(&self, call: PendingCall) -> Result<(), Refusal> {
        if self.calls_waiting.fetch_add(1, Ordering::AcqRel) >= CALLS_WAITING_MAX {
            self.calls_waiting.fetch_sub(1, Ordering::AcqRel);
            return Err(Refusal::Busy);
        }
        lock(&self.pending).calls.push_back(call);
        self.notify();
        Ok(())
    }

    /// Reports that the link to `peer` is up. Must be called before the link's first frame is pushed.
    pub fn push_peer_up(&self, peer: PeerProcess) {
        lock(&self.pending).peer_inputs.push(Input::PeerUp { peer });
        self.notify();
    }

    /// Reports that the link to `node` is down. No frames of that link may be pushed afterwards.
    pub fn push_peer_down(&self, node: NodeId, incarnation: Incarnation, end: LinkEnd) {
        lock(&self.pending).peer_inputs.push(Input::PeerDown { node, incarnation, end });
        self.notify();
    }

    /// Queues frames that were received on a link, preserving their order.
    pub fn push_peer_frames(&self, node: NodeId, incarnation: Incarnation, frames: Vec<Bytes>) {
        if frames.is_empty() {
            return;
        }
        self.peer_bytes_waiting.fetch_add(frames.iter().map(Bytes::len).sum(), Ordering::Relaxed);
        let inputs = frames.into_iter().map(|frame| Input::PeerFrame { node, incarnation, frame });
        lock(&self.pending).peer_inputs.extend(inputs);
        // A reactor that has parked its thread takes the frames at its next tick.
        self.notifier.notify();
    }

    /// Returns the total size in bytes of the frames that the shard has not taken yet.
    #[must_use]
    pub fn peer_bytes_waiting(&self) -> usize {
        self.peer_bytes_waiting.load(Ordering::Relaxed)
    }

    /// Queues a command for the reactor. Commands are never rejected.
    pub fn push_control(&self, control: Control) {
        lock(&self.pending).control.push(control);
        self.notify();
    }

    /// Queues the command that `control` builds around a response sender, and returns the receiver of the response.
    pub fn query<T>(&self, control: impl FnOnce(oneshot::Sender<T>) -> Control) -> oneshot::Receiver<T> {
        let (reply_to, response) = oneshot::channel();
        self.push_control(control(reply_to));
        response
    }

    /// Takes the queued link events and frames. Used by tests that run without a reactor.
    #[cfg(test)]
    pub(crate) fn take_peer_inputs(&self) -> Vec<Input> {
        let mut batch = InboxBatch::default();
        self.take_into(&mut batch);
        batch.peer_inputs
    }

    /// Takes the queued storage completions. Used by tests that run without a reactor.
    #[cfg(madsim)]
    pub fn take_completions(&self) -> Vec<(OpId, Completion)> {
        let mut batch = InboxBatch::default();
        self.take_into(&mut batch);
        batch.completions
    }

    #[inline]
    pub(crate) fn register_waker(&self, waker: &Waker) {
        self.notifier.register_waker(waker);
    }

    /// Publishes the total number of external events that this inbox's reactor has handled.
    #[inline]
    pub(crate) fn set_external_events(&self, total: u64) {
        self.external_events.store(total, Ordering::Relaxed);
    }

    /// Returns the last total that was passed to [`Self::set_external_events`].
    pub(crate) fn external_events(&self) -> u64 {
        self.external_events.load(Ordering::Relaxed)
    }

    /// Moves all queued inputs into `batch`. API calls and peer inputs are appended. The other lists of `batch` must be
    /// empty.
    #[inline]
    pub(crate) fn take_into(&self, batch: &mut InboxBatch) {
        debug_assert!(batch.shard_msgs.is_empty() && batch.completions.is_empty() && batch.control.is_empty());
        if !self.notifier.take_notified() {
            return;
        }
        let mut pending = lock(&self.pending);
        std::mem::swap(&mut batch.shard_msgs, &mut pending.shard_msgs);
        std::mem::swap(&mut batch.completions, &mut pending.completions);
        std::mem::swap(&mut batch.control, &mut pending.control);
        let taken_before = batch.peer_inputs.len();
        batch.peer_inputs.append(&mut pending.peer_inputs);
        batch.calls.append(&mut pending.calls);
        drop(pending);
        self.shard_msgs_waiting.fetch_sub(batch.shard_msgs.len(), Ordering::Relaxed);
        let frame_sizes = batch.peer_inputs[taken_before..]
            .iter()
            .map(|input| if let Input::PeerFrame { frame, .. } = input { frame.len() } else { 0 });
        self.peer_bytes_waiting.fetch_sub(frame_sizes.sum(), Ordering::Relaxed);
    }

    /// Records that the reactor has dequeued an API call, which frees capacity for another one.
    #[inline]
    pub(crate) fn on_call_dequeued(&self) {
        self.calls_waiting.fetch_sub(1, Ordering::AcqRel);
    }

    pub(crate) fn fill_metrics(&self, metrics: &mut ShardMetrics) {
        metrics.reactor.wakes_by_other_shards = self.wakes_by_other_shards.load(Ordering::Relaxed);
        metrics.gauges.shard_msgs_waiting = self.shard_msgs_waiting.load(Ordering::Relaxed) as u64;
        metrics.gauges.calls_waiting = self.calls_waiting.load(Ordering::Relaxed) as u64;
        metrics.gauges.peer_bytes_waiting = self.peer_bytes_waiting() as u64;
    }
}
