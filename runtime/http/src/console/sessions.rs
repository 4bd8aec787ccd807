//! Console sessions, implemented as JSON Web Tokens (http-api 15.1).

use super::{Account, ConsoleOptions};
use crate::api::Api;
use crate::auth::{Revocations, SessionError, SessionId, SessionState};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::{DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::time::Duration;
use wukong_net::peers::ClusterSecrets;

/// The claims of a session token (RFC 7519).
#[derive(Serialize, Deserialize)]
struct Claims {
    iss: String,
    /// The expiry time in Unix seconds.
    exp: u64,
    #[serde(flatten)]
    id: SessionId,
    /// The ID of the data that stores the session's sign-out. Other data, such as a restored backup, may lack it.
    #[serde(default)]
    data_id: String,
}

/// A parsed session token whose signature is not checked yet.
pub struct SessionToken<'a> {
    encoded: &'a [u8],
    claims: Claims,
}

impl<'a> SessionToken<'a> {
    /// Returns `None` if `token` does not have the form of a session token.
    pub fn parse(token: &'a [u8]) -> Option<Self> {
        Some(Self { encoded: token, claims: jsonwebtoken::dangerous::insecure_decode_claims(token).ok()? })
    }
}

/// Issues, verifies and revokes session tokens.
pub struct Sessions {
    secret: String,
    /// Other secrets whose tokens are valid. The list is empty unless the operator is replacing a secret.
    accepted_secrets: Vec<String>,
    issuer: String,
    lifetime: Duration,
    revocations: Revocations,
}

impl Sessions {
    /// Uses the first of these signing secrets that exists: `jwt.secret`, a hash of the cluster secret, and the
    /// generated secret. All nodes of a cluster therefore accept each other's tokens.
    pub fn new(options: &ConsoleOptions, cluster: Option<&ClusterSecrets>, revocations: Revocations) -> Self {
        crate::jwt::provider::install();
        let cluster_secrets = cluster.filter(|_| options.secret.is_none()).into_iter().flat_map(ClusterSecrets::all);
        let mut derived =
            cluster_secrets.map(|secret| BASE64.encode(Sha256::digest(format!("console sessions {secret}"))));
        Self {
            secret: options.secret.clone().or_else(|| derived.next()).unwrap_or_else(|| revocations.generated_secret()),
            accepted_secrets: derived.chain(options.accepted_secret.clone()).collect(),
            issuer: options.issuer.clone(),
            lifetime: options.session_lifetime,
            revocations,
        }
    }

    /// Returns the signing key of an account.
    ///
    /// The key consists of the secret and the account's password hash. A password change therefore invalidates the
    /// account's sessions. Also, an attacker who knows only `jwt.secret` (for example, because it was copied from a
    /// public example) cannot forge a token.
    fn key(secret: &str, account: &Account) -> Vec<u8> {
        [secret.as_bytes(), &account.password_hash.0].concat()
    }

    /// Returns a new session token and its expiry time in Unix seconds.
    pub async fn issue_token(&self, api: &Api, account: &Account) -> Result<(String, u64), SessionError> {
        let id = SessionId::new(&account.name)?;
        self.revocations.on_login(&api.core, &id).await;
        let exp = id.iat + self.lifetime.as_secs();
        let claims = Claims { iss: self.issuer.clone(), exp, id, data_id: api.settings.data_id.clone() };
        let key = EncodingKey::from_secret(&Self::key(&self.secret, account))?;
        Ok((jsonwebtoken::encode(&Header::default(), &claims, &key)?, exp))
    }

    /// Returns the account of a token, or `None` if the token is forged or has expired.
    pub fn verify<'a>(&self, token: &SessionToken<'_>, accounts: &'a [Account]) -> Option<&'a Account> {
        // The default accepts only HS256. With these two values, a token is invalid from the second `exp` on.
        let validation = Validation { leeway: 0, reject_tokens_expiring_in_less_than: 1, ..Validation::default() };
        accounts.iter().filter(|account| account.name == token.claims.id.username).find(|account| {
            std::iter::once(&self.secret).chain(&self.accepted_secrets).any(|secret| {
                let key = DecodingKey::from_secret(&Self::key(secret, account));
                key.and_then(|key| jsonwebtoken::decode::<Claims>(token.encoded, &key, &validation)).is_ok()
            })
        })
    }

    /// Returns whether a verified session was signed out.
    pub async fn state(&self, api: &Api, token: &SessionToken<'_>) -> SessionState {
        if token.claims.data_id != api.settings.data_id {
            return SessionState::Revoked;
        }
        self.revocations.check(&api.core, &token.claims.id).await
    }

    /// Revokes a verified session. Fails unless the revocation is committed.
    pub async fn revoke(&self, api: &Api, token: &SessionToken<'_>) -> Result<(), SessionError> {
        self.revocations.revoke(&api.core, &token.claims.id).await
    }
}
