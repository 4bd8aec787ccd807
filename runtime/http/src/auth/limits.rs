//! Limits on wrong tokens and passwords, and on the list of revoked console sessions.

use std::time::Duration;

/// The time for which wrong guesses are counted, starting at the first one.
pub const GUESS_WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of different wrong guesses of one secret by one client within [`GUESS_WINDOW`].
pub const CLIENT_GUESSES_MAX: usize = 10;
/// The maximum number of different wrong guesses of one secret by all clients of one proxy within [`GUESS_WINDOW`]. A
/// proxy that passes on a forged `X-Forwarded-For` header would otherwise allow unlimited guesses.
pub const PROXY_GUESSES_MAX: usize = 100;
/// The maximum number of guess counts. At this limit, the oldest count is dropped, so a full table blocks no client.
pub const GUESS_COUNTS_MAX: usize = 16_384;
/// The maximum number of proxied clients that are remembered as having presented a correct secret.
pub const KNOWN_CLIENTS_MAX: usize = 1_024;
/// The maximum number of revoked (signed-out) sessions stored per account. Beyond this limit, the session that started
/// first is dropped from the list. Dropped sessions must stay revoked. Therefore, when the list is full, every session
/// that started before the oldest listed one also counts as revoked.
pub const REVOKED_SESSIONS_MAX: usize = 1_024;
/// The maximum number of sessions that a node accepts although it cannot read the sign-outs. Beyond this limit, the
/// oldest one ends.
pub const OUTAGE_SESSIONS_MAX: usize = 1_024;
/// The time for which a login or a request waits for the sign-outs of its account.
pub const SESSION_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for which a request waits for the sign-outs if they were already unreadable at its login.
pub const OUTAGE_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
