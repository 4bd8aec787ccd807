//! Replays the calls of a run against the rules, in the order in which they ended.

use super::execution::{Context, Trace};
use super::rules::{self, Failure};
use super::state::Log;
use super::versions::{Change, ChangeId, RowId, VERSIONS_MAX, Value};
use super::{Oracle, Window};
use crate::clock::SEC;
use crate::history::Violation;
use crate::history::requests::{CallOutcome, RequestCall, UNKNOWN_OUTCOME_TIMEOUT};
use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use wukong_api::api::{ApiRequest, ApiResponse, ListChange};
use wukong_api::error::Refusal;

/// The time without faults within which a change reaches other slots (INV-34).
const DEFERRED_CHANGE_TIMEOUT: u64 = 5 * SEC;
/// The time without faults within which the conversations of a replaced member list end.
const REPLACEMENT_SWEEP_TIME: u64 = SEC;

impl Oracle<'_> {
    /// Returns the times by which `call` has made its changes in its own slot, and those in other slots.
    pub(super) fn deadlines(&self, call: &RequestCall, is_unknown: bool) -> (u64, u64) {
        let faults = &self.faults;
        let ended = if is_unknown { faults.deadline(call.ended, UNKNOWN_OUTCOME_TIMEOUT) } else { call.ended };
        let may_defer = faults.may_affect(call.started, ended) || ended - call.started >= SEC;
        let is_replacement =
            matches!(&call.request, ApiRequest::ChangeList(r) if matches!(r.change, ListChange::Set(_)));
        let background_time = if is_replacement { REPLACEMENT_SWEEP_TIME } else { 0 };
        (ended, faults.deadline(ended, if may_defer { DEFERRED_CHANGE_TIMEOUT } else { background_time }))
    }
}

/// A call, or one item of a call whose rule uses `Model::for_each`.
struct Operation<'a> {
    index: usize,
    call: &'a RequestCall,
    part: usize,
    /// Whether this is the server's own retry of the call, which can store a deleted message again.
    is_retry: bool,
    outcome: CallOutcome,
    /// The period in which the call reads and changes rows.
    window: Window,
    /// The time by which the changes in other slots are complete.
    deferred_until: u64,
    has_ended: bool,
    /// The length of `Rows::added` at the last evaluation, or `None` before the first one.
    evaluated_at: Option<usize>,
    /// The rows that any execution has read.
    read: BTreeSet<RowId>,
    /// The executions that match the response.
    matches: Vec<Trace>,
    /// The responses that the other executions expect, as text.
    mismatches: BTreeSet<String>,
    /// The rows that any matching execution has changed, each with whether that change is deferred.
    changed: BTreeSet<(bool, RowId)>,
}

impl<'a> Operation<'a> {
    fn new(oracle: &Oracle<'a>, index: usize, part: usize, is_retry: bool) -> Self {
        let call = &oracle.h.requests.calls[index];
        let outcome = if is_retry { CallOutcome::Unknown } else { rules::effective_outcome(oracle.h, call) };
        let (ended, deferred_until) = oracle.deadlines(call, outcome == CallOutcome::Unknown);
        Self {
            index,
            call,
            part,
            is_retry,
            outcome,
            window: (call.started, ended),
            deferred_until,
            has_ended: false,
            evaluated_at: None,
            read: BTreeSet::new(),
            matches: Vec::new(),
            mismatches: BTreeSet::new(),
            changed: BTreeSet::new(),
        }
    }

    /// Returns whether the call's message was deleted during the call, while a fault could cause a retry.
    fn may_store_twice(&self, oracle: &Oracle<'_>) -> bool {
        let (from, to) = self.window;
        let payload = match &self.call.request {
            ApiRequest::Send(send) => &send.payload,
            ApiRequest::SendBatch(batch) => &batch.payload,
            _ => return false,
        };
        let deleted_at = |key, seq| oracle.h.requests.deleted.get(key)?.get(&seq);
        let mut copies = oracle.messages.values().filter(|(_, stored)| stored.record.payload == payload);
        oracle.faults.may_affect(from, to)
            && copies
                .any(|(key, stored)| deleted_at(*key, stored.record.seq).is_some_and(|at| (from..=to).contains(at)))
    }

    /// Returns the time of the next step: the end of the call, and then that of its deferred changes.
    const fn deadline(&self) -> u64 {
        if self.has_ended { self.deferred_until } else { self.window.1 }
    }

    /// Returns whether a row of the operation has a new version since the last call of this function.
    fn take_is_stale(&mut self, added: &[RowId]) -> bool {
        let is_changed = |row: &RowId| self.changed.iter().any(|(_, changed)| changed == row);
        let known = self.evaluated_at.replace(added.len());
        known.is_none_or(|known| added[known..].iter().any(|row| is_changed(row) || self.read.contains(row)))
    }

    fn change_id(&self, number: usize, is_deferred: bool) -> ChangeId {
        ChangeId { operation: number, is_deferred, is_optional: self.outcome == CallOutcome::Unknown }
    }

    /// Runs the rule, and returns the number of the call's parts.
    fn evaluate(&mut self, oracle: &Oracle<'_>, number: usize) -> usize {
        let context = Context { window: self.window, call: Some(self.call), operation: Some(number), part: self.part };
        let response = self.call.response.as_ref().filter(|_| self.outcome == CallOutcome::Succeeded);
        let executions = rules::execute(oracle, context, &self.call.request, response);
        self.read = oracle.rows.read.take();
        let parts = executions.iter().map(|(_, trace)| trace.parts).max().unwrap_or(0);
        self.matches.clear();
        self.mismatches.clear();
        for (result, mut trace) in executions {
            let mismatch = match (result, &self.outcome) {
                (Ok(()), CallOutcome::Succeeded | CallOutcome::Unknown) => None,
                (Err(Failure::Rejected(expected)), CallOutcome::Rejected(actual)) if is_same(&expected, actual) => {
                    trace.changes.clear();
                    None
                }
                (Err(Failure::Rejected(expected)), _) => Some(format!("the refusal {expected:?}")),
                (Err(Failure::Mismatch(expected)), _) => Some(expected),
                (Ok(()), _) => Some("a success".to_owned()),
            };
            match mismatch {
                Some(text) => _ = self.mismatches.insert(text),
                None => self.matches.push(trace),
            }
        }
        parts
    }

    /// Returns the rows that all matching executions have read, each with its values in these executions.
    fn common_reads(&self) -> BTreeMap<&RowId, Vec<Rc<dyn Value>>> {
        let mut reads: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (row, value) in self.matches.iter().flat_map(|trace| &trace.reads) {
            reads.entry(row).or_default().push(value.clone());
        }
        reads.retain(|row, _| self.matches.iter().all(|trace| trace.reads.iter().any(|(read, _)| read == *row)));
        reads
    }

    fn violation(&self, expected: &str) -> Violation {
        let RequestCall { request, response, started, ended, .. } = self.call;
        let message = format!(
            "call {} from {:.6} s: the model expects {expected}\n  request: {}\n  response: {}",
            RequestCall::id(self.index),
            *started as f64 / 1e9,
            abbreviate(&format!("{request:?}")),
            abbreviate(&response.as_ref().map_or("none".to_owned(), |response| format!("{response:?}"))),
        );
        Violation::new("MODEL", *ended, message)
    }
}

/// Compares two refusals, except for the texts of validation errors, which the model does not have.
fn is_same(expected: &Refusal, actual: &Refusal) -> bool {
    expected == actual || matches!((expected, actual), (Refusal::Invalid(_), Refusal::Invalid(_)))
}

pub(super) fn abbreviate(text: &str) -> String {
    match text.char_indices().nth(1_200) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The operations that have started and not ended, by number.
#[derive(Default)]
struct Pending<'a> {
    operations: BTreeMap<usize, Operation<'a>>,
    next_number: usize,
}

impl<'a> Pending<'a> {
    fn start(&mut self, oracle: &Oracle<'a>, index: usize, part: usize) {
        let operation = Operation::new(oracle, index, part, false);
        if oracle.h.exempts("MODEL: retry of a deleted message", operation.may_store_twice(oracle)) {
            self.insert(Operation::new(oracle, index, part, true));
        }
        // Of many failed attempts of one request, two are enough to explain what a reader can see.
        let is_attempt = |other: &&mut Operation<'_>| {
            let are_unknown = [&operation.outcome, &other.outcome] == [&CallOutcome::Unknown; 2];
            are_unknown && !other.has_ended && other.part == part && other.call.request == operation.call.request
        };
        let attempts = Vec::from_iter(self.operations.values_mut().filter(is_attempt));
        if attempts.len() >= 2 && !rules::counts_attempts(&operation.call.request) {
            for attempt in attempts {
                attempt.window.1 = attempt.window.1.max(operation.window.1);
                attempt.deferred_until = attempt.deferred_until.max(operation.deferred_until);
                attempt.evaluated_at = attempt.evaluated_at.map(|_| 0);
            }
        } else if operation.outcome != CallOutcome::Unavailable {
            self.insert(operation);
        }
    }

    fn insert(&mut self, operation: Operation<'a>) {
        self.operations.insert(self.next_number, operation);
        self.next_number += 1;
    }

    /// Adds the versions that the operations can produce, in any order.
    fn apply_all(&mut self, oracle: &mut Oracle<'a>) {
        while let Some((&number, operation)) =
            self.operations.iter_mut().find(|(_, operation)| operation.evaluated_at != Some(oracle.rows.added.len()))
            && !oracle.has_overflowed.get()
        {
            let is_first = operation.evaluated_at.is_none() && operation.part == 0 && !operation.is_retry;
            if !operation.take_is_stale(&oracle.rows.added) {
                continue;
            }
            let parts = if operation.has_ended { 0 } else { operation.evaluate(oracle, number) };
            let changes = operation.matches.iter().flat_map(|trace| &trace.changes);
            operation.changed.extend(changes.map(|change| (change.is_deferred, change.row.clone())));
            let index = operation.index;
            if self.apply(oracle, number) > VERSIONS_MAX {
                oracle.has_overflowed.set(true);
            }
            self.operations
                .entry(number)
                .and_modify(|operation| operation.evaluated_at = Some(oracle.rows.added.len()));
            (1..if is_first { parts } else { 0 }).for_each(|part| self.start(oracle, index, part));
        }
    }

    /// Adds the versions that one operation can produce. Returns the highest number of versions of its rows.
    fn apply(&self, oracle: &mut Oracle<'a>, number: usize) -> usize {
        let operation = &self.operations[&number];
        let changes = operation.matches.iter().flat_map(|trace| &trace.changes);
        let counts = changes.filter(|change| change.is_deferred || !operation.has_ended).map(|change| {
            // Another slot ignores a change that arrives after a newer one. A log must get every notice.
            let is_replacing = change.is_deferred && change.row.0 != TypeId::of::<Log>();
            let is_older = |other: &Operation<'_>| {
                other.window.1 <= operation.window.0 && other.changed.contains(&(true, change.row.clone()))
            };
            let older = self.operations.iter().filter(|(_, other)| is_replacing && is_older(other));
            let replaced = Vec::from_iter(older.map(|(number, other)| other.change_id(*number, true)));
            oracle.rows.apply(operation.change_id(number, change.is_deferred), change, operation.window.0, &replaced)
        });
        counts.max().unwrap_or(0)
    }

    /// Ends an operation and checks its response or, if that is done, ends its deferred changes.
    fn finish(&mut self, oracle: &mut Oracle<'_>, number: usize) -> Result<(), Violation> {
        let Some(mut operation) = self.operations.remove(&number) else { return Ok(()) };
        let is_definite = operation.outcome != CallOutcome::Unknown;
        if is_definite && operation.matches.is_empty() {
            let expected = Vec::from_iter(operation.mismatches.iter().take(4).map(|text| abbreviate(text)));
            return Err(operation.violation(&expected.join("\n  or ")));
        }
        let id = operation.change_id(number, operation.has_ended);
        for (_, row) in operation.changed.iter().filter(|(is_deferred, _)| *is_deferred == id.is_deferred) {
            let is_ending = |change: &Change| change.row == *row && change.is_deferred == id.is_deferred;
            let is_certain = operation.matches.iter().all(|trace| trace.changes.iter().any(is_ending));
            if !oracle.rows.finish(id, row, is_definite && is_certain, operation.deadline()) {
                return Err(operation.violation("a conflict with a concurrent call"));
            }
        }
        if operation.has_ended {
            return Ok(());
        }
        for (row, values) in operation.common_reads().into_iter().filter(|_| is_definite) {
            oracle.rows.observe(row, &values, operation.window);
        }
        operation.has_ended = true;
        if operation.changed.iter().any(|(is_deferred, _)| *is_deferred) {
            self.operations.insert(number, operation);
        }
        Ok(())
    }
}

/// Checks all calls, and leaves the history of the rows in `oracle`. Returns the number of definite responses.
pub(super) fn check(oracle: &mut Oracle<'_>) -> Result<u64, Violation> {
    let calls = &oracle.h.requests.calls;
    let mut pending = Pending::default();
    let mut next_call = 0;
    loop {
        let first_end = pending.operations.iter().map(|(number, operation)| (operation.deadline(), *number)).min();
        if calls.get(next_call).is_some_and(|call| first_end.is_none_or(|(at, _)| call.started < at)) {
            check_timeout_has_cause(oracle, next_call)?;
            pending.start(oracle, next_call, 0);
            next_call += 1;
            continue;
        }
        pending.apply_all(oracle);
        match first_end {
            Some((_, number)) if !oracle.has_overflowed.get() => pending.finish(oracle, number)?,
            _ => return Ok(calls[..next_call].iter().filter(|call| !call.has_failed()).count() as u64),
        }
    }
}

/// Checks that a call times out only during a fault. Other failures, such as `Busy`, can also result from a race.
fn check_timeout_has_cause(oracle: &Oracle<'_>, index: usize) -> Result<(), Violation> {
    let h = oracle.h;
    let call = &h.requests.calls[index];
    let has_timed_out =
        call.response == Some(ApiResponse::Refused(Refusal::Timeout)) && call.ended - call.started > SEC;
    if !has_timed_out || matches!(call.request, ApiRequest::Import(_)) {
        return Ok(());
    }
    if h.exempts("MODEL: timeout during a fault", oracle.faults.may_affect(call.started, call.ended)) {
        return Ok(());
    }
    Err(Operation::new(oracle, index, 0, false).violation("a definite response, because there was no fault"))
}
