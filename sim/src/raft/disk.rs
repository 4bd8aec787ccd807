//! The simulated disk of a node.
//!
//! The durable state of each Raft group contains exactly the writes that have completed. In a crash, a prefix of the
//! writes in flight becomes durable, and the rest is lost.
//!
//! A log consists of *items*. An item is an entry or an *epoch marker*, which a new leader appends at the start of its
//! epoch (Raft term). A marker does not use up an index.

use super::GroupNo;
use std::collections::VecDeque;
use std::sync::Arc;
use wukong_core::ids::{Epoch, Position};
use wukong_core::raft::Log;
use wukong_core::raft::config::{Config, Replica};
use wukong_core::raft::group::{Op, Ops, StoredState};
use wukong_core::raft::journal::WriteToken;
use wukong_core::raft::message::{Body, Entry, Item, Snapshot};

/// A Raft log together with the content of its entries.
#[derive(Clone, Debug)]
pub struct ItemLog {
    /// The metadata of the log: its base (the position before the first entry), its end and its epoch markers.
    pub log: Log,
    /// The entries after the log base, in index order.
    entries: VecDeque<Entry>,
    /// The config in effect at the log base and the configs in `entries`, each with its index, oldest first.
    configs: Vec<(u64, Arc<Config>)>,
}

impl ItemLog {
    /// Returns the config in effect at `index`, and the index of that config.
    #[must_use]
    pub fn config_at(&self, index: u64) -> &(u64, Arc<Config>) {
        self.configs.iter().rev().find(|(at, _)| *at <= index).unwrap_or(&self.configs[0])
    }

    /// Returns the entry at `index`, or `None` if it is compacted or beyond the end of the log.
    #[must_use]
    pub fn get(&self, index: u64) -> Option<&Entry> {
        let n = index.checked_sub(self.log.base.index + 1)?;
        self.entries.get(n as usize)
    }

    /// Appends entries and epoch markers to the end of the log.
    pub fn append(&mut self, items: impl IntoIterator<Item = Item>) {
        for item in items {
            match item {
                Item::EpochMarker { epoch, at } => self.log.append_marker(epoch, at),
                Item::Entry(e) => {
                    self.log.extend(e.epoch, 1);
                    if let Body::Config(config) = &e.body {
                        self.configs.push((e.index, Arc::clone(config)));
                    }
                    self.entries.push_back(e);
                }
            }
        }
    }

    /// Removes all items after the position `keep`.
    pub fn truncate(&mut self, keep: Position) {
        self.log.truncate(keep);
        self.entries.truncate((self.log.end().index - self.log.base.index) as usize);
        self.configs.truncate(self.configs.partition_point(|(at, _)| *at <= self.log.end().index).max(1));
    }

    /// Removes the entries up to and including `base`, which becomes the new log base.
    fn compact_to(&mut self, base: Position) {
        let removed = base.index.saturating_sub(self.log.base.index) as usize;
        self.entries.drain(..removed.min(self.entries.len()));
        self.log.rebase(base);
        self.configs.drain(..self.configs.iter().rposition(|(at, _)| *at <= base.index).unwrap_or(0));
    }

    /// Returns the entries in `from..=to` that fit in `max_bytes`. The first entry is returned even if it is larger.
    #[must_use]
    pub fn range(&self, from: u64, to: u64, max_bytes: usize) -> Vec<Entry> {
        let mut bytes = 0;
        (from..=to)
            .map_while(|i| self.get(i))
            .take_while(|e| {
                let fits = bytes == 0 || bytes + e.size() <= max_bytes;
                bytes += e.size();
                fits
            })
            .cloned()
            .collect()
    }

    /// Applies a write operation to the log. Operations that do not affect the log are ignored.
    pub fn apply(&mut self, op: &Op) {
        match op {
            Op::Append(items) => self.append(items.iter().cloned()),
            Op::Truncate(keep) => self.truncate(*keep),
            Op::ApplySnapshot { snapshot, keep_log: true } => self.compact_to(snapshot.base),
            Op::ApplySnapshot { snapshot, keep_log: false } => {
                self.log = Log::starting_at(snapshot.base);
                self.entries.clear();
                self.configs = vec![(snapshot.config_index, Arc::clone(&snapshot.config))];
            }
            Op::Compact { base } => self.compact_to(*base),
            Op::HardState { .. } | Op::CommitHint { .. } => {}
        }
    }
}

/// The on-disk state of one replica.
#[derive(Clone, Debug)]
pub struct DurableState {
    /// The generation of the group. It increases when a channel is deleted and created again.
    pub generation: u64,
    /// The epoch in the hard state. Always 0 for a channel.
    pub epoch: Epoch,
    /// The vote in the hard state, or `None` if the replica has not voted in `epoch`.
    pub voted_for: Option<Replica>,
    /// The durable log.
    pub items: ItemLog,
    /// The latest snapshot, if any.
    pub snapshot: Option<Arc<Snapshot>>,
    /// The highest persisted commit index. It may be behind the real commit index.
    pub commit_hint: u64,
    /// The index of a corrupt entry, if any. The corruption is detected when the node next starts.
    pub corrupt_at: Option<u64>,
    /// Whether corruption was detected or the replica is new, and it has not caught up yet.
    pub needs_repair: bool,
    /// The log end before corruption truncated the log. The replica may have acknowledged entries up to this position.
    pub end_before_corruption: Option<Position>,
}

impl DurableState {
    /// Creates the state of a new replica with an empty log and the given initial config.
    #[must_use]
    pub fn new(generation: u64, config: Arc<Config>) -> Self {
        Self {
            generation,
            epoch: Epoch(0),
            voted_for: None,
            items: ItemLog { log: Log::default(), entries: VecDeque::new(), configs: vec![(0, config)] },
            snapshot: None,
            commit_hint: 0,
            corrupt_at: None,
            needs_repair: false,
            end_before_corruption: None,
        }
    }

    /// Applies the operations of a completed write.
    pub fn apply(&mut self, ops: Ops) {
        for op in ops {
            if let Op::Append(items) = op {
                self.items.append(items);
                continue;
            }
            self.items.apply(&op);
            match op {
                Op::HardState { epoch, voted_for } => {
                    self.epoch = epoch;
                    self.voted_for = voted_for;
                }
                Op::ApplySnapshot { snapshot, .. } => {
                    self.commit_hint = self.commit_hint.max(snapshot.base.index);
                    self.snapshot = Some(snapshot);
                }
                Op::CommitHint { hw } => self.commit_hint = hw.max(self.commit_hint),
                Op::Append(_) | Op::Truncate(_) | Op::Compact { .. } => {}
            }
        }
    }

    /// If an entry is corrupt, removes that entry and all later items from the log, sets `needs_repair` and returns
    /// `true`.
    pub fn detect_corruption(&mut self) -> bool {
        if let Some(at) = self.corrupt_at.take()
            && at > self.items.log.base.index
            && at <= self.items.log.end().index
        {
            let keep = Position { epoch: self.items.log.epoch_of(at), index: at - 1 };
            self.end_before_corruption = Some(self.items.log.end());
            self.items.truncate(keep);
            self.commit_hint = self.commit_hint.min(at - 1);
            self.needs_repair = true;
            return true;
        }
        false
    }

    /// Returns `true` if the replica lacks entries that it may have acknowledged, whether or not it knows that yet.
    #[must_use]
    pub const fn is_corrupt(&self) -> bool {
        self.needs_repair || self.corrupt_at.is_some()
    }

    /// Returns the state from which the replica is loaded.
    #[must_use]
    pub fn load(&self) -> StoredState {
        let log = self.items.log.clone();
        let hw = self.commit_hint.min(log.end().index).max(log.base.index);
        StoredState {
            epoch: self.epoch.max(log.end().epoch),
            voted_for: self.voted_for,
            hw,
            distributed: 0,
            tail: Vec::new(),
            log,
            configs: self.items.configs.clone(),
            snapshot: self.snapshot.clone(),
            corrupt: self.needs_repair,
        }
    }
}

/// A write that was submitted to the disk and is not durable yet.
#[derive(Clone, Debug)]
pub struct PendingWrite {
    /// The group that issued the write.
    pub group: GroupNo,
    /// The generation of that group. The write is discarded if the channel has been recreated since.
    pub generation: u64,
    /// The token that reports the completion to the replica.
    pub token: WriteToken,
    /// The operations, which are applied atomically.
    pub ops: Ops,
}

/// A node's disk. All groups share one write queue, which is synced in batches.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The writes that are not durable yet, oldest first.
    pub queue: VecDeque<PendingWrite>,
    /// Number of writes at the front of `queue` that the current sync covers. 0 if no sync is running.
    pub syncing: usize,
    /// Extra latency of each sync, in nanoseconds.
    pub extra_latency: u64,
    /// Whether the next sync fails.
    pub fail_next_sync: bool,
    /// Probability that a log read fails, in parts per thousand.
    pub read_fault_rate: u32,
}
