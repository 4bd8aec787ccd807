//! Runs the lookups of badges and names in their own tasks. Notifications that need the same value share its lookup,
//! and are sent without the value if it is late.

use super::limits::{CACHED_LOOKUPS_MAX, LOOKUP_WAIT};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout_at};

/// The keys to look up, each with the sender for its value. Dropping a sender ends its lookup.
pub(super) type PendingLookups<K, V> = Vec<(K, watch::Sender<Option<V>>)>;

/// A running or finished lookup.
#[derive(Clone)]
struct Lookup<V> {
    /// All notifications share it, so that they do not each hold an attempt for [`LOOKUP_WAIT`].
    deadline: Instant,
    value: watch::Receiver<Option<V>>,
}

/// The running and the recent lookups. A key has at most one.
pub(super) struct LookupCache<K, V> {
    ttl: Duration,
    cleared_at: Instant,
    lookups: BTreeMap<K, Lookup<V>>,
    permits: Arc<Semaphore>,
}

impl<K: Ord + Clone, V: Clone> LookupCache<K, V> {
    /// Creates a cache that runs at most `tasks_max` tasks at a time.
    pub fn new(ttl: Duration, tasks_max: usize) -> Self {
        Self { ttl, cleared_at: Instant::now(), lookups: BTreeMap::new(), permits: Arc::new(Semaphore::new(tasks_max)) }
    }

    /// Starts one task that runs `load` for those of `keys` that have no lookup. The returned future yields the values
    /// that were found in time.
    pub fn get<L: FnOnce(PendingLookups<K, V>) -> F, F: Future<Output = ()> + Send + 'static>(
        &mut self,
        keys: BTreeSet<K>,
        load: L,
    ) -> impl Future<Output = BTreeMap<K, V>> + use<K, V, L, F> {
        if self.lookups.len() >= CACHED_LOOKUPS_MAX || self.cleared_at.elapsed() >= self.ttl {
            self.lookups.retain(|_, lookup| lookup.value.has_changed().is_ok());
            self.cleared_at = Instant::now();
        }
        let deadline = Instant::now() + LOOKUP_WAIT;
        let mut missing = Vec::new();
        let mut lookups = Vec::new();
        for key in keys {
            let lookup = self.lookups.entry(key.clone()).or_insert_with(|| {
                let (sender, value) = watch::channel(None);
                missing.push((key.clone(), sender));
                Lookup { deadline, value }
            });
            lookups.push((key, lookup.clone()));
        }
        if !missing.is_empty() {
            let permit = timeout_at(deadline, self.permits.clone().acquire_owned());
            let load = load(missing);
            tokio::spawn(async move {
                if let Ok(Ok(_permit)) = permit.await {
                    load.await;
                }
            });
        }
        collect_values(lookups)
    }
}

async fn collect_values<K: Ord, V: Clone>(lookups: Vec<(K, Lookup<V>)>) -> BTreeMap<K, V> {
    let mut values = BTreeMap::new();
    for (key, Lookup { deadline, mut value }) in lookups {
        let _ = timeout_at(deadline, value.changed()).await;
        values.extend(value.borrow().clone().map(|value| (key, value)));
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;

    /// Finds the length of each key, but never finishes the lookup of "eve".
    async fn load(mut missing: PendingLookups<&'static str, usize>) {
        missing.retain(|(key, sender)| *key == "eve" || sender.send(Some(key.len())).is_err());
        if !missing.is_empty() {
            pending::<()>().await;
        }
    }

    #[tokio::test]
    async fn slow_key_has_one_permit_and_one_deadline() {
        let mut cache = LookupCache::new(Duration::ZERO, 2);
        assert_eq!(cache.get(["ann", "eve", "robert"].into(), load).await, [("ann", 3), ("robert", 6)].into());
        let deadline = cache.lookups["eve"].deadline;
        assert_eq!(cache.get(["eve", "joan"].into(), load).await, [("joan", 4)].into());
        assert_eq!(cache.lookups["eve"].deadline, deadline);
        assert!(!cache.lookups.contains_key("ann"), "a finished lookup must expire");
        assert_eq!(cache.permits.available_permits(), 1);
    }

    #[tokio::test]
    async fn value_is_omitted_while_all_permits_are_taken() {
        let mut cache = LookupCache::new(Duration::MAX, 1);
        assert_eq!(cache.get(["ann"].into(), load).await.len(), 1);
        drop(cache.get(["eve"].into(), load));
        assert_eq!(cache.get(["ann", "bob"].into(), load).await, [("ann", 3)].into());
    }
}
