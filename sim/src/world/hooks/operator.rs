//! The operator: lists dead letters, shows, retries and drops some; in the end mends the receivers and waits until all is told.

use crate::state_machine::SimStateMachine;
use crate::world::{Event, Phase, World};
use wukong_check::clock::{MS, SEC};
use wukong_check::history::hooks::DeadLetterRecord;
use wukong_check::rng::Rng;
use wukong_check::scenario::fault::FaultKind;
use wukong_core::api::hooks::{HookReport, HookRequest};
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::ids::{DeadLetterId, ShardId, SlotId};
use wukong_core::store::hooks::{DeadLetter, DeadLetterCause};

/// A feed that makes no call for so long, beyond its timeout and its pause, has nothing to tell.
const FEED_IDLE_MARGIN: u64 = 10 * SEC;
/// No world owes so much that it takes longer to tell.
const DRAIN_TIMEOUT: u64 = 3_000 * SEC;

/// What the operator waits for in the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum DrainStage {
    #[default]
    NotStarted,
    /// All that poison does not hold back is told.
    NonPoisonItems,
    AllItems,
    DeadLetterRetries,
    FinalListing,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Operator {
    stage: DrainStage,
    stage_started_at: u64,
    /// Calls without an answer.
    calls_in_flight: usize,
}

impl<M: SimStateMachine> World<M> {
    /// A look while people talk.
    pub(crate) fn on_operator_action(&mut self) {
        if self.phase == Phase::Active {
            self.list_dead_letters();
            let delay =
                Rng::fork(self.scenario.seed, "operator", self.now).around(self.scenario.hooks.operator_interval.0);
            self.schedule(delay, Event::OperatorAction);
        }
    }

    fn send_hook_request(&mut self, request: HookRequest) {
        self.operator.calls_in_flight +=
            usize::from(self.call(ApiRequest::Hooks(request), false, Vec::new()).is_some());
    }

    /// Each shard of each node counts for itself.
    fn query_hook_states(&mut self) {
        for n in 0..self.nodes.len() {
            for shard in (0..self.running_shard_count(n)).map(ShardId) {
                self.call_at(n, ApiRequest::Hooks(HookRequest::State { shard }), false, Vec::new());
                self.operator.calls_in_flight += 1;
            }
        }
    }

    fn list_dead_letters(&mut self) {
        (0..self.scenario.node.slots)
            .for_each(|slot| self.send_hook_request(HookRequest::DeadLetters { slot: SlotId(slot), after: None }));
    }

    /// Takes the end one step further, if it is time; true when it is reached.
    pub(crate) fn advance_hook_drain(&mut self) -> bool {
        let Some(retry_interval_max) = self.scenario.feeds.iter().map(|f| f.timeout.0 + f.max_backoff.0).max() else {
            return true;
        };
        let Operator { stage, stage_started_at, calls_in_flight } = self.operator;
        let exchanges = &self.history.hooks.exchanges;
        let last_call_at = exchanges
            .iter()
            .rfind(|exchange| exchange.accepted || stage != DrainStage::NonPoisonItems)
            .map_or(0, |exchange| exchange.at);
        let idle_for = self.now - last_call_at.max(stage_started_at);
        self.operator.stage = match stage {
            DrainStage::NotStarted if exchanges.iter().any(|exchange| !exchange.poison.is_empty()) => {
                DrainStage::NonPoisonItems
            }
            _ if stage != DrainStage::NotStarted && self.now > stage_started_at + DRAIN_TIMEOUT => {
                self.report_violation("HOOK", format!("receivers are still called after {} s", DRAIN_TIMEOUT / SEC));
                return true;
            }
            DrainStage::NonPoisonItems if idle_for < 2 * (FEED_IDLE_MARGIN + retry_interval_max) => return false,
            DrainStage::NotStarted | DrainStage::NonPoisonItems => {
                self.history.hooks.repaired_at = Some(self.now);
                DrainStage::AllItems
            }
            DrainStage::AllItems if idle_for >= FEED_IDLE_MARGIN + retry_interval_max => {
                self.list_dead_letters();
                DrainStage::DeadLetterRetries
            }
            DrainStage::DeadLetterRetries
                if calls_in_flight == 0
                    && (idle_for >= FEED_IDLE_MARGIN || self.history.hooks.dead_letters.is_empty()) =>
            {
                self.list_dead_letters();
                self.query_hook_states();
                DrainStage::FinalListing
            }
            DrainStage::FinalListing if calls_in_flight == 0 => {
                self.history.hooks.final_listing_at = Some(self.now);
                return true;
            }
            _ => return false,
        };
        self.operator.stage_started_at = self.now;
        false
    }

    /// A call of the API is over, perhaps the operator's.
    pub(crate) fn on_operator_response(&mut self, call: usize) {
        let c = &self.history.calls[call];
        let ApiRequest::Hooks(request) = &c.request else { return };
        self.operator.calls_in_flight -= 1;
        match (request.clone(), c.response.clone()) {
            (HookRequest::Retry(id) | HookRequest::Drop(id), Some(ApiResponse::Done)) => {
                self.history.hooks.dead_letters.entry(id).and_modify(|record| record.done = true);
            }
            (request, Some(ApiResponse::Hooks(report))) => self.on_hook_report(&request, *report),
            (request, response) if self.phase == Phase::Checking => {
                self.report_violation(
                    "DEAD-LETTER",
                    format!("nothing is wrong, and {request:?} is answered {response:?}"),
                );
            }
            _ => {}
        }
    }

    fn on_hook_report(&mut self, request: &HookRequest, report: HookReport) {
        match (request, report) {
            (HookRequest::DeadLetters { slot, .. }, HookReport::DeadLetters(page)) => {
                let Some(last_id) = page.last().map(|(id, _)| *id) else { return };
                page.into_iter().for_each(|(id, dead_letter)| self.handle_dead_letter(id, dead_letter));
                self.send_hook_request(HookRequest::DeadLetters { slot: *slot, after: Some(last_id) });
            }
            (HookRequest::DeadLetter(id), HookReport::DeadLetter(dead_letter, _)) => {
                self.record_dead_letter(*id, dead_letter)
            }
            (HookRequest::State { .. }, HookReport::State { feeds, .. }) => {
                feeds.iter().for_each(|f| *self.history.hooks.lost.entry(f.feed).or_default() += f.counts.lost);
            }
            (_, report) => self.report_violation("DEAD-LETTER", format!("{request:?} is answered {report:?}")),
        }
    }

    fn record_dead_letter(&mut self, id: DeadLetterId, dead_letter: DeadLetter) {
        if let Some(record) = self.history.hooks.dead_letters.get(&id) {
            if record.dead_letter != dead_letter {
                self.report_violation(
                    "DEAD-LETTER",
                    format!("{id} was {:?}, and is {dead_letter:?}", record.dead_letter),
                );
            }
            return;
        }
        self.coverage.dead_letter_rejected += u64::from(dead_letter.cause == DeadLetterCause::Rejected);
        self.coverage.dead_letter_max_retry_age += u64::from(dead_letter.cause == DeadLetterCause::MaxRetryAge);
        // Its date tells its age as far as calendars can be trusted.
        let has_clock_jumps = self.scenario.faults.iter().any(|f| f.kind == FaultKind::ClockJump);
        let age = if has_clock_jumps { 0 } else { self.wall_ms(0).saturating_sub(dead_letter.at_ms) * MS };
        let clock_error = 2 * MS + self.now / 1_000_000 * 3 * self.scenario.run.drift.unsigned_abs();
        let created_by = self.now.saturating_sub(age.saturating_sub(clock_error));
        self.history
            .hooks
            .dead_letters
            .insert(id, DeadLetterRecord { dead_letter, created_by, retried: None, dropped: false, done: false });
    }

    fn handle_dead_letter(&mut self, id: DeadLetterId, dead_letter: DeadLetter) {
        self.record_dead_letter(id, dead_letter);
        if self.operator.stage == DrainStage::FinalListing {
            self.history.hooks.remaining_dead_letters.insert(id);
            return;
        }
        let unhandled =
            self.history.hooks.dead_letters.get_mut(&id).filter(|record| record.retried.is_none() && !record.dropped);
        let Some(record) = unhandled else { return };
        match Rng::fork(self.scenario.seed, "letter", self.history.calls.len() as u64).below(4) {
            0 => self.send_hook_request(HookRequest::DeadLetter(id)),
            1 => {
                record.dropped = true;
                self.coverage.dead_letter_dropped += 1;
                self.send_hook_request(HookRequest::Drop(id));
            }
            _ => {
                record.retried = Some(self.now);
                self.coverage.dead_letter_retried += 1;
                self.send_hook_request(HookRequest::Retry(id));
            }
        }
    }
}
