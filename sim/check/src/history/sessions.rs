//! The users, JWTs and renewals of the session workload. All times are simulated nanoseconds.

use super::{ConnInfo, ConnIx};
use wukong_proto::Text;

/// The uids with this prefix log in only with JWTs that have no `device_flag` and are older than every logout.
pub const UID_PREFIX: &str = "session";
const TOKEN_PREFIX: &str = "eyJ.expires.";

/// A request to renew the JWT of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Renewal {
    /// The connection that the request names.
    pub conn: ConnIx,
    /// The expiry of the new JWT.
    pub expires_at: u64,
    /// Whether the server has reported success.
    pub is_confirmed: bool,
}

/// Returns a JWT that expires at the given time.
#[must_use]
pub fn token(expires_at: u64) -> Text {
    format!("{TOKEN_PREFIX}{expires_at}").into()
}

/// Returns the expiry of a result of [`token`], or `None` for any other token.
#[must_use]
pub fn token_expiry(token: &str) -> Option<u64> {
    token.strip_prefix(TOKEN_PREFIX)?.parse().ok()
}

impl ConnInfo {
    /// Returns the expiry of the JWT in the CONNECT, or `None` if its token does not expire.
    #[must_use]
    pub fn token_expiry(&self) -> Option<u64> {
        token_expiry(self.token.as_ref()?)
    }
}

/// Returns the device flags of the connections that a logout of `flags` must close.
pub(crate) fn logged_out_flags(uid: &str, flags: &[u8]) -> Vec<u8> {
    if uid.starts_with(UID_PREFIX) { (0..=u8::MAX).collect() } else { flags.to_vec() }
}
