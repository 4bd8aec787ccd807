//! Sizes, counts and times of the console's port.

use std::time::Duration;

/// Connections, as far as a quarter of those of the HTTP API allows.
pub const CONNECTIONS_MAX: usize = 64;
/// Bytes of the body of a login, and the time that they may take.
pub const LOGIN_BYTES_MAX: usize = 4_096;
pub const LOGIN_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Wrong passwords within [`FAILED_LOGIN_WINDOW`]: of one address, and addresses that may give any.
pub const FAILED_LOGINS_MAX: u32 = 10;
pub const FAILED_LOGIN_ADDRS_MAX: usize = 256;
pub const FAILED_LOGIN_WINDOW: Duration = Duration::from_secs(60);
/// Sessions of an account that are remembered as signed out. When there are so many, all that began before the oldest of them have ended too.
pub const REVOKED_SESSIONS_MAX: usize = 1_024;
