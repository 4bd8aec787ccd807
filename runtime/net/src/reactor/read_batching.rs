//! Batches socket reads under load.
//!
//! A reactor is the event loop of a shard, and a *turn* is one iteration of that loop. A reactor is *busy* when its
//! rate of socket reads is high. It then polls its sockets only at a fixed interval. The messages that arrive between
//! two polls share one turn, one write batch and one disk sync. Under light load nothing is delayed.
//!
//! A busy reactor still processes its *inbox* (the queue of storage completions and messages from other shards)
//! immediately. The exception is a reactor whose thread is *saturated*, which means that the thread has little idle
//! time left. Such a reactor batches the inbox input too.

use std::pin::pin;
use std::task::Context;
use std::thread;
use std::time::Duration;
use wukong_api::time::Instant;

/// Interval between the socket polls of a busy reactor.
const BUSY_POLL_INTERVAL: Duration = Duration::from_micros(1_800);
/// Length of the window over which the load is measured.
const LOAD_WINDOW: Duration = Duration::from_millis(20);
/// A reactor becomes busy at this many socket reads per [`LOAD_WINDOW`]. A message to one user causes two reads: the
/// SEND and the RECVACK.
const BUSY_ENTER_READS: u64 = 100;
/// A busy reactor stays busy until the socket reads per window fall below this number.
const BUSY_EXIT_READS: u64 = 70;
/// Shorter waits are skipped, because they cost more than they save.
const WAIT_MIN: Duration = Duration::from_micros(100);

/// Measures a reactor's load and decides when the reactor polls its sockets.
#[derive(Debug)]
pub struct ReadBatcher {
    /// The time of the last socket poll.
    last_poll: Instant,
    /// Whether the current turn polls the sockets.
    polled_this_turn: bool,
    /// The start of the current load window.
    window_start: Instant,
    /// The reactor's total number of socket reads at `window_start`.
    reads_at_window_start: u64,
    /// The end of the last turn.
    idle_since: Instant,
    /// Total time between turns in the current window.
    idle_time: Duration,
    /// Whether reads are being batched.
    busy: bool,
    /// Whether the thread was idle for less than a quarter of the last window.
    saturated: bool,
}

/// How a busy reactor waits after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchWait {
    /// Park the thread for this long. New input in the inbox ends the wait early.
    Park(Duration),
    /// Sleep for this long, even if the inbox gets new input. Used when the thread is saturated, so that inbox input is
    /// batched too and fewer turns are needed.
    Sleep(Duration),
}

impl ReadBatcher {
    /// Creates a batcher that is not busy. Its first load window starts at `now`.
    #[must_use]
    pub const fn new(now: Instant) -> Self {
        Self {
            last_poll: now,
            polled_this_turn: true,
            window_start: now,
            reads_at_window_start: 0,
            idle_since: now,
            idle_time: Duration::ZERO,
            busy: false,
            saturated: false,
        }
    }

    /// Starts a turn. Returns `true` if the turn must poll the sockets, and records that poll.
    #[inline]
    pub fn start_turn(&mut self, now: Instant) -> bool {
        self.idle_time += now.since(self.idle_since);
        self.polled_this_turn = !self.busy || now >= self.last_poll + BUSY_POLL_INTERVAL;
        if self.polled_this_turn {
            self.last_poll = now;
        }
        self.polled_this_turn
    }

    /// Ends a turn. Returns how to wait for the next poll, or `None` if the reactor is not busy. `total_reads` is the
    /// number of socket reads since the reactor started.
    #[inline]
    pub fn end_turn(&mut self, now: Instant, total_reads: u64) -> Option<BatchWait> {
        self.idle_since = now;
        let elapsed = now.since(self.window_start);
        // Update `busy` only in a turn that polled the sockets. Otherwise a socket could stay unread: a ready socket
        // wakes the reactor only once, and that wake-up may have started this turn. If the turn skipped the poll and
        // then cleared `busy`, the reactor would sleep without coming back for that socket.
        if elapsed >= LOAD_WINDOW && self.polled_this_turn {
            let reads_per_window = (total_reads - self.reads_at_window_start) * LOAD_WINDOW.as_micros() as u64
                / elapsed.as_micros() as u64;
            self.busy = reads_per_window >= if self.busy { BUSY_EXIT_READS } else { BUSY_ENTER_READS };
            self.saturated = self.idle_time < elapsed / 4;
            (self.window_start, self.reads_at_window_start, self.idle_time) = (now, total_reads, Duration::ZERO);
        }
        let duration = (self.last_poll + BUSY_POLL_INTERVAL).since(now);
        self.busy.then_some(if self.saturated { BatchWait::Sleep(duration) } else { BatchWait::Park(duration) })
    }
}

/// Blocks the thread as `wait` specifies, for at most `max_wait`. Then yields, so that tokio polls for I/O events
/// before the next turn.
#[inline]
pub fn wait_for_batch(cx: &mut Context<'_>, wait: BatchWait, max_wait: Duration) {
    match wait {
        BatchWait::Park(duration) if duration.min(max_wait) >= WAIT_MIN => thread::park_timeout(duration.min(max_wait)),
        BatchWait::Sleep(duration) if duration.min(max_wait) >= WAIT_MIN => thread::sleep(duration.min(max_wait)),
        // The wait is shorter than `WAIT_MIN`, so skip it.
        _ => {}
    }
    // The first poll of `yield_now` returns `Pending` and schedules the wake-up.
    let _ = pin!(tokio::task::yield_now()).poll(cx);
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestLoop {
        batcher: ReadBatcher,
        now: Instant,
        total_reads: u64,
    }

    impl TestLoop {
        /// Runs 200 turns that take 100 microseconds each and start `interval_micros` apart. Returns the number of
        /// socket polls and the wait after the last turn.
        fn run_turns(&mut self, interval_micros: u64, reads_per_turn: u64) -> (u32, Option<BatchWait>) {
            let (mut polls, mut wait) = (0, None);
            for _ in 0..200 {
                let polled = self.batcher.start_turn(self.now);
                polls += u32::from(polled);
                self.total_reads += reads_per_turn;
                wait = self.batcher.end_turn(self.now + Duration::from_micros(100), self.total_reads);
                // A turn that skipped the poll must return a timed wait, because a socket that is already ready will
                // not wake the task again.
                assert!(polled || wait.is_some());
                self.now = self.now + Duration::from_micros(interval_micros);
            }
            (polls, wait)
        }
    }

    #[test]
    fn only_busy_reactor_batches_reads() {
        let now = Instant(1_000_000_000);
        let mut test_loop = TestLoop { batcher: ReadBatcher::new(now), now, total_reads: 0 };
        // 1,000 messages per second plus their RECVACKs, each read separately.
        assert_eq!(test_loop.run_turns(500, 1), (200, None));
        // 5,000 messages per second: after 20 ms, only every fourth turn polls the sockets.
        let (polls, wait) = test_loop.run_turns(500, 5);
        assert!(matches!(wait, Some(BatchWait::Park(_))) && (50..100).contains(&polls), "{polls}, {wait:?}");
        // The thread is saturated: there is almost no idle time between turns.
        assert!(matches!(test_loop.run_turns(125, 5).1, Some(BatchWait::Sleep(_))));
        // The reactor stays busy slightly below the entry threshold, but not under light load.
        assert!(matches!(test_loop.run_turns(2_000, 8).1, Some(BatchWait::Park(_))));
        assert_eq!(test_loop.run_turns(2_000, 2).1, None);
        // The load stops between two polls.
        assert!(test_loop.run_turns(300, 5).1.is_some());
        assert_eq!(test_loop.run_turns(300, 0).1, None);
    }
}
