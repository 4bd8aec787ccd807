//! Names of the machines that wait: for the store, for their turn, for a time.

use crate::config::TimerKind;
use crate::ids::{ConnId, ConnRef, Feed, ShardAddr, SlotId};
use crate::raft::journal::WriteToken;
use alloc::collections::VecDeque;
use bytes::Bytes;

/// Who is told when a batch is durable. A machine's batches complete in the order in which it asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersistWaiter {
    /// A write of the slot's group.
    SlotGroup(u16, WriteToken),
    /// Rows a slot machine applied.
    SlotApplied(u16),
    /// A chunk of a slot's snapshot was put aside: the snapshot's id, and whether it is whole now.
    SlotChunk(u16, u64, bool),
    /// Rows of a snapshot were put in place.
    SlotRestored(u16),
    /// Nobody: only the sync matters.
    SyncOnly,
    /// A write of the channel's group: index of the channel, and number of its replica.
    ChannelGroup(u32, u64, WriteToken),
    IdBlock,
}

/// Who asked a load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadWaiter {
    SlotBoot(u16),
    /// Entries that are not applied, from this index on.
    SlotEntries(u16, u64),
    /// A page of dirty channels, after this key.
    SlotDirty(u16, Option<Bytes>),
    /// The same for the slot's leader, which is that shard of another node.
    DirtyForLeader(ShardAddr, SlotId),
    /// What the slot owes to users.
    SlotOutbox(u16),
    /// Lists of the slot that came to their end; then rows of one, by its generation.
    ObsoleteLists(u16),
    ObsoleteListRows(u16, u64),
    /// The system accounts.
    SystemAccounts,
    /// The state of the cluster.
    Cluster,
    /// Entries for a follower: the group's number of the request.
    SlotLog(u16, u64),
    /// Rows that queued slot commands read.
    SlotRows(u16, u64),
    /// A page of the snapshot that a slot sends: the snapshot's id, and the offset of the chunk.
    SlotSnapshot(u16, u64, u64),
    /// Rows of a snapshot that wait aside.
    SlotStagedRows(u16),
    /// A device row for a CONNECT or an API call: user machine's ticket.
    UserAuth(u64),
    /// The record of a user whose connection asks for their send ban.
    UserRecord(ConnRef),
    /// Index and activation of the channel.
    ChannelHead(u32, u64),
    /// What the slot's tables say of it.
    ChannelMetadata(u32, u64),
    ChannelLog(u32, u64),
    /// What recipients may lack: index of the channel, and number of its replica.
    ChannelRedelivery(u32, u64),
    /// The same, and the group's number of the request: entries for a follower.
    ChannelEntries(u32, u64, u64),
    /// What a slot lacks: index of the channel, and the ticket of the read.
    ChannelMissedPushes(u32, u64),
    /// Index and activation of the channel, and its number of the load.
    ChannelDedup(u32, u64, u64),
    /// Logs that belong to nobody any more; then rows of one, by its number.
    ObsoleteLogs,
    ObsoleteLogRows(u16, u64),
    /// Logs with deleted messages; then rows of one, by its generation.
    Prune,
    PruneRows(SlotId, u64),
    /// Head rows that are compared: the number of the read.
    AntiEntropy(u64),
    Read(u64),
    /// Head rows that another node asked for.
    Heads(u64),
    /// A page of a feed's rows of this table.
    Feed(Feed, u8),
    /// Rows of a call.
    Call(u64),
    /// Who may do what in a channel: its index and activation.
    ChannelSenders(u32, u64),
    /// A page of its members: its index, and the number of the read.
    ChannelMembers(u32, u64),
    /// What a person's lists say of a sender: the number of the question.
    ContactCheck(u64),
    IdBlock,
    /// The newest message id of each slot, because that row is damaged.
    NewestMessageIds,
}

/// A machine that has something to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RunKey {
    Conn(ConnId),
    /// Its SENDs that wait.
    Sends(ConnId),
    Channel(u32),
    /// The credit it waited for came.
    ChannelCredit(u32),
    PushQueue(u32),
    /// In a cluster: the push queue for an owner; pushes of other nodes; those that waited for a roll call; those of no channel.
    OwnerQueue(ShardAddr),
    Relay,
    ParkedPushes,
    PushesWithoutChannel,
    /// A series of SENDs whose repeats need message ids.
    RetryMessageIds(u64),
    Feeds,
    RecvRetry,
    SlotPresence,
}

/// Machines that have something to do, first come, first served. Push queues stand apart and take turns with all others: whoever sends
/// while a long fan-out is under way waits for one push queue at a time, not for all of them.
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

    /// Looks at every entry: for assertions.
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

/// A machine's deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    Conn(ConnId),
    /// SENDs that are kept for a repeat.
    Forwards,
    RecvRetry,
    /// Connections without a leader or a majority.
    Partition,
    /// Roll calls that are waited for.
    SlotPresence,
    Channel(u32),
    /// A slot's reads that are tried again.
    Slot(u16),
    Calls,
    /// Questions to the leaders of slots.
    LeaderRequests,
    /// Rows that belong to nobody any more, and could not be read.
    ObsoleteLogs,
    /// The same of deleted messages; the end of their delay.
    Prune,
    PruneDelay,
    AntiEntropy,
    /// Reads that wait for the head rows of other nodes.
    Heads,
    Outbox,
    Sweep,
    /// System accounts that could not be read.
    SystemAccounts,
    /// The same of the state of the cluster.
    Cluster,
    /// Machines that wait for a lease; changes that wait until leases are out.
    Leases,
    LeaseGrants,
    /// Text of messages that nobody adds to any more.
    Streams,
    /// Channels that have debts to record.
    HookTasks,
    /// Channels whose pushes some slot lacks.
    PendingPushes,
    /// Pushes that are delivered and not accepted.
    PushAccept,
    Feeds,
    Interceptors,
    /// Dirty channels that wait for their turn.
    Dirty,
    /// Channels that have not heard yet that a node is back.
    PeerUp,
    /// Slots that are given to other nodes.
    Transfers,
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
