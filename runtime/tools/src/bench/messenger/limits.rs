//! Sizes and waits of the `messenger` workload.

use std::ops::RangeInclusive;
use std::time::Duration;

/// One of this many users is online, also in each group.
pub const USERS_PER_ONLINE_USER: usize = 5;
/// The range of `--members`. The server does not notify the members of a larger group.
pub const MEMBERS: RangeInclusive<usize> = 20..=500;
/// The maximum `--conversations`.
pub const CONVERSATIONS_MAX: usize = 1_000;
/// The maximum product of `--users` and `--conversations`. The generator needs up to 2 kB for each.
pub const MEMBERSHIPS_MAX: usize = 2_000_000;
/// The minimum `--payload` in bytes, which leaves space for a word in the JSON of a text message.
pub const PAYLOAD_MIN: usize = 32;
/// The maximum number of messages that each online user receives in one round of the phase `online`.
pub const ONLINE_MESSAGES_PER_ROUND: usize = 3;

/// The server's `notifications.delay`. It is shorter than the default, because each round waits for it.
pub const NOTIFICATION_DELAY: Duration = Duration::from_secs(2);
/// The longest time that the server takes to notice that a notification is due.
pub const NOTIFICATION_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between two checks for the server's deferred work. The checks add to its CPU time.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The run fails if the server's deferred work does not shrink for this long.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between two lines of progress.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum size in bytes of a request to the backend.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;
