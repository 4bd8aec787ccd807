//! The node RPCs of the plugin host. Each node runs its own plugin processes.

use super::Plugins;
use super::error::{PluginError, Result};
use super::proto::{ForwardHttpReq, HttpResponse};
use prost::Message;
use serde::{Deserialize, Serialize};
use wukong_api::ids::{NodeId, SlotId};
use wukong_api::store::rows::Replica;
use wukong_api::store::topology::SlotPlacement;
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

/// Returns whether the leader of a slot is one of the `updated` nodes, and no election can succeed without one of them.
fn is_slot_updated(placement: &SlotPlacement, leader: u64, updated: &[NodeId]) -> bool {
    let blocks_election =
        |voters: &[Replica]| 2 * voters.iter().filter(|v| updated.contains(&v.node)).count() >= voters.len();
    updated.iter().any(|node| u64::from(node.0) == leader)
        && blocks_election(&placement.target.voters)
        && blocks_election(&placement.moving_from)
}

impl Plugins {
    /// Makes the linked nodes read a committed change, and returns the nodes that use it. Fails if a node that is still
    /// linked does not confirm this.
    pub(super) async fn refresh_other_nodes(&self) -> Result<Vec<NodeId>> {
        let Some(cluster) = &self.context.cluster else { return Ok(Vec::new()) };
        let mut updated = vec![cluster.node()];
        for (node, response) in cluster.call_linked_nodes::<()>(PluginRpc::PluginRefresh).await {
            match response {
                Ok(()) => updated.push(node),
                Err(error) if cluster.link(node).is_some() => return Err(PluginError::NotApplied(error.msg)),
                Err(_) => {}
            }
        }
        Ok(updated)
    }

    /// Fails if a node can lead a slot without a change that only the `updated` nodes have.
    pub(super) async fn check_slots_updated(&self, updated: &[NodeId]) -> Result<()> {
        let Some(cluster) = &self.context.cluster else { return Ok(()) };
        let slots = Vec::from_iter((0..wukong_util::limits::SLOTS).map(SlotId));
        let leaders = cluster.slot_leaders(&slots).await.unwrap_or_default();
        let topology = cluster.topology();
        for (slot, placement) in topology.slots.iter().take(slots.len()).enumerate() {
            if !leaders.get(slot).is_some_and(|leader| is_slot_updated(placement, *leader, updated)) {
                return Err(PluginError::NotApplied(format!(
                    "the leader or most voters of slot {slot} are unreachable. Check `wukongim cluster status`."
                )));
            }
        }
        Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_must_reach_leader_and_every_quorum() {
        let voters = |nodes: [u16; 3]| nodes.map(|n| Replica { node: NodeId(n), ..Replica::default() }).to_vec();
        let (mut placement, updated) = (SlotPlacement::default(), [1, 2].map(NodeId));
        placement.target.voters = voters([1, 2, 3]);
        assert_eq!([0, 1, 3].map(|leader| is_slot_updated(&placement, leader, &updated)), [false, true, false]);
        assert!(!is_slot_updated(&placement, 1, &updated[..1]));
        placement.moving_from = voters([1, 3, 4]);
        assert!(!is_slot_updated(&placement, 1, &updated));
    }
}
