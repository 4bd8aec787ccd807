//! The channels of a shard, and the state machine of each channel (semantics 2.3, 4.6–4.12).
//!
//! A channel in memory is one replica of a Raft group. The group decides which entries are committed, and this module
//! handles their contents. Every replica writes the log rows and their indexes. The leader also queues admitted SENDs,
//! keeps at most one append in flight, and holds each SENDACK until its entry is committed.
//!
//! This module uses these terms:
//!
//! - A channel's *authority* is the shard that leads the channel's slot. It receives the SENDs, and it *manages* the
//!   channel, which means that it ensures that the channel has a leader. Normally that leader is on the same shard.
//! - To *activate* a channel is to load it into memory, and to *evict* it is to remove it from memory.
//! - To *admit* a SEND is to authorize it and check that it is not a duplicate.
//! - To *distribute* a committed message is to push it to the slots of its recipients. The leader keeps each push until
//!   those slots have accepted it.
//! - A channel is *dirty* while its log may contain entries that the stored summary of the log does not reflect. After
//!   a crash, a dirty channel may have undistributed messages.
//!
//! A channel consists of these parts, each with its own file and private fields:
//!
//! - `Admission`: SENDs that wait to be appended.
//! - `PolicyCache`: the data that decides who may send.
//! - `AppendState`: acks that wait for a commit.
//! - `HeadState`: the head row, which summarizes the log on disk.
//! - `OutgoingQueue`: messages to distribute.
//! - `MemberCache`: the recipients of those messages.
//! - `ReadQueue`: reads that wait for the Raft group.
//! - `Directory`: the rows that add the channel to its participants' conversations.
//! - `ControlState`: leader assignment and deletion.
//! - `LoadState`: the state of the initial load.
//!
//! The methods of `Channel` combine these parts. The methods of `Channels` handle the inputs from the shard.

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
mod erased;
mod event_summary;
mod filtered_read;
mod find_message;
mod head;
mod hook_tasks;
mod import;
mod intercept;
mod log_reads;
mod member_check;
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

/// The lifecycle phase of a channel in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The channel's rows are being loaded.
    Loading,
    /// The replica participates in its Raft group, or the channel has no log yet.
    Running,
    /// The channel rejects all requests after a failure, such as a corrupt row.
    Stopped,
}

/// One channel in memory: its identity, its scheduling state and its parts.
///
/// `repr(C)` keeps the fields in declaration order, here and in the parts. The fields that are needed for every message
/// come first, so that handling a message touches few CPU cache lines.
#[repr(C)]
#[derive(Clone, Debug)]
struct Channel {
    /// The Raft group. `None` until the log is loaded, and while the channel has no log.
    group: Option<Box<RaftGroup>>,
    /// A unique number assigned when the channel is loaded. It distinguishes channels that reuse the same slab index.
    activation: u64,
    /// A number that changes whenever the channel's Raft group in memory is discarded, for example on deletion. Results
    /// of operations that were started under an earlier number are ignored.
    replica_instance: u64,
    /// The time of the last activity, from which the idle timeouts count.
    last_active: Instant,
    /// The time for which the channel's timer is armed, or `Instant::NEVER`.
    timer_at: Instant,
    /// The time at which to retry deferred work, such as authorizing SENDs or reading messages for redelivery.
    retry_at: Instant,
    slot: SlotId,
    phase: Phase,
    /// The store fault that stopped the channel, if any.
    fault: Option<StoreFault>,
    /// Whether this replica is the leader of the channel.
    leading: bool,
    /// Whether this replica became the channel's leader while this shard did not manage the channel. Another node may
    /// then lead the slot. Reset after this shard starts to manage the channel as the slot leader.
    non_colocated: bool,
    /// Whether the channel was activated because it was dirty. Such a channel is activated again if an I/O error stops
    /// it.
    from_dirty_list: bool,
    /// Whether the channel is in `Ctx::run_queue`.
    scheduled: bool,
    /// Whether the channel is in `Ctx::flush_channels`, the list of channels that append at the end of the turn.
    in_flush_list: bool,
    open_state: OpenState,
    /// The number of writes in flight. The log must not be reloaded before they finish, because a reload treats every
    /// entry that it finds as durable.
    writes_in_flight: u32,
    /// The number of loads in flight that pin rows in the slot's overlay (its in-memory row cache). The channel is not
    /// evicted until these loads finish.
    loads_in_flight: u8,
    admission: Admission,
    append_state: AppendState,
    outgoing: OutgoingQueue,
    /// The cached channel flags and list entries (member, deny and allow lists) that are needed to authorize SENDs.
    policy: Box<PolicyCache>,
    key: ChannelKey,
    head: HeadState,
    members: MemberCache,
    control: ControlState,
    read_queue: ReadQueue,
    directory: Directory,
    load_state: LoadState,
    /// The cached seqs of erased messages. `None` until a SEND arrives while the channel has deletions.
    erased: Option<Box<erased::ErasedSeqs>>,
}

/// All channels of one shard that are in memory.
///
/// A channel is addressed by its slab index, which is the `index` parameter of many methods.
#[derive(Clone, Debug)]
pub struct Channels {
    /// The slab index of each channel.
    by_key: Map<ChannelKey, u32>,
    slab: Slab<Channel>,
    dedup: DedupCache,
    /// The next unused number for `Channel::activation` and `Channel::replica_instance`.
    next_activation: u64,
    /// The Raft configuration that all channel replicas share.
    group_config: Option<Arc<GroupConfig>>,
    /// Raft inputs that arose while Raft outputs were being handled, each with its channel's index. These inputs are
    /// processed after the outputs.
    deferred_inputs: VecDeque<(u32, Input)>,
    /// The entries of the proposal that is being built, in order.
    staged: VecDeque<append::StagedEntry>,
    row_encoder: rows::RowEncoder,
    /// Whether `step`, which passes an input to a Raft group, is running. Nested calls add their input to
    /// `deferred_inputs`.
    stepping: bool,
    /// The channel reads that are in flight.
    pub reads: read::Reads,
    streams: stream::Streams,
    obsolete_logs: Reclaimer<purge::ObsoleteLog>,
    pruner: prune::Pruner,
    /// A reusable buffer for the keys that are built for each entry.
    scratch: bytes::BytesMut,
    /// The indexes of the channel leaders that may have paused replication because the link to a peer was full.
    paused: BTreeSet<u32>,
    open_limiter: open_limiter::OpenLimiter,
    recent_cache: recent_cache::RecentCache,
    hook_batcher: hook_tasks::HookTaskBatcher,
    push_scheduler: dispatch::PushScheduler,
    /// The slab index at which the last scan for an evictable channel stopped.
    evict_cursor: usize,
    /// Dirty channels that could not be activated yet because the shard had no capacity for them.
    pub activation_backlog: VecDeque<ChannelKey>,
    /// Dirty channels that wait for rate-limited activation. Used only in a cluster.
    dirty_queue: VecDeque<dirty::DirtyTask>,
    dirty_timer_at: Instant,
    peer_up: peer_up::PeerUpNotifier,
    log_reads: log_reads::FollowerReads,
}

impl Channels {
    /// Creates an empty set of channels.
    ///
    /// The first two `seeds` are for the dedup cache, and the third is for the hasher of the channel map.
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

    /// Returns the number of channels in memory.
    #[must_use]
    pub fn len(&self) -> usize {
        self.slab.len()
    }

    /// Returns whether no channel is in memory.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slab.is_empty()
    }

    /// Returns labeled counts of the work that is in flight or queued. All counts are zero when the shard is idle.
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

    /// Returns the number of bytes of streamed text that is buffered in memory.
    #[must_use]
    pub const fn stream_bytes(&self) -> usize {
        self.streams.bytes()
    }

    /// Returns the channel's high watermark (last committed seq) and its last distributed seq.
    ///
    /// Returns `None` if the channel is not in memory or has no Raft group.
    #[must_use]
    pub fn watermarks(&self, key: &ChannelKey) -> Option<(u64, u64)> {
        let group = self.slab[*self.by_key.get(key)? as usize].group.as_ref()?;
        Some((group.hw(), group.distributed()))
    }

    /// Returns the generation of the channel's log, or `None` if the channel is not in memory or has no Raft group.
    #[must_use]
    pub fn generation(&self, key: &ChannelKey) -> Option<u64> {
        let channel = &self.slab[*self.by_key.get(key)? as usize];
        channel.group.as_ref().map(|_| channel.head.row().generation)
    }

    /// Returns whether the channel is in memory and this replica is its leader.
    #[must_use]
    pub fn is_leader(&self, key: &ChannelKey) -> bool {
        self.by_key.get(key).is_some_and(|i| self.slab[*i as usize].leading)
    }

    /// Returns the channel at `index` if its activation number is `activation`. Returns `None` if that channel has been
    /// evicted.
    fn get(&mut self, index: u32, activation: u64) -> Option<&mut Channel> {
        self.slab.get_mut(index as usize).filter(|c| c.activation == activation)
    }

    /// Returns the channel at `index` if its `Channel::replica_instance` still equals `replica_instance`.
    fn get_by_instance(&mut self, index: u32, replica_instance: u64) -> Option<&mut Channel> {
        self.slab.get_mut(index as usize).filter(|c| c.replica_instance == replica_instance)
    }

    /// Handles a SEND that arrived at its channel's authority.
    ///
    /// Activates the channel if necessary and queues the SEND for admission. The SEND is rejected if the shard or the
    /// channel is overloaded. If the slot's leadership has changed or is being transferred, a forwarded SEND is
    /// returned to the shard that owns the sender's connection, which retries it.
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
        // Activating a channel writes to disk, so reject the SEND now if the disk is nearly full or overloaded. If this
        // replica already leads the channel, let the SEND continue, so that a resend can still be acked as a duplicate.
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

    /// Updates the policy and member caches after a channel's `ChannelRecord` or its member, deny or allow list
    /// changed.
    ///
    /// The change also applies to the channel's *command channel*, which uses the same record and lists. A command
    /// channel stores the messages that are sent with `sync_once`.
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

    /// Invalidates everything cached from the rows of `slot` after a Raft snapshot replaced them. Also scans the slot
    /// for deleted messages whose rows must be removed from the store (pruned).
    pub fn on_slot_restored(&mut self, ctx: &mut Ctx, slot: SlotId) {
        for (_, channel) in &mut self.slab {
            if channel.slot == slot {
                channel.policy.invalidate();
                channel.members.invalidate();
                channel.invalidate_erased();
            }
        }
        if ctx.has_mutant(Mutant::SnapshotNotPruned) {
            return;
        }
        self.pruner.scan(ctx, &[slot]);
    }

    /// Resumes admission after the rows needed to authorize SENDs were loaded.
    ///
    /// `results` is `None` if the load failed. The queued SENDs are then rejected.
    pub fn on_policy_loaded(&mut self, ctx: &mut Ctx, index: u32, activation: u64, results: Option<Vec<QueryResult>>) {
        let Some(channel) = self.get(index, activation) else { return };
        let result = channel.policy.on_loaded(ctx, results);
        self.resume_admission(ctx, index, result);
    }

    /// Resumes admission in a person channel (a chat between two users) after `sender` was looked up in the recipient's
    /// deny and allow lists.
    ///
    /// If the recipient's slot is not ready yet, the check is retried later.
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
        if ctx.has_mutant(Mutant::ContactCheckNotRetried) && metadata.retry_later {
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

    /// Schedules the channel to continue admitting SENDs. If `result` is an error, first rejects the queued SENDs.
    fn resume_admission(&mut self, ctx: &mut Ctx, index: u32, result: Result<(), ()>) {
        let channel = &mut self.slab[index as usize];
        if result.is_err() {
            channel.admission.refuse_queued(ctx);
        }
        channel.schedule(ctx, index);
    }

    /// Runs one channel: admits its queued SENDs, then distributes its committed messages.
    ///
    /// Returns the number of events handled.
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
            erased: None,
        }
    }

    /// Adds the channel to the shard's run queue, unless it is already there.
    fn schedule(&mut self, ctx: &mut Ctx, index: u32) {
        if !self.scheduled {
            self.scheduled = true;
            ctx.run_queue.push_back(RunKey::Channel(index));
        }
    }

    /// Returns the handle that other components use to address this channel. `index` is the channel's slab index.
    const fn to_ref(&self, index: u32) -> ChannelRef {
        ChannelRef { index, activation: self.activation }
    }

    fn channel_no(&self) -> ChannelNo {
        self.head.row().channel_no
    }

    /// Returns the high watermark: the last seq that this replica knows to be committed.
    fn hw(&self) -> u64 {
        self.group.as_ref().map_or(0, |g| g.hw())
    }

    /// Returns the seq of the last entry in the log, committed or not.
    fn last_seq(&self) -> u64 {
        self.group.as_ref().map_or(0, |g| g.log().end().index)
    }

    /// Returns the last seq that was distributed to the recipients.
    fn distributed(&self) -> u64 {
        self.group.as_ref().map_or(0, |g| g.distributed())
    }

    /// Returns whether this leader has an append that is not committed yet.
    fn is_appending(&self) -> bool {
        self.append_state.last_seq() > self.hw()
    }

    /// Returns whether the channel can admit SENDs.
    ///
    /// If this replica was a follower before it became leader, the entries from earlier leaders must first be on its
    /// disk, because the duplicate check reads the dedup keys of those entries from disk.
    fn is_serving(&self) -> bool {
        let caught_up = |g: &RaftGroup| !self.admission.was_follower() || g.durable().epoch == g.epoch();
        self.phase == Phase::Running && self.leading && self.group.as_deref().is_some_and(caught_up)
    }
}
