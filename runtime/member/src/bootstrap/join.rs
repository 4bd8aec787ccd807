//! The requests with which an empty node asks a running cluster for admission (docs/internals/membership.md,
//! "Joining").

use super::status::Responses;
use crate::{MemberConfig, MemberError, PeerOptions};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wukong_api::bootstrap::{Bootstrap, ClusterIdentity, JoinRequest, NodeInfo};
use wukong_api::ids::NodeId;
use wukong_api::store::topology::Topology;
use wukong_dir::ClusterId;
use wukong_net::cluster::{ClusterRpc, JoinResponse};
use wukong_net::peers::{RPC_TIMEOUT, RpcTransport, RpcTransportError};
use wukong_net::rpc;

/// Minimum interval between two requests.
pub(super) const JOIN_INTERVAL: Duration = Duration::from_millis(500);
/// Number of requests after which another member is asked, because one member may be cut off from the controller.
const REQUESTS_PER_MEMBER: usize = 20;
/// Maximum time that one response adds to the [`ReplaceTimer`]. Nothing is known about the earlier store while no
/// member responds, so an outage of the cluster must not count as waiting.
const REPLACE_TIMER_STEP_MAX: Duration = Duration::from_secs(5);

type JoinResult = Result<JoinResponse, RpcTransportError>;

/// A member that can handle a request.
struct Candidate<'a> {
    addr: &'a str,
    node: NodeId,
    identity: &'a ClusterIdentity,
    /// Whether the member's cluster has a node with this node's id.
    knows_node_id: bool,
}

/// What an admitted store takes from its cluster.
pub(super) struct Admitted {
    /// A committed topology that admits the store.
    pub topology: Topology,
    /// The cluster's restore history.
    pub restore_info: Value,
    /// The plugin records of the member that has responded.
    pub plugin_records: Value,
}

/// Measures for how long the members have reported that an unreachable store has this node's id.
#[derive(Default)]
struct ReplaceTimer {
    waited: Duration,
    last_report_at: Option<Instant>,
}

impl ReplaceTimer {
    fn on_response(&mut self, response: &JoinResult, now: Instant) {
        match response {
            Ok(JoinResponse::AwaitsReplace(_)) => {
                let previous = self.last_report_at.replace(now).unwrap_or(now);
                self.waited += now.duration_since(previous).min(REPLACE_TIMER_STEP_MAX);
            }
            Ok(JoinResponse::IdInUse(_) | JoinResponse::Replaced) => *self = Self::default(),
            // The other results say nothing about the earlier store.
            _ => {}
        }
    }

    fn has_reached(&self, delay: Duration) -> bool {
        self.last_report_at.is_some() && self.waited >= delay
    }
}

/// The state of the requests of one store.
pub(super) struct JoinAttempts {
    /// The request in flight, if any. Its result includes the cluster that was asked.
    in_flight: FuturesUnordered<BoxFuture<'static, (ClusterIdentity, JoinResult)>>,
    sent: usize,
    next_at: Instant,
    replace_timer: ReplaceTimer,
    obstacle: Option<String>,
}

impl JoinAttempts {
    pub fn new() -> Self {
        Self {
            in_flight: FuturesUnordered::new(),
            sent: 0,
            next_at: Instant::now(),
            replace_timer: ReplaceTimer::default(),
            obstacle: None,
        }
    }

    /// Returns the reason why the last request has failed, or `None` if no member could be asked.
    pub fn obstacle(&self) -> Option<&str> {
        self.obstacle.as_deref()
    }

    /// Sends a request to one of the members in `responses`, unless one is in flight or was sent recently.
    pub fn send_if_due(
        &mut self,
        bootstrap: &Bootstrap,
        responses: &Responses,
        config: &MemberConfig<'_>,
        rpc_transport: &Arc<RpcTransport>,
    ) -> Result<(), MemberError> {
        let options = config.peers;
        if !self.in_flight.is_empty() || Instant::now() < self.next_at {
            return Ok(());
        }
        let mut members: Vec<Candidate<'_>> =
            responses.iter().filter_map(|(addr, response)| candidate(bootstrap, options, addr, response)).collect();
        // If a second cluster was bootstrapped by mistake, a former member must return to its own.
        if members.iter().any(|member| member.knows_node_id) {
            members.retain(|member| member.knows_node_id);
        }
        let Some(member) = members.get(self.sent / REQUESTS_PER_MEMBER % members.len().max(1)) else {
            self.obstacle = None;
            return Ok(());
        };
        let addr = member.addr.to_owned();
        let node = member.node;
        let identity = member.identity.clone();
        if let Some(configured) = config.cluster.filter(|id| id.0 != identity.cluster) {
            return Err(MemberError::Cluster(format!(
                "this node is configured for cluster {configured}, but node {node} at {addr} belongs to cluster {}. \
                 Correct --cluster-id or the peer addresses.",
                ClusterId(identity.cluster)
            )));
        }
        let request = ClusterRpc::Join(Box::new(JoinRequest {
            info: bootstrap.join_info(),
            level: config.supported_level,
            zone: options.zone.clone(),
            may_replace: options.auto_replace_after.is_some_and(|delay| self.replace_timer.has_reached(delay)),
        }));
        let rpc_transport = rpc_transport.clone();
        self.in_flight.push(Box::pin(async move {
            (identity, rpc::call::<JoinResponse>(&request, &rpc_transport, &addr, Some(node), RPC_TIMEOUT).await)
        }));
        self.sent += 1;
        self.next_at = Instant::now() + JOIN_INTERVAL;
        Ok(())
    }

    /// Waits for the result of the request in flight. Returns `None` at once if there is none.
    pub async fn next_response(&mut self) -> Option<(ClusterIdentity, JoinResult)> {
        self.in_flight.next().await
    }

    /// Handles the result of a request. Returns `None` if the request must be repeated.
    pub fn on_response(&mut self, response: JoinResult) -> Result<Option<Admitted>, MemberError> {
        self.replace_timer.on_response(&response, Instant::now());
        let obstacle = match response {
            Ok(JoinResponse::Admitted { topology, restore_info, plugin_records }) => {
                return Ok(Some(Admitted { topology: *topology, restore_info, plugin_records }));
            }
            Ok(JoinResponse::Rejected(error)) => return Err(MemberError::Cluster(error)),
            Ok(JoinResponse::AwaitsReplace(text) | JoinResponse::IdInUse(text) | JoinResponse::Deferred(text)) => text,
            Ok(JoinResponse::Replaced) => "the node's lost store is now retired (cluster.autoReplaceAfter).".to_owned(),
            Err(error) => format!("the request has failed: {error}"),
        };
        self.obstacle = Some(obstacle);
        Ok(None)
    }
}

/// Returns the sender of `response` if it is a running member of a cluster that this node may join, and if `addr` is
/// the address at which this node will reach it as a member. A request to that address proves that direction to work.
fn candidate<'a>(
    bootstrap: &Bootstrap,
    options: &PeerOptions,
    addr: &'a str,
    response: &'a Result<NodeInfo, RpcTransportError>,
) -> Option<Candidate<'a>> {
    let info = response.as_ref().ok().filter(|info| info.running)?;
    let (identity, topology) = bootstrap.joinable_cluster(info)?;
    let node = info.member.node;
    let knows_node_id = topology.node(bootstrap.info().member.node).is_some();
    let is_member_addr = options.nodes.resolve(node, &topology.node(node)?.addr) == addr;
    is_member_addr.then_some(Candidate { addr, node, identity, knows_node_id })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the timer's seconds after `response` at second 3, between reports at the seconds 0, 2 and `last_report`.
    fn seconds_waited(response: &JoinResult, last_report: u64) -> u64 {
        let (mut timer, start) = (ReplaceTimer::default(), Instant::now());
        let report: JoinResult = Ok(JoinResponse::AwaitsReplace(String::new()));
        for (second, response) in [(0, &report), (2, &report), (3, response), (last_report, &report)] {
            timer.on_response(response, start + Duration::from_secs(second));
        }
        timer.waited.as_secs()
    }

    #[test]
    fn replace_timer_restarts_only_if_earlier_store_runs_or_is_retired() {
        assert_eq!(seconds_waited(&Err(RpcTransportError::Failed(String::new())), 4), 4);
        assert_eq!(seconds_waited(&Ok(JoinResponse::Deferred(String::new())), 4), 4);
        assert_eq!(seconds_waited(&Ok(JoinResponse::IdInUse(String::new())), 4), 0);
        assert_eq!(seconds_waited(&Ok(JoinResponse::Replaced), 4), 0);
    }

    #[test]
    fn replace_timer_counts_no_outage_of_cluster() {
        let failure = Err(RpcTransportError::Failed(String::new()));
        assert_eq!(seconds_waited(&failure, 3_600), 2 + REPLACE_TIMER_STEP_MAX.as_secs());
        assert!(!ReplaceTimer::default().has_reached(Duration::ZERO));
    }
}
