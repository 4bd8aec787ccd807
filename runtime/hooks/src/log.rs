//! What the log says of receivers: one line when one begins to fail and one when it is back, however many shards call it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use wukong_api::ids::{Feed, FeedKind, ShardId};
use wukong_api::store::hooks::Cause;
use wukong_util::sync::lock;
use wukong_util::told::Told;

/// A receiver's name, with the kind of its feed unless it is asked.
type Key = (String, Option<FeedKind>);

struct Outage {
    failing: BTreeSet<ShardId>,
    changed: Instant,
    /// A task is waiting for the recovery delay to expire.
    watched: bool,
}

/// Logs the outages and dead letters of hook receivers.
pub(crate) struct Log {
    /// The time without a failed call after which an outage ends.
    recovery_delay: Duration,
    outages: Mutex<BTreeMap<Key, Outage>>,
    letters: Mutex<Told<Feed>>,
}

impl Log {
    pub fn new(recovery_delay: Duration) -> Self {
        Self { recovery_delay, outages: Mutex::default(), letters: Mutex::default() }
    }

    /// The calls of a shard begin to fail, or with an empty `error` to succeed.
    pub fn turned(self: &Arc<Self>, runtime: &Handle, shard: ShardId, key: Key, error: &str) {
        let (mut outages, changed) = (lock(&self.outages), Instant::now());
        match outages.get_mut(&key) {
            None if error.is_empty() => {}
            None => {
                match &key {
                    (name, Some(kind)) => {
                        tracing::warn!("{name} fails on {} and will be tried again: {error}", kind.event())
                    }
                    (name, None) => tracing::warn!("{name} fails when it is asked: {error}"),
                }
                outages.insert(key, Outage { failing: [shard].into(), changed, watched: false });
            }
            Some(outage) if error.is_empty() => {
                outage.failing.remove(&shard);
                outage.changed = changed;
                if !std::mem::replace(&mut outage.watched, true) {
                    runtime.spawn(self.clone().watch(key));
                }
            }
            Some(outage) => _ = outage.failing.insert(shard),
        }
    }

    async fn watch(self: Arc<Self>, key: Key) {
        while let Some(rest) = self.close_if_recovered(&key) {
            tokio::time::sleep(rest).await;
        }
    }

    /// Gives how long to wait before the next look, if there is to be one.
    fn close_if_recovered(&self, key: &Key) -> Option<Duration> {
        let mut outages = lock(&self.outages);
        let outage = outages.get_mut(key)?;
        if !outage.failing.is_empty() {
            outage.watched = false;
            return None;
        }
        let rest = self.recovery_delay.checked_sub(outage.changed.elapsed());
        if rest.is_none() {
            outages.remove(key);
            match key {
                (name, Some(kind)) => tracing::info!("{name} takes {} again", kind.event()),
                (name, None) => tracing::info!("{name} answers again"),
            }
        }
        rest
    }

    /// At a horizon there may be thousands, so each feed has one line a minute.
    pub fn dead_letter(&self, name: &str, feed: Feed, cause: Cause) {
        if lock(&self.letters).is_due(feed, Instant::now()) {
            let why = match cause {
                Cause::Rejected => "it failed again and again while others were accepted",
                Cause::Horizon => "it still failed when its horizon was over",
                Cause::Unreadable => "the message is damaged on disk",
            };
            let event = feed.kind.event();
            tracing::error!(
                "a {event} for {name} became a dead letter: {why}. `wukongim hooks list` shows all of them"
            );
        }
    }
}
