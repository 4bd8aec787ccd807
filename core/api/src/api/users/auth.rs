//! The claims of a JWT, and the requests that authenticate a user and renew a session (semantics 3.9).

use crate::api::spec::{CheckResult, Validate, check_uid, invalid};
use crate::limits::{DEVICE_ID_MAX, TOKEN_MAX};
use serde::{Deserialize, Serialize};
use wukong_base::error::JwtError;
use wukong_base::ids::Receiver;
use wukong_proto::Text;

/// The receiver that verifies the signature, subject, audience and issuer of a JWT. It responds to a token check with
/// [`HookResult::Jwt`](crate::api::hooks::HookResult::Jwt). Its ID is an unused one of the search indexes.
pub const JWT_VERIFIER: Receiver = Receiver(Receiver::FIRST_PLUGIN.0 - 1);
const _: () = assert!(Receiver::SEARCH.0 as usize + crate::limits::BOOTSTRAP_NODES_MAX <= JWT_VERIFIER.0 as usize);

/// Returns whether `token` has the form of a JWT: three parts, of which the first is a JSON object in base64.
#[must_use]
pub fn looks_like_jwt(token: &str) -> bool {
    token.starts_with('e') && token.split('.').count() == 3
}

/// The claims of a JWT whose signature is valid. All times are Unix milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JwtClaims {
    /// The claim `iat`.
    pub issued_ms: u64,
    /// The later one of the claims `iat` and `nbf`.
    pub not_before_ms: u64,
    /// The claim `exp`.
    pub expires_ms: u64,
    /// The only device type that may log in with the JWT. `None` allows all types.
    pub device_flag: Option<u8>,
    /// The device level: 0 slave, 1 master.
    pub device_level: u8,
}

/// The proof of a user's identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credential {
    /// A JWT for the user, which the caller has verified.
    Jwt(JwtClaims),
    /// A token that must equal a stored one. Unlike in a CONNECT, a visitor always needs it.
    Stored {
        /// The token that the client presented.
        token: Text,
        /// The device type for which the token must be stored.
        device_flag: u8,
    },
}

/// Checks that a credential is currently valid and that its user is not banned. The response is the reason for the
/// rejection, if there is one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authenticate {
    /// The user to authenticate.
    pub uid: Text,
    /// The credential to check.
    pub credential: Credential,
}

impl Validate for Authenticate {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// Replaces the JWT of one open connection, which then stays open until the new JWT expires (semantics 3.9.7).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewSession {
    /// The user of the connection.
    pub uid: Text,
    /// The device ID of the connection.
    pub device_id: Text,
    /// The JWT of the connection's login or last renewal.
    pub previous_token: Text,
    /// The new JWT, which the caller has verified for `uid`.
    pub token: Text,
    /// The claims of `token`.
    pub claims: JwtClaims,
}

/// The result of a [`RenewSession`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenewalResult {
    /// The connection has the new JWT.
    Renewed,
    /// The request matches no connection, or several.
    NoMatch,
    /// The new JWT is not valid at this time.
    Rejected(JwtError),
}

impl Validate for RenewSession {
    fn check(&self) -> CheckResult {
        if self.token.len().max(self.previous_token.len()) > TOKEN_MAX || self.device_id.len() > DEVICE_ID_MAX {
            return invalid("token, previous_token or device_id is too long; send values that a login accepts");
        }
        check_uid(&self.uid)
    }
}
