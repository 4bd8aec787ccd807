//! Routes that list a node's client connections (http-api 11.3) and close them (http-api 9).

use crate::api::metrics::shard_totals;
use crate::api::routes::cluster::{remote_node, slot_leaders};
use crate::api::routes::prelude::*;
use crate::api::routes::rpc::ApiRpc;
use std::cmp::Ordering;
use wukong_api::api::CloseConn;
use wukong_api::ids::{ConnId, ConnRef, ShardAddr, slot_of};
use wukong_api::limits::CALL_TIMEOUT;
use wukong_net::inbox::ConnInfo;
use wukong_net::reactor::node_ordinal_of_conn;
use wukong_net::shards::{SHARD_BITS, connection_id};
use wukong_services::monitor::unix_time;
use wukong_types::users::connections::{CloseConnectionRequest, Connection, ConnectionPage, ConnzQuery};
use wukong_util::limits::SLOTS;
use wukong_util::time_format::{format_duration, rfc3339};

/// The default number of connections in a response.
pub const ROWS_DEFAULT: usize = 20;
/// The maximum of `offset + limit` in a request for connections.
pub const ROWS_MAX: usize = 100_000;

pub fn routes() -> Vec<Route> {
    routes! { "Users":
        list_connections.console(&[Read(Users)]),
        kick_connection.audit(Audit::Always),
        remove_connection.audit(Audit::Always),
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

/// Returns the connections of this node that `query` selects. `query.limit` must not be 0.
pub async fn local_connections(api: &Api, query: &ConnzQuery) -> Result<Vec<Connection>, HttpError> {
    let row_count = query.offset.saturating_add(query.limit);
    if row_count > ROWS_MAX {
        return Err(HttpError::new(format!("offset + limit must be at most {ROWS_MAX}; filter by uid instead")));
    }
    let matches_uid = |uid: &str| if query.exact == 1 { uid == query.uid } else { uid.contains(&query.uid) };
    let rows = collect_rows(api, matches_uid, &query.sort, row_count).await?;
    let now = unix_time();
    let leaders = slot_leaders(api).await.unwrap_or_default();
    let describe = |row: &ConnRow| {
        let ConnInfo { peer, uptime, idle, stats, .. } = &row.info;
        Connection {
            id: row.id(),
            id_str: row.id().to_string(),
            uid: stats.uid.to_string(),
            ip: peer.ip().to_string(),
            port: peer.port(),
            last_activity: rfc3339(now.saturating_sub(*idle).as_millis() as u64),
            uptime: format_duration(*uptime),
            idle: format_duration(*idle),
            pending_bytes: stats.pending_bytes,
            in_msgs: stats.traffic.in_msgs,
            out_msgs: stats.traffic.out_msgs,
            in_msg_bytes: stats.traffic.in_msg_bytes,
            out_msg_bytes: stats.traffic.out_msg_bytes,
            in_packets: stats.traffic.in_packets,
            out_packets: stats.traffic.out_packets,
            in_packet_bytes: stats.traffic.in_packet_bytes,
            out_packet_bytes: stats.traffic.out_packet_bytes,
            device: device_name(stats.device_flag),
            device_id: stats.device_id.to_string(),
            version: stats.version,
            proxy_type_format: String::new(),
            leader_id: leaders.get(usize::from(slot_of(stats.uid.as_str(), SLOTS).0)).copied().unwrap_or(0),
            node_id: api.node_id,
        }
    };
    Ok(rows.iter().skip(query.offset).map(describe).collect())
}

/// Builds the `/connz` response for this node.
pub async fn local_connz(api: &Api, mut query: ConnzQuery) -> Result<ConnectionPage, HttpError> {
    query.limit = crate::api::routes::page_size(query.limit, ROWS_DEFAULT, usize::MAX);
    let connections = local_connections(api, &query).await?;
    let total = shard_totals(api).await.sockets;
    let now = rfc3339(unix_time().as_millis() as u64);
    Ok(ConnectionPage { connections, now, total, offset: query.offset, limit: query.limit })
}

async fn list_connections(
    api: ApiState,
    Call { body: query, .. }: Call<op::ListConnections>,
) -> HandlerResult<ConnectionPage> {
    Ok(Json::new(&match remote_node(&api, query.node_id)? {
        Some((cluster, node)) => cluster.call(node, &ApiRpc::Connz(query)).await?,
        None => local_connz(&api, query).await?,
    }))
}

/// Closes a connection on whichever node owns it. If `kick` is true, the client is sent a DISCONNECT first.
async fn close_conn(api: &Api, body: CloseConnectionRequest, kick: bool) -> HandlerResult {
    let id = body.conn_id.map(|id| id.0).filter(|id| *id != 0).ok_or_else(|| HttpError::new("conn_id is required"))?;
    for (name, node_id) in [("node_id", body.node_id), ("op_node_id", body.op_node_id)] {
        remote_node(api, node_id).map_err(|error| HttpError::new(format!("{name}: {}", error.msg)))?;
    }
    // Online status webhooks report a connection's id but not its node, so callers may omit `node_id`. In that case,
    // derive the node from the connection id.
    let ordinal = node_ordinal_of_conn(ConnId(id as u64 >> SHARD_BITS));
    let owner = api.cluster.as_ref().and_then(|cluster| {
        cluster.topology().admitted_nodes().find(|record| record.ordinal == ordinal).map(|record| record.replica.node)
    });
    let node_from_conn_id = owner.map_or(0, |node| node.0);
    // Only the node that owns the connection can check that it belongs to `uid`.
    match remote_node(api, if body.node_id == 0 { node_from_conn_id.into() } else { body.node_id })? {
        Some((cluster, node)) => cluster.call(node, &ApiRpc::CloseConn { uid: body.uid, conn_id: id, kick }).await?,
        None => close_local_conn(api, &body.uid, id, kick).await?,
    }
    Ok(ok())
}

/// Closes the connection `id` on this node, if it exists and belongs to `uid`.
pub async fn close_local_conn(api: &Api, uid: &str, id: i64, kick: bool) -> Result<(), HttpError> {
    let rows = collect_rows(api, |conn_uid| conn_uid == uid, "id", ROWS_MAX).await?;
    let found = rows.iter().find(|row| i64::try_from(row.id()) == Ok(id));
    if let Some(row) = found {
        call_shard(api, CloseConn { conn: row.conn_ref(), kick }).await?;
    }
    Ok(())
}

async fn kick_connection(api: ApiState, Call { body, .. }: Call<op::KickConnection>) -> HandlerResult {
    close_conn(&api, body, true).await
}

async fn remove_connection(api: ApiState, Call { body, .. }: Call<op::RemoveConnection>) -> HandlerResult {
    close_conn(&api, body, false).await
}
