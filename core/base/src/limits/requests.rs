//! Limits for requests in flight, message events and API calls.
//!
//! The comments use these terms:
//!
//! - The *owner* of a connection is the shard that holds its socket.
//! - A *slot* is a Raft group that holds one partition of the users and channels. A *slot command* is an entry in its
//!   log. Any other *command* is a message for the client application (`sync_once`).
//! - A *message event* updates a message that was already sent, for example with the next part of an AI reply. A *lane*
//!   is one stream of such events. Its *snapshot* is its full content, and a *delta* is an event that appends to it.
//! - A *sync* is an API call that returns a page of messages. A *lookup* returns messages by seq, id or
//!   `client_msg_no`.
//! - A *membership row* records in a user's slot that the user belongs to a channel. The *outbox* of a slot stores
//!   member list changes until their membership rows are written.

use super::{KIB, MIB, UID_MAX};
use core::time::Duration;

// Requests in flight

/// Time within which the owner must send the SENDACK for a SEND. After it, the SEND gets SENDACK `SystemError`.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of payload bytes of SENDs without a SENDACK per connection. At the limit, reading pauses.
pub const PENDING_ACK_BYTES_MAX: usize = 4 * MIB;
/// Maximum number of SENDs without a SENDACK per connection. At the limit, reading pauses.
pub const PENDING_ACKS_MAX: usize = 512;
/// Timeout of an API call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of API calls in flight per shard. Further calls are rejected with `Busy`.
pub const CALLS_MAX: usize = 4_096;
/// Timeout of a *leader request* (a shard's request to a slot leader), including all attempts. A forwarded API call is
/// such a request.
pub const LEADER_REQUEST_TIMEOUT: Duration = CALL_TIMEOUT;
/// Maximum number of leader requests per shard, counted separately for outbound and inbound requests. Further requests
/// are rejected with `Busy`.
pub const LEADER_REQUESTS_MAX: usize = 131_072;
/// Maximum number of leader requests in flight per request queue. The requester has one queue for each slot and class
/// of request. Further requests wait in their queue.
pub const LEADER_REQUESTS_IN_FLIGHT_MAX: usize = 1_024;
/// Maximum number of redirects that a leader request follows. After one more, it fails with `Busy`.
pub const LEADER_REDIRECTS_MAX: u32 = 2;
/// Time to wait for a former leader to report the outcome of in-flight writes, if the link to that leader is still up.
/// Later writes wait during this time, so that the order of writes is preserved.
pub const LEADER_REQUEST_GRACE: Duration = Duration::from_millis(250);
/// Maximum number of loads (storage read batches) in flight per shard. Further loads wait in the core.
pub const LOADS_MAX: usize = 256;
/// Maximum number of keys in one load.
pub const LOAD_KEYS_MAX: usize = 4_096;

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
/// Maximum total size in bytes of the lane snapshots of one message, stored or in memory. An event that would exceed it
/// is rejected.
pub const EVENT_SNAPSHOT_BYTES_MAX: usize = 512 * KIB;
/// Maximum number of lanes per message, not counting the lane of the event that finishes the message. An event that
/// would open another lane is rejected.
pub const EVENT_LANES_MAX: usize = 64;
/// Number of recent event ids per message that are retained to detect duplicates (semantics 7.4.3).
pub const EVENT_IDS_MAX: usize = 256;
/// Number of recent delta ids per lane that are retained to detect duplicates.
pub const DELTA_IDS_MAX: usize = 64;
/// Maximum number of messages per shard with stream text in memory. A delta that would start another stream is rejected
/// (semantics 7.3.2).
pub const STREAMS_MAX: usize = 50_000;
/// Maximum number of bytes of stream text in memory per shard. Above it, deltas are rejected.
pub const STREAM_BYTES_MAX: usize = 64 * MIB;
/// Time without an event after which stream text is saved to the slot and removed from memory.
pub const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval between two scans for idle streams.
pub const STREAM_SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// Time that an event waits for its message to be stored. The event is then rejected with `MessageNotFound`.
pub const STREAM_MESSAGE_WAIT: Duration = Duration::from_millis(200);
/// Delay before the lookup of an event's message is repeated, or a rejected attempt to save stream text.
pub const STREAM_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of events queued behind an event of the same message that is being stored. Further events are
/// rejected with `Busy`.
pub const STREAM_QUEUE_MAX: usize = 256;
/// Maximum number of messages whose event rows a sync reads in one page.
pub const EVENT_ROWS_PAGE: usize = 64;
/// Number of rows that `/message/eventsync` returns if the caller gives no limit.
pub const EVENTS_DEFAULT: u32 = 200;
/// Maximum number of rows that `/message/eventsync` returns.
pub const EVENTS_MAX: u32 = 2_000;

// API calls

/// Maximum number of messages in one sync response.
pub const SYNC_MESSAGES_MAX: i64 = 10_000;
/// Maximum number of placeholders in one sync response. They do not count toward the limit on messages, so one request
/// can fill the gap that a restore with the default skip leaves.
pub const PLACEHOLDERS_MAX: usize = 2_000;
/// Number of messages in a sync response if the caller gives no limit.
pub const SYNC_MESSAGES_DEFAULT: i64 = 100;
/// Maximum size in bytes of one sync response. At the limit, the page ends early with `more` = 1.
pub const SYNC_BYTES_MAX: u32 = 16 * 1024 * 1024;
/// Maximum number of messages that a lookup call reads in one page. Further pages are read until the response is full.
pub const FIND_PAGE: usize = 32;
/// Size in bytes of the pages in which a read skips expired messages.
pub const SCAN_PAGE_BYTES: u32 = MIB as u32;
/// Maximum number of messages per conversation in one response.
pub const CONVERSATION_MESSAGES_MAX: i64 = 1_000;
/// Byte budget for all messages in a conversation list.
///
/// Each conversation gets an equal share for its older messages. Its newest message is always included.
pub const CONVERSATION_BYTES_MAX: usize = 32 * MIB;
/// Maximum total size in bytes of the newest messages in a conversation list, counting one message per conversation.
///
/// Above it, only the most recent conversations are returned. A call that uses paging or names its conversations
/// explicitly is rejected instead.
pub const CONVERSATION_NEWEST_BYTES: usize = 64 * MIB;
/// Maximum number of uids in one change to a channel's member, allow or deny list. A larger call is rejected; the
/// caller can split it into several calls.
pub const LIST_CHANGE_MAX: usize = 100_000;
/// Maximum number of uids in one slot command.
pub const COMMAND_UIDS_MAX: usize = 1_000;
/// Maximum number of outbox entries per shard whose membership rows are being written. The other entries wait on disk.
pub const OUTBOX_IN_FLIGHT_MAX: usize = 64;
/// Maximum number of outbox entries that a new slot leader reads in one page.
pub const OUTBOX_PAGE: u32 = 256;
/// Maximum size in bytes of one page of outbox entries, or of one page of rows of a replaced or deleted member, allow
/// or deny list.
pub const OUTBOX_PAGE_BYTES: u32 = 8 * MIB as u32;
/// Maximum delay before the outbox retries a write of membership rows that the target slot rejected.
pub const OUTBOX_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of rows of a replaced or deleted member, allow or deny list that are removed in one step. Other reads
/// and writes run between the steps.
pub const SWEEP_ROWS: u32 = 256;
/// Maximum time that an API call waits for membership rows to be written. The rows are still written after the call has
/// returned.
pub const OUTBOX_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of uids in one page of a list that an API call reads.
pub const LIST_PAGE_MAX: u32 = 10_000;
/// Maximum number of a user's channels that one search covers.
pub const READABLE_CHANNELS_MAX: usize = 100_000;
/// Maximum number of system accounts. A call that adds more is rejected as `Invalid`.
pub const SYSTEM_UIDS_MAX: usize = 10_000;
/// Maximum number of uids in one online status query.
pub const ONLINE_UIDS_MAX: usize = 10_000;
/// Maximum number of messages that a lookup examines for one `client_msg_no`. Different senders may use the same value.
pub const SAME_CLIENT_MSG_NO_MAX: u32 = 16;
/// Maximum number of messages that one lookup call may name.
pub const FIND_MESSAGES_MAX: usize = 1_000;
/// Maximum number of users in the *audience* of one message: the members who may see it, if the sender restricts the
/// message. A larger audience is rejected as `Invalid`. Each user takes one row in the audience index.
pub const AUDIENCE_MAX: usize = 1_000;
/// Maximum number of audience index rows in one read.
pub const AUDIENCE_PAGE: u32 = 1_024;
/// Byte limit of one read of the audience index. [`AUDIENCE_PAGE`] rows fit even with uids of maximum length.
pub const AUDIENCE_PAGE_BYTES: u32 = AUDIENCE_PAGE * (UID_MAX as u32 + 32);
/// Maximum number of consecutive hidden messages that a log read fetches and discards, instead of skipping them. A
/// message is *hidden* if its audience excludes the user who reads. To skip a longer run, the read continues after the
/// run in a separate load.
pub const HIDDEN_READ_MAX: u32 = 16;
/// Maximum number of recipients of one batch send.
pub const SEND_BATCH_MAX: usize = 1_000;
/// Maximum number of messages in one import call. This is half of [`CHANNEL_QUEUE_MAX`](super::CHANNEL_QUEUE_MAX).
pub const IMPORT_MESSAGES_MAX: usize = 500;
/// Maximum total size in bytes of the payloads in one import call.
pub const IMPORT_BYTES_MAX: usize = 4 * MIB;
/// Maximum time in milliseconds by which the clock of the server that exported the messages may be ahead of the local
/// clock.
pub const IMPORT_CLOCK_SKEW_MAX_MS: u64 = 5_000;
/// Number of messages per channel that `/conversation/syncByChannels` returns if the caller gives no count.
pub const SYNC_BY_CHANNELS_MESSAGES_DEFAULT: i64 = 15;
/// Number of commands that `/message/sync` returns if the caller gives no limit.
pub const COMMANDS_DEFAULT: u32 = 200;
/// Maximum number of commands that `/message/sync` returns.
pub const COMMANDS_MAX: u32 = 10_000;
/// Maximum number of channels for which one `/message/sync` records which commands it returned. The client's
/// acknowledgment covers only these channels, so the commands of further channels are returned again.
pub const COMMAND_SYNC_CHANNELS_MAX: usize = 4_000;
/// Maximum number of conversations in one response. If the user has more, the most recent ones are returned.
pub const CONVERSATIONS_MAX: u32 = 10_000;
/// Maximum offset of a page of conversations. Pages beyond it are empty.
pub const CONVERSATIONS_PAGED_MAX: usize = 100_000;
/// Maximum number of rows in one page when an API call reads a user's rows (such as membership rows) or the list of
/// system accounts.
pub const ROWS_PAGE: u32 = 2_048;
/// Maximum number of channels that one API call reads concurrently. Its other channels wait.
pub const CALL_READS_MAX: usize = 256;
/// Number of channels that an API call reads concurrently before it knows how many bytes a channel returns.
pub const CALL_READS_INITIAL: usize = 16;
/// Byte budget for the concurrent reads of one API call, assuming that no read is larger than the largest so far.
pub const CALL_READS_BYTES: usize = 16 * MIB;
/// Maximum number of bytes of commands in one read of one channel.
pub const COMMAND_READ_BYTES: u32 = MIB as u32;

/// Upper bound in bytes for a RECV frame without its payload: the setting byte, seven strings with their lengths, and
/// the ids. The payload is the base64 of the padded ciphertext.
pub const RECV_OVERHEAD_MAX: usize = 64 * KIB;
