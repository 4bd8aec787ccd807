//! Messages of one channel (http-api 4.5 to 4.10, and the batch of 18.2).

use super::super::long::{self, Held};
use super::{Answer, Api, Failed, Members, Named, Params, Table, answer, ask, place, reader, unexpected};
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;
use wukong_api::api::{ApiAnswer, ApiRequest, MessagePage, MessageSync, Place};
use wukong_api::ids::channel::split;
use wukong_api::limits;
use wukong_api::store::Record;
use wukong_hooks::message::{Message, Page};
use wukong_proto::Text;

/// Channels of one batch.
const BATCH_MAX: usize = 200;
/// Bytes of a batch's answer: the items after it are told to ask again.
const BATCH_BYTES_MAX: usize = 48 * 1024 * 1024;

pub(super) fn routes(table: Table) -> Table {
    table
        .post("/messages", find_many)
        .post("/message", find_one)
        .get("/message/byclientmsgno", find_by_client_msg_no)
        .post("/channel/messagesync", message_sync)
        .post("/channel/messagesyncbatch", message_sync_batch)
        .get("/channel/max_message_seq", max_message_seq)
        .get("/channel/last_message", last_message)
}

async fn page_of(api: &Api, request: ApiRequest) -> Result<MessagePage, Failed> {
    held_page_of(api, request).await.map(|(page, _)| page)
}

/// The page, with its part of the memory.
async fn held_page_of(api: &Api, request: ApiRequest) -> Result<(MessagePage, Held), Failed> {
    match long::ask_for_messages(api, request).await? {
        (ApiAnswer::Messages(page), held) => Ok((page, held)),
        _ => Err(unexpected()),
    }
}

/// A page as the answer. `full`: with all that events add up to.
fn shown((page, held): (MessagePage, Held), full: bool) -> Answer {
    let MessagePage { channel_id: id, channel_type: kind, messages, events, .. } = page;
    let frame = MessagePage {
        start: page.start,
        end: page.end,
        more: page.more,
        deleted_to: page.deleted_to,
        ..MessagePage::default()
    };
    let mut head = long::element(&Page::new(&frame, full)).map_err(|_| unexpected())?;
    head.truncate(head.len() - Page::END.len());
    let text = move |r: Record| long::element(&Message::with(&r, &id, kind, &events, full));
    Ok(long::list(head, messages.into_iter().map(text), Page::END, held))
}

/// The first message of a page, or that there is none.
fn single(page: &MessagePage) -> Answer {
    let message = |record| answer::raw(&Message::new(record, &page.channel_id, page.channel_type));
    Ok(page.messages.first().map_or_else(answer::not_there, message))
}

fn place_of(m: &Members) -> Result<Place, Failed> {
    let at = Named::of(m)?.typed()?;
    Ok(Place { login_uid: reader(&m.text("login_uid")?, at.kind)?, channel_id: at.id, channel_type: at.kind })
}

/// POST /messages
pub async fn find_many(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let at = place_of(&m)?;
    let negative = |_| Failed::new("message_seqs must be integers of 0 or more");
    let seqs = m.i64s("message_seqs", limits::FIND_MAX)?;
    let seqs = seqs.into_iter().map(u64::try_from).collect::<Result<Vec<u64>, _>>().map_err(negative)?;
    let ids = m.i64s("message_ids", limits::FIND_MAX)?;
    let client_msg_nos = m.texts("client_msg_nos", limits::FIND_MAX)?;
    let asked = seqs.len() + ids.len() + client_msg_nos.len();
    if asked > limits::FIND_MAX {
        let most = limits::FIND_MAX;
        return Err(Failed::new(format!("{asked} messages are named; at most {most} are looked up in one request")));
    }
    let (page, held) = held_page_of(&api, ApiRequest::FindMessages { at, seqs, ids, client_msg_nos }).await?;
    shown((MessagePage { start: 0, end: 0, ..page }, held), true)
}

/// POST /message
pub async fn find_one(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let at = place_of(&m)?;
    let (id, no) = (m.i64("message_id")?, m.text("client_msg_no")?);
    let (ids, client_msg_nos) = match (id, no.trim().is_empty()) {
        (0, true) => return Err(Failed::new("message_id or client_msg_no is required")),
        (0, false) => (Vec::new(), vec![Text::from(no)]),
        _ => (vec![id], Vec::new()),
    };
    single(&page_of(&api, ApiRequest::FindMessages { at, seqs: Vec::new(), ids, client_msg_nos }).await?)
}

/// GET /message/byclientmsgno
pub async fn find_by_client_msg_no(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = Params::of(&uri);
    let at = place(&p)?;
    if at.channel_type == 0 {
        return Err(Failed::new("channel_type is required"));
    }
    let client_msg_nos = vec![Text::from(p.needed("client_msg_no")?)];
    let request = ApiRequest::FindMessages { at, seqs: Vec::new(), ids: Vec::new(), client_msg_nos };
    single(&page_of(&api, request).await?)
}

/// What one messagesync asks for; `login_uid` is that of the batch it is part of.
fn window(m: &Members, login_uid: String) -> Result<MessageSync, Failed> {
    let at = Named::of(m)?;
    Ok(MessageSync {
        login_uid: Text::from(login_uid),
        channel_id: at.id,
        channel_type: at.kind,
        start: m.u64("start_message_seq")?,
        end: m.u64("end_message_seq")?,
        limit: m.i64("limit")?,
        up: m.i64("pull_mode")? == 1,
    })
}

/// POST /channel/messagesync
pub async fn message_sync(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let request = ApiRequest::MessageSync(window(&m, m.needed("login_uid")?)?);
    let mode = m.text("event_summary_mode")?;
    let full = mode.is_empty() || mode == "full";
    shown(held_page_of(&api, request).await?, full)
}

/// What became of one window of a batch.
#[derive(Serialize)]
struct Outcome<'a> {
    #[serde(flatten)]
    page: Page<'a>,
    channel_id: String,
    channel_type: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

/// POST /channel/messagesyncbatch: several windows, each with its own outcome.
pub async fn message_sync_batch(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let login_uid = m.needed("login_uid")?;
    // One after the other, and at once for all: a batch that holds memory must not wait for more.
    let mut held = api.answers.reserve(BATCH_BYTES_MAX + limits::SYNC_BYTES_MAX as usize).await?;
    let (mut items, mut bytes) = (Vec::new(), 0);
    for item in m.children("items", BATCH_MAX)? {
        let item = item.members()?;
        let page = match window(&item, login_uid.clone()) {
            Ok(_) if bytes > BATCH_BYTES_MAX => Err(Failed::new("the answer is full; ask for this channel again")),
            Ok(window) => match ask(&api, ApiRequest::MessageSync(window)).await {
                Ok(ApiAnswer::Messages(page)) => Ok(page),
                Ok(_) => Err(unexpected()),
                Err(refusal) => Err(refusal.into()),
            },
            Err(failed) => Err(failed),
        };
        let none = MessagePage::default();
        let outcome = Outcome {
            page: Page::from(page.as_ref().unwrap_or(&none)),
            channel_id: item.text("channel_id").unwrap_or_default(),
            channel_type: item.u8("channel_type").unwrap_or_default(),
            error: page.as_ref().err().map(|failed| failed.msg.as_str()),
        };
        // Text as soon as it is known: the messages behind it need not stay.
        let outcome = long::element(&outcome).map_err(|_| unexpected())?;
        bytes += outcome.len();
        items.push(outcome);
    }
    held.settle(bytes);
    Ok(long::list("{\"items\":[", items.into_iter().map(Ok), "]}", held))
}

/// GET /channel/max_message_seq
pub async fn max_message_seq(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let at = place(&Params::of(&uri))?;
    if split(&at.channel_id).is_none() {
        reader(&at.login_uid, at.channel_type)?;
    }
    let page = page_of(&api, ApiRequest::LastMessage { at }).await?;
    Ok(answer::raw(&json!({"message_seq": page.end})))
}

/// GET /channel/last_message
pub async fn last_message(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let at = place(&Params::of(&uri))?;
    reader(&at.login_uid, at.channel_type)?;
    single(&page_of(&api, ApiRequest::LastMessage { at }).await?)
}
