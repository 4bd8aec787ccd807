//! Limits the share of time in which a node runs the steps of retention passes, deletions and erasures.

use super::limits;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wukong_util::sync::lock;

/// A limit that all jobs of a node share, so that concurrent jobs do not multiply the load.
pub(super) struct Throttle {
    /// The time at which the pauses for all finished steps end.
    resume_at: Mutex<Instant>,
}

impl Throttle {
    pub fn new() -> Self {
        Self { resume_at: Mutex::new(Instant::now()) }
    }

    /// Sleeps after a step that began at `started` and has just ended.
    pub async fn pause_after(&self, started: Instant) {
        let pause = self.record_step(started, Instant::now());
        if pause >= limits::THROTTLE_DELAY_MIN {
            sleep(pause).await;
        }
    }

    /// Records a step, and returns the pause that is due for it and for earlier steps.
    fn record_step(&self, started: Instant, ended: Instant) -> Duration {
        let mut resume_at = lock(&self.resume_at);
        let due = (*resume_at).max(started) + (ended - started) * (1 + limits::THROTTLE_FACTOR);
        *resume_at = due.min(ended + limits::RETRY_DELAY);
        *resume_at - ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_of_concurrent_steps_add_up_to_a_limit() {
        let (throttle, step) = (Throttle::new(), Duration::from_millis(10));
        let started = Instant::now();
        assert_eq!([step; 3].map(|step| throttle.record_step(started, started + step)), [3, 7, 11].map(|n| n * step));
        assert_eq!(throttle.record_step(started, started + 1_000 * step), limits::RETRY_DELAY);
    }
}
