//! What the log says of receivers: one line when one begins to fail and one when it is back, however many shards call it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use wukong_api::ids::{Feed, FeedKind, ShardId};
use wukong_api::store::hooks::DeadLetterCause;
use wukong_util::log_limiter::LogLimiter;
use wukong_util::sync::lock;

/// A receiver's name, with the kind of its feed unless it is asked.
type OutageKey = (String, Option<FeedKind>);

struct Outage {
    failing_shards: BTreeSet<ShardId>,
    changed_at: Instant,
    /// A task is waiting for the recovery delay to expire.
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

    /// The calls of a shard begin to fail, or with an empty `error` to succeed.
    pub fn on_health_changed(self: &Arc<Self>, runtime: &Handle, shard: ShardId, key: OutageKey, error: &str) {
        let (mut outages, now) = (lock(&self.outages), Instant::now());
        match outages.get_mut(&key) {
            None if error.is_empty() => {}
            None => {
                match &key {
                    (name, Some(kind)) => {
                        tracing::warn!("{name} fails on {} and will be tried again: {error}", kind.event())
                    }
                    (name, None) => tracing::warn!("{name} fails when it is asked: {error}"),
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

    /// Gives how long to wait before the next look, if there is to be one.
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
                (name, Some(kind)) => tracing::info!("{name} takes {} again", kind.event()),
                (name, None) => tracing::info!("{name} answers again"),
            }
        }
        remaining
    }

    /// At a horizon there may be thousands, so each feed has one line a minute.
    pub fn on_dead_letter(&self, name: &str, feed: Feed, cause: DeadLetterCause) {
        if lock(&self.dead_letter_limiter).should_log(feed, Instant::now()) {
            let reason = match cause {
                DeadLetterCause::Rejected => "it failed again and again while others were accepted",
                DeadLetterCause::MaxRetryAge => "it still failed when its horizon was over",
                DeadLetterCause::Unreadable => "the message is damaged on disk",
            };
            let event = feed.kind.event();
            tracing::error!(
                "a {event} for {name} became a dead letter: {reason}. `wukongim hooks list` shows all of them"
            );
        }
    }
}
