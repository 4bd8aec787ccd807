//! What search does by itself: it opens the index, replaces a damaged one, takes expired messages out, and rebuilds.
//!
//! A rebuild begins with an empty index and has the core owe it every channel once more. What is owed outlasts a crash, and so does
//! the note in the index of how far the channels were gone through.

use super::cluster::ClusterIndexes;
use super::index::{Index, RebuildProgress};
use super::{Error, Search, limits};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use wukong_api::api::hooks::{HookReport, HookRequest};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::ids::{ChannelKey, Receiver, ShardId, SlotId};
use wukong_api::store::retention::Deletions;
use wukong_client::search::Status;
use wukong_util::sync::lock;

/// What an index has not got yet; see [`Status`].
#[derive(Default, Serialize, Deserialize)]
pub struct Backlog {
    pub(super) waiting: u64,
    pub(super) more: bool,
    pub(super) error: String,
}

impl Backlog {
    pub(super) fn add(&mut self, other: Self) {
        self.waiting += other.waiting;
        self.more |= other.more;
        if self.error.is_empty() {
            self.error = other.error;
        }
    }

    /// Whether the index has caught up, by this look and those before it.
    pub(super) fn has_caught_up(&self, idle_polls: &mut u32) -> bool {
        let is_small =
            !self.more && self.waiting < u64::from(limits::BATCH_SIZE) && (self.waiting == 0 || self.error.is_empty());
        *idle_polls = if is_small { *idle_polls + 1 } else { 0 };
        is_small && (self.waiting == 0 || *idle_polls >= limits::CAUGHT_UP_POLLS)
    }
}

impl Search {
    /// Whether older messages may not be found yet.
    #[must_use]
    pub fn is_rebuilding(&self) -> bool {
        self.index.state().is_none_or(|state| state.rebuild.is_some())
            || self.cluster_indexes.as_ref().is_some_and(ClusterIndexes::is_lagging)
    }

    /// What the slots that are led here owe an index.
    ///
    /// # Errors
    /// A shard does not answer.
    pub async fn local_backlog(&self, to: Receiver) -> Result<Backlog, Error> {
        // In a cluster a rebuild is for all indexes.
        let is_listing_channels =
            self.index.state().and_then(|state| state.rebuild).is_some_and(|progress| progress.slot < self.core.slots);
        let mut backlog = Backlog { more: is_listing_channels && self.cluster_indexes.is_some(), ..Backlog::default() };
        let state_request = |shard| ApiRequest::Hooks(HookRequest::State { shard: ShardId(shard as u8) });
        for response in self.call_core_batch((0..self.core.inboxes.len()).map(state_request).collect()).await? {
            let ApiResponse::Hooks(report) = response else { return Err(Error::UnexpectedResponse) };
            let HookReport::State { feeds, .. } = *report else { return Err(Error::UnexpectedResponse) };
            for feed in feeds.iter().filter(|state| state.feed.to == to) {
                // The error of a shard that has handed its debts on stays until it is owed something again.
                let error = if feed.pending > 0 || feed.more { feed.error.to_string() } else { String::new() };
                backlog.add(Backlog { waiting: feed.pending, more: feed.more, error });
            }
        }
        Ok(backlog)
    }

    async fn backlog(&self) -> Result<Backlog, Error> {
        let mut backlog = Backlog { error: lock(&self.maintenance_error).clone(), ..Backlog::default() };
        backlog.add(match &self.cluster_indexes {
            Some(indexes) => indexes.total_backlog(self).await?,
            None => self.local_backlog(Receiver::SEARCH).await?,
        });
        Ok(backlog)
    }

    /// # Errors
    /// A shard does not answer.
    pub async fn status(&self) -> Result<Status, Error> {
        let Backlog { waiting, more: more_waiting, error } = self.backlog().await?;
        let (slots, rebuilding) = (self.core.slots, self.is_rebuilding());
        let status = Status { rebuilding, slots, waiting, more_waiting, error, ..Status::default() };
        let Some(state) = self.index.state() else { return Ok(Status { rebuilding: true, ..status }) };
        let slots_done = state.rebuild.map_or(slots, |progress| progress.slot);
        Ok(Status { slots_done, messages: state.messages, bytes: self.index.disk_bytes(), ..status })
    }

    /// Empties the index. It is filled again from then on, whatever becomes of the caller or of the process.
    ///
    /// # Errors
    /// The index cannot be written.
    pub async fn rebuild(&self) -> Result<(), Error> {
        self.check_space()?;
        let (guard, wakeup) = (self.maintenance_lock.clone().lock_owned().await, self.maintenance_wakeup.clone());
        self.run_on(&self.writer, move |index| {
            let _guard = guard;
            wakeup.notify_one();
            index.clear("an operator asked for it")
        })
        .await
    }

    /// Takes deleted messages out of the index.
    pub async fn prune(&self, deletions: Vec<Deletions>) -> Result<(), Error> {
        for channel_deletions in deletions.into_iter().map(Arc::new) {
            let prune_batch = |channel_deletions: Arc<Deletions>| {
                self.run_on(&self.writer, move |index| index.prune(&channel_deletions))
            };
            while prune_batch(channel_deletions.clone()).await? {}
        }
        Ok(())
    }

    /// Takes their words out of its files.
    pub async fn compact(&self) -> Result<(), Error> {
        self.check_space()?;
        self.run_on(&self.writer, Index::compact).await
    }

    /// Runs as long as the node does.
    pub(super) async fn run_maintenance(self: Arc<Self>) {
        let mut idle_polls = 0;
        loop {
            let (delay, error_text) = match self.maintenance_step(&mut idle_polls).await {
                Ok(delay) => (delay, String::new()),
                Err(error) => (limits::MAINTENANCE_BACKOFF, error.to_string()),
            };
            let previous_error = std::mem::replace(&mut *lock(&self.maintenance_error), error_text.clone());
            if !error_text.is_empty() && error_text != previous_error && self.is_serving() {
                tracing::warn!("{error_text}");
            }
            if !delay.is_zero() {
                let _ = tokio::time::timeout(delay, self.maintenance_wakeup.notified()).await;
            }
        }
    }

    /// Does what is due, and says how long nothing else is.
    async fn maintenance_step(&self, idle_polls: &mut u32) -> Result<Duration, Error> {
        if !self.is_serving() {
            return Ok(limits::POLL_INTERVAL);
        }
        let _guard = self.maintenance_lock.lock().await;
        self.check_space()?;
        if self.corrupt.load(Ordering::Relaxed) {
            self.run_on(&self.writer, |index| index.clear("it is damaged")).await?;
            self.corrupt.store(false, Ordering::Relaxed);
        }
        match self.index.state().map(|state| state.rebuild) {
            None => self.run_on(&self.writer, Index::open).await?,
            Some(Some(progress)) if progress.slot < self.core.slots => {
                *idle_polls = 0;
                let progress = self.replay_page(progress).await?;
                self.run_on(&self.writer, |index| index.set_rebuild_progress(Some(progress))).await?;
            }
            Some(Some(_)) => {
                if !self.backlog().await?.has_caught_up(idle_polls) {
                    return Ok(limits::POLL_INTERVAL);
                }
                self.run_on(&self.writer, |index| index.set_rebuild_progress(None)).await?;
                let messages = self.index.state().map_or(0, |state| state.messages);
                tracing::info!("the search index is complete: {messages} messages");
            }
            Some(None) => {
                let more = self.run_on(&self.writer, |index| index.remove_expired(super::now_ms())).await?;
                return Ok(if more { Duration::ZERO } else { limits::EXPIRY_INTERVAL });
            }
        }
        Ok(Duration::ZERO)
    }

    /// Has the core owe the messages of the next channels, if there are any.
    async fn replay_page(&self, mut progress: RebuildProgress) -> Result<RebuildProgress, Error> {
        while progress.slot < self.core.slots {
            let after = progress.after.take().map(|(id, kind)| ChannelKey { id: id.into(), kind });
            let request = ApiRequest::Hooks(HookRequest::Channels { slot: SlotId(progress.slot), after });
            let ApiResponse::Channels(channels) = self.call_core(request).await? else {
                return Err(Error::UnexpectedResponse);
            };
            if let Some(last) = channels.last() {
                progress.after = Some((last.id.to_string(), last.kind));
                // To all: a node that was down while the others ran without search cannot know that its index lacks something.
                for (to, _) in self.receivers() {
                    let replay = |channel| ApiRequest::Hooks(HookRequest::Replay { to, channel });
                    self.call_core_batch(channels.iter().cloned().map(replay).collect()).await?;
                }
                break;
            }
            progress.slot += 1;
        }
        Ok(progress)
    }
}
