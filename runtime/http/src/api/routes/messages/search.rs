//! Routes that search a user's messages and manage the search index (docs/guide/search.md).

use crate::api::routes::prelude::*;
use crate::api::streaming::{self, ResponseReservation};
use axum::http::StatusCode;
use std::collections::BTreeSet;
use wukong_api::ids::access;
use wukong_hooks::message::{for_viewer, message_with_events};
use wukong_proto::events::is_json;
use wukong_search::{CONTENT_FIELD, Error, Hits, Search, limits};
use wukong_types::messages::search::{SearchFilter, SearchHit, SearchResponse};

/// The error message for a search request while search is disabled.
pub const DISABLED_MESSAGE: &str =
    "search is disabled; start the server with --search or set search.on in the configuration";

pub fn routes(is_enabled: bool) -> Vec<Route> {
    routes! { "Search":
        // If built-in search is disabled, requests reach the generic route of plugins, so that upstream's search
        // plugin can serve them.
        search_messages.served_if(is_enabled),
        search_messages_by_keyword,
        get_search_status,
        rebuild_search_index.audit(Audit::Always),
    }
}

impl From<Error> for HttpError {
    fn from(error: Error) -> Self {
        match error {
            Error::Core(refusal) => refusal.into(),
            _ => Self::with_code(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        }
    }
}

pub fn search(api: &Api) -> Result<&Search, HttpError> {
    api.search.as_deref().ok_or_else(|| HttpError {
        cause: Some((StatusCode::FORBIDDEN, "search_disabled")),
        ..HttpError::new(DISABLED_MESSAGE)
    })
}

async fn get_search_status(api: ApiState, _: Call<op::GetSearchStatus>) -> HandlerResult<wukong_search::Status> {
    Ok(Json::new(&search(&api)?.status().await?))
}

async fn rebuild_search_index(api: ApiState, _: Call<op::RebuildSearchIndex>) -> HandlerResult {
    search(&api)?.rebuild().await?;
    Ok(ok())
}

fn build_query(uid: Text, filter: SearchFilter) -> Result<wukong_search::Query, HttpError> {
    let limit = usize::try_from(filter.limit).ok().filter(|limit| (1..=limits::PAGE_SIZE_MAX).contains(limit));
    let limit = limit.unwrap_or(limits::PAGE_SIZE_DEFAULT);
    let end = usize::try_from(filter.page.max(1)).unwrap_or(usize::MAX).saturating_mul(limit);
    if end > limits::PAGINATION_DEPTH_MAX {
        return Err(HttpError::new(format!(
            "pagination is limited to the newest {} matches; set end_time to find older ones",
            limits::PAGINATION_DEPTH_MAX
        )));
    }
    if filter.payload.len() > limits::QUERY_FIELDS_MAX {
        return Err(HttpError::new(format!("payload must have at most {} fields", limits::QUERY_FIELDS_MAX)));
    }
    let mut field_texts =
        Vec::from_iter(filter.payload.into_iter().chain([(CONTENT_FIELD.to_owned(), filter.keyword)]));
    if field_texts.iter().any(|(_, text)| text.chars().count() > limits::QUERY_CHARS_MAX) {
        let reason = format!("the search text must have at most {} characters", limits::QUERY_CHARS_MAX);
        return Err(HttpError::new(reason));
    }
    field_texts.retain(|(_, text)| !text.trim().is_empty());
    let mut channel = None;
    if !filter.channel_id.trim().is_empty() {
        let param = ChannelParam { channel_id: Required(filter.channel_id.into()), channel_type: filter.channel_type };
        let key = param.require_type()?.into_key();
        channel = Some(access::resolve(&uid, &key.id, key.kind).map_err(HttpError::new)?);
    }
    Ok(wukong_search::Query {
        field_texts,
        payload_types: filter
            .payload_types
            .0
            .into_iter()
            .chain(Some(filter.content_type).filter(|n| *n != 0))
            .collect(),
        from_uid: filter.from_uid,
        channel,
        topic: filter.topic,
        time_range_secs: filter.start_time..=if filter.end_time > 0 { filter.end_time } else { i64::MAX },
        skip: end - limit,
        limit,
        uid,
    })
}

async fn search_messages(
    api: ApiState,
    Call { subject, body, .. }: Call<op::SearchMessages>,
) -> HandlerResult<SearchResponse> {
    let search = search(&api)?;
    let query = build_query(subject.uid.0, body.filter)?;
    let paths = body.highlights.0.iter().map(|h| h.strip_prefix("payload.").unwrap_or(h).to_owned()).collect();
    let was_rebuilding = search.is_rebuilding();
    let (hits, reservation) = fetch_hits(&api, &query).await?;
    let page = query.skip / query.limit + 1;
    let rebuilding = was_rebuilding || search.is_rebuilding();
    let empty = SearchResponse {
        total: hits.total,
        limit: query.limit,
        page,
        rebuilding,
        truncated: hits.is_truncated,
        messages: Vec::new(),
    };
    Ok(streaming::json_list(&empty, encode_hits(hits, query, paths), reservation))
}

async fn search_messages_by_keyword(
    api: ApiState,
    Call { subject, body, .. }: Call<op::SearchMessagesByKeyword>,
) -> HandlerResult<Array<SearchHit<'static>>> {
    let query = build_query(subject.uid.0, body)?;
    let (hits, reservation) = fetch_hits(&api, &query).await?;
    Ok(streaming::json_list(&Array(Vec::new()), encode_hits(hits, query, BTreeSet::new()), reservation))
}

/// Runs the query and reads one page of matching messages. Also returns the page's reservation in the memory budget for
/// responses.
async fn fetch_hits(api: &Api, query: &wukong_search::Query) -> Result<(Hits, ResponseReservation), HttpError> {
    let search = search(api)?;
    let matches = search.find(query).await?;
    let reservation = api.response_budget.reserve(matches.bytes()).await?;
    Ok((search.read_messages(query, matches).await?, reservation))
}

/// Serializes the hits on demand. Matches are highlighted in the payload fields listed in `paths`.
fn encode_hits(
    hits: Hits,
    query: wukong_search::Query,
    paths: BTreeSet<String>,
) -> impl Iterator<Item = streaming::EncodeResult> {
    let Hits { messages, events, .. } = hits;
    messages.into_iter().map(move |(channel, mut record)| {
        let original_payload = record.payload.clone();
        let payload_json = std::str::from_utf8(&original_payload).ok().filter(|_| is_json(&original_payload));
        // `signal` marks an end-to-end encrypted payload, which cannot be highlighted.
        if !record.setting.signal()
            && let Some(payload) = query.highlight(&record.payload, &paths)
        {
            record.payload = payload.into();
        }
        let message = message_with_events(&record, &channel.id, channel.kind, &events, true);
        let message = for_viewer(message, &query.uid, &channel.id);
        streaming::encode(&SearchHit { message, payload_json: payload_json.unwrap_or_default().into() })
    })
}
