//! Executes a query in four steps: get the user's readable channels from the shards, find the matches in the index, ask
//! the shards which matches are deleted, and read the messages of the page from the channel logs.

use super::deletions::LogStates;
use super::query::Query;
use super::scan::{self, Match};
use super::{Error, Search, limits};
use rusqlite::InterruptHandle;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::SemaphorePermit;
use wukong_api::api::{ChannelLocator, Events, FindMessages, ReadableChannels};
use wukong_api::ids::ChannelKey;
use wukong_api::store::Record;
use wukong_api::store::events::MessageEvents;
use wukong_util::sync::lock;

/// The result of [`Search::find`]: the locations of the matching messages. The query counts against the limit of
/// concurrent queries until this value is dropped.
pub struct Matches<'a> {
    total: usize,
    page: Vec<Match>,
    _permit: SemaphorePermit<'a>,
}

impl Matches<'_> {
    /// Returns the approximate memory in bytes that the messages of the page will need.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.page.iter().map(|hit| hit.bytes).sum()
    }
}

/// One page of search results.
pub struct Hits {
    /// The number of matches on all pages. Counting stops at [`limits::MATCH_COUNT_MAX`] or at the first match after
    /// this page, whichever gives the higher count.
    pub total: usize,
    /// The messages, newest first, each with the key under which its channel is stored.
    pub messages: Vec<(ChannelKey, Record)>,
    /// The visible lanes (streams of updates) of the streamed messages, by message id.
    pub events: Events,
}

/// Interrupts the running SQLite statement, if any, when dropped. This stops a query that has timed out or was
/// canceled.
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
    /// Finds the matches of `query` in the index. Pass the result to [`Self::read_messages`].
    ///
    /// # Errors
    /// Returns an error if the concurrency, time or page size limit is exceeded, or if a shard or the index fails.
    pub async fn find(&self, query: &Query) -> Result<Matches<'_>, Error> {
        let permit = self.query_permits.try_acquire().map_err(|_| Error::Busy)?;
        let request = ReadableChannels { uid: query.uid.clone(), only_channel: query.channel.clone() };
        let readable = self.call_core(request).await?;
        let all_matches = self.find_undeleted(query, Arc::new(readable)).await?;
        let (total, page) = (all_matches.len(), all_matches.into_iter().skip(query.skip).take(query.limit).collect());
        let matches = Matches { total, page, _permit: permit };
        if matches.bytes() > limits::PAGE_BYTES_MAX { Err(Error::PageTooLarge) } else { Ok(matches) }
    }

    /// Returns the newest matches that are not deleted. The index can contain deleted messages, so its results are
    /// checked with the slot leaders. If a match is deleted, a second scan skips all deleted messages.
    async fn find_undeleted(&self, query: &Query, readable: Arc<Vec<(ChannelKey, u64)>>) -> Result<Vec<Match>, Error> {
        let matches = self.scan(query, readable.clone(), LogStates::default()).await?;
        let channels = matches.iter().map(|hit| hit.channel.clone()).collect();
        let states = self.log_states(channels).await?;
        let deleted = matches.iter().filter(|hit| states.is_deleted(&hit.channel, hit.generation, hit.seq));
        let outdated: BTreeSet<ChannelKey> = deleted.map(|hit| hit.channel.clone()).collect();
        if outdated.is_empty() {
            return Ok(matches);
        }
        self.schedule_removal(outdated);
        // The second scan reaches older matches, which can be in any of the user's channels.
        let channels = readable.iter().map(|(channel, _)| channel.clone()).collect();
        let states = self.log_states(channels).await?;
        self.scan(query, readable, states).await
    }

    /// Runs [`scan::run`] on a query thread, for at most [`limits::QUERY_TIMEOUT`].
    async fn scan(
        &self,
        query: &Query,
        readable: Arc<Vec<(ChannelKey, u64)>>,
        states: LogStates,
    ) -> Result<Vec<Match>, Error> {
        let deadline = Instant::now() + limits::QUERY_TIMEOUT;
        let interrupt_guard = InterruptGuard::default();
        let (interrupt_handle, query) = (interrupt_guard.0.clone(), query.clone());
        let read_job = self.run_on(&self.readers, move |index| {
            index.read(|db| {
                *lock(&interrupt_handle) = Some(db.get_interrupt_handle());
                let result = scan::run(db, &query, &readable, &states, deadline);
                *lock(&interrupt_handle) = None;
                result
            })
        });
        tokio::time::timeout_at(deadline.into(), read_job).await.map_err(|_| Error::Timeout)?
    }

    /// Reads the matching messages from the channel logs. The logs are authoritative: a match is omitted if its message
    /// is no longer in the log or is not visible to the user.
    ///
    /// # Errors
    /// Returns an error if a log cannot be read or the page is too large.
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
            requests.push(FindMessages {
                locator,
                seqs,
                ids: Vec::new(),
                client_msg_nos: Vec::new(),
                from_uid: Default::default(),
            });
        }
        let mut messages = Vec::new();
        for mut page in self.call_core_batch(requests).await? {
            let channel = ChannelKey { id: page.channel_id, kind: page.channel_type };
            // Compare the message ids, because a deleted and recreated channel has different messages at the same seqs.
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
