//! Limits of API calls.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Number of rows that `/message/eventsync` returns if the caller gives no limit.
pub const EVENTS_DEFAULT: u32 = 200;
/// Maximum number of rows that `/message/eventsync` returns.
pub const EVENTS_MAX: u32 = 2_000;
/// Maximum number of messages per conversation in one response.
pub const CONVERSATION_MESSAGES_MAX: i64 = 1_000;
/// Replaces `CONVERSATION_NEWEST_BYTES` if users are untrusted.
pub const STRICT_CONVERSATION_BYTES: usize = 8 * MIB;
/// Replaces `SYNC_BYTES_MAX` for a page of history that an untrusted user reads. Two messages of any size fit, because
/// some SDKs start a page at a message that they already have.
pub const STRICT_SYNC_BYTES: u32 = 2 * MIB as u32;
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
/// Replaces `COMMAND_SYNC_CHANNELS_MAX` for a sync with a device ID, because all devices of a user share one row.
pub const DEVICE_SYNC_CHANNELS_MAX: usize = 200;
/// Minimum time that a list change must have left after its wait for conflicting changes. With less time, it is
/// rejected with `Busy`. Otherwise a long queue would run only changes that time out with an unknown outcome.
pub const LIST_CHANGE_TIME_MIN: Duration = Duration::from_secs(3);
/// Maximum offset of a page of conversations. Pages beyond it are empty.
pub const CONVERSATIONS_PAGED_MAX: usize = 100_000;
/// Maximum number of times that a conversation sync starts again because a selected conversation has become empty, or
/// another sync has assigned versions. After that, the sync returns what it has.
pub const CONVERSATION_SYNC_RESTARTS_MAX: u8 = 2;
/// Time after which a list of conversations omits the channels whose slot has no leader.
pub const LIST_LEADER_WAIT: Duration = Duration::from_secs(3);
/// Time after a page for which the next page uses the same order.
pub const PAGE_ORDER_LIFETIME: Duration = Duration::from_secs(300);
/// Maximum number of conversations in the saved page orders of a shard. Each takes about 20 bytes.
pub const PAGE_ORDERS_SIZE_MAX: usize = 400_000;
/// The number of conversations in one user's page orders above which the older orders are dropped.
pub const USER_PAGE_ORDERS_SIZE_MAX: usize = 10_000;
/// Maximum number of conversations whose versions one slot command stores.
pub const STAMPS_PER_COMMAND_MAX: usize = 1_000;
/// The number of needless channel reads that justifies a write, and the maximum number that one sync records.
pub const REFRESHED_STAMPS: core::ops::Range<usize> = 16..512;
/// Maximum time in microseconds by which a client's version can move new versions ahead of the clock.
pub const VERSION_LEAD_MAX_US: u64 = 86_400_000_000;
/// Maximum number of bytes of commands in one read of one channel.
pub const COMMAND_READ_BYTES: u32 = MIB as u32;
/// Age above which a distributed message is assumed to be in no push queue and in no queue of RECV retries.
pub const PUSH_AGE_MAX: Duration = Duration::from_secs(3_600);
/// Maximum number of channels with deleted messages in one response to such a request. This limits the size of the
/// response, because each of these channels can have `DELETED_RANGES_MAX` ranges.
pub const LOG_STATES_WITH_DELETIONS_MAX: usize = 8;
/// Maximum number of channels that one request of a retention pass checks. It reads up to five rows per channel.
pub const RETENTION_SCAN_CHANNELS_MAX: u32 = 512;
/// Maximum number of messages, or of rows of deleted seqs, in one load of that request. Each can exceed 500 KiB.
pub const LARGE_ROWS_PER_LOAD_MAX: usize = 8;
/// Maximum time for which one request of a retention pass checks channels. It is well below the timeout of a call,
/// because a request that times out makes no progress.
pub const RETENTION_SCAN_TIME_MAX: Duration = Duration::from_secs(2);
/// Maximum time that a command for a list of users waits for their membership rows. After it, the call is rejected with
/// `RateLimit` and sends nothing.
pub const COMMAND_ROWS_TIMEOUT: Duration = Duration::from_secs(CALL_TIMEOUT.as_secs() / 2);
/// Number of readers that `/channel/receipts` lists if the caller gives no limit.
pub const READERS_DEFAULT: usize = 100;
/// Maximum number of readers that `/channel/receipts` lists.
pub const READERS_MAX: usize = 1_000;
/// Maximum number of receipts that one query examines. Beyond it, the count is a lower bound.
pub const RECEIPT_SCAN_MAX: usize = 50_000;
/// Maximum number of newly read messages whose senders one receipt notifies. The newest messages are used.
pub const RECEIPT_MESSAGES_MAX: u64 = 100;
/// Maximum number of bytes of messages that one receipt reads to find their senders.
pub const RECEIPT_READ_BYTES: u32 = 128 * 1_024;
/// Maximum number of senders whom one receipt notifies.
pub const RECEIPT_SENDERS_MAX: usize = 16;

/// Number of members above which only mentions cause push notifications.
pub const NOTIFIED_MEMBERS_MAX: u64 = 500;
/// Number of members above which a mention of all members is ignored. It writes one row per member.
pub const MENTION_ALL_MEMBERS_MAX: u32 = 5_000;
/// Maximum number of conversations that `/conversations/mentions` checks.
pub const LISTED_MENTIONS_MAX: usize = 200;
/// Lifetime of a device's registration for push notifications, in milliseconds.
pub const TARGET_LIFETIME_MS: u64 = 60 * 86_400_000;
/// Number of other targets whose expiry a registration checks.
pub const TARGET_SAMPLE_ROWS: u32 = 4;
/// Number of messages before a recalled one that are searched for another notification or mention.
pub const NOTIFICATION_FALLBACK_SCAN: u64 = 50;
/// Maximum number of messages before recalled mentions that one call searches. Each conversation gets an equal share.
pub const MENTIONS_FALLBACK_SCAN: u64 = 1_000;
/// Maximum number of due notifications in one response.
pub const DUE_NOTIFICATIONS_PAGE: u32 = 64;
/// Age in milliseconds above which a message causes no push notification.
pub const NOTIFICATION_AGE_MAX_MS: u64 = 86_400_000;
/// Maximum backoff of a push notification, in milliseconds.
pub const NOTIFICATION_BACKOFF_MAX_MS: u64 = 600_000;
/// Size in bytes above which a payload has no preview. Hundreds of notifications can wait for a push service.
pub const PREVIEW_PAYLOAD_MAX: usize = 64 * KIB;
