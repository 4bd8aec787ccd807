//! Limits of the delivery of push notifications. Each applies to one node.

use std::time::Duration;

/// Maximum number of notifications in memory. All others wait on disk.
pub const ATTEMPTS_MAX: usize = 256;
/// Maximum number of notifications in the concurrent requests to one push service. One request to gorush has at most
/// a quarter of them, because gorush responds only after the last one.
pub const SERVICE_NOTIFICATIONS_MAX: usize = 32;
/// Maximum wait for one of those requests to end. The notification is then retried later.
pub const SERVICE_WAIT: Duration = Duration::from_secs(1);
/// Number of users whose requests must find a service overloaded in a row before it gets a pause. Users choose their
/// endpoints, so a few of them must not be able to cause a pause.
pub const OVERLOADED_USERS_MAX: usize = 16;
/// Length of that pause.
pub const SERVICE_PAUSE: Duration = Duration::from_secs(10);
/// Interval between the retries of the notifications that an unavailable service has missed.
pub const RETRY_SPACING: Duration = Duration::from_millis(20);
/// Maximum time over which those retries are spread. Further retries share the same period.
pub const RETRY_SPREAD_MAX: Duration = Duration::from_secs(600);
/// Timeout of a request to a push service or to a shard.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size in bytes of a push service's response, for each notification that a request can have.
pub const RESPONSE_BYTES_MAX: usize = 16 * 1_024;
/// Time in seconds for which a push service keeps a notification for an unreachable device.
pub const TTL_SECS: u64 = 86_400;

/// Maximum number of characters of a message in a notification.
pub const PREVIEW_CHARS_MAX: usize = 200;
/// Maximum size in bytes of a notification's JSON. Web Push allows 3,993, and APNs needs room for its own fields.
pub const BODY_BYTES_MAX: usize = 3_000;
/// Maximum number of pages whose unread messages are counted concurrently.
pub const BADGE_PAGES_MAX: usize = 16;
/// Maximum number of concurrent requests for the names of one page, and for its badges at feature level 1.
pub const PAGE_LOOKUPS_MAX: usize = 8;
/// Time from the start of a lookup until notifications stop waiting for it. It exceeds the time after which the core
/// returns a page without its slow items.
pub const LOOKUP_WAIT: Duration = Duration::from_millis(2_500);
/// Maximum number of cached badges, and of cached names.
pub const CACHED_LOOKUPS_MAX: usize = 10_000;
/// Time for which a name is cached.
pub const NAME_TTL: Duration = Duration::from_secs(1);
/// Age at which the decision to send a notification is made again.
pub const DECISION_AGE_MAX: Duration = Duration::from_millis(100);
/// Maximum time for which the result of an attempt waits for the others of its page, to share their slot entry.
pub const FINISH_LINGER: Duration = Duration::from_millis(250);

/// Minimum and maximum interval between two scans of a slot's queue.
pub const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// Time by which a scan overlaps with the previous one, for entries that took long to commit.
pub const SCAN_OVERLAP: Duration = Duration::from_secs(2);
/// Interval between two scans of a slot's whole queue, which find the entries whose attempt could not be recorded.
pub const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum duration of a call of the feed with few messages, so that those of a busy group share their work.
pub const FEED_LINGER: Duration = Duration::from_millis(100);
/// Maximum number of member lists that one call of the feed reads concurrently.
pub const FEED_REQUESTS_MAX: usize = 32;
/// Number of recipients at which a call of the feed queues them before it continues.
pub const FEED_RECIPIENTS_MAX: usize = 10_000;
