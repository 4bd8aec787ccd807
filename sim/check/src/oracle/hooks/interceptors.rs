//! Checks INV-52: a message is stored or delivered only if its interceptors allowed that same message, and the message
//! has the payload that the interceptors produced.
//!
//! An *interceptor* is a hook that the server calls before it accepts a message. A *verdict* is an interceptor's
//! decision to allow or deny the message. If an interceptor gives no verdict in time, its failure policy applies:
//! *fail-open* accepts the message, and *fail-closed* rejects it. The server may skip an interceptor only if the
//! interceptor's circuit breaker may be open or the message's time budget is used up. Messages of system accounts, and
//! API sends that request no permission check, are not intercepted at all.
//!
//! An *intent* is a message that a client or backend wanted to send, together with all its retries.
//!
//! The `send_order`, `send_refusals` and `idempotent_acks` oracles check order and resends, with or without
//! interceptors.

use crate::clock::MS;
use crate::history::fault_windows::{FaultWindows, RECOVERY_MARGIN};
use crate::history::hooks::{HookExchange, PassedMessage};
use crate::history::model::Maybe;
use crate::history::payloads::{payload, tag};
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{BACKEND, History, IntentIx, Violation};
use crate::oracle::send_progress::EARLIEST_TIMEOUT;
use crate::oracle::{Logs, first_read_times, violation};
use crate::scenario::hooks::Interceptor;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use wukong_api::api::ApiRequest;
use wukong_api::api::hooks::{HookPayload, HookResult};
use wukong_api::ids::{Receiver, channel_type};
use wukong_api::limits::{BREAKER_COOLDOWN, BREAKER_FAILURES, INTERCEPT_TIMEOUT, intercept_concurrency};
use wukong_proto::{ReasonCode, Text};

const INVARIANT: &str = "INV-52";
/// Total time that all interceptors have for one message. Like all times in this file, it is in nanoseconds.
const TIME_BUDGET: u64 = INTERCEPT_TIMEOUT.as_nanos() as u64;
/// Time for which an open circuit breaker blocks calls before it allows a single trial call (a probe).
const COOLDOWN: u64 = BREAKER_COOLDOWN.as_nanos() as u64;
/// A shard that is not delayed by a fault notices an expired deadline within this time.
const TIMER_SLACK: u64 = 100 * MS;

/// An index of all interceptor calls in a run.
///
/// Other oracles use it to find out whether an interceptor explains a rejection or a delay.
#[derive(Debug)]
pub struct InterceptorCalls<'a> {
    h: &'a History,
    by_sender: BTreeMap<&'a Text, Vec<&'a HookExchange>>,
    by_message: BTreeMap<i64, Vec<&'a HookExchange>>,
    /// Calls by circuit breaker. There is one breaker per interceptor, process and shard.
    by_breaker: BTreeMap<(Receiver, u64, u8), Vec<&'a HookExchange>>,
    /// Periods in which a circuit breaker may have been open, as `(interceptor, from, to)`.
    breaker_open_spans: Vec<(Receiver, u64, u64)>,
    first_read_at: Vec<u64>,
}

impl<'a> InterceptorCalls<'a> {
    /// Indexes the calls that `h` records.
    pub fn new(h: &'a History) -> Self {
        let mut all = Self {
            h,
            by_sender: BTreeMap::new(),
            by_message: BTreeMap::new(),
            by_breaker: BTreeMap::new(),
            breaker_open_spans: Vec::new(),
            first_read_at: first_read_times(h),
        };
        for (exchange, check) in
            h.hooks.exchanges.iter().filter_map(|exchange| Some((exchange, exchange.send_check()?)))
        {
            all.by_sender.entry(&check.from_uid).or_default().push(exchange);
            all.by_message.entry(check.message_id).or_default().push(exchange);
            all.by_breaker.entry((exchange.call.to, exchange.process, exchange.shard)).or_default().push(exchange);
        }
        let faults = ScopedFaults::new(h);
        all.breaker_open_spans = all
            .by_breaker
            .values()
            .flat_map(|calls| possible_open_spans(&node_windows(&faults, calls), calls))
            .collect();
        all
    }

    /// Returns all interceptor calls for the user who sent `intent`, including the calls for that user's other
    /// messages.
    fn calls_for_sender(&self, intent: IntentIx) -> impl Iterator<Item = &&'a HookExchange> {
        self.by_sender.get(&self.h.users[self.h.intents[intent as usize].from as usize]).into_iter().flatten()
    }

    /// Returns the calls for a message that were made no later than the time `to`.
    fn calls_for_message(&self, intent: IntentIx, to: u64) -> impl Iterator<Item = &&'a HookExchange> {
        self.calls_for_sender(intent).filter(move |exchange| {
            exchange.at <= to && exchange.send_check().and_then(|c| tag(&c.payload)) == Some(intent)
        })
    }

    /// Returns the interceptors that apply to the channel type of a message.
    fn interceptors(&self, intent: IntentIx) -> impl Iterator<Item = &'a Interceptor> {
        let kind = self.h.intents[intent as usize].channel.map(|c| self.h.channels[c as usize].key.kind);
        self.h.hooks.interceptors.iter().filter(move |c| Some(c.exclude_type) != kind)
    }

    /// Returns whether the server may have skipped `interceptor` between the times `from` and `to`, because the
    /// interceptor's breaker was open or earlier interceptors used up the time budget.
    fn may_skip(&self, interceptor: &Interceptor, from: u64, to: u64) -> bool {
        // Allow for a clock that runs 0.1% fast.
        self.may_be_open(interceptor, from, to) || to.saturating_sub(from) >= TIME_BUDGET / 1000 * 999
    }

    fn may_be_open(&self, interceptor: &Interceptor, from: u64, to: u64) -> bool {
        self.breaker_open_spans.iter().any(|&(r, a, b)| r == interceptor.receiver() && a <= to && from <= b)
    }

    /// Returns whether an interceptor denied the message with `reason`, in a call that was made no later than the time
    /// `to`.
    pub fn was_denied(&self, intent: IntentIx, reason: ReasonCode, to: u64) -> bool {
        self.calls_for_message(intent, to)
            .any(|exchange| exchange.result.as_ref().is_some_and(|(_, a)| *a == HookResult::Denied(reason)))
    }

    /// Returns whether the message may have been rejected between the times `from` and `to` because a required verdict
    /// was missing.
    ///
    /// This happens if a fail-closed interceptor gave no verdict, or if the message waited too long behind other
    /// messages from the same sender.
    pub fn may_lack_verdict(&self, intent: IntentIx, from: u64, to: u64) -> bool {
        let overlapping_calls = self
            .calls_for_sender(intent)
            .filter(|exchange| exchange.at <= to && exchange.finished_at() >= from)
            .count();
        // A resend shares the rejection of an earlier copy that has not timed out (semantics 4.8.3).
        let earlier_copy_at = self.first_read_at[intent as usize].max(to.saturating_sub(EARLIEST_TIMEOUT));
        (to - from >= TIME_BUDGET && overlapping_calls >= intercept_concurrency(self.h.shards))
            || self.interceptors(intent).filter(|c| !c.fail_open).any(|c| {
                self.calls_for_message(intent, to)
                    .any(|exchange| exchange.call.to == c.receiver() && !exchange.succeeded())
                    || self.may_skip(c, from, to)
                    || (earlier_copy_at < from && self.may_be_open(c, earlier_copy_at, from))
            })
    }

    /// Returns whether interceptors may have rejected the message in `from..=to`, or noticeably delayed its sender.
    pub fn may_affect(&self, intent: IntentIx, from: u64, to: u64) -> bool {
        let calls = || self.calls_for_sender(intent).filter(|x| x.at <= to && from <= x.deadline() + RECOVERY_MARGIN);
        calls().count() >= intercept_concurrency(self.h.shards)
            || calls().any(|x| x.finished_at() > x.at + TIMER_SLACK)
            || self.calls_for_message(intent, to).any(|x| !matches!(x.timely_result(), Some(HookResult::Allowed(_))))
            || self.may_lack_verdict(intent, from, to)
    }

    /// Returns the time until which interceptor calls may have delayed the sender of the message. Considers only calls
    /// made no later than the time `to`, and returns 0 if there were none.
    pub fn delayed_until(&self, intent: IntentIx, to: u64) -> u64 {
        self.calls_for_sender(intent)
            .filter(|exchange| exchange.at <= to)
            .map(|exchange| exchange.finished_at())
            .max()
            .unwrap_or(0)
    }

    /// Checks that the interceptor calls justify a message that was stored or delivered. `from` is the time at which
    /// the server first received the message. `intercepted` says whether the message is subject to interceptors; if the
    /// oracle cannot tell, both `yes` and `no` are set.
    ///
    /// The server calls the interceptors again each time it retries a SEND (semantics 4.4.7), so it is enough that the
    /// calls of one attempt justify the message.
    fn check_passed(&self, id: i64, passed: &PassedMessage, from: u64, intercepted: Maybe) -> Result<(), String> {
        let calls = self.by_message.get(&id).map_or(&[][..], Vec::as_slice);
        // If the sender has become a system account, a retry of the SEND makes no call and so leaves no trace.
        let may_have_become_exempt = intercepted.yes && intercepted.no;
        // Neither does a retry while a breaker is open.
        let mut open_spans = self.breaker_open_spans.iter();
        let may_skip_retry = calls.first().is_some_and(|x| open_spans.any(|(_, a, b)| *a <= passed.at && x.at < *b));
        if (may_have_become_exempt || may_skip_retry || may_be_retried(self.h, calls))
            && possible_attempts(calls)
                .iter()
                .any(|attempt| self.check_chain(attempt, passed, from, intercepted).is_ok())
        {
            return Ok(());
        }
        self.check_chain(calls, passed, from, intercepted)
    }

    /// Checks that `calls` go to the message's interceptors in the configured order, and that the verdicts produce the
    /// message's final payload.
    fn check_chain(
        &self,
        calls: &[&HookExchange],
        passed: &PassedMessage,
        from: u64,
        intercepted: Maybe,
    ) -> Result<(), String> {
        // The payloads that the message may have at this point in the chain. Empty if the message must be rejected.
        let mut payloads = vec![Bytes::from(payload(passed.intent, self.h.intents[passed.intent as usize].bytes))];
        let mut remaining = calls.iter().peekable();
        // Expect no calls if the message is exempt from interceptors, or if it may be exempt and has no calls.
        for interceptor in
            self.interceptors(passed.intent).filter(|_| intercepted.yes && !(intercepted.no && calls.is_empty()))
        {
            let Some((exchange, check)) = remaining
                .next_if(|exchange| exchange.call.to == interceptor.receiver())
                .and_then(|exchange| Some((exchange, exchange.send_check()?)))
            else {
                if interceptor.fail_open && self.may_skip(interceptor, from, passed.at) {
                    continue;
                }
                return Err(format!("interceptor {} was not called", interceptor.to));
            };
            if !payloads.contains(&check.payload) || exchange.finished_at() > passed.at {
                return Err(format!("interceptor {} got the wrong payload or was not awaited", interceptor.to));
            }
            payloads.clear();
            if let Some((_, HookResult::Allowed(changed))) = &exchange.result {
                payloads.push(changed.as_ref().unwrap_or(&check.payload).clone());
            }
            payloads.extend((interceptor.fail_open && !exchange.succeeded()).then(|| check.payload.clone()));
        }
        if let Some(exchange) = remaining.next() {
            return Err(format!("there was an unexpected extra call to {:?}", exchange.call.to));
        }
        payloads.contains(&passed.payload).then_some(()).ok_or_else(|| format!("verdicts allow only {payloads:?}"))
    }
}

/// Returns every subsequence of `calls` that could belong to one attempt: calls from one process, with at most one call
/// per interceptor.
///
/// Attempts overlap if a SEND is retried while an interceptor call is still pending.
fn possible_attempts<'a>(calls: &[&'a HookExchange]) -> Vec<Vec<&'a HookExchange>> {
    let mut attempts = vec![Vec::<&HookExchange>::new()];
    for exchange in calls {
        let extendable = attempts
            .iter()
            .filter(|r| r.iter().all(|y| y.process == exchange.process && y.call.to != exchange.call.to));
        attempts.extend(extendable.map(|attempt| [attempt, &[*exchange][..]].concat()).collect::<Vec<_>>());
    }
    attempts
}

/// Returns the fault windows of the node that made the `calls` of one circuit breaker.
fn node_windows(faults: &ScopedFaults<'_>, calls: &[&HookExchange]) -> Rc<FaultWindows> {
    faults.of(Scope::node(calls[0].node()))
}

/// Returns the periods in which the circuit breaker that guards `calls` may have been open.
///
/// The breaker may open at the `BREAKER_FAILURES`-th consecutive failure. From that call on, the breaker may be open
/// during each call and for one cooldown after each failure. A verdict closes the breaker.
fn possible_open_spans(fault_windows: &FaultWindows, calls: &[&HookExchange]) -> Vec<(Receiver, u64, u64)> {
    let mut by_end = calls.to_vec();
    by_end.sort_by_key(|exchange| exchange.finished_at());
    let mut spans = Vec::<(Receiver, u64, u64)>::new();
    let mut failures = 0;
    for (n, exchange) in by_end.iter().enumerate() {
        failures += usize::from(!exchange.succeeded());
        if failures >= usize::from(BREAKER_FAILURES) {
            spans.push((
                exchange.call.to,
                exchange.at,
                fault_windows.deadline(exchange.finished_at(), TIMER_SLACK).saturating_add(COOLDOWN + TIMER_SLACK),
            ));
        }
        if exchange.succeeded() && failures >= usize::from(BREAKER_FAILURES) {
            // A breaker can be open for a single sender. A verdict for another sender then ends the series of failures.
            // The first sender may still have a probe in flight at that time, and was blocked since that probe started.
            let opened = by_end[n - failures + usize::from(BREAKER_FAILURES) - 1].finished_at();
            let probes = by_end[n + 1..].iter().filter(|probe| (opened..exchange.finished_at()).contains(&probe.at));
            spans.extend(probes.map(|probe| (exchange.call.to, probe.at, exchange.finished_at())));
        }
        if exchange.succeeded() && std::mem::take(&mut failures) > 0 {
            spans.iter_mut().for_each(|span| span.2 = span.2.min(exchange.finished_at()));
        }
    }
    spans
}

/// Returns whether a token check of `uid` may have failed, or may have been skipped by a breaker, in `from..=to`.
pub fn may_fail_token_check(h: &History, faults: &ScopedFaults<'_>, uid: &Text, from: u64, to: u64) -> bool {
    let mut calls: Vec<_> = h.hooks.exchanges.iter().filter(|x| x.call.to == Receiver::TOKEN_CHECK).collect();
    calls.sort_by_key(|x| (x.process, x.shard));
    let by_breaker = calls.chunk_by(|a, b| (a.process, a.shard) == (b.process, b.shard));
    let mut open_spans = by_breaker.flat_map(|calls| possible_open_spans(&node_windows(faults, calls), calls));
    let mut failed = calls.iter().filter(|x| (from..=to).contains(&x.at) && !x.succeeded());
    failed.any(|x| matches!(&x.call.payload, HookPayload::CheckToken(check) if check.uid == *uid))
        || open_spans.any(|(_, a, b)| a <= to && from <= b)
}

/// Checks that the circuit breaker opens: after `BREAKER_FAILURES` timeouts without any response, the interceptor is
/// called at most once per cooldown.
///
/// If all timeouts are for one sender, the breaker needs to open only for that sender.
fn check_breaker_opens(fault_windows: &FaultWindows, calls: &[&HookExchange]) -> Result<(), Violation> {
    // `timed_out` holds the calls that have timed out since the last response, each with the latest time at which the
    // shard noticed the timeout.
    let mut last_result_at = 0;
    let mut timed_out = Vec::<(&HookExchange, u64)>::new();
    for exchange in calls {
        let is_other = |o: &HookExchange| timed_out.first().is_some_and(|(first, _)| sender(first) != sender(o));
        // The index of the timeout from which the breaker can apply to the sender of this call: the first timeout of a
        // second sender, or 0 if this call and all timeouts have the same sender.
        let other_sender_index = timed_out.iter().position(|(o, _)| is_other(o)).or((!is_other(exchange)).then_some(0));
        let opened_at = other_sender_index
            .and_then(|n| timed_out.get(n.max(usize::from(BREAKER_FAILURES) - 1)))
            .map(|(_, noticed_at)| *noticed_at);
        if let (Some(opened_at), Some((previous, _))) = (opened_at, timed_out.last())
            && previous.at > opened_at
            && exchange.at < previous.at + COOLDOWN / 100 * 99
        {
            return violation(
                INVARIANT,
                exchange.at,
                format!("breaker did not open for {:?}; last response at {last_result_at} ns", exchange.call.to),
            );
        }
        if let Some((at, _)) = &exchange.result {
            last_result_at = last_result_at.max(*at);
            timed_out.clear();
        } else if exchange.at > last_result_at {
            let noticed_at = fault_windows
                .deadline(exchange.deadline(), TIMER_SLACK)
                .max(timed_out.last().map_or(0, |(_, noticed_at)| *noticed_at));
            timed_out.push((exchange, noticed_at));
        }
    }
    Ok(())
}

fn sender(exchange: &HookExchange) -> Option<&Text> {
    exchange.send_check().map(|check| &check.from_uid)
}

/// Returns whether a call has the correct sender, channel and `client_msg_no`, and a timeout within the time budget.
/// The budget starts at `first_call_at`.
///
/// Returns `None` if the call matches no known message or interceptor.
fn is_valid_call(h: &History, exchange: &HookExchange, first_call_at: u64) -> Option<bool> {
    let check = exchange.send_check()?;
    let call_timeout = exchange.call.timeout.as_nanos() as u64;
    let i = h.intents.get(tag(&check.payload)? as usize)?;
    let timeout = h.hooks.interceptors.iter().find(|c| c.receiver() == exchange.call.to)?.timeout.0;
    let kind = h.channels[i.channel? as usize].key.kind;
    let channel_matches = kind != channel_type::PERSON || check.channel_id == h.client_channel_id(i.channel?, i.from);
    let message_matches =
        check.from_uid == h.users[i.from as usize] && (i.msg_no.is_empty() || check.client_msg_no == i.msg_no);
    Some(
        channel_matches
            && message_matches
            && check.channel_type == kind
            && call_timeout <= timeout
            && exchange.deadline() <= first_call_at + TIME_BUDGET + 5 * MS,
    )
}

/// Returns whether the `calls` for one message may belong to several attempts of its SEND. A standalone node loses no
/// shard message, so the oracle assumes a retry there only if an interceptor was called twice.
fn may_be_retried(h: &History, calls: &[&HookExchange]) -> bool {
    let is_repeated = |at: usize| calls[..at].iter().any(|earlier| earlier.call.to == calls[at].call.to);
    h.is_cluster() || (0..calls.len()).any(is_repeated)
}

/// Checks all interceptor calls, the circuit breakers, and every message that was stored or delivered. Returns the
/// number of these messages, or 0 if the run has no interceptors.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    if h.hooks.interceptors.is_empty() {
        return Ok(0);
    }
    let interceptor_calls = InterceptorCalls::new(h);
    let faults = ScopedFaults::new(h);
    for calls in interceptor_calls.by_message.values() {
        // Each retry of a SEND has a new time budget, so any call may be the first of its attempt.
        let budget_start = |exchange: &HookExchange| if may_be_retried(h, calls) { exchange.at } else { calls[0].at };
        if let Some(exchange) =
            calls.iter().find(|exchange| is_valid_call(h, exchange, budget_start(exchange)) != Some(true))
        {
            let message = format!("interceptor call has wrong fields or exceeds the time budget: {:?}", exchange.call);
            return violation(INVARIANT, exchange.at, message);
        }
    }
    interceptor_calls
        .by_breaker
        .values()
        .try_for_each(|calls| check_breaker_opens(&node_windows(&faults, calls), calls))?;
    let check_requested = h.calls.iter().filter(|c| matches!(&c.request, ApiRequest::Send(q) if q.check));
    let check_requested: BTreeSet<IntentIx> = check_requested.filter_map(|c| c.intent).collect();
    for (id, passed) in h.hooks.passed.iter().chain(h.hooks.passed_again.iter().map(|((id, _), passed)| (id, passed))) {
        let i = &h.intents[passed.intent as usize];
        let from = interceptor_calls.first_read_at[passed.intent as usize];
        let system = h.model().is_system(&h.users[i.from as usize], from, passed.at);
        // Interceptors are not called for system accounts, nor for API sends that do not request a permission check.
        let intercepted =
            Maybe::from_bool(i.device != BACKEND || check_requested.contains(&passed.intent)).and(system.not());
        if let Err(reason) = interceptor_calls.check_passed(*id, passed, from, intercepted) {
            let payload_prefix = passed.payload.slice(..passed.payload.len().min(24));
            let message = format!("message {} (id {id}, {payload_prefix:?}) was accepted, but {reason}", passed.intent);
            return violation(INVARIANT, passed.at, message);
        }
    }
    Ok(h.hooks.passed.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::api::hooks::HookCall;

    #[test]
    fn calls_of_two_attempts_may_interleave() {
        let payload = HookPayload::Notify { feed: crate::scenario::hooks::Feed::default().id(), items: Vec::new() };
        let calls = [(0, 2), (1, 2), (2, 17), (3, 17)].map(|(at, to)| {
            let call = HookCall { to: Receiver(to), timeout: INTERCEPT_TIMEOUT, payload: payload.clone() };
            let (poison, result) = (Vec::new(), None);
            HookExchange { process: 1, shard: 0, at, wall_max_ms: 0, call, accepted: true, poison, result }
        });
        let attempts = possible_attempts(&calls.each_ref());
        let is_attempt = |times: [u64; 2]| attempts.iter().any(|calls| calls.iter().map(|call| call.at).eq(times));
        assert_eq!([[0, 2], [1, 3], [0, 1]].map(is_attempt), [true, true, false]);
    }
}
