//! Limits the share of time in which maintenance jobs use the shards, so that they do not delay messages.
//!
//! The tasks of a job, such as one per slot, run their steps in *batches*. After a batch, the whole job pauses. Pausing
//! each task separately would not be enough: the other tasks would keep the shards busy meanwhile.

use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::time::{Instant, sleep, timeout};
use wukong_util::sync::lock;

/// A job pauses for this multiple of the duration of a step or batch, but at most for [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 3;
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The shortest pause. Shorter ones are below the timer resolution, so they are added up until they reach this value.
const PAUSE_MIN: Duration = Duration::from_millis(2);
/// The maximum cost of the steps of one batch. A single step may exceed it. The unit is about one row that is read.
pub const BATCH_COST_MAX: u64 = 1_024;
/// The time for which a batch waits for its last steps. A slower step, such as one of a slot without a leader,
/// continues while the next batches run.
const BATCH_WAIT_MAX: Duration = Duration::from_secs(2);

/// A limit that several jobs share, so that concurrent jobs do not multiply the load.
pub struct Throttle {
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
        if pause >= PAUSE_MIN {
            sleep(pause).await;
        }
    }

    /// Records a step, and returns the pause that is due for it and for earlier steps.
    fn record_step(&self, started: Instant, ended: Instant) -> Duration {
        let mut resume_at = lock(&self.resume_at);
        let due = (*resume_at).max(started) + (ended - started) * (1 + PAUSE_FACTOR);
        *resume_at = due.min(ended + PAUSE_MAX);
        *resume_at - ended
    }
}

/// Groups the steps of one job into batches. The steps of a batch share one `S`, such as a cache.
pub struct Pacer<'a, S = ()> {
    throttle: &'a Throttle,
    /// The current batch. Steps get the lock in the order of their arrival.
    batch: tokio::sync::Mutex<Batch<S>>,
}

struct Batch<S> {
    started: Instant,
    cost: u64,
    /// Each running step holds a read lock.
    shared: Arc<RwLock<S>>,
}

impl<S: Default> Batch<S> {
    fn new() -> Self {
        Self { started: Instant::now(), cost: 0, shared: Arc::default() }
    }

    /// Returns whether a step with `cost` may join at the time `now`. A longer batch would not get its full pause.
    fn accepts(&self, cost: u64, now: Instant) -> bool {
        let fits = self.cost.saturating_add(cost) <= BATCH_COST_MAX;
        self.cost == 0 || (fits && now - self.started < PAUSE_MAX / PAUSE_FACTOR)
    }
}

impl<'a, S: Default> Pacer<'a, S> {
    pub fn new(throttle: &'a Throttle) -> Self {
        Self { throttle, batch: tokio::sync::Mutex::new(Batch::new()) }
    }

    /// Waits until a step with `cost` may start. The caller must drop the guard when the step ends.
    pub async fn admit(&self, cost: u64) -> OwnedRwLockReadGuard<S> {
        let mut batch = self.batch.lock().await;
        if !batch.accepts(cost, Instant::now()) {
            drop(timeout(BATCH_WAIT_MAX, batch.shared.write()).await);
            self.throttle.pause_after(batch.started).await;
            *batch = Batch::new();
        }
        batch.cost += cost;
        batch.shared.clone().read_owned().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn pauses_of_concurrent_steps_add_up_to_a_limit() {
        let (throttle, step) = (Throttle::new(), Duration::from_millis(10));
        let started = Instant::now();
        assert_eq!([step; 3].map(|step| throttle.record_step(started, started + step)), [3, 7, 11].map(|n| n * step));
        assert_eq!(throttle.record_step(started, started + 1_000 * step), PAUSE_MAX);
    }

    #[test]
    fn batch_has_many_small_steps_or_one_large_step() {
        let accepts = |used, cost, age| {
            let batch = Batch::<()> { cost: used, ..Batch::new() };
            batch.accepts(cost, batch.started + age)
        };
        assert!(accepts(BATCH_COST_MAX - 8, 8, Duration::ZERO) && accepts(0, u64::MAX, PAUSE_MAX));
        assert!(!accepts(BATCH_COST_MAX - 8, 9, Duration::ZERO) && !accepts(8, u64::MAX, Duration::ZERO));
        assert!(!accepts(8, 8, PAUSE_MAX));
    }

    #[tokio::test]
    async fn next_batch_waits_for_the_running_steps_and_then_pauses() {
        let throttle = Throttle::new();
        let pacer = Pacer::<()>::new(&throttle);
        let step = pacer.admit(BATCH_COST_MAX).await;
        sleep(PAUSE_MIN).await;
        let (resume_at, mut next) = (*lock(&throttle.resume_at), Box::pin(pacer.admit(1)));
        assert!(next.as_mut().now_or_never().is_none());
        assert_eq!(*lock(&throttle.resume_at), resume_at, "the pause must start after the step");
        drop(step);
        assert!(next.as_mut().now_or_never().is_none());
        assert!(*lock(&throttle.resume_at) > resume_at);
        next.await;
    }
}
