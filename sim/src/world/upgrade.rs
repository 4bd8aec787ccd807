//! Simulates a rolling upgrade, and checks the invariant `FEATURE-LEVEL` (cluster-and-raft 4.26).
//!
//! The *new version* supports `FEATURE_LEVEL`. The *old version* supports one level less.

use super::{Event, Phase, World};
use crate::state_machine::{ShardStatus, SimStateMachine};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use wukong_check::clock::MS;
use wukong_check::rng::Rng;
use wukong_check::scenario::Scenario;
use wukong_core::api::{ChangeCluster, ClusterChange};
use wukong_core::config::FeatureLevels;
use wukong_core::ids::{LinkClass, ShardAddr};
use wukong_core::link::shard_msg::{Clocks, decode};
use wukong_core::observation::{Observation, ShardMsgTrace};
use wukong_core::store::levels::{FEATURE_LEVEL, stored_level};
use wukong_core::store::{Family, Write, WriteBatch, keys};
use wukong_core::tables::Command;

const NEW_LEVEL: u16 = FEATURE_LEVEL;
const OLD_LEVEL: u16 = NEW_LEVEL - 1;
/// Interval at which the operator acts, in nanoseconds.
const TICK: u64 = 400 * MS;

/// The versions of the nodes in a run with an upgrade.
pub(super) struct UpgradeWorkload {
    rng: Rng,
    /// The level that the latest process of each host supports.
    supported: Vec<u16>,
    /// Whether each host has ever run the new version.
    has_run_new: Vec<bool>,
    /// The host whose next process runs the old version, if its data allows that.
    rollback: Option<usize>,
    /// Whether any shard has used the new level.
    is_raised: bool,
    /// The sender's level for each shard message in flight, by sender, receiver, link and class.
    sent_levels: BTreeMap<(ShardAddr, ShardAddr, u64, LinkClass), VecDeque<u16>>,
}

impl UpgradeWorkload {
    pub fn new(scenario: &Scenario) -> Self {
        let nodes = usize::from(scenario.node.nodes);
        Self {
            rng: Rng::fork(scenario.seed, "versions", 0),
            supported: vec![OLD_LEVEL; nodes],
            has_run_new: vec![false; nodes],
            rollback: None,
            is_raised: false,
            sent_levels: BTreeMap::new(),
        }
    }

    fn in_flight(&mut self, trace: &ShardMsgTrace) -> &mut VecDeque<u16> {
        self.sent_levels.entry((trace.from, trace.to, trace.link, trace.class)).or_default()
    }
}

impl<M: SimStateMachine> World<M> {
    /// Returns whether the run starts at the previous feature level.
    pub(super) const fn has_upgrade(&self) -> bool {
        self.scenario.node.upgrade_until.0 > 0
    }

    /// Returns the highest feature level that any shard has used so far.
    pub(super) const fn active_level(&self) -> u16 {
        match (self.has_upgrade(), self.upgrade.is_raised) {
            (false, _) => FEATURE_LEVEL,
            (true, false) => OLD_LEVEL,
            (true, true) => NEW_LEVEL,
        }
    }

    fn disk_level(&self, n: usize) -> u16 {
        stored_level(&self.nodes[n].storage.disk).expect("a simulated disk is readable")
    }

    /// Returns the levels with which the shards of node `n` start.
    pub(super) fn feature_levels(&self, n: usize) -> FeatureLevels {
        if !self.has_upgrade() {
            return FeatureLevels::default();
        }
        FeatureLevels { supported: self.upgrade.supported[n], stored: self.disk_level(n), initial: OLD_LEVEL }
    }

    /// Chooses the version of the next process of node `n`. The old version refuses data of the new level.
    pub(super) fn choose_version(&mut self, n: usize) {
        let may_be_old = self.now < self.scenario.node.upgrade_until.0 && self.disk_level(n) < NEW_LEVEL;
        let upgrade = &mut self.upgrade;
        let wants_old = upgrade.rollback.take_if(|host| *host == n).is_some()
            || upgrade.rng.chance(if self.now == 0 { 700 } else { 200 });
        let is_old = may_be_old && wants_old;
        upgrade.supported[n] = if is_old { OLD_LEVEL } else { NEW_LEVEL };
        upgrade.has_run_new[n] |= !is_old;
        if is_old && upgrade.has_run_new[n] {
            self.coverage.hit("version rolled back");
        }
    }

    /// Requests the upgrade, also while it must be rejected, and restarts one node.
    pub(super) fn on_upgrade_tick(&mut self) {
        if self.phase != Phase::Active || self.now >= self.scenario.node.upgrade_until.0 || self.upgrade.is_raised {
            return;
        }
        self.schedule(TICK, Event::UpgradeTick);
        let running: Vec<usize> = self.membership.members.iter().filter(|n| self.is_up(*n)).collect();
        for n in &running {
            self.call_unchecked(*n, ChangeCluster { change: ClusterChange::Upgrade, dry_run: false }.into());
        }
        match running.iter().copied().find(|n| self.upgrade.supported[*n] == OLD_LEVEL) {
            Some(old) if self.is_cluster_healthy() && self.upgrade.rng.chance(400) => self.request_stop(old, TICK),
            // The node crashes while the request is in progress, and returns with the old version.
            None if self.is_cluster_healthy() && self.upgrade.rng.chance(600) => {
                let n = *self.upgrade.rng.pick(&running);
                self.upgrade.rollback = Some(n);
                self.schedule_exit(n);
            }
            _ => {}
        }
    }

    /// Checks the level of a shard of node `n` after its turn, and ends a process whose version is too old.
    pub(super) fn check_shard_level(&mut self, n: usize, status: &ShardStatus) {
        if !self.has_upgrade() {
            return;
        }
        let level = status.feature_level;
        let supported = self.upgrade.supported[n];
        if level > supported || (self.nodes[n].storage.failed.is_none() && level > self.disk_level(n)) {
            let message = format!("n{n} uses level {level}, supports {supported} and stores {}", self.disk_level(n));
            self.report_violation("FEATURE-LEVEL", message);
        }
        if level == NEW_LEVEL && !std::mem::replace(&mut self.upgrade.is_raised, true) {
            self.coverage.hit("feature level raised");
            if let Some(old) = self.membership.members.iter().find(|n| !self.upgrade.has_run_new[*n]) {
                self.report_violation("FEATURE-LEVEL", format!("n{old} has never supported the active level {level}"));
            }
        }
        if status.cluster_mismatch && !self.nodes[n].process.exit_pending {
            self.coverage.hit("old version rejected");
            self.schedule_exit(n);
        }
    }

    /// Checks that a shard message of node `n` is not above the level of its sender, and that its receiver has at
    /// least the level of the sender.
    pub(super) fn check_message_level(&mut self, n: usize, observation: &Observation) {
        let level_of =
            |shard: ShardAddr| self.nodes[n].process.shards[usize::from(shard.id().0)].machine.status().feature_level;
        let (trace, level, required) = match observation {
            Observation::ShardMsgSent(trace, batch) if self.has_upgrade() => {
                let level = level_of(trace.from);
                let msgs = decode(batch, Clocks::default()).unwrap_or_default();
                self.upgrade.in_flight(trace).push_back(level);
                (trace, level, msgs.iter().map(|msg| msg.min_level()).max())
            }
            Observation::ShardMsgReceived(trace) if self.has_upgrade() => {
                (trace, level_of(trace.to), self.upgrade.in_flight(trace).pop_front())
            }
            _ => return,
        };
        if let Some(required) = required.filter(|required| *required > level) {
            self.report_violation("FEATURE-LEVEL", format!("n{n} has level {level}, but {trace:?} needs {required}"));
        }
    }

    /// Checks that the disk of node `n` has the level marker for each slot command that `batch` has written.
    pub(super) fn check_entry_levels(&mut self, n: usize, batch: &WriteBatch) {
        if !self.has_upgrade() {
            return;
        }
        for write in batch {
            if let Write::Put { family: Family::Raft, key, value } = write
                && key.get(2) == Some(&keys::table::ENTRY)
                && let Ok((_, command)) = Command::from_entry(&Bytes::copy_from_slice(value))
                && command.min_level() > self.disk_level(n)
            {
                self.report_violation("FEATURE-LEVEL", format!("n{n} stores {command:?} without its level marker"));
            }
        }
    }
}
