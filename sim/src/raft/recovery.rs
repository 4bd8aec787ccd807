//! The recovery phase at the end of a run. After the faults have ended, all groups must make progress again and their
//! replicas must converge.

use super::cluster::Cluster;
use super::{GroupNo, MS, SLOT};
use wukong_core::raft::group::Input;
use wukong_core::time::Instant;

/// Time limit for each of the two steps of the recovery phase. The limit is 20 times the minimum election timeout.
const RECOVERY_TIMEOUT_MS: u64 = 20_000;
/// Time limit for the first step while the target voters keep catching up. An empty replica fetches all entries of the
/// run in small pages, first for the slot and then for the channels, which can take longer than the faults lasted.
const CATCH_UP_TIMEOUT_MS: u64 = 3 * RECOVERY_TIMEOUT_MS;
/// Number of pages by which the lag must fall between two checks to count as catching up.
const CATCH_UP_PAGES_MIN: usize = 4;
/// Size of a client's entry in a page.
const ENTRY_BYTES: usize = 40;
/// Time that the cluster has to become healthy after the voters have last been catching up.
const CATCH_UP_MARGIN_MS: u64 = 5_000;

impl Cluster {
    /// Runs the recovery phase and checks liveness.
    ///
    /// First, the cluster must become healthy within `RECOVERY_TIMEOUT_MS`: all nodes are running, no member is
    /// corrupt, and every group commits new proposals, and the slot has the voters that the operator requested. Then
    /// the clients stop, and the replicas of each group must converge within another `RECOVERY_TIMEOUT_MS`. The first
    /// limit is extended up to `CATCH_UP_TIMEOUT_MS` while the voters are catching up.
    pub fn run_recovery(&mut self) {
        self.recovering = true;
        let acked_before: Vec<u64> = (0..=self.plan.channels).map(|g| self.ack_count(g)).collect();
        let started_at = self.now;
        let mut lag = self.target_voter_lag();
        let mut deadline = started_at + RECOVERY_TIMEOUT_MS * MS;
        let mut reason = String::new();
        // The cluster must be healthy in two consecutive checks, 500 ms apart.
        let mut healthy_checks = 0;
        while self.now < deadline && self.violations.is_empty() {
            self.run_to(self.now + 500 * MS);
            if self.now > started_at + RECOVERY_TIMEOUT_MS * MS {
                self.coverage.hit("recovery extended for a catch-up");
            }
            let previous_lag = std::mem::replace(&mut lag, self.target_voter_lag());
            if lag + (CATCH_UP_PAGES_MIN * self.plan.fetch_bytes / ENTRY_BYTES) as u64 <= previous_lag {
                deadline = (self.now + CATCH_UP_MARGIN_MS * MS).clamp(deadline, started_at + CATCH_UP_TIMEOUT_MS * MS);
            }
            match self.find_liveness_problem(&acked_before) {
                None => {
                    healthy_checks += 1;
                    if healthy_checks == 2 {
                        break;
                    }
                }
                Some(problem) => {
                    reason = problem;
                    healthy_checks = 0;
                }
            }
        }
        if !self.violations.is_empty() {
            return;
        }
        if healthy_checks < 2 {
            let message =
                format!("not recovered {} s after the faults ended: {reason}", (self.now - started_at) / MS / 1_000);
            return self.report_violation("liveness", message);
        }
        // Stop the clients, so that all replicas can reach the same log end.
        self.client_pauses += 1;
        self.wake_channels_for_silent_voters();
        let deadline = self.now + RECOVERY_TIMEOUT_MS * MS;
        let mut divergence = Some(String::new());
        while self.now < deadline && self.violations.is_empty() && divergence.is_some() {
            // The slot's last leader may not have used a channel yet. The server activates such dirty channels.
            if let Some(n) = self.slot_leader() {
                (1..=self.plan.channels).for_each(|g| _ = self.lead_channel(n, g));
                self.drain_local_inputs();
            }
            self.run_to(self.now + 500 * MS);
            divergence = self.find_divergence();
        }
        if let Some(reason) = divergence
            && self.violations.is_empty()
        {
            self.report_violation("convergence", reason);
        }
        self.check_all();
    }

    /// Makes the channels' leader contact each target voter that has never responded or has no replica in memory. Such
    /// a voter may have ignored the leader while its slot was behind. In the server, the bulk sync finds those voters.
    fn wake_channels_for_silent_voters(&mut self) {
        let Some(leader) = self.slot_leader() else { return };
        for g in 1..=self.plan.channels {
            for n in self.target_voters.clone() {
                let voter = self.nodes[n].me();
                let last_seen = self.nodes[leader].groups[g].as_ref().and_then(|live| live.raft.peer_last_seen(voter));
                if n != leader && (last_seen.is_none() || !self.has_replica(n, g)) {
                    self.queue_input(leader, g, Input::WakeForRepair(voter));
                }
            }
        }
    }

    /// Returns the total number of entries that the target voters lack, compared with the longest log of each group.
    fn target_voter_lag(&self) -> u64 {
        let lag_in = |g: GroupNo| -> u64 {
            let end = |n: usize| self.nodes[n].durable[g].as_ref().map_or(0, |d| d.items.log.end().index);
            let longest = (0..self.nodes.len()).map(end).max().unwrap_or(0);
            self.target_voters.iter().map(|n| longest - end(*n)).sum()
        };
        (0..=self.plan.channels).map(lag_in).sum()
    }

    fn ack_count(&self, g: GroupNo) -> u64 {
        self.ghost.groups.iter().filter(|(id, _)| id.0 == g).map(|(_, x)| x.acks.len() as u64).sum()
    }

    /// Returns the first reason why the cluster is not healthy yet, or `None` if it is healthy.
    ///
    /// `acked_before` holds the number of acknowledged proposals of each group at the start of the recovery phase. A
    /// healthy group has acknowledged at least three more.
    fn find_liveness_problem(&self, acked_before: &[u64]) -> Option<String> {
        if let Some(n) = self.nodes.iter().find(|n| !n.alive) {
            return Some(format!("n{} is down", n.index));
        }
        for (g, acked_before) in acked_before.iter().enumerate() {
            let newly_acked = self.ack_count(g) - acked_before;
            if newly_acked < 3 {
                let replicas = self.nodes.iter().map(|n| n.groups[g].as_ref().map(|l| l.raft.role()));
                let roles: Vec<_> = replicas.collect();
                return Some(format!("g{g} acked only {newly_acked} proposals; roles: {roles:?}"));
            }
        }
        if !self.has_target_voters() {
            return Some(format!("voters are not {:?} yet: {:?}", self.target_voters, self.committed_config()));
        }
        // A voter ignores the channels' leader until its replica of the slot has reached the leader's epoch.
        let channel_epoch = |n: usize| self.nodes[n].slot_replica().and_then(|slot| slot.channel_epoch());
        let leader_epoch = self.slot_leader().and_then(channel_epoch);
        if let Some(n) = self.target_voters.iter().find(|n| channel_epoch(**n) != leader_epoch) {
            return Some(format!("the slot's replica on n{n} has not reached {leader_epoch:?}"));
        }
        let corrupt = self.target_voters.iter().find(|n| !self.is_intact(self.nodes[**n].me()));
        corrupt.map(|n| format!("n{n} is still corrupt"))
    }

    /// Returns a description of the first replica that has not converged, or `None` if all have. A replica has
    /// converged if its whole log is committed and durable, its log ends at the same position as the other logs of the
    /// group, and it has no pending request. The replica of a channel must also have stopped its timers.
    fn find_divergence(&self) -> Option<String> {
        for g in 0..=self.plan.channels {
            let mut first_end = None;
            for n in self.target_voters.iter().copied() {
                let Some(live) = self.nodes[n].groups[g].as_ref() else {
                    return Some(format!("n{n} has no replica of g{g}"));
                };
                let state = (live.raft.log().end(), live.raft.hw(), live.raft.durable(), live.raft.pending_requests());
                let (end, hw, durable, pending) = state;
                if hw != end.index || durable != end || pending > 0 {
                    return Some(format!(
                        "n{n} g{g} not converged: end {end:?}, hw {hw}, durable {durable:?}, {pending} pending requests"
                    ));
                }
                if g != SLOT && live.raft.deadline() != Instant::NEVER {
                    return Some(format!("n{n} g{g} ({:?}) still runs a timer", live.raft.role()));
                }
                if *first_end.get_or_insert(end) != end {
                    return Some(format!(
                        "log of n{n} g{g} ends at {end:?}, but another replica's log ends at {first_end:?}"
                    ));
                }
            }
        }
        let load_ids: Vec<u64> = self.nodes.iter().flat_map(|n| n.groups.iter().flatten()).map(|l| l.load_id).collect();
        let pending = self.ghost.operations.iter().position(|op| op.pending && load_ids.contains(&op.load_id));
        pending.map(|op| format!("operation {op} has no result"))
    }
}
