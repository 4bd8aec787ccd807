//! Measures the queues and handlers of a shard. A *pool* is one stage of event processing (user, channel or pusher),
//! and a *chain* is the sequence of handlers that an event passes through. docs/operations/monitoring.md describes each
//! queue and handler for operators.
//!
//! The time does not advance while the core handles an input, so the run time of a handler is measured with a
//! *stopwatch* that the driver provides. Its readings go only into the metrics and never affect an output.

use super::Ctx;
use super::limits;
use crate::ids::ChannelKey;
use crate::observation::Observation;
use crate::pools::{HandlerMetrics, QueueMetrics};
use crate::time::Instant;
use alloc::vec::Vec;

/// One in this many calls of a handler is timed. Reading a clock takes longer than most handlers. The number is prime,
/// so that the samples do not keep hitting the same position in batches of equal size.
const TIMED_ONE_IN: u64 = 127;

/// Declares [`Queue`] from the pool, name and capacity of each kind of queue.
macro_rules! queues {
    ($($(#[$doc:meta])* $variant:ident = $pool:literal $queue:literal $capacity:expr,)*) => {
        /// A kind of queue.
        #[derive(Clone, Copy, Debug)]
        pub enum Queue { $($(#[$doc])* $variant,)* }

        const QUEUES: &[QueueMetrics] = &[$(QueueMetrics::new($pool, $queue, $capacity),)*];
    };
}

queues! {
    /// Logins that wait for a quorum, or for their rows or token check.
    Logins = "user" "logins" limits::LOGINS_MAX,
    /// SENDs that wait at their connection for a lookup, a lease or credit.
    SendBytes = "user" "send_bytes" limits::SENDS_BUFFERED_BYTES_MAX,
    /// SENDs that were routed to their channel and have no outcome yet.
    RoutedBytes = "user" "routed_bytes" limits::SENDS_BUFFERED_BYTES_MAX,
    /// The SENDs of one channel that wait for their append or ack.
    ChannelSends = "channel" "sends" limits::CHANNEL_QUEUE_MAX,
    /// The messages of one channel that wait for distribution.
    ChannelOutgoing = "channel" "outgoing" limits::OUTGOING_ENTRIES_MAX,
    /// Pushes to one shard that it has not finished.
    Pushes = "pusher" "pushes" limits::PUSHES_MAX,
    /// Deliveries that wait to be sent to one shard of another node.
    OwnerBytes = "pusher" "owner_bytes" limits::OWNER_QUEUE_BYTES,
}

/// Declares [`Handler`] from the chain and name of each handler.
macro_rules! handlers {
    ($($variant:ident = $chain:literal $handler:literal,)*) => {
        /// A handler of a chain. A handler whose name ends in `Wait` waits for the disk, another node or a hook.
        #[derive(Clone, Copy, Debug)]
        pub enum Handler { $($variant,)* }

        const HANDLERS: &[(&str, &str)] = &[$(($chain, $handler),)*];
    };
}

handlers! {
    LoginQuorumWait = "login" "quorum_wait",
    LoginPrecheck = "login" "precheck",
    LoginLoadWait = "login" "load_wait",
    LoginAuthenticate = "login" "authenticate",
    LoginRegister = "login" "register",
    SendValidate = "send" "validate",
    SendVisitor = "send" "visitor",
    SendSendBan = "send" "send_ban",
    SendRoute = "send" "route",
    ChannelEnqueue = "channel" "enqueue",
    ChannelAuthorize = "channel" "authorize",
    ChannelDedup = "channel" "dedup",
    ChannelAppend = "channel" "append",
    ChannelCommitWait = "channel" "commit_wait",
    PushLookup = "push" "lookup",
    PushDispatch = "push" "dispatch",
    PushRecv = "push" "recv",
    PushConfirmWait = "push" "confirm_wait",
    SubValidate = "sub" "validate",
    SubLimit = "sub" "limit",
    SubAuthorize = "sub" "authorize",
}

/// A running call of a handler.
#[must_use]
pub struct HandlerCall {
    handler: Handler,
    /// The reading of the stopwatch at the start. `None` if the call is not timed.
    started_ns: Option<u64>,
}

/// The metrics of a shard's queues and handlers.
#[derive(Clone, Debug)]
pub struct Pools {
    /// The metrics of each [`Queue`].
    pub queues: Vec<QueueMetrics>,
    /// The metrics of each [`Handler`].
    pub handlers: Vec<HandlerMetrics>,
    /// Returns a monotonic time in nanoseconds. `None` if run times are not measured, as in the simulator.
    pub stopwatch: Option<fn() -> u64>,
}

impl Pools {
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
