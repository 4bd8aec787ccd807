//! Page and batch sizes for work that is done in several steps.
//!
//! Results must not depend on these sizes: code that processes one page is responsible for continuing with the next. To
//! test this, the simulator uses sizes as small as two, so that every list, log and queue crosses page boundaries.
//!
//! Each size has a default in [`limits`], where it is described in more detail.

use crate::limits;
use serde::{Deserialize, Serialize};

macro_rules! page_sizes {
    ($($(#[$doc:meta])* $name:ident = $default:expr,)*) => {
        /// The page and batch sizes of a shard. Each size is at least 1. The defaults come from [`limits`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub struct PageSizes { $($(#[$doc])* pub $name: u32,)* }

        impl PageSizes {
            /// Returns a value in which every size is `size`.
            #[must_use]
            pub const fn all(size: u32) -> Self {
                Self { $($name: size,)* }
            }
        }

        impl Default for PageSizes {
            fn default() -> Self {
                Self { $($name: $default as u32,)* }
            }
        }
    };
}

page_sizes! {
    /// Rows per read, either from a user's rows or from the list of system accounts.
    rows = limits::ROWS_PAGE,
    /// Channel members per read. This is also the largest member list that is cached.
    members = limits::MEMBERS_PAGE,
    /// Entries per read of a channel log.
    log = limits::LOG_PAGE,
    /// Entries per append batch, and per response to a follower.
    append = limits::APPEND_ENTRIES_MAX,
    /// Messages per push.
    push = limits::PUSH_ENTRIES_MAX,
    /// Entries between two writes of a channel's head row.
    head = limits::HEAD_INTERVAL_ENTRIES,
    /// Events processed from one queue before the next queue runs.
    drain = limits::DRAIN_EVENTS_MAX,
    /// Missed messages per catch-up read for a lagging connection.
    catch_up = limits::CATCH_UP_PAGE,
    /// Messages per read of a lookup call.
    find = limits::FIND_PAGE,
    /// Messages whose event rows are read together.
    events = limits::EVENT_ROWS_PAGE,
    /// Bytes per read when expired messages are skipped. A page always has at least one message.
    scan_bytes = limits::SCAN_PAGE_BYTES,
    /// Audience index rows per read.
    audience = limits::AUDIENCE_PAGE,
    /// Consecutive messages hidden from the viewer that are read together with the messages around them.
    hidden = limits::HIDDEN_READ_MAX,
    /// Channels that one API call reads concurrently.
    call_reads = limits::CALL_READS_MAX,
    /// Channels that one API call reads concurrently before it knows how many bytes a channel returns.
    call_reads_initial = limits::CALL_READS_INITIAL,
    /// Channels that a shard loads concurrently for the messages of one user.
    channel_opens = limits::CHANNEL_OPENS_PER_USER,
    /// Senders per channel whose permissions are cached.
    senders = limits::SENDER_CACHE_MAX,
    /// Deduplication lookups in flight per channel.
    parked = limits::DEDUP_LOOKUPS_MAX,
    /// Loads (batches of storage reads) in flight per shard.
    loads = limits::LOADS_MAX,
    /// Keys per load.
    load_keys = limits::LOAD_KEYS_MAX,
    /// Uids per slot command that changes a member, allow or deny list.
    command_uids = limits::COMMAND_UIDS_MAX,
    /// Entries per read of a slot log while the slot is loading.
    slot_log = limits::SLOT_LOG_PAGE,
    /// Dirty channels (channels that may have unfinished work) per read by a new slot leader.
    dirty = limits::DIRTY_PAGE,
    /// Outbox entries per read by a new slot leader.
    outbox = limits::OUTBOX_PAGE,
    /// Outbox entries in flight per shard.
    outbox_in_flight = limits::OUTBOX_IN_FLIGHT_MAX,
    /// Rows of a replaced or deleted member, allow or deny list that are removed per step.
    sweep = limits::SWEEP_ROWS,
    /// Rows of a deleted log purged per step.
    purge = limits::PURGE_ROWS,
    /// Messages or rows examined per deletion step.
    delete = limits::DELETE_PAGE,
    /// Channels per write batch of the shutdown flush.
    shutdown_flush = limits::SHUTDOWN_FLUSH_BATCH,
    /// Head rows per anti-entropy read.
    anti_entropy = limits::ANTI_ENTROPY_PAGE,
    /// Rows per anti-entropy response.
    anti_entropy_rows = limits::ANTI_ENTROPY_RESPONSE_ROWS,
    /// Hook rows per read or slot command.
    hook_rows = limits::HOOK_ROWS,
    /// Hook tasks in memory per feed.
    hook_tasks = limits::HOOK_TASKS_MAX,
    /// Channels that record their hook tasks in one turn. The number is raised if very many channels are waiting.
    hook_channels = limits::HOOK_CHANNELS_PER_TURN,
    /// Recently appended log rows that a shard caches for delivery to hooks.
    recent_cache = limits::RECENT_CACHE_ROWS,
    /// Concurrent channel log reads for lagging followers.
    log_reads = limits::LOG_READS_MAX,
    /// Channels notified per batch when a peer comes back up.
    peer_up = limits::PEER_UP_PAGE,
    /// Rows per chunk of a slot snapshot.
    snapshot = limits::SNAPSHOT_CHUNK_ROWS,
}
