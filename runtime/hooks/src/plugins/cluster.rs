//! The node RPCs of the plugin host. Each node runs its own plugin processes.

use super::Plugins;
use super::error::{PluginError, Result};
use super::proto::{ForwardHttpReq, HttpResponse};
use prost::Message;
use serde::{Deserialize, Serialize};
use wukong_net::rpc::{Base64Bytes, Rpc, RpcClass};

/// Node RPCs between the plugin hosts of a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub enum PluginRpc {
    /// Forwards a `/plugin/httpForward` request, encoded as protobuf, to a plugin on the called node.
    PluginRoute(Base64Bytes),
    /// Makes the called node run [`Plugins::refresh`].
    PluginRefresh,
    /// Requests the result of [`Plugins::cached_state`].
    PluginCache,
}

impl Rpc for PluginRpc {
    fn class(&self) -> RpcClass {
        if matches!(self, Self::PluginRoute(_)) { RpcClass::Slow } else { RpcClass::General }
    }
}

fn decode_protobuf<T: Message + Default>(encoded: &Base64Bytes) -> Result<T> {
    encoded
        .decode()
        .and_then(|bytes| T::decode(&bytes[..]).ok())
        .ok_or_else(|| PluginError::RemoteNode(Base64Bytes::DECODE_ERROR.to_owned()))
}

impl Plugins {
    /// Makes the linked nodes read a committed change. Fails if a node that is still linked does not confirm this.
    pub(super) async fn refresh_other_nodes(&self) -> Result<()> {
        let Some(cluster) = &self.context.cluster else { return Ok(()) };
        let mut responses = cluster.call_linked_nodes::<()>(PluginRpc::PluginRefresh).await.into_iter();
        let failure = responses.find_map(|(node, response)| response.err().filter(|_| cluster.link(node).is_some()));
        failure.map_or(Ok(()), |error| Err(PluginError::NotApplied(error.msg)))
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
