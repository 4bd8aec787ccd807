//! A model of a replica's disk, built by applying its write operations.

use std::collections::BTreeMap;
use std::sync::Arc;
use wukong_base::ids::{Epoch, Position};
use wukong_raft::Log;
use wukong_raft::config::{Config, Replica};
use wukong_raft::group::{Op, StoredState};
use wukong_raft::message::{Body, Entry, Item, Snapshot};

/// The stored state of one replica. Each node has two `Disk` values: the durable state, and a copy that includes the
/// writes in flight.
#[derive(Clone, Debug)]
pub struct Disk {
    pub epoch: Epoch,
    pub voted_for: Option<Replica>,
    pub log: Log,
    pub entries: BTreeMap<u64, Entry>,
    pub hw: u64,
    /// The membership configs with their log indexes, oldest first.
    pub configs: Vec<(u64, Arc<Config>)>,
    pub snapshot: Option<Arc<Snapshot>>,
    pub corrupt: bool,
    /// The last index of the snapshot from which the state machine was restored, or 0 if it never was.
    pub restored: u64,
}

impl Disk {
    pub fn empty(config: Arc<Config>) -> Self {
        Self {
            epoch: Epoch(0),
            voted_for: None,
            log: Log::default(),
            entries: BTreeMap::new(),
            hw: 0,
            configs: vec![(0, config)],
            snapshot: None,
            corrupt: false,
            restored: 0,
        }
    }

    pub fn apply(&mut self, op: &Op) {
        match op {
            Op::HardState { epoch, voted_for } => (self.epoch, self.voted_for) = (*epoch, *voted_for),
            Op::Append(items) => items.iter().for_each(|item| self.append(item)),
            Op::Truncate(keep) => self.truncate(*keep),
            Op::ApplySnapshot { snapshot, keep_log } => {
                if *keep_log {
                    self.compact(snapshot.base);
                } else {
                    self.log = Log::starting_at(snapshot.base);
                    self.entries.clear();
                    self.configs = vec![(snapshot.config_index, Arc::clone(&snapshot.config))];
                }
                self.snapshot = Some(Arc::clone(snapshot));
            }
            Op::Compact { base } => self.compact(*base),
            Op::CommitHint { hw } => self.hw = self.hw.max(*hw),
        }
    }

    fn append(&mut self, item: &Item) {
        match item {
            Item::EpochMarker { epoch, at } => self.log.append_marker(*epoch, *at),
            Item::Entry(e) => {
                self.log.extend(e.epoch, 1);
                assert_eq!(self.log.end().index, e.index, "entry indexes on disk must be consecutive");
                if let Body::Config(c) = &e.body {
                    self.configs.push((e.index, Arc::clone(c)));
                }
                self.entries.insert(e.index, e.clone());
            }
        }
    }

    pub fn truncate(&mut self, keep: Position) {
        self.log.truncate(keep);
        let end = self.log.end().index;
        self.entries.split_off(&(end + 1));
        while self.configs.len() > 1 && self.configs.last().is_some_and(|(at, _)| *at > end) {
            self.configs.pop();
        }
    }

    fn compact(&mut self, base: Position) {
        self.log.rebase(base);
        self.entries = self.entries.split_off(&(base.index + 1));
        self.configs.drain(..self.configs.iter().rposition(|(at, _)| *at <= base.index).unwrap_or(0));
    }

    pub fn stored_state(&self) -> StoredState {
        StoredState {
            epoch: self.epoch,
            voted_for: self.voted_for,
            log: self.log.clone(),
            hw: self.hw.min(self.log.end().index),
            distributed: 0,
            tail: Vec::new(),
            configs: self.configs.clone(),
            snapshot: self.snapshot.clone(),
            corrupt: self.corrupt,
        }
    }

    /// Reads the entries `from..=to`. Stops before the total size exceeds `max_bytes`, but always reads the first
    /// entry. Returns `None` if an entry is missing.
    pub fn read(&self, from: u64, to: u64, max_bytes: usize) -> Option<Vec<Entry>> {
        let mut bytes = 0;
        let mut entries = Vec::new();
        for index in from..=to {
            let entry = self.entries.get(&index)?;
            bytes += entry.size();
            if !entries.is_empty() && bytes > max_bytes {
                break;
            }
            entries.push(entry.clone());
        }
        Some(entries)
    }
}
