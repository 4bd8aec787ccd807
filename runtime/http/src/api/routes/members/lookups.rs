//! Read-only routes that return a channel's flags and its member, deny and allow lists, and a user's channels (http-api
//! 6.9, 21.1 to 21.3).
//!
//! To read a user's own lists and flags, the caller passes the uid as `channel_id` and 1 as `channel_type`.

use super::history_name;
use crate::api::routes::prelude::*;
use crate::api::routes::{ChannelRef, page_size};
use crate::api::streaming::{self, ResponseReservation};
use wukong_api::api::{self, ListPage, ReadChannel, ReadList, UserChannels};
use wukong_api::error::Refusal;
use wukong_api::ids::channel::{split, temp_channel_id};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::limits;
use wukong_api::store::lists::ListKind;
use wukong_types::members::lookups::{ChannelInfo, ListEntriesQuery, ListEntry, PageQuery};
use wukong_util::time_format::rfc3339;

/// The default number of items per page.
const PAGE_SIZE_DEFAULT: usize = 100;
/// The maximum number of entries in a list that is returned without pagination.
const FULL_LIST_ENTRIES_MAX: usize = 1_000_000;
/// The maximum number of times that such a list is read while its channel keeps changing.
const FULL_LIST_ATTEMPTS: usize = 5;
/// The number of bytes to reserve for one list entry in the memory budget for responses. It allows for a uid of the
/// maximum length.
const ENTRY_BYTES: usize = 200;

pub fn routes() -> Vec<Route> {
    routes! { "Channels":
        get_channel.console(&[Read(Channels)]),
        list_subscribers.console(&[Read(Channels)]),
        list_blacklist.console(&[Read(Channels)]),
        list_whitelist.console(&[Read(Channels)]),
        list_user_channels.console(&[Read(Users)]),
    }
}

/// Returns the cursor for the page that follows the given channel.
pub fn format_cursor(id: &str, kind: u8) -> String {
    format!("{kind}-{id}")
}

/// Returns the channel id and type in a cursor, or `None` if the cursor is empty.
pub fn parse_cursor(after: &str) -> Result<Option<(&str, u8)>, HttpError> {
    match after.split_once('-').and_then(|(kind, id)| Some((id, kind.parse().ok()?))) {
        None if !after.is_empty() => Err(HttpError::new("after must be the `next` value of the previous page")),
        cursor => Ok(cursor),
    }
}

async fn get_channel(api: ApiState, Call { body: query, .. }: Call<op::GetChannel>) -> HandlerResult<ChannelInfo> {
    let channel = query.require_type()?.into_key();
    let record = call_shard(&api, ReadChannel { channel: channel.clone() }).await?;
    let exists = record.is_some();
    let record = record.unwrap_or_default();
    let format_time = |ms| if ms == 0 { String::new() } else { rfc3339(ms) };
    Ok(Json::new(&ChannelInfo {
        channel_id: channel.id.to_string(),
        channel_type: channel.kind,
        exists: exists.into(),
        large: record.flags.large.into(),
        ban: record.flags.ban.into(),
        disband: record.flags.disband.into(),
        send_ban: record.flags.send_ban.into(),
        allow_stranger: record.flags.allow_stranger.into(),
        whitelist_only: record.flags.whitelist_only.into(),
        allow_comments: record.flags.allow_comments.into(),
        history: record.flags.history.map(|history| history_name(history).to_owned()),
        subscriber_count: record.list(ListKind::Members).count,
        blacklist_count: record.list(ListKind::Denied).count,
        whitelist_count: record.list(ListKind::Allowed).count,
        created_at: format_time(record.created_ms),
        updated_at: format_time(record.updated_ms),
    }))
}

/// Builds a response with one page of items. `next` is the cursor for the next page, and is empty on the last page.
fn page_response<T: Serialize>(
    items: impl ExactSizeIterator<Item = T> + Send + 'static,
    next: String,
    mut reservation: ResponseReservation,
) -> Json<Paged<T>> {
    reservation.shrink_to(items.len() * ENTRY_BYTES);
    streaming::json_list(&Paged { next, items: Vec::new() }, items.map(|item| streaming::encode(&item)), reservation)
}

fn list_page_size(page: &PageQuery) -> u32 {
    page_size(page.limit.unwrap_or(0), PAGE_SIZE_DEFAULT, limits::LIST_PAGE_MAX as usize) as u32
}

fn describe_entry(entry: api::ListEntry) -> ListEntry {
    // For a single uid, `temp_channel_id` returns the FNV-1a hash of that uid as a decimal string.
    let id_str = temp_channel_id(std::slice::from_ref(&entry.uid)).to_string();
    let id = id_str.parse().unwrap_or_default();
    let timestamp = rfc3339(entry.since_ms);
    ListEntry { id, id_str, uid: entry.uid.to_string(), created_at: timestamp.clone(), updated_at: timestamp }
}

/// Returns one page of a channel's member, deny or allow list, ordered by uid.
async fn list_page(api: &Api, query: ListEntriesQuery, list: ListKind) -> HandlerResult<Paged<ListEntry>> {
    let channel = query.channel.require_type()?.into_key();
    let limit = list_page_size(&query.page);
    let after = query.page.after.into();
    let reservation = api.response_budget.reserve(limit as usize * ENTRY_BYTES).await?;
    let ListPage { entries, more } = call_shard(api, ReadList { channel, list, after, limit }).await?;
    let next = entries.last().filter(|_| more).map(|entry| entry.uid.to_string()).unwrap_or_default();
    Ok(page_response(entries.into_iter().map(describe_entry), next, reservation))
}

async fn list_subscribers(
    api: ApiState,
    Call { body: query, .. }: Call<op::ListSubscribers>,
) -> HandlerResult<Paged<ListEntry>> {
    list_page(&api, query, ListKind::Members).await
}

async fn list_blacklist(
    api: ApiState,
    Call { body: query, .. }: Call<op::ListBlacklist>,
) -> HandlerResult<Paged<ListEntry>> {
    list_page(&api, query, ListKind::Denied).await
}

async fn list_whitelist(
    api: ApiState,
    Call { body: query, .. }: Call<op::ListWhitelist>,
) -> HandlerResult<Either<Paged<ListEntry>, Array<ListEntry>>> {
    if query.page.limit.is_some() {
        return list_page(&api, query, ListKind::Allowed).await.map(Json::left);
    }
    let channel = query.channel.into_key();
    let limit = limits::LIST_PAGE_MAX;
    let mut reservation = api.response_budget.reserve(limit as usize * ENTRY_BYTES).await?;
    let read_page =
        |after| call_shard(&api, ReadList { channel: channel.clone(), list: ListKind::Allowed, after, limit });
    let ListPage { entries: mut all, more } = read_page(Text::EMPTY).await?;
    if more {
        reservation = api.response_budget.reserve(FULL_LIST_ENTRIES_MAX * ENTRY_BYTES).await?;
        all = read_unchanged_list(|| read_list_version(&api, &channel), read_page).await?;
    }
    reservation.shrink_to(all.len() * ENTRY_BYTES);
    let entries = all.into_iter().map(|entry| streaming::encode(&describe_entry(entry)));
    Ok(streaming::json_list(&Array(Vec::new()), entries, reservation).right())
}

/// The state of an allow list, as far as the channel's record shows it.
#[derive(Default, PartialEq)]
struct ListVersion {
    /// Changes with any list or flag of the channel.
    record: u64,
    /// Changes when the list is replaced.
    generation: u64,
}

async fn read_list_version(api: &Api, channel: &ChannelKey) -> Result<ListVersion, Refusal> {
    let Some(record) = call_shard(api, ReadChannel { channel: channel.clone() }).await? else {
        return Ok(ListVersion::default());
    };
    Ok(ListVersion { record: record.version, generation: record.list(ListKind::Allowed).generation })
}

/// Reads all pages of a list, and starts again if the channel's record has changed in the meantime.
///
/// The record of a busy group changes all the time, so the last attempt fails only if the list was replaced. Its result
/// has every uid that was listed throughout, and none that was never listed during the attempt.
async fn read_unchanged_list<R, P>(
    read_version: impl Fn() -> R,
    read_page: impl Fn(Text) -> P,
) -> Result<Vec<api::ListEntry>, HttpError>
where
    R: Future<Output = Result<ListVersion, Refusal>>,
    P: Future<Output = Result<ListPage, Refusal>>,
{
    for attempt in 1..=FULL_LIST_ATTEMPTS {
        let first = read_version().await?;
        let mut all = Vec::<api::ListEntry>::new();
        let mut more = true;
        while more {
            if all.len() >= FULL_LIST_ENTRIES_MAX {
                return Err(HttpError::new(format!(
                    "the list has more than {FULL_LIST_ENTRIES_MAX} entries; use limit and after to read it in pages"
                )));
            }
            let after = all.last().map(|entry| entry.uid.clone()).unwrap_or_default();
            let page = read_page(after).await?;
            more = page.more && !page.entries.is_empty();
            all.extend(page.entries);
        }
        let last = read_version().await?;
        if last == first || (attempt == FULL_LIST_ATTEMPTS && last.generation == first.generation) {
            return Ok(all);
        }
    }
    Err(HttpError::new(format!(
        "the channel changed during {FULL_LIST_ATTEMPTS} reads of the list; use limit and after to read it in pages"
    )))
}

/// Returns the channel as the user `uid` sees it. A person channel (a chat between two users) is stored with the id
/// `a@b`, but each user sees the other user's uid as the channel id.
fn channel_for_viewer(uid: &str, channel: &ChannelKey) -> ChannelRef {
    let id = match split(&channel.id).filter(|_| channel.kind == channel_type::PERSON) {
        Some((a, b)) if a == uid => b,
        Some((a, _)) => a,
        None => channel.id.as_str(),
    };
    ChannelRef { channel_id: id.to_owned(), channel_type: channel.kind }
}

async fn list_user_channels(
    api: ApiState,
    Call { body: query, .. }: Call<op::ListUserChannels>,
) -> HandlerResult<Paged<ChannelRef>> {
    let uid = query.uid.0;
    let limit = list_page_size(&query.page);
    let after = parse_cursor(&query.page.after)?.map(|(id, kind)| ChannelKey { id: id.into(), kind });
    let reservation = api.response_budget.reserve(limit as usize * ENTRY_BYTES).await?;
    // Request one extra item to detect whether there is another page.
    let mut list = call_shard(&api, UserChannels { uid: uid.clone(), after, limit: limit + 1 }).await?;
    let more = list.len() > limit as usize;
    list.truncate(limit as usize);
    let next = list.last().filter(|_| more).map(|channel| format_cursor(&channel.id, channel.kind)).unwrap_or_default();
    Ok(page_response(list.into_iter().map(move |channel| channel_for_viewer(&uid, &channel)), next, reservation))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::future::ready;

    #[tokio::test]
    async fn pages_of_a_whole_list_belong_to_one_version() {
        // The list changes after each of the first `changes` pages.
        for (changes, is_replaced, expected) in [
            (0, false, Some(vec![0, 0])),
            (1, false, Some(vec![1, 1])),
            (u64::MAX, false, Some(vec![8, 9])),
            (u64::MAX, true, None),
        ] {
            let version = Cell::new(0_u64);
            let read_page = |after: Text| {
                let since_ms = version.replace((version.get() + 1).min(changes));
                ready(Ok(ListPage {
                    entries: vec![api::ListEntry { uid: "a".into(), since_ms }],
                    more: after.is_empty(),
                }))
            };
            let current = || ListVersion { record: version.get(), generation: version.get() * u64::from(is_replaced) };
            let list = read_unchanged_list(|| ready(Ok(current())), read_page).await;
            assert_eq!(list.ok().map(|all| Vec::from_iter(all.iter().map(|entry| entry.since_ms))), expected);
        }
    }
}
