//! Limits and timeouts for calls to hook receivers (webhooks, plugins and the search index).

use std::time::Duration;

/// Number of shards that share one thread for webhooks and push notifications.
pub const SHARDS_PER_WEBHOOK_THREAD: usize = 2;
/// The nice value of the threads that call webhooks.
///
/// With this value, a webhook thread gets about 1/10 of a CPU that it shares with a busy shard thread. That is
/// enough, because the webhook thread needs only about 1/15 of the CPU to deliver the events for all messages that the
/// shard accepts.
pub const WEBHOOK_THREAD_NICE: i32 = 10;
/// Number of recent calls per receiver that are kept for operators.
pub const CALL_HISTORY_MAX: usize = 20;
/// The default time without a failed call after which the log reports a receiver as recovered. Without this delay, a
/// receiver that fails intermittently would fill the log.
pub const RECOVERY_DELAY: Duration = Duration::from_secs(3);
/// Timeout for the response to a webhook test event.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(5);
