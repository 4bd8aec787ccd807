//! How much an operator's look at the store may cost.

use std::time::Duration;

/// Entries of a page when the caller gives no limit, and at most.
pub const PAGE_SIZE_DEFAULT: usize = 100;
pub const PAGE_SIZE_MAX: usize = 500;
/// Names that are passed over for one page before it ends early.
pub const SCANNED_KEYS_MAX: usize = 10_000;
/// Channels of one node in which a message is looked for. No index leads from a `client_msg_no` to its channel.
pub const SEARCHED_CHANNELS_MAX: usize = 200_000;
/// Messages that one node finds under one `client_msg_no`.
pub const MATCHES_MAX: usize = 50;
/// Bytes of a text that becomes part of a key; more than any id has.
pub const PARAM_BYTES_MAX: usize = 1_024;
/// Threads that read at once.
pub const READER_THREADS: usize = 2;
/// For one of them, or for a shard's report.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
