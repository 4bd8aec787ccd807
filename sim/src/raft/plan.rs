//! The plan of a Raft simulator run: the cluster size, the workload, and the faults to inject.
//!
//! A plan is plain data, so it can be saved, edited, and shrunk to a smaller plan that still fails. Each fault is an
//! [`Episode`] with a start time and a duration. A run has a *fault phase*, which contains all episodes, and then a
//! fault-free *recovery phase*.
//!
//! The cluster has one Raft group for the slot and one for each channel. Nodes are numbered from 0. Channels are
//! numbered from 1, because group 0 is the slot.

use super::NodeNo;

/// A fault to inject, or an action of the simulated operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Blocks both directions between two nodes.
    Partition(NodeNo, NodeNo),
    /// Blocks messages from the first node to the second.
    OneWay(NodeNo, NodeNo),
    /// Partitions a node from all other nodes.
    Isolate(NodeNo),
    /// Partitions the nodes with an index below this value from the rest.
    Split(NodeNo),
    /// Delays the messages between two nodes until the episode ends.
    Stall(NodeNo, NodeNo),
    /// Resets all connections of a node, which drops the messages in flight. The connections are reestablished
    /// immediately.
    Reset(NodeNo),
    /// Multiplies the network latency by this factor. The resulting typical latency is limited to 300 ms.
    SlowNet(u64),
    /// Loses, duplicates and reorders messages. The value is the loss probability, per mille. The duplication
    /// probability is half of that value.
    LossyNet(u32),
    /// Delivers messages or their duplicates up to three seconds late. The value is the probability for heartbeats,
    /// fetches and items, per mille. Half of the other messages are affected, because they are rare.
    LateMessages(u32),
    /// Crashes a node. It restarts when the episode ends.
    Crash(NodeNo),
    /// Crashes all nodes at the same time.
    CrashAll,
    /// Suspends the process of a node until the episode ends. Its clock keeps running.
    Pause(NodeNo),
    /// Adds this many milliseconds to each disk sync of a node.
    SlowDisk(NodeNo, u64),
    /// Makes the next disk sync of a node fail, unless the episode ends first.
    FailSync(NodeNo),
    /// Makes the log reads of a node fail with this probability (per mille). The node also fails to store some of the
    /// snapshots that it receives.
    ReadFaults(NodeNo, u32),
    /// Crashes a node and erases its disk. The node restarts with a new, empty store when the episode ends.
    Wipe(NodeNo),
    /// Crashes a node and corrupts one durable log entry. The node restarts when the episode ends.
    Corrupt(NodeNo),
    /// Transfers the slot leadership to this node.
    Transfer(NodeNo),
    /// Changes the slot's voters to a set of the same size that excludes this node.
    SlotVotersWithout(NodeNo),
    /// Changes the slot's voters to the nodes whose bits are set in this mask. Node 0 is the lowest bit.
    SlotVoters(u64),
    /// Makes a node drop its channels from memory, at once and then at random times. The channels need not be idle.
    Evict(NodeNo),
    /// Makes a node discard the Raft messages from and for its channels. The slot is not affected, so the node can
    /// become the leader although it lacks entries of the channels.
    BlockChannels(NodeNo),
    /// Makes a node give up its leaderships, as it does before a shutdown. It does not campaign during the episode.
    StepDown(NodeNo),
    /// Deletes this channel. The simulated operator then creates it again with a new generation.
    Recreate(usize),
    /// Makes a random subset of the nodes compact the slot's log.
    Compact,
    /// Makes each node that believes that it leads the slot propose up to 12 entries to every group.
    Burst,
    /// Pauses all clients, so that the channels become idle and quiesce (stop their timers).
    Idle,
}

/// A fault with its start time and duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Episode {
    /// Start time, in milliseconds of simulated time.
    pub at_ms: u64,
    /// Duration, in milliseconds. An episode never lasts beyond the fault phase.
    pub duration_ms: u64,
    /// The fault to inject.
    pub kind: FaultKind,
    /// One of [`TRIGGERS`]. If set, the fault starts only when the next message of this kind has been handled. Node 0
    /// in `kind` then means the sender of that message, and node 1 its receiver.
    pub trigger: Option<&'static str>,
}

/// The kinds of messages for which an episode can wait. The sender of a `Heartbeat` is the slot's leader.
pub const TRIGGERS: [&str; 14] = [
    "PreVoteResp",
    "VoteReq",
    "VoteResp",
    "BeginEpoch",
    "Heartbeat",
    "Items",
    "Fetch",
    "Diverged",
    "TimeoutNow",
    "NeedSnapshot",
    "SnapshotChunk",
    "ProbeResp",
    "LogItems",
    "Quiesce",
];

/// The complete description of a run. The same plan always produces the same run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The seed of all random streams.
    pub seed: u64,
    /// Number of nodes, including those that are not voters at the start.
    pub nodes: usize,
    /// Number of voters at the start. Nodes `0..voters` are the initial voters.
    pub voters: usize,
    /// Number of channel groups, in addition to the slot group.
    pub channels: usize,
    /// Number of clients.
    pub clients: usize,
    /// Typical time between two operations of a client, in milliseconds.
    pub think_ms: u64,
    /// Probability that an operation is a read, per mille.
    pub read_share: u32,
    /// Whether the clients also use the slot during the fault phase. Otherwise they use only the channels.
    pub has_slot_load: bool,
    /// Whether replicas receive `PeerDown` at the start of a `Crash`, `Isolate` or `Reset` fault.
    pub notify_peer_down: bool,
    /// Maximum number of entries in one proposal.
    pub batch: u64,
    /// Approximate maximum number of proposals that a client sends without waiting for a result. 1 disables pipelining.
    pub pipeline: u64,
    /// Typical one-way message latency, in microseconds.
    pub latency_us: u64,
    /// Typical duration of a disk sync, in microseconds.
    pub sync_us: u64,
    /// Typical duration of a log read or a snapshot operation, in microseconds. With 0, these operations and the
    /// distribution of committed entries complete before any other event.
    pub io_us: u64,
    /// Maximum clock drift of a node in either direction, in parts per million.
    pub drift_ppm: u64,
    /// Idle time after which a channel quiesces, in milliseconds.
    pub quiesce_after_ms: u64,
    /// The replicas' `Bounds::fetch_bytes`. An entry has 40 bytes.
    pub fetch_bytes: usize,
    /// The replicas' `Bounds::tail_bytes`.
    pub tail_bytes: usize,
    /// The replicas' `Bounds::unsynced_bytes`.
    pub unsynced_bytes: usize,
    /// Duration of the fault phase, in milliseconds. The recovery phase follows it.
    pub duration_ms: u64,
    /// The faults to inject.
    pub episodes: Vec<Episode>,
}

impl Default for Plan {
    /// Returns a plan with three voters, one channel, a light load and no faults.
    fn default() -> Self {
        Self {
            seed: 0,
            nodes: 3,
            voters: 3,
            channels: 1,
            clients: 4,
            think_ms: 30,
            read_share: 100,
            has_slot_load: true,
            notify_peer_down: false,
            batch: 1,
            pipeline: 1,
            latency_us: 500,
            sync_us: 1_000,
            io_us: 0,
            drift_ppm: 0,
            quiesce_after_ms: 1_000,
            fetch_bytes: 2_000,
            tail_bytes: 4_000,
            unsynced_bytes: 6_000,
            duration_ms: 0,
            episodes: Vec::new(),
        }
    }
}
