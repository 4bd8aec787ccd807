//! Routes that manage dead letters (docs/guide/hooks.md). A *dead letter* holds hook events that the server has stopped
//! retrying. It is kept until an operator retries or drops it.

use crate::api::routes::prelude::*;
use wukong_api::api::RequestSpec;
use wukong_api::api::hooks::{DeadLetterItems, DropDeadLetter, ListDeadLetters, ReadDeadLetter, RetryDeadLetter};
use wukong_api::error::Refusal;
use wukong_api::ids::{DeadLetterId, SlotId};
use wukong_api::store::hooks::{DeadLetter, DeadLetterCause, TaskSubject};
use wukong_net::concurrent::{self, StreamExt};
use wukong_types::hooks::dead_letters::{
    DeadLetterCount, DeadLetterDetails, DeadLetterSelection, DeadLetterSubject, DeadLetterSummary,
};
use wukong_util::time_format::rfc3339;

/// The default number of dead letters per page. A bulk retry or drop also uses this page size, and processes all
/// entries of a page concurrently.
const PAGE_SIZE_DEFAULT: usize = 100;
const PAGE_SIZE_MAX: usize = 1_000;
/// The maximum number of pages of dead letters that one retry or drop request with `"all": true` processes.
const BULK_PAGES_MAX: usize = 100;
/// The maximum number of slots that one request reads concurrently. Each can return 512 KiB at a time.
const CONCURRENT_SLOTS_MAX: usize = 16;

pub fn routes() -> Vec<Route> {
    routes! { "Hooks":
        list_dead_letters.console(&[Read(Hooks)]),
        // A single dead letter includes the messages that were not delivered.
        get_dead_letter.console(&[Read(Hooks), Read(Messages)]),
        retry_dead_letters.console(&[Write(Hooks)]),
        drop_dead_letters.console(&[Write(Hooks)]),
    }
}

fn parse_dead_letter_id(api: &Api, text: &str) -> Result<DeadLetterId, HttpError> {
    let id: DeadLetterId = text.parse().map_err(HttpError::new)?;
    let unknown = || HttpError::new("dead letter not found; run `wukongim hooks list` to see the ids");
    if id.slot.0 < api.hooks.slot_count { Ok(id) } else { Err(unknown()) }
}

/// Parses a dead letter id that is optional, such as a pagination cursor. Returns `None` if `text` is empty.
fn parse_optional_id(api: &Api, text: &str) -> Result<Option<DeadLetterId>, HttpError> {
    (!text.is_empty()).then(|| parse_dead_letter_id(api, text)).transpose()
}

fn format_cursor(next: Option<DeadLetterId>) -> String {
    next.map(|id| id.to_string()).unwrap_or_default()
}

/// A page of dead letters, ordered by id.
struct DeadLetterPage<T> {
    dead_letters: Vec<T>,
    /// The cursor for the next page, or `None` if the end was reached. The next page may be empty.
    next: Option<DeadLetterId>,
}

/// Reads up to `limit` dead letters that follow `after`. Dead letters can be large, so the page holds only the value
/// that `map` returns for each of them. Fails only if the page needs a slot that is unavailable.
async fn read_page<T: Send>(
    api: &Api,
    after: Option<DeadLetterId>,
    limit: usize,
    map: impl Fn(DeadLetterId, &DeadLetter) -> T + Sync,
) -> Result<DeadLetterPage<T>, HttpError> {
    let first_slot = after.map_or(0, |id| id.slot.0);
    let slot_count = api.hooks.slot_count;
    // The slot of the cursor often fills the page, so it is read before the others.
    let mut entries = match after {
        Some(id) => read_slot(api, id.slot, after, limit, &map).await?,
        None => Vec::new(),
    };
    let other_slots = first_slot + u16::from(after.is_some())..slot_count;
    let missing = limit - entries.len();
    let read = |slot| read_slot(api, SlotId(slot), None, missing, &map);
    let mut reads = concurrent::stream(other_slots, CONCURRENT_SLOTS_MAX, read);
    while entries.len() < limit
        && let Some(slot_entries) = reads.next().await
    {
        entries.extend(slot_entries?.into_iter().take(limit - entries.len()));
    }
    let next = entries.last().filter(|_| entries.len() == limit).map(|(id, _)| *id);
    Ok(DeadLetterPage { dead_letters: entries.into_iter().map(|(_, value)| value).collect(), next })
}

/// Like [`read_page`], for one slot.
async fn read_slot<T>(
    api: &Api,
    slot: SlotId,
    mut after: Option<DeadLetterId>,
    limit: usize,
    map: &impl Fn(DeadLetterId, &DeadLetter) -> T,
) -> Result<Vec<(DeadLetterId, T)>, Refusal> {
    let mut entries = Vec::new();
    while entries.len() < limit {
        let page = call_shard(api, ListDeadLetters { slot, after }).await?;
        let Some((last, _)) = page.last() else { break };
        after = Some(*last);
        entries.extend(page.iter().take(limit - entries.len()).map(|(id, dead_letter)| (*id, map(*id, dead_letter))));
    }
    Ok(entries)
}

fn summarize(api: &Api, id: DeadLetterId, dead_letter: &DeadLetter) -> DeadLetterSummary {
    let task = &dead_letter.task;
    DeadLetterSummary {
        id: id.to_string(),
        receiver: (api.hooks.receiver_name)(task.feed.to),
        event: task.feed.kind.event().to_owned(),
        subject: match &task.subject {
            TaskSubject::Log { channel, .. } => DeadLetterSubject::Log {
                channel_id: channel.id.to_string(),
                channel_type: channel.kind,
                first_seq: task.delivered_to + 1,
                last_seq: task.pending_to,
            },
            TaskSubject::Status { uid, .. } => DeadLetterSubject::Status { uid: uid.to_string() },
            TaskSubject::Members(change) => DeadLetterSubject::Members {
                channel_id: change.channel.id.to_string(),
                channel_type: change.channel.kind,
                version: change.version,
            },
            TaskSubject::Report(event) => DeadLetterSubject::Report { report_id: event.id.to_string() },
            TaskSubject::Stream(stream) => DeadLetterSubject::Stream {
                channel_id: stream.channel.id.to_string(),
                channel_type: stream.channel.kind,
                client_msg_no: stream.client_msg_no.to_string(),
            },
        },
        count: task.pending_to.saturating_sub(task.delivered_to),
        cause: match dead_letter.cause {
            DeadLetterCause::Rejected => "rejected",
            DeadLetterCause::MaxRetryAge => "max_retry_age",
            DeadLetterCause::Unreadable => "unreadable",
        }
        .to_owned(),
        at: rfc3339(dead_letter.at_ms),
        error: dead_letter.error.to_string(),
    }
}

async fn list_dead_letters(
    api: ApiState,
    Call { body: query, .. }: Call<op::ListDeadLetters>,
) -> HandlerResult<Paged<DeadLetterSummary>> {
    let limit = crate::api::routes::page_size(query.limit, PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX);
    let after = parse_optional_id(&api, &query.after)?;
    let page = read_page(&api, after, limit, |id, dead_letter| summarize(&api, id, dead_letter)).await?;
    Ok(Json::new(&Paged { items: page.dead_letters, next: format_cursor(page.next) }))
}

async fn get_dead_letter(
    api: ApiState,
    Call { body: query, .. }: Call<op::GetDeadLetter>,
) -> HandlerResult<DeadLetterDetails> {
    let id = parse_dead_letter_id(&api, &query.id.0)?;
    let DeadLetterItems { dead_letter, items } = call_shard(&api, ReadDeadLetter { id }).await?;
    let bodies = items.iter().filter_map(|item| serde_json::from_slice(&(api.hooks.encode_body)(item).ok()?).ok());
    Ok(Json::new(&DeadLetterDetails { summary: summarize(&api, id, &dead_letter), bodies: bodies.collect() }))
}

async fn retry_dead_letters(
    api: ApiState,
    Call { body, .. }: Call<op::RetryDeadLetters>,
) -> HandlerResult<DeadLetterCount> {
    retry_or_drop(&api, body, |id| RetryDeadLetter { id }).await
}

async fn drop_dead_letters(
    api: ApiState,
    Call { body, .. }: Call<op::DropDeadLetters>,
) -> HandlerResult<DeadLetterCount> {
    retry_or_drop(&api, body, |id| DropDeadLetter { id }).await
}

async fn retry_or_drop<R: RequestSpec>(
    api: &Api,
    selection: DeadLetterSelection,
    make_request: fn(DeadLetterId) -> R,
) -> HandlerResult<DeadLetterCount> {
    let (count, next) = match (parse_optional_id(api, &selection.id)?, selection.all) {
        (Some(id), false) => call_shard(api, make_request(id)).await.map(|_| (1, None))?,
        (None, true) => retry_or_drop_all(api, parse_optional_id(api, &selection.after)?, make_request).await?,
        _ => return Err(HttpError::new("specify either the id of a dead letter or all: true")),
    };
    Ok(Json::new(&DeadLetterCount { status: 200, count, next: format_cursor(next) }))
}

/// Retries or drops up to `BULK_PAGES_MAX` pages of dead letters that follow `after`.
///
/// Returns the number of dead letters processed and the cursor to continue from, if any.
async fn retry_or_drop_all<R: RequestSpec>(
    api: &Api,
    mut after: Option<DeadLetterId>,
    make_request: fn(DeadLetterId) -> R,
) -> Result<(usize, Option<DeadLetterId>), HttpError> {
    let mut count = 0;
    for _ in 0..BULK_PAGES_MAX {
        let page = read_page(api, after, PAGE_SIZE_DEFAULT, |id, _| id).await?;
        // Run the calls concurrently, so that they share a disk sync.
        for response in
            concurrent::map(page.dead_letters, PAGE_SIZE_DEFAULT, |id| call_shard(api, make_request(id))).await
        {
            match response {
                Ok(_) => count += 1,
                // Another request has already retried or dropped this dead letter.
                Err(Refusal::Invalid(_)) => {}
                Err(refusal) => return Err(refusal.into()),
            }
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok((count, after))
}
