//! Limits of hooks and interceptors (docs/guide/hooks.md).

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Time after a large call during which a call that is not full waits for more items. A call is large if it has at
/// least `HOOK_BATCH` stored messages.
///
/// A full call usually ends in the middle of a channel's messages, and the remainder would otherwise need its own call.
/// The overhead of one call equals the cost of about a hundred messages.
pub const HOOK_PARTIAL_BATCH_DELAY: Duration = Duration::from_millis(50);
/// Time after which a pending task moves from its batch to a row of its own. This limits the number of batches. It is
/// shorter than [`HOOK_OBSOLETE_DELAY`], so that the scan for obsolete tasks finds all of them.
pub const HOOK_BATCH_AGE_MAX: Duration = Duration::from_secs(5);
/// Maximum size in bytes of a page of batches that a new leader unbatches.
pub const HOOK_RECOVERY_PAGE_BYTES: u32 = 64 * KIB as u32;
/// Time for which the result of a call to an idempotent receiver waits to share a slot entry with other changes.
pub const HOOK_IDEMPOTENT_DELAY: Duration = Duration::from_secs(1);
/// Backoff after the first failed hook call. Each further failure doubles it.
pub const HOOK_BACKOFF_MIN: Duration = Duration::from_millis(25);
/// Initial backoff of a *poison candidate*, that is, an item that failed when it was the only item in a call. Each
/// failure that counts toward `HOOK_POISON_FAILURES_MAX` doubles the backoff.
pub const HOOK_POISON_BACKOFF: Duration = Duration::from_millis(250);
/// Time after startup during which no item is abandoned for exceeding the max retry age, because the receiver may be
/// starting too.
pub const HOOK_STARTUP_GRACE: Duration = Duration::from_secs(600);
/// Minimum interval between two notifications to other shards that a receiver is healthy.
pub const HOOK_HEALTHY_REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which a search index must have had no node before a slot leader removes its tasks. A leader with a stale
/// topology learns of a new node within this time.
pub const HOOK_OBSOLETE_DELAY: Duration = Duration::from_secs(10);
/// Interval between the removals of two pages of such tasks.
pub const HOOK_OBSOLETE_PAGE_INTERVAL: Duration = Duration::from_millis(50);
/// Age of a hook call at which the other feeds stop pausing for the drain of its slot.
pub const HOOK_SLOW_CALL: Duration = Duration::from_secs(1);
/// Age up to which even an urgent leadership transfer waits for a hook call.
pub const HOOK_TRANSFER_WAIT: Duration = Duration::from_millis(250);
/// Maximum total size in bytes of the items in one hook call. A call always has at least one item.
///
/// Encoded as JSON, a call stays below the 4 MiB that gRPC servers accept.
pub const HOOK_CALL_BYTES: usize = MIB;
/// Maximum number of log reads in flight per feed and shard.
pub const HOOK_READS_MAX: usize = 64;
/// Number of bytes of a feed's items in memory at which no more items are read.
pub const HOOK_ITEMS_BYTES: usize = 8 * MIB;
/// Time for which the `msg.offline` event of a transient message is retried.
pub const HOOK_TRANSIENT_RETRY_AGE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of bytes of items for transient messages per feed and shard. Further items are dropped. So are
/// the items of a sender that already uses as many bytes as are still free.
pub const HOOK_TRANSIENT_BYTES_MAX: usize = 16 * MIB;
/// Number of one sender's items that must fail alone in regular calls before that sender's other items are held back.
pub const HOOK_SENDER_FAILURES_MAX: u8 = 3;
/// Maximum number of senders per feed and shard whose failures are tracked.
pub const HOOK_FAILING_SENDERS_MAX: usize = 1_024;
/// Maximum number of tasks per feed and shard that are held back for one failing sender. Further items of that sender
/// become dead letters, provided that the receiver accepts the items of other senders.
pub const HOOK_HELD_TASKS_MAX: usize = 1_024;
/// Interval at which messages that wait for an interceptor call are checked for whether they can still finish in time.
pub const INTERCEPT_QUEUE_TICK: Duration = Duration::from_millis(100);
/// Maximum number of messages per shard that wait for interceptors. Further messages are rejected with `RateLimit`.
pub const INTERCEPT_QUEUE_MAX: usize = 8_192;
/// Maximum number of payload bytes per shard that wait for interceptors. Further messages are rejected with
/// `RateLimit`.
pub const INTERCEPT_QUEUE_BYTES_MAX: usize = 64 * MIB;
/// Divisor that gives one sender's share of [`INTERCEPT_QUEUE_MAX`] and [`INTERCEPT_QUEUE_BYTES_MAX`].
pub const INTERCEPT_SENDER_DIVISOR: usize = 4;
/// Replaces [`INTERCEPT_SENDER_DIVISOR`] while the queue is at least half full, so that ten senders cannot fill it.
pub const INTERCEPT_BUSY_SENDER_DIVISOR: usize = 32;
