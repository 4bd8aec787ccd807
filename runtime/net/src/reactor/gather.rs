//! A busy reactor lets what its clients send gather: it looks at the sockets only when some time has passed since the last look, so that
//! messages share a look, a turn, a batch for the disk and its sync. What the disk or another shard has done is handed on meanwhile. Where
//! little happens nothing waits.

use std::pin::pin;
use std::task::Context;
use std::thread;
use std::time::Duration;
use wukong_api::time::Instant;

/// Time between two looks of a busy reactor.
const APART: Duration = Duration::from_micros(1_800);
/// How busy it is, is judged so often.
const WINDOW: Duration = Duration::from_millis(20);
/// Reads of sockets in a window from which on a reactor is busy. A message to one person is two of them; the RECVACK is the second.
const BUSY_READS: u64 = 100;
/// Once it is, this many keep it so.
const STILL_BUSY_READS: u64 = 70;
/// A rest that is shorter than this costs more than it brings.
const WORTH: Duration = Duration::from_micros(100);

/// When a reactor looks at its sockets.
#[derive(Debug)]
pub struct Gather {
    /// The last look, and whether this turn has one.
    looked: Instant,
    looks: bool,
    /// When the window began, and how many reads there had been.
    began: Instant,
    reads: u64,
    /// Since when the thread has nothing to do, and how long it had nothing in this window.
    idle_from: Instant,
    idle: Duration,
    busy: bool,
    full: bool,
}

/// What a busy reactor does after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rest {
    /// Nothing for so long, unless the inbox has something.
    Light(Duration),
    /// It works nearly all the time, and saves turns: what the inbox has gathers, too.
    Deep(Duration),
}

impl Gather {
    #[must_use]
    pub const fn new(now: Instant) -> Self {
        Self {
            looked: now,
            looks: true,
            began: now,
            reads: 0,
            idle_from: now,
            idle: Duration::ZERO,
            busy: false,
            full: false,
        }
    }

    /// At the beginning of each turn: whether it is time for a look, which then counts as done.
    #[inline]
    pub fn looks(&mut self, now: Instant) -> bool {
        self.idle += now.since(self.idle_from);
        self.looks = !self.busy || now >= self.looked + APART;
        if self.looks {
            self.looked = now;
        }
        self.looks
    }

    /// After a turn: how long to rest, if the reactor is busy. There were so many `reads` since the start.
    #[inline]
    pub fn rest(&mut self, now: Instant, reads: u64) -> Option<Rest> {
        self.idle_from = now;
        let span = now.since(self.began);
        // Sockets that are ready ring once: a loop that did not look must not go to sleep for good.
        if span >= WINDOW && self.looks {
            let per_window = (reads - self.reads) * WINDOW.as_micros() as u64 / span.as_micros() as u64;
            self.busy = per_window >= if self.busy { STILL_BUSY_READS } else { BUSY_READS };
            self.full = self.idle < span / 4;
            (self.began, self.reads, self.idle) = (now, reads, Duration::ZERO);
        }
        let rest = (self.looked + APART).since(now);
        self.busy.then_some(if self.full { Rest::Deep(rest) } else { Rest::Light(rest) })
    }
}

/// Rests, but not for longer than `most`, and has the runtime look at the sockets before the next turn.
#[inline]
pub fn pause(cx: &mut Context<'_>, rest: Rest, most: Duration) {
    match rest {
        Rest::Light(rest) if rest.min(most) >= WORTH => thread::park_timeout(rest.min(most)),
        Rest::Deep(rest) if rest.min(most) >= WORTH => thread::sleep(rest.min(most)),
        _ => {}
    }
    // Pending at the first call; it sees to the wake-up.
    let _ = pin!(tokio::task::yield_now()).poll(cx);
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Loop {
        gather: Gather,
        now: Instant,
        reads: u64,
    }

    impl Loop {
        /// 200 turns of 100 microseconds that begin so many after each other, with `reads` each. Returns how often there was a look, and the
        /// last rest.
        fn turns(&mut self, apart: u64, reads: u64) -> (u32, Option<Rest>) {
            let (mut looks, mut rest) = (0, None);
            for _ in 0..200 {
                let look = self.gather.looks(self.now);
                looks += u32::from(look);
                self.reads += reads;
                rest = self.gather.rest(self.now + Duration::from_micros(100), self.reads);
                // Whoever goes to sleep for good has seen all sockets: those that wait ring only once.
                assert!(look || rest.is_some());
                self.now = self.now + Duration::from_micros(apart);
            }
            (looks, rest)
        }
    }

    #[test]
    fn only_a_busy_reactor_lets_things_gather() {
        let now = Instant(1_000_000_000);
        let mut all = Loop { gather: Gather::new(now), now, reads: 0 };
        // 1,000 messages a second, each read alone, and their RECVACKs.
        assert_eq!(all.turns(500, 1), (200, None));
        // 5,000 of them: after 20 ms every fourth turn looks at the sockets.
        let (looks, rest) = all.turns(500, 5);
        assert!(matches!(rest, Some(Rest::Light(_))) && (50..100).contains(&looks), "{looks}, {rest:?}");
        // Hardly any time is left between the turns.
        assert!(matches!(all.turns(125, 5).1, Some(Rest::Deep(_))));
        // Somewhat less than 5,000 goes on so; a trickle does not.
        assert!(matches!(all.turns(2_000, 8).1, Some(Rest::Light(_))));
        assert_eq!(all.turns(2_000, 2).1, None);
        // It ends between two looks.
        assert!(all.turns(300, 5).1.is_some());
        assert_eq!(all.turns(300, 0).1, None);
    }
}
