//! Search in messages (docs/search.md): a full-text index that is a receiver like any other, so the core sees to it that nothing is
//! missed. While search is off, nothing of this exists.

mod error;
mod feed;
mod find;
mod index;
pub mod limits;
mod nodes;
mod order;
mod payload;
mod query;
mod terms;
mod upkeep;
mod words;
mod workers;

pub use error::Error;
pub use find::{Hits, Matches};
pub use index::Index;
pub use nodes::SearchRpc;
pub use query::Query;
pub use terms::CONTENT;
pub use upkeep::Owed;
pub use wukong_client::search::{ROUTE, Status};

use crate::hub::usual_name;
use crate::{Hub, Part};
use nodes::Nodes;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::UNIX_EPOCH;
use tokio::sync::{Notify, Semaphore};
use workers::Workers;
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::error::Refusal;
use wukong_api::ids::Receiver;
use wukong_net::cluster::Cluster;
use wukong_net::shards::{Core, Shards};
use wukong_storage::Storage;

/// See the module.
pub struct Search {
    core: Arc<Shards>,
    storage: Weak<Storage>,
    /// `None`: this node is alone.
    nodes: Option<Nodes>,
    index: Arc<Index>,
    writer: Workers,
    readers: Workers,
    queries: Semaphore,
    /// Held for a step of upkeep, and while the index is emptied: no progress of an earlier rebuild may be noted in a new index.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Upkeep has something to do.
    wake: Arc<Notify>,
    damaged: AtomicBool,
    /// Why the last step of upkeep failed.
    trouble: Mutex<String>,
}

impl Search {
    /// Makes the index a receiver. To be called before the shards are made.
    ///
    /// # Errors
    /// There is no thread.
    pub fn start(
        index: Index,
        hub: &Hub,
        core: Arc<Shards>,
        storage: &Arc<Storage>,
        cluster: Option<Arc<Cluster>>,
    ) -> io::Result<Arc<Self>> {
        let search = Arc::new(Self {
            core,
            storage: Arc::downgrade(storage),
            nodes: cluster.map(Nodes::new),
            index: Arc::new(index),
            writer: Workers::start("search-write", 1, limits::WRITES_WAITING)?,
            readers: Workers::start("search-read", limits::QUERY_THREADS, limits::QUERIES)?,
            queries: Semaphore::new(limits::QUERIES),
            turn: Arc::default(),
            wake: Arc::default(),
            damaged: AtomicBool::new(false),
            trouble: Mutex::default(),
        });
        search.receivers().iter().for_each(|(to, name)| hub.serve(*to, name, search.clone()));
        hub.configure(Part::Search, feed::config(&search));
        hub.runtime().spawn(search.clone().keep_up());
        hub.runtime().spawn(search.clone().watch_links());
        Ok(search)
    }

    /// The indexes of all nodes, with their names.
    fn receivers(&self) -> Vec<(Receiver, String)> {
        self.nodes.as_ref().map_or_else(|| vec![(Receiver::SEARCH, usual_name(Receiver::SEARCH))], Nodes::receivers)
    }

    fn is_serving(&self) -> bool {
        self.core.not_ready().is_none()
    }

    /// The reserve of the disk is for messages that were promised.
    fn check_space(&self) -> Result<(), Error> {
        if self.storage.upgrade().is_some_and(|storage| storage.space().0) { Err(Error::LowSpace) } else { Ok(()) }
    }

    /// Uses the index on one of these threads. Damage that shows there is left to upkeep.
    async fn on<T: Send + 'static>(
        &self,
        workers: &Workers,
        job: impl FnOnce(&Index) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let index = self.index.clone();
        let done = workers.run(move || job(&index)).await?;
        if let Err(error @ Error::Damaged(_)) = &done
            && !self.damaged.swap(true, Ordering::Relaxed)
        {
            tracing::warn!("{error}");
            self.wake.notify_one();
        }
        done
    }

    /// The call is under way before anybody waits for it.
    fn ask(&self, request: ApiRequest) -> impl Future<Output = Result<ApiAnswer, Error>> + use<> {
        let waiting = self.core.call(request);
        async {
            match tokio::time::timeout(wukong_api::limits::CALL, waiting.map_err(Error::Core)?).await {
                Ok(Ok(ApiAnswer::Refused(refusal))) => Err(Error::Core(refusal)),
                Ok(Ok(answer)) => Ok(answer),
                Ok(Err(_)) => Err(Error::Core(Refusal::Busy)),
                Err(_) => Err(Error::Core(Refusal::Timeout)),
            }
        }
    }

    async fn ask_all(&self, requests: Vec<ApiRequest>) -> Result<Vec<ApiAnswer>, Error> {
        let mut answers = Vec::new();
        for some in requests.chunks(limits::ASKED_AT_ONCE) {
            let under_way: Vec<_> = some.iter().map(|request| self.ask(request.clone())).collect();
            for answer in under_way {
                answers.push(answer.await?);
            }
        }
        Ok(answers)
    }
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}
