//! The follower's side of replication: fetching, appending, cutting what diverged (cluster-and-raft 4.10).

use super::config::Replica;
use super::group::{Alarm, Mode, Op, RaftGroup, Role};
use super::leader::Proposal;
use super::message::{Body, Fetch, Item, Message, RefuseKind};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_base::ids::{Epoch, Position};
use wukong_base::mutants::RaftMutant;
use wukong_base::replica::Assignment;
use wukong_base::time::Instant;

/// What only a follower keeps.
#[derive(Clone, Debug)]
pub struct FollowerState {
    pub fetch_seq: u64,
    /// When an unanswered fetch is repeated.
    pub retry_at: Instant,
    pub retry_backoff: Duration,
    /// Newest beat of this epoch.
    pub heartbeat_seq: u64,
    /// End of the leader's log, as it said last.
    pub leader_last_index: u64,
    /// End of the log when a leader of this epoch last confirmed it.
    pub validated: Option<Position>,
    /// When the leader was last heard.
    pub last_contact: Option<Instant>,
    /// The link to the leader broke, and none was heard since.
    pub campaign_order: Option<super::fast_election::CampaignOrder>,
    /// Bytes appended and not yet durable.
    pub unsynced_bytes: usize,
    /// Damaged: the leader's end that makes this replica whole again, once it is reached.
    pub repair_target: Option<Position>,
    /// First fetch sent after the damage was noticed.
    pub repair_fetch_seq: u64,
    /// The durable promise when this process began.
    pub repair_epoch_min: Epoch,
    /// For the planted bug M13, which matches waiters by index only.
    pub orphan_proposals: Vec<Proposal>,
}

impl Default for FollowerState {
    fn default() -> Self {
        Self {
            fetch_seq: 0,
            retry_at: Instant::NEVER,
            retry_backoff: Duration::ZERO,
            heartbeat_seq: 0,
            leader_last_index: 0,
            validated: None,
            last_contact: None,
            campaign_order: None,
            unsynced_bytes: 0,
            repair_target: None,
            repair_fetch_seq: 0,
            repair_epoch_min: Epoch(0),
            orphan_proposals: Vec::new(),
        }
    }
}

impl FollowerState {
    /// What was learned from an older leader counts for nothing.
    pub fn reset_for_new_epoch(&mut self) {
        self.retry_at = Instant::NEVER;
        self.retry_backoff = Duration::ZERO;
        self.heartbeat_seq = 0;
        self.leader_last_index = 0;
        self.validated = None;
        self.last_contact = None;
        self.campaign_order = None;
        self.repair_target = None;
    }
}

impl RaftGroup {
    /// States this replica's position to the leader.
    pub(super) fn fetch(&mut self) {
        let Some(leader) = self.leader else { return };
        if self.is_installing() && self.follower_state.retry_at == Instant::NEVER {
            // The leader was given up in the middle of its snapshot, and is heard again.
            return self.resume_install();
        }
        if !matches!(self.role, Role::Follower | Role::Corrupt) || self.is_installing() || leader == self.config.me {
            return;
        }
        self.follower_state.fetch_seq += 1;
        let fetch = Fetch {
            seq: self.follower_state.fetch_seq,
            pos: self.log.end(),
            durable: self.reported_durable(),
            hw: self.hw,
            heartbeat_seq: self.follower_state.heartbeat_seq,
            respond_now: self.follower_state.validated.is_none(),
            corrupt: self.role == Role::Corrupt,
        };
        if fetch.respond_now || self.follower_state.leader_last_index > fetch.pos.index || self.is_awaiting_commit() {
            let timing = self.config.timing;
            let backoff = self.follower_state.retry_backoff.max(timing.retry);
            self.follower_state.retry_backoff = (backoff * 2).min(timing.retry_max);
            self.follower_state.retry_at = self.now + backoff;
        } else {
            self.follower_state.retry_at = Instant::NEVER;
        }
        if self.role == Role::Corrupt && self.follower_state.repair_fetch_seq == 0 {
            self.follower_state.repair_fetch_seq = fetch.seq;
        }
        self.send(leader, Message::Fetch(fetch));
    }

    pub(super) fn tick_follower(&mut self) {
        if self.now >= self.follower_state.retry_at {
            self.follower_state.retry_at = Instant::NEVER;
            if self.is_installing() {
                self.resume_install();
            } else {
                self.fetch();
            }
        }
    }

    pub(super) fn on_begin_epoch(&mut self, from: Replica, hw: u64, assignment: Option<Arc<Assignment>>) {
        if let Some(a) = assignment {
            self.install_assignment(&a);
        }
        if self.accept_leader(from) {
            self.update_hw_from_leader(hw);
            self.fetch();
        }
    }

    pub(super) fn on_heartbeat(&mut self, from: Replica, seq: u64, hw: u64) {
        if self.accept_leader(from) {
            self.follower_state.heartbeat_seq = self.follower_state.heartbeat_seq.max(seq);
            self.update_hw_from_leader(hw);
            self.fetch();
        }
    }

    /// The leader's commit index counts as far as this log is known to be the leader's.
    fn update_hw_from_leader(&mut self, hw: u64) {
        let validated = self.follower_state.validated;
        let validated = self.config.mutate(RaftMutant::HwUnvalidated, validated, Some(self.log.end()));
        if let Some(validated) = validated {
            self.advance_hw(hw.min(validated.index));
            if self.config.has_mutant(RaftMutant::WaiterByIndex) {
                self.commit_orphan_proposals();
            }
        }
    }

    pub(super) fn on_items(
        &mut self,
        from: Replica,
        prev: Position,
        items: Vec<Item>,
        hw: u64,
        leader_last_index: u64,
        fetch_seq: u64,
    ) {
        let was_quiesced = self.assigned.quiesced;
        if !self.accept_leader(from) {
            return;
        }
        // Late news from before the group settled wakes nobody.
        let end = self.log.end();
        self.assigned.quiesced =
            was_quiesced && self.follower_state.validated == Some(end) && leader_last_index <= end.index;
        self.follower_state.leader_last_index = self.follower_state.leader_last_index.max(leader_last_index);
        if self.is_installing() {
            return;
        }
        if prev != self.log.end() {
            // Late; or the leader does not know the position, because this replica restarted, or its word was lost.
            let duplicate = !items.is_empty() && prev < self.log.end() && !self.assigned.quiesced;
            if self.follower_state.retry_at == Instant::NEVER && (self.follower_state.validated.is_none() || duplicate)
            {
                self.fetch();
            }
            return;
        }
        // A new leader has the entries: no snapshot is needed.
        self.install = None;
        if self.follower_state.unsynced_bytes > self.config.bounds.unsynced_bytes {
            // Not taken, so that memory stays bounded; fetched again when the disk caught up.
            return;
        }
        let has_items = !items.is_empty();
        if !self.can_append(&items) {
            self.alarm(Alarm::InvalidItems);
            return self.send(from, Message::Refuse { kind: RefuseKind::Version, leader: self.leader });
        }
        if has_items {
            self.append_items(items);
        }
        self.follower_state.validated = Some(self.log.end());
        self.follower_state.retry_backoff = Duration::ZERO;
        self.advance_hw(hw.min(self.log.end().index));
        if self.config.has_mutant(RaftMutant::WaiterByIndex) {
            self.commit_orphan_proposals();
        }
        self.set_repair_target(leader_last_index, fetch_seq);
        if has_items || self.follower_state.leader_last_index > self.log.end().index {
            self.fetch();
        } else if !self.is_awaiting_commit() {
            self.follower_state.retry_at = Instant::NEVER;
        }
    }

    /// It has what is not known to be committed: its word that it is durable may have been lost, and where nobody beats nothing
    /// else would ask for it again.
    fn is_awaiting_commit(&self) -> bool {
        self.config.mode == Mode::Assigned && self.hw < self.log.end().index
    }

    /// Epochs do not fall, each begins with its mark, indexes follow each other.
    fn can_append(&self, items: &[Item]) -> bool {
        let mut end = self.log.end();
        items.iter().all(|item| match item {
            Item::EpochMarker { epoch, at } => {
                let valid = *epoch > end.epoch && *epoch <= self.epoch && *at == end.index;
                end.epoch = *epoch;
                valid
            }
            Item::Entry(e) => {
                end.index += 1;
                e.index == end.index && e.epoch == end.epoch
            }
        })
    }

    fn append_items(&mut self, items: Vec<Item>) {
        for item in &items {
            match item {
                Item::EpochMarker { epoch, at } => {
                    if self.config.has_mutant(RaftMutant::LostEpoch)
                        && items.iter().any(|i| matches!(i, Item::EpochMarker { epoch: e, .. } if e < epoch))
                    {
                        continue;
                    }
                    self.log.append_marker(*epoch, *at);
                }
                Item::Entry(e) => {
                    let epoch = e.epoch;
                    let epoch = self.config.mutate(RaftMutant::LostEpoch, epoch, self.log.end().epoch);
                    self.log.extend(epoch, 1);
                    self.follower_state.unsynced_bytes += e.size();
                    if let Body::Config(c) = &e.body {
                        self.config_history.push(e.index, Arc::clone(c));
                    }
                    self.tail.push(e.clone());
                }
            }
        }
        self.persist([Op::Append(items.into())]);
    }

    /// More of the log is durable: the leader hears of it at once.
    pub(super) fn on_follower_durable(&mut self) {
        if self.journal.is_idle() {
            self.follower_state.unsynced_bytes = 0;
        }
        self.maybe_finish_repair();
        self.fetch();
    }

    pub(super) fn on_diverged(&mut self, from: Replica, req_pos: Position, keep: Position) {
        if !self.accept_leader(from) || req_pos != self.log.end() || self.is_installing() {
            return;
        }
        let new_end = self.log.end_after_truncate(keep);
        let new_end = self.config.mutate(
            RaftMutant::SingleRoundRepair,
            new_end,
            self.log.end_after_truncate_by_index(new_end, keep),
        );
        // What a snapshot stands for can't be cut: it was committed.
        if new_end.index < self.hw || new_end == self.log.end() {
            if self.role != Role::Corrupt {
                self.alarm(Alarm::TruncateBelowCommit);
                // One of the two lost what was committed; this one must not help to decide which.
                self.role = Role::Corrupt;
                self.emit_role();
            }
            return;
        }
        self.truncate(keep);
        self.fetch();
    }

    fn truncate(&mut self, keep: Position) {
        let old_epoch = self.log.end().epoch;
        self.log.truncate(keep);
        if self.config.has_mutant(RaftMutant::EpochStale) {
            self.log.keep_stale_epoch(old_epoch);
        }
        let end = self.log.end();
        self.truncated.clear();
        self.tail.truncate(end.index, &mut self.truncated);
        self.config_history.roll_back(end.index);
        self.follower_state.validated = None;
        // What they claim is about to go.
        self.journal.discard(|m| matches!(m.message, Message::Fetch(_)));
        self.persist([Op::Truncate(end)]);
    }

    pub(super) fn on_refuse(&mut self, from: Replica, kind: RefuseKind) {
        match kind {
            RefuseKind::NotLeader if self.leader == Some(from) && self.role == Role::Follower => {
                self.leader = None;
                self.follower_state.retry_at = Instant::NEVER;
                self.emit_role();
            }
            // Nobody needs this replica's votes; if that changes, a leader will call.
            RefuseKind::Removed if self.config.mode == Mode::Elected => {
                self.election_at = self.now + self.config.timing.election_timeout * 60;
                if matches!(self.role, Role::PreCandidate | Role::Candidate) {
                    self.role = Role::Follower;
                }
                self.follower_state.retry_at = Instant::NEVER;
            }
            // A repetition is armed already.
            _ => {}
        }
    }

    /// Damaged: what has to be reached before this replica counts again (4.25).
    fn set_repair_target(&mut self, leader_last_index: u64, fetch_seq: u64) {
        if self.role != Role::Corrupt || self.follower_state.repair_target.is_some() {
            return;
        }
        let first_seq = self.follower_state.repair_fetch_seq;
        if first_seq > 0 && fetch_seq >= first_seq && self.epoch >= self.follower_state.repair_epoch_min {
            self.follower_state.repair_target = Some(Position { epoch: self.epoch, index: leader_last_index });
            self.maybe_finish_repair();
        }
    }

    fn maybe_finish_repair(&mut self) {
        if self.role == Role::Corrupt
            && let Some(target) = self.follower_state.repair_target
            && self.journal.durable() >= target
            && self.follower_state.validated.is_some()
        {
            self.role = Role::Follower;
            self.follower_state.repair_target = None;
            self.follower_state.repair_fetch_seq = 0;
            self.emit_role();
        }
    }

    /// The planted bug M13: whoever waits at an index is content with any entry there.
    fn commit_orphan_proposals(&mut self) {
        let hw = self.hw;
        while let Some(i) = self.follower_state.orphan_proposals.iter().position(|p| p.last <= hw) {
            let p = self.follower_state.orphan_proposals.remove(i);
            let outcome = super::group::Outcome::Committed { first: p.first, last: p.last, epoch: p.epoch };
            self.out.push_back(super::group::Output::Outcome { ctx: p.ctx, outcome });
        }
    }
}
