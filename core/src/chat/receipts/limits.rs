//! Limits of read receipts.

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
