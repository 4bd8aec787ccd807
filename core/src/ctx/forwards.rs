//! SENDs of this shard's connections and calls, kept until their channels have answered (semantics 4.4.7).
//!
//! Those of one sender to one channel are a series, which goes out in rounds, each by one route. A round ends when the route changes or a
//! SEND is not taken. The next one begins with the oldest SEND, and not before all of the last are answered or given up for lost.
//! What is kept when a SEND gets RateLimit shares that answer instead of being sent again: each round would wait its turn in the full queue.

use super::orphans::Orphans;
use super::{Ctx, RunKey, Timer};
use crate::ids::{ChannelKey, ConnId, ShardAddr, SlotId, SlotLeader};
use crate::limits;
use crate::map::{BTreeMap, BTreeSet, Map, hasher};
use crate::mutants::Mutant;
use crate::route::Route;
use crate::shard_msg::{Forward, SendEvent, SendOutcome, Work, WorkClass};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendState {
    Waiting,
    /// At this place of the present round.
    Sent(u64),
    /// Its ack waits for that of an earlier SEND that was repeated (INV-8).
    Done(SendOutcome),
}

#[derive(Clone, Debug)]
struct BufferedSend {
    event: Box<SendEvent>,
    /// Ascends over all series.
    number: u64,
    state: SendState,
    was_sent: bool,
    /// Nobody knows what became of an earlier attempt.
    outcome_unknown: bool,
    /// For the next attempt. `None`: the last one may have used it up, and another has not been given yet.
    message_id: Option<i64>,
}

#[derive(Clone, Debug)]
struct SendWindow {
    key: (Text, Option<ChannelKey>),
    slot: SlotId,
    /// In the order in which they came.
    sends: VecDeque<BufferedSend>,
    /// How many of them wait, and how many are sent.
    waiting: usize,
    sent: usize,
    attempt: u32,
    route: Route,
    next_position: u64,
    /// The round has ended. By the same route the next one does not begin before this.
    retry_at: Option<Instant>,
    /// The slot has another leader: until when the former one may still answer.
    grace_deadline: Instant,
    /// The number of the last SEND that was kept when one got RateLimit.
    rate_limited_up_to: u64,
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Forwards {
    by_key: Map<(Text, Option<ChannelKey>), u64>,
    windows: BTreeMap<u64, Box<SendWindow>>,
    /// Series whose far leader had no credit.
    awaiting_credit: BTreeSet<(ShardAddr, u64)>,
    orphans: Orphans,
    bytes: usize,
    bytes_by_slot: Vec<usize>,
    last_number: u64,
    timer_at: Instant,
}

impl Forwards {
    pub fn new(slots: u16, hash_seed: u64) -> Self {
        Self {
            by_key: Map::with_hasher(hasher(hash_seed)),
            windows: BTreeMap::new(),
            awaiting_credit: BTreeSet::new(),
            orphans: Orphans::default(),
            bytes: 0,
            bytes_by_slot: alloc::vec![0; usize::from(slots)],
            last_number: 0,
            timer_at: Instant::NEVER,
        }
    }

    /// The number of the series to which it belongs.
    fn buffer(&mut self, slot: SlotId, event: Box<SendEvent>) -> u64 {
        self.bytes += event.size();
        self.bytes_by_slot[usize::from(slot.0)] += event.size();
        self.last_number += 1;
        let key = (event.from_uid.clone(), event.channel.clone());
        let window_id = *self.by_key.entry(key.clone()).or_insert(self.last_number);
        let window = self.windows.entry(window_id).or_insert_with(|| Box::new(SendWindow::new(key, slot)));
        window.waiting += 1;
        let (message_id, state) = (Some(event.message_id), SendState::Waiting);
        window.sends.push_back(BufferedSend {
            event,
            number: self.last_number,
            message_id,
            state,
            was_sent: false,
            outcome_unknown: false,
        });
        window_id
    }
}

impl SendWindow {
    fn new(key: (Text, Option<ChannelKey>), slot: SlotId) -> Self {
        let (sends, route, grace_deadline) = (VecDeque::new(), Route::default(), Instant::NEVER);
        let (retry_at, rate_limited_up_to) = (None, 0);
        Self {
            key,
            slot,
            sends,
            waiting: 0,
            sent: 0,
            attempt: 0,
            route,
            next_position: 0,
            retry_at,
            grace_deadline,
            rate_limited_up_to,
        }
    }

    fn set_state(&mut self, index: usize, state: SendState) {
        let previous = core::mem::replace(&mut self.sends[index].state, state);
        self.waiting =
            self.waiting + usize::from(state == SendState::Waiting) - usize::from(previous == SendState::Waiting);
        self.sent = self.sent + usize::from(matches!(state, SendState::Sent(_)))
            - usize::from(matches!(previous, SendState::Sent(_)));
    }

    /// Its connection or call is answered.
    fn finish(&mut self, ctx: &mut Ctx, index: usize, outcome: SendOutcome) {
        self.set_state(index, SendState::Done(outcome));
        let Some(BufferedSend { event, .. }) = self.sends.remove(index) else { return };
        ctx.forwards.bytes -= event.size();
        ctx.forwards.bytes_by_slot[usize::from(self.slot.0)] -= event.size();
        ctx.counters.sends_outcome_unknown += u64::from(outcome == SendOutcome::Unknown);
        if matches!(outcome, SendOutcome::Unknown | SendOutcome::Refused(ReasonCode::SYSTEM_ERROR)) {
            ctx.forwards.orphans.on_send_failed(ctx.now.mono, &event);
        }
        ctx.finish_send(&event, outcome);
    }

    /// See [`Orphans`].
    fn abandon_orphans(&mut self, ctx: &mut Ctx) {
        for index in (0..self.sends.len()).rev() {
            if self.sends[index].state == SendState::Waiting
                && ctx.forwards.orphans.would_overtake(&self.sends[index].event)
            {
                self.finish(ctx, index, SendOutcome::Unknown);
            }
        }
    }

    /// Whether it shares the RateLimit of another one: see the module. A refusal would say of one in doubt that it is not stored, and a call
    /// may have been answered already, so these are repeated all the same.
    fn is_rate_limited(&self, index: usize) -> bool {
        let send = &self.sends[index];
        send.number <= self.rate_limited_up_to && !send.outcome_unknown && send.event.conn.id.call().is_none()
    }

    fn refuse_rate_limited(&mut self, ctx: &mut Ctx, index: usize) {
        ctx.counters.queue_refusals += 1;
        self.finish(ctx, index, SendOutcome::Refused(ReasonCode::RATE_LIMIT));
    }

    /// One of the series got RateLimit.
    fn on_rate_limited(&mut self, ctx: &mut Ctx) {
        if ctx.mutant(Mutant::RetryLoopAfterRateLimit) {
            return;
        }
        self.rate_limited_up_to = ctx.forwards.last_number;
        let mut index = 0;
        while self.waiting > 0 && index < self.sends.len() {
            if self.sends[index].state == SendState::Waiting && self.is_rate_limited(index) {
                self.refuse_rate_limited(ctx, index);
            } else {
                index += 1;
            }
        }
    }

    fn on_outcome(&mut self, ctx: &mut Ctx, index: usize, outcome: SendOutcome) {
        let now = ctx.now.mono;
        self.retry_at = self.retry_at.max(match outcome {
            SendOutcome::Accepted { .. } => None,
            SendOutcome::Refused(_) | SendOutcome::OutOfOrder => Some(now),
            SendOutcome::Moved | SendOutcome::Unknown => Some(now + limits::FORWARD_BACKOFF),
        });
        ctx.counters.sends_moved += u64::from(outcome == SendOutcome::Moved);
        ctx.counters.sends_after_gap += u64::from(outcome == SendOutcome::OutOfOrder);
        let send = &self.sends[index];
        let must_ack_first =
            |earlier: &BufferedSend| earlier.outcome_unknown || matches!(earlier.state, SendState::Done(_));
        // Only a log knows a message again, and only by its number.
        let retryable = !send.event.client_msg_no.is_empty() && !send.event.flags.no_persist();
        match outcome {
            SendOutcome::Accepted { .. } if self.sends.range(..index).any(must_ack_first) => {
                self.set_state(index, SendState::Done(outcome))
            }
            // A refusal would say that it is not stored.
            SendOutcome::Refused(_) if send.outcome_unknown => self.finish(ctx, index, SendOutcome::Unknown),
            SendOutcome::Unknown if retryable => {
                self.sends[index].outcome_unknown = true;
                self.sends[index].message_id = None;
                self.set_state(index, SendState::Waiting);
            }
            SendOutcome::Moved | SendOutcome::OutOfOrder if self.is_rate_limited(index) => {
                self.refuse_rate_limited(ctx, index)
            }
            SendOutcome::Moved | SendOutcome::OutOfOrder => self.set_state(index, SendState::Waiting),
            SendOutcome::Accepted { .. } | SendOutcome::Refused(_) | SendOutcome::Unknown => {
                self.finish(ctx, index, outcome)
            }
        }
    }

    /// No answer of this round is awaited any more.
    fn on_attempt_lost(&mut self, ctx: &mut Ctx) {
        for index in (0..self.sends.len()).rev() {
            if matches!(self.sends[index].state, SendState::Sent(_)) {
                self.on_outcome(ctx, index, SendOutcome::Unknown);
            }
        }
    }

    /// Whether SENDs may leave, if need be in a new round.
    fn update_route(&mut self, ctx: &mut Ctx) -> bool {
        let (now, route) = (ctx.now.mono, ctx.routes.get(self.slot));
        if route == self.route && self.retry_at.is_none() {
            return route.leader != ShardAddr::NONE;
        }
        if route != self.route && route.leader != ShardAddr::NONE {
            self.grace_deadline = self.grace_deadline.min(now + limits::FORWARD_GRACE);
        }
        if self.grace_deadline <= now {
            self.on_attempt_lost(ctx);
        }
        if self.sent > 0 || (route == self.route && self.retry_at > Some(now)) {
            return false;
        }
        if ctx.mutant(Mutant::RetriesOutOfOrder) {
            self.sends.make_contiguous().reverse();
        }
        self.attempt = self.attempt.wrapping_add(1);
        (self.route, self.next_position, self.retry_at, self.grace_deadline) = (route, 0, None, Instant::NEVER);
        route.leader != ShardAddr::NONE
    }

    /// Answers those in front that are done or overdue.
    fn finish_front(&mut self, ctx: &mut Ctx) {
        while let Some(first) = self.sends.front() {
            match first.state {
                SendState::Done(outcome) => self.finish(ctx, 0, outcome),
                _ if first.event.deadline <= ctx.now.mono => self.finish(ctx, 0, SendOutcome::Unknown),
                _ => return,
            }
        }
    }

    fn send_waiting(&mut self, ctx: &mut Ctx, window_id: u64) {
        let Route { epoch, leader } = self.route;
        // From behind: nearly always it is the last one alone.
        let waiting = (0..self.sends.len()).rev().filter(|index| self.sends[*index].state == SendState::Waiting);
        let Some(first) = waiting.take(self.waiting).last() else { return };
        for index in first..self.sends.len() {
            let send = &mut self.sends[index];
            if send.state != SendState::Waiting {
                continue;
            }
            if !ctx.is_local(leader) && !ctx.has_credit(leader, WorkClass::Route) {
                ctx.forwards.awaiting_credit.insert((leader, window_id));
                return;
            }
            let Some(message_id) = send.message_id else {
                return ctx.run_queue.push_back(RunKey::RetryMessageIds(window_id));
            };
            let mut event = send.event.clone();
            event.forward = Some(Forward {
                window: window_id,
                attempt: self.attempt,
                position: self.next_position,
                epoch,
                message_id,
            });
            if ctx.mutant(Mutant::ResendChangesClientMsgNo) && send.outcome_unknown {
                event.client_msg_no = Text::from(alloc::format!("{}", event.message_id));
            }
            ctx.counters.sends_retried += u64::from(core::mem::replace(&mut send.was_sent, true));
            if ctx.mutant(Mutant::ForwardTwice) {
                ctx.send_attempt(leader, event.clone());
            }
            ctx.send_attempt(leader, event);
            self.set_state(index, SendState::Sent(self.next_position));
            self.next_position += 1;
        }
    }
}

impl Ctx {
    /// Whether a SEND for this slot can be forwarded or kept. Slots that take nothing leave the others their part of the room.
    pub fn can_forward(&self, slot_leader: SlotLeader) -> bool {
        let slot_bytes = self.forwards.bytes_by_slot[usize::from(slot_leader.slot.0)];
        let bytes_max = limits::SENDS_BUFFERED_BYTES_MAX;
        let full = self.forwards.bytes >= bytes_max && slot_bytes >= bytes_max / usize::from(self.config.slots);
        let within_burst = !self.is_local(slot_leader.shard) && slot_bytes < limits::FORWARD_BURST_BYTES;
        !full
            && (within_burst
                || slot_leader.shard == ShardAddr::NONE
                || self.has_credit(slot_leader.shard, WorkClass::Route))
    }

    /// Hands a SEND to the authority of its channel, which is at home there.
    pub fn forward(&mut self, slot_leader: SlotLeader, event: Box<SendEvent>) {
        if !self.can_forward(slot_leader) {
            self.counters.queue_refusals += 1;
            self.counters.forwards_refused += 1;
            return self.finish_send(&event, SendOutcome::Refused(ReasonCode::RATE_LIMIT));
        }
        self.counters.sends_routed += 1;
        if self.config.is_standalone() {
            return self.send_work(slot_leader.shard, Work::ChannelSend(event));
        }
        let window_id = self.forwards.buffer(slot_leader.slot, event);
        self.update_window(window_id, |_, _| {});
        self.arm_forwards_timer();
    }

    fn send_attempt(&mut self, to: ShardAddr, event: Box<SendEvent>) {
        self.counters.sends_forwarded += u64::from(!self.is_local(to));
        self.send_work(to, Work::ChannelSend(event));
    }

    /// Changes a series, and does what follows from that.
    fn update_window(&mut self, window_id: u64, change: impl FnOnce(&mut Self, &mut SendWindow)) {
        let Some(mut window) = self.forwards.windows.remove(&window_id) else { return };
        change(self, &mut window);
        let can_send = window.update_route(self);
        window.finish_front(self);
        if can_send && window.waiting > 0 && self.forwards.orphans.may_overtake(self.now.mono) {
            window.abandon_orphans(self);
        }
        if window.sends.is_empty() {
            self.forwards.by_key.remove(&window.key);
            return;
        }
        if can_send {
            window.send_waiting(self, window_id);
        }
        self.forwards.windows.insert(window_id, window);
    }

    fn update_all_windows(&mut self, change: impl Fn(&mut Self, &mut SendWindow)) {
        self.forwards.awaiting_credit.clear();
        for window_id in self.forwards.windows.keys().copied().collect::<Vec<_>>() {
            self.update_window(window_id, &change);
        }
    }

    /// An authority answered. What it says of an earlier round is not heard: the repeat gets an answer of its own.
    pub fn on_forward_outcome(&mut self, window_id: u64, attempt: u32, position: u64, outcome: SendOutcome) {
        self.update_window(window_id, |ctx, window| {
            if window.attempt == attempt
                && let Some(index) = window.sends.iter().position(|send| send.state == SendState::Sent(position))
            {
                window.on_outcome(ctx, index, outcome);
                if outcome == SendOutcome::Refused(ReasonCode::RATE_LIMIT) {
                    window.on_rate_limited(ctx);
                }
            }
        });
    }

    /// Gives the repeats of a series new ids, and sends them. If `next` runs out, the timer tries again.
    pub fn renew_message_ids(
        &mut self,
        window_id: u64,
        mut next_id: impl FnMut(&mut Self, ConnId) -> Option<i64>,
    ) -> usize {
        let Some(mut window) = self.forwards.windows.remove(&window_id) else { return 1 };
        let renewed = window.sends.iter_mut().all(|send| {
            send.message_id = send.message_id.or_else(|| next_id(self, send.event.conn.id));
            send.message_id.is_some()
        });
        self.forwards.windows.insert(window_id, window);
        if renewed {
            self.update_window(window_id, |_, _| {});
        }
        1
    }

    /// This shard has given credit for SENDs back.
    pub(super) fn on_forward_credit(&mut self, leader: ShardAddr) {
        while let Some(key) = self.forwards.awaiting_credit.range((leader, 0)..=(leader, u64::MAX)).next().copied()
            && self.has_credit(leader, WorkClass::Route)
        {
            self.forwards.awaiting_credit.remove(&key);
            self.update_window(key.1, |_, _| {});
        }
    }

    /// A connection has ended with SENDs unanswered.
    pub fn orphan_forwards(&mut self, conn: ConnId) {
        if !self.config.is_standalone() {
            self.forwards.orphans.on_conn_closed(self.now.mono, conn);
        }
    }

    /// A SEND has failed before it was forwarded.
    pub fn fail_unforwarded(&mut self, event: &SendEvent) {
        if !self.config.is_standalone() {
            self.forwards.orphans.on_send_failed(self.now.mono, event);
        }
    }

    /// Routes have changed.
    pub fn reroute_forwards(&mut self) {
        self.update_all_windows(|_, _| {});
    }

    /// No answer of this process comes any more. Its routes are vacated.
    pub fn on_forwards_link_down(&mut self, process: ShardAddr) {
        self.update_all_windows(|ctx, window| {
            if window.route.leader.is_same_process(process) {
                window.on_attempt_lost(ctx);
            }
        });
    }

    /// Deadlines, pauses and graces are looked at together, as long as anything is kept.
    pub fn on_forwards_timer(&mut self) {
        self.forwards.timer_at = Instant::NEVER;
        self.forwards.orphans.sweep(self.now.mono);
        self.update_all_windows(|_, _| {});
        self.arm_forwards_timer();
    }

    fn arm_forwards_timer(&mut self) {
        let mut armed = self.forwards.timer_at;
        if armed == Instant::NEVER && !self.forwards.windows.is_empty() {
            self.arm(Timer::Forwards, &mut armed, self.now.mono + limits::FORWARD_BACKOFF);
            self.forwards.timer_at = armed;
        }
    }

    /// What is kept.
    pub fn forwards_in_flight(&self) -> [(&'static str, usize); 2] {
        let Forwards { by_key, awaiting_credit, bytes, .. } = &self.forwards;
        [("send windows", by_key.len() + awaiting_credit.len()), ("bytes of buffered SENDs", *bytes)]
    }
}
