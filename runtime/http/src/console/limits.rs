//! Limits and timeouts of the console.

use std::time::Duration;

/// The maximum number of console connections. The console's limit is subtracted from the HTTP API's connection limit,
/// and is never more than a quarter of the API's limit.
pub const CONNECTIONS_MAX: usize = 64;
/// The maximum size of a login request body, in bytes.
pub const LOGIN_BYTES_MAX: usize = 4_096;
/// The timeout for reading a login request body.
pub const LOGIN_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of failed logins from one address within [`FAILED_LOGIN_WINDOW`].
pub const FAILED_LOGINS_MAX: u32 = 10;
/// The maximum number of addresses with failed logins within [`FAILED_LOGIN_WINDOW`]. At this limit, logins from all
/// addresses that are not yet tracked are rejected, except from localhost.
pub const FAILED_LOGIN_ADDRS_MAX: usize = 256;
/// The time after which the counts of failed logins are reset.
pub const FAILED_LOGIN_WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of revoked (signed-out) sessions stored per account. Beyond this limit, the session that started
/// first is dropped from the list. Dropped sessions must stay revoked. Therefore, when the list is full, every session
/// that started before the oldest listed one also counts as revoked.
pub const REVOKED_SESSIONS_MAX: usize = 1_024;
