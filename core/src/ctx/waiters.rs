//! The properties of the keys in `keys.rs`, and the run queue.

use super::keys::{LoadWaiter, RunKey, Timer};
use crate::config::TimerKind;
use alloc::collections::VecDeque;

const _: () = assert!(size_of::<Timer>() <= 16, "every connection and channel has an entry in the set of timers");

impl Timer {
    pub(super) const fn kind(self) -> TimerKind {
        match self {
            Self::Conn(timer) => timer.kind(),
            Self::Router(timer) => timer.kind(),
            Self::Channel(timer) => timer.kind(),
            Self::Shard(timer) => timer.kind(),
            Self::StoreCheck(_) => TimerKind::Link,
            Self::User(_) => TimerKind::Conn,
            Self::BulkSync(_) | Self::Pusher(_) => TimerKind::Channel,
            Self::Slot(_) | Self::Move(_) | Self::System(_) | Self::Clock(_) | Self::Health(_) => TimerKind::Slot,
            Self::Call(_) | Self::Hook(_) => TimerKind::Call,
        }
    }
}

impl LoadWaiter {
    /// Returns whether the rows may be returned to a client.
    pub(super) const fn serves_read(&self) -> bool {
        matches!(self, Self::Call(_)) || matches!(self, Self::Channel(load) if load.serves_read())
    }

    /// Returns whether the state machine reports the undecodable rows of its pages with `Ctx::report_invalid_row`.
    pub(super) const fn checks_pages(&self) -> bool {
        matches!(self, Self::BulkSync(_)) || matches!(self, Self::Channel(load) if load.checks_pages())
    }
}

impl RunKey {
    const fn is_push_queue(self) -> bool {
        matches!(self, Self::Pusher(key) if key.is_push_queue())
            || matches!(self, Self::Credit(key) if key.is_push_queue())
    }
}

/// FIFO queue of the state machines that are ready to run.
///
/// The keys of push queues (see `PusherRun::is_push_queue`) are in a separate FIFO, and the two FIFOs get about equal
/// time. During a large fan-out, a connection or channel therefore does not wait until all push queues have run.
#[derive(Clone, Debug, Default)]
pub struct RunQueue {
    /// All keys except those of push queues.
    others: VecDeque<RunKey>,
    push_queues: VecDeque<RunKey>,
    /// The time that `others` may use before the next push queue runs. The unit is the time of one small delivery.
    others_budget: usize,
    /// The part of `others_budget` that inputs cannot use. A large delivery fills a turn, so many inputs between two
    /// turns would otherwise keep `others` from running.
    others_reserve: usize,
    /// The time that the push queues may use after a turn, because large SENDs have used as much before it. It is
    /// negative after a delivery that took longer.
    push_budget: isize,
    /// The number of keys that must still run to complete the current pass over the queue.
    pass_remaining: usize,
    /// Whether the shard has handled an input since it last flushed its outputs. The input may be one step of a request
    /// whose next step follows at once.
    has_new_input: bool,
}

/// The number of deliveries that take about as long as one event of a connection or channel.
const DELIVERIES_PER_EVENT: usize = 4;
/// The `others_budget` above which push queues also yield to new inputs. Only a large delivery exceeds it.
const YIELD_BUDGET: usize = 128;
/// The maximum `push_budget`. That many small deliveries take about 12 ms.
const PUSH_BUDGET_MAX: isize = 4_096;

impl RunQueue {
    pub fn push_back(&mut self, key: impl Into<RunKey>) {
        let key = key.into();
        if key.is_push_queue() { self.push_queues.push_back(key) } else { self.others.push_back(key) }
    }

    /// Returns whether push queues must wait. After a large delivery, they wait until a turn has no new inputs or the
    /// other queues have had as much time. Each step of a request would otherwise wait for another large delivery.
    const fn defers_push_queues(&self) -> bool {
        self.others_budget > YIELD_BUDGET && self.has_new_input
    }

    /// Returns whether [`Self::pop_front`] would return a key.
    pub fn has_runnable_key(&self) -> bool {
        !self.others.is_empty() || !self.push_queues.is_empty() && !self.defers_push_queues()
    }

    pub fn pop_front(&mut self) -> Option<RunKey> {
        if self.defers_push_queues() {
            return self.others.pop_front();
        }
        let (first, second) = match self.others_budget > 0 {
            true => (&mut self.others, &mut self.push_queues),
            false => (&mut self.push_queues, &mut self.others),
        };
        let key = first.pop_front().or_else(|| second.pop_front());
        if key.is_none() {
            self.others_budget = 0;
        }
        key
    }

    /// Records that running `key` has processed `events` events.
    pub fn charge(&mut self, key: RunKey, events: usize) {
        self.pass_remaining = self.pass_remaining.saturating_sub(1);
        if key.is_push_queue() {
            self.others_budget = events;
            self.others_reserve = if events > YIELD_BUDGET { YIELD_BUDGET } else { 0 };
        } else {
            self.others_budget = self.others_budget.saturating_sub(events * DELIVERIES_PER_EVENT);
        }
    }

    /// Records that the payload of a SEND has taken as long as `deliveries` small deliveries.
    pub fn add_push_budget(&mut self, deliveries: usize) {
        if !self.push_queues.is_empty() {
            self.push_budget = PUSH_BUDGET_MAX.min(self.push_budget.saturating_add_unsigned(deliveries));
        }
    }

    /// Returns whether large SENDs have taken more time than the push queues have had in return.
    pub const fn has_push_budget(&self) -> bool {
        self.push_budget > 0
    }

    /// Returns the next push queue to run on the push budget. If there is none, the budget expires.
    pub fn pop_push_queue(&mut self) -> Option<RunKey> {
        if self.push_queues.is_empty() {
            self.push_budget = 0;
        }
        self.push_queues.pop_front()
    }

    /// Records that `events` events have been processed on the push budget.
    pub fn charge_push_budget(&mut self, events: usize) {
        self.push_budget = self.push_budget.saturating_sub_unsigned(events);
    }

    /// Records that the shard has handled an input other than a deadline.
    pub fn charge_input(&mut self) {
        self.has_new_input = true;
        self.others_budget -= self.others_budget.saturating_sub(self.others_reserve).min(DELIVERIES_PER_EVENT);
    }

    /// Starts a pass over the queued keys, unless the previous pass is incomplete. Returns whether it has started one.
    pub fn try_start_pass(&mut self) -> bool {
        let is_complete = self.pass_remaining.min(self.len()) == 0;
        if is_complete {
            self.pass_remaining = self.len();
        }
        is_complete
    }

    /// Records that the shard has flushed the outputs of all inputs.
    pub const fn on_flush(&mut self) {
        self.has_new_input = false;
    }

    /// Returns whether `key` is queued. Takes linear time and is meant for assertions.
    pub fn contains(&self, key: impl Into<RunKey>) -> bool {
        let key = key.into();
        self.others.contains(&key) || self.push_queues.contains(&key)
    }

    pub fn len(&self) -> usize {
        self.others.len() + self.push_queues.len()
    }
}
