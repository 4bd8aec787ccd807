//! Checks COST: a request for the restored channel needs few loads, quorum rounds and log entries.
//!
//! The requests run one at a time after the recovery, so the counters of all shards show their cost. Background work
//! can add to a measurement, so only a request that exceeds a limit in every attempt is a violation.

use crate::state_machine::SimStateMachine;
use crate::world::{Event, World};
use wukong_check::clock::{MS, SEC};

/// The names of the costs, and their limits for one request.
const LIMITS: [(&str, u64); 3] = [("loads", 30), ("quorum rounds", 6), ("log entries", 8)];
/// Number of expired messages that justify one more load, unless the scenario has small pages.
const ROWS_PER_LOAD: u64 = 32;
/// Number of kinds of `RetentionWorkload::restored_request`.
const REQUEST_KINDS: usize = 4;
/// Maximum number of measurements of one request.
const ATTEMPTS_MAX: u32 = 6;
/// Maximum number of rows that all nodes together may write for the skipped seqs.
pub(super) const SKIPPED_ROWS_MAX: u64 = 100;

/// The progress of the measurements.
#[derive(Debug, Default)]
pub struct CostCheck {
    kind: usize,
    failed_attempts: u32,
    /// The total costs when the request in flight started. `None` if there is no such request.
    before: Option<[u64; 3]>,
}

impl<M: SimStateMachine> World<M> {
    /// Returns the costs that all running shards have counted, in the order of [`LIMITS`].
    fn total_costs(&self) -> [u64; 3] {
        let counters = self.nodes.iter().flat_map(|node| &node.process.shards).map(|shard| shard.machine.counters());
        counters.fold([0; 3], |[loads, rounds, entries], c| {
            let entries = entries + c.slot.slot_entries + c.channel.appended_entries + c.channel.tombstones_sent;
            [loads + c.store.loads, rounds + c.slot.slot_confirmations + c.channel.head_requests, entries]
        })
    }

    /// Starts or ends a measurement. After the last one, continues with the final checks.
    pub(crate) fn check_costs(&mut self) {
        let restored = self.retention.models.iter().position(|model| model.is_restored());
        let Some(channel) = restored.filter(|_| self.retention.cost.kind < REQUEST_KINDS) else {
            return self.run_check_stage(2);
        };
        let totals = self.total_costs();
        let kind = self.retention.cost.kind;
        let mut delay = 5 * MS;
        if !self.retention.jobs.is_empty() {
            return self.schedule(delay, Event::Check { stage: 9 });
        }
        if let Some(before) = self.retention.cost.before.take() {
            let mut limits = LIMITS;
            let has_small_pages = self.scenario.node.page_size.0.is_some();
            limits[0].1 += self.scenario.retention.expired / if has_small_pages { 1 } else { ROWS_PER_LOAD };
            let costs = [0, 1, 2].map(|i| totals[i].saturating_sub(before[i]));
            self.log_event(format_args!("request kind {kind} costs {costs:?}"));
            if costs.iter().zip(limits).all(|(cost, (_, limit))| *cost <= limit) {
                self.coverage.hit("request costs checked");
                self.retention.cost = CostCheck { kind: kind + 1, ..CostCheck::default() };
            } else if self.history.exempts("COST: repeated", self.retention.cost.failed_attempts + 1 < ATTEMPTS_MAX) {
                delay = SEC << self.retention.cost.failed_attempts;
                self.retention.cost.failed_attempts += 1;
            } else {
                self.report_violation(
                    "COST",
                    format!("request kind {kind} costs {costs:?}; the limits are {limits:?}"),
                );
                self.retention.cost.kind = REQUEST_KINDS;
            }
        } else {
            let request = self.retention.restored_request(channel, kind, self.now);
            self.retention.cost.before = Some(totals);
            self.start_job(super::Job { channel, request, deletion: None, started_at: self.now, retry_at: self.now });
        }
        self.schedule(delay, Event::Check { stage: 9 });
    }
}
