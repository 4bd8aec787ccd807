//! Limits and timeouts of the console.

use std::time::Duration;

/// The maximum number of console connections. The console's limit is subtracted from the HTTP API's connection limit,
/// and is never more than a quarter of the API's limit.
pub const CONNECTIONS_MAX: usize = 64;
/// The maximum size of a login request body, in bytes.
pub const LOGIN_BYTES_MAX: usize = 4_096;
/// The timeout for reading a login request body.
pub const LOGIN_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of groups into which unknown account names are hashed. Each group is throttled like an account. An
/// unknown name therefore also gets status 429, and invented names cannot fill the table of guess counts.
pub const UNKNOWN_NAME_GROUPS: usize = 16;
/// The maximum size of an API response from which the console removes text, in bytes.
pub const REDACTED_BYTES_MAX: usize = 64 << 20;
