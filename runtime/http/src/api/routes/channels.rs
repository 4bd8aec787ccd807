//! Channels and their lists (http-api 6).

use super::super::long;
use super::{Answer, Api, Failed, Members, Named, Params, Table, answer, ask, done, filled, some_uids, unexpected};
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde::Serialize;
use std::sync::Arc;
use wukong_api::api::{ApiAnswer, ApiRequest, ListChange, ListEntry};
use wukong_api::ids::channel::of_list;
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::limits;
use wukong_api::store::lists::{ChannelFlags, List};
use wukong_proto::Text;
use wukong_util::clock_text::rfc3339;

/// A list that is told in one answer has at most so many entries.
const LIST_TOLD_MAX: usize = 1_000_000;
/// Memory that an entry takes, with the longest uid.
pub(super) const ENTRY_BYTES: usize = 200;
/// Uids of one call that adds or removes.
const UIDS_PER_CALL: usize = 10_000;

pub(super) fn routes(table: Table) -> Table {
    table
        .post("/channel", create)
        .post("/channel/info", write)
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
        .post("/tmpchannel/subscriber_set", temporary_set)
}

/// Every flag of the record: one that is not given is 0.
pub(super) fn flags(m: &Members) -> Result<ChannelFlags, Failed> {
    Ok(ChannelFlags {
        large: m.boolean("large")?,
        ban: m.boolean("ban")?,
        disband: m.boolean("disband")?,
        send_ban: m.boolean("send_ban")?,
        allow_stranger: m.boolean("allow_stranger")?,
        whitelist_only: m.boolean("whitelist_only")?,
    })
}

async fn set(api: &Api, channel: ChannelKey, flags: ChannelFlags) -> Result<(), Failed> {
    done(api, ApiRequest::SetChannel { channel, flags }).await
}

/// Long additions and removals go in parts, each within the deadline of a call; a list that is put in another's place changes at once.
async fn change(api: &Api, channel: ChannelKey, list: List, change: ListChange) -> Result<(), Failed> {
    let (uids, part): (_, fn(Vec<Text>) -> ListChange) = match change {
        ListChange::Add(uids) => (uids, ListChange::Add),
        ListChange::Remove(uids) => (uids, ListChange::Remove),
        ListChange::Set(_) => return done(api, ApiRequest::ChangeList { channel, list, change }).await,
    };
    for uids in uids.chunks(UIDS_PER_CALL) {
        let change = part(uids.to_vec());
        done(api, ApiRequest::ChangeList { channel: channel.clone(), list, change }).await?;
    }
    Ok(())
}

async fn changed(api: &Api, channel: Named, list: List, by: ListChange) -> Answer {
    change(api, channel.key(), list, by).await.map(super::ok)
}

/// POST /channel
pub async fn create(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let channel = Named::of(&m)?.typed()?.plain()?.key();
    let uids = filled(m.texts("subscribers", limits::LIST_CHANGE_MAX)?);
    let (flags, reset) = (flags(&m)?, m.flag("reset")?);
    let person = channel.kind == channel_type::PERSON;
    if person && !uids.is_empty() {
        return Err(Failed::new("a person channel (channel_type 1) has no subscribers"));
    }
    set(&api, channel.clone(), flags).await?;
    if !person && (reset || !uids.is_empty()) {
        let members = if reset { ListChange::Set(uids) } else { ListChange::Add(uids) };
        change(&api, channel, List::Members, members).await?;
    }
    Ok(answer::ok())
}

/// POST /channel/info
pub async fn write(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let channel = Named::of(&m)?.typed()?.key();
    set(&api, channel, flags(&m)?).await.map(super::ok)
}

/// POST /channel/delete
pub async fn disband(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let channel = Named::of(&Members::parse(&body)?)?.not_a_person()?.key();
    done(&api, ApiRequest::Disband { channel }).await.map(super::ok)
}

/// The channel whose members change: a group, unless said otherwise.
fn group(m: &Members) -> Result<Named, Failed> {
    let mut at = Named::of(m)?.plain()?.not_a_person()?;
    if at.kind == 0 {
        at.kind = channel_type::GROUP;
    }
    Ok(at)
}

/// POST /channel/subscriber_add
pub async fn subscriber_add(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let at = group(&m)?;
    if m.flag("temp_subscriber")? {
        return Err(Failed::new("temporary subscribers are not supported; send a command to a list of subscribers"));
    }
    let (reset, uids) = (m.flag("reset")?, some_uids(&m, "subscribers")?);
    let by = if reset { ListChange::Set(uids) } else { ListChange::Add(uids) };
    changed(&api, at, List::Members, by).await
}

/// POST /channel/subscriber_remove
pub async fn subscriber_remove(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let at = group(&m)?;
    changed(&api, at, List::Members, ListChange::Remove(some_uids(&m, "subscribers")?)).await
}

/// POST /channel/subscriber_remove_all
pub async fn subscriber_remove_all(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let at = Named::of(&Members::parse(&body)?)?.typed()?.not_a_person()?;
    changed(&api, at, List::Members, ListChange::Set(Vec::new())).await
}

/// POST /channel/blacklist_add
pub async fn blacklist_add(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let at = Named::of(&m)?.typed()?;
    changed(&api, at, List::Denied, ListChange::Add(some_uids(&m, "uids")?)).await
}

/// POST /channel/blacklist_remove
pub async fn blacklist_remove(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let at = Named::of(&m)?.typed()?;
    changed(&api, at, List::Denied, ListChange::Remove(some_uids(&m, "uids")?)).await
}

/// POST /channel/blacklist_set
pub async fn blacklist_set(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    replace(&api, &body, List::Denied).await
}

/// POST /channel/blacklist_remove_all
pub async fn blacklist_remove_all(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    empty(&api, &body, List::Denied).await
}

/// POST /channel/whitelist_add
pub async fn whitelist_add(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let at = Named::of(&m)?.typed()?.plain()?;
    changed(&api, at, List::Allowed, ListChange::Add(some_uids(&m, "uids")?)).await
}

/// POST /channel/whitelist_remove
pub async fn whitelist_remove(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let at = Named::of(&m)?.typed()?.plain()?;
    changed(&api, at, List::Allowed, ListChange::Remove(some_uids(&m, "uids")?)).await
}

/// POST /channel/whitelist_set
pub async fn whitelist_set(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    replace(&api, &body, List::Allowed).await
}

/// POST /channel/whitelist_remove_all
pub async fn whitelist_remove_all(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    empty(&api, &body, List::Allowed).await
}

/// The list becomes what the body says, perhaps nobody.
async fn replace(api: &Api, body: &[u8], list: List) -> Answer {
    let m = Members::parse(body)?;
    let at = Named::of(&m)?;
    let uids = filled(m.texts("uids", limits::LIST_CHANGE_MAX)?);
    changed(api, at, list, ListChange::Set(uids)).await
}

async fn empty(api: &Api, body: &[u8], list: List) -> Answer {
    let at = Named::of(&Members::parse(body)?)?.typed()?;
    changed(api, at, list, ListChange::Set(Vec::new())).await
}

/// An entry of a list as back ends know it.
#[derive(Serialize)]
pub(super) struct Entry {
    /// The reference's row number: FNV-1a of the uid.
    id: u64,
    uid: String,
    created_at: String,
    updated_at: String,
}

impl From<ListEntry> for Entry {
    fn from(entry: ListEntry) -> Self {
        let id = of_list(std::slice::from_ref(&entry.uid)).parse().unwrap_or_default();
        let at = rfc3339(entry.since_ms);
        Self { id, uid: entry.uid.as_str().to_owned(), created_at: at.clone(), updated_at: at }
    }
}

/// GET /channel/whitelist
pub async fn whitelist(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = Params::of(&uri);
    if p.get("limit").is_some() {
        return super::lookups::page(&api, &p, List::Allowed).await;
    }
    let channel = ChannelKey { id: Text::from(p.needed("channel_id")?), kind: p.number("channel_type") };
    let mut all: Vec<ListEntry> = Vec::new();
    let mut held = api.answers.reserve(limits::LIST_PAGE_MAX as usize * ENTRY_BYTES).await?;
    loop {
        let after = all.last().map(|e| e.uid.clone()).unwrap_or_default();
        let (channel, limit) = (channel.clone(), limits::LIST_PAGE_MAX);
        let request = ApiRequest::ReadList { channel, list: List::Allowed, after, limit };
        let ApiAnswer::List { entries, more } = ask(&api, request).await? else { return Err(unexpected()) };
        let (stuck, first) = (entries.is_empty(), all.is_empty());
        all.extend(entries);
        if !more || stuck {
            held.settle(all.len() * ENTRY_BYTES);
            return Ok(long::list("[", all.into_iter().map(|e| long::element(&Entry::from(e))), "]", held));
        }
        if first {
            held = api.answers.reserve(LIST_TOLD_MAX * ENTRY_BYTES).await?;
        }
        if all.len() >= LIST_TOLD_MAX {
            return Err(Failed::new(format!("the list has more than {LIST_TOLD_MAX} entries")));
        }
    }
}

/// POST /tmpchannel/subscriber_set
pub async fn temporary_set(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let at = Named { kind: channel_type::TEMP, ..Named::of(&m)?.plain()? };
    changed(&api, at, List::Members, ListChange::Set(some_uids(&m, "uids")?)).await
}
