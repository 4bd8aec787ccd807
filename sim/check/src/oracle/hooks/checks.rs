//! INV-52: a message exists only with the verdicts that were given for that very message, and with the payload that they left. Without a
//! verdict the policy decides, within the time that checkers have; a checker is passed over only while its circuit breaker may be open.
//! Order and resends are judged as ever (`fifo`, `refusal`, `idempotent`).

use crate::clock::MS;
use crate::history::hooks::{Exchange, Passed};
use crate::history::model::Maybe;
use crate::history::payloads::{payload, tag};
use crate::history::troubles::Troubles;
use crate::history::{BACK_END, History, IntentIx, Violation};
use crate::oracle::{Logs, broken, first_read};
use crate::scenario::hooks::Checker;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::ApiRequest;
use wukong_api::api::hooks::HookAnswer;
use wukong_api::ids::{Receiver, channel_type};
use wukong_api::limits::{BREAKER_FAILURES, BREAKER_PAUSE, CHECKS_TIMEOUT, checks_at_once};
use wukong_proto::{ReasonCode, Text};

const NAME: &str = "INV-52";
const BUDGET: u64 = CHECKS_TIMEOUT.as_nanos() as u64;
const PAUSE: u64 = BREAKER_PAUSE.as_nanos() as u64;
/// A shard that nothing holds up notices a deadline within this.
const NOTICED: u64 = 100 * MS;

/// The calls to checkers. Other oracles ask here what a checker explains.
pub struct Checks<'a> {
    h: &'a History,
    by_sender: BTreeMap<&'a Text, Vec<&'a Exchange>>,
    by_message: BTreeMap<i64, Vec<&'a Exchange>>,
    /// By checker, process and shard.
    by_breaker: BTreeMap<(Receiver, u64, u8), Vec<&'a Exchange>>,
    /// When a breaker of a checker may have kept messages from it.
    open: Vec<(Receiver, u64, u64)>,
}

impl<'a> Checks<'a> {
    pub fn of(h: &'a History) -> Self {
        let (by_sender, by_message, by_breaker) = Default::default();
        let mut all = Self { h, by_sender, by_message, by_breaker, open: Vec::new() };
        for (x, check) in h.hooks.exchanges.iter().filter_map(|x| Some((x, x.check()?))) {
            all.by_sender.entry(&check.from_uid).or_default().push(x);
            all.by_message.entry(check.message_id).or_default().push(x);
            all.by_breaker.entry((x.call.to, x.process, x.shard)).or_default().push(x);
        }
        let troubles = Troubles::of(h);
        all.open = all.by_breaker.values().flat_map(|calls| may_be_open(&troubles, calls)).collect();
        all
    }

    fn of_sender(&self, intent: IntentIx) -> impl Iterator<Item = &&'a Exchange> {
        self.by_sender.get(&self.h.users[self.h.intents[intent as usize].from as usize]).into_iter().flatten()
    }

    /// Calls about a message, until `to`.
    fn about(&self, intent: IntentIx, to: u64) -> impl Iterator<Item = &&'a Exchange> {
        self.of_sender(intent).filter(move |x| x.at <= to && x.check().and_then(|c| tag(&c.payload)) == Some(intent))
    }

    fn checkers(&self, intent: IntentIx) -> impl Iterator<Item = &'a Checker> {
        let kind = self.h.intents[intent as usize].channel.map(|c| self.h.channels[c as usize].key.kind);
        self.h.hooks.checkers.iter().filter(move |c| Some(c.without) != kind)
    }

    /// Its breaker may have been open, or those before it may have used up the time.
    fn may_skip(&self, checker: &Checker, from: u64, to: u64) -> bool {
        let open = self.open.iter().any(|(of, a, b)| *of == checker.receiver() && *a <= to && from <= *b);
        open || to.saturating_sub(from) >= BUDGET / 1000 * 999
    }

    /// A checker gave this reason for this message.
    pub fn denied(&self, intent: IntentIx, reason: ReasonCode, to: u64) -> bool {
        self.about(intent, to).any(|x| x.heard.as_ref().is_some_and(|(_, a)| *a == HookAnswer::Denied(reason)))
    }

    /// A checker without whose verdict nothing passes may have given none; or the message waited too long for its turn among its sender's.
    pub fn unanswered(&self, intent: IntentIx, from: u64, to: u64) -> bool {
        let ahead = self.of_sender(intent).filter(|x| x.at <= to && x.over() >= from).count();
        (to - from >= BUDGET && ahead >= checks_at_once(self.h.shards))
            || self.checkers(intent).filter(|c| !c.open).any(|c| {
                self.about(intent, to).any(|x| x.call.to == c.receiver() && !x.succeeded())
                    || self.may_skip(c, from, to)
            })
    }

    /// Until when calls that were made before `to` may have held back the sender of a message.
    pub fn held(&self, intent: IntentIx, to: u64) -> u64 {
        self.of_sender(intent).filter(|x| x.at <= to).map(|x| x.over()).max().unwrap_or(0)
    }

    /// A cluster checks a SEND each time that it is repeated (semantics 4.4.7): one of these rounds has to explain the message.
    fn passes(&self, id: i64, p: &Passed, from: u64, asked: Maybe) -> Result<(), String> {
        let calls = self.by_message.get(&id).map_or(&[][..], Vec::as_slice);
        if self.h.is_cluster() && rounds(calls).iter().any(|round| self.follows(round, p, from, asked).is_ok()) {
            return Ok(());
        }
        self.follows(calls, p, from, asked)
    }

    /// Follows a message that exists through its checkers.
    fn follows(&self, calls: &[&Exchange], p: &Passed, from: u64, asked: Maybe) -> Result<(), String> {
        let mut payloads = vec![Bytes::from(payload(p.intent, self.h.intents[p.intent as usize].bytes))];
        let mut left = calls.iter().peekable();
        for checker in self.checkers(p.intent).filter(|_| asked.yes && !(asked.no && calls.is_empty())) {
            let Some((x, check)) =
                left.next_if(|x| x.call.to == checker.receiver()).and_then(|x| Some((x, x.check()?)))
            else {
                if checker.open && self.may_skip(checker, from, p.at) {
                    continue;
                }
                return Err(format!("checker {} was not asked", checker.to));
            };
            if !payloads.contains(&check.payload) || x.over() > p.at {
                return Err(format!("checker {} was shown another payload, or not waited for", checker.to));
            }
            payloads.clear();
            if let Some((_, HookAnswer::Allowed(changed))) = &x.heard {
                payloads.push(changed.as_ref().unwrap_or(&check.payload).clone());
            }
            payloads.extend((checker.open && !x.succeeded()).then(|| check.payload.clone()));
        }
        if let Some(x) = left.next() {
            return Err(format!("{:?} was not to be asked, or not again", x.call.to));
        }
        payloads.contains(&p.payload).then_some(()).ok_or_else(|| format!("its verdicts allow {payloads:?}"))
    }
}

/// What may have been one round of the checks of a message: calls of one process, in their order, at most one to a checker. Rounds overlap
/// when a SEND is repeated while a checker has not answered.
fn rounds<'a>(calls: &[&'a Exchange]) -> Vec<Vec<&'a Exchange>> {
    let mut rounds = vec![Vec::<&Exchange>::new()];
    for x in calls {
        let open = rounds.iter().filter(|r| r.iter().all(|y| y.process == x.process && y.call.to != x.call.to));
        rounds.extend(open.map(|round| [round, &[*x][..]].concat()).collect::<Vec<_>>());
    }
    rounds
}

/// After enough failures in a row: for a pause behind each further one, and while a trial is under way; never behind a verdict.
fn may_be_open(troubles: &Troubles, calls: &[&Exchange]) -> Vec<(Receiver, u64, u64)> {
    let mut by_end = calls.to_vec();
    by_end.sort_by_key(|x| x.over());
    let (mut spans, mut failures) = (Vec::<(Receiver, u64, u64)>::new(), 0);
    for (n, x) in by_end.iter().enumerate() {
        failures += usize::from(!x.succeeded());
        if failures >= usize::from(BREAKER_FAILURES) {
            spans.push((x.call.to, x.at, troubles.due(x.over(), NOTICED).saturating_add(PAUSE + NOTICED)));
        }
        if x.succeeded() && failures >= usize::from(BREAKER_FAILURES) {
            // Another sender's verdict can end the row of failures before the trial of the one who is kept away has ended.
            let opened = by_end[n - failures + usize::from(BREAKER_FAILURES) - 1].over();
            let trials = by_end[n + 1..].iter().filter(|trial| (opened..x.over()).contains(&trial.at));
            spans.extend(trials.map(|trial| (x.call.to, trial.at, x.over())));
        }
        if x.succeeded() && std::mem::take(&mut failures) > 0 {
            spans.iter_mut().for_each(|span| span.2 = span.2.min(x.over()));
        }
    }
    spans
}

/// A checker that has let enough calls run out, and answers nothing, is asked once in a pause. Calls about one sender
/// do that for this sender alone.
fn opens(troubles: &Troubles, calls: &[&Exchange]) -> Result<(), Violation> {
    let (mut heard, mut silent) = (0, Vec::<(&Exchange, u64)>::new());
    for x in calls {
        let is_other = |o: &Exchange| silent.first().is_some_and(|(first, _)| sender(first) != sender(o));
        let enough = silent.iter().position(|(o, _)| is_other(o)).or((!is_other(x)).then_some(0));
        let open = enough.and_then(|n| silent.get(n.max(usize::from(BREAKER_FAILURES) - 1))).map(|(_, over)| *over);
        if let (Some(open), Some((before, _))) = (open, silent.last())
            && before.at > open
            && x.at < before.at + PAUSE / 100 * 99
        {
            return broken(NAME, x.at, format!("{:?} has not answered since {heard}, and is asked as ever", x.call.to));
        }
        if let Some((at, _)) = &x.heard {
            heard = heard.max(*at);
            silent.clear();
        } else if x.at > heard {
            let over = troubles.due(x.deadline(), NOTICED).max(silent.last().map_or(0, |(_, over)| *over));
            silent.push((x, over));
        }
    }
    Ok(())
}

fn sender(x: &Exchange) -> Option<&Text> {
    x.check().map(|check| &check.from_uid)
}

/// A call says who sends what where, and has no more time than it may.
fn is_sound(h: &History, x: &Exchange, first: u64) -> Option<bool> {
    let (check, within) = (x.check()?, x.call.within.as_nanos() as u64);
    let i = h.intents.get(tag(&check.payload)? as usize)?;
    let timeout = h.hooks.checkers.iter().find(|c| c.receiver() == x.call.to)?.timeout.0;
    let kind = h.channels[i.channel? as usize].key.kind;
    let named = kind != channel_type::PERSON || check.channel_id == h.shown(i.channel?, i.from);
    let message = check.from_uid == h.users[i.from as usize] && (i.no.is_empty() || check.client_msg_no == i.no);
    Some(named && message && check.channel_type == kind && within <= timeout && x.deadline() <= first + BUDGET + 5 * MS)
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    if h.hooks.checkers.is_empty() {
        return Ok(0);
    }
    let (checks, first, troubles) = (Checks::of(h), first_read(h), Troubles::of(h));
    for calls in checks.by_message.values() {
        let began = |x: &Exchange| if h.is_cluster() { x.at } else { calls[0].at };
        if let Some(x) = calls.iter().find(|x| is_sound(h, x, began(x)) != Some(true)) {
            return broken(NAME, x.at, format!("not what was sent, or beyond its time: {:?}", x.call));
        }
    }
    checks.by_breaker.values().try_for_each(|calls| opens(&troubles, calls))?;
    let wanted = h.calls.iter().filter(|c| matches!(&c.request, ApiRequest::Send(q) if q.check));
    let wanted: BTreeSet<IntentIx> = wanted.filter_map(|c| c.intent).collect();
    for (id, p) in h.hooks.passed.iter().chain(h.hooks.passed_anew.iter().map(|((id, _), p)| (id, p))) {
        let (i, from) = (&h.intents[p.intent as usize], first[p.intent as usize]);
        let system = h.model().is_system(&h.users[i.from as usize], from, p.at);
        let asked = Maybe::is(i.device != BACK_END || wanted.contains(&p.intent)).and(system.not());
        if let Err(why) = checks.passes(*id, p, from, asked) {
            let shown = p.payload.slice(..p.payload.len().min(24));
            return broken(NAME, p.at, format!("message {} exists (id {id}, {shown:?}), and {why}", p.intent));
        }
    }
    Ok(h.hooks.passed.len() as u64)
}
