//! Who takes part in a group, and what a quorum of it is (cluster-and-raft 4.16, 4.18).

use alloc::sync::Arc;
use alloc::vec::Vec;
use smallvec::SmallVec;
pub use wukong_base::replica::Replica;

/// The members of a group. While `voters_out` is not empty the config is *joint*: a quorum needs a majority of both halves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// Rises with every change.
    pub version: u64,
    pub voters: Vec<Replica>,
    pub voters_out: Vec<Replica>,
    /// Receive everything, count for nothing.
    pub learners: Vec<Replica>,
}

/// A change of an elected group's members, one step at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfChange {
    AddLearner(Replica),
    RemoveLearner(Replica),
    /// A learner that caught up becomes a voter.
    Promote(Replica),
    RemoveVoter(Replica),
    /// Replaces the voters by way of a joint config. Newcomers are learners that caught up.
    ReplaceVoters(Vec<Replica>),
    /// Ends a joint config; proposed by whoever leads once the joint one is committed.
    LeaveJoint,
}

impl Config {
    #[must_use]
    pub fn with_voters(voters: Vec<Replica>) -> Self {
        Self { version: 0, voters, voters_out: Vec::new(), learners: Vec::new() }
    }

    #[must_use]
    pub fn is_voter(&self, r: Replica) -> bool {
        self.voters.contains(&r) || self.voters_out.contains(&r)
    }

    #[must_use]
    pub fn is_member(&self, r: Replica) -> bool {
        self.is_voter(r) || self.learners.contains(&r)
    }

    #[must_use]
    pub const fn is_joint(&self) -> bool {
        !self.voters_out.is_empty()
    }

    /// All members, each once, voters first.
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

    /// All voters, each once.
    #[must_use]
    pub fn all_voters(&self) -> Vec<Replica> {
        let mut all = self.voters.clone();
        all.extend(self.voters_out.iter().filter(|r| !self.voters.contains(r)));
        all
    }

    /// Whether those for whom `yes` holds are a quorum.
    #[must_use]
    pub fn has_quorum(&self, granted: impl Fn(Replica) -> bool) -> bool {
        let has_majority =
            |set: &[Replica]| set.is_empty() || set.iter().filter(|r| granted(**r)).count() > set.len() / 2;
        !self.voters.is_empty() && has_majority(&self.voters) && has_majority(&self.voters_out)
    }

    /// Whether a quorum can still come together when those for whom `no` holds never join.
    #[must_use]
    pub fn can_win(&self, rejected: impl Fn(Replica) -> bool) -> bool {
        self.has_quorum(|r| !rejected(r))
    }

    /// The largest value that a quorum has reached. A voter without a value has reached nothing.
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

    /// The config after `change`, or None where the step is not legal.
    #[must_use]
    pub fn apply_change(&self, change: &ConfChange) -> Option<Self> {
        let mut next = self.clone();
        next.version += 1;
        let remove = |set: &mut Vec<Replica>, r: Replica| {
            let len_before = set.len();
            set.retain(|x| *x != r);
            set.len() < len_before
        };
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
            ConfChange::RemoveLearner(r) => remove(&mut next.learners, *r),
            ConfChange::Promote(r) => {
                next.voters.push(*r);
                remove(&mut next.learners, *r)
            }
            ConfChange::RemoveVoter(r) => remove(&mut next.voters, *r) && !next.voters.is_empty(),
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

/// The configs of an elected group that its log still may roll back to: the last committed one, and those appended after.
#[derive(Clone, Debug)]
pub struct ConfigHistory {
    /// (index of its entry, config), ascending; the first is committed, or the one the group was made with (index 0).
    configs: Vec<(u64, Arc<Config>)>,
}

impl ConfigHistory {
    /// # Panics
    /// Without any config.
    #[must_use]
    pub fn new(configs: Vec<(u64, Arc<Config>)>) -> Self {
        assert!(!configs.is_empty(), "a group has a config");
        Self { configs }
    }

    /// The config in force: the last one in the log, committed or not.
    #[must_use]
    pub fn current(&self) -> &Arc<Config> {
        &self.configs[self.configs.len() - 1].1
    }

    /// Index of the entry of the config in force.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.configs[self.configs.len() - 1].0
    }

    pub fn push(&mut self, index: u64, config: Arc<Config>) {
        self.configs.push((index, config));
    }

    /// Entries above `index` were cut. True when the config in force changed.
    pub fn roll_back(&mut self, index: u64) -> bool {
        let len_before = self.configs.len();
        while self.configs.len() > 1 && self.index() > index {
            self.configs.pop();
        }
        self.configs.len() < len_before
    }

    /// Entries up to `index` are committed: what was before the last of them is not needed any more.
    pub fn commit_to(&mut self, index: u64) {
        let last = self.configs.iter().rposition(|(at, _)| *at <= index).unwrap_or(0);
        self.configs.drain(..last);
    }

    /// The log now begins at `index` with this config.
    pub fn rebase(&mut self, index: u64, config: Arc<Config>) {
        self.configs.retain(|(at, _)| *at > index);
        self.configs.insert(0, (index, config));
    }

    /// The config in force at `index`, as far back as is known.
    #[must_use]
    pub fn at(&self, index: u64) -> &Arc<Config> {
        let last = self.configs.iter().rposition(|(at, _)| *at <= index).unwrap_or(0);
        &self.configs[last].1
    }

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

    /// Every config of up to five replicas, joint ones too, against the definition, and every two quorums of it intersect.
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
                    // Those in `yes` reached 7, the others 3.
                    let value = c.quorum_value(|x| Some(if is_granted(x) { 7 } else { 3 }));
                    assert_eq!(value, Some(if is_quorum(granted_mask) { 7 } else { 3 }));
                    assert_eq!(c.quorum_value(|x| is_granted(x).then_some(1)).is_some(), is_quorum(granted_mask));
                    if is_quorum(granted_mask) {
                        assert!(!is_quorum(31 & !granted_mask), "the rest of a quorum is no quorum");
                    }
                }
            }
        }
    }

    /// I19: the quorums of a config and of each legal successor intersect.
    #[test]
    fn quorums_of_successive_configs_intersect() {
        let is_quorum = |c: &Config, granted_mask: u32| c.has_quorum(|x| granted_mask & (1 << x.node.0) != 0);
        for voters in 1..32_u32 {
            let c = Config { voters: subset(voters, 5), learners: subset(31 & !voters, 5), ..Config::default() };
            let mut changes: Vec<ConfChange> =
                (0..5).flat_map(|n| [ConfChange::Promote(replica(n)), ConfChange::RemoveVoter(replica(n))]).collect();
            changes.extend((1..32).map(|m| ConfChange::ReplaceVoters(subset(m, 5))));
            for next in changes.iter().filter_map(|change| c.apply_change(change)) {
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
        assert_eq!((h.index(), h.at(8).version, h.at(3).version), (9, 1, 0));
        h.commit_to(5);
        assert_eq!(h.all().len(), 2);
        assert!(h.roll_back(6));
        assert!(!h.roll_back(0), "what is committed stays");
        assert_eq!(h.current().version, 1);
    }
}
