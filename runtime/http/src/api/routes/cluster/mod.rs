//! Routes for client address discovery (http-api 10) and leadership transfer (docs/operations/cluster.md).

pub(super) mod changes;
pub(super) mod compat;
mod progress;
mod replication;
pub(super) mod status;
pub(super) mod upgrade;

use super::clock;
use super::prelude::*;
use super::probes::check_readiness;
use crate::api::metrics::shard_totals;
use crate::auth::Resource;
use std::collections::BTreeMap;
use wukong_api::api::TransferSlot;
use wukong_api::bootstrap::BootstrapPlan;
use wukong_api::error::Refusal;
use wukong_api::ids::{NodeId, SlotId, slot_of};
use wukong_api::status::MemberState;
use wukong_net::cluster::{Addresses, Cluster, ProcessInfo};
use wukong_types::cluster::{ClientAddresses, RouteGroup, RouteQuery};
use wukong_util::limits::SLOTS;
use wukong_util::time_format::format_duration;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Cluster":
        get_own_route,
        get_route,
        get_routes,
        transfer_slot.console(&[Write(Resource::Cluster)]),
    }
}

/// Resolves a node id from a request. Returns the cluster and the node if `id` is another node, `None` if `id` is 0 or
/// the local node, and an error if the node is unknown.
pub(super) fn remote_node(api: &Api, id: u64) -> Result<Option<(&Cluster, NodeId)>, HttpError> {
    if id == 0 || id == api.node_id {
        return Ok(None);
    }
    let remote = api.cluster.as_deref().and_then(|cluster| Some((cluster, cluster.find_remote_node(id)?)));
    remote.map(Some).ok_or_else(|| {
        let ids = api.cluster.as_ref().map(|cluster| Vec::from_iter(cluster.nodes().iter().map(|node| node.0)));
        let members = ids.map_or_else(String::new, |ids| format!(" in a cluster with nodes {ids:?}"));
        HttpError::new(format!("node {id} does not exist; this is node {}{members}", api.node_id))
    })
}

/// Returns the id of each slot's leader node, indexed by slot, with 0 for a slot without a leader. The leaders come
/// from a local shard. Returns `None` if that shard does not respond.
pub(in crate::api) async fn slot_leaders(api: &Api) -> Option<Vec<u64>> {
    wait_for_leaders(api, &[]).await
}

/// Like [`slot_leaders`], but waits for a leadership transfer of the slots in `required` (see
/// [`Cluster::slot_leaders`]).
pub(super) async fn wait_for_leaders(api: &Api, required: &[SlotId]) -> Option<Vec<u64>> {
    let Some(cluster) = &api.cluster else { return Some(vec![api.node_id; usize::from(SLOTS)]) };
    cluster.slot_leaders(required).await
}

async fn node_addresses(api: &Api, id: u64) -> Result<Addresses, HttpError> {
    let Some((cluster, node)) = remote_node(api, id)? else { return Ok(api.addresses.clone()) };
    cluster.addresses(node).await.ok_or_else(|| HttpError::new(format!("node {node} is unreachable")))
}

/// Returns the addresses that the API publishes.
pub(super) fn client_addresses(Addresses { tcp_addr, ws_addr, wss_addr, .. }: Addresses) -> ClientAddresses {
    ClientAddresses { tcp_addr, ws_addr, wss_addr }
}

/// Groups `uids` by the node that they should connect to, and returns each group with that node's addresses. The result
/// has at least one group.
///
/// If the query specifies a node, all uids are assigned to that node. Otherwise, each uid is assigned to the leader of
/// its slot. If that leader is unknown, is unreachable or has withdrawn, the local node is used, because any node can
/// serve any user. A node that has withdrawn returns other nodes in place of itself, and fails if it reaches none. A
/// node that drains, or is joining, leaving or retired, counts as withdrawn.
async fn group_uids_by_node<'a>(
    api: &Api,
    query: RouteQuery,
    uids: Vec<&'a str>,
) -> Result<Vec<(ClientAddresses, Vec<&'a str>)>, HttpError> {
    let select_addresses = |addresses: Addresses| match query.intranet {
        1 => ClientAddresses { tcp_addr: addresses.intranet_tcp_addr, ..ClientAddresses::default() },
        _ => client_addresses(addresses),
    };
    if let Some(id) = query.node_id.or(query.node_id_camel).or(query.node_id_upper) {
        if id == 0 {
            return Err(HttpError::new(format!("node_id must be a positive integer; this is node {}", api.node_id)));
        }
        return Ok(vec![(select_addresses(node_addresses(api, id).await?), uids)]);
    }
    let has_withdrawn =
        api.core.health().withdrawn || api.core.is_draining() || api.core.member_state() != MemberState::Active;
    let Some(cluster) = api.cluster.as_deref().filter(|_| has_withdrawn || !uids.is_empty()) else {
        return Ok(vec![(select_addresses(api.addresses.clone()), uids)]);
    };
    let (leaders, withdrawn) = tokio::join!(slot_leaders(api), cluster.withdrawn_peers());
    let leaders = leaders.unwrap_or_default();
    let withdrawn = withdrawn.unwrap_or_default();
    let linked = cluster.links().into_iter().map(|link| link.node);
    let serving_peers: Vec<u64> = linked.filter(|node| !withdrawn.contains(node)).map(|node| node.0.into()).collect();
    let nodes = RouteCandidates { local: api.node_id, has_withdrawn, leaders, serving_peers };
    let groups = nodes.assign(&uids, |id| node_addresses(api, id)).await?;
    Ok(groups.into_iter().map(|(addresses, uids)| (select_addresses(addresses), uids)).collect())
}

/// The nodes to which `/route` can send users.
struct RouteCandidates {
    /// The id of the local node.
    local: u64,
    /// Whether the local node has withdrawn.
    has_withdrawn: bool,
    /// The leader of each slot, indexed by slot.
    leaders: Vec<u64>,
    /// The linked nodes that have not withdrawn.
    serving_peers: Vec<u64>,
}

impl RouteCandidates {
    /// Groups `uids` by node, and gets the addresses of each node from `lookup`. If that fails for another node, its
    /// users are assigned to the remaining nodes. The result has at least one group.
    async fn assign<'a, F: Future<Output = Result<Addresses, HttpError>>>(
        mut self,
        uids: &[&'a str],
        lookup: impl Fn(u64) -> F,
    ) -> Result<Vec<(Addresses, Vec<&'a str>)>, HttpError> {
        'assign: loop {
            if self.has_withdrawn && self.serving_peers.is_empty() {
                let id = self.local;
                return Err(HttpError::new(format!(
                    "node {id} is impaired and reaches no serving node; try another node"
                )));
            }
            let mut groups = Vec::new();
            for (id, uids) in self.group(uids) {
                match lookup(id).await {
                    Ok(addresses) => groups.push((addresses, uids)),
                    Err(error) if id == self.local => return Err(error),
                    Err(_) => {
                        self.serving_peers.retain(|peer| *peer != id);
                        continue 'assign;
                    }
                }
            }
            return Ok(groups);
        }
    }

    /// Groups `uids` by the id of their node. Without uids, the result has one empty group.
    fn group<'a>(&self, uids: &[&'a str]) -> BTreeMap<u64, Vec<&'a str>> {
        let node_for_slot = |slot: usize| {
            choose_node(slot, &self.leaders, &self.serving_peers, self.has_withdrawn).unwrap_or(self.local)
        };
        let mut by_node = BTreeMap::<u64, Vec<&str>>::new();
        if uids.is_empty() {
            by_node.insert(node_for_slot(0), Vec::new());
        }
        for &uid in uids {
            by_node.entry(node_for_slot(slot_of(uid, SLOTS).0.into())).or_default().push(uid);
        }
        by_node
    }
}

/// Returns the node for the users of `slot`, or `None` for the local node. `serving_peers` are the linked nodes that
/// have not withdrawn, and `has_withdrawn` is the state of the local node.
fn choose_node(slot: usize, leaders: &[u64], serving_peers: &[u64], has_withdrawn: bool) -> Option<u64> {
    let leader = leaders.get(slot).filter(|id| serving_peers.contains(id));
    let substitute = || serving_peers.get(slot.checked_rem(serving_peers.len())?).filter(|_| has_withdrawn);
    leader.or_else(substitute).copied()
}

async fn get_route(api: ApiState, Call { body: query, .. }: Call<op::GetRoute>) -> HandlerResult<ClientAddresses> {
    let uids = Vec::from_iter(Some(query.uid.as_str()).filter(|uid| !uid.is_empty()));
    Ok(Json::new(&group_uids_by_node(&api, query.route, uids).await?[0].0))
}

async fn get_own_route(api: ApiState, Call { subject, .. }: Call<op::GetOwnRoute>) -> HandlerResult<ClientAddresses> {
    // The error describes the cluster, which concerns only the operator.
    let groups = group_uids_by_node(&api, RouteQuery::default(), vec![subject.uid.0.as_str()]).await;
    Ok(Json::new(&groups.map_err(|_| Refusal::Busy)?[0].0))
}

async fn get_routes(
    api: ApiState,
    Query(query): Query<op::GetRoutes>,
    Call { body: uids, .. }: Call<op::GetRoutes>,
) -> HandlerResult<Array<RouteGroup>> {
    let groups = group_uids_by_node(&api, query, uids.0.iter().map(Text::as_str).collect()).await?.into_iter();
    let groups =
        groups.map(|(addresses, uids)| RouteGroup { addresses, uids: uids.into_iter().map(String::from).collect() });
    Ok(Json::new(&Array(groups.collect())))
}

/// Returns this node's addresses and status. `/cluster/status` uses them, and other nodes request them by RPC.
pub(super) async fn process_info(api: &Api) -> ProcessInfo {
    ProcessInfo {
        addresses: api.addresses.clone(),
        intranet_tcp_addr: api.addresses.intranet_tcp_addr.clone(),
        api_addr: api.cluster.as_ref().map(|cluster| cluster.api_addr.clone()).unwrap_or_default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime: format_duration(api.started_at.elapsed()),
        connections: shard_totals(api).await.core.connections,
        clock: clock::status(api).await,
        error: check_readiness(api).await.err().unwrap_or_default(),
        impairment: api.core.health().problem(),
        settings: api.settings.status.clone(),
        names_no_peers: api.cluster.as_ref().is_some_and(|c| matches!(c.info.plan, BootstrapPlan::Count(_))),
    }
}

async fn transfer_slot(api: ApiState, Call { body, .. }: Call<op::TransferSlot>) -> HandlerResult {
    let slot = body.slot.and_then(|slot| u16::try_from(slot).ok()).filter(|slot| *slot < SLOTS);
    let slot = slot.ok_or_else(|| HttpError::new(format!("slot is required and must be from 0 to {}", SLOTS - 1)))?;
    let to = u16::try_from(body.node_id).ok().filter(|id| *id != 0);
    let to = to.ok_or_else(|| HttpError::new("node_id is required and must be the id of the slot's new leader"))?;
    // Only checks that the node exists.
    remote_node(&api, to.into())?;
    call_ok(&api, TransferSlot { slot: SlotId(slot), to: NodeId(to) }).await
}

#[cfg(test)]
mod tests {
    use super::{Addresses, HttpError, RouteCandidates, SLOTS, choose_node};

    /// Returns the node to which node 1 sends a user whose slot node 2 leads. The addresses of the nodes in `failing`
    /// cannot be read.
    async fn route(has_withdrawn: bool, failing: &[u64]) -> Option<String> {
        let leaders = vec![2; usize::from(SLOTS)];
        let nodes = RouteCandidates { local: 1, has_withdrawn, leaders, serving_peers: vec![2, 3] };
        let lookup = |id: u64| {
            let addresses = Addresses { tcp_addr: format!("node{id}"), ..Addresses::default() };
            std::future::ready(if failing.contains(&id) { Err(HttpError::new("unreachable")) } else { Ok(addresses) })
        };
        Some(nodes.assign(&["ann"], lookup).await.ok()?.remove(0).0.tcp_addr)
    }

    #[tokio::test]
    async fn withdrawn_node_does_not_return_itself_if_lookup_of_addresses_fails() {
        assert_eq!(route(false, &[2]).await.as_deref(), Some("node1"));
        assert_eq!(route(true, &[]).await.as_deref(), Some("node2"));
        assert_eq!(route(true, &[2]).await.as_deref(), Some("node3"));
        assert_eq!(route(true, &[2, 3]).await, None);
    }

    #[test]
    fn route_avoids_withdrawn_nodes() {
        // Node 1 is the local node. Node 2 has withdrawn, but still leads slot 1.
        let choose = |has_withdrawn| [0, 1, 2].map(|slot| choose_node(slot, &[1, 2, 4], &[3, 4], has_withdrawn));
        assert_eq!(choose(false), [None, None, Some(4)]);
        assert_eq!(choose(true), [Some(3), Some(4), Some(4)]);
        assert_eq!(choose_node(0, &[2], &[], true), None);
    }
}
