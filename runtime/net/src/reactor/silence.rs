//! WebSockets to which nothing was written for a while. Proxies cut off a connection that is silent for a minute, and the clients of
//! some apps say something once in a minute only: so each gets a ping of the WebSocket protocol before.

use std::time::Duration;
use wukong_api::ids::ConnId;
use wukong_api::time::Instant;

/// How long a WebSocket may be silent: the shortest limit of common proxies is 30 s.
pub const SILENCE_MAX: Duration = Duration::from_secs(25);

/// When to look at which connection: a list for each second that may come up, used in turn.
#[derive(Debug)]
pub struct Silence {
    limit: Duration,
    seconds: Vec<Vec<ConnId>>,
    /// The first second that was not looked at.
    next: u64,
}

impl Silence {
    /// `limit` in whole seconds.
    #[must_use]
    pub fn new(limit: Duration) -> Self {
        // What is said within a second is known by the end of it.
        let seconds = limit.as_secs() as usize + 2;
        Self { limit, seconds: vec![Vec::new(); seconds], next: 0 }
    }

    /// Whether a connection to which something was last written at `wrote` is silent for too long.
    #[inline]
    #[must_use]
    pub fn is_over(&self, wrote: Instant, now: Instant) -> bool {
        now.since(wrote) >= self.limit
    }

    /// The connection is looked at when it will have been silent for too long, should nothing be written to it.
    pub fn watch(&mut self, conn: ConnId, wrote: Instant) {
        let at = (second(wrote + self.limit) + 1).max(self.next);
        let place = at as usize % self.seconds.len();
        self.seconds[place].push(conn);
    }

    /// The connections to be looked at now; each has to be watched again.
    pub fn due(&mut self, now: Instant) -> Vec<ConnId> {
        let (from, end) = (self.next, second(now) + 1);
        self.next = end.max(from);
        let rounds = end.saturating_sub(from).min(self.seconds.len() as u64);
        let mut due = Vec::new();
        for at in from..from + rounds {
            let place = at as usize % self.seconds.len();
            due.append(&mut std::mem::take(&mut self.seconds[place]));
        }
        due
    }
}

fn second(at: Instant) -> u64 {
    at.0 / 1_000_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    #[test]
    fn each_is_due_within_a_second_of_its_limit() {
        let mut silence = Silence::new(SILENCE_MAX);
        assert!(silence.due(at(999)).is_empty());
        // One in each tenth of a second, as they come.
        let mut seen = Vec::new();
        for tenth in 10..1_000_u64 {
            let now = at(tenth * 100);
            for conn in silence.due(now) {
                let wrote = at(conn.0 * 100);
                assert!(silence.is_over(wrote, now) && now.since(wrote) <= SILENCE_MAX + Duration::from_secs(1));
                seen.push(conn.0);
            }
            silence.watch(ConnId(tenth), now);
        }
        assert_eq!(seen, (10..10 + seen.len() as u64).collect::<Vec<_>>());
        assert!(seen.len() > 700);
    }

    #[test]
    fn nobody_is_forgotten_while_the_loop_or_the_machine_sleeps() {
        let mut silence = Silence::new(Duration::from_secs(2));
        (0..5).for_each(|n| silence.watch(ConnId(n), at(n * 300)));
        assert_eq!(silence.due(at(3_600_000)).len(), 5);
        silence.watch(ConnId(7), at(1_000));
        assert!(silence.due(at(3_600_000)).is_empty());
        assert_eq!(silence.due(at(3_601_000)), [ConnId(7)], "what was long over is looked at next");
    }
}
