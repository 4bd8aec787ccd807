//! SENDs of this shard's connections and calls, kept until their channels have answered (semantics 4.4.7).
//!
//! Those of one sender to one channel are a series, which goes out in rounds, each by one route. A round ends when the route changes or a
//! SEND is not taken. The next one begins with the oldest SEND, and not before all of the last are answered or given up for lost.
//! What is kept when a SEND gets RateLimit shares that answer instead of being sent again: each round would wait its turn in the full queue.

use super::orphans::Orphans;
use super::{Ctx, RunKey, Timer};
use crate::ids::{ChannelKey, ConnId, Home, ShardAddr, SlotId};
use crate::limits;
use crate::mail::{Forward, SendEvent, SendOutcome, Work, WorkClass};
use crate::map::{BTreeMap, BTreeSet, Map, hasher};
use crate::mutants::Mutant;
use crate::route::Route;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Waits,
    /// At this place of the present round.
    Sent(u64),
    /// Its ack waits for that of an earlier SEND that was repeated (INV-8).
    Done(SendOutcome),
}

#[derive(Clone, Debug)]
struct Kept {
    event: Box<SendEvent>,
    /// Ascends over all series.
    number: u64,
    state: State,
    was_sent: bool,
    /// Nobody knows what became of an earlier attempt.
    in_doubt: bool,
    /// For the next attempt. `None`: the last one may have used it up, and another has not been given yet.
    message_id: Option<i64>,
}

#[derive(Clone, Debug)]
struct Series {
    key: (Text, Option<ChannelKey>),
    slot: SlotId,
    /// In the order in which they came.
    kept: VecDeque<Kept>,
    /// How many of them wait, and how many are sent.
    waiting: usize,
    sent: usize,
    round: u32,
    route: Route,
    next_place: u64,
    /// The round has ended. By the same route the next one does not begin before this.
    again_at: Option<Instant>,
    /// The slot has another leader: until when the former one may still answer.
    grace: Instant,
    /// The number of the last SEND that was kept when one got RateLimit.
    limited_up_to: u64,
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Forwards {
    by_key: Map<(Text, Option<ChannelKey>), u64>,
    series: BTreeMap<u64, Box<Series>>,
    /// Series whose far leader had no credit.
    uncredited: BTreeSet<(ShardAddr, u64)>,
    orphans: Orphans,
    bytes: usize,
    bytes_by_slot: Vec<usize>,
    next: u64,
    timer_at: Instant,
}

impl Forwards {
    pub fn new(slots: u16, hash_seed: u64) -> Self {
        Self {
            by_key: Map::with_hasher(hasher(hash_seed)),
            series: BTreeMap::new(),
            uncredited: BTreeSet::new(),
            orphans: Orphans::default(),
            bytes: 0,
            bytes_by_slot: alloc::vec![0; usize::from(slots)],
            next: 0,
            timer_at: Instant::NEVER,
        }
    }

    /// The number of the series to which it belongs.
    fn keep(&mut self, slot: SlotId, event: Box<SendEvent>) -> u64 {
        self.bytes += event.size();
        self.bytes_by_slot[usize::from(slot.0)] += event.size();
        self.next += 1;
        let key = (event.from_uid.clone(), event.channel.clone());
        let number = *self.by_key.entry(key.clone()).or_insert(self.next);
        let series = self.series.entry(number).or_insert_with(|| Box::new(Series::new(key, slot)));
        series.waiting += 1;
        let (message_id, state) = (Some(event.message_id), State::Waits);
        series.kept.push_back(Kept { event, number: self.next, message_id, state, was_sent: false, in_doubt: false });
        number
    }
}

impl Series {
    fn new(key: (Text, Option<ChannelKey>), slot: SlotId) -> Self {
        let (kept, route, grace) = (VecDeque::new(), Route::default(), Instant::NEVER);
        let (again_at, limited_up_to) = (None, 0);
        Self { key, slot, kept, waiting: 0, sent: 0, round: 0, route, next_place: 0, again_at, grace, limited_up_to }
    }

    fn set(&mut self, at: usize, state: State) {
        let before = core::mem::replace(&mut self.kept[at].state, state);
        self.waiting = self.waiting + usize::from(state == State::Waits) - usize::from(before == State::Waits);
        self.sent =
            self.sent + usize::from(matches!(state, State::Sent(_))) - usize::from(matches!(before, State::Sent(_)));
    }

    /// Its connection or call is answered.
    fn finish(&mut self, ctx: &mut Ctx, at: usize, outcome: SendOutcome) {
        self.set(at, State::Done(outcome));
        let Some(Kept { event, .. }) = self.kept.remove(at) else { return };
        ctx.forwards.bytes -= event.size();
        ctx.forwards.bytes_by_slot[usize::from(self.slot.0)] -= event.size();
        ctx.counters.sends_unknown += u64::from(outcome == SendOutcome::Unknown);
        if matches!(outcome, SendOutcome::Unknown | SendOutcome::Refused(ReasonCode::SYSTEM_ERROR)) {
            ctx.forwards.orphans.on_failed(ctx.now.mono, &event);
        }
        ctx.end_send(&event, outcome);
    }

    /// See [`Orphans`].
    fn give_up_orphans(&mut self, ctx: &mut Ctx) {
        for at in (0..self.kept.len()).rev() {
            if self.kept[at].state == State::Waits && ctx.forwards.orphans.would_overtake(&self.kept[at].event) {
                self.finish(ctx, at, SendOutcome::Unknown);
            }
        }
    }

    /// Whether it shares the RateLimit of another one: see the module. A refusal would say of one in doubt that it is not stored, and a call
    /// may have been answered already, so these are repeated all the same.
    fn is_limited(&self, at: usize) -> bool {
        let kept = &self.kept[at];
        kept.number <= self.limited_up_to && !kept.in_doubt && kept.event.conn.who.call().is_none()
    }

    fn refuse_limited(&mut self, ctx: &mut Ctx, at: usize) {
        ctx.counters.queue_refusals += 1;
        self.finish(ctx, at, SendOutcome::Refused(ReasonCode::RATE_LIMIT));
    }

    /// One of the series got RateLimit.
    fn limit(&mut self, ctx: &mut Ctx) {
        if ctx.mutant(Mutant::RoundsBehindFullChannel) {
            return;
        }
        self.limited_up_to = ctx.forwards.next;
        let mut at = 0;
        while self.waiting > 0 && at < self.kept.len() {
            if self.kept[at].state == State::Waits && self.is_limited(at) {
                self.refuse_limited(ctx, at);
            } else {
                at += 1;
            }
        }
    }

    fn on_outcome(&mut self, ctx: &mut Ctx, at: usize, outcome: SendOutcome) {
        let now = ctx.now.mono;
        self.again_at = self.again_at.max(match outcome {
            SendOutcome::Taken { .. } => None,
            SendOutcome::Refused(_) | SendOutcome::Behind => Some(now),
            SendOutcome::Moved | SendOutcome::Unknown => Some(now + limits::FORWARD_PAUSE),
        });
        ctx.counters.sends_moved += u64::from(outcome == SendOutcome::Moved);
        ctx.counters.sends_behind_gap += u64::from(outcome == SendOutcome::Behind);
        let kept = &self.kept[at];
        let comes_first = |k: &Kept| k.in_doubt || matches!(k.state, State::Done(_));
        // Only a log knows a message again, and only by its number.
        let repeatable = !kept.event.client_msg_no.is_empty() && !kept.event.flags.no_persist();
        match outcome {
            SendOutcome::Taken { .. } if self.kept.range(..at).any(comes_first) => self.set(at, State::Done(outcome)),
            // A refusal would say that it is not stored.
            SendOutcome::Refused(_) if kept.in_doubt => self.finish(ctx, at, SendOutcome::Unknown),
            SendOutcome::Unknown if repeatable => {
                self.kept[at].in_doubt = true;
                self.kept[at].message_id = None;
                self.set(at, State::Waits);
            }
            SendOutcome::Moved | SendOutcome::Behind if self.is_limited(at) => self.refuse_limited(ctx, at),
            SendOutcome::Moved | SendOutcome::Behind => self.set(at, State::Waits),
            SendOutcome::Taken { .. } | SendOutcome::Refused(_) | SendOutcome::Unknown => self.finish(ctx, at, outcome),
        }
    }

    /// No answer of this round is awaited any more.
    fn lose_round(&mut self, ctx: &mut Ctx) {
        for at in (0..self.kept.len()).rev() {
            if matches!(self.kept[at].state, State::Sent(_)) {
                self.on_outcome(ctx, at, SendOutcome::Unknown);
            }
        }
    }

    /// Whether SENDs may leave, if need be in a new round.
    fn follow_route(&mut self, ctx: &mut Ctx) -> bool {
        let (now, route) = (ctx.now.mono, ctx.routes.get(self.slot));
        if route == self.route && self.again_at.is_none() {
            return route.leader != ShardAddr::NOWHERE;
        }
        if route != self.route && route.leader != ShardAddr::NOWHERE {
            self.grace = self.grace.min(now + limits::FORWARD_GRACE);
        }
        if self.grace <= now {
            self.lose_round(ctx);
        }
        if self.sent > 0 || (route == self.route && self.again_at > Some(now)) {
            return false;
        }
        if ctx.mutant(Mutant::RepeatsOutOfOrder) {
            self.kept.make_contiguous().reverse();
        }
        self.round = self.round.wrapping_add(1);
        (self.route, self.next_place, self.again_at, self.grace) = (route, 0, None, Instant::NEVER);
        route.leader != ShardAddr::NOWHERE
    }

    /// Answers those in front that are done or overdue.
    fn release(&mut self, ctx: &mut Ctx) {
        while let Some(first) = self.kept.front() {
            match first.state {
                State::Done(outcome) => self.finish(ctx, 0, outcome),
                _ if first.event.deadline <= ctx.now.mono => self.finish(ctx, 0, SendOutcome::Unknown),
                _ => return,
            }
        }
    }

    fn send_waiting(&mut self, ctx: &mut Ctx, series: u64) {
        let Route { epoch, leader } = self.route;
        // From behind: nearly always it is the last one alone.
        let waiting = (0..self.kept.len()).rev().filter(|at| self.kept[*at].state == State::Waits);
        let Some(first) = waiting.take(self.waiting).last() else { return };
        for at in first..self.kept.len() {
            let kept = &mut self.kept[at];
            if kept.state != State::Waits {
                continue;
            }
            if !ctx.is_near(leader) && !ctx.has_credit(leader, WorkClass::Route) {
                ctx.forwards.uncredited.insert((leader, series));
                return;
            }
            let Some(message_id) = kept.message_id else { return ctx.run.push_back(RunKey::RepeatIds(series)) };
            let mut event = kept.event.clone();
            event.forward = Some(Forward { series, round: self.round, place: self.next_place, epoch, message_id });
            if ctx.mutant(Mutant::ResentUnderNewNumber) && kept.in_doubt {
                event.client_msg_no = Text::from(alloc::format!("{}", event.message_id));
            }
            ctx.counters.sends_repeated += u64::from(core::mem::replace(&mut kept.was_sent, true));
            if ctx.mutant(Mutant::ForwardTwice) {
                ctx.send_attempt(leader, event.clone());
            }
            ctx.send_attempt(leader, event);
            self.set(at, State::Sent(self.next_place));
            self.next_place += 1;
        }
    }
}

impl Ctx {
    /// Whether a SEND for this slot can be forwarded or kept. Slots that take nothing leave the others their part of the room.
    pub fn may_forward(&self, home: Home) -> bool {
        let of_slot = self.forwards.bytes_by_slot[usize::from(home.slot.0)];
        let most = limits::SENDS_KEPT_BYTES_MAX;
        let full = self.forwards.bytes >= most && of_slot >= most / usize::from(self.config.slots);
        let burst = !self.is_near(home.shard) && of_slot < limits::FORWARD_BURST_BYTES;
        !full && (burst || home.shard == ShardAddr::NOWHERE || self.has_credit(home.shard, WorkClass::Route))
    }

    /// Hands a SEND to the authority of its channel, which is at home there.
    pub fn forward(&mut self, home: Home, event: Box<SendEvent>) {
        if !self.may_forward(home) {
            self.counters.queue_refusals += 1;
            self.counters.forwards_refused += 1;
            return self.end_send(&event, SendOutcome::Refused(ReasonCode::RATE_LIMIT));
        }
        self.counters.sends_routed += 1;
        if self.config.alone() {
            return self.work(home.shard, Work::ChannelSend(event));
        }
        let number = self.forwards.keep(home.slot, event);
        self.step_series(number, |_, _| {});
        self.arm_forwards();
    }

    fn send_attempt(&mut self, to: ShardAddr, event: Box<SendEvent>) {
        self.counters.sends_forwarded += u64::from(!self.is_near(to));
        self.work(to, Work::ChannelSend(event));
    }

    /// Changes a series, and does what follows from that.
    fn step_series(&mut self, number: u64, change: impl FnOnce(&mut Self, &mut Series)) {
        let Some(mut series) = self.forwards.series.remove(&number) else { return };
        change(self, &mut series);
        let open = series.follow_route(self);
        series.release(self);
        if open && series.waiting > 0 && self.forwards.orphans.may_overtake(self.now.mono) {
            series.give_up_orphans(self);
        }
        if series.kept.is_empty() {
            self.forwards.by_key.remove(&series.key);
            return;
        }
        if open {
            series.send_waiting(self, number);
        }
        self.forwards.series.insert(number, series);
    }

    fn step_all_series(&mut self, change: impl Fn(&mut Self, &mut Series)) {
        self.forwards.uncredited.clear();
        for number in self.forwards.series.keys().copied().collect::<Vec<_>>() {
            self.step_series(number, &change);
        }
    }

    /// An authority answered. What it says of an earlier round is not heard: the repeat gets an answer of its own.
    pub fn on_forwarded(&mut self, number: u64, round: u32, place: u64, outcome: SendOutcome) {
        self.step_series(number, |ctx, series| {
            if series.round == round
                && let Some(at) = series.kept.iter().position(|kept| kept.state == State::Sent(place))
            {
                series.on_outcome(ctx, at, outcome);
                if outcome == SendOutcome::Refused(ReasonCode::RATE_LIMIT) {
                    series.limit(ctx);
                }
            }
        });
    }

    /// Gives the repeats of a series new ids, and sends them. If `next` runs out, the timer tries again.
    pub fn renew_ids(&mut self, number: u64, mut next: impl FnMut(&mut Self, ConnId) -> Option<i64>) -> usize {
        let Some(mut series) = self.forwards.series.remove(&number) else { return 1 };
        let renewed = series.kept.iter_mut().all(|kept| {
            kept.message_id = kept.message_id.or_else(|| next(self, kept.event.conn.who));
            kept.message_id.is_some()
        });
        self.forwards.series.insert(number, series);
        if renewed {
            self.step_series(number, |_, _| {});
        }
        1
    }

    /// This shard has given credit for SENDs back.
    pub(super) fn credit_forwards(&mut self, leader: ShardAddr) {
        while let Some(key) = self.forwards.uncredited.range((leader, 0)..=(leader, u64::MAX)).next().copied()
            && self.has_credit(leader, WorkClass::Route)
        {
            self.forwards.uncredited.remove(&key);
            self.step_series(key.1, |_, _| {});
        }
    }

    /// A connection has ended with SENDs unanswered.
    pub fn orphan_forwards(&mut self, conn: ConnId) {
        if !self.config.alone() {
            self.forwards.orphans.on_ended(self.now.mono, conn);
        }
    }

    /// A SEND has failed before it was forwarded.
    pub fn fail_unforwarded(&mut self, event: &SendEvent) {
        if !self.config.alone() {
            self.forwards.orphans.on_failed(self.now.mono, event);
        }
    }

    /// Routes have changed.
    pub fn reroute_forwards(&mut self) {
        self.step_all_series(|_, _| {});
    }

    /// No answer of this process comes any more. Its routes are vacated.
    pub fn unlink_forwards(&mut self, process: ShardAddr) {
        self.step_all_series(|ctx, series| {
            if series.route.leader.is_beside(process) {
                series.lose_round(ctx);
            }
        });
    }

    /// Deadlines, pauses and graces are looked at together, as long as anything is kept.
    pub fn on_forwards_timer(&mut self) {
        self.forwards.timer_at = Instant::NEVER;
        self.forwards.orphans.sweep(self.now.mono);
        self.step_all_series(|_, _| {});
        self.arm_forwards();
    }

    fn arm_forwards(&mut self) {
        let mut armed = self.forwards.timer_at;
        if armed == Instant::NEVER && !self.forwards.series.is_empty() {
            self.arm(Timer::Forwards, &mut armed, self.now.mono + limits::FORWARD_PAUSE);
            self.forwards.timer_at = armed;
        }
    }

    /// What is kept.
    pub fn forwards_under_way(&self) -> [(&'static str, usize); 2] {
        let Forwards { by_key, uncredited, bytes, .. } = &self.forwards;
        [("series of SENDs", by_key.len() + uncredited.len()), ("bytes of SENDs that are kept", *bytes)]
    }
}
