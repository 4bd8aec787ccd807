//! Log compaction and snapshot transfer in a slot (cluster-and-raft 4.15). A channel never compacts its log.
//!
//! The *base* of a log is the position of the last entry that compaction removed. The base of a snapshot is the
//! position of the last entry that the snapshot includes. The *application* is the slot that owns the
//! replica. An *epoch* is Raft's term, and `hw` (high watermark) is the commit index.
//!
//! A follower that needs compacted entries downloads a snapshot in chunks. It then persists the new log base and
//! finally restores its state machine, in that order (cluster-and-raft 4.4, P7).

use super::config::Replica;
use super::group::{Op, Output, RaftGroup, Role};
use super::journal::WriteToken;
use super::log::Log;
use super::message::{Message, RefuseKind, Snapshot};
use super::tail::Tail;
use crate::limits::SNAPSHOT_CATCH_UP_FACTOR;
use alloc::sync::Arc;
use bytes::Bytes;
use wukong_base::ids::{Epoch, Position};

/// The progress of a snapshot installation on a follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInstall {
    /// The metadata of the snapshot being installed.
    pub snapshot: Arc<Snapshot>,
    /// The epoch of the leader that sends the snapshot. If a newer leader appears during the download, the follower
    /// first sends a normal `Fetch` to the new leader, which may still have the missing entries.
    pub epoch: Epoch,
    /// Number of bytes received so far, which is the offset of the next chunk.
    pub offset: u64,
    /// The current step of the installation.
    pub phase: InstallPhase,
}

/// The steps of a snapshot installation, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstallPhase {
    /// A chunk has been requested or is being written.
    Fetching,
    /// The download is complete, and the new log base is being persisted. The token identifies that write.
    Persisting(WriteToken),
    /// The application is restoring the state machine from the snapshot.
    Restoring,
}

impl RaftGroup {
    /// Records a snapshot that the application has taken, and compacts the log. Of the entries that the snapshot
    /// includes, the last `keep` stay in the log. The snapshot is ignored if its base is not a committed position in
    /// this log.
    pub(super) fn on_snapshot_taken(&mut self, snapshot: Arc<Snapshot>, keep: u64) {
        let new_base = snapshot.base.index.saturating_sub(keep).min(self.hw);
        let in_log = self.log.contains(snapshot.base) && !self.log.is_below_base(snapshot.base);
        if !in_log || snapshot.base.index > self.hw {
            return;
        }
        self.snapshot = Some(snapshot);
        self.compact_log(new_base);
    }

    /// Compacts the log up to index `upto`, but retains up to `keep` of those entries for members that may still need
    /// them. Retains more for a member that is catching up after a snapshot.
    pub(super) fn on_compact(&mut self, upto: u64, keep: u64) {
        let me = self.config.me;
        let epoch = self.epoch;
        let default_min_base = upto.saturating_sub(keep);
        let mut new_base = upto.min(self.hw);
        for member in self.membership().members().into_iter().filter(|r| *r != me) {
            let Some(p) = self.leader_state.as_mut().and_then(|lead| lead.progress_mut(member)) else {
                // The member's progress is unknown. Retain `keep` entries in case this replica becomes the leader.
                new_base = new_base.min(default_min_base);
                continue;
            };
            let matched = if p.durable.epoch == epoch { p.durable.index } else { 0 };
            p.catching_up &= matched <= default_min_base;
            // The log keeps growing while a follower downloads and restores a snapshot. If only `keep` entries were
            // retained, the follower could then need another snapshot and never catch up.
            let min_base = if p.catching_up {
                upto.saturating_sub(keep.saturating_mul(SNAPSHOT_CATCH_UP_FACTOR))
            } else {
                default_min_base
            };
            new_base = new_base.min(matched.max(min_base));
        }
        self.compact_log(new_base);
    }

    fn compact_log(&mut self, new_base: u64) {
        if new_base > self.log.base.index && self.install.is_none() {
            let base = Position { epoch: self.log.epoch_of(new_base), index: new_base };
            self.log.rebase(base);
            self.tail.trim(new_base, 0);
            self.persist([Op::Compact { base }]);
        }
    }

    /// Offers the latest snapshot to a follower whose position is in the compacted prefix. Requests a snapshot from the
    /// application if no usable one exists.
    pub(super) fn offer_snapshot(&mut self, to: Replica) {
        let now = self.now;
        let retry = self.config.timing.retry;
        if let Some(p) = self.leader_state_mut().progress_mut(to) {
            p.pos = None;
            // The offer may be lost. `BeginEpoch` makes the follower fetch again, which causes a new offer, so resend
            // `BeginEpoch` until the follower sends a request.
            p.begin_epoch_at = now + retry;
            p.begin_epoch_backoff = retry * 2;
        }
        // A snapshot that ends before the log base is unusable, because the entries between the two are gone.
        match self.snapshot.clone().filter(|s| s.base.index >= self.log.base.index) {
            Some(snapshot) => self.send(to, Message::NeedSnapshot { snapshot }),
            None => {
                self.out.push_back(Output::SnapshotNeeded { to });
                self.send(to, Message::Refuse { kind: RefuseKind::Busy, leader: self.leader });
            }
        }
    }

    pub(super) fn on_need_snapshot(&mut self, from: Replica, snapshot: Arc<Snapshot>) {
        if !self.accept_leader(from) {
            return;
        }
        let stale = snapshot.base.index <= self.hw;
        // Ignore the offer if this replica has already committed everything in the snapshot, or if it is applying a
        // downloaded snapshot.
        if stale || self.install.as_ref().is_some_and(|i| i.phase != InstallPhase::Fetching) {
            return;
        }
        let epoch = self.epoch;
        if let Some(install) = self.install.as_mut().filter(|i| i.snapshot.id == snapshot.id) {
            // This snapshot is already being downloaded. Continue at the current offset, even from a new leader.
            if core::mem::replace(&mut install.epoch, epoch) != epoch {
                self.fetch_chunk();
            }
            return;
        }
        let is_empty = snapshot.size == 0;
        self.install = Some(SnapshotInstall { snapshot, epoch, offset: 0, phase: InstallPhase::Fetching });
        if is_empty {
            self.apply_snapshot();
        } else {
            self.fetch_chunk();
        }
    }

    fn fetch_chunk(&mut self) {
        let (Some(install), Some(leader)) = (self.install.as_ref(), self.leader) else { return };
        let request = Message::SnapshotFetch { id: install.snapshot.id, offset: install.offset };
        self.follower_state.retry_at = self.now + self.config.timing.retry_max;
        self.send(leader, request);
    }

    /// Returns `true` if a snapshot is about to replace the log, so that normal fetching must pause.
    ///
    /// Returns `false` if the epoch has changed and the download is not complete. The follower then fetches from the
    /// new leader to find out whether it still needs the snapshot.
    pub(super) fn is_installing(&self) -> bool {
        self.install.as_ref().is_some_and(|i| i.phase != InstallPhase::Fetching || i.epoch == self.epoch)
    }

    /// Requests the current chunk again after a timeout or after contact with the leader was lost.
    pub(super) fn resume_install(&mut self) {
        if self.install.as_ref().is_some_and(|i| i.phase == InstallPhase::Fetching) {
            self.fetch_chunk();
        }
    }

    pub(super) fn on_snapshot_fetch(&mut self, from: Replica, id: u64, offset: u64) {
        if self.role != Role::Leader {
            return self.send(from, Message::Refuse { kind: RefuseKind::NotLeader, leader: self.leader });
        }
        let now = self.now;
        if let Some(p) = self.leader_state_mut().progress_mut(from) {
            p.last_seen = Some(now);
            p.catching_up = true;
            p.begin_epoch_at = wukong_base::time::Instant::NEVER;
        }
        self.out.push_back(Output::ReadSnapshot { to: from, id, offset });
    }

    pub(super) fn on_snapshot_read(&mut self, to: Replica, id: u64, offset: u64, chunk: Option<(Bytes, bool)>) {
        if self.role != Role::Leader {
            return;
        }
        match chunk {
            Some((bytes, last)) => self.send(to, Message::SnapshotChunk { id, offset, bytes, last }),
            // A newer snapshot has replaced the requested one.
            None => self.offer_snapshot(to),
        }
    }

    pub(super) fn on_snapshot_chunk(&mut self, from: Replica, id: u64, offset: u64, bytes: Bytes, last: bool) {
        if !self.accept_leader(from) {
            return;
        }
        let Some(install) = self.install.as_mut() else { return };
        // Ignore duplicate and outdated chunks.
        if install.snapshot.id != id || install.offset != offset || install.phase != InstallPhase::Fetching {
            return;
        }
        install.offset += bytes.len() as u64;
        let snapshot = Arc::clone(&install.snapshot);
        self.follower_state.retry_at = self.now + self.config.timing.retry_max;
        self.out.push_back(Output::WriteSnapshot { snapshot, offset, bytes, last });
    }

    /// Handles the result of writing a chunk. `Ok(true)` means that the snapshot is complete, and `Ok(false)` that more
    /// chunks follow.
    pub(super) fn on_snapshot_written(&mut self, id: u64, outcome: Result<bool, ()>) {
        if !self.install.as_ref().is_some_and(|i| i.snapshot.id == id && i.phase == InstallPhase::Fetching) {
            return;
        }
        match outcome {
            Ok(false) => self.fetch_chunk(),
            Ok(true) => self.apply_snapshot(),
            Err(()) => {
                // The snapshot was corrupted in transit. Discard it and start again with a fetch.
                self.install = None;
                self.fetch();
            }
        }
    }

    /// Moves the log base to the base of the downloaded snapshot. The snapshot's data is already durable
    /// (cluster-and-raft 4.4, P7).
    ///
    /// If the log contains the snapshot's base, the entries after that position are retained. Otherwise the whole log
    /// is discarded.
    fn apply_snapshot(&mut self) {
        let Some(install) = self.install.as_ref() else { return };
        let snapshot = Arc::clone(&install.snapshot);
        let stale = snapshot.base.index <= self.hw;
        if stale {
            // The commit index reached the snapshot's base during the download, so the snapshot is no longer needed.
            self.install = None;
            return self.fetch();
        }
        let keep_log = self.log.contains(snapshot.base) && !self.log.is_below_base(snapshot.base);
        if keep_log {
            self.log.rebase(snapshot.base);
            self.tail.trim(snapshot.base.index, 0);
        } else {
            self.log = Log::starting_at(snapshot.base);
            self.tail = Tail::default();
            self.follower_state.validated = None;
            // A `Fetch` that has not been sent yet would report a position in the discarded log.
            self.journal.discard_held(|m| matches!(m.message, Message::Fetch(_)));
        }
        // A discarded log may have uncommitted configurations below the snapshot's base too.
        self.config_history.roll_back(if keep_log { self.log.end().index } else { snapshot.config_index });
        self.config_history.rebase(snapshot.config_index, Arc::clone(&snapshot.config));
        let token = self.persist([Op::ApplySnapshot { snapshot, keep_log }]);
        self.install.as_mut().expect("the installation was checked above").phase = InstallPhase::Persisting(token);
        self.follower_state.retry_at = wukong_base::time::Instant::NEVER;
    }

    pub(super) fn maybe_start_restore(&mut self, token: WriteToken) {
        if let Some(install) = self.install.as_mut()
            && matches!(install.phase, InstallPhase::Persisting(write) if write <= token)
        {
            install.phase = InstallPhase::Restoring;
            let snapshot = Arc::clone(&install.snapshot);
            self.out.push_back(Output::Restore { snapshot });
        }
    }

    pub(super) fn on_restored(&mut self) {
        if !self.install.as_ref().is_some_and(|i| i.phase == InstallPhase::Restoring) {
            return;
        }
        let install = self.install.take().expect("the installation was checked above");
        let base = install.snapshot.base.index;
        self.snapshot = Some(install.snapshot);
        self.advance_hw(base);
        self.fetch();
    }
}
