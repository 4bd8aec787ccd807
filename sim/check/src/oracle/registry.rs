//! The list of all oracles, with the minimum number of cases that each must check in a sweep.
//!
//! A *safety* oracle checks that something never happens. If a fault makes the outcome of an operation unknown, the
//! oracle accepts each possible outcome and still checks the case.
//!
//! A *liveness* oracle checks that something happens, usually within a time limit. It counts a case as *exempted* if a
//! fault or a slow client removes the requirement or extends the time limit. An extended limit is still enforced. The
//! model is listed as one too, because it exempts the cases with too many possible states.

use super::*;

/// A function that checks a run. It returns the number of cases, or the first violation that it found.
type CheckFn<Count> = fn(&History, &Logs) -> Result<Count, Violation>;

/// The function of an oracle. The function of a safety oracle cannot report exempted cases.
#[derive(Clone, Copy, Debug)]
enum Check {
    Safety(CheckFn<u64>),
    Liveness(CheckFn<Cases>),
}

/// An oracle, with the floors that a full sweep must reach.
#[derive(Clone, Copy, Debug)]
pub struct Oracle {
    /// The name in reports and in docs/internals/guarantees.md. Usually the name of the oracle's source file.
    pub name: &'static str,
    /// Minimum number of checked cases.
    pub checked_min: u64,
    /// Minimum value of [`Cases::percent_checked`] with three or more nodes.
    percent_min: u64,
    /// Number of nodes that a run needs for the oracle to apply.
    pub nodes_min: usize,
    check: Check,
}

const fn safety(name: &'static str, check: CheckFn<u64>, checked_min: u64) -> Oracle {
    Oracle { name, checked_min, percent_min: 100, nodes_min: 1, check: Check::Safety(check) }
}

const fn liveness(name: &'static str, check: CheckFn<Cases>, checked_min: u64, percent_min: u64) -> Oracle {
    Oracle { name, checked_min, percent_min, nodes_min: 1, check: Check::Liveness(check) }
}

impl Oracle {
    /// Restricts the oracle to runs with at least `nodes_min` nodes.
    const fn with_nodes(self, nodes_min: usize) -> Self {
        Self { nodes_min, ..self }
    }

    /// Returns whether this is a safety oracle.
    #[must_use]
    pub const fn is_safety(&self) -> bool {
        matches!(self.check, Check::Safety(_))
    }

    /// Returns the minimum value of [`Cases::percent_checked`] for a sweep with `nodes` nodes. With fewer than three
    /// nodes, almost every fault touches every operation, so a liveness oracle needs only half of its share.
    #[must_use]
    pub const fn percent_min(&self, nodes: u8) -> u64 {
        if nodes < 3 && !self.is_safety() { self.percent_min / 2 } else { self.percent_min }
    }

    /// Returns whether `cases`, the total of a sweep with `nodes` nodes, reach both floors.
    #[must_use]
    pub fn meets_floors(&self, cases: Cases, nodes: u8) -> bool {
        cases.checked >= self.checked_min && cases.percent_checked() >= self.percent_min(nodes)
    }

    pub(super) fn check(&self, h: &History, logs: &Logs) -> Result<Cases, Violation> {
        match self.check {
            Check::Safety(check) => check(h, logs).map(Cases::from),
            Check::Liveness(check) => check(h, logs),
        }
    }
}

/// All oracles.
///
/// The floor on checked cases is about a twentieth of what 200 seeds reach, because a few runs produce most of the
/// cases. It is 1 for an oracle that only rare runs exercise.
pub const ALL: &[Oracle] = &[
    safety("durability", durability::check, 30_000),
    safety("log_integrity", log_integrity::check, 10_000),
    safety("deduplication", deduplication::check, 10_000),
    safety("idempotent_acks", idempotent_acks::check, 10_000),
    safety("unique_ids", unique_ids::check, 40_000),
    safety("send_refusals", send_refusals::check, 10_000),
    safety("rejections", rejections::check, 500),
    safety("rejected_sends", rejected_sends::check, 1),
    safety("byte_budget", byte_budget::check, 20),
    safety("no_echo", no_echo::check, 25_000),
    safety("recv_order", recv_order::check, 25_000),
    safety("frame_contents", frame_contents::check, 30_000),
    safety("recv_retry", recv_retry::check, 25_000),
    safety("restart_redelivery", restart_redelivery::check, 1),
    safety("noisy_neighbor", noisy_neighbor::check, 10_000),
    safety("login", login::check, 400),
    safety("low_disk_space", low_disk_space::check, 1),
    safety("error_causes", error_causes::check, 10),
    safety("recipients", recipients::check, 25_000),
    safety("no_persist", no_persist::check, 200),
    safety("command_isolation", command_isolation::check, 10_000),
    safety("kick_causes", kick::check_causes, 20),
    safety("session_revocation", sessions::check_revocation, 1),
    safety("full_sync", full_sync::check, 10_000),
    safety("command_sync", command_sync::check, 100),
    safety("send_order", send_order::check, 10_000),
    safety("list_reads", list_reads::check, 1_000),
    safety("stream_events", stream_events::check, 20),
    safety("stored_messages", hooks::stored_messages::check, 500),
    safety("stream_ends", hooks::stream_ends::check, 1),
    safety("dead_letters", hooks::dead_letters::check, 1),
    safety("interceptors", hooks::interceptors::check, 300),
    safety("forwarding", forwarding::check, 2_000),
    liveness("model", crate::model::check, 20_000, 90),
    liveness("send_progress", send_progress::check, 5_000, 50),
    liveness("send_retries", send_retries::check, 100, 3).with_nodes(2),
    liveness("sendacks", sendacks::check, 5_000, 10),
    liveness("pings", pings::check, 100, 20),
    liveness("delivery", delivery::check, 10_000, 80),
    liveness("delivery_latency", delivery_latency::check, 2_000, 2),
    liveness("recv_retry_progress", recv_retry::check_progress, 1, 1),
    liveness("slow_readers", slow_readers::check, 1, 1),
    liveness("write_failure", write_failure::check, 1, 30),
    liveness("graceful_shutdown", graceful_shutdown::check, 5, 30),
    liveness("call_deadlines", call_deadlines::check, 1_000, 15),
    liveness("availability", availability::check, 3_000, 10),
    liveness("rolling_restart", availability::check_rolling_restart, 20, 30).with_nodes(3),
    liveness("kick", kick::check, 20, 5),
    liveness("session_expiry", sessions::check_expiry, 1, 1),
    liveness("kick_disconnect", kick_disconnect::check, 1, 1),
    liveness("idle_timeout", idle_timeout::check, 1, 1),
    liveness("online_query", online_query::check, 5, 30),
    liveness("hook_latency", hooks::stored_messages::check_latency, 1, 0),
    liveness("offline_recipients", hooks::offline_recipients::check, 1_000, 50),
    liveness("online_status", hooks::online_status::check, 50, 10),
    liveness("sendack_latency", hooks::sendack_latency::check, 1, 1),
    liveness("minority", majority::check_minority_closes_conns, 1, 30).with_nodes(2),
    liveness("majority", majority::check_majority_elects_leaders, 20, 5).with_nodes(2),
    liveness("failover", failover::check, 50, 10).with_nodes(2),
    liveness("fault_isolation", fault_isolation::check, 1, 1).with_nodes(3),
    liveness("zone_loss", zone_loss::check, 20, 3).with_nodes(3),
];

#[cfg(test)]
mod tests;
