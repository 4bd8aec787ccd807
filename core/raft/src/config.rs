//! Group membership: configurations, configuration changes and quorum calculation (cluster-and-raft 4.16, 4.18).

use alloc::sync::Arc;
use alloc::vec::Vec;
use smallvec::SmallVec;
pub use wukong_base::replica::Replica;

/// The membership configuration of a group.
///
/// The configuration is *joint* while `voters_out` is not empty. A quorum then needs a majority of `voters` and a
/// majority of `voters_out`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// Version number, incremented by every change.
    pub version: u64,
    /// The voters. In a joint configuration, the incoming voters (`C_new` in the Raft paper).
    pub voters: Vec<Replica>,
    /// The outgoing voters of a joint configuration (`C_old` in the Raft paper). Empty otherwise.
    pub voters_out: Vec<Replica>,
    /// Members that receive the log but do not vote or count toward a quorum.
    pub learners: Vec<Replica>,
}

/// One membership change of a slot's group. Only one change can be in progress at a time.
///
/// The voters change only through joint consensus, because the slot's channels need a barrier between the old and the
/// new voters. A channel's group does not use this type, because it has the members of its slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfChange {
    /// Adds a learner. The replica must not already be a member.
    AddLearner(Replica),
    /// Removes a learner from the group.
    RemoveLearner(Replica),
    /// Replaces the set of voters through joint consensus. Each of the given replicas must already be a voter, or be a
    /// learner that has caught up.
    ReplaceVoters(Vec<Replica>),
    /// Leaves joint consensus. The application proposes this when every channel of the slot has passed the
    /// [barrier](super::barrier).
    LeaveJoint,
}

/// Returns `true` if `granted` returns `true` for more than half of `voters`.
#[must_use]
pub fn has_majority(voters: &[Replica], granted: impl Fn(Replica) -> bool) -> bool {
    voters.iter().filter(|r| granted(**r)).count() > voters.len() / 2
}

impl Config {
    /// Creates a configuration at version 0 with the given voters and no learners.
    #[must_use]
    pub fn with_voters(voters: Vec<Replica>) -> Self {
        Self { version: 0, voters, voters_out: Vec::new(), learners: Vec::new() }
    }

    /// Returns `true` if `r` is an incoming or outgoing voter.
    #[must_use]
    pub fn is_voter(&self, r: Replica) -> bool {
        self.voters.contains(&r) || self.voters_out.contains(&r)
    }

    /// Returns `true` if `r` is a voter or a learner.
    #[must_use]
    pub fn is_member(&self, r: Replica) -> bool {
        self.is_voter(r) || self.learners.contains(&r)
    }

    /// Returns `true` if this is a joint configuration, that is, it has outgoing voters.
    #[must_use]
    pub const fn is_joint(&self) -> bool {
        !self.voters_out.is_empty()
    }

    /// Returns all members without duplicates, voters first.
    #[must_use]
    pub fn members(&self) -> Vec<Replica> {
        let mut all: Vec<Replica> = self.voters.clone();
        for r in self.voters_out.iter().chain(&self.learners) {
            if !all.contains(r) {
                all.push(*r);
            }
        }
        all
    }

    /// Returns the incoming and outgoing voters without duplicates.
    #[must_use]
    pub fn all_voters(&self) -> Vec<Replica> {
        let mut all = self.voters.clone();
        all.extend(self.voters_out.iter().filter(|r| !self.voters.contains(r)));
        all
    }

    /// Returns `true` if the voters for which `granted` returns `true` form a quorum.
    #[must_use]
    pub fn has_quorum(&self, granted: impl Fn(Replica) -> bool) -> bool {
        has_majority(&self.voters, &granted) && (!self.is_joint() || has_majority(&self.voters_out, &granted))
    }

    /// Returns `true` if a quorum is still possible without the voters for which `rejected` returns `true`.
    #[must_use]
    pub fn can_win(&self, rejected: impl Fn(Replica) -> bool) -> bool {
        self.has_quorum(|r| !rejected(r))
    }

    /// Returns the largest value that a quorum of voters has reached, such as a match index.
    ///
    /// A voter for which `value` returns `None` does not count. Returns `None` if the remaining voters are not a
    /// quorum.
    #[must_use]
    pub fn quorum_value(&self, value: impl Fn(Replica) -> Option<u64>) -> Option<u64> {
        let majority_value = |set: &[Replica]| {
            let mut values: SmallVec<[u64; 8]> = set.iter().filter_map(|r| value(*r)).collect();
            values.sort_unstable_by(|a, b| b.cmp(a));
            values.get(set.len() / 2).copied()
        };
        let incoming = majority_value(&self.voters)?;
        if self.voters_out.is_empty() { Some(incoming) } else { Some(incoming.min(majority_value(&self.voters_out)?)) }
    }

    /// Returns the configuration that results from `change`, or `None` if the change is not valid for this
    /// configuration.
    #[must_use]
    pub fn apply_change(&self, change: &ConfChange) -> Option<Self> {
        let mut next = self.clone();
        next.version += 1;
        let legal = match change {
            ConfChange::LeaveJoint => {
                next.voters_out.clear();
                self.is_joint()
            }
            _ if self.is_joint() => false,
            ConfChange::AddLearner(r) => {
                next.learners.push(*r);
                !self.is_member(*r)
            }
            ConfChange::RemoveLearner(r) => {
                next.learners.retain(|learner| learner != r);
                self.learners.contains(r)
            }
            ConfChange::ReplaceVoters(voters) => {
                next.voters_out = core::mem::replace(&mut next.voters, voters.clone());
                next.learners.retain(|r| !voters.contains(r));
                let all_members = voters.iter().all(|r| self.is_member(*r));
                let distinct = voters.iter().enumerate().all(|(i, r)| !voters[..i].contains(r));
                !voters.is_empty() && all_members && distinct && *voters != self.voters
            }
        };
        legal.then_some(next)
    }
}

/// The configurations in the log of a slot's group, from the last committed one to the latest.
///
/// A configuration takes effect as soon as it is appended. The earlier ones are kept because a log truncation can
/// remove the latest configuration, and an earlier one then becomes active again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigHistory {
    /// Pairs of log index and configuration, in ascending order. The first is committed, or is the initial
    /// configuration at index 0.
    configs: Vec<(u64, Arc<Config>)>,
}

impl ConfigHistory {
    /// Creates a history from pairs of log index and configuration, in ascending order.
    ///
    /// # Panics
    ///
    /// Panics if `configs` is empty.
    #[must_use]
    pub fn new(configs: Vec<(u64, Arc<Config>)>) -> Self {
        assert!(!configs.is_empty(), "config history must not be empty");
        Self { configs }
    }

    /// Returns the active configuration, which is the last one in the log, whether or not it is committed.
    #[must_use]
    pub fn current(&self) -> &Arc<Config> {
        &self.configs[self.configs.len() - 1].1
    }

    /// Returns the log index of the active configuration.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.configs[self.configs.len() - 1].0
    }

    /// Records a configuration that was appended at `index`. It becomes the active configuration.
    pub fn push(&mut self, index: u64, config: Arc<Config>) {
        self.configs.push((index, config));
    }

    /// Discards the configurations above `index` after a log truncation, but never the first one.
    ///
    /// Returns `true` if the active configuration changed.
    pub fn roll_back(&mut self, index: u64) -> bool {
        let len_before = self.configs.len();
        while self.configs.len() > 1 && self.index() > index {
            self.configs.pop();
        }
        self.configs.len() < len_before
    }

    /// Records that the log is committed up to `index`, and discards all committed configurations except the last one.
    pub fn commit_to(&mut self, index: u64) {
        let last = self.configs.iter().rposition(|(at, _)| *at <= index).unwrap_or(0);
        self.configs.drain(..last);
    }

    /// Replaces all configurations at or below `index` with `config`. Used when a snapshot is installed.
    pub fn rebase(&mut self, index: u64, config: Arc<Config>) {
        self.configs.retain(|(at, _)| *at > index);
        self.configs.insert(0, (index, config));
    }

    /// Returns the configuration that was active at `index` and its log index, or the oldest retained one if `index` is
    /// before the history.
    #[must_use]
    pub fn entry_at(&self, index: u64) -> &(u64, Arc<Config>) {
        &self.configs[self.configs.iter().rposition(|(at, _)| *at <= index).unwrap_or(0)]
    }

    /// Returns all retained pairs of log index and configuration, oldest first.
    #[must_use]
    pub fn all(&self) -> &[(u64, Arc<Config>)] {
        &self.configs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_base::ids::{NodeId, StoreId};

    fn replica(n: u16) -> Replica {
        Replica { node: NodeId(n), store: StoreId(u128::from(n)) }
    }

    fn subset(mask: u32, n: u16) -> Vec<Replica> {
        (0..n).filter(|i| mask & (1 << i) != 0).map(replica).collect()
    }

    /// Checks every configuration of up to five replicas, including joint ones, against the definition of a quorum.
    /// Also checks that the replicas outside a quorum never form a quorum, which implies that any two quorums
    /// intersect.
    #[test]
    fn quorum_matches_definition_for_all_small_configs() {
        for voters in 1..32_u32 {
            for outgoing in 0..32_u32 {
                let c = Config { voters: subset(voters, 5), voters_out: subset(outgoing, 5), ..Config::default() };
                let is_quorum = |granted_mask: u32| {
                    let majority = |set: u32| set == 0 || (granted_mask & set).count_ones() * 2 > set.count_ones();
                    majority(voters) && majority(outgoing)
                };
                for granted_mask in 0..32_u32 {
                    let is_granted = |x: Replica| granted_mask & (1 << x.node.0) != 0;
                    assert_eq!(c.has_quorum(is_granted), is_quorum(granted_mask));
                    assert_eq!(c.can_win(|x| !is_granted(x)), is_quorum(granted_mask));
                    // Voters in `granted_mask` have reached 7, the others 3.
                    let value = c.quorum_value(|x| Some(if is_granted(x) { 7 } else { 3 }));
                    assert_eq!(value, Some(if is_quorum(granted_mask) { 7 } else { 3 }));
                    assert_eq!(c.quorum_value(|x| is_granted(x).then_some(1)).is_some(), is_quorum(granted_mask));
                    if is_quorum(granted_mask) {
                        assert!(!is_quorum(31 & !granted_mask), "the complement of a quorum must not be a quorum");
                    }
                }
            }
        }
    }

    /// Invariant I19: every quorum of a configuration intersects every quorum of the next configuration. Covers each
    /// valid change of the voters among five replicas.
    #[test]
    fn quorums_of_successive_configs_intersect() {
        let is_quorum = |c: &Config, granted_mask: u32| c.has_quorum(|x| granted_mask & (1 << x.node.0) != 0);
        for voters in 1..32_u32 {
            let c = Config { voters: subset(voters, 5), learners: subset(31 & !voters, 5), ..Config::default() };
            for next in (1..32).filter_map(|m| c.apply_change(&ConfChange::ReplaceVoters(subset(m, 5)))) {
                let last = next.apply_change(&ConfChange::LeaveJoint);
                for (a, b) in (0..32_u32).flat_map(|a| (0..32_u32).map(move |b| (a, b))).filter(|(a, b)| a & b == 0) {
                    assert!(!(is_quorum(&c, a) && is_quorum(&next, b)), "{c:?} then {next:?}");
                    if let Some(last) = &last {
                        assert!(!(is_quorum(&next, a) && is_quorum(last, b)), "{next:?} then {last:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn history_rolls_back_to_committed_config() {
        let c = |version| Arc::new(Config { version, ..Config::with_voters(alloc::vec![replica(1)]) });
        let mut h = ConfigHistory::new(alloc::vec![(0, c(0))]);
        h.push(4, c(1));
        h.push(9, c(2));
        assert_eq!((h.index(), h.entry_at(8).1.version, h.entry_at(3).1.version), (9, 1, 0));
        h.commit_to(5);
        assert_eq!(h.all().len(), 2);
        assert!(h.roll_back(6));
        assert!(!h.roll_back(0), "the committed config must not be rolled back");
        assert_eq!(h.current().version, 1);
    }
}
