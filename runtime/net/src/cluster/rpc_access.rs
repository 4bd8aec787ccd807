//! Restricts node RPCs to the admitted stores of one cluster. The secret alone does not suffice, because a retired
//! store knows it, and so may a second cluster.

use super::ClusterRpc;
use crate::rpc::{self, RpcError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use wukong_api::store::rows::Replica;
use wukong_api::store::topology::Topology;

/// A node RPC from one admitted store to another.
#[derive(Serialize, Deserialize)]
pub(super) struct MemberRequest<R> {
    /// The sender's cluster id.
    pub cluster: u128,
    /// The store that sends the request.
    pub sender: Replica,
    /// The store that must handle the request.
    pub receiver: Replica,
    /// The request of a feature.
    pub request: R,
}

/// Returns the request in `message` if the store `local` of `cluster` may handle it.
///
/// A stale `topology` rejects a newly admitted store. To the sender, that is the same as an unreachable node.
pub(super) fn authorize(
    message: &Bytes,
    cluster: u128,
    local: Replica,
    topology: &Topology,
) -> Result<Bytes, RpcError> {
    let Ok(member) = serde_json::from_slice::<MemberRequest<&RawValue>>(message) else {
        return match rpc::decode(message) {
            // The senders of these requests may not be members, or may not know the current members.
            Some(ClusterRpc::NodeInfo(_) | ClusterRpc::Join(_)) => Ok(message.clone()),
            _ => Err(RpcError::new("the request names no cluster; check that all nodes run the same version")),
        };
    };
    if member.cluster != cluster {
        return Err(RpcError::new(format!(
            "the process at this address belongs to another cluster ({cluster:032x}); check the peer addresses"
        )));
    }
    if member.receiver != local {
        return Err(RpcError::new(format!(
            "the process at this address has another data directory (store {:032x}); try again, and check \
             `wukongim cluster status`",
            local.store.0
        )));
    }
    match [member.sender, local].into_iter().find(|store| !topology.admits(*store)) {
        Some(Replica { node, store }) => Err(RpcError::new(format!(
            "its topology (version {}) does not admit the store {:032x} of node {node}; try again, and check \
             `wukongim cluster status`",
            topology.version, store.0
        ))),
        None => Ok(message.slice_ref(member.request.get().as_bytes())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::bootstrap::{BootstrapPlan, BootstrapState, JoinRequest, Member, NodeInfo, SharedSettings};
    use wukong_api::ids::{NodeId, StoreId};
    use wukong_api::store::topology::NodeState;

    const CLUSTER: u128 = u128::MAX - 1;

    fn store(node: u16, id: u128) -> Replica {
        Replica { node: NodeId(node), store: StoreId(u128::MAX - id) }
    }

    fn topology_of(stores: &[Replica]) -> Topology {
        Topology::bootstrap(&Vec::from_iter(stores.iter().map(|store| (*store, "host:1".to_owned()))), 4, 3)
    }

    /// Passes `message` to the store `store(1, 1)` of [`CLUSTER`].
    fn receive(message: &impl Serialize, topology: &Topology) -> Result<Bytes, RpcError> {
        authorize(&Bytes::from(serde_json::to_vec(message).unwrap()), CLUSTER, store(1, 1), topology)
    }

    fn request(cluster: u128, sender: Replica, receiver: Replica) -> MemberRequest<ClusterRpc> {
        MemberRequest { cluster, sender, receiver, request: ClusterRpc::ProcessInfo }
    }

    #[test]
    fn request_needs_same_cluster_and_admitted_stores_at_both_ends() {
        let (local, peer) = (store(1, 1), store(2, 2));
        let topology = topology_of(&[local, peer]);
        assert_eq!(receive(&request(CLUSTER, peer, local), &topology), Ok(Bytes::from_static(br#""ProcessInfo""#)));
        for (message, cause) in [
            (request(CLUSTER - 1, peer, local), "another cluster"),
            (request(CLUSTER, peer, store(1, 3)), "another data directory"),
            (request(CLUSTER, store(2, 3), local), "does not admit"),
        ] {
            assert!(receive(&message, &topology).unwrap_err().msg.contains(cause), "{cause}");
        }
        for retired in 0..2 {
            let mut topology = topology.clone();
            topology.nodes[retired].state = NodeState::AwaitingStore;
            assert!(receive(&request(CLUSTER, peer, local), &topology).is_err(), "{retired}");
        }
    }

    #[test]
    fn request_of_new_store_succeeds_once_topology_has_it() {
        let (local, newcomer) = (store(1, 1), store(2, 2));
        let message = request(CLUSTER, newcomer, local);
        assert!(receive(&message, &topology_of(&[local])).unwrap_err().msg.contains("try again"));
        assert!(receive(&message, &topology_of(&[local, newcomer])).is_ok());
    }

    #[test]
    fn only_node_info_and_join_need_no_membership() {
        let topology = topology_of(&[store(1, 1)]);
        let member = Member { node: NodeId(2), store: StoreId(2), addr: "host:2".to_owned() };
        let info = NodeInfo::new(member, BootstrapPlan::Join, SharedSettings::new(), BootstrapState::Free);
        let join = JoinRequest { info: info.clone(), level: 1, zone: String::new(), may_replace: false };
        assert!(receive(&ClusterRpc::NodeInfo(Box::new(info)), &topology).is_ok());
        assert!(receive(&ClusterRpc::Join(Box::new(join)), &topology).is_ok());
        assert!(receive(&ClusterRpc::ProcessInfo, &topology).is_err());
        assert!(receive(&serde_json::json!({"Index": ""}), &topology).is_err());
    }
}
