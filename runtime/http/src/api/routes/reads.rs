//! Routes that read the messages of a channel (http-api 4.5 to 4.10), including the batch read of http-api 18.2.

use super::super::streaming::{self, ResponseReservation};
use super::{
    Api, ChannelParam, Fields, HandlerResult, HttpError, Params, RouteTable, call_shard, check_login_uid,
    locator_from_query, response, unexpected_response,
};
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wukong_api::api::{ApiRequest, ApiResponse, ChannelLocator, MessagePage, MessageSync};
use wukong_api::ids::access;
use wukong_api::ids::channel::split;
use wukong_api::limits;
use wukong_api::store::Record;
use wukong_hooks::message::placeholder::{self, PageItem, Placeholder};
use wukong_hooks::message::{Message, Page};
use wukong_proto::Text;

/// The maximum number of channels in one `/channel/messagesyncbatch` request.
const BATCH_CHANNELS_MAX: usize = 200;
/// The soft limit on the size of a `/channel/messagesyncbatch` response. Once it is exceeded, each remaining channel
/// gets an error instead of messages, and the caller must request that channel again.
const BATCH_BYTES_MAX: usize = 48 * 1024 * 1024;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .post("/messages", find_many)
        .post("/message", find_one)
        .get("/message/byclientmsgno", find_by_client_msg_no)
        .post("/channel/messagesync", message_sync)
        .post("/channel/messagesyncbatch", message_sync_batch)
        .get("/channel/max_message_seq", max_message_seq)
        .get("/channel/last_message", last_message)
}

async fn fetch_page(api: &Api, request: ApiRequest) -> Result<MessagePage, HttpError> {
    fetch_page_with_reservation(api, request).await.map(|(page, _)| page)
}

/// Fetches a page of messages. Also returns the page's reservation in the memory budget for responses.
async fn fetch_page_with_reservation(
    api: &Api,
    request: ApiRequest,
) -> Result<(MessagePage, ResponseReservation), HttpError> {
    match streaming::call_with_reservation(api, request).await? {
        (ApiResponse::Messages(page), reservation) => Ok((page, reservation)),
        _ => Err(unexpected_response()),
    }
}

/// Builds a response that sends a page of messages in chunks.
///
/// Some messages, such as AI replies, are updated by events after they were sent. If `with_snapshots` is true, each
/// such message includes a snapshot: the content that its events have produced so far.
fn page_response((page, reservation): (MessagePage, ResponseReservation), with_snapshots: bool) -> HandlerResult {
    let MessagePage { channel_id: id, channel_type: kind, messages, placeholders, events, .. } = page;
    let empty_page = MessagePage {
        start: page.start,
        end: page.end,
        more: page.more,
        deleted_to: page.deleted_to,
        ..MessagePage::default()
    };
    // Encode the page without messages and cut off the closing brackets, so that the messages can be appended one by
    // one.
    let mut prefix = streaming::encode(&Page::new(&empty_page, with_snapshots)).map_err(|_| unexpected_response())?;
    prefix.truncate(prefix.len() - Page::JSON_SUFFIX.len());
    let items = placeholder::merge(messages, |record| record.seq, &placeholders);
    let encode_item = move |item: PageItem<Record, u64>| match item {
        PageItem::Message(record) => {
            streaming::encode(&Message::with_events(&record, &id, kind, &events, with_snapshots))
        }
        PageItem::Placeholder(seq) => streaming::encode(&Placeholder::new(&placeholders, kind, seq)),
    };
    Ok(streaming::json_list(prefix, items.into_iter().map(encode_item), Page::JSON_SUFFIX, reservation))
}

/// Responds with the first message of `page`, or with `{"status":404}` if the page is empty.
fn single_message_response(page: &MessagePage) -> HandlerResult {
    let to_response = |record| response::raw(&Message::new(record, &page.channel_id, page.channel_type));
    Ok(page.messages.first().map_or_else(response::message_not_found, to_response))
}

fn locator_from_body(fields: &Fields) -> Result<ChannelLocator, HttpError> {
    let channel = ChannelParam::from_fields(fields)?.require_type()?;
    Ok(ChannelLocator {
        login_uid: check_login_uid(&fields.text("login_uid")?, channel.kind)?,
        channel_id: channel.id,
        channel_type: channel.kind,
    })
}

/// Runs an [`ApiRequest::FindMessages`], and returns the messages of only one sender for each of its `client_msg_nos`.
///
/// Senders choose these values themselves. If several senders have used a value and `login_uid` is one of them, the
/// value selects that user's message. Otherwise the request fails, because the caller could act on the wrong message.
async fn find_unambiguous(api: &Api, request: ApiRequest) -> Result<(MessagePage, ResponseReservation), HttpError> {
    let (mut page, reservation) = fetch_page_with_reservation(api, request.clone()).await?;
    let ApiRequest::FindMessages { locator, seqs, ids, client_msg_nos, .. } = request else {
        return Ok((page, reservation));
    };
    let mut senders: BTreeMap<Text, BTreeSet<Text>> =
        client_msg_nos.into_iter().map(|client_msg_no| (client_msg_no, BTreeSet::new())).collect();
    for record in &page.messages {
        if let Some(uids) = senders.get_mut(&record.client_msg_no) {
            uids.insert(record.from_uid.clone());
        }
    }
    senders.retain(|_, uids| uids.len() > 1);
    let is_own = |uid: &Text| !access::is_backend(&locator.login_uid) && *uid == locator.login_uid;
    if let Some((client_msg_no, _)) = senders.iter().find(|(_, uids)| !uids.iter().any(is_own)) {
        return Err(HttpError::new(format!(
            "client_msg_no {client_msg_no} is ambiguous, because several senders have used it; add from_uid"
        )));
    }
    page.messages.retain(|record| {
        !senders.contains_key(&record.client_msg_no)
            || is_own(&record.from_uid)
            || seqs.contains(&record.seq)
            || ids.contains(&record.message_id)
    });
    Ok((page, reservation))
}

/// Handles `POST /messages`: finds messages by seq, id or `client_msg_no`.
pub async fn find_many(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let locator = locator_from_body(&fields)?;
    let negative_error = |_| HttpError::new("message_seqs must be non-negative integers");
    let seqs = fields.i64s("message_seqs", limits::FIND_MESSAGES_MAX)?;
    let seqs = seqs.into_iter().map(u64::try_from).collect::<Result<Vec<u64>, _>>().map_err(negative_error)?;
    let ids = fields.message_ids("message_ids", limits::FIND_MESSAGES_MAX)?;
    let client_msg_nos = fields.texts("client_msg_nos", limits::FIND_MESSAGES_MAX)?;
    let count = seqs.len() + ids.len() + client_msg_nos.len();
    if count > limits::FIND_MESSAGES_MAX {
        let limit = limits::FIND_MESSAGES_MAX;
        return Err(HttpError::new(format!("the request specifies {count} messages, but at most {limit} are allowed")));
    }
    let from_uid = Text::from(fields.text("from_uid")?);
    let request = ApiRequest::FindMessages { locator, seqs, ids, client_msg_nos, from_uid };
    let (page, reservation) = find_unambiguous(&api, request).await?;
    page_response((MessagePage { start: 0, end: 0, ..page }, reservation), true)
}

/// Handles `POST /message`: finds one message by id or `client_msg_no`.
pub async fn find_one(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let locator = locator_from_body(&fields)?;
    let (id, client_msg_no) = (fields.message_id("message_id")?, fields.text("client_msg_no")?);
    let (ids, client_msg_nos) = match (id, client_msg_no.trim().is_empty()) {
        (0, true) => return Err(HttpError::new("message_id or client_msg_no is required")),
        (0, false) => (Vec::new(), vec![Text::from(client_msg_no)]),
        _ => (vec![id], Vec::new()),
    };
    let from_uid = Text::from(fields.text("from_uid")?);
    let request = ApiRequest::FindMessages { locator, seqs: Vec::new(), ids, client_msg_nos, from_uid };
    single_message_response(&find_unambiguous(&api, request).await?.0)
}

/// Handles `GET /message/byclientmsgno`: finds one message by `client_msg_no`.
pub async fn find_by_client_msg_no(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = Params::from_uri(&uri);
    let locator = locator_from_query(&params)?;
    if locator.channel_type == 0 {
        return Err(HttpError::new("channel_type is required"));
    }
    let client_msg_nos = vec![Text::from(params.required("client_msg_no")?)];
    let from_uid = Text::from(params.text("from_uid"));
    let request = ApiRequest::FindMessages { locator, seqs: Vec::new(), ids: Vec::new(), client_msg_nos, from_uid };
    single_message_response(&find_unambiguous(&api, request).await?.0)
}

/// Parses a `/channel/messagesync` request, or one item of a `/channel/messagesyncbatch` request. `login_uid` is passed
/// separately, because all items of a batch share it.
fn parse_message_sync(fields: &Fields, login_uid: String) -> Result<MessageSync, HttpError> {
    let channel = ChannelParam::from_fields(fields)?;
    Ok(MessageSync {
        login_uid: Text::from(login_uid),
        channel_id: channel.id,
        channel_type: channel.kind,
        start: fields.u64("start_message_seq")?,
        end: fields.u64("end_message_seq")?,
        limit: fields.i64("limit")?,
        pull_up: fields.i64("pull_mode")? == 1,
    })
}

/// Handles `POST /channel/messagesync`: returns a range of a channel's messages.
pub async fn message_sync(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let request = ApiRequest::MessageSync(parse_message_sync(&fields, fields.required("login_uid")?)?);
    let mode = fields.text("event_summary_mode")?;
    let with_snapshots = mode.is_empty() || mode == "full";
    page_response(fetch_page_with_reservation(&api, request).await?, with_snapshots)
}

/// The result for one channel of a batch. If `error` is set, the page is empty.
#[derive(Serialize)]
struct BatchItem<'a> {
    #[serde(flatten)]
    page: Page<'a>,
    channel_id: String,
    channel_type: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

/// Handles `POST /channel/messagesyncbatch`: reads a range of messages from each of several channels. Each item
/// succeeds or fails independently.
pub async fn message_sync_batch(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let login_uid = fields.required("login_uid")?;
    // Reserve memory for the whole batch up front, because waiting for more memory while holding a reservation could
    // deadlock. The size is checked before each item is read, so the batch exceeds `BATCH_BYTES_MAX` by at most one
    // page (`SYNC_BYTES_MAX`).
    let mut reservation = api.response_budget.reserve(BATCH_BYTES_MAX + limits::SYNC_BYTES_MAX as usize).await?;
    let (mut items, mut bytes) = (Vec::new(), 0);
    for item in fields.objects("items", BATCH_CHANNELS_MAX)? {
        let item = item.fields()?;
        let page = match parse_message_sync(&item, login_uid.clone()) {
            Ok(_) if bytes > BATCH_BYTES_MAX => {
                Err(HttpError::new("the response size limit was reached; request this channel again"))
            }
            Ok(sync) => match call_shard(&api, ApiRequest::MessageSync(sync)).await {
                Ok(ApiResponse::Messages(page)) => Ok(page),
                Ok(_) => Err(unexpected_response()),
                Err(refusal) => Err(refusal.into()),
            },
            Err(error) => Err(error),
        };
        let empty_page = MessagePage::default();
        let batch_item = BatchItem {
            page: Page::from(page.as_ref().unwrap_or(&empty_page)),
            channel_id: item.text("channel_id").unwrap_or_default(),
            channel_type: item.u8("channel_type").unwrap_or_default(),
            error: page.as_ref().err().map(|error| error.msg.as_str()),
        };
        // Encode each item immediately, so that its messages can be freed.
        let encoded = streaming::encode(&batch_item).map_err(|_| unexpected_response())?;
        bytes += encoded.len();
        items.push(encoded);
    }
    reservation.shrink_to(bytes);
    Ok(streaming::json_list("{\"items\":[", items.into_iter().map(Ok), "]}", reservation))
}

/// Handles `GET /channel/max_message_seq`: returns the seq of a channel's last message.
pub async fn max_message_seq(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let locator = locator_from_query(&Params::from_uri(&uri))?;
    // An id of the form `a@b` already names both users of a person channel, so it needs no `login_uid`.
    if split(&locator.channel_id).is_none() {
        check_login_uid(&locator.login_uid, locator.channel_type)?;
    }
    let page = fetch_page(&api, ApiRequest::LastMessage { locator }).await?;
    Ok(response::raw(&json!({"message_seq": page.end})))
}

/// Handles `GET /channel/last_message`: returns a channel's last message.
pub async fn last_message(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let locator = locator_from_query(&Params::from_uri(&uri))?;
    check_login_uid(&locator.login_uid, locator.channel_type)?;
    single_message_response(&fetch_page(&api, ApiRequest::LastMessage { locator }).await?)
}
