//! Batches the input of a node's reactors under load.
//!
//! A reactor is the event loop of a shard, and a *turn* is one iteration of that loop. A node is *busy* when its
//! reactors together handle many *external events*: socket reads and frames from other nodes. The reactors then take
//! these events only at a *tick*, which is a multiple of a fixed interval on the node's clock. The messages that arrive
//! between two ticks share their turns, write batches, disk syncs and peer frames. Under light load nothing is delayed.
//! The frames are not counted, but estimated from the stored messages (see [`EVENTS_PER_REPLICATED_MESSAGE`]).
//!
//! *Internal* input consists of storage completions, API calls and messages from other shards. A reactor handles it
//! immediately, except that a busy reactor also delays it until the tick in two cases:
//!
//! - The node has several shards. Each message would otherwise wake several threads and cause a sync of its own.
//! - The thread is *saturated*, which means that it has little idle time left.

use crate::ready::Notifier;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;
use wukong_api::time::Instant;

/// Interval between two ticks.
const TICK_INTERVAL: Duration = Duration::from_micros(1_800);
/// Length of the window over which the load is measured.
const LOAD_WINDOW: Duration = Duration::from_millis(20);
/// A node becomes busy at this many external events in each of `BUSY_ENTER_WINDOWS` consecutive windows. A message to
/// one user causes two socket reads: the SEND and the RECVACK.
const BUSY_ENTER_EVENTS: u64 = 100;
/// Number of consecutive windows with a high load after which a node becomes busy, unless batching is suspended. One
/// window is not enough, because a short burst ends before batching can save anything.
const BUSY_ENTER_WINDOWS: u32 = 2;
/// A busy node stays busy until the external events per window fall below this number.
const BUSY_EXIT_EVENTS: u64 = 60;
/// Number of external events that a message causes on each of its replicas if nothing is batched. The load is derived
/// from the stored messages, because batching reduces the number of frames.
pub const EVENTS_PER_REPLICATED_MESSAGE: u64 = 3;
/// If the load stays high for fewer windows than this after batching starts, batching itself has reduced the load.
const BUSY_WINDOWS_MIN: u32 = 3;
/// Maximum number of windows for which batching is suspended after it has reduced the load.
const BACKOFF_WINDOWS_MAX: u32 = 64;
/// Shorter waits are skipped, because they cost more than they save.
const WAIT_MIN: Duration = Duration::from_micros(100);

/// The total numbers of external events since the node started.
#[derive(Clone, Copy, Debug, Default)]
pub struct EventCounts {
    /// The events of all reactors.
    pub node: u64,
    /// The events of this reactor.
    pub shard: u64,
}

/// Whether a reactor batches its input. The counts are numbers of load windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoadState {
    /// Nothing is delayed. The load has been high in this many consecutive windows.
    Light(u32),
    /// The reactor has batched its input for this many windows.
    Busy(u32),
}

/// Measures the load of a node and decides when one of its reactors takes its external events.
#[derive(Debug)]
pub struct Batcher {
    has_other_shards: bool,
    /// The first tick after the last turn that took the external events.
    next_tick: Instant,
    /// Whether the current turn takes the external events.
    is_tick_turn: bool,
    /// The start of the current load window.
    window_start: Instant,
    events_at_window_start: EventCounts,
    /// The end of the last turn.
    idle_since: Instant,
    /// Total time between turns in the current window.
    idle_time: Duration,
    state: LoadState,
    /// The number of consecutive windows with a high load after which the reactor becomes busy.
    windows_to_enter: u32,
    /// Whether the thread was idle for less than a quarter of the last window.
    saturated: bool,
    /// Notified when tokio has polled for I/O events after a wait.
    io_polled: Arc<Notifier>,
    /// Whether the reactor has waited, and `io_polled` has not been notified since.
    awaits_io_poll: bool,
}

/// How a busy reactor waits after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchWait {
    /// Park the thread for this long. Internal input ends the wait early.
    Park(Duration),
    /// Sleep for this long, even if internal input arrives.
    Sleep(Duration),
}

/// Returns the first tick after `now`.
const fn tick_after(now: Instant) -> Instant {
    let nanos = TICK_INTERVAL.as_nanos() as u64;
    Instant((now.0 / nanos + 1) * nanos)
}

impl Batcher {
    /// Creates the batcher of a reactor on a node with `shards` shards. Its first load window starts at `now`.
    #[must_use]
    pub fn new(now: Instant, shards: usize) -> Self {
        Self {
            has_other_shards: shards > 1,
            next_tick: now,
            is_tick_turn: true,
            window_start: now,
            events_at_window_start: EventCounts::default(),
            idle_since: now,
            idle_time: Duration::ZERO,
            state: LoadState::Light(0),
            windows_to_enter: BUSY_ENTER_WINDOWS,
            saturated: false,
            io_polled: Arc::default(),
            awaits_io_poll: false,
        }
    }

    const fn is_busy(&self) -> bool {
        matches!(self.state, LoadState::Busy(_))
    }

    /// Starts a turn. Returns `true` if the turn must take the external events.
    #[inline]
    pub fn start_turn(&mut self, now: Instant) -> bool {
        self.idle_time += now.since(self.idle_since);
        self.is_tick_turn = !self.is_busy() || now + WAIT_MIN > self.next_tick;
        if self.is_tick_turn {
            self.next_tick = tick_after(now + WAIT_MIN);
        }
        self.is_tick_turn
    }

    /// Ends a turn. Returns how to wait for the next one, or `None` if the reactor is not busy. `events` is called only
    /// at the end of a load window.
    #[inline]
    pub fn end_turn(&mut self, now: Instant, events: impl FnOnce() -> EventCounts) -> Option<BatchWait> {
        self.idle_since = now;
        // Leave the busy state only in a turn that took the external events. A ready socket wakes the reactor only
        // once, so the reactor would otherwise sleep without coming back for it.
        if now.since(self.window_start) >= LOAD_WINDOW && self.is_tick_turn {
            self.end_window(now, events());
        }
        let wait = if self.saturated || self.has_other_shards { BatchWait::Sleep } else { BatchWait::Park };
        self.is_busy().then(|| wait(self.next_tick.since(now)))
    }

    fn end_window(&mut self, now: Instant, events: EventCounts) {
        let elapsed = now.since(self.window_start);
        let before = self.events_at_window_start;
        let node_load = (events.node - before.node) * LOAD_WINDOW.as_micros() as u64 / elapsed.as_micros() as u64;
        // A reactor without work of its own must not wake up at every tick.
        let load = if events.shard > before.shard { node_load } else { 0 };
        self.state = match self.state {
            LoadState::Light(_) if load < BUSY_ENTER_EVENTS => LoadState::Light(0),
            LoadState::Light(windows) if windows + 1 < self.windows_to_enter => LoadState::Light(windows + 1),
            LoadState::Light(_) => LoadState::Busy(0),
            LoadState::Busy(windows) if load >= BUSY_EXIT_EVENTS => LoadState::Busy(windows.saturating_add(1)),
            // If the load falls as soon as batching starts, it comes from a few clients that wait for each response.
            // Batching only slows them down, so the next attempt is postponed.
            LoadState::Busy(windows) => {
                let backoff = (self.windows_to_enter * 4).min(BACKOFF_WINDOWS_MAX);
                self.windows_to_enter = if windows < BUSY_WINDOWS_MIN { backoff } else { BUSY_ENTER_WINDOWS };
                LoadState::Light(0)
            }
        };
        self.saturated = self.idle_time < elapsed / 4;
        self.window_start = now;
        self.events_at_window_start = events;
        self.idle_time = Duration::ZERO;
    }

    /// Blocks the thread as `wait` specifies, unless the reactor `has_work` left. Then schedules the task again.
    #[inline]
    pub fn wait(&mut self, cx: &mut Context<'_>, wait: BatchWait, has_work: bool) {
        match wait {
            BatchWait::Park(duration) if !has_work && duration >= WAIT_MIN => thread::park_timeout(duration),
            BatchWait::Sleep(duration) if !has_work && duration >= WAIT_MIN => thread::sleep(duration),
            _ => {}
        }
        // The first poll of `yield_now` returns `Pending`, and tokio calls the waker after it has polled for I/O.
        self.io_polled.register_waker(cx.waker());
        self.awaits_io_poll = true;
        let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&Waker::from(self.io_polled.clone())));
    }

    /// Returns `true` if tokio has not polled for I/O events since the last wait. Input that arrived during the wait
    /// can schedule the task before that poll, and a turn would then miss the sockets that have become ready.
    #[inline]
    pub fn awaits_io_poll(&mut self) -> bool {
        self.awaits_io_poll = self.awaits_io_poll && !self.io_polled.take_notified();
        self.awaits_io_poll
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestLoop {
        batcher: Batcher,
        now: Instant,
        events: EventCounts,
        /// The events that the other reactors handle during each turn.
        other_events_per_turn: u64,
    }

    impl TestLoop {
        fn new(shards: usize) -> Self {
            let now = Instant(1_000_000_000);
            Self { batcher: Batcher::new(now, shards), now, events: EventCounts::default(), other_events_per_turn: 0 }
        }

        /// Runs one turn that takes 100 microseconds. Returns whether it took the external events, and the wait.
        fn run_turn(&mut self, events: u64) -> (bool, Option<BatchWait>) {
            let is_tick_turn = self.batcher.start_turn(self.now);
            self.events.shard += events;
            self.events.node += events + self.other_events_per_turn;
            let wait = self.batcher.end_turn(self.now + Duration::from_micros(100), || self.events);
            // A socket that is already ready will not wake the task again.
            assert!(is_tick_turn || wait.is_some(), "a turn that skipped the sockets must end with a timed wait");
            (is_tick_turn, wait)
        }

        /// Runs 400 turns that start `interval_micros` apart. Returns the number of turns that took the external
        /// events, and the wait after the last turn.
        fn run_turns(&mut self, interval_micros: u64, events_per_turn: u64) -> (u32, Option<BatchWait>) {
            (0..400).fold((0, None), |(tick_turns, _), _| {
                let (is_tick_turn, wait) = self.run_turn(events_per_turn);
                self.now = self.now + Duration::from_micros(interval_micros);
                (tick_turns + u32::from(is_tick_turn), wait)
            })
        }
    }

    #[test]
    fn only_busy_reactor_batches() {
        let mut test_loop = TestLoop::new(1);
        // 1,000 messages per second plus their RECVACKs, each read separately.
        assert_eq!(test_loop.run_turns(500, 1), (400, None));
        // 5,000 messages per second: after 40 ms, only one turn per tick takes the events.
        let (tick_turns, wait) = test_loop.run_turns(500, 5);
        assert!(matches!(wait, Some(BatchWait::Park(_))) && (140..200).contains(&tick_turns), "{tick_turns} {wait:?}");
        // The thread is saturated: there is almost no idle time between turns.
        assert!(matches!(test_loop.run_turns(125, 5).1, Some(BatchWait::Sleep(_))));
        // The reactor stays busy slightly below the entry threshold, but not under light load.
        assert!(matches!(test_loop.run_turns(2_000, 8).1, Some(BatchWait::Park(_))));
        assert_eq!(test_loop.run_turns(2_000, 2).1, None);
        // The load stops between two ticks.
        assert!(test_loop.run_turns(300, 5).1.is_some());
        assert_eq!(test_loop.run_turns(300, 0).1, None);
    }

    #[test]
    fn shards_of_busy_node_wake_at_same_tick() {
        let wake_ups = [0, 333].map(|offset_micros| {
            let mut test_loop = TestLoop { other_events_per_turn: 4, ..TestLoop::new(4) };
            test_loop.now = test_loop.now + Duration::from_micros(offset_micros);
            test_loop.run_turns(500, 1);
            let Some(BatchWait::Sleep(wait)) = test_loop.run_turn(1).1 else { panic!("the shard does not batch") };
            (test_loop.now + Duration::from_micros(100) + wait).0 % TICK_INTERVAL.as_nanos() as u64
        });
        assert_eq!(wake_ups, [0, 0]);
    }

    #[test]
    fn idle_shard_of_busy_node_does_not_wake_at_ticks() {
        let mut test_loop = TestLoop { other_events_per_turn: 50, ..TestLoop::new(4) };
        assert_eq!(test_loop.run_turns(500, 0), (400, None));
    }

    /// The client sends its next message as soon as it has the response, so each wait reduces the load.
    #[test]
    fn single_fast_client_is_rarely_delayed() {
        let (mut test_loop, mut delayed) = (TestLoop::new(1), 0);
        for _ in 0..50_000 {
            let wait = test_loop.run_turn(2).1;
            delayed += u32::from(wait.is_some());
            test_loop.now = test_loop.now + if wait.is_some() { TICK_INTERVAL } else { Duration::from_micros(200) };
        }
        assert!(delayed < 250, "{delayed} of 50,000 messages were delayed");
    }
}
