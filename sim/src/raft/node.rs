//! The state of a simulated node: its process, clock, disk and replicas.
//!
//! *Global time* is the simulator's clock, in nanoseconds. Each node also has a *local clock*, which drifts from global
//! time. A *step* is the handling of one input by a replica.

use super::barrier::Barrier;
use super::disk::{Disk, DurableState, ItemLog};
use super::ghost::GroupId;
use super::slot::SlotState;
use super::{SLOT, replica};
use std::collections::BTreeMap;
use wukong_core::ids::{Epoch, Incarnation};
use wukong_core::raft::config::Replica;
use wukong_core::raft::group::{Input, RaftGroup, Role};
use wukong_core::time::Instant;

/// The in-memory state of a replica, with the data that the oracles track for it. All of this is lost in a crash.
#[derive(Clone, Debug)]
pub struct LiveReplica {
    /// The generation of the group. It increases when a channel is deleted and created again.
    pub generation: u64,
    /// A number that no other replica of the run has, also not this one after a reload.
    pub load_id: u64,
    /// The Raft state machine under test.
    pub raft: RaftGroup,
    /// The log with the content of its entries, including writes that are not durable yet.
    pub items: ItemLog,
    /// The epoch and the vote that the replica last wrote, which need not be durable yet.
    pub hard_state: (Epoch, Option<Replica>),
    /// The latest commit index that the oracle has checked.
    pub hw: u64,
    /// The commit index before the current step. A follower may advance its commit index only as far as its log is
    /// known to match the leader's log (invariant I15), but it may always keep this earlier value.
    pub hw_before_step: u64,
    /// The role before the current step.
    pub role_before_step: Role,
    /// The membership config before the current step. It is tracked only for the slot group.
    pub config_before_step: std::sync::Arc<wukong_core::raft::config::Config>,
    /// The global time at which a periodic check first found this replica to be a leader without an active quorum.
    /// `None` if the replica had a quorum or was not the leader at the last check.
    pub quorum_lost_since: Option<u64>,
    /// The highest index that `Cluster::check_visible` has checked for reads on this replica.
    pub checked_read_index: u64,
    /// The global time at which the leadership transfer in progress started, if any.
    pub transfer_started_at: Option<u64>,
    /// The snapshot id and the offset of the chunk that follows the last one written.
    pub next_chunk: (u64, u64),
    /// The offset of the snapshot chunk that the replica last requested.
    pub snapshot_offset: u64,
    /// Whether the replica has repeated a request in the middle of the current snapshot download.
    pub is_snapshot_resumed: bool,
    /// The proposals that wait for the end of the channel's recovery.
    pub waiting_proposals: Vec<Input>,
    /// The ids of the reads that the slot has confirmed, and that wait until the channel is readable.
    pub waiting_reads: Vec<u64>,
}

/// A simulated node. Its disk and durable state survive a crash.
#[derive(Clone, Debug)]
pub struct Node {
    /// The zero-based index of the node in the cluster.
    pub index: usize,
    /// Number of times that the disk was wiped. This number is part of the store id, so a wiped node is a new replica.
    pub wipes: u32,
    /// Number of process starts on the current store (the data on the disk). A wipe resets it to 0.
    pub incarnation: u64,
    /// Number of crashes of this node. A scheduled event that carries an older value belongs to a previous process and
    /// is ignored.
    pub boot_id: u32,
    /// Whether the process is running. A paused process counts as running.
    pub alive: bool,
    /// Number of active faults that keep the node from restarting.
    pub down_faults: u32,
    /// The global time until which the process is paused, in nanoseconds.
    pub paused_until: u64,
    /// The rate error of the local clock, in parts per million. A positive value means that the clock runs fast.
    pub drift_ppm: i64,
    /// The pending writes and active disk faults.
    pub disk: Disk,
    /// The on-disk state of each group. `None` if the node has no replica of the group.
    pub durable: Vec<Option<DurableState>>,
    /// The running replica of each group. `None` if the node is down or has no replica of the group in memory.
    pub groups: Vec<Option<LiveReplica>>,
    /// The next timer deadline of each replica, on the local clock.
    pub deadlines: Vec<Instant>,
    /// The global time at which the armed timer fires, or `u64::MAX` if no timer is armed.
    pub timer_at: u64,
    /// The deadline of the armed timer on the local clock, or `Instant::NEVER` if no timer is armed.
    pub timer_local_at: Instant,
    /// The slot's state, with the log entries that this process has applied so far.
    pub slot: SlotState,
    /// The barrier of each channel, while this node leads the slot in a joint config.
    pub barriers: BTreeMap<GroupId, Barrier>,
    /// The durable epoch of the slot's last deleted replica on this store, or 0 if none was deleted.
    pub deleted_epoch: Epoch,
    /// Number of replicas that this process has dropped from memory. Fetch numbers must increase across such drops.
    pub dropped_replicas: u64,
    /// Number of active faults that make the node drop its channels from memory.
    pub evict_faults: u32,
    /// Number of active faults that make the node discard all messages from and for its channels.
    pub block_faults: u32,
}

impl Node {
    /// Creates a stopped node with an empty disk, for a cluster with `groups` groups.
    #[must_use]
    pub fn new(index: usize, groups: usize, drift_ppm: i64) -> Self {
        Self {
            index,
            wipes: 0,
            incarnation: 0,
            boot_id: 0,
            alive: false,
            down_faults: 0,
            paused_until: 0,
            drift_ppm,
            disk: Disk::default(),
            durable: vec![None; groups],
            groups: vec![None; groups],
            deadlines: vec![Instant::NEVER; groups],
            timer_at: u64::MAX,
            timer_local_at: Instant::NEVER,
            slot: SlotState::default(),
            barriers: BTreeMap::new(),
            deleted_epoch: Epoch(0),
            dropped_replicas: 0,
            evict_faults: 0,
            block_faults: 0,
        }
    }

    /// Returns the replica identity of this node: its node id and current store id.
    #[must_use]
    pub fn me(&self) -> Replica {
        replica(self.index, self.wipes)
    }

    /// Returns the incarnation of the current process.
    #[must_use]
    pub const fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation)
    }

    /// Converts a global time to this node's local clock.
    #[must_use]
    pub const fn local_time(&self, now: u64) -> Instant {
        // The product `now * drift_ppm` fits in 64 bits for hours of simulated time.
        Instant((now as i64 + now as i64 * self.drift_ppm / 1_000_000) as u64)
    }

    /// Returns the global time at which this node's local clock reaches `at`, rounded up.
    #[must_use]
    pub const fn global_time(&self, at: Instant) -> u64 {
        if at.0 == u64::MAX {
            return u64::MAX;
        }
        (at.0 as i64 * 1_000_000 / (1_000_000 + self.drift_ppm)) as u64 + 1
    }

    /// Returns the earliest deadline of all replicas, on the local clock.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.deadlines.iter().copied().min().unwrap_or(Instant::NEVER)
    }

    /// Returns `true` if this node leads the slot and has committed its epoch marker (the first log item of a new
    /// leader).
    #[must_use]
    pub fn is_slot_leader(&self) -> bool {
        self.slot_replica().is_some_and(RaftGroup::is_epoch_committed)
    }

    /// Returns the running replica of the slot, if any.
    #[must_use]
    pub fn slot_replica(&self) -> Option<&RaftGroup> {
        self.groups[SLOT].as_ref().map(|live| &live.raft)
    }
}
