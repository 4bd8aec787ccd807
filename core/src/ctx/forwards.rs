//! Forwards SENDs from this shard's connections and API calls to their *channel authority*, the shard that leads the
//! channel's slot. In a cluster, each SEND is buffered until its outcome is known or its deadline passes, so that it
//! can be retried (semantics 4.4.7).
//!
//! The buffered SENDs from one sender to one channel form a *send window*. A window is sent in *attempts*. Each attempt
//! uses one *route*, which is the leader and epoch of the channel's slot. An attempt ends when the route changes or a
//! SEND is not accepted. The next attempt starts with the oldest SEND, but only after every SEND of the previous
//! attempt has a response or is considered lost.
//!
//! When a SEND is rejected with `RateLimit`, the channel's queue is usually full. The other SENDs in the window are
//! then rejected too instead of being retried, because every further attempt would wait in that queue again.
//! `is_rate_limited` lists the exceptions.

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

/// The state of a buffered SEND.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendState {
    /// Waiting to be sent or resent.
    Waiting,
    /// Sent at this position of the current attempt.
    Sent(u64),
    /// Accepted, but not acked yet. The ack waits for an earlier SEND that is being retried, so that the acks stay in
    /// order (INV-8).
    Done(SendOutcome),
}

/// A SEND that has not been acked yet.
#[derive(Clone, Debug)]
struct BufferedSend {
    event: Box<SendEvent>,
    /// Arrival number. It increases across all windows of the shard.
    number: u64,
    state: SendState,
    /// Whether the SEND has been sent at least once.
    was_sent: bool,
    /// Whether an earlier attempt had an unknown outcome, so that the message may already be stored.
    outcome_unknown: bool,
    /// The message ID for the next attempt. `None` if a new ID must be allocated first, because the previous attempt
    /// may have stored the message under the old ID.
    message_id: Option<i64>,
}

/// The buffered SENDs from one sender to one channel.
#[derive(Clone, Debug)]
struct SendWindow {
    /// The sender's uid and the channel.
    key: (Text, Option<ChannelKey>),
    slot: SlotId,
    /// The SENDs in arrival order.
    sends: VecDeque<BufferedSend>,
    /// Number of SENDs in the state `Waiting`.
    waiting: usize,
    /// Number of SENDs in the state `Sent`.
    sent: usize,
    /// Number of the current attempt.
    attempt: u32,
    /// Route of the current attempt.
    route: Route,
    /// Position of the next SEND within the current attempt.
    next_position: u64,
    /// Earliest start of the next attempt on the same route. `None` until the current attempt has ended.
    retry_at: Option<Instant>,
    /// The time at which the window stops waiting for responses from the previous leader. `NEVER` unless the route has
    /// changed during the current attempt.
    grace_deadline: Instant,
    /// The arrival number of the shard's newest SEND when this window last got a `RateLimit` rejection, or 0 if it got
    /// none. The rejection also applies to the window's SENDs up to this number (see `is_rate_limited`).
    rate_limited_up_to: u64,
}

/// All send windows of a shard.
#[derive(Clone, Debug)]
pub(super) struct Forwards {
    /// Window IDs by sender and channel.
    by_key: Map<(Text, Option<ChannelKey>), u64>,
    /// Windows by ID. A window's ID is the arrival number of its first SEND.
    windows: BTreeMap<u64, Box<SendWindow>>,
    /// Windows that wait for credit from a remote leader, as (leader, window ID).
    awaiting_credit: BTreeSet<(ShardAddr, u64)>,
    orphans: Orphans,
    /// Total size of the buffered SENDs in bytes.
    bytes: usize,
    /// Size of the buffered SENDs in bytes, indexed by slot.
    bytes_by_slot: Vec<usize>,
    /// Arrival number of the newest SEND.
    last_number: u64,
    /// The deadline of `Timer::Forwards`, or `NEVER` if the timer is not armed.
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

    /// Appends a SEND to its window, which is created if needed, and returns the window ID.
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

    /// Removes the SEND at `index` and reports `outcome` to its connection or API call.
    fn finish(&mut self, ctx: &mut Ctx, index: usize, outcome: SendOutcome) {
        self.set_state(index, SendState::Done(outcome));
        let Some(BufferedSend { event, .. }) = self.sends.remove(index) else { return };
        ctx.forwards.bytes -= event.size();
        ctx.forwards.bytes_by_slot[usize::from(self.slot.0)] -= event.size();
        ctx.counters.sends_outcome_unknown += u64::from(outcome == SendOutcome::Unknown);
        // The client sees both of these outcomes as `SystemError`, so it may resend the message.
        if matches!(outcome, SendOutcome::Unknown | SendOutcome::Refused(ReasonCode::SYSTEM_ERROR)) {
            ctx.forwards.orphans.on_send_failed(ctx.now.mono, &event);
        }
        ctx.finish_send(&event, outcome);
    }

    /// Fails each waiting SEND whose connection has closed and that would overtake an earlier, failed SEND of that
    /// connection. See [`Orphans`].
    fn abandon_orphans(&mut self, ctx: &mut Ctx) {
        for index in (0..self.sends.len()).rev() {
            if self.sends[index].state == SendState::Waiting
                && ctx.forwards.orphans.would_overtake(&self.sends[index].event)
            {
                self.finish(ctx, index, SendOutcome::Unknown);
            }
        }
    }

    /// Returns whether the SEND at `index` must be rejected because another SEND in the window got `RateLimit`.
    ///
    /// Two kinds of SENDs are retried anyway:
    ///
    /// - A SEND with an unknown outcome. Its message may already be stored, so a rejection could be wrong.
    /// - A SEND from an API call. The call may already have returned success, and could not report the rejection.
    fn is_rate_limited(&self, index: usize) -> bool {
        let send = &self.sends[index];
        send.number <= self.rate_limited_up_to && !send.outcome_unknown && send.event.conn.id.call().is_none()
    }

    fn refuse_rate_limited(&mut self, ctx: &mut Ctx, index: usize) {
        ctx.counters.queue_refusals += 1;
        self.finish(ctx, index, SendOutcome::Refused(ReasonCode::RATE_LIMIT));
    }

    /// Rejects the waiting SENDs for which `is_rate_limited` holds, after a SEND in this window got `RateLimit`.
    fn on_rate_limited(&mut self, ctx: &mut Ctx) {
        if ctx.has_mutant(Mutant::RetryLoopAfterRateLimit) {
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

    /// Applies the outcome of the SEND at `index`: completes the SEND, delays its ack, or marks it for a retry.
    fn on_outcome(&mut self, ctx: &mut Ctx, index: usize, outcome: SendOutcome) {
        let now = ctx.now.mono;
        // Every outcome except `Accepted` ends the current attempt.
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
        // After an unknown outcome, a retry is safe only if the channel can detect a duplicate. It can do so only for a
        // stored message that has a `client_msg_no`.
        let retryable = !send.event.client_msg_no.is_empty() && !send.event.flags.no_persist();
        match outcome {
            SendOutcome::Accepted { .. } if self.sends.range(..index).any(must_ack_first) => {
                self.set_state(index, SendState::Done(outcome))
            }
            // An earlier attempt may have stored the message, so it could be wrong to report a rejection.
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

    /// Stops waiting for the responses of the current attempt and treats their outcomes as unknown.
    fn on_attempt_lost(&mut self, ctx: &mut Ctx) {
        for index in (0..self.sends.len()).rev() {
            if matches!(self.sends[index].state, SendState::Sent(_)) {
                self.on_outcome(ctx, index, SendOutcome::Unknown);
            }
        }
    }

    /// Starts a new attempt on the slot's current route if the previous attempt has ended, none of its SENDs is in
    /// flight, and any backoff has passed. Returns whether SENDs may be sent now.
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
        if ctx.has_mutant(Mutant::RetriesOutOfOrder) {
            self.sends.make_contiguous().reverse();
        }
        self.attempt = self.attempt.wrapping_add(1);
        (self.route, self.next_position, self.retry_at, self.grace_deadline) = (route, 0, None, Instant::NEVER);
        route.leader != ShardAddr::NONE
    }

    /// Completes the SENDs at the front of the window that are done or past their deadline.
    fn finish_front(&mut self, ctx: &mut Ctx) {
        while let Some(first) = self.sends.front() {
            match first.state {
                SendState::Done(outcome) => self.finish(ctx, 0, outcome),
                _ if first.event.deadline <= ctx.now.mono => self.finish(ctx, 0, SendOutcome::Unknown),
                _ => return,
            }
        }
    }

    /// Sends the waiting SENDs in order, until credit or message IDs run out.
    fn send_waiting(&mut self, ctx: &mut Ctx, window_id: u64) {
        let Route { epoch, leader } = self.route;
        // Search from the back, because usually only the last SEND is waiting.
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
            if ctx.has_mutant(Mutant::ResendChangesClientMsgNo) && send.outcome_unknown {
                event.client_msg_no = Text::from(alloc::format!("{}", event.message_id));
            }
            ctx.counters.sends_retried += u64::from(core::mem::replace(&mut send.was_sent, true));
            if ctx.has_mutant(Mutant::ForwardTwice) {
                ctx.send_attempt(leader, event.clone());
            }
            ctx.send_attempt(leader, event);
            self.set_state(index, SendState::Sent(self.next_position));
            self.next_position += 1;
        }
    }
}

impl Ctx {
    /// Returns whether a SEND for the slot of `slot_leader` can be forwarded or buffered now. Two conditions must hold:
    ///
    /// - The buffer has capacity. Even when the shard has reached `SENDS_BUFFERED_BYTES_MAX`, each slot may use an
    ///   equal share of that limit, so a stalled slot cannot block the others.
    /// - This shard has credit for the leader. No credit is needed while the slot has no known leader. For a remote
    ///   leader, no credit is needed while less than `FORWARD_BURST_BYTES` are buffered for the slot.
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

    /// Forwards a SEND to its channel authority on `slot_leader`, or rejects it with `RateLimit` if there is no
    /// capacity.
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

    /// Applies `change` to a window. Then updates its route, completes and sends SENDs where possible, and removes the
    /// window if it is empty.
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

    /// Handles a channel authority's response to a forwarded SEND. A response to an earlier attempt is ignored, because
    /// the retry gets its own response.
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

    /// Allocates new message IDs for the SENDs of a window that need one, and resends those SENDs. If `next_id` returns
    /// `None`, this function is called again after `Timer::Forwards` has fired.
    ///
    /// Returns the number of events to count against the budget of the current turn (event loop iteration). This is
    /// always 1.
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

    /// Resumes the windows that wait for credit from `leader`.
    pub(super) fn on_forward_credit(&mut self, leader: ShardAddr) {
        while let Some(key) = self.forwards.awaiting_credit.range((leader, 0)..=(leader, u64::MAX)).next().copied()
            && self.has_credit(leader, WorkClass::Route)
        {
            self.forwards.awaiting_credit.remove(&key);
            self.update_window(key.1, |_, _| {});
        }
    }

    /// Records that a connection closed with unacked SENDs. See [`Orphans`].
    pub fn on_conn_closed_with_sends(&mut self, conn: ConnId) {
        if !self.config.is_standalone() {
            self.forwards.orphans.on_conn_closed(self.now.mono, conn);
        }
    }

    /// Records that a SEND failed with `SystemError` before it was forwarded. See [`Orphans`].
    pub fn on_unforwarded_send_failed(&mut self, event: &SendEvent) {
        if !self.config.is_standalone() {
            self.forwards.orphans.on_send_failed(self.now.mono, event);
        }
    }

    /// Updates all windows after a route change.
    pub fn reroute_forwards(&mut self) {
        self.update_all_windows(|_, _| {});
    }

    /// Handles the loss of the link to `process`: treats the attempts in flight to that process as lost. The caller has
    /// already cleared the routes to that process.
    pub fn on_forwards_link_down(&mut self, process: ShardAddr) {
        self.update_all_windows(|ctx, window| {
            if window.route.leader.is_same_process(process) {
                window.on_attempt_lost(ctx);
            }
        });
    }

    /// Checks the deadlines, backoffs and grace periods of all windows. The timer repeats while any SEND is buffered.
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

    /// Returns the in-flight counters of the send windows as (description, value), for leak detection.
    pub fn forwards_in_flight(&self) -> [(&'static str, usize); 2] {
        let Forwards { by_key, awaiting_credit, bytes, .. } = &self.forwards;
        [("send windows", by_key.len() + awaiting_credit.len()), ("bytes of buffered SENDs", *bytes)]
    }
}
