//! Verifies the JWTs with which users log in and call the client API (docs/guide/jwt.md).
//!
//! This module checks the signature and the claims. The core checks the times, bans and forced logouts.

mod claims;
mod jwks;
pub(crate) mod jwks_file;
mod limits;
pub(crate) mod provider;
mod settings;

pub use claims::RequiredClaim;
pub use settings::{JwtSettings, JwtSetupError};

use claims::Payload;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation};
use jwks::Jwks;
use std::path::Path;
use std::sync::{Arc, Mutex};
use wukong_api::api::auth::{JWT_VERIFIER, JwtClaims};
use wukong_api::api::hooks::{HookCall, HookPayload, HookResult};
use wukong_api::error::JwtError;
use wukong_hooks::webhook::{self, HttpSender};
use wukong_hooks::{CallFuture, HookCaller, Hub};
use wukong_services::metrics::Metric;
use wukong_types::stats::HealthCode;
use wukong_util::sync::lock;

/// The user and the claims of a token that the settings accept.
pub(crate) struct VerifiedToken {
    pub uid: String,
    pub claims: JwtClaims,
}

/// The keys and the rules that a reload replaces.
struct Policy {
    keys: Vec<DecodingKey>,
    validation: Validation,
    required_claims: Vec<RequiredClaim>,
}

impl Policy {
    fn load(settings: &JwtSettings) -> Result<Self, JwtSetupError> {
        let validate_aud = !settings.ignores_audience();
        let mut validation = Validation { validate_exp: false, validate_aud, ..Validation::default() };
        if !settings.audiences.is_empty() {
            validation.set_audience(&settings.audiences);
            validation.required_spec_claims.insert("aud".to_owned());
        }
        if !settings.issuers.is_empty() {
            validation.set_issuer(&settings.issuers);
            validation.required_spec_claims.insert("iss".to_owned());
        }
        Ok(Self { keys: settings.load_keys()?, validation, required_claims: settings.required_claims.clone() })
    }

    /// Checks a token with the first of `keys` that verifies its signature.
    fn decode<'a>(
        &self,
        token: &str,
        algorithm: Algorithm,
        keys: impl Iterator<Item = &'a DecodingKey>,
    ) -> Result<Payload, JwtError> {
        let validation = Validation { algorithms: vec![algorithm], ..self.validation.clone() };
        keys.map(|key| jsonwebtoken::decode::<Payload>(token, key, &validation))
            .map(|result| result.map(|data| data.claims).map_err(|error| classify(error.kind())))
            .find(|result| !matches!(result, Err(JwtError::Signature)))
            .unwrap_or(Err(JwtError::Signature))
    }
}

fn classify(error: &ErrorKind) -> JwtError {
    match error {
        ErrorKind::InvalidSignature => JwtError::Signature,
        ErrorKind::InvalidAudience => JwtError::Audience,
        ErrorKind::InvalidIssuer => JwtError::Issuer,
        ErrorKind::MissingRequiredClaim(name) if name == "aud" => JwtError::Audience,
        ErrorKind::MissingRequiredClaim(name) if name == "iss" => JwtError::Issuer,
        ErrorKind::MissingRequiredClaim(_) | ErrorKind::InvalidClaimFormat(_) | ErrorKind::Json(_) => JwtError::Claims,
        _ => JwtError::Malformed,
    }
}

/// Verifies JWTs with the keys of the `loginJwt` settings. Every node has one, even if it has no keys.
pub struct JwtVerifier {
    is_enabled: bool,
    uid_claim: String,
    policy: Mutex<Arc<Policy>>,
    jwks: Option<Arc<Jwks>>,
}

impl JwtVerifier {
    /// Reads the key files. The client for the JWKS trusts the same root certificates as `webhooks`.
    ///
    /// # Errors
    /// Fails if a setting or a key file is invalid.
    pub fn new(settings: &JwtSettings, webhooks: &webhook::Settings) -> Result<Arc<Self>, JwtSetupError> {
        provider::install();
        let policy = Mutex::new(Arc::new(Policy::load(settings)?));
        let sender = settings.jwks_url.clone().map(|url| HttpSender::new(url, webhooks, limits::JWKS_TIMEOUT));
        let jwks = sender.transpose()?.map(|sender| Arc::new(Jwks::new(sender)));
        Ok(Arc::new(Self { is_enabled: settings.is_enabled(), uid_claim: settings.uid_claim.clone(), policy, jwks }))
    }

    /// Starts to serve the shards and to fetch the JWKS, on the `hooks` thread. `data_dir` holds the last JWKS.
    pub fn start(self: &Arc<Self>, hub: &Hub, data_dir: &Path) {
        hub.register(JWT_VERIFIER, "loginJwt", self.clone());
        if let Some(jwks) = &self.jwks {
            jwks.clone().start(hub.runtime(), data_dir);
        }
    }

    /// Replaces the secrets, public keys, audiences, issuers and required claims, and fetches the JWKS again.
    ///
    /// # Errors
    /// Fails without a change if a setting or a key file is invalid, or if the change needs a restart.
    pub fn reload(&self, settings: &JwtSettings) -> Result<(), JwtSetupError> {
        if (settings.is_enabled(), settings.jwks_url.is_some()) != (self.is_enabled, self.jwks.is_some())
            || settings.uid_claim != self.uid_claim
        {
            return Err(JwtSetupError::NeedsRestart);
        }
        let policy = Arc::new(Policy::load(settings)?);
        *lock(&self.policy) = policy;
        self.jwks.iter().for_each(|jwks| jwks.wake.notify_one());
        Ok(())
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Verifies a token for `uid`, or for any user if that is `None`. Returns `Ok(None)` if no known key matches and
    /// the JWKS is unavailable.
    pub(crate) async fn verify(&self, token: &str, uid: Option<&str>) -> Result<Option<VerifiedToken>, JwtError> {
        let header = jsonwebtoken::decode_header(token).map_err(|_| JwtError::Malformed)?;
        let policy = lock(&self.policy).clone();
        let cached = self.jwks.as_ref().map(|jwks| jwks.cached()).unwrap_or_default();
        let mut result = policy.decode(token, header.alg, cached.keys_for(&header).chain(&policy.keys));
        let id = header.kid.as_deref();
        let may_have_new_key = header.alg.family() != AlgorithmFamily::Hmac && !id.is_some_and(|id| cached.has_key(id));
        if let Some(jwks) = self.jwks.as_ref().filter(|_| may_have_new_key)
            && matches!(result, Err(JwtError::Signature))
        {
            let Some(fresh) = jwks.refresh(id).await else { return Ok(None) };
            result = policy.decode(token, header.alg, fresh.keys_for(&header));
        }
        let payload = result?;
        payload.check(&policy.required_claims)?;
        let token = VerifiedToken { uid: payload.uid(&self.uid_claim)?, claims: payload.claims() };
        if uid.is_some_and(|uid| uid != token.uid) { Err(JwtError::Subject) } else { Ok(Some(token)) }
    }

    /// Returns the health problem of the JWKS and its count, if there is a problem.
    pub(crate) fn problem(&self) -> Option<(HealthCode, u64)> {
        self.jwks.as_ref()?.cached().problem()
    }

    /// Returns the metrics of the JWKS. They are 0 without one.
    #[must_use]
    pub fn metrics(&self) -> [Metric; 3] {
        let state = self.jwks.as_ref().map(|jwks| jwks.cached()).unwrap_or_default();
        [
            Metric::gauge("wukongim_jwks_keys", "Usable keys from loginJwt.jwksUrl.")
                .with_value(state.key_count() as u64),
            Metric::counter("wukongim_jwks_requests", "Requests to loginJwt.jwksUrl.").with_value(state.requests),
            Metric::counter("wukongim_jwks_failures", "Failed requests to loginJwt.jwksUrl.")
                .with_value(state.failures),
        ]
    }
}

impl HookCaller for JwtVerifier {
    fn call(self: Arc<Self>, call: HookCall) -> CallFuture {
        Box::pin(async move {
            let HookPayload::CheckToken(login) = call.payload else {
                return HookResult::Failed("loginJwt only checks tokens".into());
            };
            match self.verify(&login.token, Some(&login.uid)).await {
                Ok(Some(token)) => HookResult::Jwt(Box::new(token.claims)),
                Ok(None) => HookResult::Unavailable("the key is unknown, and loginJwt.jwksUrl is unavailable".into()),
                Err(error) => HookResult::InvalidJwt(error),
            }
        })
    }
}
