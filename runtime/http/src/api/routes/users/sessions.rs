//! The route that renews the JWT of a connection (semantics 3.9.7). Only the client API serves it.

use crate::api::routes::prelude::*;
use crate::api::user_auth::describe_rejection;
use wukong_api::api::Validate;
use wukong_api::api::auth::{Authenticate, Credential, JwtClaims, RenewSession, RenewalResult};
use wukong_api::error::{JwtError, LoginError, Refusal};
use wukong_types::users::RenewSessionResponse;

pub fn routes() -> Vec<Route> {
    routes! { "Users": renew_session }
}

async fn renew_session(
    api: ApiState,
    Call { subject, body, .. }: Call<op::RenewSession>,
) -> HandlerResult<RenewSessionResponse> {
    let Some(verifier) = &api.user_auth.jwt else {
        return Err(HttpError::new("JWT login is disabled, and other tokens do not expire; omit this request"));
    };
    let mut request = RenewSession {
        uid: subject.uid.0,
        device_id: body.device_id.0,
        previous_token: body.previous_token.0,
        token: body.token.0,
        claims: JwtClaims::default(),
    };
    request.check()?;
    let verified = verifier.verify(&request.token, Some(&request.uid)).await.map_err(rejection)?;
    request.claims = verified.ok_or(Refusal::Busy)?.claims;
    // The holder of two JWTs could otherwise keep a connection open with the revoked one.
    let credential = Credential::Jwt(request.claims);
    if let Some(LoginError::Jwt(error)) =
        call_shard(&api, Authenticate { uid: request.uid.clone(), credential }).await?
    {
        return Err(rejection(error));
    }
    match call_shard(&api, request).await? {
        RenewalResult::Rejected(error) => Err(rejection(error)),
        result => Ok(Json::new(&RenewSessionResponse { renewed: result == RenewalResult::Renewed })),
    }
}

fn rejection(error: JwtError) -> HttpError {
    let (status, code, msg) = describe_rejection(LoginError::Jwt(error));
    HttpError::with_code(status, &msg).with_error_code(code)
}
