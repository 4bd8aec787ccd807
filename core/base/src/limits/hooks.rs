//! Limits for hooks and interceptors (docs/guide/hooks.md).
//!
//! The comments use these terms:
//!
//! - A *receiver* is a target of hook calls: a webhook, a plugin or the search index. An *interceptor* is a receiver
//!   that the server calls before it accepts a message.
//! - An *item* is one hook event. A *feed* is one kind of event for one receiver.
//! - A *hook task* is a stored row that records which items are still pending for a feed. It is written by a *slot
//!   command*, an entry in the Raft log of a slot (a partition of the users and channels).
//! - A *dead letter* holds items that the server has stopped retrying.
//! - A *transient* message is delivered but not stored.

use super::{KIB, MIB, PENDING_ACKS_MAX};
use core::time::Duration;

/// Default maximum number of items in one call to a receiver that accepts batches.
pub const HOOK_BATCH: u32 = 100;
/// Default maximum number of calls in flight per shard to a receiver that accepts one item per call.
pub const HOOK_CONCURRENCY: u32 = 16;
/// Default time after which a hook call without a response counts as failed.
pub const HOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// Default upper bound of the backoff after failed hook calls.
pub const HOOK_BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Default *max retry age*. If the delivery of an item fails and the item is older than this, it becomes a dead letter.
pub const HOOK_RETRY_AGE_MAX: Duration = Duration::from_secs(86_400);
/// Default *batch delay*: the time for which stored messages are collected before they are passed to hooks. The delay
/// applies only if other messages were passed just before, so a message on an idle shard does not wait. Operators can
/// configure a delay of up to [`HEAD_FLUSH_INTERVAL`](super::HEAD_FLUSH_INTERVAL).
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
/// Short batching delay for urgent hook work: reporting offline recipients, recording that a receiver accepted items,
/// and waiting for reads that may fill a call.
pub const HOOK_LINGER: Duration = Duration::from_millis(5);
/// Time after a large call during which a call that is not full waits for more items. A call is large if it has at
/// least [`HOOK_BATCH`] stored messages.
///
/// A full call usually ends in the middle of a channel's messages, and the remainder would otherwise need its own call.
/// The overhead of one call equals the cost of about a hundred messages.
pub const HOOK_PARTIAL_BATCH_DELAY: Duration = Duration::from_millis(50);
/// Time for which online status changes are batched.
pub const STATUS_BATCH_DELAY: Duration = Duration::from_millis(100);
/// Backoff after the first failed hook call. Each further failure doubles it.
pub const HOOK_BACKOFF_MIN: Duration = Duration::from_millis(25);
/// Initial backoff of a *poison candidate*, that is, an item that failed when it was the only item in a call. Each
/// failure that counts toward [`HOOK_POISON_FAILURES_MAX`] doubles the backoff.
pub const HOOK_POISON_BACKOFF: Duration = Duration::from_millis(250);
/// Number of failures after which a poison candidate becomes a dead letter. A failure counts only if the receiver has
/// accepted another item since the candidate's previous failure. Otherwise the receiver may simply be down.
pub const HOOK_POISON_FAILURES_MAX: u8 = 5;
/// Time after startup during which no item is abandoned for exceeding the max retry age, because the receiver may be
/// starting too.
pub const HOOK_STARTUP_GRACE: Duration = Duration::from_secs(600);
/// Minimum interval between two notifications to other shards that a receiver is healthy.
pub const HOOK_HEALTHY_REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum total size in bytes of the items in one hook call. A call always has at least one item.
///
/// Encoded as JSON, a call stays below the 4 MiB that gRPC servers accept.
pub const HOOK_CALL_BYTES: usize = MIB;
/// Maximum number of log reads in flight per feed and shard.
pub const HOOK_READS_MAX: usize = 64;
/// Maximum size in bytes of one log read for a feed.
pub const HOOK_READ_BYTES: u32 = 256 * KIB as u32;
/// Number of bytes of a feed's items in memory at which no more items are read.
pub const HOOK_ITEMS_BYTES: usize = 8 * MIB;
/// Maximum number of hook tasks in memory per feed and shard. The others wait on disk. Large tasks count more than
/// once; see [`HOOK_TASK_UNIT_BYTES`].
pub const HOOK_TASKS_MAX: usize = 32_768;
/// A hook task counts as one extra task toward [`HOOK_TASKS_MAX`] for each multiple of this many bytes in its row.
pub const HOOK_TASK_UNIT_BYTES: usize = 256;
/// Maximum number of hook rows in one read, or changed by one slot command.
pub const HOOK_ROWS: usize = 512;
/// Maximum size in bytes of the hook rows in one read or slot command. At least one row is always included.
pub const HOOK_ROWS_BYTES: usize = 512 * KIB;
/// Number of channels that record their hook tasks in one turn of the shard's event loop. The number is raised if
/// processing all waiting channels would otherwise take longer than half of the batch delay.
pub const HOOK_CHANNELS_PER_TURN: usize = 32;
/// Maximum number of recently appended log rows that a shard caches for its feeds.
pub const RECENT_CACHE_ROWS: usize = 131_072;
/// Maximum total size in bytes of the recently appended log rows that a shard caches for its feeds.
pub const RECENT_CACHE_BYTES: usize = 32 * MIB;
/// Maximum number of recipients in one `msg.offline` event.
pub const OFFLINE_RECIPIENTS_MAX: usize = 512;
/// Maximum number of lists of offline recipients per channel that are not stored as hook tasks yet. At the limit, the
/// channel's pushes wait until the lists are stored.
pub const OFFLINE_LISTS_MAX: usize = 1_024;
/// Maximum number of one user's online status changes (*status lines*) that wait for a receiver. Above it, the oldest
/// line is dropped. However, the most recent line for each device type is always kept.
pub const STATUS_LINES_MAX: usize = 1_024;
/// Time for which the `msg.offline` event of a transient message is retried.
pub const HOOK_TRANSIENT_RETRY_AGE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of bytes of items for transient messages per feed and shard. Further items are dropped.
pub const HOOK_TRANSIENT_BYTES_MAX: usize = 16 * MIB;
/// Length in bytes to which the error text of a failed hook call is truncated.
pub const HOOK_ERROR_MAX: usize = 512;
/// Total time that all interceptors together have for one message.
pub const INTERCEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of messages per shard that wait for interceptors. Further messages are rejected with `RateLimit`.
pub const INTERCEPT_QUEUE_MAX: usize = 8_192;
/// Maximum number of payload bytes per shard that wait for interceptors. Further messages are rejected with
/// `RateLimit`.
pub const INTERCEPT_QUEUE_BYTES_MAX: usize = 64 * MIB;
/// Maximum number of one sender's messages that a shard sends to interceptors concurrently. See also
/// [`intercept_concurrency`].
pub const INTERCEPT_CONCURRENCY: usize = 64;
/// Maximum number of one sender's messages that wait for interceptors in one channel.
pub const INTERCEPT_PER_CHANNEL_MAX: usize = PENDING_ACKS_MAX;
/// Divisor that gives one sender's share of [`INTERCEPT_QUEUE_MAX`] and [`INTERCEPT_QUEUE_BYTES_MAX`].
pub const INTERCEPT_SENDER_DIVISOR: usize = 4;
/// Returns [`INTERCEPT_CONCURRENCY`] scaled down for a process with `shards` shards.
///
/// Across all shards, one sender then uses at most half of the 512 concurrent calls that a receiver is allowed.
#[must_use]
pub const fn intercept_concurrency(shards: u8) -> usize {
    if shards <= 4 { INTERCEPT_CONCURRENCY } else { 4 * INTERCEPT_CONCURRENCY / shards as usize }
}
/// Number of consecutive timeouts after which an interceptor's circuit breaker opens. A timeout counts only if the
/// interceptor responded to no other call in the meantime.
pub const BREAKER_FAILURES: u8 = 5;
/// Time after which an open circuit breaker lets one probe call through.
pub const BREAKER_COOLDOWN: Duration = Duration::from_secs(2);
