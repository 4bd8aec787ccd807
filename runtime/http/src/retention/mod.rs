//! Drives deletions to their end, step by step, and goes through all channels now and then to enforce their rules (docs/operations/retention.md).
//! What goes is decided in the core. Nothing is kept here: work that a crash cut short begins again, and finds less to do.

mod erase;
mod limits;

pub use erase::EraseStats;

use serde::Serialize;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use wukong_api::api::hooks::HookRequest;
use wukong_api::api::retention::{Deletion, RetentionRequest, RetentionResponse, Selection};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, SlotId};
use wukong_api::store::retention::RetentionRule;
use wukong_hooks::search::Search;
use wukong_net::shards::{ShardApi, refusal_text};
use wukong_proto::{ReasonCode, Text};
use wukong_storage::{CompactionSummary, Storage};
use wukong_util::sync::lock;

const UNEXPECTED_RESPONSE: Refusal = Refusal::invalid("the core gave an answer of another call");

/// What the operator chose.
#[derive(Clone, Copy, Debug)]
pub struct RetentionOptions {
    /// Between two passes.
    pub interval: Duration,
    /// For so long the rows of a deleted message stay.
    pub prune_delay: Duration,
}

/// What one pass through the channels did.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PassStats {
    pub channels: u64,
    pub deleted: u64,
    /// Channels that keep more than their rule because a receiver has not been told of it.
    pub blocked_by_hooks: u64,
    /// Channels and slots that could not be seen to, and why the last one could not.
    pub failed: u64,
    pub error: String,
    pub took_ms: u64,
    #[serde(skip)]
    pending_delay: Duration,
}

impl PassStats {
    fn record_result(&mut self, describe: impl FnOnce() -> String, result: Result<(), Refusal>) {
        if let Err(error) = result {
            (self.failed, self.error) = (self.failed + 1, format!("{}: {}", describe(), refusal_text(error)));
        }
    }
}

/// See the module.
pub struct Retention {
    core: Arc<dyn ShardApi>,
    slots: u16,
    shards: u8,
    storage: Weak<Storage>,
    search: Option<Arc<Search>>,
    job_permits: Arc<Semaphore>,
    /// Held for a pass.
    pass_lock: tokio::sync::Mutex<()>,
    last_pass: Mutex<Option<PassStats>>,
}

impl Retention {
    #[must_use]
    pub fn new(
        core: Arc<dyn ShardApi>,
        slots: u16,
        shards: u8,
        storage: Weak<Storage>,
        search: Option<Arc<Search>>,
    ) -> Arc<Self> {
        let (job_permits, (pass_lock, last_pass)) =
            (Arc::new(Semaphore::new(limits::CONCURRENT_JOBS_MAX)), Default::default());
        Arc::new(Self { core, slots, shards, storage, search, job_permits, pass_lock, last_pass })
    }

    /// Runs work to its end, also when its caller hangs up.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Refusal>> + Send + 'static,
    ) -> Result<T, Refusal> {
        let permit = self.job_permits.clone().acquire_owned().await;
        tokio::spawn(async move { (work.await, permit).0 }).await.map_err(|_| Refusal::Timeout)?
    }

    /// A call that may be repeated, and is while a leader changes.
    async fn call_with_retries(&self, request: ApiRequest) -> Result<ApiResponse, Refusal> {
        for _ in 0..limits::ATTEMPTS_MAX {
            if let Ok(pending) = self.core.call(request.clone())
                && let Ok(Ok(response)) = timeout(wukong_api::limits::CALL_TIMEOUT + limits::RETRY_DELAY, pending).await
            {
                match response {
                    ApiResponse::Refused(
                        Refusal::Busy | Refusal::Timeout | Refusal::Reason(ReasonCode::RATE_LIMIT),
                    ) => {}
                    ApiResponse::Refused(error) => return Err(error),
                    response => return Ok(response),
                }
            }
            sleep(limits::RETRY_DELAY).await;
        }
        Err(Refusal::Timeout)
    }

    async fn call_retention(&self, request: RetentionRequest) -> Result<RetentionResponse, Refusal> {
        let response = self.call_with_retries(ApiRequest::Retention(Box::new(request))).await?;
        if let ApiResponse::Retention(response) = response { Ok(*response) } else { Err(UNEXPECTED_RESPONSE) }
    }

    async fn advance_deletion(&self, deletion: Deletion) -> Result<Deletion, Refusal> {
        let response = self.call_retention(RetentionRequest::Delete(deletion)).await?;
        if let RetentionResponse::Delete(next) = response { Ok(next) } else { Err(UNEXPECTED_RESPONSE) }
    }

    /// Returns how many messages went, or would go.
    pub(crate) async fn delete(
        &self,
        channel: ChannelKey,
        selection: Selection,
        dry_run: bool,
    ) -> Result<u64, Refusal> {
        let mut deletion = Deletion::new(channel, selection);
        deletion.dry_run = dry_run;
        while !deletion.is_done() {
            deletion = self.advance_deletion(deletion).await?;
        }
        Ok(deletion.count)
    }

    /// The rules of a channel id by type; of the empty id those of types and, as type 0, that of all.
    pub(crate) async fn read_rules(&self, id: Text) -> Result<Vec<(u8, RetentionRule)>, Refusal> {
        let response = self.call_retention(RetentionRequest::Rules { id }).await?;
        if let RetentionResponse::Rules(rules) = response { Ok(rules) } else { Err(UNEXPECTED_RESPONSE) }
    }

    /// The next channels of a slot that have a log; none behind the last.
    async fn next_channel_page(
        &self,
        slot: SlotId,
        after: &mut Option<ChannelKey>,
    ) -> Result<Option<Vec<ChannelKey>>, Refusal> {
        let request = ApiRequest::Hooks(HookRequest::Channels { slot, after: after.take() });
        let ApiResponse::Channels(page) = self.call_with_retries(request).await? else {
            return Err(UNEXPECTED_RESPONSE);
        };
        *after = page.last().cloned();
        Ok(after.is_some().then_some(page))
    }

    async fn local_status(&self, slot: SlotId) -> Result<(bool, u64), Refusal> {
        let response = self.call_retention(RetentionRequest::LocalStatus { slot }).await?;
        if let RetentionResponse::LocalStatus { is_leader, unpruned } = response {
            Ok((is_leader, unpruned))
        } else {
            Err(UNEXPECTED_RESPONSE)
        }
    }

    /// Logs of this node that may still have rows of deleted messages.
    pub(crate) async fn count_unpruned(&self) -> Result<u64, Refusal> {
        let mut total = 0;
        // Each of the first slots is at another shard.
        for slot in 0..u16::from(self.shards) {
            total += self.local_status(SlotId(slot)).await?.1;
        }
        Ok(total)
    }

    pub(crate) fn last_pass(&self) -> Option<PassStats> {
        lock(&self.last_pass).clone()
    }

    /// Runs as long as the node does.
    pub async fn run_periodically(self: Arc<Self>, interval: Duration) {
        sleep(interval.min(limits::FIRST_PASS_DELAY_MAX)).await;
        loop {
            if self.core.not_ready_reason().is_some() {
                sleep(limits::RETRY_DELAY).await;
                continue;
            }
            self.run_pass(false).await;
            sleep(interval).await;
        }
    }

    /// Enforces the rules in `all` slots, or in those that this node leads.
    pub(crate) async fn run_pass(&self, all_slots: bool) -> PassStats {
        let _guard = self.pass_lock.lock().await;
        let (started, mut stats) = (Instant::now(), PassStats::default());
        for slot in (0..self.slots).map(SlotId) {
            let result = self.enforce_slot(slot, all_slots, &mut stats).await;
            stats.record_result(|| format!("slot {slot}"), result);
        }
        stats.record_result(|| "search".to_owned(), self.prune_index(false).await);
        stats.took_ms = started.elapsed().as_millis() as u64;
        if stats.failed > 0 {
            tracing::warn!("retention left {} channels or slots for its next pass; {}", stats.failed, stats.error);
        }
        if stats.deleted + stats.blocked_by_hooks > 0 {
            let PassStats { deleted, blocked_by_hooks, .. } = stats;
            tracing::info!(
                "retention deleted {deleted} messages; {blocked_by_hooks} channels keep more for hooks that wait"
            );
        }
        lock(&self.last_pass).insert(stats).clone()
    }

    async fn enforce_slot(&self, slot: SlotId, all_slots: bool, stats: &mut PassStats) -> Result<(), Refusal> {
        let mut after = None;
        while (all_slots || self.local_status(slot).await?.0)
            && let Some(channels) = self.next_channel_page(slot, &mut after).await?
        {
            let mut rules = self.read_rules(Text::EMPTY).await?;
            for channel in channels {
                match self.enforce_channel(&channel, &mut rules, stats).await {
                    // Each of the slot's other channels would be waited for as long.
                    Err(Refusal::Timeout) => return Err(Refusal::Timeout),
                    result => stats.record_result(|| format!("channel {}", channel.id), result),
                }
            }
        }
        Ok(())
    }

    async fn enforce_channel(
        &self,
        channel: &ChannelKey,
        rules: &mut Vec<(u8, RetentionRule)>,
        stats: &mut PassStats,
    ) -> Result<(), Refusal> {
        let default_selection = |rules: &[(u8, RetentionRule)]| {
            let rule = rules.iter().rfind(|(kind, _)| [0, channel.kind].contains(kind));
            Selection::Rule(rule.map(|(_, rule)| *rule).unwrap_or_default())
        };
        let mut deletion = Deletion::new(channel.clone(), default_selection(rules));
        stats.channels += 1;
        loop {
            let (started, count_before) = (Instant::now(), deletion.count);
            deletion = self.advance_deletion(deletion).await?;
            stats.deleted += deletion.count - count_before;
            stats.pending_delay += started.elapsed() * limits::THROTTLE_FACTOR;
            if stats.pending_delay >= limits::THROTTLE_DELAY_MIN {
                sleep(std::mem::take(&mut stats.pending_delay).min(limits::RETRY_DELAY)).await;
            }
            if deletion.is_done() {
                stats.blocked_by_hooks += u64::from(deletion.blocked_by_hooks);
                return Ok(());
            }
            // A rule that is taken back stops with the step under way.
            *rules = self.read_rules(Text::EMPTY).await?;
            deletion.selection = default_selection(rules);
        }
    }

    /// Takes deleted messages out of this node's search index; `rewrite`: and their words out of its file.
    async fn prune_index(&self, compact: bool) -> Result<(), Refusal> {
        let Some(search) = &self.search else { return Ok(()) };
        let to_refusal = |error: wukong_hooks::search::Error| Refusal::Invalid(error.to_string().into());
        for slot in (0..self.slots).map(SlotId) {
            let mut cursor = Some(0);
            while let Some(from) = cursor {
                let response = self.call_retention(RetentionRequest::Deletions { slot, from }).await?;
                let RetentionResponse::Deletions { page, next } = response else { return Err(UNEXPECTED_RESPONSE) };
                search.prune(page).await.map_err(to_refusal)?;
                cursor = next;
            }
        }
        if compact { search.compact().await.map_err(to_refusal) } else { Ok(()) }
    }

    /// Writes the files of this node anew, without what was pruned.
    pub(crate) async fn compact(&self) -> Result<CompactionSummary, Refusal> {
        let completion = self.storage.upgrade().ok_or(Refusal::Busy)?.compact();
        let summary = completion.await.map_err(|_| Refusal::Busy)?.map_err(|error| Refusal::Invalid(error.into()))?;
        self.prune_index(true).await.map(|()| summary)
    }
}
