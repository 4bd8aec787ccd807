//! Parses JSON bodies and query strings, with the rules of [`wukong_types::input`].

#[cfg(test)]
mod json_tests;
#[cfg(test)]
mod message_id_tests;
#[cfg(test)]
mod tests;

pub(super) use wukong_types::input::*;

use super::response::HttpError;
use axum::extract::Request;
use axum::http::Uri;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::collections::BTreeMap;
use tokio::sync::Semaphore;
use wukong_api::limits;
use wukong_types::schema::TypeSchema;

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

/// Returns the query parameters as a JSON object of strings, or `null` if `uri` has no query.
pub(super) fn query_as_json(uri: &Uri) -> Result<Bytes, HttpError> {
    if uri.query().is_none() {
        return Ok(Bytes::from_static(b"null"));
    }
    serde_json::to_vec(&query_params(uri)).map(Bytes::from).map_err(HttpError::new)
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

/// A valid JSON body or query string whose fields are located, but not parsed yet.
pub struct RequestFields<'a> {
    value: JsonText<'a>,
    source: Source,
    /// `None` if the body is not an object.
    fields: Option<Vec<Field<'a>>>,
}

impl<'a> RequestFields<'a> {
    /// Validates `json`, which is a body or, for [`Source::Query`], the result of [`query_as_json`].
    pub fn new(json: &'a [u8], source: Source) -> Result<Self, HttpError> {
        let value = parse_json(json)?;
        let fields = value.is_object().then(|| parse_object(value)).transpose()?;
        Ok(Self { value, source, fields })
    }

    /// Validates the body that a user has sent.
    ///
    /// If a name has several spellings, the last one in sort order that is not `null` provides the value.
    pub fn of_user(body: &'a [u8]) -> Result<Self, HttpError> {
        let mut body = Self::new(body, Source::Field)?;
        body.reject_dry_run()?;
        if let Some(fields) = &mut body.fields {
            let present = BTreeMap::from_iter(fields.drain(..)).into_iter().filter(|(_, value)| !value.is_null());
            fields.extend(BTreeMap::from_iter(present.map(|(name, value)| (name.to_ascii_lowercase().into(), value))));
        }
        Ok(body)
    }

    fn input(&self) -> Input<'_, 'a> {
        Input { value: self.value, source: self.source, fields: self.fields.as_deref() }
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

    /// Fails if the fields ask for a dry run.
    pub fn reject_dry_run(&self) -> Result<(), HttpError> {
        let mut fields = self.fields.iter().flatten();
        if fields.any(|(name, value)| is_dry_run(name) && !value.is_null() && value.boolean() != Some(false)) {
            return Err(HttpError::new("this route does not support dry_run; omit the field to make the change"));
        }
        Ok(())
    }

    /// Fails if a field is `null`, or is not a field of the type `request`.
    pub fn reject_unknown_or_null(&self, request: TypeSchema) -> Result<(), HttpError> {
        let allowed = request.field_names();
        let fields = || self.fields.iter().flatten();
        if let Some((name, _)) = fields().find(|(name, _)| !allowed.iter().any(|k| k.eq_ignore_ascii_case(name))) {
            let allowed = if allowed.is_empty() { "no fields".to_owned() } else { allowed.join(", ") };
            return Err(HttpError::new(format!("unknown field {name:.64}; this route accepts {allowed}")));
        }
        match fields().find(|(_, value)| value.is_null()) {
            Some((name, _)) => Err(HttpError::new(format!("{name} must not be null; set a value or omit the field"))),
            None => Ok(()),
        }
    }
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
