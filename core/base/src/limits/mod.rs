//! Limits, timeouts and batch sizes of the sans-IO core.
//!
//! Each constant states what it bounds and, where relevant, what happens when the bound is reached (decisions A6). Some
//! constants are only defaults for `ShardConfig` or [`PageSizes`](crate::page_sizes::PageSizes). Compile-time
//! assertions at the end of this file check the relations between the constants.
//!
//! Many comments refer to the path of a message. A client's SEND arrives at the *owner*, the shard that holds the
//! socket. The owner forwards it to the *channel authority*, the shard that stores the channel's messages. That shard
//! sends a *push* (a batch of messages) to the *user authority* of each recipient, the shard that knows the recipient's
//! connections. The user authority passes the messages to the owners of these connections. A *transient* message takes
//! the same path but is not stored. A shard needs *credit* (flow control permission) to send a SEND or a push to
//! another shard. docs/reference/glossary.md defines the other general terms.

mod channels;
mod clocks;
mod cluster;
mod connections;
mod hooks;
mod requests;

pub use channels::*;
pub use clocks::*;
pub use cluster::*;
pub use connections::*;
pub use hooks::*;
pub use requests::*;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

const _: () = {
    use wukong_proto::peer::{FRAME_MAX, PACK_ROWS_MAX};
    assert!(LINK_ITEM_MAX + 64 * KIB <= LINK_BULK_WINDOW, "every item must fit in an empty window");
    assert!(LINK_FRAME_BYTES + LINK_ITEM_MAX + LINK_PACK_BYTES <= FRAME_MAX);
    assert!(LINK_FRAME_BYTES <= LINK_DATA_WINDOW && LINK_CONTROL_WINDOW >= 2 * LINK_PACK_BYTES);
    assert!(
        SHARD_LINK_FRAGMENT_BYTES + KIB <= FRAME_MAX
            && SHARD_LINK_ACK_DELAY.as_millis() * 10 <= SHARD_LINK_STALL_TIMEOUT.as_millis()
    );
    // A *pack* is a compressed batch of Raft heartbeats or fetches. A fetch takes at most 97 bytes in a pack. One frame
    // may carry both a full pack of heartbeats and a full pack of fetches.
    assert!(2 * (PACK_ROWS_MAX * (97 + 1) + KIB) <= LINK_PACK_BYTES);
    assert!(APPEND_BYTES_MAX + 256 * KIB <= LINK_ITEM_MAX);
    // Two values must each fit in one append batch: the row with a message's stream events, and a log entry with the
    // full content (snapshot) of all streams of a message.
    let names =
        (EVENT_LANES_MAX + 1) * (4 * EVENT_NAME_MAX + EVENT_ERROR_MAX + 64) + EVENT_IDS_MAX * (EVENT_NAME_MAX + 16);
    assert!(EVENT_SNAPSHOT_BYTES_MAX + names <= APPEND_BYTES_MAX);
    assert!(EVENT_SNAPSHOT_BYTES_MAX + EVENT_PAYLOAD_MAX + 64 * KIB <= wukong_proto::FRAME_BODY_MAX);
    assert!(CHANNEL_ID_MAX < LINK_CHANNEL_ID_MAX);
    assert!(ANTI_ENTROPY_BUCKETS == wukong_proto::peer::ANTI_ENTROPY_BUCKETS_MAX);
    assert!(ANTI_ENTROPY_RESPONSE_ROWS + ANTI_ENTROPY_PAGE as usize <= wukong_proto::peer::ANTI_ENTROPY_ROWS_MAX);
    assert!(2 * (ANTI_ENTROPY_PAGE as usize + wukong_proto::peer::ANTI_ENTROPY_ROWS_MAX) <= LOAD_KEYS_MAX);
};

const _: () = {
    // PKCS#7 padding adds 1 to 16 bytes, and base64 then turns every 3 bytes into 4.
    let ciphertext = 16 * (PAYLOAD_MAX / 16 + 1);
    assert!(4 * ciphertext.div_ceil(3) + RECV_OVERHEAD_MAX <= wukong_proto::FRAME_BODY_MAX);
    assert!(PAYLOAD_MAX < INBOUND_BYTES_MAX && INBOUND_BYTES_MAX < OUTBOUND_BYTES_MAX);
    // Output that is in flight when a connection starts lagging must fit: a catch-up page (a quarter of the threshold)
    // and one encoded message of maximum size.
    assert!(
        OUTBOUND_LAGGING_BYTES + OUTBOUND_LAGGING_BYTES / 4 + 3 * PAYLOAD_MAX / 2 + RECV_OVERHEAD_MAX
            < OUTBOUND_BYTES_MAX
    );
    assert!(PAYLOAD_MAX < APPEND_BYTES_MAX && APPEND_BYTES_MAX < UNCOMMITTED_BYTES_MAX);
    assert!(PAYLOAD_MAX + AUDIENCE_MAX * (UID_MAX + 2) + 4 * KIB < APPEND_BYTES_MAX);
    assert!(APPEND_ENTRIES_MAX >= CHANNEL_QUEUE_MAX);
    assert!(PENDING_ACKS_MAX < CHANNEL_QUEUE_MAX);
    // The table of IP addresses cannot evict an address that has unauthenticated connections, so all such addresses
    // must fit in the table.
    assert!(UNAUTHENTICATED_MAX < ADDRESSES_MAX);
    // A CONNECT with the longest token, device id and uid must fit. Its other fields take less than 80 bytes.
    assert!(TOKEN_MAX + DEVICE_ID_MAX + UID_MAX + 80 <= UNAUTHENTICATED_BYTES_MAX);
    assert!(IDLE_TIMEOUT.as_secs() >= 150, "the idle timeout must exceed the slowest client ping interval (120 s)");
    assert!(CALL_TIMEOUT.as_secs() >= SEND_TIMEOUT.as_secs());
    assert!(LOAD_KEYS_MAX >= READ_SET_MAX);
    assert!(3 * DELETE_PAGE <= READ_SET_MAX);
    // The lease margins must allow for a drift of 2% in each of the two clocks.
    assert!(LEASE_EXPIRY.as_millis() * 98 >= LEASE_DURATION.as_millis() * 102);
    assert!(
        LEASE_EXPIRY_AFTER_ELECTION.as_millis() * 98
            >= (LEASE_QUORUM_TIMEOUT.as_millis() + LEASE_DURATION.as_millis()) * 102
    );
    // The stored id of a person channel (a one-to-one chat) consists of two uids and an `@`.
    assert!(2 * UID_MAX < CHANNEL_ID_MAX);
};
