//! The slot's snapshots: takes them, compacts the log, and performs the I/O of a snapshot transfer.
//!
//! A snapshot has several chunks so that faults can interrupt its transfer. The chunks contain dummy bytes, because the
//! follower looks up the real state in [`Cluster::snapshots`].

use super::cluster::Cluster;
use super::slot::SlotState;
use super::{NodeNo, SLOT};
use std::sync::Arc;
use wukong_core::ids::Position;
use wukong_core::raft::config::Replica;
use wukong_core::raft::group::Input;
use wukong_core::raft::message::Snapshot;

/// The content of every chunk.
const CHUNK: [u8; 8] = [0; 8];

/// Returns the size of the snapshot with this id, in bytes: 0, 2 or 16 chunks.
const fn size_of_snapshot(id: u64) -> u64 {
    [0, 2, 16][(id % 3) as usize] * CHUNK.len() as u64
}

impl Cluster {
    /// Stores a snapshot of the slot's applied state on node `n`. Returns `None` if the log does not durably contain
    /// the last applied entry.
    fn take_snapshot(&mut self, n: NodeNo) -> Option<Arc<Snapshot>> {
        let node = &mut self.nodes[n];
        let live = node.groups[SLOT].as_ref()?;
        let index = node.slot.applied;
        if index < live.items.log.base.index.max(1) || index > live.raft.durable().index {
            return None;
        }
        let base = Position { epoch: live.items.log.epoch_of(index), index };
        let id = node.slot.hash ^ index.rotate_left(32);
        let (config_index, config) = live.items.config_at(index).clone();
        let snapshot = Arc::new(Snapshot { id, base, config, config_index, size: size_of_snapshot(id) });
        self.snapshots.insert(id, Arc::new(node.slot.clone()));
        node.durable[SLOT].as_mut()?.snapshot = Some(Arc::clone(&snapshot));
        Some(snapshot)
    }

    /// Compacts the slot's log on about 70% of the running nodes. Half of them have no snapshot to offer afterward.
    pub fn compact_logs(&mut self) {
        for n in 0..self.plan.nodes {
            if !self.is_running(n) || self.choice_rng.chance(300) {
                continue;
            }
            let Some(snapshot) = self.take_snapshot(n) else { continue };
            let keep = *self.choice_rng.pick(&[0, 0, 1, 7]);
            let upto = snapshot.base.index;
            let is_offered = self.choice_rng.chance(500);
            let input =
                if is_offered { Input::SnapshotTaken { snapshot, keep } } else { Input::Compact { upto, keep } };
            self.queue_input(n, SLOT, input);
        }
    }

    /// Gives the leader on node `n` a snapshot for a follower, without compacting the log.
    pub fn on_snapshot_needed(&mut self, n: NodeNo) {
        self.coverage.hit("snapshot needed");
        if let Some(snapshot) = self.take_snapshot(n) {
            self.complete_io(n, SLOT, Input::SnapshotTaken { snapshot, keep: u64::MAX });
        }
    }

    /// Reads a chunk for the follower `to`. While the disk has read faults, 5% of the chunks are missing.
    pub fn read_snapshot(&mut self, n: NodeNo, to: Replica, id: u64, offset: u64) {
        let is_missing = self.nodes[n].disk.read_fault_rate > 0 && self.disk_rng.chance(50);
        let last = offset + CHUNK.len() as u64 >= size_of_snapshot(id);
        let chunk = (!is_missing).then_some((bytes::Bytes::from_static(&CHUNK), last));
        self.complete_io(n, SLOT, Input::SnapshotRead { to, id, offset, chunk });
    }

    /// Stores a received chunk, and checks that it continues the download (I27). While the disk has read faults, 30% of
    /// the received snapshots turn out to be corrupt.
    pub fn write_snapshot(&mut self, n: NodeNo, id: u64, offset: u64, last: bool) {
        let Some(live) = self.nodes[n].groups[SLOT].as_mut() else { return };
        let expected = std::mem::replace(&mut live.next_chunk, (id, offset + CHUNK.len() as u64));
        if offset > 0 && expected != (id, offset) {
            self.report_violation("I27", format!("n{n} writes the chunk {:?} instead of {expected:?}", (id, offset)));
        }
        let is_corrupt = last && self.nodes[n].disk.read_fault_rate > 0 && self.disk_rng.chance(300);
        let outcome = if is_corrupt { Err(()) } else { Ok(last) };
        self.complete_io(n, SLOT, Input::SnapshotWritten { id, outcome });
    }

    /// Restores the slot's state on node `n`, and checks that the snapshot's base is durable (I27).
    pub fn restore_snapshot(&mut self, n: NodeNo, snapshot: &Snapshot) {
        self.coverage.hit("snapshot restored");
        let node = &mut self.nodes[n];
        if node.groups[SLOT].as_ref().is_some_and(|live| live.is_snapshot_resumed) {
            self.coverage.hit("snapshot resumed");
        }
        node.slot = SlotState::clone(&self.snapshots[&snapshot.id]);
        if node.durable[SLOT].as_ref().is_none_or(|d| d.items.log.base.index != snapshot.base.index) {
            self.report_violation("I27", format!("n{n} restores a snapshot before its base is durable"));
        }
        self.complete_io(n, SLOT, Input::Restored);
    }
}
