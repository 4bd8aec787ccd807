//! Signs JWTs for servers that have the `loginJwt` settings.

use super::Server;
use super::monitor::series;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use ring::signature::Ed25519KeyPair;
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Login, ReasonCode};

/// The secret that signs [`token`].
pub const SECRET: &str = "a-test-secret-of-at-least-32-bytes";
/// The flag that makes a server accept [`SECRET`].
pub const FLAG: &str = "--login-jwt-secret=a-test-secret-of-at-least-32-bytes";

/// Returns the time in Unix seconds.
#[must_use]
pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Returns the claims of a token for `uid` that is issued now and valid for an hour.
#[must_use]
pub fn claims(uid: &str) -> Value {
    json!({"sub": uid, "iat": now(), "exp": now() + 3600})
}

/// Returns a valid token for `uid`.
#[must_use]
pub fn token(uid: &str) -> String {
    sign(&claims(uid), SECRET)
}

/// Returns a correctly signed token for `uid` that expired an hour ago.
#[must_use]
pub fn expired_token(uid: &str) -> String {
    sign(&json!({"sub": uid, "iat": now() - 7200, "exp": now() - 3600}), SECRET)
}

/// Returns a token for `uid` that is signed with another secret.
#[must_use]
pub fn forged_token(uid: &str) -> String {
    sign(&claims(uid), "another-secret-of-at-least-32-bytes")
}

/// Signs `claims` with HS256.
#[must_use]
pub fn sign(claims: &Value, secret: impl AsRef<[u8]>) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref());
    encode(&json!({"alg": "HS256", "typ": "JWT"}), claims, |message| hmac::sign(&key, message))
}

/// Builds a token with any header. `sign` returns the signature of its argument.
pub fn encode<S: AsRef<[u8]>>(header: &Value, claims: &Value, sign: impl FnOnce(&[u8]) -> S) -> String {
    let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(sign(message.as_bytes())))
}

/// An Ed25519 key pair with a key ID.
pub struct SigningKey {
    id: String,
    /// The key pair, which also has the PEM and raw forms of the public key.
    pub pair: rcgen::KeyPair,
}

impl SigningKey {
    /// Generates a key whose `kid` is `id`.
    #[must_use]
    pub fn new(id: &str) -> Self {
        Self { id: id.to_owned(), pair: rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap() }
    }

    /// Returns the public key as an entry of a JWKS.
    #[must_use]
    pub fn jwk(&self) -> Value {
        json!({"kty": "OKP", "crv": "Ed25519", "kid": self.id, "x": URL_SAFE_NO_PAD.encode(self.pair.public_key_raw())})
    }

    /// Signs `claims` with EdDSA.
    #[must_use]
    pub fn sign(&self, claims: &Value) -> String {
        let key = Ed25519KeyPair::from_pkcs8(self.pair.serialized_der()).unwrap();
        encode(&json!({"alg": "EdDSA", "kid": self.id}), claims, |message| key.sign(message))
    }
}

/// Logs in over TCP with device flag 0.
///
/// # Errors
/// Fails if the server does not accept the login.
pub fn log_in(server: &Server, uid: &str, token: &str) -> Result<Connection, ConnectError> {
    Connection::connect(&server.tcp(), &Login { token: token.into(), device_flag: 0, ..Login::new(uid) })
}

/// Asserts that a login is rejected, and that `wukongim_logins_refused_total` counts it under `reason`.
#[track_caller]
pub fn assert_rejected(server: &Server, uid: &str, token: &str, reason: &str) {
    let name = format!("wukongim_logins_refused_total{{reason=\"{reason}\"}}");
    let count = || series(&server.metrics()).filter(|(other, _)| *other == name).map(|(_, n)| n as u64).sum::<u64>();
    let (before, result) = (count(), log_in(server, uid, token).map(drop));
    let expected = if reason == "banned" { ReasonCode::BAN } else { ReasonCode::AUTH_FAIL };
    assert!(matches!(result, Err(ConnectError::Refused(code)) if code == expected), "{reason}, {token}: {result:?}");
    assert_eq!(count(), before + 1, "{reason}, {token}: {}", server.log_tail());
}
