//! Limits of the links between nodes.

pub(crate) use wukong_api::limits::*;

use core::time::Duration;

/// Flow control window in bytes for Control frames to one shard of a peer (cluster-and-raft 4.21). Raft traffic has
/// three [link classes](wukong_api::ids::LinkClass): Data (log entries), Bulk (snapshot chunks and bulk sync) and
/// Control (everything else).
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
/// A leader remembers this many times more unacknowledged records than its follower, to cover the records in transit.
pub const LINK_SENT_RECORDS_FACTOR: usize = 8;
/// Average number of comparisons per received record that a follower may spend on matching fetches to records.
pub const LINK_ACK_SEARCH: usize = 16;
/// Time without new credit, while items are waiting, after which a link counts as broken and is reset.
pub const LINK_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of unacknowledged bytes of shard messages from all shards of a node to all shards of a peer. Each
/// pair of shards gets an equal share.
pub const SHARD_LINK_WINDOW: usize = 16 * MIB;
/// Encoded size in bytes above which a response uses the link class `LargeResponse`, so that it does not delay other
/// shard messages.
pub const LARGE_RESPONSE_BYTES: usize = 64 * KIB;
/// Like [`SHARD_LINK_WINDOW`], for large responses. The window is small, so that these responses do not fill the
/// buffers of a slow network, which all connections of the link share.
pub const LARGE_RESPONSE_WINDOW: usize = 2 * MIB;
/// Minimum share of [`LARGE_RESPONSE_WINDOW`] for each pair of shards.
pub const LARGE_RESPONSE_WINDOW_MIN: usize = 128 * KIB;
/// Maximum number of bytes that a shard queues for one peer, per class of work (such as logins or SENDs). Each shard of
/// the peer gets an equal share. When the share of a target shard is full, no credit is available for that shard.
pub const SHARD_LINK_WORK_BYTES: usize = 16 * MIB;
/// Number of bytes by which pushes that have already waited for credit may exceed [`SHARD_LINK_WORK_BYTES`].
pub const SHARD_LINK_OVERDRAFT_BYTES: usize = 8 * MIB;
/// Limit in bytes on the queue for a peer. It is checked only for a request to a slot leader and for the response. If
/// such a request or response would make the queue exceed the limit, it is rejected.
pub const SHARD_LINK_REQUEST_BYTES: usize = 112 * MIB;
/// Size in bytes up to which a request or response is exempt from [`SHARD_LINK_REQUEST_BYTES`]. A small response may
/// report the outcome of a write, which must not be lost.
pub const SHARD_MSG_SMALL_BYTES: usize = KIB;
/// Maximum number of bytes of all shard messages that a shard queues for a peer. The same limit applies to a peer's
/// fragments that wait for reassembly. Above it, the link is reset.
pub const SHARD_LINK_QUEUE_MAX: usize = 256 * MIB;
/// Time without an acknowledgment of sent shard messages after which the link is reset. Large responses have
/// [`LINK_STALL_TIMEOUT`] instead.
pub const SHARD_LINK_STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time that an acknowledgment waits to be piggybacked on an outgoing shard message.
pub const SHARD_LINK_ACK_DELAY: Duration = Duration::from_millis(200);
/// Number of preceding deliveries that the encoder of a batch of shard messages searches for the same chat message. If
/// the encoder finds one, it writes a reference instead of encoding the chat message again.
pub const SHARD_LINK_DEDUP_WINDOW: usize = 4 * PUSH_ENTRIES_MAX;
/// Maximum nesting depth of enums in a shard message from a peer. A deeper message resets the link.
pub const SHARD_MSG_DEPTH_MAX: usize = 32;

const _: () = {
    assert!(LINK_ITEM_MAX + 64 * KIB <= LINK_BULK_WINDOW, "every item must fit in an empty window");
    assert!(LINK_FRAME_BYTES + LINK_ITEM_MAX + LINK_PACK_BYTES <= wukong_proto::peer::FRAME_MAX);
    assert!(LINK_FRAME_BYTES <= LINK_DATA_WINDOW && LINK_CONTROL_WINDOW >= 2 * LINK_PACK_BYTES);
    assert!(
        SHARD_LINK_FRAGMENT_BYTES + KIB <= wukong_proto::peer::FRAME_MAX
            && SHARD_LINK_ACK_DELAY.as_millis() * 10 <= SHARD_LINK_STALL_TIMEOUT.as_millis()
    );
    // A *pack* is a compressed batch of Raft heartbeats or fetches. A fetch takes at most 97 bytes in a pack. One frame
    // may carry both a full pack of heartbeats and a full pack of fetches.
    assert!(2 * (wukong_proto::peer::PACK_ROWS_MAX * (97 + 1) + KIB) <= LINK_PACK_BYTES);
    assert!(SYNC_CHUNK_BYTES <= APPEND_BYTES_MAX);
    assert!(APPEND_BYTES_MAX + 256 * KIB <= LINK_ITEM_MAX);
};
