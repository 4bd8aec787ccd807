//! Routes that read the messages of a channel (http-api 4.5 to 4.10), including the batch read of http-api 18.2.

pub(super) mod events;
pub(super) mod search;
pub(super) mod send;
pub(super) mod updates;

use super::conversations::conversation_floor;
use super::prelude::*;
use crate::api::streaming::{self, ResponseReservation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ChannelLocator, FindMessages, LastMessage, MessagePage, MessageSync, Placeholders};
use wukong_api::ids::channel::{peer, split};
use wukong_api::ids::{access, channel_type};
use wukong_api::limits::{FIND_MESSAGES_MAX, SYNC_BYTES_MAX};
use wukong_hooks::message::placeholder::{self, PageItem, placeholder_json};
use wukong_hooks::message::reactions::with_reactions;
use wukong_hooks::message::{message_json, message_with_events, page_json, page_without_messages};
use wukong_types::messages::{
    BatchPage, LookupParam, MaxMessageSeq, Message, MessageRange, Page, ReaderParam, SyncMessagesBatchResponse,
};

/// The soft limit on the size of a `/channel/messagesyncbatch` response. Once it is exceeded, each remaining channel
/// gets an error instead of messages, and the caller must request that channel again.
const BATCH_BYTES_MAX: usize = 48 * 1024 * 1024;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Messages":
        sync_messages.console(&[Read(Messages)]),
        find_messages.console(&[Read(Messages)]),
        find_message,
        find_message_by_client_msg_no,
        sync_messages_batch,
        get_max_message_seq.console(&[Read(Channels)]),
        get_last_message,
    }
}

/// Builds a response that sends a page of messages in chunks.
///
/// Some messages, such as AI replies, are updated by events after they were sent. If `with_snapshots` is true, each
/// such message includes a snapshot: the content that its events have produced so far.
fn page_response(page: MessagePage, reservation: ResponseReservation, with_snapshots: bool) -> Json<Page<'static>> {
    let empty = page_without_messages(&page);
    let MessagePage { channel_id: id, channel_type: kind, messages, placeholders, events, reactions, .. } = page;
    let items = placeholder::merge(messages, |record| record.seq, &placeholders).into_iter();
    let items = items.map(move |item| match item {
        PageItem::Message(record) => {
            let message = message_with_events(&record, &id, kind, &events, with_snapshots);
            streaming::encode(&with_reactions(message, &reactions))
        }
        PageItem::Placeholder(seq) => streaming::encode(&placeholder_json(&placeholders, kind, seq)),
    });
    streaming::json_list(&empty, items, reservation)
}

/// Makes the messages of an agent channel repeat the id of the request, which may be only the agent's uid.
fn with_requested_id(mut page: MessagePage, requested_id: Text) -> MessagePage {
    if page.channel_type == channel_type::AGENT {
        page.placeholders.channel_id = requested_id.clone();
        page.channel_id = requested_id;
    }
    page
}

type MessageResult = HandlerResult<Either<Message<'static>, Status>>;

/// Responds with the first message of `page`, or with `{"status":404}` if the page is empty.
fn single_message_response(page: &MessagePage) -> MessageResult {
    Ok(match page.messages.first() {
        Some(record) => Json::borrowed(&message_json(record, &page.channel_id, page.channel_type)).left(),
        None => Json::new(&Status { status: 404 }).right(),
    })
}

/// Fails if the channel is a person channel and `login_uid` is missing.
fn locate(reader: ReaderParam) -> Result<ChannelLocator, HttpError> {
    if reader.channel.channel_type == channel_type::PERSON && reader.login_uid.trim().is_empty() {
        return Err(HttpError::new("login_uid is required for a person channel (channel_type 1)"));
    }
    Ok(locate_unchecked(reader))
}

fn locate_unchecked(reader: ReaderParam) -> ChannelLocator {
    reader.channel.into_locator(Actor::from_login_uid(reader.login_uid))
}

fn find_request(
    lookup: LookupParam,
    seqs: Vec<u64>,
    ids: Vec<i64>,
    client_msg_nos: Vec<Text>,
) -> Result<FindMessages, HttpError> {
    let locator = locate(ReaderParam { channel: lookup.reader.channel.require_type()?, ..lookup.reader })?;
    Ok(FindMessages { locator, seqs, ids, client_msg_nos, from_uid: lookup.from_uid.into() })
}

/// Runs a [`FindMessages`], and returns the messages of only one sender for each of its `client_msg_nos`.
///
/// Senders choose these values themselves. If several senders have used a value and `login_uid` is one of them, the
/// value selects that user's message. Otherwise the request fails, because the caller could act on the wrong message.
async fn find_unambiguous(api: &Api, request: FindMessages) -> Result<(MessagePage, ResponseReservation), HttpError> {
    let (mut page, reservation) = streaming::call_with_reservation(api, request.clone()).await?;
    let FindMessages { locator, seqs, ids, client_msg_nos, .. } = request;
    let mut senders: BTreeMap<Text, BTreeSet<Text>> =
        client_msg_nos.into_iter().map(|client_msg_no| (client_msg_no, BTreeSet::new())).collect();
    for record in &page.messages {
        if let Some(uids) = senders.get_mut(&record.client_msg_no) {
            uids.insert(record.from_uid.clone());
        }
    }
    senders.retain(|_, uids| uids.len() > 1);
    let is_own = |uid: &Text| !access::has_backend_rights(&locator.actor) && locator.actor.is_user(uid);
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
    Ok((with_requested_id(page, locator.channel_id), reservation))
}

async fn find_messages(api: ApiState, Call { body, .. }: Call<op::FindMessages>) -> HandlerResult<Page<'static>> {
    let seqs: Result<Vec<_>, _> = body.lists.message_seqs.0.into_iter().map(u64::try_from).collect();
    let seqs = seqs.map_err(|_| HttpError::new("message_seqs must be non-negative integers"))?;
    let request = find_request(body.lookup, seqs, body.lists.ids.get()?, body.lists.client_msg_nos.0)?;
    let count = request.seqs.len() + request.ids.len() + request.client_msg_nos.len();
    if count > FIND_MESSAGES_MAX {
        let reason = format!("the request specifies {count} messages, but at most {FIND_MESSAGES_MAX} are allowed");
        return Err(HttpError::new(reason));
    }
    let (page, reservation) = find_unambiguous(&api, request).await?;
    Ok(page_response(MessagePage { start: 0, end: 0, ..page }, reservation, true))
}

async fn find_message(api: ApiState, Call { body, .. }: Call<op::FindMessage>) -> MessageResult {
    let request = match body.id.get()? {
        0 if body.client_msg_no.trim().is_empty() => Err(HttpError::new("message_id or client_msg_no is required")),
        0 => find_request(body.lookup, Vec::new(), Vec::new(), vec![body.client_msg_no.into()]),
        id => find_request(body.lookup, Vec::new(), vec![id], Vec::new()),
    };
    single_message_response(&find_unambiguous(&api, request?).await?.0)
}

async fn find_message_by_client_msg_no(
    api: ApiState,
    Call { body: query, .. }: Call<op::FindMessageByClientMsgNo>,
) -> MessageResult {
    let LookupParam { reader, from_uid } = query.lookup;
    let locator = reader.channel.require_type()?.into_locator(Actor::from_login_uid(reader.login_uid));
    let from_uid = from_uid.into();
    let client_msg_nos = vec![query.client_msg_no.0];
    let request = FindMessages { locator, seqs: Vec::new(), ids: Vec::new(), client_msg_nos, from_uid };
    single_message_response(&find_unambiguous(&api, request).await?.0)
}

fn sync_request(range: MessageRange, login_uid: Text) -> MessageSync {
    let MessageRange { channel, start_message_seq: StartSeq(start), end_message_seq: end, limit, pull_mode } = range;
    let channel_id = channel.channel_id.0;
    let channel_type = channel.channel_type;
    let actor = Actor::from_login_uid(login_uid);
    MessageSync { actor, channel_id, channel_type, start, end, limit, pull_up: pull_mode == 1, floor: 0 }
}

async fn sync_messages(
    api: ApiState,
    Call { caller, subject, body }: Call<op::SyncMessages>,
) -> HandlerResult<Page<'static>> {
    let uid = subject.login_uid.0;
    let requested_id = body.range.channel.channel_id.0.clone();
    let locator = body.range.channel.clone().into_locator(Actor::from_login_uid(uid.clone()));
    let floor = conversation_floor(&api, &caller, &locator).await?;
    let request = MessageSync { floor, ..sync_request(body.range, uid.clone()) };
    let (mut page, reservation) = streaming::call_with_reservation(&api, request).await?;
    if (subject.peer_channel_id || api.settings.peer_channel_id) && page.channel_type == channel_type::PERSON {
        page.channel_id = peer(&page.channel_id, &uid).unwrap_or(&page.channel_id).into();
    }
    if body.no_placeholders {
        page.placeholders = Placeholders::default();
    }
    let page = with_requested_id(page, requested_id);
    Ok(page_response(page, reservation, matches!(body.event_summary_mode.as_str(), "" | "full")))
}

/// The channel of a batch item, which the response repeats even if the item is invalid.
#[derive(Deserialize)]
struct ItemChannel {
    channel_id: Lazy<String>,
    channel_type: Lazy<u8>,
}

async fn sync_messages_batch(
    api: ApiState,
    Call { body, .. }: Call<op::SyncMessagesBatch>,
) -> HandlerResult<SyncMessagesBatchResponse> {
    // Reserve memory for the whole batch up front, because waiting for more memory while holding a reservation could
    // deadlock. The size is checked before each item is read, so the batch exceeds `BATCH_BYTES_MAX` by at most one
    // page (`SYNC_BYTES_MAX`).
    let mut reservation = api.response_budget.reserve(BATCH_BYTES_MAX + SYNC_BYTES_MAX as usize).await?;
    let mut items = Vec::new();
    let mut bytes = 0;
    for item in body.items.0 {
        let channel: ItemChannel = item.parse_as("an element of items")?;
        let page = match item.parse("") {
            Ok(_) if bytes > BATCH_BYTES_MAX => {
                Err(HttpError::new("the response size limit was reached; request this channel again"))
            }
            Ok(range) => {
                let request = sync_request(range, body.login_uid.0.clone());
                let requested_id = request.channel_id.clone();
                call_shard(&api, request)
                    .await
                    .map(|page| with_requested_id(page, requested_id))
                    .map_err(HttpError::from)
            }
            Err(error) => Err(error.into()),
        };
        // Encode each item immediately, so that its messages can be freed.
        let encoded = streaming::encode(&BatchPage {
            page: page_json(page.as_ref().unwrap_or(&MessagePage::default())),
            channel_id: channel.channel_id.parse("").unwrap_or_default(),
            channel_type: channel.channel_type.parse("").unwrap_or_default(),
            error: page.as_ref().err().map_or("", |error| &error.msg).into(),
        });
        bytes += encoded.as_ref().map_or(0, Vec::len);
        items.push(encoded);
    }
    reservation.shrink_to(bytes);
    Ok(streaming::json_list(&SyncMessagesBatchResponse { items: Vec::new() }, items.into_iter(), reservation))
}

async fn get_max_message_seq(
    api: ApiState,
    Call { body: query, .. }: Call<op::GetMaxMessageSeq>,
) -> HandlerResult<MaxMessageSeq> {
    // An id of the form `a@b` already names both users of a person channel, so it needs no `login_uid`.
    let names_both_users = split(&query.channel.channel_id.0).is_some();
    let locator = if names_both_users { locate_unchecked(query) } else { locate(query)? };
    let (page, _) = streaming::call_with_reservation(&api, LastMessage { locator }).await?;
    Ok(Json::new(&MaxMessageSeq { message_seq: page.end }))
}

async fn get_last_message(api: ApiState, Call { body: query, .. }: Call<op::GetLastMessage>) -> MessageResult {
    let requested_id = query.channel.channel_id.0.clone();
    let (page, _) = streaming::call_with_reservation(&api, LastMessage { locator: locate(query)? }).await?;
    single_message_response(&with_requested_id(page, requested_id))
}
