//! The channels of a shard, and the state machine of each channel (semantics 2.3, 4.6–4.12).
//!
//! A channel in memory is one replica of a Raft group. The group decides which entries are committed, and this module
//! handles their contents. Every replica writes the log rows and their indexes. The leader also queues admitted SENDs,
//! keeps at most one append in flight, and holds each SENDACK until its entry is committed.
//!
//! This module uses these terms:
//!
//! - A channel's *authority* is the shard that leads the channel's slot. It receives the SENDs, and its replica is
//!   the channel's leader. The authority *manages* a channel from the first request until the eviction.
//! - To *activate* a channel is to load it into memory, and to *evict* it is to remove it from memory.
//! - To *admit* a SEND is to authorize it and check that it is not a duplicate.
//! - To *distribute* a committed message is to push it to the slots of its recipients. The leader keeps each push until
//!   those slots have accepted it.
//! - A channel is *dirty* while its log may contain entries that the stored summary of the log does not reflect. After
//!   a crash, a dirty channel may have undistributed messages.
//!
//! Each folder owns one part of a `Channel` and one part of [`Channels`]. The fields of a part are private to its
//! folder, so the other folders can use only the methods that the folder makes visible to this module.
//!
//! | Folder | Task | Per channel | Per shard |
//! |---|---|---|---|
//! | `lifecycle/` | Admission control, activation, leadership, eviction | `LifecycleState` | `Activations` |
//! | `replica/` | The Raft group and its stored rows | `ReplicaState` | `ReplicaDriver` |
//! | `write/` | Admission, append and ack of SENDs | `WriteState` | `Writes` |
//! | `fanout/` | Distribution to recipients and hooks | `Fanout` | `FanoutScheduler` |
//! | `read/` | Reads of messages | `ReadQueue` | `Reads` |
//! | `stream/` | Events that update a sent message | | `Streams` |
//! | `copy/` | Copies of idle logs for bulk sync | | `Copies` |
//! | `gc/` | Removal of deleted messages and logs | | `GarbageCollector` |
//!
//! `log.rs` has the queries and the visibility rules for stored messages. `waiters.rs` dispatches timers and loads.

mod access_rows;
mod change_filter;
mod chunked_slab;
mod copy;
mod counters;
mod deleted_seqs;
mod fanout;
mod gc;
mod lifecycle;
pub mod limits;
mod log;
mod read;
mod read_backoff;
mod replica;
mod stream;
mod waiters;
mod write;

pub(crate) use change_filter::ChangeFilter;
pub(crate) use copy::{ChunkReader, ChunkWriter, RaftProgress, RowAction, RowJob, deleted_run_end, head_status};
pub(crate) use counters::ChannelCounters;
pub(crate) use fanout::{hint_channel, hint_users, push_to_users};
pub(crate) use lifecycle::dirty;
pub(crate) use waiters::{ChannelLoad, ChannelPersist, ChannelRun, ChannelTimer};

use crate::config::ShardConfig;
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, SlotId, channel, slot_of};
use crate::map::{Map, hasher};
use crate::router::Router;
use crate::shard_msg::ChannelRef;
use crate::slot::Slots;
use crate::store::lists::ChannelRecord;
use crate::time::Instant;
use chunked_slab::ChunkedSlab;
use copy::Copies;
use fanout::{Fanout, FanoutScheduler};
use gc::GarbageCollector;
use lifecycle::{Activations, LifecycleState};
use read::{ReadQueue, Reads, SlotFilters};
use replica::{ReplicaDriver, ReplicaState};
use stream::Streams;
use write::{WriteState, Writes};

/// One channel in memory: its identity, its scheduling state and its parts.
///
/// `repr(C)` keeps the fields in declaration order, here and in the parts. The fields that are needed for every message
/// come first, so that handling a message touches few CPU cache lines.
#[repr(C)]
#[derive(Clone, Debug)]
struct Channel {
    /// A unique number assigned when the channel is loaded. It distinguishes channels that reuse the same slab index.
    activation: u64,
    /// The time of the last activity, from which the idle timeouts count.
    last_active: Instant,
    /// The time at which to retry deferred work, such as a proposal.
    retry_at: Instant,
    slot: SlotId,
    /// Whether the channel is in `Ctx::run_queue`.
    scheduled: bool,
    key: ChannelKey,
    lifecycle: LifecycleState,
    write: WriteState,
    fanout: Fanout,
    replica: ReplicaState,
    read_queue: ReadQueue,
}

/// All channels of one shard that are in memory.
///
/// A channel is addressed by its slab index, which is the `index` parameter of many methods.
#[derive(Clone, Debug)]
pub struct Channels {
    /// The slab index of each channel.
    by_key: Map<ChannelKey, u32>,
    slab: ChunkedSlab<Channel>,
    activations: Activations,
    replicas: ReplicaDriver,
    writes: Writes,
    fanout: FanoutScheduler,
    reads: Reads,
    read_backoff: read_backoff::ReadBackoff,
    streams: Streams,
    gc: GarbageCollector,
    copies: Copies,
    /// The number of times that a channel of this shard has become the leader.
    leaderships: u64,
    pub(crate) changes: ChangeFilter,
    pub(crate) filters: SlotFilters,
}

impl Channels {
    /// Creates an empty set of channels.
    ///
    /// The first two `seeds` are for the dedup cache, and the third is for the hashers of the channel maps.
    pub fn new(config: &ShardConfig, seeds: [u64; 3]) -> Self {
        Self {
            by_key: Map::with_hasher(hasher(seeds[2])),
            slab: ChunkedSlab::new(),
            activations: Activations::default(),
            replicas: ReplicaDriver::default(),
            writes: Writes::new(config, [seeds[0], seeds[1]]),
            fanout: FanoutScheduler::default(),
            reads: Reads::default(),
            read_backoff: read_backoff::ReadBackoff::default(),
            streams: Streams::default(),
            gc: GarbageCollector::default(),
            copies: Copies::default(),
            leaderships: 0,
            changes: ChangeFilter::new(seeds[2]),
            filters: SlotFilters::default(),
        }
    }

    /// Returns the number of channels in memory.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.slab.len()
    }

    /// Returns labeled counts of the work that is in flight or queued. All counts are zero when the shard is idle.
    pub fn in_flight_counts(&self) -> impl Iterator<Item = (&'static str, usize)> {
        let (events, leaked_bytes) = self.streams.in_flight_counts();
        [("reads", self.reads.len()), ("pending stream events", events), ("leaked stream bytes", leaked_bytes)]
            .into_iter()
            .chain(self.activations.in_flight_counts())
            .chain(self.replicas.in_flight_counts())
            .chain(self.writes.in_flight_counts())
            .chain(self.gc.in_flight_counts())
            .chain(self.copies.in_flight_counts())
    }

    /// Returns the number of bytes of streamed text that is buffered in memory.
    #[must_use]
    pub const fn stream_bytes(&self) -> usize {
        self.streams.bytes()
    }

    /// Returns the channel `key` if it is in memory.
    fn find(&self, key: &ChannelKey) -> Option<&Channel> {
        Some(&self.slab[*self.by_key.get(key)? as usize])
    }

    /// Returns the channel at `index` if its activation number is `activation`. Returns `None` if that channel has been
    /// evicted.
    fn get(&mut self, index: u32, activation: u64) -> Option<&mut Channel> {
        self.slab.get_mut(index as usize).filter(|c| c.activation == activation)
    }

    /// Updates the policy and member caches after a channel's `ChannelRecord` or its member, deny or allow list
    /// changed.
    ///
    /// The change also applies to the channel's *command channel*, which uses the same record and lists. A command
    /// channel stores the messages that are sent with `sync_once`.
    pub fn on_record_changed(&mut self, key: &ChannelKey, record: &ChannelRecord) {
        self.changes.record(key);
        let command_key = ChannelKey { id: channel::command_id(&key.id), kind: key.kind };
        for key in [key, &command_key] {
            if let Some(index) = self.by_key.get(key) {
                let channel = &mut self.slab[*index as usize];
                channel.write.on_record_changed(record);
                channel.fanout.on_record_changed(record);
            }
        }
    }

    /// Invalidates everything cached from the rows of `slot` after a Raft snapshot replaced them. Also scans the slot
    /// for deleted messages whose rows must be removed from the store (pruned).
    pub fn on_slot_restored(&mut self, ctx: &mut Ctx, slot: SlotId) {
        for index in self.activations.indexes_in(slot) {
            let channel = &mut self.slab[index as usize];
            channel.write.invalidate();
            channel.fanout.invalidate_members();
        }
        self.gc.on_slot_restored(ctx, slot);
    }

    /// Runs one channel: admits its queued SENDs, then distributes its committed messages.
    ///
    /// Returns the number of events handled.
    pub fn run(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) -> usize {
        let Some(channel) = self.slab.get_mut(index as usize) else {
            return 0;
        };
        channel.scheduled = false;
        if !channel.is_serving() {
            if channel.needs_authorized_send(ctx) {
                self.retry_reconcile(ctx, slots, index);
            }
            return 0;
        }
        let handled = self.admit_queue(ctx, index);
        self.dispatch(ctx, index);
        handled
    }

    /// Runs at the end of a turn (one iteration of the shard's event loop). Sends the batches of the turn: the appends,
    /// the hook tasks (rows that record pending hook events), and the requests for the reads of idle channels. Before
    /// that, starts the activations for which there is capacity.
    pub fn flush(&mut self, ctx: &mut Router, slots: &mut Slots) {
        self.advance_activations(ctx, slots);
        self.flush_appends(ctx, slots);
        self.flush_hook_tasks(ctx, slots);
        self.reads.flush(ctx);
    }
}

impl Channel {
    fn new(ctx: &Ctx, key: ChannelKey, activation: u64) -> Self {
        Self {
            activation,
            last_active: ctx.now.mono,
            retry_at: Instant::NEVER,
            slot: slot_of(&key.id, ctx.config.slots),
            scheduled: false,
            lifecycle: LifecycleState::new(),
            write: WriteState::new(&key),
            fanout: Fanout::new(ctx, &key, activation),
            replica: ReplicaState::default(),
            read_queue: ReadQueue::default(),
            key,
        }
    }

    /// Adds the channel to the shard's run queue, unless it is already there.
    fn schedule(&mut self, ctx: &mut Ctx, index: u32) {
        if !self.scheduled {
            self.scheduled = true;
            ctx.run_queue.push_back(ChannelRun::Ready { index });
        }
    }

    /// Returns the handle that other components use to address this channel. `index` is the channel's slab index.
    const fn to_ref(&self, index: u32) -> ChannelRef {
        ChannelRef { index, activation: self.activation }
    }
}
