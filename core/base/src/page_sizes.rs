//! Page and batch sizes for work that is done in several steps.
//!
//! Results must not depend on these sizes: code that processes one page is responsible for continuing with the next. To
//! test this, the simulator uses sizes as small as two, so that even short lists, logs and queues need several pages.
//!
//! Each size has a default in [`limits`], where it is described in more detail.

pub mod limits;

use serde::{Deserialize, Serialize};

/// The unit of a size in [`PageSizes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Rows, messages, channels or operations.
    Items,
    /// Bytes. A page has at least one item, even if that item is larger.
    Bytes,
}

macro_rules! page_sizes {
    (@unit) => { Unit::Items };
    (@unit $unit:ident) => { Unit::$unit };
    ($($(#[$doc:meta])* $name:ident $(in $unit:ident)? = $default:expr,)*) => {
        /// The page and batch sizes of a shard. Each size is at least 1. The defaults come from [`limits`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub struct PageSizes { $($(#[$doc])* pub $name: u32,)* }

        impl PageSizes {
            /// Calls `choose` with the name, the unit and the default of each size, and returns the results.
            pub fn from_fn(mut choose: impl FnMut(&'static str, Unit, u32) -> u32) -> Self {
                Self { $($name: choose(stringify!($name), page_sizes!(@unit $($unit)?), $default as u32),)* }
            }
        }

        impl Default for PageSizes {
            fn default() -> Self {
                Self::from_fn(|_, _, default| default)
            }
        }
    };
}

page_sizes! {
    /// Rows per read, either from a user's rows or from the list of system accounts.
    rows = limits::ROWS_PAGE,
    /// Channel members per read. A longer member list counts as large.
    members = limits::MEMBERS_PAGE,
    /// Bytes of large member lists that a shard caches.
    member_lists_bytes in Bytes = limits::MEMBER_LISTS_BYTES,
    /// Entries per read of a channel log.
    log = limits::LOG_PAGE,
    /// Entries per append batch, and per response to a follower.
    append = limits::APPEND_ENTRIES_MAX,
    /// Bytes per append batch, and per response to a follower.
    append_bytes in Bytes = limits::APPEND_BYTES_MAX,
    /// Bytes of committed entries that a slot's replica caches for followers.
    slot_tail_bytes in Bytes = limits::SLOT_TAIL_BYTES,
    /// Bytes of committed entries that a channel's replica caches for followers.
    channel_tail_bytes in Bytes = limits::CHANNEL_TAIL_BYTES,
    /// Messages per push (a batch that a channel's leader sends to the slots of the recipients).
    push = limits::PUSH_ENTRIES_MAX,
    /// Entries between two writes of a channel's head row (the stored summary of its log).
    head = limits::HEAD_INTERVAL_ENTRIES,
    /// Events processed from one queue before the next queue runs.
    drain = limits::DRAIN_EVENTS_MAX,
    /// Events or timers processed per input, before the shard returns to the runtime.
    turn = limits::TURN_EVENTS_MAX,
    /// Missed messages per read when a slow connection catches up.
    catch_up = limits::CATCH_UP_PAGE,
    /// Messages per read of an API call that looks up individual messages.
    find = limits::FIND_PAGE,
    /// Messages whose rows of stream events are read together.
    events = limits::EVENT_ROWS_PAGE,
    /// Bytes per read when expired messages are skipped, and per deletion step.
    scan_bytes in Bytes = limits::SCAN_PAGE_BYTES,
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
    /// Uids per slot log entry that changes a member, allow or deny list, and commands per batch of new channels.
    command_uids = limits::COMMAND_UIDS_MAX,
    /// Entries per read of a slot log while the slot is loading.
    slot_log = limits::SLOT_LOG_PAGE,
    /// Dirty channels (channels that may have unfinished work) per read by a new slot leader.
    dirty = limits::DIRTY_PAGE,
    /// Bytes per read of a slot log while the slot is loading, and per read of dirty channels.
    slot_bytes in Bytes = limits::SLOT_PAGE_BYTES,
    /// Dirty channels that a node activates per batch.
    dirty_activations = limits::DIRTY_ACTIVATION_BATCH,
    /// Channels per request for the head rows of another voter.
    head_request = limits::LOAD_KEYS_MAX / 2,
    /// Outbox entries (member list changes that are not yet applied to the users' rows) per read by a new slot leader.
    outbox = limits::OUTBOX_PAGE,
    /// Requests in flight from a shard's outbox to one slot.
    outbox_in_flight = limits::OUTBOX_IN_FLIGHT_MAX,
    /// Rows of a replaced or deleted member, allow or deny list that are removed per step.
    sweep = limits::SWEEP_ROWS,
    /// Bytes per read of outbox entries, or of the rows of a replaced or deleted list.
    outbox_bytes in Bytes = limits::OUTBOX_PAGE_BYTES,
    /// Rows of a deleted log purged per step.
    purge = limits::PURGE_ROWS,
    /// Messages or rows examined per deletion step.
    delete = limits::DELETE_PAGE,
    /// Channels per write batch of the shutdown flush.
    shutdown_flush = limits::SHUTDOWN_FLUSH_BATCH,
    /// Head rows per page that bulk sync compares.
    sync_heads = limits::SYNC_HEADS_PAGE,
    /// Channels per chunk that bulk sync copies.
    sync_channels = limits::SYNC_CHUNK_CHANNELS_MAX,
    /// Bytes per chunk that bulk sync copies.
    sync_bytes in Bytes = limits::SYNC_CHUNK_BYTES,
    /// Hook rows that one read returns or one slot log entry changes.
    hook_rows = limits::HOOK_ROWS,
    /// Bytes of hook rows that one read returns or one slot log entry changes.
    hook_rows_bytes in Bytes = limits::HOOK_ROWS_BYTES,
    /// Bytes per read of a channel log for a hook feed or a deletion.
    hook_read_bytes in Bytes = limits::HOOK_READ_BYTES,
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
    /// Bytes per read of the rows of a slot snapshot.
    snapshot_bytes in Bytes = limits::SNAPSHOT_CHUNK_BYTES,
    /// Rows per chunk of a slot snapshot.
    snapshot = limits::SNAPSHOT_CHUNK_ROWS,
    /// Connections per page of a presence resync, in which a shard reports its connections to a new slot leader.
    presence = limits::PRESENCE_RESYNC_PAGE,
    /// Runs of silent messages, and of recalled messages, that an unread count skips without reading their rows.
    uncounted_runs = limits::UNCOUNTED_RUNS_MAX,
    /// Membership rows of a user from which they are cached.
    cached_memberships_min = limits::CACHED_MEMBERSHIPS_MIN,
}
