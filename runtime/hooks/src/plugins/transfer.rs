//! Copies the shared state to this node while it is joining or other nodes are leaving, and reports the result to the
//! controller, which waits for it (docs/internals/membership.md, "Plugin settings").

use super::cluster::PluginRpc;
use super::error::{PluginError, Result};
use super::quorum::{Vote, Voters, Votes, leaving_nodes};
use super::shared::SharedState;
use super::{Plugins, limits};
use std::sync::Arc;
use tokio::time::{Instant, sleep};
use wukong_api::ids::NodeId;
use wukong_api::store::topology::Topology;
use wukong_net::cluster::Cluster;

impl Plugins {
    /// Copies the shared state whenever the topology requires it. Never returns.
    pub(super) async fn transfer_state(self: Arc<Self>, cluster: Arc<Cluster>) {
        let (mut stored_version, mut waiting_since, mut has_warned) = (0, Instant::now(), false);
        loop {
            let topology = cluster.topology();
            let required = topology.required_plugin_settings_version(cluster.node());
            if stored_version < required {
                let is_overdue = waiting_since.elapsed() >= limits::TRANSFER_TIMEOUT;
                match self.copy_state(&cluster, &topology, is_overdue).await {
                    Ok(()) => {
                        stored_version = topology.version;
                        cluster.report_plugin_settings(stored_version);
                    }
                    Err(error) if is_overdue && !has_warned => {
                        has_warned = true;
                        tracing::warn!(%error, "failed to copy the plugin settings; a join or removal waits for them");
                    }
                    Err(_) => {}
                }
            }
            if stored_version >= required {
                (waiting_since, has_warned) = (Instant::now(), false);
            }
            sleep(limits::SYNC_INTERVAL).await;
        }
    }

    /// Stores the changes of the linked nodes. Fails if other nodes may have further acknowledged changes, unless
    /// `is_overdue` is set and all these nodes are leaving and unreachable: the operator has then given up their data.
    async fn copy_state(self: &Arc<Self>, cluster: &Arc<Cluster>, topology: &Topology, is_overdue: bool) -> Result<()> {
        let (voters, leaving) = (Voters::of(topology), leaving_nodes(topology));
        let mut votes = Votes::from([(cluster.node(), self.vote(cluster))]);
        let request = PluginRpc::PluginFetch(self.records().shared.version.clone());
        for (node, response) in cluster.call_linked_nodes::<(Vote, Option<SharedState>)>(request).await {
            let Ok((vote, shared)) = response else { continue };
            if let Some(shared) = shared {
                self.merge(shared).await?;
            }
            votes.insert(node, vote);
        }
        // A node that does not know of a removal yet may still confirm a change that the remaining nodes do not have.
        votes.retain(|_, vote| vote.leaving == leaving);
        let is_lost = |node: NodeId| is_overdue && leaving.contains(&node) && cluster.link(node).is_none();
        if voters.intersects_every_majority(topology, &votes)
            || voters.missing(&votes).into_iter().map(NodeId).all(is_lost)
        {
            return Ok(());
        }
        Err(PluginError::NoMajority)
    }
}
