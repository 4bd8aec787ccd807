//! Limits of conversation lists and command syncs.

pub(crate) use crate::call::limits::*;

use core::time::Duration;

/// Maximum number of messages per conversation in one response.
pub const CONVERSATION_MESSAGES_MAX: i64 = 1_000;
/// Replaces `CONVERSATION_NEWEST_BYTES` if users are untrusted.
pub const STRICT_CONVERSATION_BYTES: usize = 8 * MIB;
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
/// Minimum number of stamps that a sync stores in the user's list. Fewer cost less in their membership rows.
pub const USER_STAMPS_MIN: usize = 2;
/// The number of needless channel reads that justifies a write, and the maximum number that one sync records.
pub const REFRESHED_STAMPS: core::ops::Range<usize> = 16..512;
/// Maximum time in microseconds by which a client's version can move new versions ahead of the clock.
pub const VERSION_LEAD_MAX_US: u64 = 86_400_000_000;
/// Maximum number of bytes of commands in one read of one channel.
pub const COMMAND_READ_BYTES: u32 = MIB as u32;
/// Maximum number of times that one command sync reads on because a page has only commands of blocked senders.
pub const BLOCKED_COMMAND_READS_MAX: usize = 32;
