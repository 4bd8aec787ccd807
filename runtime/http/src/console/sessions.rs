//! Console sessions, implemented as JSON Web Tokens (http-api 15.1).
//!
//! Only tokens that a console issued are valid, and a console always signs with the algorithm HS256. Verification
//! therefore assumes HS256 and never parses the token's header.

use super::{Account, ConsoleOptions};
use crate::auth::{Revocations, SessionId, SessionState};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use hmac::{Hmac, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::Duration;
use wukong_net::cluster::Cluster;
use wukong_util::clock::wall_ms;

const HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;

/// The claims of a session token (RFC 7519).
#[derive(Serialize, Deserialize)]
struct Claims {
    iss: String,
    /// The expiry time in Unix seconds.
    exp: u64,
    #[serde(flatten)]
    id: SessionId,
    /// The node that issued the token, if that node could not reach a majority of the cluster. That node also accepts
    /// the session without a majority, so that operators can use the console during an outage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    isolated_node: Option<u16>,
}

/// A parsed session token whose signature is not checked yet.
pub struct SessionToken<'a> {
    signing_input: &'a str,
    signature: &'a str,
    claims: Claims,
}

impl<'a> SessionToken<'a> {
    /// Returns `None` if `token` does not have the form of a session token.
    pub fn parse(token: &'a [u8]) -> Option<Self> {
        let (signing_input, signature) = std::str::from_utf8(token).ok()?.rsplit_once('.')?;
        let claims = serde_json::from_slice(&BASE64.decode(signing_input.split_once('.')?.1).ok()?).ok()?;
        Some(Self { signing_input, signature, claims })
    }
}

/// Issues, verifies and revokes session tokens.
pub struct Sessions {
    secret: String,
    issuer: String,
    lifetime: Duration,
    revocations: Arc<Revocations>,
}

impl Sessions {
    /// Uses the first of these signing secrets that exists: `jwt.secret`, a hash of the cluster secret, and the
    /// generated secret. All nodes of a cluster therefore accept each other's tokens.
    pub fn new(options: &ConsoleOptions, cluster_secret: Option<&str>, revocations: Arc<Revocations>) -> Self {
        let derived = cluster_secret.map(|secret| BASE64.encode(Sha256::digest(format!("console sessions {secret}"))));
        Self {
            secret: options.secret.clone().or(derived).unwrap_or_else(|| revocations.generated_secret()),
            issuer: options.issuer.clone(),
            lifetime: options.session_lifetime,
            revocations,
        }
    }

    /// Returns the HMAC of `signing_input` for an account.
    ///
    /// The key consists of the secret and the account's password hash. A password change therefore invalidates the
    /// account's sessions. Also, an attacker who knows only `jwt.secret` (for example, because it was copied from a
    /// public example) cannot forge a token.
    fn mac(&self, account: &Account, signing_input: &str) -> Hmac<Sha256> {
        let key = [self.secret.as_bytes(), &account.password_hash.0].concat();
        Hmac::<Sha256>::new_from_slice(&key).expect("HMAC takes keys of any length").chain_update(signing_input)
    }

    /// Returns a new session token and its expiry time in Unix seconds.
    pub fn issue_token(&self, cluster: Option<&Arc<Cluster>>, account: &Account) -> Result<(String, u64), String> {
        let id = SessionId::new(&account.name)?;
        let exp = id.iat + self.lifetime.as_secs();
        let isolated_node = cluster.filter(|c| c.no_majority_error().is_some()).map(|cluster| cluster.node().0);
        let claims = Claims { iss: self.issuer.clone(), exp, id, isolated_node };
        let signing_input =
            format!("{}.{}", BASE64.encode(HEADER), BASE64.encode(serde_json::json!(claims).to_string()));
        let signature = BASE64.encode(self.mac(account, &signing_input).finalize().into_bytes());
        Ok((format!("{signing_input}.{signature}"), exp))
    }

    /// Returns the account of a token, or `None` if the token is forged or has expired.
    pub fn verify<'a>(&self, token: &SessionToken<'_>, accounts: &'a [Account]) -> Option<&'a Account> {
        let signature = BASE64.decode(token.signature).ok()?;
        let mut candidates = accounts.iter().filter(|account| account.name == token.claims.id.username);
        let account =
            candidates.find(|account| self.mac(account, token.signing_input).verify_slice(&signature).is_ok());
        account.filter(|_| wall_ms() / 1_000 < token.claims.exp)
    }

    /// Returns whether a verified session was signed out, or `None` if too few nodes respond to decide that.
    pub async fn state(&self, cluster: Option<&Arc<Cluster>>, token: &SessionToken<'_>) -> Option<SessionState> {
        let Claims { id, isolated_node, .. } = &token.claims;
        let is_own = cluster.is_some_and(|cluster| Some(cluster.node().0) == *isolated_node);
        self.revocations.check(cluster, id).await.or_else(|| is_own.then(|| self.revocations.local_state(id)))
    }

    /// Revokes a verified session. Fails unless a majority of the nodes has stored the revocation.
    pub async fn revoke(&self, cluster: Option<&Arc<Cluster>>, token: &SessionToken<'_>) -> Result<(), String> {
        self.revocations.clone().revoke(cluster, token.claims.id.clone()).await
    }
}
