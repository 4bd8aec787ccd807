//! The follower's side of log replication (cluster-and-raft 4.10).
//!
//! Replication is pull-based. The follower reports its position in a `Fetch`, appends the `Items` that the leader
//! returns, and truncates its log when the leader responds with `Diverged`. An *item* is a log entry or an epoch
//! marker, which starts a leader's epoch (Raft term). A *position* is a pair of epoch and index. `hw` is the commit
//! index.
//!
//! A replica is *corrupt* if it has lost entries that it acknowledged. It replicates like a follower, but neither votes
//! nor counts toward a quorum until it has caught up. Catching up is called *repair*.

use super::config::Replica;
use super::group::{Alarm, Mode, Op, RaftGroup, Role};
use super::message::{Body, Fetch, Item, Message, RefuseKind};
use crate::limits::{PRUNED_INDEX_MAX, REMOVED_CAMPAIGN_DELAY_FACTOR};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_base::ids::{Epoch, Position};
use wukong_base::time::Instant;

/// The replication state of a follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FollowerState {
    /// Sequence number of the last [`Fetch`] sent.
    pub fetch_seq: u64,
    /// When to resend the pending fetch or snapshot request. `Instant::NEVER` if no response is expected.
    pub retry_at: Instant,
    /// Delay before the next fetch retry. Doubles with each retry, and is reset to zero when the leader's items are
    /// accepted.
    pub retry_backoff: Duration,
    /// Highest heartbeat sequence number received in this epoch.
    pub heartbeat_seq: u64,
    /// The highest value that the leader has reported in this epoch as the last index of its log.
    pub leader_last_index: u64,
    /// The position up to which the log is known to match the leader's log. `None` until the leader of this epoch
    /// confirms a match.
    pub validated: Option<Position>,
    /// When the last message from the leader arrived. `None` if none has, or if the leader is known to be gone.
    pub last_contact: Option<Instant>,
    /// The order in which followers campaign. Set when the link to the leader goes down. Cleared when a leader makes
    /// contact, or when this replica uses its priority over another candidate (see `try_campaign_first`).
    pub campaign_order: Option<super::fast_election::CampaignOrder>,
    /// Size in bytes of the entries appended since items last arrived while no write was in flight. Above
    /// `Bounds::unsynced_bytes`, the follower drops new items until its writes are complete.
    pub unsynced_bytes: usize,
    /// The position that a corrupt replica must have on disk to become a normal follower again. `None` until the leader
    /// has reported its log end.
    pub repair_target: Option<Position>,
    /// Sequence number of the first fetch sent as a corrupt replica, or 0 if none was sent.
    pub repair_fetch_seq: u64,
    /// The epoch that was on disk when the replica was loaded. A leader of an older epoch cannot set `repair_target`.
    pub repair_epoch_min: Epoch,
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
        }
    }
}

impl FollowerState {
    /// Clears the state that refers to the previous leader.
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
    /// Sends a `Fetch` with this replica's position to the leader, and arms the retry timer if a response is required.
    pub(super) fn fetch(&mut self) {
        let Some(leader) = self.leader else { return };
        if self.is_installing() && self.follower_state.retry_at == Instant::NEVER {
            // The retry timer was stopped when contact with the leader was lost during the snapshot download. Contact
            // is now restored, so continue the download.
            return self.resume_install();
        }
        if !matches!(self.role, Role::Follower | Role::Corrupt) || self.is_installing() || leader == self.config.me {
            return;
        }
        self.follower_state.fetch_seq += 1;
        let needs_repair_target = self.role == Role::Corrupt && self.follower_state.repair_target.is_none();
        let fetch = Fetch {
            seq: self.follower_state.fetch_seq,
            pos: self.log.end(),
            durable: self.reported_durable(),
            hw: self.hw,
            heartbeat_seq: self.follower_state.heartbeat_seq,
            respond_now: self.follower_state.validated.is_none() || needs_repair_target,
            corrupt: self.role == Role::Corrupt,
            config_version: if self.config.mode == Mode::Inherited { self.membership().version } else { 0 },
        };
        let timing = self.config.timing;
        if fetch.respond_now || self.follower_state.leader_last_index > fetch.pos.index {
            self.arm_retry(timing.retry);
        } else if self.is_awaiting_commit() {
            self.arm_retry(timing.channel_idle_delay * 2);
        } else {
            self.follower_state.retry_at = Instant::NEVER;
        }
        if self.role == Role::Corrupt && self.follower_state.repair_fetch_seq == 0 {
            self.follower_state.repair_fetch_seq = fetch.seq;
        }
        self.send(leader, Message::Fetch(fetch));
    }

    /// Schedules the next fetch after the current backoff, but not before `delay_min`.
    pub(super) fn arm_retry(&mut self, delay_min: Duration) {
        let backoff = self.follower_state.retry_backoff.max(delay_min);
        self.follower_state.retry_backoff = (backoff * 2).min(self.config.timing.retry_max);
        self.follower_state.retry_at = self.now + backoff;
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

    pub(super) fn on_begin_epoch(&mut self, from: Replica, hw: u64) {
        if self.accept_leader(from) {
            if self.config.mode == Mode::Inherited {
                // A replica that lacks committed entries must retry its fetch. The leader ignores the fetch while this
                // replica's slot has an older configuration, and may quiesce in the meantime.
                self.follower_state.leader_last_index = self.follower_state.leader_last_index.max(hw);
            }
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

    /// Advances the commit index to the leader's `hw`, but only as far as the log is known to match the leader's log.
    fn update_hw_from_leader(&mut self, hw: u64) {
        let validated = self.follower_state.validated;
        if let Some(validated) = validated {
            self.advance_hw(hw.min(validated.index));
        }
    }

    /// Handles `Items` from the leader. `prev` is the position that the items follow, and `fetch_seq` identifies the
    /// fetch that they respond to.
    pub(super) fn on_items(
        &mut self,
        from: Replica,
        prev: Position,
        items: Vec<Item>,
        hw: u64,
        leader_last_index: u64,
        fetch_seq: u64,
    ) {
        let was_quiesced = self.quiesced;
        if !self.accept_leader(from) {
            return;
        }
        // A quiesced group is idle and runs no timers. A delayed message that was sent before the group quiesced must
        // not wake the replica.
        let end = self.log.end();
        self.quiesced = was_quiesced && self.follower_state.validated == Some(end) && leader_last_index <= end.index;
        self.follower_state.leader_last_index = self.follower_state.leader_last_index.max(leader_last_index);
        if self.is_installing() {
            return;
        }
        if prev != self.log.end() {
            // The items do not follow this log. Either the message is delayed, or the leader does not know this
            // replica's position, because this replica restarted or a fetch was lost.
            let duplicate = !items.is_empty() && prev < self.log.end() && !self.quiesced;
            let is_unreported = self.follower_state.validated.is_none() || duplicate;
            // A channel's leader assumes the position of a follower that has not fetched yet. It resends items if the
            // acknowledgment was lost, and the follower's own retry would come much later.
            let is_leader_waiting = self.config.mode == Mode::Inherited && (prev > self.log.end() || duplicate);
            if is_leader_waiting || self.follower_state.retry_at == Instant::NEVER && is_unreported {
                self.fetch();
            }
            return;
        }
        // This leader still has the entries that the replica needs, so cancel any snapshot download.
        self.install = None;
        if self.has_too_many_unsynced_bytes() {
            // Drop the items to bound memory use. They are fetched again when the pending writes complete.
            return;
        }
        let has_items = !items.is_empty();
        if !self.can_append(&items, hw) {
            self.alarm(Alarm::InvalidItems);
            return self.send(from, Message::Refuse { kind: RefuseKind::Version, leader: self.leader });
        }
        if has_items {
            self.append_items(items);
        }
        self.follower_state.validated = Some(self.log.end());
        self.follower_state.retry_backoff = Duration::ZERO;
        self.advance_hw(hw.min(self.log.end().index));
        self.set_repair_target(leader_last_index, fetch_seq);
        // A snapshot may already have reached the target. In an idle group, no later write would end the repair.
        self.maybe_finish_repair();
        // A channel's leader appends again only after a commit, so it needs no fetch before the items are durable.
        let is_pipelined = self.config.mode == Mode::Elected;
        if has_items && is_pipelined || self.follower_state.leader_last_index > self.log.end().index {
            self.fetch();
        } else if has_items || !self.is_awaiting_commit() {
            self.follower_state.retry_at = Instant::NEVER;
        }
    }

    /// Returns `true` if the group belongs to a channel and this replica has entries that are not known to be
    /// committed.
    ///
    /// The replica then keeps retrying its fetch. Channel groups have no periodic heartbeats, and the leader may have
    /// quiesced while this replica was unreachable.
    fn is_awaiting_commit(&self) -> bool {
        self.config.mode == Mode::Inherited && self.hw < self.log.end().index
    }

    /// Returns `true` if this replica must wait for its disk before it accepts more items.
    pub(super) fn has_too_many_unsynced_bytes(&self) -> bool {
        self.follower_state.unsynced_bytes > self.config.bounds.unsynced_bytes && !self.journal.is_idle()
    }

    /// Returns `true` if `items` are a valid continuation of the log: epochs never decrease, each epoch starts with its
    /// marker, and indexes are consecutive. Only entries up to the sender's commit index `hw` can be pruned.
    pub(super) fn can_append(&self, items: &[Item], hw: u64) -> bool {
        let mut end = self.log.end();
        items.iter().all(|item| match item {
            Item::EpochMarker { epoch, at } => {
                let valid = *epoch > end.epoch && *epoch <= self.epoch && *at == end.index;
                end.epoch = *epoch;
                valid
            }
            Item::Entry(e) => {
                let is_next = e.index > end.index && e.first_index() == end.index + 1 && e.epoch == end.epoch;
                let may_be_pruned = self.config.mode == Mode::Inherited && e.index <= hw.min(PRUNED_INDEX_MAX);
                end.index = e.index;
                is_next && (may_be_pruned || !matches!(e.body, Body::Pruned { .. }))
            }
        })
    }

    pub(super) fn append_items(&mut self, items: Vec<Item>) {
        debug_assert!(self.role != Role::Leader, "a leader appends only its own items");
        if self.journal.is_idle() {
            self.follower_state.unsynced_bytes = 0;
        }
        for item in &items {
            match item {
                Item::EpochMarker { epoch, at } => {
                    self.log.append_marker(*epoch, *at);
                }
                Item::Entry(e) => {
                    let epoch = e.epoch;
                    self.log.extend(epoch, e.index - self.log.end().index);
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

    /// Reports a new durable position to the leader immediately.
    pub(super) fn on_follower_durable(&mut self) {
        self.maybe_finish_repair();
        self.fetch();
    }

    /// Handles `Diverged`, the leader's response to a fetch from `req_pos`. Removes the items with a higher epoch or a
    /// higher index than `keep`, and fetches again. The logs may need several such rounds to match.
    pub(super) fn on_diverged(&mut self, from: Replica, req_pos: Position, keep: Position) {
        if self.accept_leader(from) && req_pos == self.log.end() && !self.is_installing() && self.try_truncate(keep) {
            self.fetch();
        }
    }

    /// Truncates the log to `keep`. If that is impossible, enters [`Role::Corrupt`] and returns `false`.
    pub(super) fn try_truncate(&mut self, keep: Position) -> bool {
        let new_end = self.log.end_after_truncate(keep);
        // Committed entries, including those covered by a snapshot, must never be truncated. A truncation that removes
        // nothing is invalid too, because the next fetch would get the same response.
        if new_end.index < self.hw || new_end == self.log.end() {
            if self.role != Role::Corrupt {
                self.alarm(Alarm::TruncateBelowCommit);
                // Either the leader or this replica has lost committed entries. This replica cannot tell which, so it
                // stops voting and no longer counts toward a quorum.
                self.role = Role::Corrupt;
                self.inherited.recovery = None;
                self.emit_role();
            }
            return false;
        }
        self.truncate(keep);
        true
    }

    fn truncate(&mut self, keep: Position) {
        debug_assert!(self.role != Role::Leader, "a leader never truncates its log");
        self.log.truncate(keep);
        let end = self.log.end();
        self.truncated.clear();
        self.tail.truncate(end.index, &mut self.truncated);
        self.config_history.roll_back(end.index);
        self.follower_state.validated = None;
        // A fetch that is held back until a write completes may report a position that this truncation removes. Drop
        // all such fetches.
        self.journal.discard_held(|m| matches!(m.message, Message::Fetch(_)));
        self.persist([Op::Truncate(end)]);
    }

    pub(super) fn on_refuse(&mut self, from: Replica, kind: RefuseKind) {
        match kind {
            RefuseKind::NotLeader if self.leader == Some(from) && self.role == Role::Follower => {
                self.leader = None;
                self.follower_state.retry_at = Instant::NEVER;
                self.emit_role();
            }
            // This replica was removed from the group, so postpone its next campaign. The delay is limited, because
            // the message may have arrived only after this replica was added again.
            RefuseKind::Removed if self.config.mode == Mode::Elected => {
                self.election_at = self.now + self.config.timing.election_timeout * REMOVED_CAMPAIGN_DELAY_FACTOR;
                if matches!(self.role, Role::PreCandidate | Role::Candidate) {
                    self.role = Role::Follower;
                }
                self.follower_state.retry_at = Instant::NEVER;
            }
            // Other refusals need no action. If a fetch needs a response, the retry timer sends it again.
            _ => {}
        }
    }

    /// Sets the position that a corrupt replica must reach before it counts toward a quorum again (cluster-and-raft
    /// 4.25).
    ///
    /// The target is the leader's log end, taken from the response to a fetch that was sent after the corruption was
    /// detected.
    fn set_repair_target(&mut self, leader_last_index: u64, fetch_seq: u64) {
        if self.role != Role::Corrupt || self.follower_state.repair_target.is_some() {
            return;
        }
        let first_seq = self.follower_state.repair_fetch_seq;
        if first_seq > 0 && fetch_seq >= first_seq && self.epoch >= self.follower_state.repair_epoch_min {
            self.follower_state.repair_target = Some(Position { epoch: self.epoch, index: leader_last_index });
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
}
