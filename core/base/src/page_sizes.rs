//! How much is read, written or begun at once where more may follow. Results do not depend on any of it: whoever uses a page sees to what
//! is behind it. So the simulator draws pages of two, in which every list, log and queue has an end within an end.

use crate::limits;
use serde::{Deserialize, Serialize};

macro_rules! page_sizes {
    ($($(#[$doc:meta])* $name:ident = $default:expr,)*) => {
        /// See the module. Each is at least 1.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub struct PageSizes { $($(#[$doc])* pub $name: u32,)* }

        impl PageSizes {
            /// All of them of this size.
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
    /// Rows of a user, or system accounts, that are read at once.
    rows = limits::ROWS_PAGE,
    /// Members of a channel that are kept in memory, and read at once.
    members = limits::MEMBERS_PAGE,
    /// Entries of a channel's log that are read at once.
    log = limits::LOG_PAGE,
    /// Entries of one append, and of one answer to a follower.
    append = limits::APPEND_ENTRIES_MAX,
    /// Messages of one push.
    push = limits::PUSH_ENTRIES_MAX,
    /// Entries of a channel between two head rows.
    head = limits::HEAD_INTERVAL_ENTRIES,
    /// Events that are taken from one queue before the next one runs.
    drain = limits::DRAIN_EVENTS_MAX,
    /// Messages that are read for a lagging connection at once.
    catch_up = limits::CATCH_UP_PAGE,
    /// Messages named by a call that are read at once.
    find = limits::FIND_PAGE,
    /// Messages whose events are read at once.
    events = limits::EVENT_ROWS_PAGE,
    /// Bytes in which messages whose lifetime is over are passed over; a page has one message at least.
    scan_bytes = limits::SCAN_PAGE_BYTES,
    /// Index rows of messages with an audience that are read at once, and hidden messages that are read along between two others.
    audience = limits::AUDIENCE_PAGE,
    hidden = limits::HIDDEN_READ_MAX,
    /// Channels that a call reads at once, and the same while it knows nothing of how much a channel brings.
    call_reads = limits::CALL_READS_MAX,
    call_reads_initial = limits::CALL_READS_INITIAL,
    /// Channels that one user opens at once.
    channel_opens = limits::CHANNEL_OPENS_PER_USER,
    /// Senders of a channel whose rights are remembered.
    senders = limits::SENDER_CACHE_MAX,
    /// Loads of message keys that a channel waits for at once.
    parked = limits::PARKED_LOADS_MAX,
    /// Loads of the shard that are under way at once, and points of one.
    loads = limits::LOADS_MAX,
    load_keys = limits::LOAD_KEYS_MAX,
    /// Uids of one command about a list.
    command_uids = limits::COMMAND_UIDS_MAX,
    /// Entries of a slot's log that are read at once when it begins.
    slot_log = limits::SLOT_LOG_PAGE,
    /// Channels that may owe something, and are read at once when a slot begins to be led.
    dirty = limits::DIRTY_PAGE,
    /// Changes of lists that are read at once then, and those whose membership rows are being recorded.
    outbox = limits::OUTBOX_PAGE,
    outbox_in_flight = limits::OUTBOX_IN_FLIGHT_MAX,
    /// Rows of a list that came to its end, and go at once.
    sweep = limits::SWEEP_ROWS,
    /// Rows of a deleted log that go at once.
    purge = limits::PURGE_ROWS,
    /// Messages or rows that one step of a deletion looks at.
    delete = limits::DELETE_PAGE,
    /// Channels that a stop brings to rest in one write.
    shutdown_flush = limits::SHUTDOWN_FLUSH_BATCH,
    /// Head rows that are read at once to compare settled channels, and rows of one answer about them.
    anti_entropy = limits::ANTI_ENTROPY_PAGE,
    anti_entropy_rows = limits::ANTI_ENTROPY_RESPONSE_ROWS,
    /// Rows of hooks that are read or changed at once, and debts of a feed that are in memory.
    hook_rows = limits::HOOK_ROWS,
    hook_tasks = limits::HOOK_TASKS_MAX,
    /// Channels that record their debts at once, unless there are very many.
    hook_channels = limits::HOOK_CHANNELS_PER_TURN,
    /// Rows that a shard keeps in memory for its feeds.
    recent_cache = limits::RECENT_CACHE_ROWS,
    /// Logs of channels that are read at once for followers that lag.
    log_reads = limits::LOG_READS_MAX,
    /// Channels that hear at once that a node is back.
    peer_up = limits::PEER_UP_PAGE,
    /// Rows of a slot's snapshot that go at once.
    snapshot = limits::SNAPSHOT_CHUNK_ROWS,
}
