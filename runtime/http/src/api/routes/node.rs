//! Routes that report a node's statistics and client connections (http-api 11), and that close connections (http-api
//! 9).

use super::cluster::{remote_node, slot_leaders};
use super::rpc::ApiRpc;
use super::stats::{collect_metrics, collect_shard_metrics};
use super::{Api, Fields, HandlerResult, HttpError, Params, RouteTable, call_expect_done, response};
use crate::metrics::MetricName;
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use std::cmp::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use wukong_api::api::ApiRequest;
use wukong_api::ids::{ConnId, ConnRef, ShardAddr, slot_of};
use wukong_api::limits::CALL_TIMEOUT;
use wukong_net::inbox::ConnInfo;
use wukong_net::reactor::node_rank_of_conn;
use wukong_net::shards::{SHARD_BITS, connection_id};
use wukong_util::limits::SLOTS;
use wukong_util::time_format::{format_duration, rfc3339};

/// The default number of connections in a response.
const ROWS_DEFAULT: usize = 20;
/// The maximum of `offset + limit` in a request for connections.
const ROWS_MAX: usize = 100_000;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .get("/connz", connz)
        .get("/varz", varz)
        .get("/varz/setting", settings)
        .post("/conn/kick", kick)
        .post("/conn/remove", remove)
}

/// The counters and gauges of this node, summed over its shards.
pub(super) struct ShardTotals(Map<String, Value>);

impl ShardTotals {
    pub(super) async fn collect(api: &Api) -> Self {
        let mut sums = Map::new();
        for (_, shard_metrics) in collect_shard_metrics(api).await.0 {
            let values = shard_metrics
                .state_machine
                .counters
                .iter()
                .chain(&shard_metrics.state_machine.gauges)
                .copied()
                .chain(shard_metrics.reactor.iter());
            for (name, value) in values {
                let sum = sums.get(name).and_then(Value::as_u64).unwrap_or(0);
                sums.insert(name.to_owned(), json!(sum + value));
            }
        }
        Self(sums)
    }

    pub(super) fn get(&self, name: &str) -> u64 {
        self.0.get(name).and_then(Value::as_u64).unwrap_or(0)
    }

    pub(super) fn into_value(self) -> Value {
        Value::Object(self.0)
    }
}

/// Extracts the value by which connections are sorted.
type SortKey = fn(&ConnRow) -> u128;

/// A client connection and the index of the shard that owns it.
struct ConnRow {
    shard: usize,
    info: ConnInfo,
}

impl ConnRow {
    fn conn_ref(&self) -> ConnRef {
        ConnRef { shard: ShardAddr(self.shard as u64), id: self.info.id }
    }

    fn id(&self) -> u64 {
        connection_id(self.conn_ref())
    }
}

/// The values of the `sort` parameter, each with its sort key. A caller can append `Desc` to a value to reverse the
/// order. An unknown value sorts by id.
const SORT_KEYS: [(&str, SortKey); 13] = [
    ("id", |r| r.id().into()),
    ("inMsg", |r| r.info.stats.traffic.in_msgs.into()),
    ("outMsg", |r| r.info.stats.traffic.out_msgs.into()),
    ("inMsgBytes", |r| r.info.stats.traffic.in_msg_bytes.into()),
    ("outMsgBytes", |r| r.info.stats.traffic.out_msg_bytes.into()),
    ("inPacket", |r| r.info.stats.traffic.in_packets.into()),
    ("outPacket", |r| r.info.stats.traffic.out_packets.into()),
    ("inPacketBytes", |r| r.info.stats.traffic.in_packet_bytes.into()),
    ("outPacketBytes", |r| r.info.stats.traffic.out_packet_bytes.into()),
    ("pendingBytes", |r| r.info.stats.pending_bytes as u128),
    ("uptime", |r| r.info.uptime.as_nanos()),
    ("idle", |r| r.info.idle.as_nanos()),
    ("protoVersion", |r| r.info.stats.version.into()),
];

fn comparator(sort: &str) -> impl Fn(&ConnRow, &ConnRow) -> Ordering {
    let (name, descending) = match sort.strip_suffix("Desc") {
        Some(name) => (name, true),
        None => (sort, false),
    };
    let key = SORT_KEYS.iter().find(|(key_name, _)| *key_name == name).map_or(SORT_KEYS[0].1, |(_, key)| *key);
    move |a: &ConnRow, b: &ConnRow| {
        let ordering = key(a).cmp(&key(b)).then(a.id().cmp(&b.id()));
        if descending { ordering.reverse() } else { ordering }
    }
}

/// Selects this node's connections whose uid satisfies `matches_uid`, sorts them by `sort`, and returns the first
/// `limit` of them.
///
/// Connections are fetched in pages, so that the query does not delay a shard's message processing. Fails if a shard
/// does not respond in time, because an incomplete list would look complete.
async fn collect_rows(
    api: &Api,
    matches_uid: impl Fn(&str) -> bool,
    sort: &str,
    limit: usize,
) -> Result<Vec<ConnRow>, HttpError> {
    let compare = comparator(sort);
    let mut rows: Vec<ConnRow> = Vec::new();
    for shard in 0.. {
        let mut next_offset = Some(0);
        while let Some(offset) = next_offset {
            // `None` means that there is no such shard, so all shards have been read.
            let Some(page) = api.core.request_connections(shard, offset) else {
                rows.sort_unstable_by(&compare);
                rows.truncate(limit);
                return Ok(rows);
            };
            let Ok(Ok(page)) = tokio::time::timeout(CALL_TIMEOUT, page).await else {
                return Err(HttpError::new(format!("shard {shard} did not list its connections; try again")));
            };
            rows.extend(
                page.rows.into_iter().filter(|info| matches_uid(&info.stats.uid)).map(|info| ConnRow { shard, info }),
            );
            // Limit memory usage by keeping only the first `limit` rows in sort order. Waiting until there are twice as
            // many avoids sorting after every page.
            if rows.len() > 2 * limit {
                rows.sort_unstable_by(&compare);
                rows.truncate(limit);
            }
            next_offset = page.next;
        }
    }
    Ok(rows)
}

fn device_name(flag: u8) -> String {
    match flag {
        0 => "APP".to_owned(),
        1 => "WEB".to_owned(),
        2 => "PC".to_owned(),
        99 => "SYSTEM".to_owned(),
        other => format!("device {other}"),
    }
}

fn now_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// Converts a connection to JSON (http-api 11.3). `leaders` holds the id of each slot's leader node.
fn conn_json(row: &ConnRow, node_id: u64, leaders: &[u64], now_ms: u64) -> Value {
    let ConnInfo { peer, uptime, idle, stats, .. } = &row.info;
    let traffic = stats.traffic;
    let idle_ms = u64::try_from(idle.as_millis()).unwrap_or(u64::MAX);
    json!({
        "id": row.id(),
        "id_str": row.id().to_string(),
        "uid": stats.uid.as_str(),
        "ip": peer.ip().to_string(),
        "port": peer.port(),
        "last_activity": rfc3339(now_ms.saturating_sub(idle_ms)),
        "uptime": format_duration(*uptime),
        "idle": format_duration(*idle),
        "pending_bytes": stats.pending_bytes,
        "in_msgs": traffic.in_msgs,
        "out_msgs": traffic.out_msgs,
        "in_msg_bytes": traffic.in_msg_bytes,
        "out_msg_bytes": traffic.out_msg_bytes,
        "in_packets": traffic.in_packets,
        "out_packets": traffic.out_packets,
        "in_packet_bytes": traffic.in_packet_bytes,
        "out_packet_bytes": traffic.out_packet_bytes,
        "device": device_name(stats.device_flag),
        "device_id": stats.device_id.as_str(),
        "version": stats.version,
        "proxy_type_format": "",
        "leader_id": leaders.get(usize::from(slot_of(stats.uid.as_str(), SLOTS).0)).unwrap_or(&0),
        "node_id": node_id,
    })
}

/// The response body of `/connz`.
#[derive(Serialize)]
pub(super) struct ConnzResponse {
    connections: Vec<Box<RawValue>>,
    now: String,
    total: u64,
    offset: usize,
    limit: usize,
}

/// Handles `GET /connz`: lists the client connections of the node `node_id` (by default, this node).
pub async fn connz(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = Params::from_uri(&uri);
    let Some((cluster, node)) = remote_node(&api, params.number("node_id"))? else {
        return Ok(response::raw(&local_connz(&api, &params).await?));
    };
    let request = ApiRpc::Connz(uri.query().unwrap_or_default().to_owned());
    Ok(response::raw(&cluster.call::<Box<RawValue>>(node, &request).await?))
}

/// Builds the `/connz` response for this node.
pub(super) async fn local_connz(api: &Api, params: &Params) -> Result<ConnzResponse, HttpError> {
    let offset = params.number::<usize>("offset");
    let limit = match params.number::<usize>("limit") {
        0 => ROWS_DEFAULT,
        n => n,
    };
    let row_count = offset.saturating_add(limit);
    if row_count > ROWS_MAX {
        return Err(HttpError::new(format!("offset + limit must be at most {ROWS_MAX}; filter by uid instead")));
    }
    let total = ShardTotals::collect(api).await.get("sockets");
    let now = now_ms();
    let (uid, exact) = (params.text("uid"), params.text("exact") == "1");
    let rows = collect_rows(
        api,
        |conn_uid| if exact { conn_uid == uid } else { conn_uid.contains(uid) },
        params.text("sort"),
        row_count,
    )
    .await?;
    let leaders = slot_leaders(api).await.unwrap_or_default();
    let rows_json =
        rows.iter().skip(offset).map(|row| response::to_raw_json(&conn_json(row, api.node_id, &leaders, now)));
    let connections = rows_json.collect::<Result<_, _>>()?;
    Ok(ConnzResponse { connections, now: rfc3339(now), total, offset, limit })
}

/// Closes the connection specified in `body`, on whichever node owns it. If `kick` is true, the client is sent a
/// DISCONNECT first. If the connection does not exist or belongs to another user, does nothing and still succeeds.
async fn close_conn(api: &Api, body: &[u8], kick: bool) -> HandlerResult {
    let fields = Fields::parse(body)?;
    let (uid, id) = (fields.text("uid")?, fields.large_i64("conn_id")?);
    if id == 0 {
        return Err(HttpError::new("conn_id is required"));
    }
    let node_in_field = |name: &str| {
        remote_node(api, fields.u64(name)?).map_err(|error| HttpError::new(format!("{name}: {}", error.msg)))
    };
    // `op_node_id` is only validated. The request always runs on the node that owns the connection.
    let (owner, _) = (node_in_field("node_id")?, node_in_field("op_node_id")?);
    // Online status webhooks report a connection's id but not its node, so callers may omit `node_id`. In that case,
    // derive the node from the connection id.
    let nodes = api.cluster.as_ref().map(|cluster| cluster.nodes());
    let node_from_conn_id =
        nodes.map_or(0, |nodes| nodes[node_rank_of_conn(ConnId(id as u64 >> SHARD_BITS), nodes.len())].0);
    // Only the node that owns the connection can check that it belongs to `uid`.
    match if fields.u64("node_id")? == 0 { remote_node(api, node_from_conn_id.into())? } else { owner } {
        Some((cluster, node)) => cluster.call::<()>(node, &ApiRpc::CloseConn { uid, conn_id: id, kick }).await?,
        None => close_local_conn(api, &uid, id, kick).await?,
    }
    Ok(response::ok())
}

/// Closes the connection `id` on this node, if it exists and belongs to `uid`.
pub(super) async fn close_local_conn(api: &Api, uid: &str, id: i64, kick: bool) -> Result<(), HttpError> {
    let rows = collect_rows(api, |conn_uid| conn_uid == uid, "id", ROWS_MAX).await?;
    let found = rows.iter().find(|row| i64::try_from(row.id()) == Ok(id));
    if let Some(row) = found {
        call_expect_done(api, ApiRequest::CloseConn { conn: row.conn_ref(), kick }).await?;
    }
    Ok(())
}

/// Handles `POST /conn/kick`: sends a DISCONNECT to a client and then closes the connection.
pub async fn kick(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    close_conn(&api, &body, true).await
}

/// Handles `POST /conn/remove`: closes a connection immediately.
pub async fn remove(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    close_conn(&api, &body, false).await
}

/// Returns the CPU usage since the previous call (or since startup, on the first call), in percent of one CPU.
/// `seconds` is the total CPU time of the process. Returns 0 if `seconds` is `None`.
fn cpu_percent(api: &Api, seconds: Option<f64>) -> f64 {
    let Some(cpu_time) = seconds.map(Duration::from_secs_f64) else { return 0.0 };
    let now = Instant::now();
    let mut last = api.last_cpu_sample.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let (last_time, last_cpu_time) = std::mem::replace(&mut *last, (now, cpu_time));
    let elapsed_secs = now.duration_since(last_time).as_secs_f64();
    if elapsed_secs > 0.0 { 100.0 * cpu_time.saturating_sub(last_cpu_time).as_secs_f64() / elapsed_secs } else { 0.0 }
}

/// Handles `GET /varz`: returns the statistics of the node `node_id` (by default, this node) in upstream's format.
pub async fn varz(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = Params::from_uri(&uri);
    let Some((cluster, node)) = remote_node(&api, params.number("node_id"))? else {
        return Ok(response::raw(&local_varz(&api, &params).await?));
    };
    let request = ApiRpc::Varz(uri.query().unwrap_or_default().to_owned());
    Ok(response::raw(&cluster.call::<Box<RawValue>>(node, &request).await?))
}

/// Builds the `/varz` response for this node.
pub(super) async fn local_varz(api: &Api, params: &Params) -> Result<Value, HttpError> {
    let node_metrics = collect_metrics(api).await;
    let cpu = cpu_percent(api, node_metrics.sum(MetricName::ProcessCpuSeconds));
    let count = |name| node_metrics.sum_u64(name).unwrap_or(0);
    // The fields follow upstream's format. Fields that have no equivalent in this server are 0 or empty.
    let mut result = json!({
        "server_id": api.node_id.to_string(),
        "server_name": "WuKongIM",
        "version": env!("CARGO_PKG_VERSION"),
        "connections": count(MetricName::Connections),
        "user_handler_count": count(MetricName::UsersOnline),
        "user_handler_conn_count": count(MetricName::Connections),
        "uptime": format_duration(api.started_at.elapsed()),
        "goroutine": count(MetricName::ProcessThreads),
        "mem": count(MetricName::ProcessResidentMemoryBytes),
        "cpu": cpu,
        "in_msgs": count(MetricName::Sends),
        "out_msgs": count(MetricName::Recvs),
        "in_bytes": count(MetricName::SocketReadBytes),
        "out_bytes": count(MetricName::SocketWrittenBytes),
        "slow_clients": count(MetricName::ConnectionsLagging),
        "retry_queue": 0,
        "tcp_addr": api.addresses.tcp_addr,
        "ws_addr": api.addresses.ws_addr,
        "wss_addr": api.addresses.wss_addr,
        "manager_addr": api.manager_addr.map(|addr| addr.to_string()).unwrap_or_default(),
        "manager_on": u8::from(api.manager_addr.is_some()),
        "manager_uid": api.settings.manager_uid,
        "manager_token_on": u8::from(api.auth.has(crate::auth::Token::Manager)),
        "api_url": "",
        "conversation_cache_count": 0,
        "commit": "",
        "commit_date": "",
        "tree_state": "",
    });
    if params.text("show") == "conn" {
        let limit = match params.number::<usize>("conn_limit") {
            0 => ROWS_DEFAULT,
            n => n.min(ROWS_MAX),
        };
        let (rows, now) = (collect_rows(api, |_| true, params.text("sort"), limit).await?, now_ms());
        let leaders = slot_leaders(api).await.unwrap_or_default();
        result["conns"] = rows.iter().map(|row| conn_json(row, api.node_id, &leaders, now)).collect();
    }
    Ok(result)
}

/// Handles `GET /varz/setting`: returns the feature flags that upstream's console uses to decide which pages to show,
/// and the [`data_id`](crate::api::Settings::data_id).
pub async fn settings(State(api): State<Arc<Api>>) -> Response {
    let (logger, data_id) = (json!({"trace_on": 0, "loki_on": 0}), &api.settings.data_id);
    response::raw(&json!({"logger": logger, "prometheus_on": 0, "stress_on": 0, "data_id": data_id}))
}
