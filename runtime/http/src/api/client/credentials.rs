//! Determines the user of a request from its `Authorization` header, and applies that user's limits.

use super::limits::QUEUE_TIMEOUT;
use super::rate_limiter::InFlight;
use super::{ClientApi, error, run_to_completion};
use crate::api::HttpError;
use crate::api::routes::call_shard;
use crate::api::user_auth::{UserAuthError, describe_rejection};
use crate::auth::{AuthError, Source};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::OwnedSemaphorePermit;
use wukong_api::api::account::{JwtId, LoginToken};
use wukong_api::api::auth::{JwtClaims, looks_like_jwt};
use wukong_api::api::retention::ReadAppliedIndex;
use wukong_api::error::{LoginError, Refusal};
use wukong_api::ids::slot_of;
use wukong_api::limits::TOKEN_MAX;
use wukong_api::network::Network;
use wukong_proto::Uid;
use wukong_util::limits::SLOTS;

/// The device flag of a request without `X-WK-Device-Flag`: web.
const DEVICE_FLAG_DEFAULT: u8 = 1;

/// Identifies the logouts that revoke a request's token, so that they also end a registration for push notifications.
#[derive(Clone, Copy, Debug)]
pub(in crate::api) struct LoginScope {
    /// The only device type for which the token is valid. `None` if every logout revokes it.
    pub device_flag: Option<u8>,
    /// The token.
    pub token: LoginToken,
    /// The applied index of the user's slot from before the last check of the token.
    pub index: u64,
}

/// The claims of the JWT from which a user's name and avatar come. `null` if the token is not a JWT.
#[derive(Clone)]
pub(in crate::api) struct ProfileClaims(pub serde_json::Value);

/// The unverified credentials of a request.
struct Credentials {
    /// The uid of the `Basic` scheme. `None` for a bearer token, which names the user itself.
    uid: Option<String>,
    token: String,
    device_flag: u8,
}

impl Credentials {
    fn parse(headers: &HeaderMap) -> Result<Self, HttpError> {
        let reject = |code| {
            let msg = "send `Authorization: Bearer JWT` or `Authorization: Basic base64(uid:token)`";
            error(StatusCode::UNAUTHORIZED, code, msg)
        };
        let value = headers.get(header::AUTHORIZATION).ok_or_else(|| reject("token_missing"))?;
        let (uid, token) = value.to_str().ok().and_then(parse_authorization).ok_or_else(|| reject("token_invalid"))?;
        let device_flag = headers
            .get("x-wk-device-flag")
            .map_or(Some(DEVICE_FLAG_DEFAULT), |flag| flag.to_str().ok()?.parse().ok())
            .ok_or_else(|| HttpError::new("X-WK-Device-Flag must be an integer from 0 to 255"))?;
        Ok(Self { uid, token, device_flag })
    }
}

/// Returns the uid, if the scheme has one, and the token. Returns `None` if `value` is malformed.
fn parse_authorization(value: &str) -> Option<(Option<String>, String)> {
    match value.split_once(' ')? {
        (scheme, token) if scheme.eq_ignore_ascii_case("bearer") => Some((None, token.trim().to_owned())),
        (scheme, pair) if scheme.eq_ignore_ascii_case("basic") => {
            let pair = String::from_utf8(STANDARD.decode(pair.trim()).ok()?).ok()?;
            let (uid, token) = pair.split_once(':')?;
            // The scheme cannot carry a colon in the user name. No uid contains `#`, so that character stands for it.
            Some((Some(uid.replace('#', ":")), token.to_owned()))
        }
        _ => None,
    }
}

pub(super) fn rate_limited() -> HttpError {
    error(StatusCode::TOO_MANY_REQUESTS, "rate_limited", "this user makes too many requests; try again in a second")
}

impl ClientApi {
    /// Returns the verified uid of the request, and the permit that counts the request for that user.
    pub(super) async fn authenticate(self: &Arc<Self>, head: &Parts) -> Result<(Uid, InFlight), HttpError> {
        let credentials = Credentials::parse(&head.headers)?;
        let source = self.manager.caller(&head.extensions, &head.headers).source;
        let address = Network::from_ip(source.client);
        // Verification is work for a shard or the backend, so it has a limit too. Its key is not the claimed uid alone,
        // because any caller could then use up the requests of that user.
        let verifying = match &credentials.uid {
            Some(uid) if !self.manager.auth.allows_user_token(uid, source) => {
                return Err(HttpError::from(AuthError::Throttled).with_error_code("too_many_wrong_tokens"));
            }
            Some(uid) => self.verifications.acquire((uid, address), Instant::now()),
            None => self.verifications.acquire(&credentials.token, Instant::now()),
        }
        .ok_or_else(rate_limited)?;
        let address_permit = self.acquire_address_permit(&credentials, address).await?;
        let client = Arc::clone(self);
        let uid = run_to_completion(async move {
            let _permits = (verifying, address_permit);
            client.verify(credentials, source).await
        })
        .await?;
        let in_flight = self.users.acquire(uid.as_str(), Instant::now()).ok_or_else(rate_limited)?;
        Ok((uid, in_flight))
    }

    /// Checks that the credentials of an authenticated request are still valid. The request is not counted again.
    pub(super) async fn authenticate_again(self: &Arc<Self>, head: &Parts) -> Result<(), HttpError> {
        let client = Arc::clone(self);
        let credentials = Credentials::parse(&head.headers)?;
        let source = self.manager.caller(&head.extensions, &head.headers).source;
        run_to_completion(async move { client.verify(credentials, source).await.map(drop) }).await
    }

    /// Returns the claims of the request's token, or `None` if that is not a valid JWT of `uid`.
    pub(super) async fn jwt_claims(&self, head: &Parts, uid: &str) -> Option<serde_json::Value> {
        let token = Credentials::parse(&head.headers).ok()?.token;
        // The request may have been authenticated by a stored token that only has the form of a JWT.
        self.manager.user_auth.jwt.as_ref()?.verify(&token, Some(uid)).await.ok()??;
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()
    }

    /// Returns the scope of an authenticated request. The caller must authenticate the request again afterwards.
    pub(super) async fn login_scope(&self, head: &Parts, uid: &str) -> Result<LoginScope, HttpError> {
        let Credentials { token, device_flag, .. } = Credentials::parse(&head.headers)?;
        let verified = match self.manager.user_auth.jwt.as_ref().filter(|_| looks_like_jwt(&token)) {
            // A stored token can have the form of a JWT.
            Some(jwt) => jwt.verify(&token, Some(uid)).await.ok(),
            None => None,
        };
        let (device_flag, token) = match verified {
            Some(jwt) => {
                let JwtClaims { issued_ms, device_flag, .. } = jwt.ok_or(Refusal::Busy)?.claims;
                (device_flag, LoginToken::Jwt(JwtId { issued_ms, device_flag }))
            }
            None => (Some(device_flag), LoginToken::Stored),
        };
        let index = call_shard(&self.api, ReadAppliedIndex { slot: slot_of(uid, SLOTS) }).await?;
        Ok(LoginScope { device_flag, token, index })
    }

    /// Waits for a permit if `address` sends many wrong tokens. Bearer tokens and correctly signed JWTs need none.
    async fn acquire_address_permit(
        &self,
        credentials: &Credentials,
        address: Network,
    ) -> Result<Option<OwnedSemaphorePermit>, Refusal> {
        let (Some(uid), token) = (credentials.uid.as_deref(), credentials.token.as_str()) else { return Ok(None) };
        let Some(permits) = self.wrong_tokens.throttle(address, uid, token, Instant::now()) else { return Ok(None) };
        if let Some(jwt) = &self.manager.user_auth.jwt
            && token.len() <= TOKEN_MAX
            && looks_like_jwt(token)
            && matches!(jwt.verify(token, Some(uid)).await, Ok(Some(_)))
        {
            return Ok(None);
        }
        let permit = tokio::time::timeout(QUEUE_TIMEOUT, permits.acquire_owned()).await;
        permit.map(Result::ok).map_err(|_| Refusal::Busy)
    }

    /// Returns the user who owns `credentials`, and records the result in the throttles.
    async fn verify(&self, credentials: Credentials, source: Source) -> Result<Uid, HttpError> {
        let Credentials { uid, token, device_flag } = credentials;
        let address = Network::from_ip(source.client);
        let result = self.manager.authenticate_user(uid.as_deref(), &token, device_flag).await;
        match result {
            Ok(user) => {
                if let Some(uid) = &uid {
                    self.wrong_tokens.record_success(address, uid, &token);
                }
                Ok(user)
            }
            Err(UserAuthError::Failed(refusal)) => Err(refusal.into()),
            Err(UserAuthError::Rejected(LoginError::WrongToken)) if uid.is_none() => {
                let msg = "a bearer token must be a JWT and needs the loginJwt settings; send any other token as \
                    `Authorization: Basic base64(uid:token)`";
                Err(error(StatusCode::UNAUTHORIZED, "token_invalid", msg))
            }
            Err(UserAuthError::Rejected(reason)) => {
                // The signature of a JWT cannot be guessed, so wrong bearer tokens need no throttle.
                if let Some(uid) = uid.filter(|_| reason.is_wrong_token()) {
                    self.manager.auth.record_wrong_user_token(&uid, &token, source);
                    self.wrong_tokens.record_failure(address, Instant::now());
                }
                let (status, code, mut msg) = describe_rejection(reason);
                if reason.is_wrong_token() && !matches!(reason, LoginError::Jwt(_)) {
                    msg = format!("{msg} (device flag {device_flag}); X-WK-Device-Flag selects 0 app, 1 web or 2 PC");
                }
                Err(error(status, code, &msg))
            }
        }
    }
}
