//! Extracts typed requests from JSON bodies and query strings, with the rules of [`wukong_types::input`].

#[cfg(test)]
mod json_tests;
#[cfg(test)]
mod message_id_tests;
#[cfg(test)]
mod tests;

pub(super) use wukong_types::input::*;

use super::openapi::{Describe, Operation, TypeSchema};
use super::response::HttpError;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::Uri;
use axum::http::request::Parts;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::collections::BTreeMap;
use tokio::sync::Semaphore;
use utoipa::ToSchema;
use wukong_api::limits;

// `wukong_types` repeats these limits, because it does not depend on the core.
const _: () = {
    assert!(LIST_CHANGE_MAX == limits::LIST_CHANGE_MAX);
    assert!(FIND_MESSAGES_MAX == limits::FIND_MESSAGES_MAX);
    assert!(wukong_types::users::ONLINE_UIDS_MAX == limits::ONLINE_UIDS_MAX);
    assert!(wukong_types::users::SYSTEM_UIDS_MAX == limits::SYSTEM_UIDS_MAX);
    assert!(wukong_types::import::IMPORT_MESSAGES_MAX == limits::IMPORT_MESSAGES_MAX);
    assert!(wukong_types::import::AUDIENCE_MAX == limits::AUDIENCE_MAX);
    assert!(wukong_types::cluster::changes::REMOVED_NODES_MAX == limits::BOOTSTRAP_NODES_MAX);
    assert!(wukong_types::conversations::CONVERSATIONS_MAX == limits::CONVERSATIONS_MAX as usize);
    assert!(wukong_types::conversations::list::CHANNELS_MAX == wukong_api::api::ConversationPage::CHANNELS_MAX);
};

/// The first two bytes of gzip data.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// The maximum number of query parameters. Further parameters are ignored.
const PARAMS_MAX: usize = 100;
/// The maximum size in bytes of a body that is parsed on an HTTP thread. Parsing it takes about a millisecond.
const INLINE_PARSE_BYTES_MAX: usize = 128 * 1024;
/// Limits the threads that parse larger bodies, because they compete with the shards for CPUs.
static PARSER_THREADS: Semaphore = Semaphore::const_new(2);

/// Extracts a JSON body and ignores unknown fields. Rejects a request for a dry run, because a route that ignored that
/// field would make a change that the caller does not expect.
pub struct Body<T>(pub T);

/// Extracts the JSON body of a request that cannot be undone. Rejects unknown and `null` fields. An empty body is read
/// as an empty object.
pub struct StrictBody<T>(pub T);

/// Ignores the body of a route that has no fields, but rejects a request for a dry run.
pub struct NoBody;

/// Extracts the body without parsing it. Only the middleware's size limit applies. axum's `Bytes` extractor would
/// add a lower one.
pub struct RawBody(pub Bytes);

/// Extracts the query parameters.
pub struct Query<T>(pub T);

/// A request without fields.
#[derive(Deserialize, ToSchema)]
pub struct Empty {}

/// Returns `true` if `name` is a spelling of the field or query parameter `dry_run`.
pub fn is_dry_run(name: &str) -> bool {
    ["dry_run", "dryrun", "dry-run"].iter().any(|spelling| spelling.eq_ignore_ascii_case(name))
}

/// Returns the decoded query parameters, each with its first value.
pub fn query_params(uri: &Uri) -> BTreeMap<String, String> {
    let mut params = BTreeMap::new();
    for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).take(PARAMS_MAX) {
        params.entry(name.into_owned()).or_insert_with(|| value.into_owned());
    }
    params
}

fn parse_query<T: DeserializeOwned>(uri: &Uri) -> Result<T, HttpError> {
    let text = uri.query().map(|_| serde_json::to_vec(&query_params(uri))).transpose().map_err(HttpError::new)?;
    let value = text.as_deref().map_or(Ok(JsonText::NULL), parse_json)?;
    Ok(T::deserialize(Input::new(value, Source::Query))?)
}

fn parse_json(body: &[u8]) -> Result<JsonText<'_>, HttpError> {
    if body.is_empty() {
        return Err(HttpError::new("the request body is empty; expected JSON"));
    }
    if body.starts_with(&GZIP_MAGIC) {
        return Err(HttpError::new("compressed request bodies are not supported; send uncompressed JSON"));
    }
    JsonText::parse(body).map_err(|e| HttpError::new(format!("the body is not valid JSON: {e}")))
}

/// A valid JSON body whose fields are located, but not parsed yet.
pub struct JsonBody<'a> {
    value: JsonText<'a>,
    /// `None` if the body is not an object.
    fields: Option<Vec<Field<'a>>>,
}

impl<'a> JsonBody<'a> {
    /// Validates `body`. If it is an object, `check` validates its fields.
    pub fn new(body: &'a [u8], check: fn(&[Field]) -> Result<(), HttpError>) -> Result<Self, HttpError> {
        let value = parse_json(body)?;
        let fields = value.is_object().then(|| parse_object(value)).transpose()?;
        check(fields.as_deref().unwrap_or_default())?;
        Ok(Self { value, fields })
    }

    fn input(&self) -> Input<'_, 'a> {
        Input { value: self.value, source: Source::Field, fields: self.fields.as_deref() }
    }

    /// Parses the fields of `T`.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, HttpError> {
        Ok(T::deserialize(self.input())?)
    }

    /// Returns the value that [`Self::read`] uses for the field `name`.
    pub fn field(&self, name: &str) -> JsonText<'a> {
        self.input().field(name).value
    }

    /// Replaces the value of the field `name` in an object.
    pub fn replace(&mut self, name: &'a str, value: JsonText<'a>) {
        if let Some(fields) = &mut self.fields {
            // The last exact match of a name takes precedence.
            fields.push((name.into(), value));
        }
    }
}

/// Parses `body`. If it is an object, `check` validates its fields first.
fn parse_body<T: DeserializeOwned>(body: &[u8], check: fn(&[Field]) -> Result<(), HttpError>) -> Result<T, HttpError> {
    JsonBody::new(body, check)?.read()
}

/// Runs `parse`. A large body is parsed on another thread, so that it does not delay the other requests.
pub(super) async fn parse_without_blocking<T: Send + 'static>(
    body: Bytes,
    parse: impl FnOnce(&[u8]) -> Result<T, HttpError> + Send + 'static,
) -> Result<T, HttpError> {
    if body.len() <= INLINE_PARSE_BYTES_MAX {
        return parse(&body);
    }
    let parsed = run_on_parser_thread(Box::new(move || Box::new(parse(&body)))).await?;
    *parsed.downcast().expect("the closure returns this type")
}

/// Runs `parse` on a blocking thread. The types are erased, because tokio's task code is large and would otherwise be
/// compiled once per request type.
async fn run_on_parser_thread(
    parse: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>,
) -> Result<Box<dyn Any + Send>, HttpError> {
    let permit = PARSER_THREADS.acquire().await;
    // The task holds the permit, because it continues if the request is canceled.
    tokio::task::spawn_blocking(move || (parse(), permit).0).await.map_err(HttpError::new)
}

/// Fails if the fields ask for a dry run.
pub fn reject_dry_run(fields: &[Field]) -> Result<(), HttpError> {
    if fields.iter().any(|(name, value)| is_dry_run(name) && !value.is_null() && value.boolean() != Some(false)) {
        return Err(HttpError::new("this route does not support dry_run; omit the field to make the change"));
    }
    Ok(())
}

fn reject_unknown_or_null<T: ToSchema>(fields: &[Field]) -> Result<(), HttpError> {
    let allowed = TypeSchema::of::<T>().field_names();
    if let Some((name, _)) = fields.iter().find(|(name, _)| !allowed.iter().any(|k| k.eq_ignore_ascii_case(name))) {
        let allowed = if allowed.is_empty() { "no fields".to_owned() } else { allowed.join(", ") };
        return Err(HttpError::new(format!("unknown field {name:.64}; this route accepts {allowed}")));
    }
    match fields.iter().find(|(_, value)| value.is_null()) {
        Some((name, _)) => Err(HttpError::new(format!("{name} must not be null; set a value or omit the field"))),
        None => Ok(()),
    }
}

/// Returns the body, which the middleware has already read into memory.
pub(super) async fn body_bytes(request: Request) -> Result<Bytes, HttpError> {
    axum::body::to_bytes(request.into_body(), usize::MAX).await.map_err(HttpError::new)
}

impl From<InvalidRequest> for HttpError {
    fn from(error: InvalidRequest) -> Self {
        Self::new(error)
    }
}

impl From<InputError> for HttpError {
    fn from(error: InputError) -> Self {
        let text = error.within("the body").to_string();
        Self::new(text.strip_prefix("the body.").unwrap_or(&text))
    }
}

impl<S: Sync, T: DeserializeOwned + Send + 'static> FromRequest<S> for Body<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpError> {
        parse_without_blocking(body_bytes(request).await?, |body| parse_body(body, reject_dry_run)).await.map(Self)
    }
}

impl<S: Sync, T: DeserializeOwned + ToSchema + Send + 'static> FromRequest<S> for StrictBody<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpError> {
        let body = body_bytes(request).await?;
        let body = if body.is_empty() { Bytes::from_static(b"{}") } else { body };
        parse_without_blocking(body, |body| parse_body(body, reject_unknown_or_null::<T>)).await.map(Self)
    }
}

impl<S: Sync> FromRequest<S> for NoBody {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpError> {
        let body = body_bytes(request).await?;
        if body.trim_ascii_start().starts_with(b"{") {
            parse_without_blocking(body, |body| parse_body::<Empty>(body, reject_dry_run)).await?;
        }
        Ok(Self)
    }
}

impl<S: Sync> FromRequest<S> for RawBody {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpError> {
        body_bytes(request).await.map(Self)
    }
}

impl<S: Sync, T: DeserializeOwned> FromRequestParts<S> for Query<T> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        parse_query(&parts.uri).map(Self)
    }
}

impl<T: ToSchema> Describe for Body<T> {
    fn describe(operation: &mut Operation) {
        operation.set_body(TypeSchema::of::<T>());
    }
}

impl<T: ToSchema> Describe for StrictBody<T> {
    fn describe(operation: &mut Operation) {
        operation.set_body(TypeSchema::of::<T>());
        operation.make_body_strict::<T>();
    }
}

impl<T: ToSchema> Describe for Query<T> {
    fn describe(operation: &mut Operation) {
        operation.add_query(TypeSchema::of::<T>());
    }
}

impl Describe for NoBody {}
impl Describe for RawBody {}
