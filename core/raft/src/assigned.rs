//! Assigned mode, which the Raft groups of channels use (cluster-and-raft 4.18, 4.19).
//!
//! An assigned group holds no elections. The channel's slot (another Raft group) chooses the epoch (the Raft term), the
//! leader and the members, and sends them as an [`Assignment`]. This module applies assignments, performs *handovers*
//! (planned leader changes), and *quiesces* idle groups so that they need no timers or messages.
//!
//! Replication is pull-based: a follower reports its position in a *fetch*, and the leader responds with the entries
//! that follow. The *application* is the code that drives the [`RaftGroup`]. It may evict a replica from memory and
//! reload it later.

use super::config::{Config, Replica};
use super::group::{Mode, Op, Output, RaftGroup, Report, Role};
use super::leader::Progress;
use super::message::Message;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_base::ids::{Epoch, Incarnation, Position};
use wukong_base::replica::Assignment;
use wukong_base::time::Instant;

/// A leadership handover in progress, as tracked by the outgoing leader.
#[derive(Clone, Copy, Debug)]
pub struct Handover {
    /// The voter that should become the next leader.
    pub target: Replica,
    /// The target's incarnation (number of process starts) and fetch sequence number, from its last fetch before the
    /// handover started.
    ///
    /// Only a newer fetch can complete the handover, because the target may have restarted and lost entries since that
    /// last fetch.
    pub fetch_at_start: (Incarnation, u64),
    /// The time at which the handover times out. Once `fenced` is set, the time at which the next [`Report::NeedElect`]
    /// is sent.
    pub deadline: Instant,
    /// Whether the leader has sent [`Report::HandoverReady`] and stepped down. It never leads this epoch again.
    pub fenced: bool,
    /// Whether the link to the target went down after the handover started.
    pub target_lost: bool,
}

/// The maximum number of times that the leader sends `Quiesce`. After that, it quiesces without the missing
/// acknowledgments.
const QUIESCE_ATTEMPTS_MAX: u32 = 5;

/// The part of a replica's state that is specific to assigned mode.
#[derive(Clone, Debug, Default)]
pub struct AssignedState {
    /// The latest assignment from the slot, or `None` if none has arrived yet.
    pub assignment: Option<Arc<Assignment>>,
    /// The membership that `assignment` specifies. Empty until the first assignment arrives.
    pub config: Arc<Config>,
    /// The latest epoch that this replica has led since it was loaded, or 0 if it has not led.
    pub last_led_epoch: Epoch,
    /// The handover in progress, if any.
    pub handover: Option<Handover>,
    /// Whether the group is quiesced: it is idle, and the leader runs no timers.
    pub quiesced: bool,
}

impl RaftGroup {
    /// Applies an assignment from the slot. The slot only sends assignments that it has committed.
    pub(super) fn on_assign(&mut self, a: Arc<Assignment>) {
        if self.config.mode != Mode::Assigned || a.epoch < self.epoch {
            return;
        }
        let me = self.config.me;
        let assigned_to_me = a.leader == Some((me, self.config.incarnation));
        if a.epoch > self.epoch {
            if assigned_to_me && self.role == Role::Leader && self.assigned.handover.is_none() {
                self.install_assignment(&a);
                self.advance_epoch(&a);
                return self.refresh_peers();
            }
            self.adopt_epoch(a.epoch);
        }
        self.install_assignment(&a);
        let is_new_epoch = self.assigned.last_led_epoch < a.epoch && self.log.end().epoch < a.epoch;
        match a.leader {
            Some(_) if assigned_to_me && is_new_epoch && self.role == Role::Follower => {
                self.assigned.handover = None;
                self.become_leader();
            }
            Some(_) if assigned_to_me && self.role == Role::Leader => self.resend_reports(),
            // The replica is assigned an epoch that it cannot start, typically because this process already led that
            // epoch and evicted the replica before it quiesced. The epoch cannot be resumed, so a new one is needed.
            Some(_) if assigned_to_me && self.role == Role::Follower && self.assigned.last_led_epoch < a.epoch => {
                self.report(Report::NeedElect { epoch: a.epoch });
            }
            // The handover cannot complete, and this replica has already stepped down.
            Some(_) if assigned_to_me && self.has_lost_handover_target() => {
                self.report(Report::NeedElect { epoch: a.epoch })
            }
            // This replica has lost entries that it acknowledged, so it must not lead.
            Some(_) if assigned_to_me && self.role == Role::Corrupt => {
                self.report(Report::NeedElect { epoch: a.epoch })
            }
            Some((leader, _)) if leader != me && self.role != Role::Leader && self.accept_leader(leader) => {
                self.fetch()
            }
            // The assignment has no leader yet, or requires no action from this replica.
            _ => {}
        }
    }

    /// Resumes leadership after this process quiesced, evicted and reloaded the replica. The epoch continues, so the
    /// leader appends no new epoch marker (the equivalent of Raft's no-op entry).
    pub(super) fn on_resume(&mut self, a: Arc<Assignment>) {
        let me = (self.config.me, self.config.incarnation);
        let can_resume = self.config.mode == Mode::Assigned
            && self.role == Role::Follower
            // A replica that has led this epoch since it was loaded has stepped down, and must not resume. It may
            // already have told the slot that it no longer leads.
            && self.assigned.last_led_epoch < a.epoch
            && a.leader == Some(me)
            && a.epoch == self.epoch
            && self.log.end().epoch == a.epoch
            && self.hw == self.log.end().index;
        self.install_assignment(&a);
        if can_resume {
            self.become_leader();
            self.try_commit();
        } else if self.has_lost_handover_target() {
            self.report(Report::NeedElect { epoch: self.epoch });
        }
    }

    /// Returns `true` if this replica led the current epoch, started a handover, and then lost the link to the target.
    ///
    /// This implies that the replica has stepped down: a replica that still leads discards the handover when the link
    /// goes down.
    ///
    /// If the slot's leader changes, the new slot leader does not know about the handover. It still considers this
    /// replica the channel's leader, so the replica must ask the slot for a new epoch.
    fn has_lost_handover_target(&self) -> bool {
        self.assigned.last_led_epoch == self.epoch && self.assigned.handover.is_some_and(|h| h.target_lost)
    }

    /// Records that the leader's application has distributed the committed entries up to index `upto`, that is, pushed
    /// the messages toward their recipients.
    ///
    /// The `distributed` index never decreases and is capped at the commit index. The leader sends it to the followers,
    /// and does not quiesce until it equals the commit index.
    pub fn advance_distributed(&mut self, upto: u64) {
        self.distributed = self.distributed.max(upto.min(self.hw));
    }

    /// Repeats all reports that the slot leader may have missed.
    fn resend_reports(&mut self) {
        if self.is_epoch_committed() {
            self.report_epoch_committed();
        }
        self.maybe_finish_handover();
        let epoch = self.epoch;
        let learners = self.membership().learners.clone();
        for learner in learners {
            if self.is_caught_up(learner) {
                self.report(Report::CaughtUp { epoch, learner });
            }
        }
    }

    /// Adopts `a` and its membership if it is newer than the current assignment. An assignment without a leader is
    /// replaced by any assignment of the same epoch.
    pub(super) fn install_assignment(&mut self, a: &Arc<Assignment>) {
        let newer = self.assigned.assignment.as_ref().is_none_or(|old| {
            (a.epoch, a.config_version) > (old.epoch, old.config_version)
                || (a.epoch == old.epoch && old.leader.is_none())
        });
        if self.config.mode != Mode::Assigned || !newer {
            return;
        }
        self.assigned.config = Arc::new(Config {
            version: a.config_version,
            voters: a.voters.clone(),
            voters_out: a.voters_out.clone(),
            learners: a.learners.clone(),
        });
        self.assigned.assignment = Some(Arc::clone(a));
        if self.role == Role::Leader && a.epoch == self.epoch {
            self.refresh_peers();
            self.try_commit();
        }
    }

    /// Responds to a fence request. The slot leader sends this request before it chooses a new channel leader, to make
    /// the replicas reject older epochs (cluster-and-raft 4.4, P3).
    ///
    /// The caller has already adopted the new epoch, and `send` holds the response until that epoch is durable. From
    /// then on, this replica acknowledges no entries of older epochs. The field values here are placeholders, which
    /// `with_fence_state` replaces when the response is actually sent.
    pub(super) fn on_fence(&mut self, from: Replica) {
        self.send(from, Message::FenceResp { durable: Position::default(), hw: 0, corrupt: false });
    }

    /// Starts a handover to `target`. Does nothing unless this replica is the leader, `target` is another voter, and no
    /// handover is in progress.
    pub(super) fn on_handover(&mut self, target: Replica) {
        let valid_target = self.membership().voters.contains(&target) && target != self.config.me;
        if self.config.mode != Mode::Assigned
            || self.role != Role::Leader
            || !valid_target
            || self.assigned.handover.is_some()
        {
            return;
        }
        let deadline = self.now + self.config.timing.election_timeout;
        let fetch_at_start = self
            .leader_state
            .as_ref()
            .and_then(|l| l.progress(target))
            .map_or_else(Default::default, Progress::last_fetch);
        self.assigned.handover = Some(Handover { target, fetch_at_start, deadline, fenced: false, target_lost: false });
        // Make the target send a fetch, which reports its current position.
        self.wake_peer(target);
    }

    /// Steps down and reports `HandoverReady` once the target has the entire log on disk.
    pub(super) fn maybe_finish_handover(&mut self) {
        let end = self.log.end();
        let deadline = self.now + self.config.timing.election_timeout;
        let Some(h) = self.assigned.handover.filter(|h| !h.fenced) else { return };
        let target_caught_up = self
            .leader_state
            .as_ref()
            .and_then(|l| l.progress(h.target))
            .is_some_and(|p| p.durable == end && !p.lost_acked_entries && p.last_fetch() > h.fetch_at_start);
        if target_caught_up && end.epoch == self.epoch {
            self.report(Report::HandoverReady { epoch: self.epoch, end, target: h.target });
            self.assigned.handover = Some(Handover { deadline, fenced: true, ..h });
            self.step_down();
        }
    }

    /// If `lost_peer` is the target of the handover, makes the handover time out immediately.
    pub(super) fn abort_handover(&mut self, lost_peer: Replica) {
        if let Some(h) = self.assigned.handover.as_mut().filter(|h| h.target == lost_peer) {
            (h.deadline, h.target_lost) = (self.now, true);
            self.tick_handover();
        }
    }

    pub(super) fn handover_deadline(&self) -> Instant {
        self.assigned.handover.map_or(Instant::NEVER, |h| h.deadline)
    }

    /// Handles the timeout of a handover. A leader that has not stepped down yet abandons the handover and continues to
    /// lead. A leader that has stepped down asks the slot for a new epoch, and repeats that request periodically.
    pub(super) fn tick_handover(&mut self) {
        let Some(h) = self.assigned.handover.filter(|h| self.now >= h.deadline) else { return };
        let epoch = self.epoch;
        if h.fenced {
            // The slot has not assigned a new leader. A leader that has stepped down must not resume, so ask the slot
            // for a new epoch.
            let deadline = self.now + self.config.timing.retry_max;
            self.assigned.handover = (self.assigned.last_led_epoch == epoch).then_some(Handover { deadline, ..h });
            if self.assigned.last_led_epoch == epoch {
                self.report(Report::NeedElect { epoch });
            }
        } else {
            self.assigned.handover = None;
        }
    }

    /// Makes the leader try to quiesce at the next [`super::group::Input::Tick`], without waiting for the idle timeout.
    ///
    /// The application calls this during shutdown. The group still quiesces only if it has no outstanding work.
    pub fn quiesce_soon(&mut self) {
        if let Some(lead) = &mut self.leader_state {
            lead.quiesce_at = lead.quiesce_at.min(self.now);
        }
    }

    /// Quiesces the group once it has been idle for `quiesce_after` and all entries are committed and distributed.
    ///
    /// The leader sends `Quiesce` to every up-to-date peer. It stops its timers when these peers have all acknowledged,
    /// or after `QUIESCE_ATTEMPTS_MAX` attempts.
    pub(super) fn tick_quiesce(&mut self) {
        let timing = self.config.timing;
        let (now, end) = (self.now, self.log.end());
        if self.config.mode != Mode::Assigned || self.assigned.quiesced {
            return;
        }
        if self.leader_state.as_ref().is_none_or(|l| now < l.quiesce_at) {
            return;
        }
        // Removed members must not prevent the group from quiescing.
        let members = Arc::clone(self.membership());
        self.leader_state_mut().peers.retain(|p| members.is_member(p.peer));
        let is_idle = self.can_quiesce();
        let lead = self.leader_state_mut();
        if !is_idle {
            lead.quiesce_attempts = 0;
            lead.quiesce_at = now + timing.quiesce_after;
            return;
        }
        let needs_quiesce_msg = |p: &&super::leader::Progress| p.durable == end && !p.quiesce_acked;
        let targets: Vec<Replica> = lead.peers.iter().filter(needs_quiesce_msg).map(|p| p.peer).collect();
        if targets.is_empty() || lead.quiesce_attempts >= QUIESCE_ATTEMPTS_MAX {
            return self.finish_quiesce();
        }
        lead.quiesce_attempts += 1;
        lead.quiesce_at = now + timing.retry_max.min(timing.retry * lead.quiesce_attempts);
        let hw = self.hw;
        for r in targets {
            self.send(r, Message::Quiesce { pos: end, hw });
        }
    }

    /// Returns `true` if the leader has no outstanding work and every recently active peer is up to date.
    fn can_quiesce(&self) -> bool {
        let end = self.log.end();
        let Some(lead) = self.leader_state.as_ref() else { return false };
        // A peer that has been silent for this long is considered down, and does not prevent quiescing.
        let silence_timeout = self.config.timing.quiesce_after.max(self.config.timing.retry_max * 3);
        let is_lagging = |p: &super::leader::Progress| {
            p.durable != end && p.last_seen.is_some_and(|at| self.now.since(at) < silence_timeout)
        };
        self.assigned.handover.is_none()
            && lead.epoch_committed
            && self.hw == end.index
            && self.distributed == self.hw
            && self.reported_durable() == end
            && lead.reads.is_empty()
            && !lead.peers.iter().any(is_lagging)
    }

    fn finish_quiesce(&mut self) {
        let (hw, end) = (self.hw, self.log.end());
        let Some(lead) = self.leader_state.as_mut() else { return };
        lead.hw_update_at = Instant::NEVER;
        for p in &mut lead.peers {
            p.begin_epoch_at = Instant::NEVER;
            p.in_flight = None;
            if p.durable != end {
                // Stop replicating to a lagging peer. Replication resumes when the peer reconnects or a new entry is
                // appended.
                p.pos = None;
            }
        }
        let lagging = lead.peers.iter().filter(|p| !p.quiesce_acked).map(|p| p.peer).collect();
        self.persist([Op::CommitHint { hw }]);
        self.assigned.quiesced = true;
        self.out.push_back(Output::Quiesced { lagging });
    }

    pub(super) fn on_quiesce(&mut self, from: Replica, pos: Position, hw: u64) {
        if !self.accept_leader(from) || pos != self.log.end() {
            return;
        }
        self.follower_state.validated = Some(pos);
        self.advance_hw(hw.min(pos.index));
        // A leader quiesces only after it has distributed all entries.
        self.advance_distributed(self.hw);
        self.follower_state.retry_at = Instant::NEVER;
        self.persist([Op::CommitHint { hw: self.hw }]);
        self.assigned.quiesced = true;
        self.send(from, Message::QuiesceAck { pos });
    }

    pub(super) fn on_quiesce_ack(&mut self, from: Replica, pos: Position) {
        let end = self.log.end();
        let Some(lead) = self.leader_state.as_mut() else { return };
        if let Some(p) = lead.progress_mut(from) {
            p.quiesce_acked = pos == end;
        }
        if lead.quiesce_attempts > 0 && lead.peers.iter().all(|p| p.quiesce_acked || p.durable != end) {
            lead.quiesce_at = self.now;
            self.tick_quiesce();
        }
    }

    /// Handles a `Wake` message: leaves the quiesced state and restarts replication.
    pub(super) fn on_wake(&mut self, from: Replica) {
        self.assigned.quiesced = false;
        if self.role == Role::Leader {
            self.wake_peer(from);
        } else {
            self.fetch();
        }
    }

    /// Wakes the group for a reconnected peer, but only if the peer is missing entries or has not acknowledged
    /// `Quiesce`.
    pub(super) fn on_peer_up(&mut self, peer: Replica) {
        if self.role != Role::Leader {
            return;
        }
        let end = self.log.end();
        let lags = self
            .leader_state
            .as_ref()
            .and_then(|l| l.progress(peer))
            .is_some_and(|p| p.durable != end || !p.quiesce_acked);
        if lags {
            self.wake_peer(peer);
        }
    }

    pub(super) fn on_wake_for_repair(&mut self, peer: Replica) {
        if self.config.mode == Mode::Assigned && self.role == Role::Leader {
            self.wake_peer(peer);
        }
    }

    /// Leaves the quiesced state and restarts the leader's idle timer.
    ///
    /// Peers that were lagging when the group quiesced have received nothing since then. The leader schedules a
    /// `BeginEpoch` message for them, which makes them fetch.
    pub(super) fn unquiesce(&mut self) {
        let (now, retry) = (self.now, self.config.timing.retry);
        let was_quiesced = core::mem::take(&mut self.assigned.quiesced);
        let quiesce_at = now + self.config.timing.quiesce_after;
        let Some(lead) = self.leader_state.as_mut() else { return };
        lead.quiesce_at = quiesce_at;
        lead.quiesce_attempts = 0;
        for p in &mut lead.peers {
            p.quiesce_acked = false;
            if was_quiesced && p.pos.is_none() {
                p.begin_epoch_at = p.begin_epoch_at.min(now);
                p.begin_epoch_backoff = retry;
            }
        }
    }

    /// Leaves the quiesced state and schedules `BeginEpoch` for `peer`, which makes the peer fetch.
    fn wake_peer(&mut self, peer: Replica) {
        let (now, retry) = (self.now, self.config.timing.retry);
        self.unquiesce();
        let Some(lead) = self.leader_state.as_mut() else { return };
        if let Some(p) = lead.progress_mut(peer) {
            p.begin_epoch_at = now;
            p.begin_epoch_backoff = retry;
        }
    }
}
