//! Slot commands that change the [`Assignment`] of a channel: the leader, voters and learners of its replication group
//! (cluster-and-raft 4.18).
//!
//! Most commands are a compare-and-set on two values of the assignment:
//!
//! - The *generation*, which changes when a deleted channel is recreated.
//! - The *epoch*, which is the Raft term.
//!
//! `Delete` compares only the generation, and `Create` compares neither value.
//!
//! An assignment also stores the *incarnation* of its leader: a counter that increases each time the leader's node
//! starts.

use crate::keys;
use crate::retention::Deletions;
use crate::rows::{
    Assignment, CorruptRow, REPLICAS_MAX, Replica, RowFormat, RowReader, get_replica, get_replicas, put_replica,
    put_replicas, put_u64,
};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, Epoch, Incarnation, Position, SlotId};

/// A change of one channel's assignment.
///
/// A command whose precondition does not hold is *stale*. It changes nothing, and this is not an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssignCommand {
    /// Creates the assignment if the channel has none, or if its assignment is marked as deleted. The generation is the
    /// log index of this command, and the epoch is 1.
    Create {
        /// The initial voters.
        voters: Vec<Replica>,
        /// The initial leader. It must be one of `voters`.
        leader: Replica,
        /// The incarnation of the leader's process.
        incarnation: Incarnation,
        /// The number of seqs that the channel leaves unused because the data was restored from a backup. The command
        /// records the seqs `1..=skipped` as deleted.
        skipped: u64,
    },
    /// Starts an election, for example because the leader has failed or cannot make progress. The command starts the
    /// next epoch, without a leader. The slot leader then *fences* the replicas, which makes them reject older epochs.
    /// After that, it chooses the new channel leader.
    Elect {
        /// The expected generation.
        generation: u64,
        /// The expected epoch.
        epoch: Epoch,
    },
    /// Completes an election by setting the leader of the current epoch. The epoch must not have a leader yet.
    SetLeader {
        /// The expected generation.
        generation: u64,
        /// The expected epoch.
        epoch: Epoch,
        /// The elected leader. It must be a voter.
        leader: Replica,
        /// The incarnation of the leader's process.
        incarnation: Incarnation,
    },
    /// Transfers leadership and starts the next epoch. The command is proposed after the old leader has stopped
    /// appending at `end` and the new leader has replicated the log up to `end`.
    Handover {
        /// The expected generation.
        generation: u64,
        /// The expected epoch.
        epoch: Epoch,
        /// The expected current leader.
        from: Replica,
        /// The last position of the old leader's log. It is encoded, but [`reduce`] does not use it.
        end: Position,
        /// The new leader. It must be a voter.
        to: Replica,
        /// The incarnation of the new leader's process.
        incarnation: Incarnation,
    },
    /// Adds a learner, which replicates the log but does not count toward a majority.
    AddLearner {
        /// The expected generation.
        generation: u64,
        /// The expected epoch.
        epoch: Epoch,
        /// The replica to add. It must not be a voter or a learner yet.
        learner: Replica,
    },
    /// Removes a learner.
    DropLearner {
        /// The expected generation.
        generation: u64,
        /// The expected epoch.
        epoch: Epoch,
        /// The replica to remove. It must be a learner.
        learner: Replica,
    },
    /// Enters a joint configuration of the old and new voters, and starts the next epoch.
    EnterJoint {
        /// The expected generation.
        generation: u64,
        /// The expected epoch.
        epoch: Epoch,
        /// The new voters. Each must be a current voter or a learner. The proposer must check that the learners have
        /// caught up.
        voters: Vec<Replica>,
    },
    /// Leaves the joint configuration and starts the next epoch. The command is proposed after the channel leader has
    /// reported that its epoch marker (the Raft no-op entry) is committed under the joint configuration.
    LeaveJoint {
        /// The expected generation.
        generation: u64,
        /// The expected epoch.
        epoch: Epoch,
    },
    /// Raises the retention floor, up to which replicas may remove log entries. The server currently never proposes
    /// this command (cluster-and-raft 4.18).
    SetRetentionFloor {
        /// The expected generation.
        generation: u64,
        /// The expected epoch.
        epoch: Epoch,
        /// The new floor. It must be above the current floor.
        floor: u64,
    },
    /// Marks the assignment as deleted, regardless of its epoch. The row remains to record the deletion.
    Delete {
        /// The expected generation.
        generation: u64,
        /// An upper bound for the last seq of the deleted log.
        last_seq: u64,
    },
}

/// Returns the assignment after applying `command`, or `None` if the command is stale. `index` is the position of the
/// command in the slot log.
#[must_use]
pub fn reduce(current: Option<&Assignment>, command: &AssignCommand, index: u64) -> Option<Assignment> {
    if let AssignCommand::Create { voters, leader, incarnation, skipped } = command {
        let last_seq = match current {
            Some(a) if !a.deleted => return None,
            Some(a) => a.last_seq,
            None => 0,
        };
        return (voters.contains(leader)).then(|| Assignment {
            generation: index,
            epoch: Epoch(1),
            config_version: 1,
            leader: Some((*leader, *incarnation)),
            voters: voters.clone(),
            last_seq,
            has_deletions: *skipped > 0,
            ..Assignment::default()
        });
    }
    let a = current.filter(|a| !a.deleted && a.generation == command.generation())?;
    if command.epoch().is_some_and(|e| e != a.epoch) {
        return None;
    }
    // No real assignment reaches these maximums. If a counter would overflow, treat the command as stale.
    let (next_epoch, config_version) = (Epoch(a.epoch.0.checked_add(1)?), a.config_version.checked_add(1)?);
    let mut next = a.clone();
    let electing = a.leader.is_none();
    let joint = !a.voters_out.is_empty();
    let is_voter = |r: &Replica| a.voters.contains(r) || a.voters_out.contains(r);
    let is_valid = match command {
        // `Create` was handled above.
        AssignCommand::Create { .. } => false,
        AssignCommand::Elect { .. } => {
            next.epoch = next_epoch;
            next.leader = None;
            true
        }
        AssignCommand::SetLeader { leader, incarnation, .. } => {
            next.leader = Some((*leader, *incarnation));
            electing && is_voter(leader)
        }
        AssignCommand::Handover { from, to, incarnation, .. } => {
            next.epoch = next_epoch;
            next.leader = Some((*to, *incarnation));
            a.leader.is_some_and(|(r, _)| r == *from) && is_voter(to)
        }
        AssignCommand::AddLearner { learner, .. } => {
            next.learners.push(*learner);
            next.config_version = config_version;
            !is_voter(learner) && !a.learners.contains(learner) && a.learners.len() < REPLICAS_MAX
        }
        AssignCommand::DropLearner { learner, .. } => {
            next.learners.retain(|r| r != learner);
            next.config_version = config_version;
            next.learners.len() < a.learners.len()
        }
        AssignCommand::EnterJoint { voters, .. } => {
            next.epoch = next_epoch;
            next.voters_out = core::mem::replace(&mut next.voters, voters.clone());
            next.learners.retain(|r| !voters.contains(r));
            next.config_version = config_version;
            let known = voters.iter().all(|r| is_voter(r) || a.learners.contains(r));
            !electing && !joint && known && !voters.is_empty()
        }
        AssignCommand::LeaveJoint { .. } => {
            next.epoch = next_epoch;
            next.voters_out.clear();
            next.config_version = config_version;
            !electing && joint
        }
        AssignCommand::SetRetentionFloor { floor, .. } => {
            next.retention_floor = *floor;
            *floor > a.retention_floor
        }
        AssignCommand::Delete { last_seq, .. } => {
            next.deleted = true;
            next.last_seq = a.last_seq.max(*last_seq);
            true
        }
    };
    is_valid.then_some(next)
}

impl AssignCommand {
    /// Returns the key and the [`Deletions`] row of the seqs that a new channel skips, or `None` if there are none.
    /// `index` is the position of the command in the slot log.
    pub(super) fn skipped_seqs_row(
        &self,
        slot: SlotId,
        channel: &ChannelKey,
        index: u64,
    ) -> Option<(Bytes, Option<Bytes>)> {
        let &Self::Create { skipped: skipped @ 1.., .. } = self else { return None };
        let seqs = core::iter::once(1..skipped.saturating_add(1)).collect();
        Some((keys::deletions(slot, index), Some(Deletions { seqs, ..Deletions::empty(channel) }.to_bytes())))
    }

    /// Appends `u8 kind | u64 generation | u64 epoch | remaining fields` (docs/internals/storage.md).
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.push(match self {
            Self::Create { skipped: 0, .. } => 1,
            Self::Elect { .. } => 2,
            Self::SetLeader { .. } => 3,
            Self::Handover { .. } => 4,
            Self::AddLearner { .. } => 5,
            Self::DropLearner { .. } => 6,
            Self::EnterJoint { .. } => 7,
            Self::LeaveJoint { .. } => 8,
            Self::SetRetentionFloor { .. } => 9,
            Self::Delete { .. } => 10,
            Self::Create { .. } => 11,
        });
        put_u64(self.generation(), out);
        put_u64(self.epoch().unwrap_or_default().0, out);
        match self {
            Self::Create { voters, leader, incarnation, skipped } => {
                put_replicas(voters, out);
                put_replica(*leader, out);
                put_u64(incarnation.0, out);
                if *skipped > 0 {
                    put_u64(*skipped, out);
                }
            }
            Self::SetLeader { leader, incarnation, .. } => {
                put_replica(*leader, out);
                put_u64(incarnation.0, out);
            }
            Self::Handover { from, end, to, incarnation, .. } => {
                put_replica(*from, out);
                put_u64(end.epoch.0, out);
                put_u64(end.index, out);
                put_replica(*to, out);
                put_u64(incarnation.0, out);
            }
            Self::AddLearner { learner, .. } | Self::DropLearner { learner, .. } => put_replica(*learner, out),
            Self::EnterJoint { voters, .. } => put_replicas(voters, out),
            Self::SetRetentionFloor { floor, .. } => put_u64(*floor, out),
            Self::Delete { last_seq, .. } => put_u64(*last_seq, out),
            Self::Elect { .. } | Self::LeaveJoint { .. } => {}
        }
    }

    pub(super) fn get(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let (kind, generation, epoch) = (r.u8()?, r.u64()?, Epoch(r.u64()?));
        let command = match kind {
            1 | 11 => Self::Create {
                voters: get_replicas(r)?,
                leader: get_replica(r)?,
                incarnation: Incarnation(r.u64()?),
                skipped: if kind == 1 { 0 } else { Some(r.u64()?).filter(|count| *count > 0).ok_or(CorruptRow)? },
            },
            2 => Self::Elect { generation, epoch },
            3 => Self::SetLeader { generation, epoch, leader: get_replica(r)?, incarnation: Incarnation(r.u64()?) },
            4 => Self::Handover {
                generation,
                epoch,
                from: get_replica(r)?,
                end: Position { epoch: Epoch(r.u64()?), index: r.u64()? },
                to: get_replica(r)?,
                incarnation: Incarnation(r.u64()?),
            },
            5 => Self::AddLearner { generation, epoch, learner: get_replica(r)? },
            6 => Self::DropLearner { generation, epoch, learner: get_replica(r)? },
            7 => Self::EnterJoint { generation, epoch, voters: get_replicas(r)? },
            8 => Self::LeaveJoint { generation, epoch },
            9 => Self::SetRetentionFloor { generation, epoch, floor: r.u64()? },
            10 => Self::Delete { generation, last_seq: r.u64()? },
            _ => return Err(CorruptRow),
        };
        // A command that has no generation or no epoch must be encoded with 0 in that field.
        let is_canonical = command.generation() == generation && command.epoch().unwrap_or_default() == epoch;
        if is_canonical { Ok(command) } else { Err(CorruptRow) }
    }

    /// Returns the expected generation, or 0 for `Create`.
    const fn generation(&self) -> u64 {
        match self {
            Self::Create { .. } => 0,
            Self::Elect { generation, .. }
            | Self::SetLeader { generation, .. }
            | Self::Handover { generation, .. }
            | Self::AddLearner { generation, .. }
            | Self::DropLearner { generation, .. }
            | Self::EnterJoint { generation, .. }
            | Self::LeaveJoint { generation, .. }
            | Self::SetRetentionFloor { generation, .. }
            | Self::Delete { generation, .. } => *generation,
        }
    }

    /// Returns the expected epoch, or `None` if the command does not compare epochs.
    const fn epoch(&self) -> Option<Epoch> {
        match self {
            Self::Create { .. } | Self::Delete { .. } => None,
            Self::Elect { epoch, .. }
            | Self::SetLeader { epoch, .. }
            | Self::Handover { epoch, .. }
            | Self::AddLearner { epoch, .. }
            | Self::DropLearner { epoch, .. }
            | Self::EnterJoint { epoch, .. }
            | Self::LeaveJoint { epoch, .. }
            | Self::SetRetentionFloor { epoch, .. } => Some(*epoch),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::tables::assignment::*;
    use wukong_base::ids::{NodeId, StoreId};

    fn r(n: u16) -> Replica {
        Replica { node: NodeId(n), store: StoreId(u128::from(n)) }
    }

    fn new_assignment() -> Assignment {
        let voters = alloc::vec![r(1), r(2), r(3)];
        reduce(None, &AssignCommand::Create { voters, leader: r(1), incarnation: Incarnation(1), skipped: 0 }, 9)
            .expect("Create should apply")
    }

    #[test]
    fn epoch_has_one_leader_and_stale_commands_are_ignored() {
        let a = new_assignment();
        assert_eq!((a.generation, a.epoch), (9, Epoch(1)));
        let elect = AssignCommand::Elect { generation: 9, epoch: Epoch(1) };
        let b = reduce(Some(&a), &elect, 10).expect("Elect should apply");
        assert_eq!((b.epoch, b.leader), (Epoch(2), None));
        assert_eq!(reduce(Some(&b), &elect, 11), None);
        let set_leader =
            |n| AssignCommand::SetLeader { generation: 9, epoch: Epoch(2), leader: r(n), incarnation: Incarnation(1) };
        let c = reduce(Some(&b), &set_leader(2), 12).expect("SetLeader should apply");
        assert_eq!(reduce(Some(&c), &set_leader(3), 13), None);
        assert_eq!(reduce(Some(&b), &set_leader(7), 12), None, "a non-voter must not become the leader");
        assert_eq!(reduce(Some(&a), &AssignCommand::Elect { generation: 8, epoch: Epoch(1) }, 14), None);
    }

    #[test]
    fn commands_that_would_overflow_are_ignored() {
        let elect = AssignCommand::Elect { generation: 9, epoch: Epoch(u64::MAX) };
        assert_eq!(reduce(Some(&Assignment { epoch: Epoch(u64::MAX), ..new_assignment() }), &elect, 10), None);
        let add = AssignCommand::AddLearner { generation: 9, epoch: Epoch(1), learner: r(300) };
        let learners = (4..259).map(r).collect::<Vec<_>>();
        assert_eq!(reduce(Some(&Assignment { learners: learners.clone(), ..new_assignment() }), &add, 10), None);
        let full = reduce(Some(&Assignment { learners: learners[1..].to_vec(), ..new_assignment() }), &add, 10)
            .expect("one more learner should fit");
        assert_eq!(full.learners.len(), REPLICAS_MAX);
        let last = Assignment { config_version: u64::MAX, ..new_assignment() };
        assert_eq!(reduce(Some(&last), &add, 10), None);
    }

    #[test]
    fn joint_config_needs_known_replicas_and_cannot_nest() {
        let a = new_assignment();
        let enter = |voters: &[u16], e| AssignCommand::EnterJoint {
            generation: 9,
            epoch: Epoch(e),
            voters: voters.iter().map(|n| r(*n)).collect(),
        };
        assert_eq!(reduce(Some(&a), &enter(&[2, 3, 4], 1), 10), None);
        let add = AssignCommand::AddLearner { generation: 9, epoch: Epoch(1), learner: r(4) };
        let b = reduce(Some(&a), &add, 10).expect("AddLearner should apply");
        let c = reduce(Some(&b), &enter(&[2, 3, 4], 1), 11).expect("EnterJoint should apply");
        assert_eq!((c.epoch, c.voters_out.len(), c.learners.len()), (Epoch(2), 3, 0));
        assert_eq!(reduce(Some(&c), &enter(&[2, 3], 2), 12), None);
        let leave = AssignCommand::LeaveJoint { generation: 9, epoch: Epoch(2) };
        let d = reduce(Some(&c), &leave, 13).expect("LeaveJoint should apply");
        assert_eq!((d.epoch, d.voters.clone()), (Epoch(3), alloc::vec![r(2), r(3), r(4)]));
    }

    #[test]
    fn recreated_channel_gets_new_generation_and_keeps_last_seq() {
        let deleted = reduce(Some(&new_assignment()), &AssignCommand::Delete { generation: 9, last_seq: 5 }, 20)
            .expect("Delete should apply");
        assert_eq!(reduce(Some(&deleted), &AssignCommand::Elect { generation: 9, epoch: Epoch(1) }, 21), None);
        let create =
            AssignCommand::Create { voters: alloc::vec![r(1)], leader: r(1), incarnation: Incarnation(2), skipped: 0 };
        let recreated = reduce(Some(&deleted), &create, 22).expect("Create should apply");
        assert_eq!((recreated.generation, recreated.last_seq, recreated.epoch), (22, 5, Epoch(1)));
    }
}
