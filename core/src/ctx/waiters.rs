//! Keys that identify a state machine that waits for the store, for its turn to run, or for a timer. `shard.rs` uses
//! them to call the right handler.

use crate::config::TimerKind;
use crate::ids::{ConnId, ConnRef, Feed, ShardAddr, SlotId};
use crate::raft::journal::WriteToken;
use alloc::collections::VecDeque;
use bytes::Bytes;

/// Identifies the state machine to notify when a write batch has been written. The writes of one state machine complete
/// in the order in which they were requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersistWaiter {
    /// A write of a slot's Raft group: (slot, write token).
    SlotGroup(u16, WriteToken),
    /// The rows written by applying entries of this slot.
    SlotApplied(u16),
    /// A staged chunk of a slot snapshot: (slot, snapshot ID, whether it is the last chunk).
    SlotChunk(u16, u64, bool),
    /// A page of staged snapshot rows, moved into the tables of this slot.
    SlotRestored(u16),
    /// No state machine is notified. Only the write or sync itself matters.
    SyncOnly,
    /// A write of a channel's Raft group: (channel index, replica instance, write token).
    ChannelGroup(u32, u64, WriteToken),
    /// The reservation of a block of message IDs.
    IdBlock,
}

/// Identifies the state machine that receives the results of a load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadWaiter {
    /// The rows that this slot reads at startup.
    SlotBoot(u16),
    /// Log entries that are not applied yet: (slot, first index).
    SlotEntries(u16, u64),
    /// A page of dirty channels: (slot, key after which the page starts).
    SlotDirty(u16, Option<Bytes>),
    /// A page of dirty channels for a slot leader on another node: (leader, slot).
    DirtyForLeader(ShardAddr, SlotId),
    /// A page of the outbox of this slot.
    SlotOutbox(u16),
    /// A page of the obsolete lists of this slot.
    ObsoleteLists(u16),
    /// Rows of one obsolete list: (slot, generation of the list).
    ObsoleteListRows(u16, u64),
    /// A page of the system accounts.
    SystemAccounts,
    /// The stored cluster state.
    Cluster,
    /// Slot log entries for a follower: (slot, the Raft group's request number).
    SlotLog(u16, u64),
    /// Rows that queued slot commands need: (slot, load ID).
    SlotRows(u16, u64),
    /// A page of an outgoing slot snapshot: (slot, snapshot ID, chunk offset).
    SlotSnapshot(u16, u64, u64),
    /// Staged snapshot rows of this slot.
    SlotStagedRows(u16),
    /// The rows needed to authenticate a login, by login ID.
    UserAuth(u64),
    /// A user's record, to look up the send ban for this connection.
    UserRecord(ConnRef),
    /// A channel's head row: (channel index, activation).
    ChannelHead(u32, u64),
    /// A channel's rows in the slot tables: (channel index, activation).
    ChannelMetadata(u32, u64),
    /// The log rows needed to activate a channel: (channel index, activation).
    ChannelLog(u32, u64),
    /// A page of a channel's redelivery backlog: (channel index, replica instance).
    ChannelRedelivery(u32, u64),
    /// Channel log entries for a follower: (channel index, replica instance, the Raft group's request number).
    ChannelEntries(u32, u64, u64),
    /// Messages whose push a slot has missed: (channel index, load ID).
    ChannelMissedPushes(u32, u64),
    /// Deduplication lookups: (channel index, activation, load ID).
    ChannelDedup(u32, u64, u64),
    /// A page of the list of obsolete channel logs.
    ObsoleteLogs,
    /// Rows of one obsolete channel log: (slot, channel number).
    ObsoleteLogRows(u16, u64),
    /// A page of the list of logs with deleted messages.
    Prune,
    /// Rows needed to prune one log: (slot, generation).
    PruneRows(SlotId, u64),
    /// Head rows for an anti-entropy scan, by load ID.
    AntiEntropy(u64),
    /// Rows for a channel read, by read ID.
    Read(u64),
    /// Head rows that another node has requested, by load ID.
    Heads(u64),
    /// A page of a feed's rows: (feed, table ID).
    Feed(Feed, u8),
    /// Rows for the API call with this number.
    Call(u64),
    /// The send permissions of a channel: (channel index, activation).
    ChannelSenders(u32, u64),
    /// A page of a channel's members: (channel index, load ID).
    ChannelMembers(u32, u64),
    /// A user's list entries about a sender, by load ID.
    ContactCheck(u64),
    /// The stored state of the message ID allocator.
    IdBlock,
    /// The newest message ID of each slot. Loaded when the stored ID block is corrupt.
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
    /// The push queue with this index.
    PushQueue(u32),
    /// The push queue for this owner shard (cluster only).
    OwnerQueue(ShardAddr),
    /// The relay for pushes from other nodes (cluster only).
    Relay,
    /// Pushes that waited for a presence resync (cluster only).
    ParkedPushes,
    /// Unsent pushes without a channel (cluster only).
    PushesWithoutChannel,
    /// The send window with this ID, whose retries need new message IDs.
    RetryMessageIds(u64),
    /// The hook feeds.
    Feeds,
    /// Retransmission of unacked RECVs.
    RecvRetry,
    /// The presence state of the slots that this shard leads.
    SlotPresence,
}

/// FIFO queue of the state machines that are ready to run.
///
/// Push queues have a separate FIFO, and the two FIFOs alternate. During a large fan-out, a sender therefore waits for
/// one push queue at a time instead of all of them.
#[derive(Clone, Debug, Default)]
pub struct RunQueue {
    machines: VecDeque<RunKey>,
    push_queues: VecDeque<RunKey>,
    last_was_push_queue: bool,
}

impl RunQueue {
    pub fn push_back(&mut self, key: RunKey) {
        if matches!(key, RunKey::PushQueue(_) | RunKey::OwnerQueue(_)) {
            self.push_queues.push_back(key)
        } else {
            self.machines.push_back(key)
        }
    }

    pub fn pop_front(&mut self) -> Option<RunKey> {
        let (first, second) = match self.last_was_push_queue {
            true => (&mut self.machines, &mut self.push_queues),
            false => (&mut self.push_queues, &mut self.machines),
        };
        let key = first.pop_front().or_else(|| second.pop_front());
        self.last_was_push_queue = matches!(key, Some(RunKey::PushQueue(_) | RunKey::OwnerQueue(_)));
        key
    }

    /// Returns whether `key` is queued. Takes linear time and is meant for assertions.
    pub fn contains(&self, key: RunKey) -> bool {
        self.machines.contains(&key) || self.push_queues.contains(&key)
    }

    pub fn len(&self) -> usize {
        self.machines.len() + self.push_queues.len()
    }

    pub fn is_empty(&self) -> bool {
        self.machines.is_empty() && self.push_queues.is_empty()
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
    /// Closes connections that are partitioned from their slot leader or from the majority.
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
    /// Retries outbox entries.
    Outbox,
    /// Retries a failed step in the purge of obsolete lists.
    Sweep,
    /// Retries a failed read of the system accounts.
    SystemAccounts,
    /// Retries a failed read of the cluster state.
    Cluster,
    /// Wakes the state machines that wait for a lease.
    Leases,
    /// Completes changes that wait for granted leases to expire.
    LeaseGrants,
    /// Evicts the buffered text of streamed messages that have become idle.
    Streams,
    /// Wakes channels that have hook tasks to record.
    HookTasks,
    /// Retries pushes that a slot has missed.
    PendingPushes,
    /// Deadlines of pushes that were delivered but are not accepted yet.
    PushAccept,
    /// The next deadline of the hook feeds.
    Feeds,
    /// Timeouts of interceptor calls.
    Interceptors,
    /// Activates the next queued dirty channels.
    Dirty,
    /// Notifies the next page of channels that a peer is up again.
    PeerUp,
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
            Self::Dirty | Self::PeerUp | Self::Transfers => TimerKind::Slot,
            Self::Shutdown => TimerKind::Shutdown,
        }
    }
}
