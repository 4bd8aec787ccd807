//! Extracts the request of a declared operation, in the same form for the backend and for a user.

use super::input::{JsonBody, JsonText, body_bytes, parse_without_blocking, reject_dry_run};
use super::openapi::{self, Describe};
use super::response::HttpError;
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use wukong_proto::Actor;
use wukong_types::operation::Operation;
use wukong_types::subject::Subject;

/// A request for the operation `O`. It must be the last argument of a handler.
pub struct Call<O: Operation> {
    /// The authenticated sender. It is the backend even if the backend names a user in `subject`.
    pub caller: Actor,
    /// The user for whom the request is made. Only the backend can choose it.
    pub subject: O::Subject,
    /// The fields that every caller may set.
    pub body: O::Request,
}

impl<O: Operation> Call<O> {
    fn parse(caller: Actor, body: &[u8]) -> Result<Self, HttpError> {
        let maxima = match caller {
            Actor::Backend => &[],
            Actor::User(_) => O::DECLARATION.maxima,
        };
        let texts = Vec::from_iter(maxima.iter().map(|(_, max)| max.to_string()));
        let mut body = JsonBody::new(body, reject_dry_run)?;
        // A user's value is reduced before it is parsed, because it need not fit the type of its field.
        for (&(name, max), text) in maxima.iter().zip(&texts) {
            if body.field(name).as_text().parse().is_ok_and(|count: u64| count > max) {
                body.replace(name, JsonText::parse(text.as_bytes()).map_err(HttpError::new)?);
            }
        }
        let subject = match &caller {
            Actor::Backend => body.read()?,
            Actor::User(uid) => O::Subject::of_user(uid.clone()),
        };
        Ok(Self { caller, subject, body: body.read()? })
    }
}

impl<S: Sync, O: Operation> FromRequest<S> for Call<O> {
    type Rejection = HttpError;

    async fn from_request(mut request: Request, _: &S) -> Result<Self, HttpError> {
        let Some(caller) = request.extensions_mut().remove::<Actor>() else {
            return Err(HttpError::with_code(StatusCode::UNAUTHORIZED, "the request is not authenticated"));
        };
        parse_without_blocking(body_bytes(request).await?, |body| Self::parse(caller, body)).await
    }
}

impl<O: Operation> Describe for Call<O> {
    fn describe(operation: &mut openapi::Operation) {
        operation.set_declared_body(O::DECLARATION);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_types::op;

    fn user(uid: &str) -> Actor {
        Actor::from_login_uid(uid)
    }

    #[test]
    fn only_the_backend_chooses_the_subject() {
        let actor =
            |caller, body: &str| Call::<op::ListOnlineUsers>::parse(caller, body.as_bytes()).unwrap().subject.actor;
        assert_eq!(actor(Actor::Backend, "{}"), Actor::Backend);
        assert_eq!(actor(Actor::Backend, r#"{"login_uid":"bob"}"#), user("bob"));
        for body in ["{}", r#"{"login_uid":""}"#, r#"{"login_uid":"bob"}"#] {
            assert_eq!(actor(user("ann"), body), user("ann"), "{body}");
        }
    }

    #[test]
    fn maxima_apply_only_to_users() {
        let limit = |caller, limit: u64| {
            let body = format!(r#"{{"uid":"ann","LIMIT":{limit}}}"#);
            Call::<op::ListConversations>::parse(caller, body.as_bytes()).unwrap().body.limit
        };
        assert_eq!([7, 201, u64::MAX].map(|value| limit(user("ann"), value)), [7, 200, 200]);
        assert_eq!(limit(Actor::Backend, 201), 201);
    }

    #[tokio::test]
    async fn request_without_an_actor_is_rejected() {
        let result = Call::<op::ListOnlineUsers>::from_request(Request::new("{}".into()), &()).await;
        assert_eq!(result.err().map(|error| error.code), Some(StatusCode::UNAUTHORIZED));
    }
}
