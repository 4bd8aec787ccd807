//! The inputs and outputs of a `RaftGroup`.
//!
//! They are the interface between a replica and its *application*, which is the slot or channel that performs the I/O.
//!
//! Some variants apply to only one mode. An *elected* group (a slot) elects its leader. An *inherited* group (a
//! channel) takes its epoch (Raft term), leader and members from its slot.

use super::config::Replica;
use super::group::Role;
use super::journal::WriteToken;
use super::message::{Entry, Envelope, Item, RefuseKind, Snapshot};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use smallvec::SmallVec;
use wukong_base::ids::{Epoch, Position};

/// An event or request that the application passes to a replica.
#[derive(Clone, Debug)]
pub enum Input {
    /// A message from another replica.
    Message(Envelope),
    /// The replica's deadline has passed. An early tick is harmless.
    Tick,
    /// This write and all earlier writes are durable. One notification is enough for a sync that covers several writes.
    Persisted(WriteToken),
    /// This write failed. The replica enters [`Role::Failed`] permanently.
    PersistFailed(WriteToken),
    /// The response to [`Output::ReadLog`].
    LogRead {
        /// The ID from the request.
        request: u64,
        /// The entries in index order, or `None` if the read failed.
        entries: Option<Vec<Entry>>,
    },
    /// Proposes new entries. The result is an [`Output::Outcome`].
    Propose {
        /// A request ID chosen by the application and returned with the outcome.
        ctx: u64,
        /// The payloads, one per entry. An empty batch is rejected.
        batch: Batch,
    },
    /// Proposes a membership change in an elected group. The result is an [`Output::Outcome`].
    ProposeConfig {
        /// A request ID chosen by the application and returned with the outcome.
        ctx: u64,
        /// The change to apply to the active configuration.
        change: super::config::ConfChange,
    },
    /// Transfers the leadership of an elected group.
    ///
    /// The outcome is [`Outcome::Unknown`] if the leader steps down, which includes a successful transfer. It is
    /// [`Outcome::Refused`] if the transfer is rejected or times out.
    Transfer {
        /// A request ID chosen by the application and returned with the outcome.
        ctx: u64,
        /// The voter that should become the leader.
        target: Replica,
    },
    /// Makes a leader step down without writing anything, or ends a recovery. An elected leader tells the other
    /// members. Other roles ignore it.
    Resign,
    /// Requests a linearizable read (Raft's `ReadIndex`). A follower forwards the request to the leader. The result is
    /// an [`Output::ReadReady`]. Elected mode only: the slot confirms the reads of its channels.
    Read {
        /// A request ID chosen by the application and returned with the result.
        ctx: u64,
    },
    /// The application has taken a snapshot. The replica compacts the log and offers the snapshot to followers that
    /// need it. Elected mode only.
    SnapshotTaken {
        /// The snapshot's metadata. The snapshot is ignored unless its base (its last entry) is committed and is in the
        /// log.
        snapshot: Arc<Snapshot>,
        /// Number of entries to retain at and below the snapshot's base.
        keep: u64,
    },
    /// Compacts the log, because the application no longer needs the entries up to `upto`. Elected mode only.
    Compact {
        /// Index of the last entry that may be removed.
        upto: u64,
        /// Maximum number of entries at and below `upto` to retain for members that may still need them.
        ///
        /// A member that is more than `keep` entries behind `upto` needs a snapshot. While a member is catching up
        /// after a snapshot, `keep` is multiplied by `limits::SNAPSHOT_CATCH_UP_FACTOR` for that member.
        keep: u64,
    },
    /// The response to [`Output::ReadSnapshot`].
    SnapshotRead {
        /// The follower that requested the chunk.
        to: Replica,
        /// The ID of the snapshot.
        id: u64,
        /// Byte offset of the chunk in the snapshot.
        offset: u64,
        /// The data and whether it is the last chunk, or `None` if the snapshot no longer exists.
        chunk: Option<(Bytes, bool)>,
    },
    /// The response to [`Output::WriteSnapshot`].
    SnapshotWritten {
        /// The ID of the snapshot.
        id: u64,
        /// `Ok(false)` if the chunk was written and more are needed, `Ok(true)` if the snapshot is complete and intact,
        /// and `Err` if it is corrupt.
        outcome: Result<bool, ()>,
    },
    /// The response to [`Output::Restore`]: the application has restored its state from the snapshot.
    Restored,
    /// Makes the replica lead the channel in the epoch of its slot. Ignored unless the slot's replica is the leader and
    /// has committed its epoch marker. Inherited mode only (cluster-and-raft 4.18).
    Lead {
        /// The index of the slot's log entry that created the channel.
        generation: u64,
    },
    /// A peer is reachable again.
    PeerUp(Replica),
    /// The link to a peer went down.
    ///
    /// In elected mode, a follower campaigns without waiting for the election timeout if the peer was its leader. If no
    /// leader is known, the follower does so unless it has voted for a different replica.
    PeerDown {
        /// The unreachable peer.
        peer: Replica,
        /// The order in which the followers campaign.
        order: super::fast_election::CampaignOrder,
    },
    /// Makes the leader resume replication to a peer that is missing entries, even if the group is idle. The
    /// application finds such peers through bulk sync, for example. Inherited mode only (cluster-and-raft 4.19).
    WakeForRepair(Replica),
}

/// The entry payloads of one proposal.
pub type Batch = SmallVec<[Bytes; 1]>;

/// The operations of one write, in the order in which they must be applied.
pub type Ops = SmallVec<[Op; 1]>;

/// The log items that one append adds. An item is an entry or an *epoch marker*, which a new leader appends in place of
/// Raft's no-op entry.
pub type Items = SmallVec<[Item; 1]>;

/// One storage operation in an [`Output::Persist`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Stores the current epoch and vote.
    HardState {
        /// The current epoch.
        epoch: Epoch,
        /// The candidate that this replica voted for in `epoch`, if any.
        voted_for: Option<Replica>,
    },
    /// Appends entries and epoch markers to the log.
    Append(Items),
    /// Removes all entries and epoch markers after this position.
    Truncate(Position),
    /// Makes the last position in a received snapshot the *base* of the log. The log starts after its base.
    ApplySnapshot {
        /// The metadata of the received snapshot.
        snapshot: Arc<Snapshot>,
        /// Whether to retain the entries after the snapshot's base. If `false`, the entire log is discarded.
        keep_log: bool,
    },
    /// Removes a committed prefix of the log.
    Compact {
        /// Position of the last removed entry, which becomes the base of the log.
        base: Position,
    },
    /// Stores the commit index, so that the replica starts from it when it is loaded again.
    CommitHint {
        /// The current commit index.
        hw: u64,
    },
}

/// The result of a proposal or a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All entries of the proposal are committed.
    Committed {
        /// Index of the first entry.
        first: u64,
        /// Index of the last entry.
        last: u64,
        /// The epoch in which the entries were appended.
        epoch: Epoch,
    },
    /// The leader stepped down or failed, so the proposal may or may not commit. The application can retry it, but must
    /// then deduplicate it.
    Unknown,
    /// The request was rejected and nothing was appended.
    Refused {
        /// The reason for the rejection.
        kind: RefuseKind,
        /// The current leader, if it is known and is another replica.
        leader: Option<Replica>,
    },
}

/// A violated invariant or a data loss that the operator must know about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alarm {
    /// A follower reported a durable index in the current epoch that is beyond the end of the leader's log.
    FollowerAhead,
    /// A follower restarted without entries that it had acknowledged.
    AckedEntriesLost,
    /// The leader requested a truncation that would remove committed entries or would not change the log. The follower
    /// enters [`Role::Corrupt`].
    TruncateBelowCommit,
    /// This leader received a message from another leader of the same epoch.
    TwoLeaders,
    /// The leader sent items that are not a valid continuation of the log.
    InvalidItems,
    /// A channel's log has items of a later epoch than that of the channel's slot. The replica cannot lead.
    LogAheadOfSlot,
}

/// A request or notification from a replica to the application. Outputs must be handled in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Sends a message to another replica. Delivery may fail, because the protocol tolerates message loss.
    Send(Envelope),
    /// Writes to stable storage. The application must apply writes in order, and report their results with
    /// [`Input::Persisted`] or [`Input::PersistFailed`].
    Persist {
        /// The token to return in [`Input::Persisted`] or [`Input::PersistFailed`].
        token: WriteToken,
        /// The operations to apply.
        ops: Ops,
    },
    /// Reads entries that a follower needs and that are no longer in memory. The response is [`Input::LogRead`].
    ReadLog {
        /// The ID to return in the response.
        request: u64,
        /// Index of the first entry to read.
        from: u64,
        /// Index of the last entry to read (inclusive).
        to: u64,
        /// Size limit of the response in bytes. The response may end before `to`, but must contain at least one entry.
        max_bytes: usize,
    },
    /// The commit index has advanced. The application should apply the committed entries that are durable locally.
    Committed {
        /// The new commit index.
        hw: u64,
    },
    /// The result of [`Input::Propose`], [`Input::ProposeConfig`] or [`Input::Transfer`].
    Outcome {
        /// The ID from the request.
        ctx: u64,
        /// Whether the request was committed, was rejected or has an unknown result.
        outcome: Outcome,
    },
    /// The result of [`Input::Read`].
    ReadReady {
        /// The ID from the request.
        ctx: u64,
        /// The index that must be applied before the read is served, or the reason for the rejection.
        index: Result<u64, RefuseKind>,
    },
    /// The epoch, the role or the known leader may have changed.
    Role {
        /// The current epoch.
        epoch: Epoch,
        /// This replica's current role.
        role: Role,
        /// The leader of `epoch`, or `None` if it is unknown.
        leader: Option<Replica>,
    },
    /// A follower needs a snapshot, and no usable one exists. The application should take one and pass
    /// [`Input::SnapshotTaken`].
    SnapshotNeeded {
        /// The follower that needs the snapshot.
        to: Replica,
    },
    /// Reads a snapshot chunk for a follower. The response is [`Input::SnapshotRead`].
    ReadSnapshot {
        /// The follower that requested the chunk.
        to: Replica,
        /// The ID of the snapshot.
        id: u64,
        /// Byte offset of the chunk in the snapshot.
        offset: u64,
    },
    /// Stores a snapshot chunk received from the leader. The response is [`Input::SnapshotWritten`].
    WriteSnapshot {
        /// The snapshot that the chunk belongs to.
        snapshot: Arc<Snapshot>,
        /// Byte offset of the chunk in the snapshot.
        offset: u64,
        /// The chunk's data.
        bytes: Bytes,
        /// Whether this is the last chunk.
        last: bool,
    },
    /// Restores the application's state from a received snapshot. The response is [`Input::Restored`].
    Restore {
        /// The snapshot. It is already on disk, and so is the new base of the log.
        snapshot: Arc<Snapshot>,
    },
    /// The leader has quiesced the group: the group is idle and its timers are stopped. The application may evict the
    /// replica from memory after it has written the channel's head row (the stored summary of the log).
    Quiesced {
        /// The peers that did not acknowledge `Quiesce` and may be missing entries.
        lagging: Vec<Replica>,
    },
    /// Reports a condition that the operator must know about.
    Alarm(Alarm),
}
