//! Plugins in a cluster: each node runs its own processes, and all have the same configurations and bindings.
//!
//! A change first learns what a majority knows, so it comes after all that were answered. It is answered when every linked node has it on
//! disk. A node that was away gets it from any other as soon as they are linked.

use super::proto::{ForwardHttpReq, HttpResponse};
use super::records::Records;
use super::shared::{Key, Shared, Version};
use super::{Plugins, limits};
use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::time::sleep;
use wukong_api::ids::NodeId;
use wukong_net::cluster::Cluster;
use wukong_net::rpc::{Packed, Rpc, RpcClass};

/// Node RPCs between the plugin hosts of a cluster.
#[derive(Debug, Serialize, Deserialize)]
#[allow(clippy::enum_variant_names, reason = "the variant names are the wire format")]
pub enum PluginRpc {
    /// Response: the node's plugin configurations and bindings, if they are newer than this version.
    PluginNews(Version),
    /// Carries the sender's plugin configurations and bindings.
    PluginChanges(Shared),
    /// `/plugin/httpForward`.
    PluginRoute(Packed),
}

impl Rpc for PluginRpc {
    fn class(&self) -> RpcClass {
        if matches!(self, Self::PluginRoute(_)) { RpcClass::Slow } else { RpcClass::General }
    }
}

/// The answers of all nodes that are still linked afterwards, which have to make a majority with this one.
async fn ask_all<T: DeserializeOwned + Send + 'static>(
    cluster: &Arc<Cluster>,
    request: PluginRpc,
) -> Result<Vec<T>, String> {
    let mut answers = Vec::new();
    for (node, answer) in cluster.ask_linked(request).await {
        match answer {
            Ok(answer) => answers.push(answer),
            Err(failed) if cluster.link(node).is_some() => return Err(failed.msg),
            Err(_) => {}
        }
    }
    if 2 * (answers.len() + 1) <= cluster.nodes().len() {
        return Err("no majority of the nodes answers".to_owned());
    }
    Ok(answers)
}

fn unpack<T: Message + Default>(packed: &Packed) -> Result<T, String> {
    packed.bytes().and_then(|bytes| T::decode(&bytes[..]).ok()).ok_or_else(|| Packed::ODD.to_owned())
}

impl Plugins {
    /// Changes what `key` names at all nodes, and hands a configuration to the plugins that run.
    pub(super) async fn change(
        self: &Arc<Self>,
        key: Key,
        change: impl FnOnce(&mut Records) -> Result<(), String> + Send + 'static,
    ) -> Result<(), String> {
        let Some(cluster) = &self.home.cluster else {
            self.store(change).await?;
            return self.hand_over(&key).await;
        };
        let _in_turn = self.changing.lock().await;
        let news =
            ask_all::<Option<Shared>>(cluster, PluginRpc::PluginNews(self.records().shared.version.clone())).await;
        let news =
            news.map_err(|why| format!("nothing was changed: {why}. See `wukongim cluster status`, and try again"))?;
        for shared in news.into_iter().flatten() {
            self.merge(shared).await?;
        }
        let (node, changed) = (cluster.node(), key.clone());
        self.store(move |records| records.share(node, changed, change)).await?;
        let telling = ask_all::<()>(cluster, PluginRpc::PluginChanges(self.records().shared.clone()));
        let (told, handed) = tokio::join!(telling, self.hand_over(&key));
        told.map_err(|why| format!("it is stored at this node, and the others get it as soon as they can: {why}"))?;
        handed
    }

    /// This node's copy, if it knows more than `version`.
    #[must_use]
    pub fn news(&self, version: &Version) -> Option<Shared> {
        let shared = &self.records().shared;
        shared.has_news_for(version).then(|| shared.clone())
    }

    /// Takes over the changes that another node knows, to the end even if the caller goes away.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn merge(self: &Arc<Self>, shared: Shared) -> Result<(), String> {
        let plugins = self.clone();
        let merging = async move {
            // The same change may come from two nodes, and neither is answered before the plugin has it.
            let _in_turn = plugins.merging.lock().await;
            let before = plugins.records();
            let merge = |records: &mut Records| {
                records.merge(shared);
                Ok(())
            };
            plugins.store(merge).await?;
            for (no, plugin) in &plugins.records().installed {
                if before.installed.get(no).is_none_or(|was| was.config_json() != plugin.config_json())
                    && let Err(why) = plugins.hand_over(&Key::Config { no: no.clone() }).await
                {
                    tracing::warn!("the plugin {no} was configured at another node; {why}");
                }
            }
            Ok(())
        };
        tokio::spawn(merging).await.unwrap_or_else(|_| Err("the server is stopping".to_owned()))
    }

    /// Tells a node of all changes, again on each new link: the node that made one may have died before it had told everybody.
    pub(super) async fn spread(self: Arc<Self>, cluster: Arc<Cluster>, node: NodeId) {
        self.until(|state| !state.records.shared.is_unused()).await;
        let mut told = None;
        loop {
            sleep(limits::SPREAD).await;
            let records = self.records();
            let due = cluster.link(node).map(|link| (link, records.shared.version.clone()));
            if due.is_some() && due != told {
                match cluster.ask(node, &PluginRpc::PluginChanges(records.shared.clone())).await {
                    Ok(()) => told = due,
                    Err(_) => sleep(limits::SPREAD_AGAIN).await,
                }
            }
        }
    }

    /// `/plugin/httpForward`.
    pub(super) async fn forward(&self, forward: ForwardHttpReq) -> Result<HttpResponse, String> {
        let Some(id) = u64::try_from(forward.to_node_id).ok().filter(|id| ![0, self.home.node_id].contains(id)) else {
            return self
                .route(&forward.plugin_no, &forward.request.unwrap_or_default())
                .await
                .map_err(|e| e.to_string());
        };
        let found = self.home.cluster.as_ref().and_then(|cluster| Some((cluster, cluster.other(id)?)));
        let (cluster, node) = found.ok_or_else(|| format!("there is no node {id}: /cluster/config names the nodes"))?;
        let there = Packed::of(&ForwardHttpReq { to_node_id: 0, ..forward }.encode_to_vec());
        unpack(&cluster.ask(node, &PluginRpc::PluginRoute(there)).await.map_err(|failed| failed.msg)?)
    }

    /// The same for a plugin of another node.
    ///
    /// # Errors
    /// The plugin does not run here, or gives no answer.
    pub async fn forwarded(&self, request: &Packed) -> Result<Packed, String> {
        Ok(Packed::of(&self.forward(unpack(request)?).await?.encode_to_vec()))
    }
}
