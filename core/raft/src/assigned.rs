//! Assigned mode: channel groups, whose epochs and leaders come from the slot (cluster-and-raft 4.18, 4.19).

use super::config::{Config, Replica};
use super::group::{Mode, Op, Output, RaftGroup, Report, Role};
use super::leader::Progress;
use super::message::Message;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_base::ids::{Epoch, Incarnation, Position};
use wukong_base::mutants::RaftMutant;
use wukong_base::replica::Assignment;
use wukong_base::time::Instant;

/// A leader that was asked to give way.
#[derive(Clone, Copy, Debug)]
pub struct Handover {
    pub target: Replica,
    /// What was heard of the target before is not enough: it may have restarted, and lost something, since.
    pub fetch_at_start: (Incarnation, u64),
    pub deadline: Instant,
    /// It told the slot that it is done, and never resumes this epoch.
    pub fenced: bool,
    /// The link to the target broke afterwards.
    pub target_lost: bool,
}

/// `Quiesce`s without an answer before a peer counts as unreachable.
const QUIESCE_ATTEMPTS_MAX: u32 = 5;

/// See the module.
#[derive(Clone, Debug)]
pub struct AssignedState {
    pub assignment: Option<Arc<Assignment>>,
    pub config: Arc<Config>,
    /// Newest epoch that this process led.
    pub last_led_epoch: Epoch,
    pub handover: Option<Handover>,
    pub quiesced: bool,
}

impl Default for AssignedState {
    fn default() -> Self {
        Self {
            assignment: None,
            config: Arc::new(Config::default()),
            last_led_epoch: Epoch(0),
            handover: None,
            quiesced: false,
        }
    }
}

impl RaftGroup {
    /// The slot decided. Only committed assignments are ever sent.
    pub(super) fn on_assign(&mut self, a: Arc<Assignment>) {
        if self.config.mode != Mode::Assigned || a.epoch < self.epoch {
            return;
        }
        let me = self.config.me;
        let assigned_to_me = a.leader == Some((me, self.config.incarnation));
        let assigned_to_me =
            self.config.mutate(RaftMutant::SameEpochRestart, assigned_to_me, a.leader.is_some_and(|(r, _)| r == me));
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
        let is_new_epoch =
            self.config.mutate(RaftMutant::SameEpochRestart, is_new_epoch, self.assigned.last_led_epoch < a.epoch);
        match a.leader {
            Some(_) if assigned_to_me && is_new_epoch && self.role == Role::Follower => {
                self.assigned.handover = None;
                self.become_leader();
            }
            Some(_) if assigned_to_me && self.role == Role::Leader => self.resend_reports(),
            // It led this epoch, and its owner forgot it when there was still something to do.
            Some(_) if assigned_to_me && self.role == Role::Follower && self.assigned.last_led_epoch < a.epoch => {
                self.report(Report::NeedElect { epoch: a.epoch });
            }
            Some(_) if assigned_to_me && self.is_fenced_for_lost_target() => {
                self.report(Report::NeedElect { epoch: a.epoch })
            }
            Some(_) if assigned_to_me && self.role == Role::Corrupt => {
                self.report(Report::NeedElect { epoch: a.epoch })
            }
            Some((leader, _)) if leader != me && self.role != Role::Leader && self.accept_leader(leader) => {
                self.fetch()
            }
            _ => {}
        }
    }

    /// Settled, forgotten and loaded again by the same process: its epoch goes on, without another mark.
    pub(super) fn on_resume(&mut self, a: Arc<Assignment>) {
        let me = (self.config.me, self.config.incarnation);
        let can_resume = self.config.mode == Mode::Assigned
            && self.role == Role::Follower
            // Whoever led it in this memory and stopped did so for good: it may have told the slot.
            && self.assigned.last_led_epoch < a.epoch
            && a.leader == Some(me)
            && a.epoch == self.epoch
            && self.log.end().epoch == a.epoch
            && self.hw == self.log.end().index;
        self.install_assignment(&a);
        if can_resume {
            self.become_leader();
            self.try_commit();
        } else if self.is_fenced_for_lost_target() {
            self.report(Report::NeedElect { epoch: self.epoch });
        }
    }

    /// It has stepped down for a target that is lost. The slot's next leader knows nothing of that, and takes this one for the leader.
    fn is_fenced_for_lost_target(&self) -> bool {
        self.assigned.last_led_epoch == self.epoch && self.assigned.handover.is_some_and(|h| h.target_lost)
    }

    /// The owner of a leader handed on the committed entries up to here: what followers hear, and what settling waits for.
    pub fn advance_distributed(&mut self, upto: u64) {
        self.distributed = self.distributed.max(upto.min(self.hw));
    }

    /// The slot asks: everything that it may have missed is reported again.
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

    /// The members of an epoch are what its assignment says.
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

    /// The promise of this epoch is durable before the answer leaves; from then on nothing older is acknowledged (P3).
    pub(super) fn on_fence(&mut self, from: Replica) {
        self.send(from, Message::FenceResp { durable: Position::default(), hw: 0, corrupt: false });
    }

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
        // Its answer says what it has now.
        self.wake_peer(target);
    }

    /// Once the target holds everything, this leader fences itself and says so.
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
            if self.config.has_mutant(RaftMutant::HandoverKeepsWriting) {
                return;
            }
            self.step_down();
        }
    }

    /// A handover to a peer whose link broke is given up now, as it would be after T_min.
    pub(super) fn abort_handover(&mut self, lost_peer: Replica) {
        if let Some(h) = self.assigned.handover.as_mut().filter(|h| h.target == lost_peer) {
            (h.deadline, h.target_lost) = (self.now, true);
            self.tick_handover();
        }
    }

    pub(super) fn handover_deadline(&self) -> Instant {
        self.assigned.handover.map_or(Instant::NEVER, |h| h.deadline)
    }

    pub(super) fn tick_handover(&mut self) {
        let Some(h) = self.assigned.handover.filter(|h| self.now >= h.deadline) else { return };
        let epoch = self.epoch;
        if h.fenced {
            // Nothing came of it. It does not resume; the slot has to elect.
            let deadline = self.now + self.config.timing.retry_max;
            self.assigned.handover = (self.assigned.last_led_epoch == epoch).then_some(Handover { deadline, ..h });
            if self.assigned.last_led_epoch == epoch {
                self.report(Report::NeedElect { epoch });
            }
        } else {
            self.assigned.handover = None;
            if self.config.has_mutant(RaftMutant::TransferStuck) {
                self.assigned.handover = Some(Handover { deadline: Instant::NEVER, ..h });
            }
        }
    }

    /// The process is about to end: if everything is done, the group settles with the next [`super::group::Input::Tick`].
    pub fn quiesce_soon(&mut self) {
        if let Some(lead) = &mut self.leader_state {
            lead.quiesce_at = lead.quiesce_at.min(self.now);
        }
    }

    /// Idle for long enough, everything committed: says so to those that have everything, and falls silent when they know.
    pub(super) fn tick_quiesce(&mut self) {
        let timing = self.config.timing;
        let (now, end) = (self.now, self.log.end());
        if self.config.mode != Mode::Assigned || self.assigned.quiesced {
            return;
        }
        if self.leader_state.as_ref().is_none_or(|l| now < l.quiesce_at) {
            return;
        }
        // Who left does not keep anybody awake.
        let members = Arc::clone(self.membership());
        self.leader_state_mut().peers.retain(|p| members.is_member(p.peer));
        let ready = self.can_quiesce();
        let lead = self.leader_state_mut();
        if !ready {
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

    /// Nothing is open, and no voter that can be reached lacks anything.
    fn can_quiesce(&self) -> bool {
        if self.config.has_mutant(RaftMutant::QuiesceBeforeDurable) {
            return true;
        }
        let end = self.log.end();
        let Some(lead) = self.leader_state.as_ref() else { return false };
        let window = self.config.timing.quiesce_after.max(self.config.timing.retry_max * 3);
        let is_lagging =
            |p: &super::leader::Progress| p.durable != end && p.last_seen.is_some_and(|at| self.now.since(at) < window);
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
                // Not served while the group sleeps; its return, or the next entry, wakes it.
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
        // Only what was handed on to the last entry settles.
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

    pub(super) fn on_wake(&mut self, from: Replica) {
        self.assigned.quiesced = false;
        if self.role == Role::Leader {
            self.wake_peer(from);
        } else {
            self.fetch();
        }
    }

    /// A peer came back: woken only if it lacks something.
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
        let lags = self.config.mutate(RaftMutant::WakeStorm, lags, true);
        if lags {
            self.wake_peer(peer);
        }
    }

    pub(super) fn on_wake_for_repair(&mut self, peer: Replica) {
        if self.config.mode == Mode::Assigned && self.role == Role::Leader {
            self.wake_peer(peer);
        }
    }

    /// A leader has something to do: not settled any more, and not before another idle while. Those that lagged when it settled
    /// have not heard of it since, and are called.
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
