//! The metrics and the health of a node or a cluster (docs/operations/monitoring.md).

use crate::input::Positive;
use crate::operation::operations;
use crate::response::{OtherResponse, Untyped};
use serde::{Deserialize, Serialize};

operations! {
    /// Returns this node's metrics in the Prometheus text format.
    GetMetrics: Any "/metrics" (()) -> Untyped {
        access: BackendOnly,
        other_responses: &[OtherResponse { media_type: Some("text/plain"), ..OtherResponse::json::<String>(200) }],
    }

    /// Returns a health summary, and the rates, latencies and rejections of the last 30 seconds.
    GetStats: Get "/stats" (StatsQuery) -> StatsResponse {
        access: BackendOnly,
    }

    /// Returns the metrics of `/stats` as time series for up to one day.
    GetStatsHistory: Get "/stats/history" (HistoryQuery) -> HistoryResponse {
        access: BackendOnly,
        example: "seconds=600&points=60",
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct StatsQuery {
    /// Report only this node. Default: the whole cluster.
    pub node_id: u64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct HistoryQuery {
    /// Report only this node. Default: the whole cluster.
    pub node_id: u64,
    /// The length of the period to return, in seconds. Default: 3600.
    #[schema(value_type = Option<u64>, minimum = 1)]
    pub seconds: Positive,
    /// The maximum number of samples. Default: 360, maximum: 1440.
    #[schema(value_type = Option<u64>, minimum = 1)]
    pub points: Positive,
}

/// The health and recent activity of a cluster or of one node.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct StatsResponse {
    /// The time of the response in Unix milliseconds.
    pub at_ms: u64,
    /// The length of the period that `metrics` and `refusals` cover, in seconds.
    pub window_seconds: u64,
    pub health: Health,
    pub metrics: StatsSummary,
    /// The messages that were rejected in the period, the most frequent reason first.
    pub refusals: Vec<RefusalCount>,
    /// The messages that were rejected since each node started, the most frequent reason first.
    pub refusals_since_start: Vec<RefusalCount>,
    /// The recent activity of each node that responded.
    pub nodes: Vec<NodeStats>,
}

/// The recent activity of one node.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeStats {
    /// The ID of the node.
    pub node_id: u64,
    pub metrics: StatsSummary,
}

/// The activity of a cluster or of one node as time series.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct HistoryResponse {
    /// The length of each step in seconds.
    pub step_seconds: u64,
    /// The start of each step in Unix seconds.
    pub at: Vec<u64>,
    pub series: StatsSeries,
    /// The messages that were rejected in the whole range, the most frequent reason first.
    pub refusals: Vec<RefusalCount>,
    /// The IDs of the nodes that did not respond.
    pub unreachable: Vec<u64>,
}

/// The number of messages that were rejected for one reason.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RefusalCount {
    /// The reason code.
    pub code: u8,
    /// The name of the reason code, or its number if the code has no name.
    pub reason: String,
    /// The number of rejected messages.
    pub count: u64,
}

/// Declares [`StatsSummary`], and [`StatsSeries`] with one list for each of its fields.
macro_rules! summary_fields {
    ($(#[doc = $doc:tt] $name:ident: $type:ident,)*) => {
        /// Rates, percentiles and gauges, summed over the nodes. A value is `null` if a node did not measure it.
        #[derive(Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
        pub struct StatsSummary { $(#[doc = $doc] pub $name: Option<$type>,)* }

        /// One value per time step for each rate, percentile and gauge. A value is `null` if it was not measured.
        #[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
        pub struct StatsSeries { $(#[doc = $doc] pub $name: Vec<Option<$type>>,)* }

        impl StatsSeries {
            /// Appends the values of the next time step.
            pub fn push(&mut self, summary: &StatsSummary) { $(self.$name.push(summary.$name);)* }
        }
    };
}

summary_fields! {
    /// SEND frames received per second.
    sends_per_second: f64,
    /// Messages appended to channel logs per second.
    stored_per_second: f64,
    /// RECV frames sent per second.
    recvs_per_second: f64,
    /// Messages rejected per second.
    refused_per_second: f64,
    /// CPU usage in percent of one CPU.
    cpu_percent: f64,
    /// The median latency from a SEND to its SENDACK, in milliseconds.
    sendack_p50_ms: f64,
    /// The 99th percentile of the latency from a SEND to its SENDACK, in milliseconds.
    sendack_p99_ms: f64,
    /// The median latency from a SEND to a RECV, in milliseconds.
    recv_p50_ms: f64,
    /// The 99th percentile of the latency from a SEND to a RECV, in milliseconds.
    recv_p99_ms: f64,
    /// Client connections.
    connections: u64,
    /// Users with at least one connection.
    users_online: u64,
    /// Events that are pending for hook receivers, such as webhooks.
    hooks_waiting: u64,
    /// Resident memory in bytes.
    memory_bytes: u64,
    /// Disk space used by the data directories, in bytes.
    disk_used_bytes: u64,
    /// Free disk space in bytes, on the node that has the least.
    disk_free_bytes: u64,
    /// The number of nodes that the values cover.
    nodes: u64,
}

/// The overall health of a node or cluster. Its code and message are those of the most severe problem.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Health {
    pub state: HealthState,
    pub code: HealthCode,
    /// The most severe problem and its remedy, in English.
    pub message: String,
    /// All problems, the most severe first.
    pub problems: Vec<HealthProblem>,
}

/// Whether a node or cluster accepts messages: `ok` without problems, `degraded` if a majority of the nodes or of
/// every slot's replicas accepts messages, and `down` otherwise.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum HealthState {
    Ok,
    Degraded,
    Down,
}

/// A health problem on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct HealthProblem {
    pub code: HealthCode,
    /// The node that has the problem.
    pub node_id: u64,
    /// The number in the message, or 0 if the message has none. Its meaning depends on `code`.
    pub count: u64,
    /// The problem and its remedy, in English.
    pub message: String,
}

/// The kind of a health problem. Variants are ordered from most to least severe.
///
/// Some kinds come with a number, called "the count" below.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum HealthCode {
    /// The node is starting, is shutting down, has withdrawn, or is isolated from the cluster.
    NotServing,
    /// Free disk space is below `storage.reserve`, so the node rejects messages.
    DiskFull,
    /// The node did not respond to a query from the node that handles the `/stats` request.
    NodeUnreachable,
    /// The node has detected a violated Raft invariant since it started. The count is the number of these alarms.
    RaftAlarm,
    /// The node cannot do its work because of its disk, a link or a shard, or is recovering from that.
    Impaired,
    /// Some slots have no leader. The count is the number of these slots.
    SlotsLeaderless,
    /// A shard did not report its metrics within one second.
    ShardStuck,
    /// The node has detected data corruption since it started.
    DataCorrupt,
    /// RocksDB has stopped writes because the disk cannot keep up.
    WritesStalled,
    /// Messages recently failed with `SystemError`. The count is the number of these messages.
    SendsFailing,
    /// The node has no usable key from `loginJwt.jwksUrl`, so logins fail.
    JwksKeysMissing,
    /// Some slots that the node leads have a replica that is not in sync. The count is the number of these slots.
    UnderReplicated,
    /// The node's clock differs from those of other nodes. The count is the difference in seconds.
    ClockSkew,
    /// The clock has jumped forward, and no operator has confirmed it. The count is the size of the jump in seconds.
    ClockJumped,
    /// The circuit breaker of an interceptor (a hook that checks messages before they are accepted) is open. The count
    /// is the number of such interceptors.
    InterceptorFailing,
    /// The last call to a hook receiver, such as a webhook, failed. The count is the number of events pending for all
    /// receivers.
    HookFailing,
    /// The last request to `loginJwt.jwksUrl` failed. The count is the time in minutes until the cached keys expire.
    JwksFailing,
    /// Free disk space is below twice `storage.reserve`. The count is the free space in MiB.
    DiskLow,
    /// The recent P99 SENDACK latency is above one second. The count is that latency in milliseconds.
    Slow,
    /// The node is joining or leaving the cluster, and therefore accepts no clients.
    JoiningOrLeaving,
    /// There is no problem.
    Ok,
}
