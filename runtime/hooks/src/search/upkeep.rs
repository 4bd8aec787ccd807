//! What search does by itself: it opens the index, replaces a damaged one, takes expired messages out, and rebuilds.
//!
//! A rebuild begins with an empty index and has the core owe it every channel once more. What is owed outlasts a crash, and so does
//! the note in the index of how far the channels were gone through.

use super::index::{Index, Progress};
use super::nodes::Nodes;
use super::{Error, Search, limits};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use wukong_api::api::hooks::{HookReport, HookRequest};
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::ids::{ChannelKey, Receiver, ShardId, SlotId};
use wukong_api::store::retention::Deletions;
use wukong_client::search::Status;
use wukong_util::sync::lock;

/// What an index has not got yet; see [`Status`].
#[derive(Default, Serialize, Deserialize)]
pub struct Owed {
    pub(super) waiting: u64,
    pub(super) more: bool,
    pub(super) error: String,
}

impl Owed {
    pub(super) fn add(&mut self, other: Self) {
        self.waiting += other.waiting;
        self.more |= other.more;
        if self.error.is_empty() {
            self.error = other.error;
        }
    }

    /// Whether the index has caught up, by this look and those before it.
    pub(super) fn is_paid(&self, calm_looks: &mut u32) -> bool {
        let calm =
            !self.more && self.waiting < u64::from(limits::BATCH) && (self.waiting == 0 || self.error.is_empty());
        *calm_looks = if calm { *calm_looks + 1 } else { 0 };
        calm && (self.waiting == 0 || *calm_looks >= limits::CALM_LOOKS)
    }
}

impl Search {
    /// Whether older messages may not be found yet.
    #[must_use]
    pub fn is_rebuilding(&self) -> bool {
        self.index.state().is_none_or(|state| state.rebuild.is_some())
            || self.nodes.as_ref().is_some_and(Nodes::is_behind)
    }

    /// What the slots that are led here owe an index.
    ///
    /// # Errors
    /// A shard does not answer.
    pub async fn owed_here(&self, to: Receiver) -> Result<Owed, Error> {
        // In a cluster a rebuild is for all indexes.
        let lists = self.index.state().and_then(|state| state.rebuild).is_some_and(|at| at.slot < self.core.slots);
        let mut owed = Owed { more: lists && self.nodes.is_some(), ..Owed::default() };
        let state_of = |shard| ApiRequest::Hooks(HookRequest::State { shard: ShardId(shard as u8) });
        for answer in self.ask_all((0..self.core.inboxes.len()).map(state_of).collect()).await? {
            let ApiAnswer::Hooks(report) = answer else { return Err(Error::Unexpected) };
            let HookReport::State { feeds, .. } = *report else { return Err(Error::Unexpected) };
            for feed in feeds.iter().filter(|state| state.feed.to == to) {
                // The error of a shard that has handed its debts on stays until it is owed something again.
                let error = if feed.waiting > 0 || feed.more { feed.error.to_string() } else { String::new() };
                owed.add(Owed { waiting: feed.waiting, more: feed.more, error });
            }
        }
        Ok(owed)
    }

    async fn owed(&self) -> Result<Owed, Error> {
        let mut owed = Owed { error: lock(&self.trouble).clone(), ..Owed::default() };
        owed.add(match &self.nodes {
            Some(nodes) => nodes.owed(self).await?,
            None => self.owed_here(Receiver::SEARCH).await?,
        });
        Ok(owed)
    }

    /// # Errors
    /// A shard does not answer.
    pub async fn status(&self) -> Result<Status, Error> {
        let Owed { waiting, more: more_waiting, error } = self.owed().await?;
        let (slots, rebuilding) = (self.core.slots, self.is_rebuilding());
        let status = Status { rebuilding, slots, waiting, more_waiting, error, ..Status::default() };
        let Some(state) = self.index.state() else { return Ok(Status { rebuilding: true, ..status }) };
        let slots_done = state.rebuild.map_or(slots, |progress| progress.slot);
        Ok(Status { slots_done, messages: state.messages, bytes: self.index.bytes(), ..status })
    }

    /// Empties the index. It is filled again from then on, whatever becomes of the caller or of the process.
    ///
    /// # Errors
    /// The index cannot be written.
    pub async fn rebuild(&self) -> Result<(), Error> {
        self.check_space()?;
        let (turn, wake) = (self.turn.clone().lock_owned().await, self.wake.clone());
        self.on(&self.writer, move |index| {
            let _turn = turn;
            wake.notify_one();
            index.clear("an operator asked for it")
        })
        .await
    }

    /// Takes deleted messages out of the index.
    pub async fn prune(&self, logs: Vec<Deletions>) -> Result<(), Error> {
        for log in logs.into_iter().map(Arc::new) {
            let some = |log: Arc<Deletions>| self.on(&self.writer, move |index| index.prune(&log));
            while some(log.clone()).await? {}
        }
        Ok(())
    }

    /// Takes their words out of its files.
    pub async fn rewrite(&self) -> Result<(), Error> {
        self.check_space()?;
        self.on(&self.writer, Index::rewrite).await
    }

    /// Runs as long as the node does.
    pub(super) async fn keep_up(self: Arc<Self>) {
        let mut calm_looks = 0;
        loop {
            let (pause, trouble) = match self.step(&mut calm_looks).await {
                Ok(pause) => (pause, String::new()),
                Err(error) => (limits::RETRY, error.to_string()),
            };
            let before = std::mem::replace(&mut *lock(&self.trouble), trouble.clone());
            if !trouble.is_empty() && trouble != before && self.is_serving() {
                tracing::warn!("{trouble}");
            }
            if !pause.is_zero() {
                let _ = tokio::time::timeout(pause, self.wake.notified()).await;
            }
        }
    }

    /// Does what is due, and says how long nothing else is.
    async fn step(&self, calm_looks: &mut u32) -> Result<Duration, Error> {
        if !self.is_serving() {
            return Ok(limits::LOOK);
        }
        let _turn = self.turn.lock().await;
        self.check_space()?;
        if self.damaged.load(Ordering::Relaxed) {
            self.on(&self.writer, |index| index.clear("it is damaged")).await?;
            self.damaged.store(false, Ordering::Relaxed);
        }
        match self.index.state().map(|state| state.rebuild) {
            None => self.on(&self.writer, Index::open).await?,
            Some(Some(progress)) if progress.slot < self.core.slots => {
                *calm_looks = 0;
                let progress = self.replay_page(progress).await?;
                self.on(&self.writer, |index| index.note(Some(progress))).await?;
            }
            Some(Some(_)) => {
                if !self.owed().await?.is_paid(calm_looks) {
                    return Ok(limits::LOOK);
                }
                self.on(&self.writer, |index| index.note(None)).await?;
                let messages = self.index.state().map_or(0, |state| state.messages);
                tracing::info!("the search index is complete: {messages} messages");
            }
            Some(None) => {
                let more = self.on(&self.writer, |index| index.sweep(super::now_ms())).await?;
                return Ok(if more { Duration::ZERO } else { limits::SWEEP_EVERY });
            }
        }
        Ok(Duration::ZERO)
    }

    /// Has the core owe the messages of the next channels, if there are any.
    async fn replay_page(&self, mut progress: Progress) -> Result<Progress, Error> {
        while progress.slot < self.core.slots {
            let after = progress.after.take().map(|(id, kind)| ChannelKey { id: id.into(), kind });
            let request = ApiRequest::Hooks(HookRequest::Channels { slot: SlotId(progress.slot), after });
            let ApiAnswer::Channels(channels) = self.ask(request).await? else { return Err(Error::Unexpected) };
            if let Some(last) = channels.last() {
                progress.after = Some((last.id.to_string(), last.kind));
                // To all: a node that was down while the others ran without search cannot know that its index lacks something.
                for (to, _) in self.receivers() {
                    let replay = |channel| ApiRequest::Hooks(HookRequest::Replay { to, channel });
                    self.ask_all(channels.iter().cloned().map(replay).collect()).await?;
                }
                break;
            }
            progress.slot += 1;
        }
        Ok(progress)
    }
}
