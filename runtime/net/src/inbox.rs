//! What other threads hand to a shard: mail, completions, API calls, what peers sent, control. One lock, one wake per batch.

use crate::ready::Notifier;
use crate::stats::ReactorStats;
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
use wukong_api::timeline::TimelineSnapshot;
use wukong_api::{Completion, Input};
use wukong_util::sync::lock;

/// API calls waiting to be handed to one shard: beyond it the caller is told that the shard is busy.
pub const CALLS_WAITING_MAX: usize = 1_024;

/// An API call and who waits for its answer.
pub struct PendingCall {
    pub request: ApiRequest,
    pub reply_to: oneshot::Sender<ApiResponse>,
}

/// Who speaks to receivers for the shards.
pub trait HookSink: Send + Sync {
    /// Takes a shard's call to the outside, whose answer comes to its inbox. The core bounds how many are under way.
    fn call(self: Arc<Self>, shard: ShardId, id: HookId, call: Box<HookCall>);

    /// Logs what a shard noticed about a receiver.
    fn log_observation(&self, shard: ShardId, observation: &Observation);
}

/// As all shards share it.
pub type SharedHookSink = Arc<dyn HookSink>;

/// Orders to a reactor.
pub enum Control {
    /// Close the listeners and hand `Input::Shutdown` to the machine.
    Shutdown,
    /// Leave the loop.
    Exit,
    /// Hand `Input::DiskSpace` to the machine.
    DiskSpace {
        low: bool,
    },
    /// Hand `Input::Hooks` to the machine.
    Hooks(Box<HookConfig>),
    /// Hand `Input::Limits` to the machine.
    Limits(ShardLimits),
    /// Hand `Input::HookCompleted` to the machine.
    HookCompleted(HookId, HookResult),
    Metrics(oneshot::Sender<ShardMetrics>),
    /// The trail from this position on.
    Timeline(u64, oneshot::Sender<Option<TimelineSnapshot>>),
    /// How the slots do that it leads.
    SlotReports(oneshot::Sender<Vec<SlotReport>>),
    /// Who leads each slot.
    Routes(oneshot::Sender<Vec<Route>>),
    /// How the cluster's slot stands.
    ClusterReport(oneshot::Sender<Option<ClusterReport>>),
    /// Who is connected, a page at a time: from this place on.
    Connections(usize, oneshot::Sender<ConnPage>),
}

/// Places looked at for one page.
pub const CONNS_PER_PAGE: usize = 1_024;

/// Connections of one reactor, in the order of their places.
#[derive(Clone, Debug, Default)]
pub struct ConnPage {
    pub rows: Vec<ConnInfo>,
    /// Where to go on; `None`: that was all.
    pub next: Option<usize>,
}

/// What is shown of an authenticated connection.
#[derive(Clone, Debug)]
pub struct ConnInfo {
    pub id: ConnId,
    pub peer: SocketAddr,
    pub uptime: Duration,
    pub idle: Duration,
    pub stats: ConnStats,
}

/// Everything metrics show of one shard.
#[derive(Clone, Debug, Default)]
pub struct ShardMetrics {
    pub state_machine: MetricsSnapshot,
    pub reactor: ReactorStats,
    pub wakes_by_other_shards: u64,
    pub shard_msgs_waiting: u64,
    pub calls_waiting: u64,
    pub peer_bytes_waiting: u64,
}

/// What arrived, in the order of each sender.
#[derive(Default)]
pub(crate) struct InboxBatch {
    pub shard_msgs: Vec<(ShardId, ShardMsg)>,
    pub completions: Vec<(OpId, Completion)>,
    pub calls: VecDeque<PendingCall>,
    /// Links that went up or down, and frames, in the order in which the links saw them.
    pub peer_inputs: Vec<Input>,
    pub control: Vec<Control>,
}

/// The inbox of one shard. Mail is bounded by the credits of the core, completions by what the shard started,
/// calls by [`CALLS_WAITING_MAX`], frames of peers by the credits that the shard gave them; should a peer not keep to them,
/// its streams are not read while more waits than `PeerLimits::inbox_bytes`.
#[derive(Default)]
pub struct Inbox {
    pending: Mutex<InboxBatch>,
    notifier: Notifier,
    /// The thread that the shard has to itself.
    shard_thread: OnceLock<Thread>,
    calls_waiting: AtomicUsize,
    shard_msgs_waiting: AtomicUsize,
    peer_bytes_waiting: AtomicUsize,
    wakes_by_other_shards: AtomicU64,
}

impl Inbox {
    /// Whom to wake, beside the shard's task, which may have put its thread to sleep.
    pub(crate) fn set_shard_thread(&self, thread: Thread) {
        // A reactor has one inbox, and this is called once.
        let _ = self.shard_thread.set(thread);
    }

    /// True when this call was the one that woke the shard.
    #[inline]
    fn notify(&self) -> bool {
        let woke = self.notifier.notify();
        if let Some(thread) = self.shard_thread.get().filter(|_| woke) {
            thread.unpark();
        }
        woke
    }

    /// Takes all of `mail`, in order.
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

    /// Takes all of `done`, in order. For the storage threads: one call per shard and batch.
    pub fn push_completions(&self, completions: impl IntoIterator<Item = (OpId, Completion)>) {
        lock(&self.pending).completions.extend(completions);
        self.notify();
    }

    /// # Errors
    /// Too many calls wait: busy.
    pub fn push_call(&self, call: PendingCall) -> Result<(), Refusal> {
        if self.calls_waiting.fetch_add(1, Ordering::AcqRel) >= CALLS_WAITING_MAX {
            self.calls_waiting.fetch_sub(1, Ordering::AcqRel);
            return Err(Refusal::Busy);
        }
        lock(&self.pending).calls.push_back(call);
        self.notify();
        Ok(())
    }

    /// A link is open; its frames follow.
    pub fn push_peer_up(&self, peer: PeerProcess) {
        lock(&self.pending).peer_inputs.push(Input::PeerUp { peer });
        self.notify();
    }

    /// A link is closed; no frame of it follows.
    pub fn push_peer_down(&self, node: NodeId, incarnation: Incarnation, end: LinkEnd) {
        lock(&self.pending).peer_inputs.push(Input::PeerDown { node, incarnation, end });
        self.notify();
    }

    /// Frames of an open link, in order.
    pub fn push_peer_frames(&self, node: NodeId, incarnation: Incarnation, frames: Vec<Bytes>) {
        if frames.is_empty() {
            return;
        }
        self.peer_bytes_waiting.fetch_add(frames.iter().map(Bytes::len).sum(), Ordering::Relaxed);
        let inputs = frames.into_iter().map(|frame| Input::PeerFrame { node, incarnation, frame });
        lock(&self.pending).peer_inputs.extend(inputs);
        self.notify();
    }

    /// Bytes of frames that the shard has not taken yet.
    #[must_use]
    pub fn peer_bytes_waiting(&self) -> usize {
        self.peer_bytes_waiting.load(Ordering::Relaxed)
    }

    pub fn push_control(&self, control: Control) {
        lock(&self.pending).control.push(control);
        self.notify();
    }

    /// What the links brought, for tests without a reactor.
    #[cfg(test)]
    pub(crate) fn take_peer_inputs(&self) -> Vec<Input> {
        let mut batch = InboxBatch::default();
        self.take_into(&mut batch);
        batch.peer_inputs
    }

    /// What the store completed, for tests without a reactor.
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

    /// Moves what arrived into `into`. Calls are appended, all else of `into` must be empty.
    #[inline]
    pub(crate) fn take_into(&self, batch: &mut InboxBatch) {
        debug_assert!(batch.shard_msgs.is_empty() && batch.completions.is_empty() && batch.control.is_empty());
        debug_assert!(batch.peer_inputs.is_empty());
        if !self.notifier.take_notified() {
            return;
        }
        let mut pending = lock(&self.pending);
        std::mem::swap(&mut batch.shard_msgs, &mut pending.shard_msgs);
        std::mem::swap(&mut batch.completions, &mut pending.completions);
        std::mem::swap(&mut batch.control, &mut pending.control);
        std::mem::swap(&mut batch.peer_inputs, &mut pending.peer_inputs);
        batch.calls.append(&mut pending.calls);
        drop(pending);
        self.shard_msgs_waiting.fetch_sub(batch.shard_msgs.len(), Ordering::Relaxed);
        let frame_sizes = batch
            .peer_inputs
            .iter()
            .map(|input| if let Input::PeerFrame { frame, .. } = input { frame.len() } else { 0 });
        self.peer_bytes_waiting.fetch_sub(frame_sizes.sum(), Ordering::Relaxed);
    }

    /// A call left the queue for the machine.
    #[inline]
    pub(crate) fn on_call_dequeued(&self) {
        self.calls_waiting.fetch_sub(1, Ordering::AcqRel);
    }

    pub(crate) fn fill_metrics(&self, metrics: &mut ShardMetrics) {
        metrics.wakes_by_other_shards = self.wakes_by_other_shards.load(Ordering::Relaxed);
        metrics.shard_msgs_waiting = self.shard_msgs_waiting.load(Ordering::Relaxed) as u64;
        metrics.calls_waiting = self.calls_waiting.load(Ordering::Relaxed) as u64;
        metrics.peer_bytes_waiting = self.peer_bytes_waiting() as u64;
    }
}
