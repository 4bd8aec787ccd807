//! [`Ctx`], the state shared by all state machines of a shard: the configuration, the clocks, the output queue, the
//! current write batch, storage operations in flight, timers and metrics. `router/` adds messaging between shards.
//!
//! The *state machines* are the parts of a shard, such as its connections, channels, slots and hook feeds. They do no
//! I/O themselves. They queue outputs, which the *driver* (the runtime or the simulator) executes. A *turn* is one
//! iteration of the shard's event loop. A *persist* is a write to the store, and a *load* is a read.

mod counters;
mod keys;
mod levels;
pub mod limits;
mod macros;
mod members;
mod pools;
mod time;
mod timeline;
mod waiters;

pub use keys::{Counters, LoadWaiter, PersistWaiter, RunKey, Timer};
pub use members::Members;
pub use pools::{Handler, Queue};
pub use time::TimerState;
pub use waiters::RunQueue;

use crate::api::hooks::HookCall;
use crate::clock::NodeClock;
use crate::config::{BootInfo, ShardConfig, TimerKind};
use crate::error::StoreFault;
use crate::histograms::Histograms;
use crate::ids::{Address, HookId, Incarnation, NodeId, OpId, ShardId, SlotSet, StoreId};
use crate::ids::{Feed, ShardAddr, SlotId, slot_of};
use crate::impairment::Impairments;
use crate::input::Completion;
use crate::instrument::{Instruments, Site};
use crate::link::Group;
use crate::map::{BTreeMap, BTreeSet, Map, hasher};
use crate::observation::Observation;
use crate::output::{Effect, Output, PersistClass};
use crate::raft::config::Replica;
use crate::raft::group::{Bounds, GroupConfig, Mode, Timing};
use crate::raft::message::{Item, Message};
use crate::rng::RngStream;
use crate::shard_msg::Delivery;
use crate::store::rows::has_valid_checksum;
use crate::store::{Load, Query, QueryResult, WriteBatch};
use crate::time::{Instant, Now, WallTime};
use crate::timeline::Timeline;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_proto::Text;

/// A storage operation in flight.
#[derive(Clone, Debug)]
enum StoreOp {
    /// A write, with the waiters to notify when it completes.
    Persist(Vec<PersistWaiter>),
    /// A read, with its waiters and the number of query results that belong to each.
    Load(Vec<(LoadWaiter, usize)>),
}

/// A completed storage operation, matched with its waiters.
#[derive(Debug)]
pub enum OpResult {
    /// The batch was written.
    Persisted(Vec<PersistWaiter>),
    /// The read succeeded. Each waiter is paired with the results of its queries.
    Loaded(Vec<(LoadWaiter, Vec<QueryResult>)>),
    /// The write failed, so the shard must halt.
    PersistFailed(StoreFault),
    /// The read failed for all of these waiters.
    LoadFailed(Vec<LoadWaiter>, StoreFault),
    /// The completion matches no operation in flight and is ignored.
    Unmatched,
}

/// The push state that the channels and the API calls of a shard share.
///
/// An API call can send a *push without a channel* directly to a list of users. The push carries a command message
/// (`sync_once`) that is not stored.
#[derive(Clone, Debug, Default)]
pub struct SharedPushes {
    /// Pushes without a channel that have not been sent yet, with their recipients.
    pub unsent: VecDeque<(Vec<Text>, Arc<Delivery>)>,
    /// Total size of `unsent` in bytes.
    pub unsent_bytes: usize,
    last_attempt_id: u64,
}

impl SharedPushes {
    /// Returns a new ID for a push or a log read. IDs are unique within the shard, so a late response cannot match a
    /// newer request.
    pub const fn next_attempt_id(&mut self) -> u64 {
        self.last_attempt_id += 1;
        self.last_attempt_id
    }
}

/// The shared state of a shard. State machines use it to access the store, set timers and emit outputs.
#[derive(Clone, Debug)]
pub struct Ctx {
    pub config: ShardConfig,
    /// ID of this node's data directory.
    pub store: StoreId,
    /// Incarnation of this process.
    pub incarnation: Incarnation,
    me: ShardAddr,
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
    pub pools: pools::Pools,
    pub timeline: Timeline,
    /// The instrumentation for the simulator.
    pub instruments: Instruments,
    /// Whether [`Site::WriteQueueFull`] has fired for the current input.
    pub has_injected_backpressure: bool,
    /// Whether a fatal storage error has stopped the shard. A halted shard emits no outputs except observations, which
    /// only report what has happened.
    pub halted: bool,
    /// Whether the store has passed the store check at startup, and has not failed it since. Always `true` on a
    /// standalone node.
    pub is_store_verified: bool,
    /// `false` while this node's settings revision may omit a hook that the cluster slot has stored.
    pub are_settings_verified: bool,
    /// The highest version of the plugin settings that a linked member has.
    pub linked_plugin_version: u64,
    /// Whether disk space is low. New writes are rejected while this is `true`.
    pub space_low: bool,
    /// The bytes of channel entries that this shard has accepted from other nodes since disk space ran low.
    low_space_bytes: u64,
    /// The moving slots whose leader may exceed the usual limit of these bytes, because a transfer has not helped.
    pub collecting_slots: SlotSet,
    /// The slots in which this shard has failed a leader request because of corrupt data.
    pub unreadable_slots: SlotSet,
    /// The slots in which the voters that have disk space are not a quorum, according to the other nodes' reports.
    pub slots_without_space: SlotSet,
    /// The other nodes that report low disk space.
    pub nodes_without_space: Vec<NodeId>,
    /// The impairments that this shard's state machines have detected.
    pub impairments: Impairments,
    /// Whether a load has returned a row with a wrong checksum. Always `false` on a standalone node.
    has_wrong_checksum: bool,
    pub run_queue: RunQueue,
    /// Reusable buffer for the outputs of the Raft group that is being stepped.
    pub raft_out: VecDeque<crate::raft::group::Output>,
    /// The seed for hash maps whose keys come from clients.
    pub hash_seed: u64,
    /// Source of election timeout jitter.
    jitter: RngStream,
    pub pushes: SharedPushes,
    /// Feeds whose last hook call failed. Channels do not cache recent messages for these feeds, because the feeds are
    /// unlikely to read new messages soon.
    pub failing_feeds: Vec<Feed>,
    /// Offline feeds whose backlog on disk is full, each with the number of events that the channels have dropped and
    /// the feed has not counted yet.
    pub full_feeds: BTreeMap<Feed, u64>,
    last_hook_id: u64,
    /// Outputs that the driver has not polled yet.
    out: VecDeque<Output>,
    /// The writes of the current turn.
    batch: WriteBatch,
    /// Whether `batch` must be synced to disk immediately. If not, it may wait briefly to share a sync with other
    /// writes.
    batch_sync: bool,
    /// The expected size of a batch in bytes: a decaying maximum of the recent sizes.
    batch_size_hint: usize,
    batch_waiters: Vec<PersistWaiter>,
    /// Queries that have not been submitted yet, in the order of `load_waiters`.
    load_queries: Vec<Query>,
    /// Waiters for `load_queries`, each with its number of queries.
    load_waiters: Vec<(LoadWaiter, usize)>,
    /// Storage operations in flight.
    ops: Map<OpId, StoreOp>,
    loads_in_flight: usize,
    /// Writes in flight, oldest first, each with its size in bytes.
    persists_in_flight: VecDeque<(OpId, usize)>,
    /// The newest write that requested an immediate sync.
    last_sync_write: OpId,
    /// Total size of `persists_in_flight` in bytes.
    writing_bytes: usize,
    /// Total size in bytes of the accepted messages that cannot be appended until their channel's previous append has
    /// committed.
    pub ready_bytes: usize,
    next_op: u64,
    timers: BTreeSet<(Instant, Timer)>,
}

impl Ctx {
    pub fn new(config: ShardConfig, boot: BootInfo, now: Now, hash_seed: u64, jitter: RngStream) -> Self {
        Self {
            me: ShardAddr::new(config.node, boot.incarnation, config.shard),
            members: Members::boot(
                config.topology.as_ref(),
                Replica { node: config.node, store: boot.store },
                now.mono,
            ),
            is_store_verified: config.is_standalone(),
            are_settings_verified: config
                .cluster_slot()
                .and(config.state.as_ref())
                .is_none_or(|s| !s.may_omit_hook() && config.dropped_hook_revision.is_none()),
            linked_plugin_version: 0,
            feature_level: config.levels.stored,
            pools: pools::Pools::new(config.queue_divisor),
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
            has_injected_backpressure: false,
            halted: false,
            space_low: false,
            low_space_bytes: 0,
            collecting_slots: SlotSet::default(),
            unreadable_slots: SlotSet::default(),
            slots_without_space: SlotSet::default(),
            nodes_without_space: Vec::new(),
            impairments: Impairments::default(),
            has_wrong_checksum: false,
            run_queue: RunQueue::default(),
            raft_out: VecDeque::new(),
            hash_seed,
            jitter,
            pushes: SharedPushes::default(),
            failing_feeds: Vec::new(),
            full_feeds: BTreeMap::new(),
            last_hook_id: 0,
            out: VecDeque::new(),
            batch: WriteBatch::new(),
            batch_sync: false,
            batch_size_hint: 0,
            batch_waiters: Vec::new(),
            load_queries: Vec::new(),
            load_waiters: Vec::new(),
            ops: Map::with_hasher(hasher(hash_seed)),
            loads_in_flight: 0,
            persists_in_flight: VecDeque::new(),
            last_sync_write: OpId(0),
            writing_bytes: 0,
            ready_bytes: 0,
            next_op: 1,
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

    /// Returns whether `shard` is in this process. Messages to a local shard are never lost. `wait_for_credit` may be
    /// used only for a local shard.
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
        let (fetch_bytes, uncommitted_bytes) =
            (self.config.page_sizes.append_bytes as usize, limits::UNCOMMITTED_BYTES_MAX);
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

    /// Returns whether the cluster may have a hook that this shard does not know.
    pub const fn may_lack_hook(&self) -> bool {
        !self.are_settings_verified || self.config.hooks.plugin_version < self.linked_plugin_version
    }

    /// Asks the driver to call a hook receiver. The result arrives as `Input::HookCompleted` with the returned ID.
    pub fn call_hook(&mut self, call: HookCall) -> HookId {
        self.last_hook_id += 1;
        let id = HookId(self.last_hook_id);
        self.push_output(Output::Hook { id, call: Box::new(call) });
        id
    }

    /// Records that this node's store has returned corrupt data. The node then gives up its leaderships, so that intact
    /// replicas serve. Slots share the files of the store, so this applies to all slots, until the process ends.
    pub const fn report_corruption(&mut self) {
        self.impairments.set(crate::impairment::Impairment::DataCorrupt, true);
    }

    /// Records that a loaded row cannot be decoded. This counts as corruption only if a checksum was wrong. An invalid
    /// row with a correct checksum was written that way, so the other replicas have the same row.
    pub fn report_undecodable_row(&mut self) {
        if self.has_wrong_checksum {
            self.report_corruption();
        }
    }

    /// Records that the loaded `row` cannot be decoded. This counts as corruption only if its checksum is wrong.
    pub fn report_invalid_row(&mut self, row: &[u8]) {
        if !has_valid_checksum(row) {
            self.report_corruption();
        }
    }

    /// Records whether a row in the `results` of a load has a wrong checksum, for [`Self::report_undecodable_row`].
    ///
    /// Pages of channel logs are most of the loaded bytes. Their readers call [`Self::report_invalid_row`] after a
    /// failure instead, so that these checksums are computed only once.
    fn verify_checksums(&mut self, waiter: &LoadWaiter, results: &[QueryResult]) {
        if !self.config.is_standalone() {
            let is_skipped = |result: &QueryResult| matches!(result, QueryResult::Page { .. }) && waiter.checks_pages();
            self.has_wrong_checksum |= results.iter().any(|result| !is_skipped(result) && result.has_wrong_checksum());
        }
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

    // ---- writes

    /// Returns the current write batch. [`Self::flush_store`] submits it at the end of the turn.
    pub fn batch(&mut self) -> &mut WriteBatch {
        &mut self.batch
    }

    /// Registers `waiter` to be notified when the current write batch has been written.
    ///
    /// If any waiter of the batch uses `PersistClass::Sync`, the store syncs the whole batch to disk immediately.
    /// Otherwise the batch may wait briefly to share a sync with other writes.
    pub fn persist(&mut self, waiter: impl Into<PersistWaiter>, class: PersistClass) {
        self.batch_waiters.push(waiter.into());
        self.batch_sync |= class == PersistClass::Sync;
    }

    /// Queues `queries` for the store. They are batched with the other loads of this turn, and `waiter` receives their
    /// results together.
    pub fn load(&mut self, waiter: impl Into<LoadWaiter>, queries: impl IntoIterator<Item = Query>) {
        let before = self.load_queries.len();
        self.load_queries.extend(queries);
        let waiter = waiter.into();
        // Any page ends after its first row if that row is large. A short page of a read would shorten its response.
        if let [Query::Range { rows_max: rows_max @ 2.., .. }] = &mut self.load_queries[before..]
            && !waiter.serves_read()
            && self.instruments.inject(Site::PageShortened, None)
        {
            *rows_max = 1;
        }
        self.load_waiters.push((waiter, self.load_queries.len() - before));
    }

    /// Submits the current write batch and the queued loads. The batch goes first, so that the loads see its writes.
    /// `Load::needs_only_durable` describes the exception.
    pub fn flush_store(&mut self) {
        if !self.batch.is_empty() {
            // Small and large batches alternate under load, and a buffer that grows is copied.
            let size = self.batch.bytes().max(self.batch_size_hint / 4 * 3).min(limits::BATCH_RESERVE_MAX);
            self.batch_size_hint = size;
            let capacity = if size < limits::BATCH_ROUNDED_MIN { size } else { size.next_power_of_two() };
            let next = WriteBatch::with_capacity(capacity);
            let batch = core::mem::replace(&mut self.batch, next);
            let next_waiters = Vec::with_capacity(self.batch_waiters.len().next_power_of_two());
            let waiters = core::mem::replace(&mut self.batch_waiters, next_waiters);
            let class = if self.batch_sync { PersistClass::Sync } else { PersistClass::Lazy };
            self.batch_sync = false;
            self.counters.store.persists += 1;
            self.counters.store.persisted_bytes += batch.bytes() as u64;
            let op = self.start_op(StoreOp::Persist(waiters));
            let bytes = batch.bytes() + limits::WRITE_OVERHEAD;
            self.persists_in_flight.push_back((op, bytes));
            if class == PersistClass::Sync {
                self.last_sync_write = op;
            }
            self.writing_bytes += bytes;
            debug_assert!(
                self.writing_bytes <= 4 * self.write_queue_bytes_max(),
                "write queue over its limit: a writer skipped the backpressure check"
            );
            self.push_output(Output::Start { op, effect: Effect::Persist { batch, class } });
        }
        while !self.load_waiters.is_empty() && self.loads_in_flight < self.config.page_sizes.loads as usize {
            let (mut waiter_count, mut query_count) = (0, 0);
            // Deduplication lookups get separate loads. They usually read only index rows, and such a load need not
            // wait for the writes in flight (see `Load::needs_only_durable`).
            let is_lookup = |w: &LoadWaiter| matches!(w, LoadWaiter::Channel(load) if load.is_dedup_lookup());
            let held = |w: &LoadWaiter| if let LoadWaiter::Slot(load) = w { load.snapshot_access() } else { None };
            let (lookups, snapshot) = (is_lookup(&self.load_waiters[0].0), held(&self.load_waiters[0].0));
            for (waiter, n) in &self.load_waiters {
                if waiter_count > 0
                    && (query_count + n > self.config.page_sizes.load_keys as usize
                        || (is_lookup(waiter), held(waiter)) != (lookups, snapshot))
                {
                    break;
                }
                waiter_count += 1;
                query_count += n;
            }
            let rest = self.load_queries.split_off(query_count);
            let queries = core::mem::replace(&mut self.load_queries, rest);
            let rest = self.load_waiters.split_off(waiter_count);
            let waiters = core::mem::replace(&mut self.load_waiters, rest);
            self.counters.store.loads += 1;
            self.loads_in_flight += 1;
            let op = self.start_op(StoreOp::Load(waiters));
            self.push_output(Output::Start { op, effect: Effect::Load(Load { queries, snapshot }) });
        }
    }

    fn start_op(&mut self, op: StoreOp) -> OpId {
        let id = OpId(self.next_op);
        self.next_op += 1;
        self.ops.insert(id, op);
        id
    }

    /// Finishes the storage operation `op` and returns its waiters with their results.
    pub fn complete_op(&mut self, op: OpId, completion: Completion) -> OpResult {
        match (self.ops.remove(&op), completion) {
            (Some(StoreOp::Persist(waiters)), Completion::Persisted(result)) => {
                if let Some(index) = self.persists_in_flight.iter().position(|(p, _)| *p == op)
                    && let Some((_, bytes)) = self.persists_in_flight.remove(index)
                {
                    self.writing_bytes -= bytes;
                }
                match result {
                    Ok(()) => OpResult::Persisted(waiters),
                    Err(fault) => OpResult::PersistFailed(fault),
                }
            }
            (Some(StoreOp::Load(waiters)), Completion::Loaded(result)) => {
                self.loads_in_flight -= 1;
                match result {
                    Ok(results) => {
                        if results.iter().any(|result| matches!(result, QueryResult::Unreadable(StoreFault::Corrupt))) {
                            self.report_corruption();
                        }
                        let mut results = results.into_iter();
                        let loaded: Vec<(LoadWaiter, Vec<QueryResult>)> =
                            waiters.into_iter().map(|(w, n)| (w, results.by_ref().take(n).collect())).collect();
                        loaded.iter().for_each(|(waiter, results)| self.verify_checksums(waiter, results));
                        OpResult::Loaded(loaded)
                    }
                    Err(fault) => {
                        if fault == StoreFault::Corrupt {
                            self.report_corruption();
                        }
                        OpResult::LoadFailed(waiters.into_iter().map(|(w, _)| w).collect(), fault)
                    }
                }
            }
            (unmatched, _) => {
                // The driver sent a duplicate completion or one of the wrong kind. It is safe to ignore.
                if let Some(op_state) = unmatched {
                    self.ops.insert(op, op_state);
                }
                self.counters.store.late_completions += 1;
                OpResult::Unmatched
            }
        }
    }

    /// Returns whether a load is in flight.
    pub const fn is_loading(&self) -> bool {
        self.loads_in_flight > 0
    }

    /// Returns the waiters of the loads that [`Self::flush_store`] has not submitted yet.
    pub fn queued_loads(&self) -> impl Iterator<Item = &LoadWaiter> {
        self.load_waiters.iter().map(|(waiter, _)| waiter)
    }

    /// Returns the oldest load in flight.
    #[expect(clippy::disallowed_methods, reason = "the minimum does not depend on the iteration order")]
    pub fn oldest_load(&self) -> Option<OpId> {
        self.ops.iter().filter(|(_, op)| matches!(op, StoreOp::Load(_))).map(|(id, _)| *id).min()
    }

    /// Returns the oldest write in flight, if a sync has been requested for it or for a later write. Other writes may
    /// wait on a healthy disk too.
    pub fn oldest_awaited_write(&self) -> Option<OpId> {
        self.persists_in_flight.front().map(|(op, _)| *op).filter(|op| *op <= self.last_sync_write)
    }

    /// Returns whether the bytes waiting to be written exceed this shard's limit. If so, callers must not accept new
    /// writes.
    pub fn is_write_queue_full(&self) -> bool {
        if cfg!(debug_assertions) && self.has_injected_backpressure {
            return true;
        }
        self.writing_bytes + self.batch.bytes() + self.ready_bytes > self.write_queue_bytes_max()
    }

    /// Returns whether this shard, as a follower in the Raft group `group`, accepts the log items in `message`.
    ///
    /// The leader can commit without this follower, so a slow follower does not slow the leader down. This check is
    /// therefore the only protection for the follower's memory and disk.
    ///
    /// `ready_bytes` is not counted. Those messages wait for a commit in channels that this shard leads, and that
    /// commit needs the other shards to accept entries. If `ready_bytes` were counted, two shards that follow each
    /// other's channels could reject each other's entries forever.
    pub fn admit_entries(&mut self, group: &Group, message: &Message) -> bool {
        if self.writing_bytes + self.batch.bytes() > self.write_queue_bytes_max() {
            return false;
        }
        // Deletions and moves free disk space. They need the slots, and the epoch markers that activate a channel.
        let (true, Group::Channel { channel, .. }, Message::Items { items, .. } | Message::LogItems { items, .. }) =
            (self.space_low, group, message)
        else {
            return true;
        };
        let size =
            |item: &Item| if let Item::Entry(entry) = item { entry.size() + limits::ENTRY_INDEX_BYTES } else { 0 };
        let bytes: usize = items.iter().map(size).sum();
        let is_recovery = matches!(message, Message::LogItems { .. });
        let is_admitted = bytes == 0
            || self.has_space_for_entries()
            || (is_recovery && self.has_space_to_collect(slot_of(&channel.id, self.config.slots)));
        if is_admitted {
            self.count_entry_bytes(bytes);
        }
        is_admitted
    }

    /// Returns whether [`Self::admit_entries`] would admit any entries without counting them.
    pub fn admits_all_entries(&self) -> bool {
        !self.space_low && self.writing_bytes + self.batch.bytes() <= self.write_queue_bytes_max()
    }

    /// Returns whether the disk has space for channel entries from other nodes. While space is low, it takes a limited
    /// number of bytes, so that messages that were already accepted can commit.
    pub fn has_space_for_entries(&self) -> bool {
        !self.space_low || self.is_within_reserve(limits::LOW_SPACE_ENTRIES_BYTES)
    }

    /// Returns whether the leader of `slot` may store entries that it lacks beyond [`Self::has_space_for_entries`].
    pub fn has_space_to_collect(&self, slot: SlotId) -> bool {
        self.collecting_slots.contains(slot) && self.is_within_reserve(limits::LOW_SPACE_COLLECT_BYTES)
    }

    /// Returns whether this shard has used at most its share of `node_bytes`, and of a quarter of the reserve. A
    /// compaction step may use half of the reserve, and a memtable flush stores the entries a second time.
    fn is_within_reserve(&self, node_bytes: u64) -> bool {
        let usable_reserve = self.config.reserve_bytes / 4;
        self.low_space_bytes <= node_bytes.min(usable_reserve) / u64::from(self.config.shards)
    }

    /// Counts `bytes` toward the limit of [`Self::has_space_for_entries`].
    pub const fn count_entry_bytes(&mut self, bytes: usize) {
        self.low_space_bytes += bytes as u64;
    }

    /// Returns whether new messages of `slot` must be rejected for lack of disk space, on this node or for a quorum.
    /// Messages that cannot commit would block the moves that free space.
    pub fn lacks_space(&self, slot: SlotId) -> bool {
        self.space_low || self.slots_without_space.contains(slot)
    }

    /// Records whether disk space is low.
    pub const fn set_space_low(&mut self, low: bool) {
        if !core::mem::replace(&mut self.space_low, low) {
            self.low_space_bytes = 0;
        }
    }

    /// Returns this shard's part of the node's write queue limit, in bytes.
    pub fn write_queue_bytes_max(&self) -> usize {
        // A small host gets no less per shard than a node with the most shards.
        let parts = usize::from(self.config.shards) * self.config.queue_divisor;
        limits::WRITE_QUEUE_BYTES_MAX / parts.min(wukong_proto::hello::SHARDS_MAX as usize)
    }

    /// Returns whether no write is in flight or waiting in the current batch.
    pub fn is_store_idle(&self) -> bool {
        self.persists_in_flight.is_empty() && self.batch.is_empty()
    }

    /// Returns the ID that the next storage operation will get.
    pub const fn next_op(&self) -> OpId {
        OpId(self.next_op)
    }

    /// Returns whether all writes that started before `op` have completed.
    pub fn has_written_before(&self, op: OpId) -> bool {
        self.persists_in_flight.front().is_none_or(|(oldest, _)| oldest.0 >= op.0)
    }

    /// Returns the in-flight counters of the store as (description, value), for leak detection.
    pub fn store_in_flight(&self) -> [(&'static str, usize); 3] {
        [
            ("bytes waiting for an append", self.ready_bytes),
            ("bytes being written to disk", self.writing_bytes),
            ("loads", self.loads_in_flight + self.load_waiters.len()),
        ]
    }

    // ---- timers

    /// Sets `timer` to fire at `at`, or cancels it if `at` is `NEVER`. `state` must belong to this timer.
    pub fn arm(&mut self, timer: impl Into<Timer>, state: &mut TimerState, at: Instant) {
        if state.0 == at {
            return;
        }
        let timer = timer.into();
        if state.is_armed() {
            self.timers.remove(&(state.0, timer));
        }
        state.0 = at;
        if state.is_armed() {
            self.timers.insert((at, timer));
        }
    }

    /// Sets `timer` to fire at `at`, unless it is armed for an earlier time.
    pub fn arm_by(&mut self, timer: impl Into<Timer>, state: &mut TimerState, at: Instant) {
        self.arm(timer, state, at.min(state.0));
    }

    /// Returns the deadline and the kind of the earliest timer.
    pub fn next_timer(&self) -> Option<(Instant, TimerKind)> {
        self.timers.first().map(|(at, timer)| (*at, timer.kind()))
    }

    /// Removes and returns the earliest timer if it is due.
    pub fn pop_due_timer(&mut self) -> Option<Timer> {
        let (at, _) = *self.timers.first()?;
        (at <= self.now.mono).then(|| self.timers.pop_first().map(|(_, t)| t))?
    }
}
