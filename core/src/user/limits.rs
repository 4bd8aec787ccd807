//! Limits of logins and presence.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Delay before the connection of a banned user is closed. It is zero, so no further input of that user is accepted.
pub const BAN_CLOSE_DELAY: Duration = Duration::ZERO;
/// Size in bytes of the longest token whose login may use all of `LOGINS_MAX`.
const SHORT_TOKEN_BYTES: usize = 4 * KIB;
/// Returns the queue length at which a login with a token of `token_bytes` is rejected. It is lower for long tokens, so
/// that the tokens in one queue take less than 140 MiB.
pub fn logins_max(token_bytes: usize) -> usize {
    LOGINS_MAX / token_bytes.div_ceil(SHORT_TOKEN_BYTES).max(1)
}
/// Maximum number of offline users whose rate limiter (a token bucket) is retained because it has not refilled yet.
/// Above it, the buckets that are closest to full are dropped.
pub const RATE_LIMIT_OFFLINE_USERS_MAX: usize = 65_536;
/// Time for which a new slot leader waits for the next page of the presence resyncs of the nodes that are connected to
/// it. After this time without progress, the leader continues without the missing resyncs.
pub const PRESENCE_RESYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a slot leader proposes its `PresenceWatermarks` again after the proposal failed. The watermarks
/// identify connections that may have missed a push or a kick.
pub const PRESENCE_WATERMARKS_BACKOFF: Duration = Duration::from_millis(100);
/// Time for which a connection stays open after its JWT has expired, so that a late renewal still succeeds.
pub const JWT_EXPIRY_GRACE: Duration = Duration::from_secs(10);
/// Maximum number of resynced connections that one load checks for revocations. A slot has one such load in flight. It
/// is small, because the loads of messages wait behind it.
pub const REVOCATION_CHECKS_PER_LOAD: usize = 32;
