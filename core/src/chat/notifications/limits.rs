//! Limits of push notifications and mentions.

pub(crate) use crate::call::limits::*;

/// Number of members above which only mentions cause push notifications.
pub const NOTIFIED_MEMBERS_MAX: u64 = 500;
/// Number of members above which a mention of all members is ignored. It looks up the targets of each member.
pub const MENTION_ALL_MEMBERS_MAX: u32 = 5_000;
/// Maximum number of conversations that `/conversations/mentions` checks.
pub const LISTED_MENTIONS_MAX: usize = 200;
/// Lifetime of a device's registration for push notifications, in milliseconds.
pub const TARGET_LIFETIME_MS: u64 = 60 * 86_400_000;
/// Number of other targets whose expiry a registration checks.
pub const TARGET_SAMPLE_ROWS: u32 = 4;
/// Number of messages before a recalled or blocked one that are searched for another notification or mention.
pub const NOTIFICATION_FALLBACK_SCAN: u64 = 50;
/// Maximum number of messages before recalled mentions that one call searches. Each conversation gets an equal share.
pub const MENTIONS_FALLBACK_SCAN: u64 = 1_000;
/// Maximum number of batches that one request for due notifications loads. The first one may have no new entry, so a
/// page has at least 16 entries unless the queue ends.
pub const DUE_BATCHES_PAGE: u32 = 17;
/// Age in milliseconds above which a message causes no push notification.
pub const NOTIFICATION_AGE_MAX_MS: u64 = 86_400_000;
/// Maximum backoff of a push notification, in milliseconds.
pub const NOTIFICATION_BACKOFF_MAX_MS: u64 = 600_000;
/// Size in bytes above which a payload has no preview. Hundreds of notifications can wait for a push service.
pub const PREVIEW_PAYLOAD_MAX: usize = 64 * KIB;
