//! Who is in a channel, what its flags are, and where a user is: pages for people and back ends that want to see what is stored. The
//! reference has no such routes.

use super::super::long::{self, Held};
use super::channels::{ENTRY_BYTES, Entry};
use super::{Answer, Api, Failed, Params, Table, answer, ask, unexpected};
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::ids::channel::split;
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::limits;
use wukong_api::store::lists::List;
use wukong_proto::Text;
use wukong_util::clock_text::rfc3339;

/// Elements of a page when the caller gives no limit.
const PAGE_DEFAULT: u32 = 100;
/// Between type and id of a channel that pages go on behind.
pub(super) const TYPE_END: char = '-';

pub(super) fn routes(table: Table) -> Table {
    table
        .get("/channel/info", info)
        .get("/channel/subscribers", subscribers)
        .get("/channel/blacklist", blacklist)
        .get("/user/channels", channels)
}

/// The channel of a query. The lists and flags of a person stand under their uid.
pub(super) fn named(p: &Params) -> Result<ChannelKey, Failed> {
    let (id, kind) = (p.needed("channel_id")?, p.needed("channel_type")?);
    match kind.parse() {
        Ok(kind) if kind > 0 => Ok(ChannelKey { id: Text::from(id), kind }),
        _ => Err(Failed::new(format!("channel_type must be a number from 1 to 255, and is '{kind}'"))),
    }
}

fn limit(p: &Params) -> u32 {
    match p.number::<u64>("limit") {
        0 => PAGE_DEFAULT,
        limit => u32::try_from(limit).unwrap_or(u32::MAX).min(limits::LIST_PAGE_MAX),
    }
}

/// GET /channel/info
pub async fn info(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let channel = named(&Params::of(&uri))?;
    let ApiAnswer::Channel(record) = ask(&api, ApiRequest::ReadChannel { channel: channel.clone() }).await? else {
        return Err(unexpected());
    };
    let exists = u8::from(record.is_some());
    let record = record.unwrap_or_default();
    let (flags, count) = (record.flags, |list| record.list(list).count);
    let at = |ms| if ms == 0 { String::new() } else { rfc3339(ms) };
    Ok(answer::raw(&json!({
        "channel_id": channel.id.as_str(),
        "channel_type": channel.kind,
        "exists": exists,
        "large": u8::from(flags.large),
        "ban": u8::from(flags.ban),
        "disband": u8::from(flags.disband),
        "send_ban": u8::from(flags.send_ban),
        "allow_stranger": u8::from(flags.allow_stranger),
        "whitelist_only": u8::from(flags.whitelist_only),
        "subscriber_count": count(List::Members),
        "blacklist_count": count(List::Denied),
        "whitelist_count": count(List::Allowed),
        "created_at": at(record.created_ms),
        "updated_at": at(record.updated_ms),
    })))
}

/// Elements, and behind which the next page begins: nothing after the last.
fn page_of<T: Serialize>(
    items: impl ExactSizeIterator<Item = T> + Send + 'static,
    next: &str,
    mut held: Held,
) -> Response {
    held.settle(items.len() * ENTRY_BYTES);
    let head = format!("{{\"next\":{},\"items\":[", json!(next));
    long::list(head, items.map(|item| long::element(&item)), "]}", held)
}

/// A page of one of the lists of a channel, by uid.
pub(super) async fn page(api: &Api, p: &Params, list: List) -> Answer {
    let (channel, after, limit) = (named(p)?, Text::from(p.text("after")), limit(p));
    let held = api.answers.reserve(limit as usize * ENTRY_BYTES).await?;
    match ask(api, ApiRequest::ReadList { channel, list, after, limit }).await? {
        ApiAnswer::List { entries, more } => {
            let next = entries.last().filter(|_| more).map_or_else(String::new, |e| e.uid.as_str().to_owned());
            Ok(page_of(entries.into_iter().map(Entry::from), &next, held))
        }
        _ => Err(unexpected()),
    }
}

/// GET /channel/subscribers
pub async fn subscribers(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    page(&api, &Params::of(&uri), List::Members).await
}

/// GET /channel/blacklist
pub async fn blacklist(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    page(&api, &Params::of(&uri), List::Denied).await
}

#[derive(Serialize)]
struct Channel {
    channel_id: String,
    channel_type: u8,
}

/// As clients name it: a person channel by the other one.
fn shown(uid: &str, channel: &ChannelKey) -> Channel {
    let id = match split(&channel.id).filter(|_| channel.kind == channel_type::PERSON) {
        Some((a, b)) if a == uid => b,
        Some((a, _)) => a,
        None => channel.id.as_str(),
    };
    Channel { channel_id: id.to_owned(), channel_type: channel.kind }
}

/// GET /user/channels
pub async fn channels(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = Params::of(&uri);
    let (uid, limit) = (p.needed("uid")?, limit(&p));
    let after = match p.text("after") {
        "" => None,
        after => {
            let parts = after.split_once(TYPE_END).and_then(|(kind, id)| Some((kind.parse().ok()?, id)));
            let (kind, id) = parts.ok_or_else(|| Failed::new("after must be the `next` of the page before"))?;
            Some(ChannelKey { id: Text::from(id), kind })
        }
    };
    let held = api.answers.reserve(limit as usize * ENTRY_BYTES).await?;
    // One more tells whether there is another page.
    let request = ApiRequest::UserChannels { uid: Text::from(uid), after, limit: limit + 1 };
    let ApiAnswer::Channels(mut list) = ask(&api, request).await? else { return Err(unexpected()) };
    let more = list.len() > limit as usize;
    list.truncate(limit as usize);
    let next = list.last().filter(|_| more).map_or_else(String::new, |c| format!("{}{TYPE_END}{}", c.kind, c.id));
    let uid = uid.to_owned();
    Ok(page_of(list.into_iter().map(move |channel| shown(&uid, &channel)), &next, held))
}
