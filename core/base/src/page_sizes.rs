//! Page and batch sizes for work that is done in several steps.
//!
//! Results must not depend on these sizes: code that processes one page is responsible for continuing with the next. To
//! test this, the simulator uses sizes as small as two, so that even short lists, logs and queues need several pages.
//!
//! Each size has a default in [`limits`], where it is described in more detail.

pub mod limits;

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
    /// Messages per push (a batch that a channel's leader sends to the slots of the recipients).
    push = limits::PUSH_ENTRIES_MAX,
    /// Entries between two writes of a channel's head row (the stored summary of its log).
    head = limits::HEAD_INTERVAL_ENTRIES,
    /// Events processed from one queue before the next queue runs.
    drain = limits::DRAIN_EVENTS_MAX,
    /// Missed messages per read when a slow connection catches up.
    catch_up = limits::CATCH_UP_PAGE,
    /// Messages per read of an API call that looks up individual messages.
    find = limits::FIND_PAGE,
    /// Messages whose rows of stream events are read together.
    events = limits::EVENT_ROWS_PAGE,
    /// Bytes per read when expired messages are skipped. A page always has at least one message.
    scan_bytes = limits::SCAN_PAGE_BYTES,
    /// Rows per read of the audience index, which lists the messages that only some members may see.
    audience = limits::AUDIENCE_PAGE,
    /// Consecutive hidden messages (those that the viewing user may not see) that are still read together with the
    /// messages around them. A longer run is skipped.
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
    /// Uids per slot log entry that changes a member, allow or deny list.
    command_uids = limits::COMMAND_UIDS_MAX,
    /// Entries per read of a slot log while the slot is loading.
    slot_log = limits::SLOT_LOG_PAGE,
    /// Dirty channels (channels that may have unfinished work) per read by a new slot leader.
    dirty = limits::DIRTY_PAGE,
    /// Outbox entries (member list changes that are not yet applied to the users' rows) per read by a new slot leader.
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
    /// Hook rows that one read returns or one slot log entry changes.
    hook_rows = limits::HOOK_ROWS,
    /// Hook tasks in memory per feed.
    hook_tasks = limits::HOOK_TASKS_MAX,
    /// Channels that record their hook tasks in one iteration of the shard's event loop. The shard exceeds this number
    /// if very many channels are waiting.
    hook_channels = limits::HOOK_CHANNELS_PER_TURN,
    /// Recently appended log rows that a shard caches for delivery to hooks.
    recent_cache = limits::RECENT_CACHE_ROWS,
    /// Concurrent channel log reads for lagging followers.
    log_reads = limits::LOG_READS_MAX,
    /// Channels per batch that are notified that a peer node has reconnected.
    peer_up = limits::PEER_UP_PAGE,
    /// Rows per chunk of a slot snapshot.
    snapshot = limits::SNAPSHOT_CHUNK_ROWS,
}
