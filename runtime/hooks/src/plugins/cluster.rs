//! Replicates plugin configurations and bot bindings (together, the *shared state*) across a cluster. A *bot binding*
//! makes a plugin receive the messages for one user. This module also forwards HTTP requests to plugins on other nodes,
//! because each node runs its own plugin processes.
//!
//! Before a node makes a change, it fetches the shared state from a majority of the nodes. This orders the new change
//! after all acknowledged changes. The change is acknowledged when every connected node has it on disk, and these nodes
//! form a majority. A node that was disconnected receives the change from any other node after it reconnects.
//! The module `quorum` keeps these rules valid when the members change.

use super::error::{PluginError, Result};
use super::proto::{ForwardHttpReq, HttpResponse};
use super::quorum::{Vote, Voters, Votes, leaving_nodes};
use super::records::PluginRecords;
use super::shared::{EntryKey, SharedState, VersionVector};
use super::{Plugins, limits};
use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::sleep;
use wukong_api::ids::NodeId;
use wukong_net::cluster::Cluster;
use wukong_net::rpc::{Base64Bytes, Rpc, RpcClass};
use wukong_util::sync::lock;

/// Node RPCs between the plugin hosts of a cluster.
#[derive(Debug, Serialize, Deserialize)]
#[allow(clippy::enum_variant_names, reason = "the variant names are the wire format")]
pub enum PluginRpc {
    /// Fetches the shared state of the called node. Contains the caller's version vector, which identifies the latest
    /// change that the caller has from each store. The response is that of [`Plugins::handle_fetch`].
    PluginFetch(VersionVector),
    /// Contains the caller's whole shared state, which the called node merges into its own. The response is a
    /// [`Vote`].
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
/// Returns an error if the call fails for a node that is still connected.
async fn call_connected<T: DeserializeOwned + Send + 'static>(
    cluster: &Arc<Cluster>,
    request: PluginRpc,
) -> Result<BTreeMap<NodeId, T>> {
    let mut responses = BTreeMap::new();
    for (node, response) in cluster.call_linked_nodes(request).await {
        match response {
            Ok(response) => responses.extend([(node, response)]),
            Err(error) if cluster.link(node).is_some() => return Err(PluginError::RemoteNode(error.msg)),
            // The node has disconnected. It receives the changes after it reconnects.
            Err(_) => {}
        }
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
        let not_changed = |reason: PluginError| PluginError::NotChanged(reason.into());
        let (voters, votes) = self.fetch_changes(cluster).await.map_err(not_changed)?;
        voters.check_majority(&votes).and_then(|()| voters.check_complete(&votes)).map_err(not_changed)?;
        let own_record = cluster.topology().node(cluster.node()).map(|record| record.worker_id);
        let (writer, changed_key) = (own_record.ok_or(PluginError::Stopping)?, key.clone());
        self.update_records(move |records| records.apply_shared_change(writer, changed_key, change)).await?;
        let (broadcast_result, push_result) = tokio::join!(self.broadcast(cluster, &voters), self.push_config(&key));
        broadcast_result.map_err(|reason| PluginError::NotReplicated(reason.into()))?;
        push_result
    }

    /// Returns this node's current voters, and whether its shared state is complete for them.
    pub(super) fn vote(&self, cluster: &Cluster) -> Vote {
        let topology = cluster.topology();
        let voters = Voters::of(&topology);
        let is_complete = voters == Voters::initial(&topology) || lock(&self.complete_for).as_ref() == Some(&voters);
        Vote { voters, is_complete, leaving: leaving_nodes(&topology) }
    }

    /// Merges the shared states of all connected nodes. Returns the local node's voters, and the votes of all nodes.
    async fn fetch_changes(self: &Arc<Self>, cluster: &Arc<Cluster>) -> Result<(Voters, Votes)> {
        let own = self.vote(cluster);
        let (voters, mut votes) = (own.voters.clone(), Votes::from([(cluster.node(), own)]));
        let request = PluginRpc::PluginFetch(self.records().shared.version.clone());
        for (node, (vote, shared)) in call_connected::<(Vote, Option<SharedState>)>(cluster, request).await? {
            if let Some(shared) = shared {
                self.merge(shared).await?;
            }
            votes.insert(node, vote);
        }
        if voters.check_complete(&votes).is_ok() {
            *lock(&self.complete_for) = Some(voters.clone());
        }
        Ok((voters, votes))
    }

    /// Sends the shared state to all connected nodes. Fails unless a majority of `voters` then has it.
    async fn broadcast(&self, cluster: &Arc<Cluster>, voters: &Voters) -> Result<()> {
        let own = self.vote(cluster);
        let request = PluginRpc::PluginChanges(self.records().shared.clone());
        let mut votes = call_connected::<Vote>(cluster, request).await?;
        votes.insert(cluster.node(), own);
        voters.check_majority(&votes)
    }

    /// Handles a [`PluginRpc::PluginFetch`] request. Returns this node's vote, and its shared state if that has changes
    /// that `version` does not cover.
    #[must_use]
    pub fn handle_fetch(&self, cluster: &Cluster, version: &VersionVector) -> (Vote, Option<SharedState>) {
        // The vote comes first, so that the state has every change that this node has confirmed for earlier voters.
        let vote = self.vote(cluster);
        let shared = &self.records().shared;
        (vote, shared.has_updates_for(version).then(|| shared.clone()))
    }

    /// Handles a [`PluginRpc::PluginChanges`] request. Returns this node's vote after it has stored `shared`.
    ///
    /// # Errors
    /// Returns an error if the records cannot be written to disk or the server is shutting down.
    pub async fn handle_changes(self: &Arc<Self>, cluster: &Cluster, shared: SharedState) -> Result<Vote> {
        self.merge(shared).await.map(|()| self.vote(cluster))
    }

    /// Merges the shared state of another node, and sends changed configurations to the running plugins. The merge
    /// completes even if the returned future is dropped.
    pub(super) async fn merge(self: &Arc<Self>, shared: SharedState) -> Result<()> {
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

    /// Makes the shared state complete after each change of the voters, so that a later change needs only a majority.
    /// Never returns.
    pub(super) async fn complete_state(self: Arc<Self>, cluster: Arc<Cluster>) {
        loop {
            sleep(limits::SYNC_INTERVAL).await;
            if !self.vote(&cluster).is_complete
                && !self.fetch_changes(&cluster).await.is_ok_and(|_| self.vote(&cluster).is_complete)
            {
                sleep(limits::SYNC_RETRY_BACKOFF).await;
            }
        }
    }

    /// Sends the shared state to the node that currently has `ordinal`, after every change and after every reconnect.
    /// Polls for both once per [`limits::SYNC_INTERVAL`], and never returns.
    ///
    /// Every node also sends the changes that other nodes made, because the node that made a change can crash before
    /// all nodes have received it.
    pub(super) async fn sync_to_node(self: Arc<Self>, cluster: Arc<Cluster>, ordinal: u8) {
        self.wait_until(|state| !state.records.shared.is_empty()).await;
        let mut last_synced = None;
        loop {
            sleep(limits::SYNC_INTERVAL).await;
            let (records, topology) = (self.records(), cluster.topology());
            let record = topology.admitted_nodes().find(|record| record.ordinal == ordinal);
            let Some(link) = record.and_then(|record| cluster.link(record.replica.node)) else { continue };
            let current = Some((link, records.shared.version.clone()));
            if current != last_synced {
                match cluster.call::<Vote>(link.node, &PluginRpc::PluginChanges(records.shared.clone())).await {
                    Ok(_) => last_synced = current,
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
