//! Default page and batch sizes.

pub(crate) use crate::limits::*;

/// Maximum number of channels per write batch of the *shutdown flush*. This flush stores each channel's head row (the
/// summary of its log).
pub const SHUTDOWN_FLUSH_BATCH: u32 = 4_096;
/// Maximum number of loads (storage read batches) in flight per shard. Further loads wait in the core.
pub const LOADS_MAX: usize = 256;
/// Maximum number of messages whose event rows a sync reads in one page.
pub const EVENT_ROWS_PAGE: usize = 64;
/// Maximum number of requests for membership rows that a shard's outbox has in flight to one slot.
pub const OUTBOX_IN_FLIGHT_MAX: usize = 64;
/// Maximum number of connections in one page of a presence resync.
pub const PRESENCE_RESYNC_PAGE: u32 = 512;
/// Maximum number of outbox entries that a new slot leader reads in one page.
pub const OUTBOX_PAGE: u32 = 256;
/// Maximum number of rows of a replaced or deleted member, allow or deny list that are removed in one step. Other reads
/// and writes run between the steps.
pub const SWEEP_ROWS: u32 = 256;
/// Maximum number of consecutive hidden messages that a log read fetches and discards, instead of skipping them. A
/// message is *hidden* if its audience excludes the user who reads. To skip a longer run, the read continues after the
/// run in a separate load.
pub const HIDDEN_READ_MAX: u32 = 16;
/// Maximum number of rows in one page when an API call reads a user's rows (such as membership rows) or the list of
/// system accounts.
pub const ROWS_PAGE: u32 = 2_048;
/// Minimum number of a user's membership rows for which they are cached. Fewer are cheap to scan.
pub const CACHED_MEMBERSHIPS_MIN: u32 = 64;
/// Maximum number of channels that one API call reads concurrently. Its other channels wait.
pub const CALL_READS_MAX: usize = 256;
/// Number of channels that an API call reads concurrently before it knows how many bytes a channel returns. This
/// many messages of the maximum size take 16 MiB.
pub const CALL_READS_INITIAL: usize = 23;
/// Maximum number of events, such as the frames of one connection or the SENDs of one channel, that a shard processes
/// from one queue before it serves the next queue.
pub const DRAIN_EVENTS_MAX: usize = 100;
/// Maximum number of senders per channel whose permissions are cached. Above it, the cache is cleared and refilled on
/// demand.
pub const SENDER_CACHE_MAX: usize = 4_096;
/// Maximum number of channel members that are read in one page. A longer member list counts as large.
pub const MEMBERS_PAGE: u32 = 512;
/// Maximum size in bytes of the large member lists that a shard caches. A list that does not fit is read page by page
/// for every push. One push can carry a whole list, so the queue of a link must have this much spare capacity.
pub const MEMBER_LISTS_BYTES: usize = 32 * MIB;
/// Maximum number of channels that a shard loads concurrently for the messages of one user. The user's other messages
/// wait.
pub const CHANNEL_OPENS_PER_USER: usize = 32;
/// Maximum number of deduplication lookups in flight per channel. At the limit, the channel's queue waits.
pub const DEDUP_LOOKUPS_MAX: usize = 16;
/// Maximum number of rows of a deleted log that are purged in one step. Other reads and writes run between the steps.
pub const PURGE_ROWS: u32 = 256;
/// Maximum number of entries in one read of a channel log.
pub const LOG_PAGE: u32 = 1_024;
/// Maximum number of entries in one read of a slot log while the slot is loading.
pub const SLOT_LOG_PAGE: u32 = 1_000;
/// Maximum number of concurrent channel log reads per shard for lagging followers. Each read returns up to 1 MiB.
pub const LOG_READS_MAX: u32 = 16;
/// Number of channels that a shard notifies in one batch when a peer comes back up. The shard notifies only the
/// channels that it leads.
pub const PEER_UP_PAGE: u32 = 256;
/// Maximum number of head rows that bulk sync compares in one page.
pub const SYNC_HEADS_PAGE: u32 = 256;
/// Number of channels that record their hook tasks in one turn of the shard's event loop. The number is raised if
/// processing all waiting channels would otherwise take longer than half of the batch delay.
pub const HOOK_CHANNELS_PER_TURN: usize = 32;
/// Maximum number of recently appended log rows that a shard caches for its feeds.
pub const RECENT_CACHE_ROWS: usize = 131_072;
/// Number of bytes of committed entries that a slot leader caches for its followers. Older entries are read from disk.
pub const SLOT_TAIL_BYTES: usize = MIB;
/// Number of bytes of committed entries that a channel leader caches for its followers. Older entries are read from
/// disk.
pub const CHANNEL_TAIL_BYTES: usize = 64 * KIB;
/// Maximum size in bytes of one page of outbox entries, or of one page of rows of a replaced or deleted member, allow
/// or deny list.
pub const OUTBOX_PAGE_BYTES: u32 = 256 * KIB as u32;
/// Maximum size in bytes of one page when a starting slot reads its log or its dirty channels.
pub const SLOT_PAGE_BYTES: u32 = MIB as u32;
/// Maximum size in bytes of a snapshot chunk. A chunk always has at least one row.
pub const SNAPSHOT_CHUNK_BYTES: usize = MIB / 2;
/// Maximum number of events that one call to `Shard::handle` processes before it returns to the runtime. After large
/// SENDs, the push queues may process more.
pub const TURN_EVENTS_MAX: usize = 256;
/// Maximum size in bytes of one `ReadKind::Log` read, which hook feeds and deletions use.
pub const HOOK_READ_BYTES: u32 = 256 * KIB as u32;
/// Number of dirty channels that a node activates per batch. A channel that a request needs is activated immediately.
pub const DIRTY_ACTIVATION_BATCH: usize = 40;

const _: () = {
    assert!(SYNC_HEADS_PAGE as usize <= LOAD_KEYS_MAX);
};
