//! What other threads hand to a shard: mail, completions, API calls, what peers sent, control. One lock, one wake per batch.

use crate::ready::Bell;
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
use wukong_api::api::hooks::{HookAnswer, HookCall};
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::config::{HookConfig, ShardLimits};
use wukong_api::error::Refusal;
use wukong_api::ids::{ConnId, HookId, Incarnation, LinkEnd, NodeId, OpId, PeerProcess, ShardId};
use wukong_api::machine::Sample;
use wukong_api::mail::Mail;
use wukong_api::note::Note;
use wukong_api::route::Route;
use wukong_api::status::ClusterReport;
use wukong_api::status::ConnFigures;
use wukong_api::status::SlotReport;
use wukong_api::trail::Excerpt;
use wukong_api::{Completion, Input};
use wukong_util::sync::lock;

/// API calls waiting to be handed to one shard: beyond it the caller is told that the shard is busy.
pub const CALLS_WAITING_MAX: usize = 1_024;

/// An API call and who waits for its answer.
pub struct Call {
    pub request: ApiRequest,
    pub answer: oneshot::Sender<ApiAnswer>,
}

/// Who speaks to receivers for the shards.
pub trait Outlet: Send + Sync {
    /// Takes a shard's call to the outside, whose answer comes to its inbox. The core bounds how many are under way.
    fn call(self: Arc<Self>, shard: ShardId, id: HookId, call: Box<HookCall>);

    /// Logs what a shard noticed about a receiver.
    fn note(&self, shard: ShardId, note: &Note);
}

/// As all shards share it.
pub type HookOutlet = Arc<dyn Outlet>;

/// Orders to a reactor.
pub enum Control {
    /// Close the listeners and hand `Input::Stop` to the machine.
    Stop,
    /// Leave the loop.
    Exit,
    /// Hand `Input::Space` to the machine.
    Space {
        low: bool,
    },
    /// Hand `Input::Hooks` to the machine.
    Hooks(Box<HookConfig>),
    /// Hand `Input::Limits` to the machine.
    Limits(ShardLimits),
    /// Hand `Input::HookAnswered` to the machine.
    HookAnswered(HookId, HookAnswer),
    Sample(oneshot::Sender<ShardSample>),
    /// The trail from this position on.
    Trail(u64, oneshot::Sender<Option<Excerpt>>),
    /// How the slots do that it leads.
    Slots(oneshot::Sender<Vec<SlotReport>>),
    /// Who leads each slot.
    Routes(oneshot::Sender<Vec<Route>>),
    /// How the cluster's slot stands.
    Cluster(oneshot::Sender<Option<ClusterReport>>),
    /// Who is connected, a page at a time: from this place on.
    Connections(usize, oneshot::Sender<ConnPage>),
}

/// Places looked at for one page.
pub const CONNS_PER_PAGE: usize = 1_024;

/// Connections of one reactor, in the order of their places.
#[derive(Clone, Debug, Default)]
pub struct ConnPage {
    pub rows: Vec<ConnSample>,
    /// Where to go on; `None`: that was all.
    pub next: Option<usize>,
}

/// What is shown of an authenticated connection.
#[derive(Clone, Debug)]
pub struct ConnSample {
    pub id: ConnId,
    pub peer: SocketAddr,
    pub uptime: Duration,
    pub idle: Duration,
    pub figures: ConnFigures,
}

/// Everything metrics show of one shard.
#[derive(Clone, Debug, Default)]
pub struct ShardSample {
    pub machine: Sample,
    pub reactor: ReactorStats,
    pub wakes_by_other_shards: u64,
    pub mail_waiting: u64,
    pub calls_waiting: u64,
    pub peer_bytes_waiting: u64,
}

/// What arrived, in the order of each sender.
#[derive(Default)]
pub(crate) struct Arrived {
    pub mail: Vec<(ShardId, Mail)>,
    pub completions: Vec<(OpId, Completion)>,
    pub calls: VecDeque<Call>,
    /// Links that went up or down, and frames, in the order in which the links saw them.
    pub peers: Vec<Input>,
    pub control: Vec<Control>,
}

/// The inbox of one shard. Mail is bounded by the credits of the core, completions by what the shard started,
/// calls by [`CALLS_WAITING_MAX`], frames of peers by the credits that the shard gave them; should a peer not keep to them,
/// its streams are not read while more waits than `PeerLimits::inbox_bytes`.
#[derive(Default)]
pub struct Inbox {
    arrived: Mutex<Arrived>,
    bell: Bell,
    /// The thread that the shard has to itself.
    owner: OnceLock<Thread>,
    calls: AtomicUsize,
    mail: AtomicUsize,
    peer_bytes: AtomicUsize,
    wakes_by_other_shards: AtomicU64,
}

impl Inbox {
    /// Whom to wake, beside the shard's task, which may have put its thread to sleep.
    pub(crate) fn belongs_to(&self, thread: Thread) {
        // A reactor has one inbox, and this is called once.
        let _ = self.owner.set(thread);
    }

    /// True when this call was the one that woke the shard.
    #[inline]
    fn ring(&self) -> bool {
        let woke = self.bell.ring();
        if let Some(owner) = self.owner.get().filter(|_| woke) {
            owner.unpark();
        }
        woke
    }

    /// Takes all of `mail`, in order.
    #[inline]
    pub fn mail(&self, from: ShardId, mail: &mut Vec<Mail>) {
        if mail.is_empty() {
            return;
        }
        self.mail.fetch_add(mail.len(), Ordering::Relaxed);
        lock(&self.arrived).mail.extend(mail.drain(..).map(|m| (from, m)));
        if self.ring() {
            self.wakes_by_other_shards.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes all of `done`, in order. For the storage threads: one call per shard and batch.
    pub fn complete(&self, done: impl IntoIterator<Item = (OpId, Completion)>) {
        lock(&self.arrived).completions.extend(done);
        self.ring();
    }

    /// # Errors
    /// Too many calls wait: busy.
    pub fn call(&self, call: Call) -> Result<(), Refusal> {
        if self.calls.fetch_add(1, Ordering::AcqRel) >= CALLS_WAITING_MAX {
            self.calls.fetch_sub(1, Ordering::AcqRel);
            return Err(Refusal::Busy);
        }
        lock(&self.arrived).calls.push_back(call);
        self.ring();
        Ok(())
    }

    /// A link is open; its frames follow.
    pub fn peer_up(&self, peer: PeerProcess) {
        lock(&self.arrived).peers.push(Input::PeerUp { peer });
        self.ring();
    }

    /// A link is closed; no frame of it follows.
    pub fn peer_down(&self, node: NodeId, incarnation: Incarnation, end: LinkEnd) {
        lock(&self.arrived).peers.push(Input::PeerDown { node, incarnation, end });
        self.ring();
    }

    /// Frames of an open link, in order.
    pub fn peer_frames(&self, node: NodeId, incarnation: Incarnation, frames: Vec<Bytes>) {
        if frames.is_empty() {
            return;
        }
        self.peer_bytes.fetch_add(frames.iter().map(Bytes::len).sum(), Ordering::Relaxed);
        let inputs = frames.into_iter().map(|frame| Input::PeerFrame { node, incarnation, frame });
        lock(&self.arrived).peers.extend(inputs);
        self.ring();
    }

    /// Bytes of frames that the shard has not taken yet.
    #[must_use]
    pub fn peer_bytes(&self) -> usize {
        self.peer_bytes.load(Ordering::Relaxed)
    }

    pub fn control(&self, control: Control) {
        lock(&self.arrived).control.push(control);
        self.ring();
    }

    /// What the links brought, for tests without a reactor.
    #[cfg(test)]
    pub(crate) fn take_peers(&self) -> Vec<Input> {
        let mut arrived = Arrived::default();
        self.take(&mut arrived);
        arrived.peers
    }

    /// What the store completed, for tests without a reactor.
    #[cfg(madsim)]
    pub fn take_completions(&self) -> Vec<(OpId, Completion)> {
        let mut arrived = Arrived::default();
        self.take(&mut arrived);
        arrived.completions
    }

    #[inline]
    pub(crate) fn listen(&self, waker: &Waker) {
        self.bell.listen(waker);
    }

    /// Moves what arrived into `into`. Calls are appended, all else of `into` must be empty.
    #[inline]
    pub(crate) fn take(&self, into: &mut Arrived) {
        debug_assert!(into.mail.is_empty() && into.completions.is_empty() && into.control.is_empty());
        debug_assert!(into.peers.is_empty());
        if !self.bell.take() {
            return;
        }
        let mut arrived = lock(&self.arrived);
        std::mem::swap(&mut into.mail, &mut arrived.mail);
        std::mem::swap(&mut into.completions, &mut arrived.completions);
        std::mem::swap(&mut into.control, &mut arrived.control);
        std::mem::swap(&mut into.peers, &mut arrived.peers);
        into.calls.append(&mut arrived.calls);
        drop(arrived);
        self.mail.fetch_sub(into.mail.len(), Ordering::Relaxed);
        let frames =
            into.peers.iter().map(|input| if let Input::PeerFrame { frame, .. } = input { frame.len() } else { 0 });
        self.peer_bytes.fetch_sub(frames.sum(), Ordering::Relaxed);
    }

    /// A call left the queue for the machine.
    #[inline]
    pub(crate) fn call_taken(&self) {
        self.calls.fetch_sub(1, Ordering::AcqRel);
    }

    pub(crate) fn sample(&self, sample: &mut ShardSample) {
        sample.wakes_by_other_shards = self.wakes_by_other_shards.load(Ordering::Relaxed);
        sample.mail_waiting = self.mail.load(Ordering::Relaxed) as u64;
        sample.calls_waiting = self.calls.load(Ordering::Relaxed) as u64;
        sample.peer_bytes_waiting = self.peer_bytes() as u64;
    }
}
