//! The way of a query: the core says what the user may read, the index where the matches are, and the logs have the messages.

use super::query::{Match, Query};
use super::{Error, Search, limits};
use rusqlite::InterruptHandle;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::SemaphorePermit;
use wukong_api::api::{ApiAnswer, ApiRequest, Events, Place};
use wukong_api::ids::ChannelKey;
use wukong_api::store::Record;
use wukong_api::store::events::MessageEvents;
use wukong_util::sync::lock;

/// What the index has found. The messages are not read yet.
pub struct Matches<'a> {
    total: usize,
    page: Vec<Match>,
    _under_way: SemaphorePermit<'a>,
}

impl Matches<'_> {
    /// About as much memory will the messages take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.page.iter().map(|found| found.bytes).sum()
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
struct Waiting(Arc<Mutex<Option<InterruptHandle>>>);

impl Drop for Waiting {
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
        let permit = self.queries.try_acquire().map_err(|_| Error::Busy)?;
        let request = ApiRequest::ReadableChannels { uid: query.uid.clone(), only: query.channel.clone() };
        let ApiAnswer::Readable(readable) = self.ask(request).await? else { return Err(Error::Unexpected) };
        let (waiting, end) = (Waiting::default(), Instant::now() + limits::QUERY_TIMEOUT);
        let (running, own) = (waiting.0.clone(), query.clone());
        let reading = self.on(&self.readers, move |index| {
            index.read(|db| {
                *lock(&running) = Some(db.get_interrupt_handle());
                let found = own.run(db, &readable, end);
                *lock(&running) = None;
                found
            })
        });
        let found = tokio::time::timeout_at(end.into(), reading).await.map_err(|_| Error::Slow)??;
        let (total, page) = (found.len(), found.into_iter().skip(query.skip).take(query.limit).collect());
        let matches = Matches { total, page, _under_way: permit };
        if matches.bytes() > limits::PAGE_BYTES { Err(Error::Long) } else { Ok(matches) }
    }

    /// Reads the page from the logs, which have the last word: what they do not show this user is left out.
    ///
    /// # Errors
    /// A log cannot be read, or the page is too long.
    pub async fn read(&self, query: &Query, matches: Matches<'_>) -> Result<Hits, Error> {
        let mut seqs: BTreeMap<&ChannelKey, Vec<u64>> = BTreeMap::new();
        for found in &matches.page {
            seqs.entry(&found.channel).or_default().push(found.seq);
        }
        let mut requests = Vec::new();
        for (channel, seqs) in seqs {
            let at = Place { login_uid: query.uid.clone(), channel_id: channel.id.clone(), channel_type: channel.kind };
            requests.push(ApiRequest::FindMessages { at, seqs, ids: Vec::new(), client_msg_nos: Vec::new() });
        }
        let mut messages = Vec::new();
        for answer in self.ask_all(requests).await? {
            let ApiAnswer::Messages(mut page) = answer else { return Err(Error::Unexpected) };
            let channel = ChannelKey { id: page.channel_id, kind: page.channel_type };
            // A log that was deleted has other messages at the same seqs.
            page.messages.retain(|r| r.is_visible_to(&query.uid) && matches.page.iter().any(|m| m.id == r.message_id));
            messages.extend(page.messages.into_iter().map(|record| (channel.clone(), record)));
        }
        messages.sort_by_cached_key(|(_, record)| matches.page.iter().position(|m| m.id == record.message_id));
        messages.dedup_by_key(|(_, record)| record.message_id);
        let (mut events, mut bytes) = (Events::new(), 0);
        for (channel, record) in &messages {
            let lanes = self.lanes(channel, record).await?;
            let Some(last) = lanes.last().map(|lane| lane.seq) else { continue };
            let of_message = MessageEvents { last, lanes, ..MessageEvents::default() };
            bytes += of_message.bytes();
            if bytes > limits::PAGE_BYTES {
                return Err(Error::Long);
            }
            events.insert(record.message_id, Box::new(of_message));
        }
        Ok(Hits { total: matches.total - matches.page.len() + messages.len(), messages, events })
    }
}
