//! Forwards SENDs from this shard's connections and API calls to their *channel authority*, the shard that leads the
//! channel's slot. Each SEND is buffered until its outcome is known or its deadline passes, so that it can be retried
//! (semantics 4.4.7).
//!
//! The buffered SENDs from one sender to one channel form a *send window*. A window is sent in *attempts*. Each attempt
//! uses one *route*, which is the leader and epoch of the channel's slot. An attempt ends when the route changes or a
//! SEND is not accepted. The next attempt starts with the oldest SEND, but only after every SEND of the previous
//! attempt has a response or is considered lost.
//!
//! When a SEND is rejected with `RateLimit`, the channel's queue is usually full. The other SENDs in the window are
//! then rejected too instead of being retried, because every further attempt would wait in that queue again.
//! `is_rate_limited` lists the exceptions. A SEND that arrives after the rejection waits for the next attempt. It is
//! rejected too if the current attempt still has SENDs in flight after `FORWARD_RATE_LIMIT_WAIT`. After any other
//! rejection, the same happens after `FORWARD_RETRY_WAIT`. A client's SEND is exempt from all of this while it may wait
//! for a burst to end (`congestion.rs`).

use super::barriers::Barriers;
use super::congestion::Congestion;
use super::limits;
use super::orphans::Orphans;
use super::safety::SendMonitor;
use super::{Router, RouterRun, RouterTimer};
use crate::ctx::TimerState;
use crate::ids::{ConnId, ShardAddr, SlotId, SlotLeader};
use crate::instrument::SimOnly;
use crate::map::{Map, hasher};
use crate::pools::{Handler, Queue};
use crate::route::Route;
use crate::shard_msg::{Forward, SendEvent, SendOutcome, Work, WorkClass};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::BuildHasher;
use wukong_proto::ReasonCode;

/// Maximum number of empty windows that a shard keeps for reuse.
const SPARE_WINDOWS_MAX: usize = 256;
/// Maximum capacity, in SENDs, of a window that is kept for reuse.
const SPARE_WINDOW_SENDS_MAX: usize = 4;

/// Identifies a send window: the channel's slot, and a seeded hash of the sender's uid and the channel. If two hashes
/// collide, their SENDs share a window, which still preserves the order of each sender.
type WindowKey = (SlotId, u64);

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
    /// A copy of the SEND for retries. It shares the payload and the texts with the original.
    event: SendEvent,
    /// The original, which the first attempt sends. `None` once the SEND has been sent.
    unsent: Option<Box<SendEvent>>,
    /// Arrival number. It increases across all windows of the shard.
    number: u64,
    state: SendState,
    /// Whether an earlier attempt had an unknown outcome, so that the message may already be stored.
    outcome_unknown: bool,
    /// Whether the SEND belongs to an API call that returns success as soon as a channel authority admits the SEND.
    reports_admission: bool,
    /// Whether that call has returned success, and so cannot report a rejection.
    is_detached: bool,
    /// The message ID for the next attempt. `None` if a new ID must be allocated first, because the previous attempt
    /// may have stored the message under the old ID.
    message_id: Option<i64>,
    monitor: SimOnly<SendMonitor>,
}

impl BufferedSend {
    /// Returns whether the SEND is retried when capacity is short. This holds for three kinds of SENDs:
    ///
    /// - A SEND with an unknown outcome. Its message may already be stored, so a rejection could be wrong.
    /// - A detached SEND. Its API call has already returned success, and could not report the rejection.
    /// - A client's SEND during a burst.
    fn may_wait(&self, ctx: &Router) -> bool {
        self.outcome_unknown || self.is_detached || ctx.forwards.congestion.may_wait(&ctx.ctx, &self.event)
    }
}

/// The buffered SENDs from one sender to one channel.
#[derive(Clone, Debug)]
struct SendWindow {
    key: WindowKey,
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
    /// The time from which waiting SENDs are rejected while the current attempt has SENDs in flight. `NEVER` unless the
    /// current attempt got a rejection.
    rate_limit_deadline: Instant,
    /// Whether a SEND found a queue full, so that the waiting SENDs need budget from [`Congestion`].
    is_paced: bool,
}

/// All send windows of a shard.
#[derive(Clone, Debug)]
pub(super) struct Forwards {
    /// Window IDs by sender and channel.
    by_key: Map<WindowKey, u64>,
    /// Windows by ID. A window's ID is the arrival number of its first SEND.
    windows: Map<u64, Box<SendWindow>>,
    /// Empty windows. Most windows hold a single SEND, so reusing them saves two allocations per message.
    #[expect(clippy::vec_box, reason = "the boxes are reused")]
    spare_windows: Vec<Box<SendWindow>>,
    orphans: Orphans,
    barriers: Barriers,
    /// The barriers of SENDs that failed before they were buffered. Such a failure must not replace a barrier that
    /// still applies to earlier, buffered SENDs.
    unbuffered_barriers: Barriers,
    congestion: Congestion,
    /// Total size of the buffered SENDs in bytes.
    bytes: usize,
    /// Size of the buffered SENDs in bytes, indexed by slot.
    bytes_by_slot: Vec<usize>,
    /// Arrival number of the newest SEND.
    last_number: u64,
    timer: TimerState,
}

impl Forwards {
    pub fn new(slots: u16, hash_seed: u64) -> Self {
        Self {
            by_key: Map::with_hasher(hasher(hash_seed)),
            windows: Map::with_hasher(hasher(hash_seed)),
            spare_windows: Vec::new(),
            orphans: Orphans::default(),
            barriers: Barriers::default(),
            unbuffered_barriers: Barriers::default(),
            congestion: Congestion::new(hash_seed),
            bytes: 0,
            bytes_by_slot: alloc::vec![0; usize::from(slots)],
            last_number: 0,
            timer: TimerState::default(),
        }
    }

    /// Returns the IDs of the windows that match `predicate`, oldest first.
    #[expect(clippy::disallowed_methods, reason = "the result is sorted")]
    fn window_ids(&self, predicate: impl Fn(&SendWindow) -> bool) -> Vec<u64> {
        let mut ids: Vec<u64> =
            self.windows.iter().filter(|(_, window)| predicate(window)).map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    fn window_key(&self, slot: SlotId, event: &SendEvent) -> WindowKey {
        (slot, self.by_key.hasher().hash_one((&event.from_uid, &event.channel)))
    }

    /// Appends a SEND to its window, which is created if needed. Returns the window ID and the window, which is taken
    /// out of `windows`.
    fn buffer(&mut self, slot: SlotId, event: Box<SendEvent>, reports_admission: bool) -> (u64, Box<SendWindow>) {
        self.bytes += event.size();
        self.bytes_by_slot[usize::from(slot.0)] += event.size();
        self.last_number += 1;
        let key = self.window_key(slot, &event);
        let window_id = *self.by_key.entry(key).or_insert(self.last_number);
        let mut window = self.windows.remove(&window_id).unwrap_or_else(|| self.open_window(key));
        window.waiting += 1;
        let message_id = Some(event.message_id);
        let state = SendState::Waiting;
        window.sends.push_back(BufferedSend {
            event: SendEvent::clone(&event),
            unsent: Some(event),
            number: self.last_number,
            message_id,
            state,
            outcome_unknown: false,
            reports_admission,
            is_detached: false,
            monitor: SimOnly::default(),
        });
        (window_id, window)
    }

    fn open_window(&mut self, key: WindowKey) -> Box<SendWindow> {
        let Some(mut window) = self.spare_windows.pop() else {
            return Box::new(SendWindow::new(key, VecDeque::with_capacity(1)));
        };
        *window = SendWindow::new(key, core::mem::take(&mut window.sends));
        window
    }

    fn close_window(&mut self, window: Box<SendWindow>) {
        self.by_key.remove(&window.key);
        if self.spare_windows.len() < SPARE_WINDOWS_MAX && window.sends.capacity() <= SPARE_WINDOW_SENDS_MAX {
            self.spare_windows.push(window);
        }
    }
}

impl SendWindow {
    /// Creates a window that stores its SENDs in the empty queue `sends`.
    fn new(key: WindowKey, sends: VecDeque<BufferedSend>) -> Self {
        let route = Route::default();
        let grace_deadline = Instant::NEVER;
        let retry_at = None;
        let rate_limited_up_to = 0;
        Self {
            key,
            sends,
            waiting: 0,
            sent: 0,
            attempt: 0,
            route,
            next_position: 0,
            retry_at,
            grace_deadline,
            rate_limited_up_to,
            rate_limit_deadline: Instant::NEVER,
            is_paced: false,
        }
    }

    const fn slot(&self) -> SlotId {
        self.key.0
    }

    fn set_state(&mut self, index: usize, state: SendState) {
        if state == SendState::Waiting
            && let Some(monitor) = self.sends[index].monitor.get()
        {
            monitor.check_waiting(self.sends[index].outcome_unknown);
        }
        let previous = core::mem::replace(&mut self.sends[index].state, state);
        self.waiting =
            self.waiting + usize::from(state == SendState::Waiting) - usize::from(previous == SendState::Waiting);
        self.sent = self.sent + usize::from(matches!(state, SendState::Sent(_)))
            - usize::from(matches!(previous, SendState::Sent(_)));
    }

    /// Removes the SEND at `index` and reports `outcome` to its connection or API call.
    fn finish(&mut self, ctx: &mut Router, index: usize, outcome: SendOutcome) {
        self.set_state(index, SendState::Done(outcome));
        if outcome == SendOutcome::Refused(ReasonCode::RATE_LIMIT) {
            self.set_barrier(ctx, index, ReasonCode::RATE_LIMIT);
        }
        let Some(BufferedSend { event, monitor, .. }) = self.sends.remove(index) else { return };
        monitor.get().into_iter().for_each(|monitor| monitor.on_finish(outcome));
        ctx.forwards.bytes -= event.size();
        ctx.forwards.bytes_by_slot[usize::from(self.slot().0)] -= event.size();
        ctx.counters.router.sends_outcome_unknown += u64::from(outcome == SendOutcome::Unknown);
        // The client sees both of these outcomes as `SystemError`, so it may resend the message.
        if matches!(outcome, SendOutcome::Unknown | SendOutcome::Refused(ReasonCode::SYSTEM_ERROR)) {
            ctx.forwards.orphans.on_send_failed(ctx.now.mono, &event);
            ctx.forwards.barriers.set_if_timed_out(&ctx.ctx, &event);
        } else if outcome == SendOutcome::Refused(ReasonCode::RATE_LIMIT) {
            ctx.forwards.orphans.on_send_rate_limited(ctx.ctx.now.mono, &event);
        }
        ctx.finish_send(&event, outcome);
    }

    fn set_barrier(&self, ctx: &mut Router, index: usize, reason: ReasonCode) {
        let event = &self.sends[index].event;
        if index > 0 {
            ctx.forwards.barriers.extend_to(ctx.ctx.now.mono, event);
        }
        ctx.forwards.barriers.set(&ctx.ctx, event, reason);
    }

    /// Fails the SEND at `index`, and sets a barrier with `reason` for the SENDs behind it.
    fn fail_with_barrier(&mut self, ctx: &mut Router, index: usize, reason: ReasonCode) {
        let send = &self.sends[index];
        self.set_barrier(ctx, index, reason);
        let outcome = if send.outcome_unknown { SendOutcome::Unknown } else { SendOutcome::Refused(reason) };
        ctx.counters.overload.queue_refusals += u64::from(reason == ReasonCode::RATE_LIMIT);
        self.finish(ctx, index, outcome);
    }

    /// Fails each waiting SEND whose connection has closed and that would overtake an earlier, failed SEND of that
    /// connection. See [`Orphans`].
    fn abandon_orphans(&mut self, ctx: &mut Router) {
        for index in (0..self.sends.len()).rev() {
            if self.sends[index].state == SendState::Waiting
                && ctx.forwards.orphans.would_overtake(&self.sends[index].event)
            {
                self.finish(ctx, index, SendOutcome::Unknown);
            }
        }
    }

    /// Returns whether the SEND at `index` must be rejected because another SEND in the window got `RateLimit`.
    fn is_rate_limited(&self, ctx: &Router, index: usize) -> bool {
        let send = &self.sends[index];
        send.number <= self.rate_limited_up_to && !send.may_wait(ctx)
    }

    /// Returns whether the oldest waiting SEND of a client lacks capacity and may wait no longer.
    fn has_waited_too_long(&self, ctx: &Router) -> bool {
        let is_waiting = |send: &&BufferedSend| send.state == SendState::Waiting && send.event.conn.id.call().is_none();
        (self.is_paced || !ctx.can_forward(ctx.slot_leader(self.slot())))
            && self.sends.iter().find(is_waiting).is_some_and(|send| !send.may_wait(ctx))
    }

    /// Returns whether the window only waits for responses, so that its timer has nothing to do.
    fn is_in_flight(&self, ctx: &Router) -> bool {
        self.waiting == 0
            && self.retry_at.is_none()
            && self.route == ctx.routes.get(self.slot())
            && self.sends.front().is_some_and(|send| ctx.now.mono < send.event.deadline)
    }

    fn refuse_rate_limited(&mut self, ctx: &mut Router, index: usize) {
        ctx.counters.overload.queue_refusals += 1;
        ctx.forwards.congestion.on_refused(ctx.ctx.now.mono, &self.sends[index].event);
        self.finish(ctx, index, SendOutcome::Refused(ReasonCode::RATE_LIMIT));
    }

    /// Rejects the waiting SENDs for which `is_rate_limited` holds, after a SEND in this window got `RateLimit`.
    fn on_rate_limited(&mut self, ctx: &mut Router) {
        self.rate_limited_up_to = ctx.forwards.last_number;
        self.rate_limit_deadline = self.rate_limit_deadline.min(ctx.now.mono + limits::FORWARD_RATE_LIMIT_WAIT);
        let mut index = 0;
        while self.waiting > 0 && index < self.sends.len() {
            if self.sends[index].state == SendState::Waiting && self.is_rate_limited(ctx, index) {
                self.refuse_rate_limited(ctx, index);
            } else {
                index += 1;
            }
        }
    }

    /// Marks the SEND at `index` for a paced retry, or rejects it if it may not wait.
    fn on_queue_full(&mut self, ctx: &mut Router, index: usize) {
        let now = ctx.now.mono;
        let send = &self.sends[index];
        if send.may_wait(ctx) {
            ctx.forwards.congestion.on_queue_full(now, &send.event);
            self.is_paced = true;
            self.rate_limit_deadline = self.rate_limit_deadline.min(now + limits::FORWARD_RATE_LIMIT_WAIT);
            self.set_state(index, SendState::Waiting);
        } else {
            ctx.forwards.congestion.on_refused(now, &send.event);
            self.finish(ctx, index, SendOutcome::Refused(ReasonCode::RATE_LIMIT));
            self.on_rate_limited(ctx);
        }
    }

    /// Applies the outcome of the SEND at `index`: completes the SEND, delays its ack, or marks it for a retry.
    fn on_outcome(&mut self, ctx: &mut Router, index: usize, outcome: SendOutcome) {
        let now = ctx.now.mono;
        // One leader has admitted the SEND, but the next leader is overloaded. A rejection would lose the message.
        let must_retry = self.sends[index].is_detached && outcome == SendOutcome::Refused(ReasonCode::RATE_LIMIT);
        // Every outcome except `Accepted` ends the current attempt.
        self.retry_at = self.retry_at.max(match outcome {
            _ if must_retry => Some(now + limits::FORWARD_BACKOFF),
            SendOutcome::Accepted { .. } => None,
            SendOutcome::Refused(_) | SendOutcome::OutOfOrder | SendOutcome::QueueFull => Some(now),
            SendOutcome::Moved | SendOutcome::Unknown => Some(now + limits::FORWARD_BACKOFF),
        });
        if matches!(outcome, SendOutcome::Refused(_)) {
            self.rate_limit_deadline = self.rate_limit_deadline.min(now + limits::FORWARD_RETRY_WAIT);
        }
        ctx.counters.router.sends_moved += u64::from(outcome == SendOutcome::Moved);
        ctx.counters.router.sends_after_gap += u64::from(outcome == SendOutcome::OutOfOrder);
        let send = &self.sends[index];
        let must_ack_first =
            |earlier: &BufferedSend| earlier.outcome_unknown || matches!(earlier.state, SendState::Done(_));
        // After an unknown outcome, a retry is safe only if the channel can detect a duplicate. It can do so only for a
        // stored message that has a `client_msg_no`.
        let retryable = !send.event.client_msg_no.is_empty() && !send.event.flags.no_persist();
        match outcome {
            _ if must_retry => self.set_state(index, SendState::Waiting),
            SendOutcome::Accepted { .. } if self.sends.range(..index).any(must_ack_first) => {
                self.set_state(index, SendState::Done(outcome))
            }
            SendOutcome::Refused(ReasonCode::RATE_LIMIT) if send.outcome_unknown => {
                self.fail_with_barrier(ctx, index, ReasonCode::RATE_LIMIT)
            }
            // An earlier attempt may have stored the message, so it could be wrong to report a rejection.
            SendOutcome::Refused(_) if send.outcome_unknown => self.finish(ctx, index, SendOutcome::Unknown),
            SendOutcome::QueueFull => self.on_queue_full(ctx, index),
            SendOutcome::Unknown if retryable => {
                self.sends[index].outcome_unknown = true;
                self.sends[index].message_id = None;
                self.set_state(index, SendState::Waiting);
            }
            SendOutcome::Moved | SendOutcome::OutOfOrder if self.is_rate_limited(ctx, index) => {
                self.refuse_rate_limited(ctx, index)
            }
            SendOutcome::Moved | SendOutcome::OutOfOrder => self.set_state(index, SendState::Waiting),
            SendOutcome::Accepted { .. } | SendOutcome::Refused(_) | SendOutcome::Unknown => {
                self.finish(ctx, index, outcome)
            }
        }
    }

    /// Stops waiting for the responses of the current attempt and treats their outcomes as unknown.
    fn on_attempt_lost(&mut self, ctx: &mut Router) {
        for index in (0..self.sends.len()).rev() {
            if matches!(self.sends[index].state, SendState::Sent(_)) {
                self.on_outcome(ctx, index, SendOutcome::Unknown);
            }
        }
    }

    /// Starts a new attempt on the slot's current route if the previous attempt has ended, none of its SENDs is in
    /// flight, and any backoff has passed. Returns whether SENDs may be sent now.
    fn update_route(&mut self, ctx: &mut Router) -> bool {
        let now = ctx.now.mono;
        let route = ctx.routes.get(self.slot());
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
        self.attempt = self.attempt.wrapping_add(1);
        self.route = route;
        self.next_position = 0;
        self.retry_at = None;
        self.grace_deadline = Instant::NEVER;
        self.rate_limit_deadline = Instant::NEVER;
        route.leader != ShardAddr::NONE
    }

    /// Completes the SENDs at the front of the window that are done or past their deadline.
    fn finish_front(&mut self, ctx: &mut Router) {
        while let Some(first) = self.sends.front() {
            match first.state {
                SendState::Done(outcome) => self.finish(ctx, 0, outcome),
                _ if first.event.deadline <= ctx.now.mono => self.finish(ctx, 0, SendOutcome::Unknown),
                _ => return,
            }
        }
    }

    /// Sends the waiting SENDs in order, until credit, message IDs or the retry budget run out.
    fn send_waiting(&mut self, ctx: &mut Router, window_id: u64) {
        let Route { epoch, leader } = self.route;
        // Search from the back, because usually only the last SEND is waiting.
        let waiting = (0..self.sends.len()).rev().filter(|index| self.sends[*index].state == SendState::Waiting);
        let Some(mut index) = waiting.take(self.waiting).last() else { return };
        while index < self.sends.len() {
            if self.sends[index].state != SendState::Waiting {
                index += 1;
                continue;
            }
            let barriers = [&ctx.forwards.barriers, &ctx.forwards.unbuffered_barriers];
            if let Some(reason) = barriers.iter().find_map(|barriers| barriers.check(&self.sends[index].event)) {
                self.fail_with_barrier(ctx, index, reason);
                continue;
            }
            let send = &mut self.sends[index];
            if !ctx.has_credit(leader, WorkClass::Route) {
                return ctx.wait_for_credit(leader, WorkClass::Route, RouterRun::Window { window_id });
            }
            let Some(message_id) = send.message_id else {
                return ctx.run_queue.push_back(RouterRun::RetryMessageIds { window_id });
            };
            if self.is_paced && !ctx.forwards.congestion.try_retry(ctx.ctx.now.mono, &send.event, window_id) {
                return;
            }
            if let Some(monitor) = send.monitor.get_or_create(&ctx.instruments) {
                monitor.on_attempt(message_id);
            }
            ctx.counters.router.sends_retried += u64::from(send.unsent.is_none());
            let mut event = send.unsent.take().unwrap_or_else(|| Box::new(send.event.clone()));
            event.forward = Some(Forward {
                window: window_id,
                attempt: self.attempt,
                position: self.next_position,
                epoch,
                message_id,
                reports_admission: send.reports_admission,
                held_bytes: 0,
            });
            ctx.send_attempt(leader, event);
            self.set_state(index, SendState::Sent(self.next_position));
            self.next_position += 1;
        }
        self.is_paced = false;
    }
}

impl Router {
    /// Returns whether a SEND for the slot of `slot_leader` can be forwarded or buffered now. Two conditions must hold:
    ///
    /// - The buffer has capacity. Even when the shard has reached `SENDS_BUFFERED_BYTES_MAX`, each slot may use an
    ///   equal share of that limit, so a stalled slot cannot block the others.
    /// - This shard has credit for the leader. No credit is needed while the slot has no known leader. For a remote
    ///   leader, no credit is needed while less than `FORWARD_BURST_BYTES` are buffered for the slot.
    pub fn can_forward(&self, slot_leader: SlotLeader) -> bool {
        let slot_bytes = self.forwards.bytes_by_slot[usize::from(slot_leader.slot.0)];
        let bytes_max = self.ctx.queue_capacity(Queue::RoutedBytes);
        let full = self.forwards.bytes >= bytes_max && slot_bytes >= bytes_max / usize::from(self.ctx.config.slots);
        let within_burst = !self.ctx.is_local(slot_leader.shard) && slot_bytes < limits::FORWARD_BURST_BYTES;
        !full
            && (within_burst
                || slot_leader.shard == ShardAddr::NONE
                || self.has_credit(slot_leader.shard, WorkClass::Route))
    }

    /// Forwards a SEND to its channel authority on `slot_leader`, or rejects it with `RateLimit` if there is no
    /// capacity.
    pub fn forward(&mut self, slot_leader: SlotLeader, event: Box<SendEvent>) {
        self.start_forward(slot_leader, event, false);
    }

    /// Like [`Self::forward`], for the SEND of an API call that waits only until the SEND is admitted. See
    /// [`Self::on_forward_admitted`].
    pub fn forward_reporting_admission(&mut self, slot_leader: SlotLeader, event: Box<SendEvent>) {
        self.start_forward(slot_leader, event, true);
    }

    fn start_forward(&mut self, slot_leader: SlotLeader, event: Box<SendEvent>, reports_admission: bool) {
        if let Some(reason) = self.forwards.unbuffered_barriers.check(&event) {
            return self.refuse_unbuffered(&event, reason);
        }
        let buffered_bytes = self.forwards.bytes;
        self.record_queue(Queue::RoutedBytes, buffered_bytes, None);
        let may_wait = || {
            buffered_bytes < self.ctx.queue_capacity(Queue::RoutedBytes)
                && self.forwards.congestion.may_wait(&self.ctx, &event)
        };
        if !self.can_forward(slot_leader) && !may_wait() {
            self.count_error(Handler::SendRoute);
            self.ctx.counters.router.forwards_refused += 1;
            return self.refuse_unbuffered(&event, ReasonCode::RATE_LIMIT);
        }
        self.ctx.counters.router.sends_routed += 1;
        let (window_id, window) = self.forwards.buffer(slot_leader.slot, event, reports_admission);
        self.advance_window(window_id, window);
        self.arm_forwards_timer();
    }

    /// Fails a SEND that is in no window with `RateLimit` or `SystemError`, and sets a barrier for the SENDs behind it.
    fn refuse_unbuffered(&mut self, event: &SendEvent, reason: ReasonCode) {
        if reason == ReasonCode::RATE_LIMIT {
            self.ctx.counters.overload.queue_refusals += 1;
            self.forwards.orphans.on_send_rate_limited(self.ctx.now.mono, event);
        } else {
            self.forwards.orphans.on_send_failed(self.ctx.now.mono, event);
        }
        self.forwards.unbuffered_barriers.set(&self.ctx, event, reason);
        self.finish_send(event, SendOutcome::Refused(reason));
    }

    fn send_attempt(&mut self, to: ShardAddr, event: Box<SendEvent>) {
        self.ctx.counters.router.sends_forwarded += u64::from(!self.ctx.is_local(to));
        self.send_work(to, Work::ChannelSend(event));
    }

    /// Applies `change` to a window, and then advances the window.
    fn update_window(&mut self, window_id: u64, change: impl FnOnce(&mut Self, &mut SendWindow)) {
        let Some(mut window) = self.forwards.windows.remove(&window_id) else { return };
        change(self, &mut window);
        self.advance_window(window_id, window);
    }

    /// Updates the route of a window that was taken out of `Forwards::windows`, and completes and sends its SENDs where
    /// possible. Puts the window back unless it is empty.
    fn advance_window(&mut self, window_id: u64, mut window: Box<SendWindow>) {
        let can_send = window.update_route(self);
        window.finish_front(self);
        if can_send && window.waiting > 0 && self.forwards.orphans.may_overtake(self.ctx.now.mono) {
            window.abandon_orphans(self);
        }
        if can_send {
            window.send_waiting(self, window_id);
            // A barrier may have failed the SENDs in front of a completed one.
            window.finish_front(self);
        }
        if window.sends.is_empty() {
            return self.forwards.close_window(window);
        }
        self.forwards.windows.insert(window_id, window);
    }

    fn update_all_windows(&mut self, change: impl Fn(&mut Self, &mut SendWindow)) {
        for window_id in self.forwards.window_ids(|_| true) {
            self.update_window(window_id, &change);
        }
    }

    /// Handles a channel authority's response to a forwarded SEND. A response to an earlier attempt is ignored, because
    /// the retry gets its own response.
    pub fn on_forward_outcome(&mut self, window_id: u64, attempt: u32, position: u64, outcome: SendOutcome) {
        let mut congested = None;
        self.update_window(window_id, |ctx, window| {
            if window.attempt == attempt
                && let Some(index) = window.sends.iter().position(|send| send.state == SendState::Sent(position))
            {
                window.sends[index].monitor.get_mut().into_iter().for_each(|monitor| monitor.on_response(outcome));
                if matches!(outcome, SendOutcome::Accepted { .. }) {
                    congested = ctx.forwards.congestion.on_accepted(&window.sends[index].event);
                }
                let is_refused = outcome == SendOutcome::Refused(ReasonCode::RATE_LIMIT);
                // The other SENDs must not wait. Each attempt would resend them all, and complete only the first.
                if is_refused && window.sends.len() > 1 {
                    ctx.forwards.congestion.on_refused(ctx.ctx.now.mono, &window.sends[index].event);
                }
                window.on_outcome(ctx, index, outcome);
                if is_refused {
                    window.on_rate_limited(ctx);
                }
            }
        });
        while let Some(next) = congested.and_then(|channel| self.forwards.congestion.pop_window(channel)) {
            self.update_window(next, |_, _| {});
        }
    }

    /// Handles a channel authority's report that it has admitted a SEND. Returns the number of the API call that may
    /// return success now and the message ID, or `None` if the report is for an earlier attempt.
    pub fn on_forward_admitted(&mut self, window_id: u64, attempt: u32, position: u64) -> Option<(u64, i64)> {
        let window = self.forwards.windows.get_mut(&window_id).filter(|window| attempt == window.attempt)?;
        let send = window.sends.iter_mut().rev().find(|send| send.state == SendState::Sent(position))?;
        send.is_detached = send.reports_admission;
        send.event.conn.id.call().zip(send.message_id).filter(|_| send.is_detached)
    }

    /// Allocates new message IDs for the SENDs of a window that need one, and resends those SENDs. If `next_id` returns
    /// `None`, this function is called again after `RouterTimer::Forwards` has fired.
    ///
    /// Returns the number of events to count against the budget of the current turn (event loop iteration). This is
    /// always 1.
    pub(super) fn renew_message_ids(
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

    /// Continues a window that has waited for credit, and returns the number of events for the turn, which is 1.
    pub(super) fn resume_window(&mut self, window_id: u64) -> usize {
        self.update_window(window_id, |_, _| {});
        1
    }

    /// Records that a connection closed with unacked SENDs. See [`Orphans`].
    pub fn on_conn_closed_with_sends(&mut self, conn: ConnId) {
        self.forwards.orphans.on_conn_closed(self.ctx.now.mono, conn);
    }

    /// Records that a SEND failed with `SystemError` before it was forwarded. See [`Orphans`].
    pub fn on_unforwarded_send_failed(&mut self, event: &SendEvent) {
        self.forwards.orphans.on_send_failed(self.ctx.now.mono, event);
        self.forwards.unbuffered_barriers.set_if_timed_out(&self.ctx, event);
    }

    /// Updates all windows after a route change.
    pub(super) fn reroute_forwards(&mut self) {
        self.update_all_windows(|_, _| {});
    }

    /// Handles the loss of the link to `process`: treats the attempts in flight to that process as lost. The caller has
    /// already cleared the routes to that process.
    pub(super) fn on_forwards_link_down(&mut self, process: ShardAddr) {
        self.update_all_windows(|ctx, window| {
            if window.route.leader.is_same_process(process) {
                window.on_attempt_lost(ctx);
            }
        });
    }

    /// Checks the deadlines, backoffs and grace periods of all windows. The timer repeats while any SEND is buffered.
    pub(super) fn on_forwards_timer(&mut self) {
        self.forwards.timer.mark_fired();
        self.forwards.orphans.sweep(self.ctx.now.mono);
        self.forwards.barriers.sweep(self.ctx.now.mono);
        self.forwards.unbuffered_barriers.sweep(self.ctx.now.mono);
        self.forwards.congestion.on_tick(self.ctx.now.mono);
        let window_ids = self.forwards.window_ids(|window| !window.is_in_flight(self));
        for window_id in window_ids {
            self.update_window(window_id, |ctx, window| {
                if (window.sent > 0 && window.rate_limit_deadline <= ctx.now.mono) || window.has_waited_too_long(ctx) {
                    window.on_rate_limited(ctx);
                }
            });
        }
        self.arm_forwards_timer();
    }

    fn arm_forwards_timer(&mut self) {
        if !self.forwards.timer.is_armed() && !self.forwards.windows.is_empty() {
            self.ctx.arm(RouterTimer::Forwards, &mut self.forwards.timer, self.ctx.now.mono + limits::FORWARD_BACKOFF);
        }
    }

    /// Returns the in-flight counters of the send windows as (description, value), for leak detection.
    pub(super) fn forwards_in_flight(&self) -> [(&'static str, usize); 2] {
        let Forwards { by_key, bytes, .. } = &self.forwards;
        [("send windows", by_key.len()), ("bytes of buffered SENDs", *bytes)]
    }
}
