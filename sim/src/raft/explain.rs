//! Explains a violation by following the causes of the failing event backwards.
//!
//! [`super::recorder`] records each event as a *fact*, together with the earlier facts that caused it. The search for
//! causes starts at the *roots*: the failing event and the facts that it contradicts. The facts that the search finds
//! form the *causal chain*.

use super::cluster::{Cluster, RunOptions};
use super::plan::Plan;
use super::plan_text::{affected_nodes, format_fault};
use super::recorder::{CauseKind, Fact, FactId, FactKind, Recorder};
use super::{GroupNo, MS, NodeNo, SLOT};
use anyhow::{Context, Result, anyhow};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fmt::Write;
use wukong_check::history::Violation;

/// The event to explain.
#[derive(Clone, Copy, Debug)]
pub enum ExplainTarget<'a> {
    /// The first violation of the named invariant, or of any invariant if `None`.
    Failure(Option<&'a str>),
    /// The last significant change of a replica up to a given time.
    Replica {
        /// The node that holds the replica.
        node: NodeNo,
        /// The group of the replica.
        group: GroupNo,
        /// The simulated time at which the run stops, in milliseconds. It may be after the plan's duration.
        until: u64,
    },
}

/// One link of a causal chain: a fact and the later fact that it caused.
#[derive(Clone, Copy, Debug)]
pub struct ChainLink {
    /// The fact that is the cause.
    pub fact: FactId,
    /// The way in which `fact` caused `effect`.
    pub kind: CauseKind,
    /// The later fact. If `fact` is a root, the chain has no later fact for it, and this field equals `fact`.
    pub effect: FactId,
}

/// The facts that led to a violation or to the state of a replica.
#[derive(Clone, Debug)]
pub struct CausalChain {
    /// The plan that was run.
    pub plan: Plan,
    /// The explained violation, or `None` if the target was a replica.
    pub violation: Option<Violation>,
    /// All facts of the run, indexed by [`FactId`].
    pub facts: Vec<Fact>,
    /// The facts that belong to the chain, in chronological order.
    pub links: Vec<ChainLink>,
}

/// Runs `plan` with recording enabled, and returns the closest causes of `target`. The chain has at most `facts_max`
/// facts.
///
/// # Errors
/// Returns an error if the requested violation does not occur, or if the requested replica has no recorded change.
pub fn explain(plan: &Plan, options: RunOptions, target: ExplainTarget, facts_max: usize) -> Result<CausalChain> {
    let mut cluster = Cluster::new(plan.clone(), RunOptions { record: true, ..options });
    let until = if let ExplainTarget::Replica { until, .. } = target { until } else { u64::MAX };
    cluster.run_to(plan.duration_ms.min(until) * MS);
    if cluster.violations.is_empty() && until > plan.duration_ms {
        cluster.run_recovery_until(until.saturating_mul(MS));
    }
    let recorder = cluster.recorder.take().context("the run was not recorded")?;
    let (roots, violation) = match target {
        ExplainTarget::Failure(check) => {
            let found = cluster.violations.iter().position(|v| check.is_none_or(|c| c == v.invariant));
            let index = found.ok_or_else(|| match (cluster.violations.first(), check) {
                (Some(v), Some(c)) => anyhow!("{c} is not violated in this run, but {} is: {}", v.invariant, v.message),
                _ => anyhow!("this run has no violation to explain"),
            })?;
            (recorder.failures[index].clone(), Some(cluster.violations[index].clone()))
        }
        ExplainTarget::Replica { node, group, .. } => {
            let last = recorder
                .find(FactKind::LastChange(node, group))
                .context("this replica has no recorded change to explain")?;
            (vec![(last, CauseKind::Failure)], None)
        }
    };
    let links = find_causes(&recorder, &roots, facts_max);
    Ok(CausalChain { plan: plan.clone(), violation, facts: recorder.facts, links })
}

/// A min-heap entry: the distance from a root, the fact (newest first among equal distances), its effect, and the kind
/// of cause.
type QueueEntry = Reverse<(u64, Reverse<FactId>, FactId, CauseKind)>;

/// Returns the `facts_max` facts that are closest to `roots` in the cause graph, using Dijkstra's algorithm.
///
/// Direct causes, such as messages, writes, votes and acks, have a short distance. A fact is further away if it made no
/// significant change, or if it belongs to a different group than the roots.
fn find_causes(recorder: &Recorder, roots: &[(FactId, CauseKind)], facts_max: usize) -> Vec<ChainLink> {
    let fact = |id: FactId| &recorder.facts[id as usize];
    let groups: BTreeSet<GroupNo> = roots.iter().filter_map(|(id, _)| fact(*id).group).collect();
    let mut found: BTreeMap<FactId, ChainLink> = BTreeMap::new();
    let mut queue: BinaryHeap<QueueEntry> =
        roots.iter().map(|(id, kind)| Reverse((0, Reverse(*id), *id, *kind))).collect();
    while let Some(Reverse((cost, Reverse(id), effect, kind))) = queue.pop() {
        if found.len() >= facts_max {
            break;
        }
        if found.contains_key(&id) {
            continue;
        }
        found.insert(id, ChainLink { fact: id, kind, effect });
        for (cause, kind) in &fact(id).causes {
            let f = fact(*cause);
            let edge_cost = match kind {
                CauseKind::MessageSent | CauseKind::WriteStarted | CauseKind::Request | CauseKind::Trigger => 1,
                CauseKind::Vote(_) | CauseKind::Ack(_) | CauseKind::RoleChange => 2,
                CauseKind::DiskChange
                | CauseKind::LogChange
                | CauseKind::HardStateChange
                | CauseKind::CommitIndexChange
                | CauseKind::TimerArmed => 3,
                CauseKind::Contradicts(_) | CauseKind::Failure => 0,
            };
            let no_change_cost = if f.significant { 0 } else { 2 };
            let other_group_cost = if f.group.is_none_or(|g| groups.contains(&g)) { 0 } else { 4 };
            queue.push(Reverse((cost + edge_cost + no_change_cost + other_group_cost, Reverse(*cause), id, *kind)));
        }
    }
    found.into_values().collect()
}

/// Returns the text of the table's last column, which says why the fact is part of the chain.
fn describe_link(link: &ChainLink) -> String {
    let effect = link.effect;
    match link.kind {
        CauseKind::MessageSent => format!("sent the message of #{effect}"),
        CauseKind::WriteStarted => format!("started the write of #{effect}"),
        CauseKind::TimerArmed => format!("armed the timer of #{effect}"),
        CauseKind::Request => format!("requested #{effect}"),
        CauseKind::Trigger => format!("triggered #{effect}"),
        CauseKind::RoleChange => format!("set the role used in #{effect}"),
        CauseKind::Ack(n) => format!("n{n}'s ack, counted in #{effect}"),
        CauseKind::Vote(n) => format!("n{n}'s vote, counted in #{effect}"),
        CauseKind::DiskChange => format!("set the disk state used in #{effect}"),
        CauseKind::LogChange => format!("set the log used in #{effect}"),
        CauseKind::HardStateChange => format!("set the hard state used in #{effect}"),
        CauseKind::CommitIndexChange => format!("set the commit index used in #{effect}"),
        CauseKind::Contradicts(description) => description.to_owned(),
        CauseKind::Failure => "HERE".to_owned(),
    }
}

/// Shortens `text` to `width` characters. A shortened text ends with `~`.
fn truncate(text: &str, width: usize) -> String {
    let mut truncated: String = text.chars().take(width).collect();
    if truncated.len() < text.len() {
        truncated.pop();
        truncated.push('~');
    }
    truncated
}

impl CausalChain {
    /// Iterates over the facts of the chain in chronological order.
    pub fn facts(&self) -> impl Iterator<Item = &Fact> + '_ {
        self.links.iter().map(|l| &self.facts[l.fact as usize])
    }

    /// Returns the start time (in nanoseconds) and description of each relevant fault. A fault is relevant if it
    /// overlaps the time span of the chain and affects a node that appears in the chain.
    fn relevant_episodes(&self) -> Vec<(u64, String)> {
        let nodes: BTreeSet<NodeNo> = self.facts().filter_map(|f| f.node).collect();
        let (Some(first), Some(last)) = (self.facts().map(|f| f.at).min(), self.facts().map(|f| f.at).max()) else {
            return Vec::new();
        };
        let all = self.plan.episodes.iter();
        let overlapping = all.filter(|e| e.at_ms * MS <= last && (e.at_ms + e.duration_ms.max(1)) * MS >= first);
        let relevant =
            overlapping.filter(|e| affected_nodes(e.kind).is_none_or(|n| n.iter().any(|n| nodes.contains(n))));
        relevant.map(|e| (e.at_ms * MS, format!("{}, for {} ms", format_fault(e.kind), e.duration_ms))).collect()
    }

    /// Formats the chain as a table with the columns time, node, fact id, event, changes, and relation to later facts.
    /// Relevant faults appear between the rows.
    #[must_use]
    pub fn to_table(&self) -> String {
        let mut out = String::new();
        let mut line = |text: std::fmt::Arguments| {
            writeln!(out, "{}", text.to_string().trim_end()).expect("writing to a String cannot fail")
        };
        if let Some(v) = &self.violation {
            line(format_args!("{} at {:.3} s: {}", v.invariant, v.at as f64 / 1e9, v.message));
        }
        line(format_args!("{:>10}  {:<5} {:>7} {:<52} {:<44} relation", "ms", "node", "", "event", "changes"));
        let mut episodes = self.relevant_episodes().into_iter().peekable();
        let fault_line = |at: u64, description: &str| {
            format!("{:>10.3}  {:<5} {:>7} {description}", at as f64 / MS as f64, "", "fault")
        };
        for link in &self.links {
            let f = &self.facts[link.fact as usize];
            while let Some((at, description)) = episodes.next_if(|(at, _)| *at <= f.at) {
                line(format_args!("{}", fault_line(at, &description)));
            }
            let location = match (f.node, f.group) {
                (Some(n), Some(SLOT)) => format!("n{n} s"),
                (Some(n), Some(g)) => format!("n{n} g{g}"),
                (Some(n), None) => format!("n{n}"),
                _ => "all".to_owned(),
            };
            let description = truncate(&f.description, 52);
            let changes = truncate(&f.changes, 44);
            let reason = describe_link(link);
            let at = f.at as f64 / MS as f64;
            line(format_args!(
                "{at:>10.3}  {location:<5} {:>7} {description:<52} {changes:<44} {reason}",
                format!("#{}", link.fact)
            ));
        }
        for (at, description) in episodes {
            line(format_args!("{}", fault_line(at, &description)));
        }
        out
    }
}
