//! The channel pool and the channel machine at its authority (semantics 2.3, 4.6–4.12).
//!
//! A channel in memory is a replica of its group, which decides what is committed; this machine owns the entries: rows and
//! indexes at every replica, and at the leader a queue of admitted SENDs, at most one append in flight, promises held until
//! committed, pushes until accepted.
//!
//! Its parts keep their fields to their own files: `Admission` (SENDs that wait), `PolicyCache` (who may send), `Appended` (promises that are
//! held), `Head` (the head row), `Outgoing` and `Members` (what is handed on, and to whom), `Readers`, `Directory` (rows of participants),
//! `Control` (governance: assignment and deletion) and `Loading`. An `impl Channel` joins parts by their methods; an `impl Channels` takes
//! what the shard hands in.

mod activate;
mod admission;
mod admit;
mod append;
pub mod bloom;
pub mod chain;
pub mod contact_check;
mod control;
pub mod dedup;
mod delete;
mod directory;
pub mod dirty;
mod dispatch;
pub mod distribute;
mod event_summary;
mod filtered_read;
mod head;
mod hook_tasks;
mod import;
mod intercept;
mod log_reads;
mod open_limiter;
mod peer_up;
mod pending;
mod policy;
mod prune;
mod purge;
mod quiesce;
mod quiesced_read;
pub mod read;
mod read_queue;
mod read_range;
mod recent_cache;
mod recipients;
mod replica;
mod rows;
mod slot_transfer;
pub mod stream;

use crate::ctx::{Ctx, RunKey, ack_unstored};
use crate::error::StoreFault;
use crate::ids::{ChannelKey, ChannelNo, SlotId, channel, slot_of};
use crate::limits;
use crate::map::{BTreeSet, Map, hasher};
use crate::mutants::Mutant;
use crate::raft::group::{GroupConfig, Input, RaftGroup};
use crate::reclaim::Reclaimer;
use crate::shard_msg::{ChannelRef, ContactMetadata, SendEvent, SendOutcome};
use crate::slot::Slots;
use crate::store::QueryResult;
use crate::store::lists::ChannelRecord;
use crate::time::Instant;
use activate::LoadState;
use admission::Admission;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use append::AppendState;
use control::ControlState;
use dedup::DedupCache;
use directory::Directory;
use distribute::OutgoingQueue;
use head::HeadState;
use open_limiter::OpenState;
use policy::PolicyCache;
use read_queue::ReadQueue;
use recipients::MemberCache;
use slab::Slab;
use wukong_proto::{ReasonCode, Text};

/// Where a channel is on its way to taking part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Its rows are being read.
    Loading,
    /// Its replica takes part, or it has no log yet.
    Running,
    /// A damaged row: everything is refused.
    Stopped,
}

/// One channel in memory: where it is, when it runs, and its parts, each of which keeps its fields to itself.
///
/// Fields lie in memory as they stand here, and in the parts, too: what every message touches first, so that it is few cache lines.
#[repr(C)]
#[derive(Clone, Debug)]
struct Channel {
    /// None until its log is read, and while it has none.
    group: Option<Box<RaftGroup>>,
    activation: u64,
    /// Number of the replica in memory: what was begun for another one is not for it.
    replica_instance: u64,
    last_active: Instant,
    timer_at: Instant,
    /// When SENDs that could not be judged yet, and arrears that could not be read, are looked at again.
    retry_at: Instant,
    slot: SlotId,
    phase: Phase,
    /// Why it is stopped, if the store is to blame.
    fault: Option<StoreFault>,
    /// This replica leads.
    leading: bool,
    /// It began to lead while the slot was led elsewhere, and that has not changed.
    non_colocated: bool,
    /// It was taken up as a dirty one, so it is again if the store could not read it just then.
    from_dirty_list: bool,
    scheduled: bool,
    in_flush_list: bool,
    open_state: OpenState,
    /// Writes in flight. What is read of a log counts as durable, so it is not read again before they are.
    writes_in_flight: u32,
    /// Loads under way that keep rows of the slot in memory.
    loads_in_flight: u8,
    admission: Admission,
    append_state: AppendState,
    outgoing: OutgoingQueue,
    /// The record and lists, as far as SENDs were judged by them.
    policy: Box<PolicyCache>,
    key: ChannelKey,
    head: HeadState,
    members: MemberCache,
    control: ControlState,
    read_queue: ReadQueue,
    directory: Directory,
    load_state: LoadState,
}

/// All channels of one shard that are in memory.
#[derive(Clone, Debug)]
pub struct Channels {
    by_key: Map<ChannelKey, u32>,
    slab: Slab<Channel>,
    dedup: DedupCache,
    next_activation: u64,
    /// What all replicas of channels share.
    group_config: Option<Arc<GroupConfig>>,
    /// Inputs that handling outputs gave; handled after them.
    deferred_inputs: VecDeque<(u32, Input)>,
    /// Entries of the proposal that is being made, in order.
    staged: VecDeque<append::StagedEntry>,
    row_encoder: rows::RowEncoder,
    /// A step is being carried out.
    stepping: bool,
    pub reads: read::Reads,
    streams: stream::Streams,
    obsolete_logs: Reclaimer<purge::ObsoleteLog>,
    pruner: prune::Pruner,
    /// For keys that are made per entry.
    scratch: bytes::BytesMut,
    /// Led here, and stepped while a link was full.
    paused: BTreeSet<u32>,
    open_limiter: open_limiter::OpenLimiter,
    recent_cache: recent_cache::RecentCache,
    hook_batcher: hook_tasks::HookTaskBatcher,
    push_scheduler: dispatch::PushScheduler,
    /// Where room was looked for last.
    evict_cursor: usize,
    /// Channels found dirty at boot and waiting for room.
    pub activation_backlog: VecDeque<ChannelKey>,
    /// In a cluster they wait for their turn first.
    dirty_queue: VecDeque<dirty::DirtyTask>,
    dirty_timer_at: Instant,
    peer_up: peer_up::PeerUpNotifier,
    log_reads: log_reads::FollowerReads,
}

impl Channels {
    pub fn new(config: &crate::config::ShardConfig, seeds: [u64; 3]) -> Self {
        Self {
            by_key: Map::with_hasher(hasher(seeds[2])),
            slab: Slab::new(),
            dedup: DedupCache::new([seeds[0], seeds[1]], config.dedup_bytes_max),
            next_activation: 1,
            group_config: None,
            deferred_inputs: VecDeque::new(),
            staged: VecDeque::new(),
            row_encoder: rows::RowEncoder::default(),
            stepping: false,
            reads: read::Reads::default(),
            streams: stream::Streams::default(),
            obsolete_logs: Reclaimer::default(),
            pruner: prune::Pruner::default(),
            scratch: bytes::BytesMut::new(),
            paused: BTreeSet::new(),
            open_limiter: open_limiter::OpenLimiter::default(),
            hook_batcher: hook_tasks::HookTaskBatcher::default(),
            recent_cache: recent_cache::RecentCache::default(),
            push_scheduler: dispatch::PushScheduler::default(),
            evict_cursor: 0,
            activation_backlog: VecDeque::new(),
            dirty_queue: VecDeque::new(),
            dirty_timer_at: Instant::NEVER,
            peer_up: peer_up::PeerUpNotifier::new(),
            log_reads: log_reads::FollowerReads::default(),
        }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.slab.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slab.is_empty()
    }

    /// What channels have under way, or wait for.
    pub fn in_flight_counts(&self) -> [(&'static str, usize); 11] {
        let (events, leaked_bytes) = self.streams.in_flight_counts();
        let (log_reads_in_flight, log_reads_waiting) = self.log_reads.in_flight_counts();
        [
            ("pending dedup keys", self.dedup.pending_count()),
            ("reads", self.reads.len()),
            ("channels being opened", self.open_limiter.len()),
            ("channels waiting for activation", self.activation_backlog.len() + self.dirty_queue.len()),
            ("pending peer-up notifications", self.peer_up.len()),
            ("active log reads for followers", log_reads_in_flight),
            ("queued log reads for followers", log_reads_waiting),
            ("pending stream events", events),
            ("leaked stream bytes", leaked_bytes),
            ("obsolete logs to delete", self.obsolete_logs.len()),
            ("logs being pruned", self.pruner.len()),
        ]
    }

    /// Bytes of messages that are being written, and are in memory only.
    #[must_use]
    pub const fn stream_bytes(&self) -> usize {
        self.streams.bytes()
    }

    /// The channel's (committed seq, distributed seq), if it is in memory and serves.
    #[must_use]
    pub fn watermarks(&self, key: &ChannelKey) -> Option<(u64, u64)> {
        let group = self.slab[*self.by_key.get(key)? as usize].group.as_ref()?;
        Some((group.hw(), group.distributed()))
    }

    /// The generation of the log in memory.
    #[must_use]
    pub fn generation(&self, key: &ChannelKey) -> Option<u64> {
        let channel = &self.slab[*self.by_key.get(key)? as usize];
        channel.group.as_ref().map(|_| channel.head.row().generation)
    }

    /// Whether this replica leads the channel.
    #[must_use]
    pub fn is_leader(&self, key: &ChannelKey) -> bool {
        self.by_key.get(key).is_some_and(|i| self.slab[*i as usize].leading)
    }

    fn get(&mut self, index: u32, activation: u64) -> Option<&mut Channel> {
        self.slab.get_mut(index as usize).filter(|c| c.activation == activation)
    }

    fn get_by_instance(&mut self, index: u32, replica_instance: u64) -> Option<&mut Channel> {
        self.slab.get_mut(index as usize).filter(|c| c.replica_instance == replica_instance)
    }

    /// A SEND arrived at its channel's authority.
    pub fn on_send(&mut self, ctx: &mut Ctx, slots: &mut Slots, mut event: Box<SendEvent>) {
        let Some(key) = &event.channel else {
            return ack_unstored(ctx, &event, ReasonCode::CHANNEL_ID_ERROR);
        };
        if let Some(forward) = event.forward {
            event.message_id = forward.message_id;
            let leader = ctx.leader_for_key(&key.id);
            if leader.shard != ctx.me()
                || slots.leader_epoch(leader.slot) != Some(forward.epoch)
                || slots.is_redirecting_sends(leader.slot)
            {
                return ctx.finish_send(&event, SendOutcome::Moved);
            }
        }
        // Taking it up would write, too. Where it is served a repetition still finds its message.
        if ctx.space_low && !self.is_leader(key) {
            ctx.counters.space_refusals += 1;
            return ack_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
        }
        if ctx.is_write_queue_full() && !self.is_leader(key) {
            ctx.counters.disk_refusals += 1;
            return ack_unstored(ctx, &event, ReasonCode::RATE_LIMIT);
        }
        let Some(index) = self.ensure_leader(ctx, slots, key) else {
            ctx.counters.queue_refusals += 1;
            let slot_not_led = !slots.leads(slot_of(&key.id, ctx.config.slots));
            let reason = if slot_not_led { ReasonCode::SYSTEM_ERROR } else { ReasonCode::RATE_LIMIT };
            return ack_unstored(ctx, &event, reason);
        };
        let channel = &mut self.slab[index as usize];
        let pending_acks = channel.directory.pending_ack_count() + channel.append_state.duplicate_ack_count();
        let outgoing_full = channel.outgoing.len() >= limits::OUTGOING_ENTRIES_MAX;
        if outgoing_full || channel.admission.is_full(pending_acks) {
            ctx.counters.queue_refusals += 1;
            return ack_unstored(ctx, &event, ReasonCode::RATE_LIMIT);
        }
        channel.admission.push(event);
        channel.schedule(ctx, index);
    }

    /// A channel's record or a list changed, and so what holds for its commands.
    pub fn on_record_changed(&mut self, ctx: &Ctx, key: &ChannelKey, record: &ChannelRecord) {
        let command_key = ChannelKey { id: channel::command_id(&key.id), kind: key.kind };
        for key in [key, &command_key] {
            if let Some(index) = self.by_key.get(key) {
                let channel = &mut self.slab[*index as usize];
                channel.policy.on_record_changed(ctx, record);
                channel.members.on_record_changed(ctx, record);
            }
        }
    }

    /// The rows of a slot were replaced by those of a snapshot: nothing that was read of them holds.
    pub fn on_slot_restored(&mut self, ctx: &mut Ctx, slot: SlotId) {
        for (_, channel) in &mut self.slab {
            if channel.slot == slot {
                channel.policy.invalidate();
                channel.members.invalidate();
            }
        }
        if ctx.mutant(Mutant::SnapshotNotPruned) {
            return;
        }
        self.pruner.scan(ctx, &[slot]);
    }

    /// What judging SENDs needs was read; `None` = the store could not.
    pub fn on_policy_loaded(&mut self, ctx: &mut Ctx, index: u32, activation: u64, results: Option<Vec<QueryResult>>) {
        let Some(channel) = self.get(index, activation) else { return };
        let result = channel.policy.on_loaded(ctx, results);
        self.resume_admission(ctx, index, result);
    }

    /// The same of a person's lists.
    pub fn on_contact_checked(
        &mut self,
        ctx: &mut Ctx,
        channel_ref: ChannelRef,
        sender: &Text,
        metadata: ContactMetadata,
    ) {
        let index = channel_ref.index;
        let Some(channel) = self.get(index, channel_ref.activation) else { return };
        let result = channel.policy.on_contact_checked(&channel.key, sender, metadata);
        if ctx.mutant(Mutant::ContactCheckNotRetried) && metadata.retry_later {
            return;
        }
        if metadata.retry_later && !ctx.config.is_standalone() {
            return ctx.wait_for_lease(RunKey::Channel(index));
        }
        if metadata.retry_later {
            channel.retry_at = channel.retry_at.min(ctx.now.mono + limits::READ_RETRY_INTERVAL);
            return channel.arm(ctx, index);
        }
        self.resume_admission(ctx, index, result);
    }

    fn resume_admission(&mut self, ctx: &mut Ctx, index: u32, result: Result<(), ()>) {
        let channel = &mut self.slab[index as usize];
        if result.is_err() {
            channel.admission.refuse_queued(ctx);
        }
        channel.schedule(ctx, index);
    }

    /// Runs one channel: admits queued events, then pushes what is committed. Returns the events handled.
    pub fn run(&mut self, ctx: &mut Ctx, index: u32) -> usize {
        let Some(channel) = self.slab.get_mut(index as usize) else {
            return 0;
        };
        channel.scheduled = false;
        if channel.phase == Phase::Stopped {
            channel.admission.refuse_all(ctx, &mut self.dedup, channel.fault);
            return 1;
        }
        if !channel.is_serving() {
            return 0;
        }
        let handled = self.admit_queue(ctx, index);
        self.distribute(ctx, index);
        handled
    }
}

impl Channel {
    fn new(ctx: &Ctx, key: ChannelKey, activation: u64) -> Self {
        let slot = slot_of(&key.id, ctx.config.slots);
        let directory = Directory::new(&key, ctx.config.person_whitelist);
        Self {
            group: None,
            activation,
            replica_instance: activation,
            last_active: ctx.now.mono,
            timer_at: Instant::NEVER,
            retry_at: Instant::NEVER,
            slot,
            phase: Phase::Loading,
            fault: None,
            leading: false,
            non_colocated: false,
            from_dirty_list: false,
            scheduled: false,
            in_flush_list: false,
            open_state: OpenState::Idle,
            writes_in_flight: 0,
            loads_in_flight: 0,
            admission: Admission::default(),
            append_state: AppendState::default(),
            outgoing: OutgoingQueue::default(),
            policy: Box::default(),
            members: MemberCache::new(ctx, &key, activation),
            key,
            head: HeadState::default(),
            control: ControlState::default(),
            read_queue: ReadQueue::default(),
            directory,
            load_state: LoadState::default(),
        }
    }

    fn schedule(&mut self, ctx: &mut Ctx, index: u32) {
        if !self.scheduled {
            self.scheduled = true;
            ctx.run_queue.push_back(RunKey::Channel(index));
        }
    }

    /// How others address it; `index` is its own.
    const fn to_ref(&self, index: u32) -> ChannelRef {
        ChannelRef { index, activation: self.activation }
    }

    fn channel_no(&self) -> ChannelNo {
        self.head.row().channel_no
    }

    /// Everything committed at this replica.
    fn hw(&self) -> u64 {
        self.group.as_ref().map_or(0, |g| g.hw())
    }

    /// End of its log.
    fn last_seq(&self) -> u64 {
        self.group.as_ref().map_or(0, |g| g.log().end().index)
    }

    fn distributed(&self) -> u64 {
        self.group.as_ref().map_or(0, |g| g.distributed())
    }

    /// An append of this leader is not committed.
    fn is_appending(&self) -> bool {
        self.append_state.last_seq() > self.hw()
    }

    /// Takes SENDs. What came from another leader must be durable first: keys are looked up on disk.
    fn is_serving(&self) -> bool {
        let caught_up = |g: &RaftGroup| !self.admission.was_follower() || g.durable().epoch == g.epoch();
        self.phase == Phase::Running && self.leading && self.group.as_deref().is_some_and(caught_up)
    }
}
