//! [`Ctx`], the state shared by all state machines of a shard: the configuration, the clocks, the output queue, the
//! current write batch, storage operations in flight, timers and metrics. `router/` adds messaging between shards.
//!
//! The *state machines* are the parts of a shard, such as its connections, channels, slots and hook feeds. They do no
//! I/O themselves. They queue outputs, which the *driver* (the runtime or the simulator) executes. A *turn* is one
//! iteration of the shard's event loop. A *persist* is a write to the store, and a *load* is a read.

mod counters;
mod disk_space;
mod health;
mod hooks;
mod keys;
mod levels;
pub mod limits;
mod lru_cache;
mod macros;
mod members;
mod pool_metrics;
mod pushes;
mod store_io;
mod time;
mod timeline;
mod wait_queue;
mod waiters;

pub use keys::{Counters, LoadWaiter, PersistWaiter, RunKey, Timer};
pub use lru_cache::LruCache;
pub use members::Members;
pub use store_io::OpResult;
pub use time::TimerState;
pub use wait_queue::WaitQueue;
pub use wait_queue::Waiter;
pub use waiters::RunQueue;

use crate::clock::NodeClock;
use crate::config::{BootInfo, ShardConfig};
use crate::histograms::Histograms;
use crate::ids::{Address, Incarnation, ShardAddr, ShardId, ShardMap, SlotId, StoreId};
use crate::instrument::Instruments;
use crate::map::BTreeSet;
use crate::observation::Observation;
use crate::output::Output;
use crate::raft::config::Replica;
use crate::raft::group::{Bounds, GroupConfig, Mode, Timing};
use crate::rng::RngStream;
use crate::time::{Instant, Now, WallTime};
use crate::timeline::Timeline;
use alloc::collections::VecDeque;
use disk_space::DiskSpace;
use health::LocalHealth;
use hooks::SharedHooks;
use pool_metrics::PoolMetrics;
use pushes::SharedPushes;
use store_io::StoreIo;

/// The shared state of a shard. State machines use it to access the store, set timers and emit outputs.
#[derive(Clone, Debug)]
pub struct Ctx {
    pub config: ShardConfig,
    /// ID of this node's data directory.
    pub store: StoreId,
    /// Incarnation of this process.
    pub incarnation: Incarnation,
    me: ShardAddr,
    /// The value of [`ShardConfig::shard_map`], which never changes.
    pub shard_map: ShardMap,
    /// The time of the input that is being handled. `now.wall` is the node's wall clock, not the system clock.
    pub now: Now,
    /// The reading of the system clock for the input that is being handled.
    system_wall: WallTime,
    /// The node's clocks, as the clock monitor on shard 0 has decided.
    pub clock: NodeClock,
    /// The members of the cluster, derived from `config.topology`.
    pub members: Members,
    feature_level: u16,
    pub counters: Counters,
    pub histograms: Histograms,
    pub pools: PoolMetrics,
    pub timeline: Timeline,
    /// The instrumentation for the simulator.
    pub instruments: Instruments<Waiter>,
    /// Whether a fatal storage error has stopped the shard. A halted shard emits no outputs except observations, which
    /// only report what has happened.
    pub halted: bool,
    pub io: StoreIo,
    pub disk: DiskSpace,
    pub health: LocalHealth,
    pub hooks: SharedHooks,
    pub run_queue: RunQueue,
    /// The arrival number of the newest entry of any [`WaitQueue`].
    last_waiter_number: u64,
    /// Reusable buffer for the outputs of the Raft group that is being stepped.
    pub raft_out: VecDeque<crate::raft::group::Output>,
    /// The seed for hash maps whose keys come from clients.
    pub hash_seed: u64,
    /// Source of election timeout jitter.
    jitter: RngStream,
    pub pushes: SharedPushes,
    /// Outputs that the driver has not polled yet.
    out: VecDeque<Output>,
    timers: BTreeSet<(Instant, Timer)>,
}

impl Ctx {
    pub fn new(config: ShardConfig, boot: BootInfo, now: Now, hash_seed: u64, jitter: RngStream) -> Self {
        Self {
            me: ShardAddr::new(config.node, boot.incarnation, config.shard),
            shard_map: config.shard_map(),
            members: Members::boot(
                config.topology.as_ref(),
                Replica { node: config.node, store: boot.store },
                now.mono,
            ),
            feature_level: config.levels.stored,
            pools: PoolMetrics::new(config.queue_divisor),
            io: StoreIo::new(hash_seed),
            disk: DiskSpace::new(&config),
            health: LocalHealth::new(&config),
            hooks: SharedHooks::new(&config),
            config,
            store: boot.store,
            incarnation: boot.incarnation,
            now,
            system_wall: now.wall,
            clock: NodeClock::default(),
            counters: Counters::default(),
            histograms: Histograms::default(),
            timeline: Timeline::default(),
            instruments: Instruments::default(),
            halted: false,
            run_queue: RunQueue::default(),
            last_waiter_number: 0,
            raft_out: VecDeque::new(),
            hash_seed,
            jitter,
            pushes: SharedPushes::default(),
            out: VecDeque::new(),
            timers: BTreeSet::new(),
        }
    }

    /// Returns the address of this shard.
    pub const fn me(&self) -> ShardAddr {
        self.me
    }

    /// Returns the address of the connection, call or other entity `id` on this shard.
    pub const fn local_address<T>(&self, id: T) -> Address<T> {
        Address { shard: self.me, id }
    }

    /// Returns whether `shard` is in this process. Messages to a local shard are never lost.
    pub const fn is_local(&self, shard: ShardAddr) -> bool {
        self.me.is_same_process(shard)
    }

    /// Returns the shards of this process, including this one.
    pub fn local_shards(&self) -> impl Iterator<Item = ShardAddr> + use<> {
        let me = self.me;
        (0..self.config.shards).map(move |shard| me.with_shard(ShardId(shard)))
    }

    // ---- replication

    /// Returns the identity of this node in Raft groups.
    pub const fn replica(&self) -> Replica {
        Replica { node: self.config.node, store: self.store }
    }

    /// Returns a random number for election timeout jitter.
    pub fn jitter(&mut self) -> u64 {
        self.jitter.u64()
    }

    /// Returns the base configuration for Raft groups of this mode.
    pub fn group_config(&self, mode: Mode) -> GroupConfig {
        let timing = Timing { quiesce_after: limits::QUIESCE_IDLE_TIMEOUT, ..Timing::default() };
        let tail_bytes = match mode {
            Mode::Elected => self.config.page_sizes.slot_tail_bytes as usize,
            Mode::Inherited => self.config.page_sizes.channel_tail_bytes as usize,
        };
        let fetch_bytes = self.config.page_sizes.append_bytes as usize;
        let uncommitted_bytes = limits::UNCOMMITTED_BYTES_MAX;
        let bounds = Bounds { fetch_bytes, uncommitted_bytes, tail_bytes, ..Bounds::default() };
        GroupConfig {
            me: self.replica(),
            incarnation: self.incarnation,
            mode,
            timing,
            bounds,
            preferred: false,
            seed: 0,
        }
    }

    // ---- outputs

    pub fn push_output(&mut self, output: Output) {
        self.out.push_back(output);
    }

    pub fn observe(&mut self, observation: Observation) {
        if observation.is_corruption() {
            self.report_undecodable_row();
        }
        self.out.push_back(Output::Observation(observation));
    }

    /// Counts and reports a violated Raft invariant in `slot` or in one of its channels.
    pub fn raise_raft_alarm(&mut self, slot: SlotId, alarm: crate::raft::group::Alarm) {
        self.counters.slot.raft_alarms += 1;
        self.observe(Observation::RaftAlarm { slot, alarm });
    }

    pub fn pop_output(&mut self) -> Option<Output> {
        if !self.halted {
            return self.out.pop_front();
        }
        // After a failed write, a queued ack could refer to data that is not durable. Drop all outputs except
        // observations.
        while let Some(output) = self.out.pop_front() {
            if matches!(output, Output::Observation(_)) {
                return Some(output);
            }
        }
        None
    }

    pub fn pending_outputs(&self) -> usize {
        self.out.len()
    }
}
