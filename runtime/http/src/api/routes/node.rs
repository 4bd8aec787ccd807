//! The node: figures and connections (http-api 11).

use super::cluster::{leaders, other};
use super::figures::{SAMPLE, measure, samples};
use super::rpc::ApiRpc;
use super::{Answer, Api, Failed, Members, Params, Table, answer, done};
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
use wukong_net::inbox::ConnSample;
use wukong_net::reactor::rank_of;
use wukong_net::shards::{SHARD_BITS, connection_id};
use wukong_util::clock_text::{elapsed, rfc3339};
use wukong_util::limits::SLOTS;

/// Rows of one answer when the caller gives no limit.
const ROWS_DEFAULT: usize = 20;
/// Rows that may be asked for, those that are skipped included.
const ROWS_MAX: usize = 100_000;

pub(super) fn routes(table: Table) -> Table {
    table
        .get("/connz", connz)
        .get("/varz", varz)
        .get("/varz/setting", settings)
        .post("/conn/kick", kick)
        .post("/conn/remove", remove)
}

/// Figures of all shards, added up.
pub(super) struct Totals(Map<String, Value>);

impl Totals {
    pub(super) async fn of(api: &Api) -> Self {
        let mut sums = Map::new();
        for (_, sample) in samples(api).await.0 {
            let all =
                sample.machine.counters.iter().chain(&sample.machine.gauges).copied().chain(sample.reactor.iter());
            for (name, value) in all {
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

/// A number of a connection by which rows may be sorted.
type Key = fn(&Row) -> u128;

/// A connection, with the shard that it is at.
struct Row {
    shard: usize,
    sample: ConnSample,
}

impl Row {
    fn conn(&self) -> ConnRef {
        ConnRef { shard: ShardAddr(self.shard as u64), who: self.sample.id }
    }

    fn id(&self) -> u64 {
        connection_id(self.conn())
    }
}

/// The orders of `sort`.
const KEYS: [(&str, Key); 13] = [
    ("id", |r| r.id().into()),
    ("inMsg", |r| r.sample.figures.traffic.in_msgs.into()),
    ("outMsg", |r| r.sample.figures.traffic.out_msgs.into()),
    ("inMsgBytes", |r| r.sample.figures.traffic.in_msg_bytes.into()),
    ("outMsgBytes", |r| r.sample.figures.traffic.out_msg_bytes.into()),
    ("inPacket", |r| r.sample.figures.traffic.in_packets.into()),
    ("outPacket", |r| r.sample.figures.traffic.out_packets.into()),
    ("inPacketBytes", |r| r.sample.figures.traffic.in_packet_bytes.into()),
    ("outPacketBytes", |r| r.sample.figures.traffic.out_packet_bytes.into()),
    ("pendingBytes", |r| r.sample.figures.pending_bytes as u128),
    ("uptime", |r| r.sample.uptime.as_nanos()),
    ("idle", |r| r.sample.idle.as_nanos()),
    ("protoVersion", |r| r.sample.figures.version.into()),
];

fn order(sort: &str) -> impl Fn(&Row, &Row) -> Ordering {
    let (name, down) = match sort.strip_suffix("Desc") {
        Some(name) => (name, true),
        None => (sort, false),
    };
    let key = KEYS.iter().find(|(known, _)| *known == name).map_or(KEYS[0].1, |(_, key)| *key);
    move |a: &Row, b: &Row| {
        let by = key(a).cmp(&key(b)).then(a.id().cmp(&b.id()));
        if down { by.reverse() } else { by }
    }
}

/// The first rows in an order, of the users whose uid is `wanted`. Pages of the shards, so that none is kept from its messages.
async fn rows(api: &Api, wanted: impl Fn(&str) -> bool, sort: &str, most: usize) -> Vec<Row> {
    let order = order(sort);
    let mut rows: Vec<Row> = Vec::new();
    for shard in 0.. {
        let mut from = Some(0);
        while let Some(at) = from {
            let Some(page) = api.core.connections(shard, at) else {
                rows.sort_unstable_by(&order);
                rows.truncate(most);
                return rows;
            };
            let Ok(Ok(page)) = tokio::time::timeout(SAMPLE, page).await else { break };
            rows.extend(page.rows.into_iter().filter(|s| wanted(&s.figures.uid)).map(|sample| Row { shard, sample }));
            if rows.len() > 2 * most {
                rows.sort_unstable_by(&order);
                rows.truncate(most);
            }
            from = page.next;
        }
    }
    rows
}

fn device(flag: u8) -> String {
    match flag {
        0 => "APP".to_owned(),
        1 => "WEB".to_owned(),
        2 => "PC".to_owned(),
        99 => "SYSTEM".to_owned(),
        other => format!("device {other}"),
    }
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// `leaders` are those of the slots.
fn conn(row: &Row, node_id: u64, leaders: &[u64], now_ms: u64) -> Value {
    let ConnSample { peer, uptime, idle, figures, .. } = &row.sample;
    let t = figures.traffic;
    let idle_ms = u64::try_from(idle.as_millis()).unwrap_or(u64::MAX);
    json!({
        "id": row.id(),
        "uid": figures.uid.as_str(),
        "ip": peer.ip().to_string(),
        "port": peer.port(),
        "last_activity": rfc3339(now_ms.saturating_sub(idle_ms)),
        "uptime": elapsed(*uptime),
        "idle": elapsed(*idle),
        "pending_bytes": figures.pending_bytes,
        "in_msgs": t.in_msgs,
        "out_msgs": t.out_msgs,
        "in_msg_bytes": t.in_msg_bytes,
        "out_msg_bytes": t.out_msg_bytes,
        "in_packets": t.in_packets,
        "out_packets": t.out_packets,
        "in_packet_bytes": t.in_packet_bytes,
        "out_packet_bytes": t.out_packet_bytes,
        "device": device(figures.device_flag),
        "device_id": figures.device_id.as_str(),
        "version": figures.version,
        "proxy_type_format": "",
        "leader_id": leaders.get(usize::from(slot_of(figures.uid.as_str(), SLOTS).0)).unwrap_or(&0),
        "node_id": node_id,
    })
}

/// Answer of `/connz`.
#[derive(Serialize)]
pub(super) struct Connections {
    connections: Vec<Box<RawValue>>,
    now: String,
    total: u64,
    offset: usize,
    limit: usize,
}

/// GET /connz
pub async fn connz(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = Params::of(&uri);
    let Some((cluster, node)) = other(&api, p.number("node_id"))? else {
        return Ok(answer::raw(&connections(&api, &p).await?));
    };
    let request = ApiRpc::Connz(uri.query().unwrap_or_default().to_owned());
    Ok(answer::raw(&cluster.ask::<Box<RawValue>>(node, &request).await?))
}

/// Those of this node.
pub(super) async fn connections(api: &Api, p: &Params) -> Result<Connections, Failed> {
    let offset = p.number::<usize>("offset");
    let limit = match p.number::<usize>("limit") {
        0 => ROWS_DEFAULT,
        n => n,
    };
    let most = offset.saturating_add(limit);
    if most > ROWS_MAX {
        return Err(Failed::new(format!("offset and limit together may be {ROWS_MAX} at most; filter by uid")));
    }
    let total = Totals::of(api).await.get("sockets");
    let now = now_ms();
    let (uid, exact) = (p.text("uid"), p.text("exact") == "1");
    let rows = rows(api, |has| if exact { has == uid } else { has.contains(uid) }, p.text("sort"), most).await;
    let leaders = leaders(api).await.unwrap_or_default();
    let shown = rows.iter().skip(offset).map(|row| answer::element(&conn(row, api.node_id, &leaders, now)));
    let connections = shown.collect::<Result<_, _>>()?;
    Ok(Connections { connections, now: rfc3339(now), total, offset, limit })
}

/// Ends a connection of a user, if it is there.
async fn end(api: &Api, body: &[u8], kick: bool) -> Answer {
    let m = Members::parse(body)?;
    let (uid, id) = (m.text("uid")?, m.i64("conn_id")?);
    if id == 0 {
        return Err(Failed::new("conn_id is required"));
    }
    let named = |name: &str| other(api, m.u64(name)?).map_err(|failed| Failed::new(format!("{name}: {}", failed.msg)));
    let (owner, _) = (named("node_id")?, named("op_node_id")?);
    // Status lines name no node, but the id tells it.
    let nodes = api.cluster.as_ref().map(|cluster| cluster.nodes());
    let by_id = nodes.map_or(0, |nodes| nodes[rank_of(ConnId(id as u64 >> SHARD_BITS), nodes.len())].0);
    // Only the node that has the connection knows whether it is that user's.
    match if m.u64("node_id")? == 0 { other(api, by_id.into())? } else { owner } {
        Some((cluster, node)) => cluster.ask::<()>(node, &ApiRpc::End { uid, conn_id: id, kick }).await?,
        None => end_here(api, &uid, id, kick).await?,
    }
    Ok(answer::ok())
}

/// The same of a connection of this node.
pub(super) async fn end_here(api: &Api, uid: &str, id: i64, kick: bool) -> Result<(), Failed> {
    let rows = rows(api, |has| has == uid, "id", ROWS_MAX).await;
    let found = rows.iter().find(|row| i64::try_from(row.id()) == Ok(id));
    if let Some(row) = found {
        done(api, ApiRequest::EndConn { conn: row.conn(), kick }).await?;
    }
    Ok(())
}

/// POST /conn/kick
pub async fn kick(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    end(&api, &body, true).await
}

/// POST /conn/remove
pub async fn remove(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    end(&api, &body, false).await
}

/// Percent of one processor since this was last asked, or since the start.
fn cpu_percent(api: &Api, seconds: Option<f64>) -> f64 {
    let Some(used) = seconds.map(Duration::from_secs_f64) else { return 0.0 };
    let now = Instant::now();
    let mut last = api.cpu.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let (since, before) = std::mem::replace(&mut *last, (now, used));
    let wall = now.duration_since(since).as_secs_f64();
    if wall > 0.0 { 100.0 * used.saturating_sub(before).as_secs_f64() / wall } else { 0.0 }
}

/// GET /varz
pub async fn varz(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = Params::of(&uri);
    let Some((cluster, node)) = other(&api, p.number("node_id"))? else {
        return Ok(answer::raw(&figures(&api, &p).await));
    };
    let request = ApiRpc::Varz(uri.query().unwrap_or_default().to_owned());
    Ok(answer::raw(&cluster.ask::<Box<RawValue>>(node, &request).await?))
}

/// Those of this node.
pub(super) async fn figures(api: &Api, p: &Params) -> Value {
    let figures = measure(api).await;
    let cpu = cpu_percent(api, figures.sum("process_cpu_seconds_total"));
    let count = |name| figures.count(name).unwrap_or(0);
    let mut all = json!({
        "server_id": api.node_id.to_string(),
        "server_name": "WuKongIM",
        "version": env!("CARGO_PKG_VERSION"),
        "connections": count("wukongim_connections"),
        "user_handler_count": count("wukongim_users_online"),
        "user_handler_conn_count": count("wukongim_connections"),
        "uptime": elapsed(api.started.elapsed()),
        "goroutine": count("process_threads"),
        "mem": count("process_resident_memory_bytes"),
        "cpu": cpu,
        "in_msgs": count("wukongim_sends_total"),
        "out_msgs": count("wukongim_recvs_total"),
        "in_bytes": count("wukongim_socket_read_bytes_total"),
        "out_bytes": count("wukongim_socket_written_bytes_total"),
        "slow_clients": count("wukongim_connections_lagging"),
        "retry_queue": 0,
        "tcp_addr": api.addresses.tcp_addr,
        "ws_addr": api.addresses.ws_addr,
        "wss_addr": api.addresses.wss_addr,
        "manager_addr": api.manager_addr.map(|addr| addr.to_string()).unwrap_or_default(),
        "manager_on": u8::from(api.manager_addr.is_some()),
        "manager_uid": api.settings.manager_uid,
        "manager_token_on": u8::from(api.manager_token.is_some()),
        "api_url": "",
        "conversation_cache_count": 0,
        "commit": "",
        "commit_date": "",
        "tree_state": "",
    });
    if p.text("show") == "conn" {
        let most = match p.number::<usize>("conn_limit") {
            0 => ROWS_DEFAULT,
            n => n.min(ROWS_MAX),
        };
        let (rows, now) = (rows(api, |_| true, p.text("sort"), most).await, now_ms());
        let leaders = leaders(api).await.unwrap_or_default();
        all["conns"] = rows.iter().map(|row| conn(row, api.node_id, &leaders, now)).collect();
    }
    all
}

/// GET /varz/setting: what the console shows pages for.
pub async fn settings() -> Response {
    answer::raw(&json!({"logger": {"trace_on": 0, "loki_on": 0}, "prometheus_on": 0, "stress_on": 0}))
}
