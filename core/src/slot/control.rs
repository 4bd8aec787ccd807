//! The controller that a slot leader runs for each channel's Raft group (cluster-and-raft 4.18).
//!
//! The replicas of a channel do not elect their own leader. The slot stores an [`Assignment`], which names the
//! channel's epoch, leader, voters and learners. The controller changes the assignment to elect a leader, hand over
//! leadership or change the membership.
//!
//! An election has three steps. The controller increments the epoch, *fences* a quorum of replicas (makes them reject
//! older epochs), and picks the fenced replica with the most up-to-date log.
//!
//! The controller derives its actions from the committed assignment, so a new slot leader continues where the previous
//! one stopped.

use crate::ids::{Epoch, Incarnation, Position};
use crate::raft::group::Report;
use crate::store::rows::{Assignment, Replica};
use crate::tables::assignment::AssignCommand;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

/// An action that the caller of [`Controller::poll`] must execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControllerAction {
    /// Propose this change of the assignment to the slot's log.
    Propose(AssignCommand),
    /// Tell a replica to reject older epochs and to report its durable log position.
    Fence {
        /// The replica to fence.
        to: Replica,
        /// The epoch whose leader is being elected.
        epoch: Epoch,
    },
    /// Send the committed assignment to a replica.
    Assign {
        /// The replica to notify.
        to: Replica,
        /// The assignment as committed in the slot.
        assignment: Arc<Assignment>,
    },
    /// Tell the channel's leader to hand over its leadership.
    Handover {
        /// The current leader, which receives the request.
        leader: Replica,
        /// The voter that should become the leader.
        target: Replica,
    },
}

/// A replica's response to a fence request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceResponse {
    /// The replica that responded.
    pub from: Replica,
    /// The incarnation of the replica's process, which changes with every restart.
    pub incarnation: Incarnation,
    /// The fenced epoch. The replica rejects all older epochs.
    pub epoch: Epoch,
    /// The last position that is durable in the replica's log.
    pub durable: Position,
    /// Whether the replica's log is corrupt. A corrupt replica cannot be elected and does not count toward the quorum.
    pub corrupt: bool,
}

/// A target state for a channel's Raft group. Only the simulator requests [`Self::Voters`] at present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DesiredState {
    /// The group has exactly these voters. New voters catch up as learners and then join through a joint configuration.
    Voters(Vec<Replica>),
    /// This voter leads the group, after a handover.
    Leader(Replica),
}

/// A state machine that drives one channel's Raft group toward its [`DesiredState`] and ensures that the group has a
/// *ready* leader. A leader is ready once its epoch marker (the equivalent of Raft's initial no-op entry) is committed.
///
/// The controller performs no I/O. After each input, the caller executes the actions that [`Self::poll`] returns.
#[derive(Clone, Debug)]
pub struct Controller {
    /// The channel's latest committed assignment.
    pub assignment: Arc<Assignment>,
    /// The latest fence response of each replica in the current epoch.
    fence_responses: Vec<FenceResponse>,
    /// The last epoch in which the leader reported that its epoch marker is committed.
    ready_epoch: Epoch,
    /// The learners that have caught up in the current epoch.
    caught_up: Vec<Replica>,
    /// The state to move the group to, or `None` if no change is in progress.
    pub desired: Option<DesiredState>,
    /// The replica to prefer in an election if several voters have equally up-to-date logs. `None` if there is no
    /// preference.
    pub preferred: Option<Replica>,
    retry_at: Instant,
    backoff: Duration,
    /// Whether a proposal is in flight in the slot's log. A second proposal would be rejected as stale.
    proposed: bool,
    out: VecDeque<ControllerAction>,
}

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

impl Controller {
    /// Creates a controller for a channel whose assignment is committed and applied on this node.
    #[must_use]
    pub fn new(now: Instant, assignment: Arc<Assignment>) -> Self {
        let mut controller = Self {
            assignment: Arc::clone(&assignment),
            fence_responses: Vec::new(),
            ready_epoch: Epoch(0),
            caught_up: Vec::new(),
            desired: None,
            preferred: None,
            retry_at: Instant::NEVER,
            backoff: BACKOFF_MIN,
            proposed: false,
            out: VecDeque::new(),
        };
        controller.on_assignment(now, assignment);
        controller
    }

    /// Returns the desired state, the last ready epoch, the caught-up learners and whether a proposal is in flight, for
    /// diagnostics.
    #[must_use]
    pub fn debug_state(&self) -> (&Option<DesiredState>, Epoch, &[Replica], bool) {
        (&self.desired, self.ready_epoch, &self.caught_up, self.proposed)
    }

    /// Returns the next action to execute, or `None` if there is none.
    pub fn poll(&mut self) -> Option<ControllerAction> {
        self.out.pop_front()
    }

    /// Returns the time at which [`Self::on_tick`] must be called, or [`Instant::NEVER`] if no retry is scheduled.
    #[must_use]
    pub const fn deadline(&self) -> Instant {
        self.retry_at
    }

    /// Handles the channel's latest committed assignment. Call this after the assignment has changed, or after a
    /// proposal was rejected as stale.
    pub fn on_assignment(&mut self, now: Instant, assignment: Arc<Assignment>) {
        if assignment.epoch != self.assignment.epoch || assignment.generation != self.assignment.generation {
            self.fence_responses.clear();
            self.caught_up.clear();
        }
        if assignment.generation != self.assignment.generation {
            self.ready_epoch = Epoch(0);
        }
        self.assignment = assignment;
        self.proposed = false;
        self.backoff = BACKOFF_MIN;
        self.reconcile(now);
    }

    /// Proposes a new epoch to replace a leader that has failed or cannot make progress.
    ///
    /// Does nothing if a proposal or an election is in progress, or if the channel is deleted.
    pub fn elect(&mut self, now: Instant) {
        let a = &self.assignment;
        if !self.proposed && a.leader.is_some() && !a.deleted {
            self.proposed = true;
            self.out.push_back(ControllerAction::Propose(AssignCommand::Elect {
                generation: a.generation,
                epoch: a.epoch,
            }));
            self.schedule_retry(now);
        }
    }

    /// Replaces the desired state and takes the first step toward it.
    pub fn set_desired(&mut self, now: Instant, desired: DesiredState) {
        self.desired = Some(desired);
        self.reconcile(now);
    }

    /// Retries outstanding requests and proposals if [`Self::deadline`] has passed.
    pub fn on_tick(&mut self, now: Instant) {
        if now >= self.retry_at {
            self.proposed = false;
            self.reconcile(now);
        }
    }

    /// Records a fence response, and proposes a leader once a quorum has responded. Ignores responses that do not
    /// belong to the current election.
    pub fn on_fence_response(&mut self, response: FenceResponse) {
        if self.assignment.leader.is_some() || response.epoch != self.assignment.epoch {
            return;
        }
        match self.fence_responses.iter_mut().find(|existing| existing.from == response.from) {
            Some(old) => *old = response,
            None => self.fence_responses.push(response),
        }
        self.try_choose_leader();
    }

    /// Handles a report from the replica `from`. Ignores reports from other epochs.
    ///
    /// `incarnation` returns the current incarnation of a replica's process, or `None` if it is unknown.
    pub fn on_report(
        &mut self,
        now: Instant,
        from: Replica,
        incarnation: impl Fn(Replica) -> Option<Incarnation>,
        report: Report,
    ) {
        let a = &self.assignment;
        let (generation, epoch) = (a.generation, a.epoch);
        let from_leader = a.leader.is_some_and(|(r, _)| r == from);
        let mut changed = false;
        let proposal = match report {
            Report::Ready { epoch: e } if e == epoch => {
                changed = self.ready_epoch != e;
                self.ready_epoch = e;
                None
            }
            Report::CaughtUp { epoch: e, learner } if e == epoch && from_leader => {
                if !self.caught_up.contains(&learner) {
                    self.caught_up.push(learner);
                    changed = true;
                }
                None
            }
            Report::JointStable { epoch: e, .. } if e == epoch && from_leader => {
                Some(AssignCommand::LeaveJoint { generation, epoch })
            }
            Report::HandoverReady { epoch: e, end, target } if e == epoch && from_leader => incarnation(target)
                .map(|incarnation| AssignCommand::Handover { generation, epoch, from, end, to: target, incarnation }),
            Report::NeedElect { epoch: e } if e == epoch && from_leader => {
                Some(AssignCommand::Elect { generation, epoch })
            }
            _ => None,
        };
        if let Some(command) = proposal {
            self.proposed = true;
            self.out.push_back(ControllerAction::Propose(command));
            self.schedule_retry(now);
        } else if changed {
            // Do not call `reconcile` here. It would resend the assignment, which would make the leader send the same
            // reports again.
            if self.step_toward_desired() {
                self.schedule_retry(now);
            }
        }
    }

    fn schedule_retry(&mut self, now: Instant) {
        self.retry_at = now + self.backoff;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }

    fn members(&self) -> Vec<Replica> {
        let a = &self.assignment;
        let mut all = a.voters.clone();
        for r in a.voters_out.iter().chain(&a.learners) {
            if !all.contains(r) {
                all.push(*r);
            }
        }
        all
    }

    /// Compares the assignment with the desired state, and sends or resends the requests that are still needed.
    fn reconcile(&mut self, now: Instant) {
        self.retry_at = Instant::NEVER;
        if self.assignment.deleted {
            return;
        }
        if self.assignment.leader.is_none() {
            self.send_fences();
            self.schedule_retry(now);
            return;
        }
        let leader = self.assignment.leader.map(|(r, _)| r);
        if self.assignment.voters_out.is_empty() && leader.is_some_and(|r| !self.assignment.voters.contains(&r)) {
            // A membership change has finished and has removed the leader from the voters, so a new leader is needed.
            return self.elect(now);
        }
        let in_progress = self.step_toward_desired();
        if self.ready_epoch != self.assignment.epoch || in_progress {
            // Resending the assignment makes the leader repeat its reports, in case they were lost.
            for to in self.members() {
                self.out.push_back(ControllerAction::Assign { to, assignment: Arc::clone(&self.assignment) });
            }
            self.schedule_retry(now);
        }
    }

    fn send_fences(&mut self) {
        let epoch = self.assignment.epoch;
        for to in self.members() {
            if !self.fence_responses.iter().any(|existing| existing.from == to)
                && !self.assignment.learners.contains(&to)
            {
                self.out.push_back(ControllerAction::Fence { to, epoch });
            }
        }
        self.try_choose_leader();
    }

    /// Proposes the voter with the most up-to-date log as leader once a quorum is fenced.
    fn try_choose_leader(&mut self) {
        let a = &self.assignment;
        let has_responded =
            |r: &Replica| self.fence_responses.iter().any(|response| response.from == *r && !response.corrupt);
        let has_majority =
            |set: &[Replica]| set.is_empty() || set.iter().filter(|r| has_responded(r)).count() > set.len() / 2;
        let has_quorum = has_majority(&a.voters) && has_majority(&a.voters_out);
        if self.proposed || !has_quorum {
            return;
        }
        let is_voter = |r: &Replica| a.voters.contains(r) || a.voters_out.contains(r);
        let rank = |response: &FenceResponse| {
            let pos = response.durable;
            // On a tie, prefer a voter of the new configuration, then the preferred replica, then the lowest node id.
            (
                pos,
                a.voters.contains(&response.from),
                self.preferred == Some(response.from),
                core::cmp::Reverse(response.from.node),
            )
        };
        let best = self
            .fence_responses
            .iter()
            .filter(|response| !response.corrupt && is_voter(&response.from))
            .max_by_key(|response| rank(response));
        if let Some(best) = best {
            let (generation, epoch) = (a.generation, a.epoch);
            let command =
                AssignCommand::SetLeader { generation, epoch, leader: best.from, incarnation: best.incarnation };
            self.proposed = true;
            self.out.push_back(ControllerAction::Propose(command));
        }
    }

    fn propose(&mut self, command: AssignCommand) {
        if !core::mem::replace(&mut self.proposed, true) {
            self.out.push_back(ControllerAction::Propose(command));
        }
    }

    /// Takes the next step toward the desired state. Returns `true` while a change is still in progress.
    fn step_toward_desired(&mut self) -> bool {
        let a = Arc::clone(&self.assignment);
        let (generation, epoch) = (a.generation, a.epoch);
        match self.desired.clone() {
            None => !a.voters_out.is_empty(),
            Some(DesiredState::Leader(target)) => {
                let leader = a.leader.map(|(r, _)| r);
                if leader == Some(target) || !a.voters.contains(&target) {
                    self.desired = None;
                    // The desired state needs no further step, but a joint configuration is still a change in progress.
                    return !a.voters_out.is_empty();
                }
                if let (Some(leader), true) = (leader, self.ready_epoch == epoch) {
                    self.out.push_back(ControllerAction::Handover { leader, target });
                }
                true
            }
            Some(DesiredState::Voters(voters)) => {
                if !a.voters_out.is_empty() {
                    return true;
                }
                if let Some(learner) = a.learners.iter().find(|r| !voters.contains(r)) {
                    self.propose(AssignCommand::DropLearner { generation, epoch, learner: *learner });
                    return true;
                }
                if a.voters == voters {
                    self.desired = None;
                    return false;
                }
                let new_voters: Vec<Replica> = voters.iter().filter(|r| !a.voters.contains(r)).copied().collect();
                if let Some(learner) = new_voters.iter().find(|r| !a.learners.contains(r)) {
                    self.propose(AssignCommand::AddLearner { generation, epoch, learner: *learner });
                } else if new_voters.iter().all(|r| self.caught_up.contains(r)) {
                    self.propose(AssignCommand::EnterJoint { generation, epoch, voters });
                }
                true
            }
        }
    }
}
