//! The loop that executes the outputs of one node's shards.

use crate::faulty_disk::FaultyDiskView;
use bytes::Bytes;
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use wukong_core::api::ApiResponse;
use wukong_core::api::hooks::HookCall;
use wukong_core::error::StoreFault;
use wukong_core::ids::{ChannelKey, HookId, Incarnation, NodeId, OpId, PeerProcess, ShardId, StoreId};
use wukong_core::observation::Observation;
use wukong_core::rng::Seed;
use wukong_core::shard_msg::ShardMsg;
use wukong_core::shard_msg::store_check::{CheckFrame, CheckMsg};
use wukong_core::state_machine::{DrainState, StateMachine};
use wukong_core::status::MemberState;
use wukong_core::store::topology::Topology;
use wukong_core::store::{Family, HeldSnapshots, Load, MemoryStore, Query, WriteBatch, execute_load};
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{
    BootInfo, CloseCause, CloseReason, Completion, Effect, Input, Output, PersistClass, Shard, ShardConfig,
};

/// One second in nanoseconds.
pub const SECOND: u64 = 1_000_000_000;
/// The wall clock at the first boot, in Unix milliseconds.
pub const START_WALL_MS: u64 = 1_700_000_000_000;
/// Maximum number of iterations in [`Node::run_until_idle`]. Reaching it indicates a livelock.
const STEPS_MAX: usize = 200_000;

/// Follows the shards of one node, and plays their clients.
pub trait Observer: Default {
    /// Receives each output before the node executes it. The node itself ignores `Output::Write`. A returned input is
    /// passed to the same shard immediately.
    fn on_output(&mut self, output: &mut Output) -> Option<Input>;

    /// Runs `work`, which passes one input to a shard or polls one output. A benchmark measures the shard here.
    fn run_shard<T>(&mut self, work: impl FnOnce() -> T) -> T {
        work()
    }
}

/// Returns whether `shard` has started, and its node is an active member that is not isolated, withdrawn or draining.
#[must_use]
pub fn is_ready(shard: &Shard) -> bool {
    let state = StateMachine::state(shard);
    state.ready
        && !state.health.withdrawn
        && state.member == MemberState::Active
        && state.drain == DrainState::NotStarted
}

/// All shards of one node, with their disk, clock and clients.
#[derive(Clone)]
pub struct Node<O> {
    /// The observer of the shards' outputs.
    pub observer: O,
    /// The shards. A shard that has not booted is `None`.
    pub shards: Vec<Option<Shard>>,
    /// The configuration with which each shard boots, except for its shard ID.
    pub config: ShardConfig,
    /// The ID of the store.
    pub store: StoreId,
    /// The incarnation with which the shards boot.
    pub incarnation: u64,
    /// The rows of all writes that are not held.
    pub disk: MemoryStore,
    /// The snapshots that loads have asked to keep.
    pub snapshots: HeldSnapshots,
    /// The time that the shards receive with each input.
    pub now: Now,
    /// If true, writes stay in `held_writes` until [`Node::sync_next_write`] or [`Node::release_writes`] completes
    /// them.
    pub hold_writes: bool,
    /// Writes that have not completed, as (shard, operation, batch), oldest first.
    pub held_writes: VecDeque<(usize, OpId, WriteBatch)>,
    /// If true, loads stay in `loads` until the test completes them, for example with [`Node::complete_next_load`].
    pub hold_loads: bool,
    /// Loads that have not completed, as (shard, operation, load), oldest first.
    pub loads: VecDeque<(usize, OpId, Load)>,
    /// If true, a load sees the disk as it was when the load started, not as it is when the load completes.
    pub evaluate_loads_early: bool,
    /// The results of pending loads, by (shard, operation), if `evaluate_loads_early` is set.
    early_results: BTreeMap<(usize, OpId), Completion>,
    /// If true, shard messages stay in `shard_msgs` until [`Node::deliver_shard_msg`] delivers them.
    pub hold_shard_msgs: bool,
    /// Undelivered shard messages by (source shard, target shard).
    pub shard_msgs: BTreeMap<(usize, usize), VecDeque<ShardMsg>>,
    /// The key ranges of all completed range queries, as (column family, from, to). A point read of a message is listed
    /// too, with its key as both bounds.
    pub scanned_ranges: Vec<(Family, Bytes, Bytes)>,
    /// Reads fail for keys in this column family that start with this prefix.
    pub unreadable_prefix: Option<(Family, Vec<u8>)>,
    /// Like `unreadable_prefix`, but only range queries fail.
    pub failing_scans: Option<(Family, Vec<u8>)>,
    /// The keys of the rows that fail every read that touches them.
    pub corrupt_rows: Vec<(Family, Vec<u8>)>,
    /// The first and last log key of a corrupt block after a row repair: scans fail in it, and point reads succeed.
    pub corrupt_block: Option<[Vec<u8>; 2]>,
    /// The channel of each `Observation::PushReadFailed`.
    pub failed_push_reads: Vec<ChannelKey>,
    /// Frames that the shards have sent to other nodes, as (target node, frame), oldest first.
    pub peer_frames: VecDeque<(NodeId, Bytes)>,
    /// The peer nodes whose links a shard has asked to reset.
    pub link_resets: Vec<NodeId>,
    /// The latest `Output::Topology`, if there was one.
    pub topology: Option<Topology>,
    /// The close reason of each closed connection, by connection ID.
    pub closed: BTreeMap<u64, CloseReason>,
    /// API responses that the test has not taken yet, oldest first.
    pub responses: Vec<ApiResponse>,
    /// Hook calls that the test has not completed, as (shard, id, call).
    pub hook_calls: VecDeque<(usize, HookId, HookCall)>,
    /// Number of writes started.
    pub persists: usize,
    /// Number of write batches that requested an immediate sync.
    pub syncs: u64,
    /// Number of rows written or deleted.
    pub rows_written: u64,
    /// Total size of the write batches in bytes.
    pub bytes_written: usize,
    /// Number of point reads and range scans started.
    pub queries: u64,
    /// Number of storage failures that the shards have reported.
    pub store_failures: usize,
    /// The queues that the shards have reported as nearly full, as (pool, queue, length).
    pub queue_warnings: Vec<(&'static str, &'static str, usize)>,
}

impl<O: Observer> Node<O> {
    /// Boots a node on an empty disk. Panics unless the node becomes ready.
    pub fn new(config: ShardConfig) -> Self {
        let mut n = Self::unstarted(MemoryStore::default(), 1, config, START_WALL_MS);
        n.boot_all();
        assert!(n.is_ready(), "every shard must be ready after boot");
        n
    }

    /// Creates a node without booting any shard.
    pub fn unstarted(disk: MemoryStore, incarnation: u64, config: ShardConfig, wall_ms: u64) -> Self {
        Self {
            observer: O::default(),
            shards: (0..config.shards).map(|_| None).collect(),
            store: StoreId(7),
            config,
            incarnation,
            disk,
            now: Now { mono: Instant(0), wall: WallTime(wall_ms) },
            snapshots: HeldSnapshots::default(),
            hold_writes: false,
            held_writes: VecDeque::new(),
            hold_loads: false,
            loads: VecDeque::new(),
            evaluate_loads_early: false,
            early_results: BTreeMap::new(),
            hold_shard_msgs: false,
            shard_msgs: BTreeMap::new(),
            scanned_ranges: Vec::new(),
            unreadable_prefix: None,
            failing_scans: None,
            corrupt_rows: Vec::new(),
            corrupt_block: None,
            failed_push_reads: Vec::new(),
            peer_frames: VecDeque::new(),
            link_resets: Vec::new(),
            topology: None,
            closed: BTreeMap::new(),
            responses: Vec::new(),
            hook_calls: VecDeque::new(),
            persists: 0,
            syncs: 0,
            rows_written: 0,
            bytes_written: 0,
            queries: 0,
            store_failures: 0,
            queue_warnings: Vec::new(),
        }
    }

    /// Starts a shard and runs until idle.
    pub fn boot(&mut self, shard: usize) {
        let boot = BootInfo { store: self.store, incarnation: Incarnation(self.incarnation) };
        // Vary the timer jitter by node and incarnation, so that elections do not always have the same winner.
        let process_salt = (16 * self.store.0 as u8) ^ (self.incarnation as u8).wrapping_mul(37);
        let jitter = [(101 + shard as u8).wrapping_add(process_salt); 32];
        let seed = Seed { keys: [1 + shard as u8; 32], jitter };
        let config = ShardConfig { shard: ShardId(shard as u8), ..self.config.clone() };
        self.shards[shard] = Some(Shard::new(config, boot, seed, self.now).unwrap());
        self.run_until_idle();
    }

    /// Starts the shards one after another.
    pub fn boot_all(&mut self) {
        (0..self.shards.len()).for_each(|s| self.boot(s));
    }

    /// Returns whether all shards have booted and are ready.
    pub fn is_ready(&self) -> bool {
        self.shards.iter().all(|s| s.as_ref().is_some_and(is_ready))
    }

    /// Boots a new incarnation on the same disk. Held writes are lost.
    pub fn crash_and_restart(self) -> Self {
        let mut n = Self::unstarted(self.disk, self.incarnation + 1, self.config, self.now.wall.0);
        n.boot_all();
        n
    }

    /// Passes an input to a shard without polling the shard's outputs. This is realistic, because the runtime may also
    /// pass many inputs before it polls.
    pub fn feed(&mut self, shard: usize, input: Input) {
        if let Some(s) = &mut self.shards[shard] {
            self.observer.run_shard(|| s.handle(self.now, input));
        }
    }

    /// Passes an input to a shard and runs until idle.
    pub fn feed_and_run(&mut self, shard: usize, input: Input) {
        self.feed(shard, input);
        self.run_until_idle();
    }

    /// Passes `input` to every shard without polling the outputs.
    pub fn feed_all_shards(&mut self, input: &Input) {
        (0..self.shards.len()).for_each(|shard| self.feed(shard, input.clone()));
    }

    /// Opens a link to a peer that the test plays itself, and passes the store check on its behalf.
    pub fn link_fake_peer(&mut self, peer: PeerProcess) {
        self.feed_all_shards(&Input::PeerUp { peer });
        for msg in [CheckMsg::Versions(Vec::new()), CheckMsg::Passed] {
            let frame = CheckFrame { to: Incarnation(self.incarnation), link: peer.link, msg }.encode();
            self.feed_and_run(0, Input::PeerFrame { node: peer.node, incarnation: peer.incarnation, frame });
        }
        self.peer_frames.retain(|(to, frame)| *to != peer.node || !CheckFrame::matches(frame));
    }

    /// Handles the shards' outputs, the expired timers and all work that is not held, until nothing is left. The clock
    /// does not advance.
    pub fn run_until_idle(&mut self) {
        assert!((0..STEPS_MAX).any(|_| !self.run_once()), "livelock: the shards never become idle");
    }

    /// Runs one iteration of [`Self::run_until_idle`]. Returns `false` if there was nothing to do.
    pub fn run_once(&mut self) -> bool {
        let mut progressed = false;
        for s in 0..self.shards.len() {
            while let Some(output) = self.poll_output(s) {
                progressed = true;
                self.handle_output(s, output);
            }
        }
        if !self.hold_loads {
            while self.complete_next_load() {
                progressed = true;
            }
        }
        if !self.hold_writes {
            while let Some((s, op, _)) = self.held_writes.pop_front() {
                progressed = true;
                let completion = Completion::Persisted(Ok(()));
                self.feed(s, Input::Completed { op, completion });
            }
        }
        if !self.hold_shard_msgs {
            let pairs: Vec<_> = self.shard_msgs.keys().copied().collect();
            for (from, to) in pairs {
                while self.shards[to].is_some() && self.feed_shard_msg(from, to) {
                    progressed = true;
                }
            }
        }
        for s in 0..self.shards.len() {
            let timeout = self.shards[s].as_ref().and_then(Shard::poll_timeout);
            if timeout.is_some_and(|(deadline, _)| deadline <= self.now.mono) {
                progressed = true;
                self.feed(s, Input::Deadline);
            }
        }
        progressed
    }

    fn poll_output(&mut self, shard: usize) -> Option<Output> {
        let shard = self.shards[shard].as_mut()?;
        self.observer.run_shard(|| shard.poll_output())
    }

    fn handle_output(&mut self, s: usize, mut output: Output) {
        if let Some(input) = self.observer.on_output(&mut output) {
            self.feed(s, input);
        }
        match output {
            Output::Close { conn, reason } => {
                self.closed.insert(conn.0, reason);
                let cause = CloseCause::Requested;
                self.feed(s, Input::ConnClosed { conn, cause });
            }
            Output::ShardMsg { to, msg } => {
                let pair = (s, usize::from(to.0));
                assert_ne!(pair.0, pair.1, "a shard must not output a message to itself");
                self.shard_msgs.entry(pair).or_default().push_back(msg);
            }
            Output::Start { op, effect: Effect::Persist { batch, class } } => {
                self.persists += 1;
                self.syncs += u64::from(class == PersistClass::Sync);
                self.rows_written += batch.iter().count() as u64;
                self.bytes_written += batch.bytes();
                if !self.hold_writes {
                    self.disk.write(&batch);
                }
                self.held_writes.push_back((s, op, batch));
            }
            Output::Start { op, effect: Effect::Load(load) } => {
                self.queries += load.queries.len() as u64;
                if self.evaluate_loads_early {
                    let completion = self.evaluate_load(&load);
                    self.early_results.insert((s, op), completion);
                }
                self.loads.push_back((s, op, load));
            }
            Output::ApiResponse { response, .. } => self.responses.push(response),
            Output::PeerFrame { to, frame, .. } => self.peer_frames.push_back((to, frame)),
            Output::Hook { id, call } => self.hook_calls.push_back((s, id, *call)),
            Output::PeerReset { to, .. } => self.link_resets.push(to),
            Output::Topology(topology) => self.topology = Some(*topology),
            Output::Observation(Observation::StoreFailed { .. }) => self.store_failures += 1,
            Output::Observation(Observation::QueueNearlyFull { pool, queue, length, .. }) => {
                self.queue_warnings.push((pool, queue, length));
            }
            Output::Observation(Observation::PushReadFailed { channel, .. }) => self.failed_push_reads.push(channel),
            Output::Write { .. } | Output::Observation(_) => {}
        }
    }

    /// Completes the oldest load. Returns false if there is none. A load sees every write that started before it, even
    /// a write that is still held, unless [`Load::needs_only_durable`] holds.
    pub fn complete_next_load(&mut self) -> bool {
        self.complete_load_at(0)
    }

    /// Completes the load at `index` in `loads`. Returns false if there is none.
    pub fn complete_load_at(&mut self, index: usize) -> bool {
        let Some((s, op, load)) = self.loads.remove(index) else {
            return false;
        };
        for query in &load.queries {
            match query {
                Query::Range { family, from, to, .. } => self.scanned_ranges.push((*family, from.clone(), to.clone())),
                Query::Get { family: Family::Log, key } => {
                    self.scanned_ranges.push((Family::Log, key.clone(), key.clone()));
                }
                Query::Get { .. } => {}
            }
        }
        let early_result = self.early_results.remove(&(s, op));
        let completion = early_result.unwrap_or_else(|| self.evaluate_load(&load));
        self.feed(s, Input::Completed { op, completion });
        true
    }

    /// Fails all held loads with an I/O error.
    pub fn fail_loads(&mut self) {
        for (s, op, _) in std::mem::take(&mut self.loads) {
            self.feed(s, Input::Completed { op, completion: Completion::Loaded(Err(StoreFault::Io)) });
        }
        self.run_until_idle();
    }

    fn evaluate_load(&mut self, load: &Load) -> Completion {
        let mut disk = Cow::Borrowed(&self.disk);
        if self.hold_writes && !load.needs_only_durable() {
            self.held_writes.iter().for_each(|(_, _, b)| disk.to_mut().write(b));
        }
        let held = match self.snapshots.select(load, |slot| MemoryStore::copy_meta_rows(&*disk, slot)) {
            Ok(held) => held,
            Err(fault) => return Completion::Loaded(Err(fault)),
        };
        let view = FaultyDiskView {
            disk: held.as_deref().unwrap_or(&disk),
            unreadable_prefix: self.unreadable_prefix.as_ref(),
            failing_scans: self.failing_scans.as_ref(),
            corrupt_rows: &self.corrupt_rows,
            corrupt_block: self.corrupt_block.as_ref(),
        };
        Completion::Loaded(execute_load(&view, load))
    }

    /// Makes the oldest held write durable.
    pub fn sync_next_write(&mut self) {
        let (s, op, batch) = self.held_writes.pop_front().expect("a write must be held");
        self.disk.write(&batch);
        let completion = Completion::Persisted(Ok(()));
        self.feed_and_run(s, Input::Completed { op, completion });
    }

    /// Makes all held writes durable at once and stops holding writes.
    pub fn release_writes(&mut self) {
        self.hold_writes = false;
        for (s, op, batch) in std::mem::take(&mut self.held_writes) {
            self.disk.write(&batch);
            let completion = Completion::Persisted(Ok(()));
            self.feed(s, Input::Completed { op, completion });
        }
        self.run_until_idle();
    }

    /// Like [`Self::deliver_shard_msg`], but does not poll any outputs.
    pub fn feed_shard_msg(&mut self, from: usize, to: usize) -> bool {
        let Some(msg) = self.shard_msgs.get_mut(&(from, to)).and_then(VecDeque::pop_front) else {
            return false;
        };
        let from = ShardId(from as u8);
        self.feed(to, Input::ShardMsg { from, msg });
        true
    }

    /// Delivers the oldest shard message from shard `from` to shard `to`. Returns whether a message was delivered.
    pub fn deliver_shard_msg(&mut self, from: usize, to: usize) -> bool {
        let delivered = self.shards[to].is_some() && self.feed_shard_msg(from, to);
        self.run_until_idle();
        delivered
    }

    /// Advances the clock of all shards by `ns` nanoseconds in one step.
    pub fn advance(&mut self, ns: u64) {
        self.now.mono.0 += ns;
        self.now.wall.0 += ns / 1_000_000;
        self.feed_all_shards(&Input::Deadline);
        self.run_until_idle();
    }
}
