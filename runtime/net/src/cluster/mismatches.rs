//! Remembers the nodes that have started with other shared settings than this node. Such a node may exit before it has
//! a link, so the status could otherwise not name the cause.

use super::Cluster;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use wukong_api::bootstrap::{NodeInfo, differing_keys};
use wukong_api::ids::NodeId;
use wukong_util::sync::lock;

/// Time for which a node is reported after its last attempt to start.
const REPORT_TIME: Duration = Duration::from_secs(600);
/// Maximum number of reported nodes.
const NODES_MAX: usize = 32;

/// The time of each node's last attempt to start, and the keys of the settings that differed.
pub(super) type Mismatches = BTreeMap<NodeId, (Instant, Vec<String>)>;

impl Cluster {
    /// Records the settings in which the sender of `other` differs from this node.
    pub(super) fn compare_settings(&self, other: &NodeInfo) {
        let keys = differing_keys(&self.info.settings, &other.settings);
        let mut mismatches = lock(&self.mismatches);
        mismatches.retain(|node, (at, _)| *node != other.member.node && at.elapsed() < REPORT_TIME);
        if !keys.is_empty() && mismatches.len() < NODES_MAX {
            mismatches.insert(other.member.node, (Instant::now(), keys));
        }
    }

    /// Returns a warning for each node without a link that has recently started with other settings. It contains no
    /// values.
    pub fn settings_warnings(&self) -> Vec<String> {
        let own = self.node();
        let mut mismatches = lock(&self.mismatches);
        mismatches.retain(|node, (at, _)| self.link(*node).is_none() && at.elapsed() < REPORT_TIME);
        let warnings = mismatches.iter().map(|(node, (_, keys))| {
            format!(
                "node {node} is not connected, and was started with other values than node {own} for {}. Read its log, \
                 and correct its settings.",
                keys.join(", ")
            )
        });
        warnings.collect()
    }
}
