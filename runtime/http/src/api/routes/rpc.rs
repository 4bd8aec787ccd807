//! Serves node RPCs, the requests that one node sends to another.
//!
//! Each feature (backup, cluster, plugins, search) defines its own RPC enum, and this module dispatches all of them. It
//! also defines `ApiRpc`, the enum for the HTTP routes.

use super::hooks::{self, plugins};
use super::messages::search;
use super::node;
use super::users::connections;
use super::{Api, HttpError, backup, cluster, inspect, notifications, stats, timeline};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use wukong_api::ids::SlotId;
use wukong_backup::BackupRpc;
use wukong_hooks::plugins::PluginRpc;
use wukong_net::cluster::{Cluster, ClusterRpc};
use wukong_net::peers::IncomingRpcs;
use wukong_net::rpc::{self, Base64Bytes, Rpc, RpcClass};
use wukong_search::{Backlog, SearchRpc};
use wukong_services::inspect::InspectRequest;
use wukong_services::monitor::{TimeRange, TimelineQuery};
use wukong_types::node::VarzQuery;
use wukong_types::users::connections::ConnzQuery;

/// The node RPCs that an HTTP route sends to read or change the state of another node. In the variants, "the node" is
/// the node that receives the RPC.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ApiRpc {
    /// Runs `/connz` with the given query.
    Connz(ConnzQuery),
    /// Runs `/varz` with the given query.
    Varz(VarzQuery),
    /// Requests the node's contribution to `/stats`.
    Stats,
    /// Requests the node's contribution to `/stats/history`.
    History(TimeRange),
    /// Requests the node's contribution to `/timeline`.
    Timeline(TimelineQuery),
    /// Closes a connection, for `/conn/kick` (if `kick` is true) or `/conn/remove`.
    CloseConn { uid: String, conn_id: i64, kick: bool },
    /// Requests the state of the node's hook receivers.
    Hooks,
    /// Requests the node's most recent calls to hook receivers.
    HookCalls,
    /// Runs a read-only operator query on the given slots, which the node leads.
    Inspect(Vec<SlotId>, InspectRequest),
    /// Requests the state of the slots that the node leads.
    Slots,
    /// Lists the node's plugin files, for `/plugin/files`.
    PluginFiles,
    /// Lists the node's plugins, filtered by the given `type` parameter of `/plugins`.
    Plugins(String),
    /// Uninstalls the plugin with the given `plugin_no`.
    Uninstall(String),
    /// Requests the status of the node's push services.
    Notifications,
}

impl Rpc for ApiRpc {
    fn class(&self) -> RpcClass {
        // A message lookup can read much data from disk. `RpcClass::Slow` has its own concurrency limit, so such
        // lookups do not delay short requests.
        if matches!(self, Self::Inspect(_, InspectRequest::Message(_))) { RpcClass::Slow } else { RpcClass::General }
    }
}

/// An incoming node RPC, grouped by the feature that defines it.
#[derive(Debug)]
enum NodeRequest {
    Api(ApiRpc),
    Backup(BackupRpc),
    Cluster(ClusterRpc),
    Plugin(PluginRpc),
    Search(SearchRpc),
}

impl NodeRequest {
    /// Decodes a request. Returns `None` if it is malformed or unknown to this version.
    fn decode(bytes: &[u8]) -> Option<Self> {
        // Trying each enum is cheap: an unknown variant name fails before the arguments are parsed.
        rpc::decode(bytes)
            .map(Self::Api)
            .or_else(|| rpc::decode(bytes).map(Self::Backup))
            .or_else(|| rpc::decode(bytes).map(Self::Cluster))
            .or_else(|| rpc::decode(bytes).map(Self::Plugin))
            .or_else(|| rpc::decode(bytes).map(Self::Search))
    }
}

/// Responds to the requests of other nodes until the tokio runtime shuts down. Also starts the task that checks that
/// all nodes have the same hook receivers.
pub async fn serve_node_rpc(api: Arc<Api>, cluster: Arc<Cluster>, requests: IncomingRpcs) {
    tokio::spawn(hooks::run_receiver_comparison(api.clone()));
    let handle = |request: Bytes| {
        let api = api.clone();
        let cluster = cluster.clone();
        async move {
            let response = dispatch(&api, &cluster, &request).await;
            response.unwrap_or_else(|error| rpc::encode_response::<()>(Err(rpc::RpcError::new(error.msg))))
        }
    };
    cluster.clone().serve_rpc(requests, handle).await;
}

async fn dispatch(api: &Api, cluster: &Cluster, request: &[u8]) -> Result<Bytes, HttpError> {
    let unknown = || HttpError::new("unknown node RPC; check that all nodes run the same version");
    Ok(match NodeRequest::decode(request).ok_or_else(unknown)? {
        NodeRequest::Api(request) => dispatch_api(api, request).await?,
        NodeRequest::Backup(BackupRpc::Backup(request)) => {
            encode_ok(Base64Bytes::encode(&backup::snapshots(api)?.handle(request).await.map_err(HttpError::new)?))
        }
        NodeRequest::Cluster(request) => {
            let plugin_records = || api.plugins.as_ref().map(|p| p.records_for_new_node()).unwrap_or_default();
            cluster.handle_rpc(request, cluster::process_info(api), plugin_records).await
        }
        NodeRequest::Plugin(PluginRpc::PluginCache) => encode_ok(plugins::plugins(api)?.cached_state()),
        NodeRequest::Plugin(PluginRpc::PluginRefresh) => {
            plugins::plugins(api)?.refresh().await.map(encode_ok).map_err(HttpError::new)?
        }
        NodeRequest::Plugin(PluginRpc::PluginRoute(forwarded)) => {
            encode_ok(plugins::plugins(api)?.handle_forwarded_http(&forwarded).await.map_err(HttpError::new)?)
        }
        NodeRequest::Search(SearchRpc::Index(documents)) => {
            search::search(api)?.add_remote_documents(documents).await.map(encode_ok)?
        }
        NodeRequest::Search(SearchRpc::IndexPurge(subject, from)) => {
            encode_ok(search::search(api)?.purge_step(subject, from).await?)
        }
        NodeRequest::Search(SearchRpc::IndexBacklog(store)) => encode_ok(match &api.search {
            Some(search) => search.backlog_for(store).await?,
            None => Backlog::of_node_without_search(cluster.node()),
        }),
    })
}

async fn dispatch_api(api: &Api, request: ApiRpc) -> Result<Bytes, HttpError> {
    Ok(match request {
        ApiRpc::Connz(query) => encode_ok(connections::local_connz(api, query).await?),
        ApiRpc::Varz(query) => encode_ok(node::local_varz(api, query).await?),
        ApiRpc::Stats => encode_ok(stats::local_report(api).await?),
        ApiRpc::History(range) => encode_ok(stats::local_history(api, range).await?),
        ApiRpc::Timeline(query) => encode_ok(timeline::find_local(api, query).await?),
        ApiRpc::CloseConn { uid, conn_id, kick } => {
            connections::close_local_conn(api, &uid, conn_id, kick).await.map(encode_ok)?
        }
        ApiRpc::Hooks => encode_ok(hooks::ReceiverStates::collect_local(api).await?),
        ApiRpc::HookCalls => encode_ok(hooks::calls::local_calls(api)),
        ApiRpc::Notifications => encode_ok(notifications::local_status(api)),
        ApiRpc::Inspect(slots, inspection) => encode_ok(inspect::inspector(api)?.handle(slots, inspection).await?),
        ApiRpc::Slots => encode_ok(inspect::inspector(api)?.slot_reports().await?),
        ApiRpc::PluginFiles => encode_ok(plugins::plugins(api)?.files()),
        ApiRpc::Plugins(kind) => encode_ok(plugins::local_plugins(api, &kind)),
        ApiRpc::Uninstall(plugin_no) => {
            plugins::plugins(api)?.uninstall(plugin_no).await.map(encode_ok).map_err(HttpError::new)?
        }
    })
}

fn encode_ok(response: impl Serialize) -> Bytes {
    rpc::encode_response(Ok(response))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::de::DeserializeOwned;

    /// Returns the variant names of `R`, extracted from serde's error message for an unknown variant.
    fn method_names<R: DeserializeOwned>() -> Vec<String> {
        let error =
            serde_json::from_str::<R>(r#""?""#).err().expect("an unknown variant should be rejected").to_string();
        // The message quotes each name in backticks: first the unknown variant, which is skipped, then all known
        // variants.
        error.split('`').skip(3).step_by(2).map(str::to_owned).collect()
    }

    #[test]
    fn method_names_are_stable_and_unique_across_features() {
        let mut names = [
            method_names::<ApiRpc>(),
            method_names::<BackupRpc>(),
            method_names::<ClusterRpc>(),
            method_names::<PluginRpc>(),
            method_names::<SearchRpc>(),
        ]
        .concat();
        names.sort();
        let expected = "Backup ChangeCluster CloseConn Connz History HookCalls Hooks Index IndexBacklog \
            IndexPurge Inspect Join NodeInfo Notifications PluginCache PluginFiles PluginRefresh PluginRoute Plugins \
            ProcessInfo Slots Stats Timeline Uninstall Varz";
        assert_eq!(names.join(" "), expected);
    }

    #[test]
    fn requests_decode_to_their_feature_enum() {
        let decode = |json: &str| NodeRequest::decode(json.as_bytes());
        assert!(matches!(decode(r#"{"Plugins":""}"#), Some(NodeRequest::Api(ApiRpc::Plugins(_)))));
        assert!(matches!(decode(r#"{"Backup":{"Close":"a"}}"#), Some(NodeRequest::Backup(_))));
        assert!(matches!(decode(r#""ProcessInfo""#), Some(NodeRequest::Cluster(ClusterRpc::ProcessInfo))));
        assert!(matches!(decode(r#"{"PluginRoute":""}"#), Some(NodeRequest::Plugin(PluginRpc::PluginRoute(_)))));
        assert!(matches!(decode(r#"{"Index":""}"#), Some(NodeRequest::Search(SearchRpc::Index(_)))));
        assert!(decode(r#""Unknown""#).is_none());
    }
}
