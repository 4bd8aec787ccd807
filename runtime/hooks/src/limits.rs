//! Limits that apply to all kinds of hook receivers.

use std::time::Duration;

/// Nice value of the thread that calls webhooks: it gets a tenth of a processor that it shares with a busy reactor. Telling what that one
/// takes in needs a fifteenth.
pub const WEBHOOK_THREAD_NICE: i32 = 10;
/// Calls to each receiver that operators can look back at.
pub const CALL_HISTORY_MAX: usize = 20;
/// The default time without a failed call after which the log reports a receiver as recovered. It keeps a receiver that
/// fails intermittently from filling the log.
pub const RECOVERY_DELAY: Duration = Duration::from_secs(3);
/// For the answer to a test event.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(5);
