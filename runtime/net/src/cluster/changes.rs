//! Runs changes of the topology on the controller from any node, and admits joining nodes
//! (docs/internals/membership.md, "Joining").

use super::{Cluster, ClusterRpc};
use crate::inbox::PendingCall;
use crate::peers::RPC_TIMEOUT;
use crate::rpc::RpcError;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use wukong_api::api::{ChangeCluster, ChangeError, ChangeResponse, ClusterChange, ResponseData};
use wukong_api::bootstrap::{JoinRequest, JoinStep, Member};
use wukong_api::store::topology::Topology;

/// Maximum time for which [`Cluster::change`] retries. It outlasts an election in the cluster slot.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum time for which the change of a joining node is retried. The response must fit into one node RPC.
const JOIN_CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a change is retried.
const CHANGE_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The cause of a failed change, unless an attempt has failed for another reason.
const NO_CONTROLLER: &str = "no reachable node leads the cluster slot";

/// The response to a [`JoinRequest`]. Each text is a message for the operator, with the remedy.
#[derive(Debug, Serialize, Deserialize)]
pub enum JoinResponse {
    /// The store is a member of the cluster.
    Admitted {
        /// A committed topology that admits the store.
        topology: Box<Topology>,
        /// The contents of the cluster's `RESTORE_INFO` file.
        restore_info: serde_json::Value,
        /// The plugin records with which the store starts.
        plugin_records: serde_json::Value,
    },
    /// The node id belongs to an unreachable store, which must be replaced first. The sender repeats its request.
    AwaitsReplace(String),
    /// The node id belongs to a running store. The sender repeats its request.
    IdInUse(String),
    /// The earlier store of the node id is now retired, as the sender has requested. The sender repeats its request.
    Replaced,
    /// The store cannot be admitted now for another reason. The sender repeats its request.
    Deferred(String),
    /// The store can never be admitted with this configuration. The sender must exit.
    Rejected(String),
}

impl Cluster {
    /// Runs `request` on the controller, which may be on another node. Retries while the controller changes, so the
    /// response is never [`ChangeError::NotController`].
    ///
    /// # Errors
    /// Fails if no controller responds in time. The outcome is then unknown, and repeating the request is safe.
    pub async fn change(&self, request: ChangeCluster) -> Result<ChangeResponse, RpcError> {
        self.change_within(request, CHANGE_TIMEOUT).await
    }

    async fn change_within(&self, request: ChangeCluster, time_limit: Duration) -> Result<ChangeResponse, RpcError> {
        let mut cause = NO_CONTROLLER.to_owned();
        let attempts = async {
            loop {
                match self.try_change(&request).await {
                    Ok(ChangeResponse::Rejected(ChangeError::NotController(_))) => cause = NO_CONTROLLER.to_owned(),
                    Ok(response) => return response,
                    Err(error) => cause = error.msg,
                }
                sleep(CHANGE_RETRY_INTERVAL).await;
            }
        };
        let response = timeout(time_limit, attempts).await;
        response.map_err(|_| {
            let remedy = if self.reaches_majority() {
                "Run `wukongim cluster status`, and restart or repair the nodes that are not ready.".to_owned()
            } else {
                let error = self.describe_missing_majority();
                format!("This node has {error}. Start those nodes, or use --http with another node.")
            };
            RpcError::new(format!(
                "the cluster did not confirm the change within {time_limit:?} ({cause}). Repeating it is safe. {remedy}"
            ))
        })
    }

    /// Runs `request` on this node's controller, and then on the leader that this controller names.
    async fn try_change(&self, request: &ChangeCluster) -> Result<ChangeResponse, RpcError> {
        match self.change_locally(request.clone()).await? {
            ChangeResponse::Rejected(ChangeError::NotController(Some(leader))) if leader != self.node() => {
                self.call(leader, &ClusterRpc::ChangeCluster(request.clone())).await
            }
            response => Ok(response),
        }
    }

    /// Runs `request` on this node's controller only.
    ///
    /// # Errors
    /// Fails if the controller is busy or does not respond in time.
    pub(super) async fn change_locally(&self, request: ChangeCluster) -> Result<ChangeResponse, RpcError> {
        let (reply_to, response) = oneshot::channel();
        // A rejected call drops `reply_to`, which ends the wait for the response.
        let _ = self.inbox.push_call(PendingCall { request: request.into(), reply_to });
        let response = timeout(RPC_TIMEOUT, response).await.ok().and_then(Result::ok);
        let error = || RpcError::new(format!("node {} is busy or could not commit the change", self.node()));
        response.and_then(ChangeResponse::from_response).ok_or_else(error)
    }

    /// Handles the request of an empty store. The cluster stores nothing unless the sender's settings and feature level
    /// fit and this node can reach it. `plugin_records` is called once the store is admitted.
    pub(super) async fn admit(
        &self,
        request: JoinRequest,
        plugin_records: impl FnOnce() -> serde_json::Value + Send,
    ) -> JoinResponse {
        let Some(stored) = self.cluster_report().await.and_then(|report| report.stored) else {
            return JoinResponse::Deferred(format!("node {} has not loaded the cluster state yet.", self.node()));
        };
        if let Err(error) = stored.check_joiner(&request, &self.info) {
            return JoinResponse::Rejected(error.to_string());
        }
        let change = match request.next_step(&self.topology(), |store| self.is_running(store)) {
            JoinStep::Change(change) => change,
            JoinStep::AwaitReplace(old) => return response_for(ChangeError::StoreMismatch(old)),
            JoinStep::IdInUse(old) => {
                return JoinResponse::IdInUse(format!(
                    "node {node} is running with another data directory. Give this node its own --node-id. To replace \
                     the other one, stop it and run `wukongim cluster replace {node}` on another member.",
                    node = old.node
                ));
            }
        };
        if let Err(error) = self.check_reachable(&request.info.member).await {
            return JoinResponse::Deferred(error.msg);
        }
        let is_join = matches!(change, ClusterChange::Join { .. });
        match self.change_within(ChangeCluster { change, dry_run: false }, JOIN_CHANGE_TIMEOUT).await {
            Ok(ChangeResponse::Accepted { topology, .. }) if is_join => JoinResponse::Admitted {
                topology,
                restore_info: self.restore_info.clone(),
                plugin_records: plugin_records(),
            },
            Ok(ChangeResponse::Accepted { .. } | ChangeResponse::Upgraded { .. }) => JoinResponse::Replaced,
            Ok(ChangeResponse::Rejected(error)) => response_for(error),
            Err(error) => JoinResponse::Deferred(error.msg),
        }
    }

    /// Checks that the address at which this node would dial `joiner` leads to it.
    async fn check_reachable(&self, joiner: &Member) -> Result<(), RpcError> {
        let addr = self.addr_overrides.resolve(joiner.node, &joiner.addr);
        let cause = match self.exchange_info(joiner.node, addr).await {
            Ok(info) if info.member.store == joiner.store => return Ok(()),
            Ok(_) => "another process responds there".to_owned(),
            Err(error) => error.to_string(),
        };
        let remedy = if addr == joiner.addr {
            "Check the firewall, and set --peer-addr to an address that the other nodes can reach"
        } else {
            "Correct this node's entry in the --peer list of the other nodes"
        };
        Err(RpcError::new(format!("node {} cannot reach this node at {addr} ({cause}). {remedy}.", self.node())))
    }
}

/// Returns the response to a joining node whose change has failed with `error`.
fn response_for(error: ChangeError) -> JoinResponse {
    let message = error.to_string();
    match error {
        // The waiting node responds to every command with this message.
        ChangeError::StoreMismatch(_) => {
            JoinResponse::AwaitsReplace(format!("{message} Use --http to run it on another member."))
        }
        ChangeError::StoreLinked(_) => JoinResponse::IdInUse(message),
        ChangeError::StoreRetired(_)
        | ChangeError::AlreadyMember(_)
        | ChangeError::InvalidNode(_)
        | ChangeError::NodeLimit => JoinResponse::Rejected(message),
        _ => JoinResponse::Deferred(message),
    }
}
