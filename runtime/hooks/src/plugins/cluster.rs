//! Replicates plugin configurations and bot bindings (together, the *shared state*) across a cluster. A *bot binding*
//! makes a plugin receive the messages for one user. This module also forwards HTTP requests to plugins on other nodes,
//! because each node runs its own plugin processes.
//!
//! Before a node makes a change, it fetches the shared state from a majority of the nodes. This orders the new change
//! after all acknowledged changes. The change is acknowledged when every connected node has it on disk, and these nodes
//! form a majority. A node that was disconnected receives the change from any other node after it reconnects.

use super::error::{PluginError, Result};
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
    /// Fetches the shared state of the called node. Contains the caller's version vector, which identifies the latest
    /// change that the caller has from each node. The response is `None` if the caller already has all changes of the
    /// called node.
    PluginFetch(VersionVector),
    /// Contains the caller's whole shared state, which the called node merges into its own.
    PluginChanges(SharedState),
    /// Forwards a `/plugin/httpForward` request, encoded as protobuf, to a plugin on the called node.
    PluginRoute(Base64Bytes),
}

impl Rpc for PluginRpc {
    fn class(&self) -> RpcClass {
        if matches!(self, Self::PluginRoute(_)) { RpcClass::Slow } else { RpcClass::General }
    }
}

/// Sends `request` to all connected nodes and returns their responses.
///
/// Returns an error if the call fails for a node that is still connected, or if the responding nodes plus the local
/// node do not form a majority.
async fn call_quorum<T: DeserializeOwned + Send + 'static>(
    cluster: &Arc<Cluster>,
    request: PluginRpc,
) -> Result<Vec<T>> {
    let mut responses = Vec::new();
    for (node, response) in cluster.call_linked_nodes(request).await {
        match response {
            Ok(response) => responses.push(response),
            Err(error) if cluster.link(node).is_some() => return Err(PluginError::RemoteNode(error.msg)),
            // The node has disconnected. It receives the changes after it reconnects.
            Err(_) => {}
        }
    }
    if 2 * (responses.len() + 1) <= cluster.nodes().len() {
        return Err(PluginError::NoMajority);
    }
    Ok(responses)
}

fn decode_protobuf<T: Message + Default>(encoded: &Base64Bytes) -> Result<T> {
    encoded
        .decode()
        .and_then(|bytes| T::decode(&bytes[..]).ok())
        .ok_or_else(|| PluginError::RemoteNode(Base64Bytes::DECODE_ERROR.to_owned()))
}

impl Plugins {
    /// Applies a change to the entry `key` on all nodes. A changed configuration is also sent to the running plugin.
    pub(super) async fn apply_change(
        self: &Arc<Self>,
        key: EntryKey,
        change: impl FnOnce(&mut PluginRecords) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let Some(cluster) = &self.context.cluster else {
            self.update_records(change).await?;
            return self.push_config(&key).await;
        };
        let _guard = self.change_lock.lock().await;
        let updates =
            call_quorum::<Option<SharedState>>(cluster, PluginRpc::PluginFetch(self.records().shared.version.clone()))
                .await;
        let updates = updates.map_err(|reason| PluginError::NotChanged(reason.into()))?;
        for shared in updates.into_iter().flatten() {
            self.merge(shared).await?;
        }
        let (node, changed_key) = (cluster.node(), key.clone());
        self.update_records(move |records| records.apply_shared_change(node, changed_key, change)).await?;
        let broadcast = call_quorum::<()>(cluster, PluginRpc::PluginChanges(self.records().shared.clone()));
        let (broadcast_result, push_result) = tokio::join!(broadcast, self.push_config(&key));
        broadcast_result.map_err(|reason| PluginError::NotReplicated(reason.into()))?;
        push_result
    }

    /// Returns this node's shared state if it has changes that `version` does not cover.
    #[must_use]
    pub fn shared_state_if_newer(&self, version: &VersionVector) -> Option<SharedState> {
        let shared = &self.records().shared;
        shared.has_updates_for(version).then(|| shared.clone())
    }

    /// Merges the shared state of another node, and sends changed configurations to the running plugins. The merge
    /// completes even if the returned future is dropped.
    ///
    /// # Errors
    /// Returns an error if the records cannot be written to disk or the server is shutting down.
    pub async fn merge(self: &Arc<Self>, shared: SharedState) -> Result<()> {
        let plugins = self.clone();
        let merge_task = async move {
            // The same change can arrive from two nodes at once. The lock makes the second merge wait until the first
            // one has sent the new configuration to the plugin.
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
                    tracing::warn!(plugin = %plugin_no, error = %reason, "failed to apply replicated plugin config");
                }
            }
            Ok(())
        };
        tokio::spawn(merge_task).await.unwrap_or_else(|_| Err(PluginError::Stopping))
    }

    /// Sends the shared state to `node` after every change and after every reconnect. Polls for both once per
    /// [`limits::SYNC_INTERVAL`], and never returns.
    ///
    /// Every node also sends the changes that other nodes made, because the node that made a change can crash before
    /// all nodes have received it.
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

    /// Handles `/plugin/httpForward`: calls the `Route` hook (the HTTP handler) of a plugin on the node
    /// `forward.to_node_id`. An id of 0 or less means the local node.
    pub(super) async fn forward_http(&self, forward: ForwardHttpReq) -> Result<HttpResponse> {
        let Some(id) = u64::try_from(forward.to_node_id).ok().filter(|id| ![0, self.context.node_id].contains(id))
        else {
            return Ok(self.route(&forward.plugin_no, &forward.request.unwrap_or_default()).await?);
        };
        let target = self.context.cluster.as_ref().and_then(|cluster| Some((cluster, cluster.find_remote_node(id)?)));
        let (cluster, node) = target.ok_or_else(|| {
            PluginError::Invalid(format!("node {id} does not exist: /cluster/config lists the nodes"))
        })?;
        let encoded = Base64Bytes::encode(&ForwardHttpReq { to_node_id: 0, ..forward }.encode_to_vec());
        decode_protobuf(
            &cluster
                .call(node, &PluginRpc::PluginRoute(encoded))
                .await
                .map_err(|error| PluginError::RemoteNode(error.msg))?,
        )
    }

    /// Handles a `/plugin/httpForward` request that another node forwarded. The request and the response are encoded as
    /// protobuf.
    ///
    /// # Errors
    /// Returns an error if the request is malformed, the plugin is not running on this node, or the call to the plugin
    /// fails.
    pub async fn handle_forwarded_http(&self, request: &Base64Bytes) -> Result<Base64Bytes> {
        Ok(Base64Bytes::encode(&self.forward_http(decode_protobuf(request)?).await?.encode_to_vec()))
    }
}
