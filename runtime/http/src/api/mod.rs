//! The HTTP API. A typical handler parses the request, passes it to the shard that is responsible for the user or
//! channel, and formats the response. Messaging logic belongs in the core, not in this module.
//!
//! Response envelopes and edge cases match upstream WuKongIM (http-api 2.1 to 2.4), because application backends rely
//! on them.

mod audit;
mod body_budget;
mod call;
pub mod client;
mod conn_limiter;
mod error_codes;
mod https;
mod input;
mod metrics;
mod middleware;
mod openapi;
mod response;
mod route;
mod routes;
mod serve;
mod startup;
mod streaming;
#[cfg(test)]
mod tests;
pub(crate) mod user_auth;

pub use audit::LOG_TARGET as AUDIT_LOG_TARGET;
pub use conn_limiter::CONNECTIONS_MAX;
pub(crate) use conn_limiter::ConnPermit;
pub use metrics::run_monitor;
pub(crate) use middleware::{ConsoleCaller, METRICS_PATH};
pub use middleware::{HttpService, router};
pub(crate) use response::{HttpError, Status};
pub(crate) use route::ConsoleRoutes;
pub use routes::{HookContext, openapi_document, serve_node_rpc, visit_formats};
pub use serve::{HEAD_TIMEOUT, serve};
pub use startup::serve_during_startup;

use crate::auth::{Authenticator, Caller, SecretHash, Token};
use axum::http::{Extensions, HeaderMap};
use body_budget::BodyBudget;
use bytes::Bytes;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use streaming::ResponseBudget;
use wukong_api::ids::channel::MANAGER_UID;
use wukong_backup::BackupSnapshots;
use wukong_hooks::notifications::Notifier;
use wukong_hooks::plugins::Plugins;
use wukong_net::cluster::{Addresses, Cluster, SettingsStatus};
use wukong_net::shards::ShardApi;
use wukong_search::Search;
use wukong_services::files::Files;
use wukong_services::inspect::Inspector;
use wukong_services::metrics::Metric;
use wukong_services::monitor::Monitor;
use wukong_services::retention::{Retention, StoredData};
use wukong_types::restore::RestoreHistory;
use wukong_util::access::{CrossOriginPolicy, TrustedProxies};

/// The state shared by all HTTP handlers.
pub struct Api {
    /// The interface to this node's shards.
    pub core: Arc<dyn ShardApi>,
    /// Checks the tokens of requests. If it has no manager token, requests need no token.
    pub(crate) auth: Authenticator,
    user_auth: user_auth::UserAuth,
    /// The id of this node.
    pub node_id: u64,
    /// The addresses at which chat clients connect to this node, as returned by `/route`.
    pub addresses: Addresses,
    /// The configurable behavior of the routes.
    pub settings: Settings,
    /// Returns additional metrics that do not come from the shards.
    pub extra_metrics: Box<dyn Fn() -> Vec<Metric> + Send + Sync>,
    /// Returns the warnings that `/readyz` includes when the node is ready.
    pub health_warnings: HealthWarningsFn,
    /// `None` if the node is standalone.
    pub cluster: Option<Arc<Cluster>>,
    /// `None` if search is disabled.
    pub search: Option<Arc<Search>>,
    /// The service behind the retention, delete and erase routes.
    pub retention: Arc<Retention>,
    started_at: Instant,
    /// The time of the last CPU sample for `/varz`, and the CPU time that the process had used by then.
    last_cpu_sample: Mutex<(Instant, Duration)>,
    counters: HttpCounters,
    /// The context for the `/hooks` routes.
    pub hooks: HookContext,
    /// The origins and host names that are allowed if no manager token is configured.
    pub cross_origin_policy: CrossOriginPolicy,
    /// The plugin manager. `None` in tests that run without a node.
    pub plugins: Option<Arc<Plugins>>,
    /// `None` if push notifications are disabled.
    pub notifier: Option<Arc<Notifier>>,
    /// The storage snapshots for backups. `None` in tests that run without a node.
    pub snapshots: Option<BackupSnapshots>,
    /// The source of statistics, timelines and traces. `None` in tests that run without a node.
    pub monitor: Option<Arc<Monitor>>,
    /// Serves the inspection routes. `None` in tests that run without a node.
    pub inspector: Option<Inspector>,
    /// `None` if attachments are disabled.
    pub files: Option<Arc<Files>>,
    /// The listen address of the console, or `None` if the console is not running.
    pub manager_addr: Option<SocketAddr>,
    /// The times for which users may change their messages. They do not apply to the backend.
    change_windows: client::ChangeWindows,
    /// The reactions that users may set. Only the client API checks them.
    allowed_reactions: Vec<String>,
    /// The optional features that the caller may use. The backend has all of them.
    client_features: Vec<client::ClientFeature>,
    /// Limits the concurrent searches of the directory to [`DIRECTORY_SEARCHES_MAX`].
    directory_searches: tokio::sync::Semaphore,
    /// Whether the caller may delete an account. The backend always may.
    allows_account_deletion: bool,
    body_budget: BodyBudget,
    response_budget: ResponseBudget,
    /// The OpenAPI document as JSON text. It is built on the first request for it.
    openapi: OnceLock<Bytes>,
}

/// A callback that returns the current health warnings as `(name, message)` pairs. Each pair becomes a field of the
/// `/readyz` response.
pub type HealthWarningsFn = Box<dyn Fn() -> Vec<(&'static str, String)> + Send + Sync>;

/// The configurable behavior of the HTTP API.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Whether `POST /message/sync` returns unacknowledged commands (messages for the client application). If `false`,
    /// the route always returns an empty list.
    pub command_sync: bool,
    /// Whether every message sync and conversation sync behaves as if its request had `"peer_channel_id": true`.
    pub peer_channel_id: bool,
    /// The value of the setting `access.strict`.
    pub strict_access: bool,
    /// The value of the setting `directory.on`.
    pub directory: bool,
    /// The settings of the `/bench/v1` routes. `None` disables these routes.
    pub bench: Option<BenchSettings>,
    /// A second token that is accepted in place of the manager token. `None` if it is not configured.
    pub accepted_manager_token: Option<SecretHash>,
    /// The settings revision and the transitional settings, which `/readyz` and `/cluster/status` report.
    pub status: SettingsStatus,
    /// The token that allows only `/metrics`. `None` if it is not configured.
    pub metrics_token: Option<SecretHash>,
    /// The name of the console account whose password is the manager token. The HTTP API uses it only to report it in
    /// `/varz`.
    pub manager_uid: String,
    /// The maximum time for a client to send the request head (the request line and headers).
    pub head_timeout: Duration,
    /// The maximum time that `POST /message/send` waits for the outcome of a message.
    pub send_wait_timeout: Duration,
    /// Identifies the data directories of this node or cluster. It is the same on all nodes, and differs after a
    /// directory was recreated or restored. `wukongim import` uses it to recognize the server of its previous pass.
    pub data_id: String,
    /// The restore epoch and the skipped seqs, which `GET /restore` reports.
    pub restore_history: RestoreHistory,
    /// The git commit from which the server was built, which `/varz` reports.
    pub commit: &'static str,
}

/// Maximum number of concurrent searches of the directory. Each has a subcall in every slot, and a shard limits those.
const DIRECTORY_SEARCHES_MAX: usize = 4;

/// The default value of [`Settings::send_wait_timeout`] (http-api 4.1).
pub const SEND_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

impl Default for Settings {
    fn default() -> Self {
        Self {
            command_sync: true,
            peer_channel_id: false,
            strict_access: false,
            directory: false,
            bench: None,
            accepted_manager_token: None,
            status: SettingsStatus::default(),
            metrics_token: None,
            manager_uid: MANAGER_UID.to_owned(),
            head_timeout: HEAD_TIMEOUT,
            send_wait_timeout: SEND_WAIT_TIMEOUT,
            data_id: String::new(),
            restore_history: RestoreHistory::default(),
            commit: "unknown",
        }
    }
}

impl Settings {
    /// Returns the authenticator for `manager_token` and the tokens in these settings.
    #[must_use]
    pub fn authenticator(&self, manager_token: Option<&str>, proxies: TrustedProxies) -> Authenticator {
        let bench_token = self.bench.as_ref().and_then(|bench| bench.token.as_ref()).filter(|token| !token.is_empty());
        let tokens = [
            (Token::Manager, manager_token.map(SecretHash::new)),
            (Token::Manager, self.accepted_manager_token),
            (Token::Metrics, self.metrics_token),
            (Token::Bench, bench_token.map(SecretHash::new)),
        ];
        Authenticator::new(&tokens, proxies)
    }
}

/// The settings of the `/bench/v1` routes, which load generators use (http-api 18.4).
#[derive(Clone)]
pub struct BenchSettings {
    /// The bearer token that these routes require instead of the manager token. If `None`, they are authenticated like
    /// other routes.
    pub token: Option<String>,
}

impl fmt::Debug for BenchSettings {
    /// Omits the token, which is a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BenchSettings").finish_non_exhaustive()
    }
}

/// The counters of all requests, of responses that were not 2xx, and of rejected cross-origin requests.
#[derive(Default)]
struct HttpCounters {
    requests: AtomicU64,
    refused: AtomicU64,
    cross_origin_refused: AtomicU64,
    client: client::ClientCounters,
}

impl Api {
    /// Creates the API state for a standalone node, with default settings. Set the public fields to add optional
    /// components, such as the cluster or search.
    #[must_use]
    pub fn new(
        core: Arc<dyn ShardApi>,
        auth: Authenticator,
        node_id: u64,
        addresses: Addresses,
        extra_metrics: Box<dyn Fn() -> Vec<Metric> + Send + Sync>,
    ) -> Self {
        let counters = HttpCounters::default();
        let cross_origin_policy = CrossOriginPolicy::default();
        let body_budget = BodyBudget::default();
        let settings = Settings::default();
        let started_at = Instant::now();
        let last_cpu_sample = Mutex::new((started_at, Duration::ZERO));
        Self {
            retention: Retention::new(core.clone(), 0, 0, StoredData::default()),
            core,
            auth,
            user_auth: user_auth::UserAuth::default(),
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
            cross_origin_policy,
            plugins: None,
            notifier: None,
            snapshots: None,
            monitor: None,
            inspector: None,
            files: None,
            manager_addr: None,
            change_windows: client::ChangeWindows::default(),
            allowed_reactions: Vec::new(),
            client_features: client::ClientFeature::ALL.into(),
            directory_searches: tokio::sync::Semaphore::new(DIRECTORY_SEARCHES_MAX),
            allows_account_deletion: true,
            body_budget,
            response_budget: ResponseBudget::default(),
            openapi: OnceLock::new(),
        }
    }

    /// Returns the caller of a request, for authentication.
    pub(crate) fn caller<'a>(&self, extensions: &'a Extensions, headers: &HeaderMap) -> Caller<'a> {
        let permit = extensions.get::<Arc<ConnPermit>>();
        Caller {
            source: self.auth.source(permit.map(|permit| permit.peer), headers),
            manager_client: permit.map(|permit| &permit.manager_client),
        }
    }

    /// Replaces the default settings.
    #[must_use]
    pub fn with_settings(self, settings: Settings) -> Self {
        Self { settings, ..self }
    }
}
