//! The users, JWTs and renewals of the session workload. All times are simulated nanoseconds.

use super::{ConnInfo, ConnIx, History};
use wukong_api::api::account::EndDevice;
use wukong_api::api::{ApiRequest, QuitDevices};
use wukong_proto::Text;

/// The uids with this prefix log in only with JWTs that have no `device_flag` and are older than every logout.
pub const UID_PREFIX: &str = "session";
const TOKEN_PREFIX: &str = "eyJ.expires.";
const SECOND_TOKEN_SUFFIX: &str = "-second";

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

/// Returns the expiry of a result of [`token`] or [`second_token`], or `None` for any other token.
#[must_use]
pub fn token_expiry(token: &str) -> Option<u64> {
    token.strip_prefix(TOKEN_PREFIX)?.trim_end_matches(SECOND_TOKEN_SUFFIX).parse().ok()
}

/// Returns a JWT like that of [`token`], but with a later time of issue.
#[must_use]
pub fn second_token(expires_at: u64) -> Text {
    format!("{}{SECOND_TOKEN_SUFFIX}", token(expires_at)).into()
}

/// Returns the time of issue of a result of [`token`] or [`second_token`], in Unix milliseconds.
#[must_use]
pub fn token_issued_ms(token: &str) -> u64 {
    token.ends_with(SECOND_TOKEN_SUFFIX).into()
}

impl ConnInfo {
    /// Returns whether this is a connection of the device that `request` ends.
    pub(crate) fn belongs_to(&self, h: &History, request: &EndDevice) -> bool {
        self.device_id == request.device_id && h.users[self.user as usize] == request.uid
    }

    /// Returns the expiry of the JWT in the CONNECT, or `None` if its token does not expire.
    #[must_use]
    pub fn token_expiry(&self) -> Option<u64> {
        token_expiry(self.token.as_ref()?)
    }
}

/// Returns the user whom `request` logs out, and the device flags of the connections that it must close.
///
/// The end of a device revokes its token. The simulated devices of a user share a token exactly if they share a flag.
pub(crate) fn logged_out_flags<'a>(h: &History, request: &'a ApiRequest) -> Option<(&'a Text, Vec<u8>)> {
    match request {
        ApiRequest::QuitDevices(QuitDevices { uid, flags }) => {
            Some((uid, if uid.starts_with(UID_PREFIX) { (0..=u8::MAX).collect() } else { flags.clone() }))
        }
        ApiRequest::EndDevice(end) => {
            let conn = h.conns.iter().find(|conn| conn.belongs_to(h, end));
            Some((&end.uid, Vec::from_iter(conn.map(|conn| conn.flag))))
        }
        _ => None,
    }
}
