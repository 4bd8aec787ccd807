//! Serves the node RPCs of all features, and declares those that the HTTP routes send.

use super::{Api, Failed, Params, backup, calls, cluster, figures, hooks, inspect, node, plugins, search, trail};
use crate::inspect::Inspection;
use crate::monitor::{Range, Wanted};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use wukong_api::ids::SlotId;
use wukong_backup::BackupRpc;
use wukong_hooks::plugins::PluginRpc;
use wukong_hooks::search::SearchRpc;
use wukong_net::cluster::{Cluster, ClusterRpc};
use wukong_net::peers::Questions;
use wukong_net::rpc::{self, Packed, Rpc, RpcClass};

/// Node RPCs with which a route reads or changes the state of another node.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ApiRpc {
    /// `/connz`, with the query string of the request.
    Connz(String),
    /// `/varz`, with the query string of the request.
    Varz(String),
    /// The node's part of `/figures`.
    Figures,
    /// The node's part of `/figures/history`.
    History(Range),
    /// The node's part of `/trail`.
    Trail(Wanted),
    /// `/conn/kick` or `/conn/remove`.
    End { uid: String, conn_id: i64, kick: bool },
    /// The state of the node's hook receivers.
    Hooks,
    /// The node's most recent calls to hook receivers.
    HookCalls,
    /// Reads from these slots, which the node leads.
    Inspect(Vec<SlotId>, Inspection),
    /// The state of the slots that the node leads.
    Slots,
    /// `/plugin/files`.
    PluginFiles,
    /// `/plugins`, with the `type` of the request.
    Plugins(String),
    /// `/plugin/uninstall`, with the plugin's number.
    Uninstall(String),
}

impl Rpc for ApiRpc {
    fn class(&self) -> RpcClass {
        if matches!(self, Self::Inspect(_, Inspection::Message(_))) { RpcClass::Slow } else { RpcClass::General }
    }
}

/// A request of any feature.
#[derive(Debug)]
enum Request {
    Api(ApiRpc),
    Backup(BackupRpc),
    Cluster(ClusterRpc),
    Plugin(PluginRpc),
    Search(SearchRpc),
}

impl Request {
    /// `None`: the request is malformed or unknown to this version.
    fn decode(bytes: &[u8]) -> Option<Self> {
        // An enum without the variant fails at its name, before the arguments are parsed.
        rpc::decode(bytes)
            .map(Self::Api)
            .or_else(|| rpc::decode(bytes).map(Self::Backup))
            .or_else(|| rpc::decode(bytes).map(Self::Cluster))
            .or_else(|| rpc::decode(bytes).map(Self::Plugin))
            .or_else(|| rpc::decode(bytes).map(Self::Search))
    }
}

/// Responds to the requests of other nodes until the tokio runtime shuts down.
pub async fn serve_node_rpc(api: Arc<Api>, cluster: Arc<Cluster>, requests: Questions) {
    tokio::spawn(hooks::compare_receivers(api.clone()));
    let handle = |request: Bytes| {
        let (api, cluster) = (api.clone(), cluster.clone());
        async move {
            let response = dispatch(&api, &cluster, &request).await;
            response.unwrap_or_else(|failed| rpc::encode_response::<()>(Err(failed.msg)))
        }
    };
    cluster.clone().attend(requests, handle).await;
}

async fn dispatch(api: &Api, cluster: &Cluster, request: &[u8]) -> Result<Bytes, Failed> {
    let unknown = || Failed::new("it does not know this question; do the versions differ?");
    Ok(match Request::decode(request).ok_or_else(unknown)? {
        Request::Api(request) => dispatch_api(api, request).await?,
        Request::Backup(BackupRpc::Backup(request)) => {
            ok(Packed::of(&backup::views(api)?.answer(request).await.map_err(Failed::new)?))
        }
        Request::Cluster(ClusterRpc::Card(_)) => ok(cluster.card()),
        Request::Cluster(ClusterRpc::About) => ok(cluster::about(api).await),
        Request::Plugin(PluginRpc::PluginNews(version)) => ok(plugins::plugins(api)?.news(&version)),
        Request::Plugin(PluginRpc::PluginChanges(shared)) => {
            plugins::plugins(api)?.merge(shared).await.map(ok).map_err(Failed::new)?
        }
        Request::Plugin(PluginRpc::PluginRoute(sent)) => {
            ok(plugins::plugins(api)?.forwarded(&sent).await.map_err(Failed::new)?)
        }
        Request::Search(SearchRpc::Index(sent)) => search::search(api)?.add_sent(sent).await.map(ok)?,
        Request::Search(SearchRpc::Owed(to)) => ok(search::search(api)?.owed_here(to).await?),
    })
}

async fn dispatch_api(api: &Api, request: ApiRpc) -> Result<Bytes, Failed> {
    let params = |query: &str| Params::of(&format!("/?{query}").parse().unwrap_or_default());
    Ok(match request {
        ApiRpc::Connz(query) => ok(node::connections(api, &params(&query)).await?),
        ApiRpc::Varz(query) => ok(node::figures(api, &params(&query)).await),
        ApiRpc::Figures => ok(figures::report(api).await?),
        ApiRpc::History(range) => ok(figures::points(api, range).await?),
        ApiRpc::Trail(wanted) => ok(trail::find_here(api, wanted).await?),
        ApiRpc::End { uid, conn_id, kick } => node::end_here(api, &uid, conn_id, kick).await.map(ok)?,
        ApiRpc::Hooks => ok(hooks::States::here(api).await?),
        ApiRpc::HookCalls => ok(calls::here(api)),
        ApiRpc::Inspect(slots, inspection) => ok(inspect::inspector(api)?.answer(slots, inspection).await?),
        ApiRpc::Slots => ok(inspect::inspector(api)?.slots().await?),
        ApiRpc::PluginFiles => ok(plugins::plugins(api)?.files()),
        ApiRpc::Plugins(kind) => ok(plugins::rows(api, &kind)),
        ApiRpc::Uninstall(no) => plugins::plugins(api)?.uninstall(no).await.map(ok).map_err(Failed::new)?,
    })
}

fn ok(response: impl Serialize) -> Bytes {
    rpc::encode_response(Ok(response))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::de::DeserializeOwned;

    /// The variant names of `R`, from the error with which serde rejects an unknown one.
    fn methods<R: DeserializeOwned>() -> Vec<String> {
        let error = serde_json::from_str::<R>(r#""?""#).err().expect("no variant has this name").to_string();
        error.split('`').skip(3).step_by(2).map(str::to_owned).collect()
    }

    #[test]
    fn method_names_are_stable_and_unique_across_features() {
        let mut names = [
            methods::<ApiRpc>(),
            methods::<BackupRpc>(),
            methods::<ClusterRpc>(),
            methods::<PluginRpc>(),
            methods::<SearchRpc>(),
        ]
        .concat();
        names.sort();
        let expected = "About Backup Card Connz End Figures History HookCalls Hooks Index Inspect Owed PluginChanges \
            PluginFiles PluginNews PluginRoute Plugins Slots Trail Uninstall Varz";
        assert_eq!(names.join(" "), expected);
    }

    #[test]
    fn requests_are_decoded_by_the_feature_that_declares_them() {
        let decode = |json: &str| Request::decode(json.as_bytes());
        assert!(matches!(decode(r#"{"Varz":""}"#), Some(Request::Api(ApiRpc::Varz(_)))));
        assert!(matches!(decode(r#"{"Backup":{"Close":"a"}}"#), Some(Request::Backup(_))));
        assert!(matches!(decode(r#""About""#), Some(Request::Cluster(ClusterRpc::About))));
        assert!(matches!(decode(r#"{"PluginRoute":""}"#), Some(Request::Plugin(PluginRpc::PluginRoute(_)))));
        assert!(matches!(decode(r#"{"Index":""}"#), Some(Request::Search(SearchRpc::Index(_)))));
        assert!(decode(r#""Unknown""#).is_none());
    }
}
