//! The HTTP API: parses, asks the shard that owns the key, formats. It decides nothing about messages.
//!
//! Envelopes and quirks are those of the reference (http-api 2.1 to 2.4), because business back ends rely on them.

mod body_budget;
mod conn_limiter;
mod https;
mod input;
mod json;
mod middleware;
mod response;
mod routes;
mod serve;
mod startup;
mod streaming;
#[cfg(test)]
mod tests;

pub use conn_limiter::CONNECTIONS_MAX;
pub(crate) use conn_limiter::ConnPermit;
pub use middleware::router;
pub(crate) use response::HttpError;
pub use routes::{HookContext, run_monitor, serve_node_rpc};
pub use serve::{HEAD_TIMEOUT, serve};
pub use startup::serve_during_startup;

use crate::inspect::Inspector;
use crate::metrics::Metric;
use crate::monitor::Monitor;
use crate::retention::Retention;
use body_budget::BodyBudget;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use streaming::ResponseBudget;
use wukong_api::ids::channel::MANAGER_UID;
use wukong_backup::BackupSnapshots;
use wukong_hooks::plugins::Plugins;
use wukong_hooks::search::Search;
use wukong_net::cluster::{Addresses, Cluster};
use wukong_net::shards::ShardApi;
use wukong_util::access::CrossOriginPolicy;
use wukong_util::log_limiter::LogLimiter;

/// Everything the handlers know.
pub struct Api {
    pub core: Arc<dyn ShardApi>,
    /// When set, every route but the probes wants it in the header `token`.
    pub manager_token: Option<String>,
    pub node_id: u64,
    pub addresses: Addresses,
    pub settings: Settings,
    /// Figures that do not come from the shards.
    pub extra_metrics: Box<dyn Fn() -> Vec<Metric> + Send + Sync>,
    /// What `/readyz` says beside that the node serves.
    health_warnings: HealthWarningsFn,
    /// `None`: the node is alone.
    cluster: Option<Arc<Cluster>>,
    /// `None`: search is off.
    search: Option<Arc<Search>>,
    retention: Arc<Retention>,
    started_at: Instant,
    /// When the processor time was last looked at, and how much it was.
    last_cpu_sample: Mutex<(Instant, Duration)>,
    counters: HttpCounters,
    hooks: HookContext,
    /// Who came without the right manager token.
    auth_log_limiter: Mutex<LogLimiter<IpAddr>>,
    /// Which web pages may use the API while there is no manager token, and by what names it may be called.
    cross_origin_policy: CrossOriginPolicy,
    /// `None` where routes are tested without a node.
    plugins: Option<Arc<Plugins>>,
    /// For backups; `None` likewise.
    snapshots: Option<BackupSnapshots>,
    /// The same.
    monitor: Option<Arc<Monitor>>,
    /// The same.
    inspector: Option<Inspector>,
    /// Where the console listens.
    manager_addr: Option<SocketAddr>,
    body_budget: BodyBudget,
    response_budget: ResponseBudget,
}

/// Names and texts for a probe.
pub type HealthWarningsFn = Box<dyn Fn() -> Vec<(&'static str, String)> + Send + Sync>;

/// What the operator chose about routes.
#[derive(Clone, Debug)]
pub struct Settings {
    /// POST /message/sync answers with what waits; false: always with nothing.
    pub command_sync: bool,
    /// The routes below /bench/v1; without it there are none.
    pub bench: Option<BenchSettings>,
    /// By which name the manager logs in: shown, and used for nothing here.
    pub manager_uid: String,
    /// The time that a client has to send the head of a request.
    pub head_timeout: Duration,
    /// The time that POST /message/send waits for the outcome.
    pub send_wait_timeout: Duration,
}

/// The default of [`Settings::send_wait_timeout`] (http-api 4.1).
pub const SEND_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

impl Default for Settings {
    fn default() -> Self {
        Self {
            command_sync: true,
            bench: None,
            manager_uid: MANAGER_UID.to_owned(),
            head_timeout: HEAD_TIMEOUT,
            send_wait_timeout: SEND_WAIT_TIMEOUT,
        }
    }
}

/// The routes that load generators use.
#[derive(Clone)]
pub struct BenchSettings {
    /// What they want in place of the manager token, if anything.
    pub token: Option<String>,
}

impl fmt::Debug for BenchSettings {
    /// Without the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BenchSettings").finish_non_exhaustive()
    }
}

#[derive(Default)]
struct HttpCounters {
    requests: AtomicU64,
    refused: AtomicU64,
    cross_origin_refused: AtomicU64,
}

impl Api {
    #[must_use]
    pub fn new(
        core: Arc<dyn ShardApi>,
        manager_token: Option<String>,
        node_id: u64,
        addresses: Addresses,
        extra_metrics: Box<dyn Fn() -> Vec<Metric> + Send + Sync>,
    ) -> Self {
        let (counters, cross_origin_policy, body_budget) =
            (HttpCounters::default(), CrossOriginPolicy::default(), BodyBudget::default());
        let (settings, started_at) = (Settings::default(), Instant::now());
        let last_cpu_sample = Mutex::new((started_at, Duration::ZERO));
        Self {
            retention: Retention::new(core.clone(), 0, 0, std::sync::Weak::new(), None),
            core,
            manager_token,
            node_id,
            addresses,
            settings,
            extra_metrics,
            health_warnings: Box::new(Vec::new),
            cluster: None,
            search: None,
            started_at,
            last_cpu_sample,
            counters,
            hooks: HookContext::default(),
            auth_log_limiter: Mutex::default(),
            cross_origin_policy,
            plugins: None,
            snapshots: None,
            monitor: None,
            inspector: None,
            manager_addr: None,
            body_budget,
            response_budget: ResponseBudget::default(),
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
    pub fn with_hooks(self, hooks: HookContext) -> Self {
        Self { hooks, ..self }
    }

    #[must_use]
    pub fn with_plugins(self, plugins: Arc<Plugins>) -> Self {
        Self { plugins: Some(plugins), ..self }
    }

    #[must_use]
    pub fn with_snapshots(self, snapshots: BackupSnapshots) -> Self {
        Self { snapshots: Some(snapshots), ..self }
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
    pub fn with_cross_origin_policy(self, cross_origin_policy: CrossOriginPolicy) -> Self {
        Self { cross_origin_policy, ..self }
    }

    #[must_use]
    pub fn with_health_warnings(self, health_warnings: HealthWarningsFn) -> Self {
        Self { health_warnings, ..self }
    }
}
