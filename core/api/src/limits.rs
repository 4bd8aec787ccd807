//! Limits of API requests and shard messages. This module also re-exports the shared limits of `wukong-base`.

pub use wukong_base::limits::*;

// Requests in flight

/// Default number of *credits* for one target shard, that is, the number of work messages that may be in flight to it.
/// A work message carries a login or a chat message to its next processing stage. Without credit, new work waits at its
/// producer.
pub const SHARD_MSG_CREDIT: usize = 8_192;

// Message events and streams

/// Maximum length in bytes of the id, type or key of a message event. A longer one is rejected as `Invalid`.
pub const EVENT_NAME_MAX: usize = 255;
/// Maximum size in bytes of an event's JSON payload. A larger one is rejected as `Invalid`.
pub const EVENT_PAYLOAD_MAX: usize = 256 * KIB;
/// Maximum length in bytes of an event's error text. A longer one is rejected as `Invalid`.
pub const EVENT_ERROR_MAX: usize = KIB;

// API calls

/// Maximum number of messages in one sync response.
pub const SYNC_MESSAGES_MAX: i64 = 10_000;
/// Maximum number of placeholders in one sync response. They do not count toward the limit on messages, so one request
/// can fill the gap that a restore with the default skip leaves.
pub const PLACEHOLDERS_MAX: usize = 2_000;
/// Number of messages in a sync response if the caller gives no limit.
pub const SYNC_MESSAGES_DEFAULT: i64 = 100;
/// Byte budget for all messages in a conversation list.
///
/// Each conversation gets an equal share for its older messages. Its newest message is always included.
pub const CONVERSATION_BYTES_MAX: usize = CONVERSATION_NEWEST_BYTES / 2;
/// Maximum total size in bytes of the newest messages in a conversation list, counting one message per conversation.
///
/// Above it, the largest messages are omitted.
pub const CONVERSATION_NEWEST_BYTES: usize = 64 * MIB;
/// Maximum number of a user's channels that one search covers. Further channels are not searched.
pub const READABLE_CHANNELS_MAX: usize = 100_000;
/// Maximum number of conversations of a user for whom a *small* conversation sync succeeds.
pub const SMALL_SYNC_CONVERSATIONS_MAX: usize = 128;
/// Maximum total size in bytes of the messages in the response to a small conversation sync.
pub const SMALL_SYNC_BYTES_MAX: usize = 2 * MIB;
/// Maximum number of uids in one change to a channel's member, allow or deny list. A larger call is rejected; the
/// caller can split it into several calls.
pub const LIST_CHANGE_MAX: usize = 100_000;
/// Maximum number of uids in one page of a list that an API call reads.
pub const LIST_PAGE_MAX: u32 = 10_000;
/// Maximum number of system accounts. A call that adds more is rejected as `Invalid`.
pub const SYSTEM_UIDS_MAX: usize = 10_000;
/// Maximum number of uids in one online status query.
pub const ONLINE_UIDS_MAX: usize = 10_000;
/// Maximum number of messages that one lookup call may name.
pub const FIND_MESSAGES_MAX: usize = 1_000;
/// Maximum number of users in the *audience* of one message: the members who may see it, if the sender restricts the
/// message. A larger audience is rejected as `Invalid`. Each user takes one row in the audience index.
pub const AUDIENCE_MAX: usize = 1_000;
/// Maximum number of recipients of one batch send.
pub const SEND_BATCH_MAX: usize = 1_000;
/// Maximum number of messages in one import call. This is half of `CHANNEL_QUEUE_MAX`.
pub const IMPORT_MESSAGES_MAX: usize = 500;
/// Maximum total size in bytes of the payloads in one import call.
pub const IMPORT_BYTES_MAX: usize = 4 * MIB;
/// Maximum number of entries in the `last_msg_seqs` of a conversation sync.
pub const LAST_SEQS_MAX: usize = 100_000;
/// Maximum number of conversations in one response. If the user has more, the most recent ones are returned.
pub const CONVERSATIONS_MAX: u32 = 10_000;
/// Byte budget for the concurrent reads of one API call, assuming that no read is larger than the largest so far.
pub const CALL_READS_BYTES: usize = 16 * MIB;

// Deletion

/// Maximum number of channels in one request for the states of their logs.
pub const LOG_STATES_MAX: usize = 256;

// Channel lifecycle

/// Maximum number of channels in memory per shard, even if `ShardConfig::channel_bytes_max` allows more.
pub const CHANNELS_MAX: usize = 200_000;

// Links between nodes

/// Number of Data bytes waiting for credit at which Raft groups stop sending to that peer. They resume below half of
/// this value (cluster-and-raft 4.21).
pub const LINK_DATA_PAUSE_BYTES: usize = 4 * MIB;
/// Number of unacknowledged channel appends that a follower remembers per link. An older append is acknowledged by a
/// message of its own (cluster-and-raft 4.20).
pub const LINK_ACK_WINDOW: usize = 4096;
/// Maximum length in bytes of a channel id in a peer's message. A frame with a longer id is rejected.
pub const LINK_CHANNEL_ID_MAX: usize = 512;
/// Maximum number of bytes of shard messages in one frame. A larger batch is sent in fragments.
pub const SHARD_LINK_FRAGMENT_BYTES: usize = MIB;
/// Maximum length in bytes of a uid or other name in a shard message from a peer, if the name becomes part of a row. A
/// longer name resets the link. Clients and the HTTP API are limited to far less.
pub const SHARD_MSG_NAME_MAX: usize = 4 * KIB;
/// Approximate size in bytes at which a [`crate::shard_msg::MsgRun`] takes no more items.
pub const MSG_RUN_BYTES: usize = 64 * KIB;
/// Maximum number of items in a [`crate::shard_msg::MsgRun`]. A longer run from a peer resets the link.
pub const MSG_RUN_ITEMS_MAX: usize = 1_024;
/// Maximum credit that one shard message from a peer may return. A larger amount resets the link.
pub const SHARD_MSG_CREDIT_RETURN_MAX: usize = 128 * SHARD_MSG_CREDIT;

const _: () = {
    assert!(EVENT_SNAPSHOT_BYTES_MAX + EVENT_PAYLOAD_MAX + 64 * KIB <= wukong_proto::FRAME_BODY_MAX);
    assert!(CHANNEL_ID_MAX < LINK_CHANNEL_ID_MAX);
    assert!(PAYLOAD_MAX + AUDIENCE_MAX * (UID_MAX + 2) + 4 * KIB < APPEND_BYTES_MAX);
};

/// The value of `ShardConfig::store_check_wait` in a server. It exceeds the connect timeout plus the longest backoff
/// between two attempts to dial a node, so every node that is running and reachable takes part in the check.
pub const STORE_CHECK_WAIT: core::time::Duration = core::time::Duration::from_secs(5);
