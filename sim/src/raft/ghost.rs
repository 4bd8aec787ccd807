//! Ghost state: a global record of which replicas were leaders, and of which entries were created, committed and
//! acknowledged.
//!
//! The replicas cannot see this state. The oracles use it as ground truth.
//!
//! An *epoch* is a Raft term. A new leader starts its epoch by appending an *epoch marker* to the log.

use super::visibility::VisibleEntries;
use std::collections::BTreeMap;
use std::sync::Arc;
use wukong_core::ids::{Epoch, Incarnation, Position};
use wukong_core::raft::config::{Config, Replica};

/// Identifies one generation of a group: the group number and the generation. A channel gets a new generation when it
/// is deleted and created again.
pub type GroupId = (usize, u64);

/// An entry that a replica has reported as committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedEntry {
    /// The epoch in which the entry was created.
    pub epoch: u64,
    /// A number that identifies the content of the entry.
    pub content: u64,
    /// The epoch of the leader whose commit index first covered the entry.
    pub commit_epoch: u64,
}

/// The ghost state of one generation of a group.
#[derive(Clone, Debug, Default)]
pub struct GroupGhost {
    /// The leader of each epoch.
    pub leaders: BTreeMap<u64, (Replica, Incarnation)>,
    /// For each index, the epoch and content of the first entry that was created at that index.
    first_entries: Vec<Option<(u64, u64)>>,
    /// The content of each entry whose index already had an entry of a different epoch in `first_entries`. The key is
    /// the epoch and the index.
    later_entries: BTreeMap<(u64, u64), u64>,
    /// The entries that have been visible to readers.
    pub visible: VisibleEntries,
    /// The index of each epoch's marker, by epoch.
    pub markers: BTreeMap<u64, u64>,
    /// The latest committed config, or `None` if no config entry has been committed.
    pub config: Option<Arc<Config>>,
    /// The committed log. Element 0 is the entry at index 1.
    pub committed: Vec<CommittedEntry>,
    /// The candidate that each replica voted for, by voter and epoch. Only votes that were sent are included.
    pub votes: BTreeMap<(Replica, u64), Replica>,
    /// The highest index that was acknowledged to a client.
    pub acked_index: u64,
    /// The highest index up to which a leader has pushed the entries to their recipients.
    pub distributed: u64,
    /// For each acknowledged proposal: the index of its last entry, its epoch and its operation id.
    pub acks: Vec<(u64, u64, u64)>,
    /// The logs that were wiped or deleted. Their replicas may have acknowledged entries before that.
    pub lost_logs: Vec<LostLog>,
}

/// A replica's log that no longer exists.
#[derive(Clone, Copy, Debug)]
pub struct LostLog {
    /// The replica that had the log.
    pub replica: Replica,
    /// The durable end of the log.
    pub end: Position,
    /// A leader may count the replica's acknowledgments only with a config version below this one.
    pub counts_below_version: u64,
}

/// A proposal or read that a client has started.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The group that the operation was sent to.
    pub group: GroupId,
    /// Index of the client, or [`super::workload::NO_CLIENT`].
    pub client: usize,
    /// The `load_id` of the replica that must complete the operation.
    pub load_id: u64,
    /// The slot's highest epoch with a leader when the operation started. No earlier leader may confirm a read.
    pub epoch_at_start: u64,
    /// `true` for a read, `false` for a proposal.
    pub is_read: bool,
    /// The highest acknowledged index when the operation started. A read must return an index that is at least this
    /// high.
    pub acked_at_start: u64,
    /// Whether the operation has no result yet. Its client may have stopped waiting.
    pub pending: bool,
    /// The key of the first proposed entry. A key is a number that identifies a proposed entry. The other entries of
    /// the proposal have consecutive keys.
    pub first_key: u64,
    /// Number of proposed entries. 0 for a read.
    pub entries: u64,
}

/// The ghost state of the whole cluster.
#[derive(Clone, Debug, Default)]
pub struct Ghost {
    /// The ghost state of each generation of each group.
    pub groups: BTreeMap<GroupId, GroupGhost>,
    /// All client operations. The index is the operation id, which replicas receive as `ctx`.
    pub operations: Vec<Operation>,
    /// The global time at which the leader of each epoch of the slot was elected.
    pub elected_at: BTreeMap<u64, u64>,
    /// Number of replicas that were loaded into memory.
    pub loads: u64,
    /// The hash of the slot's state at each applied index.
    pub state_hashes: BTreeMap<u64, u64>,
    /// The generation of each channel that exists according to the committed entries of the slot.
    pub channels: BTreeMap<usize, u64>,
    /// The slot's durable epoch at the last deletion of its replica, for each store on which one was deleted.
    pub deleted_epochs: BTreeMap<Replica, Epoch>,
    /// The highest slot index that any node has applied.
    pub applied: u64,
    /// Number of acknowledged proposals in all groups.
    pub acked_ops: u64,
    /// Number of replica outputs that the oracles have checked.
    pub checks: u64,
    /// The key for the next proposed entry. Keys are unique within a run.
    pub next_key: u64,
}

impl GroupGhost {
    /// Records `content` for the entry at `epoch` and `index`, unless that entry is already known. Returns the content
    /// that was recorded first.
    pub fn record_entry(&mut self, epoch: u64, index: u64, content: u64) -> u64 {
        let at = index as usize;
        if self.first_entries.len() <= at {
            self.first_entries.resize(at + 1, None);
        }
        let (first_epoch, known) = *self.first_entries[at].get_or_insert((epoch, content));
        if first_epoch == epoch { known } else { *self.later_entries.entry((epoch, index)).or_insert(content) }
    }
}

impl Ghost {
    /// Returns the ghost state of a group, creating it if necessary.
    pub fn group(&mut self, id: GroupId) -> &mut GroupGhost {
        self.groups.entry(id).or_default()
    }
}
