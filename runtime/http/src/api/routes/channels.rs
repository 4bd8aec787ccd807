//! Routes that manage channels and their member, deny and allow lists (http-api 6).
//!
//! The routes use upstream's names for these lists: subscribers, blacklist and whitelist.

use super::super::streaming;
use super::{
    Api, ChannelParam, Fields, HandlerResult, HttpError, Params, RouteTable, call_expect_done, call_shard,
    required_uids, response, unexpected_response, without_blanks,
};
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde::Serialize;
use std::sync::Arc;
use wukong_api::api::{ApiRequest, ApiResponse, ListChange, ListEntry};
use wukong_api::ids::channel::temp_channel_id;
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::limits;
use wukong_api::store::lists::{ChannelFlags, ListKind};
use wukong_proto::Text;
use wukong_util::time_format::rfc3339;

/// The maximum number of entries in a list that is returned without pagination.
const FULL_LIST_ENTRIES_MAX: usize = 1_000_000;
/// The number of bytes to reserve for one list entry in the memory budget for responses. It allows for a uid of the
/// maximum length.
pub(super) const ENTRY_BYTES: usize = 200;
/// The maximum number of uids that one shard call adds or removes.
const UIDS_PER_CALL: usize = 10_000;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .post("/channel", create)
        .post("/channel/info", update)
        .post("/channel/delete", disband)
        .post("/channel/subscriber_add", subscriber_add)
        .post("/channel/subscriber_remove", subscriber_remove)
        .post("/channel/subscriber_remove_all", subscriber_remove_all)
        .post("/channel/blacklist_add", blacklist_add)
        .post("/channel/blacklist_set", blacklist_set)
        .post("/channel/blacklist_remove", blacklist_remove)
        .post("/channel/blacklist_remove_all", blacklist_remove_all)
        .post("/channel/whitelist_add", whitelist_add)
        .post("/channel/whitelist_set", whitelist_set)
        .post("/channel/whitelist_remove", whitelist_remove)
        .post("/channel/whitelist_remove_all", whitelist_remove_all)
        .get("/channel/whitelist", whitelist)
        .post("/tmpchannel/subscriber_set", temp_subscriber_set)
}

/// Parses all channel flags. A missing flag is `false`.
pub(super) fn parse_flags(fields: &Fields) -> Result<ChannelFlags, HttpError> {
    Ok(ChannelFlags {
        large: fields.boolean("large")?,
        ban: fields.boolean("ban")?,
        disband: fields.boolean("disband")?,
        send_ban: fields.boolean("send_ban")?,
        allow_stranger: fields.boolean("allow_stranger")?,
        whitelist_only: fields.boolean("whitelist_only")?,
    })
}

async fn set_flags(api: &Api, channel: ChannelKey, flags: ChannelFlags) -> Result<(), HttpError> {
    call_expect_done(api, ApiRequest::SetChannel { channel, flags }).await
}

/// Applies a change to a channel's member list, deny list or allow list.
///
/// Large additions and removals are split into several shard calls, so that each call finishes within the call timeout.
/// A replacement is not split, because it must take effect atomically.
async fn change_list(api: &Api, channel: ChannelKey, list: ListKind, change: ListChange) -> Result<(), HttpError> {
    let (uids, make_change): (_, fn(Vec<Text>) -> ListChange) = match change {
        ListChange::Add(uids) => (uids, ListChange::Add),
        ListChange::Remove(uids) => (uids, ListChange::Remove),
        ListChange::Set(_) => return call_expect_done(api, ApiRequest::ChangeList { channel, list, change }).await,
    };
    for uids in uids.chunks(UIDS_PER_CALL) {
        let change = make_change(uids.to_vec());
        call_expect_done(api, ApiRequest::ChangeList { channel: channel.clone(), list, change }).await?;
    }
    Ok(())
}

async fn handle_list_change(api: &Api, channel: ChannelParam, list: ListKind, change: ListChange) -> HandlerResult {
    change_list(api, channel.into_key(), list, change).await.map(super::ok_response)
}

/// Handles `POST /channel`: creates or updates a channel, and optionally adds or replaces its members.
pub async fn create(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let channel = ChannelParam::from_fields(&fields)?.require_type()?.reject_reserved_chars()?.into_key();
    let uids = without_blanks(fields.texts("subscribers", limits::LIST_CHANGE_MAX)?);
    let (flags, reset) = (parse_flags(&fields)?, fields.flag("reset")?);
    let is_person = channel.kind == channel_type::PERSON;
    if is_person && !uids.is_empty() {
        return Err(HttpError::new("a person channel (channel_type 1) cannot have subscribers"));
    }
    set_flags(&api, channel.clone(), flags).await?;
    if !is_person && (reset || !uids.is_empty()) {
        let change = if reset { ListChange::Set(uids) } else { ListChange::Add(uids) };
        change_list(&api, channel, ListKind::Members, change).await?;
    }
    Ok(response::ok())
}

/// Handles `POST /channel/info`: replaces all flags of a channel.
pub async fn update(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let channel = ChannelParam::from_fields(&fields)?.require_type()?.into_key();
    set_flags(&api, channel, parse_flags(&fields)?).await.map(super::ok_response)
}

/// Handles `POST /channel/delete`: disbands a channel.
pub async fn disband(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let channel = ChannelParam::from_fields(&Fields::parse(&body)?)?.reject_person_channel()?.into_key();
    call_expect_done(&api, ApiRequest::Disband { channel }).await.map(super::ok_response)
}

/// Parses the channel of a membership change. If `channel_type` is missing or 0, the channel is a group.
fn parse_group_channel(fields: &Fields) -> Result<ChannelParam, HttpError> {
    let mut channel = ChannelParam::from_fields(fields)?.reject_reserved_chars()?.reject_person_channel()?;
    if channel.kind == 0 {
        channel.kind = channel_type::GROUP;
    }
    Ok(channel)
}

/// Handles `POST /channel/subscriber_add`: adds members, or replaces all members if `reset` is 1.
pub async fn subscriber_add(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let channel = parse_group_channel(&fields)?;
    if fields.flag("temp_subscriber")? {
        return Err(HttpError::new("temporary subscribers are not supported; send a command to a list of subscribers"));
    }
    let (reset, uids) = (fields.flag("reset")?, required_uids(&fields, "subscribers")?);
    let change = if reset { ListChange::Set(uids) } else { ListChange::Add(uids) };
    handle_list_change(&api, channel, ListKind::Members, change).await
}

/// Handles `POST /channel/subscriber_remove`: removes the given members.
pub async fn subscriber_remove(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let channel = parse_group_channel(&fields)?;
    handle_list_change(&api, channel, ListKind::Members, ListChange::Remove(required_uids(&fields, "subscribers")?))
        .await
}

/// Handles `POST /channel/subscriber_remove_all`: removes all members.
pub async fn subscriber_remove_all(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let channel = ChannelParam::from_fields(&Fields::parse(&body)?)?.require_type()?.reject_person_channel()?;
    handle_list_change(&api, channel, ListKind::Members, ListChange::Set(Vec::new())).await
}

/// Handles `POST /channel/blacklist_add`: adds users to the deny list.
pub async fn blacklist_add(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let channel = ChannelParam::from_fields(&fields)?.require_type()?;
    handle_list_change(&api, channel, ListKind::Denied, ListChange::Add(required_uids(&fields, "uids")?)).await
}

/// Handles `POST /channel/blacklist_remove`: removes users from the deny list.
pub async fn blacklist_remove(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let channel = ChannelParam::from_fields(&fields)?.require_type()?;
    handle_list_change(&api, channel, ListKind::Denied, ListChange::Remove(required_uids(&fields, "uids")?)).await
}

/// Handles `POST /channel/blacklist_set`: replaces the deny list.
pub async fn blacklist_set(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    replace_list(&api, &body, ListKind::Denied).await
}

/// Handles `POST /channel/blacklist_remove_all`: clears the deny list.
pub async fn blacklist_remove_all(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    clear_list(&api, &body, ListKind::Denied).await
}

/// Handles `POST /channel/whitelist_add`: adds users to the allow list.
pub async fn whitelist_add(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let channel = ChannelParam::from_fields(&fields)?.require_type()?.reject_reserved_chars()?;
    handle_list_change(&api, channel, ListKind::Allowed, ListChange::Add(required_uids(&fields, "uids")?)).await
}

/// Handles `POST /channel/whitelist_remove`: removes users from the allow list.
pub async fn whitelist_remove(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let channel = ChannelParam::from_fields(&fields)?.require_type()?.reject_reserved_chars()?;
    handle_list_change(&api, channel, ListKind::Allowed, ListChange::Remove(required_uids(&fields, "uids")?)).await
}

/// Handles `POST /channel/whitelist_set`: replaces the allow list.
pub async fn whitelist_set(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    replace_list(&api, &body, ListKind::Allowed).await
}

/// Handles `POST /channel/whitelist_remove_all`: clears the allow list.
pub async fn whitelist_remove_all(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    clear_list(&api, &body, ListKind::Allowed).await
}

/// Replaces a list with the `uids` field of the body, which may be empty.
async fn replace_list(api: &Api, body: &[u8], list: ListKind) -> HandlerResult {
    let fields = Fields::parse(body)?;
    let channel = ChannelParam::from_fields(&fields)?;
    let uids = without_blanks(fields.texts("uids", limits::LIST_CHANGE_MAX)?);
    handle_list_change(api, channel, list, ListChange::Set(uids)).await
}

async fn clear_list(api: &Api, body: &[u8], list: ListKind) -> HandlerResult {
    let channel = ChannelParam::from_fields(&Fields::parse(body)?)?.require_type()?;
    handle_list_change(api, channel, list, ListChange::Set(Vec::new())).await
}

/// A list entry in upstream's JSON format (http-api 6.9).
#[derive(Serialize)]
pub(super) struct ListEntryJson {
    /// The FNV-1a hash of the uid, which upstream uses as the row id.
    id: u64,
    /// `id` as a decimal string, because the number exceeds the precision of JavaScript.
    id_str: String,
    uid: String,
    created_at: String,
    updated_at: String,
}

impl From<ListEntry> for ListEntryJson {
    fn from(entry: ListEntry) -> Self {
        // For a single uid, `temp_channel_id` returns the FNV-1a hash of that uid as a decimal string.
        let id_str = temp_channel_id(std::slice::from_ref(&entry.uid)).to_string();
        let id = id_str.parse().unwrap_or_default();
        let timestamp = rfc3339(entry.since_ms);
        Self { id, id_str, uid: entry.uid.as_str().to_owned(), created_at: timestamp.clone(), updated_at: timestamp }
    }
}

/// Handles `GET /channel/whitelist`: returns the whole allow list, or one page of it if `limit` is given.
pub async fn whitelist(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = Params::from_uri(&uri);
    if params.get("limit").is_some() {
        return super::lookups::list_page(&api, &params, ListKind::Allowed).await;
    }
    let channel = ChannelKey { id: Text::from(params.required("channel_id")?), kind: params.number("channel_type") };
    let mut all_entries: Vec<ListEntry> = Vec::new();
    let mut reservation = api.response_budget.reserve(limits::LIST_PAGE_MAX as usize * ENTRY_BYTES).await?;
    loop {
        let after = all_entries.last().map(|e| e.uid.clone()).unwrap_or_default();
        let (channel, limit) = (channel.clone(), limits::LIST_PAGE_MAX);
        let request = ApiRequest::ReadList { channel, list: ListKind::Allowed, after, limit };
        let ApiResponse::List { entries, more } = call_shard(&api, request).await? else {
            return Err(unexpected_response());
        };
        let (is_empty_page, is_first_page) = (entries.is_empty(), all_entries.is_empty());
        all_entries.extend(entries);
        if !more || is_empty_page {
            reservation.shrink_to(all_entries.len() * ENTRY_BYTES);
            return Ok(streaming::json_list(
                "[",
                all_entries.into_iter().map(|e| streaming::encode(&ListEntryJson::from(e))),
                "]",
                reservation,
            ));
        }
        // The first reservation covered only one page. The list is longer, so reserve memory for the maximum size.
        if is_first_page {
            reservation = api.response_budget.reserve(FULL_LIST_ENTRIES_MAX * ENTRY_BYTES).await?;
        }
        if all_entries.len() >= FULL_LIST_ENTRIES_MAX {
            return Err(HttpError::new(format!(
                "the list has more than {FULL_LIST_ENTRIES_MAX} entries; use limit and after to read it in pages"
            )));
        }
    }
}

/// Handles `POST /tmpchannel/subscriber_set`: replaces the members of a temporary channel.
pub async fn temp_subscriber_set(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let channel =
        ChannelParam { kind: channel_type::TEMP, ..ChannelParam::from_fields(&fields)?.reject_reserved_chars()? };
    handle_list_change(&api, channel, ListKind::Members, ListChange::Set(required_uids(&fields, "uids")?)).await
}
