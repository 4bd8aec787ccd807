//! Authenticates the user of an HTTP request by the rules of a CONNECT (semantics 3.9).

use super::Api;
use super::client::limits::{CREDENTIAL_LOOKUPS_MAX, QUEUE_TIMEOUT, TOKEN_CHECKS_MAX};
use super::routes::call_shard;
use crate::jwt::JwtVerifier;
use axum::http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wukong_api::api::auth::{Authenticate, Credential, looks_like_jwt};
use wukong_api::api::hooks::{HookCall, HookPayload, HookResult, TokenCheck};
use wukong_api::api::{ReadChannel, RecordLogin};
use wukong_api::error::{JwtError, LoginError, Refusal};
use wukong_api::ids::{Receiver, channel};
use wukong_api::limits::TOKEN_MAX;
use wukong_proto::{Text, Uid};
use wukong_util::clock::wall_ms;

/// The ways in which this node checks the tokens of users. The default accepts any token.
#[derive(Clone, Default)]
pub(super) struct UserAuth {
    token_auth: bool,
    /// The timeout of the backend's token check. `None` if there is no such check.
    token_check: Option<Duration>,
    /// `None` if JWT login is disabled.
    pub jwt: Option<Arc<JwtVerifier>>,
    lookups: Permits<CREDENTIAL_LOOKUPS_MAX>,
    token_checks: Permits<TOKEN_CHECKS_MAX>,
}

/// Limits a step of the authentication to `N` concurrent requests.
#[derive(Clone)]
struct Permits<const N: usize>(Arc<Semaphore>);

impl<const N: usize> Default for Permits<N> {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(N)))
    }
}

impl<const N: usize> Permits<N> {
    async fn acquire(&self) -> Result<OwnedSemaphorePermit, UserAuthError> {
        let permit = tokio::time::timeout(QUEUE_TIMEOUT, self.0.clone().acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or(Failed(Refusal::Busy))
    }
}

/// The reason why a request has no authenticated user.
#[derive(Debug)]
pub(crate) enum UserAuthError {
    /// The credential is invalid, or the user is banned.
    Rejected(LoginError),
    /// The server could not decide.
    Failed(Refusal),
}

use UserAuthError::{Failed, Rejected};

/// Returns the HTTP status, the error code and the message for a rejected credential.
pub(crate) fn describe_rejection(error: LoginError) -> (StatusCode, &'static str, String) {
    let code = match error {
        LoginError::Banned => return (StatusCode::FORBIDDEN, "user_banned", "this user is banned".to_owned()),
        LoginError::Jwt(JwtError::Expired) => "token_expired",
        LoginError::Jwt(JwtError::Revoked) => "token_revoked",
        _ => "token_invalid",
    };
    (StatusCode::UNAUTHORIZED, code, error.to_string())
}

impl Api {
    /// Sets how the tokens of users are checked. `token_check` is the timeout of the backend's check, if there is one.
    #[must_use]
    pub fn with_user_auth(self, token_auth: bool, token_check: Option<Duration>, jwt: Arc<JwtVerifier>) -> Self {
        let jwt = jwt.is_enabled().then_some(jwt);
        Self { user_auth: UserAuth { token_auth, token_check, jwt, ..UserAuth::default() }, ..self }
    }

    /// Returns the user who owns `token`. Without `uid`, the token must be a JWT. `device_flag` selects the stored
    /// token. The result is never the system uid or the manager.
    pub(crate) async fn authenticate_user(
        &self,
        uid: Option<&str>,
        token: &str,
        device_flag: u8,
    ) -> Result<Uid, UserAuthError> {
        if token.len() > TOKEN_MAX {
            return Err(Rejected(LoginError::TokenTooLong));
        }
        let jwt_failure = match self.user_auth.jwt.as_ref().filter(|_| looks_like_jwt(token)) {
            Some(verifier) => match self.authenticate_jwt(verifier, uid, token).await {
                result @ (Ok(_) | Err(Rejected(LoginError::Banned | LoginError::Jwt(JwtError::Revoked)))) => {
                    return result;
                }
                Err(error) => Some(error),
            },
            None => None,
        };
        // A stored token can have the form of a JWT.
        let result = match uid {
            Some(uid) => self.authenticate_token(uid, token, device_flag).await,
            None => Err(Rejected(LoginError::WrongToken)),
        };
        match (result, jwt_failure) {
            (Err(Rejected(LoginError::WrongToken)), Some(failure)) => Err(failure),
            (result, _) => result,
        }
    }

    async fn authenticate_jwt(&self, jwt: &JwtVerifier, uid: Option<&str>, token: &str) -> Result<Uid, UserAuthError> {
        let token = jwt.verify(token, uid).await.map_err(|error| Rejected(LoginError::Jwt(error)))?;
        let token = token.ok_or(Failed(Refusal::Busy))?;
        self.check_credential(self.ordinary_uid(&token.uid)?, Credential::Jwt(token.claims)).await
    }

    async fn authenticate_token(&self, uid: &str, token: &str, device_flag: u8) -> Result<Uid, UserAuthError> {
        let uid = self.ordinary_uid(uid)?;
        let token = Text::from(token);
        if let Some((timeout, hub)) = self.user_auth.token_check.zip(self.hooks.hub.as_ref()) {
            let check = TokenCheck { uid: uid.clone().into(), token, device_id: Text::EMPTY, device_flag };
            let payload = HookPayload::CheckToken(Box::new(check));
            let permit = self.user_auth.token_checks.acquire().await?;
            let hub = Arc::clone(hub);
            // The call continues if the client disconnects, so a separate task must hold the permit.
            let call = tokio::spawn(async move {
                let _permit = permit;
                hub.call_directly(HookCall { to: Receiver::TOKEN_CHECK, timeout, payload }).await
            });
            match call.await.ok().flatten() {
                Some(HookResult::LoggedIn { .. }) => {}
                Some(HookResult::Denied(_)) => return Err(Rejected(LoginError::WrongToken)),
                _ => return Err(Failed(Refusal::Busy)),
            }
        } else if self.user_auth.token_auth {
            return self.check_credential(uid, Credential::Stored { token, device_flag }).await;
        }
        let _permit = self.user_auth.lookups.acquire().await?;
        if self.settings.directory {
            match call_shard(self, RecordLogin { uid: uid.clone().into() }).await {
                Err(Refusal::FeatureLevelTooLow { .. }) => {}
                result => return result.map_err(Failed)?.map_or(Ok(uid), |error| Err(Rejected(error))),
            }
        }
        let record = call_shard(self, ReadChannel { channel: channel::person_key(&uid) }).await.map_err(Failed)?;
        if record.is_some_and(|record| record.flags.ban) { Err(Rejected(LoginError::Banned)) } else { Ok(uid) }
    }

    async fn check_credential(&self, uid: Uid, credential: Credential) -> Result<Uid, UserAuthError> {
        let _permit = self.user_auth.lookups.acquire().await?;
        let error = call_shard(self, Authenticate { uid: uid.clone().into(), credential }).await.map_err(Failed)?;
        error.map_or(Ok(uid), |error| Err(Rejected(error)))
    }

    /// Rejects a uid that is malformed or reserved.
    fn ordinary_uid(&self, uid: &str) -> Result<Uid, UserAuthError> {
        let is_valid = channel::check_uid(uid).is_ok() && uid != self.settings.manager_uid;
        Uid::new(uid).filter(|_| is_valid).ok_or(Rejected(LoginError::InvalidUid))
    }

    /// Waits for the next full second if JWT login is enabled. Libraries round `iat` down to a second, so a logout also
    /// revokes the JWTs that are issued later in its own second.
    pub(super) async fn wait_after_logout(&self) {
        if self.user_auth.jwt.is_some() {
            tokio::time::sleep(Duration::from_millis(1000 - wall_ms() % 1000)).await;
        }
    }
}
