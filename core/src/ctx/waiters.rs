//! Keys that identify a waiting *state machine*, which is a part of a shard such as a connection, a channel or a slot.
//! A state machine can wait for the store, in the run queue, or for a timer. `shard.rs` uses the keys to call the right
//! handler.
//!
//! A *load* is a read from the store, and a *page* is one part of a result that is read in several loads. In the
//! comments below, "this slot" is the slot whose number the variant holds.
//!
//! A *channel index* is the position of a channel in the shard's channel table. Indexes are reused, so many keys
//! contain a second number that lets the handler ignore outdated results:
//!
//! - The *activation* changes each time a channel is loaded into memory.
//! - The *replica instance* changes together with the activation, and also when the channel's Raft group is discarded,
//!   for example because the channel was deleted.
//! - A *load ID* identifies one load.

use crate::config::TimerKind;
use crate::ids::{ConnId, ConnRef, Feed, ShardAddr, SlotId};
use crate::raft::journal::WriteToken;
use alloc::collections::VecDeque;
use bytes::Bytes;

/// Identifies the state machine to notify when a write batch has been written. The writes of one state machine complete
/// in the order in which they were requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersistWaiter {
    /// A write of a slot's Raft group: (slot, the token that identifies the write to the group).
    SlotGroup(u16, WriteToken),
    /// The rows that were written when log entries of this slot were applied.
    SlotApplied(u16),
    /// A chunk of a received slot snapshot: (slot, snapshot ID, whether it is the last chunk). Chunks are written to a
    /// *staging table*, where they stay until the snapshot is complete.
    SlotChunk(u16, u64, bool),
    /// A page of snapshot rows, moved from the staging table into the tables of this slot.
    SlotRestored(u16),
    /// No state machine is notified. Only the write or sync itself matters.
    SyncOnly,
    /// A write of a channel's Raft group: (channel index, replica instance, the token that identifies the write to the
    /// group).
    ChannelGroup(u32, u64, WriteToken),
    /// The node's stored time.
    Clock,
    /// The reservation of a block of message IDs.
    IdBlock,
}

/// Identifies the state machine that receives the results of a load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadWaiter {
    /// The rows that this slot reads at startup.
    SlotBoot(u16),
    /// Slot log entries that are not applied yet: (slot, first index).
    SlotEntries(u16, u64),
    /// A page of a slot's *dirty channels*, which may have unfinished work: (slot, key after which the page starts).
    SlotDirty(u16, Option<Bytes>),
    /// A page of dirty channels for a slot leader on another node: (leader, slot).
    DirtyForLeader(ShardAddr, SlotId),
    /// A page of this slot's outbox, which holds the updates that the slot must still apply to other slots.
    SlotOutbox(u16),
    /// A page of the table of this slot's obsolete lists. These are member, allow or deny lists that have been replaced
    /// and must be deleted.
    ObsoleteLists(u16),
    /// A page of the entries of one obsolete list: (slot, generation number that identifies the list).
    ObsoleteListRows(u16, u64),
    /// A page of the system accounts.
    SystemAccounts,
    /// The stored cluster state.
    Cluster,
    /// Slot log entries for a follower: (slot, the Raft group's request number).
    SlotLog(u16, u64),
    /// Rows that a slot needs for its queued commands (Raft log entries): (slot, load ID).
    SlotRows(u16, u64),
    /// A page of an outgoing slot snapshot: (slot, snapshot ID, chunk offset).
    SlotSnapshot(u16, u64, u64),
    /// Snapshot rows of this slot, from the staging table.
    SlotStagedRows(u16),
    /// The rows needed to authenticate a login, by login ID.
    UserAuth(u64),
    /// A user's stored record, to find out whether the user of this connection is banned from sending.
    UserRecord(ConnRef),
    /// A channel's *head row*, which summarizes its log: (channel index, activation).
    ChannelHead(u32, u64),
    /// A channel's metadata rows in its slot, such as its assigned leader and replicas: (channel index, activation).
    ChannelMetadata(u32, u64),
    /// The log rows that are needed to load a channel into memory: (channel index, activation).
    ChannelLog(u32, u64),
    /// A page of the messages that a new channel leader must deliver again: (channel index, replica instance).
    ChannelRedelivery(u32, u64),
    /// Channel log entries for a follower: (channel index, replica instance, the Raft group's request number).
    ChannelEntries(u32, u64, u64),
    /// Messages that must be pushed again, because the slot of some recipients did not accept the first push: (channel
    /// index, load ID).
    ChannelMissedPushes(u32, u64),
    /// Deduplication lookups: (channel index, activation, load ID).
    ChannelDedup(u32, u64, u64),
    /// The seqs of a channel's erased messages: (channel index, activation).
    ChannelErased(u32, u64),
    /// A page of the table of obsolete channel logs, which no longer belong to any channel.
    ObsoleteLogs,
    /// Rows of one obsolete channel log: (slot, the log's `ChannelNo`).
    ObsoleteLogRows(u16, u64),
    /// A page of the table that records the deleted messages of each channel. It shows which logs must be *pruned*,
    /// that is, have the rows of those messages removed.
    Prune,
    /// Rows needed to prune one channel log: (slot, generation of the channel).
    PruneRows(SlotId, u64),
    /// Head rows for an anti-entropy scan, by load ID.
    AntiEntropy(u64),
    /// Rows for a channel read, by read ID.
    Read(u64),
    /// Head rows that another node has requested, by load ID.
    Heads(u64),
    /// A page of the stored rows of a hook feed, such as its pending hook tasks: (feed, table ID).
    Feed(Feed, u8),
    /// Rows for the API call with this number.
    Call(u64),
    /// The rows that determine who may send to a channel: (channel index, activation).
    ChannelSenders(u32, u64),
    /// A page of a channel's members: (channel index, load ID).
    ChannelMembers(u32, u64),
    /// The rows that show whether one sender is on a user's deny list or allow list, by load ID.
    ContactCheck(u64),
    /// The node's stored time.
    Clock,
    /// The stored state of the message ID allocator.
    IdBlock,
    /// The newest message ID of each slot. Loaded when the stored state of the message ID allocator is corrupt.
    NewestMessageIds,
}

/// Identifies a state machine in the run queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RunKey {
    /// A connection with input to process.
    Conn(ConnId),
    /// The waiting SENDs of a connection.
    Sends(ConnId),
    /// The channel with this index.
    Channel(u32),
    /// The channel with this index, after the credit that it waited for has arrived.
    ChannelCredit(u32),
    /// The push queue with this index (standalone only). A *push* is a batch of messages on its way from a channel to
    /// the recipients.
    PushQueue(u32),
    /// The queue of deliveries to the given shard, which holds the connections of the recipients (cluster only).
    OwnerQueue(ShardAddr),
    /// The relay that passes pushes from other nodes to the local slot leaders (cluster only).
    Relay,
    /// Pushes that waited while a new slot leader rebuilt its list of connections in a *presence resync* (cluster
    /// only).
    ParkedPushes,
    /// Queued command messages (`sync_once`) that are not stored and are addressed directly to users, not to a channel
    /// (cluster only).
    PushesWithoutChannel,
    /// The send window with this ID, whose retries need new message IDs (see `forwards.rs`).
    RetryMessageIds(u64),
    /// The hook feeds.
    Feeds,
    /// Retransmission of unacked RECVs.
    RecvRetry,
    /// The state that tracks which users are connected, for the slots that this shard leads.
    SlotPresence,
}

/// FIFO queue of the state machines that are ready to run.
///
/// The keys of push queues (`RunKey::PushQueue` and `RunKey::OwnerQueue`) are in a separate FIFO, and `pop_front`
/// alternates between the two FIFOs. During a large fan-out, a connection or channel therefore does not have to wait
/// until all push queues have run.
#[derive(Clone, Debug, Default)]
pub struct RunQueue {
    /// All keys except those of push queues.
    others: VecDeque<RunKey>,
    push_queues: VecDeque<RunKey>,
    last_was_push_queue: bool,
}

impl RunQueue {
    pub fn push_back(&mut self, key: RunKey) {
        if matches!(key, RunKey::PushQueue(_) | RunKey::OwnerQueue(_)) {
            self.push_queues.push_back(key)
        } else {
            self.others.push_back(key)
        }
    }

    pub fn pop_front(&mut self) -> Option<RunKey> {
        let (first, second) = match self.last_was_push_queue {
            true => (&mut self.others, &mut self.push_queues),
            false => (&mut self.push_queues, &mut self.others),
        };
        let key = first.pop_front().or_else(|| second.pop_front());
        self.last_was_push_queue = matches!(key, Some(RunKey::PushQueue(_) | RunKey::OwnerQueue(_)));
        key
    }

    /// Returns whether `key` is queued. Takes linear time and is meant for assertions.
    pub fn contains(&self, key: RunKey) -> bool {
        self.others.contains(&key) || self.push_queues.contains(&key)
    }

    pub fn len(&self) -> usize {
        self.others.len() + self.push_queues.len()
    }

    pub fn is_empty(&self) -> bool {
        self.others.is_empty() && self.push_queues.is_empty()
    }
}

/// Identifies a timer and the state machine that handles it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The next deadline of a connection.
    Conn(ConnId),
    /// Deadlines and retries of buffered SENDs.
    Forwards,
    /// Retransmission of unacked RECVs.
    RecvRetry,
    /// Closes connections after this node has been without their slot's leader, or without a quorum, for too long.
    Partition,
    /// Deadlines of presence resyncs.
    SlotPresence,
    /// The next deadline of the channel with this index.
    Channel(u32),
    /// The next deadline of this slot, including retries of failed reads.
    Slot(u16),
    /// Deadlines of API calls.
    Calls,
    /// Deadlines of outbound and inbound leader requests.
    LeaderRequests,
    /// Retries a failed read of obsolete channel logs.
    ObsoleteLogs,
    /// Retries a failed read while pruning deleted messages.
    Prune,
    /// The end of the delay before deleted messages are pruned.
    PruneDelay,
    /// The next anti-entropy step.
    AntiEntropy,
    /// Deadlines of reads that wait for head rows from other nodes.
    Heads,
    /// Retries the updates in the slots' outboxes.
    Outbox,
    /// Retries a failed step in the deletion of obsolete member, allow or deny lists.
    Sweep,
    /// Retries a failed read of the system accounts.
    SystemAccounts,
    /// Retries a failed read of the cluster state.
    Cluster,
    /// Wakes the state machines that wait for a lease.
    Leases,
    /// Resumes API calls that have changed data that other shards cache. Such a call waits until the caches are
    /// invalidated or their leases have expired.
    LeaseGrants,
    /// Saves the buffered text of idle streamed messages, and repeats the lookups of messages that events wait for.
    Streams,
    /// Wakes channels that must commit hook tasks (pending hook events) to their slot.
    HookTasks,
    /// Resends pushes that the slot of the recipients did not accept.
    PendingPushes,
    /// Starts the next periodic check of which delivered pushes can be acknowledged to their channels (see
    /// `pusher/cluster.rs`).
    PushAccept,
    /// The next deadline of the hook feeds.
    Feeds,
    /// Timeouts of calls to *interceptors*, the hooks that check a message before it is accepted.
    Interceptors,
    /// Loads the next group of queued dirty channels into memory. See [`LoadWaiter::SlotDirty`].
    Dirty,
    /// Tells the next group of channels that a peer node is reachable again.
    PeerUp,
    /// The next check of the node's clock.
    Clock,
    /// Advances slot leadership transfers.
    Transfers,
    /// The next deadline of a graceful shutdown.
    Shutdown,
}

impl Timer {
    pub(super) const fn kind(self) -> TimerKind {
        match self {
            Self::Conn(_) | Self::Forwards | Self::Partition | Self::SlotPresence => TimerKind::Conn,
            Self::RecvRetry => TimerKind::Retry,
            Self::PendingPushes | Self::PushAccept | Self::Heads | Self::Prune | Self::PruneDelay => TimerKind::Channel,
            Self::Channel(_) | Self::ObsoleteLogs | Self::AntiEntropy | Self::Streams | Self::HookTasks => {
                TimerKind::Channel
            }
            Self::Slot(_)
            | Self::Outbox
            | Self::Sweep
            | Self::SystemAccounts
            | Self::Cluster
            | Self::Leases
            | Self::LeaseGrants => TimerKind::Slot,
            Self::Calls | Self::LeaderRequests | Self::Feeds | Self::Interceptors => TimerKind::Call,
            Self::Clock | Self::Dirty | Self::PeerUp | Self::Transfers => TimerKind::Slot,
            Self::Shutdown => TimerKind::Shutdown,
        }
    }
}
