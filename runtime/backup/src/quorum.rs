//! Decides whether the replicas of a slot that a backup can read have everything that the slot has committed.
//!
//! The rule is that of a Raft election. The replica with the most up-to-date log is the candidate, and the last
//! configuration in its log names the voters. If the replicas include a quorum of these voters, the candidate has all
//! committed entries of the slot, and the highest log of each channel has all committed messages.
//!
//! A learner, a former voter and a new replica that has not caught up do not count toward the quorum. Their logs are
//! valid, so they are still read. A replica is deleted in one atomic write, so no store has a part of one.

use crate::lossy::{BACKUP_STORE, RowOrigin};
use crate::replicas::SlotReplica;
use crate::source::Source;
use crate::workers::print_notice;
use crate::{Error, Result};
use std::cmp::Reverse;
use wukong_api::ids::{Position, SlotId};
use wukong_api::store::rows::Replica;

/// Some replicas of one slot.
#[derive(Clone)]
pub struct ReplicaSet {
    /// The slot that the replicas belong to.
    pub slot: SlotId,
    /// The replicas, starting with the most up-to-date one.
    replicas: Vec<SlotReplica>,
    /// The error of a replica that was left out because its Raft state is corrupt, or `None` if there is none.
    corruption: Option<String>,
}

impl ReplicaSet {
    /// Returns all replicas of `slot` in `source` whose Raft state is readable.
    pub fn load(source: &Source<'_>, slot: SlotId) -> Result<Self> {
        let mut replicas = Vec::<SlotReplica>::new();
        let mut corruption = None;
        for &store in &source.layout.stores {
            match SlotReplica::load(source, slot, store) {
                Err(Error::Corrupt(error)) => {
                    print_notice(&format!("slot {slot}: not using the replica on node {}: {error}", store.node));
                    corruption = Some(error);
                }
                replica => replicas.extend(replica?),
            }
        }
        replicas.sort_by_key(|r| Reverse((r.end, r.applied, r.store.node.0 == source.info.node_id.0)));
        Ok(Self { slot, replicas, corruption })
    }

    /// Like [`Self::load`], but uses [`SlotReplica::salvage`].
    pub fn salvage(source: &Source<'_>, slot: SlotId) -> Result<Self> {
        let mut replicas = Vec::<SlotReplica>::new();
        for &store in &source.layout.stores {
            replicas.extend(SlotReplica::salvage(source, slot, store)?);
        }
        replicas.sort_by_key(|r| Reverse((r.end, r.applied)));
        Ok(Self { slot, replicas, corruption: None })
    }

    /// Returns a set whose tables are those of the last backup, in which the slot's log ends at `end`.
    pub fn of_last_backup(slot: SlotId, end: Position) -> Self {
        Self { slot, replicas: vec![SlotReplica::without_log(slot, BACKUP_STORE, end)], corruption: None }
    }

    /// Returns the origins of the tables of all replicas, and then that of the last backup.
    pub fn table_origins(&self, source: &Source<'_>) -> Result<Vec<RowOrigin>> {
        let origins = self.replicas.iter().map(|replica| replica.table_origins(source)).collect::<Result<Vec<_>>>()?;
        Ok(origins.into_iter().flatten().chain([RowOrigin::whole(BACKUP_STORE)]).collect())
    }

    /// Returns whether a replica was left out because its Raft state is corrupt.
    pub const fn has_corrupt_replica(&self) -> bool {
        self.corruption.is_some()
    }

    /// Returns the most up-to-date replica, or `None` if the set is empty.
    pub fn best(&self) -> Option<&SlotReplica> {
        self.replicas.first()
    }

    /// Returns the store of each replica.
    pub fn stores(&self) -> impl Iterator<Item = Replica> {
        self.replicas.iter().map(|replica| replica.store)
    }

    fn counts(&self, voter: Replica) -> bool {
        self.replicas.iter().any(|replica| replica.store == voter && replica.may_vote)
    }

    /// Returns whether the set has everything that the slot has committed. A joint configuration needs a majority of
    /// the old and of the new voters.
    pub fn has_quorum(&self) -> bool {
        self.best().is_some_and(|best| best.config.has_quorum(|voter| self.counts(voter)))
    }

    /// Returns whether the set has only replicas that a move was still filling.
    pub fn is_partial(&self) -> bool {
        self.replicas.iter().all(|replica| replica.is_partial)
    }

    /// Describes why the set is not a quorum.
    pub fn describe_shortage(&self) -> String {
        let Some(best) = self.best() else { return "no usable replica".to_owned() };
        if best.store == BACKUP_STORE {
            return "no majority: the tables are from the last backup, which is newer than the replicas".to_owned();
        } else if self.is_partial() {
            return "no majority: only an unfinished copy is available, which may lack old messages too".to_owned();
        }
        let voters = best.config.all_voters().into_iter();
        let mut missing = Vec::from_iter(voters.filter(|voter| !self.counts(*voter)).map(|voter| voter.node.0));
        missing.sort_unstable();
        missing.dedup();
        format!("no majority: the replicas on nodes {missing:?} are missing, corrupt or not up to date")
    }

    /// Fails unless the set is a quorum. The error is [`Error::Unavailable`] unless a replica is corrupt.
    pub fn require_quorum(&self) -> Result<()> {
        match &self.corruption {
            _ if self.has_quorum() => Ok(()),
            Some(error) => Err(Error::Corrupt(error.clone())),
            None => Err(Error::Unavailable(format!(
                "slot {} has {}. These nodes may have data that the others do not have. Start them, or see `wukongim \
                 backup --help` if they are lost",
                self.slot,
                self.describe_shortage()
            ))),
        }
    }

    /// Returns all non-empty subsets from best to worst: quorums first, then the larger and the more up-to-date ones.
    /// The size of a set is at most `limits::STORES_MAX`, which bounds their number.
    fn subsets(&self) -> Vec<Self> {
        let subset = |mask: u32| {
            let selected = self.replicas.iter().enumerate().filter(|(n, _)| (mask >> n) & 1 == 1);
            Self { slot: self.slot, replicas: selected.map(|(_, replica)| replica.clone()).collect(), corruption: None }
        };
        let mut subsets = Vec::from_iter((1..1_u32 << self.replicas.len()).map(subset));
        subsets.sort_by_key(|set| Reverse((set.has_quorum(), set.replicas.len(), set.best().map(|best| best.end))));
        subsets
    }

    /// Calls `read` with the best subset, which is normally the whole set. While `read` meets corrupt data, calls it
    /// again with the next best one. Returns the first subset that is intact, with its result.
    ///
    /// If `needs_quorum` is true, only quorums are tried. The error is [`Error::Corrupt`] if no subset is intact.
    pub fn read_intact<T>(&self, needs_quorum: bool, read: impl Fn(&Self) -> Result<T>) -> Result<(Self, T)> {
        let mut first_error = None;
        for subset in self.subsets().into_iter().filter(|subset| !needs_quorum || subset.has_quorum()) {
            let value = match read(&subset) {
                Err(Error::Corrupt(error)) => {
                    first_error.get_or_insert(error);
                    continue;
                }
                result => result?,
            };
            if let Some(error) = &first_error {
                for store in self.stores().filter(|store| subset.stores().all(|used| used != *store)) {
                    print_notice(&format!("slot {}: not using the replica on node {}: {error}", self.slot, store.node));
                }
            }
            return Ok((subset, value));
        }
        Err(Error::Corrupt(first_error.unwrap_or_else(|| format!("slot {} has no usable replica", self.slot))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::ids::{NodeId, StoreId};
    use wukong_api::raft::config::Config;

    fn store(node: u16) -> Replica {
        Replica { node: NodeId(node), store: StoreId(node.into()) }
    }

    fn config(voters: &[u16], voters_out: &[u16]) -> Config {
        let stores = |nodes: &[u16]| nodes.iter().copied().map(store).collect();
        Config { voters_out: stores(voters_out), learners: stores(&[9]), ..Config::with_voters(stores(voters)) }
    }

    /// Returns the replicas on `nodes`, which all have `config`.
    fn replicas(nodes: &[u16], config: &Config) -> ReplicaSet {
        let (slot, end) = (SlotId(0), Position::default());
        let replica = |node: &u16| {
            let (store, config) = (store(*node), config.clone());
            SlotReplica {
                slot,
                store,
                end,
                applied: 0,
                is_staged: false,
                config,
                may_vote: true,
                is_partial: false,
                skips_corrupt_entries: false,
                repaired_rows: std::collections::BTreeMap::new(),
            }
        };
        ReplicaSet { slot, replicas: nodes.iter().map(replica).collect(), corruption: None }
    }

    #[test]
    fn joint_configuration_needs_both_majorities() {
        let joint = config(&[3, 4, 5], &[1, 2, 3]);
        let sets: [&[u16]; 4] = [&[1, 2, 3], &[3, 4, 5], &[1, 3, 4], &[1, 2, 4, 5]];
        assert_eq!(sets.map(|nodes| replicas(nodes, &joint).has_quorum()), [false, false, true, true]);
    }

    #[test]
    fn only_current_voters_of_the_newest_configuration_count() {
        let old = config(&[1, 2, 3], &[]);
        assert!(!replicas(&[1, 9], &old).has_quorum(), "a learner must not count");
        let changes: [fn(&mut [SlotReplica]); 3] = [
            |replicas| replicas[1].may_vote = false,
            |replicas| replicas[1].store.store = StoreId(77),
            |replicas| replicas[0].config = config(&[1, 4, 5], &[]),
        ];
        for change in changes {
            let mut set = replicas(&[1, 2], &old);
            assert!(set.require_quorum().is_ok());
            change(&mut set.replicas);
            assert!(matches!(set.require_quorum(), Err(Error::Unavailable(_))));
        }
    }

    #[test]
    fn corrupt_replicas_are_left_out_as_long_as_a_quorum_remains() {
        let set = replicas(&[1, 2, 3, 4, 5], &config(&[1, 2, 3, 4, 5], &[]));
        let used = |needs_quorum, corrupt: &[u16]| {
            let read = |subset: &ReplicaSet| {
                let nodes = Vec::from_iter(subset.stores().map(|store| store.node.0));
                let is_intact = nodes.iter().all(|node| !corrupt.contains(node));
                is_intact.then_some(nodes).ok_or_else(|| Error::Corrupt(String::new()))
            };
            set.read_intact(needs_quorum, read).ok().map(|(_, nodes)| nodes)
        };
        assert_eq!(used(true, &[]), Some(vec![1, 2, 3, 4, 5]));
        assert_eq!(used(true, &[1, 4]), Some(vec![2, 3, 5]));
        assert_eq!(used(true, &[1, 2, 4]), None);
        assert_eq!(used(false, &[1, 2, 4]), Some(vec![3, 5]));
    }
}
