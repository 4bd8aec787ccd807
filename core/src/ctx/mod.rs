//! [`Ctx`], the state shared by all state machines of a shard: the output queue, the current write batch, storage
//! operations in flight, timers, routes and flow control for shard messages.
//!
//! The *state machines* are the parts of a shard, such as its connections, channels, slots and hook feeds. They do no
//! I/O themselves. They queue outputs, which the *driver* (the runtime or the simulator) executes. A *turn* is one
//! iteration of the shard's event loop. A *persist* is a write to the store, and a *load* is a read.

mod deleted_ids;
mod forwards;
mod gaps;
mod inbound_requests;
mod lease;
mod messaging;
mod orphans;
mod outbound_requests;
pub mod rate_limit;
mod remote;
mod time;
mod timeline;
mod waiters;

pub(crate) use messaging::ack_unstored;
pub use waiters::{LoadWaiter, PersistWaiter, RunKey, RunQueue, Timer};

use crate::api::hooks::HookCall;
use crate::clock::NodeClock;
use crate::config::{BootInfo, ShardConfig, TimerKind};
use crate::counters::Counters;
use crate::error::StoreFault;
use crate::histograms::{FrameBytes, Histograms};
use crate::ids::{
    Address, ChannelKey, ConnId, HookId, Incarnation, NodeId, OpId, PeerProcess, SlotId, SlotLeader, StoreId, slot_of,
};
use crate::ids::{Feed, ShardAddr};
use crate::input::Completion;
use crate::limits;
use crate::link::shard_msg::ShardLinks;
use crate::link::{self, Group, Item, Links};
use crate::map::{BTreeMap, BTreeSet, Map, hasher};
use crate::mutants::Mutant;
use crate::observation::Observation;
use crate::output::{Effect, Output, PersistClass};
use crate::raft::config::Replica;
use crate::raft::group::{Bounds, GroupConfig, Mode, Report, Timing};
use crate::raft::message::Envelope;
use crate::rng::RngStream;
use crate::route::{Route, Routes};
use crate::shard_msg::{Delivery, OfflineRecipients, ShardMsg};
use crate::store::rows::Assignment;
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

/// Tracks the channels that have pushed messages to their recipients, but have not committed the hook tasks for those
/// messages yet (see `channel/hook_tasks.rs`). A *hook task* is a slot row that lists the events that are pending for a
/// *feed*, which is one kind of event for one hook receiver.
///
/// The struct also tracks *pushes without a channel*. An API call sends such a push directly to a list of users. The
/// push carries a command message (`sync_once`) that is not stored.
#[derive(Clone, Debug, Default)]
pub struct HookSources {
    /// Indexes of the channels that delay their hook tasks, so that one task can cover several stored messages.
    pub batching: Vec<u32>,
    /// Indexes of the channels whose hook tasks are ready to be proposed to their slot's Raft group.
    pub ready: Vec<u32>,
    /// In standalone mode, the pushes without a channel that are in flight, by message ID. Each value holds the number
    /// of shards that have not accepted the push yet, and the offline recipients reported so far.
    pub without_channel: BTreeMap<u64, (usize, Option<Box<OfflineRecipients>>)>,
    /// In a cluster, pushes without a channel that have not been sent yet, with their recipients.
    pub unsent_pushes: VecDeque<(Vec<Text>, Arc<Delivery>)>,
    /// Total size of `unsent_pushes` in bytes.
    pub unsent_push_bytes: usize,
    /// Feeds whose last hook call failed. Channels do not cache recent messages for these feeds, because the feeds are
    /// unlikely to read new messages soon.
    pub failing_feeds: Vec<Feed>,
    last_attempt_id: u64,
}

impl HookSources {
    /// Returns a new ID for a push or a log read. IDs are unique within the shard, so a late response cannot match a
    /// newer request.
    pub const fn next_attempt_id(&mut self) -> u64 {
        self.last_attempt_id += 1;
        self.last_attempt_id
    }
}

/// The shared state of a shard. State machines use it to send messages, access the store, set timers and emit outputs.
#[derive(Clone, Debug)]
pub struct Ctx {
    pub config: ShardConfig,
    /// ID of this node's data directory.
    pub store: StoreId,
    /// Incarnation of this process.
    pub incarnation: Incarnation,
    me: ShardAddr,
    /// The known leader of each slot.
    pub routes: Routes,
    forwards: forwards::Forwards,
    gaps: gaps::SendGaps,
    pub outbound_requests: outbound_requests::OutboundRequests,
    pub inbound_requests: inbound_requests::InboundRequests,
    /// The time of the input that is being handled. `now.wall` is the node's wall clock, not the system clock.
    pub now: Now,
    /// The reading of the system clock for the input that is being handled.
    system_wall: WallTime,
    /// The node's clocks, as the clock monitor on shard 0 has decided.
    pub clock: NodeClock,
    pub counters: Counters,
    pub frame_bytes: FrameBytes,
    pub histograms: Histograms,
    pub timeline: Timeline,
    /// Whether a fatal storage error has stopped the shard. A halted shard emits no outputs except observations, which
    /// only report what has happened.
    pub halted: bool,
    /// Whether disk space is low. New writes are rejected while this is `true`.
    pub space_low: bool,
    /// Value of `counters.persisted_bytes` when disk space became low.
    persisted_at_low_space: u64,
    /// Sorted uids of the system accounts, without the built-in one. `None` until received from the leader of slot 0.
    pub system_uids: Option<Arc<[Text]>>,
    /// The deleted messages that must not be written to clients.
    pub deleted_ids: deleted_ids::DeletedIds,
    /// The leader of slot 0 that sent `system_uids`, and its epoch.
    pub system_uids_source: Route,
    leases: lease::Leases,
    /// The versions behind [`Self::contact_version`]. Users whose uids hash to the same bucket share one version.
    contact_versions: Vec<u32>,
    /// Messages from this shard to itself. They do not pass through the driver.
    pub loopback: VecDeque<ShardMsg>,
    pub run_queue: RunQueue,
    /// Links to other nodes for Raft traffic.
    pub links: Links,
    /// Links to other nodes for shard messages.
    pub shard_links: ShardLinks,
    /// Deadline for returning pending credit to remote shards. `NEVER` if there is none.
    credit_flush_at: Instant,
    /// Number of local shard messages since the last one that was encoded and decoded to test the codec.
    msgs_since_codec_check: u32,
    /// Peer processes whose link was reset and has not reopened yet. Each has a deadline, until which
    /// [`Self::is_running`] still returns `true` for it.
    pub reconnecting_peers: BTreeMap<NodeId, (PeerProcess, Instant)>,
    /// Reusable buffer for the items of a received peer frame.
    pub link_items: Vec<Item>,
    /// Reusable buffer for the outputs of the links.
    link_out: Vec<link::Output>,
    /// Reusable buffer for the outputs of the Raft group that is being stepped.
    pub raft_out: VecDeque<crate::raft::group::Output>,
    /// Source of election timeout jitter.
    jitter: RngStream,
    /// Connections with frames to flush.
    pub dirty_conns: Vec<ConnId>,
    /// Indexes of the channels with SENDs to append at the end of the turn.
    pub flush_channels: Vec<u32>,
    pub hook_sources: HookSources,
    last_hook_id: u64,
    /// Outputs that the driver has not polled yet.
    out: VecDeque<Output>,
    /// The writes of the current turn.
    batch: WriteBatch,
    /// Whether `batch` must be synced to disk immediately. If not, it may wait briefly to share a sync with other
    /// writes.
    batch_sync: bool,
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
    /// Total size of `persists_in_flight` in bytes.
    writing_bytes: usize,
    /// Total size in bytes of the accepted messages that cannot be appended until their channel's previous append has
    /// committed.
    pub ready_bytes: usize,
    next_op: u64,
    timers: BTreeSet<(Instant, Timer)>,
    credit_windows: messaging::CreditWindows,
}

impl Ctx {
    pub fn new(config: ShardConfig, boot: BootInfo, now: Now, hash_seed: u64, jitter: RngStream) -> Self {
        let addr = ShardAddr::new(config.node, boot.incarnation, config.shard);
        let me = Replica { node: config.node, store: boot.store };
        let links = Links::new(me, boot.incarnation, config.cluster, config.shards, config.shard)
            .with_pause_bytes(config.link_pause_bytes);
        let mut ctx = Self {
            shard_links: ShardLinks::new(addr, config.shards, config.fragment_bytes_max),
            credit_flush_at: Instant::NEVER,
            msgs_since_codec_check: 0,
            reconnecting_peers: BTreeMap::new(),
            me: addr,
            forwards: forwards::Forwards::new(config.slots, hash_seed),
            gaps: gaps::SendGaps::default(),
            routes: Routes::new(&config, addr),
            config,
            store: boot.store,
            incarnation: boot.incarnation,
            now,
            outbound_requests: outbound_requests::OutboundRequests::default(),
            inbound_requests: inbound_requests::InboundRequests::default(),
            system_wall: now.wall,
            clock: NodeClock::default(),
            counters: Counters::default(),
            frame_bytes: FrameBytes::default(),
            histograms: Histograms::default(),
            timeline: Timeline::default(),
            halted: false,
            space_low: false,
            persisted_at_low_space: 0,
            system_uids: None,
            deleted_ids: deleted_ids::DeletedIds::default(),
            system_uids_source: Route::default(),
            leases: lease::Leases::default(),
            contact_versions: alloc::vec![0; limits::CONTACT_CACHE_VERSION_BUCKETS],
            loopback: VecDeque::new(),
            run_queue: RunQueue::default(),
            links,
            link_items: Vec::new(),
            link_out: Vec::new(),
            raft_out: VecDeque::new(),
            jitter,
            dirty_conns: Vec::new(),
            flush_channels: Vec::new(),
            hook_sources: HookSources::default(),
            last_hook_id: 0,
            out: VecDeque::new(),
            batch: WriteBatch::new(),
            batch_sync: false,
            batch_waiters: Vec::new(),
            load_queries: Vec::new(),
            load_waiters: Vec::new(),
            ops: Map::with_hasher(hasher(hash_seed)),
            loads_in_flight: 0,
            persists_in_flight: VecDeque::new(),
            writing_bytes: 0,
            ready_bytes: 0,
            next_op: 1,
            timers: BTreeSet::new(),
            credit_windows: Vec::new(),
        };
        ctx.open_credit_windows(ctx.local_shards());
        ctx
    }

    /// Returns whether `mutant` is enabled. See [`crate::mutants`].
    #[inline]
    #[must_use]
    #[allow(clippy::missing_const_for_fn, unused_variables, clippy::unused_self)]
    pub fn has_mutant(&self, mutant: Mutant) -> bool {
        #[cfg(feature = "mutants")]
        return self.config.mutant == Some(mutant);
        #[cfg(not(feature = "mutants"))]
        false
    }

    /// Returns `mutated` if `mutant` is enabled, and `correct` otherwise. See [`crate::mutants`].
    #[inline]
    pub fn mutate<T>(&self, mutant: Mutant, correct: T, mutated: T) -> T {
        if self.has_mutant(mutant) { mutated } else { correct }
    }

    /// Returns the address of this shard.
    pub const fn me(&self) -> ShardAddr {
        self.me
    }

    /// Returns the address of the connection, call or other entity `id` on this shard.
    pub const fn local_address<T>(&self, id: T) -> Address<T> {
        Address { shard: self.me, id }
    }

    /// Returns the slot that `key` hashes to, and its known leader.
    pub fn leader_for_key(&self, key: impl AsRef<[u8]>) -> SlotLeader {
        self.slot_leader(slot_of(key, self.config.slots))
    }

    /// Returns the known leader of `slot`. The shard is `ShardAddr::NONE` if no leader is known.
    pub fn slot_leader(&self, slot: SlotId) -> SlotLeader {
        SlotLeader { slot, shard: self.routes.get(slot).leader }
    }

    // ---- cached user data from other shards

    /// Returns whether `uid` is the built-in system user or a system account (semantics 1.11).
    pub fn is_system_uid(&self, uid: &str) -> bool {
        let is_listed = |uids: &[Text]| uids.binary_search_by(|u| (**u).cmp(uid)).is_ok();
        uid == crate::ids::channel::SYSTEM_UID
            || self.system_uids.as_deref().is_some_and(is_listed)
            || is_listed(&self.config.hooks.system_uids)
    }

    const fn contact_bucket(hash: u32) -> usize {
        hash as usize % limits::CONTACT_CACHE_VERSION_BUCKETS
    }

    /// Returns the version of the cached data about `uid`. That data is the user's send ban and the results of *contact
    /// checks*, which test a sender against the user's deny list and allow list.
    ///
    /// The version changes when the user's stored record, deny list or allow list changes, or when an invalidation may
    /// have been missed. Data that was requested under another version is stale.
    pub fn contact_version(&self, uid: &str) -> u32 {
        let changes = self.contact_versions[Self::contact_bucket(crc32fast::hash(uid.as_bytes()))];
        if self.config.is_standalone() {
            changes
        } else {
            // A change of the slot's leader also changes the version, because invalidations may have been lost.
            changes.wrapping_add(self.routes.version(self.leader_for_key(uid).slot))
        }
    }

    /// Invalidates the cached data about `uid` after the user's stored record, deny list or allow list has changed. See
    /// [`Self::contact_version`].
    pub fn invalidate_contacts(&mut self, uid: &str) {
        let version = &mut self.contact_versions[Self::contact_bucket(crc32fast::hash(uid.as_bytes()))];
        *version = version.wrapping_add(1);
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
            Mode::Elected => limits::SLOT_TAIL_BYTES,
            Mode::Assigned => limits::CHANNEL_TAIL_BYTES,
        };
        let bounds = Bounds { uncommitted_bytes: limits::UNCOMMITTED_BYTES_MAX, tail_bytes, ..Bounds::default() };
        GroupConfig {
            me: self.replica(),
            incarnation: self.incarnation,
            mode,
            timing,
            bounds,
            lease: false,
            preferred: false,
            seed: 0,
            mutant: None,
        }
    }

    /// Sends a Raft message, which may be lost. If `channel` is `Some((key, generation))`, the message belongs to that
    /// channel's Raft group. Otherwise it belongs to the group of `slot`.
    pub fn send_raft(&mut self, slot: SlotId, channel: Option<(&ChannelKey, u64)>, envelope: Envelope) {
        let group = channel
            .map_or(Group::Slot(slot), |(channel, generation)| Group::Channel { channel: channel.clone(), generation });
        self.links.send(envelope.to.node, slot, Item::Group { group, envelope });
    }

    /// Sends a channel's committed assignment (its leader and replicas) from the slot leader to the replica `to`.
    pub fn send_assign(&mut self, to: Replica, channel: &ChannelKey, assignment: Arc<Assignment>) {
        let slot = slot_of(&channel.id, self.config.slots);
        self.links.send(to.node, slot, Item::Assign { channel: channel.clone(), assignment });
    }

    /// Asks the channel's `leader` to hand its leadership over to `target`.
    pub fn send_handover(&mut self, leader: Replica, channel: &ChannelKey, generation: u64, target: Replica) {
        let slot = slot_of(&channel.id, self.config.slots);
        self.links.send(leader.node, slot, Item::Handover { channel: channel.clone(), generation, target });
    }

    /// Sends a report from a channel's leader to the slot leader `to`.
    pub fn send_report(&mut self, to: Replica, channel: &ChannelKey, generation: u64, report: Report) {
        let slot = slot_of(&channel.id, self.config.slots);
        let from = self.replica();
        self.links.send(to.node, slot, Item::Report { channel: channel.clone(), generation, from, report });
    }

    /// Returns the process at `node` if a link to it is open.
    pub fn peer(&self, node: NodeId) -> Option<&PeerProcess> {
        self.links.process(node)
    }

    /// Returns whether the process identified by `replica` and `incarnation` counts as running: it is this process, it
    /// is linked, or it is reconnecting after a link reset.
    pub fn is_running(&self, replica: Replica, incarnation: Incarnation) -> bool {
        if replica == self.replica() {
            return incarnation == self.incarnation;
        }
        self.live_peer(replica.node).is_some_and(|p| p.store == replica.store && p.incarnation == incarnation)
    }

    /// Emits frames for the messages queued for peers, as far as the flow control of the links allows.
    pub fn flush_links(&mut self) {
        let mut out = core::mem::take(&mut self.link_out);
        self.links.flush(self.now.mono, &mut out);
        self.shard_links.flush(self.now.mono, &mut out);
        for output in out.drain(..) {
            self.push_output(match output {
                link::Output::Frame { to, class, frame } => Output::PeerFrame { to, class, frame },
                link::Output::Reset { node, incarnation } => Output::PeerReset { to: node, incarnation },
            });
        }
        self.link_out = out;
        self.reset_failed_links();
    }

    // ---- outputs

    pub fn push_output(&mut self, output: Output) {
        self.out.push_back(output);
    }

    /// Asks the driver to call a hook receiver. The result arrives as `Input::HookCompleted` with the returned ID.
    pub fn call_hook(&mut self, call: HookCall) -> HookId {
        self.last_hook_id += 1;
        let id = HookId(self.last_hook_id);
        self.push_output(Output::Hook { id, call: Box::new(call) });
        id
    }

    pub fn observe(&mut self, observation: Observation) {
        self.out.push_back(Output::Observation(observation));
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
    pub fn persist(&mut self, waiter: PersistWaiter, class: PersistClass) {
        self.batch_waiters.push(waiter);
        self.batch_sync |= class == PersistClass::Sync;
    }

    /// Queues `queries` for the store. They are batched with the other loads of this turn, and `waiter` receives their
    /// results together.
    pub fn load(&mut self, waiter: LoadWaiter, queries: impl IntoIterator<Item = Query>) {
        let before = self.load_queries.len();
        self.load_queries.extend(queries);
        self.load_waiters.push((waiter, self.load_queries.len() - before));
    }

    /// Submits the current write batch and the queued loads. The batch goes first, so that the loads see its writes.
    /// `Load::needs_only_durable` describes the exception.
    pub fn flush_store(&mut self) {
        if !self.batch.is_empty() {
            // The next batch will probably have a similar size.
            let next = WriteBatch::with_capacity(self.batch.bytes().min(limits::BATCH_RESERVE_MAX));
            let batch = core::mem::replace(&mut self.batch, next);
            if self.has_mutant(Mutant::WaitersCompletedByPreviousBatch)
                && let Some(StoreOp::Persist(earlier)) =
                    self.persists_in_flight.back().and_then(|(op, _)| self.ops.get_mut(op))
            {
                earlier.append(&mut self.batch_waiters);
            }
            let waiters = core::mem::take(&mut self.batch_waiters);
            let class = if self.batch_sync { PersistClass::Sync } else { PersistClass::Lazy };
            self.batch_sync = false;
            self.counters.persists += 1;
            self.counters.persisted_bytes += batch.bytes() as u64;
            let op = self.start_op(StoreOp::Persist(waiters));
            let bytes = batch.bytes() + limits::WRITE_OVERHEAD;
            self.persists_in_flight.push_back((op, bytes));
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
            let is_lookup = |w: &LoadWaiter| matches!(w, LoadWaiter::ChannelDedup(..));
            let lookups = is_lookup(&self.load_waiters[0].0);
            for (waiter, n) in &self.load_waiters {
                if waiter_count > 0
                    && (query_count + n > self.config.page_sizes.load_keys as usize || is_lookup(waiter) != lookups)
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
            self.counters.loads += 1;
            self.loads_in_flight += 1;
            let op = self.start_op(StoreOp::Load(waiters));
            self.push_output(Output::Start { op, effect: Effect::Load(Load { queries }) });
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
                if self.has_mutant(Mutant::FailedLoadLeak) && result.is_err() {
                    self.loads_in_flight += 1;
                }
                match result {
                    Ok(results) => {
                        let mut results = results.into_iter();
                        OpResult::Loaded(
                            waiters.into_iter().map(|(w, n)| (w, results.by_ref().take(n).collect())).collect(),
                        )
                    }
                    Err(fault) => OpResult::LoadFailed(waiters.into_iter().map(|(w, _)| w).collect(), fault),
                }
            }
            (unmatched, _) => {
                // The driver sent a duplicate completion or one of the wrong kind. It is safe to ignore.
                if let Some(op_state) = unmatched {
                    self.ops.insert(op, op_state);
                }
                self.counters.late_completions += 1;
                OpResult::Unmatched
            }
        }
    }

    /// Returns whether a load is in flight.
    pub const fn is_loading(&self) -> bool {
        self.loads_in_flight > 0
    }

    /// Returns whether the bytes waiting to be written exceed this shard's limit. If so, callers must not accept new
    /// writes.
    pub fn is_write_queue_full(&self) -> bool {
        self.writing_bytes + self.batch.bytes() + self.ready_bytes > self.write_queue_bytes_max()
    }

    /// Returns whether this shard, as a follower in the Raft group `group`, has capacity for more log entries.
    ///
    /// The leader can commit without this follower, so a slow follower does not slow the leader down. This check is
    /// therefore the only protection for the follower's memory and disk.
    ///
    /// `ready_bytes` is not counted. Those messages wait for a commit in channels that this shard leads, and that
    /// commit needs the other shards to accept entries. If `ready_bytes` were counted, two shards that follow each
    /// other's channels could reject each other's entries forever.
    pub fn can_accept_entries(&self, group: &crate::link::Group) -> bool {
        // While disk space is low, channels may still write a limited number of bytes, so that messages that were
        // already accepted can commit. Slots must keep working, so this limit does not apply to them.
        let shard_budget = limits::LOW_SPACE_ENTRIES_BYTES / u64::from(self.config.shards);
        let used_up = self.space_low && self.counters.persisted_bytes - self.persisted_at_low_space > shard_budget;
        let is_slot = matches!(group, crate::link::Group::Slot(_));
        self.writing_bytes + self.batch.bytes() <= self.write_queue_bytes_max() && (is_slot || !used_up)
    }

    /// Records whether disk space is low.
    pub const fn set_space_low(&mut self, low: bool) {
        if !core::mem::replace(&mut self.space_low, low) {
            self.persisted_at_low_space = self.counters.persisted_bytes;
        }
    }

    /// Returns this shard's part of the node's write queue limit, in bytes.
    fn write_queue_bytes_max(&self) -> usize {
        limits::WRITE_QUEUE_BYTES_MAX / usize::from(self.config.shards)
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

    // ---- timers

    /// Sets `timer` to fire at `at`, or cancels it if `at` is `NEVER`.
    ///
    /// `armed` is the variable in which the caller keeps the timer's current deadline (`NEVER` if not armed). This
    /// function updates it.
    pub fn arm(&mut self, timer: Timer, armed: &mut Instant, at: Instant) {
        if *armed == at {
            return;
        }
        if *armed != Instant::NEVER {
            self.timers.remove(&(*armed, timer));
        }
        *armed = at;
        if at != Instant::NEVER {
            self.timers.insert((at, timer));
        }
    }

    /// Returns the earliest deadline of all timers and links, and the kind of that deadline. Returns `None` if there is
    /// no deadline.
    pub fn next_timeout(&self) -> Option<(Instant, TimerKind)> {
        let timer = self.timers.first().map(|(at, t)| (*at, t.kind()));
        let link = self.links.deadline().min(self.shard_links.deadline()).min(self.credit_flush_at).max(self.now.mono);
        match timer {
            Some((at, _)) if at <= link => timer,
            _ if link == Instant::NEVER => timer,
            _ => Some((link, TimerKind::Link)),
        }
    }

    /// Removes and returns the earliest timer if it is due.
    pub fn pop_due_timer(&mut self) -> Option<Timer> {
        let (at, _) = *self.timers.first()?;
        (at <= self.now.mono).then(|| self.timers.pop_first().map(|(_, t)| t))?
    }
}
