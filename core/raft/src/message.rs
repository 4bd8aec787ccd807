//! The messages that the replicas of a group exchange, and the log items that they carry (cluster-and-raft 4.6).
//!
//! Replication is pull-based: [`Message::Fetch`] and [`Message::Items`] replace Raft's `AppendEntries`.

use super::config::{Config, Replica};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{Epoch, Incarnation, Position};
use wukong_base::replica::Assignment;

/// An element of the log: an entry or an epoch marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// Marks the start of an epoch. It replaces the no-op entry of a new Raft leader, but does not take up an index.
    EpochMarker {
        /// The epoch that starts here.
        epoch: Epoch,
        /// Index of the last entry before the marker.
        at: u64,
    },
    /// An entry, which takes up one index.
    Entry(Entry),
}

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The index in the log, starting at 1.
    pub index: u64,
    /// The epoch of the leader that created the entry.
    pub epoch: Epoch,
    /// Application data or a membership configuration.
    pub body: Body,
}

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Application data, which Raft does not interpret.
    Data(Bytes),
    /// The membership of an elected group from this entry on.
    Config(Arc<Config>),
}

impl Entry {
    /// Returns the approximate size in bytes, including a fixed overhead. All size limits use this value.
    #[must_use]
    pub fn size(&self) -> usize {
        32 + match &self.body {
            Body::Data(b) => b.len(),
            Body::Config(c) => 20 * (c.voters.len() + c.voters_out.len() + c.learners.len()),
        }
    }
}

/// Authorizes the target of a leadership transfer to campaign while the leader is still alive. Valid only for the
/// election that directly follows `epoch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferToken {
    /// The epoch of the leader that started the transfer.
    pub epoch: Epoch,
    /// A random number that identifies the transfer. Voters do not check it.
    pub nonce: u64,
}

/// The metadata of a snapshot, which a follower installs in place of compacted entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// An ID chosen by the application. A download continues from another leader only if that leader offers the same
    /// ID.
    pub id: u64,
    /// Position of the last entry that the snapshot includes.
    pub base: Position,
    /// The configuration that was active at `base`.
    pub config: Arc<Config>,
    /// Log index of `config`.
    pub config_index: u64,
    /// Size of the data in bytes, or `u64::MAX` if it is not known in advance.
    ///
    /// If 0, the snapshot only moves the start of the log, as for a channel whose oldest entries were removed by
    /// retention.
    pub size: u64,
}

/// The reason why a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefuseKind {
    /// The replica is not the leader.
    NotLeader,
    /// The request has an outdated epoch.
    Fenced,
    /// The request cannot be served now and may be retried later.
    Busy,
    /// The requester is no longer a member of the group.
    Removed,
    /// The request is invalid, or the replica does not support it.
    Version,
}

/// A message with its header. The link layer adds the group ID and the generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The replica that sends the message.
    pub from: Replica,
    /// The recipient. Any other replica ignores the message.
    pub to: Replica,
    /// Incarnation of the sender's process. Messages from older incarnations are ignored.
    pub from_incarnation: Incarnation,
    /// The sender's current epoch, which is durable before the message is sent (cluster-and-raft 4.4, P6).
    pub epoch: Epoch,
    /// The body of the message.
    pub message: Message,
}

/// A message between two replicas of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the recipient would vote for the sender, without starting a new epoch.
    PreVoteReq {
        /// The epoch in which the sender would campaign.
        next_epoch: Epoch,
        /// The end of the sender's log.
        pos: Position,
    },
    /// The response to [`Self::PreVoteReq`].
    PreVoteResp {
        /// The epoch from the request.
        next_epoch: Epoch,
        /// Whether the sender would vote for the candidate.
        granted: bool,
        /// The leader that the sender knows of, if any.
        leader: Option<Replica>,
    },
    /// Requests a vote in the envelope's epoch (Raft's `RequestVote`).
    VoteReq {
        /// The end of the candidate's log.
        pos: Position,
        /// The token from [`Self::TimeoutNow`], if a leadership transfer started this election. It overrides leader
        /// stickiness.
        transfer: Option<TransferToken>,
    },
    /// The response to [`Self::VoteReq`].
    VoteResp {
        /// Whether the sender voted for the candidate.
        granted: bool,
    },
    /// Announces that the sender leads the envelope's epoch. The leader repeats it until the recipient sends a
    /// [`Fetch`].
    BeginEpoch {
        /// The last log index when the sender became leader.
        marker_index: u64,
        /// The leader's commit index.
        hw: u64,
        /// The current assignment. `None` in elected mode.
        assignment: Option<Arc<Assignment>>,
    },
    /// Asserts the sender's leadership. The follower acknowledges it with a [`Fetch`].
    Heartbeat {
        /// Sequence number, which increases with each heartbeat of this leader.
        seq: u64,
        /// The leader's commit index.
        hw: u64,
    },
    /// Reports a follower's position and requests the items that follow it.
    Fetch(Fetch),
    /// Carries log items from the leader to a follower.
    Items {
        /// The position that precedes `items`. The follower accepts the message only if its log ends there.
        prev: Position,
        /// Entries and epoch markers in log order. Empty if the message only confirms `prev` or updates the commit
        /// index.
        items: Vec<Item>,
        /// The leader's commit index.
        hw: u64,
        /// Index up to which the leader's application has distributed the committed entries.
        distributed: u64,
        /// Index of the last entry in the leader's log.
        leader_last_index: u64,
        /// Sequence number of the last [`Fetch`] that the leader received from this follower.
        fetch_seq: u64,
    },
    /// Responds to a [`Fetch`] whose position is not in the leader's log. The follower truncates its log and fetches
    /// again.
    Diverged {
        /// The position from the fetch. The follower ignores the message if its log no longer ends there.
        req_pos: Position,
        /// The position to truncate to: the end of the leader's latest epoch that is at most `req_pos.epoch`.
        keep: Position,
    },
    /// Tells a follower to install a snapshot, because the entries that it needs are compacted.
    NeedSnapshot {
        /// The snapshot to download.
        snapshot: Arc<Snapshot>,
    },
    /// Requests a chunk of a snapshot from the leader.
    SnapshotFetch {
        /// The ID of the snapshot.
        id: u64,
        /// Byte offset of the requested chunk.
        offset: u64,
    },
    /// The response to [`Self::SnapshotFetch`].
    SnapshotChunk {
        /// The ID of the snapshot.
        id: u64,
        /// Byte offset of the chunk in the snapshot.
        offset: u64,
        /// The chunk's data.
        bytes: Bytes,
        /// Whether this is the last chunk.
        last: bool,
    },
    /// Rejects a request.
    Refuse {
        /// The reason for the rejection.
        kind: RefuseKind,
        /// The leader that the sender knows of, if any.
        leader: Option<Replica>,
    },
    /// Announces that the leader resigns.
    EndEpoch {
        /// The other voters, ordered by durable position, highest first. The first one campaigns immediately.
        successors: Vec<Replica>,
    },
    /// Tells the target of a leadership transfer to campaign immediately, without a pre-vote.
    TimeoutNow {
        /// The token to include in the vote requests.
        token: TransferToken,
    },
    /// Asks the leader for a read index on behalf of a follower's application.
    ReadReq {
        /// The follower's request ID.
        ctx: u64,
    },
    /// The response to [`Self::ReadReq`].
    ReadResp {
        /// The ID from the request.
        ctx: u64,
        /// The index that must be applied before the read is served, or `None` if the read was rejected.
        index: Option<u64>,
    },
    /// Asks a replica to persist the envelope's epoch and to reject older epochs from then on. The slot leader fences a
    /// quorum before it assigns a new leader. Assigned mode only.
    Fence,
    /// The response to [`Self::Fence`], sent once the new epoch is durable.
    FenceResp {
        /// The sender's durable log end. The slot leader assigns the replica with the highest position.
        durable: Position,
        /// The sender's commit index.
        hw: u64,
        /// Whether the sender has lost acknowledged entries. If so, the response does not count toward the quorum.
        corrupt: bool,
    },
    /// Tells an up-to-date follower that the group is idle and that it can stop its timers. Assigned mode only.
    Quiesce {
        /// The end of the leader's log. The follower ignores the message unless its own log ends there too.
        pos: Position,
        /// The leader's commit index.
        hw: u64,
    },
    /// The response to [`Self::Quiesce`].
    QuiesceAck {
        /// The position from the request.
        pos: Position,
    },
    /// Wakes a quiesced replica. A leader responds with [`Self::BeginEpoch`], and a follower fetches from its leader.
    Wake,
}

/// A follower's request for log items, which also acknowledges entries and heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fetch {
    /// Sequence number, which increases within an incarnation. A newer fetch supersedes an older one.
    pub seq: u64,
    /// The end of the follower's log, including items that are not durable yet.
    pub pos: Position,
    /// The end of the durable part of the follower's log. This field acknowledges entries.
    pub durable: Position,
    /// The follower's commit index.
    pub hw: u64,
    /// Highest heartbeat sequence number that the follower has received in this epoch.
    pub heartbeat_seq: u64,
    /// Whether the leader must respond even if it has no items. Set until the leader has confirmed `pos` in this epoch.
    pub respond_now: bool,
    /// Whether the follower has lost acknowledged entries. The leader replicates to it, but does not count it toward a
    /// quorum.
    pub corrupt: bool,
}

impl Message {
    /// Returns `true` if this message is a request. A request from an outdated epoch is rejected with
    /// [`RefuseKind::Fenced`], while other outdated messages are dropped.
    #[must_use]
    pub const fn expects_response(&self) -> bool {
        matches!(
            self,
            Self::VoteReq { .. }
                | Self::BeginEpoch { .. }
                | Self::Heartbeat { .. }
                | Self::Fetch(_)
                | Self::SnapshotFetch { .. }
                | Self::ReadReq { .. }
                | Self::Fence
                | Self::Quiesce { .. }
        )
    }

    /// Returns the name of the variant, for traces and counters.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::PreVoteReq { .. } => "PreVoteReq",
            Self::PreVoteResp { .. } => "PreVoteResp",
            Self::VoteReq { .. } => "VoteReq",
            Self::VoteResp { .. } => "VoteResp",
            Self::BeginEpoch { .. } => "BeginEpoch",
            Self::Heartbeat { .. } => "Heartbeat",
            Self::Fetch(_) => "Fetch",
            Self::Items { .. } => "Items",
            Self::Diverged { .. } => "Diverged",
            Self::NeedSnapshot { .. } => "NeedSnapshot",
            Self::SnapshotFetch { .. } => "SnapshotFetch",
            Self::SnapshotChunk { .. } => "SnapshotChunk",
            Self::Refuse { .. } => "Refuse",
            Self::EndEpoch { .. } => "EndEpoch",
            Self::TimeoutNow { .. } => "TimeoutNow",
            Self::ReadReq { .. } => "ReadReq",
            Self::ReadResp { .. } => "ReadResp",
            Self::Fence => "Fence",
            Self::FenceResp { .. } => "FenceResp",
            Self::Quiesce { .. } => "Quiesce",
            Self::QuiesceAck { .. } => "QuiesceAck",
            Self::Wake => "Wake",
        }
    }
}
