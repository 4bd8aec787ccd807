//! The end of a run: faults are over, and everything must come together again.

use super::cluster::Cluster;
use super::recorder::FactKind;
use super::{GroupNo, MS, SLOT};
use wukong_core::raft::group::Role;

/// 20 times the shortest election time.
const RECOVERY_TIMEOUT_MS: u64 = 20_000;

impl Cluster {
    /// Liveness: within a bounded time each group serves, and all of its replicas are equal.
    pub fn run_recovery(&mut self) {
        self.recovering = true;
        let acked_before: Vec<u64> = (0..=self.plan.channels).map(|g| self.ack_count(g)).collect();
        let deadline = self.now + RECOVERY_TIMEOUT_MS * MS;
        let (mut reason, mut group) = (String::new(), None);
        let mut healthy_checks = 0;
        while self.now < deadline && self.violations.is_empty() {
            self.run_to(self.now + 500 * MS);
            match self.find_liveness_problem(&acked_before) {
                None => {
                    healthy_checks += 1;
                    if healthy_checks == 2 {
                        break;
                    }
                }
                Some((g, problem)) => (group, reason, healthy_checks) = (g, problem, 0),
            }
        }
        if !self.violations.is_empty() {
            return;
        }
        if healthy_checks < 2 {
            let message = format!("{} s after the faults: {reason}", RECOVERY_TIMEOUT_MS / 1_000);
            return self.report_violation_with_facts("liveness", message, &self.replica_facts(group));
        }
        // Clients stop; what they left must settle on all replicas.
        self.client_pauses += 1;
        let deadline = self.now + RECOVERY_TIMEOUT_MS * MS;
        let mut divergence = Some(String::new());
        while self.now < deadline && self.violations.is_empty() && divergence.is_some() {
            self.run_to(self.now + 500 * MS);
            divergence = self.find_divergence();
        }
        if let Some(reason) = divergence
            && self.violations.is_empty()
        {
            self.report_violation_with_facts("convergence", reason, &self.replica_facts(None));
        }
        self.check_all();
    }

    /// The replicas of a group, or of all.
    fn replica_facts(&self, group: Option<GroupNo>) -> Vec<FactKind> {
        let groups = group.map_or(0..=self.plan.channels, |g| g..=g);
        groups.flat_map(|g| (0..self.nodes.len()).map(move |n| FactKind::LastChange(n, g))).collect()
    }

    fn ack_count(&self, g: GroupNo) -> u64 {
        self.ghost.groups.iter().filter(|(id, _)| id.0 == g).map(|(_, x)| x.acks.len() as u64).sum()
    }

    /// What does not work yet, if anything.
    fn find_liveness_problem(&self, acked_before: &[u64]) -> Option<(Option<GroupNo>, String)> {
        if let Some(n) = self.nodes.iter().find(|n| !n.alive) {
            return Some((None, format!("n{} is down", n.index)));
        }
        let corrupt_member = |g: GroupNo| {
            self.nodes.iter().find(|n| {
                n.groups[g].as_ref().is_some_and(|l| l.raft.role() == Role::Corrupt && self.is_member(n.index, g))
            })
        };
        for (g, acked_before) in acked_before.iter().enumerate() {
            if self.ack_count(g) < acked_before + 3 {
                let slot_leader = self.nodes.iter().find(|n| n.controllers_active);
                let controller = slot_leader
                    .and_then(|n| n.controllers.get(&g))
                    .map(|c| (c.debug_state(), c.deadline(), &c.assignment));
                let stored = self.ack_count(g) - acked_before;
                return Some((Some(g), format!("g{g} stored only {stored} in the quiet phase: {controller:?}")));
            }
            if let Some(n) = corrupt_member(g) {
                return Some((Some(g), format!("n{} g{g} is still damaged", n.index)));
            }
        }
        if !self.has_target_voters() {
            let slot_leader = self.nodes.iter().find(|n| n.controllers_active);
            let table = slot_leader.map(|n| {
                n.slot.assignments.values().map(|a| (&a.voters, &a.voters_out, &a.learners)).collect::<Vec<_>>()
            });
            let desired_states =
                slot_leader.map(|n| n.controllers.values().map(|c| c.debug_state()).collect::<Vec<_>>());
            let members = slot_leader.and_then(|n| n.groups[SLOT].as_ref()).map(|l| l.raft.membership());
            let message = format!(
                "the voters are not {:?}; {desired_states:?}; but {members:?} and {table:?}",
                self.target_voters
            );
            return Some((Some(SLOT), message));
        }
        None
    }

    fn is_member(&self, n: usize, g: GroupNo) -> bool {
        let me = self.nodes[n].me();
        if g == SLOT {
            let leader = self.nodes.iter().find(|x| x.controllers_active);
            return leader.and_then(|l| l.groups[SLOT].as_ref()).is_some_and(|l| l.raft.membership().is_member(me));
        }
        self.nodes
            .iter()
            .find(|x| x.controllers_active)
            .and_then(|x| x.slot.assignments.get(&g))
            .is_some_and(|a| a.voters.contains(&me))
    }

    /// Where replicas differ, if they do.
    fn find_divergence(&self) -> Option<String> {
        for g in 0..=self.plan.channels {
            let mut first_end = None;
            for n in (0..self.plan.nodes).filter(|n| self.is_member(*n, g)) {
                let Some(live) = self.nodes[n].groups[g].as_ref() else {
                    return Some(format!("n{n} has no replica of g{g}"));
                };
                let state = (live.raft.log().end(), live.raft.hw(), live.raft.durable(), live.raft.pending_requests());
                let (end, hw, durable, pending) = state;
                if hw != end.index || durable != end || pending > 0 {
                    return Some(format!(
                        "n{n} g{g}: end {end:?} hw {hw} durable {durable:?}, {pending} requests open"
                    ));
                }
                if live.raft.is_transferring() {
                    return Some(format!("n{n} g{g} still refuses proposals"));
                }
                if *first_end.get_or_insert(end) != end {
                    return Some(format!("n{n} g{g} ends at {end:?}, another at {first_end:?}"));
                }
            }
            if first_end.is_none() {
                return Some(format!("g{g} has no members"));
            }
        }
        None
    }
}
