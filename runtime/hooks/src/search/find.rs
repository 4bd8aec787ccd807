//! The way of a query: the core says what the user may read, the index where the matches are, and the logs have the messages.

use super::query::{Match, Query};
use super::{Error, Search, limits};
use rusqlite::InterruptHandle;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::SemaphorePermit;
use wukong_api::api::{ApiRequest, ApiResponse, ChannelLocator, Events};
use wukong_api::ids::ChannelKey;
use wukong_api::store::Record;
use wukong_api::store::events::MessageEvents;
use wukong_util::sync::lock;

/// What the index has found. The messages are not read yet.
pub struct Matches<'a> {
    total: usize,
    page: Vec<Match>,
    _permit: SemaphorePermit<'a>,
}

impl Matches<'_> {
    /// About as much memory will the messages take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.page.iter().map(|hit| hit.bytes).sum()
    }
}

/// A page of messages.
pub struct Hits {
    /// Of all pages, as far as they are counted.
    pub total: usize,
    /// Newest first, with their channels in stored form.
    pub messages: Vec<(ChannelKey, Record)>,
    pub events: Events,
}

/// Ends the statement under way when nobody waits for it any more.
#[derive(Default)]
struct InterruptGuard(Arc<Mutex<Option<InterruptHandle>>>);

impl Drop for InterruptGuard {
    fn drop(&mut self) {
        if let Some(statement) = &*lock(&self.0) {
            statement.interrupt();
        }
    }
}

impl Search {
    /// Asks the index.
    ///
    /// # Errors
    /// A limit is reached, or the core or the index cannot answer.
    pub async fn find(&self, query: &Query) -> Result<Matches<'_>, Error> {
        let permit = self.query_permits.try_acquire().map_err(|_| Error::Busy)?;
        let request = ApiRequest::ReadableChannels { uid: query.uid.clone(), only_channel: query.channel.clone() };
        let ApiResponse::Readable(readable) = self.call_core(request).await? else {
            return Err(Error::UnexpectedResponse);
        };
        let (interrupt_guard, deadline) = (InterruptGuard::default(), Instant::now() + limits::QUERY_TIMEOUT);
        let (interrupt_handle, owned_query) = (interrupt_guard.0.clone(), query.clone());
        let read_job = self.run_on(&self.readers, move |index| {
            index.read(|db| {
                *lock(&interrupt_handle) = Some(db.get_interrupt_handle());
                let result = owned_query.run(db, &readable, deadline);
                *lock(&interrupt_handle) = None;
                result
            })
        });
        let all_matches = tokio::time::timeout_at(deadline.into(), read_job).await.map_err(|_| Error::Timeout)??;
        let (total, page) = (all_matches.len(), all_matches.into_iter().skip(query.skip).take(query.limit).collect());
        let matches = Matches { total, page, _permit: permit };
        if matches.bytes() > limits::PAGE_BYTES_MAX { Err(Error::PageTooLarge) } else { Ok(matches) }
    }

    /// Reads the page from the logs, which have the last word: what they do not show this user is left out.
    ///
    /// # Errors
    /// A log cannot be read, or the page is too long.
    pub async fn read_messages(&self, query: &Query, matches: Matches<'_>) -> Result<Hits, Error> {
        let mut seqs: BTreeMap<&ChannelKey, Vec<u64>> = BTreeMap::new();
        for hit in &matches.page {
            seqs.entry(&hit.channel).or_default().push(hit.seq);
        }
        let mut requests = Vec::new();
        for (channel, seqs) in seqs {
            let locator = ChannelLocator {
                login_uid: query.uid.clone(),
                channel_id: channel.id.clone(),
                channel_type: channel.kind,
            };
            requests.push(ApiRequest::FindMessages { locator, seqs, ids: Vec::new(), client_msg_nos: Vec::new() });
        }
        let mut messages = Vec::new();
        for response in self.call_core_batch(requests).await? {
            let ApiResponse::Messages(mut page) = response else { return Err(Error::UnexpectedResponse) };
            let channel = ChannelKey { id: page.channel_id, kind: page.channel_type };
            // A log that was deleted has other messages at the same seqs.
            page.messages
                .retain(|r| r.is_visible_to(&query.uid) && matches.page.iter().any(|m| m.message_id == r.message_id));
            messages.extend(page.messages.into_iter().map(|record| (channel.clone(), record)));
        }
        messages.sort_by_cached_key(|(_, record)| matches.page.iter().position(|m| m.message_id == record.message_id));
        messages.dedup_by_key(|(_, record)| record.message_id);
        let (mut events, mut bytes) = (Events::new(), 0);
        for (channel, record) in &messages {
            let lanes = self.read_lanes(channel, record).await?;
            let Some(last_seq) = lanes.last().map(|lane| lane.seq) else { continue };
            let message_events = MessageEvents { last_seq, lanes, ..MessageEvents::default() };
            bytes += message_events.bytes();
            if bytes > limits::PAGE_BYTES_MAX {
                return Err(Error::PageTooLarge);
            }
            events.insert(record.message_id, Box::new(message_events));
        }
        Ok(Hits { total: matches.total - matches.page.len() + messages.len(), messages, events })
    }
}
