//! Inherited mode, in which a channel's group takes its epoch, leader and members from the group of its slot
//! (cluster-and-raft 4.18).
//!
//! A channel's group has its own log and commit index, but no election, no hard state and no configuration of its own.
//! This module enforces two rules before every step:
//!
//! - R1: A replica takes part only in the current, durable epoch of its slot. One write of the slot's hard state
//!   therefore fences all channels of the slot.
//! - R3: Quorums are those of the slot's current configuration. When that configuration changes, the leader discards
//!   the responses that it has collected and requests them again. Probe responses and fetches carry a configuration
//!   version, so that delayed ones do not count either.
//!
//! The slot's election compares only the slot's logs, so its winner may lack committed entries of a channel.
//! `recovery.rs` obtains them (R2).

use super::config::Replica;
use super::group::{Alarm, Input, Mode, Output, RaftGroup, Role};
use super::leader::Progress;
use super::recovery::{PendingLogRequest, Recovery};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use wukong_base::ids::Epoch;
use wukong_base::time::Instant;

/// The part of a replica's state that is specific to inherited mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct InheritedState {
    /// Whether the replica must neither send nor receive messages, because [`RaftGroup::channel_epoch`] of the slot is
    /// not this replica's epoch.
    pub is_suspended: bool,
    /// `Some` while the role is [`Role::Recovering`].
    pub recovery: Option<Box<Recovery>>,
    /// The request of a recovering leader that waits for a read of the log, if any.
    pub log_request: Option<Box<PendingLogRequest>>,
}

impl RaftGroup {
    /// Returns the epoch in which the channels of this slot's replica may take part in their groups.
    ///
    /// Returns `None` while the slot's epoch is not durable, and while the slot's replica may not vote.
    #[must_use]
    pub fn channel_epoch(&self) -> Option<Epoch> {
        let can_take_part = self.journal.is_hard_state_durable() && !matches!(self.role, Role::Corrupt | Role::Failed);
        can_take_part.then_some(self.epoch)
    }

    /// Processes one input of a channel's replica at time `now`, and appends the outputs to `out`. `slot` is the
    /// replica of the channel's slot on the same node.
    ///
    /// # Panics
    ///
    /// Panics only if the application violates the interface, as [`Self::step`] does.
    pub fn step_inherited(&mut self, now: Instant, slot: &Self, input: Input, out: &mut VecDeque<Output>) {
        debug_assert!(self.config.mode == Mode::Inherited && slot.config.mode == Mode::Elected);
        core::mem::swap(&mut self.out, out);
        self.now = self.now.max(now);
        self.checked(|group| {
            if group.role != Role::Failed {
                group.inherit_epoch(slot);
                group.inherit_membership(slot);
                if let Input::Lead { generation } = input {
                    group.on_lead(slot, generation);
                }
            }
            group.process(input);
        });
        core::mem::swap(&mut self.out, out);
    }

    fn inherit_epoch(&mut self, slot: &Self) {
        let epoch = slot.epoch;
        let is_deposed = epoch != self.epoch || !slot.is_leader();
        if is_deposed {
            self.stop_leading();
        }
        if epoch > self.epoch {
            self.epoch = epoch;
            self.leader = None;
            self.quiesced = false;
            self.inherited.log_request = None;
            self.follower_state.reset_for_new_epoch();
        }
        self.inherited.is_suspended = slot.channel_epoch() != Some(self.epoch);
    }

    fn inherit_membership(&mut self, slot: &Self) {
        let membership = slot.membership();
        if Arc::ptr_eq(membership, self.membership()) {
            return;
        }
        self.config_history.rebase(0, Arc::clone(membership));
        if self.role == Role::Recovering {
            self.start_probing();
        } else if let Some(lead) = self.leader_state.as_mut() {
            lead.peers.clear();
            self.refresh_peers();
            self.try_commit();
        }
    }

    /// Makes this replica the leader, after a recovery if the log may lack committed entries.
    fn on_lead(&mut self, slot: &Self, generation: u64) {
        let Some(slot_marker) = slot.marker_index().filter(|_| slot.is_epoch_committed()) else { return };
        if self.role != Role::Follower {
            return;
        }
        if self.inherited.is_suspended {
            // A slot leader's epoch is durable, so the log must be from a later epoch than the slot's.
            return self.alarm(Alarm::LogAheadOfSlot);
        }
        // Only this process appends in this epoch. If the log has the epoch's marker, an earlier activation of the
        // replica has already recovered it. If the channel was created in this epoch, there is no earlier log.
        let is_complete = self.log.end().epoch == self.epoch || generation > slot_marker;
        if is_complete {
            self.become_inherited_leader();
        } else {
            self.start_recovery();
        }
    }

    /// Becomes the leader with a log that has all committed entries.
    ///
    /// The leader assumes that the logs of its peers end where its own log ends, which is the normal case. It can then
    /// send its first items without waiting for a fetch. A peer with a different log responds with its real position.
    pub(super) fn become_inherited_leader(&mut self) {
        debug_assert!(!self.inherited.is_suspended, "a channel is led only in the durable epoch of its slot");
        let end = self.log.end();
        let epoch = self.epoch;
        // If nothing waits for a commit, the first message to the peers waits for the first proposal.
        let start_at = if self.hw == end.index { self.now + crate::limits::FIRST_PROPOSAL_WAIT } else { self.now };
        self.become_leader(start_at);
        let begin_epoch_at = if end.epoch == epoch { start_at } else { Instant::NEVER };
        for progress in &mut self.leader_state_mut().peers {
            *progress = Progress { pos: Some(end), begin_epoch_at, ..progress.clone() };
        }
        self.try_commit();
    }

    /// Stops leading or recovering, without changing the epoch.
    pub(super) fn stop_leading(&mut self) {
        if matches!(self.role, Role::Leader | Role::Recovering) {
            self.inherited.recovery = None;
            self.step_down();
        }
    }

    /// Returns whether a channel's replica handles a message that `from` sent in `epoch`.
    ///
    /// A message never changes the replica's epoch. A sender with another epoch learns of that through the slot.
    pub(super) fn accepts_inherited(&self, from: Replica, epoch: Epoch) -> bool {
        let is_leading = matches!(self.role, Role::Leader | Role::Recovering);
        epoch == self.epoch && !self.inherited.is_suspended && (!is_leading || self.membership().is_member(from))
    }

    /// Returns `true` if this is the leader and its commit index covers all entries that any leader has committed up to
    /// this epoch. The application may then serve a read once the slot has confirmed its leadership for that read.
    ///
    /// The replica must have been stepped since the slot last lost its leadership.
    #[must_use]
    pub fn is_readable(&self) -> bool {
        self.leader_state.as_ref().is_some_and(|lead| self.hw >= lead.marker_index)
    }

    /// Returns `true` if this is the leader and all writes from before this leadership have completed.
    #[must_use]
    pub fn has_stored_earlier_epochs(&self) -> bool {
        self.leader_state.as_ref().is_some_and(|lead| self.journal.is_done(lead.last_earlier_write))
    }
}
