//! The protobuf messages that nodes send to each other in frames: Raft messages, channel leader assignments, pings and
//! anti-entropy messages.
//!
//! There are two kinds of Raft groups. A *slot* is a hash partition of the metadata and elects its own leader. A
//! *channel* is a log of chat messages. Each channel belongs to a slot, and the leader of that slot assigns the
//! channel's leader. An *epoch* is a Raft term.
//!
//! This module defines only the wire format. The types with the same names in `wukong-raft`, `wukong-base` and
//! `wukong-api` define the behavior. A oneof field decodes as `None` if its variant is unknown to this build.
//!
//! Never reuse a field tag.

use super::list::{Element, List};
use super::{ANTI_ENTROPY_BUCKETS_MAX, ANTI_ENTROPY_ROWS_MAX, LOG_ITEMS_MAX, REPLICAS_MAX};
use bytes::Bytes;
use prost::{Message, Oneof};

/// A list of at most [`REPLICAS_MAX`] replicas.
pub type Replicas = List<Replica, REPLICAS_MAX>;

/// The identity of a replica: a node together with its data directory.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Replica {
    /// The ID of the node.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// The upper 64 bits of the data directory's ID.
    #[prost(fixed64, tag = "2")]
    pub store_high: u64,
    /// The lower 64 bits of the data directory's ID.
    #[prost(fixed64, tag = "3")]
    pub store_low: u64,
}

/// A position in a log.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Position {
    /// The epoch of the log at this position.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// The index of the last entry at or before this position. A position can also be at an [`EpochMarker`], which has
    /// no index of its own.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

/// The membership configuration of a Raft group.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Config {
    /// The version number, which increases with each change.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// The voters. In a joint configuration, the incoming voters.
    #[prost(message, required, tag = "2")]
    pub voters: Replicas,
    /// The outgoing voters of a joint configuration. Empty otherwise.
    #[prost(message, required, tag = "3")]
    pub voters_out: Replicas,
    /// The replicas that receive the log but do not vote.
    #[prost(message, required, tag = "4")]
    pub learners: Replicas,
}

/// The leader and members that a slot has assigned to a channel's Raft group (cluster-and-raft 4.18).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Assignment {
    /// The generation of the channel, which increases when a deleted channel is recreated.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// The current epoch of the group.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The version of the membership, which increases with each change.
    #[prost(uint64, tag = "3")]
    pub config_version: u64,
    /// The assigned leader, or `None` during an election.
    #[prost(message, optional, tag = "4")]
    pub leader: Option<Replica>,
    /// The incarnation of the leader's process, which increases with each restart. Meaningful only if `leader` is set.
    #[prost(uint64, tag = "5")]
    pub leader_incarnation: u64,
    /// The voters. In a joint configuration, the incoming voters.
    #[prost(message, required, tag = "6")]
    pub voters: Replicas,
    /// The outgoing voters of a joint configuration. Empty otherwise.
    #[prost(message, required, tag = "7")]
    pub voters_out: Replicas,
    /// The replicas that receive the log but do not vote.
    #[prost(message, required, tag = "8")]
    pub learners: Replicas,
    /// The message seq (log index) up to which the log no longer has to be retained. Not used yet.
    #[prost(uint64, tag = "9")]
    pub retention_floor: u64,
    /// Whether the channel is deleted.
    #[prost(bool, tag = "10")]
    pub deleted: bool,
    /// An upper bound for the last message seq in the logs of the channel's deleted generations.
    #[prost(uint64, tag = "11")]
    pub last_seq: u64,
}

/// The metadata of a Raft snapshot.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Snapshot {
    /// The ID by which a follower requests the snapshot's chunks.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The position of the last entry that the snapshot includes.
    #[prost(message, required, tag = "2")]
    pub base: Position,
    /// The configuration that was active at `base`.
    #[prost(message, required, tag = "3")]
    pub config: Config,
    /// The log index of `config`.
    #[prost(uint64, tag = "4")]
    pub config_index: u64,
    /// The size of the data in bytes, or `u64::MAX` if it is not known in advance.
    #[prost(uint64, tag = "5")]
    pub size: u64,
}

/// An element of a Raft log: an entry or an epoch marker.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogItem {
    /// The content of the item, or `None` if its kind is unknown.
    #[prost(oneof = "LogItemKind", tags = "1, 2, 3")]
    pub kind: Option<LogItemKind>,
}

/// The content of a [`LogItem`].
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum LogItemKind {
    /// The start of an epoch.
    #[prost(message, tag = "1")]
    EpochMarker(EpochMarker),
    /// An entry with application data.
    #[prost(message, tag = "2")]
    Data(DataEntry),
    /// An entry that changes the membership.
    #[prost(message, tag = "3")]
    Config(ConfigEntry),
}

/// Marks the start of an epoch in a log. A new leader appends a marker instead of Raft's no-op entry. Unlike an entry,
/// a marker does not take up an index.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct EpochMarker {
    /// The epoch that starts here.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// The index of the last entry before the marker.
    #[prost(uint64, tag = "2")]
    pub at: u64,
}

/// A log entry with application data.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DataEntry {
    /// The index in the log, starting at 1.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The epoch of the leader that created the entry.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The application data, which Raft does not interpret.
    #[prost(bytes = "bytes", tag = "3")]
    pub body: Bytes,
}

/// A log entry that changes the membership of the group.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfigEntry {
    /// The index in the log, starting at 1.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The epoch of the leader that created the entry.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The membership from this entry on.
    #[prost(message, required, tag = "3")]
    pub config: Config,
}

impl Element for Replica {}
impl Element for LogItem {}

/// One message in a frame. Not to be confused with a [`LogItem`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Item {
    /// The content of the item, or `None` if its kind is unknown.
    #[prost(oneof = "ItemKind", tags = "1, 2, 3, 4, 5, 6")]
    pub kind: Option<ItemKind>,
}

/// The content of an [`Item`].
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum ItemKind {
    /// A Raft message between two replicas of a group.
    #[prost(message, tag = "1")]
    Group(GroupItem),
    /// A channel's assignment, from the slot leader to a replica.
    #[prost(message, tag = "2")]
    Assign(Assign),
    /// A request from the slot leader to transfer a channel's leadership.
    #[prost(message, tag = "3")]
    Handover(Handover),
    /// A status report from a channel leader to the slot leader.
    #[prost(message, tag = "4")]
    Report(Report),
    /// A liveness report from one node to another.
    #[prost(message, tag = "5")]
    Ping(Ping),
    /// A request or response of an anti-entropy scan.
    #[prost(message, tag = "6")]
    AntiEntropy(AntiEntropy),
}

impl Element for Item {
    fn weight(&self) -> usize {
        match &self.kind {
            Some(ItemKind::Group(GroupItem { message: Some(GroupMessage::Items(items)), .. })) => {
                1 + items.items.0.len()
            }
            Some(ItemKind::AntiEntropy(AntiEntropy { kind: Some(AntiEntropyKind::Sums(sums)), .. })) => {
                1 + sums.0.len()
            }
            Some(ItemKind::AntiEntropy(AntiEntropy { kind: Some(AntiEntropyKind::Rows(rows)), .. })) => {
                1 + rows.rows.0.len()
            }
            _ => 1,
        }
    }
}

/// A Raft message with its group and destination. The source is the replica on the node that sent the frame.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct GroupItem {
    /// The group that the message belongs to, or `None` if its kind is unknown.
    #[prost(oneof = "Group", tags = "1, 2")]
    pub group: Option<Group>,
    /// The destination replica. `None` means the replica on the node that receives the frame.
    #[prost(message, optional, tag = "3")]
    pub to: Option<Replica>,
    /// The sender's current epoch.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
    /// The body of the message, or `None` if its kind is unknown.
    #[prost(
        oneof = "GroupMessage",
        tags = "5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26"
    )]
    pub message: Option<GroupMessage>,
}

/// Identifies a Raft group.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum Group {
    /// The group of the slot with this number.
    #[prost(uint32, tag = "1")]
    Slot(u32),
    /// The group of one generation of a channel.
    #[prost(message, tag = "2")]
    Channel(ChannelName),
}

/// Identifies one generation of a channel.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChannelName {
    /// The channel ID.
    #[prost(bytes = "bytes", tag = "1")]
    pub id: Bytes,
    /// The channel type (wire-protocol 6.4).
    #[prost(uint32, tag = "2")]
    pub kind: u32,
    /// The generation, which increases when a deleted channel is recreated.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
}

/// A message between two replicas of a Raft group (cluster-and-raft 4.6).
///
/// Replication is pull-based: `Fetch` and `Items` replace Raft's `AppendEntries`.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum GroupMessage {
    /// Carries log items from the leader to a follower.
    #[prost(message, tag = "5")]
    Items(Items),
    /// Reports a follower's position and requests the items that follow it.
    #[prost(message, tag = "6")]
    Fetch(Fetch),
    /// Asserts the sender's leadership.
    #[prost(message, tag = "7")]
    Heartbeat(Heartbeat),
    /// Announces that the sender leads a new epoch.
    #[prost(message, tag = "8")]
    BeginEpoch(BeginEpoch),
    /// Asks whether the recipient would vote for the sender.
    #[prost(message, tag = "9")]
    PreVoteReq(PreVoteReq),
    /// The response to `PreVoteReq`.
    #[prost(message, tag = "10")]
    PreVoteResp(PreVoteResp),
    /// Requests a vote.
    #[prost(message, tag = "11")]
    VoteReq(VoteReq),
    /// The response to `VoteReq`.
    #[prost(message, tag = "12")]
    VoteResp(VoteResp),
    /// Tells a follower to truncate its log.
    #[prost(message, tag = "13")]
    Diverged(Diverged),
    /// Tells a follower to install a snapshot.
    #[prost(message, tag = "14")]
    NeedSnapshot(NeedSnapshot),
    /// Requests a chunk of a snapshot.
    #[prost(message, tag = "15")]
    SnapshotFetch(SnapshotFetch),
    /// The response to `SnapshotFetch`.
    #[prost(message, tag = "16")]
    SnapshotChunk(SnapshotChunk),
    /// Rejects a request.
    #[prost(message, tag = "17")]
    Refuse(Refuse),
    /// Announces that the leader resigns.
    #[prost(message, tag = "18")]
    EndEpoch(EndEpoch),
    /// Tells the target of a leadership transfer to campaign immediately.
    #[prost(message, tag = "19")]
    TimeoutNow(TransferToken),
    /// Asks the leader for a read index.
    #[prost(message, tag = "20")]
    ReadReq(ReadReq),
    /// The response to `ReadReq`.
    #[prost(message, tag = "21")]
    ReadResp(ReadResp),
    /// Asks a channel's replica to reject messages from older epochs.
    #[prost(message, tag = "22")]
    Fence(Fence),
    /// The response to `Fence`.
    #[prost(message, tag = "23")]
    FenceResp(FenceResp),
    /// Tells a follower that the group is idle.
    #[prost(message, tag = "24")]
    Quiesce(Quiesce),
    /// The response to `Quiesce`.
    #[prost(message, tag = "25")]
    QuiesceAck(QuiesceAck),
    /// Wakes a replica that has stopped its timers after a `Quiesce`.
    #[prost(message, tag = "26")]
    Wake(Empty),
}

/// A message without fields. Later versions may add some.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Empty {}

/// Asks a channel's replica to persist [`GroupItem::epoch`] and to reject messages from older epochs from then on. The
/// slot leader sends it before it chooses a new channel leader.
pub type Fence = Empty;

/// Log items that the leader sends in response to a [`Fetch`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Items {
    /// The position that precedes `items`. The follower's log must end there.
    #[prost(message, required, tag = "1")]
    pub prev: Position,
    /// Entries and epoch markers in log order. May be empty.
    #[prost(message, required, tag = "2")]
    pub items: List<LogItem, LOG_ITEMS_MAX>,
    /// The leader's high watermark (commit index).
    #[prost(uint64, tag = "3")]
    pub hw: u64,
    /// The index of the last entry in the leader's log.
    #[prost(uint64, tag = "4")]
    pub leader_last_index: u64,
    /// The `seq` of the last [`Fetch`] that the leader received from this follower.
    #[prost(uint64, tag = "5")]
    pub fetch_seq: u64,
    /// The `distributed` watermark of a channel: the index up to which its messages were accepted for delivery by the
    /// slots of all recipients.
    #[prost(uint64, tag = "6")]
    pub distributed: u64,
}

/// A follower's request for log items, which also acknowledges entries and heartbeats.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Fetch {
    /// The sequence number of the fetch. A newer fetch supersedes an older one.
    #[prost(uint64, tag = "1")]
    pub seq: u64,
    /// The end of the follower's log, including items that are not durable yet.
    #[prost(message, required, tag = "2")]
    pub pos: Position,
    /// The end of the durable part of the follower's log.
    #[prost(message, required, tag = "3")]
    pub durable: Position,
    /// The follower's high watermark (commit index).
    #[prost(uint64, tag = "4")]
    pub hw: u64,
    /// The highest heartbeat sequence number that the follower has received in this epoch.
    #[prost(uint64, tag = "5")]
    pub heartbeat_seq: u64,
    /// Whether the leader must respond even if it has no items.
    #[prost(bool, tag = "6")]
    pub respond_now: bool,
    /// Whether the follower has lost entries that it had acknowledged. If so, it does not count toward a quorum.
    #[prost(bool, tag = "7")]
    pub corrupt: bool,
}

/// A leader's heartbeat, which the follower acknowledges with a [`Fetch`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Heartbeat {
    /// The sequence number, which increases with each heartbeat of this leader.
    #[prost(uint64, tag = "1")]
    pub seq: u64,
    /// The leader's high watermark (commit index).
    #[prost(uint64, tag = "2")]
    pub hw: u64,
}

/// Announces that the sender leads [`GroupItem::epoch`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BeginEpoch {
    /// The index of the last log entry at the time when the sender became leader. The epoch marker follows that entry.
    #[prost(uint64, tag = "1")]
    pub marker_index: u64,
    /// The leader's high watermark (commit index).
    #[prost(uint64, tag = "2")]
    pub hw: u64,
    /// The current assignment, or `None` if the group elects its own leader.
    #[prost(message, optional, tag = "3")]
    pub assignment: Option<Assignment>,
}

/// Asks whether the recipient would vote for the sender, without starting a new epoch.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PreVoteReq {
    /// The epoch in which the sender would campaign.
    #[prost(uint64, tag = "1")]
    pub next_epoch: u64,
    /// The end of the sender's log.
    #[prost(message, required, tag = "2")]
    pub pos: Position,
}

/// The response to a [`PreVoteReq`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PreVoteResp {
    /// The epoch from the request.
    #[prost(uint64, tag = "1")]
    pub next_epoch: u64,
    /// Whether the sender would vote for the candidate.
    #[prost(bool, tag = "2")]
    pub granted: bool,
    /// The leader that the sender knows of, if any.
    #[prost(message, optional, tag = "3")]
    pub leader: Option<Replica>,
}

/// Authorizes the target of a leadership transfer to campaign while the leader is still alive.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct TransferToken {
    /// The epoch of the leader that started the transfer.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// A random number that identifies the transfer.
    #[prost(fixed64, tag = "2")]
    pub nonce: u64,
}

/// Requests a vote in [`GroupItem::epoch`] (Raft's `RequestVote`).
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct VoteReq {
    /// The end of the candidate's log.
    #[prost(message, required, tag = "1")]
    pub pos: Position,
    /// The token of the leadership transfer that started this election, if any.
    #[prost(message, optional, tag = "2")]
    pub transfer: Option<TransferToken>,
}

/// The response to a [`VoteReq`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct VoteResp {
    /// Whether the sender voted for the candidate.
    #[prost(bool, tag = "1")]
    pub granted: bool,
}

/// The response to a [`Fetch`] whose position is not in the leader's log.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Diverged {
    /// The position from the fetch.
    #[prost(message, required, tag = "1")]
    pub req_pos: Position,
    /// The position to which the follower must truncate its log.
    #[prost(message, required, tag = "2")]
    pub keep: Position,
}

/// Tells a follower to install a snapshot, because the entries that it needs are compacted.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NeedSnapshot {
    /// The snapshot to download.
    #[prost(message, required, tag = "1")]
    pub snapshot: Snapshot,
}

/// Requests a chunk of a snapshot from the leader.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SnapshotFetch {
    /// The ID of the snapshot.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The byte offset of the requested chunk.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
}

/// The response to a [`SnapshotFetch`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SnapshotChunk {
    /// The ID of the snapshot.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The byte offset of the chunk in the snapshot.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    /// The data of the chunk.
    #[prost(bytes = "bytes", tag = "3")]
    pub bytes: Bytes,
    /// Whether this is the last chunk.
    #[prost(bool, tag = "4")]
    pub last: bool,
}

/// The rejection of a Raft request.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Refuse {
    /// The reason: 1 = not the leader, 2 = fenced (outdated epoch), 3 = busy, 4 = the requester was removed from the
    /// group, 5 = invalid or unsupported request.
    #[prost(uint32, tag = "1")]
    pub kind: u32,
    /// The leader that the sender knows of, if any.
    #[prost(message, optional, tag = "2")]
    pub leader: Option<Replica>,
}

/// Announces that the leader resigns.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EndEpoch {
    /// The other voters, starting with the one whose log is most up to date. If the group elects its own leader, the
    /// first voter campaigns immediately.
    #[prost(message, required, tag = "1")]
    pub successors: Replicas,
}

/// A follower's request for a read index.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReadReq {
    /// The follower's request ID.
    #[prost(uint64, tag = "1")]
    pub ctx: u64,
}

/// The response to a [`ReadReq`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReadResp {
    /// The ID from the request.
    #[prost(uint64, tag = "1")]
    pub ctx: u64,
    /// The index that must be applied before the read is served, or `None` if the read was rejected.
    #[prost(uint64, optional, tag = "2")]
    pub index: Option<u64>,
}

/// The response to a [`Fence`], sent once the new epoch is durable.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct FenceResp {
    /// The end of the durable part of the sender's log.
    #[prost(message, required, tag = "1")]
    pub durable: Position,
    /// The sender's high watermark (commit index).
    #[prost(uint64, tag = "2")]
    pub hw: u64,
    /// Whether the sender has lost entries that it had acknowledged. If so, it does not count toward the quorum.
    #[prost(bool, tag = "3")]
    pub corrupt: bool,
    /// The index up to which the channel's messages were distributed to their recipients, as far as the sender knows.
    #[prost(uint64, tag = "4")]
    pub distributed: u64,
}

/// Tells an up-to-date follower that the group is idle and that it can stop its timers.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Quiesce {
    /// The end of the leader's log. The follower's log must end there too.
    #[prost(message, required, tag = "1")]
    pub pos: Position,
    /// The leader's high watermark (commit index).
    #[prost(uint64, tag = "2")]
    pub hw: u64,
    /// The index up to which the channel's messages were distributed to their recipients.
    #[prost(uint64, tag = "3")]
    pub distributed: u64,
}

/// The response to a [`Quiesce`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct QuiesceAck {
    /// The position from the request.
    #[prost(message, required, tag = "1")]
    pub pos: Position,
}

/// Sends a channel's committed assignment from the slot leader to a replica of the channel.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Assign {
    /// The channel. Its generation equals that of `assignment`.
    #[prost(message, required, tag = "1")]
    pub channel: ChannelName,
    /// The committed leader and members of the channel.
    #[prost(message, required, tag = "2")]
    pub assignment: Assignment,
}

/// A request from the slot leader to a channel's leader to transfer the leadership.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Handover {
    /// The channel whose leadership is transferred.
    #[prost(message, required, tag = "1")]
    pub channel: ChannelName,
    /// The replica that should become the leader.
    #[prost(message, required, tag = "2")]
    pub target: Replica,
}

/// A status report from a channel's leader to the leader of the channel's slot.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Report {
    /// The channel that the report is about.
    #[prost(message, required, tag = "1")]
    pub channel: ChannelName,
    /// The channel's epoch that the report refers to.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The reported event, or `None` if its kind is unknown.
    #[prost(oneof = "ReportKind", tags = "3, 4, 5, 6, 7")]
    pub kind: Option<ReportKind>,
}

/// The content of a [`Report`].
#[derive(Clone, Copy, PartialEq, Eq, Oneof)]
pub enum ReportKind {
    /// The epoch marker is committed, so the leader is established.
    #[prost(message, tag = "3")]
    Ready(Empty),
    /// The epoch marker is committed under the joint configuration with this version, so the slot may end joint
    /// consensus for the channel.
    #[prost(uint64, tag = "4")]
    JointStable(u64),
    /// This learner has caught up and can be promoted to voter.
    #[prost(message, tag = "5")]
    CaughtUp(Replica),
    /// The leader has stepped down for a [`Handover`], and the target of the handover has the entire log on disk.
    #[prost(message, tag = "6")]
    HandoverReady(HandoverReady),
    /// The assigned leader cannot lead this epoch, so the slot must start a new epoch.
    #[prost(message, tag = "7")]
    NeedElect(Empty),
}

/// The details of [`ReportKind::HandoverReady`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HandoverReady {
    /// The final position of the log in the reported epoch.
    #[prost(message, required, tag = "1")]
    pub end: Position,
    /// The voter that should lead the next epoch.
    #[prost(message, required, tag = "2")]
    pub target: Replica,
}

/// A liveness report from one node to another.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Ping {
    /// The sender's wall clock in Unix milliseconds.
    #[prost(uint64, tag = "1")]
    pub clock_ms: u64,
    /// The sender's load. Other nodes currently ignore it.
    #[prost(uint32, tag = "2")]
    pub load: u32,
    /// A counter that increases as long as the sender's shards make progress.
    #[prost(uint64, tag = "3")]
    pub progress: u64,
}

/// A message of an anti-entropy scan. The scan covers the quiesced (idle) channels of one slot. The slot's leader
/// compares its own replicas of these channels with the replicas on another member of the slot.
///
/// Each channel is summarized by one row ([`AntiEntropyRow`]) and hashes to one bucket. The leader first requests the
/// checksum of each bucket. It then requests the rows of the buckets whose checksums differ from its own.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AntiEntropy {
    /// The slot whose channels are compared.
    #[prost(uint32, tag = "1")]
    pub slot: u32,
    /// The ID of the scan, chosen by the requester.
    #[prost(uint64, tag = "2")]
    pub scan: u64,
    /// The request or response, or `None` if its kind is unknown.
    #[prost(oneof = "AntiEntropyKind", tags = "3, 4, 5, 6")]
    pub kind: Option<AntiEntropyKind>,
}

/// The content of an [`AntiEntropy`] message.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum AntiEntropyKind {
    /// Requests the checksums of all buckets.
    #[prost(message, tag = "3")]
    GetSums(Empty),
    /// The response to `GetSums`: the checksums of the non-empty buckets, in ascending bucket order.
    #[prost(message, tag = "4")]
    Sums(List<AntiEntropySum, ANTI_ENTROPY_BUCKETS_MAX>),
    /// Requests one page of the rows in some buckets.
    #[prost(message, tag = "5")]
    GetRows(AntiEntropyGetRows),
    /// The response to `GetRows`.
    #[prost(message, tag = "6")]
    Rows(AntiEntropyRows),
}

/// The checksum of a non-empty bucket.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct AntiEntropySum {
    /// The index of the bucket.
    #[prost(uint32, tag = "1")]
    pub bucket: u32,
    /// The checksum over the channels in the bucket.
    #[prost(fixed64, tag = "2")]
    pub sum: u64,
}

/// Requests one page of the rows in some buckets.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AntiEntropyGetRows {
    /// The requested buckets, as a bitmap of big-endian 64-bit words. The lowest bit of the first word is bucket 0.
    #[prost(bytes = "bytes", tag = "1")]
    pub buckets: Bytes,
    /// The channel after which the page starts, or `None` for the first page. The generation is ignored.
    #[prost(message, optional, tag = "2")]
    pub after: Option<ChannelName>,
}

/// One page of rows, in response to [`AntiEntropyGetRows`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AntiEntropyRows {
    /// One row per channel, in key order.
    #[prost(message, required, tag = "1")]
    pub rows: List<AntiEntropyRow, ANTI_ENTROPY_ROWS_MAX>,
    /// The last channel that the page covers, or `None` if this is the last page. The generation is ignored.
    #[prost(message, optional, tag = "2")]
    pub upto: Option<ChannelName>,
}

/// A summary of the sender's replica of one channel.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AntiEntropyRow {
    /// The channel and the generation of its log.
    #[prost(message, required, tag = "1")]
    pub channel: ChannelName,
    /// The replica's current epoch.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The position of the last log entry.
    #[prost(message, required, tag = "3")]
    pub end: Position,
    /// The replica's high watermark (commit index).
    #[prost(uint64, tag = "4")]
    pub hw: u64,
    /// The state of the replica: 1 = quiesced, 2 = dirty (its log is not known to be fully committed), 3 = active.
    #[prost(uint32, tag = "5")]
    pub state: u32,
}

impl Element for AntiEntropySum {}
impl Element for AntiEntropyRow {}
