//! Records a run: its violations, and its *trace hash*.
//!
//! The trace hash covers all inputs and outputs of the state machines (shards or link testers). Two runs of the same
//! plan must have the same hash, which shows that the simulation is deterministic.

use super::store::lock;
use crate::hash::TraceHash;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;
use wukong_core::ids::{ConnId, ShardId};
use wukong_core::route::Route;
use wukong_core::state_machine::{LifecycleState, MetricsSnapshot, StateMachine};
use wukong_core::status::ClusterReport;
use wukong_core::time::Now;
use wukong_core::{Input, Output};

/// Collects the trace hash and the violations. All tasks of a run share one recorder.
pub struct TraceRecorder {
    start: Instant,
    trace: Mutex<TraceHash>,
    events: AtomicU64,
    print: bool,
    print_messages: bool,
    violations: Mutex<Vec<String>>,
    /// Set by `finish`. Later inputs and outputs are not recorded.
    finished: AtomicBool,
}

/// Identifies one shard of one process.
#[derive(Clone, Copy, Debug)]
pub struct ShardLocation {
    /// Node ID, starting at 1.
    pub node: u16,
    /// Incarnation of the process.
    pub incarnation: u64,
    /// The shard within the process.
    pub shard: ShardId,
}

impl TraceRecorder {
    /// Creates a recorder. Must be called inside the madsim runtime. With `print`, every event is printed to standard
    /// output.
    #[must_use]
    pub fn new(print: bool) -> Self {
        Self {
            start: Instant::now(),
            trace: Mutex::default(),
            events: AtomicU64::new(0),
            print,
            print_messages: print,
            violations: Mutex::default(),
            finished: AtomicBool::new(false),
        }
    }

    /// Sets whether violations and the events of [`Self::record_message`] are printed.
    #[must_use]
    pub fn with_printed_messages(self, print_messages: bool) -> Self {
        Self { print_messages, ..self }
    }

    /// Returns whether a violation has been reported.
    pub fn has_violation(&self) -> bool {
        !lock(&self.violations).is_empty()
    }

    /// Returns the simulated time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Records a violation, prefixed with the current simulated time. `message` must start with the label of the
    /// violated invariant, such as `INV-9` or `LIVENESS`.
    pub fn report_violation(&self, message: impl Into<String>) {
        let message = format!("{:.6} s: {}", self.elapsed().as_secs_f64(), message.into());
        if self.print_messages {
            println!("VIOLATION {message}");
        }
        lock(&self.violations).push(message);
    }

    /// Records an event that occurs outside the state machines, such as a fault or a SENDACK that a client received.
    pub fn record_message(&self, message: std::fmt::Arguments<'_>) {
        if self.print_messages {
            println!("{:.6} {message}", self.elapsed().as_secs_f64());
        }
        self.start_event().add_bytes(message.to_string().as_bytes());
    }

    /// Counts a new event, adds the current time to the hash, and returns the locked hash.
    fn start_event(&self) -> MutexGuard<'_, TraceHash> {
        self.events.fetch_add(1, Ordering::Relaxed);
        let mut trace = lock(&self.trace);
        if !self.finished.load(Ordering::Relaxed) {
            trace.add_u64(self.elapsed().as_nanos() as u64);
        }
        trace
    }

    fn record_event(
        &self,
        location: ShardLocation,
        direction: char,
        event: &dyn std::fmt::Debug,
        hash: impl FnOnce(&mut TraceHash),
    ) {
        if self.finished.load(Ordering::Relaxed) {
            return;
        }
        if self.print {
            let ShardLocation { node, incarnation, shard } = location;
            println!("{:.6} n{node}.{incarnation}/{shard} {direction} {event:?}", self.elapsed().as_secs_f64());
        }
        let mut trace = self.start_event();
        trace.add_u64(
            u64::from(location.node) << 32 | u64::from(location.shard.0) << 24 | u64::from(u32::from(direction)),
        );
        trace.add_u64(location.incarnation);
        hash(&mut trace);
    }

    /// Stops recording. Returns the trace hash, the number of events and the violations.
    pub fn finish(&self) -> (u64, u64, Vec<String>) {
        self.finished.store(true, Ordering::Relaxed);
        let trace = lock(&self.trace).value();
        (trace, self.events.load(Ordering::Relaxed), lock(&self.violations).clone())
    }
}

/// A state machine wrapper that records every input and output.
pub struct RecordedMachine<M> {
    /// The wrapped state machine.
    pub machine: M,
    /// The recorder of the run.
    pub recorder: Arc<TraceRecorder>,
    /// The shard that the recorded events are attributed to.
    pub location: ShardLocation,
    /// The time of the last input, and the number of consecutive `Deadline` inputs that arrived without time advancing.
    /// Used to detect a busy loop.
    pub spins: (wukong_core::time::Instant, u32),
}

/// Maximum number of consecutive `Deadline` inputs at one instant. A state machine that keeps requesting an expired
/// deadline would otherwise stop simulated time forever.
const SPINS_MAX: u32 = 100_000;

impl<M: StateMachine> StateMachine for RecordedMachine<M> {
    fn handle(&mut self, now: Now, input: Input) {
        let spins = if matches!(input, Input::Deadline) && self.spins.0 == now.mono { self.spins.1 + 1 } else { 0 };
        assert!(spins < SPINS_MAX, "SPIN: the state machine keeps requesting an expired deadline at {:?}", now.mono);
        self.spins = (now.mono, spins);
        if self.location.shard.0 == 0 && matches!(input, Input::PeerUp { .. } | Input::PeerDown { .. }) {
            self.recorder.record_message(format_args!("h{}: {input:?}", self.location.node));
        }
        self.recorder.record_event(self.location, '<', &input, |trace| trace.add_input(&input));
        self.machine.handle(now, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        let output = self.machine.poll_output()?;
        self.recorder.record_event(self.location, '>', &output, |trace| trace.add_output(&output));
        Some(output)
    }

    fn poll_timeout(&self) -> Option<wukong_core::time::Instant> {
        self.machine.poll_timeout()
    }

    fn wants_input(&self) -> bool {
        self.machine.wants_input()
    }

    fn read_capacity(&self, conn: ConnId) -> usize {
        self.machine.read_capacity(conn)
    }

    fn oldest_unauthenticated(&self) -> Option<ConnId> {
        self.machine.oldest_unauthenticated()
    }

    fn state(&self) -> LifecycleState {
        self.machine.state()
    }

    fn metrics(&self) -> MetricsSnapshot {
        self.machine.metrics()
    }

    fn routes(&self) -> Vec<Route> {
        self.machine.routes()
    }

    fn cluster(&self) -> Option<ClusterReport> {
        self.machine.cluster()
    }
}
