//! Extracts the request of an operation as its declaration prescribes, in the same form for the backend and for a user.

use super::input::{JsonText, RequestFields, Source, body_bytes, parse_without_blocking, query_as_json};
use super::response::HttpError;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use bytes::Bytes;
use std::marker::PhantomData;
use wukong_proto::Actor;
use wukong_types::operation::{Declaration, Operation, RequestFormat};
use wukong_types::subject::Subject;

/// A request for the operation `O`. It must be the last argument of a handler.
pub struct Call<O: Operation> {
    /// The authenticated sender. It is the backend even if the backend names a user in `subject`.
    pub caller: Actor,
    /// The user for whom the request is made. Only the backend can choose it.
    pub subject: O::Subject,
    /// The fields that every caller may set. A `GET` request has them in its query string.
    pub body: O::Request,
}

/// A request for an operation whose handler needs the bytes of the body. Only the middleware's size limit applies.
pub struct UnparsedCall<O> {
    pub body: Bytes,
    operation: PhantomData<O>,
}

/// The query parameters of an operation that also has a body.
pub struct Query<O: Operation>(pub O::Query);

/// A request extension with the fields in which the client API replaces a user's value, each with its JSON text. The
/// user's value is not parsed, so it need not fit the type of its field. A user's request without this extension has
/// not passed the client API's checks, and is rejected.
#[derive(Clone, Default)]
pub struct ReplacedFields(pub Vec<(&'static str, String)>);

/// The part of a [`Call`] that does not depend on the types of its operation, so that its code is compiled only once.
struct CallContext {
    operation: &'static Declaration,
    caller: Actor,
    replaced: ReplacedFields,
}

impl CallContext {
    /// Returns the context of `request`, and the JSON text that has its fields.
    async fn extract(operation: &'static Declaration, mut request: Request) -> Result<(Self, Bytes), HttpError> {
        let extensions = request.extensions_mut();
        let (caller, replaced) = match (extensions.remove(), extensions.remove()) {
            (Some(Actor::Backend), None) => (Actor::Backend, ReplacedFields::default()),
            (Some(user @ Actor::User(_)), Some(replaced)) => (user, replaced),
            _ => return Err(HttpError::with_code(StatusCode::UNAUTHORIZED, "the request is not authenticated")),
        };
        let empty_object = Bytes::from_static(b"{}");
        let json = match operation.format {
            RequestFormat::Query => query_as_json(request.uri())?,
            RequestFormat::Unparsed => empty_object,
            format => match body_bytes(request).await? {
                body if format == RequestFormat::StrictJson && body.is_empty() => empty_object,
                body if format == RequestFormat::NoFields && !body.trim_ascii_start().starts_with(b"{") => empty_object,
                body => body,
            },
        };
        Ok((Self { operation, caller, replaced }, json))
    }

    fn locate_fields<'a>(&'a self, json: &'a [u8]) -> Result<RequestFields<'a>, HttpError> {
        if let Actor::User(_) = self.caller {
            let mut fields = RequestFields::of_user(json)?;
            for (name, text) in &self.replaced.0 {
                fields.replace(name, JsonText::parse(text.as_bytes()).map_err(HttpError::new)?);
            }
            return Ok(fields);
        }
        if self.operation.format == RequestFormat::Query {
            return RequestFields::new(json, Source::Query);
        }
        let fields = RequestFields::new(json, Source::Field)?;
        match self.operation.format {
            RequestFormat::StrictJson => fields.reject_unknown_or_null(self.operation.request)?,
            _ => fields.reject_dry_run()?,
        }
        Ok(fields)
    }

    fn parse<O: Operation>(self, json: &[u8]) -> Result<Call<O>, HttpError> {
        let fields = self.locate_fields(json)?;
        let subject = match &self.caller {
            Actor::Backend => fields.read()?,
            Actor::User(uid) => O::Subject::of_user(uid.clone()),
        };
        let body = fields.read()?;
        Ok(Call { caller: self.caller, subject, body })
    }
}

impl<S: Sync, O: Operation> FromRequest<S> for Call<O> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpError> {
        let (context, json) = CallContext::extract(O::DECLARATION, request).await?;
        parse_without_blocking(json, |json| context.parse(json)).await
    }
}

impl<S: Sync, O: Operation> FromRequest<S> for UnparsedCall<O> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpError> {
        Ok(Self { body: body_bytes(request).await?, operation: PhantomData })
    }
}

impl<S: Sync, O: Operation> FromRequestParts<S> for Query<O> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        RequestFields::new(&query_as_json(&parts.uri)?, Source::Query)?.read().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_types::op;

    fn user(uid: &str) -> Actor {
        Actor::from_login_uid(uid)
    }

    async fn call<O: Operation>(caller: Actor, body: &'static str) -> Result<Call<O>, HttpError> {
        let mut request = Request::new(body.into());
        if !caller.is_backend() {
            request.extensions_mut().insert(ReplacedFields::default());
        }
        request.extensions_mut().insert(caller);
        Call::from_request(request, &()).await
    }

    #[tokio::test]
    async fn only_the_backend_chooses_the_subject() {
        let actor = async |caller, body| call::<op::ListOnlineUsers>(caller, body).await.unwrap().subject.actor;
        assert_eq!(actor(Actor::Backend, "{}").await, Actor::Backend);
        assert_eq!(actor(Actor::Backend, r#"{"login_uid":"bob"}"#).await, user("bob"));
        for body in ["{}", r#"{"login_uid":""}"#, r#"{"login_uid":"bob"}"#] {
            assert_eq!(actor(user("ann"), body).await, user("ann"), "{body}");
        }
    }

    #[tokio::test]
    async fn repeated_field_of_a_user_has_the_last_value_in_sort_order_that_is_not_null() {
        let cursor = async |body| call::<op::ListConversations>(user("ann"), body).await.unwrap().body.cursor;
        assert_eq!(cursor(r#"{"cursor":"a","CURSOR":"b"}"#).await, "a");
        assert_eq!(cursor(r#"{"cursor":null,"CURSOR":"b"}"#).await, "b");
        assert_eq!(cursor(r#"{"Cursor":"a","CURSOR":"b"}"#).await, "a");
    }

    #[tokio::test]
    async fn format_decides_which_bodies_are_rejected() {
        let backend = || Actor::Backend;
        for (body, json, strict, no_fields) in [
            ("", false, true, true),
            ("text", false, false, true),
            (r#"{"other":1}"#, true, false, true),
            (r#"{"dryrun":true}"#, false, false, false),
        ] {
            assert_eq!(call::<op::AddSystemUids>(backend(), body).await.is_ok(), json, "{body}");
            assert_eq!(call::<op::PausePlanner>(backend(), body).await.is_ok(), strict, "{body}");
            assert_eq!(call::<op::ConfirmClock>(backend(), body).await.is_ok(), no_fields, "{body}");
            assert!(call::<op::RemoveTag>(backend(), body).await.is_ok(), "{body}");
            assert!(call::<op::ListTags>(backend(), body).await.is_ok(), "{body}");
        }
    }

    #[tokio::test]
    async fn request_without_an_actor_or_without_the_checks_of_a_user_is_rejected() {
        let mut unchecked = Request::new("{}".into());
        unchecked.extensions_mut().insert(user("ann"));
        for request in [Request::new("{}".into()), unchecked] {
            let result = Call::<op::ListOnlineUsers>::from_request(request, &()).await;
            assert_eq!(result.err().map(|error| error.code), Some(StatusCode::UNAUTHORIZED));
        }
    }
}
