//! The timers, storage waiters and command waiters of slots, and their dispatch. A *page* is one part of a result that
//! is read in several loads.

use super::Slots;
use super::cluster::ClusterSlot;
use super::grants::LeaseGrants;
use super::outbox::Outbox;
use super::sweep::ListSweeper;
use crate::ids::{Address, ChannelKey, ConnRef, Epoch, SlotId};
use crate::raft::journal::WriteToken;
use crate::router::Router;
use crate::shard_msg::{ChannelRef, OutboxPartId};
use crate::store::{QueryResult, SnapshotAccess};
use crate::tables::command::AppliedChange;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// Identifies the component that receives the outcome of a slot command or of a *leadership confirmation*. A
/// confirmation checks with a quorum that this shard still leads the slot, like Raft's ReadIndex.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotWaiter {
    /// No component needs the outcome, as with repair and bookkeeping commands.
    NoWaiter,
    /// An API call on this shard, by call number.
    Call(u64),
    /// The API call of each command in a `CommandList`. They share an outcome only if the list was not applied.
    Calls(Vec<u64>),
    /// An API call on another shard.
    RemoteCall(Address<u64>),
    /// A request that another shard sent to this slot's leader, by request number. It waits for a leadership
    /// confirmation before it reads the slot.
    LeaderRequest(u64),
    /// A stream event (an update to a message that was already sent) that waits to be committed.
    Event {
        /// The id that the channel layer assigned to the proposal.
        proposal_id: u64,
    },
    /// A read of a channel that waits for a leadership confirmation.
    Read {
        /// The id that the channel layer assigned to the read.
        read_id: u64,
    },
    /// The reads of one slot in a batch, which wait for a leadership confirmation.
    ReadBatch {
        /// The number of the batch on this shard.
        batch: u64,
        /// The slot of the reads.
        slot: SlotId,
    },
    /// A channel that waits to be created.
    Channel {
        /// The channel's index in the shard's table of active channels.
        index: u32,
        /// Distinguishes this channel from earlier or later channels that were loaded at the same index.
        activation: u64,
    },
    /// Reports which rows an entry changed, so that other components can update their in-memory state.
    AppliedChange {
        /// The slot that applied the entry.
        slot: SlotId,
        /// The log index of the entry.
        index: u64,
        /// The change that the entry made.
        change: AppliedChange,
    },
    /// The controller, which waits for the leadership confirmation or the proposal with this number.
    Controller(u64),
    /// One part of an outbox entry, which updates membership rows in this slot.
    OutboxPart(Address<OutboxPartId>),
    /// Channels that wait for their hook tasks to be committed. A hook task is a row that records the events that a
    /// hook receiver must still get.
    HookTasks {
        /// The id that the channel layer assigned to the command.
        number: u64,
    },
    /// Pushes that wait for a leadership confirmation of the recipients' slot.
    Pushes {
        /// The slot of the recipients.
        slot: SlotId,
        /// The sequence number of the last push that the confirmation covers.
        push_seq: u64,
    },
    /// The hook feeds, which send events to hook receivers. They wait for their updates of hook tasks to be committed.
    TaskUpdates,
    /// The presence state of a slot, which waits for its new presence watermarks to be committed. The watermarks
    /// identify the connections that may have missed a push or a kick.
    PresenceWatermarks {
        /// The slot that stores the watermarks.
        slot: SlotId,
        /// The leader epoch in which they were proposed.
        epoch: Epoch,
    },
    /// A CONNECT that waits for a leadership confirmation of the user's slot.
    Login {
        /// The connection that is logging in.
        conn: ConnRef,
        /// The id of this login attempt.
        login_id: u64,
    },
    /// The list sweeper, which waits for the deletion of one page of an obsolete (replaced) member, allow or deny list.
    SweepPurge {
        /// The slot that stores the list.
        slot: SlotId,
        /// The generation of the obsolete list.
        generation: u64,
        /// Whether this is the last page of the list.
        last: bool,
    },
    /// The list sweeper, which waits for the commit of membership updates. The updates are for the users on one page of
    /// an obsolete list.
    SweepMemberships {
        /// The slot that stores the list.
        slot: SlotId,
        /// The generation of the obsolete list.
        generation: u64,
    },
    /// Channels on any shard, each with the user for whose membership row it waits.
    Memberships(Vec<(Address<ChannelRef>, Text)>),
}

/// The state machines that handle the timers and loads of slots.
pub struct SlotEnv<'a> {
    pub ctx: &'a mut Router,
    pub slots: &'a mut Slots,
    /// `None` if this shard does not host the cluster slot.
    pub cluster: Option<&'a mut ClusterSlot>,
    pub outbox: &'a mut Outbox,
    pub list_sweeper: &'a mut ListSweeper,
    pub grants: &'a mut LeaseGrants,
}

/// A timer of the slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SlotTimer {
    /// The next deadline of one slot, including retries of failed reads.
    Deadline(SlotId),
    /// Retries the updates in the slots' outboxes.
    Outbox,
    /// Retries a failed step in the deletion of obsolete member, allow or deny lists.
    Sweep,
    /// Retries a failed read of the cluster state.
    Cluster,
    /// The expiry of the leases of shards that have not acknowledged a cache invalidation.
    LeaseGrants,
}

impl SlotTimer {
    /// Handles the timer. Returns the API calls whose cache invalidations are now complete.
    pub fn dispatch(self, env: SlotEnv<'_>) -> Vec<u64> {
        let SlotEnv { ctx, slots, .. } = env;
        match self {
            Self::Deadline(slot) => slots.on_timer(ctx, slot.0),
            Self::Outbox => env.outbox.on_timer(ctx, slots),
            Self::Sweep => env.list_sweeper.on_timer(ctx),
            Self::Cluster => env.cluster.into_iter().for_each(|cluster| cluster.on_timer(ctx)),
            Self::LeaseGrants => return env.grants.on_timer(ctx),
        }
        Vec::new()
    }
}

/// A load of a slot.
#[derive(Clone, Debug)]
pub enum SlotLoad {
    /// The rows that the slot reads at startup.
    Boot(SlotId),
    /// Log entries that are not applied yet, starting at the index `from`.
    Entries { slot: SlotId, from: u64 },
    /// A page of the *dirty channels*, which may have unfinished work. The page starts after the key `after`.
    Dirty { slot: SlotId, after: Option<Bytes> },
    /// A page of the outbox, which holds the updates that the slot must still apply to other slots.
    Outbox { slot: SlotId, load_id: u64 },
    /// A page of the table of obsolete lists. These are member, allow or deny lists that have been replaced.
    ObsoleteLists(SlotId),
    /// A page of the entries of the obsolete list with this generation.
    ObsoleteListRows { slot: SlotId, generation: u64 },
    /// The stored cluster state and topology.
    Cluster,
    /// Log entries for a follower. `request` is the Raft group's request number.
    Log { slot: SlotId, request: u64 },
    /// Rows that the slot needs for its queued commands.
    Rows { slot: SlotId, load_id: u64 },
    /// An operation on the storage snapshot of an outgoing snapshot, whose current chunk is at `offset`.
    Snapshot { access: SnapshotAccess, offset: u64 },
    /// Rows of a received snapshot, from the staging table.
    StagedRows(SlotId),
    /// The last load of a replica that is being deleted. Only its completion matters.
    Closed(SlotId),
}

impl SlotLoad {
    /// Returns the storage snapshot that the load uses, or `None` if it reads the current rows.
    pub const fn snapshot_access(&self) -> Option<SnapshotAccess> {
        if let Self::Snapshot { access, .. } = self { Some(*access) } else { None }
    }

    /// Handles the results. After a page of dirty channels, returns the channels to load into memory.
    pub fn dispatch(self, env: SlotEnv<'_>, results: Option<Vec<QueryResult>>) -> Option<Vec<ChannelKey>> {
        let SlotEnv { ctx, slots, list_sweeper, .. } = env;
        match self {
            Self::Boot(slot) => slots.on_boot_rows(ctx, slot.0, results),
            Self::Entries { slot, from } => slots.on_entries(ctx, slot.0, from, results),
            Self::Dirty { slot, after } => return Some(slots.on_dirty_page(ctx, slot.0, after, results)),
            Self::Outbox { slot, load_id } => env.outbox.on_page(ctx, slots, slot, load_id, results),
            Self::ObsoleteLists(slot) => list_sweeper.on_obsolete_lists(ctx, slots, slot, results),
            Self::ObsoleteListRows { slot, generation } => {
                list_sweeper.on_rows(ctx, slots, env.outbox, (slot, generation), results)
            }
            Self::Cluster => env.cluster?.on_row(ctx, results),
            Self::Log { slot, request } => slots.on_log_read(ctx, slot.0, request, results),
            Self::Rows { slot, load_id } => slots.on_rows(ctx, slot.0, load_id, results),
            Self::Snapshot { access, offset } => slots.on_snapshot_load(ctx, access, offset, results),
            Self::StagedRows(slot) => slots.on_staged_rows(ctx, slot.0, results),
            Self::Closed(slot) => slots.on_closed_load(ctx, slot),
        }
        None
    }
}

/// A write of a slot.
#[derive(Clone, Debug)]
pub enum SlotPersist {
    /// A write of the Raft group. `token` identifies the write to the group.
    Group { slot: SlotId, token: WriteToken },
    /// The rows that were written when log entries were applied.
    Applied(SlotId),
    /// A chunk of a received snapshot. Chunks stay in a *staging table* until the `last` one has been written.
    Chunk { slot: SlotId, snapshot_id: u64, last: bool },
    /// A page of snapshot rows, moved from the staging table into the tables of the slot.
    Restored(SlotId),
    /// The row that records that a new replica has caught up.
    Activated(SlotId),
    /// The deletion of the replica.
    Deleted(SlotId),
}

impl SlotPersist {
    /// Calls the handler of the completed write.
    pub fn dispatch(self, ctx: &mut Router, slots: &mut Slots) {
        match self {
            Self::Group { slot, token } => slots.on_group_persisted(ctx, slot.0, token),
            Self::Applied(slot) => slots.on_applied_persisted(ctx, slot.0),
            Self::Chunk { slot, snapshot_id, last } => slots.on_chunk_persisted(ctx, slot.0, snapshot_id, last),
            Self::Restored(slot) => slots.on_restore_page_persisted(ctx, slot.0),
            Self::Activated(slot) => slots.on_activation_persisted(slot),
            Self::Deleted(slot) => slots.on_deletion_persisted(ctx, slot),
        }
    }
}
