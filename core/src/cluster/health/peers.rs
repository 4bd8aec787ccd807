//! The health of the other nodes, as a shard knows it, and the two rules that compare this node with them.
//!
//! A report expires only when its node has been silent for some time. A single link reset therefore changes no
//! decision, and neither does a saturated link that delays the next report.
//!
//! A link *works* if reports arrive in both directions and it is not unreliable (`links.rs`). Any other link is *cut*.

use super::limits;
use super::links::LinkHistories;
use crate::ctx::Ctx;
use crate::ids::NodeId;
use crate::impairment::{Condition, Fitness, HealthReport, Impairment, NodeHealth};
use crate::map::BTreeMap;
use crate::raft::config::Replica;
use alloc::vec::Vec;
use core::cmp::Reverse;

/// The current reports of the other nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerReports {
    /// The last report of each node, with the ticks since a frame of shard messages last arrived from that node. An
    /// expired report is kept for `LINK_HISTORY_TICKS`.
    reports: BTreeMap<NodeId, (HealthReport, u32)>,
    pub links: LinkHistories,
    /// Whether this node and the nodes to which it has working links are no quorum of any ordinary slot.
    pub has_no_quorum: bool,
    /// Whether these nodes are the *minority*: they have no quorum at all, or they lack that of some slot and are no
    /// majority of the serving nodes.
    is_in_minority: bool,
}

impl PeerReports {
    /// Stores a report. Returns `true` if it differs from the node's previous report.
    pub fn insert(&mut self, report: HealthReport) -> bool {
        let changed = self.get(report.own.node) != Some(&report);
        self.reports.insert(report.own.node, (report, 0));
        changed
    }

    /// Postpones the expiry of the report of `node`.
    pub fn refresh(&mut self, node: NodeId) {
        if let Some((_, age)) = self.reports.get_mut(&node).filter(|(_, age)| is_current(*age)) {
            *age = 0;
        }
    }

    /// Ages the reports and the links. `own` is the condition of this node, `me`.
    pub fn on_tick(&mut self, me: NodeId, own: Condition) {
        self.reports.retain(|_, (_, age)| {
            *age += 1;
            *age < limits::LINK_HISTORY_TICKS
        });
        // A stalled shard acknowledges nothing, so the resets of its node's links say nothing about the network.
        let has_stalled = |condition: Condition| condition.recent.contains(Impairment::ShardStalled);
        self.links.on_tick(|node| {
            has_stalled(own) || self.reports.get(&node).is_some_and(|(report, _)| has_stalled(report.own.condition))
        });
        let linked: Vec<NodeId> = self.reports.keys().copied().filter(|node| self.is_linked(me, *node)).collect();
        self.links.check_progress(|node| linked.contains(&node));
    }

    /// Determines which quorums this node reaches over its working links.
    pub fn update_minority(&mut self, ctx: &Ctx) {
        let Some(topology) = &ctx.config.topology else { return };
        let me = ctx.config.node;
        let serving = ctx.members.serving();
        let reaches = |store: Replica| store.node == me || self.has_working_link(me, store.node);
        let has_majority = 2 * serving.iter().filter(|store| reaches(**store)).count() > serving.len();
        let has_all_quorums = topology.reaches_all_slots(reaches);
        self.has_no_quorum = !topology.reaches_any_slot(reaches);
        self.is_in_minority = self.has_no_quorum || !(has_all_quorums || has_majority);
    }

    /// Returns the report of `node`, or `None` if there is none or it has expired.
    pub fn get(&self, node: NodeId) -> Option<&HealthReport> {
        self.reports.get(&node).filter(|(_, age)| is_current(*age)).map(|(report, _)| report)
    }

    /// Returns the reports that have not expired.
    pub fn iter(&self) -> impl Iterator<Item = &HealthReport> {
        self.reports.values().filter(|(_, age)| is_current(*age)).map(|(report, _)| report)
    }

    /// Returns the peers that this node lists in its report.
    ///
    /// A node that is not in the minority omits the peers behind unreliable links. Such a peer then counts that link
    /// as cut, even if it keeps no history of its links, like version 0.1.0.
    pub fn listed(&self) -> Vec<NodeHealth> {
        let is_listed = |peer: &NodeHealth| self.is_in_minority || !self.links.is_unreliable(peer.node);
        self.iter().map(|report| report.own).filter(is_listed).collect()
    }

    /// Returns the number of working links of this node, `me`, without those that are suspected.
    pub fn link_count(&self, me: NodeId) -> u8 {
        let nodes = self.iter().map(|report| report.own.node);
        nodes.filter(|node| self.is_linked(me, *node) && !self.links.is_suspected(*node)).count() as u8
    }

    /// Returns the health of `node`, which may be this node, from the report of a node that hears from it.
    pub fn relayed(&self, node: NodeId) -> Option<&NodeHealth> {
        self.iter().flat_map(|report| &report.peers).find(|peer| peer.node == node)
    }

    /// Returns the health of `node` from its own report, or else from the report of a node that hears from it. Returns
    /// `None` if the node is not known to be running, or is shutting down.
    fn running(&self, node: NodeId) -> Option<NodeHealth> {
        let reported = self.get(node).map(|report| &report.own).or_else(|| self.relayed(node));
        reported.copied().or_else(|| self.presumed(node)).filter(|health| !health.stopping)
    }

    /// Returns the health that this node presumes of a silent `node` whose link keeps opening, which shows that the
    /// node runs. That is its expired report, or else full health. Returns `None` unless this node is in the
    /// minority, because the fault is otherwise at the silent node.
    fn presumed(&self, node: NodeId) -> Option<NodeHealth> {
        let condition = Condition::default();
        let healthy = NodeHealth { node, condition, withdrawn: false, stopping: false, stable: true, links: u8::MAX };
        let is_presumed = self.is_in_minority && self.links.is_unreliable(node);
        is_presumed.then(|| self.reports.get(&node).map_or(healthy, |(report, _)| report.own))
    }

    /// Returns whether `node` has withdrawn, or cannot report that over its unreliable link.
    pub fn has_withdrawn(&self, node: NodeId) -> bool {
        self.get(node).map_or(!self.is_in_minority && self.links.is_unreliable(node), |report| report.own.withdrawn)
    }

    fn has_working_link(&self, me: NodeId, node: NodeId) -> bool {
        self.is_linked(me, node) && !self.links.is_unreliable(node)
    }

    /// Returns whether a node to which `me` has a working link lists `node` in its report.
    fn is_reached_through_peer(&self, me: NodeId, node: NodeId) -> bool {
        let mut reports = self.iter().filter(|report| self.has_working_link(me, report.own.node));
        reports.any(|report| report.peers.iter().any(|peer| peer.node == node))
    }

    /// Returns whether reports arrive in both directions between this node, `me`, and `node`.
    pub fn is_linked(&self, me: NodeId, node: NodeId) -> bool {
        self.as_seen_by(me, node).is_some()
    }

    /// Returns the health of this node, `me`, as the last report of `node` lists it.
    fn as_seen_by(&self, me: NodeId, node: NodeId) -> Option<&NodeHealth> {
        self.get(node)?.peers.iter().find(|peer| peer.node == me)
    }

    /// Returns whether this node has a cut link to a running node among `members`, and is the end of that link that
    /// counts as impaired. Both ends evaluate the same ranking, so only one of them gives up its work. A node that is
    /// not among `members` is always the weaker end.
    ///
    /// An unreliable link does not count if its other end has no working link at all. The fault is then at that end,
    /// or it affects all nodes. Outside the minority, the link also counts only if a peer reaches that end. Otherwise
    /// the end is in a group of nodes, such as a zone, whose links to all other nodes fail.
    pub fn is_weaker_end_of_cut_link(&self, own: &NodeHealth, members: &[Replica]) -> bool {
        let unlinked = members.iter().filter(|r| r.node != own.node && !self.has_working_link(own.node, r.node));
        let is_member = members.iter().any(|r| r.node == own.node);
        let is_reached = |node| self.is_in_minority || self.is_reached_through_peer(own.node, node);
        let can_serve =
            |other: &NodeHealth| !self.links.is_unreliable(other.node) || (other.links > 0 && is_reached(other.node));
        let mut others = unlinked.filter_map(|r| self.running(r.node)).filter(can_serve);
        others.any(|other| !is_member || self.is_outranked(own, &other))
    }

    /// Returns whether `other` is the end of a cut link that keeps working. If the link keeps opening, the quorums
    /// and the number of links come first: the faulty end still reaches most nodes at times, so it can be both healthy
    /// and stable.
    fn is_outranked(&self, own: &NodeHealth, other: &NodeHealth) -> bool {
        if self.has_no_quorum && self.links.is_unreliable(other.node) {
            // An end that still lists this node is in the minority too (`listed`), and may have no quorum either.
            return !self.is_linked(own.node, other.node) || other.links > own.links;
        }
        if self.links.was_interrupted(other.node) && other.links != own.links {
            return other.links > own.links;
        }
        link_rank(other) > link_rank(own)
    }

    /// Returns whether a majority of `members` is running and fitter than this node. A member whose store is not
    /// `admitted` is not running, whatever the current store of its node reports.
    ///
    /// On a saturated link, a report can be older than a fault that has impaired all nodes. Until this node has
    /// withdrawn, another node therefore counts only if it was also fitter than its own report shows this node to be.
    /// Such a report was written after this node's impairment had become known there.
    pub fn has_fitter_majority(&self, own: &NodeHealth, members: &[Replica], admitted: &[Replica]) -> bool {
        let others = members.iter().filter(|r| r.node != own.node && admitted.contains(r));
        let others = others.filter_map(|r| self.running(r.node));
        let is_fitter = |other: &NodeHealth| {
            let reported = self.as_seen_by(own.node, other.node).filter(|_| !own.withdrawn).unwrap_or(own);
            other.condition.fitness() > own.condition.fitness().max(reported.condition.fitness())
        };
        2 * others.filter(is_fitter).count() > members.len()
    }
}

/// Returns whether a report of this age in ticks has not expired.
const fn is_current(age: u32) -> bool {
    age < limits::REPORT_EXPIRY_TICKS
}

/// Ranks the two ends of a cut link. The end with the higher rank keeps working. In order of priority, that is:
///
/// 1. The end that has no other impairment.
/// 2. The end that has not given up its work yet, so that the choice does not change while the link is down.
/// 3. The end that has not just started or rejoined, and so has clients to lose.
/// 4. The end with more links, so that one node with several cut links is the only one to give up its work.
/// 5. The end with the lower node ID.
fn link_rank(health: &NodeHealth) -> impl Ord + use<> {
    let mut other_impairments = health.condition.active;
    other_impairments.set(Impairment::LinkDown, false);
    let is_healthy = health.condition.fitness() == Fitness::Healthy;
    (other_impairments.is_empty(), is_healthy, health.stable, health.links, Reverse(health.node))
}
