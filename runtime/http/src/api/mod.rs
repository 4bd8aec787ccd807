//! The HTTP API: parses, asks the shard that owns the key, formats. It decides nothing about messages.
//!
//! Envelopes and quirks are those of the reference (http-api 2.1 to 2.4), because business back ends rely on them.

mod answer;
mod bodies;
mod body;
mod edge;
mod guests;
mod json;
mod long;
mod routes;
mod secure;
mod serve;
#[cfg(test)]
mod tests;
mod waiting;

pub(crate) use answer::Failed;
pub use edge::router;
pub use guests::CONNECTIONS_MAX;
pub(crate) use guests::Seat;
pub use routes::{Hooks, serve_node_rpc, watch};
pub use serve::{HEAD_TIMEOUT, serve};
pub use waiting::serve_waiting;

use crate::inspect::Inspector;
use crate::metrics::Metric;
use crate::monitor::Monitor;
use crate::retention::Retention;
use bodies::Bodies;
use long::Answers;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use wukong_api::ids::channel::MANAGER_UID;
use wukong_backup::Views;
use wukong_hooks::plugins::Plugins;
use wukong_hooks::search::Search;
use wukong_net::cluster::{Addresses, Cluster};
use wukong_net::shards::Core;
use wukong_util::access::Pages;
use wukong_util::told::Told;

/// Everything the handlers know.
pub struct Api {
    pub core: Arc<dyn Core>,
    /// When set, every route but the probes wants it in the header `token`.
    pub manager_token: Option<String>,
    pub node_id: u64,
    pub addresses: Addresses,
    pub settings: Settings,
    /// Figures that do not come from the shards.
    pub more_metrics: Box<dyn Fn() -> Vec<Metric> + Send + Sync>,
    /// What `/readyz` says beside that the node serves.
    notices: Notices,
    /// `None`: the node is alone.
    cluster: Option<Arc<Cluster>>,
    /// `None`: search is off.
    search: Option<Arc<Search>>,
    retention: Arc<Retention>,
    started: Instant,
    /// When the processor time was last looked at, and how much it was.
    cpu: Mutex<(Instant, Duration)>,
    counts: Counts,
    hooks: Hooks,
    /// Who came without the right manager token.
    unauthorized: Mutex<Told<IpAddr>>,
    /// Which web pages may use the API while there is no manager token, and by what names it may be called.
    pages: Pages,
    /// `None` where routes are tested without a node.
    plugins: Option<Arc<Plugins>>,
    /// For backups; `None` likewise.
    views: Option<Views>,
    /// The same.
    monitor: Option<Arc<Monitor>>,
    /// The same.
    inspector: Option<Inspector>,
    /// Where the console listens.
    manager_addr: Option<SocketAddr>,
    bodies: Bodies,
    answers: Answers,
}

/// Names and texts for a probe.
pub type Notices = Box<dyn Fn() -> Vec<(&'static str, String)> + Send + Sync>;

/// What the operator chose about routes.
#[derive(Clone, Debug)]
pub struct Settings {
    /// POST /message/sync answers with what waits; false: always with nothing.
    pub command_sync: bool,
    /// The routes below /bench/v1; without it there are none.
    pub bench: Option<BenchApi>,
    /// By which name the manager logs in: shown, and used for nothing here.
    pub manager_uid: String,
    /// The time that a client has to send the head of a request.
    pub head_timeout: Duration,
    /// The time that POST /message/send waits for the outcome.
    pub outcome_timeout: Duration,
}

/// The default of [`Settings::outcome_timeout`] (http-api 4.1).
pub const OUTCOME_TIMEOUT: Duration = Duration::from_secs(5);

impl Default for Settings {
    fn default() -> Self {
        Self {
            command_sync: true,
            bench: None,
            manager_uid: MANAGER_UID.to_owned(),
            head_timeout: HEAD_TIMEOUT,
            outcome_timeout: OUTCOME_TIMEOUT,
        }
    }
}

/// The routes that load generators use.
#[derive(Clone)]
pub struct BenchApi {
    /// What they want in place of the manager token, if anything.
    pub token: Option<String>,
}

impl fmt::Debug for BenchApi {
    /// Without the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BenchApi").finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Counts {
    requests: AtomicU64,
    refused: AtomicU64,
    strangers: AtomicU64,
}

impl Api {
    #[must_use]
    pub fn new(
        core: Arc<dyn Core>,
        manager_token: Option<String>,
        node_id: u64,
        addresses: Addresses,
        more_metrics: Box<dyn Fn() -> Vec<Metric> + Send + Sync>,
    ) -> Self {
        let (counts, pages, bodies) = (Counts::default(), Pages::default(), Bodies::default());
        let (settings, started) = (Settings::default(), Instant::now());
        let cpu = Mutex::new((started, Duration::ZERO));
        Self {
            retention: Retention::new(core.clone(), 0, 0, std::sync::Weak::new(), None),
            core,
            manager_token,
            node_id,
            addresses,
            settings,
            more_metrics,
            notices: Box::new(Vec::new),
            cluster: None,
            search: None,
            started,
            cpu,
            counts,
            hooks: Hooks::default(),
            unauthorized: Mutex::default(),
            pages,
            plugins: None,
            views: None,
            monitor: None,
            inspector: None,
            manager_addr: None,
            bodies,
            answers: Answers::default(),
        }
    }

    #[must_use]
    pub fn with_settings(self, settings: Settings) -> Self {
        Self { settings, ..self }
    }

    #[must_use]
    pub fn with_cluster(self, cluster: Option<Arc<Cluster>>) -> Self {
        Self { cluster, ..self }
    }

    #[must_use]
    pub fn with_search(self, search: Option<Arc<Search>>) -> Self {
        Self { search, ..self }
    }

    #[must_use]
    pub fn with_retention(self, retention: Arc<Retention>) -> Self {
        Self { retention, ..self }
    }

    #[must_use]
    pub fn with_hooks(self, hooks: Hooks) -> Self {
        Self { hooks, ..self }
    }

    #[must_use]
    pub fn with_plugins(self, plugins: Arc<Plugins>) -> Self {
        Self { plugins: Some(plugins), ..self }
    }

    #[must_use]
    pub fn with_views(self, views: Views) -> Self {
        Self { views: Some(views), ..self }
    }

    #[must_use]
    pub fn with_monitor(self, monitor: Monitor) -> Self {
        Self { monitor: Some(Arc::new(monitor)), ..self }
    }

    #[must_use]
    pub fn with_inspector(self, inspector: Inspector) -> Self {
        Self { inspector: Some(inspector), ..self }
    }

    #[must_use]
    pub fn with_manager_addr(self, manager_addr: Option<SocketAddr>) -> Self {
        Self { manager_addr, ..self }
    }

    #[must_use]
    pub fn with_pages(self, pages: Pages) -> Self {
        Self { pages, ..self }
    }

    #[must_use]
    pub fn with_notices(self, notices: Notices) -> Self {
        Self { notices, ..self }
    }
}
