//! Search in a user's messages, and its index (docs/search.md).

use super::super::long::{self, Held};
use super::{Answer, Api, Failed, Members, Named, Table, answer};
use axum::extract::State;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use wukong_api::ids::{ChannelKey, channel};
use wukong_hooks::message::Message;
use wukong_hooks::search::{CONTENT, Error, Hits, Query, ROUTE, Search, limits};
use wukong_proto::Text;
use wukong_proto::events::is_json;

/// The remedy for whoever searches while search is off.
pub(super) const OFF: &str = "search is off: start the server with --search, or with search.on in its configuration";

pub(super) fn routes(table: Table, api: &Api) -> Table {
    let mut table =
        table.get("/search/status", status).post("/search/rebuild", rebuild).post("/message/search", keyword_search);
    if api.search.is_some() {
        return table.post(ROUTE, user_search);
    }
    // The route of all plugins serves it, so that the reference's own plugin can.
    table.known.push((Method::POST, ROUTE));
    table
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        match error {
            Error::Core(refusal) => refusal.into(),
            Error::Long => Self::new(error.to_string()),
            _ => Self::with_code(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        }
    }
}

pub(super) fn search(api: &Api) -> Result<&Search, Failed> {
    api.search.as_deref().ok_or_else(|| Failed::new(OFF))
}

/// GET /search/status
async fn status(State(api): State<Arc<Api>>) -> Answer {
    Ok(answer::raw(&search(&api)?.status().await?))
}

/// POST /search/rebuild
async fn rebuild(State(api): State<Arc<Api>>) -> Answer {
    search(&api)?.rebuild().await?;
    Ok(answer::ok())
}

/// The members of `payload` that are not blank.
fn texts(payload: &Members) -> Result<Vec<(String, String)>, Failed> {
    if payload.names().count() > limits::FIELDS {
        return Err(Failed::new(format!("payload may name {} members at most", limits::FIELDS)));
    }
    let mut texts = Vec::new();
    for name in payload.names() {
        texts.extend(wanted(name, payload.text(name)?)?);
    }
    Ok(texts)
}

fn wanted(path: &str, text: String) -> Result<Option<(String, String)>, Failed> {
    if text.chars().count() > limits::QUERY_CHARS {
        return Err(Failed::new(format!("what is searched for may have {} characters at most", limits::QUERY_CHARS)));
    }
    Ok((!text.trim().is_empty()).then(|| (path.to_owned(), text)))
}

fn channel_of(m: &Members, uid: &str) -> Result<Option<ChannelKey>, Failed> {
    if m.text("channel_id")?.trim().is_empty() {
        return Ok(None);
    }
    let Named { id, kind } = Named::of(m)?.typed()?;
    let wrong =
        |_| Failed::new("channel_id must be the id of a channel, or the uid of the other one for channel_type 1");
    channel::read_form(uid, &id, kind).map(Some).map_err(wrong)
}

fn query(m: &Members) -> Result<Query, Failed> {
    let uid = Text::from(m.needed("uid")?);
    let limit = usize::try_from(m.i64("limit")?).ok().filter(|limit| (1..=limits::PAGE_MAX).contains(limit));
    let limit = limit.unwrap_or(limits::PAGE_DEFAULT);
    let end = usize::try_from(m.i64("page")?.max(1)).unwrap_or(usize::MAX).saturating_mul(limit);
    if end > limits::DEPTH {
        return Err(Failed::new(format!(
            "pages reach the newest {} matches: give end_time for older ones",
            limits::DEPTH
        )));
    }
    let end_time = m.i64("end_time")?;
    let mut texts = texts(&m.child("payload")?)?;
    texts.extend(wanted(CONTENT, m.text("keyword")?)?);
    let mut payload_types = m.i64s("payload_types", limits::TYPES)?;
    payload_types.extend(Some(m.i64("content_type")?).filter(|number| *number != 0));
    Ok(Query {
        texts,
        payload_types,
        from_uid: m.text("from_uid")?,
        channel: channel_of(m, &uid)?,
        topic: m.text("topic")?,
        seconds: m.i64("start_time")?..=if end_time > 0 { end_time } else { i64::MAX },
        skip: end - limit,
        limit,
        uid,
    })
}

#[derive(Serialize)]
struct Hit<'a> {
    #[serde(flatten)]
    message: Message<'a>,
    /// Without highlights.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_json: Option<&'a str>,
}

/// POST /plugins/wk.plugin.search/usersearch
async fn user_search(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let (search, query) = (search(&api)?, query(&m)?);
    let highlights = m.texts("highlights", limits::FIELDS)?;
    let paths: BTreeSet<String> =
        highlights.iter().map(|h| h.strip_prefix("payload.").unwrap_or(h)).map(str::to_owned).collect();
    let was_rebuilding = search.is_rebuilding();
    let (hits, held) = hits(&api, &query).await?;
    let total = hits.total;
    let (limit, page, rebuilding) =
        (query.limit, query.skip / query.limit + 1, was_rebuilding || search.is_rebuilding());
    let head = format!(r#"{{"total":{total},"limit":{limit},"page":{page},"rebuilding":{rebuilding},"messages":["#);
    Ok(shown((&head, "]}"), hits, query, paths, held))
}

/// POST /message/search: an older form that back ends still have. The answer is the list alone.
async fn keyword_search(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let query = query(&m)?;
    let (hits, held) = hits(&api, &query).await?;
    Ok(shown(("[", "]"), hits, query, BTreeSet::new(), held))
}

/// The page, with its part of the memory.
async fn hits(api: &Api, query: &Query) -> Result<(Hits, Held), Failed> {
    let search = search(api)?;
    let matches = search.find(query).await?;
    let held = api.answers.reserve(matches.bytes()).await?;
    Ok((search.read(query, matches).await?, held))
}

/// `paths`: the members of the payload that get highlights.
fn shown(
    (head, tail): (&str, &'static str),
    hits: Hits,
    query: Query,
    paths: BTreeSet<String>,
    held: Held,
) -> Response {
    let Hits { messages, events, .. } = hits;
    let elements = messages.into_iter().map(move |(channel, mut record)| {
        let sent = record.payload.clone();
        let payload_json = std::str::from_utf8(&sent).ok().filter(|_| is_json(&sent));
        if !record.setting.signal()
            && let Some(payload) = query.highlighted(&record.payload, &paths)
        {
            record.payload = payload.into();
        }
        let message = Message::with(&record, &channel.id, channel.kind, &events, true).seen_by(&query.uid, &channel.id);
        long::element(&Hit { message, payload_json })
    });
    long::list(head, elements, tail, held)
}
