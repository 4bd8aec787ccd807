//! Limits that apply to all kinds of hook receivers.

use std::time::Duration;

/// The nice value of the thread that calls webhooks.
///
/// With this value, the thread gets about 1/10 of a CPU that it shares with a busy reactor. It needs about 1/15 to
/// deliver the events for the messages that the reactor accepts.
pub const WEBHOOK_THREAD_NICE: i32 = 10;
/// Number of recent calls per receiver that are kept for operators.
pub const CALL_HISTORY_MAX: usize = 20;
/// The default time without a failed call after which the log reports a receiver as recovered. It keeps a receiver that
/// fails intermittently from filling the log.
pub const RECOVERY_DELAY: Duration = Duration::from_secs(3);
/// Timeout for the response to a webhook test event.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(5);
