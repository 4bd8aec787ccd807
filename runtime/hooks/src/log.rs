//! Logs outages of hook receivers (webhooks, plugins and the search index).
//!
//! One line is logged when an outage starts and one when it ends, regardless of how many shards call the receiver.
//! Outages are tracked separately for each *feed*, which is one kind of event for one receiver.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use wukong_api::ids::{Feed, FeedKind, ShardId};
use wukong_api::store::hooks::DeadLetterCause;
use wukong_util::log_limiter::LogLimiter;
use wukong_util::sync::lock;

/// The receiver's name and the kind of the failing feed. The kind is `None` for an interceptor (a receiver that allows
/// or denies requests), because its calls belong to no feed.
type OutageKey = (String, Option<FeedKind>);

/// A period in which calls to a receiver fail on at least one shard. It ends when no shard has failed for
/// `recovery_delay`.
struct Outage {
    failing_shards: BTreeSet<ShardId>,
    /// The time at which the outage started or a shard last recovered.
    changed_at: Instant,
    /// Whether a task is waiting for the recovery delay to expire.
    recovery_timer_running: bool,
}

/// Logs the outages and dead letters of hook receivers.
pub(crate) struct ReceiverLog {
    /// The time without a failed call after which an outage ends.
    recovery_delay: Duration,
    outages: Mutex<BTreeMap<OutageKey, Outage>>,
    dead_letter_limiter: Mutex<LogLimiter<Feed>>,
}

impl ReceiverLog {
    pub fn new(recovery_delay: Duration) -> Self {
        Self { recovery_delay, outages: Mutex::default(), dead_letter_limiter: Mutex::default() }
    }

    /// Records that the calls from `shard` to a receiver have started to fail with `error`. An empty `error` means that
    /// the calls succeed again.
    pub fn on_health_changed(self: &Arc<Self>, runtime: &Handle, shard: ShardId, key: OutageKey, error: &str) {
        let mut outages = lock(&self.outages);
        let now = Instant::now();
        match outages.get_mut(&key) {
            // There is no outage to end.
            None if error.is_empty() => {}
            None => {
                match &key {
                    (name, Some(kind)) => {
                        tracing::warn!(receiver = %name, event = %kind.event(), %error, "hook call failed; retrying")
                    }
                    (name, None) => tracing::warn!(receiver = %name, %error, "interceptor call failed"),
                }
                outages.insert(
                    key,
                    Outage { failing_shards: [shard].into(), changed_at: now, recovery_timer_running: false },
                );
            }
            Some(outage) if error.is_empty() => {
                outage.failing_shards.remove(&shard);
                outage.changed_at = now;
                if !std::mem::replace(&mut outage.recovery_timer_running, true) {
                    runtime.spawn(self.clone().wait_for_recovery(key));
                }
            }
            Some(outage) => _ = outage.failing_shards.insert(shard),
        }
    }

    async fn wait_for_recovery(self: Arc<Self>, key: OutageKey) {
        while let Some(remaining) = self.close_if_recovered(&key) {
            tokio::time::sleep(remaining).await;
        }
    }

    /// Ends the outage if no shard has failed for `recovery_delay`. Returns the time until the next check, or `None` if
    /// no further check is needed.
    fn close_if_recovered(&self, key: &OutageKey) -> Option<Duration> {
        let mut outages = lock(&self.outages);
        let outage = outages.get_mut(key)?;
        if !outage.failing_shards.is_empty() {
            outage.recovery_timer_running = false;
            return None;
        }
        let remaining = self.recovery_delay.checked_sub(outage.changed_at.elapsed());
        if remaining.is_none() {
            outages.remove(key);
            match key {
                (name, Some(kind)) => tracing::info!(receiver = %name, event = %kind.event(), "receiver recovered"),
                (name, None) => tracing::info!(receiver = %name, "interceptor recovered"),
            }
        }
        remaining
    }

    /// Logs a new dead letter (hook events that are no longer retried). Logs at most once per minute for each feed,
    /// because thousands of events can reach the max retry age at the same time.
    pub fn on_dead_letter(&self, name: &str, feed: Feed, cause: DeadLetterCause) {
        if lock(&self.dead_letter_limiter).should_log(feed, Instant::now()) {
            let reason = match cause {
                DeadLetterCause::Rejected => "the item failed repeatedly while the receiver accepted other items",
                DeadLetterCause::MaxRetryAge => "the item still failed after the max retry age",
                DeadLetterCause::Unreadable => "the message is corrupt on disk",
            };
            let event = feed.kind.event();
            tracing::error!(
                receiver = %name,
                %event,
                reason,
                "hook event became a dead letter; run `wukongim hooks list` to see all dead letters"
            );
        }
    }
}
