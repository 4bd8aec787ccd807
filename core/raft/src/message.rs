//! The messages that the replicas of a Raft group exchange, and the log items that they carry (cluster-and-raft 4.6).
//!
//! Replication is pull-based: [`Message::Fetch`] and [`Message::Items`] replace Raft's `AppendEntries`.
//!
//! An *epoch* is Raft's term. A group runs in one of two modes. An *elected* group elects its leader. Such a group
//! replicates a *slot*, which is a partition of the metadata. An *inherited* group replicates the messages of one
//! channel. It takes its epoch, leader and members from the channel's slot. The *application* is the slot or channel
//! that owns a replica.

use super::config::{Config, Replica};
use super::group::Mode;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{Epoch, Incarnation, Position};

/// The bytes that [`Entry::size`] adds to the size of the body.
pub(super) const ENTRY_OVERHEAD: usize = 32;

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
    /// An entry, which takes up one index unless it is [`Body::Pruned`].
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
    /// A new membership configuration of an elected group. It takes effect at this entry.
    Config(Arc<Config>),
    /// Stands for a range of committed entries of a channel whose content the application has removed. The range ends
    /// at the index of this entry, and lies within its epoch.
    Pruned {
        /// The first index of the range.
        first: u64,
    },
}

impl Entry {
    /// Returns the first index that the entry covers. It is below `index` only for [`Body::Pruned`].
    #[must_use]
    pub const fn first_index(&self) -> u64 {
        if let Body::Pruned { first } = self.body { first } else { self.index }
    }

    /// Returns the approximate size in bytes: a fixed overhead plus the size of the body. For a configuration, the body
    /// size is estimated from the number of members. All size limits use this value.
    #[must_use]
    pub fn size(&self) -> usize {
        ENTRY_OVERHEAD
            + match &self.body {
                Body::Data(b) => b.len(),
                Body::Pruned { .. } => 8,
                Body::Config(c) => 20 * (c.voters.len() + c.voters_out.len() + c.learners.len()),
            }
    }
}

/// Authorizes the target of a leadership transfer to campaign while the leader is still alive. The token is valid only
/// for an election in the epoch directly after `epoch`.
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
    /// An ID chosen by the application. After a leader change, a partial download continues only if the new leader
    /// offers a snapshot with the same ID.
    pub id: u64,
    /// Position of the last entry that the snapshot includes.
    pub base: Position,
    /// The configuration that was active at `base`.
    pub config: Arc<Config>,
    /// Log index of `config`.
    pub config_index: u64,
    /// Size of the data in bytes, or `u64::MAX` if it is not known in advance.
    ///
    /// A snapshot of size 0 has no data and only moves the start of the follower's log.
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
    /// The request is invalid, or the replica does not support it. Despite the name, this is not limited to version
    /// mismatches.
    Version,
}

/// A message with its header. The header does not identify the group. The network layer adds the group's ID and
/// generation (a number that distinguishes a channel from a deleted one with the same ID).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The replica that sends the message.
    pub from: Replica,
    /// The recipient. Any other replica ignores the message.
    pub to: Replica,
    /// The sender's incarnation, which is the number of times its process has started. The recipient ignores messages
    /// from older incarnations of the sender.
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
        /// The token from [`Self::TimeoutNow`], if a leadership transfer started this election. With a valid token, a
        /// replica may vote even though it has recently heard from the leader.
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
        /// The index of the sender's last log entry at the time when the sender became leader.
        marker_index: u64,
        /// The leader's commit index.
        hw: u64,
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
        /// Entries and epoch markers in log order. Empty if the message only confirms that `prev` is in the leader's
        /// log, or only updates the commit index.
        items: Vec<Item>,
        /// The leader's commit index.
        hw: u64,
        /// Index up to which the leader's application has distributed the committed entries, that is, pushed them to
        /// their recipients.
        distributed: u64,
        /// Index of the last entry in the leader's log.
        leader_last_index: u64,
        /// Sequence number of the last [`Fetch`] that the leader received from this follower.
        fetch_seq: u64,
    },
    /// Responds to a [`Fetch`] whose position is not in the leader's log. The follower truncates its log and fetches
    /// again.
    Diverged {
        /// The position from the fetch. The follower ignores this message if its own log no longer ends there.
        req_pos: Position,
        /// The position to truncate to. Among the epochs in the leader's log, the leader picks the highest one that
        /// does not exceed `req_pos.epoch`. `keep` is the position at which that epoch ends.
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
        /// The other voters, ordered by durable position, highest first. In elected mode, the first one starts a
        /// pre-vote immediately.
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
    /// Asks a voter where its log ends. The leader of a channel's slot sends this message before its first append to
    /// the channel in an epoch. Inherited mode only.
    Probe {
        /// The version of the sender's configuration.
        config_version: u64,
    },
    /// The response to [`Self::Probe`]. The sender acknowledges no more entries of earlier epochs.
    ProbeResp {
        /// The version from the request.
        config_version: u64,
        /// The sender's log.
        log: LogSummary,
    },
    /// Requests the items that a recovering leader lacks from a voter with a higher log. Inherited mode only.
    LogRequest {
        /// The end of the leader's log.
        pos: Position,
    },
    /// The response to a [`Self::LogRequest`] whose position is in the sender's log.
    LogItems {
        /// The position from the request.
        prev: Position,
        /// The entries and epoch markers that follow `prev`, in log order.
        items: Vec<Item>,
        /// The sender's log.
        log: LogSummary,
    },
    /// The response to a [`Self::LogRequest`] whose position is not in the sender's log.
    LogDiverged {
        /// The position from the request.
        req_pos: Position,
        /// The position to truncate to, as in [`Self::Diverged`].
        keep: Position,
    },
    /// Tells an up-to-date follower that the group is idle and that it can stop its timers. Inherited mode only.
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
}

/// The state of a voter's log, as reported to a recovering leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSummary {
    /// The end of the log, including items that are not durable yet.
    pub end: Position,
    /// The commit index.
    pub hw: u64,
    /// Index up to which the entries are known to be distributed, that is, pushed to their recipients.
    pub distributed: u64,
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
    /// Whether the leader must respond even if it has no items. The follower sets this until the leader of this epoch
    /// has confirmed that their logs match, and while it is corrupt and does not know the end of the leader's log.
    pub respond_now: bool,
    /// Whether the follower has lost acknowledged entries. The leader replicates to such a follower, but does not count
    /// it toward a quorum.
    pub corrupt: bool,
    /// In a channel, the version of the follower's configuration. The leader ignores the fetch if its own version is
    /// higher. Always 0 in a slot.
    pub config_version: u64,
}

impl Message {
    /// Returns `true` if the recipient responds with [`RefuseKind::Fenced`] when this message has an outdated epoch.
    /// Elected mode only. Other outdated messages are dropped, except for pre-vote messages.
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
        )
    }

    /// Returns `true` if the groups of `mode` exchange this message. A replica ignores all other messages.
    #[must_use]
    pub const fn is_used_in(&self, mode: Mode) -> bool {
        match self {
            Self::BeginEpoch { .. }
            | Self::Fetch(_)
            | Self::Items { .. }
            | Self::Diverged { .. }
            | Self::Refuse { .. } => true,
            Self::PreVoteReq { .. }
            | Self::PreVoteResp { .. }
            | Self::VoteReq { .. }
            | Self::VoteResp { .. }
            | Self::Heartbeat { .. }
            | Self::NeedSnapshot { .. }
            | Self::SnapshotFetch { .. }
            | Self::SnapshotChunk { .. }
            | Self::EndEpoch { .. }
            | Self::TimeoutNow { .. }
            | Self::ReadReq { .. }
            | Self::ReadResp { .. } => matches!(mode, Mode::Elected),
            Self::Probe { .. }
            | Self::ProbeResp { .. }
            | Self::LogRequest { .. }
            | Self::LogItems { .. }
            | Self::LogDiverged { .. }
            | Self::Quiesce { .. }
            | Self::QuiesceAck { .. } => matches!(mode, Mode::Inherited),
        }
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
            Self::Probe { .. } => "Probe",
            Self::ProbeResp { .. } => "ProbeResp",
            Self::LogRequest { .. } => "LogRequest",
            Self::LogItems { .. } => "LogItems",
            Self::LogDiverged { .. } => "LogDiverged",
            Self::Quiesce { .. } => "Quiesce",
            Self::QuiesceAck { .. } => "QuiesceAck",
        }
    }
}
