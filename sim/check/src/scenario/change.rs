//! The `change` lines of a scenario, which tell the simulated operator to change the members of the cluster.
//!
//! The operator makes the changes one after the other, in the order of their lines. `node` and `to` are node indexes,
//! and a command names the node ID that this node has at that time. An empty store that reuses a node ID runs on the
//! last unused node, so a scenario needs one extra node for each replacement or repair.

use super::Scenario;
use super::line::{Line, Nanos, Value, lines, parse_fields, words};
use crate::clock::SEC;
use anyhow::{Context, Result, ensure};
use wukong_api::limits::BOOTSTRAP_NODES_MAX;
use wukong_api::store::limits::REPLICATION_FACTORS;

/// The kind of a change. Parameters such as `node` and `count` are fields of [`ChangeFields`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// `count` nodes, starting at `node`, start with empty stores and join.
    Join,
    /// `count` nodes, starting at `node`, are removed.
    Remove,
    /// The removal of `count` nodes, starting at `node`, is canceled.
    CancelRemove,
    /// The store of `node` is retired, and an empty store joins with its node ID.
    Replace,
    /// The store of `node` is retired when the other replicas are in sync, and an empty store joins with its node ID.
    Repair,
    /// The repair of `node` is canceled.
    CancelRepair,
    /// The replication factor becomes `factor`.
    Replicas,
    /// The replica of `slot` moves from `node` to `to`.
    Move,
    /// The planner is paused.
    Pause,
    /// The planner is resumed.
    Resume,
}

/// The failure of a node that precedes a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The node keeps running.
    None,
    /// The process is killed, and its disk is never used again.
    Lost,
    /// The process is killed. It starts on its old disk `duration` after its store was retired.
    Returns,
    /// The process keeps its clients, but reaches no other node until `duration` after its store was retired.
    Isolated,
    /// The scrub reports corrupt data to the shards.
    Corrupt,
}

words! {
    ChangeKind:
        "join" = ChangeKind::Join,
        "remove" = ChangeKind::Remove,
        "cancel-remove" = ChangeKind::CancelRemove,
        "replace" = ChangeKind::Replace,
        "repair" = ChangeKind::Repair,
        "cancel-repair" = ChangeKind::CancelRepair,
        "replicas" = ChangeKind::Replicas,
        "move" = ChangeKind::Move,
        "pause" = ChangeKind::Pause,
        "resume" = ChangeKind::Resume;
    Failure:
        "none" = Failure::None,
        "lost" = Failure::Lost,
        "returns" = Failure::Returns,
        "isolated" = Failure::Isolated,
        "corrupt" = Failure::Corrupt;
}

lines! {
    /// The keys of a `change` line. Each [`ChangeKind`] uses only some of them.
    ChangeFields "change" {
        /// Earliest start of the change, as a duration since the start of the run.
        at: Nanos = Nanos(0),
        /// Minimum duration from the end of the previous change to the start of this one.
        after: Nanos = Nanos(0),
        /// Whether the change ends when the cluster has no pending work. Otherwise it ends when it is accepted.
        wait: bool = true,
        /// Duration after which the operator skips a change that is unsafe or that the cluster rejects. After a
        /// `failure`, the operator repeats its command until it succeeds.
        timeout: Nanos = Nanos(8 * SEC),
        /// Index of the affected node.
        node: u8 = 0,
        /// Number of consecutive nodes in `join`, `remove` and `cancel-remove`.
        count: u8 = 1,
        /// Index of the node that gets the replica in `move`.
        to: u8 = 0,
        /// The slot in `move`.
        slot: u16 = 0,
        /// The replication factor in `replicas`.
        factor: u8 = 3,
        /// The failure of `node`: `corrupt` before a `repair`, or any other before a `remove` or a `replace`. It occurs
        /// only when all slots keep a quorum without the node.
        failure: Failure = Failure::None,
        /// With `failure=returns` or `failure=isolated`, the duration from the store's retirement to its return.
        duration: Nanos = Nanos(SEC),
        /// In a `replace` with a `failure`, whether the empty store starts before the operator's command.
        early: bool = false,
    }
}

/// One change of the cluster, written as `change KIND key=value ...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The kind of the change.
    pub kind: ChangeKind,
    /// The start time, the nodes and the other parameters.
    pub fields: ChangeFields,
}

impl Change {
    /// Parses the words that follow `change` on a scenario line.
    ///
    /// # Errors
    ///
    /// Returns an error if the kind is missing or unknown, or if a `key=value` pair is invalid.
    pub fn parse(words: &[&str]) -> Result<Self> {
        let (kind, rest) = words.split_first().context("change: missing kind; expected `change KIND key=value ...`")?;
        Ok(Self { kind: ChangeKind::parse(kind)?, fields: parse_fields(rest)? })
    }

    /// Formats the change as a scenario line.
    #[must_use]
    pub fn line(&self) -> String {
        self.fields.line().replacen("change", &format!("change {}", self.kind.show()), 1)
    }

    fn is_failure_valid(&self) -> bool {
        match self.fields.failure {
            Failure::None => true,
            Failure::Corrupt => self.kind == ChangeKind::Repair,
            _ => matches!(self.kind, ChangeKind::Remove | ChangeKind::Replace),
        }
    }
}

impl Scenario {
    /// Returns the number of nodes that bootstrap the cluster.
    #[must_use]
    pub const fn initial_nodes(&self) -> u8 {
        if self.node.initial == 0 { self.node.nodes } else { self.node.initial }
    }

    /// Returns whether replicas may move: after a change, or because the planner spreads them over the zones. Before an
    /// upgrade, the planner may also exchange preferred leaders, and then evens out the replicas of five or more nodes.
    #[must_use]
    pub fn may_move_replicas(&self) -> bool {
        let may_exchange_leaders = self.node.upgrade_until.0 > 0 && self.node.shards > 1;
        !self.changes.is_empty() || !self.node.zones.0.is_empty() || (may_exchange_leaders && self.node.nodes >= 5)
    }

    /// Returns whether the changes may leave the cluster with fewer than three nodes that have replicas.
    pub(super) fn may_have_few_replicas(&self) -> bool {
        let has_one_replica = |change: &Change| change.kind == ChangeKind::Replicas && change.fields.factor == 1;
        let starts_small = self.initial_nodes() < 3 || self.node.replicas == 1;
        !self.changes.is_empty() && (starts_small || self.changes.iter().any(has_one_replica))
    }

    pub(super) fn check_changes(&self) -> Result<()> {
        let nodes = self.node.nodes;
        let initial = self.initial_nodes();
        ensure!(
            initial <= nodes && usize::from(initial) <= BOOTSTRAP_NODES_MAX,
            "node: {initial} nodes cannot bootstrap; set initial to at most nodes, and at most {BOOTSTRAP_NODES_MAX}"
        );
        ensure!(REPLICATION_FACTORS.contains(&self.node.replicas), "node: replicas must be 1, 3 or 5");
        for change in &self.changes {
            let ChangeFields { node, count, to, .. } = &change.fields;
            let line = change.line();
            ensure!(nodes > 1, "`{line}` needs several nodes");
            ensure!(
                *count > 0 && node.saturating_add(*count) <= nodes && *to < nodes,
                "`{line}` must name nodes with an index below {nodes}"
            );
            ensure!(change.is_failure_valid(), "`{line}`: this kind of change does not follow that failure");
        }
        Ok(())
    }
}
