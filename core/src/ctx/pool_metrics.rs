//! Measures the queues and handlers that [`crate::pools`] lists.
//!
//! The time does not advance while the core handles an input, so the run time of a handler is measured with a
//! *stopwatch* that the driver provides. Its readings go only into the metrics and never affect an output.

use super::Ctx;
use crate::ids::ChannelKey;
use crate::observation::Observation;
use crate::pools::{HANDLERS, Handler, HandlerMetrics, QUEUES, Queue, QueueMetrics};
use crate::time::Instant;
use alloc::vec::Vec;

/// One in this many calls of a handler is timed. Reading a clock takes longer than most handlers. The number is prime,
/// so that the samples do not keep hitting the same position in batches of equal size.
const TIMED_ONE_IN: u64 = 127;

/// A running call of a handler.
#[must_use]
pub struct HandlerCall {
    handler: Handler,
    /// The reading of the stopwatch at the start. `None` if the call is not timed.
    started_ns: Option<u64>,
}

/// The metrics of a shard's queues and handlers.
#[derive(Clone, Debug)]
pub struct PoolMetrics {
    /// The metrics of each [`Queue`].
    pub queues: Vec<QueueMetrics>,
    /// The metrics of each [`Handler`].
    pub handlers: Vec<HandlerMetrics>,
    /// Returns a monotonic time in nanoseconds. `None` if run times are not measured, as in the simulator.
    pub stopwatch: Option<fn() -> u64>,
}

impl PoolMetrics {
    /// Creates empty metrics. `divisor` shrinks the queues for SENDs and for pushes to other nodes.
    pub fn new(divisor: usize) -> Self {
        let mut queues = QUEUES.to_vec();
        queues[Queue::SendBytes as usize].capacity /= divisor;
        queues[Queue::RoutedBytes as usize].capacity /= divisor;
        // It must still hold the parked pushes, which a new leader releases together.
        queues[Queue::OwnerBytes as usize].capacity /= divisor.min(2);
        let handlers = HANDLERS.iter().map(|&(chain, handler)| HandlerMetrics { chain, handler, ..Default::default() });
        Self { queues, handlers: handlers.collect(), stopwatch: None }
    }
}

impl Ctx {
    /// Counts a call of `handler`. Pass the result to [`Self::finish_handler`] when the handler returns.
    #[inline]
    pub fn start_handler(&mut self, handler: Handler) -> HandlerCall {
        let calls = &mut self.pools.handlers[handler as usize].calls;
        let is_timed = calls.is_multiple_of(TIMED_ONE_IN);
        *calls += 1;
        HandlerCall { handler, started_ns: self.pools.stopwatch.filter(|_| is_timed).map(|read| read()) }
    }

    /// Records the run time of `call` if it is timed.
    #[inline]
    pub fn finish_handler(&mut self, call: HandlerCall) {
        if let Some((started_ns, read)) = call.started_ns.zip(self.pools.stopwatch) {
            self.pools.handlers[call.handler as usize].record_duration(read().saturating_sub(started_ns));
        }
    }

    /// Counts an event that `handler` rejected or failed to process.
    pub fn count_error(&mut self, handler: Handler) {
        self.pools.handlers[handler as usize].errors += 1;
    }

    /// Records a call of `handler` that began to wait at `since` and ends with the current input.
    pub fn record_wait(&mut self, handler: Handler, since: Instant, failed: bool) {
        let metrics = &mut self.pools.handlers[handler as usize];
        metrics.calls += 1;
        metrics.errors += u64::from(failed);
        metrics.record_duration(self.now.mono.0.saturating_sub(since.0));
    }

    /// Returns the length at which `queue` is full.
    pub fn queue_capacity(&self, queue: Queue) -> usize {
        self.pools.queues[queue as usize].capacity
    }

    /// Records the `length` of a queue at which an event arrives, and reports the queue if it is nearly full. `channel`
    /// is the channel that owns the queue, if any.
    #[inline]
    pub fn record_queue(&mut self, queue: Queue, length: usize, channel: Option<&ChannelKey>) {
        let metrics = &mut self.pools.queues[queue as usize];
        if metrics.record(self.now.mono, length) {
            let QueueMetrics { pool, queue, capacity, .. } = *metrics;
            self.observe(Observation::QueueNearlyFull { pool, queue, length, capacity, channel: channel.cloned() });
        }
    }
}
