//! Questions that wait for an answer from outside: whether a message may be sent (semantics 9.2.3), and whether a token is right.

use crate::api::hooks::{Asked, CheckerState, HookAnswer, HookCall, TokenCheck};
use crate::ctx::{Ctx, Timer};
use crate::error::LoginFault;
use crate::ids::{Address, HookId, Receiver};
use crate::limits;
use crate::mail::{Answer, CheckJob, ConnectVerdict, SendEvent};
use crate::map::{BTreeMap, BTreeSet};
use crate::mutants::Mutant;
use crate::note::Note;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use core::time::Duration;
use smallvec::SmallVec;
use wukong_proto::{ReasonCode, Text};

/// Whether anybody is asked about this message.
pub fn is_asked(ctx: &Ctx, event: &SendEvent) -> bool {
    let anybody = ctx.config.hooks.checkers.iter().any(|checker| checker.channel_types.has(event.channel_type));
    anybody && !event.system && !ctx.is_system(&event.from_uid)
}

/// A message on its way through the checkers.
#[derive(Clone, Debug)]
struct Checking {
    job: Box<CheckJob>,
    /// Of the payload as it was sent.
    bytes: usize,
    /// Who is still to be asked, the next one last.
    left: SmallVec<[Receiver; 4]>,
    /// Whether it passes if the one who is being asked does not answer.
    fail_open: bool,
    deadline: Instant,
}

#[derive(Clone, Debug)]
enum About {
    Send(Checking),
    Token(Address<u64>),
}

/// A call without an answer.
#[derive(Clone, Debug)]
struct Call {
    to: Receiver,
    about: About,
    began: Instant,
    within: Duration,
}

/// The messages of one sender. A burst of them must not be what everybody else's wait behind at the checker.
#[derive(Clone, Debug, Default)]
struct Sender {
    asked: usize,
    waiting: VecDeque<Box<CheckJob>>,
    bytes: usize,
}

/// Spares senders the wait for a checker that does not answer. Failures that cost no time do not open it.
#[derive(Clone, Debug)]
struct Breaker {
    state: CheckerState,
    failures: u8,
    /// All of them were about messages of this sender, who alone is kept away then.
    only: Option<Text>,
    answered_at: Instant,
    /// While it is open: when the next call is let through.
    probe_at: Instant,
}

impl Breaker {
    const fn new(receiver: Receiver) -> Self {
        let state = CheckerState { receiver, open: false, allowed: 0, denied: 0, unanswered: 0, error: Text::EMPTY };
        Self { state, failures: 0, only: None, answered_at: Instant(0), probe_at: Instant(0) }
    }

    fn admits(&mut self, ctx: &Ctx, within: Duration, sender: Option<&Text>) -> bool {
        let open = self.state.open && (self.only.is_none() || self.only.as_ref() == sender);
        let probe = ctx.now.mono >= self.probe_at;
        let probe = ctx.plant(Mutant::BreakerNeverCloses, probe, false);
        if within.is_zero() || open && !probe {
            self.state.unanswered += 1;
            return false;
        }
        self.probe_at = ctx.now.mono + within + limits::BREAKER_PAUSE;
        true
    }

    /// `verdict`: whether the checker said yes, or why it said nothing.
    fn on_end(&mut self, ctx: &mut Ctx, call: &Call, verdict: Result<bool, Text>) {
        let (now, state) = (ctx.now.mono, &mut self.state);
        match verdict {
            Ok(yes) => {
                *(if yes { &mut state.allowed } else { &mut state.denied }) += 1;
                (self.failures, self.answered_at) = (0, now);
            }
            Err(_) => {
                // Whoever answers others is not dead, whatever one sender makes it think about.
                let waited = now.since(call.began) >= call.within / 2 && call.began >= self.answered_at;
                if waited {
                    let sender = if let About::Send(c) = &call.about { Some(&c.job.message.from_uid) } else { None };
                    self.only = sender.filter(|uid| self.failures == 0 || self.only.as_ref() == Some(uid)).cloned();
                    self.failures = self.failures.saturating_add(1);
                }
                self.probe_at = now + limits::BREAKER_PAUSE;
                state.unanswered += 1;
            }
        }
        state.open = self.failures >= limits::BREAKER_FAILURES;
        let error = verdict.err().unwrap_or_default();
        if error.is_empty() != state.error.is_empty() {
            ctx.note(Note::CheckerTurned { receiver: call.to, error: error.clone() });
        }
        state.error = error;
    }
}

/// The questions of one shard.
#[derive(Clone, Debug)]
pub struct Checks {
    calls: BTreeMap<HookId, Call>,
    deadlines: BTreeSet<(Instant, HookId)>,
    breakers: BTreeMap<Receiver, Breaker>,
    senders: BTreeMap<Text, Sender>,
    /// Their messages, and their payloads' bytes. Logins have a bound of their own, so strangers take no room from messages.
    messages: usize,
    bytes: usize,
    timer_at: Instant,
}

impl Default for Checks {
    fn default() -> Self {
        let (calls, deadlines, breakers) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        Self { calls, deadlines, breakers, senders: BTreeMap::new(), messages: 0, bytes: 0, timer_at: Instant::NEVER }
    }
}

impl Checks {
    pub fn on_send(&mut self, ctx: &mut Ctx, job: Box<CheckJob>) {
        let (uid, bytes) = (job.message.from_uid.clone(), job.message.payload.len());
        let full = |messages: usize, bytes: usize| messages >= limits::CHECKS_MAX || bytes >= limits::CHECKS_BYTES;
        let greedy =
            |s: &Sender| full(limits::CHECKS_SHARE * (s.asked + s.waiting.len()), limits::CHECKS_SHARE * s.bytes);
        if full(self.messages, self.bytes) || self.senders.get(&uid).is_some_and(greedy) {
            ctx.counters.queue_refusals += 1;
            return decide(ctx, &job, Err(ReasonCode::RATE_LIMIT));
        }
        let sender = self.senders.entry(uid.clone()).or_default();
        (self.messages, self.bytes, sender.bytes) = (self.messages + 1, self.bytes + bytes, sender.bytes + bytes);
        sender.waiting.push_back(job);
        self.begin(ctx, &uid);
    }

    /// Those of a sender's messages whose turn it is.
    fn begin(&mut self, ctx: &mut Ctx, uid: &Text) {
        let most = limits::checks_at_once(ctx.config.shards);
        while let Some(sender) = self.senders.get_mut(uid).filter(|sender| sender.asked < most) {
            let Some(job) = sender.waiting.pop_front() else {
                if sender.asked == 0 {
                    self.senders.remove(uid);
                }
                return;
            };
            sender.asked += 1;
            let asked = ctx.config.hooks.checkers.iter().filter(|c| c.channel_types.has(job.message.channel_type));
            let left = asked.rev().map(|checker| checker.receiver).collect();
            let (bytes, deadline) = (job.message.payload.len(), ctx.now.mono + limits::CHECKS_TIMEOUT);
            let checking = Checking { job, bytes, left, fail_open: false, deadline };
            if checking.job.deadline <= ctx.now.mono {
                self.end(ctx, &checking, Err(ReasonCode::SYSTEM_ERROR));
            } else {
                self.go_on(ctx, checking);
            }
        }
    }

    fn end(&mut self, ctx: &mut Ctx, checking: &Checking, payload: Result<Bytes, ReasonCode>) {
        let sender = self.senders.get_mut(&checking.job.message.from_uid).expect("it stays while it is asked about");
        (sender.asked, sender.bytes) = (sender.asked - 1, sender.bytes - checking.bytes);
        (self.messages, self.bytes) = (self.messages - 1, self.bytes - checking.bytes);
        decide(ctx, &checking.job, payload);
    }

    /// Asks the next checker, or lets the message pass.
    fn go_on(&mut self, ctx: &mut Ctx, mut checking: Checking) {
        while let Some(to) = checking.left.pop() {
            let Some(checker) = ctx.config.hooks.checkers.iter().find(|c| c.receiver == to) else { continue };
            let within = checker.timeout.min(checking.deadline.since(ctx.now.mono));
            checking.fail_open = checker.fail_open.has(checking.job.message.channel_type);
            if self.breaker(to).admits(ctx, within, Some(&checking.job.message.from_uid)) {
                let what = Asked::Send(Box::new(checking.job.message.clone()));
                return self.call(ctx, HookCall { to, within, what }, About::Send(checking));
            }
            if !checking.fail_open {
                return self.end(ctx, &checking, Err(ReasonCode::SYSTEM_ERROR));
            }
        }
        self.end(ctx, &checking, Ok(checking.job.message.payload.clone()));
    }

    pub fn on_token(&mut self, ctx: &mut Ctx, back: Address<u64>, check: Box<TokenCheck>) {
        let (to, within) = (Receiver::TOKEN_CHECK, ctx.config.hooks.token_check.unwrap_or_default());
        if self.breaker(to).admits(ctx, within, None) {
            return self.call(ctx, HookCall { to, within, what: Asked::Token(check) }, About::Token(back));
        }
        ctx.answer(back.shard, Answer::Token { auth: back.who, level: Err(ConnectVerdict::Unavailable) });
    }

    fn breaker(&mut self, of: Receiver) -> &mut Breaker {
        self.breakers.entry(of).or_insert_with(|| Breaker::new(of))
    }

    fn call(&mut self, ctx: &mut Ctx, call: HookCall, about: About) {
        let (to, began, within) = (call.to, ctx.now.mono, call.within);
        let id = ctx.call_out(call);
        self.calls.insert(id, Call { to, about, began, within });
        self.deadlines.insert((began + within, id));
        let at = self.timer_at.min(began + within);
        ctx.arm(Timer::Checks, &mut self.timer_at, at);
    }

    /// False: it is no call of these.
    pub fn on_answer(&mut self, ctx: &mut Ctx, id: HookId, answer: &HookAnswer) -> bool {
        let Some(call) = self.calls.remove(&id) else { return false };
        self.deadlines.remove(&(call.began + call.within, id));
        let verdict = match (&call.about, answer) {
            (About::Send(_), HookAnswer::Allowed(_)) | (About::Token(_), HookAnswer::LoggedIn { .. }) => Ok(true),
            (_, HookAnswer::Denied(_)) => Ok(false),
            _ => Err(super::error_of(answer)),
        };
        let answer = verdict.is_ok().then_some(answer);
        self.breaker(call.to).on_end(ctx, &call, verdict);
        match call.about {
            About::Send(checking) => {
                let uid = checking.job.message.from_uid.clone();
                self.on_verdict(ctx, checking, answer);
                self.begin(ctx, &uid);
            }
            About::Token(back) => {
                let level = match answer {
                    Some(HookAnswer::LoggedIn { level }) => Ok(u8::from(*level == 1)),
                    Some(_) => Err(ConnectVerdict::Refused(LoginFault::Token)),
                    None => Err(ConnectVerdict::Unavailable),
                };
                ctx.answer(back.shard, Answer::Token { auth: back.who, level });
            }
        }
        true
    }

    fn on_verdict(&mut self, ctx: &mut Ctx, mut checking: Checking, answer: Option<&HookAnswer>) {
        match answer {
            Some(HookAnswer::Denied(reason)) => {
                // A refusal must not read as a promise.
                let reason = if reason.0 <= ReasonCode::SUCCESS.0 { ReasonCode::NOT_ALLOW_SEND } else { *reason };
                return self.end(ctx, &checking, Err(reason));
            }
            // No failure, which might let the message pass as it was.
            Some(HookAnswer::Allowed(Some(payload))) if payload.len() > limits::PAYLOAD_MAX => {
                return self.end(ctx, &checking, Err(ReasonCode::SYSTEM_ERROR));
            }
            Some(HookAnswer::Allowed(Some(payload))) => checking.job.message.payload = payload.clone(),
            None if !checking.fail_open => return self.end(ctx, &checking, Err(ReasonCode::SYSTEM_ERROR)),
            _ => {}
        }
        self.go_on(ctx, checking);
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
        while let Some((at, id)) = self.deadlines.first().copied() {
            if at > ctx.now.mono {
                return ctx.arm(Timer::Checks, &mut self.timer_at, at);
            }
            self.on_answer(ctx, id, &super::NO_ANSWER);
        }
    }

    pub fn states(&self, ctx: &Ctx) -> Vec<CheckerState> {
        let hooks = &ctx.config.hooks;
        let all = hooks.checkers.iter().map(|c| c.receiver).chain(hooks.token_check.map(|_| Receiver::TOKEN_CHECK));
        all.map(|of| self.breakers.get(&of).cloned().unwrap_or(Breaker::new(of)).state).collect()
    }

    /// Nothing, when all are answered.
    pub fn under_way(&self) -> usize {
        self.calls.len() + self.senders.len() + self.messages + self.bytes
    }
}

fn decide(ctx: &mut Ctx, job: &CheckJob, payload: Result<Bytes, ReasonCode>) {
    let (channel, message_id) = (job.back.who, job.message.message_id);
    ctx.answer(job.back.shard, Answer::Checked { channel, message_id, payload: Box::new(payload) });
}
