//! Runs deletions step by step, and periodically enforces the retention rules of the channels
//! (docs/operations/retention.md). One such run over the channels is called a *pass*. A periodic pass covers the slots
//! that this node leads.
//!
//! Each step is an API request to a shard, and the shard decides which messages to delete. The rows of a deleted
//! message stay in the database until they are *pruned* (removed) some time later.
//!
//! This module persists no state. A deletion that a crash interrupts must be repeated from the beginning. Messages that
//! were deleted before the crash stay deleted.

mod accounts;
mod compact;
mod erase;
mod limits;
mod node_data;
mod pass;
#[cfg(test)]
mod tests;
mod user_messages;

pub use node_data::{NodeData, Residue, Subject};

use crate::pacing::Throttle;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use wukong_api::api::RequestSpec;
use wukong_api::api::retention::{Deletion, DeletionStage, ReadLocalStatus, ReadRules};
use wukong_api::error::Refusal;
use wukong_api::ids::SlotId;
use wukong_api::store::retention::RetentionRule;
use wukong_net::concurrent;
use wukong_net::shards::{ShardApi, refusal_text};
use wukong_proto::{ReasonCode, Text};
use wukong_types::retention::PassStats;
use wukong_util::sync::lock;

/// The operator's settings for retention.
#[derive(Clone, Copy, Debug)]
pub struct RetentionOptions {
    /// The delay between two retention passes.
    pub interval: Duration,
    /// How long the rows of a deleted message remain on disk before they are pruned.
    pub prune_delay: Duration,
}

/// Counts the step that has advanced a deletion from `before` to `after`.
fn record_step(stats: &mut PassStats, before: &Deletion, after: &Deletion) {
    stats.deleted += after.count - before.count;
    stats.undelivered += after.undelivered - before.undelivered;
    if after.is_done() {
        stats.blocked_by_clock += u64::from(after.blocked_by_clock);
        stats.blocked_by_hooks += u64::from(after.blocked_by_hooks);
    }
}

/// If `result` is an error, counts the failure and stores it as the last error. `describe` names what failed.
fn record_result(stats: &mut PassStats, describe: impl FnOnce() -> String, result: Result<(), Refusal>) {
    if let Err(error) = result {
        stats.failed += 1;
        stats.error = format!("{}: {}", describe(), refusal_text(error));
    }
}

/// Returns the cost of the next step of a deletion in a batch. In most channels, a step reads only a few rows.
fn step_cost(Deletion { progress, .. }: &Deletion) -> u64 {
    let messages = match progress.stage {
        DeletionStage::Scan => progress.to.saturating_sub(progress.from.saturating_sub(1)),
        DeletionStage::Measure { seq, .. } => seq.saturating_sub(progress.cutoff_seq),
        _ => 0,
    };
    messages.saturating_add(limits::STEP_METADATA_ROWS)
}

/// Runs retention passes, deletions and erasures on one node, by sending API requests to the shards.
pub struct Retention {
    core: Arc<dyn ShardApi>,
    slots: u16,
    shards: u8,
    node_data: Box<dyn NodeData>,
    job_permits: Arc<Semaphore>,
    table_scan_permits: Semaphore,
    throttle: Throttle,
    /// Held during a pass, so that only one pass runs at a time.
    pass_lock: tokio::sync::Mutex<()>,
    last_pass: Mutex<Option<PassStats>>,
    pending_account_deletions: AtomicU64,
}

impl Retention {
    /// Creates the retention service. `slots` is the total number of slots, and `shards` is the number of shards on
    /// this node.
    #[must_use]
    pub fn new(core: Arc<dyn ShardApi>, slots: u16, shards: u8, node_data: impl NodeData + 'static) -> Arc<Self> {
        Arc::new(Self {
            core,
            slots,
            shards,
            node_data: Box::new(node_data),
            job_permits: Arc::new(Semaphore::new(limits::CONCURRENT_JOBS_MAX)),
            table_scan_permits: Semaphore::new(limits::NODE_TABLE_SCANS_MAX),
            throttle: Throttle::new(),
            pass_lock: tokio::sync::Mutex::default(),
            last_pass: Mutex::default(),
            pending_account_deletions: AtomicU64::new(0),
        })
    }

    fn slot_ids(&self) -> impl Iterator<Item = SlotId> + use<> {
        (0..self.slots).map(SlotId)
    }

    /// Runs `work` in a separate task, so that it completes even if the HTTP client disconnects. Waits first if
    /// `CONCURRENT_JOBS_MAX` jobs are already running.
    pub async fn run_to_completion<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Refusal>> + Send + 'static,
    ) -> Result<T, Refusal> {
        let permit = self.job_permits.clone().acquire_owned().await;
        // The task holds the permit until `work` has completed.
        tokio::spawn(async move { (work.await, permit).0 }).await.map_err(|_| Refusal::Timeout)?
    }

    /// Sends a request to a shard and retries after temporary failures, such as a leader change. The request must be
    /// idempotent. Returns [`Refusal::Timeout`] if all attempts fail temporarily.
    async fn call_with_retries<R: RequestSpec>(&self, request: R) -> Result<R::Response, Refusal> {
        for _ in 0..limits::ATTEMPTS_MAX {
            match self.core.request(request.clone(), wukong_api::limits::CALL_TIMEOUT + limits::RETRY_DELAY).await {
                // These refusals are temporary, so the request is retried.
                Err(Refusal::Busy | Refusal::Timeout | Refusal::Reason(ReasonCode::RATE_LIMIT)) => {}
                result => return result,
            }
            sleep(limits::RETRY_DELAY).await;
        }
        Err(Refusal::Timeout)
    }

    /// Runs all steps of a deletion. Returns how many messages were deleted, or would be deleted in a dry run.
    pub async fn run_deletion(&self, mut deletion: Deletion) -> Result<u64, Refusal> {
        while !deletion.is_done() {
            let started = Instant::now();
            deletion = self.call_with_retries(deletion).await?;
            // A user may be waiting for the deletion of a single message, so only an erasure throttles small steps.
            if deletion.erase || deletion.count >= limits::THROTTLE_MESSAGES_MIN {
                self.throttle.pause_after(started).await;
            }
        }
        Ok(deletion.count)
    }

    /// Returns the retention rules of the channels with the ID `id`, as `(channel type, rule)` pairs.
    ///
    /// If `id` is empty, returns the default rules instead: those of the channel types, and the global default as type
    /// 0.
    pub async fn read_rules(&self, id: Text) -> Result<Vec<(u8, RetentionRule)>, Refusal> {
        self.call_with_retries(ReadRules { id }).await
    }

    /// Returns whether this node leads `slot`, and how many channel logs the slot's shard still has to prune.
    async fn local_status(&self, slot: SlotId) -> Result<(bool, u64), Refusal> {
        let status = self.call_with_retries(ReadLocalStatus { slot }).await?;
        Ok((status.is_leader, status.unpruned))
    }

    /// Returns the number of channel logs on this node that may still contain rows of deleted messages.
    pub async fn count_unpruned(&self) -> Result<u64, Refusal> {
        // The first `shards` slots are all on different shards, so this queries each shard once.
        let statuses = concurrent::try_map(0..self.shards, concurrent::ALL, |n| self.local_status(SlotId(n.into())));
        Ok(statuses.await?.into_iter().map(|(_, unpruned)| unpruned).sum())
    }

    /// Returns the result of the last recorded pass, or `None` if there was none since startup.
    pub fn last_pass(&self) -> Option<PassStats> {
        lock(&self.last_pass).clone()
    }

    /// Runs retention passes, with a delay of `interval` between them, until the node shuts down.
    pub async fn run_periodically(self: Arc<Self>, interval: Duration) {
        sleep(interval.min(limits::FIRST_PASS_DELAY_MAX)).await;
        loop {
            if self.core.not_ready_reason().is_some() {
                sleep(limits::RETRY_DELAY).await;
                continue;
            }
            self.run_pass(false, false).await;
            sleep(interval).await;
        }
    }

    /// Enforces the retention rules in all slots if `all_slots` is `true`, and otherwise in the slots that this node
    /// leads. A dry run only counts the messages.
    pub async fn run_pass(&self, all_slots: bool, dry_run: bool) -> PassStats {
        let _guard = self.pass_lock.lock().await;
        let started = Instant::now();
        let mut stats = self.enforce_slots(all_slots, dry_run).await;
        if dry_run {
            return PassStats { took_ms: started.elapsed().as_millis() as u64, ..stats };
        }
        record_result(&mut stats, || "search".to_owned(), self.node_data.prune_index(false).await);
        stats.took_ms = started.elapsed().as_millis() as u64;
        if stats.failed > 0 {
            tracing::warn!(
                failed = stats.failed,
                last_error = %stats.error,
                "retention failed for some channels or slots; the next pass will retry them"
            );
        }
        if stats.undelivered > 0 {
            tracing::warn!(
                messages = stats.undelivered,
                "retention deleted messages that were in dead letters; their hook receivers will not get them"
            );
        }
        if stats.blocked_by_clock > 0 {
            tracing::warn!(
                channels = stats.blocked_by_clock,
                "deletion by age is suspended because a clock is not trusted; run `wukongim cluster status`"
            );
        }
        if stats.deleted + stats.blocked_by_hooks > 0 {
            let PassStats { deleted, blocked_by_hooks, .. } = stats;
            tracing::info!(deleted, blocked_by_hooks, "retention pass finished");
        }
        lock(&self.last_pass).insert(stats).clone()
    }
}
