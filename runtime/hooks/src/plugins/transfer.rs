//! Copies the shared state to this node while it is joining or other nodes are leaving, and reports the result to the
//! controller, which waits for it (docs/internals/membership.md, "Plugin settings").

use super::cluster::PluginRpc;
use super::error::{PluginError, Result};
use super::quorum::{Vote, Voters, Votes, leaving_nodes};
use super::shared::SharedState;
use super::{Plugins, limits};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::{Instant, sleep};
use wukong_api::ids::NodeId;
use wukong_api::store::topology::Topology;
use wukong_net::cluster::Cluster;

impl Plugins {
    /// Copies the shared state whenever the topology requires it. Never returns.
    pub(super) async fn transfer_state(self: Arc<Self>, cluster: Arc<Cluster>) {
        let (mut stored_version, mut waiting_since, mut has_warned) = (0, Instant::now(), false);
        let mut unlinked_since = BTreeMap::new();
        loop {
            let topology = cluster.topology();
            let lost = find_lost_nodes(&mut unlinked_since, &cluster.unlinked_nodes(), Instant::now());
            let required = topology.required_plugin_settings_version(cluster.node());
            if stored_version < required {
                let is_overdue = waiting_since.elapsed() >= limits::TRANSFER_TIMEOUT;
                match self.copy_state(&cluster, &topology, &lost).await {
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
    /// all these nodes are leaving and in `lost`: the operator has then given up their data.
    async fn copy_state(self: &Arc<Self>, cluster: &Arc<Cluster>, topology: &Topology, lost: &[u16]) -> Result<()> {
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
        let is_lost = |node: NodeId| leaving.contains(&node) && lost.contains(&node.0);
        if voters.intersects_every_majority(topology, &votes)
            || voters.missing(&votes).into_iter().map(NodeId).all(is_lost)
        {
            return Ok(());
        }
        Err(PluginError::NoMajority)
    }
}

/// Updates `unlinked_since`, and returns the nodes that have been `unlinked` for `limits::TRANSFER_TIMEOUT`.
fn find_lost_nodes(unlinked_since: &mut BTreeMap<u16, Instant>, unlinked: &[u16], now: Instant) -> Vec<u16> {
    unlinked_since.retain(|node, _| unlinked.contains(node));
    let is_lost = |node: &u16| now - *unlinked_since.entry(*node).or_insert(now) >= limits::TRANSFER_TIMEOUT;
    unlinked.iter().copied().filter(is_lost).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_lost_only_after_an_uninterrupted_time_without_a_link() {
        let (mut since, start) = (BTreeMap::new(), Instant::now());
        assert!(find_lost_nodes(&mut since, &[2, 3], start).is_empty());
        assert!(find_lost_nodes(&mut since, &[2], start).is_empty());
        assert_eq!(find_lost_nodes(&mut since, &[2, 3, 4], start + limits::TRANSFER_TIMEOUT), [2]);
    }
}
