//! Counts unread messages for badges. A count reads all conversations of a user, so it runs in its own task, and
//! notifications are sent without a badge if it is slow.

use super::limits::{BADGE_COUNTS_MAX, BADGE_WAIT, CACHED_BADGES_MAX};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout_at};
use wukong_proto::Text;

/// A running or finished count.
#[derive(Clone)]
pub(super) struct Badge {
    /// All notifications of the user share it, so that they do not each hold an attempt for [`BADGE_WAIT`].
    deadline: Instant,
    /// The channel closes when the count ends.
    total: watch::Receiver<Option<u64>>,
}

impl Badge {
    /// Returns `None` if the count has failed or is late.
    pub async fn wait(mut self) -> Option<u64> {
        let _ = timeout_at(self.deadline, self.total.changed()).await;
        *self.total.borrow()
    }
}

/// The running and the recent counts. A user has at most one.
pub(super) struct BadgeCache {
    ttl: Duration,
    cleared_at: Instant,
    badges: BTreeMap<Text, Badge>,
    permits: Arc<Semaphore>,
}

impl BadgeCache {
    pub fn new(ttl: Duration) -> Self {
        let permits = Arc::new(Semaphore::new(BADGE_COUNTS_MAX));
        Self { ttl, cleared_at: Instant::now(), badges: BTreeMap::new(), permits }
    }

    pub fn get_or_start(&mut self, uid: &Text, count: impl Future<Output = Option<u64>> + Send + 'static) -> Badge {
        if self.badges.len() >= CACHED_BADGES_MAX || self.cleared_at.elapsed() >= self.ttl {
            self.badges.retain(|_, badge| badge.total.has_changed().is_ok());
            self.cleared_at = Instant::now();
        }
        let permits = self.permits.clone();
        let start = move || {
            let (sender, total) = watch::channel(None);
            let deadline = Instant::now() + BADGE_WAIT;
            tokio::spawn(async move {
                if let Ok(Ok(_permit)) = timeout_at(deadline, permits.acquire_owned()).await {
                    sender.send_replace(count.await);
                }
            });
            Badge { deadline, total }
        };
        self.badges.entry(uid.clone()).or_insert_with(start).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[tokio::test]
    async fn slow_user_has_one_permit_and_one_deadline() {
        let (mut cache, eve) = (BadgeCache::new(Duration::ZERO), Text::from("eve"));
        let first = cache.get_or_start(&eve, pending());
        for _ in 0..BADGE_COUNTS_MAX {
            assert_eq!(cache.get_or_start(&eve, pending()).deadline, first.deadline);
        }
        for total in [Some(1), Some(2)] {
            assert_eq!(cache.get_or_start(&"ann".into(), ready(total)).wait().await, total);
        }
        assert_eq!(cache.permits.available_permits(), BADGE_COUNTS_MAX - 1);
    }

    #[tokio::test]
    async fn badge_is_omitted_while_all_permits_are_taken() {
        let mut cache = BadgeCache::new(Duration::ZERO);
        for n in 0..BADGE_COUNTS_MAX {
            cache.get_or_start(&format!("eve{n}").into(), pending());
        }
        assert_eq!(cache.get_or_start(&"ann".into(), ready(Some(1))).wait().await, None);
    }
}
