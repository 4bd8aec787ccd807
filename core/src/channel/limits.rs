//! Limits of channels.

pub(crate) use crate::limits::*;

use core::time::Duration;

// Background reads that keep failing

/// The delay before a retry is the time since the first failure divided by this value, and at least
/// `READ_RETRY_INTERVAL`.
pub const READ_BACKOFF_DIVISOR: u32 = 20;
/// Maximum delay before a retry.
pub const READ_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The backoff is reset if no read fails within this time after a retry.
pub const READ_BACKOFF_RESET: Duration = Duration::from_secs(5);
/// Maximum number of channels per shard whose failures are tracked. Above it, the backoff of one channel starts again.
pub const READ_BACKOFF_CHANNELS_MAX: usize = 4_096;

// Message events and streams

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
/// Delay before retrying the lookup of an event's message, or a rejected proposal to save stream text.
pub const STREAM_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of events queued behind an event of the same message that is being stored. Further events are
/// rejected with `Busy`.
pub const STREAM_QUEUE_MAX: usize = 256;
/// Maximum age of the queued events of a message when one of them needs a slot command. Above it, all are rejected with
/// `Busy`. Otherwise a long queue would store only events whose calls have already timed out.
pub const STREAM_QUEUE_TIMEOUT: Duration = CALL_TIMEOUT.saturating_sub(Duration::from_secs(3));

// API calls

/// Byte limit of one read of the audience index. `AUDIENCE_PAGE` rows fit even with uids of maximum length.
pub const AUDIENCE_PAGE_BYTES: u32 = AUDIENCE_PAGE * (UID_MAX as u32 + 32);

// Routing of SENDs and distribution of messages

/// Maximum number of pending pushes per channel. At the limit, new pushes wait.
///
/// A push is pending until the slots of all its recipients have accepted it. Consecutive pushes in the same state are
/// merged and count as one.
pub const PENDING_PUSHES_MAX: usize = 16_384;
/// Maximum number of message bytes that the pending pushes of a channel hold in memory. At the limit, new pushes wait.
pub const PENDING_PUSH_BYTES_MAX: usize = 8 * MIB;
/// Maximum number of offline recipients that the pending pushes of a channel hold. At the limit, new pushes wait.
pub const PENDING_OFFLINE_UIDS_MAX: usize = 1 << 20;
/// Number of bytes in a channel's pending pushes above which their stored messages are evicted from memory immediately.
/// These messages are read from the log again when they are needed.
pub const PENDING_PUSH_EVICT_BYTES: usize = MIB;
/// Time after which the stored messages of a pending push are evicted from memory.
///
/// If the channel has reached a limit on its pending pushes, this time also replaces [`TRANSIENT_PUSH_TIMEOUT`], so
/// transient messages are dropped earlier.
pub const PENDING_PUSH_MEMORY_TTL: Duration = Duration::from_millis(700);
/// Maximum number of origins (see `ORIGINS_MAX`) that are remembered for pending pushes that were merged into one. A
/// message whose origin exceeds the limit may be delivered to the connection that sent it.
pub const PENDING_ORIGINS_MAX: usize = 16_384;
/// Interval at which a channel's pending pushes are checked while some slot has not accepted one of them.
pub const PENDING_PUSH_TICK: Duration = Duration::from_millis(100);
/// Time for which a transient message waits for a slot that accepts no pushes. After it, the push is abandoned.
pub const TRANSIENT_PUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Time to wait for push acks from the former leader of a slot.
pub const PUSH_ACK_GRACE: Duration = Duration::from_millis(200);
/// Time without a push after which a cached large member list may be evicted for another one.
pub const MEMBER_LIST_IDLE: Duration = Duration::from_secs(10);

/// Maximum number of consecutive loads of members that are discarded because the list was edited. The next page is used
/// without being cached, so that frequent edits do not starve the pushes.
pub(super) const DISCARDED_MEMBER_LOADS_MAX: u8 = 3;
/// Maximum number of bytes per shard of command messages that are addressed to a list of users instead of a channel,
/// and that wait to be pushed. The user lists count toward the limit. Above it, such a command is rejected with
/// `RateLimit`.
pub const UNSENT_PUSH_BYTES_MAX: usize = 32 * MIB;

// Deletion and channel activation

/// Maximum number of log rows that one read examines in addition to the requested rows, to find expired, silent and
/// recalled messages.
pub const EXTRA_LOG_ROWS_MAX: u64 = 10_000;
/// Minimum length of a run of expired messages that a shard remembers.
pub const EXPIRED_RUN_MIN: u64 = 32;
/// Maximum number of runs of expired messages that a shard remembers per log.
pub const EXPIRED_RUNS_MAX: usize = 16;
/// Maximum number of logs whose expired messages a shard remembers.
pub const EXPIRED_LOGS_MAX: usize = 4_096;
/// Maximum number of messages with an audience that one unread count examines.
pub const COUNTED_AUDIENCES_MAX: usize = 10_000;
/// Maximum number of Raft inputs buffered for a replica that is still loading. Further inputs are dropped, and their
/// sender retries.
pub const EARLY_INPUTS_MAX: usize = 16;
/// Number of replicas that are prefetched together. Their state must fit in the first-level CPU cache.
pub const PREFETCH_CHANNELS: usize = 16;

// Channel lifecycle

/// Delay before a channel repeats its request to write the membership rows of its participants. A *membership row*
/// records in a user's slot that the user belongs to a channel.
pub const MEMBERSHIP_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time by which the `distributed` watermark in a leader's stored head row may lag behind the value in memory.
/// The watermark is the seq up to which the channel has pushed its messages.
pub const HEAD_FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// [`HEAD_FLUSH_INTERVAL`] for a follower, which reports its watermark to a new leader from memory. It exceeds the idle
/// time before quiescing, so that a short exchange of messages needs only one write.
pub const FOLLOWER_HEAD_FLUSH_INTERVAL: Duration = Duration::from_secs(15);
/// Idle time after which a quiesced channel is evicted from memory.
pub const EVICT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of channels in one request for another voter's head rows. [`HEAD_REQUEST_TIMEOUT`] explains the
/// purpose of such a request.
pub const HEAD_REQUEST_CHANNELS_MAX: usize = LOAD_KEYS_MAX / 2;
/// Maximum number of head row requests that a shard serves concurrently. For a further request, the shard responds that
/// none of the requested channels is quiesced, so the requester has to activate them.
pub const HEAD_REQUESTS_MAX: usize = 4_096;
/// Time for which a read of a quiesced channel waits for the head rows of other voters. These rows confirm that the
/// local log is current, so that the channel can be read without activating it. After this time, the channel is
/// activated instead.
pub const HEAD_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

// Admission control

/// Maximum number of SENDs per shard that wait for the activation of their channel. Further SENDs to channels that are
/// not in memory are retried or rejected. Their bytes have the limit of the write queue, which is a quarter of
/// [`HELD_SEND_BYTES_MAX`]. One sender can use half of each limit.
pub const ACTIVATION_QUEUE_MAX: usize = 131_072;
/// Time after which an activation that has not committed its first messages stops counting toward the limit.
pub const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a committed activation counts toward the limit while a follower has not stored its messages.
pub const ACTIVATION_FOLLOWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of unfinished activations that are checked in one turn.
pub const ACTIVATION_SCAN_MAX: usize = 64;
/// Interval at which waiting SENDs, activations and early evictions are checked for timeouts.
pub const ACTIVATION_TICK: Duration = Duration::from_millis(100);
/// Maximum size in bytes of the SENDs that the channels of a node have received and not responded to. Each shard gets
/// an equal share. Above half of it, a SEND gets `RateLimit` if its channel already holds a SEND, so that stalled
/// channels leave capacity for the others.
pub const HELD_SEND_BYTES_MAX: usize = 4 * WRITE_QUEUE_BYTES_MAX;
/// Maximum number of SENDs of one untrusted user in a channel whose queue holds at least `PENDING_ACKS_MAX` SENDs.
/// Further ones get `RateLimit`.
pub const BUSY_QUEUE_SENDER_MAX: usize = 32;
const _: () = assert!(PENDING_ACKS_MAX + 10 * BUSY_QUEUE_SENDER_MAX < CHANNEL_QUEUE_MAX);
/// Size in bytes of an active person channel in memory, without its cached log entries. A quiesced one is smaller.
pub const CHANNEL_BASE_BYTES: usize = 4 * KIB;
/// Estimated size in bytes of one cached member or sender of a channel.
pub const CACHED_UID_BYTES: usize = 96;
/// Number of channels of [`CHANNEL_BASE_BYTES`] for which a shard has memory, even if the configured limit is lower.
pub const CHANNELS_MIN: usize = 16;
/// Maximum number of channels that one search for channels to evict examines.
pub const EVICT_SCAN_MAX: usize = 256;
/// Minimum time since its last use before a channel is evicted early.
pub const EVICT_IDLE_MIN: Duration = Duration::from_millis(100);
/// Maximum number of channels per shard that are quiescing in order to be evicted early.
pub const EVICT_QUIESCING_MAX: usize = 512;
/// Time after which another channel is chosen for early eviction if the first one has not quiesced.
pub const EVICT_QUIESCE_TIMEOUT: Duration = Duration::from_millis(500);

// Appends, replication and leadership

/// Maximum total size in bytes of the epoch marker rows of one Raft group.
pub const EPOCH_MARKERS_BYTES_MAX: u32 = 4 * MIB as u32;
/// Delay before each batch of `DIRTY_ACTIVATION_BATCH` channels. This gives 2,000 channels per second.
pub const DIRTY_ACTIVATION_INTERVAL: Duration = Duration::from_millis(20);
/// Delay between two batches of `PEER_UP_PAGE` channels. This gives at most 12,800 channels per second.
pub const PEER_UP_PAGE_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of channels that are examined to fill one batch of `PEER_UP_PAGE` channels.
pub const PEER_UP_SCAN_MAX: usize = 4_096;
/// Maximum size in bytes of the epoch markers that bulk sync reads for one part of a log.
pub const SYNC_INDEX_PAGE_BYTES: u32 = 32 * KIB as u32;
/// Maximum number of logs whose messages, or whose deleted seqs, bulk sync reads in one load. One message takes up to
/// 1 MiB, and the deleted seqs of one log take up to 300 KiB.
pub const SYNC_LOAD_LOGS_MAX: usize = 16;
/// Maximum number of tombstones that are written in one batch with a rebuilt head row.
pub const REBUILD_TOMBSTONES_MAX: usize = 1_024;
/// Time within which a follower must store a committed entry. After that, its replica of the slot is out of sync.
pub const FOLLOWER_LAG_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of messages by which the target of a rebalancing transfer may lag in any active channel.
pub const BALANCE_LAG_MAX: u64 = 1_024;

// Hooks

/// Default *batch delay*: the time for which stored messages are collected before they are passed to hooks. The delay
/// applies only if other messages were passed just before, so a message on an idle shard does not wait. Operators can
/// configure a delay of up to [`HEAD_FLUSH_INTERVAL`].
pub const HOOK_BATCH_DELAY: Duration = Duration::from_millis(500);
/// Number of waiting channels that scales the batch delay on a busy shard.
///
/// The batch delay is multiplied by the largest n for which both conditions hold:
///
/// - At least n times this many channels are waiting for the delay to end.
/// - The shard stores at least n times [`HOOK_BATCH_SCALE_RATE`] messages per second.
///
/// The factor n is at least 1 and at most [`HOOK_BATCH_SCALE_MAX`].
pub const HOOK_BATCH_SCALE_CHANNELS: usize = 100;
/// Number of stored messages per second that scales the batch delay on a busy shard. See [`HOOK_BATCH_SCALE_CHANNELS`]
/// for the formula.
pub const HOOK_BATCH_SCALE_RATE: usize = 1_000;
/// Maximum factor by which the batch delay grows on a busy shard.
pub const HOOK_BATCH_SCALE_MAX: usize = 5;
/// Target number of messages in one *slice*. When the batch delay has grown, the waiting channels are split into
/// slices, and the channels of a slice record their hook tasks together. Smaller slices would lead to half-empty calls.
pub const HOOK_BATCH_SLICE_MESSAGES: usize = 256;
/// Maximum total size in bytes of the recently appended log rows that a shard caches for its feeds.
/// A small host divides it by `ShardConfig::queue_divisor`.
pub const RECENT_CACHE_BYTES: usize = 32 * MIB;
/// Time after which the next append evicts a cached log row that a feed has not read. It exceeds the longest batch
/// delay.
pub const RECENT_CACHE_TTL: Duration = Duration::from_secs(10);
/// Maximum encoded size in bytes of the `Deletions` rows that a shard caches. A decoded row is about 8 times as large.
pub const DELETIONS_CACHE_BYTES: usize = 2 * MIB;
/// Size in bytes from which a `Deletions` row is cached.
pub const DELETIONS_CACHE_ROW_BYTES_MIN: usize = 2_048;
/// The summaries of a shard's channels take at most `ShardConfig::channel_bytes_max` divided by this.
pub const SUMMARY_DIVISOR: usize = 16;
/// Number of runs of deleted messages above which a log has no summary.
pub const SUMMARY_DELETED_RUNS_MAX: usize = 64;
/// Maximum number of users whose last message a summary has. It exceeds the members of a group that notifies them all.
pub const SUMMARY_SENDERS_MAX: usize = 512;
/// Size in bytes above which a summary does not keep the newest message.
pub const SUMMARY_MESSAGE_BYTES_MAX: usize = 16 * KIB;
/// Estimated memory in bytes of the owner and the admins in a summary.
pub const SUMMARY_ROLES_BYTES: usize = KIB;
/// Maximum number of lists of offline recipients per channel that are not stored as hook tasks yet. At the limit, the
/// channel's pushes wait until the lists are stored.
pub const OFFLINE_LISTS_MAX: usize = 1_024;
/// Time after a slot's last command with hook tasks during which its offline tasks wait for others to share the next.
pub const OFFLINE_BATCH_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of one sender's messages that wait for interceptors in one channel.
pub const INTERCEPT_PER_CHANNEL_MAX: usize = PENDING_ACKS_MAX;

// Clocks and message ids

/// Maximum clock skew in milliseconds that is hidden in message timestamps.
///
/// If the wall clock is behind the timestamp of a channel's last message by at most this much, new messages reuse that
/// timestamp. A larger difference means that one of the clocks was wrong, so timestamps are allowed to go backward.
pub const CLOCK_SKEW_MAX_MS: u64 = 5 * 60_000;

// Lookups by `client_msg_no`

/// Maximum number of messages with the same `client_msg_no` in one load. Each can exceed 500 KiB.
pub const FIND_CANDIDATES_PAGE: usize = 8;
