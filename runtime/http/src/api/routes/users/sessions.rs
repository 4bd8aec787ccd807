//! The route that renews the JWT of a connection (semantics 3.9.7). Only the client API serves it.

use crate::api::routes::prelude::*;
use crate::api::user_auth::describe_rejection;
use wukong_api::api::Validate;
use wukong_api::api::auth::{JwtClaims, RenewSession, RenewalResult};
use wukong_api::error::{JwtError, LoginError, Refusal};
use wukong_types::users::{RenewSessionRequest, RenewSessionResponse};

pub(in crate::api) fn routes() -> Vec<Route> {
    routes! { "Users":
        renew_session.example(r#"{"token":"NEW_JWT","previous_token":"OLD_JWT","device_id":"phone"}"#),
    }
}

/// Replaces the JWT of an open connection, which then stays open until the new JWT expires.
#[utoipa::path(post, path = "/session/renew")]
async fn renew_session(api: ApiState, Body(body): Body<RenewSessionRequest>) -> HandlerResult<RenewSessionResponse> {
    let (uid, token, previous_token) = (body.uid.0, body.token.0, body.previous_token.0);
    let Some(verifier) = &api.user_auth.jwt else {
        return Err(HttpError::new("JWT login is disabled, and other tokens do not expire; omit this request"));
    };
    let mut request =
        RenewSession { uid, device_id: body.device_id.0, previous_token, token, claims: JwtClaims::default() };
    request.check()?;
    let verified = verifier.verify(&request.token, Some(&request.uid)).await.map_err(rejection)?;
    request.claims = verified.ok_or(Refusal::Busy)?.claims;
    match call_shard(&api, request).await? {
        RenewalResult::Rejected(error) => Err(rejection(error)),
        result => Ok(Json::new(&RenewSessionResponse { renewed: result == RenewalResult::Renewed })),
    }
}

fn rejection(error: JwtError) -> HttpError {
    let (status, code, msg) = describe_rejection(LoginError::Jwt(error));
    HttpError::with_code(status, &msg).with_error_code(code)
}
