//! Built-in full-text search of messages (docs/guide/search.md).
//!
//! The index is an ordinary hook receiver, like a webhook, so the shards retry each message until the index has
//! accepted it. If search is disabled, this crate creates no threads or files.

mod backlog;
mod blocks;
mod cluster;
mod deletions;
mod entry;
mod error;
mod feed;
mod find;
mod formats;
mod index;
pub mod limits;
mod logs;
mod maintenance;
mod payload;
mod postings;
mod query;
mod scan;
#[cfg(test)]
mod tests;
mod text;
mod workers;

pub use backlog::Backlog;
pub use cluster::SearchRpc;
pub use deletions::PurgeProgress;
pub use entry::CONTENT_FIELD;
pub use error::Error;
pub use find::{Hits, Matches};
pub use formats::visit_formats;
pub use index::Index;
pub use query::Query;
pub use wukong_types::messages::search::{ROUTE, Status};

use cluster::ClusterIndexes;
use rusqlite::Connection;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::{Notify, Semaphore};
use workers::{UserLocks, WorkerPool};
use wukong_api::api::RequestSpec;
use wukong_api::config::limits::HOOK_BACKOFF_MAX;
use wukong_api::ids::{ChannelKey, Receiver};
use wukong_hooks::{ConfigSource, Hub, default_name};
use wukong_net::cluster::Cluster;
use wukong_net::concurrent;
use wukong_net::shards::{ShardApi, Shards};
use wukong_storage::Storage;

/// The search service of a node. It adds messages to the local index, maintains that index and executes queries.
pub struct Search {
    core: Arc<Shards>,
    storage: Weak<Storage>,
    /// The indexes of all nodes, or `None` on a standalone node.
    cluster_indexes: Option<ClusterIndexes>,
    index: Arc<Index>,
    writer: WorkerPool,
    readers: WorkerPool,
    query_permits: Semaphore,
    user_locks: UserLocks,
    /// Held during a maintenance step and while the index is cleared, so that the progress of a previous rebuild is
    /// never written to a new index.
    maintenance_lock: Arc<tokio::sync::Mutex<()>>,
    /// Wakes the maintenance task before its delay has expired.
    maintenance_wakeup: Arc<Notify>,
    /// Set when an index operation detects corruption. The maintenance task then clears the index and resets the flag.
    corrupt: AtomicBool,
    /// Set while another node of the cluster runs without search. A rebuild waits until the flag is cleared.
    is_rebuild_paused: AtomicBool,
    /// The error of the last maintenance step, or empty if it succeeded.
    maintenance_error: Mutex<String>,
    /// The channels in which a query has found deleted messages. The maintenance task removes these messages.
    scheduled_removals: Mutex<BTreeSet<ChannelKey>>,
}

impl Search {
    /// Starts the worker threads and background tasks, and registers the index of each node with `hub` as a hook
    /// receiver. Call this before the shards are created.
    ///
    /// # Errors
    /// Returns an error if a worker thread cannot be spawned.
    pub fn start(
        index: Index,
        hub: &Arc<Hub>,
        core: Arc<Shards>,
        storage: &Arc<Storage>,
        cluster: Option<Arc<Cluster>>,
    ) -> io::Result<Arc<Self>> {
        let search = Arc::new(Self {
            core,
            storage: Arc::downgrade(storage),
            cluster_indexes: cluster.map(ClusterIndexes::new),
            index: Arc::new(index),
            writer: WorkerPool::start("search-write", 1, limits::WRITE_QUEUE_MAX)?,
            readers: WorkerPool::start("search-read", limits::QUERY_THREADS, limits::CONCURRENT_QUERIES_MAX)?,
            query_permits: Semaphore::new(limits::CONCURRENT_QUERIES_MAX),
            user_locks: UserLocks::default(),
            maintenance_lock: Arc::default(),
            maintenance_wakeup: Arc::default(),
            corrupt: AtomicBool::new(false),
            is_rebuild_paused: AtomicBool::new(false),
            maintenance_error: Mutex::default(),
            scheduled_removals: Mutex::default(),
        });
        if let Some(indexes) = &search.cluster_indexes {
            if indexes.is_joining() {
                search.index.limit_replay_to_local_index();
            }
            search.configure_indexes(indexes, hub);
        } else {
            hub.register(Receiver::SEARCH, &default_name(Receiver::SEARCH), search.clone());
            hub.configure(ConfigSource::Search, feed::hook_config([Receiver::SEARCH], HOOK_BACKOFF_MAX));
        }
        hub.runtime().spawn(search.clone().follow_topology(hub.clone()));
        hub.runtime().spawn(search.clone().run_maintenance());
        hub.runtime().spawn(search.clone().watch_links());
        Ok(search)
    }

    /// Returns the receiver id of the local index.
    fn local_receiver(&self) -> Receiver {
        self.cluster_indexes.as_ref().map_or(Receiver::SEARCH, ClusterIndexes::local_receiver)
    }

    fn is_serving(&self) -> bool {
        self.core.not_ready_reason().is_none()
    }

    /// Returns an error if free disk space is below `storage.reserve`. The index must not use that reserve, because it
    /// is kept for messages that the server has already accepted.
    fn check_space(&self) -> Result<(), Error> {
        if self.storage.upgrade().is_some_and(|storage| storage.space_status().0) {
            Err(Error::LowSpace)
        } else {
            Ok(())
        }
    }

    /// Runs `job` with the index on a thread of `workers`. If the job detects corruption, wakes the maintenance task to
    /// rebuild the index.
    async fn run_on<T: Send + 'static>(
        &self,
        workers: &WorkerPool,
        job: impl FnOnce(&Index) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let index = self.index.clone();
        let result = workers.run(move || job(&index)).await?;
        if let Err(error @ Error::Corrupt(_)) = &result
            && !self.corrupt.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(%error, "search index corruption detected");
            self.maintenance_wakeup.notify_one();
        }
        result
    }

    /// Runs `read` for a maintenance operation. It uses the writer thread, so that it does not compete with queries.
    async fn read_index<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        self.run_on(&self.writer, |index| index.read(|db| Ok(read(db)?))).await
    }

    /// Sends a request to the shards and returns a future for the response. The request is sent immediately, before the
    /// future is polled, so several requests can be in flight while the caller awaits them one by one.
    fn call_core<R: RequestSpec>(&self, request: R) -> impl Future<Output = Result<R::Response, Error>> + use<R> {
        let response = <dyn ShardApi>::request(&*self.core, request, wukong_api::limits::CALL_TIMEOUT);
        async { response.await.map_err(Error::Core) }
    }

    /// Sends requests to the shards with bounded concurrency, and returns the responses in request order.
    async fn call_core_batch<R: RequestSpec>(&self, requests: Vec<R>) -> Result<Vec<R::Response>, Error> {
        concurrent::try_map(requests, limits::CONCURRENT_CORE_CALLS_MAX, |request| self.call_core(request)).await
    }
}
