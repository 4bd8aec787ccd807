//! Read-only routes that return a channel's flags and its member, deny and allow lists, and a user's channels (http-api
//! 21.1 to 21.3). Upstream WuKongIM does not have these routes.

use super::super::streaming::{self, ResponseReservation};
use super::channels::{ENTRY_BYTES, ListEntryJson};
use super::{Api, HandlerResult, HttpError, Params, RouteTable, call_shard, response, unexpected_response};
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::ids::channel::split;
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::limits;
use wukong_api::store::lists::ListKind;
use wukong_proto::Text;
use wukong_util::time_format::rfc3339;

/// The default number of items per page.
const PAGE_SIZE_DEFAULT: u32 = 100;
/// Separates the channel type from the channel id in a pagination cursor.
pub(super) const CURSOR_SEPARATOR: char = '-';

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .get("/channel/info", info)
        .get("/channel/subscribers", subscribers)
        .get("/channel/blacklist", blacklist)
        .get("/user/channels", user_channels)
}

/// Parses `channel_id` and `channel_type` from the query. To read a user's own lists and flags, the caller passes the
/// uid as `channel_id` and 1 (person channel) as `channel_type`.
pub(super) fn channel_from_query(params: &Params) -> Result<ChannelKey, HttpError> {
    let (id, kind) = (params.required("channel_id")?, params.required("channel_type")?);
    match kind.parse() {
        Ok(kind) if kind > 0 => Ok(ChannelKey { id: Text::from(id), kind }),
        _ => Err(HttpError::new(format!("channel_type must be an integer from 1 to 255, got '{kind}'"))),
    }
}

fn page_size(params: &Params) -> u32 {
    match params.number::<u64>("limit") {
        0 => PAGE_SIZE_DEFAULT,
        limit => u32::try_from(limit).unwrap_or(u32::MAX).min(limits::LIST_PAGE_MAX),
    }
}

/// Handles `GET /channel/info`: returns a channel's flags, list sizes and timestamps.
pub async fn info(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let channel = channel_from_query(&Params::from_uri(&uri))?;
    let ApiResponse::Channel(record) = call_shard(&api, ApiRequest::ReadChannel { channel: channel.clone() }).await?
    else {
        return Err(unexpected_response());
    };
    let exists = u8::from(record.is_some());
    let record = record.unwrap_or_default();
    let (flags, count) = (record.flags, |list| record.list(list).count);
    let format_time = |ms| if ms == 0 { String::new() } else { rfc3339(ms) };
    Ok(response::raw(&json!({
        "channel_id": channel.id.as_str(),
        "channel_type": channel.kind,
        "exists": exists,
        "large": u8::from(flags.large),
        "ban": u8::from(flags.ban),
        "disband": u8::from(flags.disband),
        "send_ban": u8::from(flags.send_ban),
        "allow_stranger": u8::from(flags.allow_stranger),
        "whitelist_only": u8::from(flags.whitelist_only),
        "subscriber_count": count(ListKind::Members),
        "blacklist_count": count(ListKind::Denied),
        "whitelist_count": count(ListKind::Allowed),
        "created_at": format_time(record.created_ms),
        "updated_at": format_time(record.updated_ms),
    })))
}

/// Builds a response with one page of items. `next` is the cursor for the next page, and is empty on the last page.
fn page_response<T: Serialize>(
    items: impl ExactSizeIterator<Item = T> + Send + 'static,
    next: &str,
    mut reservation: ResponseReservation,
) -> Response {
    reservation.shrink_to(items.len() * ENTRY_BYTES);
    let prefix = format!("{{\"next\":{},\"items\":[", json!(next));
    streaming::json_list(prefix, items.map(|item| streaming::encode(&item)), "]}", reservation)
}

/// Returns one page of a channel's member, deny or allow list, ordered by uid.
pub(super) async fn list_page(api: &Api, params: &Params, list: ListKind) -> HandlerResult {
    let (channel, after, limit) = (channel_from_query(params)?, Text::from(params.text("after")), page_size(params));
    let reservation = api.response_budget.reserve(limit as usize * ENTRY_BYTES).await?;
    match call_shard(api, ApiRequest::ReadList { channel, list, after, limit }).await? {
        ApiResponse::List { entries, more } => {
            let next = entries.last().filter(|_| more).map_or_else(String::new, |e| e.uid.as_str().to_owned());
            Ok(page_response(entries.into_iter().map(ListEntryJson::from), &next, reservation))
        }
        _ => Err(unexpected_response()),
    }
}

/// Handles `GET /channel/subscribers`: returns one page of the members.
pub async fn subscribers(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    list_page(&api, &Params::from_uri(&uri), ListKind::Members).await
}

/// Handles `GET /channel/blacklist`: returns one page of the deny list.
pub async fn blacklist(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    list_page(&api, &Params::from_uri(&uri), ListKind::Denied).await
}

#[derive(Serialize)]
struct ChannelJson {
    channel_id: String,
    channel_type: u8,
}

/// Returns the channel as the user `uid` sees it. A person channel (a chat between two users) is stored with the id
/// `a@b`, but each user sees the other user's uid as the channel id.
fn channel_for_viewer(uid: &str, channel: &ChannelKey) -> ChannelJson {
    let id = match split(&channel.id).filter(|_| channel.kind == channel_type::PERSON) {
        Some((a, b)) if a == uid => b,
        Some((a, _)) => a,
        None => channel.id.as_str(),
    };
    ChannelJson { channel_id: id.to_owned(), channel_type: channel.kind }
}

/// Handles `GET /user/channels`: returns one page of the channels that a user belongs to.
pub async fn user_channels(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = Params::from_uri(&uri);
    let (uid, limit) = (params.required("uid")?, page_size(&params));
    let after = match params.text("after") {
        "" => None,
        after => {
            let parts = after.split_once(CURSOR_SEPARATOR).and_then(|(kind, id)| Some((kind.parse().ok()?, id)));
            let (kind, id) =
                parts.ok_or_else(|| HttpError::new("after must be the `next` value of the previous page"))?;
            Some(ChannelKey { id: Text::from(id), kind })
        }
    };
    let reservation = api.response_budget.reserve(limit as usize * ENTRY_BYTES).await?;
    // Request one extra item to detect whether there is another page.
    let request = ApiRequest::UserChannels { uid: Text::from(uid), after, limit: limit + 1 };
    let ApiResponse::Channels(mut list) = call_shard(&api, request).await? else { return Err(unexpected_response()) };
    let more = list.len() > limit as usize;
    list.truncate(limit as usize);
    let next =
        list.last().filter(|_| more).map_or_else(String::new, |c| format!("{}{CURSOR_SEPARATOR}{}", c.kind, c.id));
    let uid = uid.to_owned();
    Ok(page_response(list.into_iter().map(move |channel| channel_for_viewer(&uid, &channel)), &next, reservation))
}
