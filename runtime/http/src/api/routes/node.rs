//! Routes that report a node's statistics and settings in upstream's format (http-api 11).

use super::cluster::{client_addresses, remote_node};
use super::prelude::*;
use super::rpc::ApiRpc;
use super::users::connections::{ROWS_DEFAULT, ROWS_MAX, local_connections};
use crate::api::metrics::shard_totals;
use std::time::{Duration, Instant};
use wukong_services::metrics::ProcessStats;
use wukong_types::node::{NodeSettings, Varz, VarzQuery};
use wukong_types::users::connections::ConnzQuery;
use wukong_util::time_format::format_duration;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Node":
        // `show=conn` lists connections.
        get_varz.console(&[Read(Cluster), Read(Users)]),
        get_settings.console(&[Read(Cluster)]),
    }
}

/// Returns the CPU usage since the previous call (or since startup, on the first call), in percent of one CPU.
/// `cpu_time` is the total CPU time of the process. Returns 0 if `cpu_time` is `None`.
fn cpu_percent(api: &Api, cpu_time: Option<Duration>) -> f64 {
    let Some(cpu_time) = cpu_time else { return 0.0 };
    let now = Instant::now();
    let mut last = api.last_cpu_sample.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let (last_time, last_cpu_time) = std::mem::replace(&mut *last, (now, cpu_time));
    let elapsed_secs = now.duration_since(last_time).as_secs_f64();
    if elapsed_secs > 0.0 { 100.0 * cpu_time.saturating_sub(last_cpu_time).as_secs_f64() / elapsed_secs } else { 0.0 }
}

async fn get_varz(api: ApiState, Call { body: query, .. }: Call<op::GetVarz>) -> HandlerResult<Varz> {
    Ok(Json::new(&match remote_node(&api, query.node_id)? {
        Some((cluster, node)) => cluster.call(node, &ApiRpc::Varz(query)).await?,
        None => local_varz(&api, query).await?,
    }))
}

/// Builds the `/varz` response for this node.
pub(super) async fn local_varz(api: &Api, query: VarzQuery) -> Result<Varz, HttpError> {
    let totals = shard_totals(api).await;
    let process = ProcessStats::read();
    let limit = super::page_size(query.conn_limit, ROWS_DEFAULT, ROWS_MAX);
    let connections = ConnzQuery { limit, sort: query.sort, ..ConnzQuery::default() };
    Ok(Varz {
        server_id: api.node_id.to_string(),
        server_name: "WuKongIM".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: api.settings.commit.to_owned(),
        connections: totals.core.connections,
        user_handler_count: totals.core.users_online,
        user_handler_conn_count: totals.core.connections,
        uptime: format_duration(api.started_at.elapsed()),
        goroutine: process.threads.unwrap_or(0),
        mem: process.resident_bytes.unwrap_or(0),
        cpu: cpu_percent(api, process.cpu_time),
        in_msgs: totals.core.sends,
        out_msgs: totals.core.recvs,
        in_bytes: totals.reactor.socket_read_bytes,
        out_bytes: totals.reactor.socket_written_bytes,
        slow_clients: totals.core.connections_lagging,
        addresses: client_addresses(api.addresses.clone()),
        manager_addr: api.manager_addr.map(|addr| addr.to_string()).unwrap_or_default(),
        manager_on: api.manager_addr.is_some().into(),
        manager_uid: api.settings.manager_uid.clone(),
        manager_token_on: api.auth.has(crate::auth::Token::Manager).into(),
        conns: if query.show == "conn" { Some(local_connections(api, &connections).await?) } else { None },
        ..Varz::default()
    })
}

async fn get_settings(api: ApiState, _: Call<op::GetSettings>) -> Json<NodeSettings> {
    Json::new(&NodeSettings { data_id: api.settings.data_id.clone(), ..NodeSettings::default() })
}
