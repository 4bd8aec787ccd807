//! Plugins in a cluster: each node runs its own processes, and all have the same configurations and bindings.
//!
//! A change first learns what a majority knows, so it comes after all that were answered. It is answered when every linked node has it on
//! disk. A node that was away gets it from any other as soon as they are linked.

use super::proto::{ForwardHttpReq, HttpResponse};
use super::records::PluginRecords;
use super::shared::{EntryKey, SharedState, VersionVector};
use super::{Plugins, limits};
use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::time::sleep;
use wukong_api::ids::NodeId;
use wukong_net::cluster::Cluster;
use wukong_net::rpc::{Base64Bytes, Rpc, RpcClass};

/// Node RPCs between the plugin hosts of a cluster.
#[derive(Debug, Serialize, Deserialize)]
#[allow(clippy::enum_variant_names, reason = "the variant names are the wire format")]
pub enum PluginRpc {
    /// Response: the node's plugin configurations and bindings, if they are newer than this version.
    PluginFetch(VersionVector),
    /// Carries the sender's plugin configurations and bindings.
    PluginChanges(SharedState),
    /// `/plugin/httpForward`.
    PluginRoute(Base64Bytes),
}

impl Rpc for PluginRpc {
    fn class(&self) -> RpcClass {
        if matches!(self, Self::PluginRoute(_)) { RpcClass::Slow } else { RpcClass::General }
    }
}

/// The answers of all nodes that are still linked afterwards, which have to make a majority with this one.
async fn call_quorum<T: DeserializeOwned + Send + 'static>(
    cluster: &Arc<Cluster>,
    request: PluginRpc,
) -> Result<Vec<T>, String> {
    let mut responses = Vec::new();
    for (node, response) in cluster.call_linked_nodes(request).await {
        match response {
            Ok(response) => responses.push(response),
            Err(error) if cluster.link(node).is_some() => return Err(error.msg),
            Err(_) => {}
        }
    }
    if 2 * (responses.len() + 1) <= cluster.nodes().len() {
        return Err("no majority of the nodes answers".to_owned());
    }
    Ok(responses)
}

fn unpack<T: Message + Default>(packed: &Base64Bytes) -> Result<T, String> {
    packed.decode().and_then(|bytes| T::decode(&bytes[..]).ok()).ok_or_else(|| Base64Bytes::DECODE_ERROR.to_owned())
}

impl Plugins {
    /// Changes what `key` names at all nodes, and hands a configuration to the plugins that run.
    pub(super) async fn apply_change(
        self: &Arc<Self>,
        key: EntryKey,
        change: impl FnOnce(&mut PluginRecords) -> Result<(), String> + Send + 'static,
    ) -> Result<(), String> {
        let Some(cluster) = &self.context.cluster else {
            self.update_records(change).await?;
            return self.push_config(&key).await;
        };
        let _guard = self.change_lock.lock().await;
        let updates =
            call_quorum::<Option<SharedState>>(cluster, PluginRpc::PluginFetch(self.records().shared.version.clone()))
                .await;
        let updates = updates
            .map_err(|reason| format!("nothing was changed: {reason}. See `wukongim cluster status`, and try again"))?;
        for shared in updates.into_iter().flatten() {
            self.merge(shared).await?;
        }
        let (node, changed_key) = (cluster.node(), key.clone());
        self.update_records(move |records| records.apply_shared_change(node, changed_key, change)).await?;
        let broadcast = call_quorum::<()>(cluster, PluginRpc::PluginChanges(self.records().shared.clone()));
        let (broadcast_result, push_result) = tokio::join!(broadcast, self.push_config(&key));
        broadcast_result.map_err(|reason| {
            format!("it is stored at this node, and the others get it as soon as they can: {reason}")
        })?;
        push_result
    }

    /// This node's copy, if it knows more than `version`.
    #[must_use]
    pub fn shared_state_if_newer(&self, version: &VersionVector) -> Option<SharedState> {
        let shared = &self.records().shared;
        shared.has_updates_for(version).then(|| shared.clone())
    }

    /// Takes over the changes that another node knows, to the end even if the caller goes away.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn merge(self: &Arc<Self>, shared: SharedState) -> Result<(), String> {
        let plugins = self.clone();
        let merge_task = async move {
            // The same change may come from two nodes, and neither is answered before the plugin has it.
            let _guard = plugins.merge_lock.lock().await;
            let before = plugins.records();
            let merge = |records: &mut PluginRecords| {
                records.merge(shared);
                Ok(())
            };
            plugins.update_records(merge).await?;
            for (plugin_no, plugin) in &plugins.records().installed {
                if before.installed.get(plugin_no).is_none_or(|previous| previous.config_json() != plugin.config_json())
                    && let Err(reason) = plugins.push_config(&EntryKey::Config { no: plugin_no.clone() }).await
                {
                    tracing::warn!("the plugin {plugin_no} was configured at another node; {reason}");
                }
            }
            Ok(())
        };
        tokio::spawn(merge_task).await.unwrap_or_else(|_| Err("the server is stopping".to_owned()))
    }

    /// Tells a node of all changes, again on each new link: the node that made one may have died before it had told everybody.
    pub(super) async fn sync_to_node(self: Arc<Self>, cluster: Arc<Cluster>, node: NodeId) {
        self.wait_until(|state| !state.records.shared.is_empty()).await;
        let mut last_synced = None;
        loop {
            sleep(limits::SYNC_INTERVAL).await;
            let records = self.records();
            let current = cluster.link(node).map(|link| (link, records.shared.version.clone()));
            if current.is_some() && current != last_synced {
                match cluster.call(node, &PluginRpc::PluginChanges(records.shared.clone())).await {
                    Ok(()) => last_synced = current,
                    Err(_) => sleep(limits::SYNC_RETRY_BACKOFF).await,
                }
            }
        }
    }

    /// `/plugin/httpForward`.
    pub(super) async fn forward_http(&self, forward: ForwardHttpReq) -> Result<HttpResponse, String> {
        let Some(id) = u64::try_from(forward.to_node_id).ok().filter(|id| ![0, self.context.node_id].contains(id))
        else {
            return self
                .route(&forward.plugin_no, &forward.request.unwrap_or_default())
                .await
                .map_err(|e| e.to_string());
        };
        let target = self.context.cluster.as_ref().and_then(|cluster| Some((cluster, cluster.find_remote_node(id)?)));
        let (cluster, node) =
            target.ok_or_else(|| format!("there is no node {id}: /cluster/config names the nodes"))?;
        let packed = Base64Bytes::encode(&ForwardHttpReq { to_node_id: 0, ..forward }.encode_to_vec());
        unpack(&cluster.call(node, &PluginRpc::PluginRoute(packed)).await.map_err(|error| error.msg)?)
    }

    /// The same for a plugin of another node.
    ///
    /// # Errors
    /// The plugin does not run here, or gives no answer.
    pub async fn handle_forwarded_http(&self, request: &Base64Bytes) -> Result<Base64Bytes, String> {
        Ok(Base64Bytes::encode(&self.forward_http(unpack(request)?).await?.encode_to_vec()))
    }
}
