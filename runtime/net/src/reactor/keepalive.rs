//! WebSockets to which nothing was written for a while. Proxies cut off a connection that is silent for a minute, and the clients of
//! some apps say something once in a minute only: so each gets a ping of the WebSocket protocol before.

use std::time::Duration;
use wukong_api::ids::ConnId;
use wukong_api::time::Instant;

/// How long a WebSocket may be silent: the shortest limit of common proxies is 30 s.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(25);

/// When to look at which connection: a list for each second that may come up, used in turn.
#[derive(Debug)]
pub struct KeepaliveTimer {
    interval: Duration,
    buckets: Vec<Vec<ConnId>>,
    /// The first second that was not looked at.
    next_second: u64,
}

impl KeepaliveTimer {
    /// `limit` in whole seconds.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        // What is said within a second is known by the end of it.
        let bucket_count = interval.as_secs() as usize + 2;
        Self { interval, buckets: vec![Vec::new(); bucket_count], next_second: 0 }
    }

    /// Whether a connection to which something was last written at `wrote` is silent for too long.
    #[inline]
    #[must_use]
    pub fn is_ping_due(&self, last_write: Instant, now: Instant) -> bool {
        now.since(last_write) >= self.interval
    }

    /// The connection is looked at when it will have been silent for too long, should nothing be written to it.
    pub fn schedule(&mut self, conn: ConnId, last_write: Instant) {
        let due_second = (whole_seconds(last_write + self.interval) + 1).max(self.next_second);
        let bucket = due_second as usize % self.buckets.len();
        self.buckets[bucket].push(conn);
    }

    /// The connections to be looked at now; each has to be watched again.
    pub fn take_due(&mut self, now: Instant) -> Vec<ConnId> {
        let (from, end) = (self.next_second, whole_seconds(now) + 1);
        self.next_second = end.max(from);
        let bucket_count = end.saturating_sub(from).min(self.buckets.len() as u64);
        let mut due = Vec::new();
        for second in from..from + bucket_count {
            let bucket = second as usize % self.buckets.len();
            due.append(&mut std::mem::take(&mut self.buckets[bucket]));
        }
        due
    }
}

fn whole_seconds(at: Instant) -> u64 {
    at.0 / 1_000_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    #[test]
    fn connection_is_due_within_one_second_of_interval() {
        let mut timer = KeepaliveTimer::new(KEEPALIVE_INTERVAL);
        assert!(timer.take_due(at(999)).is_empty());
        // One in each tenth of a second, as they come.
        let mut expired = Vec::new();
        for tenth in 10..1_000_u64 {
            let now = at(tenth * 100);
            for conn in timer.take_due(now) {
                let last_write = at(conn.0 * 100);
                assert!(
                    timer.is_ping_due(last_write, now)
                        && now.since(last_write) <= KEEPALIVE_INTERVAL + Duration::from_secs(1)
                );
                expired.push(conn.0);
            }
            timer.schedule(ConnId(tenth), now);
        }
        assert_eq!(expired, (10..10 + expired.len() as u64).collect::<Vec<_>>());
        assert!(expired.len() > 700);
    }

    #[test]
    fn no_connection_is_lost_after_long_clock_jump() {
        let mut timer = KeepaliveTimer::new(Duration::from_secs(2));
        (0..5).for_each(|n| timer.schedule(ConnId(n), at(n * 300)));
        assert_eq!(timer.take_due(at(3_600_000)).len(), 5);
        timer.schedule(ConnId(7), at(1_000));
        assert!(timer.take_due(at(3_600_000)).is_empty());
        assert_eq!(timer.take_due(at(3_601_000)), [ConnId(7)], "what was long over is looked at next");
    }
}
