//! The audit log (docs/operations/security.md): one line for each call that deletes data, removes access or changes
//! the cluster. The command line and the console make their changes through these routes.
//!
//! A line has only the request fields in [`SUBJECT_FIELDS`], and no string of a successful response. A new field
//! therefore cannot put a secret or a payload into the log.

use super::Api;
use super::input::{Input, JsonText, Source, body_bytes, parse_object, parse_without_blocking};
use super::middleware::ConsoleCaller;
use super::response::HttpError;
use crate::auth::{SecretHash, Token};
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value};
use std::net::IpAddr;
use std::sync::Arc;
use wukong_api::ids::channel_type;

/// The log target of the audit log.
pub const LOG_TARGET: &str = "audit";

/// The request fields that are logged.
const SUBJECT_FIELDS: &str = "after all ban cancel channel_id channel_type client_msg_nos confirm conn_id device_flag \
    disband dry_run from_node_id from_seq from_uid id login_uid max_age_seconds max_bytes max_count message_id \
    message_ids message_idstr message_idstrs message_seqs migrate_from migrate_to node_id node_ids op_node_id \
    plugin_no replicas reset send_ban slot store_id subscribers to_node_id to_seq uid uids";
/// The maximum number of logged characters of one string.
const TEXT_CHARS_MAX: usize = 256;
/// The maximum number of logged elements of one list.
const ELEMENTS_MAX: usize = 20;

/// The way in which the calls of a route are logged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audit {
    /// Every call is logged.
    Always,
    /// A call is logged if it sets one of these flags.
    IfSet(&'static [&'static str]),
    /// Every call is logged, but without the text of an error, which can quote the request.
    Confidential,
    /// Like [`Self::Confidential`], and each value that can contain a uid is replaced by its hash.
    Erasure,
}

/// Runs the handler, and logs the call.
pub(super) async fn log_call(api: Arc<Api>, audit: Audit, request: Request, next: Next) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    let body = body_bytes(Request::new(body)).await?;
    let subject = parse_without_blocking(body.clone(), move |body| Ok(read_subject(body, audit))).await?;
    let is_set = |flag: &&str| subject.get(*flag).is_some_and(|value| *value != 0 && *value != false);
    let is_logged = !matches!(audit, Audit::IfSet(flags) if !flags.iter().any(is_set));
    let call = is_logged.then(|| Call::new(&api, &head, subject));
    let response = next.run(Request::from_parts(head, Body::from(body))).await;
    let Some(mut call) = call else { return Ok(response) };

    let (head, body) = response.into_parts();
    call.status = Some(head.status.as_u16());
    // These responses are short, and already in memory.
    let body = to_bytes(body, usize::MAX).await.map_err(HttpError::new)?;
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    if head.status.is_success() {
        call.result = summarize(json).filter(|result| result.as_object().is_none_or(|fields| !fields.is_empty()));
    } else if !matches!(audit, Audit::Confidential | Audit::Erasure) {
        call.error = json["msg"].as_str().map(shorten);
    }
    Ok((head, Body::from(body)).into_response())
}

/// A call in progress. Dropping it writes the line, so a caller cannot avoid the line by disconnecting.
struct Call {
    route: String,
    /// `api` or `console`.
    port: &'static str,
    /// `None` if the port requires no token or login.
    account: Option<String>,
    client: IpAddr,
    subject: Value,
    /// The HTTP status. `None` until the handler has returned.
    status: Option<u16>,
    /// The numbers in a successful response. `None` if it has none.
    result: Option<Value>,
    error: Option<String>,
}

impl Call {
    fn new(api: &Api, head: &Parts, subject: Map<String, Value>) -> Self {
        let (port, account, client) = match head.extensions.get::<ConsoleCaller>() {
            Some(caller) => ("console", caller.account.clone(), caller.client),
            None => {
                let account = api.auth.has(Token::Manager).then(|| api.settings.manager_uid.clone());
                ("api", account, api.caller(&head.extensions, &head.headers).source.client)
            }
        };
        let route = shorten(head.uri.path());
        Self { route, port, account, client, subject: subject.into(), status: None, result: None, error: None }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let interrupted = "the connection ended before the response, so the call may have taken effect";
        tracing::info!(
            target: LOG_TARGET,
            route = %self.route,
            port = %self.port,
            account = self.account,
            client = %self.client,
            subject = %self.subject,
            status = self.status,
            result = self.result.as_ref().map(tracing::field::display),
            error = if self.status.is_some() { self.error.as_deref() } else { Some(interrupted) },
            "administrative call"
        );
    }
}

/// Returns the fields of a request body that are logged. Of a repeated field, returns the value that the handler reads.
fn read_subject(body: &[u8], audit: Audit) -> Map<String, Value> {
    let fields = JsonText::parse(body).ok().and_then(|value| parse_object(value).ok());
    let input = Input { value: JsonText::NULL, source: Source::Field, fields: fields.as_deref() };
    // The IDs of several other channel types contain uids.
    let is_group = input.field("channel_type").value.as_text().parse() == Ok(channel_type::GROUP);
    let read = |name: &str| {
        let value = Some(input.field(name).value).filter(|value| !value.is_null())?;
        let is_public = matches!(name, "channel_type" | "dry_run") || (is_group && name == "channel_id");
        let is_hashed = audit == Audit::Erasure && !is_public;
        Some((name.to_owned(), if is_hashed { hash(value).into() } else { read_value(value) }))
    };
    SUBJECT_FIELDS.split_whitespace().filter_map(read).collect()
}

/// Returns a scalar, or the first elements of a list.
fn read_value(value: JsonText<'_>) -> Value {
    let read_scalar = |value: JsonText<'_>| match (value.string(), value.boolean()) {
        (Some(text), _) => shorten(&text).into(),
        (_, Some(flag)) => flag.into(),
        _ => value.as_text().parse().map_or(Value::Null, Value::Number),
    };
    if !value.is_array() {
        return read_scalar(value);
    }
    let mut elements = Vec::new();
    let mut omitted = 0_usize;
    value.for_each_element(|element| match elements.len() {
        ..ELEMENTS_MAX => elements.push(read_scalar(element)),
        _ => omitted += 1,
    });
    elements.extend((omitted > 0).then(|| format!("and {omitted} more").into()));
    elements.into()
}

fn shorten(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Returns the first 16 hexadecimal digits of the SHA-256 hash of a string, or of the JSON text of another value.
fn hash(value: JsonText<'_>) -> String {
    let text = value.string().unwrap_or(value.as_text().into());
    let digits = String::from_iter(SecretHash::new(&*text).0[..8].iter().map(|byte| format!("{byte:02x}")));
    format!("sha256:{digits}")
}

/// Returns the numbers and flags of a response, with the length of each list. Omits `status`, which is logged anyway.
fn summarize(response: Value) -> Option<Value> {
    match response {
        Value::Null | Value::String(_) => None,
        Value::Array(elements) => Some(elements.len().into()),
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(name, _)| name != "status");
            Some(Value::Object(fields.filter_map(|(name, value)| Some((name, summarize(value)?))).collect()))
        }
        scalar => Some(scalar),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn subject(body: &str, audit: Audit) -> Value {
        read_subject(body.as_bytes(), audit).into()
    }

    #[test]
    fn subject_has_the_values_that_the_handler_reads() {
        let body = r#"{"NODE_ID":1,"node_id":2,"Node_Id":3,"Channel_ID":"\u609f\u7a7a","token":"t","uid":{"a":"t"}}"#;
        assert_eq!(subject(body, Audit::Always), json!({"node_id": 2, "channel_id": "\u{609F}\u{7A7A}", "uid": null}));
        assert_eq!(subject("[1", Audit::Always), json!({}));
    }

    #[test]
    fn subject_has_a_limited_size() {
        let logged = subject(&json!({"uids": vec!["\u{609F}".repeat(300); 1_020]}).to_string(), Audit::Always);
        assert_eq!(logged["uids"][0], "\u{609F}".repeat(TEXT_CHARS_MAX) + "...");
        assert_eq!(logged["uids"][ELEMENTS_MAX], "and 1000 more");
    }

    #[test]
    fn erasure_names_a_group_but_no_user() {
        let group = subject(r#"{"channel_id":"team","channel_type":2,"login_uid":"abc"}"#, Audit::Erasure);
        assert_eq!(group, json!({"channel_id": "team", "channel_type": 2, "login_uid": "sha256:ba7816bf8f01cfea"}));
        let chat = subject(r#"{"channel_id":"abc","channel_type":1}"#, Audit::Erasure);
        assert_eq!(chat["channel_id"], "sha256:ba7816bf8f01cfea");
        assert_eq!(subject(r#"{"uid":4711}"#, Audit::Erasure), subject(r#"{"uid":"4711"}"#, Audit::Erasure));
    }
}
