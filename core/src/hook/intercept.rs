//! Calls interceptors: external services that decide whether a message may be sent (semantics 9.2.3) or whether a login
//! token is valid. The SEND or login waits for this decision, the *verdict*.
//!
//! A message passes through the *chain* of all interceptors for its channel type, one after another. If an interceptor
//! gives no verdict, the message is rejected, unless that interceptor is configured to *fail open*.
//!
//! The number of messages in the chain is limited per shard and per sender, so that calls never queue in the runtime,
//! where their timeout would already run. Senders with waiting messages take turns. A message that has waited too long
//! to pass the chain before its deadline is rejected with `RateLimit`.

use super::HookTimer;
use super::limits;
use crate::api::hooks::{HookCall, HookPayload, HookResult, InterceptorState, SendCheck, TokenCheck};
use crate::ctx::{Ctx, TimerState};
use crate::error::LoginError;
use crate::ids::{Address, HookId, Receiver};
use crate::instrument::Site;
use crate::map::{BTreeMap, BTreeSet};
use crate::observation::Observation;
use crate::router::Router;
use crate::shard_msg::{ConnectVerdict, InterceptJob, SendEvent, ShardResponse};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use core::time::Duration;
use smallvec::SmallVec;
use wukong_proto::{ReasonCode, Text};

/// Returns whether any interceptor must check this message.
pub fn is_intercepted(ctx: &Router, event: &SendEvent) -> bool {
    ctx.config
        .hooks
        .interceptors
        .iter()
        .any(|interceptor| interceptor.applies_to(event.channel_type, is_trusted(ctx, event)) && !event.is_notice())
}

/// Returns whether the message is from the system device (the default for the HTTP API) or from a system account.
pub fn is_trusted(ctx: &Router, event: &SendEvent) -> bool {
    event.system || ctx.is_system_uid(&event.from_uid)
}

/// Builds the request for the interceptors. Moves the device information out of `event`.
pub fn to_send_check(event: &mut SendEvent) -> SendCheck {
    SendCheck {
        message_id: event.message_id,
        from_uid: event.from_uid.clone(),
        channel_id: event.channel_id.clone(),
        channel_type: event.channel_type,
        flags: event.flags,
        setting: event.setting,
        client_msg_no: event.client_msg_no.clone(),
        topic: event.topic.clone(),
        payload: event.payload.clone(),
        device: event.device.take().map(|device| *device),
    }
}

/// A message that is passing through the chain of interceptors.
#[derive(Clone, Debug)]
struct Interception {
    job: Box<InterceptJob>,
    /// Size of the original payload in bytes. Interceptors may replace the payload.
    bytes: usize,
    /// The interceptors that have not been called yet, in reverse order.
    remaining: SmallVec<[Receiver; 4]>,
    /// Whether the message is allowed if the current interceptor gives no verdict.
    fail_open: bool,
    /// Deadline for the whole chain.
    deadline: Instant,
}

/// The subject of an interceptor call.
#[derive(Clone, Debug)]
enum CallSubject {
    Send(Interception),
    /// A login token. Holds the address of the login that waits for the verdict.
    Token(Address<u64>),
}

/// An interceptor call that is in flight.
#[derive(Clone, Debug)]
struct InterceptorCall {
    to: Receiver,
    subject: CallSubject,
    started_at: Instant,
    timeout: Duration,
}

/// The messages of one sender that are being checked or wait to be checked. Concurrency is limited per sender, so that
/// one sender's burst does not delay other senders at the interceptor.
#[derive(Clone, Debug, Default)]
struct SenderQueue {
    /// Number of the sender's messages that are being checked.
    in_flight: usize,
    /// Messages that wait because the concurrency limit is reached, oldest first.
    waiting: VecDeque<Box<InterceptJob>>,
    /// Payload bytes of the waiting and in-flight messages.
    bytes: usize,
    /// Whether the sender is in `Interceptors::turns`.
    has_turn: bool,
}

/// Skips calls to an unresponsive interceptor, so that senders do not wait for the timeout.
///
/// Only *slow* failures open the breaker. A failure is slow if the call took at least half of its timeout.
#[derive(Clone, Debug)]
struct CircuitBreaker {
    state: InterceptorState,
    /// Number of slow failures since the last verdict.
    failures: u8,
    /// The sender's uid if all failures in `failures` were for messages from one sender. An open breaker then applies
    /// only to that sender.
    only_sender: Option<Text>,
    /// Time of the last verdict.
    responded_at: Instant,
    /// While the breaker is open, the time at which one call is allowed as a *probe*, to test whether the interceptor
    /// has recovered.
    probe_at: Instant,
}

impl CircuitBreaker {
    const fn new(receiver: Receiver) -> Self {
        let state = InterceptorState {
            receiver,
            breaker_open: false,
            allowed: 0,
            denied: 0,
            unanswered: 0,
            error: Text::EMPTY,
        };
        Self { state, failures: 0, only_sender: None, responded_at: Instant(0), probe_at: Instant(0) }
    }

    /// Returns whether a call may start. The call is skipped and counted as unanswered in two cases:
    ///
    /// - The breaker is open for `sender`, and `probe_at` has not been reached. `sender` is `None` for a token check.
    /// - No time is left, that is, `timeout` is zero.
    fn try_admit(&mut self, ctx: &Ctx, timeout: Duration, sender: Option<&Text>) -> bool {
        let is_open = self.state.breaker_open && (self.only_sender.is_none() || self.only_sender.as_ref() == sender);
        let is_probe_due = ctx.now.mono >= self.probe_at;
        if timeout.is_zero() || is_open && !is_probe_due {
            self.state.unanswered += 1;
            return false;
        }
        self.probe_at = ctx.now.mono + timeout + limits::BREAKER_COOLDOWN;
        true
    }

    /// Records the result of a call. `verdict` is `Ok(true)` if allowed, `Ok(false)` if denied, or the error text if
    /// the call failed.
    fn on_call_end(&mut self, ctx: &mut Ctx, call: &InterceptorCall, verdict: Result<bool, Text>) {
        let now = ctx.now.mono;
        let state = &mut self.state;
        match verdict {
            Ok(allowed) => {
                *(if allowed { &mut state.allowed } else { &mut state.denied }) += 1;
                self.failures = 0;
                self.responded_at = now;
            }
            Err(_) => {
                // Do not count the failure if the interceptor has responded to another call since this call started. In
                // that case the interceptor is alive, and only this call was slow.
                let was_slow = now.since(call.started_at) >= call.timeout / 2 && call.started_at >= self.responded_at;
                if was_slow {
                    let sender = if let CallSubject::Send(interception) = &call.subject {
                        Some(&interception.job.message.from_uid)
                    } else {
                        None
                    };
                    self.only_sender =
                        sender.filter(|uid| self.failures == 0 || self.only_sender.as_ref() == Some(uid)).cloned();
                    self.failures = self.failures.saturating_add(1);
                }
                self.probe_at = now + limits::BREAKER_COOLDOWN;
                state.unanswered += 1;
            }
        }
        state.breaker_open = self.failures >= limits::BREAKER_FAILURES;
        let error = verdict.err().unwrap_or_default();
        if error.is_empty() != state.error.is_empty() {
            ctx.observe(Observation::InterceptorHealthChanged { receiver: call.to, error: error.clone() });
        }
        state.error = error;
    }
}

/// The interceptor calls and queued messages of one shard.
#[derive(Clone, Debug, Default)]
pub struct Interceptors {
    calls: BTreeMap<HookId, InterceptorCall>,
    deadlines: BTreeSet<(Instant, HookId)>,
    breakers: BTreeMap<Receiver, CircuitBreaker>,
    senders: BTreeMap<Text, SenderQueue>,
    /// Number of queued and in-flight messages. Token checks are not counted, so unauthenticated clients cannot use up
    /// the capacity for messages.
    message_count: usize,
    /// Payload bytes of the queued and in-flight messages.
    bytes: usize,
    /// Number of messages that are being checked.
    active: usize,
    /// The senders whose next message waits only for the shard's concurrency limit.
    turns: VecDeque<Text>,
    /// The time at which the waiting messages are checked for timeouts. `None` if no message waits.
    scan_at: Option<Instant>,
    timer: TimerState,
}

/// Returns the number of messages that may be checked concurrently, as (on this shard, per sender on this shard).
fn concurrency(ctx: &Ctx) -> (usize, usize) {
    let node_max = ctx.config.hooks.interceptors.iter().map(|interceptor| interceptor.concurrency).min();
    let shard_max = (node_max.unwrap_or(u32::MAX) as usize / usize::from(ctx.config.shards)).max(1);
    (shard_max, limits::intercept_concurrency(ctx.config.shards).min(shard_max / 2).max(1))
}

impl Interceptors {
    /// Queues a message for interception, or rejects it with `RateLimit` if the shard's or the sender's limit is
    /// reached.
    pub fn on_send(&mut self, ctx: &mut Router, job: Box<InterceptJob>) {
        let uid = job.message.from_uid.clone();
        let bytes = job.message.payload.len();
        let is_full = |message_count: usize, bytes: usize| {
            message_count >= limits::INTERCEPT_QUEUE_MAX || bytes >= limits::INTERCEPT_QUEUE_BYTES_MAX
        };
        let is_busy = is_full(2 * self.message_count, 2 * self.bytes);
        let divisor = if is_busy { limits::INTERCEPT_BUSY_SENDER_DIVISOR } else { limits::INTERCEPT_SENDER_DIVISOR };
        let is_over_quota =
            |sender: &SenderQueue| is_full(divisor * (sender.in_flight + sender.waiting.len()), divisor * sender.bytes);
        if is_full(self.message_count, self.bytes)
            || self.senders.get(&uid).is_some_and(is_over_quota)
            || ctx.instruments.inject(Site::InterceptQueueFull, None)
        {
            ctx.counters.overload.queue_refusals += 1;
            return respond(ctx, &job, Err(ReasonCode::RATE_LIMIT), true);
        }
        let sender = self.senders.entry(uid.clone()).or_default();
        self.message_count += 1;
        self.bytes += bytes;
        sender.bytes += bytes;
        sender.waiting.push_back(job);
        self.start_queued(ctx, &uid);
    }

    /// Starts checking queued messages up to the concurrency limits, after the queue of `uid` has changed.
    fn start_queued(&mut self, ctx: &mut Router, uid: &Text) {
        let (shard_max, sender_max) = concurrency(ctx);
        self.update_sender(uid, sender_max);
        while self.active < shard_max
            && let Some(uid) = self.turns.pop_front()
            && let Some(sender) = self.senders.get_mut(&uid)
        {
            sender.has_turn = false;
            if let Some(job) = sender.waiting.pop_front() {
                sender.in_flight += 1;
                self.active += 1;
                self.start_interception(ctx, job);
            }
            self.update_sender(&uid, sender_max);
        }
        self.schedule_scan(ctx);
    }

    /// Gives `uid` a turn if it has a message that may start, or forgets the sender if it has no messages.
    fn update_sender(&mut self, uid: &Text, sender_max: usize) {
        let Some(sender) = self.senders.get_mut(uid).filter(|sender| !sender.has_turn) else { return };
        if !sender.waiting.is_empty() && sender.in_flight < sender_max {
            sender.has_turn = true;
            self.turns.push_back(uid.clone());
        } else if sender.in_flight == 0 {
            self.senders.remove(uid);
        }
    }

    fn start_interception(&mut self, ctx: &mut Router, job: Box<InterceptJob>) {
        let interceptors = ctx.config.hooks.interceptors.iter();
        let matching =
            interceptors.filter(|interceptor| interceptor.applies_to(job.message.channel_type, job.is_trusted));
        let remaining = matching.rev().map(|interceptor| interceptor.receiver).collect();
        let bytes = job.message.payload.len();
        let deadline = ctx.now.mono + limits::INTERCEPT_TIMEOUT;
        let interception = Interception { job, bytes, remaining, fail_open: false, deadline };
        // The SEND has expired, so its client already has a response. Skip the interceptors.
        if interception.job.deadline <= ctx.now.mono {
            self.finish(ctx, &interception, Err(ReasonCode::SYSTEM_ERROR));
        } else {
            self.call_next(ctx, interception);
        }
    }

    fn schedule_scan(&mut self, ctx: &mut Ctx) {
        if self.message_count > self.active {
            let at = *self.scan_at.get_or_insert(ctx.now.mono + limits::INTERCEPT_QUEUE_TICK);
            ctx.arm_by(HookTimer::Interceptors, &mut self.timer, at);
        }
    }

    /// Rejects the waiting messages that could miss their deadline if they started now.
    fn reject_overdue(&mut self, ctx: &mut Router) {
        let chain_time: Duration = ctx.config.hooks.interceptors.iter().map(|interceptor| interceptor.timeout).sum();
        // A tenth of the SEND's timeout is left for storing the message.
        let finished_at = ctx.now.mono + chain_time.min(limits::INTERCEPT_TIMEOUT) + ctx.config.timeouts.send / 10;
        self.senders.retain(|_, sender| {
            sender.waiting.retain(|job| {
                if finished_at < job.deadline {
                    return true;
                }
                let bytes = job.message.payload.len();
                self.message_count -= 1;
                self.bytes -= bytes;
                sender.bytes -= bytes;
                ctx.counters.overload.queue_refusals += 1;
                send_verdict(ctx, job, Err(ReasonCode::RATE_LIMIT));
                false
            });
            sender.in_flight > 0 || sender.has_turn
        });
    }

    /// Ends an interception and responds to the message's channel. `payload` is the final payload, or the reason for
    /// the rejection.
    fn finish(&mut self, ctx: &mut Router, interception: &Interception, payload: Result<Bytes, ReasonCode>) {
        let sender =
            self.senders.get_mut(&interception.job.message.from_uid).expect("sender queue must exist while in flight");
        sender.in_flight -= 1;
        sender.bytes -= interception.bytes;
        self.message_count -= 1;
        self.bytes -= interception.bytes;
        self.active -= 1;
        send_verdict(ctx, &interception.job, payload);
    }

    /// Calls the next interceptor, or allows the message if none is left.
    fn call_next(&mut self, ctx: &mut Router, mut interception: Interception) {
        while let Some(to) = interception.remaining.pop() {
            let Some(interceptor) = ctx.config.hooks.interceptors.iter().find(|interceptor| interceptor.receiver == to)
            // The interceptor was removed from the configuration after this message entered the chain.
            else {
                continue;
            };
            let timeout = interceptor.timeout.min(interception.deadline.since(ctx.now.mono));
            interception.fail_open = interceptor.fail_open.contains(interception.job.message.channel_type);
            if self.breaker(to).try_admit(ctx, timeout, Some(&interception.job.message.from_uid)) {
                let payload = HookPayload::CheckSend(Box::new(interception.job.message.clone()));
                return self.start_call(ctx, HookCall { to, timeout, payload }, CallSubject::Send(interception));
            }
            if !interception.fail_open {
                return self.finish(ctx, &interception, Err(ReasonCode::SYSTEM_ERROR));
            }
        }
        self.finish(ctx, &interception, Ok(interception.job.message.payload.clone()));
    }

    /// Starts a token check. Responds with `Unavailable` instead if the circuit breaker is open or no token check is
    /// configured.
    pub fn on_token(&mut self, ctx: &mut Router, reply_to: Address<u64>, check: Box<TokenCheck>) {
        let to = Receiver::TOKEN_CHECK;
        let timeout = ctx.config.hooks.token_check.unwrap_or_default();
        if self.breaker(to).try_admit(ctx, timeout, None) {
            return self.start_call(
                ctx,
                HookCall { to, timeout, payload: HookPayload::CheckToken(check) },
                CallSubject::Token(reply_to),
            );
        }
        ctx.respond(
            reply_to.shard,
            ShardResponse::Token { auth: reply_to.id, level: Err(ConnectVerdict::Unavailable) },
        );
    }

    fn breaker(&mut self, receiver: Receiver) -> &mut CircuitBreaker {
        self.breakers.entry(receiver).or_insert_with(|| CircuitBreaker::new(receiver))
    }

    fn start_call(&mut self, ctx: &mut Ctx, call: HookCall, subject: CallSubject) {
        let to = call.to;
        let started_at = ctx.now.mono;
        let timeout = call.timeout;
        let id = ctx.call_hook(call);
        self.calls.insert(id, InterceptorCall { to, subject, started_at, timeout });
        self.deadlines.insert((started_at + timeout, id));
        ctx.arm_by(HookTimer::Interceptors, &mut self.timer, started_at + timeout);
    }

    /// Handles the result of a hook call. Returns `false` if `id` is not an interceptor call in flight.
    pub fn on_result(&mut self, ctx: &mut Router, id: HookId, result: &HookResult) -> bool {
        let Some(call) = self.calls.remove(&id) else { return false };
        self.deadlines.remove(&(call.started_at + call.timeout, id));
        let verdict = match (&call.subject, result) {
            (CallSubject::Send(_), HookResult::Allowed(_)) | (CallSubject::Token(_), HookResult::LoggedIn { .. }) => {
                Ok(true)
            }
            (_, HookResult::Denied(_)) => Ok(false),
            _ => Err(super::error_text(result)),
        };
        let result = verdict.is_ok().then_some(result);
        cover!(
            ctx,
            "verdict closed a breaker with a call in flight",
            verdict.is_ok() && self.breaker(call.to).state.breaker_open && self.calls.values().any(|c| c.to == call.to)
        );
        self.breaker(call.to).on_call_end(ctx, &call, verdict);
        match call.subject {
            CallSubject::Send(interception) => {
                let uid = interception.job.message.from_uid.clone();
                self.on_verdict(ctx, interception, result);
                self.start_queued(ctx, &uid);
            }
            CallSubject::Token(reply_to) => {
                let level = match result {
                    // Device level 1 is a master device. Any other value counts as level 0.
                    Some(HookResult::LoggedIn { level }) => Ok(u8::from(*level == 1)),
                    Some(_) => Err(ConnectVerdict::Refused(LoginError::WrongToken)),
                    None => Err(ConnectVerdict::Unavailable),
                };
                ctx.respond(reply_to.shard, ShardResponse::Token { auth: reply_to.id, level });
            }
        }
        true
    }

    /// Applies one interceptor's verdict to a message. `result` is `None` if the call failed.
    fn on_verdict(&mut self, ctx: &mut Router, mut interception: Interception, result: Option<&HookResult>) {
        match result {
            Some(HookResult::Denied(reason)) => {
                // The interceptor may deny with code 0 (unknown) or 1 (success). Replace these codes, so that the
                // client sees a clear denial.
                let reason = if reason.0 <= ReasonCode::SUCCESS.0 { ReasonCode::NOT_ALLOW_SEND } else { *reason };
                return self.finish(ctx, &interception, Err(reason));
            }
            // The replacement payload is too large, so reject the message. This must not be treated as a failed call,
            // because the original payload would then pass if the interceptor fails open.
            Some(HookResult::Allowed(Some(payload))) if payload.len() > limits::PAYLOAD_MAX => {
                return self.finish(ctx, &interception, Err(ReasonCode::SYSTEM_ERROR));
            }
            Some(HookResult::Allowed(Some(payload))) => interception.job.message.payload = payload.clone(),
            None if !interception.fail_open => return self.finish(ctx, &interception, Err(ReasonCode::SYSTEM_ERROR)),
            // The message is allowed unchanged, or the call failed and the interceptor fails open.
            _ => {}
        }
        self.call_next(ctx, interception);
    }

    pub fn on_timer(&mut self, ctx: &mut Router) {
        self.timer.mark_fired();
        if self.scan_at.take_if(|at| *at <= ctx.now.mono).is_some() {
            self.reject_overdue(ctx);
        }
        self.schedule_scan(ctx);
        while let Some((at, id)) = self.deadlines.first().copied() {
            if at > ctx.now.mono {
                return ctx.arm_by(HookTimer::Interceptors, &mut self.timer, at);
            }
            self.on_result(ctx, id, &super::TIMED_OUT);
        }
    }

    /// Returns the status of every configured interceptor, including the token check.
    pub fn states(&self, ctx: &Ctx) -> Vec<InterceptorState> {
        let hooks = &ctx.config.hooks;
        let receivers = hooks
            .interceptors
            .iter()
            .map(|interceptor| interceptor.receiver)
            .chain(hooks.token_check.map(|_| Receiver::TOKEN_CHECK));
        receivers
            .map(|receiver| self.breakers.get(&receiver).cloned().unwrap_or(CircuitBreaker::new(receiver)).state)
            .collect()
    }

    /// Returns a measure of the pending work, which is 0 when all checks have finished.
    pub fn in_flight(&self) -> usize {
        self.calls.len() + self.senders.len() + self.message_count + self.bytes
    }
}

fn send_verdict(ctx: &mut Router, job: &InterceptJob, payload: Result<Bytes, ReasonCode>) {
    respond(ctx, job, payload, false);
}

fn respond(ctx: &mut Router, job: &InterceptJob, payload: Result<Bytes, ReasonCode>, retry_later: bool) {
    let requester = job.reply_to.id;
    let message_id = job.message.message_id;
    let payload = Box::new(payload);
    ctx.respond(job.reply_to.shard, ShardResponse::Intercepted { requester, message_id, payload, retry_later });
}
