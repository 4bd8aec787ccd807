//! What the machines of a shard share: outputs, the batch being gathered, effects in flight, timers, mail credit.

mod forwards;
mod gaps;
mod inbound_requests;
mod lease;
mod messaging;
mod orphans;
mod outbound_requests;
pub mod rate_limit;
mod remote;
mod timeline;
mod waiters;

pub(crate) use messaging::ack_unstored;
pub use waiters::{LoadWaiter, PersistWaiter, RunKey, RunQueue, Timer};

use crate::api::hooks::HookCall;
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
use crate::time::{Instant, Now, SteadyClock};
use crate::timeline::Timeline;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_proto::Text;

#[derive(Clone, Debug)]
enum StoreOp {
    Persist(Vec<PersistWaiter>),
    /// Waiters and how many answers each takes.
    Load(Vec<(LoadWaiter, usize)>),
}

/// What a completion means to the machines.
#[derive(Debug)]
pub enum OpResult {
    Persisted(Vec<PersistWaiter>),
    Loaded(Vec<(LoadWaiter, Vec<QueryResult>)>),
    PersistFailed(StoreFault),
    LoadFailed(Vec<LoadWaiter>, StoreFault),
    Unmatched,
}

/// Who has handed on messages of which receivers are to hear (`channel/hook_tasks.rs`).
#[derive(Clone, Debug, Default)]
pub struct HookSources {
    /// Channels whose stored messages gather, and those that record with the next command.
    pub batching: Vec<u32>,
    pub ready: Vec<u32>,
    /// Pushes of no channel, by the id of their message: how many shards have not accepted, and who was absent at the others.
    pub without_channel: BTreeMap<u64, (usize, Option<Box<OfflineRecipients>>)>,
    /// In a cluster: those that have not left yet, with their recipients.
    pub unsent_pushes: VecDeque<(Vec<Text>, Arc<Delivery>)>,
    pub unsent_push_bytes: usize,
    /// Feeds whose last call failed. They will not read soon, so no rows are kept in memory for them.
    pub failing_feeds: Vec<Feed>,
    last_attempt_id: u64,
}

impl HookSources {
    /// For a push or a read of the log. No two of a shard have the same, so a late answer meets nothing newer.
    pub const fn next_attempt_id(&mut self) -> u64 {
        self.last_attempt_id += 1;
        self.last_attempt_id
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Ctx {
    pub config: ShardConfig,
    pub store: StoreId,
    pub incarnation: Incarnation,
    me: ShardAddr,
    pub routes: Routes,
    forwards: forwards::Forwards,
    gaps: gaps::SendGaps,
    pub outbound_requests: outbound_requests::OutboundRequests,
    pub inbound_requests: inbound_requests::InboundRequests,
    pub now: Now,
    /// None until the store said where it goes on.
    pub steady_clock: Option<SteadyClock>,
    pub counters: Counters,
    pub frame_bytes: FrameBytes,
    pub histograms: Histograms,
    pub timeline: Timeline,
    pub halted: bool,
    /// The disk has little space left: nothing new is taken.
    pub space_low: bool,
    /// The counter of persisted bytes when that began.
    persisted_at_low_space: u64,
    /// System accounts beside the built-in one, sorted; none before slot 0 said so.
    pub system_uids: Option<Arc<[Text]>>,
    /// Who told them, in which epoch.
    pub system_uids_source: Route,
    leases: lease::Leases,
    /// Raised when a person's lists change, by the hash of their uid: what was asked before is void.
    contact_versions: Vec<u32>,
    /// Mail to this shard itself, handled within the turn.
    pub loopback: VecDeque<ShardMsg>,
    pub run_queue: RunQueue,
    pub links: Links,
    pub shard_links: ShardLinks,
    /// When credit that is owed to far shards leaves at the latest.
    credit_flush_at: Instant,
    /// Near mails since the last one that went through the codec.
    msgs_since_codec_check: u32,
    /// Processes whose links were reset and are not open again, and until when they count as running.
    pub reconnecting_peers: BTreeMap<NodeId, (PeerProcess, Instant)>,
    /// What the frame at hand holds; kept for its memory.
    pub link_items: Vec<Item>,
    link_out: Vec<link::Output>,
    /// Outputs of the replica that is being stepped; kept for its memory.
    pub raft_out: VecDeque<crate::raft::group::Output>,
    /// For election jitter.
    jitter: RngStream,
    /// Connections with frames to flush.
    pub dirty_conns: Vec<ConnId>,
    /// Channels with events to append at the end of the turn.
    pub flush_channels: Vec<u32>,
    pub hook_sources: HookSources,
    last_hook_id: u64,
    out: VecDeque<Output>,
    batch: WriteBatch,
    batch_sync: bool,
    batch_waiters: Vec<PersistWaiter>,
    load_queries: Vec<Query>,
    load_waiters: Vec<(LoadWaiter, usize)>,
    ops: Map<OpId, StoreOp>,
    loads_in_flight: usize,
    /// With their bytes.
    persists_in_flight: VecDeque<(OpId, usize)>,
    writing_bytes: usize,
    /// Of messages that were taken and wait for the append before them.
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
            steady_clock: None,
            counters: Counters::default(),
            frame_bytes: FrameBytes::default(),
            histograms: Histograms::default(),
            timeline: Timeline::default(),
            halted: false,
            space_low: false,
            persisted_at_low_space: 0,
            system_uids: None,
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

    /// Whether this bug is planted: see [`crate::mutants`].
    #[inline]
    #[must_use]
    #[allow(clippy::missing_const_for_fn, unused_variables, clippy::unused_self)]
    pub fn mutant(&self, mutant: Mutant) -> bool {
        #[cfg(feature = "mutants")]
        return self.config.mutant == Some(mutant);
        #[cfg(not(feature = "mutants"))]
        false
    }

    /// What is right, unless this bug is planted: see [`crate::mutants`].
    #[inline]
    pub fn mutate<T>(&self, mutant: Mutant, correct: T, mutated: T) -> T {
        if self.mutant(mutant) { mutated } else { correct }
    }

    pub const fn me(&self) -> ShardAddr {
        self.me
    }

    /// The address of somebody at this shard.
    pub const fn local_address<T>(&self, id: T) -> Address<T> {
        Address { shard: self.me, id }
    }

    /// Where a key is at home.
    pub fn leader_for_key(&self, key: impl AsRef<[u8]>) -> SlotLeader {
        self.slot_leader(slot_of(key, self.config.slots))
    }

    pub fn slot_leader(&self, slot: SlotId) -> SlotLeader {
        SlotLeader { slot, shard: self.routes.get(slot).leader }
    }

    /// Milliseconds that rise always.
    pub fn steady_ms(&self) -> u64 {
        self.steady_clock.map_or(self.now.wall.0, |steady_clock| steady_clock.at(self.now.mono))
    }

    // ---- what slots of other shards say of users

    /// Whether this is the server itself or a system account (semantics 1.11).
    pub fn is_system_uid(&self, uid: &str) -> bool {
        let is_listed = |uids: &[Text]| uids.binary_search_by(|u| (**u).cmp(uid)).is_ok();
        uid == crate::ids::channel::SYSTEM_UID
            || self.system_uids.as_deref().is_some_and(is_listed)
            || is_listed(&self.config.hooks.system_uids)
    }

    const fn contact_bucket(hash: u32) -> usize {
        hash as usize % limits::CONTACT_CACHE_VERSION_BUCKETS
    }

    /// What was asked of a person's lists is void when this changes: they have changed, or news of that may have been missed.
    pub fn contact_version(&self, uid: &str) -> u32 {
        let changes = self.contact_versions[Self::contact_bucket(crc32fast::hash(uid.as_bytes()))];
        if self.config.is_standalone() {
            changes
        } else {
            changes.wrapping_add(self.routes.version(self.leader_for_key(uid).slot))
        }
    }

    /// A person's lists changed.
    pub fn invalidate_contacts(&mut self, uid: &str) {
        let version = &mut self.contact_versions[Self::contact_bucket(crc32fast::hash(uid.as_bytes()))];
        *version = version.wrapping_add(1);
    }

    // ---- replication

    /// This process as a member of groups.
    pub const fn replica(&self) -> Replica {
        Replica { node: self.config.node, store: self.store }
    }

    pub fn jitter(&mut self) -> u64 {
        self.jitter.u64()
    }

    /// What all groups of a mode share.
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

    /// A message of a replica to another one. It may be lost.
    pub fn send_raft(&mut self, slot: SlotId, channel: Option<(&ChannelKey, u64)>, envelope: Envelope) {
        let group = channel
            .map_or(Group::Slot(slot), |(channel, generation)| Group::Channel { channel: channel.clone(), generation });
        self.links.send(envelope.to.node, slot, Item::Group { group, envelope });
    }

    pub fn send_assign(&mut self, to: Replica, channel: &ChannelKey, assignment: Arc<Assignment>) {
        let slot = slot_of(&channel.id, self.config.slots);
        self.links.send(to.node, slot, Item::Assign { channel: channel.clone(), assignment });
    }

    pub fn send_handover(&mut self, leader: Replica, channel: &ChannelKey, generation: u64, target: Replica) {
        let slot = slot_of(&channel.id, self.config.slots);
        self.links.send(leader.node, slot, Item::Handover { channel: channel.clone(), generation, target });
    }

    pub fn send_report(&mut self, to: Replica, channel: &ChannelKey, generation: u64, report: Report) {
        let slot = slot_of(&channel.id, self.config.slots);
        let from = self.replica();
        self.links.send(to.node, slot, Item::Report { channel: channel.clone(), generation, from, report });
    }

    /// The process of a node to which a link is open.
    pub fn peer(&self, node: NodeId) -> Option<&PeerProcess> {
        self.links.process(node)
    }

    /// Whether that process is this one, or one to which a link is open or is being opened anew.
    pub fn is_running(&self, replica: Replica, incarnation: Incarnation) -> bool {
        if replica == self.replica() {
            return incarnation == self.incarnation;
        }
        self.live_peer(replica.node).is_some_and(|p| p.store == replica.store && p.incarnation == incarnation)
    }

    /// What was said to peers since the last drain leaves, as far as there is credit.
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

    /// Has the shell call somebody outside.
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
        // After a failed write nothing but notes may leave: no promise can be kept.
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

    /// The batch being gathered; it leaves when outputs are drained.
    pub fn batch(&mut self) -> &mut WriteBatch {
        &mut self.batch
    }

    /// Tells `waiter` when the current batch is durable.
    pub fn persist(&mut self, waiter: PersistWaiter, class: PersistClass) {
        self.batch_waiters.push(waiter);
        self.batch_sync |= class == PersistClass::Sync;
    }

    /// Adds queries that are answered together, as one batch with everyone else's of this turn.
    pub fn load(&mut self, waiter: LoadWaiter, queries: impl IntoIterator<Item = Query>) {
        let before = self.load_queries.len();
        self.load_queries.extend(queries);
        self.load_waiters.push((waiter, self.load_queries.len() - before));
    }

    /// Sends what was gathered to the store: writes first, so that loads see them.
    pub fn flush_store(&mut self) {
        if !self.batch.is_empty() {
            // The next batch is likely to be as large.
            let next = WriteBatch::with_capacity(self.batch.bytes().min(limits::BATCH_RESERVE_MAX));
            let batch = core::mem::replace(&mut self.batch, next);
            if self.mutant(Mutant::WaitersCompletedByPreviousBatch)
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
                "somebody writes and does not ask whether they may"
            );
            self.push_output(Output::Start { op, effect: Effect::Persist { batch, class } });
        }
        while !self.load_waiters.is_empty() && self.loads_in_flight < self.config.page_sizes.loads as usize {
            let (mut waiter_count, mut query_count) = (0, 0);
            // Look-ups of keys go by themselves: they need not wait for this turn's writes.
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

    /// Matches a completion with the operation it ends.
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
                if self.mutant(Mutant::FailedLoadLeak) && result.is_err() {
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
                // Answered twice, or with the wrong kind: the shell's error, harmless if dropped.
                if let Some(op_state) = unmatched {
                    self.ops.insert(op, op_state);
                }
                self.counters.late_completions += 1;
                OpResult::Unmatched
            }
        }
    }

    /// Something is being read.
    pub const fn is_loading(&self) -> bool {
        self.loads_in_flight > 0
    }

    /// More waits for the disk than may: nothing is taken that would add to it.
    pub fn is_write_queue_full(&self) -> bool {
        self.writing_bytes + self.batch.bytes() + self.ready_bytes > self.write_queue_bytes_max()
    }

    /// Whether a follower has room for entries. Leaders commit without it, so nothing else keeps them from filling its memory or its disk.
    /// Messages that wait here for a commit do not count: two leaders would wait for each other.
    pub fn can_accept_entries(&self, group: &crate::link::Group) -> bool {
        // What was accepted before space ran low still has to be committed, and slots have to go on.
        let shard_budget = limits::LOW_SPACE_ENTRIES_BYTES / u64::from(self.config.shards);
        let used_up = self.space_low && self.counters.persisted_bytes - self.persisted_at_low_space > shard_budget;
        let is_slot = matches!(group, crate::link::Group::Slot(_));
        self.writing_bytes + self.batch.bytes() <= self.write_queue_bytes_max() && (is_slot || !used_up)
    }

    /// Space on the disk has run low, or there is enough again.
    pub const fn set_space_low(&mut self, low: bool) {
        if !core::mem::replace(&mut self.space_low, low) {
            self.persisted_at_low_space = self.counters.persisted_bytes;
        }
    }

    /// This shard's part.
    fn write_queue_bytes_max(&self) -> usize {
        limits::WRITE_QUEUE_BYTES_MAX / usize::from(self.config.shards)
    }

    /// Nothing waits for the store.
    pub fn is_store_idle(&self) -> bool {
        self.persists_in_flight.is_empty() && self.batch.is_empty()
    }

    /// What the next effect will be called.
    pub const fn next_op(&self) -> OpId {
        OpId(self.next_op)
    }

    /// Every write that began before this effect is done.
    pub fn has_written_before(&self, op: OpId) -> bool {
        self.persists_in_flight.front().is_none_or(|(oldest, _)| oldest.0 >= op.0)
    }

    // ---- timers

    /// Moves a timer: `armed` is where the machine remembers its current instant (`NEVER` = not armed).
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

    pub fn next_timeout(&self) -> Option<(Instant, TimerKind)> {
        let timer = self.timers.first().map(|(at, t)| (*at, t.kind()));
        let link = self.links.deadline().min(self.shard_links.deadline()).min(self.credit_flush_at).max(self.now.mono);
        match timer {
            Some((at, _)) if at <= link => timer,
            _ if link == Instant::NEVER => timer,
            _ => Some((link, TimerKind::Link)),
        }
    }

    /// The next timer that is due, removed.
    pub fn pop_due_timer(&mut self) -> Option<Timer> {
        let (at, _) = *self.timers.first()?;
        (at <= self.now.mono).then(|| self.timers.pop_first().map(|(_, t)| t))?
    }
}
