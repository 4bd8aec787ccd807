//! Schedules keepalive pings for idle WebSockets.
//!
//! Many proxies close a connection after 30 to 60 seconds without traffic, and some client apps send data only once a
//! minute. The reactor therefore sends a WebSocket ping when it has written nothing to a connection for
//! [`KEEPALIVE_INTERVAL`].

use std::time::Duration;
use wukong_api::ids::ConnId;
use wukong_api::time::Instant;

/// The default time without a write after which a WebSocket is pinged. The shortest idle timeout of common proxies is
/// 30 s.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(25);

/// A timer wheel with one-second resolution that schedules the keepalive check of each connection.
#[derive(Debug)]
pub struct KeepaliveTimer {
    interval: Duration,
    /// The connections to check in each second. Indexed by the second modulo the number of buckets.
    buckets: Vec<Vec<ConnId>>,
    /// The first second whose bucket has not been taken yet.
    next_second: u64,
}

impl KeepaliveTimer {
    /// Creates a timer. `interval` must be a whole number of seconds.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        // Two extra buckets: one for the current second, and one because deadlines are rounded up to the next second.
        let bucket_count = interval.as_secs() as usize + 2;
        Self { interval, buckets: vec![Vec::new(); bucket_count], next_second: 0 }
    }

    /// Returns `true` if the keepalive interval has elapsed since `last_write`.
    #[inline]
    #[must_use]
    pub fn is_ping_due(&self, last_write: Instant, now: Instant) -> bool {
        now.since(last_write) >= self.interval
    }

    /// Schedules a check of `conn` for one interval after `last_write`, rounded up to the next second.
    pub fn schedule(&mut self, conn: ConnId, last_write: Instant) {
        let due_second = (whole_seconds(last_write + self.interval) + 1).max(self.next_second);
        let bucket = due_second as usize % self.buckets.len();
        self.buckets[bucket].push(conn);
    }

    /// Removes and returns the connections whose check is due. The caller must call [`Self::schedule`] again for each
    /// one that is still open.
    pub fn take_due(&mut self, now: Instant) -> Vec<ConnId> {
        let from = self.next_second;
        let end = whole_seconds(now) + 1;
        self.next_second = end.max(from);
        // After a long jump of the clock, visit each bucket only once.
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
        // Add one connection every 100 ms. A connection's id is the time of its last write, in tenths of a second.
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
        assert_eq!(
            timer.take_due(at(3_601_000)),
            [ConnId(7)],
            "an overdue connection should be due in the next second"
        );
    }
}
