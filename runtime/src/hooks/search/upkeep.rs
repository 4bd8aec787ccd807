//! What search does by itself: it opens the index, replaces a damaged one, takes expired messages out, and rebuilds.
//!
//! A rebuild begins with an empty index and has the core owe it every channel once more. What is owed outlasts a crash, and so does
//! the note in the index of how far the channels were gone through.

use super::index::{Index, Progress};
use super::{Error, Search, limits};
use crate::reactor::ready::lock;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use wukong_core::api::hooks::{HookReport, HookRequest};
use wukong_core::api::{ApiAnswer, ApiRequest};
use wukong_core::ids::{ChannelKey, Receiver, ShardId, SlotId};

/// How the index does: the answer of `GET /search/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Older messages may not be found yet.
    pub rebuilding: bool,
    /// Slots of which the index has, or is owed, every message.
    pub slots_done: u16,
    pub slots: u16,
    /// In the index.
    pub messages: u64,
    /// Of its files.
    pub bytes: u64,
    /// Messages that are owed to it, as far as the shards have them in mind.
    pub waiting: u64,
    /// The disk may know of others.
    pub more_waiting: bool,
    /// What holds it up; empty if nothing does.
    pub error: String,
}

impl Search {
    /// Whether older messages may not be found yet.
    #[must_use]
    pub fn is_rebuilding(&self) -> bool {
        self.index.state().is_none_or(|state| state.rebuild.is_some())
    }

    /// # Errors
    /// A shard does not answer.
    pub async fn status(&self) -> Result<Status, Error> {
        let mut status = Status { slots: self.core.slots, error: lock(&self.trouble).clone(), ..Status::default() };
        let state_of = |shard| ApiRequest::Hooks(HookRequest::State { shard: ShardId(shard as u8) });
        for answer in self.ask_all((0..self.core.inboxes.len()).map(state_of).collect()).await? {
            let ApiAnswer::Hooks(report) = answer else { return Err(Error::Unexpected) };
            let HookReport::State { feeds, .. } = *report else { return Err(Error::Unexpected) };
            for feed in feeds.iter().filter(|state| state.feed.to == Receiver::SEARCH) {
                status.waiting += feed.waiting;
                status.more_waiting |= feed.more;
                if status.error.is_empty() {
                    status.error = feed.error.to_string();
                }
            }
        }
        let Some(state) = self.index.state() else { return Ok(Status { rebuilding: true, ..status }) };
        let (rebuilding, slots_done) = state.rebuild.map_or((false, status.slots), |progress| (true, progress.slot));
        Ok(Status { rebuilding, slots_done, messages: state.messages, bytes: self.index.bytes(), ..status })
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
                let Status { waiting, more_waiting, messages, error, .. } = self.status().await?;
                let calm = !more_waiting && waiting < u64::from(limits::BATCH) && (waiting == 0 || error.is_empty());
                *calm_looks = if calm { *calm_looks + 1 } else { 0 };
                if !calm || (waiting > 0 && *calm_looks < limits::CALM_LOOKS) {
                    return Ok(limits::LOOK);
                }
                self.on(&self.writer, |index| index.note(None)).await?;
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
                let replay = |channel| ApiRequest::Hooks(HookRequest::Replay { to: Receiver::SEARCH, channel });
                self.ask_all(channels.into_iter().map(replay).collect()).await?;
                break;
            }
            progress.slot += 1;
        }
        Ok(progress)
    }
}
