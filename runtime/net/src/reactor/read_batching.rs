//! A busy reactor lets what its clients send gather: it looks at the sockets only when some time has passed since the last look, so that
//! messages share a look, a turn, a batch for the disk and its sync. What the disk or another shard has done is handed on meanwhile. Where
//! little happens nothing waits.

use std::pin::pin;
use std::task::Context;
use std::thread;
use std::time::Duration;
use wukong_api::time::Instant;

/// Time between two looks of a busy reactor.
const BUSY_POLL_INTERVAL: Duration = Duration::from_micros(1_800);
/// How busy it is, is judged so often.
const LOAD_WINDOW: Duration = Duration::from_millis(20);
/// Reads of sockets in a window from which on a reactor is busy. A message to one person is two of them; the RECVACK is the second.
const BUSY_ENTER_READS: u64 = 100;
/// Once it is, this many keep it so.
const BUSY_EXIT_READS: u64 = 70;
/// A rest that is shorter than this costs more than it brings.
const WAIT_MIN: Duration = Duration::from_micros(100);

/// When a reactor looks at its sockets.
#[derive(Debug)]
pub struct ReadBatcher {
    /// The last look, and whether this turn has one.
    last_poll: Instant,
    polled_this_turn: bool,
    /// When the window began, and how many reads there had been.
    window_start: Instant,
    reads_at_window_start: u64,
    /// Since when the thread has nothing to do, and how long it had nothing in this window.
    idle_since: Instant,
    idle_time: Duration,
    busy: bool,
    saturated: bool,
}

/// What a busy reactor does after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchWait {
    /// Nothing for so long, unless the inbox has something.
    Park(Duration),
    /// It works nearly all the time, and saves turns: what the inbox has gathers, too.
    Sleep(Duration),
}

impl ReadBatcher {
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

    /// At the beginning of each turn: whether it is time for a look, which then counts as done.
    #[inline]
    pub fn start_turn(&mut self, now: Instant) -> bool {
        self.idle_time += now.since(self.idle_since);
        self.polled_this_turn = !self.busy || now >= self.last_poll + BUSY_POLL_INTERVAL;
        if self.polled_this_turn {
            self.last_poll = now;
        }
        self.polled_this_turn
    }

    /// After a turn: how long to rest, if the reactor is busy. There were so many `reads` since the start.
    #[inline]
    pub fn end_turn(&mut self, now: Instant, total_reads: u64) -> Option<BatchWait> {
        self.idle_since = now;
        let elapsed = now.since(self.window_start);
        // Sockets that are ready ring once: a loop that did not look must not go to sleep for good.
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

/// Rests, but not for longer than `most`, and has the runtime look at the sockets before the next turn.
#[inline]
pub fn wait_for_batch(cx: &mut Context<'_>, wait: BatchWait, max_wait: Duration) {
    match wait {
        BatchWait::Park(duration) if duration.min(max_wait) >= WAIT_MIN => thread::park_timeout(duration.min(max_wait)),
        BatchWait::Sleep(duration) if duration.min(max_wait) >= WAIT_MIN => thread::sleep(duration.min(max_wait)),
        _ => {}
    }
    // Pending at the first call; it sees to the wake-up.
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
        /// 200 turns of 100 microseconds that begin so many after each other, with `reads` each. Returns how often there was a look, and the
        /// last rest.
        fn run_turns(&mut self, interval_micros: u64, reads_per_turn: u64) -> (u32, Option<BatchWait>) {
            let (mut polls, mut wait) = (0, None);
            for _ in 0..200 {
                let polled = self.batcher.start_turn(self.now);
                polls += u32::from(polled);
                self.total_reads += reads_per_turn;
                wait = self.batcher.end_turn(self.now + Duration::from_micros(100), self.total_reads);
                // Whoever goes to sleep for good has seen all sockets: those that wait ring only once.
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
        // 1,000 messages a second, each read alone, and their RECVACKs.
        assert_eq!(test_loop.run_turns(500, 1), (200, None));
        // 5,000 of them: after 20 ms every fourth turn looks at the sockets.
        let (polls, wait) = test_loop.run_turns(500, 5);
        assert!(matches!(wait, Some(BatchWait::Park(_))) && (50..100).contains(&polls), "{polls}, {wait:?}");
        // Hardly any time is left between the turns.
        assert!(matches!(test_loop.run_turns(125, 5).1, Some(BatchWait::Sleep(_))));
        // Somewhat less than 5,000 goes on so; a trickle does not.
        assert!(matches!(test_loop.run_turns(2_000, 8).1, Some(BatchWait::Park(_))));
        assert_eq!(test_loop.run_turns(2_000, 2).1, None);
        // It ends between two looks.
        assert!(test_loop.run_turns(300, 5).1.is_some());
        assert_eq!(test_loop.run_turns(300, 0).1, None);
    }
}
