//! A simulated operator who manages dead letters, which are hook events that the server has stopped retrying.
//!
//! During the run, the operator lists the dead letters and fetches, retries or drops them. At the end, the operator
//! drains the feeds: it repairs the hook receivers and waits until all hook events are delivered.
//!
//! A *feed* is the sequence of events of one type for one hook receiver. An *item* is one event in a hook call. The
//! simulator marks some items as *poison*: until a hook receiver is repaired, it fails every call that contains such an
//! item.

use crate::state_machine::SimStateMachine;
use crate::world::{Event, Phase, World};
use wukong_check::clock::{MS, SEC};
use wukong_check::history::hooks::DeadLetterRecord;
use wukong_check::rng::Rng;
use wukong_core::api::hooks::{DropDeadLetter, ListDeadLetters, ReadDeadLetter, ReadHookState, RetryDeadLetter};
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::ids::{DeadLetterId, ShardId, SlotId};
use wukong_core::store::hooks::{DeadLetter, DeadLetterCause};

/// The feeds count as drained when no hook call was made for a certain time. That time is the longest retry interval
/// (call timeout plus maximum backoff) plus this margin, in nanoseconds.
const FEED_IDLE_MARGIN: u64 = 10 * SEC;
/// Time limit for one drain stage, in nanoseconds. No scenario has a backlog that takes longer to deliver.
const DRAIN_TIMEOUT: u64 = 3_000 * SEC;

/// The stages of draining the hook feeds at the end of a run, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum DrainStage {
    #[default]
    NotStarted,
    /// Waiting for the delivery of all items that are not blocked by poison items.
    NonPoisonItems,
    /// The receivers are repaired. Waiting for the delivery of all remaining items.
    AllItems,
    /// Dead letters are being retried or dropped. Waiting until the feeds are idle again.
    DeadLetterRetries,
    /// Waiting for the final list of dead letters and for the feed counters.
    FinalListing,
}

/// The state of the simulated operator.
#[derive(Clone, Debug, Default)]
pub(crate) struct Operator {
    stage: DrainStage,
    stage_started_at: u64,
    /// Number of the operator's API calls that have no response yet.
    calls_in_flight: usize,
}

impl<M: SimStateMachine> World<M> {
    /// Lists the dead letters and schedules the next listing. Does nothing after the active phase.
    pub(crate) fn on_operator_action(&mut self) {
        if self.phase == Phase::Active {
            if self.next_action("operator", true).is_some() {
                self.list_dead_letters();
            }
            let delay = self.schedule_rng("operator").around(self.scenario.hooks.operator_interval.0);
            self.schedule(delay, Event::OperatorAction);
        }
    }

    fn send_hook_request(&mut self, request: impl Into<ApiRequest>) {
        self.operator.calls_in_flight += usize::from(self.call(request.into(), false, Vec::new()).is_some());
    }

    /// Requests the hook state from every shard of every node, because each shard has its own counters.
    fn query_hook_states(&mut self) {
        for n in 0..self.nodes.len() {
            for shard in (0..self.running_shard_count(n)).map(ShardId) {
                self.call_at(n, ApiRequest::ReadHookState(ReadHookState { shard }), false, Vec::new());
                self.operator.calls_in_flight += 1;
            }
        }
    }

    fn list_dead_letters(&mut self) {
        (0..self.scenario.node.slots)
            .for_each(|slot| self.send_hook_request(ListDeadLetters { slot: SlotId(slot), after: None }));
    }

    /// Moves to the next drain stage if the current one is complete. Returns `true` when draining has finished or timed
    /// out.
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
                let message = format!("receivers are still being called after draining for {} s", DRAIN_TIMEOUT / SEC);
                self.report_violation("HOOK", message);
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
                self.history.hooks.final_wall_max_ms = self.wall_clock_max_so_far();
                return true;
            }
            _ => return false,
        };
        self.operator.stage_started_at = self.now;
        false
    }

    /// Handles a finished API call. Ignores calls that the operator did not make.
    pub(crate) fn on_operator_response(&mut self, call: usize) {
        let c = &self.history.calls[call];
        let request = &c.request;
        if !matches!(
            request,
            ApiRequest::ReadHookState(_)
                | ApiRequest::ListDeadLetters(_)
                | ApiRequest::ReadDeadLetter(_)
                | ApiRequest::RetryDeadLetter(_)
                | ApiRequest::DropDeadLetter(_)
        ) {
            return;
        }
        self.operator.calls_in_flight -= 1;
        match (request.clone(), c.response.clone()) {
            (
                ApiRequest::RetryDeadLetter(RetryDeadLetter { id }) | ApiRequest::DropDeadLetter(DropDeadLetter { id }),
                Some(ApiResponse::Done),
            ) => {
                self.history.hooks.dead_letters.entry(id).and_modify(|record| record.done = true);
            }
            (ApiRequest::ListDeadLetters(list), Some(ApiResponse::DeadLetters(page))) => {
                let Some(last_id) = page.last().map(|(id, _)| *id) else { return };
                page.into_iter().for_each(|(id, dead_letter)| self.handle_dead_letter(id, dead_letter));
                self.send_hook_request(ListDeadLetters { after: Some(last_id), ..list });
            }
            (ApiRequest::ReadDeadLetter(read), Some(ApiResponse::DeadLetter(items))) => {
                self.record_dead_letter(read.id, items.dead_letter);
            }
            (ApiRequest::ReadHookState(_), Some(ApiResponse::HookState(state))) => {
                state.feeds.iter().for_each(|f| *self.history.hooks.lost.entry(f.feed).or_default() += f.counts.lost);
            }
            (request, Some(response)) if !matches!(response, ApiResponse::Refused(_)) => {
                self.report_violation("DEAD-LETTER", format!("unexpected response to {request:?}: {response:?}"));
            }
            (request, response) if self.phase == Phase::Checking => {
                let message = format!("{request:?} returned {response:?}, although no fault is active");
                self.report_violation("DEAD-LETTER", message);
            }
            // Before the checking phase, faults can make the call fail.
            _ => {}
        }
    }

    /// Adds a dead letter to the history. If it is already known, checks that it has not changed.
    fn record_dead_letter(&mut self, id: DeadLetterId, dead_letter: DeadLetter) {
        if let Some(record) = self.history.hooks.dead_letters.get(&id) {
            if record.dead_letter != dead_letter {
                let message = format!("dead letter {id} changed from {:?} to {dead_letter:?}", record.dead_letter);
                self.report_violation("DEAD-LETTER", message);
            }
            return;
        }
        self.coverage.dead_letter_rejected += u64::from(dead_letter.cause == DeadLetterCause::Rejected);
        self.coverage.dead_letter_max_retry_age += u64::from(dead_letter.cause == DeadLetterCause::MaxRetryAge);
        // Compute the latest simulated time at which the dead letter can have been created. Its age follows from its
        // wall clock timestamp. Reduce that age by the largest error that clock drift can cause. After a clock
        // jump, the timestamp is unusable, so assume age 0.
        let has_clock_jumps = self.history.has_clock_jump(self.now);
        let age = if has_clock_jumps { 0 } else { self.wall_ms(0).saturating_sub(dead_letter.at_ms) * MS };
        let clock_error = 2 * MS + self.now / 1_000_000 * 3 * self.scenario.run.drift.unsigned_abs();
        let created_by = self.now.saturating_sub(age.saturating_sub(clock_error));
        self.history
            .hooks
            .dead_letters
            .insert(id, DeadLetterRecord { dead_letter, created_by, retried: None, dropped: false, done: false });
    }

    /// Records a listed dead letter. Unless it was already retried or dropped, randomly fetches, drops or retries it.
    /// During `DrainStage::FinalListing`, only records that the dead letter remains.
    fn handle_dead_letter(&mut self, id: DeadLetterId, dead_letter: DeadLetter) {
        self.record_dead_letter(id, dead_letter);
        if self.operator.stage == DrainStage::FinalListing {
            self.history.hooks.remaining_dead_letters.insert(id);
            return;
        }
        let unhandled =
            self.history.hooks.dead_letters.get_mut(&id).filter(|record| record.retried.is_none() && !record.dropped);
        let Some(record) = unhandled else { return };
        // An operator gets the ID as text.
        let id = id.to_string().parse().expect("the ID of a listed dead letter must be accepted");
        match Rng::fork(self.scenario.seed, "letter", self.history.calls.len() as u64).below(4) {
            0 => self.send_hook_request(ReadDeadLetter { id }),
            1 => {
                record.dropped = true;
                self.coverage.dead_letter_dropped += 1;
                self.send_hook_request(DropDeadLetter { id });
            }
            _ => {
                record.retried = Some(self.now);
                self.coverage.dead_letter_retried += 1;
                self.send_hook_request(RetryDeadLetter { id });
            }
        }
    }
}
