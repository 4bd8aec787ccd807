//! Questions to the leaders of slots, at the shard that asks (cluster-and-raft 4.24). It keeps each until the asking machine has its one
//! answer: the leader's, or a refusal of the same kind.

use super::{Ctx, Timer};
use crate::api::Repeat;
use crate::error::Refusal;
use crate::ids::{Home, ShardAddr, SlotId};
use crate::limits;
use crate::link::mail::MailFault;
use crate::mail::{Answer, Ask, Declined, Mail, Question, Ticket, Told};
use crate::map::{BTreeMap, BTreeSet};
use crate::mutants::Mutant;
use crate::route::Route;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Each has a queue of its own: calls wait for the questions that they ask, and reads need not wait for writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Calls,
    Ordered,
    Unordered,
}

type QueueKey = (SlotId, Class);

#[derive(Clone, Debug)]
struct Kept {
    queue: QueueKey,
    question: Question,
    deadline: Instant,
    attempt: u32,
    /// Refusals that named another leader.
    moves: u32,
    /// Nobody knows what became of an earlier attempt.
    in_doubt: bool,
}

/// Questions of one class to one slot, by their numbers. All that are sent went by one route, so none overtakes another.
#[derive(Clone, Debug, Default)]
struct Queue {
    waiting: BTreeSet<u64>,
    sent: BTreeSet<u64>,
    route: Route,
    /// Its leader said that it does not serve.
    declined: bool,
    /// Whom it named instead. That is hearsay, and stays out of the table of routes.
    hint: Route,
    /// The route is not the slot's any more: until when its leader may still say what became of writes.
    grace: Option<Instant>,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Asks {
    /// In the order of their deadlines.
    kept: BTreeMap<u64, Kept>,
    queues: BTreeMap<QueueKey, Queue>,
    calls: usize,
    next: u64,
    timer_at: Instant,
}

impl Default for Asks {
    fn default() -> Self {
        Self { kept: BTreeMap::new(), queues: BTreeMap::new(), calls: 0, next: 0, timer_at: Instant::NEVER }
    }
}

impl Asks {
    /// Calls that were handed to this shard, and wait for the leaders of their slots.
    pub const fn calls(&self) -> usize {
        self.calls
    }

    pub fn under_way(&self) -> [(&'static str, usize); 3] {
        [
            ("questions to leaders", self.kept.len()),
            ("calls among them", self.calls),
            ("queues of such questions", self.queues.len()),
        ]
    }

    fn remove(&mut self, number: u64) -> Option<Kept> {
        let mut kept = self.kept.remove(&number)?;
        self.calls -= usize::from(kept.question.is_call());
        let queue = self.queues.get_mut(&kept.queue)?;
        queue.waiting.remove(&number);
        kept.in_doubt |= queue.sent.remove(&number);
        Some(kept)
    }

    /// It waits to be sent again, in its old place.
    fn take_back(&mut self, number: u64) -> Option<(&mut Kept, &mut Queue)> {
        let kept = self.kept.get_mut(&number)?;
        let queue = self.queues.get_mut(&kept.queue)?;
        queue.sent.remove(&number);
        queue.waiting.insert(number);
        Some((kept, queue))
    }

    fn sent_where(&self, which: impl Fn(&Queue) -> bool) -> Vec<u64> {
        self.queues.values().filter(|queue| which(queue)).flat_map(|queue| &queue.sent).copied().collect()
    }
}

impl Ctx {
    /// Asks the leader of the slot in which the thing in question is at home. Exactly one answer comes, if need be a refusal.
    pub fn ask(&mut self, home: Home, mut question: Question) {
        debug_assert!(question.back_mut().is_some(), "a question to a leader has its lines in mail/told.rs");
        if self.config.alone() {
            // No mail is lost and no slot moves: there is nothing to keep it for.
            return self.ask_shard(home.shard, question);
        }
        let asks = &mut self.asks;
        if asks.kept.len() >= limits::ASKS_MAX || (question.is_call() && asks.calls >= limits::CALLS_MAX) {
            return self.refuse_question(question, Refusal::Busy);
        }
        let class = match question.repeat() {
            _ if question.is_call() => Class::Calls,
            Repeat::Freely => Class::Unordered,
            Repeat::InOrder | Repeat::Never => Class::Ordered,
        };
        let (queue, deadline) = ((home.slot, class), self.now.mono + limits::ASK);
        asks.next += 1;
        asks.calls += usize::from(question.is_call());
        asks.kept.insert(asks.next, Kept { queue, question, deadline, attempt: 0, moves: 0, in_doubt: false });
        asks.queues.entry(queue).or_default().waiting.insert(asks.next);
        self.counters.questions += 1;
        self.wake_asks(deadline);
        self.advance(queue);
    }

    /// Sends what waits, as far as it can be.
    fn advance(&mut self, key: QueueKey) {
        self.follow_route(key);
        while let Some(queue) = self.asks.queues.get_mut(&key) {
            if queue.waiting.is_empty() && queue.sent.is_empty() {
                self.asks.queues.remove(&key);
                return;
            }
            let route = queue.route;
            let closed = queue.declined || queue.grace.is_some() || route.leader == ShardAddr::NOWHERE;
            if closed || queue.sent.len() >= limits::ASKS_SENT_MAX {
                return;
            }
            let Some(number) = queue.waiting.pop_first() else { return };
            if self.asks.kept.get(&number).is_some_and(|kept| !self.mail_links.has_room(route.leader, &kept.question)) {
                self.give_up(number);
                continue;
            }
            queue.sent.insert(number);
            self.send_ask(number, route);
        }
    }

    /// A queue takes the slot's newest route once nothing is under way on the old one.
    fn follow_route(&mut self, key: QueueKey) {
        let Some(queue) = self.asks.queues.get(&key) else { return };
        let (known, hint) = (self.routes.get(key.0), queue.hint);
        let route = if hint.epoch > known.epoch && self.reaches(hint.leader) { hint } else { known };
        if queue.grace.is_none() {
            if route == queue.route {
                return;
            }
            let free = |n: &u64| self.asks.kept.get(n).is_some_and(|kept| kept.question.repeat() == Repeat::Freely);
            let free: Vec<u64> = queue.sent.iter().copied().filter(free).collect();
            free.into_iter().for_each(|number| self.lose_attempt(number));
        }
        let Some(queue) = self.asks.queues.get_mut(&key) else { return };
        if queue.sent.is_empty() {
            (queue.route, queue.declined, queue.grace) = (route, false, None);
        } else {
            let until = *queue.grace.get_or_insert(self.now.mono + limits::ASK_GRACE);
            self.wake_asks(until);
        }
    }

    fn send_ask(&mut self, number: u64, route: Route) {
        let far = !self.is_near(route.leader);
        let Some(kept) = self.asks.kept.get_mut(&number) else { return };
        assert!(kept.moves <= limits::ASK_MOVES_MAX, "a question follows a bounded number of hints");
        self.counters.questions_repeated += u64::from(kept.attempt > 0);
        self.counters.questions_forwarded += u64::from(far);
        self.counters.calls_forwarded += u64::from(far && kept.question.is_call());
        kept.attempt += 1;
        let (ticket, question) = (Ticket { number, attempt: kept.attempt }, kept.question.clone());
        let ask = Ask { ticket, slot: kept.queue.0, epoch: route.epoch, deadline: kept.deadline, question };
        self.mail(route.leader, Mail::Ask(Box::new(ask)));
    }

    /// Nobody will say what became of it.
    fn lose_attempt(&mut self, number: u64) {
        if self.mutant(Mutant::AskForgotten) {
            self.asks.remove(number);
        }
        let Some((kept, _)) = self.asks.take_back(number) else { return };
        kept.in_doubt = true;
        let again = kept.question.repeat() != Repeat::Never;
        let again = self.plant(Mutant::WriteAskedTwice, again, true);
        if !again {
            self.give_up(number);
        }
    }

    fn give_up(&mut self, number: u64) {
        if let Some(kept) = self.asks.remove(number) {
            self.refuse_question(kept.question, if kept.in_doubt { Refusal::Timeout } else { Refusal::Busy });
        }
    }

    fn refuse_question(&mut self, question: Question, why: Refusal) {
        self.counters.questions_busy += u64::from(why == Refusal::Busy);
        self.counters.questions_unknown += u64::from(why == Refusal::Timeout);
        self.local.extend(question.refused(why).map(Mail::Answer));
    }

    /// A leader said what became of a question. Returns the answer for the asking machine, if this is it.
    pub fn on_told(&mut self, from: ShardAddr, told: Told) -> Option<Answer> {
        let Ticket { number, attempt } = told.ticket;
        let key = self.asks.kept.get(&number)?.queue;
        // A leader that resigns says so before its machines refuse their reads: these go to the next one instead.
        self.advance(key);
        let kept = self.asks.kept.get(&number).filter(|kept| kept.attempt == attempt)?;
        self.asks.queues.get(&key).filter(|queue| queue.route.leader == from && queue.sent.contains(&number))?;
        let in_doubt = kept.in_doubt && kept.question.repeat() != Repeat::Freely;
        let mut result = told.result;
        if result.as_ref().is_ok_and(|answer| !answer.fits(&kept.question)) {
            self.mail_links.fail(from.node(), MailFault::Implausible);
            result = Err(Declined::Unknown);
        }
        if in_doubt && let Ok(Answer::Call { answer, .. }) = &mut result {
            answer.doubt();
        }
        match &result {
            Ok(_) => _ = self.asks.remove(number),
            Err(why) => self.on_declined(number, *why),
        }
        self.advance(key);
        result.ok()
    }

    fn on_declined(&mut self, number: u64, why: Declined) {
        if self.mutant(Mutant::HintLoop)
            && matches!(why, Declined::Moved(_) | Declined::NoLeader)
            && let Some(kept) = self.asks.kept.get_mut(&number)
            && let Some(route) = self.asks.queues.get(&kept.queue).map(|queue| queue.route)
        {
            kept.moves += 1;
            return self.send_ask(number, route);
        }
        let Some((kept, queue)) = self.asks.take_back(number) else { return };
        match why {
            Declined::Moved(hint) => {
                self.counters.questions_moved += 1;
                (queue.declined, queue.hint) = (true, hint);
                kept.moves += 1;
                if kept.moves > limits::ASK_MOVES_MAX {
                    self.give_up(number);
                }
            }
            Declined::NoLeader => {
                self.counters.questions_without_leader += 1;
                queue.declined = true;
            }
            // Not asked again: what was sent behind it may have been taken.
            Declined::Busy | Declined::Unknown => {
                kept.in_doubt |= why == Declined::Unknown;
                self.give_up(number);
            }
        }
    }

    /// Routes have changed.
    pub fn reroute_asks(&mut self) {
        for key in self.asks.queues.keys().copied().collect::<Vec<_>>() {
            self.advance(key);
        }
    }

    /// No answer of this process comes any more, and none reaches it. Its routes are vacated.
    pub fn unlink_asks(&mut self, process: ShardAddr) {
        self.desk.unlink(process);
        for number in self.asks.sent_where(|queue| queue.route.leader.is_beside(process)) {
            self.lose_attempt(number);
        }
        self.reroute_asks();
    }

    /// Deadlines of questions, asked and taken, and of former leaders.
    pub fn on_asks_timer(&mut self) {
        let now = self.now.mono;
        self.asks.timer_at = Instant::NEVER;
        for number in self.asks.sent_where(|queue| queue.grace.is_some_and(|until| until <= now)) {
            self.lose_attempt(number);
        }
        while let Some((number, kept)) = self.asks.kept.first_key_value() {
            if kept.deadline > now {
                self.wake_asks(kept.deadline);
                break;
            }
            self.give_up(*number);
        }
        self.reroute_asks();
        self.expire_desk();
    }

    pub(super) fn wake_asks(&mut self, at: Instant) {
        let mut armed = self.asks.timer_at;
        if at < armed {
            self.arm(Timer::Asks, &mut armed, at);
            self.asks.timer_at = armed;
        }
    }
}
