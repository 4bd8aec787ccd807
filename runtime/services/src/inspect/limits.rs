//! Limits on the cost of the read-only queries for operators, such as `/channels` and `/message/locate`.

use std::time::Duration;

/// The number of entries per page if the request has no limit.
pub const PAGE_SIZE_DEFAULT: usize = 100;
/// The maximum number of entries per page.
pub const PAGE_SIZE_MAX: usize = 500;
/// The maximum number of channels or users scanned for one page. At this limit, the page ends early.
pub const SCANNED_KEYS_MAX: usize = 10_000;
/// The maximum number of channels that one node searches for a message. The search must check the channels one by one,
/// because no index maps a `client_msg_no` to its channel.
pub const SEARCHED_CHANNELS_MAX: usize = 200_000;
/// The maximum number of messages that one node returns for one `client_msg_no`.
pub const MATCHES_MAX: usize = 50;
/// The maximum length, in bytes, of a request parameter that becomes part of a storage key. It is larger than any valid
/// ID.
pub const PARAM_BYTES_MAX: usize = 1_024;
/// The maximum number of threads that read the store concurrently.
pub const READER_THREADS: usize = 2;
/// The maximum time to wait for a free reader thread. It also limits the wait for a shard's report on the slots that
/// the shard leads.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
