//! Background maintenance of the search index: opens it, replaces it if it is corrupt, removes deleted messages and
//! runs rebuilds.
//!
//! A rebuild starts with an empty index. It lists all channels and asks the shards to replay each one, which creates
//! hook tasks that deliver the channel's messages to the index. Both the hook tasks and the rebuild progress are
//! durable, so a rebuild resumes after a crash.
//!
//! A node that runs without search creates no hook tasks for the indexes of the other nodes. These nodes therefore
//! replay all channels again once no such node is left. For the same reason, the rebuild of a node that has joined ends
//! only with a replay that started after all nodes had learned of that node.

use crate::backlog::Backlog;
use crate::cluster::{ClusterIndexes, SenderState};
use crate::index::{Index, RebuildProgress};
use crate::{Error, Search, limits};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use wukong_api::api::hooks::{ListChannels, ReadHookState, ReplayChannel};
use wukong_api::ids::{ChannelKey, Receiver, ShardId, SlotId};
use wukong_net::concurrent::{self, StreamExt};
use wukong_types::messages::search::Status;
use wukong_util::sync::lock;

impl Search {
    /// Returns `true` if results may be incomplete, because the index is not open, is being rebuilt or is catching up
    /// with other nodes.
    #[must_use]
    pub fn is_rebuilding(&self) -> bool {
        self.index.state().is_none_or(|state| state.rebuild.is_some())
            || self.cluster_indexes.as_ref().is_some_and(ClusterIndexes::is_lagging)
    }

    /// Returns the part of the backlog of the index `to` that the local node must deliver, because it leads the slots
    /// of these messages. The index may be on another node.
    pub(super) async fn local_backlog(&self, to: Receiver) -> Result<Backlog, Error> {
        // While a rebuild on the local node is listing channels, the backlog of each index that it replays to can grow.
        let rebuild = self.index.state().and_then(|state| state.rebuild);
        let is_listing_channels = rebuild
            .is_some_and(|progress| progress.slot < self.core.slots && self.replay_receivers(&progress).contains(&to));
        let mut backlog = Backlog { more: is_listing_channels && self.cluster_indexes.is_some(), ..Backlog::default() };
        let state_request = |shard| ReadHookState { shard: ShardId(shard as u8) };
        for state in self.call_core_batch((0..self.core.inboxes.len()).map(state_request).collect()).await? {
            for feed in state.feeds.iter().filter(|feed| feed.feed.to == to) {
                // Ignore the error of a shard that has no pending tasks. After its slots move to another node, a shard
                // keeps reporting its last error until it gets new tasks.
                let error = if feed.pending > 0 || feed.more { feed.error.to_string() } else { String::new() };
                backlog.add(Backlog { waiting: feed.pending, more: feed.more, error, ..Backlog::default() });
            }
        }
        Ok(backlog)
    }

    /// Returns the backlog of the local index, summed over all connected nodes.
    async fn backlog(&self) -> Result<Backlog, Error> {
        let mut backlog = Backlog { error: lock(&self.maintenance_error).clone(), ..Backlog::default() };
        backlog.add(match &self.cluster_indexes {
            Some(indexes) => indexes.total_backlog(self).await?,
            None => self.local_backlog(Receiver::SEARCH).await?,
        });
        Ok(backlog)
    }

    /// Returns the size, backlog and rebuild progress of the local index.
    ///
    /// # Errors
    /// Returns an error if a local shard rejects the request or does not respond.
    pub async fn status(&self) -> Result<Status, Error> {
        let Backlog { waiting, more: more_waiting, error, .. } = self.backlog().await?;
        let slots = self.core.slots;
        let rebuilding = self.is_rebuilding();
        let status = Status { rebuilding, slots, waiting, more_waiting, error, ..Status::default() };
        let Some(state) = self.index.state() else { return Ok(Status { rebuilding: true, ..status }) };
        let slots_done = state.rebuild.map_or(slots, |progress| progress.slot);
        Ok(Status { slots_done, messages: state.messages, bytes: self.index.disk_bytes(), ..status })
    }

    /// Clears the index and starts a rebuild. The rebuild runs in the background and resumes after a restart.
    ///
    /// # Errors
    /// Returns an error if disk space is low or the index cannot be written.
    pub async fn rebuild(&self) -> Result<(), Error> {
        self.check_space()?;
        let guard = self.maintenance_lock.clone().lock_owned().await;
        let wakeup = self.maintenance_wakeup.clone();
        self.run_on(&self.writer, move |index| {
            let _guard = guard;
            wakeup.notify_one();
            index.clear("an operator requested a rebuild")
        })
        .await
    }

    /// Rewrites the index files, so that they no longer contain the text of removed messages.
    ///
    /// # Errors
    /// Returns an error if the free disk space is less than the size of the index, or if the index cannot be written.
    pub async fn compact(&self) -> Result<(), Error> {
        self.check_space()?;
        // 0 means that the free space is unknown.
        let free_bytes = self.storage.upgrade().map_or(0, |storage| storage.space_status().1);
        if (1..self.index.disk_bytes()).contains(&free_bytes) {
            return Err(Error::NoSpaceToCompact(self.index.disk_bytes()));
        }
        let guard = self.maintenance_lock.clone().lock_owned().await;
        let wakeup = self.maintenance_wakeup.clone();
        self.run_on(&self.writer, move |index| {
            let _guard = guard;
            wakeup.notify_one();
            index.compact()
        })
        .await
    }

    /// Pauses the rebuild and resets it to the first channel. The index keeps its entries.
    pub(super) async fn pause_rebuild(&self) -> Result<(), Error> {
        self.is_rebuild_paused.store(true, Ordering::Relaxed);
        let _guard = self.maintenance_lock.lock().await;
        let start = Some(RebuildProgress::default());
        if self.index.state().is_some_and(|state| state.rebuild != start) {
            self.run_on(&self.writer, move |index| index.set_rebuild_progress(start)).await?;
            self.maintenance_wakeup.notify_one();
        }
        Ok(())
    }

    /// Runs the maintenance loop until shutdown.
    pub(super) async fn run_maintenance(self: Arc<Self>) {
        let mut small_backlog_polls = 0;
        loop {
            let (delay, error_text) = match self.maintenance_step(&mut small_backlog_polls).await {
                Ok(delay) => (delay, String::new()),
                Err(error) => (limits::MAINTENANCE_BACKOFF, error.to_string()),
            };
            let previous_error = std::mem::replace(&mut *lock(&self.maintenance_error), error_text.clone());
            if !error_text.is_empty() && error_text != previous_error && self.is_serving() {
                tracing::warn!(error = %error_text, "search index maintenance failed; retrying");
            }
            if !delay.is_zero() {
                let _ = tokio::time::timeout(delay, self.maintenance_wakeup.notified()).await;
            }
        }
    }

    /// Performs one maintenance step and returns the delay until the next one.
    async fn maintenance_step(&self, small_backlog_polls: &mut u32) -> Result<Duration, Error> {
        if !self.is_serving() {
            return Ok(limits::POLL_INTERVAL);
        }
        let _guard = self.maintenance_lock.lock().await;
        self.check_space()?;
        if self.corrupt.load(Ordering::Relaxed) {
            self.run_on(&self.writer, |index| index.clear("the index is corrupt")).await?;
            self.corrupt.store(false, Ordering::Relaxed);
        }
        match self.index.state().map(|state| state.rebuild) {
            // The index is not open.
            None => self.run_on(&self.writer, Index::open).await?,
            Some(Some(_)) if self.is_rebuild_paused.load(Ordering::Relaxed) => return Ok(limits::POLL_INTERVAL),
            Some(Some(progress)) => return self.rebuild_step(progress, small_backlog_polls).await,
            Some(None) => {
                // No rebuild is running.
                self.run_scheduled_removals().await?;
                return Ok(limits::MAINTENANCE_INTERVAL);
            }
        }
        Ok(Duration::ZERO)
    }

    /// Performs one step of a rebuild and returns the delay until the next one.
    async fn rebuild_step(&self, progress: RebuildProgress, small_backlog_polls: &mut u32) -> Result<Duration, Error> {
        let senders = match &self.cluster_indexes {
            Some(indexes) if !progress.has_all_senders => Some(indexes.check_senders().await),
            _ => None,
        };
        let next = match senders {
            // An earlier replay does not cover the messages for which a node has created no hook tasks since.
            Some(SenderState::Confirmed) => {
                Some(RebuildProgress { slot: 0, after: None, has_all_senders: true, is_local: progress.is_local })
            }
            Some(SenderState::Pending) => return Ok(limits::POLL_INTERVAL),
            _ if progress.slot < self.core.slots => {
                *small_backlog_polls = 0;
                Some(self.replay_next_channels(progress).await?)
            }
            Some(SenderState::Unreachable) => return Err(Error::SenderUnreachable),
            // The rebuild has requested all replays, and waits for the messages to arrive.
            None if self.backlog().await?.has_caught_up(small_backlog_polls) => None,
            None => return Ok(limits::POLL_INTERVAL),
        };
        let is_complete = next.is_none();
        self.run_on(&self.writer, |index| index.set_rebuild_progress(next)).await?;
        if is_complete {
            let messages = self.index.state().map_or(0, |state| state.messages);
            tracing::info!(messages, "search index rebuild completed");
        }
        Ok(Duration::ZERO)
    }

    /// Returns the indexes to which a rebuild replays the channels.
    ///
    /// These are normally the indexes of all nodes. If a node was down while the others ran with search disabled, that
    /// node cannot detect that its own index is incomplete. A store that has just joined has caused no such gap.
    fn replay_receivers(&self, progress: &RebuildProgress) -> Vec<Receiver> {
        match &self.cluster_indexes {
            Some(indexes) if !progress.is_local => indexes.receivers(),
            _ => vec![self.local_receiver()],
        }
    }

    /// Lists the next channels, if any remain, and asks the shards to replay their messages. Returns the new progress.
    async fn replay_next_channels(&self, mut progress: RebuildProgress) -> Result<RebuildProgress, Error> {
        let channels = list_next_channels(&mut progress, self.core.slots, |request| self.call_core(request)).await?;
        let mut replays = Vec::new();
        for to in self.replay_receivers(&progress) {
            replays.extend(channels.iter().map(|channel| ReplayChannel { to, channel: channel.clone() }));
        }
        self.call_core_batch(replays).await?;
        Ok(progress)
    }
}

/// Returns the channels for one step of a rebuild, and advances `progress` past them. They are those of several small
/// slots, or a part of a large one. An error is returned only if it prevents all progress.
async fn list_next_channels<F: Future<Output = Result<Vec<ChannelKey>, Error>> + Send>(
    progress: &mut RebuildProgress,
    slots: u16,
    list: impl Fn(ListChannels) -> F + Sync,
) -> Result<Vec<ChannelKey>, Error> {
    let first_slot = progress.slot;
    let list = &list;
    let mut after = progress.after.take().map(|(id, kind)| ChannelKey { id: id.into(), kind });
    // The step may not get past a slot that an earlier step has not finished.
    let end = if after.is_some() { first_slot + 1 } else { slots };
    let mut listings = concurrent::stream(first_slot..end, limits::REBUILD_SLOTS_MAX, |slot| {
        let slot = SlotId(slot);
        let after = after.take();
        async move {
            let mut page = list(ListChannels { slot, after }).await?;
            let Some(last) = page.last().cloned() else { return Ok((page, true)) };
            // Only an empty page shows that the slot has no more channels.
            let next_page = list(ListChannels { slot, after: Some(last) }).await?;
            let is_complete = next_page.is_empty();
            page.extend(next_page);
            Ok((page, is_complete))
        }
    });
    let mut channels = Vec::new();
    while channels.len() < limits::REBUILD_STEP_CHANNELS
        && let Some(listing) = listings.next().await
    {
        let (page, is_complete) = match listing {
            Ok(listing) => listing,
            Err(error) if progress.slot == first_slot => return Err(error),
            Err(_) => break,
        };
        channels.extend(page);
        if !is_complete {
            progress.after = channels.last().map(|last| (last.id.to_string(), last.kind));
            break;
        }
        progress.slot += 1;
    }
    Ok(channels)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;
    use std::task::{Context, Waker};

    #[test]
    fn rebuild_lists_several_slots_concurrently() {
        let (requests, mut progress) = (AtomicUsize::new(0), RebuildProgress::default());
        let step = pin!(list_next_channels(&mut progress, 64, |_| {
            requests.fetch_add(1, Ordering::Relaxed);
            pending()
        }));
        assert!(step.poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(requests.load(Ordering::Relaxed), limits::REBUILD_SLOTS_MAX);
    }

    #[tokio::test]
    async fn rebuild_lists_each_channel_once_and_stops_before_a_failing_slot() {
        let channels = |slot: u16| (0..slot % 9).map(move |n| ChannelKey { id: format!("{slot}-{n}").into(), kind: 2 });
        let list = |ListChannels { slot, after }| {
            let page = channels(slot.0).filter(|channel| Some(channel) > after.as_ref()).take(3).collect();
            ready(if slot.0 == 40 { Err(Error::Timeout) } else { Ok(page) })
        };
        let (mut progress, mut listed) = (RebuildProgress::default(), Vec::new());
        while let Ok(page) = list_next_channels(&mut progress, 64, list).await {
            listed.extend(page);
        }
        assert_eq!((progress.slot, listed), (40, (0..40).flat_map(channels).collect()));
    }
}
