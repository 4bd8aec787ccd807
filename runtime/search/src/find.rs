//! Executes a query in four steps: get the user's readable channels from the shards, find the matches in the index, ask
//! the shards which matches are deleted or in a channel that the user has left, and read the messages of the page from
//! the channel logs.

use crate::deletions::LogStates;
use crate::query::Query;
use crate::scan::{self, Match};
use crate::{Error, Search, limits};
use rusqlite::InterruptHandle;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::SemaphorePermit;
use wukong_api::api::{Authorize, ChannelLocator, Events, FindMessages, ReadableChannels};
use wukong_api::error::Refusal;
use wukong_api::ids::ChannelKey;
use wukong_api::ids::kind;
use wukong_api::store::Record;
use wukong_api::store::access::Action;
use wukong_api::store::events::MessageEvents;
use wukong_net::concurrent::{self, StreamExt};
use wukong_proto::Actor;
use wukong_util::sync::lock;

/// The result of [`Search::find`]: the locations of the matching messages. The query counts against the limit of
/// concurrent queries until this value is dropped.
pub struct Matches<'a> {
    total: usize,
    page: Vec<Match>,
    is_truncated: bool,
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
    /// Whether a limit has excluded channels, messages of this page or streamed text.
    pub is_truncated: bool,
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
    /// Returns an error if the concurrency or time limit is exceeded, or if a shard or the index fails.
    pub async fn find(&self, query: &Query) -> Result<Matches<'_>, Error> {
        let permit = self.query_permits.try_acquire().map_err(|_| Error::Busy)?;
        let request = ReadableChannels { uid: query.uid.clone(), only_channel: query.channel.clone() };
        let readable = self.call_core(request).await?;
        let lacks_channels = readable.len() >= wukong_api::limits::READABLE_CHANNELS_MAX;
        let find = |readable| self.find_undeleted(query, readable);
        let all_matches = find_accessible(readable, find, |channels| self.floors(query, channels)).await?;
        let total = all_matches.len();
        let page = all_matches.into_iter().skip(query.skip).take(query.limit).collect();
        let (page, is_shortened) = shorten_page(page);
        Ok(Matches { total, page, is_truncated: lacks_channels || is_shortened, _permit: permit })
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

    /// Returns the user's floor in those of `channels` that can have one. `u64::MAX` means that the user may not read.
    async fn floors(&self, query: &Query, mut channels: Vec<ChannelKey>) -> Result<BTreeMap<ChannelKey, u64>, Error> {
        channels.retain(|channel| !kind::names(channel, &query.uid));
        let floors = concurrent::try_map(channels, limits::CONCURRENT_CORE_CALLS_MAX, |channel| async move {
            match self.call_core(Authorize { locator: locate(query, &channel), action: Action::Read }).await {
                Err(Error::Core(Refusal::Invalid(_))) => Ok((channel, u64::MAX)),
                other => other.map(|floor| (channel, floor.0)),
            }
        });
        Ok(floors.await?.into_iter().collect())
    }

    /// Runs [`scan::run`] on a query thread, for at most [`limits::QUERY_TIMEOUT`].
    async fn scan(
        &self,
        query: &Query,
        readable: Arc<Vec<(ChannelKey, u64)>>,
        states: LogStates,
    ) -> Result<Vec<Match>, Error> {
        let deadline = Instant::now() + limits::QUERY_TIMEOUT;
        let user_lock = tokio::time::timeout_at(deadline.into(), self.user_locks.acquire(&query.uid));
        let permit = user_lock.await.map_err(|_| Error::Timeout)?;
        let interrupt_guard = InterruptGuard::default();
        let interrupt_handle = interrupt_guard.0.clone();
        let query = query.clone();
        let read_job = self.run_on(&self.readers, move |index| {
            let started_at = Instant::now();
            let matches = index.read(|db| {
                *lock(&interrupt_handle) = Some(db.get_interrupt_handle());
                let result = scan::run(db, &query, &readable, &states, deadline);
                *lock(&interrupt_handle) = None;
                result
            });
            // The job holds the permit, because it can outlive a canceled query.
            permit.finish(started_at.elapsed());
            matches
        });
        tokio::time::timeout_at(deadline.into(), read_job).await.map_err(|_| Error::Timeout)?
    }

    /// Reads the matching messages from the channel logs. The logs are authoritative: a match is omitted if its message
    /// is no longer in the log, is not visible to the user, or was edited or recalled after it was indexed.
    ///
    /// # Errors
    /// Returns an error if a log cannot be read.
    pub async fn read_messages(&self, query: &Query, matches: Matches<'_>) -> Result<Hits, Error> {
        let mut seqs: BTreeMap<&ChannelKey, Vec<u64>> = BTreeMap::new();
        for hit in &matches.page {
            seqs.entry(&hit.channel).or_default().push(hit.seq);
        }
        let mut requests = Vec::new();
        for (channel, seqs) in seqs {
            requests.push(FindMessages {
                locator: locate(query, channel),
                seqs,
                ids: Vec::new(),
                client_msg_nos: Vec::new(),
                from_uid: Default::default(),
            });
        }
        let mut messages = Vec::new();
        for mut page in self.call_core_batch(requests).await? {
            let channel = ChannelKey { id: page.channel_id, kind: page.channel_type };
            // Keep only the versions that have matched, because a message may have been edited since.
            let has_matched =
                |r: &Record| matches.page.iter().any(|m| m.message_id == r.message_id && m.version == r.version());
            page.messages.retain(|r| r.is_visible_to(&query.uid) && has_matched(r));
            messages.extend(page.messages.into_iter().map(|record| (channel.clone(), record)));
        }
        messages.sort_by_cached_key(|(_, record)| matches.page.iter().position(|m| m.message_id == record.message_id));
        messages.dedup_by_key(|(_, record)| record.message_id);
        let mut events = Events::new();
        let mut bytes = 0;
        let mut reads =
            concurrent::stream(&messages, limits::CONCURRENT_LANE_READS_MAX, |(channel, record)| async move {
                self.read_lanes(channel, record).await.map(|lanes| (record.message_id, lanes))
            });
        while let Some((message_id, lanes)) = reads.next().await.transpose()? {
            let Some(last_seq) = lanes.last().map(|lane| lane.seq) else { continue };
            let message_events = MessageEvents { last_seq, lanes, ..MessageEvents::default() };
            bytes += message_events.bytes();
            if bytes > limits::PAGE_BYTES_MAX {
                break;
            }
            events.insert(message_id, Box::new(message_events));
        }
        drop(reads);
        let is_truncated = matches.is_truncated || bytes > limits::PAGE_BYTES_MAX;
        Ok(Hits { total: matches.total - matches.page.len() + messages.len(), messages, events, is_truncated })
    }
}

/// Omits the largest matches until the rest fits into [`limits::PAGE_BYTES_MAX`]. Also returns whether it omitted any.
fn shorten_page(mut page: Vec<Match>) -> (Vec<Match>, bool) {
    let mut bytes: usize = page.iter().map(|hit| hit.bytes).sum();
    let is_oversized = bytes > limits::PAGE_BYTES_MAX;
    while bytes > limits::PAGE_BYTES_MAX
        && let Some(largest) = (0..page.len()).max_by_key(|index| page[*index].bytes)
    {
        bytes -= page.remove(largest).bytes;
    }
    (page, is_oversized)
}

fn locate(query: &Query, channel: &ChannelKey) -> ChannelLocator {
    ChannelLocator::new(Actor::from_login_uid(query.uid.clone()), channel.id.clone(), channel.kind)
}

/// Returns the result of `find` for the `readable` channels, without the messages that `floors` hides.
///
/// `readable` comes from the user's membership rows, which lack the floors and can lag behind a removal. The number of
/// matches would then reveal words of hidden messages. Only channels with a match are checked, each at most once.
async fn find_accessible<F, D>(
    readable: Vec<(ChannelKey, u64)>,
    find: impl Fn(Arc<Vec<(ChannelKey, u64)>>) -> F,
    floors: impl Fn(Vec<ChannelKey>) -> D,
) -> Result<Vec<Match>, Error>
where
    F: Future<Output = Result<Vec<Match>, Error>>,
    D: Future<Output = Result<BTreeMap<ChannelKey, u64>, Error>>,
{
    let mut readable = Arc::new(readable);
    let mut checked = BTreeSet::new();
    loop {
        let matches = find(readable.clone()).await?;
        let unchecked = matches.iter().map(|hit| hit.channel.clone()).filter(|c| checked.insert(c.clone())).collect();
        let floors = floors(unchecked).await?;
        if matches.iter().all(|hit| floors.get(&hit.channel).is_none_or(|floor| hit.seq > *floor)) {
            return Ok(matches);
        }
        Arc::make_mut(&mut readable).retain_mut(|(channel, floor)| {
            *floor = floors.get(channel).map_or(*floor, |new| *new.max(floor));
            *floor != u64::MAX
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;

    #[test]
    fn oversized_page_loses_its_largest_matches() {
        let (channel, half) = (ChannelKey { id: "g".into(), kind: 2 }, limits::PAGE_BYTES_MAX / 2);
        let hit = |bytes| Match { channel: channel.clone(), message_id: 0, generation: 0, seq: 0, version: 0, bytes };
        let (page, is_shortened) = shorten_page([half + 1, half, 7, half, 9].map(hit).into());
        assert_eq!(page.iter().map(|hit| hit.bytes).collect::<Vec<_>>(), [half, 7, 9]);
        assert_eq!((is_shortened, shorten_page(page).1), (true, false));
    }

    #[tokio::test]
    async fn matches_in_left_channels_are_replaced_by_older_matches() {
        let readable = ["left1", "a", "left2", "b"].map(|id| (ChannelKey { id: id.into(), kind: 2 }, 0)).to_vec();
        let hit = |(channel, _): &(ChannelKey, u64)| Match {
            channel: channel.clone(),
            message_id: 0,
            generation: 0,
            seq: 0,
            version: 0,
            bytes: 0,
        };
        let find = |readable: Arc<Vec<_>>| ready(Ok(readable.iter().take(2).map(hit).collect()));
        let floors = |channels: Vec<ChannelKey>| {
            ready(Ok(channels
                .into_iter()
                .filter(|channel| channel.id.starts_with("left"))
                .map(|channel| (channel, u64::MAX))
                .collect()))
        };
        let matches = find_accessible(readable, find, floors).await.unwrap();
        assert_eq!(matches.iter().map(|hit| hit.channel.id.as_str()).collect::<Vec<_>>(), ["a", "b"]);
    }
}
