//! Limits for replication, leadership, anti-entropy, slots and the links between nodes.
//!
//! The comments use these terms:
//!
//! - A *slot* is a Raft group that holds the metadata of one partition of the users and channels. A *slot command* is
//!   an entry in its log. Each channel is a Raft group too.
//! - An *epoch* is a Raft term. A *fetch* is a follower's request for log entries.
//! - A *peer* is another node. A node is *linked* while the connection to it is up.
//! - A *shard message* is any message between shards that is not part of Raft.
//! - *Credit* is the amount that flow control still allows a sender to send.
//! - A *quiesced* channel is idle and has stopped its timers and Raft messages. The *head row* is the stored summary of
//!   a channel's log on one replica.

use super::{CHANNELS_MAX, KIB, MIB, PUSH_ENTRIES_MAX, SHARD_MSG_CREDIT};
use core::time::Duration;

// Appends, replication and leadership

/// Maximum number of entries in one append batch.
pub const APPEND_ENTRIES_MAX: usize = 1_024;
/// Maximum size in bytes of one append batch. A batch always has at least one entry.
pub const APPEND_BYTES_MAX: usize = MIB;
/// Estimated size in bytes of an entry without its payload. It is used for accounting before the entry is encoded.
pub const ENTRY_OVERHEAD: usize = 256;
/// Maximum number of bytes waiting for the disk, across all shards of a node.
///
/// Each shard gets an equal share. A shard that exceeds its share rejects writes; SENDs get `RateLimit`. Work that was
/// already accepted can still raise the total to twice this limit. The storage layer terminates the process at four
/// times this limit.
pub const WRITE_QUEUE_BYTES_MAX: usize = 256 * MIB;
/// Number of bytes that all shards together may write after disk space has run low. After that, they stop accepting
/// channel log entries from other nodes.
pub const LOW_SPACE_ENTRIES_BYTES: u64 = 32 * MIB as u64;
/// Fixed size in bytes that each write batch counts toward [`WRITE_QUEUE_BYTES_MAX`] in addition to its rows.
pub const WRITE_OVERHEAD: usize = KIB;
/// Maximum number of uncommitted bytes that a Raft group holds in memory. Above it, proposals are rejected.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 * MIB;
/// Number of bytes of committed entries that a slot leader caches for its followers. Older entries are read from disk.
pub const SLOT_TAIL_BYTES: usize = MIB;
/// Number of bytes of committed entries that a channel leader caches for its followers. Older entries are read from
/// disk.
pub const CHANNEL_TAIL_BYTES: usize = 64 * KIB;
/// Maximum number of epoch markers in the log of one Raft group. Each new leader adds one marker. A group with more
/// markers stops.
pub const EPOCH_MARKERS_MAX: u32 = 65_536;
/// Maximum total size in bytes of the epoch marker rows of one Raft group.
pub const EPOCH_MARKERS_BYTES_MAX: u32 = 4 * MIB as u32;
/// Maximum number of entries in one read of a channel log.
pub const LOG_PAGE: u32 = 1_024;
/// Maximum number of entries in one read of a slot log while the slot is loading.
pub const SLOT_LOG_PAGE: u32 = 1_000;
/// Maximum number of dirty channels (channels that may have unfinished work) that a new slot leader reads in one page.
pub const DIRTY_PAGE: u32 = 256;
/// Number of dirty channels that a cluster node activates per batch. A channel that a request needs is activated
/// immediately.
pub const DIRTY_ACTIVATION_BATCH: usize = 40;
/// Delay before each batch of [`DIRTY_ACTIVATION_BATCH`] channels. This gives 2,000 channels per second.
pub const DIRTY_ACTIVATION_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of entry bytes in one message to an unresponsive follower, that is, one whose retry backoff has
/// reached its maximum. At least one entry is sent.
pub const PROBE_BYTES: usize = 4 * KIB;
/// Maximum number of concurrent channel log reads per shard for lagging followers. Each read returns up to 1 MiB.
pub const LOG_READS_MAX: u32 = 16;
/// Number of channels that a shard notifies in one batch when a peer comes back up. The shard notifies only the
/// channels that it leads.
pub const PEER_UP_PAGE: u32 = 256;
/// Delay between two batches of [`PEER_UP_PAGE`] channels. This gives 12,800 channels per second.
pub const PEER_UP_PAGE_INTERVAL: Duration = Duration::from_millis(20);
/// Number of voters of a slot and of its channels, if the cluster has that many nodes.
pub const REPLICAS: usize = 3;
/// Maximum number of voters of the cluster slot, the Raft group that stores cluster-wide state. The other nodes are
/// learners.
pub const CLUSTER_VOTERS_MAX: usize = 5;
/// Delay between the election campaigns of two followers whose links to the leader broke. The followers start one after
/// the other, which avoids split votes.
pub const ELECTION_STAGGER: Duration = Duration::from_millis(50);
/// Delay from startup until the preferred leader of a slot starts an election. It is short enough that this node
/// campaigns before other nodes that started at the same time.
pub const PREFERRED_ELECTION_DELAY: Duration = Duration::from_millis(750);
/// Time without contact after which a follower is not eligible as the target of a slot transfer (a transfer of the
/// slot's leadership).
pub const SUCCESSOR_CONTACT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time for each drain phase of a slot transfer. To *drain* a slot is to finish its operations in flight and to
/// start no new ones. The three phases wait for API calls, for SENDs and for other requests to the leader.
pub const TRANSFER_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Time that the target of a slot transfer has to start serving after the slot was drained.
pub const TRANSFER_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which the progress of a slot transfer is checked.
pub const TRANSFER_TICK: Duration = Duration::from_millis(10);
/// Part of [`SHUTDOWN_GRACE`](super::SHUTDOWN_GRACE) that is used to transfer slots to other nodes while clients
/// stay connected.
pub const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which the preferred leader of a slot must be linked and caught up before the slot is *rebalanced*, that is,
/// transferred back to that node.
pub const BALANCE_DELAY: Duration = Duration::from_secs(5);
/// Interval of the rebalancing check while a slot is waiting to return to its preferred leader.
pub const BALANCE_TICK: Duration = Duration::from_millis(250);
/// Backoff after a failed slot transfer.
pub const BALANCE_BACKOFF: Duration = Duration::from_secs(30);
/// Maximum number of concurrent rebalancing transfers per shard.
pub const BALANCE_CONCURRENCY: usize = 2;
/// Maximum number of messages by which the target of a rebalancing transfer may lag in any active channel.
pub const BALANCE_LAG_MAX: u64 = 1_024;

// Anti-entropy and bootstrap

/// Interval between two anti-entropy scans (cluster-and-raft 4.19). A scan compares the quiesced channels of a slot
/// with another replica, to find channels whose logs differ.
pub const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(3_600);
/// Minimum delay before an anti-entropy scan after a process start, a new link or a leader change. The actual delay is
/// up to twice as long. It gives active channels time to quiesce again.
pub const ANTI_ENTROPY_INITIAL_DELAY: Duration = Duration::from_secs(30);
/// Maximum number of nodes with which a cluster can be bootstrapped.
pub const BOOTSTRAP_NODES_MAX: usize = 7;
/// Time without contact after which the node that bootstraps a cluster gives up on a joining node, so that another node
/// can join instead.
pub const BOOTSTRAP_NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of digests (hash buckets) per slot in an anti-entropy scan.
pub const ANTI_ENTROPY_BUCKETS: usize = 1_024;
/// Maximum number of head rows in one anti-entropy read.
pub const ANTI_ENTROPY_PAGE: u32 = 128;
/// Delay between two anti-entropy reads. This gives at most about 25,000 channels per second.
pub const ANTI_ENTROPY_PAGE_INTERVAL: Duration = Duration::from_millis(5);
/// Number of rows at which an anti-entropy response is full. A response can exceed it by one page.
pub const ANTI_ENTROPY_RESPONSE_ROWS: usize = 256;
/// Maximum number of anti-entropy requests queued at a replica. Further requests are dropped.
pub const ANTI_ENTROPY_REQUESTS_MAX: usize = 64;
/// Time to wait for an anti-entropy response. A replica that does not respond is skipped until the next scan.
pub const ANTI_ENTROPY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay added to an anti-entropy scan for each channel that it wakes for repair. This gives 500 channels per second.
pub const ANTI_ENTROPY_WAKE_INTERVAL: Duration = Duration::from_millis(2);

// Slots

/// Time without contact after which a slot leader considers a follower stalled, even if its link is open
/// (cluster-and-raft 4.20). The channels that this follower leads then get another leader.
pub const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of applied entries that a slot retains in its log (cluster-and-raft 4.15).
pub const SLOT_LOG_SUFFIX: u64 = 10_000;
/// Maximum size in bytes of one page when a starting slot reads its log or its dirty channels.
pub const SLOT_PAGE_BYTES: u32 = MIB as u32;
/// Maximum number of entries that a slot retains for lagging replicas. A replica that lags further needs a snapshot.
pub const SLOT_LOG_MAX: u64 = 50_000;
/// Multiplier of [`SLOT_LOG_MAX`] for a replica that was sent a snapshot and has not caught up yet.
pub const SNAPSHOT_CATCH_UP_FACTOR: u64 = 20;
/// Maximum size in bytes of a snapshot chunk. A chunk always has at least one row.
pub const SNAPSHOT_CHUNK_BYTES: usize = MIB / 2;
/// Maximum number of rows in a snapshot chunk.
pub const SNAPSHOT_CHUNK_ROWS: u32 = 4_096;
/// Maximum number of snapshots that a shard sends concurrently. Other followers wait.
pub const SNAPSHOTS_OUT_MAX: usize = 2;
/// Time without a chunk request after which an outgoing snapshot is abandoned, so that another follower can get one.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of bytes of preimages (old values of rows overwritten while a snapshot is being sent). Above it, the
/// snapshot is abandoned and the follower starts a new one.
pub const SNAPSHOT_PREIMAGE_BYTES_MAX: usize = 16 * MIB;
/// Maximum number of leadership confirmation rounds in flight per slot. Later reads are batched into the next round.
pub const CONFIRM_ROUNDS_MAX: usize = 4;
/// Maximum number of keys that one slot command may read.
pub const READ_SET_MAX: usize = 4_096;
/// Delay before a failed storage read is retried.
pub const READ_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of clean (already durable) rows in a slot's *overlay*, the in-memory cache of its rows.
pub const OVERLAY_ROWS_MAX: usize = 4_096;
/// Maximum size in bytes of a row that the overlay caches. A larger row stays in the overlay only while it is pinned
/// (in use) or dirty (not yet durable).
pub const OVERLAY_ROW_BYTES_MAX: usize = KIB;

// Links between nodes

/// Flow control window in bytes for Control frames to one shard of a peer (cluster-and-raft 4.21). Raft traffic has
/// three [link classes](crate::ids::LinkClass): Data (log entries), Bulk (snapshot chunks) and Control (everything
/// else).
///
/// The windows bound how much a slow peer has to buffer. Control traffic does not normally fill its window: idle groups
/// use about 100 bytes per heartbeat, and fencing 10,000 channels before a leader change uses 1 MiB.
pub const LINK_CONTROL_WINDOW: usize = 4 * MIB;
/// Flow control window in bytes for Data frames to one shard of a peer.
///
/// It holds two frames, so one can be in transit while the other is processed. This allows 800 MB/s at a round-trip
/// time of 10 ms.
pub const LINK_DATA_WINDOW: usize = 8 * MIB;
/// Flow control window in bytes for Bulk frames to one shard of a peer. Snapshots may be slow, so one item in flight
/// while the next is read is enough.
pub const LINK_BULK_WINDOW: usize = 2 * MIB;
/// Maximum estimated number of Control bytes waiting for credit. Above it, the link counts as broken and is reset.
///
/// The queue can hold one message from every channel of a shard. With a smaller queue, a burst from all channels would
/// reset the link and then overflow the queue of the new link too.
pub const LINK_CONTROL_QUEUE_MAX: usize = CHANNELS_MAX * 256;
/// Maximum estimated number of Data bytes waiting for credit. Above it, the oldest items (Raft messages) are dropped. A
/// leader has only one fetch response in flight per group and follower.
pub const LINK_DATA_QUEUE_MAX: usize = 16 * MIB;
/// Number of Data bytes waiting for credit at which Raft groups stop sending to that peer. They resume below half of
/// this value (cluster-and-raft 4.21).
pub const LINK_DATA_PAUSE_BYTES: usize = 4 * MIB;
/// Maximum estimated number of Bulk bytes waiting for credit. Above it, the oldest items are dropped.
pub const LINK_BULK_QUEUE_MAX: usize = 4 * MIB;
/// Frame size in bytes at which no more items are added to a frame.
pub const LINK_FRAME_BYTES: usize = 4 * MIB;
/// Maximum encoded size in bytes of one item (a message in a link frame). A larger item is dropped.
///
/// A fetch response (1 MiB, or one entry) fits with its header. A snapshot chunk must fit too.
pub const LINK_ITEM_MAX: usize = 3 * MIB / 2;
/// Control credit in bytes that is required to send the pending heartbeats and fetches, which are packed together. With
/// less credit, they wait.
pub const LINK_PACK_BYTES: usize = 256 * KIB;
/// Time without new credit, while items are waiting, after which a link counts as broken and is reset.
pub const LINK_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length in bytes of a channel id in a peer's message. A frame with a longer id is rejected.
pub const LINK_CHANNEL_ID_MAX: usize = 512;
/// Maximum number of unacknowledged bytes of shard messages from all shards of a node to all shards of a peer. Each
/// pair of shards gets an equal share.
pub const SHARD_LINK_WINDOW: usize = 16 * MIB;
/// Maximum number of bytes of shard messages in one frame. A larger batch is sent in fragments.
pub const SHARD_LINK_FRAGMENT_BYTES: usize = MIB;
/// Maximum number of bytes that a shard queues for one peer, per class of work (such as logins or SENDs). Each shard of
/// the peer gets an equal share. When the share of a target shard is full, no credit is available for that shard.
pub const SHARD_LINK_WORK_BYTES: usize = 16 * MIB;
/// Limit in bytes on the queue for a peer. It is checked only for a request to a slot leader and for the response. If
/// such a request or response would make the queue exceed the limit, it is rejected.
pub const SHARD_LINK_REQUEST_BYTES: usize = 112 * MIB;
/// Size in bytes up to which a request or response is exempt from [`SHARD_LINK_REQUEST_BYTES`]. A small response may
/// report the outcome of a write, which must not be lost.
pub const SHARD_MSG_SMALL_BYTES: usize = KIB;
/// Maximum number of bytes of all shard messages that a shard queues for a peer. The same limit applies to a peer's
/// fragments that wait for reassembly. Above it, the link is reset.
pub const SHARD_LINK_QUEUE_MAX: usize = 256 * MIB;
/// Time without an acknowledgment of sent shard messages after which the link is reset.
pub const SHARD_LINK_STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time that an acknowledgment waits to be piggybacked on an outgoing shard message.
pub const SHARD_LINK_ACK_DELAY: Duration = Duration::from_millis(200);
/// Maximum time that credit for a remote shard waits to be piggybacked on an outgoing shard message.
pub const SHARD_LINK_CREDIT_DELAY: Duration = Duration::from_millis(20);
/// Time for which a peer process still counts as running after its link was reset on purpose. Such a link is expected
/// to reopen within this time.
pub const LINK_RESET_GRACE: Duration = Duration::from_secs(1);
/// Number of preceding deliveries that the encoder of a batch of shard messages searches for the same chat message. If
/// the encoder finds one, it writes a reference instead of encoding the chat message again.
pub const SHARD_LINK_DEDUP_WINDOW: usize = 4 * PUSH_ENTRIES_MAX;
/// Maximum nesting depth of enums in a shard message from a peer. A deeper message resets the link.
pub const SHARD_MSG_DEPTH_MAX: usize = 32;
/// Maximum length in bytes of a uid or other name in a shard message from a peer, if the name becomes part of a row. A
/// longer name resets the link. Clients and the HTTP API are limited to far less.
pub const SHARD_MSG_NAME_MAX: usize = 4 * KIB;
/// Maximum credit that one shard message from a peer may return. A larger amount resets the link.
pub const SHARD_MSG_CREDIT_RETURN_MAX: usize = 128 * SHARD_MSG_CREDIT;
