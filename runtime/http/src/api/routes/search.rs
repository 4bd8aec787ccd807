//! Routes that search a user's messages and manage the search index (docs/guide/search.md).

use super::super::streaming::{self, ResponseReservation};
use super::{Api, ChannelParam, Fields, HandlerResult, HttpError, RouteTable, response};
use axum::extract::State;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use wukong_api::ids::{ChannelKey, access};
use wukong_hooks::message::Message;
use wukong_hooks::search::{CONTENT_FIELD, Error, Hits, Query, ROUTE, Search, limits};
use wukong_proto::Text;
use wukong_proto::events::is_json;

/// The error message for a search request while search is disabled.
pub(super) const DISABLED_MESSAGE: &str =
    "search is disabled; start the server with --search or set search.on in the configuration";

pub(super) fn routes(table: RouteTable, api: &Api) -> RouteTable {
    let mut table =
        table.get("/search/status", status).post("/search/rebuild", rebuild).post("/message/search", keyword_search);
    if api.search.is_some() {
        return table.post(ROUTE, user_search);
    }
    // Built-in search is disabled. List the path in `endpoints`, but add no handler. Requests for the path then reach
    // the generic route `/plugins/{*path}`, so that upstream's search plugin can serve them.
    table.endpoints.push((Method::POST, ROUTE));
    table
}

impl From<Error> for HttpError {
    fn from(error: Error) -> Self {
        match error {
            Error::Core(refusal) => refusal.into(),
            Error::PageTooLarge => Self::new(error.to_string()),
            _ => Self::with_code(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        }
    }
}

pub(super) fn search(api: &Api) -> Result<&Search, HttpError> {
    api.search.as_deref().ok_or_else(|| HttpError::new(DISABLED_MESSAGE))
}

/// Handles `GET /search/status`: returns the state of the search index.
async fn status(State(api): State<Arc<Api>>) -> HandlerResult {
    Ok(response::raw(&search(&api)?.status().await?))
}

/// Handles `POST /search/rebuild`: starts a rebuild of the search index.
async fn rebuild(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    Fields::reject_dry_run(&body)?;
    search(&api)?.rebuild().await?;
    Ok(response::ok())
}

/// Returns the non-blank fields of the query's `payload` object as `(field path, search text)` pairs.
fn parse_field_texts(payload: &Fields) -> Result<Vec<(String, String)>, HttpError> {
    if payload.names().count() > limits::QUERY_FIELDS_MAX {
        return Err(HttpError::new(format!("payload must have at most {} fields", limits::QUERY_FIELDS_MAX)));
    }
    let mut texts = Vec::new();
    for name in payload.names() {
        texts.extend(parse_field_text(name, payload.text(name)?)?);
    }
    Ok(texts)
}

fn parse_field_text(path: &str, text: String) -> Result<Option<(String, String)>, HttpError> {
    if text.chars().count() > limits::QUERY_CHARS_MAX {
        return Err(HttpError::new(format!(
            "the search text must have at most {} characters",
            limits::QUERY_CHARS_MAX
        )));
    }
    Ok((!text.trim().is_empty()).then(|| (path.to_owned(), text)))
}

fn parse_channel(fields: &Fields, uid: &str) -> Result<Option<ChannelKey>, HttpError> {
    if fields.text("channel_id")?.trim().is_empty() {
        return Ok(None);
    }
    let ChannelParam { id, kind } = ChannelParam::from_fields(fields)?.require_type()?;
    access::resolve(uid, &id, kind).map(Some).map_err(HttpError::new)
}

fn parse_query(fields: &Fields) -> Result<Query, HttpError> {
    let uid = Text::from(fields.required("uid")?);
    let limit = usize::try_from(fields.i64("limit")?).ok().filter(|limit| (1..=limits::PAGE_SIZE_MAX).contains(limit));
    let limit = limit.unwrap_or(limits::PAGE_SIZE_DEFAULT);
    let end = usize::try_from(fields.i64("page")?.max(1)).unwrap_or(usize::MAX).saturating_mul(limit);
    if end > limits::PAGINATION_DEPTH_MAX {
        return Err(HttpError::new(format!(
            "pagination is limited to the newest {} matches; set end_time to find older ones",
            limits::PAGINATION_DEPTH_MAX
        )));
    }
    let end_time = fields.i64("end_time")?;
    let mut field_texts = parse_field_texts(&fields.object("payload")?)?;
    field_texts.extend(parse_field_text(CONTENT_FIELD, fields.text("keyword")?)?);
    let mut payload_types = fields.i64s("payload_types", limits::PAYLOAD_TYPES_MAX)?;
    payload_types.extend(Some(fields.i64("content_type")?).filter(|number| *number != 0));
    Ok(Query {
        field_texts,
        payload_types,
        from_uid: fields.text("from_uid")?,
        channel: parse_channel(fields, &uid)?,
        topic: fields.text("topic")?,
        time_range_secs: fields.i64("start_time")?..=if end_time > 0 { end_time } else { i64::MAX },
        skip: end - limit,
        limit,
        uid,
    })
}

/// One search result.
#[derive(Serialize)]
struct HitJson<'a> {
    #[serde(flatten)]
    message: Message<'a>,
    /// The original payload, without highlighting. `None` if the payload is not JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_json: Option<&'a str>,
}

/// Handles `POST /plugins/wk.plugin.search/usersearch`: searches a user's messages. The route is compatible with
/// upstream's search plugin.
async fn user_search(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let (search, query) = (search(&api)?, parse_query(&fields)?);
    let highlights = fields.texts("highlights", limits::QUERY_FIELDS_MAX)?;
    let paths: BTreeSet<String> =
        highlights.iter().map(|h| h.strip_prefix("payload.").unwrap_or(h)).map(str::to_owned).collect();
    let was_rebuilding = search.is_rebuilding();
    let (hits, reservation) = fetch_hits(&api, &query).await?;
    let total = hits.total;
    let (limit, page, rebuilding) =
        (query.limit, query.skip / query.limit + 1, was_rebuilding || search.is_rebuilding());
    let prefix = format!(r#"{{"total":{total},"limit":{limit},"page":{page},"rebuilding":{rebuilding},"messages":["#);
    Ok(hits_response((&prefix, "]}"), hits, query, paths, reservation))
}

/// Handles `POST /message/search`: an older form of the search route that some backends still use. The response is only
/// the list of messages.
async fn keyword_search(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let query = parse_query(&fields)?;
    let (hits, reservation) = fetch_hits(&api, &query).await?;
    Ok(hits_response(("[", "]"), hits, query, BTreeSet::new(), reservation))
}

/// Runs the query and reads one page of matching messages. Also returns the page's reservation in the memory budget for
/// responses.
async fn fetch_hits(api: &Api, query: &Query) -> Result<(Hits, ResponseReservation), HttpError> {
    let search = search(api)?;
    let matches = search.find(query).await?;
    let reservation = api.response_budget.reserve(matches.bytes()).await?;
    Ok((search.read_messages(query, matches).await?, reservation))
}

/// Builds a streaming response with the hits between `prefix` and `suffix`. Matches are highlighted in the payload
/// fields listed in `paths`.
fn hits_response(
    (prefix, suffix): (&str, &'static str),
    hits: Hits,
    query: Query,
    paths: BTreeSet<String>,
    reservation: ResponseReservation,
) -> Response {
    let Hits { messages, events, .. } = hits;
    let elements = messages.into_iter().map(move |(channel, mut record)| {
        let original_payload = record.payload.clone();
        let payload_json = std::str::from_utf8(&original_payload).ok().filter(|_| is_json(&original_payload));
        // `signal` marks an end-to-end encrypted payload, which cannot be highlighted.
        if !record.setting.signal()
            && let Some(payload) = query.highlight(&record.payload, &paths)
        {
            record.payload = payload.into();
        }
        let message =
            Message::with_events(&record, &channel.id, channel.kind, &events, true).for_viewer(&query.uid, &channel.id);
        streaming::encode(&HitJson { message, payload_json })
    });
    streaming::json_list(prefix, elements, suffix, reservation)
}
