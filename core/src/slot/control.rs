//! What the slot leader does for one channel group: elections by fence-then-lead, handover, change of members
//! (cluster-and-raft 4.18). It derives everything from the committed record, so a new slot leader continues where the old one was.

use crate::ids::{Epoch, Incarnation, Position};
use crate::mutants::RaftMutant;
use crate::raft::group::Report;
use crate::store::rows::{Assignment, Replica};
use crate::tables::assignment::AssignCommand;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

/// What the controller wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControllerAction {
    Propose(AssignCommand),
    /// Ask `to` to promise the epoch, and for what it has.
    Fence {
        to: Replica,
        epoch: Epoch,
    },
    /// Tell a replica what is committed.
    Assign {
        to: Replica,
        assignment: Arc<Assignment>,
    },
    /// Ask the leader to give way.
    Handover {
        leader: Replica,
        target: Replica,
    },
}

/// What a replica answered to a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceResponse {
    pub from: Replica,
    pub incarnation: Incarnation,
    pub epoch: Epoch,
    pub durable: Position,
    pub corrupt: bool,
}

/// A goal of the operator or of placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DesiredState {
    /// These voters, by way of learners and a joint config.
    Voters(Vec<Replica>),
    /// This leader, by handover.
    Leader(Replica),
    /// The channel is deleted: by a fence round that nobody wins, so that nothing is committed after it.
    Deleted,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Controller {
    pub assignment: Arc<Assignment>,
    fence_responses: Vec<FenceResponse>,
    /// Epoch in which the leader said that its mark is committed.
    ready_epoch: Epoch,
    /// Learners that caught up in the current epoch.
    caught_up: Vec<Replica>,
    pub desired: Option<DesiredState>,
    /// Wins a fence round among those that have equally much.
    pub preferred: Option<Replica>,
    retry_at: Instant,
    backoff: Duration,
    /// A proposal is in the slot's log; another one would only be stale.
    proposed: bool,
    out: VecDeque<ControllerAction>,
    mutant: Option<RaftMutant>,
}

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

impl Controller {
    /// Takes charge of a channel whose record is committed and applied here.
    #[must_use]
    pub fn new(now: Instant, assignment: Arc<Assignment>, mutant: Option<RaftMutant>) -> Self {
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
            mutant,
        };
        controller.on_assignment(now, assignment);
        controller
    }

    /// For reports: what it waits for.
    #[must_use]
    pub fn debug_state(&self) -> (&Option<DesiredState>, Epoch, &[Replica], bool) {
        (&self.desired, self.ready_epoch, &self.caught_up, self.proposed)
    }

    pub fn poll(&mut self) -> Option<ControllerAction> {
        self.out.pop_front()
    }

    #[must_use]
    pub const fn deadline(&self) -> Instant {
        self.retry_at
    }

    fn mutant(&self, mutant: RaftMutant) -> bool {
        cfg!(feature = "mutants") && self.mutant == Some(mutant)
    }

    fn mutate<T>(&self, mutant: RaftMutant, correct: T, mutated: T) -> T {
        if self.mutant(mutant) { mutated } else { correct }
    }

    /// The record changed, or a proposal turned out to be stale.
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

    /// The leader is gone, or useless: the next epoch.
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

    pub fn set_desired(&mut self, now: Instant, desired: DesiredState) {
        self.desired = Some(desired);
        self.reconcile(now);
    }

    pub fn on_tick(&mut self, now: Instant) {
        if now >= self.retry_at {
            self.proposed = false;
            self.reconcile(now);
        }
    }

    /// A promise of the epoch being elected.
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
            // Not `act`: what it sends would be answered by the same reports.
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

    /// One look at the record: what is missing is asked for, or asked for again.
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
        if self.desired == Some(DesiredState::Deleted) {
            self.elect(now);
            return self.schedule_retry(now);
        }
        let leader = self.assignment.leader.map(|(r, _)| r);
        if self.assignment.voters_out.is_empty() && leader.is_some_and(|r| !self.assignment.voters.contains(&r)) {
            // It led the others into this config, and has no place in it.
            return self.elect(now);
        }
        let in_progress = self.step_toward_desired();
        if self.ready_epoch != self.assignment.epoch || in_progress {
            // The leader repeats what it has to report.
            for to in self.members() {
                self.out.push_back(ControllerAction::Assign { to, assignment: Arc::clone(&self.assignment) });
            }
            self.schedule_retry(now);
        }
    }

    fn send_fences(&mut self) {
        let epoch = self.assignment.epoch;
        if self.mutant(RaftMutant::FenceSkipped) {
            return self.choose_leader_unfenced();
        }
        for to in self.members() {
            if !self.fence_responses.iter().any(|existing| existing.from == to)
                && !self.assignment.learners.contains(&to)
            {
                self.out.push_back(ControllerAction::Fence { to, epoch });
            }
        }
        self.try_choose_leader();
    }

    /// A quorum promised: the one of them that has most leads, unless the channel has to go.
    fn try_choose_leader(&mut self) {
        let a = &self.assignment;
        let has_responded =
            |r: &Replica| self.fence_responses.iter().any(|response| response.from == *r && !response.corrupt);
        let has_majority =
            |set: &[Replica]| set.is_empty() || set.iter().filter(|r| has_responded(r)).count() > set.len() / 2;
        let has_quorum = has_majority(&a.voters) && has_majority(&a.voters_out);
        let has_quorum = self.mutate(
            RaftMutant::FenceMinority,
            has_quorum,
            self.fence_responses.iter().any(|response| !response.corrupt),
        );
        if self.proposed || !has_quorum {
            return;
        }
        let is_voter = |r: &Replica| a.voters.contains(r) || a.voters_out.contains(r);
        let rank = |response: &FenceResponse| {
            let pos = response.durable;
            let pos = self.mutate(RaftMutant::ElectionByIndex, pos, Position { epoch: Epoch(0), ..pos });
            // Ties: a voter of the new half first, then the preferred one, then the lowest node.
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
            let command = if self.desired == Some(DesiredState::Deleted) {
                AssignCommand::Delete { generation, last_seq: best.durable.index }
            } else {
                AssignCommand::SetLeader { generation, epoch, leader: best.from, incarnation: best.incarnation }
            };
            self.proposed = true;
            self.out.push_back(ControllerAction::Propose(command));
        }
    }

    /// The planted bug M19: anybody leads, nobody was asked.
    fn choose_leader_unfenced(&mut self) {
        let a = &self.assignment;
        let n = a.epoch.0 as usize % a.voters.len();
        let command = AssignCommand::SetLeader {
            generation: a.generation,
            epoch: a.epoch,
            leader: a.voters[n],
            incarnation: Incarnation(1),
        };
        self.out.push_back(ControllerAction::Propose(command));
    }

    fn propose(&mut self, command: AssignCommand) {
        if !core::mem::replace(&mut self.proposed, true) {
            self.out.push_back(ControllerAction::Propose(command));
        }
    }

    /// The next step toward what is wished; true while there is something to wait for.
    fn step_toward_desired(&mut self) -> bool {
        let a = Arc::clone(&self.assignment);
        let (generation, epoch) = (a.generation, a.epoch);
        if self.mutant(RaftMutant::LeaveJointEarly) && !a.voters_out.is_empty() {
            self.propose(AssignCommand::LeaveJoint { generation, epoch });
            return true;
        }
        match self.desired.clone() {
            None => !a.voters_out.is_empty(),
            Some(DesiredState::Deleted) => true,
            Some(DesiredState::Leader(target)) => {
                let leader = a.leader.map(|(r, _)| r);
                if leader == Some(target) || !a.voters.contains(&target) {
                    self.desired = None;
                    // A joint config is left whatever else is wished.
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
